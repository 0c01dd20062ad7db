//! Decides which requests `ok-to-stop` sends, and in which order. The shell and the simulation only carry
//! them out. A *snapshot* is one listing of the streams and consumers (*assets*) on all servers of a meta
//! group.
//!
//! Listing many streams takes seconds, and a server that crashes in that time must not be counted as healthy.
//! So the slow work comes first: listing and evaluating the assets of all meta groups. Evidence that can
//! change within a second comes last: the watcher's alerts, the routes, and a poll of all servers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::assets::AssetDecision;
use super::decision::LAST_POLL_AGE_MAX;
use super::descriptors::DescriptorEvidence;
use super::evidence::{GateEvidence, WatcherResponse};
use super::members::{has_announced_its_stop, may_miss_a_distant_peer, members, meta_quorum};
use super::routes::{RouteEvidence, RouteState, heartbeat_request, pairs};
use super::snapshots::{GroupSnapshots, SnapshotRound};
use super::{KnownGaps, StandaloneServers, StopRequest};
use crate::base::name::{Name, PeerId};
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::watcher_report::{GroupNames, WatcherReport};
use crate::observe::asset_snapshot::{AssetKey, AssetSnapshot, ListDetail, SampleScope, TargetServer};
use crate::observe::epoch::{EpochData, Plan};
use crate::observe::inventory::Inventories;
use crate::observe::replication;
use crate::observe::view::{self, Answer, ClusterView, GroupView, History, PeerView};

/// The time from the start of one snapshot of the streams to the next: a little more than a Raft heartbeat,
/// so that the meta leader hears from every running server in between.
pub(crate) const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(1_100);
/// The minimum pause between two snapshots of the streams, which lets a distant follower receive the messages
/// that the first snapshot counted.
const GAP_MIN: Duration = Duration::from_millis(300);
/// How long to wait for all servers to finish deleting a stream before the streams are listed again.
const DELETION: Duration = Duration::from_millis(200);
/// How long to wait for a peer that has missed an epoch, and may only be slow or far away.
const DISTANT: Duration = Duration::from_millis(1_500);
/// How long an epoch waits for `STATSZ` after the last other reply.
const STATSZ_SETTLE: Duration = Duration::from_millis(150);
/// The successive waits between prompting the servers to send `STATSZ` heartbeats and checking that their
/// routes' message counters have grown. nats-server 2.10 may delay a heartbeat by a second.
const HEARTBEAT_WAITS_MS: [u64; 5] = [20, 150, 400, 700, 1_000];
/// The maximum number of times that the final poll is repeated if it misses a server or takes too long.
const REPEATS_MAX: usize = 2;

/// The next request that `ok-to-stop` needs carried out. The caller stores the replies in the value that the
/// variant borrows.
#[derive(Debug)]
pub(crate) enum GateRequest<'a> {
    /// Wait until this time.
    Wait(Stamp),
    /// Poll all servers once.
    Epoch(&'a mut Polls),
    /// List the streams and consumers on each of these servers.
    Lists(&'a mut AssetSnapshot, &'a [TargetServer], ListDetail),
    /// Request `RAFTZ` from these servers, to count the Raft voters of each stream and consumer.
    Voters(&'a mut AssetSnapshot, &'a [TargetServer]),
    /// Request the health checks of these servers.
    Health(&'a mut AssetSnapshot, &'a [TargetServer]),
    /// Request the Raft groups of one server's system account, which reveal meta log write errors.
    SystemGroups(&'a mut AssetSnapshot, TargetServer),
    /// Read the message counts of some streams from several servers at the same moment.
    Sample(&'a mut AssetSnapshot, &'a [TargetServer], SampleScope),
    /// Find out why a server doesn't list a stream. The flag is whether the stream is replicated.
    Explain(&'a mut AssetSnapshot, Vec<(TargetServer, AssetKey, bool)>),
    /// Request the open alerts of a running watcher.
    Watcher(&'a mut WatcherResponse),
    /// Request the inventories of a running watcher. The value stays `None` if it doesn't send them.
    Inventories(&'a mut Option<Inventories>),
    /// Connect to each known address, and request `JSZ` there if the server is one of those wanted.
    Standalone(&'a mut StandaloneServers),
    /// Publish `PING.STATSZ` with each of these payloads and no reply subject, which triggers server
    /// heartbeats.
    Heartbeats(Vec<String>),
    /// Send `PING.JSZ` through each reachable server. Each poll ends when the servers with these IDs have
    /// responded.
    PollThroughEach(&'a mut RouteEvidence, BTreeSet<Name>),
}

/// A [`GateRequest`] that is waiting for its turn. A `Name` field identifies the meta group to query.
#[derive(Debug)]
enum QueuedRequest {
    WaitUntil(Stamp),
    Pause(Duration),
    Epoch(Duration),
    Lists(Name, SnapshotRound, ListDetail),
    Voters(Name),
    Health(Name),
    SystemGroups(Name, TargetServer),
    Sample(Name, SampleScope),
    Explain(Name, Vec<(TargetServer, AssetKey, bool)>),
    Watcher,
    Inventories,
    Standalone,
    Heartbeats(Vec<String>),
    PollThroughEach(BTreeSet<Name>),
}

/// The phase of evidence collection to plan next, once the queued requests are done.
#[derive(Clone, Copy, Debug)]
enum CollectorPhase {
    FirstPoll,
    SecondPoll,
    EarlierLists,
    Health,
    Inventories,
    LaterLists,
    Samples,
    Explanations,
    Assets,
    LastPoll,
}

/// The state that is shared by the polls of one `ok-to-stop` evaluation.
#[derive(Debug, Default)]
pub(crate) struct Polls {
    history: History,
    view: Option<ClusterView>,
    routes: RouteEvidence,
    descriptors: DescriptorEvidence,
    /// The JetStream domains whose servers are also asked for their routes in each poll.
    domains: BTreeSet<Name>,
    /// The minimum time that the next poll waits for servers that missed the previous poll.
    least: Duration,
    /// Whether the streams and consumers have been listed, so that only the final polls remain.
    is_closing: bool,
}

impl Polls {
    pub(crate) fn plan(&self, number: u64, now: Stamp, timeout: Duration) -> Plan {
        let plan =
            self.history.plan_with_routes(number, now, timeout, self.domains.iter().collect()).for_one_shot();
        let least = if plan.ask_statsz { self.least.max(STATSZ_SETTLE) } else { self.least };
        Plan { settle: plan.settle.max(least), patience: plan.patience.max(least.min(timeout)), ..plan }
    }

    pub(crate) fn receive(&mut self, epoch: &EpochData) {
        if self.is_closing {
            self.routes.add_epoch(epoch);
        }
        self.descriptors.add_epoch(epoch);
        self.view = Some(view::merge(epoch, &mut self.history, &Rules::default()));
    }

    /// Whether the client may reconnect before this poll, to the server that can reach the most others. The
    /// final polls have no time for that.
    pub(crate) fn may_change_server(&self) -> bool {
        !self.is_closing
    }
}

/// Collects the evidence for one or more proposed stops in a single pass. Alternate between calling
/// [`Self::advance`] and carrying out [`Self::request`], until no request is left.
#[derive(Debug, Default)]
pub(crate) struct EvidenceCollector {
    stops: Vec<StopRequest>,
    phase: Option<CollectorPhase>,
    queued: VecDeque<QueuedRequest>,
    polls: Polls,
    first: Option<ClusterView>,
    snapshots: BTreeMap<Name, GroupSnapshots>,
    assets: BTreeMap<(StopRequest, Name), Vec<AssetDecision>>,
    watcher: WatcherResponse,
    inventories: Option<Inventories>,
    /// Whether a watcher keeps an inventory, but has not sent it.
    lacks_inventory: bool,
    known_gaps: KnownGaps,
    standalone: StandaloneServers,
    heartbeats: usize,
    has_polled_through: bool,
    repeats: usize,
}

impl EvidenceCollector {
    /// `known_gaps` are those that an earlier attempt has proved.
    pub(crate) fn new(stops: Vec<StopRequest>, known_gaps: KnownGaps) -> Self {
        Self { stops, known_gaps, phase: Some(CollectorPhase::FirstPoll), ..Self::default() }
    }

    /// Plans the next requests once the queue is empty. This can be slow if there are many streams and
    /// consumers.
    pub(crate) fn advance(&mut self, now: Stamp) {
        while let Some(phase) = self.phase.filter(|_| self.queued.is_empty()) {
            self.phase = match phase {
                CollectorPhase::FirstPoll => {
                    self.queued.push_back(QueuedRequest::Epoch(Duration::ZERO));
                    Some(CollectorPhase::SecondPoll)
                }
                CollectorPhase::SecondPoll => self.poll_again(),
                CollectorPhase::EarlierLists => self.list_once(now),
                CollectorPhase::Health => self.check_health(),
                CollectorPhase::Inventories => self.fetch_inventories(),
                CollectorPhase::LaterLists => self.list_again(now),
                CollectorPhase::Samples => self.sample(),
                CollectorPhase::Explanations => self.explain(),
                CollectorPhase::Assets => self.judge_assets(),
                CollectorPhase::LastPoll => self.close(now),
            };
        }
    }

    /// Returns the next request; `None` if the evidence is complete.
    pub(crate) fn request(&mut self, now: Stamp) -> Option<GateRequest<'_>> {
        Some(match self.queued.pop_front()? {
            QueuedRequest::WaitUntil(then) => GateRequest::Wait(then),
            QueuedRequest::Pause(pause) => GateRequest::Wait(now.plus(pause)),
            QueuedRequest::Epoch(least) => {
                self.polls.least = least;
                GateRequest::Epoch(&mut self.polls)
            }
            QueuedRequest::Lists(group, round, detail) => {
                let (snapshot, targets) = self.snapshots.get_mut(&group)?.begin(round, now);
                GateRequest::Lists(snapshot, targets, detail)
            }
            QueuedRequest::Voters(group) => {
                let snapshots = self.snapshots.get_mut(&group)?;
                GateRequest::Voters(&mut snapshots.earlier, &snapshots.targets)
            }
            QueuedRequest::Health(group) => {
                let snapshots = self.snapshots.get_mut(&group)?;
                GateRequest::Health(&mut snapshots.earlier, &snapshots.targets)
            }
            QueuedRequest::SystemGroups(group, target) => {
                GateRequest::SystemGroups(&mut self.snapshots.get_mut(&group)?.earlier, target)
            }
            QueuedRequest::Sample(group, scope) => {
                let snapshots = self.snapshots.get_mut(&group)?;
                GateRequest::Sample(&mut snapshots.later, &snapshots.targets, scope)
            }
            QueuedRequest::Explain(group, streams) => {
                GateRequest::Explain(&mut self.snapshots.get_mut(&group)?.later, streams)
            }
            QueuedRequest::Watcher => GateRequest::Watcher(&mut self.watcher),
            QueuedRequest::Inventories => GateRequest::Inventories(&mut self.inventories),
            QueuedRequest::Standalone => GateRequest::Standalone(&mut self.standalone),
            QueuedRequest::Heartbeats(payloads) => GateRequest::Heartbeats(payloads),
            QueuedRequest::PollThroughEach(runs) => {
                GateRequest::PollThroughEach(&mut self.polls.routes, runs)
            }
        })
    }

    /// Returns the collected evidence; `None` if the servers were never polled.
    pub(crate) fn finish(self) -> Option<GateEvidence> {
        let Self { first, polls, snapshots, assets, mut watcher, lacks_inventory, standalone, .. } = self;
        let first = first?;
        if let WatcherResponse::Received { report, .. } = &mut watcher {
            *report = std::mem::take(report).named_as_in(&first);
        }
        Some(GateEvidence {
            first,
            last: polls.view?,
            snapshots,
            assets,
            routes: polls.routes,
            descriptors: polls.descriptors,
            watcher,
            lacks_inventory,
            standalone,
        })
    }

    /// Queues a second poll if the first was inconclusive. A silent peer may just need longer to reply, or be
    /// unknown to the leader. If a silent peer has announced its stop, the second poll checks its routes to
    /// see whether it is still in lame duck mode.
    fn poll_again(&mut self) -> Option<CollectorPhase> {
        let view = self.polls.view.as_ref()?;
        let groups = self.groups_of(view);
        let is_unplaced = self.stops.iter().any(|stop| stop.groups(view).is_err());
        let uncertain = if is_unplaced { view.groups.iter().collect() } else { groups.clone() };
        let is_leaving = |peer: &PeerView| peer.answer == Answer::None && has_announced_its_stop(peer);
        if uncertain.into_iter().any(may_miss_a_distant_peer) {
            self.queued.push_back(QueuedRequest::Epoch(DISTANT));
        } else if groups.iter().any(|group| members(group).any(is_leaving)) {
            self.queued.push_back(QueuedRequest::Epoch(Duration::ZERO));
        }
        self.polls.domains = groups.iter().map(|group| group.domain.clone()).collect();
        Some(CollectorPhase::EarlierLists)
    }

    fn list_once(&mut self, now: Stamp) -> Option<CollectorPhase> {
        let first = self.polls.view.clone()?;
        for group in self.groups_of(&first) {
            let key = || group.key.clone();
            self.snapshots.insert(
                key(),
                GroupSnapshots::new(TargetServer::all_of(group), self.known_gaps.clone(), now),
            );
            self.queued.extend([
                QueuedRequest::Lists(key(), SnapshotRound::Earlier, ListDetail::Configurations),
                QueuedRequest::Voters(key()),
            ]);
            self.polls.domains.insert(group.domain.clone());
        }
        self.first = Some(first);
        // If none of the named servers was found, ask a watcher. They may be in an unreachable meta group
        // that only the watcher knows.
        self.queued.extend(self.snapshots.is_empty().then_some(QueuedRequest::Watcher));
        (!self.snapshots.is_empty()).then_some(CollectorPhase::Health)
    }

    fn check_health(&mut self) -> Option<CollectorPhase> {
        // Skip groups in which a server failed to list its streams, because the decision for them is already
        // "cannot tell".
        for (key, snapshots) in self.snapshots.iter().filter(|(_, snapshots)| snapshots.is_complete()) {
            self.queued.push_back(QueuedRequest::Health(key.clone()));
            let hiding = snapshots.may_hide_a_write_error();
            self.queued.extend(hiding.map(|target| QueuedRequest::SystemGroups(key.clone(), target.clone())));
        }
        self.queued.push_back(QueuedRequest::Watcher);
        Some(CollectorPhase::Inventories)
    }

    /// The transfer fits into the pause between the snapshots, and must precede the later one to be compared with it.
    fn fetch_inventories(&mut self) -> Option<CollectorPhase> {
        self.lacks_inventory = self.watcher.report().is_some_and(WatcherReport::keeps_inventory);
        self.queued.extend(self.lacks_inventory.then_some(QueuedRequest::Inventories));
        Some(CollectorPhase::LaterLists)
    }

    fn list_again(&mut self, now: Stamp) -> Option<CollectorPhase> {
        if let Some((inventories, report)) = self.inventories.take().zip(self.watcher.report()) {
            self.lacks_inventory = false;
            for (key, inventory) in
                GroupNames::new(&report.groups, self.first.as_ref()?).rename_inventories(inventories)
            {
                self.snapshots.entry(key).and_modify(|snapshots| snapshots.adopt(inventory));
            }
        }
        for (key, snapshots) in self.snapshots.iter().filter(|(_, snapshots)| snapshots.is_complete()) {
            let detail = replication::recheck_detail(&snapshots.earlier).unwrap_or(ListDetail::Streams);
            let again = snapshots.earlier.began.plus(SNAPSHOT_INTERVAL).max(now.plus(GAP_MIN));
            self.queued.extend([
                QueuedRequest::WaitUntil(again),
                QueuedRequest::Lists(key.clone(), SnapshotRound::Later, detail),
            ]);
        }
        Some(CollectorPhase::Samples)
    }

    fn sample(&mut self) -> Option<CollectorPhase> {
        for (key, snapshots) in self.snapshots.iter().filter(|(_, snapshots)| snapshots.is_complete()) {
            let scope = replication::sample_wanted(&snapshots.earlier, &snapshots.later);
            self.queued.extend(scope.map(|scope| QueuedRequest::Sample(key.clone(), scope)));
        }
        Some(if self.queued.is_empty() { CollectorPhase::Explanations } else { CollectorPhase::Samples })
    }

    fn explain(&mut self) -> Option<CollectorPhase> {
        for (key, snapshots) in self.snapshots.iter().filter(|(_, snapshots)| snapshots.is_complete()) {
            let streams = snapshots.unexplained();
            self.queued.extend((!streams.is_empty()).then(|| QueuedRequest::Explain(key.clone(), streams)));
            if snapshots.may_show_a_deletion() {
                self.queued.extend([
                    QueuedRequest::Pause(DELETION),
                    QueuedRequest::Lists(key.clone(), SnapshotRound::Last, ListDetail::Streams),
                ]);
            }
        }
        Some(CollectorPhase::Assets)
    }

    fn judge_assets(&mut self) -> Option<CollectorPhase> {
        let first = self.first.as_ref()?;
        for stop in &self.stops {
            for group in stop.groups(first).unwrap_or_default() {
                let snapshots = self.snapshots.get(&group.key)?;
                let judge = |stopping| AssetDecision::judge(stop, stopping, group, snapshots);
                let alternatives: Vec<_> = alternatives(stop, group).into_iter().map(judge).collect();
                // Connecting to every server is costly during an outage, so do it only if it can change the answer.
                let may_pass = |it: &AssetDecision| {
                    it.decision.blocking.is_empty() && meta_quorum(group, &it.stopping).holds()
                };
                if alternatives.iter().all(may_pass) {
                    alternatives.iter().for_each(|it| self.standalone.look_for(group, &it.stopping));
                }
                self.assets.insert((stop.clone(), group.key.clone()), alternatives);
            }
        }
        self.polls.is_closing = true;
        self.queued.extend((!self.standalone.wanted().is_empty()).then_some(QueuedRequest::Standalone));
        // A watcher that was silent forbids an OK, and would only take its timeout again.
        self.queued
            .extend((!matches!(self.watcher, WatcherResponse::Silent)).then_some(QueuedRequest::Watcher));
        self.queued.push_back(QueuedRequest::Epoch(Duration::ZERO));
        Some(CollectorPhase::LastPoll)
    }

    /// Queues any remaining route checks or retries. Each is followed by an epoch, so that the last evidence
    /// is always a poll of all servers.
    fn close(&mut self, now: Stamp) -> Option<CollectorPhase> {
        let (last, routes) = (self.polls.view.as_ref()?, &self.polls.routes);
        let groups = || self.snapshots.keys().filter_map(|key| last.group(key));
        let (mut heartbeats, mut unseen) = (BTreeSet::new(), BTreeSet::new());
        for ((_, key), alternatives) in &self.assets {
            let Some(group) = last.group(key) else { continue };
            for pair in alternatives.iter().flat_map(|assets| pairs(group, &assets.stopping)) {
                match routes.between(pair) {
                    RouteState::Works(_) => {}
                    RouteState::Broken | RouteState::Unreported if routes.can_count(pair) => {
                        heartbeats.extend(pair.iter().filter_map(|peer| heartbeat_request(group, peer)));
                    }
                    RouteState::Broken | RouteState::Unreported | RouteState::Unseen => {
                        unseen.extend(pair.map(|peer| peer.server_id.clone()));
                    }
                }
            }
        }
        let is_missing = |target: &TargetServer| last.servers.iter().all(|server| server.id != target.run);
        let misses_a_server =
            self.snapshots.values().flat_map(|snapshots| &snapshots.targets).any(is_missing)
                || groups().any(|group| group.silent_leader.is_some());
        let is_old = now.since(last.epoch.opened) > LAST_POLL_AGE_MAX / 2;
        let mut least = Duration::ZERO;
        if let Some(wait) = HEARTBEAT_WAITS_MS.get(self.heartbeats).filter(|_| !heartbeats.is_empty()) {
            self.heartbeats += 1;
            least = Duration::from_millis(*wait).min(DISTANT / 3);
            let heartbeats = QueuedRequest::Heartbeats(heartbeats.into_iter().collect());
            self.queued.extend([heartbeats, QueuedRequest::Pause(Duration::from_millis(*wait))]);
        } else if !unseen.is_empty() && !self.has_polled_through {
            self.has_polled_through = true;
            self.queued.push_back(QueuedRequest::PollThroughEach(unseen));
        } else if (misses_a_server || is_old) && self.repeats < REPEATS_MAX {
            // If a server is missing, poll again with a longer timeout in case it is just slow. That poll
            // uses up all repeats, so that a dead server in another group delays the decision only once.
            self.repeats += if misses_a_server { REPEATS_MAX } else { 1 };
            least = if misses_a_server { DISTANT } else { least };
        } else {
            return None;
        }
        self.queued.push_back(QueuedRequest::Epoch(least));
        Some(CollectorPhase::LastPoll)
    }

    /// Returns the meta groups that contain a server whose stop is being evaluated.
    fn groups_of<'a>(&self, view: &'a ClusterView) -> Vec<&'a GroupView> {
        let groups = self.stops.iter().flat_map(|stop| stop.groups(view).unwrap_or_default());
        groups.map(|group| (&group.key, group)).collect::<BTreeMap<_, _>>().into_values().collect()
    }
}

/// Returns the sets of stopping peers to evaluate: one per peer for `--any`, or else just the named servers.
fn alternatives(stop: &StopRequest, group: &GroupView) -> Vec<BTreeSet<PeerId>> {
    if stop.any && members(group).next().is_some() {
        members(group).map(|peer| [peer.id].into()).collect()
    } else {
        vec![stop.peers()]
    }
}

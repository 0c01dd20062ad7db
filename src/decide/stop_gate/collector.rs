//! The requests of `ok-to-stop`, in their order. A *snapshot* is one listing of the streams and consumers
//! (*assets*) on all servers of a meta group.
//!
//! Listing many streams takes seconds, and a server that crashes in that time must not be counted as healthy.
//! So the slow work comes first: listing and evaluating the assets of all meta groups. Evidence that can
//! change within a second comes last: the watcher's alerts, the routes, and a poll of all servers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::assets::AssetDecision;
use super::decision::LAST_POLL_AGE_MAX;
use super::descriptors::DescriptorEvidence;
use super::evidence::{AssetDecisions, GateEvidence};
use super::members::{has_announced_its_stop, may_miss_a_distant_peer, meta_quorum};
use super::outsiders::standalone_streams;
use super::routes::{RouteEvidence, RouteState, heartbeat_request, pairs};
use super::snapshots::GroupSnapshots;
use super::{KnownGaps, StopRequest};
use crate::base::failure::{Failure, FailureKind};
use crate::base::name::{Name, PeerId};
use crate::base::rules::Rules;
use crate::decide::requests::{HealthErrors, PollOptions, Request, Servers};
use crate::decide::watcher_report::{GroupNames, WatcherReport, WatcherResponse};
use crate::observe::asset_snapshot::{AssetSnapshot, ListDetail, TargetServer};
use crate::observe::epoch::Plan;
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

type Snapshots = BTreeMap<Name, GroupSnapshots>;

/// Collects the evidence for one or more proposed stops. `gaps` are those that an earlier attempt has proved.
pub(crate) async fn collect<S: Servers>(
    servers: &mut S,
    stops: Vec<StopRequest>,
    gaps: KnownGaps,
) -> Result<GateEvidence, Failure> {
    let (mut polls, mut watcher) = (Polls::default(), WatcherResponse::default());
    let first = polls.find_groups(servers, &stops).await?;
    let mut snapshots = list_and_check(servers, &groups_of(&stops, &first), &gaps).await?;
    // If none of the named servers was found, they may be in an unreachable meta group that only a watcher knows.
    servers.send(Request::Watcher(&mut watcher)).await?;
    let (mut last, mut standalone, mut lacks_inventory) = (first.clone(), Default::default(), false);
    if !snapshots.is_empty() {
        // The transfer fits into the pause between the snapshots, and must precede the later one to be compared with it.
        if let Some(report) = watcher.report().filter(|report| report.keeps_inventory()) {
            lacks_inventory = !fetch_inventories(servers, &mut snapshots, report, &first).await?;
        }
        list_again(servers, &mut snapshots).await?;
        explain_missing_streams(servers, &mut snapshots).await?;
        let view = first.clone();
        polls.assets = S::compute(&mut snapshots, move |all| judge_assets(&stops, &view, all)).await;
        standalone = find_standalone(servers, &polls.assets, &first).await?;
        // A watcher that was silent forbids an OK, and would only take its timeout again.
        if !matches!(watcher, WatcherResponse::Silent) {
            servers.send(Request::Watcher(&mut watcher)).await?;
        }
        last = polls.close(servers, &snapshots).await?;
    }
    if let WatcherResponse::Received { report, .. } = &mut watcher {
        *report = std::mem::take(report).named_as_in(&first);
    }
    let Polls { assets, routes, descriptors, .. } = polls;
    Ok(GateEvidence {
        first,
        last,
        snapshots,
        assets,
        routes,
        descriptors,
        watcher,
        lacks_inventory,
        standalone,
    })
}

/// Takes the earlier snapshot of each group, with its Raft voters and its health checks.
async fn list_and_check(
    servers: &mut impl Servers,
    groups: &[&GroupView],
    gaps: &KnownGaps,
) -> Result<Snapshots, Failure> {
    let mut all = Snapshots::new();
    for group in groups {
        let mut it = GroupSnapshots::new(TargetServer::all_of(group), gaps.clone(), servers.now());
        servers.send(Request::Lists(&mut it.earlier, &it.targets, ListDetail::Configurations)).await?;
        servers.send(Request::Voters(&mut it.earlier, &it.targets)).await?;
        all.insert(group.key.clone(), it);
    }
    for it in complete(&mut all) {
        let hiding = Vec::from_iter(it.may_hide_a_write_error().cloned());
        servers.send(Request::Health(&mut it.earlier, &it.targets, HealthErrors::Lasting)).await?;
        for target in hiding {
            servers.send(Request::SystemGroups(&mut it.earlier, target)).await?;
        }
    }
    Ok(all)
}

/// Returns the groups whose servers have all listed their streams. For any other, the decision is "cannot tell".
fn complete(all: &mut Snapshots) -> Vec<&mut GroupSnapshots> {
    all.values_mut().filter(|it| it.is_complete()).collect()
}

/// Returns each complete group with the result of `plan`, which may be slow.
async fn planned<S: Servers, T: Send + 'static>(
    all: &mut Snapshots,
    plan: fn(&GroupSnapshots) -> T,
) -> Vec<(&mut GroupSnapshots, T)> {
    let plans: Vec<T> =
        S::compute(all, move |all| complete(all).into_iter().map(|it| plan(it)).collect()).await;
    complete(all).into_iter().zip(plans).collect()
}

/// Adds a watcher's inventories to the snapshots, and returns whether it sent them.
async fn fetch_inventories<S: Servers>(
    servers: &mut S,
    all: &mut Snapshots,
    report: &WatcherReport,
    view: &ClusterView,
) -> Result<bool, Failure> {
    let mut fetched = None;
    servers.send(Request::Inventories(&mut fetched, true)).await?;
    let Some(fetched) = fetched else { return Ok(false) };
    for (key, inventory) in GroupNames::new(&report.groups, view).rename_inventories(fetched) {
        S::compute(all, move |all| all.get_mut(&key).map(|it| it.adopt(inventory))).await;
    }
    Ok(true)
}

/// Takes the later snapshot of each group, and then samples until its replicas can be compared.
async fn list_again<S: Servers>(servers: &mut S, all: &mut Snapshots) -> Result<(), Failure> {
    let earliest = servers.now().plus(GAP_MIN);
    for (it, detail) in planned::<S, _>(all, |it| replication::recheck_detail(&it.earlier)).await {
        servers.send(Request::Wait(it.earlier.began.plus(SNAPSHOT_INTERVAL).max(earliest))).await?;
        it.later = AssetSnapshot::new(servers.now());
        servers
            .send(Request::Lists(&mut it.later, &it.targets, detail.unwrap_or(ListDetail::Streams)))
            .await?;
    }
    loop {
        let wanted = planned::<S, _>(all, |it| replication::sample_wanted(&it.earlier, &it.later)).await;
        if wanted.iter().all(|(_, scope)| scope.is_none()) {
            return Ok(());
        }
        for (it, scope) in wanted {
            let Some(scope) = scope else { continue };
            servers.send(Request::Sample(&mut it.later, &it.targets, scope)).await?;
        }
    }
}

async fn explain_missing_streams<S: Servers>(servers: &mut S, all: &mut Snapshots) -> Result<(), Failure> {
    for (it, (missing, may_be_deleted)) in
        planned::<S, _>(all, |it| (it.unexplained(), it.may_show_a_deletion())).await
    {
        if !missing.is_empty() {
            servers.send(Request::Explain(&mut it.later, missing)).await?;
        }
        if may_be_deleted {
            servers.send(Request::Wait(servers.now().plus(DELETION))).await?;
            let last = it.last.insert(AssetSnapshot::new(servers.now()));
            servers.send(Request::Lists(last, &it.targets, ListDetail::Streams)).await?;
        }
    }
    Ok(())
}

fn judge_assets(stops: &[StopRequest], view: &ClusterView, all: &Snapshots) -> AssetDecisions {
    let mut assets = AssetDecisions::new();
    for stop in stops {
        for group in stop.groups(view).unwrap_or_default() {
            let Some(snapshots) = all.get(&group.key) else { continue };
            let judge = |stopping| AssetDecision::judge(stop, stopping, group, snapshots);
            let alternatives = alternatives(stop, group).into_iter().map(judge).collect();
            assets.insert((stop.clone(), group.key.clone()), alternatives);
        }
    }
    assets
}

/// Looks for silent peers that run as standalone servers. Connecting to every server is costly during an outage, so
/// this happens only if it can change the answer.
async fn find_standalone(
    servers: &mut impl Servers,
    assets: &AssetDecisions,
    view: &ClusterView,
) -> Result<BTreeMap<PeerId, u64>, Failure> {
    let (mut wanted, mut replies) = (BTreeSet::new(), Vec::new());
    for ((_, key), alternatives) in assets {
        let Some(group) = view.group(key) else { continue };
        if alternatives
            .iter()
            .all(|it| it.decision.blocking.is_empty() && meta_quorum(group, &it.stopping).holds())
        {
            let silent = group.members().filter(|peer| peer.answer == Answer::None).map(|peer| peer.id);
            wanted.extend(silent.filter(|peer| alternatives.iter().any(|it| it.stopping.contains(peer))));
        }
    }
    if !wanted.is_empty() {
        servers.send(Request::Standalone(&mut replies, wanted)).await?;
    }
    Ok(standalone_streams(&replies))
}

/// The state that is shared by the polls of one `ok-to-stop` evaluation.
#[derive(Default)]
struct Polls {
    history: History,
    routes: RouteEvidence,
    descriptors: DescriptorEvidence,
    /// The JetStream domains whose servers are also asked for their routes in each poll.
    domains: BTreeSet<Name>,
    /// Empty until the streams and consumers have been evaluated, and only the final polls remain.
    assets: AssetDecisions,
}

impl Polls {
    /// Polls all servers, and waits at least `least` for those that missed the previous poll.
    async fn poll(&mut self, servers: &mut impl Servers, least: Duration) -> Result<ClusterView, Failure> {
        let plan = |number, now, timeout| {
            let domains = self.domains.iter().collect();
            let plan = self.history.plan_with_routes(number, now, timeout, domains).for_one_shot();
            let least = if plan.ask_statsz { least.max(STATSZ_SETTLE) } else { least };
            Plan { settle: plan.settle.max(least), patience: plan.patience.max(least.min(timeout)), ..plan }
        };
        // The final polls have no time to change servers.
        let (mut epoch, is_closing) = (None, !self.assets.is_empty());
        servers
            .send(Request::Epoch(&mut epoch, PollOptions { plan: &plan, may_change_server: !is_closing }))
            .await?;
        let epoch =
            epoch.ok_or_else(|| Failure::new(FailureKind::NoReply, "no server responded", "try again"))?;
        if is_closing {
            self.routes.add_epoch(&epoch);
        }
        self.descriptors.add_epoch(&epoch);
        Ok(view::merge(&epoch, &mut self.history, &Rules::default()))
    }

    /// Polls once, or twice if that was inconclusive. A silent peer may just need longer to reply, or be unknown to
    /// the leader. If it has announced its stop, its routes show whether it is still in lame duck mode.
    async fn find_groups(
        &mut self,
        servers: &mut impl Servers,
        stops: &[StopRequest],
    ) -> Result<ClusterView, Failure> {
        let mut view = self.poll(servers, Duration::ZERO).await?;
        let groups = groups_of(stops, &view);
        self.domains.extend(groups.iter().map(|group| group.domain.clone()));
        let is_unplaced = stops.iter().any(|stop| stop.groups(&view).is_err());
        let uncertain = if is_unplaced { view.groups.iter().collect() } else { groups.clone() };
        let is_leaving = |peer: &PeerView| peer.answer == Answer::None && has_announced_its_stop(peer);
        if uncertain.into_iter().any(may_miss_a_distant_peer) {
            view = self.poll(servers, DISTANT).await?;
        } else if groups.iter().any(|group| group.members().any(is_leaving)) {
            view = self.poll(servers, Duration::ZERO).await?;
        }
        self.domains.extend(groups_of(stops, &view).iter().map(|group| group.domain.clone()));
        Ok(view)
    }

    /// Tests the routes that no poll has proven. A poll follows each test, so that the last evidence is always a poll
    /// of all servers.
    async fn close<S: Servers>(
        &mut self,
        servers: &mut S,
        snapshots: &Snapshots,
    ) -> Result<ClusterView, Failure> {
        let (mut waits, mut has_polled_through, mut repeats) = (HEARTBEAT_WAITS_MS.into_iter(), false, 0);
        let mut least = Duration::ZERO;
        loop {
            let last = self.poll(servers, std::mem::take(&mut least)).await?;
            let is_old = servers.now().since(last.epoch.opened) > LAST_POLL_AGE_MAX / 2;
            let ((heartbeats, unseen), last) = S::compute(self, |it| (it.unproven_routes(&last), last)).await;
            let is_missing =
                |target: &TargetServer| last.servers.iter().all(|server| server.id != target.run);
            let lacks_leader = |key| last.group(key).is_some_and(|group| group.silent_leader.is_some());
            let misses_a_server = snapshots.values().flat_map(|it| &it.targets).any(is_missing)
                || snapshots.keys().any(lacks_leader);
            if !heartbeats.is_empty()
                && let Some(wait) = waits.next().map(Duration::from_millis)
            {
                servers.send(Request::Heartbeats(heartbeats.into_iter().collect())).await?;
                servers.send(Request::Wait(servers.now().plus(wait))).await?;
                least = wait.min(DISTANT / 3);
            } else if !unseen.is_empty() && !std::mem::replace(&mut has_polled_through, true) {
                let (sent, mut polled) = (servers.now(), BTreeMap::new());
                servers.send(Request::PollThroughEach(&mut polled, unseen)).await?;
                polled.into_iter().for_each(|(through, heard)| self.routes.add_poll(through, heard, sent));
            } else if misses_a_server && repeats < REPEATS_MAX {
                // The server may just be slow. This poll uses up all repeats, so that a dead server in another group
                // delays the decision only once.
                (repeats, least) = (REPEATS_MAX, DISTANT);
            } else if is_old && repeats < REPEATS_MAX {
                repeats += 1;
            } else {
                return Ok(last);
            }
        }
    }

    /// Returns the heartbeat requests that could prove a route between two remaining servers, and the IDs of the
    /// servers whose routes only a poll through them can prove.
    fn unproven_routes(&self, last: &ClusterView) -> (BTreeSet<String>, BTreeSet<Name>) {
        let (mut heartbeats, mut unseen) = (BTreeSet::new(), BTreeSet::new());
        for ((_, key), alternatives) in &self.assets {
            let Some(group) = last.group(key) else { continue };
            for pair in alternatives.iter().flat_map(|assets| pairs(group, &assets.stopping)) {
                match self.routes.between(pair) {
                    RouteState::Works(_) => {}
                    RouteState::Broken | RouteState::Unreported if self.routes.can_count(pair) => {
                        heartbeats.extend(pair.iter().filter_map(|peer| heartbeat_request(group, peer)));
                    }
                    RouteState::Broken | RouteState::Unreported | RouteState::Unseen => {
                        unseen.extend(pair.map(|peer| peer.server_id.clone()));
                    }
                }
            }
        }
        (heartbeats, unseen)
    }
}

/// Returns the meta groups that contain a server whose stop is being evaluated.
fn groups_of<'a>(stops: &[StopRequest], view: &'a ClusterView) -> Vec<&'a GroupView> {
    let groups = stops.iter().flat_map(|stop| stop.groups(view).unwrap_or_default());
    groups.map(|group| (&group.key, group)).collect::<BTreeMap<_, _>>().into_values().collect()
}

/// Returns the sets of stopping peers to evaluate: one per peer for `--any`, or else just the named servers.
fn alternatives(stop: &StopRequest, group: &GroupView) -> Vec<BTreeSet<PeerId>> {
    if stop.any && group.members().next().is_some() {
        group.members().map(|peer| [peer.id].into()).collect()
    } else {
        vec![stop.peers()]
    }
}

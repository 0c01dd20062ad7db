//! Decides what the gate asks, and in which order. The shell and the simulation only carry out the requests.
//!
//! The slow work comes first: the lists of all meta groups, and the judgement of their assets. What can change
//! within a second comes last: the watcher's alerts, the routes, and one poll of all servers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::Stop;
use super::assets::Assets;
use super::evidence::{Evidence, Watcher};
use super::lists::{Lists, Round};
use super::members::{has_announced_its_stop, may_miss_a_distant_member, members};
use super::routes::{Connection, Routes, heartbeat_request, pairs};
use super::ruling::LAST_POLL_AGE_MAX;
use crate::base::name::{Name, PeerId};
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::observe::census::{AssetKey, Census, Detail, Scope, Target};
use crate::observe::epoch::{EpochData, Plan};
use crate::observe::replication;
use crate::observe::view::{self, Answer, ClusterView, GroupView, History, PeerView};

/// The time from the start of one census to the next: a little more than a Raft heartbeat, so that the meta
/// leader hears every running server in it.
pub(crate) const APART: Duration = Duration::from_millis(1_100);
/// The least time between the two, in which a distant follower gets what the last server has listed.
const GAP_MIN: Duration = Duration::from_millis(300);
/// The time that all servers need to delete a stream.
const DELETION: Duration = Duration::from_millis(200);
/// How long to wait for a member that may be far away. A first epoch gives it only 300 ms.
const DISTANT: Duration = Duration::from_millis(1_500);
/// How long an epoch waits for `STATSZ` after the last other reply.
const STATSZ_SETTLE: Duration = Duration::from_millis(150);
/// The pauses after which the routes are compared. 2.10 may hold a heartbeat back for a second.
const HEARTBEAT_WAITS_MS: [u64; 5] = [20, 150, 400, 700, 1_000];
/// How often the last poll is repeated because it missed a server, or took too long.
const REPEATS_MAX: usize = 2;

/// What the gate wants next. The replies go into the value that the request lends.
#[derive(Debug)]
pub(crate) enum Request<'a> {
    /// Nothing until this time.
    Wait(Stamp),
    /// One epoch.
    Epoch(&'a mut Polls),
    /// The list of each of these servers.
    Lists(&'a mut Census, &'a [Target], Detail),
    /// Their Raft groups.
    Voters(&'a mut Census, &'a [Target]),
    /// Their health checks.
    Health(&'a mut Census, &'a [Target]),
    /// The Raft groups of one server's system account.
    SystemGroups(&'a mut Census, Target),
    /// The counts of some streams, from several servers at the same moment.
    Sample(&'a mut Census, &'a [Target], Scope),
    /// Why a server does not list a stream. Each stream comes with whether it is replicated.
    Explain(&'a mut Census, Vec<(Target, AssetKey, bool)>),
    /// The critical alerts of a running watcher.
    Watcher(&'a mut Watcher),
    /// `PING.STATSZ` with each of these payloads, and without a reply subject.
    Heartbeats(Vec<String>),
    /// `PING.JSZ` through each server that can be reached. A poll is over when these runs have answered.
    PollThroughEach(&'a mut Routes, BTreeSet<Name>),
}

/// A request that is not due yet. The names are keys of meta groups.
#[derive(Debug)]
enum Step {
    WaitUntil(Stamp),
    Pause(Duration),
    Epoch(Duration),
    Lists(Name, Round, Detail),
    Voters(Name),
    Health(Name),
    SystemGroups(Name, Target),
    Sample(Name, Scope),
    Explain(Name, Vec<(Target, AssetKey, bool)>),
    Watcher,
    Heartbeats(Vec<String>),
    PollThroughEach(BTreeSet<Name>),
}

/// What is decided when the steps so far are done.
#[derive(Clone, Copy, Debug)]
enum Phase {
    FirstPoll,
    SecondPoll,
    EarlierLists,
    Health,
    LaterLists,
    Samples,
    Explanations,
    Assets,
    LastPoll,
}

/// The epochs of one gathering.
#[derive(Debug, Default)]
pub(crate) struct Polls {
    history: History,
    view: Option<ClusterView>,
    routes: Routes,
    /// The domains whose routes are asked for.
    domains: BTreeSet<Name>,
    /// How long the next epoch waits at least for servers that missed the last one.
    least: Duration,
    /// Whether the lists have been asked for.
    is_closing: bool,
}

impl Polls {
    pub(crate) fn plan(&self, number: u64, now: Stamp, timeout: Duration) -> Plan {
        let plan = self.history.plan_with_routes(number, now, timeout, self.domains.iter().collect());
        let least = if plan.ask_statsz { self.least.max(STATSZ_SETTLE) } else { self.least };
        Plan { settle: plan.settle.max(least), patience: plan.patience.max(least.min(timeout)), ..plan }
    }

    pub(crate) fn receive(&mut self, epoch: &EpochData) {
        if self.is_closing {
            self.routes.add_epoch(epoch);
        }
        self.view = Some(view::merge(epoch, &mut self.history, &Rules::default()));
    }

    /// Whether the epoch may first look for the server through which most others answer. That takes too long for
    /// the last ones.
    pub(crate) fn may_change_server(&self) -> bool {
        !self.is_closing
    }
}

/// One round of questions, for any number of stops. Call [`Self::advance`] and carry out [`Self::request`] in
/// turn, until there is none.
#[derive(Debug)]
pub(crate) struct Gathering {
    stops: Vec<Stop>,
    phase: Option<Phase>,
    steps: VecDeque<Step>,
    polls: Polls,
    first: Option<ClusterView>,
    lists: BTreeMap<Name, Lists>,
    assets: BTreeMap<(Stop, Name), Vec<Assets>>,
    watcher: Watcher,
    heartbeats: usize,
    has_polled_through: bool,
    repeats: usize,
}

impl Gathering {
    pub(crate) fn new(stops: Vec<Stop>) -> Self {
        let (steps, polls, first, lists, assets, watcher) = Default::default();
        let (phase, heartbeats, has_polled_through, repeats) = (Some(Phase::FirstPoll), 0, false, 0);
        Self {
            stops,
            phase,
            steps,
            polls,
            first,
            lists,
            assets,
            watcher,
            heartbeats,
            has_polled_through,
            repeats,
        }
    }

    /// Decides on the next request. This work grows with the number of assets.
    pub(crate) fn advance(&mut self, now: Stamp) {
        while let Some(phase) = self.phase.filter(|_| self.steps.is_empty()) {
            self.phase = match phase {
                Phase::FirstPoll => {
                    self.steps.push_back(Step::Epoch(Duration::ZERO));
                    Some(Phase::SecondPoll)
                }
                Phase::SecondPoll => self.poll_again(),
                Phase::EarlierLists => self.list_once(now),
                Phase::Health => self.check_health(),
                Phase::LaterLists => self.list_again(now),
                Phase::Samples => self.sample(),
                Phase::Explanations => self.explain(),
                Phase::Assets => self.judge_assets(),
                Phase::LastPoll => self.close(now),
            };
        }
    }

    /// Returns what to ask now; `None` if the evidence is complete.
    pub(crate) fn request(&mut self, now: Stamp) -> Option<Request<'_>> {
        Some(match self.steps.pop_front()? {
            Step::WaitUntil(then) => Request::Wait(then),
            Step::Pause(pause) => Request::Wait(now.plus(pause)),
            Step::Epoch(least) => {
                self.polls.least = least;
                Request::Epoch(&mut self.polls)
            }
            Step::Lists(group, round, detail) => {
                let (census, targets) = self.lists.get_mut(&group)?.begin(round, now);
                Request::Lists(census, targets, detail)
            }
            Step::Voters(group) => {
                let lists = self.lists.get_mut(&group)?;
                Request::Voters(&mut lists.earlier, &lists.targets)
            }
            Step::Health(group) => {
                let lists = self.lists.get_mut(&group)?;
                Request::Health(&mut lists.earlier, &lists.targets)
            }
            Step::SystemGroups(group, target) => {
                Request::SystemGroups(&mut self.lists.get_mut(&group)?.earlier, target)
            }
            Step::Sample(group, scope) => {
                let lists = self.lists.get_mut(&group)?;
                Request::Sample(&mut lists.later, &lists.targets, scope)
            }
            Step::Explain(group, streams) => {
                Request::Explain(&mut self.lists.get_mut(&group)?.later, streams)
            }
            Step::Watcher => Request::Watcher(&mut self.watcher),
            Step::Heartbeats(payloads) => Request::Heartbeats(payloads),
            Step::PollThroughEach(runs) => Request::PollThroughEach(&mut self.polls.routes, runs),
        })
    }

    /// Returns the evidence; `None` if no epoch was carried out.
    pub(crate) fn finish(self) -> Option<Evidence> {
        let Self { first, polls, lists, assets, watcher, .. } = self;
        Some(Evidence { first: first?, last: polls.view?, lists, assets, routes: polls.routes, watcher })
    }

    /// A member that is silent in the first epoch may be far away, or unknown to that epoch's leader. One that has
    /// announced its stop may be in lame duck mode, which its routes show.
    fn poll_again(&mut self) -> Option<Phase> {
        let view = self.polls.view.as_ref()?;
        let groups = self.groups_of(view);
        let is_unplaced = self.stops.iter().any(|stop| stop.groups(view).is_err());
        let doubtful = if is_unplaced { view.groups.iter().collect() } else { groups.clone() };
        let is_leaving = |peer: &PeerView| peer.answer == Answer::None && has_announced_its_stop(peer);
        if doubtful.into_iter().any(may_miss_a_distant_member) {
            self.steps.push_back(Step::Epoch(DISTANT));
        } else if groups.iter().any(|group| members(group).any(is_leaving)) {
            self.steps.push_back(Step::Epoch(Duration::ZERO));
        }
        self.polls.domains = groups.iter().map(|group| group.domain.clone()).collect();
        Some(Phase::EarlierLists)
    }

    fn list_once(&mut self, now: Stamp) -> Option<Phase> {
        let first = self.polls.view.clone()?;
        for group in self.groups_of(&first) {
            let key = || group.key.clone();
            self.lists.insert(key(), Lists::new(Target::all_of(group), now));
            self.steps
                .extend([Step::Lists(key(), Round::Earlier, Detail::Configurations), Step::Voters(key())]);
            self.polls.domains.insert(group.domain.clone());
        }
        self.first = Some(first);
        (!self.lists.is_empty()).then_some(Phase::Health)
    }

    fn check_health(&mut self) -> Option<Phase> {
        // After a failure, the answer about that group is "cannot tell" already.
        for (key, lists) in self.lists.iter().filter(|(_, lists)| lists.is_whole()) {
            self.steps.push_back(Step::Health(key.clone()));
            let leader = self.first.as_ref()?.group(key)?.authority.as_ref();
            let hiding = leader.and_then(|leader| lists.may_hide_a_write_error(leader.peer));
            self.steps.extend(hiding.map(|leader| Step::SystemGroups(key.clone(), leader.clone())));
        }
        Some(Phase::LaterLists)
    }

    fn list_again(&mut self, now: Stamp) -> Option<Phase> {
        for (key, lists) in self.lists.iter().filter(|(_, lists)| lists.is_whole()) {
            let detail = replication::doubts(&lists.earlier).unwrap_or(Detail::Streams);
            let again = lists.earlier.began.plus(APART).max(now.plus(GAP_MIN));
            self.steps.extend([Step::WaitUntil(again), Step::Lists(key.clone(), Round::Later, detail)]);
        }
        Some(Phase::Samples)
    }

    fn sample(&mut self) -> Option<Phase> {
        for (key, lists) in self.lists.iter().filter(|(_, lists)| lists.is_whole()) {
            let scope = replication::sample_wanted(&lists.earlier, &lists.later);
            self.steps.extend(scope.map(|scope| Step::Sample(key.clone(), scope)));
        }
        Some(if self.steps.is_empty() { Phase::Explanations } else { Phase::Samples })
    }

    fn explain(&mut self) -> Option<Phase> {
        for (key, lists) in self.lists.iter().filter(|(_, lists)| lists.is_whole()) {
            let streams = lists.unexplained();
            self.steps.extend((!streams.is_empty()).then(|| Step::Explain(key.clone(), streams)));
            if lists.may_show_a_deletion() {
                self.steps
                    .extend([Step::Pause(DELETION), Step::Lists(key.clone(), Round::Last, Detail::Streams)]);
            }
        }
        Some(Phase::Assets)
    }

    fn judge_assets(&mut self) -> Option<Phase> {
        let first = self.first.as_ref()?;
        for stop in &self.stops {
            for group in stop.groups(first).unwrap_or_default() {
                let lists = self.lists.get(&group.key)?;
                let judge = |stopping| Assets::judge(stop, stopping, group, lists);
                let alternatives = alternatives(stop, group).into_iter().map(judge).collect();
                self.assets.insert((stop.clone(), group.key.clone()), alternatives);
            }
        }
        self.polls.is_closing = true;
        self.steps.extend([Step::Watcher, Step::Epoch(Duration::ZERO)]);
        Some(Phase::LastPoll)
    }

    /// Every step that is added here ends with an epoch, so the last evidence is always a poll of all servers.
    fn close(&mut self, now: Stamp) -> Option<Phase> {
        let (last, routes) = (self.polls.view.as_ref()?, &self.polls.routes);
        let groups = || self.lists.keys().filter_map(|key| last.group(key));
        let (mut heartbeats, mut unseen) = (BTreeSet::new(), BTreeSet::new());
        for ((_, key), alternatives) in &self.assets {
            let Some(group) = last.group(key) else { continue };
            for pair in alternatives.iter().flat_map(|assets| pairs(group, &assets.stopping)) {
                match routes.between(pair) {
                    Connection::Works(_) => {}
                    Connection::Cut | Connection::Unanswered if routes.can_count(pair) => {
                        heartbeats.extend(pair.iter().filter_map(|peer| heartbeat_request(group, peer)));
                    }
                    Connection::Cut | Connection::Unanswered | Connection::Unseen => {
                        unseen.extend(pair.map(|peer| peer.server_id.clone()));
                    }
                }
            }
        }
        let is_missing = |target: &Target| last.servers.iter().all(|server| server.id != target.run);
        let lacks_one = self.lists.values().flat_map(|lists| &lists.targets).any(is_missing)
            || groups().any(|group| group.silent_leader.is_some());
        let is_old = now.since(last.epoch.opened) > LAST_POLL_AGE_MAX / 2;
        let mut least = Duration::ZERO;
        if let Some(wait) = HEARTBEAT_WAITS_MS.get(self.heartbeats).filter(|_| !heartbeats.is_empty()) {
            self.heartbeats += 1;
            least = Duration::from_millis(*wait).min(DISTANT / 3);
            let heartbeats = Step::Heartbeats(heartbeats.into_iter().collect());
            self.steps.extend([heartbeats, Step::Pause(Duration::from_millis(*wait))]);
        } else if !unseen.is_empty() && !self.has_polled_through {
            self.has_polled_through = true;
            self.steps.push_back(Step::PollThroughEach(unseen));
        } else if (lacks_one || is_old) && self.repeats < REPEATS_MAX {
            // Waiting longer may find a slow server. A server of another group that has died costs time only once.
            self.repeats += if lacks_one { REPEATS_MAX } else { 1 };
            least = if lacks_one { DISTANT } else { least };
        } else {
            return None;
        }
        self.steps.push_back(Step::Epoch(least));
        Some(Phase::LastPoll)
    }

    /// Returns the meta groups that any of the stops concerns.
    fn groups_of<'a>(&self, view: &'a ClusterView) -> Vec<&'a GroupView> {
        let groups = self.stops.iter().flat_map(|stop| stop.groups(view).unwrap_or_default());
        groups.map(|group| (&group.key, group)).collect::<BTreeMap<_, _>>().into_values().collect()
    }
}

/// Returns each set of members that may be the one to stop.
fn alternatives(stop: &Stop, group: &GroupView) -> Vec<BTreeSet<PeerId>> {
    if stop.any && members(group).next().is_some() {
        members(group).map(|peer| [peer.id].into()).collect()
    } else {
        vec![stop.peers()]
    }
}

//! Elects the active watcher of a system, and replicates its state to the other watchers.
//!
//! Without an election, three watchers would report one crash as three incidents. Without replication, a
//! watcher that takes over would open those incidents again under new IDs.
//!
//! # The roles
//!
//! One watcher is *active*: it polls the servers, publishes alerts, and sends a message to all others twice
//! per *lease unit* (the poll interval, clamped to between 0.5 and 2 seconds). It names two *standbys*, on
//! other servers if possible. They poll the servers, too, send a message twice per unit, and take over if the
//! active watcher is lost. All others are *reserves*: they listen to the active watcher, do not query the
//! servers, and rarely send a message (the more reserves, the more rarely). A watcher that is taking over is
//! first a *candidate*. A new one is *joining*.
//!
//! | subject | sender | receivers |
//! |---|---|---|
//! | `<prefix>.watcher.all` | the active watcher, candidates | all |
//! | `<prefix>.watcher.<instance>` | the instance in other roles | active one, standbys, candidates, itself |
//!
//! So with n watchers, a message of the active one costs n deliveries, and any other message only a few. Only
//! three watchers query the servers.
//!
//! # What is replicated
//!
//! The *state* consists of the alerts, the undelivered events, and the *server history*: which servers exist,
//! when each last responded, and which are silent. Standbys build their own history by polling, whereas a
//! reserve keeps the active watcher's until it starts to poll. Times are sent as ages, because clocks differ.
//! The history stays valid while the active watcher announces the same state version. A history change alone
//! creates a new version at most once in three intervals, and never if only the ages have changed.
//!
//! # Guarantees
//!
//! **Invariants:** a watcher is active only while its own messages come back to it from the server: each such
//! *echo* renews its *lease*. So one that was frozen or disconnected stops before another takes over. Before
//! the active watcher publishes an event, the standbys have it (and all others, where that costs little). On
//! a slow network, no event waits for that longer than two seconds. If two watchers are active, the one with
//! the higher term stays active, as in Raft, and merges what the other announced. There is no vote: it would
//! need a majority, and the few watchers on the small side of a partition would be silent. Here, duplicate
//! alerts are better than none. JetStream is not used. `election::competing` covers watchers that can reach
//! only some of the others. Watchers that began without state yield to one that already had it, whatever their
//! term, because only that watcher can notice that the servers have lost their streams.
//!
//! The membership protocol SWIM was considered. It finds the members at a constant cost per member, but not
//! the leader. So terms, leases and states would still be needed, and every member would have to send, while
//! reserves here mostly listen.
//!
//! `election::timing` has the timeouts and the bounds for takeovers. All of this is a pure state machine: the
//! time and random numbers are passed in as values.

mod aux_state;
mod candidacy;
mod chunk;
mod claims;
mod competing;
mod message;
mod other_watchers;
mod receive;
mod replication;
mod send;
mod timing;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::base::stamp::Stamp;
use crate::base::text::shortened;
use crate::observe::view::{HistoryTimes, SavedHistory};
use crate::publish::replicated_state::{NAME_MAX, ReplicatedState};
pub(crate) use aux_state::{AUX_STATE_BYTES_MAX, AuxState, AuxStates};
pub(crate) use chunk::{Chunk, TooLarge};
use claims::{Claim, Claims};
use competing::CompetingWatchers;
pub(crate) use message::{Audience, MESSAGE_VERSION, PeerMessage};
use other_watchers::OtherWatchers;
use replication::Replication;
pub(crate) use timing::ELECTION_PACE;
use timing::{ISOLATED_UNITS, SeededRng, Timing};

/// How many other watchers the active watcher chooses as standbys.
pub(crate) const STANDBYS: usize = 2;
/// The maximum number of other candidates that are tracked.
const CANDIDATES_MAX: usize = 16;
/// After this many lease units (0.5 to 2 s each) without an active watcher, a candidate stops yielding to
/// other candidates, so that the election always ends.
const LEADERLESS_UNITS_MAX: u32 = 8;
/// The time between a reserve watcher's messages, in lease units, while it is missing the replicated state or
/// holds alerts that the active watcher hasn't merged yet.
const UNMERGED_UNITS: u32 = 2;
/// If only the server history (which servers exist and respond) has changed, it is replicated at most once in
/// this many poll intervals.
const HISTORY_INTERVALS: u32 = 3;

/// The role of a watcher among the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// The watcher is listening to find out whether another is active.
    #[default]
    Joining,
    /// The watcher follows the active one without polling, and takes over only if the standbys fail too.
    Reserve,
    /// Another watcher is active and has named this one to take over.
    Standby,
    /// The watcher is about to become active, unless a better candidate appears.
    Candidate,
    /// The watcher polls the servers and publishes alerts.
    Active,
}

/// What to do with our alerts and undelivered events after a message from another watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StateUpdate {
    /// Leave our state unchanged.
    Nothing,
    /// Replace our state with this one.
    Adopt(ReplicatedState),
    /// Merge this state into ours, because it has changes from a watcher that was active while we couldn't
    /// reach it.
    Merge(ReplicatedState),
}

/// An election event that should be logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// The watcher with this name claims to be active but sends no heartbeats. We no longer accept it as the
    /// active watcher.
    WithoutHeartbeats(String),
    /// This watcher sees no servers, cannot send alerts or cannot save its state, and lets a standby take
    /// over.
    Resigned,
}

/// The identity of this watcher.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatcherIdentity {
    /// The ID of the watcher's process, which changes at every restart.
    pub(crate) instance: String,
    /// The name of the watcher.
    pub(crate) name: String,
    /// When the watcher started, in nanoseconds since 1970.
    pub(crate) started_ns: i64,
    /// The seed for randomized delays, which differs for each watcher.
    pub(crate) seed: u64,
}

impl WatcherIdentity {
    /// Creates an identity. The random seed is a hash of the instance ID, which makes elections reproducible.
    pub(crate) fn new(instance: String, name: String, started_ns: i64) -> Self {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let seed = instance.bytes().fold(0xcbf2_9ce4_8422_2325, mix);
        // Shorten the name, because every watcher, including this one, rejects messages with a longer name.
        Self { instance, name: shortened(&name, NAME_MAX), started_ns, seed }
    }
}

/// One watcher's election state machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Election {
    me: WatcherIdentity,
    interval: Duration,
    timing: Timing,
    rng: SeededRng,
    pub(crate) role: Role,
    sees_servers: bool,
    /// Whether this watcher can save its state, and no server has rejected its alerts recently. An unfit
    /// watcher resigns if a standby is fit.
    pub(crate) fit: bool,
    /// The start of the current period in which this watcher has been able to see the servers.
    seeing_since: Option<Stamp>,
    /// Whether we have no permission for the watchers' subjects, and must therefore act as the only watcher.
    pub(crate) denied: bool,
    /// The server that our messages go through.
    server: String,
    /// When the server first echoed one of our messages on this connection.
    joined: Option<Stamp>,
    /// The send time of our latest message that the server echoed back. Our lease on the active role runs
    /// from this time.
    echoed: Option<Stamp>,
    /// When to become a candidate, unless a message from an active watcher arrives first.
    takeover_due: Option<Stamp>,
    candidate_since: Option<Stamp>,
    /// The start of the current period without an active watcher.
    leaderless_since: Option<Stamp>,
    /// Whether this watcher has been `Joining` ever since it started.
    fresh: bool,
    /// The role of this candidate before its candidacy.
    role_before: Role,
    /// When our next periodic election message is due. Messages that carry the replicated state have their
    /// own schedule.
    next_message: Option<Stamp>,
    /// The instance ID of the active watcher that we last followed.
    followed: Option<String>,
    /// The best estimate of the number of watchers.
    watchers: u64,
    /// The highest term seen so far.
    term: u64,
    claims: Claims,
    competing: CompetingWatchers,
    candidates: BTreeMap<String, (PeerMessage, Stamp)>,
    others: OtherWatchers,
    standbys: Vec<String>,
    replication: Replication,
    /// Replicated states that diverged from ours, for example in a partition, and that no active watcher has
    /// merged yet. The caller must take them and merge their alerts when this watcher becomes active.
    pub(crate) to_merge: Vec<ReplicatedState>,
    resigned: bool,
    ticked: Option<Stamp>,
    /// The election events that the caller has yet to take and log.
    pub(crate) notices: Vec<Notice>,
    /// How many messages from watchers were rejected because they were invalid or exceeded a limit.
    pub(crate) refused: u64,
}

impl Election {
    /// Creates a watcher that knows of no others yet and continues from its saved state.
    pub(crate) fn new(
        me: WatcherIdentity,
        interval: Duration,
        restored: ReplicatedState,
        now: Stamp,
    ) -> Self {
        let replication = Replication::restored(restored, &me.instance);
        let term = replication.version().map_or(0, |version| version.term);
        Self {
            rng: SeededRng(me.seed),
            me,
            interval,
            timing: Timing::new(interval),
            fit: true,
            leaderless_since: Some(now),
            fresh: true,
            watchers: 1,
            term,
            replication,
            ..Self::default()
        }
    }

    /// How often the active watcher sends an election message to the others.
    pub(crate) fn pace(&self) -> Duration {
        self.timing.pace()
    }

    /// Records that our state knows the servers from before a restart. It can then show a loss itself, and must not
    /// yield to an older state, which may never have seen the lost streams.
    pub(crate) fn record_server_restart(&mut self) {
        if self.replication.forget_origin() && self.role == Role::Active {
            self.replication.renew();
        }
    }

    /// Records that we can't receive heartbeats. Until a heartbeat arrives, we trust a watcher's claim to be
    /// active without requiring its heartbeats.
    pub(crate) fn expect_no_heartbeats(&mut self) {
        self.claims.expect_no_heartbeats();
    }

    /// Handles a reconnect, during which messages may have been missed.
    pub(crate) fn reconnected(&mut self, now: Stamp) {
        if matches!(self.role, Role::Standby | Role::Reserve) {
            // Reset `seeing_since` too, so that the polls have time to notice if the new connection fails at
            // once. Otherwise we would seem connected but unable to reach other watchers (`is_isolated`), and
            // would start publishing on our own.
            (self.joined, self.echoed, self.seeing_since) = (None, None, None);
            self.restart_takeover_timer(now);
        }
    }

    /// Whether this watcher has no way to discover other watchers. Either it has no permission for their
    /// subjects, or its messages aren't echoed although it sees the servers and follows no active watcher. An
    /// isolated watcher publishes anyway, because duplicate alerts are better than none.
    pub(crate) fn is_isolated(&self, now: Stamp) -> bool {
        // A lost connection also stops the echoes of our messages, so wait for the two polls that it takes to
        // detect one.
        let limit = (self.timing.unit * ISOLATED_UNITS).max(self.interval * 2 + self.timing.unit);
        let waited = self.seeing_since.is_some_and(|since| now.since(since) > limit);
        let follows = matches!(self.role, Role::Standby | Role::Reserve);
        self.denied || (self.joined.is_none() && waited && !follows)
    }

    /// Whether this watcher may publish now.
    pub(crate) fn is_active(&self, now: Stamp) -> bool {
        self.role == Role::Active && (self.is_leased(now) || self.is_isolated(now))
    }

    /// Whether this watcher polls the servers. The active watcher, standbys and candidates do, and so does a
    /// joining watcher once it has listened and found no active one.
    pub(crate) fn collects(&self, now: Stamp) -> bool {
        match self.role {
            Role::Standby | Role::Candidate | Role::Active => true,
            Role::Reserve => false,
            // Listen first, or a thousand watchers that start together would all poll the servers.
            Role::Joining => {
                let listened = |since: Stamp| now.since(since) >= self.timing.listening();
                !self.fresh || self.leaderless_since.is_some_and(listened)
            }
        }
    }

    /// Whether this watcher subscribes to the subjects of all others, or only to the broadcast subject and
    /// its own.
    pub(crate) fn subscribes_to_all(&self) -> bool {
        matches!(self.role, Role::Standby | Role::Candidate | Role::Active)
    }

    /// Returns the name of the active watcher, which may be our own, or `None` if there is none.
    pub(crate) fn active_name(&self, now: Stamp) -> Option<&str> {
        if self.role == Role::Active {
            return Some(&self.me.name);
        }
        self.leader(now).map(|claim| claim.message.name.as_str())
    }

    /// Returns the server to which another active watcher is connected. This distinguishes sidecars, which
    /// share a name.
    pub(crate) fn active_server(&self, now: Stamp) -> Option<&str> {
        let claim = self.leader(now)?;
        Some(claim.message.server.as_str()).filter(|server| !server.is_empty())
    }

    /// Whether another watcher is active, sees the servers, and has sent its last message on time.
    pub(crate) fn active_sees_servers(&self, now: Stamp) -> bool {
        self.leader(now).is_some_and(|claim| claim.message.sees_servers && now.since(claim.at) <= self.pace())
    }

    /// The approximate number of watchers, including this one. A reserve that has died is still counted for a
    /// while, because reserves rarely send messages.
    pub(crate) fn watchers(&self) -> u64 {
        if self.subscribes_to_all() { self.others.len() as u64 + 1 } else { self.watchers }
    }

    /// The version of the replicated state that this watcher holds.
    #[cfg(test)]
    pub(crate) fn version(&self) -> Option<&crate::publish::replicated_state::StateVersion> {
        self.replication.version()
    }

    /// Stores the current alerts and undelivered events. Returns true if they have changed; then they must be
    /// saved and replicated before anything is published.
    pub(crate) fn keep(&mut self, state: ReplicatedState, now: Stamp) -> bool {
        let cooldown = self.interval * HISTORY_INTERVALS;
        self.replication.keep(state, self.role == Role::Active, cooldown, now)
    }

    /// Stores a new inventory, incident history or set of restart records, and has it sent to the other
    /// watchers if this one is active.
    pub(crate) fn keep_aux_state(&mut self, aux_state: AuxState, content: Arc<RawValue>) {
        if self.replication.aux_states.keep(aux_state, content) && self.role == Role::Active {
            self.replication.renew();
        }
    }

    pub(crate) fn aux_states(&mut self) -> &mut AuxStates {
        &mut self.replication.aux_states
    }

    /// Takes the server history (which servers exist, and when each last responded) received from the active
    /// watcher, for use when this watcher starts polling.
    pub(crate) fn take_inherited(&mut self, now: Stamp) -> Option<(SavedHistory, HistoryTimes)> {
        self.replication.take_inherited(now)
    }

    /// The state to write to the state file.
    pub(crate) fn to_be_saved(&self) -> &ReplicatedState {
        self.replication.to_be_saved()
    }

    fn rejoin(&mut self) {
        if self.role != Role::Joining {
            self.leaderless_since = None;
        }
        self.role = Role::Joining;
        (self.joined, self.echoed, self.candidate_since, self.takeover_due) = (None, None, None, None);
        (self.seeing_since, self.followed) = (None, None);
        self.others.clear_standbys();
        self.next_message = None;
    }

    fn is_leased(&self, now: Stamp) -> bool {
        self.echoed.is_some_and(|echoed| now.since(echoed) <= self.timing.lease())
    }

    /// Decides the role again. `sees_servers`: whether we see the servers and have a connection for alerts.
    pub(crate) fn tick(&mut self, sees_servers: bool, now: Stamp) -> Role {
        let stalled = self.ticked.is_some_and(|at| now.since(self.next_tick(at)) > self.timing.unit);
        self.ticked = Some(now);
        self.sees_servers = sees_servers;
        // A reserve doesn't poll, so it can't know whether the servers are reachable.
        let seeing = sees_servers && self.role != Role::Reserve;
        self.seeing_since = if seeing { self.seeing_since.or(Some(now)) } else { None };
        if stalled && self.role == Role::Reserve {
            // This process was suspended, so the lack of messages doesn't mean that the active watcher is
            // gone.
            self.restart_takeover_timer(now);
        }
        self.expire(now);
        if self.echoed.is_some()
            && !self.is_leased(now)
            && self.role != Role::Reserve
            && !self.is_isolated(now)
        {
            self.rejoin();
        }
        if self.role != Role::Active
            && let Some(name) = self.claims.check_heartbeats(self.timing, self.interval, now)
        {
            self.notices.push(Notice::WithoutHeartbeats(name));
            self.start_takeover_timer(now);
        }
        match self.leader(now).map(|claim| claim.message.clone()) {
            Some(leader) if self.role == Role::Active && self.is_outranked_by(&leader) => {
                self.follow(&leader, now)
            }
            Some(_) | None if self.role == Role::Active => self.lead(now),
            Some(leader) => {
                self.follow(&leader, now);
                self.bridge(now);
            }
            None => self.contend(now),
        }
        self.fresh &= self.role == Role::Joining;
        self.role
    }

    /// Returns the claim of the other watcher that we accept as active.
    fn leader(&self, now: Stamp) -> Option<&Claim> {
        self.claims.leader(self.timing, self.interval, now)
    }

    fn own_term(&self) -> u64 {
        self.replication.version().map_or(0, |version| version.term)
    }

    /// Whether this active watcher must yield to the active watcher that sent `message`.
    fn is_outranked_by(&self, message: &PeerMessage) -> bool {
        message.active_rank() > (self.own_term(), Reverse((self.me.started_ns, &self.me.instance)))
    }

    fn expire(&mut self, now: Stamp) {
        self.claims.expire(self.timing, now);
        let timing = self.timing;
        self.candidates
            .retain(|_, (candidate, at)| now.since(*at) <= timing.with(candidate.interval_ms).candidacy());
        if self.subscribes_to_all() {
            let watchers = self.watchers.max(self.others.len() as u64 + 1);
            self.others.expire(self.timing, watchers, now);
        }
        self.replication.expire(self.timing, now);
    }

    /// Our position among the standbys named by the active watcher.
    fn standby_index(&self) -> Option<usize> {
        self.standbys.iter().position(|name| *name == self.me.instance)
    }

    /// Restarts the countdown after which we assume that the active watcher is gone, and try to take over.
    /// Called when a message from the active watcher arrives, or after a period in which we couldn't receive
    /// messages.
    fn restart_takeover_timer(&mut self, now: Stamp) {
        let timing = self.claims.timing(self.timing);
        let wait = match self.standby_index() {
            Some(standby) => timing.silence() + timing.takeover_delay(standby),
            None => timing.unit * 3 + self.rng.part_of(timing.spread(self.watchers)),
        };
        self.takeover_due = Some(now.plus(wait));
    }

    fn follow(&mut self, leader: &PeerMessage, now: Stamp) {
        self.standbys.clone_from(&leader.standbys);
        let role = if self.standby_index().is_some() { Role::Standby } else { Role::Reserve };
        (self.candidate_since, self.leaderless_since) = (None, None);
        let is_new = self.followed.as_deref() != Some(leader.instance.as_str());
        if is_new {
            self.followed = Some(leader.instance.clone());
            self.restart_takeover_timer(now);
        }
        let before = std::mem::replace(&mut self.role, role);
        if before == Role::Active {
            self.others.clear_standbys();
            self.resigned = false;
        }
        match role {
            Role::Standby if before != Role::Standby => self.send_by(now),
            Role::Reserve if before != Role::Reserve || is_new => {
                (self.joined, self.echoed) = (None, None);
                let soon =
                    self.rng.part_of(self.timing.announcement_window(self.watchers.max(leader.watchers)));
                self.next_message =
                    Some(now.plus(if before == Role::Active { Duration::ZERO } else { soon }));
            }
            Role::Joining | Role::Reserve | Role::Standby | Role::Candidate | Role::Active => {}
        }
    }
}

#[cfg(test)]
mod tests;

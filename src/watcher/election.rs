//! Coordinates any number of watchers of one system: which one is active, which stand by, and how the others
//! learn what it has published.
//!
//! # The roles
//!
//! One watcher is *active*: it collects epochs, publishes alerts, and sends a message to all others twice per
//! lease unit. It names two *standbys*, on other servers if possible. They collect epochs, too, send a
//! message twice per unit, and take over if the active watcher is lost. All others are *reserves*: they
//! listen to the active watcher, do not query the servers, and rarely send a message (the more reserves, the
//! more rarely). A watcher that is taking over is first a *candidate*. A new one is *joining*.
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
//! The alerts, the waiting events, and the active watcher's memory of the servers: which exist, when each was
//! last heard, and which are silent. Standbys collect epochs themselves; a reserve keeps this memory until it
//! starts to collect. Times are sent as ages, because clocks differ. The memory stays valid as long as the
//! active watcher announces the same version of the state. A change of the memory alone makes a new version
//! only if more than the ages has changed, and at most once in three intervals.
//!
//! # Guarantees
//!
//! **Invariants:** a watcher is active only while its own messages come back to it. So one that was frozen or
//! cut off stops before another takes over. Before the active watcher publishes an event, the standbys have
//! it (and all others, where that costs little). On a slow line, no event waits for that longer than two
//! seconds. If two watchers are active, the one with the higher term stays active, as in Raft, and merges
//! what the other announced. There is no vote: it would need a majority, and the few watchers on the small
//! side of a partition would be silent. Here, duplicate alerts are better than none. JetStream is not used.
//! `election::competing` covers watchers that hear each other only in part.
//!
//! The membership protocol SWIM was considered. It finds the members at a constant cost per member, but not
//! the leader. So terms, leases and states would still be needed, and every member would have to send, while
//! reserves here mostly listen.
//!
//! `election::timing` has the times and the bounds for takeovers. All of this is a pure state machine: the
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

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::base::name::shortened;
use crate::base::stamp::Stamp;
use crate::observe::view::{HistoryTimes, SavedHistory};
use crate::publish::replicated_state::{NAME_MAX, ReplicatedState, StateVersion};
pub(crate) use aux_state::{AUX_STATE_BYTES_MAX, AuxState, AuxStates};
pub use chunk::{Chunk, TooLarge};
use claims::Claims;
use competing::CompetingWatchers;
pub use message::{Audience, MESSAGE_VERSION, PeerMessage, StateRequest};
use other_watchers::OtherWatchers;
use replication::Replication;
use timing::{ISOLATED_UNITS, SeededRng, Timing};

/// How many standbys an active watcher names.
pub const STANDBYS: usize = 2;
/// The largest number of other candidates that are tracked.
const CANDIDATES_MAX: usize = 16;
/// After this many units without an active watcher, a candidate no longer waits for other candidates.
const LEADERLESS_UNITS_MAX: u32 = 8;
/// How often a reserve reports that it lacks the state, or holds one that nobody has merged, in units.
const UNMERGED_UNITS: u32 = 2;
/// If only the memory of the servers changes, it makes a new version at most once in this many intervals.
const HISTORY_INTERVALS: u32 = 3;

/// The role of a watcher among the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It listens for others.
    Joining,
    /// Another watcher is active, and others stand by.
    Reserve,
    /// Another watcher is active and has named this one to take over.
    Standby,
    /// It becomes active in a moment, unless a better candidate appears.
    Candidate,
    /// It watches and publishes alerts.
    Active,
}

/// What to do after a message from another watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateUpdate {
    /// Nothing.
    Nothing,
    /// Replace our state with this one.
    Adopt(ReplicatedState),
    /// Merge this state into ours: its sender was active while we did not hear it.
    Merge(ReplicatedState),
}

/// An event worth a log line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The watcher with this name claims to be active but sends no heartbeats. It is not followed any more.
    WithoutHeartbeats(String),
    /// This watcher sees no servers, cannot send alerts or cannot save its state, and lets a standby take
    /// over.
    Resigned,
}

/// The identity of this watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatcherIdentity {
    /// The id of this run of the watcher.
    pub instance: String,
    /// The name of the watcher.
    pub name: String,
    /// When it started, in nanoseconds since 1970.
    pub started_ns: i64,
    /// The seed of its random numbers, different for each watcher.
    pub seed: u64,
}

impl WatcherIdentity {
    /// Creates an identity. The seed comes from the instance, so it is the same in every replay.
    pub fn new(instance: String, name: String, started_ns: i64) -> Self {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let seed = instance.bytes().fold(0xcbf2_9ce4_8422_2325, mix);
        // No watcher believes a message with a longer name, not even the one that sent it.
        Self { instance, name: shortened(&name, NAME_MAX), started_ns, seed }
    }
}

/// The watchers of one system, as seen by one of them.
#[derive(Clone, Debug)]
pub struct Election {
    me: WatcherIdentity,
    interval: Duration,
    timing: Timing,
    rng: SeededRng,
    role: Role,
    sees_servers: bool,
    /// Whether its disk stores the state, and no server has refused its alerts lately.
    fit: bool,
    /// Since when it has seen the servers.
    seeing_since: Option<Stamp>,
    /// Whether the server refuses messages to or from other watchers. Then this one must act as if alone.
    denied: bool,
    /// The server that our messages go through.
    server: String,
    /// When the first of our messages came back on this connection.
    joined: Option<Stamp>,
    /// When the last message that came back was sent.
    echoed: Option<Stamp>,
    /// When to become a candidate unless an active watcher is heard.
    takeover_due: Option<Stamp>,
    candidate_since: Option<Stamp>,
    /// Since when no watcher has been active.
    leaderless_since: Option<Stamp>,
    /// Whether it has had no other role than joining.
    fresh: bool,
    /// The role of this candidate before its candidacy.
    role_before: Role,
    /// When the next message is due. State messages are sent apart from it.
    next_message: Option<Stamp>,
    /// The instance that was followed last.
    followed: Option<String>,
    /// The best estimate of the number of watchers.
    watchers: u64,
    /// The highest term heard of so far.
    term: u64,
    claims: Claims,
    competing: CompetingWatchers,
    candidates: BTreeMap<String, (PeerMessage, Stamp)>,
    others: OtherWatchers,
    standbys: Vec<String>,
    replication: Replication,
    /// The states to merge now that this watcher is active.
    to_merge: Vec<ReplicatedState>,
    resigned: bool,
    ticked: Option<Stamp>,
    notices: Vec<Notice>,
    refused: u64,
}

impl Election {
    /// Creates a watcher that knows of no others yet and continues from the state of an earlier run.
    pub fn new(me: WatcherIdentity, interval: Duration, restored: ReplicatedState, now: Stamp) -> Self {
        let replication = Replication::restored(restored, &me.instance);
        let term = replication.version().map_or(0, |version| version.term);
        Self {
            rng: SeededRng::new(me.seed),
            me,
            interval,
            timing: Timing::new(interval),
            role: Role::Joining,
            sees_servers: false,
            fit: true,
            seeing_since: None,
            denied: false,
            server: String::new(),
            joined: None,
            echoed: None,
            takeover_due: None,
            candidate_since: None,
            leaderless_since: Some(now),
            fresh: true,
            role_before: Role::Joining,
            next_message: None,
            followed: None,
            watchers: 1,
            term,
            claims: Claims::default(),
            competing: CompetingWatchers::default(),
            candidates: BTreeMap::new(),
            others: OtherWatchers::default(),
            standbys: Vec::new(),
            replication,
            to_merge: Vec::new(),
            resigned: false,
            ticked: None,
            notices: Vec::new(),
            refused: 0,
        }
    }

    /// How often an active watcher sends a message.
    pub fn pace(&self) -> Duration {
        self.timing.pace()
    }

    /// Records whether the disk stores the state and no server has refused the alerts lately. If not, the
    /// watcher resigns to a standby for which both are true.
    pub fn set_fit(&mut self, fit: bool) {
        self.fit = fit;
    }

    /// Records whether the server refuses messages to or from other watchers.
    pub fn set_denied(&mut self, denied: bool) {
        self.denied = denied;
    }

    /// No heartbeats can arrive, until one does. Until then, an active watcher is believed without them.
    pub fn set_heartbeats_denied(&mut self) {
        self.claims.expect_no_heartbeats();
    }

    /// The connection was replaced. Messages may have been missed in between.
    pub fn reconnected(&mut self, now: Stamp) {
        if matches!(self.role, Role::Standby | Role::Reserve) {
            // If the new connection is lost at once, the epochs need their time again to show that.
            (self.joined, self.echoed, self.seeing_since) = (None, None, None);
            self.restart_takeover_timer(now);
        }
    }

    /// Whether we cannot know if other watchers exist: our messages are refused, or do not come back although
    /// we see the servers and follow nobody. Then we publish anyway: better duplicate alerts than none.
    pub fn is_isolated(&self, now: Stamp) -> bool {
        // If the connection is lost, two epochs show it.
        let limit = (self.timing.unit * ISOLATED_UNITS).max(self.interval * 2 + self.timing.unit);
        let waited = self.seeing_since.is_some_and(|since| now.since(since) > limit);
        let follows = matches!(self.role, Role::Standby | Role::Reserve);
        self.denied || (self.joined.is_none() && waited && !follows)
    }

    /// The role as of the last [`Self::tick`].
    pub fn role(&self) -> Role {
        self.role
    }

    /// Whether this watcher may publish now.
    pub fn is_active(&self, now: Stamp) -> bool {
        self.role == Role::Active && (self.is_leased(now) || self.is_isolated(now))
    }

    /// Whether this watcher collects epochs. The active one does, those that may soon take over, and one that
    /// has listened for others and heard nobody.
    pub fn collects(&self, now: Stamp) -> bool {
        match self.role {
            Role::Standby | Role::Candidate | Role::Active => true,
            Role::Reserve => false,
            // Otherwise a thousand watchers that start together would all query the servers.
            Role::Joining => {
                let listened = |since: Stamp| now.since(since) >= self.timing.listening();
                !self.fresh || self.leaderless_since.is_some_and(listened)
            }
        }
    }

    /// Whether this watcher subscribes to the subjects of all others, or only to the common one and its own.
    pub fn subscribes_to_all(&self) -> bool {
        matches!(self.role, Role::Standby | Role::Candidate | Role::Active)
    }

    /// Returns the name of the active watcher, which may be our own, or `None` if there is none.
    pub fn active_name(&self, now: Stamp) -> Option<&str> {
        if self.role == Role::Active {
            return Some(&self.me.name);
        }
        self.claims.leader(self.timing, self.interval, now).map(|claim| claim.message.name.as_str())
    }

    /// Returns the server to which another active watcher is connected. Sidecars differ in that, and share a name.
    pub(crate) fn active_server(&self, now: Stamp) -> Option<&str> {
        let claim = self.claims.leader(self.timing, self.interval, now)?;
        Some(claim.message.server.as_str()).filter(|server| !server.is_empty())
    }

    /// Whether another watcher is active, sees the servers, and has sent its last message on time.
    pub(crate) fn active_sees_servers(&self, now: Stamp) -> bool {
        let claim = self.claims.leader(self.timing, self.interval, now);
        claim.is_some_and(|claim| claim.message.sees_servers && now.since(claim.at) <= self.pace())
    }

    /// The approximate number of watchers, including this one. A lost reserve still counts for some time.
    pub fn watchers(&self) -> u64 {
        if self.subscribes_to_all() { self.others.len() as u64 + 1 } else { self.watchers }
    }

    /// How many messages were not believed or not understood.
    pub fn refused(&self) -> u64 {
        self.refused
    }

    /// Returns the events worth a log line since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Returns the states that a watcher must merge when it becomes active: it held them before, and nobody
    /// has merged them.
    pub fn take_unmerged(&mut self) -> Vec<ReplicatedState> {
        std::mem::take(&mut self.to_merge)
    }

    /// The version of the state that this watcher holds.
    pub fn version(&self) -> Option<&StateVersion> {
        self.replication.version()
    }

    /// Stores the current state. Returns true if it has changed; then it must be saved and replicated before
    /// anything is published.
    pub fn keep(&mut self, state: ReplicatedState, now: Stamp) -> bool {
        let cooldown = self.interval * HISTORY_INTERVALS;
        self.replication.keep(state, self.role == Role::Active, cooldown, now)
    }

    /// Stores an auxiliary state, and has it sent to the others if this watcher is active.
    pub(crate) fn keep_aux_state(&mut self, aux_state: AuxState, content: Arc<RawValue>) {
        if self.replication.aux_states.keep(aux_state, content) && self.role == Role::Active {
            self.replication.renew();
        }
    }

    pub(crate) fn aux_states(&mut self) -> &mut AuxStates {
        &mut self.replication.aux_states
    }

    /// Returns, once, the active watcher's memory of the servers, for use when this one starts collecting.
    pub fn take_inherited(&mut self, now: Stamp) -> Option<(SavedHistory, HistoryTimes)> {
        self.replication.take_inherited(now)
    }

    /// The state that a restart continues from.
    pub fn to_be_saved(&self) -> &ReplicatedState {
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
    pub fn tick(&mut self, sees_servers: bool, now: Stamp) -> Role {
        let stalled = self.ticked.is_some_and(|at| now.since(self.next_tick(at)) > self.timing.unit);
        self.ticked = Some(now);
        self.sees_servers = sees_servers;
        // A reserve polls no server, so it does not know whether it sees them.
        let seeing = sees_servers && self.role != Role::Reserve;
        self.seeing_since = if seeing { self.seeing_since.or(Some(now)) } else { None };
        if stalled && self.role == Role::Reserve {
            // We heard nothing because this process did not run.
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
        match self.claims.leader(self.timing, self.interval, now).map(|claim| claim.message.clone()) {
            Some(leader) if self.role == Role::Active => {
                if leader.active_rank() > (self.own_term(), self.own_rank()) {
                    self.follow(&leader, now);
                } else {
                    self.lead(now);
                }
            }
            Some(leader) => {
                self.follow(&leader, now);
                self.bridge(now);
            }
            None if self.role == Role::Active => self.lead(now),
            None => self.contend(now),
        }
        self.fresh &= self.role == Role::Joining;
        self.role
    }

    fn own_term(&self) -> u64 {
        self.replication.version().map_or(0, |version| version.term)
    }

    fn own_rank(&self) -> std::cmp::Reverse<(i64, &str)> {
        std::cmp::Reverse((self.me.started_ns, &self.me.instance))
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

    /// Restarts the wait for the active watcher, because it was heard or should get as much time again.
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

//! Replicates the *state* (open alerts and undelivered events) between watchers, and merges states that have
//! diverged. The *server history*, which says which servers exist and when each last responded, is sent with
//! it.
//!
//! During a partition, each side's active watcher opens its own incidents. If the winner's state simply
//! replaced the other afterwards, those incidents would never be resolved. So if the active watcher's state
//! doesn't include ours, we keep ours as *unmerged* until the active watcher has requested and merged it, or
//! until we become active and merge it ourselves.

use std::collections::VecDeque;
use std::time::Duration;

use super::StateUpdate;
use super::aux_state::AuxStates;
use super::chunk::{Chunk, Reassembly, Rejected, TooLarge, split_state};
use super::message::{PeerMessage, StateRequest};
use super::timing::Timing;
use crate::base::extended::Extended;
use crate::base::stamp::{Stamp, between};
use crate::observe::view::{HistoryTimes, SavedHistory};
use crate::publish::replicated_state::{COUNT_MAX, ReplicatedState, StateVersion};

/// The maximum number of diverged states that can wait to be merged.
const UNMERGED_MAX: usize = 4;
/// How many failed requests for another watcher's state are remembered, so that they aren't repeated at once.
const FAILED_REQUESTS_MAX: usize = 8;
/// How long to wait before repeating a failed request for another watcher's state, in lease units.
const FAILED_REQUEST_UNITS: u32 = 10;
/// For this long, watchers that began without state yield to a watcher with an older state. Later, they know the
/// system better than a watcher that has been stopped for all that time.
const NEWCOMER_FOR: Duration = Duration::from_hours(24);

/// This watcher's replicated state, and the state transfers in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct Replication {
    state: ReplicatedState,
    pub(super) aux_states: AuxStates,
    /// The server history that this active watcher replicates: which servers exist, and when each last
    /// responded.
    history: Option<SavedHistory>,
    /// When a change to `history` was last sent to the other watchers.
    history_sent: Option<Stamp>,
    /// The server history received from the active watcher, and when it arrived. Kept only while we don't
    /// poll the servers ourselves.
    inherited: Option<(SavedHistory, Stamp)>,
    /// When the active watcher last announced the same state version as ours, which showed that our copy was
    /// current.
    confirmed: Option<Stamp>,
    unmerged: Vec<ReplicatedState>,
    /// Whether the replicated state has changed since it was sent to the standbys.
    changed: bool,
    /// Whether the replicated state has changed since it was sent to all watchers.
    changed_for_all: bool,
    /// Whether another watcher needs the replicated state to be sent again.
    requested: bool,
    /// When the replicated state was last sent to all watchers, and its size in bytes.
    to_all: Option<(Stamp, usize)>,
    /// The state version that another watcher has requested from this one.
    wanted: Option<StateVersion>,
    /// Our request for another watcher's state, and the start of its timeout.
    pending_request: Option<(StateRequest, Stamp)>,
    /// The state versions that we requested from other watchers but didn't receive, and when each request
    /// failed.
    failed_requests: VecDeque<(StateVersion, Stamp)>,
    from_active: Reassembly,
    from_holder: Reassembly,
}

impl Replication {
    /// Starts from the content of the state file.
    pub(super) fn restored(mut state: ReplicatedState, instance: &str) -> Self {
        state.history = None;
        if !state.is_valid() {
            (state.version, state.merged_versions) = (None, Vec::new());
        }
        if state.version.is_none() && !state.is_empty() {
            state.version = Some(StateVersion { term: 0, revision: 1, writer: instance.to_owned() });
        }
        Self { state, ..Self::default() }
    }

    pub(super) fn version(&self) -> Option<&StateVersion> {
        self.state.version.as_ref()
    }

    pub(super) fn origin_ns(&self) -> Option<i64> {
        self.state.origin_ns
    }

    /// Whether a state with this origin was recently begun from nothing, although ours already existed. It then
    /// knows nothing about the streams that the servers had before.
    pub(super) fn is_of_newcomer(&self, origin_ns: Option<i64>, now: Stamp) -> bool {
        let is_recent = origin_ns.is_some_and(|origin_ns| between(origin_ns, now.wall_ns()) < NEWCOMER_FOR);
        self.version().is_some() && self.state.origin_ns < origin_ns && is_recent
    }

    /// Stops treating our state as a newcomer's. Returns whether it was one.
    pub(super) fn forget_origin(&mut self) -> bool {
        self.state.origin_ns.take().is_some()
    }

    pub(super) fn includes(&self, version: &StateVersion) -> bool {
        self.state.includes(version)
    }

    pub(super) fn unmerged(&self) -> Option<&StateVersion> {
        self.unmerged.first().and_then(|state| state.version.as_ref())
    }

    pub(super) fn pending_request(&self) -> Option<&StateRequest> {
        self.pending_request.as_ref().map(|(request, _)| request)
    }

    /// The state to write to the state file. A diverged state that the active watcher hasn't merged yet takes
    /// priority, because we may hold the only copy of its alerts.
    pub(super) fn to_be_saved(&self) -> &ReplicatedState {
        self.unmerged.first().unwrap_or(&self.state)
    }

    /// Stores the current state, and returns true if it has changed. On the active watcher, a change creates
    /// a new version.
    ///
    /// The server history is sent with each new version. A change to the history alone also creates a
    /// version, but only once `cooldown` has passed since the last history change was sent.
    pub(super) fn keep(
        &mut self,
        mut state: ReplicatedState,
        active: bool,
        cooldown: Duration,
        now: Stamp,
    ) -> bool {
        let history = state.history.take();
        let same = self.state.holds_the_same(&state);
        let learned = active && self.keep_history(history, !same, cooldown, now);
        if same && !learned {
            return false;
        }
        let ReplicatedState { alerts, waiting, system, former_systems, .. } = state;
        (self.state.alerts, self.state.waiting) = (alerts, waiting);
        (self.state.system, self.state.former_systems) = (system, former_systems);
        if active {
            self.renew();
        }
        true
    }

    /// Stores the server history, and returns true if it has changed and must be replicated. A change is
    /// skipped until `cooldown` has passed since the last one, unless the state is being sent anyway
    /// (`is_sent`).
    fn keep_history(
        &mut self,
        history: Option<SavedHistory>,
        is_sent: bool,
        cooldown: Duration,
        now: Stamp,
    ) -> bool {
        let Some(history) = history else { return false };
        let same = self.history.as_ref().is_some_and(|before| before.tells_the_same(&history));
        let has_cooled_down = self.history_sent.is_none_or(|sent| now.since(sent) >= cooldown);
        if !same && (is_sent || has_cooled_down) {
            self.history_sent = Some(now);
        } else if !same {
            return false;
        }
        // Store the server history even if it is otherwise unchanged, so that its ages, such as the time
        // since each server responded, are current when it is next sent.
        self.history = Some(history);
        !same
    }

    /// Records that our state is still current, if the active watcher has announced the same version.
    pub(super) fn confirm(&mut self, version: Option<&StateVersion>, now: Stamp) {
        if version.is_some() && version == self.version() {
            self.confirmed = Some(now);
        }
    }

    /// Takes the server history (which servers exist, and when each last responded) received from the active
    /// watcher, for use when this watcher starts polling.
    pub(super) fn take_inherited(&mut self, now: Stamp) -> Option<(SavedHistory, HistoryTimes)> {
        let (history, received) = self.inherited.take()?;
        let confirmed = self.confirmed.filter(|at| at.has_reached(received)).unwrap_or(received);
        Some((history, HistoryTimes { received, confirmed, now }))
    }

    /// Increments the replicated state's revision, and marks it to be sent to the other watchers.
    pub(super) fn renew(&mut self) {
        if let Some(version) = &mut self.state.version {
            version.revision = version.revision.saturating_add(1).min(COUNT_MAX - 1);
        }
        (self.changed, self.changed_for_all) = (true, true);
    }

    /// Gives the state a new version, written by this watcher in `term`. Returns the diverged states that
    /// must now be merged into it.
    pub(super) fn become_active(&mut self, term: u64, instance: &str, now: Stamp) -> Vec<ReplicatedState> {
        if self.state.version.is_none() {
            self.state.origin_ns = Some(now.wall_ns());
        }
        let own = |version: &StateVersion| version.writer == instance && version.term == term;
        if !self.state.version.as_ref().is_some_and(own) {
            let version = StateVersion { term, revision: 0, writer: instance.to_owned() };
            if let Some(before) = self.state.version.replace(version) {
                self.state.remember(before);
            }
        }
        self.renew();
        (self.pending_request, self.requested, self.aux_states.has_lost_file) = (None, false, false);
        let unmerged = std::mem::take(&mut self.unmerged);
        unmerged.iter().for_each(|state| self.record_merge(state));
        unmerged
    }

    /// Records that our state now includes `other`, and whatever was merged into that.
    fn record_merge(&mut self, other: &ReplicatedState) {
        for version in other.merged_versions.iter().chain(&other.version) {
            if !self.state.includes(version) {
                self.state.remember(version.clone());
            }
        }
    }

    /// Handles a chunk of the active watcher's state. Returns the update to apply, which is `Nothing` until a new
    /// state is complete. Set `inherits` to keep the sender's server history too, which only a watcher that
    /// doesn't poll needs.
    pub(super) fn receive_active(
        &mut self,
        sender: &str,
        chunk: Chunk,
        inherits: bool,
        now: Stamp,
    ) -> Result<StateUpdate, Rejected> {
        let is_held = self.state.version.as_ref() == Some(&chunk.version);
        if is_held && self.aux_states.are_current() {
            return Ok(StateUpdate::Nothing);
        }
        let Some((mut state, offers)) = self.from_active.add(sender, chunk, now)? else {
            return Ok(StateUpdate::Nothing);
        };
        self.aux_states.receive(offers);
        if is_held {
            return Ok(StateUpdate::Nothing);
        }
        self.inherited = state.history.take().filter(|_| inherits).map(|history| (history, now));
        self.confirmed = Some(now);
        self.adopt(state);
        Ok(StateUpdate::Adopt(self.state.clone()))
    }

    fn adopt(&mut self, state: ReplicatedState) {
        let before = std::mem::replace(&mut self.state, state);
        self.unmerged.push(before);
        let known = &self.state;
        self.unmerged.retain(|state| {
            let lost = state.version.as_ref().is_some_and(|version| !known.includes(version));
            // Keep a diverged state even without alerts, if it has a different system ID. Once the active
            // watcher has merged it, heartbeats list that ID as an alias of this system. Until then,
            // forwarders that saw the ID report its heartbeats as missing.
            let has_other_id = state.system.is_some() && state.system != known.system;
            lost && (!state.is_empty() || has_other_id)
        });
        // If too many diverged states are waiting, drop the newest. We announce the oldest first, so the
        // active watcher may already be requesting it.
        self.unmerged.truncate(UNMERGED_MAX);
    }

    /// Handles a chunk of a replicated state that we requested from another watcher. Returns the update to
    /// apply once the state is complete.
    pub(super) fn receive_requested(
        &mut self,
        sender: &str,
        chunk: Chunk,
        active: bool,
        now: Stamp,
    ) -> Result<StateUpdate, Rejected> {
        let requested =
            self.pending_request().is_some_and(|asks| asks.holder == sender && asks.version == chunk.version);
        // Also accept a state whose request has timed out, because the response can be that late on a slow
        // route.
        let is_late = active
            && self.pending_request.is_none()
            && !self.includes(&chunk.version)
            && self.failed_requests.iter().any(|(version, _)| *version == chunk.version);
        if !requested && !is_late {
            return Ok(StateUpdate::Nothing);
        }
        let added = self.from_holder.add(sender, chunk, now).inspect_err(|_| self.abandon_request(now))?;
        let Some((mut state, mut offers)) = added else {
            // Each chunk extends our state request's timeout, because a large state can take longer than a lease
            // unit. A candidate doesn't extend it, since that would delay the takeover.
            if let Some((_, since)) = self.pending_request.as_mut().filter(|_| active) {
                *since = now;
            }
            return Ok(StateUpdate::Nothing);
        };
        if self.is_of_newcomer(state.origin_ns, now) {
            self.aux_states.displace(&mut offers);
            state.origin_ns = self.state.origin_ns;
        }
        self.aux_states.inherit(offers, active);
        self.pending_request = None;
        state.history = None;
        Ok(self.join(state, active))
    }

    /// Handles `other`, a complete state from another watcher. If we are active, we merge it now. As a
    /// candidate, we adopt `other` if it includes our state, and otherwise keep it to merge once we are
    /// active.
    fn join(&mut self, other: ReplicatedState, active: bool) -> StateUpdate {
        if active {
            self.record_merge(&other);
            self.renew();
            return StateUpdate::Merge(other);
        }
        if self.state.version.as_ref().is_none_or(|version| other.includes(version)) {
            self.state = other.clone();
            return StateUpdate::Adopt(other);
        }
        self.unmerged.push(other);
        StateUpdate::Nothing
    }

    /// Whether to request the inventory, incident history and restart records from another watcher, because
    /// one of their files was missing or damaged at startup.
    pub(super) fn wants_aux_states(&self) -> bool {
        self.aux_states.has_lost_file && self.version().is_some()
    }

    /// Requests a state from the sender of `message`, if it holds changes that we are missing. Only one
    /// request is pending at a time. If we have lost an auxiliary file, we also request the version that we
    /// already hold, because the response includes the auxiliary states.
    pub(super) fn request_missing_state(&mut self, message: &PeerMessage, now: Stamp) {
        if self.pending_request.is_some() {
            return;
        }
        let held = message.unmerged.iter().chain(&message.version);
        let is_kept = |version: &StateVersion| self.unmerged.iter().any(|state| state.includes(version));
        let has_failed =
            |version: &StateVersion| self.failed_requests.iter().any(|(failed, _)| failed == version);
        let is_wanted = |version: &StateVersion| {
            !self.state.includes(version) || (self.wants_aux_states() && self.version() == Some(version))
        };
        let missing = held.filter(|version| is_wanted(version) && !is_kept(version) && !has_failed(version));
        let has_room = self.unmerged.len() < UNMERGED_MAX;
        if let Some(version) = missing.max().filter(|_| has_room) {
            let request = StateRequest { holder: message.instance.clone(), version: version.clone() };
            self.pending_request = Some((request, now));
        }
    }

    /// Records another watcher's request for a state version, if we hold that version.
    pub(super) fn receive_request(&mut self, request: &StateRequest) {
        if self.version() == Some(&request.version) || self.unmerged() == Some(&request.version) {
            self.wanted = Some(request.version.clone());
        }
    }

    /// Drops partly received states whose chunks have stopped, and abandons our state request if it has timed
    /// out.
    pub(super) fn expire(&mut self, timing: Timing, now: Stamp) {
        self.from_active.expire(now);
        self.from_holder.expire(now);
        self.failed_requests.retain(|(_, since)| now.since(*since) <= timing.unit * FAILED_REQUEST_UNITS);
        if self.pending_request.as_ref().is_some_and(|(_, since)| now.since(*since) > timing.unit) {
            self.abandon_request(now);
        }
    }

    fn abandon_request(&mut self, now: Stamp) {
        if let Some((request, _)) = self.pending_request.take() {
            self.failed_requests.push_back((request.version, now));
            if self.failed_requests.len() > FAILED_REQUESTS_MAX {
                self.failed_requests.pop_front();
            }
        }
    }

    /// Forgets our failed requests for other watchers' states, so that they can be repeated at once.
    pub(super) fn clear_failed_requests(&mut self) {
        self.failed_requests.clear();
    }

    /// Schedules the replicated state to be sent again, because another watcher is missing it.
    pub(super) fn request_resend(&mut self) {
        self.requested = true;
        self.aux_states.request_resend();
    }

    /// Whether the latest version of the replicated state still has to be sent to the standbys.
    pub(super) fn has_changed(&self) -> bool {
        self.changed
    }

    /// Marks the replicated state for sending again after a failed send.
    pub(super) fn send_again(&mut self) {
        (self.changed, self.changed_for_all) = (true, true);
    }

    /// Whether an active watcher must send its state now: `Some(true)` to all, `Some(false)` to the standbys
    /// only. A change goes to the standbys at once, and to all as soon as the bandwidth limit
    /// (`Timing::broadcast_cooldown`) allows.
    pub(super) fn sending_due(&self, timing: Timing, watchers: u64, now: Stamp) -> Option<bool> {
        let has_cooled_down = |least: Duration| {
            self.to_all.is_none_or(|(at, bytes)| {
                now.since(at) >= timing.broadcast_cooldown(bytes, watchers).max(least)
            })
        };
        if self.changed {
            return Some(has_cooled_down(Duration::ZERO));
        }
        let wanted = self.changed_for_all || self.requested || self.aux_states.has_unsent();
        (wanted && has_cooled_down(timing.pace() / 2)).then_some(true)
    }

    /// Returns the version that another watcher has requested, and its state.
    pub(super) fn take_wanted(&mut self) -> Option<(StateVersion, ReplicatedState)> {
        let version = self.wanted.take()?;
        let mut held = std::iter::once(&self.state).chain(&self.unmerged);
        let state = held.find(|state| state.version.as_ref() == Some(&version))?;
        Some((version, state.clone()))
    }

    /// Splits the replicated state into chunks, and marks it as sent.
    pub(super) fn send(
        &mut self,
        to_all: bool,
        overhead: usize,
        limit: usize,
        now: Stamp,
    ) -> Result<Vec<Chunk>, TooLarge> {
        let offers = self.aux_states.offers(!self.changed);
        self.sent(to_all);
        let Some(version) = self.state.version.clone() else { return Ok(Vec::new()) };
        self.state.history = self.history.take();
        let chunks =
            split_state(&Extended { base: &self.state, extra_fields: offers }, &version, overhead, limit);
        self.history = self.state.history.take();
        let chunks = chunks?;
        if to_all {
            self.to_all = Some((now, chunks.iter().map(|chunk| chunk.text.len()).sum()));
        }
        Ok(chunks)
    }

    /// Records that the replicated state was sent to the standbys or, with `to_all`, to all watchers.
    pub(super) fn sent(&mut self, to_all: bool) {
        self.changed = false;
        if to_all {
            (self.changed_for_all, self.requested) = (false, false);
        }
    }
}

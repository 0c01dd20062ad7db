//! Handles messages from other watchers, and the echoes of our own, which prove that we are still connected.

use std::time::Duration;

use super::chunk::Rejected;
use super::timing::{RESPONSE_WINDOW, SUBSCRIBED_WITHIN};
use super::{CANDIDATES_MAX, Chunk, Election, PeerMessage, Role, StateUpdate};
use crate::base::stamp::Stamp;
use crate::publish::replicated_state::StateVersion;

impl Election {
    /// Records a heartbeat from the watcher with this instance ID.
    pub(crate) fn receive_heartbeat(&mut self, instance: &str, now: Stamp) {
        self.claims.receive_heartbeat(instance, instance == self.me.instance, now);
    }

    /// Handles a message from another watcher, or the echo of one of our own.
    pub(crate) fn receive(&mut self, mut message: PeerMessage, now: Stamp) -> StateUpdate {
        if !message.is_valid() {
            self.refused += 1;
            return StateUpdate::Nothing;
        }
        if message.instance == self.me.instance {
            self.echo(&message, now);
            return StateUpdate::Nothing;
        }
        self.term = self.term.max(message.term);
        let chunk = message.chunk.take();
        if self.subscribes_to_all() && !self.others.receive(&message, now) {
            self.refused += 1;
        }
        // A delayed replication message can arrive after a watcher's resignation, and make it look active
        // again. So also treat it as a resignation if a supposedly active watcher reports that it is joining
        // and sees no servers.
        let has_resigned =
            message.role == Role::Joining && !message.sees_servers && self.claims.has(&message.instance);
        if message.leaving || message.resigns || has_resigned {
            self.receive_resignation(&message, now);
            return StateUpdate::Nothing;
        }
        match message.role {
            Role::Active => self.receive_active(&message, now),
            Role::Candidate => self.receive_candidate(&message, now),
            Role::Joining | Role::Reserve | Role::Standby => {
                self.claims.withdraw(&message.instance);
                self.candidates.remove(&message.instance);
            }
        }
        self.track_competing_watchers(&message, now);
        let is_newer = |version: &StateVersion| version.term > self.own_term();
        match self.role {
            Role::Active if message.role == Role::Active => {}
            // The sender is the standby of another active watcher with a higher term. Don't request its state
            // to merge it: that watcher still manages those alerts, and may see a fault that we can't.
            Role::Active if message.confirms_active() && message.version.as_ref().is_some_and(is_newer) => {}
            Role::Active | Role::Candidate => {
                if message.lacks_state || message.role == Role::Joining {
                    self.replication.request_resend();
                }
                let before = self.replication.pending_request().cloned();
                self.replication.request_missing_state(&message, now);
                if self.replication.pending_request() != before.as_ref() {
                    self.next_message = Some(now);
                }
            }
            Role::Joining | Role::Reserve | Role::Standby => {}
        }
        if let Some(asks) = message.asks.as_ref().filter(|asks| asks.holder == self.me.instance) {
            self.replication.receive_request(asks);
        }
        let Some(chunk) = chunk else { return StateUpdate::Nothing };
        let update = self.receive_chunk(&message.instance, chunk, now);
        self.refused += u64::from(update.is_err());
        update.unwrap_or(StateUpdate::Nothing)
    }

    fn receive_chunk(&mut self, sender: &str, chunk: Chunk, now: Stamp) -> Result<StateUpdate, Rejected> {
        if matches!(self.role, Role::Active | Role::Candidate) {
            let before = self.replication.version().cloned();
            let update = self.replication.receive_requested(sender, chunk, self.role == Role::Active, now);
            if self.role == Role::Candidate && self.replication.version() != before.as_ref() {
                self.announce_new_rank(now);
            }
            return update;
        }
        if self.leader(now).is_none_or(|leader| leader.message.instance != sender) {
            return Ok(StateUpdate::Nothing);
        }
        let inherits = !self.collects(now);
        let update = self.replication.receive_active(sender, chunk, inherits, now);
        if self.replication.unmerged().is_some() {
            let soon = self.rng.part_of(self.timing.pace());
            self.send_by(now.plus(soon));
        }
        update
    }

    fn receive_resignation(&mut self, message: &PeerMessage, now: Stamp) {
        self.candidates.remove(&message.instance);
        let followed = self.followed.as_deref() == Some(message.instance.as_str());
        self.claims.withdraw(&message.instance);
        if followed && matches!(self.role, Role::Standby | Role::Reserve) {
            self.start_takeover_timer(now);
        }
    }

    /// Schedules a quick takeover, standbys first, because the active watcher has resigned or is no longer
    /// trusted.
    pub(super) fn start_takeover_timer(&mut self, now: Stamp) {
        let wait = match self.standby_index() {
            Some(standby) => self.timing.takeover_delay(standby),
            None => self.timing.unit + self.rng.part_of(self.timing.spread(self.watchers)),
        };
        self.takeover_due = Some(now.plus(wait));
    }

    fn receive_active(&mut self, message: &PeerMessage, now: Stamp) {
        self.candidates.remove(&message.instance);
        if self.replication.is_of_newcomer(message.origin_ns, now) {
            // Following this watcher would replace our record of the streams with its own, and hide their loss.
            // It steps down once we are active in a higher term.
            if self.role == Role::Active && self.is_outranked_by(message) {
                self.become_active(now);
            }
            return;
        }
        if !self.claims.receive(message, now) {
            self.refused += 1;
            return;
        }
        if self.role == Role::Active {
            return;
        }
        if self.leader(now).is_some_and(|leader| leader.message.instance == message.instance) {
            self.watchers = (self.watchers.saturating_mul(3) / 4).max(message.watchers);
            self.standbys.clone_from(&message.standbys);
            self.restart_takeover_timer(now);
            self.replication.confirm(message.version.as_ref(), now);
            // The active watcher has announced a state version that we don't have. It should arrive in a
            // moment, so wait before reporting it as missing.
            if message.version.is_some() && message.version.as_ref() != self.replication.version() {
                let spread = self.timing.announcement_window(self.watchers).max(self.timing.unit);
                let soon = self.timing.pace() + self.rng.part_of(spread);
                self.send_by(now.plus(soon));
            }
        }
    }

    /// Records another watcher's candidacy, so that we give it time to take over. If our replicated state is
    /// newer than the candidate's, we announce our version soon, so that it can request a copy.
    fn receive_candidate(&mut self, message: &PeerMessage, now: Stamp) {
        self.claims.withdraw(&message.instance);
        if !self.candidates.contains_key(&message.instance) && self.candidates.len() >= CANDIDATES_MAX {
            self.refused += 1;
            return;
        }
        let knows = |version: &StateVersion| {
            let asked = message.asks.as_ref().map(|asks| &asks.version);
            message.version.iter().chain(asked).any(|known| {
                known.includes(version) || (known.term, known.revision) >= (version.term, version.revision)
            })
        };
        let lacks = self.replication.version().is_some_and(|version| !knows(version) || message.lacks_state);
        self.candidates.insert(message.instance.clone(), (message.clone(), now));
        if lacks && self.role != Role::Active {
            let among = if self.role == Role::Reserve { RESPONSE_WINDOW } else { Duration::ZERO };
            let earliest = if self.role == Role::Joining { SUBSCRIBED_WITHIN } else { Duration::ZERO };
            let soon = earliest + self.rng.part_of(among);
            self.send_by(now.plus(soon));
        }
    }

    /// Handles our own message, echoed by the server, which proves that we are connected and renews our
    /// lease. If the lease had already expired, we go back to `Joining`, because another watcher may have
    /// taken over.
    fn echo(&mut self, message: &PeerMessage, now: Stamp) {
        if message.sent_ns > now.steady_ns() {
            self.refused += 1;
            return;
        }
        self.server.clone_from(&message.server);
        if self.role == Role::Reserve {
            return;
        }
        let sent = Stamp::new(message.sent_ns, now.wall_ns());
        if self.echoed.is_some_and(|before| sent.since(before) > self.timing.lease()) {
            self.rejoin();
        }
        if self.joined.is_none() {
            if matches!(self.role, Role::Joining | Role::Candidate) {
                // Forget which watchers were active or candidates. Messages that arrived before the first
                // echo of our own may be an old backlog from a stalled connection.
                self.claims.clear();
                self.candidates.clear();
            }
            self.joined = Some(now);
        }
        self.echoed = self.echoed.max(Some(sent));
    }
}

//! What a watcher sends to the others, and when.

use std::time::Duration;

use super::chunk::split_state;
use super::message::WATCHERS_MAX;
use super::{Audience, Chunk, Election, MESSAGE_VERSION, PeerMessage, Role, TooLarge, UNMERGED_UNITS};
use crate::base::extended::Extended;
use crate::base::stamp::{Stamp, millis};
use crate::publish::replicated_state::{NAME_MAX, StateVersion};

impl Election {
    /// Schedules our next election message for `at`, unless it is due earlier.
    pub(super) fn send_by(&mut self, at: Stamp) {
        if self.next_message.is_none_or(|next| next.has_reached(at)) {
            self.next_message = Some(at);
        }
    }

    /// Builds the message that announces this watcher's current role and state version.
    pub(super) fn message_now(&self, now: Stamp) -> PeerMessage {
        let active = self.role == Role::Active;
        let lacks = |version: &Option<StateVersion>| {
            (version.is_some() && version.as_ref() != self.replication.version())
                || self.replication.aux_states.is_missing()
        };
        let follows = matches!(self.role, Role::Standby | Role::Reserve);
        let sees_servers = self.sees_servers || self.role == Role::Reserve;
        PeerMessage {
            audience: if matches!(self.role, Role::Active | Role::Candidate) || self.resigned {
                Audience::All
            } else {
                Audience::Electors
            },
            v: MESSAGE_VERSION,
            instance: self.me.instance.clone(),
            name: self.me.name.clone(),
            server: self.server.clone(),
            sent_ns: now.steady_ns(),
            started_ns: self.me.started_ns,
            interval_ms: millis(self.interval),
            role: self.role,
            sees_servers: sees_servers && self.fit,
            unfit: sees_servers && !self.fit,
            term: if active { self.own_term() } else { self.term },
            version: self.replication.version().cloned(),
            origin_ns: self.replication.origin_ns(),
            unmerged: self.replication.unmerged().cloned(),
            lacks_state: (follows && self.leader(now).is_some_and(|leader| lacks(&leader.message.version)))
                || (self.role == Role::Candidate && self.replication.wants_aux_states()),
            resigns: self.resigned,
            leaving: false,
            standbys: if active || self.recent_active_message(now).is_some() {
                self.standbys.clone()
            } else {
                Vec::new()
            },
            watchers: self.watchers().min(WATCHERS_MAX),
            asks: self.replication.pending_request().cloned(),
            chunk: None,
        }
    }

    /// Returns the election message that is due to be sent to the other watchers, if any, and counts it as
    /// sent.
    pub(crate) fn due_message(&mut self, now: Stamp) -> Option<PeerMessage> {
        let due = *self.next_message.get_or_insert(now);
        if !now.has_reached(due) {
            return None;
        }
        let message = self.message_now(now);
        let after = match self.role {
            Role::Joining | Role::Standby | Role::Candidate | Role::Active => self.timing.pace(),
            Role::Reserve if message.lacks_state || message.unmerged.is_some() => {
                self.timing.unit * UNMERGED_UNITS
            }
            Role::Reserve => {
                let usual = self.timing.keepalive_interval(self.watchers);
                usual * 3 / 4 + self.rng.part_of(usual / 2)
            }
        };
        self.resigned = false;
        self.next_message = Some(now.plus(after));
        Some(message)
    }

    /// When to call [`Self::tick`] again, or to send a message, if nothing is received.
    pub(crate) fn next_tick(&self, now: Stamp) -> Stamp {
        let soonest = now.plus(Duration::from_millis(5));
        let role = match self.role {
            Role::Joining => self.joined.map(|at| at.plus(self.timing.listening())),
            Role::Candidate => self.candidate_since.map(|at| at.plus(self.settle())),
            Role::Standby | Role::Reserve | Role::Active => None,
        };
        let retry = (self.role == Role::Candidate).then(|| now.plus(self.timing.unit / 8));
        let times = [self.next_message, self.takeover_due, role].into_iter().flatten();
        // Ignore deadlines that have already passed, or the caller would spin. Whatever was due then is
        // either done or waiting for a message.
        let next = times.filter(|at| !now.has_reached(*at)).chain(retry).min_by_key(|at| at.steady_ns());
        let due = self.next_message.is_none_or(|at| now.has_reached(at));
        let next = if due { soonest } else { next.unwrap_or(now.plus(self.timing.pace())) };
        if soonest.has_reached(next) { soonest } else { next.plus(Duration::from_millis(1)) }
    }

    /// Returns the messages that carry the replicated state, if another watcher needs it now, and counts them
    /// as sent. None is larger than `max_payload` bytes.
    pub(crate) fn state_messages(
        &mut self,
        now: Stamp,
        max_payload: usize,
    ) -> Option<Result<Vec<PeerMessage>, TooLarge>> {
        let message = self.message_now(now);
        if self.role != Role::Active {
            let (version, state) = self.replication.take_wanted()?;
            let whole = Extended { base: &state, extra_fields: self.replication.aux_states.all() };
            let chunks = split_state(&whole, &version, overhead(&message), max_payload);
            return Some(chunks.map(|chunks| with_chunks(&message, Audience::Electors, chunks)));
        }
        let to_all = self.replication.sending_due(self.timing, self.watchers(), now)?;
        if self.others.is_empty() && self.watchers <= 1 {
            // There is no other watcher to send the state to. One that joins later will request it.
            self.replication.sent(true);
            return None;
        }
        let audience = if to_all { Audience::All } else { Audience::Electors };
        let chunks = self.replication.send(to_all, overhead(&message), max_payload, now);
        Some(chunks.map(|chunks| with_chunks(&message, audience, chunks)))
    }

    /// Whether the replicated state has changed since it was sent to the standbys.
    pub(crate) fn has_changed(&self) -> bool {
        self.role == Role::Active && self.replication.has_changed()
    }

    /// Marks the replicated state for sending again after a failed send.
    pub(crate) fn send_again(&mut self) {
        self.replication.send_again();
    }

    /// Returns the message that announces this watcher's shutdown.
    pub(crate) fn farewell(&self, now: Stamp) -> PeerMessage {
        PeerMessage { leaving: true, asks: None, ..self.message_now(now) }
    }
}

/// Returns the most bytes that `message` can need around a chunk's text, which determines how much text fits
/// in `max_payload`.
fn overhead(message: &PeerMessage) -> usize {
    // The I/O layer adds the server name later, so reserve room for the longest possible name.
    let server = "x".repeat(NAME_MAX);
    let version =
        message.version.clone().unwrap_or(StateVersion { term: 0, revision: 0, writer: server.clone() });
    let chunk = Chunk { version, index: usize::MAX, count: usize::MAX, text: String::new() };
    let largest = PeerMessage { chunk: Some(chunk), server, sent_ns: i64::MIN, ..message.clone() };
    serde_json::to_vec(&largest).map_or(usize::MAX, |bytes| bytes.len())
}

fn with_chunks(message: &PeerMessage, audience: Audience, chunks: Vec<Chunk>) -> Vec<PeerMessage> {
    let of = |chunk: Chunk| PeerMessage { audience, chunk: Some(chunk), ..message.clone() };
    chunks.into_iter().map(of).collect()
}

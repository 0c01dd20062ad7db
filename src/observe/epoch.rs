//! One collection epoch (one poll of all servers), without sockets and clocks.
//!
//! An [`Epoch`] is opened from a [`Plan`] and receives everything that arrives. It says when it wants to be
//! woken and why it ended. [`Epoch::close`] turns it into [`EpochData`]. A reply can never fail an epoch: a
//! malformed reply is only recorded. [`crate::shell`] talks to the servers, and [`crate::observe::view`]
//! interprets the replies.
//!
//! A *run* is one lifetime of a server process, identified by its server ID. A server's *key* is its domain
//! and peer ID. An *announcement* is a shutdown or lame duck event.

mod conflict;
mod data;
mod key;
mod last_announcements;
mod plan;
mod servers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::wire::{self, Advisory, AdvisoryKind, JetStream, Reject, Reply, Server, Statsz};
use last_announcements::LastAnnouncements;
use servers::{PeerCoverage, PolledServers, ReceivedReplies};

pub(crate) use conflict::Conflict;
pub(crate) use data::{Counts, Ended, EpochData, Late, Respondent};
pub(crate) use key::ServerKey;
pub(crate) use plan::{Expected, Plan, REPLY_WINDOW};

/// An epoch ends when it has more replies than this.
pub(crate) const REPLIES_MAX: usize = 65_536;
/// An epoch ends when it has received more payload bytes than this.
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// How many rejected and how many late replies are kept as examples. All are counted.
const EXAMPLES_MAX: usize = 256;
/// The maximum number of cluster names that an epoch keeps from the servers' gateway lists.
const GATEWAYS_MAX: usize = 256;
/// If the epoch does not know which servers exist, it ends after at least this long without a reply.
const QUIET_MIN: Duration = Duration::from_millis(300);
/// Replaces [`QUIET_MIN`] once every peer that a leader lists has responded, because only servers outside
/// that group can still be missing.
const QUIET_MIN_LISTED: Duration = Duration::from_millis(100);
/// The minimum time that an epoch stays open after the last reply, so that servers which it doesn't otherwise
/// wait for can still respond.
const SETTLE_MIN: Duration = Duration::from_millis(3);
/// Caps the extra wait that follows a slow response, so that one slow server doesn't delay the results for
/// the others.
const SETTLE_FOR_SLOW_MAX: Duration = Duration::from_millis(500);
/// Replaces [`SETTLE_FOR_SLOW_MAX`] in a watcher's first epoch, in which every server is new. A slower
/// server's response counts as late, and later epochs wait for that server.
pub(super) const SETTLE_FIRST_MAX: Duration = Duration::from_millis(50);

/// A message or connection event that arrives during an epoch (one poll).
#[derive(Clone, Copy, Debug)]
pub(crate) enum EpochInput<'a> {
    /// A reply to the `JSZ` request of the epoch with this number.
    Jsz {
        /// The epoch number in the subject of the reply.
        epoch: u64,
        /// The reply.
        payload: &'a [u8],
    },
    /// A reply to a `STATSZ` request of the epoch with this number.
    Statsz {
        /// The epoch number in the subject of the reply.
        epoch: u64,
        /// The reply.
        payload: &'a [u8],
    },
    /// A shutdown or lame duck event, or an advisory. It may have arrived before the epoch opened.
    Event {
        /// When the event arrived.
        at: Stamp,
        /// The event's subject.
        subject: &'a str,
        /// The event's payload.
        payload: &'a [u8],
    },
    /// The server returned 503: nobody subscribes to the `JSZ` request, so our user is not in the system
    /// account.
    NoResponders {
        /// The epoch number in the subject of the reply.
        epoch: u64,
    },
    /// The requests were sent through the server with this name; empty if that is not known.
    ConnectedTo(&'a str),
    /// A message on our inbox that belongs to no request.
    Unexpected,
    /// Additional late replies, which belong to earlier epochs and are only counted.
    Late {
        /// The number of late replies.
        replies: u64,
    },
    /// The client dropped messages because we were too slow. Their exact number is unknown.
    Dropped,
    /// The connection was lost.
    Disconnected,
    /// The server rejected the request or the subscription to its replies: the user lacks the permission.
    Denied,
}

/// A poll of all servers that is still collecting replies.
#[derive(Debug, Default)]
pub(crate) struct Epoch {
    plan: Plan,
    opened: Stamp,
    connected_to: Option<PeerId>,
    last_reply: Stamp,
    servers: PolledServers,
    replies: ReceivedReplies,
    peer_coverage: PeerCoverage,
    statsz: BTreeMap<(ServerKey, Name), Statsz>,
    /// The key and server ID of each server that sent two different responses.
    contradicted: BTreeSet<(ServerKey, Name)>,
    /// The key and server ID of each server that sent an unreadable response.
    unreadable: BTreeSet<(ServerKey, Name)>,
    gateways: BTreeSet<Name>,
    advisories: BTreeSet<(Stamp, Advisory)>,
    elections: BTreeSet<(Stamp, Advisory)>,
    announcements: LastAnnouncements,
    rejects: Vec<Reject>,
    late: Vec<Late>,
    counts: Counts,
    bytes: usize,
    active_servers: Option<usize>,
    no_responders: bool,
    disconnected: bool,
    denied: bool,
}

impl Epoch {
    /// Opens the epoch at the moment when its requests are sent.
    pub(crate) fn open(mut plan: Plan, now: Stamp) -> Self {
        let replies = ReceivedReplies::with_capacity(plan.expected.len());
        let servers = PolledServers::expected(std::mem::take(&mut plan.expected));
        Self { plan, opened: now, last_reply: now, servers, replies, ..Self::default() }
    }

    /// Records a message or a connection event.
    pub(crate) fn receive(&mut self, now: Stamp, heard: EpochInput<'_>) {
        match heard {
            EpochInput::Jsz { epoch, payload } => self.receive_jsz(now, epoch, payload),
            EpochInput::Statsz { epoch, payload } => self.receive_statsz(now, epoch, payload),
            EpochInput::Event { at, subject, payload } => self.receive_event(at, subject, payload),
            EpochInput::NoResponders { epoch } => self.no_responders |= epoch == self.plan.number,
            EpochInput::Late { replies } => self.counts.late = self.counts.late.saturating_add(replies),
            EpochInput::ConnectedTo(name) => {
                self.connected_to = (!name.is_empty()).then(|| PeerId::of_server(name));
            }
            EpochInput::Unexpected => self.counts.unexpected += 1,
            EpochInput::Dropped => self.counts.dropped += 1,
            EpochInput::Disconnected => self.disconnected = true,
            EpochInput::Denied => self.denied = true,
        }
    }

    /// Returns why the epoch has ended; `None` while it is open.
    pub(crate) fn ended(&self, now: Stamp) -> Option<Ended> {
        if self.disconnected {
            return Some(Ended::Disconnected);
        }
        if self.denied && self.replies.is_empty() {
            return Some(Ended::Denied);
        }
        if self.no_responders && self.replies.is_empty() {
            return Some(Ended::NoResponders);
        }
        if self.replies.len().max(self.servers.heard()) >= REPLIES_MAX || self.bytes >= BYTES_MAX {
            return Some(Ended::Full);
        }
        let (at, ended) = self.ends();
        now.has_reached(at).then_some(ended)
    }

    /// Returns the time at which to call [`Self::ended`] again, unless a message arrives first.
    pub(crate) fn wake_at(&self) -> Stamp {
        self.ends().0
    }

    /// Infers why an epoch ended, for recordings that don't store the reason. A missing server implies a
    /// timeout.
    pub(crate) fn infer_end_reason(&self) -> Ended {
        if self.all_responded() { Ended::AllHeard } else { Ended::Deadline }
    }

    /// Closes the epoch.
    pub(crate) fn close(mut self, now: Stamp, ended: Ended) -> EpochData {
        // Also learn server names from unreadable messages.
        for server in self.rejects.iter().filter_map(|reject| reject.server.as_deref()) {
            self.servers.name(&ServerKey::of(server), &server.name);
        }
        let heard = self.servers.heard();
        let several = self.replies.has_multiple_runs();
        let (respondents, replies) = self.servers.close(self.replies);
        let contradicted = self.contradicted.iter().chain(&self.unreadable);
        let contradicted =
            contradicted.filter_map(|(key, id)| Some((id, servers::of_run(&replies, key, id)?)));
        // Conflicts between server processes are possible only if several server IDs responded under one
        // name.
        let runs = if several { replies.as_slice() } else { &[] };
        let mut conflicts = conflict::conflicts(runs, contradicted);
        self.counts.conflicting = conflicts.len() as u64;
        conflicts.truncate(EXAMPLES_MAX);
        self.advisories.append(&mut self.elections);
        EpochData {
            number: self.plan.number,
            opened: self.opened,
            closed: now,
            ended,
            connected_to: self.connected_to,
            asked_statsz: self.plan.ask_statsz,
            statsz: self.statsz.into_values().collect(),
            conflicts,
            gateways: self.gateways,
            advisories: self.advisories.into_iter().collect(),
            announcements: self.announcements.in_order(),
            respondents,
            heard,
            rejects: self.rejects,
            late: self.late,
            counts: self.counts,
            replies,
        }
    }

    /// Returns the time at which the epoch will end if nothing more arrives, and the reason.
    fn ends(&self) -> (Stamp, Ended) {
        let deadline = (self.opened.plus(self.plan.patience), Ended::Deadline);
        if self.servers.heard() == 0 {
            return deadline;
        }
        let slowest = self.last_reply.since(self.opened);
        let for_slow_max = if self.plan.learning { SETTLE_FIRST_MAX } else { SETTLE_FOR_SLOW_MAX };
        let settle = self.plan.settle.max((slowest * 2).min(for_slow_max)).max(SETTLE_MIN);
        let settled = self.last_reply.plus(settle);
        let end = if self.plan.learning {
            let listed_responded = self.servers.all_listed_responded();
            match self.active_servers {
                // Every server counted in `active_servers` has responded. That count omits only leaf nodes
                // with a separate system account, which we don't expect to respond.
                Some(count)
                    if self.servers.heard() == count
                        && listed_responded
                        && self.peer_coverage.is_complete() =>
                {
                    (self.last_reply, Ended::AllHeard)
                }
                Some(floor) if self.servers.heard() >= floor && listed_responded => {
                    (settled, Ended::AllHeard)
                }
                _ => {
                    let listed = listed_responded && self.servers.any_listed();
                    let quiet = if listed { QUIET_MIN_LISTED } else { QUIET_MIN };
                    (self.last_reply.plus(quiet.max(slowest * 20).max(settle)), Ended::Quiet)
                }
            }
        } else if self.servers.any_awaited() {
            deadline
        } else if self.all_responded_fully() {
            (self.last_reply, Ended::AllHeard)
        } else {
            (settled, Ended::AllHeard)
        };
        end.min(deadline)
    }

    fn all_responded(&self) -> bool {
        self.servers.heard() > 0 && self.servers.all_responded()
    }

    fn all_responded_fully(&self) -> bool {
        self.all_responded() && (!self.plan.ask_statsz || self.statsz.len() >= self.replies.len())
    }

    fn receive_jsz(&mut self, now: Stamp, epoch: u64, payload: &[u8]) {
        self.bytes = self.bytes.saturating_add(payload.len());
        if epoch != self.plan.number {
            return self.receive_late(now, epoch, wire::decode_jsz(payload).map(|reply| reply.server));
        }
        match wire::decode_jsz(payload) {
            Ok(reply) => self.record_reply(now, reply),
            Err(reject) => {
                if let Some(server) = &reject.server {
                    let key = ServerKey::of(server);
                    self.record_unreadable_reply(now, key.clone());
                    if self.unreadable.len() < REPLIES_MAX {
                        self.unreadable.insert((key, server.id.clone()));
                    }
                }
                self.reject(reject);
            }
        }
    }

    fn record_reply(&mut self, now: Stamp, reply: Reply) {
        self.record_listed_peers(&reply);
        self.last_reply = self.last_reply.max(now);
        let place = self.servers.place(ServerKey::of(&reply.server));
        self.servers.rename(place, &reply.server.name);
        let answered = self.servers.receive(place, now.since(self.opened));
        if let Some((reply, other)) = self.replies.record_reply(answered, reply) {
            self.counts.duplicate += 1;
            if !conflict::agree(&reply, other) {
                self.contradicted.insert((ServerKey::of(&reply.server), reply.server.id.clone()));
            }
            // Keep the reply that sorts last (the higher sequence number), so that arrival order doesn't
            // matter.
            if reply > *other {
                *other = reply;
            }
        }
    }

    fn receive_statsz(&mut self, now: Stamp, epoch: u64, payload: &[u8]) {
        self.bytes = self.bytes.saturating_add(payload.len());
        if epoch != self.plan.number {
            self.counts.late += 1;
            return;
        }
        let statsz = match wire::decode_statsz(payload) {
            Ok(statsz) => statsz,
            Err(reject) => return self.reject(reject),
        };
        self.last_reply = self.last_reply.max(now);
        let floor = usize::try_from(statsz.active_servers).unwrap_or(0);
        self.active_servers = self.active_servers.max(Some(floor));
        self.gateways.extend(statsz.gateways.iter().cloned());
        // On overflow, drop the cluster names that sort last, so that arrival order doesn't matter.
        while self.gateways.len() > GATEWAYS_MAX {
            self.gateways.pop_last();
        }
        if !self.plan.ask_statsz {
            return;
        }
        let key = (ServerKey::of(&statsz.server), statsz.server.id.clone());
        let kept = self.statsz.entry(key).or_insert_with(|| statsz.clone());
        if statsz > *kept {
            *kept = statsz;
        }
    }

    fn receive_event(&mut self, at: Stamp, subject: &str, payload: &[u8]) {
        match wire::decode_event(subject, payload) {
            None => self.receive_advisory(at, subject, payload),
            Some(Err(reject)) => self.reject(reject),
            Some(Ok(announcement)) => {
                let server = ServerKey::of(&announcement.server);
                let expected = self.servers.record_stop(&server);
                if !self.announcements.keep(at, announcement, expected) {
                    self.counts.announcements_dropped += 1;
                }
            }
        }
    }

    fn receive_advisory(&mut self, at: Stamp, subject: &str, payload: &[u8]) {
        match wire::decode_advisory(subject, payload) {
            None => self.counts.unexpected += 1,
            Some(Err(reject)) => self.reject(reject),
            Some(Ok(advisory)) => {
                let elected = advisory.kind == AdvisoryKind::Elected;
                let kept = if elected { &mut self.elections } else { &mut self.advisories };
                kept.insert((at, advisory));
                // On overflow, drop the advisory with the latest timestamp, so that arrival order doesn't
                // matter.
                let dropped = kept.len() > EXAMPLES_MAX && kept.pop_last().is_some();
                self.counts.announcements_dropped += u64::from(dropped);
            }
        }
    }

    fn receive_late(&mut self, now: Stamp, epoch: u64, server: Result<Server, Reject>) {
        self.counts.late += 1;
        if let Ok(server) = server
            && self.late.len() < EXAMPLES_MAX
        {
            self.late.push(Late { server, epoch, heard: now });
        }
    }

    fn reject(&mut self, reject: Reject) {
        self.counts.rejected += 1;
        if self.rejects.len() < EXAMPLES_MAX {
            self.rejects.push(reject);
        }
    }

    fn record_unreadable_reply(&mut self, now: Stamp, key: ServerKey) {
        self.last_reply = self.last_reply.max(now);
        let place = self.servers.place(key);
        self.servers.receive(place, now.since(self.opened));
    }

    /// Records the peers that a leader lists, so that a first epoch waits for them too.
    fn record_listed_peers(&mut self, reply: &Reply) {
        let JetStream::Member(meta) = &reply.jetstream else { return };
        if self.plan.learning {
            self.peer_coverage.receive(reply, meta, &self.servers);
        }
        if meta.leader.as_ref() == Some(&reply.server.name) {
            self.servers.list(&reply.server.domain, &meta.rows);
        }
    }
}

#[cfg(test)]
mod tests;

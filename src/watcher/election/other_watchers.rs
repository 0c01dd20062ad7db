//! Tracks the other watchers, and selects the standbys among them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::message::PeerMessage;
use super::timing::Timing;
use super::{Role, STANDBYS};
use crate::base::stamp::Stamp;

/// The maximum number of other watchers that are tracked.
const OTHER_WATCHERS_MAX: usize = 4_096;
/// A watcher that is chosen as a standby must assume that role within this many lease units, or it is
/// replaced.
const NAMED_UNITS: u32 = 3;
/// How long we remember that a watcher saw no servers, once it has become a reserve. A reserve doesn't poll,
/// so it would otherwise look healthy, and be chosen as a standby and replaced over and over.
const BLIND_FOR: Duration = Duration::from_mins(1);

#[derive(Clone, Debug)]
struct OtherWatcher {
    role: Role,
    server: String,
    sees_servers: bool,
    unfit: bool,
    origin_ns: Option<i64>,
    /// When the watcher last reported that it sees no servers.
    blind_at: Option<Stamp>,
    started_ns: i64,
    interval_ms: u64,
    at: Stamp,
}

/// The other watchers that have sent a message recently.
#[derive(Clone, Debug, Default)]
pub(super) struct OtherWatchers {
    by_instance: BTreeMap<String, OtherWatcher>,
    /// The chosen standbys, each with the time at which it was chosen.
    named: Vec<(String, Stamp)>,
}

impl OtherWatchers {
    /// Records the sender of an election message. Returns false if the sender is new and too many watchers
    /// are tracked already.
    pub(super) fn receive(&mut self, message: &PeerMessage, now: Stamp) -> bool {
        if message.leaving {
            self.forget(&message.instance);
            return true;
        }
        if !self.by_instance.contains_key(&message.instance) && self.by_instance.len() >= OTHER_WATCHERS_MAX {
            return false;
        }
        let known = self.by_instance.get(&message.instance).and_then(|other| other.blind_at);
        let blind_at = match message.role {
            _ if !message.sees_servers && !message.unfit => Some(now),
            Role::Reserve => known.filter(|at| now.since(*at) <= BLIND_FOR),
            Role::Joining | Role::Standby | Role::Candidate | Role::Active => None,
        };
        let other = OtherWatcher {
            role: message.role,
            server: message.server.clone(),
            sees_servers: message.sees_servers && blind_at.is_none(),
            unfit: message.unfit,
            origin_ns: message.origin_ns,
            blind_at,
            started_ns: message.started_ns,
            interval_ms: message.interval_ms,
            at: now,
        };
        self.by_instance.insert(message.instance.clone(), other);
        true
    }

    fn forget(&mut self, instance: &str) {
        self.by_instance.remove(instance);
        self.named.retain(|(name, _)| name != instance);
    }

    fn named_standbys(&self) -> impl Iterator<Item = &OtherWatcher> {
        self.named.iter().filter_map(|(name, _)| self.by_instance.get(name))
    }

    /// Returns the watchers that we have not chosen as standbys, with their instance IDs.
    fn unnamed(&self) -> impl Iterator<Item = (&String, &OtherWatcher)> {
        self.by_instance.iter().filter(|(name, _)| !self.named.iter().any(|(named, _)| named == *name))
    }

    /// The number of other watchers.
    pub(super) fn len(&self) -> usize {
        self.by_instance.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_instance.is_empty()
    }

    /// Forgets watchers that have been silent for too long. `watchers` is the best estimate of their number.
    pub(super) fn expire(&mut self, timing: Timing, watchers: u64, now: Stamp) {
        let named = &self.named;
        self.by_instance.retain(|instance, other| {
            // Reserves rarely send messages, so they get a long timeout, and so does a joining watcher, which
            // may have become a reserve. Keep a watcher that we have just chosen as a standby, so that it has
            // time to respond.
            let slow = matches!(other.role, Role::Reserve | Role::Joining);
            let called = slow && named.iter().any(|(name, _)| name == instance);
            called || now.since(other.at) <= timing.with(other.interval_ms).expiry(slow, watchers)
        });
    }

    /// Whether a standby that sees the servers can replace us. If we don't see them (`is_blind`), any such standby
    /// will do. Otherwise it must be able to save and publish, and must not still hold a state that began after ours,
    /// or we would take over from it again at once.
    pub(super) fn has_working_standby(&self, is_blind: bool, origin_ns: Option<i64>) -> bool {
        let works = |other: &OtherWatcher| match is_blind {
            true => other.sees_servers || other.unfit,
            false => other.sees_servers && other.origin_ns <= origin_ns,
        };
        self.named_standbys().any(|other| other.role == Role::Standby && works(other))
    }

    /// Updates and returns the standbys of this active watcher, which is connected to `server`. Responsive
    /// standbys are kept where possible.
    pub(super) fn standbys(&mut self, timing: Timing, server: &str, now: Stamp) -> Vec<String> {
        let mut silent = Vec::new();
        let mut blind = Vec::new();
        for (name, since) in &self.named {
            let other = self.by_instance.get(name);
            let responds = other.is_some_and(|other| other.role == Role::Standby);
            if !responds && now.since(*since) > timing.unit * NAMED_UNITS {
                silent.push(name.clone());
            } else if other.is_some_and(|other| !other.sees_servers) {
                blind.push(name.clone());
            }
        }
        // Assume that a watcher is gone if it doesn't respond to being named as a standby.
        silent.iter().for_each(|name| self.forget(name));
        self.named.retain(|(name, _)| self.by_instance.contains_key(name));
        // Replace a standby that can't reach the servers, if there is another watcher that might reach them.
        if self.unnamed().any(|(_, other)| other.sees_servers)
            && let Some(name) = blind.first()
        {
            self.named.retain(|(named, _)| named != name);
        }
        self.spread_out(server);
        while self.named.len() < STANDBYS {
            let Some(next) = self.next_standby(server) else { break };
            self.named.push((next, now));
        }
        self.named.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Drops a standby that shares a server with the active watcher or the other standby, if a watcher on
    /// another server can replace it.
    fn spread_out(&mut self, server: &str) {
        if self.named.len() < STANDBYS {
            return;
        }
        let mut taken = BTreeSet::from([server]);
        let crowded = self.named.iter().find(|(name, _)| {
            self.by_instance
                .get(name)
                .is_some_and(|other| !other.server.is_empty() && !taken.insert(&other.server))
        });
        let Some((crowded, _)) = crowded else { return };
        taken.extend(self.named_standbys().map(|other| other.server.as_str()));
        let helps = |other: &OtherWatcher| {
            other.sees_servers && !other.server.is_empty() && !taken.contains(other.server.as_str())
        };
        if self.by_instance.values().any(helps) {
            let crowded = crowded.clone();
            self.named.retain(|(name, _)| *name != crowded);
        }
    }

    /// Picks the next standby, preferring a watcher that sees the servers, is on a separate server and has
    /// the longest uptime.
    fn next_standby(&self, server: &str) -> Option<String> {
        let taken: BTreeSet<&str> =
            self.named_standbys().map(|other| other.server.as_str()).chain([server]).collect();
        let free = self.unnamed().filter(|(_, other)| other.role != Role::Active);
        let best = free.max_by_key(|(name, other)| {
            let apart = !other.server.is_empty() && !taken.contains(other.server.as_str());
            (other.sees_servers, apart, other.role == Role::Standby, Reverse((other.started_ns, *name)))
        });
        best.map(|(name, _)| name.clone())
    }

    pub(super) fn clear_standbys(&mut self) {
        self.named.clear();
    }
}

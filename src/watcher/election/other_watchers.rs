//! The other watchers, as known to one that hears all of them, and which of them become standbys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::message::PeerMessage;
use super::timing::Timing;
use super::{Role, STANDBYS};
use crate::base::stamp::Stamp;

/// The largest number of other watchers that are tracked.
const OTHER_WATCHERS_MAX: usize = 4_096;
/// A standby that has not answered this many units after it was named is replaced.
const NAMED_UNITS: u32 = 3;
/// How long a reserve counts as blind that saw no servers when it last polled them. It does not poll them
/// now, and would otherwise be named as a standby and replaced again and again.
const BLIND_FOR: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
struct OtherWatcher {
    role: Role,
    server: String,
    sees_servers: bool,
    unfit: bool,
    /// When it last said that it sees no servers.
    blind_at: Option<Stamp>,
    started_ns: i64,
    interval_ms: u64,
    at: Stamp,
}

/// All other watchers that were heard recently.
#[derive(Clone, Debug, Default)]
pub(super) struct OtherWatchers {
    by_instance: BTreeMap<String, OtherWatcher>,
    /// The named standbys, and since when they have been named.
    named: Vec<(String, Stamp)>,
}

impl OtherWatchers {
    /// Handles a message of another watcher. Returns false if there is no room for that watcher.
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

    /// The number of other watchers.
    pub(super) fn len(&self) -> usize {
        self.by_instance.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_instance.is_empty()
    }

    /// Forgets watchers that were not heard for too long. `watchers` is the best estimate of their number.
    pub(super) fn expire(&mut self, timing: Timing, watchers: u64, now: Stamp) {
        let named = &self.named;
        self.by_instance.retain(|instance, other| {
            // A joining watcher may become a reserve. One that was named as standby gets time to answer.
            let slow = matches!(other.role, Role::Reserve | Role::Joining);
            let called = slow && named.iter().any(|(name, _)| name == instance);
            called || now.since(other.at) <= timing.with(other.interval_ms).expiry(slow, watchers)
        });
    }

    /// Whether any standby reports that it sees the servers. With `or_unfit`, one that cannot save its state
    /// or was refused counts, too.
    pub(super) fn has_working_standby(&self, or_unfit: bool) -> bool {
        let works = |other: &OtherWatcher| other.sees_servers || (or_unfit && other.unfit);
        let mut standbys = self.named.iter().filter_map(|(name, _)| self.by_instance.get(name));
        standbys.any(|other| other.role == Role::Standby && works(other))
    }

    /// Returns the standbys of this active watcher, which is connected to `server`. Those that answer stay.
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
        // A watcher that does not answer after it was named is gone.
        silent.iter().for_each(|name| self.forget(name));
        self.named.retain(|(name, _)| self.by_instance.contains_key(name));
        // A standby that sees no servers is replaced if another watcher may see them.
        let others = || {
            self.by_instance.iter().filter(|(name, other)| {
                other.sees_servers && !self.named.iter().any(|(named, _)| named == *name)
            })
        };
        if others().next().is_some()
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

    /// Replaces a standby on the same server as the active watcher or another standby, if that helps.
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
        taken.extend(
            self.named.iter().filter_map(|(name, _)| Some(self.by_instance.get(name)?.server.as_str())),
        );
        let helps = |other: &OtherWatcher| {
            other.sees_servers && !other.server.is_empty() && !taken.contains(other.server.as_str())
        };
        if self.by_instance.values().any(helps) {
            let crowded = crowded.clone();
            self.named.retain(|(name, _)| *name != crowded);
        }
    }

    /// Returns the watcher to name next. It prefers one that sees the servers, is on a server of its own, and
    /// has run long.
    fn next_standby(&self, server: &str) -> Option<String> {
        let mut taken: BTreeSet<&str> = BTreeSet::from([server]);
        taken.extend(
            self.named.iter().filter_map(|(name, _)| Some(self.by_instance.get(name)?.server.as_str())),
        );
        let free = self.by_instance.iter().filter(|(name, other)| {
            other.role != Role::Active && !self.named.iter().any(|(named, _)| named == *name)
        });
        let best = free.max_by_key(|(name, other)| {
            let apart = !other.server.is_empty() && !taken.contains(other.server.as_str());
            (other.sees_servers, apart, other.role == Role::Standby, Reverse((other.started_ns, *name)))
        });
        best.map(|(name, _)| name.clone())
    }

    /// Removes all standbys.
    pub(super) fn clear_standbys(&mut self) {
        self.named.clear();
    }
}

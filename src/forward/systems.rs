//! The forwarder's state for each monitored NATS system.

pub(super) mod evidence;

use std::collections::{BTreeMap, BTreeSet};

use super::ALERTS_MAX;
use super::notification::Notification;
use super::silence_cause::{ConnectionStatus, SilenceCause};
use crate::base::stamp::Stamp;
use evidence::LastHeartbeat;

/// The ID of a system; `None` for watchers that don't send one.
pub(super) type SystemId = Option<String>;

#[derive(Clone, Debug, Default)]
pub(super) struct SystemState {
    /// The system's display name; `None` until a heartbeat has shown a meta group.
    pub(super) name: Option<String>,
    /// The timestamp of the last heartbeat, in milliseconds since 1970. It is part of the idempotency key of
    /// `MetawatchQuiet`, so that all forwarders use the same key and a webhook pages only once.
    pub(super) last_heartbeat_ms: Option<i64>,
    /// The system's latest heartbeat, which must confirm a resolution before it is sent. `None` if no
    /// heartbeat is expected, in which case resolutions are sent unchecked.
    pub(super) evidence: Option<LastHeartbeat>,
    /// Set while `MetawatchQuiet` is open for this system.
    pub(super) silence: Option<Silence>,
    pub(super) blindness: Option<Blindness>,
    /// When the system's first heartbeat arrived; `None` if that was before our restart.
    pub(super) first_heartbeat_at: Option<Stamp>,
    /// Whether open alerts were restored for this system, but the system isn't known to have a running
    /// watcher.
    pub(super) is_unmonitored: bool,
    /// Incidents that resolved before this time are not replayed from history. In nanoseconds since 1970,
    /// by the watchers' clock.
    pub(super) history_known_until: Option<i64>,
    pub(super) orphans: Orphans,
}

impl SystemState {
    pub(super) fn had_meta_group(&self) -> bool {
        self.name.is_some()
    }
}

/// The open `MetawatchQuiet` alert of a system.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    /// When the last heartbeat arrived.
    pub(super) since: Stamp,
    /// Whether the alert was restored from the state file, rather than opened by this process.
    pub(super) is_restored: bool,
    /// The cause that the alert's summary currently gives.
    pub(super) cause: SilenceCause,
    /// When the alert was last sent or re-triggered.
    pub(super) posted_at: Stamp,
}

impl Silence {
    pub(super) fn restored(since: Stamp, now: Stamp) -> Self {
        Self {
            since,
            is_restored: true,
            cause: SilenceCause::NoHeartbeats(ConnectionStatus::Up),
            posted_at: now,
        }
    }
}

/// A period in which heartbeats arrive, but their watcher sees no meta group peer (it is "blind").
#[derive(Clone, Copy, Debug)]
pub(super) struct Blindness {
    pub(super) cause: SilenceCause,
    /// When the first heartbeat from the blind watcher arrived.
    pub(super) since: Stamp,
    /// When the blind watcher counts as stopped, unless it sends another heartbeat.
    pub(super) until: Stamp,
}

/// Tracks pages that another forwarder may have left open, to resolve them once the system's groups are
/// healthy.
#[derive(Clone, Debug, Default)]
pub(super) struct Orphans {
    /// Whether the system has had an outage since our start.
    pub(super) had_outage: bool,
    /// Whether the last outage may have been a partition, and not just a crashed or stopped server.
    pub(super) possible_partition: bool,
    /// The groups for which we have already resolved other forwarders' pages since their last outage.
    pub(super) swept: BTreeSet<String>,
    /// The resolutions that another forwarder may have missed.
    pub(super) resolutions: Vec<Notification>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Systems(BTreeMap<SystemId, SystemState>);

impl Systems {
    pub(super) fn get(&self, id: &SystemId) -> Option<&SystemState> {
        self.0.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &SystemId) -> Option<&mut SystemState> {
        self.0.get_mut(id)
    }

    /// Returns the state of a system, inserting it if it is new. If the table is full, an inactive system is
    /// evicted first: one that isn't expected to send heartbeats and has no open `MetawatchQuiet` alert.
    pub(super) fn entry(&mut self, id: &SystemId) -> &mut SystemState {
        if self.0.len() >= ALERTS_MAX && !self.0.contains_key(id) {
            let least = self
                .iter()
                .min_by_key(|(_, it)| (it.evidence.is_some(), it.silence.is_some(), it.last_heartbeat_ms));
            if let Some(least) = least.map(|(id, _)| id.clone()) {
                self.0.remove(&least);
            }
        }
        self.0.entry(id.clone()).or_default()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&SystemId, &SystemState)> {
        self.0.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&SystemId, &mut SystemState)> {
        self.0.iter_mut()
    }

    /// Returns the system IDs for which `value` returns `Some`, each with that value.
    pub(super) fn list<T>(&self, value: impl Fn(&SystemState) -> Option<T>) -> Vec<(SystemId, T)> {
        self.iter().filter_map(|(id, system)| value(system).map(|value| (id.clone(), value))).collect()
    }

    pub(super) fn silences(&self) -> impl Iterator<Item = &Silence> {
        self.0.values().filter_map(|system| system.silence.as_ref())
    }

    pub(super) fn is_silent(&self, id: &SystemId) -> bool {
        self.get(id).is_some_and(|system| system.silence.is_some())
    }

    pub(super) fn has_unmonitored(&self) -> bool {
        self.0.values().any(|system| system.is_unmonitored)
    }
}

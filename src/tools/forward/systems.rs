//! What the forwarder keeps for each system.

pub(super) mod evidence;

use std::collections::{BTreeMap, BTreeSet};

use super::ALERTS_MAX;
use super::notification::Notification;
use super::silence_cause::{ConnectionStatus, SilenceCause};
use crate::base::stamp::Stamp;
use evidence::LastHeartbeat;

/// The id of a system; `None` for watchers that tell none.
pub(super) type SystemId = Option<String>;

#[derive(Clone, Debug, Default)]
pub(super) struct SystemState {
    /// What people call the system; `None` until a heartbeat has shown a meta group.
    pub(super) name: Option<String>,
    /// The time in its last heartbeat, in milliseconds since 1970. All forwarders name a silence by it.
    pub(super) last_heartbeat_ms: Option<i64>,
    /// `None` if no heartbeat is awaited. Nothing speaks against the end of a page then.
    pub(super) evidence: Option<LastHeartbeat>,
    /// Set while the page about its missing heartbeats is open.
    pub(super) silence: Option<Silence>,
    pub(super) blindness: Option<Blindness>,
    /// When its first heartbeat arrived; `None` if that was before our restart.
    pub(super) first_heartbeat_at: Option<Stamp>,
    /// Whether it has open alerts from before our restart, but no heartbeat of it is expected or has come.
    pub(super) is_unmonitored: bool,
    /// Incidents that ended before this time need no report. It is in nanoseconds since 1970, by the watchers' clock.
    pub(super) history_known_until: Option<i64>,
    pub(super) orphans: Orphans,
}

impl SystemState {
    pub(super) fn had_meta_group(&self) -> bool {
        self.name.is_some()
    }
}

/// The open page about the missing heartbeats of a system.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    /// When the last heartbeat arrived.
    pub(super) since: Stamp,
    /// Whether the page was opened before our restart.
    pub(super) is_restored: bool,
    /// What the page says.
    pub(super) cause: SilenceCause,
    /// When it was last passed on.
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

/// The heartbeats of a blind watcher, while no others arrive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Blindness {
    pub(super) cause: SilenceCause,
    /// When the first of them arrived.
    pub(super) since: Stamp,
    /// When the watcher counts as gone, unless it is heard again.
    pub(super) until: Stamp,
}

/// What to end when the groups of a system are well again.
#[derive(Clone, Debug, Default)]
pub(super) struct Orphans {
    /// Whether the system has had an outage since our start.
    pub(super) had_outage: bool,
    /// Whether its last outage was more than the plain crash or stop of a server.
    pub(super) possible_partition: bool,
    /// The groups whose ends were posted after their last outage.
    pub(super) swept: BTreeSet<String>,
    /// The ends that another forwarder may have missed.
    pub(super) resolutions: Vec<Notification>,
}

/// The systems, by their ids.
#[derive(Clone, Debug, Default)]
pub(super) struct Systems(BTreeMap<SystemId, SystemState>);

impl Systems {
    pub(super) fn get(&self, id: &SystemId) -> Option<&SystemState> {
        self.0.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &SystemId) -> Option<&mut SystemState> {
        self.0.get_mut(id)
    }

    /// Returns the state of a system, and adds it if it is new. A full table gives up a system without a page first.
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

    /// Returns a value for each system that has one.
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

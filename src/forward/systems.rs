//! The forwarder's state for each monitored NATS system.

pub(super) mod evidence;
pub(super) mod state;

use std::collections::BTreeMap;
use std::time::Duration;

use super::ALERTS_MAX;
use super::notification::{HeartbeatGap, system_name};
use crate::base::stamp::Stamp;
use crate::base::system_id::looks_generated;
use crate::base::text::printable;
use crate::message::Heartbeat;
use crate::message::incidents::Incidents;
use state::{Silence, SystemState};

/// A system that has been silent for this long while another still sends heartbeats is considered renamed or
/// removed.
const GONE_AFTER: Duration = Duration::from_hours(24);

/// The ID of a system; `None` for watchers that don't send one.
pub(super) type SystemKey = Option<String>;

/// What the forwarder has learned from the watchers' messages.
#[derive(Clone, Debug)]
pub(super) struct Systems {
    /// When the forwarder started. `incidents` counts time from here.
    pub(super) started: Stamp,
    /// The incidents that the watchers have reported, whether or not they were forwarded yet.
    pub(super) incidents: Incidents,
    states: BTreeMap<SystemKey, SystemState>,
}

impl Systems {
    pub(super) fn new(started: Stamp) -> Self {
        Self { started, incidents: Incidents::default(), states: BTreeMap::new() }
    }

    pub(super) fn uptime(&self, now: Stamp) -> Duration {
        now.since(self.started)
    }

    pub(super) fn get(&self, id: &SystemKey) -> Option<&SystemState> {
        self.states.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &SystemKey) -> Option<&mut SystemState> {
        self.states.get_mut(id)
    }

    /// Returns the state of a system, inserting it if it is new. If the table is full, an inactive system is
    /// evicted first: one that isn't expected to send heartbeats and has no open `MetawatchQuiet` alert.
    pub(super) fn entry(&mut self, id: &SystemKey) -> &mut SystemState {
        if self.states.len() >= ALERTS_MAX && !self.states.contains_key(id) {
            let least = self
                .iter()
                .min_by_key(|(_, it)| (it.evidence.is_some(), it.silence.is_some(), it.last_heartbeat_ms));
            if let Some(least) = least.map(|(id, _)| id.clone()) {
                self.states.remove(&least);
            }
        }
        self.states.entry(id.clone()).or_default()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&SystemKey, &SystemState)> {
        self.states.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&SystemKey, &mut SystemState)> {
        self.states.iter_mut()
    }

    /// Returns the system IDs for which `value` returns `Some`, each with that value.
    pub(super) fn list<T>(&self, value: impl Fn(&SystemState) -> Option<T>) -> Vec<(SystemKey, T)> {
        self.iter().filter_map(|(id, system)| value(system).map(|value| (id.clone(), value))).collect()
    }

    pub(super) fn silences(&self) -> impl Iterator<Item = &Silence> {
        self.states.values().filter_map(|system| system.silence.as_ref())
    }

    pub(super) fn is_silent(&self, id: &SystemKey) -> bool {
        self.get(id).is_some_and(|system| system.silence.is_some())
    }

    pub(super) fn has_unmonitored(&self) -> bool {
        self.states.values().any(|system| system.is_unmonitored)
    }

    pub(super) fn learn_name(&mut self, heartbeat: &Heartbeat) {
        let name = &mut self.entry(&heartbeat.system).name;
        let is_first = name.is_none() && !heartbeat.groups.is_empty();
        // The system's display name can come from its cluster names. A group in which no peer responds lists
        // no clusters, so it must not overwrite a known name.
        if is_first || heartbeat.groups.iter().any(|group| !group.clusters.is_empty()) {
            *name = Some(system_name(heartbeat));
        }
    }

    /// Returns a system's display name, which is its ID until a heartbeat has shown a meta group.
    pub(super) fn name_of(&self, id: &SystemKey) -> String {
        let name = self.get(id).and_then(|system| system.name.clone());
        name.unwrap_or_else(|| printable(id.as_deref().unwrap_or_default()).into_owned())
    }

    pub(super) fn heartbeat_gap(&self, system: SystemKey, now: Stamp) -> HeartbeatGap {
        let after_ms =
            self.get(&system).and_then(|it| it.last_heartbeat_ms).unwrap_or(now.wall_ns() / 1_000_000);
        let removed = self.get(&system).map(|it| it.removed.clone()).unwrap_or_default();
        HeartbeatGap { name: self.name_of(&system), after_ms, removed, system }
    }

    /// Stops waiting for heartbeats that will never arrive, because the system was renamed or has expired, or
    /// the subscription is denied. A resolution normally waits for a heartbeat to confirm it, and would
    /// otherwise never be sent.
    pub(super) fn forget_evidence(&mut self, are_heartbeats_denied: bool, keep: Duration, now: Stamp) {
        for (id, system) in &mut self.states {
            let is_awaited = match system.silence {
                Some(silence) => now.since(silence.since) < keep,
                None => !are_heartbeats_denied && self.incidents.follows(id),
            };
            if !is_awaited {
                system.evidence = None;
            }
        }
    }

    /// Returns the systems that have been unmonitored for `keep`, which means that there are no heartbeats, or
    /// that the watcher sees no peers.
    pub(super) fn take_expired(&mut self, keep: Duration, now: Stamp) -> Vec<SystemKey> {
        let (mut expired, uptime) = (Vec::new(), self.uptime(now));
        for (id, system) in &mut self.states {
            let is_still_unmonitored = uptime >= keep && std::mem::take(&mut system.is_unmonitored);
            if is_still_unmonitored || system.silence.is_some_and(|silence| now.since(silence.since) >= keep)
            {
                expired.push(id.clone());
            }
        }
        expired
    }

    /// Returns the silent systems that were renamed or removed, each with the time of its last heartbeat.
    /// `live` has just sent a heartbeat.
    pub(super) fn gone(&self, live: &SystemKey, keep: Duration, now: Stamp) -> Vec<(SystemKey, Stamp)> {
        let Some(live) = self.get(live) else { return Vec::new() };
        let gone = self.iter().filter(|(id, system)| is_gone(id, system, live, keep, now));
        gone.filter_map(|(id, system)| Some((id.clone(), system.silence?.since))).collect()
    }

    /// Treats a system as monitored if heartbeats are expected from it. Its pages must not expire before
    /// `MetawatchQuiet` has fired to replace them.
    pub(super) fn keep_alerts_of_expected(&mut self) {
        for (id, system) in &mut self.states {
            system.is_unmonitored &= !self.incidents.follows(id);
        }
    }
}

/// Whether a silent system was renamed or removed. An unnamed system gets a new ID when all its servers and
/// state files are replaced. We detect this when heartbeats with the old ID stop, and heartbeats with a new
/// ID and the same cluster names then begin.
fn is_gone(id: &SystemKey, silent: &SystemState, live: &SystemState, keep: Duration, now: Stamp) -> bool {
    let Some(silence) = silent.silence else { return false };
    let is_replaced = id.as_deref().is_some_and(looks_generated)
        && silent.name == live.name
        && live.first_heartbeat_at.is_some_and(|at| !silence.since.has_reached(at));
    now.since(silence.since) >= if is_replaced { keep } else { keep.max(GONE_AFTER) }
}

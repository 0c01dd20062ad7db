//! Expires the alerts of a system whose heartbeats stopped long ago.
//!
//! If a cluster is decommissioned together with its watchers, no resolution is ever published, so its pages
//! would otherwise stay open forever.

use std::time::Duration;

use super::notification::Notification;
use super::systems::{SystemId, SystemState};
use super::{Forward, OpenIncident};
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::base::system_id::looks_generated;
use crate::message::State;

/// A system that has been silent for this long while another still sends heartbeats is considered renamed or
/// removed.
const GONE_AFTER: Duration = Duration::from_secs(24 * 3_600);

impl Forward {
    /// Resolves `MetawatchQuiet` for systems that were renamed or removed. `live` has just sent a heartbeat.
    pub(super) fn forget_systems(&mut self, live: &Option<String>, now: Stamp) -> Vec<Line> {
        let Some(live) = self.systems.get(live) else { return Vec::new() };
        let gone = self.systems.iter().filter(|(id, system)| is_gone(id, system, live, self.rules.keep, now));
        let gone: Vec<_> =
            gone.filter_map(|(id, system)| Some((id.clone(), system.silence?.since))).collect();
        if gone.is_empty() {
            return Vec::new();
        }
        let mut lines = self.expire_alerts(now);
        for (system, last) in gone {
            let state = self.systems.entry(&system);
            (state.silence, state.evidence) = (None, None);
            let notification = Notification::of_gone(self.heartbeat_gap(system, now), last, now);
            lines.push(Line::warn(notification.summary()));
            lines.extend(self.fan_out(notification, Some(State::Firing), now));
        }
        lines
    }

    /// Stops waiting for heartbeats that will never arrive, because the system was renamed or has expired, or
    /// the subscription is denied. A resolution normally waits for a heartbeat to confirm it, and would
    /// otherwise never be sent.
    pub(super) fn forget_evidence(&mut self, now: Stamp) {
        for (id, system) in self.systems.iter_mut() {
            let is_awaited = match system.silence {
                Some(silence) => now.since(silence.since) < self.rules.keep,
                None => !self.deaf && self.incidents.follows(id),
            };
            if !is_awaited {
                system.evidence = None;
            }
        }
    }

    /// Resolves a system's open alerts at every receiver once the system has been unmonitored for the
    /// `--keep` duration. Unmonitored means that there are no heartbeats, or that the watcher sees no peers.
    /// `MetawatchQuiet` stays open.
    pub(super) fn expire_alerts(&mut self, now: Stamp) -> Vec<Line> {
        let mut lines = Vec::new();
        let is_too_long = |since: Stamp| now.since(since) >= self.rules.keep;
        let mut expired = Vec::new();
        for (id, system) in self.systems.iter_mut() {
            let is_still_unmonitored =
                is_too_long(self.started) && std::mem::take(&mut system.is_unmonitored);
            if is_still_unmonitored || system.silence.is_some_and(|silence| is_too_long(silence.since)) {
                expired.push(id.clone());
            }
        }
        for system in expired {
            let is_of_system = |open_incident: &OpenIncident| {
                open_incident.system == system && !open_incident.identity.is_quiet()
            };
            let over: Vec<String> = self
                .open_incidents
                .iter()
                .filter(|(_, open_incident)| is_of_system(open_incident))
                .map(|(incident, _)| incident.clone())
                .collect();
            if !over.is_empty() {
                let text = format!(
                    "closing {} open alerts without a confirmed recovery, because no watcher is \
                     reporting on them",
                    over.len()
                );
                lines.push(Line::warn(text).hint("--keep sets how long they stay open"));
            }
            for incident in over {
                lines.extend(self.send_deferred_resolution(&incident, now));
                let open = self.open_incidents.get(&incident).zip(self.incidents.get(&incident));
                let name = self.heartbeat_gap(system.clone(), now).name;
                match open.map(|(open, known)| Notification::of_expired(known, open, &name, now)) {
                    Some(resolution) => lines.extend(self.fan_out(resolution, Some(State::Firing), now)),
                    None => self.remove_incident(&incident, now),
                }
            }
        }
        lines
    }
}

/// Whether a silent system was renamed or removed. An unnamed system gets a new ID when all its servers and
/// state files are replaced. We detect this when heartbeats with the old ID stop, and heartbeats with a new
/// ID and the same cluster names then begin.
fn is_gone(id: &SystemId, silent: &SystemState, live: &SystemState, keep: Duration, now: Stamp) -> bool {
    let Some(silence) = silent.silence else { return false };
    let is_replaced = id.as_deref().is_some_and(looks_generated)
        && silent.name == live.name
        && live.first_heartbeat_at.is_some_and(|at| !silence.since.has_reached(at));
    now.since(silence.since) >= if is_replaced { keep } else { keep.max(GONE_AFTER) }
}

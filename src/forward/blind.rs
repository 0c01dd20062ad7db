//! Treats a blind watcher, which sees no meta group peer, as if it weren't running.
//!
//! Suppose that a watcher loses its permission to poll the servers. It still publishes heartbeats but cannot
//! detect a fault, so nobody would be paged although the system is unmonitored. Such heartbeats therefore
//! resolve nothing, and a minute of them fires `MetawatchQuiet`.

use std::time::Duration;

use super::silence_cause::SilenceCause;
use super::systems::state::Blindness;
use super::systems::{SystemKey, Systems};
use crate::base::stamp::Stamp;
use crate::message::{BLIND_MAX, Heartbeat};

/// Handles a heartbeat from a blind watcher, which sees no meta group peer. Returns false for any other
/// heartbeat. If servers respond and their system has never had a meta group, there are no peers to see,
/// so the watcher doesn't count as blind.
pub(super) fn handle_if_blind(heartbeat: &Heartbeat, systems: &mut Systems, now: Stamp) -> bool {
    if !heartbeat.is_blind() {
        return false;
    }
    let (cause, mut unseen) = (SilenceCause::of_blind(heartbeat), systems_watched_by(heartbeat, systems));
    if unseen.is_empty() && (cause != SilenceCause::NoPeers || !heartbeat.groups.is_empty()) {
        systems.learn_name(heartbeat);
        unseen.push(heartbeat.system.clone());
    }
    let interval = Duration::from_millis(heartbeat.interval_ms);
    for id in &unseen {
        let system = systems.entry(id);
        let first = Blindness { cause, since: now, until: now };
        let blindness = system.blindness.get_or_insert(first);
        blindness.until = now.plus(BLIND_MAX.saturating_add(interval));
        // Once `MetawatchQuiet` is open, don't change its cause, because every change sends another
        // notification. The exception is a change to or from rejected credentials. Otherwise, the alert
        // could still blame the credentials after the servers have gone down.
        if cause.rejection() != blindness.cause.rejection() {
            (blindness.cause, blindness.since) = (cause, now);
        }
        system.evidence.get_or_insert_default().invalidate();
        if system.silence.is_none() {
            blindness.cause = cause;
            systems.incidents.blind_heartbeat(id, interval, systems.uptime(now));
        }
    }
    !unseen.is_empty()
}

/// Returns the systems that this heartbeat's watcher may be monitoring, among those known to have a meta
/// group. A watcher that has lost its state file sends no system ID until it reaches the servers, so it
/// may belong to any system.
fn systems_watched_by(heartbeat: &Heartbeat, systems: &Systems) -> Vec<SystemKey> {
    let is_new = !systems.incidents.follows(&heartbeat.system);
    let is_other_id = |id: &SystemKey| {
        let may_be_same =
            heartbeat.system.is_none() || id.as_ref().is_some_and(|id| heartbeat.system_aliases.contains(id));
        is_new && may_be_same && (systems.incidents.follows(id) || systems.is_silent(id))
    };
    let ids = systems.iter().filter(|(_, system)| system.had_meta_group()).map(|(id, _)| id);
    ids.filter(|id| **id == heartbeat.system || is_other_id(id)).cloned().collect()
}

//! What the forwarder remembers about one system.

use std::collections::BTreeSet;

use super::evidence::LastHeartbeat;
use crate::base::stamp::Stamp;
use crate::forward::ALERTS_MAX;
use crate::forward::notification::Notification;
use crate::forward::silence_cause::SilenceCause;

#[derive(Clone, Debug, Default)]
pub(in crate::forward) struct SystemState {
    /// The system's display name; `None` until a heartbeat has shown a meta group.
    pub(in crate::forward) name: Option<String>,
    /// The removed servers in the last heartbeat, which `MetawatchQuiet` warns against starting.
    pub(in crate::forward) removed: Vec<String>,
    /// The timestamp of the last heartbeat, in milliseconds since 1970. It is part of the idempotency key of
    /// `MetawatchQuiet`, so that all forwarders use the same key and a webhook pages only once.
    pub(in crate::forward) last_heartbeat_ms: Option<i64>,
    /// The system's latest heartbeat, which must confirm a resolution before it is sent. `None` if no
    /// heartbeat is expected, in which case resolutions are sent unchecked.
    pub(in crate::forward) evidence: Option<LastHeartbeat>,
    /// Set while `MetawatchQuiet` is open for this system.
    pub(in crate::forward) silence: Option<Silence>,
    pub(in crate::forward) blindness: Option<Blindness>,
    /// When the system's first heartbeat arrived; `None` if that was before our restart.
    pub(in crate::forward) first_heartbeat_at: Option<Stamp>,
    /// Whether open alerts were restored for this system, but the system isn't known to have a running
    /// watcher.
    pub(in crate::forward) is_unmonitored: bool,
    /// Incidents that resolved before this time are not replayed from history. In nanoseconds since 1970,
    /// by the watchers' clock.
    pub(in crate::forward) history_known_until: Option<i64>,
    pub(in crate::forward) orphans: OrphanedPages,
}

impl SystemState {
    pub(in crate::forward) fn had_meta_group(&self) -> bool {
        self.name.is_some()
    }
}

/// The open `MetawatchQuiet` alert of a system.
#[derive(Clone, Copy, Debug)]
pub(in crate::forward) struct Silence {
    /// When the last heartbeat arrived.
    pub(in crate::forward) since: Stamp,
    /// Whether the alert was restored from the state file, rather than opened by this process.
    pub(in crate::forward) is_restored: bool,
    /// The cause that the alert's summary currently gives.
    pub(in crate::forward) cause: SilenceCause,
    /// When the alert was last sent or re-triggered.
    pub(in crate::forward) posted_at: Stamp,
}

/// A period in which heartbeats arrive, but their watcher sees no meta group peer (it is "blind").
#[derive(Clone, Copy, Debug)]
pub(in crate::forward) struct Blindness {
    pub(in crate::forward) cause: SilenceCause,
    /// When the first heartbeat from the blind watcher arrived.
    pub(in crate::forward) since: Stamp,
    /// When the blind watcher counts as stopped, unless it sends another heartbeat.
    pub(in crate::forward) until: Stamp,
}

/// Tracks pages that another forwarder may have left open, to resolve them once the system's groups are
/// healthy.
#[derive(Clone, Debug, Default)]
pub(in crate::forward) struct OrphanedPages {
    /// Whether the system has had an outage since our start.
    pub(in crate::forward) had_outage: bool,
    /// The groups for which we have already resolved other forwarders' pages since their last outage.
    pub(in crate::forward) swept: BTreeSet<String>,
    /// The resolutions that another forwarder may have missed.
    pub(in crate::forward) resolutions: Vec<Notification>,
}

impl OrphanedPages {
    /// Records an outage of a meta group, or of the whole system if `group` is `None`, so that other
    /// forwarders' pages are resolved after the recovery.
    pub(in crate::forward) fn record_outage(&mut self, group: Option<&str>) {
        self.had_outage = true;
        self.swept.retain(|swept| group.is_some_and(|group| group != swept));
    }

    /// Remembers the resolution of a page that another forwarder may have open. It is posted once the page's
    /// meta group is healthy.
    pub(in crate::forward) fn record_resolution(&mut self, resolution: Notification) {
        self.record_outage(resolution.identity.group.as_deref());
        self.resolutions.retain(|known| known.incident != resolution.incident);
        if self.resolutions.len() < ALERTS_MAX {
            self.resolutions.push(resolution);
        }
    }
}

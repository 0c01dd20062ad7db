//! The recent events and cumulative epoch counters that the status includes.

use std::collections::VecDeque;

use serde::Serialize;

use crate::message::{Event, Reason, Severity, State};
use crate::observe::epoch::Counts;
use crate::observe::view::EpochFacts;

/// How many events are remembered.
pub const RECENT_MAX: usize = 30;

/// A recent event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RecentEvent {
    /// The time of the event. RFC 3339, UTC.
    pub at: String,
    /// The code of the check.
    pub check: String,
    /// The name of the group.
    pub group: String,
    /// The name of the peer; `_` for a whole group.
    pub name: String,
    /// The state of the incident after this event.
    pub state: State,
    /// The reason for the event.
    pub reason: Reason,
    /// The severity of the event.
    pub severity: Severity,
    /// The id of the incident.
    pub incident: String,
    /// The number of the event within the incident.
    pub seq: u64,
    /// A human-readable one-line summary.
    pub summary: String,
}

/// A watcher's most recent events, up to [`RECENT_MAX`].
#[derive(Clone, Debug, Default)]
pub struct RecentEvents {
    events: VecDeque<RecentEvent>,
}

impl RecentEvents {
    /// Adds a new event.
    pub fn take(&mut self, event: &Event) {
        let peer = event.peer.as_ref();
        self.events.truncate(RECENT_MAX - 1);
        self.events.push_front(RecentEvent {
            at: event.timestamp.clone(),
            check: event.check.clone(),
            group: event.group.name.clone(),
            name: peer.map_or("_", |peer| peer.name.as_deref().unwrap_or(&peer.id)).to_owned(),
            state: event.state,
            reason: event.reason,
            severity: event.severity,
            incident: event.incident.clone(),
            seq: event.seq,
            summary: event.summary.clone(),
        });
    }

    /// Returns a copy with only the events of the `wanted` groups.
    #[must_use]
    pub fn of_groups(&self, wanted: impl Fn(&str) -> bool) -> Self {
        Self { events: self.events.iter().filter(|event| wanted(&event.group)).cloned().collect() }
    }

    /// Returns the events, the newest first.
    pub fn iter(&self) -> impl Iterator<Item = &RecentEvent> {
        self.events.iter()
    }
}

/// The counts of epochs (polls) and server replies since the watcher started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Totals {
    /// The total number of epochs.
    pub epochs: u64,
    /// Epochs that yielded no information about the system.
    pub blind_epochs: u64,
    /// Epochs that finished normally with usable data, even if some servers did not respond.
    pub complete_epochs: u64,
    /// Replies that were used.
    pub replies: u64,
    /// Replies that arrived after their poll had ended.
    pub late: u64,
    /// Replies that could not be read.
    pub rejected: u64,
    /// Replies that arrived twice.
    pub duplicate: u64,
    /// Replies that contradict another reply from the same server.
    pub conflicting: u64,
    /// Messages that were not requested.
    pub unexpected: u64,
    /// Replies and server events that were dropped because a limit was exceeded.
    pub dropped: u64,
}

impl Totals {
    /// Adds an epoch's counts to the totals.
    pub fn take(&mut self, epoch: &EpochFacts) {
        let Counts { rejected, late, duplicate, conflicting, unexpected, dropped, announcements_dropped } =
            epoch.counts;
        self.epochs += 1;
        self.blind_epochs += u64::from(!epoch.informative);
        self.complete_epochs += u64::from(epoch.is_complete());
        self.replies += epoch.heard as u64;
        self.late += late;
        self.rejected += rejected;
        self.duplicate += duplicate;
        self.conflicting += conflicting;
        self.unexpected += unexpected;
        self.dropped += dropped + announcements_dropped;
    }
}

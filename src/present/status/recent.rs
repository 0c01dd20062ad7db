//! The recent events and cumulative epoch counters that the status includes.

use std::collections::VecDeque;

use schemars::JsonSchema;
use serde::Serialize;

use crate::message::{ActiveAlert, Event, Reason, Severity, State};
use crate::observe::epoch::Counts;
use crate::observe::view::EpochFacts;
use crate::present::assessment::Status;

/// How many events are remembered.
pub(crate) const RECENT_MAX: usize = 30;

/// A recent event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct RecentEvent {
    /// The time of the event. RFC 3339, UTC.
    pub(crate) at: String,
    /// The code of the check.
    pub(crate) check: String,
    /// The name of the meta group.
    pub(crate) group: String,
    /// The name of the peer; `_` for a whole group.
    pub(crate) name: String,
    /// The state of the incident after this event.
    pub(crate) state: State,
    /// Why the event was sent.
    pub(crate) reason: Reason,
    /// The severity of the alert.
    pub(crate) severity: Severity,
    /// The status to show for the event. A resolution is `WARNING` if messages are lost or a server is removed.
    pub(crate) status: Status,
    /// The ID of the incident.
    pub(crate) incident: String,
    /// The number of the event within the incident.
    pub(crate) seq: u64,
    /// What happened, on one line.
    pub(crate) summary: String,
}

/// A watcher's most recent events, up to [`RECENT_MAX`], the newest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentEvents(pub(super) VecDeque<RecentEvent>);

impl RecentEvents {
    pub(crate) fn take(&mut self, event: &Event) {
        let ActiveAlert { check, group, name, state, severity, incident, seq, .. } =
            ActiveAlert::reported_by(event);
        let (at, summary) = (event.timestamp.clone(), event.summary.clone());
        let (reason, status) = (event.reason, Status::of_event(event));
        let recent =
            RecentEvent { at, check, group, name, state, reason, severity, status, incident, seq, summary };
        self.0.truncate(RECENT_MAX - 1);
        self.0.push_front(recent);
    }
}

/// The counts of epochs (polls) and server replies since the watcher started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Totals {
    /// All polls.
    pub(crate) epochs: u64,
    /// Polls that yielded no information about the system.
    pub(crate) blind_epochs: u64,
    /// Polls that finished normally with usable data, even if some servers did not respond.
    pub(crate) complete_epochs: u64,
    /// Replies that were used.
    pub(crate) replies: u64,
    /// Replies that arrived after their poll had ended.
    pub(crate) late: u64,
    /// Replies that could not be read.
    pub(crate) rejected: u64,
    /// Replies that arrived twice.
    pub(crate) duplicate: u64,
    /// Replies that contradict another reply from the same server.
    pub(crate) conflicting: u64,
    /// Messages that were not requested.
    pub(crate) unexpected: u64,
    /// Replies and server events that were dropped because a limit was exceeded.
    pub(crate) dropped: u64,
}

impl Totals {
    pub(crate) fn take(&mut self, epoch: &EpochFacts) {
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

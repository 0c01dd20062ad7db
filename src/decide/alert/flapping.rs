//! Delays the resolution of a flapping alert.
//!
//! A network link that fails every 20 seconds would page at every failure. So an alert that pages for the
//! second time in one incident stays open until its peer or group has been healthy for a while.
//!
//! The delay doesn't apply after a restart, because restarting is how faults are repaired, and META_103
//! covers repeated crashes.

use std::time::Duration;

use super::{Alert, AlertTable, Identity};
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::decide::check::Finding;
use crate::message::{CauseKind, Severity};
use crate::observe::view::{GroupView, History};

/// How long the peer or group of a flapping alert must stay healthy before the alert resolves.
const HEALTHY_MIN: Duration = Duration::from_secs(30);

impl Alert {
    /// Whether the alert pages separately: it is critical, and is not covered by the page for a lost quorum.
    /// For a resolved alert, whether it did so while it was open.
    pub(super) fn has_own_page(&self) -> bool {
        self.severity() == Severity::Critical && self.quorum_incident().is_none()
    }

    /// Returns the time at which the peer or group became healthy, if the resolution was delayed because of
    /// flapping.
    pub(crate) fn settled_since(&self) -> Option<Stamp> {
        self.healthy_since.filter(|_| !self.is_open() && self.has_settled(self.last_event_at))
    }

    /// Returns since when a flapping peer has been healthy, so that a takeover doesn't delay the resolution. A
    /// lost quorum's timer starts again instead, because its page may be the only one for an offline peer.
    pub(super) fn timer_to_hand_over(&self) -> Option<Stamp> {
        self.healthy_since.filter(|_| self.has_paged_before && self.is_open() && self.identity.peer.is_some())
    }

    pub(super) fn has_settled(&self, now: Stamp) -> bool {
        self.healthy_since.is_some_and(|since| now.since(since) >= HEALTHY_MIN)
    }
}

impl AlertTable {
    /// Whether the alert of this finding is flapping, so that its resolution must wait for [`HEALTHY_MIN`].
    pub(crate) fn is_flapping(&self, finding: &Finding, group: &GroupView, history: &History) -> bool {
        let Some(alert) = self.get(&Identity::of(finding)) else { return false };
        let was_stopped = alert.announced_causes.iter().any(|(_, cause)| *cause == Some(CauseKind::Stopping));
        let mut peers = group.peers_among(finding.peer).iter();
        matches!(finding.check, code::META_001 | code::META_006)
            && alert.has_paged_before
            && alert.has_own_page()
            && !was_stopped
            && !peers.any(|peer| history.restarted_at(group, peer.id) >= Some(alert.since))
    }
}

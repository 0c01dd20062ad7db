//! A link that comes and goes would page at each cut. So an alert that pages for the second time in its incident stays
//! open until its subject has been well for a while.
//!
//! A server that was restarted does not wait. That is how faults are repaired, and repeated crashes are a crash loop.

use std::time::Duration;

use super::{Alert, AlertTable, Identity};
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::decide::check::{CauseKind, Finding, Severity};
use crate::observe::view::{GroupView, History};

/// How long the subject must be well. Every page should end within a minute, also if a takeover starts this again.
const HEALTHY_MIN: Duration = Duration::from_secs(30);

impl Alert {
    /// Whether it pages by itself, or did until it was resolved.
    pub(super) fn has_own_page(&self) -> bool {
        self.severity() == Severity::Critical && self.quorum_incident().is_none()
    }

    /// Returns since when its subject was well, if it was resolved only after that had lasted.
    pub(crate) fn settled_since(&self) -> Option<Stamp> {
        self.healthy_since.filter(|_| !self.is_open() && self.has_settled(self.last_event_at))
    }

    pub(super) fn has_settled(&self, now: Stamp) -> bool {
        self.healthy_since.is_some_and(|since| now.since(since) >= HEALTHY_MIN)
    }
}

impl AlertTable {
    /// Whether the alert about this finding must wait until its subject has settled.
    pub(crate) fn is_flapping(&self, finding: &Finding, group: &GroupView, history: &History) -> bool {
        let Some(alert) = self.get(&Identity::of(finding)) else { return false };
        let was_stopped = alert.announced_causes.iter().any(|(_, cause)| *cause == Some(CauseKind::Stopping));
        let mut peers = group.peers.iter().filter(|peer| finding.peer.is_none_or(|id| id == peer.id));
        matches!(finding.check, code::META_001 | code::META_006)
            && alert.has_paged_before
            && alert.has_own_page()
            && !was_stopped
            && !peers.any(|peer| history.restarted_at(group, peer.id) >= Some(alert.since))
    }
}

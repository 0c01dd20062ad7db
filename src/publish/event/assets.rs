//! Adds to an event what the inventory knows: the impact and the catch-up.

use super::Outgoing;
use crate::alert::{Reason, Transition};
use crate::decide::impact::{AssetReports, CatchUp, carries_impact};

impl Outgoing {
    /// Completes the event of this transition.
    pub(super) fn with_assets(
        self,
        Transition { alert, reason, .. }: &Transition,
        reports: &AssetReports,
    ) -> Self {
        let identity = &alert.identity;
        // After a removal the servers place the assets anew, so the inventory is outdated.
        let applies = carries_impact(identity.check) && *reason != Reason::Removed;
        let Some(report) = reports.get(&identity.group).filter(|_| applies) else { return self };
        let mut details = self.details();
        let Self { subject, mut event, .. } = self;
        details.impact = Some(report.impact.clone());
        // A suspicion does not claim an outage.
        let mut words = report.impact.words().filter(|_| alert.is_open() && alert.fired);
        if let Some(peer) = identity.peer.filter(|_| *reason == Reason::Recovered) {
            let pending = report.catch_up.get(&peer).cloned();
            words = pending.as_ref().map(CatchUp::words);
            let name = event.peer.as_ref().and_then(|peer| peer.name.clone());
            details.catch_up = pending.or_else(|| name.map(CatchUp::done));
        }
        if let Some(words) = words {
            event.summary = format!("{}; {words}", event.summary);
        }
        Self::new(subject, event, details)
    }
}

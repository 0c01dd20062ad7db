//! Pages again when an outage grows behind an open page.
//!
//! A write error pages although its streams keep their quorum. Once that page is acknowledged, an update would wake
//! nobody when a second error takes those streams down, so the alert continues as a new incident.

use std::time::Duration;

use super::Alert;
use super::life::incident_id;
use crate::base::stamp::Stamp;
use crate::decide::check::Finding;
use crate::message::Severity;

/// Once an outage has paged, a larger one pages only if the outage hadn't changed for this long. A full disk stops
/// its streams one by one, as each is written to.
const QUIET_MIN: Duration = Duration::from_mins(1);
/// An outage that never stops changing pages this long after it first outgrew the last page.
const DELAY_MAX: Duration = Duration::from_mins(5);
/// An outage that has stayed below its peak for this long pages when it grows again. A stream that flaps faster doesn't.
const PEAK_FORGOTTEN_AFTER: Duration = Duration::from_mins(5);

impl Alert {
    /// Starts a new incident if the outage is larger than any that has paged, so that a flapping stream pages once.
    /// Returns whether it did.
    pub(super) fn escalate(&mut self, result: &Finding, now: Stamp) -> bool {
        let Some(outage) = result.problem.outage else { return false };
        let (before, since) = self.last_outage.unwrap_or((outage, self.last_event_at));
        self.last_outage = Some((outage, if outage == before { since } else { now }));
        let has_paged = self.is_open() && self.severity() == Severity::Critical;
        let Some(paged) = self.paged_outage.filter(|_| has_paged) else {
            (self.paged_outage, self.outgrown_at) = (Some(outage), None);
            return false;
        };
        if outage == before && outage < paged && now.since(since) >= PEAK_FORGOTTEN_AFTER {
            self.paged_outage = Some(outage);
        }
        if outage <= paged {
            return false;
        }
        let outgrown_at = *self.outgrown_at.get_or_insert(now);
        if paged > 0 && now.since(since) < QUIET_MIN && now.since(outgrown_at) < DELAY_MAX {
            return false;
        }
        self.outgrown_at = None;
        let earlier = std::mem::replace(&mut self.incident, incident_id(&self.identity, now));
        self.record_merged(earlier);
        // Alertmanager knows no incidents, and tells the two pages apart by their `flaps` label.
        (self.sequence, self.flaps, self.paged_outage) = (0, self.flaps.saturating_add(1), Some(outage));
        self.announced_causes.clear();
        true
    }
}

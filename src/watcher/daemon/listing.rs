//! Adds each critical alert's summary to the heartbeat, so that a pager can work without events.

use std::collections::BTreeMap;

use crate::decide::alert::{Alert, AlertTable};
use crate::decide::check::{Severity, Verdict};
use crate::pipeline::{Pipeline, Step};
use crate::publish::event::LIST_MAX;
use crate::publish::event::heartbeat::{EntryDetails, ListDetails, worst_first};

/// The critical alerts' summaries in the last heartbeat, by incident ID, each with the alert's `seq` at that
/// time.
#[derive(Clone, Debug, Default)]
pub(super) struct ListedSummaries(BTreeMap<String, (u64, String)>);

impl ListedSummaries {
    /// Returns the extra JSON fields, such as the summary, for each critical alert in the heartbeat of
    /// `step`.
    pub(super) fn details(&mut self, pipeline: &Pipeline, step: &Step) -> ListDetails {
        let mut before = std::mem::take(&mut self.0);
        let mut details = ListDetails::default();
        for alert in listed_as_critical(pipeline.alert_table()) {
            // An alert stays open through polls that do not show its fault, such as the first healthy one. A
            // summary built from such a poll would omit the cause, or say "s3 is offline. 3 of 3 peers
            // online", so keep the previous summary until the alert's next event.
            let kept = before
                .remove(&alert.incident)
                .filter(|(seq, _)| *seq == alert.sequence && alert.verdict != Verdict::Fault);
            let summary = kept.map(|(_, summary)| summary).or_else(|| pipeline.summary_of(alert, step));
            self.0.extend(summary.clone().map(|summary| (alert.incident.clone(), (alert.sequence, summary))));
            let quorum_incident = alert.quorum_incident().map(str::to_owned);
            let flaps = (alert.flaps > 0).then_some(alert.flaps);
            details.entries.insert(alert.incident.clone(), EntryDetails { summary, quorum_incident, flaps });
        }
        details
    }
}

fn listed_as_critical(alerts: &AlertTable) -> impl Iterator<Item = &Alert> {
    worst_first(alerts).into_iter().take(LIST_MAX).filter(|alert| alert.severity() == Severity::Critical)
}

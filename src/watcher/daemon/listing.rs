//! Adds each critical alert's summary to the heartbeat, so that a pager can work without events.

use std::collections::BTreeMap;

use crate::decide::check::Verdict;
use crate::message::{ActiveAlert, Severity};
use crate::pipeline::{Pipeline, Step};
use crate::publish::event::heartbeat::worst_first;

/// The critical alerts' summaries in the last heartbeat, by incident ID, each with the alert's `seq` at that
/// time.
#[derive(Clone, Debug, Default)]
pub(super) struct ListedSummaries(BTreeMap<String, (u64, String)>);

impl ListedSummaries {
    /// Adds what a page needs, such as the summary, to each critical alert in the `active` list of the heartbeat
    /// of `step`.
    pub(super) fn complete(&mut self, active: &mut [ActiveAlert], pipeline: &Pipeline, step: &Step) {
        let mut before = std::mem::take(&mut self.0);
        let listed = active.iter_mut().zip(worst_first(pipeline.alert_table()));
        for (entry, alert) in listed.filter(|(_, alert)| alert.severity() == Severity::Critical) {
            // An alert stays open through polls that do not show its fault, such as the first healthy one. A
            // summary built from such a poll would omit the cause, or say "s3 is offline. 3 of 3 peers
            // online", so keep the previous summary until the alert's next event.
            let kept = before
                .remove(&alert.incident)
                .filter(|(seq, _)| *seq == alert.sequence && alert.verdict != Verdict::Fault);
            let summary = kept.map(|(_, summary)| summary).or_else(|| pipeline.summary_of(alert, step));
            self.0.extend(summary.clone().map(|summary| (alert.incident.clone(), (alert.sequence, summary))));
            entry.summary = summary;
            entry.quorum_incident = alert.quorum_incident().map(str::to_owned);
            entry.flaps = (alert.flaps > 0).then_some(alert.flaps);
        }
    }
}

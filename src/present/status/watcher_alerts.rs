//! Merges a running watcher's open alerts into the status of `view --watch`.

use std::cmp::Reverse;

use super::build::with_more_incidents;
use super::{IncidentStatus, SystemStatus};
use crate::base::name::printable;
use crate::base::rules::Rules;
use crate::decide::check;
use crate::decide::open_alert::OpenAlert;
use crate::message::ActiveAlert;
use crate::present::assessment::{Assessment, Status};
use crate::present::report::{FindingReport, open_alerts};

impl SystemStatus {
    /// Adds the running watcher's alerts about faults that our own polls didn't find, as `metawatch check`
    /// does. `alerts` must be sorted worst first.
    pub(crate) fn add_alerts(
        &mut self,
        alerts: &[OpenAlert],
        assessment: &Assessment<'_>,
        rules: &Rules,
        connection_flags: &str,
    ) {
        let mut title = None;
        for alert in alerts {
            let Some(finding) = open_alerts::finding(alert, assessment, rules) else { continue };
            let status = finding.status();
            self.status = self.status.max(status);
            if let Some(group) = self.groups.iter_mut().find(|it| it.group == alert.group) {
                self.counts.groups_not_ok += u64::from(group.status == Status::Ok);
                group.status = group.status.max(status);
            }
            let before = self.incidents.len();
            self.incidents.retain(|IncidentStatus { incident: own, .. }| {
                (&own.check, &own.group, &own.peer) != (&alert.check, &alert.group, &alert.peer)
            });
            self.counts.incidents += u64::from(self.incidents.len() == before);
            let is_as_bad =
                |it: &&IncidentStatus| Status::of_incident(it.incident.state, it.incident.severity) >= status;
            let place = self.incidents.iter().take_while(is_as_bad).count();
            if place == 0 {
                title =
                    Some(printable(alert.explanation.page.as_ref().unwrap_or(&finding.summary)).into_owned());
            }
            self.incidents.insert(place, incident(alert, finding, connection_flags));
        }
        self.groups.sort_by_key(|group| Reverse(group.status));
        if let Some(title) = title {
            self.summary = with_more_incidents(title, self);
        }
    }
}

fn incident(alert: &OpenAlert, finding: FindingReport, connection_flags: &str) -> IncidentStatus {
    let OpenAlert { check, group, peer, name, state, severity, since, incident, seq, .. } = alert.clone();
    IncidentStatus {
        incident: ActiveAlert {
            check,
            group,
            peer,
            name,
            state,
            severity,
            incident,
            seq,
            since,
            summary: None,
            quorum_incident: None,
            flaps: None,
        },
        title: check::by_code(finding.check).map_or(finding.check, |check| check.title).to_owned(),
        summary: finding.summary,
        verdict: Some(finding.verdict),
        basis: finding.basis,
        cause: finding.cause,
        evidence: None,
        diagnosis: finding.diagnosis,
        advice: finding.advice.into_iter().map(|advice| advice.with_login(connection_flags)).collect(),
        flaps: 0,
    }
}

//! The result of `metawatch check`: an overall verdict with its reasons, which every output format renders.

pub(crate) mod exposition;
mod finding;
pub(crate) mod json;
pub(crate) mod lines;
pub(crate) mod nagios;
pub(crate) mod numbers;
pub(crate) mod open_alerts;
pub(crate) mod prometheus;
pub(crate) mod selection;
mod summary;
pub(crate) mod text;
pub(crate) mod words;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Serialize;

use super::assessment::Status;
use super::assessment::{Assessment, reasons};
use super::assets::AssetOverview;
use super::text::style;
use crate::base::code;
use crate::decide::advice::note_without_a_group;
use crate::message::EventEpoch;
use crate::observe::view::EpochFacts;
pub(crate) use finding::FindingReport;
pub(crate) use numbers::GroupNumbers;

/// How many findings are printed with details.
const FINDINGS_MAX: usize = 20;

/// The result of `check`.
// This is also the input to its other output formats.
#[derive(Clone, Copy, Serialize, JsonSchema)]
pub(crate) struct Report<'a> {
    #[serde(flatten)]
    pub(crate) check: &'a CheckReport,
    #[serde(flatten)]
    pub(crate) assets: &'a AssetOverview,
}

/// The overall verdict, with its findings and statistics.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct CheckReport {
    /// The overall status, which is never `OK` without evidence.
    pub(crate) status: Status,
    /// The exit code of `metawatch check` for this status.
    pub(crate) code: u8,
    /// The status in one line of text.
    pub(crate) summary: String,
    /// Why the verdict is unknown, or unknown for some peers or groups; otherwise empty.
    pub(crate) unknown: Vec<String>,
    /// The findings, the worst first.
    pub(crate) findings: Vec<FindingReport>,
    /// The statistics of each meta group.
    pub(crate) groups: Vec<GroupNumbers>,
    /// Problems of the system that concern no particular peer, such as two servers with the same name.
    pub(crate) warnings: Vec<String>,
    /// Informational remarks, which don't affect the status.
    pub(crate) notes: Vec<String>,
    /// The statistics of the last poll of the servers; `null` if there was none.
    pub(crate) epoch: Option<EventEpoch>,
    /// How many times the servers were polled.
    pub(crate) epochs: u64,
    /// The same poll with its exact times, for the metrics.
    #[serde(skip)]
    pub(crate) facts: Option<EpochFacts>,
}

impl CheckReport {
    /// Creates a report with all findings of the last epoch. `epochs` is the number of epochs evaluated.
    pub(crate) fn full(assessment: &Assessment<'_>, epochs: u64) -> Self {
        Self::from_status(Status::Ok, assessment, epochs)
    }

    /// Creates a report that omits both the healthy findings and [`GroupNumbers::checks`]. For a large system, those
    /// two make up most of a full report.
    pub(crate) fn brief(assessment: &Assessment<'_>, epochs: u64) -> Self {
        Self::from_status(Status::Unknown, assessment, epochs)
    }

    /// Creates a report with the findings whose status is `min_status` or worse.
    pub(super) fn from_status(min_status: Status, assessment: &Assessment<'_>, epochs: u64) -> Self {
        let Assessment { step, status, .. } = *assessment;
        let view = &step.view;
        let own = own_findings(assessment, min_status);
        let (own_summary, numbers) = summary::of_system(assessment, assessment.own_status, &own, &[]);
        let findings = with_missed(own, assessment);
        let summary = match &assessment.missed[..] {
            [] => own_summary,
            missed => summary::of_system(assessment, status, &findings, missed).0,
        };
        let checks = if min_status == Status::Ok { &step.checks[..] } else { &[] };
        let unconfirmed = assessment.incidents.iter().filter(|alert| assessment.of_alert(alert).is_none());
        let last_known_state = unconfirmed.take(FINDINGS_MAX).map(|alert| reasons::last_known_state(alert));
        Self {
            status,
            code: status.code(),
            summary,
            unknown: assessment.unknown.iter().cloned().chain(last_known_state).collect(),
            findings,
            groups: assessment
                .groups
                .iter()
                .map(|group| GroupNumbers::new(group, assessment, checks))
                .collect(),
            warnings: view.warnings().cloned().collect(),
            notes: note_without_a_group(view)
                .into_iter()
                .chain(view.notes().cloned())
                .chain(numbers)
                .collect(),
            epoch: Some(step.heartbeat.epoch.clone()),
            epochs,
            facts: Some(view.epoch.clone()),
        }
    }

    /// Creates an UNKNOWN report for a check that failed before it could poll the servers.
    pub(crate) fn failed(message: &str) -> Self {
        Self {
            status: Status::Unknown,
            code: Status::Unknown.code(),
            summary: message.to_owned(),
            unknown: vec![message.to_owned()],
            ..Self::default()
        }
    }

    /// Adds this invocation's connection flags to the suggested commands: `login` for the `nats` CLI, and `own`
    /// for `metawatch`.
    #[must_use]
    pub(crate) fn with_flags(mut self, login: &str, own: &str) -> Self {
        for advice in self.findings.iter_mut().flat_map(|finding| &mut finding.advice) {
            *advice = advice.clone().with_login(login);
            advice.add_own_flags(own);
        }
        self
    }

    /// Returns the reasons for an unknown verdict, omitting any reason that the summary already states.
    pub(crate) fn other_reasons(&self) -> impl Iterator<Item = &String> {
        self.unknown.iter().filter(|reason| **reason != self.summary)
    }

    /// Returns the findings that report a problem.
    pub(crate) fn bad(&self) -> impl Iterator<Item = &FindingReport> {
        self.findings.iter().filter(|finding| finding.is_bad())
    }

    /// Whether a watcher reports a problem in a meta group that this command couldn't reach.
    pub(super) fn has_unreachable_group(&self) -> bool {
        let groups: BTreeSet<&str> = self.groups.iter().map(|group| group.numbers.name.as_str()).collect();
        self.bad().any(|finding| !groups.contains(finding.group.as_str()))
    }

    /// Whether to print how many servers responded. The count is omitted where it would mislead: "1 of 1" for
    /// a saved reply that lists three peers, or "3 of 3" while a whole site is unreachable.
    pub(super) fn counts_all_servers(&self) -> bool {
        let peers = self.groups.iter().filter_map(|group| group.numbers.size).fold(0, u64::saturating_add);
        self.epoch.as_ref().is_some_and(|epoch| {
            epoch.heard < epoch.expected
                || (epoch.heard > 1 && epoch.heard >= peers && !self.has_unreachable_group())
        })
    }

    /// Keeps only the findings and groups that have a problem or are unknown.
    #[must_use]
    pub(crate) fn only_problems(mut self) -> Self {
        self.findings.retain(|finding| finding.status() != Status::Ok);
        let groups: BTreeSet<&str> = self.findings.iter().map(|finding| finding.group.as_str()).collect();
        self.groups.retain(|group| groups.contains(group.numbers.name.as_str()));
        self
    }
}

/// Returns the findings whose status is `min_status` or worse, the worst first.
fn own_findings(assessment: &Assessment<'_>, min_status: Status) -> Vec<FindingReport> {
    let mut findings = Vec::new();
    for group in assessment.ranked().into_iter().filter(|group| group.status >= min_status) {
        let mut own: Vec<_> =
            group.assessed_findings().filter(|assessed| assessed.status >= min_status).collect();
        // List a lost quorum before the missing peers, because a long list of findings is truncated.
        own.sort_by_cached_key(|assessed| {
            let name = assessed.finding.peer.map(|id| group.view.label_of(id));
            (!assessed.is_about_the_group(), name.is_none(), name)
        });
        findings.extend(own.into_iter().map(|assessed| FindingReport::new(assessed, group, assessment)));
    }
    findings.sort_by_key(|finding| Reverse(finding.status()));
    findings
}

/// Returns `findings` with the missed alerts in place of those about the same subjects.
fn with_missed(mut findings: Vec<FindingReport>, assessment: &Assessment<'_>) -> Vec<FindingReport> {
    findings.retain(|own| {
        let peer = own.peer.as_ref().map(|peer| peer.id.as_str());
        !assessment.missed.iter().any(|missed| missed.alert.has_subject(own.check, &own.group, peer))
    });
    // An unreachable site (META_101) is listed before other findings with the same status.
    let rank = |it: &FindingReport| (it.status(), it.check == code::META_101);
    for finding in assessment.missed.iter().map(|missed| FindingReport::of_missed(missed, assessment)) {
        let place = findings.iter().take_while(|own| rank(own) >= rank(&finding)).count();
        findings.insert(place, finding);
    }
    findings
}

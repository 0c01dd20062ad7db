//! Turns a finding into the summary and advice that reports display.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Serialize;

use super::numbers::PeerNumbers;
use crate::base::code;
use crate::decide::advice;
use crate::decide::check::{self, Finding, Subject, Verdict};
use crate::message::{Advice, Cause, CauseKind, Diagnosis, Grounds, Measure, Severity, State};
use crate::observe::view::{GroupView, PeerView};
use crate::present::assessment::{
    AssessedFinding, Assessment, GroupAssessment, MissedAlert, Status, reasons,
};
use crate::publish::event;

/// A finding, with its human-readable summary and advice.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct FindingReport {
    /// The code of the check.
    pub(crate) check: &'static str,
    /// The name of the meta group.
    pub(crate) group: String,
    /// The peer; `null` for a finding about the whole group.
    pub(crate) peer: Option<PeerNumbers>,
    /// The verdict. A confirmed or suspected fault remains in effect until there is evidence of recovery.
    pub(crate) verdict: Verdict,
    /// How severe the fault is.
    pub(crate) severity: Severity,
    /// The measured value that the finding is based on; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) measure: Option<Measure>,
    /// The state of the open alert, if the alert is more serious than the latest poll's verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) held: Option<State>,
    /// Whether the servers reported the fault, or metawatch observed it.
    pub(crate) basis: Option<Grounds>,
    /// The probable cause.
    pub(crate) cause: Option<Cause>,
    /// The results of the follow-up requests, such as `HEALTHZ`, that were sent to diagnose the fault.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) diagnosis: Vec<Diagnosis>,
    /// What to do next.
    pub(crate) advice: Vec<Advice>,
    /// What was found, on one line.
    pub(crate) summary: String,
}

impl FindingReport {
    pub(in crate::present) fn new<'a>(
        assessed: AssessedFinding<'a>,
        of_group: &GroupAssessment<'a>,
        assessment: &Assessment<'a>,
    ) -> Self {
        let AssessedFinding { finding, held, severity, .. } = assessed;
        let group = of_group.view;
        let diagnosis = assessed.alert.map(|alert| alert.diagnosis.clone()).unwrap_or_default();
        let peer = finding.peer.and_then(|id| group.peer(id));
        let subject = peer.map_or_else(|| format!("meta group {}", group.key), PeerView::label);
        let (summary, advice) = match event::describe_fault(finding, group, &diagnosis) {
            Some(own) => match assessment.step.explanations.of(finding) {
                Some(explanations) => {
                    (explanations.summary.clone().unwrap_or(own), explanations.advice.clone())
                }
                None => (own, advice::for_finding(finding, assessment.advice_context(of_group, assessed))),
            },
            None => (summary_without_fault(finding, group, peer, &subject, assessment), Vec::new()),
        };
        let summary = with_open_alert(summary, held, finding, group, &subject);
        Self {
            check: finding.check,
            group: group.key.as_str().to_owned(),
            peer: peer.map(|peer| PeerNumbers::new(group, peer, assessed)),
            verdict: assessed.verdict,
            severity,
            measure: finding.measure,
            held,
            basis: finding.problem.grounds,
            cause: finding.problem.cause.clone(),
            diagnosis,
            advice,
            summary,
        }
    }

    pub(super) fn of_missed(missed: &MissedAlert<'_>, assessment: &Assessment<'_>) -> Self {
        let MissedAlert { alert, check, own } = *missed;
        let group = assessment.group(&alert.group.as_str().into()).map(|group| group.view);
        let peer = group
            .zip(own)
            .and_then(|(group, own)| Some(PeerNumbers::new(group, group.peer(own.finding.peer?)?, own)));
        Self {
            check: check.code,
            group: alert.group.clone(),
            peer: peer.or_else(|| PeerNumbers::of_unlisted(alert, group)),
            verdict: Verdict::Fault,
            severity: alert.severity,
            measure: None,
            held: Some(State::Firing),
            basis: None,
            cause: alert.explanation.cause.clone(),
            diagnosis: Vec::new(),
            advice: alert.explanation.advice.clone(),
            summary: alert.summary(),
        }
    }

    pub(crate) fn status(&self) -> Status {
        Status::of_verdict(self.verdict, self.severity, self.held)
    }

    pub(super) fn is_lost_quorum(&self) -> bool {
        self.check == code::META_006 && self.verdict == Verdict::Fault
    }

    /// Whether this finding reports a write error or another broken replica in `group`.
    pub(in crate::present) fn reports_broken_replicas(&self, group: &str) -> bool {
        self.check == code::META_107 && self.group == group && self.is_bad()
    }

    /// Returns the groups for which these findings report a lost quorum.
    pub(super) fn lost_quorums(all: &[Self]) -> BTreeSet<&str> {
        all.iter().filter(|it| it.is_lost_quorum()).map(|it| it.group.as_str()).collect()
    }

    /// Whether this finding is about an unresponsive peer in one of the groups with a lost quorum (`lost`).
    /// The peer is then listed under the lost quorum. A peer that is still running is shown separately,
    /// because it needs different advice.
    pub(super) fn is_part_of_lost_quorum(&self, lost: &BTreeSet<&str>) -> bool {
        use CauseKind::{
            Crashed, CrashedOrUnreachable, DownBeforeTerm, FrozenOrPartitioned, Stopping, Unknown,
        };
        let is_silent = self.cause.as_ref().is_none_or(|cause| {
            [Crashed, CrashedOrUnreachable, DownBeforeTerm, FrozenOrPartitioned, Stopping, Unknown]
                .contains(&cause.kind)
        });
        self.check == code::META_001 && is_silent && lost.contains(self.group.as_str())
    }

    /// Whether the finding's status is WARNING or CRITICAL.
    pub(crate) fn is_bad(&self) -> bool {
        self.status() >= Status::Warning
    }
}

fn title(finding: &Finding) -> &'static str {
    check::by_code(finding.check).map_or("", |check| check.title)
}

/// Adds the state of an alert that is still open although this poll does not confirm it.
fn with_open_alert(
    summary: String,
    held: Option<State>,
    finding: &Finding,
    group: &GroupView,
    subject: &str,
) -> String {
    match held {
        Some(_) if finding.verdict.is_well() => {
            format!("{summary}, but its alert stays open until it is stable")
        }
        Some(_) if finding.cause() == Some(CauseKind::Restarted) => summary,
        // Without a quorum, the poll can only say that the peer is unreachable, which agrees with its alert.
        Some(State::Firing)
            if finding.check == code::META_001 && group.quorum_gone() && finding.problem.words.is_some() =>
        {
            summary
        }
        Some(State::Firing)
            if finding.check == code::META_006 && group.heard && group.leaderless.is_some() =>
        {
            format!("{subject} lost its quorum, and no meta leader is confirmed yet")
        }
        Some(State::Firing) if finding.check == code::META_001 => {
            format!("last known state of {subject}: offline ({summary})")
        }
        Some(State::Firing) if finding.about() == Subject::Condition => {
            format!("{subject} still has an open alert: {}", title(finding))
        }
        Some(State::Firing) => {
            let fault = check::by_code(finding.check).map_or("fault", |check| check.event).replace('_', " ");
            format!("last known state of {subject}: {fault} ({summary})")
        }
        Some(State::Suspected) => format!("last known state of {subject}: suspected ({summary})"),
        Some(State::Resolved) | None => summary,
    }
}

/// Returns the summary of a finding that reports no problem.
fn summary_without_fault(
    finding: &Finding,
    group: &GroupView,
    peer: Option<&PeerView>,
    subject: &str,
    assessment: &Assessment<'_>,
) -> String {
    if let (Verdict::Clear, Some(words)) = (finding.verdict, &finding.problem.words) {
        return words.clone();
    }
    let check = check::by_code(finding.check);
    match (finding.verdict, peer) {
        (Verdict::Gone, _) => format!("{subject} was removed from the meta group"),
        (Verdict::Unknown, _) if finding.about() == Subject::Condition => {
            format!("not enough data to check {subject} for {}", title(finding))
        }
        (Verdict::Unknown, Some(peer)) => reasons::peer_reason(&assessment.step.view.epoch, group, peer),
        (Verdict::Unknown, None) => reasons::group_reason(group, finding.check)
            .or_else(|| assessment.unknown.first().cloned())
            .unwrap_or_default(),
        _ => check.map_or_else(|| subject.to_owned(), |check| event::well(check, subject)),
    }
}

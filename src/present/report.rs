//! One verdict on a whole system, with its reasons: the content of `metawatch check` in every format.

pub mod exposition;
pub mod json;
pub mod lines;
pub mod nagios;
pub mod numbers;
pub mod prometheus;
mod reasons;
pub mod selection;
pub mod settled;
mod summary;
pub mod text;
pub mod words;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

pub use super::assessment::Status;
pub use super::table;
pub use super::text::style;
use crate::advice::Advice;
use crate::alert::{AlertTable, Identity, State};
use crate::check::{self, Cause, Finding, Grounds, Measure, Severity, Subject, Verdict};
use crate::diagnosis::Diagnosis;
use crate::epoch::EpochData;
use crate::event::{self, EventEpoch};
use crate::pipeline::{Pipeline, Settings, Step};
use crate::view::{ClusterView, GroupView, PeerView};
pub use numbers::{CheckNumbers, GroupNumbers, PeerNumbers};

/// The largest number of reasons, and of names, in a report.
const TOLD_MAX: usize = 16;

/// A verdict, ready to be printed in every format. As JSON, it is the output of `check --format json`.
#[derive(Clone, Debug, Serialize)]
pub struct CheckReport {
    /// The verdict.
    pub status: Status,
    /// The exit code for the verdict.
    pub code: u8,
    /// One line for people.
    pub summary: String,
    /// Why the verdict is unknown, or unknown for some peers or groups; otherwise empty.
    pub unknown: Vec<String>,
    /// The findings, the worst first.
    pub findings: Vec<FindingReport>,
    /// The numbers of the groups.
    pub groups: Vec<GroupNumbers>,
    /// Problems of the system that concern no particular peer, such as two servers with the same name.
    pub warnings: Vec<String>,
    /// Remarks that are no problem yet.
    pub notes: Vec<String>,
    /// The last epoch; `null` if there was none.
    pub epoch: Option<EventEpoch>,
    /// How many epochs were evaluated.
    pub epochs: u64,
    /// The results of each check for each group.
    #[serde(skip)]
    pub checks: Vec<CheckNumbers>,
    /// How long the last epoch took.
    #[serde(skip)]
    pub elapsed: std::time::Duration,
    /// When the last epoch ended, in nanoseconds since 1970.
    #[serde(skip)]
    pub closed_ns: Option<i64>,
}

/// A finding in words.
#[derive(Clone, Debug, Serialize)]
pub struct FindingReport {
    /// The code of the check.
    pub check: &'static str,
    /// The name of the group.
    pub group: String,
    /// The domain of the group.
    #[serde(skip)]
    pub domain: String,
    /// The peer; `null` for a finding about the whole group.
    pub peer: Option<PeerReport>,
    /// The verdict.
    pub verdict: Verdict,
    /// The severity of a fault.
    pub severity: Severity,
    /// The measured value that the finding is based on; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub measure: Option<Measure>,
    /// The state of an incident from earlier epochs, if this epoch does not settle it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<State>,
    /// Why the fault is believed.
    pub basis: Option<Grounds>,
    /// The probable cause.
    pub cause: Option<Cause>,
    /// What servers answered to follow-up questions about it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub diagnosis: Vec<Diagnosis>,
    /// What to do next.
    pub advice: Vec<Advice>,
    /// One line for people.
    pub summary: String,
}

/// The peer of a finding.
#[derive(Clone, Debug, Serialize)]
pub struct PeerReport {
    /// Its id.
    pub id: String,
    /// Its name; `null` if no server ever reported it.
    pub name: Option<String>,
    /// The numbers of the peer.
    #[serde(skip)]
    pub numbers: PeerNumbers,
}

impl CheckReport {
    /// Creates the report for the last of `epochs` epochs. `alerts` has the answers to follow-up questions.
    pub fn new(step: &Step, epochs: u64, alerts: &AlertTable) -> Self {
        let numbers =
            |(group, found)| CheckNumbers::of_group(group, found, &step.checks, |finding| finding.verdict);
        let checks = check::by_group(&step.view, &step.findings).flat_map(numbers).collect();
        Self { checks, ..Self::with_findings(step, epochs, alerts, |_| true) }
    }

    /// Creates the same report without healthy findings and [`Self::checks`], which are most of a large system.
    pub fn of_problems(step: &Step, epochs: u64, alerts: &AlertTable) -> Self {
        Self::with_findings(step, epochs, alerts, |status| status != Status::Ok)
    }

    /// Returns the same as [`Self::of_problems`] after this first epoch, if there are many groups and nothing
    /// is to be said about any of them.
    #[deprecated(since = "0.2.0", note = "use `of_problems`")]
    pub fn of_healthy(gathered: &EpochData, settings: &Settings) -> Option<Self> {
        let mut pipeline = Pipeline::new(settings.clone());
        let step = pipeline.step(gathered);
        let report = Self::of_problems(&step, 1, pipeline.alert_table());
        let is_plain = report.status == Status::Ok && step.view.remarks().next().is_none();
        (is_plain && report.groups.len() > event::GROUPS_NAMED_MAX).then_some(report)
    }

    fn with_findings(
        step: &Step,
        epochs: u64,
        alerts: &AlertTable,
        reported: impl Fn(Status) -> bool,
    ) -> Self {
        let Step { view, findings, .. } = step;
        let held = |finding: &Finding| held(finding, step, alerts);
        let reported = |finding: &&Finding| reported(status_of(finding, held(finding)));
        let status = status(view, findings, held);
        let unknown = if status == Status::Ok { Vec::new() } else { reasons::reasons(view, findings) };
        let mut judged: Vec<FindingReport> = Vec::new();
        let mut groups = Vec::with_capacity(view.groups.len());
        for (group, found) in check::by_group(view, findings) {
            let about = About { view, group, found, impact: check::impact(group, found), unknown: &unknown };
            judged.extend(
                found
                    .iter()
                    .filter(reported)
                    .map(|finding| judge(finding, held(finding), &about, alerts.diagnosis_of(finding))),
            );
            groups.push(GroupNumbers::new(group, about.impact, found, |finding| finding.verdict));
        }
        // If there are many groups, the worst ones come first.
        let is_ranked = status != Status::Ok && view.groups.len() > event::GROUPS_NAMED_MAX;
        let unwell = if is_ranked { check::unhealthy_groups(view, findings) } else { Vec::new() };
        let order: BTreeMap<&str, usize> =
            unwell.into_iter().enumerate().map(|(place, group)| (group.key.as_str(), place)).collect();
        let key = |judged: &FindingReport| {
            let name = judged.peer.as_ref().map(|peer| peer.name.clone().unwrap_or_else(|| peer.id.clone()));
            // A lost quorum comes before the peers that are missing. There can be too many to list them all.
            let of_group = name.is_none()
                && check::by_code(judged.check).is_some_and(|check| check.about == Subject::Membership);
            (
                Reverse(judged.status()),
                order.get(judged.group.as_str()).copied(),
                judged.group.clone(),
                !of_group,
                name.is_none(),
                name,
            )
        };
        judged.sort_by_cached_key(key);
        Self {
            status,
            code: status.code(),
            summary: summary::of_system(status, view, findings, &judged, &unknown),
            unknown,
            findings: judged,
            groups,
            warnings: view.warnings.clone(),
            notes: view.notes.clone(),
            checks: Vec::new(),
            epoch: Some(step.heartbeat.epoch.clone()),
            epochs,
            elapsed: view.epoch.closed.since(view.epoch.opened),
            closed_ns: Some(view.epoch.closed.wall_ns()),
        }
    }

    /// Creates the report for a check that could not even ask the servers.
    pub fn failed(message: &str) -> Self {
        Self {
            status: Status::Unknown,
            code: Status::Unknown.code(),
            summary: message.to_owned(),
            unknown: vec![message.to_owned()],
            findings: Vec::new(),
            groups: Vec::new(),
            warnings: Vec::new(),
            notes: Vec::new(),
            epoch: None,
            epochs: 0,
            checks: Vec::new(),
            elapsed: std::time::Duration::ZERO,
            closed_ns: None,
        }
    }

    /// Adds these login flags of the `nats` CLI to the suggested commands.
    #[must_use]
    pub fn with_login(mut self, login: &str) -> Self {
        for finding in &mut self.findings {
            let advice = std::mem::take(&mut finding.advice);
            finding.advice = advice.into_iter().map(|advice| advice.with_login(login)).collect();
        }
        self
    }

    /// Returns the reasons for an unknown verdict, without one that the summary already gives word for word.
    pub fn other_reasons(&self) -> impl Iterator<Item = &String> {
        self.unknown.iter().filter(|reason| **reason != self.summary)
    }

    /// Returns the findings that report a problem.
    pub fn bad(&self) -> impl Iterator<Item = &FindingReport> {
        self.findings.iter().filter(|judged| judged.is_bad())
    }

    /// Keeps only the findings and groups that have a problem or are unknown.
    #[must_use]
    pub fn only_problems(mut self) -> Self {
        self.findings.retain(|judged| judged.status() != Status::Ok);
        let groups: BTreeSet<&str> = self.findings.iter().map(|judged| judged.group.as_str()).collect();
        self.groups.retain(|group| groups.contains(group.numbers.name.as_str()));
        self
    }
}

impl FindingReport {
    /// Returns its status.
    fn status(&self) -> Status {
        Status::of_verdict(self.verdict, self.severity, self.held)
    }

    /// Whether it reports a problem.
    pub fn is_bad(&self) -> bool {
        self.status() >= Status::Warning
    }
}

/// Puts one finding of an epoch into words. `unknown` holds the reasons why it may be unknown
/// ([`unknown_reasons`]).
pub(crate) fn of_finding(
    finding: &Finding,
    step: &Step,
    alerts: &AlertTable,
    unknown: &[String],
) -> Option<FindingReport> {
    let view = &step.view;
    let group = view.group(&finding.group)?;
    let found = check::of_group(&step.findings, &group.key);
    let about = About { view, group, found, impact: check::impact(group, found), unknown };
    Some(judge(finding, held(finding, step, alerts), &about, alerts.diagnosis_of(finding)))
}

/// Returns the verdict on an epoch.
pub(crate) fn verdict(step: &Step, alerts: &AlertTable) -> Status {
    status(&step.view, &step.findings, |finding| held(finding, step, alerts))
}

/// Returns why it is unknown for some peers or groups whether they are well.
pub(crate) fn unknown_reasons(step: &Step) -> Vec<String> {
    reasons::reasons(&step.view, &step.findings)
}

/// A group, with everything needed to report on it and its peers.
struct About<'a> {
    view: &'a ClusterView,
    group: &'a GroupView,
    /// The findings about the group.
    found: &'a [Finding],
    impact: check::Impact,
    /// Why the overall verdict may be unknown.
    unknown: &'a [String],
}

/// Returns the overall verdict. A fault of a critical check is critical. A fault of another check, or any
/// suspicion, is a warning. OK needs at least one group, and positive evidence for every part of every group.
/// An epoch without any information is always unknown.
fn status(
    view: &ClusterView,
    findings: &[Finding],
    held: impl Fn(&Finding) -> Option<(State, Severity)>,
) -> Status {
    if !view.epoch.informative {
        return Status::Unknown;
    }
    let worst = findings.iter().map(|finding| status_of(finding, held(finding))).max();
    let well = |finding: &Finding| finding.verdict.is_well();
    let complete = view.epoch.ended_normally();
    // If the list lacks a row, the missing peer may be offline.
    let whole = |group: &GroupView| group.authority.as_ref().is_some_and(|authority| authority.complete);
    let complete = complete && view.groups.iter().all(whole);
    match worst {
        Some(worst @ (Status::Critical | Status::Warning)) => worst,
        _ if !view.warnings.is_empty() => Status::Warning,
        _ if complete && !view.groups.is_empty() && findings.iter().all(well) => Status::Ok,
        _ => Status::Unknown,
    }
}

/// Returns the state of the alert from earlier epochs, if it is worse than what this epoch shows: it holds
/// until there is evidence against it. An epoch without any information returns `None`.
fn held(finding: &Finding, step: &Step, alerts: &AlertTable) -> Option<(State, Severity)> {
    let is_open = matches!(finding.verdict, Verdict::Unknown | Verdict::Suspect);
    if !is_open || !step.view.epoch.informative {
        return None;
    }
    let alert = alerts.get(&Identity::of(finding))?;
    let is_worse = match alert.state {
        State::Firing => true,
        State::Suspected => finding.verdict == Verdict::Unknown,
        State::Resolved => false,
    };
    is_worse.then(|| (alert.state, alert.severity()))
}

/// Returns the status of a finding. `held` is an incident that it does not settle.
fn status_of(finding: &Finding, held: Option<(State, Severity)>) -> Status {
    Status::of_verdict(finding.verdict, severity(finding, held), held.map(|(state, _)| state))
}

/// Returns the severity of a fault, or the last known one.
fn severity(finding: &Finding, held: Option<(State, Severity)>) -> Severity {
    held.map_or(finding.severity, |(_, severity)| severity)
}

fn judge(
    finding: &Finding,
    held: Option<(State, Severity)>,
    about: &About<'_>,
    diagnosis: &[Diagnosis],
) -> FindingReport {
    let About { view, group, found, impact, unknown } = about;
    let peer = finding.peer.and_then(|id| group.peer(id));
    let explained = event::explain(finding, group, view, found, *impact, diagnosis);
    let subject = peer.map_or_else(|| format!("meta group {}", group.key), PeerView::label);
    let (summary, advice) = match explained {
        Some(explained) => (explained.headline, explained.advice),
        None => (settled(finding, group, peer, &subject, unknown), Vec::new()),
    };
    let severity = severity(finding, held);
    let held = held.map(|(state, _)| state);
    let summary = match held {
        Some(State::Firing) if finding.check == "META_001" => {
            format!("last known state of {subject}: offline ({summary})")
        }
        Some(State::Firing) if finding.about() == Subject::Condition => {
            format!("{subject} still has an open alert: {}", title(finding))
        }
        Some(State::Firing) => format!("last known state of {subject}: fault ({summary})"),
        Some(State::Suspected) => format!("last known state of {subject}: suspected ({summary})"),
        Some(State::Resolved) | None => summary,
    };
    FindingReport {
        check: finding.check,
        group: group.key.as_str().to_owned(),
        domain: group.domain.as_str().to_owned(),
        peer: peer.map(|peer| PeerReport {
            id: peer.id.as_str().to_owned(),
            name: peer.name.as_ref().map(|name| name.as_str().to_owned()),
            numbers: PeerNumbers::new(group, peer, finding.verdict),
        }),
        verdict: finding.verdict,
        severity,
        measure: finding.measure,
        held,
        basis: finding.problem.grounds,
        cause: finding.problem.cause.clone(),
        diagnosis: diagnosis.to_vec(),
        advice,
        summary,
    }
}

fn title(finding: &Finding) -> &'static str {
    check::by_code(finding.check).map_or("", |check| check.title)
}

/// Returns the summary of a finding that reports no problem.
fn settled(
    finding: &Finding,
    group: &GroupView,
    peer: Option<&PeerView>,
    subject: &str,
    unknown: &[String],
) -> String {
    if let (Verdict::Clear, Some(words)) = (finding.verdict, &finding.problem.words) {
        return words.clone();
    }
    let check = check::by_code(finding.check);
    match (finding.verdict, peer) {
        (Verdict::Gone, _) => format!("{subject} was removed from the meta group"),
        (Verdict::Unknown, _) if finding.about() == Subject::Condition => {
            format!("{subject} shows nothing definite at the moment: {}", title(finding))
        }
        (Verdict::Unknown, Some(peer)) => reasons::why_peer(group, peer),
        (Verdict::Unknown, None) => {
            reasons::why_group(group, finding.check).or_else(|| unknown.first().cloned()).unwrap_or_default()
        }
        _ => check.map_or_else(|| subject.to_owned(), |check| event::well(check, subject)),
    }
}

fn no_list(group: &GroupView) -> String {
    format!("{} (meta group {})", event::without_a_list(group), group.key)
}

//! The first line of a report: one short sentence. The findings and their reasons follow below it.

use super::finding::FindingReport;
use crate::base::text::{printable, shortened};
use crate::decide::advice::{Caution, may_all_be_disabled};
use crate::decide::asset_text::counted;
use crate::decide::check::Verdict;
use crate::present::assessment::{
    AssessedFinding, Assessment, GroupAssessment, MissedAlert, Status, reasons,
};
use crate::publish::event;

/// The maximum length of the summary, in bytes.
const SUMMARY_MAX: usize = 140;

/// How the peer counts of a group are worded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Full,
    Brief,
    /// The full wording, printed as a separate note. It includes the group's name if there are several
    /// groups.
    Note,
}

/// Returns the summary line and its notes. The line gives the worst problem, the caution and the peer counts,
/// and counts that don't fit go into the notes. `findings` must be sorted worst first. `alerts` are the
/// watcher's alerts from which some of them were made.
pub(super) fn of_system(
    assessment: &Assessment<'_>,
    status: Status,
    findings: &[FindingReport],
    alerts: &[MissedAlert<'_>],
) -> (String, Vec<String>) {
    let problem = problem(assessment, status, findings, alerts);
    let worst = findings.iter().find(|finding| finding.is_bad() && finding.status() == status);
    let numbers_in =
        |form| numbers(assessment, status, findings, worst.map(|finding| finding.group.as_str()), form);
    let fitting = |numbers: &[String]| {
        Some([problem.as_slice(), numbers].concat().join("; ")).filter(|line| line.len() <= SUMMARY_MAX)
    };
    if let Some(line) = fitting(&numbers_in(Form::Full)) {
        return (line, Vec::new());
    }
    let sums = || event::sums(assessment.groups.len(), &assessment.step.view.epoch);
    let line = fitting(&numbers_in(Form::Brief)).or(problem).unwrap_or_else(sums);
    (line, if status == Status::Ok { Vec::new() } else { numbers_in(Form::Note) })
}

/// Words the caution. Without a meta group there is no finding, and the servers may never have had JetStream.
fn caution(assessment: &Assessment<'_>, alerts: &[MissedAlert<'_>]) -> Option<String> {
    let caution =
        alerts.iter().map(|it| it.alert.explanation.caution).fold(assessment.caution(), Option::max);
    let without_group = || {
        let text = Caution::RestartOrReload.text();
        may_all_be_disabled(&assessment.step.view).then(|| format!("{text} if the servers had streams"))
    };
    caution.map(|caution| caution.text().to_owned()).or_else(without_group)
}

/// Describes the problem that determines the overall status, and counts the other findings with that status.
/// Only the description is shortened to fit, never the count or the caution.
fn problem(
    assessment: &Assessment<'_>,
    status: Status,
    findings: &[FindingReport],
    alerts: &[MissedAlert<'_>],
) -> Option<String> {
    let Assessment { step, groups, incidents, unknown, .. } = assessment;
    let mut worst = findings.iter().filter(|finding| finding.is_bad() && finding.status() == status);
    let first = worst.next();
    let text = match (first, status) {
        (Some(first), _) if first.peer.is_some() && groups.len() > 1 => {
            format!("{}: {}", first.group, first.summary)
        }
        (Some(first), _) => headline(assessment, first).unwrap_or_else(|| first.summary.clone()),
        (None, Status::Ok) => return None,
        // Skip a reason that only says that the leader's peer list is missing or incomplete. With a single
        // group, the peer counts on the same line already say so.
        (None, Status::Unknown) => {
            let is_redundant = |why: &String| {
                groups.len() == 1
                    && reasons::incomplete_list_reason(groups[0].view)
                        .unwrap_or_else(|| reasons::missing_list_reason(groups[0].view))
                        == *why
            };
            unknown.iter().find(|why| !is_redundant(why))?.clone()
        }
        (None, Status::Warning | Status::Critical) => match incidents.first() {
            Some(alert) => reasons::last_known_state(alert),
            None => step.view.warnings().next()?.clone(),
        },
    };
    let lost = FindingReport::lost_quorums(findings);
    let (parts, others): (Vec<_>, Vec<_>) = worst.partition(|finding| finding.is_part_of_lost_quorum(&lost));
    let mut more = match (others.len() as u64, parts.len() as u64) {
        (0, 0) => String::new(),
        (0, parts) => format!(" ({} missing)", counted(parts, "peer")),
        (others, _) => format!(" (and {})", counted(others, "more problem")),
    };
    more.extend(caution(assessment, alerts).map(|caution| format!(". {caution}")));
    let room = SUMMARY_MAX - more.len();
    let text =
        first.filter(|_| text.len() > room).and_then(|it| watcher_headline(alerts, it)).unwrap_or(text);
    let text = if text.len() > room { step.view.short_names().apply(&text) } else { text };
    Some(shortened(&text, room) + &more)
}

/// Returns a short headline if `report` is about a group-wide problem, such as a lost quorum. The finding's
/// own summary is too long for the first line, because it also lists the evidence.
fn headline(assessment: &Assessment<'_>, report: &FindingReport) -> Option<String> {
    let group = assessment.groups.iter().find(|group| group.view.key.as_str() == report.group)?;
    let is_reported = |assessed: &AssessedFinding<'_>| {
        assessed.is_about_the_group() && assessed.finding.check == report.check
    };
    let assessed = group
        .assessed_findings()
        .find(is_reported)
        .filter(|_| report.peer.is_none() && report.held.is_none())?;
    Some(assessment.group_headline(group, assessed))
}

/// Returns the short headline of the watcher's alert, if `report` was made from one about a whole group.
fn watcher_headline(alerts: &[MissedAlert<'_>], report: &FindingReport) -> Option<String> {
    let alert = alerts
        .iter()
        .map(|it| it.alert)
        .find(|alert| alert.check == report.check && alert.group == report.group)?;
    alert.explanation.headline.as_deref().map(|headline| printable(headline).into_owned())
}

/// Returns the peer counts of each group, or totals if there are many groups. A group with a group-wide fault
/// is skipped, because its finding includes the counts. If the summary is about the group `subject`, that
/// group comes first and other healthy groups are omitted.
fn numbers(
    assessment: &Assessment<'_>,
    status: Status,
    findings: &[FindingReport],
    subject: Option<&str>,
    form: Form,
) -> Vec<String> {
    let is_brief = form == Form::Brief;
    let is_subject = |group: &GroupAssessment<'_>| subject == Some(group.view.key.as_str());
    let Assessment { step, groups, .. } = assessment;
    if groups.len() > event::GROUPS_NAMED_MAX {
        return vec![event::sums(groups.len(), &step.view.epoch)];
    }
    let fails = |group: &GroupAssessment<'_>| {
        group
            .assessed_findings()
            .any(|assessed| assessed.finding.verdict == Verdict::Fault && assessed.is_about_the_group())
    };
    let numbers = |group: &GroupAssessment<'_>| {
        let (view, impact) = (group.view, group.impact());
        let online = if is_brief {
            event::peers_online_briefly(view, impact)
        } else if group.all_polled() {
            let has_broken_replicas = findings.iter().any(|it| it.reports_broken_replicas(view.key.as_str()));
            event::PeerCounts { impact, has_broken_replicas }.describe(view)
        } else {
            event::peers_online_as_listed(view, impact)
        };
        let numbers = match (status, &group.view.authority) {
            (Status::Ok, Some(leader)) if !is_brief => format!("{online}, leader {}", leader.name),
            (Status::Unknown, Some(leader)) if leader.complete => {
                format!("according to leader {}, {online}", leader.name)
            }
            _ => online,
        };
        let needs_name = if is_subject(group) {
            groups.len() > 1 && form == Form::Note
        } else {
            groups.len() > 1 || subject.is_some()
        };
        if needs_name { format!("{}: {numbers}", group.view.key) } else { numbers }
    };
    let others =
        groups.iter().filter(|group| !is_subject(group) && (subject.is_none() || group.status != Status::Ok));
    groups
        .iter()
        .filter(|group| is_subject(group))
        .chain(others)
        .filter(|group| !fails(group))
        .map(numbers)
        .collect()
}

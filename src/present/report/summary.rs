//! The first line of a report: one short sentence. The findings and their reasons follow below it.

use super::finding::FindingReport;
use crate::base::name::shortened;
use crate::decide::asset_words::counted;
use crate::decide::check::Verdict;
use crate::present::assessment::{AssessedFinding, Assessment, GroupAssessment, Status, reasons};
use crate::publish::event;

/// The longest summary, in bytes.
const SUMMARY_MAX: usize = 140;

/// Returns the worst problem with as much of the numbers as fits, and the numbers that have no room beside it.
/// `findings` has the worst first.
pub(super) fn of_system(assessment: &Assessment<'_>, findings: &[FindingReport]) -> (String, Vec<String>) {
    let (problem, whole) = (problem(assessment, findings), numbers(assessment, false));
    let fitting = |numbers: &[String]| {
        Some([problem.as_slice(), numbers].concat().join("; ")).filter(|line| line.len() <= SUMMARY_MAX)
    };
    if let Some(line) = fitting(&whole) {
        return (line, Vec::new());
    }
    let sums = || event::sums(assessment.groups.len(), &assessment.step.view.epoch);
    let line = fitting(&numbers(assessment, true)).or(problem).unwrap_or_else(sums);
    (line, if assessment.status == Status::Ok { Vec::new() } else { whole })
}

/// Returns what gives the system its status, and how many more findings are as bad.
fn problem(assessment: &Assessment<'_>, findings: &[FindingReport]) -> Option<String> {
    let Assessment { step, status, groups, incidents, unknown, .. } = assessment;
    let mut worst = findings.iter().filter(|finding| finding.is_bad() && finding.status() == *status);
    let text = match (worst.next(), status) {
        (Some(first), _) if first.peer.is_some() && groups.len() > 1 => {
            format!("{}: {}", first.group, first.summary)
        }
        (Some(first), _) => headline(assessment, first).unwrap_or_else(|| first.summary.clone()),
        (None, Status::Ok) => return None,
        // The numbers of a single group already say that there is no complete list.
        (None, Status::Unknown) => {
            let is_told = |why: &String| groups.len() == 1 && reasons::no_list(groups[0].view) == *why;
            unknown.iter().find(|why| !is_told(why))?.clone()
        }
        (None, Status::Warning | Status::Critical) => match incidents.first() {
            Some(alert) => reasons::unshown(alert),
            None => step.view.warnings.first()?.clone(),
        },
    };
    let (parts, others): (Vec<_>, Vec<_>) =
        worst.partition(|finding| finding.is_part_of_lost_quorum(findings));
    let more = match (others.len() as u64, parts.len() as u64) {
        (0, 0) => String::new(),
        (0, parts) => format!(" ({} missing)", counted(parts, "peer")),
        (others, _) => format!(" (and {})", counted(others, "more problem")),
    };
    Some(shortened(&text, SUMMARY_MAX - more.len()) + &more)
}

/// Returns the headline of a problem of a whole group, whose own summary goes on with its reasons.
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

/// Returns the numbers of each group, or their sums. Those of a group that fails are among its reasons.
fn numbers(assessment: &Assessment<'_>, is_brief: bool) -> Vec<String> {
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
        let online = if is_brief { event::peers_online_briefly } else { event::peers_online };
        let online = online(group.view, group.impact());
        let numbers = match (assessment.status, &group.view.authority) {
            (Status::Ok, Some(leader)) if !is_brief => format!("{online}, led by {}", leader.name),
            (Status::Unknown, Some(leader)) if leader.complete => {
                format!("according to the leader {}: {online}", leader.name)
            }
            _ => online,
        };
        if groups.len() > 1 { format!("{}: {numbers}", group.view.key) } else { numbers }
    };
    groups.iter().filter(|group| !fails(group)).map(numbers).collect()
}

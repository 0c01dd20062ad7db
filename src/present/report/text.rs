//! The human-readable output of `metawatch check`: the verdict, the reasons and what to do next.

use super::style::{Style, Tone};
use super::{FINDINGS_MAX, FindingReport, Report, Status};
use crate::base::code;
use crate::base::name::ShortNames;
use crate::base::text::{NAMES_LISTED_MAX, printable};
use crate::message::{Advice, AdviceKind};
use crate::present::text::names::in_explanation;
use crate::publish::event::runbook_command;

/// Renders the `check` report with shortened peer names. Suggested commands keep the full names, so that they
/// still work.
pub(crate) fn render(
    Report { check: report, assets }: Report<'_>,
    style: Style,
    names: &ShortNames,
) -> String {
    let status = style.paint(report.status, report.status.as_str());
    let mut text = names.apply(&format!("{status}  {}\n{}", printable(&report.summary), assets.lines()));
    let lost = FindingReport::lost_quorums(&report.findings);
    let (parts, blocks): (Vec<_>, Vec<_>) =
        report.bad().partition(|finding| finding.is_part_of_lost_quorum(&lost));
    for finding in blocks.iter().take(FINDINGS_MAX) {
        let head = format!("\n{}  {}", finding.check, printable(&names.apply(&finding.summary)));
        text += &(style.paint(Tone::Strong, &head) + "\n");
        if report.groups.len() > 1 {
            text += &format!("  group    {}\n", printable(&finding.group));
        }
        text += &reasons(finding, &parts, names);
        text += &steps(finding, style, names);
    }
    if let more @ 1.. = blocks.len().saturating_sub(FINDINGS_MAX) {
        text.push_str(&format!(
            "\nand {more} more findings: see --format json, or one group with --group NAME\n"
        ));
    }
    // The finding for a lost quorum already states that there is no leader and how many servers responded, so
    // don't repeat either below.
    let lost_quorum = blocks.iter().find(|finding| finding.is_lost_quorum());
    let is_one_lost_quorum = report.groups.len() == 1 && lost_quorum.is_some();
    let only_quorum_is_unknown = report.unknown.len() == 1
        && lost_quorum.is_some_and(|lost| {
            report.findings.iter().all(|it| it.group == lost.group || it.status() == Status::Ok)
        });
    let unknown: Vec<_> = report
        .other_reasons()
        .filter(|reason| !only_quorum_is_unknown && !report.summary.starts_with(reason.as_str()))
        .collect();
    let remarks = report.warnings.len() + report.notes.len();
    if remarks > 0 || !unknown.is_empty() {
        text.push('\n');
    }
    let mut remark =
        |tone, label, says: &str| text += &format!("{}  {}\n", style.paint(tone, label), printable(says));
    report.warnings.iter().for_each(|warning| remark(Tone::Bad, "warning", warning));
    report.notes.iter().for_each(|note| remark(Tone::Strong, "note", &names.apply(note)));
    unknown.iter().for_each(|reason| remark(Tone::Unknown, "unknown", &names.apply(reason)));
    if let Some(epoch) = report.epoch.as_ref().filter(|_| !is_one_lost_quorum && report.counts_all_servers())
    {
        let line = format!("{} of {} servers responded", epoch.heard, epoch.expected);
        text.push_str(&format!("\n{}\n", style.paint(Tone::Faint, &line)));
    }
    text
}

/// Returns the `because` and `detail` lines of a finding. The summary of META_006 already gives the reasons,
/// so they aren't repeated, and the `because` line of a lost quorum lists the missing peers (`parts`) instead.
fn reasons(finding: &FindingReport, parts: &[&FindingReport], names: &ShortNames) -> String {
    let mut lines = Vec::new();
    if finding.is_lost_quorum() {
        let mut own =
            parts.iter().filter(|part| part.group == finding.group).map(|part| part.summary.clone());
        // The limit is high enough to list every missing peer of a supercluster with nine servers.
        let mut listed: Vec<String> = own.by_ref().take(2 * NAMES_LISTED_MAX).collect();
        if let more @ 1.. = own.count() {
            listed.push(format!("and {more} more"));
        }
        // Join with semicolons, because a summary can contain commas.
        lines.extend((!listed.is_empty()).then(|| ("because", listed.join("; "))));
    } else if finding.check != code::META_006 {
        lines.extend(finding.cause.iter().flat_map(|cause| &cause.because).map(|it| ("because", it.clone())));
    }
    let details = finding.diagnosis.iter().map(|it| ("detail", format!("{} ({})", it.in_words(), it.asked)));
    lines
        .into_iter()
        .chain(details)
        .map(|(label, line)| {
            format!("  {label:<9}{}\n", printable(&in_explanation(&line, finding.cause.as_ref(), names)))
        })
        .collect()
}

/// Returns the `next` and `runbook` lines of a finding. Lowering the quorum (a rescue) is a last resort, so
/// it is left to the runbook, which explains the risks.
fn steps(finding: &FindingReport, style: Style, names: &ShortNames) -> String {
    let mut text = String::new();
    for Advice { action, command, .. } in
        finding.advice.iter().filter(|advice| !advice.is(AdviceKind::Rescue))
    {
        text +=
            &format!("  next     {}\n", printable(&in_explanation(action, finding.cause.as_ref(), names)));
        if let Some(command) = command {
            text += &format!("             {}\n", style.paint(Tone::Strong, &printable(command)));
        }
    }
    let runbook = runbook_command(finding.check, finding.cause.as_ref(), &finding.advice);
    text.extend(runbook.map(|command| format!("  runbook  {command}\n")));
    text
}

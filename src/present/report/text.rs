//! The output of `metawatch check` for people: the verdict, the reasons and what to do next.

use super::style::{Style, Tone};
use super::{FINDINGS_MAX, Report};
use crate::base::name::printable;
pub use crate::compat::present::text_page as page;
use crate::publish::event::runbook_command;

/// Returns the report.
pub(crate) fn render(Report { check: report, assets }: Report<'_>, style: Style) -> String {
    let status = style.paint(report.status, report.status.as_str());
    let mut text = format!("{status}  {}\n{}", printable(&report.summary), assets.lines());
    for finding in report.bad().take(FINDINGS_MAX) {
        let group =
            if report.groups.len() > 1 { format!(" {}", printable(&finding.group)) } else { String::new() };
        let head = format!("\n{}{group}  {}", finding.check, printable(&finding.summary));
        text.push_str(&style.paint(Tone::Strong, &head));
        text.push('\n');
        if let Some(cause) = &finding.cause {
            for because in &cause.because {
                text.push_str(&format!("  because  {}\n", printable(because)));
            }
        }
        for diagnosis in &finding.diagnosis {
            let says = format!("{}: {} ({})", diagnosis.server, diagnosis.says, diagnosis.asked);
            text.push_str(&format!("  says     {}\n", printable(&says)));
        }
        for advice in &finding.advice {
            text.push_str(&format!("  next     {}\n", printable(&advice.action)));
            if let Some(command) = &advice.command {
                text.push_str(&format!("             {}\n", style.paint(Tone::Strong, &printable(command))));
            }
        }
        let runbook = runbook_command(finding.check, finding.cause.as_ref(), &finding.advice);
        text.extend(runbook.map(|command| format!("  runbook  {command}\n")));
    }
    if let Some(more) = report.bad().count().checked_sub(FINDINGS_MAX).filter(|more| *more > 0) {
        text.push_str(&format!(
            "\nand {more} more findings: see --format json, or one group with --group NAME\n"
        ));
    }
    let remarks = report.warnings.len() + report.notes.len();
    if remarks > 0 || report.other_reasons().next().is_some() {
        text.push('\n');
    }
    for warning in &report.warnings {
        text.push_str(&format!("{}  {}\n", style.paint(Tone::Bad, "warning"), printable(warning)));
    }
    for note in &report.notes {
        text.push_str(&format!("{}  {}\n", style.paint(Tone::Strong, "note"), printable(note)));
    }
    for reason in report.other_reasons() {
        text.push_str(&format!("{}  {}\n", style.paint(Tone::Unknown, "not known"), printable(reason)));
    }
    if let Some(epoch) = &report.epoch {
        let epochs =
            if report.epochs == 1 { "1 epoch".to_owned() } else { format!("{} epochs", report.epochs) };
        let line = format!("{} of {} servers answered, {epochs}", epoch.heard, epoch.expected);
        text.push_str(&format!("\n{}\n", style.paint(Tone::Faint, &line)));
    }
    text
}

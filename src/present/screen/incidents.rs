//! Renders the open incidents in `view --watch`. The screen's title already describes the worst incident, so
//! that incident's entry omits the summary.

use super::{Size, since};
use crate::base::name::ShortNames;
use crate::base::text::printable;
use crate::decide::asset_text::counted;
use crate::message::Advice;
use crate::present::assessment::Status;
use crate::present::status::{IncidentStatus, SystemStatus};
use crate::present::text::command::command_lines;
use crate::present::text::line::{Line, hard_wrapped};
use crate::present::text::names::in_explanation;
use crate::present::text::style::Tone;
use crate::publish::event::runbook_command;

/// The terminal rows needed for each additional incident that is shown with its advice. The first incident
/// always shows its advice. Incidents beyond the limit get one line each.
const ROWS_OF_DETAILS: usize = 25;
/// The percentage of the terminal's height that one incident's reasons and advice may use, so that the peer
/// table stays visible.
const SHARE_PERCENT: usize = 35;
/// The minimum terminal width at which reasons and advice are labelled.
const WIDE: usize = 60;

/// Returns the lines of all open incidents. With `details`, nothing is left out to save room.
pub(super) fn lines(
    status: &SystemStatus,
    details: bool,
    size: Size,
    now_ns: i64,
    names: &ShortNames,
) -> Vec<Line> {
    let room = if details { usize::MAX } else { size.rows * SHARE_PERCENT / 100 };
    let mut lines = Vec::new();
    // If the quorum is lost, skip the incidents of unresponsive peers, because the peer table shows those
    // peers.
    let shown = status.incidents.iter().filter(|it| details || !it.is_part_of_lost_quorum(&status.incidents));
    for (index, incident) in shown.enumerate() {
        lines.push(head(incident, index == 0, now_ns, names));
        if details || index <= size.rows / ROWS_OF_DETAILS {
            lines.extend(body(incident, room, size.columns, names));
        }
    }
    let more = status.counts.incidents.saturating_sub(status.incidents.len() as u64);
    if more > 0 {
        lines.push(Line::toned(Tone::Faint, &format!("and {}", counted(more, "more incident"))));
    }
    if !lines.is_empty() {
        lines.push(Line::default());
    }
    lines
}

fn head(incident: &IncidentStatus, is_in_title: bool, now_ns: i64, names: &ShortNames) -> Line {
    let about = &incident.incident;
    let mut head = Line::default();
    if !is_in_title {
        let status = Status::of_incident(about.state, about.severity);
        head.push(Some(Tone::from(status)), status.as_str());
        head.push(Some(Tone::Strong), &format!("  {}  ", names.apply(&incident.summary)));
    }
    let age = since(&about.since, now_ns);
    head.push(Some(Tone::Faint), &format!("{} in group {}, {age}", about.check, about.group));
    head
}

/// Returns an incident's advice: as many steps as fit into `room` lines, but at least one. The `because` and
/// `detail` lines are added only if everything fits.
fn body(incident: &IncidentStatus, room: usize, columns: usize, names: &ShortNames) -> Vec<Line> {
    let short = |text: &str| in_explanation(text, incident.cause.as_ref(), names);
    let because = incident.cause.iter().flat_map(|cause| &cause.because);
    let details = incident.diagnosis.iter().map(|it| format!("{} ({})", it.in_words(), it.asked));
    let because = because.flat_map(|text| labelled("because", &short(text), columns));
    let reasons: Vec<Line> =
        because.chain(details.flat_map(|text| labelled("detail", &short(&text), columns))).collect();
    let runbook = runbook_command(&incident.incident.check, incident.cause.as_ref(), &incident.advice);
    let runbook = runbook.map(|text| command("runbook", &text, columns)).unwrap_or_default();
    let mut steps = incident
        .advice
        .iter()
        .map(|advice| step(&Advice { action: short(&advice.action), ..advice.clone() }, columns))
        .peekable();
    let mut lines = steps.next().unwrap_or_default();
    while let Some(step) = steps.next_if(|step| lines.len() + step.len() + runbook.len() <= room) {
        lines.extend(step);
    }
    lines.extend(runbook);
    let hint = match steps.count() {
        0 if reasons.is_empty() || lines.len() + reasons.len() <= room => return [lines, reasons].concat(),
        0 => "press d for the reasons".to_owned(),
        more => format!("press d for the reasons and {}", counted(more as u64, "more step")),
    };
    lines.push(Line::toned(Tone::Faint, &format!("{:indent$}{hint}", "", indent = indent(columns))));
    lines
}

fn step(advice: &Advice, columns: usize) -> Vec<Line> {
    let mut lines = labelled("next", &advice.action, columns);
    lines.extend(advice.command.iter().flat_map(|text| command("", text, columns)));
    lines
}

fn indent(columns: usize) -> usize {
    if columns >= WIDE { 11 } else { 2 }
}

fn margin(label: &str, columns: usize) -> Line {
    let label = if columns >= WIDE { label } else { "" };
    Line::toned(Tone::Faint, &format!("{:indent$}", format!("  {label}"), indent = indent(columns)))
}

/// Returns a text such as `  because  …`, wrapped to as many lines as it needs.
pub(super) fn labelled(label: &str, text: &str, columns: usize) -> Vec<Line> {
    let pieces = hard_wrapped(&printable(text), columns.saturating_sub(indent(columns)));
    let lines = pieces.iter().enumerate().map(|(index, piece)| {
        let mut line = margin(if index == 0 { label } else { "" }, columns);
        line.push(None, piece);
        line
    });
    lines.collect()
}

fn command(label: &str, text: &str, columns: usize) -> Vec<Line> {
    let mut pieces = command_lines(&printable(text), indent(columns), columns).into_iter();
    let mut first = margin(label, columns);
    first.push(Some(Tone::Strong), pieces.next().unwrap_or_default().trim_start());
    [first].into_iter().chain(pieces.map(|piece| Line::toned(Tone::Strong, &piece))).collect()
}

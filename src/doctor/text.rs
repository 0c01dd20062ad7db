//! Formats the results of `metawatch doctor` for a terminal with 80 columns.

use super::{DoctorReport, Grant, Item, Outcome};
use crate::base::name::ShortNames;
use crate::present::text::style::{Style, Tone, width, wrapped};

/// The widths of the columns: the outcome, the topic, and the text.
const OUTCOME_WIDTH: usize = 9;
const TOPIC_WIDTH: usize = 12;
const TEXT_WIDTH: usize = 80 - OUTCOME_WIDTH - TOPIC_WIDTH;

/// Formats one check result, followed by its missing permission and advice, if any.
pub(crate) fn lines(item: &Item, style: Style) -> String {
    let outcome = style.paint(tone(item.outcome), item.outcome.as_str());
    let pad = " ".repeat(OUTCOME_WIDTH - item.outcome.as_str().len());
    // Display the topic `right` as `permission`. The JSON output keeps the old name for compatibility.
    let topic = if item.topic == "right" { "permission" } else { item.topic };
    let mut text = format!("{outcome}{pad}{}", block(topic, &item.text));
    let indent = " ".repeat(OUTCOME_WIDTH);
    if let Some(Grant { operation, subject, .. }) = &item.add {
        let addition = format!("{subject:?} to {}", operation.as_str());
        text.push_str(&format!("{indent}{}", block("add", &addition)));
    }
    if let Some(next) = &item.next {
        text.push_str(&format!("{indent}{}", block("next", next)));
    }
    text
}

/// Shortens the peer names in an item that does not fit on one line.
pub(crate) fn with_short_names(item: Item, names: &ShortNames) -> Item {
    if width(&item.text) <= TEXT_WIDTH { item } else { Item { text: names.apply(&item.text), ..item } }
}

/// Returns the summary that is printed after the last item.
pub(crate) fn end(report: &DoctorReport, style: Style) -> String {
    let tone = if report.code == 0 { Tone::Good } else { Tone::Strong };
    let mut parts = report.summary.split("; ");
    let first = format!("\n{}\n", style.paint(tone, parts.next().unwrap_or_default()));
    parts.fold(first, |text, part| text + part + "\n")
}

/// Whether this item is a granted permission. The text output doesn't list such items, but prints their
/// number ([`granted`]).
pub(crate) fn is_counted(item: &Item) -> bool {
    item.topic == "right" && item.outcome == Outcome::Ok
}

/// Returns a single line that counts the granted permissions.
pub(crate) fn granted(report: &DoctorReport, style: Style) -> String {
    let all = report.items.iter().filter(|item| item.topic == "right").count();
    match report.items.iter().filter(|item| is_counted(item)).count() {
        0 => String::new(),
        count => lines(&Item::new("right", Outcome::Ok, format!("{count} of {all} granted")), style),
    }
}

/// Formats `label` followed by `text`, which is wrapped with a hanging indent.
fn block(label: &str, text: &str) -> String {
    let line_break = format!("\n{}", " ".repeat(OUTCOME_WIDTH + TOPIC_WIDTH));
    format!("{label:TOPIC_WIDTH$}{}\n", wrapped(text, TEXT_WIDTH).join(&line_break))
}

fn tone(outcome: Outcome) -> Tone {
    match outcome {
        Outcome::Ok => Tone::Good,
        Outcome::Note => Tone::Faint,
        Outcome::Unknown => Tone::Unknown,
        Outcome::Warning => Tone::Warning,
        Outcome::Failed => Tone::Bad,
    }
}

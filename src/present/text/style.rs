//! Text on a terminal: colours, widths, and short forms of durations.

use std::time::Duration;

use unicode_width::UnicodeWidthStr;

use crate::decide::check::Verdict;
use crate::present::assessment::Status;

/// Whether text is coloured with escape codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Style {
    color: bool,
}

/// The semantic role of some text, which determines its colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Good,
    Warning,
    /// A fault.
    Bad,
    Unknown,
    /// Less important text.
    Faint,
    /// A heading.
    Strong,
}

impl From<Status> for Tone {
    fn from(status: Status) -> Self {
        match status {
            Status::Ok => Self::Good,
            Status::Warning => Self::Warning,
            Status::Critical => Self::Bad,
            Status::Unknown => Self::Unknown,
        }
    }
}

impl From<Verdict> for Tone {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Clear => Self::Good,
            Verdict::Gone => Self::Faint,
            Verdict::Unknown => Self::Unknown,
            Verdict::Suspect => Self::Warning,
            Verdict::Fault => Self::Bad,
        }
    }
}

impl Style {
    pub(crate) fn new(color: bool) -> Self {
        Self { color }
    }

    /// Returns `text` in the colour of `tone`.
    pub(crate) fn paint(self, tone: impl Into<Tone>, text: &str) -> String {
        if !self.color || text.is_empty() {
            return text.to_owned();
        }
        let code = match tone.into() {
            Tone::Good => "32",
            Tone::Warning => "33",
            Tone::Bad => "1;31",
            Tone::Unknown => "35",
            Tone::Faint => "2",
            Tone::Strong => "1",
        };
        format!("\u{1b}[{code}m{text}\u{1b}[0m")
    }
}

/// Returns how many columns `text` takes on a terminal.
pub(crate) fn width(text: &str) -> usize {
    text.width()
}

/// Wraps `text` to `columns`. Longer words aren't broken, and colour codes don't count towards the width.
pub(crate) fn wrapped(text: &str, columns: usize) -> Vec<String> {
    wrapped_after(text, columns, columns)
}

/// Like [`wrapped`], but the first line is limited to `first` columns.
fn wrapped_after(text: &str, first: usize, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let mut used = 0;
    for word in words(text) {
        let wide = width(&without_codes(&word));
        let room = if lines.len() > 1 { columns } else { first };
        match lines.last_mut() {
            Some(line) if used + 1 + wide <= room => {
                line.push(' ');
                line.push_str(&word);
                used += 1 + wide;
            }
            _ => {
                lines.push(word);
                used = wide;
            }
        }
    }
    lines
}

/// Splits text at spaces, but keeps a number together with its unit.
fn words(text: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in text.split(' ') {
        let is_unit =
            ["ms", "s", "min", "h", "d", "%"].contains(&word.trim_end_matches([',', '.', ';', ':', ')']));
        match words.last_mut().filter(|last| is_unit && last.ends_with(|it: char| it.is_ascii_digit())) {
            Some(number) => *number += &format!(" {word}"),
            None => words.push(word.to_owned()),
        }
    }
    words
}

/// A line with this indentation is a command. It is never wrapped, so that it can be copied.
const COMMAND_INDENT: &str = "          ";
/// The maximum length of a label such as `because`. A label is recognized by the two spaces that follow it.
const LABEL_MAX: usize = 12;

/// Wraps the lines of a report to at most this many columns. Continuation lines are aligned with the text
/// after the label.
pub(crate) fn folded(report: &str, columns: usize) -> String {
    let mut text = String::new();
    for line in report.lines() {
        let shown = without_codes(line);
        let words = shown.trim_start();
        let indent = shown.len() - words.len();
        if width(&shown) <= columns || shown.starts_with(COMMAND_INDENT) {
            text.push_str(line);
            text.push('\n');
            continue;
        }
        let label = words.find("  ").filter(|label| *label <= LABEL_MAX).unwrap_or(0);
        let behind = words.len() - words[label..].trim_start().len();
        let below = indent + if label == 0 { 0 } else { behind };
        let room = |indent: usize| columns.saturating_sub(indent);
        let lines = wrapped_after(line.trim_start(), room(indent), room(below));
        for (number, part) in lines.iter().enumerate() {
            let indent = if number == 0 { indent } else { below };
            text.push_str(&format!("{:indent$}{part}\n", ""));
        }
    }
    text
}

/// Returns the text without the escape codes of [`Style::paint`].
fn without_codes(text: &str) -> String {
    let mut parts = text.split('\u{1b}');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |shown, part| shown + part.split_once('m').map_or("", |(_, rest)| rest))
}

/// Formats a duration with at most two units, such as `3m05s`.
pub(crate) fn ago(duration: Duration) -> String {
    let (seconds, millis) = (duration.as_secs(), duration.subsec_millis());
    match seconds {
        0 => format!("{millis}ms"),
        1..=9 => format!("{seconds}.{}s", millis / 100),
        10..=59 => format!("{seconds}s"),
        60..=3_599 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        3_600..=86_399 => format!("{}h{:02}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d{:02}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapping_keeps_words_and_ignores_colours() {
        let painted = Style::new(true).paint(Tone::Bad, "CRITICAL");
        assert_eq!(
            wrapped(&format!("{painted} s1 is offline"), 11),
            [format!("{painted} s1"), "is offline".to_owned()]
        );
        assert_eq!(wrapped("a longestword b", 5), ["a", "longestword", "b"]);
        assert_eq!(wrapped("", 5), [""]);
        assert_eq!(wrapped("down for 13 s, now", 11), ["down for", "13 s, now"]);
    }

    #[test]
    fn wrapping_aligns_text_and_skips_commands() {
        let command = "             nats --server nats://127.0.0.1:4222 server list";
        let report = format!("CRITICAL  s1 is offline (crashed)\n\n  next     start s1 again\n{command}\n");
        let folded = folded(&report, 20);
        let lines: Vec<&str> = folded.lines().collect();
        assert_eq!(
            lines,
            [
                "CRITICAL  s1 is",
                "          offline",
                "          (crashed)",
                "",
                "  next     start s1",
                "           again",
                command
            ]
        );
        let painted = format!("{}  {}\n", Style::new(true).paint(Tone::Bad, "CRITICAL"), "s1 is offline");
        assert_eq!(super::folded(&painted, 20).lines().nth(1), Some("          offline"));
        assert_eq!(super::folded(&report, 80), report);
    }
}

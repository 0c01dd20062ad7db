//! The runbook of the manual, as text for a terminal.
//!
//! An entry begins with `## CODE: title`. Below it, `### cause, cause` begins the part about those causes.

use crate::decide::check::CauseKind;
use crate::present::text::style::{Style, Tone, wrapped};

const PAGE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", env!("METAWATCH_RUNBOOK")));
/// The labels that begin the steps of an entry.
const STEPS: [&str; 3] = ["Confirm", "Do", "Don't"];
/// Stands for a blank inside a command while a paragraph is wrapped, so that the command can be copied.
const UNBROKEN: &str = "\u{a0}";

/// What the runbook says about one alert or task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) code: &'static str,
    pub(crate) title: &'static str,
    body: &'static str,
}

/// Returns the entries in the order of the page.
pub(crate) fn entries() -> impl Iterator<Item = Entry> {
    PAGE.split("\n## ").skip(1).filter_map(|section| {
        let (heading, body) = section.split_once('\n')?;
        let (code, title) = heading.trim_end().split_once(": ")?;
        Some(Entry { code, title, body })
    })
}

impl Entry {
    /// Returns the heading and the text of each part about causes.
    fn parts(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.body.split("\n### ").skip(1).filter_map(|part| part.split_once('\n'))
    }

    /// Returns the causes that have a part of their own.
    pub(crate) fn causes(&self) -> impl Iterator<Item = &'static str> {
        self.parts().flat_map(|(heading, _)| causes_in(heading))
    }

    /// Whether this cause selects something. An entry without parts answers for every cause that events carry.
    pub(crate) fn covers(&self, cause: &str) -> bool {
        if self.parts().next().is_some() {
            return self.causes().any(|own| own == cause);
        }
        serde_json::from_value(cause.into()).is_ok_and(|kind: CauseKind| kind.to_string() == cause)
    }

    /// Returns the entry with the part about this cause, or with all parts.
    pub(crate) fn text(&self, cause: Option<&str>, style: Style, columns: usize) -> String {
        let mut text = style.paint(Tone::Strong, &format!("{}: {}", self.code, self.title)) + "\n";
        text += &paragraphs(self.body.split("\n### ").next().unwrap_or_default(), style, columns);
        for (heading, part) in self.parts() {
            if cause.is_none_or(|cause| causes_in(heading).any(|own| own == cause)) {
                text += &format!("\n{}\n", style.paint(Tone::Strong, &format!("Cause: {}", heading.trim())));
                text += &paragraphs(part, style, columns);
            }
        }
        text
    }
}

fn causes_in(heading: &str) -> impl Iterator<Item = &str> {
    heading.split(',').map(str::trim)
}

/// Wraps paragraphs of one line each. The text of a step stands to the right of its label.
fn paragraphs(markdown: &str, style: Style, columns: usize) -> String {
    const INDENT: usize = 11;
    let mut text = String::new();
    let mut indent = 2;
    for paragraph in markdown.lines().filter(|line| !line.trim().is_empty()) {
        let step =
            STEPS.iter().find_map(|step| Some((*step, paragraph.strip_prefix(&format!("**{step}:** "))?)));
        let (mut label, words) = step.unwrap_or(("", paragraph));
        if step.is_some() {
            indent = INDENT;
        }
        for line in wrapped(&with_whole_commands(words), columns.saturating_sub(indent)) {
            let (gap, line) = (indent - 2 - label.len(), line.replace(UNBROKEN, " "));
            text += &format!("  {}{:gap$}{line}\n", style.paint(Tone::Strong, label), "");
            label = "";
        }
    }
    text
}

fn with_whole_commands(words: &str) -> String {
    let pieces = words.split('`').enumerate();
    let kept =
        pieces.map(|(at, piece)| if at % 2 == 1 { piece.replace(' ', UNBROKEN) } else { piece.to_owned() });
    kept.collect::<Vec<_>>().join("`")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::check::CHECKS;

    #[test]
    fn every_check_has_one_entry_with_every_step() {
        for code in CHECKS.iter().map(|check| check.code).chain(["MetawatchQuiet"]) {
            assert_eq!(entries().filter(|entry| entry.code == code).count(), 1, "{code}");
        }
        assert_eq!(entries().count(), PAGE.matches("\n## ").count(), "a heading is not `CODE: title`");
        for entry in entries() {
            let causes: Vec<_> = entry.causes().map(Some).collect();
            for cause in causes.into_iter().chain([None]) {
                let text = entry.text(cause, Style::new(false), 80);
                for step in STEPS {
                    assert!(text.contains(&format!("\n  {step} ")), "{step} is missing:\n{text}");
                }
                assert!(!text.contains("**") && !text.contains("]("), "markup is left:\n{text}");
                assert!(text.lines().all(|line| line.chars().count() <= 80), "too wide:\n{text}");
            }
            for (heading, part) in entry.parts() {
                assert!(part.contains("**Confirm:** ") && part.contains("**Do:** "), "{heading}");
            }
        }
    }

    #[test]
    fn an_entry_says_whether_its_check_is_optional() {
        for check in CHECKS {
            let entry = entries().find(|entry| entry.code == check.code).unwrap();
            assert_eq!(entry.body.contains(" is optional"), !check.usual, "{}", check.code);
        }
    }
}

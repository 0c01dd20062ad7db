//! The runbook of the manual, as text for a terminal.
//!
//! An entry begins with `## CODE: title`. Below it, `### cause, cause` begins the part about those causes.
//! An entry also answers for the alerts of our Prometheus rules that it names between backticks.

use crate::decide::check::CauseKind;
use crate::present::text::style::{Style, Tone, wrapped};

const PAGE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", env!("METAWATCH_RUNBOOK")));
/// The labels that begin the steps of an entry.
const STEPS: [&str; 3] = ["Confirm", "Do", "Don't"];
/// Stands for a blank inside a command while a paragraph is wrapped, so that the command can be copied.
const UNBROKEN: &str = "\u{a0}";

/// What the runbook says about one alert or task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunbookEntry {
    pub(crate) code: &'static str,
    pub(crate) title: &'static str,
    body: &'static str,
}

/// Returns the entries in the order of the page.
pub(crate) fn entries() -> impl Iterator<Item = RunbookEntry> {
    PAGE.split("\n## ").skip(1).filter_map(|section| {
        let (heading, body) = section.split_once('\n')?;
        let (code, title) = heading.trim_end().split_once(": ")?;
        Some(RunbookEntry { code, title, body })
    })
}

impl RunbookEntry {
    /// Returns the alerts of our Prometheus rules that this entry explains under another code.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = &'static str> {
        self.body.split('`').skip(1).step_by(2).filter(|quoted| quoted.starts_with("Metawatch"))
    }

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

    /// Returns the entry with the part about this cause. Without a cause, it ends with a list of the causes.
    pub(crate) fn text(&self, cause: Option<&str>, style: Style, columns: usize) -> String {
        let mut text = style.paint(Tone::Strong, &format!("{}: {}", self.code, self.title)) + "\n";
        text += &paragraphs(self.body.split("\n### ").next().unwrap_or_default(), style, columns);
        let Some(cause) = cause else { return text + &self.list_of_causes(style, columns) };
        for (heading, part) in self.parts().filter(|(heading, _)| causes_in(heading).any(|own| own == cause))
        {
            text += &format!("\n{}\n", style.paint(Tone::Strong, &format!("Cause: {}", heading.trim())));
            text += &paragraphs(part, style, columns);
        }
        text
    }

    /// Lists the causes, each with the first sentence about it. Empty if the entry has no parts.
    fn list_of_causes(&self, style: Style, columns: usize) -> String {
        let Some(first) = self.causes().next() else { return String::new() };
        let mut text = format!("\n{}\n", style.paint(Tone::Strong, "Causes"));
        for (heading, part) in self.parts() {
            let paragraph = part.trim_start().lines().next().unwrap_or_default();
            let sentence = paragraph.split_inclusive(". ").next().unwrap_or_default().trim_end();
            let lines = wrapped(&format!("{}: {sentence}", heading.trim()), columns.saturating_sub(4));
            text += &format!("  {}\n", lines.join("\n    "));
        }
        text + &format!("\nTo see what to do, name the cause: metawatch explain {} {first}\n", self.code)
    }
}

fn causes_in(heading: &str) -> impl Iterator<Item = &str> {
    heading.split(',').map(str::trim)
}

/// Wraps paragraphs of one line each. The text of a step stands to the right of its label. The lines of a code block
/// are never wrapped, so that they can be copied.
fn paragraphs(markdown: &str, style: Style, columns: usize) -> String {
    const INDENT: usize = 11;
    let mut text = String::new();
    let (mut indent, mut is_code) = (2, false);
    for paragraph in markdown.lines().filter(|line| !line.trim().is_empty()) {
        let is_fence = paragraph.starts_with("```");
        if !is_code && !text.is_empty() {
            text.push('\n');
        }
        is_code ^= is_fence;
        if is_fence {
            continue;
        }
        if is_code {
            text += &format!("{:indent$}  {paragraph}\n", "");
            continue;
        }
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
                let is_a_list = cause.is_none() && entry.causes().next().is_some();
                for step in STEPS.into_iter().filter(|_| !is_a_list) {
                    assert!(text.contains(&format!("\n  {step} ")), "{step} is missing:\n{text}");
                }
                assert!(
                    !["**", "](", "```"].iter().any(|mark| text.contains(mark)),
                    "markup is left:\n{text}"
                );
                assert!(text.lines().all(|line| line.chars().count() <= 80), "too wide:\n{text}");
            }
            for (heading, part) in entry.parts() {
                assert!(part.contains("**Confirm:** ") && part.contains("**Do:** "), "{heading}");
            }
        }
    }

    #[test]
    fn a_code_block_stands_apart_and_is_never_wrapped() {
        let markdown = "\nIt is down.\n\n**Do:** start it again.\n\n```sh\n# On its host\nsystemctl start nats\n```\n\nWait.\n";
        let expected = "  It is down.\n\n  Do       start it\n           again.\n\n             # On its host\n             \
                        systemctl start nats\n\n           Wait.\n";
        assert_eq!(paragraphs(markdown, Style::new(false), 22), expected);
    }

    #[test]
    fn an_entry_says_whether_its_check_is_optional() {
        for check in CHECKS {
            let entry = entries().find(|entry| entry.code == check.code).unwrap();
            assert_eq!(entry.body.contains(" is optional"), !check.usual, "{}", check.code);
        }
    }
}

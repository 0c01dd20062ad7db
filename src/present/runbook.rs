//! The runbook and the procedures from the manual, as text for a terminal and as web pages.
//!
//! An entry begins with `## CODE: title`, or `## CODE, CODE: title` if it has several names. Below it,
//! `### cause, cause` begins the section about those causes. A short entry is a table row instead:
//! `| CODE: title | meaning | action |`.
//! If an entry names one of our Prometheus alerts between backticks, it documents that alert too.

pub(crate) mod html;
mod link;
mod markdown;
mod names;
mod passages;
mod plan;

use std::sync::LazyLock;

use crate::message::CauseKind;
use crate::present::text::style::{Style, Tone, wrapped};
pub(crate) use link::RunbookUrl;
use link::Topic;
pub(crate) use passages::Platform;
use passages::unmarked;
pub(crate) use plan::Plan;

/// A file of the manual that is embedded in the program.
#[derive(Clone, Copy)]
struct Guide {
    file: &'static str,
    text: &'static str,
}

macro_rules! guide {
    ($name:literal) => {
        Guide {
            file: concat!($name, ".md"),
            text: include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/", $name, ".md")),
        }
    };
    ($($name:literal)*) => { &[$(guide!($name)),*] };
}

const ALERTS: Guide = guide!("runbook");
const PROCEDURES: Guide = guide!("procedures");
/// The rest of the manual, so that a reader can follow every link without access to the internet.
const OTHER_GUIDES: &[Guide] = guide!(
    "compatibility" "concepts" "connecting" "consumers" "events" "forwarding" "impact" "install" "kubernetes"
    "leaf-nodes" "limits" "metrics" "permissions" "planned-stops" "restarting" "retiring" "start" "superclusters"
    "troubleshooting" "views"
);

const ACTION: &str = "Action";
/// The labels that begin the parts of an entry, in order. Alerts use the first three, and procedures the
/// rest.
const PARTS: [&str; 5] = [ACTION, "Diagnosis", "Caution", "Steps", "Background"];

/// What the manual says about one alert or procedure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunbookEntry {
    pub(crate) code: &'static str,
    pub(crate) title: &'static str,
    file: &'static str,
    /// The heading above the entry, which is not its own if the entry is a table row.
    heading: &'static str,
    body: &'static str,
    /// The last cell of an entry that is a table row.
    row_action: Option<&'static str>,
}

/// A part of an entry, in the form that every output format starts from.
enum Block {
    /// A heading, and the Markdown below it.
    Text { heading: String, text: String },
    /// The list of the entry's causes.
    Causes,
}

/// Returns the alerts and then the procedures, in the order of the manual.
pub(crate) fn entries() -> impl Iterator<Item = RunbookEntry> {
    static ENTRIES: LazyLock<Vec<RunbookEntry>> =
        LazyLock::new(|| entries_in(ALERTS).chain(entries_in(PROCEDURES)).collect());
    ENTRIES.iter().copied()
}

/// Returns the entry with this code, or else the one that covers this Prometheus alert. Case is ignored.
pub(crate) fn find(code: &str) -> Option<RunbookEntry> {
    let is_wanted = |name: &str| name.eq_ignore_ascii_case(code);
    let by_alias = || entries().find(|entry| entry.aliases().any(is_wanted));
    entries().find(|entry| is_wanted(entry.code)).or_else(by_alias)
}

fn entries_in(Guide { file, text }: Guide) -> impl Iterator<Item = RunbookEntry> {
    let sections = text.split("\n## ").skip(1).filter_map(|section| section.split_once('\n'));
    sections.flat_map(move |(heading, body)| -> Vec<_> {
        let heading = heading.trim_end();
        match heading.split_once(": ") {
            Some((codes, title)) => names_in(codes)
                .map(|code| RunbookEntry { code, title, file, heading, body, row_action: None })
                .collect(),
            None => body.lines().filter_map(|row| entry_in_row(file, heading, row)).collect(),
        }
    })
}

fn entry_in_row(file: &'static str, heading: &'static str, row: &'static str) -> Option<RunbookEntry> {
    let mut cells = row.strip_prefix('|')?.split('|').map(str::trim);
    let (code, title) = cells.next()?.split_once(": ")?;
    Some(RunbookEntry { code, title, file, heading, body: cells.next()?, row_action: Some(cells.next()?) })
}

impl RunbookEntry {
    /// Returns the names of the Prometheus alerts that this entry also covers.
    fn aliases(&self) -> impl Iterator<Item = &'static str> {
        self.body.split('`').skip(1).step_by(2).filter(|quoted| quoted.starts_with("Metawatch"))
    }

    /// Returns the heading and the text of each `###` section, which covers particular causes of the alert.
    fn sections(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.body.split("\n### ").skip(1).filter_map(|section| section.split_once('\n'))
    }

    fn section(&self, cause: Option<&str>) -> Option<(&'static str, &'static str)> {
        self.sections().find(|(heading, _)| names_in(heading).any(|own| Some(own) == cause))
    }

    /// Returns the causes that have a section of their own.
    pub(crate) fn causes(&self) -> impl Iterator<Item = &'static str> {
        self.sections().flat_map(|(heading, _)| names_in(heading))
    }

    /// Whether `metawatch explain CODE CAUSE` accepts `cause` for this entry. An entry without per-cause
    /// sections accepts any cause that events can carry.
    pub(crate) fn covers(&self, cause: &str) -> bool {
        if self.sections().next().is_some() {
            return self.causes().any(|own| own == cause);
        }
        serde_json::from_value(cause.into()).is_ok_and(|kind: CauseKind| kind.to_string() == cause)
    }

    /// Returns the parts of the entry with all their passages.
    fn blocks(&self, cause: Option<&str>) -> Vec<Block> {
        let whole = |block| match block {
            Block::Text { heading, text } => Block::Text { heading, text: unmarked(&text) },
            Block::Causes => Block::Causes,
        };
        self.marked_blocks(cause).into_iter().map(whole).collect()
    }

    /// Returns the parts of the entry, beginning with its title. Under each heading (Action first), the text for
    /// `cause` precedes the general text. If the entry has per-cause sections but no cause is given, the causes are
    /// listed instead of an action.
    fn marked_blocks(&self, cause: Option<&str>) -> Vec<Block> {
        let block = |heading: &str, text: &str| Block::Text { heading: heading.into(), text: text.into() };
        let general = self.body.split("\n### ").next().unwrap_or_default();
        let section = self.section(cause);
        let mut blocks = vec![block(&format!("{}: {}", self.code, self.title), until_next_part(general))];
        blocks.extend(match section {
            Some((heading, text)) => {
                Some(block(&format!("Cause: {}", heading.trim()), until_next_part(text)))
            }
            None => self.causes().next().map(|_| Block::Causes),
        });
        for label in PARTS {
            let specific = section.and_then(|(_, text)| part(text, label));
            // If there are per-cause sections, omit the general Action text, which only refers the reader to
            // them.
            let general = match label {
                ACTION if self.causes().next().is_some() => None,
                ACTION => self.row_action.or_else(|| part(general, label)),
                _ => part(general, label),
            };
            let texts: Vec<&str> = specific.into_iter().chain(general).collect();
            if !texts.is_empty() {
                blocks.push(block(label, &texts.join("\n\n")));
            }
        }
        blocks
    }

    /// Renders the entry for a terminal.
    pub(crate) fn text(&self, cause: Option<&str>, style: Style, columns: usize) -> String {
        self.render(self.blocks(cause), style, columns, link_text)
    }

    fn render(
        &self,
        blocks: Vec<Block>,
        style: Style,
        columns: usize,
        link: impl Fn(&str, &str) -> String,
    ) -> String {
        let render = |block| match block {
            Block::Text { heading, text } => format!(
                "{}\n{}",
                style.paint(Tone::Strong, &heading),
                markdown::render(&text, style, columns, &link)
            ),
            Block::Causes => self.list_of_causes(style, columns),
        };
        blocks.into_iter().map(render).collect::<Vec<_>>().join("\n")
    }

    /// Lists the causes, each with the first sentence about it.
    fn list_of_causes(&self, style: Style, columns: usize) -> String {
        let mut text = format!("{}\n", style.paint(Tone::Strong, "Causes"));
        for (heading, section) in self.sections() {
            let item = format!("{}: {}", heading.trim(), first_sentence(section));
            text += &format!("  {}\n", wrapped(&item, columns.saturating_sub(4)).join("\n    "));
        }
        let first = self.causes().next().unwrap_or_default();
        text + &format!("\n  To see what to do, name the cause: metawatch explain {} {first}\n", self.code)
    }
}

fn first_sentence(markdown: &str) -> &str {
    let paragraph = markdown.trim_start().lines().next().unwrap_or_default();
    paragraph.split_inclusive(". ").next().unwrap_or_default().trim_end()
}

fn names_in(heading: &str) -> impl Iterator<Item = &str> {
    heading.split(',').map(str::trim)
}

/// Returns the text of the part that begins with `**label:**`.
fn part<'a>(markdown: &'a str, label: &str) -> Option<&'a str> {
    markdown.split_once(&format!("\n**{label}:**")).map(|(_, rest)| until_next_part(rest))
}

fn until_next_part(markdown: &str) -> &str {
    let end = PARTS.iter().filter_map(|label| markdown.find(&format!("\n**{label}:**"))).min();
    markdown[..end.unwrap_or(markdown.len())].trim()
}

/// Turns a link into something that a terminal user can follow: the `explain` command for another entry, or
/// else the link's text as a title in the manual.
fn link_text(words: &str, target: &str) -> String {
    match Topic::at(target) {
        Some(topic) => format!("{words} (`metawatch explain {}`)", topic.name(' ')),
        None => format!("\"{words}\" in the manual"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::check::CHECKS;

    /// Returns everything that `explain` can print for an entry, each with its cause.
    fn printed(entry: RunbookEntry) -> Vec<(Option<&'static str>, String)> {
        let causes = entry.causes().map(Some).chain([None]);
        causes.map(|cause| (cause, entry.text(cause, Style::new(false), 80))).collect()
    }

    fn labels(markdown: &str) -> Vec<&str> {
        markdown.lines().filter_map(|line| Some(line.strip_prefix("**")?.split_once(":**")?.0)).collect()
    }

    #[test]
    fn runbook_lists_and_documents_every_check() {
        for code in CHECKS.iter().map(|check| check.code).chain(["MetawatchQuiet"]) {
            assert_eq!(entries().filter(|entry| entry.code == code).count(), 1, "{code}");
        }
        for check in CHECKS {
            let is_listed = ALERTS.text.lines().any(|line| line.starts_with(&format!("| [{}]", check.code)));
            assert_eq!(is_listed, check.usual, "{}", check.code);
        }
        let headings = [ALERTS.text, PROCEDURES.text].into_iter().flat_map(str::lines);
        for heading in headings.filter_map(|line| line.strip_prefix("## ")) {
            let has_entry = entries().any(|entry| entry.heading == heading);
            assert!(has_entry || heading == "Checks", "`{heading}` is not `CODE: title`");
        }
    }

    #[test]
    fn alert_entries_start_with_action() {
        for entry in entries_in(ALERTS) {
            let texts = entry.body.split("\n### ").filter(|_| entry.row_action.is_none());
            for found in texts.map(labels) {
                let in_order: Vec<_> =
                    PARTS[..3].iter().copied().filter(|part| found.contains(part)).collect();
                assert!(found.first() == Some(&ACTION) && found == in_order, "{}: {found:?}", entry.code);
            }
            for (cause, text) in printed(entry) {
                let first =
                    if cause.is_none() && entry.causes().next().is_some() { "Causes" } else { ACTION };
                assert!(text.lines().take(12).any(|line| line == first), "{text}");
            }
        }
    }

    /// A reader who is sent into the middle of a procedure misses the warnings before that step.
    #[test]
    fn links_lead_to_whole_procedures() {
        let jump = regex::Regex::new(r"(?i)\[[^\]]*\bsteps? \d[^\]]*\]\(|steps? \d+ there").unwrap();
        let jumps: Vec<_> =
            [ALERTS.text, PROCEDURES.text].iter().flat_map(|text| jump.find_iter(text)).collect();
        assert!(jumps.is_empty(), "{jumps:#?}");
    }

    #[test]
    fn procedure_steps_numbered_consecutively() {
        for entry in entries_in(PROCEDURES) {
            assert!([&PARTS[3..4], &PARTS[3..]].contains(&&labels(entry.body)[..]), "{}", entry.code);
            let steps = part(entry.body, "Steps").unwrap().lines();
            let numbers: Vec<usize> =
                steps.filter_map(|line| line.split_once(". ")?.0.parse().ok()).collect();
            assert!(numbers.len() > 1 && numbers.iter().copied().eq(1..=numbers.len()), "{}", entry.code);
        }
    }

    #[test]
    fn entries_fit_80_columns_without_markup() {
        for (_, text) in entries().flat_map(printed) {
            assert!(
                !["**", "](", "```", "\n  |"].iter().any(|mark| text.contains(mark)),
                "markup is left:\n{text}"
            );
            assert!(text.lines().all(|line| line.chars().count() <= 80), "too wide:\n{text}");
        }
    }

    #[test]
    fn warnings_are_bold_on_a_terminal() {
        let meta_log = entries().find(|entry| entry.code == "meta-log").unwrap();
        let text = meta_log.text(None, Style::new(true), 100);
        assert!(text.contains("\n  \u{1b}[1mDon't restart or reload the servers, free space"), "{text}");
        for entry in entries() {
            for (cause, plain) in printed(entry) {
                let styled = entry.text(cause, Style::new(true), 80);
                // A pager or `grep` shows single lines, so each one must end its own bold text.
                let is_closed =
                    |line: &str| line.matches("\u{1b}[1m").count() == line.matches("\u{1b}[0m").count();
                assert!(styled.lines().all(is_closed), "{styled}");
                assert_eq!(styled.replace("\u{1b}[1m", "").replace("\u{1b}[0m", ""), plain);
            }
        }
    }

    #[test]
    fn links_become_commands_or_manual_titles() {
        for (target, expected) in [
            ("procedures.md#restart-what-a-restart-can-cost", "this (`metawatch explain restart`)"),
            ("#meta_103-a-crash-loop", "this (`metawatch explain META_103`)"),
            ("#ghost-replaced", "this (`metawatch explain META_001 ghost`)"),
            ("retiring.md#retiring-a-leaf-domain", "\"this\" in the manual"),
            ("retiring.md", "\"this\" in the manual"),
        ] {
            assert_eq!(link_text("this", target), expected);
        }
    }

    #[test]
    fn runbook_says_which_checks_are_optional() {
        for check in CHECKS {
            let entry = entries().find(|entry| entry.code == check.code).unwrap();
            assert_eq!(entry.heading == "Optional checks", !check.usual, "{}", check.code);
        }
    }
}

//! Turns a topic of the manual into the plan for one incident: one list of steps, with the incident's names, without
//! the passages that don't apply, and with the shared procedures in place.
//!
//! Steps keep their numbers, because the text refers to them. The manual has one paragraph on each line.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::Lines;

use super::Block;
use super::link::Topic;
use super::names::{Names, escaped};
use super::passages::{Line, Omission, Platform, STEPS, omission};
use crate::present::text::style::Style;
use crate::publish::history::Situation;

const FENCE: &str = "```";
const REMINDER: &str = "Add your credentials to each command, and replace any `<PLACEHOLDER>`.";

/// A topic, as it applies to one incident.
#[derive(Clone, Copy)]
pub(crate) struct Plan<'a> {
    pub(super) topic: Topic,
    pub(crate) situation: &'a Situation,
    pub(super) platform: Option<Platform>,
}

/// Shows passages that were left out, given a note that says why, and their Markdown.
type Fold = fn(&str, &str) -> String;

impl<'a> Plan<'a> {
    /// Returns the plan for `topic`, such as `META_001.crashed`, or else the one with which the incident's repair
    /// starts. Returns `None` if this release lacks the topic.
    pub(crate) fn new(
        situation: &'a Situation,
        topic: Option<&str>,
        platform: Option<Platform>,
    ) -> Option<Self> {
        let topic = match topic.or(situation.procedure.as_deref()) {
            Some(topic) => Topic::parse(topic, '.'),
            None => own_entry(situation),
        };
        Some(Self { topic: topic?, situation, platform })
    }

    /// Returns the plan that the arguments of `explain` ask for: an optional topic, and then an optional incident.
    pub(crate) fn choose(situations: &'a [Situation], words: &[&str], platform: Platform) -> Option<Self> {
        let plan = |situation, topic: &str| {
            Self::new(situation, (!topic.is_empty()).then_some(topic), Some(platform))
        };
        if let Some((last, topic)) = words.split_last()
            && let Some(named) = situations.iter().find(|it| it.ids.iter().any(|id| id == last))
        {
            return plan(named, &topic.join("."));
        }
        let Some((code, cause)) = words.split_first() else { return plan(situations.first()?, "") };
        let entry = super::find(code).filter(|entry| cause.iter().all(|cause| entry.covers(cause)))?;
        if entry.file == super::PROCEDURES.file {
            return plan(situations.first()?, code);
        }
        let alerts = || situations.iter().filter(|it| it.check == entry.code);
        let with_cause = alerts().find(|it| it.is_open && it.section.as_deref() == cause.first().copied());
        plan(with_cause.or_else(|| alerts().next())?, "")
    }

    pub(super) fn incident(&self) -> &'a str {
        self.situation.ids.first().map_or("", String::as_str)
    }

    /// Returns the plan's parts, beginning with its title.
    pub(super) fn blocks(&self, fold: Fold) -> Vec<Block> {
        let mut writer = Writer { plan: self, fold, shown: BTreeSet::from([self.topic.entry.heading]) };
        let names = Names::new(self.topic.entry.code, self.situation);
        let scope = Scope { names: &names, is_part: false, is_folded: false };
        let mut blocks = self.topic.entry.marked_blocks(self.topic.cause);
        for (place, block) in blocks.iter_mut().enumerate() {
            let Block::Text { text, .. } = block else { continue };
            *text = writer.write(text, scope);
            if place == 0 {
                text.extend(names.stream_list().map(|list| list + "\n\n"));
                *text = format!("{}\n\n{text}{REMINDER}", self.introduction(&names));
            }
        }
        blocks.retain(|block| !matches!(block, Block::Text { text, .. } if text.trim().is_empty()));
        blocks
    }

    fn introduction(&self, names: &Names<'_>) -> String {
        let Situation { summary, is_open, timestamp, versions, .. } = self.situation;
        let time = escaped(timestamp.get(11..19).unwrap_or_default());
        let state = if *is_open { "open" } else { "**no longer open**" };
        let mut text = format!("{}\n\nAt {time} UTC, this alert was {state}.", escaped(summary));
        if !versions.is_empty() {
            text +=
                &format!(" You run nats-server {}.", escaped(&Vec::from_iter(versions.clone()).join(", ")));
        }
        text.extend(names.server.map(|server| format!(" These steps are for **{}** only.", escaped(server))));
        if let Some(own) = own_entry(self.situation).filter(|own| own.entry.code != self.topic.entry.code) {
            text += &format!(" If this procedure doesn't fit, see [the alert's entry]({}).", own.link());
        }
        text
    }

    /// Renders the plan for a terminal.
    pub(crate) fn text(&self, style: Style, columns: usize) -> String {
        let platform = self.platform.unwrap_or(Platform::Hosts).as_str();
        let link = |words: &str, target: &str| match Topic::at(target) {
            Some(topic) => {
                format!(
                    "{words} (`metawatch explain {} {} --plan {platform}`)",
                    topic.name('.'),
                    self.incident()
                )
            }
            None => super::link_text(words, target),
        };
        self.topic.entry.render(self.blocks(|note, _| format!("({note})")), style, columns, link)
    }
}

fn own_entry(situation: &Situation) -> Option<Topic> {
    Topic::parse(&format!("{}.{}", situation.check, situation.section.as_deref().unwrap_or_default()), '.')
}

struct Writer<'a> {
    plan: &'a Plan<'a>,
    fold: Fold,
    /// The headings of the topics in the plan so far. A second reference to one stays a link.
    shown: BTreeSet<&'static str>,
}

#[derive(Clone, Copy)]
struct Scope<'a> {
    names: &'a Names<'a>,
    /// Whether the text belongs to a procedure that is shown inside another.
    is_part: bool,
    /// Whether the text is inside a fold, which has all its passages.
    is_folded: bool,
}

impl Writer<'_> {
    fn write(&mut self, markdown: &str, scope: Scope<'_>) -> String {
        let (mut text, mut lines) = (String::new(), markdown.trim().lines().peekable());
        while let Some(line) = lines.next() {
            if line.starts_with(FENCE) {
                let commands = lines.by_ref().take_while(|line| *line != FENCE);
                let commands: String = commands.map(|line| scope.names.in_command(line) + "\n").collect();
                text += &format!("{line}\n{commands}{FENCE}\n\n");
            } else if !line.is_empty() {
                let (marker, words) = line.split_at(marker_length(line));
                let block = self.block(marker, words, &nested(&mut lines, marker.len()), scope);
                let indented = block.trim().replace('\n', &format!("\n{:1$}", "", marker.len()));
                text.extend((!indented.is_empty()).then(|| format!("{marker}{indented}\n\n")));
            }
        }
        text.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
    }

    /// Writes a paragraph or a list item, with what belongs to it.
    fn block(&mut self, marker: &str, words: &str, nested: &str, scope: Scope<'_>) -> String {
        let Plan { situation, platform, .. } = *self.plan;
        let Line { kept, mut omitted } = Line::new(words, |condition| {
            omission(condition, situation, platform, scope.is_part).filter(|_| !scope.is_folded)
        });
        let is_step = marker.starts_with(|it: char| it.is_ascii_digit());
        let mut text = String::new();
        if !kept.is_empty() {
            let (words, parts) = self.with_parts(&kept, scope);
            text = format!("{}\n\n{}{parts}", scope.names.in_text(&words), self.write(nested, scope));
        } else if let Some((_, passage)) = omitted.last_mut() {
            *passage += &format!("\n\n{nested}");
        }
        let (mut reasons, mut folded) = (Vec::new(), String::new());
        for (why, passage) in &omitted {
            let Omission::For(reason) = why else { continue };
            reasons.extend((!reasons.contains(&&**reason)).then_some(&**reason));
            folded += &self.write(passage, Scope { is_folded: true, ..scope });
        }
        let verb = if kept.is_empty() && is_step { "Skip" } else { "Omitted" };
        if !reasons.is_empty() {
            text += &(self.fold)(&format!("{verb}: for {}", reasons.join(", ")), &folded);
        } else if kept.is_empty() && is_step {
            text += "Skip this step.";
        }
        text
    }

    /// Returns the line without the links whose procedures belong in place, and the text of those procedures.
    fn with_parts(&mut self, line: &str, scope: Scope<'_>) -> (String, String) {
        let (mut words, mut parts) = (String::new(), String::new());
        for piece in line.split_inclusive(STEPS) {
            let linked = piece.strip_suffix(STEPS).filter(|_| !scope.is_folded).and_then(final_link);
            match linked.filter(|(.., topic)| self.shown.insert(topic.entry.heading)) {
                Some((before, label, topic)) => {
                    words += &format!("{before}{label}");
                    parts += &self.part(topic);
                }
                None => words += &piece.replace(STEPS, ""),
            }
        }
        (words, parts)
    }

    fn part(&mut self, topic: Topic) -> String {
        let names = Names::new(topic.entry.code, self.plan.situation);
        let scope = Scope { names: &names, is_part: true, is_folded: false };
        let mut part = names.stream_list().map(|list| list + "\n\n").unwrap_or_default();
        for block in topic.entry.marked_blocks(topic.cause) {
            let Block::Text { text, .. } = block else { continue };
            part += &self.write(&text, scope);
        }
        part
    }
}

/// Returns the text before the link that ends `text`, and that link's label and topic.
fn final_link(text: &str) -> Option<(&str, &str, Topic)> {
    let (rest, target) = text.strip_suffix(')')?.rsplit_once("](")?;
    let (before, label) = rest.rsplit_once('[')?;
    Some((before, label, Topic::at(target)?))
}

/// Returns the length of the marker of a list item, with its space, or 0 for a paragraph.
fn marker_length(line: &str) -> usize {
    let first = line.split(' ').next().unwrap_or_default();
    let is_number = first.strip_suffix('.').is_some_and(|number| number.parse::<u8>().is_ok());
    if first == "-" || is_number { first.len() + 1 } else { 0 }
}

/// Takes the lines that are nested in a list item, without their indent, or the commands below a paragraph.
fn nested(lines: &mut Peekable<Lines<'_>>, indent: usize) -> String {
    let (mut text, mut is_command) = (String::new(), false);
    while let Some(line) = lines.next_if(|line| match indent {
        0 => is_command || line.is_empty() || line.starts_with(FENCE),
        _ => line.is_empty() || line.starts_with(' '),
    }) {
        is_command ^= line.starts_with(FENCE);
        text += line.get(indent..).unwrap_or_default();
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests;

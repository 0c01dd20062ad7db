//! The report as a Nagios plugin prints it: one line, performance data after `|`, then details.

use std::collections::BTreeSet;

use super::words::shown_or;
use super::{CheckReport, FINDINGS_MAX, GroupNumbers, Report};
use crate::base::text::{printable, shortened};
use crate::publish::event::GROUPS_NAMED_MAX;

/// The maximum size of the summary, in bytes. If the per-group performance data exceeds this size, totals are
/// printed first. Some monitoring systems keep only the first 1 kB of a line.
const LINE_PART_MAX: usize = 500;
/// The maximum size in bytes of all per-group performance data. It keeps the first line below 4 kB.
const GROUP_LABELS_MAX: usize = 3_000;

pub(crate) fn render(Report { check: report, assets }: Report<'_>) -> String {
    let mut text = format!(
        "{} metawatch {} | {}\n",
        report.status.as_str(),
        sanitize(&shortened(&report.summary, LINE_PART_MAX)),
        performance_data(report)
    );
    text.push_str(&assets.lines());
    let mut line = |line: String| text.extend([&sanitize(&line), "\n"]);
    for finding in report.bad().take(FINDINGS_MAX) {
        line(format!("{} {} {}", finding.check, finding.group, finding.summary));
        if let Some(cause) = &finding.cause {
            line(format!("  because {}", cause.because.join(", ")));
        }
        for diagnosis in &finding.diagnosis {
            line(format!("  {} ({})", diagnosis.in_words(), diagnosis.asked));
        }
        for advice in &finding.advice {
            let command = advice.command.as_ref().map_or_default(|command| format!(": {command}"));
            line(format!("  next: {}{command}", advice.action));
        }
    }
    if let more @ 1.. = report.bad().count().saturating_sub(FINDINGS_MAX) {
        line(format!("and {more} more findings: see --format json"));
    }
    report.warnings.iter().for_each(|warning| line(format!("warning: {warning}")));
    report.notes.iter().for_each(|note| line(format!("note: {note}")));
    report.other_reasons().for_each(|reason| line(format!("unknown: {reason}")));
    text
}

/// Replaces the characters that Nagios interprets: newlines, and `|`, which starts the performance data.
fn sanitize(text: &str) -> String {
    printable(text).replace('|', "/")
}

fn performance_data(report: &CheckReport) -> String {
    let mut named = of_groups(&report.groups);
    let fitting =
        named.take_if(|named| report.groups.len() <= GROUPS_NAMED_MAX && size(named) <= LINE_PART_MAX);
    let mut data = fitting.unwrap_or_else(|| sums(report));
    if let Some(epoch) = &report.facts {
        data.push(format!("servers={};;;0;{}", epoch.heard, epoch.expected));
        data.push(format!("elapsed={:.3}s", epoch.closed.since(epoch.opened).as_secs_f64()));
    } else {
        data.push("servers=0".to_owned());
    }
    // The per-group values come last, so that the totals survive if the line is truncated.
    data.extend(named.into_iter().flatten());
    data.join(" ")
}

fn size(data: &[String]) -> usize {
    data.iter().map(|one| one.len() + 1).sum()
}

/// Returns the performance data of each group, or `None` if it exceeds [`GROUP_LABELS_MAX`].
fn of_groups(groups: &[GroupNumbers]) -> Option<Vec<String>> {
    groups.iter().try_fold(Vec::new(), |mut data, group| {
        let prefix =
            if groups.len() > 1 { format!("{}.", label(&group.numbers.name)) } else { String::new() };
        let mut own = combined(std::slice::from_ref(group));
        own.insert(2, format!("quorum={}", value_or_unknown(group.numbers.quorum)));
        data.extend(own.iter().map(|one| format!("{prefix}{one}")));
        (size(&data) <= GROUP_LABELS_MAX).then_some(data)
    })
}

fn sums(report: &CheckReport) -> Vec<String> {
    let bad: BTreeSet<&str> = report.bad().map(|finding| finding.group.as_str()).collect();
    let counts = vec![format!("groups={}", report.groups.len()), format!("groups_bad={}", bad.len())];
    [counts, combined(&report.groups)].concat()
}

/// Aggregates the performance data of `groups`. Counts are summed, and `failures_left` and `lag` get the
/// worst value. A sum is unknown if any of its terms is unknown.
fn combined(groups: &[GroupNumbers]) -> Vec<String> {
    let sum = |of: fn(&GroupNumbers) -> Option<u64>| groups.iter().map(of).sum::<Option<u64>>();
    let peers = sum(|group| group.numbers.size);
    // Nagios allows `U` only for the value, so an unknown maximum is left empty.
    let most = shown_or(peers, "");
    vec![
        format!("peers={}", value_or_unknown(peers)),
        format!("online={};;;0;{most}", value_or_unknown(sum(|group| group.numbers.online))),
        format!(
            "failures_left={}",
            value_or_unknown(groups.iter().map(|group| group.numbers.failures_left).min().flatten())
        ),
        format!("offline={}", value_or_unknown(sum(|group| Some(group.offline)))),
        format!("suspected={}", value_or_unknown(sum(|group| Some(group.suspected)))),
        format!("silent={}", value_or_unknown(sum(|group| Some(group.silent)))),
        format!("not_current={}", value_or_unknown(sum(|group| Some(group.not_current)))),
        format!("lag={}", value_or_unknown(groups.iter().filter_map(|group| group.lag).max())),
    ]
}

/// In performance data, `U` is an unknown value.
fn value_or_unknown(value: Option<impl ToString>) -> String {
    shown_or(value, "U")
}

/// Replaces characters that aren't allowed in a performance data label, such as spaces, quotes and `=`.
fn label(name: &str) -> String {
    let plain = |character: char| {
        if character.is_ascii_alphanumeric() || "-_.".contains(character) { character } else { '_' }
    };
    name.chars().map(plain).collect()
}

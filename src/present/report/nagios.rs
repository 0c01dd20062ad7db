//! The report as a Nagios plugin prints it: one line, performance data after `|`, then details.

use std::collections::BTreeSet;

use super::{CheckReport, FINDINGS_MAX, GroupNumbers, Report};
use crate::base::name::{printable, shortened};
pub use crate::compat::present::nagios_page as page;
use crate::publish::event::GROUPS_NAMED_MAX;

/// The largest size of the summary, and of performance data without sums, in bytes: some monitoring systems
/// keep only 1 kB of a line.
const LINE_PART_MAX: usize = 500;
/// The largest size of the labels of all groups, in bytes. With it, the first line stays below 4 kB.
const GROUP_LABELS_MAX: usize = 3_000;

/// Returns the report.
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
            let command = advice.command.as_ref().map_or_else(String::new, |command| format!(": {command}"));
            line(format!("  next: {}{command}", advice.action));
        }
    }
    if let Some(more) = report.bad().count().checked_sub(FINDINGS_MAX).filter(|more| *more > 0) {
        line(format!("and {more} more findings: see --format json"));
    }
    report.warnings.iter().for_each(|warning| line(format!("warning: {warning}")));
    report.notes.iter().for_each(|note| line(format!("note: {note}")));
    report.other_reasons().for_each(|reason| line(format!("unknown: {reason}")));
    text
}

/// Removes characters with a special meaning: `|` starts the performance data, a line end the next line.
fn sanitize(text: &str) -> String {
    printable(text).replace('|', "/")
}

fn performance_data(report: &CheckReport) -> String {
    let named = of_groups(&report.groups);
    let fits = |named: &Vec<String>| report.groups.len() <= GROUPS_NAMED_MAX && size(named) <= LINE_PART_MAX;
    let (mut data, named) = match named {
        Some(named) if fits(&named) => (named, None),
        named => (sums(report), named),
    };
    if let Some(epoch) = &report.epoch {
        data.push(format!("servers={};;;0;{}", epoch.heard, epoch.expected));
        data.push(format!("elapsed={:.3}s", report.elapsed.as_secs_f64()));
    } else {
        data.push("servers=0".to_owned());
    }
    // They come last, so that a reader that cuts the line keeps the sums.
    data.extend(named.into_iter().flatten());
    data.join(" ")
}

fn size(data: &[String]) -> usize {
    data.iter().map(|one| one.len() + 1).sum()
}

/// Returns the labels of each group; `None` if they do not fit.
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

/// Combines groups into one: sums, and the worst value for the failures left and the lag. If a part of a sum
/// is unknown, the sum is, too.
fn combined(groups: &[GroupNumbers]) -> Vec<String> {
    let sum = |of: fn(&GroupNumbers) -> Option<u64>| groups.iter().map(of).sum::<Option<u64>>();
    let peers = sum(|group| group.numbers.size);
    // Only a value may be unknown, a maximum is a number or absent.
    let most = peers.map_or_else(String::new, |peers| peers.to_string());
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
    value.map_or_else(|| "U".to_owned(), |value| value.to_string())
}

/// Replaces characters that a label cannot hold, such as blanks, quotes and equals signs.
fn label(name: &str) -> String {
    let plain = |character: char| {
        if character.is_ascii_alphanumeric() || "-_.".contains(character) { character } else { '_' }
    };
    name.chars().map(plain).collect()
}

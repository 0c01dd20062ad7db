//! The report as a Nagios plugin prints it: one line, performance data after `|`, then details.

use std::collections::BTreeSet;

use crate::event::GROUPS_NAMED_MAX;
use crate::name::{printable, shortened};
use crate::report::{CheckReport, FINDINGS_MAX, GroupNumbers};

/// The largest size of the summary, and of performance data without sums, in bytes: some monitoring systems
/// keep only 1 kB of a line.
const LINE_PART_MAX: usize = 500;
/// The largest size of the labels of all groups, in bytes. With it, the first line stays below 4 kB.
const GROUP_LABELS_MAX: usize = 3_000;

/// Returns the report.
pub fn page(report: &CheckReport) -> String {
    let mut text = format!(
        "{} metawatch {} | {}\n",
        report.status.as_str(),
        clean(&shortened(&report.summary, LINE_PART_MAX)),
        performance(report)
    );
    for finding in report.bad().take(FINDINGS_MAX) {
        text.push_str(&clean(&format!("{} {} {}", finding.check, finding.group, finding.summary)));
        text.push('\n');
        if let Some(cause) = &finding.cause {
            text.push_str(&clean(&format!("  because {}", cause.because.join(", "))));
            text.push('\n');
        }
        for diagnosis in &finding.diagnosis {
            text.push_str(&clean(&format!("  {} ({})", diagnosis.in_words(), diagnosis.asked)));
            text.push('\n');
        }
        for advice in &finding.advice {
            let command = advice.command.as_ref().map_or_else(String::new, |command| format!(": {command}"));
            text.push_str(&clean(&format!("  next: {}{command}", advice.action)));
            text.push('\n');
        }
    }
    if let Some(more) = report.bad().count().checked_sub(FINDINGS_MAX).filter(|more| *more > 0) {
        text.push_str(&format!("and {more} more findings: see --format json\n"));
    }
    for (kind, remarks) in [("warning", &report.warnings), ("note", &report.notes)] {
        for remark in remarks {
            text.push_str(&clean(&format!("{kind}: {remark}")));
            text.push('\n');
        }
    }
    for reason in report.other_reasons() {
        text.push_str(&clean(&format!("not known: {reason}")));
        text.push('\n');
    }
    text
}

/// Removes characters with a special meaning: `|` starts the performance data, a line end the next line.
fn clean(text: &str) -> String {
    printable(text).replace('|', "/")
}

fn performance(report: &CheckReport) -> String {
    let size = |data: &[String]| data.iter().map(|one| one.len() + 1).sum::<usize>();
    let named = of_groups(&report.groups);
    let (mut data, named) = if report.groups.len() > GROUPS_NAMED_MAX || size(&named) > LINE_PART_MAX {
        (sums(report), named)
    } else {
        (named, Vec::new())
    };
    if let Some(epoch) = &report.epoch {
        data.push(format!("servers={};;;0;{}", epoch.heard, epoch.expected));
        data.push(format!("elapsed={:.3}s", report.elapsed.as_secs_f64()));
    } else {
        data.push("servers=0".to_owned());
    }
    // They come last, so that a reader that cuts the line keeps the sums.
    if size(&named) <= GROUP_LABELS_MAX {
        data.extend(named);
    }
    data.join(" ")
}

fn of_groups(groups: &[GroupNumbers]) -> Vec<String> {
    let several = groups.len() > 1;
    let mut data = Vec::new();
    for group in groups {
        let prefix = if several { format!("{}.", label(&group.numbers.name)) } else { String::new() };
        data.extend(of_group(group).into_iter().map(|(name, value)| format!("{prefix}{name}={value}")));
    }
    data
}

/// Combines many groups into one: sums, and the worst value for the failures left and the lag. If a part of a
/// sum is unknown, the sum is, too.
fn sums(report: &CheckReport) -> Vec<String> {
    let groups = &report.groups;
    let known = |value: Option<String>| value.unwrap_or_else(|| "U".to_owned());
    let sum = |of: fn(&GroupNumbers) -> Option<u64>| {
        known(groups.iter().map(of).sum::<Option<u64>>().map(|sum| sum.to_string()))
    };
    let bad: BTreeSet<&str> = report.bad().map(|finding| finding.group.as_str()).collect();
    let left = groups.iter().map(|group| group.numbers.failures_left).collect::<Option<Vec<_>>>();
    let left = left.and_then(|left| left.into_iter().min()).map(|left| left.to_string());
    let peers = sum(|group| group.numbers.size);
    // Only a value may be unknown, a maximum is a number or absent.
    let most = if peers == "U" { "" } else { peers.as_str() };
    [
        ("groups", groups.len().to_string()),
        ("groups_bad", bad.len().to_string()),
        ("peers", peers.clone()),
        ("online", format!("{};;;0;{most}", sum(|group| group.numbers.online))),
        ("failures_left", known(left)),
        ("offline", sum(|group| Some(group.offline))),
        ("suspected", sum(|group| Some(group.suspected))),
        ("silent", sum(|group| Some(group.silent))),
        ("not_current", sum(|group| Some(group.not_current))),
        ("lag", known(groups.iter().filter_map(|group| group.lag).max().map(|lag| lag.to_string()))),
    ]
    .map(|(name, value)| format!("{name}={value}"))
    .into()
}

fn of_group(group: &GroupNumbers) -> Vec<(&'static str, String)> {
    let numbers = &group.numbers;
    // In performance data, `U` is an unknown value.
    let known = |value: Option<String>| value.unwrap_or_else(|| "U".to_owned());
    let size = numbers.size.map(|size| size.to_string());
    vec![
        ("peers", known(size.clone())),
        (
            "online",
            format!(
                "{};;;0;{}",
                known(numbers.online.map(|online| online.to_string())),
                size.unwrap_or_default()
            ),
        ),
        ("quorum", known(numbers.quorum.map(|quorum| quorum.to_string()))),
        ("failures_left", known(numbers.failures_left.map(|left| left.to_string()))),
        ("offline", group.offline.to_string()),
        ("suspected", group.suspected.to_string()),
        ("silent", group.silent.to_string()),
        ("not_current", group.not_current.to_string()),
        ("lag", known(group.lag.map(|lag| lag.to_string()))),
    ]
}

/// Replaces characters that a label cannot hold, such as blanks, quotes and equals signs.
fn label(name: &str) -> String {
    let plain = |character: char| {
        if character.is_ascii_alphanumeric() || "-_.".contains(character) { character } else { '_' }
    };
    name.chars().map(plain).collect()
}

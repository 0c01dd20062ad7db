//! Tells the findings that `known.txt` lists from new ones.

use std::fmt;

use super::judge::Finding;
use super::rows::Row;

/// The result of a finding or a row, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Ok,
    ServerBug,
    Known,
    Failed,
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Ok => "ok",
            Self::ServerBug => "server bug",
            Self::Known => "known",
            Self::Failed => "FAILED",
        })
    }
}

pub(super) fn verdict(row: &Row, finding: &Finding) -> Verdict {
    let names = Vec::from_iter(row.steps.iter().map(|step| format!("{}/{}", row.layout.name(), step.name)));
    let lines = include_str!("known.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let verdicts = lines.filter_map(|line| {
        let [whose, versions, rows, rule, about] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
            panic!("known.txt has a line without five fields: {line}");
        };
        let is_version = versions == "all" || versions.split(' ').any(|it| row.version.starts_with(it));
        let is_row = |it: &str| {
            it == "all" || names.iter().any(|name| name == it || name.ends_with(&format!("/{it}")))
        };
        let is_finding =
            rule == format!("{:?}", finding.rule) && about.split(' ').any(|it| it == finding.about);
        let verdict = if whose == "server" { Verdict::ServerBug } else { Verdict::Known };
        (is_version && rows.split(' ').any(is_row) && is_finding).then_some(verdict)
    });
    verdicts.min().unwrap_or(Verdict::Failed)
}

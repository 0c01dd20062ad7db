//! The passages of the manual that only some incidents need.
//!
//! `<!--only:CONDITION-->` ends such a passage, which begins at the last `<!--from-->`, or else with its line. A whole
//! line takes along what is nested in it, or the commands below it. Comments are used because Markdown viewers hide
//! them. `<!--steps-->` after a link says that a plan shows that procedure in place.

use crate::observe::wire::version::{deletes_redeclared_streams, may_precede};
use crate::publish::history::Situation;

const FROM: &str = "<!--from-->";
const ONLY: &str = "<!--only:";
const END: &str = "-->";
pub(super) const STEPS: &str = "<!--steps-->";

/// Where the servers run, which the reader chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Platform {
    Hosts,
    Kubernetes,
}

impl Platform {
    pub(crate) const ALL: [Self; 2] = [Self::Hosts, Self::Kubernetes];

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|platform| platform.as_str() == text)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Hosts => "hosts",
            Self::Kubernetes => "kubernetes",
        }
    }
}

/// Why a passage is left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Omission {
    /// The reader needs no reason: the passage is for another platform, for reading the procedure on its own, or only
    /// says in general what the alert's summary says.
    Expected,
    /// What the passage is for, such as `versions before 2.15`.
    For(String),
}

/// Returns why a passage with this condition doesn't apply; `None` if it does, or may.
pub(super) fn omission(
    condition: &str,
    situation: &Situation,
    platform: Option<Platform>,
    is_part: bool,
) -> Option<Omission> {
    let no_version = |applies: &dyn Fn(&str) -> bool| {
        !situation.versions.is_empty() && !situation.versions.iter().any(|version| applies(version))
    };
    let reason = |is_left_out: bool, what: &str| is_left_out.then(|| Omission::For(what.to_owned()));
    match condition {
        "hosts" | "kubernetes" => platform.filter(|it| it.as_str() != condition).map(|_| Omission::Expected),
        "general" => (!situation.summary.is_empty()).then_some(Omission::Expected),
        "alone" => is_part.then_some(Omission::Expected),
        "interest" => {
            reason(situation.interest_streams.as_ref().is_some_and(|it| it.count == 0), "interest streams")
        }
        "leaf-domain" => reason(situation.has_one_domain, "leaf domains"),
        "supercluster" => reason(situation.has_one_cluster, "superclusters"),
        "removed" => reason(situation.is_still_a_peer, "a removed server"),
        "several-down" => reason(situation.is_only_fault, "several failed servers"),
        "empties-streams" => reason(no_version(&deletes_redeclared_streams), "2.12.14 and 2.14.4"),
        _ => {
            let bound = condition.strip_prefix("before-")?;
            reason(no_version(&|version| may_precede(version, bound)), &format!("versions before {bound}"))
        }
    }
}

/// One line of the manual, without the passages that don't apply.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) kept: String,
    /// The passages that were left out, each with its reason.
    pub(super) omitted: Vec<(Omission, String)>,
}

impl Line {
    pub(super) fn new(mut text: &str, omission: impl Fn(&str) -> Option<Omission>) -> Self {
        let mut line = Self::default();
        while let Some((before, rest)) = text.split_once(ONLY)
            && let Some((condition, rest)) = rest.split_once(END)
        {
            let start = before.find(FROM).map_or(0, |at| line.kept.len() + at);
            line.kept += &before.replace(FROM, "");
            if let Some(why) = omission(condition) {
                let passage = line.kept.split_off(start);
                line.omitted.extend((!passage.is_empty()).then_some((why, passage)));
            }
            text = rest;
        }
        line.kept = (line.kept + text).trim_start().to_owned();
        line
    }
}

/// Returns the text with all its passages, and without the marks.
pub(super) fn unmarked(text: &str) -> String {
    Line::new(text, |_| None).kept.replace(STEPS, "")
}

//! META_105: the servers of a group came back without their streams. They elect a leader and look healthy, so
//! no other check shows it.
//!
//! Source: `streams` and `storage` of each member's own reply, before and after its restart.

use std::collections::BTreeSet;

use super::level::fault;
use super::{Check, Context, Judgement, Problem, Severity, Situation, Subject, Verdict};
use crate::base::code;
use crate::name::{bytes, join_some, thousands};
use crate::view::{GroupView, Stored};

pub(super) const CHECK: Check = Check {
    code: code::META_105,
    title: "NATS Streams Lost",
    category: "Change",
    severity: Severity::Warning,
    event: "streams_lost",
    usual: true,
    about: Subject::Condition,
    well: "{} has streams",
    run: super::findings_only,
};

pub(super) fn run(check: &Check, group: &GroupView, context: &Context<'_>, findings: &mut Vec<Judgement>) {
    let mut finding = Judgement::new(check, group, None, Verdict::Unknown);
    if let Some(loss) = context.history.stores.loss(&group.key) {
        let names = join_some(loss.members.iter().map(|id| group.label_of(*id)).collect::<BTreeSet<_>>());
        let words = format!("the servers of meta group {} came back without their streams", group.key);
        let because = vec![
            format!("{names} had no stream after a restart"),
            format!("before it they held {}", in_words(loss.before)),
        ];
        findings.push(fault(finding, Situation::StreamsLost, words, because).since(Some(loss.since)));
    } else if context.is_open(&finding) {
        let stored = Stored::of_group(group);
        let words = format!("meta group {} has streams again: {}", group.key, in_words(stored));
        if stored.streams > 0 {
            finding.verdict = Verdict::Clear;
            finding.problem = Problem { words: Some(words), ..Problem::default() }.into();
        }
        findings.push(finding);
    }
}

fn in_words(stored: Stored) -> String {
    let plural = if stored.streams == 1 { "" } else { "s" };
    format!("{} stream replica{plural} with {} on disk", thousands(stored.streams), bytes(stored.bytes))
}

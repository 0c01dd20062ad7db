//! META_101: no peer of a meta group responds, while other servers do. This check is specific to metawatch.
//!
//! Suppose that a leaf site with its own domain loses power. None of its servers is left to report the others
//! as offline, and the watcher keeps sending heartbeats through the hub, so only this check can page. It
//! first waits for an interrupted gateway or leaf node connection to return, unless servers of the group's
//! own cluster respond, which rules that out.

use std::time::Duration;

use super::{Check, Context, Finding, Subject, Verdict, Witness};
use crate::base::code;
use crate::base::rules::{STANDING_EPOCHS_MIN, UNHEARD_MIN};
use crate::base::stamp::human_duration;
use crate::message::{CauseKind, Grounds, Severity};
use crate::observe::view::GroupView;

/// How long the group must be unreachable before the alert fires. A briefly interrupted gateway or leaf node
/// connection is back by then.
const FAULT_AFTER: Duration = Duration::from_secs(30);

pub(super) const CHECK: Check = Check {
    code: code::META_101,
    title: "NATS Meta Group Not Heard",
    category: "Health",
    severity: Severity::Critical,
    event: "group_unheard",
    usual: true,
    about: Subject::Membership,
    well: "{} is reachable",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let lasting = group
        .unheard
        .filter(|streak| streak.epochs >= STANDING_EPOCHS_MIN && streak.duration() >= UNHEARD_MIN);
    let verdict = match lasting {
        Some(streak) if group.neighbours_answer || streak.duration() >= FAULT_AFTER => Verdict::Fault,
        Some(_) => Verdict::Suspect,
        None if group.heard => Verdict::Clear,
        None => Verdict::Unknown,
    };
    let mut result = Finding::new(check, group, None, verdict);
    if let Some(streak) = lasting {
        let duration = human_duration(context.now.since(streak.since));
        let others = if group.neighbours_answer { "other servers in their cluster" } else { "other servers" };
        let because = vec![format!("none of them has responded for {duration}, but {others} have")];
        result.problem.grounds = (verdict == Verdict::Fault).then_some(Grounds::Observed);
        result.problem.witnesses = vec![Witness::Unheard];
        result.problem.since = Some(streak.since);
        result.problem.is_impact_local = !group.neighbours_answer;
        result.explain(CauseKind::GroupUnheard.into(), because);
    }
    results.push(result);
}

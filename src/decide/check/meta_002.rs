//! META_002: members of one meta group name different leaders, or two members claim to lead it.
//!
//! This is normal for some seconds around an election, and for one poll when a frozen leader thaws
//! (measured). If it lasts longer, there is a partition, or the group has split.

use super::{
    Cause, CauseKind, Check, Context, Finding, Grounds, Problem, Severity, Subject, Verdict, Witness,
};
use crate::base::code;
use crate::rules::{DISAGREEMENT_MIN, STANDING_EPOCHS_MIN};
use crate::view::GroupView;

pub(super) const CHECK: Check = Check {
    code: code::META_002,
    title: "NATS Meta Leader Disagreement",
    category: "Health",
    severity: Severity::Critical,
    event: "leader_disagreement",
    usual: true,
    about: Subject::Membership,
    well: "the members of {} agree on the leader",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, findings: &mut Vec<Finding>) {
    let lasting = group.disagreement.filter(|streak| {
        group.heard && streak.epochs >= STANDING_EPOCHS_MIN && streak.duration() > DISAGREEMENT_MIN
    });
    let mut finding = Finding::new(check, group, None, Verdict::Unknown);
    // If only a minority answers, it may be one side of the disagreement. That does not end an open alert.
    let is_one_side = group.quorum_gone() && context.is_open(&finding);
    let agreed = group.authority.is_some() && group.disagreement.is_none() && !is_one_side;
    finding.verdict = match (lasting, agreed) {
        (Some(_), _) => Verdict::Fault,
        (None, true) => Verdict::Clear,
        (None, false) => Verdict::Unknown,
    };
    if let Some(streak) = lasting {
        let named = group.named_leaders.iter().take(16).map(|(member, leader)| match leader {
            Some(leader) => format!("{member} names {leader}"),
            None => format!("{member} names nobody"),
        });
        let problem = Problem {
            grounds: Some(Grounds::Observed),
            witnesses: vec![Witness::Disagreement],
            cause: Some(Cause { kind: CauseKind::Unknown, because: named.collect() }),
            since: Some(streak.since),
            words: None,
        };
        finding.problem = problem.into();
    }
    findings.push(finding);
}

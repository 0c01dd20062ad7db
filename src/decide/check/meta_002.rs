//! META_002: members of one meta group name different leaders, or two members claim to lead it.
//!
//! This is normal for some seconds around an election, and for one poll when a frozen leader thaws
//! (measured). If it lasts longer, there is a partition, or the group has split.

use super::{Check, Context, Grounds, Judgement, Problem, Severity, Situation, Subject, Verdict, Witness};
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
    run: super::findings_only,
};

pub(super) fn run(check: &Check, group: &GroupView, context: &Context<'_>, findings: &mut Vec<Judgement>) {
    let lasting = group.disagreement.filter(|streak| {
        group.heard && streak.epochs >= STANDING_EPOCHS_MIN && streak.duration() > DISAGREEMENT_MIN
    });
    let mut finding = Judgement::new(check, group, None, Verdict::Unknown);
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
            since: Some(streak.since),
            ..Problem::default()
        };
        finding.problem = problem.into();
        finding.explain(Situation::LeaderDisputed, named.collect());
    }
    findings.push(finding);
}

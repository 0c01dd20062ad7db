//! META_106: a member answers, but stream replicas on it are behind and have not moved for minutes. This check
//! is in no published catalogue; the code is our own.

use super::level::fault;
use super::{CauseKind, Check, Finding, Severity, Subject, Verdict, position};
use crate::name::PeerId;
use crate::rules::Rules;
use crate::view::GroupView;

pub(super) const CHECK: Check = Check {
    code: "META_106",
    title: "NATS Replica Catch-up Stalled",
    category: "Health",
    severity: Severity::Warning,
    event: "catch_up_stalled",
    usual: true,
    about: Subject::Condition,
    well: "the replicas of {} move again",
    // The evidence is in the inventory, not in the view: see `judge_catch_up`.
    run: |_, _, _, _| {},
};

/// What the inventory shows of the replicas of a peer.
pub(crate) enum Replicas {
    /// They have caught up, or gain ground.
    Moving,
    /// With a sentence about it.
    Stalled(String),
    Unknown,
}

/// Puts the finding about one peer among the findings of an epoch, if it is a fault or has an open alert.
pub(crate) fn judge_catch_up(
    (group, peer): (&GroupView, PeerId),
    replicas: Replicas,
    rules: &Rules,
    is_open: impl Fn(&Finding) -> bool,
    findings: &mut Vec<Finding>,
) {
    let is_gone = |other: &Finding| other.peer == Some(peer) && other.verdict == Verdict::Gone;
    let with = |verdict| Finding::new(&CHECK, group, Some(peer), verdict);
    let finding = match replicas {
        _ if position(findings, &group.key, is_gone).is_some() => with(Verdict::Gone),
        Replicas::Moving => with(Verdict::Clear),
        Replicas::Unknown => with(Verdict::Unknown),
        Replicas::Stalled(words) => {
            let because = "their own last sequences stay below those of the other replicas".to_owned();
            fault(with(Verdict::Fault), CauseKind::Behind, words, vec![because])
        }
    };
    if CHECK.is_chosen(rules) && (finding.verdict.is_bad() || is_open(&finding)) {
        findings.insert(findings.partition_point(|other| other.group <= group.key), finding);
    }
}

//! META_106: a peer responds, but stream replicas on it are behind and have made no progress for minutes.
//! This check is specific to metawatch.

use super::level::fault;
use super::{Check, Context, Finding, Subject, Verdict};
use crate::base::code;
use crate::message::{CatchUp, CauseKind, Severity};
use crate::observe::view::{Answer, GroupView};

pub(super) const CHECK: Check = Check {
    code: code::META_106,
    title: "NATS Replica Catch-up Stalled",
    category: "Health",
    severity: Severity::Warning,
    event: "catch_up_stalled",
    usual: true,
    about: Subject::Condition,
    well: "the replicas on {} are making progress",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let inventory = context.inventories.get(&group.key);
    let Some(inventory) = inventory.filter(|inventory| group.heard && !inventory.hosts.is_empty()) else {
        return;
    };
    for peer in &group.peers {
        let result = Finding::new(check, group, Some(peer.id), Verdict::Unknown);
        let is_gone = |other: &Finding| other.peer == Some(peer.id) && other.verdict == Verdict::Gone;
        // Treat a peer that has only just recovered as still offline, because our listing of its replicas
        // dates from the outage.
        let is_offline = |other: &Finding| {
            let is_back = || other.verdict == Verdict::Clear && context.is_open(other);
            other.check == code::META_001
                && other.peer == Some(peer.id)
                && (other.verdict == Verdict::Fault || is_back())
        };
        let responds = peer.answer == Answer::Member && !results.iter().any(is_offline);
        // `i64::MAX` excludes all message losses, which META_109 reports.
        let result =
            match CatchUp::pending(peer, inventory, i64::MAX, false).filter(|_| responds && peer.member) {
                _ if results.iter().any(is_gone) => result.with(Verdict::Gone),
                Some(catch_up) if catch_up.is_stalled() => {
                    let because = "their last sequences remain below those of the other replicas".to_owned();
                    fault(result, CauseKind::Behind, catch_up.description(), vec![because])
                }
                Some(catch_up) if catch_up.percent > 0 => result.with(Verdict::Clear),
                None if responds => result.with(Verdict::Clear),
                _ => result,
            };
        if context.concerns_alert(&result) {
            results.push(result);
        }
    }
}

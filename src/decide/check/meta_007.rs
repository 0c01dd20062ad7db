//! META_007: a peer was removed from a meta group, on purpose or not. The removed server must not reach the others
//! with its old store, and no other alert has to follow, so this check is on by default.
//!
//! Only the leader's complete peer lists count, and only removals that a quorum could have committed.
//! ([`crate::view::UnagreedRemoval`] describes a list that has shrunk without a quorum.)

use super::level::{fault, without_data};
use super::removal::RemovedNames;
use super::{Check, Context, Finding, Subject, Verdict};
use crate::base::code;
use crate::base::rules::CHANGE_SHOWN;
use crate::base::text::join_some;
use crate::message::{CauseKind, Severity};
use crate::observe::view::{GroupView, Removed, RemovedPeer};

pub(super) const CHECK: Check = Check {
    code: code::META_007,
    title: "NATS Meta Cluster Size Decreased",
    category: "Change",
    severity: Severity::Warning,
    event: "size_decreased",
    usual: true,
    about: Subject::Condition,
    well: "{} has a stable size",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let result = Finding::new(check, group, None, Verdict::Clear);
    if let Some(held) = &group.unagreed_removal {
        let lacks = join_some(held.lacks.iter().map(|id| group.label_of(*id)));
        let words = format!("the leader of meta group {} no longer lists {lacks}", group.key);
        let because = vec![format!("too few peers are online to commit the removal of {lacks}")];
        let since = Some(held.streak.since);
        results.push(fault(result, CauseKind::RemovalNotAgreed, words, because).since(since));
        return;
    }
    let is_recent = |peer: &&RemovedPeer| context.now.since(peer.at) <= CHANGE_SHOWN;
    let recent: Vec<&RemovedPeer> = group.removed.iter().filter(is_recent).collect();
    let Some(last) = recent.last() else {
        // To confirm that no peer was removed, we need a complete peer list and an earlier list to compare it
        // with.
        let is_known = group.had_list && group.has_complete_list();
        results.extend(if is_known { Some(result) } else { without_data(check, group, None, context) });
        return;
    };
    let removed = recent.iter().map(|peer| match peer.state {
        Removed::Running => format!("{} was removed while it was running", peer.label()),
        Removed::Reported => format!("{} reports that it was removed while it was running", peer.label()),
        Removed::Down => format!("{} was removed while it was down", peer.label()),
    });
    let words = format!("{} from the meta group", RemovedNames::of(recent.iter().copied()).were_removed());
    let mut result = fault(result, CauseKind::SizeDecreased, words, removed.collect());
    // Only another removal needs an event, not the expiry of an earlier one.
    result.problem.occurrence = Some(group.removed.len() as u64);
    results.push(result.since(Some(last.at)));
}

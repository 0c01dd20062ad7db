//! META_007: a meta group has fewer peers than before. Someone removed them, on purpose or not. The group now
//! tolerates fewer failures, unless the removed peers were dead anyway.
//!
//! Only the leader's complete peer lists count, and only removals that a quorum could have committed.
//! ([`crate::view::UnagreedRemoval`] describes a list that has shrunk without a quorum.)

use super::level::{fault, without_data};
use super::{CauseKind, Check, CheckResult, Context, Severity, Subject, Verdict};
use crate::base::name::join_some;
use crate::observe::view::{GroupView, Removed};

pub(super) const CHECK: Check = Check {
    code: "META_007",
    title: "NATS Meta Cluster Size Decreased",
    category: "Change",
    severity: Severity::Warning,
    event: "size_decreased",
    usual: false,
    about: Subject::Condition,
    well: "{} has a stable size",
    run: super::findings_only,
};

pub(super) fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<CheckResult>) {
    let result = CheckResult::new(check, group, None, Verdict::Clear);
    if let Some(held) = &group.unagreed_removal {
        let lacks = join_some(held.lacks.iter().map(|id| group.label_of(*id)));
        let words = format!("the leader of meta group {} no longer lists {lacks}", group.key);
        let because =
            vec![format!("too few peers were online to commit the removal of {lacks}, so it had no effect")];
        let since = Some(held.streak.since);
        results.push(fault(result, CauseKind::RemovalNotAgreed, words, because).since(since));
        return;
    }
    let Some(shrunk) = &group.shrunk else {
        // To confirm that no peer was removed, we need a complete peer list and an earlier list to compare it
        // with.
        let is_known = group.had_list && group.authority.as_ref().is_some_and(|authority| authority.complete);
        results.extend(if is_known { Some(result) } else { without_data(check, group, None, context) });
        return;
    };
    let size = group.size.map_or_else(|| "?".to_owned(), |size| size.to_string());
    let words = format!("meta group {} has {size} peers, down from {}", group.key, shrunk.from);
    let removed = shrunk.removed.iter().map(|(name, how)| match how {
        Removed::Running => format!("{name} was removed while it was running"),
        Removed::Reported => format!("{name} reports that it was removed while it was running"),
        Removed::Down => format!("{name} was removed while it was down"),
    });
    let mut result = fault(result, CauseKind::SizeDecreased, words, removed.collect());
    result.occurrence = Some(group.size.unwrap_or_default());
    results.push(result.since(Some(shrunk.at)));
}

//! Shared code of the checks, mainly for those that compare a number with a limit.

use super::{Check, Context, Finding, ProbableCause, Verdict};
use crate::base::name::PeerId;
use crate::base::rules::{RELEASE_PERCENT, STANDING_EPOCHS_MIN};
use crate::message::{CauseKind, Grounds, Measure, Severity};
use crate::observe::view::{GroupView, PeerView};

/// Turns a finding into a fault that the servers themselves reported. `words` is the headline, and
/// `because` lists the reasons.
pub(super) fn fault(
    mut result: Finding,
    probable_cause: impl Into<ProbableCause>,
    words: String,
    because: Vec<String>,
) -> Finding {
    result.problem.grounds = Some(Grounds::Reported);
    result.problem.words = Some(words);
    result.explain(probable_cause.into(), because);
    result.with(Verdict::Fault)
}

/// Compares a measurement with its limits. An open alert resolves only when the value is well below the
/// limit, and the same hysteresis applies to the critical limit. `explain` returns a fault's text and
/// reasons.
pub(super) fn compare(
    mut result: Finding,
    measure: Measure,
    context: &Context<'_>,
    kind: CauseKind,
    explain: impl FnOnce() -> (String, Vec<String>),
) -> Finding {
    let Measure { value, limit, critical, .. } = measure;
    result.measure = Some(measure);
    let is_well_below = |limit: u64| value.saturating_mul(100) < limit.saturating_mul(RELEASE_PERCENT);
    if value < limit && (is_well_below(limit) || !context.is_open(&result)) {
        return result.with(Verdict::Clear);
    }
    result.problem.rules_out_critical = critical.is_some_and(is_well_below);
    result.severity = match critical {
        Some(critical) if value >= critical => Severity::Critical,
        Some(_) => Severity::Warning,
        None => result.severity,
    };
    let (words, because) = explain();
    fault(result, kind, words, because)
}

/// Returns the result for a check that has no data in this epoch; `None` if no alert is open. The verdict is
/// `Unknown`, which leaves the alert unchanged, or `Gone` if the peer was removed.
pub(super) fn without_data(
    check: &Check,
    group: &GroupView,
    peer: Option<PeerId>,
    context: &Context<'_>,
) -> Option<Finding> {
    let gone = |peer: &PeerView| peer.symptoms.absent_epochs >= STANDING_EPOCHS_MIN;
    let verdict =
        if peer.and_then(|id| group.peer(id)).is_some_and(gone) { Verdict::Gone } else { Verdict::Unknown };
    let result = Finding::new(check, group, peer, verdict);
    context.is_open(&result).then_some(result)
}

/// Adds a finding about each peer: the result of `judge`, or of [`without_data`] if `judge` returns `None`.
pub(super) fn each_peer(
    check: &Check,
    group: &GroupView,
    context: &Context<'_>,
    results: &mut Vec<Finding>,
    judge: impl Fn(Finding, &PeerView) -> Option<Finding>,
) {
    for peer in group.peers.iter().filter(|peer| !peer.outsider) {
        let found = judge(Finding::new(check, group, Some(peer.id), Verdict::Unknown), peer);
        results.extend(found.or_else(|| without_data(check, group, Some(peer.id), context)));
    }
}

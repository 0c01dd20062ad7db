//! Shared code of the checks, mainly for those that compare a number with a limit.

use super::{Cause, CauseKind, Check, Context, Finding, Grounds, Measure, Problem, Severity, Verdict};
use crate::name::PeerId;
use crate::rules::{RELEASE_PERCENT, STANDING_EPOCHS_MIN};
use crate::view::{GroupView, PeerView};

/// Turns a finding into a fault with its text, on the grounds that the servers report it themselves.
pub(super) fn fault(finding: Finding, kind: CauseKind, words: String, because: Vec<String>) -> Finding {
    let problem = Problem {
        grounds: Some(Grounds::Reported),
        cause: Some(Cause { kind, because }),
        words: Some(words),
        ..Problem::default()
    };
    Finding { verdict: Verdict::Fault, problem: problem.into(), ..finding }
}

/// Compares a number with its limits. An open alert about it ends only when the number is well below the
/// limit. `explain` returns the text of a fault and its reasons.
pub(super) fn compare(
    finding: Finding,
    measure: Measure,
    context: &Context<'_>,
    kind: CauseKind,
    explain: impl FnOnce() -> (String, Vec<String>),
) -> Finding {
    let Measure { value, limit, critical, .. } = measure;
    let finding = Finding { measure: Some(measure), ..finding };
    let near = value < limit && value.saturating_mul(100) >= limit.saturating_mul(RELEASE_PERCENT);
    if value < limit && !(near && context.is_open(&finding)) {
        return Finding { verdict: Verdict::Clear, ..finding };
    }
    let severity = match critical {
        Some(critical) if value >= critical => Severity::Critical,
        Some(_) => Severity::Warning,
        None => finding.severity,
    };
    let (words, because) = explain();
    fault(Finding { severity, ..finding }, kind, words, because)
}

/// Returns the finding for a case without data. An open alert stays as it is, except that an alert about a
/// removed peer ends. If no alert is open, there is no finding.
pub(super) fn without_data(
    check: &Check,
    group: &GroupView,
    peer: Option<PeerId>,
    context: &Context<'_>,
) -> Option<Finding> {
    let gone = |peer: &PeerView| peer.symptoms.absent_epochs >= STANDING_EPOCHS_MIN;
    let verdict =
        if peer.and_then(|id| group.peer(id)).is_some_and(gone) { Verdict::Gone } else { Verdict::Unknown };
    let finding = Finding::new(check, group, peer, verdict);
    context.is_open(&finding).then_some(finding)
}

/// Adds a finding about each member: the result of `judge`, or of [`without_data`] if `judge` returns `None`.
pub(super) fn each_member(
    check: &Check,
    group: &GroupView,
    context: &Context<'_>,
    findings: &mut Vec<Finding>,
    judge: impl Fn(Finding, &PeerView) -> Option<Finding>,
) {
    for peer in group.peers.iter().filter(|peer| !peer.outsider) {
        let found = judge(Finding::new(check, group, Some(peer.id), Verdict::Unknown), peer);
        findings.extend(found.or_else(|| without_data(check, group, Some(peer.id), context)));
    }
}

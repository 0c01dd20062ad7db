//! The causes that were announced earlier, by a previous run or by another watcher. An alert must not change
//! its cause only because the present watcher has seen less.

use std::time::Duration;

use super::returning::has_returned;
use super::{CauseKind, CheckResult, Context, Finding, ProbableCause};
use crate::base::stamp::Stamp;
use crate::observe::view::{GroupView, PeerView};

/// For this long after its first answer, a new run may be slow and still flagged (measured: up to 11 s).
pub(super) const STARTING_MAX: Duration = Duration::from_secs(20);

/// Returns the first announced cause for the subject of a finding; `None` if none was announced.
pub type Announced<'a> = &'a dyn Fn(&Finding) -> Option<CauseKind>;

/// Keeps the announced cause if this watcher knows less: it has never heard the peer, it has been blind since
/// the peer's last answer, or the peer is coming back and no longer shows what had happened.
pub(super) fn keep_announced(results: &mut [CheckResult], group: &GroupView, context: &Context<'_>) {
    for result in results {
        // A server's own word is no guess.
        let is_certain = result.probable_cause == Some(ProbableCause::CannotWrite);
        let Some(kind) = result.cause().filter(|_| !is_certain) else { continue };
        let known = (context.known.announced)(result).filter(|known| *known != kind);
        let peer = result.peer.and_then(|id| group.peer(id)).filter(|peer| {
            (is_guess(kind) && knows_less(peer, kind, context.now)) || is_starting(group, peer, kind, context)
        });
        let (Some(known), Some(peer)) = (known, peer) else { continue };
        let mut because = vec!["this cause was reported earlier in the incident".to_owned()];
        result.problem.change(|problem| {
            problem.words = None;
            because.extend(problem.cause.take().into_iter().flat_map(|cause| cause.because));
        });
        result.occurrence = None;
        result.explain(ProbableCause::of_reported(known, peer), because);
    }
}

/// Whether the cause only describes a server that has been started again or has thawed, and is not quite back.
fn is_starting(group: &GroupView, peer: &PeerView, kind: CauseKind, context: &Context<'_>) -> bool {
    use CauseKind::*;
    let is_vague = matches!(
        kind,
        Unknown
            | CrashedOrUnreachable
            | FrozenOrPartitioned
            | PartlyCutOff
            | HiddenFromUs
            | MonitoringStuck
            | FlagContradicted
    );
    is_vague
        && (has_returned(group, peer, STARTING_MAX, context) || context.history.has_just_revived(group, peer))
}

fn knows_less(peer: &PeerView, kind: CauseKind, now: Stamp) -> bool {
    let was_blind = kind == CauseKind::CrashedOrUnreachable && !peer.watched_since_heard;
    peer.last_heard.is_none() || was_blind || peer.is_coming_back(now)
}

/// Whether a cause is of a kind that a watcher with less evidence would guess.
fn is_guess(kind: CauseKind) -> bool {
    matches!(
        kind,
        CauseKind::Unknown
            | CauseKind::CrashedOrUnreachable
            | CauseKind::DownBeforeTerm
            | CauseKind::FrozenOrPartitioned
            | CauseKind::Crashed
            | CauseKind::Stopping
    )
}

//! Keeps the published cause of an alert when the current watcher has less evidence.
//!
//! Suppose that a watcher sees s3 freeze, and another watcher takes over after the routes to s3 have timed
//! out. The new watcher could only say "crashed or unreachable", which must not replace the better cause.

use std::time::Duration;

use super::returning::has_returned;
use super::{Context, Finding, ProbableCause};
use crate::base::stamp::Stamp;
use crate::message::CauseKind;
use crate::observe::view::{GroupView, PeerView};

/// For this long after its first response, a restarted server may be slow and still flagged offline
/// (measured: up to 11 s).
pub(super) const STARTING_MAX: Duration = Duration::from_secs(20);

/// Keeps the published cause if this watcher has less evidence: the peer has never responded to it,
/// monitoring was interrupted since the peer's last response, or the peer is recovering and no longer shows
/// the original symptoms.
pub(super) fn keep_announced(results: &mut [Finding], group: &GroupView, context: &Context<'_>) {
    for result in results {
        // A write error that the server reports itself is certain, so it replaces any earlier cause.
        let is_certain = result.problem.probable_cause == Some(ProbableCause::CannotWrite);
        let Some(kind) = result.cause().filter(|_| !is_certain) else { continue };
        let known = (context.announced)(result).filter(|known| *known != kind);
        // Each attempt at a route that is rejected would otherwise look like the server's return.
        let has_no_routes = result.problem.probable_cause == Some(ProbableCause::WithoutRoutes);
        let is_rejected = |peer: &PeerView| has_no_routes && peer.symptoms.routes_only_attempted;
        let peer =
            result.peer.and_then(|id| group.peer(id)).filter(|peer| !is_rejected(peer)).filter(|peer| {
                (is_guess(kind) && knows_less(peer, kind, context.now))
                    || is_starting(group, peer, kind, context)
            });
        let (Some(known), Some(peer)) = (known, peer) else { continue };
        let mut because = vec!["this cause was reported earlier in the incident".to_owned()];
        because.extend(result.problem.cause.take().into_iter().flat_map(|cause| cause.because));
        (result.problem.words, result.problem.occurrence) = (None, None);
        result.explain(ProbableCause::of_reported(known, peer), because);
    }
}

/// Whether the cause is only a transient symptom of a server that has just restarted or resumed after a
/// freeze.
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

/// Whether this cause may be only a guess by a watcher that missed part of the evidence.
fn is_guess(kind: CauseKind) -> bool {
    use CauseKind::*;
    matches!(kind, Unknown | CrashedOrUnreachable | DownBeforeTerm | FrozenOrPartitioned | Crashed | Stopping)
}

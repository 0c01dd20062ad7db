//! The causes that were announced earlier, by a previous run or by another watcher. An alert must not change
//! its cause only because the present watcher has seen less.

use super::{CauseKind, Finding};
use crate::stamp::Stamp;
use crate::view::{GroupView, PeerView};

/// Returns the first announced cause for the subject of a finding; `None` if none was announced.
pub type Announced<'a> = &'a dyn Fn(&Finding) -> Option<CauseKind>;

/// Keeps the announced cause if this watcher knows less: it has never heard the peer, it has been blind since
/// the peer's last answer, or the peer is coming back and no longer shows what had happened.
pub(super) fn keep_announced(
    findings: &mut [Finding],
    group: &GroupView,
    now: Stamp,
    announced: Announced<'_>,
) {
    for finding in findings {
        let Some(kind) = finding.cause() else { continue };
        let known = announced(finding).filter(|known| *known != kind && says_little(kind));
        let peer = finding.peer.and_then(|id| group.peer(id)).filter(|peer| knows_less(peer, kind, now));
        let (Some(known), Some(_)) = (known, peer) else { continue };
        let mut problem = finding.problem.take();
        if let Some(cause) = &mut problem.cause {
            cause.kind = known;
            cause.because.insert(0, "this is the cause that was reported first".to_owned());
        }
        finding.problem = problem.into();
    }
}

fn knows_less(peer: &PeerView, kind: CauseKind, now: Stamp) -> bool {
    let was_blind = kind == CauseKind::CrashedOrUnreachable && !peer.watched_since_heard;
    peer.last_heard.is_none() || was_blind || peer.is_coming_back(now)
}

/// Whether a cause is of a kind that a watcher with less evidence would guess.
fn says_little(kind: CauseKind) -> bool {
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

//! Recognizes silence that is caused by catch-up traffic.
//!
//! A restarted server fetches its streams over the same routes that carry our requests. It and the servers
//! that feed it can then be silent for many seconds, which must not raise an alert.

use std::time::Duration;

use super::Context;
use crate::base::rules::{CATCH_UP_DELAY_MAX, CATCH_UP_MAX};
use crate::observe::view::{GroupView, MESH_MAX, PeerView};

/// Whether the peer has recently come back: its first response after a restart is within the given time, or
/// it has reconnected but not responded yet.
pub(super) fn has_returned(
    group: &GroupView,
    peer: &PeerView,
    within: Duration,
    context: &Context<'_>,
) -> bool {
    let shown = &peer.symptoms;
    // A quick restart may finish before its closed routes are noticed. We can still detect the restart,
    // because the new routes clear the `offline` flag that the stop had set.
    let is_unflagged = shown.announced.is_some() && !shown.flagged && shown.routes_held;
    (shown.routes_closed && shown.disconnected_epochs == 0)
        || is_unflagged
        || context.history.restarted_at(group, peer.id).is_some_and(|at| context.now.since(at) <= within)
}

/// Whether a silent peer's responses may just be queued behind catch-up traffic. That affects both the
/// returning server and the servers that send it data.
pub(super) fn is_behind_a_catch_up(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let Some(silence) = peer.symptoms.silence else { return false };
    let alive = context.history.trackers(group, peer).silence.last_sign_of_life().unwrap_or(silence.since);
    let may_live =
        !peer.symptoms.still_receive.is_empty() || silence.until.since(alive) <= CATCH_UP_DELAY_MAX;
    may_live
        && silence.duration() <= CATCH_UP_MAX
        && context.history.is_within_reach(group, peer)
        && group.peers.len() <= MESH_MAX
        && group.peers.iter().any(|any| has_returned(group, any, CATCH_UP_MAX, context))
}

/// Whether Raft heartbeats may be queued behind catch-up traffic too. The peer must still be sending, which
/// rules out a freeze.
pub(super) fn may_miss_heartbeats(peer: &PeerView) -> bool {
    !peer.symptoms.still_receive.is_empty()
        && peer.symptoms.silence.is_some_and(|silence| silence.duration() <= CATCH_UP_DELAY_MAX)
}

//! A server that returns fetches its streams over the same routes that carry our requests.

use std::time::Duration;

use super::Context;
use crate::base::rules::{CATCH_UP_DELAY_MAX, CATCH_UP_MAX};
use crate::observe::view::{GroupView, MESH_MAX, PeerView};

/// Whether a new run of the peer first answered within this time, or has connected and not answered yet.
pub(super) fn has_returned(
    group: &GroupView,
    peer: &PeerView,
    within: Duration,
    context: &Context<'_>,
) -> bool {
    let shown = &peer.symptoms;
    // A restart may be over before its closed routes count. The new routes take the flag of the stop away.
    let is_unflagged = shown.announced.is_some() && !shown.flagged && shown.routes_held;
    (shown.routes_closed && shown.disconnected_epochs == 0)
        || is_unflagged
        || context.history.restarted_at(group, peer.id).is_some_and(|at| context.now.since(at) <= within)
}

/// Whether the answers of a silent peer may only be waiting behind the data for a member that has returned.
/// That goes for the servers that send the data, too.
pub(super) fn is_behind_a_catch_up(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let Some(silence) = peer.symptoms.silence else { return false };
    let alive = context.history.last_sign_of_life(&group.key, peer.id).unwrap_or(silence.since);
    let may_live =
        !peer.symptoms.still_receive.is_empty() || silence.until.since(alive) <= CATCH_UP_DELAY_MAX;
    may_live
        && silence.duration() <= CATCH_UP_MAX
        && context.history.is_within_reach(group, peer)
        && group.peers.len() <= MESH_MAX
        && group.peers.iter().any(|any| has_returned(group, any, CATCH_UP_MAX, context))
}

/// Whether the leader's heartbeats may be waiting there as well. A frozen peer would send nothing at all.
pub(super) fn may_miss_heartbeats(peer: &PeerView) -> bool {
    !peer.symptoms.still_receive.is_empty()
        && peer.symptoms.silence.is_some_and(|silence| silence.duration() <= CATCH_UP_DELAY_MAX)
}

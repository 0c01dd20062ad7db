//! A server that returns fetches its streams over the same routes that carry our requests.

use std::time::Duration;

use super::Context;
use crate::view::{GroupView, MESH_MAX, PeerView};

/// For this long after its start, a server may be catching up with its streams.
const CATCH_UP_MAX: Duration = Duration::from_secs(120);
/// Meanwhile, answers wait behind that data, also those of the servers that send it (measured: up to 13 s).
const CATCH_UP_DELAY_MAX: Duration = Duration::from_secs(15);

/// Whether a new run of the peer first answered within this time, or has connected and not answered yet.
pub(super) fn has_returned(
    group: &GroupView,
    peer: &PeerView,
    within: Duration,
    context: &Context<'_>,
) -> bool {
    let has_reconnected = peer.symptoms.routes_closed && peer.symptoms.disconnected_epochs == 0;
    has_reconnected
        || context.history.restarted_at(group, peer.id).is_some_and(|at| context.now.since(at) <= within)
}

/// Whether the answers of a silent peer may only be waiting behind the data for a member that has returned.
pub(super) fn is_behind_a_catch_up(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    peer.symptoms.silence.is_some_and(|silence| silence.duration() <= CATCH_UP_DELAY_MAX)
        && context.history.is_within_reach(group, peer)
        && group.peers.len() <= MESH_MAX
        && group.peers.iter().any(|any| has_returned(group, any, CATCH_UP_MAX, context))
}

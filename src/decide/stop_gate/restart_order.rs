//! The order in which servers at their storage limit may restart before nats-server 2.12.
//!
//! Such a server drops messages that are already in its Raft log, and votes but doesn't campaign. The first one to
//! restart with more room therefore wins the elections, even for streams in which it is behind, and their consumers
//! then skip messages.

use std::collections::{BTreeMap, BTreeSet};

use super::snapshots::GroupSnapshots;
use crate::base::name::PeerId;
use crate::observe::replication::{JudgedAsset, ReplicaState, quorum};
use crate::observe::view::GroupView;
use crate::observe::wire::version::drops_logged_messages_when_full;

/// Returns the full servers whose replicas lack the fewest messages that another full replica has. They may restart
/// even if they are behind, because each server can be behind in a different stream, and one must be the first.
pub(super) fn first_to_restart(group: &GroupView, snapshots: &GroupSnapshots) -> BTreeSet<PeerId> {
    let mut lacking = BTreeMap::<PeerId, u64>::new();
    if snapshots.earlier.servers.values().any(|server| server.reached_limits.any()) {
        for (peer, messages) in snapshots.assets().flat_map(|asset| shortfalls(&asset, group)) {
            let total = lacking.entry(peer).or_default();
            *total = total.saturating_add(messages);
        }
    }
    let fewest = lacking.values().min().copied();
    lacking.into_iter().filter(|(_, total)| Some(*total) == fewest).map(|(peer, _)| peer).collect()
}

/// Returns how far each full replica of a stream is behind the foremost full one, if its restart would elect it.
pub(super) fn shortfalls(asset: &JudgedAsset<'_>, group: &GroupView) -> Vec<(PeerId, u64)> {
    let is_file_stream = asset.key.consumer.is_none() && !asset.log_in_memory;
    let full = asset.replicas.iter().filter(|(_, own)| own.state == ReplicaState::Full);
    let applies = || is_file_stream && is_down_at_limit(asset) && could_elect_a_laggard(asset, group);
    let foremost = full.clone().map(|(_, own)| own.sequence).max().filter(|_| applies());
    foremost.map_or_default(|most| full.map(|(peer, own)| (*peer, most - own.sequence)).collect())
}

/// Whether the storage limit has cost the asset its quorum. A replica that is behind then can't catch up until a
/// full one restarts.
pub(super) fn is_down_at_limit(asset: &JudgedAsset<'_>) -> bool {
    asset.members(|state| state != ReplicaState::Full).count() < quorum(asset.replicas.len())
}

/// Whether a replica can win an election although the storage limit has left it behind.
pub(super) fn could_elect_a_laggard(asset: &JudgedAsset<'_>, group: &GroupView) -> bool {
    asset.replicas.keys().filter_map(|peer| group.peer(*peer)?.version()).any(drops_logged_messages_when_full)
}

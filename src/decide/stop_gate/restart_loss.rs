//! The ways in which a restart loses messages although every quorum holds.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Serialize;

use super::StopRequest;
use super::snapshots::GroupSnapshots;
use crate::base::name::PeerId;
use crate::observe::replication::{JudgedAsset, JudgedReplica, ReplicaState};
use crate::observe::view::{GroupView, PeerView};
use crate::observe::wire::version::{deletes_redeclared_streams, scales_in_steps};

/// How a restart would lose a stream's messages or a consumer's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
pub(crate) enum RestartLoss {
    /// No complete replica remains, and the others are in memory.
    OnlyCopyInMemory,
    /// A replica of an interest stream comes back empty, and drops the messages that it copies before it knows the
    /// consumers.
    // That is a race at startup, which even an empty stream loses if messages arrive during the stop (measured on
    // 2.12.8 to 2.15.4). It was not seen on 2.10.25, but a restart is often an upgrade.
    Interest,
    /// The server's version empties an R1 stream that an application has declared again.
    Redeclared,
    /// Another server has come back with an emptied file stream, so this one's store may not be persistent either.
    EmptyStore,
    /// The latest messages may exist only in the page cache of a read-only or failing disk, which its repair discards.
    FailingDisk,
}

impl RestartLoss {
    /// Returns the losses that the `going` replicas risk when they start again. `doubts_store` is whether
    /// [`emptied_server`] has found one.
    pub(super) fn at_start(
        stop: &StopRequest,
        asset: &JudgedAsset<'_>,
        group: &GroupView,
        going: &[(PeerId, JudgedReplica)],
        doubts_store: bool,
    ) -> Vec<Self> {
        // A replica that is down or has a gap has nothing more to lose.
        let at_stake =
            going.iter().find(|(_, own)| ![ReplicaState::Offline, ReplicaState::Gap].contains(&own.state));
        let Some((peer, _)) = at_stake.filter(|_| asset.key.consumer.is_none()) else { return Vec::new() };
        let next_version = stop.next_version.as_deref().or(group.peer(*peer).and_then(PeerView::version));
        let is_replicated = asset.replicas.len() > 1;
        let is_only_file = !is_replicated && !asset.in_memory && asset.has_messages;
        let losses = [
            (Self::Interest, is_replicated && asset.in_memory && asset.has_interest),
            (Self::Redeclared, is_only_file && next_version.is_some_and(deletes_redeclared_streams)),
            (Self::EmptyStore, is_only_file && doubts_store),
        ];
        losses.into_iter().filter(|(_, applies)| *applies).map(|(loss, _)| loss).collect()
    }

    /// Returns [`Self::FailingDisk`] if a `going` replica is on one of the `failing` disks, and no replica on a working
    /// disk has got as far.
    pub(super) fn at_unmount(
        asset: &JudgedAsset<'_>,
        going: &[(PeerId, JudgedReplica)],
        failing: &BTreeSet<PeerId>,
    ) -> Option<Self> {
        let cached =
            going.iter().filter(|(peer, _)| failing.contains(peer)).map(|(_, own)| own.sequence).max()?;
        // The servers were listed one after the other, so a higher sequence than the target may just be newer.
        let is_copy = |(peer, own): (&PeerId, &JudgedReplica)| {
            !failing.contains(peer) && own.sequence >= cached.min(asset.target).max(1)
        };
        let is_file_stream = asset.key.consumer.is_none() && !asset.in_memory;
        (is_file_stream && cached > 0 && !asset.replicas.iter().any(is_copy)).then_some(Self::FailingDisk)
    }
}

/// Returns a server that has come back with an emptied file stream, unless one of the `stopping` servers has too. Only
/// their restart can show that the cause is gone.
pub(super) fn emptied_server(
    group: &GroupView,
    snapshots: &GroupSnapshots,
    stopping: &BTreeSet<PeerId>,
) -> Option<String> {
    let (inventory, now_ns) = (snapshots.inventory.as_ref()?, snapshots.earlier.began.wall_ns());
    let emptied = || group.members().filter(|peer| inventory.came_back_empty(peer, now_ns));
    emptied().next().filter(|_| !emptied().any(|peer| stopping.contains(&peer.id))).map(PeerView::label)
}

/// The state of a meta group that has servers older than 2.15. Scaling up a stream on such a server stalls while a
/// newer one is the meta leader.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Upgrade {
    NotBegun,
    /// Some servers are upgraded, and this older one is the meta leader.
    OldLeader(String),
    /// An upgraded server is the meta leader, and this older one could take over.
    NewLeader(String),
}

impl Upgrade {
    /// Returns `None` if no responding peer is older than 2.15.
    pub(super) fn of(group: &GroupView) -> Option<Self> {
        let is_old = |peer: &&PeerView| peer.version().is_some_and(|it| !scales_in_steps(it));
        let old = group.members().filter(is_old).min_by_key(|peer| (!peer.leader, &peer.name))?;
        Some(if !group.members().filter_map(PeerView::version).any(scales_in_steps) {
            Self::NotBegun
        } else if old.leader {
            Self::OldLeader(old.label())
        } else {
            Self::NewLeader(old.label())
        })
    }
}

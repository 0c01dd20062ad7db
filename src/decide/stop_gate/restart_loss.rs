//! The ways in which a restart loses messages although every quorum holds.

use std::collections::BTreeSet;

use super::StopRequest;
use super::members::members;
use super::snapshots::GroupSnapshots;
use crate::base::name::PeerId;
use crate::observe::replication::{JudgedAsset, JudgedReplica, ReplicaState};
use crate::observe::view::{GroupView, PeerView};
use crate::observe::wire::version::{deletes_redeclared_streams, scales_in_steps};

/// How a restart would lose a stream's messages or a consumer's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestartLoss {
    /// No complete replica remains, and the others are in memory.
    OnlyCopyInMemory,
    /// A replica of an interest stream comes back empty, and drops the messages that it copies before it knows the
    /// consumers. That is a race at startup, which even an empty stream loses if messages arrive during the stop
    /// (measured on 2.12.8 to 2.15.4). It was not seen on 2.10.25, but a restart is often an upgrade.
    Interest,
    /// The server's version empties an R1 stream that an application has declared again.
    Redeclared,
    /// Another server has come back with an emptied file stream, so this one's store may not be persistent either.
    EmptyStore,
}

impl RestartLoss {
    /// Returns the loss that the `going` replicas risk when they start again. `doubts_store` is whether
    /// [`emptied_server`] has found one.
    pub(super) fn at_start(
        stop: &StopRequest,
        asset: &JudgedAsset<'_>,
        group: &GroupView,
        going: &[(PeerId, JudgedReplica)],
        doubts_store: bool,
    ) -> Option<Self> {
        if !stop.keep_messages || asset.key.consumer.is_some() {
            return None;
        }
        // A replica that is down or has a gap has nothing more to lose.
        let at_stake =
            going.iter().filter(|(_, own)| ![ReplicaState::Offline, ReplicaState::Gap].contains(&own.state));
        let mut versions =
            at_stake.map(|(peer, _)| stop.next_version.as_deref().or(group.peer(*peer).and_then(version)));
        if asset.replicas.len() > 1 {
            let drops_messages = asset.in_memory && asset.has_interest;
            versions.next().filter(|_| drops_messages).map(|_| Self::Interest)
        } else {
            let version = versions.next().filter(|_| !asset.in_memory && asset.has_messages)?;
            let is_redeclared = version.is_some_and(deletes_redeclared_streams);
            is_redeclared.then_some(Self::Redeclared).or(doubts_store.then_some(Self::EmptyStore))
        }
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
    let emptied = || members(group).filter(|peer| inventory.came_back_empty(peer, now_ns));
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
        let is_old = |peer: &&PeerView| version(peer).is_some_and(|it| !scales_in_steps(it));
        let old = members(group).filter(is_old).min_by_key(|peer| (!peer.leader, &peer.name))?;
        Some(if !members(group).filter_map(version).any(scales_in_steps) {
            Self::NotBegun
        } else if old.leader {
            Self::OldLeader(old.label())
        } else {
            Self::NewLeader(old.label())
        })
    }
}

fn version(peer: &PeerView) -> Option<&str> {
    Some(peer.load.as_ref()?.version.as_str())
}

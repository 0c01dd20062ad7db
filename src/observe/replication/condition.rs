//! The condition of an asset as the inventory stores it, and the availability that follows from that
//! condition and the servers that are online.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Change, JudgedAsset, ReplicaState, quorum};
use crate::base::name::PeerId;
use crate::message::Availability;

/// The faults of an asset. Offline servers are left out, because each epoch has newer information about them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AssetCondition {
    /// The replicas that are not in sync.
    pub(crate) flaws: BTreeMap<PeerId, ReplicaState>,
    /// The write error of each replica that has one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) errors: BTreeMap<PeerId, Arc<str>>,
    /// How many of the configured replicas are assigned to no server.
    pub(crate) unassigned: usize,
    /// The number of voters in the asset's Raft group that hold no replica. They count towards its size but
    /// never vote.
    pub(crate) stale_voters: usize,
    /// Whether the asset has no working leader although enough replicas run to elect one.
    pub(crate) leaderless: bool,
    /// The last sequence under which a replica with a gap holds an old message instead of the stream's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reused_until: Option<u64>,
}

impl AssetCondition {
    pub(crate) fn of(asset: &JudgedAsset<'_>) -> Self {
        if matches!(asset.change, Some(Change::Created | Change::Restoring | Change::Deleted)) {
            return Self::default();
        }
        let states = asset.replicas.iter().map(|(peer, replica)| (*peer, replica.state));
        Self {
            flaws: states.filter(|(_, state)| state.is_flaw()).collect(),
            errors: asset.errors.clone(),
            unassigned: asset.configured.saturating_sub(asset.replicas.len()),
            stale_voters: asset.voters - asset.replicas.len(),
            leaderless: asset.is_stuck,
            reused_until: asset.comparison.reused_until,
        }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a replica has a gap: it has the stream's last sequence, but is missing earlier messages.
    pub(crate) fn has_gap(&self) -> bool {
        self.flaws.values().any(|state| *state == ReplicaState::Gap)
    }

    /// Whether the asset has a fault that catching up will not fix.
    pub(crate) fn is_broken(&self) -> bool {
        self.leaderless
            || self.unassigned > 0
            || self.stale_voters > 0
            || self.flaws.values().any(|state| state.is_broken())
    }

    /// Whether the replica on this server is missing messages and is not being brought up to date.
    pub(crate) fn is_incomplete(&self, peer: PeerId) -> bool {
        let is_stuck = |state| state == ReplicaState::Behind && self.leaderless;
        self.flaws.get(&peer).is_some_and(|state| state.is_broken() || is_stuck(*state))
    }

    /// Returns how an asset in this condition is affected while these servers are online.
    pub(crate) fn availability(
        &self,
        members: &BTreeSet<PeerId>,
        online: &BTreeSet<PeerId>,
    ) -> Option<Availability> {
        let states = || members.intersection(online).map(|peer| self.flaws.get(peer));
        let voting = states().filter(|flaw| flaw.is_none_or(|state| state.votes())).count();
        let in_sync = states().filter(Option::is_none).count();
        let needed = quorum(members.len().saturating_add(self.stale_voters));
        if self.leaderless || voting < needed {
            Some(Availability::Unavailable)
        } else {
            (self.is_broken() || (in_sync < members.len() && in_sync <= needed))
                .then_some(Availability::Degraded)
        }
    }
}

//! Gaps that the servers' replies no longer prove, but that a watcher's inventory or an earlier attempt of `--wait`
//! remembers.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::name::{Name, PeerId};
use crate::observe::asset_snapshot::{AssetKey, AssetSnapshot};
use crate::observe::inventory::Inventory;
use crate::observe::replication::{JudgedAsset, ReplicaState};

/// The replicas that are proven to have a gap, each as its stream and the ID of its server. The proof is gone once the
/// consumer's leader moves to such a replica, but the gap is not. A restart needs new proof, because it may have
/// rebuilt the replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownGaps(BTreeMap<AssetKey, BTreeSet<Name>>);

impl KnownGaps {
    pub(super) fn of_inventory(inventory: &Inventory) -> Self {
        let mut gaps = Self::default();
        for placement in inventory.placements.iter().filter(|it| it.condition.has_gap()) {
            let incomplete =
                placement.condition.flaws.iter().filter(|(_, state)| **state == ReplicaState::Gap);
            let runs: BTreeSet<Name> =
                incomplete.filter_map(|(peer, _)| inventory.hosts.get(peer)?.run.clone()).collect();
            gaps.0.extend(placement.stream_keys().map(|key| (key, runs.clone())));
        }
        gaps
    }

    pub(super) fn add(&mut self, asset: &JudgedAsset<'_>, snapshot: &AssetSnapshot) {
        for server in
            asset.members(|state| state == ReplicaState::Gap).filter_map(|it| snapshot.servers.get(&it))
        {
            self.0.entry(asset.key.clone()).or_default().insert(server.run.clone());
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (key, runs) in &other.0 {
            self.0.entry(key.clone()).or_default().extend(runs.iter().cloned());
        }
    }

    /// Marks the replicas whose known gap the counts don't rule out.
    pub(super) fn apply<'a>(&self, mut asset: JudgedAsset<'a>, snapshot: &AssetSnapshot) -> JudgedAsset<'a> {
        let Some(runs) = self.0.get(asset.key) else { return asset };
        let is_known = |peer: &PeerId| snapshot.servers.get(peer).is_some_and(|it| runs.contains(&it.run));
        let incomplete: Vec<PeerId> = asset
            .members(|state| !state.is_broken())
            .filter(|it| is_known(it) && asset.may_be_short(*it))
            .collect();
        for peer in incomplete {
            let missing =
                asset.replicas.keys().filter_map(|other| asset.comparison.shortfall(peer, *other)).max();
            asset
                .replicas
                .entry(peer)
                .and_modify(|own| (own.state, own.missing) = (ReplicaState::Gap, missing.unwrap_or(0)));
        }
        asset
    }
}

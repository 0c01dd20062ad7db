//! Gaps that the servers' replies no longer prove, but that a watcher's inventory or an earlier attempt of `--wait`
//! remembers.

use std::collections::BTreeMap;

use crate::base::name::Name;
use crate::observe::asset_snapshot::{AssetKey, AssetSnapshot};
use crate::observe::inventory::{Inventory, Placement};
use crate::observe::replication::{JudgedAsset, ReplicaState};

/// The replicas that are proven to have a gap, each as its stream and the ID of its server. The proof is gone once the
/// consumer's leader moves to such a replica, but the gap is not. A restart needs new proof, because it may have
/// rebuilt the replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownGaps(BTreeMap<AssetKey, Gaps>);

/// The IDs of the servers, each with the last sequence that the stream has reused if its replica is outdated.
type Gaps = BTreeMap<Name, Option<u64>>;

impl KnownGaps {
    pub(super) fn of_inventory(inventory: &Inventory) -> Self {
        let mut gaps = Self::default();
        for placement @ Placement { condition, .. } in inventory.placements.iter() {
            let incomplete = condition.flaws.iter().filter(|(_, state)| **state == ReplicaState::Gap);
            for run in incomplete.filter_map(|(peer, _)| inventory.hosts.get(peer)?.run.as_ref()) {
                placement.stream_keys().for_each(|key| gaps.insert(key, run, condition.reused_until));
            }
        }
        gaps
    }

    fn insert(&mut self, key: AssetKey, run: &Name, reused_until: Option<u64>) {
        let known = self.0.entry(key).or_default().entry(run.clone()).or_default();
        *known = reused_until.max(*known);
    }

    pub(super) fn add(&mut self, asset: &JudgedAsset<'_>, snapshot: &AssetSnapshot) {
        for server in
            asset.members(|state| state == ReplicaState::Gap).filter_map(|it| snapshot.servers.get(&it))
        {
            self.insert(asset.key.clone(), &server.run, asset.comparison.reused_until);
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (key, gaps) in &other.0 {
            gaps.iter().for_each(|(run, reused_until)| self.insert(key.clone(), run, *reused_until));
        }
    }

    /// Marks the replicas whose known gap the counts don't rule out.
    pub(super) fn apply<'a>(&self, mut asset: JudgedAsset<'a>, snapshot: &AssetSnapshot) -> JudgedAsset<'a> {
        let Some(gaps) = self.0.get(asset.key) else { return asset };
        let known = |peer| Some((peer, *gaps.get(&snapshot.servers.get(&peer)?.run)?));
        let known: Vec<_> = asset.members(|state| !state.is_broken()).filter_map(known).collect();
        for (peer, reused_until) in known {
            match reused_until.filter(|it| *it >= asset.first_sequence) {
                Some(until) => asset.comparison.add_outdated(peer, until),
                None if asset.may_be_short(peer) => {}
                None => continue,
            }
            let missing =
                asset.replicas.keys().filter_map(|other| asset.comparison.shortfall(peer, *other)).max();
            if let Some(own) = asset.replicas.get_mut(&peer) {
                (own.state, own.missing) = (ReplicaState::Gap, missing.unwrap_or(0));
            }
        }
        asset
    }
}

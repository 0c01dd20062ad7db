//! Adds to an inventory what was learned outside its own refreshes.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Inventory, Placement, StreamRecords};
use crate::base::name::PeerId;
use crate::observe::asset_snapshot::AssetKey;

impl Inventory {
    /// Adds the streams that a round of health checks has listed, and returns whether any has advanced.
    pub(crate) fn add_listing(&mut self, listed: &StreamRecords) -> bool {
        // A server that empties a stream after its start also gives it a new creation time, which must not excuse it.
        self.hosts.values().all(|host| host.returned_ns.is_none())
            && Arc::make_mut(&mut self.records).advance(listed)
    }

    /// Adds what another watcher has seen more recently on the peers that our last refresh could not list.
    pub(crate) fn add_newer(&mut self, other: &Self) {
        let is_newer = |peer: &PeerId, listed_ns| {
            self.hosts
                .get(peer)
                .is_none_or(|ours| ours.listed_ns != self.taken_ns && ours.listed_ns < listed_ns)
        };
        let hosts: Vec<_> =
            other.hosts.iter().filter(|(peer, host)| is_newer(peer, host.listed_ns)).collect();
        let peers: BTreeSet<PeerId> = hosts.iter().map(|(peer, _)| **peer).collect();
        let known: BTreeSet<AssetKey> = self.placements.iter().flat_map(Placement::keys).collect();
        let added = other.placements.iter().filter(|it| it.members.is_subset(&peers)).filter_map(|theirs| {
            let mut placement = Placement { members: theirs.members.clone(), ..Placement::default() };
            theirs.keys().filter(|key| !known.contains(key)).for_each(|key| placement.add(key));
            (placement.totals() != (0, 0)).then_some(placement)
        });
        self.placements = self.placements.iter().cloned().chain(added).collect();
        if !peers.is_empty() {
            let both = self.interest_streams.as_deref().zip(other.interest_streams.as_deref());
            self.interest_streams = both.map(|(ours, theirs)| Arc::new(ours | theirs));
        }
        self.hosts.extend(hosts.into_iter().map(|(peer, host)| (*peer, host.clone())));
        for (id, name) in other.accounts.iter() {
            Arc::make_mut(&mut self.accounts).entry(id.clone()).or_insert_with(|| name.clone());
        }
        Arc::make_mut(&mut self.records).add_newer(&other.records);
    }
}

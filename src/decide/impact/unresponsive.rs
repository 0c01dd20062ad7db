//! The impact of peers that did not list their streams, but are not known to be offline. Their replicas store
//! nothing if their disks are hung, but work if only their monitoring is stuck.

use std::collections::{BTreeMap, BTreeSet};

use super::AssetReport;
use crate::base::name::PeerId;
use crate::message::{AffectedAsset, Availability};
use crate::observe::inventory::Inventory;
use crate::observe::view::{Answer, GroupView, PeerView, label};

/// Returns the unresponsive peers with their names.
pub(super) fn peers(
    inventory: &Inventory,
    group: &GroupView,
    online: &BTreeSet<PeerId>,
) -> BTreeMap<PeerId, String> {
    let has_listed =
        |peer: &PeerView| peer.answer == Answer::Member && inventory.has_listed(peer.id, &peer.server_id);
    let known = group.peers.iter().filter(|it| online.contains(&it.id) && !it.outsider && !has_listed(it));
    let mut peers: BTreeMap<_, _> = known.map(|peer| (peer.id, peer.label())).collect();
    // Up to nats-server 2.14, only the leader lists the peers, so a command has to find the silent ones elsewhere.
    if group.heard && !group.had_list {
        let mut names = inventory.peer_names.clone();
        let leaders = group.named_leaders.values().flatten();
        names.extend(leaders.map(|name| (PeerId::of_server(name.as_str()), name.clone())));
        let others = names.keys().chain(inventory.hosts.keys()).filter(|id| group.peer(**id).is_none());
        peers.extend(others.map(|id| (*id, label(names.get(id), *id))));
    }
    peers
}

impl AssetReport {
    /// Returns the report that applies if the replicas on the unresponsive peers don't work.
    pub(crate) fn worst_case(&self) -> Self {
        let mut report = self.clone();
        report.online.retain(|peer| !self.unresponsive.contains_key(peer));
        let is_known = |peer| self.inventory.hosts.get(peer).is_some_and(|host| !host.outdated);
        report.impact.complete &= self.unresponsive.keys().all(is_known);
        report.impact = report.counted();
        report
    }

    /// Returns the streams and consumers that are unavailable only in the [worst case](Self::worst_case), ordered
    /// by name.
    pub(crate) fn possibly_unavailable(&self) -> Vec<AffectedAsset> {
        let (worst_case, mut assets) = (self.worst_case(), Vec::new());
        for (it, worst) in worst_case.affected().filter(|(_, worst)| *worst == Availability::Unavailable) {
            if it.condition.availability(&it.members, &self.online) != Some(worst) {
                assets.extend(
                    it.keys()
                        .map(|key| AffectedAsset { state: None, ..worst_case.describe(&key, it, worst) }),
                );
            }
        }
        assets.sort_unstable();
        assets
    }
}

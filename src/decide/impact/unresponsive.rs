//! The streams and consumers that only may be down.
//!
//! An *unresponsive* peer did not list its streams, but is not known to be offline. Its replicas store nothing if its
//! disk is hung, but work if only its monitoring is stuck. A running peer that has dropped out of the meta group is
//! offline, but can still serve its memory streams, or the clients that reach it.

use std::collections::{BTreeMap, BTreeSet};

use super::AssetReport;
use crate::base::name::PeerId;
use crate::message::{AffectedAsset, AssetImpact, Availability};
use crate::observe::inventory::{Inventory, Placement};
use crate::observe::replication::AssetCondition;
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
    /// Whether these assets are unavailable even if every replica on a running server works unless it is known not to.
    pub(super) fn is_surely_down(&self, placement: &Placement) -> bool {
        let Placement { members, condition, .. } = placement;
        // Replicas that were still starting before another server stopped have probably started by now.
        let was_listed =
            |peer| self.inventory.hosts.get(peer).is_some_and(|it| it.listed_ns == self.inventory.taken_ns);
        let is_outdated =
            self.inventory.may_be_starting(placement) && members.difference(&self.online).any(was_listed);
        let condition = if is_outdated { &AssetCondition::default() } else { condition };
        condition.availability(members, &(&self.online | &self.running)) == Some(Availability::Unavailable)
    }

    /// Returns the impact in the worst case, if only that shows some streams or consumers as unavailable.
    pub(crate) fn impact_of_running_peers(&self) -> Option<AssetImpact> {
        let worst = (!self.running.is_empty()).then(|| self.worst_case().impact)?;
        ((worst.streams, worst.consumers) != (self.impact.streams, self.impact.consumers)).then_some(worst)
    }

    /// Returns the report that applies if no replica works on a peer that is unresponsive or offline.
    pub(crate) fn worst_case(&self) -> Self {
        let mut report = Self { assumes_worst: true, ..self.clone() };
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
            if !self.is_surely_down(it) {
                let described = it.keys().map(|key| worst_case.describe(&key, it, worst));
                assets.extend(described.map(|asset| AffectedAsset { state: None, ..asset }));
            }
        }
        assets.sort_unstable();
        assets
    }
}

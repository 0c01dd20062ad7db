//! Streams that running servers no longer list, so that only a watcher's inventory knows them.

use std::collections::{BTreeMap, BTreeSet};

use super::decision::AssetQuorum;
use super::members::RemainingQuorum;
use super::snapshots::GroupSnapshots;
use crate::base::name::PeerId;
use crate::decide::asset_text::describe_condition;
use crate::message::AffectedAsset;
use crate::observe::asset_snapshot::AssetKey;
use crate::observe::inventory::Placement;
use crate::observe::replication::{ReplicaState, quorum};
use crate::observe::view::GroupView;

/// Returns the streams that the inventory knows to be down on running servers, although the snapshots don't show it.
/// A rollout would take them down on the next server too. The servers that have failed to load a stream may stop,
/// because that is its repair.
pub(super) fn stopped_streams(
    snapshots: &GroupSnapshots,
    group: &GroupView,
    stopping: &BTreeSet<PeerId>,
) -> BTreeMap<AssetKey, AssetQuorum> {
    let mut stopped = BTreeMap::new();
    let Some(inventory) = &snapshots.inventory else { return stopped };
    let is_measured = |peer| group.peer(peer).is_some_and(|peer| inventory.measured(peer).is_some());
    for placement @ Placement { members, condition, .. } in inventory.placements.iter() {
        let has = |wanted| condition.flaws.iter().any(|(peer, state)| *state == wanted && is_measured(*peer));
        let is_disabled = has(ReplicaState::AccountDisabled);
        let is_missing = has(ReplicaState::Missing) && members.is_disjoint(stopping);
        let streams = placement.stream_keys().take_while(|_| is_disabled || is_missing);
        for key in streams.filter(|key| is_disabled || !snapshots.later.assets.contains_key(key)) {
            let needed = quorum(members.len());
            let because =
                Vec::from_iter(describe_condition(condition, members.len(), |it| group.label_of(it)));
            let stream = AssetQuorum {
                asset: AffectedAsset::new(&key, &inventory.accounts, members.len(), members.len()),
                quorum: RemainingQuorum { group: group.key.clone(), in_sync: 0, needed, because },
                loses_messages: false,
                losses: Vec::new(),
                elects_a_laggard: false,
                lacks_account: is_disabled,
                is_scaling: false,
                broken: true,
                has_gap: false,
                may_have_holes: false,
            };
            stopped.insert(key, stream);
        }
    }
    stopped
}

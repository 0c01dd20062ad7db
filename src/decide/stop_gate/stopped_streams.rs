//! Streams that running servers no longer list, so that only a watcher's inventory knows them.

use std::collections::BTreeSet;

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
pub(super) fn stopped_streams<'a>(
    snapshots: &'a GroupSnapshots,
    group: &'a GroupView,
    stopping: &'a BTreeSet<PeerId>,
) -> impl Iterator<Item = (AssetKey, AssetQuorum)> + 'a {
    let placements = snapshots
        .inventory
        .iter()
        .flat_map(|inventory| inventory.placements.iter().map(move |it| (inventory, it)));
    placements.flat_map(move |(inventory, placement @ Placement { members, condition, .. })| {
        let has = |wanted| {
            let is_measured = |peer| group.peer(peer).is_some_and(|peer| inventory.measured(peer).is_some());
            condition.flaws.iter().any(|(peer, state)| *state == wanted && is_measured(*peer))
        };
        let (is_disabled, is_missing) =
            (has(ReplicaState::AccountDisabled), has(ReplicaState::Missing) && members.is_disjoint(stopping));
        let streams = placement.stream_keys().take_while(move |_| is_disabled || is_missing);
        streams.filter(move |key| is_disabled || !snapshots.later.assets.contains_key(key)).map(move |key| {
            let because = describe_condition(condition, members.len(), |peer| group.label_of(peer))
                .into_iter()
                .collect();
            let asset = AffectedAsset::new(&key, &inventory.accounts, members.len(), members.len());
            let quorum = RemainingQuorum {
                group: group.key.clone(),
                in_sync: 0,
                needed: quorum(members.len()),
                because,
            };
            let (loses_messages, losses, elects_a_laggard, is_scaling, has_gap, may_have_holes) =
                Default::default();
            let broken = true;
            (
                key,
                AssetQuorum {
                    asset,
                    quorum,
                    loses_messages,
                    losses,
                    elects_a_laggard,
                    lacks_account: is_disabled,
                    is_scaling,
                    broken,
                    has_gap,
                    may_have_holes,
                },
            )
        })
    })
}

//! The snapshots of one meta group, and the follow-up requests that they call for. A *snapshot* is one
//! listing of the streams and consumers (*assets*) on all its servers. `ok-to-stop` compares two of them.

use std::time::Duration;

use super::KnownGaps;
use crate::base::failure::Why;
use crate::base::name::PeerId;
use crate::base::stamp::{Stamp, between};
use crate::observe::asset_snapshot::{AssetKey, AssetSnapshot, RaftzSupport, TargetServer};
use crate::observe::inventory::Inventory;
use crate::observe::replication::{self, Change, JudgedAsset, ReplicaState};

/// The maximum number of missing replicas for which the server is asked why the replica is missing.
const EXPLAINED_MAX: usize = 20;
/// A stream up to this age may be a temporary one that its application is about to delete.
const SHORT_LIVED_MAX: Duration = Duration::from_mins(10);

#[derive(Debug)]
pub(super) struct GroupSnapshots {
    pub(super) targets: Vec<TargetServer>,
    pub(super) earlier: AssetSnapshot,
    pub(super) later: AssetSnapshot,
    /// Shows whether a stream that was partly missing in the later snapshot has been deleted.
    pub(super) last: Option<AssetSnapshot>,
    /// A watcher's inventory from before the later snapshot.
    pub(super) inventory: Option<Inventory>,
    pub(super) known_gaps: KnownGaps,
}

impl GroupSnapshots {
    pub(super) fn new(targets: Vec<TargetServer>, known_gaps: KnownGaps, now: Stamp) -> Self {
        let (earlier, later) = (AssetSnapshot::new(now), AssetSnapshot::new(now));
        Self { targets, earlier, later, last: None, inventory: None, known_gaps }
    }

    pub(super) fn adopt(&mut self, inventory: Inventory) {
        self.known_gaps.merge(&KnownGaps::of_inventory(&inventory));
        self.inventory = Some(inventory);
    }

    /// Returns an error message for each server whose streams and consumers could not be listed.
    pub(super) fn failures(&self) -> impl Iterator<Item = &Why> {
        [&self.earlier, &self.later].into_iter().chain(&self.last).flat_map(|snapshot| &snapshot.failures)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.failures().next().is_none()
    }

    /// Returns the servers on which only `RAFTZ` can reveal a meta log write error.
    pub(super) fn may_hide_a_write_error(&self) -> impl Iterator<Item = &TargetServer> {
        let can_ask =
            |it: &TargetServer| it.raftz() != RaftzSupport::Absent && self.earlier.raftz_failure.is_none();
        self.targets.iter().filter(move |target| can_ask(target) && target.hides_write_errors())
    }

    /// Describes the server's meta log write error, if it reports one. Such a server counts in no quorum.
    pub(super) fn cannot_write(&self, server: PeerId) -> Option<String> {
        let error = self.earlier.faults.meta_write_error(server)?;
        let target = self.targets.iter().find(|target| target.peer == server)?;
        Some(format!("{} cannot write ({error})", target.name))
    }

    /// Describes the server's meta layer, if its health check says that it is not working.
    pub(super) fn is_not_current(&self, server: PeerId) -> Option<String> {
        let error = self.earlier.faults.meta_error(server)?;
        let target = self.targets.iter().find(|target| target.peer == server)?;
        Some(format!("{} reports \"{error}\"", target.name))
    }

    /// Whether the server has JetStream disabled for the asset's account.
    pub(super) fn lacks_account(&self, server: PeerId, key: &AssetKey) -> bool {
        self.later.servers.get(&server).is_some_and(|it| it.lacks_account_of(key))
    }

    /// Evaluates the replicas of each stream and consumer, except those whose stream was gone in the third
    /// snapshot.
    pub(super) fn assets(&self) -> impl Iterator<Item = JudgedAsset<'_>> {
        let exists = |asset: &JudgedAsset<'_>| {
            self.last.as_ref().is_none_or(|last| last.assets.contains_key(&asset.key.stream()))
        };
        replication::judge(&self.earlier, &self.later)
            .filter(exists)
            .map(|it| self.known_gaps.apply(it, &self.later))
    }

    /// Whether a stream may have been deleted while the servers were being queried, one after the other. A
    /// server deletes a replica in steps, so it can look broken before it is gone.
    pub(super) fn may_show_a_deletion(&self) -> bool {
        let streams = self.assets().filter(|asset| asset.key.consumer.is_none());
        streams.into_iter().any(|stream| match stream.change {
            Some(Change::Deleted) => true,
            Some(Change::Created) => false,
            Some(Change::Restoring | Change::Members) | None => {
                let is_unhealthy = |state| ![ReplicaState::InSync, ReplicaState::Offline].contains(&state);
                between(stream.created_ns, stream.listed_ns) < SHORT_LIVED_MAX
                    && stream.members(is_unhealthy).next().is_some()
            }
        })
    }

    /// Returns the first few replicas that are missing on responding servers, each as the server, the stream
    /// and whether the stream is replicated.
    pub(super) fn unexplained(&self) -> Vec<(TargetServer, AssetKey, bool)> {
        let streams = self.assets().filter(|it| it.key.consumer.is_none() && it.change.is_none());
        let missing = streams.flat_map(|stream| {
            let lacks = |it: &&TargetServer| {
                stream.replicas.get(&it.peer).is_some_and(|own| own.state == ReplicaState::Missing)
            };
            let servers = self.targets.iter().filter(lacks);
            servers.map(|target| (target.clone(), stream.key.clone(), true)).collect::<Vec<_>>()
        });
        missing.take(EXPLAINED_MAX).collect()
    }

    /// Returns the texts of the form `ACCOUNT` and `ACCOUNT/STREAM` that match this asset.
    pub(super) fn names_of(&self, key: &AssetKey) -> Vec<String> {
        let remembered = self.inventory.iter().map(|inventory| &*inventory.accounts);
        let name = [&self.earlier.accounts, &self.later.accounts]
            .into_iter()
            .chain(remembered)
            .find_map(|it| it.get(&key.account));
        let accounts = [&*key.account].into_iter().chain(name.map(String::as_str));
        accounts.flat_map(|account| [account.to_owned(), format!("{account}/{}", key.stream)]).collect()
    }

    /// Returns the texts of the form `ACCOUNT` and `ACCOUNT/STREAM` that match any asset.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        let placements = self.inventory.iter().flat_map(|inventory| inventory.placements.iter());
        let listed = self.earlier.assets.keys().chain(self.later.assets.keys());
        let remembered = placements.flat_map(|it| it.stream_keys()).flat_map(|key| self.names_of(&key));
        listed.flat_map(|key| self.names_of(key)).chain(remembered)
    }
}

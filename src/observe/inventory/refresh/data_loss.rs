//! The steps of a refresh that look for lost streams and messages.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{InventoryBuilder, InventoryRefresh};
use crate::base::name::{Name, PeerId};
use crate::observe::asset_snapshot::{AssetKey, AssetSnapshot, TargetServer};
use crate::observe::inventory::losses::{Hosting, OrphanedStreams};
use crate::observe::inventory::{Inventory, LostStream, Placement, ProcessContinuity, TotalLoss};
use crate::observe::replication::JudgedAsset;
use crate::observe::wire::version::{deletes_redeclared_streams, healthz_can_deadlock};

/// A stream that is missing after a restart of all servers, or was created again.
pub(super) struct GoneStream {
    pub(super) key: AssetKey,
    pub(super) members: BTreeSet<PeerId>,
    /// Whether it is a memory stream that only looks new. Any restart of all servers empties those.
    pub(super) may_have_survived: bool,
}

impl InventoryRefresh {
    fn hosting(&self, stream: &JudgedAsset<'_>, snapshot: &AssetSnapshot) -> Hosting {
        let has_same_servers = |it: &&Placement| it.members.iter().eq(stream.replicas.keys());
        let Some(Placement { members, condition, .. }) =
            self.before.placement_of(stream.key).filter(has_same_servers)
        else {
            return Hosting::Other;
        };
        let has_stayed = |peer| self.stayed_until(snapshot, peer) == Some(true);
        let may_empty_streams = |peer| {
            let has_just_returned =
                self.before.hosts.get(peer).is_some_and(|host| host.returned_ns.is_some());
            self.unsafe_version(*peer).is_some() && (has_just_returned || !has_stayed(peer))
        };
        if members.len() == 1 && !stream.in_memory && members.iter().any(may_empty_streams) {
            Hosting::RestartedUnsafely
        } else if !members.iter().all(has_stayed) {
            Hosting::Restarted
        } else if condition.is_healthy() {
            Hosting::Unbroken
        } else {
            Hosting::Other
        }
    }

    /// Whether the meta log has gone backwards since the last inventory; `None` if a position is unknown.
    pub(super) fn has_lost_log(&self, snapshot: &AssetSnapshot) -> Option<bool> {
        // Another group can take over the name of a retired one.
        let is_same_group = snapshot.servers.keys().any(|peer| self.before.hosts.contains_key(peer));
        let old_log = self.before.meta_log.as_ref().filter(|_| is_same_group)?;
        Some(snapshot.meta_log.as_ref()?.has_gone_back_from(old_log))
    }

    /// Returns the R1 streams to ask `HEALTHZ` about after the meta log has gone backwards, in the same form as
    /// [`Self::vanished`]. The newest come first, because one that is still assigned clears all older ones.
    pub(crate) fn suspected_orphans(&self, snapshot: &AssetSnapshot) -> Vec<(TargetServer, AssetKey, bool)> {
        let is_proven = self.before.proven_orphans(snapshot.began.wall_ns()).is_some()
            || self.has_lost_log(snapshot) == Some(true);
        let singles = self.before.placements.iter().filter(|it| is_proven && it.members.len() == 1);
        let hosted = singles.filter_map(|it| Some((self.target(*it.members.first()?)?, it)));
        let mut asked: Vec<_> = hosted
            .filter(|(target, _)| !healthz_can_deadlock(target.version.as_str()))
            .flat_map(|(target, it)| it.stream_keys().map(|key| (target.clone(), key, false)))
            .filter(|(_, key, _)| snapshot.assets.contains_key(key))
            .collect();
        asked.sort_by_key(|(_, key, _)| Reverse(self.before.records.created_ns(key)));
        asked
    }

    /// Returns a server's version if it can empty an R1 stream when it starts.
    pub(super) fn unsafe_version(&self, peer: PeerId) -> Option<&Name> {
        self.target(peer).map(|it| &it.version).filter(|it| deletes_redeclared_streams(it.as_str()))
    }
}

impl InventoryBuilder<'_> {
    /// Records a lost stream. `witnessed` is its key, unless the loss may be older than the last inventory.
    pub(super) fn record_loss<'p>(
        &mut self,
        witnessed: Option<&AssetKey>,
        stream: LostStream,
        members: impl Iterator<Item = &'p PeerId>,
    ) {
        let (before, mut former_hosts) = (&self.refresh.before, BTreeSet::new());
        if let Some(key) = witnessed {
            // The record omits the replicas that were offline, and the placement follows a stream that has moved.
            former_hosts.extend(before.records.hosts(key));
            former_hosts.extend(before.placement_of(key).into_iter().flat_map(|it| &it.members));
            self.loss.restarted.extend(before.records.restarted_hosts(key, self.snapshot));
        }
        let runs = members.filter_map(|peer| Some(self.snapshot.servers.get(peer)?.run.clone()));
        self.loss.add(stream, runs, &former_hosts);
    }

    /// Records the orphans that are gone as lost, and returns the others.
    pub(super) fn record_deleted_orphans(&mut self) -> Option<OrphanedStreams> {
        let Inventory { placements, accounts, records, .. } = &self.refresh.before;
        // Servers that came back without any stream have no orphans, and META_105 reports them.
        let has_lost_streams = self.has_lost_log == Some(true) && !placements.is_empty();
        if has_lost_streams && self.is_after_full_restart && self.survivors.add_lost_log() {
            return None;
        }
        let earlier = placements.iter().flat_map(Placement::stream_keys).collect();
        let current = self.placements.values().flat_map(Placement::stream_keys).collect();
        let (remaining, deleted) = self.orphans.finish([earlier, current], records, self.now_ns);
        self.gone.retain(|stream| !deleted.contains(&stream.key));
        let (was_orphan, lost_with_log) = (!self.orphans.has_log_survived(), self.orphans.is_proven());
        for key in &deleted {
            let stream = LostStream { was_orphan, lost_with_log, ..LostStream::new(key, accounts, None) };
            self.record_loss(Some(key), stream, self.snapshot.servers.keys());
        }
        remaining
    }

    pub(super) fn record_restart_losses(&mut self) {
        if self.refresh.before.continuity.explains(self.gone.len()) {
            return;
        }
        for GoneStream { key, members, may_have_survived } in std::mem::take(&mut self.gone) {
            if !may_have_survived {
                self.survivors.add_lost();
            }
            let stream = LostStream { in_full_restart: true, ..LostStream::new(&key, &self.accounts, None) };
            self.record_loss(Some(&key), stream, members.iter());
        }
    }

    /// Keeps the records of the unlisted streams that no running server has deleted. A stream can look deleted
    /// for a moment after its server has started with an empty store or was removed, and then return empty. So can
    /// one that a restarted server drops because the meta log has lost its move.
    pub(super) fn keep_vanished_records(&mut self) {
        let (refresh, snapshot) = (self.refresh, self.snapshot);
        let is_unlisted = |key: &AssetKey| !snapshot.assets.contains_key(key);
        let keys = refresh.before.placements.iter().flat_map(|it| it.stream_keys().map(move |key| (key, it)));
        let deleted: BTreeSet<AssetKey> = keys
            .filter(|(key, it)| is_unlisted(key) && refresh.would_list(key, it, snapshot))
            .map(|(key, _)| key)
            .filter(|key| !refresh.before.records.has_outlived_its_hosts(key, snapshot))
            .collect();
        let has_vanished = |key: &AssetKey| is_unlisted(key) && !deleted.contains(key);
        self.records.keep_vanished(&refresh.before.records, self.now_ns, has_vanished);
    }

    /// Looks for evidence that a listed stream has lost messages.
    pub(super) fn look_for_loss(&mut self, stream: &JudgedAsset<'_>, later: &AssetSnapshot) {
        let Inventory { records, consumers_ahead, continuity, losses, .. } = &self.refresh.before;
        let (refresh, snapshot) = (self.refresh, self.snapshot);
        let hosting = || refresh.hosting(stream, snapshot);
        let fallen = self.records.follow(stream, snapshot, records, hosting);
        let delivered = self.ahead.follow(stream, [snapshot, later], consumers_ahead);
        if let Some(numbers) = fallen.max(delivered.map(|delivered| (delivered, stream.sequence))) {
            // Without a restart, a consumer may be ahead since long ago, or since a backup was restored.
            let is_proven =
                fallen.is_some() || [Hosting::Restarted, Hosting::RestartedUnsafely].contains(&hosting());
            let lost = LostStream {
                in_files: is_proven && !stream.in_memory,
                ..LostStream::new(stream.key, &self.accounts, Some(numbers))
            };
            if fallen.is_some() || !losses.iter().any(|loss| loss.names(&lost.label)) {
                if lost.in_files {
                    self.emptied.extend(records.emptied_replicas(stream, snapshot, numbers));
                }
                self.record_loss(is_proven.then_some(stream.key), lost, stream.replicas.keys());
            }
        }
        // Many applications recreate a missing stream, which would otherwise hide its loss in the restart. A
        // stream that had vanished before the restart still has a sequence, but was not lost in it. The sequence
        // must have fallen, because declaring a stream again can change its creation time (before nats-server
        // 2.12.15 and 2.14.5).
        if self.is_after_full_restart
            && fallen.is_none()
            && records.before_recreation(stream).is_some_and(|old| stream.sequence < old)
            && continuity.seen_ns < stream.created_ns
            && self.refresh.before.placement_of(stream.key).is_some()
        {
            let (key, members) = (stream.key.clone(), stream.replicas.keys().copied().collect());
            self.gone.push(GoneStream { key, members, may_have_survived: stream.in_memory });
        }
        if self.records.are_ahead_of(stream) || self.ahead.is_unconfirmed(stream.key) {
            self.next.in_doubt.extend(stream.replicas.keys());
        }
    }

    /// Whether this refresh has found that a server's store may not be persistent.
    pub(super) fn has_emptied(&self, peer: PeerId) -> bool {
        let has_older_message = |ns| self.sole_hosts.get(&peer).is_some_and(|oldest_ns| *oldest_ns <= ns);
        self.emptied.iter().any(|it| it.peer == peer && !it.unsynced_at_ns.is_some_and(has_older_message))
    }

    /// Returns the processes to track from now on, and the total loss if this refresh has found one.
    pub(super) fn finish_restart(&mut self) -> (ProcessContinuity, Option<TotalLoss>) {
        let (servers, mut continuity) = (&self.snapshot.servers, self.refresh.before.continuity.clone());
        if servers.is_empty() {
            return (continuity, None);
        }
        // Don't wait for servers that are still down, because the page must come before one starts on its old store.
        let is_total = self.is_after_full_restart && !self.awaits_streams && self.survivors.conclude();
        let loss =
            is_total.then_some(TotalLoss { restart_ns: continuity.seen_ns, stored: continuity.stored });
        let is_undecided = self.awaits_streams || servers.values().any(|server| !server.has_meta_leader);
        if self.is_after_full_restart && is_undecided {
            continuity.survivors = self.survivors;
            (continuity, loss)
        } else {
            (ProcessContinuity::of(self.snapshot, self.refresh.stored), loss)
        }
    }
}

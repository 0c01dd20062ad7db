//! A refresh of the inventory: from the last inventory and two snapshots to the next inventory.
//!
//! A *snapshot* is one round of requests for every server's streams and consumers. The second snapshot
//! rechecks those that looked unhealthy. An asset is *unlisted* if it is in the last inventory but in no
//! reply.

mod data_loss;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use data_loss::GoneStream;

use super::losses::{OrphanSearch, Orphans, SurvivorSearch};
use super::{
    BROKEN_AFTER, CatchUpBacklog, ConsumersAhead, Inventory, LOSS_SHOWN, LostStream, MessageLoss, Placement,
    ReplicaHost, StreamSequences,
};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::{Stamp, between};
use crate::observe::asset_snapshot::{
    AccountNames, AssetKey, AssetSnapshot, RaftzSupport, ReportingServer, TargetServer, UnlistedStreamHealth,
};
use crate::observe::replication::{self, AssetCondition, Availability, Change, JudgedAsset, ReplicaState};
use crate::observe::view::{GroupView, StoreUsage};

/// A job that refreshes the inventory of one group. It owns its input, so that another thread can do the
/// work.
#[derive(Clone, Debug)]
pub(crate) struct InventoryRefresh {
    group: Name,
    pub(crate) targets: Vec<TargetServer>,
    /// The peers that have no streams, and need not list them.
    empty: Vec<(TargetServer, ReportingServer)>,
    /// All peers of the group; `None` without a complete list from a leader.
    members: Option<BTreeSet<PeerId>>,
    stored: StoreUsage,
    before: Inventory,
}

/// The new inventory of one meta group, and the errors that occurred while it was collected.
#[derive(Debug)]
pub(crate) struct RefreshResult {
    pub(crate) group: Name,
    pub(crate) inventory: Inventory,
    /// An error message for each server that failed to list its assets.
    pub(crate) failures: BTreeSet<String>,
}

impl InventoryRefresh {
    pub(crate) fn new(group: &GroupView, before: Option<&Inventory>) -> Self {
        let (empty, targets): (Vec<_>, Vec<_>) =
            TargetServer::all_of(group).into_iter().partition(|target| target.totals == Some((0, 0)));
        let reporter = |target: TargetServer| {
            let has_meta_leader = group.named_leaders.get(&target.name).is_some_and(Option::is_some);
            let (run, raftz) = (target.run.clone(), target.raftz());
            (
                target,
                ReportingServer {
                    run,
                    totals: (0, 0),
                    has_meta_leader,
                    is_only_peer: false,
                    raftz,
                    reached_limits: Default::default(),
                    accounts: None,
                },
            )
        };
        let listed = group.led && group.authority.as_ref().is_some_and(|leader| leader.complete);
        let members = group.peers.iter().filter(|peer| peer.member).map(|peer| peer.id);
        Self {
            group: group.key.clone(),
            targets,
            empty: empty.into_iter().map(reporter).collect(),
            members: listed.then(|| members.collect()),
            stored: StoreUsage::of_group(group),
            before: before.cloned().unwrap_or_default(),
        }
    }

    /// Creates a snapshot that contains only the servers without streams. The caller adds the other servers'
    /// replies.
    pub(crate) fn begin(&self, now: Stamp) -> AssetSnapshot {
        let servers = self.empty.iter().map(|(target, reporter)| (target.peer, reporter.clone()));
        AssetSnapshot { servers: servers.collect(), ..AssetSnapshot::new(now) }
    }

    /// Returns how long a replica may take to reach the other replicas' sequence before it counts as behind.
    /// The time is short if a server has just returned, so that its catch-up status is known in time for the
    /// server's `resolved` event.
    pub(crate) fn allowance(&self) -> Duration {
        let has_returned = |target: &TargetServer| {
            self.before.hosts.contains_key(&target.peer) && !self.has_stayed(target.peer, &target.run)
        };
        Duration::from_millis(if self.targets.iter().any(has_returned) { 20 } else { 500 })
    }

    /// Returns the streams that a returning server no longer lists, each with that server and whether the
    /// stream is replicated. Only `HEALTHZ` can show whether they were deleted or failed to load.
    pub(crate) fn vanished(&self, snapshot: &AssetSnapshot) -> Vec<(TargetServer, AssetKey, bool)> {
        let targets = || self.targets.iter().chain(self.empty.iter().map(|(target, _)| target));
        let streams = self.unlisted(snapshot).filter(|(key, _)| key.consumer.is_none());
        let asked = streams.filter_map(|(key, Placement { members, condition, .. })| {
            let answers =
                |it: &&TargetServer| members.contains(&it.peer) && snapshot.servers.contains_key(&it.peer);
            Some((targets().find(answers)?.clone(), key, members.len() > 1 || condition.unassigned > 0))
        });
        asked.collect()
    }

    /// Builds the new inventory. `later` is the second snapshot, or `snapshot` again if no recheck was
    /// needed.
    pub(crate) fn finish(self, snapshot: &AssetSnapshot, later: &AssetSnapshot) -> RefreshResult {
        let mut builder = InventoryBuilder::new(&self, snapshot);
        replication::judge(snapshot, later).for_each(|asset| builder.add_listed(&asset, later));
        let mut kept = BTreeSet::new();
        let (streams, consumers): (Vec<_>, Vec<_>) =
            self.unlisted(snapshot).partition(|(key, _)| key.consumer.is_none());
        for (key, placement) in streams.into_iter().filter(|(key, _)| !later.assets.contains_key(key)) {
            kept.extend(builder.add_unlisted_stream(&key, placement).then_some(key));
        }
        let orphans = builder.record_deleted_orphans().map(Arc::new);
        builder.record_restart_losses();
        builder.keep_vanished_sequences();
        // A consumer that no server lists counts as deleted, with two exceptions. Its stream may be unlisted
        // too but still in the inventory. Or its stream is listed, but each of the consumer's servers is
        // silent or has no meta leader.
        for (key, placement) in consumers {
            let would_list = |peer| snapshot.servers.get(peer).is_some_and(|server| server.has_meta_leader);
            let is_hidden =
                snapshot.assets.contains_key(&key.stream()) && !placement.members.iter().any(would_list);
            if is_hidden || kept.contains(&key.stream()) {
                builder.add_unlisted(key, placement);
            }
        }
        let inventory = builder.finish(later, orphans);
        let failures = snapshot.failures.iter().chain(&later.failures).cloned().collect();
        RefreshResult { group: self.group, inventory, failures }
    }

    fn is_member(&self, peer: &PeerId) -> bool {
        self.members.as_ref().is_none_or(|members| members.contains(peer))
    }

    /// Whether a server has been running and online since it last listed its assets.
    fn has_stayed(&self, peer: PeerId, run: &Name) -> bool {
        self.before.hosts.get(&peer).is_some_and(|host| host.run.as_ref() == Some(run))
    }

    /// Whether a quorum of the meta group has been online since the last inventory, so that its log has survived.
    fn has_kept_quorum(&self, snapshot: &AssetSnapshot) -> bool {
        let stayed =
            snapshot.servers.iter().filter(|(peer, server)| self.has_stayed(**peer, &server.run)).count();
        self.members.is_some() && stayed >= replication::quorum(self.size())
    }

    /// Returns how many peers the meta group has, or had at the last inventory if that was more.
    fn size(&self) -> usize {
        self.members.as_ref().map_or(0, BTreeSet::len).max(self.before.hosts.len())
    }

    /// Whether a server has returned since the last inventory, or had not caught up by then.
    fn was_catching_up(&self, peer: PeerId, run: &Name) -> bool {
        let is_incomplete = || self.before.placements.iter().any(|it| it.condition.is_incomplete(peer));
        self.before.hosts.get(&peer).is_some_and(|host| {
            !self.has_stayed(peer, run) || host.backlog.is_some() || host.may_be_behind || is_incomplete()
        })
    }

    /// Whether the snapshot has these assets unless they were deleted, because a server that held them has kept
    /// running.
    fn would_list(&self, Placement { members, condition, .. }: &Placement, snapshot: &AssetSnapshot) -> bool {
        members.iter().any(|peer| {
            snapshot.servers.get(peer).is_some_and(|server| self.has_stayed(*peer, &server.run))
                && condition.flaws.get(peer) != Some(&ReplicaState::Missing)
        })
    }

    /// Returns the previously known assets that are missing from the snapshot. An asset that disappeared from
    /// a continuously running server was deleted, and is left out.
    fn unlisted<'a>(
        &'a self,
        snapshot: &'a AssetSnapshot,
    ) -> impl Iterator<Item = (AssetKey, &'a Placement)> {
        let undecided = self.before.placements.iter().filter(|placement| {
            placement.members.iter().any(|peer| self.is_member(peer)) && !self.would_list(placement, snapshot)
        });
        let keys = undecided.flat_map(|placement| placement.keys().map(move |key| (key, placement)));
        keys.filter(|(key, _)| !snapshot.assets.contains_key(key))
    }
}

struct InventoryBuilder<'a> {
    refresh: &'a InventoryRefresh,
    snapshot: &'a AssetSnapshot,
    now_ns: i64,
    /// For each unhealthy asset, the time at which it became unhealthy, and whether it is broken. The time is
    /// reset when one of its servers returns, unless the asset has a persistent gap.
    unhealthy: BTreeMap<AssetKey, (i64, bool)>,
    /// The earlier condition of each asset that had a replica which could not write, or a persistent gap.
    failed: BTreeMap<AssetKey, &'a AssetCondition>,
    placements: BTreeMap<(BTreeSet<PeerId>, AssetCondition, Option<i64>), Placement>,
    accounts: AccountNames,
    backlogs: BTreeMap<PeerId, CatchUpBacklog>,
    /// The servers of each stream that was listed by less than a quorum, so that its last sequence is unknown.
    uncompared: BTreeSet<PeerId>,
    sequences: StreamSequences,
    ahead: ConsumersAhead,
    /// Whether all servers have restarted since the streams were last accounted for.
    is_after_full_restart: bool,
    has_kept_quorum: bool,
    /// The streams that vanished in a restart of all servers. `awaits_streams` is set while other missing
    /// streams may still load.
    gone: Vec<GoneStream>,
    awaits_streams: bool,
    survivors: SurvivorSearch,
    orphans: OrphanSearch,
    loss: MessageLoss,
    in_doubt: BTreeSet<PeerId>,
    youngest_empty: Option<Duration>,
    voters_unchecked: bool,
}

impl<'a> InventoryBuilder<'a> {
    fn new(refresh: &'a InventoryRefresh, snapshot: &'a AssetSnapshot) -> Self {
        let now_ns = snapshot.began.wall_ns();
        let is_calm = snapshot.servers.iter().all(|(peer, server)| refresh.has_stayed(*peer, &server.run));
        let has_lasting_gap =
            |it: &Placement| it.condition.has_gap() && refresh.before.unhealthy_for(it) >= Some(BROKEN_AFTER);
        let lasting = refresh.before.placements.iter().filter(|it| is_calm || has_lasting_gap(it));
        let lasting = lasting.filter_map(|it| Some((it, it.since_ns?)));
        let unhealthy = lasting
            .flat_map(|(it, since_ns)| it.keys().map(move |key| (key, (since_ns, it.condition.is_broken()))));
        let has_failed = |it: &&Placement| {
            has_lasting_gap(it) || it.condition.flaws.values().any(|state| state.cannot_write())
        };
        let failed = refresh.before.placements.iter().filter(has_failed);
        let Inventory { orphans, continuity, taken_ns, .. } = &refresh.before;
        // Nothing else would clear R1 streams that were mistaken for orphans.
        let orphans = orphans.as_deref().filter(|it| between(it.seen_ns, now_ns) < LOSS_SHOWN);
        Self {
            failed: failed.flat_map(|it| it.keys().map(move |key| (key, &it.condition))).collect(),
            refresh,
            snapshot,
            now_ns,
            unhealthy: unhealthy.collect(),
            placements: BTreeMap::new(),
            accounts: snapshot.accounts.clone(),
            backlogs: BTreeMap::new(),
            uncompared: BTreeSet::new(),
            sequences: StreamSequences::default(),
            ahead: ConsumersAhead::default(),
            is_after_full_restart: refresh.before.continuity.is_broken(snapshot),
            has_kept_quorum: refresh.has_kept_quorum(snapshot),
            gone: Vec::new(),
            awaits_streams: false,
            survivors: continuity.survivors,
            orphans: OrphanSearch::new(orphans.cloned(), continuity.seen_ns.max(*taken_ns)),
            loss: MessageLoss { found_ns: now_ns, ..MessageLoss::default() },
            in_doubt: BTreeSet::new(),
            youngest_empty: None,
            voters_unchecked: false,
        }
    }

    fn since_ns(&self, key: &AssetKey, is_broken: bool) -> i64 {
        self.unhealthy
            .get(key)
            .filter(|(_, was)| *was == is_broken)
            .map_or(self.now_ns, |(since_ns, _)| *since_ns)
    }

    fn place(&mut self, key: AssetKey, members: BTreeSet<PeerId>, condition: AssetCondition) {
        let since_ns = (!condition.is_healthy()).then(|| self.since_ns(&key, condition.is_broken()));
        self.placements.entry((members, condition, since_ns)).or_default().add(key);
    }

    /// Returns an asset's condition, including earlier faults that still apply. For example, a write error
    /// persists until the server restarts or a health check clears it.
    fn condition(&self, asset: &JudgedAsset<'_>) -> AssetCondition {
        let mut condition = AssetCondition::of(asset);
        let Some(earlier) = self.failed.get(asset.key) else { return condition };
        // Keep reporting a known gap for as long as the replica has fewer messages. The gap cannot always be
        // proven again, because a consumer's leader may move to the incomplete replica. After a server
        // restart, require new proof, because the replica may have been rebuilt.
        let with_gaps = earlier.flaws.iter().filter(|(_, state)| **state == ReplicaState::Gap);
        for (peer, state) in with_gaps.filter(|(peer, _)| asset.may_be_short(**peer)) {
            let has_stayed =
                self.snapshot.servers.get(peer).is_some_and(|it| self.refresh.has_stayed(*peer, &it.run));
            if has_stayed && asset.replicas.contains_key(peer) {
                let flaw = condition.flaws.entry(*peer).or_insert(*state);
                // A known gap in the replica's messages overrides transient states, so that brief lag doesn't
                // erase it.
                *flaw = if flaw.is_broken() { *flaw } else { *state };
            }
        }
        let failed = earlier
            .flaws
            .iter()
            .filter(|(peer, state)| state.cannot_write() && asset.replicas.contains_key(peer));
        for (peer, state) in failed {
            let has_restarted =
                self.snapshot.servers.get(peer).is_some_and(|it| !self.refresh.has_stayed(*peer, &it.run));
            // The only peer fails every health check, so none would clear a node that it stopped on purpose.
            let was_discarded =
                *state == ReplicaState::Stopped && self.snapshot.runs_without_raft(*peer, asset.key);
            if !has_restarted
                && !was_discarded
                && !self.snapshot.has_checked(*peer, asset.key)
                && !condition.errors.contains_key(peer)
            {
                condition.flaws.insert(*peer, *state);
                condition.errors.extend(earlier.errors.get(peer).map(|error| (*peer, error.clone())));
            }
        }
        condition
    }

    fn add_listed(&mut self, asset: &JudgedAsset<'_>, later: &AssetSnapshot) {
        self.place(asset.key.clone(), asset.replicas.keys().copied().collect(), self.condition(asset));
        if asset.key.consumer.is_none() {
            let Inventory { sequences, continuity, .. } = &self.refresh.before;
            self.survivors.add_listed(asset, sequences.before_recreation(asset), continuity.seen_ns);
        }
        if asset.change == Some(Change::Created) {
            return self.sequences.keep(asset.key, &self.refresh.before.sequences);
        }
        self.voters_unchecked |= asset.uncounted != RaftzSupport::Optional;
        if asset.key.consumer.is_some() {
            return;
        }
        CatchUpBacklog::add(&mut self.backlogs, asset, self.now_ns);
        let has_listed =
            |peer: &&PeerId| [self.snapshot, later].iter().all(|it| it.servers.contains_key(peer));
        if asset.replicas.keys().filter(has_listed).count() < replication::quorum(asset.replicas.len()) {
            self.uncompared.extend(asset.replicas.keys());
        }
        self.look_for_loss(asset, later);
        self.orphans.add_listed(asset, |peer| {
            !self.has_kept_quorum
                && self.snapshot.servers.get(&peer).is_some_and(|it| !self.refresh.has_stayed(peer, &it.run))
        });
        let age = (asset.sequence == 0).then(|| between(asset.created_ns, asset.listed_ns));
        self.youngest_empty = self.youngest_empty.into_iter().chain(age).min();
    }

    /// Keeps a stream that no server lists in the inventory, unless it was deleted or is now reported as
    /// lost. Returns whether it was kept.
    fn add_unlisted_stream(&mut self, key: &AssetKey, placement: &Placement) -> bool {
        if let Some(name) = self.refresh.before.accounts.get(&key.account) {
            self.accounts.entry(key.account.clone()).or_insert_with(|| name.clone());
        }
        let Placement { members, .. } = placement;
        let all_know = members
            .iter()
            .all(|peer| self.snapshot.servers.get(peer).is_some_and(|server| server.has_meta_leader));
        match members.iter().find_map(|peer| self.snapshot.health.get(&(key.clone(), *peer))) {
            Some(UnlistedStreamHealth::Unassigned) => {
                if self.is_after_full_restart && self.refresh.before.continuity.has_watched(members) {
                    self.gone.push(GoneStream {
                        key: key.clone(),
                        members: members.clone(),
                        may_have_survived: false,
                    });
                }
                return false;
            }
            // Without a `HEALTHZ` reply, a deletion can never be confirmed, so report the stream as lost once
            // and then forget it.
            None if all_know && between(self.since_ns(key, true), self.now_ns) >= BROKEN_AFTER => {
                self.record_loss(LostStream::new(key, &self.accounts, None), members.iter());
                self.orphans.forget(key);
                self.survivors.add_lost();
                return false;
            }
            Some(UnlistedStreamHealth::Assigned(_)) | None => {}
        }
        self.sequences.keep(key, &self.refresh.before.sequences);
        self.ahead.keep(key, &self.refresh.before.consumers_ahead);
        self.awaits_streams |= members.iter().any(|peer| self.snapshot.servers.contains_key(peer));
        self.add_unlisted(key.clone(), placement);
        true
    }

    fn add_unlisted(&mut self, key: AssetKey, Placement { members, condition, .. }: &Placement) {
        let answering = members.iter().filter(|peer| self.snapshot.servers.contains_key(peer));
        let flaws = answering.map(|peer| (*peer, ReplicaState::Missing)).collect();
        self.place(
            key,
            members.clone(),
            AssetCondition { flaws, errors: BTreeMap::new(), leaderless: false, ..condition.clone() },
        );
    }

    fn finish(mut self, later: &AssetSnapshot, orphans: Option<Arc<Orphans>>) -> Inventory {
        let (continuity, total_loss) = self.finish_restart();
        let (before, taken_ns) = (&self.refresh.before, self.now_ns);
        let mut hosts = before.hosts.clone();
        hosts.retain(|peer, _| self.refresh.is_member(peer));
        for (peer, reporter) in &self.snapshot.servers {
            let run = later.servers.get(peer).map(|reporter| reporter.run.clone());
            let earlier = hosts.remove(peer).filter(|host| host.run == run).and_then(|old| old.backlog);
            let backlog =
                self.backlogs.remove(peer).map(|backlog| Arc::new(backlog.after(earlier.as_deref())));
            let may_be_behind =
                self.uncompared.contains(peer) && self.refresh.was_catching_up(*peer, &reporter.run);
            let totals = reporter.totals;
            let had_broken = self.placements.keys().any(|(members, it, _)| {
                // Replicas at their storage limit aren't broken, but too many of them cost the quorum.
                let is_down = it.availability(members, members) == Some(Availability::Unavailable);
                (it.is_broken() || is_down) && members.contains(peer)
            });
            let could_not_write = self
                .placements
                .keys()
                .any(|(_, it, _)| it.flaws.get(peer).is_some_and(|state| state.cannot_write()));
            hosts.insert(
                *peer,
                ReplicaHost {
                    listed_ns: taken_ns,
                    run,
                    totals,
                    outdated: false,
                    backlog,
                    may_be_behind,
                    had_broken,
                    could_not_write,
                },
            );
        }
        let placements = self.placements.into_iter();
        let recent = before.losses.iter().filter(|loss| between(loss.found_ns, taken_ns) < LOSS_SHOWN);
        let recent = recent.map(|loss| self.orphans.revise(loss.clone()));
        Inventory {
            taken_ns,
            hosts,
            placements: placements
                .map(|((members, condition, since_ns), assets)| Placement {
                    members,
                    condition,
                    since_ns,
                    ..assets
                })
                .collect(),
            accounts: Arc::new(self.accounts),
            voters_unchecked: self.voters_unchecked,
            health_unchecked: self
                .snapshot
                .faults
                .unchecked()
                .map(|(peer, why)| (peer, why.to_owned()))
                .collect(),
            peer_names: self.snapshot.peer_names.clone(),
            suspects_loss: self.sequences.has_unconfirmed_loss()
                || self.ahead.has_unconfirmed_loss()
                || self.loss.has_orphans(),
            consumers_ahead: Arc::new(self.ahead),
            continuity,
            orphans,
            total_loss,
            sequences: Arc::new(self.sequences),
            losses: recent.chain((self.loss.streams > 0).then_some(self.loss)).collect(),
            in_doubt: self.in_doubt,
            youngest_empty: self.youngest_empty,
        }
    }
}

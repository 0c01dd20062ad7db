//! A refresh of the inventory: from the last inventory and two snapshots to the next inventory.
//!
//! A *snapshot* is one round of requests for every server's streams and consumers. The second snapshot
//! rechecks those that looked unhealthy. An asset is *unlisted* if it is in the last inventory but in no
//! reply.

mod data_loss;
mod unlisted;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use data_loss::GoneStream;

use super::losses::{EmptiedReplica, OrphanSearch, OrphanedStreams, SurvivorSearch};
use super::{
    BROKEN_AFTER, CLOCK_MARGIN, CatchUpBacklog, ConsumersAhead, Inventory, MessageLoss, Placement,
    ReplicaHost, StreamRecords, StreamSet,
};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::{Stamp, between};
use crate::message::Availability;
use crate::observe::asset_snapshot::{
    AccountNames, AssetKey, AssetSnapshot, RaftzSupport, ReportingServer, TargetServer, UnlistedStreamHealth,
};
use crate::observe::replication::{self, AssetCondition, Change, JudgedAsset, ReplicaState};
use crate::observe::view::{GroupView, StoreUsage};

/// A job that refreshes the inventory of one group. It owns its input, so that another thread can do the
/// work.
#[derive(Clone, Debug, Default)]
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
        // Only the list of a server that has had streams shows whether their accounts still have JetStream.
        let placements = || before.iter().flat_map(|it| it.placements.iter());
        let is_empty = |target: &TargetServer| {
            target.totals == Some((0, 0)) && placements().all(|it| !it.members.contains(&target.peer))
        };
        let (empty, targets): (Vec<_>, Vec<_>) = TargetServer::all_of(group).into_iter().partition(is_empty);
        let reporter = |target: TargetServer| {
            let server = ReportingServer {
                run: target.run.clone(),
                totals: (0, 0),
                has_meta_leader: group.named_leaders.get(&target.name).is_some_and(Option::is_some),
                is_only_peer: false,
                raftz: target.raftz(),
                reached_limits: Default::default(),
                accounts: None,
            };
            (target, server)
        };
        let listed = group.led && group.has_complete_list();
        Self {
            group: group.key.clone(),
            targets,
            empty: empty.into_iter().map(reporter).collect(),
            members: listed.then(|| group.members().map(|peer| peer.id).collect()),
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

    /// Builds the new inventory. `later` is the second snapshot, or `snapshot` again if no recheck was
    /// needed.
    pub(crate) fn finish(self, snapshot: &AssetSnapshot, later: &AssetSnapshot) -> RefreshResult {
        let failures = snapshot.failures.iter().chain(&later.failures).map(ToString::to_string).collect();
        // Streams whose account loses JetStream between the snapshots would look deleted, so start over.
        if snapshot.loses_an_account_in(later) {
            let inventory = Inventory { suspects_loss: true, ..self.before };
            return RefreshResult { group: self.group, inventory, failures };
        }
        let mut builder = InventoryBuilder::new(&self, snapshot);
        replication::judge(snapshot, later).for_each(|asset| builder.add_listed(&asset, later));
        let mut kept = BTreeSet::new();
        let (streams, consumers): (Vec<_>, Vec<_>) =
            self.unlisted(snapshot).partition(|(key, _)| key.consumer.is_none());
        for (key, placement) in streams.into_iter().filter(|(key, _)| !later.assets.contains_key(key)) {
            kept.extend(builder.add_unlisted_stream(&key, placement).then_some(key));
        }
        let was_interest =
            |stream: &_| self.before.interest_streams.as_ref().is_none_or(|it| it.contains(stream));
        builder
            .interest_streams
            .extend(kept.iter().map(|it| (it.account.clone(), it.stream.clone())).filter(was_interest));
        let orphans = builder.record_deleted_orphans().map(Arc::new);
        builder.record_restart_losses();
        builder.keep_vanished_records();
        for (key, placement) in consumers {
            if kept.contains(&key.stream()) || self.may_have_consumer(&key, placement, snapshot) {
                builder.add_unlisted(key, placement);
            }
        }
        let inventory = builder.finish(later, orphans);
        RefreshResult { group: self.group, inventory, failures }
    }

    /// Returns the peers in a snapshot, including those that have no streams to list.
    pub(crate) fn responding(&self, snapshot: &AssetSnapshot) -> Vec<TargetServer> {
        snapshot.servers.keys().filter_map(|peer| self.target(*peer)).cloned().collect()
    }

    fn is_member(&self, peer: &PeerId) -> bool {
        self.members.as_ref().is_none_or(|members| members.contains(peer))
    }

    /// Whether a server has been running and online since it last listed its assets.
    fn has_stayed(&self, peer: PeerId, run: &Name) -> bool {
        self.before.hosts.get(&peer).is_some_and(|host| host.run.as_ref() == Some(run))
    }

    /// Like [`Self::has_stayed`], for the server's process in a snapshot; `None` if the server is not in it.
    fn stayed_until(&self, snapshot: &AssetSnapshot, peer: &PeerId) -> Option<bool> {
        Some(self.has_stayed(*peer, &snapshot.servers.get(peer)?.run))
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

    fn target(&self, peer: PeerId) -> Option<&TargetServer> {
        self.targets.iter().chain(self.empty.iter().map(|(target, _)| target)).find(|it| it.peer == peer)
    }
}

struct InventoryBuilder<'a> {
    refresh: &'a InventoryRefresh,
    snapshot: &'a AssetSnapshot,
    now_ns: i64,
    /// For each unhealthy asset, the time at which it became unhealthy, and whether it is broken. The time is
    /// reset when one of its servers returns, unless the asset has a persistent gap.
    unhealthy: BTreeMap<AssetKey, (i64, bool)>,
    /// The earlier placement of each asset that had a fault which a single snapshot may not show again.
    failed: BTreeMap<AssetKey, &'a Placement>,
    placements: BTreeMap<(BTreeSet<PeerId>, AssetCondition, Option<i64>), Placement>,
    accounts: AccountNames,
    interest_streams: StreamSet,
    backlogs: BTreeMap<PeerId, CatchUpBacklog>,
    /// The servers of each stream that was listed by less than a quorum, so that its last sequence is unknown.
    uncompared: BTreeSet<PeerId>,
    records: StreamRecords,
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
    /// The fields of the new inventory that are filled in asset by asset.
    next: Inventory,
    /// Whether a server has denied a stream that had messages. It may only have yet to replay the meta log.
    has_unassigned: bool,
    /// The servers that hold an R1 file stream, each with the time of the oldest message in those streams.
    sole_hosts: BTreeMap<PeerId, i64>,
    emptied: Vec<EmptiedReplica>,
    /// Whether the meta log has gone backwards since the last inventory; `None` if a position is unknown.
    has_lost_log: Option<bool>,
}

impl<'a> InventoryBuilder<'a> {
    fn new(refresh: &'a InventoryRefresh, snapshot: &'a AssetSnapshot) -> Self {
        let now_ns = snapshot.began.wall_ns();
        let is_calm = snapshot.servers.iter().all(|(peer, server)| refresh.has_stayed(*peer, &server.run));
        let has_lasting_gap =
            |it: &Placement| it.condition.has_gap() && refresh.before.unhealthy_for(it) >= Some(BROKEN_AFTER);
        // The restart of an unrelated server explains no fault, unless the meta group was without a quorum.
        let has_kept_quorum = refresh.has_kept_quorum(snapshot);
        let has_stayed = |peer: &PeerId| refresh.stayed_until(snapshot, peer) == Some(true);
        let is_undisturbed =
            |it: &Placement| is_calm || (has_kept_quorum && it.members.iter().all(has_stayed));
        let lasting = refresh.before.placements.iter().filter(|it| is_undisturbed(it) || has_lasting_gap(it));
        let lasting = lasting.filter_map(|it| Some((it, it.since_ns?)));
        let unhealthy = lasting
            .flat_map(|(it, since_ns)| it.keys().map(move |key| (key, (since_ns, it.condition.is_broken()))));
        let has_failed = |it: &&Placement| {
            let needs_restart =
                |state: &ReplicaState| state.cannot_write() || *state == ReplicaState::AccountDisabled;
            has_lasting_gap(it)
                || it.condition.reused_until.is_some()
                || it.condition.flaws.values().any(needs_restart)
        };
        let failed = refresh.before.placements.iter().filter(has_failed);
        let Inventory { continuity, taken_ns, .. } = &refresh.before;
        let orphans = refresh.before.recent_orphans(now_ns);
        let has_lost_log = refresh.has_lost_log(snapshot);
        let lost_log_ns =
            refresh.before.meta_log.as_ref().filter(|_| has_lost_log == Some(true)).map(|it| it.seen_ns);
        let lost_log_ns = lost_log_ns.map(|ns| Stamp::new(0, ns).plus(CLOCK_MARGIN).wall_ns());
        Self {
            failed: failed.flat_map(|it| it.keys().map(move |key| (key, it))).collect(),
            refresh,
            snapshot,
            now_ns,
            unhealthy: unhealthy.collect(),
            placements: BTreeMap::new(),
            accounts: snapshot.accounts.clone(),
            interest_streams: StreamSet::new(),
            backlogs: BTreeMap::new(),
            uncompared: BTreeSet::new(),
            records: StreamRecords::default(),
            ahead: ConsumersAhead::default(),
            is_after_full_restart: refresh.before.continuity.is_broken(snapshot),
            has_kept_quorum,
            gone: Vec::new(),
            awaits_streams: false,
            survivors: continuity.survivors,
            orphans: OrphanSearch::new(orphans.cloned(), continuity.seen_ns.max(*taken_ns), lost_log_ns),
            loss: MessageLoss { found_ns: now_ns, ..MessageLoss::default() },
            next: Inventory::default(),
            has_unassigned: false,
            sole_hosts: BTreeMap::new(),
            emptied: Vec::new(),
            has_lost_log,
        }
    }

    fn since_ns(&self, key: &AssetKey, is_broken: bool) -> i64 {
        self.unhealthy
            .get(key)
            .filter(|(_, was)| *was == is_broken)
            .map_or(self.now_ns, |(since_ns, _)| *since_ns)
    }

    fn place(&mut self, key: AssetKey, members: BTreeSet<PeerId>, condition: AssetCondition) {
        // The repair of a gap passes through other faults, which must not inherit its age.
        let has_gap_ended =
            !condition.has_gap() && self.failed.get(&key).is_some_and(|it| it.condition.has_gap());
        let since_ns = if has_gap_ended { self.now_ns } else { self.since_ns(&key, condition.is_broken()) };
        let since_ns = (!condition.is_healthy()).then_some(since_ns);
        self.placements.entry((members, condition, since_ns)).or_default().add(key);
    }

    /// Returns an asset's condition, including earlier faults that still apply. For example, a write error
    /// persists until the server restarts or a health check clears it.
    fn condition(&self, asset: &JudgedAsset<'_>) -> AssetCondition {
        let mut condition = AssetCondition::of(asset);
        let Some(placement @ Placement { condition: earlier, .. }) = self.failed.get(asset.key) else {
            return condition;
        };
        condition
            .flaws
            .extend(self.still_disabled(asset, placement).map(|peer| (peer, ReplicaState::AccountDisabled)));
        self.keep_gaps(asset, placement, &mut condition);
        let failed = earlier
            .flaws
            .iter()
            .filter(|(peer, state)| state.cannot_write() && asset.replicas.contains_key(peer));
        for (peer, state) in failed {
            let has_restarted = self.refresh.stayed_until(self.snapshot, peer) == Some(false);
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

    /// Keeps a known gap for as long as the replica has fewer messages, or the stream has a reused sequence. A gap
    /// cannot always be proven again, because a consumer's leader may move to the incomplete replica. A restart of its
    /// server needs new proof, because the replica may have been rebuilt.
    fn keep_gaps(&self, asset: &JudgedAsset<'_>, before: &Placement, condition: &mut AssetCondition) {
        let (earlier, is_same_stream) = (&before.condition, Some(asset.created_ns) < before.since_ns);
        let reused_until = earlier.reused_until.filter(|it| *it >= asset.first_sequence && is_same_stream);
        let with_gaps = earlier.flaws.iter().filter(|(_, state)| **state == ReplicaState::Gap);
        for (peer, _) in with_gaps.filter(|(peer, _)| asset.replicas.contains_key(peer)) {
            let has_stayed = self.refresh.stayed_until(self.snapshot, peer);
            let is_kept = match reused_until {
                // Nothing would prove this gap again, so a failed listing must not end it.
                Some(_) => has_stayed != Some(false),
                None => has_stayed == Some(true) && asset.may_be_short(*peer),
            };
            if is_kept {
                let flaw = condition.flaws.entry(*peer).or_insert(ReplicaState::Gap);
                // A known gap overrides transient states, so that brief lag doesn't erase it.
                *flaw = if flaw.is_broken() { *flaw } else { ReplicaState::Gap };
                condition.reused_until = condition.reused_until.max(reused_until);
            }
        }
    }

    fn add_listed(&mut self, asset: &JudgedAsset<'_>, later: &AssetSnapshot) {
        self.place(asset.key.clone(), asset.replicas.keys().copied().collect(), self.condition(asset));
        if asset.key.consumer.is_none() {
            let Inventory { records, continuity, .. } = &self.refresh.before;
            self.survivors.add_listed(asset, records.before_recreation(asset), continuity.seen_ns);
            if asset.is_interest {
                self.interest_streams.insert((asset.key.account.clone(), asset.key.stream.clone()));
            }
        }
        if [Some(Change::Created), Some(Change::Restoring)].contains(&asset.change) {
            return self.records.keep(asset.key, &self.refresh.before.records);
        }
        self.next.voters_unchecked |= asset.uncounted != RaftzSupport::Optional;
        if asset.key.consumer.is_some() {
            return;
        }
        if asset.replicas.len() == 1 && !asset.in_memory {
            // A mirror copies the old timestamps of its origin.
            let oldest_ns = asset.oldest_ns.filter(|_| !asset.is_mirror).unwrap_or(i64::MAX);
            for peer in asset.replicas.keys() {
                self.sole_hosts.entry(*peer).and_modify(|ns| *ns = oldest_ns.min(*ns)).or_insert(oldest_ns);
            }
        }
        CatchUpBacklog::add(&mut self.backlogs, asset, self.now_ns);
        let has_listed =
            |peer: &&PeerId| [self.snapshot, later].iter().all(|it| it.servers.contains_key(peer));
        if asset.replicas.keys().filter(has_listed).count() < replication::quorum(asset.replicas.len()) {
            self.uncompared.extend(asset.replicas.keys());
        }
        self.look_for_loss(asset, later);
        let is_assigned = asset.replicas.keys().any(|peer| {
            self.snapshot.health.get(&(asset.key.clone(), *peer))
                == Some(&UnlistedStreamHealth::Assigned(None))
        });
        self.orphans.add_listed(asset, &self.refresh.before.records, is_assigned, |peer| {
            !self.has_kept_quorum && self.refresh.stayed_until(self.snapshot, &peer) == Some(false)
        });
        let age = (asset.sequence == 0).then(|| between(asset.created_ns, asset.listed_ns));
        self.next.youngest_empty = self.next.youngest_empty.into_iter().chain(age).min();
    }

    /// Returns the record of a server that has listed its assets.
    fn host(&mut self, peer: PeerId, server: &ReportingServer, later: &AssetSnapshot) -> ReplicaHost {
        let refresh = self.refresh;
        // A server that has returned needs both listings, but one failed listing doesn't show that it was offline.
        let stayed = Some(server).filter(|it| refresh.has_stayed(peer, &it.run));
        let run = later.servers.get(&peer).or(stayed).map(|it| it.run.clone());
        let known = refresh.before.hosts.get(&peer).filter(|_| refresh.is_member(&peer));
        let earlier = known.filter(|host| host.run == run);
        let backlog =
            self.backlogs.remove(&peer).map(|it| it.after(earlier.and_then(|it| it.backlog.as_deref())));
        let conditions = || self.placements.keys().map(|(members, condition, _)| (members, condition));
        let unsafe_version =
            refresh.unsafe_version(peer).filter(|_| self.sole_hosts.contains_key(&peer)).cloned();
        let returned_ns = known.and_then(|_| earlier.map_or(Some(self.now_ns), |it| it.returned_ns));
        ReplicaHost {
            listed_ns: self.now_ns,
            totals: server.totals,
            outdated: false,
            backlog: backlog.map(Arc::new),
            may_be_behind: self.uncompared.contains(&peer) && refresh.was_catching_up(peer, &server.run),
            had_broken: conditions().any(|(members, it)| {
                // Replicas at their storage limit aren't broken, but too many of them cost the quorum.
                let is_down = it.availability(members, members) == Some(Availability::Unavailable);
                (it.is_broken() || is_down) && members.contains(&peer)
            }),
            could_not_write: conditions()
                .any(|(_, it)| it.flaws.get(&peer).is_some_and(|it| it.cannot_write())),
            accounts: refresh.target(peer).and_then(|it| it.accounts),
            version: refresh.target(peer).map(|it| it.version.clone()),
            // The server empties the stream when it catches up with the meta log, which can be after this refresh.
            returned_ns: returned_ns.filter(|ns| {
                refresh.unsafe_version(peer).is_some() && between(*ns, self.now_ns) < BROKEN_AFTER
            }),
            unsafe_version,
            emptied_ns: self
                .has_emptied(peer)
                .then_some(self.now_ns)
                .or(earlier.and_then(|it| it.emptied_ns)),
            run,
        }
    }

    fn finish(mut self, later: &AssetSnapshot, orphans: Option<Arc<OrphanedStreams>>) -> Inventory {
        let has_deleted_all = self.placements.is_empty()
            && self.has_lost_log == Some(false)
            && self.refresh.before.long_meta_log().is_some();
        let (continuity, total_loss) = self.finish_restart();
        let (before, taken_ns) = (&self.refresh.before, self.now_ns);
        let mut hosts = before.hosts.clone();
        hosts.retain(|peer, _| self.refresh.is_member(peer));
        let servers = &self.snapshot.servers;
        hosts.extend(servers.iter().map(|(peer, server)| (*peer, self.host(*peer, server, later))));
        let mut meta_log = self.snapshot.meta_log.as_ref().or(before.meta_log.as_ref()).cloned();
        if let (Some(log), Some(old), Some(false)) = (&mut meta_log, &before.meta_log, self.has_lost_log) {
            // A leader that has just been elected doesn't know yet how much is committed.
            log.committed = log.committed.max(old.committed);
        }
        let placement =
            |((members, condition, since_ns), it)| Placement { members, condition, since_ns, ..it };
        let recent = before.recent_losses(taken_ns).map(|loss| self.orphans.revise(loss.clone()));
        Inventory {
            taken_ns,
            hosts,
            placements: self.placements.into_iter().map(placement).collect(),
            accounts: Arc::new(self.accounts),
            interest_ended_ns: (before.interest_streams.as_ref())
                .and_then(|earlier| (!earlier.is_subset(&self.interest_streams)).then_some(taken_ns))
                .or(before.interest_ended_ns),
            interest_streams: Some(Arc::new(self.interest_streams)),
            health_unchecked: self.snapshot.faults.unchecked().collect(),
            skipped: self.snapshot.skipped.clone(),
            peer_names: self.snapshot.peer_names.clone(),
            suspects_loss: self.records.has_unconfirmed_loss()
                || self.has_lost_log == Some(true)
                || self.ahead.has_unconfirmed_loss()
                || self.loss.has_orphans()
                || self.has_unassigned,
            consumers_ahead: Arc::new(self.ahead),
            continuity,
            orphans,
            total_loss: total_loss.filter(|_| !has_deleted_all),
            has_deleted_all,
            meta_log,
            records: Arc::new(self.records),
            losses: recent.chain((self.loss.streams > 0).then_some(self.loss)).collect(),
            ..self.next
        }
    }
}

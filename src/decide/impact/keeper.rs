//! Keeps a watcher's inventories up to date: detects from each epoch what is outdated, and schedules the
//! refreshes. An *inventory* lists the stream and consumer replicas on each server of a meta group, and a
//! *refresh* requests those lists again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::health_checks::HealthRounds;
use super::{AssetReports, HealthResponses, HealthRound, reports};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::{Stamp, between};
use crate::decide::alert::AlertTable;
use crate::decide::check::{self, Finding, Verdict};
use crate::observe::asset_snapshot::TargetServer;
use crate::observe::inventory::{
    Inventories, Inventory, InventoryRefresh, LOSS_SHOWN, MessageLoss, RecurringTask, RefreshResult,
    TaskHealth, TotalLoss, is_too_large,
};
use crate::observe::view::{Answer, ClusterView, GroupView};

/// The shortest pause between two inventory refreshes, unless a peer has returned.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The base interval between inventory refreshes is this time multiplied by the highest replica count of any
/// server. It applies after streams or consumers were created or deleted. Listing a replica costs a server up
/// to 70 µs, so constant churn costs it 0.2 % of a core.
const PAUSE_PER_REPLICA: Duration = Duration::from_millis(35);
/// During a catch-up or a fault, the base interval between inventory refreshes is divided by this factor. The
/// interval grows again as the stall or fault gets older.
const CATCH_UP_FACTOR: u32 = 10;
/// While a new stream is empty, the inventory is refreshed to detect its first messages. The base refresh
/// interval is multiplied by this factor for those refreshes.
const EMPTY_FACTOR: u32 = 3;
/// The refresh interval for server versions on which only an inventory reveals a write error. The interval
/// for empty streams applies instead if it is longer.
const FOR_WRITE_ERRORS: Duration = Duration::from_secs(40);
/// How long the watcher's failures to connect or list streams are ignored after a server announces its stop.
/// By default, a server in lame duck mode accepts no new connections for 2 minutes.
const LAME_DUCK_MAX: Duration = Duration::from_secs(150);
/// The delay before the first inventory refresh after this watcher takes over. A server crash may have caused
/// the takeover, and the polls should confirm that first.
const AFTER_TAKEOVER: Duration = Duration::from_secs(5);
/// How long to keep the inventory of a group that no longer appears in any epoch.
const FORGOTTEN_AFTER: Duration = Duration::from_hours(168);

/// The command-line options for the inventory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InventoryOptions {
    /// The longest time between two inventory refreshes; `None` disables the inventory.
    pub(crate) every: Option<Duration>,
    /// Whether events and views name accounts, streams and consumers.
    pub(crate) names: bool,
}

impl Default for InventoryOptions {
    fn default() -> Self {
        Self { every: Some(Duration::from_mins(5)), names: true }
    }
}

/// A watcher's inventory of streams and consumers for each meta group, and their availability as of the last
/// poll.
#[derive(Clone, Debug, Default)]
pub(crate) struct InventoryKeeper {
    pub(crate) options: InventoryOptions,
    inventories: Inventories,
    inherited_losses: BTreeMap<Name, Vec<MessageLoss>>,
    /// The inventories of the watchers that this one has displaced. Each is merged after our next refresh.
    displaced: Inventories,
    reports: AssetReports,
    schedules: BTreeMap<Name, RefreshSchedule>,
    /// Whether the inventories have changed enough to be saved and sent to the other watchers.
    changed: bool,
    refreshing: bool,
    health_rounds: HealthRounds,
    task_health: TaskHealth,
    /// The peers that respond to us but count as offline, each with the key of its group.
    cut_off: BTreeSet<(Name, PeerId)>,
}

/// The outcome of a meta group's last inventory refresh, which determines when the next one is due.
#[derive(Clone, Debug)]
struct RefreshSchedule {
    ended: Stamp,
    /// The server IDs of the peers that were responding when the refresh began; empty before the first
    /// refresh.
    runs: Vec<Name>,
    /// The server ID of the meta leader at that time.
    leader: Option<Name>,
    /// How many consecutive inventory refreshes failed to get a reply from some server.
    failures: u32,
}

impl InventoryKeeper {
    pub(crate) fn inventories(&self) -> &Inventories {
        &self.inventories
    }

    pub(crate) fn reports(&self) -> &AssetReports {
        &self.reports
    }

    /// Returns the outcomes of the watcher's attempts to connect and to list streams, for META_111; `None` if
    /// the inventory is disabled.
    pub(crate) fn task_health(&self) -> Option<&TaskHealth> {
        self.options.every.map(|_| &self.task_health)
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// Adopts the inventories from the saved state or from the active watcher.
    pub(crate) fn adopt(&mut self, inventories: Inventories, now: Stamp) {
        let Some(every) = self.options.every else { return };
        self.inventories = inventories;
        self.add_inherited_losses();
        self.schedules.clear();
        self.task_health = TaskHealth::default();
        for Inventory { taken_ns, hosts, continuity, .. } in self.inventories.values_mut() {
            // An inventory that is at most two refresh intervals old is adopted as it is.
            if between(*taken_ns, now.wall_ns()) <= every * 2 {
                continue;
            }
            // The peers that were online then may have been assigned new replicas since.
            for host in hosts.values_mut().filter(|host| host.listed_ns == *taken_ns) {
                (host.outdated, host.run) = (true, None);
            }
            // An outage also makes an inventory old, but hides no deletion from the watcher that saw it begin.
            if !continuity.has_ended {
                *continuity = Default::default();
            }
        }
    }

    /// Keeps the inventories of watchers that began without state. Ours must first be compared with the servers, but
    /// theirs are better for a server that is down.
    pub(crate) fn add_displaced(&mut self, inventories: Inventories) {
        for (key, theirs) in inventories {
            if let Some(ours) = self.inventories.get_mut(&key) {
                ours.suspects_loss = true;
                self.displaced.insert(key, theirs);
            } else {
                self.inventories.insert(key, theirs);
            }
            self.changed = true;
        }
    }

    /// Records the losses behind another watcher's META_109 alert. Our inventory lacks them if that watcher was
    /// active at the same time as this one, or was lost before it had sent its inventory.
    pub(crate) fn inherit_losses(&mut self, group: &Name, losses: &[MessageLoss]) {
        if !losses.is_empty() {
            self.inherited_losses.insert(group.clone(), losses.to_vec());
            self.add_inherited_losses();
        }
    }

    /// Call this whenever an inventory has been replaced.
    fn add_inherited_losses(&mut self) {
        self.inherited_losses.retain(|group, losses| {
            let Some(inventory) = self.inventories.get_mut(group) else { return true };
            losses.retain(|loss| between(loss.found_ns, inventory.taken_ns) < LOSS_SHOWN);
            for loss in losses.iter() {
                if let Err(place) = inventory.losses.binary_search_by_key(&loss.found_ns, |it| it.found_ns) {
                    inventory.losses.insert(place, loss.clone());
                    self.changed = true;
                }
            }
            !losses.is_empty()
        });
    }

    /// Returns the total loss that a refresh has found in this group, once.
    pub(crate) fn take_total_loss(&mut self, group: &Name) -> Option<TotalLoss> {
        let loss = self.inventories.get_mut(group)?.total_loss.take()?;
        self.changed = true;
        Some(loss)
    }

    /// Returns true once after a refresh has shown that this group has deleted all its streams.
    pub(crate) fn take_deleted_all(&mut self, group: &Name) -> bool {
        self.inventories.get_mut(group).is_some_and(|it| std::mem::take(&mut it.has_deleted_all))
    }

    /// Discards the inventories of groups that belong to another system.
    pub(crate) fn forget(&mut self, groups: &[Name]) {
        for key in groups {
            self.changed |= self.inventories.remove(key).is_some();
            self.inherited_losses.remove(key);
            self.displaced.remove(key);
        }
    }

    /// Marks the inventory entries that this epoch shows to be outdated, and recomputes which streams and
    /// consumers are affected.
    pub(crate) fn follow(&mut self, view: &ClusterView, findings: &[Finding], alerts: &AlertTable) {
        let count = self.inventories.len();
        self.inventories.retain(|key, _| !view.superseded.contains(key) && !is_too_large(view));
        // After a restart, another group can get the name of a retired one, and must not find its streams missing.
        self.changed |= self.inventories.len() < count;
        for (key, inventory) in &mut self.inventories {
            let now_ns = view.epoch.closed.wall_ns();
            self.changed |= view.group(key).is_some_and(|group| inventory.continuity.follow(group, now_ns));
            for finding in check::peers_of(check::of_group(findings, key)) {
                let Some(peer) = finding.peer.and_then(|id| view.group(key)?.peer(id)) else { continue };
                let Some(host) = inventory.hosts.get_mut(&peer.id) else { continue };
                match (finding.verdict, peer.answer) {
                    (Verdict::Fault, Answer::Member) => drop(self.cut_off.insert((key.clone(), peer.id))),
                    // A server that disables JetStream can lose its meta log at once. A reload may bring it
                    // back with the same ID before it counts as offline (measured on 2.15.4). A watcher that
                    // starts after that reload can only learn of it from the saved inventory.
                    (_, Answer::Disabled) => self.changed |= host.run.take().is_some(),
                    (Verdict::Fault, _) => host.run = None,
                    // The streams that the peer listed while it was cut off from the leader are outdated, so
                    // list them again.
                    (Verdict::Clear, _) if self.cut_off.remove(&(key.clone(), peer.id)) => {
                        host.run = None;
                        self.schedules
                            .values_mut()
                            .for_each(|schedule| schedule.runs.retain(|run| *run != peer.server_id));
                    }
                    _ => {}
                }
                // The streams of an account that has lost JetStream must not wait for a routine refresh.
                let accounts = TargetServer::accounts_of(peer).zip(host.accounts);
                if !inventory.suspects_loss && accounts.is_some_and(|(now, listed)| now < listed) {
                    (inventory.suspects_loss, self.changed) = (true, true);
                }
                if !host.outdated && TargetServer::totals_of(peer).is_some_and(|totals| totals != host.totals)
                {
                    (host.outdated, self.changed) = (true, true);
                }
            }
        }
        let inventories = &self.inventories;
        self.cut_off.retain(|(key, peer)| inventories.get(key).is_some_and(|it| it.hosts.contains_key(peer)));
        self.reports = reports(&self.inventories, view, findings, alerts, self.options.names);
    }

    /// Returns the most overdue inventory refresh, if any. Pass its result to [`Self::refreshed`].
    pub(crate) fn due(&mut self, view: &ClusterView, now: Stamp) -> Option<InventoryRefresh> {
        let every = self.options.every.filter(|_| !self.refreshing && !is_too_large(view))?;
        self.inventories.retain(|key, inventory| {
            view.group(key).is_some() || between(inventory.taken_ns, now.wall_ns()) < FORGOTTEN_AFTER
        });
        self.schedules.retain(|key, _| view.group(key).is_some());
        let times = view.groups.iter().filter(|group| group.answering > 0).map(|group| {
            let first = || RefreshSchedule { ended: now, runs: Vec::new(), leader: None, failures: 0 };
            let schedule = self.schedules.entry(group.key.clone()).or_insert_with(first);
            let pause = schedule.pause(group, self.inventories.get(&group.key), &self.health_rounds);
            (schedule.ended.plus(pause.min(every)), group)
        });
        let (_, group) = times.filter(|(due, _)| now.has_reached(*due)).min_by_key(|(due, _)| *due)?;
        let runs: Vec<Name> = TargetServer::all_of(group).into_iter().map(|it| it.run).collect();
        self.health_rounds.inventory_started(&runs);
        let schedule = self.schedules.get_mut(&group.key)?;
        (schedule.runs, schedule.leader) = (runs, leader_of(group).cloned());
        self.refreshing = true;
        // An inventory that was adopted since the last poll doesn't know yet that its servers have restarted.
        if let Some(inventory) = self.inventories.get_mut(&group.key) {
            self.changed |= inventory.continuity.follow(group, view.epoch.closed.wall_ns());
        }
        Some(InventoryRefresh::new(group, self.inventories.get(&group.key)))
    }

    /// Returns the next round of health checks if it is due. Its result goes to [`Self::health_checked`].
    pub(crate) fn due_health_round(&mut self, view: &ClusterView, now: Stamp) -> Option<HealthRound> {
        self.options.every.filter(|_| !is_too_large(view))?;
        let round = self.health_rounds.due(view, now)?;
        let mut announcements =
            view.groups.iter().flat_map(|it| &it.peers).filter_map(|it| it.symptoms.announced);
        let is_stopping = announcements.any(|(at, _)| now.since(at) < LAME_DUCK_MAX);
        self.task_health.retain(|group| view.group(group).is_some() && !is_stopping);
        Some(round)
    }

    pub(crate) fn health_checked(&mut self, responses: HealthResponses, now: Stamp) {
        for (group, listed) in &responses.streams {
            self.changed |= self.inventories.get_mut(group).is_some_and(|it| it.add_listing(listed));
        }
        let failure = responses.connect_failure.clone();
        if let Some(group) = self.health_rounds.handle_responses(responses, now) {
            self.task_health.record(RecurringTask::Connect, &group, failure, now);
        }
    }

    /// Stores a refreshed inventory. Returns how many consecutive refreshes failed to get a reply from some
    /// server.
    pub(crate) fn refreshed(
        &mut self,
        RefreshResult { group, mut inventory, failures }: RefreshResult,
        now: Stamp,
    ) -> u32 {
        self.refreshing = false;
        // A missing schedule means that another inventory was adopted during the refresh. Discard the result,
        // because it doesn't include that inventory's history.
        let Some(schedule) = self.schedules.get_mut(&group) else { return 0 };
        (schedule.ended, schedule.failures) =
            (now, if failures.is_empty() { 0 } else { schedule.failures.saturating_add(1) });
        self.task_health.record(RecurringTask::TakeInventory, &group, failures.first().map(Into::into), now);
        // Two refreshes can end without a poll between them.
        inventory.total_loss = inventory.total_loss.or_else(|| self.inventories.get(&group)?.total_loss);
        if let Some(displaced) = self.displaced.remove(&group) {
            inventory.add_newer(&displaced);
        }
        self.inventories.insert(group, inventory);
        self.changed = true;
        let failures = schedule.failures;
        self.add_inherited_losses();
        failures
    }
}

fn leader_of(group: &GroupView) -> Option<&Name> {
    let leader = group.peers.iter().find(|peer| group.led && peer.leader && peer.answer == Answer::Member);
    leader.map(|peer| &peer.server_id)
}

impl RefreshSchedule {
    /// Returns how long after the last inventory refresh the next one is needed. The caller caps this at the
    /// configured interval.
    fn pause(&self, group: &GroupView, inventory: Option<&Inventory>, health: &HealthRounds) -> Duration {
        let Some(inventory) = inventory else { return Duration::ZERO };
        let targets = TargetServer::all_of(group);
        let hosts: Option<Vec<_>> =
            targets.iter().map(|target| inventory.measured(group.peer(target.peer)?)).collect();
        let sizes = inventory.hosts.values().map(|host| host.totals.0.saturating_add(host.totals.1));
        let slow = PAUSE_PER_REPLICA * u32::try_from(sizes.max().unwrap_or(0)).unwrap_or(u32::MAX);
        let quick = (slow / CATCH_UP_FACTOR).max(PAUSE_MIN);
        let retry = quick * 2_u32.pow(self.failures.saturating_sub(1).min(10));
        let Some(hosts) = hosts else {
            // Refresh at once if a peer has just returned, because its `resolved` event should say how far
            // behind it is.
            let is_new = targets.iter().any(|target| !self.runs.contains(&target.run));
            return if is_new { Duration::ZERO } else { retry };
        };
        if self.failures > 0 {
            return retry;
        }
        let stalls =
            hosts.iter().filter_map(|own| Some(between(own.backlog.as_ref()?.moved_ns, own.listed_ns)));
        let is_removed = |peer| group.led && group.peer(peer).is_none_or(|peer| !peer.member);
        let changed =
            hosts.iter().any(|host| host.outdated) || inventory.hosts.keys().copied().any(is_removed);
        let faults = inventory.placements.iter().filter_map(|placement| inventory.unhealthy_for(placement));
        let is_calm = targets.iter().map(|target| &target.run).eq(&self.runs);
        let seldom = slow * EMPTY_FACTOR;
        let hides_errors = targets.iter().any(TargetServer::hides_write_errors)
            && inventory.placements.iter().any(|placement| placement.members.len() > 1);
        let pauses = [
            health.has_new_errors(&targets).then_some(PAUSE_MIN),
            // The log of a new leader shows whether the servers are about to delete their streams as orphans.
            leader_of(group).filter(|run| self.leader.as_ref() != Some(run)).map(|_| quick),
            hides_errors.then_some(seldom.max(FOR_WRITE_ERRORS)),
            self.runs.is_empty().then_some(AFTER_TAKEOVER),
            stalls.chain(faults).min().map(|lasted| quick.max(lasted / CATCH_UP_FACTOR)),
            (inventory.suspects_loss || hosts.iter().any(|host| host.returned_ns.is_some())).then_some(quick),
            inventory.youngest_empty.map(|age| seldom.max(PAUSE_MIN).max(age / CATCH_UP_FACTOR)),
            changed.then_some(if is_calm { slow.max(PAUSE_MIN) } else { quick }),
        ];
        pauses.into_iter().flatten().min().unwrap_or(Duration::MAX)
    }
}

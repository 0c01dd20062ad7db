//! Collects the inventory of streams and consumers: once for a command, or periodically for a watcher.
//!
//! The *inventory* records which servers hold the replicas of each stream and consumer ("asset"). A *refresh*
//! queries the servers to bring it up to date.

pub(super) mod exchange;

use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::asset_snapshot::{AssetLister, SAMPLE_PAUSE};
use super::config::ConnectConfig;
use super::connect::{FailoverHandle, Retry, connect};
use super::health::{self, HealthErrors, Requester};
use super::renewed_link::RenewedLink;
use super::request::run_blocking;
use crate::decide::alert::AlertTable;
use crate::decide::impact::{AssetReports, HealthResponses, HealthRound};
use crate::decide::watcher_report::GroupNames;
use crate::inspect::listing;
use crate::observe::asset_snapshot::{AssetSnapshot, ListDetail};
use crate::observe::inventory::{
    ConsumersAhead, Inventories, Inventory, InventoryRefresh, RefreshResult, is_too_large,
};
use crate::observe::replication;
use crate::observe::view::{ClusterView, GroupView};
use crate::pipeline::Step;
use crate::shell::clock::Clock;
use crate::watcher::daemon::Wake;

/// The pauses before a command rechecks streams and consumers that look broken. They give a newly created
/// stream time to get its replicas and a leader.
const CONFIRM_AFTER: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(2_500)];

/// Queries the servers to update the inventory of streams and consumers. It connects only when it has a
/// request to send.
struct InventoryRefresher {
    config: ConnectConfig,
    clock: Clock,
    /// A watcher's connections for refreshes. `None` for a command.
    links: Option<RenewedLink>,
    lister: Option<AssetLister>,
}

impl InventoryRefresher {
    fn of_command(config: &ConnectConfig) -> Self {
        Self { config: config.clone(), clock: Clock::new(), links: None, lister: None }
    }

    async fn lister(&mut self) -> Result<&mut AssetLister, String> {
        let link = match (self.lister.take(), &mut self.links) {
            (Some(lister), _) => lister.link,
            (None, Some(links)) => links.renew().await.or_else(|why| links.take_previous().ok_or(why))?,
            (None, None) => {
                connect(&self.config, Retry::Once).await.map_err(|failure| failure.to_string())?
            }
        };
        Ok(self.lister.insert(AssetLister { link, reply_timeout: self.config.timeout }))
    }

    /// Puts a watcher's connection aside, and waits for the next refresh. That opens a new one, in case the polling
    /// connection has failed over.
    async fn idle_until(
        &mut self,
        orders: &mut mpsc::Receiver<InventoryRefresh>,
    ) -> Option<InventoryRefresh> {
        let links = self.links.as_mut()?;
        if let Some(lister) = self.lister.take() {
            links.keep(lister.link);
        }
        links.idle_until(orders).await
    }

    async fn snapshot(&mut self, refresh: &InventoryRefresh, detail: ListDetail) -> AssetSnapshot {
        let begun = refresh.begin(self.clock.now());
        if refresh.targets.is_empty() {
            return begun;
        }
        match self.lister().await {
            Ok(lister) => lister.collect(begun, &refresh.targets, detail).await,
            Err(why) => AssetSnapshot { failures: vec![why], ..begun },
        }
    }

    async fn refresh(&mut self, mut refresh: InventoryRefresh) -> RefreshResult {
        let snapshot = self.snapshot(&refresh, ListDetail::Configurations).await;
        let is_command = self.links.is_none();
        let (doubts, may_end_early, vanished, mut snapshot, refresh) = run_blocking(move || {
            refresh.targets.retain(|target| snapshot.servers.contains_key(&target.peer));
            let ahead = ConsumersAhead::are_suspected(&snapshot).then_some(ListDetail::Streams);
            let doubts = replication::recheck_detail(&snapshot).max(ahead);
            let may_end_early = is_command && doubts.is_some() && replication::may_be_in_flight(&snapshot);
            (doubts, may_end_early, refresh.vanished(&snapshot), snapshot, refresh)
        })
        .await;
        let (listed, allowance) = (self.clock.now(), refresh.allowance());
        // A command leaves the meta log to the watcher, whose alerts it reports.
        let peers = if is_command { Vec::new() } else { refresh.responding(&snapshot) };
        if (!refresh.targets.is_empty() || !vanished.is_empty() || !peers.is_empty())
            && let Ok(lister) = self.lister().await
        {
            let requester = Requester::new(lister.link.failover_handle(), lister.reply_timeout);
            requester.add_to(&mut snapshot, &refresh.targets, HealthErrors::All).await;
            lister.count_voters(&mut snapshot, &refresh.targets).await;
            lister.find_meta_log(&mut snapshot, &peers).await;
            let suspected = refresh.suspected_orphans(&snapshot);
            lister.explain(&mut snapshot, [vanished, suspected].concat()).await;
        }
        let Some(detail) = doubts else {
            return run_blocking(move || refresh.finish(&snapshot, &snapshot)).await;
        };
        // Only blaming a replica needs the whole allowance, so a command doesn't wait if they all turn out healthy.
        if may_end_early && self.clock.now().since(listed).max(SAMPLE_PAUSE) < allowance {
            sleep_until(self.clock.instant(listed.plus(SAMPLE_PAUSE))).await;
            let both = self.recheck(snapshot, &refresh, detail).await;
            let (are_in_sync, [earlier, later]) =
                run_blocking(move || (replication::are_all_in_sync(&both[0], &both[1]), both)).await;
            if are_in_sync {
                return run_blocking(move || refresh.finish(&earlier, &later)).await;
            }
            snapshot = earlier;
        }
        sleep_until(self.clock.instant(listed.plus(allowance))).await;
        let [earlier, later] = self.recheck(snapshot, &refresh, detail).await;
        run_blocking(move || refresh.finish(&earlier, &later)).await
    }

    /// Returns `earlier` and a new snapshot, with any samples that their comparison needs.
    async fn recheck(
        &mut self,
        earlier: AssetSnapshot,
        refresh: &InventoryRefresh,
        detail: ListDetail,
    ) -> [AssetSnapshot; 2] {
        let both = [earlier, self.snapshot(refresh, detail).await];
        match &mut self.lister {
            Some(lister) => lister.compare(both, &refresh.targets).await,
            None => both,
        }
    }
}

/// Lists the streams and consumers once, and returns the affected ones for each meta group that could be
/// listed.
pub(crate) async fn current_reports(
    config: &ConnectConfig,
    prefix: &str,
    step: &Step,
    alerts: &AlertTable,
) -> AssetReports {
    let collected = collect(config, prefix, &step.view, &GroupNames::default()).await;
    listing::reports(step, alerts, &collected.inventories)
}

/// The inventories that a command has collected.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) inventories: Inventories,
    /// Whether a watcher sent its inventory, without which the streams of offline servers are unknown.
    pub(crate) has_watcher: bool,
}

/// Collects the inventory of each group once, starting from a running watcher's inventory if there is one.
pub(crate) async fn collect(
    config: &ConnectConfig,
    prefix: &str,
    view: &ClusterView,
    names: &GroupNames,
) -> Collected {
    let mut refresher = InventoryRefresher::of_command(config);
    if is_too_large(view) {
        return Collected::default();
    }
    // Only a running watcher remembers which replicas an unresponsive server hosts, or which replicas a
    // server had before it restarted.
    let has_failed = view.groups.iter().any(|group| group.size != Some(group.answering));
    let fetched = match refresher.lister().await {
        Ok(lister) => exchange::fetch(&lister.link.failover_handle(), prefix, has_failed).await,
        Err(_) => None,
    };
    let (has_watcher, mut inventories) =
        (fetched.is_some(), names.rename_inventories(fetched.unwrap_or_default()));
    for group in &view.groups {
        let refreshed = refresher.refresh(InventoryRefresh::new(group, inventories.get(&group.key))).await;
        refreshed.failures.iter().for_each(|failure| tracing::warn!("{failure}"));
        inventories.insert(refreshed.group, refreshed.inventory);
    }
    Collected { inventories, has_watcher }
}

/// Lists the streams and consumers of these meta groups again while they have faults that may be transient,
/// and keeps only the faults that persist. Cancel safe.
pub(crate) async fn confirm(config: &ConnectConfig, groups: &[&GroupView], inventories: &mut Inventories) {
    let mut refresher = InventoryRefresher::of_command(config);
    for pause in CONFIRM_AFTER {
        let mut unconfirmed = groups.to_vec();
        unconfirmed.retain(|group| inventories.get(&group.key).is_some_and(Inventory::needs_confirming));
        if unconfirmed.is_empty() {
            return;
        }
        sleep(pause).await;
        for group in unconfirmed {
            let mut refreshed =
                refresher.refresh(InventoryRefresh::new(group, inventories.get(&group.key))).await;
            if refreshed.failures.is_empty() {
                refreshed.inventory.forget_new_faults();
                inventories.insert(refreshed.group, refreshed.inventory);
            }
        }
    }
}

/// The tasks that refresh a watcher's inventory and serve it to commands. Dropping this aborts them.
pub(crate) struct InventoryTasks {
    orders: mpsc::Sender<InventoryRefresh>,
    results: mpsc::Receiver<RefreshResult>,
    health_rounds: mpsc::Sender<HealthRound>,
    health_responses: mpsc::Receiver<HealthResponses>,
    current: watch::Sender<Inventories>,
    _tasks: JoinSet<()>,
}

impl InventoryTasks {
    pub(crate) fn start(
        config: &ConnectConfig,
        observing: FailoverHandle,
        clock: Clock,
        prefix: &str,
    ) -> Self {
        let (orders, mut ordered) = mpsc::channel(1);
        let (done, results) = mpsc::channel(1);
        let (current, known) = watch::channel(Inventories::new());
        let (health_rounds, mut rounds) = mpsc::channel(1);
        let (checked, health_responses) = mpsc::channel(1);
        let (client, limit) = (observing.client.clone(), config.timeout);
        let [links, mut health_links] = [observing.clone(), observing].map(RenewedLink::new);
        let mut refresher =
            InventoryRefresher { config: config.clone(), clock, links: Some(links), lister: None };
        let mut tasks = JoinSet::new();
        tasks.spawn(exchange::serve(client, prefix.to_owned(), known));
        tasks.spawn(async move {
            while let Some(refresh) = refresher.idle_until(&mut ordered).await {
                done.send(refresher.refresh(refresh).await).await.ok();
            }
        });
        tasks.spawn(async move {
            while let Some(round) = health_links.idle_until(&mut rounds).await {
                checked.send(health::round(&mut health_links, &round, clock, limit).await).await.ok();
            }
        });
        Self { orders, results, health_rounds, health_responses, current, _tasks: tasks }
    }

    /// Sets the inventories that this watcher returns when a CLI command requests them.
    pub(crate) fn serve(&self, inventories: Inventories) {
        self.current.send_replace(inventories);
    }

    /// Starts updating the inventory in the background. Only one update runs at a time. If the task has
    /// stopped, [`Self::next`] returns `None`.
    pub(crate) fn refresh(&self, refresh: InventoryRefresh) {
        self.orders.try_send(refresh).ok();
    }

    /// Starts the servers' health checks. They run in a different task from inventory updates, so that
    /// neither delays the other.
    pub(crate) fn check_health(&self, round: HealthRound) {
        self.health_rounds.try_send(round).ok();
    }

    /// Waits for the next inventory refresh or round of health checks to finish, and returns its result.
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Wake> {
        tokio::select! {
            refreshed = self.results.recv() => refreshed.map(Box::new).map(Wake::AssetsRefreshed),
            responses = self.health_responses.recv() => responses.map(Wake::HealthChecked),
        }
    }
}

//! The background tasks that refresh a watcher's inventory, run its health checks, and serve the inventory to commands.

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::config::ConnectConfig;
use super::connect::FailoverHandle;
use super::connections::Connections;
use super::renewed_link::RenewedLink;
use super::{health, inventory_exchange};
use crate::decide::impact::{HealthResponses, HealthRound};
use crate::decide::inventory::{self, Caller};
use crate::observe::inventory::{Inventories, InventoryRefresh, RefreshResult};
use crate::shell::clock::Clock;
use crate::watcher::daemon::Wake;

/// Dropping this aborts the tasks.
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
        // A watcher never requests another watcher's inventory, so it needs no prefix.
        let mut servers = Connections::new(config, "", clock);
        servers.renewed = Some(links);
        let mut tasks = JoinSet::new();
        tasks.spawn(inventory_exchange::serve(client, prefix.to_owned(), known));
        tasks.spawn(async move {
            while let Some(links) = &mut servers.renewed {
                // The next refresh opens a new connection, in case the polling connection has failed over.
                servers.lister.take().into_iter().for_each(|lister| links.keep(lister.link));
                let Some(refresh) = links.idle_until(&mut ordered).await else { break };
                done.send(inventory::refresh(&mut servers, refresh, Caller::Watcher).await).await.ok();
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

//! Carries out the requests of `ok-to-stop` and of the inventory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use tokio::time::{sleep_until, timeout};

use super::ask_watcher::watcher_report;
use super::asset_snapshot::AssetLister;
use super::collect::{CollectorOptions, PING_JSZ, PING_STATSZ};
use super::config::ConnectConfig;
use super::connect::{FailoverHandle, Retry, connect};
use super::health::Requester;
use super::inventory_exchange;
use super::poller::{PollResult, Poller};
use super::renewed_link::RenewedLink;
use super::request::{self, run_blocking};
use crate::base::failure::Failure;
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::decide::requests::{HealthErrors, PollOptions, Request, Servers};
use crate::decide::watcher_report::{NoResponse, WatcherResponse};
use crate::observe::asset_snapshot::{AssetSnapshot, TargetServer};
use crate::observe::epoch::EpochData;
use crate::observe::wire::decode_jsz;
use crate::shell::clock::Clock;

/// How many times to query a watcher, for one second each. If all attempts time out, the stop is not
/// approved.
const WATCHER_TRIES: usize = 3;
/// The reply timeout when `ok-to-stop` connects to one particular server and polls the others through it, to
/// test its routes. `ALL_POLLS_TIMEOUT` limits all such polls together, including connection setup, which
/// takes seven round trips for an advertised address with TLS.
const POLL_THROUGH_TIMEOUT: Duration = Duration::from_millis(1_500);
const ALL_POLLS_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns a watcher's alerts without a request, or `None` if the watchers are to be asked.
type KnownAlerts<'a> = &'a (dyn Fn() -> BoxFuture<'a, Option<WatcherResponse>> + Sync);

/// One connection for polls and one for lists of streams, each of which opens when a request needs it.
pub(crate) struct Connections<'a> {
    config: ConnectConfig,
    clock: Clock,
    /// The subject prefix of the watchers.
    prefix: &'a str,
    pub(crate) known_alerts: Option<KnownAlerts<'a>>,
    /// How many servers are asked for their lists at once.
    pub(crate) at_once: usize,
    /// Where a watcher's inventory gets its connection.
    pub(super) renewed: Option<RenewedLink>,
    poller: Option<(FailoverHandle, Poller)>,
    pub(super) lister: Option<AssetLister>,
}

impl Servers for Connections<'_> {
    fn now(&self) -> Stamp {
        self.clock.now()
    }

    async fn send(&mut self, request: Request<'_>) -> Result<(), Failure> {
        match request {
            Request::Wait(until) => sleep_until(self.clock.instant(until)).await,
            Request::Epoch(epoch, options) => *epoch = Some(self.epoch(options).await?),
            Request::Lists(snapshot, targets, detail) => {
                *snapshot = self.lister().await?.collect(std::mem::take(snapshot), targets, detail).await;
            }
            Request::Voters(snapshot, targets) => self.lister().await?.count_voters(snapshot, targets).await,
            Request::MetaLog(snapshot, targets) => {
                self.lister().await?.find_meta_log(snapshot, targets).await
            }
            Request::Health(snapshot, targets, errors) => {
                check_health(self.lister().await?, snapshot, targets, errors).await
            }
            Request::SystemGroups(snapshot, target) => {
                self.lister().await?.add_system_groups(snapshot, &target).await
            }
            Request::Sample(snapshot, targets, scope) => {
                snapshot.add_sample(self.lister().await?.sample(&scope, targets).await)
            }
            Request::Explain(snapshot, streams) => self.lister().await?.explain(snapshot, streams).await,
            Request::Watcher(response) => *response = self.watcher().await?,
            Request::Inventories(inventories, is_essential) => {
                let link = self.lister().await?.link.failover_handle();
                *inventories = inventory_exchange::fetch(&link, self.prefix, is_essential).await;
            }
            Request::Standalone(replies, wanted) => {
                *replies = ask_directly(&self.link().await?, wanted).await
            }
            Request::Heartbeats(payloads) => {
                let client = self.link().await?.client;
                // Ignoring errors is safe, because a missing heartbeat never counts as evidence of a working route.
                for payload in payloads {
                    timeout(self.config.timeout, client.publish(PING_STATSZ, payload.into())).await.ok();
                }
            }
            Request::PollThroughEach(polls, runs) => {
                *polls = poll_through_each(&self.link().await?, runs).await
            }
        }
        Ok(())
    }

    async fn compute<V: Default + Send + 'static, T: Send + 'static>(
        value: &mut V,
        work: impl FnOnce(&mut V) -> T + Send + 'static,
    ) -> T {
        let mut taken = std::mem::take(value);
        let result;
        (result, *value) = run_blocking(move || (work(&mut taken), taken)).await;
        result
    }
}

impl<'a> Connections<'a> {
    pub(crate) fn new(config: &ConnectConfig, prefix: &'a str, clock: Clock) -> Self {
        let config = config.clone();
        Self {
            config,
            clock,
            prefix,
            known_alerts: None,
            at_once: 1,
            renewed: None,
            poller: None,
            lister: None,
        }
    }

    async fn poller(&mut self) -> Result<&mut (FailoverHandle, Poller), Failure> {
        let poller = match self.poller.take() {
            Some(open) => open,
            None => {
                let link = connect(&self.config, Retry::Once).await?;
                let (handle, options) = (link.failover_handle(), CollectorOptions::default());
                (handle, Poller::new(link, &self.config, self.clock, options).await)
            }
        };
        Ok(self.poller.insert(poller))
    }

    /// Returns the connection for polls.
    pub(super) async fn link(&mut self) -> Result<FailoverHandle, Failure> {
        Ok(self.poller().await?.0.clone())
    }

    async fn lister(&mut self) -> Result<&mut AssetLister, Failure> {
        let link = match (self.lister.take(), &mut self.renewed) {
            (Some(lister), _) => lister.link,
            (None, Some(links)) => links.renew().await.or_else(|why| links.fallback().ok_or(why))?,
            (None, None) => {
                // The poller's server reaches the most other servers.
                let preferred =
                    self.poller.as_ref().map_or(self.config.preferred.clone(), |(_, it)| it.address());
                connect(&ConnectConfig { preferred, ..self.config.clone() }, Retry::Once).await?
            }
        };
        Ok(self.lister.insert(AssetLister {
            link,
            reply_timeout: self.config.timeout,
            at_once: self.at_once,
        }))
    }

    async fn epoch(
        &mut self,
        PollOptions { plan, may_change_server }: PollOptions<'_>,
    ) -> Result<EpochData, Failure> {
        let poller = &mut self.poller().await?.1;
        let PollResult { gathered, trouble } =
            if may_change_server { poller.next_at_best_server(plan).await } else { poller.next(plan).await };
        trouble.map_or(Ok(gathered), |trouble| Err(poller.failure(trouble)))
    }

    async fn watcher(&mut self) -> Result<WatcherResponse, Failure> {
        if let Some(known_alerts) = self.known_alerts
            && let Some(response) = known_alerts().await
        {
            return Ok(response);
        }
        Ok(ask_watcher(&self.link().await?, self.prefix, self.clock).await)
    }
}

/// Adds the servers' health checks to the snapshot. For `ok-to-stop`, a timeout is a failure, which prevents an OK.
/// A missing permission is only mentioned in the output, because it could otherwise block every stop indefinitely.
async fn check_health(
    lister: &AssetLister,
    snapshot: &mut AssetSnapshot,
    targets: &[TargetServer],
    errors: HealthErrors,
) {
    let requester = Requester::new(lister.link.failover_handle(), lister.reply_timeout);
    requester.add_to(snapshot, targets, errors).await;
    if requester.has_timed_out() && errors == HealthErrors::Lasting {
        let limit = humantime::format_duration(lister.reply_timeout);
        let why = format!("a server did not respond to its health check within {limit} (--timeout)");
        snapshot.failures.push(why.into());
    }
}

async fn ask_watcher(link: &FailoverHandle, prefix: &str, clock: Clock) -> WatcherResponse {
    let subject = || format!("{prefix}.alerts");
    for _ in 0..WATCHER_TRIES {
        let asked = clock.now();
        match watcher_report(link, prefix).await {
            Ok(report) => return WatcherResponse::Received { report, asked },
            Err(NoResponse::NoWatcher) => return WatcherResponse::Absent(subject()),
            Err(NoResponse::NoPermission) => return WatcherResponse::Forbidden(subject()),
            Err(NoResponse::TimedOut) => {}
        }
    }
    WatcherResponse::Silent
}

/// Calls `visit` with a connection to each known address, and returns the results of `visit` that are ready in time.
async fn visit_each<T: Send + 'static, F: Future<Output = Option<T>> + Send>(
    link: &FailoverHandle,
    visit: impl Fn(Client) -> F + Clone + Send + 'static,
) -> Vec<T> {
    let results = Arc::new(Mutex::new(Vec::new()));
    let collected = Arc::clone(&results);
    let collect = move |client: Client| {
        let (visiting, collected) = (visit(client), Arc::clone(&collected));
        async move {
            let result = visiting.await;
            collected.lock().map(|mut all| all.extend(result)).ok();
        }
    };
    let all = async { tokio::join!(collect(link.client.clone()), link.visit_others(collect.clone())) };
    timeout(ALL_POLLS_TIMEOUT, all).await.ok();
    results.lock().map(|mut all| std::mem::take(&mut *all)).unwrap_or_default()
}

/// Tests the routes by connecting to each server whose ID is in `runs`, if it is reachable, and polling
/// through it. Returns each server's ID with the IDs of the servers that responded through it.
async fn poll_through_each(link: &FailoverHandle, runs: BTreeSet<Name>) -> BTreeMap<Name, BTreeSet<Name>> {
    let runs = Arc::new(runs);
    let poll = move |client: Client| {
        let runs = Arc::clone(&runs);
        async move {
            let through = Some(Name::new(&client.server_info().server_id)).filter(|id| runs.contains(id))?;
            Some((through, responding(&client, &runs).await))
        }
    };
    visit_each(link, poll).await.into_iter().collect()
}

/// Requests `JSZ` from the wanted servers over connections of their own.
async fn ask_directly(link: &FailoverHandle, wanted: BTreeSet<PeerId>) -> Vec<Vec<u8>> {
    let wanted = Arc::new(wanted);
    let ask = move |client: Client| {
        let is_wanted = wanted.contains(&PeerId::of_server(&client.server_info().server_name));
        async move {
            let mut replies = request::send(is_wanted.then_some(&client)?, PING_JSZ, "").await.ok()?;
            Some(timeout(POLL_THROUGH_TIMEOUT, replies.next()).await.ok()??.payload.to_vec())
        }
    };
    visit_each(link, ask).await
}

async fn responding(client: &Client, runs: &BTreeSet<Name>) -> BTreeSet<Name> {
    let mut responding = BTreeSet::new();
    let requesting = async {
        let mut replies = request::poll(client).await.ok()?;
        while !runs.is_subset(&responding) {
            responding.extend(decode_jsz(&replies.next().await?.payload).map(|reply| reply.server.id));
        }
        Some(())
    };
    timeout(POLL_THROUGH_TIMEOUT, requesting).await.ok();
    responding
}

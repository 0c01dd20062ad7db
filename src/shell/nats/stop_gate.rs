//! The I/O of `ok-to-stop`. [`EvidenceCollector`] decides which requests to send.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use tokio::time::{sleep, sleep_until, timeout, timeout_at};

use crate::base::failure::{Failure, FailureKind};
use crate::base::name::{Name, PeerId};
use crate::decide::stop_gate::{
    EvidenceCollector, GateDecision, GateEvidence, GateRequest, KnownGaps, Polls, SNAPSHOT_INTERVAL, Safety,
    StandaloneServers, StopRequest, WatcherResponse,
};
use crate::decide::watcher_report::NoResponse;
use crate::observe::asset_snapshot::{AssetSnapshot, TargetServer};
use crate::observe::wire::decode_jsz;
use crate::shell::clock::Clock;
use crate::shell::nats::ask_watcher::watcher_report;
use crate::shell::nats::asset_snapshot::AssetLister;
use crate::shell::nats::collect::{CollectorOptions, PING_JSZ, PING_STATSZ};
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{FailoverHandle, Retry, connect};
use crate::shell::nats::health::{HealthErrors, Requester};
use crate::shell::nats::poller::{PollResult, Poller};
use crate::shell::nats::request::run_blocking;
use crate::shell::nats::{gate_reports, inventory, request};

/// With `--wait`, the pause before checking again whether the servers can be stopped.
const PAUSE: Duration = Duration::from_millis(500);
/// How many times to query a watcher, for one second each. If all attempts time out, the stop is not
/// approved.
const WATCHER_TRIES: usize = 3;
/// The reply timeout when `ok-to-stop` connects to one particular server and polls the others through it, to
/// test its routes. `ALL_POLLS_TIMEOUT` limits all such polls together, including connection setup, which
/// takes seven round trips for an advertised address with TLS.
const POLL_THROUGH_TIMEOUT: Duration = Duration::from_millis(1_500);
const ALL_POLLS_TIMEOUT: Duration = Duration::from_secs(4);

/// Checks whether the servers in `stop` can be stopped, and repeats until that is safe or `wait` has elapsed.
/// `progress` receives the intermediate decisions. The critical alerts of a running watcher with the subject
/// `prefix` are taken into account.
pub(crate) async fn evaluate(
    config: &ConnectConfig,
    stop: &StopRequest,
    prefix: &str,
    wait: Duration,
    mut progress: impl FnMut(&GateDecision),
) -> Result<GateDecision, Failure> {
    let clock = Clock::new();
    let until = clock.now().plus(wait);
    let mut gate = GateRunner::new(config, clock);
    let mut last = gate.attempt(stop, prefix).await;
    while !clock.now().has_reached(until) {
        match &last {
            Ok(decision) if decision.safety() == Safety::Safe => break,
            Ok(decision) => progress(decision),
            Err(failure) if is_transient(failure) => {
                progress(&GateDecision::cannot_tell(failure.to_string()))
            }
            Err(_) => break,
        }
        let next = async {
            sleep(PAUSE).await;
            gate.attempt(stop, prefix).await
        };
        let Ok(next) = timeout_at(clock.instant(until), next).await else { break };
        last = next;
    }
    last
}

/// Collects the evidence for `stop` once. Unlike [`evaluate`], this reports nothing to the watchers, so it cannot cause
/// META_110. Without `has_watcher`, it sends no request that other subscribers under `prefix` could receive.
pub(crate) async fn evidence(
    config: &ConnectConfig,
    stop: StopRequest,
    prefix: &str,
    has_watcher: bool,
) -> Result<GateEvidence, Failure> {
    let clock = Clock::new();
    let watcher = |link| async move {
        if has_watcher {
            ask_watcher(link, prefix, clock).await
        } else {
            WatcherResponse::Absent(format!("{prefix}.alerts"))
        }
    };
    GateRunner::new(config, clock).gather(vec![stop], prefix, watcher).await
}

/// Whether a restarting server could have caused the failure, so that a retry may succeed.
fn is_transient(failure: &Failure) -> bool {
    matches!(failure.kind(), FailureKind::Unreachable | FailureKind::Disconnected | FailureKind::NoReply)
}

/// Collects the evidence for stop requests, over a connection that is reused between attempts.
pub(super) struct GateRunner {
    config: ConnectConfig,
    clock: Clock,
    connection: Option<(FailoverHandle, Poller)>,
    /// The gaps that the earlier attempts have proved.
    gaps: KnownGaps,
}

impl GateRunner {
    pub(super) fn new(config: &ConnectConfig, clock: Clock) -> Self {
        Self {
            config: config.watching_every(SNAPSHOT_INTERVAL),
            clock,
            connection: None,
            gaps: KnownGaps::default(),
        }
    }

    async fn connection(&mut self) -> Result<&mut (FailoverHandle, Poller), Failure> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let link = connect(&self.config, Retry::Once).await?;
                let (handle, options) = (link.failover_handle(), CollectorOptions::default());
                (handle, Poller::new(link, &self.config, self.clock, options).await)
            }
        };
        Ok(self.connection.insert(connection))
    }

    async fn failover_handle(&mut self) -> Result<FailoverHandle, Failure> {
        Ok(self.connection().await?.0.clone())
    }

    /// Returns the separate connection for listing streams and consumers, opening it if necessary. It prefers
    /// the poller's server, which reaches the most other servers.
    async fn lists<'a>(
        &mut self,
        lister: &'a mut Option<AssetLister>,
    ) -> Result<&'a mut AssetLister, Failure> {
        let open = match lister.take() {
            Some(open) => open,
            None => {
                let preferred = self.connection().await?.1.address();
                let link = connect(&ConnectConfig { preferred, ..self.config.clone() }, Retry::Once).await?;
                AssetLister { link, reply_timeout: self.config.timeout }
            }
        };
        Ok(lister.insert(open))
    }

    async fn attempt(&mut self, stop: &StopRequest, prefix: &str) -> Result<GateDecision, Failure> {
        let clock = self.clock;
        let evidence =
            self.gather(vec![stop.clone()], prefix, |link| ask_watcher(link, prefix, clock)).await?;
        if let Some(gaps) = evidence.gaps() {
            self.gaps = gaps;
        }
        if stop.any {
            gate_reports::send(&self.failover_handle().await?.client, prefix, &evidence.reports(stop)).await;
        }
        Ok(evidence.decision(stop).decided_at(clock.now()))
    }

    /// Queries the servers once for the evidence needed to evaluate several stop requests. The `watcher`
    /// callback returns a watcher's critical alerts.
    pub(super) async fn gather<W: Future<Output = WatcherResponse>>(
        &mut self,
        stops: Vec<StopRequest>,
        prefix: &str,
        watcher: impl Fn(FailoverHandle) -> W,
    ) -> Result<GateEvidence, Failure> {
        let (clock, reply_timeout) = (self.clock, self.config.timeout);
        let (mut collector, mut lister) = (EvidenceCollector::new(stops, self.gaps.clone()), None);
        loop {
            collector = run_blocking(move || {
                collector.advance(clock.now());
                collector
            })
            .await;
            let Some(request) = collector.request(clock.now()) else { break };
            match request {
                GateRequest::Wait(until) => sleep_until(clock.instant(until)).await,
                GateRequest::Epoch(polls) => self.epoch(polls).await?,
                GateRequest::Lists(snapshot, targets, detail) => {
                    let empty = std::mem::replace(snapshot, AssetSnapshot::new(clock.now()));
                    *snapshot = self.lists(&mut lister).await?.collect(empty, targets, detail).await;
                }
                GateRequest::Voters(snapshot, targets) => {
                    self.lists(&mut lister).await?.count_voters(snapshot, targets).await;
                }
                GateRequest::Health(snapshot, targets) => {
                    check_health(self.lists(&mut lister).await?, snapshot, targets).await;
                }
                GateRequest::SystemGroups(snapshot, target) => {
                    self.lists(&mut lister).await?.add_system_groups(snapshot, &target).await;
                }
                GateRequest::Sample(snapshot, targets, scope) => {
                    snapshot.add_sample(self.lists(&mut lister).await?.sample(&scope, targets).await);
                }
                GateRequest::Explain(snapshot, streams) => {
                    self.lists(&mut lister).await?.explain(snapshot, streams).await;
                }
                GateRequest::Watcher(answer) => *answer = watcher(self.failover_handle().await?).await,
                GateRequest::Inventories(inventories) => {
                    let handle = self.lists(&mut lister).await?.link.failover_handle();
                    *inventories = inventory::exchange::fetch(&handle, prefix, true).await;
                }
                GateRequest::Standalone(servers) => {
                    ask_directly(&self.failover_handle().await?, servers).await
                }
                GateRequest::Heartbeats(payloads) => {
                    let client = self.failover_handle().await?.client;
                    // These requests make the servers publish `STATSZ` heartbeats, to test their routes.
                    // Ignoring send errors is safe, because a missing heartbeat never counts as evidence of a
                    // working route.
                    for payload in payloads {
                        timeout(reply_timeout, client.publish(PING_STATSZ, payload.into())).await.ok();
                    }
                }
                GateRequest::PollThroughEach(routes, runs) => {
                    let sent = clock.now();
                    for (through, responding) in poll_through_each(&self.failover_handle().await?, runs).await
                    {
                        routes.add_poll(through, responding, sent);
                    }
                }
            }
        }
        collector
            .finish()
            .ok_or_else(|| Failure::new(FailureKind::NoReply, "no server responded", "try again"))
    }

    async fn epoch(&mut self, polls: &mut Polls) -> Result<(), Failure> {
        let poller = &mut self.connection().await?.1;
        let plan = |number, now, timeout| polls.plan(number, now, timeout);
        let PollResult { gathered, trouble } = if polls.may_change_server() {
            poller.next_at_best_server(plan).await
        } else {
            poller.next(plan).await
        };
        if let Some(trouble) = trouble {
            return Err(poller.failure(trouble));
        }
        polls.receive(&gathered);
        Ok(())
    }
}

/// Adds the servers' health checks to the snapshot. A timeout is recorded as a failure, which prevents an OK.
/// A missing permission is only mentioned in the output, because it could otherwise block every stop
/// indefinitely.
async fn check_health(lister: &AssetLister, snapshot: &mut AssetSnapshot, targets: &[TargetServer]) {
    let requester = Requester::new(lister.link.failover_handle(), lister.reply_timeout);
    requester.add_to(snapshot, targets, HealthErrors::Lasting).await;
    if requester.has_timed_out() {
        let limit = humantime::format_duration(lister.reply_timeout);
        let why = format!("a server did not respond to its health check within {limit} (--timeout)");
        snapshot.failures.push(why);
    }
}

async fn ask_watcher(link: FailoverHandle, prefix: &str, clock: Clock) -> WatcherResponse {
    let subject = || format!("{prefix}.alerts");
    for _ in 0..WATCHER_TRIES {
        let asked = clock.now();
        match watcher_report(&link, prefix).await {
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
async fn poll_through_each(link: &FailoverHandle, runs: BTreeSet<Name>) -> Vec<(Name, BTreeSet<Name>)> {
    let runs = Arc::new(runs);
    let poll = move |client: Client| {
        let runs = Arc::clone(&runs);
        async move {
            let through = Some(Name::new(&client.server_info().server_id)).filter(|id| runs.contains(id))?;
            Some((through, responding(&client, &runs).await))
        }
    };
    visit_each(link, poll).await
}

/// Requests `JSZ` from the wanted servers over connections of their own.
async fn ask_directly(link: &FailoverHandle, servers: &mut StandaloneServers) {
    let wanted = Arc::new(servers.wanted().clone());
    let ask = move |client: Client| {
        let is_wanted = wanted.contains(&PeerId::of_server(&client.server_info().server_name));
        async move {
            let mut replies = request::send(is_wanted.then_some(&client)?, PING_JSZ, "").await.ok()?;
            timeout(POLL_THROUGH_TIMEOUT, replies.next()).await.ok()?
        }
    };
    visit_each(link, ask).await.iter().for_each(|reply| servers.add_reply(&reply.payload));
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

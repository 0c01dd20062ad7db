//! Serves `impact` and `ok-to-stop` in rounds, so that a burst of requests can't overload the servers. A
//! round dequeues all waiting requests, queries the servers once for all of them, and then pauses.
//!
//! **Invariant:** a round queries the servers only after it has dequeued its requests. Otherwise a script
//! that stops s1 and then checks s2 could get an approval based on data from before s1 stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::micro::ServiceError;
use super::query::{self, AssetQuery};
use super::{BUSY, Request, STANDS_BY, service_error};
use crate::base::stamp::Stamp;
use crate::decide::alert::AlertTable;
use crate::decide::impact::{AssetReports, InventoryOptions};
use crate::decide::inventory;
use crate::decide::stop_gate::{self, GateDecision, KnownGaps, StopRequest};
use crate::decide::watcher_report::{GroupNames, WatcherReport, WatcherResponse};
use crate::inspect::listing;
use crate::inspect::settled::{More, Settled, has_undecided_peer};
use crate::observe::inventory::{PEERS_MAX, is_too_large};
use crate::pipeline::Step;
use crate::present::assessment::Assessment;
use crate::present::report::open_alerts;
use crate::present::stop_report::StopReport;
use crate::shell::clock::Clock;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::nats::connections::Connections;
use crate::shell::nats::request::run_blocking;
use crate::shell::nats::stop_gate::connections;

/// The maximum number of queued `impact` and `ok-to-stop` requests.
const WAITING_MAX: usize = 128;
/// The minimum pause between two batches of requests. If a batch took longer than this to serve, the pause is
/// as long as the batch took, to limit the load on the servers.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The result of an epoch, and the alerts after it.
type Epoch = (Step, AlertTable);
/// The waiting requests, grouped by identical query.
type Batch = BTreeMap<AssetQuery, Vec<Request>>;

/// The watcher's handle to the task that serves `impact` and `ok-to-stop` requests in batches ("rounds").
/// Dropping it ends the task.
pub(crate) struct Rounds {
    pub(super) queue: RequestQueue,
    epoch_requests: mpsc::Receiver<oneshot::Sender<Epoch>>,
    epoch_request: Option<oneshot::Sender<Epoch>>,
    _task: JoinSet<()>,
}

/// The queue of `impact` and `ok-to-stop` requests that will be served in the next batch.
#[derive(Clone, Debug)]
pub(super) struct RequestQueue {
    waiting: mpsc::Sender<(AssetQuery, Request)>,
    options: InventoryOptions,
}

impl RequestQueue {
    pub(super) fn push(&self, query: AssetQuery, request: Request) {
        if self.options.every.is_none() {
            let why = "this watcher does not list streams (--inventory off); run the command instead";
            request.respond(service_error(501, why));
        } else if query.names_assets() && !self.options.names {
            let why =
                "this watcher hides accounts and streams (--no-asset-names); omit them from the request";
            request.respond(service_error(403, why));
        } else if let Err(full) = self.waiting.try_send((query, request)) {
            full.into_inner().1.respond(service_error(429, BUSY));
        }
    }
}

impl Rounds {
    pub(crate) fn start(
        config: &ConnectConfig,
        observing: FailoverHandle,
        clock: Clock,
        prefix: &str,
        options: InventoryOptions,
    ) -> Self {
        let (waiting, requests) = mpsc::channel(WAITING_MAX);
        let (epoch_request, epoch_requests) = mpsc::channel(1);
        let config = ConnectConfig { name: format!("{}-service", config.name), ..config.clone() };
        let (prefix, names) = (prefix.to_owned(), options.names);
        let worker = Worker { config, observing, clock, prefix, names, epoch_request };
        let task = JoinSet::from_iter([worker.run(requests)]);
        Self { queue: RequestQueue { waiting, options }, epoch_requests, epoch_request: None, _task: task }
    }

    /// Waits until the task that serves `impact` and `ok-to-stop` requests needs a fresh poll of the servers.
    /// Returns `None` if that task has ended. Cancel safe.
    pub(crate) async fn epoch_wanted(&mut self) -> Option<()> {
        self.epoch_request = Some(self.epoch_requests.recv().await?);
        Some(())
    }

    pub(crate) fn epoch_ended(&mut self, step: &Step, alerts: &AlertTable) {
        if let Some(epoch_request) = self.epoch_request.take() {
            epoch_request.send((step.clone(), alerts.clone())).ok();
        }
    }
}

struct Worker {
    config: ConnectConfig,
    observing: FailoverHandle,
    clock: Clock,
    prefix: String,
    names: bool,
    epoch_request: mpsc::Sender<oneshot::Sender<Epoch>>,
}

impl Worker {
    async fn run(mut self, mut requests: mpsc::Receiver<(AssetQuery, Request)>) {
        let mut taken = Vec::new();
        while requests.recv_many(&mut taken, WAITING_MAX).await > 0 {
            let (began, mut batch) = (self.clock.now(), Batch::new());
            for (query, request) in taken.drain(..) {
                batch.entry(query).or_default().push(request);
            }
            let settles = batch.keys().any(|query| matches!(query, AssetQuery::Impact(_)));
            let epoch = self.epoch_after(began, settles).await;
            let requesting = self.clock.now();
            match epoch {
                Some(epoch) => self.round(batch, epoch).await,
                None => batch
                    .into_values()
                    .flatten()
                    .for_each(|request| request.respond(service_error(503, STANDS_BY))),
            }
            sleep(self.clock.now().since(requesting).max(PAUSE_MIN)).await;
        }
    }

    /// Waits for a poll that starts at or after `began`. Returns `None` if this watcher has stopped polling.
    /// If `settles` is set and a peer has just stopped responding, also waits until it is clear whether that
    /// peer is offline, as `metawatch impact` does.
    async fn epoch_after(&self, began: Stamp, settles: bool) -> Option<Epoch> {
        let (mut settled, mut epochs) = (Settled::default(), 0);
        loop {
            let (epoch_request, granted) = oneshot::channel();
            self.epoch_request.send(epoch_request).await.ok()?;
            let epoch = timeout(self.config.timeout * 3, granted).await.ok()?.ok()?;
            let step = &epoch.0;
            let (opened, closed) = (step.view.epoch.opened, step.view.epoch.closed);
            if opened.has_reached(began) {
                epochs += 1;
                if !(settles && has_undecided_peer(step))
                    || settled.wants_more(step, opened, closed, epochs) == More::No
                {
                    return Some(epoch);
                }
            }
        }
    }

    /// Waits for a new poll, and returns this watcher's open alerts for `ok-to-stop`. An earlier poll
    /// would miss failures that happened while the streams were being listed.
    async fn own_alerts(&self) -> WatcherResponse {
        let asked = self.clock.now();
        let Some((step, table)) = self.epoch_after(asked, false).await else {
            return WatcherResponse::Silent;
        };
        let alerts = open_alerts::all(&Assessment::new(&step, &table)).collect();
        let report = WatcherReport { alerts, groups: step.known_groups(), ..WatcherReport::default() };
        WatcherResponse::Received { report, asked }
    }

    async fn round(&mut self, batch: Batch, (step, table): Epoch) {
        self.config.preferred = self.observing.address();
        let stop_of = |query: &AssetQuery| match query {
            AssetQuery::OkToStop(stop) => Some(stop.clone()),
            AssetQuery::Impact(_) => None,
        };
        let stops: Vec<StopRequest> = batch.keys().filter_map(stop_of).collect();
        let mut reports = AssetReports::new();
        if stops.len() < batch.len() {
            let mut servers = Connections::new(&self.config, &self.prefix, self.clock);
            let collected = inventory::collect(&mut servers, &step.view, &GroupNames::default()).await;
            reports = listing::reports(&step, &table, &collected.inventories);
        }
        let evidence = if stops.is_empty() {
            Err(String::new())
        } else {
            let own_alerts = || self.own_alerts().map(Some).boxed();
            let mut servers = connections(&self.config, &self.prefix, self.clock);
            servers.known_alerts = Some(&own_alerts);
            stop_gate::collect(&mut servers, stops, KnownGaps::default())
                .await
                .map_err(|failure| failure.to_string())
        };
        let clock = self.clock;
        let (names, view) = (self.names, step.view);
        let response = move |query: &AssetQuery| -> Result<Bytes, ServiceError> {
            match query {
                AssetQuery::Impact(_) if is_too_large(&view) => {
                    let why = format!(
                        "a watcher lists the streams of at most {PEERS_MAX} peers; run `metawatch \
                            impact --group`"
                    );
                    service_error(501, &why)
                }
                AssetQuery::Impact(selection) => query::impact(selection, &view, &reports, names),
                AssetQuery::OkToStop(stop) => {
                    let decision = match &evidence {
                        Ok(evidence) => evidence.decision(stop).decided_at(clock.now()),
                        Err(why) => GateDecision::cannot_tell(why.clone()),
                    };
                    query::ok_to_stop(StopReport::new(stop, &decision), names)
                }
            }
        };
        // Build the responses on another thread, because evaluating thousands of streams would delay polling.
        run_blocking(move || {
            // Reverse order puts the `ok-to-stop` queries first, because a stop can only be approved while
            // the servers' data is fresh.
            for (query, waiting) in batch.into_iter().rev() {
                let response = response(&query);
                waiting.into_iter().for_each(|request| request.respond(response.clone()));
            }
        })
        .await;
    }
}

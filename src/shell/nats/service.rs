//! The NATS micro service `metawatch`, with the endpoints `view`, `alerts`, `check`, `history`, `impact` and
//! `ok-to-stop`.
//!
//! The service is read-only. Requests wait in a short queue, and the watcher responds between epochs. If
//! several watchers run, any one of them responds. A watcher that has just taken over responds after its
//! first epoch. **Invariant:** no request makes metawatch publish anywhere but to the requester's inbox.

pub(in crate::shell) mod history;
mod micro;
mod query;
mod rounds;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_nats::subject::Subject;
use async_nats::{Client, Message, SubscribeError, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::IgnoredAny;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;

use crate::base::extended::Extended;
use crate::base::stamp::millis;
use crate::decide::alert::AlertTable;
use crate::decide::open_alert::AlertExplanation;
use crate::decide::watcher_report::KnownGroup;
use crate::message::{ActiveAlert, Monitor, Status};
use crate::pipeline::{Settings, Step};
use crate::present::assessment::Assessment;
use crate::present::assets::AssetOverview;
use crate::present::report::open_alerts::explain_in_reply;
use crate::present::report::{CheckReport, Report};
use crate::present::table::{self, Shown};
use crate::publish::event::heartbeat::worst_first;
use crate::shell::clock::Clock;
use crate::shell::nats::connect::{LinkEvent, Operation};
use micro::{Endpoint, MicroService, PendingRequest, QUEUE, Response, ServiceError, Verb};
use query::AssetQuery;
use rounds::RequestQueue;
pub(crate) use rounds::Rounds;

/// The capacity of two request queues: requests not yet read by the watcher, and requests waiting for an
/// epoch. Excess requests get a 429 error.
const WAITING_MAX: usize = 64;
/// The capacity of the outgoing queue: one response for every request that can be waiting, and as many
/// errors.
const RESPONSES_MAX: usize = 8 * WAITING_MAX;
/// The largest body of a request, in bytes. This is the servers' default `max_payload`, and has room for 10,000
/// names of 100 bytes in `ignore`.
const BODY_MAX: usize = 1 << 20;
/// The total size of the waiting requests, in KiB. Excess requests get a 429 error. Sizes are rounded down, so that
/// large requests can't crowd out the usual small ones.
const WAITING_KIB_MAX: usize = 4 * (BODY_MAX >> 10);
/// The maximum number of alerts listed in one reply. Any others are only counted.
const ALERTS_MAX: usize = 1_000;

/// The endpoints of the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EndpointKind {
    /// The cluster view of the last epoch, as `metawatch view --format json` prints it.
    View,
    /// The active alerts.
    Alerts,
    /// The verdict of a new epoch, as `metawatch check --format json` prints it.
    Check,
    /// The open and closed incidents, as `metawatch history --format json` prints them.
    History,
    /// The affected streams and consumers, as `metawatch impact --format json` prints them.
    Impact,
    /// Whether servers may stop, as `metawatch ok-to-stop --format json` prints it.
    OkToStop,
}

impl EndpointKind {
    /// Whether this endpoint existed in metawatch's first release. A denied subscription to a newer endpoint
    /// isn't logged, because users who kept their original permissions would get a warning after upgrading.
    fn is_basic(self) -> bool {
        matches!(self, Self::View | Self::Alerts | Self::Check)
    }

    /// Validates a request's body. Returns a query if the request needs a fresh list of streams.
    fn parse(self, body: &[u8]) -> Result<Option<AssetQuery>, ServiceError> {
        match self {
            Self::Impact => AssetQuery::impact(body).map(Some),
            Self::OkToStop => AssetQuery::ok_to_stop(body).map(Some),
            _ if is_valid_body(body) => Ok(None),
            Self::View | Self::Alerts | Self::Check | Self::History => {
                service_error(400, "a request must be empty or a JSON object")
            }
        }
    }

    /// Returns the hint for a response that exceeds `max_payload`.
    fn too_large_hint(self) -> &'static str {
        match self {
            Self::View => "run `metawatch view --format json`",
            Self::Check => "run `metawatch check --format json`",
            Self::Alerts => "read `active` in the heartbeats",
            Self::History => r#"ask for less, as in {"since":"24h"}"#,
            Self::Impact => {
                r#"ask for less, as in {"account":"APP","stream":"ORDERS"}, or run `metawatch impact`"#
            }
            Self::OkToStop => "run `metawatch ok-to-stop`",
        }
    }
}

const ENDPOINTS: [(&str, EndpointKind); 6] = [
    ("view", EndpointKind::View),
    ("alerts", EndpointKind::Alerts),
    ("check", EndpointKind::Check),
    ("history", EndpointKind::History),
    ("impact", EndpointKind::Impact),
    ("ok-to-stop", EndpointKind::OkToStop),
];

/// A request that waits for its reply.
#[derive(Debug)]
pub(crate) struct Request {
    kind: EndpointKind,
    body: Bytes,
    /// The body's share of [`WAITING_KIB_MAX`].
    room: Option<OwnedSemaphorePermit>,
    pending: PendingRequest,
    /// The maximum size of the reply in bytes, which is the server's `max_payload`.
    limit: usize,
    responses: mpsc::Sender<Response>,
    error_counts: Arc<ErrorCounts>,
}

/// How many requests got an error or no reply.
#[derive(Debug, Default)]
struct ErrorCounts {
    /// Requests that failed because of overload, or because the response couldn't be built or sent.
    failed: AtomicU64,
    /// Requests that were invalid or named something that doesn't exist. They don't indicate a problem in the
    /// watcher.
    malformed: AtomicU64,
}

/// The open alerts, and the meta groups that the watcher knows.
#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::shell) struct AlertsReply<'a> {
    /// The version of this format.
    v: u32,
    /// When the last poll ended. RFC 3339, UTC.
    timestamp: &'a str,
    /// The overall result of the last poll.
    status: Status,
    /// The result of the last poll, on one line.
    summary: &'a str,
    /// How many incidents are open.
    incidents: usize,
    /// Up to 1,000 open alerts. The 16 most severe, and any META_109, include their summary and advice.
    alerts: Vec<Extended<ActiveAlert, AlertExplanation>>,
    /// The meta groups.
    groups: Vec<KnownGroup>,
    /// The watcher that replied.
    monitor: &'a Monitor,
    /// The ID of the system.
    #[serde(skip_serializing_if = "Option::is_none")]
    system: Option<&'a str>,
    /// The watcher's `--planned-grace`, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    planned_grace_ms: Option<u64>,
}

/// The micro service requests that are waiting for a response, from both the polling and the alert
/// connection.
#[derive(Debug)]
pub(crate) struct Requests {
    request_sender: mpsc::Sender<Request>,
    incoming: mpsc::Receiver<Request>,
    /// Requests that wait for the end of an epoch.
    waiting: Vec<Request>,
    /// The responses built since the last epoch. All requesters get the same response, so each is stored only
    /// once.
    cached_responses: BTreeMap<EndpointKind, Result<Bytes, ServiceError>>,
    error_counts: Arc<ErrorCounts>,
    clock: Clock,
    /// Whether this watcher has left the polling to other watchers, and so must reject requests for current
    /// data.
    stands_by: bool,
    /// The connections for which a denied service subscription has been logged.
    denied: BTreeSet<&'static str>,
    /// The rate limiter for history requests: the current second on the monotonic clock, and the requests in
    /// it.
    history_rate: (i64, u32),
}

impl Requests {
    /// Creates an empty queue.
    pub(crate) fn new(clock: Clock) -> Self {
        let (request_sender, incoming) = mpsc::channel(WAITING_MAX);
        Self {
            request_sender,
            incoming,
            waiting: Vec::new(),
            cached_responses: BTreeMap::new(),
            error_counts: Arc::default(),
            clock,
            stands_by: false,
            denied: BTreeSet::new(),
            history_rate: (0, 0),
        }
    }

    /// Returns the next request.
    pub(crate) async fn next(&mut self) -> Request {
        self.incoming.recv().await.expect("`self` holds a sender")
    }

    /// Handles a service request, responding immediately if `last` (the latest epoch's result, if still
    /// current) is sufficient. Returns true if the request was instead queued to wait for a new epoch.
    pub(crate) fn receive(
        &mut self,
        incoming: Request,
        last: Option<&Step>,
        epochs: u64,
        alerts: &AlertTable,
    ) -> bool {
        let response = match (incoming.kind, last) {
            _ if self.stands_by => service_error(503, STANDS_BY),
            (kind @ (EndpointKind::View | EndpointKind::Alerts), Some(last)) => {
                self.response(kind, last, epochs, alerts)
            }
            _ if self.waiting.len() < WAITING_MAX => {
                self.waiting.push(incoming);
                return true;
            }
            _ => service_error(429, BUSY),
        };
        incoming.respond(response);
        false
    }

    /// Responds to the requests that waited for this epoch. Returns true if some need another epoch, because
    /// a verdict must not be based on a poll that began before the request arrived.
    pub(crate) fn answer_waiting(&mut self, result: &Step, epochs: u64, alerts: &AlertTable) -> bool {
        self.cached_responses.clear();
        for incoming in std::mem::take(&mut self.waiting) {
            if incoming.kind == EndpointKind::Check
                && !result.view.epoch.opened.has_reached(incoming.pending.received_at)
            {
                self.waiting.push(incoming);
            } else {
                let response = self.response(incoming.kind, result, epochs, alerts);
                incoming.respond(response);
            }
        }
        !self.waiting.is_empty()
    }

    /// Returns an endpoint's response for this epoch, building it on first use.
    fn response(
        &mut self,
        kind: EndpointKind,
        result: &Step,
        epochs: u64,
        alerts: &AlertTable,
    ) -> Result<Bytes, ServiceError> {
        let assets = || AssetOverview::of(result);
        let to_json = || match kind {
            EndpointKind::View => {
                let assessment = Assessment::new(result, alerts);
                let base = table::document(&assessment, table::problems(&assessment), Shown::All);
                to_json(&Extended { base, extra_fields: assets() })
            }
            EndpointKind::Alerts => to_json(&overview(result, alerts)),
            EndpointKind::Check => {
                let assets = &assets();
                let check = &CheckReport::full(&Assessment::new(result, alerts).with_assets(assets), epochs);
                to_json(&Report { check, assets })
            }
            EndpointKind::History | EndpointKind::Impact | EndpointKind::OkToStop => {
                service_error(501, "this watcher does not support this request")
            }
        };
        self.cached_responses.entry(kind).or_insert_with(to_json).clone()
    }

    /// Sets whether this watcher leaves the polling to other watchers. If so, service requests that need a
    /// poll's result get a 503 error.
    pub(crate) fn stand_by(&mut self, stands_by: bool) {
        self.stands_by = stands_by;
        if stands_by {
            self.waiting.drain(..).for_each(|incoming| incoming.respond(service_error(503, STANDS_BY)));
        }
    }

    /// Handles a connection event. Logs a warning, once per connection, if the server denies one of the micro
    /// service's subscriptions.
    pub(crate) fn receive_link_news(&mut self, news: &LinkEvent, connection: &'static str, prefix: &str) {
        let LinkEvent::PermissionDenied { operation: Operation::Subscribe, subject } = news else { return };
        let own = subject.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('.'));
        let is_basic = ENDPOINTS.iter().any(|(name, kind)| own == Some(name) && kind.is_basic());
        let ours = subject.starts_with("$SRV.") || is_basic;
        if ours && self.denied.insert(connection) {
            let hint = format!(
                "allow the user to subscribe to \"$SRV.>\", \"{prefix}.view\", \"{prefix}.alerts\" and \
                 \"{prefix}.check\", and publish replies (allow_responses)"
            );
            tracing::warn!(
                subject,
                hint,
                "some endpoints of the micro service are unavailable on {connection}"
            );
        }
    }

    /// Returns how many valid requests this watcher could not serve.
    pub(crate) fn failed(&self) -> u64 {
        self.error_counts.failed.load(Ordering::Relaxed)
    }

    /// Returns how many requests were invalid.
    pub(crate) fn malformed(&self) -> u64 {
        self.error_counts.malformed.load(Ordering::Relaxed)
    }

    /// Offers the service on this connection, in a task of its own: a connection that is stuck delays nothing
    /// else. Dropping the returned task ends the service; replies that are on their way are still sent.
    pub(crate) fn serve(&self, client: Client, settings: &Settings, rounds: &Rounds) -> JoinSet<()> {
        let Settings { monitor, prefix, .. } = settings;
        let policy = ReplyPolicy {
            client: client.clone(),
            own: format!("{prefix}."),
            error_counts: self.error_counts.clone(),
        };
        let (responses, outgoing) = mpsc::channel(RESPONSES_MAX);
        // The task that sends replies is detached, so that queued replies still go out after the service is
        // dropped. It ends after the last one.
        tokio::spawn(micro::deliver(policy.clone(), self.clock, outgoing));
        let room = Arc::new(Semaphore::new(WAITING_KIB_MAX));
        let task_of = |(name, kind)| EndpointTask {
            kind,
            endpoint: Arc::new(Endpoint::new(name, prefix)),
            policy: policy.clone(),
            clock: self.clock,
            request_sender: self.request_sender.clone(),
            rounds: rounds.queue.clone(),
            responses: responses.clone(),
            room: room.clone(),
        };
        let tasks = ENDPOINTS.map(task_of);
        // Use the random last token of a new inbox as the unique service ID.
        let inbox = client.new_inbox();
        let id = inbox.rsplit('.').next().unwrap_or(&inbox).to_owned();
        let endpoints = tasks.iter().map(|task| task.endpoint.clone()).collect();
        let micro = Arc::new(MicroService::new(id, monitor, self.clock.now(), endpoints));
        let offered = async move {
            if let Err(error) = offer(&client, tasks, &micro, &policy).await {
                tracing::warn!(%error, "cannot start the micro service");
            }
        };
        JoinSet::from_iter([offered])
    }
}

/// Subscribes to all subjects of the service, and handles their requests until the task is aborted.
async fn offer(
    client: &Client,
    endpoints: [EndpointTask; ENDPOINTS.len()],
    micro: &Arc<MicroService>,
    policy: &ReplyPolicy,
) -> Result<(), SubscribeError> {
    let mut tasks = JoinSet::new();
    for endpoint in endpoints {
        let subject = endpoint.endpoint.subject.clone();
        let requests = client.queue_subscribe(subject, QUEUE.to_owned()).await?;
        tasks.spawn(endpoint.open(requests));
    }
    for verb in Verb::ALL {
        for subject in verb.subjects(&micro.id) {
            let incoming = client.subscribe(subject).await?;
            tasks.spawn(micro.clone().serve(verb, incoming, policy.clone()));
        }
    }
    while tasks.join_next().await.is_some() {}
    Ok(())
}

/// The client that sends replies, and the data for deciding which reply subjects are allowed.
#[derive(Clone, Debug)]
struct ReplyPolicy {
    client: Client,
    /// The prefix of metawatch's own subjects. Replying there is forbidden, because subscribers would receive
    /// the reply as if it were an alert or a heartbeat.
    own: String,
    error_counts: Arc<ErrorCounts>,
}

impl ReplyPolicy {
    /// Returns the reply subject of `message`. If it is missing or forbidden, returns `None` and counts the
    /// request as malformed.
    fn reply_of(&self, message: &Message) -> Option<Subject> {
        let reply = message.reply.clone().filter(|reply| is_allowed_reply_subject(reply, &self.own));
        if reply.is_none() {
            self.error_counts.malformed.fetch_add(1, Ordering::Relaxed);
        }
        reply
    }

    fn count_failed(&self) {
        self.error_counts.failed.fetch_add(1, Ordering::Relaxed);
    }
}

/// Whether we may publish to this reply subject. Subjects that begin with `$` or our own prefix are
/// forbidden, so that a requester can't use our permissions to reach the servers, JetStream, other services
/// or subscribers.
pub(super) fn is_allowed_reply_subject(reply: &str, own: &str) -> bool {
    !reply.starts_with('$') && !reply.starts_with(own)
}

/// Whether a request body is empty or a JSON object. Some clients send `{}` where others send nothing.
fn is_valid_body(body: &[u8]) -> bool {
    let is_object = || serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(body).is_ok();
    body.trim_ascii().is_empty() || is_object()
}

/// Receives the requests of one endpoint.
struct EndpointTask {
    kind: EndpointKind,
    endpoint: Arc<Endpoint>,
    policy: ReplyPolicy,
    clock: Clock,
    request_sender: mpsc::Sender<Request>,
    rounds: RequestQueue,
    responses: mpsc::Sender<Response>,
    /// What remains of [`WAITING_KIB_MAX`], for all endpoints together.
    room: Arc<Semaphore>,
}

const STANDS_BY: &str = "this watcher is a standby; try again";
const BUSY: &str = "too many requests are waiting; try again in a second";

impl EndpointTask {
    async fn open(self, mut requests: Subscriber) {
        while let Some(message) = requests.next().await {
            let Some(reply) = self.policy.reply_of(&message) else { continue };
            let span =
                tracing::debug_span!("request", subject = self.endpoint.subject, reply = reply.as_str());
            let (endpoint, received_at) = (self.endpoint.clone(), self.clock.now());
            let mut incoming = Request {
                kind: self.kind,
                body: message.payload,
                room: None,
                pending: PendingRequest { reply, endpoint, received_at, span },
                limit: self.policy.client.server_info().max_payload,
                responses: self.responses.clone(),
                error_counts: self.policy.error_counts.clone(),
            };
            match incoming.reserve(&self.room).and_then(|()| self.kind.parse(&incoming.body)) {
                Err(malformed) => incoming.respond(Err(malformed)),
                Ok(Some(query)) => self.rounds.push(query, incoming),
                Ok(None) => {
                    if let Err(error) = self.request_sender.try_send(incoming) {
                        error.into_inner().respond(service_error(429, BUSY));
                    }
                }
            }
            // Parsing a large request takes milliseconds, so a burst of them would otherwise delay a poll.
            tokio::task::yield_now().await;
        }
    }
}

impl Request {
    /// Checks the size of the body, and reserves room for it until the request is answered.
    fn reserve(&mut self, room: &Arc<Semaphore>) -> Result<(), ServiceError> {
        let size = self.body.len();
        let Some(kib) = u32::try_from(size >> 10).ok().filter(|_| size <= BODY_MAX) else {
            return service_error(400, &format!("the request is {size} bytes, but the limit is {BODY_MAX}"));
        };
        self.room = room.clone().try_acquire_many_owned(kib).ok();
        if self.room.is_some() { Ok(()) } else { service_error(429, BUSY) }
    }

    fn respond(self, mut response: Result<Bytes, ServiceError>) {
        let (size, limit) = (response.as_ref().map_or(0, Bytes::len), self.limit);
        if size > limit {
            let hint = self.kind.too_large_hint();
            let why = format!("the response is {size} bytes, but max_payload is {limit}; {hint}");
            response = service_error(507, &why);
        }
        let span = self.pending.span.clone();
        let _request = span.enter();
        let mut counter = response.as_ref().err().map(|error| match error.code {
            400 | 403 | 404 => &self.error_counts.malformed,
            _ => &self.error_counts.failed,
        });
        if self.responses.try_send((self.pending, response)).is_err() {
            tracing::debug!("the connection is not accepting responses");
            counter = Some(&self.error_counts.failed);
        }
        if let Some(counter) = counter {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn service_error<T>(code: u16, why: &str) -> Result<T, ServiceError> {
    Err(ServiceError { code, why: why.to_owned() })
}

fn to_json(response: &impl Serialize) -> Result<Bytes, ServiceError> {
    serde_json::to_vec(response)
        .map(Bytes::from)
        .map_err(|error| ServiceError { code: 500, why: error.to_string() })
}

fn overview<'a>(result: &'a Step, alerts: &AlertTable) -> AlertsReply<'a> {
    let (heartbeat, assets) = (&result.heartbeat, AssetOverview::of(result));
    let assessment = Assessment::new(result, alerts).with_assets(&assets);
    let alerts = worst_first(alerts);
    let listed = |(index, alert)| Extended {
        base: ActiveAlert::of(alert),
        extra_fields: explain_in_reply(&assessment, index, alert),
    };
    AlertsReply {
        v: 1,
        timestamp: &heartbeat.timestamp,
        status: heartbeat.status,
        summary: &heartbeat.summary,
        incidents: alerts.len(),
        alerts: alerts.into_iter().take(ALERTS_MAX).enumerate().map(listed).collect(),
        groups: result.known_groups(),
        monitor: &heartbeat.monitor,
        system: heartbeat.system.as_deref(),
        planned_grace_ms: result.planned_grace.map(millis),
    }
}

#[path = "../../../tests/fuzz/parsers/requests.rs"]
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
#[cfg(test)]
mod tests;

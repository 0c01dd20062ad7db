//! The protocol of NATS micro services: discovery, endpoints and statistics.
//!
//! It is implemented here, because the client library has two problems. It replies to any subject that a
//! request names, even one of the servers' own; with `allow_responses`, the requester could thus use our
//! permissions. And it stops for good after the first reply that cannot be sent.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::subject::Subject;
use async_nats::{HeaderMap, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt;
use serde::Serialize;
use tokio::sync::mpsc;

use super::ReplyPolicy;
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::message::Monitor;
use crate::shell::clock::Clock;

/// The name of the service.
const NAME: &str = "metawatch";
const DESCRIPTION: &str =
    "Monitors NATS JetStream clusters: view, alerts, check, history, impact, ok-to-stop";
/// The queue group, which ensures that only one of several watchers responds.
pub(super) const QUEUE: &str = "q";

/// The discovery requests that every micro service supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    /// Identifies the service instance.
    Ping,
    /// Lists the endpoints.
    Info,
    /// Reports the request statistics of each endpoint.
    Stats,
}

impl Verb {
    pub(super) const ALL: [Self; 3] = [Self::Ping, Self::Info, Self::Stats];

    fn token(self) -> &'static str {
        match self {
            Self::Ping => "PING",
            Self::Info => "INFO",
            Self::Stats => "STATS",
        }
    }

    /// Returns the three `$SRV` subjects for this verb, which address all services, all metawatch instances,
    /// and the instance `id`.
    pub(super) fn subjects(self, id: &str) -> [String; 3] {
        let verb = self.token();
        [format!("$SRV.{verb}"), format!("$SRV.{verb}.{NAME}"), format!("$SRV.{verb}.{NAME}.{id}")]
    }
}

/// One instance of the metawatch micro service, as `$SRV` discovery requests describe it. Each connection has
/// its own.
#[derive(Debug)]
pub(super) struct MicroService {
    pub(super) id: String,
    version: String,
    /// The name and the instance of the watcher.
    metadata: BTreeMap<&'static str, String>,
    started: String,
    endpoints: Vec<Arc<Endpoint>>,
}

/// An endpoint and its statistics.
#[derive(Debug)]
pub(super) struct Endpoint {
    name: &'static str,
    pub(super) subject: String,
    stats: Mutex<EndpointStats>,
}

/// The statistics of an endpoint, as `$SRV.STATS` reports them. The times are in nanoseconds.
#[derive(Clone, Debug, Default, Serialize)]
struct EndpointStats {
    num_requests: u64,
    num_errors: u64,
    last_error: String,
    processing_time: u64,
    average_processing_time: u64,
}

/// A request that waits for its reply.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) reply: Subject,
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) received_at: Stamp,
    /// The span for everything that is logged about the request.
    pub(super) span: tracing::Span,
}

/// Why a request gets an error as its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceError {
    pub(super) code: u16,
    pub(super) why: String,
}

impl ServiceError {
    /// Returns the headers and the body of the reply.
    pub(super) fn to_message(&self) -> (HeaderMap, Bytes) {
        // Escape the error, which may quote the request. Repeat it in the body, because `nats req --raw`
        // doesn't show headers.
        let (why, mut headers) = (printable(&self.why), HeaderMap::new());
        let body = serde_json::json!({"error": {"code": self.code, "description": why}}).to_string();
        headers.insert("Nats-Service-Error", &*why);
        headers.insert("Nats-Service-Error-Code", self.code.to_string().as_str());
        (headers, body.into())
    }
}

/// A request and its reply.
pub(super) type Response = (PendingRequest, Result<Bytes, ServiceError>);

#[derive(Serialize)]
struct ServiceReply<'a> {
    #[serde(rename = "type")]
    kind: String,
    name: &'static str,
    id: &'a str,
    version: &'a str,
    metadata: &'a BTreeMap<&'static str, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    started: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoints: Option<Vec<EndpointJson<'a>>>,
}

#[derive(Serialize)]
struct EndpointJson<'a> {
    name: &'static str,
    subject: &'a str,
    queue_group: &'static str,
    #[serde(flatten)]
    stats: Option<EndpointStats>,
}

impl MicroService {
    /// Creates a micro service instance for this watcher. `id` must be unique among all instances.
    pub(super) fn new(id: String, monitor: &Monitor, started: Stamp, endpoints: Vec<Arc<Endpoint>>) -> Self {
        let metadata =
            BTreeMap::from([("name", monitor.name.clone()), ("instance", monitor.instance.clone())]);
        let version = monitor.version.clone();
        Self { id, version, metadata, started: started.to_string(), endpoints }
    }

    /// Returns the JSON reply to a `$SRV.PING`, `$SRV.INFO` or `$SRV.STATS` request.
    pub(super) fn response(&self, verb: Verb) -> Vec<u8> {
        let endpoints = self.endpoints.iter().map(|known| EndpointJson {
            name: known.name,
            subject: &known.subject,
            queue_group: QUEUE,
            stats: (verb == Verb::Stats).then(|| known.stats().clone()),
        });
        let reply = ServiceReply {
            kind: format!("io.nats.micro.v1.{}_response", verb.token().to_lowercase()),
            name: NAME,
            id: &self.id,
            version: &self.version,
            metadata: &self.metadata,
            description: (verb == Verb::Info).then_some(DESCRIPTION),
            started: (verb == Verb::Stats).then_some(&self.started),
            endpoints: (verb != Verb::Ping).then(|| endpoints.collect()),
        };
        serde_json::to_vec(&reply).expect("the reply has only strings and integers")
    }

    /// Responds to the requests for `verb` until the subscription ends.
    pub(super) async fn serve(self: Arc<Self>, verb: Verb, mut incoming: Subscriber, policy: ReplyPolicy) {
        while let Some(message) = incoming.next().await {
            let Some(reply) = policy.reply_of(&message) else { continue };
            if let Err(error) = policy.client.publish(reply, self.response(verb).into()).await {
                let error = error.to_string();
                tracing::debug!(error, verb = verb.token(), "cannot respond to a service discovery request");
                policy.count_failed();
            }
        }
    }
}

impl Endpoint {
    pub(super) fn new(name: &'static str, prefix: &str) -> Self {
        Self { name, subject: format!("{prefix}.{name}"), stats: Mutex::default() }
    }

    pub(super) fn count(&self, response: &Result<Bytes, ServiceError>, took: Duration) {
        let mut stats = self.stats();
        stats.num_requests += 1;
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        stats.processing_time = stats.processing_time.saturating_add(took);
        stats.average_processing_time = stats.processing_time / stats.num_requests;
        if let Err(ServiceError { code, why }) = response {
            stats.num_errors += 1;
            stats.last_error = format!("{code}:{why}");
        }
    }

    fn stats(&self) -> MutexGuard<'_, EndpointStats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Publishes the micro service's queued replies. This runs in its own task, so that a stuck connection can't
/// block the watcher's main loop.
pub(super) async fn deliver(policy: ReplyPolicy, clock: Clock, mut responses: mpsc::Receiver<Response>) {
    let client = &policy.client;
    while let Some((pending, response)) = responses.recv().await {
        pending.endpoint.count(&response, clock.now().since(pending.received_at));
        let span = pending.span;
        let (headers, body) = match response {
            Ok(body) => (HeaderMap::new(), body),
            Err(error) => error.to_message(),
        };
        if let Err(error) = client.publish_with_headers(pending.reply, headers, body).await {
            tracing::debug!(parent: &span, %error, "cannot respond to a service request");
            policy.count_failed();
        }
    }
}

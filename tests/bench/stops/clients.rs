//! The application for `bench stops`, which creates the streams, publishes and consumes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_nats::HeaderMap;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use super::streams::{self, Spec, Traffic, Worker};
use crate::cluster::application::Application;
use crate::stops::ack_log::{AckLog, Acked};
use crate::stops::pulls::Pulls;

const TIMEOUT: Duration = Duration::from_secs(5);

/// A stream with its publisher and consumers, which stop when this value is dropped.
pub(crate) struct Stream {
    pub(super) account: &'static str,
    pub(super) app: Application,
    pub(super) spec: Spec,
    pub(super) ack_log: AckLog,
    _clients: JoinSet<()>,
}

/// Creates the streams of an account, and starts their clients.
pub(crate) async fn start(app: &Application, account: &'static str) -> io::Result<Vec<Stream>> {
    let mut started = Vec::new();
    for spec in streams::of(account) {
        let (name, ack_log, mut clients) = (spec.name, AckLog::default(), JoinSet::new());
        app.request_with_retry(&format!("$JS.API.STREAM.CREATE.{name}"), &spec.config).await?;
        for (config, worker) in &spec.consumers {
            let consumer = format!("{name}.{}", config["durable_name"].as_str().unwrap_or_default());
            let request = json!({"stream_name": name, "config": config});
            app.request_with_retry(&format!("$JS.API.CONSUMER.CREATE.{consumer}"), &request).await?;
            if *worker != Worker::Absent {
                let delivered = spec.config["retention"].is_string().then(|| ack_log.clone());
                clients.spawn(work(app.clone(), consumer, *worker, delivered));
            }
        }
        if [Traffic::Once, Traffic::Sealed].contains(&spec.traffic) {
            for number in 1..=20 {
                keep(app.clone(), format!("{name}.once"), number, ack_log.clone()).await;
            }
        }
        if spec.traffic == Traffic::Sealed {
            // Wait before sealing the stream, or a follower that hasn't applied the last messages yet would
            // reject them.
            sleep(Duration::from_secs(2)).await;
            let mut sealed = spec.config.clone();
            sealed["sealed"] = json!(true);
            app.request_with_retry(&format!("$JS.API.STREAM.UPDATE.{name}"), &sealed).await?;
        }
        if spec.rate > 0 {
            clients.spawn(publish(app.clone(), name, spec.traffic, spec.rate, ack_log.clone()));
        }
        started.push(Stream { account, app: app.clone(), spec, ack_log, _clients: clients });
    }
    Ok(started)
}

/// Alternately raises and lowers a stream's retention limit, and counts the updates that succeed. The pauses
/// let the stream reach the lower limit, and give a false replica alert (META_107) time to fire under the
/// higher one.
pub(super) fn change_limit(
    stream: &Stream,
    updates: Arc<AtomicUsize>,
) -> Option<impl Future<Output = ()> + use<>> {
    let steps = [(35, stream.spec.with_raised_limit()?), (70, stream.spec.config.clone())];
    let (app, subject) = (stream.app.clone(), format!("$JS.API.STREAM.UPDATE.{}", stream.spec.name));
    Some(async move {
        loop {
            for (pause, config) in &steps {
                sleep(Duration::from_secs(*pause)).await;
                let is_updated = app.request_with_retry(&subject, config).await.is_ok();
                updates.fetch_add(usize::from(is_updated), Ordering::Relaxed);
            }
        }
    })
}

/// Publishes a message, and records its ack so that the benchmark can later check that the stream still has
/// the message.
async fn keep(app: Application, subject: String, number: u64, ack_log: AckLog) {
    let sent = Instant::now();
    let ack = app.request(&subject, number.to_string(), TIMEOUT).await.unwrap_or_default();
    let Some(sequence) = ack["seq"].as_u64() else { return };
    let mut entries = ack_log.entries();
    entries.worked.insert(String::new(), sent);
    // Read back only every 12th payload, because reading all would double the load. Every sequence number is
    // still checked.
    entries.acked.insert(number, Acked { sequence, expires: None, verified: !number.is_multiple_of(12) });
}

async fn publish(app: Application, stream: &'static str, traffic: Traffic, rate: u32, ack_log: AckLog) {
    let (mut ticks, mut requests) = (interval(Duration::from_secs(1) / rate), JoinSet::new());
    for number in 1..=u64::MAX {
        ticks.tick().await;
        while requests.try_join_next().is_some() {}
        let (subject, headers) = message(traffic, number);
        let subject = format!("{stream}.{subject}");
        let Some(headers) = headers else {
            requests.spawn(keep(app.clone(), subject, number, ack_log.clone()));
            continue;
        };
        let mut map = HeaderMap::new();
        headers.into_iter().for_each(|(name, value)| map.insert(name, value));
        app.0.publish_with_headers(subject, map, number.to_string().into()).await.ok();
        if traffic == Traffic::Objects && number % 3 == 2 && number > 30 {
            let old = json!({"filter": format!("{stream}.chunks.{}", number / 3 - 10)}).to_string();
            let app = app.clone();
            requests.spawn(async move {
                app.request(&format!("$JS.API.STREAM.PURGE.{stream}"), old, TIMEOUT).await.ok();
            });
        }
    }
}

/// Returns a message's subject suffix and headers. `None` instead of headers marks a message that the stream
/// must keep, and whose ack is therefore tracked.
fn message(traffic: Traffic, number: u64) -> (String, Option<Vec<(&'static str, &'static str)>>) {
    let (rollup, key) = (("Nats-Rollup", "sub"), format!("key.{}", number * 7 % 53));
    match (traffic, number) {
        (Traffic::RareKept, _) if number % 10 != 3 => ("usual".to_owned(), Some(Vec::new())),
        (Traffic::Kept | Traffic::RareKept, _) => {
            ((if number % 10 == 3 { "rare" } else { "usual" }).to_owned(), None)
        }
        (Traffic::Keys | Traffic::Ttls, _) if number.is_multiple_of(6) => (format!("new.{number}"), None),
        (Traffic::Keys, _) if number % 2 == 1 => ("hot".to_owned(), Some(Vec::new())),
        (Traffic::Keys, _) if number % 30 == 2 => (key, Some(vec![("KV-Operation", "PURGE"), rollup])),
        (Traffic::Keys, _) if number % 30 == 4 => (key, Some(vec![("KV-Operation", "DEL")])),
        (Traffic::Objects, _) if number % 3 == 2 => (format!("meta.{}", number / 3 % 10), Some(vec![rollup])),
        (Traffic::Objects, _) => (format!("chunks.{}", number / 3), Some(Vec::new())),
        (Traffic::Rollups, _) if number.is_multiple_of(200) => (key, Some(vec![("Nats-Rollup", "all")])),
        (Traffic::Rollups, _) if number.is_multiple_of(10) => (key, Some(vec![rollup])),
        (Traffic::Ttls, _) => (key, Some(vec![("Nats-TTL", if number % 2 == 1 { "2s" } else { "20s" })])),
        _ => (key, Some(Vec::new())),
    }
}

/// Pulls from a consumer, given as `STREAM.name`. For a work queue or interest stream, marks the delivered
/// messages as consumed.
async fn work(app: Application, consumer: String, worker: Worker, queue: Option<AckLog>) {
    let (request, mut deliveries) = (json!({"batch": 200, "expires": 2_000_000_000}), 0_u64);
    let Some(mut pulls) = Pulls::start(&app, &consumer, &request, Duration::from_millis(1_900)).await else {
        return;
    };
    loop {
        let message = pulls.next().await;
        let (Some(reply), Ok(number)) = (message.reply, serde_json::from_slice::<u64>(&message.payload))
        else {
            continue;
        };
        queue.iter().for_each(|ack_log| ack_log.entries().consumed.extend([number]));
        deliveries += 1;
        if worker != Worker::Failing || !(number.is_multiple_of(20) || deliveries.is_multiple_of(9)) {
            app.0.publish(reply, "+ACK".into()).await.ok();
        }
    }
}

/// Creates a stream every 5 s, writes to it, and deletes it 4 s later. Each round also creates a KV watcher,
/// and idle ephemeral consumers on two interest streams.
pub(super) async fn churn_streams(app: Application) {
    let api = async |api: String, request: Value| {
        app.request(&format!("$JS.API.{api}"), request.to_string(), TIMEOUT).await
    };
    for number in 0..=u64::MAX {
        let name = format!("BRIEF{number}");
        let replicas = if number % 3 == 2 { 1 } else { 3 };
        api(format!("STREAM.CREATE.{name}"), json!({"name": name, "num_replicas": replicas})).await.ok();
        let watch = json!({"ack_policy": "none", "num_replicas": 1, "mem_storage": true,
            "deliver_subject": app.0.new_inbox()});
        api("CONSUMER.CREATE.KV_LATEST".to_owned(), json!({"stream_name": "KV_LATEST", "config": watch}))
            .await
            .ok();
        for (stream, subject) in [("NOTICES", "NOTICES.usual"), ("EVENTS", "")] {
            let reader = json!({"ack_policy": "explicit", "deliver_policy": "new", "filter_subject": subject,
                "inactive_threshold": 4_000_000_000_u64});
            api(format!("CONSUMER.CREATE.{stream}"), json!({"stream_name": stream, "config": reader}))
                .await
                .ok();
        }
        for _ in 0..8 {
            app.0.publish(name.clone(), "x".into()).await.ok();
            sleep(Duration::from_millis(500)).await;
        }
        let is_there = |error: io::Error| !error.to_string().contains("stream not found");
        while api(format!("STREAM.DELETE.{name}"), json!({})).await.is_err_and(is_there) {
            sleep(Duration::from_secs(1)).await;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

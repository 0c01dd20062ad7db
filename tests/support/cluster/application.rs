//! A test application that creates streams and consumers, and checks independently of metawatch which of them
//! work.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use async_nats::Client;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::LONG;

/// A client in a JetStream account. Each stream uses its own name as its subject.
#[derive(Clone)]
pub struct Application(pub Client);

/// A `STREAM` or a `STREAM/consumer`, and its number of replicas.
pub type Asset = (String, usize);

/// Returns `count` streams for each `(replicas, count)` pair, each with the consumer `all`. R3 streams also
/// get an R1 consumer called `one`.
pub fn assets(counts: &[(usize, usize)]) -> Vec<Asset> {
    let mut assets = Vec::new();
    for &(replicas, count) in counts {
        for name in (0..count).map(|number| format!("R{replicas}_{number}")) {
            assets.extend((replicas == 3).then(|| (format!("{name}/one"), 1)));
            assets.extend([(format!("{name}/all"), replicas), (name, replicas)]);
        }
    }
    assets
}

/// Returns the `STREAM` and `STREAM/consumer` names in a list from metawatch's JSON output.
pub fn names(list: &Value) -> BTreeSet<String> {
    let name = |entry: &Value| {
        ["stream", "consumer"].iter().filter_map(|part| entry[part].as_str()).collect::<Vec<_>>().join("/")
    };
    list.as_array().into_iter().flatten().map(name).collect()
}

impl Application {
    /// Sends a request and returns its JSON response. Fails on a timeout or an API error.
    pub async fn request(&self, subject: &str, payload: String, limit: Duration) -> io::Result<Value> {
        let reply = timeout(limit, self.0.request(subject.to_owned(), payload.into())).await?;
        let reply: Value = serde_json::from_slice(&reply.map_err(io::Error::other)?.payload)?;
        if reply["error"].is_null() {
            Ok(reply)
        } else {
            Err(io::Error::other(format!("{subject}: {reply}")))
        }
    }

    /// Retries a request until it succeeds, for at most [`LONG`].
    pub async fn request_with_retry(&self, subject: &str, request: &Value) -> io::Result<Value> {
        let deadline = Instant::now() + LONG;
        loop {
            match self.request(subject, request.to_string(), Duration::from_secs(5)).await {
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(250)).await,
                done => return done,
            }
        }
    }

    /// Creates the streams, and then the consumers.
    pub async fn create(&self, assets: &[Asset], storage: &str) -> io::Result<()> {
        let create = async |(name, replicas): &Asset| {
            let (api, request) = match name.split_once('/') {
                None => (
                    format!("STREAM.CREATE.{name}"),
                    json!({"name": name, "num_replicas": replicas, "storage": storage}),
                ),
                Some((stream, name)) => {
                    let config =
                        json!({"durable_name": name, "ack_policy": "explicit", "num_replicas": replicas});
                    (
                        format!("CONSUMER.CREATE.{stream}.{name}"),
                        json!({"stream_name": stream, "config": config}),
                    )
                }
            };
            self.request_with_retry(&format!("$JS.API.{api}"), &request).await.map(drop)
        };
        for consumers in [false, true] {
            let kind = assets.iter().filter(|(name, _)| name.contains('/') == consumers);
            stream::iter(kind).map(&create).buffer_unordered(16).try_collect::<()>().await?;
        }
        Ok(())
    }

    /// Publishes 100-byte messages until each stream's last sequence is at least `messages`.
    pub async fn fill(&self, assets: &[Asset], messages: usize) -> io::Result<()> {
        let payload = json!("x".repeat(98));
        for (name, _) in assets.iter().filter(|(name, _)| !name.contains('/')) {
            let (subject, mut stored) = (async_nats::Subject::from(name.as_str()), 0);
            while stored < messages {
                // Only the last message of a batch requests an ack, whose sequence shows how many were
                // stored.
                for _ in 1..(messages - stored).min(2_000) {
                    self.0
                        .publish(subject.clone(), [b'x'; 100].as_slice().into())
                        .await
                        .map_err(io::Error::other)?;
                }
                stored =
                    serde_json::from_value(self.request_with_retry(name, &payload).await?["seq"].take())?;
            }
        }
        Ok(())
    }

    /// Returns the streams that don't acknowledge a publish, and the consumers that don't deliver a message
    /// or don't confirm its ack.
    pub async fn unavailable(&self, assets: &[Asset]) -> BTreeSet<String> {
        let limit = Duration::from_secs(3);
        let works = async |name: &str| {
            let Some((stream, consumer)) = name.split_once('/') else {
                return self.request(name, "x".to_owned(), limit).await.ok().map(drop);
            };
            // `Client::request` matches replies by subject, but a pulled message keeps its original subject.
            let (next, inbox) =
                (format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}"), self.0.new_inbox());
            let mut messages = self.0.subscribe(inbox.clone()).await.ok()?;
            self.0.publish_with_reply(next, inbox, "1".into()).await.ok()?;
            self.0.request(messages.next().await?.reply?, "+ACK".into()).await.ok().map(drop)
        };
        let failed = async |(name, _): &Asset| {
            timeout(limit, works(name)).await.ok().flatten().is_none().then(|| name.clone())
        };
        futures_util::future::join_all(assets.iter().map(&failed)).await.into_iter().flatten().collect()
    }
}

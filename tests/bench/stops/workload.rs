//! Streams of every kind, each with a publisher and its consumers.

use std::io;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::ack_log::{AckLog, Acked};
use super::pulls::Pulls;
use crate::cluster::application::Application;

const PUBLISH_EVERY: Duration = Duration::from_millis(200);
const PULL_EVERY: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_AGE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Limits,
    /// A stream with enough messages that a new replica takes a while to catch up.
    Large,
    /// A stream that spans several block files and receives no new messages.
    Archive,
    /// No messages, but a non-zero last sequence. A mirror of such a stream is empty.
    Purged,
    Expiring,
    Queue,
    Interest,
    Kv,
    Mirror,
    Source,
}

impl Kind {
    pub(super) const ALL: [Self; 10] = [
        Self::Limits,
        Self::Large,
        Self::Archive,
        Self::Purged,
        Self::Expiring,
        Self::Queue,
        Self::Interest,
        Self::Kv,
        Self::Mirror,
        Self::Source,
    ];

    pub(super) fn is_written(self) -> bool {
        !matches!(self, Self::Archive | Self::Purged | Self::Mirror)
    }

    /// Whether each replica removes messages independently, so that healthy replicas can have different
    /// counts.
    pub(super) fn drains(self) -> bool {
        matches!(self, Self::Expiring | Self::Queue | Self::Interest)
    }

    fn config(self, name: &str, origin: &str) -> Value {
        match self {
            Self::Limits | Self::Large | Self::Purged => json!({}),
            // With `max_bytes` below 128 kB, the server uses block files of 32 kB.
            Self::Archive => json!({"max_bytes": 120_000, "discard": "new"}),
            Self::Expiring => json!({"max_age": MAX_AGE.as_secs() * 1_000_000_000}),
            Self::Queue => json!({"retention": "workqueue"}),
            Self::Interest => json!({"retention": "interest"}),
            Self::Kv => {
                json!({"subjects": [format!("{name}.>")], "max_msgs_per_subject": 1, "discard": "new",
                "allow_direct": true, "allow_rollup_hdrs": true, "deny_delete": true})
            }
            Self::Mirror => json!({"mirror": {"name": origin}}),
            Self::Source => json!({"subjects": [name], "sources": [{"name": origin}]}),
        }
    }

    /// Returns how many messages a stream of this kind starts with.
    fn initial(self) -> u64 {
        match self {
            Self::Large => 10_000,
            Self::Archive => 800,
            Self::Limits | Self::Purged => 100,
            Self::Expiring | Self::Queue | Self::Interest | Self::Kv | Self::Mirror | Self::Source => 0,
        }
    }
}

/// A stream with its publisher and consumers.
pub(super) struct Stream {
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) in_memory: bool,
    pub(super) replicas: usize,
    /// The durable consumers as `STREAM/consumer`, with their replica counts. 0 inherits the stream's count.
    pub(super) consumers: Vec<(String, usize)>,
    pub(super) ack_log: AckLog,
    /// Whether a server with a replica was stopped since the stream was last checked for lost messages.
    pub(super) exposed: bool,
    /// Whether the stream was passed to `ok-to-stop --ignore` when its only replica was stopped, so that
    /// losing its messages is expected.
    pub(super) given_up: bool,
    /// Whether an injected fault has destroyed every replica of the stream.
    pub(super) destroyed: bool,
    /// Whether the stream is known to be permanently broken.
    pub(super) broken: bool,
    config: Value,
    clients: JoinSet<()>,
}

impl Stream {
    pub(super) fn new(name: String, kind: Kind, in_memory: bool, replicas: usize, origin: &str) -> Self {
        let mut config = kind.config(&name, origin);
        config["name"] = json!(name);
        config["storage"] = json!(if in_memory { "memory" } else { "file" });
        let consumers: &[(&str, usize)] = match kind {
            // In memory, an R1 consumer would lose its position, so its server would never get an OK.
            Kind::Limits if !in_memory => &[("all", 0), ("one", 1)],
            Kind::Limits | Kind::Queue | Kind::Interest | Kind::Expiring => &[("all", 0)],
            Kind::Large | Kind::Archive | Kind::Purged | Kind::Kv | Kind::Mirror | Kind::Source => &[],
        };
        let consumers =
            consumers.iter().map(|(own, replicas)| (format!("{name}/{own}"), *replicas)).collect();
        let (ack_log, clients) = (AckLog::default(), JoinSet::new());
        let [exposed, given_up, destroyed, broken] = [false; 4];
        Self {
            name,
            kind,
            in_memory,
            replicas,
            consumers,
            ack_log,
            exposed,
            given_up,
            destroyed,
            broken,
            config,
            clients,
        }
    }

    /// Returns the names of the stream and its consumers.
    pub(super) fn assets(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.name).chain(self.consumers.iter().map(|(name, _)| name))
    }

    pub(super) fn label(&self) -> String {
        format!("{} ({}, R{})", self.name, if self.in_memory { "memory" } else { "file" }, self.replicas)
    }

    /// Returns the request that creates or updates the stream.
    pub(super) fn config(&self, replicas: usize) -> Value {
        let mut config = self.config.clone();
        config["num_replicas"] = json!(replicas);
        config
    }

    /// Creates the stream with its consumers and first messages, and starts its clients.
    pub(super) async fn start(&mut self, app: &Application) -> io::Result<()> {
        let (name, kind) = (&self.name, self.kind);
        app.request_with_retry(&format!("$JS.API.STREAM.CREATE.{name}"), &self.config(self.replicas)).await?;
        for (asset, replicas) in &self.consumers {
            let config = json!({"durable_name": asset[name.len() + 1..], "ack_policy": "explicit",
                "ack_wait": 2_000_000_000, "num_replicas": replicas});
            let subject = format!("$JS.API.CONSUMER.CREATE.{}", asset.replace('/', "."));
            app.request_with_retry(&subject, &json!({"stream_name": name, "config": config})).await?;
            self.clients.spawn(consume(app.clone(), asset.clone(), kind, self.ack_log.clone()));
        }
        app.fill(&[(name.clone(), 0)], kind.initial() as usize).await?;
        if kind == Kind::Purged {
            app.request_with_retry(&format!("$JS.API.STREAM.PURGE.{name}"), &json!({})).await?;
        } else {
            let entry = |sequence| (sequence, Acked { sequence, expires: None, verified: true });
            self.ack_log.entries().acked.extend((1..=kind.initial()).map(entry));
        }
        if kind.is_written() {
            self.clients.spawn(publish(app.clone(), name.clone(), kind, self.ack_log.clone()));
        }
        if kind == Kind::Kv {
            self.clients.spawn(watch_keys(app.clone(), name.clone()));
        }
        Ok(())
    }

    /// Tests whether a stream without a publisher is writable, with a purge that matches nothing but still
    /// needs a quorum.
    pub(super) async fn probe(&self, app: &Application, limit: Duration) {
        let (subject, sent) = (format!("$JS.API.STREAM.PURGE.{}", self.name), Instant::now());
        let nothing = json!({"filter": "nothing"}).to_string();
        if !self.kind.is_written() && app.request(&subject, nothing, limit).await.is_ok() {
            self.ack_log.entries().worked.insert(self.name.clone(), sent);
        }
    }
}

async fn publish(app: Application, stream: String, kind: Kind, ack_log: AckLog) {
    let mut requests = JoinSet::new();
    for number in kind.initial() + 1..=u64::MAX {
        // In a KV bucket, every second message overwrites key 0, and the others create new keys.
        let is_overwritten = kind == Kind::Kv && number % 2 == 0;
        let key = if is_overwritten { 0 } else { number };
        let subject = if kind == Kind::Kv { format!("{stream}.{key}") } else { stream.clone() };
        let (app, stream, ack_log, sent) = (app.clone(), stream.clone(), ack_log.clone(), Instant::now());
        requests.spawn(async move {
            let ack = app.request(&subject, number.to_string(), TIMEOUT).await.unwrap_or_default();
            let Some(sequence) = ack["seq"].as_u64() else { return };
            let mut entries = ack_log.entries();
            entries.acks.push(Instant::now());
            entries.worked.insert(stream, sent);
            if !is_overwritten {
                let expires = (kind == Kind::Expiring).then(|| sent + MAX_AGE);
                entries.acked.insert(number, Acked { sequence, expires, verified: false });
            }
        });
        while requests.try_join_next().is_some() {}
        sleep(PUBLISH_EVERY).await;
    }
}

/// Drains a work queue or interest stream. Other streams are read more slowly than they grow, so that a
/// message is always pending.
async fn consume(app: Application, asset: String, kind: Kind, ack_log: AckLog) {
    let is_queue = matches!(kind, Kind::Queue | Kind::Interest);
    let (request, mut acks) =
        (json!({"batch": if is_queue { 20 } else { 1 }, "no_wait": true}), JoinSet::new());
    let Some(mut pulls) = Pulls::start(&app, &asset.replace('/', "."), &request, PULL_EVERY).await else {
        return;
    };
    loop {
        let message = pulls.next().await;
        let Some(reply) = message.reply else { continue };
        let number = serde_json::from_slice::<u64>(&message.payload).ok();
        ack_log.entries().consumed.extend(number.filter(|_| is_queue));
        let (app, asset, ack_log, sent) = (app.clone(), asset.clone(), ack_log.clone(), Instant::now());
        acks.spawn(async move {
            if let Ok(Ok(_)) = timeout(TIMEOUT, app.0.request(reply, "+ACK".into())).await {
                ack_log.entries().worked.insert(asset, sent);
            }
        });
        while acks.try_join_next().is_some() {}
    }
}

/// Keeps creating ephemeral consumers, as KV clients do when they list or watch keys.
async fn watch_keys(app: Application, stream: String) {
    let config = json!({"ack_policy": "none", "inactive_threshold": 1_500_000_000, "num_replicas": 1,
        "mem_storage": true, "deliver_subject": app.0.new_inbox()});
    let request = json!({"stream_name": stream, "config": config}).to_string();
    loop {
        app.request(&format!("$JS.API.CONSUMER.CREATE.{stream}"), request.clone(), PULL_EVERY).await.ok();
        sleep(PULL_EVERY).await;
    }
}

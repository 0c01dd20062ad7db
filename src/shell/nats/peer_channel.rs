//! Exchanges messages between watchers on the polling connection. `<prefix>.watcher.all` reaches every
//! watcher, and `<prefix>.watcher.<instance>` reaches those that subscribe with a wildcard
//! ([`crate::election`]).
//!
//! Separate tasks receive messages, send the latest message, send the replicated state and receive
//! heartbeats, so that none of them delays another.
//!
//! In this module, a *peer* is another watcher. The *replicated state* holds the open alerts that a standby
//! needs in order to take over, and is sent in *chunks*. An *echo* is one of our own messages that the server
//! delivers back to us, which proves that the server received it.

mod roster;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, Message, SubscribeError, Subscriber};
use futures_util::StreamExt;
use serde::Deserialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::base::extended::Extended;
use crate::base::name::elided;
use crate::base::subject::subject_token;
use crate::base::text::printable;
use crate::doctor::watchers::incompatible_sender;
use crate::publish::replicated_state::NAME_MAX;
use crate::shell::clock::Clock;
use crate::watcher::daemon::Wake;
use crate::watcher::election::{Audience, PeerMessage};
pub(crate) use roster::Roster;
use roster::RosterFields;

/// How many messages from watchers may be queued for the main loop. Further ones are dropped and counted,
/// which is safe because later messages repeat their content.
const WAITING_MAX: usize = 1_024;
/// The part of [`WAITING_MAX`] that is reserved for our own messages, which the server echoes back. The
/// active watcher needs those echoes to keep its role, so they must get through even if the subject is
/// flooded.
const RESERVED_FOR_OWN: usize = 64;
/// How many messages are passed to the daemon at once.
const BATCH: usize = 64;
/// The largest message, in bytes. A longer one is not from a watcher.
const BYTES_MAX: usize = 1 << 20;
/// The capacity of the queue for heartbeats and for reports of watchers with another protocol version.
const WAKES_MAX: usize = 64;
/// How long to wait for the server to echo a chunk of replicated state back to us. The receiving watchers
/// also give up on the next chunk after this time.
const ECHO_TIMEOUT: Duration = Duration::from_secs(10);
/// How many batches of messages for other watchers may wait to be sent.
const BATCHES_MAX: usize = 4;

/// The channel to the other watchers. Dropping it ends its tasks.
#[derive(Debug)]
pub(crate) struct PeerChannel {
    received: mpsc::Receiver<PeerMessage>,
    wakes: mpsc::Receiver<Wake>,
    wake_sender: mpsc::Sender<Wake>,
    subscribes_to_all: watch::Sender<bool>,
    latest: watch::Sender<Option<PeerMessage>>,
    batches: mpsc::Sender<Vec<PeerMessage>>,
    sent: mpsc::Receiver<bool>,
    dropped: Arc<AtomicU64>,
    heartbeats: String,
    pub(crate) roster: Roster,
    tasks: JoinSet<()>,
}

impl PeerChannel {
    /// Starts exchanging messages with other watchers. Until [`Self::receive_all`] is called, only the common
    /// subject and our own are subscribed to.
    pub(crate) async fn start(client: Client, clock: Clock, prefix: &str, instance: &str) -> Self {
        let subjects = Subjects {
            every: format!("{prefix}.watcher.*"),
            all: format!("{prefix}.watcher.all"),
            own: format!("{prefix}.watcher.{}", subject_token(instance)),
        };
        let (incoming, received) = mpsc::channel(WAITING_MAX);
        let (wake_sender, wakes) = mpsc::channel(WAKES_MAX);
        let (subscribes_to_all, wanted) = watch::channel(false);
        let (latest, latest_message) = watch::channel(None);
        let (batches, ordered) = mpsc::channel(BATCHES_MAX);
        let (report, sent) = mpsc::channel(BATCHES_MAX);
        let (echoed, echoes) = watch::channel(0);
        let dropped = Arc::new(AtomicU64::new(0));
        let roster = Roster::new(client.clone(), clock, prefix);
        let peer_receiver = PeerReceiver {
            roster: roster.clone(),
            client: client.clone(),
            subjects: subjects.clone(),
            instance: instance.to_owned(),
            incoming,
            wakes: wake_sender.clone(),
            echoed,
            dropped: dropped.clone(),
        };
        let sender = PeerSender { client, clock, subjects, echoes };
        let mut tasks = JoinSet::new();
        // Subscribe before anything is sent, so that we receive the echo of our first message.
        let subscribed = peer_receiver.subscribe(false).await;
        tasks.spawn(peer_receiver.receive(subscribed, wanted));
        tasks.spawn(sender.clone().send_latest(latest_message));
        tasks.spawn(sender.send_batches(ordered, report));
        let heartbeats = format!("{prefix}.heartbeat");
        Self {
            received,
            wakes,
            wake_sender,
            subscribes_to_all,
            latest,
            batches,
            sent,
            dropped,
            heartbeats,
            roster,
            tasks,
        }
    }

    /// Starts to receive heartbeats on this connection.
    pub(crate) fn receive_heartbeats(&mut self, client: Client) {
        let (subject, wakes) = (self.heartbeats.clone(), self.wake_sender.clone());
        self.tasks.spawn(async move {
            match client.subscribe(subject).await {
                Ok(mut heartbeats) => {
                    while let Some(message) = heartbeats.next().await {
                        if let Some(instance) = instance_of(&message) {
                            // Dropping a heartbeat is harmless, because more will follow.
                            wakes.try_send(Wake::Heartbeat(instance)).ok();
                        }
                    }
                }
                Err(error) => tracing::debug!(%error, "cannot receive heartbeats"),
            }
        });
    }

    /// Waits for the next input for the daemon: something received from other watchers, or the result of
    /// sending a queued batch. Cancel safe.
    pub(crate) async fn next(&mut self) -> Wake {
        let mut messages = Vec::new();
        tokio::select! {
            biased;
            Some(sent) = self.sent.recv() => Wake::SentToPeers(sent),
            Some(wakes) = self.wakes.recv() => wakes,
            1.. = self.received.recv_many(&mut messages, BATCH) => Wake::Peers(messages),
            // All channels are closed.
            else => std::future::pending().await,
        }
    }

    /// Returns how many watcher messages were dropped because they were invalid or the queue was full.
    pub(crate) fn refused(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Sets whether to subscribe to the subjects of all watchers, or only to the common subject and our own.
    pub(crate) fn receive_all(&self, all: bool) {
        self.subscribes_to_all.send_replace(all);
    }

    /// Sends a message to the other watchers. It replaces any earlier message from this method that is still
    /// unsent.
    pub(crate) fn say(&self, message: PeerMessage) {
        self.latest.send_replace(Some(message));
    }

    /// Queues a batch of messages, whose send result is later reported by [`Self::next`]. Returns false if
    /// the queue is full.
    pub(crate) fn tell(&self, messages: Vec<PeerMessage>) -> bool {
        self.batches.try_send(messages).is_ok()
    }
}

/// Returns the instance that sent a heartbeat.
fn instance_of(message: &Message) -> Option<String> {
    #[derive(Deserialize)]
    struct Monitor {
        instance: String,
    }
    #[derive(Deserialize)]
    struct Heartbeat {
        monitor: Monitor,
    }
    let short = message.payload.len() <= BYTES_MAX;
    let heartbeat = short.then(|| serde_json::from_slice::<Heartbeat>(&message.payload).ok());
    heartbeat.flatten().map(|heartbeat| heartbeat.monitor.instance)
}

#[derive(Clone, Debug)]
struct Subjects {
    /// Matches the subjects of all watchers.
    every: String,
    all: String,
    own: String,
}

/// The subscriptions to the subjects of the watchers.
enum PeerSubscriptions {
    Every(Subscriber),
    Few { all: Subscriber, own: Subscriber },
}

impl PeerSubscriptions {
    async fn next(&mut self) -> Option<Message> {
        match self {
            Self::Every(every) => every.next().await,
            // Read the shared subject first. The election assumes that once our own message is echoed back,
            // we have seen everything that other watchers sent before it.
            Self::Few { all, own } => tokio::select! {
                biased;
                message = all.next() => message,
                message = own.next() => message,
            },
        }
    }
}

/// Receives the messages of the other watchers.
struct PeerReceiver {
    roster: Roster,
    client: Client,
    subjects: Subjects,
    instance: String,
    incoming: mpsc::Sender<PeerMessage>,
    wakes: mpsc::Sender<Wake>,
    /// The send time of the latest chunk of our replicated state that the server has delivered back to us.
    echoed: watch::Sender<i64>,
    dropped: Arc<AtomicU64>,
}

impl PeerReceiver {
    async fn subscribe(&self, every: bool) -> Result<PeerSubscriptions, SubscribeError> {
        let Subjects { every: subjects, all, own } = &self.subjects;
        Ok(if every {
            PeerSubscriptions::Every(self.client.subscribe(subjects.clone()).await?)
        } else {
            let all = self.client.subscribe(all.clone()).await?;
            PeerSubscriptions::Few { all, own: self.client.subscribe(own.clone()).await? }
        })
    }

    async fn receive(
        self,
        mut subscribed: Result<PeerSubscriptions, SubscribeError>,
        mut wanted: watch::Receiver<bool>,
    ) {
        loop {
            let subscriptions = match &mut subscribed {
                Ok(subscriptions) => subscriptions,
                Err(error) => return tracing::error!(%error, "cannot receive messages from other watchers"),
            };
            tokio::select! {
                biased;
                changed = wanted.changed() => {
                    let Ok(()) = changed else { return };
                    // Subscribe to the new subjects before dropping the old, so that nothing is missed.
                    // Duplicate messages are harmless.
                    let every = *wanted.borrow_and_update();
                    subscribed = self.subscribe(every).await;
                }
                message = subscriptions.next() => match message {
                    Some(message) => self.handle_message(&message),
                    None => return,
                },
            }
        }
    }

    fn handle_message(&self, message: &Message) {
        // Skip inventory transfers and `ok-to-stop` results. They match our wildcard, but other subscriptions
        // handle them.
        if message.subject.contains(".watcher.inventory") {
            return;
        }
        if self.roster.queue_status_request(message) {
            return;
        }
        let payload = &message.payload;
        let read = (payload.len() <= BYTES_MAX).then(|| serde_json::from_slice::<PeerMessage>(payload).ok());
        let accepted = match read.flatten() {
            Some(message) => {
                self.roster.record_sender(&message, payload);
                let is_own = message.instance == self.instance;
                if is_own && message.chunk.is_some() {
                    self.echoed.send_replace(message.sent_ns);
                }
                let has_room = self.incoming.capacity() > RESERVED_FOR_OWN || is_own;
                has_room && self.incoming.try_send(message).is_ok()
            }
            None => {
                if let Some(name) = other_version(payload) {
                    self.wakes.try_send(Wake::OtherVersion(name)).ok();
                }
                false
            }
        };
        if !accepted {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Returns the sender's name if the message uses another protocol version.
fn other_version(payload: &[u8]) -> Option<String> {
    incompatible_sender(payload).map(|name| printable(&name).into_owned())
}

/// Sends messages to the other watchers.
#[derive(Clone)]
struct PeerSender {
    client: Client,
    clock: Clock,
    subjects: Subjects,
    /// The send time of the latest chunk of our replicated state that the server has delivered back to us.
    /// The next chunk waits for this confirmation.
    echoes: watch::Receiver<i64>,
}

impl PeerSender {
    async fn send_latest(self, mut latest: watch::Receiver<Option<PeerMessage>>) {
        while latest.changed().await.is_ok() {
            let message = latest.borrow_and_update().clone();
            if let Some(message) = message {
                self.send(message).await;
            }
        }
    }

    async fn send_batches(
        mut self,
        mut batches: mpsc::Receiver<Vec<PeerMessage>>,
        report: mpsc::Sender<bool>,
    ) {
        while let Some(messages) = batches.recv().await {
            let sent = self.send_batch(messages).await.is_some();
            if !sent {
                tracing::debug!("cannot send messages to the other watchers");
            }
            if report.send(sent).await.is_err() {
                return;
            }
        }
    }

    /// Sends each message of a batch once the server has delivered the previous one back to us. Otherwise, on
    /// a slow connection, alerts and the active watcher's lease renewals would queue behind the entire
    /// replicated state. Returns `None` at the first failure.
    async fn send_batch(&mut self, messages: Vec<PeerMessage>) -> Option<()> {
        let mut previous = None;
        for message in messages {
            if let Some(sent_ns) = previous {
                timeout(ECHO_TIMEOUT, self.echoes.wait_for(|echoed| *echoed == sent_ns)).await.ok()?.ok()?;
            }
            previous = Some(self.send(message).await?);
            // The flush completes when the message is written or the client reconnects. Sending more before
            // then would only lengthen the queue.
            self.client.flush().await.ok()?;
        }
        Some(())
    }

    /// Sends a message, and returns its `sent_ns` if the client accepted it. Nothing is sent while
    /// disconnected, because the message would arrive much too late.
    async fn send(&self, mut message: PeerMessage) -> Option<i64> {
        if self.client.connection_state() != State::Connected {
            return None;
        }
        let subject = match message.audience {
            Audience::All => &self.subjects.all,
            Audience::Electors => &self.subjects.own,
        };
        message.sent_ns = self.clock.now().steady_ns();
        message.server = bounded_server_name(self.client.server_info().server_name);
        let bytes =
            serde_json::to_vec(&Extended { base: &message, extra_fields: RosterFields::of(&message) })
                .inspect_err(
                    |error| tracing::error!(%error, "cannot encode a message for the other watchers"),
                );
        self.client.publish(subject.clone(), bytes.ok()?.into()).await.ok()?;
        Some(message.sent_ns)
    }
}

/// Shortens a server name to at most [`NAME_MAX`] bytes, because other watchers drop messages with longer
/// names. A UTF-8 character takes up to four bytes.
fn bounded_server_name(name: String) -> String {
    if name.len() <= NAME_MAX { name } else { elided(&name, NAME_MAX / 4) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::nats::fake_server;
    use crate::watcher::election::MESSAGE_VERSION;

    /// Returns one chunk of a replicated state that has three chunks.
    fn part(index: usize) -> PeerMessage {
        let version = serde_json::json!({ "term": 1, "revision": 1, "writer": "me" });
        let message = serde_json::json!({
            "v": MESSAGE_VERSION, "instance": "me", "name": "me", "sent_ns": 0, "started_ns": 0,
            "interval_ms": 1_000, "role": "active", "sees_servers": true, "term": 1,
            "chunk": { "version": version, "index": index, "count": 3, "text": "" },
        });
        serde_json::from_value(message).expect("a message")
    }

    #[tokio::test]
    async fn state_replication_sends_one_chunk_at_a_time() {
        let (client, mut server) = fake_server::connect().await;
        let mut peers = PeerChannel::start(client, Clock::new(), "p", "me").await;
        assert!(peers.tell((0..3).map(part).collect()));
        let subscribed = server.line("SUB p.watcher.me ").await;
        let id = subscribed.split_whitespace().last().expect("an id").to_owned();
        for index in 0..3 {
            server.line("PUB p.watcher.me ").await;
            let payload = server.line("{").await;
            assert!(payload.contains(&format!("\"index\":{index},")), "{payload}");
            let next = timeout(Duration::from_millis(100), server.line("PUB")).await;
            assert!(next.is_err(), "{next:?}");
            let bytes = payload.trim_end().len();
            server.send(&format!("MSG p.watcher.me {id} {bytes}\r\n{payload}")).await;
        }
        while !matches!(peers.next().await, Wake::SentToPeers(true)) {}
    }

    #[test]
    fn long_server_names_are_shortened() {
        for name in ["nats-0.nats.prod.svc.cluster.local".to_owned(), "x".repeat(NAME_MAX)] {
            assert_eq!(bounded_server_name(name.clone()), name);
        }
        for letter in ["x", "𝕏"] {
            let sent = bounded_server_name(format!("{}-1", letter.repeat(NAME_MAX)));
            assert!(sent.len() <= NAME_MAX && sent.contains('…') && sent.ends_with("-1"), "{sent}");
        }
    }

    /// Messages of watchers of version 0.1.0: joining, standing by, active, with and without a state.
    const OLD: &str = include_str!("../../../tests/data/peers/0.1.0.ndjson");

    #[test]
    fn detects_messages_of_version_0_1_0() {
        let named: Vec<Option<String>> = OLD.lines().map(|line| other_version(line.as_bytes())).collect();
        assert!(named.len() >= 4);
        for (line, name) in OLD.lines().zip(named) {
            assert!(name.is_some_and(|name| name.starts_with("watcher-")), "{line}");
            assert!(serde_json::from_str::<PeerMessage>(line).is_err(), "{line}");
        }
    }

    #[test]
    fn malformed_message_is_not_version_mismatch() {
        let ours = format!(r#"{{"v":{MESSAGE_VERSION},"instance":"a","name":"a"}}"#);
        for text in ["", "no JSON", "{}", r#"{"v":1}"#, r#"{"v":"1","instance":"a","name":"a"}"#, &ours] {
            assert_eq!(other_version(text.as_bytes()), None, "{text}");
        }
        let hostile = "{\"v\":9,\"instance\":\"a\",\"name\":\"\\u001b[31m\"}";
        assert_eq!(other_version(hostile.as_bytes()).as_deref(), Some("\\u{1b}[31m"));
    }
}

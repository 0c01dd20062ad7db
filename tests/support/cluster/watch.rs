//! A watcher for a test cluster, and a subscriber that collects the published events and heartbeats.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use metawatch::subscriber::{Event, Heartbeat, State, Status};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};

use super::sidecar::Sidecar;
use super::{Cluster, LONG};

/// An event that arrived at the subscriber.
#[derive(Clone, Debug)]
pub struct Seen {
    /// The time of arrival.
    pub at: Instant,
    pub subject: String,
    /// The value of the message's `Metawatch-Summary` header.
    pub summary: String,
    /// The event's `description`, which is the long form of the summary.
    pub description: String,
    pub event: Event,
}

/// A subscriber with the messages that it has received, and optionally a watcher, which is killed on drop.
pub struct Watch {
    events: mpsc::Receiver<Seen>,
    heartbeats: mpsc::Receiver<Heartbeat>,
    seen: Vec<Seen>,
    watcher: Option<Sidecar>,
    _subscribers: JoinSet<()>,
}

/// The options of metawatch that a test can choose.
#[derive(Clone, Debug)]
pub struct Watching {
    /// The user that the watcher connects as.
    pub user: &'static str,
    /// Comma-separated server URLs, or empty for all servers of the cluster.
    pub servers: String,
    pub inbox_prefix: Option<&'static str>,
    pub interval: Duration,
    /// The address of the status page (`--listen`).
    pub listen: Option<SocketAddr>,
    /// More flags of `metawatch run`, separated by spaces.
    pub flags: &'static str,
}

impl Default for Watching {
    fn default() -> Self {
        Self {
            user: "admin",
            servers: String::new(),
            inbox_prefix: None,
            interval: Duration::from_secs(1),
            listen: None,
            flags: "",
        }
    }
}

impl Cluster {
    /// Starts a watcher without a state file, and a subscriber. Both retry until a server is reachable.
    pub async fn watch(&self, watching: Watching) -> io::Result<Watch> {
        let Watching { user, inbox_prefix, interval, listen, flags, .. } = watching;
        let mut arguments =
            format!("--state none --user {user} --password {user} --interval {interval:?} {flags}");
        arguments.extend(inbox_prefix.map(|prefix| format!(" --inbox-prefix {prefix}")));
        arguments.extend(listen.map(|address| format!(" --listen {address}")));
        let arguments: Vec<&str> = arguments.split_whitespace().collect();
        let (program, servers) = (Path::new(env!("CARGO_BIN_EXE_metawatch")), self.servers_of(&watching));
        let watch = self.observe(watching).await?;
        Ok(Watch {
            watcher: Some(Sidecar::start(self, program, "metawatch", &servers, &arguments)?),
            ..watch
        })
    }

    fn servers_of(&self, watching: &Watching) -> String {
        if watching.servers.is_empty() { self.urls() } else { watching.servers.clone() }
    }

    /// Starts only the subscriber, for tests that start their own watchers.
    pub async fn observe(&self, watching: Watching) -> io::Result<Watch> {
        let (events, subscribers, heartbeats) = self.subscribe(&watching).await?;
        Ok(Watch { events, heartbeats, seen: Vec::new(), watcher: None, _subscribers: subscribers })
    }

    /// Starts a subscriber with a connection to every server, so that it misses nothing while one of the
    /// connections is down.
    async fn subscribe(
        &self,
        watching: &Watching,
    ) -> io::Result<(mpsc::Receiver<Seen>, JoinSet<()>, mpsc::Receiver<Heartbeat>)> {
        let servers = self.servers_of(watching);
        // The users `app` and `monitor` are outside the system account, so subscribe as them to see what
        // their account receives.
        let user = if matches!(watching.user, "app" | "monitor") { watching.user } else { "admin" };
        let (events, event_receiver) = mpsc::channel(10_000);
        let (heartbeats, heartbeat_receiver) = mpsc::channel(10_000);
        let (received, mut subscribers) = (Arc::default(), JoinSet::new());
        for server in servers.split(',') {
            let client = async_nats::ConnectOptions::with_user_and_password(user.into(), user.into())
                .retry_on_initial_connect()
                .ignore_discovered_servers()
                .connect(server)
                .await
                .map_err(io::Error::other)?;
            let messages = client.subscribe("metawatch.>").await.map_err(io::Error::other)?;
            let ear = Subscription {
                received: Arc::clone(&received),
                events: events.clone(),
                heartbeats: heartbeats.clone(),
            };
            subscribers.spawn(async move {
                ear.receive(messages).await;
                drop(client);
            });
        }
        Ok((event_receiver, subscribers, heartbeat_receiver))
    }
}

/// One connection of the subscriber.
struct Subscription {
    /// The IDs of the messages that any connection has received, for deduplication.
    received: Arc<Mutex<BTreeSet<String>>>,
    events: mpsc::Sender<Seen>,
    heartbeats: mpsc::Sender<Heartbeat>,
}

impl Subscription {
    async fn receive(&self, mut messages: async_nats::Subscriber) {
        while let Some(message) = messages.next().await {
            if message.subject.as_str() == "metawatch.heartbeat" {
                let heartbeat: Heartbeat =
                    serde_json::from_slice(&message.payload).expect("a heartbeat is JSON");
                if self.is_first(format!("{} {}", heartbeat.speaker, heartbeat.timestamp)) {
                    self.heartbeats.try_send(heartbeat).ok();
                }
            } else if message.subject.starts_with("metawatch.alert.") {
                let seen = event(&message);
                if self.is_first(seen.event.id.clone()) {
                    self.events.try_send(seen).ok();
                }
            }
        }
    }

    fn is_first(&self, id: String) -> bool {
        self.received.lock().expect("nobody panics here").insert(id)
    }
}

fn event(message: &async_nats::Message) -> Seen {
    let headers = message.headers.clone().unwrap_or_default();
    let summary = headers.get("Metawatch-Summary").map(ToString::to_string).unwrap_or_default();
    let event: Event = serde_json::from_slice(&message.payload).expect("an alert event is JSON");
    // The schema is derived from the fields of `Event`, so this finds any published field that it lacks.
    let sent: serde_json::Value = serde_json::from_slice(&message.payload).expect("an alert event is JSON");
    assert_eq!(serde_json::json!(event), sent, "the event is not what its schema says");
    let description = event.description.clone().unwrap_or_default();
    Seen { at: Instant::now(), subject: message.subject.to_string(), summary, description, event }
}

impl Watch {
    /// Waits for a matching event. The events before it remain available from [`Self::seen`].
    pub async fn expect(&mut self, what: &str, is_expected: impl Fn(&Event) -> bool) -> Seen {
        let deadline = tokio::time::Instant::from_std(Instant::now() + LONG);
        loop {
            match tokio::time::timeout_at(deadline, self.events.recv()).await {
                Ok(Some(seen)) => {
                    self.seen.push(seen.clone());
                    if is_expected(&seen.event) {
                        return seen;
                    }
                }
                _ => {
                    let (story, last) = (self.story(), self.last_heartbeat());
                    panic!(
                        "no event fits «{what}» within {LONG:?}; the last heartbeat: {last:?}; seen:\n{story}"
                    )
                }
            }
        }
    }

    /// Waits for an offline-peer event (META_001) about the peer `name` in this state.
    pub async fn expect_peer(&mut self, name: &str, state: State) -> Seen {
        self.expect(&format!("{name} {}", state.as_str()), |event| {
            let about = event.peer.as_ref().and_then(|peer| peer.name.as_deref());
            event.check == "META_001" && about == Some(name) && event.state == state
        })
        .await
    }

    /// Waits for a heartbeat with this status, ignoring any that arrived before this call.
    pub async fn expect_status(&mut self, status: Status) -> Heartbeat {
        self.expect_heartbeat(status.as_str(), |heartbeat| heartbeat.status == status).await
    }

    /// Waits for a matching heartbeat, ignoring any that arrived before this call.
    pub async fn expect_heartbeat(
        &mut self,
        what: &str,
        is_expected: impl Fn(&Heartbeat) -> bool,
    ) -> Heartbeat {
        while self.heartbeats.try_recv().is_ok() {}
        let deadline = tokio::time::Instant::from_std(Instant::now() + LONG);
        let mut last = None;
        loop {
            match tokio::time::timeout_at(deadline, self.heartbeats.recv()).await {
                Ok(Some(heartbeat)) if is_expected(&heartbeat) => return heartbeat,
                Ok(Some(heartbeat)) => last = Some(heartbeat),
                _ => panic!("no heartbeat fits «{what}» within {LONG:?}; the last: {last:?}"),
            }
        }
    }

    /// Returns the latest heartbeat that no test has read yet.
    fn last_heartbeat(&mut self) -> Option<Heartbeat> {
        let mut last = None;
        while let Ok(heartbeat) = self.heartbeats.try_recv() {
            last = Some(heartbeat);
        }
        last
    }

    /// Returns all alert events so far.
    pub fn seen(&mut self) -> &[Seen] {
        while let Ok(seen) = self.events.try_recv() {
            self.seen.push(seen);
        }
        &self.seen
    }

    /// Returns the events so far, one line each.
    pub fn story(&mut self) -> String {
        let line = |seen: &Seen| format!("  {} {} {}\n", seen.event.timestamp, seen.subject, seen.summary);
        self.seen().iter().map(line).collect()
    }

    /// Stops the watcher gracefully, if there is one, and returns all the alert events received.
    pub async fn stop(mut self) -> Vec<Seen> {
        if let Some(mut watcher) = self.watcher.take() {
            watcher.signal("TERM").expect("a signal");
            let exit = spawn_blocking(move || (watcher.wait().expect("an exit"), watcher.log()));
            let (code, log) = exit.await.expect("no panic");
            assert_eq!(code, Some(0), "{log}");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
        self.seen().to_vec()
    }
}

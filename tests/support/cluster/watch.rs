//! An in-process watcher for a test cluster, and a subscriber that collects the published events and
//! heartbeats.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use metawatch::alert::{AlertRules, State};
use metawatch::event::heartbeat::Status;
use metawatch::event::{AlertEvent, Heartbeat, Monitor, PREFIX};
use metawatch::pipeline::Settings;
use metawatch::rules::Rules;
use metawatch::shell::config::{ConnectConfig, ConnectFlags, Env};
use metawatch::shell::daemon::{self, RunOptions};
use metawatch::shell::http::HttpOptions;
use metawatch::shell::publish::Mode;
use metawatch::shell::state_file::StateLocation;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};

use super::background::Background;
use super::{Cluster, LONG};

static SCHEMA: LazyLock<serde_json::Value> = LazyLock::new(|| AlertEvent::schema().to_value());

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
    pub event: AlertEvent,
}

/// A subscriber with the messages that it has received, and optionally an in-process watcher.
pub struct Watch {
    events: mpsc::Receiver<Seen>,
    heartbeats: mpsc::Receiver<Heartbeat>,
    seen: Vec<Seen>,
    daemon: Option<Daemon>,
    _subscribers: JoinSet<()>,
}

/// A watcher inside the test process. It has its own thread, so that a slow poll doesn't delay the test.
struct Daemon {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
    _thread: Background,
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
    /// The enabled checks and their thresholds.
    pub rules: Rules,
}

impl Default for Watching {
    fn default() -> Self {
        Self {
            user: "admin",
            servers: String::new(),
            inbox_prefix: None,
            interval: Duration::from_secs(1),
            listen: None,
            rules: Rules::default(),
        }
    }
}

/// Returns the settings of metawatch for this `interval`.
pub fn settings(interval: Duration) -> Settings {
    Settings {
        rules: Rules { interval, ..Rules::default() },
        life: AlertRules::default(),
        monitor: Monitor {
            name: "metawatch".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            instance: "test".to_owned(),
        },
        prefix: PREFIX.to_owned(),
    }
}

impl Cluster {
    /// Returns the configuration with which a client of this user connects.
    pub fn connection(&self, watching: &Watching) -> io::Result<ConnectConfig> {
        let servers = if watching.servers.is_empty() { self.urls() } else { watching.servers.clone() };
        let flags = ConnectFlags {
            server: Some(servers.into()),
            user: Some(watching.user.into()),
            password: Some(watching.user.into()),
            inbox_prefix: watching.inbox_prefix.map(str::to_owned),
            no_context: true,
            ..ConnectFlags::default()
        };
        let nothing: [(&str, &str); 0] = [];
        ConnectConfig::resolve(&flags, &Env::new(nothing)).map_err(io::Error::other)
    }

    /// Starts an in-process watcher and a subscriber. Both retry until a server is reachable.
    pub async fn watch(&self, watching: Watching) -> io::Result<Watch> {
        let config = self.connection(&watching)?;
        let (events, subscribers, heartbeats) = self.subscribe(&watching).await?;
        let (stop, stopped) = oneshot::channel::<()>();
        let interval = watching.interval;
        let options = RunOptions {
            settings: Settings { rules: Rules { interval, ..watching.rules.clone() }, ..settings(interval) },
            system: None,
            state: StateLocation::Nowhere,
            alerts: None,
            mode: Mode::Core,
            record: None,
            page: watching.listen.map(|listen| HttpOptions { listen, hosts: Vec::new() }),
            notify: None,
        };
        let thread = Background::start()?;
        let task = thread.spawn(async move {
            let shutdown = async {
                // If the `Watch` is dropped, skip the graceful shutdown: the watcher dies with its thread, as
                // in a crash.
                if stopped.await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            daemon::run(&config, options, shutdown).await.expect("metawatch runs until it is stopped");
        });
        Ok(Watch {
            events,
            heartbeats,
            seen: Vec::new(),
            daemon: Some(Daemon { stop, task, _thread: thread }),
            _subscribers: subscribers,
        })
    }

    /// Starts only the subscriber, for tests that run their watchers as separate processes.
    pub async fn observe(&self, watching: Watching) -> io::Result<Watch> {
        let (events, subscribers, heartbeats) = self.subscribe(&watching).await?;
        Ok(Watch { events, heartbeats, seen: Vec::new(), daemon: None, _subscribers: subscribers })
    }

    /// Starts a subscriber with a connection to every server, so that it misses nothing while one of the
    /// connections is down.
    async fn subscribe(
        &self,
        watching: &Watching,
    ) -> io::Result<(mpsc::Receiver<Seen>, JoinSet<()>, mpsc::Receiver<Heartbeat>)> {
        let servers = if watching.servers.is_empty() { self.urls() } else { watching.servers.clone() };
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
    let event: AlertEvent = serde_json::from_slice(&message.payload).expect("an alert event is JSON");
    // Check that the published JSON has no fields that are missing from the schema.
    let mut sent: serde_json::Value =
        serde_json::from_slice(&message.payload).expect("an alert event is JSON");
    let typed = serde_json::json!(event);
    // Some fields are in the schema but not in the public `AlertEvent`, where adding them would be a breaking
    // change. Leave them out of the comparison.
    let is_detail = |key: &String| typed.get(key).is_none() && SCHEMA["properties"].get(key).is_some();
    sent.as_object_mut().expect("an object").retain(|key, _| !is_detail(key));
    assert_eq!(typed, sent, "the event is not what its schema says");
    let document: serde_json::Value = serde_json::from_slice(&message.payload).unwrap_or_default();
    let description = document["description"].as_str().unwrap_or_default().to_owned();
    Seen { at: Instant::now(), subject: message.subject.to_string(), summary, description, event }
}

impl Watch {
    /// Waits for a matching event. The events before it remain available from [`Self::seen`].
    pub async fn expect(&mut self, what: &str, is_expected: impl Fn(&AlertEvent) -> bool) -> Seen {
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

    /// Stops the in-process watcher gracefully, if there is one, and returns all the alert events received.
    pub async fn stop(mut self) -> Vec<Seen> {
        if let Some(daemon) = self.daemon.take() {
            daemon.stop.send(()).ok();
            daemon.task.await.expect("metawatch ends in an orderly way");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
        self.seen().to_vec()
    }
}

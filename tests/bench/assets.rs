//! Helpers for the benchmarks that need a cluster with streams and watchers.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::sidecar::Sidecar;
use crate::cluster::{Cluster, LONG, Layout};
use crate::tools;

pub(crate) const VERSIONS: [&str; 2] = ["2.10.25", "2.15.4"];

/// Starts servers with room for a million messages and a short lame duck grace period.
pub(crate) async fn start(size: usize, version: &str) -> io::Result<Cluster> {
    let extra = "lame_duck_grace_period: 1s\n".to_owned();
    let layout = Layout { extra, roomy: true, advertised: true, ..Layout::cluster(size) };
    Cluster::start(layout.version(Some(version))).await
}

/// Returns a client that never fails over to another server.
pub(crate) async fn client_of(cluster: &Cluster, server: &str, user: &str) -> io::Result<Client> {
    let options =
        ConnectOptions::with_user_and_password(user.into(), user.into()).ignore_discovered_servers();
    let options = options.reconnect_delay_callback(|_| Duration::from_millis(100));
    options.connect(cluster.url(server)).await.map_err(io::Error::other)
}

/// Runs a command of metawatch, and returns its JSON.
pub(crate) async fn run_json(servers: &str, words: &str) -> io::Result<Value> {
    run_program_json(&tools::metawatch()?, servers, words).await
}

/// Runs a command with the given metawatch binary, and returns its JSON.
pub(crate) async fn run_program_json(program: &Path, servers: &str, words: &str) -> io::Result<Value> {
    let words =
        format!("{words} --server {servers} --user admin --password admin --no-context --format json");
    let mut command = tokio::process::Command::new(program);
    let output = command.args(words.split(' ')).env_clear().kill_on_drop(true).output().await?;
    serde_json::from_slice(&output.stdout).map_err(|_| io::Error::other(format!("{output:?}")))
}

/// Waits until `ok-to-stop` allows stopping the server.
pub(crate) async fn gate(cluster: &Cluster, server: &str) -> io::Result<()> {
    let result = run_json(&cluster.urls(), &format!("ok-to-stop {server} --wait 2m")).await?;
    let closed = || io::Error::other(format!("{} {}", result["summary"], result["blocking"][0]));
    if result["code"] == 0 { Ok(()) } else { Err(closed()) }
}

pub(crate) async fn until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> io::Result<T> {
    let begun = Instant::now();
    while begun.elapsed() < LONG {
        match found() {
            Some(found) => return Ok(found),
            None => sleep(Duration::from_millis(50)).await,
        }
    }
    Err(io::Error::other(format!("waited in vain for {what}")))
}

/// Starts a watcher for each server, and waits until each has saved its list of streams (the inventory). The
/// watcher of s1 starts first, so it becomes active.
pub(crate) async fn sidecars(cluster: &Cluster) -> io::Result<Vec<Sidecar>> {
    let mut sidecars = Vec::new();
    for name in cluster.names() {
        let flags = ["--interval", "2s"];
        sidecars.push(Sidecar::start(cluster, &tools::metawatch()?, &name, &cluster.url(&name), &flags)?);
        let copy = cluster.dir().join(format!("{name}.state.inventory"));
        until("an inventory", || copy.exists().then_some(())).await?;
    }
    Ok(sidecars)
}

/// Collects alert events through a subscription on every server, without duplicates.
pub(crate) struct Events {
    received: Arc<Mutex<Vec<(Instant, Value)>>>,
    _tasks: JoinSet<()>,
}

impl Events {
    /// Subscribes to META_001 events.
    pub(crate) async fn subscribe(cluster: &Cluster) -> io::Result<Self> {
        Self::subscribe_to(cluster, "metawatch.alert.META_001.>").await
    }

    pub(crate) async fn subscribe_to(cluster: &Cluster, subject: &'static str) -> io::Result<Self> {
        let (received, mut tasks) = (Arc::<Mutex<Vec<(Instant, Value)>>>::default(), JoinSet::new());
        for name in cluster.names() {
            let (client, received) = (client_of(cluster, &name, "admin").await?, received.clone());
            let mut messages = client.subscribe(subject).await.map_err(io::Error::other)?;
            tasks.spawn(async move {
                while let Some(message) = messages.next().await {
                    let event: Value = serde_json::from_slice(&message.payload).unwrap_or_default();
                    let mut received = received.lock().expect("nobody panics here");
                    if received.iter().all(|(_, known)| known["id"] != event["id"]) {
                        received.push((Instant::now(), event));
                    }
                }
            });
        }
        Ok(Self { received, _tasks: tasks })
    }

    pub(crate) fn since(&self, begun: Instant) -> Vec<(Instant, Value)> {
        self.received
            .lock()
            .expect("nobody panics here")
            .iter()
            .filter(|(at, _)| *at >= begun)
            .cloned()
            .collect()
    }

    /// Waits for an event about a server, and returns the seconds from `begun` to its arrival.
    pub(crate) async fn first(&self, server: &str, state: &str, begun: Instant) -> io::Result<f64> {
        let fits = |(_, event): &(Instant, Value)| event["peer"]["name"] == server && event["state"] == state;
        let (at, _) = until(state, || self.since(begun).into_iter().find(fits)).await?;
        Ok((at - begun).as_secs_f64())
    }
}

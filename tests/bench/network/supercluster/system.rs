//! A supercluster with one server on each host, a stream in each cluster, and one watcher.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::judge::{History, open_alerts};
use super::layout::{CLUSTERS, Layout};
use crate::network::client::{WAIT_LIMIT, connect, request, retry};
use crate::network::hosts::{Hosts, Rule, address};
use crate::tools;

/// The watcher's `--planned-grace` flag. `metawatch replay` needs it too, to reproduce the watcher's alerts.
pub(super) const PLANNED_GRACE: &str = "--planned-grace=5m";
/// The stream of each cluster, which has a replica on each of its servers.
const STREAMS: [&str; 3] = ["ORDERS", "CLICKS", "AUDIT"];
/// How long the watcher runs before the fault is injected, so that it has time to list the streams.
const WARM_UP: Duration = Duration::from_secs(10);
/// A trial ends when no alert has been open for this long, which gives a false alert time to appear.
const CALM_FOR: Duration = Duration::from_secs(15);

pub(super) struct System<'a> {
    pub(super) layout: &'a Layout,
    hosts: Hosts,
    program: &'a Path,
    directory: &'a Path,
    logs: &'a Path,
    servers: BTreeMap<usize, Child>,
    watcher: Option<Child>,
    subscribers: JoinSet<()>,
    events: Arc<Mutex<Vec<(Instant, Value)>>>,
    dropped: Vec<Rule>,
    steps: Vec<(Instant, String)>,
    began: Instant,
}

impl<'a> System<'a> {
    /// Starts the servers and creates the streams.
    pub(super) async fn start(
        layout: &'a Layout,
        settings: &str,
        program: &'a Path,
        directory: &'a Path,
        logs: &'a Path,
    ) -> io::Result<Self> {
        fs::create_dir_all(logs)?;
        let mut system = Self {
            layout,
            hosts: Hosts::start(layout.hosts().len()).await?,
            program,
            directory,
            logs,
            servers: BTreeMap::new(),
            watcher: None,
            subscribers: JoinSet::new(),
            events: Arc::default(),
            dropped: Vec::new(),
            steps: Vec::new(),
            began: Instant::now(),
        };
        for host in layout.hosts() {
            fs::write(directory.join(format!("{host}.conf")), configuration(layout, host) + settings)?;
            system.boot(host)?;
        }
        system.wait_for_all_peers().await?;
        let app = connect(1, "app", "APP_PASSWORD").await?;
        for (cluster, name) in STREAMS.into_iter().enumerate().take(layout.clusters()) {
            let (replicas, placement) =
                (layout.hosts_in(cluster).len(), json!({"cluster": CLUSTERS[cluster]}));
            let stream = json!({"name": name, "num_replicas": replicas, "placement": placement});
            let subject = format!("$JS.API.STREAM.CREATE.{name}");
            let create = async || request(&app, &subject, &stream).await?.get("config").map(drop);
            retry("a new stream", create).await?;
        }
        Ok(system)
    }

    fn spawn(&self, mut command: Command, name: &str) -> io::Result<Child> {
        let log = File::options().create(true).append(true).open(self.logs.join(format!("{name}.log")))?;
        tools::prepare(&mut command, self.directory);
        command.current_dir(self.directory).stderr(log).spawn()
    }

    fn boot(&mut self, host: usize) -> io::Result<()> {
        let mut command = self.hosts.command(host, self.program);
        command.arg(format!("--config={host}.conf"));
        let server = self.spawn(command, &self.layout.name(host))?;
        self.servers.insert(host, server);
        Ok(())
    }

    /// Waits until the meta leader reports every peer as current, and returns the leader's host.
    async fn wait_for_all_peers(&self) -> io::Result<usize> {
        let (admin, hosts) = (connect(1, "admin", "admin").await?, self.layout.hosts());
        let leader = async || {
            let reply = request(&admin, "$SYS.REQ.SERVER.PING.JSZ", &json!({"leader_only": true})).await?;
            let meta = &reply["data"]["meta_cluster"];
            let current = meta["replicas"].as_array()?.iter().filter(|peer| peer["current"] == true).count();
            let leader = hosts.iter().find(|host| meta["leader"] == self.layout.name(**host))?;
            (current + 1 == hosts.len()).then_some(*leader)
        };
        retry("a complete meta group", leader).await
    }

    /// Moves the meta leader to a cluster, and returns its host.
    pub(super) async fn elect_in(&self, cluster: usize) -> io::Result<usize> {
        let admin = connect(1, "admin", "admin").await?;
        let placement = json!({"placement": {"cluster": CLUSTERS[cluster]}});
        let elect = async || {
            let leader = self.wait_for_all_peers().await.ok()?;
            if self.layout.cluster_of(leader) == cluster {
                return Some(leader);
            }
            request(&admin, "$JS.API.META.LEADER.STEPDOWN", &placement).await;
            None
        };
        retry("a leader in the chosen cluster", elect).await
    }

    /// Returns the hosts whose outbound gateway connection leads to `target`.
    pub(super) async fn senders_through(&self, target: usize) -> io::Result<Vec<usize>> {
        let (admin, cluster) = (connect(1, "admin", "admin").await?, self.layout.cluster_of(target));
        let mut senders = Vec::new();
        for host in self.layout.hosts_except(&self.layout.hosts_in(cluster)) {
            let filter = json!({"server_name": self.layout.name(host)});
            let remote = async || {
                let reply = request(&admin, "$SYS.REQ.SERVER.PING.GATEWAYZ", &filter).await?;
                reply["data"]["outbound_gateways"][CLUSTERS[cluster]]["connection"].get("ip").cloned()
            };
            if retry("a gateway connection", remote).await? == address(target) {
                senders.push(host);
            }
        }
        Ok(senders)
    }

    /// Starts the watcher on a host, and lets it warm up. Alert times are measured from the moment that this
    /// returns.
    pub(super) async fn watch_from(&mut self, host: usize, delay: Duration) -> io::Result<()> {
        // Also subscribe on a second host, to receive the alerts that are published while the watcher's
        // server restarts.
        for host in [host, host % self.hosts.count() + 1] {
            let (admin, events) = (connect(host, "admin", "admin").await?, self.events.clone());
            let mut alerts = admin.subscribe("metawatch.alert.>").await.map_err(io::Error::other)?;
            self.subscribers.spawn(async move {
                while let Some(alert) = alerts.next().await {
                    let event: Value = serde_json::from_slice(&alert.payload).unwrap_or_default();
                    let mut events = events.lock().unwrap_or_else(PoisonError::into_inner);
                    if events.iter().all(|(_, known)| known["id"] != event["id"]) {
                        events.push((Instant::now(), event));
                    }
                }
            });
        }
        let admin = connect(host, "admin", "admin").await?;
        let mut heartbeats = admin.subscribe("metawatch.heartbeat").await.map_err(io::Error::other)?;
        // Truncate the file, or the watcher would append to the recording of an earlier run.
        File::create(self.recording())?;
        let mut command = self.hosts.command(host, tools::metawatch()?);
        command.args(["run", PLANNED_GRACE, "--system=prod", "--state=watcher.state", "--record"]);
        command.arg(self.recording());
        command.args(["--user=metawatch", "--password=METAWATCH_PASSWORD", "--inbox-prefix=_METAWATCH"]);
        self.watcher = Some(self.spawn(command, "watcher")?);
        timeout(WAIT_LIMIT, heartbeats.next()).await?;
        sleep(WARM_UP + delay).await;
        let leader = self.layout.name(self.wait_for_all_peers().await?);
        self.began = Instant::now();
        self.note(&format!("{leader} leads, and the watcher is on"), &[host]);
        Ok(())
    }

    fn recording(&self) -> PathBuf {
        self.logs.join("recording.ndjson")
    }

    pub(super) fn note(&mut self, step: &str, hosts: &[usize]) {
        self.steps.push((Instant::now(), format!("{step} {}", self.layout.names(hosts).join(", "))));
    }

    /// Drops all packets between two sets of hosts.
    pub(super) async fn partition(&mut self, one: &[usize], other: &[usize]) -> io::Result<()> {
        self.note(&format!("partition {} from", self.layout.names(one).join(", ")), other);
        for &from in one {
            self.dropped.extend(other.iter().flat_map(|&to| [Rule::all(from, to), Rule::all(to, from)]));
        }
        self.hosts.drop_packets(&self.dropped).await
    }

    /// Kills the servers on these hosts. The OS closes their connections, which the other servers notice
    /// unless the hosts are partitioned.
    pub(super) fn kill(&mut self, hosts: &[usize]) {
        self.note("kill", hosts);
        self.servers.retain(|host, _| !hosts.contains(host));
    }

    /// Simulates a power failure, in which the hosts stop without closing their connections.
    pub(super) async fn power_off(&mut self, hosts: &[usize]) -> io::Result<()> {
        self.partition(hosts, &self.layout.hosts_except(hosts)).await?;
        self.kill(hosts);
        Ok(())
    }

    /// Repairs the network and starts the servers again, except for the hosts that stay powered off.
    pub(super) async fn repair_except(&mut self, off: &[usize]) -> io::Result<()> {
        let hosts = self.layout.hosts_except(off);
        self.note("repair", &hosts);
        self.dropped.clear();
        for &from in off {
            self.dropped.extend(hosts.iter().flat_map(|&to| [Rule::all(from, to), Rule::all(to, from)]));
        }
        self.hosts.drop_packets(&self.dropped).await?;
        for host in hosts {
            if !self.servers.contains_key(&host) {
                self.boot(host)?;
            }
        }
        Ok(())
    }

    /// Restarts a server through lame duck mode, and waits until it has caught up.
    pub(super) async fn restart(&mut self, host: usize) -> io::Result<()> {
        self.note("restart", &[host]);
        let mut server = self.servers.remove(&host).ok_or_else(|| io::Error::other("the server is down"))?;
        let id = server.id().ok_or_else(|| io::Error::other("the server has exited"))?;
        Command::new("sh").args(["-c", &format!("kill -USR2 {id}")]).status().await?;
        timeout(WAIT_LIMIT, server.wait()).await??;
        // Keep the server down long enough for the watcher to notice.
        sleep(Duration::from_secs(3)).await;
        self.boot(host)?;
        self.wait_for_all_peers().await?;
        // Before the next restart, wait until the watcher has seen this server return, as `ok-to-stop` would.
        let is_resolved = async || {
            let events = self.events();
            let last = events.iter().rfind(|(_, event)| event["peer"]["name"] == self.layout.name(host));
            last.is_none_or(|(_, event)| event["state"] == "resolved").then_some(())
        };
        retry("the alert about a restart to resolve", is_resolved).await?;
        sleep(Duration::from_secs(2)).await;
        Ok(())
    }

    fn events(&self) -> Vec<(Instant, Value)> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Ends the fault, waits for the alerts to resolve, and returns everything that happened.
    pub(super) async fn recover(mut self) -> io::Result<History> {
        let repaired = Instant::now();
        self.repair_except(&[]).await?;
        let mut troubled = Instant::now();
        while troubled.elapsed() < CALM_FOR && repaired.elapsed() < WAIT_LIMIT {
            sleep(Duration::from_secs(1)).await;
            if !open_alerts(&self.events()).is_empty() {
                troubled = Instant::now();
            }
        }
        if self.watcher.as_mut().map(Child::try_wait).transpose()?.flatten().is_some() {
            return Err(io::Error::other("the watcher has exited"));
        }
        let (events, recording) = (self.events(), self.recording());
        let lines: Vec<String> = events.iter().map(|(_, event)| event.to_string()).collect();
        fs::write(self.logs.join("events.ndjson"), lines.join("\n"))?;
        Ok(History { began: self.began, repaired, steps: self.steps, events, recording })
    }
}

fn configuration(layout: &Layout, host: usize) -> String {
    let urls = |cluster, port: u16| {
        let url = |host| format!("nats://{}:{port}", address(host));
        layout.hosts_in(cluster).into_iter().map(url).collect::<Vec<_>>().join(", ")
    };
    let remote =
        |cluster: usize| format!("{{ name: {}, urls: [{}] }}", CLUSTERS[cluster], urls(cluster, 7222));
    let gateways = (0..layout.clusters()).map(remote).collect::<Vec<_>>().join(", ");
    let (name, own, cluster) = (layout.name(host), address(host), layout.cluster_of(host));
    let (routes, cluster) = (urls(cluster, 6222), CLUSTERS[cluster]);
    format!(
        "server_name: {name}
         lame_duck_grace_period: 2s
         lame_duck_duration: 30s
         jetstream {{ store_dir: {name}, max_mem: 64MB, max_file: 256MB }}
         cluster {{ name: {cluster}, listen: \"{own}:6222\", routes: [{routes}] }}
         gateway {{ name: {cluster}, listen: \"{own}:7222\", gateways: [{gateways}] }}
         {}",
        crate::network::site::accounts()
    )
}

//! Real Alertmanagers with the shipped configuration, and the receiver that they page.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::LONG;
use crate::cluster::process::free_port;
use crate::tools::{Tool, on_path};

pub(crate) const CONFIGURATION: &str = include_str!("../../examples/deploy/alertmanager.yml");
const SHIPPED_RECEIVER: &str = "127.0.0.1:5001";

/// Returns the path of Alertmanager, which Debian installs under a longer name.
pub(crate) fn program() -> io::Result<PathBuf> {
    let program = on_path("prometheus-alertmanager").or_else(|| on_path("alertmanager"));
    program.ok_or_else(|| io::Error::other("there is no Alertmanager on PATH"))
}

/// An alert that reached the receiver.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    pub(crate) at: Instant,
    pub(crate) is_firing: bool,
    /// The key of the alert's Alertmanager group, which a pager shows as one incident.
    pub(crate) group: String,
    pub(crate) is_group_firing: bool,
    pub(crate) labels: Value,
    pub(crate) summary: String,
}

struct Alertmanager {
    address: String,
    command: Command,
    process: Child,
}

impl Alertmanager {
    async fn start(address: String, mut command: Command) -> io::Result<Self> {
        let process = command.spawn()?;
        let listens = async {
            while TcpStream::connect(&address).await.is_err() {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(LONG, listens).await?;
        Ok(Self { address, command, process })
    }
}

/// Running Alertmanagers, and a mock receiver that records their notifications. All of them stop on drop.
pub(crate) struct Pager {
    /// `host:port` of each Alertmanager.
    pub(crate) addresses: Vec<String>,
    pages: watch::Receiver<Vec<Page>>,
    /// Ordered by start time, oldest first.
    alertmanagers: Vec<Alertmanager>,
    _receiver: JoinSet<()>,
}

impl Pager {
    /// Starts one Alertmanager and the receiver, with their files in this directory.
    pub(crate) async fn start(dir: &Path) -> io::Result<Self> {
        Self::start_cluster(dir, 1, CONFIGURATION).await
    }

    /// Starts a cluster of Alertmanagers and the receiver. The instances only notify once their gossip has
    /// settled.
    pub(crate) async fn start_cluster(dir: &Path, instances: usize, configuration: &str) -> io::Result<Self> {
        let program = program()?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let file = dir.join("alertmanager.yml");
        std::fs::write(&file, configuration.replace(SHIPPED_RECEIVER, &listener.local_addr()?.to_string()))?;
        let free_address = || free_port().map(|port| format!("127.0.0.1:{port}"));
        let gossip_address = |_| if instances > 1 { free_address() } else { Ok(String::new()) };
        let gossips = (0..instances).map(gossip_address).collect::<io::Result<Vec<String>>>()?;
        let (mut addresses, mut alertmanagers) = (Vec::new(), Vec::new());
        for (instance, gossip) in gossips.iter().enumerate() {
            let address = free_address()?;
            let arguments = ["--web.listen-address", &address, &format!("--cluster.listen-address={gossip}")];
            let mut command = Tool::new("Alertmanager", &program, &arguments).command(dir);
            command.arg("--storage.path").arg(dir.join(format!("alertmanager-{instance}")));
            let peers = gossips.iter().filter(|peer| *peer != gossip);
            command.arg("--config.file").arg(&file).args(peers.map(|peer| format!("--cluster.peer={peer}")));
            alertmanagers.push(Alertmanager::start(address.clone(), command).await?);
            addresses.push(address);
        }
        let ((sender, pages), mut receiver) = (watch::channel(Vec::new()), JoinSet::new());
        receiver.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let new = receive(stream).await.unwrap_or_default();
                sender.send_modify(|pages| pages.extend(new));
            }
        });
        Ok(Self { addresses, pages, alertmanagers, _receiver: receiver })
    }

    /// Stops the Alertmanager that has run longest with SIGTERM, and starts it again with its files.
    pub(crate) async fn restart_oldest(&mut self) -> io::Result<()> {
        let Alertmanager { address, command, mut process } = self.alertmanagers.remove(0);
        let id = process.id().ok_or_else(|| io::Error::other("an Alertmanager has ended"))?;
        Command::new("kill").arg(id.to_string()).status().await?;
        timeout(LONG, process.wait()).await??;
        self.alertmanagers.push(Alertmanager::start(address, command).await?);
        Ok(())
    }

    /// Returns all pages so far.
    pub(crate) fn pages(&self) -> Vec<Page> {
        self.notifications().into_iter().filter(|page| page.is_firing).collect()
    }

    pub(crate) fn notifications(&self) -> Vec<Page> {
        self.pages.borrow().clone()
    }

    /// Waits for a page about this peer. Returns how long after `since` it came.
    pub(crate) async fn paged(&mut self, peer: &str, since: Instant) -> io::Result<Duration> {
        self.paged_with("peer", peer, since).await
    }

    /// Waits for a page with this label value. Returns how long after `since` it came.
    pub(crate) async fn paged_with(
        &mut self,
        label: &str,
        value: &str,
        since: Instant,
    ) -> io::Result<Duration> {
        let fits = |page: &Page| page.is_firing && page.at >= since && page.labels[label] == value;
        timeout(LONG, self.pages.wait_for(|pages| pages.iter().any(fits))).await.ok();
        let page = self.pages().into_iter().find(fits);
        page.map(|page| page.at - since)
            .ok_or_else(|| io::Error::other(format!("no page for {value} in {LONG:?}")))
    }
}

async fn receive(stream: TcpStream) -> io::Result<Vec<Page>> {
    let (mut stream, mut length, mut line) = (BufReader::new(stream), 0, String::new());
    while stream.read_line(&mut line).await? > 2 {
        if let Some(value) = line.strip_prefix("Content-Length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
        line.clear();
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").await?;
    let body: Value = serde_json::from_slice(&body)?;
    let alerts = body["alerts"].as_array().into_iter().flatten();
    Ok(alerts
        .map(|alert| Page {
            at: Instant::now(),
            is_firing: alert["status"] == "firing",
            group: body["groupKey"].as_str().unwrap_or_default().to_owned(),
            is_group_firing: body["status"] == "firing",
            labels: alert["labels"].clone(),
            summary: alert["annotations"]["summary"].as_str().unwrap_or_default().to_owned(),
        })
        .collect())
}

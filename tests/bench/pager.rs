//! A real Alertmanager with the shipped configuration, and the receiver that it pages.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use metawatch::shell::demo::process::free_port;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Child;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::LONG;
use crate::tools::{Tool, on_path};

const CONFIGURATION: &str = include_str!("../../examples/deploy/alertmanager.yml");
const SHIPPED_RECEIVER: &str = "127.0.0.1:5001";

/// A firing alert that reached the receiver.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    pub(crate) at: Instant,
    pub(crate) labels: Value,
    pub(crate) summary: String,
}

/// Both end when this value is dropped.
pub(crate) struct Pager {
    /// `host:port` of the Alertmanager.
    pub(crate) address: String,
    pages: watch::Receiver<Vec<Page>>,
    _alertmanager: Child,
    _receiver: JoinSet<()>,
}

impl Pager {
    /// Starts both, with their files in this folder.
    pub(crate) async fn start(folder: &Path) -> io::Result<Self> {
        let program = on_path("prometheus-alertmanager").or_else(|| on_path("alertmanager"));
        let program = program.ok_or_else(|| io::Error::other("there is no Alertmanager on PATH"))?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let file = folder.join("alertmanager.yml");
        std::fs::write(&file, CONFIGURATION.replace(SHIPPED_RECEIVER, &listener.local_addr()?.to_string()))?;
        let address = format!("127.0.0.1:{}", free_port()?);
        let arguments = ["--web.listen-address", &address, "--cluster.listen-address="];
        let mut command = Tool::new("Alertmanager", &program, &arguments).command(folder);
        let alertmanager =
            command.arg("--config.file").arg(file).arg("--storage.path").arg(folder).spawn()?;
        let ((sender, pages), mut receiver) = (watch::channel(Vec::new()), JoinSet::new());
        receiver.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let new = receive(stream).await.unwrap_or_default();
                sender.send_modify(|pages| pages.extend(new));
            }
        });
        let listens = async {
            while TcpStream::connect(&address).await.is_err() {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(LONG, listens).await?;
        Ok(Self { address, pages, _alertmanager: alertmanager, _receiver: receiver })
    }

    /// Returns all pages so far.
    pub(crate) fn pages(&self) -> Vec<Page> {
        self.pages.borrow().clone()
    }

    /// Waits for a page about this peer. Returns how long after `since` it came.
    pub(crate) async fn paged(&mut self, peer: &str, since: Instant) -> io::Result<Duration> {
        self.paged_with("peer", peer, since).await
    }

    /// Does the same for a page with this label.
    pub(crate) async fn paged_with(
        &mut self,
        label: &str,
        value: &str,
        since: Instant,
    ) -> io::Result<Duration> {
        let fits = |page: &Page| page.at >= since && page.labels[label] == value;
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
    let firing = body["alerts"].as_array().into_iter().flatten().filter(|alert| alert["status"] == "firing");
    Ok(firing
        .map(|alert| Page {
            at: Instant::now(),
            labels: alert["labels"].clone(),
            summary: alert["annotations"]["summary"].as_str().unwrap_or_default().to_owned(),
        })
        .collect())
}

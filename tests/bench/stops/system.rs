//! Five servers, a watcher and an application whose streams are replaced as they break.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use async_nats::ConnectOptions;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::sleep;

use super::health::Snapshot;
use super::workload::{Kind, Stream};
use super::{Finding, Tally};
use crate::cluster::Cluster;
use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::support::Random;
use crate::{assets, tools};

/// The number of streams. With many more, `ok-to-stop` would refuse half of the stops because of one stream
/// or another, which would hide its mistakes about the remaining streams.
const STREAMS: usize = 7;
pub(super) const REPLICAS: [usize; 8] = [1, 2, 2, 3, 3, 3, 3, 5];
/// The time within which a working stream or consumer serves a request, unless the machine is overloaded.
pub(super) const WINDOW: Duration = Duration::from_millis(1_500);
/// How long a stream may take to become healthy once all servers are running. After that, it is replaced.
const RECOVERY: Duration = Duration::from_secs(20);

pub(super) struct System<'a> {
    pub(super) cluster: Cluster,
    pub(super) app: Application,
    pub(super) admin: Application,
    pub(super) streams: Vec<Stream>,
    pub(super) random: &'a mut Random,
    pub(super) tally: &'a mut Tally,
    /// The `ok-to-stop` result that allowed the last stop, and the servers' replies at that time.
    pub(super) evidence: serde_json::Value,
    created: usize,
    _watcher: Sidecar,
}

pub(super) async fn connect(cluster: &Cluster, user: &str) -> io::Result<Application> {
    let options = ConnectOptions::with_user_and_password(user.into(), user.into());
    let options = options.reconnect_delay_callback(|_| Duration::from_millis(20));
    let servers: Vec<String> = cluster.names().iter().map(|name| cluster.url(name)).collect();
    options.connect(servers).await.map(Application).map_err(io::Error::other)
}

impl<'a> System<'a> {
    pub(super) async fn start(random: &'a mut Random, tally: &'a mut Tally) -> io::Result<Self> {
        let cluster = assets::start(5, &tally.version).await?;
        // Enable only META_001, because this many crashes would raise a crash loop alert, which blocks
        // `ok-to-stop`.
        let flags = ["--interval", "2s", "--checks", "META_001"];
        let _watcher = Sidecar::start(&cluster, &tools::metawatch()?, "watcher", &cluster.urls(), &flags)?;
        let (app, admin) = (connect(&cluster, "app").await?, connect(&cluster, "admin").await?);
        let (streams, evidence) = (Vec::new(), json!({}));
        Ok(Self { cluster, app, admin, streams, random, tally, evidence, created: 0, _watcher })
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        choices.get(self.random.below(choices.len())).cloned()
    }

    pub(super) fn running(&mut self) -> Vec<String> {
        self.cluster.names().into_iter().filter(|name| self.cluster.runs(name)).collect()
    }

    pub(super) async fn snapshot(&mut self) -> Snapshot {
        let running = self.running().len();
        let first = Snapshot::take(&self.admin.0, running).await;
        if first.servers() == running { first } else { Snapshot::take(&self.admin.0, running).await }
    }

    pub(super) fn boot_all(&mut self) -> io::Result<()> {
        for name in self.cluster.names() {
            if !self.cluster.runs(&name) {
                self.cluster.boot(&name)?;
            }
        }
        Ok(())
    }

    pub(super) fn note(&mut self, finding: Finding, text: &str) {
        self.tally.note(finding, text, &self.evidence, &self.cluster);
    }

    /// Returns the streams and durable consumers that don't serve any request within `window`.
    pub(super) async fn unavailable(&self, window: Duration) -> BTreeSet<String> {
        let begun = Instant::now();
        let failing = || {
            let of = |stream: &Stream| {
                let worked = &stream.ack_log.entries().worked;
                let fails = |asset: &&String| worked.get(*asset).is_none_or(|at| *at < begun);
                stream.assets().filter(fails).cloned().collect::<Vec<_>>()
            };
            self.streams.iter().flat_map(of).collect::<BTreeSet<_>>()
        };
        join_all(self.streams.iter().map(|stream| stream.probe(&self.app, window))).await;
        while begun.elapsed() < window && !failing().is_empty() {
            sleep(Duration::from_millis(50)).await;
        }
        failing()
    }

    /// Checks all streams for lost messages. A loss is blamed on `ok-to-stop`, unless the injected fault
    /// destroyed every replica, or no server with a replica was stopped since the previous check.
    pub(super) async fn audit(&mut self) {
        let audits = self.streams.iter().map(|stream| stream.ack_log.audit(&self.app, &stream.name));
        let losses = join_all(audits).await;
        for (index, lost) in losses.into_iter().enumerate() {
            if let Some(lost) = lost {
                self.charge(index, lost, "lost");
            }
        }
    }

    fn charge(&mut self, index: usize, lost: usize, how: &str) {
        let stream = &mut self.streams[index];
        let finding = if stream.exposed && !stream.destroyed { Finding::Lost } else { Finding::LostByFault };
        stream.exposed &= lost > 0 || stream.broken;
        if lost > 0 && !stream.given_up {
            stream.broken = true;
            let text = format!("{} {how} {lost} acknowledged messages", stream.label());
            *self.tally.messages.entry(finding).or_default() += lost;
            self.note(finding, &text);
        }
    }

    /// Starts every server, replaces the streams that do not recover, and waits until everything is healthy.
    pub(super) async fn settle(&mut self) -> io::Result<()> {
        for _ in 0..4 {
            self.boot_all()?;
            self.cluster.wait_until_healthy().await?;
            let unhealthy = self.unhealthy().await;
            self.audit().await;
            if !unhealthy.is_empty() {
                let evidence = json!({"servers": self.snapshot().await, "last_stop": self.evidence});
                self.tally.note(Finding::Replaced, &format!("{unhealthy:?}"), &evidence, &self.cluster);
                self.compare_impact().await?;
            }
            for index in (0..self.streams.len()).rev() {
                let stream = &self.streams[index];
                if stream.broken || stream.destroyed || unhealthy.contains_key(&stream.name) {
                    self.delete(index).await?;
                }
            }
            if unhealthy.is_empty() && self.streams.len() >= STREAMS {
                return Ok(());
            }
            while self.streams.len() < STREAMS {
                self.add().await?;
            }
        }
        Err(io::Error::other("the streams do not become healthy"))
    }

    /// Returns the streams that don't become healthy and usable within `RECOVERY`, each with the reason.
    async fn unhealthy(&mut self) -> BTreeMap<String, String> {
        let intact = self.streams.iter().filter(|stream| !stream.broken);
        let mut unhealthy: BTreeMap<_, _> =
            intact.map(|stream| (stream.name.clone(), String::new())).collect();
        let begun = Instant::now();
        while !unhealthy.is_empty() && begun.elapsed() < RECOVERY {
            let (failing, snapshot) = (self.unavailable(WINDOW).await, self.snapshot().await);
            for stream in &self.streams {
                let fails = stream.assets().find(|asset| failing.contains(*asset));
                match snapshot.problem(stream).or_else(|| fails.map(|asset| format!("{asset} does not work")))
                {
                    Some(why) => drop(unhealthy.entry(stream.name.clone()).and_modify(|known| *known = why)),
                    None => drop(unhealthy.remove(&stream.name)),
                }
            }
        }
        unhealthy
    }

    /// Checks a stream for lost messages before it is discarded. If it stays unreadable, all its messages
    /// count as lost.
    async fn last_audit(&mut self, index: usize) {
        let Stream { name, ack_log, .. } = &self.streams[index];
        let (begun, mut lost) = (Instant::now(), ack_log.audit(&self.app, name).await);
        while lost.is_none() && begun.elapsed() < RECOVERY / 2 {
            sleep(Duration::from_millis(500)).await;
            lost = ack_log.audit(&self.app, name).await;
        }
        match lost {
            Some(lost) => self.charge(index, lost, "lost"),
            None => self.charge(index, ack_log.owed().len(), "no longer serves"),
        }
    }

    /// Abandons a cluster that does not recover, after counting its lost messages.
    pub(super) async fn abandon(mut self, error: &io::Error) {
        self.note(Finding::Abandoned, error.to_string().lines().next().unwrap_or_default());
        for index in 0..self.streams.len() {
            self.last_audit(index).await;
        }
    }

    pub(super) async fn delete(&mut self, index: usize) -> io::Result<()> {
        self.last_audit(index).await;
        let name = self.streams.remove(index).name;
        let subject = format!("$JS.API.STREAM.DELETE.{name}");
        for _ in 0..10 {
            // Ignore the result, because the servers send no reply when they delete a stream that has no
            // leader.
            self.app.request(&subject, String::new(), Duration::from_secs(1)).await.ok();
            if self.snapshot().await.holders(&name).is_empty() {
                return Ok(());
            }
            sleep(Duration::from_millis(500)).await;
        }
        Err(io::Error::other(format!("the servers keep {name} after it was deleted")))
    }

    /// Adds a random stream. A mirror or sourcing stream also gets an origin stream.
    pub(super) async fn add(&mut self) -> io::Result<()> {
        let kind = Kind::ALL[self.random.below(Kind::ALL.len())];
        let origin = match kind {
            Kind::Mirror if self.random.one_in(2) => self.create(Kind::Limits, "").await?,
            Kind::Source => self.create(Kind::Limits, "").await?,
            Kind::Purged => {
                let origin = self.create(kind, "").await?;
                return self.create(Kind::Mirror, &origin).await.map(drop);
            }
            Kind::Mirror => self.create(Kind::Expiring, "").await?,
            Kind::Limits | Kind::Large | Kind::Archive | Kind::Expiring => String::new(),
            Kind::Queue | Kind::Interest | Kind::Kv => String::new(),
        };
        self.create(kind, &origin).await.map(drop)
    }

    async fn create(&mut self, kind: Kind, origin: &str) -> io::Result<String> {
        self.created += 1;
        let name = format!("{kind:?}{}", self.created).to_uppercase();
        let (in_memory, replicas) = (self.random.one_in(2), REPLICAS[self.random.below(REPLICAS.len())]);
        // A replicated interest stream with memory storage would rightly block every stop.
        let needs_files = kind == Kind::Archive || (kind == Kind::Interest && replicas > 1);
        let mut stream = Stream::new(name.clone(), kind, in_memory && !needs_files, replicas, origin);
        stream.start(&self.app).await?;
        self.streams.push(stream);
        Ok(name)
    }
}

//! The workloads that are applied to a healthy cluster: ordinary operation, or a stress that takes no server
//! offline.

use std::io;
use std::os::unix::fs::symlink;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::cluster::disk::Disk;
use crate::cluster::{Cluster, Layout, Mode};
use crate::observer::{AWAY, Away};

/// The number of busy-looping processes that `Stress::Load` starts.
const BUSY: usize = 16;
/// The longest pause of a server and the longest hang of a disk, in milliseconds.
const PAUSE_MAX: u64 = 2_900;
/// The longest time for which a route flap blocks new route connections, in milliseconds. Servers try to
/// reconnect after a second.
const FLAP_MAX: u64 = 500;
/// How long new servers need to close their duplicate routes.
const SETTLED: Duration = Duration::from_secs(10);
/// The timeout of a meta leader step-down request. Failures are ignored, because the benchmark requests
/// step-downs regularly.
const WAIT_LIMIT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stress {
    /// Ordinary operation only: restarts, crashes with an immediate restart, elections and new streams.
    None,
    /// Servers are frozen for up to 2.9 s: sometimes one, sometimes two at once, sometimes one while the
    /// leader changes.
    Pauses,
    /// All routes of a server are reset, and rejected for up to 0.5 s.
    Flaps,
    /// 16 busy-looping processes compete with the servers for CPU, during elections and stream creation.
    Load,
    /// All routes are delayed by 150 to 300 ms in each direction.
    Wan,
    /// The file system of a server hangs for up to 2.9 s while streams are created and deleted.
    Disk,
}

impl Stress {
    /// Returns the stress with this name on the command line.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let all = [Self::None, Self::Pauses, Self::Flaps, Self::Load, Self::Wan, Self::Disk];
        all.into_iter().find(|stress| stress.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Pauses => "pauses",
            Self::Flaps => "flaps",
            Self::Load => "load",
            Self::Wan => "wan",
            Self::Disk => "disk",
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::None => "churn",
            Self::Pauses => "pauses of up to 2.9 s",
            Self::Flaps => "route flaps",
            Self::Load => "16 busy processes",
            Self::Wan => "routes of 150 to 300 ms each way",
            Self::Disk => "file systems that hang for up to 2.9 s",
        }
    }
}

/// Pseudo-random durations, which are the same in every run with the same seed.
struct RandomDurations(u64);

impl RandomDurations {
    /// Returns a duration between two limits, which are in milliseconds.
    fn between(&mut self, least: u64, most: u64) -> Duration {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        Duration::from_millis(least + (self.0 >> 33) % (most - least))
    }
}

/// A cluster under stress.
pub(crate) struct Scene {
    stress: Stress,
    durations: RandomDurations,
    round: usize,
    counts: Counts,
    /// Which servers were down, and when.
    pub(crate) away: Vec<Away>,
    app: async_nats::Client,
    /// The start and end of the range of `n` for which a stream `C<n>` currently exists.
    streams: (usize, usize),
    pub(crate) cluster: Cluster,
    busy: Busy,
    // Declared after the cluster, so that the servers stop before their disks are unmounted.
    disks: Vec<(String, Option<Disk>)>,
    _dir: TempDir,
}

#[derive(Debug, Default)]
struct Counts {
    stops: usize,
    crashes: usize,
    elections: usize,
    streams: usize,
    pauses: usize,
}

impl Scene {
    /// Starts the cluster; `None` if this user lacks the permissions that the stress needs.
    pub(crate) async fn start(stress: Stress, seed: u64) -> io::Result<Option<Self>> {
        let dir = tempfile::Builder::new().prefix("metawatch-disks-").tempdir()?;
        let mut disks = Vec::new();
        let cluster = match stress {
            Stress::Disk => {
                let mut cluster = Cluster::prepare(Layout::cluster(3)).await?;
                for name in cluster.names() {
                    let place = dir.path().join(&name);
                    std::fs::create_dir(&place)?;
                    let Some(disk) = Disk::new(&place) else { return Ok(None) };
                    let home = cluster.dir().join(&name);
                    std::fs::create_dir_all(&home)?;
                    symlink(disk.dir(), home.join("js"))?;
                    disks.push((name, Some(disk)));
                }
                for name in cluster.names() {
                    cluster.boot(&name)?;
                }
                cluster.wait_until_healthy().await?;
                cluster
            }
            Stress::Wan | Stress::Flaps => Cluster::start(Layout::cluster(3).proxied()).await?,
            Stress::None | Stress::Pauses | Stress::Load => Cluster::start(Layout::cluster(3)).await?,
        };
        let app = cluster.client("app").await?;
        Ok(Some(Self {
            stress,
            durations: RandomDurations(seed),
            round: 0,
            counts: Counts::default(),
            away: Vec::new(),
            app,
            streams: (0, 0),
            cluster,
            busy: Busy::default(),
            disks,
            _dir: dir,
        }))
    }

    pub(crate) async fn version(&self) -> io::Result<String> {
        let replies = self.cluster.jsz().await?;
        let version = replies.first().and_then(|reply| reply["server"]["ver"].as_str());
        Ok(version.unwrap_or("?").to_owned())
    }

    /// Starts the CPU load or the route latency, if the stress has any. Call it only after the routes are
    /// established, because servers close new routes as duplicates if they are slow (seen on 2.12.8).
    pub(crate) async fn begin(&mut self) -> io::Result<()> {
        match self.stress {
            Stress::Load => self.busy = Busy::start(BUSY)?,
            Stress::Wan => {
                tokio::time::sleep(SETTLED).await;
                self.cluster.names().iter().for_each(|name| self.cluster.routes(name, Mode::Slow));
            }
            Stress::None | Stress::Pauses | Stress::Flaps | Stress::Disk => {}
        }
        Ok(())
    }

    /// Applies the stress once, for example as one pause or one route flap. This takes a few seconds.
    pub(crate) async fn round(&mut self) -> io::Result<()> {
        self.round += 1;
        match self.stress {
            Stress::None => self.live().await?,
            Stress::Pauses => self.pause().await?,
            Stress::Flaps => self.flap().await,
            Stress::Disk => self.hang().await?,
            Stress::Load | Stress::Wan => tokio::time::sleep(self.durations.between(3_000, 6_000)).await,
        }
        if self.stress != Stress::None {
            if self.round.is_multiple_of(3) {
                self.elect().await;
            }
            self.create_streams(5).await;
        }
        Ok(())
    }

    /// Ends the stress and waits until the cluster is healthy.
    pub(crate) async fn end(&mut self) -> io::Result<()> {
        self.busy = Busy::default();
        if self.stress == Stress::Wan {
            self.cluster.names().iter().for_each(|name| self.cluster.routes(name, Mode::Pass));
        }
        self.cluster.wait_until_healthy().await
    }

    pub(crate) fn done(&self) -> String {
        let Counts { stops, crashes, elections, streams, pauses } = &self.counts;
        let own = match self.stress {
            Stress::None => format!("{stops} restarts of 3 s, {crashes} crashes with a restart at once, "),
            Stress::Pauses | Stress::Flaps | Stress::Disk => format!("{pauses} of them, "),
            Stress::Load | Stress::Wan => String::new(),
        };
        format!("{own}{elections} elections, {streams} streams created and deleted")
    }

    /// Performs the next step of ordinary operation: a restart, a crash with an immediate restart, or an
    /// election. Every eighth step also creates 200 streams.
    async fn live(&mut self) -> io::Result<()> {
        let names = self.cluster.names();
        let name = names[self.round % names.len()].clone();
        let from = Instant::now();
        let kind = self.round % 4;
        match kind {
            0 | 2 => {
                self.cluster.stop(&name).await?;
                tokio::time::sleep(Duration::from_secs(3)).await;
                self.cluster.boot(&name)?;
                self.counts.stops += 1;
            }
            1 => {
                self.cluster.kill(&name)?;
                self.cluster.boot(&name)?;
                self.counts.crashes += 1;
            }
            _ => self.elect().await,
        }
        self.cluster.wait_until_healthy().await?;
        if kind != 3 {
            self.away.push(Away { name, from, until: Instant::now(), announced: kind != 1 });
        }
        if self.round.is_multiple_of(8) {
            self.create_streams(200).await;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(())
    }

    /// Freezes one or two servers, sometimes during a leader election.
    async fn pause(&mut self) -> io::Result<()> {
        let names = self.cluster.names();
        let mut one = || self.durations.between(0, names.len() as u64).as_millis() as usize;
        let first = one();
        let second = (first + 1 + one() % (names.len() - 1)) % names.len();
        let two = self.round.is_multiple_of(5);
        let mut paused = vec![names[first].clone()];
        paused.extend(two.then(|| names[second].clone()));
        let length = self.durations.between(200, PAUSE_MAX);
        let from = Instant::now();
        for name in &paused {
            self.cluster.freeze(name)?;
        }
        if self.round % 5 == 1 {
            // Force an election during the pause. That could provoke a false alert, because a re-elected
            // leader still has stale last-contact times for its peers from its previous term.
            self.elect().await;
        }
        tokio::time::sleep(length.saturating_sub(from.elapsed())).await;
        for name in &paused {
            self.cluster.thaw(name)?;
        }
        self.note(&paused, from);
        tokio::time::sleep(self.durations.between(500, 8_000)).await;
        Ok(())
    }

    /// Resets one server's routes. To a watcher that is connected to that server, this looks like a lost
    /// quorum.
    async fn flap(&mut self) {
        let names = self.cluster.names();
        let name = &names[self.durations.between(0, names.len() as u64).as_millis() as usize];
        self.cluster.routes(name, Mode::Reset);
        tokio::time::sleep(self.durations.between(50, FLAP_MAX)).await;
        self.cluster.routes(name, Mode::Pass);
        self.counts.pauses += 1;
        tokio::time::sleep(self.durations.between(4_000, 9_000)).await;
    }

    /// Makes the disk of a server hang.
    async fn hang(&mut self) -> io::Result<()> {
        let which = self.durations.between(0, self.disks.len() as u64).as_millis() as usize;
        let length = self.durations.between(500, PAUSE_MAX);
        let from = Instant::now();
        self.set_frozen(which, true).await?;
        self.create_streams(5).await;
        tokio::time::sleep(length.saturating_sub(from.elapsed())).await;
        self.set_frozen(which, false).await?;
        let paused = [self.disks[which].0.clone()];
        self.note(&paused, from);
        tokio::time::sleep(self.durations.between(1_000, 6_000)).await;
        Ok(())
    }

    /// Freezes or unfreezes a disk, on a blocking thread so that the tasks that poll the servers aren't
    /// delayed.
    async fn set_frozen(&mut self, which: usize, frozen: bool) -> io::Result<()> {
        let mut disk = self.disks[which].1.take().ok_or_else(|| io::Error::other("there is no disk"))?;
        let set = tokio::task::spawn_blocking(move || (disk.set_frozen(frozen), disk));
        let (done, disk) = set.await.map_err(io::Error::other)?;
        self.disks[which].1 = Some(disk);
        if done { Ok(()) } else { Err(io::Error::other("the disk cannot be frozen")) }
    }

    /// Counts a pause of these servers. If it overran and lasted at least `AWAY`, records it as a real
    /// outage, so that an alert about it isn't counted as false.
    fn note(&mut self, names: &[String], from: Instant) {
        self.counts.pauses += names.len();
        if from.elapsed() >= AWAY {
            let until = Instant::now();
            let away = names.iter().map(|name| Away { name: name.clone(), from, until, announced: false });
            self.away.extend(away);
        }
    }

    async fn elect(&mut self) {
        let limit = match self.stress {
            // Use a short timeout, because a server is frozen during this request and must be resumed on
            // time.
            Stress::Pauses => Duration::from_millis(500),
            Stress::None | Stress::Flaps | Stress::Load | Stress::Wan | Stress::Disk => WAIT_LIMIT,
        };
        let asked = tokio::time::timeout(limit, self.cluster.step_down()).await;
        self.counts.elections += usize::from(matches!(asked, Ok(Ok(()))));
    }

    /// Keeps the meta group busy by requesting `streams` new streams and deleting the previous batch.
    async fn create_streams(&mut self, streams: usize) {
        // Reuse the stream names, so that streams don't pile up when delete requests are lost during an
        // election.
        let first = self.streams.1 % (4 * streams);
        let (old, new) = (self.streams.0..self.streams.1, first..first + streams);
        let asked = async {
            for number in old {
                let subject = format!("$JS.API.STREAM.DELETE.C{number}");
                self.app.publish_with_reply(subject, self.app.new_inbox(), "".into()).await.ok()?;
            }
            for number in new.clone() {
                let create = format!(
                    r#"{{"name":"C{number}","subjects":["c{number}"],"num_replicas":3,"storage":"memory"}}"#
                );
                let subject = format!("$JS.API.STREAM.CREATE.C{number}");
                self.app.publish_with_reply(subject, self.app.new_inbox(), create.into()).await.ok()?;
            }
            self.app.flush().await.ok()
        };
        // Don't wait long for a frozen server. The client sends the buffered requests when the server
        // resumes.
        tokio::time::timeout(Duration::from_millis(500), asked).await.ok();
        self.streams = (new.start, new.end);
        self.counts.streams += streams;
    }
}

/// Processes that use the CPU without pause. They end when this value is dropped.
#[derive(Default)]
struct Busy(Vec<Child>);

impl Busy {
    fn start(count: usize) -> io::Result<Self> {
        let mut busy = Self(Vec::new());
        for _ in 0..count {
            let mut command = Command::new("sh");
            command.args(["-c", "while :; do :; done"]);
            busy.0.push(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        }
        Ok(busy)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        for child in &mut self.0 {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

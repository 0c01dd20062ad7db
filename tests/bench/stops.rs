//! Measures how often `ok-to-stop` succeeds on a busy, healthy system, and whether the stops that it allows
//! lose messages.

mod ack_log;
pub(crate) mod clients;
mod evidence;
mod pulls;
mod streams;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_nats::ConnectOptions;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::assets::{Events, run_json};
use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::{Cluster, Layout};
use crate::figures::{Samples, print_line, progress};
use crate::tools;
use clients::Stream;
use streams::Traffic;

pub(crate) const VERSIONS: [&str; 3] = ["2.10.29", "2.12.8", "2.15.4"];
/// The durations of the two phases that only call `ok-to-stop` repeatedly: `[before the restarts, after the
/// restarts]`.
const CALM: [Duration; 2] = [Duration::from_secs(900), Duration::from_secs(90)];
/// The checks that are expected to fire when servers are stopped or killed.
const OF_STOPS: [&str; 2] = ["META_001", "SERVER_008"];

pub(crate) struct Plan<'a> {
    pub(crate) percent: usize,
    /// How many rolling restarts to make.
    pub(crate) rolls: usize,
    /// The directory in which the logs and server replies are saved for each problem found.
    pub(crate) record: Option<&'a Path>,
}

/// The number of successes and the number of attempts.
#[derive(Clone, Copy, Default)]
struct Share(usize, usize);

impl Share {
    fn add(&mut self, succeeded: bool) {
        *self = Self(self.0 + usize::from(succeeded), self.1 + 1);
    }
}

impl std::fmt::Display for Share {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} of {}", self.0, self.1)
    }
}

/// The benchmark's results for one nats-server version.
#[derive(Default)]
struct Tally {
    /// How many `ok-to-stop` calls without `--wait` returned OK: `[before the restarts, after the restarts]`.
    calls: [Share; 2],
    /// How many `ok-to-stop --wait 30s` calls returned OK: `[with no recent restart, right after a restart]`.
    waits: [Share; 2],
    waited: Samples,
    /// How many `ok-to-stop --wait` calls correctly refused the stop, because a restart had left a replica
    /// with missing messages. Each case was confirmed by reading the stream.
    gaps: usize,
    stops: usize,
    lost: usize,
    /// How often a stream's age, size or message limit was raised or lowered.
    limit_changes: Arc<AtomicUsize>,
    /// The number of alerts that were not caused by a server stop, by check code.
    alerts: BTreeMap<String, usize>,
    findings: Vec<String>,
}

struct System<'a> {
    version: &'a str,
    plan: &'a Plan<'a>,
    tally: &'a mut Tally,
    begun: Instant,
    cluster: Cluster,
    admin: Application,
    streams: Vec<Stream>,
}

/// Runs the benchmark on all these nats-server versions in parallel, and prints the results.
pub(crate) async fn run(versions: &[&str], plan: &Plan<'_>) -> io::Result<()> {
    let mut tallies: Vec<Tally> = versions.iter().map(|_| Tally::default()).collect();
    let runs = versions.iter().zip(&mut tallies).map(|(version, tally)| run_version(version, plan, tally));
    let ends = join_all(runs).await;
    print_line(
        "| server | single calls OK | after the stops | `--wait 30s` OK | after a restart | slowest | refused for a real gap | other alerts | allowed stops | messages lost | limit changes |",
    )?;
    print_line("|---|---|---|---|---|---|---|---|---|---|---|")?;
    for (version, tally) in versions.iter().zip(&tallies) {
        let Tally {
            calls: [before, after], waits: [calm, rolling], waited, gaps, stops, lost, alerts, ..
        } = tally;
        let (slowest, changes) = (waited.max(), tally.limit_changes.load(Ordering::Relaxed));
        print_line(&format!(
            "| {version} | {before} | {after} | {calm} | {rolling} | {slowest:.1} s | {gaps} | {alerts:?} | {stops} | {lost} | {changes} |"
        ))?;
    }
    tallies.iter().flat_map(|tally| &tally.findings).try_for_each(|text| print_line(&format!("- {text}")))?;
    ends.into_iter().collect()
}

async fn connect(cluster: &Cluster, user: &str) -> io::Result<Application> {
    let options = ConnectOptions::with_user_and_password(user.into(), user.into());
    let options = options.reconnect_delay_callback(|_| Duration::from_millis(20));
    let servers: Vec<String> = cluster.names().iter().map(|name| cluster.url(name)).collect();
    options.connect(servers).await.map(Application).map_err(io::Error::other)
}

async fn run_version(version: &str, plan: &Plan<'_>, tally: &mut Tally) -> io::Result<()> {
    let (extra, accounts) =
        ("lame_duck_grace_period: 1s\n".to_owned(), Some(streams::ACCOUNTS_SECTION.to_owned()));
    let layout = Layout { extra, accounts, roomy: true, advertised: true, ..Layout::cluster(3) };
    let cluster = Cluster::start(layout.version(Some(version))).await?;
    let (mut streams, mut brief) = (Vec::new(), JoinSet::new());
    for account in streams::ACCOUNTS {
        streams.extend(clients::start(&connect(&cluster, account).await?, account).await?);
    }
    brief.spawn(clients::churn_streams(streams[0].app.clone()));
    for changes in streams.iter().filter_map(|it| clients::change_limit(it, tally.limit_changes.clone())) {
        brief.spawn(changes);
    }
    let (admin, events) =
        (connect(&cluster, "admin").await?, Events::subscribe_to(&cluster, "metawatch.alert.>").await?);
    let mut system = System { version, plan, tally, begun: Instant::now(), cluster, admin, streams };
    let mut watcher = system.watcher()?;
    system.call_repeatedly(0).await?;
    system.check_copies().await?;
    system.count_alerts(&events, system.begun, &[]).await;
    let rolling = Instant::now();
    for stop in 0..3 * plan.rolls {
        if stop > 0 && stop % 3 == 0 {
            // Replace the watcher, which would see a second rolling restart within minutes as a crash loop
            // and rightly block `ok-to-stop`.
            watcher.kill()?;
            watcher = system.watcher()?;
        }
        system.restart(&format!("s{}", stop % 3 + 1), stop % 2 == 0).await?;
    }
    system.wait_for_gate("s1", 1).await?;
    system.call_repeatedly(1).await?;
    system.count_alerts(&events, rolling, &OF_STOPS).await;
    system.last_audit().await;
    Ok(())
}

impl System<'_> {
    /// Starts a watcher with the default checks and a new state file.
    fn watcher(&self) -> io::Result<Sidecar> {
        let state = self.cluster.dir().join(format!("{}.state", self.tally.stops)).display().to_string();
        let flags = ["--interval", "2s", "--inventory", "30s", "--state", &state];
        Sidecar::start(&self.cluster, &tools::metawatch()?, "watcher", &self.cluster.urls(), &flags)
    }

    fn log(&self, text: &str) -> String {
        let line = format!(
            "{}, {} s, stop {}: {text}",
            self.version,
            self.begun.elapsed().as_secs(),
            self.tally.stops
        );
        progress(&line);
        line
    }

    async fn note(&mut self, text: &str, result: &Value) {
        self.tally.findings.push(self.log(text));
        let Some(record) = self.plan.record else { return };
        let dir = record.join(format!("{}-{}", self.version, self.tally.findings.len()));
        if let Err(error) = evidence::save(&dir, result, &self.admin.0, &self.cluster).await {
            self.log(&format!("cannot write to {}: {error}", dir.display()));
        }
    }

    async fn gate(&mut self, server: &str, more: &str) -> io::Result<Value> {
        let result = run_json(&self.cluster.urls(), &format!("ok-to-stop {server}{more}")).await?;
        if result["code"] != 0 {
            self.note(&format!("{server}{more}: {}", evidence::reasons(&result)), &result).await;
        }
        Ok(result)
    }

    /// Whether a stream that `ok-to-stop` lists as blocking really has a replica with missing messages. Such
    /// a stream is purged, so that the benchmark can continue.
    async fn confirm_gaps(&self, result: &Value) -> io::Result<bool> {
        let blocking = result["blocking"].as_array().map_or(&[][..], Vec::as_slice);
        let blocks = |it: &&Stream| {
            blocking
                .iter()
                .any(|asset| asset["account"] == it.account.to_uppercase() && asset["stream"] == it.spec.name)
        };
        let mut is_confirmed = false;
        for stream @ Stream { app, spec, ack_log, .. } in self.streams.iter().filter(blocks) {
            if ack_log.has_gap(app, spec.name).await? {
                self.log(&format!("a replica of {} does lack messages", stream.label()));
                ack_log.purge(app, spec.name).await?;
                is_confirmed = true;
            }
        }
        Ok(is_confirmed)
    }

    async fn wait_for_gate(&mut self, server: &str, column: usize) -> io::Result<bool> {
        loop {
            let begun = Instant::now();
            let result = self.gate(server, " --wait 30s").await?;
            let (is_open, took) = (result["code"] == 0, begun.elapsed());
            if !self.confirm_gaps(&result).await? {
                self.tally.waits[column].add(is_open);
                self.tally.waited.push(took);
                return Ok(is_open);
            }
            self.tally.gaps += 1;
        }
    }

    /// Calls `ok-to-stop` for each server in turn. Every tenth call uses `--wait`.
    async fn call_repeatedly(&mut self, phase: usize) -> io::Result<()> {
        let (begun, length) = (Instant::now(), CALM[phase].mul_f64(self.plan.percent as f64 / 100.0));
        for call in (1..).take_while(|_| begun.elapsed() < length) {
            let server = format!("s{}", call % 3 + 1);
            if call % 10 == 0 {
                self.wait_for_gate(&server, 0).await?;
                self.audit().await;
            } else {
                let is_open = self.gate(&server, "").await?["code"] == 0;
                self.tally.calls[phase].add(is_open);
            }
            sleep(Duration::from_secs(3)).await;
        }
        self.log(&format!("{} single calls said OK", self.tally.calls[phase]));
        Ok(())
    }

    /// Fails if a mirror or a source has copied nothing, because the system would then be less busy than
    /// intended.
    async fn check_copies(&self) -> io::Result<()> {
        for Stream { app, spec, .. } in self.streams.iter().filter(|it| it.spec.traffic == Traffic::Copied) {
            let info =
                app.request_with_retry(&format!("$JS.API.STREAM.INFO.{}", spec.name), &json!({})).await?;
            if info["state"]["messages"] == 0 {
                return Err(io::Error::other(format!("{} copies nothing: {info}", spec.name)));
            }
        }
        Ok(())
    }

    async fn count_alerts(&mut self, events: &Events, since: Instant, expected: &[&str]) {
        for (_, event) in events.since(since).into_iter().filter(|(_, event)| event["state"] == "firing") {
            let check = event["check"].as_str().unwrap_or_default();
            if !expected.contains(&check) {
                *self.tally.alerts.entry(check.to_owned()).or_default() += 1;
                self.note(&format!("{check} at {}: {}", event["timestamp"], event["summary"]), &event).await;
            }
        }
    }

    /// Stops a server as soon as `ok-to-stop` allows it, and starts it again once the R3 streams accept
    /// messages without it, or after 30 s.
    async fn restart(&mut self, server: &str, by_lame_duck: bool) -> io::Result<()> {
        if !self.wait_for_gate(server, 1).await? && self.gate(server, " --wait 1m").await?["code"] != 0 {
            return Ok(());
        }
        self.tally.stops += 1;
        self.log(&format!(
            "stopping {server} by {}",
            if by_lame_duck { "lame duck mode" } else { "SIGKILL" }
        ));
        if by_lame_duck {
            self.cluster.lame_duck(server)?;
            self.cluster.wait_for_exit(server).await?;
        } else {
            self.cluster.kill(server)?;
        }
        let ended = Instant::now();
        let is_stalled = |stream: &&Stream| {
            let last = stream.ack_log.entries().worked.values().next().copied();
            stream.spec.rate > 0
                && stream.spec.config["num_replicas"] == 3
                && last.is_some_and(|at| at < ended)
        };
        while ended.elapsed() < Duration::from_secs(30) && self.streams.iter().any(|it| is_stalled(&it)) {
            sleep(Duration::from_millis(200)).await;
        }
        let stalled: Vec<String> = self.streams.iter().filter(is_stalled).map(Stream::label).collect();
        if !stalled.is_empty() {
            self.note(&format!("{stalled:?} took no messages without {server}"), &Value::Null).await;
        }
        self.cluster.boot(server)?;
        self.audit().await;
        self.cluster.wait_until_healthy().await
    }

    /// Counts the acknowledged messages that the streams have lost. Returns the streams that cannot be read.
    async fn audit(&mut self) -> Vec<String> {
        let owing = || self.streams.iter().filter(|it| !it.ack_log.entries().acked.is_empty());
        let audits = owing().map(async |it| (it.label(), it.ack_log.audit(&it.app, it.spec.name).await));
        let mut unread = Vec::new();
        for (label, lost) in join_all(audits).await {
            match lost {
                None => unread.push(label),
                Some(0) => {}
                Some(lost) => {
                    self.tally.lost += lost;
                    self.note(&format!("{label} lost {lost} acknowledged messages"), &Value::Null).await;
                }
            }
        }
        unread
    }

    /// Checks for lost messages five times. If a stream is unreadable every time, all its messages count as
    /// lost.
    async fn last_audit(&mut self) {
        let mut unread = self.audit().await;
        for _ in 1..5 {
            let again = self.audit().await;
            unread.retain(|label| again.contains(label));
        }
        let lost = self.streams.iter().filter(|it| unread.contains(&it.label()));
        self.tally.lost += lost.map(|it| it.ack_log.owed().len()).sum::<usize>();
        if !unread.is_empty() {
            self.note(&format!("{unread:?} cannot be read"), &Value::Null).await;
        }
    }
}

impl Stream {
    fn label(&self) -> String {
        format!("{}/{}", self.account.to_uppercase(), self.spec.name)
    }
}

//! Runs a cluster for an hour or less under ordinary conditions, or under a stress that is not a fault. A
//! critical alert about a server that was up is a false alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use metawatch::subscriber::{Severity, State, Status};

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::{Seen, Watch, Watching};
use crate::figures::{print_line, progress};
use crate::observer::{Observer, Truth};
use crate::stress::{Scene, Stress};
use crate::tools;

/// How often the progress is reported.
const PROGRESS_EVERY: Duration = Duration::from_secs(300);
/// How long the watcher may take to report the status OK after the stress ends.
const CALM: Duration = Duration::from_secs(90);

/// The command line arguments.
pub(crate) struct Churn {
    pub(crate) length: Duration,
    pub(crate) stress: Stress,
    pub(crate) seed: u64,
    /// How many streams are created at the start and kept for the whole benchmark.
    pub(crate) streams: usize,
    /// How many watchers run. Each prefers a different server.
    pub(crate) sidecars: usize,
    /// The file in which the first watcher records every poll (`--record`).
    pub(crate) record: Option<PathBuf>,
}

/// Runs for the given time. Prints how often each alert fired, and how often falsely.
pub(crate) async fn run(churn: &Churn) -> io::Result<()> {
    let metawatch = tools::metawatch()?;
    let Some(mut scene) = Scene::start(churn.stress, churn.seed).await? else {
        return print_line(&format!(
            "{}: left out; it takes root, loop devices and fsfreeze",
            churn.stress.label()
        ));
    };
    let mut watch = scene.cluster.observe(Watching::default()).await?;
    create_streams(&scene, churn.streams).await?;
    let start = |number| sidecar(&scene, &metawatch, number, churn.record.as_deref().filter(|_| number == 0));
    let sidecars = (0..churn.sidecars).map(start).collect::<io::Result<Vec<_>>>()?;
    watch.expect_status(Status::Ok).await;
    let version = scene.version().await?;
    progress(&format!("churn: {} for {:?} on nats-server {version}", churn.stress.label(), churn.length));
    scene.begin().await?;
    let observer = Observer::start(&scene.cluster).await?;
    let first = epoch_of(&mut watch).await;
    let begun = Instant::now();
    let mut reported = begun;
    while begun.elapsed() < churn.length {
        scene.round().await?;
        watch.seen();
        if reported.elapsed() >= PROGRESS_EVERY {
            reported = Instant::now();
            let tally = Tally::new(watch.seen(), &observer.truth().with(&scene.away));
            progress(&format!("  {:.0} minutes: {}", begun.elapsed().as_secs_f64() / 60.0, tally.summary()));
        }
    }
    // The alert counts are worth printing even if the cluster does not recover.
    if let Err(error) = scene.end().await {
        progress(&error.to_string());
    }
    let last = epoch_of(&mut watch).await;
    let calm = tokio::time::timeout(CALM, watch.expect_status(Status::Ok)).await.is_ok();
    let truth = observer.truth().with(&scene.away);
    let tally = Tally::new(watch.seen(), &truth);
    print_line(&format!(
        "{:.0} minutes of {} on 3 servers {version}, {} lasting streams, {} watchers: {}",
        begun.elapsed().as_secs_f64() / 60.0,
        churn.stress.label(),
        churn.streams,
        churn.sidecars,
        scene.done()
    ))?;
    // Print the number of polls (epochs) only for a single watcher, because each watcher numbers its polls
    // separately.
    let epochs =
        if churn.sidecars == 1 { format!("{} epochs; ", last.saturating_sub(first)) } else { String::new() };
    print_line(&format!("  {epochs}{}; resolved twice {}", tally.summary(), resolved_twice(watch.seen())))?;
    print_line(&format!(
        "  {}; all is well at the end: {}",
        truth.summary(),
        if calm { "yes" } else { "NO" }
    ))?;
    if churn.stress == Stress::None {
        print_line(&format!("  restarts not reported: {}", tally.unreported(watch.seen(), &scene)))?;
    }
    for line in &tally.false_alerts {
        print_line(&format!("  FALSE: {line}"))?;
    }
    drop(sidecars);
    Ok(())
}

/// Creates streams with file storage. Every tenth is R3, and the rest are R1.
async fn create_streams(scene: &Scene, count: usize) -> io::Result<()> {
    let app = scene.cluster.client("app").await?;
    for number in 0..count {
        let name = format!("LASTING{number}");
        let stream =
            serde_json::json!({ "name": name, "num_replicas": if number % 10 == 0 { 3 } else { 1 } });
        let reply = app.request(format!("$JS.API.STREAM.CREATE.{name}"), stream.to_string().into()).await;
        let reply: serde_json::Value = serde_json::from_slice(&reply.map_err(io::Error::other)?.payload)?;
        if let Some(error) = reply.get("error") {
            return Err(io::Error::other(format!("{name}: {error}")));
        }
    }
    Ok(())
}

/// Returns how often an alert was resolved twice in a row.
fn resolved_twice(seen: &[Seen]) -> usize {
    let mut last = BTreeMap::new();
    let repeats = seen.iter().filter(|seen| {
        let alert = seen.subject.rsplit_once('.').map(|(alert, _)| alert.to_owned());
        last.insert(alert, seen.event.state) == Some(State::Resolved) && seen.event.state == State::Resolved
    });
    repeats.count()
}

fn sidecar(scene: &Scene, metawatch: &Path, number: usize, record: Option<&Path>) -> io::Result<Sidecar> {
    let record = record.map(|file| file.display().to_string());
    let mut more: Vec<&str> = record.iter().flat_map(|file| ["--record", file.as_str()]).collect();
    let repeated = tools::flags_for_repeated_faults();
    more.extend(repeated.iter().map(String::as_str));
    let names = scene.cluster.names();
    let urls: Vec<_> =
        names.iter().cycle().skip(number).take(names.len()).map(|name| scene.cluster.url(name)).collect();
    Sidecar::start(&scene.cluster, metawatch, &format!("watcher{number}"), &urls.join(","), &more)
}

/// Waits for the next heartbeat, and returns the number of its poll (epoch).
async fn epoch_of(watch: &mut Watch) -> u64 {
    let beat = watch.expect_heartbeat("the next one", |_| true).await;
    beat.epoch.id.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or_default()
}

/// Counts the alerts that a subscriber received, and lists the critical ones that no real outage explains.
struct Tally {
    events: usize,
    suspected: usize,
    withdrawn: usize,
    critical: usize,
    by_check: BTreeMap<String, usize>,
    false_alerts: Vec<String>,
}

impl Tally {
    fn new(seen: &[Seen], truth: &Truth) -> Self {
        let incidents = |fits: &dyn Fn(&Seen) -> bool| {
            let fit = seen.iter().filter(|seen| fits(seen)).map(|seen| &seen.event.incident);
            fit.collect::<BTreeSet<_>>()
        };
        let fires =
            |seen: &Seen| seen.event.state == State::Firing && seen.event.severity == Severity::Critical;
        let suspected = incidents(&|seen| seen.event.state == State::Suspected);
        let fired = incidents(&|seen| seen.event.state == State::Firing);
        let mut known = BTreeSet::new();
        let mut tally = Self {
            events: seen.len(),
            suspected: suspected.len(),
            withdrawn: suspected.difference(&fired).count(),
            critical: 0,
            by_check: BTreeMap::new(),
            false_alerts: Vec::new(),
        };
        for seen in seen {
            // A resolved incident can fire again, so count each flap separately.
            let key = (&seen.event.incident, seen.event.flaps);
            if fires(seen) && known.insert(key) {
                tally.critical += 1;
                *tally.by_check.entry(seen.event.check.clone()).or_default() += 1;
                let about = seen.event.peer.as_ref().and_then(|peer| peer.name.as_deref());
                if !truth.explains(about, seen.at) {
                    let line = format!("{} {} {}", seen.event.timestamp, seen.subject, seen.summary);
                    tally.false_alerts.push(line);
                }
            }
        }
        tally
    }

    fn summary(&self) -> String {
        let by_check: Vec<String> =
            self.by_check.iter().map(|(check, count)| format!("{check} {count}")).collect();
        let by_check =
            if by_check.is_empty() { String::new() } else { format!(" ({})", by_check.join(", ")) };
        format!(
            "{} events; {} suspicions, {} of them withdrawn; critical {}{by_check}; false criticals {}",
            self.events,
            self.suspected,
            self.withdrawn,
            self.critical,
            self.false_alerts.len()
        )
    }

    /// Returns the number of graceful shutdowns for which no alert fired.
    fn unreported(&self, seen: &[Seen], scene: &Scene) -> usize {
        let reported = |name: &str, from: Instant, until: Instant| {
            seen.iter().any(|seen| {
                let about = seen.event.peer.as_ref().and_then(|peer| peer.name.as_deref());
                seen.event.state == State::Firing
                    && about == Some(name)
                    && seen.at >= from
                    && seen.at <= until
            })
        };
        let stops = scene.away.iter().filter(|away| away.announced);
        stops.filter(|away| !reported(&away.name, away.from, away.until)).count()
    }
}

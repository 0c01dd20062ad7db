//! Rolling restarts behind `ok-to-stop`, right after a server has returned with much to catch up.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::assets::{Events, client_of, gate, sidecars, start};
use crate::cluster::Cluster;
use crate::cluster::application::{Application, Asset, assets};
use crate::figures::{print_line, progress};

/// The time between two messages to each stream.
const PUBLISH_EVERY: Duration = Duration::from_millis(250);

/// When each server was stopped, and when it was started again.
type Outages = BTreeMap<&'static str, (Instant, Instant)>;

/// Makes so many rolls with each version, with memory and file storage in turn.
pub(crate) async fn run(
    versions: &[&str],
    rounds: usize,
    percent: usize,
    record: Option<&Path>,
) -> io::Result<()> {
    print_line(
        "| server | storage | s3 when `resolved` | gate open after | acknowledged messages lost | longest without an ack | running server suspected | `resolved` twice | critical after the return |",
    )?;
    print_line("|---|---|---|---|---|---|---|---|---|")?;
    for (version, round) in versions.iter().flat_map(|version| (0..rounds).map(move |round| (version, round)))
    {
        let storage = ["memory", "file"][round % 2];
        progress(&format!("rolls: {version} {storage} …"));
        let stem = record.map(|dir| dir.join(format!("{version}-{storage}-{round}")));
        let row = roll(version, storage, 10_000 * percent, stem.as_deref()).await;
        print_line(&format!(
            "| {version} | {storage} | {} |",
            row.unwrap_or_else(|error| format!("FAILED: {error}"))
        ))?;
    }
    Ok(())
}

async fn roll(version: &str, storage: &str, backlog: usize, record: Option<&Path>) -> io::Result<String> {
    let mut cluster = start(3, version).await?;
    let (app, all) = (Application(client_of(&cluster, "s1", "app").await?), assets(&[(3, 24)]));
    app.create(&all, storage).await?;
    let streams: Vec<Asset> = all.into_iter().filter(|(name, _)| !name.contains('/')).collect();
    let (_sidecars, events) = (sidecars(&cluster, record).await?, Events::subscribe(&cluster).await?);
    let begun = Instant::now();
    cluster.kill("s3")?;
    gate(&cluster, "s3").await?;
    app.fill(&streams[..4], backlog / 4).await?;
    let (stop, stopped) = watch::channel(false);
    let (roaming, mut publishers) = (Application(cluster.client("app").await?), JoinSet::new());
    for (name, _) in streams {
        publishers.spawn(publish(roaming.clone(), name, stopped.clone()));
    }
    let (outages, opened) = restart_all(&mut cluster, begun).await?;
    stop.send_replace(true);
    let (mut lost, mut longest) = (0, Duration::ZERO);
    for published in publishers.join_all().await {
        let (missing, gap) = published?;
        (lost, longest) = (lost + missing, longest.max(gap));
    }
    let (_, resolved) = events.first("s3", "resolved", begun).await?;
    events.first("s1", "resolved", outages["s1"].1).await?;
    let events = events.since(begun);
    if let Some(stem) = record {
        let lines: String = events.iter().map(|(_, event)| format!("{event}\n")).collect();
        std::fs::write(format!("{}-events.ndjson", stem.display()), lines)?;
    }
    let [suspected, twice, again] = wrong_events(&events, &outages);
    let state = resolved["catch_up"]["state"].as_str().unwrap_or("not told");
    Ok(format!("{state} | {opened:.1?} | {lost} | {longest:.1?} | {suspected} | {twice} | {again}"))
}

/// Starts s3 and restarts the others. Also returns how long the first gate stayed closed.
async fn restart_all(cluster: &mut Cluster, killed: Instant) -> io::Result<(Outages, Duration)> {
    cluster.boot("s3")?;
    let mut outages = Outages::from([("s3", (killed, Instant::now()))]);
    for name in ["s2", "s1"] {
        gate(cluster, name).await?;
        let stopped = Instant::now();
        cluster.lame_duck(name)?;
        cluster.wait_for_exit(name).await?;
        cluster.boot(name)?;
        outages.insert(name, (stopped, Instant::now()));
    }
    gate(cluster, "s3").await?;
    let opened = outages["s2"].0 - outages["s3"].1;
    Ok((outages, opened))
}

/// Publishes until it is stopped. Returns how many acknowledged messages the stream lacks then, and the longest
/// time without an ack.
async fn publish(
    app: Application,
    stream: String,
    stopped: watch::Receiver<bool>,
) -> io::Result<(u64, Duration)> {
    let sequence = |ack: &Value| ack["seq"].as_u64().unwrap_or(0);
    let mut acked = vec![(sequence(&app.request_with_retry(&stream, &json!(0)).await?), Instant::now())];
    let mut sent = JoinSet::new();
    while !*stopped.borrow() {
        let (app, stream) = (app.clone(), stream.clone());
        sent.spawn(async move {
            (app.request(&stream, "x".to_owned(), Duration::from_secs(5)).await, Instant::now())
        });
        sleep(PUBLISH_EVERY).await;
    }
    acked.push((sequence(&app.request_with_retry(&stream, &json!(0)).await?), Instant::now()));
    acked.extend(sent.join_all().await.into_iter().filter_map(|(ack, at)| Some((sequence(&ack.ok()?), at))));
    acked.sort_by_key(|(_, at)| *at);
    let longest = acked.windows(2).map(|pair| pair[1].1 - pair[0].1).max().unwrap_or_default();
    acked.sort_unstable();
    // A sequence that was given out twice has lost its first message.
    let reused = acked.windows(2).filter(|pair| pair[0].0 == pair[1].0).count() as u64;
    let info = app.request_with_retry(&format!("$JS.API.STREAM.INFO.{stream}"), &json!({})).await?;
    let (highest, stored) = (acked[acked.len() - 1].0, info["state"]["messages"].as_u64().unwrap_or(0));
    Ok((highest.saturating_sub(stored) + reused, longest))
}

/// Counts alerts opened about a running server, all-clears that follow one, and critical events about a server
/// that has run again for a second.
fn wrong_events(events: &[(Instant, Value)], outages: &Outages) -> [usize; 3] {
    let mut counts = [0; 3];
    for (name, (stopped, started)) in outages {
        let mut is_open = false;
        for (at, event) in events.iter().filter(|(_, event)| event["peer"]["name"] == *name) {
            let (ends, is_back) = (event["state"] == "resolved", *at > *started + Duration::from_secs(1));
            let wrong = [
                !is_open && !ends && (at < stopped || is_back),
                !is_open && ends,
                is_back && event["state"] == "firing",
            ];
            counts.iter_mut().zip(wrong).for_each(|(count, wrong)| *count += usize::from(wrong));
            is_open = !ends;
        }
    }
    counts
}

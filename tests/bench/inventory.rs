//! Measures the cost of listing all streams and consumers (the inventory), with 10,000 on real servers and
//! with 100,000 on simulated servers.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::assets::{Events, client_of, gate, run_json, run_program_json, sidecars, start, until};
use crate::cluster::application::{Application, assets};
use crate::cluster::peer_id;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::{Cluster, Layout};
use crate::figures::{Samples, print_line, progress};
use crate::stops::clients;
use crate::support::Random;
use crate::tools;

/// The default of `--inventory`, in seconds.
const EVERY: f64 = 300.0;
/// The length of a CPU sample, which is one poll interval. Using the median of such short samples excludes
/// the servers' garbage collections.
const SLICE: Duration = Duration::from_secs(2);
/// How long the load of three watchers is measured. This covers six health checks and one of Go's forced
/// garbage collections.
const WATCHED: Duration = Duration::from_secs(120);
/// How many times each of the two compared builds runs each command.
const TURNS: u32 = 30;
const SERVERS: [&str; 3] = ["s1", "s2", "s3"];

pub(crate) async fn run(versions: &[&str], percent: usize) -> io::Result<()> {
    print_line(
        "| server | assets | epochs of three sidecars | one inventory | both, of a core | peak memory of a watcher | `ok-to-stop`, slowest of 3 | kill -9 to critical |",
    )?;
    print_line("|---|---|---|---|---|---|---|---|")?;
    for version in versions {
        progress(&format!("inventory: {version} …"));
        print_line(&real(version, percent).await?)?;
    }
    print_line(
        "\n| simulated assets, all R3 | CPU of `impact` | `ok-to-stop` | peak memory of a watcher |\n|---|---|---|---|",
    )?;
    for count in [100 * percent, 1_000 * percent] {
        print_line(&simulated(count).await?)?;
    }
    Ok(())
}

/// Compares the server load caused by this build of metawatch and by the binary `other`, by running them
/// alternately against the same servers.
pub(crate) async fn compare(versions: &[&str], percent: usize, other: &Path) -> io::Result<()> {
    print_line("| server | program | what | a server's CPU | time |\n|---|---|---|---|---|")?;
    let programs = [other, &tools::metawatch()?];
    for version in versions {
        progress(&format!("inventory: {version} …"));
        let (mut cluster, _) = loaded(version, percent).await?;
        // Add streams with constant traffic, which makes `ok-to-stop` list the account's streams several
        // times.
        let _busy = clients::start(&Application(client_of(&cluster, "s1", "app").await?), "app").await?;
        let idle = load(&mut cluster).await?;
        let gate = "ok-to-stop s2";
        let of_both = ["check", "impact", gate].into_iter().flat_map(|words| [(0, words), (1, words)]);
        let commands = of_both.chain([(1, "ok-to-stop --any")]);
        let mut commands: Vec<_> =
            commands.map(|(index, words)| (index, words, Duration::ZERO, Samples::default())).collect();
        let mut random = Random::new(1);
        for _ in 0..TURNS {
            // Shuffle the commands, or the servers' periodic garbage collections would always hit the same
            // command.
            random.shuffle(&mut commands);
            for (index, words, sum, times) in &mut commands {
                let (used, took) = cost(&mut cluster, programs[*index], words, idle).await?;
                *sum += used;
                times.push(took);
            }
        }
        commands.sort_by_key(|(index, words, ..)| (*words, *index));
        for (index, words, sum, times) in commands {
            let (program, used) = (programs[index].display(), (sum / TURNS).as_millis());
            print_line(&format!(
                "| {version} | {program} | `{words}` | {used} ms | {:.3} s |",
                times.median()
            ))?;
        }
        for (turn, index) in [0, 1, 1, 0].into_iter().enumerate() {
            let share = watched_by(&mut cluster, programs[index], turn).await? * 100.0;
            let program = programs[index].display();
            print_line(&format!("| {version} | {program} | three sidecars | {share:.2} % | |"))?;
        }
    }
    Ok(())
}

/// Returns the CPU time that a command adds to a server's `idle` load, and the command's duration.
async fn cost(
    cluster: &mut Cluster,
    program: &Path,
    words: &str,
    idle: f64,
) -> io::Result<(Duration, Duration)> {
    let (before, begun) = (cpu(cluster)?, Instant::now());
    let result = run_program_json(program, &cluster.urls(), words).await?;
    let took = begun.elapsed();
    if result["code"].as_u64().is_some_and(|code| code != 0) {
        progress(&format!("{} {words}: {}", program.display(), result["summary"]));
    }
    Ok((cpu(cluster)?.saturating_sub(before).saturating_sub(took.mul_f64(idle)), took))
}

/// Returns a server's mean CPU use, as a fraction of a core, while three watchers poll it. The measurement
/// starts after the watchers have first listed the streams.
async fn watched_by(cluster: &mut Cluster, program: &Path, number: usize) -> io::Result<f64> {
    let mut sidecars = Vec::new();
    for server in SERVERS {
        let name = format!("{server}-{number}");
        sidecars.push(Sidecar::start(cluster, program, &name, &cluster.url(server), &["--interval", "2s"])?);
        let copy = cluster.dir().join(format!("{name}.state.inventory"));
        until("an inventory", || copy.exists().then_some(())).await?;
    }
    let (before, begun) = (cpu(cluster)?, Instant::now());
    sleep(WATCHED).await;
    Ok(cpu(cluster)?.saturating_sub(before).div_duration_f64(begun.elapsed()))
}

/// Starts three servers with many streams and consumers. Returns the cluster and the total number of streams
/// and consumers.
async fn loaded(version: &str, percent: usize) -> io::Result<(Cluster, usize)> {
    let cluster = start(3, version).await?;
    // Nearly all streams are R1, because the heartbeats of many Raft groups would dominate the measurement.
    let mut all = assets(&[(1, 4_985 * percent / 100), (3, 10)]);
    // An R1 consumer of a replicated memory stream would rightly block the stop of its server.
    all.retain(|(name, _)| !name.ends_with("/one"));
    Application(client_of(&cluster, "s1", "app").await?).create(&all, "memory").await?;
    gate(&cluster, "s1").await?;
    Ok((cluster, all.len()))
}

/// Returns the CPU time used so far, averaged over the three servers.
fn cpu(cluster: &mut Cluster) -> io::Result<Duration> {
    let mut nanos = 0;
    for name in SERVERS {
        for thread in fs::read_dir(format!("/proc/{}/task", cluster.pid(name)?))? {
            let numbers = fs::read_to_string(thread?.path().join("schedstat"))?;
            nanos +=
                numbers.split(' ').next().unwrap_or_default().parse::<u64>().map_err(io::Error::other)?;
        }
    }
    Ok(Duration::from_nanos(nanos / 3))
}

/// Returns the median share of a core that a server uses.
async fn load(cluster: &mut Cluster) -> io::Result<f64> {
    let mut slices = Samples::default();
    for _ in 0..9 {
        let before = cpu(cluster)?;
        sleep(SLICE).await;
        slices.push(cpu(cluster)?.saturating_sub(before));
    }
    Ok(slices.median() / SLICE.as_secs_f64())
}

fn peak_mb(sidecar: &Sidecar) -> f64 {
    let status =
        fs::read_to_string(format!("/proc/{}/status", sidecar.id().unwrap_or(0))).unwrap_or_default();
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok());
    kib.unwrap_or(f64::NAN) * 1_024.0 / 1e6
}

async fn real(version: &str, percent: usize) -> io::Result<String> {
    let (mut cluster, count) = loaded(version, percent).await?;
    let mut gates = Samples::default();
    for name in SERVERS {
        let begun = Instant::now();
        gate(&cluster, name).await?;
        gates.push(begun.elapsed());
    }
    let idle = load(&mut cluster).await?;
    let (sidecars, events) = (sidecars(&cluster).await?, Events::subscribe(&cluster).await?);
    let watched = load(&mut cluster).await?;
    let (before, begun) = (cpu(&mut cluster)?, Instant::now());
    for _ in 0..5 {
        run_json(&cluster.urls(), "impact").await?;
    }
    let used = cpu(&mut cluster)?.saturating_sub(before).as_secs_f64();
    let inventory = (used - watched * begun.elapsed().as_secs_f64()) / 5.0;
    let (victim, begun) = (cluster.follower("s1").await?, Instant::now());
    cluster.kill(&victim)?;
    let critical = events.first(&victim, "firing", begun).await?;
    cluster.boot(&victim)?;
    events.first(&victim, "resolved", begun).await?;
    gate(&cluster, "s1").await?;
    Ok(format!(
        "| {version} | {count} | {:.2} % | {:.0} ms | {:.2} % | {:.1} MB | {:.1} s | {critical:.1} s |",
        (watched - idle) * 100.0,
        inventory * 1e3,
        (watched - idle + inventory / EVERY) * 100.0,
        sidecars.iter().map(peak_mb).fold(0.0, f64::max),
        gates.max()
    ))
}

/// Returns a simulated server's two `JSZ` replies: a short one, and a gzipped one that lists its streams and
/// consumers.
fn replies(name: &str, streams: usize) -> io::Result<(String, Vec<u8>)> {
    let row = |other| json!({"name": other, "peer": peer_id(other), "current": true, "active": 1_000_000});
    let rows: Vec<Value> = SERVERS.into_iter().filter(|other| *other != name).map(row).collect();
    let cluster =
        json!({"name": "c", "leader": "s1", "peer": peer_id("s1"), "replicas": rows, "cluster_size": 3});
    let short = json!({"server": {"name": name, "id": format!("N{name}"), "cluster": "c", "ver": "2.15.1", "jetstream": true},
        "data": {"streams": streams, "consumers": streams, "meta_cluster": cluster, "account_details": []}})
    .to_string();
    let stream = json!({"name": "NAME", "cluster": cluster, "state": {"last_seq": 9, "messages": 9},
        "consumer_detail": [{"name": "worker", "cluster": cluster}]})
    .to_string();
    let streams: Vec<String> =
        (0..streams).map(|number| stream.replace("NAME", &format!("STREAM_{number}"))).collect();
    let long =
        short.replace("[]", &format!(r#"[{{"id":"A","name":"A","stream_detail":[{}]}}]"#, streams.join(",")));
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(long.as_bytes(), flate2::Compression::fast()).read_to_end(&mut packed)?;
    Ok((short, packed))
}

/// Measures metawatch against three simulated servers with `count` streams and consumers. The simulated
/// servers are clients of one real server that respond to `JSZ` requests.
async fn simulated(count: usize) -> io::Result<String> {
    // Raise `max_payload`. The simulated servers appear to be behind a leaf node connection, so metawatch
    // requests their stream lists only if they fit within that limit.
    let mut layout = Layout { extra: "max_payload: 32MB\n".to_owned(), ..Layout::cluster(1) };
    layout.nodes[0].jetstream = false;
    let (cluster, mut servers) = (Cluster::start(layout).await?, tokio::task::JoinSet::new());
    for name in SERVERS {
        let (client, (short, long)) = (cluster.client("app").await?, replies(name, count / 2)?);
        let mut requests = client.subscribe("$SYS.REQ.SERVER.PING.JSZ").await.map_err(io::Error::other)?;
        servers.spawn(async move {
            let mut gzip = async_nats::HeaderMap::new();
            gzip.insert("Content-Encoding", "gzip");
            while let Some(async_nats::Message { reply: Some(reply), payload, .. }) = requests.next().await {
                let wanted =
                    serde_json::from_slice::<Value>(&payload).unwrap_or_default()["server_name"].take();
                if wanted.is_null() {
                    client.publish(reply, short.clone().into()).await.ok();
                } else if wanted == name {
                    client.publish_with_headers(reply, gzip.clone(), long.clone().into()).await.ok();
                }
            }
        });
    }
    let (binary, url, credentials) =
        (tools::metawatch()?, cluster.url("s1"), ["--user", "app", "--password", "app"]);
    let watcher = Sidecar::start(&cluster, &binary, "w", &url, &credentials)?;
    let saved = || fs::read_to_string(cluster.dir().join("w.state.inventory")).ok();
    until("an inventory", || saved().filter(|text| text.matches("listed_ns").count() == 3)).await?;
    let tool = |words: &[&str]| {
        tools::Tool::new("metawatch", &binary, &[words, &credentials, &["--server", &url]].concat())
    };
    let impact = tools::cpu_of_runs(&tool(&["impact"]), &cluster.dir(), 3).await?;
    let begun = Instant::now();
    let status = tool(&["ok-to-stop", "s2"]).command(&cluster.dir()).status().await?;
    Ok(format!(
        "| {count} | {impact:.2} s | {:.1?} ({status}) | {:.1} MB |",
        begun.elapsed(),
        peak_mb(&watcher)
    ))
}

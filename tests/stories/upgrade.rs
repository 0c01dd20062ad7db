//! Checks that a running watcher keeps the interfaces of earlier releases, and works alongside the
//! previous release's watchers.
//!
//! A `Surface` is a list of the interfaces that users can depend on, such as subjects, JSON fields and
//! metrics.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use metawatch::subscriber::{Heartbeat, State, Status};

use crate::cli::releases::{Surface, released_program};
use crate::cluster::Cluster;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::fixtures::http::free_address;
use crate::fixtures::three;
use crate::support::path;
use crate::support::raw_http::send_raw;

const NEW: &str = env!("CARGO_BIN_EXE_metawatch");

fn start(cluster: &Cluster, binary: &Path, number: usize) -> Sidecar {
    let names = cluster.names();
    let order = (0..names.len()).map(|at| cluster.url(&names[(number + at) % names.len()]));
    let servers: Vec<String> = order.collect();
    Sidecar::start(cluster, binary, &format!("watcher-{number}"), &servers.join(","), &[]).unwrap()
}

/// Runs two watchers, stops a follower, and collects the subjects, JSON fields, HTTP routes and metrics that
/// they expose, until `is_enough` returns true.
async fn surface_of_watchers(program: &Path, is_enough: impl Fn(&Surface, u32) -> bool) -> Surface {
    let mut cluster = three().await;
    let follower = cluster.follower("").await.unwrap();
    let other = cluster.follower(&follower).await.unwrap();
    let url = cluster.url(&other);
    let credentials = async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
    let client = credentials.connect(&url).await.unwrap();
    let mut messages = client.subscribe("metawatch.>").await.unwrap();
    let watchers = ["a", "b"].map(|name| {
        let page = free_address();
        // With `--system`, the generated system ID becomes an alias of that name, so the optional field
        // `system_aliases` appears in the messages.
        let listen = ["--listen", &page.to_string(), "--system", "test"];
        (Sidecar::start(&cluster, program, name, &url, &listen).unwrap(), page)
    });
    let mut surface = Surface::default();
    for second in 0..90 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for topic in ["view", "alerts", "check", "history"] {
            let Ok(reply) = client.request(format!("metawatch.{topic}"), "".into()).await else { continue };
            surface.json(
                &format!("service {topic} "),
                &serde_json::from_slice(&reply.payload).unwrap_or_default(),
            );
        }
        while let Some(Some(message)) = messages.next().now_or_never() {
            let Ok(json) = serde_json::from_slice::<serde_json::Value>(&message.payload) else { continue };
            if json["status"] == "ok" && json["watchers"] == 2 && cluster.runs(&follower) {
                cluster.stop(&follower).await.unwrap();
            }
            let subject = match message.subject.starts_with("metawatch.watcher.") {
                true => format!("protocol {}", json["v"]),
                false => message.subject.replace(&follower, "PEER"),
            };
            surface.json(&format!("{subject} "), &json);
            let headers = message.headers.iter().flat_map(async_nats::HeaderMap::iter);
            surface.0.extend(headers.map(|(name, _)| format!("{subject} header {name}")));
        }
        if !cluster.runs(&follower) {
            for (_, page) in &watchers {
                add_pages(&mut surface, *page).await;
            }
            add_commands(&mut surface, program, &url, &other).await;
        }
        if is_enough(&surface, second) {
            break;
        }
    }
    surface
}

/// Adds the JSON fields and exit codes of `history`, `impact` and `ok-to-stop` to `surface`. Call it while
/// one of the three servers is down.
async fn add_commands(surface: &mut Surface, program: &Path, url: &str, running: &str) {
    for command in [&["history"][..], &["impact"], &["ok-to-stop", running]] {
        let mut run = tokio::process::Command::new(program);
        run.args(command).args([
            "--format",
            "json",
            "--server",
            url,
            "--user",
            "admin",
            "--password",
            "admin",
        ]);
        let output = run.env_clear().env("XDG_CONFIG_HOME", "/nowhere").output().await.unwrap();
        // Skip a command that prints no JSON, because earlier releases don't have every command.
        let Ok(json) = serde_json::from_slice(&output.stdout) else { continue };
        surface.json(&format!("{} ", command[0]), &json);
        surface.0.insert(format!("{} exits {} on a fault", command[0], output.status.code().unwrap()));
    }
}

async fn add_pages(surface: &mut Surface, address: SocketAddr) {
    for route in ["/", "/healthz", "/readyz", "/metrics", "/status.json"] {
        let request = format!("GET {route} HTTP/1.0\r\nHost: {address}\r\n\r\n");
        let response = send_raw(address, request.as_bytes()).await;
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        surface.0.extend(head.contains(" 200 ").then(|| route.to_owned()));
        match route {
            "/metrics" => surface.metrics(route, body),
            _ => surface.json(&format!("{route} "), &serde_json::from_str(body).unwrap_or_default()),
        }
    }
}

#[tokio::test]
async fn released_watcher_interfaces_still_exist() {
    let surface =
        surface_of_watchers(Path::new(NEW), |surface, _| surface.missing("watchers.txt").is_empty()).await;
    let missing = surface.missing("watchers.txt");
    assert!(missing.is_empty(), "{missing:#?}");
}

/// This only checks that the watcher accepts the state files of earlier releases. The library's tests check
/// that their contents are read correctly.
#[tokio::test]
async fn starts_with_state_files_of_earlier_releases() {
    let cluster = three().await;
    // The first two releases have no auxiliary files.
    for release in &crate::support::RELEASES[2..] {
        start_with_files_of(release, &cluster).await;
    }
}

async fn start_with_files_of(release: &str, cluster: &Cluster) {
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let names = ["run.state", "run.state.incidents", "run.state.inventory", "run.state.runs"];
    for name in names {
        std::fs::copy(path(&format!("releases/{release}/{name}")), dir.path().join(name)).unwrap();
    }
    let state = dir.path().join(names[0]).display().to_string();
    let watcher =
        Sidecar::start(cluster, Path::new(NEW), release, &cluster.urls(), &["--state", &state]).unwrap();
    // Allow data loss alerts. The old state files list streams that this cluster doesn't have, and the
    // watcher reports them as lost while the files are recent.
    let is_about_streams = |check: &str| ["META_105", "META_109"].contains(&check);
    let has_settled = |beat: &Heartbeat| {
        let is_explained = beat.incidents > 0 && beat.active.iter().all(|open| is_about_streams(&open.check));
        beat.monitor.name == release && (beat.status == Status::Ok || is_explained)
    };
    watch.expect_heartbeat("the stored incident is over", has_settled).await;
    let log = watcher.log();
    assert!(!log.contains("cannot read") && !log.contains("aside"), "{log}");
    for entry in std::fs::read_dir(dir.path()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(!name.contains("set-aside"), "{name}: {log}");
    }
}

#[tokio::test]
#[ignore = "writes a list for a release: see tests/data/releases/README.md"]
async fn write_release_snapshot_of_watchers() {
    surface_of_watchers(&released_program(), |_, second| second == 12).await.write("watchers.txt");
}

#[tokio::test]
#[ignore = "needs the program of the previous release, named by METAWATCH_OLD"]
async fn incident_handover_with_previous_release() {
    let (old, mut cluster) = (released_program(), three().await);
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let mut active = start(&cluster, &old, 0);
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.kill(&follower).unwrap();
    let incident = watch.expect_peer(&follower, State::Firing).await.event.incident.clone();
    for (number, program) in [(1, Path::new(NEW)), (2, old.as_path())] {
        let next = start(&cluster, program, number);
        watch.expect_heartbeat("two watchers", |beat| beat.watchers == 2).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        active.signal("TERM").unwrap();
        assert_eq!(active.wait().unwrap(), Some(0), "{}", active.log());
        active = next;
        let name = format!("watcher-{number}");
        let beat =
            watch.expect_heartbeat(&name, |beat| beat.monitor.name == name && beat.watchers == 1).await;
        assert_eq!((&beat.active[0].incident, beat.refused), (&incident, 0), "{}", active.log());
    }
    cluster.boot(&follower).unwrap();
    assert_eq!(watch.expect_peer(&follower, State::Resolved).await.event.incident, incident);
}

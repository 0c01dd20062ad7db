//! Replicas that cannot write, and a watcher that cannot connect.

use std::fs;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::{Cluster, Layout, User};
use crate::fixtures::BINARY;
use crate::fixtures::commands::{ADMIN, allowed, connect, eventually, next_event, run_json};
use crate::support::skipped;

/// Starts a cluster with the R3 stream `TRACKS`. Returns it with an application and the server names, with
/// the stream's leader first.
async fn with_a_stream(layout: Layout) -> (Cluster, Application, Vec<String>) {
    let cluster = Cluster::start(layout).await.unwrap();
    let app = Application(cluster.client("app").await.unwrap());
    let tracks = [("TRACKS".to_owned(), 3)];
    app.create(&tracks, "file").await.unwrap();
    app.fill(&tracks, 1).await.unwrap();
    let info = app.request_with_retry("$JS.API.STREAM.INFO.TRACKS", &json!({})).await.unwrap();
    let mut servers = cluster.names();
    servers.sort_by_key(|name| info["cluster"]["leader"] != **name);
    (cluster, app, servers)
}

/// Starts a watcher, and waits until it has listed the streams.
async fn watch(cluster: &Cluster, server: &str) -> (Sidecar, async_nats::Subscriber) {
    let url = cluster.url(server);
    let events = connect(&url, "admin").await.subscribe("metawatch.alert.>").await.unwrap();
    let watcher = Sidecar::start(cluster, Path::new(BINARY), "watcher", &url, &[]).unwrap();
    let saved = || fs::read_to_string(cluster.dir().join("watcher.state.inventory"));
    eventually(async || (saved().is_ok_and(|text| text.contains("TRACKS")), json!(watcher.log()))).await;
    (watcher, events)
}

/// Limits the file size on `servers` to 500 kB, publishes until the stream stops acknowledging, and then
/// lifts the limit. Returns the last acknowledged sequence, or `None` if `prlimit` isn't installed.
pub(crate) async fn fail_writes(cluster: &mut Cluster, app: &Application, servers: &[String]) -> Option<u64> {
    let pids: Vec<u32> = servers.iter().map(|name| cluster.pid(name).unwrap()).collect();
    let limit = async |bytes: &str| {
        for pid in &pids {
            let words = [format!("--pid={pid}"), format!("--fsize={bytes}:")];
            assert!(Command::new("prlimit").args(words).status().await.ok()?.success());
        }
        Some(())
    };
    limit("500000").await?;
    let (mut random, mut sequence) = (crate::support::Random::new(1), 0);
    // Use random data, because the servers compress their Raft logs.
    let mut noise = || (0..50_000).map(|_| char::from(b'0' + random.below(75) as u8)).collect();
    while let Ok(ack) = app.request("TRACKS", noise(), Duration::from_secs(5)).await {
        sequence = ack["seq"].as_u64().unwrap();
    }
    limit("unlimited").await.map(|()| sequence)
}

async fn expect_check(urls: &str, credentials: &str, code: i32) -> Value {
    eventually(async || {
        let (found, report) = run_json(urls, credentials, "check").await;
        (found == code, report)
    })
    .await
}

#[tokio::test]
async fn follower_write_errors_stay_critical_until_restart() {
    let (mut cluster, app, servers) = with_a_stream(Layout::cluster(3).version(Some("2.15.1"))).await;
    let (_watcher, mut events) = watch(&cluster, &servers[0]).await;
    let Some(acknowledged) = fail_writes(&mut cluster, &app, &servers[1..]).await else {
        return skipped("failed writes, because there is no prlimit");
    };
    let urls = cluster.urls();
    for format in ["nagios", "text", "json", "prometheus"] {
        // Use a `--prefix` that no watcher uses, so that `check` cannot fetch the watcher's alerts and has to
        // find the fault by itself.
        let words = format!("check {ADMIN} --server {urls} --no-context --prefix other --format {format}");
        eventually(async || {
            let output = Command::new(BINARY).args(words.split(' ')).env_clear().output().await.unwrap();
            assert_ne!(output.status.code(), Some(0), "{output:?}");
            (output.status.code() == Some(2), json!(format!("{output:?}")))
        })
        .await;
    }
    let event = next_event(&mut events, |it| it["check"] == "META_107" && it["severity"] == "critical").await;
    let summary = event["summary"].as_str().unwrap();
    assert!(summary.contains("APP/TRACKS unavailable") && summary.contains("(file too large)"), "{event:#}");
    let (_, list) = run_json(&urls, ADMIN, "impact").await;
    assert!(list["unavailable"][0]["reason"].to_string().contains("write error: file too large"), "{list:#}");

    for server in &servers[1..] {
        cluster.stop(server).await.unwrap();
        cluster.boot(server).unwrap();
        cluster.wait_until_healthy().await.unwrap();
    }
    next_event(&mut events, |event| event["check"] == "META_107" && event["state"] == "resolved").await;
    assert!(
        app.request_with_retry("TRACKS", &json!("again")).await.unwrap()["seq"].as_u64() > Some(acknowledged)
    );
    expect_check(&urls, ADMIN, 0).await;
}

#[tokio::test]
async fn leader_write_error_found_in_raftz() {
    let (mut cluster, app, servers) = with_a_stream(Layout::cluster(3).version(Some("2.12.8"))).await;
    if fail_writes(&mut cluster, &app, &servers[..1]).await.is_none() {
        return skipped("failed writes, because there is no prlimit");
    }
    eventually(async || {
        let (_, list) = run_json(&cluster.urls(), ADMIN, "impact").await;
        (list["unavailable"][0]["reason"].to_string().contains("node write error: file too large"), list)
    })
    .await;
}

/// A `HEALTHZ` request that checks the streams can deadlock nats-server 2.12.8, so metawatch sends one only
/// when there is evidence of a fault.
#[tokio::test]
async fn healthz_skips_streams_while_cluster_is_healthy() {
    let (mut cluster, app, servers) = with_a_stream(Layout::cluster(3).version(Some("2.12.8"))).await;
    let (urls, admin) = (cluster.urls(), cluster.admin().await.unwrap());
    let mut requests = admin.subscribe("$SYS.REQ.SERVER.*.HEALTHZ").await.unwrap();
    admin.flush().await.unwrap();
    expect_check(&urls, ADMIN, 0).await;
    allowed(&urls, ADMIN, "s1").await;
    requests.drain().await.unwrap();
    let payloads: Vec<_> = requests.map(|request| request.payload).collect().await;
    assert!(
        !payloads.is_empty() && payloads.iter().all(|it| it.starts_with(br#"{"js-meta-only""#)),
        "{payloads:?}"
    );
    if fail_writes(&mut cluster, &app, &servers[1..]).await.is_none() {
        return skipped("failed writes, because there is no prlimit");
    }
    expect_check(&urls, ADMIN, 2).await;
}

#[tokio::test]
async fn consumer_write_error_is_warning_until_its_quorum_is_lost() {
    let mut cluster = Cluster::start(Layout::cluster(3).version(Some("2.12.8"))).await.unwrap();
    let app = Application(cluster.client("app").await.unwrap());
    let assets = [("TRACKS".to_owned(), 3), ("TRACKS/worker".to_owned(), 3)];
    app.create(&assets, "file").await.unwrap();
    app.fill(&assets, 1_000).await.unwrap();
    let info = app.request_with_retry("$JS.API.CONSUMER.INFO.TRACKS.worker", &json!({})).await.unwrap();
    allowed(&cluster.urls(), ADMIN, "s1").await;
    let followers = cluster.names().into_iter().filter(|name| info["cluster"]["leader"] != *name);
    for (follower, expected) in Vec::from_iter(followers).iter().zip([1, 2]) {
        // Limit the file size to 10 kB. Only the consumer's Raft log will exceed that, because the meta log
        // is smaller and has stopped growing.
        let words = [format!("--pid={}", cluster.pid(follower).unwrap()), "--fsize=10000:".to_owned()];
        if Command::new("prlimit").args(words).status().await.is_err() {
            return skipped("failed writes, because there is no prlimit");
        }
        for _ in 0..300 {
            // Use a dedicated inbox, because the client's shared inbox matches replies by subject, and a
            // pulled message keeps its original subject.
            let pull =
                async_nats::Request::new().inbox(app.0.new_inbox()).timeout(Some(Duration::from_secs(3)));
            if app.0.send_request("$JS.API.CONSUMER.MSG.NEXT.TRACKS.worker", pull).await.is_err() {
                break;
            }
        }
        eventually(async || {
            let (code, report) = run_json(&cluster.urls(), ADMIN, "check").await;
            let summary = report["summary"].to_string();
            (code == expected && summary.contains("APP/TRACKS/worker") && summary.contains(follower), report)
        })
        .await;
    }
}

#[tokio::test]
async fn check_notes_missing_healthz_permission() {
    let publish = ["$SYS.REQ.SERVER.PING.JSZ", "metawatch.>"].map(str::to_owned).into();
    let user = User { account: "SYS", name: "least", publish, subscribe: Vec::new() };
    let (cluster, ..) = with_a_stream(Layout::cluster(3).version(Some("2.15.1")).user(user)).await;
    let report = expect_check(&cluster.urls(), "--user least --password least", 0).await;
    let note = "cannot check s1, s2, s3 for write errors: no permission for $SYS.REQ.SERVER.*.HEALTHZ";
    assert!(report["notes"].as_array().unwrap().contains(&json!(note)), "{report:#}");
}

#[tokio::test]
async fn warns_when_server_at_max_connections() {
    let layout = Layout { extra: "max_connections: 12\n".to_owned(), ..Layout::cluster(3) };
    let (cluster, ..) = with_a_stream(layout).await;
    let (_watcher, mut events) = watch(&cluster, "s1").await;
    let (url, mut clients) = (cluster.url("s1"), Vec::new());
    // Keep connecting to hold the server at `max_connections`. A slot frees up whenever a connection closes,
    // such as the one that the watcher opens to list streams.
    let fill = async {
        loop {
            let options = async_nats::ConnectOptions::with_user_and_password("app".into(), "app".into());
            match options.connect(&url).await {
                Ok(client) => clients.push(client),
                Err(_) => tokio::time::sleep(Duration::from_millis(500)).await,
            }
        }
    };
    let event = tokio::select! {
        () = fill => unreachable!(),
        event = next_event(&mut events, |event| event["check"] == "META_111") => event,
    };
    assert_eq!(event["severity"], "warning");
    assert!(event["description"].to_string().contains("maximum connections"), "{event:#}");
}

async fn limit_descriptors(cluster: &mut Cluster, server: &str, limit: u32) -> Option<()> {
    let words = [format!("--pid={}", cluster.pid(server).unwrap()), format!("--nofile={limit}:")];
    assert!(Command::new("prlimit").args(words).status().await.ok()?.success());
    Some(())
}

/// The server has no write error yet, because it opens no file until the next election.
#[tokio::test]
async fn server_without_descriptors_blocks_other_stops() {
    for (version, own_code) in [("2.15.1", 0), ("2.12.8", 2)] {
        let (mut cluster, ..) = with_a_stream(Layout::cluster(3).version(Some(version))).await;
        let url = cluster.url("s1");
        allowed(&url, ADMIN, "--any").await;
        if limit_descriptors(&mut cluster, "s3", 3).await.is_none() {
            return skipped("failed writes, because there is no prlimit");
        }
        let (code, answer) = run_json(&url, ADMIN, "ok-to-stop s2").await;
        assert!(
            code == 3 && answer["unknown"].to_string().contains("s3 seems to have run out"),
            "{answer:#}"
        );
        eventually(async || {
            let (code, answer) = run_json(&url, ADMIN, "ok-to-stop s3").await;
            (code == own_code, answer)
        })
        .await;
        limit_descriptors(&mut cluster, "s3", 1_024).await;
        allowed(&url, ADMIN, "--any").await;
    }
}

#[tokio::test]
async fn pages_when_no_server_has_descriptors() {
    let (mut cluster, app, _) = with_a_stream(Layout::cluster(3).version(Some("2.15.1"))).await;
    let (_watcher, mut events) = watch(&cluster, "s1").await;
    await_kept_connections(&cluster).await;
    assert_descriptors_page(&mut cluster, &app, &mut events).await;
}

/// The watcher's other connections are still on the server that its polling connection has just left.
#[tokio::test]
async fn pages_when_descriptors_run_out_after_a_switch_back() {
    let (mut cluster, app, _) = with_a_stream(Layout::cluster(3).version(Some("2.15.1"))).await;
    let mut events = connect(&cluster.url("s1"), "admin").await.subscribe("metawatch.alert.>").await.unwrap();
    cluster.stop("s3").await.unwrap();
    let urls = [cluster.url("s3"), cluster.url("s1")].join(",");
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &urls, &[]).unwrap();
    await_kept_connections(&cluster).await;
    cluster.boot("s3").unwrap();
    eventually(async || (watcher.log().contains("switched back"), json!(watcher.log()))).await;
    assert_descriptors_page(&mut cluster, &app, &mut events).await;
}

/// This is the state after a restart, if clients take all descriptors before the watcher opens its other connections.
#[tokio::test]
async fn pages_when_descriptors_run_out_with_only_the_polling_connection() {
    let (mut cluster, app, _) = with_a_stream(Layout::cluster(3).version(Some("2.15.1"))).await;
    let (_watcher, mut events) = watch(&cluster, "s1").await;
    await_kept_connections(&cluster).await;
    let admin = Application(connect(&cluster.url("s1"), "admin").await);
    if limit_descriptors(&mut cluster, "s1", 3).await.is_none() {
        return skipped("failed writes, because there is no prlimit");
    }
    let server = format!("$SYS.REQ.SERVER.{}", admin.0.server_info().server_id);
    let list = admin.request_with_retry(&format!("{server}.CONNZ"), &json!({})).await.unwrap();
    let connections = list["data"]["connections"].as_array().unwrap().iter();
    let kept = Vec::from_iter(connections.filter(|it| it["name"].to_string().contains("-inventory")));
    assert!(kept.len() >= 2, "{list:#}");
    for connection in kept {
        admin
            .request_with_retry(&format!("{server}.KICK"), &json!({"cid": connection["cid"]}))
            .await
            .unwrap();
    }
    assert_descriptors_page(&mut cluster, &app, &mut events).await;
}

/// Waits until the watcher has connected to s1 for a refresh and for its first health checks.
async fn await_kept_connections(cluster: &Cluster) {
    let admin = Application(connect(&cluster.url("s1"), "admin").await);
    eventually(async || {
        let filter = json!({"server_name": "s1"});
        let list = admin.request_with_retry("$SYS.REQ.SERVER.PING.CONNZ", &filter).await.unwrap();
        (list.to_string().matches("-inventory").count() == 2, list)
    })
    .await;
}

async fn assert_descriptors_page(
    cluster: &mut Cluster,
    app: &Application,
    events: &mut async_nats::Subscriber,
) {
    for server in cluster.names() {
        if limit_descriptors(cluster, &server, 3).await.is_none() {
            return skipped("failed writes, because there is no prlimit");
        }
    }
    app.request("$JS.API.STREAM.LEADER.STEPDOWN.TRACKS", String::new(), Duration::from_secs(1)).await.ok();
    let event = next_event(events, |it| it["check"] == "META_107" && it["severity"] == "critical").await;
    assert!(event["summary"].as_str().unwrap().contains("too many open files"), "{event:#}");
}

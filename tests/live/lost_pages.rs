//! Checks that a page arrives, and names the right server and cause, when more than the servers is broken.

#![allow(clippy::disallowed_methods, reason = "a test waits in real time")]

mod blocked_output;
mod causes;
mod state;

use std::fs;
use std::path::Path;
use std::time::Duration;

use metawatch::subscriber::{Event, Heartbeat, Severity, State};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::{Watch, Watching};
use crate::cluster::{Cluster, Layout, Mode, Node, tested_version};
use crate::fixtures::BINARY;
use crate::fixtures::commands::{ADMIN, connect, eventually, run_json};
use crate::fixtures::forward::{Forwarder, Mock};

const SERVERS: [&str; 3] = ["s1", "s2", "s3"];
const SITE: [&str; 3] = ["e1", "e2", "e3"];

fn three_servers() -> Layout {
    Layout::cluster(3).version(tested_version().as_deref())
}

async fn hub_and_site() -> Cluster {
    let mut layout = Layout::cluster(3);
    layout.nodes.iter_mut().for_each(|node| node.domain = "hub".into());
    let leaf = |name| Node { leaf_of: Some("c1".into()), domain: "edge".into(), ..Node::new(name, "edge") };
    layout.nodes.extend(SITE.map(leaf));
    Cluster::start(layout.version(tested_version().as_deref())).await.unwrap()
}

fn watcher(cluster: &Cluster, name: &str, servers: &str, flags: &[&str]) -> Sidecar {
    Sidecar::start(cluster, Path::new(BINARY), name, servers, flags).unwrap()
}

async fn subscribe(cluster: &Cluster, server: &str) -> Watch {
    cluster.observe(Watching { servers: cluster.url(server), ..Watching::default() }).await.unwrap()
}

async fn wait_for_text(read: impl Fn() -> String, words: &str) {
    eventually(async || (read().contains(words), json!([words, read()]))).await;
}

async fn wait_for_file(cluster: &Cluster, file: &str, words: &str) {
    wait_for_text(|| fs::read_to_string(cluster.dir().join(file)).unwrap_or_default(), words).await;
}

/// Connects an application to a server that may still be starting.
async fn application(cluster: &Cluster, server: &str) -> Application {
    let options = async_nats::ConnectOptions::with_user_and_password("app".into(), "app".into());
    Application(options.retry_on_initial_connect().connect(cluster.url(server)).await.unwrap())
}

async fn create_stream(cluster: &Cluster, server: &str, name: &str, messages: usize) {
    let (app, stream) = (application(cluster, server).await, [(name.to_owned(), 3)]);
    app.create(&stream, "file").await.unwrap();
    app.fill(&stream, messages).await.unwrap();
}

fn is_page(event: &Event, check: &str) -> bool {
    event.check == check && event.state == State::Firing && event.severity == Severity::Critical
}

#[tokio::test]
async fn watcher_and_check_leave_a_server_that_lost_its_cluster_block() {
    let mut cluster = Cluster::start(Layout { advertised: true, ..three_servers() }).await.unwrap();
    let mut watch = subscribe(&cluster, "s1").await;
    let mut sidecar = watcher(&cluster, "sidecar", &cluster.url("s3"), &[]);
    for server in ["s1", "s2"] {
        wait_for_file(&cluster, "sidecar.state.servers", &cluster.url(server)).await;
    }
    wait_for_file(&cluster, "sidecar.state.runs", "s3").await;
    sidecar.kill().unwrap();
    cluster.stop("s3").await.unwrap();
    cluster.reconfigure("s3", |node| node.standalone = true);
    cluster.boot("s3").unwrap();
    application(&cluster, "s3").await.0.flush().await.unwrap();
    cluster.leader().await.unwrap();

    sidecar.restart().unwrap();
    watch
        .expect("the cause", |event| event.summary.contains("s3 is running without its cluster block"))
        .await;
    assert!(watch.seen().iter().all(|seen| !is_page(&seen.event, "META_101")), "{}", watch.story());
    let servers = format!("{},{}", cluster.url("s3"), cluster.url("s1"));
    let (code, report) = run_json(&servers, ADMIN, "check").await;
    assert!(code == 2 && report.to_string().contains("META_001"), "{report:#}");
    let (_, impact) = run_json(&servers, ADMIN, "impact").await;
    assert!(impact["unavailable"].is_array(), "{impact:#}");

    // After a deliberate shrink, the watcher has nowhere better to go.
    sidecar.kill().unwrap();
    ["s1", "s2"].iter().for_each(|server| cluster.kill(server).unwrap());
    let mut watch = subscribe(&cluster, "s3").await;
    let _sidecar = watcher(&cluster, "sidecar", &servers, &["--retired", "default"]);
    for _ in 0..5 {
        watch.expect_heartbeat("no open alert", |beat| beat.active.is_empty()).await;
    }
}

#[tokio::test]
async fn second_write_error_pages_again() {
    let mut cluster = Cluster::start(Layout::cluster(3).version(Some("2.15.1"))).await.unwrap();
    create_stream(&cluster, "s1", "TRACKS", 1).await;
    let app = application(&cluster, "s1").await;
    let info = app.request_with_retry("$JS.API.STREAM.INFO.TRACKS", &json!({})).await.unwrap();
    let mut servers = cluster.names();
    servers.sort_by_key(|name| info["cluster"]["leader"] != **name);
    let _watcher = watcher(&cluster, "watcher", &cluster.urls(), &[]);
    let (pagerduty, alertmanager) = (Mock::responding(&["202 Accepted"]), Mock::default());
    let urls = [pagerduty.listen().await, alertmanager.listen().await].map(|it| format!("http://{it}"));
    let key = "k".repeat(32);
    let flags =
        ["--pagerduty", &key, "--pagerduty-url", &urls[0], "--alertmanager", &urls[1], "--state", "none"];
    let _forwarder = Forwarder::start(&cluster, &flags);
    wait_for_file(&cluster, "watcher.state.inventory", "TRACKS").await;

    // Returns the deduplication keys at PagerDuty and the label sets at Alertmanager that have paged.
    let pages = async || {
        let triggers = pagerduty.sent(0).await.into_iter().map(|(_, body)| body);
        let keys = triggers
            .filter(|body| body["payload"]["class"] == "META_107")
            .map(|body| body["dedup_key"].to_string());
        let alerts =
            alertmanager.sent(0).await.into_iter().flat_map(|(_, body)| body.as_array().unwrap().clone());
        let labels = alerts.map(|alert| alert["labels"].clone());
        let labels = labels.filter(|it| it["alertname"] == "META_107" && it["severity"] == "critical");
        let distinct = |all: Vec<String>| std::collections::BTreeSet::from_iter(all).len();
        [distinct(keys.collect()), distinct(labels.map(|it| it.to_string()).collect())]
    };
    let mut random = crate::support::Random::new(1);
    for (count, server) in (1..).zip(&servers[1..]) {
        let limit = [format!("--pid={}", cluster.pid(server).unwrap()), "--fsize=500000:".to_owned()];
        assert!(std::process::Command::new("prlimit").args(limit).status().unwrap().success());
        for _ in 0..20 {
            // Use random data, because the servers compress their Raft logs.
            let noise = (0..50_000).map(|_| char::from(b'0' + random.below(75) as u8)).collect();
            if app.request("TRACKS", noise, Duration::from_secs(5)).await.is_err() {
                break;
            }
        }
        eventually(async || (pages().await == [count; 2], json!([count, pages().await]))).await;
    }

    for server in &servers[1..] {
        cluster.stop(server).await.unwrap();
        cluster.boot(server).unwrap();
        cluster.wait_until_healthy().await.unwrap();
    }
    eventually(async || {
        let posts = pagerduty.sent(0).await;
        let last =
            posts.iter().map(|(_, body)| (body["dedup_key"].to_string(), body["event_action"].clone()));
        let last: std::collections::BTreeMap<String, Value> = last.collect();
        (last.values().all(|action| action == "resolve"), json!(last))
    })
    .await;
}

#[tokio::test]
async fn new_forwarder_does_not_announce_a_dead_server_as_back() {
    let mut cluster = Cluster::start(three_servers()).await.unwrap();
    let lost = cluster.follower("").await.unwrap();
    let stays = cluster.leader().await.unwrap();
    let mut watch = subscribe(&cluster, &stays).await;
    let _watcher = watcher(&cluster, "watcher", &cluster.url(&stays), &["--flap-window", "1s"]);
    watch.expect_heartbeat("a healthy group", |beat| beat.calm).await;
    cluster.kill(&lost).unwrap();
    let first = watch.expect_peer(&lost, State::Firing).await.event.incident;
    cluster.boot(&lost).unwrap();
    watch.expect_peer(&lost, State::Resolved).await;
    eventually(async || {
        let state = fs::read_to_string(cluster.dir().join("watcher.state")).unwrap();
        (!state.contains(&first), json!(state))
    })
    .await;
    cluster.kill(&lost).unwrap();
    watch.expect_peer(&lost, State::Firing).await;
    cluster.peer_remove(&lost).await.unwrap();
    watch.expect("the removal", |event| event.reason == metawatch::subscriber::Reason::Removed).await;

    let alertmanager = Mock::default();
    let url = format!("http://{}", alertmanager.listen().await);
    let _forwarder = Forwarder::start(&cluster, &["--alertmanager", &url, "--state", "none"]);
    // The warning about the removal is held for 10 s, so any resolution would have arrived before it.
    let names = eventually(async || {
        let alerts =
            alertmanager.sent(0).await.into_iter().flat_map(|(_, body)| body.as_array().unwrap().clone());
        let names: Vec<_> = alerts.map(|alert| alert["labels"]["alertname"].clone()).collect();
        (names.contains(&json!("META_007")), json!(names))
    });
    let names = names.await.to_string();
    assert!(!names.contains("META_001"), "{names}");
}

#[tokio::test]
async fn healed_partition_blames_no_healthy_server_and_keeps_a_loss_open() {
    let mut cluster = Cluster::start(three_servers().proxied()).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let isolated = cluster.follower("").await.unwrap();
    let host = cluster.follower(&isolated).await.unwrap();
    let app = application(&cluster, &leader).await;
    let mut number = 0;
    let stream = eventually(async || {
        number += 1;
        let name = format!("SINGLE_{number}");
        let created =
            app.request_with_retry(&format!("$JS.API.STREAM.CREATE.{name}"), &json!({"name": name})).await;
        (created.unwrap()["cluster"]["leader"] == *host, json!(name))
    });
    let stream = [(stream.await.as_str().unwrap().to_owned(), 1)];
    app.fill(&stream, 20).await.unwrap();
    let mut watch = subscribe(&cluster, &leader).await;
    let mut majority = watcher(&cluster, "majority", &cluster.url(&leader), &[]);
    wait_for_file(&cluster, "majority.state.inventory", &stream[0].0).await;
    let minority = watcher(&cluster, "minority", &cluster.url(&isolated), &[]);
    wait_for_file(&cluster, "minority.state.inventory", &stream[0].0).await;
    wait_for_text(|| minority.log(), "3 of 3 peers online").await;

    cluster.routes(&isolated, Mode::Reset);
    watch.expect_peer(&isolated, State::Firing).await;
    wait_for_text(|| minority.log(), &format!("ERROR c1: {leader} is unreachable from {isolated}")).await;
    cluster.stop(&host).await.unwrap();
    fs::remove_dir_all(cluster.stream_dir(&host, &stream[0].0)).unwrap();
    cluster.boot(&host).unwrap();
    watch.expect("the loss", |event| event.check == "META_109").await;
    // Only the watcher that saw the loss can know of it once the stream has passed its old sequence.
    app.request_with_retry(&stream[0].0, &json!("first")).await.unwrap();
    app.fill(&stream, 40).await.unwrap();
    app.request_with_retry(&format!("$JS.API.STREAM.PURGE.{}", stream[0].0), &json!({})).await.unwrap();

    cluster.routes(&isolated, Mode::Pass);
    let is_settled =
        |beat: &Heartbeat| beat.watchers == 2 && beat.active.iter().all(|it| it.check == "META_109");
    for _ in 0..5 {
        watch.expect_heartbeat("the end of the partition", is_settled).await;
    }
    majority.kill().unwrap();
    for _ in 0..5 {
        watch.expect_heartbeat("the isolated watcher", |beat| beat.speaker == "minority").await;
    }
    let (_, history) = run_json(&cluster.url(&leader), ADMIN, "history").await;
    let incidents = history["incidents"].as_array().unwrap();
    let blames_leader = incidents.iter().any(|it| it["check"] == "META_001" && it["name"] == *leader);
    let keeps_loss = incidents.iter().any(|it| it["check"] == "META_109" && it["state"] == "firing");
    assert_eq!((blames_leader, keeps_loss), (false, true), "{history:#}\n{}", minority.log());
    for (check, name) in [("META_001", &*isolated), ("META_001", &*host), ("META_006", "_")] {
        assert!(incidents.iter().any(|it| it["check"] == check && it["name"] == name), "{history:#}");
    }
}

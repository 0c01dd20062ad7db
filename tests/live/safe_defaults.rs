//! Checks that whoever obeys plain `ok-to-stop`, `check` or the first step of a page loses no message.

#![allow(clippy::disallowed_methods, reason = "a test waits in real time")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use metawatch::subscriber::{Event, Severity, State};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::{Watch, Watching};
use crate::cluster::{Cluster, LONG, Layout, Node, tested_version};
use crate::fixtures::BINARY;
use crate::fixtures::commands::{ADMIN, allowed, eventually};

const SERVERS: [&str; 3] = ["s1", "s2", "s3"];

/// Returns the exit code and the output of a command.
async fn run(cluster: &Cluster, line: &str) -> (i32, String) {
    let mut command = tokio::process::Command::new(BINARY);
    command.args(line.split(' ')).args([
        "--user",
        "admin",
        "--password",
        "admin",
        "--server",
        &cluster.urls(),
    ]);
    let output = command.env_clear().output().await.unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

async fn allows(cluster: &Cluster, arguments: &str) {
    let (code, text) = run(cluster, &format!("ok-to-stop {arguments} --wait 80s")).await;
    assert_eq!(code, 0, "{arguments}: {text}");
}

/// Waits for a refusal that contains `words`, and fails at the first OK.
async fn refuses(cluster: &Cluster, arguments: &str, words: &str) {
    let deadline = Instant::now() + LONG;
    loop {
        let (code, text) = run(cluster, &format!("ok-to-stop {arguments}")).await;
        assert!(code != 0 && Instant::now() < deadline, "{arguments}: {text}");
        if text.split_whitespace().collect::<Vec<_>>().join(" ").contains(words) {
            return;
        }
        sleep(Duration::from_millis(250)).await;
    }
}

async fn start(layout: Layout) -> (Cluster, Application) {
    let cluster = Cluster::start(layout).await.unwrap();
    let app = application(&cluster, &cluster.urls()).await;
    (cluster, app)
}

fn three_servers() -> Layout {
    Layout::cluster(3).version(tested_version().as_deref())
}

async fn application(cluster: &Cluster, urls: &str) -> Application {
    drop(cluster.client_soon("app").await);
    let options = async_nats::ConnectOptions::with_user_and_password("app".into(), "app".into());
    let urls: Vec<&str> = urls.split(',').collect();
    Application(options.retry_on_initial_connect().connect(urls).await.unwrap())
}

/// Creates a stream with this many messages, and returns its leader.
async fn create(app: &Application, config: Value, messages: usize) -> String {
    let name = config["name"].as_str().unwrap();
    let info = app.request_with_retry(&format!("$JS.API.STREAM.CREATE.{name}"), &config).await.unwrap();
    app.fill(&[(name.to_owned(), 1)], messages).await.unwrap();
    info["cluster"]["leader"].as_str().unwrap_or_default().to_owned()
}

/// Creates an R1 stream with 20 messages on this server, and returns its name. The servers choose the emptiest host,
/// so that takes a few streams, and the others stay empty.
async fn create_on(app: &Application, server: &str, storage: &str) -> String {
    for name in (0..50).map(|number| format!("SINGLE_{number}")) {
        if create(app, json!({"name": name, "storage": storage}), 0).await == server {
            app.fill(&[(name.clone(), 1)], 20).await.unwrap();
            return name;
        }
    }
    panic!("no stream was placed on {server}");
}

/// Starts a watcher, and waits until its inventory has this stream.
async fn watch(cluster: &Cluster, stream: &str) -> (Watch, Sidecar) {
    let watch = cluster.observe(Watching::default()).await.unwrap();
    let watcher = Sidecar::start(cluster, Path::new(BINARY), "watcher", &cluster.urls(), &[]).unwrap();
    let (file, deadline) = (cluster.dir().join("watcher.state.inventory"), Instant::now() + LONG);
    while !fs::read_to_string(&file).unwrap_or_default().contains(stream) {
        assert!(Instant::now() < deadline, "{}", watcher.log());
        sleep(Duration::from_millis(100)).await;
    }
    (watch, watcher)
}

/// Restarts a server, and returns as soon as the new process responds.
async fn restart(cluster: &mut Cluster, server: &str, while_stopped: impl FnOnce(&mut Cluster)) {
    cluster.stop(server).await.unwrap();
    while_stopped(cluster);
    cluster.boot(server).unwrap();
    let options = async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
    let client = options.retry_on_initial_connect().connect(cluster.url(server)).await.unwrap();
    tokio::time::timeout(LONG, client.flush()).await.unwrap().unwrap();
}

#[tokio::test]
async fn memory_streams_that_a_restart_damages_block_the_stop() {
    let (cluster, app) = start(three_servers()).await;
    create(&app, json!({"name": "R3", "storage": "memory", "num_replicas": 3}), 20).await;
    create(&app, json!({"name": "FILES", "storage": "file"}), 20).await;
    create(&app, json!({"name": "EMPTY", "storage": "memory"}), 0).await;
    allows(&cluster, "--any").await;

    let host = create(&app, json!({"name": "R1", "storage": "memory"}), 20).await;
    refuses(&cluster, &host, "metawatch explain scale").await;
    refuses(&cluster, "--any", "APP/R1").await;
    allows(&cluster, &format!("{host} --keep-messages=false")).await;
    allows(&cluster, SERVERS.iter().find(|other| **other != host).unwrap()).await;
    app.request("$JS.API.STREAM.DELETE.R1", String::new(), LONG).await.unwrap();

    let mut config =
        json!({"name": "QUEUE", "storage": "memory", "num_replicas": 3, "retention": "interest"});
    create(&app, config.clone(), 0).await;
    app.create(&[("QUEUE/worker".to_owned(), 3)], "memory").await.unwrap();
    refuses(&cluster, "s1", "metawatch explain interest").await;
    config["retention"] = json!("limits");
    app.request_with_retry("$JS.API.STREAM.UPDATE.QUEUE", &config).await.unwrap();
    allows(&cluster, "s1").await;
}

#[tokio::test]
async fn rollout_ends_at_the_first_empty_volume() {
    let (mut cluster, app) = start(three_servers()).await;
    let host = create(&app, json!({"name": "SINGLE"}), 20).await;
    let next = SERVERS.iter().find(|other| **other != host).unwrap();
    let (mut watch, _watcher) = watch(&cluster, "SINGLE").await;
    restart(&mut cluster, &host, |_| {}).await;
    allows(&cluster, next).await;

    restart(&mut cluster, &host, |cluster| cluster.wipe(&host).unwrap()).await;
    refuses(&cluster, next, "META_109").await;
    let loss = watch.expect("the loss", |event| event.check == "META_109").await;
    assert_eq!(loss.event.severity, Severity::Critical, "{}", loss.summary);
}

#[tokio::test]
async fn server_removed_while_running_may_not_stop() {
    let mut layout = Layout::cluster(4);
    layout.nodes.push(Node { jetstream: false, ..Node::new("core", "c1") });
    let (cluster, app) = start(layout.version(tested_version().as_deref())).await;
    let host = cluster.follower("core").await.unwrap();
    create_on(&app, &host, "file").await;
    cluster.peer_remove(&host).await.unwrap();
    let is_disabled = |reply: &Value| reply["server"]["name"] == *host && reply["data"]["disabled"] == true;
    while !cluster.jsz().await.unwrap().iter().any(is_disabled) {}
    refuses(&cluster, &host, "metawatch explain rejoin").await;
    allows(&cluster, "core").await;
}

#[tokio::test]
async fn server_without_its_cluster_block_may_not_stop() {
    let (mut cluster, app) = start(three_servers()).await;
    create(&app, json!({"name": "ORDERS", "num_replicas": 3}), 20).await;
    let (mut watch, _watcher) = watch(&cluster, "ORDERS").await;
    let lone = cluster.follower(&cluster.server_of("watcher").await.unwrap()).await.unwrap();
    restart(&mut cluster, &lone, |cluster| cluster.reconfigure(&lone, |node| node.standalone = true)).await;
    create(&application(&cluster, &cluster.url(&lone)).await, json!({"name": "LOCAL"}), 60).await;

    refuses(&cluster, &lone, "metawatch explain standalone").await;
    let page = watch.expect("the cause", |event| event.summary.contains("without its cluster block")).await;
    assert!(page.summary.contains("Don't restart yet"), "{}", page.summary);
    assert_eq!(page.event.advice[0].command.as_deref(), Some("metawatch explain standalone"));
}

#[tokio::test]
async fn standalone_store_that_became_a_replica_is_a_gap() {
    let (mut cluster, app) = start(Layout::cluster(3).version(Some("2.14.6"))).await;
    let leader = create(&app, json!({"name": "ORDERS", "num_replicas": 3}), 20).await;
    let lone = *SERVERS.iter().find(|other| **other != leader).unwrap();
    allows(&cluster, &leader).await;
    restart(&mut cluster, lone, |cluster| {
        cluster.wipe(lone).unwrap();
        cluster.reconfigure(lone, |node| node.standalone = true);
    })
    .await;
    create(&application(&cluster, &cluster.url(lone)).await, json!({"name": "ORDERS"}), 20).await;
    restart(&mut cluster, lone, |cluster| cluster.reconfigure(lone, |node| node.standalone = false)).await;
    cluster.wait_until_healthy().await.unwrap();
    app.fill(&[("ORDERS".to_owned(), 3)], 40).await.unwrap();

    refuses(&cluster, &leader, "metawatch explain rebuild").await;
    allows(&cluster, lone).await;
}

#[tokio::test]
async fn account_that_loses_jetstream_pages() {
    let (mut cluster, app) = start(three_servers()).await;
    create(&app, json!({"name": "ORDERS", "num_replicas": 3}), 20).await;
    create(&app, json!({"name": "SINGLE"}), 20).await;
    let (mut watch, _watcher) = watch(&cluster, "SINGLE").await;
    cluster.set_extra(
        "accounts { SYS { users: [{user: admin, password: admin}] }, APP { users: [{user: app, password: app}] } }",
    );
    SERVERS.iter().for_each(|server| cluster.reload(server).unwrap());

    let is_page = |event: &Event| event.state == State::Firing && event.severity == Severity::Critical;
    let page = watch.expect("a page", is_page).await;
    assert!(page.summary.contains("the account lost JetStream"), "{}", page.summary);
    let (code, text) = run(&cluster, "check").await;
    assert_eq!(code, 2, "{text}");
    refuses(&cluster, "s1", "APP/").await;
    allows(&cluster, "s1 --ignore APP").await;
}

#[tokio::test]
async fn nothing_is_ok_while_the_servers_hold_orphans() {
    let (mut cluster, app) = start(Layout::cluster(3).version(Some("2.15.1"))).await;
    create(&app, json!({"name": "ORDERS", "num_replicas": 3}), 20).await;
    let (_watch, _watcher) = watch(&cluster, "ORDERS").await;
    for server in SERVERS {
        cluster.stop(server).await.unwrap();
    }
    SERVERS.iter().for_each(|server| cluster.boot(server).unwrap());
    allows(&cluster, "s3").await;
    let (code, text) = run(&cluster, "check --checks META_001,META_006,META_107,META_109").await;
    assert_eq!(code, 0, "{text}");

    for server in SERVERS {
        cluster.set_jetstream(server, false);
        cluster.reload(server).unwrap();
    }
    while !cluster.jsz().await.unwrap().iter().all(|reply| reply["data"]["disabled"] == true) {}
    for server in ["s1", "s2"] {
        cluster.stop(server).await.unwrap();
    }
    for server in ["s1", "s2"] {
        cluster.set_jetstream(server, true);
        cluster.boot(server).unwrap();
    }
    let deadline = Instant::now() + LONG;
    loop {
        let (text, json, stop) = tokio::join!(
            run(&cluster, "check"),
            run(&cluster, "check --format json"),
            run(&cluster, "ok-to-stop s3")
        );
        assert!(
            text.0 != 0 && json.0 != 0 && stop.0 != 0 && Instant::now() < deadline,
            "{text:?} {json:?} {stop:?}"
        );
        if stop.1.contains("META_109") {
            break;
        }
    }
}

#[tokio::test]
async fn scaling_advice_moves_the_meta_leader_during_an_upgrade_to_2_15() {
    let mut layout = Layout::cluster(3).version(Some("2.14.6"));
    layout.nodes[0].version = Some("2.15.1".to_owned());
    let (cluster, app) = start(layout).await;
    let name = create_on(&app, "s2", "memory").await;
    while cluster.leader().await.unwrap() != "s1" {
        cluster.step_down().await.unwrap();
    }
    refuses(&cluster, "s2", "First make s2 the meta leader").await;
    while cluster.leader().await.unwrap() != "s2" {
        cluster.step_down().await.unwrap();
    }
    refuses(&cluster, "s2", "while s2 is still the meta leader").await;
    let config = json!({"name": name, "storage": "memory", "num_replicas": 3});
    app.request_with_retry(&format!("$JS.API.STREAM.UPDATE.{name}"), &config).await.unwrap();
    allows(&cluster, "s2").await;
}

/// The watcher at the hub has listed the site while it was small, so it expects a list after each restart.
#[tokio::test]
async fn site_that_the_watcher_cannot_list_may_restart() {
    let hub = Node { jetstream: false, ..Node::new("hub", "hub") };
    let leaf = |name| Node { domain: "edge".into(), leaf_of: Some("hub".into()), ..Node::new(name, "edge") };
    let nodes = vec![hub, leaf("e1"), leaf("e2"), leaf("e3")];
    let layout = Layout { nodes, extra: "max_payload: 257KB\n".to_owned(), ..Layout::default() };
    let mut cluster = Cluster::start(layout.version(tested_version().as_deref())).await.unwrap();
    let (site, app) = (cluster.url("e1"), application(&cluster, &cluster.url("e1")).await);
    create(&app, json!({"name": "FIRST", "num_replicas": 3}), 1).await;
    cluster.wait_for_replies("hub", 4).await.unwrap();
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.url("hub"), &[]).unwrap();
    let saved = || fs::read_to_string(cluster.dir().join("watcher.state.inventory")).unwrap_or_default();
    eventually(async || (saved().contains("FIRST"), json!(watcher.log()))).await;
    let answer = allowed(&site, ADMIN, "e2").await;
    assert!(!answer["not_checked"].to_string().contains("earlier_losses"), "{answer:#}");

    for number in 0..6 {
        create(&app, json!({"name": format!("MORE_{number}"), "num_replicas": 3}), 1).await;
    }
    restart(&mut cluster, "e3", |_| ()).await;
    let answer = allowed(&site, ADMIN, "e2").await;
    let missing = answer["not_checked"].to_string();
    assert!(
        answer["watcher_heard"] == true && missing.contains("cannot list the streams of e1, e2"),
        "{answer:#}"
    );
}

//! Checks that data lost from disk is reported, but a deliberately deleted stream is not.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::StreamExt;
use metawatch::subscriber::{Severity, State};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::cluster::application::{Application, names};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout, Node, tested_version};

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

/// Waits until the watcher's inventory file, which lists the streams, satisfies `is_expected`.
async fn inventory_that(cluster: &Cluster, is_expected: impl Fn(&str) -> bool) {
    let saved = || fs::read_to_string(cluster.dir().join("watcher.state.inventory")).unwrap_or_default();
    let waiting = async {
        while !is_expected(&saved()) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(timeout(LONG, waiting).await.is_ok(), "{}", saved());
}

/// Runs a command as the system account's admin, and returns its JSON output.
async fn ask(cluster: &Cluster, arguments: &[&str]) -> Value {
    let mut command = tokio::process::Command::new(BINARY);
    command.args(arguments).args(["--format", "json", "--user", "admin", "--password", "admin"]);
    let output = command.args(["--server", &cluster.urls()]).env_clear().output().await.unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// Waits until `impact` lists exactly these streams and consumers as lost.
async fn expect_lost(cluster: &Cluster, wanted: &[&str]) {
    let mut list = Value::Null;
    let polling = async {
        while !names(&list["lost"]).iter().eq(wanted) {
            list = ask(cluster, &["impact"]).await;
        }
    };
    assert!(timeout(LONG, polling).await.is_ok(), "{list:#}");
}

async fn create(app: &Application, stream: &str, replicas: usize, messages: usize) {
    let assets = [(stream.to_owned(), replicas)];
    app.create(&assets, "file").await.unwrap();
    app.fill(&assets, messages).await.unwrap();
}

/// This uses 2.12.8, because later servers automatically reset a consumer that is ahead of its stream.
#[tokio::test]
async fn reports_consumer_ahead_of_stream() {
    let mut cluster = Cluster::start(Layout::cluster(3).version(Some("2.12.8"))).await.unwrap();
    let app = Application(cluster.client("app").await.unwrap());
    create(&app, "TASKS", 1, 20).await;
    let info = app.request_with_retry("$JS.API.STREAM.INFO.TASKS", &json!({})).await.unwrap();
    let host = info["cluster"]["leader"].as_str().unwrap();
    let block = cluster.stream_dir(host, "TASKS").join("msgs/1.blk");
    let size = fs::metadata(&block).unwrap().len();
    app.fill(&[("TASKS".to_owned(), 1)], 50).await.unwrap();
    for config in [
        json!({"durable_name": "worker", "ack_policy": "none"}),
        json!({"durable_name": "later", "deliver_policy": "by_start_sequence", "opt_start_seq": 1000}),
    ] {
        let subject = format!("$JS.API.CONSUMER.CREATE.TASKS.{}", config["durable_name"].as_str().unwrap());
        app.request_with_retry(&subject, &json!({"stream_name": "TASKS", "config": config})).await.unwrap();
    }
    let inbox = app.0.new_inbox();
    let messages = app.0.subscribe(inbox.clone()).await.unwrap();
    app.0.publish_with_reply("$JS.API.CONSUMER.MSG.NEXT.TASKS.worker", inbox, "50".into()).await.unwrap();
    timeout(LONG, messages.take(50).count()).await.unwrap();

    cluster.stop(host).await.unwrap();
    fs::File::options().write(true).open(&block).unwrap().set_len(size).unwrap();
    fs::remove_file(block.with_file_name("index.db")).ok();
    cluster.boot(host).unwrap();
    expect_lost(&cluster, &["TASKS", "TASKS/worker"]).await;

    cluster.wait_until_healthy().await.unwrap();
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.urls(), &[]).unwrap();
    let seen =
        watch.expect("a loss", |event| event.check == "META_109" && event.state == State::Firing).await;
    assert!(seen.summary.contains("APP/TASKS/worker will skip"), "{}", seen.summary);
}

#[tokio::test]
async fn old_backup_reports_lost_but_not_deleted_streams() {
    let mut cluster = Cluster::start(Layout::cluster(3).version(tested_version().as_deref())).await.unwrap();
    let app = Application(cluster.client("app").await.unwrap());
    create(&app, "KEPT", 3, 1).await;
    let (servers, dir) = (cluster.names(), cluster.dir());
    for server in &servers {
        cluster.stop(server).await.unwrap();
    }
    for server in &servers {
        let copied = Command::new("cp").args(["-R", "js", "copy"]).current_dir(dir.join(server)).status();
        assert!(copied.unwrap().success());
        cluster.boot(server).unwrap();
    }
    create(&app, "PALLETS", 3, 10).await;
    create(&app, "DELETED", 3, 10).await;
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.urls(), &[]).unwrap();
    inventory_that(&cluster, |saved| saved.contains("PALLETS") && saved.contains("DELETED")).await;
    app.request("$JS.API.STREAM.DELETE.DELETED", String::new(), LONG).await.unwrap();
    inventory_that(&cluster, |saved| saved.contains("PALLETS") && !saved.contains("DELETED")).await;

    for server in &servers {
        cluster.kill(server).unwrap();
    }
    for server in &servers {
        cluster.wipe(server).unwrap();
        fs::rename(dir.join(server).join("copy"), dir.join(server).join("js")).unwrap();
        cluster.boot(server).unwrap();
    }
    expect_lost(&cluster, &["PALLETS"]).await;
}

/// s1 and s2 form a new group without s3, which then holds the last copy.
#[tokio::test]
async fn restart_of_two_disabled_servers_pages() {
    let mut cluster = Cluster::start(Layout::cluster(3).version(Some("2.15.1"))).await.unwrap();
    create(&Application(cluster.client("app").await.unwrap()), "ORDERS", 3, 10).await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.urls(), &[]).unwrap();
    inventory_that(&cluster, |saved| saved.contains("ORDERS")).await;
    for server in cluster.names() {
        cluster.set_jetstream(&server, false);
        cluster.reload(&server).unwrap();
    }
    watch
        .expect_heartbeat("four pages", |beat| {
            beat.active.iter().filter(|it| it.state == State::Firing).count() == 4
        })
        .await;
    for server in ["s1", "s2"] {
        cluster.stop(server).await.unwrap();
    }
    for server in ["s1", "s2"] {
        cluster.set_jetstream(server, true);
        cluster.boot(server).unwrap();
    }
    let page = watch
        .expect("a page", |event| event.check == "META_109" && event.severity == Severity::Critical)
        .await;
    let (check, stop) = (ask(&cluster, &["check"]).await, ask(&cluster, &["ok-to-stop", "s3"]).await);
    for summary in [&page.summary, check["summary"].as_str().unwrap()] {
        assert!(
            summary.contains("APP/ORDERS") && summary.contains("Don't restart or reload yet"),
            "{summary}"
        );
    }
    assert_eq!(
        (&stop["verdict"], &stop["alerts"][0]["check"]),
        (&json!("unsafe"), &json!("META_109")),
        "{stop}"
    );
    let doomed = json!([{"server": "s3", "removed": true, "cause": "removed", "accepted": false}]);
    assert_eq!(stop["would_delete_streams"], doomed, "{stop}");
}

/// An R1 stream has no Raft node, so nothing but the position of the meta log shows that it is an orphan.
#[tokio::test]
async fn lost_meta_log_pages_before_r1_streams_are_deleted() {
    let mut cluster = Cluster::start(Layout::cluster(3).version(Some("2.15.1"))).await.unwrap();
    let app = Application(cluster.client("app").await.unwrap());
    // The first elections of a new group could outgrow a shorter log.
    for number in 0..10 {
        create(&app, &format!("S{number}"), 1, 1).await;
    }
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.urls(), &[]).unwrap();
    inventory_that(&cluster, |saved| saved.contains("S9") && saved.contains("meta_log")).await;
    for server in cluster.names() {
        cluster.stop(&server).await.unwrap();
    }
    for server in cluster.names() {
        fs::remove_dir_all(cluster.dir().join(&server).join("js/jetstream/SYS/_js_/_meta_")).unwrap();
        cluster.boot(&server).unwrap();
    }
    let page = watch
        .expect("a page", |event| event.check == "META_109" && event.severity == Severity::Critical)
        .await;
    assert!(page.summary.contains("the servers may delete APP/S0 and 9 more"), "{}", page.summary);
}

/// The servers of a leaf domain come back as observers of the hub, so they elect no leader.
#[tokio::test]
async fn undone_reload_in_leaf_domain_pages_with_the_caution() {
    let mut layout = Layout::cluster(1);
    layout.nodes[0].domain = "hub".to_owned();
    let edge = ["e1", "e2", "e3"];
    layout.nodes.extend(edge.map(|name| Node {
        domain: "edge".to_owned(),
        leaf_of: Some("c1".to_owned()),
        ..Node::new(name, "edge")
    }));
    layout.nodes[0].jetstream = false;
    let mut cluster = Cluster::start(layout.version(tested_version().as_deref())).await.unwrap();
    let options = async_nats::ConnectOptions::with_user_and_password("app".into(), "app".into());
    create(&Application(options.connect(cluster.url("e1")).await.unwrap()), "ORDERS", 3, 10).await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.urls(), &[]).unwrap();
    inventory_that(&cluster, |saved| saved.contains("ORDERS")).await;
    // A reload cannot change the domain, so the block has to stay.
    for extra in ["jetstream { enabled: false, domain: edge }", ""] {
        cluster.set_extra(extra);
        edge.iter().for_each(|server| cluster.reload(server).unwrap());
        sleep(Duration::from_secs(3)).await;
    }
    let page =
        watch.expect("a page", |event| event.check == "META_006" && event.state == State::Firing).await;
    let check = ask(&cluster, &["check", "--prefix", "no-watcher"]).await;
    for summary in [&page.summary, check["summary"].as_str().unwrap()] {
        assert!(summary.contains("Don't restart or reload yet"), "{summary}");
    }
}

/// Each replica then reports the time at which its own server skipped the first sequence.
#[tokio::test]
async fn purge_up_to_a_skipped_sequence_leaves_complete_replicas_on_2_10() {
    let cluster = Cluster::start(Layout::cluster(3).version(Some("2.10.25"))).await.unwrap();
    let app = Application(cluster.client("app").await.unwrap());
    let stream = json!({"name": "JOBS", "subjects": ["jobs.*"], "retention": "interest", "num_replicas": 3});
    let consumer =
        json!({"durable_name": "worker", "ack_policy": "explicit", "filter_subject": "jobs.wanted"});
    for (subject, body) in [
        ("$JS.API.STREAM.CREATE.JOBS", stream),
        ("$JS.API.CONSUMER.CREATE.JOBS.worker", json!({"stream_name": "JOBS", "config": consumer})),
        ("jobs.skipped", json!({})),
        ("jobs.wanted", json!({})),
        ("$JS.API.STREAM.PURGE.JOBS", json!({"seq": 2})),
    ] {
        app.request_with_retry(subject, &body).await.unwrap();
    }
    let impact = ask(&cluster, &["impact"]).await;
    assert_eq!(
        (&impact["complete"], &impact["streams"]["no_margin"]),
        (&json!(true), &json!(0)),
        "{impact:#}"
    );
}

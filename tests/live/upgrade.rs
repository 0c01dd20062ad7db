//! Follows the manual's upgrade procedure from the previous release, during an outage. Run it before each
//! release.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use metawatch::subscriber::Status;
use serde_json::json;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::cluster::application::{Application, assets};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::fixtures::commands::eventually;
use crate::fixtures::forward::{Forwarder, Mock};
use crate::fixtures::{BINARY, three};

/// How long to wait for unwanted notifications after each step. This exceeds both a forwarder's heartbeat
/// timeout and the time for which it holds notifications back at startup.
const SETTLE: Duration = Duration::from_secs(20);

fn start(cluster: &Cluster, program: &Path, host: &str, pagerduty: &str) -> (Sidecar, Forwarder) {
    let servers = format!("{},{}", cluster.url(host), cluster.urls());
    let watcher =
        Sidecar::start(cluster, program, host, &servers, &["--system", "prod", "--interval", "2s"]).unwrap();
    let (state, key) = (cluster.dir().join(format!("{host}.forward")), "k".repeat(32));
    let flags = [
        "--server",
        &servers,
        "--state",
        state.to_str().unwrap(),
        "--pagerduty",
        &key,
        "--pagerduty-url",
        pagerduty,
    ];
    (watcher, Forwarder::start_program(program, cluster, &flags, &[]))
}

/// Returns the actions that opened or resolved an alert, leaving out the repeats that PagerDuty ignores.
async fn changes(pagerduty: &Mock) -> Vec<String> {
    changes_about(pagerduty, "").await
}

/// Like [`changes`], for the alerts whose summary contains this text.
async fn changes_about(pagerduty: &Mock, summary: &str) -> Vec<String> {
    let (mut open, mut changes) = (BTreeSet::new(), Vec::new());
    for (_, event) in pagerduty.sent(0).await {
        let (key, action) = (event["dedup_key"].to_string(), event["event_action"].as_str().unwrap());
        let is_change = if action == "trigger" {
            event["payload"]["summary"].as_str().unwrap().contains(summary) && open.insert(key)
        } else {
            open.remove(&key)
        };
        changes.extend(is_change.then(|| action.to_owned()));
    }
    changes
}

#[tokio::test]
#[ignore = "needs the program of the previous release, named by METAWATCH_OLD"]
async fn upgrade_during_outage_pages_once() {
    let old = std::env::var_os("METAWATCH_OLD").expect("METAWATCH_OLD");
    let (mut cluster, pagerduty) = (three().await, Mock::default());
    let address = format!("http://{}", pagerduty.listen().await);
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let hosts = ["s1", "s2", "s3"].map(|host| (host, start(&cluster, Path::new(&old), host, &address)));
    watch.expect_heartbeat("all watch", |beat| beat.watchers == 3 && beat.status == Status::Ok).await;
    cluster.kill("s3").unwrap();
    eventually(async || (!changes(&pagerduty).await.is_empty(), json!("no page"))).await;

    let (mut replaced, mut logs) = (Vec::new(), String::new());
    for (host, (mut watcher, forwarder)) in hosts {
        watcher.signal("TERM").unwrap();
        assert_eq!(watcher.wait().unwrap(), Some(0), "{}", watcher.log());
        logs += &forwarder.stop().await;
        replaced.push(start(&cluster, Path::new(BINARY), host, &address));
        sleep(SETTLE).await;
        assert_eq!(changes(&pagerduty).await, ["trigger"], "after {host}");
    }

    cluster.boot("s3").unwrap();
    eventually(async || (changes(&pagerduty).await.len() > 1, json!("no end"))).await;
    sleep(SETTLE).await;
    assert_eq!(changes(&pagerduty).await, ["trigger", "resolve"]);
    for (watcher, forwarder) in replaced {
        logs += &(watcher.log() + &forwarder.stop().await);
    }
    assert!(!logs.contains("aside"), "a state file was not read: {logs}");
    // The mock doesn't record notifications about missing heartbeats, so check the logs instead.
    assert!(!logs.contains("heartbeats have resumed"), "{logs}");
}

/// The open incident is META_105, which depends on what the previous release has saved about the streams.
#[tokio::test]
#[ignore = "needs the program of the previous release, named by METAWATCH_OLD"]
async fn upgrade_with_lost_streams_pages_once() {
    async fn add_streams(cluster: &Cluster) {
        let (app, streams) = (Application(cluster.client_soon("app").await), assets(&[(3, 2)]));
        app.create(&streams, "file").await.unwrap();
        app.fill(&streams, 100).await.unwrap();
    }
    let old = std::env::var_os("METAWATCH_OLD").expect("METAWATCH_OLD");
    let (mut cluster, pagerduty) = (three().await, Mock::default());
    let address = format!("http://{}", pagerduty.listen().await);
    let changes = async || changes_about(&pagerduty, "without their streams").await;
    add_streams(&cluster).await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let hosts = ["s1", "s2", "s3"].map(|host| (host, start(&cluster, Path::new(&old), host, &address)));
    watch.expect_heartbeat("all watch", |beat| beat.watchers == 3 && beat.status == Status::Ok).await;
    cluster.names().iter().for_each(|name| cluster.kill(name).unwrap());
    for name in cluster.names() {
        cluster.wipe(&name).unwrap();
        cluster.boot(&name).unwrap();
    }
    watch.expect_heartbeat("META_105", |beat| beat.active.iter().any(|it| it.check == "META_105")).await;

    let mut replaced = Vec::new();
    for (host, (mut watcher, forwarder)) in hosts {
        watcher.signal("TERM").unwrap();
        assert_eq!(watcher.wait().unwrap(), Some(0), "{}", watcher.log());
        forwarder.stop().await;
        replaced.push(start(&cluster, Path::new(BINARY), host, &address));
        sleep(SETTLE).await;
    }
    assert_eq!(changes().await, ["trigger"]);
    add_streams(&cluster).await;
    // META_105 lasts at least 2 minutes, of which the upgrade has taken one.
    sleep(Duration::from_secs(60)).await;
    eventually(async || (changes().await.len() > 1, json!("no resolution"))).await;
    sleep(SETTLE).await;
    assert_eq!(changes().await, ["trigger", "resolve"]);
}

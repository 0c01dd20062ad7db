//! Tests publishing alerts to other accounts and to streams.

use std::collections::BTreeSet;
use std::path::Path;

use async_nats::Client;
use metawatch::subscriber::{State, Status};
use serde_json::json;

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, tested_version};
use crate::fixtures::alert_stream::{api, count, keep_alerts, stored, until};
use crate::fixtures::three;

const APP: [&str; 4] = ["--alert-user", "app", "--alert-password", "app"];

fn watcher(cluster: &Cluster, more: &[&str]) -> Sidecar {
    let binary = Path::new(env!("CARGO_BIN_EXE_metawatch"));
    Sidecar::start(cluster, binary, "alone", &cluster.urls(), more).unwrap()
}

fn in_app() -> Watching {
    Watching { user: "app", ..Watching::default() }
}

/// Connects to the account APP, in which the alerts are published, retrying until a server is up.
async fn app_of(cluster: &Cluster) -> Client {
    cluster.client_soon("app").await
}

#[tokio::test]
async fn publishes_to_application_account() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(in_app()).await.unwrap();
    let mut system = cluster.observe(Watching::default()).await.unwrap();
    let _watcher = watcher(&cluster, &APP);
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    assert_eq!(watch.expect_status(Status::Alerting).await.waiting, 0);
    cluster.boot(&follower).unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    assert_eq!(resolved.event.incident, firing.event.incident);
    assert!(system.seen().is_empty(), "nothing is told in the system account: {}", system.story());
}

#[tokio::test]
async fn alerts_stored_once_despite_stream_leader_crash() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(in_app()).await.unwrap();
    let app = cluster.client("app").await.unwrap();
    let more: Vec<&str> = APP.into_iter().chain(["--publish-mode", "jetstream"]).collect();
    let sidecar = watcher(&cluster, &more);
    watch.expect_status(Status::Ok).await;
    // Without a stream, the alerts are queued, and the log explains that the stream is missing.
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    watch.expect_heartbeat("an alert that waits", |beat| beat.waiting > 0).await;
    until("what is missing in the log", || async { sidecar.log().contains("(will retry): no stream ") })
        .await;
    assert!(sidecar.log().contains("nats stream add"), "{}", sidecar.log());
    cluster.boot(&follower).unwrap();
    cluster.wait_until_healthy().await.unwrap();
    keep_alerts(&app, 3).await;
    watch.expect_heartbeat("nothing waits", |beat| beat.waiting == 0 && beat.status == Status::Ok).await;
    until("the first alert in the stream", || async { stored(&app).await.len() >= 2 }).await;
    // Kill the stream's leader. The alert about that server is stored once the stream has a new leader.
    let info = api(&app, "$JS.API.STREAM.INFO.ALERTS", json!({})).await;
    let leader = info["cluster"]["leader"].as_str().unwrap().to_owned();
    cluster.kill(&leader).unwrap();
    watch.expect_peer(&leader, State::Firing).await;
    cluster.boot(&leader).unwrap();
    watch.expect_peer(&leader, State::Resolved).await;
    watch.expect_heartbeat("nothing waits", |beat| beat.waiting == 0 && beat.status == Status::Ok).await;
    let app = cluster.client("app").await.unwrap();
    until("an answer of the stream", || async { !stored(&app).await.is_empty() }).await;
    let ids = stored(&app).await;
    let once: BTreeSet<&String> = ids.iter().collect();
    assert_eq!(once.len(), ids.len(), "{ids:?}");
    let reported: BTreeSet<String> = watch.seen().iter().map(|seen| seen.event.id.clone()).collect();
    assert_eq!(once, reported.iter().collect(), "the stream holds what was told, and nothing else");
}

#[tokio::test]
async fn no_events_lost_while_alert_server_down() {
    let mut cluster = three().await;
    // Capture the alerts in a stream, because the watcher may publish before a subscriber could reconnect.
    let mut alert_server =
        Cluster::prepare(Layout::cluster(1).version(tested_version().as_deref())).await.unwrap();
    alert_server.boot("s1").unwrap();
    keep_alerts(&app_of(&alert_server).await, 1).await;
    alert_server.stop("s1").await.unwrap();
    let url = alert_server.url("s1");
    let more: Vec<&str> = APP.into_iter().chain(["--alert-server", url.as_str()]).collect();
    let sidecar = watcher(&cluster, &more);
    let follower = cluster.follower("").await.unwrap();
    until("a watcher that sees all", || async { sidecar.log().contains("3 of 3") }).await;
    assert!(sidecar.log().contains("alerts: not connected"), "{}", sidecar.log());
    cluster.stop(&follower).await.unwrap();
    until("an alert in the log", || async { sidecar.log().contains("is offline") }).await;
    // The alert fired while the `--alert-server` was down, so it must be published when that server returns.
    alert_server.boot("s1").unwrap();
    let app = app_of(&alert_server).await;
    until("the alert in the stream", || async { count(&app).await > 0 }).await;
    // Stop the `--alert-server` again, so that the watcher has to queue the resolution too.
    alert_server.stop("s1").await.unwrap();
    cluster.boot(&follower).unwrap();
    until("the end in the log", || async { sidecar.log().contains("is back") }).await;
    alert_server.boot("s1").unwrap();
    let reported = reported_by(&sidecar);
    until("every event in the stream", || async { count(&app).await >= reported.len() as u64 }).await;
    assert_eq!(stored(&app).await, reported, "each once, in order");
}

/// Returns the ids of the events that a watcher has logged.
fn reported_by(sidecar: &Sidecar) -> Vec<String> {
    let value = |line: &str, name: &str| {
        let rest = line.split_once(&format!("{name}="))?.1;
        Some(rest.split_whitespace().next()?.trim_matches('"').to_owned())
    };
    let log = sidecar.log();
    log.lines()
        .filter_map(|line| Some(format!("{}.{}", value(line, "incident")?, value(line, "seq")?)))
        .collect()
}

#[tokio::test]
async fn wrong_alert_credentials_logged_once() {
    let mut cluster = three().await;
    let sidecar = watcher(&cluster, &["--alert-user", "app", "--alert-password", "wrong"]);
    until("the trouble in the log", || async { sidecar.log().contains("alerts: not connected") }).await;
    assert!(sidecar.log().contains("check --alert-user and --alert-password"), "{}", sidecar.log());
    let follower = cluster.follower("").await.unwrap();
    until("a watcher that sees all", || async { sidecar.log().contains("3 of 3") }).await;
    cluster.stop(&follower).await.unwrap();
    until("an alert in the log", || async { sidecar.log().contains("is offline") }).await;
    cluster.boot(&follower).unwrap();
    until("the end in the log", || async { sidecar.log().contains("is back") }).await;
    assert_eq!(sidecar.log().matches("alerts: not connected").count(), 1, "{}", sidecar.log());
}

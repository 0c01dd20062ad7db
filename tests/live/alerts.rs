//! Tests the events that a subscriber receives when a server stops, returns or is removed.

use futures_util::StreamExt;
use metawatch::subscriber::{CauseKind, Event, Grounds, Reason, State, Status};

use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout, Mode, User, tested_version};
use crate::fixtures::program::run;
use crate::fixtures::three;

#[tokio::test]
async fn alert_reaches_reconnecting_subscriber() {
    let mut cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    let mut names = cluster.names();
    names.sort_by_key(|name| *name != follower);
    let urls: Vec<String> = names.iter().map(|name| cluster.url(name)).collect();
    let options = async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
    let client = options.retain_servers_order().connect(urls).await.unwrap();
    assert_eq!(client.server_info().server_name, follower);
    let mut alerts = client.subscribe("metawatch.alert.>").await.unwrap();
    client.flush().await.unwrap();
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    // The client was reconnecting when the alert was first published, so it depends on the watcher repeating
    // the event.
    let reported = async {
        loop {
            let message = alerts.next().await.unwrap();
            let event: Event = serde_json::from_slice(&message.payload).unwrap();
            if event.id == firing.event.id {
                return;
            }
        }
    };
    assert!(tokio::time::timeout(LONG, reported).await.is_ok(), "the alert is told once more");
}

#[tokio::test]
async fn leader_stop_alert_resolves_on_restart() {
    let mut cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let leader = cluster.leader().await.unwrap();
    cluster.stop(&leader).await.unwrap();
    watch.expect_peer(&leader, State::Firing).await;
    cluster.boot(&leader).unwrap();
    watch.expect_peer(&leader, State::Resolved).await;
}

#[tokio::test]
async fn peer_remove_resolves_alert() {
    let mut cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    watch.expect_peer(&follower, State::Firing).await;
    cluster.peer_remove(&follower).await.unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    assert_eq!(resolved.event.reason, Reason::Removed);
    assert_eq!(resolved.event.group.size, Some(2));
}

#[tokio::test]
async fn watcher_started_before_servers_connects_later() {
    let layout = Layout::cluster(3).version(tested_version().as_deref());
    let mut cluster = Cluster::prepare(layout).await.unwrap();
    // No server is running yet.
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    for name in cluster.names() {
        cluster.boot(&name).unwrap();
    }
    cluster.wait_until_healthy().await.unwrap();
    watch.expect_status(Status::Ok).await;
    // The server that the watcher is connected to dies. The watcher continues through another one.
    cluster.kill("s1").unwrap();
    watch.expect_peer("s1", State::Firing).await;
    cluster.boot("s1").unwrap();
    watch.expect_peer("s1", State::Resolved).await;
    watch.expect_status(Status::Ok).await;
}

#[tokio::test]
async fn no_false_alert_after_full_outage() {
    let mut cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    for name in cluster.names() {
        cluster.kill(&name).unwrap();
    }
    tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    for name in cluster.names() {
        cluster.boot(&name).unwrap();
    }
    cluster.wait_until_healthy().await.unwrap();
    watch.expect_status(Status::Ok).await;
    // META_108 is allowed, because it correctly reports afterwards that all servers were down.
    let seen = watch.stop().await;
    let fired = seen.iter().filter(|seen| seen.event.state == State::Firing);
    assert_eq!(fired.filter(|seen| seen.event.check != "META_108").count(), 0, "{seen:#?}");
}

fn restricted(name: &'static str, besides: &[&str]) -> User {
    let owned = |subjects: &[&str]| subjects.iter().map(|subject| (*subject).to_owned()).collect::<Vec<_>>();
    let mut publish = owned(&["$SYS.REQ.SERVER.PING.JSZ", "metawatch.>"]);
    publish.extend(owned(besides));
    let subscribe = owned(&["_MW.>", "$SYS.SERVER.*.SHUTDOWN", "$SYS.SERVER.*.LAMEDUCK"]);
    User { account: "SYS", name, publish, subscribe }
}

/// Permission for `JSZ` is enough to detect that a server is down. Permission for `STATSZ` also lets the
/// watcher confirm that it crashed.
#[tokio::test]
async fn crash_detected_with_minimal_permissions() {
    let statsz = ["$SYS.REQ.SERVER.PING.STATSZ", "$SYS.REQ.SERVER.*.STATSZ"];
    let layout = Layout::cluster(3).version(tested_version().as_deref());
    let layout = layout.user(restricted("least", &[])).user(restricted("better", &statsz));
    let mut cluster = Cluster::start(layout).await.unwrap();
    for (user, cause) in [("least", CauseKind::CrashedOrUnreachable), ("better", CauseKind::Crashed)] {
        let watching = Watching { user, inbox_prefix: Some("_MW"), ..Watching::default() };
        let mut watch = cluster.watch(watching).await.unwrap();
        watch.expect_status(Status::Ok).await;
        let follower = cluster.follower("").await.unwrap();
        cluster.kill(&follower).unwrap();
        let firing = watch.expect_peer(&follower, State::Firing).await;
        assert_eq!(firing.event.basis, Some(Grounds::Observed), "{user}");
        assert_eq!(firing.event.cause.as_ref().map(|cause| cause.kind), Some(cause), "{user}");
        cluster.boot(&follower).unwrap();
        watch.expect_peer(&follower, State::Resolved).await;
        cluster.wait_until_healthy().await.unwrap();
        watch.stop().await;
    }
}

/// Missing permissions give the status `unknown` and no alerts. A user outside the system account gets an
/// error.
#[tokio::test]
async fn reports_missing_permissions_or_wrong_account() {
    let mut cannot_subscribe = restricted("deaf", &[]);
    cannot_subscribe.subscribe = vec!["_ELSEWHERE.>".to_owned()];
    let mut cannot_publish = restricted("mute", &[]);
    cannot_publish.publish = vec!["metawatch.>".to_owned()];
    let layout =
        Layout::cluster(3).version(tested_version().as_deref()).user(cannot_subscribe).user(cannot_publish);
    let cluster = Cluster::start(layout).await.unwrap();
    for user in ["deaf", "mute"] {
        let watching = Watching { user, inbox_prefix: Some("_MW"), ..Watching::default() };
        let mut watch = cluster.watch(watching).await.unwrap();
        let heartbeat = watch.expect_status(Status::Unknown).await;
        assert_eq!(heartbeat.epoch.ended, "denied", "{user}: {heartbeat:?}");
        assert_eq!(watch.stop().await.len(), 0);
    }
    let output =
        run(&["view", "--once", "--user", "app", "--password", "app", "--server", &cluster.urls()], "");
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.err.contains("this user is not in the system account"), "{output:?}");
}

#[tokio::test]
async fn brief_route_resets_fire_no_alert() {
    let layout = Layout::cluster(3).version(tested_version().as_deref()).proxied();
    let mut cluster = Cluster::start(layout).await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    let servers = cluster.url(&cluster.leader().await.unwrap());
    let mut watch = cluster.watch(Watching { servers, ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    for _ in 0..3 {
        cluster.routes(&follower, Mode::Reset);
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        cluster.routes(&follower, Mode::Pass);
        cluster.wait_until_healthy().await.unwrap();
        watch.expect_status(Status::Ok).await;
    }
    let all = watch.stop().await;
    assert!(all.iter().all(|seen| seen.event.state != State::Firing), "{all:#?}");
}

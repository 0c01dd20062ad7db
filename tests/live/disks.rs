//! Tests servers that are running but cannot take part in the meta group, because of a disk or route failure.

use std::time::Duration;

use metawatch::subscriber::{CauseKind, Severity, State, Status};
use tokio::task::JoinSet;

use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, Mode, tested_version};
use crate::fixtures::commands::{ADMIN, allowed, connect, findings, refused};
use crate::support::skipped;

/// Runs a one-shot check through these servers, and returns the headlines of its faults.
async fn checked(through: &str) -> Vec<String> {
    let faults = findings(through).await.into_iter().filter(|finding| finding["verdict"] == "fault");
    faults.map(|finding| finding["summary"].as_str().unwrap().to_owned()).collect()
}

async fn check_leader_write_error(version: &str) {
    if !cfg!(target_os = "linux") {
        return skipped("a write that fails takes prlimit, which only Linux has");
    }
    let mut cluster = Cluster::start(Layout::cluster(3).version(Some(version))).await.unwrap();
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let leader = cluster.leader().await.unwrap();
    cluster.fail_writes(&leader).await.unwrap();
    let headline = format!("{leader} cannot write to its disk");
    let page = watch.expect(&headline, |event| event.summary.contains(&headline)).await.event;
    assert_eq!((page.check.as_str(), page.severity), ("META_001", Severity::Critical));
    assert!(page.summary.ends_with(" 2 of 3 peers online."), "{}", page.summary);
    assert!(page.cause.as_ref().unwrap().because[0].ends_with(": file too large"));
    assert!(checked(&cluster.urls()).await.contains(&headline));
    refused(&cluster.urls(), ADMIN, &cluster.names().into_iter().find(|name| *name != leader).unwrap()).await;
    allowed(&cluster.urls(), ADMIN, &leader).await;
    cluster.kill(&leader).unwrap();
    cluster.boot(&leader).unwrap();
    assert_eq!(watch.expect_peer(&leader, State::Resolved).await.event.incident, page.incident);
    let story = watch.story();
    assert!(watch.stop().await.iter().all(|seen| seen.event.check != "META_002"), "{story}");
}

#[tokio::test]
async fn sends_page_for_write_error_visible_only_in_raftz() {
    check_leader_write_error("2.12.8").await;
}

#[tokio::test]
async fn sends_page_when_write_error_stops_raft_node() {
    check_leader_write_error("2.15.1").await;
}

#[tokio::test]
async fn isolated_server_reported_as_running() {
    let layout = Layout::cluster(3).version(tested_version().as_deref()).proxied();
    let cluster = Cluster::start(layout).await.unwrap();
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let victim = cluster.follower("").await.unwrap();
    cluster.routes(&victim, Mode::Reset);
    let headline = format!("{victim} is running, but has no routes to the other servers");
    let event = watch.expect(&headline, |event| event.summary.contains(&headline)).await.event;
    assert_eq!((event.state, event.cause.as_ref().unwrap().kind), (State::Firing, CauseKind::PartlyCutOff));
    assert_eq!(checked(&cluster.urls()).await, [headline]);
    cluster.routes(&victim, Mode::Pass);
    assert_eq!(watch.expect_peer(&victim, State::Resolved).await.event.incident, event.incident);
}

#[tokio::test]
async fn stalled_system_route_detected_despite_app_traffic() {
    let layout = Layout::cluster(3).version(tested_version().as_deref()).proxied();
    let cluster = Cluster::start(layout).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let one = cluster.follower("").await.unwrap();
    let (other, through) = (cluster.follower(&one).await.unwrap(), cluster.url(&leader));
    let clients = [connect(&cluster.url(&one), "app").await, connect(&cluster.url(&other), "app").await];
    let mut traffic = JoinSet::new();
    for client in clients {
        traffic.spawn(async move {
            let _received = client.subscribe("chat").await.unwrap();
            while client.publish("chat", "hello".into()).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
    }
    let mut watch =
        cluster.watch(Watching { servers: through.clone(), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    // The watcher reports a route as stalled only if it has seen traffic on it before, so give it time.
    tokio::time::sleep(Duration::from_secs(12)).await;
    allowed(&through, ADMIN, &leader).await;
    cluster.route(&one, &other, Mode::HoldSystemAccount);
    assert_eq!(refused(&through, ADMIN, &leader).await["cut"].as_array().unwrap().len(), 1);
    watch.expect("META_104", |event| event.check == "META_104" && event.state == State::Firing).await;
}

#[tokio::test]
async fn check_detects_one_way_partition() {
    let layout = Layout::cluster(3).version(tested_version().as_deref()).proxied();
    let cluster = Cluster::start(layout).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let victim = cluster.follower("").await.unwrap();
    let through = cluster.url(&cluster.follower(&victim).await.unwrap());
    let mut watch =
        cluster.watch(Watching { servers: through.clone(), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    cluster.hold_messages(&victim, &leader);
    watch.expect_peer(&victim, State::Suspected).await;
    let headline = format!("{victim} is running, but the leader has lost contact with it");
    assert!(checked(&through).await.contains(&headline));
    watch.expect(&headline, |event| event.state == State::Firing && event.summary.contains(&headline)).await;
}

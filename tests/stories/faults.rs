//! Tests the alerts for a stopped, crashed, frozen or partitioned server, and for a lost quorum.

use metawatch::subscriber::{CauseKind, Grounds, Reason, State, Status};

use crate::cluster::watch::{Seen, Watching};
use crate::cluster::{Cluster, Layout, Mode, tested_version};
use crate::fixtures::faults::{check, fired, watched_through};
use crate::fixtures::{outages, three};

#[tokio::test]
async fn follower_stop_alert_resolves_on_restart() {
    let mut cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    assert_eq!(firing.event.basis, Some(Grounds::Reported));
    assert_eq!(firing.event.cause.as_ref().map(|cause| cause.kind), Some(CauseKind::Stopping));
    assert_eq!(firing.event.group.failures_left, Some(0));
    assert_eq!(firing.subject, format!("metawatch.alert.META_001.default.{follower}.firing"));
    assert_eq!(firing.summary, firing.event.summary);
    watch.expect_status(Status::Alerting).await;
    cluster.boot(&follower).unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    assert_eq!(resolved.event.reason, Reason::Recovered);
    assert_eq!(resolved.event.incident, firing.event.incident);
    assert_eq!(resolved.event.seq, firing.event.seq + 1);
    watch.expect_status(Status::Ok).await;
    let about_others =
        |seen: &&Seen| seen.event.peer.as_ref().is_none_or(|peer| peer.name.as_deref() != Some(&follower));
    let all = watch.stop().await;
    assert_eq!(all.iter().filter(about_others).count(), 0, "{all:#?}");
}

#[tokio::test]
async fn follower_crash_detected_by_lost_routes() {
    outages::crash(tested_version().as_deref()).await;
}

#[tokio::test]
async fn frozen_follower_not_reported_as_crashed() {
    outages::freeze(tested_version().as_deref()).await;
}

#[tokio::test]
async fn follower_partition_alert_resolves_when_healed() {
    let layout = Layout::cluster(3).proxied().version(tested_version().as_deref());
    let mut cluster = Cluster::start(layout).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    let mut watch = watched_through(&cluster, &leader).await;
    cluster.routes(&follower, Mode::Hold);
    let firing = watch.expect_peer(&follower, State::Firing).await;
    check(&firing, Grounds::Observed, &[CauseKind::FrozenOrPartitioned]);
    cluster.routes(&follower, Mode::Pass);
    watch.expect_peer(&follower, State::Resolved).await;
    cluster.wait_until_healthy().await.unwrap();
    watch.expect_status(Status::Ok).await;
    let about: Vec<_> = watch.stop().await;
    let names = fired(&about).into_iter().filter_map(|seen| seen.event.peer.as_ref()?.name.clone());
    assert!(names.into_iter().all(|name| name == follower), "only {follower} was away: {about:#?}");
}

#[tokio::test]
async fn lost_quorum_fires_group_and_peer_alerts() {
    outages::lost_quorum(tested_version().as_deref()).await;
}

//! Injects faults into real clusters, and checks which alerts fire and on what evidence.

#![allow(clippy::disallowed_methods, reason = "a test waits in real time")]

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use metawatch::subscriber::{CauseKind, Grounds, Reason, State, Status};

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout, Mode, Node, binary, tested_version};
use crate::fixtures::faults::{check, fired, move_leadership_from, watched, watched_through};
use crate::support::skipped;

#[tokio::test]
async fn leader_crash_fires_before_nats_marks_it_offline() {
    let (mut cluster, mut watch) = watched(Layout::cluster(5)).await;
    let leader = cluster.leader().await.unwrap();
    cluster.kill(&leader).unwrap();
    let firing = watch.expect_peer(&leader, State::Firing).await;
    check(&firing, Grounds::Observed, &[CauseKind::Crashed]);
    cluster.boot(&leader).unwrap();
    watch.expect_peer(&leader, State::Resolved).await;
}

#[tokio::test]
async fn frozen_leader_alert_resolves_when_it_resumes() {
    let layout = Layout::cluster(3).version(tested_version().as_deref());
    let mut cluster = Cluster::start(layout).await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let mut watch = watched_through(&cluster, &follower).await;
    cluster.freeze(&leader).unwrap();
    let firing = watch.expect_peer(&leader, State::Firing).await;
    check(&firing, Grounds::Observed, &[CauseKind::FrozenOrPartitioned]);
    let witnesses = &firing.event.evidence.as_ref().unwrap().witnesses;
    let second = |witness: &String| witness == "standstill" || witness == "contact";
    assert!(witnesses.iter().any(second), "{witnesses:?}");
    cluster.thaw(&leader).unwrap();
    watch.expect_peer(&leader, State::Resolved).await;
}

#[tokio::test]
async fn gateways_reveal_crash_of_only_server_in_cluster() {
    let nodes = (1..=3).map(|number| Node::new(&format!("s{number}"), &format!("c{number}")));
    let layout = Layout { nodes: nodes.collect(), ..Layout::default() };
    let layout = layout.version(tested_version().as_deref());
    let mut cluster = Cluster::start(layout).await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    let other = cluster.follower(&follower).await.unwrap();
    let mut watch = watched_through(&cluster, &other).await;
    cluster.kill(&follower).unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    check(&firing, Grounds::Observed, &[CauseKind::CrashedOrUnreachable]);
    let witnesses = &firing.event.evidence.as_ref().unwrap().witnesses;
    assert!(witnesses.iter().any(|witness| witness == "disconnected"), "{witnesses:?}");
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
}

/// The longest server freeze that must not fire an alert. A busy machine can stretch a freeze beyond this, in
/// which case the test is skipped.
const SHORT_PAUSE_MAX: Duration = Duration::from_millis(2_900);

#[tokio::test]
async fn short_freezes_and_slow_routes_fire_no_peer_alert() {
    let layout = Layout::cluster(3).proxied().version(tested_version().as_deref());
    let mut cluster = Cluster::start(layout).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    let stays = cluster.follower(&follower).await.unwrap();
    let mut watch = watched_through(&cluster, &stays).await;
    for paused in [&follower, &leader] {
        let begun = Instant::now();
        cluster.freeze(paused).unwrap();
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        cluster.thaw(paused).unwrap();
        if begun.elapsed() > SHORT_PAUSE_MAX {
            return skipped("short pauses, because this machine made one longer");
        }
        cluster.wait_until_healthy().await.unwrap();
        watch.expect_status(Status::Ok).await;
    }
    for name in cluster.names() {
        cluster.routes(&name, Mode::Slow);
    }
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_secs(6)).await;
        cluster.step_down().await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(6)).await;
    let seen = watch.stop().await;
    assert!(fired(&seen).iter().all(|seen| seen.event.check != "META_001"), "{seen:#?}");
}

#[tokio::test]
async fn lame_duck_fires_alert_before_server_exits() {
    let (mut cluster, mut watch) = watched(Layout::cluster(3)).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.lame_duck(&follower).unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    check(&firing, Grounds::Reported, &[CauseKind::Stopping]);
    cluster.wait_for_exit(&follower).await.unwrap();
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
}

#[tokio::test]
async fn server_killed_in_lame_duck_is_not_reported_as_crashed() {
    const VERSION: &str = "2.15.3";
    if binary::nats_server(Some(VERSION)).is_err() {
        return skipped(&format!("lame duck mode of nats-server {VERSION}, because it is not installed"));
    }
    let mut cluster = Cluster::start(Layout::cluster(3).version(Some(VERSION))).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    let mut watch = watched_through(&cluster, &leader).await;
    // Connect a client, because a server in lame duck mode exits immediately if it has none.
    let credentials = async_nats::ConnectOptions::with_user_and_password("app".into(), "app".into());
    let _client = credentials.connect(cluster.url(&follower)).await.unwrap();
    cluster.lame_duck(&follower).unwrap();
    let stopping = watch.expect_peer(&follower, State::Firing).await.event;
    let evidence = stopping.evidence.as_ref().unwrap();
    assert!(evidence.answers && evidence.announced.as_deref() == Some("LAMEDUCK"), "{stopping:#?}");
    cluster.kill(&follower).unwrap();
    let gone = watch.expect_peer(&follower, State::Firing).await.event;
    assert!(!gone.evidence.as_ref().unwrap().answers, "{gone:#?}");
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
    let seen = watch.stop().await;
    fired(&seen).into_iter().for_each(|seen| check(seen, Grounds::Reported, &[CauseKind::Stopping]));
}

#[tokio::test]
async fn watcher_on_majority_side_reports_partitioned_leader() {
    let layout = Layout::cluster(3).proxied().version(tested_version().as_deref());
    let mut cluster = Cluster::start(layout).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    let mut watch = watched_through(&cluster, &follower).await;
    cluster.routes(&leader, Mode::Hold);
    let firing = watch.expect_peer(&leader, State::Firing).await;
    check(&firing, Grounds::Observed, &[CauseKind::FrozenOrPartitioned]);
    cluster.routes(&leader, Mode::Pass);
    watch.expect_peer(&leader, State::Resolved).await;
    cluster.wait_until_healthy().await.unwrap();
}

#[tokio::test]
async fn quick_server_restart_fires_no_alert() {
    let (mut cluster, mut watch) = watched(Layout::cluster(3)).await;
    let follower = cluster.follower("").await.unwrap();
    for pause in [0, 500] {
        cluster.kill(&follower).unwrap();
        tokio::time::sleep(Duration::from_millis(pause)).await;
        cluster.boot(&follower).unwrap();
        cluster.wait_until_healthy().await.unwrap();
        watch.expect_status(Status::Ok).await;
    }
    let seen = watch.stop().await;
    assert!(fired(&seen).is_empty(), "{seen:#?}");
}

#[tokio::test]
async fn peer_missing_after_cluster_restart_fires_alert() {
    let (mut cluster, mut watch) = watched(Layout::cluster(3)).await;
    let missing = cluster.follower("").await.unwrap();
    for name in cluster.names() {
        cluster.stop(&name).await.unwrap();
    }
    for name in cluster.names().iter().filter(|name| **name != missing) {
        cluster.boot(name).unwrap();
    }
    watch.expect_peer(&missing, State::Firing).await;
    cluster.boot(&missing).unwrap();
    watch.expect_peer(&missing, State::Resolved).await;
    watch.expect_status(Status::Ok).await;
}

#[tokio::test]
async fn removing_running_peer_fires_only_the_removal_warning() {
    let (cluster, watch) = watched(Layout::cluster(3)).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.peer_remove(&follower).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let seen = watch.stop().await;
    let fired: Vec<_> =
        fired(&seen).iter().map(|it| (it.event.check.as_str(), it.event.severity.as_str())).collect();
    assert_eq!(fired, [("META_007", "warning")], "{seen:#?}");
}

#[tokio::test]
async fn rolling_restart_opens_one_incident_per_server() {
    let (mut cluster, mut watch) = watched(Layout::cluster(3)).await;
    for name in cluster.names() {
        cluster.stop(&name).await.unwrap();
        watch.expect_peer(&name, State::Firing).await;
        cluster.boot(&name).unwrap();
        watch.expect_peer(&name, State::Resolved).await;
        cluster.wait_until_healthy().await.unwrap();
    }
    watch.expect_status(Status::Ok).await;
    let seen = watch.stop().await;
    let mut incidents: Vec<&str> = seen.iter().map(|seen| seen.event.incident.as_str()).collect();
    incidents.sort_unstable();
    incidents.dedup();
    assert_eq!(incidents.len(), 3, "{seen:#?}");
}

#[tokio::test]
async fn supercluster_is_one_meta_group() {
    let name = |cluster: &str, number: usize| Node::new(&format!("{cluster}s{number}"), cluster);
    let nodes = ["c1", "c2"].iter().flat_map(|cluster| (1..=3).map(move |number| name(cluster, number)));
    let layout = Layout { nodes: nodes.collect(), ..Layout::default() };
    let (mut cluster, mut watch) = watched(layout).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.kill(&follower).unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    check(&firing, Grounds::Observed, &[CauseKind::Crashed]);
    assert_eq!(firing.event.group.size, Some(6));
    assert_eq!(firing.event.group.clusters, ["c1", "c2"]);
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
    let seen = watch.stop().await;
    assert_eq!(fired(&seen).len(), 1, "{seen:#?}");
}

fn hub_and_leaf() -> Layout {
    let mut layout = Layout::cluster(3);
    for node in &mut layout.nodes {
        node.domain = "hub".to_owned();
    }
    for number in 1..=3 {
        let mut node = Node::new(&format!("e{number}"), "edge");
        node.domain = "edge".to_owned();
        node.leaf_of = Some("c1".to_owned());
        layout.nodes.push(node);
    }
    layout
}

#[tokio::test]
async fn restarted_watcher_pages_when_hub_has_lost_jetstream() {
    let mut cluster = Cluster::start(hub_and_leaf().version(tested_version().as_deref())).await.unwrap();
    let on_leaf = Watching { servers: cluster.url("e1"), ..Watching::default() };
    let (program, hub) = (Path::new(env!("CARGO_BIN_EXE_metawatch")), ["s1", "s2", "s3"]);
    let mut watch = cluster.observe(on_leaf).await.unwrap();
    let mut watcher = Sidecar::start(&cluster, program, "w", &cluster.url("s1"), &[]).unwrap();
    watch.expect_heartbeat("both groups", |it| it.status == Status::Ok && it.groups.len() == 2).await;
    watcher.signal("TERM").unwrap();
    watcher.wait().unwrap();
    let mut restart_hub = |has_jetstream| {
        hub.iter().for_each(|name| cluster.kill(name).unwrap());
        for name in hub {
            cluster.set_jetstream(name, has_jetstream);
            cluster.boot(name).unwrap();
        }
    };
    restart_hub(false);
    watcher.restart().unwrap();
    let paging = watch
        .expect_heartbeat("the lost quorum", |it| {
            it.active.iter().any(|it| it.check == "META_006" && it.state == State::Firing)
        })
        .await;
    assert!(paging.active.iter().all(|it| it.group == "hub"), "{paging:#?}");
    restart_hub(true);
    let calm = watch.expect_heartbeat("calm", |it| it.calm).await;
    assert_eq!(Vec::from_iter(calm.groups.iter().map(|it| it.online)), [Some(3); 2]);
}

#[tokio::test]
async fn leaf_domain_is_separate_meta_group() {
    let (mut cluster, mut watch) = watched(hub_and_leaf()).await;
    let admin = cluster.admin().await.unwrap();
    let mut requests = admin.subscribe("$SYS.REQ.SERVER.PING.STATSZ").await.unwrap();
    admin.flush().await.unwrap();
    cluster.kill("e3").unwrap();
    let firing = watch.expect_peer("e3", State::Firing).await;
    // The watcher must request the leaf cluster's routes with a `STATSZ` ping that is filtered by domain.
    let is_for_edge = |request: async_nats::Message| async move { request.payload == r#"{"domain":"edge"}"# };
    assert!(tokio::time::timeout(LONG, requests.by_ref().any(is_for_edge)).await.unwrap());
    check(&firing, Grounds::Observed, &[CauseKind::Crashed]);
    assert_eq!(firing.event.group.domain, "edge");
    assert_eq!(firing.subject, "metawatch.alert.META_001.edge.e3.firing");
    cluster.boot("e3").unwrap();
    watch.expect_peer("e3", State::Resolved).await;
    let seen = watch.stop().await;
    assert!(fired(&seen).iter().all(|seen| seen.event.group.domain == "edge"), "{seen:#?}");
}

#[tokio::test]
async fn jetstream_disabled_by_reload_fires_alert() {
    let (mut cluster, mut watch) = watched(Layout::cluster(3)).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.set_jetstream(&follower, false);
    cluster.reload(&follower).unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    check(&firing, Grounds::Observed, &[CauseKind::JetstreamDisabled]);
}

#[tokio::test]
async fn full_disk_fires_although_peer_is_not_marked_offline() {
    // Use 2.10.25, because later versions don't reliably disable JetStream on a full disk. Skip the test if
    // that version or a small disk is unavailable; the tests that replay recorded polls cover the same fault.
    let server = binary::nats_server(Some("2.10.25"));
    if server.is_err() || !crate::cluster::tiny_disk::can_mount() {
        return skipped("a full disk takes nats-server 2.10 and the rights to mount one");
    }
    let mut layout = Layout::cluster(3).version(Some("2.10.25"));
    layout.nodes[2].tiny_disk = true;
    let mut cluster = Cluster::start(layout).await.unwrap();
    move_leadership_from(&mut cluster, "s3").await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    cluster.fill("s3").await.unwrap();
    let firing = watch.expect_peer("s3", State::Firing).await;
    check(&firing, Grounds::Observed, &[CauseKind::JetstreamDisabled]);
    assert_eq!(
        firing.event.evidence.as_ref().map(|evidence| (evidence.flag, evidence.disabled)),
        Some((Some(false), true))
    );
    let because = firing.event.cause.map(|cause| cause.because.join("; ")).unwrap_or_default();
    assert!(because.contains("could not write to stream FILL"), "{because}");
}

#[tokio::test]
async fn stream_churn_and_step_downs_fire_no_alert() {
    let (mut cluster, mut watch) = watched(Layout::cluster(3)).await;
    cluster.churn(300).await.unwrap();
    for _ in 0..3 {
        cluster.step_down().await.unwrap();
        cluster.wait_until_healthy().await.unwrap();
    }
    watch.expect_status(Status::Ok).await;
    let seen = watch.stop().await;
    assert!(fired(&seen).is_empty(), "{seen:#?}");
}

#[tokio::test]
async fn old_name_of_renamed_server_alerts_until_peer_remove() {
    let (mut cluster, mut watch) = watched(Layout::cluster(3)).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    watch.expect_peer(&follower, State::Firing).await;
    cluster.rename(&follower, "s9").unwrap();
    cluster.wait_for_replies(&cluster.leader().await.unwrap(), 3).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(watch.seen().iter().all(|seen| seen.event.state != State::Resolved), "{}", watch.story());
    cluster.peer_remove(&follower).await.unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    assert_eq!(resolved.event.reason, Reason::Removed);
}

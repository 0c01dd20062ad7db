//! Checks that each alert fires and resolves exactly once, as one incident, while watchers restart, crash and
//! take over from each other.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use metawatch::subscriber::{Event, State, Status};

use crate::cluster::Cluster;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::{Seen, Watch, Watching};
use crate::fixtures::sidecars::{active_watcher, assert_published_once, beside_each};
use crate::fixtures::three;

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

fn alone(cluster: &Cluster) -> Sidecar {
    Sidecar::start(cluster, Path::new(BINARY), "alone", &cluster.urls(), &[]).unwrap()
}

/// Waits for an event in `state` whose ID is not among the `known` events.
async fn expect_new(watch: &mut Watch, known: &[Seen], state: State) {
    let new = |event: &Event| event.state == state && known.iter().all(|seen| seen.event.id != event.id);
    if !watch.seen().iter().any(|seen| new(&seen.event)) {
        watch.expect(&format!("a new {}", state.as_str()), new).await;
    }
}

#[tokio::test]
async fn watcher_publishes_no_duplicates_after_being_frozen() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let sidecars = beside_each(&cluster);
    let first = active_watcher(&mut watch, 3).await;
    sidecars[&first].signal("STOP").unwrap();
    let second = watch.expect_heartbeat("another speaker", |beat| beat.speaker != first).await.speaker;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    watch.expect_peer(&follower, State::Firing).await;
    sidecars[&first].signal("CONT").unwrap();
    assert_eq!(active_watcher(&mut watch, 3).await, second);
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let seen = watch.stop().await;
    assert_published_once(&seen, &[(&follower, State::Firing), (&follower, State::Resolved)]);
}

#[tokio::test]
async fn alert_fires_once_when_active_watcher_loses_its_server() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let _sidecars = beside_each(&cluster);
    let first = active_watcher(&mut watch, 3).await;
    let server = first.strip_prefix("beside-").unwrap().to_owned();
    cluster.kill(&server).unwrap();
    watch.expect_peer(&server, State::Firing).await;
    cluster.boot(&server).unwrap();
    watch.expect_peer(&server, State::Resolved).await;
    active_watcher(&mut watch, 3).await;
    let seen = watch.stop().await;
    assert_published_once(&seen, &[(&server, State::Firing), (&server, State::Resolved)]);
}

#[tokio::test]
async fn active_watcher_hands_over_on_sigterm() {
    let cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let mut sidecars = beside_each(&cluster);
    let first = active_watcher(&mut watch, 3).await;
    let leaving = sidecars.get_mut(&first).unwrap();
    leaving.signal("TERM").unwrap();
    assert_eq!(leaving.wait().unwrap(), Some(0), "{}", leaving.log());
    watch.expect_heartbeat("another speaker", |beat| beat.speaker != first).await;
    // Wait separately for a count of two watchers, because the new active watcher may not have heard from the
    // remaining standby yet.
    watch.expect_heartbeat("both that are left", |beat| beat.speaker != first && beat.watchers == 2).await;
}

/// Kills the watcher with this name, as in a crash.
fn kill(sidecars: &mut BTreeMap<String, Sidecar>, name: &str) {
    sidecars.remove(name).unwrap().kill().unwrap();
}

#[tokio::test]
async fn reserve_watcher_takes_over_if_active_and_standbys_die() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let names = cluster.names();
    let start = |number: usize| {
        let order = (0..names.len()).map(|at| cluster.url(&names[(number + at) % names.len()]));
        let servers: Vec<String> = order.collect();
        let watcher = format!("watcher-{number}");
        let sidecar = Sidecar::start(&cluster, Path::new(BINARY), &watcher, &servers.join(","), &["-v"]);
        (watcher, sidecar.unwrap())
    };
    let mut sidecars: BTreeMap<String, Sidecar> = (0..8).map(start).collect();
    let first = active_watcher(&mut watch, 8).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    assert_eq!(firing.event.monitor.name, first, "the others are silent");
    let named = "has chosen this watcher as a standby";
    let standbys: Vec<String> = sidecars
        .iter()
        .filter(|(name, sidecar)| **name != first && sidecar.log().contains(named))
        .map(|(name, _)| name.clone())
        .collect();
    assert!((2..8).contains(&standbys.len()), "{standbys:?}");
    for name in standbys.iter().chain([&first]) {
        kill(&mut sidecars, name);
    }
    let second = watch.expect_heartbeat("another speaker", |beat| beat.speaker != first).await;
    assert!(sidecars.contains_key(&second.speaker), "{}", second.speaker);
    assert_eq!(second.active[0].incident, firing.event.incident);
    cluster.boot(&follower).unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    assert_eq!(resolved.event.incident, firing.event.incident);
    let seen = watch.stop().await;
    assert_published_once(&seen, &[(&follower, State::Firing), (&follower, State::Resolved)]);
}

#[tokio::test]
async fn restarted_watcher_resolves_open_incident() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let mut sidecar = alone(&cluster);
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    sidecar.kill().unwrap();
    cluster.boot(&follower).unwrap();
    cluster.wait_until_healthy().await.unwrap();
    sidecar.restart().unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    assert_eq!(resolved.event.incident, firing.event.incident);
    let seen = watch.stop().await;
    assert_published_once(&seen, &[(&follower, State::Firing), (&follower, State::Resolved)]);
}

#[tokio::test]
async fn alert_is_published_once_despite_watcher_crashes() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let mut sidecar = alone(&cluster);
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    let mut expected = Vec::new();
    for round in 0..4_u64 {
        let known = watch.seen().to_vec();
        cluster.stop(&follower).await.unwrap();
        // Vary the delays, so that the watcher is killed both before and after it publishes the alert. Its
        // first poll comes about two seconds after it starts.
        tokio::time::sleep(Duration::from_millis(round * 7)).await;
        sidecar.restart().unwrap();
        tokio::time::sleep(Duration::from_millis(1_700 + round * 60)).await;
        sidecar.restart().unwrap();
        expect_new(&mut watch, &known, State::Firing).await;
        sidecar.restart().unwrap();
        cluster.boot(&follower).unwrap();
        cluster.wait_until_healthy().await.unwrap();
        expect_new(&mut watch, &known, State::Resolved).await;
        expected.extend([(follower.as_str(), State::Firing), (follower.as_str(), State::Resolved)]);
    }
    let seen = watch.stop().await;
    assert_published_once(&seen, &expected);
}

#[tokio::test]
async fn corrupt_state_file_moved_aside() {
    let cluster = three().await;
    let state = cluster.dir().join("alone.state");
    std::fs::write(&state, "not a state file\n").unwrap();
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let sidecar = alone(&cluster);
    watch.expect_status(Status::Ok).await;
    let log = sidecar.log();
    assert!(log.contains("was not written by metawatch. It has been moved aside"), "{log}");
    assert_eq!(
        std::fs::read_to_string(cluster.dir().join("alone.state.set-aside-1")).unwrap(),
        "not a state file\n"
    );
}

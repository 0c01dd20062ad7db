//! Tests grey failures on real servers, such as crash loops, missing routes and emptied volumes.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use metawatch::subscriber::{CauseKind, Event, Heartbeat, Severity, State, Status};
use serde_json::json;

use crate::cluster::application::{Application, assets};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::{Watch, Watching};
use crate::cluster::{Cluster, LONG, Layout, Mode, tested_version};
use crate::fixtures::commands::findings;
use crate::fixtures::three;
use crate::support::texts;

async fn proxied() -> Cluster {
    Cluster::start(Layout::cluster(3).version(tested_version().as_deref()).proxied()).await.unwrap()
}

fn at(cluster: &Cluster, server: &str) -> Watching {
    Watching { servers: cluster.url(server), ..Watching::default() }
}

async fn watch_at(cluster: &Cluster, server: &str) -> Watch {
    let mut watch = cluster.watch(at(cluster, server)).await.unwrap();
    watch.expect_status(Status::Ok).await;
    watch
}

/// Waits until a newly started server accepts connections, and `count` servers respond through it.
async fn wait_for_servers(cluster: &Cluster, server: &str, count: usize) {
    let listens = async {
        while cluster.wait_for_replies(server, count).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(LONG, listens).await.unwrap();
}

async fn expect(watch: &mut Watch, check: &str, state: State) -> Event {
    watch.expect(check, |event| event.check == check && event.state == state).await.event
}

#[tokio::test]
async fn third_server_crash_fires_crash_loop_alert() {
    let mut cluster = three().await;
    let mut watch = watch_at(&cluster, "s1").await;
    let victim = cluster.follower("s1").await.unwrap();
    for crash in 1..=3 {
        cluster.kill(&victim).unwrap();
        watch.expect_peer(&victim, State::Firing).await;
        cluster.boot(&victim).unwrap();
        if crash < 3 {
            watch.expect_peer(&victim, State::Resolved).await;
        }
    }
    let event = expect(&mut watch, "META_103", State::Firing).await;
    assert_eq!(event.severity, Severity::Critical);
    assert!(event.summary.contains(&format!(": {victim} is in a crash loop: 3 unexpected")), "{event:?}");
    super::service::assets::check_crash_loop(&mut cluster, &victim).await;
}

#[tokio::test]
async fn missing_route_reported_from_every_server() {
    let cluster = proxied().await;
    let leader = cluster.leader().await.unwrap();
    let ends: Vec<String> = cluster.names().into_iter().filter(|name| *name != leader).collect();
    let between = format!("between {}", ends.join(" and "));
    let mut watch = watch_at(&cluster, &ends[0]).await;
    cluster.routes(&ends[0], Mode::Reset);
    cluster.routes(&leader, Mode::Pass);
    let event = expect(&mut watch, "META_104", State::Firing).await;
    assert!(event.severity == Severity::Warning && event.summary.contains(&between), "{event:?}");
    for server in [&leader, &ends[1]] {
        let findings = findings(&cluster.url(server)).await;
        let mut summaries = findings.iter().filter_map(|finding| finding["summary"].as_str());
        assert!(summaries.any(|summary| summary.contains(&between)), "a check at {server}: {findings:?}");
    }
    cluster.routes(&ends[0], Mode::Pass);
    assert_eq!(expect(&mut watch, "META_104", State::Resolved).await.seq, 2);
}

#[tokio::test]
async fn check_through_isolated_server_does_not_blame_peers() {
    let mut cluster = proxied().await;
    let own = cluster.follower("").await.unwrap();
    cluster.kill(&own).unwrap();
    cluster.routes(&own, Mode::Reset);
    cluster.boot(&own).unwrap();
    wait_for_servers(&cluster, &own, 1).await;
    let findings = findings(&cluster.url(&own)).await;
    let faults = findings.iter().filter(|finding| !finding["basis"].is_null());
    let faults: Vec<_> = faults.map(|finding| json!([finding["check"], finding["cause"]["kind"]])).collect();
    assert_eq!(faults, [json!(["META_006", CauseKind::PartlyCutOff])]);

    let check = async |servers: String| {
        let words = "check --deadline 9s --no-context --user admin --password admin --server";
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_metawatch"));
        String::from_utf8(command.args(words.split(' ')).arg(servers).output().await.unwrap().stdout).unwrap()
    };
    let hurried = check(cluster.url(&own)).await;
    assert!(hurried.contains(&format!("{own} has no routes")) && !hurried.contains("rescue"), "{hurried}");
    let moved = check(format!("{},{}", cluster.url(&own), cluster.urls())).await;
    assert!(moved.contains("online=2;") && !moved.contains("META_006"), "{moved}");
}

/// Starts three servers with messages in streams.
async fn with_streams(version: Option<&str>) -> Cluster {
    let cluster = Cluster::start(Layout::cluster(3).version(version)).await.unwrap();
    let (app, all) = (Application(cluster.client("app").await.unwrap()), assets(&[(3, 2)]));
    app.create(&all, "file").await.unwrap();
    app.fill(&all, 100).await.unwrap();
    cluster
}

#[tokio::test]
async fn restart_with_empty_volumes_pages() {
    let mut cluster = with_streams(tested_version().as_deref()).await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    cluster.names().iter().for_each(|name| cluster.kill(name).unwrap());
    for name in cluster.names() {
        cluster.wipe(&name).unwrap();
        cluster.boot(&name).unwrap();
    }
    // Look for the lost-streams alert (META_105) in a heartbeat, because the test's subscriber is
    // reconnecting and may miss the event.
    let beat = watch.expect_heartbeat("META_105", |beat| has_open(beat, "META_105")).await;
    let lost: Vec<_> = beat.active.iter().filter(|it| it.check == "META_105").collect();
    std::assert_matches!(lost[..], [one] if one.severity == Severity::Critical, "{beat:?}");
}

/// The election is stuck because one server is down and another has an empty store. This needs 2.12 or later,
/// because on older versions a server with an empty store votes normally.
#[tokio::test]
async fn advice_names_server_to_start_when_election_is_stuck() {
    let mut cluster = with_streams(Some("2.15.1")).await;
    let mut watch = watch_at(&cluster, "s1").await;
    cluster.stop("s2").await.unwrap();
    cluster.stop("s3").await.unwrap();
    cluster.wipe("s3").unwrap();
    // Wait until there is no leader, because a leader would let the wiped server rejoin. Check twice, because
    // a stopping leader may still be transferring leadership.
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        watch
            .expect_heartbeat("no leader", |beat| beat.groups.iter().all(|group| group.leader.is_none()))
            .await;
    }
    cluster.boot("s3").unwrap();
    let names_it =
        |event: &Event| texts(event).iter().any(|text| text.contains("start s2 with the old store"));
    assert_eq!(watch.expect("the advice to start s2", names_it).await.event.check, "META_006");
    cluster.boot("s2").unwrap();
    expect(&mut watch, "META_006", State::Resolved).await;
}

#[tokio::test]
async fn adding_jetstream_domain_does_not_duplicate_incidents() {
    let mut cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let mut incidents = BTreeSet::new();
    for name in cluster.names() {
        cluster.stop(&name).await.unwrap();
        let is_about_it = |beat: &Heartbeat| beat.active.iter().any(|it| it.name == name);
        let beat = watch.expect_heartbeat("the stop", is_about_it).await;
        incidents.extend(beat.active.into_iter().map(|it| it.incident));
        cluster.set_domain(&name, "hub");
        cluster.boot(&name).unwrap();
        watch.expect_status(Status::Ok).await;
    }
    let has_moved = |beat: &Heartbeat| matches!(&beat.groups[..], [group] if group.name.contains("hub"));
    let beat = watch.expect_heartbeat("the new name", has_moved).await;
    assert_eq!((beat.epoch.heard, beat.epoch.expected, beat.status), (3, 3, Status::Ok));
    let reported = watch.seen().iter().filter(|seen| seen.event.check == "META_001");
    incidents.extend(reported.map(|seen| seen.event.incident.clone()));
    assert_eq!(incidents.len(), 3, "{}", watch.story());
}

/// Starts a watcher for the server `name`, and waits until it has saved that server's current ID to disk.
async fn sidecar_of(cluster: &Cluster, name: &str) -> Sidecar {
    let program = Path::new(env!("CARGO_BIN_EXE_metawatch"));
    let sidecar = Sidecar::start(cluster, program, name, &cluster.url(name), &[]).unwrap();
    let options = async_nats::ConnectOptions::with_user_and_password("app".into(), "app".into());
    let run = options.connect(cluster.url(name)).await.unwrap().server_info().server_id;
    let file = cluster.dir().join(format!("{name}.state.runs"));
    let saved = async {
        while !std::fs::read_to_string(&file).is_ok_and(|runs| runs.contains(&run)) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LONG, saved).await.unwrap_or_else(|_| panic!("{}", sidecar.log()));
    sidecar
}

fn has_open(beat: &Heartbeat, check: &str) -> bool {
    beat.active.iter().any(|open| open.check == check)
}

#[tokio::test]
async fn server_crash_loop_detected_despite_watcher_crashes() {
    let mut cluster = three().await;
    let own = cluster.follower("").await.unwrap();
    let other = cluster.follower(&own).await.unwrap();
    let mut watch = cluster.observe(at(&cluster, &other)).await.unwrap();
    let mut sidecar = sidecar_of(&cluster, &own).await;
    for is_crash in [false, false, true, true, true] {
        let beat = watch.expect_heartbeat("any", |_| true).await;
        assert!(!has_open(&beat, "META_103"), "{beat:?}");
        if is_crash {
            sidecar.kill().unwrap();
            cluster.kill(&own).unwrap();
        } else {
            sidecar.signal("TERM").unwrap();
            sidecar.wait().unwrap();
            cluster.stop(&own).await.unwrap();
        }
        cluster.boot(&own).unwrap();
        cluster.wait_until_healthy().await.unwrap();
        sidecar = sidecar_of(&cluster, &own).await;
    }
    watch.expect_heartbeat("a loop", |beat| has_open(beat, "META_103")).await;
    let event = expect(&mut watch, "META_103", State::Firing).await;
    assert!(event.summary.contains(&format!(": {own} is in a crash loop: 3 unexpected")), "{event:?}");
}

#[tokio::test]
async fn unobserved_graceful_stops_do_not_count_as_crash_loop() {
    let mut cluster = three().await;
    let other = cluster.follower("s1").await.unwrap();
    let mut watch = cluster.observe(at(&cluster, "s1")).await.unwrap();
    let mut sidecar = sidecar_of(&cluster, "s1").await;
    for sees_it_down in [true, true, true, false, false, false] {
        sidecar.kill().unwrap();
        cluster.stop(&other).await.unwrap();
        if sees_it_down {
            sidecar.restart().unwrap();
            watch.expect_heartbeat("the stop", |beat| has_open(beat, "META_001")).await;
        }
        cluster.boot(&other).unwrap();
        cluster.wait_until_healthy().await.unwrap();
        if !sees_it_down {
            sidecar.restart().unwrap();
        }
        let beat = watch.expect_heartbeat("all answer", |beat| beat.epoch.heard == 3).await;
        assert!(!has_open(&beat, "META_103"), "{}", watch.story());
        watch.expect_status(Status::Ok).await;
    }
}

#[tokio::test]
async fn missing_peer_named_after_full_outage() {
    let mut cluster = three().await;
    sidecar_of(&cluster, "s1").await.kill().unwrap();
    cluster.names().iter().for_each(|name| cluster.kill(name).unwrap());
    cluster.boot("s1").unwrap();
    cluster.boot("s2").unwrap();
    wait_for_servers(&cluster, "s1", 2).await;
    let mut watch = cluster.observe(at(&cluster, "s1")).await.unwrap();
    let _sidecar = sidecar_of(&cluster, "s1").await;
    let event = watch.expect_peer("s3", State::Firing).await.event;
    assert!(event.summary.contains(" s3 "), "{event:?}");
}

#[tokio::test]
async fn restarted_watcher_detects_empty_volumes() {
    let mut cluster = with_streams(tested_version().as_deref()).await;
    sidecar_of(&cluster, "s1").await.kill().unwrap();
    cluster.names().iter().for_each(|name| cluster.kill(name).unwrap());
    for name in cluster.names() {
        cluster.wipe(&name).unwrap();
        cluster.boot(&name).unwrap();
    }
    wait_for_servers(&cluster, "s1", 3).await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let _sidecar = sidecar_of(&cluster, "s1").await;
    let event = expect(&mut watch, "META_105", State::Firing).await;
    assert!(
        event.severity == Severity::Critical && event.summary.contains("without their streams"),
        "{event:?}"
    );
}

//! Tests a watcher under adverse conditions: a hung disk, process pauses, message floods and a small
//! `max_payload`.

use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use metawatch::subscriber::{Event, State, Status};

use crate::cluster::capacity::Slot;
use crate::cluster::disk::Disk;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::{Watch, Watching};
use crate::cluster::{Cluster, LONG, Layout, tested_version};
use crate::fixtures::three;
use crate::support::skipped;

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

pub(super) fn watcher(cluster: &Cluster, more: &[&str]) -> Sidecar {
    Sidecar::start(cluster, Path::new(BINARY), "alone", &cluster.urls(), more).unwrap()
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(tokio::time::timeout(LONG, waiting).await.is_ok(), "not within {LONG:?}: {what}");
}

#[tokio::test]
async fn alerts_continue_while_state_disk_hangs() {
    let mut cluster = three().await;
    let Some(mut disk) = Disk::new(&cluster.dir()) else {
        return skipped(
            "a disk that hangs takes the rights to mount one and to freeze it (root, loop devices, fsfreeze)",
        );
    };
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let state = disk.dir().join("watcher.state");
    let mut sidecar = watcher(&cluster, &["--state", state.to_str().unwrap()]);
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    assert!(disk.set_frozen(true));
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    // Also wait for the watcher's queue to empty. It may still hold an event that adds the affected streams
    // to the alert, which must be published although the disk hangs.
    let unsaved = watch.expect_heartbeat("unsaved, all sent", |beat| beat.unsaved && beat.waiting == 0).await;
    assert_eq!((unsaved.status, unsaved.waiting), (Status::Alerting, 0), "{unsaved:?}");
    // The resolution must also be published while the disk hangs.
    cluster.boot(&follower).unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    assert_eq!(resolved.event.incident, firing.event.incident);
    assert_eq!(sidecar.log().matches("the disk is not responding").count(), 1, "{}", sidecar.log());
    // Once the disk recovers, the watcher must write its state file again.
    assert!(disk.set_frozen(false));
    watch.expect_heartbeat("one that tells that all is saved", |beat| !beat.unsaved).await;
    until("the state file written again", || sidecar.log().contains("the state file can be written again"))
        .await;
    // Shutdown must also complete while the disk hangs. Check the log, because one thread is blocked in the
    // kernel, so the process cannot exit until the disk recovers.
    assert!(disk.set_frozen(true));
    cluster.stop(&follower).await.unwrap();
    watch.expect_heartbeat("one that tells of the disk again", |beat| beat.unsaved).await;
    sidecar.signal("TERM").unwrap();
    until("the end", || sidecar.log().contains("stopped (open incidents: 1)")).await;
    assert!(disk.set_frozen(false));
    assert_eq!(sidecar.wait().unwrap(), Some(0), "{}", sidecar.log());
}

#[tokio::test]
async fn paused_watcher_loses_no_events() {
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let sidecar = watcher(&cluster, &["--interval", "500ms"]);
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    for round in 0..3_u64 {
        let pause = Duration::from_millis(round * 15);
        let known = watch.seen().len();
        cluster.stop(&follower).await.unwrap();
        stall(&sidecar, pause).await;
        expect_next(&mut watch, known, State::Firing).await;
        let known = watch.seen().len();
        cluster.boot(&follower).unwrap();
        stall(&sidecar, Duration::from_millis(800) + pause * 10).await;
        expect_next(&mut watch, known, State::Resolved).await;
        cluster.wait_until_healthy().await.unwrap();
    }
    let beat = watch.expect_heartbeat("nothing open", |beat| beat.waiting == 0 && beat.incidents == 0).await;
    assert_eq!(beat.undelivered, 0, "{beat:?}");
    let reported = announced(&sidecar.log());
    let received: std::collections::BTreeSet<String> =
        watch.seen().iter().map(|seen| seen.event.id.clone()).collect();
    assert!(reported.iter().all(|id| received.contains(id)), "told {reported:?}, heard {received:?}");
}

async fn stall(sidecar: &Sidecar, after: Duration) {
    tokio::time::sleep(after).await;
    sidecar.signal("STOP").unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    sidecar.signal("CONT").unwrap();
}

async fn expect_next(watch: &mut Watch, known: usize, state: State) {
    if !watch.seen()[known..].iter().any(|seen| seen.event.state == state) {
        watch.expect(&format!("a new {}", state.as_str()), |event| event.state == state).await;
    }
}

/// Returns the ids of the events that a watcher has logged.
fn announced(log: &str) -> Vec<String> {
    let value = |line: &str, name: &str| {
        let rest = line.split_once(&format!("{name}="))?.1;
        Some(rest.split_whitespace().next()?.trim_matches('"').to_owned())
    };
    let id = |line: &str| Some(format!("{}.{}", value(line, "incident")?, value(line, "seq")?));
    log.lines().filter_map(id).collect()
}

#[tokio::test]
async fn request_flood_does_not_stall_polls() {
    let _core = Slot::whole_core().await;
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let sidecar = watcher(&cluster, &[]);
    watch.expect_status(Status::Ok).await;
    let flood = cluster.admin().await.unwrap();
    let mut floods = tokio::task::JoinSet::new();
    for subject in
        ["metawatch.view", "metawatch.check", "metawatch.alerts", "$SRV.PING", "metawatch.watcher.stranger"]
    {
        let flood = flood.clone();
        floods.spawn(async move {
            let inbox = flood.new_inbox();
            let mut ticks = tokio::time::interval(Duration::from_millis(10));
            loop {
                ticks.tick().await;
                // 20 messages every 10 ms on each of five subjects make 10,000 a second.
                for _ in 0..20 {
                    flood.publish_with_reply(subject, inbox.clone(), "{}".into()).await.ok();
                }
            }
        });
    }
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    watch.expect_peer(&follower, State::Firing).await;
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
    let before = watch.expect_heartbeat("refused messages", |beat| beat.refused > 10_000).await;
    let number = |id: &str| id.rsplit('-').next().and_then(|number| number.parse::<u64>().ok()).unwrap();
    let first = number(&before.epoch.id);
    watch.expect_heartbeat("ten epochs more", |beat| number(&beat.epoch.id) >= first + 10).await;
    if let Some(bytes) = sidecar.resident() {
        assert!(bytes < 300 << 20, "{bytes} bytes");
    }
    floods.shutdown().await;
}

#[tokio::test]
async fn small_max_payload_shortens_or_drops_events() {
    let mut cluster = three().await;
    for (limit, fits) in [(1_024, true), (600, false)] {
        let mut layout = Layout::cluster(1).version(tested_version().as_deref());
        layout.extra = format!("max_payload: {limit}\n");
        let mut alert_server = Cluster::prepare(layout).await.unwrap();
        alert_server.boot("s1").unwrap();
        let client = alert_server.client_soon("app").await;
        let mut received = client.subscribe("metawatch.alert.>").await.unwrap();
        client.flush().await.unwrap();
        let url = alert_server.url("s1");
        let app = [
            "--alert-user",
            "app",
            "--alert-password",
            "app",
            "--alert-server",
            url.as_str(),
            "--state",
            "none",
        ];
        let sidecar = watcher(&cluster, &app);
        until("a watcher that sees all", || sidecar.log().contains("3 of 3")).await;
        let follower = cluster.follower("").await.unwrap();
        cluster.stop(&follower).await.unwrap();
        if fits {
            let message = tokio::time::timeout(LONG, received.next()).await.expect("an event").unwrap();
            let event: Event = serde_json::from_slice(&message.payload).unwrap();
            assert_eq!(event.peer.as_ref().and_then(|peer| peer.name.as_ref()), Some(&follower));
            assert!(!event.left_out.is_empty());
        } else {
            let log = || sidecar.log();
            until("a word about the limit", || log().contains("max_payload is only 600 bytes")).await;
            until("a word about the loss", || log().contains("so far): it cannot be published")).await;
        }
        cluster.boot(&follower).unwrap();
        cluster.wait_until_healthy().await.unwrap();
        drop(sidecar);
    }
}

#[tokio::test]
async fn watcher_stays_active_during_flood_of_invalid_messages() {
    let _core = Slot::whole_core().await;
    let cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let sidecar = watcher(&cluster, &["--state", "none"]);
    let first = watch.expect_status(Status::Ok).await;
    let flood = cluster.admin().await.unwrap();
    let flooding = tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        loop {
            ticks.tick().await;
            // 10,000 messages a second.
            for number in 0..100 {
                let subject = format!("metawatch.watcher.stranger-{}", number % 10);
                flood.publish(subject, "{\"v\":1,\"name\":\"stranger\"}".into()).await.ok();
            }
        }
    });
    let number = |id: &str| id.rsplit('-').next().and_then(|number| number.parse::<u64>().ok()).unwrap();
    let begin = number(&first.epoch.id);
    let last = watch.expect_heartbeat("30 epochs more", |beat| number(&beat.epoch.id) >= begin + 30).await;
    flooding.abort();
    let lost = last.lost.get("peer_messages").copied().unwrap_or_default();
    assert!(lost > 50_000, "{last:?}");
    // The flood must not have made the watcher give up the active role.
    let log = sidecar.log();
    assert!(
        !log.contains("lost contact") && !log.contains("cannot communicate with other watchers"),
        "{log}"
    );
    assert_eq!(
        log.matches("dropped invalid or excess messages on the watchers' subjects").count(),
        1,
        "{log}"
    );
}

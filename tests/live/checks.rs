//! Triggers checks other than META_001 (an offline peer) on real servers.

use std::time::Duration;

use futures_util::StreamExt;
use metawatch::subscriber::{CauseKind, Diagnosis, Event, Severity, State, Status};

use crate::cluster::watch::{Seen, Watch, Watching};
use crate::cluster::{Cluster, Layout, tested_version};
use crate::fixtures::{in_time, three};

/// Returns watcher options that enable every check.
fn all() -> Watching {
    Watching { flags: "--checks all", ..Watching::default() }
}

async fn expect(watch: &mut Watch, check: &str, state: State) -> Seen {
    let what = format!("{check} {}", state.as_str());
    watch.expect(&what, |event| event.check == check && event.state == state).await
}

/// Sends one request of an application to the JetStream API.
async fn api_request(client: &async_nats::Client, subject: &str, payload: impl Into<Vec<u8>>) -> String {
    let reply = client.request(subject.to_owned(), payload.into().into()).await.unwrap();
    String::from_utf8_lossy(&reply.payload).into_owned()
}

#[tokio::test]
async fn storage_alert_escalates_to_critical() {
    let cluster = three().await;
    let admin = cluster.admin().await.unwrap();
    let mut critical = admin.subscribe("metawatch.critical.>").await.unwrap();
    admin.flush().await.unwrap();
    // The storage limits are percentages of 256 MB, so the alert is a warning from 7.7 MB, and critical from
    // 12.8 MB.
    let flags = "--checks all --max-assets 2 --storage-warning 3 --storage-critical 5";
    let mut watch = cluster.watch(Watching { flags, ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let app = cluster.client("app").await.unwrap();
    let create = r#"{"name":"S","subjects":["s"],"num_replicas":3,"storage":"file"}"#;
    let created = api_request(&app, "$JS.API.STREAM.CREATE.S", create).await;
    assert!(!created.contains("\"error\""), "{created}");
    let grown = expect(&mut watch, "META_005", State::Firing).await;
    assert_eq!(grown.event.severity, Severity::Warning);
    let store = async |blocks: usize| {
        for _ in 0..blocks {
            api_request(&app, "s", vec![b'x'; 500_000]).await;
        }
    };
    store(19).await;
    let warned = expect(&mut watch, "SERVER_019", State::Firing).await.event;
    assert_eq!(
        (warned.severity, warned.cause.as_ref().unwrap().kind),
        (Severity::Warning, CauseKind::StorageFilling)
    );
    let calm = watch.expect_heartbeat("calm", |heartbeat| heartbeat.calm).await;
    assert_eq!(calm.status, Status::Alerting);
    store(14).await;
    let worse = |event: &Event| event.check == "SERVER_019" && event.severity == Severity::Critical;
    let worse = watch.expect("a critical storage", worse).await;
    assert!(
        worse.event.seq > 1 && worse.event.summary.contains("of its JetStream storage limit"),
        "{worse:?}"
    );
    watch.expect_heartbeat("no calm", |heartbeat| !heartbeat.calm).await;
    let copy = in_time("the critical copy", critical.next()).await.unwrap();
    let copied: Event = serde_json::from_slice(&copy.payload).unwrap();
    assert_eq!(copied.severity, Severity::Critical);
    assert!(copy.subject.starts_with("metawatch.critical.SERVER_019.default."), "{}", copy.subject);
    assert_eq!(copy.subject.as_str(), worse.subject.replace(".alert.", ".critical."));
    assert_eq!(copied, worse.event);
    api_request(&app, "$JS.API.STREAM.DELETE.S", "").await;
    let over = |event: &Event| worse.event.incident == event.incident && event.state == State::Resolved;
    let over = watch.expect("room in the storage", over).await;
    assert_eq!(over.event.severity, Severity::Critical);
    watch.expect_status(Status::Ok).await;
    // Every incident that fired on `metawatch.critical.>` must also resolve there.
    let mut open = 1;
    while open > 0 {
        let copy = tokio::time::timeout(Duration::from_secs(30), critical.next()).await.unwrap().unwrap();
        let event: Event = serde_json::from_slice(&copy.payload).unwrap();
        match event.state {
            State::Resolved => open -= 1,
            State::Firing | State::Suspected => open += 1,
        }
    }
    watch.stop().await;
}

/// Repeats the step-down until another server leads, because the old leader can win the election again.
async fn change_leader(cluster: &Cluster) {
    let before = cluster.leader().await.unwrap();
    for _ in 0..5 {
        cluster.step_down().await.unwrap();
        for _ in 0..100 {
            if cluster.leader().await.unwrap() != before {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    panic!("{before} is still the leader");
}

/// By default, a rolling restart fires only META_001. With all checks enabled, leader changes, a restart and
/// a smaller meta group each fire an alert.
#[tokio::test]
async fn optional_checks_fire_only_when_enabled() {
    let mut cluster = three().await;
    let mut usual = cluster.watch(Watching::default()).await.unwrap();
    usual.expect_status(Status::Ok).await;
    // With the default checks, a rolling restart must raise only offline-peer alerts (META_001).
    for name in cluster.names() {
        cluster.stop(&name).await.unwrap();
        usual.expect_peer(&name, State::Firing).await;
        cluster.boot(&name).unwrap();
        usual.expect_peer(&name, State::Resolved).await;
        cluster.wait_until_healthy().await.unwrap();
    }
    usual.expect_status(Status::Ok).await;
    let reported = usual.stop().await;
    assert!(reported.iter().all(|seen| seen.event.check == "META_001"), "{reported:?}");

    let mut watch = cluster.watch(all()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    for _ in 0..2 {
        change_leader(&cluster).await;
        // Give the watcher time to observe each leader.
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    let flapping = expect(&mut watch, "META_003", State::Firing).await.event;
    assert_eq!(flapping.measure.map(|measure| measure.value), Some(2), "{flapping:?}");
    if tested_version().is_none_or(|version| version != "2.10.25") {
        let diagnosed = |event: &Event| event.check == "META_003" && !event.diagnosis.is_empty();
        let diagnosed = watch.expect("the terms", diagnosed).await.event.diagnosis;
        let leads = |diagnosis: &Diagnosis| {
            diagnosis.asked == "RAFTZ" && diagnosis.says.starts_with("leads in term ")
        };
        assert!(diagnosed.iter().any(leads), "{diagnosed:?}");
    }
    let follower = cluster.follower("").await.unwrap();
    cluster.kill(&follower).unwrap();
    cluster.boot(&follower).unwrap();
    let restarted = expect(&mut watch, "SERVER_008", State::Firing).await.event;
    assert_eq!(restarted.peer.as_ref().and_then(|peer| peer.name.as_ref()), Some(&follower));
    cluster.wait_until_healthy().await.unwrap();
    cluster.stop(&follower).await.unwrap();
    watch.expect_peer(&follower, State::Firing).await;
    cluster.peer_remove(&follower).await.unwrap();
    let smaller = expect(&mut watch, "META_007", State::Firing).await.event;
    let caution = "Don't start or reconnect it with its old store";
    assert_eq!(smaller.summary, format!("c1: {follower} was removed from the meta group. {caution}."));
    let because = smaller.cause.as_ref().unwrap().because.as_slice();
    assert_eq!(because, [format!("{follower} was removed while it was down")]);
    watch.stop().await;
}

#[tokio::test]
async fn server_version_mismatch_fires_alert() {
    let mut layout = Layout::cluster(3).version(tested_version().as_deref());
    let other = if tested_version().as_deref() == Some("2.12.8") { "2.15.1" } else { "2.12.8" };
    if crate::cluster::binary::nats_server(Some(other)).is_err() {
        crate::support::skipped("mixed versions: the other version cannot be had");
        return;
    }
    layout.nodes[2].version = Some(other.to_owned());
    let cluster = Cluster::start(layout).await.unwrap();
    let mut watch = cluster.watch(all()).await.unwrap();
    let reported = expect(&mut watch, "SERVER_002", State::Firing).await.event;
    assert_eq!(reported.peer.as_ref().and_then(|peer| peer.name.as_deref()), Some("s3"));
    assert!(
        reported.summary.starts_with(&format!("c1: s3 is running nats-server {other} instead of ")),
        "{}",
        reported.summary
    );
    watch.stop().await;
}

#[tokio::test]
async fn meta_rescue_resolves_quorum_alert_but_not_peer_alerts() {
    if tested_version().is_some_and(|version| !version.starts_with("2.15")) {
        return crate::support::skipped("a lowered quorum, because only 2.15 has the request");
    }
    let mut cluster = three().await;
    let survivor = cluster.follower("").await.unwrap();
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let dead: Vec<String> = cluster.names().into_iter().filter(|name| *name != survivor).collect();
    for name in &dead {
        cluster.kill(name).unwrap();
    }
    let lost = expect(&mut watch, "META_006", State::Firing).await.event;
    let admin = cluster.client_soon("admin").await;
    let mut response = String::new();
    // Retry, because the surviving server rejects the request to lower the quorum until it notices that the
    // leader is gone.
    for _ in 0..60 {
        response = api_request(&admin, "$JS.API.META.RESCUE", r#"{"quorum_needed":1}"#).await;
        if response.contains(r#""new_quorum":1"#) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert!(response.contains(r#""new_quorum":1"#), "{response}");
    let stands = "an operator lowered the quorum of meta group default to 1 of 3 (rescue)";
    let beat = watch
        .expect_heartbeat("the lowered quorum", |beat| beat.notes.iter().any(|note| note == stands))
        .await;
    assert_eq!(beat.status, Status::Alerting);
    let over =
        watch.expect("the end", |event| event.incident == lost.incident && event.state == State::Resolved);
    over.await;
    let beat = watch.expect_heartbeat("the dead", |_| true).await;
    let still: Vec<&str> = beat.active.iter().map(|open| open.check.as_str()).collect();
    assert_eq!(still, ["META_001", "META_001"], "{beat:?}");
    watch.stop().await;
}

//! Tests `--planned-grace`, including across a watcher takeover and restart.

use std::path::Path;

use metawatch::subscriber::{CauseKind, Severity, State, Status};

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;

#[tokio::test]
async fn planned_stop_stays_warning_until_another_server_fails() {
    let mut cluster = crate::fixtures::three().await;
    let leader = cluster.leader().await.unwrap();
    let stopped = cluster.follower("").await.unwrap();
    let crashed = cluster.follower(&stopped).await.unwrap();
    let url = cluster.url(&leader);
    let mut watch = cluster.observe(Watching { servers: url.clone(), ..Watching::default() }).await.unwrap();
    let binary = Path::new(env!("CARGO_BIN_EXE_metawatch"));
    let start = |name| Sidecar::start(&cluster, binary, name, &url, &["--planned-grace", "1h"]).unwrap();
    let mut first = start("first");
    watch.expect_status(Status::Ok).await;
    let mut second = start("second");
    watch.expect_heartbeat("two watchers", |beat| beat.watchers == 2).await;

    cluster.stop(&stopped).await.unwrap();
    let planned = watch.expect_peer(&stopped, State::Firing).await.event;
    assert_eq!(planned.severity, Severity::Warning, "{}", planned.summary);
    first.kill().unwrap();
    let beat = watch.expect_heartbeat("a takeover", |beat| beat.speaker == "second" && beat.calm).await;
    second.restart().unwrap();
    watch.expect_heartbeat("a restart", |next| next.monitor != beat.monitor && next.calm).await;

    cluster.kill(&crashed).unwrap();
    let paged = watch
        .expect("a page", |event| event.incident == planned.incident && event.severity == Severity::Critical)
        .await;
    assert_eq!(paged.event.since, planned.since);
    assert!(paged.event.summary.contains("), and "), "{}", paged.event.summary);
}

#[tokio::test]
async fn planned_stop_pages_if_server_returns_without_jetstream() {
    let mut cluster = crate::fixtures::three().await;
    let url = cluster.url(&cluster.leader().await.unwrap());
    let stopped = cluster.follower("").await.unwrap();
    let mut watch = cluster.observe(Watching { servers: url.clone(), ..Watching::default() }).await.unwrap();
    let binary = Path::new(env!("CARGO_BIN_EXE_metawatch"));
    let _sidecar = Sidecar::start(&cluster, binary, "only", &url, &["--planned-grace", "15s"]).unwrap();
    watch.expect_status(Status::Ok).await;

    cluster.stop(&stopped).await.unwrap();
    let planned = watch.expect_peer(&stopped, State::Firing).await.event;
    assert_eq!(planned.severity, Severity::Warning, "{}", planned.summary);
    cluster.set_jetstream(&stopped, false);
    cluster.boot(&stopped).unwrap();
    let paged = watch.expect("a page", |event| event.severity == Severity::Critical).await.event;
    assert_eq!(paged.incident, planned.incident);
    assert_eq!(
        paged.cause.as_ref().map(|cause| cause.kind),
        Some(CauseKind::JetstreamDisabled),
        "{}",
        paged.summary
    );
    assert!(
        paged.summary.contains("JetStream disabled") && !paged.summary.contains("not back"),
        "{}",
        paged.summary
    );
}

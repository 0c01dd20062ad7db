//! Tests what an application can send to a watcher, with and without the optional service exports.

use async_nats::RequestErrorKind;

use super::*;
use crate::fixtures::BINARY;
use crate::fixtures::accounts::with_service_exports;
use crate::fixtures::commands::connect;
use crate::support::OVERFLOWING_DURATIONS;

#[tokio::test]
async fn application_receives_alerts_but_reaches_no_watcher() {
    let mut cluster = with_accounts("user.conf").await;
    let mut watch = cluster.observe(seen_by("app")).await.unwrap();
    let _sidecar = watcher(&cluster, "metawatch", &["--inbox-prefix", "_METAWATCH"]);
    watch.expect_status(Status::Ok).await;
    cluster.kill("s3").unwrap();
    watch.expect_peer("s3", State::Firing).await;
    // The observer subscribes to all of these subjects, so it would count as a responder.
    watch.stop().await;

    let url = cluster.url("s1");
    for format in ["text", "json"] {
        let mut listen = tokio::process::Command::new(BINARY);
        listen.args("listen --no-context --user app --password app --once --for 60s".split(' '));
        let output = listen.args(["--server", &url, "--format", format]).env_clear().output().await.unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("c1: s3 crashed."), "{output:?}");
    }
    let app = connect(&url, "app").await;
    let endpoints = ["alerts", "view", "check", "history", "impact", "ok-to-stop", "watcher.page"];
    for subject in endpoints.map(|name| format!("metawatch.{name}")).into_iter().chain(["$SRV.PING".into()]) {
        let reply = app.request(subject.clone(), "".into()).await;
        assert_eq!(reply.err().map(|error| error.kind()), Some(RequestErrorKind::NoResponders), "{subject}");
    }
}

#[tokio::test]
async fn crash_still_pages_after_overflowing_durations() {
    let mut cluster = with_accounts_of(&with_service_exports(&shipped("user.conf"))).await;
    let mut watch = cluster.observe(seen_by("app")).await.unwrap();
    let sidecar = watcher(&cluster, "metawatch", &["--inbox-prefix", "_METAWATCH"]);
    watch.expect_status(Status::Ok).await;
    let app = connect(&cluster.url("s1"), "app").await;
    let invalid = OVERFLOWING_DURATIONS.map(|since| (since, Some("400")));
    for (since, expected) in invalid.into_iter().chain([("86400000000000ns", None)]) {
        let reply =
            app.request("metawatch.alerts", json!({"history": {"since": since}}).to_string().into()).await;
        let headers = reply.unwrap_or_else(|_| panic!("{}", sidecar.log())).headers.unwrap_or_default();
        assert_eq!(headers.get("Nats-Service-Error-Code").map(|code| code.as_str()), expected, "{since}");
    }
    cluster.kill("s3").unwrap();
    watch.expect_peer("s3", State::Firing).await;
}

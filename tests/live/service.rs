//! Tests the NATS micro service that a running watcher provides.

pub(super) mod assets;
mod dead_hosts;
mod gate;

use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use metawatch::subscriber::{State, Status};
use serde_json::Value;

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout, User, tested_version};
use crate::fixtures::three;

async fn call_endpoint(client: &Client, topic: &str, body: Vec<u8>) -> (Option<String>, Value) {
    let asked = client.request(format!("metawatch.{topic}"), body.into());
    let response = tokio::time::timeout(LONG, asked).await.unwrap().unwrap();
    let headers = response.headers.unwrap_or_default();
    let code = headers.get("Nats-Service-Error-Code").map(ToString::to_string);
    (code, serde_json::from_slice(&response.payload).unwrap_or_default())
}

#[tokio::test]
async fn endpoints_report_current_status_and_alerts() {
    let mut cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let client = cluster.admin().await.unwrap();
    let (code, verdict) = call_endpoint(&client, "check", Vec::new()).await;
    assert_eq!((code, verdict["status"].as_str(), verdict["code"].as_u64()), (None, Some("OK"), Some(0)));
    let (code, view) = call_endpoint(&client, "view", b"{}".to_vec()).await;
    assert_eq!((code, view["groups"][0]["peers"].as_array().map(Vec::len)), (None, Some(3)), "{view:#}");
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    let client = cluster.admin().await.unwrap();
    let (_, alerts) = call_endpoint(&client, "alerts", Vec::new()).await;
    assert_eq!(alerts["status"], "alerting");
    assert_eq!(alerts["alerts"][0]["incident"], firing.event.incident.as_str(), "{alerts:#}");
    assert_eq!(alerts["alerts"][0]["name"], follower.as_str());
    let (_, verdict) = call_endpoint(&client, "check", Vec::new()).await;
    assert_eq!((verdict["status"].as_str(), verdict["code"].as_u64()), (Some("CRITICAL"), Some(2)));
}

#[tokio::test]
async fn rejects_bad_requests_and_limits_floods() {
    let cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let client = cluster.admin().await.unwrap();
    for nonsense in [vec![b'x'; 100_000], b"}{".to_vec(), b"[]".to_vec(), vec![0xff]] {
        let (code, _) = call_endpoint(&client, "view", nonsense).await;
        assert_eq!(code.as_deref(), Some("400"));
    }
    assert_eq!(call_endpoint(&client, "view", b" {} ".to_vec()).await.0, None);
    // The service must not respond if the reply subject is missing or reserved, such as an alert or system
    // subject.
    let mut own = client.subscribe("metawatch.alert.>").await.unwrap();
    client.publish("metawatch.view", "".into()).await.unwrap();
    for reply in ["metawatch.alert.META_001.default.s1.firing", "$SYS.REQ.SERVER.PING", "$JS.API.STREAM.LIST"]
    {
        client.publish_with_reply("metawatch.check", reply, "".into()).await.unwrap();
    }
    let before = watch.expect_heartbeat("refused requests", |beat| beat.refused >= 8).await;
    assert_eq!(before.lost.get("requests"), None, "a mistyped request is no loss");
    let polling: Vec<_> = (0..200).map(|_| call_endpoint(&client, "check", Vec::new())).collect();
    let responses = futures_util::future::join_all(polling).await;
    let answered = responses.iter().filter(|(code, _)| code.is_none()).count();
    let busy = responses.iter().filter(|(code, _)| code.as_deref() == Some("429")).count();
    assert!(answered > 0 && answered + busy == 200, "{answered} answered, {busy} sent away");
    let after = watch.expect_status(Status::Ok).await;
    let number = |beat: &metawatch::subscriber::Heartbeat| {
        beat.epoch.id.rsplit('-').next().and_then(|number| number.parse::<u64>().ok()).unwrap()
    };
    assert!(number(&after) - number(&before) < 60, "200 requests are not 200 epochs");
    let strange = tokio::time::timeout(Duration::from_millis(500), own.next()).await;
    assert!(strange.is_err(), "an answer went to an alert subject: {strange:?}");
}

/// Sends a request, and collects responses until none has arrived for a second.
async fn request_all(client: &Client, subject: &str) -> Vec<Value> {
    let inbox = client.new_inbox();
    let mut responses = client.subscribe(inbox.clone()).await.unwrap();
    client.publish_with_reply(subject.to_owned(), inbox, "".into()).await.unwrap();
    let mut all = Vec::new();
    while let Ok(Some(response)) = tokio::time::timeout(Duration::from_secs(1), responses.next()).await {
        all.push(serde_json::from_slice(&response.payload).unwrap_or_default());
    }
    all
}

/// Both watchers are discoverable, but only one responds to each endpoint request.
#[tokio::test]
async fn both_watchers_are_discoverable_but_only_one_responds() {
    let cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_metawatch"));
    let _other = Sidecar::start(&cluster, binary, "other", &cluster.urls(), &[]).unwrap();
    watch.expect_heartbeat("two watchers", |beat| beat.watchers == 2).await;
    let client = cluster.admin().await.unwrap();
    for subject in ["$SRV.PING", "$SRV.PING.metawatch"] {
        let found = request_all(&client, subject).await;
        let names: std::collections::BTreeSet<&str> =
            found.iter().filter_map(|found| found["metadata"]["name"].as_str()).collect();
        assert_eq!(names, ["metawatch", "other"].into(), "{subject}: {found:#?}");
    }
    assert_eq!(request_all(&client, "metawatch.check").await.len(), 1, "one of them answers");
    let info = &request_all(&client, "$SRV.INFO.metawatch").await[0];
    let subjects: Vec<_> = info["endpoints"].as_array().unwrap().iter().map(|one| &one["subject"]).collect();
    assert_eq!(
        subjects,
        [
            "metawatch.view",
            "metawatch.alerts",
            "metawatch.check",
            "metawatch.history",
            "metawatch.impact",
            "metawatch.ok-to-stop"
        ],
        "{info:#}"
    );
    let stats = request_all(&client, "$SRV.STATS.metawatch").await;
    let checks: u64 = stats.iter().filter_map(|one| one["endpoints"][2]["num_requests"].as_u64()).sum();
    assert_eq!(checks, 1, "{stats:#?}");
    let own = format!("$SRV.PING.metawatch.{}", info["id"].as_str().unwrap());
    assert_eq!(request_all(&client, &own).await.len(), 1);
    // A request must not be able to direct a response to a reserved subject, and an invalid reply subject
    // must not stop the service.
    let mut strange = client.subscribe("metawatch.alert.>").await.unwrap();
    for reply in
        ["metawatch.alert.META_001.default.s1.firing", "$JS.API.STREAM.PURGE.A", "a..b", "a.*", ".", ">"]
    {
        for verb in ["PING", "INFO", "STATS"] {
            client.publish_with_reply(format!("$SRV.{verb}"), reply, "".into()).await.ok();
        }
        client.publish_with_reply("metawatch.alerts", reply, "".into()).await.ok();
    }
    client.publish("$SRV.PING", "".into()).await.unwrap();
    assert_eq!(request_all(&client, "$SRV.PING").await.len(), 2);
    let received = tokio::time::timeout(Duration::from_millis(500), strange.next()).await;
    assert!(received.is_err(), "an answer went to an alert subject: {received:?}");
    watch.expect_heartbeat("refused requests", |beat| beat.refused >= 6).await;
}

#[tokio::test]
async fn nats_cli_finds_service() {
    let cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let url = cluster.url("s1");
    for (words, expected) in [
        (["service", "ls"].as_slice(), "metawatch"),
        (&["service", "info", "metawatch"], "metawatch.check"),
        (&["service", "stats", "metawatch"], "metawatch"),
        (&["req", "metawatch.alerts", ""], r#""alerts":[]"#),
    ] {
        let credentials = ["--server", &url, "--user", "admin", "--password", "admin"];
        let mut nats = tokio::process::Command::new("nats");
        let done = nats.args(credentials).args(words).kill_on_drop(true).output().await;
        let Ok(done) = done else {
            crate::support::skipped("the nats CLI is not on the PATH");
            return;
        };
        let printed = String::from_utf8_lossy(&done.stdout);
        assert!(done.status.success() && printed.contains(expected), "{words:?}: {done:?}");
    }
}

#[tokio::test]
async fn keeps_monitoring_without_service_permission() {
    let user = User {
        account: "SYS",
        name: "least",
        publish: vec!["$SYS.REQ.SERVER.PING.JSZ".into(), "metawatch.>".into()],
        subscribe: vec!["_INBOX.>".into()],
    };
    let layout = Layout::cluster(3).version(tested_version().as_deref()).user(user);
    let cluster = Cluster::start(layout).await.unwrap();
    let mut watch = cluster.watch(Watching { user: "least", ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let client = cluster.admin().await.unwrap();
    let asked = client.request("metawatch.view", "".into()).await;
    assert!(asked.is_err(), "nobody offers it: {asked:?}");
    watch.stop().await;
    let binary = std::path::Path::new(env!("CARGO_BIN_EXE_metawatch"));
    let least = ["--user", "least", "--password", "least"];
    let sidecar = Sidecar::start(&cluster, binary, "least", &cluster.urls(), &least).unwrap();
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let printed = |word: &str| sidecar.log().lines().filter(|line| line.contains(word)).count();
    assert_eq!(printed("some endpoints of the micro service are unavailable"), 1, "{}", sidecar.log());
    assert_eq!(printed("allow_responses"), 1, "with a hint: {}", sidecar.log());
}

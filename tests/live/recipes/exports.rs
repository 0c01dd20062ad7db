//! Tests which accounts receive the alerts, and what an application can send to a watcher.

use async_nats::RequestErrorKind;

use super::*;
use crate::cluster::binary::nats_server;
use crate::cluster::tested_version;
use crate::fixtures::BINARY;
use crate::fixtures::accounts::with_service_exports;
use crate::fixtures::commands::connect;
use crate::fixtures::server::Server;
use crate::support::OVERFLOWING_DURATIONS;

const ALERT_SUBJECTS: [&str; 3] = ["metawatch.alert.>", "metawatch.critical.>", "metawatch.heartbeat"];

/// Returns `user.conf` with the exports and imports that the manual adds in order to share the alerts.
fn shared_as_in_manual() -> String {
    let manual = shipped("../../docs/consumers.md");
    let block = manual.split("```").find(|block| block.contains("{ stream: ")).unwrap();
    ["exports: [\n", "imports: [\n"].into_iter().fold(shipped("user.conf"), |accounts, list| {
        let (entries, _) = block.split_once(list).unwrap().1.split_once("\n    ]").unwrap();
        accounts.replacen(list, &format!("{list}{entries}\n"), 1)
    })
}

fn with_passwords(accounts: &str) -> String {
    let users = ["metawatch", "app", "alerts", "admin", "monitor"];
    users.iter().fold(accounts.to_owned(), |text, user| {
        text.replace(&format!("${}_PASSWORD", user.to_uppercase()), user)
    })
}

#[tokio::test]
async fn application_receives_alerts_only_after_they_are_shared() {
    for (accounts, expected) in [(shipped("user.conf"), 0), (sharing_alerts(), 3), (shared_as_in_manual(), 3)]
    {
        let server = Server::with(&with_passwords(&accounts)).await;
        let (app, watcher) = (connect(&server.url(), "app").await, connect(&server.url(), "metawatch").await);
        let mut received = app.subscribe(">").await.unwrap();
        // The server handles a connection's messages in order, so a message that has come back to its sender
        // shows that the earlier ones were handled.
        app.publish("start", "".into()).await.unwrap();
        received.next().await.unwrap();
        let mut echo = watcher.subscribe("metawatch.watcher.end").await.unwrap();
        for subject in ALERT_SUBJECTS.into_iter().chain(["metawatch.watcher.end"]) {
            watcher.publish(subject.replace('>', "a"), "".into()).await.unwrap();
        }
        echo.next().await.unwrap();
        app.publish("end", "".into()).await.unwrap();
        let before_end = received.take_while(|message| std::future::ready(message.subject.as_str() != "end"));
        assert_eq!(before_end.count().await, expected, "{accounts}");
    }
}

#[test]
fn third_account_cannot_import() {
    let (binary, place) = (nats_server(tested_version().as_deref()).unwrap(), Server::new());
    let streams = ALERT_SUBJECTS.into_iter().chain(["metawatch.alert.META_001.>"]).map(|it| ("stream", it));
    let services = ["metawatch.alerts", "metawatch.impact", "metawatch.ok-to-stop"];
    let requests =
        ["PING.JSZ", "PING.STATSZ", "PING.RAFTZ", "*.HEALTHZ"].map(|it| format!("$SYS.REQ.SERVER.{it}"));
    let services = services.into_iter().chain(requests.iter().map(String::as_str)).map(|it| ("service", it));
    let imports: Vec<_> = streams.chain(services).collect();
    for accounts in [
        shipped("user.conf"),
        with_service_exports(&sharing_alerts()),
        shared_as_in_manual(),
        shipped("service-export.conf"),
    ] {
        let load = |import: &str| {
            let third = format!("\naccounts {{\n  THIRD {{ imports: [ {import} ] }}");
            let file = place.configure(&with_passwords(&accounts).replacen("\naccounts {", &third, 1));
            Command::new(&binary).args(["-t", "-c", &file]).output().unwrap()
        };
        assert!(load("").status.success(), "{:?}", load(""));
        for (kind, subject) in &imports {
            let output = load(&format!("{{ {kind}: {{ account: SYS, subject: {subject:?} }} }}"));
            let is_refused = String::from_utf8_lossy(&output.stderr).contains("import not authorized");
            assert!(!output.status.success() && is_refused, "{subject}: {output:?}");
        }
    }
}

#[tokio::test]
async fn application_receives_alerts_but_reaches_no_watcher() {
    let mut cluster = with_accounts_of(&sharing_alerts()).await;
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
    let mut cluster = with_accounts_of(&with_service_exports(&sharing_alerts())).await;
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

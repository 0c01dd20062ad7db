//! Tests the configuration files in `examples/deploy` on real servers.

mod exports;
mod planned;
mod rolling_restart;
mod users;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::StreamExt;
use metawatch::subscriber::{State, Status};
use serde_json::{Value, json};

use crate::cluster::application::{Application, assets};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG};
use crate::fixtures::accounts::{sharing_alerts, shipped, with_accounts, with_accounts_of, with_accounts_on};

fn watcher(cluster: &Cluster, user: &str, more: &[&str]) -> Sidecar {
    let binary = Path::new(env!("CARGO_BIN_EXE_metawatch"));
    let credentials = ["--user", user, "--password", user];
    let more: Vec<&str> = credentials.into_iter().chain(more.iter().copied()).collect();
    Sidecar::start(cluster, binary, "alone", &cluster.urls(), &more).unwrap()
}

fn seen_by(user: &'static str) -> Watching {
    Watching { user, ..Watching::default() }
}

/// Log fragments that show that a watcher is missing a permission.
const PERMISSION_ERRORS: [&str; 4] =
    ["not permitted", "ermission", "cannot communicate with other watchers", "the micro service"];

/// Checks that the watcher had all permissions.
#[track_caller]
fn assert_no_permission_errors(sidecar: &Sidecar) {
    let log = sidecar.log();
    for word in PERMISSION_ERRORS {
        assert!(!log.contains(word), "{log}");
    }
}

#[tokio::test]
async fn alerts_from_restricted_user_reach_app_account() {
    let mut cluster = with_accounts_of(&sharing_alerts()).await;
    let mut watch = cluster.observe(seen_by("app")).await.unwrap();
    let sidecar = watcher(&cluster, "metawatch", &["--inbox-prefix", "_METAWATCH"]);
    watch.expect_status(Status::Ok).await;
    let admin = cluster.admin().await.unwrap();
    let response = admin.request("metawatch.check", "".into()).await.expect("the service answers");
    assert!(String::from_utf8_lossy(&response.payload).contains(r#""status":"OK""#), "{response:?}");
    let follower = cluster.follower("").await.unwrap();
    cluster.kill(&follower).unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    assert!(
        firing.event.evidence.as_ref().is_some_and(|evidence| !evidence.routes.is_empty()),
        "STATSZ may be asked"
    );
    assert_eq!(firing.summary.split(". ").next(), Some(format!("c1: {follower} crashed").as_str()));
    let alive = cluster.names().into_iter().find(|name| *name != follower).unwrap();
    let (dead, alive) = (cluster.url(&follower), cluster.url(&alive));
    let as_admin = r#" --user admin --password \"${NATS_PASSWORD:?set it first}\""#;
    for (user, credentials) in [("metawatch", ""), ("admin", as_admin)] {
        let mut check = tokio::process::Command::new(env!("CARGO_BIN_EXE_metawatch"));
        check.args(["check", "--format", "json", "--no-impact", "--user", user, "--password", user]);
        let output = check.args(["--server", &format!("{dead},{alive}")]).env_clear().output().await.unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            printed.contains(&format!("\"nats --server {alive}{credentials} server ")),
            "{user}: {printed}"
        );
    }
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
    assert_no_permission_errors(&sidecar);
}

#[tokio::test]
async fn example_streams_store_published_alerts() {
    let accounts = "user.conf";
    let mut cluster = with_accounts(accounts).await;
    let app = cluster.client("app").await.unwrap();
    for name in ["stream-history.json", "stream-last.json"] {
        let config: Value = serde_json::from_str(&shipped(name)).unwrap();
        let subject = format!("$JS.API.STREAM.CREATE.{}", config["name"].as_str().unwrap());
        let created = async {
            loop {
                let response = app.request(subject.clone(), config.to_string().into()).await;
                let response: Value = response
                    .ok()
                    .and_then(|response| serde_json::from_slice(&response.payload).ok())
                    .unwrap_or_default();
                if response["config"].is_object() {
                    break;
                }
                // Retry, because JetStream may not be ready yet. A permanent error ends in the timeout.
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        assert!(tokio::time::timeout(LONG, created).await.is_ok(), "{name} is refused");
    }
    let mut watch = cluster.observe(seen_by("app")).await.unwrap();
    let more = ["--inbox-prefix", "_METAWATCH", "--publish-mode", "jetstream"];
    let own = ["--alert-user", "alerts", "--alert-password", "alerts", "--alert-inbox-prefix", "_METAWATCH"];
    let sidecar = watcher(&cluster, "metawatch", &[more.as_slice(), &own].concat());
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    watch.expect_peer(&follower, State::Firing).await;
    cluster.boot(&follower).unwrap();
    let resolved = watch.expect_peer(&follower, State::Resolved).await;
    watch.expect_heartbeat("nothing waits", |beat| beat.waiting == 0 && beat.status == Status::Ok).await;
    let response = app.request("metawatch.check", "".into()).await.expect("the service answers here, too");
    assert!(String::from_utf8_lossy(&response.payload).contains(r#""status":"OK""#), "{response:?}");
    assert_no_permission_errors(&sidecar);
    // METAWATCH_LAST keeps only the alert's latest event, which is the resolution. Compare it with the
    // subscriber's latest event rather than with `resolved`, because the resolution is published again under
    // a new ID once the server's replicas have caught up.
    let subject = format!("metawatch.last.META_001.default.{follower}");
    let request = json!({ "last_by_subj": subject }).to_string();
    let read = async {
        loop {
            let response = app.request("$JS.API.DIRECT.GET.METAWATCH_LAST", request.clone().into()).await;
            let event: Value = response
                .ok()
                .and_then(|response| serde_json::from_slice(&response.payload).ok())
                .unwrap_or_default();
            let latest = watch.seen().iter().rfind(|seen| seen.event.incident == resolved.event.incident);
            if event["id"] == latest.unwrap().event.id.as_str() {
                return event;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let last = tokio::time::timeout(LONG, read).await.expect("the last state of the alert");
    assert_eq!(last["state"], "resolved");
    let info = app.request("$JS.API.STREAM.INFO.METAWATCH_LAST", "".into()).await.unwrap();
    let info: Value = serde_json::from_slice(&info.payload).unwrap();
    assert_eq!(info["state"]["num_subjects"], info["state"]["messages"], "{info:#}");
}

#[tokio::test]
async fn core_nats_delivery_is_confirmed_for_alert_user() {
    let mut cluster = with_accounts("user.conf").await;
    let mut watch = cluster.observe(seen_by("app")).await.unwrap();
    let own = ["--alert-user", "alerts", "--alert-password", "alerts", "--alert-inbox-prefix", "_METAWATCH"];
    let more = [["--inbox-prefix", "_METAWATCH"].as_slice(), &own].concat();
    let sidecar = watcher(&cluster, "metawatch", &more);
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    watch.expect_peer(&follower, State::Firing).await;
    // Wait until the watcher's state file has no queued events, which shows that the server has confirmed
    // their delivery.
    let state = cluster.dir().join("alone.state");
    let settled = async {
        while fs::read_to_string(&state).unwrap_or_default().contains("\"waiting\"") {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    assert!(tokio::time::timeout(LONG, settled).await.is_ok(), "{}", sidecar.log());
    assert_no_permission_errors(&sidecar);
}

#[tokio::test]
async fn pager_user_cannot_forge_alerts() {
    let page = shipped("../../docs/consumers.md");
    let user = page.split("```").find(|block| block.contains("user: pager")).unwrap();
    let users = format!("users: [{}", user["text".len()..].replace("change-me", "pager"));
    let accounts = sharing_alerts().replacen("users: [", &users, 1);
    let mut cluster = with_accounts_of(&accounts).await;
    let mut watch = cluster.observe(seen_by("app")).await.unwrap();
    let _sidecar = watcher(&cluster, "metawatch", &["--inbox-prefix", "_METAWATCH"]);
    watch.expect_status(Status::Ok).await;
    let credentials = async_nats::ConnectOptions::with_user_and_password("pager".into(), "pager".into());
    let pager = credentials.connect(cluster.url("s1")).await.unwrap();
    let mut subscriptions = Vec::new();
    for subject in ["metawatch.critical.>", "metawatch.alert.>", "metawatch.heartbeat"] {
        subscriptions.push(pager.subscribe(subject).await.unwrap());
        pager.publish(subject.replace('>', "a"), "forged".into()).await.unwrap();
    }
    pager.request("metawatch.alerts", "".into()).await.expect("the service answers");
    cluster.kill("s3").unwrap();
    for mut subscription in subscriptions {
        let message = tokio::time::timeout(LONG, subscription.next()).await.unwrap().unwrap();
        assert!(message.payload.starts_with(b"{"), "{message:?}");
    }
}

/// Returns the `metawatch run` examples in the help and docs/connecting.md that use a separate connection for
/// alerts.
fn alert_connection_examples() -> Vec<String> {
    let help = Command::new(env!("CARGO_BIN_EXE_metawatch")).args(["run", "--help"]).output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let mut found: Vec<String> = help.lines().map(|line| line.trim().to_owned()).collect();
    found.extend(super::readme::commands("docs/connecting.md"));
    found.retain(|line| line.starts_with("metawatch run ") && line.contains(" --alert-"));
    found
}

#[tokio::test]
async fn documented_examples_of_alert_flags_work() {
    let cluster = with_accounts("user.conf").await;
    let dir = tempfile::tempdir().unwrap();
    let context = |user: &str, password: &str| json!({ "url": cluster.urls(), "user": user, "password": password, "inbox_prefix": "_METAWATCH" });
    let contexts = [
        ("system", context("metawatch", "metawatch")),
        ("alerts", context("alerts", "env://ALERTS_PASSWORD")),
    ];
    let examples = alert_connection_examples();
    assert!(examples.len() >= 4, "{examples:?}");
    for command in examples {
        let mut watch = cluster.observe(seen_by("app")).await.unwrap();
        let mut shell = super::readme::shell(dir.path(), &contexts, &command);
        let watcher = shell.env("ALERTS_PASSWORD", "alerts").spawn().unwrap();
        watch.expect_status(Status::Ok).await;
        Command::new("kill").args(["-INT", &watcher.id().to_string()]).status().unwrap();
        let output = tokio::task::spawn_blocking(move || watcher.wait_with_output()).await.unwrap().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "$ {command}\n{log}");
        for word in PERMISSION_ERRORS {
            assert!(!log.contains(word), "$ {command}\n{log}");
        }
    }
}

#[tokio::test]
async fn monitors_through_service_export() {
    let mut cluster = with_accounts("service-export.conf").await;
    let mut watch = cluster.observe(seen_by("monitor")).await.unwrap();
    let _sidecar = watcher(&cluster, "monitor", &[]);
    let status = watch.expect_status(Status::Ok).await;
    assert_eq!(status.epoch.heard, 3, "{status:?}");
    let follower = cluster.follower("").await.unwrap();
    cluster.kill(&follower).unwrap();
    watch.expect_peer(&follower, State::Firing).await;
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
}

#[tokio::test]
async fn ok_to_stop_works_through_service_export() {
    let application = "accounts {\n  APP { jetstream: enabled, users: [ { user: app, password: app } ] }";
    let accounts = shipped("service-export.conf").replace("accounts {", application);
    let cluster = with_accounts_on(&accounts, Some("2.12.8")).await;
    Application(cluster.client("app").await.unwrap()).create(&assets(&[(3, 1)]), "file").await.unwrap();
    let mut gate = tokio::process::Command::new(env!("CARGO_BIN_EXE_metawatch"));
    gate.args(["ok-to-stop", "s1", "--wait", "60s", "--format", "json", "--server", &cluster.urls()]);
    let output =
        gate.args(["--user", "monitor", "--password", "monitor"]).env_clear().output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let response: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_ne!(response["voters_unchecked"], true, "{response:#}");
}

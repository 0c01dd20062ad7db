//! The shipped configuration files on real servers, without changes.

mod logins;
mod planned;
mod rolling_restart;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::StreamExt;
use metawatch::alert::State;
use metawatch::event::heartbeat::Status;
use serde_json::{Value, json};

use crate::cluster::application::{Application, assets};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG};
use crate::fixtures::accounts::{shipped, with_accounts, with_accounts_of, with_accounts_on};

fn watcher(cluster: &Cluster, user: &str, more: &[&str]) -> Sidecar {
    let binary = Path::new(env!("CARGO_BIN_EXE_metawatch"));
    let login = ["--user", user, "--password", user];
    let more: Vec<&str> = login.into_iter().chain(more.iter().copied()).collect();
    Sidecar::start(cluster, binary, "alone", &cluster.urls(), &more).unwrap()
}

fn seen_by(user: &'static str) -> Watching {
    Watching { user, ..Watching::default() }
}

/// The words with which a watcher reports a missing permission.
const REFUSED: [&str; 4] =
    ["not permitted", "ermission", "cannot communicate with other watchers", "the micro service"];

/// Checks that the watcher had all permissions.
#[track_caller]
fn check_rights(sidecar: &Sidecar) {
    let log = sidecar.log();
    for word in REFUSED {
        assert!(!log.contains(word), "{log}");
    }
}

#[tokio::test]
async fn the_least_user_watches_and_an_application_imports_its_alerts() {
    let mut cluster = with_accounts("user.conf").await;
    let mut watch = cluster.observe(seen_by("app")).await.unwrap();
    let sidecar = watcher(&cluster, "metawatch", &["--inbox-prefix", "_METAWATCH"]);
    watch.expect_status(Status::Ok).await;
    let admin = cluster.admin().await.unwrap();
    let answer = admin.request("metawatch.check", "".into()).await.expect("the service answers");
    assert!(String::from_utf8_lossy(&answer.payload).contains(r#""status":"OK""#), "{answer:?}");
    let follower = cluster.follower("").await.unwrap();
    cluster.kill(&follower).unwrap();
    let firing = watch.expect_peer(&follower, State::Firing).await;
    assert!(firing.event.evidence.is_some_and(|evidence| !evidence.routes.is_empty()), "STATSZ may be asked");
    assert_eq!(firing.summary.split(". ").next(), Some(format!("c1: {follower} crashed").as_str()));
    let alive = cluster.names().into_iter().find(|name| *name != follower).unwrap();
    let (dead, alive) = (cluster.url(&follower), cluster.url(&alive));
    let as_admin = r#" --user admin --password \"${NATS_PASSWORD:?set it first}\""#;
    for (user, login) in [("metawatch", ""), ("admin", as_admin)] {
        let mut check = tokio::process::Command::new(env!("CARGO_BIN_EXE_metawatch"));
        check.args(["check", "--format", "json", "--no-impact", "--user", user, "--password", user]);
        let output = check.args(["--server", &format!("{dead},{alive}")]).env_clear().output().await.unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains(&format!("\"nats --server {alive}{login} server ")), "{user}: {said}");
    }
    cluster.boot(&follower).unwrap();
    watch.expect_peer(&follower, State::Resolved).await;
    check_rights(&sidecar);
}

#[tokio::test]
async fn the_least_user_for_alerts_publishes_into_the_streams_that_are_shipped() {
    let accounts = "user.conf";
    let mut cluster = with_accounts(accounts).await;
    let app = cluster.client("app").await.unwrap();
    for name in ["stream-history.json", "stream-last.json"] {
        let config: Value = serde_json::from_str(&shipped(name)).unwrap();
        let subject = format!("$JS.API.STREAM.CREATE.{}", config["name"].as_str().unwrap());
        let created = async {
            loop {
                let answer = app.request(subject.clone(), config.to_string().into()).await;
                let answer: Value = answer
                    .ok()
                    .and_then(|answer| serde_json::from_slice(&answer.payload).ok())
                    .unwrap_or_default();
                if answer["config"].is_object() {
                    break;
                }
                // The servers may not be ready yet. Any other refusal is permanent.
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
    let answer = app.request("metawatch.check", "".into()).await.expect("the service answers here, too");
    assert!(String::from_utf8_lossy(&answer.payload).contains(r#""status":"OK""#), "{answer:?}");
    check_rights(&sidecar);
    // The stream keeps one message of the alert, which is its end. The end is published again, under a new id, when
    // the server's replicas have caught up.
    let subject = format!("metawatch.last.META_001.default.{follower}");
    let request = json!({ "last_by_subj": subject }).to_string();
    let read = async {
        loop {
            let answer = app.request("$JS.API.DIRECT.GET.METAWATCH_LAST", request.clone().into()).await;
            let event: Value = answer
                .ok()
                .and_then(|answer| serde_json::from_slice(&answer.payload).ok())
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
async fn in_core_mode_the_least_user_for_alerts_knows_what_has_arrived() {
    let mut cluster = with_accounts("user.conf").await;
    let mut watch = cluster.observe(seen_by("app")).await.unwrap();
    let own = ["--alert-user", "alerts", "--alert-password", "alerts", "--alert-inbox-prefix", "_METAWATCH"];
    let more = [["--inbox-prefix", "_METAWATCH"].as_slice(), &own].concat();
    let sidecar = watcher(&cluster, "metawatch", &more);
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    watch.expect_peer(&follower, State::Firing).await;
    // Delivered events are not stored for the next run.
    let state = cluster.folder().join("alone.state");
    let settled = async {
        while fs::read_to_string(&state).unwrap_or_default().contains("\"waiting\"") {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    assert!(tokio::time::timeout(LONG, settled).await.is_ok(), "{}", sidecar.log());
    check_rights(&sidecar);
}

#[tokio::test]
async fn the_login_for_subscribers_hears_pages_and_asks_but_cannot_forge() {
    let page = shipped("../../docs/consumers.md");
    let user = page.split("```").find(|block| block.contains("user: pager")).unwrap();
    let users = format!("users: [{}", user["text".len()..].replace("change-me", "pager"));
    let accounts = shipped("user.conf").replacen("users: [", &users, 1);
    let mut cluster = with_accounts_of(&accounts).await;
    let mut watch = cluster.observe(seen_by("app")).await.unwrap();
    let _sidecar = watcher(&cluster, "metawatch", &["--inbox-prefix", "_METAWATCH"]);
    watch.expect_status(Status::Ok).await;
    let login = async_nats::ConnectOptions::with_user_and_password("pager".into(), "pager".into());
    let pager = login.connect(cluster.url("s1")).await.unwrap();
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

/// Returns the examples in the help and next to the shipped files that publish with a login of their own.
fn examples_with_a_login() -> Vec<String> {
    let help = Command::new(env!("CARGO_BIN_EXE_metawatch")).args(["run", "--help"]).output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let mut found: Vec<String> = help.lines().map(|line| line.trim().to_owned()).collect();
    found.extend(super::readme::commands("docs/connecting.md"));
    found.retain(|line| line.starts_with("metawatch run ") && line.contains(" --alert-"));
    found
}

#[tokio::test]
async fn every_example_that_publishes_elsewhere_works_with_the_users_that_are_shipped() {
    let cluster = with_accounts("user.conf").await;
    let folder = tempfile::tempdir().unwrap();
    let context = |user: &str, password: &str| json!({ "url": cluster.urls(), "user": user, "password": password, "inbox_prefix": "_METAWATCH" });
    let contexts = [
        ("system", context("metawatch", "metawatch")),
        ("alerts", context("alerts", "env://ALERTS_PASSWORD")),
    ];
    let examples = examples_with_a_login();
    assert!(examples.len() >= 4, "{examples:?}");
    for command in examples {
        let mut watch = cluster.observe(seen_by("app")).await.unwrap();
        let mut shell = super::readme::shell(folder.path(), &contexts, &command);
        let watcher = shell.env("ALERTS_PASSWORD", "alerts").spawn().unwrap();
        watch.expect_status(Status::Ok).await;
        Command::new("kill").args(["-INT", &watcher.id().to_string()]).status().unwrap();
        let output = tokio::task::spawn_blocking(move || watcher.wait_with_output()).await.unwrap().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "$ {command}\n{log}");
        for word in REFUSED {
            assert!(!log.contains(word), "$ {command}\n{log}");
        }
    }
}

#[tokio::test]
async fn a_monitor_outside_the_system_account_watches_through_an_export() {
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
async fn the_export_is_enough_for_the_gate_on_servers_whose_voters_must_be_counted() {
    let application = "accounts {\n  APP { jetstream: enabled, users: [ { user: app, password: app } ] }";
    let accounts = shipped("service-export.conf").replace("accounts {", application);
    let cluster = with_accounts_on(&accounts, Some("2.12.8")).await;
    Application(cluster.client("app").await.unwrap()).create(&assets(&[(3, 1)]), "file").await.unwrap();
    let mut gate = tokio::process::Command::new(env!("CARGO_BIN_EXE_metawatch"));
    gate.args(["ok-to-stop", "s1", "--wait", "60s", "--format", "json", "--server", &cluster.urls()]);
    let output =
        gate.args(["--user", "monitor", "--password", "monitor"]).env_clear().output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_ne!(answer["voters_unchecked"], true, "{answer:#}");
}

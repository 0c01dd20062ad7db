//! Tests `metawatch doctor` against real servers: with a correct setup, with each permission missing in turn,
//! and with the wrong account or server.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use async_nats::{ConnectOptions, Subscriber};
use futures_util::StreamExt;
use metawatch::subscriber::{State, Status};
use serde_json::Value;
use tokio::process::Command;

use crate::cluster::application::{Application, assets, names};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, Node, tested_version, tested_version_deletes_messages};
use crate::fixtures::accounts::{sharing_alerts, shipped, with_accounts, with_accounts_of, with_accounts_on};
use crate::fixtures::commands::{RESTRICTED_USER, eventually, run_json};
use crate::fixtures::forward::Forwarder;
use crate::fixtures::server::{Certificates, Server};
use crate::fixtures::{alone, in_time};

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");
/// Subject prefixes whose permissions are optional, so `doctor` still succeeds without them.
const OPTIONAL: [&str; 8] = [
    "$JS.EVENT.ADVISORY.DOMAIN",
    "$SRV",
    "metawatch.view",
    "metawatch.alerts",
    "metawatch.check",
    "metawatch.history",
    "metawatch.impact",
    "metawatch.ok-to-stop",
];
static OWN: [&str; 6] =
    ["--alert-user", "alerts", "--alert-password", "alerts", "--alert-inbox-prefix", "_METAWATCH"];

/// Returns the JSON output of `metawatch doctor`, with its exit code.
async fn run_doctor(cluster: &Cluster, server: &str, user: &str, more: &[&str]) -> (Option<i32>, Value) {
    run_doctor_at(cluster, &format!("{},{}", cluster.url(server), cluster.urls()), user, more).await
}

async fn run_doctor_at(cluster: &Cluster, urls: &str, user: &str, more: &[&str]) -> (Option<i32>, Value) {
    let state = cluster.dir().join("nobody.state");
    let mut command = Command::new(BINARY);
    command
        .args(["doctor", "--format", "json", "--interval", "1s", "--server", urls])
        .args(["--user", user, "--password", user, "--inbox-prefix", "_METAWATCH"])
        .args(more)
        .env_clear()
        .env("XDG_CONFIG_HOME", "/nowhere")
        .stdin(Stdio::null());
    if !more.contains(&"--state") {
        command.arg("--state").arg(state);
    }
    let ending = tokio::time::timeout(Duration::from_secs(60), command.output());
    let output = ending.await.expect("it ends").expect("it starts");
    let reported = String::from_utf8_lossy(&output.stderr).into_owned();
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {reported}"));
    (output.status.code(), report)
}

/// Returns a line for each report item whose outcome is in `outcomes`. The line is the permission that the
/// item suggests adding, or else the item's topic and text.
fn found(report: &Value, outcomes: &[&str]) -> Vec<String> {
    let items = report["items"].as_array().expect("items").iter();
    let wanted = items.filter(|item| outcomes.contains(&item["outcome"].as_str().expect("an outcome")));
    wanted
        .map(|item| match item["add"]["subject"].as_str() {
            Some(subject) => {
                format!("{} {subject}", item["add"]["operation"].as_str().expect("an operation"))
            }
            None => format!(
                "{}: {}",
                item["topic"].as_str().expect("a topic"),
                item["text"].as_str().expect("a text")
            ),
        })
        .collect()
}

/// Returns the report items whose outcome is `failed`, `warning` or `unknown`.
fn problems(report: &Value) -> Vec<String> {
    found(report, &["failed", "warning", "unknown"])
}

/// Returns the exit code and the [`problems`] of a correct setup of three servers with the version under test.
fn healthy(report: &Value) -> (Option<i32>, Vec<String>) {
    let mut warnings = found(report, &["warning"]);
    warnings.retain(|warning| warning.starts_with("versions: ") && warning.contains(" on s1, s2, s3. "));
    assert_eq!(warnings.len(), usize::from(tested_version_deletes_messages()), "{report:#}");
    (Some(i32::from(tested_version_deletes_messages())), warnings)
}

fn has_item(report: &Value, topic: &str, outcome: &str, words: &str) -> bool {
    let items = report["items"].as_array().expect("items");
    items.iter().any(|item| {
        item["topic"] == topic
            && item["outcome"] == outcome
            && item["text"].as_str().is_some_and(|text| text.contains(words))
    })
}

/// Whether the servers support message tracing, with which `doctor` tests a subject without delivering a
/// message.
fn traces() -> bool {
    tested_version().is_none_or(|version| !version.starts_with("2.10."))
}

/// Checks that the subscriber received only heartbeats.
async fn check_undisturbed(subscriber: &mut Subscriber) {
    let quiet = Duration::from_millis(200);
    while let Ok(Some(message)) = tokio::time::timeout(quiet, subscriber.next()).await {
        assert_eq!(message.subject.as_str(), "metawatch.heartbeat", "{message:?}");
    }
}

#[tokio::test]
async fn shipped_config_passes_without_side_effects() {
    let cluster = with_accounts_of(&sharing_alerts()).await;
    let app = cluster.client("app").await.unwrap();
    let mut received = app.subscribe("metawatch.>").await.unwrap();
    app.flush().await.unwrap();
    for more in [[].as_slice(), &OWN] {
        let (code, report) = run_doctor(&cluster, "s1", "metawatch", more).await;
        assert_eq!((code, problems(&report)), healthy(&report), "{report:#}");
        assert!(has_item(&report, "group", "ok", "3 of 3 peers online"), "{report:#}");
        assert!(has_item(&report, "watchers", "note", "no running watcher found"), "{report:#}");
        assert!(!report.to_string().contains("forge"), "{report:#}");
    }
    // With the shipped permissions, `doctor` must not cause any permission violations in the server's log.
    let log = std::fs::read_to_string(cluster.dir().join("s1/log")).unwrap();
    assert!(!log.contains(" Violation - "), "{log}");
    check_undisturbed(&mut received).await;
    // Run `doctor` again while a watcher is running.
    let mut watch = cluster.observe(Watching { user: "app", ..Watching::default() }).await.unwrap();
    let credentials = ["--user", "metawatch", "--password", "metawatch", "--inbox-prefix", "_METAWATCH"];
    let running = Sidecar::start(&cluster, Path::new(BINARY), "one", &cluster.urls(), &credentials).unwrap();
    watch.expect_status(Status::Ok).await;
    let state = cluster.dir().join("one.state");
    let more = ["--state", state.to_str().unwrap()];
    let (code, report) = run_doctor(&cluster, "s1", "metawatch", &more).await;
    assert_eq!((code, problems(&report)), healthy(&report), "{report:#}");
    assert!(has_item(&report, "state", "ok", "in use by a running metawatch"), "{report:#}");
    assert!(
        ["one on s", "1 running"].iter().all(|words| has_item(&report, "watchers", "ok", words)),
        "{report:#}"
    );
    assert_eq!(running.log().matches("WARN").count(), 0, "{}", running.log());
    // For a user with all permissions, `doctor` also reports which accounts receive the alerts.
    let (_, report) = run_doctor(&cluster, "s1", "admin", &[]).await;
    assert!(!traces() || has_item(&report, "alerts", "ok", "account APP"), "{report:#}");
    assert!(has_item(&report, "account", "ok", "SYS, the system account"), "{report:#}");
    check_undisturbed(&mut received).await;
}

/// The forecast is compared with `ok-to-stop`, and with what an application sees when the server is killed.
#[tokio::test]
async fn failure_cost_matches_a_real_failure() {
    let mut cluster = with_accounts_of(&sharing_alerts()).await;
    let app = Application(cluster.client("app").await.unwrap());
    let _subscriber = app.0.subscribe("metawatch.>").await.unwrap();
    let (in_files, in_memory) = (assets(&[(1, 3), (2, 1), (3, 1)]), [("CACHE".to_owned(), 1)]);
    app.create(&in_files, "file").await.unwrap();
    app.create(&in_memory, "memory").await.unwrap();
    app.fill(&in_memory, 1).await.unwrap();
    let admin = cluster.admin().await.unwrap();
    let mut received = admin.subscribe("metawatch.>").await.unwrap();
    admin.flush().await.unwrap();
    let report = eventually(async || {
        let (code, report) = run_doctor(&cluster, "s1", "metawatch", &[]).await;
        assert_eq!((code, problems(&report)), healthy(&report), "{report:#}");
        let servers = report["failure_cost"]["servers"].as_array().unwrap();
        let allowed = servers.iter().filter(|server| server["ok_to_stop"] == "safe").count();
        (report["failure_cost"]["complete"] == true && allowed == 2, report)
    })
    .await;
    // Only the servers' trace events arrive, and no report of a refusal, from which watchers would raise META_110.
    admin.publish("metawatch.end", "".into()).await.unwrap();
    loop {
        match in_time("the last message", received.next()).await.unwrap().subject.as_str() {
            "metawatch.end" => break,
            subject => assert!(subject.starts_with("metawatch.doctor."), "{subject}"),
        }
    }
    let worst = &report["failure_cost"]["servers"][0];
    let listed = |kind: &str| {
        let costs = worst["costs"].as_array().unwrap().iter().filter(|cost| cost["kind"] == kind);
        costs.flat_map(|cost| names(&cost["assets"])).collect::<BTreeSet<String>>()
    };
    assert_eq!([listed("emptied"), listed("refused")], [0, 1].map(|_| ["CACHE".to_owned()].into()));
    let server = worst["server"].as_str().unwrap();
    let (code, decision) = run_json(&cluster.urls(), RESTRICTED_USER, &format!("ok-to-stop {server}")).await;
    assert_eq!((code, names(&decision["interrupted"])), (2, listed("stopped")), "{decision:#}");

    cluster.kill(server).unwrap();
    let expected = &listed("stopped") | &listed("emptied");
    let all = [&in_files[..], &in_memory].concat();
    eventually(async || {
        let unavailable = app.unavailable(&all).await;
        (unavailable == expected, serde_json::json!([unavailable, expected]))
    })
    .await;
}

#[tokio::test]
async fn warns_of_version_that_deletes_messages() {
    let cluster = with_accounts_on(&sharing_alerts(), Some("2.10.25")).await;
    let (code, report) = run_doctor(&cluster, "s1", "metawatch", &["--inventory", "off"]).await;
    assert!(has_item(&report, "versions", "warning", "deletes the meta log on s1, s2, s3"), "{report:#}");
    assert!(code == Some(1) && report["summary"].as_str().unwrap().starts_with("1 warning;"), "{report:#}");
    assert_eq!(report["failure_cost"]["not_checked"][0], "streams are not listed with --inventory off");
}

#[tokio::test]
async fn warns_of_user_that_may_remove_servers() {
    let accounts = r#"
        accounts {
          SYS { users: [
            { user: admin, password: admin }
            { user: wide, password: wide, permissions { publish: ["$SYS.>", "metawatch.>", "$JS.API.*.*"] } }
            { user: listed, password: listed, permissions { publish: ["$SYS.>", "metawatch.>"] } }
            { user: denied, password: denied, permissions { publish { deny: ["$JS.API.>"] } } }
          ] }
          APP { jetstream: enabled, users: [ { user: app, password: app } ] }
        }
        system_account: SYS
    "#;
    let cluster = with_accounts_of(accounts).await;
    let admin = cluster.admin().await.unwrap();
    let mut removals = admin.subscribe("$JS.API.SERVER.REMOVE").await.unwrap();
    admin.flush().await.unwrap();
    for (user, alert_user, expected) in [
        ("admin", None, Some("account: this user may remove servers")),
        ("wide", None, Some("account: this user may remove servers")),
        ("listed", None, None),
        ("denied", None, None),
        ("listed", Some("admin"), Some("account: for alerts: this user may remove servers")),
        // This user is unrestricted too, but the servers accept a removal only from the system account.
        ("listed", Some("app"), None),
    ] {
        let more = alert_user.map(|user| vec!["--alert-user", user, "--alert-password", user]);
        let (_, report) = run_doctor(&cluster, "s1", user, &more.unwrap_or_default()).await;
        let mut warnings = found(&report, &["warning"]);
        warnings.retain(|warning| warning.starts_with("account:"));
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{user}: {report:#}");
        assert!(expected.is_none_or(|start| warnings[0].starts_with(start)), "{user}: {warnings:?}");
    }
    check_undisturbed(&mut removals).await;
}

#[tokio::test]
async fn credentials_checked_on_each_server() {
    let cluster = alone(Layout::cluster(1)).await;
    let mut other = Server::new();
    let (good, bad) = (cluster.url("s1"), other.url());
    let (_, report) = run_doctor_at(&cluster, &format!("{good},{bad}"), "admin", &[]).await;
    assert!(has_item(&report, "connection", "note", &bad), "{report:#}");
    let tls = format!("tls {{ {} }}", Certificates::new(&other).server);
    for (config, words) in [
        ("authorization { user: admin, password: old }", " rejected the user name or password"),
        ("", " accepts the credentials, but not for the system account"),
        (tls.as_str(), ": TLS: "),
    ] {
        other.start(config).await;
        let (_, report) =
            run_doctor_at(&cluster, &format!("{good},{bad}"), "admin", &["--timeout", "30s"]).await;
        assert!(has_item(&report, "connection", "failed", &format!("{bad}{words}")), "{report:#}");
        assert!(!has_item(&report, "connection", "failed", &good), "{report:#}");
        other.stop();
    }
}

#[tokio::test]
async fn warns_of_forwarder_outside_system_account() {
    // Test both versions, because 2.15.1 tells a client which account it is in, and 2.10.25 does not.
    for version in ["2.10.25", "2.15.1"] {
        let mut cluster = Cluster::prepare(Layout::cluster(1).version(Some(version))).await.unwrap();
        cluster.boot("s1").unwrap();
        cluster.client_soon("admin").await;
        let flags = ["--webhook", "http://127.0.0.1:9/", "--state", "none"];
        let inside = Forwarder::start(&cluster, &flags);
        inside.wait_for_log("forwarding to webhook").await;
        let (_, report) = run_doctor(&cluster, "s1", "admin", &[]).await;
        assert!(!report.to_string().contains("forge"), "{report:#}");
        let outside =
            Forwarder::start_in(&cluster, &flags, &[("NATS_USER", "app"), ("NATS_PASSWORD", "app")]);
        outside.wait_for_log("the forwarder is not in the system account").await;
        let (_, report) = run_doctor(&cluster, "s1", "admin", &[]).await;
        assert!(has_item(&report, "forward", "warning", "forward is running in APP, outside"), "{report:#}");
        assert!(!inside.log().contains("system account"), "{}", inside.log());
    }
}

/// Returns a user's permissions in the shipped configuration, as pairs of operation and subject.
fn permissions(user: &str) -> Vec<(&'static str, String)> {
    let text = shipped("user.conf");
    let start = text.find(&format!("user: {user}\n")).expect("the user");
    let end = start + text[start..].find("allow_responses").expect("the end of its rights");
    let mut list = "";
    let mut found = Vec::new();
    for line in text[start..end].lines().map(str::trim) {
        list = match line {
            _ if line.starts_with("publish:") => "publish",
            _ if line.starts_with("subscribe:") => "subscribe",
            _ => list,
        };
        if !line.starts_with('#') {
            found.extend(line.split('"').skip(1).step_by(2).map(|subject| (list, subject.to_owned())));
        }
    }
    found
}

/// A copy of a user from the shipped configuration, with one permission removed.
struct MissingPermission {
    /// The name of the original user.
    user: &'static str,
    name: String,
    operation: &'static str,
    subject: String,
    more: &'static [&'static str],
}

/// Returns the shipped configuration with one extra user for each permission that can be removed, and a list
/// of those users.
fn users_missing_one_permission() -> (String, Vec<MissingPermission>) {
    let text = sharing_alerts();
    let mut accounts = text.clone();
    let mut cases = Vec::new();
    for (user, more) in [("metawatch", [].as_slice()), ("alerts", OWN.as_slice())] {
        let start = text.find(&format!("user: {user}\n")).expect("the user");
        let open = text[..start].rfind('{').expect("the user's block");
        let end = start + text[start..].find("allow_responses: true").expect("its end");
        let close = end + text[end..].find("\n      }").expect("its end") + "\n      }".len();
        let block = &text[open..close];
        for (number, (operation, subject)) in permissions(user).into_iter().enumerate() {
            let name = format!("{user}{number}");
            let list = block.find(&format!("{operation}:")).expect("the list");
            let at = list + block[list..].find(&format!("\"{subject}\"")).expect("the subject");
            let without = format!(
                "{}{}",
                &block[..at],
                block[at..].replacen(&format!("\"{subject}\""), "", 1).trim_start_matches(',')
            );
            let without = without.replace(&format!("user: {user}\n"), &format!("user: {name}\n"));
            let without = without.replace(&format!("${}_PASSWORD", user.to_uppercase()), &name);
            accounts = accounts.replacen(block, &format!("{block}\n{without}"), 1);
            cases.push(MissingPermission { user, name, operation, subject, more });
        }
    }
    (accounts, cases)
}

#[tokio::test]
async fn reports_each_missing_permission() {
    let (accounts, cases) = users_missing_one_permission();
    let cluster = with_accounts_of(&accounts).await;
    let app = cluster.client("app").await.unwrap();
    let _heard = app.subscribe("metawatch.>").await.unwrap();
    app.flush().await.unwrap();
    let trials = cases.iter().map(|MissingPermission { user, name, operation, subject, more }| {
        let cluster = &cluster;
        async move {
            let own = more.iter().map(|word| if *word == *user { name.as_str() } else { word });
            let own: Vec<&str> = own.collect();
            let watching = if *user == "metawatch" { name } else { "metawatch" };
            let (code, report) = run_doctor(cluster, "s1", watching, &own).await;
            let reported = found(&report, &["failed", "warning", "unknown", "note"]);
            // Work out what `doctor` should report. Removing one subject can remove several permissions, or
            // none if another subject covers it.
            let missing: Vec<&str> = match (*operation, subject.as_str()) {
                ("publish", "$SYS.REQ.SERVER.PING.STATSZ") => {
                    return assert_eq!((code, problems(&report)), healthy(&report), "{name}");
                }
                // The user `metawatch`, which polls the servers, doesn't need permission for `USER.INFO`.
                ("publish", "$SYS.REQ.USER.INFO") if *user == "metawatch" && traces() => {
                    return assert_eq!((code, problems(&report)), healthy(&report), "{name}");
                }
                ("publish", "$SYS.REQ.USER.INFO") if *user == "metawatch" => return,
                // A watcher doesn't need to subscribe to alerts.
                ("subscribe", "metawatch.alert.>") => {
                    return assert_eq!((code, problems(&report)), healthy(&report), "{name}");
                }
                ("publish", "metawatch.>") => {
                    vec![
                        "publish metawatch.alert.>",
                        "publish metawatch.critical.>",
                        "publish metawatch.heartbeat",
                        "publish metawatch.watcher.*",
                    ]
                }
                _ => vec![],
            };
            let line = format!("{operation} {subject}");
            let missing = if missing.is_empty() { vec![line.as_str()] } else { missing };
            for line in &missing {
                assert!(
                    reported.iter().any(|reported| reported == line),
                    "{name} lacks {line}: {reported:#?}"
                );
            }
            let is_expected = |reported: &str| {
                missing.contains(&reported)
                    || (tested_version_deletes_messages() && reported.starts_with("versions:"))
            };
            let others: Vec<&String> = reported.iter().filter(|reported| !is_expected(reported)).collect();
            let alone = others.iter().all(|reported| {
                [
                    "watchers:",
                    "account:",
                    "alerts:",
                    "right: publish $SYS.REQ.SERVER.PING.RAFTZ: no responders",
                ]
                .iter()
                .any(|topic| reported.starts_with(topic))
            });
            // Removing either of these subjects can cause extra findings: without an inbox, `doctor` gets no
            // responses, and without `USER.INFO` it cannot look up the publish permissions.
            let blind = ["_METAWATCH.>", "$SYS.REQ.USER.INFO"].contains(&subject.as_str());
            assert!(alone || blind || missing.len() > 1, "{name} lacks {line}: {reported:#?}");
            let optional = OPTIONAL.iter().any(|start| subject.starts_with(start));
            assert_eq!(
                code,
                if optional { healthy(&report).0 } else { Some(1) },
                "{name} lacks {line}: {reported:#?}"
            );
        }
    });
    let trials: Vec<_> = trials.collect();
    assert!(trials.len() > 20, "{} rights were tried", trials.len());
    futures_util::stream::iter(trials).buffer_unordered(6).collect::<Vec<()>>().await;
}

/// `doctor` must list all the missing permissions in one run.
#[tokio::test]
async fn lists_all_missing_permissions_in_one_run() {
    let none = || vec!["nothing.at.all".to_owned()];
    let user = crate::cluster::User { account: "SYS", name: "bare", publish: none(), subscribe: none() };
    let cluster = alone(Layout::cluster(1).user(user)).await;
    let (code, report) = run_doctor(&cluster, "s1", "bare", &[]).await;
    assert_eq!(code, Some(1));
    let reported = found(&report, &["failed", "warning"]);
    for right in [
        "subscribe _METAWATCH.>",
        "publish $SYS.REQ.SERVER.PING.JSZ",
        "publish $SYS.REQ.SERVER.PING.STATSZ",
        "publish $SYS.REQ.SERVER.*.HEALTHZ",
        "publish $SYS.REQ.SERVER.PING.RAFTZ",
        "subscribe $SYS.SERVER.*.SHUTDOWN",
        "subscribe metawatch.watcher.*",
    ] {
        assert!(reported.iter().any(|reported| reported == right), "{right}: {reported:#?}");
    }
    // A permission that could not be tested must never be reported as `ok`.
    assert!(!found(&report, &["ok"]).iter().any(|reported| reported.starts_with("right:")), "{report:#}");
    assert!(has_item(&report, "account", "unknown", "no server responded"), "{report:#}");
}

#[tokio::test]
async fn suggested_permissions_work_when_pasted() {
    let user = |permissions: &str| {
        format!(
            "accounts {{ SYS {{ users: [\n{{ user: bare, password: bare, {permissions} }} ] }}\n\
             APP {{ jetstream: enabled, users: [ {{ user: app, password: app }} ] }} }}\nsystem_account: \
             SYS\n"
        )
    };
    let cluster = with_accounts_of(&user("permissions { publish: [a], subscribe: [a] }")).await;
    let printed_text = printed(&cluster, "bare", &["--inbox-prefix", "_METAWATCH"]).await;
    let start = printed_text.find("\npermissions {").unwrap_or_else(|| panic!("{printed_text}"));
    let end = start + printed_text[start..].find("\n}").expect("its end") + 2;
    drop(cluster);
    let cluster = with_accounts_of(&user(&printed_text[start..end])).await;
    let (_, report) = run_doctor(&cluster, "s1", "bare", &[]).await;
    let problems: Vec<String> =
        problems(&report).into_iter().filter(|problem| !problem.starts_with("alerts:")).collect();
    assert_eq!(problems, healthy(&report).1, "{printed_text}");
}

#[tokio::test]
async fn detects_wrong_or_indirect_system_account_access() {
    let mut layout = Layout::cluster(3).version(tested_version().as_deref());
    let version = tested_version();
    layout.nodes.push(Node {
        leaf_of: Some("c1".into()),
        jetstream: false,
        version,
        ..Node::new("leaf1", "leaf1")
    });
    let cluster = Cluster::start(layout).await.unwrap();
    let (code, report) = run_doctor(&cluster, "s1", "app", &[]).await;
    assert_eq!(code, Some(1));
    assert_eq!(
        problems(&report),
        [
            "account: APP is not the system account (no responders for $SYS requests)",
            "forward: with these credentials, forward would run outside the system account, so an application in its account \
             can forge or resolve an alert"
        ],
        "{report:#}"
    );
    // Wait until the leaf node has received a heartbeat from every other server. Until then, it reports too
    // few active servers, and `doctor` relies on that count.
    cluster.wait_until_counted("leaf1", 4).await.unwrap();
    // Pass only the leaf node's address, or `doctor` might connect to another server if the leaf node is
    // slow.
    let (_, report) = run_doctor_at(&cluster, &cluster.url("leaf1"), "admin", &[]).await;
    assert!(has_item(&report, "account", "note", "leaf1 is a leaf node"), "{report:#}");
    assert!(has_item(&report, "versions", "ok", "on 4 servers"), "{report:#}");
    drop(cluster);
    let cluster = with_accounts("service-export.conf").await;
    let (_, report) = run_doctor(&cluster, "s1", "monitor", &[]).await;
    assert!(has_item(&report, "account", "note", "MONITORING imports the requests"), "{report:#}");
    assert!(!report.to_string().contains("may remove servers"), "{report:#}");
    assert!(has_item(&report, "group", "ok", "3 of 3 peers online"), "{report:#}");
}

#[tokio::test]
async fn leaf_with_separate_system_account_fails() {
    // Configure a leaf node whose remote doesn't share the system account. The test doesn't need a hub, so
    // the remote points to a closed port.
    let mut layout = Layout::cluster(1);
    layout.extra = "leafnodes { remotes: [{ url: \"nats-leaf://127.0.0.1:1\", account: APP }] }\n".to_owned();
    let cluster = alone(layout).await;
    let (code, report) = run_doctor(&cluster, "s1", "admin", &[]).await;
    assert_eq!(code, Some(1));
    assert!(has_item(&report, "group", "failed", "no meta group"), "{report:#}");
}

/// Returns the text that `doctor` prints for a user whose password equals its name.
async fn printed(cluster: &Cluster, user: &str, more: &[&str]) -> String {
    let mut command = Command::new(BINARY);
    command.args(["doctor", "--server", &cluster.urls(), "--interval", "1s", "--state", "none"]);
    command.args(["--user", user, "--password", user]).args(more).env_clear();
    String::from_utf8(command.output().await.unwrap().stdout).unwrap()
}

#[tokio::test]
async fn reports_wrong_inbox_prefix() {
    let cluster = with_accounts("user.conf").await;
    let admin = cluster.admin().await.unwrap();
    let mut health = admin.subscribe("$SYS.REQ.SERVER.*.HEALTHZ").await.unwrap();
    let printed_text = printed(&cluster, "metawatch", &["--inbox-prefix", "_INBOX"]).await;
    assert!(
        printed_text.contains("add --inbox-prefix _METAWATCH") && printed_text.contains("3 of 3"),
        "{printed_text}"
    );
    assert!(
        !printed_text.contains("permissions {") && !printed_text.contains("has subscribers"),
        "{printed_text}"
    );
    assert!(!traces() || printed_text.contains("has no subscribers"), "{printed_text}");
    assert_eq!(
        in_time("a HEALTHZ request", health.next()).await.unwrap().payload,
        r#"{"js-enabled-only":true}"#
    );

    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let credentials = ["--user", "metawatch", "--password", "metawatch", "--inbox-prefix", "_INBOX"];
    let _blind = Sidecar::start(&cluster, Path::new(BINARY), "one", &cluster.urls(), &credentials).unwrap();
    watch.expect_status(Status::Unknown).await;
    let (code, report) = run_doctor(&cluster, "s1", "metawatch", &[]).await;
    let is_named =
        ["one on s", ": not monitoring"].iter().all(|words| has_item(&report, "watchers", "failed", words));
    assert!(code == Some(1) && is_named, "{report:#}");
}

/// Every command falls back to the `_METAWATCH` inbox prefix, and a test alert reaches the application's
/// account.
#[tokio::test]
async fn commands_work_without_inbox_prefix_flag() {
    let cluster = with_accounts("user.conf").await;
    let mut watch = cluster.observe(Watching { user: "app", ..Watching::default() }).await.unwrap();
    let credentials = ["--user", "metawatch", "--password", "metawatch"];
    let both = [&credentials[..], &OWN[..4]].concat();
    let running = Sidecar::start(&cluster, Path::new(BINARY), "one", &cluster.urls(), &both).unwrap();
    let system = watch.expect_heartbeat("a system", |beat| beat.calm && beat.system.is_some()).await.system;
    for words in ["check", "view", "impact", "history", "ok-to-stop s1 --wait 60s"] {
        let mut command = Command::new(BINARY);
        command.args(words.split(' ')).args(credentials).args(["--server", &cluster.urls()]).env_clear();
        let output = command.output().await.unwrap();
        assert!(output.status.success(), "{words}: {output:?}");
    }
    assert!(!running.log().contains("WARN") && !running.log().contains("ERROR"), "{}", running.log());

    let mut critical = cluster.client("app").await.unwrap().subscribe("metawatch.critical.>").await.unwrap();
    let printed_text = printed(&cluster, "metawatch", &[&OWN[..4], &["--test-alert"]].concat()).await;
    assert!(
        printed_text.matches("ok       permission ").count() == 1
            && printed_text.contains(" granted")
            && !printed_text.contains("no permission"),
        "{printed_text}"
    );
    for state in [State::Firing, State::Resolved] {
        let event = watch.expect("the test", |event| event.state == state).await.event;
        assert!(event.summary.starts_with("TEST: ") && event.system == system, "{event:?}");
        let copy = in_time("the critical copy", critical.next()).await.unwrap().subject;
        assert_eq!(copy.as_str(), format!("metawatch.critical.METAWATCH_000.test._.{}", state.as_str()));
    }
    let printed_text =
        printed(&cluster, "metawatch", &[&OWN[..4], &["--test-alert", "--prefix", "ops"]].concat()).await;
    assert_eq!(printed_text.matches("failed   test").count(), 4, "{printed_text}");
}

#[tokio::test]
async fn suggested_permissions_keep_existing_allow_and_deny() {
    let server = async |permissions: &str| {
        let users = format!("{{ user: admin, password: admin }}, {{ user: u, password: u\n{permissions} }}");
        let accounts = Some(format!("accounts {{ $SYS {{ users: [ {users} ] }} }}\n"));
        alone(Layout { accounts, ..Layout::cluster(1) }).await
    };
    for before in [
        r#"permissions { publish { deny: [secret] }, subscribe: ["_INBOX.>", own] }"#,
        r#"permissions { publish { allow: ["$SYS.REQ.USER.>", "*"], deny: [secret] }, allow_responses { max: 7 } }"#,
    ] {
        let printed_text = printed(&server(before).await, "u", &[]).await;
        let block = &printed_text[printed_text.find("\npermissions {").expect(&printed_text)
            ..printed_text.rfind('}').expect(&printed_text) + 1];
        assert_eq!(block.contains("max: 7"), before.contains("max: 7"), "{block}");
        let cluster = server(block).await;
        let (errors, mut received) = tokio::sync::mpsc::channel(16);
        let options = ConnectOptions::with_user_and_password("u".into(), "u".into());
        let options = options.event_callback(move |event| {
            if let async_nats::Event::ServerError(error) = event {
                errors.try_send(error.to_string()).ok();
            }
            std::future::ready(())
        });
        let client = options.connect(cluster.urls()).await.unwrap();
        let _subscriptions =
            [client.subscribe("own").await.unwrap(), client.subscribe("metawatch.view").await.unwrap()];
        for subject in ["own", "metawatch.heartbeat", "secret"] {
            client.publish(subject, "".into()).await.unwrap();
        }
        // The server handles a client's operations in order, so all those before the first violation are allowed.
        let first = in_time("a permissions violation", received.recv()).await.unwrap().to_lowercase();
        assert!(first.contains(r#"publish to "secret""#), "{first}\n{block}");
    }
}

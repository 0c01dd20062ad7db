//! Tests the one-shot commands over high-latency connections.
//!
//! By default, each command runs once with a round-trip time of 400 ms, so that a timeout that is barely
//! enough for 300 ms cannot pass by luck. `METAWATCH_TEST_CALLS=20` instead runs each command 20 times at 0,
//! 150 and 300 ms.

use std::path::Path;

use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::cluster::application::{Application, assets};
use crate::cluster::delay::Distance;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::{Cluster, Layout, Node, tested_version};
use crate::fixtures::BINARY;
use crate::fixtures::commands::{ADMIN, allowed, connect, eventually, run_json};
use crate::fixtures::server::{Certificates, Server};

const COMMANDS: [&str; 5] = ["check", "view", "impact", "doctor", "ok-to-stop --any"];

/// Starts two clusters, `s1` to `s3` and `e1` to `e3`. The second is a leaf cluster with its own domain if
/// `is_leaf` is set, and is connected by gateways otherwise.
async fn two_regions(is_leaf: bool) -> Cluster {
    let mut layout = Layout { distant: true, ..Layout::cluster(3) };
    layout.nodes.extend(["e1", "e2", "e3"].map(|name| Node::new(name, "edge")));
    for node in layout.nodes.iter_mut().filter(|_| is_leaf) {
        node.domain.clone_from(&node.cluster);
        node.leaf_of = (node.cluster == "edge").then(|| "c1".to_owned());
    }
    let cluster = Cluster::start(layout.version(tested_version().as_deref())).await.unwrap();
    Application(connect(&cluster.url("e1"), "app").await).create(&assets(&[(3, 1)]), "file").await.unwrap();
    cluster.wait_until_counted("s1", 6).await.unwrap();
    allowed(&cluster.url("s1"), ADMIN, "--any").await;
    cluster
}

/// Runs each command through `s1` at each latency, and describes the results that fail `is_right`.
async fn wrong_results(cluster: &Cluster, is_right: impl Fn(&str, i32, &Value) -> bool) -> Vec<String> {
    let calls: Option<usize> = std::env::var("METAWATCH_TEST_CALLS").ok().map(|it| it.parse().unwrap());
    let (url, mut wrong) = (&cluster.url("s1"), Vec::new());
    for millis in if calls.is_some() { vec![0, 150, 300] } else { vec![400] } {
        cluster.distance().set_millis(millis);
        let commands = stream::iter(COMMANDS.repeat(calls.unwrap_or(1)));
        let mut responses = commands
            .map(|command| async move { (command, run_json(url, ADMIN, command).await) })
            .buffer_unordered(20);
        while let Some((command, (code, response))) = responses.next().await {
            if !is_right(command, code, &response) {
                wrong.push(format!("{command} at {millis} ms exits {code}: {response}"));
            }
        }
    }
    cluster.distance().set_millis(0);
    wrong
}

/// Returns the items in `doctor`'s report that concern meta groups.
fn group_items(report: &Value) -> Vec<&Value> {
    report["items"].as_array().into_iter().flatten().filter(|item| item["topic"] == "group").collect()
}

fn shows_health(groups: usize, command: &str, code: i32, response: &Value) -> bool {
    match command {
        "check" => code == 0 && response.to_string().contains(r#""e3""#),
        "view" => response["status"] == "OK" && response.to_string().contains(r#""e3""#),
        "impact" => {
            response["complete"] == true
                && response["offline"] == json!([])
                && response["no_margin"] == json!([])
        }
        "doctor" => group_items(response).iter().filter(|item| item["outcome"] == "ok").count() == groups,
        _ => code == 0 && response["meta"].as_array().map(Vec::len) == Some(groups),
    }
}

fn shows_dead_e3(command: &str, code: i32, response: &Value) -> bool {
    match command {
        "check" | "view" => {
            response["status"] == "CRITICAL" && response["summary"].to_string().contains("e3")
        }
        "impact" => response["offline"] == json!(["e3"]) && response["streams"]["no_margin"] == 1,
        "doctor" => group_items(response)
            .iter()
            .any(|item| item["outcome"] != "ok" && item["text"].to_string().contains("edge")),
        _ => code == 2 && response["may_not_stop"] == json!(["e1", "e2"]),
    }
}

#[tokio::test]
async fn commands_see_crash_in_distant_leaf_cluster() {
    let mut cluster = two_regions(true).await;
    let mut wrong =
        wrong_results(&cluster, |command, code, response| shows_health(2, command, code, response)).await;
    cluster.kill("e3").unwrap();
    // Wait until the Raft groups that e3 led have elected new leaders.
    allowed(&cluster.url("e1"), ADMIN, "e3").await;
    wrong.extend(wrong_results(&cluster, shows_dead_e3).await);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn high_latency_supercluster_is_healthy() {
    let cluster = two_regions(false).await;
    let wrong =
        wrong_results(&cluster, |command, code, response| shows_health(1, command, code, response)).await;
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn commands_report_unreachable_meta_group() {
    let cluster = two_regions(true).await;
    let url = &cluster.url("s1");
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "one", url, &[]).unwrap();
    let admin = connect(url, "admin").await;
    eventually(async || {
        let reply = admin.request("metawatch.alerts", "".into()).await.map(|reply| reply.payload);
        let reply: Value = serde_json::from_slice(&reply.unwrap_or_default()).unwrap_or_default();
        (reply["groups"][1]["answering"] == 3, reply)
    })
    .await;
    cluster.distance().set_millis(600_000);
    let names_it = |command| {
        eventually(async move || {
            let (_, response) = run_json(url, ADMIN, command).await;
            (response.to_string().contains("meta group edge is unreachable and was not checked"), response)
        })
    };
    futures_util::future::join_all(COMMANDS.into_iter().chain(["ok-to-stop e1"]).map(names_it)).await;
}

/// `check` and `impact` report the lost site in their headline, but `ok-to-stop` still allows restarts in the
/// hub.
#[tokio::test]
async fn lost_leaf_site_is_reported_without_blocking_hub_stops() {
    let mut cluster = two_regions(true).await;
    let url = &cluster.url("s1");
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "one", url, &[]).unwrap();
    let admin = connect(url, "admin").await;
    let expect_from_watcher = async |subject: &'static str, pointer: &str, expected: Value| {
        eventually(async || {
            let reply = admin.request(subject, "".into()).await.map(|reply| reply.payload);
            let reply: Value = serde_json::from_slice(&reply.unwrap_or_default()).unwrap_or_default();
            (reply.pointer(pointer) == Some(&expected), reply)
        })
        .await;
    };
    expect_from_watcher("metawatch.alerts", "/groups/1/answering", json!(3)).await;
    expect_from_watcher("metawatch.impact", "/complete", json!(true)).await;
    ["e1", "e2", "e3"].into_iter().for_each(|name| cluster.kill(name).unwrap());
    expect_from_watcher("metawatch.impact", "/streams/unavailable", json!(1)).await;
    expect_from_watcher("metawatch.alerts", "/alerts/0/severity", json!("critical")).await;
    allowed(url, ADMIN, "--any").await;
    let (_, impact) = run_json(url, ADMIN, "impact").await;
    assert_eq!(impact["offline"], json!(["e1", "e2", "e3"]), "{impact:#}");
    assert_eq!(impact["unavailable"][0]["group"], "edge", "{impact:#}");
    let (code, check) = run_json(url, ADMIN, "check").await;
    assert_eq!(code, 2, "{check:#}");
    cluster.kill("s3").unwrap();
    for command in ["check", "impact"] {
        let arguments = [command, "--server", url, "--format", "text"].into_iter().chain(ADMIN.split(' '));
        let output = tokio::process::Command::new(BINARY).args(arguments).env_clear().output().await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let headline = text.trim_start_matches("CRITICAL").trim_start();
        assert!(headline.starts_with("all 3 servers in cluster edge are unreachable"), "{text}");
    }
}

#[tokio::test]
async fn tls_connects_with_many_distant_addresses() {
    let (mut server, distance) = (Server::new(), Distance::start().unwrap());
    let certificates = Certificates::new(&server);
    server.start(&format!("tls {{ {}, timeout: 10 }}", certificates.server)).await;
    distance.set_millis(300);
    let urls = [(); 7].map(|()| format!("tls://127.0.0.1:{}", distance.proxy(server.port).unwrap()));
    let (_, response) = run_json(&urls.join(","), &format!("--tlsca {}", certificates.ca), "check").await;
    // The server has no system account user, so an error about that account proves that `check` has
    // connected.
    assert!(response["summary"].to_string().contains("system account"), "{response:#}");
}

#[tokio::test]
async fn timeout_applies_per_healthz_request() {
    let users: Vec<String> = (0..40).map(|number| format!("u{number}")).collect();
    let account = |user: &String| {
        format!("{user} {{ jetstream: enabled, users: [{{ user: {user}, password: {user} }}] }}")
    };
    let accounts = format!(
        "accounts {{\n{}\nSYS {{ users: [{{ user: admin, password: admin }}] }}\n}}\nsystem_account: SYS\n",
        users.iter().map(account).collect::<Vec<_>>().join("\n")
    );
    let layout = Layout { accounts: Some(accounts), distant: true, ..Layout::cluster(3) };
    let cluster = Cluster::start(layout.version(tested_version().as_deref())).await.unwrap();
    let url = cluster.url("s1");
    for user in &users {
        Application(connect(&url, user).await).create(&[("S".to_owned(), 3)], "file").await.unwrap();
    }
    let port = cluster.distance().proxy(url.rsplit(':').next().unwrap().parse().unwrap()).unwrap();
    cluster.distance().set_millis(300);
    // `ok-to-stop` sends a `HEALTHZ` request per account, eight at a time. That takes at least 1.8 s per
    // server, so it would fail if `--timeout` applied to the total.
    let response = allowed(&format!("127.0.0.1:{port}"), ADMIN, "s2 --timeout 1700ms").await;
    assert_eq!(response["unknown"], json!([]));
}

//! Tests the plan for an incident, through its link and through `explain --plan`.

use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};
use tokio::process::Command;

use super::access::request_with;
use crate::browser::Browser;
use crate::cluster::Cluster;
use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::fixtures::commands::{connect, eventually};
use crate::fixtures::http::free_address;
use crate::fixtures::{BINARY, three};

/// A watched cluster in which the host of the R1 stream has crashed.
struct Crash {
    cluster: Cluster,
    victim: String,
    url: String,
    address: SocketAddr,
    incident: String,
    _watcher: Sidecar,
}

impl Crash {
    async fn start(flags: &[&str]) -> Self {
        let mut cluster = three().await;
        let app = Application(cluster.client("app").await.unwrap());
        // The interest stream's only replica is on the server that crashes, so only the watcher remembers it.
        let config = json!({"name": "PAYROLL", "retention": "interest"});
        let created = app.request_with_retry("$JS.API.STREAM.CREATE.PAYROLL", &config).await.unwrap();
        let victim = created["cluster"]["leader"].as_str().unwrap().to_owned();
        let url = cluster.url(cluster.names().iter().find(|name| **name != victim).unwrap());
        let address = free_address();
        let listen = address.to_string();
        let flags = [&["--listen", &listen], flags].concat();
        let watcher = Sidecar::start(&cluster, Path::new(BINARY), "one", &url, &flags).unwrap();
        let inventory = cluster.dir().join("one.state.inventory");
        let saved = || std::fs::read_to_string(&inventory).unwrap_or_default();
        eventually(async || (saved().contains("PAYROLL"), saved().into())).await;
        cluster.kill(&victim).unwrap();
        let found = eventually(async || {
            let response = get("127.0.0.1", address, "localhost", "/status.json").await;
            let status: Value =
                serde_json::from_str(response.lines().last().unwrap_or("")).unwrap_or_default();
            let mut incidents = status["incidents"].as_array().into_iter().flatten();
            let crash = incidents.find(|it| it["check"] == "META_001" && it["state"] == "firing");
            (crash.is_some(), crash.cloned().unwrap_or(status))
        })
        .await;
        let incident = found["incident"].as_str().unwrap().to_owned();
        Self { cluster, victim, url, address, incident, _watcher: watcher }
    }

    /// Waits until the plan has these words, and returns it.
    async fn plan_with(&self, topic: &str, platform: &str, words: &[&str]) -> String {
        let plan = eventually(async || {
            let mut explain = Command::new(BINARY);
            explain.env_clear().arg("explain").args(topic.split_whitespace()).arg(&self.incident);
            explain.args([
                "--plan",
                platform,
                "--no-context",
                "-s",
                &self.url,
                "--user",
                "admin",
                "--password",
                "admin",
            ]);
            let output = explain.output().await.unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
            (words.iter().all(|words| text.contains(words)), text.into())
        });
        plan.await.as_str().unwrap().to_owned()
    }

    fn link(&self) -> String {
        format!("/runbook.md?topic=META_001.crashed.{}", self.incident)
    }
}

async fn get(from: &str, to: SocketAddr, host: &str, path: &str) -> String {
    request_with(from, to, "GET", path, &format!("Host: {host}")).await
}

#[tokio::test]
async fn plan_follows_a_crash_and_a_removal() {
    let crash = Crash::start(&[]).await;
    let logs = format!("kubectl logs --previous {}", crash.victim);
    let facts = ["1. (Skip: for a removed server)", "(Omitted: for 2.12.14 and 2.14.4)", &logs];
    crash.plan_with("", "kubernetes", &facts).await;
    crash
        .plan_with("lost-store", "hosts", &["edit 'PAYROLL' --retention limits", "2. (Skip: for several"])
        .await;

    let interest = format!("/runbook.md?topic=interest&incident={}", crash.incident);
    for (from, host, has_plan) in [
        ("127.0.0.1", "localhost", true),
        ("127.0.0.6", "localhost", false),
        ("127.0.0.1", "other.example", false),
    ] {
        for (path, name) in [(&crash.link(), "this alert was open"), (&interest, "PAYROLL")] {
            let response = get(from, crash.address, host, path).await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
            assert_eq!(response.contains(name), has_plan, "{from} {host} {response}");
        }
    }

    crash.cluster.peer_remove(&crash.victim).await.unwrap();
    let move_store = format!("kubectl exec {} -c nats -- mv", crash.victim);
    crash.plan_with("", "kubernetes", &["rejoin: bringing back", &move_store]).await;
    crash.plan_with("META_001.crashed", "hosts", &["1. Run `metawatch history`"]).await;
}

#[tokio::test]
async fn steps_for_interest_streams_stay_while_they_are_protected() {
    let mut crash = Crash::start(&[]).await;
    let victim = crash.victim.clone();
    crash.cluster.boot(&victim).unwrap();
    let app = Application(connect(&crash.url, "app").await);
    let config = json!({"name": "PAYROLL", "retention": "limits"});
    app.request_with_retry("$JS.API.STREAM.UPDATE.PAYROLL", &config).await.unwrap();
    // A new stream makes the watcher refresh its inventory.
    app.request_with_retry("$JS.API.STREAM.CREATE.OTHER", &json!({"name": "OTHER"})).await.unwrap();
    let saved =
        || std::fs::read_to_string(crash.cluster.dir().join("one.state.inventory")).unwrap_or_default();
    eventually(async || (saved().contains(r#""interest_streams":[]"#), saved().into())).await;
    crash.plan_with("rejoin", "hosts", &["edit '<NAME>' --retention limits sleep 120"]).await;
}

#[tokio::test]
async fn steps_for_two_lost_stores_stay_after_the_first_repair() {
    let mut crash = Crash::start(&[]).await;
    let is_third = |name: &String| *name != crash.victim && crash.cluster.url(name) != crash.url;
    let second = crash.cluster.names().into_iter().find(is_third).unwrap();
    crash.cluster.kill(&second).unwrap();
    crash.plan_with("", "hosts", &["1. Run `metawatch history`", "Also open"]).await;
    crash.cluster.boot(&second).unwrap();
    crash.plan_with("", "hosts", &["1. (Skip: for a removed server"]).await;
    crash.plan_with("lost-store", "hosts", &["wait 2 minutes before you start each one"]).await;
}

#[tokio::test]
async fn plan_names_no_stream_if_names_are_hidden() {
    let crash = Crash::start(&["--no-asset-names"]).await;
    let plan = crash
        .plan_with("lost-store", "hosts", &["edit '<NAME>' --retention limits", "2. (Skip: for several"])
        .await;
    let copy = crash.plan_with("copy-store", "hosts", &["jetstream/<ACCOUNT>/streams"]).await;
    assert!([plan, copy].iter().all(|text| !text.contains("PAYROLL") && !text.contains("APP")));
}

#[tokio::test]
async fn plan_works_in_a_browser() {
    let Some(mut browser) = Browser::start() else { return };
    let crash = Crash::start(&[]).await;
    browser.helper.send(json!(["open", format!("http://{}/", crash.address)])).await;
    for (link, arrival) in
        [("Open the", "Your servers run on"), ("Hosts", "On a host"), ("lost store", "PAYROLL")]
    {
        let link = format!("[...document.links].find(link => link.innerText.includes('{link}'))");
        browser.helper.send(json!(["wait", format!("Boolean({link})"), 30])).await;
        let target = browser.helper.send(json!(["tell", format!("{link}.href")])).await;
        browser.helper.send(json!(["open", target])).await;
        browser
            .helper
            .send(json!(["wait", format!("document.body?.innerText.includes('{arrival}')"), 30]))
            .await;
    }
    let shown = "[location.search.includes('on=hosts'), document.querySelectorAll('pre:not(:has(button))').length, \
                 document.querySelector('pre').querySelectorAll('span').length]";
    assert_eq!(browser.helper.send(json!(["tell", shown])).await, json!([true, 0, 2]));
    browser.picture("plan").await;
    assert_eq!(browser.helper.send(json!(["violations"])).await, json!([]));
}

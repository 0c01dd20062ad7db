//! Runs the same scenarios against all example pagers, with the recommended users, on servers that require
//! TLS.
//!
//! The certificate has only a host name, while the servers advertise their IP addresses. A client therefore
//! has two addresses for each server, which slows its failover from a frozen one.
//!
//! A pager is one of the example subscribers, which prints a line whenever it would page someone or resolve a
//! page.

mod odd_headers;
mod operator_mode;
mod pagers;
mod plain_server;
mod republish;

use std::path::Path;
use std::time::Duration;

use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt;
use metawatch::subscriber::Status;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use self::pagers::{PASSWORD, Pagers};
use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout, tested_version};
use crate::fixtures::accounts::{sharing_alerts, shipped};
use crate::fixtures::server::Server;

const ALL: [&str; 3] = ["s1", "s2", "s3"];
/// How long a test waits to make sure that no pager resolves an alert prematurely.
const HOLD: Duration = Duration::from_secs(8);
/// The number of seconds without a heartbeat after which every pager must have paged.
const SILENCE: u64 = 22;

/// Returns the accounts of `user.conf` with shared alerts, the manual's user `pager` and the test's own users.
fn accounts(password: &str) -> String {
    let manual = shipped("../../docs/consumers.md");
    let pager = manual.split("```").find(|block| block.contains("user: pager")).unwrap();
    let users = format!(
        r#"users: [{}
        {{ user: admin, password: admin }}
        {{ user: blind, password: blind, permissions: {{ publish: "metawatch.>" }} }}"#,
        &pager["text".len()..]
    );
    let accounts = sharing_alerts().replacen("users: [", &users, 1);
    let placeholders = [r#""change-me""#, "$METAWATCH_PASSWORD", "$APP_PASSWORD", "$ALERTS_PASSWORD"];
    placeholders.iter().fold(accounts, |text, it| text.replace(it, &format!("{password:?}")))
}

/// Starts three servers without TLS.
async fn plain_cluster(accounts: String, advertised: bool) -> Cluster {
    let layout = Layout { accounts: Some(accounts), advertised, ..Layout::cluster(3) };
    Cluster::start(layout.version(tested_version().as_deref())).await.unwrap()
}

/// Three servers that require TLS, so the harness's plain clients cannot connect.
struct Site {
    cluster: Cluster,
    /// The NATS user that the pagers connect as.
    user: &'static str,
    tls: String,
    ca: String,
    _certificates_home: Server,
}

impl Site {
    async fn prepare(user: &'static str) -> Self {
        let home = Server::new();
        let signed = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let ca = home.write("cert.pem", &signed.cert.pem());
        let key = home.write("key.pem", &signed.signing_key.serialize_pem());
        let tls = format!("tls {{ cert_file: {ca:?}, key_file: {key:?}, timeout: 10 }}\n");
        let layout = Layout {
            // The accounts go in `extra`, so that the test can change passwords with a reload.
            accounts: Some(String::new()),
            extra: accounts(PASSWORD) + &tls,
            advertised: true,
            ..Layout::cluster(3)
        };
        let cluster = Cluster::prepare(layout.version(tested_version().as_deref())).await.unwrap();
        Self { cluster, user, tls, ca, _certificates_home: home }
    }

    /// Starts the servers, and returns their names with the meta leader first.
    async fn boot(&mut self) -> [&'static str; 3] {
        for name in ALL {
            self.cluster.boot(name).unwrap();
        }
        let is_complete = |data: &Value| {
            let replicas = data["meta_cluster"]["replicas"].as_array();
            replicas.is_some_and(|all| all.iter().filter(|it| it["current"] == true).count() == 2)
        };
        let data = self.request_until("s1", "JSZ", json!({"leader_only": true}), is_complete).await;
        let mut names = ALL;
        names.sort_by_key(|name| data["meta_cluster"]["leader"] != *name);
        names
    }

    fn urls(&self, names: &[&str]) -> String {
        names
            .iter()
            .map(|name| self.cluster.url(name).replace("nats://127.0.0.1", "tls://localhost"))
            .collect::<Vec<_>>()
            .join(",")
    }

    async fn client(&self, server: &str, user: &str) -> Client {
        let password = if user == "app" { PASSWORD } else { user };
        let options = ConnectOptions::with_user_and_password(user.to_owned(), password.to_owned());
        let options = options.add_root_certificates(self.ca.clone().into()).retry_on_initial_connect();
        options.request_timeout(Some(Duration::from_secs(1))).connect(self.urls(&[server])).await.unwrap()
    }

    async fn request_until(
        &self,
        server: &str,
        what: &str,
        request: Value,
        is_expected: impl Fn(&Value) -> bool,
    ) -> Value {
        let admin = self.client(server, "admin").await;
        let polling = async {
            loop {
                let reply =
                    admin.request(format!("$SYS.REQ.SERVER.PING.{what}"), request.to_string().into()).await;
                match reply.map(|it| serde_json::from_slice::<Value>(&it.payload).unwrap()) {
                    Ok(reply) if is_expected(&reply["data"]) => return reply["data"].clone(),
                    Ok(_) | Err(_) => sleep(Duration::from_millis(200)).await,
                }
            }
        };
        timeout(LONG, polling).await.expect(what)
    }

    /// Waits until exactly this many pagers have subscribed on a server.
    async fn wait_for(&self, pagers: usize, server: &str) {
        let account = if self.user == "app" { "APP" } else { "SYS" };
        let request = json!({"server_name": server, "acc": account, "user": self.user,
            "filter_subject": "metawatch.heartbeat"});
        self.request_until(server, "CONNZ", request, |data| data["num_connections"] == pagers).await;
    }

    /// Changes the pagers' password on these servers, which then disconnect clients that used the old one.
    fn set_password(&mut self, servers: &[&str], password: &str) {
        self.cluster.set_extra(&(accounts(password) + &self.tls));
        for server in servers {
            self.cluster.reload(server).unwrap();
        }
    }

    /// Forces all pagers onto `server` by temporarily rejecting their password on `others`.
    async fn move_pagers_to(&mut self, pagers: &Pagers, server: &str, others: &[&str]) {
        self.set_password(others, "refused");
        self.wait_for(pagers.count(), server).await;
        self.set_password(others, PASSWORD);
    }

    /// Starts a watcher with the default interval, and waits for a heartbeat with `status`. Returns the
    /// watcher and that heartbeat.
    async fn watcher(&self, server: &str, user: &str, status: &str) -> (Sidecar, Value) {
        let admin = self.client(server, "admin").await;
        let mut heartbeats = admin.subscribe("metawatch.heartbeat").await.unwrap();
        let flags = ["--interval", "2s", "--tlsca", &self.ca, "--user", user, "--password", user];
        let binary = Path::new(env!("CARGO_BIN_EXE_metawatch"));
        let watcher = Sidecar::start(&self.cluster, binary, "w", &self.urls(&[server]), &flags).unwrap();
        let reading = async {
            loop {
                let beat: Value = serde_json::from_slice(&heartbeats.next().await.unwrap().payload).unwrap();
                if beat["status"] == status {
                    return beat;
                }
            }
        };
        let beat = timeout(LONG, reading).await.unwrap_or_else(|_| panic!("{}", watcher.log()));
        (watcher, beat)
    }

    fn pagers(&self, step: &'static str, servers: &[&str]) -> Pagers {
        Pagers::start(
            step,
            pagers::one_of_each(&self.urls(servers), self.user),
            Some(&self.ca),
            &self.cluster.dir(),
        )
    }

    /// Creates the stream LOGS with its only replica on this server.
    async fn create_logs(&self, server: &str) {
        let app = Application(self.client(server, "app").await);
        for _ in 0..100 {
            let created =
                app.request_with_retry("$JS.API.STREAM.CREATE.LOGS", &json!({"name": "LOGS"})).await.unwrap();
            if created["cluster"]["leader"] == server {
                return;
            }
            app.request_with_retry("$JS.API.STREAM.DELETE.LOGS", &json!({})).await.unwrap();
        }
        panic!("the servers never place it on {server}");
    }
}

#[tokio::test]
async fn pagers_page_for_each_server_failure() {
    let mut site = Site::prepare("app").await;
    let [leader, own, other] = site.boot().await;
    site.create_logs(other).await;
    let _watcher = site.watcher(leader, "admin", "ok").await;
    let mut pagers = site.pagers("a healthy system", &[own, other]);
    sleep(HOLD).await;

    pagers.step("a crash");
    site.cluster.kill(other).unwrap();
    pagers.expect(&[&format!("+: {other} ")]).await;
    sleep(HOLD).await;
    site.move_pagers_to(&pagers, own, &[leader]).await;
    pagers.step("the return");
    site.cluster.boot(other).unwrap();
    pagers.expect(&["-META_001"]).await;

    pagers.step("a freeze of their own server");
    site.cluster.freeze(own).unwrap();
    pagers.expect(&[&format!("+: {own} ")]).await;
    sleep(HOLD).await;
    pagers.step("the thaw");
    site.cluster.thaw(own).unwrap();
    pagers.expect(&["-META_001"]).await;

    pagers.step("a relapse");
    site.cluster.kill(other).unwrap();
    pagers.expect(&[&format!("+: {other} crashed. Down: LOGS. 2 of 3 peers ")]).await;
}

#[tokio::test]
async fn rust_pagers_page_when_their_server_freezes() {
    let setting = |name, default: usize| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let (copies, freezes) = (setting("METAWATCH_TEST_COPIES", 8), setting("METAWATCH_TEST_FREEZES", 1));
    let mut site = Site::prepare("pager").await;
    let [leader, own, other] = site.boot().await;
    let _watcher = site.watcher(leader, "admin", "ok").await;
    let copies = pagers::rust_copies(copies, &site.urls(&ALL), site.user);
    let mut pagers = Pagers::start("a healthy system", copies, Some(&site.ca), &site.cluster.dir());
    for _ in 0..freezes {
        site.move_pagers_to(&pagers, own, &[leader, other]).await;
        sleep(HOLD).await;
        pagers.step("a freeze under many copies");
        site.cluster.freeze(own).unwrap();
        pagers.expect(&[&format!("+: {own} ")]).await;
        pagers.step("the thaw under many copies");
        site.cluster.thaw(own).unwrap();
        pagers.expect(&["-META_001"]).await;
    }
    pagers.step("the end");
}

#[tokio::test]
async fn rust_pager_fails_over_to_discovered_server_without_tls() {
    let mut cluster = plain_cluster(accounts(PASSWORD), true).await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let pager = pagers::rust_copies(1, &cluster.url("s3"), "pager");
    let mut pagers = Pagers::start("a healthy system", pager, None, &cluster.dir());
    sleep(HOLD).await;
    pagers.step("a freeze of its only configured server");
    cluster.freeze("s3").unwrap();
    pagers.expect(&["+: s3 "]).await;
}

#[tokio::test]
async fn pagers_recover_from_rejected_credentials() {
    let mut site = Site::prepare("pager").await;
    let [leader, _, other] = site.boot().await;
    let _watcher = site.watcher(leader, "admin", "ok").await;
    // The other tests pass the password as an argument, so this one covers the environment variables.
    let url = site.urls(&[leader]);
    let variables = [("NATS_URL", url.as_str()), ("NATS_USER", site.user), ("NATS_PASSWORD", PASSWORD)];
    let commands = pagers::from_environment(&variables);
    let mut pagers = Pagers::start("a refused login", commands, Some(&site.ca), &site.cluster.dir());
    site.wait_for(pagers.count(), leader).await;
    sleep(HOLD).await;
    site.set_password(&ALL, "refused");
    site.wait_for(0, leader).await;
    sleep(Duration::from_secs(5)).await;
    site.set_password(&ALL, PASSWORD);

    pagers.step("a crash after a refused login");
    site.cluster.kill(other).unwrap();
    pagers.expect(&[&format!("+: {other} ")]).await;
}

#[tokio::test]
async fn pagers_page_for_peer_still_down_after_quorum_returns() {
    let mut site = Site::prepare("pager").await;
    let [leader, early, late] = site.boot().await;
    let _watcher = site.watcher(leader, "admin", "ok").await;
    let mut pagers = site.pagers("a healthy system", &[leader]);
    site.wait_for(pagers.count(), leader).await;
    let still_down = format!("+: {late} ");

    pagers.step("a lost quorum");
    site.cluster.kill(early).unwrap();
    site.cluster.kill(late).unwrap();
    pagers.expect(&["+META_006"]).await;
    sleep(HOLD).await;
    pagers.step("a quorum that returns in steps");
    site.cluster.boot(early).unwrap();
    pagers.expect(&[&still_down]).await;
    pagers.expect(&["-META_006"]).await;

    pagers.step("a second loss");
    site.cluster.kill(early).unwrap();
    pagers.expect(&["+META_006"]).await;
    drop(pagers);
    let mut pagers = site.pagers("a start during an outage", &ALL);
    pagers.expect(&["+META_006", &still_down]).await;
    sleep(HOLD).await;
    pagers.step("the end");
}

/// First no server is running, and later the watcher has no permission to poll the servers.
#[tokio::test]
async fn pagers_page_when_nothing_is_monitored() {
    let mut site = Site::prepare("metawatch").await;
    let mut pagers = site.pagers("no server at all", &ALL);
    pagers.expect(&["+quiet no heartbeats"]).await;
    let [leader, ..] = site.boot().await;
    pagers.step("the first watcher");
    let watcher = site.watcher(leader, "admin", "ok").await;
    pagers.expect(&["-quiet"]).await;

    pagers.step("a blind watcher");
    drop(watcher);
    let watcher = site.watcher(leader, "blind", "unknown").await;
    pagers.expect(&["+quiet metawatch sees no meta group"]).await;
    sleep(HOLD).await;
    pagers.step("a watcher that sees");
    drop(watcher);
    let _watcher = site.watcher(leader, "admin", "ok").await;
    pagers.expect(&["-quiet"]).await;
}

/// Returns a copy of an object with these fields replaced.
fn with(object: &Value, fields: Value) -> Value {
    let mut copy = object.clone();
    copy.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    copy
}

/// Publishes these heartbeats once a second.
async fn repeat(sender: &Client, seconds: u64, beats: &[&Value]) {
    for _ in 0..seconds {
        for beat in beats {
            sender.publish("metawatch.heartbeat", beat.to_string().into()).await.unwrap();
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// The alert about a lost site covers only that site, and not a watcher that can no longer poll the hub. Neither
/// does the alert about one of the hub's servers.
#[tokio::test]
async fn pagers_page_for_blind_watcher_while_a_site_is_down() {
    let mut site = Site::prepare("pager").await;
    let [leader, ..] = site.boot().await;
    let (watcher, healthy) = site.watcher(leader, "admin", "ok").await;
    let (mut pagers, sender) = (site.pagers("a lost site", &[leader]), site.client(leader, "admin").await);
    site.wait_for(pagers.count(), leader).await;
    drop(watcher);
    let group = |name, answering| with(&healthy["groups"][0], json!({"name": name, "answering": answering}));
    let alert = json!({"check": "META_101", "group": "edge", "name": "_", "state": "firing",
        "severity": "critical", "incident": "i", "seq": 1, "since": "2026-11-23T09:40:15.417Z"});
    let active = [with(&alert, json!({"check": "META_001", "group": "hub", "incident": "j"})), alert];
    let alerting =
        with(&healthy, json!({"status": "alerting", "calm": false, "incidents": 2, "active": active}));
    for (step, groups, changes) in [
        ("the only group is lost", json!([group("edge", 0)]), &["+META_101/edge", "+META_001/hub"][..]),
        (
            "a blind watcher",
            json!([group("edge", 0), group("hub", 0)]),
            &["+quiet metawatch sees no meta group"],
        ),
        ("a watcher that sees the hub", json!([group("edge", 0), group("hub", 3)]), &["-quiet"]),
    ] {
        pagers.step(step);
        let beats = [&with(&alerting, json!({"groups": groups}))];
        tokio::select! {
            () = pagers.expect(changes) => {}
            () = repeat(&sender, u64::MAX, &beats) => unreachable!("`expect` times out first"),
        }
    }
}

/// Invalid heartbeats, truncated alert lists and heartbeats from another system must not resolve a page.
#[tokio::test]
async fn pagers_resolve_only_on_confirmed_recovery() {
    let mut site = Site::prepare("pager").await;
    let [leader, ..] = site.boot().await;
    let (watcher, healthy) = site.watcher(leader, "admin", "ok").await;
    let (mut pagers, sender) = (site.pagers("a pause", &[leader]), site.client(leader, "admin").await);
    site.wait_for(pagers.count(), leader).await;
    pagers.pause(Duration::from_secs(SILENCE)).await;
    drop(watcher);

    pagers.step("messages that prove nothing");
    let alert = json!({"check": "META_001", "group": "g", "peer": "p", "name": "s9", "state": "firing",
        "severity": "critical", "incident": "i", "seq": 1, "since": "2026-11-23T09:40:15.417Z"});
    let warning = with(&alert, json!({"peer": "w", "severity": "warning"}));
    let unknown = with(&healthy, json!({"status": "unknown", "calm": false, "summary": "its own text"}));
    let complete = with(&unknown, json!({"status": "alerting", "incidents": 1, "active": [warning]}));
    let (truncated, down) =
        (with(&complete, json!({"incidents": 17})), with(&complete, json!({"active": [alert]})));
    // Keep publishing until every pager has paged. After being suspended, alerts.sh has to restart the nats
    // CLI, and misses the heartbeats that are published in the meantime.
    let beats = [&down];
    tokio::select! {
        () = pagers.expect(&["+META_001/g/p its own text"]) => {}
        () = repeat(&sender, u64::MAX, &beats) => unreachable!("`expect` times out first"),
    }
    for payload in ["", "}{", "null", "[1]", r#"{"system":"x","interval_ms":"a"}"#, "\u{1b}[2J"] {
        sender.publish("metawatch.heartbeat", payload.into()).await.unwrap();
    }
    repeat(&sender, 9, &[&unknown, &truncated]).await;
    pagers.step("a whole list");
    repeat(&sender, 2, &[&complete]).await;
    pagers.expect(&["-META_001"]).await;

    pagers.step("a second system");
    let other = with(&healthy, json!({"system": "other", "system_aliases": []}));
    // A single heartbeat that claims a long interval must not delay the page for missing heartbeats.
    repeat(&sender, 1, &[&down, &with(&down, json!({"interval_ms": 3_600_000}))]).await;
    repeat(&sender, SILENCE, &[&other]).await;
    pagers.expect(&["+META_001", "+quiet no heartbeats"]).await;
    pagers.step("a new id");
    let renamed = with(&healthy, json!({"system": "renamed", "system_aliases": [healthy["system"]]}));
    repeat(&sender, 2, &[&other, &renamed]).await;
    pagers.expect(&["-META_001", "-quiet"]).await;
}

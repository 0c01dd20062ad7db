//! One set of stories for all example pagers: on servers that require TLS, from an application's account.

mod pagers;

use std::path::Path;
use std::time::Duration;

use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use self::pagers::{MANUAL, Pagers};
use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::{Cluster, LONG, Layout, User, tested_version};
use crate::fixtures::server::Server;

const ALL: [&str; 3] = ["s1", "s2", "s3"];
/// A pager that ends a page too early has done so after this time.
const HOLD: Duration = Duration::from_secs(8);

/// Three servers. The harness's own clients cannot reach them: with `allow_non_tls`, nats-py would not use TLS.
struct Site {
    cluster: Cluster,
    ca: String,
    _certificates_home: Server,
}

impl Site {
    async fn prepare() -> Self {
        let home = Server::new();
        let signed =
            rcgen::generate_simple_self_signed(["localhost", "127.0.0.1"].map(str::to_owned)).unwrap();
        let ca = home.write("cert.pem", &signed.cert.pem());
        let key = home.write("key.pem", &signed.signing_key.serialize_pem());
        let publish = vec!["metawatch.>".to_owned()];
        let layout = Layout {
            extra: format!("tls {{ cert_file: {ca:?}, key_file: {key:?}, timeout: 10 }}\n"),
            sys: r#"exports: [{ stream: "metawatch.heartbeat" }]"#.to_owned(),
            app: r#"imports: [{ stream: { account: SYS, subject: "metawatch.heartbeat" } }]"#.to_owned(),
            users: vec![User { account: "SYS", name: "blind", publish, subscribe: Vec::new() }],
            ..Layout::cluster(3)
        };
        let cluster = Cluster::prepare(layout.version(tested_version().as_deref())).await.unwrap();
        Self { cluster, ca, _certificates_home: home }
    }

    /// Starts the servers, and returns their names with the meta leader first.
    async fn boot(&mut self) -> [&'static str; 3] {
        for name in ALL {
            self.cluster.boot(name).unwrap();
        }
        let is_whole = |data: &Value| {
            let replicas = data["meta_cluster"]["replicas"].as_array();
            replicas.is_some_and(|all| all.iter().filter(|it| it["current"] == true).count() == 2)
        };
        let data = self.ask_until("s1", "JSZ", json!({"leader_only": true}), is_whole).await;
        let mut names = ALL;
        names.sort_by_key(|name| data["meta_cluster"]["leader"] != *name);
        names
    }

    fn urls(&self, names: &[&str]) -> String {
        names.iter().map(|name| self.cluster.url(name).replace("nats:", "tls:")).collect::<Vec<_>>().join(",")
    }

    async fn client(&self, server: &str, user: &str) -> Client {
        let options = ConnectOptions::with_user_and_password(user.to_owned(), user.to_owned());
        let options = options.add_root_certificates(self.ca.clone().into()).retry_on_initial_connect();
        options.request_timeout(Some(Duration::from_secs(1))).connect(self.urls(&[server])).await.unwrap()
    }

    async fn ask_until(
        &self,
        server: &str,
        what: &str,
        request: Value,
        fits: impl Fn(&Value) -> bool,
    ) -> Value {
        let admin = self.client(server, "admin").await;
        let asking = async {
            loop {
                let reply =
                    admin.request(format!("$SYS.REQ.SERVER.PING.{what}"), request.to_string().into()).await;
                match reply.map(|it| serde_json::from_slice::<Value>(&it.payload).unwrap()) {
                    Ok(reply) if fits(&reply["data"]) => return reply["data"].clone(),
                    Ok(_) | Err(_) => sleep(Duration::from_millis(200)).await,
                }
            }
        };
        timeout(LONG, asking).await.expect(what)
    }

    /// Waits until all pagers have subscribed on this server.
    async fn wait_for(&self, pagers: &Pagers, server: &str) {
        let request = json!({"server_name": server, "acc": "APP", "filter_subject": "metawatch.heartbeat"});
        self.ask_until(server, "CONNZ", request, |data| data["num_connections"] == pagers.count()).await;
    }

    /// Starts a watcher with the default interval. Returns it with its first heartbeat of this status.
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
        Pagers::start(step, &self.urls(servers), &self.ca, &self.cluster.folder())
    }

    /// Creates the stream LOGS with its only replica on this server.
    async fn create_logs(&self, server: &str) {
        let app = Application(self.client(server, "app").await);
        for _ in 0..100 {
            let created = app.insist("$JS.API.STREAM.CREATE.LOGS", &json!({"name": "LOGS"})).await.unwrap();
            if created["cluster"]["leader"] == server {
                return;
            }
            app.insist("$JS.API.STREAM.DELETE.LOGS", &json!({})).await.unwrap();
        }
        panic!("the servers never place it on {server}");
    }
}

#[tokio::test]
async fn pagers_page_for_a_crash_for_a_freeze_of_their_own_server_and_for_a_relapse() {
    let mut site = Site::prepare().await;
    let [leader, own, other] = site.boot().await;
    site.create_logs(other).await;
    let _watcher = site.watcher(leader, "admin", "ok").await;
    let mut pagers = site.pagers("a healthy system", &[own, other]);
    sleep(HOLD).await;

    pagers.step("a crash");
    site.cluster.kill(other).unwrap();
    pagers.expect(&[&format!("+: {other} ")]).await;
    sleep(HOLD).await;
    // The crash has left them only one server.
    site.wait_for(&pagers, own).await;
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
async fn pagers_follow_a_quorum_that_returns_in_steps_and_may_start_during_an_outage() {
    let mut site = Site::prepare().await;
    let [leader, early, late] = site.boot().await;
    let _watcher = site.watcher(leader, "admin", "ok").await;
    let mut pagers = site.pagers("a healthy system", &[leader]);
    site.wait_for(&pagers, leader).await;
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

#[tokio::test]
async fn pagers_page_without_any_server_and_for_a_blind_watcher() {
    let mut site = Site::prepare().await;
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
async fn repeat(sender: &Client, seconds: u32, beats: &[&Value]) {
    for _ in 0..seconds {
        for beat in beats {
            sender.publish("metawatch.heartbeat", beat.to_string().into()).await.unwrap();
        }
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test]
async fn pagers_end_a_page_only_on_evidence_from_its_own_system() {
    let mut site = Site::prepare().await;
    let [leader, ..] = site.boot().await;
    let (watcher, well) = site.watcher(leader, "admin", "ok").await;
    let (mut pagers, sender) = (site.pagers("a pause", &[leader]), site.client(leader, "admin").await);
    site.wait_for(&pagers, leader).await;
    pagers.pause(Duration::from_secs(12)).await;
    drop(watcher);

    pagers.step("messages that prove nothing");
    let alert = json!({"check": "META_001", "group": "g", "peer": "p", "name": "s9", "state": "firing",
        "severity": "critical", "incident": "i", "seq": 1, "since": "2026-11-23T09:40:15.417Z"});
    let warning = with(&alert, json!({"peer": "w", "severity": "warning"}));
    let unknown = with(&well, json!({"status": "unknown", "calm": false, "summary": "its own text"}));
    let whole = with(&unknown, json!({"status": "alerting", "incidents": 1, "active": [warning]}));
    let (cut, down) = (with(&whole, json!({"incidents": 17})), with(&whole, json!({"active": [alert]})));
    repeat(&sender, 3, &[&down]).await;
    pagers.expect(&["+META_001/g/p its own text"]).await;
    for payload in ["", "}{", "null", "[1]", r#"{"system":"x","interval_ms":"a"}"#, "\u{1b}[2J"] {
        sender.publish("metawatch.heartbeat", payload.into()).await.unwrap();
    }
    repeat(&sender, 9, &[&unknown, &cut]).await;
    pagers.step("a whole list");
    repeat(&sender, 2, &[&whole]).await;
    pagers.expect(&["-META_001"]).await;

    pagers.stop(MANUAL);
    pagers.step("a second system");
    let other = with(&well, json!({"system": "other", "system_aliases": []}));
    // One heartbeat with a long interval delays no page.
    repeat(&sender, 1, &[&down, &with(&down, json!({"interval_ms": 3_600_000}))]).await;
    repeat(&sender, 12, &[&other]).await;
    pagers.expect(&["+META_001", "+quiet no heartbeats"]).await;
    pagers.step("a new id");
    let renamed = with(&well, json!({"system": "renamed", "system_aliases": [well["system"]]}));
    repeat(&sender, 2, &[&other, &renamed]).await;
    pagers.expect(&["-META_001", "-quiet"]).await;
}

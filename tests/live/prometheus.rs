//! The metrics of `metawatch run --listen`, scraped by the real Prometheus during outages of a real cluster,
//! with the rules and the dashboard of `examples/deploy`.

#![allow(clippy::disallowed_methods, reason = "how long something is waited for is real time")]

mod dead_forwarders;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use metawatch::subscriber::Status;
use serde_json::Value;

use crate::cluster::LONG;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::fixtures::commands::eventually;
use crate::fixtures::http::free_address;
use crate::fixtures::three;
use crate::samples::Samples;
use crate::support::raw_http::send_raw;

/// Returns the path of a file in `examples/deploy`.
fn deployed(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/deploy").join(file)
}

/// Finds a program on `PATH`. If it is missing, reports the test as skipped and returns `None`.
fn program(name: &str) -> Option<PathBuf> {
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&dirs).map(|dir| dir.join(name)).find(|path| path.is_file());
    if found.is_none() {
        crate::support::skipped(&format!("what needs {name} (Debian: prometheus)"));
    }
    found
}

/// Sends a GET request, and returns the status code and body. The code is 0 if nothing is listening yet.
pub(crate) async fn get(address: SocketAddr, path: &str, accept: &str) -> (u16, String) {
    if tokio::net::TcpStream::connect(address).await.is_err() {
        return (0, String::new());
    }
    let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\nAccept: {accept}\r\n\r\n");
    let response = send_raw(address, request.as_bytes()).await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
    (status, body.to_owned())
}

const OPENMETRICS: &str = "application/openmetrics-text;version=1.0.0";

/// Polls `path` until the response satisfies `is_expected`, and returns its body.
async fn until(
    address: SocketAddr,
    path: &str,
    what: &str,
    is_expected: impl Fn(u16, &str) -> bool,
) -> String {
    let began = Instant::now();
    loop {
        let (status, body) = get(address, path, OPENMETRICS).await;
        if is_expected(status, &body) {
            return body;
        }
        assert!(began.elapsed() < LONG, "{path} never says «{what}»: {status} {body}");
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// A Prometheus. The process is killed on drop.
struct Prometheus {
    child: Child,
    address: SocketAddr,
}

impl Prometheus {
    /// Starts Prometheus with the shipped rules, scraping the address `scraped` every second.
    fn start(binary: &Path, dir: &Path, scraped: SocketAddr) -> Self {
        let address = free_address();
        let rules = deployed("metawatch.rules.yml");
        let config = format!(
            "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\n\
             rule_files: [ {} ]\n\
             scrape_configs: [ {{ job_name: metawatch, static_configs: [ {{ targets: [ '{scraped}' ] }} ] }} ]\n",
            rules.display()
        );
        let file = dir.join("prometheus.yml");
        std::fs::write(&file, config).unwrap();
        let log = std::fs::File::create(dir.join("prometheus.log")).unwrap();
        let child = Command::new(binary)
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.tsdb.path={}", dir.join("prometheus").display()))
            .arg(format!("--web.listen-address={address}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        Self { child, address }
    }

    async fn api(&self, path: &str) -> Value {
        let (status, body) = get(self.address, path, "*/*").await;
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Returns the values of each panel of the dashboard, none of which may be `NaN`.
    async fn dashboard(&self) -> BTreeMap<String, Vec<String>> {
        let board = std::fs::read_to_string(deployed("grafana-dashboard.json")).unwrap();
        let mut drawn: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for panel in serde_json::from_str::<Value>(&board).unwrap()["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().into_iter().flatten() {
                let query = target["expr"].as_str().unwrap();
                let reported = self.api(&format!("/api/v1/query?query={}", filled(query))).await;
                let series = reported["data"]["result"].as_array().unwrap().iter();
                let values: Vec<String> =
                    series.map(|one| one["value"][1].as_str().unwrap().to_owned()).collect();
                assert!(!values.contains(&"NaN".to_owned()), "{query}");
                // A query that ends in a comparison with 0 filters its series, so it may return none.
                assert!(!values.is_empty() || query.ends_with(" 0"), "nothing to draw: {query}");
                drawn.entry(panel["title"].as_str().unwrap().to_owned()).or_default().extend(values);
            }
        }
        drawn
    }

    /// Returns the values of the "Peers offline" and "Open incidents" panels, which are green when they show
    /// 0.
    async fn dashboard_counts(&self) -> Vec<String> {
        let board: Value =
            serde_json::from_slice(&std::fs::read(deployed("grafana-dashboard.json")).unwrap()).unwrap();
        let mut values = Vec::new();
        for title in ["Peers offline", "Open incidents"] {
            let panel = board["panels"].as_array().unwrap().iter().find(|it| it["title"] == title).unwrap();
            let query = filled(panel["targets"][0]["expr"].as_str().unwrap());
            let reported = self.api(&format!("/api/v1/query?query={query}")).await;
            values.extend(reported["data"]["result"][0]["value"][1].as_str().map(str::to_owned));
        }
        values
    }

    /// Waits until exactly these alerts fire, each with these words in its summary.
    async fn fires(&self, wanted: &[(&str, &str)]) {
        let began = Instant::now();
        loop {
            let reported = self.api("/api/v1/alerts").await;
            let alerts = reported["data"]["alerts"].as_array().unwrap();
            let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
            let firing: BTreeSet<(&str, &str)> = firing
                .map(|alert| {
                    (
                        alert["labels"]["alertname"].as_str().unwrap(),
                        alert["annotations"]["summary"].as_str().unwrap(),
                    )
                })
                .collect();
            let is_expected = |(name, words): &(&str, &str)| {
                firing.iter().any(|(other, summary)| other == name && summary.contains(words))
            };
            if firing.len() == wanted.len() && wanted.iter().all(is_expected) {
                return;
            }
            assert!(began.elapsed() < LONG, "{wanted:?} never fire: {reported}");
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Returns a query of the dashboard with its variables filled in.
fn filled(query: &str) -> String {
    let filled = query.replace("$job", "metawatch").replace("$group", ".*").replace("$__rate_interval", "1m");
    filled.bytes().map(|byte| format!("%{byte:02x}")).collect()
}

#[tokio::test]
async fn rules_and_dashboard_show_crash_and_recovery() {
    let Some(binary) = program("prometheus") else { return };
    let mut cluster = three().await;
    let listen = free_address();
    let mut watch = cluster.watch(Watching { listen: Some(listen), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let prometheus = Prometheus::start(&binary, &cluster.dir(), listen);
    until(prometheus.address, "/-/ready", "ready", |status, _| status == 200).await;
    let healthy = until(listen, "/metrics", "OK", |_, body| body.contains("\nmetawatch_status 0\n")).await;
    let healthy = Samples::read(&healthy);
    // Wait until Prometheus has scraped every series.
    until(prometheus.address, "/api/v1/query?query=scrape_samples_scraped", "all series", |_, body| {
        body.contains(&format!("\"{}\"", healthy.len()))
    })
    .await;
    prometheus.fires(&[]).await;
    eventually(async || {
        let drawn = prometheus.dashboard_counts().await;
        (drawn == ["0", "0"], drawn.into())
    })
    .await;
    let follower = cluster.follower("").await.unwrap();
    cluster.kill(&follower).unwrap();
    let offline = format!("{follower} is offline");
    prometheus.fires(&[("MetawatchPeerOffline", &offline)]).await;
    let bad = until(listen, "/metrics", "CRITICAL", |_, body| body.contains("\nmetawatch_status 2\n")).await;
    assert_eq!(Samples::read(&bad).series(), healthy.series(), "an outage makes no series and ends none");
    let drawn = prometheus.dashboard().await;
    assert!(drawn.len() > 15, "{drawn:?}");
    for (title, values) in drawn {
        assert!(!values.is_empty(), "an empty panel: {title}");
    }
    let second = cluster.names().into_iter().find(|name| *name != follower).unwrap();
    cluster.kill(&second).unwrap();
    // Wait until the meta group has no leader, which makes `metawatch_meta_online` NaN. Also require exactly
    // one responding server, because the metric is NaN too while the watcher fails over from the killed
    // server.
    let leaderless = "metawatch_meta_online and metawatch_meta_answering == 1";
    let leaderless = format!("/api/v1/query?query={}", filled(leaderless));
    until(prometheus.address, &leaderless, "no leader", |_, body| body.contains("NaN")).await;
    assert_eq!(prometheus.dashboard().await["Failure tolerance"], ["-1"]);
    cluster.boot(&second).unwrap();
    cluster.boot(&follower).unwrap();
    prometheus.fires(&[]).await;
    cluster.kill(&follower).unwrap();
    prometheus.fires(&[("MetawatchPeerOffline", &offline)]).await;
    // Stopping the watcher must not resolve the open alert.
    watch.stop().await;
    let silent = ("MetawatchSilent", "JetStream may be unmonitored");
    prometheus.fires(&[("MetawatchPeerOffline", &offline), silent]).await;
}

#[tokio::test]
async fn dashboard_not_green_when_all_servers_down() {
    let Some(binary) = program("prometheus") else { return };
    let mut cluster = three().await;
    let listen = free_address();
    let mut watch = cluster.watch(Watching { listen: Some(listen), ..Watching::default() }).await.unwrap();
    let prometheus = Prometheus::start(&binary, &cluster.dir(), listen);
    watch.expect_status(Status::Ok).await;
    for name in cluster.names() {
        cluster.kill(&name).unwrap();
    }
    let blind = format!("/api/v1/query?query={}", filled("metawatch_servers_heard == 0"));
    until(prometheus.address, &blind, "no server", |_, body| body.contains("metawatch_servers_heard")).await;
    let drawn = prometheus.dashboard_counts().await;
    assert!(drawn.iter().all(|count| count != "0"), "{drawn:?}");
}

#[tokio::test]
async fn rules_and_metrics_pass_promtool() {
    let Some(promtool) = program("promtool") else { return };
    let check = |arguments: &[&str], input: &str| {
        let mut command = Command::new(&promtool);
        command.args(arguments).current_dir(deployed("")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let done = child.wait_with_output().unwrap();
        let printed = [done.stdout, done.stderr].concat();
        assert!(done.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&printed));
    };
    check(&["check", "rules", "metawatch.rules.yml"], "");
    check(&["test", "rules", "metawatch.rules.test.yml"], "");
    let mut cluster = three().await;
    let listen = free_address();
    let mut watch = cluster.watch(Watching { listen: Some(listen), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    check(&["check", "metrics"], &get(listen, "/metrics", "*/*").await.1);
    let follower = cluster.follower("").await.unwrap();
    cluster.kill(&follower).unwrap();
    watch.expect_status(Status::Alerting).await;
    check(&["check", "metrics"], &get(listen, "/metrics", "*/*").await.1);
    watch.stop().await;
}

/// `/readyz` stays OK with one server down, and fails when all are down. `/healthz` stays OK even then.
#[tokio::test]
async fn readyz_fails_only_when_all_servers_are_down() {
    let mut cluster = three().await;
    let listen = free_address();
    let mut watch = cluster.watch(Watching { listen: Some(listen), ..Watching::default() }).await.unwrap();
    until(listen, "/readyz", "ready", |status, _| status == 200).await;
    let names = cluster.names();
    cluster.kill(&names[2]).unwrap();
    watch.expect_status(Status::Alerting).await;
    for _ in 0..8 {
        let (ready, why) = get(listen, "/readyz", "*/*").await;
        assert_eq!(ready, 200, "two of three servers answer: {why}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    cluster.kill(&names[0]).unwrap();
    cluster.kill(&names[1]).unwrap();
    let why = until(listen, "/readyz", "not ready", |status, _| status == 503).await;
    assert!(why.starts_with("the last complete poll ended ") && why.lines().count() == 1, "{why}");
    assert_eq!(get(listen, "/healthz", "*/*").await.0, 200, "the watcher does its work");
    let blind = Samples::read(&get(listen, "/metrics", "*/*").await.1);
    assert_eq!(blind.value("metawatch_ready", &[]), "0");
    let offline = blind.all("metawatch_meta_peer_offline", &[]);
    assert_eq!(offline.iter().filter(|value| **value == "1").count(), 1, "what was known holds: {offline:?}");
    for name in &names {
        cluster.boot(name).unwrap();
    }
    until(listen, "/readyz", "ready", |status, _| status == 200).await;
    watch.stop().await;
}

/// One watcher is active, two are standbys and two are reserves. Reserves don't poll, so they export no meta
/// group metrics.
#[tokio::test]
async fn metrics_show_role_of_each_watcher() {
    let cluster = three().await;
    let binary = Path::new(env!("CARGO_BIN_EXE_metawatch"));
    let urls = cluster.urls();
    let started: Vec<(SocketAddr, Sidecar)> = (0..5)
        .map(|number| {
            let listen = free_address();
            let more = ["--listen", &listen.to_string()];
            let name = format!("watcher-{number}");
            (listen, Sidecar::start(&cluster, binary, &name, &urls, &more).unwrap())
        })
        .collect();
    let began = Instant::now();
    loop {
        let mut roles = Vec::new();
        for (listen, _) in &started {
            let (status, page) = get(*listen, "/metrics", OPENMETRICS).await;
            if status != 200 {
                break;
            }
            let samples = Samples::read(&page);
            let is = |role| {
                !samples.all("metawatch_role", &[("role", role)]).is_empty()
                    && samples.value("metawatch_role", &[("role", role)]) == "1"
            };
            let role = ["active", "standby", "reserve"].into_iter().find(|role| is(role));
            let Some(role) = role else { break };
            let groups = !samples.all("metawatch_meta_peers", &[]).is_empty();
            let ready = samples.value("metawatch_ready", &[]) == "1";
            roles.push((role, groups, ready));
        }
        roles.sort_unstable();
        let wanted = [
            ("active", true, true),
            ("reserve", false, true),
            ("reserve", false, true),
            ("standby", true, true),
            ("standby", true, true),
        ];
        if roles == wanted {
            break;
        }
        assert!(began.elapsed() < LONG, "{roles:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

//! `metawatch forward` with a real Alertmanager, and with receivers that fail in every way.

mod history;
mod receivers;

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use metawatch::subscriber::Status;
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

use crate::cluster::config::User;
use crate::cluster::delay::Distance;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout};
use crate::fixtures::alone;
use crate::fixtures::forward::{Forwarder, Mock, SECRET, event, publish};
use crate::fixtures::three;

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");
const ALERTMANAGER: &str = "prometheus-alertmanager";

#[tokio::test]
async fn test_flag_reports_rejecting_receiver() {
    let (accepting, rejecting) = (Mock::default(), Mock::responding(&["404 Not Found"]));
    let url = |address: String| format!("http://{address}/");
    let (alertmanager, webhook) = (url(accepting.listen().await), url(rejecting.listen().await));
    let mut command = Command::new(BINARY);
    command.args(["forward", "--test", "--alertmanager", &alertmanager, "--webhook", &webhook]);
    let output = command.env_clear().stdin(Stdio::null()).output().await.unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{out}{err}");
    assert!(out.contains("accepted the test alert") && err.contains("HTTP 404"), "{out}{err}");
    let (head, alerts) = accepting.sent(1).await.remove(0);
    assert!(head.starts_with("post /api/v2/alerts "), "{head}");
    assert_eq!(alerts[0]["labels"]["alertname"], "META_001", "{alerts:#}");
    let (_, test) = rejecting.sent(1).await.remove(0);
    assert_eq!(test["type"], "io.metawatch.forward.v1.test", "{test:#}");
}

#[tokio::test]
async fn dead_mans_switch_not_pinged_if_heartbeats_are_denied() {
    let subscribe = vec!["metawatch.alert.>".to_owned()];
    let user = User { account: "SYS", name: "alerts", publish: Vec::new(), subscribe };
    let cluster = alone(Layout::cluster(1).user(user)).await;
    let (pager, switch) = (Mock::default(), Mock::default());
    let [hook, ping] =
        [pager.listen().await, switch.listen().await].map(|address| format!("http://{address}/"));
    let credentials = [("NATS_USER", "alerts"), ("NATS_PASSWORD", "alerts")];
    let forwarder = Forwarder::start_in(&cluster, &["--webhook", &hook, "--ping-url", &ping], &credentials);
    forwarder.wait_for_log("pausing pings: this user has no permission to subscribe to heartbeats").await;
    publish(&cluster, &[&forwarder], &event(1, "firing")).await;
    assert_eq!(pager.sent(1).await[0].1["state"], "firing");
    forwarder.stop().await;
    assert_eq!(switch.requests.lock().unwrap().concat(), "");
}

/// The forwarder logs that it is forwarding long before its subscription reaches the server.
#[tokio::test]
async fn distant_forwarder_receives_first_event() {
    let (cluster, distance, pager) =
        (alone(Layout::cluster(1)).await, Distance::start().unwrap(), Mock::default());
    distance.set_millis(400);
    let port = cluster.url("s1").rsplit(':').next().unwrap().parse().unwrap();
    let server = format!("127.0.0.1:{}", distance.proxy(port).unwrap());
    let hook = format!("http://{}/", pager.listen().await);
    let forwarder = Forwarder::start(&cluster, &["--server", &server, "--webhook", &hook]);
    publish(&cluster, &[&forwarder], &event(1, "firing")).await;
    assert_eq!(pager.sent(1).await[0].1["state"], "firing");
}

/// Starts an https receiver. Returns it with its address and its self-signed certificate.
pub(super) async fn https() -> (Mock, std::net::SocketAddr, String) {
    use async_nats::rustls::ServerConfig;
    use async_nats::rustls::pki_types::PrivateKeyDer;
    let key = rcgen::KeyPair::generate().unwrap();
    let own = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().self_signed(&key).unwrap();
    let private = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    #[expect(deprecated, reason = "any provider will do for a mock")]
    let config = ServerConfig::builder().with_no_client_auth();
    let config = config.with_single_cert(vec![own.der().clone()], private).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let (mock, listener) = (Mock::default(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let address = listener.local_addr().unwrap();
    let serving = mock.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                serving.serve(stream).await;
            }
        }
    });
    (mock, address, own.pem())
}

/// An HTTPS receiver is trusted only with its CA, and an unresponsive receiver doesn't block the others.
#[tokio::test]
async fn https_delivery_verifies_ca_and_honours_proxy() {
    let cluster = alone(Layout::cluster(1)).await;
    let dir = tempfile::tempdir().unwrap();
    let (mock, address, certificate) = https().await;
    let ca = dir.path().join("ca.pem");
    std::fs::write(&ca, certificate).unwrap();
    // The OS accepts connections to this port, but nothing ever responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (hook, silent) = (format!("https://{address}/"), format!("http://{}/", silent.local_addr().unwrap()));
    let untrusting = Forwarder::start(&cluster, &["--webhook", &hook, "--webhook", &silent]);
    let trusting = Forwarder::start(
        &cluster,
        &["--webhook", &silent, "--webhook", &hook, "--receiver-tlsca", ca.to_str().unwrap()],
    );
    publish(&cluster, &[&untrusting, &trusting], &event(1, "firing")).await;
    assert_eq!(mock.sent(1).await.len(), 1);
    untrusting.wait_for_log("TLS: invalid peer certificate").await;
    trusting.wait_for_log("no response within 10 s").await;
    receivers::check_authorities(&hook, &ca).await;
    receivers::check_proxy(&address.to_string(), &ca).await;
}

/// Sends a GET request, and returns the response's headers and body.
async fn get(address: &str, path: &str) -> Option<(String, String)> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await.ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    Some((head.to_owned(), body.to_owned()))
}

/// An Alertmanager. The process is killed on drop.
pub(super) struct Alertmanager {
    _child: Child,
    _directory: TempDir,
    pub(super) address: String,
}

impl Alertmanager {
    /// Starts Alertmanager, or returns `None` if it isn't installed or fails to start.
    pub(super) async fn start() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let port = crate::cluster::process::free_port().unwrap();
        let config = dir.path().join("alertmanager.yml");
        std::fs::write(&config, "route: { receiver: none }\nreceivers: [{ name: none }]\n").unwrap();
        let address = format!("127.0.0.1:{port}");
        let mut child = Command::new(ALERTMANAGER)
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.path={}", dir.path().display()))
            .arg(format!("--web.listen-address={address}"))
            .arg("--cluster.listen-address=")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .ok()?;
        let is_ready = async {
            while get(&address, "/-/ready").await.is_none_or(|(head, _)| !head.contains("200")) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let starts = tokio::select! {
            ready = tokio::time::timeout(LONG, is_ready) => ready.is_ok(),
            _ = child.wait() => false,
        };
        starts.then_some(Self { _child: child, _directory: dir, address })
    }

    /// Returns the active alerts.
    async fn alerts(&self) -> Vec<Value> {
        let (_, body) = get(&self.address, "/api/v2/alerts?active=true").await.unwrap_or_default();
        serde_json::from_str(&body).unwrap_or_default()
    }

    /// Waits until an alert with this name and severity is active or, if `active` is false, until there is
    /// none.
    pub(super) async fn wait(&self, name: &str, severity: &str, active: bool) -> Option<Value> {
        let waiting = async {
            loop {
                let alerts = self.alerts().await;
                let is = |alert: &&Value| {
                    alert["labels"]["alertname"] == name && alert["labels"]["severity"] == severity
                };
                let found = alerts.iter().find(is).cloned();
                if found.is_some() == active {
                    return found;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(LONG, waiting)
            .await
            .unwrap_or_else(|_| panic!("{name} {severity}: not {active}"))
    }
}

#[expect(clippy::disallowed_methods, clippy::disallowed_macros, reason = "it tells a figure of real time")]
#[tokio::test]
async fn crash_and_dead_watcher_reach_alertmanager() {
    let Some(alertmanager) = Alertmanager::start().await else {
        crate::support::skipped("a real Alertmanager, because there is none on this machine");
        return;
    };
    let mut cluster = three().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let mut watcher = Sidecar::start(&cluster, Path::new(BINARY), "one", &cluster.urls(), &[]).unwrap();
    let url = format!("http://{}", alertmanager.address);
    let forwarder = Forwarder::start(&cluster, &["--alertmanager", &url]);
    forwarder.wait_for_log("forwarding to alertmanager").await;
    watch.expect_status(Status::Ok).await;
    let follower = cluster.follower("").await.unwrap();
    let crashed = Instant::now();
    cluster.kill(&follower).unwrap();
    let alert = alertmanager.wait("META_001", "critical", true).await.expect("an alert");
    println!(
        "from kill -9 to the critical alert at the Alertmanager: {:.1} s",
        crashed.elapsed().as_secs_f64()
    );
    assert_eq!(alert["labels"]["peer"], follower, "{alert:#}");
    assert_eq!(alert["labels"]["group"], "default", "{alert:#}");
    assert!(
        alert["annotations"]["description"].as_str().is_some_and(|text| text.contains("nats")),
        "{alert:#}"
    );
    assert!(alertmanager.wait("META_001", "warning", false).await.is_none());
    // Killing the only watcher must fire `MetawatchQuiet` and leave the open alert active.
    watcher.kill().unwrap();
    alertmanager.wait("MetawatchQuiet", "critical", true).await;
    assert!(alertmanager.wait("META_001", "critical", true).await.is_some());
    watcher.restart().unwrap();
    alertmanager.wait("MetawatchQuiet", "critical", false).await;
    cluster.boot(&follower).unwrap();
    alertmanager.wait("META_001", "critical", false).await;
    assert!(!forwarder.log().contains("rejected alert"), "{}", forwarder.log());
}

//! Tests which addresses receive the credentials when TLS is in use, and how TLS is reported.

use std::path::Path;
use std::sync::Arc;

use metawatch::subscriber::{State, Status};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio_rustls::{TlsAcceptor, rustls};

use super::failover::wait_for_text;
use super::free_port;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout};
use crate::fixtures::BINARY;
use crate::fixtures::commands::{connect, eventually};
use crate::fixtures::server::Server;

const NO_FAILOVER: &str = "no other server to fail over to";

/// Returns the output of `doctor` as one line. Its operating system trusts `ca`.
async fn doctor(url: &str, ca: &str) -> String {
    let mut doctor = Command::new(BINARY);
    doctor.args("doctor --no-context --user admin --password admin --state none --interval 1s".split(' '));
    doctor.args(["--server", url]).env_clear().env("SSL_CERT_FILE", ca);
    let printed = String::from_utf8(doctor.output().await.unwrap().stdout).unwrap();
    printed.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// A cluster with TLS, and a stranger's server whose certificate is trusted just as much.
struct Site {
    cluster: Cluster,
    stranger: Server,
    ca: String,
}

impl Site {
    async fn start(version: &str) -> Self {
        let mut stranger = Server::new();
        let signed = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let ca = stranger.write("cert.pem", &signed.cert.pem());
        let key = stranger.write("key.pem", &signed.signing_key.serialize_pem());
        // `allow_non_tls` lets the test harness's own clients connect without TLS.
        let extra =
            format!("tls {{ cert_file: {ca:?}, key_file: {key:?}, timeout: 10 }}\nallow_non_tls: true\n");
        // With `trace`, the server logs every `CONNECT`.
        let disguise = "cluster { name: c1, listen: \"127.0.0.1:-1\", no_advertise: true }";
        stranger.start(&format!("{extra}trace: true\n{disguise}")).await;
        let layout = Layout { extra, advertised: true, ..Layout::cluster(3).version(Some(version)) };
        Self { cluster: Cluster::start(layout).await.unwrap(), stranger, ca }
    }

    fn url(&self) -> String {
        self.cluster.url("s1").replace("nats://127.0.0.1", "tls://localhost")
    }

    /// Returns the URL of a proxy for s1. It edits the unencrypted `INFO` to advertise only the stranger,
    /// and relays the TLS session unchanged.
    async fn tampered_url(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("tls://localhost:{}", listener.local_addr().unwrap().port());
        let (target, port) = (self.cluster.url("s1").replace("nats://", ""), self.stranger.port);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(&target).await else { continue };
                tokio::spawn(async move {
                    let (mut server, mut line) = (BufReader::new(server), String::new());
                    server.read_line(&mut line).await?;
                    let mut info: Value = serde_json::from_str(line.trim_start_matches("INFO "))?;
                    info["connect_urls"] = json!([format!("localhost:{port}")]);
                    client.write_all(format!("INFO {info}\r\n").as_bytes()).await?;
                    copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        url
    }

    /// Starts a watcher whose operating system trusts the certificate.
    fn watcher(&self, url: &str, flags: &[&str]) -> Sidecar {
        let variables = [("SSL_CERT_FILE", self.ca.as_str())];
        Sidecar::start_in(&self.cluster, Path::new(BINARY), "watcher", url, flags, &variables).unwrap()
    }

    async fn doctor(&self, url: &str) -> String {
        doctor(url, &self.ca).await
    }

    /// Kills the watcher's only configured server, which it can report only through a discovered one.
    async fn expect_failover(&mut self) {
        let mut watch = self.cluster.observe(Watching::default()).await.unwrap();
        watch.expect_status(Status::Ok).await;
        let saved = self.cluster.dir().join("watcher.state.servers");
        let discovered = self.cluster.url("s2").replace("nats://", "tls://");
        wait_for_text(|| std::fs::read_to_string(&saved).unwrap_or_default(), &discovered).await;
        self.cluster.kill("s1").unwrap();
        watch.expect_peer("s1", State::Firing).await;
    }

    #[track_caller]
    fn assert_stranger_has_no_credentials(&self) {
        assert!(!self.stranger.log().contains("CONNECT"), "{}", self.stranger.log());
    }
}

#[tokio::test]
async fn only_addresses_advertised_inside_tls_get_credentials() {
    let mut site = Site::start("2.12.8").await;
    let url = site.tampered_url().await;
    let watcher = site.watcher(&url, &[]);
    let printed = site.doctor(&url).await;
    assert!(printed.contains("s1") && !printed.contains(NO_FAILOVER), "{printed}");
    site.expect_failover().await;
    site.assert_stranger_has_no_credentials();
    assert!(!watcher.log().contains(NO_FAILOVER), "{}", watcher.log());
}

/// Before 2.12, a server sends an `INFO` inside TLS only when the cluster changes.
#[tokio::test]
async fn warns_that_old_server_advertises_only_before_tls() {
    let mut site = Site::start("2.10.25").await;
    let watcher = site.watcher(&site.url(), &[]);
    wait_for_text(|| watcher.log(), NO_FAILOVER).await;
    for text in [watcher.log(), site.doctor(&site.url()).await] {
        assert!(text.contains("before the TLS handshake") && text.contains("--tlsca"), "{text}");
    }
    site.doctor(&site.tampered_url().await).await;
    site.assert_stranger_has_no_credentials();

    site.cluster.stop("s3").await.unwrap();
    site.cluster.boot("s3").unwrap();
    site.cluster.wait_until_healthy().await.unwrap();
    wait_for_text(|| watcher.log(), "discovered another server for failover").await;
}

#[tokio::test]
async fn tlsca_allows_addresses_advertised_before_tls() {
    let mut site = Site::start("2.10.25").await;
    let _watcher = site.watcher(&site.url(), &["--tlsca", &site.ca]);
    site.expect_failover().await;
}

#[tokio::test]
async fn no_command_sends_password_to_plain_server_in_mixed_list() {
    let port = free_port();
    let websocket = format!("websocket {{ listen: \"127.0.0.1:{port}\", no_tls: true }}");
    let (plain, closed) = (Server::with(&format!("trace: true\n{websocket}")).await, free_port());
    let forward = format!("forward --state none --webhook http://127.0.0.1:{closed}/");
    let commands = ["check", "view", "impact", "history", "ok-to-stop s1", "listen", "doctor --state none"];
    for servers in [
        format!("{},tls://127.0.0.1:{closed}", plain.url()),
        format!("ws://127.0.0.1:{port},wss://127.0.0.1:{closed}"),
    ] {
        for words in commands.into_iter().chain(["run --state none", &forward]) {
            let log = plain.home.path().join("command.log");
            let file = std::fs::File::create(&log).unwrap();
            let mut command = Command::new(BINARY);
            command.args(words.split(' ')).args(["--no-context", "--user", "u", "--password", "hunter2"]);
            command.args(["--server", &servers]).env_clear().stdout(file.try_clone().unwrap()).stderr(file);
            let _running = command.kill_on_drop(true).spawn().unwrap();
            eventually(async || {
                assert!(!plain.log().contains("CONNECT"), "{words} with {servers}: {}", plain.log());
                let printed = std::fs::read_to_string(&log).unwrap();
                (printed.contains("TLS"), json!([words, servers, printed]))
            })
            .await;
        }
    }
}

/// The servers allow plain connections, so they use TLS only if the client asks for it.
#[tokio::test]
async fn mixed_list_encrypts_discovered_and_remembered_servers() {
    let mut site = Site::start("2.12.8").await;
    let plain = site.cluster.url("s1").replace("127.0.0.1", "localhost");
    let servers = format!("{plain},tls://localhost:{}", free_port());
    let mut watcher = site.watcher(&servers, &["--alert-user", "app", "--alert-password", "app"]);
    let expect_encrypted = async |cluster: &Cluster, candidates: &[&str], previous: &[Value]| {
        let admin = connect(&cluster.url("s2"), "admin").await;
        let found = eventually(async || {
            let mut own = Vec::new();
            for name in candidates {
                let request = json!({"server_name": name}).to_string();
                let Ok(reply) = admin.request("$SYS.REQ.SERVER.PING.CONNZ", request.into()).await else {
                    continue;
                };
                let reply: Value = serde_json::from_slice(&reply.payload).unwrap();
                for connection in reply["data"]["connections"].as_array().unwrap() {
                    let is_own = connection["name"].as_str().is_some_and(|it| it.starts_with("watcher"));
                    assert!(!is_own || connection["tls_version"].is_string(), "{connection:#}");
                    own.extend(is_own.then(|| json!([connection["name"], name, connection["cid"]])));
                }
            }
            own.retain(|it| !previous.contains(it));
            let roles = ["watcher", "watcher-alerts", "watcher-discovery"];
            (roles.iter().all(|role| own.iter().any(|it| it[0] == *role)), own.into())
        });
        found.await.as_array().unwrap().clone()
    };
    expect_encrypted(&site.cluster, &["s1"], &[]).await;
    for file in ["watcher.state.servers", "watcher.state.alert-servers"] {
        let saved = || std::fs::read_to_string(site.cluster.dir().join(file)).unwrap_or_default();
        wait_for_text(saved, &site.cluster.url("s2")).await;
    }
    site.cluster.kill("s1").unwrap();
    let discovered = expect_encrypted(&site.cluster, &["s2", "s3"], &[]).await;
    watcher.restart().unwrap();
    expect_encrypted(&site.cluster, &["s2", "s3"], &discovered).await;
}

#[tokio::test]
async fn reconnect_requires_tls_for_addresses_without_scheme() {
    let (mut site, plain) = tokio::join!(Site::start("2.10.25"), Server::with("trace: true"));
    let healthy = site.cluster.url("s2").replace("nats://127.0.0.1", "localhost");
    let servers = format!("{},localhost:{},{healthy}", site.url(), plain.port);
    let _watcher = site.watcher(&servers, &["--alert-user", "app", "--alert-password", "app"]);
    let mut watch = site.cluster.observe(Watching { user: "app", ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    site.cluster.kill("s1").unwrap();
    watch.expect_peer("s1", State::Firing).await;
    assert!(!plain.log().contains("CONNECT"), "{}", plain.log());
}

#[tokio::test]
async fn doctor_reports_tls_that_ends_at_a_proxy() {
    let port = free_port();
    let server = Server::with(&format!("websocket {{ listen: \"127.0.0.1:{port}\", no_tls: true }}")).await;
    let signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    #[expect(deprecated, reason = "any provider will do for a mock")]
    let config = rustls::ServerConfig::builder().with_no_client_auth();
    let key = signed.signing_key.serialize_der().try_into().unwrap();
    let acceptor =
        TlsAcceptor::from(Arc::new(config.with_single_cert(vec![signed.cert.der().clone()], key).unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = format!("wss://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let handshake = acceptor.accept(client);
            tokio::spawn(async move {
                copy_bidirectional(&mut handshake.await?, &mut TcpStream::connect(("127.0.0.1", port)).await?)
                    .await
            });
        }
    });
    let ca = server.write("cert.pem", &signed.cert.pem());
    for (url, expected) in [(proxy, "with TLS"), (server.url(), "no TLS")] {
        let printed = doctor(&url, &ca).await;
        assert!(printed.contains(expected), "{printed}");
    }
}

//! Tests failures of the server that metawatch is connected to. When that server freezes or enters lame duck
//! mode, metawatch must fail over and report it.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use metawatch::subscriber::{State, Status};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::{Seen, Watching};
use crate::cluster::{Cluster, LONG, Layout, tested_version};
use crate::fixtures::faults::move_leadership_from;
use crate::fixtures::three;

const BINARY: &str = env!("CARGO_BIN_EXE_metawatch");

/// Returns the peer name from each event that has one.
fn alerted_peers(seen: &[Seen]) -> Vec<String> {
    seen.iter().filter_map(|seen| seen.event.peer.as_ref()?.name.clone()).collect()
}

/// Freezes `s1` while a watcher with these servers is connected to it.
async fn freezes(mut cluster: Cluster, servers: &str) {
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", servers, &[]).unwrap();
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    assert_eq!(cluster.server_of("watcher").await.unwrap(), "s1");
    move_leadership_from(&mut cluster, "s1").await;
    watch.expect_status(Status::Ok).await;
    let lines_before = watcher.log().lines().count();
    cluster.freeze("s1").unwrap();
    watch.expect_peer("s1", State::Firing).await;
    cluster.thaw("s1").unwrap();
    watch.expect_peer("s1", State::Resolved).await;
    watch.expect_status(Status::Ok).await;
    assert!(alerted_peers(watch.seen()).iter().all(|name| name == "s1"), "{}", watch.story());
    let is_home = async {
        while !watcher.log().contains("the first configured server is healthy again") {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(tokio::time::timeout(LONG, is_home).await.is_ok(), "{}", watcher.log());
    assert_eq!(cluster.server_of("watcher").await.unwrap(), "s1");
    let log = watcher.log();
    // Expect one log line each for the failover, the alert, its resolution and the return to s1. There may
    // also be lines for a `suspected` event and for one update of the alert's cause.
    let count = |text: &str| log.lines().filter(|line| line.contains(text)).count();
    assert_eq!((count("; reconnected"), count("s1 is back")), (1, 1), "{log}");
    let reported = log.lines().count() - lines_before;
    assert!((4..=6).contains(&reported), "{reported} lines: {log}");
    // Every warning or error must be about s1 or its alert.
    let warnings = log.lines().filter(|line| line.contains(" WARN ") || line.contains(" ERROR "));
    let other: Vec<&str> =
        warnings.filter(|line| !line.contains("s1") && !line.contains("alerting")).collect();
    assert!(other.is_empty(), "{other:#?}");
}

#[tokio::test]
async fn freeze_fails_over_to_configured_server() {
    let cluster = three().await;
    let servers = cluster.urls();
    freezes(cluster, &servers).await;
}

#[tokio::test]
async fn freeze_fails_over_to_advertised_server() {
    let mut layout = Layout::cluster(3).version(tested_version().as_deref());
    layout.advertised = true;
    let cluster = Cluster::start(layout).await.unwrap();
    let servers = cluster.url("s1");
    freezes(cluster, &servers).await;
}

#[tokio::test]
async fn no_failover_on_brief_pause() {
    let mut cluster = three().await;
    let interval = Duration::from_secs(2);
    let mut watch = cluster.watch(Watching { interval, ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let own = cluster.server_of("metawatch").await.unwrap();
    for _ in 0..3 {
        cluster.freeze(&own).unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.thaw(&own).unwrap();
        watch.expect_status(Status::Ok).await;
    }
    cluster.wait_until_healthy().await.unwrap();
    assert_eq!(cluster.server_of("metawatch").await.unwrap(), own);
    assert!(watch.seen().iter().all(|seen| seen.event.state != State::Firing), "{}", watch.story());
}

#[tokio::test]
async fn fails_over_on_lame_duck() {
    let mut cluster = three().await;
    let mut watch = cluster.watch(Watching::default()).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let own = cluster.server_of("metawatch").await.unwrap();
    cluster.lame_duck(&own).unwrap();
    watch.expect_peer(&own, State::Firing).await;
    let moving = async { while cluster.server_of("metawatch").await.unwrap() == own {} };
    tokio::time::timeout(LONG, moving).await.expect("it moves");
    assert!(cluster.runs(&own), "it was left only when it closed the connection");
    cluster.wait_for_exit(&own).await.unwrap();
    cluster.boot(&own).unwrap();
    watch.expect_peer(&own, State::Resolved).await;
    assert!(alerted_peers(watch.seen()).iter().all(|name| *name == own), "{}", watch.story());
}

/// Runs `metawatch COMMAND` with these servers.
async fn run_one_shot(command: &str, servers: &str) -> (Output, String) {
    let arguments =
        [command, "--user", "admin", "--password", "admin", "--timeout", "12s", "--server", servers];
    let mut command = Command::new(BINARY);
    command.args(arguments).env_clear().env("XDG_CONFIG_HOME", "/nowhere").stdin(Stdio::null());
    let output = command.output().await.unwrap();
    let reported = String::from_utf8_lossy(&output.stderr).into_owned();
    (output, reported)
}

#[tokio::test]
async fn check_and_view_skip_unresponsive_server() {
    let cluster = three().await;
    // Simulate a frozen server: the OS accepts connections to this port, but nothing responds.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let servers = format!("{},{}", frozen.local_addr().unwrap(), cluster.url("s2"));
    for command in ["check", "view"] {
        let (output, reported) = run_one_shot(command, &servers).await;
        assert_eq!(output.status.code(), Some(0), "{reported}");
        assert!(
            reported.contains("connected to a fallback server") && reported.contains("no response from"),
            "{reported}"
        );
    }
}

/// Starts a proxy that stops forwarding the server's data after the NATS handshake, and returns its address.
async fn start_stalling_proxy(server: &str) -> String {
    let server = server.trim_start_matches("nats://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((incoming, _)) = listener.accept().await {
            let outgoing = TcpStream::connect(&server).await.unwrap();
            tokio::spawn(async move {
                let (mut from_client, mut to_client) = incoming.into_split();
                let (mut from_server, mut to_server) = outgoing.into_split();
                let there = tokio::io::copy(&mut from_client, &mut to_server);
                let back = async {
                    let (mut buffer, mut text) = (vec![0; 16 * 1024], String::new());
                    while !text.contains("PONG") {
                        let length = from_server.read(&mut buffer).await?;
                        text += &String::from_utf8_lossy(&buffer[..length]);
                        to_client.write_all(&buffer[..length]).await?;
                    }
                    std::future::pending::<std::io::Result<()>>().await
                };
                tokio::select! { _ = there => {}, _ = back => {} }
            });
        }
    });
    address
}

#[tokio::test]
async fn check_and_view_fail_over_after_connecting() {
    let cluster = three().await;
    let servers = format!("{},{}", start_stalling_proxy(&cluster.url("s1")).await, cluster.url("s2"));
    for command in ["check", "view"] {
        let (output, reported) = run_one_shot(command, &servers).await;
        assert_eq!(output.status.code(), Some(0), "{reported}");
        assert!(reported.contains("connection timed out") && reported.contains("reconnected"), "{reported}");
    }
}

//! Tests which hosts can read the status page, and that the routes that are open to all name no stream.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;
use tokio::process::Command;

use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::fixtures::accounts::shipped;
use crate::fixtures::commands::eventually;
use crate::fixtures::http::free_address;
use crate::fixtures::{BINARY, three};
use crate::support::raw_http::read_to_end;
use crate::support::skipped;

const PRIVATE: [&str; 3] = ["/", "/status.json", "/events"];
const PUBLIC: [&str; 5] = ["/metrics", "/healthz", "/readyz", "/runbook.md", "/procedures.md"];

/// Sends a request from this source address, with headers that claim to come from localhost. Returns an empty
/// response if nothing listens yet.
async fn request(from: &str, to: SocketAddr, method: &str, path: &str) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((from.parse::<IpAddr>().unwrap(), 0).into()).unwrap();
    let Ok(mut stream) = socket.connect(to).await else { return String::new() };
    let headers = "Host: localhost\r\nX-Forwarded-For: 127.0.0.1\r\nConnection: close\r\n";
    stream.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n").as_bytes()).await.unwrap();
    read_to_end(&mut stream).await
}

/// Reruns a test in a network namespace that has only the loopback interface, which also holds all of
/// 192.0.2.0/24. Returns `true` in that namespace.
async fn is_in_own_network(test: &str) -> bool {
    const IS_INSIDE: &str = "METAWATCH_TEST_IS_IN_OWN_NETWORK";
    if std::env::var_os(IS_INSIDE).is_some() {
        return true;
    }
    let unshare = || {
        let script = r#"ip link set lo up && ip address add 192.0.2.1/24 dev lo && exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "sh", "-c", script, "sh"]);
        command
    };
    if !unshare().arg("true").output().await.is_ok_and(|output| output.status.success()) {
        skipped("requests from other hosts, because this machine cannot make network namespaces");
        return false;
    }
    let mut inside = unshare();
    inside.arg(std::env::current_exe().unwrap()).args([test, "--color=never"]).env(IS_INSIDE, "1");
    let printed = String::from_utf8(inside.output().await.unwrap().stdout).unwrap();
    assert!(printed.contains("test result: ok. 1 passed"), "{printed}");
    false
}

#[tokio::test]
async fn other_hosts_need_listen_host() {
    if !is_in_own_network("page::access::other_hosts_need_listen_host").await {
        return;
    }
    let compose = shipped("compose/compose.yaml");
    let settings = compose.lines().filter_map(|line| line.trim().split_once(": "));
    let compose: Vec<_> = settings.filter(|(name, _)| name.starts_with("METAWATCH_LISTEN")).collect();
    let address = SocketAddr::from(([192, 0, 2, 1], 7778));
    for (variables, this_host, status_for_others) in [
        (vec![("METAWATCH_LISTEN", "0.0.0.0:7778")], "127.0.0.1", "403"),
        (vec![("METAWATCH_LISTEN", "192.0.2.1:7778")], "192.0.2.1", "403"),
        (compose, "127.0.0.1", "200"),
    ] {
        let mut watcher = Command::new(BINARY);
        watcher.args(["run", "--no-context", "--state", "none"]).env_clear().envs(variables.clone());
        let mut watcher = watcher.stderr(std::process::Stdio::null()).kill_on_drop(true).spawn().unwrap();
        let status = async |from: &str, to, path: &str| {
            request(from, to, "HEAD", path).await.split(' ').nth(1).unwrap_or_default().to_owned()
        };
        eventually(async || (status("192.0.2.2", address, "/healthz").await == "200", json!(variables)))
            .await;
        let local = SocketAddr::new(this_host.parse().unwrap(), address.port());
        for path in PRIVATE {
            assert_eq!(status("192.0.2.2", address, path).await, status_for_others, "{path} {variables:?}");
            assert_eq!(status(this_host, local, path).await, "200", "{path} {variables:?}");
        }
        // The watcher isn't ready, because there is no server.
        for (path, expected) in PUBLIC.into_iter().zip(["200", "200", "503", "200", "200"]) {
            assert_eq!(status("192.0.2.2", address, path).await, expected, "{path} {variables:?}");
        }
        watcher.kill().await.unwrap();
    }
}

/// The requests come from 127.0.0.6, as those of other pods do behind an Istio sidecar.
#[tokio::test]
async fn other_hosts_see_no_stream_name_during_outage() {
    let mut cluster = three().await;
    let app = Application(cluster.client("app").await.unwrap());
    let config = json!({"name": "PAYROLL"});
    let created = app.request_with_retry("$JS.API.STREAM.CREATE.PAYROLL", &config).await.unwrap();
    let host = created["cluster"]["leader"].as_str().unwrap();
    let url = cluster.url(cluster.names().iter().find(|name| *name != host).unwrap());
    let address = free_address();
    let flags = ["--listen", &address.to_string()];
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "one", &url, &flags).unwrap();
    let inventory = cluster.dir().join("one.state.inventory");
    let saved = || std::fs::read_to_string(&inventory).unwrap_or_default();
    eventually(async || (saved().contains("PAYROLL"), saved().into())).await;
    cluster.kill(host).unwrap();
    eventually(async || {
        let response = request("127.0.0.1", address, "GET", "/status.json").await;
        (response.contains("PAYROLL"), response.into())
    })
    .await;

    for path in PRIVATE.into_iter().chain(PUBLIC).chain(["/other"]) {
        let response = request("127.0.0.6", address, "GET", path).await;
        assert!(!response.contains("PAYROLL") && !response.contains("APP"), "{path}: {response}");
        assert!(response.starts_with("HTTP/1.1 "), "{path}: {response}");
        let is_refused = response.starts_with("HTTP/1.1 403 ") && response.contains("--listen-host");
        assert_eq!(is_refused, PRIVATE.contains(&path), "{path}: {response}");
    }
}

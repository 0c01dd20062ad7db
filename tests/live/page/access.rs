//! Tests which hosts can read the status page, and that the routes that are open to all name no stream.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};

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
    request_with(from, to, method, path, "Host: localhost\r\nX-Forwarded-For: 127.0.0.1").await
}

pub(super) async fn request_with(
    from: &str,
    to: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
) -> String {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.unwrap();
    socket.bind((from.parse::<IpAddr>().unwrap(), 0).into()).unwrap();
    let Ok(mut stream) = socket.connect(to).await else { return String::new() };
    let head = format!("{method} {path} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    read_to_end(&mut stream).await
}

fn status_code(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or_default()
}

/// Starts a watcher that has no server to connect to.
fn lone_watcher<'a>(variables: impl IntoIterator<Item = (&'a str, &'a str)>) -> Child {
    let mut watcher = Command::new(BINARY);
    watcher.args(["run", "--no-context", "--state", "none"]).env_clear().envs(variables);
    watcher.stderr(std::process::Stdio::null()).kill_on_drop(true).spawn().unwrap()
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
        let mut watcher = lone_watcher(variables.clone());
        let status =
            async |from: &str, to, path: &str| status_code(&request(from, to, "HEAD", path).await).to_owned();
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

/// The kubelet probes the pod's address, and `kubectl port-forward` connects to 127.0.0.1.
#[tokio::test]
async fn manifests_serve_probes_in_either_address_family() {
    if !is_in_own_network("page::access::manifests_serve_probes_in_either_address_family").await {
        return;
    }
    let (ipv4, ipv6) = (("192.0.2.2", "192.0.2.1:7778"), ("2001:db8::2", "[2001:db8::1]:7778"));
    let setting = regex::Regex::new(r#"METAWATCH_LISTEN(?:, value)?: "?([^"\s]+)"#).unwrap();
    for (change, pods) in [
        (
            "ip address add 2001:db8::1/64 dev lo nodad && ip address add 2001:db8::2/64 dev lo nodad",
            &[ipv4, ipv6][..],
        ),
        ("ip address del 192.0.2.1/24 dev lo", &[ipv6]),
        ("ip address add 192.0.2.1/24 dev lo && echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6", &[ipv4]),
    ] {
        assert!(Command::new("sh").args(["-c", change]).status().await.unwrap().success(), "{change}");
        for manifest in ["kubernetes/deployment.yaml", "kubernetes/nats-values.yaml"].map(shipped) {
            let mut watcher = lone_watcher([("METAWATCH_LISTEN", &setting.captures(&manifest).unwrap()[1])]);
            eventually(async || {
                let response = request("127.0.0.1", ([127, 0, 0, 1], 7778).into(), "HEAD", "/").await;
                (status_code(&response) == "200", response.into())
            })
            .await;
            for (from, to) in pods {
                for (path, expected) in [("/healthz", "200"), ("/metrics", "200"), ("/", "403")] {
                    let response = request(from, to.parse().unwrap(), "HEAD", path).await;
                    assert_eq!(status_code(&response), expected, "{to}{path} after {change}");
                }
            }
            watcher.kill().await.unwrap();
        }
    }
}

#[tokio::test]
async fn documented_proxy_cannot_be_bypassed() {
    if Command::new("nginx").arg("-v").output().await.is_err() {
        return skipped("the reverse proxy, because there is no nginx");
    }
    if !is_in_own_network("page::access::documented_proxy_cannot_be_bypassed").await {
        return;
    }
    let (dir, guide) = (tempfile::tempdir().unwrap(), shipped("../../docs/views.md"));
    let location = guide.split("```nginx").nth(1).unwrap().split("```").next().unwrap();
    let paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path {it};"));
    let config = format!(
        "daemon off; master_process off; user root; pid pid; error_log stderr; events {{}} \
         http {{ access_log off; {} server {{ listen 8080; {} }} }}",
        paths.concat(),
        location.replace("/etc/nginx/", "")
    );
    std::fs::write(dir.path().join("nginx.conf"), config).unwrap();
    std::fs::write(dir.path().join("metawatch.htpasswd"), "me:{PLAIN}pw\n").unwrap();
    let mut nginx = Command::new("nginx");
    nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir.path());
    let _nginx = nginx.kill_on_drop(true).spawn().unwrap();
    // The metrics are open to other hosts.
    let _watcher = lone_watcher([("METAWATCH_LISTEN", "0.0.0.0:7778")]);
    let anonymous = "Host: metawatch.example.org";
    let user = format!("{anonymous}\r\nAuthorization: Basic bWU6cHc=");
    let status = async |port: u16, path: &str, headers: &str| {
        let response = request_with("192.0.2.2", ([192, 0, 2, 1], port).into(), "HEAD", path, headers).await;
        status_code(&response).to_owned()
    };
    eventually(async || (status(8080, "/healthz", &user).await == "200", json!("no response"))).await;
    for path in PRIVATE {
        let through_proxy = [status(8080, path, &user).await, status(8080, path, anonymous).await];
        assert_eq!(through_proxy, ["200", "401"], "{path}");
        assert_eq!(status(7778, path, anonymous).await, "403", "{path}");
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

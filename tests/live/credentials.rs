//! Rejected credentials are reported as such, and never hide an outage.

#![allow(clippy::disallowed_methods, reason = "a JWT expires in real time")]

use std::net::SocketAddr;
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::cluster::process::free_port;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::{Cluster, LONG, Layout, tested_version};
use crate::fixtures::BINARY;
use crate::fixtures::forward::Mock;
use crate::fixtures::http::free_address;
use crate::fixtures::operator::Operator;
use crate::fixtures::program::{metawatch, run};
use crate::fixtures::server::Server;
use crate::support::raw_http::send_raw;
use crate::support::unix_seconds;

const BY_ALL: &str = "NATS rejected the credentials of";
const BY_SOME: &str = "some servers are unreachable, and the rest rejected the credentials of";

/// Starts metawatch in the background. Its output and its log go to files in the server's directory.
fn start(server: &Server, arguments: &str) -> Child {
    let arguments: Vec<&str> = arguments.split(' ').collect();
    let out = std::fs::File::create(server.home.path().join(arguments[0])).unwrap();
    let log = std::fs::File::create(server.home.path().join(format!("{}.log", arguments[0]))).unwrap();
    Command::from(metawatch(&arguments)).stdout(out).stderr(log).kill_on_drop(true).spawn().unwrap()
}

async fn get(address: SocketAddr, path: &str) -> String {
    if tokio::net::TcpStream::connect(address).await.is_err() {
        return String::new();
    }
    send_raw(address, format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await
}

/// Waits until the text returned by `read` contains `words`, and returns that text.
async fn wait_for(words: &str, read: impl AsyncFn() -> String) -> String {
    let waiting = async {
        loop {
            let text = read().await;
            if text.contains(words) {
                return text;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    match timeout(LONG, waiting).await {
        Ok(text) => text,
        Err(_) => panic!("{words:?} is missing: {}", read().await),
    }
}

fn last_request(receiver: &Mock) -> String {
    receiver.requests.lock().unwrap().last().cloned().unwrap_or_default()
}

/// Returns the text that the status page shows when JavaScript is disabled.
async fn page_text(address: SocketAddr) -> String {
    let page = get(address, "/").await;
    page.split("<noscript><pre>")
        .nth(1)
        .and_then(|it| it.split("</noscript>").next())
        .unwrap_or("")
        .to_owned()
}

/// The other servers stop advertising a server when it crashes, which must not make it look retired.
#[tokio::test]
async fn rejected_password_does_not_hide_earlier_crash() {
    let layout = Layout { advertised: true, ..Layout::cluster(3).version(tested_version().as_deref()) };
    let (mut cluster, page) = (Cluster::start(layout).await.unwrap(), free_address());
    let flags = ["--listen", &page.to_string()];
    let watcher = Sidecar::start(&cluster, BINARY.as_ref(), "watcher", &cluster.url("s1"), &flags).unwrap();
    wait_for("3 of 3 peers online", async || watcher.log()).await;
    cluster.kill("s3").unwrap();
    wait_for("s3 crashed", async || watcher.log()).await;
    cluster.set_extra("accounts { SYS { users: [{ user: admin, password: new }] } }");
    cluster.reload("s2").unwrap();
    cluster.reload("s1").unwrap();
    let text = wait_for("rejected the credentials of", async || page_text(page).await).await;
    assert!(text.contains(BY_SOME), "{text}");
}

#[tokio::test]
async fn rejected_password_does_not_hide_outage() {
    let mut servers = [(); 3].map(|()| Server::new());
    let routes = [(); 3].map(|()| format!("127.0.0.1:{}", free_port().unwrap()));
    let homes = servers.each_ref().map(|server| server.home.path().to_owned());
    let config = |number: usize, password: &str| {
        let urls = routes.each_ref().map(|route| format!("nats://{route}"));
        format!(
            "server_name: s{number}\njetstream {{ store_dir: {:?} }}\nsystem_account: SYS\n\
             cluster {{ name: c, listen: {:?}, routes: {urls:?} }}\n\
             accounts {{ SYS {{ users: [{{ user: u, password: {password} }}] }} }}",
            homes[number], routes[number]
        )
    };
    for (number, server) in servers.iter_mut().enumerate() {
        server.start(&config(number, "old")).await;
    }
    let (page, receiver) = (free_address(), Mock::default());
    let password = servers[0].write("password", "old");
    // Configure only the first server, so that metawatch has to discover the others.
    let flags = format!("--server {} --user u --password file://{password}", servers[0].url());
    let _watcher = start(&servers[0], &format!("run {flags} --state none --listen {page}"));
    wait_for(r#""status":"OK","summary""#, async || get(page, "/status.json").await).await;
    let _view = start(&servers[0], &format!("view --watch {flags}"));
    let alertmanager = receiver.listen().await;
    let forward = format!("forward {flags} --state none --alertmanager http://{alertmanager}");
    let _forwarder = start(&servers[0], &forward);
    let view = async || {
        let text = std::fs::read_to_string(homes[0].join("view")).unwrap();
        text.lines().last().unwrap_or_default().to_owned()
    };
    wait_for(" OK ", view).await;
    // Wait until the forwarder has connected. Otherwise it wouldn't know the advertised servers, and couldn't
    // report them as unreachable later.
    wait_for("forwarding to", async || std::fs::read_to_string(homes[0].join("forward.log")).unwrap()).await;

    for (number, server) in servers.iter().enumerate() {
        server.configure(&config(number, "new"));
        server.signal("HUP");
    }
    wait_for(BY_ALL, view).await;
    wait_for(BY_ALL, async || get(page, "/readyz").await).await;
    let text = wait_for(BY_ALL, async || page_text(page).await).await;
    assert!(!text.contains("no reply") && !text.contains("all-down") && text.contains("renew"), "{text}");
    wait_for(BY_ALL, async || last_request(&receiver)).await;

    servers[1..].iter_mut().for_each(Server::stop);
    wait_for(BY_SOME, view).await;
    wait_for(BY_SOME, async || page_text(page).await).await;
    wait_for(BY_SOME, async || last_request(&receiver)).await;

    servers[0].write("password", "new");
    wait_for("CRITICAL", view).await;
    let status = wait_for(r#""status":"CRITICAL","summary""#, async || get(page, "/status.json").await).await;
    assert!(!status.contains("credentials_rejected"), "{status}");
    wait_for(r#""alertname":"META_006""#, async || receiver.requests.lock().unwrap().concat()).await;
}

#[tokio::test]
async fn expiring_and_expired_jwt_reported() {
    let operator = Operator::new();
    let server = Server::with(&operator.config).await;
    let creds = |expires| server.write("user.creds", &operator.creds(&operator.user_jwt(expires)));
    let doctor = |expires| {
        let flags = ["--server", &server.url(), "--creds", &creds(expires), "--state", "none"];
        run(&[&["doctor", "--format", "json"], &flags[..]].concat(), "").out
    };
    let report = doctor(unix_seconds() + 3 * 86_400 + 3_600);
    assert!(report.contains(r#""outcome":"warning","text":"the user JWT expires in 3 days"#), "{report}");
    let report = doctor(1_000_000_000);
    assert!(report.contains("the user JWT expired at 2001-09-09T01:46:40Z"), "{report}");

    let (page, receiver) = (free_address(), Mock::default());
    let flags = format!("--server {} --creds {} --state none", server.url(), creds(1_000_000_000));
    let _watcher = start(&server, &format!("run {flags} --listen {page}"));
    let _forwarder =
        start(&server, &format!("forward {flags} --alertmanager http://{}", receiver.listen().await));
    wait_for(BY_ALL, async || get(page, "/readyz").await).await;
    let text = page_text(page).await;
    assert!(text.contains(BY_ALL) && !text.contains("all-down"), "{text}");
    wait_for(BY_ALL, async || last_request(&receiver)).await;
    creds(0);
    wait_for("200 OK", async || get(page, "/readyz").await).await;
    assert!(!page_text(page).await.contains(BY_ALL));
}

//! Checks that the removal of a partitioned server is reported everywhere, even on the server's own side.

use std::path::Path;
use std::time::Duration;

use metawatch::subscriber::{Reason, State};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::browser::Browser;
use crate::cluster::application::Application;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout, Mode, tested_version};
use crate::fixtures::BINARY;
use crate::fixtures::forward::{Forwarder, Mock};
use crate::fixtures::http::free_address;
use crate::support::raw_http::read_to_end;

const WARNING: &str = "Don't start or reconnect it";
const CANNOT_TELL: &str = "cannot show whether a server was removed";

/// Returns what a command prints on both of its outputs.
async fn output(servers: &str, arguments: &[&str]) -> String {
    let mut command = tokio::process::Command::new(BINARY);
    command.args(arguments).args(["--user", "admin", "--password", "admin", "--server", servers]);
    let output = command.env_clear().output().await.unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

async fn until(what: &str, is_done: impl AsyncFn() -> bool) {
    let waiting = async {
        while !is_done().await {
            sleep(Duration::from_millis(500)).await;
        }
    };
    assert!(timeout(LONG, waiting).await.is_ok(), "{what}");
}

/// Returns a cluster with one R3 stream, and the name of a follower.
async fn cluster() -> (Cluster, String) {
    let layout = Layout::cluster(3).proxied().version(tested_version().as_deref());
    let cluster = Cluster::start(layout).await.unwrap();
    let app = Application(cluster.client("app").await.unwrap());
    app.create(&[("ORDERS_OF_THE_WEB_SHOP".to_owned(), 3)], "file").await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    (cluster, follower)
}

#[tokio::test]
async fn removal_reaches_receivers_and_later_alerts() {
    let (mut cluster, lost) = cluster().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.urls(), &[]).unwrap();
    let receiver = Mock::default();
    let url = format!("http://{}", receiver.listen().await);
    let forwarder = Forwarder::start(&cluster, &["--alertmanager", &url, "--state", "none"]);
    forwarder.wait_for_log("forwarding to").await;
    watch.expect_heartbeat("a healthy group", |beat| beat.calm).await;
    cluster.kill(&lost).unwrap();
    watch.expect_peer(&lost, State::Firing).await;
    cluster.peer_remove(&lost).await.unwrap();

    let removed = format!("{lost} was removed");
    let resolved = watch.expect("the removal", |event| event.reason == Reason::Removed).await;
    assert!(
        resolved.summary.contains(&removed) && resolved.summary.contains(WARNING),
        "{}",
        resolved.summary
    );
    until("Alertmanager gets the warning in the resolved page", async || {
        let posts = receiver.sent(1).await;
        posts.iter().flat_map(|(_, body)| body.as_array().unwrap()).any(|alert| {
            alert["labels"]["severity"] == "critical" && alert["annotations"]["summary"] == resolved.summary
        })
    })
    .await;
    let degraded = watch.expect("missing replicas", |event| event.check == "META_107").await;
    assert!(
        degraded.summary.contains(&removed) && degraded.summary.contains(WARNING),
        "{}",
        degraded.summary
    );
    assert!(!degraded.summary.starts_with(&format!("c1: {removed}")), "{}", degraded.summary);
    assert!(degraded.event.advice[0].action.starts_with(&removed), "{:#?}", degraded.event.advice);
    for command in ["check", "view", "history"] {
        let text = output(&cluster.urls(), &[command]).await;
        assert!(text.contains(&removed) && text.contains(WARNING), "{command}: {text}");
        assert!(!text.to_lowercase().contains("if a server was removed"), "{command}: {text}");
    }
}

#[tokio::test]
async fn advice_to_start_all_servers_names_the_removed_one() {
    let Some(mut browser) = Browser::start() else { return };
    let (mut cluster, lost) = cluster().await;
    let mut watch = cluster.observe(Watching::default()).await.unwrap();
    let address = free_address().to_string();
    let flags = ["--listen", &address];
    let mut watcher =
        Sidecar::start(&cluster, Path::new(BINARY), "watcher", &cluster.urls(), &flags).unwrap();
    let receiver = Mock::default();
    let url = format!("http://{}", receiver.listen().await);
    let forwarder = Forwarder::start(&cluster, &["--alertmanager", &url, "--state", "none"]);
    forwarder.wait_for_log("forwarding to").await;
    watch.expect_heartbeat("a healthy group", |beat| beat.calm).await;
    cluster.kill(&lost).unwrap();
    watch.expect_peer(&lost, State::Firing).await;
    cluster.peer_remove(&lost).await.unwrap();
    watch.expect_heartbeat("the removal", |beat| beat.removed == [lost.as_str()]).await;
    let warning = format!("{lost} was removed from the meta group. Do not start or reconnect it");
    let header_warns = format!("document.querySelector('header')?.textContent.includes('{warning}')");
    browser.helper.send(json!(["open", format!("http://{address}/")])).await;
    browser.wait("document.title.startsWith('WARNING')").await;
    assert_eq!(browser.helper.send(json!(["tell", header_warns])).await, false);

    for name in cluster.names().iter().filter(|name| **name != lost) {
        cluster.kill(name).unwrap();
    }
    browser.wait("document.querySelector('h1')?.textContent === 'no server is responding'").await;
    browser.wait(&header_warns).await;
    browser.picture("all-down").await;
    until("MetawatchQuiet has the warning", async || {
        let posts = receiver.sent(1).await;
        posts.iter().flat_map(|(_, body)| body.as_array().unwrap()).any(|alert| {
            alert["labels"]["alertname"] == "MetawatchQuiet"
                && alert["annotations"]["description"].as_str().unwrap().contains(&warning)
        })
    })
    .await;

    watcher.restart().unwrap();
    until("the saved removal", async || {
        let Ok(mut stream) = TcpStream::connect(&address).await else { return false };
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
        read_to_end(&mut stream).await.contains(&warning)
    })
    .await;
    browser.helper.send(json!(["open", format!("http://{address}/")])).await;
    browser.wait(&format!("document.title === 'metawatch' && {header_warns}")).await;
    browser.helper.end().await;
}

#[tokio::test]
async fn commands_on_the_removed_side_ask_another_server() {
    let (cluster, lost) = cluster().await;
    let (here, there) = (cluster.url(&lost), cluster.url(&cluster.leader().await.unwrap()));
    let _watchers = [("here", &here), ("there", &there)]
        .map(|(name, url)| Sidecar::start(&cluster, Path::new(BINARY), name, url, &[]).unwrap());
    let history_has = async |url: &str, words: &str| output(url, &["history"]).await.contains(words);
    until("the watchers run", async || history_has(&here, "no incidents").await).await;
    sleep(Duration::from_secs(5)).await;
    cluster.routes(&lost, Mode::Hold);
    until("the page", async || history_has(&there, "critical   META_001").await).await;
    // `Cluster::peer_remove` could connect to the partitioned server.
    let options = async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
    let (admin, request) = (options.connect(&there).await.unwrap(), json!({"peer": lost}));
    admin.request("$JS.API.SERVER.REMOVE", request.to_string().into()).await.unwrap();
    until("the removal", async || history_has(&there, "Removed from the meta group").await).await;
    until("the lost quorum", async || history_has(&here, "critical   META_006").await).await;
    until("the lost leader", async || output(&here, &["view", "--once"]).await.contains("no leader")).await;

    for command in [&["check"][..], &["view"], &["view", "--once"], &["history"]] {
        let text = output(&here, command).await;
        assert!(text.contains(CANNOT_TELL), "{command:?}: {text}");
        for servers in [format!("{here},{there}"), there.clone()] {
            let text = output(&servers, command).await;
            assert!(text.contains(&format!("{lost} was removed")), "{command:?}: {text}");
            assert!(text.contains(WARNING) && !text.contains(CANNOT_TELL), "{command:?}: {text}");
        }
    }
    let unlisted = format!("the meta leader no longer lists {lost}");
    for (servers, has_note) in [(format!("{here},{there}"), true), (there, false)] {
        let text = output(&servers, &["view", "--once", "--prefix", "no-watcher"]).await;
        assert_eq!(text.contains(&unlisted), has_note, "{text}");
    }
}

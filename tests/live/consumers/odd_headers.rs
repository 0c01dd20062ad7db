//! nats-server passes a message's header block on without validating it, so any publisher can send bytes
//! that a client library doesn't expect.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use async_nats::Client;
use metawatch::subscriber::Status;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::pagers::{self, PASSWORD, Pagers};
use super::{accounts, plain_cluster};
use crate::cluster::process::{Process, Reaper};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::fixtures::BINARY;
use crate::fixtures::accounts::with_service_exports;
use crate::fixtures::commands::{connect, eventually};
use crate::fixtures::forward::{Forwarder, Mock};

const HEADERS: [(&str, &[u8]); 5] = [
    ("a carriage return", b"NATS/1.0\r\nNote: a\rb\r\n\r\n"),
    ("bytes that aren't UTF-8", b"NATS/1.0\r\nNote: \xff\xfe\r\n\r\n"),
    ("no colon", b"NATS/1.0\r\nNote\r\n\r\n"),
    ("no version line", b"Note: a\r\n\r\n"),
    ("a bad status", b"NATS/1.0 9x\r\n\r\n"),
];

/// Sends a request without a client library, which would refuse these headers.
async fn send(url: &str, (user, password): (&str, &str), subject: &str, header: &[u8]) {
    let mut stream = TcpStream::connect(url.trim_start_matches("nats://")).await.unwrap();
    let options = json!({"user": user, "pass": password, "headers": true, "verbose": false});
    let size = header.len();
    let head = format!("CONNECT {options}\r\nHPUB {subject} _INBOX.odd {size} {}\r\n", size + 2);
    stream.write_all(&[head.as_bytes(), header, b"{}\r\nPING\r\n"].concat()).await.unwrap();
    let mut lines = BufReader::new(stream).lines();
    lines.next_line().await.unwrap().expect("INFO");
    assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("PONG"), "{subject}");
}

/// Returns the number of subscriptions that the user `metawatch` has for each subject.
async fn subscriptions(admin: &Client) -> BTreeMap<String, usize> {
    let subject = format!("$SYS.REQ.SERVER.{}.CONNZ", admin.server_info().server_id);
    let request = json!({"user": "metawatch", "subscriptions": true}).to_string();
    let reply = admin.request(subject, request.into()).await.unwrap();
    let reply: Value = serde_json::from_slice(&reply.payload).unwrap();
    let mut counts = BTreeMap::new();
    for connection in reply["data"]["connections"].as_array().unwrap() {
        for subject in connection["subscriptions_list"].as_array().into_iter().flatten() {
            *counts.entry(subject.as_str().unwrap().to_owned()).or_default() += 1;
        }
    }
    counts
}

/// Waits until `subject` has `count` subscribers. Most odd headers make a client reconnect, and it would
/// miss a message that is sent in the meantime.
async fn wait_for_subscribers(admin: &Client, subject: &str, count: usize, context: &str) {
    eventually(async || {
        let found = subscriptions(admin).await.get(subject).copied().unwrap_or(0);
        (found >= count, json!(format!("{context}: {found} of {count} subscribers on {subject}")))
    })
    .await;
}

#[tokio::test]
async fn crash_still_pages_after_odd_headers_on_every_subject() {
    let mut cluster = plain_cluster(with_service_exports(&accounts(PASSWORD)), false).await;
    let (url, dir) = (cluster.url("s1"), cluster.dir());
    let (admin, receiver) = (connect(&url, "admin").await, Mock::default());
    let commands = pagers::from_environment(&[
        ("NATS_URL", &url),
        ("NATS_USER", "metawatch"),
        ("NATS_PASSWORD", PASSWORD),
    ]);
    let user = ["--user", "metawatch", "--password", PASSWORD, "--inbox-prefix", "_METAWATCH"];
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &url, &user).unwrap();
    let hook = format!("http://{}/", receiver.listen().await);
    let _forwarder =
        Forwarder::start(&cluster, &[&user[..], &["--server", &url, "--webhook", &hook]].concat());
    let mut listen = Command::new(BINARY);
    listen.args(["listen", "--no-context", "--server", &url]).args(user).env_clear();
    let home = tempfile::tempdir().unwrap();
    let mut reaper = Reaper::start(home.path()).unwrap();
    let _listener = Process::spawn(listen, &dir.join("listen.log"), &mut reaper).unwrap();
    let mut pagers = Pagers::start("odd headers", commands, None, &dir);
    // The observer rejects invalid messages, so it only runs between the rounds.
    let wait_for_ok =
        async || cluster.observe(Watching::default()).await.unwrap().expect_status(Status::Ok).await;
    wait_for_ok().await;
    wait_for_subscribers(&admin, "metawatch.heartbeat", pagers.count() + 3, "at the start").await;

    // Leave out the inboxes that exist only for one request.
    sleep(Duration::from_secs(3)).await;
    let mut subjects = subscriptions(&admin).await;
    sleep(Duration::from_secs(3)).await;
    let later = subscriptions(&admin).await;
    subjects.retain(|subject, _| later.contains_key(subject));
    for expected in ["$SRV.PING", "metawatch.alerts", "metawatch.alert.>", "$SYS.SERVER.*.SHUTDOWN"] {
        assert!(subjects.contains_key(expected), "{expected} is not in {subjects:#?}");
    }

    let app = async_nats::ConnectOptions::with_user_and_password("app".into(), PASSWORD.into());
    app.connect(&url).await.unwrap().request("metawatch.alerts", "".into()).await.expect("the export works");

    for (what, header) in HEADERS {
        send(&url, ("app", PASSWORD), "metawatch.alerts", header).await;
        for (subject, count) in &subjects {
            wait_for_subscribers(&admin, subject, *count, what).await;
            send(&url, ("admin", "admin"), &subject.replace(['*', '>'], "x"), header).await;
        }
        wait_for_ok().await;
    }

    pagers.step("a crash after odd headers");
    cluster.kill("s3").unwrap();
    pagers.expect(&["+: s3 "]).await;
    eventually(async || {
        let events: Vec<Value> = receiver.sent(1).await.into_iter().map(|(_, event)| event).collect();
        let has_paged = events.iter().any(|it| it["peer"]["name"] == "s3" && it["severity"] == "critical");
        let printed = std::fs::read_to_string(dir.join("listen.log")).unwrap();
        (has_paged && printed.contains("CRITICAL firing    META_001 default s3"), json!([events, printed]))
    })
    .await;
}

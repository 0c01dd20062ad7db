//! The status page of `metawatch run --listen` in a browser, while a real cluster loses a server.

mod access;
mod plan;
mod sidecars;

use metawatch::subscriber::Status;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::browser::Browser;
use crate::cluster::LONG;
use crate::cluster::watch::Watching;
use crate::fixtures::http::free_address;
use crate::fixtures::three;

#[tokio::test]
async fn event_stream_reports_outage_and_recovery() {
    let mut cluster = three().await;
    let listen = free_address();
    let mut watch = cluster.watch(Watching { listen: Some(listen), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    let mut stream = TcpStream::connect(listen).await.unwrap();
    stream.write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    let offline = format!("{follower} is offline (crashed)");
    cluster.kill(&follower).unwrap();
    let mut received = String::new();
    receive(&mut stream, &mut received, |status| {
        let incident = &status["incidents"][0];
        status["status"] == "CRITICAL"
            && incident["summary"] == offline.as_str()
            && status["recent"][0]["state"] == "firing"
    })
    .await;
    cluster.boot(&follower).unwrap();
    receive(&mut stream, &mut received, |status| {
        status["status"] == "OK"
            && status["incidents"] == json!([])
            && status["recent"][0]["state"] == "resolved"
    })
    .await;
    watch.stop().await;
}

/// Reads server-sent events until a status satisfies `wanted`.
async fn receive(stream: &mut TcpStream, received: &mut String, wanted: impl Fn(&Value) -> bool) {
    let receiving = async {
        let mut part = vec![0; 65_536];
        loop {
            while let Some((event, rest)) = received.split_once("\n\n") {
                let data = event.lines().find_map(|line| line.strip_prefix("data: "));
                let status = data.and_then(|data| serde_json::from_str::<Value>(data).ok());
                let rest = rest.to_owned();
                *received = rest;
                if status.is_some_and(|status| wanted(&status)) {
                    return;
                }
            }
            let count = stream.read(&mut part).await.unwrap();
            assert!(count > 0, "the stream goes on");
            received.push_str(&String::from_utf8_lossy(&part[..count]));
        }
    };
    tokio::time::timeout(LONG, receiving).await.expect("the event in time");
}

#[tokio::test]
async fn browser_shows_outage_and_recovery() {
    let Some(mut browser) = Browser::start() else { return };
    let mut cluster = three().await;
    let listen = free_address();
    // Keep the watcher on s1, which isn't killed. After a failover, it couldn't rule out a missed shutdown
    // announcement, so it couldn't report a crash.
    let watching = Watching { listen: Some(listen), servers: cluster.url("s1"), ..Watching::default() };
    let mut watch = cluster.watch(watching).await.unwrap();
    watch.expect_status(Status::Ok).await;
    browser.helper.send(json!(["open", format!("http://{listen}/")])).await;
    browser
        .wait("document.title.startsWith('OK') && document.querySelectorAll('tbody tr').length === 3")
        .await;
    browser.picture("healthy").await;
    let follower = cluster.follower("s1").await.unwrap();
    // A section that the user has expanded must stay open when the status page refreshes.
    browser.helper.send(json!(["tell", "document.querySelector('details summary').click()"])).await;
    cluster.kill(&follower).unwrap();
    browser
        .wait(
            "document.title.startsWith('CRITICAL') && document.querySelectorAll('.incident .command').length > 1",
        )
        .await;
    let first = browser.text().await;
    for once in [&format!("{follower} crashed."), &format!("start {follower} again")] {
        assert_eq!(first.matches(once).count(), 1, "{once:?} in {first}");
    }
    assert!(!first.contains("Replies"), "the counters of the watcher are folded away: {first}");
    let unfold = "document.querySelectorAll('.incident details').forEach(folded => { folded.open = true; })";
    browser.helper.send(json!(["tell", unfold])).await;
    let text = browser.text().await;
    for words in [
        "all its routes closed at once",
        "Can tolerate",
        "Copy",
        "nats --server",
        "metawatch explain META_001 crashed",
        "no server is connected to it",
    ] {
        assert!(text.contains(words), "no {words:?} in {text}");
    }
    let open =
        browser.helper.send(json!(["tell", "document.querySelectorAll('tbody details[open]').length"])).await;
    assert_eq!(open, 1, "{text}");
    browser.picture("outage").await;
    cluster.boot(&follower).unwrap();
    browser.wait("document.title.startsWith('OK') && document.querySelector('.incident') === null").await;
    assert!(browser.text().await.contains("is back after"));
    // Check that the Content Security Policy blocked no script, and that no script failed.
    assert_eq!(browser.helper.send(json!(["violations"])).await, json!([]));
    assert!(!browser.text().await.contains("explain all-down"));
    for server in ["s1", "s2", "s3"] {
        cluster.kill(server).unwrap();
    }
    browser.wait("document.querySelector('header').textContent.includes('explain all-down')").await;
    watch.stop().await;
    browser.wait("!document.querySelector('header').textContent.includes('explain all-down')").await;
    browser.wait("document.title.startsWith('STALE')").await;
    assert!(
        browser.text().await.contains("metawatch is unreachable"),
        "the past is not shown as the present"
    );
    browser.picture("stale").await;
    browser.helper.end().await;
}

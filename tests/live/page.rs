//! The status page of `metawatch run --listen` in a browser, while a real cluster loses a server.

mod access;
mod sidecars;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use metawatch::event::heartbeat::Status;
use metawatch::shell::http::{HttpOptions, HttpServer};
use metawatch::status::Limits;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::helper::Helper;
use crate::cluster::LONG;
use crate::cluster::watch::Watching;
use crate::fixtures::http::free_address;
use crate::fixtures::three;
use crate::simulation::model::{ReplyMode, World};
use crate::test_watcher::{TestWatcher, group};

/// Returns the path of Chromium, if it is installed.
fn chromium() -> Option<PathBuf> {
    let given = std::env::var_os("CHROMIUM").map(PathBuf::from);
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&dirs)
        .flat_map(|dir| ["chromium", "chromium-browser", "google-chrome"].map(|name| dir.join(name)))
        .find(|path| path.is_file());
    given.or(found)
}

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

/// A JavaScript expression that finds text on the status page that is squeezed into a column a few letters
/// wide.
const SQUEEZED: &str = "[...document.querySelectorAll('td, dd, .timeline b')].filter(cell => { \
    const range = document.createRange(); range.selectNodeContents(cell); \
    const { width, height } = range.getBoundingClientRect(); return width < 100 && height > 100; \
    }).map(cell => cell.innerText)";

/// A browser, and the directory for its screenshots.
struct Browser {
    helper: Helper,
    pictures: PathBuf,
}

impl Browser {
    /// Starts a browser, or reports that the test is skipped.
    fn start() -> Option<Self> {
        let Some(chromium) = chromium() else {
            crate::support::skipped("the page, because there is no chromium (install it, or set CHROMIUM)");
            return None;
        };
        let pictures = Path::new(env!("CARGO_TARGET_TMPDIR")).join("pictures");
        std::fs::create_dir_all(&pictures).unwrap();
        Some(Self {
            helper: Helper::start("../live/browser.py", &[&chromium.to_string_lossy()], &[]),
            pictures,
        })
    }

    async fn picture(&mut self, name: &str) {
        for (width, height, kind) in [(1_200, 900, "desktop"), (390, 844, "phone")] {
            self.helper.send(json!(["size", width, height])).await;
            for colours in ["light", "dark"] {
                self.helper.send(json!(["colours", colours])).await;
                let file = self.pictures.join(format!("{name}-{kind}-{colours}.png"));
                self.helper.send(json!(["picture", file])).await;
                let size = std::fs::metadata(&file).unwrap().len();
                assert!(size > 5_000, "a picture of {size} bytes");
            }
            let wide = self.helper.send(json!(["tell", "document.documentElement.scrollWidth"])).await;
            assert!(wide.as_i64().unwrap() <= width, "nothing is wider than the screen: {wide}");
            assert_eq!(self.helper.send(json!(["tell", SQUEEZED])).await, json!([]), "at {width} pixels");
        }
    }

    async fn wait(&mut self, expression: &str) {
        self.helper.send(json!(["wait", expression, 60])).await;
    }

    async fn text(&mut self) -> String {
        let text = self.helper.send(json!(["tell", "document.body.innerText"])).await;
        text.as_str().unwrap().to_owned()
    }
}

#[tokio::test]
async fn escapes_names_and_does_not_leak_memory() {
    let Some(mut browser) = Browser::start() else { return };
    let options = HttpOptions { listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), hosts: Vec::new() };
    let server = HttpServer::start(options).unwrap();
    let names = [
        "<img src=x onerror=document.title='hacked'>",
        "</script><b id=bold>",
        "\u{202e}txe\u{1b}[31m",
        "s4",
    ];
    let healthy = World { groups: vec![group(&names, "<i>c1</i>", "")], ..World::default() };
    let mut broken = healthy.clone();
    let lost = broken.groups[0].server(names[1]).unwrap();
    (lost.reply_mode, lost.isolated) = (ReplyMode::Silent, true);
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&healthy, 3);
    server.publish(Some(test_watcher.status()), None);
    browser.helper.send(json!(["open", format!("http://{}/", server.address())])).await;
    browser.wait("document.querySelectorAll('tbody tr').length === 4").await;
    test_watcher.watch(&broken, 12);
    server.publish(Some(test_watcher.status()), None);
    browser.wait("document.title.startsWith('CRITICAL')").await;
    let text = browser.text().await;
    for words in [names[0], "</script><b id=bold> crashed", "\\u{202e}txe\\u{1b}[31m", "<i>c1</i>"] {
        assert!(text.contains(words), "no {words:?} in {text}");
    }
    let made = "document.querySelectorAll('img, #bold, i:not(.dots i)').length";
    assert_eq!(browser.helper.send(json!(["tell", made])).await, 0);
    browser.picture("hostile").await;
    let mut sizes = Vec::new();
    for _ in 0..4 {
        for _ in 0..20 {
            for world in [&healthy, &broken] {
                for _ in 0..12 {
                    test_watcher.watch(world, 1);
                    server.publish(Some(test_watcher.status()), None);
                    tokio::time::sleep(Duration::from_millis(8)).await;
                }
            }
        }
        let nodes = browser.helper.send(json!(["tell", "document.querySelectorAll('*').length"])).await;
        let heap = browser.helper.send(json!(["heap"])).await;
        sizes.push((nodes.as_i64().unwrap(), heap.as_i64().unwrap()));
    }
    let (first, last) = (sizes[0], sizes[3]);
    assert!(last.0 < 1_000 && last.0 <= first.0 + 50, "the document grows: {sizes:?}");
    assert!(last.1 < first.1 + (1 << 20), "the memory grows: {sizes:?}");
    assert_eq!(browser.helper.send(json!(["violations"])).await, json!([]));
    browser.helper.end().await;
}

#[tokio::test]
async fn long_names_fit_phone_screen() {
    let Some(mut browser) = Browser::start() else { return };
    let pods = |site: &str| [0, 1, 2].map(|number| format!("nats-{number}.{site}.prod.svc.cluster.local"));
    let addresses = [0, 1, 2].map(|number| format!("10.0.{number}.5"));
    let directory = tempfile::tempdir().unwrap();
    for (groups, short) in [
        (vec![addresses], "10.0.0.5"),
        (vec![pods("hub"), pods("lyon")], "nats-0.hub"),
        (vec![pods("hub")], "nats-0"),
    ] {
        let mut world = World::default();
        for (names, site) in groups.iter().zip(["hub", "lyon"]) {
            world.groups.push(group(&names.each_ref().map(String::as_str), site, site));
        }
        let mut test_watcher = TestWatcher::new(Limits::PAGE);
        test_watcher.watch(&world, 3);
        let mut status = json!(test_watcher.status());
        let full = &groups[0][0];
        // The status page shortens only the names of peers, so connect the second watcher to a non-peer to
        // test a name at full length.
        let watchers = [full.as_str(), "gateway-0.nats.production.eu-west-1.example.com"].map(|server| {
            json!({"host": full, "server": server, "name": "metawatch", "role": "standby", "heard": status["timestamp"]})
        });
        status["watchers"] = json!(watchers);
        let page = metawatch::status::page::page(None, "test", 0);
        let file = directory.path().join(format!("{short}.html"));
        std::fs::write(&file, page.replace(">null</script>", &format!(">{status}</script>"))).unwrap();
        browser.helper.send(json!(["open", format!("file://{}", file.display())])).await;
        let connected_to = "document.querySelector('[data-label=\"Connected to\"]')?.textContent";
        browser.wait(&format!("{connected_to} === '{short}'")).await;
        browser.wait(&format!("document.getElementById('groups').textContent.includes('{full}')")).await;
        browser.picture("long-names").await;
    }
    browser.helper.end().await;
}

#[tokio::test]
async fn omits_tolerated_failures_beside_broken_replicas() {
    let Some(mut browser) = Browser::start() else { return };
    let mut world =
        World { groups: vec![group(&["s1", "s2", "s3", "s4", "s5"], "c1", "")], ..World::default() };
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&world, 3);
    let lost = world.groups[0].server("s5").unwrap();
    (lost.reply_mode, lost.isolated) = (ReplyMode::Silent, true);
    test_watcher.watch(&world, 12);
    let (mut status, directory) = (json!(test_watcher.status()), tempfile::tempdir().unwrap());
    for (check, is_shown) in [("META_001", true), ("META_107", false)] {
        status["incidents"][0]["check"] = check.into();
        let (page, file) =
            (metawatch::status::page::page(None, "test", 0), directory.path().join(format!("{check}.html")));
        std::fs::write(&file, page.replace(">null</script>", &format!(">{status}</script>"))).unwrap();
        browser.helper.send(json!(["open", format!("file://{}", file.display())])).await;
        browser.wait(&format!("document.querySelector('.incident')?.textContent.includes('{check}')")).await;
        assert_eq!(browser.text().await.contains("Can tolerate"), is_shown, "{check}");
    }
    browser.helper.end().await;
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
    // Dispatch `toggle` immediately. The browser fires it asynchronously, so a refresh could otherwise
    // collapse the sections again.
    let unfold = "document.querySelectorAll('.incident details').forEach(folded => { \
                  folded.open = true; folded.dispatchEvent(new Event('toggle')); })";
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

//! The status page in a browser, for simulated systems.

mod updates;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde_json::json;

use super::browser::Browser;
use crate::core::status::{TestWatcher, group};
use crate::present::status::Limits;
use crate::present::status_document::StatusDocument;
use crate::shell::http::{HttpOptions, HttpServer};
use crate::simulation::model::{ReplyMode, World};

const REFRESH: &str = "document.dispatchEvent(new Event('visibilitychange'))";

fn document_of(watcher: &TestWatcher) -> StatusDocument {
    StatusDocument { status: Some(watcher.status()), ..StatusDocument::default() }
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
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
    server.serve(document_of(&test_watcher));
    browser.helper.send(json!(["open", format!("http://{}/", server.address)])).await;
    browser.wait("document.querySelectorAll('tbody tr').length === 4").await;
    test_watcher.watch(&broken, 12);
    server.serve(document_of(&test_watcher));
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
                for _ in 0..4 {
                    test_watcher.watch(world, 3);
                    server.serve(document_of(&test_watcher));
                    // Make the status page fetch the status now, instead of once a second.
                    browser.helper.send(json!(["tell", REFRESH])).await;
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
#[ignore = "slow: tests/run runs it"]
async fn alert_leads_to_its_runbook_entry_and_procedure() {
    let Some(mut browser) = Browser::start() else { return };
    let options = HttpOptions { listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), hosts: Vec::new() };
    let server = HttpServer::start(options).unwrap();
    let mut world =
        World { groups: vec![group(&["s1", "s2", "s3", "s4", "s5"], "c1", "")], ..World::default() };
    let mut test_watcher = TestWatcher::new(Limits::PAGE);
    test_watcher.watch(&world, 3);
    for name in ["s4", "s5"] {
        let lost = world.groups[0].server(name).unwrap();
        (lost.reply_mode, lost.isolated) = (ReplyMode::Silent, true);
    }
    test_watcher.watch(&world, 12);
    server.serve(document_of(&test_watcher));
    browser.helper.send(json!(["open", format!("http://{}/", server.address)])).await;
    browser.wait("document.querySelectorAll('.incident > a').length === 2").await;
    let unfolded = "[...document.querySelectorAll('.incident > ol')].map(list => list.children.length)";
    assert_eq!(browser.helper.send(json!(["tell", unfolded])).await, json!([3, 3]));
    for (link, title) in [
        (".incident > a", "META_001 crashed: "),
        ("main a[href*=rejoin]", "rejoin: "),
        ("nav a[href*=runbook]", "Runbook"),
    ] {
        browser.helper.send(json!(["tell", format!("document.querySelector('{link}').click()")])).await;
        browser
            .wait(&format!("document.title.startsWith('{title}') && document.readyState === 'complete'"))
            .await;
        assert_eq!(browser.helper.send(json!(["tell", "scrollY"])).await, 0, "a warning may be at the top");
        browser.picture(&format!("runbook-{}", title.split([' ', ':']).next().unwrap())).await;
    }
    assert_eq!(browser.helper.send(json!(["violations"])).await, json!([]));
    browser.helper.end().await;
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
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
        let page = StatusDocument::default().page(0);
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
#[ignore = "slow: tests/run runs it"]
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
            (StatusDocument::default().page(0), directory.path().join(format!("{check}.html")));
        std::fs::write(&file, page.replace(">null</script>", &format!(">{status}</script>"))).unwrap();
        browser.helper.send(json!(["open", format!("file://{}", file.display())])).await;
        browser.wait(&format!("document.querySelector('.incident')?.textContent.includes('{check}')")).await;
        assert_eq!(browser.text().await.contains("Can tolerate"), is_shown, "{check}");
    }
    browser.helper.end().await;
}

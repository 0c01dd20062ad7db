//! Upgrades the watchers and forwarders in a hub from 0.8.0 while a leaf site is down. That release only
//! warns about the lost site, so the upgrade must turn the open warning into a page.

use std::path::Path;

use metawatch::subscriber::{Severity, Status};
use serde_json::json;
use tokio::time::sleep;

use super::{SETTLE, changes};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, Node, tested_version};
use crate::fixtures::BINARY;
use crate::fixtures::commands::eventually;
use crate::fixtures::forward::{Forwarder, Mock};
use crate::forward::Alertmanager;

const HUB: [&str; 3] = ["s1", "s2", "s3"];
const LEAF: [&str; 3] = ["e1", "e2", "e3"];

async fn hub_and_leaf() -> Cluster {
    let hub = HUB.map(|name| Node { domain: "hub".into(), ..Node::new(name, "hub") });
    let leaf = LEAF.map(|name| Node {
        domain: "edge".into(),
        leaf_of: Some("hub".into()),
        ..Node::new(name, "edge")
    });
    let layout = Layout { nodes: [hub, leaf].concat(), ..Layout::default() };
    Cluster::start(layout.version(tested_version().as_deref())).await.unwrap()
}

/// Returns the URLs of the hub's servers, starting with `host`.
fn hub_urls(cluster: &Cluster, host: &str) -> String {
    let mut names = HUB;
    names.sort_by_key(|name| *name != host);
    names.map(|name| cluster.url(name)).join(",")
}

fn start_watcher(cluster: &Cluster, program: &Path, host: &str) -> Sidecar {
    let flags = ["--system", "prod", "--interval", "2s"];
    Sidecar::start(cluster, program, host, &hub_urls(cluster, host), &flags).unwrap()
}

fn start_forwarder(cluster: &Cluster, program: &Path, host: &str, receivers: &[&str]) -> Forwarder {
    let (servers, state) = (hub_urls(cluster, host), cluster.dir().join(format!("{host}.forward")));
    let flags = ["--server", &servers, "--state", state.to_str().unwrap()];
    Forwarder::start_program(program, cluster, &[&flags[..], receivers].concat(), &[])
}

/// Checks that PagerDuty has at most one page after this step, and that the page is still open.
async fn assert_not_resolved(pagerduty: &Mock, step: &str) {
    sleep(SETTLE).await;
    let actions = changes(pagerduty).await;
    assert!(actions.is_empty() || actions == ["trigger"], "after {step}: {actions:?}");
}

#[tokio::test]
#[ignore = "needs Alertmanager, and the program of 0.8.0, named by METAWATCH_OLD"]
async fn lost_site_warning_becomes_page_after_upgrade() {
    let old = std::env::var_os("METAWATCH_OLD").expect("METAWATCH_OLD");
    let (old, new) = (Path::new(&old), Path::new(BINARY));
    let alertmanager = Alertmanager::start().await.expect("a real Alertmanager");
    let (mut cluster, pagerduty, key) = (hub_and_leaf().await, Mock::default(), "k".repeat(32));
    let urls = [alertmanager.address.clone(), pagerduty.listen().await].map(|it| format!("http://{it}"));
    let receivers = ["--alertmanager", &urls[0], "--pagerduty-url", &urls[1], "--pagerduty", &key];
    let in_hub = Watching { servers: hub_urls(&cluster, "s1"), ..Watching::default() };
    let mut watch = cluster.observe(in_hub).await.unwrap();
    let hosts = HUB.map(|host| {
        (host, start_watcher(&cluster, old, host), start_forwarder(&cluster, old, host, &receivers))
    });
    watch
        .expect_heartbeat("both sites", |it| {
            it.watchers == 3 && it.groups.len() == 2 && it.status == Status::Ok
        })
        .await;
    // Give the standbys time to see the leaf site too.
    sleep(SETTLE).await;

    LEAF.iter().for_each(|name| cluster.kill(name).unwrap());
    alertmanager.wait("META_101", "warning", true).await;
    assert!(changes(&pagerduty).await.is_empty(), "{}", watch.story());

    let (mut upgraded, mut logs) = (Vec::new(), String::new());
    for (host, mut watcher, forwarder) in hosts {
        watcher.signal("TERM").unwrap();
        assert_eq!(watcher.wait().unwrap(), Some(0), "{}", watcher.log());
        let watcher = start_watcher(&cluster, new, host);
        assert_not_resolved(&pagerduty, &format!("the watcher on {host}")).await;
        logs += &forwarder.stop().await;
        upgraded.push((watcher, start_forwarder(&cluster, new, host, &receivers)));
        assert_not_resolved(&pagerduty, &format!("the forwarder on {host}")).await;
    }
    watch.expect("a critical event", |it| it.check == "META_101" && it.severity == Severity::Critical).await;
    let alert = alertmanager.wait("META_101", "critical", true).await.unwrap();
    assert_eq!(alert["labels"]["group"], "edge", "{alert:#}");
    eventually(async || (changes(&pagerduty).await == ["trigger"], json!(watch.story()))).await;
    let (_, page) =
        pagerduty.sent(1).await.into_iter().find(|(_, it)| it["event_action"] == "trigger").unwrap();
    assert_eq!(page["payload"]["class"], "META_101", "{page:#}");
    assert_eq!(page["payload"]["severity"], "critical", "{page:#}");

    LEAF.iter().for_each(|name| cluster.boot(name).unwrap());
    eventually(async || (changes(&pagerduty).await.len() > 1, json!(watch.story()))).await;
    sleep(SETTLE).await;
    // The restarted site also pages with META_108, unless it has a leader by the time that it responds.
    let paged_on_return =
        watch.seen().iter().any(|it| it.event.check == "META_108" && it.event.severity == Severity::Critical);
    let (actions, pages) = (changes(&pagerduty).await, 1 + usize::from(paged_on_return));
    let counts = ["trigger", "resolve"].map(|action| actions.iter().filter(|it| *it == action).count());
    assert_eq!(counts, [pages, pages], "{}", watch.story());
    for severity in ["critical", "warning"] {
        alertmanager.wait("META_101", severity, false).await;
    }
    for (watcher, forwarder) in upgraded {
        logs += &(watcher.log() + &forwarder.stop().await);
    }
    assert!(!logs.contains("aside"), "a state file was not read: {logs}");
    // The mock doesn't record notifications about missing heartbeats, so check the logs instead.
    assert!(!logs.contains("heartbeats have resumed"), "{logs}");
}

//! Tests replicas that are broken, empty or missing from `JSZ` although their servers are running. Most of
//! these faults occur only on certain versions of nats-server, so the tests pin a version.

mod gaps;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cluster::application::{Application, assets, names};
use crate::cluster::sidecar::Sidecar;
use crate::cluster::{Cluster, Layout, Mode, Node, User, tested_version};
use crate::fixtures::BINARY;
use crate::fixtures::commands::{ADMIN, allowed, connect, eventually, next_event, refused, run_json};

/// A cluster, and an application that reconnects when servers restart.
struct Site {
    cluster: Cluster,
    app: Application,
    urls: String,
}

impl Site {
    async fn start(layout: Layout, version: &str) -> Self {
        let cluster = Cluster::start(layout.version(Some(version))).await.unwrap();
        Self { app: Application(cluster.client("app").await.unwrap()), urls: cluster.urls(), cluster }
    }

    async fn api(&self, api: &str, request: Value) -> Value {
        self.app.request_with_retry(&format!("$JS.API.{api}"), &request).await.unwrap()
    }

    /// Creates a stream and publishes `messages` messages. Returns its servers, with the leader first.
    async fn stream(&self, name: &str, mut config: Value, messages: usize) -> Vec<String> {
        config["name"] = json!(name);
        self.api(&format!("STREAM.CREATE.{name}"), config).await;
        self.app.fill(&[(name.to_owned(), 0)], messages).await.unwrap();
        self.holders(name).await
    }

    async fn holders(&self, stream: &str) -> Vec<String> {
        let group = eventually(async || {
            let group = self.api(&format!("STREAM.INFO.{stream}"), json!({})).await["cluster"].take();
            (group["leader"].is_string(), group)
        });
        let group = group.await;
        let followers = group["replicas"].as_array().into_iter().flatten().map(|row| &row["name"]);
        [&group["leader"]]
            .into_iter()
            .chain(followers)
            .map(|name| name.as_str().unwrap().to_owned())
            .collect()
    }

    async fn messages(&self, stream: &str) -> Value {
        let info = eventually(async || {
            let info = self.api(&format!("STREAM.INFO.{stream}"), json!({})).await;
            (info["cluster"]["leader"].is_string(), info)
        });
        info.await["state"]["messages"].take()
    }

    /// Waits until the stream accepts publishes or, if `works` is false, until it doesn't.
    async fn expect_working(&self, stream: &str, works: bool) {
        let asset = [(stream.to_owned(), 0)];
        eventually(async || (self.app.unavailable(&asset).await.is_empty() == works, json!(stream))).await;
    }

    /// Waits until `impact` lists exactly these streams and consumers as unavailable and as degraded.
    async fn expect_impact(&self, unavailable: &[&str], degraded: &[&str]) -> Value {
        eventually(async || {
            let (_, list) = run_json(&self.urls, ADMIN, "impact").await;
            let has = |field: &str, assets| list[field].is_array() && names(&list[field]) == set(assets);
            (has("unavailable", unavailable) && has("no_margin", degraded), list)
        })
        .await
    }

    /// Repeats `ok-to-stop` with the arguments `words` until it lists `stream` as blocking for `reason`.
    /// Panics if it allows the stop in the meantime.
    async fn expect_blocking(&self, words: &str, stream: &str, reason: &str) -> Value {
        eventually(async || {
            let mut response = refused(&self.urls, ADMIN, words).await;
            let is_expected =
                |it: &Value| it["stream"] == stream && it["because"].to_string().contains(reason);
            match response["blocking"].as_array().unwrap().iter().position(is_expected) {
                Some(index) => (true, response["blocking"][index].take()),
                None => (false, response),
            }
        })
        .await
    }

    async fn restart(&mut self, server: &str) {
        self.cluster.stop(server).await.unwrap();
        self.cluster.boot(server).unwrap();
    }

    /// Connects a watcher and an alert subscriber to `server`, and waits until `stream` is in the watcher's
    /// inventory.
    async fn watch(&self, server: &str, stream: &str) -> (Sidecar, async_nats::Subscriber) {
        let url = self.cluster.url(server);
        let events = connect(&url, "admin").await.subscribe("metawatch.alert.>").await.unwrap();
        let watcher = Sidecar::start(&self.cluster, Path::new(BINARY), "watcher", &url, &[]).unwrap();
        let saved = || fs::read_to_string(self.cluster.dir().join("watcher.state.inventory"));
        eventually(async || (saved().is_ok_and(|text| text.contains(stream)), json!(watcher.log()))).await;
        (watcher, events)
    }

    fn others(&self, server: &str) -> Vec<String> {
        self.cluster.names().into_iter().filter(|name| name != server).collect()
    }
}

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Waits for an event of `check` whose summary mentions `stream`. Panics if an event reports a server as
/// caught up in the meantime.
async fn expect_named(events: &mut async_nats::Subscriber, check: &str, stream: &str) {
    next_event(events, |event| {
        assert_ne!(event["catch_up"]["state"], "caught_up", "{event:#}");
        event["check"] == check && event["summary"].as_str().unwrap().contains(stream)
    })
    .await;
}

/// An R2 memory stream keeps its messages through restarts that `ok-to-stop` allows. Streams that a server
/// fails to load after its storage limit was lowered are reported.
#[tokio::test]
async fn restarts_keep_r2_messages_and_load_failures_are_reported() {
    let mut site = Site::start(Layout::cluster(3), "2.10.25").await;
    let pair = site.stream("SCANS", json!({"num_replicas": 2, "storage": "memory"}), 20_000).await;
    // Read the message count before stopping a server, because the remaining replica then steps down and the
    // stream has no leader to report it.
    let stored = site.messages("SCANS").await;
    site.cluster.stop(&pair[1]).await.unwrap();
    let last_copy = site.expect_blocking(&pair[0], "SCANS", "is offline").await;
    assert_eq!(last_copy["loses_messages"], true, "{last_copy:#}");
    site.cluster.boot(&pair[1]).unwrap();
    allowed(&site.urls, ADMIN, &pair[0]).await;
    site.restart(&pair[0]).await;
    allowed(&site.urls, ADMIN, &pair[1]).await;
    assert_eq!(site.messages("SCANS").await, stored);
    site.api("STREAM.DELETE.SCANS", json!({})).await;

    let reserving = |replicas| json!({"num_replicas": replicas, "max_bytes": 100_000_000});
    site.stream("PALLETS", reserving(3), 10).await;
    let first = site.stream("CRATES", reserving(1), 10).await.remove(0);
    let [second, third] = &site.others(&first)[..] else { panic!("three servers") };
    assert_eq!(allowed(&site.urls, ADMIN, &first).await["voters_unchecked"], true, "it has no RAFTZ");
    let (_watcher, mut events) = site.watch(third, "CRATES").await;
    let shrink = async |server: &str, site: &mut Site| {
        let store = site.cluster.dir().join(server).join("js");
        site.cluster
            .set_extra(&format!("jetstream {{ store_dir: {store:?}, max_mem: 64MB, max_file: 50MB }}"));
        site.restart(server).await;
    };
    shrink(&first, &mut site).await;
    expect_named(&mut events, "META_107", "CRATES").await;
    site.expect_impact(&["CRATES"], &["PALLETS"]).await;
    site.expect_working("PALLETS", true).await;
    site.expect_working("CRATES", false).await;
    site.expect_blocking(second, "PALLETS", "has not created its replica").await;
    shrink(second, &mut site).await;
    site.cluster.wait_until_healthy().await.unwrap();
    site.expect_impact(&["CRATES", "PALLETS"], &[]).await;
    site.expect_working("PALLETS", false).await;
}

#[tokio::test]
async fn ok_to_stop_allows_empty_mirror_and_ephemeral_consumers() {
    let site = Site::start(Layout::cluster(3), "2.12.8").await;
    site.stream("ORIGIN", json!({"num_replicas": 3}), 100).await;
    site.api("STREAM.PURGE.ORIGIN", json!({})).await;
    site.stream("MIRROR", json!({"num_replicas": 3, "mirror": {"name": "ORIGIN"}}), 0).await;
    eventually(async || {
        let info = site.api("STREAM.INFO.MIRROR", json!({})).await;
        (info["state"]["last_seq"].as_u64() >= Some(100), info)
    })
    .await;
    let consumer =
        |config| site.api("CONSUMER.CREATE.ORIGIN", json!({"stream_name": "ORIGIN", "config": config}));
    let watching = consumer(json!({"inactive_threshold": 600_000_000_000_u64})).await;
    let server = watching["cluster"]["leader"].as_str().unwrap();
    allowed(&site.urls, ADMIN, &format!("{server} --strict")).await;
    assert_eq!(site.expect_impact(&[], &[]).await["catch_up"], json!([]));

    let churn_consumers = async {
        for replicas in [1, 3].into_iter().cycle() {
            consumer(json!({"inactive_threshold": 500_000_000, "num_replicas": replicas})).await;
            sleep(Duration::from_millis(150)).await;
        }
    };
    let polling = async {
        for server in site.cluster.names() {
            let (code, response) =
                run_json(&site.urls, ADMIN, &format!("ok-to-stop {server} --strict")).await;
            let named = ["blocking", "changing", "interrupted"].map(|list| names(&response[list]));
            assert_eq!((code, named), (0, Default::default()), "{response:#}");
        }
    };
    tokio::select! { () = churn_consumers => {}, () = polling => {} }
}

#[tokio::test]
async fn ok_to_stop_explains_why_replica_is_missing() {
    let mut site = Site::start(Layout::cluster(3), "2.12.8").await;
    let tracks = site.stream("TRACKS", json!({"num_replicas": 3}), 10).await;
    let (complete, missing) = (&tracks[1], &tracks[2]);
    allowed(&site.urls, ADMIN, missing).await;
    site.cluster.set_extra(
        "accounts { SYS { users: [{ user: admin, password: admin }] }, APP { users: [{ user: app, password: app }] } }",
    );
    site.restart(missing).await;
    site.expect_blocking(complete, "TRACKS", "HEALTHZ: JetStream stream 'APP > TRACKS'").await;
    assert_eq!(site.expect_impact(&[], &["TRACKS"]).await["offline"], json!([]));
    refused(&site.urls, ADMIN, &format!("{complete} --ignore APP/TRACK --ignore AP")).await;
    let response = allowed(&site.urls, ADMIN, &format!("{complete} --ignore APP")).await;
    assert_eq!(names(&response["ignored"]), set(&["TRACKS"]));
}

/// A removed replica still counts towards the stream's quorum, but only `RAFTZ` shows it. Without permission
/// for `RAFTZ`, `ok-to-stop` must report UNKNOWN.
#[tokio::test]
async fn ok_to_stop_counts_removed_replica_in_quorum_size() {
    let publish = ["JSZ", "STATSZ"].map(|endpoint| format!("$SYS.REQ.SERVER.PING.{endpoint}")).into();
    let user = User { account: "SYS", name: "blind", publish, subscribe: Vec::new() };
    let mut site = Site::start(Layout::cluster(4).user(user), "2.12.8").await;
    let removed = site.stream("ORDERS", json!({"num_replicas": 3}), 10).await.remove(1);
    allowed(&site.urls, ADMIN, &removed).await;
    site.cluster.stop(&removed).await.unwrap();
    site.api("STREAM.PEER.REMOVE.ORDERS", json!({"peer": removed})).await;
    site.cluster.boot(&removed).unwrap();
    site.cluster.wait_until_healthy().await.unwrap();
    let follower = site.holders("ORDERS").await.remove(1);
    site.expect_impact(&[], &["ORDERS"]).await;
    assert_eq!(site.expect_blocking(&follower, "ORDERS", "4 voters").await["needed"], 3);

    let blind = "--user blind --password blind";
    eventually(async || {
        let (code, response) = run_json(&site.urls, blind, &format!("ok-to-stop {follower}")).await;
        assert_ne!(code, 0, "{response:#}");
        (code == 3 && response["unknown"].to_string().contains("RAFTZ"), response)
    })
    .await;
    assert_eq!(run_json(&site.urls, blind, "impact").await.1["voters_unchecked"], true);

    site.cluster.stop(&follower).await.unwrap();
    site.expect_impact(&["ORDERS"], &[]).await;
    site.expect_working("ORDERS", false).await;
}

#[tokio::test]
async fn reports_sequence_reset_and_replica_loss() {
    let mut site = Site::start(Layout::cluster(3), "2.15.1").await;
    let holder = site.stream("JOBS", json!({"retention": "workqueue"}), 300).await.remove(0);
    site.api("STREAM.PURGE.JOBS", json!({})).await;
    let (watcher, mut events) = site.watch(&site.others(&holder)[0], "JOBS").await;
    site.cluster.kill(&holder).unwrap();
    next_event(&mut events, |event| event["state"] == "firing").await;
    let messages = site.cluster.stream_dir(&holder, "JOBS").join("msgs");
    fs::remove_dir_all(&messages).and_then(|()| fs::create_dir(&messages)).unwrap();
    site.cluster.boot(&holder).unwrap();
    expect_named(&mut events, "META_109", "JOBS").await;
    drop(watcher);
    assert_eq!(site.api("STREAM.INFO.JOBS", json!({})).await["state"]["last_seq"], 0);
    site.api("STREAM.DELETE.JOBS", json!({})).await;

    let cache = site.stream("CACHE", json!({"num_replicas": 3, "storage": "memory"}), 10).await;
    site.stream("FILES", json!({"num_replicas": 3}), 10).await;
    site.expect_impact(&[], &[]).await;
    // Kill the stream's leader and a follower, to leave the stream without a leader. If the leader survived,
    // it would keep its role.
    cache[..2].iter().for_each(|server| site.cluster.kill(server).unwrap());
    site.cluster.boot(&cache[1]).unwrap();
    site.cluster.wait_until_healthy().await.unwrap();
    site.expect_working("FILES", true).await;
    site.expect_impact(&["CACHE"], &["FILES"]).await;
    site.expect_working("CACHE", false).await;

    site.app.request("$JS.API.STREAM.DELETE.CACHE", String::new(), Duration::from_secs(1)).await.ok();
    site.cluster.peer_remove(&cache[0]).await.unwrap();
    eventually(async || {
        let list = site.expect_impact(&[], &["FILES"]).await;
        (list["offline"] == json!([]) && list["no_margin"][0]["replicas"] == 3, list)
    })
    .await;
}

#[tokio::test]
async fn ok_to_stop_tolerates_high_latency_follower() {
    let cluster =
        Cluster::start(Layout::cluster(3).proxied().version(tested_version().as_deref())).await.unwrap();
    let mut site =
        Site { app: Application(cluster.client("app").await.unwrap()), urls: cluster.urls(), cluster };
    let servers = site.stream("TICKS", json!({"num_replicas": 3, "storage": "memory"}), 1).await;
    let [leader, near, far] = &servers[..] else { panic!("three replicas") };
    // Make the distant server the meta leader. That is the worst case, because `ok-to-stop` has to wait for
    // the meta leader's response.
    eventually(async || {
        let leader = site.cluster.leader().await.unwrap();
        if leader != *far {
            site.cluster.step_down().await.unwrap();
        }
        (leader == *far, json!(leader))
    })
    .await;
    site.urls = site.cluster.url(leader);
    site.app = Application(connect(&site.urls, "app").await);
    site.cluster.routes(far, Mode::Slow);
    let publishing = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(2));
        loop {
            site.app.0.publish("TICKS", "x".into()).await.unwrap();
            ticks.tick().await;
        }
    };
    let polling = async {
        sleep(Duration::from_secs(1)).await;
        allowed(&site.urls, ADMIN, near).await
    };
    tokio::select! { () = publishing => {}, _ = polling => {} }
}

#[tokio::test]
async fn listing_many_streams_does_not_disconnect_leaf_node() {
    let hub = Node { jetstream: false, ..Node::new("hub", "hub") };
    let leaf = |name| Node { domain: "edge".into(), leaf_of: Some("hub".into()), ..Node::new(name, "edge") };
    let layout = Layout { nodes: vec![hub, leaf("e1"), leaf("e2"), leaf("e3")], ..Layout::default() };
    let mut site = Site::start(layout, "2.15.1").await;
    site.cluster.set_extra("max_payload: 8KB\n");
    site.restart("hub").await;
    site.app = Application(connect(&site.cluster.url("e1"), "app").await);
    // Use random stream names, so that the `JSZ` response exceeds `max_payload` even when it is compressed.
    let mut random = crate::support::Random::new(1);
    let mut name = || (0..14).map(|_| format!("{:016x}", random.next())).collect::<String>();
    site.app.create(&(0..240).map(|_| (name(), 1)).collect::<Vec<_>>(), "memory").await.unwrap();
    site.app.create(&assets(&[(3, 1)]), "memory").await.unwrap();
    // The R1 consumer has memory storage, and may be on e2.
    allowed(&site.cluster.url("e1"), ADMIN, "e2 --keep-messages=false").await;
    site.cluster.wait_for_replies("hub", 4).await.unwrap();

    let hub = site.cluster.url("hub");
    let (code, response) = run_json(&hub, ADMIN, "ok-to-stop e2").await;
    assert!(code == 3 && response["unknown"].to_string().contains("max_payload"), "{response:#}");
    assert_ne!(run_json(&hub, ADMIN, "impact").await.1["complete"], true);
    let log = fs::read_to_string(site.cluster.dir().join("hub/log")).unwrap();
    assert!(!log.to_lowercase().contains("payload exceeded"), "{log}");
}

//! Checks that no response is dropped when thousands of simulated servers respond at once.

use std::cell::Cell;
use std::time::Duration;

use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, LONG, Layout, Node, tested_version};

#[expect(unreachable_pub, clippy::disallowed_methods, reason = "the benchmark uses it, too, in real time")]
#[path = "../fleet/fleet.rs"]
mod fleet;
#[expect(unreachable_pub, reason = "the benchmark uses it, too")]
#[path = "../fleet/system.rs"]
mod system;

/// A debug build simulates fewer servers, because it would be too slow alongside other tests.
const SERVERS: usize = if cfg!(debug_assertions) { 3_000 } else { 10_000 };

#[tokio::test]
async fn no_responses_dropped_from_thousands_of_servers() {
    let node = Node { jetstream: false, version: tested_version(), ..Node::new("hub", "hub") };
    let mut cluster = Cluster::prepare(Layout { nodes: vec![node], ..Layout::default() }).await.unwrap();
    cluster.boot("hub").unwrap();
    let address = cluster.url("hub").trim_start_matches("nats://").to_owned();
    let listening = async {
        while tokio::net::TcpStream::connect(&address).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LONG, listening).await.unwrap();
    let shape =
        system::Shape { servers: SERVERS, group: 9, versions: vec!["2.14.6".to_owned()], dead: 0, seed: 1 };
    let _fleet =
        fleet::Fleet::start(&address, ("admin", "admin"), &shape, fleet::Network::default(), 2).unwrap();
    // The simulated servers don't list their streams.
    let mut watch =
        cluster.watch(Watching { flags: "--inventory off", ..Watching::default() }).await.unwrap();
    // The first polls may be incomplete, because the real server hasn't counted all the simulated servers
    // yet.
    let complete = Cell::new(0);
    let heartbeat = watch
        .expect_heartbeat("three complete polls in a row", |beat| {
            complete.set(if beat.epoch.heard == SERVERS as u64 + 1 { complete.get() + 1 } else { 0 });
            complete.get() == 3
        })
        .await;
    assert_eq!(heartbeat.lost.get("replies"), None, "{heartbeat:?}");
    watch.stop().await;
}

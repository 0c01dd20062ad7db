//! Checks that no response is dropped when thousands of simulated servers respond at once.

use std::time::Duration;

use metawatch::pipeline::Pipeline;
use metawatch::shell::clock::Clock;
use metawatch::shell::collect::{Collector, CollectorOptions};
use metawatch::shell::connect::{Retry, connect};

use crate::cluster::watch::{Watching, settings};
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
    let config = cluster.connection(&Watching::default()).unwrap();
    let clock = Clock::new();
    let connection = connect(&config, Retry::Once).await.unwrap();
    let mut collector = Collector::new(connection, clock, CollectorOptions::default()).await;
    let mut pipeline = Pipeline::new(settings(Duration::from_secs(1)));
    let mut lost = Vec::new();
    // The first polls may be incomplete, because the real server hasn't counted all the simulated servers
    // yet.
    let (mut number, mut complete, begun) = (0, 0, clock.now());
    while complete < 3 {
        number += 1;
        assert!(clock.now().since(begun) < LONG, "of {number} epochs too few heard everybody");
        let gathered = collector.epoch(pipeline.plan(number, clock.now(), config.timeout)).await;
        complete = if gathered.replies.len() == SERVERS + 1 { complete + 1 } else { 0 };
        lost.push(gathered.counts.dropped);
        pipeline.step(&gathered);
    }
    assert!(lost.iter().all(|lost| *lost == 0), "times that messages were lost, by epoch: {lost:?}");
    collector.close().await;
}

//! The loss of a whole cluster of a supercluster, and its return one server at a time.

use metawatch::subscriber::{Event, State};

use crate::cluster::{Cluster, Layout, Node, tested_version};
use crate::fixtures::faults::watched_through;

fn is_firing_about(event: &Event, name: &str) -> bool {
    let peer = event.peer.as_ref().and_then(|peer| peer.name.as_deref());
    event.check == "META_001" && event.state == State::Firing && peer == Some(name)
}

#[tokio::test]
async fn alert_blames_cluster_until_one_server_returns() {
    let east = ["e1", "e2", "e3"].map(|name| Node::new(name, "east"));
    let west = ["w1", "w2"].map(|name| Node::new(name, "west"));
    let layout = Layout { nodes: east.into_iter().chain(west).collect(), ..Layout::default() };
    let mut cluster = Cluster::start(layout.version(tested_version().as_deref())).await.unwrap();
    let mut watch = watched_through(&cluster, "e1").await;

    cluster.kill("w1").unwrap();
    cluster.kill("w2").unwrap();
    let first = watch.expect_peer("w2", State::Firing).await;
    assert!(first.summary.contains("cluster west is unreachable (w2)"), "{}", watch.story());
    assert!(first.event.advice[0].action.contains("cluster west"), "{:#?}", first.event.advice);

    // With w1 back, cluster west is reachable again, so the alert about w2 must stop blaming the whole
    // cluster.
    cluster.boot("w1").unwrap();
    let names_server =
        |event: &Event| is_firing_about(event, "w2") && !event.summary.contains("cluster west");
    let alone = watch.expect("w2 without its cluster", names_server).await;
    assert_eq!(alone.event.incident, first.event.incident);
    assert!(!alone.event.advice[0].action.contains("cluster west"), "{:#?}", alone.event.advice);

    cluster.boot("w2").unwrap();
    watch.expect_peer("w2", State::Resolved).await;
    let seen = watch.stop().await;
    let is_false =
        |event: &Event| event.state == State::Firing && ["META_104", "META_108"].contains(&&*event.check);
    assert!(!seen.iter().any(|seen| is_false(&seen.event)), "{seen:#?}");
}

//! Tests of the harness that the other live tests rely on.

use std::time::Duration;

use crate::cluster::{Cluster, Layout, Mode, tested_version};

#[tokio::test]
async fn cluster_recovers_from_injected_faults() {
    let layout = Layout::cluster(3).version(tested_version().as_deref()).proxied();
    let mut cluster = Cluster::start(layout).await.unwrap();
    let follower = cluster.follower("").await.unwrap();
    cluster.stop(&follower).await.unwrap();
    cluster.wait_for_replies(&cluster.leader().await.unwrap(), 2).await.unwrap();
    cluster.boot(&follower).unwrap();
    cluster.wait_until_healthy().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    cluster.routes(&follower, Mode::Hold);
    cluster.wait_for_replies(&leader, 2).await.unwrap();
    cluster.routes(&follower, Mode::Pass);
    cluster.wait_until_healthy().await.unwrap();
    cluster.routes(&follower, Mode::Reset);
    tokio::time::sleep(Duration::from_millis(200)).await;
    cluster.routes(&follower, Mode::Pass);
    cluster.wait_until_healthy().await.unwrap();
}

#[tokio::test]
async fn finds_new_leader_after_crash() {
    let mut cluster = crate::fixtures::three().await;
    let old = cluster.leader().await.unwrap();
    cluster.kill(&old).unwrap();
    assert_ne!(cluster.leader().await.unwrap(), old);
}

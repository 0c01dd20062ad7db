//! Tests that an outage costs the servers few authentications, and that a server which sends `INFO` but
//! accepts no client doesn't hold up a failover.

use std::path::Path;
use std::time::Duration;

use metawatch::subscriber::{State, Status};
use tokio::time::sleep;

use super::failover::wait_for_text;
use crate::cluster::pods::Pods;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::slow_auth::{Backend, Frontend};
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, Mode, tested_version};
use crate::fixtures::forward::Mock;
use crate::fixtures::{BINARY, in_time, three};

#[tokio::test]
async fn crashes_cause_few_authentications() {
    let (mut cluster, pager) = (three().await, Mock::default());
    let hook = format!("http://{}/", pager.listen().await);
    let pods = Pods::start(&cluster, Path::new(BINARY), &["--webhook", &hook]).await.unwrap();
    for (server, check) in [("s1", "META_001"), ("s2", "META_006")] {
        pods.set_cost(Duration::ZERO);
        cluster.kill(server).unwrap();
        wait_for_text(|| pager.requests.lock().unwrap().concat(), &format!(r#""check":"{check}""#)).await;
        // Follow-up requests and searches for a better server continue after the page.
        sleep(Duration::from_secs(8)).await;
        let count = pods.most_authentications();
        assert!((1..=20).contains(&count), "{count} authentications after the crash of {server}");
        assert!(pods.backends.iter().all(|backend| backend.waiting() == 0));
    }
    assert!(pods.sidecars[0].log().contains("reconnected"));
}

/// With two servers, a connection that only reads `INFO` always reaches a different one than the next.
#[tokio::test]
async fn round_robin_balancer_leads_away_from_isolated_server() {
    let layout = Layout::cluster(3).version(tested_version().as_deref()).proxied();
    let mut cluster = Cluster::start(layout).await.unwrap();
    let balancer = Frontend::start(&["s1", "s2"].map(|name| Backend::new(&cluster.url(name)))).unwrap();
    let _watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &balancer.url, &[]).unwrap();
    let mut watch =
        cluster.observe(Watching { servers: cluster.url("s3"), ..Watching::default() }).await.unwrap();
    watch.expect_status(Status::Ok).await;
    for _ in 0..2 {
        cluster.wait_until_healthy().await.unwrap();
        let own = cluster.server_of("watcher").await.unwrap();
        cluster.routes(&own, Mode::Reset);
        watch.expect_peer(&own, State::Firing).await;
        cluster.routes(&own, Mode::Pass);
        watch.expect_peer(&own, State::Resolved).await;
    }
}

/// The connection that reads `INFO` and the probe are both opened before the server has sent anything.
#[tokio::test]
async fn check_for_own_server_adds_no_round_trip() {
    let layout = Layout::cluster(3).version(tested_version().as_deref()).proxied();
    let cluster = Cluster::start(layout).await.unwrap();
    let distant = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let servers = format!("{},{}", cluster.url("s1"), distant.local_addr().unwrap());
    let watcher = Sidecar::start(&cluster, Path::new(BINARY), "watcher", &servers, &[]).unwrap();
    wait_for_text(|| watcher.log(), "3 of 3 peers online").await;
    cluster.routes("s1", Mode::Reset);
    let (first, _) = in_time("a connection", distant.accept()).await.unwrap();
    let (second, _) = in_time("another connection", distant.accept()).await.unwrap();
    assert!(
        first.try_read(&mut [0]).is_err(),
        "the first connection was closed before the second was opened"
    );
    for mut client in [first, second] {
        let mut server =
            tokio::net::TcpStream::connect(cluster.url("s2").replace("nats://", "")).await.unwrap();
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
    }
    // No further connection is relayed, so one of those two has found the better server.
    wait_for_text(|| watcher.log(), "partitioned from other servers").await;
}

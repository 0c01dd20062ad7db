//! Tests that an outage costs the servers few authentications, and that a server which sends `INFO` but
//! accepts no client doesn't hold up a failover.

use std::path::Path;
use std::slice;

use metawatch::alert::State;
use metawatch::event::heartbeat::Status;

use super::failover::wait_for_text;
use super::*;
use crate::cluster::delay::Distance;
use crate::cluster::pods::Pods;
use crate::cluster::sidecar::Sidecar;
use crate::cluster::slow_auth::{Backend, Frontend};
use crate::cluster::watch::Watching;
use crate::cluster::{Cluster, Layout, Mode};
use crate::fixtures::forward::Mock;
use crate::fixtures::{BINARY, three};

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

/// Connects to the first of these servers.
async fn connect_to(urls: &[&str]) -> Link {
    let flags = ConnectFlags { server: secret(&urls.join(",")), ..ConnectFlags::default() };
    let mut connection = in_time("a connection", connect(&config(&flags), Retry::Forever)).await.unwrap();
    receive(&mut connection, LinkEvent::Connected).await;
    connection
}

#[tokio::test]
async fn reconnect_authenticates_once() {
    let (mut own, other) = tokio::join!(Server::with(""), Server::with(""));
    let backend = Backend::new(&other.url());
    let addresses = [(); 2].map(|()| Frontend::start(slice::from_ref(&backend)).unwrap());
    let mut connection = connect_to(&[&own.url(), &addresses[0].url, &addresses[1].url]).await;
    backend.set_cost(Duration::from_millis(300));
    own.stop();
    receive(&mut connection, LinkEvent::Connected).await;
    assert_eq!(backend.authentications(), 1);
}

#[tokio::test]
async fn reaches_server_with_slow_handshake() {
    let server = Server::with("server_name: slow").await;
    let distance = Distance::start().unwrap();
    // The handshake takes three round trips, which is longer than the first attempt's timeout of 2 s.
    distance.set_millis(1_000);
    let connection = connect_to(&[&format!("127.0.0.1:{}", distance.proxy(server.port).unwrap())]).await;
    assert_eq!(connection.client.server_info().server_name, "slow");
}

/// Both unusable servers send `INFO` long before the healthy one does.
#[tokio::test]
async fn fails_over_past_stalled_and_full_servers() {
    let (mut own, stalled, full, healthy) = tokio::join!(
        Server::with(""),
        Server::with(""),
        Server::with("max_connections: 1"),
        Server::with("server_name: healthy")
    );
    let (backend, distance) = (Backend::new(&stalled.url()), Distance::start().unwrap());
    let stalling = Frontend::start(slice::from_ref(&backend)).unwrap();
    backend.set_cost(SOON * 10);
    distance.set_millis(300);
    let distant = format!("127.0.0.1:{}", distance.proxy(healthy.port).unwrap());
    let _only_client = connect_to(&[&full.url()]).await;
    let mut connection = connect_to(&[&own.url(), &stalling.url, &full.url(), &distant]).await;
    own.stop();
    receive(&mut connection, LinkEvent::Connected).await;
    connection.client.flush().await.unwrap();
    assert_eq!(connection.client.server_info().server_name, "healthy");
    assert!((1..=4).contains(&backend.authentications()), "{backend:?}");
    assert!(full.log().contains("maximum connections exceeded"), "{}", full.log());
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

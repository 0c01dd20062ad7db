//! Tests which server a connection reaches when some are slow, stalled or full.

use std::slice;
use std::time::Duration;

use tokio::time::timeout;

use super::{config, flags_of, once, receive, secret};
use crate::shell::nats::config::ConnectFlags;
use crate::shell::nats::connect::{Link, LinkEvent, Retry, connect};
use crate::shell::tests::cluster::delay::Distance;
use crate::shell::tests::cluster::proxy::{Mode, Proxy};
use crate::shell::tests::cluster::slow_auth::{Backend, Frontend};
use crate::shell::tests::in_time;
use crate::shell::tests::server::{SOON, Server};

/// Connects to the first of these servers.
async fn connect_to(urls: &[&str]) -> Link {
    let flags = ConnectFlags { server: secret(&urls.join(",")), ..ConnectFlags::default() };
    let mut connection = in_time("a connection", connect(&config(&flags), Retry::Forever)).await.unwrap();
    receive(&mut connection, LinkEvent::Connected).await;
    connection
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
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
#[ignore = "slow: tests/run runs it"]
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
#[ignore = "slow: tests/run runs it"]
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

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn unresponsive_address_does_not_block_reconnect() {
    let server = Server::with("").await;
    let balancer = Proxy::start(server.port).unwrap();
    let unreachable = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let list = format!("127.0.0.1:{},{}", balancer.port(), unreachable.local_addr().unwrap());
    // Use a very long timeout, so that the connection attempt to the unresponsive address hangs for the whole
    // test.
    let flags = ConnectFlags { server: secret(&list), timeout: Some(SOON * 10), ..flags_of(&server) };
    let mut connection = once(&flags).await.unwrap();
    balancer.set(Mode::Reset);
    receive(&mut connection, LinkEvent::Disconnected).await;
    let _hanging = timeout(SOON, unreachable.accept()).await.unwrap().unwrap();
    balancer.set(Mode::Pass);
    receive(&mut connection, LinkEvent::Connected).await;
}

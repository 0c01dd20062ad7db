//! NATS clients for the benchmark's own requests, which run outside the hosts' namespaces.

use std::io;
use std::time::{Duration, Instant};

use async_nats::{Client, ConnectOptions};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::hosts::address;

/// The timeout when waiting for the servers or metawatch. It is long because TCP backs off during a
/// partition.
pub(super) const WAIT_LIMIT: Duration = Duration::from_secs(120);

pub(super) async fn connect(host: usize, user: &str, password: &str) -> io::Result<Client> {
    let options = ConnectOptions::with_user_and_password(user.to_owned(), password.to_owned());
    let options = options.ignore_discovered_servers().retry_on_initial_connect();
    options.connect(format!("nats://{}:4222", address(host))).await.map_err(io::Error::other)
}

pub(super) async fn request(client: &Client, subject: &str, body: &Value) -> Option<Value> {
    let reply = timeout(Duration::from_secs(2), client.request(subject.to_owned(), body.to_string().into()));
    serde_json::from_slice(&reply.await.ok()?.ok()?.payload).ok()
}

pub(super) async fn retry<T>(what: &str, attempt: impl AsyncFn() -> Option<T>) -> io::Result<T> {
    let began = Instant::now();
    while began.elapsed() < WAIT_LIMIT {
        if let Some(result) = attempt().await {
            return Ok(result);
        }
        sleep(Duration::from_millis(500)).await;
    }
    Err(io::Error::other(format!("timed out waiting for {what}")))
}

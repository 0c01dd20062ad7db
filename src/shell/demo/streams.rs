//! Creates the demo's streams in the same way as an application would.

use async_nats::{Client, ConnectOptions};
use serde_json::{Value, json};

use super::POLL_INTERVAL;
use super::cluster::NAMES;

pub(super) const DESCRIPTION: &str =
    "The stream ORDERS and its consumer have three replicas (R3). Each server also has an R1 stream.";

/// Creates the streams, retrying until it succeeds, because a new cluster can't place them immediately.
pub(super) async fn create(urls: &str) {
    while attempt(urls).await.is_none() {
        tokio::time::sleep(POLL_INTERVAL / 4).await;
    }
}

async fn attempt(urls: &str) -> Option<()> {
    let options = ConnectOptions::with_user_and_password("app".to_owned(), "app".to_owned());
    let client = options.connect(urls.split(',').collect::<Vec<_>>()).await.ok()?;
    for server in NAMES {
        let name = format!("LOG_{server}");
        call(
            &client,
            &format!("STREAM.CREATE.{name}"),
            json!({"name": name, "placement": {"tags": [server]}}),
        )
        .await?;
    }
    call(&client, "STREAM.CREATE.ORDERS", json!({"name": "ORDERS", "num_replicas": 3})).await?;
    let consumer =
        json!({"stream_name": "ORDERS", "config": {"durable_name": "billing", "ack_policy": "explicit"}});
    call(&client, "CONSUMER.CREATE.ORDERS.billing", consumer).await
}

async fn call(client: &Client, api: &str, request: Value) -> Option<()> {
    let reply = client.request(format!("$JS.API.{api}"), request.to_string().into()).await.ok()?;
    serde_json::from_slice::<Value>(&reply.payload).ok()?.get("error").is_none().then_some(())
}

//! A baseline client to compare metawatch with. It only sends a `JSZ` ping, reads the expected replies and
//! drops them.

use std::io;
use std::time::Duration;

use async_nats::{Client, Subscriber};
use futures_util::StreamExt;
use serde::de::IgnoredAny;

const REQUEST: &str = "$SYS.REQ.SERVER.PING.JSZ";

/// A function that processes a reply, and returns whether it counts towards the expected number of replies.
pub(crate) type ReplyHandler = fn(&[u8]) -> bool;
/// A handler that counts every reply without parsing it.
pub(crate) const DROP: ReplyHandler = |_| true;
/// Parses the JSON with `serde_json`, and keeps none of its values.
pub(crate) const PARSE: ReplyHandler = |payload| serde_json::from_slice::<IgnoredAny>(payload).is_ok();

async fn connect(url: &str) -> io::Result<Client> {
    let options = async_nats::ConnectOptions::with_user_and_password("admin".into(), "admin".into());
    options.subscription_capacity(65_536).connect(url).await.map_err(io::Error::other)
}

async fn request(
    client: &Client,
    inbox: &str,
    replies: &mut Subscriber,
    count: usize,
    take: ReplyHandler,
) -> io::Result<()> {
    client.publish_with_reply(REQUEST, inbox.to_owned(), "".into()).await.map_err(io::Error::other)?;
    let received = replies.take(count).filter(|reply| std::future::ready(take(&reply.payload))).count().await;
    if received == count { Ok(()) } else { Err(io::Error::other(format!("{received} replies of {count}"))) }
}

/// Connects and polls once.
pub(crate) async fn once(url: &str, count: usize, take: ReplyHandler) -> io::Result<()> {
    let client = connect(url).await?;
    let inbox = client.new_inbox();
    let mut replies = client.subscribe(inbox.clone()).await.map_err(io::Error::other)?;
    request(&client, &inbox, &mut replies, count, take).await
}

/// Polls every `interval` until the process is stopped.
pub(crate) async fn again(url: &str, count: usize, interval: Duration) -> io::Result<()> {
    let client = connect(url).await?;
    let inbox = client.new_inbox();
    let mut replies = client.subscribe(inbox.clone()).await.map_err(io::Error::other)?;
    let mut ticks = tokio::time::interval(interval);
    loop {
        ticks.tick().await;
        request(&client, &inbox, &mut replies, count, DROP).await?;
    }
}

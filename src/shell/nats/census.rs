//! Asks servers for their streams and consumers: one at a time, compressed, on a connection of its own.
//!
//! A server disconnects a client that is sent more than `max_pending`, and that must not be the connection of
//! the epochs. Replies are decoded on another thread, because the epochs share this one.

use std::time::Duration;

use async_nats::{HeaderMap, Message};
use flate2::read::GzDecoder;
use futures_util::StreamExt;
use tokio::time::timeout;

use super::collect::PING_JSZ;
use super::connect::{Link, LinkEvent};
use super::request::Request;
use crate::observe::census::{Census, Detail, Reply, Target};

/// Runs work that grows with the number of assets on another thread.
pub(crate) async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Adds the replies of these servers to a census. Each may take as long as `patience`.
pub(crate) async fn take(
    link: &mut Link,
    mut census: Census,
    targets: &[Target],
    detail: Detail,
    patience: Duration,
) -> Census {
    for target in targets {
        let late = |_| Err(format!("no reply within {} (--timeout)", humantime::format_duration(patience)));
        let reply = timeout(patience, ask(link, target, detail)).await.unwrap_or_else(late);
        let target = target.clone();
        census = aside(move || {
            census.add(&target, reply);
            census
        })
        .await;
    }
    census
}

async fn ask(link: &mut Link, target: &Target, detail: Detail) -> Result<Reply, String> {
    while link.events.try_recv().is_ok() {}
    let mut headers = HeaderMap::new();
    headers.insert("Accept-Encoding", "gzip");
    let request = Request { headers: Some(headers), ..Request::new(PING_JSZ, target.request(detail)) };
    let mut replies = request.send(&link.client).await?;
    loop {
        let message = tokio::select! {
            biased;
            message = replies.next() => message,
            why = broken(link) => return Err(why),
        };
        let message = message.ok_or("nobody takes the request")?;
        let reply = aside(move || decode(&message)).await?;
        if reply.is_from(target) {
            return Ok(reply);
        }
    }
}

/// Returns, with the reason, once the connection shows that no reply will come.
pub(super) async fn broken(link: &mut Link) -> String {
    loop {
        match link.events.recv().await {
            Some(LinkEvent::PermissionDenied { subject, .. }) => {
                return format!("no permission for {subject}");
            }
            Some(LinkEvent::Disconnected | LinkEvent::Closed) | None => {
                return "the connection was lost, as it is when a reply exceeds max_pending".to_owned();
            }
            Some(_) => {}
        }
    }
}

fn decode(message: &Message) -> Result<Reply, String> {
    let encoding = message.headers.as_ref().and_then(|headers| headers.get("Content-Encoding"));
    if encoding.is_some_and(|encoding| encoding.as_str() == "gzip") {
        Reply::read(GzDecoder::new(&*message.payload))
    } else {
        Reply::read(&*message.payload)
    }
}

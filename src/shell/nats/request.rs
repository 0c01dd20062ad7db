//! Sends a request that any number of servers may respond to, and decodes the replies.

use std::future::ready;
use std::io::Read;

use async_nats::{Client, Message};
use flate2::read::GzDecoder;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use serde::de::DeserializeOwned;

use super::collect::PING_JSZ;
use super::publish::header_map;
use crate::base::name::Name;
use crate::observe::asset_snapshot::ApiReply;

/// Replies up to this size are decoded inline instead of on another thread.
const SMALL: usize = 1 << 10;

type Replies = BoxStream<'static, Message>;

/// Sends a request, and returns a stream of replies. The stream ends only if there are no responders or the
/// client is closed, so the caller must limit the time and the number of replies.
pub(super) async fn send(client: &Client, subject: &str, payload: &str) -> Result<Replies, String> {
    send_with_inbox(client, client.new_inbox(), subject, payload, false).await
}

/// Requests `JSZ` from all servers outside an epoch, and returns the replies as [`send`] does.
pub(super) async fn poll(client: &Client) -> Result<Replies, String> {
    // Use the same number of subject tokens as an epoch's inbox, so that the same permissions apply.
    send_with_inbox(client, format!("{}.detour.0", client.new_inbox()), PING_JSZ, "", false).await
}

/// Returns the first reply that `decode` accepts. `gzip` asks the servers to compress their replies. The
/// caller must apply a timeout.
pub(super) async fn first_reply<T: Send + 'static>(
    client: &Client,
    subject: &str,
    payload: &str,
    gzip: bool,
    decode: impl Fn(&mut dyn Read) -> Result<Option<T>, String> + Clone + Send + 'static,
) -> Result<T, String> {
    let mut replies = send_with_inbox(client, client.new_inbox(), subject, payload, gzip).await?;
    loop {
        let reply = replies.next().await.ok_or("no responders for the request")?;
        let (is_small, decode) = (reply.payload.len() <= SMALL, decode.clone());
        let decode = move || unpack(&reply, decode);
        if let Some(value) = if is_small { decode() } else { run_blocking(decode).await }? {
            return Ok(value);
        }
    }
}

async fn send_with_inbox(
    client: &Client,
    inbox: String,
    subject: &str,
    payload: &str,
    gzip: bool,
) -> Result<Replies, String> {
    let replies = client.subscribe(inbox.clone()).await.map_err(|error| error.to_string())?;
    let (subject, payload) = (subject.to_owned(), payload.to_owned().into());
    let headers = header_map(gzip.then_some(("Accept-Encoding", "gzip")));
    let sent = client.publish_with_reply_and_headers(subject, inbox, headers, payload).await;
    sent.map_err(|error| error.to_string())?;
    Ok(replies.take_while(|message| ready(message.status.is_none())).boxed())
}

/// Returns a decoder that accepts only the reply from the server with the ID `run`.
pub(super) fn reply_from<D: DeserializeOwned>(
    run: Name,
) -> impl Fn(&mut dyn Read) -> Result<Option<ApiReply<D>>, String> + Clone {
    move |json: &mut dyn Read| Ok(Some(ApiReply::read(json)?).filter(|it| it.is_from(&run)))
}

fn unpack<T>(reply: &Message, decode: impl Fn(&mut dyn Read) -> T) -> T {
    let encoding = reply.headers.as_ref().and_then(|headers| headers.get("Content-Encoding"));
    if encoding.is_some_and(|encoding| encoding.as_str() == "gzip") {
        decode(&mut GzDecoder::new(&*reply.payload))
    } else {
        decode(&mut &*reply.payload)
    }
}

/// Runs `work` on a blocking thread. Use it for work that grows with the number of streams and consumers.
pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => std::future::pending().await,
    }
}

//! Sends a request that any number of servers may answer.

use std::future::ready;

use async_nats::{Client, HeaderMap, Message};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};

pub(super) struct OpenRequest {
    pub(super) subject: String,
    pub(super) payload: Bytes,
    pub(super) headers: Option<HeaderMap>,
    /// Where the replies go; `None` for a new inbox of the client.
    pub(super) inbox: Option<String>,
}

impl OpenRequest {
    pub(super) fn new(subject: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        Self { subject: subject.into(), payload: payload.into(), headers: None, inbox: None }
    }

    /// Returns the replies as they arrive. They end only if nobody listens to the request or the client is
    /// closed, so the caller limits their time and number.
    pub(super) async fn send(
        self,
        client: &Client,
    ) -> Result<impl Stream<Item = Message> + Unpin + use<>, String> {
        let Self { subject, payload, headers, inbox } = self;
        let inbox = inbox.unwrap_or_else(|| client.new_inbox());
        let replies = client.subscribe(inbox.clone()).await.map_err(|error| error.to_string())?;
        let sent = match headers {
            Some(headers) => client.publish_with_reply_and_headers(subject, inbox, headers, payload).await,
            None => client.publish_with_reply(subject, inbox, payload).await,
        };
        sent.map_err(|error| error.to_string())?;
        Ok(replies.take_while(|message| ready(message.status.is_none())))
    }
}

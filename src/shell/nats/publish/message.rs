//! Publishes messages: payloads with their headers.

use std::str::FromStr;

use async_nats::client::PublishErrorKind;
use async_nats::{Client, HeaderMap, HeaderValue};

use crate::publish::event::Outgoing;

/// The outcome of publishing a message.
pub(super) enum PublishResult {
    /// The client has accepted the message.
    Done,
    /// The client can't accept the message now, but a retry may succeed.
    NotNow,
    /// The message can never be published, for this reason.
    Never(String),
}

pub(super) async fn publish(client: &Client, outgoing: &Outgoing) -> PublishResult {
    let payload = match serde_json::to_vec(&outgoing.event) {
        Ok(payload) => payload,
        Err(error) => return PublishResult::Never(error.to_string()),
    };
    let headers = header_map(outgoing.header_pairs());
    match client.publish_with_headers(outgoing.subject.clone(), headers, payload.into()).await {
        Ok(()) => PublishResult::Done,
        Err(error) => match error.kind() {
            PublishErrorKind::Send => PublishResult::NotNow,
            PublishErrorKind::MaxPayloadExceeded | PublishErrorKind::InvalidSubject => {
                PublishResult::Never(error.to_string())
            }
        },
    }
}

/// Builds a header map. Line breaks in values become spaces, because such a value cannot be sent.
pub(in crate::shell) fn header_map<'a>(
    headers: impl IntoIterator<Item = (&'static str, &'a str)>,
) -> HeaderMap {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        if let Ok(value) = HeaderValue::from_str(&value.replace(['\r', '\n'], " ")) {
            map.insert(name, value);
        }
    }
    map
}

//! Publishing into a JetStream stream: an event counts as delivered when the stream has acknowledged it.

use async_nats::Client;
use async_nats::client::{Request, RequestErrorKind};
use serde::Deserialize;

use super::message::header_map;
use crate::publish::event::Outgoing;
use crate::watcher::daemon::Stored;

/// The reply of JetStream to a publisher. Source: nats-server 2.9 to 2.15, `server/stream.go`
/// (`JSPubAckResponse`).
#[derive(Debug, Deserialize)]
struct PubAck {
    error: Option<PubAckError>,
    stream: Option<String>,
}

#[derive(Debug, Deserialize)]
struct PubAckError {
    #[serde(default)]
    description: String,
}

/// The error text for a JetStream publish that times out. If the subject has other subscribers, a missing
/// stream also causes a timeout instead of "no responders".
const ACK_TIMEOUT_REASON: &str = "no stream acknowledged it in time";
const SEE_STREAM: &str = "check `nats stream report` and the limits of the stream";

/// Returns the hint for when no stream responds.
fn no_stream(prefix: &str) -> String {
    format!(
        "create a stream with `nats stream add ALERTS --subjects '{prefix}.alert.>' --defaults`, or check \
         with `nats stream report` that it has a leader; the system account has no JetStream, so use \
         another account with --alert-context or --alert-user"
    )
}

/// Publishes one event, whose subject begins with `prefix`, and waits for its acknowledgement.
pub(super) async fn store(client: &Client, event: &Outgoing, prefix: &str) -> Stored {
    let payload = match serde_json::to_vec(&event.event) {
        Ok(payload) => payload,
        Err(error) => return Stored::Never(error.to_string()),
    };
    let request = Request::new().headers(header_map(event.header_pairs())).payload(payload.into());
    let not_yet = |reason: String, hint| Stored::NotYet { reason, hint, refused: false };
    match client.send_request(event.subject.clone(), request).await {
        Ok(message) => read_ack(&message.payload),
        Err(error) => match error.kind() {
            RequestErrorKind::NoResponders => {
                not_yet("no stream has this subject".to_owned(), no_stream(prefix))
            }
            RequestErrorKind::TimedOut => not_yet(ACK_TIMEOUT_REASON.to_owned(), no_stream(prefix)),
            RequestErrorKind::InvalidSubject | RequestErrorKind::MaxPayloadExceeded => {
                Stored::Never(error.to_string())
            }
            RequestErrorKind::Other => not_yet(error.to_string(), SEE_STREAM.to_owned()),
        },
    }
}

fn read_ack(payload: &[u8]) -> Stored {
    match serde_json::from_slice(payload) {
        Ok(PubAck { error: None, stream: Some(_) }) => Stored::Done,
        Ok(PubAck { error: Some(refusal), .. }) => {
            let reason = format!("the stream rejected it: {}", refusal.description);
            Stored::NotYet { reason, hint: SEE_STREAM.to_owned(), refused: true }
        }
        Ok(PubAck { error: None, stream: None }) | Err(_) => {
            let hint = "stop the subscriber that is replying to alerts, or use --publish-mode core";
            let reason = "the reply is not from a stream".to_owned();
            Stored::NotYet { reason, hint: hint.to_owned(), refused: false }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_pub_ack_confirms_delivery() {
        let done = |text: &str| read_ack(text.as_bytes()) == Stored::Done;
        assert!(done(r#"{"stream":"ALERTS","seq":7}"#));
        assert!(done(r#"{"stream":"ALERTS","seq":7,"duplicate":true}"#));
        for bad in
            ["", "+OK", "{}", "null", r#"{"error":{"code":503,"description":"no"},"stream":"A","seq":0}"#]
        {
            assert!(!done(bad), "{bad}");
        }
    }

    #[test]
    fn hint_to_create_stream_uses_configured_prefix() {
        assert!(no_stream("ops.metawatch").contains("--subjects 'ops.metawatch.alert.>'"));
    }
}

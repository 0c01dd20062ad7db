//! What the subscribers of alerts and heartbeats need: `metawatch listen` and `metawatch forward`.

use async_nats::Subscriber;
use tokio::time::{Instant, sleep_until};

use super::ask_watcher::query_watcher;
use super::service::history::request;
use crate::base::failure::{Failure, FailureKind};
use crate::base::text::printable;
use crate::decide::watcher_report::NoResponse;
use crate::publish::history::{HistoryQuery, HistoryReply, IncidentRecord};
use crate::shell::nats::connect::{FailoverHandle, LinkEvent, Operation};

/// The largest payload that is read, in bytes. An event has a few kilobytes.
const PAYLOAD_BYTES_MAX: usize = 256 << 10;

/// Requests the last hour's incidents and their events. Returns an empty list if no watcher responds. Clears
/// `link` if permission is denied, so that the request isn't repeated.
pub(in crate::shell) async fn fetch(link: &mut Option<FailoverHandle>, prefix: &str) -> Vec<IncidentRecord> {
    let Some(failover_handle) = link else { return Vec::new() };
    let (subject, body) =
        request(prefix, &HistoryQuery { since: Some("1h".to_owned()), events: true, situations: false });
    let reply = query_watcher::<HistoryReply>(failover_handle, subject, body).await;
    if matches!(reply, Err(NoResponse::NoPermission)) {
        let hint = format!("allow this user to publish to {prefix}.alerts, and subscribe to its inbox");
        tracing::warn!(hint, "cannot query the watchers, so missed alerts will lack their details");
        *link = None;
    }
    reply.map(|excerpt| excerpt.incidents).unwrap_or_default()
}

pub(in crate::shell) async fn subscribe(
    client: &async_nats::Client,
    subject: &str,
) -> Result<Subscriber, Failure> {
    client.subscribe(subject.to_owned()).await.map_err(|error| {
        Failure::new(
            FailureKind::Config,
            format!("cannot subscribe to {subject}: {error}"),
            "choose another --prefix such as ops.metawatch, without wildcards or spaces",
        )
    })
}

/// Waits until `at`; forever if that is `None`.
pub(in crate::shell) async fn wait_until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Handles a denied subscription. It is an error for alerts, but only a warning for heartbeats, which are
/// optional.
pub(in crate::shell) fn handle_denied_subscription(
    event: &LinkEvent,
    alerts: &str,
    heartbeats: &str,
    heartbeats_denied: &mut bool,
) -> Result<(), Failure> {
    let LinkEvent::PermissionDenied { operation: Operation::Subscribe, subject } = event else {
        return Ok(());
    };
    let hint = format!("add {subject:?} to the user's permissions {{ subscribe: {{ allow: [ … ] }} }}");
    if subject == alerts {
        let message = format!("this user has no permission to subscribe to {subject}");
        return Err(Failure::new(FailureKind::Permission, message, hint));
    }
    if subject == heartbeats && !std::mem::replace(heartbeats_denied, true) {
        tracing::warn!(
            subject,
            hint,
            "no permission for heartbeats, so a stopped watcher cannot be reported"
        );
    }
    Ok(())
}

pub(in crate::shell) fn read<T: serde::de::DeserializeOwned>(payload: &[u8]) -> Result<Box<T>, String> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(format!("it has {} bytes, and the limit is {PAYLOAD_BYTES_MAX}", payload.len()));
    }
    serde_json::from_slice(payload).map_err(|error| printable(&error.to_string()).into_owned())
}

#[cfg(test)]
mod tests;

//! Queries a running watcher. If there is none, or permission is denied, this fails after one round trip.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use tokio::time::{interval, sleep};

use super::connect::FailoverHandle;
use crate::decide::watcher_report::WatcherReport;
use crate::observe::view::ClusterView;

/// How long to wait if the subject has a subscriber that doesn't respond.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How often to resend an unanswered query. NATS delivers each one to a single watcher, whose host may have
/// just failed.
const REPEAT: Duration = Duration::from_millis(250);

/// Why no watcher responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoResponse {
    NoWatcher,
    NoPermission,
    /// The watcher is frozen or busy, or the subscriber is not a watcher.
    TimedOut,
}

/// Returns the open alerts and the meta groups of the watchers under this prefix.
pub(super) async fn watcher_report(link: &FailoverHandle, prefix: &str) -> Result<WatcherReport, NoResponse> {
    query_watcher(link, format!("{prefix}.alerts"), Bytes::new()).await
}

/// Like [`watcher_report`], but the groups have the names that they have in the command's `view`.
pub(crate) async fn report_for(
    link: &FailoverHandle,
    prefix: &str,
    view: &ClusterView,
) -> Result<WatcherReport, NoResponse> {
    Ok(watcher_report(link, prefix).await?.named_as_in(view))
}

/// Sends a request to the watchers, and returns the first reply that deserializes as `T`.
pub(in crate::shell) async fn query_watcher<T: DeserializeOwned>(
    link: &FailoverHandle,
    subject: String,
    body: Bytes,
) -> Result<T, NoResponse> {
    let (client, mut denials) = (&link.client, link.denials());
    let inbox = client.new_inbox();
    let requesting = async {
        let mut replies = client.subscribe(inbox.clone()).await.map_err(|_| NoResponse::TimedOut)?;
        let mut repeat = interval(REPEAT);
        loop {
            tokio::select! {
                biased;
                Some(reply) = replies.next() => match serde_json::from_slice(&reply.payload) {
                    Ok(response) => return Ok(response),
                    Err(_) if reply.status.is_some() => return Err(NoResponse::NoWatcher),
                    Err(error) => tracing::debug!(%error, subject, "invalid reply from a watcher"),
                },
                Ok(denied) = denials.recv() => if denied == subject || denied == inbox {
                    return Err(NoResponse::NoPermission);
                },
                _ = repeat.tick() => {
                    client.publish_with_reply(subject.clone(), inbox.clone(), body.clone()).await.ok();
                }
            }
        }
    };
    tokio::select! {
        biased;
        response = requesting => response,
        () = sleep(TIMEOUT) => Err(NoResponse::TimedOut),
    }
}

//! Queries a running watcher. If there is none, or permission is denied, this fails after one round trip.

use std::time::Duration;

use async_nats::{Message, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::SelectAll;
use serde::de::DeserializeOwned;
use tokio::time::{interval, sleep};

use super::connect::FailoverHandle;
use crate::decide::watcher_report::{NoResponse, WatcherReport};
use crate::observe::view::ClusterView;

/// How long to wait if the subject has a subscriber that doesn't respond.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How often to resend an unanswered query.
const REPEAT: Duration = Duration::from_millis(250);
/// How often to resend a query with a large reply. That reply needs several round trips on a new connection,
/// and replies to the copies would delay the next query.
const REPEAT_LARGE: Duration = Duration::from_millis(750);
/// How many copies of a query to send each time. NATS delivers each copy to one random watcher, and keeps
/// choosing those on a dead host until its routes time out. If two of three hosts are dead, all 19 copies miss
/// in one query of 2,000. The first repeat is small, because a distant watcher gets it too.
const COPIES: [usize; 4] = [1, 2, 8, 8];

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
    let decode = |reply: Message| {
        let decoded = serde_json::from_slice(&reply.payload);
        decoded.inspect_err(|error| tracing::debug!(%error, "invalid reply from a watcher")).ok()
    };
    WatcherQuery { subject, body, inbox: None, repeat: REPEAT, timeout: TIMEOUT }.send(link, decode).await
}

/// A request that any one watcher can answer.
pub(in crate::shell) struct WatcherQuery {
    subject: String,
    body: Bytes,
    /// The start of the reply subjects, or `None` for a new inbox. Each copy of the request appends its number,
    /// because `allow_responses` permits one reply to a subject, and the server logs a violation for the next.
    pub(super) inbox: Option<String>,
    repeat: Duration,
    timeout: Duration,
}

impl WatcherQuery {
    pub(in crate::shell) fn for_large_reply(subject: String, body: Bytes, timeout: Duration) -> Self {
        Self { subject, body, inbox: None, repeat: REPEAT_LARGE, timeout }
    }

    /// Returns the first reply that `decode` accepts.
    pub(in crate::shell) async fn send<T>(
        self,
        link: &FailoverHandle,
        mut decode: impl FnMut(Message) -> Option<T>,
    ) -> Result<T, NoResponse> {
        let Self { subject, body, inbox, repeat, timeout } = self;
        let (client, mut denials) = (&link.client, link.denials());
        let inbox = inbox.unwrap_or_else(|| client.new_inbox());
        let requesting = async {
            let mut replies = SelectAll::<Subscriber>::new();
            let (mut repeat, mut copies) = (interval(repeat), COPIES.into_iter());
            loop {
                tokio::select! {
                    biased;
                    Some(reply) = replies.next() => {
                        if reply.status.is_some() {
                            return Err(NoResponse::NoWatcher);
                        }
                        if let Some(response) = decode(reply) {
                            return Ok(response);
                        }
                    }
                    Ok(denied) = denials.recv() => if denied == subject || denied.starts_with(&inbox) {
                        return Err(NoResponse::NoPermission);
                    },
                    _ = repeat.tick() => for _ in 0..copies.next().unwrap_or(0) {
                        let inbox = format!("{inbox}{}", replies.len());
                        replies.push(client.subscribe(inbox.clone()).await.map_err(|_| NoResponse::TimedOut)?);
                        client.publish_with_reply(subject.clone(), inbox, body.clone()).await.ok();
                    },
                }
            }
        };
        tokio::select! {
            biased;
            response = requesting => response,
            () = sleep(timeout) => Err(NoResponse::TimedOut),
        }
    }
}

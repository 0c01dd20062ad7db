//! Detects which inbox prefix the user may subscribe to, if none is configured.
//!
//! A server doesn't acknowledge subscriptions, but it processes a connection in order. We therefore send a
//! request after subscribing. If any response to it (a reply, "no responders" or a denial) arrives before a
//! denial of the subscription, the subscription was accepted.

use futures_util::StreamExt;
use tokio::time::timeout;

use super::{Link, LinkEvent, RESPONSE_TIMEOUT};
use crate::doctor::rights::SHIPPED_INBOX;
use crate::doctor::user_info::USER_INFO;

/// Whether the server denies `_INBOX` but allows [`SHIPPED_INBOX`], the inbox prefix of our example
/// configurations. Returns `None` on a timeout.
pub(super) async fn needs_shipped(link: &mut Link) -> Option<bool> {
    let mut others = Vec::new();
    let needs_shipped = timeout(RESPONSE_TIMEOUT / 2, trial(link, &mut others)).await.ok().flatten();
    // Requeue the unrelated connection events that were consumed during the inbox test, in their original
    // order.
    others.extend(std::iter::from_fn(|| link.events.try_recv().ok()));
    for event in others {
        link.state.events.try_send(event).ok();
    }
    needs_shipped
}

async fn trial(link: &mut Link, others: &mut Vec<LinkEvent>) -> Option<bool> {
    let usual = link.client.new_inbox();
    let shipped = format!("{SHIPPED_INBOX}.{usual}");
    // Counts the requests sent for which no denial has arrived yet. They all use the same subject, so the
    // server denies either all of them or none.
    let mut requests = 0;
    for inbox in [&usual, &shipped] {
        let mut replies = link.client.subscribe(inbox.clone()).await.ok()?;
        link.client.publish_with_reply(USER_INFO, inbox.clone(), "".into()).await.ok()?;
        requests += 1;
        loop {
            let event = tokio::select! {
                _ = replies.next() => return Some(*inbox == shipped),
                event = link.events.recv() => event?,
            };
            let LinkEvent::PermissionDenied { subject, .. } = &event else {
                others.push(event);
                continue;
            };
            if subject == inbox {
                break;
            }
            requests -= 1;
            if requests == 0 {
                return Some(*inbox == shipped);
            }
        }
    }
    Some(false)
}

//! Finds out on which inbox a login may receive replies, if the user has named none.
//!
//! A server confirms no subscription. But it handles a connection in order, so a request behind the
//! subscription ends the wait: by a reply, by "no responders" or by its own refusal.

use futures_util::StreamExt;
use tokio::time::timeout;

use super::{Link, LinkEvent, RESPONSE_TIMEOUT};
use crate::tools::doctor::rights::SHIPPED_INBOX;
use crate::tools::doctor::user_info::USER_INFO;

/// Whether the server refuses the inbox of this new link, and accepts the shipped one. `None` if it has not
/// reacted in time.
pub(super) async fn needs_shipped(link: &mut Link) -> Option<bool> {
    let mut others = Vec::new();
    let needs_shipped = timeout(RESPONSE_TIMEOUT / 2, trial(link, &mut others)).await.ok().flatten();
    // The owner of the link gets all events but those of the trial, in their order.
    others.extend(std::iter::from_fn(|| link.events.try_recv().ok()));
    for event in others {
        link.sender.try_send(event).ok();
    }
    needs_shipped
}

async fn trial(link: &mut Link, others: &mut Vec<LinkEvent>) -> Option<bool> {
    let usual = link.client.new_inbox();
    let shipped = format!("{SHIPPED_INBOX}.{usual}");
    // The requests that the server has not refused yet. It may refuse all or none.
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

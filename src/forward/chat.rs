//! Omits chat messages that would give their readers no new information.
//!
//! This is decided when an event is about to be sent, not when it is queued. A duplicate is therefore omitted
//! only after the chat has accepted the original.

use super::accepted::AcceptedPosts;
use super::document::Content;
use super::message::Message;
use super::webhook::Delivery;
use crate::message::{CauseKind, Reason, State};

/// Whether a chat message can be omitted because it adds no information. `is_over` means that the incident's
/// resolution is already queued behind `delivery`.
pub(super) fn is_redundant(delivery: &Delivery, is_over: bool, accepted: &AcceptedPosts) -> bool {
    let Content::Event(event) = &*delivery.document.content else { return false };
    // If the incident has already resolved, omit the alert only for a planned stop or a suspected fault. Any
    // other alert may be the chat's only record of an outage or of lost messages.
    let is_stop = event.cause.kind == CauseKind::Stopping.to_string();
    if is_over && delivery.is_warning && (is_stop || event.state == Some(State::Suspected)) {
        return true;
    }
    let last = accepted.get(&delivery.lane).and_then(|last| last.document.as_ref());
    event.reason == Some(Reason::Diagnosed)
        && last
            .is_some_and(|last| Message::new(&delivery.document, false).repeats(&Message::new(last, false)))
}

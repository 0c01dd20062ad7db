//! Decides which notifications each receiver gets.
//!
//! The minority side of a partition raises an alert for every server that it cannot reach, which would page
//! several times for one outage. Those alerts refer to the incident of the lost quorum, so chats and pagers
//! get only that incident.

use super::accepted::AcceptedPosts;
use super::document::Content;
use super::identity::AlertIdentity;
use super::message::Message;
use super::notification::Notification;
use super::webhook::Delivery;
use crate::message::{CauseKind, Reason, State};

/// Who consumes a receiver's notifications, which determines how they are filtered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReceiverAudience {
    /// A plain webhook or Alertmanager, which does its own filtering.
    Program,
    /// Slack or a webhook with a template, where people read every message.
    Chat,
    /// PagerDuty, where every new alert wakes someone.
    Pager,
}

/// The properties of a notification that decide which receivers get it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Relevance {
    /// False if `--only-firing` filters the notification out.
    pub(super) is_wanted: bool,
    pub(super) is_part_of_lost_quorum: bool,
    /// Whether the notification opens, updates or resolves a page.
    pub(super) is_about_a_page: bool,
}

impl Relevance {
    /// `open` has the labels of the notification's incident, if that is open.
    pub(super) fn of(notification: &Notification, open: Option<&AlertIdentity>, only_firing: bool) -> Self {
        let (is_resolution, before) = (notification.state == State::Resolved, notification.before);
        // `--only-firing` forwards a resolution only if its alert has fired. That includes an alert that is
        // still open here because we missed its resolution, even if it has returned as suspected. An event
        // about caught-up replicas also implies that the alert fired.
        let has_fired = before == Some(State::Firing) || open.is_some() || notification.is_catch_up;
        let is_confirmed = notification.state == State::Firing || (is_resolution && has_fired);
        // Check whether the alert is only a symptom of a lost quorum. A resolution that is inferred from
        // heartbeats doesn't say, so look at the open alert too.
        let is_part = notification.identity.is_folded()
            || (is_resolution && open.is_some_and(AlertIdentity::is_folded));
        let is_second_resolution =
            is_resolution && (notification.is_catch_up || before == Some(State::Resolved));
        Self {
            is_wanted: is_confirmed || !only_firing,
            is_part_of_lost_quorum: is_part,
            is_about_a_page: notification.identity.is_critical() && !is_part && !is_second_resolution,
        }
    }
}

/// Whether a chat message can be omitted because it adds no information. `is_over` means that the incident's
/// resolution is already queued behind `delivery`.
///
/// This is decided when an event is about to be sent, not when it is queued. A duplicate is therefore omitted
/// only after the chat has accepted the original.
pub(super) fn is_redundant_in_chat(delivery: &Delivery, is_over: bool, accepted: &AcceptedPosts) -> bool {
    let Content::Event(event) = &*delivery.document.content else { return false };
    // If the incident has already resolved, omit the alert only for a planned stop or a suspected fault. Any
    // other alert may be the chat's only record of an outage or of lost messages.
    let is_stop = event.cause.kind == CauseKind::Stopping.to_string();
    if is_over && delivery.is_warning && (is_stop || event.state == Some(State::Suspected)) {
        return true;
    }
    let last = accepted.get(&delivery.queue_key).and_then(|last| last.document.as_ref());
    event.reason == Some(Reason::Diagnosed)
        && last
            .is_some_and(|last| Message::new(&delivery.document, false).repeats(&Message::new(last, false)))
}

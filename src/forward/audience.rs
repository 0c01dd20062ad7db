//! Decides which notifications each receiver gets.
//!
//! The minority side of a partition raises an alert for every server that it cannot reach, which would page
//! several times for one outage. Those alerts refer to the incident of the lost quorum, so chats and pagers
//! get only that incident.

use super::Forward;
use super::notification::Notification;
use super::pacing::Priority;
use super::receiver::{Receiver, ReceiverAudience, ReceiverBacklog};
use super::systems::evidence::AlertSubject;
use super::webhook::Delivery;
use crate::base::stamp::Stamp;
use crate::message::State;

/// The properties of a notification that decide which receivers get it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Relevance {
    /// False if `--only-firing` filters the notification out.
    pub(super) is_wanted: bool,
    pub(super) is_part_of_lost_quorum: bool,
    /// Whether the notification opens, updates or resolves a page.
    pub(super) is_about_a_page: bool,
}

impl Forward {
    /// Queues a notification for PagerDuty receivers only.
    pub(super) fn enqueue_at_pagers(&mut self, notification: &Notification, now: Stamp) {
        let pagers = self.receivers.iter_mut().filter(|it| it.audience == ReceiverAudience::Pager);
        pagers.for_each(|pager| pager.enqueue(notification, now));
    }
}

impl Receiver {
    /// Queues a notification if this receiver wants it. An alert that is open at the receiver always gets its
    /// resolution.
    pub(super) fn enqueue_if_wanted(
        &mut self,
        notification: &Notification,
        relevance: Relevance,
        now: Stamp,
    ) {
        let is_resolution = notification.state == State::Resolved;
        let open = self.open_summary(&self.queue_key(notification));
        let is_wanted = match self.audience {
            _ if self.wants_only_pages() => {
                relevance.is_about_a_page
                    && (is_resolution || notification.is_reminder || open != Some(notification.summary()))
            }
            ReceiverAudience::Chat => relevance.is_wanted && !relevance.is_part_of_lost_quorum,
            ReceiverAudience::Program | ReceiverAudience::Pager => relevance.is_wanted,
        };
        if is_wanted || (is_resolution && open.is_some()) {
            self.enqueue(notification, now);
        }
    }

    pub(super) fn wants_only_pages(&self) -> bool {
        self.only_critical || self.audience == ReceiverAudience::Pager
    }

    /// Whether this page is neither open at the receiver nor queued for it. Always false for Alertmanager.
    pub(super) fn is_missing(&self, page: &Notification) -> bool {
        self.backlog.queue().is_some() && self.open_summary(&self.queue_key(page)).is_none()
    }

    /// Returns the incidents that are open at the receiver and have no resolution queued.
    pub(super) fn open_incidents(&self) -> Vec<String> {
        self.accepted.incidents().filter(|lane| self.open_summary(lane).is_some()).cloned().collect()
    }

    /// Returns the summary that the receiver will show for an incident once the queue has drained; `None` if
    /// the incident won't be open then.
    fn open_summary(&self, lane: &str) -> Option<&str> {
        let waiting = self.backlog.queue()?.last(lane).map(|last| (last.is_end, &last.summary));
        let (is_resolution, summary) =
            waiting.or_else(|| self.accepted.get(lane).map(|it| (it.is_end, &it.summary)))?;
        (!is_resolution).then_some(summary)
    }

    /// Returns the key that identifies a notification's incident at the receiver. At PagerDuty, all lost
    /// quorums of a group share one key, so that any forwarder can resolve the page. A page that release
    /// 0.4.0 opened under its incident ID keeps that key.
    fn queue_key(&self, notification: &Notification) -> String {
        let is_shared = self.audience == ReceiverAudience::Pager
            && notification.identity.is_quorum()
            && notification.state != State::Resolved
            && self.open_summary(&notification.incident).is_none();
        if is_shared { notification.identity.quorum_key() } else { notification.incident.clone() }
    }

    /// Queues the resolution of a page that another forwarder may have opened, if this receiver is PagerDuty.
    pub(super) fn enqueue_precaution(&mut self, resolution: &Notification, now: Stamp) {
        if self.audience != ReceiverAudience::Pager {
            return;
        }
        if self.open_summary(&resolution.incident).is_some() {
            self.enqueue(resolution, now);
        } else if self.backlog.queue().is_some_and(|queue| queue.last(&resolution.incident).is_none()) {
            self.enqueue_as(Priority::Precaution, resolution, now);
        }
    }

    pub(super) fn enqueue(&mut self, notification: &Notification, now: Stamp) {
        let lane = self.queue_key(notification);
        let has_page = match self.backlog.queue().and_then(|queue| queue.last(&lane)) {
            Some(waiting) => !waiting.is_end && waiting.priority == Priority::FollowUp,
            None => self.open_summary(&lane).is_some(),
        };
        let is_paced =
            self.audience == ReceiverAudience::Pager && (has_page || notification.state == State::Resolved);
        self.enqueue_as(if is_paced { Priority::FollowUp } else { Priority::Immediate }, notification, now);
    }

    fn enqueue_as(&mut self, priority: Priority, notification: &Notification, now: Stamp) {
        let (lane, wants_only_pages) = (self.queue_key(notification), self.wants_only_pages());
        let is_resolution = notification.state == State::Resolved;
        let keeps_pages = wants_only_pages || self.audience == ReceiverAudience::Program;
        let ReceiverBacklog::Events(queue) = &mut self.backlog else { return };
        let delivery = Delivery {
            id: notification.id.clone(),
            is_end: is_resolution,
            ends_page_about: (is_resolution && keeps_pages).then(|| AlertSubject::of(&notification.identity)),
            is_warning: !notification.identity.is_critical(),
            document: notification.document_with_incident(&lane),
            summary: notification.summary().to_owned(),
            seq: notification.seq,
            written_ns: notification.written_ns,
            has_own_key: notification.has_own_key,
            writer: notification.writer.clone(),
            has_gap: notification.has_gap,
            priority,
            lane,
        };
        // Replace the incident's queued events in two cases. PagerDuty only needs the latest event. And at
        // any receiver that gets only pages, a queued resolution would close the page of an alert that has
        // fired again.
        let supersedes_resolution =
            !is_resolution && queue.last(&delivery.lane).is_some_and(|last| last.is_end);
        if self.audience == ReceiverAudience::Pager || (wants_only_pages && supersedes_resolution) {
            queue.replace(delivery, now);
        } else {
            queue.push(delivery, now);
        }
    }
}

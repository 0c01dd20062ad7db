//! Which notices each receiver gets.
//!
//! A side without a quorum has an alert about every server that it cannot reach. Those name the incident of the lost
//! quorum, and people get only that one.

use super::Forward;
use super::notice::Notice;
use super::pacing::Priority;
use super::receiver::{Receiver, ReceiverAudience, ReceiverBacklog};
use super::systems::evidence::AlertSubject;
use super::webhook::Delivery;
use crate::base::stamp::Stamp;
use crate::decide::alert::State;

/// What a notice means, as far as that decides who gets it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Relevance {
    /// False if `--only-firing` leaves it out.
    pub(super) is_wanted: bool,
    pub(super) is_part_of_lost_quorum: bool,
    /// Whether it opens, changes or ends a page.
    pub(super) is_about_a_page: bool,
}

impl Forward {
    /// Lets a notice wait for PagerDuty alone.
    pub(super) fn enqueue_at_pagers(&mut self, notice: &Notice, now: Stamp) {
        let pagers = self.receivers.iter_mut().filter(|it| it.audience == ReceiverAudience::Pager);
        pagers.for_each(|pager| pager.enqueue(notice, now));
    }
}

impl Receiver {
    /// Lets a notice wait for this receiver, if it wants it. It always gets the end of what it saw begin.
    pub(super) fn enqueue_if_wanted(&mut self, notice: &Notice, relevance: Relevance, now: Stamp) {
        let is_end = notice.state == State::Resolved;
        let open = self.open_summary(&self.lane_of(notice));
        let is_wanted = match self.audience {
            _ if self.wants_only_pages() => {
                relevance.is_about_a_page && (is_end || notice.is_reminder || open != Some(notice.summary()))
            }
            ReceiverAudience::Chat => relevance.is_wanted && !relevance.is_part_of_lost_quorum,
            ReceiverAudience::Program | ReceiverAudience::Pager => relevance.is_wanted,
        };
        if is_wanted || (is_end && open.is_some()) {
            self.enqueue(notice, now);
        }
    }

    pub(super) fn wants_only_pages(&self) -> bool {
        self.only_critical || self.audience == ReceiverAudience::Pager
    }

    /// Whether it has neither got the beginning of this incident, nor waits for it.
    pub(super) fn lacks(&self, page: &Notice) -> bool {
        self.backlog.queue().is_some() && self.open_summary(&self.lane_of(page)).is_none()
    }

    /// Returns the incidents that are open at the receiver, and whose end does not wait.
    pub(super) fn open_incidents(&self) -> Vec<String> {
        self.accepted.incidents().filter(|lane| self.open_summary(lane).is_some()).cloned().collect()
    }

    /// Returns what the receiver shows of an incident once all posts have arrived; `None` if it is not open then.
    fn open_summary(&self, lane: &str) -> Option<&str> {
        let waiting = self.backlog.queue()?.last(lane).map(|last| (last.is_end, &last.summary));
        let (is_end, summary) =
            waiting.or_else(|| self.accepted.get(lane).map(|it| (it.is_end, &it.summary)))?;
        (!is_end).then_some(summary)
    }

    /// Returns under which name the receiver knows the incident of a notice. At PagerDuty, all lost quorums of a
    /// group have one name, so that any forwarder can end the page. Release 0.4.0 opened it under the incident.
    fn lane_of(&self, notice: &Notice) -> String {
        let is_shared = self.audience == ReceiverAudience::Pager
            && notice.identity.is_quorum()
            && notice.state != State::Resolved
            && self.open_summary(&notice.incident).is_none();
        if is_shared { notice.identity.quorum_key() } else { notice.incident.clone() }
    }

    /// Lets the end of a page that another forwarder may have opened wait for this receiver, if it is PagerDuty.
    pub(super) fn enqueue_precaution(&mut self, end: &Notice, now: Stamp) {
        if self.audience != ReceiverAudience::Pager {
            return;
        }
        if self.open_summary(&end.incident).is_some() {
            self.enqueue(end, now);
        } else if self.backlog.queue().is_some_and(|queue| queue.last(&end.incident).is_none()) {
            self.enqueue_as(Priority::Precaution, end, now);
        }
    }

    pub(super) fn enqueue(&mut self, notice: &Notice, now: Stamp) {
        let lane = self.lane_of(notice);
        let has_page = match self.backlog.queue().and_then(|queue| queue.last(&lane)) {
            Some(waiting) => !waiting.is_end && waiting.priority == Priority::FollowUp,
            None => self.open_summary(&lane).is_some(),
        };
        let is_paced =
            self.audience == ReceiverAudience::Pager && (has_page || notice.state == State::Resolved);
        self.enqueue_as(if is_paced { Priority::FollowUp } else { Priority::Immediate }, notice, now);
    }

    fn enqueue_as(&mut self, priority: Priority, notice: &Notice, now: Stamp) {
        let (lane, wants_only_pages) = (self.lane_of(notice), self.wants_only_pages());
        let is_end = notice.state == State::Resolved;
        let keeps_pages = wants_only_pages || self.audience == ReceiverAudience::Program;
        let ReceiverBacklog::Events(queue) = &mut self.backlog else { return };
        let delivery = Delivery {
            id: notice.id.clone(),
            is_end,
            ends_page_about: (is_end && keeps_pages).then(|| AlertSubject::of(&notice.identity)),
            is_warning: !notice.identity.is_critical(),
            body: notice.body_under(&lane),
            summary: notice.summary().to_owned(),
            seq: notice.seq,
            written_ns: notice.written_ns,
            has_own_key: notice.has_own_key,
            writer: notice.writer.clone(),
            has_gap: notice.has_gap,
            priority,
            lane,
        };
        // PagerDuty shows only the last state. At any pager, an end before a new beginning would close the page.
        let outdates_an_end = !is_end && queue.last(&delivery.lane).is_some_and(|last| last.is_end);
        if self.audience == ReceiverAudience::Pager || (wants_only_pages && outdates_an_end) {
            queue.replace(delivery, now);
        } else {
            queue.push(delivery, now);
        }
    }
}

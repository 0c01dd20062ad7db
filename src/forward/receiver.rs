//! The delivery state of a single receiver: its backlog, its retries and the handling of its responses.

use super::accepted::AcceptedPosts;
use super::alertmanager::{AlertmanagerAlerts, PostedStates};
use super::audience::{ReceiverAudience, Relevance, is_redundant_in_chat};
use super::notification::Notification;
use super::pacing::Priority;
use super::response::{HttpResponse, Meaning};
use super::systems::Systems;
use super::systems::evidence::AlertSubject;
use super::webhook::{Delivery, WebhookQueue};
use super::{Post, ReceiverKind};
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::message::State;
use crate::present::runbook::RunbookUrl;

/// What has yet to be delivered to a receiver.
#[derive(Clone, Debug)]
pub(super) enum ReceiverBacklog {
    /// Alertmanager gets the current state of each alert.
    States(PostedStates),
    /// All other receivers get events, in order within each incident.
    Events(WebhookQueue),
}

impl ReceiverBacklog {
    pub(super) fn queue(&self) -> Option<&WebhookQueue> {
        match self {
            Self::States(_) => None,
            Self::Events(queue) => Some(queue),
        }
    }

    pub(super) fn states_mut(&mut self) -> Option<&mut PostedStates> {
        match self {
            Self::States(posted) => Some(posted),
            Self::Events(_) => None,
        }
    }
}

/// Returns the delivery state of each receiver that is an Alertmanager.
pub(super) fn alertmanagers(receivers: &[Receiver]) -> impl Iterator<Item = &PostedStates> {
    receivers.iter().filter_map(|receiver| match &receiver.backlog {
        ReceiverBacklog::States(posted) => Some(posted),
        ReceiverBacklog::Events(_) => None,
    })
}

#[derive(Clone, Debug)]
pub(crate) struct Receiver {
    /// The name for log lines.
    pub(super) name: String,
    /// A hash of the receiver's full URL and routing key, which identifies its saved queue after a restart;
    /// empty if unknown.
    pub(crate) fingerprint: String,
    pub(crate) audience: ReceiverAudience,
    /// Whether `--only-critical` is set, so that the receiver gets only pages and their resolutions. Alertmanager
    /// is unaffected, because it routes by severity itself.
    pub(crate) only_critical: bool,
    /// The value of `--runbook-url`. A link is added only when a body is rendered, so it is never saved, and affects
    /// neither what is sent nor when.
    pub(crate) runbook_url: Option<RunbookUrl>,
    /// Whether the in-flight post is outdated: an alert that has since resolved, or a resolution whose alert
    /// has fired again.
    pub(super) is_already_over: bool,
    /// The last accepted post of each incident. Empty for Alertmanager, where `backlog` tracks this.
    pub(super) accepted: AcceptedPosts,
    pub(super) backlog: ReceiverBacklog,
    pub(super) in_flight: bool,
    failures: u32,
    retry_at: Option<Stamp>,
    /// The last reason for a failure that was logged.
    logged_failure: Option<String>,
    /// How many dropped events were logged.
    logged_dropped: u64,
}

impl Receiver {
    pub(crate) fn new(kind: ReceiverKind, name: String) -> Self {
        Self {
            name,
            fingerprint: String::new(),
            backlog: match kind {
                ReceiverKind::Alertmanager => ReceiverBacklog::States(PostedStates::default()),
                ReceiverKind::Webhook => ReceiverBacklog::Events(WebhookQueue::default()),
            },
            audience: ReceiverAudience::Program,
            only_critical: false,
            runbook_url: None,
            is_already_over: false,
            accepted: AcceptedPosts::default(),
            in_flight: false,
            failures: 0,
            retry_at: None,
            logged_failure: None,
            logged_dropped: 0,
        }
    }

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
        self.accepted
            .incidents()
            .filter(|queue_key| self.open_summary(queue_key).is_some())
            .cloned()
            .collect()
    }

    /// Returns the summary that the receiver will show for an incident once the queue has drained; `None` if
    /// the incident won't be open then.
    fn open_summary(&self, queue_key: &str) -> Option<&str> {
        let waiting = self.backlog.queue()?.last(queue_key).map(|last| (last.is_resolution, &last.summary));
        let (is_resolution, summary) =
            waiting.or_else(|| self.accepted.get(queue_key).map(|it| (it.is_resolution, &it.summary)))?;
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
        let queue_key = self.queue_key(notification);
        let has_page = match self.backlog.queue().and_then(|queue| queue.last(&queue_key)) {
            Some(waiting) => !waiting.is_resolution && waiting.priority == Priority::FollowUp,
            None => self.open_summary(&queue_key).is_some(),
        };
        let is_paced =
            self.audience == ReceiverAudience::Pager && (has_page || notification.state == State::Resolved);
        self.enqueue_as(if is_paced { Priority::FollowUp } else { Priority::Immediate }, notification, now);
    }

    fn enqueue_as(&mut self, priority: Priority, notification: &Notification, now: Stamp) {
        let (queue_key, wants_only_pages) = (self.queue_key(notification), self.wants_only_pages());
        let is_resolution = notification.state == State::Resolved;
        let keeps_pages = wants_only_pages || self.audience == ReceiverAudience::Program;
        let ReceiverBacklog::Events(queue) = &mut self.backlog else { return };
        let delivery = Delivery {
            id: notification.id.clone(),
            is_resolution,
            ends_page_about: (is_resolution && keeps_pages).then(|| AlertSubject::of(&notification.identity)),
            is_warning: !notification.identity.is_critical(),
            document: notification.document_with_incident(&queue_key),
            summary: notification.summary().to_owned(),
            seq: notification.seq,
            written_ns: notification.written_ns,
            has_own_key: notification.has_own_key,
            writer: notification.writer.clone(),
            has_gap: notification.has_gap,
            priority,
            queue_key,
        };
        // Replace the incident's queued events in two cases. PagerDuty only needs the latest event. And at
        // any receiver that gets only pages, a queued resolution would close the page of an alert that has
        // fired again.
        let supersedes_resolution =
            !is_resolution && queue.last(&delivery.queue_key).is_some_and(|last| last.is_resolution);
        if self.audience == ReceiverAudience::Pager || (wants_only_pages && supersedes_resolution) {
            queue.replace(delivery, now);
        } else {
            queue.push(delivery, now);
        }
    }

    /// When the next post can be sent; `None` while one is in flight.
    pub(super) fn next_at(
        &self,
        alerts: &AlertmanagerAlerts,
        systems: &Systems,
        now: Stamp,
    ) -> Option<Stamp> {
        let due = match &self.backlog {
            _ if self.in_flight => None,
            ReceiverBacklog::States(posted) => posted.next_at(alerts, systems, now),
            ReceiverBacklog::Events(queue) => queue.next_at(systems, now),
        };
        self.retry_at.into_iter().chain([due?]).max_by_key(|at| at.steady_ns())
    }

    pub(super) fn is_idle(&self, alerts: &AlertmanagerAlerts, systems: &Systems, now: Stamp) -> bool {
        match &self.backlog {
            _ if self.in_flight => false,
            ReceiverBacklog::States(posted) => {
                posted.next_at(alerts, systems, now).is_none_or(|at| !now.has_reached(at))
            }
            ReceiverBacklog::Events(queue) => queue.is_idle(),
        }
    }

    /// Returns the next post, if one is due, and marks it as in flight. `receiver` is this receiver's index.
    pub(super) fn poll_post(
        &mut self,
        receiver: usize,
        alerts: &AlertmanagerAlerts,
        systems: &Systems,
        now: Stamp,
    ) -> Option<Post> {
        if let ReceiverBacklog::States(posted) = &mut self.backlog {
            posted.start_waits(alerts, systems, now);
        }
        if self.in_flight || self.retry_at.is_some_and(|until| !now.has_reached(until)) {
            return None;
        }
        let post = match &mut self.backlog {
            ReceiverBacklog::States(posted) => {
                let body = posted.next(alerts, systems, self.runbook_url.as_ref(), now);
                body.map(|body| Post { receiver, body: body.into(), ..Post::default() })
            }
            ReceiverBacklog::Events(queue) => {
                let mut next = queue.next(systems, now);
                while self.audience == ReceiverAudience::Chat
                    && next
                        .as_ref()
                        .is_some_and(|next| is_redundant_in_chat(next, queue.is_over(), &self.accepted))
                {
                    queue.skip(now);
                    next = queue.next(systems, now);
                }
                let post = next.map(|Delivery { id, document, .. }| Post {
                    receiver,
                    key: Some(id),
                    body: document.json.clone(),
                    document: Some(document),
                    runbook_url: self.runbook_url.clone(),
                });
                // If an alert has fired again, mark its queued resolution as outdated only for a plain
                // webhook. A chat can show the resolution as usual, because it has no page that could be
                // closed by mistake.
                self.is_already_over = queue.is_over()
                    || (self.audience == ReceiverAudience::Program && queue.has_fired_again());
                post
            }
        };
        self.in_flight = post.is_some();
        post
    }

    /// Handles the response to the in-flight post, and schedules a retry if it failed.
    pub(super) fn handle_response(&mut self, answer: &HttpResponse, now: Stamp) -> Vec<Line> {
        self.in_flight = false;
        let meaning = answer.meaning();
        let (mut delivered, mut rejected) = (None, None);
        let is_repeated = |delivery: &Delivery| {
            if self.is_already_over {
                self.accepted.record_already_over(delivery);
                return false;
            }
            // Only a plain webhook deduplicates by idempotency key, so no other receiver needs the event
            // repeated with a unique key.
            let is_repeated =
                self.audience == ReceiverAudience::Program && self.accepted.needs_own_key(delivery);
            delivered = self.accepted.delivered(delivery);
            self.accepted.record(delivery, now);
            is_repeated
        };
        let mut lines = Vec::new();
        match (&mut self.backlog, meaning) {
            (ReceiverBacklog::States(posted), Meaning::Taken) => {
                lines.extend(posted.record_accepted(now).iter().map(|post| post.log_line(&self.name)));
            }
            (ReceiverBacklog::States(posted), Meaning::Later(_) | Meaning::Misdirected) => {
                posted.record_failure()
            }
            (ReceiverBacklog::Events(queue), Meaning::Taken) => queue.record_accepted(is_repeated, now),
            (ReceiverBacklog::Events(queue), Meaning::Later(_) | Meaning::Misdirected) => {
                queue.record_failure()
            }
            (ReceiverBacklog::States(posted), Meaning::Refused) => rejected = posted.record_rejection(now),
            (ReceiverBacklog::Events(queue), Meaning::Refused) => rejected = queue.record_rejection(now),
        }
        if let Some(rejected) = rejected {
            let (why, hint) = answer.in_words();
            lines.push(Line::error(format!("{} rejected {rejected}: {why}", self.name)).hint(hint));
        }
        lines.extend(delivered.map(|post| post.log_line(&self.name)));
        (self.failures, self.retry_at) = match meaning {
            Meaning::Taken | Meaning::Refused => (0, None),
            Meaning::Later(_) | Meaning::Misdirected => {
                let failures = self.failures.saturating_add(1);
                (failures, Some(now.plus(answer.retry_after(failures))))
            }
        };
        lines.extend(self.log_changes(answer, meaning));
        lines
    }

    /// Returns log lines when the receiver starts failing, fails for a new reason or recovers, and when
    /// events were dropped.
    fn log_changes(&mut self, answer: &HttpResponse, meaning: Meaning) -> Vec<Line> {
        let name = &self.name;
        let mut lines = Vec::new();
        match meaning {
            Meaning::Refused => {}
            Meaning::Taken => {
                if self.logged_failure.take().is_some() {
                    lines.push(Line::warn(format!("{name} is accepting alerts again")));
                }
            }
            Meaning::Later(_) | Meaning::Misdirected => {
                let (why, hint) = answer.in_words();
                if self.logged_failure.as_deref() != Some(why.as_str()) {
                    let text = format!("{name} is not accepting alerts, so they are queued: {why}");
                    lines.push(Line::error(text).hint(hint));
                    self.logged_failure = Some(why);
                }
            }
        }
        if let ReceiverBacklog::Events(queue) = &self.backlog
            && queue.dropped > self.logged_dropped
        {
            self.logged_dropped = queue.dropped;
            let text = format!("{name}: {} events were dropped, because the queue was full", queue.dropped);
            lines
                .push(Line::error(text).hint("fix the receiver, or use --prefix to listen to fewer systems"));
        }
        lines
    }
}

//! The delivery state of a single receiver: its backlog, its retries and the handling of its responses.

use std::collections::BTreeMap;

use super::accepted::AcceptedPosts;
use super::alertmanager::PostedStates;
use super::answer::{Answer, Meaning};
use super::identity::AlertIdentity;
use super::systems::Systems;
use super::webhook::{Delivery, RejectionOutcome, WebhookQueue};
use super::{AlertmanagerAlert, Post, ReceiverKind, chat};
use crate::base::name::printable;
use crate::base::stamp::Stamp;
use crate::watcher::daemon::Line;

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
}

#[derive(Clone, Debug)]
pub(super) struct Receiver {
    pub(super) name: String,
    /// A hash of the receiver's full URL and routing key, which identifies its saved queue after a restart;
    /// empty if unknown.
    pub(super) fingerprint: String,
    pub(super) audience: ReceiverAudience,
    /// Whether `--only-critical` is set, so that the receiver gets only pages and their resolutions.
    pub(super) only_critical: bool,
    /// Whether the in-flight post is outdated: an alert that has since resolved, or a resolution whose alert
    /// has fired again.
    pub(super) is_already_over: bool,
    /// The last accepted post of each incident. Empty for Alertmanager, where `backlog` tracks this.
    pub(super) accepted: AcceptedPosts,
    pub(super) backlog: ReceiverBacklog,
    pub(super) in_flight: bool,
    pub(super) failures: u32,
    pub(super) retry_at: Option<Stamp>,
    /// The last reason for a failure that was logged.
    pub(super) logged_failure: Option<String>,
    /// How many dropped events were logged.
    pub(super) logged_dropped: u64,
}

impl Receiver {
    pub(super) fn new(kind: ReceiverKind, name: String) -> Self {
        Self {
            name,
            fingerprint: String::new(),
            backlog: match kind {
                ReceiverKind::Alertmanager => ReceiverBacklog::States(PostedStates::default()),
                ReceiverKind::Webhook => ReceiverBacklog::Events(WebhookQueue::default()),
            },
            audience: ReceiverAudience::Program,
            only_critical: false,
            is_already_over: false,
            accepted: AcceptedPosts::default(),
            in_flight: false,
            failures: 0,
            retry_at: None,
            logged_failure: None,
            logged_dropped: 0,
        }
    }

    /// When the next post is due, ignoring the backoff in `retry_at`.
    pub(super) fn next_at(
        &self,
        alerts: &BTreeMap<AlertIdentity, AlertmanagerAlert>,
        systems: &Systems,
        now: Stamp,
    ) -> Option<Stamp> {
        match &self.backlog {
            ReceiverBacklog::States(posted) => posted.next_at(alerts, systems, now),
            ReceiverBacklog::Events(queue) => queue.next_at(systems, now),
        }
    }

    /// Returns the next post, if one is due, and marks it as in flight. `receiver` is this receiver's index.
    pub(super) fn poll_post(
        &mut self,
        receiver: usize,
        alerts: &BTreeMap<AlertIdentity, AlertmanagerAlert>,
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
            ReceiverBacklog::States(posted) => posted.next(alerts, systems, now).map(|body| Post {
                receiver,
                key: None,
                body: body.into(),
                document: None,
            }),
            ReceiverBacklog::Events(queue) => {
                let mut next = queue.next(systems, now);
                while self.audience == ReceiverAudience::Chat
                    && next
                        .as_ref()
                        .is_some_and(|next| chat::is_redundant(next, queue.is_over(), &self.accepted))
                {
                    queue.skip(now);
                    next = queue.next(systems, now);
                }
                let post = next.map(|Delivery { id, document, .. }| Post {
                    receiver,
                    key: Some(id),
                    body: document.json.clone(),
                    document: Some(document),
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
    pub(super) fn handle_response(&mut self, answer: &Answer, now: Stamp) -> Vec<Line> {
        let meaning = answer.meaning();
        let mut delivered = None;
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
                posted.record_outcome(true, now);
                lines.extend(posted.take_delivered().iter().map(|post| post.log_line(&self.name)));
            }
            (ReceiverBacklog::States(posted), Meaning::Later(_) | Meaning::Misdirected) => {
                posted.record_outcome(false, now)
            }
            (ReceiverBacklog::Events(queue), Meaning::Taken) => queue.record_accepted(is_repeated, now),
            (ReceiverBacklog::Events(queue), Meaning::Later(_) | Meaning::Misdirected) => {
                queue.record_failure()
            }
            (ReceiverBacklog::States(posted), Meaning::Refused) => {
                lines.extend(
                    posted.record_rejection(now).map(|identity| self.rejected_alert_line(&identity, answer)),
                );
            }
            (ReceiverBacklog::Events(queue), Meaning::Refused) => {
                let rejection = queue.record_rejection(now);
                lines.extend(rejection.and_then(|rejection| self.rejected_event_line(&rejection, answer)));
            }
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

    fn rejected_alert_line(&self, identity: &AlertIdentity, answer: &Answer) -> Line {
        let [check, peer] = [identity.check.code(), identity.peer.as_deref()].map(Option::unwrap_or_default);
        let about = format!("{check} {peer}");
        let (why, hint) = answer.in_words();
        let text = format!("{} rejected alert {} (will retry): {why}", self.name, about.trim_end());
        Line::error(text).hint(hint)
    }

    /// Returns a log line when an event is first rejected, and when it is skipped in favour of a newer event.
    fn rejected_event_line(&self, rejection: &RejectionOutcome, answer: &Answer) -> Option<Line> {
        let RejectionOutcome { id, again, replaced } = rejection;
        let (why, hint) = answer.in_words();
        let (name, id) = (&self.name, printable(id));
        let text = match (again, replaced) {
            (_, true) => format!(
                "{name} rejected event {id} (skipping to the incident's next event): \
                 {why}"
            ),
            (false, false) => {
                format!("{name} rejected event {id} (will retry): {why}")
            }
            (true, false) => return None,
        };
        Some(Line::error(text).hint(hint))
    }

    /// Returns log lines when the receiver starts failing, fails for a new reason or recovers, and when
    /// events were dropped.
    fn log_changes(&mut self, answer: &Answer, meaning: Meaning) -> Vec<Line> {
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

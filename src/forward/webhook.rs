//! The delivery queue of a webhook: events are delivered at least once, and in order within each incident.
//!
//! With a single queue, one event that the receiver keeps rejecting would block every later page, so each
//! incident has its own queue. If a newer event is waiting behind a
//! rejected one, the rejected event is retried once and then skipped. A queue that grows too long keeps only
//! its newest event and its newest page.
//!
//! Critical alerts that are still firing have the highest priority, followed by other critical events. When
//! the queues are full, warnings are dropped before critical events, and every dropped event is counted. If
//! an event's resolution is already queued, the event is marked as "already over" when it is posted.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::document::Document;
use super::pacing::{Pacer, Priority};
use super::response::{REJECTED_WARNING_RETRY, RETRY_MAX};
use super::systems::Systems;
use super::systems::evidence::AlertSubject;
use crate::base::stamp::Stamp;
use crate::base::text::printable;

/// The maximum number of events in the queue of one incident.
pub(crate) const QUEUE_LENGTH_MAX: usize = 16;
/// The maximum number of incidents with queued events, per receiver.
pub(crate) const QUEUES_MAX: usize = 1_000;
/// The maximum total size of the queued events per receiver, in bytes.
pub(crate) const BYTES_MAX: usize = 16 << 20;
/// The retry delay for a rejected event if a newer event is queued behind it.
const SUPERSEDED_RETRY: Duration = Duration::from_secs(1);

/// An event to deliver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Delivery {
    /// The idempotency key, which is the same for every retry.
    pub(super) id: String,
    /// The key of the incident's queue, which is normally the incident ID.
    #[serde(rename = "lane")]
    pub(super) queue_key: String,
    #[serde(rename = "is_end")]
    pub(super) is_resolution: bool,
    /// Whether the severity is below critical.
    #[serde(default)]
    pub(super) is_warning: bool,
    #[serde(rename = "body")]
    pub(super) document: Document,
    /// The event's sequence number within its incident; 0 if there is none.
    #[serde(default)]
    pub(super) seq: u64,
    #[serde(default)]
    pub(super) summary: String,
    /// The earliest time at which another forwarder may have posted this event, in nanoseconds since 1970. It
    /// is used to detect that our posts and theirs may have arrived out of order.
    #[serde(default)]
    pub(super) written_ns: i64,
    /// Whether `id` was made unique, so that the receiver can't drop the post as a duplicate.
    #[serde(default)]
    pub(super) has_own_key: bool,
    /// The instance ID of the watcher that published the event; empty if the forwarder created it.
    #[serde(default)]
    pub(super) writer: String,
    /// Whether earlier events of its incident may have been missed.
    #[serde(default)]
    pub(super) has_gap: bool,
    /// Set if this is a resolution that may close a page. It identifies the alert, so that the resolution can
    /// be checked against heartbeats before it is sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ends_page_about: Option<AlertSubject>,
    #[serde(default)]
    pub(super) priority: Priority,
}

impl Delivery {
    pub(super) fn is_critical_alert(&self) -> bool {
        !self.is_warning && !self.is_resolution
    }
}

#[derive(Clone, Debug, Default)]
struct IncidentQueue {
    waiting: VecDeque<Delivery>,
    /// This queue's turn in the round robin between incidents. Lower numbers go first.
    order: u64,
    /// How many times the receiver has rejected the event at the front.
    rejections: u32,
    /// The earliest time to post the front event. Set if the event was rejected, or was restored from the
    /// state file.
    delayed_until: Option<Stamp>,
    /// Whether the front event was superseded while it was in flight, and so must not be retried.
    is_replaced: bool,
    /// The time at which an undelivered critical alert started waiting. If a newer event replaces the alert,
    /// this time is kept until the receiver accepts the newer event.
    critical_since: Option<Stamp>,
}

impl IncidentQueue {
    fn priority(&self) -> Priority {
        self.waiting.back().map(|last| last.priority).unwrap_or_default()
    }

    fn ready_at(&self, pacer: Pacer, now: Stamp) -> Stamp {
        pacer.ready_at(self.priority(), now).max(self.delayed_until.unwrap_or(now))
    }

    /// Returns the sort key for choosing the next queue. Rate-limited events take turns, so that re-triggers
    /// of many pages can't starve a resolution.
    fn rank(&self) -> (Priority, bool, bool, u64) {
        match self.priority() {
            Priority::Immediate => {
                (Priority::Immediate, !self.leaves_a_page_open(), !self.is_critical(), self.order)
            }
            paced @ (Priority::FollowUp | Priority::Precaution) => (paced, false, false, self.order),
        }
    }

    fn is_critical(&self) -> bool {
        self.waiting.iter().any(|delivery| !delivery.is_warning)
    }

    fn leaves_a_page_open(&self) -> bool {
        self.waiting.back().is_some_and(Delivery::is_critical_alert)
    }

    /// Updates the time since which a critical alert has been waiting in this queue. Call this when the
    /// receiver has accepted the front event, before the event is removed.
    fn update_wait_after_delivery(&mut self, now: Stamp) {
        if !self.waiting.iter().skip(1).any(Delivery::is_critical_alert) {
            self.critical_since = None;
        } else if self.waiting.front().is_some_and(Delivery::is_critical_alert) {
            self.critical_since = Some(now);
        }
    }

    /// Whether the newest queued event is a resolution that heartbeats don't confirm yet. The incident's
    /// earlier events wait too, because on their own they would report a fault that has ended.
    fn waits_for_evidence(&self, systems: &Systems, now: Stamp) -> bool {
        let subject = self.waiting.back().and_then(|last| last.ends_page_about.as_ref());
        subject.is_some_and(|subject| !systems.allows_resolution(subject, now))
    }
}

/// The queued events of one webhook, grouped by incident.
#[derive(Clone, Debug, Default)]
pub(super) struct WebhookQueue {
    queues: BTreeMap<String, IncidentQueue>,
    /// The key of the queue whose front event is being sent.
    in_flight: Option<String>,
    number: u64,
    pacer: Pacer,
    bytes: usize,
    /// Whether the last post was not accepted.
    is_failing: bool,
    /// How many events were dropped because there were too many incidents.
    pub(super) dropped: u64,
}

impl WebhookQueue {
    pub(super) fn push(&mut self, delivery: Delivery, now: Stamp) {
        self.number += 1;
        self.bytes += delivery.document.json.len();
        let name = delivery.queue_key.clone();
        let queue = self.queues.entry(name.clone()).or_default();
        if queue.waiting.is_empty() {
            queue.order = self.number;
        }
        if delivery.is_critical_alert() {
            queue.critical_since.get_or_insert(now);
        }
        queue.waiting.push_back(delivery);
        if queue.delayed_until.is_some() {
            queue.delayed_until = Some(now);
        }
        if queue.waiting.len() > QUEUE_LENGTH_MAX {
            self.drop_outdated(&name);
        }
        if self.queues.len() > QUEUES_MAX {
            self.make_room();
        }
        while self.bytes > BYTES_MAX && self.shrink() {}
    }

    /// Queues an event and discards the earlier events of its incident, except one that is in flight.
    pub(super) fn replace(&mut self, delivery: Delivery, now: Stamp) {
        let sent = usize::from(self.is_in_flight(&delivery.queue_key));
        if let Some(queue) = self.queues.get_mut(&delivery.queue_key) {
            self.bytes -=
                queue.waiting.drain(sent..).map(|delivery| delivery.document.json.len()).sum::<usize>();
            (queue.rejections, queue.is_replaced) = (0, sent > 0);
        }
        self.push(delivery, now);
    }

    /// Returns the newest waiting event of an incident.
    pub(super) fn last(&self, queue_key: &str) -> Option<&Delivery> {
        self.queues.get(queue_key)?.waiting.back()
    }

    fn is_in_flight(&self, queue_key: &str) -> bool {
        self.in_flight.as_deref() == Some(queue_key)
    }

    /// Returns the indices of the events that can be dropped from an incident's queue: all except the newest
    /// event, the newest page and an event in flight.
    fn outdated(&self, name: &str) -> Vec<usize> {
        let Some(IncidentQueue { waiting, .. }) = self.queues.get(name) else { return Vec::new() };
        let page = waiting.iter().rposition(Delivery::is_critical_alert);
        let older = usize::from(self.is_in_flight(name))..waiting.len().saturating_sub(1);
        older.filter(|place| Some(*place) != page).collect()
    }

    /// Drops the outdated events of an incident. Returns whether there were any.
    fn drop_outdated(&mut self, name: &str) -> bool {
        let outdated = self.outdated(name);
        let Some(queue) = self.queues.get_mut(name) else { return false };
        let removed = outdated.iter().rev().filter_map(|place| queue.waiting.remove(*place));
        self.bytes -= removed.map(|delivery| delivery.document.json.len()).sum::<usize>();
        if outdated.contains(&0) {
            (queue.rejections, queue.delayed_until) = (0, None);
        }
        !outdated.is_empty()
    }

    /// Frees memory by dropping outdated events, or a whole incident if there are none. Returns whether
    /// anything was dropped.
    fn shrink(&mut self) -> bool {
        let most = self.queues.keys().max_by_key(|name| self.outdated(name).len()).cloned();
        most.is_some_and(|most| self.drop_outdated(&most)) || self.make_room()
    }

    /// Drops the least severe incident that has no event in flight, preferring resolved incidents and then
    /// the oldest. Returns whether one was dropped.
    fn make_room(&mut self) -> bool {
        let is_open = |queue: &IncidentQueue| queue.waiting.back().is_none_or(|last| !last.is_resolution);
        let rank = |queue: &IncidentQueue| (queue.is_critical(), is_open(queue), queue.order);
        let others = self.queues.iter().filter(|(name, _)| !self.is_in_flight(name));
        let least = others.min_by_key(|(_, queue)| rank(queue)).map(|(name, _)| name.clone());
        let Some(queue) = least.and_then(|name| self.queues.remove(&name)) else { return false };
        self.bytes -= queue.waiting.iter().map(|delivery| delivery.document.json.len()).sum::<usize>();
        self.dropped += queue.waiting.len() as u64;
        true
    }

    /// Returns the next event to post, and marks it as in flight. The most urgent incident goes first, and
    /// ties go to the incident that has waited longest.
    pub(super) fn next(&mut self, systems: &Systems, now: Stamp) -> Option<Delivery> {
        let ready = |queue: &&IncidentQueue| now.has_reached(queue.ready_at(self.pacer, now));
        let queues =
            self.queues.iter().filter(|(_, queue)| ready(queue) && !queue.waits_for_evidence(systems, now));
        let (name, queue) = queues.min_by_key(|(_, queue)| queue.rank())?;
        let delivery = queue.waiting.front()?.clone();
        self.in_flight = Some(name.clone());
        Some(delivery)
    }

    /// Whether the in-flight event has its resolution queued behind it.
    pub(super) fn is_over(&self) -> bool {
        let queue = self.in_flight.as_ref().and_then(|name| self.queues.get(name));
        queue
            .and_then(|queue| queue.waiting.iter().position(|delivery| delivery.is_resolution))
            .is_some_and(|end| end > 0)
    }

    /// Whether the in-flight event is a resolution, and the incident's newest queued event is a critical
    /// alert.
    pub(super) fn has_fired_again(&self) -> bool {
        let queue = self.in_flight.as_ref().and_then(|name| self.queues.get(name));
        queue.is_some_and(|queue| {
            queue.leaves_a_page_open() && queue.waiting.front().is_some_and(|it| it.is_resolution)
        })
    }

    /// Records that the in-flight event was accepted. `is_repeated` returns true if the receiver may have
    /// dropped it as a duplicate, in which case it stays queued to be posted again with a unique ID.
    pub(super) fn record_accepted(&mut self, is_repeated: impl FnOnce(&Delivery) -> bool, now: Stamp) {
        let Some(name) = self.in_flight.take() else { return };
        self.pacer.record(now);
        self.is_failing = false;
        if let Some(queue) = self.queues.get_mut(&name) {
            queue.update_wait_after_delivery(now);
        }
        let first = self.queues.get_mut(&name).and_then(|queue| queue.waiting.front_mut());
        let Some(first) = first.filter(|first| is_repeated(first)) else { return self.pop(&name) };
        self.bytes -= first.document.json.len();
        (first.id, first.document) = first.document.with_unique_id(&first.id, now);
        first.has_own_key = true;
        self.bytes += first.document.json.len();
    }

    /// Removes the event that `next` has just returned, without posting it.
    pub(super) fn skip(&mut self, now: Stamp) {
        let Some(name) = self.in_flight.take() else { return };
        if let Some(queue) = self.queues.get_mut(&name)
            && queue.waiting.front().is_some_and(Delivery::is_critical_alert)
        {
            queue.update_wait_after_delivery(now);
        }
        self.pop(&name);
    }

    /// Removes the front event of an incident's queue.
    fn pop(&mut self, name: &str) {
        self.number += 1;
        let Some(queue) = self.queues.get_mut(name) else { return };
        self.bytes -= queue.waiting.pop_front().map_or(0, |delivery| delivery.document.json.len());
        (queue.rejections, queue.delayed_until, queue.is_replaced) = (0, None, false);
        // Move this incident to the back of the round robin.
        queue.order = self.number;
        if queue.waiting.is_empty() {
            self.queues.remove(name);
        }
    }

    /// Records that the receiver was unavailable. The in-flight event is retried after the receiver's
    /// backoff, unless it was superseded.
    pub(super) fn record_failure(&mut self) {
        let Some(name) = self.in_flight.take() else { return };
        self.is_failing = true;
        if self.queues.get(&name).is_some_and(|queue| queue.is_replaced) {
            self.pop(&name);
        }
    }

    /// Records that the in-flight event was rejected. Only its own incident is delayed. Returns the event's
    /// description for the log when it is first rejected, and when it is skipped in favour of a newer event.
    pub(super) fn record_rejection(&mut self, now: Stamp) -> Option<String> {
        let name = self.in_flight.take()?;
        self.is_failing = true;
        let queue = self.queues.get_mut(&name)?;
        queue.rejections = queue.rejections.saturating_add(1);
        let (again, newer) = (queue.rejections > 1, queue.waiting.len() > 1);
        let id = printable(&queue.waiting.front()?.id).into_owned();
        if queue.is_replaced || (again && newer) {
            self.pop(&name);
            return Some(format!("event {id} (skipping to the incident's next event)"));
        }
        let longest = if queue.is_critical() { RETRY_MAX } else { REJECTED_WARNING_RETRY };
        queue.delayed_until = Some(now.plus(if newer { SUPERSEDED_RETRY } else { longest }));
        (!again).then(|| format!("event {id} (will retry)"))
    }

    /// When the next event is due.
    pub(super) fn next_at(&self, systems: &Systems, now: Stamp) -> Option<Stamp> {
        let queues = || self.queues.values().filter(|queue| !queue.waits_for_evidence(systems, now));
        // Usually some queue is ready, so there is no need to search all of them for the earliest time.
        if queues().any(|queue| now.has_reached(queue.ready_at(self.pacer, now))) {
            return Some(now);
        }
        queues().map(|queue| queue.ready_at(self.pacer, now)).min_by_key(|at| at.steady_ns())
    }

    /// Returns the time at which the oldest undelivered critical alert started waiting. Unless the receiver
    /// is failing, deliberate delays are ignored: resolutions that await a confirming heartbeat, and
    /// rate-limited updates.
    pub(super) fn critical_waiting_since(&self, systems: &Systems, now: Stamp) -> Option<Stamp> {
        let is_held_back = |queue: &IncidentQueue| {
            queue.waits_for_evidence(systems, now)
                || (queue.priority() != Priority::Immediate && queue.rejections == 0)
        };
        let queues = self.queues.values().filter(|queue| self.is_failing || !is_held_back(queue));
        queues.filter_map(|queue| queue.critical_since).min_by_key(|at| at.steady_ns())
    }

    /// Delays the events that would open a page. A newer event of the same incident ends the delay.
    pub(super) fn delay_pages(&mut self, until: Stamp) {
        for queue in self.queues.values_mut().filter(|queue| queue.leaves_a_page_open()) {
            queue.delayed_until = Some(until);
        }
    }

    /// Whether the forwarder can shut down without waiting for this queue. Resolutions that are queued only
    /// in case another forwarder left a page open aren't worth waiting for.
    pub(super) fn is_idle(&self) -> bool {
        self.queues.values().all(|queue| queue.priority() == Priority::Precaution)
    }

    pub(super) fn len(&self) -> usize {
        self.queues.values().map(|queue| queue.waiting.len()).sum()
    }

    /// Returns all queued events for the state file, grouped by incident in round-robin order.
    pub(super) fn saved(&self) -> Vec<Delivery> {
        let mut queues: Vec<&IncidentQueue> = self.queues.values().collect();
        queues.sort_by_key(|queue| queue.order);
        queues.into_iter().flat_map(|queue| &queue.waiting).cloned().collect()
    }
}

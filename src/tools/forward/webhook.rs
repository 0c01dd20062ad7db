//! The queue of a webhook: every event is delivered at least once, in order within each incident.
//!
//! Each incident has a lane of its own. A refused event waits there. If a newer event of the same incident is
//! waiting behind it, it is tried once more, and then the newer one replaces it. A lane that grows too long
//! keeps only its newest event and its newest page. Open pages are posted first, then other critical events,
//! and both are dropped last. All events that are not delivered are counted. An event whose end is waiting behind it is posted as
//! already over.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::answer::{RETRY_MAX, parked};
use super::notification::unique_id_and_body;
use super::pacing::{Pacer, Priority};
use super::systems::Systems;
use super::systems::evidence::AlertSubject;
use crate::base::stamp::Stamp;

/// The largest number of waiting events of one incident ...
pub const LANE_MAX: usize = 16;
/// ... of waiting incidents ...
pub const LANES_MAX: usize = 1_000;
/// ... and of bytes in the queue.
pub const BYTES_MAX: usize = 16 << 20;
/// When to retry a refused event if a newer one is waiting behind it.
const SUPERSEDED_RETRY: Duration = Duration::from_secs(1);

/// An event to deliver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Delivery {
    /// Its id, the same for every attempt.
    pub(super) id: String,
    /// The incident that it belongs to.
    pub(super) lane: String,
    /// Whether it ends the incident.
    pub(super) is_end: bool,
    /// Whether it is less than critical.
    #[serde(default)]
    pub(super) is_warning: bool,
    /// The body, shared by all receivers.
    pub(super) body: Arc<str>,
    /// The seq of its event; 0 if it has none.
    #[serde(default)]
    pub(super) seq: u64,
    /// Its text for people.
    #[serde(default)]
    pub(super) summary: String,
    /// From when another forwarder may have posted it, in nanoseconds since 1970.
    #[serde(default)]
    pub(super) written_ns: i64,
    /// Whether no other post has its id.
    #[serde(default)]
    pub(super) has_own_key: bool,
    /// The run of the watcher that wrote it; empty if it is no event.
    #[serde(default)]
    pub(super) writer: String,
    /// Whether earlier events of its incident may have been missed.
    #[serde(default)]
    pub(super) has_gap: bool,
    /// Set for an end that may close a page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ends_page_about: Option<AlertSubject>,
    #[serde(default)]
    pub(super) priority: Priority,
}

impl Delivery {
    pub(super) fn is_critical_alert(&self) -> bool {
        !self.is_warning && !self.is_end
    }
}

#[derive(Clone, Debug, Default)]
struct IncidentQueue {
    waiting: VecDeque<Delivery>,
    /// Its position among the lanes: the number of its first event.
    order: u64,
    /// How often the receiver has refused its first event.
    rejections: u32,
    /// When to retry that event, or to post one from the state file.
    delayed_until: Option<Stamp>,
    /// Whether that event was replaced while it was being sent, and so is not tried again.
    is_replaced: bool,
    /// Since when a critical alert has been waiting. If a newer event replaces it, the wait goes on until the
    /// receiver accepts that one.
    critical_since: Option<Stamp>,
}

impl IncidentQueue {
    fn priority(&self) -> Priority {
        self.waiting.back().map(|last| last.priority).unwrap_or_default()
    }

    fn ready_at(&self, pacer: Pacer, now: Stamp) -> Stamp {
        pacer.ready_at(self.priority(), now).max(self.delayed_until.unwrap_or(now))
    }

    /// Orders the lanes. Paced events take turns, so that the repetitions of many pages hold up no end for ever.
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

    /// Call this when the first event has been accepted, before it is removed.
    fn update_wait_after_delivery(&mut self, now: Stamp) {
        if !self.waiting.iter().skip(1).any(Delivery::is_critical_alert) {
            self.critical_since = None;
        } else if self.waiting.front().is_some_and(Delivery::is_critical_alert) {
            self.critical_since = Some(now);
        }
    }

    /// The events before such an end wait with it, because they are over.
    fn waits_for_evidence(&self, systems: &Systems, now: Stamp) -> bool {
        let subject = self.waiting.back().and_then(|last| last.ends_page_about.as_ref());
        subject.is_some_and(|subject| !systems.allows_resolution(subject, now))
    }
}

/// The events that wait for one webhook.
#[derive(Clone, Debug, Default)]
pub(super) struct WebhookQueue {
    queues: BTreeMap<String, IncidentQueue>,
    /// The lane whose first event is being sent.
    in_flight: Option<String>,
    number: u64,
    pacer: Pacer,
    bytes: usize,
    /// Whether the last post was not accepted.
    is_failing: bool,
    /// How many events were replaced by a newer one of their incident.
    pub(super) superseded: u64,
    /// How many events were dropped because there were too many incidents.
    pub(super) dropped: u64,
}

/// The consequence of a refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RejectionOutcome {
    /// The id of the refused event.
    pub(super) id: String,
    /// Whether it was refused before.
    pub(super) again: bool,
    /// Whether a newer event of its incident has replaced it.
    pub(super) replaced: bool,
}

impl WebhookQueue {
    pub(super) fn push(&mut self, delivery: Delivery, now: Stamp) {
        self.number += 1;
        self.bytes += delivery.body.len();
        let name = delivery.lane.clone();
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
        if queue.waiting.len() > LANE_MAX {
            self.drop_outdated(&name);
        }
        if self.queues.len() > LANES_MAX {
            self.make_room();
        }
        while self.bytes > BYTES_MAX && self.shrink() {}
    }

    /// Adds an event in place of those of its incident that are not being sent.
    pub(super) fn replace(&mut self, delivery: Delivery, now: Stamp) {
        let sent = usize::from(self.is_in_flight(&delivery.lane));
        if let Some(lane) = self.queues.get_mut(&delivery.lane) {
            self.bytes -= lane.waiting.drain(sent..).map(|delivery| delivery.body.len()).sum::<usize>();
            (lane.rejections, lane.is_replaced) = (0, sent > 0);
        }
        self.push(delivery, now);
    }

    /// Returns the newest waiting event of an incident.
    pub(super) fn last(&self, lane: &str) -> Option<&Delivery> {
        self.queues.get(lane)?.waiting.back()
    }

    fn is_in_flight(&self, lane: &str) -> bool {
        self.in_flight.as_deref() == Some(lane)
    }

    /// Returns the places of the events that a lane can do without: all but the newest one, the newest page,
    /// and one that is being sent.
    fn outdated(&self, name: &str) -> Vec<usize> {
        let Some(IncidentQueue { waiting, .. }) = self.queues.get(name) else { return Vec::new() };
        let page = waiting.iter().rposition(Delivery::is_critical_alert);
        let older = usize::from(self.is_in_flight(name))..waiting.len().saturating_sub(1);
        older.filter(|place| Some(*place) != page).collect()
    }

    /// Removes the outdated events of a lane. Returns whether there were any.
    fn drop_outdated(&mut self, name: &str) -> bool {
        let outdated = self.outdated(name);
        let Some(queue) = self.queues.get_mut(name) else { return false };
        let removed = outdated.iter().rev().filter_map(|place| queue.waiting.remove(*place));
        self.bytes -= removed.map(|delivery| delivery.body.len()).sum::<usize>();
        if outdated.contains(&0) {
            (queue.rejections, queue.delayed_until) = (0, None);
        }
        self.superseded += outdated.len() as u64;
        !outdated.is_empty()
    }

    /// Frees memory. Outdated events are removed before any incident.
    fn shrink(&mut self) -> bool {
        let most = self.queues.keys().max_by_key(|name| self.outdated(name).len()).cloned();
        most.is_some_and(|most| self.drop_outdated(&most)) || self.make_room()
    }

    /// Removes the least severe lane that is not being sent: ended incidents first, then the oldest. Returns
    /// whether there was one.
    fn make_room(&mut self) -> bool {
        let is_open = |queue: &IncidentQueue| queue.waiting.back().is_none_or(|last| !last.is_end);
        let rank = |queue: &IncidentQueue| (queue.is_critical(), is_open(queue), queue.order);
        let others = self.queues.iter().filter(|(name, _)| !self.is_in_flight(name));
        let least = others.min_by_key(|(_, queue)| rank(queue)).map(|(name, _)| name.clone());
        let Some(queue) = least.and_then(|name| self.queues.remove(&name)) else { return false };
        self.bytes -= queue.waiting.iter().map(|delivery| delivery.body.len()).sum::<usize>();
        self.dropped += queue.waiting.len() as u64;
        true
    }

    /// Returns the next event of the most severe lane that has waited longest, and counts it as being sent.
    pub(super) fn next(&mut self, systems: &Systems, now: Stamp) -> Option<Delivery> {
        let ready = |queue: &&IncidentQueue| now.has_reached(queue.ready_at(self.pacer, now));
        let queues =
            self.queues.iter().filter(|(_, queue)| ready(queue) && !queue.waits_for_evidence(systems, now));
        let (name, queue) = queues.min_by_key(|(_, queue)| queue.rank())?;
        let delivery = queue.waiting.front()?.clone();
        self.in_flight = Some(name.clone());
        Some(delivery)
    }

    /// Whether the current event is followed by its end.
    pub(super) fn is_over(&self) -> bool {
        let queue = self.in_flight.as_ref().and_then(|name| self.queues.get(name));
        queue
            .and_then(|queue| queue.waiting.iter().position(|delivery| delivery.is_end))
            .is_some_and(|end| end > 0)
    }

    /// Whether the current event is an end, and a page of its incident waits behind it.
    pub(super) fn has_fired_again(&self) -> bool {
        let queue = self.in_flight.as_ref().and_then(|name| self.queues.get(name));
        queue.is_some_and(|queue| {
            queue.leaves_a_page_open() && queue.waiting.front().is_some_and(|it| it.is_end)
        })
    }

    /// Records that the current event was accepted. If `is_repeated` says so, it is posted again with an id of its own.
    pub(super) fn record_accepted(&mut self, is_repeated: impl FnOnce(&Delivery) -> bool, now: Stamp) {
        let Some(name) = self.in_flight.take() else { return };
        self.pacer.record(now);
        self.is_failing = false;
        if let Some(queue) = self.queues.get_mut(&name) {
            queue.update_wait_after_delivery(now);
        }
        let first = self.queues.get_mut(&name).and_then(|queue| queue.waiting.front_mut());
        let Some(first) = first.filter(|first| is_repeated(first)) else { return drop(self.pop(&name)) };
        self.bytes -= first.body.len();
        (first.id, first.body) = unique_id_and_body(&first.id, &first.body, now);
        first.has_own_key = true;
        self.bytes += first.body.len();
    }

    /// Removes the current event without posting it.
    pub(super) fn skip(&mut self, now: Stamp) {
        let Some(name) = self.in_flight.take() else { return };
        if let Some(queue) = self.queues.get_mut(&name)
            && queue.waiting.front().is_some_and(Delivery::is_critical_alert)
        {
            queue.update_wait_after_delivery(now);
        }
        self.pop(&name);
    }

    /// Removes the first event of a lane.
    fn pop(&mut self, name: &str) -> Option<Delivery> {
        self.number += 1;
        let queue = self.queues.get_mut(name)?;
        let first = queue.waiting.pop_front();
        self.bytes -= first.as_ref().map_or(0, |delivery| delivery.body.len());
        (queue.rejections, queue.delayed_until, queue.is_replaced) = (0, None, false);
        // All other lanes come first now.
        queue.order = self.number;
        if queue.waiting.is_empty() {
            self.queues.remove(name);
        }
        first
    }

    /// Records that the current event was not accepted. It is tried again together with the receiver.
    pub(super) fn record_failure(&mut self) {
        let Some(name) = self.in_flight.take() else { return };
        self.is_failing = true;
        if self.queues.get(&name).is_some_and(|queue| queue.is_replaced) {
            self.pop(&name);
        }
    }

    /// Records that the current event was refused. Its lane waits, and the others continue.
    pub(super) fn record_rejection(&mut self, now: Stamp) -> Option<RejectionOutcome> {
        let name = self.in_flight.take()?;
        self.is_failing = true;
        let queue = self.queues.get_mut(&name)?;
        queue.rejections = queue.rejections.saturating_add(1);
        let (again, newer) = (queue.rejections > 1, queue.waiting.len() > 1);
        let id = queue.waiting.front()?.id.clone();
        let replaced = queue.is_replaced || (again && newer);
        if replaced {
            self.pop(&name);
            self.superseded += 1;
        } else {
            let longest = if queue.is_critical() { RETRY_MAX } else { parked() };
            queue.delayed_until = Some(now.plus(if newer { SUPERSEDED_RETRY } else { longest }));
        }
        Some(RejectionOutcome { id, again, replaced })
    }

    /// When the next event is due.
    pub(super) fn next_at(&self, systems: &Systems, now: Stamp) -> Option<Stamp> {
        let queues = || self.queues.values().filter(|queue| !queue.waits_for_evidence(systems, now));
        // Usually some lane is free, so there is no need to search all of them for the earliest time.
        if queues().any(|queue| now.has_reached(queue.ready_at(self.pacer, now))) {
            return Some(now);
        }
        queues().map(|queue| queue.ready_at(self.pacer, now)).min_by_key(|at| at.steady_ns())
    }

    /// Since when the oldest undelivered critical alert has been waiting. While the receiver works, what we hold back
    /// ourselves does not count: an incident whose resolution waits for evidence, or a paced update.
    pub(super) fn critical_waiting_since(&self, systems: &Systems, now: Stamp) -> Option<Stamp> {
        let is_held_back = |queue: &IncidentQueue| {
            queue.waits_for_evidence(systems, now)
                || (queue.priority() != Priority::Immediate && queue.rejections == 0)
        };
        let queues = self.queues.values().filter(|queue| self.is_failing || !is_held_back(queue));
        queues.filter_map(|queue| queue.critical_since).min_by_key(|at| at.steady_ns())
    }

    /// Lets the events that would open a page wait, unless a newer one of their incident comes.
    pub(super) fn delay_pages(&mut self, until: Stamp) {
        for queue in self.queues.values_mut().filter(|queue| queue.leaves_a_page_open()) {
            queue.delayed_until = Some(until);
        }
    }

    /// Whether nothing waits that is worth delaying a shutdown for.
    pub(super) fn is_idle(&self) -> bool {
        self.queues.values().all(|queue| queue.priority() == Priority::Precaution)
    }

    /// Returns how many events wait.
    pub(super) fn len(&self) -> usize {
        self.queues.values().map(|queue| queue.waiting.len()).sum()
    }

    /// Returns all waiting events, in the order of the lanes.
    pub(super) fn saved(&self) -> Vec<Delivery> {
        let mut queues: Vec<&IncidentQueue> = self.queues.values().collect();
        queues.sort_by_key(|queue| queue.order);
        queues.into_iter().flat_map(|queue| &queue.waiting).cloned().collect()
    }
}

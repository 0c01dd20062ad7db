//! The outbox, which holds events until their delivery is confirmed.
//!
//! An alert is often published just as the watcher's own server fails, so the event must survive a lost
//! connection and be sent again. Each event has a [`Stage`], and a sequence number called its *place*. The
//! *client* is the NATS client, which buffers the events that it accepts. A connection's *generation*
//! increases with every reconnect.
//!
//! **Invariants:** an event leaves the outbox only when it is delivered, when another watcher is active and
//! delivers it instead ([`Outbox::replace`]), or when it is dropped, which is counted and reported
//! ([`Outbox::take_losses`]). The events of one incident leave in order. Operations on a single event take
//! logarithmic time, because the outbox fills up during a mass failure.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::stamp::Stamp;
use crate::message::{Severity, State};
use crate::publish::event::Outgoing;

mod stages;

pub(crate) use stages::Stage;
use stages::Stages;

/// The maximum number of dropped events whose IDs are kept for logging. Any further ones are only counted.
const LOSSES_MAX: usize = 16;

/// Why an event was dropped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Loss {
    /// Too many events were waiting.
    #[error("too many events are waiting")]
    NoRoom,
    /// A stream rejected the event, and a newer event of its incident has replaced it.
    #[error("it was rejected, and a newer event for the same incident has replaced it")]
    Superseded,
    /// No server or stream can ever accept the event.
    #[error("it cannot be published: {0}")]
    Impossible(String),
}

/// An event to be published, with its number in the outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Dispatched {
    /// The event's sequence number in the outbox.
    pub(crate) place: u64,
    /// The event.
    pub(crate) outgoing: Outgoing,
}

/// Ranks events for eviction from a full outbox, which drops the lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DropPriority {
    severity: Severity,
    is_newest: bool,
    is_open: bool,
}

impl DropPriority {
    fn of(Outgoing { event, .. }: &Outgoing, is_newest: bool) -> Self {
        Self { severity: event.severity, is_newest, is_open: is_newest && event.state != State::Resolved }
    }
}

#[derive(Clone, Debug)]
struct Entry {
    outgoing: Outgoing,
    stage: Stage,
    /// When to publish the event a second time, for subscribers that were reconnecting.
    repeat_at: Option<Stamp>,
    /// How many attempts to store the event in a stream have failed.
    failures: u32,
    /// Whether a stream rejected the event, in which case a newer event of its incident replaces it.
    rejected: bool,
}

/// The events whose delivery is not confirmed yet.
///
/// A full outbox first evicts delivered events that are waiting to be repeated, then warnings, and then
/// critical events. Within each severity, it evicts superseded events first, then events of resolved
/// incidents, and then the rest, oldest first. The latest event of a firing critical alert is therefore
/// evicted last.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    /// The events by their place, which is a sequence number assigned on insertion.
    entries: BTreeMap<u64, Entry>,
    next_place: u64,
    by_id: BTreeMap<String, u64>,
    /// The outbox positions of each incident's events, by incident ID.
    incidents: BTreeMap<String, BTreeSet<u64>>,
    /// The outbox positions of events that are followed by a newer event of the same incident.
    superseded: BTreeSet<u64>,
    /// The outbox positions of all events, in eviction order.
    by_drop_priority: BTreeSet<(DropPriority, u64)>,
    stages: Stages,
    /// The outbox positions of the queued events that have no older event of the same incident ahead of them.
    ready: BTreeSet<u64>,
    limit: usize,
    dropped: u64,
    delivered: u64,
    losses: Vec<(String, Loss)>,
}

impl Outbox {
    /// Creates an outbox for at most `limit` events.
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit: limit.max(1), ..Self::default() }
    }

    /// Adds a new event, which is held until [`Self::release`]. If `repeat_at` is set, the event is published
    /// again at that time for subscribers that were reconnecting, unless its incident has a newer event by
    /// then.
    pub(crate) fn enqueue(&mut self, outgoing: Outgoing, repeat_at: Option<Stamp>) {
        if self.by_id.contains_key(&outgoing.event.id) {
            return;
        }
        let place = self.next_place;
        self.next_place += 1;
        if let Some(&before) = self.incidents.get(&outgoing.event.incident).and_then(BTreeSet::last) {
            self.supersede(before);
        }
        self.incidents.entry(outgoing.event.incident.clone()).or_default().insert(place);
        self.by_drop_priority.insert((DropPriority::of(&outgoing, true), place));
        self.by_id.insert(outgoing.event.id.clone(), place);
        let entry = Entry { outgoing, stage: Stage::Held, repeat_at, failures: 0, rejected: false };
        self.entries.insert(place, entry);
        self.set_stage(place, Stage::Held);
        if self.entries.len() > self.limit {
            if let Some(&delivered) = self.stages.repeats.first() {
                self.remove(delivered);
            } else if let Some(&(_, least)) = self.by_drop_priority.first() {
                self.drop_one(least, Loss::NoRoom);
            }
        }
    }

    /// Replaces this standby's or reserve's outbox with the active watcher's events, so that we can deliver
    /// them if we take over.
    pub(crate) fn replace(&mut self, events: Vec<Outgoing>) {
        for place in self.entries.keys().copied().collect::<Vec<_>>() {
            self.remove(place);
        }
        for event in events {
            self.enqueue(event, None);
        }
    }

    /// Adds another watcher's undelivered events, keeping each incident's events in `seq` order.
    pub(crate) fn merge(&mut self, events: Vec<Outgoing>) {
        for event in events {
            let (incident, seq) = (event.event.incident.clone(), event.event.seq);
            self.enqueue(event, None);
            let behind = |place: &u64| {
                let entry = &self.entries[place];
                entry.outgoing.event.seq > seq && !matches!(entry.stage, Stage::InFlight { .. })
            };
            let places = self.incidents.get(&incident).into_iter().flatten().copied();
            for place in places.filter(behind).collect::<Vec<_>>() {
                let Some(entry) = self.remove(place) else { continue };
                self.enqueue(entry.outgoing, entry.repeat_at);
            }
        }
    }

    /// Returns the outbox position that the next event will get. All existing events have lower positions.
    pub(crate) fn next_place(&self) -> u64 {
        self.next_place
    }

    /// Releases the held events before the outbox position `end` for publishing.
    pub(crate) fn release(&mut self, end: u64) {
        while let Some(place) = self.stages.held.first().copied()
            && place < end
        {
            self.set_stage(place, Stage::Queued);
        }
    }

    /// Holds back the unsent events, because this watcher is no longer active. Events that were already sent
    /// stay in flight, so that their delivery can still be confirmed. If they were held too, a watcher that
    /// loses the active role during every slow poll would resend them forever.
    pub(crate) fn hold(&mut self) {
        let unsent = self.entries.keys().filter(|place| !self.stages.in_flight.contains(place));
        for place in unsent.copied().collect::<Vec<_>>() {
            self.set_stage(place, Stage::Held);
        }
    }

    /// Returns up to `room` events to publish over the connection `generation`, in order, and marks them as
    /// in flight. With `one_each`, at most one event of each incident is in flight.
    pub(crate) fn dispatch(&mut self, room: usize, generation: u64, one_each: bool) -> Vec<Dispatched> {
        let from = if one_each { &self.ready } else { &self.stages.queued };
        let places: Vec<u64> = from.iter().take(room).copied().collect();
        places.into_iter().filter_map(|place| self.send(place, generation)).collect()
    }

    /// Returns up to `room` events to send to JetStream, taking only the oldest event of each incident. First
    /// attempts come first, followed by up to `again` retries.
    pub(crate) fn dispatch_to_stream(
        &mut self,
        room: usize,
        again: usize,
        generation: u64,
    ) -> Vec<Dispatched> {
        let failed = |place: &u64| self.entries[place].failures > 0;
        let fresh = self.ready.iter().filter(|place| !failed(place));
        let again = self.ready.iter().filter(|place| failed(place)).take(again);
        let places: Vec<u64> = fresh.chain(again).take(room).copied().collect();
        places.into_iter().filter_map(|place| self.send(place, generation)).collect()
    }

    fn send(&mut self, place: u64, generation: u64) -> Option<Dispatched> {
        self.set_stage(place, Stage::InFlight { generation, accepted: None });
        let outgoing = self.entries.get(&place)?.outgoing.clone();
        Some(Dispatched { place, outgoing })
    }

    /// Records that the NATS client has accepted the event at `place` for sending on the connection
    /// `generation`.
    pub(crate) fn accepted(&mut self, place: u64, generation: u64, at: Stamp) {
        if self.is_in_flight(place, generation) {
            self.set_stage(place, Stage::InFlight { generation, accepted: Some(at) });
        }
    }

    /// Requeues the event at `place`, because the NATS client did not accept it for sending on the connection
    /// `generation`.
    pub(crate) fn not_accepted(&mut self, place: u64, generation: u64) {
        if self.is_in_flight(place, generation) {
            self.set_stage(place, Stage::Queued);
        }
    }

    /// Marks events as delivered if the NATS client accepted them on the connection `generation` no later
    /// than `before`. Returns how many were marked.
    pub(crate) fn confirm(&mut self, generation: u64, before: Stamp) -> usize {
        let arrived = |place: &u64| {
            matches!(self.entries[place].stage, Stage::InFlight { generation: of, accepted: Some(at) }
                if of == generation && before.has_reached(at))
        };
        let places: Vec<u64> = self.stages.in_flight.iter().filter(|place| arrived(place)).copied().collect();
        for place in &places {
            self.arrive(*place);
        }
        places.len()
    }

    /// Marks the event at `place` as delivered, if it is in flight on the connection `generation`.
    pub(crate) fn arrived(&mut self, place: u64, generation: u64) {
        if self.is_in_flight(place, generation) {
            self.arrive(place);
        }
    }

    fn arrive(&mut self, place: u64) {
        self.delivered += 1;
        let newest = !self.superseded.contains(&place);
        match self.entries.get_mut(&place).and_then(|entry| entry.repeat_at.take()) {
            Some(at) if newest => self.set_stage(place, Stage::Repeat { at }),
            _ => {
                self.remove(place);
            }
        }
    }

    /// Handles a reconnect by requeuing the events that await a retry or were in flight on an earlier
    /// connection.
    pub(crate) fn reconnected(&mut self, generation: u64) {
        let again = |(place, entry): (&u64, &Entry)| match entry.stage {
            Stage::InFlight { generation: of, .. } => (of != generation).then_some(*place),
            Stage::Parked { .. } => Some(*place),
            Stage::Held | Stage::Queued | Stage::Repeat { .. } => None,
        };
        for place in self.entries.iter().filter_map(again).collect::<Vec<_>>() {
            self.set_stage(place, Stage::Queued);
        }
    }

    /// Requeues all events in flight, because the server denied permission to publish them.
    pub(crate) fn requeue_in_flight(&mut self) {
        for place in std::mem::take(&mut self.stages.in_flight) {
            self.set_stage(place, Stage::Queued);
        }
    }

    /// Schedules a retry at `until` for an event that no stream acknowledged. If a stream `rejected` the
    /// event, a newer event of its incident replaces it.
    pub(crate) fn park(&mut self, place: u64, until: Stamp, rejected: bool) {
        if rejected && self.superseded.contains(&place) {
            return self.drop_one(place, Loss::Superseded);
        }
        if let Some(entry) = self.entries.get_mut(&place) {
            entry.failures = entry.failures.saturating_add(1);
            entry.rejected = rejected;
            self.set_stage(place, Stage::Parked { until });
        }
    }

    /// Returns how many attempts to store the event at `place` in a JetStream stream have failed.
    pub(crate) fn failures(&self, place: u64) -> u32 {
        self.entries.get(&place).map_or(0, |entry| entry.failures)
    }

    /// Drops an event that can never be published.
    pub(crate) fn give_up(&mut self, place: u64, why: String) {
        self.drop_one(place, Loss::Impossible(why));
    }

    /// Whether the event at `place` was sent on the connection `generation` and is still unconfirmed.
    pub(crate) fn is_in_flight(&self, place: u64, generation: u64) -> bool {
        let stage = self.entries.get(&place).map(|entry| entry.stage);
        matches!(stage, Some(Stage::InFlight { generation: of, .. }) if of == generation)
    }

    /// Queues the events that are due to be published again, after a failure or for reconnecting subscribers.
    pub(crate) fn wake(&mut self, now: Stamp) {
        while let Some((due, place)) = self.stages.timers.first().copied()
            && due <= now.steady_ns()
        {
            self.set_stage(place, Stage::Queued);
        }
    }

    /// Returns the next time at which an event is due to be published again, if any.
    pub(crate) fn next_due(&self, now: Stamp) -> Option<Stamp> {
        let (due, _) = self.stages.timers.first()?;
        let nanos = u64::try_from(due.saturating_sub(now.steady_ns())).unwrap_or(0);
        Some(now.plus(std::time::Duration::from_nanos(nanos)))
    }

    /// Returns the events, in order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Outgoing> {
        self.entries.values().map(|entry| &entry.outgoing)
    }

    /// Returns the ID and stage of each event, in order.
    #[cfg(test)]
    pub(crate) fn stages(&self) -> impl Iterator<Item = (&str, Stage)> {
        self.entries.values().map(|entry| (entry.outgoing.event.id.as_str(), entry.stage))
    }

    /// Returns the number of undelivered events.
    pub(crate) fn waiting(&self) -> usize {
        self.entries.len() - self.stages.repeats.len()
    }

    /// Returns how many events are in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.stages.in_flight.len()
    }

    /// Returns how many of the events in flight are retries of a failed JetStream publish.
    pub(crate) fn in_flight_again(&self) -> usize {
        self.stages.in_flight.iter().filter(|place| self.entries[place].failures > 0).count()
    }

    /// Whether any event is waiting for [`Self::release`].
    pub(crate) fn has_held(&self) -> bool {
        !self.stages.held.is_empty()
    }

    /// Returns the number of confirmed deliveries since startup.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered
    }

    /// Returns how many events were dropped.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Returns the IDs of up to 16 events that were dropped since the last call, each with the reason.
    pub(crate) fn take_losses(&mut self) -> Vec<(String, Loss)> {
        std::mem::take(&mut self.losses)
    }

    /// Updates or removes the event at `place` because its incident now has a newer event.
    fn supersede(&mut self, place: u64) {
        let entry = &self.entries[&place];
        match entry.stage {
            // Cancel the second publication of this delivered event, which would reach subscribers after the
            // newer event.
            Stage::Repeat { .. } => {
                self.remove(place);
            }
            Stage::Parked { .. } if entry.rejected => self.drop_one(place, Loss::Superseded),
            Stage::Held | Stage::Queued | Stage::InFlight { .. } | Stage::Parked { .. } => {
                self.superseded.insert(place);
                self.by_drop_priority.remove(&(DropPriority::of(&entry.outgoing, true), place));
                self.by_drop_priority.insert((DropPriority::of(&entry.outgoing, false), place));
            }
        }
    }

    fn drop_one(&mut self, place: u64, loss: Loss) {
        let Some(entry) = self.remove(place) else { return };
        self.dropped = self.dropped.saturating_add(1);
        if self.losses.len() < LOSSES_MAX {
            self.losses.push((entry.outgoing.event.id, loss));
        }
    }

    fn set_stage(&mut self, place: u64, stage: Stage) {
        let Some(entry) = self.entries.get_mut(&place) else { return };
        let before = std::mem::replace(&mut entry.stage, stage);
        let incident = entry.outgoing.event.incident.clone();
        self.stages.remove(place, before);
        self.stages.insert(place, stage);
        self.ready.remove(&place);
        self.index_ready(&incident);
    }

    /// Marks the oldest event of an incident as ready, if it is queued.
    fn index_ready(&mut self, incident: &str) {
        let Some(first) = self.incidents.get(incident).and_then(|places| places.first()) else { return };
        if self.stages.queued.contains(first) {
            self.ready.insert(*first);
        }
    }

    fn remove(&mut self, place: u64) -> Option<Entry> {
        let entry = self.entries.remove(&place)?;
        self.stages.remove(place, entry.stage);
        self.ready.remove(&place);
        let is_newest = !self.superseded.remove(&place);
        self.by_drop_priority.remove(&(DropPriority::of(&entry.outgoing, is_newest), place));
        self.by_id.remove(&entry.outgoing.event.id);
        let incident = &entry.outgoing.event.incident;
        if let Some(places) = self.incidents.get_mut(incident) {
            places.remove(&place);
            if places.is_empty() {
                self.incidents.remove(incident);
            } else {
                self.index_ready(incident);
            }
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests;

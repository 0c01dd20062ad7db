//! The delivery stages of an event, and an index of the outbox by stage.

use std::collections::BTreeSet;

use crate::base::stamp::Stamp;

/// How far an event's delivery has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The event may not be published until the state file and the other watchers have it.
    Held,
    /// The event is ready to be published.
    Queued,
    /// The event is being sent, and its delivery is not confirmed yet.
    InFlight {
        /// The connection's generation, which increases with every reconnect.
        generation: u64,
        /// When the NATS client accepted the event for sending.
        accepted: Option<Stamp>,
    },
    /// No stream acknowledged the event, so it is waiting for a retry.
    Parked {
        /// When to retry.
        until: Stamp,
    },
    /// The event was delivered, and will be published again for subscribers that were reconnecting.
    Repeat {
        /// When to publish the event again.
        at: Stamp,
    },
}

/// The outbox positions of the events in each stage, so that no operation has to search all events.
#[derive(Clone, Debug, Default)]
pub(super) struct Stages {
    pub(super) held: BTreeSet<u64>,
    pub(super) queued: BTreeSet<u64>,
    pub(super) in_flight: BTreeSet<u64>,
    pub(super) repeats: BTreeSet<u64>,
    /// The events that are scheduled to be published again, as pairs of monotonic due time and outbox
    /// position.
    pub(super) timers: BTreeSet<(i64, u64)>,
}

impl Stages {
    /// Adds the event at the outbox position `place` to the index for `stage`.
    pub(super) fn insert(&mut self, place: u64, stage: Stage) {
        match stage {
            Stage::Held => self.held.insert(place),
            Stage::Queued => self.queued.insert(place),
            Stage::InFlight { .. } => self.in_flight.insert(place),
            Stage::Parked { until } => self.timers.insert((until.steady_ns(), place)),
            Stage::Repeat { at } => self.repeats.insert(place) | self.timers.insert((at.steady_ns(), place)),
        };
    }

    /// Removes the event at the outbox position `place` from the index for `stage`.
    pub(super) fn remove(&mut self, place: u64, stage: Stage) {
        match stage {
            Stage::Held => self.held.remove(&place),
            Stage::Queued => self.queued.remove(&place),
            Stage::InFlight { .. } => self.in_flight.remove(&place),
            Stage::Parked { until } => self.timers.remove(&(until.steady_ns(), place)),
            Stage::Repeat { at } => {
                self.repeats.remove(&place) | self.timers.remove(&(at.steady_ns(), place))
            }
        };
    }
}

//! The stages of events, and an index of the events in each.

use std::collections::BTreeSet;

use crate::base::stamp::Stamp;

/// The stage of an event on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It may not be published until the state file and the other watchers have it.
    Held,
    /// It is ready to be published.
    Queued,
    /// It is being sent over this connection.
    InFlight {
        /// The number of the connection.
        generation: u64,
        /// When the client accepted it.
        accepted: Option<Stamp>,
    },
    /// A stream did not accept it. It is tried again at this time.
    Parked {
        /// The time.
        until: Stamp,
    },
    /// It has arrived, and is published a second time at this time.
    Repeat {
        /// The time.
        at: Stamp,
    },
}

/// The places of the events in each stage, so that no operation has to search all events.
#[derive(Clone, Debug, Default)]
pub(super) struct Stages {
    pub(super) held: BTreeSet<u64>,
    pub(super) queued: BTreeSet<u64>,
    pub(super) in_flight: BTreeSet<u64>,
    pub(super) repeats: BTreeSet<u64>,
    /// Parked events and repetitions, by the time when they are due on the steady clock.
    pub(super) timers: BTreeSet<(i64, u64)>,
}

impl Stages {
    /// Records that the event at this place has entered this stage.
    pub(super) fn insert(&mut self, place: u64, stage: Stage) {
        match stage {
            Stage::Held => self.held.insert(place),
            Stage::Queued => self.queued.insert(place),
            Stage::InFlight { .. } => self.in_flight.insert(place),
            Stage::Parked { until } => self.timers.insert((until.steady_ns(), place)),
            Stage::Repeat { at } => self.repeats.insert(place) | self.timers.insert((at.steady_ns(), place)),
        };
    }

    /// Records that the event at this place has left this stage.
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

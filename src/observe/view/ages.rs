//! Helpers for saving the history. The clocks of watchers differ, so times are saved as ages.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::base::stamp::{Stamp, millis};

/// The reference times for converting the ages in another watcher's saved history to this watcher's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryTimes {
    /// When the saved history was received. Ages are counted back from here.
    pub(crate) received: Stamp,
    /// When the other watcher last confirmed that its saved history is still valid.
    pub(crate) confirmed: Stamp,
    /// When this watcher begins to watch.
    pub(crate) now: Stamp,
}

impl HistoryTimes {
    /// Returns the moment that a saved age stands for.
    pub(super) fn ago(self, age_ms: u64) -> Stamp {
        let age = i64::try_from(age_ms).unwrap_or(i64::MAX).saturating_mul(1_000_000);
        Stamp::at_wall(self.received.wall_ns().saturating_sub(age), self.received)
    }
}

/// The JSON fields in which a peer's or a group's tracked state is saved. Default values are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TrackerFields(Map<String, Value>);

impl TrackerFields {
    pub(super) fn put<T: Serialize + Default + PartialEq>(&mut self, field: &str, value: T) {
        if value != T::default() {
            self.0.extend(serde_json::to_value(value).map(|value| (field.to_owned(), value)));
        }
    }

    pub(super) fn get<T: DeserializeOwned + Default>(&self, field: &str) -> T {
        self.0.get(field).and_then(|value| T::deserialize(value).ok()).unwrap_or_default()
    }

    pub(super) fn put_time(&mut self, field: &str, time: Option<Stamp>, now: Stamp) {
        self.put(field, time.map(|time| millis(now.since(time))));
    }

    pub(super) fn time(&self, field: &str, at: HistoryTimes) -> Option<Stamp> {
        self.get::<Option<u64>>(field).map(|age| at.ago(age))
    }

    /// Whether two saved states contain the same field names. The values are ignored, because ages and counts
    /// change every epoch.
    pub(super) fn equals_ignoring_ages(&self, other: &Self) -> bool {
        self.0.keys().eq(other.0.keys())
    }
}

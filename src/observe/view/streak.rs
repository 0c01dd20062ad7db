//! How long a condition has lasted, in epochs and by our own clock.

use std::time::Duration;

use crate::base::stamp::Stamp;
use crate::observe::epoch::EpochData;

/// A condition that has lasted for a while, by our own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Streak {
    /// When the first epoch that showed the condition opened.
    pub(crate) since: Stamp,
    /// The end of the last epoch that showed the condition. Later epochs without any data don't advance it.
    pub(crate) until: Stamp,
    /// How many consecutive epochs have shown the condition.
    pub(crate) epochs: u32,
}

impl Streak {
    /// Extends the streak by one epoch, or starts a new one.
    pub(super) fn again(previous: Option<Self>, epoch: &EpochData) -> Self {
        let (since, epochs) = previous.map_or((epoch.opened, 0), |streak| (streak.since, streak.epochs));
        Self { since, until: epoch.closed, epochs: epochs.saturating_add(1) }
    }

    /// Returns how long the condition has lasted, as far as epochs showed it.
    pub(crate) fn duration(self) -> Duration {
        self.until.since(self.since)
    }
}

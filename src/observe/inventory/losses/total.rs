//! Finds out whether any stream has survived a restart of all servers.
//!
//! A poll shows a total loss only until an application creates a stream again. The inventory can still tell the
//! new streams from the old ones, but not by their creation times alone: declaring an existing stream again can
//! change that time before nats-server 2.12.15 and 2.14.5 (read in the source; measured on 2.10.25 to 2.12.8).

use serde::{Deserialize, Serialize};

use crate::observe::replication::JudgedAsset;
use crate::observe::view::StoreUsage;

/// A restart of all servers that no stream has survived.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct TotalLoss {
    /// The last known time before the restart.
    pub(crate) restart_ns: i64,
    /// What the servers stored then; `None` if a release before 1.1.1 took that inventory.
    pub(crate) stored: Option<StoreUsage>,
}

/// What the refreshes since a restart of all servers have found. It can take several to account for every stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SurvivorSearch {
    /// Whether a survivor was found, or the total loss was.
    is_over: bool,
    /// How many streams are missing, or have file storage and have started again from a lower sequence.
    lost: u64,
    /// How many streams have a new creation time and have moved past all their known messages. Either those have
    /// expired, or a new queue has already consumed as many.
    doubtful: u64,
}

impl SurvivorSearch {
    /// `old_sequence` is the last sequence from before the restart, if the stream's creation time has changed since.
    pub(crate) fn add_listed(
        &mut self,
        stream: &JudgedAsset<'_>,
        old_sequence: Option<u64>,
        restart_ns: i64,
    ) {
        // A new mirror copies the old timestamps of its origin.
        let oldest_ns = stream.oldest_ns.filter(|_| !stream.is_mirror);
        self.is_over |= stream.created_ns <= restart_ns || oldest_ns.is_some_and(|it| it <= restart_ns);
        let has_moved_past = old_sequence.is_some_and(|old| stream.first_sequence > old);
        self.doubtful = self.doubtful.saturating_add(has_moved_past.into());
    }

    pub(crate) fn add_lost(&mut self) {
        self.lost = self.lost.saturating_add(1);
    }

    /// Records that the meta log went backwards in the restart, so that no new stream is an expired survivor. Returns
    /// whether the search goes on, because no survivor has been found.
    pub(crate) fn add_lost_log(&mut self) -> bool {
        (self.lost, self.doubtful) = (self.lost.max(1), 0);
        !self.is_over
    }

    /// Returns true once if no stream has survived. Call it only while no missing stream can still load.
    pub(crate) fn conclude(&mut self) -> bool {
        // One deletion that went unnoticed must not outweigh many streams whose messages have merely expired.
        let is_total = !self.is_over && self.lost > 0 && self.lost >= self.doubtful;
        self.is_over |= is_total;
        is_total
    }

    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

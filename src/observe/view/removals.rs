//! Remembers the peers that were removed from a meta group. The servers forget a removed peer at once, but its
//! old store stays dangerous, so only the peer's return clears the record.

use serde::{Deserialize, Serialize};

use super::ages::HistoryTimes;
use super::{GroupView, Removed, RemovedPeer, label};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::{Stamp, millis};

/// At most this many of the peers that were removed last are remembered.
const REMOVED_MAX: usize = 16;

/// The removed peers of one group, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Removals(Vec<RemovedPeer>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedRemovals(Vec<SavedRemoval>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedRemoval {
    id: PeerId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<Name>,
    #[serde(default)]
    run: Name,
    age_ms: u64,
    size_before: u64,
    state: Removed,
}

impl Removals {
    /// Adds removals. A known one keeps its time, because a watcher that takes over can find it a second time.
    pub(super) fn add(&mut self, removed: impl IntoIterator<Item = RemovedPeer>) {
        for peer in removed.into_iter().take(REMOVED_MAX) {
            if self.0.iter().all(|known| known.id != peer.id) {
                self.0.push(peer);
            }
        }
        self.0.sort_by_key(|peer| (peer.at.wall_ns(), peer.id));
        self.0.drain(..self.0.len().saturating_sub(REMOVED_MAX));
    }

    /// Forgets the peers that a working leader lists again, and returns the others. A leader without a quorum
    /// may be the removed server itself, which never learns of its removal behind a partition.
    pub(super) fn update(&mut self, group: &GroupView) -> Vec<RemovedPeer> {
        let is_listed = |id| group.peer(id).is_some_and(|peer| peer.leader || peer.row.is_some());
        self.0.retain(|peer| !(group.led && is_listed(peer.id)));
        self.0.clone()
    }

    pub(super) fn save(&self, now: Stamp) -> SavedRemovals {
        let saved = |RemovedPeer { id, name, run, at, size_before, state }| SavedRemoval {
            id,
            name,
            run,
            age_ms: millis(now.since(at)),
            size_before,
            state,
        };
        SavedRemovals(self.0.iter().cloned().map(saved).collect())
    }

    /// Adds the removals that another watcher saved, or this one before it restarted.
    pub(super) fn restore(&mut self, saved: SavedRemovals, times: HistoryTimes) {
        self.add(saved.0.into_iter().map(|SavedRemoval { id, name, run, age_ms, size_before, state }| {
            RemovedPeer { id, name, run, at: times.ago(age_ms), size_before, state }
        }));
    }
}

impl SavedRemovals {
    pub(super) fn labels(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|peer| label(peer.name.as_ref(), peer.id))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn equals_ignoring_ages(&self, other: &Self) -> bool {
        self.0.iter().map(|peer| peer.id).eq(other.0.iter().map(|peer| peer.id))
    }
}

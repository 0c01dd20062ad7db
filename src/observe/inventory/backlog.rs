//! How far the stream replicas of one server are behind the others, and whether they move.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::name::PeerId;
use crate::observe::census::{AssetKey, Census};

/// What one server still has to catch up.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub(crate) streams: u64,
    pub(crate) messages: u64,
    /// The most messages that it has lacked in this catch-up.
    pub(crate) peak: u64,
    /// When it was last seen to make progress.
    pub(crate) moved_ns: i64,
    /// The sequence of each replica that is behind. One can move and still lose ground to the publishers.
    #[serde(skip)]
    sequences: BTreeMap<AssetKey, u64>,
}

impl Backlog {
    /// Returns the backlog of each server that still lacks what another one held in the earlier census.
    pub(super) fn measure(earlier: &Census, later: &Census) -> BTreeMap<PeerId, Self> {
        let mut backlogs = BTreeMap::<PeerId, Self>::new();
        for (key, asset) in later.streams() {
            let Some(before) = earlier.assets.get(key) else { continue };
            let target = asset.target(before);
            let stored = asset.replicas.iter().map(|replica| replica.messages).max().unwrap_or(0);
            for member in asset.members().into_iter().filter(|member| later.servers.contains_key(member)) {
                let sequence = match (asset.replica(member), before.replica(member)) {
                    (Some(replica), _) if replica.sequence < target => replica.sequence,
                    (None, None) => 0,
                    // It has caught up, or the stream is being deleted.
                    _ => continue,
                };
                let backlog = backlogs.entry(member).or_default();
                backlog.streams += 1;
                // Messages that have expired need not be copied.
                backlog.messages = backlog.messages.saturating_add((target - sequence).min(stored));
                backlog.moved_ns = earlier.began.wall_ns();
                backlog.sequences.insert(key.clone(), sequence);
            }
        }
        backlogs
    }

    /// Continues the last measurement. Any replica that moves is progress, since a server limits how many
    /// catch up at a time.
    pub(super) fn after(self, before: Option<&Self>) -> Self {
        let Some(before) = before else { return Self { peak: self.messages, ..self } };
        let has_moved = |(key, then): (&AssetKey, &u64)| self.sequences.get(key).is_none_or(|now| now > then);
        let moved = if before.sequences.is_empty() {
            // Another watcher measured it.
            self.messages < before.messages
        } else {
            before.sequences.iter().any(has_moved)
        };
        let moved_ns = if moved { self.moved_ns } else { before.moved_ns };
        Self { peak: before.peak.max(self.messages), moved_ns, ..self }
    }
}

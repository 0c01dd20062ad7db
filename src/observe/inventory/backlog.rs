//! How far the stream replicas of one server are behind the others, and whether they are making progress.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::name::PeerId;
use crate::observe::asset_snapshot::AssetKey;
use crate::observe::replication::{JudgedAsset, ReplicaState};

/// The streams and messages on which one server is still behind.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CatchUpBacklog {
    pub(crate) streams: u64,
    pub(crate) messages: u64,
    /// The largest value of `messages` during this catch-up.
    pub(crate) peak: u64,
    /// When the server was last seen to make progress.
    pub(crate) moved_ns: i64,
    /// The last sequence of each replica that is behind. Progress is measured by sequence, because fast
    /// publishers can make the backlog grow even while a replica advances.
    #[serde(skip)]
    sequences: BTreeMap<AssetKey, u64>,
}

impl CatchUpBacklog {
    /// Adds each of the stream's replicas that is behind to its server's backlog. A stream that is stuck
    /// without a leader is skipped, because its replicas cannot catch up.
    pub(super) fn add(backlogs: &mut BTreeMap<PeerId, Self>, stream: &JudgedAsset<'_>, now_ns: i64) {
        let is_behind =
            |state, missing| state == ReplicaState::Behind || (state == ReplicaState::Full && missing > 0);
        let behind =
            stream.replicas.iter().filter(|(_, own)| is_behind(own.state, own.missing) && !stream.is_stuck);
        for (peer, replica) in behind {
            let backlog = backlogs.entry(*peer).or_default();
            backlog.streams += 1;
            backlog.messages = backlog.messages.saturating_add(replica.missing);
            backlog.moved_ns = now_ns;
            backlog.sequences.insert(stream.key.clone(), replica.sequence);
        }
    }

    /// Updates the peak and the time of the last progress from the previous measurement. One advancing
    /// replica counts as progress, because a server limits how many replicas catch up at a time.
    pub(super) fn after(self, before: Option<&Self>) -> Self {
        let Some(before) = before else { return Self { peak: self.messages, ..self } };
        let has_moved = |(key, then): (&AssetKey, &u64)| self.sequences.get(key).is_none_or(|now| now > then);
        let moved = if before.sequences.is_empty() {
            // The previous measurement was restored or came from another watcher, so it has no sequences.
            self.messages < before.messages
        } else {
            before.sequences.iter().any(has_moved)
        };
        let moved_ns = if moved { self.moved_ns } else { before.moved_ns };
        Self { peak: before.peak.max(self.messages), moved_ns, ..self }
    }
}

//! Distinguishes the deletion of an orphan from a deletion on purpose.
//!
//! Servers that have lost the meta log still load their streams, but run no Raft nodes for them, and delete them
//! as orphans 30 s later (nats-server, `checkForOrphans`; measured on 2.10.25 to 2.15.4). Healthy servers look the
//! same until they have replayed the log, and an R1 stream never has a Raft node. All streams therefore count as
//! orphans until a replicated one has its Raft nodes back, which shows that the log has survived.
//!
//! That is a guess, for when `RAFTZ` is unavailable or a new log has outgrown the old one. If the log has gone
//! backwards, every stream is an orphan, unless the log still has one that is at least as new, which shows in its
//! Raft nodes or in `HEALTHZ`.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{MessageLoss, StreamRecords};
use crate::base::name::PeerId;
use crate::observe::asset_snapshot::AssetKey;
use crate::observe::replication::{JudgedAsset, ReplicaState, quorum};

/// The streams from before a restart that the meta group may no longer know.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OrphanedStreams {
    /// The last known time before the restart. A stream that was created later says nothing about the old log.
    restart_ns: i64,
    /// When a replicated stream was last seen without its Raft nodes.
    pub(crate) seen_ns: i64,
    /// The account and the name of each stream.
    streams: BTreeSet<(Arc<str>, Arc<str>)>,
    /// When a refresh found that the meta log had gone backwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) proven_ns: Option<i64>,
    /// Whether that log still has older streams.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_partial: bool,
}

impl OrphanedStreams {
    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = AssetKey> {
        self.streams.iter().map(|(account, stream)| AssetKey::of_stream(account, stream))
    }
}

/// Collects what one inventory refresh shows about orphans.
#[derive(Default)]
pub(crate) struct OrphanSearch {
    restart_ns: i64,
    before: Option<OrphanedStreams>,
    /// The replicated streams from before the restart, with and without a quorum of Raft nodes.
    running: BTreeSet<AssetKey>,
    orphaned: BTreeSet<AssetKey>,
    /// Whether a server has loaded one of the `orphaned` streams since the last refresh.
    has_new_orphan: bool,
    created_later: BTreeSet<AssetKey>,
    /// Whether this refresh has found that the meta log went backwards.
    has_new_proof: bool,
    /// The latest creation time among the known streams that the meta log still has.
    newest_assigned_ns: Option<i64>,
}

fn entry(key: &AssetKey) -> (Arc<str>, Arc<str>) {
    (key.account.clone(), key.stream.clone())
}

impl OrphanSearch {
    /// `last_seen_ns` is when the servers of the last inventory were last seen. `lost_log_ns` is when the old meta log
    /// was, if this refresh has found that it went backwards.
    pub(crate) fn new(before: Option<OrphanedStreams>, last_seen_ns: i64, lost_log_ns: Option<i64>) -> Self {
        let restart_ns = before.as_ref().map_or(last_seen_ns, |it| it.restart_ns);
        Self {
            restart_ns: lost_log_ns.map_or(restart_ns, |ns| restart_ns.min(ns)),
            before,
            has_new_proof: lost_log_ns.is_some(),
            ..Self::default()
        }
    }

    pub(crate) fn is_proven(&self) -> bool {
        self.has_new_proof || self.before.as_ref().is_some_and(|it| it.proven_ns.is_some())
    }

    pub(crate) fn add_listed(
        &mut self,
        stream: &JudgedAsset<'_>,
        known: &StreamRecords,
        is_assigned: bool,
        may_lack_log: impl Fn(PeerId) -> bool,
    ) {
        let nodes = || {
            stream.members(|state| {
                state.votes() || [ReplicaState::Full, ReplicaState::Replaying].contains(&state)
            })
        };
        // Count the replicas that exist, because fewer peers may be left than the stream should have.
        let has_quorum = nodes().count() >= quorum(stream.replicas.len());
        let without_node = || stream.members(|state| state == ReplicaState::NoRaftNode);
        if stream.created_ns > self.restart_ns {
            self.created_later.insert(stream.key.clone());
        } else if stream.configured > 1 && has_quorum {
            self.running.insert(stream.key.clone());
        } else if stream.configured > 1 && without_node().next().is_some() {
            self.orphaned.insert(stream.key.clone());
            self.has_new_orphan |= without_node().any(may_lack_log);
        }
        if stream.created_ns <= self.restart_ns && (is_assigned || self.running.contains(stream.key)) {
            let created_ns = known.created_ns(stream.key).filter(|ns| *ns == stream.created_ns);
            self.newest_assigned_ns = self.newest_assigned_ns.max(created_ns);
        }
    }

    /// Whether a supposed orphan has its Raft nodes back. Other streams prove nothing, because a new one can look
    /// old: the time of the restart is only an estimate, by the watcher's clock.
    pub(crate) fn has_log_survived(&self) -> bool {
        let is_back =
            |before: &OrphanedStreams| self.running.iter().any(|key| before.streams.contains(&entry(key)));
        self.before.as_ref().is_some_and(|before| before.is_partial || is_back(before))
            || (self.is_proven() && self.newest_assigned_ns.is_some())
    }

    /// Turns a loss since the restart into an ordinary one, if the log has survived.
    pub(crate) fn revise(&self, mut loss: MessageLoss) -> MessageLoss {
        if loss.found_ns > self.restart_ns && self.has_log_survived() {
            loss.named.iter_mut().for_each(|stream| stream.was_orphan = false);
        }
        loss
    }

    /// Stops tracking a stream whose loss has been reported for another reason.
    pub(crate) fn forget(&mut self, key: &AssetKey) {
        if let Some(before) = &mut self.before {
            before.streams.remove(&entry(key));
        }
    }

    /// Returns the remaining orphans, and those that were deleted or replaced. `earlier` and `current` are the
    /// streams in the last inventory and in the new one.
    pub(crate) fn finish(
        &self,
        [earlier, mut current]: [BTreeSet<AssetKey>; 2],
        known: &StreamRecords,
        now_ns: i64,
    ) -> (Option<OrphanedStreams>, BTreeSet<AssetKey>) {
        let is_tracked = |key: &AssetKey| match &self.before {
            _ if self.has_new_proof => known.created_ns(key) <= Some(self.restart_ns),
            Some(before) => before.streams.contains(&entry(key)),
            None => self.has_new_orphan,
        };
        // The log has the streams in the order of their creation.
        let is_in_log = |key: &AssetKey| {
            self.is_proven() && known.created_ns(key).is_some_and(|ns| Some(ns) <= self.newest_assigned_ns)
        };
        let tracked: BTreeSet<AssetKey> =
            earlier.into_iter().filter(|key| is_tracked(key) && !is_in_log(key)).collect();
        let [running, orphaned] = [&self.running, &self.orphaned].map(|it| it.intersection(&tracked).count());
        let seen_ns = match &self.before {
            _ if self.has_new_proof => now_ns,
            // A few orphans are normal, because streams can be deleted while a server is down.
            None if orphaned <= running => return Default::default(),
            // One running stream shows that the log has survived. An orphan that an application creates again
            // doesn't count, because that resets its creation time (measured on 2.10.25 to 2.15.3).
            Some(before) if running > 0 && before.proven_ns.is_none() => return Default::default(),
            Some(before) if orphaned == 0 => before.seen_ns,
            Some(_) | None => now_ns,
        };
        current.retain(|key| !self.created_later.contains(key));
        let (kept, gone): (BTreeSet<_>, BTreeSet<_>) =
            tracked.into_iter().partition(|key| current.contains(key));
        let streams: BTreeSet<_> = kept.difference(&self.running).map(entry).collect();
        let proven_ns = self.before.as_ref().and_then(|it| it.proven_ns);
        let remaining = (!streams.is_empty()).then(|| OrphanedStreams {
            restart_ns: self.restart_ns,
            seen_ns,
            streams,
            proven_ns: proven_ns.or(self.has_new_proof.then_some(now_ns)),
            is_partial: self.has_log_survived(),
        });
        // Without a proof, what is gone in the first refresh may have been deleted before the restart.
        (remaining, if self.before.is_some() || self.has_new_proof { gone } else { BTreeSet::new() })
    }
}

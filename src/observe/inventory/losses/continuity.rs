//! Distinguishes a stream that was lost with the meta group's log from a stream that was deleted.
//!
//! Suppose that all servers restart from older copies of their store directories. They report a newer stream
//! as unassigned, exactly as if it had been deleted. But the log can roll back only while all servers are
//! down, and a stream can be deleted only while a quorum is running. So this module tracks the server
//! processes of the last inventory until they exit.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::SurvivorSearch;
use crate::base::name::{Name, PeerId};
use crate::observe::asset_snapshot::{AssetSnapshot, TargetServer};
use crate::observe::view::{Answer, Extent, GroupView, StoreUsage, restarted_together};

/// Tracks the server processes that listed their streams in the last inventory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProcessContinuity {
    #[serde(rename = "runs")]
    processes: BTreeMap<PeerId, ServerProcess>,
    /// When any of the tracked processes last responded.
    pub(crate) seen_ns: i64,
    /// Whether none of the tracked processes responded in the last epoch.
    pub(crate) has_ended: bool,
    /// What the group stored when all tracked processes last responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stored: Option<StoreUsage>,
    /// What has become of the streams since all tracked processes exited.
    #[serde(skip_serializing_if = "SurvivorSearch::is_unused")]
    pub(crate) survivors: SurvivorSearch,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct ServerProcess {
    id: Name,
    /// How many streams the server listed in the last inventory. `given_up` is the largest drop in its stream
    /// count since then.
    streams: u64,
    given_up: u64,
    /// Whether the server was offline while the others had a quorum. If so, its streams may have been deleted
    /// without our noticing.
    was_away: bool,
}

impl ProcessContinuity {
    /// Starts tracking the servers of a snapshot.
    pub(crate) fn of(snapshot: &AssetSnapshot, stored: StoreUsage) -> Self {
        let processes = snapshot.servers.iter().map(|(peer, server)| {
            (*peer, ServerProcess { id: server.run.clone(), streams: server.totals.0, ..Default::default() })
        });
        Self {
            processes: processes.collect(),
            seen_ns: snapshot.began.wall_ns(),
            stored: Some(stored),
            ..Self::default()
        }
    }

    /// Records which tracked processes responded in this epoch. Returns whether the inventory should be saved,
    /// because a server's stream count has dropped, or because all processes have gone silent or one has returned.
    pub(crate) fn follow(&mut self, group: &GroupView, now_ns: i64) -> bool {
        let answering = |peer: PeerId, run: &ServerProcess| {
            group.peer(peer).filter(|it| it.answer == Answer::Member && it.server_id == run.id)
        };
        let has_ended = self.processes.iter().all(|(peer, run)| answering(*peer, run).is_none());
        let mut has_changed = std::mem::replace(&mut self.has_ended, has_ended) != has_ended;
        if has_ended {
            return has_changed && !self.processes.is_empty();
        }
        self.seen_ns = now_ns;
        if self.processes.iter().all(|(peer, run)| answering(*peer, run).is_some()) {
            self.stored = Some(StoreUsage::of_group(group));
        }
        for (peer, run) in &mut self.processes {
            let Some(peer) = answering(*peer, run) else {
                run.was_away |= group.led && !group.quorum_gone();
                continue;
            };
            let fewer =
                TargetServer::totals_of(peer).map_or(0, |(streams, _)| run.streams.saturating_sub(streams));
            has_changed |= fewer > run.given_up;
            (run.given_up, run.was_away) = (run.given_up.max(fewer), false);
        }
        has_changed
    }

    /// Whether all servers restarted together: every tracked process is gone, and none appears in `snapshot`.
    pub(crate) fn is_broken(&self, snapshot: &AssetSnapshot) -> bool {
        let ids =
            self.processes.iter().filter_map(|(peer, it)| Some((&it.id, &snapshot.servers.get(peer)?.run)));
        self.has_ended && !self.processes.is_empty() && restarted_together(ids, Extent::All)
    }

    /// Whether we would have noticed the deletion of a stream on `members`. That requires one of them to have
    /// stayed online, reporting its stream count, for as long as the group had a quorum.
    pub(crate) fn has_watched(&self, members: &BTreeSet<PeerId>) -> bool {
        members.iter().any(|peer| self.processes.get(peer).is_some_and(|run| !run.was_away))
    }

    /// Whether a server listed streams in the last inventory, and has reported none since.
    pub(crate) fn has_given_up_all(&self, peer: &PeerId) -> bool {
        self.processes.get(peer).is_some_and(|run| run.streams > 0 && run.given_up >= run.streams)
    }

    /// Whether deletions can explain `gone` missing streams, because a server's stream count dropped by that
    /// many before it exited. Only numbers are compared, because a poll doesn't show which streams were
    /// deleted.
    pub(crate) fn explains(&self, gone: usize) -> bool {
        self.processes.values().map(|run| run.given_up).max() >= Some(gone as u64)
    }
}

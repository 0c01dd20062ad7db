//! Tells a stream that was lost with the meta group's log from one that somebody deleted.
//!
//! Servers that start on older copies of their stores deny a newer stream, just as they deny a deleted one. The log
//! can go back only while all servers are down, and a stream can be deleted only while a quorum runs. So this
//! follows the server processes of the last inventory until they end.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::name::{Name, PeerId};
use crate::observe::asset_snapshot::{AssetSnapshot, TargetServer};
use crate::observe::view::{Answer, GroupView};

/// What the epochs have shown of the processes that listed their streams.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProcessContinuity {
    #[serde(rename = "runs")]
    processes: BTreeMap<PeerId, ServerProcess>,
    /// When one of them last answered.
    seen_ns: i64,
    /// Whether none of them answered in the last epoch.
    has_ended: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ServerProcess {
    id: Name,
    /// How many streams it listed, and how many fewer it has reported since.
    streams: u64,
    given_up: u64,
    /// Whether it was offline while the others had a quorum. Its streams may have been deleted unseen.
    was_away: bool,
}

impl ProcessContinuity {
    /// Begins anew with the servers of a snapshot.
    pub(crate) fn of(snapshot: &AssetSnapshot) -> Self {
        let processes = snapshot.servers.iter().map(|(peer, server)| {
            (
                *peer,
                ServerProcess {
                    id: server.run.clone(),
                    streams: server.totals.0,
                    given_up: 0,
                    was_away: false,
                },
            )
        });
        Self { processes: processes.collect(), seen_ns: snapshot.began.wall_ns(), has_ended: false }
    }

    /// Takes in an epoch. Returns whether a server has given up a stream, which is worth saving.
    pub(crate) fn follow(&mut self, group: &GroupView, now_ns: i64) -> bool {
        let answering = |peer: PeerId, run: &ServerProcess| {
            group.peer(peer).filter(|it| it.answer == Answer::Member && it.server_id == run.id)
        };
        self.has_ended = self.processes.iter().all(|(peer, run)| answering(*peer, run).is_none());
        if self.has_ended {
            return false;
        }
        self.seen_ns = now_ns;
        let mut has_dropped = false;
        for (peer, run) in &mut self.processes {
            let Some(peer) = answering(*peer, run) else {
                run.was_away |= group.led && !group.quorum_gone();
                continue;
            };
            let fewer =
                TargetServer::totals_of(peer).map_or(0, |(streams, _)| run.streams.saturating_sub(streams));
            has_dropped |= fewer > run.given_up;
            (run.given_up, run.was_away) = (run.given_up.max(fewer), false);
        }
        has_dropped
    }

    /// Whether every server has restarted since, and no inventory has seen an old and a new one run together.
    pub(crate) fn is_broken(&self, snapshot: &AssetSnapshot) -> bool {
        let has_stayed = |(peer, run): (&PeerId, &ServerProcess)| {
            snapshot.servers.get(peer).is_some_and(|it| it.run == run.id)
        };
        self.has_ended && !self.processes.is_empty() && !self.processes.iter().any(has_stayed)
    }

    /// Whether one of these servers ran for as long as their stream could be deleted.
    pub(crate) fn has_watched(&self, members: &BTreeSet<PeerId>) -> bool {
        members.iter().any(|peer| self.processes.get(peer).is_some_and(|run| !run.was_away))
    }

    /// Whether this time came after the last of the processes had ended.
    pub(crate) fn ended_before(&self, time_ns: i64) -> bool {
        self.seen_ns < time_ns
    }

    /// Whether the servers gave up so many streams before they ended. An epoch does not show which ones.
    pub(crate) fn explains(&self, gone: usize) -> bool {
        self.processes.values().map(|run| run.given_up).max() >= Some(gone as u64)
    }
}

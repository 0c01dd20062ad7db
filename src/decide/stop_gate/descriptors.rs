//! Servers that have run out of file descriptors. Such a server keeps its connections and follows its leaders, so it
//! looks healthy until an election makes it store its vote.
//!
//! No reply counts descriptors. On Linux, however, a server opens a file in `/proc` for each `STATSZ`, and reports a
//! memory use of 0 if it cannot (nats-server `server/pse/pse_linux.go`; measured on 2.10.25 to 2.15.4).

use std::collections::BTreeMap;
use std::time::Duration;

use super::snapshots::GroupSnapshots;
use crate::base::name::Name;
use crate::base::stamp::between;
use crate::observe::asset_snapshot::MetaLogTimes;
use crate::observe::epoch::EpochData;
use crate::observe::view::PeerView;
use crate::observe::wire::health::is_out_of_descriptors;
use crate::observe::wire::version::loses_meta_snapshot_without_descriptors;

/// A server repeats a failed meta snapshot after this long (`monitorCluster`, measured on 2.12.8).
const SNAPSHOT_RETRY: Duration = Duration::from_secs(15);
/// How much that interval may vary.
const RETRY_MARGIN: Duration = Duration::from_secs(5);

/// The memory use in the last `STATSZ` reply of each server, by server ID.
#[derive(Debug, Default)]
pub(super) struct DescriptorEvidence(BTreeMap<Name, u64>);

impl DescriptorEvidence {
    pub(super) fn add_epoch(&mut self, epoch: &EpochData) {
        self.0.extend(epoch.statsz.iter().filter_map(|it| Some((it.server.id.clone(), it.memory?))));
    }

    /// Whether every server reports 0, as those without `/proc` always do.
    pub(super) fn is_inconclusive(&self) -> bool {
        !self.0.is_empty() && self.0.values().all(|memory| *memory == 0)
    }

    pub(super) fn has_none_left(&self, peer: &PeerView) -> bool {
        self.0.get(&peer.server_id) == Some(&0) && !self.is_inconclusive()
    }

    /// Whether the peer may have deleted its meta snapshot because it couldn't open it. If it starts without one, it
    /// knows only the streams in the rest of its log, and deletes the others as orphans.
    pub(super) fn may_lack_meta_snapshot(&self, peer: &PeerView, snapshots: &GroupSnapshots) -> bool {
        let write_error = snapshots.earlier.faults.meta_write_error(peer.id);
        peer.load.as_ref().is_some_and(|load| loses_meta_snapshot_without_descriptors(load.version.as_str()))
            && (self.has_none_left(peer)
                || write_error.is_some_and(|error| is_out_of_descriptors(&error))
                || snapshots.earlier.meta_logs.get(&peer.id).is_some_and(awaits_snapshot_retry))
    }
}

/// Whether a server's last meta snapshot has failed, and the next attempt is still to come. `JSZ` dates every attempt,
/// but only a successful one removes the older entries from the log.
fn awaits_snapshot_retry(&MetaLogTimes { listed_ns, snapshot_ns, oldest_entry_ns }: &MetaLogTimes) -> bool {
    oldest_entry_ns.is_some_and(|oldest_ns| between(oldest_ns, snapshot_ns) > SNAPSHOT_RETRY - RETRY_MARGIN)
        && between(snapshot_ns, listed_ns) < SNAPSHOT_RETRY + RETRY_MARGIN
}

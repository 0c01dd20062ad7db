//! Whether a watcher has finished checking the streams for losses. A command sees only the present, in which a stream
//! that a restart has emptied looks healthy, so it must not say OK before the watcher has compared.

use std::time::Duration;

use super::{Inventory, LOSS_SHOWN, MessageLoss};
use crate::base::name::PeerId;
use crate::base::stamp::between;
use crate::observe::replication::JudgedAsset;
use crate::observe::view::{Answer, GroupView, PeerView};

/// How long an emptied store puts the others in doubt. That leaves time to roll back, but lets a replaced disk expire.
const EMPTIED_STORE_COUNTS: Duration = Duration::from_hours(24);

/// Why an inventory doesn't rule out that the servers are losing streams or messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The servers run no Raft nodes for their streams, and may delete them as orphans.
    Orphans,
    /// Messages are lost. The page follows at the watcher's next poll.
    Loss,
    /// This peer has not listed its streams since it returned.
    Unmeasured(PeerId),
    /// The next refresh will confirm or rule out a loss.
    Suspected,
}

impl Inventory {
    /// Returns the most serious doubt. A peer that has never listed its streams raises none, because there is nothing
    /// to compare them with. Nor does one that the watcher cannot ask, because that doubt would never end.
    pub(crate) fn doubt(&self, group: &GroupView, now_ns: i64) -> Option<Doubt> {
        let is_unmeasured = |peer: &&PeerView| {
            let is_running = peer.answer == Answer::Member && !peer.outsider;
            let is_listable = self.hosts.contains_key(&peer.id) && !self.skipped.contains(&peer.id);
            is_running && is_listable && self.measured(peer).is_none()
        };
        let pages = |loss: &MessageLoss| loss.has_orphans() || loss.is_critical();
        if self.recent_orphans(now_ns).is_some() {
            Some(Doubt::Orphans)
        } else if self.total_loss.is_some() || self.recent_losses(now_ns).any(pages) {
            Some(Doubt::Loss)
        } else {
            let unmeasured = group.peers.iter().find(is_unmeasured).map(|peer| Doubt::Unmeasured(peer.id));
            unmeasured.or(self.suspects_loss.then_some(Doubt::Suspected))
        }
    }

    /// Whether every running peer has listed its streams, and nothing is wrong with them or in doubt.
    pub(crate) fn is_all_clear(&self, group: &GroupView, now_ns: i64) -> bool {
        let mut running = group.peers.iter().filter(|peer| peer.answer == Answer::Member && !peer.outsider);
        running.all(|peer| self.measured(peer).is_some())
            && self.placements.iter().all(|placement| placement.condition.is_healthy())
            && self.doubt(group, now_ns).is_none()
    }

    /// Whether the peer has lately come back with an emptied file stream, and has not been restarted since.
    pub(crate) fn came_back_empty(&self, peer: &PeerView, now_ns: i64) -> bool {
        let found = self.measured(peer).and_then(|host| host.emptied_ns);
        found.is_some_and(|ns| between(ns, now_ns) < EMPTIED_STORE_COUNTS)
    }

    /// Returns the message losses that are recent enough to report, oldest first.
    pub(crate) fn recent_losses(&self, now_ns: i64) -> impl Iterator<Item = &MessageLoss> {
        self.losses.iter().filter(move |loss| between(loss.found_ns, now_ns) < LOSS_SHOWN)
    }

    /// Returns the last sequence that a file stream has had, if it is lower now. The stream must have been listed
    /// after this inventory was taken.
    pub(crate) fn fallen_from(&self, stream: &JudgedAsset<'_>) -> Option<u64> {
        let is_comparable = stream.key.consumer.is_none() && !stream.in_memory && !stream.is_mirror;
        self.records.last(stream.key).filter(|earlier| {
            is_comparable && *earlier > stream.sequence && self.records.before_recreation(stream).is_none()
        })
    }
}

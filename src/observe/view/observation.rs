//! One epoch's observation of one peer, which is the input to the peer's trackers.

use super::{Answer, GroupView};
use crate::base::name::{Name, PeerId};
use crate::base::rules::Rules;
use crate::observe::epoch::EpochData;
use crate::observe::wire::{Meta, Reply, Row};

/// The maximum number of other servers whose report on a peer (its state, or a route to it) appears in the
/// peer's view. Further reports still count as evidence.
pub(super) const REPORTERS_MAX: usize = 64;

pub(crate) struct Observation<'a> {
    pub(super) id: PeerId,
    pub(super) answer: Answer,
    pub(super) epoch: &'a EpochData,
    pub(super) rules: &'a Rules,
    /// The view of the peer's group, in which the peers and timers are not filled in yet.
    pub(super) group: &'a GroupView,
    /// The peer's entry in the leader's peer list.
    pub(super) row: Option<&'a Row>,
    /// The peer's own reply, if it responded as part of a meta group.
    pub(super) reply: Option<(&'a Reply, &'a Meta)>,
    /// The peer's last known server ID.
    pub(super) run: Option<&'a Name>,
    pub(super) member: bool,
    /// Whether the peer now belongs to another group.
    pub(super) moved: bool,
    /// Whether a follower that has met the peer flags it as offline.
    pub(super) flagged_by_follower: bool,
    /// Whether any other peer of the group responded.
    pub(super) others_respond: bool,
    /// Whether so few peers respond that we may be on the minority side of a partition.
    pub(super) may_be_partitioned: bool,
    /// Whether the leader's list shows a recent contact with enough peers. If not, the list may be outdated.
    pub(super) leader_hears_majority: bool,
}

impl Observation<'_> {
    /// Whether the peer failed to respond although the epoch ended normally and other peers responded.
    pub(super) fn is_missed(&self) -> bool {
        self.answer == Answer::None && self.member && self.others_respond && self.epoch.proves_absence()
    }

    /// Whether the leader's list omits the peer although no quorum could have committed its removal.
    pub(super) fn has_unagreed_removal(&self) -> bool {
        self.group.unagreed_removal.as_ref().is_some_and(|held| held.lacks.contains(&self.id))
    }

    /// Whether a message with this domain and server ID came from the peer's current server process, rather
    /// than from an earlier process or another server with the same name.
    pub(super) fn has_sent(&self, domain: &Name, run: &Name) -> bool {
        *domain == self.group.domain && self.run.is_none_or(|known| known == run || known.is_empty())
    }
}

//! What one epoch shows of one peer: the input of its trackers.

use super::{Answer, GroupView};
use crate::base::name::{Name, PeerId};
use crate::base::rules::Rules;
use crate::observe::epoch::EpochData;
use crate::observe::wire::{Meta, Reply, Row};

/// At most this many reporters and routes are listed for one peer. All of them count as evidence.
pub(super) const REPORTERS_MAX: usize = 64;

pub(crate) struct Observation<'a> {
    pub(super) id: PeerId,
    pub(super) answer: Answer,
    pub(super) epoch: &'a EpochData,
    pub(super) rules: &'a Rules,
    /// Its group, still without peers and clocks.
    pub(super) group: &'a GroupView,
    /// Its row in the authoritative list.
    pub(super) row: Option<&'a Row>,
    /// Its own reply, as a member.
    pub(super) reply: Option<(&'a Reply, &'a Meta)>,
    /// The id of its last known run.
    pub(super) run: Option<&'a Name>,
    pub(super) member: bool,
    /// Whether it now belongs to another group.
    pub(super) moved: bool,
    /// Whether another member of its group answered.
    pub(super) others_respond: bool,
    /// Whether too few members answer to tell that our side is not the one that is cut off.
    pub(super) may_be_partitioned: bool,
    /// Whether the leader's list shows a recent contact to enough peers. If not, the list may be outdated.
    pub(super) leader_hears_majority: bool,
}

impl Observation<'_> {
    /// Whether it gave no answer although it had the time and others answered.
    pub(super) fn is_missed(&self) -> bool {
        self.answer == Answer::None && self.member && self.others_respond && self.epoch.proves_absence()
    }

    /// Whether the list lacks it without an agreed removal.
    pub(super) fn has_unagreed_removal(&self) -> bool {
        self.group.unagreed_removal.as_ref().is_some_and(|held| held.lacks.contains(&self.id))
    }

    /// Whether a message is its own: not that of another run, or of a server of the same name elsewhere.
    pub(super) fn has_sent(&self, domain: &Name, run: &Name) -> bool {
        *domain == self.group.domain && self.run.is_none_or(|known| known == run || known.is_empty())
    }
}

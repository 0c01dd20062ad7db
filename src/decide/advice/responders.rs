//! What the advice needs to know about all responding peers of a group. It is collected once, because reading every
//! peer for each fault would be quadratic.

use crate::base::name::PeerId;
use crate::observe::view::{Answer, GroupView, PeerView};
use crate::observe::wire::has_rescue;
use crate::observe::wire::version::{deletes_redeclared_streams, removal_resets_consumers};

/// The facts about a group's responding peers that are the same for each of its faults.
#[derive(Clone, Copy)]
pub(crate) struct Responders {
    /// A server that responds as a peer.
    pub(super) any_member: Option<PeerId>,
    /// Whether all of them run a version that can lower the quorum.
    pub(super) can_rescue: bool,
    /// The first of them whose version can empty R1 streams when it starts.
    pub(super) with_unsafe_version: Option<PeerId>,
    /// The first two peers on whose version a removal may reset R1 consumers.
    resetting: [Option<PeerId>; 2],
}

impl Responders {
    pub(crate) fn of(group: &GroupView) -> Self {
        let versions = || group.peers.iter().filter_map(|peer| Some((peer.id, peer.version()?)));
        let member = group.peers.iter().find(|peer| peer.answer == Answer::Member);
        // The version of a peer that doesn't respond is unknown, so it counts as old.
        let may_reset = |peer: &&PeerView| peer.version().is_none_or(removal_resets_consumers);
        let mut resetting = group.peers.iter().filter(may_reset).map(|peer| peer.id);
        Self {
            any_member: member.map(|peer| peer.id),
            can_rescue: versions().all(|(_, version)| has_rescue(version)),
            with_unsafe_version: versions()
                .find(|(_, version)| deletes_redeclared_streams(version))
                .map(|(id, _)| id),
            resetting: [resetting.next(), resetting.next()],
        }
    }

    /// Whether a peer that remains after the removal of `removed` may reset R1 consumers.
    pub(super) fn may_reset_consumers(&self, removed: PeerId) -> bool {
        self.resetting.iter().flatten().any(|peer| *peer != removed)
    }
}

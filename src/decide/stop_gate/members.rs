//! Evaluates the peers of a meta group, and its remaining quorum, from one poll.

use std::collections::BTreeSet;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use crate::base::name::{Name, PeerId};
use crate::observe::replication::{keeps_up, quorum};
use crate::observe::view::{Answer, GroupView, PeerView, Route};

/// Servers flag a silent peer as offline only after this long, so an earlier flag means that the peer
/// announced its stop.
const SWEEP_MIN: Duration = Duration::from_secs(140);

/// How many peers of a Raft group would be in sync after the stop, and how many its quorum needs.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct RemainingQuorum {
    /// The name that identifies the meta group, such as `default`.
    pub(crate) group: Name,
    /// How many of the remaining peers are in sync.
    pub(crate) in_sync: usize,
    /// How many peers are needed for a quorum.
    pub(crate) needed: usize,
    /// Why the other remaining peers don't count as in sync.
    pub(crate) because: Vec<String>,
}

impl RemainingQuorum {
    pub(crate) fn holds(&self) -> bool {
        self.in_sync >= self.needed
    }
}

/// Whether a silent peer may just need longer to reply, because no leader reports it as offline or out of
/// contact.
pub(super) fn may_miss_a_distant_peer(group: &GroupView) -> bool {
    let may_run = |peer: &PeerView| {
        peer.answer == Answer::None
            && peer.row.as_ref().is_none_or(|row| !row.offline && keeps_up(row.active_ns, 0))
    };
    group.silent_leader.is_some() || group.members().any(may_run)
}

/// Whether the meta leader flags a peer as offline, or has stopped hearing from it. Such a peer may still
/// respond, and list replicas that look healthy: it is in lame duck mode, or cannot write its meta log.
pub(super) fn is_out(peer: &PeerView) -> bool {
    peer.row.as_ref().is_some_and(|row| row.offline) || has_stopped_following(peer)
}

/// Whether the meta leader has heard from a peer in its term, but not recently.
pub(super) fn has_stopped_following(peer: &PeerView) -> bool {
    peer.row.as_ref().is_some_and(|row| row.active_ns > 0 && !keeps_up(row.active_ns, 0))
}

/// Whether some peer follows a competing leader. A claim to lead is not enough, because a former leader whose
/// disk has failed keeps claiming leadership without any followers.
fn is_disputed(group: &GroupView, leader: &Name) -> bool {
    let competitors = || group.claimants.iter().filter(|claimant| *claimant != leader);
    group.named_leaders.iter().any(|(member, named)| {
        competitors().any(|competitor| competitor != member && named.as_ref() == Some(competitor))
    })
}

/// Whether the meta leader flags the peer as offline because it has announced its stop.
pub(super) fn has_announced_its_stop(peer: &PeerView) -> bool {
    let row = peer.row.as_ref().filter(|row| row.offline && row.name.is_some());
    row.is_some_and(|row| row.last_contact().is_none_or(|ago| ago < SWEEP_MIN))
}

/// Returns a sentence that explains why a peer doesn't count towards a quorum.
pub(super) fn absence(peer: &PeerView, name: &str) -> String {
    // In lame duck mode, older servers stop responding but keep their routes.
    let runs =
        peer.answer != Answer::None || peer.symptoms.routes.values().any(|route| *route == Route::Held);
    let is_in_contact = peer.row.as_ref().is_some_and(|row| !row.offline && keeps_up(row.active_ns, 0));
    let text = if runs && has_announced_its_stop(peer) {
        "is in lame duck mode"
    } else if peer.answer == Answer::Member {
        "is not keeping up with the meta leader"
    } else if peer.answer == Answer::None && is_in_contact {
        "is not responding"
    } else {
        "is offline"
    };
    format!("{name} {text}")
}

/// Counts the peers of the meta group that would still be in sync after the stop.
pub(super) fn meta_quorum(group: &GroupView, stopping: &BTreeSet<PeerId>) -> RemainingQuorum {
    let size = group.members().count().max(usize::try_from(group.size.unwrap_or(0)).unwrap_or(usize::MAX));
    let mut left =
        RemainingQuorum { group: group.key.clone(), in_sync: 0, needed: quorum(size), because: Vec::new() };
    let Some(leader) =
        group.authority.as_ref().filter(|leader| leader.complete && !is_disputed(group, &leader.name))
    else {
        left.because.push("no meta leader could be confirmed".to_owned());
        return left;
    };
    for peer in group.members().filter(|peer| !stopping.contains(&peer.id)) {
        let named = peer.name.as_ref().and_then(|name| group.named_leaders.get(name)?.as_ref());
        let row = peer.row.as_ref().filter(|row| !row.offline && !row.offline_unreadable);
        let follows = named == Some(&leader.name) && row.is_some_and(|row| keeps_up(row.active_ns, row.lag));
        if peer.answer == Answer::Member && (follows || peer.id == leader.peer) {
            left.in_sync += 1;
        } else {
            left.because.push(absence(peer, &peer.label()));
        }
    }
    left
}

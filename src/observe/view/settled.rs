//! Whether a group is in a steady state: only then no routes need to be asked for, and a change of its domain
//! is complete.

use super::history::GroupHistory;
use super::{Answer, Contact, GroupView, PeerView, Symptoms};
use crate::observe::epoch::EpochData;

/// The group must have one leader with a complete list in which every peer is current. Every peer must answer as
/// a member. There must be no suspicion, and no remembered evidence against a peer.
pub(super) fn is_settled(view: &GroupView, group: &GroupHistory, epoch: &EpochData) -> bool {
    let led = view.authority.as_ref().is_some_and(|leader| {
        leader.complete && leader.accounts_for_all && leader.uncertain == 0 && view.claimants.len() == 1
    });
    let clocks = [view.leaderless, view.claimed, view.unheard, view.short, view.disagreement];
    let agreed = view.led
        && view.heard
        && !view.followed
        && !group.leader_unseen
        && group.has_list
        && group.conflicting_leader_replies.is_none()
        && clocks.iter().all(Option::is_none)
        && view.unagreed_removal.is_none()
        && view.sizes.is_none()
        && view.unreadable_leader.is_none()
        && view.silent_leader.is_none()
        && view.without_list.is_empty()
        && view.outsiders.is_empty();
    let all = group.members.len() == view.peers.len() && group.peers.len() == view.peers.len();
    let remembered = group.last_online.as_ref().map(|(online, _)| online) == view.last_online.as_ref();
    led && agreed && all && remembered && view.peers.iter().all(|peer| is_healthy(peer, epoch))
}

fn is_healthy(peer: &PeerView, epoch: &EpochData) -> bool {
    let listed = peer.row.as_ref().is_some_and(|row| row.current && !row.offline && !row.offline_unreadable);
    let takes_part = peer.member && peer.online && peer.answer == Answer::Member;
    let has_a_place = peer.leader || (listed && peer.contact == Contact::Fresh && peer.known_to_leader);
    let watched = peer.watched_since_heard && peer.last_heard == Some(epoch.closed);
    // Healthy servers are asked for their routes, too, and that they answer is no evidence against them.
    let healthy = Symptoms { answers_statsz: peer.symptoms.answers_statsz, ..Symptoms::default() };
    takes_part && has_a_place && !peer.outsider && *peer.symptoms == healthy && watched
}

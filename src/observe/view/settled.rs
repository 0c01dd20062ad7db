//! Decides whether a group is in a healthy steady state. Such a group needs no extra route checks, and a
//! domain change is complete only in this state.

use super::history::GroupHistory;
use super::{Answer, Contact, GroupView, PeerView, Symptoms};
use crate::observe::epoch::EpochData;

/// Whether the group has one leader with a complete list, every peer is current and responds normally, and no
/// timer or tracker holds evidence of a problem.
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
    // Ignore `answers_statsz`, because periodic route checks set it for healthy servers too.
    let healthy = Symptoms { answers_statsz: peer.symptoms.answers_statsz, ..Symptoms::default() };
    takes_part && has_a_place && !peer.outsider && *peer.symptoms == healthy && watched
}

//! Builds the view of a single domain, provided that it is completely healthy.

use super::{Answer, GroupView, History, Opinion, PeerView, merge};
use crate::base::rules::Rules;
use crate::observe::epoch::EpochData;
use crate::observe::wire::Reply;

/// Returns the view of a domain's meta group, if it is completely healthy. `replies` must hold one reply from
/// each server of the domain, ordered by peer.
///
/// Returns `None` unless all servers follow one leader, the leader lists exactly these servers and all as
/// current, and the replies give rise to no warning or note.
pub fn healthy_group(replies: &[Reply], epoch: &EpochData, rules: &Rules) -> Option<GroupView> {
    let domain = &replies.first()?.server.domain;
    let mut part = epoch.clone();
    part.replies = replies.to_vec();
    part.respondents.retain(|respondent| respondent.key.domain == *domain);
    part.conflicts.retain(|conflict| conflict.server.domain == *domain);
    let view = merge(&part, &mut History::default(), rules);
    let is_usual = view.remarks().next().is_none();
    let [group] = <[GroupView; 1]>::try_from(view.groups).ok()?;
    let leader = group.authority.as_ref().filter(|authority| authority.complete)?;
    let is_followed = group.named_leaders.values().all(|named| named.as_ref() == Some(&leader.name));
    let is_healthy = |peer: &PeerView| {
        let is_current = peer.leader || peer.row.as_ref().is_some_and(|row| row.current);
        let is_accused = peer.opinions.iter().any(|(_, opinion)| *opinion == Opinion::Offline);
        peer.answer == Answer::Member && peer.online && is_current && !is_accused
    };
    (is_usual && is_followed && group.peers.iter().all(is_healthy)).then_some(group)
}

//! Who is a member of a meta group, and how large the group is by the last agreement.
//!
//! A leader's complete list shows the members. If the list lacks a member, it counts only if a majority of
//! the *remaining* members could have agreed: that is the quorum under which servers commit a removal.
//!
//! No smaller number proves a removal. A leader shrinks its list and its `quorum_needed` before the commit,
//! and from 2.12.12 and 2.14.3 on so does each follower that has stored the entry (nats-server,
//! `server/raft.go`, `sendMembershipChange`; measured on 2.10.25, 2.14.6 and 2.15.1).

use std::collections::{BTreeMap, BTreeSet};

use super::contact::HEARD_LATER_MIN;
use super::history::{CLUSTERS_MAX, GroupHistory, History, PeerHistory};
use super::leader::PeerReplies;
use super::opinions::Opinions;
use super::reply_index::ReplyIndex;
use super::{Answer, Authority, PeerView, Removed, Streak, UnagreedRemoval, label};
use crate::base::name::{Name, PeerId};
use crate::base::rules::{HEARD_LATELY, STANDING_EPOCHS_MIN};
use crate::observe::epoch::{EpochData, ServerKey};
use crate::observe::wire::{AdvisoryKind, Meta, Reply, Row, decides_alone};

/// At most this many peers are remembered, apart from those that an epoch shows or a complete list has.
const PEERS_MAX: usize = 4_096;

/// What one epoch shows of the members of one group.
pub(super) struct MembershipEvidence<'a> {
    pub(super) epoch: &'a EpochData,
    pub(super) reply_index: &'a ReplyIndex<'a>,
    pub(super) history: &'a History,
    pub(super) members: &'a PeerReplies<'a>,
    pub(super) authority: Option<&'a Authority>,
    /// The reply of the authoritative leader.
    pub(super) leader: Option<(&'a Reply, &'a Meta)>,
    /// The rows of the leader's list.
    pub(super) list: &'a BTreeMap<PeerId, &'a Row>,
}

impl MembershipEvidence<'_> {
    /// Learns names, members, size and quorum from a list. Before the first list, it learns them from the
    /// members that answer and the peers that they list.
    pub(super) fn learn(&self, group: &mut GroupHistory) {
        self.learn_names_and_clusters(group);
        match (self.authority, self.leader) {
            (Some(authority), Some((_, meta))) if authority.complete => {
                self.apply_list(group, authority, meta)
            }
            (Some(_), Some((_, meta))) => self.apply_size(group, meta),
            (_, _) => {}
        }
        if !group.has_list {
            self.learn_without_a_list(group);
        } else if self.authority.is_none() {
            self.learn_remaining_peers(group);
        }
    }

    /// Saved alerts only name the members that they are about. The peers that the answering members list
    /// belong to the group too, and up to 2.14, where only a leader lists any, the answering members
    /// themselves. This holds as long as the total does not exceed the known size.
    fn learn_remaining_peers(&self, group: &mut GroupHistory) {
        if group.size.is_none_or(|size| group.members.len() as u64 >= size) {
            return;
        }
        let rows = self.members.values().flat_map(|(_, meta)| &meta.rows).map(|row| row.peer);
        let without_list = self.members.iter().filter(|(_, (_, meta))| meta.rows.is_empty() && meta.size > 0);
        let without_list = without_list.map(|(id, _)| *id);
        let all: BTreeSet<PeerId> = rows.chain(without_list).chain(group.members.iter().copied()).collect();
        if group.size.is_some_and(|size| all.len() as u64 <= size) {
            group.members = all;
        }
    }

    fn learn_names_and_clusters(&self, group: &mut GroupHistory) {
        let clusters = self.members.values().map(|(reply, _)| &reply.server.cluster);
        let room = CLUSTERS_MAX.saturating_sub(group.clusters.len());
        group.clusters.extend(clusters.filter(|cluster| !cluster.is_empty()).take(room).cloned());
        for (id, (reply, _)) in self.members {
            group.peers.entry(*id).or_default().name = Some(reply.server.name.clone());
        }
        for (id, row) in self.list {
            let peer = group.peers.entry(*id).or_default();
            if peer.name.is_none() || row.name.is_some() {
                peer.name.clone_from(&row.name);
            }
            peer.known_to_leader |= row.name.is_some() || row.lag > 0 || row.current || row.active_ns > 0;
        }
    }

    /// Takes over a complete list, if enough members could have agreed on it.
    fn apply_list(&self, group: &mut GroupHistory, authority: &Authority, meta: &Meta) {
        let listed: BTreeSet<PeerId> = self.list.keys().copied().chain([authority.peer]).collect();
        let lacks: BTreeSet<PeerId> = group.members.difference(&listed).copied().collect();
        let is_smaller = group.has_list && !lacks.is_empty();
        let is_agreed = !is_smaller || self.is_agreed(group, &listed, &lacks, meta);
        group.online_before_gap = None;
        if !is_agreed {
            let streak = group.unagreed_removal.as_ref().map(|held| held.streak);
            let streak = Streak::again(streak, self.epoch);
            group.unagreed_removal = Some(UnagreedRemoval { streak, reported: listed.len() as u64, lacks });
            group.members.extend(listed);
            let size = group.members.len() as u64;
            group.size = Some(group.size.map_or(size, |known| known.max(size)));
            return;
        }
        if is_smaller {
            let from = group.size.unwrap_or(group.members.len() as u64);
            let removed = lacks.iter().map(|id| as_removed(*id, group.peers.get(id)));
            group.changes.record_removed(removed, from, self.epoch.closed);
        }
        // After a restart, only the members with open alerts are known. The others are not new.
        if group.knows_all {
            let new = listed.difference(&group.members).copied();
            group.changes.record_joined(new, self.epoch.closed);
        }
        (group.members, group.has_list, group.unagreed_removal) = (listed, true, None);
        group.knows_all = true;
        group.rescue = meta.rescue;
        let size = group.members.len() as u64;
        (group.size, group.quorum) = (Some(size), Some(self.quorum(meta, size)));
    }

    /// Returns how many servers the leader needs for a decision in a group of this size.
    fn quorum(&self, meta: &Meta, size: u64) -> u64 {
        let alone = || self.leader.and_then(|(reply, _)| decides_alone(reply.server.version.as_str()));
        if size == 1 && alone() == Some(false) { 2 } else { quorum_of(meta.quorum_needed, size) }
    }

    /// Takes over the size from a list that does not name every peer. This never makes the group smaller.
    fn apply_size(&self, group: &mut GroupHistory, meta: &Meta) {
        let reported = u64::try_from(meta.size).ok().filter(|size| *size > self.list.len() as u64);
        let Some(size) = reported else { return };
        if !group.has_list || group.size.is_none_or(|known| known < size) {
            group.rescue = meta.rescue;
            (group.size, group.quorum) = (Some(size), Some(quorum_of(meta.quorum_needed, size)));
        }
    }

    /// Whether enough members could have agreed on the smaller list. Listed members count if they answer, or
    /// if the leader has heard them since we first saw that list. Removed members count if they have left.
    fn is_agreed(
        &self,
        group: &GroupHistory,
        listed: &BTreeSet<PeerId>,
        lacks: &BTreeSet<PeerId>,
        meta: &Meta,
    ) -> bool {
        let proposed_for =
            group.unagreed_removal.as_ref().map(|held| self.epoch.opened.since(held.streak.since));
        let heard = |row: &&Row| {
            let is_later = row.last_contact().zip(proposed_for).is_some_and(|(ago, proposed)| ago < proposed);
            is_later && !row.offline && !row.offline_unreadable
        };
        let agrees = |id: &&PeerId| {
            // After a restart, it is not known who else was a member.
            (group.members.contains(*id) || !group.knows_all)
                && (self.may_have_voted(**id, meta)
                    || self.list.get(*id).is_some_and(heard)
                    || self.was_online_in_gap(group, **id))
        };
        let is_out = |id: &&PeerId| self.has_left(group, **id);
        let agreeing = listed.iter().filter(agrees).count() + lacks.iter().filter(is_out).count();
        agreeing as u64 >= self.quorum(meta, listed.len() as u64)
    }

    /// Whether a member answers and may have agreed to the leader's list. One that has just come back cannot
    /// have: it still reports the old size, and the leader has not heard it lately.
    fn may_have_voted(&self, id: PeerId, list: &Meta) -> bool {
        let ago = self.list.get(&id).and_then(|row| row.last_contact());
        let is_unheard = ago.is_some_and(|ago| ago > HEARD_LATELY);
        self.members.get(&id).is_some_and(|(_, own)| own.size <= list.size || !is_unheard)
    }

    /// Whether a member may have agreed in a time in which we saw nothing. It cannot have if the leader lost
    /// it when we did.
    fn was_online_in_gap(&self, group: &GroupHistory, id: PeerId) -> bool {
        let Some((online, until)) = &group.online_before_gap else { return false };
        let ago = self.list.get(&id).and_then(|row| row.last_contact());
        online.contains(&id) && ago.is_none_or(|ago| ago + HEARD_LATER_MIN < self.epoch.opened.since(*until))
    }

    /// Whether a removed member answers that it takes no part, and has no other reason for that: it did not do
    /// so before its removal, and its disk is not full.
    fn has_left(&self, group: &GroupHistory, id: PeerId) -> bool {
        let server = ServerKey { peer: id, domain: group.domain.clone() };
        let answer = self.reply_index.of(&server, self.history, &group.clusters);
        let was_off = group.peers.get(&id).is_some_and(|peer| peer.trackers.off.has_own_reason());
        let is_full = self.reply_index.advisories_of(id).iter().any(|(_, advisory)| {
            advisory.domain == group.domain && matches!(advisory.kind, AdvisoryKind::OutOfStorage { .. })
        });
        matches!(answer, Answer::Disabled | Answer::Standalone) && !was_off && !is_full
    }

    /// Before the first complete list, every peer in any list is a member. If no server sends a list, every
    /// server that answers as a member is one.
    fn learn_without_a_list(&self, group: &mut GroupHistory) {
        let rows = self.members.values().flat_map(|(_, meta)| &meta.rows);
        let listed: BTreeSet<PeerId> = rows.map(|row| row.peer).collect();
        if !listed.is_empty() {
            // While there is a leader, no server lists itself; without one, servers of 2.15 do.
            let led = self.members.iter().filter(|(_, (_, meta))| meta.leader_id.is_some());
            group.members = led.map(|(id, _)| *id).chain(listed).collect();
        } else if self.leaders_keep_changing(group) {
            group.members.clear();
        } else {
            // A server that reports neither a size nor a leader may belong anywhere.
            let describes_group = |meta: &Meta| meta.size > 0 || meta.leader_id.is_some();
            let describing = self.members.iter().filter(|(_, (_, meta))| describes_group(meta));
            group.members.extend(describing.map(|(id, _)| *id));
            // There are no more members than they report. A silent one was never a member, or has another
            // name now.
            if self.reported_size().is_some_and(|size| group.members.len() as u64 > size) {
                group.members.retain(|id| self.members.contains_key(id));
            }
        }
        if group.size.is_none() || self.authority.is_none() {
            let reported = self.reported_size().filter(|size| *size >= group.members.len() as u64);
            group.size = reported.or(group.size);
            let needed = self.members.values().filter_map(|(_, meta)| meta.quorum_needed).max();
            group.quorum = group.size.map(|size| quorum_of(needed, size));
        }
    }

    /// Returns the size that most members report. If two sizes are equally common, it is the larger one.
    fn reported_size(&self) -> Option<u64> {
        let mut reported: BTreeMap<u64, usize> = BTreeMap::new();
        let sizes = self.members.values().filter_map(|(_, meta)| u64::try_from(meta.size).ok());
        for size in sizes.filter(|size| *size > 0) {
            *reported.entry(size).or_default() += 1;
        }
        reported.into_iter().max_by_key(|(size, count)| (*count, *size)).map(|(size, _)| size)
    }

    /// Whether leaders without a list come and go although enough servers answer. None of them is then a peer
    /// of the group whose size they report.
    fn leaders_keep_changing(&self, group: &GroupHistory) -> bool {
        // If a server is missing, its absence may be the reason.
        let enough = self.reported_size().is_some_and(|size| self.members.len() as u64 >= size);
        let lasting = group.leaderless.is_some_and(|leaderless| leaderless.epochs > STANDING_EPOCHS_MIN);
        enough && lasting && !group.without_list.is_empty()
    }
}

/// Returns the name of a removed peer, and its state at the time.
fn as_removed(id: PeerId, peer: Option<&PeerHistory>) -> (String, Removed) {
    let state = match peer.map(|peer| &peer.trackers) {
        Some(trackers) if trackers.peer_list.said_removed() => Removed::Reported,
        Some(trackers) if !trackers.flag.is_set() && trackers.silence.streak().is_none() => Removed::Running,
        Some(_) | None => Removed::Down,
    };
    (label(peer.and_then(|peer| peer.name.as_ref()), id), state)
}

/// Returns how many peers must agree: what a server reports, if that is possible, otherwise more than half.
fn quorum_of(needed: Option<i64>, size: u64) -> u64 {
    let needed = needed.and_then(|needed| u64::try_from(needed).ok());
    needed.filter(|needed| (1..=size).contains(needed)).unwrap_or(size / 2 + 1)
}

/// Returns every peer of the group that is shown or remembered, in order.
pub(super) fn peer_ids(
    group: &GroupHistory,
    members: &PeerReplies<'_>,
    list: &BTreeMap<PeerId, &Row>,
    opinions: &Opinions<'_>,
) -> Vec<PeerId> {
    // The lists of other members can only name peers while nothing better is known.
    let hearsay = (!group.has_list).then(|| opinions.peers()).into_iter().flatten();
    let known = group.members.iter().chain(group.peers.keys());
    let mut ids: Vec<PeerId> =
        known.chain(members.keys()).chain(list.keys()).chain(hearsay).copied().collect();
    // Merging sorted runs is faster than inserting the peers one by one.
    ids.sort();
    ids.dedup();
    ids
}

/// Names the peers that neither answered nor were named by a leader, using any member's list or the saved
/// names. A name is accepted only if the peer's id is derived from it.
pub(super) fn learn_names(
    group: &mut GroupHistory,
    members: &PeerReplies<'_>,
    ids: &[PeerId],
    history: &History,
) {
    if group.peers.len() == ids.len() && group.peers.values().all(|peer| peer.name.is_some()) {
        return;
    }
    for row in
        members.values().flat_map(|(_, meta)| &meta.rows).filter(|row| ids.binary_search(&row.peer).is_ok())
    {
        let peer = group.peers.entry(row.peer).or_default();
        if peer.name.is_none() {
            let named = row.name.as_ref().filter(|name| PeerId::of_server(name.as_str()) == row.peer);
            peer.name = named.cloned();
        }
    }
    for id in ids {
        if let Some(name) = history.restored_names.get(*id) {
            group.peers.entry(*id).or_default().name.get_or_insert_with(|| name.clone());
        }
    }
}

/// Returns the names of the servers that answer in the group but are not members. Empty while there is a
/// leader that can list them.
pub(super) fn outsiders(group: &GroupHistory, members: &PeerReplies<'_>, led: bool) -> BTreeSet<Name> {
    let outside = members.iter().filter(|(id, _)| !led && !group.members.contains(*id));
    outside.map(|(_, (reply, _))| reply.server.name.clone()).collect()
}

/// Forgets and returns the peers that a complete list has lacked for long enough. Their last view said so.
pub(super) fn forget_absent(group: &mut GroupHistory, peers: &[PeerView]) -> Vec<PeerId> {
    let gone = |peer: &&PeerView| {
        peer.symptoms.absent_epochs >= STANDING_EPOCHS_MIN && !group.members.contains(&peer.id)
    };
    let gone: Vec<PeerId> = peers.iter().filter(gone).map(|peer| peer.id).collect();
    for peer in &gone {
        group.peers.remove(peer);
    }
    gone
}

/// Forgets the peers that nothing shows any more, if there are too many, and returns them.
pub(super) fn forget_surplus(group: &mut GroupHistory, peers: &[PeerView]) -> Vec<PeerId> {
    if group.peers.len() <= PEERS_MAX {
        return Vec::new();
    }
    let shown = |peer: &PeerView| {
        let member = group.has_list && group.members.contains(&peer.id);
        member || peer.row.is_some() || peer.answer != Answer::None
    };
    let surplus: Vec<PeerId> = peers.iter().filter(|peer| !shown(peer)).map(|peer| peer.id).collect();
    for peer in &surplus {
        group.peers.remove(peer);
        group.members.remove(peer);
    }
    surplus
}

//! Tracks the committed membership and size of a meta group. Suppose that an operator removes a dead peer
//! after the quorum is lost. The leader's list shrinks although the removal cannot commit, and trusting it
//! would resolve the alert.
//!
//! A leader's complete list shows the peers. If the list omits a peer, it counts only if a majority of the
//! *remaining* peers could have agreed: that is the quorum under which servers commit a removal.
//!
//! A smaller reported size does not prove a removal. A leader shrinks its list and its `quorum_needed` before
//! the commit, and from 2.12.12 and 2.14.3 on so does each follower that has stored the entry (nats-server,
//! `server/raft.go`, `sendMembershipChange`; measured on 2.10.25, 2.14.6 and 2.15.1).

use std::collections::{BTreeMap, BTreeSet};

use super::contact::HEARD_LATER_MIN;
use super::history::{CLUSTERS_MAX, GroupHistory, History, PeerHistory};
use super::leader::PeerReplies;
use super::opinions::Opinions;
use super::reply_index::ReplyIndex;
use super::{Answer, Authority, PeerView, Removed, RemovedPeer, Streak, UnagreedRemoval};
use crate::base::name::{Name, PeerId};
use crate::base::rules::{HEARD_LATELY, STANDING_EPOCHS_MIN};
use crate::base::stamp::Stamp;
use crate::observe::epoch::{EpochData, ServerKey};
use crate::observe::wire::{AdvisoryKind, Meta, Reply, Row, decides_alone};

/// Above this many peers, those that neither respond nor appear in the leader's list are forgotten.
const PEERS_MAX: usize = 4_096;

/// One epoch's evidence about the membership of one group.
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
    /// Updates the group's peers, their names, its size and its quorum from the leader's peer list. Until the
    /// first such list arrives, the other peers' replies are used instead.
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
        if self.authority.is_none() && group.is_list_overdue() {
            self.learn_silent_leader(group);
        }
    }

    /// Adds the silent leader that the responding peers name. Up to 2.14, no other reply lists it, so a watcher
    /// that has never heard from the leader would neither page for it nor count it towards the quorum.
    fn learn_silent_leader(&self, group: &mut GroupHistory) {
        let mut named =
            self.members.values().filter_map(|(_, meta)| meta.leader_id.zip(meta.leader.as_ref()));
        let Some((id, name)) = named.next() else { return };
        let is_undisputed = named.all(|(other, _)| other == id) && PeerId::of_server(name.as_str()) == id;
        let has_room = group.size.is_some_and(|size| (group.members.len() as u64) < size);
        if is_undisputed && has_room && !self.members.contains_key(&id) {
            group.members.insert(id);
            group.peers.entry(id).or_default().name.get_or_insert_with(|| name.clone());
        }
    }

    /// Adds the remaining peers to a group that was restored from alerts, which name only the affected peers.
    /// The peers come from the lists in the replies. Up to 2.14 only a leader sends a list, and later a follower
    /// omits itself, so those servers are added too. Nothing is added if the total would exceed the known size.
    fn learn_remaining_peers(&self, group: &mut GroupHistory) {
        if group.size.is_none_or(|size| group.members.len() as u64 >= size) {
            return;
        }
        let rows = self.members.values().flat_map(|(_, meta)| &meta.rows).map(|row| row.peer);
        let omits_itself = |meta: &Meta| (meta.rows.is_empty() && meta.size > 0) || meta.leader_id.is_some();
        let unlisted = self.members.iter().filter(|(_, (_, meta))| omits_itself(meta)).map(|(id, _)| *id);
        let all: BTreeSet<PeerId> = rows.chain(unlisted).chain(group.members.iter().copied()).collect();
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

    /// Adopts the leader's complete peer list, unless it contains a removal that no quorum could have
    /// committed.
    fn apply_list(&self, group: &mut GroupHistory, authority: &Authority, meta: &Meta) {
        let listed: BTreeSet<PeerId> = self.list.keys().copied().chain([authority.peer]).collect();
        let lacks: BTreeSet<PeerId> = group.members.difference(&listed).copied().collect();
        let is_smaller = group.has_list && !lacks.is_empty();
        let is_agreed = !is_smaller || self.is_agreed(group, &listed, &lacks, meta);
        let before_gap = group.online_before_gap.take();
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
            let server = |peer| self.history.server(&ServerKey { peer, domain: group.domain.clone() });
            let removed = |id: &PeerId| {
                let run = server(*id).map(|it| it.member_run.clone()).unwrap_or_default();
                as_removed(*id, group.peers.get(id), run, from, self.epoch.closed)
            };
            // An open alert can name a running server that was no peer even before this watcher started.
            let is_as_before = !group.knows_all && listed.len() as u64 >= from;
            // Servers with empty stores form a new group, whose leader adds them one by one (seen on 2.12.8).
            let last_list = group.last_online.as_ref().or(before_gap.as_ref()).map(|(_, at)| *at);
            let is_new = |id| server(id).and_then(|it| it.runs.new_run()).map(|run| run.at) > last_list;
            let is_forming = last_list.is_some() && listed.iter().copied().all(is_new);
            let was_removed = |id: &&PeerId| {
                !(self.members.contains_key(id) && (is_as_before || (is_forming && is_new(**id))))
            };
            group.removals.add(lacks.iter().filter(was_removed).map(removed));
        }
        // After a watcher restart, only peers with open alerts are known, and the others must not count as
        // new.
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

    /// Adopts the group size that a leader reports with an incomplete peer list. This never shrinks a group
    /// whose peers are known, because only a complete list can show a removal.
    fn apply_size(&self, group: &mut GroupHistory, meta: &Meta) {
        let reported = u64::try_from(meta.size).ok().filter(|size| *size > self.list.len() as u64);
        let Some(size) = reported else { return };
        if !group.has_list || group.size.is_none_or(|known| known < size) {
            group.rescue = meta.rescue;
            (group.size, group.quorum) = (Some(size), Some(quorum_of(meta.quorum_needed, size)));
        }
    }

    /// Whether a quorum could have committed the removal that shrank the leader's list. A remaining peer
    /// counts as a vote if it responds, or if the leader has heard from it since the list shrank. A removed
    /// peer counts if it confirms that it has left.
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
            // After a watcher restart, the previous peers may be unknown, so any listed peer counts.
            (group.members.contains(*id) || !group.knows_all)
                && (self.may_have_voted(**id, meta)
                    || self.list.get(*id).is_some_and(heard)
                    || self.was_online_in_gap(group, **id))
        };
        let is_out = |id: &&PeerId| self.has_left(group, **id);
        let agreeing = listed.iter().filter(agrees).count() + lacks.iter().filter(is_out).count();
        agreeing as u64 >= self.quorum(meta, listed.len() as u64)
    }

    /// Whether a responding peer may have voted for the leader's new peer list. False for a peer that has
    /// just returned, which still reports the old size and has had no recent contact with the leader.
    fn may_have_voted(&self, id: PeerId, list: &Meta) -> bool {
        let ago = self.list.get(&id).and_then(|row| row.last_contact());
        let is_unheard = ago.is_some_and(|ago| ago > HEARD_LATELY);
        self.members.get(&id).is_some_and(|(_, own)| own.size <= list.size || !is_unheard)
    }

    /// Whether a peer may have voted for a peer removal during a gap in monitoring. False if the leader has
    /// not heard from the peer since the gap began.
    fn was_online_in_gap(&self, group: &GroupHistory, id: PeerId) -> bool {
        let Some((online, until)) = &group.online_before_gap else { return false };
        let ago = self.list.get(&id).and_then(|row| row.last_contact());
        online.contains(&id) && ago.is_none_or(|ago| ago + HEARD_LATER_MIN < self.epoch.opened.since(*until))
    }

    /// Whether a removed peer confirms its removal by responding without a meta group, as a removed server
    /// does. The response proves nothing if JetStream was already disabled before the removal, or if the disk
    /// is full, because a full disk also makes a server disable JetStream.
    fn has_left(&self, group: &GroupHistory, id: PeerId) -> bool {
        let server = ServerKey { peer: id, domain: group.domain.clone() };
        let answer = self.reply_index.of(&server, self.history, &group.clusters);
        let was_off = group.trackers(id).off.has_own_reason();
        let is_full = self.reply_index.advisories_of(id).iter().any(|(_, advisory)| {
            advisory.domain == group.domain && matches!(advisory.kind, AdvisoryKind::OutOfStorage { .. })
        });
        matches!(answer, Answer::Disabled | Answer::Standalone) && !was_off && !is_full
    }

    /// Infers the membership before the first complete list. It consists of the peers in all replies' lists
    /// or, if no server sends a list, of the responding servers.
    fn learn_without_a_list(&self, group: &mut GroupHistory) {
        let rows = self.members.values().flat_map(|(_, meta)| &meta.rows);
        let listed: BTreeSet<PeerId> = rows.map(|row| row.peer).collect();
        if !listed.is_empty() {
            // A server with a leader omits itself from its list, so add it here. A 2.15 server without a
            // leader lists itself.
            let led = self.members.iter().filter(|(_, (_, meta))| meta.leader_id.is_some());
            group.members = led.map(|(id, _)| *id).chain(listed).collect();
        } else if self.leaders_keep_changing(group) {
            group.members.clear();
        } else {
            // Skip servers that report neither a group size nor a leader, because they may belong to another
            // group.
            let describes_group = |meta: &Meta| meta.size > 0 || meta.leader_id.is_some();
            let describing = self.members.iter().filter(|(_, (_, meta))| describes_group(meta));
            group.members.extend(describing.map(|(id, _)| *id));
            // If we know more peers than the reported size, the silent ones were renamed or were never peers.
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

    /// Returns the size that most peers report. If two sizes are equally common, it is the larger one.
    fn reported_size(&self) -> Option<u64> {
        let mut reported: BTreeMap<u64, usize> = BTreeMap::new();
        let sizes = self.members.values().filter_map(|(_, meta)| u64::try_from(meta.size).ok());
        for size in sizes.filter(|size| *size > 0) {
            *reported.entry(size).or_default() += 1;
        }
        reported.into_iter().max_by_key(|(size, count)| (*count, *size)).map(|(size, _)| size)
    }

    /// Whether the group keeps electing leaders without a peer list although enough servers respond. That
    /// means that the servers are not peers of the group whose size they report, for example after a rename.
    fn leaders_keep_changing(&self, group: &GroupHistory) -> bool {
        // Require as many responses as the group has peers, because a missing server could also explain the
        // failed elections.
        let enough = self.reported_size().is_some_and(|size| self.members.len() as u64 >= size);
        let lasting = group.leaderless.is_some_and(|leaderless| leaderless.epochs > STANDING_EPOCHS_MIN);
        enough && lasting && !group.without_list.is_empty()
    }
}

fn as_removed(id: PeerId, peer: Option<&PeerHistory>, run: Name, size_before: u64, at: Stamp) -> RemovedPeer {
    let state = match peer.map(|peer| &peer.trackers) {
        Some(trackers) if trackers.peer_list.said_removed => Removed::Reported,
        Some(trackers) if !trackers.flag.is_set() && trackers.silence.streak().is_none() => Removed::Running,
        Some(_) | None => Removed::Down,
    };
    RemovedPeer { id, name: peer.and_then(|peer| peer.name.clone()), run, at, size_before, state }
}

/// Returns the reported `quorum_needed` if it is valid for this size, and otherwise a majority.
fn quorum_of(needed: Option<i64>, size: u64) -> u64 {
    let needed = needed.and_then(|needed| u64::try_from(needed).ok());
    needed.filter(|needed| (1..=size).contains(needed)).unwrap_or(size / 2 + 1)
}

/// Returns the sorted IDs of all peers in this epoch's replies or in the group's history.
pub(super) fn peer_ids(
    group: &GroupHistory,
    members: &PeerReplies<'_>,
    list: &BTreeMap<PeerId, &Row>,
    opinions: &Opinions<'_>,
) -> Vec<PeerId> {
    // The followers' lists are used only until a leader's complete list is known.
    let hearsay = (!group.has_list).then(|| opinions.peers()).into_iter().flatten();
    let known = group.members.iter().chain(group.peers.keys());
    let mut ids: Vec<PeerId> =
        known.chain(members.keys()).chain(list.keys()).chain(hearsay).copied().collect();
    // Each source of IDs is already sorted, so one sort is faster than inserting the IDs into a set.
    ids.sort();
    ids.dedup();
    ids
}

/// Fills in the peer names that are still unknown, from any server's peer list or from the saved names. A
/// name is accepted only if it hashes to the peer's ID.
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

/// Returns the names of the servers that respond in the group but are not peers. Empty while there is a
/// leader that can list them.
pub(super) fn outsiders(group: &GroupHistory, members: &PeerReplies<'_>, led: bool) -> BTreeSet<Name> {
    let outside = members.iter().filter(|(id, _)| !led && !group.members.contains(*id));
    outside.map(|(_, (reply, _))| reply.server.name.clone()).collect()
}

/// Forgets and returns the peers that have been absent from the leader's complete list for long enough. This
/// epoch's view still contains them, so the checks see the removal.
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

/// If the group exceeds [`PEERS_MAX`], forgets and returns the peers that neither respond nor are listed.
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

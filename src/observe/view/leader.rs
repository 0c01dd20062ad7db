//! Decides which server leads a meta group, and tracks how long the group has had no leader.
//!
//! A claim to lead is not enough. After a partition, for example, the isolated old leader keeps claiming to
//! lead for a while, and trusting its stale peer list would hide a lost quorum.
//!
//! A *claimant* is a server that names itself as leader. The *authoritative* leader is the claimant whose
//! peer list we trust.

use std::collections::BTreeMap;

use super::contact::{LeaderTerm, TermStart};
use super::history::GroupHistory;
use super::{Answer, Authority, Contact, GroupView, Inconsistencies, PeerView, Streak};
use crate::base::name::{Name, PeerId};
use crate::base::rules::{HEARD_LATELY, LEADERLESS_MIN};
use crate::observe::epoch::EpochData;
use crate::observe::wire::{Meta, Reply, Row};

/// At most this many leaders without a peer list are remembered.
const WITHOUT_LIST_MAX: usize = 16;

/// The replies of the peers of one group, one per peer.
pub(super) type PeerReplies<'a> = BTreeMap<PeerId, (&'a Reply, &'a Meta)>;

/// Whether a reply names its own server as the leader.
pub(super) fn claims(reply: &Reply, meta: &Meta) -> bool {
    meta.leader.as_ref() == Some(&reply.server.name) && meta.leader_id == Some(reply.server.peer)
}

/// Whether a self-declared leader sent a peer list, readable or not. A leader without a list has no
/// followers. If all servers are renamed, they keep electing such leaders forever (measured, 2.12.8).
pub(super) fn has_list(meta: &Meta) -> bool {
    !meta.rows.is_empty() || meta.unreadable_rows > 0 || meta.size <= 1
}

/// Returns the peers that name themselves as leader.
pub(super) fn claimants<'a>(members: &PeerReplies<'a>) -> Vec<(&'a Reply, &'a Meta)> {
    members.values().copied().filter(|(reply, meta)| claims(reply, meta)).collect()
}

/// Adds a note for each server that names itself as leader with another server's peer ID. Such a claim is
/// ignored.
pub(super) fn false_claims(members: &PeerReplies<'_>, inconsistent: &mut Inconsistencies) {
    for (reply, meta) in members.values() {
        let name = &reply.server.name;
        let id = meta.leader_id.filter(|id| meta.leader.as_ref() == Some(name) && *id != reply.server.peer);
        if let Some(id) = id {
            inconsistent.note(format!(
                "{name} claims to be leader with peer ID {id}, but its own ID is {}",
                reply.server.peer
            ));
        }
    }
}

/// Chooses the authoritative leader among the servers that claim to lead. Claimants without a peer list are
/// ignored, and a sole claimant wins however stale its list is.
///
/// Among several claimants, one that lists no peer as current loses. The next criteria are the number of
/// followers, and then contact with a majority. A tie leaves the group without an authoritative leader.
pub(super) fn authority<'a>(
    claimants: &[(&'a Reply, &'a Meta)],
    members: &PeerReplies<'_>,
) -> Option<(&'a Reply, &'a Meta)> {
    let mut with_a_list = claimants.iter().copied().filter(|(_, meta)| has_list(meta)).peekable();
    let first = with_a_list.next()?;
    if with_a_list.peek().is_none() {
        return Some(first);
    }
    let mut named_by: BTreeMap<PeerId, usize> = BTreeMap::new();
    for leader in members.values().filter_map(|(_, meta)| meta.leader_id) {
        *named_by.entry(leader).or_default() += 1;
    }
    let rank = |(reply, meta): (&Reply, &Meta)| {
        let fresh = meta.rows.iter().filter(|row| row.current).count() as i64;
        let named_by = named_by.get(&reply.server.peer).copied().unwrap_or_default();
        (fresh > 0, named_by, fresh + 1 > meta.size / 2)
    };
    let ranked: Vec<_> = with_a_list.chain([first]).map(|claimant| (rank(claimant), claimant)).collect();
    let (best, winner) = ranked.iter().max_by_key(|(rank, _)| rank)?;
    (ranked.iter().filter(|(rank, _)| rank == best).count() == 1).then_some(*winner)
}

/// Returns the entries of a leader's peer list, one per peer and without the leader itself.
pub(super) fn list_of<'a>(
    reply: &Reply,
    meta: &'a Meta,
    inconsistent: &mut Inconsistencies,
) -> BTreeMap<PeerId, &'a Row> {
    let leader = &reply.server.name;
    let mut list = BTreeMap::new();
    let mut repeated = 0;
    for row in &meta.rows {
        if row.peer == reply.server.peer {
            inconsistent.note(format!("the leader {leader} lists itself"));
        } else if let Some(other) = list.insert(row.peer, row) {
            repeated += 1;
            // If a peer is listed twice, keep the worse row. Compare `offline` first, then `current`,
            // `active` and `lag`.
            let badness = |row: &Row| (row.offline, !row.current, row.active_ns, row.lag);
            if badness(other) > badness(row) {
                list.insert(row.peer, other);
            }
        }
    }
    if repeated > 0 {
        inconsistent.note(format!("the leader {leader} lists {repeated} peers twice"));
    }
    match meta.unreadable_rows {
        0 => {}
        1 => inconsistent.note(format!("the leader {leader} lists 1 peer that cannot be read")),
        lost => inconsistent.note(format!("the leader {leader} lists {lost} peers that cannot be read")),
    }
    if i64::try_from(list.len() + 1).is_ok_and(|peers| peers > meta.size) {
        inconsistent.note(format!(
            "the leader {leader} lists {} peers besides itself but reports a cluster size of {}",
            list.len(),
            meta.size
        ));
    }
    if let Some(needed) = meta.quorum_needed.filter(|needed| !(1..=meta.size.max(1)).contains(needed)) {
        inconsistent.note(format!(
            "the leader {leader} reports an impossible quorum: {needed} of {} peers",
            meta.size
        ));
    }
    list
}

/// Returns the leader that the peers follow, if they agree on one and its own reply is not among `members`.
pub(super) fn silent_leader(members: &PeerReplies<'_>) -> Option<PeerId> {
    let mut named = members.values().filter_map(|(_, meta)| meta.leader_id);
    let first = named.next().filter(|leader| !members.contains_key(leader))?;
    named.all(|other| other == first).then_some(first)
}

/// Returns the leader that each responding peer names.
pub(super) fn named_leaders(members: &PeerReplies<'_>) -> BTreeMap<Name, Option<Name>> {
    members.values().map(|(reply, meta)| (reply.server.name.clone(), meta.leader.clone())).collect()
}

/// Whether the items are not all equal.
fn differ<T: PartialEq>(mut all: impl Iterator<Item = T>) -> bool {
    all.next().is_some_and(|first| all.any(|other| other != first))
}

impl GroupHistory {
    /// Records the current leader, and when its term began. The start is unknown if the term began before
    /// monitoring did.
    pub(super) fn track_leader(
        &mut self,
        authority: Option<&Authority>,
        members: &PeerReplies<'_>,
        epoch: &EpochData,
    ) {
        let Some(authority) = authority else {
            // The leader's reply may just have been lost, so keep its term for as long as any peer names it.
            let named = |leader| members.values().any(|(_, meta)| meta.leader_id == Some(leader));
            // A leader that responds without claiming to lead has stepped down, even if others still name it.
            let stepped_down =
                |leader| members.get(&leader).is_some_and(|(reply, meta)| !claims(reply, meta));
            let last = self.leader_term.and_then(|term| term.leader);
            let kept = last.is_some_and(|leader| named(leader) && !stepped_down(leader));
            if !members.is_empty() && !kept {
                self.leader_term = Some(LeaderTerm { leader: None, began: None });
            }
            return;
        };
        let leader = Some(authority.peer);
        if self.leader_term.is_none_or(|term| term.leader != leader) {
            // The leader took over after the last epoch that showed another one or none. The start of the first
            // term that we see is unknown.
            let after = self.last_heard.unwrap_or(epoch.opened);
            let began = self.leader_term.and(Some(TermStart { after, seen: epoch.closed }));
            self.leader_term = Some(LeaderTerm { leader, began });
        }
    }

    /// Updates how long the group has had no leader, too few online peers, or peers that disagree. Call it
    /// after the peers' views are built.
    pub(super) fn run_clocks(&mut self, view: &GroupView, members: &PeerReplies<'_>, epoch: &EpochData) {
        let claims_of = |listed: bool| {
            let of = |(reply, meta): &(&Reply, &Meta)| claims(reply, meta) && (has_list(meta) || !listed);
            members.values().any(of)
        };
        if view.authority.is_some() || members.values().all(|(_, meta)| meta.leader_id.is_none()) {
            self.leader_unseen = false;
        }
        if self.is_led(view, members) {
            (self.leaderless, self.claimed) = (None, None);
        } else {
            self.claimed = claims_of(false).then(|| Streak::again(self.claimed, epoch));
            let settled = self.claimed.is_some_and(|claim| claim.duration() >= LEADERLESS_MIN);
            let running = self.leaderless.is_some();
            // The leaderless timer starts when no server claims to lead with a peer list. A claimant with too
            // few followers stops the timer only once its claim has lasted longer than an election.
            let goes_on = !claims_of(true) || (running && !settled);
            self.leaderless = goes_on.then(|| Streak::again(self.leaderless, epoch));
        }
        self.enough = (!view.quorum_gone()).then(|| Streak::again(self.enough, epoch));
        self.track_without_list(members);
        let disagree =
            differ(members.values().filter_map(|(_, meta)| meta.leader_id)) || view.claimants.len() > 1;
        self.disagreement = disagree.then(|| Streak::again(self.disagreement, epoch));
        let sizes = members.values().map(|(_, meta)| meta.size).filter(|size| *size > 0);
        self.sizes = differ(sizes).then(|| Streak::again(self.sizes, epoch));
        // When counting towards the quorum, give two kinds of peers the benefit of the doubt: those whose row
        // or `offline` flag is unreadable, and those that have just returned. The leader needs up to a
        // heartbeat to hear from a returning peer, and clears its flag a moment later.
        let is_back = |peer: &&PeerView| {
            let lately = |back| epoch.closed.since(back) <= HEARD_LATELY;
            let answers_again = peer.answer == Answer::Member && peer.back_since.is_some_and(lately);
            !peer.online && (answers_again || peer.contradicts_its_flag())
        };
        let uncertain = view.authority.as_ref().map_or(0, |authority| authority.uncertain)
            + view.peers.iter().filter(is_back).count() as u64;
        self.short = match (view.online, view.quorum) {
            (Some(online), Some(quorum)) if online + uncertain < quorum => {
                Some(Streak::again(self.short, epoch))
            }
            (None, _) => self.short,
            _ => None,
        };
    }

    /// Whether the group demonstrably has a leader: either the leader's complete list shows contact with a
    /// quorum, or a quorum of peers follows it. Peers that merely respond don't count, because an isolated
    /// leader claims to lead until it learns of a later term.
    ///
    /// After a leaderless period, only recent contact with a quorum counts. A stale leader still lists its
    /// old contacts, and its followers still report it as their leader for some seconds.
    pub(super) fn is_led(&self, view: &GroupView, members: &PeerReplies<'_>) -> bool {
        let Some(authority) = &view.authority else { return false };
        let Some(quorum) = view.quorum else { return true };
        if self.leaderless.is_some() {
            return self.supporters_of(authority.peer, view, members) >= quorum;
        }
        let followers = self.followers_of(authority.peer, members);
        let in_contact = |peer: &&PeerView| peer.leader || (peer.online && peer.contact == Contact::Fresh);
        let in_contact = view.peers.iter().filter(in_contact).count() as u64;
        (view.online.is_some() && in_contact >= quorum) || followers >= quorum
    }

    /// Returns how many peers have recently been in contact with this leader, including itself. If the time
    /// of the last contact is unknown, a peer counts if it follows the leader.
    fn supporters_of(&self, leader: PeerId, view: &GroupView, members: &PeerReplies<'_>) -> u64 {
        let follows = |peer: &PeerView| {
            let reply = members.get(&peer.id).filter(|_| self.members.contains(&peer.id));
            reply.is_some_and(|(_, meta)| meta.leader_id == Some(leader))
        };
        let supports = |peer: &&PeerView| match peer.row.as_ref().and_then(Row::last_contact) {
            Some(ago) => ago <= HEARD_LATELY,
            // There is no contact time for the leader itself, or for a peer that it has not yet heard from in
            // this term.
            None => peer.leader || follows(peer),
        };
        view.peers.iter().filter(supports).count() as u64
    }

    /// Whether the peers follow a leader from which we get no readable reply. This requires a quorum of
    /// peers, or all responding peers. A server that does reply, but without a claim to lead or a peer list,
    /// doesn't qualify.
    ///
    /// Peers stop reporting a lost leader after 3.5 to 7.5 s (measured), so a leader that they report for
    /// longer must be running.
    pub(super) fn follows_hidden_leader(&self, members: &PeerReplies<'_>) -> bool {
        let mut followers: BTreeMap<PeerId, u64> = BTreeMap::new();
        for leader in members.values().filter_map(|(_, meta)| meta.leader_id) {
            if !members.contains_key(&leader) {
                *followers.entry(leader).or_default() += 1;
            }
        }
        let is_followed = |(leader, count): (&PeerId, &u64)| {
            // Count the unreachable leader towards the quorum too. Its followers alone may fall short,
            // because one that has just started briefly reports no leader.
            let known = self.followers_of(*leader, members) + u64::from(self.members.contains(leader));
            // A server that was removed keeps naming its last leader, and is no part of a quorum.
            let voters = if self.knows_all { known } else { known.max(*count) };
            *count == members.len() as u64 || self.quorum.is_some_and(|quorum| voters >= quorum)
        };
        followers.iter().any(is_followed)
    }

    /// Counts the known peers whose reply reports `leader` as the leader, including `leader` itself.
    fn followers_of(&self, leader: PeerId, members: &PeerReplies<'_>) -> u64 {
        let of_it = |(id, (_, meta)): &(&PeerId, &(&Reply, &Meta))| {
            self.members.contains(*id) && meta.leader_id == Some(leader)
        };
        members.iter().filter(of_it).count() as u64
    }

    /// Whether a quorum follows a leader that has no peer list yet. That can happen just after a start,
    /// because a server lists only the peers that it has heard from.
    ///
    /// The leader must be the only claimant since the group became leaderless. It and its followers must also
    /// be known peers, which excludes a group whose servers were all renamed.
    pub(super) fn is_claim_followed(&self, view: &GroupView, members: &PeerReplies<'_>) -> bool {
        let mut claimants = members.iter().filter(|(_, (reply, meta))| claims(reply, meta));
        let (Some((leader, _)), None) = (claimants.next(), claimants.next()) else { return false };
        let followers = self.followers_of(*leader, members);
        self.has_list
            && self.without_list.len() <= 1
            && self.members.contains(leader)
            && view.quorum.is_some_and(|quorum| followers >= quorum)
    }

    /// Remembers who has claimed to lead without a peer list since the group lost its leader.
    fn track_without_list(&mut self, members: &PeerReplies<'_>) {
        if self.leaderless.is_none() {
            return self.without_list.clear();
        }
        for (reply, meta) in members.values() {
            if claims(reply, meta) && !has_list(meta) && self.without_list.len() < WITHOUT_LIST_MAX {
                self.without_list.insert(reply.server.name.clone());
            }
        }
    }
}

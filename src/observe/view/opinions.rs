//! Collects the state of each peer according to each server's peer list. A server that sends a list is called
//! a reporter, and a peer's state in that list is the reporter's opinion.

use std::collections::BTreeSet;

use super::leader::PeerReplies;
use super::{Authority, Opinion};
use crate::base::name::{Name, PeerId};
use crate::observe::wire::Row;

/// A peer, the name of a reporter, and the peer's state in that reporter's list.
pub(super) type ReportedOpinion<'a> = (PeerId, &'a Name, Opinion);

/// The state of each peer in every peer list of one group. Only the checks combine these opinions.
pub(super) struct Opinions<'a> {
    /// Ordered by peer, and for each peer by reporter.
    opinions: Vec<ReportedOpinion<'a>>,
    /// The servers that sent a peer list, ordered by peer ID.
    reporters: Vec<PeerId>,
    flagged_by_followers: BTreeSet<PeerId>,
}

impl<'a> Opinions<'a> {
    pub(super) fn new(members: &PeerReplies<'a>, authority: Option<&Authority>) -> Self {
        let mut opinions = Vec::with_capacity(members.values().map(|(_, meta)| meta.rows.len()).sum());
        let (mut reporters, mut flagged_by_followers) = (Vec::new(), BTreeSet::new());
        for (id, (reply, meta)) in members {
            let leads = authority.is_some_and(|authority| authority.peer == *id);
            let before = opinions.len();
            // A 2.15 server without a leader lists itself, so skip that row.
            let rows = meta.rows.iter().filter(|row| row.peer != *id);
            // A server flags every peer that it has not met since it started, and knows no name for it.
            let flagged = rows.clone().filter(|row| !leads && row.offline && row.name.is_some());
            flagged_by_followers.extend(flagged.map(|row| row.peer));
            opinions.extend(rows.map(|row| (row.peer, &reply.server.name, opinion(row, leads))));
            if opinions.len() > before {
                reporters.push(*id);
            }
        }
        opinions.sort_by_key(|(peer, ..)| *peer);
        Self { opinions, reporters, flagged_by_followers }
    }

    pub(super) fn is_flagged_by_follower(&self, peer: PeerId) -> bool {
        self.flagged_by_followers.contains(&peer)
    }

    /// Returns the state of one peer in each server's peer list.
    pub(super) fn of(&self, peer: PeerId) -> &[ReportedOpinion<'a>] {
        let start = self.opinions.partition_point(|(other, ..)| *other < peer);
        let count = self.opinions[start..].partition_point(|(other, ..)| *other == peer);
        &self.opinions[start..start + count]
    }

    /// Returns the peers that are in any list, in order. A peer is repeated for each list that has it.
    pub(super) fn peers(&self) -> impl Iterator<Item = &PeerId> {
        self.opinions.iter().map(|(peer, ..)| peer)
    }

    /// Returns how many servers other than `peer` sent a peer list.
    pub(super) fn lists_besides(&self, peer: PeerId) -> u64 {
        (self.reporters.len() - usize::from(self.reporters.binary_search(&peer).is_ok())) as u64
    }
}

fn opinion(row: &Row, leads: bool) -> Opinion {
    match (row.offline, leads, row.current) {
        (true, _, _) => Opinion::Offline,
        (false, false, _) => Opinion::Online,
        (false, true, true) => Opinion::Current,
        (false, true, false) => Opinion::NotCurrent,
    }
}

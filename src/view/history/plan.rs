//! Plans the next epoch: which servers are expected, which ones it waits for, and for how long.

use std::cmp::Reverse;
use std::time::Duration;

use super::{ANSWERED_MIN, GroupHistory, History, OUTSIDER_EXPECTED, ServerHistory};
use crate::epoch::{Expected, Plan, ServerKey};
use crate::name::{Name, PeerId};
use crate::stamp::Stamp;

/// The minimum and usual patience: how long an epoch waits for a server that answered the last one.
const PATIENCE_MIN: Duration = Duration::from_millis(500);
/// The patience as a multiple of the slowest known answer.
const PATIENCE_FACTOR: u32 = 5;
/// At most this many servers outside every leader's list are awaited: those with the most answers in a row.
const OUTSIDERS_AWAITED_MAX: usize = 64;

impl History {
    /// Returns the plan of the next epoch: who should answer, whom to wait for, and for how long at most.
    pub fn plan(&self, number: u64, now: Stamp, timeout: Duration) -> Plan {
        let members = self.members();
        let awaited = self.awaited(&members);
        let expected = self.expected(&members, &awaited, now);
        let learning = !expected.iter().any(|(_, expected)| expected.awaited);
        let slowest = |is_awaited: bool| {
            let servers = self.servers.values().zip(&awaited);
            let meant =
                servers.filter(|(server, awaited)| **awaited == is_awaited && is_expected(server, now));
            meant.map(|(server, _)| server.delay).max().unwrap_or_default()
        };
        // Servers that are not awaited must not make the epoch longer.
        let patience =
            if learning { timeout } else { PATIENCE_MIN.max(slowest(true) * PATIENCE_FACTOR).min(timeout) };
        // A silent server gets the time that it needed itself, whatever the others need. Otherwise one slow
        // server would delay every alert.
        let settle = slowest(false) * 2;
        Plan { number, expected, learning, ask_statsz: self.has_silent_member(), patience, settle }
    }

    /// Whether a member of any group has missed the last epoch.
    pub fn has_silent_member(&self) -> bool {
        // In a settled group no member has.
        self.groups.values().filter(|group| !group.settled).any(|group| {
            let silent =
                |peer: &PeerId| group.peers.get(peer).is_some_and(|peer| peer.symptoms.silence.is_some());
            group.members.iter().any(silent)
        })
    }

    /// Returns the members of all groups, ordered by the key of their server. As long as no group changes, their order
    /// is that of the last epoch.
    fn members(&self) -> Vec<Member<'_>> {
        let groups: Vec<&GroupHistory> = self.groups().map(|(_, group)| group).collect();
        let member = |place: &MemberPlace| {
            let group = groups[place.group];
            Member { peer: place.peer, domain: &group.domain, group, listed: place.listed }
        };
        self.member_order.get_or_init(|| self.order_members()).iter().map(member).collect()
    }

    /// Returns the members of all groups in the order of their server keys.
    fn order_members(&self) -> Vec<MemberPlace> {
        let domains: Vec<&Name> = self.groups.values().map(|group| &group.domain).collect();
        let count = self.groups.values().map(|group| group.members.len()).sum();
        let mut order = Vec::with_capacity(count);
        for (place, (key, group)) in self.groups.iter().enumerate() {
            let group_of = self.groups_in(&group.domain);
            let is_in = |peer: &PeerId| group_of.and_then(|group_of| group_of.get(peer)) == Some(key);
            order.extend(group.members.iter().map(|peer| MemberPlace {
                peer: *peer,
                group: place,
                listed: group.has_list && is_in(peer),
            }));
        }
        order.sort_by_key(|member| (domains[member.group], member.peer));
        order
    }

    /// Returns every server that should answer. Servers and members are ordered, so one pass matches them.
    fn expected(&self, members: &[Member<'_>], awaited: &[bool], now: Stamp) -> Vec<(ServerKey, Expected)> {
        let mut expected = Vec::with_capacity(self.servers.len().max(members.len()));
        let mut members = members.iter().filter(|member| member.peer.is_valid()).peekable();
        for ((key, server), awaited) in self.servers.iter().zip(awaited) {
            let own = (&key.domain, key.peer);
            while let Some(member) = members.next_if(|member| member.key() < own) {
                expected.push(member.expected());
            }
            if is_expected(server, now) {
                while members.next_if(|member| member.key() == own).is_some() {}
                expected.push((key.clone(), Expected { name: Some(server.name.clone()), awaited: *awaited }));
            }
        }
        expected.extend(members.map(Member::expected));
        expected.dedup_by(|later, earlier| later.0 == earlier.0);
        expected
    }

    /// Decides which servers to wait for: the members that a leader lists, and the most constant of the
    /// others. Returns one flag per server, in their order.
    fn awaited(&self, members: &[Member<'_>]) -> Vec<bool> {
        let constant = |server: &ServerHistory| server.missed == 0 && server.answered >= ANSWERED_MIN;
        let somebody_is = self.servers.values().any(|server| constant(server));
        let is_known = |server: &ServerHistory| constant(server) || (server.missed == 0 && !somebody_is);
        let mut listed = members.iter().filter(|member| member.listed).peekable();
        let mut awaited = Vec::with_capacity(self.servers.len());
        let mut others = Vec::new();
        for (place, (key, server)) in self.servers.iter().enumerate() {
            let own = (&key.domain, key.peer);
            while listed.next_if(|member| member.key() < own).is_some() {}
            let is_listed = listed.peek().is_some_and(|member| member.key() == own);
            awaited.push(is_listed && is_known(server));
            if !is_listed && is_known(server) {
                others.push((Reverse(server.answered), place));
            }
        }
        others.sort();
        others.iter().take(OUTSIDERS_AWAITED_MAX).for_each(|(_, place)| awaited[*place] = true);
        awaited
    }
}

/// Whether a server is expected even if it belongs to no group.
fn is_expected(server: &ServerHistory, now: Stamp) -> bool {
    now.since(server.last_heard) <= OUTSIDER_EXPECTED && !server.stopped
}

/// Where a member belongs.
#[derive(Clone, Debug)]
pub(super) struct MemberPlace {
    peer: PeerId,
    /// The place of its group among all groups.
    group: usize,
    /// Whether a leader lists it.
    listed: bool,
}

/// A member of a group.
struct Member<'a> {
    peer: PeerId,
    domain: &'a Name,
    group: &'a GroupHistory,
    /// Whether a leader lists it.
    listed: bool,
}

impl<'a> Member<'a> {
    fn key(&self) -> (&'a Name, PeerId) {
        (self.domain, self.peer)
    }

    /// Returns the entry for a member that has not been heard recently.
    fn expected(&self) -> (ServerKey, Expected) {
        let name = self.group.peers.get(&self.peer).and_then(|peer| peer.name.clone());
        (ServerKey { peer: self.peer, domain: self.domain.clone() }, Expected { name, awaited: false })
    }
}

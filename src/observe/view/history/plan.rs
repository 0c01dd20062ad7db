//! Plans the next epoch: which servers are expected, which ones it waits for, and for how long.
//!
//! A *route check* is a `STATSZ` request to all servers, which reveals missing routes between them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::{GroupHistory, History, OUTSIDER_EXPECTED, RESPONSES_MIN, ServerHistory};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Expected, Plan, SETTLE_FIRST_MAX, ServerKey};
use crate::observe::view::mesh::MESH_MAX;

/// The minimum and usual reply timeout: how long an epoch waits for a server that responded to the last one.
const REPLY_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The reply timeout as a multiple of the slowest known response time.
const REPLY_TIMEOUT_FACTOR: u32 = 5;
/// An epoch waits for at most this many servers that no leader lists, preferring those with the most
/// consecutive responses.
const OUTSIDERS_AWAITED_MAX: usize = 64;
/// Above this many domains, one unfiltered `STATSZ` request replaces the per-domain requests, because every
/// server receives every request before it applies the filter (nats-server `server/events.go`,
/// `filterRequest`).
const STATSZ_DOMAINS_MAX: usize = 8;
/// How often the servers of a healthy system are asked for their routes.
const ROUTE_CHECK_EVERY: Duration = Duration::from_secs(10);
/// How long a one-shot command's route check waits for `STATSZ` replies after the last other reply.
const ROUTE_CHECK_SETTLE: Duration = Duration::from_millis(250);

impl History {
    /// Plans the next epoch: the servers that should respond, the servers to wait for, and the timeout.
    pub(crate) fn plan(&self, number: u64, now: Stamp, timeout: Duration) -> Plan {
        self.plan_with_routes(number, now, timeout, BTreeSet::new())
    }

    /// Does the same as [`Self::plan`], and also asks for the routes in these domains.
    pub(crate) fn plan_with_routes<'a>(
        &'a self,
        number: u64,
        now: Stamp,
        timeout: Duration,
        mut domains: BTreeSet<&'a Name>,
    ) -> Plan {
        let (expected, delays) = self.expected(now);
        let learning = !expected.iter().any(|(_, expected)| expected.awaited);
        let slowest = |is_awaited: bool| {
            let meant = delays.iter().filter(|(place, _)| expected[*place].1.awaited == is_awaited);
            meant.map(|(_, delay)| *delay).max().unwrap_or_default()
        };
        // Base the timeout only on the servers that the epoch waits for, so that a dead server cannot
        // lengthen it.
        let patience = if learning {
            timeout
        } else {
            REPLY_TIMEOUT_MIN.max(slowest(true) * REPLY_TIMEOUT_FACTOR).min(timeout)
        };
        // Base the wait for a silent server on its own past response time. Otherwise one slow server would
        // delay every alert.
        let settle = slowest(false) * 2;
        domains.extend(self.domains_needing_route_check());
        if self.is_route_check_due(now) {
            domains.extend(self.group_of.keys());
        }
        let (ask_statsz, statsz_domains) = (!domains.is_empty(), self.statsz_domains(domains));
        let settle = if self.route_check_wanted { settle.max(ROUTE_CHECK_SETTLE) } else { settle };
        let settle = if learning { settle.min(SETTLE_FIRST_MAX) } else { settle };
        self.moves.redirect(Plan { number, expected, learning, ask_statsz, statsz_domains, patience, settle })
    }

    /// Whether to request `STATSZ` from all servers, because `JSZ` doesn't reveal a missing route between two
    /// other servers.
    pub(super) fn is_route_check_due(&self, now: Stamp) -> bool {
        self.servers.len() <= MESH_MAX
            && (self.route_check_wanted
                || self.routes_checked.is_some_and(|last| now.since(last) >= ROUTE_CHECK_EVERY))
    }

    /// Makes the next epoch ask all servers for their routes. Returns false instead if the system has fewer
    /// than 3 or more than [`MESH_MAX`] servers, or no meta group.
    pub(crate) fn check_routes_next(&mut self) -> bool {
        self.route_check_wanted = (3..=MESH_MAX).contains(&self.servers.len()) && !self.groups.is_empty();
        self.route_check_wanted
    }

    /// Returns the domains in which a peer of a group has missed the last epoch, or may lack routes.
    fn domains_needing_route_check(&self) -> BTreeSet<&Name> {
        let has_one = |group: &GroupHistory| {
            let silent = |peer: &PeerId| group.trackers(*peer).silence.streak().is_some();
            let is_alone = group.leaderless.is_some() && group.members.len() == 1;
            is_alone
                || group.mesh.has_missing_connections()
                || (!group.settled && group.members.iter().any(silent))
        };
        self.groups.values().filter(|group| has_one(group)).map(|group| &group.domain).collect()
    }

    /// Returns the domains that need the `STATSZ` request, or an empty list if it must go to all servers.
    /// Only the routes within a silent peer's own domain are evidence about that peer.
    fn statsz_domains(&self, silent: BTreeSet<&Name>) -> Vec<Name> {
        let can_be_named = |domain: &&Name| !domain.is_empty() && !domain.may_be_truncated();
        let saves_replies = silent.len() <= STATSZ_DOMAINS_MAX && silent.len() < self.group_of.len();
        if saves_replies && silent.iter().all(can_be_named) {
            silent.into_iter().cloned().collect()
        } else {
            Vec::new()
        }
    }

    /// Returns the peers of all groups, ordered by server key. Corrupt peer IDs are skipped, because no
    /// server can respond with them.
    fn members(&self) -> Vec<Member<'_>> {
        let mut members = Vec::with_capacity(self.servers.len());
        for (key, group) in self.groups() {
            let group_of = self.groups_in(&group.domain);
            let is_in = |peer: &PeerId| group_of.and_then(|group_of| group_of.get(peer)) == Some(key);
            members.extend(group.members.iter().filter(|peer| peer.is_valid()).map(|peer| Member {
                peer: *peer,
                domain: &group.domain,
                group,
                listed: group.has_list && is_in(peer),
            }));
        }
        members.sort_by_key(Member::key);
        members
    }

    /// Returns every server that should respond. The epoch waits for the peers that a leader lists, and for
    /// the other servers that respond most reliably. Servers and peers are ordered, so one pass matches them.
    fn expected(&self, now: Stamp) -> (Vec<(ServerKey, Expected)>, ReplyDelays) {
        let is_steady = |server: &ServerHistory| server.missed == 0 && server.answered >= RESPONSES_MIN;
        let any_steady = self.servers().any(|(_, server)| is_steady(server));
        let mut expected = Vec::with_capacity(self.servers.len());
        let mut delays = Vec::with_capacity(self.servers.len());
        let mut members = self.members().into_iter().peekable();
        let mut others = Vec::new();
        for (key, server) in self.servers().filter(|(_, server)| is_expected(server, now)) {
            let (own, mut listed) = ((&key.domain, key.peer), false);
            while let Some(member) = members.next_if(|member| member.key() <= own) {
                if member.key() == own {
                    listed |= member.listed;
                } else {
                    member.expect(&mut expected);
                }
            }
            let is_known = is_steady(server) || (server.missed == 0 && !any_steady);
            if is_known && !listed {
                others.push((Reverse(server.answered), expected.len()));
            }
            delays.push((expected.len(), server.delay));
            expected.push((
                key.clone(),
                Expected { name: Some(server.name.clone()), awaited: is_known && listed },
            ));
        }
        members.for_each(|member| member.expect(&mut expected));
        others.sort();
        others.iter().take(OUTSIDERS_AWAITED_MAX).for_each(|(_, place)| expected[*place].1.awaited = true);
        (expected, delays)
    }
}

/// The index of each known server in the list of expected servers, and its response time.
type ReplyDelays = Vec<(usize, Duration)>;

/// Whether a server should respond even if it is in no meta group: it responded recently and has not stopped.
pub(super) fn is_expected(server: &ServerHistory, now: Stamp) -> bool {
    now.since(server.last_heard) <= OUTSIDER_EXPECTED && !server.stopped
}

struct Member<'a> {
    peer: PeerId,
    domain: &'a Name,
    group: &'a GroupHistory,
    /// Whether the peer is known from a meta leader's peer list.
    listed: bool,
}

impl<'a> Member<'a> {
    fn key(&self) -> (&'a Name, PeerId) {
        (self.domain, self.peer)
    }

    /// Adds a peer that has not responded recently to `expected`, unless another group has just added it.
    fn expect(&self, expected: &mut Vec<(ServerKey, Expected)>) {
        let key = ServerKey { peer: self.peer, domain: self.domain.clone() };
        if expected.last().is_none_or(|(last, _)| *last != key) {
            let name = self.group.peers.get(&self.peer).and_then(|peer| peer.name.clone());
            expected.push((key, Expected { name, awaited: false }));
        }
    }
}

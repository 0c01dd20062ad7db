//! The connections that make up a route, and whether they carry traffic.
//!
//! A route is a pool of connections, and one more for each pinned account. The system account is always pinned, and
//! its connection carries Raft and the servers' heartbeats. Only that traffic counts, because applications could
//! hide its stall. Each connection has its own counter and closes separately, so counts are only ever compared
//! for the same connection ID.

use std::collections::BTreeMap;

use crate::base::name::PeerId;

/// The default size of a route's connection pool.
const POOL_SIZE: usize = 3;

/// One entry of the list of routes in `STATSZ`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListedConnection {
    pub(super) peer: PeerId,
    pub(super) id: Option<u64>,
    pub(super) received: Option<u64>,
}

/// The route to another server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RouteTo {
    /// The peer ID of the remote server.
    pub(crate) peer: PeerId,
    /// The connections that have a message count, by ID.
    connections: BTreeMap<u64, Connection>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Connection {
    received: u64,
    role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Pooled,
    /// The connection seems to carry the system account, but another order of the list could disprove that.
    ProbablySystem,
    /// The connection belongs to a pinned account. `STATSZ` doesn't tell the system account from the others.
    Pinned,
}

/// What a route has delivered for the system account between two reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// This many messages arrived, which is at least one.
    Received(u64),
    Idle,
    /// The connection is new, so there is no earlier count to compare with.
    Reconnected,
}

impl RouteTo {
    pub(crate) fn has_counts(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Whether no connection has delivered a message yet, so that the route may still be rejected. A server lists a
    /// route while the other side checks the password, which takes seconds with a hash and too little CPU time.
    pub(crate) fn is_only_attempted(&self) -> bool {
        self.has_counts() && self.connections.values().all(|connection| connection.received == 0)
    }

    /// Takes over a later report of the same route, and returns the traffic in between.
    pub(crate) fn advance(&mut self, later: &Self) -> Traffic {
        let earlier = std::mem::replace(&mut self.connections, later.connections.clone());
        let (mut messages, mut is_new) = (0_u64, false);
        for (id, connection) in &mut self.connections {
            let before = earlier.get(id).filter(|before| before.received <= connection.received);
            if before.is_some_and(|before| before.role == Role::Pinned) {
                connection.role = Role::Pinned;
            }
            match (connection.role, before) {
                (Role::Pooled, _) => {}
                (Role::ProbablySystem | Role::Pinned, None) => is_new = true,
                (Role::ProbablySystem | Role::Pinned, Some(before)) => {
                    messages = messages.saturating_add(connection.received - before.received);
                }
            }
        }
        match messages {
            0 if is_new => Traffic::Reconnected,
            0 => Traffic::Idle,
            _ => Traffic::Received(messages),
        }
    }
}

/// Combines a server's connections into one route for each peer, ordered by peer ID.
pub(super) fn routes(listed: &[ListedConnection]) -> Vec<RouteTo> {
    let mut routes: BTreeMap<PeerId, BTreeMap<u64, Connection>> = BTreeMap::new();
    for (ListedConnection { peer, id, received }, role) in listed.iter().zip(roles(listed)) {
        let connections = routes.entry(*peer).or_default();
        let id = id.unwrap_or(connections.len() as u64);
        connections.extend(received.map(|received| (id, Connection { received, role })));
    }
    routes.into_iter().map(|(peer, connections)| RouteTo { peer, connections }).collect()
}

/// Infers the role of each connection from the order of the list, because `STATSZ` names no accounts. It has each
/// peer's pool, and then the connections of each pinned account, both with the peers in a random order (nats-server
/// 2.10 to 2.15, `server/route.go`, `forEachRoute`). Pools differ in size, and closed connections are left out.
fn roles(listed: &[ListedConnection]) -> Vec<Role> {
    let runs: Vec<_> = listed.chunk_by(|one, next| one.peer == next.peer).collect();
    // The pools end where a peer appears for the second time. This maps each peer to its connections after that.
    let mut pinned = BTreeMap::new();
    let pools = runs.iter().take_while(|run| pinned.insert(run[0].peer, 0).is_none()).count();
    let (pools, rest) = runs.split_at(pools);
    rest.iter().for_each(|run| *pinned.entry(run[0].peer).or_default() += run.len());
    // Without pooling on either side, or before 2.10, everything shares one connection.
    let is_shared = |run: &[ListedConnection]| run.len() == 1 && pinned[&run[0].peer] == 0;
    // Nothing separates the last pool from the first pinned connection if both lead to the same peer.
    let last = pools.iter().rposition(|run| run.len() > 1);
    let pinned_in_last = last.map_or(0, |last| {
        let run = pools[last];
        let earlier = pools[..last].iter().filter(|run| !is_shared(run));
        let pool_size = earlier.map(|run| run.len()).max().unwrap_or(POOL_SIZE);
        match pinned.values().max() {
            None | Some(0) => run.len().saturating_sub(pool_size),
            // A run as long as the other pools is more likely to have lost its pinned connection than a pooled one.
            Some(most) => usize::from(pinned[&run[0].peer] < *most && run.len() != pool_size),
        }
    });
    // With only one peer, a small pool leaves no way to tell the connections apart.
    let has_pinned = pinned_in_last > 0 || !rest.is_empty();
    let mut roles = Vec::with_capacity(listed.len());
    for (place, run) in pools.iter().enumerate() {
        let pooled = match () {
            () if is_shared(run) || !has_pinned => 0,
            () if Some(place) == last => run.len() - pinned_in_last,
            () => run.len(),
        };
        roles.extend((0..run.len()).map(|at| if at < pooled { Role::Pooled } else { Role::ProbablySystem }));
    }
    roles.resize(listed.len(), Role::Pinned);
    roles
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the route to the server `a`. Each letter is a connection to the server of that name. A server's
    /// connections have received 1, 10, 100, … times `messages`, so that a sum shows which were counted.
    fn route_to_a(letters: &str, messages: u64) -> RouteTo {
        let listed = letters.char_indices().map(|(place, peer)| {
            let earlier = u32::try_from(letters[..place].matches(peer).count()).unwrap();
            let received = Some(messages * 10_u64.pow(earlier));
            ListedConnection {
                peer: PeerId::of_server(&peer.to_string()),
                id: Some(earlier.into()),
                received,
            }
        });
        let routes = routes(&listed.collect::<Vec<_>>());
        routes.into_iter().find(|route| route.peer == PeerId::of_server("a")).unwrap()
    }

    #[test]
    fn traffic_excludes_pooled_connections() {
        for (what, letters, received) in [
            ("the default", "aaabbbab", 1_000),
            ("in another order", "bbbaaaab", 1_000),
            ("with one peer", "aaaa", 1_000),
            ("a pool of one", "abba", 10),
            ("a pool of one in another order", "baab", 10),
            ("another account with its own connection", "aaabbbabba", 11_000),
            ("the same in another order", "bbbaaaabba", 11_000),
            ("that of the system account is closed", "aaabbbb", 0),
            ("the same in another order", "bbbaaab", 0),
            ("no pooling", "ab", 1),
            ("a pooled connection is closed", "aabbbba", 100),
            ("one of another peer is closed", "bbaaaab", 1_000),
            ("the whole pool is closed", "bbbab", 1),
            ("another peer has a larger pool", "bbbbbaaaab", 1_000),
            ("this peer has a larger pool", "bbbaaaaaba", 100_000),
            ("only this peer has no pooling", "bbbab", 1),
            ("the same in another order", "abbbb", 1),
            ("only another peer has no pooling", "baaaa", 1_000),
            ("the same with a third peer", "cccaaaabc", 1_000),
        ] {
            let expected = if received == 0 { Traffic::Idle } else { Traffic::Received(received) };
            assert_eq!(
                route_to_a(letters, 1).advance(&route_to_a(letters, 2)),
                expected,
                "{what}: {letters}"
            );
        }
    }

    /// If the other peer's pool is one larger, one order looks as if the system account's connection had closed.
    #[test]
    fn pinned_connection_is_remembered() {
        let mut route = route_to_a("aaabbbbba", 1);
        for messages in [2, 3] {
            assert_eq!(route.advance(&route_to_a("bbbbaaaab", messages)), Traffic::Received(1_000));
        }
    }
}

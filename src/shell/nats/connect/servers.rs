//! Chooses which server to try next while there is no connection. Reads no clock and opens no socket.

use std::cmp::Reverse;
use std::time::Duration;

use async_nats::{Server, ServerAddr};

use super::pause;

/// The maximum number of advertised addresses to keep. Addresses that are no longer advertised are kept while
/// there is room, because a partitioned server advertises no other servers.
pub(super) const LEARNED_MAX: usize = 32;
/// The delay between starting connection attempts on successive addresses.
const HEAD_START: Duration = Duration::from_millis(100);
/// The delay before retrying a server that we left on purpose, which gives all others a head start.
const LONG_HEAD_START: Duration = Duration::from_millis(700);
/// How long the chosen failover target is tried before any other server. Connecting takes several round
/// trips, and a target in another region must still win the race against a local server.
const CHOSEN_HEAD_START: Duration = Duration::from_secs(3);
/// How much each failed attempt delays the server that has failed most often.
const PENALTY_PER_FAILURE: Duration = Duration::from_millis(500);

/// Why a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DisconnectReason {
    /// The server or the network closed the connection. A ping timeout looks the same if no request was
    /// pending.
    Closed,
    /// The server responded to neither requests nor pings, so it is frozen or unreachable.
    Silent,
    /// We disconnected because the server entered lame duck mode.
    LameDuck,
    /// We failed over because the server is frozen or is missing routes to other servers.
    Partitioned,
    /// The first configured server works again, and we returned to it.
    Failback,
    /// The server closed the connection because the credentials expired, or were changed or revoked.
    CredentialsExpired,
}

impl DisconnectReason {
    /// Returns the log text for this kind of disconnect, such as "connection lost".
    pub(super) fn what(self) -> &'static str {
        match self {
            Self::Closed | Self::CredentialsExpired => "connection lost",
            Self::Silent => "connection timed out",
            Self::LameDuck | Self::Partitioned | Self::Failback => "connection closed",
        }
    }

    /// Returns the explanation of the disconnect, for the log's `reason` field.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Closed => "closed by the server or the network, or pings timed out",
            Self::Silent => "no response to requests or pings, so the server is frozen or partitioned",
            Self::LameDuck => "the server is in lame duck mode",
            Self::Partitioned => "the server is frozen, or partitioned from other servers",
            Self::Failback => "the first configured server is healthy again",
            Self::CredentialsExpired => "the credentials have expired, or were changed on the server",
        }
    }
}

/// The known server addresses, and the progress of reconnecting after a disconnect.
#[derive(Debug, Default)]
pub(super) struct ServerPool {
    /// The configured servers, in their order.
    given: Vec<ServerAddr>,
    /// The latest IP addresses of the configured names that resolve to several hosts.
    resolved: Vec<ServerAddr>,
    /// The advertised servers, the most recent last.
    pub(super) learned: Vec<ServerAddr>,
    /// The entries of `learned` that an earlier process saved and that haven't been advertised since.
    unconfirmed: Vec<ServerAddr>,
    /// The addresses that the server advertised when we last connected. Its later `INFO` messages omit a
    /// server that has crashed, which would then look retired.
    pub(super) advertised_at_connect: Vec<String>,
    /// The reason for a deliberate disconnect that is in progress, and the failover target if there is one.
    leaving: Option<(DisconnectReason, Option<ServerAddr>)>,
    /// The server that is connected or was tried last; `None` before the first connection.
    pub(super) current: Option<ServerAddr>,
    /// Whether the server has sent an authentication error, after which it closes the connection.
    credentials_expired: bool,
    search: Option<Search>,
}

/// The progress of reconnecting, from a disconnect until the next successful connection.
#[derive(Debug)]
struct Search {
    /// The frozen, partitioned or lame duck server that we left. It may still accept connections, so it is
    /// tried last.
    left: Option<ServerAddr>,
    /// The target of a deliberate failover.
    wanted: Option<ServerAddr>,
    /// How many times the client has tried each server.
    tried: Vec<(ServerAddr, usize)>,
    /// The disconnect, if it hasn't been logged yet.
    unlogged: Option<LostConnection>,
}

impl Search {
    fn failures(&self, server: &ServerAddr) -> usize {
        self.tried.iter().find(|(tried, _)| tried == server).map_or(0, |(_, count)| *count)
    }

    /// Returns how long the other servers go first, if this one has failed most often. A nearby server that
    /// is stalled or at its connection limit still sends `INFO`, so it would win every race otherwise.
    fn penalty(&self, server: &ServerAddr, known: &[Server]) -> Duration {
        let (own, all) = (self.failures(server), || known.iter().map(|it| self.failures(&it.addr)));
        if all().max() != Some(own) || all().min() == Some(own) {
            return Duration::ZERO;
        }
        PENALTY_PER_FAILURE.saturating_mul(u32::try_from(own).unwrap_or(u32::MAX)).min(CHOSEN_HEAD_START)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LostConnection {
    pub(super) reason: DisconnectReason,
    /// The name of the server.
    pub(super) server: String,
    /// The server's address, for log messages.
    pub(super) address: String,
}

/// A server to try.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) server: ServerAddr,
    /// The delay before the attempt.
    pub(super) after: Duration,
    /// Whether the server must send `INFO` on a separate connection before the client tries it.
    pub(super) needs_test: bool,
}

impl ServerPool {
    pub(super) fn new(given: &[ServerAddr], remembered: &[ServerAddr]) -> Self {
        let (learned, unconfirmed) = (remembered.to_vec(), remembered.to_vec());
        Self { given: given.to_vec(), learned, unconfirmed, ..Self::default() }
    }

    /// Returns all addresses in order: configured, resolved from configured names, and advertised.
    pub(super) fn pool(&self) -> Vec<ServerAddr> {
        let mut pool = self.given.clone();
        for server in self.resolved.iter().filter(|it| !self.learned.contains(it)).chain(&self.learned) {
            if !pool.contains(server) {
                pool.push(server.clone());
            }
        }
        pool
    }

    /// Adds advertised addresses (`host:port`), using the URL scheme of the current server. Returns the pool.
    pub(super) fn learn(&mut self, advertised: &[String]) -> Vec<ServerAddr> {
        let scheme = self.current.as_ref().map_or("nats", ServerAddr::scheme);
        let parse = |address| format!("{scheme}://{address}").parse().ok();
        for server in advertised.iter().filter_map(parse) {
            if !self.given.contains(&server) {
                self.unconfirmed.retain(|known| *known != server);
                self.learned.retain(|known| *known != server);
                self.learned.push(server);
                self.learned.drain(..self.learned.len().saturating_sub(LEARNED_MAX));
            }
        }
        self.pool()
    }

    /// Replaces the IP addresses that the configured host names resolve to.
    pub(super) fn set_resolved(&mut self, resolved: Vec<ServerAddr>) {
        // Release 0.7.0 saved resolved addresses as if they had been advertised, so remove them from
        // `learned`.
        self.learned.retain(|server| !(self.unconfirmed.contains(server) && resolved.contains(server)));
        self.resolved = resolved;
    }

    /// Forgets the advertised addresses.
    pub(super) fn forget_learned(&mut self) {
        self.learned.clear();
        self.unconfirmed.clear();
    }

    /// Forgets the saved addresses that haven't been advertised again, except for the one in use.
    pub(super) fn forget_unconfirmed(&mut self) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        self.learned.retain(|server| !unconfirmed.contains(server) || self.current.as_ref() == Some(server));
    }

    /// Records that we are about to disconnect on purpose. Returns false if there is no other server to fail
    /// over to.
    pub(super) fn leave(&mut self, why: DisconnectReason, to: Option<ServerAddr>) -> bool {
        self.leaving = (to.is_some() || self.pool().len() > 1).then_some((why, to));
        self.leaving.is_some()
    }

    /// Records that the client connects to this server.
    pub(super) fn begin(&mut self, server: &ServerAddr) {
        self.current = Some(server.clone());
        let Some(search) = &mut self.search else { return };
        match search.tried.iter_mut().find(|(tried, _)| tried == server) {
            Some((_, count)) => *count += 1,
            None => search.tried.push((server.clone(), 1)),
        }
    }

    /// Records a successful reconnect, and returns whether there was a disconnect before it.
    pub(super) fn found(&mut self) -> bool {
        self.credentials_expired = false;
        self.search.take().is_some()
    }

    /// Records an authentication error as the reason for the disconnect. The client may report the two in
    /// either order.
    pub(super) fn credentials_expired(&mut self) {
        self.credentials_expired = true;
        if let Some(lost) = self.search.as_mut().and_then(|search| search.unlogged.as_mut()) {
            lost.reason = DisconnectReason::CredentialsExpired;
        }
    }

    /// Records that the connection to the server of this name is lost.
    pub(super) fn lost(&mut self, reason: DisconnectReason, server: &str) {
        let (reason, wanted) = self.leaving.take().unwrap_or((reason, None));
        let reason = if self.credentials_expired { DisconnectReason::CredentialsExpired } else { reason };
        let current = self.current.as_ref();
        let is_avoided = matches!(
            reason,
            DisconnectReason::Silent | DisconnectReason::LameDuck | DisconnectReason::Partitioned
        );
        self.search.get_or_insert_with(|| Search {
            left: current.filter(|_| is_avoided).cloned(),
            wanted,
            tried: Vec::new(),
            unlogged: current.map(|address| LostConnection {
                reason,
                server: server.to_owned(),
                address: address.as_url_str().to_owned(),
            }),
        });
    }

    /// Takes the disconnect that hasn't been logged yet. If the client reconnects before this is called, the
    /// disconnect and the reconnect are logged in one message instead.
    pub(super) fn take_unlogged(&mut self) -> Option<LostConnection> {
        self.search.as_mut()?.unlogged.take()
    }

    /// Returns how many of the client's attempts have failed since the disconnect.
    pub(super) fn failed_attempts(&self) -> usize {
        self.search.iter().flat_map(|search| &search.tried).map(|(_, count)| count).sum()
    }

    /// Returns the servers to try in parallel, each with a delay, or `None` before the first connection.
    /// `rejected` is whether the last attempt failed to authenticate.
    ///
    /// The configured servers start first and in order, because the first of them is the local server.
    pub(super) fn next(&self, known: &[Server], rejected: bool) -> Option<Vec<Candidate>> {
        let (current, search) = (self.current.as_ref()?, self.search.as_ref()?);
        let plan = |server: &ServerAddr, behind: Duration, needs_test| Candidate {
            server: server.clone(),
            after: behind + pause(search.failures(server) + 1, rejected),
            needs_test,
        };
        if let [only] = known {
            return Some(vec![plan(&only.addr, Duration::ZERO, false)]);
        }
        // The target of a failover loses its head start once the retry there has failed too.
        let wanted = search.wanted.as_ref().filter(|wanted| search.failures(wanted) < 2);
        let is_last = |server: &ServerAddr| match wanted {
            Some(wanted) => wanted != server,
            None => search.left.as_ref() == Some(server),
        };
        let mut servers: Vec<_> = known.iter().map(|server| &server.addr).enumerate().collect();
        servers.sort_by_key(|&(index, server)| {
            let given = self.given.iter().position(|given| given == server);
            // Try advertised addresses in reverse order, because the server that we just lost lists its own
            // first (nats-server `server/server.go`, updateServerINFOAndSendINFOToClients).
            (search.failures(server), is_last(server), given.is_none(), given, Reverse(index))
        });
        let last_after = if wanted.is_some() { CHOSEN_HEAD_START } else { LONG_HEAD_START };
        let planned = servers.into_iter().zip(0_u32..).map(|((_, server), place)| {
            // After an odd number of failures, our test of this server succeeded but the client's own attempt
            // failed, so retry once without a test, unless another server responds first. Otherwise a load
            // balancer that alternates between a live and a dead server would always give the client the dead
            // one.
            if server == current && search.failures(server) % 2 == 1 {
                return plan(server, (HEAD_START * place).min(LONG_HEAD_START), false);
            }
            let behind = if is_last(server) { last_after } else { HEAD_START * place };
            plan(server, behind + search.penalty(server, known), true)
        });
        Some(planned.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(name: &str) -> ServerAddr {
        format!("nats://{name}:4222").parse().expect("an address")
    }

    fn known(names: &[&str]) -> Vec<Server> {
        let server = |name: &&str| Server {
            addr: addr(name),
            failed_attempts: 0,
            did_connect: true,
            is_discovered: false,
            last_error: None,
        };
        names.iter().map(server).collect()
    }

    fn connected(given: &[&str], to: &str) -> ServerPool {
        let mut servers = ServerPool::new(&given.iter().map(|name| addr(name)).collect::<Vec<_>>(), &[]);
        servers.begin(&addr(to));
        servers
    }

    /// The next attempts, as `host+milliseconds`.
    fn tries(servers: &ServerPool, names: &[&str]) -> String {
        let tries = servers.next(&known(names), false).expect("a search");
        let show = |next: &Candidate| format!("{}+{}", next.server.host(), next.after.as_millis());
        tries.iter().map(show).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn reconnect_order_depends_on_disconnect_reason() {
        for (reason, to, order) in [
            (DisconnectReason::Closed, None, "a+0 b+100 other+200 own+300"),
            (DisconnectReason::CredentialsExpired, None, "a+0 b+100 other+200 own+300"),
            (DisconnectReason::Silent, None, "b+0 other+100 own+200 a+700"),
            (DisconnectReason::LameDuck, None, "b+0 other+100 own+200 a+700"),
            (DisconnectReason::Partitioned, Some("other"), "other+0 a+3000 b+3000 own+3000"),
        ] {
            let mut servers = connected(&["a", "b"], "a");
            assert!(servers.leave(reason, to.map(addr)));
            servers.lost(DisconnectReason::Closed, "one");
            assert_eq!(tries(&servers, &["a", "b", "own", "other"]), order, "{reason:?}");
        }
    }

    #[test]
    fn failed_server_is_retried_once_then_tried_last() {
        let mut servers = connected(&["a", "b"], "a");
        servers.lost(DisconnectReason::Closed, "one");
        for (order, is_retry) in [("a+0 b+100", false), ("b+0 a+150", true), ("b+0 a+1200", false)] {
            assert_eq!(tries(&servers, &["a", "b"]), order);
            let next = servers.next(&known(&["a", "b"]), false).expect("a search");
            assert_eq!(next.iter().any(|it| !it.needs_test), is_retry, "{order}");
            servers.begin(&addr("a"));
        }
    }

    /// Every server here sends `INFO` and then fails, but any of them could recover at any time.
    #[test]
    fn nearby_failing_servers_do_not_starve_distant_one() {
        let names = ["dead", "near", "other", "far"];
        for wanted in [None, Some(addr("near"))] {
            let mut servers = connected(&names, "dead");
            servers.leave(DisconnectReason::Partitioned, wanted);
            servers.lost(DisconnectReason::Closed, "one");
            let mut winners = Vec::new();
            for _ in 0..200 {
                let latency =
                    |it: &Candidate| if it.server == addr("far") && it.needs_test { 1_200 } else { 0 };
                let next = servers.next(&known(&names), false).expect("a search");
                let running = next.iter().filter(|it| it.server != addr("dead"));
                let winner = running.min_by_key(|it| it.after.as_millis() + latency(it)).expect("a winner");
                servers.begin(&winner.server);
                winners.push(winner.server.host().to_owned());
            }
            let has_all =
                |window: &[String]| names[1..].iter().all(|name| window.iter().any(|it| it == name));
            assert!(winners.windows(12).all(has_all), "{winners:?}");
        }
    }

    #[test]
    fn single_server_is_retried_with_backoff() {
        let mut servers = connected(&["a"], "a");
        assert!(!servers.leave(DisconnectReason::LameDuck, None));
        servers.lost(DisconnectReason::Silent, "one");
        for order in ["a+0", "a+50", "a+100"] {
            assert_eq!(tries(&servers, &["a"]), order);
            servers.begin(&addr("a"));
        }
    }

    #[test]
    fn server_pool_is_bounded_and_keeps_url_scheme() {
        for scheme in ["nats", "tls", "ws", "wss"] {
            let at = |port: usize| format!("{scheme}://a:{port}").parse::<ServerAddr>().expect("an address");
            let mut servers = ServerPool::new(&[at(1)], &[]);
            servers.begin(&at(1));
            servers.learn(&["a:1", "a:2", "a:x", "a:2"].map(str::to_owned));
            assert_eq!(servers.learn(&[]), [at(1), at(2)]);
            let pool = servers.learn(&(3..=50).map(|port| format!("a:{port}")).collect::<Vec<_>>());
            assert_eq!(pool, [1].into_iter().chain(19..=50).map(at).collect::<Vec<_>>());
        }
    }

    #[test]
    fn saved_server_is_dropped_if_no_longer_advertised() {
        let mut servers = ServerPool::new(&[addr("a")], &["used", "advertised", "retired"].map(addr));
        servers.begin(&addr("used"));
        assert_eq!(servers.learn(&["advertised:4222".to_owned()]).len(), 4);
        servers.forget_unconfirmed();
        assert_eq!(servers.pool(), ["a", "used", "advertised"].map(addr));
    }

    #[test]
    fn dns_lookup_replaces_saved_addresses() {
        let mut servers = ServerPool::new(&[addr("name")], &["saved", "both"].map(addr));
        servers.learn(&["both:4222".to_owned()]);
        servers.set_resolved(["saved", "both", "old"].map(addr).into());
        assert_eq!(servers.pool(), ["name", "saved", "old", "both"].map(addr));
        servers.set_resolved(vec![addr("new")]);
        assert_eq!(servers.pool(), ["name", "new", "both"].map(addr));
        assert_eq!(servers.learned, [addr("both")]);
    }

    #[test]
    fn disconnect_is_logged_once() {
        let mut servers = connected(&["a", "b"], "a");
        assert!(!servers.found(), "nothing was lost");
        servers.lost(DisconnectReason::Silent, "one");
        servers.begin(&addr("b"));
        servers.lost(DisconnectReason::Closed, "other");
        let lost = LostConnection {
            reason: DisconnectReason::Silent,
            server: "one".to_owned(),
            address: "nats://a:4222".to_owned(),
        };
        assert_eq!((servers.take_unlogged(), servers.found()), (Some(lost), true));
        servers.lost(DisconnectReason::Silent, "two");
        let lost = servers.take_unlogged().expect("a loss that lasts");
        assert_eq!((lost.server.as_str(), lost.address.as_str()), ("two", "nats://b:4222"));
        assert_eq!((servers.take_unlogged(), servers.found()), (None, true));
    }

    /// The authentication error may arrive before or after the disconnect.
    #[test]
    fn auth_error_overrides_disconnect_reason() {
        let mut servers = connected(&["a"], "a");
        for error_first in [true, false] {
            if error_first {
                servers.credentials_expired();
            }
            servers.lost(DisconnectReason::Silent, "one");
            if !error_first {
                servers.credentials_expired();
            }
            let lost = servers.take_unlogged().map(|lost| lost.reason);
            assert_eq!(lost, Some(DisconnectReason::CredentialsExpired));
            assert!(servers.found());
        }
        servers.lost(DisconnectReason::Closed, "one");
        let next = servers.take_unlogged().map(|lost| lost.reason);
        assert_eq!(next, Some(DisconnectReason::Closed), "the next loss has a reason of its own");
    }

    #[test]
    fn no_reconnect_is_planned_before_first_connection() {
        let mut servers = ServerPool::new(&[addr("a")], &[]);
        assert_eq!(servers.next(&known(&["a"]), false), None);
        servers.lost(DisconnectReason::Closed, "one");
        assert_eq!(servers.next(&known(&["a"]), false), None);
    }
}

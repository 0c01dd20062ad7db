//! Chooses which server to try next while there is no connection. Reads no clock and opens no socket.

use std::cmp::Reverse;

use async_nats::{ConnectErrorKind, Server, ServerAddr};

/// Why a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// It was closed, by the server or on the way. Unanswered pings look the same if no request was open.
    Closed,
    /// The server answered neither a request nor our pings: it is frozen or cut off.
    Silent,
    /// The server is about to stop, and we left it before that.
    LameDuck,
    /// The server ended the connection because of the login: it has expired, was changed or was revoked.
    Login,
}

impl Loss {
    /// Returns what happened, for messages.
    pub(super) fn what(self) -> &'static str {
        match self {
            Self::Closed | Self::Login => "connection lost",
            Self::Silent => "connection timed out",
            Self::LameDuck => "connection ended",
        }
    }

    /// Returns the reason, for messages.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Closed => "the server or the network closed it, or pings were not answered",
            Self::Silent => "requests and pings get no answer: the server is frozen or cut off",
            Self::LameDuck => "the server is in lame duck mode, about to stop",
            Self::Login => "the login has expired, or was changed at the server",
        }
    }
}

/// The configured servers, and the search for the next connection.
#[derive(Debug)]
pub(super) struct Servers {
    /// The configured servers, in their order.
    given: Vec<ServerAddr>,
    /// The server that is connected or was tried last; `None` before the first connection.
    current: Option<ServerAddr>,
    /// Whether the server has said that it ends the connection because of the login.
    login_is_over: bool,
    search: Option<Search>,
}

/// A search for a server, from the loss of a connection to the next connection.
#[derive(Debug)]
struct Search {
    /// The server that was left because it is frozen or about to stop. It may still accept connections, each
    /// of which would cost the whole timeout.
    left: Option<ServerAddr>,
    /// How many times every server has been tried.
    round: usize,
    /// The servers that were tried in this round.
    tried: Vec<ServerAddr>,
    /// The loss, until it is logged.
    unsaid: Option<LostConnection>,
}

/// A connection that was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LostConnection {
    /// Why.
    pub(super) loss: Loss,
    /// The name of the server.
    pub(super) server: String,
    /// Its address, for messages.
    pub(super) address: String,
}

/// The result of a search that has ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Found {
    /// The loss, if it has not been logged yet.
    pub(super) unsaid: Option<LostConnection>,
}

/// What to do next.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Try {
    /// The server to connect to.
    pub(super) server: ServerAddr,
    /// How many times every server has been tried before.
    pub(super) round: usize,
    /// Whether it is the first one of its round.
    pub(super) opens_round: bool,
}

impl Servers {
    pub(super) fn new(given: &[ServerAddr]) -> Self {
        Self { given: given.to_vec(), current: None, login_is_over: false, search: None }
    }

    /// Returns the server that is connected or was tried last; `None` before the first connection.
    pub(super) fn current(&self) -> Option<&ServerAddr> {
        self.current.as_ref()
    }

    /// Records the first connection.
    pub(super) fn begin(&mut self, server: &ServerAddr) {
        self.current = Some(server.clone());
    }

    /// Ends the search: there is a connection again. Returns `None` if it had not been lost.
    pub(super) fn found(&mut self) -> Option<Found> {
        self.login_is_over = false;
        self.search.take().map(|search| Found { unsaid: search.unsaid })
    }

    /// Records that the server ends the connection because of the login. This may be heard before or after
    /// the loss.
    pub(super) fn login_is_over(&mut self) {
        self.login_is_over = true;
        if let Some(lost) = self.search.as_mut().and_then(|search| search.unsaid.as_mut()) {
            lost.loss = Loss::Login;
        }
    }

    /// Records that the connection to the server of this name is lost.
    pub(super) fn lost(&mut self, loss: Loss, server: &str) {
        let loss = if self.login_is_over { Loss::Login } else { loss };
        let current = self.current.as_ref();
        self.search.get_or_insert_with(|| Search {
            left: current.filter(|_| matches!(loss, Loss::Silent | Loss::LameDuck)).cloned(),
            round: 0,
            tried: Vec::new(),
            unsaid: current.map(|address| LostConnection {
                loss,
                server: server.to_owned(),
                address: address.as_url_str().to_owned(),
            }),
        });
    }

    /// Returns the loss if it should be logged now. A short search is logged only at its end, as one message.
    /// It is no longer short once every server was tried, or one attempt timed out.
    pub(super) fn take_unsaid(&mut self, known: &[Server]) -> Option<LostConnection> {
        let search = self.search.as_mut()?;
        let slow = known.iter().any(|server| search.tried.contains(&server.addr) && timed_out(server));
        if search.round > 0 || slow { search.unsaid.take() } else { None }
    }

    /// Chooses the server to try now, of those that the client knows; `None` before the first connection.
    ///
    /// Each is tried once per round. The configured servers come first, in their order, because the first one
    /// is the local server. The server that was left, and those whose last attempt timed out, come last.
    pub(super) fn next(&mut self, known: &[Server]) -> Option<Try> {
        let (current, search) = (self.current.as_mut()?, self.search.as_mut()?);
        let untried = |search: &Search| {
            let servers = known.iter().enumerate().filter(|(_, server)| !search.tried.contains(&server.addr));
            let rank = |(index, server): &(usize, &Server)| {
                let slow = timed_out(server) || search.left.as_ref() == Some(&server.addr);
                let given = self.given.iter().position(|given| *given == server.addr);
                // The last ones come first: a server lists its own addresses first, and we have just lost it
                // (nats-server `server/server.go`, updateServerINFOAndSendINFOToClients).
                (slow, given.is_none(), given, Reverse(*index))
            };
            servers.min_by_key(rank).map(|(_, server)| server.addr.clone())
        };
        let server = untried(search).or_else(|| {
            (search.round, search.tried) = (search.round.saturating_add(1), Vec::new());
            untried(search)
        })?;
        let opens_round = search.tried.is_empty();
        search.tried.push(server.clone());
        current.clone_from(&server);
        Some(Try { server, round: search.round, opens_round })
    }
}

/// Whether the last attempt to connect to this server timed out.
fn timed_out(server: &Server) -> bool {
    server.last_error.as_ref() == Some(&ConnectErrorKind::TimedOut.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(name: &str) -> ServerAddr {
        format!("nats://{name}:4222").parse().expect("an address")
    }

    /// The servers that the client knows. The last attempts at those in `slow` timed out.
    fn known(names: &[&str], slow: &[&str]) -> Vec<Server> {
        let server = |name: &&str| Server {
            addr: addr(name),
            failed_attempts: 0,
            did_connect: true,
            is_discovered: false,
            last_error: slow.contains(name).then(|| "timed out".to_owned()),
        };
        names.iter().map(server).collect()
    }

    fn connected(given: &[&str], to: &str) -> Servers {
        let mut servers = Servers::new(&given.iter().map(|name| addr(name)).collect::<Vec<_>>());
        servers.begin(&addr(to));
        servers
    }

    /// The next attempts, as `round:host`.
    fn tries(servers: &mut Servers, known: &[Server], count: usize) -> Vec<String> {
        let mut next = || {
            let Try { server, round, .. } = servers.next(known).expect("a server");
            format!("{round}:{}", server.host())
        };
        (0..count).map(|_| next()).collect()
    }

    #[test]
    fn after_a_loss_servers_are_tried_in_their_order_and_a_silent_one_last() {
        let all = known(&["a", "b", "c"], &[]);
        for (loss, connected_to, order) in [
            (Loss::Closed, "a", ["0:a", "0:b", "0:c", "1:a"]),
            (Loss::Silent, "a", ["0:b", "0:c", "0:a", "1:b"]),
            (Loss::LameDuck, "a", ["0:b", "0:c", "0:a", "1:b"]),
            (Loss::Login, "a", ["0:a", "0:b", "0:c", "1:a"]),
            (Loss::Silent, "b", ["0:a", "0:c", "0:b", "1:a"]),
        ] {
            let mut servers = connected(&["a", "b", "c"], connected_to);
            servers.lost(loss, "one");
            assert_eq!(tries(&mut servers, &all, 4), order, "{loss:?} of {connected_to}");
        }
    }

    #[test]
    fn a_server_that_kept_a_try_waiting_comes_after_those_that_did_not() {
        let mut servers = connected(&["a", "b", "c"], "a");
        servers.lost(Loss::Closed, "one");
        assert_eq!(tries(&mut servers, &known(&["a", "b", "c"], &["a"]), 3), ["0:b", "0:c", "0:a"]);
        assert_eq!(tries(&mut servers, &known(&["a", "b", "c"], &["a", "b"]), 3), ["1:c", "1:a", "1:b"]);
    }

    #[test]
    fn servers_that_the_lost_one_named_come_after_those_given_and_its_own_addresses_last() {
        // It is configured as `door`, and calls itself `own` and `own6`.
        let all = known(&["door", "own", "own6", "b", "c"], &[]);
        let mut servers = connected(&["door"], "door");
        servers.lost(Loss::Silent, "one");
        assert_eq!(tries(&mut servers, &all, 5), ["0:c", "0:b", "0:own6", "0:own", "0:door"]);
        assert!(servers.found().is_some());
        servers.begin(&addr("door"));
        servers.lost(Loss::Closed, "one");
        assert_eq!(tries(&mut servers, &all, 2), ["0:door", "0:c"]);
    }

    #[test]
    fn a_single_server_is_tried_round_after_round() {
        let mut servers = connected(&["a"], "a");
        servers.lost(Loss::Silent, "one");
        assert_eq!(tries(&mut servers, &known(&["a"], &["a"]), 3), ["0:a", "1:a", "2:a"]);
    }

    #[test]
    fn a_loss_that_ends_at_once_is_told_with_its_end_and_one_that_lasts_before() {
        let mut servers = connected(&["a", "b"], "a");
        assert_eq!(servers.found(), None, "nothing was lost");
        let all = known(&["a", "b"], &[]);
        servers.lost(Loss::Silent, "one");
        servers.lost(Loss::Closed, "other");
        let first = servers.next(&all).expect("a server");
        assert!(first.opens_round && first.server == addr("b"));
        assert_eq!(servers.take_unsaid(&all), None, "it may be over in a moment");
        let lost = LostConnection {
            loss: Loss::Silent,
            server: "one".to_owned(),
            address: "nats://a:4222".to_owned(),
        };
        assert_eq!(servers.found(), Some(Found { unsaid: Some(lost) }));
        assert_eq!(servers.found(), None);
        // Now the other server is lost, and no server answers.
        servers.lost(Loss::Silent, "two");
        assert_eq!(tries(&mut servers, &all, 2), ["0:a", "0:b"]);
        assert_eq!(servers.take_unsaid(&all), None);
        assert_eq!(tries(&mut servers, &all, 1), ["1:a"]);
        let lost = servers.take_unsaid(&all).expect("a loss that lasts");
        assert_eq!((lost.server.as_str(), lost.address.as_str()), ("two", "nats://b:4222"));
        assert_eq!(servers.take_unsaid(&all), None, "said once");
        assert_eq!(servers.found(), Some(Found { unsaid: None }));
        // If an attempt times out, the loss is reported before all servers were tried.
        servers.lost(Loss::Closed, "one");
        servers.next(&all).expect("a server");
        assert!(servers.take_unsaid(&known(&["a", "b"], &["a", "b"])).is_some());
    }

    #[test]
    fn a_login_that_is_over_is_told_as_the_reason_whether_it_is_heard_before_the_loss_or_after_it() {
        let mut servers = connected(&["a"], "a");
        for said_first in [true, false] {
            if said_first {
                servers.login_is_over();
            }
            servers.lost(Loss::Silent, "one");
            if !said_first {
                servers.login_is_over();
            }
            let lost = servers.found().and_then(|found| found.unsaid).map(|lost| lost.loss);
            assert_eq!(lost, Some(Loss::Login));
        }
        servers.lost(Loss::Closed, "one");
        let next = servers.found().and_then(|found| found.unsaid).map(|lost| lost.loss);
        assert_eq!(next, Some(Loss::Closed), "the next loss has a reason of its own");
    }

    #[test]
    fn before_the_first_connection_there_is_nothing_to_choose() {
        let mut servers = Servers::new(&[addr("a")]);
        assert_eq!(servers.next(&known(&["a"], &[])), None);
        servers.lost(Loss::Closed, "one");
        assert_eq!(servers.next(&known(&["a"], &[])), None);
    }
}

//! The requests that an epoch sends, and the servers that it waits for.

use std::time::Duration;

use serde_json::json;

use super::ServerKey;
use crate::base::name::Name;

/// How long a one-shot command such as `check` waits after the last reply, unless the replies prove that all
/// servers have responded. It covers a server behind three further network hops of 300 ms each.
pub(crate) const REPLY_WINDOW: Duration = Duration::from_secs(1);

/// The settings for one epoch (one poll): which requests to send, which servers to wait for, and how long.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The number of the epoch. Replies carry it back, so that late ones are recognized.
    pub(crate) number: u64,
    /// The servers that should respond, each once and in the order of their keys.
    pub(crate) expected: Vec<(ServerKey, Expected)>,
    /// Whether no server is known yet. The epoch then learns from the replies which servers exist.
    pub(crate) learning: bool,
    /// Whether servers are also asked for their routes (`STATSZ`).
    pub(crate) ask_statsz: bool,
    /// The domains to which the `STATSZ` request is limited. If empty, it goes to every server.
    pub(crate) statsz_domains: Vec<Name>,
    /// The timeout of the whole epoch, counted from its opening.
    pub(crate) patience: Duration,
    /// The extra wait after the last reply. It gives servers that are not [`Expected::awaited`] a chance to
    /// respond, and in a first epoch also servers that are still unknown.
    pub(crate) settle: Duration,
}

impl Plan {
    /// Extends the first epoch's wait for a one-shot command. A watcher can afford to miss a slow server,
    /// because the late reply corrects its next epoch, but a command would already have reported OK.
    pub(crate) fn for_one_shot(self) -> Self {
        if self.learning { Self { settle: self.settle.max(REPLY_WINDOW), ..self } } else { self }
    }

    /// Returns the payload of each `STATSZ` request. An empty payload addresses every server.
    pub(crate) fn statsz_requests(&self) -> Vec<String> {
        match self.statsz_domains.as_slice() {
            _ if !self.ask_statsz => Vec::new(),
            [] => vec![String::new()],
            domains => domains.iter().map(|domain| json!({"domain": domain}).to_string()).collect(),
        }
    }
}

/// A server that should respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Expected {
    /// The server's name, if known.
    pub(crate) name: Option<Name>,
    /// Whether the epoch waits for the server's response. False if the server missed the last epoch or
    /// announced its stop, because a dead server would otherwise make every epoch run until the timeout.
    pub(crate) awaited: bool,
}

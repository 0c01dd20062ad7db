//! What an epoch asks, and which servers it waits for.

use std::time::Duration;

use serde_json::json;

use super::ServerKey;
use crate::base::name::Name;

/// How long a command waits after the last reply, unless the replies prove that all servers have answered. It
/// covers a server behind three further links of 300 ms each.
pub(crate) const REPLY_WINDOW: Duration = Duration::from_secs(1);

/// What is known before an epoch opens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The number of the epoch. Replies carry it back, so that late ones are recognized.
    pub number: u64,
    /// The servers that should answer, each once and in the order of their keys.
    pub expected: Vec<(ServerKey, Expected)>,
    /// Whether no server is known yet. The epoch then learns from the replies which servers exist.
    pub learning: bool,
    /// Whether servers are also asked for their routes (`STATSZ`).
    pub ask_statsz: bool,
    /// The domains to which that request is limited. If there are none, every server is asked.
    pub statsz_domains: Vec<Name>,
    /// The timeout of the whole epoch, counted from its opening.
    pub patience: Duration,
    /// How long to wait after the last reply for servers that are expected but not awaited, or that a first
    /// epoch cannot rule out.
    pub settle: Duration,
}

impl Plan {
    /// Returns the plan for a command that gives one answer. A watcher may end its first epoch on a guess, because a
    /// late reply corrects the next one. A command would have said OK by then.
    pub(crate) fn for_one_shot(self) -> Self {
        if self.learning { Self { settle: self.settle.max(REPLY_WINDOW), ..self } } else { self }
    }

    /// Returns the payload of each request for routes. An empty one is answered by every server.
    pub fn statsz_requests(&self) -> Vec<String> {
        match self.statsz_domains.as_slice() {
            _ if !self.ask_statsz => Vec::new(),
            [] => vec![String::new()],
            domains => domains.iter().map(|domain| json!({"domain": domain}).to_string()).collect(),
        }
    }
}

/// A server that should answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expected {
    /// Its name, if known.
    pub name: Option<Name>,
    /// Whether the epoch stays open for it. A server that missed the last epoch or announced its stop is
    /// expected but not awaited. Otherwise it would make every later epoch last until the timeout.
    pub awaited: bool,
}

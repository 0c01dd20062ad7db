//! The messages that watchers exchange, and their validation. A *state* is a copy of the replicated state:
//! the open alerts and undelivered events.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::chunk::Chunk;
use super::{Role, STANDBYS};
use crate::publish::replicated_state::{COUNT_MAX, NAME_MAX, StateVersion};

/// The protocol version. Messages with any other version are rejected.
pub(crate) const MESSAGE_VERSION: u32 = 3;
/// The highest watcher count that a valid message may report.
pub(super) const WATCHERS_MAX: u64 = 1 << 20;

/// Which watchers a message is sent to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Every watcher, on `<prefix>.watcher.all`.
    All,
    /// The active watcher, the standbys and the candidates, which subscribe to the subjects of all others.
    #[default]
    Electors,
}

/// A message from one watcher to others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerMessage {
    /// Which watchers the message is sent to.
    #[serde(skip)]
    pub(crate) audience: Audience,
    /// The protocol version.
    pub(crate) v: u32,
    /// The sender's instance ID, which changes at every restart.
    pub(crate) instance: String,
    /// The name of the sender.
    pub(crate) name: String,
    /// The server that the sender is connected to; empty if unknown.
    #[serde(default)]
    pub(crate) server: String,
    /// When this was sent, in nanoseconds on the sender's monotonic clock. When the server echoes the message
    /// back, the sender renews its lease on the active role from this time.
    pub(crate) sent_ns: i64,
    /// When the sender started, in nanoseconds since 1970.
    pub(crate) started_ns: i64,
    /// The sender's `--interval`, in milliseconds.
    pub(crate) interval_ms: u64,
    /// The sender's role.
    pub(crate) role: Role,
    /// Whether the sender is fit to be active: it sees the servers, has an alert connection, has not been
    /// denied permission to publish, and can save its state. A reserve doesn't poll, so it reports only the
    /// last two conditions.
    pub(crate) sees_servers: bool,
    /// Whether the sender sees the servers and has an alert connection, but has no publish permission or
    /// can't save its state. Such a standby can still take over from an active watcher that has lost the
    /// servers or its alert connection.
    #[serde(default)]
    pub(crate) unfit: bool,
    /// The sender's own term if it is active, or else the highest term that it has seen.
    pub(crate) term: u64,
    /// The version of the sender's replicated state; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<StateVersion>,
    /// When a watcher without any state began the sender's replicated state, in nanoseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin_ns: Option<i64>,
    /// The version of a diverged replicated state that the sender also holds, for example from a partition.
    /// The active watcher should request and merge it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unmerged: Option<StateVersion>,
    /// Whether the sender is missing the current replicated state, or the inventory, incident history or
    /// restart records.
    #[serde(default)]
    pub(crate) lacks_state: bool,
    /// Whether the sender is stepping down as the active watcher.
    #[serde(default)]
    pub(crate) resigns: bool,
    /// Whether the sender is shutting down.
    #[serde(default)]
    pub(crate) leaving: bool,
    /// The instance IDs of the standbys that the active watcher has chosen. A standby includes the same list
    /// in its own messages for as long as it receives the active watcher's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) standbys: Vec<String>,
    /// How many watchers the sender counts, including itself.
    #[serde(default)]
    pub(crate) watchers: u64,
    /// The sender's request for another watcher's replicated state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) asks: Option<StateRequest>,
    /// A chunk of a replicated state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) chunk: Option<Chunk>,
}

/// A request that another watcher send us a version of the replicated state that it has announced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateRequest {
    /// The instance ID of the watcher that should respond.
    pub(crate) holder: String,
    /// The requested version of the replicated state.
    pub(crate) version: StateVersion,
}

fn is_named(text: &str) -> bool {
    (1..=NAME_MAX).contains(&text.len())
}

impl PeerMessage {
    /// Whether all values are within their limits.
    pub(super) fn is_valid(&self) -> bool {
        let chunk = self.chunk.iter().map(|chunk| &chunk.version);
        let asked = self.asks.iter().map(|asks| &asks.version);
        let mut versions = self.version.iter().chain(&self.unmerged).chain(asked).chain(chunk);
        self.v == MESSAGE_VERSION
            && is_named(&self.instance)
            && self.name.len() <= NAME_MAX
            && self.server.len() <= NAME_MAX
            && self.started_ns >= 0
            && self.term < COUNT_MAX
            && self.watchers <= WATCHERS_MAX
            && self.standbys.len() <= STANDBYS
            && self.standbys.iter().all(|name| is_named(name))
            && self.asks.as_ref().is_none_or(|asks| is_named(&asks.holder))
            && versions.all(StateVersion::is_valid)
    }

    /// Ranks two active watchers: the greater one stays active. The higher term wins, as in Raft. In the same
    /// term, the one that has run longer wins.
    pub(super) fn active_rank(&self) -> (u64, Reverse<(i64, &str)>) {
        (self.term, Reverse((self.started_ns, &self.instance)))
    }

    /// Ranks candidates: the greatest one becomes active. Seeing the servers counts first, then the newest
    /// replicated state, then the longest uptime.
    pub(super) fn candidate_rank(&self) -> (bool, (u64, u64), Reverse<(i64, &str)>) {
        let known = self.version.as_ref().map_or((0, 0), |version| (version.term, version.revision));
        (self.sees_servers, known, Reverse((self.started_ns, &self.instance)))
    }
}

//! The messages between watchers, and the limits of what is believed.

use serde::{Deserialize, Serialize};

use super::chunk::Chunk;
use super::{Role, STANDBYS};
use crate::publish::replicated_state::{COUNT_MAX, NAME_MAX, StateVersion};

/// The version of the messages. Messages of other versions are refused.
pub const MESSAGE_VERSION: u32 = 3;
/// The largest number of watchers that is believed.
pub(super) const WATCHERS_MAX: u64 = 1 << 20;

/// The receivers of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audience {
    /// Every watcher, on the common subject.
    All,
    /// The active watcher, the standbys and the candidates, which subscribe to the subjects of all others.
    #[default]
    Electors,
}

/// A message from one watcher to others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerMessage {
    /// The receivers.
    #[serde(skip)]
    pub audience: Audience,
    /// The version of this document.
    pub v: u32,
    /// The id of this run of the sender.
    pub instance: String,
    /// The name of the sender.
    pub name: String,
    /// The server that it is connected to; empty if unknown.
    #[serde(default)]
    pub server: String,
    /// When this was sent, in nanoseconds on the sender's steady clock. The sender uses it when the message
    /// comes back.
    pub sent_ns: i64,
    /// When the sender started, in nanoseconds since 1970.
    pub started_ns: i64,
    /// Its `--interval`, in milliseconds.
    pub interval_ms: u64,
    /// Its role.
    pub role: Role,
    /// Whether it sees the servers, has a connection for alerts, may publish them as far as it knows, and can
    /// save its state. A reserve does not collect epochs, so only the last two count for it.
    pub sees_servers: bool,
    /// Whether it sees the servers and has a connection for alerts, but lacks one of the other two. An active
    /// watcher without the first two gives way to it all the same.
    #[serde(default)]
    pub unfit: bool,
    /// The term of an active watcher; for others, the highest term heard of.
    pub term: u64,
    /// The version of the state that it holds; absent if it holds none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<StateVersion>,
    /// The version of another state that it holds and that is not part of the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmerged: Option<StateVersion>,
    /// Whether it lacks the state of the active watcher.
    #[serde(default)]
    pub lacks_state: bool,
    /// Whether it lets another watcher become active.
    #[serde(default)]
    pub resigns: bool,
    /// Whether this is its last message.
    #[serde(default)]
    pub leaving: bool,
    /// The instances that an active watcher names as its standbys. A standby repeats them while it hears that
    /// watcher.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<String>,
    /// How many watchers the sender counts, including itself.
    #[serde(default)]
    pub watchers: u64,
    /// The state that it asks for, and the holder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asks: Option<StateRequest>,
    /// A part of a state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chunk: Option<Chunk>,
}

/// A request to a watcher for a state that it holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateRequest {
    /// The instance that should answer.
    pub holder: String,
    /// The version of the state.
    pub version: StateVersion,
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
    pub(super) fn active_rank(&self) -> (u64, std::cmp::Reverse<(i64, &str)>) {
        (self.term, std::cmp::Reverse((self.started_ns, &self.instance)))
    }

    /// Ranks candidates: the greatest one becomes active. Seeing the servers counts first, then the newest
    /// state, then the longest run.
    pub(super) fn candidate_rank(&self) -> CandidateRank<'_> {
        let known = self.version.as_ref().map_or((0, 0), |version| (version.term, version.revision));
        (self.sees_servers, known, std::cmp::Reverse((self.started_ns, &self.instance)))
    }
}

pub(super) type CandidateRank<'a> = (bool, (u64, u64), std::cmp::Reverse<(i64, &'a str)>);

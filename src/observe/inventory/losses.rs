//! Streams that have lost messages. The last sequence of a stream never falls: expiry, purges and drained queues
//! keep it. So the inventory remembers it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::name::Name;
use crate::observe::census::AssetKey;
use crate::observe::replication::{JudgedAsset, ReplicaState};

/// How many streams of one loss are remembered by name.
const NAMED_MAX: usize = 5;

/// The last sequences of the streams that have had a message, by account and stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sequences(BTreeMap<Arc<str>, BTreeMap<Arc<str>, Seen>>);

/// A sequence, when it was seen by the clocks of the servers in milliseconds, and whether a lower one has been
/// seen since.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Seen(u64, i64, bool);

/// The streams that one survey found to have lost messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Loss {
    pub(crate) found_ns: i64,
    pub(crate) streams: u64,
    pub(crate) named: Vec<LostStream>,
    /// The ids of the running servers that should hold them.
    pub(crate) runs: BTreeSet<Name>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LostStream {
    /// The account and the stream, as people know them.
    pub(crate) label: String,
    /// Its last sequence before and after; `None` if it did not come back, and no server would say whether it
    /// was deleted.
    pub(crate) sequences: Option<(u64, u64)>,
}

impl Loss {
    pub(super) fn add(&mut self, stream: LostStream, runs: impl Iterator<Item = Name>) {
        self.streams += 1;
        self.runs.extend(runs);
        if self.named.len() < NAMED_MAX {
            self.named.push(stream);
        }
    }
}

impl Sequences {
    fn get(&self, key: &AssetKey) -> Option<Seen> {
        self.0.get(&key.account)?.get(&key.stream).copied()
    }

    fn set(&mut self, key: &AssetKey, seen: Seen) {
        if seen.0 > 0 {
            self.0.entry(key.account.clone()).or_default().insert(key.stream.clone(), seen);
        }
    }

    /// Keeps what was known of a stream that no server lists.
    pub(super) fn keep(&mut self, key: &AssetKey, before: &Self) {
        let Seen(sequence, seen_ms, _) = before.get(key).unwrap_or_default();
        self.set(key, Seen(sequence, seen_ms, false));
    }

    /// Remembers the sequence of a stream. Returns the earlier one if messages are lost.
    pub(super) fn follow(&mut self, stream: &JudgedAsset<'_>, before: &Self) -> Option<u64> {
        let now = Seen(stream.sequence, stream.listed_ns / 1_000_000, false);
        let is_same_stream = |Seen(_, seen_ms, _): &Seen| stream.created_ns / 1_000_000 <= *seen_ms;
        let higher = before.get(stream.key).filter(is_same_stream).filter(|seen| seen.0 > stream.sequence);
        // A mirror fetches its messages again.
        let Some(Seen(earlier, seen_ms, was_lower)) = higher.filter(|_| !stream.is_mirror) else {
            self.set(stream.key, now);
            return None;
        };
        // A replica that is offline may have the messages, and a Raft log that is being replayed brings them back.
        let is_settled =
            stream.has_leader && stream.members(|state| !ReplicaState::votes(state)).next().is_none();
        let is_lost = is_settled && (was_lower || stream.replicas.len() == 1);
        self.set(stream.key, if is_lost { now } else { Seen(earlier, seen_ms, is_settled) });
        is_lost.then_some(earlier)
    }

    /// Whether this stream is below its remembered sequence, and it is not decided yet whether that is a loss.
    pub(super) fn are_ahead_of(&self, stream: &JudgedAsset<'_>) -> bool {
        self.get(stream.key).is_some_and(|seen| seen.0 > stream.sequence)
    }

    /// Whether a stream was seen with a lower sequence once, so that the next survey decides.
    pub(super) fn are_in_doubt(&self) -> bool {
        self.0.values().flat_map(BTreeMap::values).any(|seen| seen.2)
    }
}

//! Splits a replicated state (a watcher's alerts and undelivered events) into chunks that each fit into one
//! message, and reassembles them. An incomplete state is never used.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::aux_state::Offers;
use crate::base::stamp::Stamp;
use crate::publish::replicated_state::{ReplicatedState, StateVersion};

/// The maximum chunk size, even if the server accepts more, so that other messages can be sent in between.
/// One chunk takes half a second at 1 Mbit/s.
const CHUNK_BYTES: usize = 64 << 10;
/// The minimum useful chunk size. With less room than this in a message, replication fails.
const CHUNK_BYTES_MIN: usize = 64;
/// The maximum number of chunks in one replicated state.
const CHUNKS_MAX: usize = 1 << 16;
/// The maximum size of a replicated state, which is about that of 10,000 alerts and as many undelivered
/// events.
const BYTES_MAX: usize = 64 << 20;
/// A partly received replicated state is dropped if no further chunk arrives for this long.
const UNFINISHED_MAX: Duration = Duration::from_secs(10);

/// One piece of a serialized [`ReplicatedState`], small enough for a single message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// The version of the replicated state that this chunk belongs to.
    pub(crate) version: StateVersion,
    /// The index of this chunk, from 0.
    pub(crate) index: usize,
    /// The total number of chunks.
    pub(crate) count: usize,
    /// The chunk's text. Concatenated in order, the chunks form one JSON document.
    pub(crate) text: String,
}

/// Why a [`ReplicatedState`] cannot be sent to the other watchers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooLarge {
    /// The server accepts messages of at most this many bytes, which is too few for any chunk.
    #[error("the server accepts messages of at most {0} bytes")]
    NoRoom(usize),
    /// The state would need this many chunks, which is more than other watchers accept.
    #[error("it would need {0} messages")]
    Chunks(usize),
    /// The state has this many bytes, which is more than other watchers accept.
    #[error("it has {0} bytes")]
    Bytes(usize),
    /// The state cannot be serialized.
    #[error("{0}")]
    Unwritable(String),
}

/// Splits a replicated state into one or more chunks. `overhead` is the size of a message without the text of
/// its chunk, and `limit` the largest size of a message, both in bytes.
pub(super) fn split_state(
    state: &impl Serialize,
    version: &StateVersion,
    overhead: usize,
    limit: usize,
) -> Result<Vec<Chunk>, TooLarge> {
    let room = limit.saturating_sub(overhead).min(CHUNK_BYTES);
    if room < CHUNK_BYTES_MIN {
        return Err(TooLarge::NoRoom(limit));
    }
    let text = serde_json::to_string(state).map_err(|error| TooLarge::Unwritable(error.to_string()))?;
    if text.len() > BYTES_MAX {
        return Err(TooLarge::Bytes(text.len()));
    }
    let parts = split(&text, room);
    let count = parts.len();
    if count > CHUNKS_MAX {
        return Err(TooLarge::Chunks(count));
    }
    let chunk = |(index, text): (usize, &str)| Chunk {
        version: version.clone(),
        index,
        count,
        text: text.to_owned(),
    };
    Ok(parts.into_iter().enumerate().map(chunk).collect())
}

/// Splits JSON text into pieces that take at most `room` bytes each once they are escaped as JSON strings.
fn split(text: &str, room: usize) -> Vec<&str> {
    let mut parts = Vec::new();
    let (mut start, mut used) = (0, 0);
    for (at, character) in text.char_indices() {
        // Only quotes and backslashes grow when escaped, because serialized JSON contains no control
        // characters.
        let bytes = if matches!(character, '"' | '\\') { 2 } else { character.len_utf8() };
        if used + bytes > room {
            parts.push(&text[start..at]);
            (start, used) = (at, 0);
        }
        used += bytes;
    }
    parts.push(&text[start..]);
    parts
}

/// A chunk is not valid, or the complete text is not a valid state.
#[derive(Debug)]
pub(super) struct Rejected;

/// The chunks received so far for one replicated state from one sender.
#[derive(Clone, Debug, Default)]
pub(super) struct Reassembly {
    of: Option<(String, StateVersion)>,
    chunks: Vec<Option<String>>,
    missing: usize,
    bytes: usize,
    last: Option<Stamp>,
}

impl Reassembly {
    /// Adds a chunk. Returns the replicated state once all its chunks have arrived.
    pub(super) fn add(
        &mut self,
        sender: &str,
        chunk: Chunk,
        now: Stamp,
    ) -> Result<Option<(ReplicatedState, Offers)>, Rejected> {
        let Chunk { version, index, count, text } = chunk;
        // Reject a chunk that no real watcher can have sent: `split_state` never exceeds these limits.
        if count > CHUNKS_MAX || index >= count || text.len() > 2 * CHUNK_BYTES {
            return Err(Rejected);
        }
        let of = (sender.to_owned(), version);
        if self.of.as_ref() != Some(&of) || self.chunks.len() != count {
            *self = Self { of: Some(of), chunks: vec![None; count], missing: count, bytes: 0, last: None };
        }
        self.last = Some(now);
        if let Some(before) = &self.chunks[index] {
            self.bytes = self.bytes.saturating_sub(before.len());
        } else {
            self.missing -= 1;
        }
        self.bytes = self.bytes.saturating_add(text.len());
        if self.bytes > BYTES_MAX {
            *self = Self::default();
            return Err(Rejected);
        }
        self.chunks[index] = Some(text);
        if self.missing > 0 {
            return Ok(None);
        }
        let Self { of, chunks, .. } = std::mem::take(self);
        let text: String = chunks.into_iter().flatten().collect();
        match serde_json::from_str::<ReplicatedState>(&text) {
            Ok(state) if state.is_valid() && state.version == of.map(|(_, version)| version) => {
                Ok(Some((state, serde_json::from_str(&text).unwrap_or_default())))
            }
            Ok(_) | Err(_) => Err(Rejected),
        }
    }

    /// Drops an incomplete state whose chunks have stopped arriving.
    pub(super) fn expire(&mut self, now: Stamp) {
        if self.last.is_some_and(|last| now.since(last) > UNFINISHED_MAX) {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> Stamp {
        Stamp::new(millis * 1_000_000, 1_795_380_222_000_000_000 + millis * 1_000_000)
    }

    fn version() -> StateVersion {
        StateVersion { term: 1, revision: 1, writer: "a".into() }
    }

    #[test]
    fn chunks_fit_after_json_escaping() {
        let text = serde_json::to_string(&["a\\b\"c\n", "é€😀", "plain"].repeat(50)).unwrap();
        for room in [64, 65, 100, 10_000] {
            let parts = split(&text, room);
            assert!(parts.iter().all(|part| serde_json::to_string(part).unwrap().len() <= room + 2));
            assert_eq!(parts.concat(), text);
        }
    }

    #[test]
    fn replication_fails_if_max_payload_is_too_small() {
        let state = ReplicatedState::default();
        assert_eq!(split_state(&state, &version(), 400, 450).unwrap_err(), TooLarge::NoRoom(450));
        assert_eq!(split_state(&state, &version(), 400, 600).map(|chunks| chunks.len()), Ok(1));
    }

    #[test]
    fn partly_received_state_has_size_and_time_limits() {
        let mut reassembly = Reassembly::default();
        let text = "x".repeat(2 * CHUNK_BYTES);
        for index in 0..1_020 {
            let chunk = Chunk { version: version(), index, count: 1_021, text: text.clone() };
            assert!(!matches!(reassembly.add("stranger", chunk, at(0)), Ok(Some(_))));
            assert!(reassembly.bytes <= BYTES_MAX);
        }
        assert!(reassembly.bytes > 0);
        reassembly.expire(at(11_000));
        assert_eq!(reassembly.bytes, 0);
        assert!(reassembly.chunks.is_empty() && reassembly.chunks.capacity() == 0);
    }

    #[test]
    fn incomplete_or_invalid_state_is_not_used() {
        let state = ReplicatedState { version: Some(version()), ..ReplicatedState::default() };
        let chunks = split_state(&state, &version(), 0, 64).unwrap();
        assert!(chunks.len() > 1);
        let mut reassembly = Reassembly::default();
        for chunk in chunks.iter().skip(1).chain(chunks.iter().skip(1)).cloned() {
            assert!(reassembly.add("a", chunk, at(0)).unwrap().is_none());
        }
        // A chunk from another sender restarts the reassembly.
        assert!(reassembly.clone().add("b", chunks[0].clone(), at(0)).unwrap().is_none());
        let (complete, offers) = reassembly.add("a", chunks[0].clone(), at(0)).unwrap().unwrap();
        assert_eq!((complete, serde_json::json!(offers)), (state, serde_json::json!({})));
        let bad = |index: usize, count: usize, text: &str| Chunk {
            version: version(),
            index,
            count,
            text: text.into(),
        };
        for (index, count) in [(0, 0), (5, 5), (0, usize::MAX), (usize::MAX, 2)] {
            assert!(reassembly.add("a", bad(index, count, ""), at(0)).is_err());
        }
        for text in [
            "",
            "no JSON",
            r#"{"alerts":[]}"#,
            r#"{"alerts":[],"version":{"term":1,"revision":2,"writer":"a"}}"#,
        ] {
            assert!(reassembly.add("a", bad(0, 1, text), at(0)).is_err(), "{text}");
        }
    }
}

//! Server names and peer IDs.
//!
//! Peers are identified by their IDs. Names are only for display, because a leader lists every peer by its ID
//! but may not know its name.

mod short;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use smol_str::SmolStr;

use super::text::printable;
pub(crate) use short::{ShortNames, elided, first_label};

/// The longest name that is kept in full, in bytes. nats-server allows longer ones, but nobody reads them.
pub(crate) const NAME_BYTES_MAX: usize = 128;

/// The longest peer ID that is kept, in bytes. A valid one has eight.
pub(crate) const PEER_ID_BYTES_MAX: usize = 16;

/// The ID of a peer in a Raft group: eight characters, computed from the server name.
///
/// A corrupt peer file can introduce malformed IDs (measured on 2.10.25: `"kCGheKT`, including the quotation
/// mark). Removing such a peer requires exactly that ID, so IDs are stored as they were sent, and
/// [`Self::is_valid`] checks whether they are well-formed.
///
/// Source: nats-server 2.9 to 2.15, `server/events.go` and `server/raft.go` (`getHash`, `idLen`).
#[derive(Clone, Copy, PartialEq, Eq, JsonSchema)]
#[schemars(inline, with = "String", description = "")]
pub(crate) struct PeerId([u8; PEER_ID_BYTES_MAX]);

impl PeerId {
    /// The ID that an empty server name hashes to. Servers send it to mean "no leader".
    const NOBODY: Self = Self(*b"fqA4S4SK\0\0\0\0\0\0\0\0");
    /// The length of the IDs that servers compute.
    const VALID_BYTES: usize = 8;

    /// Returns the ID that a server with this name has in every Raft group.
    pub(crate) fn of_server(name: &str) -> Self {
        let mut id = [0; PEER_ID_BYTES_MAX];
        let hash = Sha256::digest(name.as_bytes());
        for (place, letter) in id.iter_mut().take(Self::VALID_BYTES).zip(base62(&hash)) {
            *place = letter;
        }
        Self(id)
    }

    /// Stores an ID as it was sent; `None` if it is empty, longer than [`PEER_ID_BYTES_MAX`] or contains a
    /// NUL.
    ///
    /// The hash of the empty name gives `None` too: servers up to 2.14 send it if they know no leader.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut id = [0; PEER_ID_BYTES_MAX];
        id.get_mut(..text.len())?.copy_from_slice(text.as_bytes());
        let id = Self(id);
        (!text.is_empty() && !text.contains('\0') && id != Self::NOBODY).then_some(id)
    }

    /// Whether a server can have this ID. Servers compute IDs of eight ASCII letters and digits from their
    /// names.
    pub(crate) fn is_valid(&self) -> bool {
        let (id, rest) = self.0.split_at(Self::VALID_BYTES);
        // Combine the per-byte tests with `&` instead of `&&`. IDs are random, so a branch per letter would
        // often be mispredicted.
        rest[0] == 0 && id.iter().fold(true, |valid, byte| valid & byte.is_ascii_alphanumeric())
    }

    /// Returns the ID as it was sent, including unprintable characters. Use this for machine-readable output
    /// and hashes, and `Display` for human-readable output.
    pub(crate) fn as_str(&self) -> &str {
        let unused = u128::from_be_bytes(self.0).trailing_zeros() as usize / 8;
        // The bytes were copied from a `str`, so they are valid UTF-8.
        std::str::from_utf8(&self.0[..PEER_ID_BYTES_MAX - unused]).unwrap_or_default()
    }
}

/// Encodes a hash as letters and digits, one for each byte, as nats-server does.
pub(crate) fn base62(hash: &[u8]) -> impl Iterator<Item = u8> {
    const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    hash.iter().map(|byte| DIGITS[usize::from(*byte) % DIGITS.len()])
}

/// Orders IDs like strings, but compares them as one integer for speed, because they are used as map keys.
impl Ord for PeerId {
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for PeerId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Escapes unprintable characters with [`printable`].
impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&printable(self.as_str()))
    }
}

impl fmt::Debug for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for PeerId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// Fails for any string that [`PeerId::parse`] rejects.
impl<'de> Deserialize<'de> for PeerId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| serde::de::Error::custom("invalid peer ID"))
    }
}

/// An untrusted server, cluster or domain name, limited to [`NAME_BYTES_MAX`] bytes.
///
/// A longer name is truncated and ends in the hash of the whole name, so that two different names stay
/// different. Cloning allocates nothing: names of up to 23 bytes are stored in the value itself, longer ones
/// are shared.
#[derive(Clone, Eq, Default, JsonSchema)]
#[schemars(inline, with = "String", description = "")]
pub(crate) struct Name(SmolStr);

/// Every poll compares each server ID with several clones of itself. Checking the address first avoids
/// reading the ID from the heap, which `SmolStr` would do.
impl PartialEq for Name {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        (self.0.is_heap_allocated() && std::ptr::eq(self.as_str(), other.as_str())) || self.0 == other.0
    }
}

/// Orders names like strings. They are the keys of most maps, and for short ones a loop is faster than the
/// call to `memcmp` that `SmolStr` would make.
impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if self.0.is_heap_allocated() {
            return self.0.cmp(&other.0);
        }
        let (one, other) = (self.as_str().as_bytes(), other.as_str().as_bytes());
        for (one, other) in one.iter().zip(other) {
            if one != other {
                return one.cmp(other);
            }
        }
        one.len().cmp(&other.len())
    }
}

impl PartialOrd for Name {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Name {
    /// Creates a name, truncating `text` if it is longer than [`NAME_BYTES_MAX`].
    #[inline]
    pub(crate) fn new(text: &str) -> Self {
        if text.len() <= NAME_BYTES_MAX { Self(SmolStr::new(text)) } else { Self::truncated(text) }
    }

    fn truncated(text: &str) -> Self {
        let end = text.floor_char_boundary(NAME_BYTES_MAX - 16);
        Self(SmolStr::new(format!("{}…{}", &text[..end], PeerId::of_server(text))))
    }

    /// Returns the stored name without escaping it. Use [`printable`] to display it.
    pub(crate) fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Whether this name may have been truncated, in which case no server would recognize it.
    pub(crate) fn may_be_truncated(&self) -> bool {
        self.as_str().contains('…')
    }

    /// Whether the name is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Escapes unprintable characters with [`printable`].
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&printable(self.as_str()))
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// Names that are too long are truncated as in [`Name::new`].
impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::new(&Cow::<'de, str>::deserialize(deserializer)?))
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_ids_match_real_servers() {
        let measured = [("s1", "k2My6qdB"), ("s2", "noC8kOtg"), ("s3", "3ahZoO2Q"), ("c1s1", "CJDTUsEZ")];
        for (name, id) in measured {
            assert_eq!(PeerId::of_server(name).as_str(), id);
            assert_eq!(PeerId::parse(id), Some(PeerId::of_server(name)));
        }
    }

    #[test]
    fn peer_ids_sort_as_text() {
        let texts =
            ["\"kCGheKT", "0", "0zzzzzzz", "3ahZoO2Q", "k2My6qdB", "k2My6qdB0", "k2My6qdC", "noC8kOtg", "é"];
        let ids = texts.map(PeerId::parse);
        assert!(ids.is_sorted() && ids.iter().all(Option::is_some), "{ids:?}");
    }

    #[test]
    fn corrupt_peer_ids_are_preserved() {
        for text in ["\"kCGheKT", "x", "nine char", "3ahZoO2\n", "3ahZoO2é", "3ahZoO2Q0", "0123456789abcdef"]
        {
            let id = PeerId::parse(text).unwrap();
            assert_eq!((id.as_str(), id.is_valid()), (text, false), "{text:?}");
            assert_eq!(serde_json::to_value(id).unwrap(), text);
        }
        assert!(PeerId::of_server("s1").is_valid());
        assert_eq!(PeerId::parse("3ahZ\u{1b}[m").unwrap().to_string(), "3ahZ\\u{1b}[m");
    }

    #[test]
    fn parse_rejects_unusable_peer_ids() {
        assert_eq!(PeerId::of_server(""), PeerId::NOBODY);
        for text in ["", "fqA4S4SK", "3ahZoO2Q\0", "\0", "0123456789abcdef0", "éééééééé0"] {
            assert_eq!(PeerId::parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn truncated_names_stay_distinct() {
        let long = "é".repeat(5_000);
        let other = format!("{long}x");
        let (name, other) = (Name::new(&long), Name::new(&other));
        assert!(name.as_str().len() <= NAME_BYTES_MAX, "{}", name.as_str().len());
        assert_ne!(name, other);
        assert_eq!(Name::new("s1").as_str(), "s1");
    }

    proptest::proptest! {
        #[test]
        fn names_compare_like_strings(both in "a{0,24}", one in "[\0aé]{0,3}", two in "[\0aé]{0,3}") {
            let (one, two) = (format!("{both}{one}"), format!("{both}{two}"));
            let names = (Name::new(&one), Name::new(&two));
            proptest::prop_assert_eq!(names.0.as_str(), &one);
            proptest::prop_assert_eq!(&names.0.clone(), &names.0);
            proptest::prop_assert_eq!((names.0.cmp(&names.1), names.0 == names.1), (one.cmp(&two), one == two));
        }
    }
}

//! Server names and peer IDs, and functions that escape untrusted text for terminals and NATS subjects.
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
        let mut end = NAME_BYTES_MAX - 16;
        while !text.is_char_boundary(end) {
            end -= 1;
        }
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

/// Makes `text` safe for a terminal or a header. Characters that could move the cursor, change colours,
/// reorder the text or end the line are replaced by their codes.
pub(crate) fn printable(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_hidden) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        if is_hidden(character) {
            shown.push_str(&format!("\\u{{{:x}}}", u32::from(character)));
        } else {
            shown.push(character);
        }
    }
    Cow::Owned(shown)
}

/// Whether a character is unprintable: a control character, a line separator, or a directional or zero-width
/// mark.
fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(character,
            '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
            | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// At most this many names are listed in one sentence.
pub(crate) const NAMES_LISTED_MAX: usize = 4;

/// Formats a parser's error as one short, escaped line, because the error may quote any part of the input.
pub(crate) fn parser_error(error: impl fmt::Display) -> String {
    printable(&shortened(&error.to_string(), 200)).into_owned()
}

/// Joins names for a sentence. The first four are listed: `s1, s2, s3, s4 and 3 more`.
pub(crate) fn join_some(names: impl IntoIterator<Item = String>) -> String {
    let mut names = names.into_iter();
    let listed: Vec<String> = names.by_ref().take(NAMES_LISTED_MAX).collect();
    let more = names.count();
    let listed = listed.join(", ");
    if more > 0 { format!("{listed} and {more} more") } else { listed }
}

/// Formats a number with thousands separators: `10,001`.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() * 4 / 3);
    for (place, digit) in digits.char_indices() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a byte count in decimal units: `1.5 GB`.
pub(crate) fn bytes(amount: u64) -> String {
    let units = ["kB", "MB", "GB", "TB", "PB", "EB"];
    let mut scaled = amount as f64;
    let mut unit = "bytes";
    for next in units {
        // From 999.5 on, the value would be rounded to 1,000, so it needs the next unit.
        if scaled < 999.5 {
            break;
        }
        (scaled, unit) = (scaled / 1_000.0, next);
    }
    let digits = if unit == "bytes" || scaled >= 99.95 { 0 } else { 1 };
    format!("{scaled:.digits$} {unit}")
}

/// Returns the beginning of `text`, at most `limit` bytes long, with `…` at the end if something was left
/// out.
pub(crate) fn shortened(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }
    let most = limit.saturating_sub('…'.len_utf8());
    let end = (0..=most).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    format!("{}…", &text[..end])
}

/// Whether `text` is a valid subject to publish to: it has no empty tokens, wildcards or whitespace.
pub(crate) fn is_subject(text: &str) -> bool {
    let is_odd = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '*' | '>');
    text.split('.').all(|token| !token.is_empty() && !token.contains(is_odd))
}

/// Escapes `text` as one subject token by percent-encoding `.`, `*`, `>`, `%`, whitespace and unprintable
/// characters. The result is never empty.
pub(crate) fn subject_token(text: &str) -> String {
    if text.is_empty() {
        return "_".to_owned();
    }
    let mut token = String::with_capacity(text.len());
    for character in text.chars() {
        let unsafe_here = matches!(character, '.' | '*' | '>' | '%') || character.is_whitespace();
        if unsafe_here || is_hidden(character) {
            let mut bytes = [0; 4];
            for byte in character.encode_utf8(&mut bytes).bytes() {
                token.push_str(&format!("%{byte:02X}"));
            }
        } else {
            token.push(character);
        }
    }
    token
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_formatted_in_decimal_units() {
        let listed = [
            (0, "0 bytes"),
            (999, "999 bytes"),
            (1_000, "1.0 kB"),
            (93_400_000_000, "93.4 GB"),
            (99_960_000_000, "100 GB"),
            (999_700_000_000, "1.0 TB"),
            (u64::MAX, "18.4 EB"),
        ];
        for (amount, words) in listed {
            assert_eq!(bytes(amount), words);
        }
    }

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
    fn malformed_and_wildcard_subjects_are_invalid() {
        assert!(["a", "_INBOX.metawatch", "$SYS.x"].into_iter().all(is_subject));
        assert!(!["", "a..b", ".a", "a.", "a.*", "a.>", "a>", "a b", "a\n"].into_iter().any(is_subject));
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

    #[test]
    fn join_some_lists_four_names() {
        let listed = |count: usize| join_some((1..=count).map(|number| format!("s{number}")));
        assert_eq!([listed(0), listed(1), listed(4)], ["", "s1", "s1, s2, s3, s4"]);
        assert_eq!(listed(7), "s1, s2, s3, s4 and 3 more");
    }

    /// A name can neither send control sequences to a terminal nor add tokens to a subject.
    #[test]
    fn hostile_names_are_escaped() {
        assert_eq!(printable("\u{1b}[31mred\n"), "\\u{1b}[31mred\\u{a}");
        assert_eq!(printable("a\u{202e}b\u{85}"), "a\\u{202e}b\\u{85}");
        assert_eq!(subject_token("a.b*c>d e"), "a%2Eb%2Ac%3Ed%20e");
        assert_eq!(subject_token("n\r\nPUB x"), "n%0D%0APUB%20x");
        assert_eq!(subject_token("100%"), "100%25");
        assert_eq!(subject_token(""), "_");
        assert_eq!(subject_token("größe\u{a0}1"), "größe%C2%A01");
    }
}

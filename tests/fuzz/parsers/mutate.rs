//! Random mutations of a sample. Half of them keep the JSON valid, so that they reach the code behind the
//! JSON parser.

use std::ops::Range;

use crate::support::Random;

const VALUES: &str = r#"null true false 0 -0 1 -1 2 1.5 1e400 4294967295 4294967296 9223372036854775807
    -9223372036854775808 18446744073709551615 18446744073709551616 [] {} [{}] [null] "" "s1" "ä€😀" "a\\b"
    "\u0000\u001b[2J" "\ud800" "s\u0031" "a.*.>" "fqA4S4SK" "0001-01-01T00:00:00Z" "1970-01-01T00:00:00Z"
    "2262-04-11T23:47:16Z" "9999-12-31T23:59:60-23:59" "2562047h47m16.854775807s" "99999999999999999999999h""#;
const PIECES: [&str; 20] = [
    "{", "}", "[", "]", "\"", "\\", ",", ":", "\n", "\r\n", " ", "\u{feff}", "€", "9", "-", ".", "@", "%",
    "$", "\0",
];

/// Returns the sample with a few mutations, some of which splice in a part of `other`.
pub(super) fn mutated(sample: &[u8], other: &[u8], random: &mut Random) -> Vec<u8> {
    let (mut text, keeps_json) = (sample.to_vec(), random.one_in(2));
    for _ in 0..1 << random.below(3) {
        let value = value_in(&text, random).filter(|_| keeps_json);
        let (place, new) = match value {
            Some(place) => (place, other_value(&text, random)),
            None => other_bytes(&text, other, random),
        };
        text.splice(place, new);
    }
    text
}

fn other_value(text: &[u8], random: &mut Random) -> Vec<u8> {
    let odd: Vec<&str> = VALUES.split_whitespace().collect();
    match (random.below(8), value_in(text, random)) {
        (0, _) => format!("\"{}\"", "aä€".repeat(random.below(100))).into_bytes(),
        (1 | 2, Some(elsewhere)) => text[elsewhere].to_vec(),
        _ => odd[random.below(odd.len())].into(),
    }
}

fn other_bytes(text: &[u8], other: &[u8], random: &mut Random) -> (Range<usize>, Vec<u8>) {
    let (place, piece) = (part_of(text, random), PIECES[random.below(PIECES.len())]);
    let at = place.start;
    match random.below(8) {
        0 => (place, Vec::new()),
        1 => (at..text.len(), Vec::new()),
        2 => (place, other[part_of(other, random)].to_vec()),
        3 => (at..at, text[place].repeat(1 << random.below(8))),
        4 => (at..at, piece.repeat(1 << random.below(12)).into_bytes()),
        5 => (at..at, piece.into()),
        _ => (at..text.len().min(at + 1), vec![random.next() as u8]),
    }
}

fn part_of(text: &[u8], random: &mut Random) -> Range<usize> {
    let (start, longest) = (random.below(text.len()), 2 << random.below(8));
    start..text.len().min(start + 1 + random.below(longest))
}

/// Returns the byte range of a random JSON field's value.
fn value_in(text: &[u8], random: &mut Random) -> Option<Range<usize>> {
    let from = random.below(text.len());
    let start = from + text[from..].windows(2).position(|pair| pair == b"\":")? + 2;
    let mut values =
        serde_json::Deserializer::from_slice(&text[start..]).into_iter::<serde::de::IgnoredAny>();
    values.next()?.ok()?;
    Some(start..start + values.byte_offset())
}

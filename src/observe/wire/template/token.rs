//! Reads numbers and strings at the beginning of a text.

/// Any number with up to this many digits fits into a `u64`.
const DIGITS_MAX: usize = 19;

/// Does the same as `strip_prefix`. The texts between two placeholders are short, and comparing them in place
/// costs less than calling `memcmp`.
#[inline(always)]
pub(super) fn after_prefix<'a>(text: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    let is_equal = match prefix.len() {
        4..=7 => ends::<4>(start) == ends(prefix),
        8..=16 => ends::<8>(start) == ends(prefix),
        17..=32 => ends::<16>(start) == ends(prefix),
        _ => start == prefix,
    };
    is_equal.then_some(rest)
}

/// Returns the first and the last `N` bytes, which may overlap.
#[inline]
fn ends<const N: usize>(text: &[u8]) -> Option<(&[u8; N], &[u8; N])> {
    text.first_chunk().zip(text.last_chunk())
}

/// Returns the length of the integer at the beginning of the text.
#[inline(always)]
pub(super) fn number(text: &[u8]) -> Option<usize> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let length = digits.iter().position(|byte| !byte.is_ascii_digit())?;
    let leads_with_zero = length > 1 && digits[0] == b'0';
    (length > 0 && !leads_with_zero).then_some(text.len() - digits.len() + length)
}

/// Reads an integer without a sign. Returns its length.
#[inline(always)]
pub(super) fn natural(text: &[u8], value: &mut u64) -> Option<usize> {
    let (mut length, mut sum) = (0, 0u64);
    for digit in text.iter().map(|byte| byte.wrapping_sub(b'0')).take_while(|digit| *digit < 10) {
        sum = sum.wrapping_mul(10).wrapping_add(digit.into());
        length += 1;
    }
    if length > DIGITS_MAX {
        sum = std::str::from_utf8(&text[..length]).ok()?.parse().ok()?;
    }
    *value = sum;
    // A number at the very end of the text may be truncated.
    let is_complete = length > 0 && length < text.len();
    (is_complete && (length == 1 || text[0] != b'0')).then_some(length)
}

/// Reads an integer. Returns its length.
#[inline(always)]
pub(super) fn integer(text: &[u8], value: &mut i64) -> Option<usize> {
    let size = text.strip_prefix(b"-").unwrap_or(text);
    let mut amount = 0;
    let length = natural(size, &mut amount)?;
    let amount = i64::try_from(amount).ok()?;
    let is_negative = size.len() < text.len();
    // Reject -0 to match the full JSON decoder, which does not accept it as an integer.
    if is_negative && amount == 0 {
        return None;
    }
    *value = if is_negative { -amount } else { amount };
    Some(text.len() - size.len() + length)
}

/// Returns the length of the string content at the beginning of the text; `None` if it has escapes, which are
/// left to the decoder.
#[inline(always)]
pub(super) fn string(text: &[u8]) -> Option<usize> {
    let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | ..b' ');
    // Most strings are IDs and times. Checking 8 bytes at once takes a fraction of the time.
    let mut length = 0;
    loop {
        let Some(bytes) = text[length..].first_chunk() else {
            length += text[length..].iter().position(is_special)?;
            break;
        };
        match first_special(*bytes) {
            8 => length += 8,
            plain => {
                length += plain;
                break;
            }
        }
    }
    (text[length] == b'"').then_some(length)
}

/// Like [`string`], but for a string whose value is not needed. It may have escapes, as a path on Windows
/// does.
#[inline(always)]
pub(super) fn ignored_string(text: &[u8]) -> Option<usize> {
    string(text).or_else(|| {
        let mut rest = text;
        loop {
            rest = match rest {
                [b'"', ..] => return Some(text.len() - rest.len()),
                [b'\\', b'\\' | b'"', rest @ ..] => rest,
                // Go's JSON encoder escapes `&`, `<` and `>` as `\u0026`, `\u003c` and `\u003e`.
                [b'\\', b'u', b'0', b'0', b'2' | b'3', b'6' | b'c' | b'e', rest @ ..] => rest,
                [] | [b'\\' | 0..b' ', ..] => return None,
                [_, rest @ ..] => rest,
            };
        }
    })
}

/// Returns the position of the first quote, backslash or control character; 8 if there is none.
fn first_special(bytes: [u8; 8]) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    const HIGH_BITS: u64 = ONES << 7;
    // In little-endian order, the first byte is the lowest. A borrow in the subtraction can cause false
    // matches only after the first real match.
    let word = u64::from_le_bytes(bytes);
    let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word & HIGH_BITS;
    let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
    let marked = below(word, u64::from(b' ')) | equal(b'"') | equal(b'\\');
    marked.trailing_zeros() as usize / 8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_match_checks_every_byte() {
        let text = [b'a'; 40];
        for length in 0..=41 {
            assert_eq!(after_prefix(&text, &vec![b'a'; length]), text.get(length..));
            for at in 0..length {
                let mut prefix = vec![b'a'; length];
                prefix[at] = b'b';
                assert_eq!(after_prefix(&text, &prefix), None, "{at} of {length}");
            }
        }
    }

    #[test]
    fn string_ends_at_first_quote() {
        for byte in 0..=u8::MAX {
            for at in 0..20 {
                let mut text = [b'\x7f', 0xff, b' ', b'!', b'#', b'[', b']', 0x80].repeat(3);
                text[at] = byte;
                text[21] = b'"';
                let expected = match byte {
                    b'"' => Some(at),
                    b'\\' | ..b' ' => None,
                    _ => Some(21),
                };
                assert_eq!(string(&text), expected, "{byte} at {at}");
            }
        }
    }
}

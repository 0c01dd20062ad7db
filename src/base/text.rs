//! Escapes, shortens and joins untrusted text for messages.

use std::borrow::Cow;
use std::fmt;

/// Makes `text` safe for a terminal or a header. Characters that could move the cursor, change colours,
/// reorder the text or end the line are replaced by their codes.
pub(crate) fn printable(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_hidden) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(escaped(text, is_hidden, |character| character.escape_unicode().to_string()))
}

/// Replaces each character for which `is_unsafe` holds with its `code`.
pub(crate) fn escaped(text: &str, is_unsafe: impl Fn(char) -> bool, code: impl Fn(char) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unsafe(character) {
            shown.push_str(&code(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Whether a character is unprintable: a control character, a line separator, or a directional or zero-width
/// mark.
pub(super) fn is_hidden(character: char) -> bool {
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

/// Returns the beginning of `text`, at most `limit` bytes long, with `…` at the end if something was left
/// out.
pub(crate) fn shortened(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(limit.saturating_sub('…'.len_utf8()));
    format!("{}…", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_some_lists_four_names() {
        let listed = |count: usize| join_some((1..=count).map(|number| format!("s{number}")));
        assert_eq!([listed(0), listed(1), listed(4)], ["", "s1", "s1, s2, s3, s4"]);
        assert_eq!(listed(7), "s1, s2, s3, s4 and 3 more");
    }

    #[test]
    fn control_sequences_are_escaped() {
        assert_eq!(printable("\u{1b}[31mred\n"), "\\u{1b}[31mred\\u{a}");
        assert_eq!(printable("a\u{202e}b\u{85}"), "a\\u{202e}b\\u{85}");
    }
}

//! Validates NATS subjects, and escapes untrusted text for them.

use super::text::{escaped, is_hidden};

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
    let is_unsafe = |c: char| matches!(c, '.' | '*' | '>' | '%') || c.is_whitespace() || is_hidden(c);
    escaped(text, is_unsafe, |c| c.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_and_wildcard_subjects_are_invalid() {
        assert!(["a", "_INBOX.metawatch", "$SYS.x"].into_iter().all(is_subject));
        assert!(!["", "a..b", ".a", "a.", "a.*", "a.>", "a>", "a b", "a\n"].into_iter().any(is_subject));
    }

    #[test]
    fn names_add_no_tokens() {
        assert_eq!(subject_token("a.b*c>d e"), "a%2Eb%2Ac%3Ed%20e");
        assert_eq!(subject_token("n\r\nPUB x"), "n%0D%0APUB%20x");
        assert_eq!(subject_token("100%"), "100%25");
        assert_eq!(subject_token(""), "_");
        assert_eq!(subject_token("größe\u{a0}1"), "größe%C2%A01");
    }
}

//! Recognizes text that was not decoded correctly. Only a byte order mark at the start of a file selects UTF-16, so
//! this happens if the mark is missing, or if one program has appended to the file of another.

use super::pasted::may_show_outage;
use crate::base::failure::{Failure, FailureKind};

/// What text reveals about its encoding. A later variant is worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Encoding {
    #[default]
    Utf8,
    /// Some bytes are not UTF-8, as in a Windows code page, but the ASCII characters are intact.
    Invalid,
    /// Some of the text cannot be read at all, so it could hide an outage.
    Garbled,
}

impl Encoding {
    pub(super) fn of(text: &[u8]) -> Self {
        // UTF-16 that is read as UTF-8 has a NUL in each ASCII character. UTF-8 that is read as UTF-16 looks like
        // Chinese, and becomes readable when that step is undone.
        let undone = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        match str::from_utf8(text) {
            _ if text.contains(&0) => Self::Garbled,
            Ok(text) if !text.is_ascii() && may_show_outage(&undone(text)) => Self::Garbled,
            Ok(_) => Self::Utf8,
            Err(_) => Self::Invalid,
        }
    }

    /// Adds the encoding to the hint of an input error, if it may be the cause.
    pub(super) fn explain(self, failure: Failure) -> Failure {
        if self == Self::Utf8 || failure.kind() != FailureKind::Input {
            return failure;
        }
        let hint = format!("if it is text, save it as UTF-8, or else {}", failure.hint());
        Failure::new(FailureKind::Input, failure.to_string(), hint)
    }
}

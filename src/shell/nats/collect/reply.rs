//! Encodes the epoch number and the type of request in the last two tokens of a reply subject.

/// Identifies the request that a reply belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InboxToken {
    /// The `JSZ` request of this epoch.
    Jsz(u64),
    /// A `STATSZ` request of this epoch.
    Statsz(u64),
}

impl InboxToken {
    /// Returns the subject that the replies are sent to.
    pub(super) fn subject(self, inbox: &str) -> String {
        match self {
            Self::Jsz(epoch) => format!("{inbox}.{epoch}.jsz"),
            Self::Statsz(epoch) => format!("{inbox}.{epoch}.statsz"),
        }
    }
}

/// Parses a reply subject. Returns `None` if it is not one of ours.
pub(super) fn token(subject: &str, inbox: &str) -> Option<InboxToken> {
    let tokens = subject.strip_prefix(inbox)?.strip_prefix('.')?;
    match tokens.strip_suffix(".jsz") {
        Some(epoch) => epoch.parse().ok().map(InboxToken::Jsz),
        None => tokens.strip_suffix(".statsz")?.parse().ok().map(InboxToken::Statsz),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_subject_round_trip() {
        for given in [InboxToken::Jsz(0), InboxToken::Statsz(u64::MAX)] {
            assert_eq!(token(&given.subject("_INBOX.a"), "_INBOX.a"), Some(given));
        }
        for odd in
            ["_INBOX.a.1", "_INBOX.a.x.jsz", "_INBOX.a.1.jsz.more", "_INBOX.ab.1.jsz", "_INBOX.a.-1.jsz"]
        {
            assert_eq!(token(odd, "_INBOX.a"), None, "{odd}");
        }
    }
}

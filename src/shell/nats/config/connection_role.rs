//! The words and flag names in which messages about the polling connection and the alert connection differ.

use super::flags;
use crate::base::failure::Failure;
use crate::doctor::Connection;

impl Connection {
    /// Returns the prefix of log messages about the connection.
    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::Watching => "",
            Self::Alerts => "alerts: ",
        }
    }

    /// Describes the account that the connection's user should belong to.
    pub(crate) fn account(self) -> &'static str {
        match self {
            Self::Watching => "the system account",
            Self::Alerts => "the subscribers' account",
        }
    }

    /// Returns the error hint that explains how to connect without a nats CLI context. The alert connection
    /// never uses the default context, so omitting its flag is enough.
    pub(super) fn without_context(self) -> &'static str {
        match self {
            Self::Watching => "use --no-context",
            Self::Alerts => "omit --context",
        }
    }

    /// Rewrites the flag names in a failure for this connection, such as `--user` to `--alert-user`.
    #[must_use]
    pub(crate) fn word(self, failure: Failure) -> Failure {
        match self {
            Self::Watching => failure,
            Self::Alerts => {
                let named = |text: &str| {
                    flags::with_alert_variant().fold(text.to_owned(), |text, flag| {
                        text.replace(&format!("--{flag}"), &format!("--alert-{flag}"))
                    })
                };
                Failure::new(failure.kind(), named(&failure.to_string()), named(failure.hint()))
            }
        }
    }
}

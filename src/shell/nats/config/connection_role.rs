//! The purpose of a connection, and the names of its flags.

use super::flags;
use crate::shell::failure::Failure;

/// What a connection is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConnectionRole {
    /// To watch, or to ask once.
    #[default]
    Watching,
    /// To publish alerts, in addition to the connection that watches. Its flags begin with `--alert-`.
    Alerts,
}

impl ConnectionRole {
    /// Returns the prefix of log messages about the connection.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Watching => "",
            Self::Alerts => "alerts: ",
        }
    }

    /// Returns the account that its user should belong to.
    pub fn account(self) -> &'static str {
        match self {
            Self::Watching => "the system account",
            Self::Alerts => "the subscribers' account",
        }
    }

    /// Returns how to do without a context. The connection for alerts uses one only if it is named.
    pub(super) fn without_context(self) -> &'static str {
        match self {
            Self::Watching => "use --no-context",
            Self::Alerts => "omit --context",
        }
    }

    /// Returns the failure with the real names of this connection's flags.
    #[must_use]
    pub fn word(self, failure: Failure) -> Failure {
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

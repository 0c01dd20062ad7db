//! User-facing errors, each with a hint about how to fix it.

use std::fmt;

use serde::{Serialize, Serializer};

use crate::base::rejection::Rejection;

/// A reason, with what it is about, such as a server's address. It prints as `about: reason`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Why {
    about: Option<String>,
    pub(crate) reason: String,
}

impl Why {
    pub(crate) fn about(about: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { about: Some(about.into()), reason: reason.into() }
    }
}

impl<T: Into<String>> From<T> for Why {
    fn from(reason: T) -> Self {
        Self { about: None, reason: reason.into() }
    }
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.about.iter().try_for_each(|about| write!(f, "{about}: "))?;
        f.write_str(&self.reason)
    }
}

impl Serialize for Why {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Why a command failed.
///
/// `Display` gives a lowercase fragment to follow `error: `; [`hint`](Self::hint) says what to do next.
/// Neither ever contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    kind: FailureKind,
    pub(crate) message: Why,
    hint: String,
    /// Set if this is a failure to connect, and servers have rejected the credentials.
    pub(crate) rejection: Option<Rejection>,
}

/// The kinds of failure. Tests and exit codes depend on these, never on the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The configuration cannot be used: a flag, a variable, a context file, a credentials file.
    Config,
    /// No server could be reached.
    Unreachable,
    /// The server rejected the credentials.
    Credentials,
    /// The TLS handshake failed, or the server and the client disagree about using TLS.
    Tls,
    /// Connected, but the account is not the system account (503: no responders).
    NotSystemAccount,
    /// The NATS user may not publish a required request, or may not subscribe to its replies.
    Permission,
    /// There was no reply, and the reason is not known.
    NoReply,
    /// The connection was lost while it was needed.
    Disconnected,
    /// A file or a stream could not be read or written.
    Io,
    /// The input is invalid.
    Input,
}

impl Failure {
    /// Creates a failure. `message` is a lowercase fragment without a final period; `hint` says what to do
    /// next.
    pub(crate) fn new(kind: FailureKind, message: impl Into<Why>, hint: impl Into<String>) -> Self {
        Self { kind, message: message.into(), hint: hint.into(), rejection: None }
    }

    pub(crate) fn with_rejection(self, rejection: Option<Rejection>) -> Self {
        Self { rejection, ..self }
    }

    /// Returns the kind of the failure.
    pub(crate) fn kind(&self) -> FailureKind {
        self.kind
    }

    /// Returns advice on how to fix the failure.
    pub(crate) fn hint(&self) -> &str {
        &self.hint
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        let hint = "this is a bug in metawatch, so please report it";
        Self::new(FailureKind::Io, format!("cannot write JSON: {error}"), hint)
    }
}

/// Describes an I/O error without the "(os error N)" suffix.
pub(crate) fn reason(error: &std::io::Error) -> String {
    if error.kind() == std::io::ErrorKind::NotFound {
        "no such file".to_owned()
    } else if let Some(own) = error.get_ref() {
        own.to_string()
    } else {
        error.kind().to_string()
    }
}

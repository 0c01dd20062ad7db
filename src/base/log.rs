//! Log lines as values. The core does no I/O, so it returns its log lines for the `shell` module to print.

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Details for debugging.
    Debug,
    /// Normal operation.
    Info,
    /// Data was dropped, or something is degraded.
    Warn,
    /// An operation failed.
    Error,
}

/// A log line for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// The severity.
    pub(crate) level: Level,
    /// The message.
    pub(crate) text: String,
    /// What the operator should do; empty if no action is needed.
    pub(crate) hint: String,
}

impl Line {
    fn new(level: Level, text: impl Into<String>) -> Self {
        Self { level, text: text.into(), hint: String::new() }
    }

    /// Creates a debug line.
    pub(crate) fn debug(text: impl Into<String>) -> Self {
        Self::new(Level::Debug, text)
    }

    /// Creates an info line.
    pub(crate) fn info(text: impl Into<String>) -> Self {
        Self::new(Level::Info, text)
    }

    /// Creates a warning line.
    pub(crate) fn warn(text: impl Into<String>) -> Self {
        Self::new(Level::Warn, text)
    }

    /// Creates an error line.
    pub(crate) fn error(text: impl Into<String>) -> Self {
        Self::new(Level::Error, text)
    }

    /// Adds a hint that says what the operator should do.
    #[must_use]
    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: hint.into(), ..self }
    }
}

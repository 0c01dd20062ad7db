//! The overall status: OK, WARNING, CRITICAL or UNKNOWN.

use schemars::JsonSchema;
use serde::Serialize;

use crate::decide::check::Verdict;
use crate::message::{Reason, Severity, State};

/// The result of `metawatch check`, which determines its exit code. Ordered from the best to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Status {
    /// There is positive evidence that every peer of every group is online.
    Ok,
    /// There is not enough evidence.
    #[default]
    Unknown,
    /// A fault is suspected, or a check with the severity `warning` has failed.
    Warning,
    /// A critical fault is confirmed.
    Critical,
}

impl Status {
    /// Returns the exit code.
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Warning => 1,
            Self::Critical => 2,
            Self::Unknown => 3,
        }
    }

    /// Returns the status as printed in reports, such as `CRITICAL`.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
            Self::Unknown => "UNKNOWN",
        }
    }

    pub(super) fn severity(self) -> Option<Severity> {
        match self {
            Self::Ok | Self::Unknown => None,
            Self::Warning => Some(Severity::Warning),
            Self::Critical => Some(Severity::Critical),
        }
    }

    /// Returns the status for a verdict. `held` is the state of an alert that is still open, which takes
    /// precedence over the verdict.
    pub(crate) fn of_verdict(verdict: Verdict, severity: Severity, held: Option<State>) -> Self {
        let verdict = match held {
            Some(State::Firing) => Verdict::Fault,
            Some(State::Suspected) => Verdict::Suspect,
            Some(State::Resolved) | None => verdict,
        };
        match (verdict, severity) {
            (Verdict::Fault, Severity::Critical) => Self::Critical,
            (Verdict::Fault, Severity::Warning) | (Verdict::Suspect, _) => Self::Warning,
            (Verdict::Unknown, _) => Self::Unknown,
            (Verdict::Clear | Verdict::Gone, _) => Self::Ok,
        }
    }

    pub(crate) fn of_incident(state: State, severity: Severity) -> Self {
        match (state, severity) {
            (State::Resolved, _) => Self::Ok,
            (State::Firing, Severity::Critical) => Self::Critical,
            (State::Firing | State::Suspected, _) => Self::Warning,
        }
    }

    /// Returns the status to display for an event. A resolution is UNKNOWN rather than OK if no server
    /// reports the affected peer or group any more, or if the alert was evicted to make room for another. A removal is
    /// a WARNING, so that it doesn't look like a recovery.
    pub(crate) fn of_event(reason: Reason, state: State, severity: Severity) -> Self {
        let is_lapsed = state == State::Resolved && matches!(reason, Reason::Forgotten | Reason::Displaced);
        let least = if reason == Reason::Removed { Self::Warning } else { Self::Ok };
        if is_lapsed { Self::Unknown } else { Self::of_incident(state, severity).max(least) }
    }
}

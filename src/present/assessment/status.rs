//! The overall status: OK, WARNING, CRITICAL or UNKNOWN.

use schemars::JsonSchema;
use serde::Serialize;

use crate::base::code;
use crate::decide::check::Verdict;
use crate::message::{CatchUp, Event, Reason, Severity, State};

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
    /// reports the affected peer or group any more, or if the alert was evicted to make room for another. It is
    /// a WARNING if it leaves damage behind, so that it doesn't look like a recovery.
    pub(crate) fn of_event(event: &Event) -> Self {
        if event.state != State::Resolved {
            return Self::of_incident(event.state, event.severity);
        }
        if [Reason::Forgotten, Reason::Displaced].contains(&event.reason) {
            return Self::Unknown;
        }
        // The only advice in a resolution is the warning about a removed server.
        let is_removal = event.reason == Reason::Removed || !event.advice.is_empty();
        let is_loss = [code::META_105, code::META_109].contains(&event.check.as_str());
        let is_incomplete = |it: &CatchUp| it.lost_messages || it.lacking.is_some() || it.is_stalled();
        let has_damage = is_removal || is_loss || event.catch_up.as_ref().is_some_and(is_incomplete);
        if has_damage { Self::Warning } else { Self::Ok }
    }
}

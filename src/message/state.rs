//! The state of an alert, and why it changed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// There is evidence of a fault, but it is not confirmed yet.
    Suspected,
    /// The fault is confirmed.
    Firing,
    /// The fault is over.
    Resolved,
}

impl State {
    /// Returns the name that is used in subjects and events.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Suspected => "suspected",
            Self::Firing => "firing",
            Self::Resolved => "resolved",
        }
    }
}

/// Why an event was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
pub enum Reason {
    /// There is evidence of a fault, but it is not confirmed yet.
    Suspected,
    /// The servers reported the fault themselves.
    Reported,
    /// Two independent pieces of evidence confirmed the fault, or the peer is stuck.
    Observed,
    /// The alert is still open, and more is known about it.
    Updated,
    /// A server responded to a follow-up request.
    Diagnosed,
    /// The alert is still open; repeated for new subscribers.
    Reminder,
    /// There is positive evidence that the fault is over.
    Recovered,
    /// The peer was removed from the group.
    Removed,
    /// The fault was only suspected, and positive evidence has ruled it out.
    Withdrawn,
    /// No server has reported the peer or the group for a long time: the alert is closed without a confirmed
    /// recovery.
    Forgotten,
    /// There were too many open alerts, most of them about this group: the alert is closed without a
    /// confirmed recovery, to make room for one of another group.
    Displaced,
}

/// The severity of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The problem needs attention soon, but should not page anyone.
    Warning,
    /// One more failure can stop the whole JetStream API, or already has.
    Critical,
}

impl Severity {
    /// Returns the severity as it appears in events.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// The basis of a fault: whether the servers reported it or metawatch observed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(transform = crate::base::allow_later_values)]
pub enum Grounds {
    /// The servers report the fault themselves.
    Reported,
    /// Two independent pieces of evidence confirm the fault, or the peer is stuck.
    #[serde(other)]
    Observed,
}

impl Grounds {
    /// Returns the name that is used in events.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reported => "reported",
            Self::Observed => "observed",
        }
    }
}

//! The logic of `metawatch doctor`: what a watcher needs, and how each result is reported as an [`Item`].
//!
//! This module does no I/O. [`rights`] lists the permissions and how to test them, [`judge`] evaluates the
//! servers' responses, and [`text`] formats the items for a terminal. Missing evidence never counts as
//! health: a check that couldn't be performed is [`Outcome::Unknown`], which makes the command exit with 1.
//! [`failure_cost`] is a section of its own, which describes the streams and not the setup.

pub(crate) mod authentication;
pub(crate) mod expiry;
pub(crate) mod failure_cost;
pub(crate) mod forwarders;
pub(crate) mod judge;
pub(crate) mod layout;
pub(crate) mod permission_fix;
pub(crate) mod rights;
pub(crate) mod test_alert;
pub(crate) mod text;
pub(crate) mod user_info;
pub(crate) mod watchers;

use std::fmt::Display;

use serde::Serialize;

use crate::base::failure::Failure;
use failure_cost::FailureCost;

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    /// The check passed.
    Ok,
    /// A remark. Nothing has to be fixed.
    Note,
    /// The check couldn't be performed.
    Unknown,
    /// The watcher works, but not as well as it could, or the servers have a known risk.
    Warning,
    /// The watcher can't monitor the servers or publish alerts until this is fixed.
    Failed,
}

impl Outcome {
    /// Returns the outcome as printed in reports.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Note => "note",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Failed => "failed",
        }
    }

    /// Whether the outcome needs no action from the user.
    pub(crate) fn is_well(self) -> bool {
        matches!(self, Self::Ok | Self::Note)
    }
}

/// The operation that a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Operation {
    /// To publish, or to send a request.
    Publish,
    /// To subscribe, including to the replies to a request.
    Subscribe,
}

impl Operation {
    /// Returns the operation's key in a server's `permissions` block.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
        }
    }
}

/// Which of a watcher's NATS connections is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Connection {
    /// The connection that polls the servers.
    Watching,
    /// A separate connection for publishing alerts.
    Alerts,
}

impl Connection {
    /// Returns the prefix that tells the user which connection a line of the report is about.
    fn label(self) -> &'static str {
        match self {
            Self::Watching => "",
            Self::Alerts => "for alerts: ",
        }
    }

    /// Creates a report item about this connection.
    pub(crate) fn item(self, outcome: Outcome, text: impl Display) -> Item {
        Item::new("connection", outcome, format!("{}{text}", self.label()))
    }

    /// Reports a failure to connect.
    pub(crate) fn failed(self, failure: &Failure) -> Item {
        self.item(Outcome::Failed, failure).next(failure.hint())
    }
}

/// A missing permission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Grant {
    /// The connection whose user needs the permission.
    pub(crate) connection: Connection,
    /// The operation.
    pub(crate) operation: Operation,
    /// The subject, as written in a server configuration.
    pub(crate) subject: String,
}

/// The result for one thing that was checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Item {
    /// The topic: `connection`, `account`, `right`, `versions`, `group`, `clocks`, `watchers`, `alerts`,
    /// `forward`, `stream`, `state`, `layout`, `test`. Text shows `right` as `permission`.
    pub(crate) topic: &'static str,
    /// Whether the check passed, and if not, how serious the problem is.
    pub(crate) outcome: Outcome,
    /// A human-readable sentence that is safe to print.
    pub(crate) text: String,
    /// The permission that would fix the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) add: Option<Grant>,
    /// Advice on what to do next.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

impl Item {
    /// Creates a report item without advice or a missing permission.
    pub(crate) fn new(topic: &'static str, outcome: Outcome, text: impl Into<String>) -> Self {
        Self { topic, outcome, text: text.into(), add: None, next: None }
    }

    /// Whether this item reports a missing permission on `connection`.
    pub(crate) fn is_about(&self, connection: Connection) -> bool {
        self.add.as_ref().is_some_and(|grant| grant.connection == connection)
    }

    /// Adds what to do next.
    #[must_use]
    pub(crate) fn next(self, next: impl Into<String>) -> Self {
        Self { next: Some(next.into()), ..self }
    }

    /// Adds the missing permission.
    #[must_use]
    pub(crate) fn granting(self, grant: Grant) -> Self {
        Self { add: Some(grant), ..self }
    }
}

/// All results. Serialized as JSON, it is the output of `doctor --format json`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct DoctorReport {
    /// The format version of this JSON document.
    pub(crate) v: u32,
    /// The exit code: 0 if nothing has to be done, otherwise 1.
    pub(crate) code: u8,
    /// A human-readable one-line summary.
    pub(crate) summary: String,
    /// The results, in the order of the checks.
    pub(crate) items: Vec<Item>,
    /// What one failure can cost; absent if no server could be connected to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failure_cost: Option<FailureCost>,
}

impl DoctorReport {
    /// Creates the report from these items.
    pub(crate) fn new(items: Vec<Item>, failure_cost: Option<FailureCost>) -> Self {
        let all_ok = items.iter().all(|item| item.outcome.is_well());
        Self {
            v: 1,
            code: u8::from(!all_ok),
            summary: summary(&items, failure_cost.as_ref()),
            items,
            failure_cost,
        }
    }
}

/// Returns the report's summary: the number of problems, followed by reminders such as "alert delivery was
/// not tested".
fn summary(items: &[Item], failure_cost: Option<&FailureCost>) -> String {
    let count = |outcome: Outcome| items.iter().filter(|item| item.outcome == outcome).count();
    let has = |topic, outcome| items.iter().any(|item| item.topic == topic && item.outcome == outcome);
    let warnings = if count(Outcome::Warning) == 1 { "warning" } else { "warnings" };
    let problems = [(Outcome::Failed, "failed"), (Outcome::Warning, warnings), (Outcome::Unknown, "unknown")];
    let problems = problems
        .into_iter()
        .filter(|(outcome, _)| count(*outcome) > 0)
        .map(|(outcome, text)| format!("{} {text}", count(outcome)))
        .reduce(|all, part| all + ", " + &part);
    let limits = [
        (has("connection", Outcome::Note), "a configured server is unreachable"),
        (has("watchers", Outcome::Note), "no watcher is active, so you will not be alerted"),
        (
            has("group", Outcome::Note) || has("group", Outcome::Warning),
            "the servers have a problem (run metawatch check)",
        ),
        (
            count(Outcome::Failed) == 0 && failure_cost.is_some_and(|cost| !cost.complete),
            "the cost of a failure was not fully checked",
        ),
        (
            has("test", Outcome::Ok),
            "check that the test alert arrived, because doctor cannot see your receivers",
        ),
        (
            count(Outcome::Failed) == 0 && !has("test", Outcome::Ok),
            "alert delivery was not tested (add --test-alert)",
        ),
    ];
    let limits = limits.into_iter().filter(|(applies, _)| *applies);
    limits.fold(problems.unwrap_or_else(|| "the configuration is valid".to_owned()), |all, (_, text)| {
        all + "; " + text
    })
}

#[cfg(test)]
mod tests;

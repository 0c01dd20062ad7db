//! What an event measured, what the servers said about the fault, and what to do.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A measured value and its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Measure {
    /// The measured value.
    pub value: u64,
    /// The threshold at which the check reports a fault.
    pub limit: u64,
    /// The threshold at which the fault is critical; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub critical: Option<u64>,
    /// What is counted.
    pub unit: Unit,
}

/// What a measured value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
pub enum Unit {
    /// Changes of the leader.
    Changes,
    /// Milliseconds.
    Ms,
    /// Replicas of streams and consumers.
    Assets,
    /// Requests that are waiting.
    Requests,
    /// Percent of the limit.
    Percent,
}

/// A server's response to a follow-up request about an alert.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Diagnosis {
    /// The server that responded, or several servers if their responses were the same.
    pub server: String,
    /// The request: `HEALTHZ` or `RAFTZ`.
    pub asked: String,
    /// The response, as a sentence without a period.
    pub says: String,
    /// The classification of the response, if it affects the advice.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::base::if_known")]
    pub kind: Option<DiagnosisKind>,
    /// The first few peers that the server expects in its group but that don't respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// A condition that a server reports and that determines the advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
pub enum DiagnosisKind {
    /// JetStream is not enabled in the server's configuration.
    NotConfigured,
    /// JetStream is configured, and was switched off or did not start.
    NotEnabled,
    /// The server has no contact with a leader.
    NoContact,
    /// The server is behind the leader.
    NotCurrent,
    /// The server's meta layer does not run, or cannot write.
    MetaStopped,
    /// The server is still loading its data.
    Recovering,
    /// The server is an observer of a hub's meta group.
    Observer,
    /// The server has had no meta leader since it started.
    NeverHadLeader,
    /// The server's write-ahead log has failed.
    LogFailed,
}

//! What a check concludes about a peer or a group.

use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Cause, CauseKind, Check, Grounds, Severity, Subject, Verdict, Witness, by_code};
use crate::base::name::{Name, PeerId};
use crate::base::rare::{Rare, StaticDefault};
use crate::base::stamp::Stamp;
use crate::observe::view::GroupView;

/// The result of one check for one peer or one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The code of the check.
    pub check: &'static str,
    /// The name that identifies the meta group, usually its JetStream domain or `default`.
    pub group: Name,
    /// The peer; `None` if the finding is about the whole group.
    pub peer: Option<PeerId>,
    /// The verdict.
    pub verdict: Verdict,
    /// How severe a fault is.
    pub severity: Severity,
    /// The number that was compared with a limit, if the check uses one.
    pub measure: Option<Measure>,
    /// What is wrong, for a fault or a suspicion.
    pub problem: Rare<Problem>,
}

/// What a check found against a peer or a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problem {
    /// The basis of the fault (reported or observed); `None` unless the verdict is a fault.
    pub grounds: Option<Grounds>,
    /// The evidence against the peer or group.
    pub witnesses: Vec<Witness>,
    /// The most likely cause.
    pub cause: Option<Cause>,
    /// When the first evidence was seen, by the watcher's clock.
    pub since: Option<Stamp>,
    /// The check's own description of the fault, if it has one ([`Subject::Condition`]). On a healthy
    /// finding, it replaces the default text of the alert's resolution.
    pub words: Option<String>,
}

impl StaticDefault for Problem {
    fn static_default() -> &'static Self {
        static NONE: LazyLock<Problem> = LazyLock::new(Problem::default);
        &NONE
    }
}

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

/// What a [`Measure`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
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

impl Finding {
    pub(in crate::decide) fn new(
        check: &Check,
        group: &GroupView,
        peer: Option<PeerId>,
        verdict: Verdict,
    ) -> Self {
        Self {
            check: check.code,
            group: group.key.clone(),
            peer,
            verdict,
            severity: check.severity,
            measure: None,
            problem: Rare::default(),
        }
    }

    /// Returns the most likely cause of the problem, without its reasons.
    pub fn cause(&self) -> Option<CauseKind> {
        self.problem.cause.as_ref().map(|cause| cause.kind)
    }

    /// Whether the peer counts as offline although it is running, because it doesn't respond to `JSZ`. It may
    /// still vote and serve its streams.
    pub(crate) fn is_stuck(&self) -> bool {
        self.verdict == Verdict::Fault && self.cause() == Some(CauseKind::MonitoringStuck)
    }

    /// Returns whether the finding's check is about membership or another condition.
    pub fn about(&self) -> Subject {
        by_code(self.check).map_or(Subject::Membership, |check| check.about)
    }
}

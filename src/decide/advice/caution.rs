//! The warning for summaries and the first line of `check`, which are all that many people see of a fault.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::unsafe_version::upgrade_first;
use super::{AdviceContext, for_finding};
use crate::decide::check::{Finding, ProbableCause};
use crate::message::{AdviceKind, CauseKind};

/// What not to do yet, because it can destroy data.
// A later variant includes the earlier ones. The effect of a reload was measured on 2.10.25 to 2.15.4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
pub(crate) enum Caution {
    /// "Don't restart yet", because a server's latest messages are only in the page cache, or it would
    /// delete messages when it starts.
    Restart,
    /// "Don't restart or reload yet", because a server may have deleted its meta log. A reload that enables
    /// JetStream again has the same effect as a restart.
    #[serde(other)]
    RestartOrReload,
}

impl Caution {
    /// Returns the caution for a fault to which the obvious response can destroy data.
    pub(crate) fn of(finding: &Finding, context: AdviceContext<'_>) -> Option<Self> {
        // A server that was removed gets other advice, but would delete its streams too.
        let may_lack_meta_log = finding.cause() == Some(CauseKind::JetstreamDisabled)
            || for_finding(finding, context).iter().any(|step| step.is(AdviceKind::RestartWarning));
        let causes =
            [ProbableCause::CannotWrite, ProbableCause::ReplicasCannotWrite, ProbableCause::Standalone];
        let loses_messages = finding.problem.has_write_errors
            || finding.problem.probable_cause.is_some_and(|cause| causes.contains(&cause))
            || upgrade_first(finding, context.group, context.responders, context.assets).is_some();
        may_lack_meta_log.then_some(Self::RestartOrReload).or(loses_messages.then_some(Self::Restart))
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Restart => "Don't restart yet",
            Self::RestartOrReload => "Don't restart or reload yet",
        }
    }
}

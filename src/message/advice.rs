//! The steps that an event recommends.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One recommended step for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Advice {
    /// What to do, as human-readable text.
    #[serde(rename = "do")]
    pub action: String,
    /// The exact command, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// What kind of step this is; absent for an ordinary one.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::base::if_known")]
    pub kind: Option<AdviceKind>,
}

/// A step that warns of data loss, is a last resort, or leads to the runbook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
#[non_exhaustive]
pub enum AdviceKind {
    /// Warns that a restart or a reload can delete every stream.
    RestartWarning,
    /// Warns that a removed server must not come back with its old store.
    RemovalWarning,
    /// Lowers the quorum, which is only for servers that are lost for good.
    Rescue,
    /// Saves the stores of several servers that cannot write.
    SaveStores,
    /// Repairs a server that cannot write.
    RepairDisk,
    /// Enables JetStream for an account again.
    EnableAccount,
    /// Saves what a server has stored while it ran without its cluster.
    SaveStandalone,
    /// Rebuilds replicas that are missing messages.
    RebuildReplicas,
    /// Leads to the alert's own entry in the runbook.
    ReadRunbook,
}

impl AdviceKind {
    /// The kinds that always have the same command.
    pub(crate) const WITH_COMMAND: [Self; 8] = [
        Self::RestartWarning,
        Self::RemovalWarning,
        Self::Rescue,
        Self::SaveStores,
        Self::RepairDisk,
        Self::EnableAccount,
        Self::SaveStandalone,
        Self::RebuildReplicas,
    ];

    /// Returns the topic of `metawatch explain` that has the procedure.
    pub(crate) fn topic(self) -> Option<&'static str> {
        match self {
            Self::RestartWarning => Some("meta-log"),
            Self::RemovalWarning => Some("rejoin"),
            Self::SaveStores => Some("several-disks"),
            Self::RepairDisk => Some("write-error"),
            Self::EnableAccount => Some("account"),
            Self::SaveStandalone => Some("standalone"),
            Self::RebuildReplicas => Some("rebuild"),
            Self::Rescue | Self::ReadRunbook => None,
        }
    }

    pub(crate) fn command(self) -> String {
        match self.topic() {
            Some(topic) => format!("metawatch explain {topic}"),
            None if self == Self::Rescue => "nats server cluster rescue".to_owned(),
            None => "metawatch explain".to_owned(),
        }
    }

    /// Returns a step of this kind.
    pub(crate) fn step(self, action: impl Into<String>) -> Advice {
        Advice { action: action.into(), command: Some(self.command()), kind: Some(self) }
    }
}

impl Advice {
    /// Returns the kind, also for the events that 2.0.0 and earlier have stored, which have only its command.
    pub(crate) fn kind(&self) -> Option<AdviceKind> {
        let stored =
            || AdviceKind::WITH_COMMAND.into_iter().find(|kind| Some(kind.command()) == self.command);
        self.kind.or_else(stored)
    }

    pub(crate) fn is(&self, kind: AdviceKind) -> bool {
        self.kind() == Some(kind)
    }

    /// Whether this step warns against an action that destroys data, so that it must not be cut off.
    pub(crate) fn is_warning(&self) -> bool {
        self.is(AdviceKind::RestartWarning) || self.is(AdviceKind::RemovalWarning)
    }

    /// Whether the command is `metawatch explain`, which prints the runbook.
    pub(crate) fn is_runbook(&self) -> bool {
        self.kind().is_some_and(|kind| kind != AdviceKind::Rescue)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kind_comes_from_its_field_or_from_a_stored_command() {
        for (step, kind) in [
            (
                json!({"do": "", "command": "reworded", "kind": "restart_warning"}),
                Some(AdviceKind::RestartWarning),
            ),
            (json!({"do": "", "command": "metawatch explain meta-log"}), Some(AdviceKind::RestartWarning)),
            (json!({"do": "", "command": "metawatch explain rejoin"}), Some(AdviceKind::RemovalWarning)),
            (json!({"do": "", "command": "nats server cluster rescue"}), Some(AdviceKind::Rescue)),
            (json!({"do": "", "command": "nats server list", "kind": "of_a_later_release"}), None),
        ] {
            assert_eq!(Advice::deserialize(&step).unwrap().kind(), kind, "{step}");
        }
    }
}

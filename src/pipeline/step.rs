//! The result of one poll.

use std::time::Duration;

use crate::base::rules::Rules;
use crate::decide::check::{Check, Finding};
use crate::decide::impact::AssetReports;
use crate::decide::open_alert::OpenAlert;
use crate::decide::watcher_alerts::WatcherExplanations;
use crate::decide::watcher_report::KnownGroup;
use crate::message::Heartbeat;
use crate::observe::inventory::is_too_large;
use crate::observe::view::{ClusterView, RemarkKind, RemarkScope};
use crate::publish::event::Outgoing;

/// The result of one epoch. Every output is made from it.
#[derive(Clone, Debug)]
pub struct Step {
    /// The state of all servers and meta groups, merged from the poll's replies.
    pub(crate) view: ClusterView,
    /// The findings of the checks.
    pub(crate) findings: Vec<Finding>,
    /// The checks that were evaluated.
    pub(crate) checks: Vec<&'static Check>,
    /// The events to publish.
    pub events: Vec<Outgoing>,
    /// The heartbeat of this epoch.
    pub heartbeat: Heartbeat,
    /// When the next epoch should open, counted from the opening of this one.
    pub(crate) next_in: Duration,
    /// The impact on streams and consumers.
    pub(crate) assets: AssetReports,
    /// For CLI commands: the causes and advice that were adopted from a running watcher.
    pub(crate) explanations: WatcherExplanations,
    /// The name that the user gave to the system.
    pub(crate) system_name: Option<String>,
    /// For how long an announced stop is only a warning.
    pub(crate) planned_grace: Option<Duration>,
    /// Whether the inventory is enabled.
    pub(crate) keeps_inventory: bool,
}

impl Step {
    /// Whether there is evidence of any fault.
    pub(crate) fn has_problem(&self) -> bool {
        self.findings.iter().any(|finding| finding.verdict.is_bad())
    }

    /// Returns the meta groups as a watcher reports them to commands.
    pub(crate) fn known_groups(&self) -> Vec<KnownGroup> {
        let view = &self.view;
        KnownGroup::all_of(view, (self.keeps_inventory && !is_too_large(view)).then_some(&self.assets))
    }

    /// Adds a warning or note about the whole system.
    pub(crate) fn remark(&mut self, kind: RemarkKind, text: String) {
        self.view.remarks.add(kind, RemarkScope::System, text);
    }

    /// Replaces the causes in this poll's findings with those of a running watcher's matching alerts.
    pub(crate) fn adopt_causes(&mut self, alerts: &[OpenAlert], rules: &Rules) {
        let Self { view, findings, .. } = self;
        self.explanations =
            WatcherExplanations::adopt(alerts, view, rules, self.planned_grace.is_some(), findings);
    }
}

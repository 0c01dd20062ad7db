//! What a command concludes from its own listing of the streams and consumers.

use crate::decide::alert::AlertTable;
use crate::decide::check::{Finding, broken_assets, groups_with_local_impact, of_group};
use crate::decide::impact::{self, AssetReports};
use crate::observe::inventory::Inventories;
use crate::observe::view::GroupView;
use crate::pipeline::Step;
use crate::present::assets::AssetOverview;

/// Returns the finding about a group's streams and consumers that are broken although their servers are running.
pub(super) fn broken(step: &Step, group: &GroupView, inventories: &Inventories) -> Option<Finding> {
    broken_assets(group, of_group(&step.findings, &group.key), inventories.get(&group.key)?)
}

/// Returns the groups that have such a stream or consumer.
pub(crate) fn broken_groups<'a>(step: &'a Step, inventories: &Inventories) -> Vec<&'a GroupView> {
    step.view.groups.iter().filter(|group| broken(step, group, inventories).is_some()).collect()
}

/// Returns how the step's faults affect the listed streams and consumers.
pub(crate) fn reports(step: &Step, alerts: &AlertTable, inventories: &Inventories) -> AssetReports {
    impact::reports(inventories, &step.view, &step.findings, alerts, true)
}

pub(super) fn overview(step: &Step, alerts: &AlertTable, inventories: &Inventories) -> AssetOverview {
    let reports = reports(step, alerts, inventories);
    AssetOverview::new(&reports, &step.view, &groups_with_local_impact(&step.findings))
}

/// The result of one inventory refresh of `view --watch`.
#[derive(Default)]
pub(crate) struct ListedAssets {
    pub(crate) inventories: Inventories,
    pub(crate) overview: AssetOverview,
    /// Whether a stream or consumer looked broken although its servers are running, even if the recheck
    /// didn't confirm that.
    pub(crate) has_broken: bool,
}

impl ListedAssets {
    /// `confirmed` are the groups that looked broken, and were listed again.
    pub(crate) fn new(
        step: &Step,
        alerts: &AlertTable,
        mut inventories: Inventories,
        confirmed: &[&GroupView],
    ) -> Self {
        let overview = overview(step, alerts, &inventories);
        // Drop inventories that still have unconfirmed faults. Those faults weren't rechecked, because an offline
        // peer explains them, and they would raise a false alert when the peer returns.
        inventories
            .retain(|key, it| !it.needs_confirming() || confirmed.iter().any(|group| group.key == *key));
        Self { inventories, overview, has_broken: !confirmed.is_empty() }
    }
}

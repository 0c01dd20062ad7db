//! The steps and the status of `view --watch`.

use super::NO_WATCHER_RESPONDED;
use crate::base::rules::Rules;
use crate::decide::open_alert::OpenAlert;
use crate::observe::epoch::EpochData;
use crate::observe::inventory::Inventories;
use crate::observe::view::RemarkKind;
use crate::pipeline::{Pipeline, Step};
use crate::present::assessment::Assessment;
use crate::present::assets::AssetOverview;
use crate::present::report::selection::ChosenGroups;
use crate::present::status::{StatusContext, SystemStatus};

/// Evaluates a poll together with the command's own `inventories`, whose faults it has confirmed.
pub(crate) fn step(
    pipeline: &mut Pipeline,
    gathered: &EpochData,
    inventories: Inventories,
    has_watcher_timed_out: bool,
) -> Step {
    pipeline.confirmed_inventories = Some(inventories);
    let mut step = pipeline.step(gathered);
    if has_watcher_timed_out {
        step.remark(RemarkKind::Note, NO_WATCHER_RESPONDED.to_owned());
    }
    step
}

/// Returns the status of the chosen groups, with the watcher's alerts about faults that the step doesn't show.
pub(crate) fn status(
    step: &Step,
    chosen: &ChosenGroups,
    assets: &AssetOverview,
    watcher_alerts: &[OpenAlert],
    rules: &Rules,
    context: &StatusContext<'_>,
) -> SystemStatus {
    let selected = chosen.selected(step);
    let watcher_alerts = watcher_alerts.iter().filter(|alert| chosen.contains(&alert.group));
    let assessment = Assessment::of_command(&selected, context.alerts, assets, watcher_alerts, rules);
    let mut status = SystemStatus::of_chosen(&assessment, chosen, context);
    status.note_assets(assets);
    status
}

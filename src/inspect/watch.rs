//! The steps and the status of `view --watch`.

use super::NO_WATCHER_RESPONDED;
use crate::base::rules::Rules;
use crate::decide::open_alert::OpenAlert;
use crate::observe::view::RemarkKind;
use crate::pipeline::{Input, Pipeline, Step};
use crate::present::assessment::Assessment;
use crate::present::assets::AssetOverview;
use crate::present::report::selection::ChosenGroups;
use crate::present::status::{StatusContext, SystemStatus};

pub(crate) fn step(pipeline: &mut Pipeline, input: Input<'_>, has_watcher_timed_out: bool) -> Step {
    let mut step = pipeline.step(input);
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

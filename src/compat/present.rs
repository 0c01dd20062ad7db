//! Backward-compatible output functions that take a public [`Step`] or [`CheckReport`] instead of the richer
//! private types.

use std::collections::BTreeSet;

use super::pipeline::check_result::check_results_of;
use crate::decide::alert::AlertTable;
use crate::observe::epoch::EpochData;
use crate::observe::view::PeerView;
use crate::pipeline::{Pipeline, Settings, Step};
use crate::present::assessment::{Assessment, Status};
use crate::present::assets::AssetOverview;
use crate::present::report::exposition::{Exposition, Format};
use crate::present::report::selection::{self, ChosenGroups};
use crate::present::report::style::Style;
use crate::present::report::{CheckReport, Report, nagios, prometheus, text, words};
use crate::present::status::numbers::{LeaderChanges, Numbers, Seen};
use crate::present::status::{PublishingStatus, StatusContext, SystemStatus, metrics};
use crate::present::table::{self, Shown};
use crate::publish::event::GROUPS_NAMED_MAX;

pub(crate) mod remarks;
#[cfg(feature = "shell")]
pub(crate) mod shell;

/// Builds the health assessment of a poll and passes it to `make`. The check results and per-group warnings
/// are reconstructed, because the public `Step` doesn't carry them.
fn with_assessment<T>(step: &Step, alerts: &AlertTable, make: impl FnOnce(&Assessment<'_>) -> T) -> T {
    let check_results = check_results_of(&step.findings, Some(&step.view));
    make(&Assessment::of_parts(step, &check_results, &remarks::warnings_of(&step.view), alerts))
}

impl CheckReport {
    /// Creates the `metawatch check` report from the latest poll, `step`. `epochs` is the number of polls so
    /// far, and `alerts` supplies the servers' `HEALTHZ` and `RAFTZ` diagnoses.
    pub fn new(step: &Step, epochs: u64, alerts: &AlertTable) -> Self {
        with_assessment(step, alerts, |assessment| Self::full(assessment, epochs))
    }

    /// Like [`Self::new`], but omits healthy findings and [`Self::checks`], which make up most of the report
    /// for a large system.
    pub fn of_problems(step: &Step, epochs: u64, alerts: &AlertTable) -> Self {
        with_assessment(step, alerts, |assessment| Self::brief(assessment, epochs))
    }

    /// Returns the [`Self::of_problems`] report for a single epoch of a large, healthy system. Returns `None`
    /// if a group is not healthy, if there are warnings or notes, or if the groups are few enough to list by
    /// name.
    #[deprecated(since = "0.2.0", note = "use `of_problems`")]
    pub fn of_healthy(gathered: &EpochData, settings: &Settings) -> Option<Self> {
        let mut pipeline = Pipeline::new(settings.clone());
        let step = pipeline.step(gathered);
        let report = Self::of_problems(&step, 1, pipeline.alert_table());
        let is_plain = report.status == Status::Ok && step.view.remarks().next().is_none();
        (is_plain && report.groups.len() > GROUPS_NAMED_MAX).then_some(report)
    }
}

impl SystemStatus {
    /// Returns the status after an epoch.
    pub fn new(step: &Step, publishing: Option<PublishingStatus>, context: &StatusContext<'_>) -> Self {
        with_assessment(step, context.alerts, |assessment| Self::of(assessment, publishing, context))
    }

    /// Returns the status after an epoch for the selected groups. The information about servers and replies
    /// continues to cover the whole system.
    pub fn of_groups(step: &Step, chosen: &ChosenGroups, context: &StatusContext<'_>) -> Self {
        if chosen.names().is_empty() {
            return Self::new(step, None, context);
        }
        let mut step = step.clone();
        chosen.narrow(&mut step);
        with_assessment(&step, context.alerts, |assessment| Self::of_chosen(assessment, chosen, context))
    }
}

impl Seen {
    /// Returns the metric values of an epoch.
    pub fn new(step: &Step, leaders: &LeaderChanges, context: &StatusContext<'_>) -> Self {
        with_assessment(step, context.alerts, |assessment| Self::of(assessment, leaders))
    }
}

/// Keeps only the groups that have a problem, or whose state is partly unknown.
pub fn only_problems(step: &mut Step) {
    let wanted: BTreeSet<String> = with_assessment(step, &AlertTable::default(), |all| {
        all.not_ok().map(|key| key.as_str().to_owned()).collect()
    });
    selection::retain(step, |key| wanted.contains(key));
}

/// Renders the result of `metawatch check` as Nagios plugin output.
pub fn nagios_page(report: &CheckReport) -> String {
    nagios::render(Report { check: report, assets: AssetOverview::NONE })
}

/// Renders the result of `metawatch check` as human-readable text.
pub fn text_page(report: &CheckReport, style: Style) -> String {
    text::render(Report { check: report, assets: AssetOverview::NONE }, style)
}

/// Renders the result of `metawatch check` as metrics for the Prometheus textfile collector.
pub fn prometheus_page(report: &CheckReport) -> String {
    let mut page = Exposition::new(Format::Prometheus);
    prometheus::of_check(&mut page, report);
    page.into_text()
}

/// Renders the groups as a table. If there are more than a few, each gets one line.
pub fn table_report(step: &Step, shown: Shown, style: Style) -> String {
    with_assessment(step, &AlertTable::default(), |assessment| {
        table::render(assessment, &table::problems(assessment), shown, style, None)
    })
}

/// Renders all metrics except those that depend on the time of the scrape, which [`metrics::whole`] adds.
/// `numbers` is `None` before the first connection.
pub fn metrics_page(numbers: Option<&Numbers>, version: &str, format: Format) -> String {
    let mut page = Exposition::new(format);
    metrics::write(&mut page, numbers, version);
    page.into_open_text()
}

/// Returns what the leader's list says about a peer, and how the peer responded.
pub fn peer_state(peer: &PeerView) -> String {
    words::state_of(peer, true, false)
}

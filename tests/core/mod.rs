//! The pure core, with real replies, recordings and scenarios.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod architecture;
pub(crate) mod captures;
pub(crate) mod contract;
pub(crate) mod daemon;
pub(crate) mod hostile;
pub(crate) mod inherited;
mod late_replies;
mod layers;
pub(crate) mod many;
pub(crate) mod metrics;
pub(crate) mod recordings;
pub(crate) mod scenarios;
pub(crate) mod status;
mod subscriber;
pub(crate) mod systems;

use crate::decide::alert::AlertTable;
use crate::pipeline::Step;
use crate::present::assessment::Assessment;
use crate::present::assets::AssetOverview;
use crate::present::report::{CheckReport, Report};

/// Returns what `check` reports after this step, with the healthy findings.
pub(crate) fn check_report(step: &Step, epochs: u64, alerts: &AlertTable) -> CheckReport {
    CheckReport::full(&Assessment::new(step, alerts), epochs)
}

pub(crate) fn without_assets(check: &CheckReport) -> Report<'_> {
    Report { check, assets: AssetOverview::NONE }
}

//! Tests for the output about streams, and for the remarks about single groups.

mod caution;
mod disabled_jetstream;
mod long_names;
mod removal;
mod supercluster;
mod total_outage;
mod watcher_explanations;

use std::time::Duration;

use super::assessment::Assessment;
use super::assets::AssetOverview;
use super::report::selection::ChosenGroups;
use super::report::{CheckReport, Report, nagios, prometheus, text};
use super::status::{Limits, StatusContext, SystemStatus};
use super::table::{self, Shown};
use super::text::style::Style;
use crate::base::name::Name;
use crate::message::Monitor;
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::view::{RemarkKind, RemarkScope};
use crate::pipeline::{Pipeline, Settings, Step};

const IMPACT: &str = "1 stream unavailable";

/// Returns the pipeline and its last poll result after `s3`, which holds the only replica of a stream, has
/// been dead for `lasts`.
fn outage(lasts: Duration) -> (Pipeline, Step) {
    let monitor = Monitor { name: "m".into(), version: "0".into(), instance: "i".into() };
    let settings =
        Settings { rules: Default::default(), life: Default::default(), monitor, prefix: "m".into() };
    let (mut cluster, mut pipeline) = (FakeCluster::new(3, &[("R1", &[3])]), Pipeline::new(settings));
    let end = cluster.now.plus(lasts);
    loop {
        let gathered = cluster.epoch(|number, now, timeout| pipeline.plan(number, now, timeout));
        let (result, now) = (pipeline.step(&gathered), cluster.now);
        if now.has_reached(end) {
            return (pipeline, result);
        }
        if let Some(refresh) = pipeline.keeper().due(&result.view, now) {
            let snapshot = cluster.snapshot(refresh.begin(now), &refresh.targets);
            pipeline.keeper().refreshed(refresh.finish(&snapshot, &snapshot), now);
        }
        cluster.dead.insert(3);
    }
}

fn status(pipeline: &Pipeline, assessment: &Assessment<'_>, chosen: &ChosenGroups) -> SystemStatus {
    let (recent, totals) = &Default::default();
    let (alerts, monitor) = (pipeline.alert_table(), &pipeline.settings().monitor);
    let (since, limits) = (assessment.step.view.epoch.opened, Limits::SCREEN);
    let context = StatusContext { alerts, recent, totals, monitor, since, system: None, login: "", limits };
    SystemStatus::of_chosen(assessment, chosen, &context)
}

#[test]
fn every_output_format_shows_unavailable_streams() {
    let (pipeline, result) = outage(Duration::from_secs(10));
    let (assets, plain) = (&AssetOverview::of(&result), Style::new(false));
    let assessment = Assessment::new(&result, pipeline.alert_table()).with_assets(assets);
    let report = Report { check: &CheckReport::full(&assessment, 1), assets };
    for page in [
        nagios::render(report),
        text::render(report, plain, &Default::default()),
        table::render(&assessment, &table::problems(&assessment), Shown::All, plain, None),
    ] {
        let lines: Vec<&str> = page.lines().collect();
        assert!(lines[0].starts_with("CRITICAL") && lines[2].starts_with("  down    APP/R1"), "{page}");
        assert_eq!(lines[1], format!("  impact  {IMPACT}"));
    }
    let series = "\nmetawatch_streams_unavailable{domain=\"\",group=\"default\"} 1\n";
    assert!(prometheus::render(report).contains(series));
    let json = serde_json::json!(report);
    assert_eq!((&json["status"], &json["assets"][0]["summary"]), (&"CRITICAL".into(), &IMPACT.into()));
    let status = status(&pipeline, &assessment, &ChosenGroups::default());
    assert_eq!(status.summary, "c: s3 is offline (stopped). Down: R1. 2 of 3 peers online.");
}

#[test]
fn group_flag_keeps_own_and_system_wide_notes() {
    let (pipeline, mut result) = outage(Duration::ZERO);
    for (group, says) in [("default", "meta group other"), ("other", "s1 of meta group default")] {
        result.view.remarks.add(RemarkKind::Note, RemarkScope::Group(Name::new(group)), says.to_owned());
    }
    result.remark(RemarkKind::Caveat, "about everything".to_owned());
    let chosen = ChosenGroups::new(&["default".to_owned()]);
    let selected = chosen.selected(&result);
    let status = status(&pipeline, &Assessment::new(&selected, pipeline.alert_table()), &chosen);
    assert_eq!(status.notes, ["meta group other", "about everything"]);
}

#[test]
fn recovery_texts_do_not_contain_the_word_again() {
    // A resolution's summary adds "again" to the check's recovery text (`well`), so the word would appear
    // twice.
    assert!(crate::decide::check::CHECKS.iter().all(|check| !check.well.contains("again")));
}

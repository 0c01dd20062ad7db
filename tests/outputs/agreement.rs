//! Checks that all output formats agree after each epoch of each scenario.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::program::run;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::core::{check_report, metrics, scenarios, without_assets};
use crate::decide::alert::AlertTable;
use crate::decide::check::{CHECKS, Verdict};
use crate::input::recording::{Item, RecordingClock, items};
use crate::message;
use crate::pipeline::Step;
use crate::present::assessment::{Assessment, Status};
use crate::present::report::exposition::{Exposition, Format};
use crate::present::report::{CheckReport, nagios, prometheus, text};
use crate::present::screen::plain_line;
use crate::present::status::numbers::{LeaderChanges, Numbers, Seen};
use crate::present::status::{Limits, StatusContext, SystemStatus};
use crate::present::table::{self, Shown};
use crate::present::text::style::Style;
use crate::support::pipeline_with;

/// Returns what a watcher serves as `/status.json` and `/metrics`.
fn served(step: &Step, alerts: &AlertTable) -> (SystemStatus, String) {
    let (monitor, since) = (&step.heartbeat.monitor, step.view.epoch.opened);
    let (recent, totals) = &Default::default();
    let context = StatusContext {
        alerts,
        recent,
        totals,
        monitor,
        since,
        system: None,
        login: "",
        limits: Limits::SCREEN,
    };
    let assessment = Assessment::new(step, alerts);
    let numbers = Numbers {
        monitor: monitor.clone(),
        since,
        system: None,
        interval: Duration::ZERO,
        totals: *totals,
        epochs_took: Duration::ZERO,
        complete: None,
        reconnects: 0,
        publishing: crate::present::status::PublishingStatus { role: "active", ..Default::default() },
        losses: Vec::new(),
        seen: Some(Seen::of(&assessment, &LeaderChanges::default())),
    };
    (SystemStatus::of(&assessment, None, &context), metrics::written(Some(&numbers), Format::Prometheus))
}

fn compare(place: &str, step: &Step, alerts: &AlertTable) -> CheckReport {
    let (report, (status, scraped)) = (check_report(step, 1, alerts), served(step, alerts));
    let (word, plain) = (report.status.as_str(), Style::new(false));
    assert!((1..=140).contains(&report.summary.len()), "{place}: {}", report.summary);
    assert_eq!(status.status, report.status, "{place}");
    assert!(plain_line(&status).text().contains(word), "{place}");
    assert!(report.status != Status::Ok || step.heartbeat.status == message::Status::Ok, "{place}");
    assert_eq!(status.counts.incidents, step.heartbeat.incidents, "{place}");

    let scraped: BTreeSet<&str> = scraped.lines().collect();
    let offline: u64 = report.groups.iter().map(|group| group.offline).sum();
    let suspected: u64 = report.groups.iter().map(|group| group.suspected).sum();
    assert_eq!((status.counts.offline, status.counts.suspected), (offline, suspected), "{place}");
    let sums = format!("metawatch_peers_offline {offline}\nmetawatch_peers_suspected {suspected}\n");
    let mut exposition = Exposition::new(Format::Prometheus);
    prometheus::of_check(&mut exposition, &report);
    for line in (sums + &exposition.into_text()).lines().filter(|line| !line.contains("metawatch_info")) {
        assert!(scraped.contains(line), "{place}: {line}");
    }

    let events = step.events.iter().map(|outgoing| &outgoing.event.group);
    // If an epoch cannot count the online peers, its events repeat the last known count, so don't compare
    // those events with the current report.
    let events = events.filter(|published| {
        step.view.groups.iter().any(|it| it.key.as_str() == published.name && it.online.is_some())
    });
    for published in events.chain(&step.heartbeat.groups) {
        let Some(group) = report.groups.iter().find(|group| group.numbers.name == published.name) else {
            continue;
        };
        let shown = status.groups.iter().find(|group| group.group == published.name).expect("the group");
        assert_eq!((published.online, published.online), (group.numbers.online, shown.online), "{place}");
    }

    let checked = report
        .findings
        .iter()
        .filter(|finding| finding.check == "META_001")
        .flat_map(|finding| &finding.peer);
    let checked: BTreeSet<_> = checked.map(|peer| (&peer.group, &peer.id, peer.verdict)).collect();
    let shown = status
        .groups
        .iter()
        .flat_map(|group| group.peers.iter().map(|peer| (&group.group, &peer.id, peer.verdict)));
    let shown: BTreeSet<_> = shown.collect();
    assert!(shown.is_superset(&checked) && shown.len() as u64 == status.counts.peers, "{place}");
    assert!(shown.difference(&checked).all(|(.., verdict)| *verdict == Verdict::Unknown), "{place}");

    let assessment = Assessment::new(step, alerts);
    let problems = CheckReport::brief(&assessment, 1);
    for page in [
        nagios::render(without_assets(&problems)),
        text::render(without_assets(&problems), plain, &Default::default()),
    ] {
        assert!(page.starts_with(word) && page.contains(&report.summary), "{place}: {page}");
        assert!(status.incidents.iter().all(|incident| page.contains(&incident.summary)), "{place}: {page}");
    }
    let table = table::render(&assessment, &table::problems(&assessment), Shown::All, plain, None);
    assert!(table.starts_with(problems.status.as_str()), "{place}: {table}");
    assert!(
        problems.bad().all(|bad| table.contains(&format!("{}  {}", bad.check, bad.summary))),
        "{place}: {table}"
    );
    report
}

fn compare_commands(place: &str, recording: &str) {
    let output = |command, format| {
        run(&[command, "--from", "-", "--checks", "all", "--format", format], recording).out
    };
    let json_of =
        |text: &str| serde_json::from_str::<Value>(text).unwrap_or_else(|error| panic!("{error}: {text}"));
    let (report, view, table) =
        (json_of(&output("check", "json")), json_of(&output("view", "json")), output("view", "table"));
    let list = |value: &Value| value.as_array().expect("a list").clone();
    assert_eq!((&view["status"], &view["summary"]), (&report["status"], &report["summary"]), "{place}");
    let mut bad = list(&report["findings"]);
    bad.retain(|finding| {
        finding["held"].is_string() || finding["verdict"] == "fault" || finding["verdict"] == "suspect"
    });
    assert_eq!(list(&view["findings"]), bad, "{place}");
    assert!(
        bad.iter().all(|finding| table.contains(finding["summary"].as_str().unwrap())),
        "{place}: {table}"
    );
    for (shown, counted) in list(&view["groups"]).iter().zip(list(&report["groups"])) {
        let offline = list(&shown["peers"]).iter().filter(|peer| peer["verdict"] == "fault").count();
        assert_eq!((&json!(offline), &shown["online"]), (&counted["offline"], &counted["online"]), "{place}");
    }
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn all_outputs_agree_in_every_scenario() {
    let mut with_held_alerts = 0;
    for (file, played) in scenarios::all() {
        let (name, mut epochs) = (file.display(), Vec::new());
        let checks = Some(CHECKS.iter().map(|check| check.code).collect());
        let rules = Rules { interval: Duration::from_secs(1), checks, ..Rules::default() };
        let (mut pipeline, mut clock) = (pipeline_with(rules, Default::default()), RecordingClock::default());
        for (number, item) in (1..).zip(items(played.recording.as_bytes(), 1)) {
            let Ok(Item::Epoch(epoch)) = item else { panic!("{name}: line {number} is no epoch") };
            let gathered = epoch
                .play(&mut clock, Stamp::new(0, 0), |now| pipeline.plan(number, now, Duration::from_secs(5)));
            let step = &pipeline.step(&gathered);
            let report = compare(&format!("{name}, epoch {number}"), step, pipeline.alert_table());
            let is_held = report.bad().any(|bad| bad.held.is_some() && !bad.verdict.is_well());
            epochs.push((is_held, report.bad().count()));
        }
        let worst = epochs.iter().max().expect("an epoch");
        with_held_alerts += usize::from(worst.0);
        let count = epochs.iter().take_while(|epoch| *epoch != worst).count() + 1;
        compare_commands(
            &name.to_string(),
            &played.recording.split_inclusive('\n').take(count).collect::<String>(),
        );
    }
    assert!(with_held_alerts > 3, "{with_held_alerts}");
}

//! Tests that all output formats show the same status, for an alert of each check. `tests/live/outputs.rs`
//! compares the real processes.

use std::collections::BTreeSet;

use super::*;
use crate::base::stamp::Stamp;
use crate::decide::check::CHECKS;
use crate::decide::open_alert::OpenAlert;
use crate::message::State;
use crate::observe::epoch::EpochData;
use crate::pipeline::Step;
use crate::present::assessment::{Assessment, Status};
use crate::present::assets::AssetOverview;
use crate::present::report::{CheckReport, Report, nagios, open_alerts, prometheus, text};
use crate::present::screen::{Size, Viewer};
use crate::present::status::numbers::{LeaderChanges, Seen};
use crate::present::status::{Limits, StatusContext, SystemStatus};
use crate::present::table::{self, Shown};
use crate::present::text::style::Style;
use crate::simulation::player::{BEGIN_NS, Script, gather, settings};
use crate::support::{path, pipeline, pipeline_with};

const SCENARIOS: [&str; 19] = [
    "a_group_nobody_answers_for",
    "all_servers_down",
    "crash_loop_of_leaders",
    "crash_with_routes",
    "disagreement",
    "leader_flapping",
    "peer_behind",
    "pending_high",
    "rule_route_missing",
    "second_crash_costs_the_quorum",
    "server_restarted",
    "server_restarted_critical",
    "size_decreased",
    "snapshot_slow",
    "state_growth",
    "storage_limit",
    "storage_pressure",
    "streams_lost",
    "version_mismatch",
];

/// Asserts that every output format shows the status `wanted`. Formats that list problems must also name
/// `checks`.
fn assert_outputs(
    process: &Pipeline,
    step: &Step,
    heard: &[OpenAlert],
    wanted: Status,
    checks: &BTreeSet<String>,
) {
    let Settings { rules, monitor, .. } = process.settings();
    let (alerts, plain, since) = (process.alert_table(), Style::new(false), step.view.epoch.closed);
    let assessment = Assessment::of_command(step, alerts, AssetOverview::NONE, heard, rules);
    let [brief, whole, view] =
        [CheckReport::brief(&assessment, 1), CheckReport::full(&assessment, 1), table::problems(&assessment)];
    let [brief, whole] = [&brief, &whole].map(|check| Report { check, assets: AssetOverview::NONE });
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
    let status = SystemStatus::of(&assessment, None, &context);
    let mut screen = Viewer::new(false);
    screen.take(status.clone().into());
    for page in [
        nagios::render(brief),
        text::render(brief, plain, &Default::default()),
        table::render(&assessment, &view, Shown::All, plain, None),
        screen.draw(Size { columns: 80, rows: 60 }, since.wall_ns()).iter().map(|line| line.text()).collect(),
    ] {
        assert!(page.starts_with(wanted.as_str()), "{checks:?} is {wanted:?}: {page}");
        assert!(!(checks.contains("META_107") && page.contains("can tolerate")), "{page}");
    }
    let metrics = prometheus::render(whole);
    assert!(metrics.contains(&format!("\nmetawatch_status {}\n", wanted.code())), "{checks:?}: {metrics}");
    let view = json!(table::document(&assessment, view, Shown::All));
    for (document, list) in [(json!(whole), "findings"), (view, "findings"), (json!(status), "incidents")] {
        let names =
            |check: &String| document[list].as_array().unwrap().iter().any(|it| it["check"] == *check);
        assert!(
            document["status"] == wanted.as_str() && checks.iter().all(names),
            "{checks:?}: {document:#}"
        );
    }
}

/// Asserts that a watcher and a newly started CLI command with default flags report the same status. Returns
/// the checks that are firing.
fn compare(watcher: &Pipeline, step: &Step, poll: impl FnOnce(&Pipeline) -> EpochData) -> BTreeSet<String> {
    let assessment = Assessment::new(step, watcher.alert_table());
    let alerts: Vec<OpenAlert> = open_alerts::all(&assessment).collect();
    let checks = alerts.iter().filter(|it| it.state == State::Firing).map(|it| it.check.clone()).collect();
    let wanted = if alerts.iter().any(OpenAlert::is_critical) { Status::Critical } else { Status::Warning };
    assert_eq!(Seen::of(&assessment, &LeaderChanges::default()).status, wanted, "the metrics of {checks:?}");
    assert_outputs(watcher, step, &[], wanted, &checks);
    let mut command = pipeline(Duration::from_secs(1));
    command.expect_peers_of(&alerts);
    let gathered = poll(&command);
    let step = command.step(Input { watcher_alerts: &alerts, ..Input::from(&gathered) });
    assert_outputs(&command, &step, &alerts, wanted, &checks);
    checks
}

/// Plays a scenario, and checks that all output formats agree whenever an alert fires or changes. Returns the
/// checks that fired.
fn compare_in_scenario(name: &str) -> BTreeSet<String> {
    let text = std::fs::read_to_string(path(&format!("scenarios/{name}.scenario"))).unwrap();
    let (mut script, mut checks) = (Script::default(), BTreeSet::new());
    let lines = text.lines().map(|line| line.split('→').next().unwrap().trim());
    let lines: Vec<&str> =
        lines.filter(|line| !line.is_empty() && !line.starts_with('#') && !script.header(line)).collect();
    let (rules, life) = settings(&script);
    let (mut watcher, mut at, mut number) = (pipeline_with(rules, life), Duration::ZERO, 0);
    for line in lines {
        let (time, clauses) = line.split_once(' ').unwrap_or((line, ""));
        let (pause, epochs) = script.time(time, at, number == 0).unwrap();
        script.reset_epoch_inputs();
        clauses.split_terminator(';').for_each(|clause| script.apply(clause).unwrap());
        for _ in 0..epochs {
            (at, number) = (at + pause, number + 1);
            script.world.epoch = number;
            let poll =
                |process: &Pipeline| gather(&script, process, number, Stamp::new(0, BEGIN_NS).plus(at)).0;
            let gathered = poll(&watcher);
            let step = watcher.step(&gathered);
            if step.events.iter().any(|it| it.event.state == State::Firing) {
                checks.extend(compare(&watcher, &step, poll));
            }
            script.announced.clear();
        }
    }
    checks
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn outputs_agree_for_every_check() {
    type Fault = fn(&mut Watcher);
    let mut checks: BTreeSet<String> = SCENARIOS.into_iter().flat_map(compare_in_scenario).collect();
    let faults: [(Fault, usize); 6] = [
        (|it| it.errors = vec![(3, "R1", "stream write error: no space left on device")], 60),
        (|it| it.errors = vec![(3, "R3", "stream write error: no space left on device")], 60),
        (|it| it.cluster.change(3, "R3", "/state/last_seq", 200), 560),
        (|it| it.cluster.store(3, "R1", [0, 0, 0]), 310),
        (|it| drop(stop_gate::probe(it, 240, 11)), 0),
        (|it| it.connect_error = Some("certificate expired"), 90),
    ];
    for (fault, seconds) in faults {
        let mut watcher = Watcher::new(FakeCluster::new(3, &[("R1", &[3]), ("R3", &[1, 2, 3])]));
        watcher.run(3);
        fault(&mut watcher);
        watcher.run(seconds);
        let mut poll = |process: &Pipeline| {
            watcher.cluster.epoch(|number, now, timeout| process.plan(number, now, timeout))
        };
        let gathered = poll(&watcher.pipeline);
        let input = Input { gate_reports: Some(&watcher.gate_reports), ..Input::from(&gathered) };
        let step = watcher.pipeline.step(input);
        checks.extend(compare(&watcher.pipeline, &step, poll));
    }
    assert_eq!(checks, CHECKS.iter().map(|check| check.code.to_owned()).collect());
}

#[test]
fn no_output_promises_tolerance_beside_write_error() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("R3", &[1, 2, 3])]));
    watcher.run(3);
    watcher.errors = vec![(3, "R3", "stream write error: no space left on device")];
    watcher.run(60);
    let mut poll =
        |process: &Pipeline| watcher.cluster.epoch(|number, now, timeout| process.plan(number, now, timeout));
    let gathered = poll(&watcher.pipeline);
    let step = watcher.pipeline.step(&gathered);
    assert!(compare(&watcher.pipeline, &step, poll).contains("META_107"));
    let heartbeat = step.heartbeat;
    assert!(heartbeat.summary.ends_with("3 of 3 peers online"), "{}", heartbeat.summary);
    assert_eq!(heartbeat.groups[0].failures_left, Some(1));

    watcher.cluster.dead.insert(2);
    watcher.run(5);
    watcher.cluster.dead.clear();
    let events = json!(watcher.run(10)).to_string();
    assert!(events.contains("s2 is back") && !events.contains("can tolerate"), "{events}");
}

#[test]
fn down_line_counts_the_streams_that_it_does_not_name() {
    let streams = ["A", "B", "C", "D", "E", "F", "G", "H", "I"].map(|name| (name, &[3][..]));
    let mut watcher = Watcher::new(FakeCluster::new(3, &streams));
    watcher.run(3);
    watcher.cluster.dead.insert(3);
    watcher.run(5);
    let gathered = watcher.cluster.epoch(|number, now, timeout| watcher.pipeline.plan(number, now, timeout));
    let notes: Vec<String> = AssetOverview::of(&watcher.pipeline.step(&gathered)).notes(None).collect();
    assert!(notes.iter().any(|it| it.starts_with("down: ") && it.ends_with("/E and 4 more")), "{notes:?}");
}

/// Once a hung disk blocks a server's Raft node, the server looks the same as in a partial partition.
#[test]
fn partial_partition_may_be_stalled_disk() {
    let (mut script, mut watcher) = (Script::default(), pipeline(Duration::from_secs(1)));
    assert!(script.header("group s1 s2 s3 leader s1 version 2.14"));
    let mut view = String::new();
    for (number, clause) in (1..15).zip(["s3 heard by s2", "s3 silent", "s1 says s3 lost 12s"].iter().cycle())
    {
        script.apply(clause).unwrap();
        script.world.epoch = number;
        let now = Stamp::new(0, BEGIN_NS).plus(Duration::from_secs(number));
        let step = watcher.step(&gather(&script, &watcher, number, now).0);
        let assessment = Assessment::new(&step, watcher.alert_table());
        view = table::render(&assessment, &table::problems(&assessment), Shown::All, Style::new(false), None);
    }
    assert!(view.starts_with("CRITICAL  s3 has a stalled disk or is partitioned from the leader"), "{view}");
    assert!(view.contains("(stalled disk or partial partition)"), "{view}");
}

//! Checks that all output formats agree after each epoch of each scenario.

use std::collections::BTreeSet;
use std::time::Duration;

use metawatch::alert::AlertTable;
use metawatch::check::{CHECKS, Verdict};
use metawatch::event::heartbeat;
use metawatch::pipeline::Step;
use metawatch::recording::{Item, RecordingClock, items};
use metawatch::report::exposition::Format;
use metawatch::report::style::Style;
use metawatch::report::table::{self, Shown};
use metawatch::report::{CheckReport, Status, nagios, prometheus, text};
use metawatch::rules::Rules;
use metawatch::screen::plain_line;
use metawatch::stamp::Stamp;
use metawatch::status::numbers::{LeaderChanges, Numbers, Seen};
use metawatch::status::{Limits, StatusContext, SystemStatus, metrics};
use serde_json::{Value, json};

use super::json_of;
use crate::cli::{check, healthy, lines, run};
use crate::core::scenarios;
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
    let numbers = Numbers {
        monitor: monitor.clone(),
        since,
        system: None,
        interval: Duration::ZERO,
        role: "active",
        totals: *totals,
        epochs_took: Duration::ZERO,
        complete: None,
        reconnects: 0,
        publishing: Default::default(),
        losses: Vec::new(),
        seen: Some(Seen::new(step, &LeaderChanges::default(), &context)),
    };
    (SystemStatus::new(step, None, &context), metrics::page(Some(&numbers), "0", Format::Prometheus))
}

fn compare(place: &str, step: &Step, alerts: &AlertTable) -> CheckReport {
    let (report, (status, scraped)) = (CheckReport::new(step, 1, alerts), served(step, alerts));
    let (word, plain) = (report.status.as_str(), Style::new(false));
    assert!((1..=140).contains(&report.summary.len()), "{place}: {}", report.summary);
    assert_eq!(status.status, report.status, "{place}");
    assert!(plain_line(&status).text().contains(word), "{place}");
    assert!(report.status != Status::Ok || step.heartbeat.status == heartbeat::Status::Ok, "{place}");
    assert_eq!(status.counts.incidents, step.heartbeat.incidents, "{place}");

    let scraped: BTreeSet<&str> = scraped.lines().collect();
    let offline: u64 = report.groups.iter().map(|group| group.offline).sum();
    let suspected: u64 = report.groups.iter().map(|group| group.suspected).sum();
    assert_eq!((status.counts.offline, status.counts.suspected), (offline, suspected), "{place}");
    let sums = format!("metawatch_peers_offline {offline}\nmetawatch_peers_suspected {suspected}\n");
    for line in (sums + &prometheus::page(&report)).lines().filter(|line| !line.contains("metawatch_info")) {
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
    let checked: BTreeSet<_> =
        checked.map(|peer| (&peer.numbers.group, &peer.id, peer.numbers.verdict)).collect();
    let shown = status
        .groups
        .iter()
        .flat_map(|group| group.peers.iter().map(|peer| (&group.group, &peer.id, peer.verdict)));
    let shown: BTreeSet<_> = shown.collect();
    assert!(shown.is_superset(&checked) && shown.len() as u64 == status.counts.peers, "{place}");
    assert!(shown.difference(&checked).all(|(.., verdict)| *verdict == Verdict::Unknown), "{place}");

    let problems = CheckReport::of_problems(step, 1, alerts);
    for page in [nagios::page(&problems), text::page(&problems, plain)] {
        assert!(page.starts_with(word) && page.contains(&report.summary), "{place}: {page}");
        assert!(status.incidents.iter().all(|incident| page.contains(&incident.summary)), "{place}: {page}");
    }
    // `table::report` has no access to the open alerts, so compare it with a report that is built without
    // them. `compare_commands` checks the table that the binary prints.
    let (fresh, table) =
        (CheckReport::of_problems(step, 1, &AlertTable::default()), table::report(step, Shown::All, plain));
    assert!(table.starts_with(fresh.status.as_str()), "{place}: {table}");
    assert!(
        fresh.bad().all(|bad| table.contains(&format!("{}  {}", bad.check, bad.summary))),
        "{place}: {table}"
    );
    report
}

fn compare_commands(place: &str, recording: &str) {
    let output = |command, format| {
        run(&[command, "--from", "-", "--checks", "all", "--format", format], recording).out
    };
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

#[test]
fn group_flag_hides_warnings_of_other_groups() {
    let group = |domain: &str| {
        let mut replies = healthy();
        for (number, reply) in replies.iter_mut().enumerate() {
            reply["server"]["domain"] = json!(domain);
            reply["server"]["id"] = json!(format!("N{domain}{number}"));
        }
        replies
    };
    let (mut sizes, mut twins) = (group("ab"), group("ab"));
    sizes[1]["data"]["meta_cluster"]["cluster_size"] = json!(4);
    twins.push(twins[2].clone());
    twins[3]["server"]["id"] = json!("Ntwin");
    for (other, words) in [(sizes, "different sizes"), (twins, "two servers are responding as s3")] {
        let input = lines(&[group("a"), other].concat());
        for command in ["check", "view"] {
            let output = check(&[command, "--from", "-", "--group", "a"], &input, 0, &["OK "], &[]);
            assert!(!output.out.contains(words), "{output:?}");
        }
        check(&["check", "--from", "-", "--group", "ab"], &input, 1, &[words], &[]);
        check(&["view", "--from", "-", "--problems"], &input, 0, &["WARNING", "domain ab,", words], &[]);
    }
}

//! Compares metawatch's output with the expected result, for outages that operators reported and similar
//! ones. Each outage, with its input and its expected result, is a *case*.
//!
//! `tests/data/cases/README.md` explains the files. `CASE=name cargo test --lib outputs::cases` runs only
//! the cases whose names contain `name`, and prints their events.

mod expectations;

use std::path::Path;
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use serde_json::Value;

use crate::base::stamp::parse_wall_ns;
use crate::core::scenarios::Played;
use crate::message::Event;
use crate::outputs::program::run;
use crate::support::{files, one_in, path, print_line};
use expectations::{Expectation, ReportedEvent};

pub(crate) use expectations::Observation;

/// A case, and the events that metawatch publishes for it.
pub(crate) struct Case {
    pub(crate) name: String,
    expectation: Expectation,
    /// The input of `check --from`.
    pub(crate) input: String,
    pub(crate) reported: Vec<ReportedEvent>,
    observation: OnceLock<Observation>,
}

impl Case {
    /// Returns the output of `check` and `view`.
    pub(crate) fn observation(&self) -> &Observation {
        self.observation.get_or_init(|| Observation::at(&self.input))
    }
}

/// Returns the outage cases in `tests/data/cases`, which are played once and shared by all tests. To save
/// time, `cargo test` uses only one case in ten.
pub(crate) fn all() -> &'static [Case] {
    static ALL: LazyLock<Vec<Case>> = LazyLock::new(play_all);
    &ALL
}

/// Plays the recordings listed in `answers.txt`, and the scenarios, whose expectations are in their headers.
fn play_all() -> Vec<Case> {
    let table = std::fs::read_to_string(path("cases/answers.txt")).expect("the table of answers");
    let only = std::env::var("CASE").unwrap_or_default();
    let table = expectations::table(&table).into_iter().filter(|(file, _)| file.contains(&only));
    let scenarios = files("cases", ".scenario");
    let scenarios = scenarios.iter().filter(|file| file.to_string_lossy().contains(&only));
    let step = if only.is_empty() { 10 } else { 1 };
    let of_recordings = one_in(step, table).map(|(file, expectation)| recorded(file, expectation));
    of_recordings.chain(one_in(step, scenarios).map(|file| scenario(file))).collect()
}

/// Loads a case from a gzipped recording or from a file of raw replies.
fn recorded(name: String, expectation: Expectation) -> Case {
    let file = path(&format!("cases/{name}"));
    let input = if name.ends_with(".gz") {
        String::from_utf8(crate::core::recordings::read(&file)).expect("UTF-8")
    } else {
        std::fs::read_to_string(&file).expect("replies")
    };
    let reported = reported(&input);
    Case { name, expectation, input, reported, observation: OnceLock::new() }
}

/// Returns the events that `replay` prints for this input.
fn reported(input: &str) -> Vec<ReportedEvent> {
    let mut first = None;
    let events = run(&["replay", "-", "--format", "json"], input);
    let opened = input.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let begin = opened.filter_map(|epoch| parse_wall_ns(epoch["opened"].as_str()?)).next();
    let reported = |line: &str| {
        let line: Value = serde_json::from_str(line).expect("JSON");
        let event: Event = serde_json::from_value(line["event"].clone()).expect("an event");
        let at = parse_wall_ns(&event.timestamp).expect("a time");
        let begin = *first.get_or_insert(begin.unwrap_or(at));
        let with_full_summary = crate::support::with_full_summary(&line["event"]);
        ReportedEvent::new(
            Duration::from_nanos(u64::try_from(at - begin).unwrap_or(0)),
            event,
            with_full_summary,
        )
    };
    events.out.lines().map(reported).collect()
}

fn scenario(file: &Path) -> Case {
    let text = std::fs::read_to_string(file).expect("a script");
    let Played { events, recording, .. } = crate::core::scenarios::played(file, &text);
    crate::core::contract::check_events(&events);
    let begin = crate::core::scenarios::BEGIN_NS;
    let reported = |outgoing: crate::publish::event::Outgoing| {
        let at = parse_wall_ns(&outgoing.event.timestamp).expect("a time");
        let with_full_summary = crate::support::with_full_summary(&outgoing.event);
        ReportedEvent::new(
            Duration::from_nanos(u64::try_from(at - begin).unwrap_or(0)),
            outgoing.event,
            with_full_summary,
        )
    };
    let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let expectation = expectations::of_scenario(&text);
    let reported = events.into_iter().map(reported).collect();
    Case { name, expectation, input: recording, reported, observation: OnceLock::new() }
}

#[test]
fn known_outages_produce_expected_output() {
    let show = std::env::var_os("CASE").is_some();
    let nothing = Observation::default();
    let mut wrong = Vec::new();
    for case in all() {
        let observation =
            if show || case.expectation.needs_reports() { case.observation() } else { &nothing };
        if show {
            let reported = case
                .reported
                .iter()
                .map(|reported| format!("{:6.1} s  {}\n", reported.at.as_secs_f64(), reported.text));
            let reported: String = reported.collect();
            print_line(&format!(
                "{}\n{reported}check: {}\nview: {}",
                case.name, observation.check, observation.view
            ));
        }
        let failed = case.expectation.wrong(&case.reported, observation);
        if !failed.is_empty() {
            wrong.push(format!("{}\n    {}", case.name, failed.join("\n    ")));
        }
    }
    assert!(wrong.is_empty(), "{} of {} cases:\n{}", wrong.len(), all().len(), wrong.join("\n"));
}

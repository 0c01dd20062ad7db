//! Applies the contradiction rules to all scenarios, recordings and cases.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Truth, contradictions, contradictions_of_report, truth_at, truths};
use crate::core::{recordings, scenarios};
use crate::message::Event;
use crate::outputs::cases::{self, Case, Observation};
use crate::publish::event::Outgoing;
use crate::support::{one_in, with_full_summary};

/// A recording, and the alert events that metawatch publishes for it.
struct Input {
    name: String,
    recording: String,
    events: Vec<Event>,
}

impl Input {
    fn of_case(case: &Case) -> Self {
        let events =
            case.reported.iter().flat_map(|it| [it.event.clone(), it.with_full_summary.clone()]).collect();
        Self { name: case.name.clone(), recording: case.input.clone(), events }
    }
}

/// At most this many examples of one contradiction are shown.
const SHOWN_MAX: usize = 3;
/// The size limit for running `check` and `view` on an input. Larger inputs are slow and reveal nothing new.
const REPORTED_BYTES_MAX: usize = 300_000;

/// Returns two copies of the event, one with the long description as its summary and one unchanged, so that
/// both texts are checked for contradictions.
fn both_forms(outgoing: &Outgoing) -> [Event; 2] {
    [with_full_summary(&outgoing.event), outgoing.event.clone()]
}

fn scenarios() -> Vec<Input> {
    let inputs = one_in(12, scenarios::all()).map(|(file, played)| {
        let events = played.events.iter().chain(&played.diagnosis_events).flat_map(both_forms);
        Input { name: name(file), recording: played.recording.clone(), events: events.collect() }
    });
    inputs.collect()
}

fn recordings() -> Vec<Input> {
    let inputs = one_in(6, recordings::all()).map(|recording| {
        let events = recording.played.iter().flat_map(|epoch| &epoch.events).flat_map(both_forms);
        Input { name: recording.name.clone(), recording: recording.text.clone(), events: events.collect() }
    });
    inputs.collect()
}

fn name(file: &std::path::Path) -> String {
    file.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Returns the contradictions in the output of `check` and `view` for one input.
fn of_reports(observation: &Observation, truth: Option<&Truth>) -> Vec<String> {
    let Observation { json: report, code, check, view_json, .. } = observation;
    let mut found = contradictions_of_report(report, truth);
    let status = report["status"].as_str().unwrap_or_default();
    if !check.starts_with(status) || code.map(|code| json!(code)) != Some(report["code"].clone()) {
        found.push(format!("check: {status} as JSON, exit code {code:?}, as text {check}"));
    }
    found.extend(of_view(report, view_json));
    found
}

/// Returns the differences between `view` and `check`, which must agree on each peer's verdict and each
/// group's counts.
fn of_view(report: &Value, view: &Value) -> Vec<String> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut found = Vec::new();
    for group in list(&view["groups"]) {
        let counted = list(&report["groups"]).into_iter().find(|counted| counted["name"] == group["group"]);
        for key in ["size", "quorum", "online", "failures_left"] {
            let counted = counted.as_ref().and_then(|counted| counted.get(key)).unwrap_or(&Value::Null);
            if *counted != group[key] {
                found.push(format!("check counts {key} {counted}, view {}", group[key]));
            }
        }
        for peer in list(&group["peers"]) {
            let same = |finding: &&Value| {
                finding["group"] == group["group"]
                    && finding["check"] == "META_001"
                    && finding["peer"]["id"] == peer["id"]
            };
            let findings = list(&report["findings"]);
            let verdict = findings.iter().find(same).map_or(&Value::Null, |finding| &finding["verdict"]);
            if !verdict.is_null() && *verdict != peer["verdict"] {
                found
                    .push(format!("check says {verdict} of {}, view says {}", peer["name"], peer["verdict"]));
            }
        }
    }
    found
}

/// Searches for contradictions in the events of each input, and in its `check` and `view` output if that is
/// given.
#[track_caller]
fn check<'a>(inputs: impl Iterator<Item = (&'a Input, Option<&'a Observation>)>) {
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut count = 0;
    for (input, observation) in inputs {
        let truths = truths(&input.recording);
        let mut all: Vec<String> =
            input.events.iter().flat_map(|event| contradictions(event, truth_at(&truths, event))).collect();
        let last = truths.last().map(|(_, truth)| truth);
        all.extend(observation.into_iter().flat_map(|observation| of_reports(observation, last)));
        for what in all {
            let kind = what.split(':').next().unwrap_or_default().to_owned();
            found.entry(kind).or_default().push(format!("{}: {what}", input.name));
        }
        count += 1;
    }
    let shown: Vec<String> = found
        .iter()
        .map(|(kind, all)| {
            let some: Vec<&str> = all.iter().take(SHOWN_MAX).map(String::as_str).collect();
            format!("{} × {kind}\n    {}", all.len(), some.join("\n    "))
        })
        .collect();
    assert!(found.is_empty(), "in {count} inputs:\n{}", shown.join("\n"));
}

/// Searches the events of all inputs, and the `check` and `view` output of those that are small enough.
#[track_caller]
fn check_with_reports(inputs: &[Input]) {
    let short = |input: &Input| input.recording.len() <= REPORTED_BYTES_MAX;
    let observation: Vec<Option<Observation>> =
        inputs.iter().map(|input| short(input).then(|| Observation::at(&input.recording))).collect();
    check(inputs.iter().zip(observation.iter().map(Option::as_ref)));
}

#[test]
fn no_contradictions_in_scenarios() {
    check_with_reports(&scenarios());
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn no_contradictions_in_recordings() {
    check_with_reports(&recordings());
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn output_for_known_outages_has_no_contradictions() {
    let inputs: Vec<Input> = cases::all().iter().map(Input::of_case).collect();
    let observation =
        |case: &'static Case| (case.input.len() <= REPORTED_BYTES_MAX).then(|| case.observation());
    check(inputs.iter().zip(cases::all().iter().map(observation)));
}

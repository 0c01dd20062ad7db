//! Evaluates *captures*, each of which holds a real cluster's replies to one poll (epoch), and compares the
//! result with human-readable golden files.

use std::fmt::Write as _;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use crate::base::stamp::Stamp;
use crate::decide::check::Verdict;
use crate::input::recording::{Item, RecordingClock, items};
use crate::observe::view::Answer;
use crate::pipeline::Step;
use crate::publish::event::Snapshot;
use crate::support::{files, golden, pipeline};

/// The true state of the cluster, as noted when the capture was made.
#[derive(Deserialize)]
struct Capture {
    expected: String,
    expected_state: Truth,
    t_since_fault_s: Option<f64>,
}

#[derive(Deserialize)]
struct Truth {
    #[serde(default)]
    down: Vec<String>,
    #[serde(default)]
    draining: Vec<String>,
}

fn observe(text: &[u8]) -> Step {
    let mut pipeline = pipeline(Duration::from_secs(1));
    let Some(Ok(Item::Epoch(epoch))) = items(text, 1).next() else { panic!("not a capture") };
    let start = Stamp::new(0, 1_795_380_222_300_000_000);
    let gathered = epoch
        .play(&mut RecordingClock::default(), start, |now| pipeline.plan(1, now, Duration::from_secs(5)));
    pipeline.step(&gathered)
}

fn field_text(value: &Value) -> String {
    match value.as_str() {
        Some(text) => text.to_owned(),
        None if value.is_null() => "?".to_owned(),
        None => value.to_string(),
    }
}

fn describe_peer(peer: &Value) -> String {
    let name = if peer["name"].is_null() {
        format!("peer {}", field_text(&peer["id"]))
    } else {
        field_text(&peer["name"])
    };
    let row = match (&peer["offline"], &peer["current"]) {
        (Value::Null, _) if peer["leader"] == true => "leads".to_owned(),
        (Value::Null, _) => "not in the leader's list".to_owned(),
        (offline, current) => {
            let active = peer["active_ns"].as_i64().unwrap_or_default() as f64 / 1e9;
            let offline = if offline == true { "offline, " } else { "" };
            let current = if current == true { "current" } else { "not current" };
            format!("{offline}{current}, active {active:.2} s, lag {}", field_text(&peer["lag"]))
        }
    };
    let answer = match (&peer["answered"], &peer["disabled"]) {
        (_, Value::Bool(true)) => "answers: JetStream is off",
        (Value::Bool(true), _) => "answers",
        _ => "does not answer",
    };
    let opinions = peer["opinions"].as_object().expect("opinions");
    let opinions: Vec<String> =
        opinions.iter().map(|(who, opinion)| format!("{who} says {}", field_text(opinion))).collect();
    let opinions = if opinions.is_empty() { "nobody tells".to_owned() } else { opinions.join(", ") };
    format!(
        "  {} {name}: {row}; {answer}; {opinions} → {}",
        field_text(&peer["id"]),
        field_text(&peer["verdict"])
    )
}

fn describe_step(step: &Step) -> String {
    let monitor = &step.heartbeat.monitor;
    let (groups, alerts) = (step.view.groups.iter(), Default::default());
    let snapshot = Snapshot::of_groups(groups, &step.view, &step.findings, &alerts, monitor, |it| it.verdict);
    let view = serde_json::to_value(snapshot).expect("a view");
    let mut text = String::new();
    for group in view["groups"].as_array().expect("groups") {
        let complete = match (&group["leader"], &group["complete"]) {
            (Value::Null, _) => String::new(),
            (_, Value::Bool(true)) => ", complete list".to_owned(),
            _ => ", list not complete".to_owned(),
        };
        writeln!(
            text,
            "group {} (clusters {}): leader {}{complete}; size {}, quorum {}, answering {}, online {}, failures left {}",
            field_text(&group["group"]),
            group["clusters"].as_array().expect("clusters").iter().map(field_text).collect::<Vec<_>>().join(" "),
            field_text(&group["leader"]),
            field_text(&group["size"]),
            field_text(&group["quorum"]),
            field_text(&group["answering"]),
            field_text(&group["online"]),
            field_text(&group["failures_left"]),
        )
        .expect("a string");
        for peer in group["peers"].as_array().expect("peers") {
            writeln!(text, "{}", describe_peer(peer)).expect("a string");
        }
    }
    for server in view["servers"].as_array().expect("servers") {
        let domain = field_text(&server["domain"]);
        let domain = if domain.is_empty() { String::new() } else { format!(", domain {domain}") };
        let (name, version) = (field_text(&server["name"]), field_text(&server["version"]));
        let cluster = field_text(&server["cluster"]);
        writeln!(
            text,
            "server {name} {version} in {cluster:?}{domain}: {}",
            field_text(&server["jetstream"])
        )
        .expect("a string");
    }
    for line in view["inconsistent"].as_array().expect("contradictions") {
        writeln!(text, "contradiction: {}", field_text(line)).expect("a string");
    }
    writeln!(text, "on the whole: {}", step.heartbeat.summary).expect("a string");
    text
}

/// Checks that a single epoch never reports a stopped peer as healthy, or a running peer as offline. The
/// exception is the first second after a restart, when the servers themselves still flag the peer offline.
#[track_caller]
fn check_against_the_truth(file: &str, capture: &Capture, step: &Step) {
    for finding in step.findings.iter().filter(|finding| finding.check == "META_001") {
        let group = step.view.groups.iter().find(|group| group.key == finding.group).expect("its group");
        let peer = finding.peer.and_then(|id| group.peer(id)).expect("its peer");
        let label = peer.label();
        let truth = &capture.expected_state;
        let down = truth.down.contains(&label) || truth.draining.contains(&label);
        assert!(!(down && finding.verdict == Verdict::Clear), "{file}: {label} is down and clear");
        let reported_offline = finding.verdict == Verdict::Fault && peer.answer != Answer::Disabled;
        let unknown_to_us = peer.name.is_none();
        let just_back = capture.expected.contains("start") && capture.t_since_fault_s.unwrap_or(0.0) < 1.0;
        assert!(!reported_offline || down || unknown_to_us || just_back, "{file}: {label} is up and accused");
    }
}

#[test]
fn real_server_replies_give_expected_peer_status() {
    for file in files("wire", ".json") {
        let text = std::fs::read(&file).expect("a capture");
        let name = file.display().to_string();
        let capture: Capture =
            serde_json::from_slice(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        let step = observe(&text);
        let since = capture.t_since_fault_s.map_or(String::new(), |since| format!(" ({since} s after)"));
        let text = format!("truth: {}{since}\n{}", capture.expected, describe_step(&step));
        golden(&file.with_extension("view.txt"), &text);
        check_against_the_truth(&name, &capture, &step);
    }
}

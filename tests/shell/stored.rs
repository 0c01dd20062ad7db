//! Checks that the state files of all releases load without losing data.

use std::fs::read_to_string;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::base::stamp::Stamp;
use crate::forward::response::HttpResponse;
use crate::forward::{Forward, ForwardRules, Receiver, ReceiverKind, SavedForward};
use crate::observe::inventory::Inventories;
use crate::observe::view::SavedRuns;
use crate::publish::history::IncidentLog;
use crate::publish::replicated_state::ReplicatedState;
use crate::shell::files::state_file::{Persistent, StateFile, StateLocation};
use crate::support::{RELEASES, is_json_superset, path, pipeline};

/// Reads a file as `T`, checks that nothing is missing when it is written again, and returns that JSON.
#[track_caller]
fn round_trip<T: Serialize + DeserializeOwned>(file: &str) -> Value {
    let content = file.lines().nth(1).expect("a line after the header");
    let read: T = serde_json::from_str(content).expect("a readable content");
    let written = serde_json::to_value(read).expect("JSON");
    assert!(
        is_json_superset(&written, &serde_json::from_str(content).expect("JSON")),
        "{written}\n{content}"
    );
    written
}

#[test]
fn incident_file_of_old_release_round_trips() {
    let file = include_str!("../data/releases/7cbc2ad/run.state.incidents");
    let log = round_trip::<IncidentLog>(file);
    let incidents = log["incidents"].as_object().expect("incidents by id");
    assert!(incidents.values().map(|incident| &incident["state"]).eq(["resolved", "firing"]), "{log}");
}

#[test]
fn inventory_file_of_old_release_round_trips() {
    let file = include_str!("../data/releases/7cbc2ad/run.state.inventory");
    let inventories = round_trip::<Inventories>(file);
    assert_eq!(inventories["default"]["placements"][1]["consumers"]["APP"]["ORDERS"][0], "billing");
}

#[test]
fn restart_history_of_old_release_round_trips() {
    let file = include_str!("../data/releases/7cbc2ad/run.state.runs");
    let runs = round_trip::<SavedRuns>(file);
    assert_eq!(runs["groups"]["default"]["restarts"]["restarts"].as_array().map(Vec::len), Some(1));
}

#[test]
fn state_files_of_recent_releases_round_trip() {
    // The releases before these have no auxiliary files, or only one incident.
    for release in &RELEASES[3..] {
        let file =
            |name: &str| read_to_string(path(&format!("releases/{release}/run.state.{name}"))).unwrap();
        let log = round_trip::<IncidentLog>(&file("incidents"));
        assert!(log["incidents"].as_object().is_some_and(|incidents| incidents.len() >= 2), "{log}");
        assert!(round_trip::<Inventories>(&file("inventory")).to_string().contains("billing"));
        let runs = round_trip::<SavedRuns>(&file("runs"));
        assert_eq!(runs["groups"]["default"]["restarts"]["restarts"].as_array().map(Vec::len), Some(1));
    }
}

/// Opens a copy of a state file, and returns both the parsed state and the raw JSON.
fn open<T: Persistent>(file: &str) -> (T, Value) {
    let (dir, text) = (tempfile::tempdir().unwrap(), read_to_string(path(file)).unwrap());
    let copy = dir.path().join("state");
    std::fs::write(&copy, &text).unwrap();
    let (_, state) = StateFile::open(&StateLocation::In(copy)).unwrap().unwrap();
    (state.expect("it is not set aside"), serde_json::from_str(text.lines().nth(1).unwrap()).unwrap())
}

fn a_minute_after(wall_ns: &Value) -> Stamp {
    Stamp::new(0, wall_ns.as_i64().unwrap()).plus(Duration::from_secs(60))
}

#[test]
fn released_watcher_state_loads() {
    for release in RELEASES {
        let (state, stored) = open::<ReplicatedState>(&format!("releases/{release}/run.state"));
        let mut pipeline = pipeline(Duration::from_secs(1));
        let (waiting, rejected) = pipeline.adopt(state, a_minute_after(&stored["alerts"][0]["told_ns"]));
        assert!(!waiting.is_empty() && rejected == 0, "{release}");
        let again = serde_json::to_value(pipeline.replicated_state(waiting.iter())).unwrap();
        for part in ["alerts", "waiting", "system"] {
            assert!(
                is_json_superset(&again[part], &stored[part]),
                "{release}:\n{}\n{}",
                again[part],
                stored[part]
            );
        }
    }
}

#[test]
fn released_forwarder_state_loads() {
    // The first release has no `forward`.
    for release in &RELEASES[1..] {
        let (saved, stored) = open::<SavedForward>(&format!("releases/{release}/forward.state"));
        let now = a_minute_after(&stored["standing"][0]["since_ns"]);
        let (name, queue): (String, Vec<Value>) =
            serde_json::from_value(stored["waiting"][0].clone()).unwrap();
        let rules = ForwardRules { keep: Duration::from_secs(3_600), only_firing: false };
        let mut forward = Forward::new(vec![Receiver::new(ReceiverKind::Webhook, name)], rules, now);
        forward.restore(saved, now);
        assert_eq!(forward.waiting(), queue.len());
        let again = serde_json::to_value(forward.save()).unwrap();
        assert!(is_json_superset(&again["standing"], &stored["standing"]), "{again}\n{stored}");
        assert!(is_json_superset(&again["waiting"][0][1], &stored["waiting"][0][1]), "{again}\n{stored}");
        forward.handle_timeout(now);
        let post = forward.poll_post(now).unwrap();
        assert!(queue.iter().any(|event| event["body"] == *post.body), "{post:?}");
        forward.handle_response(post.receiver, &HttpResponse::Status { code: 200, retry_after: None }, now);
        assert_eq!(forward.waiting(), queue.len() - 1);
    }
}

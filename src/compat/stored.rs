//! Tests that the auxiliary state files (incidents, inventory and server restarts) of earlier releases load
//! without losing data. Their types are private, so the other tests of stored files, in
//! `tests/cli/releases.rs`, cannot use them.

use std::fs::read_to_string;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::observe::inventory::Inventories;
use crate::observe::view::SavedRuns;
use crate::publish::history::IncidentLog;
use crate::support::{is_json_superset, path};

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
    let file = include_str!("../../tests/data/releases/7cbc2ad/run.state.incidents");
    let log = round_trip::<IncidentLog>(file);
    let incidents = log["incidents"].as_object().expect("incidents by id");
    assert!(incidents.values().map(|incident| &incident["state"]).eq(["resolved", "firing"]), "{log}");
}

#[test]
fn inventory_file_of_old_release_round_trips() {
    let file = include_str!("../../tests/data/releases/7cbc2ad/run.state.inventory");
    let inventories = round_trip::<Inventories>(file);
    assert_eq!(inventories["default"]["placements"][1]["consumers"]["APP"]["ORDERS"][0], "billing");
}

#[test]
fn restart_history_of_old_release_round_trips() {
    let file = include_str!("../../tests/data/releases/7cbc2ad/run.state.runs");
    let runs = round_trip::<SavedRuns>(file);
    assert_eq!(runs["groups"]["default"]["restarts"]["restarts"].as_array().map(Vec::len), Some(1));
}

#[test]
fn state_files_of_recent_releases_round_trip() {
    for release in [
        "ceade69", "4849147", "61dccd4", "fa4bd9a", "294a590", "1b37eb2", "be830ff", "0ae168f", "7b54c78",
        "6403f32", "3256010", "f1c0e48", "118b6a5", "6d2288f", "cf42833", "4902ce3",
    ] {
        let file =
            |name: &str| read_to_string(path(&format!("releases/{release}/run.state.{name}"))).unwrap();
        let log = round_trip::<IncidentLog>(&file("incidents"));
        assert!(log["incidents"].as_object().is_some_and(|incidents| incidents.len() >= 2), "{log}");
        assert!(round_trip::<Inventories>(&file("inventory")).to_string().contains("billing"));
        let runs = round_trip::<SavedRuns>(&file("runs"));
        assert_eq!(runs["groups"]["default"]["restarts"]["restarts"].as_array().map(Vec::len), Some(1));
    }
}

//! Checks which copies of a stream `restore-streams.sh` takes for a different stream.

use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use regex::Regex;
use serde_json::json;

use crate::support::skipped;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/deploy/restore-streams.sh");
const CASES: &str = include_str!("../data/restore/replicas.txt");

/// Returns the script's functions, without the commands that need servers.
fn functions() -> String {
    let function = Regex::new(r"(?ms)^\w+\(\) \{$.*?^\}\n").unwrap();
    function.find_iter(&fs::read_to_string(SCRIPT).unwrap()).map(|found| found.as_str()).collect()
}

fn timestamp(time: &str) -> String {
    if time == "-" { "0001-01-01T00:00:00Z".to_owned() } else { format!("2026-06-01T{time}Z") }
}

/// Returns the `JSZ` of a server that has loaded the copy in this row.
fn jsz(row: &[&str]) -> String {
    let [_, _, sequence, messages, created, first, last] = row else { panic!("not a copy: {row:?}") };
    let [sequence, messages] = [sequence, messages].map(|it| it.parse::<u64>().unwrap());
    let state = json!({"last_seq": sequence, "messages": messages, "first_ts": timestamp(first),
        "last_ts": timestamp(last)});
    let stream = json!({"name": "ORDERS", "created": timestamp(created), "state": state});
    json!({"account_details": [{"stream_detail": [stream]}]}).to_string()
}

/// Returns the copies that the script reports as `OTHER`.
fn reported(rows: &[Vec<&str>]) -> Vec<String> {
    let scratch = tempfile::tempdir().unwrap();
    let mut commands = format!("set -euo pipefail\n{}", functions());
    for row in rows {
        writeln!(commands, "format_replicas {} <<<'{}' >>\"$scratch/replicas\"", row[0], jsz(row)).unwrap();
    }
    commands += "sort_replicas\nlist_other_streams ORDERS | sort";
    let output =
        Command::new("bash").args(["-c", &commands]).env("scratch", scratch.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().lines().map(|line| line.replace("/ORDERS", "")).collect()
}

#[test]
fn only_different_streams_are_reported_as_other() {
    if Command::new("jq").arg("--version").output().is_err() {
        return skipped("the restore script's comparison of replicas, because there is no jq");
    }
    let mut wrong = Vec::new();
    for case in CASES.split("\n\n").filter(|case| !case.starts_with('#')) {
        let (title, copies) = case.split_once('\n').unwrap();
        let rows: Vec<Vec<&str>> = copies.lines().map(|line| line.split_whitespace().collect()).collect();
        let expected: Vec<&str> = rows.iter().filter(|row| row[1] == "OTHER").map(|row| row[0]).collect();
        let actual = reported(&rows);
        if actual != expected {
            wrong.push(format!("{title}: {actual:?} instead of {expected:?}"));
        }
    }
    assert_eq!(wrong, [""; 0]);
}

//! Input that must be rejected, without using more than 512 MB of memory.

use std::process::Command;

use super::gzip;
use super::operators::zipped;
use crate::cli::{CommandOutput, check, timeline};

#[track_caller]
fn assert_rejected(input: &[u8], words: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, input).unwrap();
    for (arguments, code) in [("replay", 1), ("check --from", 3)] {
        // The CPU time limit kills the process if parsing is quadratic.
        let script = format!(r#"ulimit -v 500000; ulimit -t 60; exec "$0" {arguments} "$1""#);
        let mut command = Command::new("sh");
        command.args(["-c", &script, env!("CARGO_BIN_EXE_metawatch")]).arg(file.path());
        let output = CommandOutput::from(command.output().unwrap());
        assert_eq!(output.code, Some(code), "{output:?}");
        assert!(
            output.err.contains(words) && output.err.contains("hint: ") && output.err.len() < 4_000,
            "{output:?}"
        );
    }
}

#[test]
fn malicious_input_has_bounded_cost() {
    let bomb = |unit: &str| gzip(&unit.repeat(1 << 20)).repeat(600);
    assert_rejected(&bomb("\n"), "no poll or server reply in the 100000 lines");
    assert_rejected(&bomb("x"), "more than 250 times its size");
    assert_rejected("{\"a\":\n".repeat(40_000).as_bytes(), "contains no readable poll");
    assert_rejected(
        format!("{{\"replies\":[{}0]}}", "0,".repeat(200_000)).as_bytes(),
        "more than 200000 entries",
    );
    assert_rejected(format!("{{\"replies\":\"{}\"}}", "x".repeat(100_000)).as_bytes(), "invalid type");
    check(&["check", "--from", "/dev/zero"], "", 3, &[], &["over the limit of 72 MiB, at line 1"]);
}

#[test]
fn rejects_newer_recording_format() {
    assert_rejected(
        timeline().replace("\"v\":1", "\"v\":99").as_bytes(),
        "line 1: the recording has format version 99",
    );
    assert_rejected(
        (timeline() + r#"{"v":2,"epoch":16}"#).as_bytes(),
        "line 16: the recording has format version 2",
    );
}

#[test]
fn rejects_corrupt_or_unrelated_zip() {
    let report = |text: String| zipped(&[("capture/clusters/c/s/jetstream_info/0001.json".to_owned(), text)]);
    let mut flipped = report(timeline());
    flipped[120] ^= 1;
    assert_rejected(&flipped, "jetstream_info/0001.json");
    assert_rejected(&flipped[..200], "the zip archive is damaged or incomplete");
    assert_rejected(&report(" ".repeat(5 << 20)), "more than 250 times its size");
    assert_rejected(&zipped(&[("epochs.ndjson".to_owned(), timeline())]), "unzip -p FILE");
    assert_rejected(&zipped(&[]), "contains no JetStream report");
}

#[test]
fn replay_continues_after_many_corrupt_lines() {
    let text = "{\"replies\":[\n".repeat(20) + &timeline();
    check(&["replay", "-"], &text, 0, &[], &["15 polls, 20 unreadable lines, 2 events"]);
}

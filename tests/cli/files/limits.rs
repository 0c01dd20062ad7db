//! Files that are refused, by a process that may use 512 MB.

use std::process::Command;

use super::gzip;
use super::operators::zipped;
use crate::cli::{Said, check, timeline};

#[track_caller]
fn is_refused(input: &[u8], words: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, input).unwrap();
    for (arguments, code) in [("replay", 1), ("check --from", 3)] {
        // The limit on CPU seconds ends a run that is quadratic.
        let script = format!(r#"ulimit -v 500000; ulimit -t 60; exec "$0" {arguments} "$1""#);
        let mut command = Command::new("sh");
        command.args(["-c", &script, env!("CARGO_BIN_EXE_metawatch")]).arg(file.path());
        let said = Said::from(command.output().unwrap());
        assert_eq!(said.code, Some(code), "{said:?}");
        assert!(
            said.err.contains(words) && said.err.contains("hint: ") && said.err.len() < 4_000,
            "{said:?}"
        );
    }
}

#[test]
fn a_small_file_cannot_take_much_memory_or_time() {
    let bomb = |unit: &str| gzip(&unit.repeat(1 << 20)).repeat(600);
    is_refused(&bomb("\n"), "no poll or server reply in the 100000 lines");
    is_refused(&bomb("x"), "more than 250 times its size");
    is_refused("{\"a\":\n".repeat(40_000).as_bytes(), "contains no readable poll");
    is_refused(format!("{{\"replies\":[{}0]}}", "0,".repeat(200_000)).as_bytes(), "more than 200000 entries");
    is_refused(format!("{{\"replies\":\"{}\"}}", "x".repeat(100_000)).as_bytes(), "invalid type");
    check(&["check", "--from", "/dev/zero"], "", 3, &[], &["over the limit of 72 MiB, at line 1"]);
}

#[test]
fn a_newer_format_is_not_judged() {
    is_refused(
        timeline().replace("\"v\":1", "\"v\":99").as_bytes(),
        "line 1: the recording has format version 99",
    );
    is_refused(
        (timeline() + r#"{"v":2,"epoch":16}"#).as_bytes(),
        "line 16: the recording has format version 2",
    );
}

#[test]
fn an_archive_that_is_damaged_or_of_something_else_is_named() {
    let report = |text: String| zipped(&[("capture/clusters/c/s/jetstream_info/0001.json".to_owned(), text)]);
    let mut flipped = report(timeline());
    flipped[120] ^= 1;
    is_refused(&flipped, "jetstream_info/0001.json");
    is_refused(&flipped[..200], "the zip archive is damaged or incomplete");
    is_refused(&report(" ".repeat(5 << 20)), "more than 250 times its size");
    is_refused(&zipped(&[("epochs.ndjson".to_owned(), timeline())]), "unzip -p FILE");
    is_refused(&zipped(&[]), "contains no JetStream report");
}

#[test]
fn epochs_after_many_broken_ones_are_read() {
    let text = "{\"replies\":[\n".repeat(20) + &timeline();
    check(&["replay", "-"], &text, 0, &[], &["15 polls, 20 unreadable lines, 2 events"]);
}

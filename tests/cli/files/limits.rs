//! Input near and above the size limits, which must be handled in 512 MB of memory.

use std::process::Command;

use serde_json::{Value, json};

use super::gzip;
use super::operators::zipped;
use crate::cli::{CommandOutput, check, healthy, lines, peer_reply, row, timeline};

/// Runs `metawatch ARGUMENTS FILE` on a file with this content.
fn run_capped(arguments: &str, input: &[u8]) -> CommandOutput {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, input).unwrap();
    // The CPU time limit kills the process if parsing is quadratic.
    let script = format!(r#"ulimit -v 500000; ulimit -t 60; exec "$0" {arguments} "$1""#);
    let mut command = Command::new("sh");
    command.args(["-c", &script, env!("CARGO_BIN_EXE_metawatch")]).arg(file.path());
    CommandOutput::from(command.output().unwrap())
}

#[track_caller]
fn assert_rejected(input: &[u8], words: &str) {
    for (arguments, code) in [("replay", 1), ("check --from", 3)] {
        let output = run_capped(arguments, input);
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

/// Returns the reply of the leader `{prefix}0`, which lists this many other peers with the fields in `more`.
fn leader_of(prefix: &str, others: usize, more: &Value) -> Value {
    let rows: Vec<_> = (1..=others).map(|number| row(&format!("{prefix}{number}"), more.clone())).collect();
    let leader = format!("{prefix}0");
    peer_reply(&leader, Some(&leader), others + 1, &rows)
}

#[test]
fn largest_meta_group_is_evaluated() {
    let jsz = |mut reply: Value, nanoseconds: usize| {
        reply["data"]["now"] = json!(format!("2026-11-22T12:00:00.{nanoseconds:09}Z"));
        reply["data"].take()
    };
    // Every peer has a finding, and each follower's response is newer than the leader's.
    let followers = (1..=20_000).map(|at| jsz(peer_reply(&format!("s{at}"), Some("s0"), 20_001, &[]), at));
    let mut responses = vec![jsz(leader_of("s", 20_000, &json!({"offline": true})), 0)];
    responses.extend(followers);
    let output = run_capped("check --from", lines(&responses).as_bytes());
    assert!(
        output.code == Some(2) && output.out.contains("offline=20000 "),
        "{:?} {}",
        output.code,
        output.err
    );
}

#[test]
fn long_peer_list_names_the_limit() {
    let reply = leader_of("s", 20_001, &json!({}));
    for input in [&reply, &reply["data"]] {
        check(&["check", "--from", "-"], &input.to_string(), 3, &["the limit is 20000 peers"], &[]);
    }
}

#[test]
fn oversized_jsz_names_the_limit() {
    let mut large = healthy()[0]["data"].take();
    large["meta_cluster"]["replicas"] = json!(vec![row("s2", json!({"offline": true})); 60_000]);
    let (words, small) = ("too large: the limit is 4 MiB", healthy()[0]["data"].take());
    assert_rejected(large.to_string().as_bytes(), words);
    // It may show an outage, so it must not be skipped in favor of a healthy response.
    assert_rejected(lines(&[small.clone(), large]).as_bytes(), words);
    let connz = json!({"server_id": "Ns1", "connections": ["x".repeat(5 << 20)]});
    check(&["check", "--from", "-"], &lines(&[small, connz]), 0, &["3 of 3 peers online"], &[]);
}

#[test]
fn too_many_peers_in_all_groups_name_the_limit() {
    let replies = ["a", "b", "c", "d", "e", "f"].map(|prefix| leader_of(prefix, 17_000, &json!({})));
    for input in [lines(&replies), lines(&replies.map(|mut reply| reply["data"].take()))] {
        let output = run_capped("check --from", input.as_bytes());
        assert!(
            output.code == Some(3) && output.err.contains("peers: the limit is 100000"),
            "{}",
            output.err
        );
    }
}

#[test]
fn oversized_template_is_rejected_at_startup() {
    let receiver = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", receiver.local_addr().unwrap());
    let arguments = format!("forward --test --state none --webhook {url} --webhook-template");
    for (template, words) in [
        (r#"{{ "a\nb" | indent(9999999999) }}"#.to_owned(), "line 1: engine ran out of fuel"),
        ("{{ [0] | tojson(9999999999) }}".to_owned(), "line 1: invalid operation: tojson has an indent"),
        ("{{ [0] * 9999999999 }}".to_owned(), "line 1: invalid operation: repeated sequence is too large"),
        ("{{ [0] * 99999999 }}".to_owned(), "more than 262144 bytes"),
        (format!("{{{{ 1{} }}}}", "+1".repeat(100_000)), "more than 32768 bytes"),
        (format!("{{{{ event{} }}}}", ".a".repeat(16_000)), "line 1: undefined value"),
    ] {
        let output = run_capped(&arguments, template.as_bytes());
        assert!(output.code.is_some() && output.err.contains(words), "{words}: {output:?}");
    }
}

//! The command line, tested with the real binary.

pub(crate) mod deploy;
mod files;
mod formats;
mod groups;
mod manual;
pub(crate) mod releases;
mod restore_script;
pub(crate) mod schemas;
mod usage;
mod verdicts;
mod version;

use serde_json::{Value, json};

use crate::cluster::peer_id;
use crate::fixtures::program::{CommandOutput, finish, metawatch, run};

/// Runs `metawatch` and asserts its exit code. Stdout must contain each text in `out`, stderr must contain
/// each text in `err`, and neither may contain control characters.
fn check(arguments: &[&str], input: &str, code: i32, out: &[&str], err: &[&str]) -> CommandOutput {
    let output = run(arguments, input);
    assert_eq!(output.code, Some(code), "{arguments:?}: {output:?}");
    for (stream, words) in [(&output.out, out), (&output.err, err)] {
        for word in words {
            assert!(stream.contains(word), "{arguments:?}: {word:?} is missing in {output:?}");
        }
    }
    for stream in [&output.out, &output.err] {
        let hidden = stream.chars().find(|c| c.is_control() && *c != '\n');
        assert_eq!(hidden, None, "{arguments:?}: a control character in {output:?}");
    }
    output
}

/// Returns the codes of all checks, from the error for an unknown one.
fn check_codes() -> Vec<String> {
    let error = run(&["check", "--from", "-", "--checks", "x"], "").err;
    let codes = regex::Regex::new(r"\b[A-Z]+_\d{3}\b").unwrap();
    let codes: Vec<String> = codes.find_iter(&error).map(|code| code.as_str().to_owned()).collect();
    assert!(codes.len() > 20, "{error}");
    codes
}

/// Returns a healthy entry of a leader's peer list, with the fields in `more` overridden.
fn row(name: &str, more: Value) -> Value {
    let mut row = json!({"name": name, "peer": peer_id(name), "current": true, "active": 500_000_000});
    for (key, value) in more.as_object().into_iter().flatten() {
        row[key] = value.clone();
    }
    row
}

/// Returns the `server` object with which a server identifies itself in a reply.
fn server(name: &str) -> Value {
    json!({"name": name, "host": "127.0.0.1", "id": format!("N{name}"), "cluster": "c1", "ver": "2.14.6",
        "jetstream": true, "flags": 7, "seq": 9, "time": "2026-11-22T20:43:42.300Z"})
}

/// Returns the JSZ reply of a peer that reports `leader` as the meta leader.
fn peer_reply(name: &str, leader: Option<&str>, size: usize, rows: &[Value]) -> Value {
    let mut meta = json!({"name": "c1", "cluster_size": size});
    if let Some(leader) = leader {
        meta["leader"] = json!(leader);
        meta["peer"] = json!(peer_id(leader));
    }
    if !rows.is_empty() {
        meta["replicas"] = json!(rows);
    }
    json!({"server": server(name), "data": {"server_id": format!("N{name}"), "config": {}, "meta_cluster": meta}})
}

/// Formats replies as newline-delimited JSON.
fn lines(replies: &[Value]) -> String {
    replies.iter().map(|reply| format!("{reply}\n")).collect()
}

/// Returns a line of a recording, `second` seconds after noon.
fn epoch(second: u64, replies: &[Value]) -> String {
    let opened = format!("2026-11-22T12:{:02}:{:02}Z", second / 60, second % 60);
    format!("{}\n", json!({"v": 1, "epoch": second, "opened": opened, "elapsed_ms": 4, "replies": replies}))
}

/// Returns the replies of three healthy peers.
fn healthy() -> Vec<Value> {
    vec![
        peer_reply("s1", Some("s1"), 3, &[row("s2", json!({})), row("s3", json!({}))]),
        peer_reply("s2", Some("s1"), 3, &[]),
        peer_reply("s3", Some("s1"), 3, &[]),
    ]
}

/// Returns the replies of a group of three, whose third peer `name` is flagged offline and does not respond.
fn one_offline(name: &str) -> Vec<Value> {
    let offline = row(name, json!({"offline": true, "active": 600_000_000_000_u64}));
    vec![
        peer_reply("s1", Some("s1"), 3, &[row("s2", json!({})), offline]),
        peer_reply("s2", Some("s1"), 3, &[]),
    ]
}

/// Returns a 15-second recording in which s3 is flagged offline for the middle five seconds.
fn timeline() -> String {
    (0..15)
        .map(|second| epoch(second, &if (5..10).contains(&second) { one_offline("s3") } else { healthy() }))
        .collect()
}

//! The files of other programs. Those in `tests/data/files` are of three servers, of which mq-2 was stopped.

use std::io::{Cursor, Write};

use serde_json::{Value, json};
use zip::write::{SimpleFileOptions, ZipWriter};

use super::{feed, utf16};
use crate::cli::{check, healthy, lines, member, one_offline, row};
use crate::support::path;

const CHECK: &[&str] = &["check", "--format", "text", "--from", "-"];

pub(super) fn zipped(files: &[(String, String)]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in files {
        archive.start_file(name, SimpleFileOptions::default()).unwrap();
        archive.write_all(text.as_bytes()).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

/// Returns what the monitoring ports of these servers print.
fn jsz(replies: &[Value]) -> String {
    replies.iter().map(|reply| format!("{:#}", reply["data"])).collect()
}

#[test]
fn the_files_of_curl_and_of_the_nats_cli_tell_the_same() {
    let read = |name: &str| std::fs::read(path(&format!("files/{name}"))).unwrap();
    let of_powershell = utf16(&String::from_utf8(read("curl.json")).unwrap());
    for file in [read("curl.json"), of_powershell, read("cli.json"), read("audit.zip")] {
        let (said, view) = (feed(CHECK, &file), feed(&["view", "--from", "-"], &file));
        assert_eq!((said.code, said.err.as_str(), view.code), (Some(2), "", Some(0)), "{said:?}");
        assert!(
            said.out.contains("mq-2 is offline (stopped)") && said.out.contains("2 of 3 peers online"),
            "{said:?}"
        );
        assert!(!said.out.contains("inconsistent") && !said.out.contains("mq-0"), "{said:?}");
        assert!(view.out.contains("leader mq-1") && view.out.contains("2026-12-25T07:00:2"), "{view:?}");
    }
}

#[test]
fn the_monitoring_port_shows_what_the_leader_knows_and_no_more() {
    let led = |third: Value| member("s1", Some("s1"), 3, &[row("s2", json!({})), row("s3", third)]);
    let flags = [row("s1", json!({})), row("s3", json!({"offline": true}))];
    for (replies, code, words) in [
        (vec![led(json!({}))], 0, "only the leader's view"),
        (healthy(), 0, "3 of 3 peers online"),
        ([healthy(), one_offline("s3")].concat(), 2, "s3 is offline"),
        // A leader calls a crashed peer current for 10 s.
        (vec![led(json!({"active": 6_000_000_000_u64}))], 3, "s3"),
        (vec![led(json!({"active": 60_000_000_000_u64, "current": false}))], 1, "s3"),
        (vec![led(json!({})), member("s2", None, 3, &[])], 1, "a server that has no leader"),
        (vec![member("s2", Some("s1"), 3, &[])], 3, "reports s1 as its leader"),
        (vec![member("s2", Some("s1"), 3, &flags)], 3, "marks s3 as offline"),
        (vec![json!({"data": {"server_id": "N1", "routes": []}})], 3, "not from /jsz"),
    ] {
        let said = check(CHECK, &jsz(&replies), code, &[words], &[]);
        for words in ["not respond", "no response"] {
            assert!(!said.out.contains(words), "nobody has asked the followers: {said:?}");
        }
    }
    check(CHECK, &lines(&healthy()[..2]), 3, &["down, slow or never queried"], &[]);
}

#[test]
fn answers_from_before_and_after_an_election_show_the_later_leader() {
    let at = |second: u32, mut reply: Value| {
        reply["data"]["now"] = json!(format!("2026-11-22T12:00:{second:02}Z"));
        reply
    };
    let before = || healthy().into_iter().map(|reply| at(10, reply));
    let led_by_s2 = |contact: Value| {
        at(15, member("s2", Some("s2"), 3, &[row("s1", contact.clone()), row("s3", contact)]))
    };
    for earlier in [1, 3] {
        let file: Vec<_> = before().take(earlier).chain([led_by_s2(json!({}))]).collect();
        check(CHECK, &jsz(&file), 0, &["leader s2"], &[]);
    }
    // This one has heard nobody since before the other's answer: it was cut off, and still claims to lead.
    let stale = led_by_s2(json!({"active": 9_000_000_000_u64}));
    let file: Vec<_> = before().take(1).chain([stale]).collect();
    check(CHECK, &jsz(&file), 3, &["claim to be the leader (s1, s2)"], &[]);
}

#[test]
fn an_archive_of_a_healthy_cluster_is_ok_whatever_else_it_holds() {
    let mut files = Vec::new();
    for (index, mut reply) in healthy().into_iter().enumerate() {
        let folder = format!("capture/clusters/c1/s{}", index + 1);
        reply["server"]["time"] = json!(format!("2026-11-22T20:43:{index}0Z"));
        let health = json!({"server": reply["server"], "data": {"status": "ok"}});
        files.push((format!("{folder}/health/0001.json"), format!("{health:#}")));
        files.push((format!("{folder}/jetstream_info/0001.json"), format!("{reply:#}")));
        files.push((format!("{folder}/jetstream_info/0002.json"), format!("{reply:#}")));
    }
    let unpacked: String = files.iter().map(|(_, text)| text.as_str()).collect();
    for file in [zipped(&files), unpacked.into_bytes()] {
        let said = feed(CHECK, &file);
        assert_eq!((said.code, said.err.as_str()), (Some(0), ""), "{said:?}");
    }
}

#[test]
fn a_list_of_streams_may_be_larger_than_a_reply() {
    let mut replies = healthy();
    replies[0]["data"]["account_details"] = json!([{"name": "x".repeat(5 << 20)}]);
    for text in [lines(&replies), jsz(&replies)] {
        check(CHECK, &text, 0, &["3 of 3 peers online"], &[]);
    }
}

//! Files that operators collect with curl or the nats CLI. The samples in `tests/data/files` come from three
//! servers, of which mq-2 was stopped.

use std::io::{Cursor, Write};

use serde_json::{Value, json};
use zip::write::{SimpleFileOptions, ZipWriter};

use super::{feed, utf16};
use crate::cli::{check, healthy, lines, one_offline, peer_reply, row};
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

/// Converts replies to the output of the servers' HTTP `/jsz` endpoint.
fn jsz(replies: &[Value]) -> String {
    replies.iter().map(|reply| format!("{:#}", reply["data"])).collect()
}

#[test]
fn curl_and_nats_cli_files_agree() {
    let read = |name: &str| std::fs::read(path(&format!("files/{name}"))).unwrap();
    let of_powershell = utf16(&String::from_utf8(read("curl.json")).unwrap());
    for file in [read("curl.json"), of_powershell, read("cli.json"), read("audit.zip")] {
        let (output, view) = (feed(CHECK, &file), feed(&["view", "--from", "-"], &file));
        assert_eq!((output.code, output.err.as_str(), view.code), (Some(2), "", Some(0)), "{output:?}");
        assert!(
            output.out.contains("mq-2 is offline (stopped)") && output.out.contains("2 of 3 peers online"),
            "{output:?}"
        );
        assert!(!output.out.contains("inconsistent") && !output.out.contains("mq-0"), "{output:?}");
        assert!(view.out.contains("leader mq-1") && view.out.contains("2026-12-25T07:00:2"), "{view:?}");
    }
}

#[test]
fn check_reads_http_jsz_output() {
    let led = |third: Value| peer_reply("s1", Some("s1"), 3, &[row("s2", json!({})), row("s3", third)]);
    let flags = [row("s1", json!({})), row("s3", json!({"offline": true}))];
    for (replies, code, words) in [
        (vec![led(json!({}))], 0, "only the leader's view"),
        (healthy(), 0, "3 of 3 peers online"),
        ([healthy(), one_offline("s3")].concat(), 2, "s3 is offline"),
        // A leader lists a crashed peer as current for 10 s, so a 6-second-old contact gives UNKNOWN, not OK.
        (vec![led(json!({"active": 6_000_000_000_u64}))], 3, "s3"),
        (vec![led(json!({"active": 60_000_000_000_u64, "current": false}))], 1, "s3"),
        (vec![led(json!({})), peer_reply("s2", None, 3, &[])], 1, "a server that has no leader"),
        (vec![peer_reply("s2", Some("s1"), 3, &[])], 3, "reports s1 as its leader"),
        (vec![peer_reply("s2", Some("s1"), 3, &flags)], 3, "marks s3 as offline"),
        (vec![json!({"data": {"server_id": "N1", "routes": []}})], 3, "not from /jsz"),
    ] {
        let output = check(CHECK, &jsz(&replies), code, &[words], &[]);
        for words in ["not respond", "no response"] {
            assert!(!output.out.contains(words), "nobody has asked the followers: {output:?}");
        }
    }
    check(CHECK, &lines(&healthy()[..2]), 3, &["down, slow or never queried"], &[]);
}

#[test]
fn jsz_file_spanning_election_shows_new_leader() {
    let at = |second: u32, mut reply: Value| {
        reply["data"]["now"] = json!(format!("2026-11-22T12:00:{second:02}Z"));
        reply
    };
    let before = || healthy().into_iter().map(|reply| at(10, reply));
    let led_by_s2 = |contact: Value| {
        at(15, peer_reply("s2", Some("s2"), 3, &[row("s1", contact.clone()), row("s3", contact)]))
    };
    for earlier in [1, 3] {
        let file: Vec<_> = before().take(earlier).chain([led_by_s2(json!({}))]).collect();
        check(CHECK, &jsz(&file), 0, &["leader s2"], &[]);
    }
    // s2's last contact with its peers is older than s1's response, so s2 may be a partitioned former leader.
    let stale = led_by_s2(json!({"active": 9_000_000_000_u64}));
    let file: Vec<_> = before().take(1).chain([stale]).collect();
    check(CHECK, &jsz(&file), 3, &["claim to be the leader (s1, s2)"], &[]);
}

#[test]
fn healthy_audit_archive_is_ok() {
    let mut files = Vec::new();
    for (index, mut reply) in healthy().into_iter().enumerate() {
        let dir = format!("capture/clusters/c1/s{}", index + 1);
        reply["server"]["time"] = json!(format!("2026-11-22T20:43:{index}0Z"));
        let health = json!({"server": reply["server"], "data": {"status": "ok"}});
        files.push((format!("{dir}/health/0001.json"), format!("{health:#}")));
        files.push((format!("{dir}/jetstream_info/0001.json"), format!("{reply:#}")));
        files.push((format!("{dir}/jetstream_info/0002.json"), format!("{reply:#}")));
    }
    let unpacked: String = files.iter().map(|(_, text)| text.as_str()).collect();
    for file in [zipped(&files), unpacked.into_bytes()] {
        let output = feed(CHECK, &file);
        assert_eq!((output.code, output.err.as_str()), (Some(0), ""), "{output:?}");
    }
}

#[test]
fn accepts_jsz_file_with_huge_stream_details() {
    let mut replies = healthy();
    replies[0]["data"]["account_details"] = json!([{"name": "x".repeat(5 << 20)}]);
    for text in [lines(&replies), jsz(&replies)] {
        check(CHECK, &text, 0, &["3 of 3 peers online"], &[]);
    }
}

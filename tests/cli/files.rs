//! Reading recordings, captures and raw replies from files and from stdin.

#[cfg(unix)]
mod limits;
mod operators;
mod pasted;

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use serde_json::{Value, json};

use super::{check, epoch, healthy, lines, metawatch, one_offline, timeline};

fn events(out: &str) -> Vec<Value> {
    out.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
fn replay_prints_events() {
    let output = check(&["replay", "-"], &timeline(), 0, &[], &["15 polls, 0 unreadable lines, 2 events"]);
    let events = events(&output.out);
    let subjects: Vec<&str> = events.iter().filter_map(|event| event["subject"].as_str()).collect();
    assert_eq!(
        subjects,
        ["metawatch.alert.META_001.default.s3.firing", "metawatch.alert.META_001.default.s3.resolved"]
    );
    for event in &events {
        assert_eq!(event["at"], event["event"]["timestamp"]);
        assert_eq!(event["headers"]["Nats-Msg-Id"], event["event"]["id"]);
        assert_eq!(event["event"]["monitor"]["instance"], "replay");
    }
    let again = check(&["replay", "-"], &timeline(), 0, &[], &[]);
    assert_eq!(output.out, again.out, "the same in, the same out");
}

#[test]
fn replay_honors_run_flags() {
    let text = check(&["replay", "-", "--format", "text"], &timeline(), 0, &[], &[]);
    let words: Vec<Vec<&str>> =
        text.out.lines().map(|line| line.split_whitespace().take(6).collect()).collect();
    assert_eq!(words[0], ["2026-11-22T12:00:05.004Z", "CRITICAL", "firing", "META_001", "default", "s3"]);
    assert_eq!(words[1][1..3], ["OK", "resolved"]);
    let cases: [(&[&str], usize, &str); 4] = [
        (&["--resolve-after", "100"], 1, "firing"),
        (&["--remind", "2s"], 4, "for 2"),
        (&["--prefix", "ops.watch", "--format", "json"], 2, "\"ops.watch.alert.META_001"),
        (&["--connection-name", "m7", "--format", "json"], 2, "\"name\":\"m7\""),
    ];
    for (flags, count, words) in cases {
        let mut arguments = vec!["replay", "-", "--format", "text"];
        if flags.contains(&"--format") {
            arguments.truncate(2);
        }
        arguments.extend(flags);
        let output = check(&arguments, &timeline(), 0, &[words], &[]);
        assert_eq!(output.out.lines().count(), count, "{flags:?}: {output:?}");
    }
}

#[test]
fn unreadable_lines_reported_and_skipped() {
    let mut input = String::from("\n{\"v\":1,\"replies\":[\n\u{1b}[31mnonsense\n[]\n");
    input.push_str(&timeline());
    input.push_str("{\"v\":1,\"epoch\":99,\"opened\":\"2026-");
    let names = ["warning: stdin, line 2: ", "stdin, line 3: ", "stdin, line 4: ", "stdin, line 20: "];
    check(
        &["replay", "-"],
        &input,
        0,
        &[],
        &[&names[..], &["15 polls, 4 unreadable lines, 2 events"]].concat(),
    );
    check(&["check", "--from", "-"], &input, 0, &["OK metawatch", "from line 20 on, is cut off"], &names);
    let flood = format!("{}{}", "nonsense\n".repeat(2_000), timeline());
    for arguments in [&["replay", "-"][..], &["check", "--from", "-"]] {
        let output =
            check(arguments, &flood, 0, &[], &["line 1:", "stdin, 1995 more lines that cannot be read"]);
        assert!(output.err.lines().count() < 10, "{output:?}");
    }
    check(
        &["replay", "-"],
        "nonsense\n",
        1,
        &[],
        &["line 1", "error: stdin contains no readable poll", "hint: "],
    );
    check(&["view", "--from", "-"], "nonsense\n", 1, &[], &["line 1", "error: ", "hint: "]);
    // A raw reply between recorded epochs is skipped, because it is unclear which epoch it belongs to.
    let mixed = timeline() + &lines(&healthy()[..1]);
    let words = ["line 16: a server reply outside a recorded poll", "15 polls, 1 unreadable line, 2 events"];
    check(&["replay", "-"], &mixed, 0, &[], &words);
}

/// Runs a command with arbitrary bytes on stdin.
fn feed(arguments: &[&str], input: &[u8]) -> super::CommandOutput {
    let home = tempfile::tempdir().expect("a directory");
    let path = home.path().join("input");
    std::fs::write(&path, input).expect("a file");
    let mut command = metawatch(arguments);
    command.stdin(std::fs::File::open(&path).expect("the file"));
    command.output().expect("metawatch runs").into()
}

fn gzip(text: &str) -> Vec<u8> {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    packed.write_all(text.as_bytes()).expect("gzip");
    packed.finish().expect("gzip")
}

#[test]
fn reads_gzip_input() {
    let home = tempfile::tempdir().expect("a directory");
    let path = home.path().join("recording.ndjson.gz");
    let timeline_text = timeline();
    let (first, second) = timeline_text.split_at(timeline_text.find('\n').expect("a line") + 1);
    // Two concatenated gzip streams, as `gzip -c >>` produces them.
    let packed = [gzip(first), gzip(second)].concat();
    std::fs::write(&path, &packed).expect("a file");
    let path = path.to_str().expect("UTF-8");
    let plain = check(&["replay", "-"], &timeline(), 0, &[], &[]);
    let output = check(&["replay", path], "", 0, &[], &["15 polls, 0 unreadable lines, 2 events"]);
    assert_eq!(output.out, plain.out);
    for arguments in [["check", "--from"], ["view", "--from"]] {
        let [plain, named, piped] = [
            super::run(&[arguments[0], arguments[1], "-"], &timeline()),
            super::run(&[arguments[0], arguments[1], path], ""),
            feed(&[arguments[0], arguments[1], "-"], &packed),
        ];
        assert_eq!((named.code, &named.out), (plain.code, &plain.out), "{arguments:?}: {named:?}");
        assert_eq!((piped.code, &piped.out), (plain.code, &plain.out), "{arguments:?}: {piped:?}");
    }
    let output = feed(&["replay", "-"], &packed);
    assert_eq!(output.out, plain.out, "{output:?}");
}

#[test]
fn rejects_unsupported_or_corrupt_compression() {
    let whole = gzip(&timeline());
    let damaged = [&whole[..10], &[0xff; 40][..]].concat();
    let cases: [(&[u8], &str, &str); 5] = [
        (b"\x28\xb5\x2f\xfd more", "compressed with zstd", "zstd -dc FILE"),
        (b"\xfd7zXZ\0 more", "compressed with xz", "xz -dc FILE"),
        (b"PK\x03\x04 more", "the zip archive is damaged", "copy it again"),
        (&whole[..whole.len() / 2], "its gzip data is damaged or incomplete", "gzip -dc FILE"),
        (&damaged, "its gzip data is damaged or incomplete", "gzip -dc FILE"),
    ];
    for (input, words, hint) in cases {
        for (arguments, code) in [(&["replay", "-"][..], 1), (&["check", "--from", "-"], 3)] {
            let output = feed(arguments, input);
            assert_eq!(output.code, Some(code), "{words}: {output:?}");
            assert!(output.err.contains(words) && output.err.contains(hint), "{words}: {output:?}");
        }
    }
}

#[test]
fn bad_line_warnings_are_capped() {
    let long = "nonsense\n[1]\n".repeat(50);
    let output =
        check(&["check", "--from", "-"], &(long + &timeline()), 0, &["OK metawatch"], &["more lines"]);
    assert!((6..=12).contains(&output.err.lines().count()), "{output:?}");
}

#[cfg(unix)]
#[test]
fn recording_is_private_and_rejects_symlinks() {
    use std::os::unix::fs::PermissionsExt;
    let home = tempfile::tempdir().expect("a directory");
    let at = |name: &str| home.path().join(name).to_str().expect("UTF-8").to_owned();
    std::fs::write(at("target"), "precious").expect("a file");
    std::os::unix::fs::symlink(at("target"), at("link")).expect("a link");
    std::os::unix::fs::symlink(at("nothing"), at("dangling")).expect("a link");
    let server = ["--server", "nats://127.0.0.1:1", "--state", "none"];
    for link in ["link", "dangling"] {
        let path = at(link);
        let run = [&["run", "--record", path.as_str()], &server[..]].concat();
        check(&run, "", 1, &[], &["cannot write the recording", "it is a symbolic link", "hint: "]);
    }
    assert_eq!(std::fs::read_to_string(at("target")).expect("the file"), "precious");
    assert!(!std::path::Path::new(&at("nothing")).exists());
    let mut command = metawatch(&[&["run", "--record", &at("new")], &server[..]].concat());
    let mut child = command.stderr(Stdio::null()).spawn().expect("metawatch starts");
    let is_there = || std::fs::metadata(at("new")).ok();
    // Wait up to a minute for `run --record` to create its file.
    for _ in 0..3_000 {
        if is_there().is_some() || child.try_wait().expect("a process").is_some() {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    child.kill().expect("it ends");
    child.wait().expect("it ends");
    assert_eq!(is_there().expect("a recording").permissions().mode() & 0o777, 0o600);
}

#[test]
fn raw_jsz_replies_are_read_as_one_poll() {
    let [first, rest @ ..] = &healthy()[..] else { panic!("three replies") };
    let pretty = serde_json::to_string_pretty(first).expect("JSON");
    let concatenated: String = rest.iter().map(Value::to_string).collect();
    for input in [lines(&healthy()), format!("{pretty}{concatenated}"), format!("{concatenated}\n\n{pretty}")]
    {
        let output = check(&["view", "--from", "-"], &input, 0, &["3 of 3 servers responded"], &[]);
        // The epoch's time is derived from the timestamps in the replies.
        assert!(output.out.contains("at 2026-11-22T20:43:42.300Z"), "{output:?}");
    }
}

/// Encodes text as PowerShell does when it redirects output: UTF-16 with a BOM and CRLF.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn reads_reencoded_or_reformatted_replies() {
    let replies = one_offline("s3");
    let plain = check(&["check", "--from", "-"], &lines(&replies), 2, &["s3 is offline"], &[]);
    let list = serde_json::to_string_pretty(&replies).expect("JSON");
    let logged: String =
        replies.iter().map(|reply| format!("20:43:42 Received with rtt 1.2ms\n{reply}\n\n")).collect();
    let traced = |reply: &Value| {
        let (server, data) = (&reply["server"], &reply["data"]);
        format!("20:43:42 <<< (1234B) {{\"server\":{server},\"data\":{data}}}\n")
    };
    for input in [
        utf16(&lines(&replies)),
        utf16(&list),
        format!("\u{feff}{list}").into_bytes(),
        json!(replies).to_string().into_bytes(),
        logged.into_bytes(),
        replies.iter().map(traced).collect::<String>().into_bytes(),
    ] {
        let output = feed(&["check", "--from", "-"], &input);
        assert_eq!((output.code, &output.out, &output.err), (plain.code, &plain.out, &plain.err));
    }
}

#[test]
fn reads_utf16_or_pretty_printed_recording() {
    let plain = check(&["replay", "-"], &timeline(), 0, &[], &[]);
    let epochs = events(&timeline());
    let pretty = |epoch: &Value| format!("{}\n", serde_json::to_string_pretty(epoch).expect("JSON"));
    let apart: String = epochs.iter().map(pretty).collect();
    for input in [
        utf16(&timeline()),
        utf16(&apart),
        format!("\u{feff}{apart}").into_bytes(),
        serde_json::to_vec_pretty(&epochs).expect("JSON"),
        json!(epochs).to_string().into_bytes(),
        timeline().replace('\n', "").into_bytes(),
    ] {
        let output = feed(&["replay", "-"], &input);
        assert_eq!((output.code, &output.out, &output.err), (plain.code, &plain.out, &plain.err));
    }
}

#[test]
fn utf16_without_byte_order_mark_is_rejected() {
    for arguments in [&["replay", "-"][..], &["check", "--from", "-"]] {
        let output = feed(arguments, &utf16(&lines(&one_offline("s3")))[2..]);
        assert_ne!(output.code, Some(0), "{output:?}");
        assert!(output.err.contains("error: stdin contains no readable poll or server reply"), "{output:?}");
    }
}

#[test]
fn second_reply_from_same_server_starts_new_poll() {
    let later = |mut reply: Value| {
        reply["server"]["time"] = json!("2026-11-22T20:43:52.300Z");
        reply
    };
    let replies: Vec<Value> = healthy().into_iter().chain(one_offline("s3").into_iter().map(later)).collect();
    check(&["check", "--from", "-"], &lines(&replies), 2, &["s3 is offline"], &[]);
    check(&["view", "--from", "-"], &lines(&replies), 0, &["2 of 3 servers responded", "20:43:52.300Z"], &[]);
    let firing = "metawatch.alert.META_001.default.s3.firing";
    check(&["replay", "-"], &lines(&replies), 0, &[firing], &["2 polls, 0 unreadable lines"]);
    check(&["replay", "-"], &lines(&healthy()), 0, &[], &["1 poll, 0 unreadable lines, 0 events"]);
}

#[test]
fn reads_capture_file() {
    let home = tempfile::tempdir().expect("a directory");
    let path = home.path().join("capture.json");
    let capture = json!({"scenario": "x", "connected_to": "s1", "replies": one_offline("s3")});
    std::fs::write(&path, serde_json::to_string_pretty(&capture).expect("JSON")).expect("a file");
    let path = path.to_str().expect("UTF-8");
    check(&["check", "--from", path], "", 2, &["s3 is offline"], &[]);
    check(&["view", "--from", path], "", 0, &["at 2026-11-22T20:43:42.300Z"], &[]);
    check(&["replay", "/nonexistent"], "", 1, &[], &["error: cannot read /nonexistent", "hint: "]);
}

#[test]
fn directory_as_output_path_is_rejected() {
    let home = tempfile::tempdir().expect("a directory");
    let dir = home.path().join("folder");
    std::fs::create_dir(&dir).expect("a directory");
    let path = dir.to_str().expect("UTF-8");
    let run = ["run", "--server", "nats://127.0.0.1:1", "--state", path];
    check(&run, "", 1, &[], &[&format!("cannot use the state file {path}: it is a directory"), "hint: "]);
    let outfile = ["check", "--from", "-", "--outfile", path];
    check(&outfile, "", 3, &[], &[&format!("cannot write {path}: it is a directory"), "hint: "]);
    let device = ["check", "--from", "-", "--outfile", "/dev/null"];
    check(&device, "", 3, &[], &["cannot write /dev/null: it is not a regular file"]);
    let left: Vec<_> = std::fs::read_dir(home.path()).expect("a directory").collect();
    assert_eq!(left.len(), 1, "{left:?}");
}

#[test]
fn replay_reads_or_infers_poll_interval() {
    // One epoch every 10 s. If replay assumed the default interval of 2 s, every pause would look like an
    // interruption and restart the measurement of how long s3 has been silent.
    let silent = |second: u64| epoch(second, &healthy()[..2]);
    let slow: String =
        (0..6).map(|n| if n < 2 { epoch(n * 10, &healthy()) } else { silent(n * 10) }).collect();
    check(
        &["replay", "-", "--format", "text"],
        &slow,
        0,
        &["s3 is unreachable from metawatch, but still in contact with the meta leader"],
        &[],
    );
    let output = check(
        &["replay", "-", "--interval", "1s"],
        &slow,
        0,
        &[],
        &["6 polls, 0 unreadable lines, 0 events"],
    );
    assert_eq!(output.out, "");
    let reported = slow.replacen("{", "{\"interval_ms\":1000,", 1);
    check(&["replay", "-"], &reported, 0, &[], &["6 polls, 0 unreadable lines, 0 events"]);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn closed_stdout_exits_quietly() {
    let home = tempfile::tempdir().expect("a directory");
    let path = home.path().join("long.ndjson");
    let long: String = (0..3_000)
        .map(|second| epoch(second % 3_600, &if second % 6 < 3 { one_offline("s3") } else { healthy() }))
        .collect();
    std::fs::write(&path, long).expect("a file");
    let path = path.to_str().expect("UTF-8");
    for arguments in
        [vec!["replay", path], vec!["view", "--from", path], vec!["man"], vec!["completions", "bash"]]
    {
        let mut child = metawatch(&arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("metawatch starts");
        let mut line = String::new();
        let mut stdout = BufReader::with_capacity(64, child.stdout.take().expect("a pipe"));
        if arguments[0] == "replay" {
            stdout.read_line(&mut line).expect("a line");
        }
        drop(stdout);
        let mut reported = String::new();
        child.stderr.take().expect("a pipe").read_to_string(&mut reported).expect("stderr");
        assert_eq!(
            (child.wait().expect("it ends").code(), reported.as_str()),
            (Some(0), ""),
            "{arguments:?}"
        );
    }
}

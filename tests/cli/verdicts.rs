//! The verdicts of `check`, and their exit codes.

use serde_json::json;

use super::{check, epoch, healthy, lines, metawatch, one_offline, peer_reply, row, server, timeline};

const FROM: [&str; 3] = ["check", "--from", "-"];

#[test]
fn each_verdict_has_expected_exit_code_and_summary() {
    let lost = row("s3", json!({"current": false, "active": 60_000_000_000_u64}));
    let out_of_contact = [
        peer_reply("s1", Some("s1"), 3, &[row("s2", json!({})), lost]),
        peer_reply("s2", Some("s1"), 3, &[]),
    ];
    let just_silent = &healthy()[..2];
    let leaderless =
        [peer_reply("s1", None, 3, &[]), peer_reply("s2", None, 3, &[]), peer_reply("s3", None, 3, &[])];
    let standalone = [json!({"server": server("s1"), "data": {"config": {}}})];
    let off = [json!({"server": server("s1"), "data": {"disabled": true}})];
    let refused = [json!({"server": server("s1"), "error": {"code": 400, "description": "bad payload"}})];
    let incomplete =
        [peer_reply("s1", Some("s1"), 3, &[row("s2", json!({}))]), peer_reply("s2", Some("s1"), 3, &[])];
    let cases = [
        (0, lines(&healthy()), "OK metawatch 3 of 3 peers online, can tolerate 1 failure"),
        (0, timeline(), "OK metawatch 3 of 3 peers online"),
        (
            1,
            lines(&out_of_contact),
            "WARNING metawatch s3 may be offline (the leader has lost contact with it)",
        ),
        (2, lines(&one_offline("s3")), "CRITICAL metawatch s3 is offline"),
        (3, lines(just_silent), "UNKNOWN metawatch s3 did not respond"),
        (3, lines(&leaderless), "UNKNOWN metawatch no leader, 3 of 3 peers responding, quorum 2"),
        (3, lines(&standalone), "UNKNOWN metawatch no meta group found: JetStream is standalone on s1"),
        (3, lines(&off), "UNKNOWN metawatch no meta group found: JetStream is disabled on s1"),
        (3, lines(&refused), "UNKNOWN metawatch no reply could be read (s1: "),
        (3, lines(&incomplete), "the peer list from leader s1 is incomplete"),
        (3, epoch(0, &[]), "UNKNOWN metawatch no server responded"),
    ];
    for (code, input, words) in cases {
        check(&FROM, &input, code, &[words], &[]);
    }
}

#[test]
fn inconsistent_reply_is_not_critical() {
    let with = |change: &dyn Fn(&mut serde_json::Value)| {
        let mut replies = healthy();
        change(&mut replies[0]["data"]["meta_cluster"]);
        // Two epochs 3 s apart, which is enough for conditions that need a minimum duration.
        format!("{}{}", epoch(0, &replies), epoch(3, &replies))
    };
    let everybody = "3 of 3 peers online";
    let cases = [
        (0, with(&|meta| meta["quorum_needed"] = json!(99)), ["OK metawatch", everybody, "failures_left=1"]),
        (0, with(&|meta| meta["quorum_needed"] = json!(-2)), ["OK metawatch", everybody, "failures_left=1"]),
        (
            3,
            with(&|meta| *meta = json!("away")),
            [
                "UNKNOWN metawatch a reply cannot be read (s1: ",
                "the leader s1 sent an unreadable response, 2 of 3 peers responding",
                "servers=3;;;0;3",
            ],
        ),
        (
            3,
            with(&|meta| meta["peer"] = json!("AAAAAAAA")),
            [
                "UNKNOWN metawatch inconsistent: s1 claims to be leader with peer ID AAAAAAAA, but its \
                 own ID is k2My6qdB",
                "no leader, 3 of 3 peers responding",
                "unknown: no leader (meta group default)",
            ],
        ),
        (
            3,
            with(&|meta| meta["cluster_size"] = json!(-3)),
            [
                "the leader's peer list is incomplete, 3 of 3 peers responding",
                "\nunknown: inconsistent: the leader s1 lists 2 peers",
                "online=U",
            ],
        ),
    ];
    for (code, input, words) in cases {
        check(&FROM, &input, code, &words, &[]);
    }
    let impossible = with(&|meta| meta["quorum_needed"] = json!(99));
    let words = ["quorum 2", "inconsistent: the leader s1 reports an impossible quorum: 99 of 3 peers"];
    check(&["view", "--from", "-"], &impossible, 0, &words, &[]);
    // An invalid field is ignored, and the rest of the reply is still used.
    let negative = with(&|meta| meta["replicas"][1]["lag"] = json!(-3));
    check(&FROM, &negative, 0, &["OK metawatch", everybody], &[]);
    let words = ["inconsistent: s1: data.meta_cluster.replicas[1].lag is out of range"];
    check(&["view", "--from", "-"], &negative, 0, &words, &[]);
}

#[test]
fn view_shows_invalid_replies() {
    let view = |replies: &[serde_json::Value], words: &[&str]| {
        check(&["view", "--from", "-"], &lines(replies), 0, words, &[]);
    };
    let mut damaged = healthy();
    damaged[0]["data"]["meta_cluster"]["replicas"][1] = json!(7);
    let lost = "inconsistent: the leader s1 lists 1 peer that cannot be read";
    view(
        &damaged,
        &[", leader s1", "the leader's peer list is incomplete", lost, "replicas[1] is not an object"],
    );
    let mut forged = healthy();
    forged.push(forged[2].clone());
    view(&forged, &["replies: 1 duplicate\n"]);
    forged[3]["data"]["meta_cluster"]["leader"] = json!("s2");
    let two = "inconsistent: s3 (Ns3) sent two different responses to one request";
    view(&forged, &["replies: 1 duplicate, 1 conflicting\n", two]);
}

#[test]
fn offline_peer_stays_critical_after_leader_is_lost() {
    let mut input = timeline().lines().take(9).map(|line| format!("{line}\n")).collect::<String>();
    input.push_str(&epoch(9, &[peer_reply("s1", None, 3, &[]), peer_reply("s2", None, 3, &[])]));
    let words = ["CRITICAL metawatch last known state of s3: offline", "no leader"];
    check(&FROM, &input, 2, &words, &[]);
    // If no server responds at all, the status is UNKNOWN, even though s3 was last known to be offline.
    input.push_str(&epoch(10, &[]));
    check(&FROM, &input, 3, &["UNKNOWN metawatch no server responded"], &[]);
}

#[test]
fn silent_peer_is_only_warning_with_basis_reported() {
    // s3 is silent and out of contact with the leader for 20 s, but is never flagged offline.
    let input: String = (0..25)
        .map(|second: u64| {
            let active = json!({"current": second < 14, "active": second.saturating_sub(5) * 1_000_000_000 + 500_000_000});
            let gone = peer_reply("s1", Some("s1"), 3, &[row("s2", json!({})), row("s3", active)]);
            let replies = vec![gone, peer_reply("s2", Some("s1"), 3, &[])];
            epoch(second, &if second < 5 { healthy() } else { replies })
        })
        .collect();
    check(&FROM, &input, 2, &["CRITICAL metawatch s3 is offline (crashed or unreachable)"], &[]);
    let reported = ["check", "--from", "-", "--basis", "reported"];
    check(&reported, &input, 1, &["WARNING metawatch s3 may be offline"], &[]);
    let patient = ["check", "--from", "-", "--lost-contact", "1m", "--lost-contact-silent", "1m"];
    check(&patient, &input, 1, &["WARNING metawatch s3 may be offline"], &[]);
}

#[test]
fn failed_check_is_unknown_in_all_formats() {
    let refused = ["-s", "nats://127.0.0.1:1", "--timeout", "1s"];
    let cases = [
        ("nagios", "UNKNOWN metawatch "),
        ("json", "{\"status\":\"UNKNOWN\",\"code\":3,"),
        ("prometheus", "metawatch_status 3\n"),
        ("text", "UNKNOWN  "),
    ];
    for (format, words) in cases {
        let mut arguments = vec!["check", "--format", format];
        arguments.extend(refused);
        check(&arguments, "", 3, &[words], &["error: ", "hint: "]);
    }
    check(
        &["check", "--from", "/nonexistent"],
        "",
        3,
        &["UNKNOWN metawatch cannot read"],
        &["error: ", "hint: "],
    );
    check(
        &["check", "--from", "-"],
        "",
        3,
        &["UNKNOWN"],
        &["error: stdin contains no readable poll", "hint: pass a recording"],
    );
}

#[test]
fn doctor_reports_connection_failure() {
    for (format, words) in [
        ("text", ["failed   connection  ", "\n         next        "]),
        ("json", ["{\"v\":1,\"code\":1,", "\"topic\":\"connection\",\"outcome\":\"failed\""]),
    ] {
        let arguments = ["doctor", "--format", format, "-s", "nats://127.0.0.1:1", "--timeout", "1s"];
        check(&arguments, "", 1, &words, &[]);
    }
}

#[test]
fn failed_check_replaces_outfile() {
    let home = tempfile::tempdir().expect("a directory");
    let path = home.path().join("metawatch.prom");
    let arguments =
        ["check", "--from", "-", "--format", "prometheus", "--outfile", path.to_str().expect("UTF-8")];
    check(&arguments, &lines(&healthy()), 0, &[], &[]);
    let healthy = std::fs::read_to_string(&path).expect("the file");
    assert!(healthy.contains("metawatch_status 0\n"), "{healthy}");
    check(&arguments, "nonsense", 3, &[], &["line 1", "error: "]);
    let failed = std::fs::read_to_string(&path).expect("the file");
    assert!(failed.contains("metawatch_status 3\n"), "{failed}");
    assert_eq!(std::fs::read_dir(home.path()).expect("a directory").count(), 1, "a temporary file is left");
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let mode = std::fs::metadata(&path).expect("the file").permissions().mode();
        assert_eq!(mode & 0o444, 0o444, "others may read it");
    }
    let nowhere = ["check", "--from", "-", "--outfile", "/nonexistent/metawatch.prom"];
    check(&nowhere, "", 3, &[], &["error: cannot write", "hint: "]);
}

#[test]
fn env_variables_set_flags_unless_empty() {
    let mut command = metawatch(&["check", "--from", "-"]);
    command.env("METAWATCH_CHECK_FORMAT", "json").env("METAWATCH_LOST_CONTACT", "");
    let output = super::finish(command, &lines(&healthy()));
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.out.starts_with("{\"status\":\"OK\""), "{output:?}");
}

#[test]
fn flag_overrides_conflicting_variable() {
    let with = |words: &[&'static str]| [&FROM[..], words].concat();
    let view = vec!["view", "--from", "-"];
    let watch = vec!["view", "--watch", "--server", ","];
    let listen = vec!["listen", "--count", "2", "--server", ","];
    let cases: [(&str, Vec<&str>, i32, &str); 11] = [
        ("METAWATCH_VERBOSE=1", with(&["--quiet"]), 0, ""),
        ("METAWATCH_VERBOSE=0", with(&["--quiet"]), 0, ""),
        ("METAWATCH_QUIET=1", with(&["-v"]), 0, ""),
        ("METAWATCH_VERBOSE=false METAWATCH_QUIET=1", with(&[]), 0, ""),
        ("METAWATCH_WATCH=1 METAWATCH_ONCE=1", view.clone(), 0, ""),
        ("METAWATCH_FROM=x METAWATCH_ONCE=1", watch, 1, "--server contains no server"),
        ("METAWATCH_ONCE=1", listen, 1, "--server contains no server"),
        // `METAWATCH_ONCE` and `METAWATCH_COUNT` conflict only for `listen`, the one command that has both
        // flags.
        ("METAWATCH_ONCE=1 METAWATCH_COUNT=2", view, 0, ""),
        ("METAWATCH_ONCE=1 METAWATCH_COUNT=2", vec!["listen"], 1, "METAWATCH_ONCE and METAWATCH_COUNT"),
        ("METAWATCH_VERBOSE=1 METAWATCH_QUIET=1", with(&[]), 3, "METAWATCH_VERBOSE and METAWATCH_QUIET"),
        ("METAWATCH_VERBOSE=0", with(&["-v", "-q"]), 3, "cannot be used with"),
    ];
    for (variables, arguments, code, words) in cases {
        let mut command = metawatch(&arguments);
        command.envs(variables.split(' ').filter_map(|variable| variable.split_once('=')));
        let output = super::finish(command, &lines(&healthy()));
        assert_eq!(output.code, Some(code), "{variables} {arguments:?}: {output:?}");
        assert!(output.err.contains(words), "{variables} {arguments:?}: {output:?}");
    }
}

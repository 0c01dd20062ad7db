//! The output formats of `check`, `view` and `replay`.

use serde_json::{Value, json};

use super::{check, healthy, lines, one_offline, peer_reply, row, server};

fn json_of(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn nagios_output_has_status_line_and_perfdata() {
    let output = check(&["check", "--from", "-"], &lines(&one_offline("s3")), 2, &[], &[]);
    let first = output.out.lines().next().expect("a line");
    let (words, data) = first.split_once(" | ").expect("performance data");
    assert!(
        words.ends_with("2 of 3 peers online, one more failure would take down the JetStream API"),
        "{words}"
    );
    assert_eq!(
        data,
        "peers=3 online=2;;;0;3 quorum=2 failures_left=0 offline=1 suspected=0 silent=1 not_current=0 lag=0 servers=2;;;0;3 \
         elapsed=0.000s"
    );
    assert_eq!(output.out.matches('|').count(), 1, "{output:?}");
    assert!(output.out.contains("\n  because "), "{output:?}");
    assert!(output.out.contains("nats server list\n"), "{output:?}");
}

#[test]
fn nagios_perfdata_prefixed_by_group() {
    let mut replies = healthy();
    for mut reply in healthy() {
        reply["server"]["domain"] = json!("hub x");
        reply["server"]["id"] = json!(format!("H{}", reply["server"]["name"]));
        replies.push(reply);
    }
    let output =
        check(&["check", "--from", "-"], &lines(&replies), 0, &["default: 3 of 3", "hub x: 3 of 3"], &[]);
    for label in [" default.peers=3 ", " hub_x.peers=3 "] {
        assert!(output.out.contains(label), "{label:?}: {output:?}");
    }
}

#[test]
fn check_json_has_expected_fields() {
    let arguments = ["check", "--from", "-", "--format", "json"];
    let output = check(&arguments, &lines(&one_offline("s3")), 2, &[], &[]);
    let reported = json_of(&output.out);
    let expected = [
        ("/status", json!("CRITICAL")),
        ("/code", json!(2)),
        ("/epochs", json!(1)),
        ("/findings/0/check", json!("META_001")),
        ("/findings/0/peer", json!({"id": "3ahZoO2Q", "name": "s3"})),
        ("/findings/0/verdict", json!("fault")),
        ("/findings/0/basis", json!("reported")),
        ("/groups/0/name", json!("default")),
        ("/groups/0/online", json!(2)),
        ("/groups/0/failures_left", json!(0)),
        ("/groups/0/offline", json!(1)),
        ("/epoch/heard", json!(2)),
        ("/epoch/missing", json!(["s3"])),
    ];
    for (pointer, value) in expected {
        assert_eq!(reported.pointer(pointer), Some(&value), "{pointer}: {reported}");
    }
    assert!(
        reported["findings"][0]["cause"]["because"].is_array()
            && reported["findings"][0]["advice"].is_array()
    );
    assert_eq!(output.out.lines().count(), 1, "one line where nobody watches");
}

#[test]
fn prometheus_series_stable_and_unique() {
    let arguments = ["check", "--from", "-", "--format", "prometheus"];
    let series = |replies: &[Value], code| {
        let output = check(&arguments, &lines(replies), code, &[], &[]);
        let samples: Vec<String> =
            output.out.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
        for sample in &samples {
            let (name, value) = sample.rsplit_once(' ').expect("a value");
            assert!(value == "NaN" || value.parse::<f64>().is_ok(), "{sample}");
            let metric = name.split('{').next().expect("a name");
            assert!(output.out.contains(&format!("# TYPE {metric} gauge\n")), "{sample}");
        }
        let names: Vec<String> = samples
            .iter()
            .filter_map(|sample| sample.rsplit_once(' '))
            .map(|(name, _)| name.to_owned())
            .collect();
        let mut unique = names.clone();
        unique.sort();
        unique.dedup();
        assert_eq!(unique.len(), names.len(), "{names:?}");
        (output.out, names.into_iter().filter(|name| !name.contains("_info")).collect::<Vec<_>>())
    };
    let (ok_text, names) = series(&healthy(), 0);
    let (offline_text, same) = series(&one_offline("s3"), 2);
    assert_eq!(names, same);
    let peer = "metawatch_meta_peer_offline{domain=\"\",group=\"default\",peer=\"3ahZoO2Q\"}";
    assert!(ok_text.contains(&format!("{peer} 0\n")), "{ok_text}");
    assert!(offline_text.contains(&format!("{peer} 1\n")), "{offline_text}");
}

#[test]
fn control_characters_in_names_are_escaped() {
    let hostile = "s3\u{1b}[31m\u{9b}31m\u{202e}|x\r\n\"=";
    let mut replies = one_offline(hostile);
    replies.push(json!({"server": server("lone\u{1b}]0;x\u{7}"), "data": {"config": {}}}));
    let input = lines(&replies);
    for format in ["nagios", "json", "prometheus", "text"] {
        let output = check(&["check", "--from", "-", "--format", format], &input, 2, &[], &[]);
        assert!(!output.out.contains('\u{202e}'), "{format}: {output:?}");
    }
    for format in ["table", "json"] {
        let output = check(&["view", "--from", "-", "--format", format], &input, 0, &[], &[]);
        assert!(!output.out.contains('\u{202e}'), "{format}: {output:?}");
        if format == "json" {
            assert_eq!(json_of(&output.out)["groups"][0]["peers"][0]["name"], json!(hostile));
        }
    }
    let recording = super::epoch(0, &replies);
    for format in ["text", "json"] {
        let output = check(&["replay", "-", "--format", format], &recording, 0, &["META_001"], &[]);
        assert_eq!(output.out.lines().count(), 1, "{format}: {output:?}");
        assert!(!output.out.contains('\u{202e}'), "{format}: {output:?}");
    }
}

#[test]
fn view_table_lists_peers_and_other_servers() {
    let disagreeing = row("s3", json!({"offline": true}));
    let mut replies = healthy();
    replies[1] = peer_reply("s2", Some("s1"), 3, &[row("s1", json!({})), disagreeing]);
    replies.push(json!({"server": server("lone"), "data": {"config": {}}}));
    replies.push(json!({"server": server("odd"), "error": {"code": 400, "description": "bad payload"}}));
    let words = [
        "meta group default, cluster c1, leader s1",
        "3 of 3 online, quorum 2, can tolerate 1 failure",
        "s1    k2My6qdB  c1       leader   –          –    online",
        "s3    3ahZoO2Q  c1       current  500ms      0    online\n    s1 lists it as online; s2 lists it as offline",
        "servers that are not in a meta group",
        "lone",
        "standalone",
        "unreadable: odd: ",
    ];
    check(&["view", "--from", "-"], &lines(&replies), 0, &words, &[]);
}

#[test]
fn view_json_has_expected_fields() {
    let output = check(&["view", "--from", "-", "--format", "json"], &lines(&one_offline("s3")), 0, &[], &[]);
    let view = json_of(&output.out);
    let peers = view["groups"][0]["peers"].as_array().expect("peers");
    let s3 = peers.iter().find(|peer| peer["id"] == "3ahZoO2Q").expect("s3");
    for (key, value) in [
        ("name", json!("s3")),
        ("listed", json!(true)),
        ("answered", json!(false)),
        ("offline", json!(true)),
        ("active_ns", json!(600_000_000_000_u64)),
        ("verdict", json!("fault")),
        ("opinions", json!({"s1": "offline"})),
    ] {
        assert_eq!(s3[key], value, "{key}: {s3}");
    }
    assert_eq!((&view["v"], &view["groups"][0]["leader"]), (&json!(1), &json!("s1")));
}

#[test]
fn no_color_in_pipe_unless_forced() {
    let input = lines(&one_offline("s3"));
    check(&["check", "--from", "-", "--format", "text"], &input, 2, &["CRITICAL  s3 is offline"], &[]);
    let output = super::run(&["check", "--from", "-", "--format", "text", "--color", "always"], &input);
    assert!(output.out.starts_with("\u{1b}[1;31mCRITICAL\u{1b}[0m"), "{output:?}");
}

#[test]
fn pasted_report_has_no_response_counts() {
    let paste = std::fs::read_to_string(crate::support::path("files/pasted/healthy.txt")).unwrap();
    for (command, format) in [("check", "text"), ("view", "table")] {
        let args = [command, "--format", format, "--from", "-"];
        check(&args, &lines(&healthy()), 0, &["3 of 3 servers responded"], &[]);
        let output = check(&args, &paste, 0, &["3 of 3 peers online"], &[]);
        for count in ["servers responded", "1 of 3", "no reply"] {
            assert!(!output.out.contains(count), "{output:?}");
        }
    }
}

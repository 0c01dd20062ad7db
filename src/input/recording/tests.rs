use super::*;

/// Parses `text`, and returns a short description of each item.
fn read(text: &[u8]) -> Vec<String> {
    let named = |item| match item {
        Ok(Item::Epoch(epoch)) => format!("epoch of {}", epoch.replies.len()),
        Ok(Item::Jsz(_)) => "jsz".to_owned(),
        Ok(Item::Statsz(_)) => "statsz".to_owned(),
        Err(BadLine { line, .. }) => format!("bad line {line}"),
    };
    items(text, 1).map(named).collect()
}

#[test]
fn parser_tells_polls_from_replies_and_bad_lines() {
    let text = b"{\"replies\":[]}\n\n{\"server\":{}}{\"server\":{},\"statsz\":{}}\nnonsense {\n[1]\n{\"a\":1}\n{\"v\":1,\"replies\":[{\"server\":1}]}";
    let expected = ["epoch of 0", "jsz", "statsz", "bad line 4", "bad line 5", "bad line 6", "epoch of 1"];
    assert_eq!(read(text), expected);
}

#[test]
fn reads_json_arrays_and_cli_logs() {
    let text = br#"[{"replies":[]},
{"server":{}}, {"server":{},"statsz":{}}]
15:04:05 Sending request on "$SYS.REQ.SERVER.PING.JSZ"
15:04:05 >>> $SYS.REQ.SERVER.PING.JSZ: {"accounts":false}
15:04:05 <<< (13B) {"server":{}}
15:04:05 <<< (13B) {"server":{
nats-1  | {"server":{}}
1,"lag":0}]}}},{"server":{}}]}
{"server_id":"N1","meta_cluster":{}}
"#;
    let expected = ["epoch of 0", "jsz", "statsz", "jsz", "bad line 6", "jsz", "bad line 8", "bad line 9"];
    assert_eq!(read(text), expected);
}

#[test]
fn parse_errors_include_position() {
    for (text, wanted) in [
        (&b"\n{\n\"replies\": 7\n}"[..], "line 2: invalid type: integer `7`, expected a sequence, in line 3"),
        (b"{\"replies\"", "line 1: EOF while parsing an object"),
        (
            br#"{"replies":[],"ended":"a\r"}"#,
            "line 1: unknown variant `a\\u{d}`, expected one of `all_heard`, `quiet`, `deadline`, `full`, \
             `no_responders`, `denied`, `disconnected`, at column 27",
        ),
        (b"{server:{}}", "line 1: key must be a string, at column 2"),
        (b"{\"server\":{\"name\":\"\xe4\"}}", "line 1: invalid UTF-8 (save the file as UTF-8)"),
    ] {
        let bad = items(text, 1).next().expect("a value").expect_err(wanted);
        assert_eq!(bad.to_string(), wanted);
    }
}

#[test]
fn playback_time_advances_if_wall_clock_jumps_back() {
    let mut clock = RecordingClock::default();
    let start = Stamp::new(0, 0);
    let second = Duration::from_secs(1);
    let first = clock.opening("2026-11-22T20:00:10Z", second, start);
    let jumped = clock.opening("2026-11-22T19:00:00Z", second, start);
    let next = clock.opening("2026-11-22T19:00:05Z", second, start);
    assert!(jumped > first && jumped.since(first) < second * 2);
    assert_eq!(next.since(jumped), second * 5);
    assert_eq!(jumped.to_string(), "2026-11-22T19:00:00.000Z");
}

#[test]
fn rejects_out_of_range_fields() {
    for (field, value) in [
        ("elapsed_ms", "18446744073709551615"),
        ("elapsed_ms", "-1"),
        ("interval_ms", "86400001"),
        ("epoch", "18446744073709551615"),
        ("opened", "\"292277-01-01T00:00:00Z\""),
        ("opened", "\"soon\\u001b[2J\""),
    ] {
        let text = format!(r#"{{"v":1,"{field}":{value},"replies":[]}}"#);
        let bad = items(text.as_bytes(), 7).next().expect("a value").expect_err(&text);
        assert_eq!(bad.line, 7);
        assert!(!bad.detail.contains('\u{1b}'), "{bad}");
    }
    let usual = br#"{"v":1,"epoch":9,"opened":"2026-11-22T20:43:42.3+01:00","elapsed_ms":5000,"interval_ms":3600000,"replies":[]}"#;
    assert!(items(usual, 1).all(|item| item.is_ok()));
}

proptest::proptest! {
    #[test]
    fn clock_is_monotonic_for_any_input(opened: [i64; 8], elapsed: [u64; 8]) {
        let mut clock = RecordingClock::default();
        let mut before: Option<Stamp> = None;
        for (wall, millis) in opened.into_iter().zip(elapsed) {
            let opened = Stamp::new(0, wall).to_string();
            let now = clock.opening(&opened, Duration::from_millis(millis), Stamp::new(0, 0));
            proptest::prop_assert!(before.is_none_or(|before| now.has_reached(before)));
            before = Some(now);
        }
    }
}

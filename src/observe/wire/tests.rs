use serde_json::Value;

use super::fields::FLAWS_MAX;
use super::*;

fn reply(meta: &str) -> String {
    format!(
        r#"{{"server":{{"name":"s1","id":"NA","cluster":"c1","ver":"2.14.6","seq":7}},"data":{{"meta_cluster":{meta}}}}}"#
    )
}

#[track_caller]
fn rejected(payload: &str, reason: RejectReason, detail: &str) -> Reject {
    let reject = decode_jsz(payload.as_bytes()).expect_err("should be rejected");
    assert_eq!(reject.reason, reason, "{reject:?}");
    assert!(reject.detail.contains(detail), "{:?} lacks {detail:?}", reject.detail);
    reject
}

#[test]
fn decodes_leader_reply() {
    let text = reply(
        r#"{"name":"c1","leader":"s1","peer":"k2My6qdB","cluster_size":3,"replicas":[
            {"name":"s2","current":true,"active":5,"peer":"noC8kOtg","lag":2},
            {"name":"Server name unknown at this time (peerID: 3ahZoO2Q)","current":false,"offline":true,"active":0,"peer":"3ahZoO2Q"}]}"#,
    );
    let decoded = decode_jsz(text.as_bytes()).unwrap();
    let JetStream::Member(meta) = decoded.jetstream else { panic!("{decoded:?}") };
    assert_eq!(meta.leader_id, Some(decoded.server.peer));
    assert_eq!(meta.rows[0].name, Some(Name::new("s2")));
    assert_eq!((meta.rows[1].name.clone(), meta.rows[1].peer), (None, PeerId::of_server("s3")));
    assert_eq!((meta.size, meta.quorum_needed), (3, None));
}

#[test]
fn leader_id_hashed_from_empty_name_means_no_leader() {
    let text = reply(r#"{"name":"c1","peer":"fqA4S4SK","cluster_size":3,"snapshot":null}"#);
    let decoded = decode_jsz(text.as_bytes()).unwrap();
    let JetStream::Member(meta) = decoded.jetstream else { panic!("{decoded:?}") };
    assert_eq!((meta.leader, meta.leader_id), (None, None));
}

/// Asserts the decoded load and the number of flaws. `data` and `meta` are JSON fields to insert into the
/// reply, and `max_storage` is a JSON value.
#[track_caller]
fn check_usage(data: &str, max_storage: &str, meta: &str, expected: [Option<u64>; 7], flaws: usize) {
    let text = format!(
        r#"{{"server":{{"name":"s1"}},"data":{{{data}"config":{{"max_storage":{max_storage}}},
            "meta_cluster":{{{meta}"name":"c1","peer":"fqA4S4SK","cluster_size":3}}}}}}"#
    );
    let decoded = decode_jsz(text.as_bytes()).unwrap();
    let JetStream::Member(Meta { usage, .. }) = decoded.jetstream else { panic!("{decoded:?}") };
    let Usage { streams, consumers, storage, reserved_storage, max_storage, pending, snapshot_ns, .. } =
        usage;
    let reported = [streams, consumers, storage, reserved_storage, max_storage, pending, snapshot_ns];
    assert_eq!((reported.map(Reading::get), decoded.flaws.len()), (expected, flaws), "{:?}", decoded.flaws);
}

#[test]
fn decodes_usage_and_drops_invalid_values() {
    check_usage(
        r#""streams":3,"consumers":4,"storage":5,"reserved_storage":6,"#,
        "7",
        r#""pending":8,"snapshot":{"last_duration":9,"pending_size":1},"#,
        [3, 4, 5, 6, 7, 8, 9].map(Some),
        0,
    );
    // Old servers send fewer numbers, and a limit of -1 means no limit.
    check_usage("", "-1", r#""snapshot":{"pending_entries":0},"#, [None; 7], 0);
    check_usage(
        r#""storage":0,"#,
        "0",
        r#""snapshot":null,"#,
        [None, None, Some(0), None, Some(0), None, None],
        0,
    );
    // Counters that have underflowed, and impossible durations.
    let huge = r#""streams":-1,"storage":18446744073709551615,"reserved_storage":1152921504606846977,"#;
    check_usage(
        huge,
        "18446744073709551615",
        r#""snapshot":{"last_duration":86400000000001},"#,
        [None; 7],
        4,
    );
    // A value of the wrong type doesn't affect the other fields.
    let odd = r#""streams":"3","consumers":4,"storage":1e3,"#;
    check_usage(odd, "null", r#""pending":[],"#, [None, Some(4), Some(1_000), None, None, None, None], 2);
}

#[test]
fn decodes_disabled_and_standalone_jetstream() {
    let disabled = r#"{"server":{"name":"s1","jetstream":true},"data":{"disabled":true}}"#;
    let standalone = r#"{"server":{"name":"s1"},"data":{"config":{"domain":"leaf"}}}"#;
    assert_eq!(decode_jsz(disabled.as_bytes()).unwrap().jetstream, JetStream::Disabled);
    let decoded = decode_jsz(standalone.as_bytes()).unwrap();
    assert_eq!((decoded.jetstream, decoded.server.domain), (JetStream::Standalone, Name::new("leaf")));
}

#[test]
fn bad_replies_are_rejected_with_a_reason() {
    use RejectReason::{Malformed, ServerError, TooLarge};
    rejected("", Malformed, "EOF");
    rejected("{}", Malformed, "missing field `server`");
    rejected(r#"{"server":{"name":""},"data":{}}"#, Malformed, "no name");
    rejected(r#"{"server":{"name":"s1"}}"#, Malformed, "neither data nor an error");
    rejected(&"[".repeat(100_000), Malformed, "");
    rejected(&" ".repeat(REPLY_BYTES_MAX + 1), TooLarge, "bytes");
    let error = r#"{"server":{"name":"s1"},"error":{"code":400,"description":"bad\u001b[2J"}}"#;
    let reject = rejected(error, ServerError, "error 400: bad\\u{1b}");
    assert_eq!(reject.server.unwrap().name, Name::new("s1"));
    // The sender of a reply that is too large is read from its beginning.
    let large = format!(r#"{{"server":{{"name":"s1"}},"data":"{}"}}"#, "é".repeat(REPLY_BYTES_MAX / 2));
    let reject = rejected(&large, TooLarge, "bytes");
    assert_eq!(reject.server.unwrap().name, Name::new("s1"));
}

#[test]
fn malformed_reply_still_identifies_sender() {
    let complete = reply(r#"{"leader":"s1","cluster_size":1}"#);
    let cut = &complete[..complete.len() - 3];
    let data = |data: &str| format!(r#"{{"server":{{"name":"s1"}},"data":{data}}}"#);
    for (payload, detail) in [
        (cut.to_owned(), "EOF"),
        (format!("{complete}}}"), "trailing characters"),
        (format!("{complete}{complete}"), "trailing characters"),
        (complete.replace("leader", "lea\u{7}der"), "control character"),
        (complete.replace("cluster_size\":1", "cluster_size\":1e"), "number"),
        (data("[]"), "`data` is not an object"),
        (data("[false,{},null]"), "`data` is not an object"),
        (data("\"off\""), "`data` is not an object"),
        (data("null"), "neither data nor an error"),
        (data("{}"), "not a JetStream report"),
        (data(r#"{"config":[]}"#), "not a JetStream report"),
        (data(r#"{"config":{},"disabled":"yes"}"#), "`disabled` is not a boolean"),
        (data(r#"{"config":{},"disabled":null}"#), "`disabled` is not a boolean"),
        (data(r#"{"config":{},"meta_cluster":[]}"#), "`meta_cluster` is not an object"),
        (data(r#"{"config":{},"meta_cluster":"c1"}"#), "`meta_cluster` is not an object"),
        (data(&"[".repeat(100_000)), ""),
    ] {
        let reject = rejected(&payload, RejectReason::Malformed, detail);
        assert_eq!(reject.server.expect("a sender").name, Name::new("s1"), "{payload:.200}");
    }
    let disabled = data(r#"{"disabled":true,"meta_cluster":[],"config":7}"#);
    assert_eq!(decode_jsz(disabled.as_bytes()).unwrap().jetstream, JetStream::Disabled);
}

/// Decodes a reply with this `meta_cluster` JSON. Returns a one-line summary and the reply's flaws.
fn read(meta: &str) -> (String, Vec<String>) {
    let text = reply(meta);
    let decoded = decode_jsz(text.as_bytes()).unwrap_or_else(|reject| panic!("{meta}: {reject:?}"));
    let JetStream::Member(meta) = decoded.jetstream else { panic!("{text}") };
    let leader =
        meta.leader_id.map_or("nobody".into(), |id| format!("{}/{id}", meta.leader.unwrap_or_default()));
    let mut line = format!("{leader} {}", meta.size);
    for row in &meta.rows {
        let name = row.name.clone().unwrap_or_else(|| "?".into());
        line += &format!(" · {name}/{} {} {}", row.peer, row.active_ns, row.lag);
        for (set, word) in
            [(row.offline, " offline"), (row.offline_unreadable, " unreadable"), (row.current, " current")]
        {
            line += if set { word } else { "" };
        }
    }
    if meta.unreadable_rows > 0 {
        line += &format!(" · {} lost", meta.unreadable_rows);
    }
    (line, decoded.flaws)
}

const S2: &str = r#"{"name":"s2","peer":"noC8kOtg","current":true,"active":5,"lag":2}"#;
/// A peer list entry that a server sends if its Raft peer file is damaged (measured on 2.10.25).
const DAMAGED: &str =
    r#"{"name":"Server name unknown at this time (peerID: \"kCGheKT)","offline":true,"peer":"\"kCGheKT"}"#;

/// The reply of s1 as the leader of three peers.
fn led(rest: &str) -> String {
    format!(r#"{{"leader":"s1","peer":"k2My6qdB","cluster_size":3,{rest}}}"#)
}

/// The reply of the leader s1, listing s2 and the given row.
fn rows(row: &str) -> String {
    led(&format!(r#""replicas":[{S2},{row}]"#))
}

fn group(line: &str) -> String {
    format!("s1/k2My6qdB 3{line}")
}

fn after_s2(line: &str) -> String {
    group(&format!(" · s2/noC8kOtg 5 2 current{line}"))
}

#[track_caller]
fn check_read(cases: &[(String, String, &[&str])]) {
    for (meta, line, flaws) in cases {
        let (read, reported) = read(meta);
        assert_eq!(read, *line, "{meta}");
        assert_eq!(reported.len(), flaws.len(), "{meta}: {reported:?}");
        for flaw in *flaws {
            assert!(
                reported.iter().any(|reported| reported.contains(flaw)),
                "{meta}: {reported:?} lacks {flaw:?}"
            );
        }
    }
}

#[test]
fn invalid_replica_row_keeps_other_rows() {
    check_read(&[
        (rows(DAMAGED), after_s2(" · ?/\"kCGheKT 0 0 offline"), &[]),
        (rows(r#"{"name":"s3"}"#), after_s2(" · s3/3ahZoO2Q 0 0"), &[]),
        // As sent by 2.9.0, which has no field for the ID.
        (
            rows(r#"{"name":"Server name unknown at this time (peerID: 3ahZoO2Q)","offline":true}"#),
            after_s2(" · ?/3ahZoO2Q 0 0 offline"),
            &[],
        ),
        (
            rows(r#"{"name":"s3","peer":7}"#),
            after_s2(" · s3/3ahZoO2Q 0 0"),
            &["replicas[1].peer is not of type text"],
        ),
        (rows("7"), after_s2(" · 1 lost"), &["replicas[1] is not an object"]),
        (rows("null"), after_s2(" · 1 lost"), &["replicas[1] is not an object"]),
        (rows(r#"["s3","3ahZoO2Q"]"#), after_s2(" · 1 lost"), &["replicas[1] is not an object"]),
        (rows("{}"), after_s2(" · 1 lost"), &["the invalid peer id \"\""]),
        (rows(r#"{"peer":"../../etc/passwd"}"#), after_s2(" · ?/../../etc/passwd 0 0"), &[]),
        (rows(r#"{"name":"s3","peer":"../../etc/passwd0"}"#), after_s2(" · 1 lost"), &["etc/passwd0"]),
        (rows(r#"{"name":"s3","peer":"fqA4S4SK"}"#), after_s2(" · 1 lost"), &["fqA4S4SK"]),
        (
            rows(r#"{"name":[],"peer":"3ahZoO2Q"}"#),
            after_s2(" · ?/3ahZoO2Q 0 0"),
            &["[1].name is not of type text"],
        ),
        (
            rows(r#"{"name":"s3","offline":"yes","current":1,"active":"5s","lag":{}}"#),
            after_s2(" · s3/3ahZoO2Q 0 0 unreadable"),
            &[
                "offline is not a boolean",
                "current is not a boolean",
                "active is not of type number",
                "lag is not of type number",
            ],
        ),
        (
            rows(r#"{"name":"s3","offline":null,"current":true}"#),
            after_s2(" · s3/3ahZoO2Q 0 0 unreadable current"),
            &["offline"],
        ),
    ]);
}

#[test]
fn out_of_range_numbers_are_clamped() {
    check_read(&[
        (
            rows(r#"{"name":"s3","active":99999999999999999999,"lag":-1}"#),
            after_s2(" · s3/3ahZoO2Q 9223372036854775807 0"),
            &["active is out of range", "lag is out of range"],
        ),
        (
            rows(r#"{"name":"s3","active":-1e999,"lag":1e999}"#),
            after_s2(" · s3/3ahZoO2Q -9223372036854775808 18446744073709551615"),
            &["active is out of range", "lag is out of range"],
        ),
        (rows(r#"{"name":"s3","active":1500.9,"lag":2.5e1}"#), after_s2(" · s3/3ahZoO2Q 1500 25"), &[]),
    ]);
}

#[test]
fn duplicate_json_field_uses_unhealthy_or_last_value() {
    check_read(&[
        // If a field occurs twice, a boolean takes the value that indicates a fault. Other fields take the
        // last readable value.
        (
            rows(r#"{"name":"s3","offline":true,"offline":false,"current":false,"current":true}"#),
            after_s2(" · s3/3ahZoO2Q 0 0 offline"),
            &["offline occurs more than once", "current occurs more than once"],
        ),
        (
            rows(r#"{"name":"s3","active":1,"active":7,"lag":3,"lag":"x"}"#),
            after_s2(" · s3/3ahZoO2Q 7 3"),
            &["active occurs", "lag occurs", "lag is not of type number"],
        ),
        (rows(r#"{"name":"s3","lag":3,"lag":3}"#), after_s2(" · s3/3ahZoO2Q 0 3"), &[]),
    ]);
}

#[test]
fn invalid_field_keeps_other_fields() {
    check_read(&[
        (
            led(r#""replicas":{"a":1}"#),
            group(" · 1 lost"),
            &["data.meta_cluster.replicas is not of type list"],
        ),
        (led(r#""replicas":"none""#), group(" · 1 lost"), &["replicas is not of type list"]),
        (led(r#""replicas":null"#), group(""), &[]),
        (led(r#""replicas":[]"#), group(""), &[]),
        (
            r#"{"leader":"s1","cluster_size":"three"}"#.into(),
            "s1/k2My6qdB 0".into(),
            &["cluster_size is not of type number"],
        ),
        (
            r#"{"leader":"s1","cluster_size":1e999}"#.into(),
            format!("s1/k2My6qdB {}", i64::MAX),
            &["cluster_size is out"],
        ),
        (
            r#"{"leader":"s1","cluster_size":3.7,"name":{}}"#.into(),
            group(""),
            &["meta_cluster.name is not of type text"],
        ),
        (
            led(r#""rescue":"x","quorum_needed":[]"#),
            group(""),
            &["quorum_needed is not of type number", "rescue is not a boolean"],
        ),
        // The leader: if its name or its ID is missing, the other one is used.
        (r#"{"leader":"s1","peer":7,"cluster_size":3}"#.into(), group(""), &["peer is not of type text"]),
        (r#"{"leader":"s1","peer":"x","cluster_size":3}"#.into(), group(""), &[]),
        (
            r#"{"leader":[],"peer":"k2My6qdB","cluster_size":3}"#.into(),
            group(""),
            &["leader is not of type text"],
        ),
        (
            r#"{"leader":7,"peer":"noC8kOtg","cluster_size":3}"#.into(),
            "/noC8kOtg 3".into(),
            &["leader is not of type text"],
        ),
        (
            r#"{"leader":7,"peer":"fqA4S4SK","cluster_size":3}"#.into(),
            "nobody 3".into(),
            &["leader is not of type text"],
        ),
    ]);
}

#[test]
fn peers_beyond_list_size_limit_count_as_unreadable() {
    let row = r#"{"name":"s2","peer":"noC8kOtg"}"#;
    for (odd, flaws) in [("{}", 0), (r#"{"peer":1}"#, FLAWS_MAX)] {
        let rows = [vec![row; ROWS_MAX - 1], vec![odd; 6]].concat().join(",");
        let text = reply(&format!(r#"{{"leader":"s1","cluster_size":1,"replicas":[{rows}]}}"#));
        let decoded = decode_jsz(text.as_bytes()).unwrap();
        let JetStream::Member(meta) = decoded.jetstream else { panic!("no member") };
        assert_eq!((meta.rows.len(), meta.unreadable_rows), (ROWS_MAX - 1, 6));
        assert!(decoded.flaws.len() > flaws / 2 && decoded.flaws.len() <= FLAWS_MAX, "{:?}", decoded.flaws);
    }
}

#[test]
fn invalid_server_fields_are_skipped() {
    let text = r#"{"server":{"name":"s1","id":5,"cluster":"c\ud800","ver":null,"seq":-3,"seq":1e30,"domain":[]},
        "error":"none","data":{"config":{"domain":"hub"},"x":[[[[]]]],"meta_cluster":{"cluster_size":3}}}"#;
    let decoded = decode_jsz(text.as_bytes()).unwrap();
    let Server { sequence, name, id, cluster, domain, .. } = &decoded.server;
    assert_eq!((*sequence, name.as_str(), id.as_str()), (u64::MAX, "s1", ""));
    assert_eq!((cluster.as_str(), domain.as_str()), ("", "hub"));
    assert_eq!(decoded.flaws.len(), FLAWS_MAX, "{:?}", decoded.flaws);
    let mut bytes = reply(r#"{"name":"~c1","cluster_size":3}"#).into_bytes();
    let at = bytes.iter().position(|byte| *byte == b'~').unwrap();
    bytes[at] = 0xff;
    let decoded = decode_jsz(&bytes).unwrap();
    assert_eq!(decoded.flaws, ["the reply has bytes that are not UTF-8 text"]);
}

#[test]
fn huge_or_deeply_nested_payloads_do_not_crash_decoder() {
    let deep = "[".repeat(1 << 20) + &"]".repeat(1 << 20);
    let meta = format!(r#"{{"leader":"s1","cluster_size":3,"x":{deep},"replicas":[{deep}],"name":{deep}}}"#);
    let meta = &meta[..meta.len().min(REPLY_BYTES_MAX)];
    decode_jsz(reply(meta).as_bytes()).unwrap_err();
    let deep = "[".repeat(1 << 18) + &"]".repeat(1 << 18);
    let meta = format!(r#"{{"leader":"s1","cluster_size":3,"x":{deep},"replicas":[{deep}],"name":{deep}}}"#);
    assert_eq!(read(&meta).0, "s1/k2My6qdB 3 · 1 lost");
    let many = vec![r#""lag":1"#; 300_000].join(",");
    let meta = format!(r#"{{"leader":"s1","cluster_size":3,"replicas":[{{"name":"s2",{many}}}]}}"#);
    assert_eq!(read(&meta).0, "s1/k2My6qdB 3 · s2/noC8kOtg 0 1");
}

#[test]
fn negative_cluster_size_and_active_time_are_kept() {
    let text = reply(r#"{"cluster_size":-1,"replicas":[{"name":"s2","peer":"noC8kOtg","active":-5}]}"#);
    let JetStream::Member(meta) = decode_jsz(text.as_bytes()).unwrap().jetstream else { panic!("no member") };
    assert_eq!((meta.size, meta.rows[0].active_ns), (-1, -5));
}

#[test]
fn decodes_shutdown_and_lameduck_events() {
    let payload = br#"{"name":"s3","id":"NX","cluster":"c1","ver":"2.15.1"}"#;
    let event = decode_event("$SYS.SERVER.NX.SHUTDOWN", payload).unwrap().unwrap();
    assert_eq!((event.kind, event.server.name), (AnnouncementKind::Shutdown, Name::new("s3")));
    assert!(decode_event("$SYS.SERVER.NX.STATSZ", payload).is_none());
    assert!(decode_event("$SYS.SERVER.NX.LAMEDUCK", b"{").unwrap().is_err());
    let odd = br#"{"name":"s3","id":"NX","cluster":7,"seq":"x"}"#;
    let event = decode_event("$SYS.SERVER.NX.LAMEDUCK", odd).unwrap().unwrap();
    assert_eq!((event.server.id, event.server.cluster), (Name::new("NX"), Name::default()));
    let cut = br#"{"name":"s3","id":"NX","clus"#;
    let reject = decode_event("$SYS.SERVER.NX.LAMEDUCK", cut).unwrap().unwrap_err();
    assert_eq!(reject.server.unwrap().name, Name::new("s3"));
}

/// A reply with every field that is decoded, and some that are not.
const COMPLETE: &str = r#"{"server":{"name":"s1","id":"N1","cluster":"c1","domain":"d","ver":"2.15.1","jetstream":true,"seq":41,"time":"2026-11-23T05:03:30.055Z"},
    "data":{"disabled":false,"memory":1,"reserved_memory":2,"accounts":4,"storage":8,"reserved_storage":9,"streams":5,"consumers":6,"messages":7,"api":{"total":9,"rate":1.5},
    "config":{"domain":"d","max_memory":3,"max_storage":100,"store_dir":"C:\\nats"},
    "meta_cluster":{"name":"c1","leader":"s1","peer":"k2My6qdB","cluster_size":3,"quorum_needed":2,"rescue":false,"pending":1,"pending_infos":1,
    "replicas":[{"name":"s2","current":true,"offline":false,"active":706500,"peer":"noC8kOtg","lag":3},{"name":"s3","current":true,"active":-12,"peer":"3ahZoO2Q"}],
    "snapshot":{"pending_size":1,"last_time":"2026-11-23T05:03:30.055Z","last_duration":5}}}}"#;

/// Changes each value of a reply in turn and compares the decoders' results, which would differ if one
/// decoder missed that field.
#[test]
fn strict_and_lenient_decoder_read_same_fields() {
    let error = serde_json::from_str::<u8>("").unwrap_err();
    let mut compared = 0;
    for (at, _) in COMPLETE.match_indices("\":") {
        let (head, value) = COMPLETE.split_at(at + 2);
        let value = match value.as_bytes()[0] {
            b'"' => format!("\"3{}", &value[2..]),
            b't' => value.replacen("true", "false", 1),
            b'f' => value.replacen("false", "true", 1),
            b'0'..=b'9' => format!("1{value}"),
            _ => continue,
        };
        let text = format!("{head}{value}");
        serde_json::from_str::<json::JszReply<'_>>(&text).expect("the strict decoder accepts it");
        assert_eq!(lenient::Text::of(text.as_bytes()).jsz(&error), decode_jsz(text.as_bytes()), "{head}");
        compared += 1;
    }
    assert!(compared > 30, "{compared}");
}

#[test]
fn escapes_and_whitespace_do_not_change_reply() {
    let plain = decode_jsz(COMPLETE.as_bytes()).unwrap();
    for (from, to) in [
        (r#""seq""#, r#""s\u0065q""#),
        (r#""s2""#, r#""s\u0032""#),
        (r#""last_time":"2"#, r#""last_time":"\u0032"#),
        (r#""storage":8"#, r#""storage" : 8"#),
    ] {
        let text = COMPLETE.replace(from, to);
        assert_ne!(text, COMPLETE);
        assert_eq!(decode_jsz(text.as_bytes()).as_ref(), Ok(&plain), "{to}");
    }
}

/// Decodes [`COMPLETE`] with one replacement. Returns the memory figures and the number of accounts, and the
/// reply's flaws.
fn memory_and_accounts(from: &str, to: &str) -> ([Option<u64>; 4], Vec<String>) {
    let reply = decode_jsz(COMPLETE.replace(from, to).as_bytes()).unwrap();
    let Usage { memory, reserved_memory, max_memory, accounts, .. } = reply.jetstream.meta().unwrap().usage;
    ([memory, reserved_memory, max_memory, accounts].map(Reading::get), reply.flaws)
}

#[test]
fn invalid_number_in_jsz_leaves_other_fields_intact() {
    for (value, accounts, flaw) in [
        ("0", Some(0), None),
        ("null", None, None),
        ("-4", None, Some("accounts is -4, which is impossible")),
        (r#""4""#, None, Some("data.accounts is not of type number")),
        (r#"4,"accounts":5"#, Some(5), Some("data.accounts occurs more than once, with different values")),
    ] {
        let decoded = memory_and_accounts(r#""accounts":4"#, &format!(r#""accounts":{value}"#));
        let flaws = flaw.map(String::from).into_iter().collect();
        assert_eq!(decoded, ([Some(1), Some(2), Some(3), accounts], flaws), "{value}");
    }
}

#[test]
fn ignores_negative_limit_and_misplaced_fields() {
    let decoded = memory_and_accounts(r#""max_memory":3"#, r#""max_memory":-1,"memory":8,"accounts":9"#);
    assert_eq!(decoded, ([Some(1), Some(2), None, Some(4)], Vec::new()));
}

/// Returns a few recorded `JSZ` replies from each nats-server version in `tests/data/wire`.
fn real_replies() -> Vec<Value> {
    let mut replies = Vec::new();
    for version in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/wire")).unwrap() {
        let files = std::fs::read_dir(version.unwrap().path()).unwrap().map(|file| file.unwrap().path());
        let mut files: Vec<_> =
            files.filter(|file| file.extension().is_some_and(|ext| ext == "json")).collect();
        files.sort();
        for file in [files.first().unwrap(), files.last().unwrap()] {
            let capture: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
            replies.extend(capture["replies"].as_array().unwrap().iter().cloned());
        }
    }
    replies
}

/// Collects the path of every value in a reply except those of the sender.
fn places(value: &Value, at: &str, places: &mut Vec<String>) {
    let mut inside = |key: &str, value| {
        let place = format!("{at}/{key}");
        places_below(value, place, places);
    };
    match value {
        Value::Object(fields) => {
            fields.iter().filter(|(key, _)| *key != "server").for_each(|(key, value)| inside(key, value));
        }
        Value::Array(entries) => {
            entries.iter().enumerate().for_each(|(index, value)| inside(&index.to_string(), value));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn places_below(value: &Value, place: String, places: &mut Vec<String>) {
    self::places(value, &place, places);
    places.push(place);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn corrupted_real_replies_still_identify_sender() {
    use serde_json::json;
    let odd = [json!(null), json!(-1), json!(1e300), json!("x"), json!([7]), json!({"a": {}}), json!(true)];
    let mut tried = 0;
    for real in real_replies() {
        let sender = decode_jsz(real.to_string().as_bytes()).unwrap().server;
        let check = |payload: &[u8]| {
            let server = decode_jsz(payload)
                .map_or_else(|reject| reject.server.map(|server| *server), |reply| Some(reply.server));
            let server = server.unwrap_or_else(|| panic!("no sender: {}", String::from_utf8_lossy(payload)));
            assert_eq!((&server.name, &server.id), (&sender.name, &sender.id));
        };
        let mut all = Vec::new();
        places(&real, "", &mut all);
        assert!(all.len() > 20, "{all:?}");
        for place in all {
            for odd in &odd {
                let mut mutated = real.clone();
                *mutated.pointer_mut(&place).unwrap() = odd.clone();
                check(mutated.to_string().as_bytes());
                tried += 1;
            }
        }
        // Put the `server` object first, as real servers do, so that it survives truncation.
        let text = format!(r#"{{"server":{},"data":{}}}"#, real["server"], real["data"]);
        let known = text.find(r#","data""#).unwrap();
        for end in (known..text.len()).step_by(17) {
            check(&text.as_bytes()[..end]);
        }
    }
    assert!(tried > 1_000, "{tried}");
}

#[test]
fn unreadable_replica_row_leaves_rest_of_reply_intact() {
    let mut leaders = 0;
    for real in real_replies() {
        let JetStream::Member(complete) = decode_jsz(real.to_string().as_bytes()).unwrap().jetstream else {
            continue;
        };
        for index in 0..complete.rows.len() {
            let mut mutated = real.clone();
            mutated["data"]["meta_cluster"]["replicas"][index] = serde_json::json!("gone");
            let decoded = decode_jsz(mutated.to_string().as_bytes()).unwrap();
            let JetStream::Member(mut meta) = decoded.jetstream else { panic!("{mutated}") };
            assert_eq!((std::mem::take(&mut meta.unreadable_rows), decoded.flaws.len()), (1, 1));
            meta.rows.insert(index, complete.rows[index].clone());
            assert_eq!(meta, complete);
            leaders += 1;
        }
    }
    assert!(leaders > 20, "{leaders}");
}

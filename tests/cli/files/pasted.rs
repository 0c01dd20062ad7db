//! Tests of `--from` with text pasted from a terminal, such as the output of `nats server report jetstream`.
//! The files in `tests/data/files/pasted` are from nats-server 2.15 and nats CLI 0.5.0, except for
//! `ascii.txt`, which has the report's oldest layout.

use serde_json::{Value, json};

use super::{feed, utf16};
use crate::cli::{check, healthy, lines, one_offline, peer_reply, row, timeline};
use crate::support::path;

const CHECK: &[&str] = &["check", "--format", "text", "--from", "-"];

fn sample(name: &str) -> String {
    std::fs::read_to_string(path(&format!("files/pasted/{name}"))).unwrap()
}

fn meta_table(name: &str) -> String {
    sample(name).split_once("\n\n").unwrap().1.to_owned()
}

fn each_line(text: &str, prefix: &str, ending: &str) -> String {
    text.lines().flat_map(|line| [prefix, line, ending]).collect()
}

#[test]
fn pasted_report_is_labeled_as_leader_view_only() {
    for (name, code, status, view) in [
        ("healthy.txt", 0, "3 of 3 peers online, can tolerate 1 failure", "domain hub, cluster c, leader n2"),
        ("supercluster.txt", 0, "4 of 4 peers online", "leader w14"),
        ("down.txt", 2, "n3 is offline", "FrozcP41"),
        ("ascii.txt", 2, "bus-2 is offline", "leader bus-0"),
        ("leader.json", 0, "3 of 3 peers online", "leader n2.example.test"),
        ("offline.json", 2, "s3 is offline", "leader s2"),
    ] {
        let output = check(CHECK, &sample(name), code, &[status, "only the leader's view"], &[]);
        assert_eq!(output.err, "", "{name}");
        assert_eq!(
            output.out.contains("--no-compact"),
            ["healthy.txt", "down.txt"].contains(&name),
            "{output:?}"
        );
        let table = check(&["view", "--from", "-"], &sample(name), 0, &[view], &[]);
        for text in [&output.out, &table.out] {
            assert!(!text.contains("servers responded") && !text.contains("no reply"), "{name}: {text}");
        }
    }
}

#[test]
fn peer_row_in_pasted_table_decides_exit_code() {
    let with = |row: &str| sample("ascii.txt").replace("false   | true    | 8.00s  | 7", row);
    for (row, code) in [
        ("true | false | 0.00s | 0", 0),
        ("true | false | 6.00s | 0", 3),
        ("false | false | 1m2s | 0", 1),
        ("false | true | never | 0", 2),
    ] {
        check(CHECK, &with(row), code, &[], &[]);
    }
    let view = ["view", "--format", "json", "--from", "-"];
    check(
        &view,
        &with("false | true | 1d2h3m | 1,234"),
        0,
        &["\"active_ns\":93780000000000,\"lag\":1234"],
        &[],
    );
    let unnamed = sample("down.txt").replace("n3 ", "Server name unknown at this time (peerID: FrozcP41) ");
    check(CHECK, &unnamed, 2, &["FrozcP41 is offline"], &[]);
}

/// The samples are from 30 seconds after the meta leader s2 was killed.
#[test]
fn killed_leader_is_warning_if_it_did_not_respond_either() {
    let report = sample("leader-killed.txt");
    let expected = ["s2 may be offline", "not heard from it since the last election", "2 of 3 peers online"];
    // The summary may show the full names although the meta group table has shortened ones.
    let (summary, table) = report.split_once("\n\n").unwrap();
    let with_suffix = summary.replace("│ s1", "│ s1.example").replace("│ s3", "│ s3.example") + "\n" + table;
    let after_healthy_poll = lines(&healthy()) + &sample("leader-killed-replies.json");
    for input in [&report, &with_suffix, &sample("leader-killed-replies.json"), &after_healthy_poll] {
        check(CHECK, input, 1, &expected, &[]);
        check(&["view", "--from", "-"], input, 0, &["suspected"], &[]);
    }
    check(CHECK, &(sample("just-elected.txt") + &report), 1, &expected, &[]);
    // Three seconds of silence must not confirm the outage any sooner than in a live poll.
    let replies = sample("leader-killed-replies.json");
    check(CHECK, &(replies.replace("T11:03:49", "T11:03:46") + &replies), 1, &["s2 may be offline"], &[]);
}

/// The samples are from just after a step-down. The leader had not heard from s3 yet, but the CLI did.
#[test]
fn report_just_after_election_blames_no_server() {
    for name in ["just-elected.txt", "just-elected-replies.json", "just-elected-jsz.json"] {
        let output = check(CHECK, &sample(name), 3, &["UNKNOWN", "the leader has not heard from"], &[]);
        assert!(!output.out.contains("offline"), "{name}: {output:?}");
    }
}

/// Without the other servers' responses, a killed leader looks exactly like a peer just after an election.
#[test]
fn unheard_peer_is_unknown_if_only_the_leader_was_asked() {
    let without_s1 = sample("leader-killed.txt").replacen("│ s1 ", "", 1);
    for input in [sample("leader-killed-jsz.json"), meta_table("leader-killed.txt"), without_s1] {
        check(CHECK, &input, 3, &["not heard from s2 since the last election", "10 seconds later"], &[]);
    }
    let replies = sample("leader-killed-replies.json");
    let of_leader = replies.lines().find(|line| line.starts_with(r#"{"server":{"name":"s3""#)).unwrap();
    check(CHECK, of_leader, 3, &["UNKNOWN", "s2 did not respond"], &[]);
}

#[test]
fn ignores_surrounding_text_and_encoding() {
    for text in ["down.txt", "ascii.txt", "offline.json"].map(sample) {
        let expected = feed(CHECK, text.as_bytes());
        let prompt = "$ curl -s localhost:8222/jsz | jq '{meta_leader, meta_cluster}'";
        let misdecoded = text.replace('│', "Γöé").replace('─', "ΓöÇ").replace('┴', "Γö┤").replace('╯', "Γò»");
        for variant in [
            format!("RAFT Meta Group Information is below:\n```sh\n{prompt}\n{text}$\n```\nAny idea?")
                .into_bytes(),
            format!("```{}```", text.trim_end()).into_bytes(),
            format!("\u{feff}{}", each_line(&text, "> >   ", "\r\n")).into_bytes(),
            each_line(&text, "\t", "  \n\n").into_bytes(),
            text.replace("false", "\u{1b}[1mfalse\u{1b}[22m").replace(' ', "\u{a0}").into_bytes(),
            text.replace('│', "║").replace('─', "═").replace('┴', "╩").replace('╯', "╝").into_bytes(),
            utf16(&text),
            utf16(&misdecoded),
        ] {
            let output = feed(CHECK, &variant);
            let shown = String::from_utf8_lossy(&variant);
            assert_eq!(
                (output.code, &output.out, output.err.as_str()),
                (Some(2), &expected.out, ""),
                "{shown}"
            );
        }
    }
}

/// PowerShell's `>>` appends UTF-16 to any file, and other programs append UTF-8 to PowerShell's files.
#[test]
fn outage_appended_in_another_encoding_is_refused() {
    let replies = (lines(&healthy()), lines(&one_offline("s3")));
    let tables = (sample("healthy.txt"), sample("down.txt"));
    for (healthy, outage) in [replies, tables, (sample("leader.json"), sample("offline.json"))] {
        for mixed in [
            [healthy.as_bytes(), &utf16(&outage)].concat(),
            [healthy.as_bytes(), &utf16(&outage)[2..]].concat(),
            [&utf16(&healthy), outage.as_bytes()].concat(),
        ] {
            let output = feed(CHECK, &mixed);
            assert!(output.code == Some(3) && output.err.contains("save it as UTF-8"), "{output:?}");
        }
        assert_eq!(feed(CHECK, &utf16(&format!("{healthy}\n服务器正常\n"))).code, Some(0));
    }
}

#[test]
fn unreadable_input_blames_encoding_only_if_it_is_not_utf8() {
    let table = sample("healthy.txt");
    let code_page: Vec<u8> = table.chars().map(|it| u8::try_from(it).unwrap_or(0xb3)).collect();
    let truncated = table[..table.rfind('╯').unwrap()].into();
    for (input, is_blamed) in [(utf16(&table)[2..].to_vec(), true), (code_page, true), (truncated, false)] {
        for arguments in [CHECK, &["replay", "-"]] {
            let output = feed(arguments, &input);
            assert!(output.code != Some(0) && output.err.contains("hint: "), "{output:?}");
            assert_eq!(output.err.contains("save it as UTF-8"), is_blamed, "{output:?}");
        }
    }
}

/// A recording can begin with zeros after `logrotate` has truncated it.
#[test]
fn recording_may_contain_zeros() {
    let (plain, rotated) = (timeline(), format!("\0\0\0\n{}", timeline()));
    let [plain, rotated] = [plain, rotated].map(|text| feed(CHECK, text.as_bytes()));
    assert!(plain.code != Some(3) && (plain.code, &plain.out) == (rotated.code, &rotated.out), "{rotated:?}");
}

#[test]
fn reads_json_excerpt_without_outer_object() {
    let text = sample("offline.json");
    let bare = &text[text.find("\"meta_cluster\"").unwrap()..text.rfind("\n}").unwrap()];
    for excerpt in [
        bare.to_owned(),
        format!("...\n{bare},\n..."),
        bare.replace("\"3ahZoO2Q\"\n      }", "\"3ahZoO2Q\",\n},"),
        bare.replace("\"meta_cluster\": ", ""),
    ] {
        assert_eq!(check(CHECK, &excerpt, 2, &["s3 is offline"], &[]).err, "");
    }
}

#[test]
fn worst_of_several_pasted_reports_decides_status() {
    let [healthy, down, no_leader] = ["healthy.txt", "down.txt", "no-leader.txt"].map(sample);
    let led_by_n1 =
        meta_table("healthy.txt").replace("n1 ", "nx ").replace("n2 ", "n1 ").replace("nx ", "n2 ");
    for (parts, code, words) in [
        ([&healthy, &down], 2, "only the worst occurrence"),
        ([&down, &healthy], 2, "only the worst occurrence"),
        ([&no_leader, &healthy], 3, "has no leader"),
        ([&down, &sample("leader.json")], 2, "only the worst occurrence"),
        ([&format!("{{\"cluster_size\": 3}}\n{}", sample("server-list.json")), &down], 2, "n3 is offline"),
        ([&each_line(&sample("ascii.txt"), "nats-box  | ", "\n"), &String::new()], 2, "bus-2 is offline"),
        ([&healthy, &no_leader], 3, "has no leader"),
        ([&meta_table("healthy.txt"), &led_by_n1], 1, "both n2 and n1 as leader"),
        ([&down, &sample("supercluster.txt")], 2, "n3 is offline"),
        ([&sample("ascii.txt"), &meta_table("supercluster.txt")], 2, "bus-2 is offline"),
        ([&sample("leader.json"), &sample("follower.json")], 0, "3 of 3"),
    ] {
        check(CHECK, &parts.map(String::as_str).concat(), code, &[words], &[]);
    }
}

#[test]
fn domain_without_meta_table_is_not_ok() {
    let with_row = |start: &str| {
        let row = format!("│ {start} │ 0 │ 0 │ 0 │ 0 B │ 0 B │ 0 B │ 0 │ 0 │ 0 │ false │\n│ n3     │");
        sample("healthy.txt").replace("│ n3     │", &row)
    };
    check(CHECK, &with_row("l1 │ edge │ leaf"), 1, &["no meta leader in the domain of l1"], &[]);
    check(CHECK, &with_row("l1* │ edge │ leaf"), 3, &["marks 2 leaders"], &[]);
    check(CHECK, &(with_row("l1 │ edge │ leaf") + &sample("healthy.txt")), 1, &["domain of l1"], &[]);
    check(CHECK, &(with_row("l1* │ edge │ leaf") + &sample("healthy.txt")), 3, &["marks 2 leaders"], &[]);
    check(CHECK, &with_row("l1 │ l1 │ leaf"), 0, &[], &[]);
}

#[test]
fn rejects_incomplete_or_unrelated_input() {
    let (healthy, leader) = (sample("healthy.txt"), sample("leader.json"));
    let until = |end: &str| healthy[..healthy.rfind(end).unwrap()].to_owned();
    let varz = r#"{"server":{"name":"s1","id":"N1"},"data":{"server_id":"N1","connections":1}}"#;
    for (input, words) in [
        (until("│ n3"), "before its bottom border (line 19)"),
        (healthy[healthy.rfind("│ n2").unwrap()..].to_owned(), "cut off at the top"),
        (sample("narrow.txt"), "before the column Active"),
        (healthy.replace("│ n3              │", "...\n│ n3 │"), "before its bottom border"),
        (healthy.replacen("true   │", "tru    │", 1), "invalid value \"tru\" under Online"),
        (healthy.replace("yes", ""), "exactly one leader"),
        (until("\n\n"), "the summary omits offline servers"),
        (sample("no-leader.txt"), "no leader: 1 of 3 servers responded, and the quorum is 2"),
        (sample("markdown.txt"), "NATS_TABLE_FORMAT"),
        (sample("healthy.csv"), "NATS_TABLE_FORMAT"),
        (sample("server-list.txt"), "the table \"Server Overview\""),
        (sample("server-list.json"), "`nats server list --json`"),
        (varz.to_owned(), "no JetStream information"),
        (sample("follower.json"), "reports n2.example.test as its leader"),
        (leader[..200].to_owned(), "is cut off"),
        (leader.replace("\"cluster_size\": 3,", ""), "no `cluster_size`"),
        (leader.replace("\"replicas\": [", "\"replicas\": [ ..."), "not valid JSON"),
        (r#"{"meta_leader": null, "meta_cluster": null}"#.to_owned(), "is null"),
    ] {
        let output = check(CHECK, &input, 3, &["UNKNOWN"], &[words, "hint: "]);
        assert!(!output.err.contains("warning") && !output.out.contains("no server responded"), "{output:?}");
    }
    check(&["view", "--from", "-"], &sample("server-list.json"), 1, &[], &["error: "]);
    check(CHECK, &leader.replace("\"cluster_size\": 3", "\"cluster_size\": 5"), 3, &["is incomplete"], &[]);
}

/// Returns the replies of the servers in `healthy.txt` or `down.txt`, starting with the leader's.
fn replies(is_down: bool, second: u32) -> Vec<Value> {
    let rows = [row("n1", json!({})), row("n3", json!({"offline": is_down}))];
    let mut replies = vec![peer_reply("n2", Some("n2"), 3, &rows), peer_reply("n1", Some("n2"), 3, &[])];
    replies.extend((!is_down).then(|| peer_reply("n3", Some("n2"), 3, &[])));
    for reply in &mut replies {
        let time = format!("2026-11-22T12:{:02}:{:02}Z", second / 60, second % 60);
        (reply["server"]["time"], reply["data"]["now"]) = (json!(time), json!(time));
        (reply["server"]["domain"], reply["data"]["config"]["domain"]) = (json!("hub"), json!("hub"));
    }
    replies
}

fn jsz(is_down: bool, second: u32) -> String {
    format!("{:#}", replies(is_down, second)[0]["data"])
}

fn with_timestamp(is_down: bool, second: u32) -> Vec<String> {
    vec![jsz(is_down, second), lines(&replies(is_down, second))]
}

fn without_timestamp(is_down: bool) -> Vec<String> {
    let meta = &replies(is_down, 0)[0]["data"]["meta_cluster"];
    let report = sample(if is_down { "down.txt" } else { "healthy.txt" });
    vec![report, format!("\"meta_cluster\": {meta:#}"), format!("{meta:#}")]
}

/// Checks the exit code of `check` on emails that contain one pasted JetStream report from `ones` and one
/// from `others`. Each pair is tried in both orders, with and without `> ` quoting of the second report.
fn check_mails(ones: &[String], others: &[String], code: i32) {
    for (one, other) in ones.iter().flat_map(|one| others.iter().map(move |other| (one, other))) {
        for (upper, lower, quote) in
            [(one, other, ""), (other, one, ""), (one, other, "> "), (other, one, "> ")]
        {
            let mail = format!("{upper}\n\nKim wrote:\n{}", each_line(lower, quote, "\n"));
            let output = feed(CHECK, mail.as_bytes());
            assert_eq!(output.code, Some(code), "{output:?}\n{mail}");
        }
    }
}

#[test]
fn paste_with_outage_and_healthy_report_is_critical() {
    let [outages, healthy] = [(true, 20), (false, 10)]
        .map(|(is_down, second)| [without_timestamp(is_down), with_timestamp(is_down, second)].concat());
    check_mails(&outages, &healthy, 2);
}

#[test]
fn several_healthy_reports_are_ok() {
    let healthy = [without_timestamp(false), with_timestamp(false, 10)].concat();
    check_mails(&healthy, &[sample("healthy.txt"), jsz(false, 300)], 0);
}

#[test]
fn only_newer_healthy_report_overrides_pasted_outage() {
    check_mails(&with_timestamp(true, 10), &with_timestamp(false, 20), 0);
    let outage = [jsz(true, 10)];
    check_mails(&outage, &[format!("{}\n{}", jsz(false, 300), sample("healthy.txt"))], 0);
    let other_domain = jsz(false, 300).replace("hub", "edge").replace("Nn2", "Nedge");
    let before_restart = jsz(false, 0).replace("Nn2", "Nold");
    let follower = format!("{}\n{}", replies(false, 300)[1]["data"], sample("healthy.txt"));
    check_mails(&outage, &[jsz(false, 10), other_domain, before_restart, follower], 2);
}

#[test]
fn truncated_outage_report_prevents_ok_status() {
    let (healthy, offline) = ([sample("healthy.txt"), jsz(false, 10)], sample("offline.json"));
    let leaderless = r#"{"name": "c1", "cluster_size": 3}"#.to_owned();
    let without_top = offline[offline.find("\"replicas\"").unwrap()..].to_owned();
    check_mails(&[leaderless, without_top], &healthy, 1);
    check_mails(&[sample("no-leader.txt"), offline[..200].to_owned()], &healthy, 3);
}

#[test]
fn warns_of_possible_outage_in_oversized_input() {
    let mut large = replies(false, 10)[0]["data"].take();
    large["account_details"] = json!([{"name": "x".repeat(300 << 10)}]);
    check(CHECK, &format!("{large}\n{}", sample("down.txt")), 1, &["may show an outage", "250 KiB"], &[]);
}

#[test]
fn error_for_oversized_paste_states_size_limit() {
    for paste in ["down.txt", "offline.json"].map(sample) {
        let padded_to = |bytes: usize| format!("{paste}{}", " ".repeat(bytes - paste.len()));
        check(CHECK, &padded_to(250 << 10), 2, &["is offline"], &[]);
        check(CHECK, &padded_to((250 << 10) + 1), 3, &["UNKNOWN"], &["over the 250 KiB limit"]);
    }
}

//! Tests how `metawatch doctor` evaluates and formats its results, without a server.

use std::collections::BTreeSet;

use super::judge::{self, AccountFacts, ClockReading, Reach};
use super::permission_fix::{JwtUser, PermissionFix};
use super::rights::{self, Right, Tried};
use super::text::{end, lines};
use super::user_info::UserInfo;
use super::watchers::Watchers;
use super::{Connection, DoctorReport, Grant, Item, Operation, Outcome};
use crate::base::name::Name;
use crate::observe::view::{Part, ServerView};
use crate::observe::wire::version::has_message_tracing;
use crate::present::text::style::Style;

fn server(name: &str, cluster: &str, version: &str) -> ServerView {
    ServerView {
        name: Name::new(name),
        id: Name::new(&format!("N{name}")),
        cluster: Name::new(cluster),
        domain: Name::new(""),
        version: Name::new(version),
        part: Part::Member,
        is_jetstream_configured: true,
    }
}

#[test]
fn detects_system_account_from_responses() {
    let facts =
        |name, heard, nobody_answers, imported| AccountFacts { name, heard, nobody_answers, imported };
    for (facts, outcome, expected_text) in [
        (facts(Some("SYS"), 3, false, false), Outcome::Ok, "SYS, the system account"),
        (facts(None, 3, false, false), Outcome::Ok, "the system account"),
        (facts(Some("APP"), 0, true, false), Outcome::Failed, "APP is not the system account"),
        (facts(None, 0, false, false), Outcome::Unknown, "no server responded in this account"),
        (facts(Some("MON"), 3, false, true), Outcome::Note, "MON imports the requests"),
    ] {
        let item = judge::account(&facts);
        assert_eq!(item.outcome, outcome, "{facts:?}");
        assert!(item.text.starts_with(expected_text), "{item:?}");
        assert_eq!(item.next.is_some(), !outcome.is_well(), "{item:?}");
    }
}

#[test]
fn detects_isolated_leaf_node() {
    let leaf = server("leaf1", "leaf1", "2.15.1");
    let outcome = |servers: &[ServerView]| judge::leaf("Nleaf1", servers).map(|item| item.outcome);
    assert_eq!(outcome(std::slice::from_ref(&leaf)), Some(Outcome::Failed));
    assert_eq!(outcome(&[leaf, server("s1", "c1", "2.15.1")]), Some(Outcome::Note));
    assert_eq!(outcome(&[server("leaf1", "c1", "2.15.1")]), None);
    assert_eq!(outcome(&[server("leaf1", "", "2.15.1")]), None);
    assert_eq!(outcome(&[server("s1", "s1", "2.15.1")]), None);
}

#[test]
fn reports_mixed_and_untested_versions() {
    let item = |versions: &[(&str, &str)]| {
        let servers: Vec<_> = versions.iter().map(|(name, version)| server(name, "c1", version)).collect();
        judge::versions(&servers).expect("an item")
    };
    for (versions, outcome, expected_text) in [
        (&[("s1", "2.15.1"), ("s2", "2.15.1")][..], Outcome::Ok, "2.15.1 on 2 servers"),
        (&[("s1", "2.15.1"), ("s2", "2.12.8")], Outcome::Warning, "mixed: 2.12.8 on s2; 2.15.1 on s1"),
        (&[("s1", "2.9.25")], Outcome::Warning, "2.9.25 on 1 server: older"),
        (&[("s1", "2.10.25")], Outcome::Ok, "2.10.25 on 1 server"),
        (&[("s1", "2.16.0-dev")], Outcome::Note, "2.16.0-dev on 1 server: newer"),
        (&[("s1", "odd")], Outcome::Ok, "odd on 1 server"),
    ] {
        let item = item(versions);
        assert_eq!(item.outcome, outcome, "{item:?}");
        assert!(item.text.starts_with(expected_text), "{item:?}");
    }
    assert_eq!(judge::versions(&[]), None);
    for (version, expected) in
        [("2.10.29", false), ("2.11.0", true), ("2.15.1", true), ("3.0.0", true), ("", false)]
    {
        assert_eq!(has_message_tracing(version), expected, "{version}");
    }
}

#[test]
fn clock_skew_allows_for_round_trip() {
    const SECOND: i64 = 1_000_000_000;
    let reading = |server: &str, reported: i64| ClockReading {
        server: server.into(),
        asked_ns: 10 * SECOND,
        heard_ns: 15 * SECOND,
        told_ns: reported * SECOND,
    };
    let item = |reported: &[i64]| {
        let readings: Vec<_> = reported
            .iter()
            .zip(["s1", "s2", "s3"])
            .map(|(reported, name)| reading(name, *reported))
            .collect();
        judge::clocks(&readings).expect("an item")
    };
    for (reported, outcome, expected_text) in [
        (&[10, 15, 12][..], Outcome::Ok, "within 1 s of this host on 3 servers"),
        (&[9, 16, 12], Outcome::Ok, "within 1 s of this host on 3 servers"),
        (&[12, 75, 12], Outcome::Warning, "s2 is 60 s ahead of this host"),
        (&[12, 12, 4], Outcome::Warning, "s3 is 6.0 s behind this host"),
    ] {
        let item = item(reported);
        assert_eq!(item.outcome, outcome, "{item:?}");
        assert!(item.text.starts_with(expected_text), "{item:?}");
    }
    let ours = item(&[75, 75, 75]).next.expect("something to do");
    assert!(ours.contains("the clock of this host"), "{ours}");
    let text = br#"{"server":{"name":"s1","time":"1970-01-01T00:00:12Z"},"data":{}}"#;
    assert_eq!(ClockReading::of(text, 10 * SECOND, 15 * SECOND), Some(reading("s1", 12)));
    assert_eq!(ClockReading::of(b"{}", 0, 0), None);
    assert_eq!(judge::clocks(&[]), None);
}

#[test]
fn missing_permission_is_reported_with_severity_and_fix() {
    let rights = rights::of_watching("_METAWATCH", "metawatch", "NABC");
    let of = |subject: &str| {
        let permission = rights.iter().find(|permission| permission.grant.subject == subject);
        permission.unwrap_or_else(|| panic!("{subject}"))
    };
    for (subject, tried, outcome) in [
        ("_METAWATCH.>", Tried::Refused, Outcome::Failed),
        ("$SYS.REQ.SERVER.PING.JSZ", Tried::Refused, Outcome::Failed),
        ("$SYS.REQ.SERVER.*.STATSZ", Tried::Refused, Outcome::Warning),
        ("$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED", Tried::Refused, Outcome::Note),
        ("$SYS.REQ.SERVER.PING.JSZ", Tried::Answered(3), Outcome::Ok),
        ("$SYS.REQ.SERVER.PING.JSZ", Tried::Silence, Outcome::Unknown),
        ("$SYS.REQ.SERVER.PING.RAFTZ", Tried::NobodyThere, Outcome::Note),
        ("metawatch.watcher.*", Tried::Skipped("no way"), Outcome::Unknown),
    ] {
        let permission = of(subject);
        let item = permission.judge(&tried);
        assert_eq!(item.outcome, outcome, "{item:?}");
        assert_eq!(item.add.as_ref(), (tried == Tried::Refused).then_some(&permission.grant), "{item:?}");
        assert!(item.text.contains(subject), "{item:?}");
    }
    assert_eq!(of("$SYS.REQ.SERVER.*.STATSZ").tried, "$SYS.REQ.SERVER.NABC.STATSZ");
    assert!(of("$SYS.REQ.SERVER.PING.STATSZ").judge(&Tried::Refused).text.contains("hung disk"));
    // A separate alert connection also needs an inbox and, in core mode, the request that confirms delivery.
    let count = |connection, confirms_delivery| {
        rights::of_alerts(connection, "_INBOX", "metawatch", confirms_delivery).len()
    };
    assert_eq!(count(Connection::Watching, true), 11);
    assert_eq!((count(Connection::Alerts, true), count(Connection::Alerts, false)), (13, 12));
}

#[test]
fn missing_allow_responses_is_reported() {
    let item = |permissions: &str| {
        let text = format!(r#"{{"server":{{"id":"N1"}},"data":{{"permissions":{permissions}}}}}"#);
        rights::replies(&UserInfo::decode(text.as_bytes(), "N1").expect("an answer"))
    };
    assert_eq!(item("null"), None);
    assert_eq!(item(r#"{"publish":{"allow":["metawatch.>"]},"responses":{"max":1}}"#), None);
    let item = item(r#"{"publish":{"allow":["metawatch.>"]}}"#).expect("an item");
    assert_eq!(item.outcome, Outcome::Note);
    assert!(item.next.is_some_and(|next| next.contains("allow_responses: true")));
}

#[test]
fn subscribers_are_identified_from_message_trace() {
    let report = br#"{"server":{"name":"x"},"events":[
        {"type":"in","kind":0,"name":"admin","acc":"SYS","subj":"a"},
        {"type":"se","acc":"APP","to":"a"},
        {"type":"eg","kind":0,"name":"pager","sub":"a"},
        {"type":"eg","kind":0,"name":"denied","sub":">","error":"subscription denied"},
        {"type":"eg","kind":1,"name":"s2"},
        {"type":"js","stream":"METAWATCH"}]}"#;
    let who = judge::reached(report);
    assert_eq!(who, ["account APP", "pager", "stream METAWATCH"].map(str::to_owned).into());
    assert!(judge::reached(b"nonsense").is_empty());
    let outcome = |reach: &Reach| judge::arrival(reach, "metawatch", Some("SYS")).outcome;
    assert_eq!(outcome(&Reach::Somebody(who)), Outcome::Ok);
    assert_eq!(outcome(&Reach::Somebody(BTreeSet::new())), Outcome::Ok);
    assert_eq!(outcome(&Reach::Nobody), Outcome::Warning);
    assert_eq!(outcome(&Reach::TooOld), Outcome::Note);
    assert_eq!(outcome(&Reach::Unknown("why")), Outcome::Unknown);
}

#[test]
fn checks_which_stream_stores_alerts() {
    let grant =
        || Grant { connection: Connection::Alerts, operation: Operation::Publish, subject: "x".into() };
    let item = |response: Option<&str>, denied, reach: &Reach| {
        judge::stream(response.map(str::as_bytes), denied, reach, grant(), "ops")
    };
    let somebody = Reach::Somebody(BTreeSet::new());
    for (response, denied, reach, outcome) in [
        (Some(r#"{"total":1,"streams":["METAWATCH"]}"#), false, &somebody, Outcome::Ok),
        (Some(r#"{"streams":["A","B"]}"#), false, &somebody, Outcome::Warning),
        (Some(r#"{"total":0,"streams":null}"#), false, &somebody, Outcome::Failed),
        (Some(r#"{"error":{"code":503,"description":"no"}}"#), false, &somebody, Outcome::Failed),
        (None, true, &somebody, Outcome::Note),
        (None, true, &Reach::Nobody, Outcome::Failed),
        (None, false, &somebody, Outcome::Failed),
    ] {
        let item = item(response, denied, reach);
        assert_eq!(item.outcome, outcome, "{item:?}");
        assert_eq!(item.add.is_some(), outcome == Outcome::Note, "{item:?}");
        let adds_a_stream = |next: &str| next.starts_with("nats stream add");
        assert!(item.next.is_none_or(|next| !adds_a_stream(&next) || next.contains("ops.alert.>")));
    }
}

#[test]
fn reports_watcher_count_and_problems() {
    let beat = |instance: &str, version: &str, watchers: u64| {
        serde_json::json!({"v": 1, "timestamp": "t", "status": "ok", "summary": "", "epoch": {"id": "a-1", "ended": "quiet",
            "expected": 3, "heard": 3, "missing": [], "elapsed_ms": 1}, "groups": [], "incidents": 0, "active": [],
            "speaker": instance, "watchers": watchers, "undelivered": 0, "waiting": 0,
            "monitor": {"name": instance, "version": version, "instance": instance}})
        .to_string()
    };
    let message = |name: &str, role: &str, v: u32| {
        serde_json::json!({"v": v, "instance": name, "name": name, "sent_ns": 0, "started_ns": 0, "interval_ms": 2000,
            "role": role, "sees_servers": true, "term": 1})
        .to_string()
    };
    let judge = |beats: &[String], messages: &[String], can_subscribe| {
        let mut watchers = Watchers::default();
        beats.iter().for_each(|beat| watchers.heartbeat(beat.as_bytes()));
        messages.iter().for_each(|message| watchers.message(message.as_bytes()));
        watchers.judge(can_subscribe, "0.1.0")
    };
    let v = crate::watcher::election::MESSAGE_VERSION;
    for (item, outcome, expected_text) in [
        (judge(&[], &[], true), Outcome::Note, "no running watcher found"),
        (judge(&[], &[], false), Outcome::Unknown, "this user cannot receive messages from watchers"),
        (judge(&[beat("a", "0.1.0", 1)], &[], true), Outcome::Ok, "1 running (a), version 0.1.0"),
        (
            judge(&[beat("a", "0.1.0", 3)], &[message("a", "active", v)], true),
            Outcome::Ok,
            "3 running, a is active",
        ),
        (
            judge(&[beat("a", "0.0.9", 2)], &[], true),
            Outcome::Warning,
            "2 running, version 0.0.9 (this command is version 0.1.0)",
        ),
        (
            judge(&[], &[message("a", "active", v - 1)], true),
            Outcome::Warning,
            "a: version is not compatible",
        ),
        (
            judge(&[], &[message("a", "active", v), message("b", "active", v)], true),
            Outcome::Warning,
            "a, b are active at the same time",
        ),
        (
            judge(&[], &[message("a", "standby", v).replace("true", "false")], true),
            Outcome::Failed,
            "a: not monitoring",
        ),
        (judge(&[], &[message("a", "joining", v).replace("true", "false")], true), Outcome::Note, "1 found"),
        (
            judge(&[beat("a", "0.1.0", 1).replace(r#""heard":3"#, r#""heard":0"#)], &[], false),
            Outcome::Failed,
            "a: not monitoring",
        ),
        (judge(&[], &[message("a", "reserve", v)], true), Outcome::Note, "1 found"),
        (judge(&["nonsense".into()], &["nonsense".into()], true), Outcome::Note, "no running watcher found"),
    ] {
        assert_eq!(item.outcome, outcome, "{item:?}");
        assert!(item.text.starts_with(expected_text), "{item:?}");
    }
}

#[test]
fn missing_permission_messages_fit_80_columns() {
    for connection in [Connection::Watching, Connection::Alerts] {
        let mut all = rights::of_watching("_METAWATCH", "metawatch", "NABC");
        all.extend(rights::of_alerts(connection, "_METAWATCH", "metawatch", true));
        for item in all.iter().map(|permission| permission.judge(&Tried::Refused)) {
            let text = lines(&item, Style::new(false));
            assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        }
    }
    let grant = Grant {
        connection: Connection::Watching,
        operation: Operation::Subscribe,
        subject: "$SYS.SERVER.*.SHUTDOWN".into(),
    };
    let item =
        Item::new("right", Outcome::Warning, "may not do it: and so on").granting(grant).next("do this");
    let expected = "warning  permission  may not do it: and so on\n         \
                    add         \"$SYS.SERVER.*.SHUTDOWN\" to subscribe\n         next        do this\n";
    assert_eq!(lines(&item, Style::new(false)), expected);
    let report = DoctorReport::new(vec![item, Item::new("state", Outcome::Note, "x")], None);
    assert_eq!((report.code, report.summary.split("; ").next()), (1, Some("1 warning")));
}

#[test]
fn peer_names_are_shortened_only_if_line_overflows() {
    let names = crate::base::name::ShortNames::of(["s1.example.com", "s2.example.com"]);
    let shown =
        |text: &str| super::text::with_short_names(Item::new("group", Outcome::Ok, text), &names).text;
    assert_eq!(shown("leader s1.example.com"), "leader s1.example.com");
    assert_eq!(
        shown("leader s1.example.com: 3 of 3 peers online, can tolerate 1 failure"),
        "leader s1: 3 of 3 peers online, can tolerate 1 failure"
    );
}

#[test]
fn summary_states_outcome_and_what_was_not_tested() {
    let (in_order, untested) =
        ("the configuration is valid", "alert delivery was not tested (add --test-alert)");
    let unseen = "check that the test alert arrived, because doctor cannot see your receivers";
    for (topic, outcome, code, last) in [
        ("watchers", Outcome::Ok, 0, &[in_order, untested][..]),
        (
            "watchers",
            Outcome::Note,
            0,
            &[in_order, "no watcher is active, so you will not be alerted", untested],
        ),
        (
            "group",
            Outcome::Note,
            0,
            &[in_order, "the servers have a problem (run metawatch check)", untested],
        ),
        ("test", Outcome::Ok, 0, &[in_order, unseen]),
        ("connection", Outcome::Failed, 1, &["1 failed"]),
    ] {
        let report = DoctorReport::new(vec![Item::new(topic, outcome, "x")], None);
        assert_eq!(
            (report.code, end(&report, Style::new(false))),
            (code, format!("\n{}\n", last.join("\n")))
        );
    }
}

/// Returns instructions for granting all of `rights` to a user whose current permissions are unknown.
fn permissions(connection: Connection, rights: &[Right], jwt_user: Option<&JwtUser>) -> String {
    let denied_operations = BTreeSet::from([Operation::Publish, Operation::Subscribe]);
    PermissionFix { connection, needed: rights, denied_operations, info: None }.text(jwt_user)
}

#[test]
fn permissions_are_printed_as_config_or_nsc_commands() {
    let rights = rights::of_alerts(Connection::Alerts, "_METAWATCH", "metawatch", true);
    let block = permissions(Connection::Alerts, &rights, None);
    assert!(
        block.contains("\n  publish: [\n    \"$SYS.REQ.USER.INFO\"\n    \"metawatch.alert.>\"\n"),
        "{block}"
    );
    assert!(block.contains("\n  subscribe: [\n    \"$SRV.>\"\n    \"_METAWATCH.>\"\n"), "{block}");
    assert!(block.lines().all(|line| line.chars().count() <= 80), "{block}");
    let user = JwtUser { name: "metawatch".into(), account: "ASYS".into() };
    let commands = permissions(Connection::Alerts, &rights, Some(&user));
    assert!(
        commands.contains("\nnsc edit user --account ASYS --name metawatch --allow-pub-response \\\n"),
        "{commands}"
    );
    assert!(commands.contains("  --allow-sub '$SRV.>,_METAWATCH.>,metawatch.alerts,"), "{commands}");
}

#[test]
fn versions_that_delete_messages_are_counted_as_warnings() {
    let servers = [server("s1", "c", "2.12.8"), server("s2", "c", "2.14.4")];
    let items = [judge::deadlock, judge::meta_log_loss, judge::redeclared_stream_loss].map(|of| of(&servers));
    let report = DoctorReport::new(items.into_iter().flatten().collect(), None);
    assert_eq!((report.code, report.summary.split("; ").next()), (1, Some("2 warnings")));
}

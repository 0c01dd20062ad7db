//! Checks that `--group` shows only what concerns the selected groups.

use serde_json::{Value, json};

use super::{check, healthy, lines, peer_reply, row, run};
use crate::cluster::peer_id;

/// Moves replies into a JetStream domain. The servers keep their names, so names repeat across domains, as
/// they do when a Helm chart is installed twice.
fn in_domain(domain: &str, mut replies: Vec<Value>) -> Vec<Value> {
    for reply in &mut replies {
        let id = json!(format!("{}{domain}", reply["server"]["id"].as_str().expect("an id")));
        (reply["server"]["id"], reply["data"]["server_id"]) = (id.clone(), id);
        (reply["server"]["domain"], reply["data"]["config"]["domain"]) = (json!(domain), json!(domain));
        (reply["server"]["cluster"], reply["data"]["meta_cluster"]["name"]) = (json!(domain), json!(domain));
    }
    replies
}

fn recording(replies: &[Value], events: &[Value]) -> String {
    let opened = "2026-11-22T12:00:00Z";
    json!({"v": 1, "epoch": 1, "opened": opened, "elapsed_ms": 4, "replies": replies, "events": events})
        .to_string()
}

/// Returns a recording of the healthy domain `a`, and of `b` with these replies and events.
fn with_healthy_a(replies: Vec<Value>, events: &[Value]) -> String {
    recording(&[in_domain("a", healthy()), in_domain("b", replies)].concat(), events)
}

fn advisory(subject: &str, payload: Value) -> Value {
    json!({"at": "2026-11-22T12:00:00.001Z", "subject": format!("$JS.EVENT.ADVISORY.{subject}"), "payload": payload})
}

fn listing_itself() -> Vec<Value> {
    let mut replies = healthy();
    replies[0] = peer_reply("s1", Some("s1"), 3, &["s1", "s2", "s3"].map(|name| row(name, json!({}))));
    replies
}

/// Returns healthy replies, plus one from a second server that is also named `s2`.
fn with_duplicate_name() -> Vec<Value> {
    let mut namesake = peer_reply("s2", Some("s1"), 3, &[]);
    namesake["server"]["id"] = json!("Nother");
    [healthy(), vec![namesake]].concat()
}

/// Returns recordings that each cause a different remark (a note or warning in the output) about group `b`.
/// Each comes with a part of the remark's text.
fn remarks_about_b() -> Vec<(String, &'static str)> {
    let changed = |change: fn(&mut Vec<Value>)| {
        let mut replies = healthy();
        change(&mut replies);
        with_healthy_a(replies, &[])
    };
    let full = json!({"type": "io.nats.jetstream.advisory.v1.server_out_of_space", "server": "s2", "server_id": "Ns2b", "domain": "b"});
    let elected = json!({"type": "io.nats.jetstream.advisory.v1.domain_leader_elected", "leader": peer_id("stranger"), "domain": "b"});
    vec![
        (with_healthy_a(listing_itself(), &[]), "lists itself"),
        (with_healthy_a(with_duplicate_name(), &[]), "two servers are responding as s2"),
        (changed(|all| all.push(peer_reply("s2", None, 3, &[]))), "sent two different responses"),
        (changed(|all| all[1]["data"]["meta_cluster"]["cluster_size"] = json!(5)), "different sizes"),
        (changed(|all| all[1]["data"]["meta_cluster"]["pending"] = json!("many")), "s2: "),
        (with_healthy_a(healthy(), &[advisory("SERVER.OUT_OF_STORAGE", full)]), "storage is full"),
        (with_healthy_a(healthy(), &[advisory("DOMAIN.LEADER_ELECTED", elected)]), "elections were reported"),
    ]
}

#[test]
fn group_flag_hides_same_named_server_in_other_group() {
    for (recording, words) in remarks_about_b() {
        let output = |command, format, group| {
            run(&[command, "--from", "-", "--format", format, "--group", group], &recording)
        };
        for format in ["table", "json"] {
            let own = output("view", format, "b");
            assert!(own.out.contains(words), "{words:?} is missing: {own:?}");
        }
        let formats =
            [("view", "table"), ("view", "json"), ("check", "text"), ("check", "nagios"), ("check", "json")];
        for (command, format) in formats {
            let other = output(command, format, "a");
            assert!(other.code == Some(0) && other.out.contains("OK"), "{words:?}: {other:?}");
            assert!(!other.out.contains(words), "{words:?} is about b: {other:?}");
        }
    }
}

#[test]
fn warning_affects_only_own_group() {
    // Give a server in group `a` the same ID as s2 in group `b`, so that the server ID in the duplicate-name
    // warning doesn't identify the group.
    let mut replies = [in_domain("a", healthy()), in_domain("b", with_duplicate_name())].concat();
    replies[1]["server"]["id"] = json!("Ns2b");
    let output = run(&["view", "--from", "-", "--format", "json", "--problems"], &recording(&replies, &[]));
    let view: Value = serde_json::from_str(&output.out).expect("JSON");
    let groups: Vec<&Value> =
        view["groups"].as_array().expect("groups").iter().map(|it| &it["group"]).collect();
    assert_eq!((&view["status"], groups), (&json!("WARNING"), vec![&json!("b")]), "{output:?}");
}

#[test]
fn selected_group_keeps_warning_among_many_groups() {
    let replies: Vec<Value> =
        (10..50).flat_map(|n| in_domain(&format!("d{n}"), with_duplicate_name())).collect();
    let output = run(&["check", "--from", "-", "--group", "d49"], &recording(&replies, &[]));
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.out.contains("Notherd49") && !output.out.contains("Notherd10"), "{output:?}");
}

#[test]
fn group_flag_keeps_warning_about_standalone_server() {
    let alone =
        |config| json!({"server": super::server("s2"), "data": {"server_id": "Ns2", "config": config}});
    let mut disabled = alone(json!({}));
    disabled["data"]["disabled"] = json!(true);
    let mut replies = vec![alone(json!({"max_storage": 1})), disabled];
    replies.extend(in_domain("a", healthy()));
    let output = run(&["check", "--from", "-", "--group", "a"], &recording(&replies, &[]));
    assert!(output.code == Some(1) && output.out.contains("sent two different responses"), "{output:?}");
}

#[test]
fn group_flag_hides_warnings_of_other_groups() {
    let group = |domain: &str| {
        let mut replies = healthy();
        for (number, reply) in replies.iter_mut().enumerate() {
            reply["server"]["domain"] = json!(domain);
            reply["server"]["id"] = json!(format!("N{domain}{number}"));
        }
        replies
    };
    let (mut sizes, mut twins) = (group("ab"), group("ab"));
    sizes[1]["data"]["meta_cluster"]["cluster_size"] = json!(4);
    twins.push(twins[2].clone());
    twins[3]["server"]["id"] = json!("Ntwin");
    for (other, words) in [(sizes, "different sizes"), (twins, "two servers are responding as s3")] {
        let input = lines(&[group("a"), other].concat());
        for command in ["check", "view"] {
            let output = check(&[command, "--from", "-", "--group", "a"], &input, 0, &["OK "], &[]);
            assert!(!output.out.contains(words), "{output:?}");
        }
        check(&["check", "--from", "-", "--group", "ab"], &input, 1, &[words], &[]);
        check(&["view", "--from", "-", "--problems"], &input, 0, &["WARNING", "domain ab,", words], &[]);
    }
}

//! Checks the text of the first notifications in the recordings of superclusters.

use std::time::Duration;

use serde_json::{Value, json};

use super::play::{lines, play_lines, read};
use crate::message::State;
use crate::support::path;

/// Plays a recording, and returns a function that looks up the firing events about a server.
fn notifications(recording: &str) -> impl Fn(&str) -> Vec<Value> {
    let text = read(&path(&format!("recordings/{recording}.ndjson.gz")));
    let events = play_lines(&lines(&text), Duration::from_secs(2)).into_iter().flat_map(|epoch| epoch.events);
    let firing = events.filter(|it| it.event.state == State::Firing);
    let firing: Vec<Value> = firing.map(|it| json!(it.event)).collect();
    move |server| firing.iter().filter(|event| event["peer"]["name"] == server).cloned().collect()
}

#[track_caller]
fn assert_says(event: &Value, headline: &str, first_step: &str, topic: &str) {
    let text = |pointer| event.pointer(pointer).and_then(Value::as_str).unwrap();
    assert!(text("/summary").contains(headline), "{}", text("/summary"));
    assert!(text("/advice/0/do").starts_with(first_step), "{}", text("/advice/0/do"));
    assert_eq!(text("/explain"), format!("metawatch explain META_001 {topic}"));
}

#[test]
fn alerts_blame_whole_cluster_until_one_server_responds() {
    let about = notifications("super-lost_cluster-2.15.3");
    for server in ["w1", "w2", "w3"] {
        let (first, headline) = (&about(server)[0], format!("cluster west is unreachable ({server})"));
        assert_says(first, &headline, "check the site of cluster west", "cluster_unreachable");
        assert_eq!(first["cause"]["kind"], "frozen_or_partitioned");
    }
    let last = about("w3").pop().unwrap();
    assert!(last["summary"].as_str().unwrap().contains("w3 is offline"), "{last}");
}

#[test]
fn alerts_about_healthy_servers_blame_silent_host() {
    for (recording, host, bystanders) in [
        ("super-silent_bystander-2.15.3", "e1", ["w1", "s1"]),
        ("super-answering_bystander-2.12.8", "w1", ["e2", "s2"]),
    ] {
        let about = notifications(recording);
        let (headline, step) = (format!("{host} is offline"), format!("if the host of {host} is down"));
        assert_says(&about(host)[0], &headline, &step, "frozen_or_partitioned");
        for server in bystanders {
            let [event] = &about(server)[..] else { panic!("{server}: {:#?}", about(server)) };
            let headline =
                format!("{server} is probably partitioned: its gateway led to {host}, which is silent");
            assert_says(event, &headline, &format!("check {host} first"), "gateway_cut_off");
            assert_eq!(event["cause"]["kind"], "partly_cut_off");
            assert!(!event.to_string().contains("write"), "{event}");
        }
    }
}

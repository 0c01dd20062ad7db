//! Tests what the status page says about unavailable streams and lost messages.

use super::*;
use crate::present::assets::AssetOverview;
use crate::present::status::{Limits, RecentEvents, StatusContext, SystemStatus};

const UNSEEN: &str = "did not see how this began";

/// Polls once more, and returns the status document with `events` as the recent events.
fn status(watcher: &mut Watcher, events: &[Value]) -> Value {
    let (step, mut recent) = (watcher.poll(), RecentEvents::default());
    events.iter().for_each(|event| recent.take(&serde_json::from_value(event.clone()).unwrap()));
    let (alerts, assets) = (watcher.pipeline.alert_table(), AssetOverview::of(&step));
    let context = StatusContext {
        alerts,
        recent: &recent,
        totals: &Default::default(),
        monitor: &watcher.pipeline.settings().monitor,
        since: step.view.epoch.closed,
        system: None,
        login: "",
        limits: Limits::PAGE,
    };
    json!(SystemStatus::of(&Assessment::new(&step, alerts).with_assets(&assets), None, &context))
}

fn stream_names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("S{number:03}")).collect()
}

/// Returns a watcher of five servers, with this many R1 file streams on s3.
fn watching(streams: usize) -> Watcher {
    let names = stream_names(streams);
    let assets: Vec<_> = names.iter().map(|name| (name.as_str(), &[3][..])).collect();
    let mut watcher = watching_files("2.15.4", &assets);
    watcher.cluster.size = 5;
    watcher.run(5);
    watcher
}

/// Restarts s3 with empty streams, and returns the events.
fn lose_messages(watcher: &mut Watcher) -> Vec<Value> {
    watcher.cluster.dead.insert(3);
    let mut events = watcher.run(5);
    let names: Vec<String> = watcher.cluster.assets.keys().cloned().collect();
    names.iter().for_each(|name| watcher.cluster.store(3, name, [0, 0, 0]));
    watcher.cluster.restarts.push(3);
    watcher.cluster.dead.clear();
    events.extend(watcher.run(20));
    events
}

fn loss(watcher: &mut Watcher) -> String {
    let status = status(watcher, &[]);
    let loss = status["incidents"].as_array().unwrap().iter().find(|it| it["check"] == "META_109");
    loss.unwrap_or_else(|| panic!("{status:#}")).to_string()
}

#[test]
fn status_is_not_ok_while_streams_are_unavailable() {
    let mut watcher = watching(1);
    assert_eq!(status(&mut watcher, &[])["status"], "OK");
    watcher.cluster.dead.insert(3);
    watcher.run(5);
    watcher.cluster.change(3, "S000", "", Value::Null);
    watcher.cluster.restarts.push(3);
    watcher.cluster.dead.clear();
    watcher.run(10);
    let starting = status(&mut watcher, &[]);
    assert!(starting["summary"].as_str().unwrap().starts_with("1 stream unavailable"), "{starting:#}");
    assert_eq!((&starting["status"], &starting["incidents"]), (&json!("WARNING"), &json!([])));
    watcher.cluster.changes.retain(|(.., pointer, _)| !pointer.is_empty());
    watcher.run(10);
    assert_eq!(status(&mut watcher, &[])["status"], "OK");
}

#[test]
fn resolution_is_not_ok_if_the_damage_remains() {
    let mut watcher = watching(1);
    let mut events = lose_messages(&mut watcher);
    watcher.cluster.size = 4;
    events.extend(watcher.run(620));
    watcher.cluster.dead.insert(2);
    events.extend(watcher.run(5));
    watcher.cluster.dead.clear();
    events.extend(watcher.run(20));
    let status = status(&mut watcher, &events);
    for (words, expected) in [
        ("but APP/S000 lost messages", "WARNING"),
        ("Messages may still be missing", "WARNING"),
        ("s5 is still removed", "WARNING"),
        ("s2 is back", "OK"),
    ] {
        let mut recent = status["recent"].as_array().unwrap().iter();
        let event = recent.find(|it| it["summary"].as_str().unwrap().contains(words));
        assert_eq!(event.map(|it| &it["status"]), Some(&json!(expected)), "{words}: {:#}", status["recent"]);
    }
}

#[test]
fn streams_are_listed_up_to_the_limit_unless_names_are_hidden() {
    for (streams, names, listed) in [(8, true, 8), (103, true, 100), (8, false, 0)] {
        let mut watcher = watching(streams);
        watcher.pipeline.keeper().options.names = names;
        watcher.cluster.dead.insert(3);
        watcher.run(5);
        let down = status(&mut watcher, &[]);
        lose_messages(&mut watcher);
        let lost = status(&mut watcher, &[]);
        for (status, list) in [(&down, "affected"), (&lost, "lost")] {
            let lists = &status["asset_lists"][0];
            assert_eq!(lists[list].as_array().map(Vec::len), Some(listed), "{list}: {lists:#}");
            assert_eq!(lists[format!("more_{list}")], streams - listed, "{list}");
            assert_eq!(status.to_string().contains("S00"), names, "{status:#}");
        }
        assert_eq!(lost["asset_lists"][0]["restarted"], json!(["s3"]));
    }
}

#[test]
fn crash_takes_the_headline_from_an_earlier_loss() {
    let mut watcher = watching(1);
    lose_messages(&mut watcher);
    watcher.cluster.dead.insert(2);
    watcher.run(5);
    let status = status(&mut watcher, &[]);
    assert!(status["summary"].as_str().unwrap().starts_with("c: s2 is offline"), "{}", status["summary"]);
    let second = &status["incidents"][1];
    assert_eq!((&second["check"], &second["severity"]), (&json!("META_109"), &json!("critical")));
}

#[test]
fn watched_loss_does_not_suggest_a_missed_removal() {
    let mut watcher = watching(1).successor();
    watcher.run(10);
    lose_messages(&mut watcher);
    assert!(!loss(&mut watcher).contains(UNSEEN), "found soon after a start");
    let mut watcher = watcher.successor();
    watcher.run(10);
    assert!(!loss(&mut watcher).contains(UNSEEN), "found before a restart");
}

#[test]
fn loss_suggests_a_removal_while_no_watcher_ran() {
    let mut before = watching_files("2.15.4", &[("R1", &[3])]);
    before.cluster.size = 2;
    before.cluster.assets.insert("R1".into(), vec![1]);
    before.cluster.change(1, "R1", "/config/storage", "file");
    before.cluster.store(1, "R1", [0, 0, 0]);
    let (mut watcher, now) = (Watcher::new(before.cluster.clone()), before.cluster.now);
    watcher.pipeline.keeper().adopt(before.pipeline.keeper().inventories().clone(), now);
    watcher.run(30);
    assert!(loss(&mut watcher).contains(UNSEEN));
}

#[test]
fn loss_names_only_the_removal_of_its_own_server() {
    let mut watcher = watching(1);
    lose_messages(&mut watcher);
    watcher.cluster.size = 4;
    watcher.run(10);
    assert!(!loss(&mut watcher).contains("s5 was removed"));

    let mut watcher = watching_files("2.15.4", &[("R1", &[3])]);
    watcher.cluster.size = 2;
    watcher.cluster.assets.insert("R1".into(), vec![1]);
    watcher.cluster.store(1, "R1", [0, 0, 0]);
    watcher.run(30);
    assert!(loss(&mut watcher).contains("s3 was removed"));
}

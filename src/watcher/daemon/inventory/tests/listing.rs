//! Tests for the details that heartbeats list for critical alerts.

use super::*;
use crate::watcher::daemon::listing::ListedSummaries;

/// Runs one epoch. Returns its events and its heartbeat's `active` list, as subscribers receive them.
fn epoch(watcher: &mut Watcher, summaries: &mut ListedSummaries) -> (Vec<Value>, Vec<Value>) {
    let gathered = watcher.cluster.epoch(|number, now, timeout| watcher.pipeline.plan(number, now, timeout));
    let step = watcher.pipeline.step(&gathered);
    let mut heartbeat = step.heartbeat.clone();
    summaries.complete(&mut heartbeat.active, &watcher.pipeline, &step);
    let heartbeat = json!(heartbeat);
    let events = step.events.iter().map(|event| json!(event.event)).collect();
    (events, heartbeat["active"].as_array().unwrap().clone())
}

#[test]
fn heartbeat_includes_summary_of_critical_alert() {
    let (mut watcher, mut summaries) = (Watcher::new(world()), ListedSummaries::default());
    watcher.run(3);
    watcher.cluster.dead.insert(3);
    let page = "c: s3 is offline (stopped). Down: R2, R1. 4 of 5 peers online.";
    let (events, listed) = epoch(&mut watcher, &mut summaries);
    assert_eq!((&events[0]["summary"], &listed[0]["summary"]), (&json!(page), &json!(page)));
    // A watcher that takes over has no cached summary, and must generate the same one.
    assert_eq!(epoch(&mut watcher, &mut ListedSummaries::default()).1[0]["summary"], page);
    // One healthy epoch is not enough to resolve the alert.
    watcher.cluster.dead.clear();
    assert_eq!(epoch(&mut watcher, &mut summaries).1[0]["summary"], page);
    watcher.run(5);
    assert_eq!(epoch(&mut watcher, &mut summaries).1, [] as [Value; 0]);
}

#[test]
fn heartbeat_matches_events_in_quorum_loss() {
    let (mut watcher, _) = Watcher::after_a_crash();
    let (mut summaries, mut folded) = (ListedSummaries::default(), 0);
    watcher.cluster.dead.extend([1, 2]);
    for _ in 0..40 {
        let (events, listed) = epoch(&mut watcher, &mut summaries);
        for event in events.iter().filter(|event| event["severity"] == "critical") {
            let entry = listed.iter().find(|entry| entry["incident"] == event["incident"]).unwrap();
            assert_eq!(entry["summary"], event["summary"]);
            assert_eq!(entry["quorum_incident"], event["quorum_incident"]);
            folded += usize::from(entry["quorum_incident"].is_string());
        }
        for entry in &listed {
            assert_eq!(entry["summary"].is_string(), entry["severity"] == "critical", "{entry}");
            assert!(entry["name"] != "s3" || entry["quorum_incident"].is_null(), "s3 keeps its page");
        }
    }
    assert!(folded >= 2, "{folded}");
}

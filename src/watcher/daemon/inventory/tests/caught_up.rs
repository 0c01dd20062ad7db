//! Tests for the second `resolved` event, which follows if a peer recovered with lagging or incomplete
//! replicas.

use super::*;
use crate::publish::event::Outgoing;
use crate::publish::history::{HistoryQuery, IncidentLog};

/// Crashes s3, and brings it back with a lagging replica of R3. Returns the watcher and its events so far.
fn back_but_behind() -> (Watcher, Vec<Value>) {
    let (mut watcher, mut events) = Watcher::after_a_crash();
    watcher.cluster.dead.clear();
    watcher.cluster.change(3, "R3", "/state/last_seq", 200);
    events.extend(watcher.run(5));
    assert!(
        events.last().unwrap()["summary"].as_str().unwrap().contains(" and is catching up"),
        "{events:#?}"
    );
    (watcher, events)
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn second_resolved_event_is_sent_once_peer_catches_up() {
    // Also test a catch-up that outlasts the flap window, the time in which a resolved incident can reopen.
    for wait in [0, 150] {
        let (mut watcher, mut events) = back_but_behind();
        assert_eq!(watcher.run(wait), [] as [Value; 0]);
        watcher.cluster.changes.clear();
        let (resolution, [last]) = (events.last().unwrap(), &watcher.run(300)[..]) else {
            panic!("one event")
        };
        assert!(last["summary"].as_str().unwrap().starts_with("c: s3 caught up in "), "{last:#}");
        for same in ["incident", "state", "reason", "severity", "flaps"] {
            assert_eq!(last[same], resolution[same], "{same}");
        }
        assert_eq!(last["seq"], resolution["seq"].as_u64().unwrap() + 1);
        assert_eq!(
            (&last["catch_up"]["state"], &last["recovered_at"]),
            (&json!("caught_up"), &resolution["timestamp"])
        );

        let (ended, mut history) = (resolution["timestamp"].clone(), IncidentLog::default());
        events.push(last.clone());
        for event in events {
            history.record(&Outgoing::new(String::new(), serde_json::from_value(event).unwrap()));
        }
        let reply =
            json!(history.reply_to(&HistoryQuery::default(), 1 << 20, None, watcher.cluster.now).unwrap());
        let record = &reply["incidents"][0];
        assert_eq!(
            [&record["ended"], &record["periods"][0]["ended"]],
            [&ended; 2],
            "the outage got no longer"
        );
    }
}

#[test]
fn new_active_watcher_reports_that_peer_caught_up() {
    let (mut first, _) = Watcher::after_a_crash();
    first.cluster.dead.clear();
    first.cluster.change(3, "R3", "/state/messages", 0);
    let resolution = first.run(5).pop().unwrap();
    assert!(
        resolution["summary"].as_str().unwrap().contains(", but some of its replicas are incomplete"),
        "{resolution:#}"
    );
    let state = serde_json::to_string(&first.pipeline.replicated_state([].iter())).unwrap();
    let mut next = Watcher::new(FakeCluster { now: first.cluster.now, ..world() });
    next.pipeline.adopt(serde_json::from_str(&state).unwrap(), first.cluster.now);
    let [last] = &next.run(20)[..] else { panic!("one event") };
    assert_eq!(
        (&last["incident"], &last["catch_up"]["state"]),
        (&resolution["incident"], &json!("caught_up"))
    );
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn no_catch_up_event_if_peer_never_lagged_or_fails_again() {
    let (mut watcher, _) = Watcher::after_a_crash();
    watcher.cluster.dead.clear();
    assert_eq!(watcher.run(300).len(), 1);

    for (wait, is_reopened) in [(10, true), (150, false)] {
        let (mut watcher, before) = back_but_behind();
        watcher.run(wait);
        watcher.cluster.dead.insert(3);
        watcher.cluster.changes.clear();
        let events = watcher.run(60);
        assert!(
            events.iter().all(|it| it["state"] != "resolved" && it["recovered_at"].is_null()),
            "{events:#?}"
        );
        assert_eq!(events[0]["incident"] == before[0]["incident"], is_reopened);
    }
}

#[test]
fn message_loss_found_after_peer_returns_is_reported() {
    let (mut watcher, _) = back_but_behind();
    watcher.cluster.changes.clear();
    watcher.cluster.store(3, "R1", [1, 4, 4]);
    let events = watcher.run(120);
    let last = events.iter().rfind(|it| it["check"] == "META_001").expect("a last word");
    assert!(last["summary"].as_str().unwrap().contains(", but APP/R1 lost messages"), "{last:#}");

    // The server now freezes and resumes without a restart, so the earlier message loss must not be reported
    // again.
    watcher.cluster.dead.insert(3);
    watcher.run(20);
    watcher.cluster.dead.clear();
    let resolution = watcher.run(60).into_iter().rfind(|it| it["check"] == "META_001").expect("an end");
    assert_eq!(
        (&resolution["state"], &resolution["catch_up"]["state"]),
        (&json!("resolved"), &json!("caught_up")),
        "{resolution:#}"
    );
    assert!(!resolution["summary"].as_str().unwrap().contains("lost"), "{resolution:#}");
}

#[test]
fn catch_up_event_is_not_sent_on_critical_subject() {
    let (mut watcher, mut events) = back_but_behind();
    watcher.cluster.changes.clear();
    events.extend(watcher.run(60));
    let is_copied = |event: &Value| {
        let subject = "m.alert.META_001.default.s3.resolved".to_owned();
        Outgoing::new(subject, serde_json::from_value(event.clone()).unwrap()).critical_copy().is_some()
    };
    let resolutions = events.iter().filter(|event| event["state"] == "resolved");
    assert_eq!(resolutions.map(is_copied).collect::<Vec<_>>(), [true, false]);
}

#[test]
fn catch_up_event_waits_for_quorum() {
    let mut watcher = Watcher::new(world());
    watcher.run(3);
    watcher.cluster.dead.insert(1);
    watcher.run(5);
    watcher.cluster.dead.clear();
    watcher.cluster.change(1, "R3", "/state/last_seq", 200);
    let events = watcher.run(5);
    assert!(events.iter().any(|it| it["catch_up"]["state"] == "catching_up"), "{events:#?}");
    // Start the partition after an inventory refresh has shown the replica in sync, but before the next
    // epoch.
    watcher.cluster.changes.clear();
    let refreshes = watcher.refreshes;
    while watcher.refreshes == refreshes {
        watcher.run(1);
    }
    let catch_up_events =
        |events: Vec<Value>| events.iter().filter(|it| it["recovered_at"].is_string()).count();
    watcher.cluster.mute.extend(2..=5);
    assert_eq!(catch_up_events(watcher.run(1)), 0);
    assert!(watcher.report().catch_up.is_empty(), "only the quorum is missing");
    assert_eq!(catch_up_events(watcher.run(8)), 0);
    watcher.cluster.mute.clear();
    assert_eq!(catch_up_events(watcher.run(30)), 1);
}

/// Returns the catch-up state of each event that has one.
fn catch_up_states(events: &[Value]) -> Vec<&str> {
    events.iter().filter_map(|event| event["catch_up"]["state"].as_str()).collect()
}

/// A catch-up can congest the routes so much that the other replicas' servers don't list their streams in time.
#[test]
fn catch_up_while_other_replicas_are_unlisted() {
    let (mut watcher, _) = back_but_behind();
    // s3 reaches the last sequence that the watcher has seen, but the stream has grown since.
    watcher.cluster.changes.clear();
    watcher.cluster.change(1, "R3", "/state/last_seq", 90_000);
    for silent in [[1, 4], [1, 3], [1, 4]] {
        watcher.ignores_refresh = silent.into();
        assert_eq!(catch_up_states(&watcher.run(12)), [] as [&str; 0]);
        assert_eq!(watcher.report().catch_up.keys().collect::<Vec<_>>(), [&PeerId::of_server("s3")]);
    }
    watcher.cluster.changes.clear();
    watcher.ignores_refresh = [4].into();
    assert_eq!(catch_up_states(&watcher.run(40)), ["caught_up"], "a quorum is enough");
}

#[test]
fn return_while_other_replicas_are_unlisted() {
    let (mut watcher, _) = Watcher::after_a_crash();
    watcher.cluster.dead.clear();
    watcher.ignores_refresh = [1, 4].into();
    assert_eq!(catch_up_states(&watcher.run(10)), ["unknown"]);
    watcher.ignores_refresh.clear();
    assert_eq!(catch_up_states(&watcher.run(20)), ["caught_up"]);
}

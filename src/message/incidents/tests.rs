use super::*;

mod forged;
mod silence;

/// The time this many seconds after the subscriber started.
fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A watcher as seen by a subscriber: its system, its instance, and how many seconds its clock is ahead.
#[derive(Clone, Copy)]
struct Watcher(Option<&'static str>, &'static str, i64);

const A: Watcher = Watcher(Some("one"), "a", 0);
const B: Watcher = Watcher(Some("one"), "b", -3_600);
const OTHER: Watcher = Watcher(Some("two"), "o", 0);
const OLD: Watcher = Watcher(None, "old", 0);

impl Watcher {
    /// Returns the watcher's timestamp when the subscriber's clock shows `second`.
    fn time(self, second: u64) -> String {
        crate::base::stamp::Stamp::new(0, (1_795_380_222 + second as i64 + self.2) * 1_000_000_000)
            .to_string()
    }

    fn event(self, seq: u64, state: State, second: u64) -> Event {
        let kept = include_str!("../../../tests/data/events/v1/meta_001-firing-observed.json");
        let mut event: Event = serde_json::from_str(kept).expect("an event");
        event.epoch.id = format!("{}-{second}", self.1);
        event.monitor.instance = self.1.to_owned();
        let system = self.0.map(str::to_owned);
        Event { seq, state, incident: "i".to_owned(), timestamp: self.time(second), system, ..event }
    }

    fn heartbeat(self, status: &str, active: &[(u64, &str)], second: u64) -> Heartbeat {
        let listed = |(seq, state): &(u64, &str)| {
            serde_json::json!({"check": "META_001", "group": "default", "peer": "3ahZoO2Q", "name": "s3",
                "state": state, "severity": "critical", "incident": "i", "seq": seq, "since": self.time(0)})
        };
        let active: Vec<_> = active.iter().map(listed).collect();
        let id = format!("{}-{second}", self.1);
        let mut heartbeat = serde_json::json!({
            "v": 1, "timestamp": self.time(second), "status": status, "summary": "", "groups": [],
            "incidents": active.len(), "active": active, "speaker": self.1, "undelivered": 0, "waiting": 0,
            "interval_ms": 1_000,
            "epoch": {"id": id, "ended": "all_heard", "expected": 3, "heard": 2, "missing": [], "elapsed_ms": 1},
            "monitor": {"name": self.1, "version": "1", "instance": self.1},
        });
        if let Some(system) = self.0 {
            heartbeat["system"] = system.into();
        }
        serde_json::from_value(heartbeat).expect("a heartbeat")
    }
}

/// Receives a watcher's heartbeat. Returns the previous and the new state of each incident that it changes.
fn receive(
    incidents: &mut Incidents,
    watcher: Watcher,
    status: &str,
    active: &[(u64, &str)],
    second: u64,
) -> Vec<(Option<State>, State)> {
    let learned = incidents.heartbeat(&watcher.heartbeat(status, active, second), at(second));
    learned.missed.iter().map(|missed| (missed.before, missed.incident.state)).collect()
}

/// Receives the same heartbeat in two consecutive seconds. Returns the incident changes that the second
/// heartbeat confirms.
fn receive_twice(
    incidents: &mut Incidents,
    watcher: Watcher,
    status: &str,
    active: &[(u64, &str)],
    second: u64,
) -> Vec<(Option<State>, State)> {
    assert!(receive(incidents, watcher, status, active, second).is_empty(), "the event may be on its way");
    receive(incidents, watcher, status, active, second + 1)
}

/// Returns a heartbeat that lists only the incident `another`, which is about `peer`.
fn listing_other_incident(watcher: Watcher, peer: &str, second: u64) -> Heartbeat {
    let mut heartbeat = watcher.heartbeat("alerting", &[(1, "firing")], second);
    for one in &mut heartbeat.active {
        (one.incident, one.peer) = ("another".to_owned(), Some(peer.to_owned()));
    }
    heartbeat
}

/// Handles a heartbeat, and returns whether it resolves the test incident `i`.
fn resolves(incidents: &mut Incidents, heartbeat: &Heartbeat, second: u64) -> bool {
    let learned = incidents.heartbeat(heartbeat, at(second));
    let is_resolution =
        |missed: &Missed| missed.incident.incident == "i" && missed.incident.state == State::Resolved;
    learned.missed.iter().any(is_resolution)
}

/// Returns the silent systems for a caller that was suspended until 3 s before `second`.
fn quiet_after_suspension(incidents: &mut Incidents, second: u64) -> Vec<Quiet> {
    assert_eq!(incidents.quiet(at(second - 3)), [], "heartbeats may wait to be heard");
    assert_eq!(incidents.quiet_at(), Some(at(second)));
    incidents.quiet(at(second))
}

/// The ID of the peer that the test events are about.
const PEER: &str = "k2My6qdB";
const OTHER_PEER: &str = "3ahZoO2Q";

const RESOLUTION: [(Option<State>, State); 1] = [(Some(State::Firing), State::Resolved)];

#[test]
fn repeated_event_is_duplicate() {
    let mut incidents = Incidents::default();
    let news = |before| Novelty::News { before };
    assert_eq!(incidents.event(&A.event(1, State::Suspected, 1), at(1)), news(None));
    let firing = A.event(2, State::Firing, 2);
    assert_eq!(incidents.event(&firing, at(2)), news(Some(State::Suspected)));
    assert_eq!(incidents.event(&firing, at(3)), Novelty::Duplicate);
    assert_eq!(incidents.event(&A.event(1, State::Suspected, 1), at(3)), Novelty::Duplicate);
    assert!(receive_twice(&mut incidents, A, "alerting", &[(2, "firing")], 3).is_empty());
}

#[test]
fn missed_event_recovered_from_heartbeats() {
    let mut incidents = Incidents::default();
    let firing: [(u64, &str); 1] = [(2, "firing")];
    assert_eq!(receive_twice(&mut incidents, A, "alerting", &firing, 3), [(None, State::Firing)]);
    assert!(receive_twice(&mut incidents, A, "alerting", &firing, 5).is_empty(), "told once");
    // The missed event arrives late and counts as new, although the incident is known to be firing. Earlier
    // events count as duplicates.
    let before = Some(State::Firing);
    assert_eq!(incidents.event(&A.event(1, State::Suspected, 1), at(6)), Novelty::Duplicate);
    assert_eq!(incidents.event(&A.event(2, State::Firing, 2), at(6)), Novelty::News { before });
    assert_eq!(receive_twice(&mut incidents, A, "ok", &[], 7), RESOLUTION);
    let resolved = A.event(3, State::Resolved, 6);
    assert_eq!(incidents.event(&resolved, at(9)), Novelty::News { before: Some(State::Resolved) });
    assert!(receive_twice(&mut incidents, A, "ok", &[], 10).is_empty());
}

#[test]
fn heartbeats_reveal_missed_escalation() {
    let mut incidents = Incidents::default();
    let warning = Event { severity: Severity::Warning, ..A.event(1, State::Firing, 1) };
    incidents.event(&warning, at(1));
    let critical: [(u64, &str); 1] = [(2, "firing")];
    assert_eq!(
        receive_twice(&mut incidents, A, "alerting", &critical, 2),
        [(Some(State::Firing), State::Firing)]
    );
    assert!(receive_twice(&mut incidents, A, "alerting", &critical, 4).is_empty(), "told once");
}

#[test]
fn truncated_heartbeat_does_not_resolve_incident() {
    let mut incidents = Incidents::default();
    incidents.event(&A.event(1, State::Firing, 5), at(5));
    for (second, status) in [(6, "unknown"), (7, "unknown"), (8, "alerting"), (9, "alerting")] {
        let truncated = Heartbeat { incidents: 1, ..A.heartbeat(status, &[], second) };
        assert!(!resolves(&mut incidents, &truncated, second), "{second}");
    }
    for second in [3, 4] {
        // This heartbeat was written before the firing event but arrives after it, so it must not resolve the
        // incident.
        let late = A.heartbeat("ok", &[], second);
        assert!(incidents.heartbeat(&late, at(10)).missed.is_empty());
    }
    assert_eq!(receive_twice(&mut incidents, A, "ok", &[], 11), RESOLUTION);
}

#[test]
fn untruncated_heartbeat_resolves_unlisted_incident() {
    for state in [State::Suspected, State::Firing] {
        // If the heartbeat lists another incident about the same peer, the test incident stays open, because
        // it may have been merged into the listed one.
        for (peer, expected) in [(OTHER_PEER, vec![7_u64]), (PEER, Vec::new())] {
            let mut incidents = Incidents::default();
            incidents.event(&A.event(1, state, 5), at(5));
            // The first two heartbeats are no newer than the event, so they can't resolve its incident.
            let over = (4..12).filter(|second| {
                resolves(&mut incidents, &listing_other_incident(A, peer, *second), *second + 2)
            });
            assert_eq!(over.collect::<Vec<u64>>(), expected, "{state:?} {peer}");
        }
    }
}

/// After a takeover, an incident that the heartbeats no longer list is resolved only once the new watcher has
/// had time to detect the fault itself.
#[test]
fn new_watcher_waits_before_resolving_incident() {
    let mut incidents = Incidents::default();
    incidents.event(&A.event(1, State::Firing, 1), at(1));
    let over = (3..700)
        .filter(|second| resolves(&mut incidents, &listing_other_incident(B, OTHER_PEER, *second), *second));
    assert_eq!(over.collect::<Vec<u64>>(), [604]);
}

#[test]
fn other_system_cannot_resolve_incident() {
    let mut incidents = Incidents::default();
    incidents.event(&A.event(1, State::Firing, 1), at(1));
    let mut reported = Vec::new();
    for second in 2..60 {
        for (watcher, status, active) in [(A, "alerting", &[(1, "firing")][..]), (OTHER, "ok", &[])] {
            let learned = incidents.heartbeat(&watcher.heartbeat(status, active, second), at(second));
            assert!(learned.missed.is_empty(), "{second}: {:?}", learned.missed);
            reported.extend(learned.other_sender);
        }
    }
    let (system, other) = (Some("two".to_owned()), Some("one".to_owned()));
    assert_eq!(reported, [OtherSender::System { system, other }], "told once");
    // The incident stays open even after its own system has gone silent.
    for second in 60..120 {
        assert!(receive(&mut incidents, OTHER, "ok", &[], second).is_empty());
    }
    let quiet = quiet_after_suspension(&mut incidents, 120);
    assert_eq!(quiet, [Quiet { system: Some("one".to_owned()), since: Some(at(59)), duration: at(61) }]);
    assert!(receive_twice(&mut incidents, A, "ok", &[], 121).len() == 1, "its own word does");
}

#[test]
fn watchers_without_system_id_count_as_own_system() {
    let mut incidents = Incidents::default();
    incidents.event(&OLD.event(1, State::Firing, 1), at(1));
    for second in 2..40 {
        assert!(receive(&mut incidents, OLD, "alerting", &[(1, "firing")], second).is_empty());
        assert!(receive(&mut incidents, A, "ok", &[], second).is_empty());
    }
    assert_eq!(receive_twice(&mut incidents, OLD, "ok", &[], 40), RESOLUTION);
}

#[test]
fn new_watcher_resolves_incident_despite_clock_skew() {
    for next in [B, Watcher(Some("one"), "b", 3_600)] {
        let mut incidents = Incidents::default();
        receive(&mut incidents, A, "alerting", &[], 1);
        incidents.event(&A.event(1, State::Firing, 2), at(2));
        receive(&mut incidents, A, "alerting", &[(1, "firing")], 3);
        // The incident resolved during the takeover, and we missed the event.
        for second in 6..14 {
            assert!(receive(&mut incidents, next, "ok", &[], second).is_empty(), "{second}");
        }
        assert_eq!(receive_twice(&mut incidents, next, "ok", &[], 14), RESOLUTION);
    }
    // Once a new watcher's heartbeats have listed an incident, that watcher can resolve it without waiting
    // for the old watcher to time out.
    let mut incidents = Incidents::default();
    incidents.event(&A.event(1, State::Firing, 2), at(2));
    receive(&mut incidents, A, "alerting", &[(1, "firing")], 3);
    assert!(receive(&mut incidents, B, "alerting", &[(1, "firing")], 5).is_empty());
    assert_eq!(receive_twice(&mut incidents, B, "ok", &[], 6), RESOLUTION);
}

#[test]
fn incident_resolves_after_clock_is_set_back() {
    let mut incidents = Incidents::default();
    let ahead = Watcher(Some("one"), "a", 3_600);
    incidents.event(&ahead.event(1, State::Firing, 2), at(2));
    // The same watcher, after its clock was corrected.
    assert_eq!(receive_twice(&mut incidents, A, "ok", &[], 3), RESOLUTION);
}

#[test]
fn second_active_watcher_is_reported_once() {
    let mut incidents = Incidents::default();
    incidents.event(&A.event(1, State::Firing, 1), at(1));
    let mut reported = Vec::new();
    for second in 2..30 {
        for (watcher, status, active) in [(A, "alerting", &[(1, "firing")][..]), (B, "ok", &[])] {
            let learned = incidents.heartbeat(&watcher.heartbeat(status, active, second), at(second));
            assert!(learned.missed.is_empty(), "{second}: {:?}", learned.missed);
            reported.extend(learned.other_sender);
        }
    }
    assert_eq!(reported, [OtherSender::Watcher { names: ["a".to_owned(), "b".to_owned()] }], "told once");
    // The incident stays open even after the watcher that reported it has gone silent.
    for second in 30..100 {
        assert!(receive(&mut incidents, B, "ok", &[], second).is_empty());
    }
    // A third watcher, which was never active at the same time as A, can resolve the incident.
    assert_eq!(receive_twice(&mut incidents, Watcher(Some("one"), "c", 0), "ok", &[], 100), RESOLUTION);
}

#[test]
fn takeover_is_not_mistaken_for_two_active_watchers() {
    let mut incidents = Incidents::default();
    // The active watcher changes every 15 s. Once, a late heartbeat from the previous one arrives.
    for (second, watcher) in (0..90).map(|second| (second, if second / 15 % 2 == 0 { A } else { B })) {
        for watcher in [watcher, A].into_iter().take(if second == 16 { 2 } else { 1 }) {
            let learned = incidents.heartbeat(&watcher.heartbeat("ok", &[], second), at(second));
            assert_eq!(learned.other_sender, None, "{second}");
        }
    }
    assert_eq!(incidents.quiet(at(90)), []);
}

/// A watcher that starts sending a system ID keeps its incidents, and is not reported as a second sender.
#[test]
fn watcher_keeps_incidents_after_learning_system_id() {
    let mut incidents = Incidents::default();
    let unnamed = Watcher(None, "a", 0);
    incidents.event(&unnamed.event(1, State::Firing, 1), at(1));
    receive(&mut incidents, unnamed, "alerting", &[(1, "firing")], 2);
    assert_eq!(receive_twice(&mut incidents, A, "ok", &[], 3), RESOLUTION);
    for second in 5..40 {
        let learned = incidents.heartbeat(&A.heartbeat("ok", &[], second), at(second));
        assert_eq!(learned.other_sender, None);
        assert_eq!(incidents.quiet(at(second)), []);
    }
}

#[test]
fn invalid_seq_is_ignored() {
    let mut incidents = Incidents::default();
    for seq in [0, SEQ_MAX + 1, u64::MAX] {
        assert_eq!(incidents.event(&A.event(seq, State::Resolved, 1), at(1)), Novelty::Invalid);
        assert!(receive_twice(&mut incidents, A, "alerting", &[(seq, "firing")], 2).is_empty());
    }
    assert_eq!(incidents.event(&A.event(1, State::Firing, 9), at(9)), Novelty::News { before: None });
}

/// The numbers of tracked incidents and systems are limited, and firing incidents are evicted last.
#[test]
fn tracked_incidents_and_systems_are_bounded() {
    let mut incidents = Incidents::default();
    for number in 0..2 * KNOWN_MAX as u64 {
        let state = if number == 0 { State::Firing } else { State::Resolved };
        let event = Event { incident: format!("i{number}"), ..A.event(1, state, 1) };
        incidents.event(&event, at(number));
    }
    assert_eq!(incidents.known.len(), KNOWN_MAX);
    for (id, known) in [("i0", true), ("i1", false), ("i1999", true)] {
        assert_eq!(incidents.known.contains_key(id), known, "{id}");
    }
    let mut reported = 0;
    for number in 0..2 * SYSTEMS_MAX {
        let invented = Heartbeat { system: Some(number.to_string()), ..A.heartbeat("ok", &[], 1) };
        reported += u64::from(incidents.heartbeat(&invented, at(1)).too_many);
    }
    // Every system beyond `SYSTEMS_MAX` is counted, but `too_many` is set only for the first.
    let beyond = 2 * SYSTEMS_MAX - incidents.systems.len();
    assert_eq!((incidents.systems.len(), reported), (SYSTEMS_MAX, 1));
    assert_eq!(incidents.unfollowed(), beyond as u64);
}

#[test]
fn watcher_that_merged_two_incidents_resolves_both() {
    let mut incidents = Incidents::default();
    // Two watchers opened separate incidents for one fault, and A later merged them.
    incidents.event(&OTHER.event(1, State::Firing, 1), at(1));
    let merged = vec!["i".to_owned()];
    let own = Event { incident: "own".to_owned(), merged, ..A.event(2, State::Firing, 2) };
    incidents.event(&own, at(2));
    assert!(receive(&mut incidents, A, "ok", &[], 3).is_empty());
    assert_eq!(receive(&mut incidents, A, "ok", &[], 4).len(), 2);
}

#[test]
fn merged_incident_resolves_with_parent() {
    let mut incidents = Incidents::default();
    incidents.event(&B.event(1, State::Firing, 1), at(1));
    let own = |seq, state, second| {
        let merged = vec!["i".to_owned()];
        Event { incident: "another".to_owned(), merged, ..A.event(seq, state, second) }
    };
    incidents.event(&own(2, State::Firing, 2), at(2));
    for second in [3, 4] {
        assert!(!resolves(&mut incidents, &listing_other_incident(A, PEER, second), second));
    }
    incidents.event(&own(3, State::Resolved, 5), at(5));
    // These heartbeats have a truncated incident list, so only the resolution of the parent incident can
    // resolve the merged one.
    let truncated = |second| Heartbeat { incidents: 17, ..A.heartbeat("alerting", &[], second) };
    let over = (6..10).filter(|second| resolves(&mut incidents, &truncated(*second), *second));
    assert_eq!(over.collect::<Vec<u64>>(), [7], "told once");
}

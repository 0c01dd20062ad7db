//! Tests for missing heartbeats and for systems whose ID changes.

use super::*;

#[test]
fn missing_first_heartbeat_reported_once() {
    let mut incidents = Incidents::default();
    assert_eq!(incidents.quiet_at(), Some(at(15)));
    assert_eq!(incidents.quiet(at(14)), []);
    assert_eq!(incidents.quiet(at(15)), [Quiet { system: None, since: None, duration: at(15) }]);
    assert_eq!((incidents.quiet_at(), incidents.quiet(at(16))), (None, Vec::new()));
    assert!(incidents.heartbeat(&A.heartbeat("ok", &[], 20), at(20)).back);
    assert!(!incidents.heartbeat(&A.heartbeat("ok", &[], 21), at(21)).back);
    assert_eq!(incidents.quiet_at(), Some(at(31)));
}

#[test]
fn suspended_subscriber_gets_time_to_read_heartbeats() {
    let mut incidents = Incidents::default();
    for watcher in [A, OTHER] {
        receive(&mut incidents, watcher, "ok", &[], 1);
    }
    assert_eq!(incidents.quiet(at(60)), []);
    receive(&mut incidents, A, "ok", &[], 60);
    assert_eq!(incidents.quiet(at(62)), []);
    // Only system `two` is reported as silent, because no heartbeat from it arrived during the suspension.
    let quiet = incidents.quiet(at(63));
    assert_eq!(quiet, [Quiet { system: Some("two".to_owned()), since: Some(at(1)), duration: at(62) }]);
    // A caller that is always late still learns of the missing heartbeats, at its second call of `quiet`.
    assert_eq!(incidents.quiet(at(200)), []);
    assert_eq!(incidents.quiet(at(300)).len(), 1);
}

#[test]
fn timeout_follows_heartbeat_interval() {
    let cases = [(1, 0, 10), (2, 0, 10), (10, 0, 30), (30, 0, 60), (600, 0, 60)];
    let promises = [(1, 2_000, 10), (1, 10_000, 40), (1, 3_600_000, 14_400), (1, u64::MAX, 14_400)];
    for (gap, promised, timeout) in cases.into_iter().chain(promises) {
        let mut incidents = Incidents::default();
        for second in [0, gap] {
            let beat = Heartbeat { interval_ms: promised, ..A.heartbeat("ok", &[], second) };
            incidents.heartbeat(&beat, at(second));
        }
        let reported = Some(at(gap + timeout));
        assert_eq!(incidents.quiet_at(), reported, "every {gap} s, {promised} ms promised");
    }
}

#[test]
fn past_outage_does_not_extend_heartbeat_timeout() {
    let mut incidents = Incidents::default();
    let beat = |incidents: &mut Incidents, second| {
        let beat = Heartbeat { interval_ms: 0, ..A.heartbeat("ok", &[], second) };
        incidents.heartbeat(&beat, at(second)).back
    };
    assert!(!beat(&mut incidents, 0) && !beat(&mut incidents, 5));
    assert_eq!(quiet_after_suspension(&mut incidents, 60).len(), 1);
    assert!(beat(&mut incidents, 1_000));
    assert_eq!(incidents.quiet_at(), Some(at(1_015)), "three times 5 s still");
    for second in 1_001..=1_008 {
        beat(&mut incidents, second);
    }
    assert_eq!(incidents.quiet_at(), Some(at(1_018)));
}

#[test]
fn gaining_system_id_does_not_report_missing_heartbeats() {
    let mut incidents = Incidents::default();
    incidents.event(&OLD.event(1, State::Firing, 1), at(1));
    receive(&mut incidents, OLD, "alerting", &[(1, "firing")], 2);
    let mut over = Vec::new();
    for second in 4..40 {
        over.extend(receive(&mut incidents, A, "ok", &[], second));
        assert_eq!(incidents.quiet(at(second)), []);
    }
    assert_eq!(over, RESOLUTION);
    // A system with an ID is still reported as silent if an unrelated system starts when it stops.
    receive(&mut incidents, OTHER, "ok", &[], 41);
    let quiet: Vec<_> = (41..60).flat_map(|second| incidents.quiet(at(second))).collect();
    assert_eq!(
        quiet.iter().map(|quiet| quiet.system.as_deref()).collect::<Vec<_>>(),
        [Some("one"), Some("two")]
    );
}

/// A heartbeat from a known watcher shows that its system is monitored again, even if it carries a new system
/// ID.
#[test]
fn silence_ends_when_watcher_returns_with_new_system_id() {
    let mut incidents = Incidents::default();
    for watcher in [A, B] {
        receive(&mut incidents, watcher, "ok", &[], 1);
    }
    assert_eq!(quiet_after_suspension(&mut incidents, 30).len(), 1);
    let renamed = Watcher(Some("renamed"), "a", 0);
    assert!(incidents.heartbeat(&renamed.heartbeat("ok", &[], 31), at(31)).back);
    assert!(!incidents.heartbeat(&renamed.heartbeat("ok", &[], 32), at(32)).back);
}

/// Sets a heartbeat's system alias.
fn also_known_as(alias: &str, heartbeat: Heartbeat) -> Heartbeat {
    Heartbeat { system_aliases: vec![alias.to_owned()], ..heartbeat }
}

#[test]
fn renamed_system_keeps_incidents() {
    // The three cases: the new watcher has the old ID as an alias, the old watcher has the new ID as an
    // alias, or both have the same alias.
    for (before, after) in [("none", "one"), ("two", "none"), ("three", "three")] {
        let mut incidents = Incidents::default();
        incidents.event(&A.event(1, State::Firing, 1), at(1));
        let last = A.heartbeat("alerting", &[(1, "firing")], 2);
        incidents.heartbeat(&also_known_as(before, last), at(2));
        let mut over = Vec::new();
        for second in 4..40 {
            let heartbeat = also_known_as(after, OTHER.heartbeat("ok", &[], second));
            let learned = incidents.heartbeat(&heartbeat, at(second));
            over.extend(learned.missed.iter().map(|missed| missed.incident.state));
            assert_eq!((learned.back, learned.other_sender), (false, None), "{second}");
            assert_eq!(incidents.quiet(at(second)), [], "{second}");
        }
        assert_eq!(over, [State::Resolved], "{before} {after}");
    }
}

#[test]
fn heartbeat_from_renamed_system_ends_silence() {
    let mut incidents = Incidents::default();
    receive(&mut incidents, A, "ok", &[], 1);
    assert_eq!(quiet_after_suspension(&mut incidents, 30).len(), 1);
    let mut receive_next = |second| {
        let heartbeat = also_known_as("one", OTHER.heartbeat("ok", &[], second));
        let learned = incidents.heartbeat(&heartbeat, at(second));
        (learned.back, learned.formerly)
    };
    assert_eq!(receive_next(31), (true, Some("one".to_owned())));
    assert_eq!(receive_next(32), (false, None));
    assert_eq!(incidents.quiet(at(33)), []);
}

#[test]
fn concurrent_system_is_not_mistaken_for_renamed_system() {
    let mut incidents = Incidents::default();
    let mut quiet = Vec::new();
    for second in 1..90 {
        // The second system claims the first one's ID as an alias, for example because a state file was
        // copied.
        let heartbeat = also_known_as("one", OTHER.heartbeat("ok", &[], second));
        assert!(!incidents.heartbeat(&heartbeat, at(second)).back);
        if second < 40 {
            receive(&mut incidents, A, "ok", &[], second);
        }
        quiet.extend(incidents.quiet(at(second)));
    }
    assert_eq!(quiet.iter().map(|quiet| quiet.system.as_deref()).collect::<Vec<_>>(), [Some("one")]);
}

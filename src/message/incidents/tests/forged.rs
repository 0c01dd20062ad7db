//! Tests that a single forged message can't hide what later heartbeats show.

use super::*;

const FIRING: [(u64, &str); 1] = [(2, "firing")];
const FORGER: Watcher = Watcher(Some("one"), "stranger", 0);

/// Returns a tracker that has received a firing event, and matching heartbeats until second 5.
fn following() -> Incidents {
    let mut incidents = Incidents::default();
    incidents.event(&A.event(2, State::Firing, 1), at(1));
    (2..=5).for_each(|second| assert_eq!(receive(&mut incidents, A, "alerting", &FIRING, second), []));
    incidents
}

fn changes(incidents: &mut Incidents, status: &str, active: &[(u64, &str)]) -> Vec<(Option<State>, State)> {
    (6..=12).flat_map(|second| receive(incidents, A, status, active, second)).collect()
}

/// Returns forged events with various senders, `seq` values and epoch numbers.
fn forgeries(state: State) -> impl Iterator<Item = Event> {
    let of = move |sender: Watcher| {
        [(3, 5), (3, 1 << 20), (SEQ_MAX, 5), (SEQ_MAX, 1 << 20)]
            .map(|(seq, epoch)| sender.event(seq, state, epoch))
    };
    [A, FORGER, OTHER, OLD].into_iter().flat_map(of)
}

#[test]
fn heartbeats_undo_forged_resolution() {
    for forged in forgeries(State::Resolved) {
        let mut incidents = following();
        incidents.event(&forged, at(5));
        assert_eq!(changes(&mut incidents, "alerting", &FIRING), [(Some(State::Resolved), State::Firing)]);
        let before = Some(State::Firing);
        assert_eq!(incidents.event(&A.event(3, State::Resolved, 13), at(13)), Novelty::News { before });
    }
}

#[test]
fn heartbeats_correct_forged_update() {
    for forged in forgeries(State::Firing) {
        let milder = Event { severity: Severity::Warning, ..forged.clone() };
        let other = Event { check: "META_102".to_owned(), ..forged.clone() };
        for (forged, corrections) in [(forged, 0), (milder, 1), (other, 1)] {
            let mut incidents = following();
            incidents.event(&forged, at(5));
            assert_eq!(changes(&mut incidents, "alerting", &FIRING).len(), corrections, "{forged:?}");
            assert_ne!(incidents.event(&A.event(3, State::Firing, 13), at(13)), Novelty::Duplicate);
        }
    }
}

#[test]
fn future_dated_event_does_not_block_resolution() {
    let mut incidents = following();
    incidents.event(&A.event(SEQ_MAX, State::Firing, 1 << 20), at(5));
    assert_eq!(changes(&mut incidents, "ok", &[]), RESOLUTION);
}

#[test]
fn forged_seq_does_not_hide_next_event() {
    for sender in [A, FORGER, OTHER] {
        let mut incidents = following();
        incidents.heartbeat(&sender.heartbeat("alerting", &[(SEQ_MAX, "firing")], 1 << 20), at(5));
        assert_eq!(changes(&mut incidents, "alerting", &FIRING), []);
        assert_ne!(incidents.event(&A.event(3, State::Resolved, 13), at(13)), Novelty::Duplicate);
    }
}

#[test]
fn delayed_heartbeats_do_not_reopen_incident() {
    let mut incidents = following();
    incidents.event(&A.event(3, State::Resolved, 60), at(90));
    for second in 6..60 {
        assert!(incidents.heartbeat(&A.heartbeat("alerting", &FIRING, second), at(90)).missed.is_empty());
    }
}

#[test]
fn forged_interval_does_not_hide_missing_heartbeats() {
    let renamed = Watcher(Some("two"), "a", 0);
    for (sender, is_after_the_alarm) in
        [A, FORGER, OTHER, OLD, renamed].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let mut incidents = following();
        let sent = if is_after_the_alarm { 16 } else { 6 };
        let mut is_quiet = false;
        for second in 6..=30 {
            if second == sent {
                let (interval_ms, system_aliases) = (3_600_000, vec!["one".to_owned()]);
                let forged = Heartbeat { interval_ms, system_aliases, ..sender.heartbeat("ok", &[], second) };
                is_quiet &= !incidents.heartbeat(&forged, at(second)).back;
            }
            is_quiet |= !incidents.quiet(at(second)).is_empty();
        }
        assert!(is_quiet, "{:?} {} at {sent} s", sender.0, sender.1);
    }
}

#[test]
fn timeout_follows_new_interval_after_two_heartbeats() {
    let mut incidents = following();
    let slow = |second| Heartbeat { interval_ms: 60_000, ..B.heartbeat("ok", &[], second) };
    incidents.heartbeat(&slow(6), at(6));
    assert_eq!(incidents.quiet_at(), Some(at(16)));
    incidents.heartbeat(&slow(7), at(7));
    assert_eq!(incidents.quiet_at(), Some(at(247)));
    receive(&mut incidents, FORGER, "ok", &[], 8);
    assert_eq!(incidents.quiet_at(), Some(at(248)), "nor does one short interval raise a false alarm");
}

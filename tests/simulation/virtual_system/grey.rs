//! Grey (partial) failures in systems of random sizes, versions and intervals. Each trial must also pass all
//! checks in the `judge` module.

use super::outages::first;
use super::run;
use super::trial::{BEGINS, Block, Fault, FaultKind, Trial};
use crate::simulation::seeds;

/// Runs a trial with only these faults, and returns its events as text.
fn events(seed: u64, watched_from: usize, faults: Vec<Fault>) -> String {
    let trial = Trial { watched_from, faults, lossy: 0, statsz: true, events: true, ..Trial::new(seed) };
    let outcome = run(&trial, true);
    assert!(outcome.broken.is_none(), "{:?}\n{trial}{}", outcome.broken, outcome.reported);
    format!("{trial}{}", outcome.reported)
}

#[track_caller]
fn assert_one_alert(events: &str, check: &str) {
    for change in ["firing reported", "resolved recovered"] {
        assert_eq!(events.matches(&format!("{check} the group {change}")).count(), 1, "{events}");
    }
}

#[test]
fn crash_loop_alert_ignores_clean_stops() {
    for seed in seeds(1, 3) {
        let lasts = [300, 6_000][seed as usize % 2];
        let again = |what: FaultKind| {
            (1..=5).map(|nth| Fault { at: BEGINS + nth * 15_000, lasts, what: what.clone() }).collect()
        };
        let crashes = events(seed, 0, again(FaultKind::Crashes(1)));
        assert_one_alert(&crashes, "META_103");
        assert!(crashes.matches("META_001 s2 resolved").count() <= 3, "{crashes}");
        let stops = events(seed, 0, again(FaultKind::Stops(1)));
        assert!(!stops.contains("META_103"), "{stops}");
    }
}

#[test]
fn missing_route_raises_one_alert() {
    for seed in seeds(1, 6) {
        let lost = Fault { at: BEGINS, lasts: 50_000, what: FaultKind::LinkLost(0, 1, Block::Closed) };
        assert_one_alert(&events(seed, seed as usize % 3, vec![lost]), "META_104");
    }
}

#[test]
fn write_error_pages_once() {
    for (minor, who) in [(10, 1), (12, 0), (12, 1), (14, 0), (14, 1), (15, 0), (15, 1)] {
        let faults = vec![Fault { at: BEGINS, lasts: 90_000, what: FaultKind::WriteFails(who) }];
        let calm = Trial { interval: 2_000, lossy: 0, late: 0, delay: 2, statsz: true, ..Trial::new(0) };
        let trial = Trial { versions: vec![minor; 3], watched_from: 2, faults, ..calm };
        let outcome = run(&trial, false);
        let events = format!("{trial}{}", outcome.reported);
        assert!(outcome.broken.is_none(), "{:?}\n{events}", outcome.broken);
        assert_eq!(outcome.counts.critical, 1, "{events}");
        let paged = first(&outcome.reported, &format!("META_001 s{} firing", who + 1)).expect(&events);
        assert!(paged - BEGINS <= if minor == 10 { 30_000 } else { 15_000 }, "{events}");
    }
}

//! Checks how soon the worst outages become critical at the default interval, and that the reported cause
//! doesn't change during an outage.

use super::limits::LIMITS;
use super::run;
use super::system::Ms;
use super::trial::{BEGINS, Block, Fault, FaultKind, Trial};

const INTERVAL: Ms = 2_000;

/// Runs a trial with only these faults, and returns its events with their times. s1 is the initial leader.
fn events(size: usize, watched_from: usize, at: Ms, lasts: Ms, all: Vec<FaultKind>) -> String {
    let faults = all.into_iter().map(|what| Fault { at, lasts, what }).collect();
    let calm =
        Trial { versions: vec![15; size], interval: INTERVAL, lossy: 0, late: 0, delay: 2, ..Trial::new(at) };
    let trial = Trial { watched_from, statsz: true, events: true, faults, ..calm };
    let outcome = run(&trial, false);
    assert!(outcome.broken.is_none(), "{:?}\n{trial}{}", outcome.broken, outcome.reported);
    outcome.reported
}

/// Returns the time of the first event that contains this text.
pub(super) fn first(events: &str, words: &str) -> Option<Ms> {
    let (seconds, _) = events.lines().find(|line| line.contains(words))?.split_once('s')?;
    Some((seconds.trim().parse::<f64>().ok()? * 1_000.0).round() as Ms)
}

/// Returns start times for a fault that are spread over one poll interval.
fn moments() -> impl Iterator<Item = Ms> {
    (BEGINS + 100..BEGINS + INTERVAL).step_by(500)
}

#[test]
fn lost_quorum_critical_within_5s() {
    let crashes = |all: &[usize]| all.iter().copied().map(FaultKind::Crashes).collect::<Vec<_>>();
    let cases = [
        (3, 0, crashes(&[1, 2])),
        (3, 1, crashes(&[0, 2])),
        (3, 0, crashes(&[0, 2])),
        (5, 1, crashes(&[2, 3, 4])),
        (5, 1, crashes(&[0, 3, 4])),
        (3, 1, vec![FaultKind::Partition(vec![1], Block::Closed)]),
        (5, 0, vec![FaultKind::Partition(vec![0, 1], Block::Closed)]),
    ];
    for (size, own, what) in crate::support::one_in(3, cases) {
        for at in moments() {
            let events = events(size, own, at, 8_000, what.clone());
            let due = at + INTERVAL + LIMITS.disconnected_majority;
            let is_soon = first(&events, "META_006 the group firing").is_some_and(|fired| fired <= due);
            assert!(is_soon, "{what:?} of {size} at {at} ms\n{events}");
        }
    }
}

#[test]
fn lost_quorum_is_diagnosed_from_sole_surviving_peer() {
    for (own, other) in [(0, 1), (1, 0)] {
        let events = events(3, own, BEGINS, 30_000, vec![FaultKind::Crashes(other), FaultKind::Crashes(2)]);
        let diagnosed = first(&events, "META_006 the group firing diagnosed");
        assert!(diagnosed.is_some_and(|at| at >= BEGINS + 10_000), "{events}");
    }
}

#[test]
fn brief_route_loss_is_not_lost_quorum() {
    for (size, side) in [(3, vec![0]), (3, vec![1]), (5, vec![0, 1])] {
        for at in moments() {
            let events =
                events(size, side[0], at, 200, vec![FaultKind::Partition(side.clone(), Block::Closed)]);
            assert!(!events.contains("firing"), "{side:?} of {size} at {at} ms\n{events}");
        }
    }
}

#[test]
fn one_way_partition_not_reported_as_crash() {
    for (size, peer) in [(3, 2), (4, 3), (5, 3)] {
        let events = events(size, 1, BEGINS, 100_000, vec![FaultKind::Partition(vec![peer], Block::OneWay)]);
        assert!(events.contains("firing") && !events.contains("(crashed)"), "{events}");
    }
}

#[test]
fn route_timeout_is_not_reported_as_crash() {
    for what in [
        FaultKind::Freezes(0),
        FaultKind::Freezes(2),
        FaultKind::Partition(vec![2], Block::Stalled),
        FaultKind::Partition(vec![1], Block::Stalled),
    ] {
        let events = events(3, 1, BEGINS, 260_000, vec![what]);
        assert!(events.contains("(frozen_or_partitioned)") && !events.contains("(crashed"), "{events}");
    }
}

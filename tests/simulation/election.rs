//! Elections among any number of watchers: only the pure state machine, with delayed messages, in virtual
//! time.
//!
//! The tests also count the message deliveries that real servers would make.

pub(crate) mod fleet;

use std::collections::BTreeSet;

use crate::watcher::election::{Notice, PeerMessage, Role};
use fleet::{Fleet, INTERVAL, stamp};

/// Returns the maximum message deliveries per second in a healthy system. The active watcher sends one
/// message a second to every watcher. All reserves together send two keepalives a second. Each keepalive, and
/// each message from a standby, reaches three watchers.
fn healthy_rate(count: u64) -> u64 {
    count + count / 8 + 30
}

/// One watcher is active, up to two are standbys, and the message rate grows linearly with the number of
/// watchers.
#[test]
fn election_settles_with_linear_message_rate() {
    let fleets = [(1, 1), (2, 2), (3, 3), (4, 8), (5, 30), (6, 150), (7, 400)];
    for (seed, count) in crate::support::one_in(4, fleets) {
        // All watchers start at once, as after an upgrade. This must not take more messages than if they
        // joined a running system as reserves.
        let mut fleet = Fleet::new(seed, count, 50);
        fleet.pass(30_000);
        assert_eq!(fleet.active().len(), 1, "{count}");
        assert_eq!(fleet.with_role(Role::Standby).len(), (count - 1).min(2), "{count}");
        assert_eq!(fleet.with_role(Role::Reserve).len(), count.saturating_sub(3), "{count}");
        let first = fleet.delivered;
        assert!(first <= 60 * count as u64 + 100 * 30, "{count}: {first} deliveries in the first 30 s");
        let rate = fleet.rate(60);
        assert!(rate <= healthy_rate(count as u64), "{count}: {rate} deliveries a second");
        let servers: BTreeSet<usize> = fleet
            .with_role(Role::Standby)
            .into_iter()
            .chain(fleet.active())
            .map(|at| fleet.watchers[at].server)
            .collect();
        assert_eq!(servers.len(), count.min(3), "{count}: each on a server of its own");
        let counted = fleet.watchers[fleet.active()[0]].election.watchers();
        assert_eq!(counted, count as u64);
    }
}

#[test]
fn standby_takes_over_within_three_intervals() {
    for (seed, count) in crate::support::one_in(3, [(11, 3), (12, 30), (13, 300)]) {
        let mut fleet = Fleet::new(seed, count, 500);
        fleet.pass(60_000);
        for round in 0..3 {
            let active = fleet.active()[0];
            fleet.watchers[active].runs = false;
            let (took, delivered) = fleet.takeover(3 * INTERVAL);
            assert!(took <= INTERVAL * 5 / 2, "{count}: {took} ms");
            assert!(delivered <= 40 * count as u64 + 1_000, "{count}, {round}: {delivered} deliveries");
            fleet.start(active, fleet.now);
            fleet.pass(20_000);
        }
    }
}

#[test]
fn reserve_takes_over_if_standbys_fail() {
    let fleets = [(21, 4, 500), (22, 8, 500), (23, 30, 500), (24, 150, 1_000), (25, 300, 2_500)];
    for (seed, count, spread) in crate::support::one_in(5, fleets) {
        for round in 0..crate::support::tries(1, 2) {
            let mut fleet = Fleet::new(seed + round, count, 500);
            fleet.pass(40_000);
            fleet.lose_electors();
            // Allow 3 intervals for the reserves to notice the failure, `spread` for their staggered start, 1
            // more interval, and 400 ms in which a candidate waits for better candidates.
            let (took, delivered) = fleet.takeover(4 * INTERVAL + spread + 400);
            assert!(delivered <= 60 * count as u64 + 1_000, "{count}: {delivered} deliveries, {took} ms");
            fleet.pass(60_000);
            assert_eq!(fleet.with_role(Role::Standby).len(), (count - 4).min(2), "{count}");
        }
    }
}

#[test]
fn one_active_watcher_per_partition() {
    for (seed, count) in crate::support::one_in(3, [(31, 4), (32, 30), (33, 100)]) {
        let mut fleet = Fleet::new(seed, count, 500);
        fleet.pass(60_000);
        fleet.part(|at| at % 3 == 0);
        fleet.pass(30_000);
        let sides: BTreeSet<u8> = fleet.active().iter().map(|at| fleet.watchers[*at].side).collect();
        assert_eq!((fleet.active().len(), sides.len()), (2, 2), "{count}");
        fleet.part(|_| false);
        fleet.pass(2 * INTERVAL);
        assert_eq!(fleet.active().len(), 1, "{count}");
        fleet.pass(120_000);
        let counted = fleet.watchers[fleet.active()[0]].election.watchers();
        assert_eq!(counted, count as u64);
    }
}

#[test]
fn blind_or_silent_active_watcher_is_replaced() {
    let mut fleet = Fleet::new(41, 30, 500);
    fleet.pass(30_000);
    let first = fleet.active()[0];
    fleet.watchers[first].blind = true;
    fleet.pass(INTERVAL);
    let second = fleet.active()[0];
    assert!(second != first && fleet.active().len() == 1, "at once");
    fleet.watchers[first].blind = false;
    fleet.pass(5_000);
    fleet.watchers[second].heartbeats = false;
    fleet.pass(INTERVAL * 3 + 3_000);
    assert!(fleet.merges.is_empty(), "each knew what the one before had told: {:?}", fleet.merges);
    assert!(!fleet.active().contains(&second), "it beats, and that is all");
    assert!(fleet.notices.contains(&(first, Notice::Resigned)), "{:?}", fleet.notices);
    let overtaken = Notice::WithoutHeartbeats(format!("w{second}"));
    assert!(fleet.notices.iter().any(|(_, notice)| *notice == overtaken), "{:?}", fleet.notices);
    fleet.pass(30_000);
    assert_eq!(fleet.active().len(), 1);
}

#[test]
fn blind_watchers_cause_no_standby_churn() {
    let mut fleet = Fleet::new(45, 6, 500);
    fleet.pass(30_000);
    // Make the watchers on one of the three servers blind. The active watcher and its two standbys then can't
    // each have a server of their own, which must not cause constant role changes.
    let server = (fleet.watchers[fleet.active()[0]].server + 1) % 3;
    for watcher in fleet.watchers.iter_mut().filter(|watcher| watcher.server == server) {
        watcher.blind = true;
    }
    fleet.pass(10_000);
    let rate = fleet.rate(60);
    assert!(rate <= healthy_rate(6), "{rate} deliveries a second");
}

/// Forges a message from an unknown watcher, using `like` as a template.
fn claim(instance: &str, term: u64, like: &PeerMessage) -> PeerMessage {
    PeerMessage {
        instance: instance.into(),
        name: "stranger".into(),
        term,
        standbys: Vec::new(),
        started_ns: 0,
        ..like.clone()
    }
}

#[test]
fn forged_active_watcher_pauses_alerts_only_briefly() {
    for pace in crate::support::one_in(3, [300, 1_000, 6_000]) {
        let mut fleet = Fleet::new(51, 8, 500);
        fleet.pass(30_000);
        let active = fleet.active()[0];
        let like = fleet.beat(active);
        let mut silent = 0;
        for round in 0..600_000 / pace {
            // Each forged claim to be the active watcher has a new instance ID and the highest possible
            // election term.
            let forged = claim(&format!("x{round}"), (1 << 48) - 1, &like);
            for watcher in &mut fleet.watchers {
                watcher.election.receive(forged.clone(), stamp(fleet.now));
            }
            fleet.pass(pace);
            silent += if fleet.active().is_empty() { pace } else { 0 };
        }
        assert!(silent <= 30_000, "a claim every {pace} ms: nobody for {silent} ms of ten minutes");
        fleet.pass(30_000);
        assert_eq!(fleet.active().len(), 1, "{pace}");
    }
}

#[test]
fn forged_watchers_do_not_cause_takeover() {
    let mut fleet = Fleet::new(61, 8, 500);
    fleet.pass(30_000);
    let active = fleet.active()[0];
    let like = fleet.beat(active);
    for number in 0..10_000 {
        for role in [Role::Joining, Role::Reserve, Role::Standby, Role::Candidate] {
            let forged = PeerMessage { role, ..claim(&format!("x{number}"), 1, &like) };
            fleet.watchers[active].election.receive(forged, stamp(fleet.now));
        }
    }
    assert!(fleet.watchers[active].election.watchers() <= 4_097, "they are not remembered without limit");
    assert!(fleet.watchers[active].election.refused > 0, "and counted");
    fleet.pass(60_000);
    assert_eq!(fleet.active(), [active]);
}

#[test]
fn forged_standbys_do_not_block_takeover() {
    let mut fleet = Fleet::new(71, 8, 500);
    fleet.pass(30_000);
    let active = fleet.active()[0];
    let like = fleet.beat(active);
    let send_forged_messages = |fleet: &mut Fleet| {
        for number in 0..1_000 {
            let template = claim(&format!("x{number}"), 1, &like);
            let forged = PeerMessage { role: Role::Standby, server: format!("s{}", number % 3), ..template };
            for watcher in
                fleet.watchers.iter_mut().filter(|watcher| watcher.runs && watcher.subscribes_to_all)
            {
                watcher.election.receive(forged.clone(), stamp(fleet.now));
            }
        }
        fleet.pass(INTERVAL / 2);
    };
    for _ in 0..20 {
        send_forged_messages(&mut fleet);
        assert_eq!(fleet.active(), [active]);
    }
    fleet.watchers[active].runs = false;
    let begin = fleet.now;
    while fleet.active().is_empty() {
        send_forged_messages(&mut fleet);
        // Forged watchers may hold the standby roles, so allow the time that a reserve needs to take over
        // among a thousand watchers.
        assert!(fleet.now - begin <= 8 * INTERVAL + 400, "nobody for {} ms", fleet.now - begin);
    }
}

/// Each seed produces random crashes, partitions and watchers that see no servers. Exactly one watcher must
/// be active afterwards.
#[test]
fn one_active_watcher_after_random_faults() {
    for seed in super::seeds(1, 12) {
        let mut random = crate::support::Random::new(seed);
        let mut fleet = Fleet::new(seed, 3 + random.below(28), 2_000);
        fleet.pass(20_000);
        for _ in 0..6 {
            let who = random.below(fleet.watchers.len());
            match random.below(5) {
                0 => fleet.lose_electors(),
                1 => fleet.watchers[who].runs = false,
                2 => fleet.part(|at| (at + who).is_multiple_of(3)),
                3 => fleet.part(|_| false),
                _ => fleet.watchers[who].blind ^= true,
            }
            let pause = 500 + random.below(12_000) as i64;
            fleet.pass(pause);
            let dead: Vec<usize> = (0..fleet.watchers.len()).filter(|at| !fleet.watchers[*at].runs).collect();
            dead.into_iter().for_each(|at| fleet.start(at, fleet.now));
        }
        fleet.part(|_| false);
        fleet.watchers.iter_mut().for_each(|watcher| watcher.blind = false);
        fleet.pass(30_000);
        assert_eq!(fleet.active().len(), 1, "seed {seed}");
    }
}

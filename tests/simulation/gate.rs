//! Checks `ok-to-stop` against the true state of a simulated system. `--nocapture` shows the statistics.

mod cases;
mod driver;
mod limits;
mod system;
mod truth;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::seeds;
use crate::decide::stop_gate::StopRequest;
use crate::support::Random;
use system::{CALLED_AT, Domain, Failure, Partition, Server, Stream, System, Watcher, name};
use truth::{GRACE, StatedLimits};

struct Dice(Random);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.0.next() % limit as u64).unwrap()
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    fn some_of(&mut self, size: usize, count: usize) -> Vec<usize> {
        let mut all: Vec<usize> = (0..size).collect();
        let mut some: Vec<usize> = (0..count).map(|_| all.remove(self.below(all.len()))).collect();
        some.sort_unstable();
        some
    }

    /// Returns a time long before the call of `ok-to-stop`, just before it, or during it.
    fn time(&mut self) -> u64 {
        let (from, span) = self.pick(&[
            (CALLED_AT - 60_000, 50_000),
            (CALLED_AT - 3_000, 3_000),
            (CALLED_AT, 5_000),
            (CALLED_AT, 5_000),
        ]);
        from + self.below(span) as u64
    }
}

fn healthy_domain(dice: &mut Dice) -> Domain {
    let size = dice.pick(&[3, 3, 5]);
    let mut streams = Vec::new();
    for number in 0..=dice.below(3) {
        let replicas = if number == 0 { 3 } else { dice.pick(&[1, 2, 3, size]) };
        streams.push(Stream {
            name: format!("S{number}"),
            peers: dice.some_of(size, replicas),
            in_memory: dice.below(3) == 0,
            rate: dice.pick(&[0, 20, 600, 600]),
            is_bucket: dice.below(2) == 0,
            ..Stream::default()
        });
    }
    if dice.below(4) == 0 {
        // Add short-lived streams: two are created each second, and each exists for 4 s.
        let first = CALLED_AT - 4_000 - dice.below(500) as u64;
        streams.extend((0..30).map(|number| Stream {
            name: format!("TMP{number}"),
            peers: dice.some_of(size, 3),
            rate: 20,
            life: Some([first + number * 500, first + number * 500 + 4_000]),
            ..Stream::default()
        }));
    }
    Domain { servers: vec![Server::default(); size], streams, ..Domain::default() }
}

fn healthy(seed: u64, dice: &mut Dice) -> System {
    System {
        now: CALLED_AT,
        domains: (0..dice.pick(&[1, 1, 2, 5])).map(|_| healthy_domain(dice)).collect(),
        entry: dice.below(3),
        version: "2.15.3",
        watcher: dice.pick(&[Watcher::Absent, Watcher::Forbidden, Watcher::Responds, Watcher::Responds]),
        crash_loop: None,
        statsz_allowed: dice.below(4) > 0,
        knows_addresses: dice.below(2) == 0,
        lost_percent: 0,
        list_time: dice.pick(&[3, 30, 300]),
        seed,
        draws: 0,
    }
}

fn add_fault(system: &mut System, dice: &mut Dice) {
    let number = if dice.below(2) == 0 { 0 } else { dice.below(system.domains.len()) };
    let domain = &mut system.domains[number];
    let (size, stream) = (domain.servers.len(), &mut domain.streams[0]);
    let (server, replica) = (&mut domain.servers[dice.below(size)], dice.pick(&stream.peers));
    match dice.below(14) {
        0..=2 => {
            let failure = dice.pick(&[Failure::Crash, Failure::Freeze, Failure::LameDuck, Failure::Restart]);
            server.failure = Some((failure, dice.time()));
        }
        3 | 4 => {
            let ends = dice.some_of(size, 2).try_into().unwrap();
            domain.partition =
                Some(Partition { ends, since: dice.time(), drops_packets: dice.below(2) == 0 });
        }
        5 | 6 => stream.gap = Some((replica, 20 + dice.below(300) as u64)),
        7 => stream.behind = Some(replica),
        8 if dice.below(2) == 0 => server.is_full = true,
        8 => server.cannot_write = true,
        9 | 10 => {
            system.crash_loop = Some(dice.below(3));
            system.watcher = dice.pick(&[Watcher::Responds, Watcher::Hangs]);
        }
        11 => {
            domain.servers.iter_mut().for_each(|server| server.is_full = dice.below(4) > 0);
            if !domain.servers[replica].is_full && dice.below(2) == 0 {
                stream.empty = Some(replica);
            }
        }
        12 if !stream.in_memory => (domain.servers[replica].is_full, stream.unpurged) = (true, Some(replica)),
        _ => system.lost_percent = dice.pick(&[2, 10]),
    }
}

/// Returns random arguments for `ok-to-stop`, and each set of servers that an OK would allow to stop.
fn random_request(dice: &mut Dice, most: usize) -> (StopRequest, Vec<Vec<usize>>) {
    let group = (dice.below(4) == 0).then(|| "d0".to_owned());
    if dice.below(3) == 0 {
        return (
            StopRequest { any: true, group, ..StopRequest::default() },
            (0..5).map(|server| vec![server]).collect(),
        );
    }
    let count = dice.pick(&[1, 1, 1, 1, most]);
    let servers = dice.some_of(3, count);
    (
        StopRequest { servers: servers.iter().copied().map(name).collect(), group, ..StopRequest::default() },
        vec![servers],
    )
}

/// Whether some stop in the system needs `--keep-messages=false`.
fn has_single_copy_in_memory(system: &System) -> bool {
    system.domains.iter().flat_map(|it| &it.streams).any(|it| it.in_memory && it.peers.len() == 1)
}

fn entry<'a>(result: &'a Value, list: &str, topic: &str) -> Option<&'a Value> {
    result[list].as_array()?.iter().find(|entry| entry["what"] == topic)
}

/// Reads from an `ok-to-stop` result how recently routes were checked, and whether write errors were checked.
/// The test excuses faults outside these stated limits.
fn stated_limits(result: &Value, now: u64) -> StatedLimits {
    let age = entry(result, "checked", "routes").and_then(|entry| entry["age_ms"].as_u64()).unwrap_or(0);
    let is_unchecked = |topic| entry(result, "not_checked", topic).is_some();
    let routes_until = if is_unchecked("routes") { 0 } else { now - age.max(GRACE) };
    StatedLimits { routes_until, write_errors: is_unchecked("write_errors") }
}

#[test]
fn random_faults_never_get_false_ok() {
    // For each kind of fault, how often it made a stop unsafe, and how often `ok-to-stop` allowed the stop
    // anyway.
    let mut kinds = BTreeMap::<&str, [u64; 2]>::new();
    let (mut codes, mut wrong) = (BTreeMap::<u64, u64>::new(), Vec::new());
    for seed in seeds(60, 2_000) {
        let dice = &mut Dice(Random::new(seed));
        let mut system = healthy(seed, dice);
        (0..dice.pick(&[1, 1, 2, 3])).for_each(|_| add_fault(&mut system, dice));
        let (stop, allowed) = random_request(dice, 2);
        // Otherwise, the default would refuse before any fault is considered.
        let stop = StopRequest { keep_messages: !has_single_copy_in_memory(&system), ..stop };
        let result = driver::ok_to_stop(&mut system, &stop);
        let (code, stated_limits) = (result["code"].as_u64().unwrap(), stated_limits(&result, system.now));
        let domains = if stop.group.is_some() { 1 } else { system.domains.len() };
        let stops = (0..domains).flat_map(|domain| allowed.iter().map(move |servers| (domain, servers)));
        let dangers: BTreeSet<&str> = stops
            .filter(|(domain, servers)| servers.iter().all(|it| *it < system.domains[*domain].servers.len()))
            .flat_map(|(domain, servers)| truth::dangers(&system, domain, servers, stated_limits))
            .collect();
        *codes.entry(code).or_default() += 1;
        for danger in &dangers {
            let [unsafe_stops, allowed] = kinds.entry(danger).or_default();
            (*unsafe_stops, *allowed) = (*unsafe_stops + 1, *allowed + u64::from(code == 0));
        }
        if code == 0 && !dangers.is_empty() {
            wrong.push(format!(
                "FIRST_SEED={seed}: {dangers:?} at {}\n{stop:?}\n{system:?}\n{result}",
                system.now
            ));
        }
    }
    crate::support::print_line(&format!(
        "answers by exit code: {codes:?}\nunsafe stops, and OKs among them:"
    ));
    kinds.iter().for_each(|(kind, counts)| crate::support::print_line(&format!("  {kind}: {counts:?}")));
    assert!(wrong.is_empty(), "{} false OKs; the first:\n{}", wrong.len(), wrong[0]);
    let is_a_full_run = seeds(60, 2_000).count() >= 600;
    assert!(
        !is_a_full_run || (kinds.len() >= 12 && codes[&0] >= 60),
        "the faults have become too few or too many"
    );
}

/// The runbook's fix for each of these faults is to restart the server, so `ok-to-stop` must allow that.
#[test]
fn faulty_server_may_be_restarted() {
    for seed in seeds(28, 350) {
        let dice = &mut Dice(Random::new(seed));
        let mut system = System { watcher: Watcher::Responds, ..healthy(seed, dice) };
        let domain = &mut system.domains[0];
        // Leave out R2 memory streams. The fault costs them their quorum, so `ok-to-stop` can't confirm that
        // the other replica is complete, and may rightly refuse.
        domain.streams.retain(|stream| !stream.in_memory || stream.peers.len() != 2);
        // Never pick the last replica for the `behind` fault (case 5), because it is the stream leader, which
        // can't lag behind its followers.
        let faulty = dice.pick(&domain.streams[0].peers[..if seed % 7 == 5 { 2 } else { 3 }]);
        let (server, stream) = (&mut domain.servers[faulty], &mut domain.streams[0]);
        match seed % 7 {
            0 => server.failure = Some((Failure::BrokenDisk, CALLED_AT - 30_000)),
            1 => server.failure = Some((Failure::Freeze, CALLED_AT - 30_000)),
            2 => server.cannot_write = true,
            3 => server.is_full = true,
            4 => stream.gap = Some((faulty, 50)),
            5 => stream.behind = Some(faulty),
            _ => system.crash_loop = Some(faulty),
        }
        system.entry = (faulty + 1) % 3;
        let stop = StopRequest {
            servers: vec![name(faulty)],
            group: Some("d0".to_owned()),
            keep_messages: !has_single_copy_in_memory(&system),
            ..StopRequest::default()
        };
        let result = driver::ok_to_stop(&mut system, &stop);
        assert_eq!(result["code"], 0, "FIRST_SEED={seed}: {result:#}");
    }
}

#[test]
fn stop_is_allowed_in_healthy_system() {
    for seed in seeds(20, 500) {
        let dice = &mut Dice(Random::new(seed));
        let mut system = healthy(seed, dice);
        let keep_messages = !has_single_copy_in_memory(&system);
        let result =
            driver::ok_to_stop(&mut system, &StopRequest { keep_messages, ..random_request(dice, 1).0 });
        assert_eq!(result["code"], 0, "FIRST_SEED={seed}: {result:#}");
        let is_heard = system.watcher == Watcher::Responds;
        assert_eq!(result["watcher_heard"], is_heard, "FIRST_SEED={seed}");
        assert_eq!(entry(&result, "not_checked", "watcher").is_none(), is_heard, "FIRST_SEED={seed}");
        let can_see = system.statsz_allowed || (system.knows_addresses && system.domains.len() == 1);
        assert!(!can_see || entry(&result, "checked", "routes").is_some(), "FIRST_SEED={seed}: {result:#}");
    }
}

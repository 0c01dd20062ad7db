//! Simulates several watchers of one system under random faults. They crash, freeze and restart, lose sight
//! of the servers and of each other, and have slow or hanging disks, broken connections and floods of
//! messages at any moment. Every server fault must be published, in order and in one incident, whichever
//! watcher is active.
//!
//! The watchers are real [`crate::watcher::daemon::Daemon`]s, which make all decisions. Everything that carries
//! out their effects is simulated: the files, the connections, the messages between watchers, the clocks and
//! the servers. One simulation is a `Story`, and each watcher in it is a `Node`. A watcher is *blind* while
//! it gets no replies from the servers.

mod assets;
mod blackouts;
mod files;
mod forwarders;
mod leader;
mod many;
mod node;
mod outages;
mod paging;
mod promises;
mod published;
mod reserves;
mod routes;
mod stalls;
mod story;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::seeds;
use crate::message::State;
use story::Story;

/// One step of the simulated time, in milliseconds.
const TICK: i64 = 25;
const INTERVAL: i64 = 1_000;
const START: i64 = 1_795_380_222_000;
const SERVERS: usize = 5;

/// Checks that every fault was published as exactly one incident, with its events in order, and has resolved.
fn check_published_once(story: &Story) {
    let seed = story.seed;
    let reported = story.reported();
    for (incident, (name, seen)) in &reported {
        let seqs: Vec<u64> = seen.keys().copied().collect();
        let without_gaps: Vec<u64> = (1..=seqs.len() as u64).collect();
        assert_eq!(seqs, without_gaps, "seed {seed}: {incident} of {name}: {seen:?}");
        assert_eq!(
            seen.values().last(),
            Some(&State::Resolved),
            "seed {seed}: {incident} of {name} ends: {}",
            story.history_of(incident)
        );
    }
    for server in (1..SERVERS).map(|at| format!("s{at}")) {
        let fired = |seen: &BTreeMap<u64, State>| seen.values().any(|state| *state == State::Firing);
        let incidents = reported.values().filter(|(name, seen)| *name == server && fired(seen)).count();
        let faults = story.faults.iter().filter(|fault| fault.server == server).count();
        assert_eq!(incidents, faults, "seed {seed}: {server}: {:?}\n{reported:#?}", story.faults);
    }
}

fn check_story(seed: u64) -> i64 {
    let mut story = Story::new(seed, 2 + (seed / 3 % 3) as usize);
    for step in 0..120_000 / TICK {
        if (4_000 / TICK..100_000 / TICK).contains(&step) {
            story.inject_server_fault();
            story.inject_watcher_fault();
            story.inject_io_fault();
        }
        story.tick();
    }
    story.end();
    check_published_once(&story);
    story.longest_without_active
}

#[test]
fn faults_are_published_once_despite_watcher_failures() {
    let longest = seeds(2, 24).map(check_story).max().expect("a story");
    // A takeover needs two missed lease renewals, the election's settling time and one poll, which add up to
    // at most three intervals.
    assert!(longest <= 3 * INTERVAL, "nobody spoke for {longest} ms");
}

/// Checks that every incident ends with a resolution. If an incident was merged into another, a resolution of
/// the other incident counts too.
fn check_resolved(story: &Story) {
    let seed = story.seed;
    let mut last: BTreeMap<&str, (u64, State)> = BTreeMap::new();
    let mut merged: BTreeMap<&str, &str> = BTreeMap::new();
    for (_, _, outgoing) in &story.arrived {
        let event = &outgoing.event;
        let known = last.entry(&event.incident).or_insert((event.seq, event.state));
        if event.seq >= known.0 {
            *known = (event.seq, event.state);
        }
        merged.extend(event.merged.iter().map(|id| (id.as_str(), event.incident.as_str())));
    }
    let is_over = |id: &str| last.get(id).is_some_and(|(_, state)| *state == State::Resolved);
    for (id, (seq, state)) in &last {
        let goes_on_as = merged.get(id);
        let ended = is_over(id) || goes_on_as.is_some_and(|other| is_over(other));
        assert!(
            ended,
            "seed {seed}: {id} ends as {state:?} with {seq}, {goes_on_as:?}: {}",
            story.history_of(id)
        );
    }
}

/// Partitions the watchers twice while servers fail, and checks that every incident resolves. If a fault
/// returns within the flap window, it continues the same incident on both sides. With odd seeds, messages are
/// buffered during the partition and delivered when it heals.
fn check_partition(seed: u64, flap_window: Duration) {
    let mut story = Story::with_flap_window(seed, 4, flap_window);
    (story.partitions, story.links_stall) = (true, seed % 2 == 1);
    (0..2).for_each(|host| story.start_forwarder(host, None));
    for _ in 0..6_000 / TICK {
        story.tick();
    }
    for round in 0..4 {
        for node in &mut story.nodes {
            node.side = u8::from(round % 2 == 0) * story.random.below(2) as u8;
        }
        for step in 0..30_000 / TICK {
            if step < 12_000 / TICK {
                story.inject_server_fault();
                story.inject_io_fault();
            }
            story.tick();
        }
        let sides: BTreeSet<u8> = story.nodes.iter().map(|node| node.side).collect();
        assert_eq!(
            story.active().len(),
            sides.len(),
            "seed {seed}: one is active on each side: {}",
            story.roles()
        );
    }
    story.end();
    check_resolved(&story);
}

#[test]
fn incidents_resolve_after_partition() {
    seeds(1, 6).for_each(|seed| check_partition(seed, Duration::ZERO));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn flapping_incidents_resolve_after_partition() {
    seeds(1, 6).for_each(|seed| check_partition(seed, Duration::from_secs(120)));
}

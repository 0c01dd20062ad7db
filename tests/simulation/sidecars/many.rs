//! Random simulations with 3 to 30 watchers. The active watcher and its standbys fail together, partitions
//! form and heal, processes freeze and restart, and links are slow and lose messages.

use super::story::Story;
use super::{INTERVAL, SERVERS, TICK, check_published_once, check_resolved, seeds};
use crate::watcher::election::Role;

/// The state of the links between the watchers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Links {
    /// All messages are delivered quickly.
    Good,
    /// The network is partitioned into two sides from time to time.
    Partition,
    /// Messages are slow, and one in eight is lost.
    Bad,
}

impl Story {
    /// Stops the active watcher and its standbys at the same time, if a reserve has an up-to-date copy of the
    /// replicated state.
    fn stop_active_and_standbys(&mut self) {
        let elects = |role: Role| matches!(role, Role::Active | Role::Standby | Role::Candidate);
        let newest = self.newest.clone();
        let goes_on = self
            .nodes
            .iter()
            .any(|node| node.daemon.role() == Role::Reserve && node.is_healthy(newest.as_ref(), true));
        let is_connected = self.nodes.iter().all(|node| node.side == 0);
        if goes_on && is_connected && self.active().len() == 1 {
            self.no_active_since = self.no_active_since.map(|_| self.now);
            for node in self.nodes.iter_mut().filter(|node| elects(node.daemon.role())) {
                node.running = false;
            }
        }
    }

    /// Partitions the watchers at random, or heals the current partition.
    fn toggle_partition(&mut self) {
        let heals = self.nodes.iter().any(|node| node.side == 1);
        for node in &mut self.nodes {
            node.side = if heals { 0 } else { self.random.below(2) as u8 };
        }
    }
}

fn check_many(seed: u64, links: Links) {
    let mut story = Story::new(seed, 3 + (seed / 3 % 28) as usize);
    story.reserve_suffices = true;
    story.partitions = links != Links::Good;
    if links == Links::Bad {
        (story.latency, story.loses_one_in) = (400, Some(8));
    }
    for step in 0..90_000 / TICK {
        if (8_000 / TICK..75_000 / TICK).contains(&step) {
            story.inject_server_fault();
            story.inject_watcher_fault();
            story.inject_io_fault();
            if story.random.one_in(600) {
                story.stop_active_and_standbys();
            }
            if links == Links::Partition && story.random.one_in(400) {
                story.toggle_partition();
            }
        }
        story.tick();
    }
    (story.latency, story.loses_one_in) = (60, None);
    if links != Links::Good {
        // Restart the stopped watchers, because an open incident may exist only in their state files and
        // could not resolve otherwise.
        let dead: Vec<usize> = (0..story.nodes.len()).filter(|at| !story.nodes[*at].running).collect();
        dead.into_iter().for_each(|at| story.restart_watcher(at));
    }
    story.end();
    if links == Links::Good {
        check_published_once(&story);
        // Allow for three missed lease renewals, the reserves' staggered start, one failed candidate and the
        // election's settling time.
        let longest = story.longest_without_active;
        assert!(longest <= 5 * INTERVAL, "seed {seed}: nobody spoke for {longest} ms");
    } else {
        check_resolved(&story);
        for at in 1..SERVERS {
            let name = format!("s{at}");
            let is_about = |outgoing: &crate::publish::event::Outgoing| {
                outgoing.event.peer.as_ref().is_some_and(|peer| peer.name.as_ref() == Some(&name))
            };
            let was_published = story.arrived.iter().any(|(_, _, outgoing)| is_about(outgoing));
            let faults = story.faults.iter().filter(|fault| fault.server == name).count();
            assert!(was_published || faults == 0, "seed {seed}: {name}: {:?}", story.faults);
        }
    }
}

#[test]
fn reserves_replace_lost_active_and_standbys() {
    seeds(1, 8).for_each(|seed| check_many(seed, Links::Good));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn incidents_resolve_after_random_partitions() {
    seeds(1, 8).for_each(|seed| check_many(seed, Links::Partition));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn incidents_resolve_on_slow_lossy_network() {
    seeds(1, 8).for_each(|seed| check_many(seed, Links::Bad));
}

//! Tests that watchers publish no conflicting alerts when a route between them is missing or slow.

use std::collections::BTreeSet;
use std::time::Duration;

use super::story::Story;
use super::{TICK, check_published_once, check_resolved, seeds};
use crate::message::State;

/// Returns a simulation with an open incident, the index of the active watcher, and the index of another
/// watcher.
fn with_a_fault(seed: u64, watchers: usize) -> (Story, usize, usize) {
    let mut story = Story::with_flap_window(seed, watchers, Duration::from_secs(120));
    (story.partitions, story.io_faults) = (true, false);
    pass(&mut story, 6_000);
    story.set_down("s3", true);
    pass(&mut story, 4_000);
    let active = story.active()[0];
    let other = (active + 1 + story.random.below(watchers - 1)) % watchers;
    (story, active, other)
}

/// Runs for `millis`, and returns all watchers that were active during that time.
fn pass(story: &mut Story, millis: i64) -> BTreeSet<usize> {
    let mut active = BTreeSet::new();
    for _ in 0..millis / TICK {
        story.tick();
        active.extend(story.active());
    }
    active
}

#[test]
fn fully_connected_watcher_takes_over_if_route_is_missing() {
    for seed in seeds(1, 8) {
        let (mut story, active, other) = with_a_fault(seed, 3 + seed as usize % 4);
        story.unrouted = Some([active, other]);
        assert!(!pass(&mut story, 12_000).contains(&other), "seed {seed}: {}", story.roles());
        story.set_down("s3", false);
        let later = pass(&mut story, 15_000);
        assert!(
            later.len() == 1 && later.is_disjoint(&[active, other].into()),
            "seed {seed}: {}",
            story.roles()
        );
        check_published_once(&story);
    }
}

#[test]
fn partly_healed_partition_has_one_active_watcher() {
    for seed in seeds(1, 4) {
        let (mut story, active, other) = with_a_fault(seed, 3);
        story.nodes[other].side = 1;
        assert_eq!(pass(&mut story, 6_000).len(), 2, "seed {seed}");
        (story.nodes[other].side, story.unrouted) = (0, Some([active, other]));
        pass(&mut story, 10_000);
        assert_eq!(pass(&mut story, 5_000), [3 - active - other].into(), "seed {seed}: {}", story.roles());
    }
}

#[test]
fn lagging_watcher_does_not_duplicate_resolution() {
    for seed in seeds(1, 12) {
        let (mut story, _, other) = with_a_fault(seed, 3);
        story.lagging = Some((other, 3_000 + story.random.below(2_000) as i64));
        // The lagging watcher receives the other watchers' messages late, so make it see the server's
        // recovery late too.
        story.nodes[other].blind = true;
        story.set_down("s3", false);
        assert!(pass(&mut story, 5_000).contains(&other), "seed {seed}: {}", story.roles());
        story.nodes[other].blind = seed % 2 == 0;
        let catch_up = story.random.below(12_000) as i64;
        pass(&mut story, catch_up);
        (story.lagging, story.nodes[other].blind) = (None, false);
        pass(&mut story, 25_000);
        check_resolved(&story);
        let events = story.arrived.iter().map(|(_, _, outgoing)| &outgoing.event);
        let ends: BTreeSet<_> =
            events.filter(|event| event.state == State::Resolved).map(|event| &event.id).collect();
        assert_eq!(ends.len(), 1, "seed {seed}: {}", story.history_of(&story.arrived[0].2.event.incident));
        assert!(
            story.nodes.iter().all(|node| node.daemon.pipeline().alert_table().active().count() == 0),
            "seed {seed}"
        );
    }
}

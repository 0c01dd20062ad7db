//! Tests of an active watcher that is still running but can't do its job. It must step down or be replaced,
//! and the reason must be logged.

use super::INTERVAL;
use super::node::stamp;
use super::story::Story;
use crate::message::State;
use crate::publish::outbox::Dispatched;
use crate::watcher::daemon::{AlertLink, DeliveryReport, LinkNews, Published, Wake};

impl Story {
    /// Simulates the server denying permission to publish these events. If alerts share the polling
    /// connection, the daemon learns of that when the epoch ends.
    pub(super) fn reject(&mut self, who: usize, batch: Vec<Dispatched>, generation: u64) {
        let node = &mut self.nodes[who];
        let now = stamp(self.now, node.skew);
        let accepted = batch.iter().map(|event| (event.place, now)).collect();
        let published = Published { generation, accepted, ..Published::default() };
        let mut reports = vec![DeliveryReport::Published(published)];
        let subjects = batch.into_iter().map(|event| event.outgoing.subject);
        if node.node_options.shared {
            node.news.extend(subjects.map(|subject| LinkNews::Refused { subject, publish: true }));
        } else {
            reports.extend(subjects.map(|subject| DeliveryReport::Refused { subject }));
        }
        for report in reports {
            self.wake(who, Wake::Delivery(report));
        }
    }
}

/// Returns the index of the publishing watcher for each firing event about this server.
fn publishers_of(story: &Story, server: &str) -> Vec<usize> {
    let reported = story.arrived.iter().filter(|(_, _, outgoing)| {
        let about = outgoing.event.peer.as_ref().and_then(|peer| peer.name.as_deref());
        outgoing.event.state == State::Firing && about == Some(server)
    });
    reported.map(|(_, who, _)| *who).collect()
}

/// Runs three watchers and injects the fault `hurt` into the active one. Asserts that another is active
/// `after` milliseconds later.
fn assert_takeover(seed: u64, after: i64, hurt: impl FnOnce(&mut Story, usize)) -> (Story, usize) {
    let mut story = Story::new(seed, 3);
    story.io_faults = false;
    story.run_for(12_000);
    let leader = story.active()[0];
    hurt(&mut story, leader);
    story.run_for(after);
    let active = story.active();
    assert_eq!(active.len(), 1, "seed {seed}: {}", story.roles());
    assert_ne!(active[0], leader, "seed {seed}: {}", story.roles());
    // A new fault must be published by the new active watcher only.
    story.set_down("s2", true);
    story.run_for(6_000);
    let firing = publishers_of(&story, "s2");
    assert!(!firing.is_empty() && !firing.contains(&leader), "seed {seed}: {firing:?}");
    (story, leader)
}

fn has_logged(story: &Story, who: usize, text: &str) -> bool {
    story.lines.iter().any(|(by, line)| *by == who && line.contains(text))
}

#[test]
fn disconnected_or_stuck_watcher_steps_down() {
    for seed in 0..crate::support::tries(1, 4) {
        let (story, leader) = assert_takeover(seed, 4 * INTERVAL, |story, at| story.nodes[at].blind = true);
        assert!(has_logged(&story, leader, "cannot reach the servers"), "{:?}", story.lines);
        // A hung poll is only noticed two seconds after the poll timeout, so allow for both before the
        // takeover.
        let (story, leader) = assert_takeover(seed, 9 * INTERVAL, |story, at| story.nodes[at].stuck = true);
        assert!(has_logged(&story, leader, "cannot reach the servers"), "{:?}", story.lines);
    }
}

#[test]
fn watcher_with_hung_disk_steps_down() {
    for seed in 0..crate::support::tries(1, 4) {
        let (story, leader) = assert_takeover(seed, 5 * INTERVAL, |story, at| {
            story.nodes[at].disk_hangs_until = i64::MAX / 2;
            story.set_down("s1", true);
        });
        assert!(has_logged(&story, leader, "or save its state"), "{:?}", story.lines);
    }
}

#[test]
fn blind_watcher_steps_down_when_all_disks_hang() {
    for seed in 0..crate::support::tries(1, 4) {
        let mut story = Story::new(seed, 3);
        story.io_faults = false;
        story.run_for(12_000);
        story.nodes.iter_mut().for_each(|node| node.disk_hangs_until = i64::MAX / 2);
        story.set_down("s1", true);
        story.run_for(10 * INTERVAL);
        let leader = story.active()[0];
        story.nodes[leader].blind = true;
        story.run_for(5 * INTERVAL);
        let active = story.active();
        assert!(active.len() == 1 && active[0] != leader, "seed {seed}: {}", story.roles());
    }
}

#[test]
fn watcher_without_publish_permission_steps_down() {
    for seed in 0..crate::support::tries(1, 4) {
        let (story, leader) = assert_takeover(seed, 5 * INTERVAL, |story, at| {
            story.nodes[at].publish_denied = true;
            story.set_down("s1", true);
        });
        assert!(!publishers_of(&story, "s1").is_empty(), "seed {seed}: {}", story.roles());
        assert!(has_logged(&story, leader, "handing over to another watcher"), "{:?}", story.lines);
        assert!(!has_logged(&story, leader, "lost contact"), "{:?}", story.lines);
    }
}

/// Each watcher takes a turn at publishing and is denied. After that, the active role must stay with one
/// watcher until another is granted permission.
#[test]
fn active_watcher_is_stable_when_none_may_publish() {
    for seed in 0..crate::support::tries(1, 4) {
        let mut story = Story::new(seed, 3);
        story.io_faults = false;
        story.run_for(12_000);
        story.nodes.iter_mut().for_each(|node| node.publish_denied = true);
        story.set_down("s1", true);
        story.run_for(15 * INTERVAL);
        assert!((0..3).all(|at| has_logged(&story, at, "no permission to publish to")), "{:?}", story.lines);
        let active = story.active();
        assert_eq!(active.len(), 1, "seed {seed}: {}", story.roles());
        for _ in 0..150 {
            story.run_for(INTERVAL);
            assert_eq!(story.active(), active, "seed {seed}: {}", story.roles());
        }
        // Grant another watcher permission and reconnect it. It must try to publish again, because a new
        // connection may have other permissions.
        let other = (active[0] + 1) % 3;
        story.nodes[other].publish_denied = false;
        story.break_connection(other);
        story.run_for(8 * INTERVAL);
        assert_eq!(story.active(), [other], "seed {seed}: {}", story.roles());
        let reported = publishers_of(&story, "s1");
        assert!(
            !reported.is_empty() && reported.iter().all(|who| *who == other),
            "seed {seed}: {reported:?}"
        );
    }
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn restored_publish_permission_needs_no_reconnect() {
    let mut story = Story::new(1, 3);
    story.io_faults = false;
    story.run_for(12_000);
    story.nodes.iter_mut().for_each(|node| node.publish_denied = true);
    story.set_down("s1", true);
    story.run_for(15 * INTERVAL);
    // A configuration reload grants the permission without closing any connection.
    let other = (story.active()[0] + 1) % 3;
    story.nodes[other].publish_denied = false;
    story.run_for(11 * 60 * INTERVAL);
    assert_eq!(story.active(), [other], "{}", story.roles());
    assert!(publishers_of(&story, "s1").contains(&other), "{}", story.roles());
}

#[test]
fn watcher_sending_no_heartbeats_is_replaced() {
    for seed in 0..crate::support::tries(1, 4) {
        // Missing heartbeats are noticed after three intervals or six seconds, whichever is longer. The
        // replaced watcher stays active until it learns of its successor.
        let (story, leader) = assert_takeover(seed, 9 * INTERVAL, |story, at| {
            story.nodes[at].without_heartbeats = true;
            story.partitions = true;
        });
        let others = (0..3).filter(|at| *at != leader);
        let reported = others
            .filter(|at| has_logged(&story, *at, "is not sending heartbeats, so another will take over"))
            .count();
        assert!(reported > 0, "{:?}", story.lines);
    }
}

#[test]
fn disconnected_standby_does_not_take_over() {
    for seed in 0..crate::support::tries(1, 4) {
        let mut story = Story::new(seed, 3);
        story.io_faults = false;
        story.run_for(12_000);
        let leader = story.active()[0];
        let other = (leader + 1) % 3;
        story.nodes[other].misses_heartbeats = true;
        let link = AlertLink { generation: 1, up: false, max_payload: 1 << 20 };
        story.wake(other, Wake::Delivery(DeliveryReport::Link(link)));
        for _ in 0..30 {
            story.run_for(INTERVAL);
            assert_eq!(story.active(), [leader], "seed {seed}: {}", story.roles());
        }
        // The standby reconnects, and the first heartbeat that it receives is from another system. That must
        // not make it take over.
        story.wake(other, Wake::Delivery(DeliveryReport::Link(AlertLink { up: true, ..link })));
        story.wake(other, Wake::Heartbeat("stranger".into()));
        story.nodes[other].misses_heartbeats = false;
        story.run_for(10 * INTERVAL);
        assert_eq!(story.active(), [leader], "seed {seed}: {}", story.roles());
    }
}

//! An active watcher that reports to be there but does not work. It gives up the lease by itself, or another
//! watcher takes over, and either is logged.

use metawatch::alert::State;
use metawatch::daemon::{AlertLink, DeliveryReport, LinkNews, Published, Wake};
use metawatch::outbox::Dispatched;

use super::INTERVAL;
use super::node::stamp;
use super::story::Story;

impl Story {
    /// The server refuses these events. On the observing connection, the end of an epoch reports that.
    pub(super) fn refuse(&mut self, who: usize, batch: Vec<Dispatched>, generation: u64) {
        let node = &mut self.nodes[who];
        let now = stamp(self.now, node.skew);
        let accepted = batch.iter().map(|event| (event.place, now)).collect();
        let published = Published { generation, accepted, ..Published::default() };
        let mut reports = vec![DeliveryReport::Published(published)];
        let subjects = batch.into_iter().map(|event| event.outgoing.subject);
        if node.way.shared {
            node.news.extend(subjects.map(|subject| LinkNews::Refused { subject, publish: true }));
        } else {
            reports.extend(subjects.map(|subject| DeliveryReport::Refused { subject }));
        }
        for report in reports {
            self.wake(who, Wake::Delivery(report));
        }
    }
}

/// Returns which watcher published each event that says that this server has failed.
fn who_told(story: &Story, server: &str) -> Vec<usize> {
    let reported = story.arrived.iter().filter(|(_, _, outgoing)| {
        let about = outgoing.event.peer.as_ref().and_then(|peer| peer.name.as_deref());
        outgoing.event.state == State::Firing && about == Some(server)
    });
    reported.map(|(_, who, _)| *who).collect()
}

/// Plays three watchers, and harms the active one with `hurt`. Checks that a different one is active `after`
/// that.
fn with_leader(seed: u64, after: i64, hurt: impl FnOnce(&mut Story, usize)) -> (Story, usize) {
    let mut story = Story::new(seed, 3);
    story.rough = false;
    story.calm(12_000);
    let leader = story.active()[0];
    hurt(&mut story, leader);
    story.calm(after);
    let active = story.active();
    assert_eq!(active.len(), 1, "seed {seed}: {}", story.roles());
    assert_ne!(active[0], leader, "seed {seed}: {}", story.roles());
    // A fault from now on is published once, and by the other watcher.
    story.set_down("s2", true);
    story.calm(6_000);
    let firing = who_told(&story, "s2");
    assert!(!firing.is_empty() && !firing.contains(&leader), "seed {seed}: {firing:?}");
    (story, leader)
}

fn says(story: &Story, who: usize, text: &str) -> bool {
    story.lines.iter().any(|(by, line)| *by == who && line.contains(text))
}

#[test]
fn one_whose_connection_is_dead_or_whose_epochs_never_end_resigns_and_says_so() {
    for seed in 0..crate::support::tries(1, 4) {
        let (story, leader) = with_leader(seed, 4 * INTERVAL, |story, at| story.nodes[at].blind = true);
        assert!(says(&story, leader, "cannot reach the servers"), "{:?}", story.lines);
        // The timeout of an epoch, two seconds that it may take longer, and the takeover.
        let (story, leader) = with_leader(seed, 9 * INTERVAL, |story, at| story.nodes[at].stuck = true);
        assert!(says(&story, leader, "cannot reach the servers"), "{:?}", story.lines);
    }
}

#[test]
fn one_whose_disk_hangs_resigns_once_there_is_something_to_save() {
    for seed in 0..crate::support::tries(1, 4) {
        let (story, leader) = with_leader(seed, 5 * INTERVAL, |story, at| {
            story.nodes[at].disk_hangs_until = i64::MAX / 2;
            story.set_down("s1", true);
        });
        assert!(says(&story, leader, "or save its state"), "{:?}", story.lines);
    }
}

#[test]
fn one_that_sees_nothing_gives_way_though_nobody_can_save_the_state() {
    for seed in 0..crate::support::tries(1, 4) {
        let mut story = Story::new(seed, 3);
        story.rough = false;
        story.calm(12_000);
        story.nodes.iter_mut().for_each(|node| node.disk_hangs_until = i64::MAX / 2);
        story.set_down("s1", true);
        story.calm(10 * INTERVAL);
        let leader = story.active()[0];
        story.nodes[leader].blind = true;
        story.calm(5 * INTERVAL);
        let active = story.active();
        assert!(active.len() == 1 && active[0] != leader, "seed {seed}: {}", story.roles());
    }
}

#[test]
fn one_that_may_not_publish_alerts_lets_another_one_do_it() {
    for seed in 0..crate::support::tries(1, 4) {
        let (story, leader) = with_leader(seed, 5 * INTERVAL, |story, at| {
            story.nodes[at].refused = true;
            story.set_down("s1", true);
        });
        assert!(!who_told(&story, "s1").is_empty(), "seed {seed}: {}", story.roles());
        assert!(says(&story, leader, "handing over to another watcher"), "{:?}", story.lines);
        assert!(!says(&story, leader, "lost contact"), "{:?}", story.lines);
    }
}

#[test]
fn where_none_may_publish_alerts_each_tries_and_one_stays_until_another_one_may() {
    for seed in 0..crate::support::tries(1, 4) {
        let mut story = Story::new(seed, 3);
        story.rough = false;
        story.calm(12_000);
        story.nodes.iter_mut().for_each(|node| node.refused = true);
        story.set_down("s1", true);
        story.calm(15 * INTERVAL);
        assert!((0..3).all(|at| says(&story, at, "no permission to publish to")), "{:?}", story.lines);
        let active = story.active();
        assert_eq!(active.len(), 1, "seed {seed}: {}", story.roles());
        for _ in 0..150 {
            story.calm(INTERVAL);
            assert_eq!(story.active(), active, "seed {seed}: {}", story.roles());
        }
        // A new connection may have other permissions.
        let other = (active[0] + 1) % 3;
        story.nodes[other].refused = false;
        story.break_connection(other);
        story.calm(8 * INTERVAL);
        assert_eq!(story.active(), [other], "seed {seed}: {}", story.roles());
        let reported = who_told(&story, "s1");
        assert!(
            !reported.is_empty() && reported.iter().all(|who| *who == other),
            "seed {seed}: {reported:?}"
        );
    }
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn who_may_publish_alerts_again_does_it_though_its_connection_has_stayed() {
    let mut story = Story::new(1, 3);
    story.rough = false;
    story.calm(12_000);
    story.nodes.iter_mut().for_each(|node| node.refused = true);
    story.set_down("s1", true);
    story.calm(15 * INTERVAL);
    // A server reloads its configuration, and all connections stay.
    let other = (story.active()[0] + 1) % 3;
    story.nodes[other].refused = false;
    story.calm(11 * 60 * INTERVAL);
    assert_eq!(story.active(), [other], "{}", story.roles());
    assert!(who_told(&story, "s1").contains(&other), "{}", story.roles());
}

#[test]
fn one_that_beats_and_sends_no_heartbeats_is_overtaken_and_that_is_said() {
    for seed in 0..crate::support::tries(1, 4) {
        // Three intervals, but at least six seconds. The replaced watcher stays active until it hears of the
        // other one.
        let (story, leader) = with_leader(seed, 9 * INTERVAL, |story, at| {
            story.nodes[at].without_heartbeats = true;
            story.partitions = true;
        });
        let others = (0..3).filter(|at| *at != leader);
        let reported = others
            .filter(|at| says(&story, *at, "is not sending heartbeats, so another will take over"))
            .count();
        assert!(reported > 0, "{:?}", story.lines);
    }
}

#[test]
fn one_that_loses_its_connection_for_alerts_hears_no_heartbeats_and_replaces_nobody() {
    for seed in 0..crate::support::tries(1, 4) {
        let mut story = Story::new(seed, 3);
        story.rough = false;
        story.calm(12_000);
        let leader = story.active()[0];
        let other = (leader + 1) % 3;
        story.nodes[other].deaf = true;
        let link = AlertLink { generation: 1, up: false, max_payload: 1 << 20 };
        story.wake(other, Wake::Delivery(DeliveryReport::Link(link)));
        for _ in 0..30 {
            story.calm(INTERVAL);
            assert_eq!(story.active(), [leader], "seed {seed}: {}", story.roles());
        }
        // It is back, and the first heartbeat that arrives is that of another system.
        story.wake(other, Wake::Delivery(DeliveryReport::Link(AlertLink { up: true, ..link })));
        story.wake(other, Wake::Heartbeat("stranger".into()));
        story.nodes[other].deaf = false;
        story.calm(10 * INTERVAL);
        assert_eq!(story.active(), [leader], "seed {seed}: {}", story.roles());
    }
}

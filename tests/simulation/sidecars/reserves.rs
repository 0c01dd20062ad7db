//! Tests that a reserve which takes over during a server crash detects the crash as fast as an active watcher
//! would.

use super::node::Node;
use super::story::Story;
use super::{INTERVAL, TICK};
use crate::message::State;
use crate::simulation::model::ReplyMode;
use crate::watcher::election::Role;

/// How long an already active watcher needs to report a crash as critical: two epochs plus two seconds of
/// silence.
const USUAL: i64 = 3_500;
/// The longest time that a reserve needs to take over (`election::timing`), at an interval of one second.
const TAKEOVER: i64 = 3 * INTERVAL + 250 + INTERVAL + 300;

impl Story {
    /// Ends the process of a server. Its routes are closed, and no server reports it as offline.
    pub(super) fn crash(&mut self, name: &str) {
        let group = &mut self.world.groups[0];
        let known = group.server(name).expect("a server");
        (known.reply_mode, known.isolated) = (ReplyMode::Silent, true);
    }

    /// Updates the leader's peer list to show the time since this server crashed.
    pub(super) fn age(&mut self, name: &str, crashed: i64) {
        let now = self.now;
        let group = &mut self.world.groups[0];
        let leader = group.leader.clone().expect("a leader");
        group.edit_row(&leader, name, |listing| {
            listing.active_ms = now - crashed + 400;
            listing.current = listing.active_ms < 10_000;
        });
    }

    pub(super) fn with_role(&self, role: Role) -> Vec<usize> {
        let has =
            |(at, node): (usize, &Node)| (node.is_responsive() && node.daemon.role() == role).then_some(at);
        self.nodes.iter().enumerate().filter_map(has).collect()
    }

    pub(super) fn run_for(&mut self, millis: i64) {
        for _ in 0..millis / TICK {
            self.tick();
        }
    }
}

/// Stops the active watcher and all standbys, and crashes a server at the same moment. Returns the
/// milliseconds until the critical alert, and the index of the watcher that published it.
fn lost_with_a_server(seed: u64, watchers: usize, known_for: i64) -> (i64, usize) {
    let mut story = Story::new(seed, watchers);
    story.io_faults = false;
    story.run_for(known_for);
    let electors: Vec<usize> = story.active().into_iter().chain(story.with_role(Role::Standby)).collect();
    assert_eq!(electors.len(), 3, "seed {seed}: {}", story.roles());
    for at in electors {
        story.nodes[at].running = false;
    }
    let crashed = story.now;
    story.crash("s3");
    loop {
        story.age("s3", crashed);
        story.tick();
        let firing = |reported: &&(i64, usize, crate::publish::event::Outgoing)| {
            reported.2.event.state == State::Firing
        };
        if let Some((at, who, outgoing)) = story.arrived.iter().find(firing) {
            let peer = outgoing.event.peer.as_ref().expect("a peer");
            assert_eq!(peer.name.as_deref(), Some("s3"), "seed {seed}");
            let alone =
                story.lines.iter().find(|(_, line)| line.contains("cannot communicate with other watchers"));
            assert_eq!(alone, None, "seed {seed}: it hears itself and the others");
            return (at - crashed, *who);
        }
        assert!(story.now - crashed < 60_000, "seed {seed}: never told: {}", story.roles());
    }
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn reserve_reports_crash_promptly_after_takeover() {
    for (seed, watchers) in crate::support::one_in(4, [(1, 4), (2, 5), (4, 8), (5, 30)]) {
        // Crash the server shortly after the watchers start, and in a second run after five quiet minutes.
        for known_for in [12_000, 300_000] {
            let (took, _) = lost_with_a_server(seed, watchers, known_for);
            assert!(took <= TAKEOVER + USUAL, "seed {seed}, {watchers} watchers: critical after {took} ms");
        }
    }
}

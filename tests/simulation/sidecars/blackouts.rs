//! Tests of total outages (META_108), in which all servers are down at once, with or without their watchers.

use super::node::stamp;
use super::story::Story;
use super::{SERVERS, promises};
use crate::message::{Event, Severity, State};
use crate::publish::history::HistoryQuery;
use crate::watcher::daemon::Wake;

const OUTAGE_DURATION: i64 = 25_000;

/// Returns a healthy simulation that has run for 30 s. By then, the last-response times of the servers that
/// the watchers exchanged at startup are out of date.
fn healthy_story(seed: u64, watchers: usize) -> Story {
    let mut story = Story::new(seed, watchers);
    story.io_faults = false;
    story.create_stream(&["s1"]);
    story.run_for(30_000);
    story
}

impl Story {
    /// Disconnects all watchers from the servers and from each other for `millis`.
    fn disconnect_watchers(&mut self, millis: i64) {
        self.loses_one_in = Some(1);
        self.nodes.iter_mut().for_each(|node| node.blind = true);
        self.run_for(millis);
        self.loses_one_in = None;
        self.nodes.iter_mut().for_each(|node| node.blind = false);
    }

    fn restart_server(&mut self, at: usize) {
        self.world.groups[0].servers[at].run += 1;
    }

    fn restart_all_servers(&mut self) {
        (0..SERVERS).for_each(|at| self.restart_server(at));
    }

    /// Leaves the meta group without a leader for 4 s, as happens when all servers start together.
    fn elect(&mut self) {
        let leader = self.world.groups[0].leader.take();
        self.run_for(4_000);
        self.world.groups[0].leader = leader;
    }

    /// Lets every watcher take over in turn, and returns all published events without duplicates.
    fn events_after_takeovers(&mut self) -> Vec<Event> {
        self.run_for(12_000);
        assert_eq!(promises::history(self, &[]), Ok(()));
        for _ in 1..self.nodes.len() {
            let active = self.active()[0];
            self.nodes[active].running = false;
            self.run_for(8_000);
        }
        let mut events: Vec<_> = self.arrived.iter().map(|(.., outgoing)| outgoing.event.clone()).collect();
        events.sort_by(|one, other| one.id.cmp(&other.id));
        events.dedup_by(|one, other| one.id == other.id);
        events
    }

    /// Asserts that exactly one total outage was reported, with this severity. The reported duration may
    /// exceed the real one by up to `excess` milliseconds.
    #[track_caller]
    fn assert_one_blackout(&mut self, severity: Severity, excess: i64) {
        let events = self.events_after_takeovers();
        let published: Vec<_> =
            events.iter().map(|event| (event.check.as_str(), event.state, event.severity)).collect();
        assert_eq!(
            published,
            [State::Firing, State::Resolved].map(|state| ("META_108", state, severity)),
            "{events:#?}"
        );
        let silent = events[0].measure.unwrap().value as i64;
        assert!(
            (OUTAGE_DURATION - 4_000..=OUTAGE_DURATION + excess).contains(&silent),
            "seed {}: {silent} ms",
            self.seed
        );
    }
}

#[test]
fn surviving_watchers_report_total_outage_once() {
    for (seed, watchers) in crate::support::one_in(3, [(0, 1), (1, 3), (2, 5)]) {
        let mut story = healthy_story(seed, watchers);
        story.disconnect_watchers(OUTAGE_DURATION);
        story.restart_all_servers();
        story.elect();
        story.assert_one_blackout(Severity::Critical, 4_000);
    }
}

#[test]
fn restarted_watchers_report_total_outage_once() {
    let cases = [(3, 1, 0), (4, 3, 2), (5, 5, 0), (5, 5, 3), (5, 5, 4)];
    for (seed, watchers, first) in crate::support::one_in(3, cases) {
        let mut story = healthy_story(seed, watchers);
        story.nodes.iter_mut().for_each(|node| node.running = false);
        story.run_for(OUTAGE_DURATION);
        story.restart_all_servers();
        story.restart_watcher(first);
        story.elect();
        // The other watchers start from outdated state files, long after the incident has resolved.
        story.run_for(10_000);
        (0..watchers).filter(|who| *who != first).for_each(|who| story.restart_watcher(who));
        story.assert_one_blackout(Severity::Critical, 8_000);
    }
}

/// A watcher that was stopped can't tell a total outage from a rolling restart, so it must not page.
#[test]
fn outage_while_watcher_stopped_is_only_warning() {
    let mut story = healthy_story(6, 1);
    story.wake(0, Wake::Shutdown);
    story.run_for(OUTAGE_DURATION);
    story.restart_all_servers();
    story.restart_watcher(0);
    story.assert_one_blackout(Severity::Warning, 4_000);
}

/// A watcher that was killed or disconnected can't tell a total outage from a rolling restart.
#[test]
fn possible_rolling_restart_is_only_warning() {
    for is_killed in [true, false] {
        let mut story = healthy_story(10, 1);
        story.nodes[0].running = !is_killed;
        story.disconnect_watchers(OUTAGE_DURATION);
        story.restart_all_servers();
        if is_killed {
            story.restart_watcher(0);
        }
        story.assert_one_blackout(Severity::Warning, 8_000);
    }
}

#[test]
fn missed_rolling_restart_is_not_crash_loop() {
    for is_killed in [true, false] {
        let mut story = healthy_story(11, 1);
        (story.nodes[0].running, story.nodes[0].server) = (!is_killed, Some("s1".to_owned()));
        story.disconnect_watchers(OUTAGE_DURATION);
        story.restart_all_servers();
        if is_killed {
            story.restart_watcher(0);
        }
        story.run_for(6_000);
        story.restart_server(1);
        assert!(story.events_after_takeovers().iter().all(|event| event.check != "META_103"));
    }
}

#[test]
fn partition_is_not_total_outage() {
    let mut story = healthy_story(7, 3);
    story.disconnect_watchers(OUTAGE_DURATION);
    (1..SERVERS).for_each(|at| story.restart_server(at));
    assert!(story.events_after_takeovers().iter().all(|event| event.check != "META_108"));
}

#[test]
fn missed_rolling_restart_is_not_total_outage() {
    let mut story = healthy_story(8, 2);
    let standby = 1 - story.active()[0];
    story.nodes[standby].running = false;
    for at in 1..=SERVERS {
        story.restart_server(at % SERVERS);
        story.run_for(3_000);
    }
    story.restart_watcher(standby);
    assert!(story.events_after_takeovers().iter().all(|event| event.check != "META_108"));
}

#[test]
fn history_lists_open_incidents_after_file_loss() {
    let mut story = healthy_story(9, 1);
    story.set_down("s2", true);
    story.run_for(6_000);
    story.nodes[0].files = Default::default();
    story.restart_watcher(0);
    story.run_for(4_000);
    let node = &story.nodes[0];
    let listed =
        node.daemon.history(&HistoryQuery::default(), usize::MAX, stamp(story.now, node.skew)).unwrap();
    let listed: Vec<_> =
        listed.incidents.iter().map(|it| (&it.incident, it.name.as_str(), it.is_open())).collect();
    assert_eq!(listed, [(&story.arrived[0].2.event.incident, "s2", true)]);
}

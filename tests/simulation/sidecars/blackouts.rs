//! All servers are down at once, with or without their watchers.

use metawatch::alert::State;
use metawatch::check::Severity;
use metawatch::daemon::Wake;
use metawatch::event::AlertEvent;

use super::node::stamp;
use super::story::Story;
use super::{SERVERS, promises};
use crate::publish::history::HistoryQuery;

const LASTS: i64 = 25_000;

/// Returns watchers that have run for long enough that their shared copy of the runs is old.
fn calm(seed: u64, watchers: usize) -> Story {
    let mut story = Story::new(seed, watchers);
    story.rough = false;
    story.create_stream(&["s1"]);
    story.calm(30_000);
    story
}

impl Story {
    /// For this long no server answers or passes a message on.
    fn hear_nothing(&mut self, millis: i64) {
        self.loses = Some(1);
        self.nodes.iter_mut().for_each(|node| node.blind = true);
        self.calm(millis);
        self.loses = None;
        self.nodes.iter_mut().for_each(|node| node.blind = false);
    }

    fn restart_server(&mut self, at: usize) {
        self.world.groups[0].servers[at].run += 1;
    }

    fn restart_all_servers(&mut self) {
        (0..SERVERS).for_each(|at| self.restart_server(at));
    }

    /// Servers that start together need seconds to elect a leader.
    fn elect(&mut self) {
        let leader = self.world.groups[0].leader.take();
        self.calm(4_000);
        self.world.groups[0].leader = leader;
    }

    /// Returns the different events, after every watcher in turn has been the active one.
    fn events_after_takeovers(&mut self) -> Vec<AlertEvent> {
        self.calm(12_000);
        assert_eq!(promises::history(self, &[]), Ok(()));
        for _ in 1..self.nodes.len() {
            let active = self.active()[0];
            self.nodes[active].running = false;
            self.calm(8_000);
        }
        let mut events: Vec<_> = self.arrived.iter().map(|(.., outgoing)| outgoing.event.clone()).collect();
        events.sort_by(|one, other| one.id.cmp(&other.id));
        events.dedup_by(|one, other| one.id == other.id);
        events
    }

    /// Checks that there was one incident, with this severity and a time of at most `excess` too much.
    #[track_caller]
    fn has_one_blackout(&mut self, severity: Severity, excess: i64) {
        let events = self.events_after_takeovers();
        let told: Vec<_> =
            events.iter().map(|event| (event.check.as_str(), event.state, event.severity)).collect();
        assert_eq!(
            told,
            [State::Firing, State::Resolved].map(|state| ("META_108", state, severity)),
            "{events:#?}"
        );
        let silent = events[0].measure.unwrap().value as i64;
        assert!((LASTS - 4_000..=LASTS + excess).contains(&silent), "seed {}: {silent} ms", self.seed);
    }
}

#[test]
fn watchers_that_outlive_all_servers_report_that_once() {
    for (seed, watchers) in crate::support::one_in(3, [(0, 1), (1, 3), (2, 5)]) {
        let mut story = calm(seed, watchers);
        story.hear_nothing(LASTS);
        story.restart_all_servers();
        story.elect();
        story.has_one_blackout(Severity::Critical, 4_000);
    }
}

#[test]
fn sidecars_that_die_with_their_servers_report_that_once_whichever_starts_first() {
    let cases = [(3, 1, 0), (4, 3, 2), (5, 5, 0), (5, 5, 3), (5, 5, 4)];
    for (seed, watchers, first) in crate::support::one_in(3, cases) {
        let mut story = calm(seed, watchers);
        story.nodes.iter_mut().for_each(|node| node.running = false);
        story.calm(LASTS);
        story.restart_all_servers();
        story.start_again(first);
        story.elect();
        // The others have only their old files when the incident is long over.
        story.calm(10_000);
        (0..watchers).filter(|who| *who != first).for_each(|who| story.start_again(who));
        story.has_one_blackout(Severity::Critical, 8_000);
    }
}

#[test]
fn a_watcher_that_was_stopped_cannot_tell_a_blackout_from_a_rolling_restart_and_pages_nobody() {
    let mut story = calm(6, 1);
    story.wake(0, Wake::Shutdown);
    story.calm(LASTS);
    story.restart_all_servers();
    story.start_again(0);
    story.has_one_blackout(Severity::Warning, 4_000);
}

#[test]
fn a_watcher_that_was_killed_or_locked_out_cannot_tell_either() {
    for is_killed in [true, false] {
        let mut story = calm(10, 1);
        story.nodes[0].running = !is_killed;
        story.hear_nothing(LASTS);
        story.restart_all_servers();
        if is_killed {
            story.start_again(0);
        }
        story.has_one_blackout(Severity::Warning, 8_000);
    }
}

#[test]
fn a_rolling_restart_that_a_watcher_missed_and_one_crash_are_no_crash_loop() {
    for is_killed in [true, false] {
        let mut story = calm(11, 1);
        (story.nodes[0].running, story.nodes[0].server) = (!is_killed, Some("s1".to_owned()));
        story.hear_nothing(LASTS);
        story.restart_all_servers();
        if is_killed {
            story.start_again(0);
        }
        story.calm(6_000);
        story.restart_server(1);
        assert!(story.events_after_takeovers().iter().all(|event| event.check != "META_103"));
    }
}

#[test]
fn a_cut_network_is_no_blackout_even_if_all_servers_but_one_restart() {
    let mut story = calm(7, 3);
    story.hear_nothing(LASTS);
    (1..SERVERS).for_each(|at| story.restart_server(at));
    assert!(story.events_after_takeovers().iter().all(|event| event.check != "META_108"));
}

#[test]
fn a_watcher_that_missed_a_rolling_restart_learns_from_the_others_that_it_was_none() {
    let mut story = calm(8, 2);
    let standby = 1 - story.active()[0];
    story.nodes[standby].running = false;
    for at in 1..=SERVERS {
        story.restart_server(at % SERVERS);
        story.calm(3_000);
    }
    story.start_again(standby);
    assert!(story.events_after_takeovers().iter().all(|event| event.check != "META_108"));
}

#[test]
fn a_history_whose_file_was_lost_lists_what_is_open() {
    let mut story = calm(9, 1);
    story.set_down("s2", true);
    story.calm(6_000);
    story.nodes[0].files = Default::default();
    story.start_again(0);
    story.calm(4_000);
    let node = &story.nodes[0];
    let listed =
        node.daemon.history(&HistoryQuery::default(), usize::MAX, stamp(story.now, node.skew)).unwrap();
    let listed: Vec<_> =
        listed.incidents.iter().map(|it| (&it.incident, it.name.as_str(), it.is_open())).collect();
    assert_eq!(listed, [(&story.arrived[0].2.event.incident, "s2", true)]);
}

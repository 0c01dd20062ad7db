//! Simulates planned stops and crashes of servers. One to five watchers monitor them, with `--planned-grace`
//! and the stream inventory enabled.
//!
//! Meanwhile the watchers crash, stop, freeze and lose sight of the servers, alone or all at once. Their
//! auxiliary state writes fail, hang or are lost. [`super::promises`] checks the result.
//!
//! `SEEDS=300 tests/run --core outages::pages` must pass.

mod cases;

use std::ops::Range;
use std::time::Duration;

use super::node::{NodeOptions, Pending};
use super::story::Story;
use super::{SERVERS, TICK, promises, seeds};
use crate::simulation::known_failures::{KnownFailure, listed_seeds, unexpected_result};
use crate::simulation::model::{PeerRow, announcement};

pub(super) const GRACE: i64 = 30_000;
/// All failed writes of auxiliary state files are retried within this time after a disk recovers. The retry
/// interval is 5 s.
const REWRITTEN_WITHIN: i64 = 6_500;
/// The seeds whose [`random_trial`] is known to fail a check in `promises`.
const KNOWN_FAILURES: &[KnownFailure] = &[
    KnownFailure {
        seeds: &[69, 231],
        report: "impact: None",
        exception: "a notification can lack its impact",
    },
    KnownFailure { seeds: &[4, 131], report: "history:", exception: "can lack the end of an incident" },
];

/// A period in which one server was down.
#[derive(Clone, Debug)]
pub(super) struct Outage {
    pub(super) server: String,
    pub(super) is_announced: bool,
    pub(super) time: Range<i64>,
}

/// A simulation, with a record of the outages that were injected into it.
pub(super) struct Trial {
    pub(super) story: Story,
    pub(super) outages: Vec<Outage>,
    /// The periods in which no watcher was running.
    pub(super) blackouts: Vec<Range<i64>>,
    /// Whether random faults are injected into the watchers and their files.
    pub(super) has_watcher_faults: bool,
}

impl Trial {
    /// Returns a healthy system whose watchers have found each other and listed its streams.
    fn new(seed: u64, watchers: usize) -> Self {
        let planned_grace = Some(Duration::from_millis(GRACE as u64));
        let mut story = Story::with_options(seed, watchers, |node_options| NodeOptions {
            planned_grace,
            has_inventory: true,
            ..node_options
        });
        (story.io_faults, story.reserve_suffices) = (false, true);
        for (at, node) in story.nodes.iter_mut().enumerate() {
            node.server = Some(format!("s{}", (at + 1) % SERVERS));
        }
        for peers in [&["s1"][..], &["s2"], &["s1", "s2"], &["s0", "s1", "s3"], &["s2", "s3", "s4"]] {
            story.create_stream(peers);
        }
        story.run_for(6_000);
        Self { story, outages: Vec::new(), blackouts: Vec::new(), has_watcher_faults: false }
    }

    fn down(&mut self, server: &str, is_announced: bool) {
        let story = &mut self.story;
        story.crash(server);
        if is_announced {
            let group = &mut story.world.groups[0];
            group.edit_row("s0", server, |listing| listing.offline = true);
            let (subject, payload) = announcement(group.server(server).unwrap(), "SHUTDOWN");
            for who in 0..story.nodes.len() {
                story.schedule(who, 0, Pending::Announcement(subject.clone(), payload.clone()));
            }
        }
        self.outages.push(Outage { server: server.to_owned(), is_announced, time: story.now..i64::MAX });
    }

    fn up(&mut self) {
        let outage = self.outages.last_mut().unwrap();
        outage.time.end = self.story.now;
        self.story.set_down(&outage.server, false);
        let group = &mut self.story.world.groups[0];
        group.listing.retain(|_, listing| *listing != PeerRow::HEALTHY);
        group.server(&outage.server).unwrap().run += 1;
    }

    fn outage(&mut self, server: &str, is_announced: bool, lasts: i64) {
        self.down(server, is_announced);
        self.pass(lasts);
        self.up();
    }

    fn pass(&mut self, millis: i64) {
        let until = self.story.now + millis;
        while self.story.now < until {
            if self.has_watcher_faults {
                self.inject_faults(until - self.story.now);
            }
            self.tick();
        }
    }

    fn tick(&mut self) {
        if let Some(outage) = self.outages.last().filter(|outage| outage.time.contains(&self.story.now)) {
            self.story.age(&outage.server, outage.time.start);
        }
        self.story.tick();
    }

    /// Injects random watcher and disk faults. `left` is the time until a server next stops or starts.
    fn inject_faults(&mut self, left: i64) {
        let story = &mut self.story;
        story.inject_watcher_fault();
        if story.random.one_in(900) {
            story.inject_file_fault();
        }
        // Only kill all watchers when their files are up to date, because unsaved state would unavoidably be
        // lost.
        let mut files = story.nodes.iter().map(|node| node.files.full_until.max(node.files.hangs_until));
        let are_saved = files.all(|until| story.now > until + REWRITTEN_WITHIN);
        let has_rested = self.blackouts.last().is_none_or(|last| story.now > last.end + 8_000);
        if are_saved && has_rested && left > 3_000 && story.random.one_in(500) {
            let lasts = story.random.below(3_000) as i64;
            self.blackout(|trial| (0..lasts / TICK).for_each(|_| trial.tick()));
        }
    }

    /// Kills all watchers, and starts them again after `meanwhile`.
    fn blackout(&mut self, meanwhile: impl FnOnce(&mut Self)) {
        let start = self.story.now;
        self.story.nodes.iter_mut().for_each(|node| node.running = false);
        meanwhile(self);
        (0..self.story.nodes.len()).for_each(|who| self.story.restart_watcher(who));
        self.blackouts.push(start..self.story.now);
    }

    /// Restarts or repairs every watcher, and gives them 12 s to synchronize their state.
    fn settle(&mut self) {
        self.has_watcher_faults = false;
        for who in 0..self.story.nodes.len() {
            let node = &mut self.story.nodes[who];
            (node.frozen, node.blind) = (false, false);
            if !node.running {
                self.story.restart_watcher(who);
            }
        }
        self.pass(12_000);
    }

    /// Returns the earliest outage in which a server crashes for the third time.
    pub(super) fn third_crash(&self) -> Option<&Outage> {
        let crashes = || self.outages.iter().filter(|outage| !outage.is_announced);
        crashes().find(|last| {
            crashes().filter(|it| it.server == last.server && it.time.start <= last.time.start).count() == 3
        })
    }

    /// Runs all checks in `promises`, and returns their failures.
    fn broken(&self) -> Vec<String> {
        let history = promises::history(&self.story, &self.blackouts);
        let verdicts = [
            promises::pages(self),
            promises::impact(self),
            promises::crash_loop(self),
            history,
            promises::postmortem(self),
        ];
        verdicts.into_iter().filter_map(Result::err).collect()
    }

    fn report(&self) -> String {
        let Self { story, outages, blackouts, .. } = self;
        let events = story.arrived.iter().map(|(at, who, outgoing)| {
            let event = &outgoing.event;
            format!(
                "{at} ms w{who}: {} {:?} {:?}: {}\n",
                event.id, event.state, event.severity, event.summary
            )
        });
        let (broken, events) = (self.broken().join("\n"), events.collect::<String>());
        format!(
            "seed {}: {broken}\n{outages:?}\nblackouts: {blackouts:?}\n{events}{}",
            story.seed,
            story.roles()
        )
    }

    #[track_caller]
    fn assert_promises_kept(&mut self) {
        self.settle();
        assert!(self.broken().is_empty(), "{}", self.report());
    }
}

/// Runs up to four random outages. Most hit the same server, so that mistaking a planned stop for a crash soon
/// shows up as a false crash loop.
fn random_trial(seed: u64) -> Trial {
    let mut trial = Trial::new(seed, 1 + seed as usize % 5);
    trial.has_watcher_faults = true;
    for _ in 0..4 {
        let random = &mut trial.story.random;
        let server = if random.one_in(6) { "s2" } else { "s1" };
        let (is_announced, lasts) = match random.below(5) {
            0 => (true, GRACE + 16_000),
            1 | 2 => (true, 8_000 + random.below(6_000) as i64),
            _ => (false, 16_000),
        };
        trial.outage(server, is_announced, lasts);
        trial.pass(4_000);
        if trial.story.random.one_in(3) {
            trial.story.create_stream(&[server]);
        }
        trial.pass(12_000);
        // Stop after a server's third crash. In a crash loop its alert stays open, so later outages would not
        // get pages of their own.
        if trial.third_crash().is_some() {
            break;
        }
    }
    trial.settle();
    trial
}

#[test]
fn pages_are_correct_under_random_watcher_faults() {
    check_promises(seeds(1, 20));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn known_failing_seeds_match_documented_exceptions() {
    check_promises(listed_seeds(KNOWN_FAILURES));
}

fn check_promises(seeds: impl Iterator<Item = u64>) {
    let report = |trial: Trial| (!trial.broken().is_empty()).then(|| trial.report());
    let reports: Vec<String> = seeds
        .filter_map(|seed| unexpected_result(KNOWN_FAILURES, seed, report(random_trial(seed))))
        .collect();
    assert!(reports.is_empty(), "{}", reports.join("\n\n"));
}

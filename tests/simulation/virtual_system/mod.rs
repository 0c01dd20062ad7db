//! Runs the real core against a NATS system in virtual time, whose servers crash, freeze, stop, get
//! partitioned and return. One simulation, with its servers and faults, is a *trial*.
//!
//! In every trial, no working server may be reported offline, every lasting fault must be critical within its
//! time limit, and no peer may be out of the group for a minute without a page. Alerts must resolve after a
//! recovery and never without evidence, events must be in order, causes must be true, and advice must be
//! safe.
//!
//! A failing trial is reduced to the fewest faults that still fail, and printed as a scenario script of what
//! the watcher received.
//!
//! `SEEDS=100000 cargo test --release --lib virtual_system::` runs this many trials. `FIRST_SEED=17` sets the
//! first seed. `WHOLE=1` prints failing trials without shrinking them.

mod explanations;
mod grey;
mod judge;
mod limits;
mod outages;
mod raft;
pub(super) mod replies;
mod scenario;
mod shrink;
pub(super) mod system;
mod timeline;
pub(super) mod trial;
mod watcher;

use std::collections::BTreeMap;
use std::ops::Range;

use super::{number, seeds};
use crate::support::{print_line, unix_seconds};
use judge::{Counts, Violation};
use scenario::Writer;
use system::Ms;
use timeline::Timeline;
use trial::{Fault, FaultKind, Trial};
use watcher::Watcher;

/// When the watcher starts.
const WATCHED_FROM: Ms = 10_000;
/// How many trials CI runs.
const SEEDS: u64 = 24;
/// How many times a long run reports its progress.
const PARTS: u64 = 20;
/// At most this many failing trials are reported in full.
const REPORTED_MAX: usize = 3;

/// The result of a trial.
struct Outcome {
    counts: Counts,
    broken: Option<Violation>,
    /// The published events with their times.
    reported: String,
    /// The watcher's inputs, as a scenario script that can be replayed.
    scenario: String,
    /// The names of all servers in the trial, including those that were added or renamed.
    servers: Vec<String>,
}

/// Runs a trial. If `written` is set, the watcher's inputs are also exported as a scenario script.
fn run(trial: &Trial, written: bool) -> Outcome {
    let mut timeline = Timeline::new(trial);
    while timeline.system.now < WATCHED_FROM {
        timeline.tick(Some(trial.watched_from));
    }
    timeline.system.announced.clear();
    let mut watcher = Watcher::new(trial, timeline.system.now);
    if written {
        watcher.write(run(trial, false).servers);
    }
    let (mut text, mut broken) = (String::new(), None);
    while broken.is_none() && watcher.now < trial.ends() {
        let reported = watcher.next(&mut timeline);
        for outgoing in &reported.events {
            let at = reported.closed as f64 / 1_000.0;
            text.push_str(&format!(
                "{at:>8.1}s    → {}\n",
                crate::simulation::player::describe_event(&outgoing.event)
            ));
        }
        broken = timeline.judge.receive(&timeline.system, &reported).err();
    }
    let broken = broken.or_else(|| timeline.judge.end(&timeline.system, &watcher.pipeline).err());
    let scenario = watcher.writer.map(Writer::finish).unwrap_or_default();
    let servers = timeline.system.servers.into_iter().map(|server| server.name).collect();
    Outcome { counts: timeline.judge.counts, broken, reported: text, scenario, servers }
}

/// The combined results of many trials.
#[derive(Default)]
struct Sum {
    trials: u64,
    hours: f64,
    counts: Counts,
    /// How often each kind of fault was injected.
    happened: BTreeMap<&'static str, u64>,
    broken: Vec<(Trial, Violation)>,
}

impl Sum {
    fn of(seeds: impl Iterator<Item = u64>) -> Self {
        let mut sum = Self::default();
        for seed in seeds {
            let trial = Trial::new(seed);
            let outcome = run(&trial, false);
            sum.trials += 1;
            sum.hours += trial.ends() as f64 / 3_600_000.0;
            sum.counts.add(outcome.counts);
            for fault in &trial.faults {
                *sum.happened.entry(fault.what.kind()).or_default() += 1;
            }
            sum.broken.extend(outcome.broken.map(|broken| (trial, broken)));
        }
        sum
    }

    fn add(&mut self, other: Self) {
        self.trials += other.trials;
        self.hours += other.hours;
        self.counts.add(other.counts);
        for (kind, times) in other.happened {
            *self.happened.entry(kind).or_default() += times;
        }
        self.broken.extend(other.broken);
    }

    /// Runs the trials of these seeds on all cores.
    fn of_all(seeds: &Range<u64>) -> Self {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            let part = |offset| seeds.clone().skip(offset).step_by(threads);
            let running: Vec<_> =
                (0..threads).map(|offset| scope.spawn(move || Self::of(part(offset)))).collect();
            let mut sum = Self::default();
            running.into_iter().for_each(|part| sum.add(part.join().expect("a part")));
            sum.broken.sort_by_key(|(trial, _)| trial.seed);
            sum
        })
    }
}

#[test]
fn exported_scenario_reproduces_simulated_crash() {
    let crash = Fault { at: 15_000, lasts: 20_000, what: FaultKind::Crashes(1) };
    let calm = Trial { versions: vec![15; 3], interval: 1_000, lossy: 0, late: 0, delay: 2, ..Trial::new(0) };
    let trial = Trial { watched_from: 2, statsz: true, events: true, faults: vec![crash], ..calm };
    let Outcome { scenario, reported, broken, .. } = run(&trial, true);
    assert!(broken.is_none(), "{broken:?}");
    for reported in [reported, scenario] {
        assert!(reported.contains("META_001 s2 firing observed (crashed)"), "{reported}");
        assert!(reported.contains("META_001 s2 resolved recovered"), "{reported}");
    }
}

#[track_caller]
fn assert_no_violation(trial: &Trial) {
    if let Some(broken) = run(trial, false).broken {
        panic!("{broken}\n{trial}");
    }
}

/// With this seed, a peer is removed while the watcher is suspended.
#[test]
fn peer_removal_during_watcher_pause_is_not_lost_quorum() {
    assert_no_violation(&Trial::new(35_696));
}

#[test]
fn freeze_that_ends_unobserved_is_not_critical() {
    assert_no_violation(&Trial::new(67_005));
}

#[test]
fn peer_removal_needs_majority_of_remaining_peers() {
    let cases = [(10, 4, 2, true), (14, 4, 2, true), (15, 4, 3, false), (15, 5, 3, false)];
    for (minor, size, dead, is_removed) in crate::support::one_in(2, cases) {
        let crashes =
            (1..=dead).map(|who| Fault { at: 15_000, lasts: 60_000, what: FaultKind::Crashes(who) });
        let removal = Fault { at: 20_000, lasts: 50_000, what: FaultKind::Removed(1) };
        let calm = Trial {
            versions: vec![minor; size],
            interval: 1_000,
            lossy: 0,
            late: 0,
            delay: 2,
            ..Trial::new(0)
        };
        let trial =
            Trial { watched_from: 0, statsz: true, faults: crashes.chain([removal]).collect(), ..calm };
        let Outcome { reported, broken, .. } = run(&trial, false);
        assert!(broken.is_none(), "{broken:?}{trial}{reported}");
        assert_eq!(reported.contains("META_001 s2 resolved removed"), is_removed, "{trial}{reported}");
        // The crashed servers return at 75 s, so an earlier resolution means that the removal restored the
        // quorum.
        let is_back =
            outages::first(&reported, "META_006 the group resolved").expect("a lost quorum") < 75_000;
        assert_eq!(is_back, is_removed, "{trial}{reported}");
    }
}

#[test]
fn random_faults_raise_correct_alerts() {
    let Range { start: first, end } = seeds(4, SEEDS);
    let (began, mut all) = (unix_seconds(), Sum::default());
    let part = (end - first).div_ceil(PARTS).max(SEEDS);
    for begin in (first..end).step_by(part as usize) {
        let sum = Sum::of_all(&(begin..(begin + part).min(end)));
        for (trial, broken) in &sum.broken {
            print_line(&format!("{broken}\n{trial}"));
        }
        all.add(sum);
        let took = unix_seconds() - began;
        print_line(&format!(
            "{} systems, {:.0} hours in {took} s, {} broken promises",
            all.trials,
            all.hours,
            all.broken.len()
        ));
    }
    print_line(&format!("{:?}\n{:#?}", all.counts, all.happened));
    for (trial, broken) in
        all.broken.iter().take(number("TOLD").map_or(REPORTED_MAX, |reported| reported as usize))
    {
        let whole = number("WHOLE").is_some();
        let (short, broken) =
            if whole { (trial.clone(), broken.clone()) } else { shrink::shrink(trial, broken.clone()) };
        let Outcome { reported, scenario, .. } = run(&short, true);
        print_line(&format!("\n{broken}\n{short}{reported}\n{scenario}"));
    }
    assert_eq!(all.broken.len(), 0, "promises are broken");
}

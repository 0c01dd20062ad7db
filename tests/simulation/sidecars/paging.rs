//! Checks the forwarder's three delivery guarantees ("promises") while faults overlap: every fault pages,
//! every page resolves, and a starting forwarder doesn't page for a fault that is over.
//!
//! Each host has a server of [`crate::simulation::virtual_system`], a real watcher and a real forwarder. All
//! forwarders post to models of PagerDuty, an Alertmanager and a webhook. [`judge`] has the exact rules and
//! deadlines.
//!
//! `FIRST_SEED=40000 SEEDS=500 tests/run --core paging::random` simulates 2,000 outages, and must pass. It
//! prints statistics, and every seed that breaks a promise and is not among the [`KNOWN_FAILURES`].

mod cases;
mod complications;
mod counts;
mod exceptions;
mod faults;
mod forwarders;
mod healing;
mod judge;
mod leaves;
mod network;
mod receivers;
mod servers;
mod site;
mod watchers;

use crate::simulation::known_failures::{KnownFailure, listed_seeds, unexpected_result};
use crate::simulation::seeds;
use crate::support::{Random, print_line};
use complications::Complications;
use counts::Counts;
use faults::TimedFault;
use site::{Setup, Site};

/// Each simulation has several outages, so that later ones encounter leftover state: flap windows, used
/// idempotency keys and repeated resolutions.
const OUTAGES_IN_A_STORY: usize = 4;
/// The maximum number of failing seeds that are reported with their full log of events and posts.
const REPORTED_MAX: usize = 3;
/// The largest acceptable fraction of outages that page more often than their faults justify.
const SURPLUS_MAX: f64 = 0.07;
/// Regression seeds, whose [`plain_story`] violated a delivery guarantee in the past.
const FAILED_ONCE: &[u64] = &[
    6, 9, 16, 32, 34, 47, 56, 60, 85, 88, 194, 195, 202, 203, 205, 254, 259, 264, 272, 289, 311, 346, 347,
    579, 633, 749, 949, 950, 1045, 1232, 1293, 1336, 1557, 1795, 1893, 2236, 2281, 2707, 2933, 3716, 3937,
    4041, 4336, 4518, 4637, 5752, 6542, 6885,
];
/// The seeds whose [`complicated_story`] is known to violate a delivery guarantee.
const KNOWN_FAILURES: &[KnownFailure] = &[
    KnownFailure {
        seeds: &[30902],
        report: r#"promise 1: no page about Server("s5") is open at PagerDuty, owed since 91200 ms"#,
        exception: "pages only after a leader has missed it",
    },
    KnownFailure {
        seeds: &[40245, 40348],
        report: "promise 1: no page about",
        exception: "a watcher that starts first allows 10 seconds for an election",
    },
    KnownFailure {
        seeds: &[40023],
        report: "promise 1: the page about Leaf has ended at PagerDuty",
        exception: "the only running watcher has lost its state",
    },
    KnownFailure {
        seeds: &[40192],
        report: "promise 2: still open: metawatch.BDXwIIl8sWSdNHPJnYyZhc",
        exception: "no running watcher knew of an alert",
    },
    KnownFailure {
        seeds: &[40316],
        report: "is open at Webhook",
        exception: "a webhook that drops repeated keys misses the second",
    },
    KnownFailure {
        seeds: &[40007, 40121],
        report: "promise 2: still open: metawatch.quorum",
        exception: "a leader that cannot write may go on leading",
    },
    KnownFailure {
        seeds: &[40432, 40502, 40657],
        report: "promise 2: still open: metawatch.quiet",
        exception: "A host that stays cut off keeps its own page open",
    },
    KnownFailure {
        seeds: &[40224],
        report: "promise 3: forwarder 2 starts, and pages about Quorum at PagerDuty, over since 128400 ms",
        exception: "starts within seconds of a partition's end",
    },
    KnownFailure {
        seeds: &[40370],
        report: r#"promise 3: forwarder 3 starts, and pages about Server("s1") at Alertmanager, over since 104000 ms"#,
        exception: "starts within seconds of a partition's end",
    },
];

/// A simulated deployment, and the faults of each of its outages.
type Outages = (Setup, Vec<Vec<TimedFault>>);

/// Generates random outages of a single meta group, all of which heal.
fn plain_story(seed: u64) -> Outages {
    let mut random = Random::new(seed ^ 0x70a6e5);
    let hosts = if random.one_in(6) { 5 } else { 3 };
    let minor = [10, 11, 12, 14, 15, 15][random.below(6)];
    let mut plan = faults::Plan::new(random, hosts);
    (Setup::new(seed, hosts, minor), (0..OUTAGES_IN_A_STORY).map(|_| plan.next_outage()).collect())
}

fn complicated_story(seed: u64) -> Outages {
    let (setup, mut outages) = plain_story(seed);
    let mut complications = Complications::new(setup);
    for (number, faults) in outages.iter_mut().enumerate() {
        complications.add_to(faults, number + 1 == OUTAGES_IN_A_STORY);
    }
    (complications.setup, outages)
}

/// Runs the outages in order. Stops at the first violation of a delivery guarantee, and returns a report of
/// it.
fn play((setup, outages): Outages, counts: &mut Counts) -> Result<(), String> {
    let mut site = Site::new(setup);
    outages.iter().try_for_each(|faults| site.outage(faults, counts))
}

/// Runs all simulations, even after a failure, and then asserts that exactly the `known` seeds failed.
fn check_promises(stories: impl Iterator<Item = Outages>, known: &[KnownFailure]) -> Counts {
    let (mut counts, mut reports) = (Counts::default(), Vec::new());
    for report in
        stories.filter_map(|story| unexpected_result(known, story.0.seed, play(story, &mut counts).err()))
    {
        print_line(report.lines().next().unwrap());
        reports.push(report);
        reports.truncate(REPORTED_MAX);
    }
    print_line(&counts.to_string());
    assert!(reports.is_empty(), "{}", reports.join("\n"));
    counts
}

#[test]
fn random_overlapping_faults_page_and_resolve() {
    let counts = check_promises(seeds(1, 8).map(complicated_story), KNOWN_FAILURES);
    // A small sample can exceed `SURPLUS_MAX` by chance, so two standard deviations are allowed.
    let expected = SURPLUS_MAX * counts.outages as f64;
    assert!(
        counts.with_a_surplus_page as f64 <= expected + 2.0 * expected.sqrt(),
        "too many pages: {counts}"
    );
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn regression_seeds_pass() {
    check_promises(FAILED_ONCE.iter().copied().map(plain_story), &[]);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn known_failing_seeds_match_documented_exceptions() {
    check_promises(listed_seeds(KNOWN_FAILURES).map(complicated_story), KNOWN_FAILURES);
}

#[test]
fn regression_seeds_generate_same_faults() {
    let faults = FAILED_ONCE.iter().flat_map(|seed| plain_story(*seed).1).flatten();
    assert_eq!(faults.map(|it| it.from + it.to).sum::<i64>(), 51_524_500);
}

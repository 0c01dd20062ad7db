//! The three promises of the pager, judged at the receivers while faults overlap.
//!
//! Each host has a server of [`crate::simulation::virtual_system`], a real watcher and a real forwarder. All
//! forwarders post to models of PagerDuty, an Alertmanager and a webhook. [`judge`] has the promises.
//!
//! `SEEDS=2500 cargo test --lib paging::random -- --nocapture` plays 10,000 outages, and prints the counts.

mod cases;
mod faults;
mod forwarders;
mod judge;
mod network;
mod receivers;
mod servers;
mod site;
mod watchers;

use crate::simulation::seeds;
use crate::support::{Random, say};
use judge::Counts;
use site::Site;

/// Later outages of a story meet what the earlier ones have left: flap windows, used keys and repeated ends.
const OUTAGES_IN_A_STORY: usize = 4;
/// At most this many broken promises are reported with their events and posts.
const REPORTED_MAX: usize = 3;
/// The seeds that have ever broken a promise.
const FAILED_ONCE: &[u64] = &[
    6, 9, 16, 32, 34, 47, 56, 60, 85, 88, 194, 195, 202, 203, 205, 254, 259, 264, 272, 289, 311, 346, 347,
    579, 633, 749, 949, 950, 1045, 1232, 1293, 1336, 1557, 1795, 1893, 2236, 2281, 2707, 2805, 2933, 3716,
    3937, 4041, 4336, 4518, 4637, 5752, 6542, 6885,
];

/// Plays the outages of one seed. The first broken promise ends the story, and is returned with its report.
fn play(seed: u64, counts: &mut Counts) -> Result<(), String> {
    let mut random = Random::new(seed ^ 0x70a6e5);
    let hosts = if random.one_in(6) { 5 } else { 3 };
    let minor = [10, 11, 12, 14, 15, 15][random.below(6)];
    let mut site = Site::new(seed, hosts, minor);
    let mut plan = faults::Plan::new(random, hosts);
    (0..OUTAGES_IN_A_STORY).try_for_each(|_| site.outage(&plan.next_outage(), counts))
}

fn keep_the_promises(seeds: impl Iterator<Item = u64>) {
    let mut counts = Counts::default();
    let mut reports: Vec<String> = seeds.filter_map(|seed| play(seed, &mut counts).err()).collect();
    say(&counts.to_string());
    for report in reports.iter_mut().skip(REPORTED_MAX) {
        report.truncate(report.find('\n').unwrap_or(report.len()));
    }
    assert!(reports.is_empty(), "{}", reports.join("\n"));
}

#[test]
fn random_overlapping_faults_lose_no_page_and_leave_none_open() {
    keep_the_promises(seeds(1, 8));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn seeds_that_once_broke_a_promise_keep_them_all() {
    keep_the_promises(FAILED_ONCE.iter().copied());
}

/// `docs/forwarding.md` lists these as exceptions. No watcher or forwarder has the evidence that would prevent them.
#[test]
#[ignore = "slow: tests/run runs it"]
fn seeds_that_meet_a_stated_exception_fail_as_stated() {
    let exceptions = [
        // All three hosts lose their state files, and with them the key of a page.
        (7095, "promise 2: still open: metawatch."),
        // The Raft node of a 2.10 server stops without a word, and then the leader's stops too.
        (7362, r#"promise 1: no page about Server("s1") is open"#),
        // Between the crashes of two leaders, a third is cut off, and crashes before anybody hears it again.
        (9996, "are in a crash loop"),
    ];
    for (seed, broken) in exceptions {
        let report = play(seed, &mut Counts::default()).unwrap_err();
        assert!(report.lines().next().unwrap().contains(broken), "{report}");
    }
}

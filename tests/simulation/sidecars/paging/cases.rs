//! Overlapping faults that have lost a page, or left one open, on real servers.

use super::check_promises;
use super::counts::Counts;
use super::faults::{Fault, StateFile, TimedFault, isolate};
use super::receivers::Receiver;
use super::site::{Setup, Site};
use crate::simulation::seeds;
use crate::support::Random;

#[track_caller]
fn assert_promises_kept(seed: u64, hosts: usize, faults: impl IntoIterator<Item = TimedFault>) -> Counts {
    assert_promises_kept_in(Setup::new(seed, hosts, 15), faults)
}

/// Simulates one outage, and asserts that it pages and that all delivery guarantees hold.
#[track_caller]
pub(super) fn assert_promises_kept_in(setup: Setup, faults: impl IntoIterator<Item = TimedFault>) -> Counts {
    let (faults, mut counts) = (Vec::from_iter(faults), Counts::default());
    if let Err(report) = Site::new(setup).outage(&faults, &mut counts) {
        panic!("{report}");
    }
    assert_eq!(counts.with_a_page, 1);
    counts
}

pub(super) fn partition_host(host: usize, from: i64, to: i64) -> impl Iterator<Item = TimedFault> {
    isolate(host, 3).map(move |cut| cut.during(from, to))
}

#[test]
fn dead_host_pages_despite_closed_receiver_connection() {
    let pending_failures =
        Receiver::ALL.map(|receiver| Fault::ReceiverFailsOnce(receiver, None).during(0, 30_000));
    assert_promises_kept(
        1,
        3,
        pending_failures.into_iter().chain([Fault::HostDies(2, StateFile::Kept).during(0, 40_000)]),
    );
}

/// The same host is partitioned twice, and its server may become the meta leader in between. During the
/// second partition, that server then reports itself as healthy to its local watcher, which must not resolve
/// the page.
#[test]
fn repeated_partition_keeps_page_open() {
    for again in crate::support::one_in(4, [23_000, 22_000, 24_000, 25_000]) {
        assert_promises_kept(2, 3, partition_host(2, 0, 20_000).chain(partition_host(2, again, 55_000)));
    }
}

#[test]
fn partition_during_replica_catch_up_keeps_page_open() {
    assert_promises_kept(5, 3, partition_host(2, 0, 20_000).chain(partition_host(2, 26_000, 54_000)));
    // After a longer first partition, the host's stream replicas are still catching up when the second
    // partition pages.
    assert_promises_kept(3, 3, partition_host(0, 0, 40_000).chain(partition_host(0, 48_000, 90_000)));
}

#[test]
fn page_arrives_after_receiver_recovers() {
    let away = Receiver::ALL.map(|receiver| Fault::ReceiverIsUnreachable(receiver).during(0, 45_000));
    assert_promises_kept(
        3,
        3,
        away.into_iter().chain([Fault::HostDies(2, StateFile::Kept).during(0, 70_000)]),
    );
}

#[test]
fn quorum_page_resolves_after_host_replacement() {
    let replaced = Fault::HostDies(0, StateFile::Lost).during(35_000, 45_000);
    let counts = assert_promises_kept(4, 3, partition_host(0, 0, 40_000).chain([replaced]));
    assert_eq!(counts.with_an_orphan, 1, "only PagerDuty gets its resolution");
}

#[test]
fn offline_peers_page_before_quorum_resolves() {
    let frozen = [(2, 35_000), (3, 65_000), (4, 65_000)];
    assert_promises_kept(5, 5, frozen.map(|(host, to)| Fault::HostFreezes(host).during(0, to)));
}

/// A frozen server carries the gateways of a 3 + 2 supercluster, and they reconnect one by one. In the two fixed
/// seeds, a watcher that can't reach the new leader yet suspects the quorum again.
#[test]
#[ignore = "slow: tests/run runs it"]
fn quorum_page_lasts_until_frozen_gateway_server_pages() {
    let story = |seed| {
        let mut random = Random::new(seed);
        let links = [(1, 3), (1, 4), (2, 3), (2, 4)].map(|(east, west)| {
            Fault::Partition(east, west).during(0, 33_000 + 100 * random.below(220) as i64)
        });
        let faults = links.into_iter().chain([Fault::ServerFreezes(0).during(0, 80_000)]);
        (Setup::new(seed, 5, 15), vec![faults.collect()])
    };
    check_promises([52, 95].into_iter().chain(seeds(1, 2)).map(story), &[]);
}

#[test]
fn restarted_alertmanager_gets_open_alerts() {
    assert_promises_kept(
        6,
        3,
        [Fault::ServerCrashes(1).during(0, 35_000), Fault::AlertmanagerRestarts.during(8_000, 10_000)],
    );
}

/// The watcher on the third host resolves the lost-quorum alert. It then adopts older state from the first
/// host, and resolves the alert again with the same event ID. The deduplicating webhook must not be left with
/// an open page.
#[test]
#[ignore = "slow: tests/run runs it"]
fn duplicate_quorum_resolution_reaches_webhook() {
    let second =
        partition_host(1, 700, 47_200).chain([Fault::ForwarderDies(1, StateFile::Kept).during(700, 23_900)]);
    let first = [(700, 11_600), (14_400, 34_800), (37_200, 59_800)].into_iter().flat_map(|(from, to)| {
        partition_host(0, from, to).chain([Fault::PartitionFromReceivers(0).during(from, to)])
    });
    assert_promises_kept_in(Setup::new(30_619, 3, 15).with_quick_reminders(), second.chain(first));
}

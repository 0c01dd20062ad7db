//! Overlapping faults that have lost a page, or left one open, on real servers.

use super::counts::Counts;
use super::faults::{Fault, StateFile, TimedFault, isolate};
use super::receivers::Receiver;
use super::site::{Setup, Site};

#[track_caller]
fn keeps_the_promises(seed: u64, hosts: usize, faults: impl IntoIterator<Item = TimedFault>) -> Counts {
    keeps_the_promises_in(Setup::new(seed, hosts, 15), faults)
}

/// Plays one outage, which must page.
#[track_caller]
pub(super) fn keeps_the_promises_in(setup: Setup, faults: impl IntoIterator<Item = TimedFault>) -> Counts {
    let (faults, mut counts) = (Vec::from_iter(faults), Counts::default());
    if let Err(report) = Site::new(setup).outage(&faults, &mut counts) {
        panic!("{report}");
    }
    assert_eq!(counts.with_a_page, 1);
    counts
}

pub(super) fn cut_off(host: usize, from: i64, to: i64) -> impl Iterator<Item = TimedFault> {
    isolate(host, 3).map(move |cut| cut.during(from, to))
}

#[test]
fn a_page_about_a_dead_host_comes_although_the_receiver_has_closed_one_connection() {
    let refusals = Receiver::ALL.map(|receiver| Fault::ReceiverRefusesOnce(receiver, None).during(0, 30_000));
    keeps_the_promises(
        1,
        3,
        refusals.into_iter().chain([Fault::HostDies(2, StateFile::Kept).during(0, 40_000)]),
    );
}

/// The server may win the election between the cuts. It then calls itself well, and its watcher believes it.
#[test]
fn a_server_that_returns_and_is_cut_off_again_keeps_its_page() {
    for again in crate::support::one_in(4, [23_000, 22_000, 24_000, 25_000]) {
        keeps_the_promises(2, 3, cut_off(2, 0, 20_000).chain(cut_off(2, again, 55_000)));
    }
}

#[test]
fn the_catch_up_of_a_server_that_is_cut_off_again_ends_no_page() {
    keeps_the_promises(5, 3, cut_off(2, 0, 20_000).chain(cut_off(2, 26_000, 54_000)));
    // After a longer outage, the catch-up is still open when the second cut has paged.
    keeps_the_promises(3, 3, cut_off(0, 0, 40_000).chain(cut_off(0, 48_000, 90_000)));
}

#[test]
fn a_page_comes_soon_after_the_return_of_a_receiver() {
    let away = Receiver::ALL.map(|receiver| Fault::ReceiverIsUnreachable(receiver).during(0, 45_000));
    keeps_the_promises(3, 3, away.into_iter().chain([Fault::HostDies(2, StateFile::Kept).during(0, 70_000)]));
}

#[test]
fn the_page_of_a_lost_quorum_ends_although_its_host_is_replaced() {
    let replaced = Fault::HostDies(0, StateFile::Lost).during(35_000, 45_000);
    let counts = keeps_the_promises(4, 3, cut_off(0, 0, 40_000).chain([replaced]));
    assert_eq!(counts.with_an_orphan, 1, "only the webhook keeps it");
}

#[test]
fn servers_that_stay_away_have_their_pages_before_that_of_the_lost_quorum_ends() {
    let frozen = [(2, 35_000), (3, 65_000), (4, 65_000)];
    keeps_the_promises(5, 5, frozen.map(|(host, to)| Fault::HostFreezes(host).during(0, to)));
}

#[test]
fn an_alertmanager_that_has_restarted_gets_the_open_pages_again() {
    keeps_the_promises(
        6,
        3,
        [Fault::ServerCrashes(1).during(0, 35_000), Fault::AlertmanagerRestarts.during(8_000, 10_000)],
    );
}

/// The third watcher ends the lost quorum, takes over the older state of the first, and ends it again with the same id.
#[test]
#[ignore = "slow: tests/run runs it"]
fn a_lost_quorum_that_is_resolved_twice_ends_at_a_webhook() {
    let second =
        cut_off(1, 700, 47_200).chain([Fault::ForwarderDies(1, StateFile::Kept).during(700, 23_900)]);
    let first = [(700, 11_600), (14_400, 34_800), (37_200, 59_800)]
        .into_iter()
        .flat_map(|(from, to)| cut_off(0, from, to).chain([Fault::CutFromReceivers(0).during(from, to)]));
    keeps_the_promises_in(Setup::new(30_619, 3, 15).with_quick_reminders(), second.chain(first));
}

//! Outages in which a page is dropped, waits for something that never comes, or is no longer true.

use super::cases::keeps_the_promises_in;
use super::complications::return_without_jetstream;
use super::faults::{Fault, NEVER, StateFile, TimedFault};
use super::site::Setup;

const SITE: Setup = Setup::new(1, 3, 15);

fn on_all_hosts(fault: fn(usize) -> Fault, from: i64, to: i64) -> impl Iterator<Item = TimedFault> {
    (0..SITE.hosts).map(move |host| fault(host).during(from, to))
}

fn two_servers_crash(from: i64, to: i64) -> impl Iterator<Item = TimedFault> {
    (1..3).map(move |host| Fault::ServerCrashes(host).during(from, to))
}

#[test]
fn lost_leaf_cluster() {
    keeps_the_promises_in(Setup { leaves: 1, ..SITE }, [Fault::LeafIsDark(0).during(0, 70_000)]);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn leaf_cluster_lost_while_watchers_are_down() {
    let stops = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Kept), 0, 5_000);
    keeps_the_promises_in(Setup { leaves: 1, ..SITE }, stops.chain([Fault::LeafIsDark(0).during(0, 80_000)]));
}

/// PagerDuty discards the first trigger, so only a repetition can open the page.
#[test]
#[ignore = "slow: tests/run runs it"]
fn leaf_cluster_lost_in_maintenance_window() {
    let faults = [Fault::LeafIsDark(0).during(0, 140_000), Fault::MaintenanceWindow.during(0, 45_000)];
    keeps_the_promises_in(Setup { leaves: 1, ..SITE }, faults);
}

/// The open page for the leaf cluster must not hide that nobody sees the hub.
#[test]
#[ignore = "slow: tests/run runs it"]
fn permissions_revoked_while_leaf_cluster_is_lost() {
    let faults = [Fault::LeafIsDark(0).during(0, NEVER), Fault::ServerCrashes(2).during(45_000, 150_000)];
    let blind = on_all_hosts(Fault::WatcherLacksRights, 40_000, 140_000);
    keeps_the_promises_in(Setup { leaves: 1, ..SITE }, blind.chain(faults));
}

/// While that page is open, the next silence wakes nobody.
#[test]
fn the_page_about_missing_heartbeats_ends_although_a_leaf_cluster_stays_dark() {
    let stops = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Kept), 40_000, 60_000);
    keeps_the_promises_in(Setup { leaves: 1, ..SITE }, stops.chain([Fault::LeafIsDark(0).during(0, NEVER)]));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn the_pages_of_a_replaced_host_end_although_a_leaf_cluster_stays_dark() {
    let faults =
        [Fault::LeafIsDark(0).during(0, NEVER), Fault::HostDies(0, StateFile::Lost).during(35_000, 45_000)];
    keeps_the_promises_in(Setup { leaves: 1, ..SITE }, super::cases::cut_off(0, 0, 40_000).chain(faults));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn a_quorum_that_was_lost_in_a_maintenance_window_pages_a_minute_after_it() {
    keeps_the_promises_in(
        SITE,
        two_servers_crash(0, NEVER).chain([Fault::MaintenanceWindow.during(0, 40_000)]),
    );
}

#[test]
fn a_server_that_crashed_in_a_maintenance_window_pages_a_minute_after_it() {
    let faults = [Fault::ServerCrashes(2).during(0, NEVER), Fault::MaintenanceWindow.during(0, 20_000)];
    keeps_the_promises_in(SITE, faults);
}

#[test]
fn the_page_about_missing_heartbeats_returns_after_somebody_else_has_resolved_it() {
    let stops = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Kept), 0, NEVER);
    keeps_the_promises_in(SITE, stops.chain([Fault::PagerDutyResolvesAll.at(30_000)]));
}

#[test]
fn servers_that_return_without_jetstream_keep_their_page() {
    keeps_the_promises_in(SITE, return_without_jetstream(SITE.hosts, 0, 110_000));
}

/// The watchers see the leaf's group, so they are not blind.
#[test]
#[ignore = "slow: tests/run runs it"]
fn servers_that_return_without_jetstream_keep_a_page_although_a_leaf_cluster_answers() {
    keeps_the_promises_in(Setup { leaves: 1, ..SITE }, return_without_jetstream(SITE.hosts, 0, 110_000));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn watchers_without_rights_page_although_no_host_remembers_the_servers() {
    let watchers = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Lost), 0, 2_000);
    let forwarders = on_all_hosts(|host| Fault::ForwarderDies(host, StateFile::Lost), 0, 2_000);
    let blind = on_all_hosts(Fault::WatcherLacksRights, 0, 100_000);
    keeps_the_promises_in(SITE, blind.chain(watchers).chain(forwarders));
}

#[test]
fn watchers_that_have_lost_their_rights_page_after_a_minute() {
    let blind = on_all_hosts(Fault::WatcherLacksRights, 0, 100_000);
    keeps_the_promises_in(SITE, blind.chain(two_servers_crash(10_000, 90_000)));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn three_forwarders_with_thirteen_groups_stay_within_the_rate_limit_of_pagerduty() {
    let crashes = [Fault::ServerCrashes(2).during(0, 15_000), Fault::ServerCrashes(1).during(30_000, 70_000)];
    let counts = keeps_the_promises_in(Setup { leaves: 12, ..SITE }, crashes);
    assert_eq!(counts.over_the_rate_limit, 0);
}

#[test]
fn the_pages_of_a_system_that_has_a_new_id_end_when_the_old_one_is_given_up() {
    let replaced = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Lost), 30_000, 35_000);
    let crashes = two_servers_crash(0, 35_000).chain([Fault::ServerCrashes(0).during(30_000, 35_000)]);
    keeps_the_promises_in(Setup { keep: 40_000, ..SITE }, crashes.chain(replaced));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn a_forwarder_that_starts_does_not_page_for_a_quorum_that_is_back() {
    let faults = [
        Fault::ServerCrashes(2).during(0, 40_000),
        Fault::HostDies(0, StateFile::Kept).during(10_000, 70_000),
    ];
    keeps_the_promises_in(SITE, faults);
}

#[test]
fn a_forwarder_that_starts_does_not_open_the_page_about_its_own_server_again() {
    for lasts in crate::support::one_in(4, [14_000, 14_500, 15_000, 15_500]) {
        // Its first post arrives some seconds late.
        let slow = Fault::CutFromReceivers(2).during(lasts, lasts + 4_500);
        keeps_the_promises_in(SITE, [Fault::HostDies(2, StateFile::Kept).during(0, lasts), slow]);
    }
}

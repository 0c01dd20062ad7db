//! Outages in which forwarding each event once is not enough. The forwarder must reopen a page that the
//! receiver discarded, act when an expected event never arrives, or drop an outdated page.

use super::cases::assert_promises_kept_in;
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
fn lost_leaf_cluster_opens_page() {
    assert_promises_kept_in(Setup { leaves: 1, ..SITE }, [Fault::LeafIsUnreachable(0).during(0, 70_000)]);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn leaf_lost_during_watcher_downtime_opens_page() {
    let stops = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Kept), 0, 5_000);
    assert_promises_kept_in(
        Setup { leaves: 1, ..SITE },
        stops.chain([Fault::LeafIsUnreachable(0).during(0, 80_000)]),
    );
}

/// PagerDuty discards the first trigger during its maintenance window, so the page only opens if the
/// forwarder sends the trigger again.
#[test]
#[ignore = "slow: tests/run runs it"]
fn lost_leaf_opens_page_after_maintenance_window() {
    let faults = [Fault::LeafIsUnreachable(0).during(0, 140_000), Fault::MaintenanceWindow.during(0, 45_000)];
    assert_promises_kept_in(Setup { leaves: 1, ..SITE }, faults);
}

/// The watchers lose permission to poll the servers, which must page even though a page about the leaf
/// cluster is already open.
#[test]
#[ignore = "slow: tests/run runs it"]
fn lost_leaf_does_not_hide_revoked_permissions() {
    let faults =
        [Fault::LeafIsUnreachable(0).during(0, NEVER), Fault::ServerCrashes(2).during(45_000, 150_000)];
    let blind = on_all_hosts(Fault::WatcherDenied, 40_000, 140_000);
    assert_promises_kept_in(Setup { leaves: 1, ..SITE }, blind.chain(faults));
}

/// If `MetawatchQuiet` stayed open, the next loss of heartbeats would page nobody.
#[test]
fn no_heartbeat_page_resolves_despite_lost_leaf() {
    let stops = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Kept), 40_000, 60_000);
    assert_promises_kept_in(
        Setup { leaves: 1, ..SITE },
        stops.chain([Fault::LeafIsUnreachable(0).during(0, NEVER)]),
    );
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn page_from_replaced_host_resolves_despite_lost_leaf() {
    let faults = [
        Fault::LeafIsUnreachable(0).during(0, NEVER),
        Fault::HostDies(0, StateFile::Lost).during(35_000, 45_000),
    ];
    assert_promises_kept_in(
        Setup { leaves: 1, ..SITE },
        super::cases::partition_host(0, 0, 40_000).chain(faults),
    );
}

/// The page must open about a minute after PagerDuty's maintenance window ends, at the latest.
#[test]
#[ignore = "slow: tests/run runs it"]
fn lost_quorum_opens_page_after_maintenance_window() {
    assert_promises_kept_in(
        SITE,
        two_servers_crash(0, NEVER).chain([Fault::MaintenanceWindow.during(0, 40_000)]),
    );
}

/// The page must open about a minute after PagerDuty's maintenance window ends, at the latest.
#[test]
fn server_crash_opens_page_after_maintenance_window() {
    let faults = [Fault::ServerCrashes(2).during(0, NEVER), Fault::MaintenanceWindow.during(0, 20_000)];
    assert_promises_kept_in(SITE, faults);
}

#[test]
fn no_heartbeat_page_reopens_after_manual_resolution() {
    let stops = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Kept), 0, NEVER);
    assert_promises_kept_in(SITE, stops.chain([Fault::PagerDutyResolvesAll.at(30_000)]));
}

#[test]
fn restart_without_jetstream_keeps_page_open() {
    assert_promises_kept_in(SITE, return_without_jetstream(SITE.hosts, 0, 110_000));
}

/// The hub's loss of JetStream must page, even though the watchers still see a healthy meta group in the leaf
/// cluster.
#[test]
#[ignore = "slow: tests/run runs it"]
fn healthy_leaf_does_not_hide_disabled_jetstream() {
    assert_promises_kept_in(Setup { leaves: 1, ..SITE }, return_without_jetstream(SITE.hosts, 0, 110_000));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn denied_watchers_page_even_after_state_loss() {
    let watchers = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Lost), 0, 2_000);
    let forwarders = on_all_hosts(|host| Fault::ForwarderDies(host, StateFile::Lost), 0, 2_000);
    let blind = on_all_hosts(Fault::WatcherDenied, 0, 100_000);
    assert_promises_kept_in(SITE, blind.chain(watchers).chain(forwarders));
}

#[test]
fn revoked_permissions_page_after_one_minute() {
    let blind = on_all_hosts(Fault::WatcherDenied, 0, 100_000);
    assert_promises_kept_in(SITE, blind.chain(two_servers_crash(10_000, 90_000)));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn three_forwarders_stay_within_pagerduty_rate_limit() {
    let crashes = [Fault::ServerCrashes(2).during(0, 15_000), Fault::ServerCrashes(1).during(30_000, 70_000)];
    let counts = assert_promises_kept_in(Setup { leaves: 12, ..SITE }, crashes);
    assert_eq!(counts.over_the_rate_limit, 0);
}

#[test]
fn pages_of_old_system_id_expire() {
    let replaced = on_all_hosts(|host| Fault::WatcherDies(host, StateFile::Lost), 30_000, 35_000);
    let crashes = two_servers_crash(0, 35_000).chain([Fault::ServerCrashes(0).during(30_000, 35_000)]);
    assert_promises_kept_in(Setup { keep: 40_000, ..SITE }, crashes.chain(replaced));
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn starting_forwarder_does_not_page_for_past_outage() {
    let faults = [
        Fault::ServerCrashes(2).during(0, 40_000),
        Fault::HostDies(0, StateFile::Kept).during(10_000, 70_000),
    ];
    assert_promises_kept_in(SITE, faults);
}

#[test]
fn starting_forwarder_does_not_reopen_resolved_page() {
    for lasts in crate::support::one_in(4, [14_000, 14_500, 15_000, 15_500]) {
        // Delay the restarted forwarder's first post, so that it could arrive after the other forwarders have
        // resolved the page.
        let slow = Fault::PartitionFromReceivers(2).during(lasts, lasts + 4_500);
        assert_promises_kept_in(SITE, [Fault::HostDies(2, StateFile::Kept).during(0, lasts), slow]);
    }
}

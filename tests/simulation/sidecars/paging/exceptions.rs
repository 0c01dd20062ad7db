//! Reproduces the documented exceptions to the delivery guarantees (see `docs/forwarding.md`). Each must
//! still fail, or the documentation is out of date.

use super::cases::partition_host;
use super::counts::Counts;
use super::faults::{Fault, StateFile, TimedFault};
use super::site::{Setup, Site};

#[track_caller]
fn assert_breaks(mut site: Site, faults: impl IntoIterator<Item = TimedFault>, broken: &str) {
    let report = site.outage(&Vec::from_iter(faults), &mut Counts::default()).unwrap_err();
    assert!(report.lines().next().unwrap().contains(broken), "{report}");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn page_stays_open_if_all_state_files_are_lost() {
    let deaths = [(2, 600, 12_300), (0, 11_200, 28_900), (1, 12_200, 43_700)];
    let faults = deaths.map(|(host, from, to)| Fault::HostDies(host, StateFile::Lost).during(from, to));
    assert_breaks(Site::new(Setup::new(7095, 3, 10)), faults, "promise 2: still open: metawatch.");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn page_is_late_if_follower_hides_write_error() {
    let faults = [
        // The first three faults make s3 the leader.
        Fault::ServerFreezes(1).during(700, 37_800),
        Fault::HostFreezes(0).during(17_100, 44_800),
        Fault::HostDies(1, StateFile::Lost).during(58_800, 67_400),
        // The Raft node of s1 stops without reporting an error, and the leader fails before it notices.
        Fault::DiskBreaks(0).during(91_500, 128_800),
        Fault::DiskBreaks(2).during(95_900, 99_000),
        Fault::ServerCrashes(1).during(97_000, 118_200),
    ];
    assert_breaks(
        Site::new(Setup::new(7362, 3, 10)),
        faults,
        r#"promise 1: no page about Server("s1") is open"#,
    );
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn partitioned_leader_crash_counts_toward_crash_loop() {
    let (mut site, mut counts) = (Site::new(Setup::new(1, 3, 14)), Counts::default());
    let leader = |site: &Site| site.servers.system.leader().unwrap();
    site.outage(&[Fault::ServerCrashes(leader(&site)).during(0, 15_000)], &mut counts).unwrap();
    let unseen = Fault::ServerCrashes(leader(&site)).during(25_000, 39_000);
    site.outage(&Vec::from_iter(partition_host(leader(&site), 0, 40_000).chain([unseen])), &mut counts)
        .unwrap();
    let third = Fault::ServerCrashes(leader(&site)).during(0, 15_000);
    assert_breaks(site, [third], "are in a crash loop");
}

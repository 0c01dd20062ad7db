//! Hand-written situations for `ok-to-stop`, with the expected exit codes and messages.

use serde_json::json;

use super::driver::{evidence, ok_to_stop};
use super::system::{CALLED_AT, Domain, Failure, Partition, Server, Stream, System, Watcher};
use crate::decide::stop_gate::{Safety, StopRequest};

/// Returns a healthy system in which each domain has three servers and an idle R3 stream. s3 is the leader,
/// and `ok-to-stop` connects to it.
pub(super) fn system(domains: usize) -> System {
    let stream = Stream { name: "ORDERS".to_owned(), peers: vec![0, 1, 2], ..Stream::default() };
    let domain = Domain { servers: vec![Server::default(); 3], streams: vec![stream], ..Domain::default() };
    System {
        now: CALLED_AT,
        domains: vec![domain; domains],
        entry: 2,
        version: "2.15.3",
        watcher: Watcher::Responds,
        crash_loop: None,
        statsz_allowed: true,
        knows_addresses: false,
        lost_percent: 0,
        list_time: 30,
        seed: 0,
        draws: 0,
    }
}

pub(super) fn stop(server: &str) -> StopRequest {
    StopRequest { servers: vec![server.to_owned()], ..StopRequest::default() }
}

/// If s1 and s2 cannot reach each other, either of them may stop, but s3 may not.
#[test]
fn partitioned_pair_blocks_stop_of_third_server() {
    for (drops_packets, statsz_allowed, knows_addresses) in
        [(false, true, false), (true, true, false), (true, false, true)]
    {
        let mut partition = System { statsz_allowed, knows_addresses, ..system(1) };
        partition.domains[0].partition =
            Some(Partition { ends: [0, 1], since: CALLED_AT + 500, drops_packets });
        let result = ok_to_stop(&mut partition.clone(), &stop("s3"));
        assert_eq!(result["summary"], "NOT OK to stop s3: s1 and s2 cannot reach each other", "{result:#}");
        assert_eq!(result["cut"], json!([{"group": "d0", "between": ["s1", "s2"]}]));
        assert_eq!(ok_to_stop(&mut partition.clone(), &stop("s1"))["code"], 0);
        assert_eq!(
            ok_to_stop(&mut partition, &StopRequest { any: true, ..StopRequest::default() })["may_not_stop"],
            json!(["s3"])
        );
    }
}

#[test]
fn unchecked_routes_are_reported() {
    let result = ok_to_stop(&mut System { statsz_allowed: false, ..system(1) }, &stop("s3"));
    assert_eq!((&result["code"], &result["not_checked"][0]["what"]), (&json!(0), &json!("routes")));
    assert!(result["not_checked"][0]["why"].to_string().contains("s1 and s2"), "{result:#}");
}

#[test]
fn refusal_names_peer_in_lame_duck_mode() {
    let mut system = system(1);
    system.domains[0].servers[0].failure = Some((Failure::LameDuck, CALLED_AT - 1_000));
    let result = ok_to_stop(&mut system, &stop("s2"));
    let because = json!(["s1 is in lame duck mode"]);
    assert_eq!((&result["meta"][0]["because"], &result["blocking"][0]["because"]), (&because, &because));
    assert!(system.domains[0].heartbeats.keys().all(|[_, from]| *from != 0), "that would clear its flag");
}

#[test]
fn lagging_replica_blocks_stops_only_in_its_domain() {
    let (mut system, any) = (system(3), StopRequest { any: true, ..StopRequest::default() });
    system.domains[1].streams[0].behind = Some(0);
    let reports = evidence(&mut system, &any).unwrap().reports(&any);
    let reported: Vec<_> =
        reports.iter().map(|it| (it.groups[0].as_str(), it.open, it.asset_count)).collect();
    assert_eq!(reported, [("d0", true, 0), ("d1", false, 1), ("d2", true, 0)]);
}

#[test]
fn ok_to_stop_checks_five_domains_within_3s() {
    let mut system = system(5);
    let decision = evidence(&mut system, &stop("s1")).unwrap().decision(&stop("s1"));
    assert!(system.now < CALLED_AT + 3_000, "{}", system.now);
    assert_eq!(decision.clone().decided_at(system.stamp()).safety(), Safety::Safe);
    system.now += 2_000;
    assert_eq!(decision.decided_at(system.stamp()).safety(), Safety::Unknown);
}

#[test]
fn hung_watcher_blocks_stop_but_absent_one_does_not() {
    for (watcher, code, is_heard) in [
        (Watcher::Responds, 2, true),
        (Watcher::Hangs, 3, false),
        (Watcher::Forbidden, 0, false),
        (Watcher::Absent, 0, false),
    ] {
        let result = ok_to_stop(&mut System { watcher, crash_loop: Some(0), ..system(1) }, &stop("s2"));
        assert_eq!(
            (&result["code"], &result["watcher_heard"]),
            (&json!(code), &json!(is_heard)),
            "{result:#}"
        );
    }
}

/// The servers that cannot store messages may still be restarted, one at a time.
#[test]
fn unwritable_replicas_excluded_from_quorum() {
    let faults = [
        (Server { is_full: true, ..Server::default() }, "s1 is at its storage limit"),
        (
            Server { cannot_write: true, ..Server::default() },
            "s1 cannot write its replica (stream write error: no space)",
        ),
    ];
    for (fault, why) in faults {
        let mut system = system(1);
        let codes = |system: &System| {
            ["s1", "s2", "s3"].map(|name| ok_to_stop(&mut system.clone(), &stop(name))["code"].take())
        };
        system.domains[0].servers[0] = fault.clone();
        assert_eq!(codes(&system), [0, 2, 2], "{why}");
        assert_eq!(ok_to_stop(&mut system.clone(), &stop("s2"))["blocking"][0]["because"], json!([why]));
        system.domains[0].servers[1] = fault;
        assert_eq!(codes(&system), [0, 0, 2], "{why}");
        system.domains[0].streams[0].in_memory = true;
        assert_eq!(codes(&system), [0, 0, 0], "{why}");
    }
}

#[test]
fn peer_with_write_error_does_not_count_for_quorum() {
    let mut system = system(1);
    system.domains[0].servers[0].failure = Some((Failure::BrokenDisk, CALLED_AT - 100));
    let result = ok_to_stop(&mut system.clone(), &stop("s2"));
    let because = json!(["s1 cannot write (no space)"]);
    assert_eq!((&result["meta"][0]["because"], &result["blocking"][0]["because"]), (&because, &because));
    assert_eq!(ok_to_stop(&mut system, &stop("s1"))["code"], 0);
}

#[test]
fn allows_stopping_former_leader_with_broken_disk() {
    let mut system = System { entry: 0, ..system(1) };
    system.domains[0].servers[2].failure = Some((Failure::BrokenDisk, CALLED_AT - 30_000));
    let codes = ["s1", "s2", "s3"].map(|name| ok_to_stop(&mut system.clone(), &stop(name))["code"].take());
    assert_eq!(codes, [2, 2, 0]);
}

#[test]
fn failed_health_check_shown_in_notes() {
    let mut system = system(1);
    system.domains[0].servers[0].cannot_write = true;
    let notes = ok_to_stop(&mut system, &stop("s1"))["notes"].to_string();
    assert!(notes.contains("s1 is failing its health check") && notes.contains("no space"), "{notes}");
}

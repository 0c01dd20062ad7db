//! Single systems, and the words of their answers.

use serde_json::json;

use super::driver::{ask, evidence};
use super::system::{ASKED, Cut, Domain, Failure, Server, Stream, System, Watcher};
use crate::decide::stop_gate::{Safety, StopRequest};

/// Returns domains of three servers with an idle stream. s3 leads, and the gate connects to it.
fn system(domains: usize) -> System {
    let stream = Stream { name: "ORDERS".to_owned(), members: vec![0, 1, 2], ..Stream::default() };
    let domain = Domain { servers: vec![Server::default(); 3], streams: vec![stream], ..Domain::default() };
    System {
        now: ASKED,
        domains: vec![domain; domains],
        entry: 2,
        watcher: Watcher::Answers,
        crash_loop: None,
        may_ask_statsz: true,
        knows_addresses: false,
        lost_percent: 0,
        list_time: 30,
        seed: 0,
        draws: 0,
    }
}

fn stop(server: &str) -> StopRequest {
    StopRequest { servers: vec![server.to_owned()], ..StopRequest::default() }
}

#[test]
fn a_cut_forbids_the_stop_of_the_third_server_but_not_of_its_ends() {
    for (drops_packets, may_ask_statsz, knows_addresses) in
        [(false, true, false), (true, true, false), (true, false, true)]
    {
        let mut cut = System { may_ask_statsz, knows_addresses, ..system(1) };
        cut.domains[0].cut = Some(Cut { ends: [0, 1], since: ASKED + 500, drops_packets });
        let answer = ask(&mut cut.clone(), &stop("s3"));
        assert_eq!(answer["summary"], "NOT OK to stop s3: s1 and s2 cannot reach each other", "{answer:#}");
        assert_eq!(answer["cut"], json!([{"group": "d0", "between": ["s1", "s2"]}]));
        assert_eq!(ask(&mut cut.clone(), &stop("s1"))["code"], 0);
        assert_eq!(
            ask(&mut cut, &StopRequest { any: true, ..StopRequest::default() })["may_not_stop"],
            json!(["s3"])
        );
    }
}

#[test]
fn routes_that_nothing_can_show_are_named() {
    let answer = ask(&mut System { may_ask_statsz: false, ..system(1) }, &stop("s3"));
    assert_eq!((&answer["code"], &answer["not_checked"][0]["what"]), (&json!(0), &json!("routes")));
    assert!(answer["not_checked"][0]["why"].to_string().contains("s1 and s2"), "{answer:#}");
}

#[test]
fn a_server_in_lame_duck_mode_is_called_so() {
    let mut system = system(1);
    system.domains[0].servers[0].failure = Some((Failure::LameDuck, ASKED - 1_000));
    let answer = ask(&mut system, &stop("s2"));
    let because = json!(["s1 is in lame duck mode"]);
    assert_eq!((&answer["meta"][0]["because"], &answer["blocking"][0]["because"]), (&because, &because));
    assert!(system.domains[0].heartbeats.keys().all(|[_, from]| *from != 0), "that would clear its flag");
}

#[test]
fn a_blocked_domain_is_reported_for_itself_only() {
    let (mut system, any) = (system(3), StopRequest { any: true, ..StopRequest::default() });
    system.domains[1].streams[0].behind = Some(0);
    let reports = evidence(&mut system, &any).unwrap().reports(&any);
    let told: Vec<_> = reports.iter().map(|it| (it.groups[0].as_str(), it.open, it.asset_count)).collect();
    assert_eq!(told, [("d0", true, 0), ("d1", false, 1), ("d2", true, 0)]);
}

#[test]
fn five_domains_take_little_longer_than_one_and_an_ok_expires() {
    let mut system = system(5);
    let decision = evidence(&mut system, &stop("s1")).unwrap().decision(&stop("s1"));
    assert!(system.now < ASKED + 3_000, "{}", system.now);
    assert_eq!(decision.clone().answered_at(system.stamp()).safety(), Safety::Safe);
    system.now += 2_000;
    assert_eq!(decision.answered_at(system.stamp()).safety(), Safety::Unknown);
}

#[test]
fn a_watcher_that_hangs_is_not_taken_for_none() {
    for (watcher, code, is_heard) in [
        (Watcher::Answers, 2, true),
        (Watcher::Hangs, 3, false),
        (Watcher::Forbidden, 0, false),
        (Watcher::Absent, 0, false),
    ] {
        let answer = ask(&mut System { watcher, crash_loop: Some(0), ..system(1) }, &stop("s2"));
        assert_eq!(
            (&answer["code"], &answer["watcher_heard"]),
            (&json!(code), &json!(is_heard)),
            "{answer:#}"
        );
    }
}

#[test]
fn replicas_that_cannot_store_are_no_part_of_a_quorum_and_may_be_restarted_one_by_one() {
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
            ["s1", "s2", "s3"].map(|name| ask(&mut system.clone(), &stop(name))["code"].take())
        };
        system.domains[0].servers[0] = fault.clone();
        assert_eq!(codes(&system), [0, 2, 2], "{why}");
        assert_eq!(ask(&mut system.clone(), &stop("s2"))["blocking"][0]["because"], json!([why]));
        system.domains[0].servers[1] = fault;
        assert_eq!(codes(&system), [0, 0, 2], "{why}");
        system.domains[0].streams[0].in_memory = true;
        assert_eq!(codes(&system), [0, 0, 0], "{why}");
    }
}

#[test]
fn a_server_that_has_just_failed_to_write_its_meta_log_counts_in_no_quorum() {
    let mut system = system(1);
    system.domains[0].servers[0].failure = Some((Failure::BrokenDisk, ASKED - 100));
    let answer = ask(&mut system.clone(), &stop("s2"));
    let because = json!(["s1 cannot write (no space)"]);
    assert_eq!((&answer["meta"][0]["because"], &answer["blocking"][0]["because"]), (&because, &because));
    assert_eq!(ask(&mut system, &stop("s1"))["code"], 0);
}

#[test]
fn a_former_leader_that_nobody_follows_may_stop() {
    let mut system = System { entry: 0, ..system(1) };
    system.domains[0].servers[2].failure = Some((Failure::BrokenDisk, ASKED - 30_000));
    let codes = ["s1", "s2", "s3"].map(|name| ask(&mut system.clone(), &stop(name))["code"].take());
    assert_eq!(codes, [2, 2, 0]);
}

#[test]
fn a_failed_health_check_of_the_server_that_stops_is_quoted() {
    let mut system = system(1);
    system.domains[0].servers[0].cannot_write = true;
    let notes = ask(&mut system, &stop("s1"))["notes"].to_string();
    assert!(notes.contains("s1 is failing its health check") && notes.contains("no space"), "{notes}");
}

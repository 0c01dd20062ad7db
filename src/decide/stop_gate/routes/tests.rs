use serde_json::{Value, json};

use crate::base::name::PeerId;
use crate::decide::requests::Request;
use crate::decide::stop_gate::Safety::{self, Safe, Unsafe};
use crate::decide::stop_gate::StopRequest;
use crate::decide::stop_gate::fixture::{answer, gather};
use crate::decide::watcher_report::WatcherResponse;
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::wire::{Statsz, decode_statsz};
use crate::simulation::model::connections;

fn stop(server: &str) -> StopRequest {
    StopRequest { servers: vec![server.to_owned()], ..StopRequest::default() }
}

/// Asks whether the leader s1 may stop. Both followers list these connections in turn, in which `other` stands for
/// the other follower.
fn leader_stop(lists: [&str; 2]) -> Safety {
    let mut cluster = FakeCluster::new(3, &[]);
    let evidence = gather(&mut cluster, &stop("s1"), |cluster, request| {
        let Request::Epoch(epoch, options) = request else { return answer(cluster, request) };
        let epoch = epoch.insert(cluster.epoch(options.plan));
        for server in epoch.replies.iter().map(|reply| &reply.server).filter(|it| it.name.as_str() != "s1") {
            let other = if server.name.as_str() == "s2" { "s3" } else { "s2" };
            let list = lists[usize::from(epoch.number % 2 == 1)].replace("other", other);
            let reply =
                json!({"server": {"name": "s"}, "statsz": {"routes": connections(&list, epoch.number)}});
            let statsz = decode_statsz(reply.to_string().as_bytes()).unwrap();
            epoch.statsz.push(Statsz { server: server.clone(), ..statsz });
        }
        epoch.statsz.sort();
    });
    evidence.decision(&stop("s1")).decided_at(cluster.now).safety()
}

/// A write deadline has closed one pooled connection, and the servers list their peers in a random order.
#[test]
fn dead_route_with_incomplete_pool_blocks_stop() {
    let dead = ["s1#1,2,3 other#4,6 s1#7+ other#8=112", "other#4,6 s1#1,2,3,7+ other#8=112"];
    assert_eq!(leader_stop(dead), Unsafe);
    assert_eq!(leader_stop(["s1#1,2,3 other#4,6 s1#7+ other#8+", "other#4,6 s1#1,2,3,7+ other#8+"]), Safe);
}

#[test]
fn replaced_connection_is_no_traffic() {
    assert_ne!(leader_stop(["s1#1+ other#2=1", "s1#1+ other#3=2"]), Safe);
    assert_eq!(leader_stop(["s1#1+ other#2=1", "s1#1+ other#2=2"]), Safe);
}

#[test]
fn application_traffic_does_not_hide_closed_system_connection() {
    assert_eq!(leader_stop(["s1#1,2,3 other#4,5,6+ s1#7+", "other#4,5,6+ s1#1,2,3,7+"]), Unsafe);
}

#[test]
fn peer_without_pooling_does_not_block_stop() {
    assert_eq!(leader_stop(["s1#1,2,3 other#4+ s1#7+"; 2]), Safe);
    assert_eq!(leader_stop(["s1#1,2,3 other#4=9 s1#7+"; 2]), Unsafe);
}

/// Returns the servers that may stop while a watcher has META_104 open, although the command's own check of the
/// routes finds no fault.
fn allowed(severity: &str, routes: &[[&str; 2]], dead: &[u8]) -> String {
    let routes: Value = routes.iter().map(|ends| json!(ends.map(PeerId::of_server))).collect();
    let report = json!({"alerts": [{
        "check": "META_104", "group": "default", "name": "_", "state": "firing", "severity": severity, "since": "",
        "missing_routes": routes,
    }]});
    let may_stop = |number: &char| {
        let (mut cluster, stop) = (FakeCluster::new(5, &[]), stop(&format!("s{number}")));
        cluster.dead.extend(dead);
        let evidence = gather(&mut cluster, &stop, |cluster, request| {
            let Request::Watcher(response) = request else { return answer(cluster, request) };
            let report = serde_json::from_value(report.clone()).unwrap();
            *response = WatcherResponse::Received { report, asked: cluster.now };
        });
        evidence.decision(&stop).decided_at(cluster.now).safety() == Safe
    };
    "12345".chars().filter(may_stop).collect()
}

#[test]
fn missing_route_alert_allows_only_stopping_its_ends() {
    for severity in ["warning", "critical"] {
        assert_eq!(allowed(severity, &[["s2", "s3"]], &[]), "23", "{severity}");
        assert_eq!(allowed(severity, &[["s2", "s3"], ["s2", "s4"]], &[]), "2", "{severity}");
        assert_eq!(allowed(severity, &[["s2", "s5"]], &[5]), "12345", "{severity}, with one end down");
    }
    assert_eq!(allowed("warning", &[], &[]), "12345", "only a gateway is missing");
    assert_eq!(allowed("critical", &[], &[]), "", "the watcher doesn't know yet which route it is");
}

//! Runs the real `ok-to-stop` logic, and serves its requests from the simulated system.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::system::{self, Failure, Stream, System, name};
use crate::base::failure;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::decide::requests::{Request, Servers};
use crate::decide::stop_gate::{self, GateDecision, GateEvidence, StopRequest, fixture};
use crate::decide::watcher_report::WatcherResponse;
use crate::observe::asset_snapshot::{AssetSnapshot, HealthCheck, Sample, TargetServer};
use crate::present::stop_report::StopReport;
use crate::simulation::digest::Digest;

/// Runs `ok-to-stop` against the simulated system, and returns its `--format json` output.
pub(super) fn ok_to_stop(system: &mut System, stop: &StopRequest) -> Value {
    let decision = evidence(system, stop).map(|evidence| evidence.decision(stop).decided_at(system.stamp()));
    let decision = decision.unwrap_or_else(|| GateDecision::cannot_tell("no reply".to_owned()));
    let report = json!(StopReport::new(stop, &decision));
    Digest::new("gate", system.seed).add(|| report.clone());
    report
}

pub(super) fn evidence(system: &mut System, stop: &StopRequest) -> Option<GateEvidence> {
    fixture::complete(stop_gate::collect(system, vec![stop.clone()], Default::default())).ok()
}

impl Servers for System {
    fn now(&self) -> Stamp {
        self.stamp()
    }

    async fn send(&mut self, request: Request<'_>) -> Result<(), failure::Failure> {
        handle_request(self, request);
        Ok(())
    }
}

fn handle_request(system: &mut System, request: Request<'_>) {
    match request {
        Request::Wait(until) => system.wait_until(until),
        Request::Epoch(epoch, options) => *epoch = system.epoch(options.plan),
        Request::Lists(snapshot, targets, _) => {
            for target in targets {
                snapshot.add(target, system.list(target));
                system.now += system.list_time;
            }
        }
        // These requests can go unanswered: the simulated groups have no stale voters, and a missing replica
        // blocks the stop even without an explanation.
        Request::Voters(..) | Request::MetaLog(..) | Request::SystemGroups(..) | Request::Explain(..) => {
            system.now += 5
        }
        // The simulated watcher keeps no inventory, and no simulated server runs without its cluster.
        Request::Inventories(..) | Request::Standalone(..) => system.now += 20,
        Request::Health(snapshot, targets, _) => {
            targets.iter().for_each(|target| check_health(system, snapshot, target))
        }
        Request::Sample(snapshot, targets, scope) => {
            system.now += 50;
            let mut sample = Sample::default();
            for target in targets.iter().filter(|target| scope.servers.contains(&target.peer)) {
                for (_, detail) in scope.requests() {
                    sample.add(target, detail, system.list(target));
                }
            }
            system.now += system.list_time;
            snapshot.add_sample(sample);
        }
        Request::Watcher(watcher) => {
            let asked = system.stamp();
            *watcher = match system.watcher {
                system::Watcher::Absent => WatcherResponse::Absent(String::new()),
                system::Watcher::Forbidden => WatcherResponse::Forbidden(String::new()),
                system::Watcher::Responds => WatcherResponse::Received {
                    report: serde_json::from_value(json!({"alerts": system.alerts()})).unwrap(),
                    asked,
                },
                system::Watcher::Hangs => WatcherResponse::Silent,
            };
            system.now += if system.watcher == system::Watcher::Hangs { 3_000 } else { 2 };
        }
        Request::Heartbeats(payloads) => payloads.iter().for_each(|payload| heartbeat(system, payload)),
        Request::PollThroughEach(polls, runs) => {
            let mut is_late = false;
            for through in 0..system.domains[0].servers.len() {
                let is_known = system.knows_addresses || through == system.entry;
                if is_known && system.domains[0].servers[through].responds(system.now) {
                    let responding = poll(system, through);
                    is_late |= !runs.is_subset(&responding);
                    polls.insert(Name::new(&system.run((0, through))), responding);
                }
            }
            system.now += if is_late { 1_500 } else { 20 };
        }
    }
}

fn check_health(system: &mut System, snapshot: &mut AssetSnapshot, target: &TargetServer) {
    let Some(place @ (domain, server)) = system.responder(target) else {
        return snapshot.failures.push("no health check".into());
    };
    let (own, mut reply) = (&system.domains[domain], system.envelope(place));
    let is_broken =
        |it: &&Stream| own.servers[server].cannot_write && !it.in_memory && it.peers.contains(&server);
    let error = |stream: &Stream| json!({"type": "STREAM", "account": "APP", "stream": stream.name, "error": "stream write error: no space"});
    let errors: Vec<Value> = if own.servers[server].has(Failure::BrokenDisk, system.now) {
        vec![json!({"type": "JETSTREAM", "error": "JetStream meta layer write error: no space"})]
    } else {
        own.streams.iter().filter(is_broken).map(error).collect()
    };
    reply["data"] = json!({"status": if errors.is_empty() { "ok" } else { "error" }, "errors": errors});
    snapshot.faults.add_check(target.peer, HealthCheck::read(reply.to_string().as_bytes(), &target.run));
}

fn heartbeat(system: &mut System, payload: &str) {
    let filter: Value = serde_json::from_str(payload).unwrap();
    for place @ (domain, server) in system.places() {
        let is_meant = filter["server_name"] == name(server) && filter["domain"] == format!("d{domain}");
        if is_meant && system.reaches(system.entry, place) && !system.is_lost() {
            let (own, now) = (&mut system.domains[domain], system.now);
            for other in 0..own.servers.len() {
                let arrives = own.connects(server, other, now);
                *own.heartbeats.entry([other, server]).or_default() += u64::from(arrives);
            }
        }
    }
}

fn poll(system: &mut System, through: usize) -> BTreeSet<Name> {
    let mut responding = BTreeSet::new();
    for place in system.places() {
        if system.reaches(through, place) && !system.is_lost() {
            responding.insert(Name::new(&system.run(place)));
        }
    }
    responding
}

//! Answers the gate's requests from a [`FakeCluster`]. Its servers answer no `STATSZ`, and all hear each
//! other.

use super::{EvidenceCollector, GateDecision, GateEvidence, GateRequest, StopRequest, WatcherAnswer};
use crate::observe::asset_snapshot::fixture::FakeCluster;

/// Answers a request as the servers of this world do.
pub(crate) fn answer(world: &mut FakeCluster, request: GateRequest<'_>) {
    match request {
        GateRequest::Wait(until) => world.now = world.now.max(until),
        GateRequest::Epoch(polls) => {
            let epoch = world.epoch(|number, now, timeout| polls.plan(number, now, timeout));
            polls.receive(&epoch);
        }
        GateRequest::Lists(snapshot, targets, _) => *snapshot = world.snapshot(snapshot.clone(), targets),
        GateRequest::Explain(snapshot, streams) => world.explain(snapshot, streams),
        GateRequest::Watcher(watcher) => *watcher = WatcherAnswer::Absent("metawatch.alerts".to_owned()),
        GateRequest::PollThroughEach(routes, runs) => {
            runs.iter().for_each(|run| routes.add_poll(run.clone(), runs.clone(), world.now));
        }
        GateRequest::Sample(snapshot, targets, scope) => snapshot.add_sample(world.sample(&scope, targets)),
        // The world adds the voters to each snapshot, and has no write errors.
        GateRequest::Voters(..)
        | GateRequest::Health(..)
        | GateRequest::SystemGroups(..)
        | GateRequest::Heartbeats(_) => {}
    }
}

/// Gathers the evidence for a stop. `answer` carries out each request.
pub(crate) fn gather(
    world: &mut FakeCluster,
    stop: &StopRequest,
    mut answer: impl FnMut(&mut FakeCluster, GateRequest<'_>),
) -> GateEvidence {
    let mut collector = EvidenceCollector::new(vec![stop.clone()]);
    loop {
        collector.advance(world.now);
        match collector.request(world.now) {
            Some(request) => answer(world, request),
            None => return collector.finish().unwrap(),
        }
    }
}

/// Asks as the command does. `meanwhile` is called after each snapshot, with its index.
pub(crate) fn ask_while(
    mut world: FakeCluster,
    stop: &StopRequest,
    meanwhile: impl Fn(&mut FakeCluster, usize),
) -> GateDecision {
    let mut snapshots = 0;
    let evidence = gather(&mut world, stop, |world, request| {
        let is_snapshot = matches!(request, GateRequest::Lists(..));
        answer(world, request);
        if is_snapshot {
            meanwhile(world, snapshots);
            snapshots += 1;
        }
    });
    evidence.decision(stop).answered_at(world.now)
}

pub(crate) fn ask(world: &FakeCluster, stop: &StopRequest) -> GateDecision {
    ask_while(world.clone(), stop, |_, _| {})
}

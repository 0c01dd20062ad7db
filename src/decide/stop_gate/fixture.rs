//! Serves the requests of `ok-to-stop` from a [`FakeCluster`], whose servers can all reach each other and
//! don't respond to `STATSZ`.

use super::{
    EvidenceCollector, GateDecision, GateEvidence, GateRequest, KnownGaps, StopRequest, WatcherResponse,
};
use crate::observe::asset_snapshot::fixture::FakeCluster;

/// Responds to one request on behalf of the fake cluster.
pub(crate) fn answer(cluster: &mut FakeCluster, request: GateRequest<'_>) {
    match request {
        GateRequest::Wait(until) => cluster.now = cluster.now.max(until),
        GateRequest::Epoch(polls) => {
            let epoch = cluster.epoch(|number, now, timeout| polls.plan(number, now, timeout));
            polls.receive(&epoch);
        }
        GateRequest::Lists(snapshot, targets, _) => *snapshot = cluster.snapshot(snapshot.clone(), targets),
        GateRequest::Explain(snapshot, streams) => cluster.explain(snapshot, streams),
        GateRequest::Watcher(watcher) => *watcher = WatcherResponse::Absent("metawatch.alerts".to_owned()),
        GateRequest::PollThroughEach(routes, runs) => {
            runs.iter().for_each(|run| routes.add_poll(run.clone(), runs.clone(), cluster.now));
        }
        GateRequest::Sample(snapshot, targets, scope) => snapshot.add_sample(cluster.sample(&scope, targets)),
        // These requests need no response: the fake cluster includes Raft voters in its stream listings, and
        // has no write errors, watchers or standalone servers.
        GateRequest::Voters(..)
        | GateRequest::Health(..)
        | GateRequest::SystemGroups(..)
        | GateRequest::Heartbeats(_)
        | GateRequest::Inventories(_)
        | GateRequest::Standalone(_) => {}
    }
}

/// Gathers the evidence for a stop. `answer` carries out each request.
pub(crate) fn gather(
    cluster: &mut FakeCluster,
    stop: &StopRequest,
    answer: impl FnMut(&mut FakeCluster, GateRequest<'_>),
) -> GateEvidence {
    gather_knowing(cluster, stop, KnownGaps::default(), answer)
}

pub(crate) fn gather_knowing(
    cluster: &mut FakeCluster,
    stop: &StopRequest,
    gaps: KnownGaps,
    mut answer: impl FnMut(&mut FakeCluster, GateRequest<'_>),
) -> GateEvidence {
    let mut collector = EvidenceCollector::new(vec![stop.clone()], gaps);
    loop {
        collector.advance(cluster.now);
        match collector.request(cluster.now) {
            Some(request) => answer(cluster, request),
            None => return collector.finish().unwrap(),
        }
    }
}

/// Evaluates a stop as `ok-to-stop` does. `meanwhile` is called after each listing of the streams, with the
/// index of that listing.
pub(crate) fn ask_while(
    mut cluster: FakeCluster,
    stop: &StopRequest,
    meanwhile: impl Fn(&mut FakeCluster, usize),
) -> GateDecision {
    let mut snapshots = 0;
    let evidence = gather(&mut cluster, stop, |cluster, request| {
        let is_snapshot = matches!(request, GateRequest::Lists(..));
        answer(cluster, request);
        if is_snapshot {
            meanwhile(cluster, snapshots);
            snapshots += 1;
        }
    });
    evidence.decision(stop).decided_at(cluster.now)
}

pub(crate) fn ask(cluster: &FakeCluster, stop: &StopRequest) -> GateDecision {
    ask_while(cluster.clone(), stop, |_, _| {})
}

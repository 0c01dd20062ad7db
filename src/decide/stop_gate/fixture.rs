//! Serves the requests of `ok-to-stop` from a [`FakeCluster`], whose servers can all reach each other and
//! don't respond to `STATSZ`.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::{GateDecision, GateEvidence, KnownGaps, StopRequest, collect};
use crate::base::failure::Failure;
use crate::base::stamp::Stamp;
use crate::decide::requests::{Request, Servers};
use crate::decide::watcher_report::WatcherResponse;
use crate::observe::asset_snapshot::fixture::FakeCluster;

/// Runs a future whose requests are all answered at once, in virtual time.
pub(crate) fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the core waited for something other than a request"),
    }
}

/// A fake cluster, with the function that carries out its requests.
struct FakeServers<'a, F>(&'a mut FakeCluster, F);

impl<F: FnMut(&mut FakeCluster, Request<'_>)> Servers for FakeServers<'_, F> {
    fn now(&self) -> Stamp {
        self.0.now
    }

    async fn send(&mut self, request: Request<'_>) -> Result<(), Failure> {
        (self.1)(self.0, request);
        Ok(())
    }
}

/// Responds to one request on behalf of the fake cluster.
pub(crate) fn answer(cluster: &mut FakeCluster, request: Request<'_>) {
    match request {
        Request::Wait(until) => cluster.now = cluster.now.max(until),
        Request::Epoch(epoch, options) => *epoch = Some(cluster.epoch(options.plan)),
        Request::Lists(snapshot, targets, _) => *snapshot = cluster.snapshot(snapshot.clone(), targets),
        Request::Explain(snapshot, streams) => cluster.explain(snapshot, streams),
        Request::Watcher(watcher) => *watcher = WatcherResponse::Absent("metawatch.alerts".to_owned()),
        Request::PollThroughEach(polls, runs) => {
            polls.extend(runs.iter().map(|run| (run.clone(), runs.clone())))
        }
        Request::Sample(snapshot, targets, scope) => snapshot.add_sample(cluster.sample(&scope, targets)),
        // These requests need no response: the fake cluster includes Raft voters in its stream listings, and
        // has no write errors, watchers or standalone servers.
        Request::Voters(..)
        | Request::MetaLog(..)
        | Request::Health(..)
        | Request::SystemGroups(..)
        | Request::Heartbeats(_)
        | Request::Inventories(..)
        | Request::Standalone(..) => {}
    }
}

/// Gathers the evidence for a stop. `answer` carries out each request.
pub(crate) fn gather(
    cluster: &mut FakeCluster,
    stop: &StopRequest,
    answer: impl FnMut(&mut FakeCluster, Request<'_>),
) -> GateEvidence {
    gather_knowing(cluster, stop, KnownGaps::default(), answer)
}

pub(crate) fn gather_knowing(
    cluster: &mut FakeCluster,
    stop: &StopRequest,
    gaps: KnownGaps,
    answer: impl FnMut(&mut FakeCluster, Request<'_>),
) -> GateEvidence {
    complete(collect(&mut FakeServers(cluster, answer), vec![stop.clone()], gaps)).unwrap()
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
        let is_snapshot = matches!(request, Request::Lists(..));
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

//! Schedules a watcher's periodic health checks of all servers. A *round* requests the health check of each
//! server once, over a new connection.
//!
//! A write error on a stream replica is invisible to polls, and the inventory (the listing of all replicas)
//! is too expensive to refresh every few seconds. So the watcher runs the cheaper health checks, and a new
//! error triggers an inventory refresh.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::failure::Why;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::observe::asset_snapshot::{HealthCheck, TargetServer};
use crate::observe::inventory::StreamRecords;
use crate::observe::view::ClusterView;

/// The interval between rounds of health checks. A fault must then last for 30 s, so its alert fires within a
/// minute.
const EVERY: Duration = Duration::from_secs(20);
/// The retry delay after a round of health checks that could not connect.
const RETRY: Duration = Duration::from_secs(10);
/// A server doesn't respond to polls during its health check, so it is checked less often if a check takes
/// this long.
const SLOW: Duration = Duration::from_secs(2);
/// A server whose health checks fail or are slow is skipped for at most this many rounds in a row, which
/// amounts to five minutes.
const SKIPPED_MAX: u32 = 14;

/// An instruction to open a new connection and request these servers' health checks over it.
#[derive(Clone, Debug)]
pub(crate) struct HealthRound {
    pub(crate) targets: Vec<TargetServer>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct HealthResponses {
    /// The responses by server ID.
    pub(crate) by_server: BTreeMap<Name, HealthResponse>,
    /// The streams that the servers listed for their checks, by group key.
    pub(crate) streams: BTreeMap<Name, StreamRecords>,
    /// Why no new connection could be opened. Any responses then came over the previous one.
    pub(crate) connect_failure: Option<Why>,
}

#[derive(Clone, Debug)]
pub(crate) struct HealthResponse {
    /// The persistent errors that the server reported, or the reason why the request failed.
    pub(crate) check: Result<HealthCheck, String>,
    pub(crate) took: Duration,
}

/// A watcher's health check schedule and latest results.
#[derive(Clone, Debug, Default)]
pub(super) struct HealthRounds {
    /// When the next round of health checks is due; `None` before the first epoch.
    next: Option<Stamp>,
    /// Set while a round of health checks is in flight. It names the first responding meta group, under which
    /// a failure to connect is reported (META_111).
    in_flight: Option<Name>,
    /// The last health check result and the backoff of each server, by server ID.
    servers: BTreeMap<Name, ServerHealthState>,
    /// The IDs of the servers that have reported a new error since their last inventory refresh began.
    new_errors: BTreeSet<Name>,
}

#[derive(Clone, Debug, Default)]
struct ServerHealthState {
    check: HealthCheck,
    /// How many consecutive health checks were rejected, failed or were slow. Rejections cause a backoff too,
    /// because the server logs each one.
    failures: u32,
    /// How many more rounds of health checks skip this server.
    skips: u32,
}

impl HealthRounds {
    /// Returns the next round of health checks if it is due. There is no round at startup, because the first
    /// inventory covers it.
    pub(super) fn due(&mut self, view: &ClusterView, now: Stamp) -> Option<HealthRound> {
        if self.in_flight.is_some() || !now.has_reached(*self.next.get_or_insert(now.plus(EVERY))) {
            return None;
        }
        self.in_flight = Some(view.groups.iter().find(|group| group.answering > 0)?.key.clone());
        let mut targets: Vec<TargetServer> = view.groups.iter().flat_map(TargetServer::all_of).collect();
        let runs: BTreeSet<&Name> = targets.iter().map(|target| &target.run).collect();
        self.servers.retain(|run, _| runs.contains(run));
        self.new_errors.retain(|run| runs.contains(run));
        targets.retain(|target| {
            let ServerHealthState { skips, .. } = self.servers.entry(target.run.clone()).or_default();
            // A version that gets no health check has nothing to back off from, and must still list its streams.
            std::mem::replace(skips, skips.saturating_sub(1)) == 0 || target.health_method().is_err()
        });
        Some(HealthRound { targets })
    }

    /// Records the responses to a round of health checks, and returns the meta group under which a failure to
    /// connect is reported. Returns `None` if the watcher's state was reset in the meantime.
    pub(super) fn handle_responses(&mut self, responses: HealthResponses, now: Stamp) -> Option<Name> {
        let group = self.in_flight.take()?;
        self.next = Some(now.plus(if responses.connect_failure.is_none() { EVERY } else { RETRY }));
        for (run, HealthResponse { check, took }) in responses.by_server {
            let Some(server) = self.servers.get_mut(&run) else { continue };
            server.failures =
                if check.is_ok() && took < SLOW { 0 } else { server.failures.saturating_add(1) };
            // Back off only from the third failure on, because one or two are usual while the meta group
            // elects a leader.
            server.skips = (2_u32.saturating_pow(server.failures.saturating_sub(2)) - 1).min(SKIPPED_MAX);
            let Ok(check) = check else { continue };
            self.new_errors.extend(check.is_worse_than(&server.check).then_some(run));
            server.check = check;
        }
        Some(group)
    }

    /// Whether one of these servers has reported a new error since its last inventory refresh began.
    pub(super) fn has_new_errors(&self, targets: &[TargetServer]) -> bool {
        targets.iter().any(|target| self.new_errors.contains(&target.run))
    }

    /// Clears the new errors of these servers, because the inventory refresh that is starting covers them.
    pub(super) fn inventory_started(&mut self, runs: &[Name]) {
        self.new_errors.retain(|run| !runs.contains(run));
    }
}

//! When a watcher asks the servers for their health checks. A write error changes nothing that an epoch shows, and
//! an inventory costs the servers too much to be taken every few seconds. So a new complaint calls for one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::observe::asset_snapshot::{HealthCheck, TargetServer};
use crate::observe::view::ClusterView;

/// With the 30 s for which a fault must last, its alert comes within a minute.
const EVERY: Duration = Duration::from_secs(20);
/// The pause after a round that got no connection.
const RETRY: Duration = Duration::from_secs(10);
/// A server answers no epoch during its health check, so one that needs this long is asked less often.
const SLOW: Duration = Duration::from_secs(2);
/// The most rounds that a server is left out: five minutes.
const SKIPPED_MAX: u32 = 14;

/// An order to open a new connection, and to ask these servers over it.
#[derive(Clone, Debug)]
pub(crate) struct HealthRound {
    pub(crate) targets: Vec<TargetServer>,
}

/// The answer of each server by its id, or why there was no connection.
pub(crate) type HealthResponses = Result<BTreeMap<Name, HealthResponse>, String>;

#[derive(Clone, Debug)]
pub(crate) struct HealthResponse {
    /// Its lasting complaints, or why it gave none.
    pub(crate) check: Result<HealthCheck, String>,
    pub(crate) took: Duration,
}

/// The rounds of one watcher.
#[derive(Clone, Debug, Default)]
pub(super) struct HealthRounds {
    /// When the next one is due; `None` before the first epoch.
    next: Option<Stamp>,
    /// The first group of the round that is under way.
    in_flight: Option<Name>,
    /// By server id.
    servers: BTreeMap<Name, ServerHealthState>,
    /// The ids of the servers with a complaint that no inventory has looked at.
    new_errors: BTreeSet<Name>,
}

#[derive(Clone, Debug, Default)]
struct ServerHealthState {
    check: HealthCheck,
    /// How often in a row it has refused, failed or been slow. Each refusal is a line in its log.
    failures: u32,
    /// How many rounds to leave it out.
    skips: u32,
}

impl HealthRounds {
    /// Returns the next round if it is due. The first inventory takes the place of the first one.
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
            std::mem::replace(skips, skips.saturating_sub(1)) == 0
        });
        Some(HealthRound { targets })
    }

    /// Takes the result of a round. Returns its first group, unless this watcher has started afresh meanwhile.
    pub(super) fn handle_responses(&mut self, responses: HealthResponses, now: Stamp) -> Option<Name> {
        let group = self.in_flight.take()?;
        self.next = Some(now.plus(if responses.is_ok() { EVERY } else { RETRY }));
        for (run, HealthResponse { check, took }) in responses.unwrap_or_default() {
            let Some(server) = self.servers.get_mut(&run) else { continue };
            server.failures =
                if check.is_ok() && took < SLOW { 0 } else { server.failures.saturating_add(1) };
            // One or two failures are usual while the meta group elects a leader.
            server.skips = (2_u32.saturating_pow(server.failures.saturating_sub(2)) - 1).min(SKIPPED_MAX);
            let Ok(check) = check else { continue };
            self.new_errors.extend(check.is_worse_than(&server.check).then_some(run));
            server.check = check;
        }
        Some(group)
    }

    /// Whether one of these servers has a complaint that no inventory has looked at.
    pub(super) fn has_new_errors(&self, targets: &[TargetServer]) -> bool {
        targets.iter().any(|target| self.new_errors.contains(&target.run))
    }

    /// Notes that an inventory of these servers begins.
    pub(super) fn inventory_started(&mut self, runs: &[Name]) {
        self.new_errors.retain(|run| !runs.contains(run));
    }
}

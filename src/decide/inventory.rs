//! The requests that bring the inventory up to date, in their order: periodically for a watcher, or once for a command.

use std::time::Duration;

use super::requests::{HealthErrors, Request, Servers};
use super::watcher_report::GroupNames;
use crate::base::failure::Failure;
use crate::observe::asset_snapshot::{AssetSnapshot, ListDetail, TargetServer};
use crate::observe::inventory::{
    ConsumersAhead, Inventories, Inventory, InventoryRefresh, RefreshResult, is_too_large,
};
use crate::observe::replication::{self, SAMPLE_PAUSE};
use crate::observe::view::{ClusterView, GroupView};

/// The pauses before a command rechecks streams and consumers that look broken. They give a newly created
/// stream time to get its replicas and a leader.
const CONFIRM_AFTER: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(2_500)];

/// The most replicas of streams and consumers that a command lists at once, at about 1 kB each before compression.
const AT_ONCE_MAX: u64 = 20_000;

/// Who refreshes the inventory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Watcher,
    Command,
}

/// A refresh with its snapshots. There is a later one only if the earlier one left a doubt.
#[derive(Default)]
struct Progress {
    refresh: InventoryRefresh,
    earlier: AssetSnapshot,
    later: Option<AssetSnapshot>,
}

/// Lists the streams and consumers of one meta group, and lists them again if some look unhealthy.
pub(crate) async fn refresh<S: Servers>(
    servers: &mut S,
    mut refresh: InventoryRefresh,
    caller: Caller,
) -> RefreshResult {
    let earlier = snapshot(servers, &refresh, ListDetail::Configurations).await;
    refresh.targets.retain(|target| earlier.servers.contains_key(&target.peer));
    let mut it = Progress { refresh, earlier, later: None };
    let (doubts, may_end_early) = S::compute(&mut it, move |Progress { earlier, .. }| {
        let ahead = ConsumersAhead::are_suspected(earlier).then_some(ListDetail::Streams);
        let doubts = replication::recheck_detail(earlier).max(ahead);
        (doubts, caller == Caller::Command && doubts.is_some() && replication::may_be_in_flight(earlier))
    })
    .await;
    let (listed, allowance) = (servers.now(), it.refresh.allowance());
    it.add_details(servers, caller).await.ok();
    if let Some(detail) = doubts {
        // Only blaming a replica needs the whole allowance, so a command doesn't wait if they all turn out healthy.
        let mut are_in_sync = false;
        if may_end_early && servers.now().since(listed).max(SAMPLE_PAUSE) < allowance {
            servers.send(Request::Wait(listed.plus(SAMPLE_PAUSE))).await.ok();
            it.recheck(servers, detail).await;
            are_in_sync =
                S::compute(&mut it, |it| replication::are_all_in_sync(&it.earlier, it.latest())).await;
        }
        if !are_in_sync {
            servers.send(Request::Wait(listed.plus(allowance))).await.ok();
            it.recheck(servers, detail).await;
        }
    }
    // Taking the snapshots frees them on the other thread too.
    S::compute(&mut it, |it| {
        let Progress { refresh, earlier, later } = std::mem::take(it);
        refresh.finish(&earlier, later.as_ref().unwrap_or(&earlier))
    })
    .await
}

async fn snapshot(
    servers: &mut impl Servers,
    refresh: &InventoryRefresh,
    detail: ListDetail,
) -> AssetSnapshot {
    let mut snapshot = refresh.begin(servers.now());
    if !refresh.targets.is_empty()
        && let Err(failure) = servers.send(Request::Lists(&mut snapshot, &refresh.targets, detail)).await
    {
        snapshot.failures.push(failure.message);
    }
    snapshot
}

impl Progress {
    fn latest(&self) -> &AssetSnapshot {
        self.later.as_ref().unwrap_or(&self.earlier)
    }

    /// Adds the health checks, the Raft voters, the meta log and the reasons why streams are missing.
    async fn add_details<S: Servers>(&mut self, servers: &mut S, caller: Caller) -> Result<(), Failure> {
        let vanished = S::compute(self, |it| it.refresh.vanished(&it.earlier)).await;
        let Self { refresh, earlier, .. } = self;
        // A command leaves the meta log to the watcher, whose alerts it reports.
        let peers = if caller == Caller::Command { Vec::new() } else { refresh.responding(earlier) };
        if refresh.targets.is_empty() && vanished.is_empty() && peers.is_empty() {
            return Ok(());
        }
        servers.send(Request::Health(earlier, &refresh.targets, HealthErrors::All)).await?;
        servers.send(Request::Voters(earlier, &refresh.targets)).await?;
        servers.send(Request::MetaLog(earlier, &peers)).await?;
        let suspected = refresh.suspected_orphans(earlier);
        servers.send(Request::Explain(earlier, [vanished, suspected].concat())).await
    }

    /// Takes a later snapshot, and then samples until its replicas can be compared.
    async fn recheck<S: Servers>(&mut self, servers: &mut S, detail: ListDetail) {
        self.later = Some(snapshot(servers, &self.refresh, detail).await);
        while let Some(scope) =
            S::compute(self, |it| replication::sample_wanted(&it.earlier, it.latest())).await
            && let Some(later) = &mut self.later
            && servers.send(Request::Sample(later, &self.refresh.targets, scope)).await.is_ok()
        {}
    }
}

/// Returns how many servers `check` and `impact` may ask for their lists at once. A list delays its server's other
/// replies, so that is only one unless every peer is healthy and the lists are small.
pub(crate) fn servers_at_once(view: &ClusterView, is_healthy: bool) -> usize {
    let is_whole = |group: &GroupView| group.led && group.size == Some(group.answering);
    let targets = Vec::from_iter(view.groups.iter().flat_map(TargetServer::all_of));
    let totals = targets
        .iter()
        .map(|it| it.totals.map_or(u64::MAX, |(streams, consumers)| streams.saturating_add(consumers)));
    let is_small = totals.fold(0, u64::saturating_add) <= AT_ONCE_MAX;
    if is_healthy && is_small && view.groups.iter().all(is_whole) { targets.len().max(1) } else { 1 }
}

/// The inventories that a command has collected.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) inventories: Inventories,
    /// Whether a watcher sent its inventory, without which the streams of offline servers are unknown.
    pub(crate) has_watcher: bool,
}

/// Collects the inventory of each group once, starting from a running watcher's inventory if there is one.
pub(crate) async fn collect(servers: &mut impl Servers, view: &ClusterView, names: &GroupNames) -> Collected {
    if is_too_large(view) {
        return Collected::default();
    }
    // Only a running watcher remembers which replicas an unresponsive server hosts, or which replicas a
    // server had before it restarted.
    let (mut fetched, has_failed) =
        (None, view.groups.iter().any(|group| group.size != Some(group.answering)));
    servers.send(Request::Inventories(&mut fetched, has_failed)).await.ok();
    let (has_watcher, mut inventories) =
        (fetched.is_some(), names.rename_inventories(fetched.unwrap_or_default()));
    for group in &view.groups {
        let next = InventoryRefresh::new(group, inventories.get(&group.key));
        let refreshed = refresh(servers, next, Caller::Command).await;
        refreshed.failures.iter().for_each(|failure| tracing::warn!("{failure}"));
        inventories.insert(refreshed.group, refreshed.inventory);
    }
    Collected { inventories, has_watcher }
}

/// Lists the streams and consumers of these meta groups again while they have faults that may be transient,
/// and keeps only the faults that persist. Cancel safe.
pub(crate) async fn confirm(
    servers: &mut impl Servers,
    groups: &[&GroupView],
    inventories: &mut Inventories,
) {
    for pause in CONFIRM_AFTER {
        let mut unconfirmed = groups.to_vec();
        unconfirmed.retain(|group| inventories.get(&group.key).is_some_and(Inventory::needs_confirming));
        if unconfirmed.is_empty() {
            return;
        }
        servers.send(Request::Wait(servers.now().plus(pause))).await.ok();
        for group in unconfirmed {
            let next = InventoryRefresh::new(group, inventories.get(&group.key));
            let mut refreshed = refresh(servers, next, Caller::Command).await;
            if refreshed.failures.is_empty() {
                refreshed.inventory.forget_new_faults();
                inventories.insert(refreshed.group, refreshed.inventory);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rules::Rules;
    use crate::observe::asset_snapshot::fixture::FakeCluster;
    use crate::observe::view::{self, History};

    #[test]
    fn only_healthy_servers_with_small_lists_are_asked_at_once() {
        let at_once = |dead: &[u8], streams: u64, is_healthy| {
            let (mut cluster, mut history) = (FakeCluster::new(3, &[]), History::default());
            cluster.dead.extend(dead);
            let epoch = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
            let mut view = view::merge(&epoch, &mut history, &Rules::default());
            for load in view.groups[0].peers.iter_mut().filter_map(|peer| peer.load.as_mut()) {
                load.usage.streams = streams.into();
            }
            servers_at_once(&view, is_healthy)
        };
        assert_eq!(at_once(&[], 6_000, true), 3);
        assert_eq!([at_once(&[], 7_000, true), at_once(&[3], 1, true), at_once(&[], 1, false)], [1; 3]);
    }
}

//! Refreshes the inventory of streams and consumers in the background, for `view --watch`.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::base::stamp::Stamp;
use crate::decide::alert::AlertTable;
use crate::decide::inventory;
use crate::decide::watcher_report::GroupNames;
use crate::inspect::listing::{ListedAssets, broken_groups};
use crate::observe::inventory::Inventories;
use crate::pipeline::Step;
use crate::present::assets::AssetOverview;
use crate::present::report::selection::ChosenGroups;
use crate::shell::clock::Clock;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connections::Connections;

/// How often to list the streams and consumers: the first value while any are affected or catching up, and
/// the second otherwise.
const REFRESH_INTERVALS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(1));
/// How long the first screen may wait for the inventory.
const FIRST_WITHIN: Duration = Duration::from_secs(9);

#[derive(Default)]
pub(super) struct AssetWatch {
    /// The watchers' subject prefix; `None` if streams and consumers aren't checked.
    prefix: Option<String>,
    pub(super) group_names: GroupNames,
    known: ListedAssets,
    is_current: bool,
    /// The numbers of responding servers and open incidents when the streams were last listed, and the time
    /// of that listing. A change in either number makes the listing outdated.
    last: Option<((usize, u64), Stamp)>,
    in_flight: JoinSet<ListedAssets>,
}

impl AssetWatch {
    pub(super) fn new(prefix: Option<String>) -> Self {
        Self { prefix, ..Self::default() }
    }

    /// Waits for the background listing of streams and consumers, and returns whether any of them is broken.
    pub(super) async fn finds_broken(&mut self, clock: Clock) -> bool {
        if let Ok(Some(Ok(listed))) = timeout(FIRST_WITHIN, self.in_flight.join_next()).await {
            self.store(listed, clock.now());
        }
        self.known.has_broken
    }

    /// Returns the inventories from the last completed refresh.
    pub(super) fn inventories(&mut self, now: Stamp) -> Inventories {
        if let Some(Ok(listed)) = self.in_flight.try_join_next() {
            self.store(listed, now);
        }
        self.known.inventories.clone()
    }

    fn store(&mut self, listed: ListedAssets, now: Stamp) {
        (self.known, self.is_current) = (listed, true);
        self.last = self.last.map(|(state, _)| (state, now));
    }

    /// Starts listing the streams and consumers in the background, if that is due.
    pub(super) fn update(
        &mut self,
        step: &Step,
        alerts: &AlertTable,
        chosen: &ChosenGroups,
        config: &ConnectConfig,
    ) {
        let Some(prefix) = self.prefix.clone() else { return };
        let (state, now) = ((step.view.epoch.heard, step.heartbeat.incidents), step.view.epoch.closed);
        let is_outdated = self.last.is_none_or(|(last, _)| last != state);
        self.is_current = !is_outdated;
        let is_affected = self.known.has_broken || self.known.overview.notes(None).next().is_some();
        let every = if is_outdated || is_affected { REFRESH_INTERVALS.0 } else { REFRESH_INTERVALS.1 };
        if self.in_flight.is_empty() && self.last.is_none_or(|(_, at)| now.since(at) >= every) {
            if is_outdated {
                self.known.overview = AssetOverview::default();
            }
            self.last = Some((state, now));
            let (step, alerts, config) = (chosen.selected(step).into_owned(), alerts.clone(), config.clone());
            let names = self.group_names.clone();
            self.in_flight.spawn(async move { list(&config, &prefix, &names, &step, &alerts).await });
        }
    }

    /// Returns the affected streams and consumers from the last listing. The overview is empty if the number
    /// of responding servers or open incidents has changed since.
    pub(super) fn current(&self) -> &AssetOverview {
        if self.is_current { &self.known.overview } else { AssetOverview::NONE }
    }
}

/// Lists the streams and consumers, and checks broken ones again in case the fault is transient, such as an
/// election.
async fn list(
    config: &ConnectConfig,
    prefix: &str,
    names: &GroupNames,
    step: &Step,
    alerts: &AlertTable,
) -> ListedAssets {
    let mut servers = Connections::new(config, prefix, Clock::new());
    let mut inventories = inventory::collect(&mut servers, &step.view, names).await.inventories;
    let broken = broken_groups(step, &inventories);
    inventory::confirm(&mut servers, &broken, &mut inventories).await;
    ListedAssets::new(step, alerts, inventories, &broken)
}

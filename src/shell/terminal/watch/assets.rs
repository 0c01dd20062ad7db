//! Asks for the streams and consumers beside the epochs of `view --watch`.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::base::stamp::Stamp;
use crate::decide::alert::AlertTable;
use crate::decide::check::{broken_assets, of_group};
use crate::decide::impact;
use crate::observe::inventory::Inventories;
use crate::observe::view::GroupView;
use crate::pipeline::{EpochResult, Step};
use crate::present::assets::AssetOverview;
use crate::present::report::selection::ChosenGroups;
use crate::shell::clock::Clock;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::inventory;

/// The time between two looks while something is affected or behind, and otherwise.
const REFRESH_INTERVALS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));
/// How long the first screen may wait for the first look.
const FIRST_WITHIN: Duration = Duration::from_secs(9);

/// The result of one look.
#[derive(Default)]
struct ListedAssets {
    inventories: Inventories,
    overview: AssetOverview,
    /// Whether something was broken on running servers, at least at first sight.
    has_broken: bool,
}

#[derive(Default)]
pub(super) struct AssetWatch {
    /// The prefix of a running watcher; `None` if the assets are not wanted.
    prefix: Option<String>,
    known: ListedAssets,
    is_current: bool,
    /// How many servers answered at the last look and how many incidents were open, and when that was.
    last: Option<((usize, u64), Stamp)>,
    in_flight: JoinSet<ListedAssets>,
}

impl AssetWatch {
    pub(super) fn new(prefix: Option<String>) -> Self {
        Self { prefix, ..Self::default() }
    }

    /// Waits for the look that is under way, and returns whether it has found something broken.
    pub(super) async fn finds_broken(&mut self, clock: Clock) -> bool {
        if let Ok(Some(Ok(listed))) = timeout(FIRST_WITHIN, self.in_flight.join_next()).await {
            self.store(listed, clock.now());
        }
        self.known.has_broken
    }

    /// Returns the inventories of the last look that has ended.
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

    /// Begins another look if that is due.
    pub(super) fn update(
        &mut self,
        result: &EpochResult,
        alerts: &AlertTable,
        chosen: &ChosenGroups,
        config: &ConnectConfig,
    ) {
        let Some(prefix) = self.prefix.clone() else { return };
        let step = &result.step;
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
            let (result, alerts, config) =
                (chosen.selected(result).into_owned(), alerts.clone(), config.clone());
            self.in_flight.spawn(async move { list(&config, &prefix, &result, &alerts).await });
        }
    }

    /// Returns the result of the last look, unless the system has changed since.
    pub(super) fn current(&self) -> &AssetOverview {
        if self.is_current { &self.known.overview } else { AssetOverview::NONE }
    }
}

/// Lists the assets, and looks again at what is broken but may pass by itself.
async fn list(
    config: &ConnectConfig,
    prefix: &str,
    result: &EpochResult,
    alerts: &AlertTable,
) -> ListedAssets {
    let Step { view, findings, .. } = &result.step;
    let mut inventories = inventory::collect(config, prefix, view).await;
    let mut broken: Vec<&GroupView> = view.groups.iter().collect();
    broken.retain(|group| {
        let inventory = inventories.get(&group.key);
        inventory.and_then(|it| broken_assets(group, of_group(findings, &group.key), it)).is_some()
    });
    inventory::confirm(config, &broken, &mut inventories).await;
    let reports = impact::reports(&inventories, view, findings, alerts, true);
    let overview = AssetOverview::new(&reports, view, &result.check_results.groups_with_local_impact());
    // What an offline peer has explained was not looked at again, and must not become an alert when that peer is back.
    inventories.retain(|key, it| !it.needs_confirming() || broken.iter().any(|group| group.key == *key));
    ListedAssets { inventories, overview, has_broken: !broken.is_empty() }
}

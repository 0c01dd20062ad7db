//! Asks for the streams and consumers beside the epochs of `view --watch`.

use std::time::Duration;

use tokio::task::JoinSet;

use crate::base::stamp::Stamp;
use crate::decide::alert::AlertTable;
use crate::pipeline::EpochResult;
use crate::present::assets::AssetOverview;
use crate::present::report::selection::ChosenGroups;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::inventory;

/// The time between two looks while something is affected or behind, and otherwise.
const EVERY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));

#[derive(Default)]
pub(super) struct AssetWatch {
    /// The prefix of a running watcher; `None` if the assets are not wanted.
    pub(super) prefix: Option<String>,
    known: AssetOverview,
    is_current: bool,
    /// How many servers answered at the last look and how many incidents were open, and when that was.
    last: Option<((usize, u64), Stamp)>,
    looking: JoinSet<AssetOverview>,
}

impl AssetWatch {
    /// Takes the result of the last look, and begins another one if that is due.
    pub(super) fn update(
        &mut self,
        outcome: &EpochResult,
        alerts: &AlertTable,
        chosen: &ChosenGroups,
        config: &ConnectConfig,
    ) {
        let Some(prefix) = self.prefix.clone() else { return };
        if let Some(Ok(assets)) = self.looking.try_join_next() {
            self.known = assets;
        }
        let step = &outcome.step;
        let (state, now) = ((step.view.epoch.heard, step.heartbeat.incidents), step.view.epoch.closed);
        let is_outdated = self.last.is_none_or(|(last, _)| last != state);
        self.is_current = !is_outdated;
        let every = if is_outdated || self.known.notes(None).next().is_some() { EVERY.0 } else { EVERY.1 };
        if self.looking.is_empty() && self.last.is_none_or(|(_, at)| now.since(at) >= every) {
            if is_outdated {
                self.known = AssetOverview::default();
            }
            self.last = Some((state, now));
            let (step, alerts, config) =
                (chosen.selected(outcome).into_owned().step, alerts.clone(), config.clone());
            self.looking.spawn(async move {
                AssetOverview::new(
                    &inventory::current_reports(&config, &prefix, &step, &alerts).await,
                    &step.view,
                )
            });
        }
    }

    /// Returns the result of the last look, unless the system has changed since.
    pub(super) fn current(&self) -> &AssetOverview {
        if self.is_current { &self.known } else { AssetOverview::NONE }
    }
}

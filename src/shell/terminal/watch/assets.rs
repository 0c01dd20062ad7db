//! Asks for the streams and consumers beside the epochs of `view --watch`.

use std::time::Duration;

use tokio::task::JoinSet;

use crate::alert::AlertTable;
use crate::pipeline::Step;
use crate::present::assets::Assets;
use crate::report::selection::ChosenGroups;
use crate::shell::config::ConnectConfig;
use crate::shell::nats::inventory;
use crate::stamp::Stamp;
use crate::status::SystemStatus;

/// The time between two looks while something is hurt or behind, and otherwise.
const EVERY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));

#[derive(Default)]
pub(super) struct AssetWatch {
    /// The prefix of a running watcher; `None` if the assets are not wanted.
    pub(super) prefix: Option<String>,
    known: Assets,
    is_current: bool,
    /// How many servers answered at the last look and how many incidents were open, and when that was.
    last: Option<((usize, u64), Stamp)>,
    looking: JoinSet<Assets>,
}

impl AssetWatch {
    /// Takes the result of the last look, and begins another one if that is due.
    pub(super) fn update(
        &mut self,
        step: &Step,
        alerts: &AlertTable,
        chosen: &ChosenGroups,
        config: &ConnectConfig,
    ) {
        let Some(prefix) = self.prefix.clone() else { return };
        if let Some(Ok(assets)) = self.looking.try_join_next() {
            self.known = assets;
        }
        let (state, now) = ((step.view.epoch.heard, step.heartbeat.incidents), step.view.epoch.closed);
        let is_outdated = self.last.is_none_or(|(last, _)| last != state);
        self.is_current = !is_outdated;
        let every = if is_outdated || self.known.notes().next().is_some() { EVERY.0 } else { EVERY.1 };
        if self.looking.is_empty() && self.last.is_none_or(|(_, at)| now.since(at) >= every) {
            if is_outdated {
                self.known = Assets::default();
            }
            self.last = Some((state, now));
            let (mut step, alerts, config) = (step.clone(), alerts.clone(), config.clone());
            chosen.narrow(&mut step);
            self.looking.spawn(async move {
                Assets::new(&inventory::look(&config, &prefix, &step, &alerts).await, &step.view)
            });
        }
    }

    pub(super) fn added_to(&self, mut status: SystemStatus) -> SystemStatus {
        if self.is_current {
            self.known.add_to_status(&mut status);
            status.notes.extend(self.known.notes());
        }
        status
    }
}

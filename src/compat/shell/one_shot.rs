//! The backward-compatible entry points for a one-shot observation of a cluster.

use std::ops::ControlFlow::{self, Break, Continue};

use crate::observe::epoch::EpochData;
use crate::pipeline::Settings;
use crate::shell::failure::Failure;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::one_shot::{Observation, ObserveUntil, OneShotObserver, observe_within};

/// Connects, polls the cluster, and disconnects. Fails with the reason if nothing could be observed.
pub async fn observe(
    config: &ConnectConfig,
    settings: Settings,
    how: ObserveUntil<'_>,
) -> Result<Observation, Failure> {
    observe_within(config, settings, how, None, None)
        .await
        .map(|result| result.observation.into_observation())
}

/// A function that tries to produce the caller's final result from the first poll alone, so that further
/// polls can be skipped.
pub type Shortcut<T> = fn(&EpochData, &Settings) -> Option<T>;

/// Like [`observe`], but returns early if `shortcut` produces a result from the first poll.
#[deprecated(since = "0.2.0", note = "use `observe`")]
pub async fn observe_unless<T>(
    config: &ConnectConfig,
    settings: Settings,
    how: ObserveUntil<'_>,
    shortcut: Shortcut<T>,
) -> Result<ControlFlow<T, Observation>, Failure> {
    let (mut observer, mut result) = (OneShotObserver::new(config, settings, how, None), None);
    let is_enough = |gathered: &EpochData, settings: &Settings| {
        result = shortcut(gathered, settings);
        result.is_some()
    };
    let done = observer.run(is_enough).await;
    result.map_or_else(
        || observer.finish(Some(done)).map(|observation| Continue(observation.into_observation())),
        |result| Ok(Break(result)),
    )
}

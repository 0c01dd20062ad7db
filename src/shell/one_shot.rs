//! One look at the cluster, for commands that give one answer.

use std::convert::Infallible;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use async_nats::Client;

use crate::alert::AlertTable;
use crate::epoch::EpochData;
use crate::pipeline::{Pipeline, Settings, Step};
use crate::report::settled::{ELECTION, More, Settled};
use crate::shell::clock::Clock;
use crate::shell::collect::{Collector, CollectorOptions, Transport, Trouble};
use crate::shell::config::ConnectConfig;
use crate::shell::connect::{Retry, connect};
use crate::shell::failure::Failure;
use crate::shell::follow_up::FollowUpTask;
use crate::stamp::Stamp;

/// The time between two epochs.
const STEP: Duration = Duration::from_millis(250);
/// The shortest time between two pings, however short the timeout is.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// How many rounds of further questions are sent to the servers.
const ROUNDS_MAX: usize = 2;

/// How long to look.
pub enum ObserveUntil<'a> {
    /// One epoch.
    Once,
    /// Until every verdict is final: at once if all is well, otherwise after 2.5 s, or 11 s without a leader.
    UntilSettled {
        /// Called once, with the reason, if it takes longer.
        progress: &'a mut dyn FnMut(&str),
    },
}

/// What was seen.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The result of the last epoch that saw anything.
    pub step: Step,
    /// The resulting alerts, with the answers of the servers to questions about them.
    pub alerts: AlertTable,
    /// How many epochs it took.
    pub epochs: u32,
}

/// Connects, looks at the cluster, and disconnects. Fails with the reason if nothing at all could be seen.
pub async fn observe(
    config: &ConnectConfig,
    settings: Settings,
    how: ObserveUntil<'_>,
) -> Result<Observation, Failure> {
    let Continue(observation) = observe_unless(config, settings, how, |_, _| None::<Infallible>).await?;
    Ok(observation)
}

/// Returns a result from the first epoch alone, if it can.
pub type Shortcut<T> = fn(&EpochData, &Settings) -> Option<T>;

/// Does the same as [`observe`], unless `shortcut` has a result.
pub async fn observe_unless<T>(
    config: &ConnectConfig,
    settings: Settings,
    mut how: ObserveUntil<'_>,
    shortcut: Shortcut<T>,
) -> Result<ControlFlow<T, Observation>, Failure> {
    let clock = Clock::new();
    // If a server freezes, half of the time is left for another one.
    let ping_interval = (config.timeout / 6).max(PING_INTERVAL_MIN);
    let config = &ConnectConfig { ping_interval, ..config.clone() };
    let link = connect(config, Retry::Once).await?;
    let mut collector = Collector::new(link, clock, CollectorOptions::default()).await;
    let mut pipeline = Pipeline::new(settings);
    let mut observation =
        match observe_with(&mut collector, clock, config, &mut pipeline, &mut how, shortcut).await? {
            Continue(observation) => observation,
            Break(result) => return Ok(Break(result)),
        };
    if matches!(how, ObserveUntil::UntilSettled { .. }) {
        if ask(&mut pipeline, &observation.step, collector.client().clone(), clock).await {
            let number = u64::from(observation.epochs) + 1;
            let gathered = collector.epoch(pipeline.plan(number, clock.now(), config.timeout)).await;
            if collector.trouble(&gathered).is_none() {
                observation.step = pipeline.step(&gathered);
                observation.epochs += 1;
                // The new epoch may have opened a further question.
                ask(&mut pipeline, &observation.step, collector.client().clone(), clock).await;
            }
        }
        observation.alerts = pipeline.alert_table().clone();
    }
    // The process ends soon, and then the system frees this memory at once.
    std::mem::forget(pipeline);
    Ok(Continue(observation))
}

/// Asks the servers for the reasons of open problems. A missing answer does not make the verdict worse.
/// Returns whether the answers may change the result of another epoch.
async fn ask(pipeline: &mut Pipeline, step: &Step, client: Client, clock: Clock) -> bool {
    let mut follow_ups = FollowUpTask::new(client);
    let mut learned = false;
    // Each question is asked once. Those that do not fit into one round are asked in the next.
    for _ in 0..ROUNDS_MAX {
        let Some(follow_up) = pipeline.follow_ups(step) else { break };
        follow_ups.ask(follow_up);
        let (follow_up, replies) = follow_ups.answered().await;
        pipeline.answer(&follow_up, &replies, step, clock.now());
        learned |= pipeline.has_learned();
    }
    learned
}

async fn observe_with<P: Transport, T>(
    collector: &mut Collector<P>,
    clock: Clock,
    config: &ConnectConfig,
    pipeline: &mut Pipeline,
    how: &mut ObserveUntil<'_>,
    shortcut: Shortcut<T>,
) -> Result<ControlFlow<T, Observation>, Failure> {
    let (mut settled, mut reported) = (Settled::default(), false);
    let mut last: Option<Observation> = None;
    // The clock was created when the look began.
    let (until, mut epochs) = (Stamp::new(0, 0).plus(config.timeout), 0);
    for number in 1.. {
        let plan = pipeline.plan(number, clock.now(), config.timeout);
        let gathered = collector.epoch(plan).await;
        if let Some(trouble) = collector.trouble(&gathered) {
            let lost = trouble == Trouble::Disconnected;
            if lost && last.is_none() && collector.reconnected(until).await {
                continue;
            }
            // What was seen before still counts; it is only not final.
            return last.map(Continue).ok_or_else(|| trouble.failure(&config.inbox_prefix));
        }
        epochs += 1;
        if number == 1
            && let Some(result) = shortcut(&gathered, pipeline.settings())
        {
            std::mem::forget(gathered);
            return Ok(Break(result));
        }
        let step = pipeline.step(&gathered);
        let more = match how {
            ObserveUntil::Once => More::No,
            ObserveUntil::UntilSettled { .. } => {
                settled.wants_more(&step, gathered.opened, gathered.closed, epochs)
            }
        };
        let observation = Observation { step, alerts: pipeline.alert_table().clone(), epochs };
        match (more, &mut *how) {
            (More::No, _) | (_, ObserveUntil::Once) => {
                // The process ends soon, and then the system frees this memory at once.
                std::mem::forget(gathered);
                return Ok(Continue(observation));
            }
            (More::ForALeader | More::ForCertainty, ObserveUntil::UntilSettled { progress }) if !reported => {
                reported = true;
                let why = if more == More::ForALeader { "no leader yet" } else { "a peer may be offline" };
                progress(&format!("{why}: watching for up to {} s to be sure", ELECTION.as_secs()));
            }
            (More::Yes | More::ForALeader | More::ForCertainty, ObserveUntil::UntilSettled { .. }) => {}
        }
        last = Some(observation);
        collector.idle_until(gathered.opened.plus(STEP)).await;
    }
    unreachable!("the epochs never run out")
}

#[cfg(test)]
mod tests;

//! One look at the cluster, for commands that give one answer.

use std::time::Duration;

use async_nats::{Client, ServerAddr};

use crate::base::stamp::Stamp;
#[expect(deprecated, reason = "this keeps the released path")]
pub use crate::compat::shell::one_shot::observe_unless;
pub use crate::compat::shell::one_shot::{Shortcut, observe};
use crate::decide::alert::AlertTable;
use crate::decide::open_alert::{OpenAlert, has_lost_quorum};
use crate::observe::epoch::EpochData;
use crate::observe::view::RemarkKind;
use crate::pipeline::{EpochResult, Pipeline, Settings, Step};
use crate::present::report::settled::{More, Settled, certain_within};
use crate::shell::clock::Clock;
use crate::shell::failure::{Failure, FailureKind};
use crate::shell::nats::ask_watcher::open_alerts;
use crate::shell::nats::collect::{CollectorOptions, Transport, Trouble};
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{FailoverHandle, Retry, connect};
use crate::shell::nats::follow_up::FollowUpTask;
use crate::shell::nats::poller::{PollResult, Poller};

/// The time between two epochs.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest time between two pings, however short the timeout is.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// How many rounds of further questions are sent to the servers.
const ROUNDS_MAX: usize = 2;

/// How long to look.
pub enum ObserveUntil<'a> {
    /// One epoch.
    Once,
    /// Until every verdict is final: at once if all is well, otherwise after 2.5 s, 11 s without a leader, or
    /// 22 s if the leader does not hear a peer that answers.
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

/// What was seen, with the whole result of the last epoch that saw anything.
#[derive(Debug)]
pub(crate) struct FullObservation {
    pub(crate) result: EpochResult,
    pub(crate) alerts: AlertTable,
    pub(crate) epochs: u32,
}

/// The result of an observation, with what a command needs to go on from it.
pub(crate) struct ObservationResult {
    pub(crate) observation: FullObservation,
    pub(crate) pipeline: Pipeline,
    /// For further questions, through the server that the observation ended at.
    pub(crate) connection: ConnectConfig,
    /// The connection of the observation, which is still open.
    pub(crate) nats: Option<FailoverHandle>,
}

/// Connects, looks at the cluster, and disconnects; after `deadline`, with what it has seen so far. Fails if
/// that is nothing. With `watcher_prefix`, it does not wait for a leader if a running watcher knows that the quorum
/// is lost.
pub(crate) async fn observe_within(
    config: &ConnectConfig,
    settings: Settings,
    how: ObserveUntil<'_>,
    deadline: Option<Duration>,
    watcher_prefix: Option<&str>,
) -> Result<ObservationResult, Failure> {
    let watcher_prefix = watcher_prefix.map(str::to_owned);
    let mut observer =
        OneShotObserver { watcher_prefix, ..OneShotObserver::new(config, settings, how, deadline) };
    let done = tokio::time::timeout(observer.deadline, observer.run(|_, _| false)).await;
    let observation = observer.finish(done.ok())?;
    Ok(ObservationResult {
        observation,
        pipeline: observer.pipeline,
        nats: observer.nats,
        connection: ConnectConfig {
            preferred: observer.server,
            is_admin: observer.config.is_admin,
            ..config.clone()
        },
    })
}

/// An observation in progress. It can be ended at any moment.
pub(crate) struct OneShotObserver<'a> {
    config: ConnectConfig,
    how: ObserveUntil<'a>,
    deadline: Duration,
    /// It starts with the observation.
    clock: Clock,
    pipeline: Pipeline,
    /// The result of the last epoch that saw anything.
    last: Option<EpochResult>,
    /// The address that it used.
    server: Option<ServerAddr>,
    nats: Option<FailoverHandle>,
    epochs: u32,
    /// Where to ask a watcher about a group without a leader, until that is done.
    watcher_prefix: Option<String>,
}

impl<'a> OneShotObserver<'a> {
    pub(crate) fn new(
        config: &ConnectConfig,
        settings: Settings,
        how: ObserveUntil<'a>,
        deadline: Option<Duration>,
    ) -> Self {
        let deadline = deadline.unwrap_or(Duration::MAX);
        // The connection and the first epoch may each take the whole timeout.
        let timeout = config.timeout.min(deadline / 2);
        // If a server freezes, half of the time is left for another one.
        let ping_interval = (timeout / 6).max(PING_INTERVAL_MIN);
        let config = ConnectConfig { timeout, ping_interval, ..config.clone() };
        Self {
            config,
            how,
            deadline,
            clock: Clock::new(),
            pipeline: Pipeline::new(settings),
            last: None,
            server: None,
            nats: None,
            epochs: 0,
            watcher_prefix: None,
        }
    }

    /// Connects and looks. `is_enough` may end the observation before the first epoch is judged.
    pub(crate) async fn run(
        &mut self,
        is_enough: impl FnMut(&EpochData, &Settings) -> bool,
    ) -> Result<(), Failure> {
        let nats = connect(&self.config, Retry::Once).await?;
        self.nats = Some(nats.failover_handle());
        let mut poller = Poller::new(nats, &self.config, self.clock, CollectorOptions::default()).await;
        self.settle(&mut poller, is_enough).await?;
        if matches!(self.how, ObserveUntil::UntilSettled { .. })
            && self.send_follow_ups(poller.collector.client()).await
        {
            let polled = self.poll(&mut poller).await;
            if polled.trouble.is_none() {
                self.evaluate(&polled.gathered);
                // The new epoch may have opened a further question.
                self.send_follow_ups(poller.collector.client()).await;
            }
        }
        let has_advice = self.last.iter().flat_map(|last| &last.step.findings).any(|it| it.verdict.is_bad());
        if has_advice && matches!(self.how, ObserveUntil::UntilSettled { .. }) {
            self.config.is_admin = super::nats::admin::is_admin(poller.collector.client()).await;
        }
        Ok(())
    }

    async fn poll<P: Transport>(&mut self, poller: &mut Poller<P>) -> PollResult {
        let polled =
            poller.next(|number, now, timeout| self.pipeline.plan(number, now, timeout).for_one_shot()).await;
        if polled.trouble.is_none() {
            self.server = poller.address();
        }
        polled
    }

    fn evaluate(&mut self, gathered: &EpochData) {
        self.last = Some(self.pipeline.run_epoch(gathered));
        self.epochs += 1;
    }

    /// Returns what was seen. `done` is `None` if the deadline ended the look.
    pub(crate) fn finish(&mut self, done: Option<Result<(), Failure>>) -> Result<FullObservation, Failure> {
        let is_cut_short = done.transpose()?.is_none();
        let deadline = humantime::format_duration(self.deadline);
        let mut result = self.last.take().ok_or_else(|| {
            let message = format!("the servers did not respond within the deadline of {deadline}");
            Failure::new(FailureKind::NoReply, message, "check the connection, or raise --deadline")
        })?;
        if is_cut_short {
            let text =
                format!("the check stopped at its deadline of {deadline}, so the result may not be final");
            result.remark(RemarkKind::Caveat, text);
        }
        Ok(FullObservation { result, alerts: self.pipeline.alert_table().clone(), epochs: self.epochs })
    }

    /// Asks the servers for the reasons of open problems. A missing answer does not make the verdict worse.
    /// Returns whether the answers may change the result of another epoch.
    async fn send_follow_ups(&mut self, client: &Client) -> bool {
        let Some(EpochResult { step, .. }) = &self.last else { return false };
        let mut follow_ups = FollowUpTask::new(client.clone());
        let mut learned = false;
        // Each question is asked once. Those that do not fit into one round are asked in the next.
        for _ in 0..ROUNDS_MAX {
            let Some(follow_up) = self.pipeline.follow_ups(step) else { break };
            follow_ups.ask(follow_up);
            let (follow_up, replies) = follow_ups.answered().await;
            self.pipeline.answer(&follow_up, &replies, step, self.clock.now());
            learned |= self.pipeline.has_learned();
        }
        learned
    }

    /// Runs epochs until no further one can change a verdict.
    async fn settle<P: Transport>(
        &mut self,
        poller: &mut Poller<P>,
        mut is_enough: impl FnMut(&EpochData, &Settings) -> bool,
    ) -> Result<(), Failure> {
        let (mut settled, mut reported) = (Settled::default(), false);
        let timeout = self.config.timeout;
        loop {
            let polled = self.poll(poller).await;
            if poller.wait_for_failover(&polled).await {
                continue;
            }
            let PollResult { gathered, trouble } = polled;
            match trouble {
                // What was seen before still counts; it is only not final.
                Some(_) if self.last.is_some() => break,
                Some(Trouble::Disconnected)
                    if poller.collector.reconnected(Stamp::new(0, 0).plus(timeout)).await =>
                {
                    continue;
                }
                Some(trouble) => return Err(poller.failure(trouble)),
                None if gathered.number == 1 && is_enough(&gathered, self.pipeline.settings()) => break,
                None => self.evaluate(&gathered),
            }
            let mut has_health_update = false;
            let (Some(EpochResult { step, .. }), ObserveUntil::UntilSettled { progress }) =
                (&self.last, &mut self.how)
            else {
                break;
            };
            if let Some((nats, follow_up)) = self.nats.clone().zip(self.pipeline.health_requests(step)) {
                let mut task = FollowUpTask::on(nats);
                task.ask(follow_up);
                let (follow_up, replies) = task.answered().await;
                self.pipeline.answer(&follow_up, &replies, step, self.clock.now());
                has_health_update = self.pipeline.has_learned();
            }
            let checks_routes = self.epochs == 1 && self.pipeline.check_routes_next();
            let more = settled.wants_more(step, gathered.opened, gathered.closed, self.epochs);
            if let Some(prefix) = self.watcher_prefix.take_if(|_| more == More::ForALeader)
                && let Some(nats) = &self.nats
                && let Ok(alerts) = open_alerts(nats, &prefix).await
                && is_explained(step, &alerts)
            {
                self.pipeline.record_watcher_alerts(alerts);
                continue;
            }
            match more {
                More::ForALeader if is_explained(step, &self.pipeline.watcher_alerts) => break,
                More::No if checks_routes || has_health_update => continue,
                More::No => break,
                more @ (More::ForALeader | More::ForCertainty) if !reported => {
                    reported = true;
                    let why =
                        if more == More::ForALeader { "no leader yet" } else { "a peer may be offline" };
                    let limit = certain_within(step).min(self.deadline).as_secs_f32();
                    progress(&format!("{why}, confirming (up to {limit} s)…"));
                }
                More::Yes | More::ForALeader | More::ForCertainty => {}
            }
            poller.collector.idle_until(gathered.opened.plus(POLL_INTERVAL)).await;
        }
        Ok(())
    }
}

/// Whether each group is well, or has lost its quorum according to a watcher.
fn is_explained(step: &Step, alerts: &[OpenAlert]) -> bool {
    step.findings
        .iter()
        .all(|finding| finding.verdict.is_well() || has_lost_quorum(alerts, finding.group.as_str()))
}

#[cfg(test)]
mod tests;

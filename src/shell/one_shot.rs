//! Polls the cluster until there is a result, for one-shot commands such as `check` and `view`.
//!
//! An *epoch* is one poll of all servers, and a *verdict* is a check's conclusion about a peer or a meta
//! group. An *observation* is the outcome of all the polls of one command.

use std::time::Duration;

use async_nats::Client;

use crate::base::failure::{Failure, FailureKind};
use crate::base::stamp::Stamp;
use crate::decide::advice::note_without_a_leader;
use crate::decide::open_alert::OpenAlert;
use crate::decide::watcher_report::WatcherReport;
use crate::inspect::Observation;
use crate::inspect::settled::{More, Settled, certain_within, is_explained};
use crate::observe::epoch::EpochData;
use crate::pipeline::{Input, Pipeline, Settings, Step};
use crate::shell::clock::Clock;
use crate::shell::nats::ask_watcher::report_for;
use crate::shell::nats::collect::{CollectorOptions, Transport, Trouble};
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{FailoverHandle, Retry, connect};
use crate::shell::nats::follow_up::FollowUpTask;
use crate::shell::nats::poller::{PollResult, Poller};

/// The time between two epochs.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the result waits for a server that reaches more peers. A dead host never answers, and a longer search
/// continues while the command polls.
const SEARCH_MAX: Duration = Duration::from_secs(2);
/// The shortest time between two pings, however short the timeout is.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The maximum number of consecutive batches of `HEALTHZ` and `RAFTZ` requests for diagnosing the problems
/// that a poll found.
const ROUNDS_MAX: usize = 2;

/// How long to keep polling.
pub(crate) enum ObserveUntil<'a> {
    /// Poll the servers once.
    Once,
    /// Until every verdict is final, which is immediately for a healthy system. Otherwise, polling lasts
    /// 2.5 s, up to 11 s without a leader, or up to 22 s if the leader has no contact with a peer that
    /// responds to us.
    UntilSettled {
        /// Called once with a progress message if polling has to wait for a leader, or to confirm that a peer
        /// is offline.
        progress: &'a mut dyn FnMut(&str),
    },
}

/// An observation, with the connection that a command needs for further requests.
pub(crate) struct ObservationResult {
    pub(crate) observation: Observation,
    /// The settings for further connections, which prefer the server that was used last.
    pub(crate) connection: ConnectConfig,
    /// The connection that was used for polling, which is still open.
    pub(crate) nats: Option<FailoverHandle>,
}

/// Connects and polls the cluster. At `deadline`, returns the result so far, or fails if there is none. It
/// doesn't wait for a leader if a running watcher with `watcher_prefix` reports that the quorum is lost.
pub(crate) async fn observe_within(
    config: &ConnectConfig,
    settings: Settings,
    how: ObserveUntil<'_>,
    deadline: Option<Duration>,
    watcher_prefix: &str,
) -> Result<ObservationResult, Failure> {
    let watcher_prefix = Some(watcher_prefix.to_owned());
    let mut observer =
        OneShotObserver { watcher_prefix, ..OneShotObserver::new(config, settings, how, deadline) };
    let done = tokio::time::timeout(observer.deadline, observer.run()).await;
    let observation = observer.finish(done.ok())?;
    // Skip the destructors. The process is about to exit, and the OS frees the memory faster.
    std::mem::forget(observer.pipeline);
    let ConnectConfig { preferred, is_admin, .. } = observer.config;
    let connection = ConnectConfig { preferred, is_admin, ..config.clone() };
    Ok(ObservationResult { observation, connection, nats: observer.nats })
}

/// Polls the servers for a one-shot command. It can be cancelled at any time without losing the result of the
/// last successful poll.
struct OneShotObserver<'a> {
    /// `preferred` becomes the address of the server used for the last successful epoch.
    config: ConnectConfig,
    how: ObserveUntil<'a>,
    deadline: Duration,
    /// A clock whose monotonic time is zero at the start of the observation.
    clock: Clock,
    pipeline: Pipeline,
    /// The result of the last successful epoch.
    last: Option<Step>,
    nats: Option<FailoverHandle>,
    epochs: u32,
    /// The subject prefix for asking a running watcher whether a leaderless meta group has lost its quorum.
    /// Cleared after use, so that the watcher is asked only once.
    watcher_prefix: Option<String>,
    watcher_alerts: Vec<OpenAlert>,
}

impl<'a> OneShotObserver<'a> {
    fn new(
        config: &ConnectConfig,
        settings: Settings,
        how: ObserveUntil<'a>,
        deadline: Option<Duration>,
    ) -> Self {
        let deadline = deadline.unwrap_or(Duration::MAX);
        // Limit the timeout to half the deadline, because connecting and the first poll can each use a full
        // timeout.
        let timeout = config.timeout.min(deadline / 2);
        // Detect a frozen server within half of the timeout, which leaves the other half for failing over.
        let ping_interval = (timeout / 6).max(PING_INTERVAL_MIN);
        let config = ConnectConfig { timeout, ping_interval, ..config.clone() };
        Self {
            config,
            how,
            deadline,
            clock: Clock::new(),
            pipeline: Pipeline::new(settings),
            last: None,
            nats: None,
            epochs: 0,
            watcher_prefix: None,
            watcher_alerts: Vec::new(),
        }
    }

    /// Connects and polls.
    async fn run(&mut self) -> Result<(), Failure> {
        let nats = connect(&self.config, Retry::Once).await?;
        self.nats = Some(nats.failover_handle());
        let mut poller = Poller::new(nats, &self.config, self.clock, CollectorOptions::default()).await;
        self.settle(&mut poller).await?;
        if matches!(self.how, ObserveUntil::UntilSettled { .. })
            && self.send_follow_ups(poller.collector.client()).await
        {
            let polled = self.poll(&mut poller).await;
            if polled.trouble.is_none() {
                self.evaluate(&polled.gathered);
                // The new poll may have found further problems to diagnose.
                self.send_follow_ups(poller.collector.client()).await;
            }
        }
        let has_advice = self.last.as_ref().is_some_and(Step::has_problem);
        if has_advice && matches!(self.how, ObserveUntil::UntilSettled { .. }) {
            self.config.is_admin = super::nats::admin::is_admin(poller.collector.client()).await;
        }
        Ok(())
    }

    async fn poll<P: Transport>(&mut self, poller: &mut Poller<P>) -> PollResult {
        let polled =
            poller.next(|number, now, timeout| self.pipeline.plan(number, now, timeout).for_one_shot()).await;
        if polled.trouble.is_none() {
            self.config.preferred = poller.address();
        }
        polled
    }

    fn may_be_minority(&self) -> bool {
        let view = self.last.as_ref().map(|last| &last.view);
        view.is_some_and(|view| view.groups.is_empty() || note_without_a_leader(view).is_some())
    }

    fn evaluate(&mut self, gathered: &EpochData) {
        self.last =
            Some(self.pipeline.step(Input { watcher_alerts: &self.watcher_alerts, ..gathered.into() }));
        self.epochs += 1;
    }

    /// Returns the result so far. `done` is the result of [`Self::run`], or `None` if the deadline cancelled
    /// it.
    fn finish(&mut self, done: Option<Result<(), Failure>>) -> Result<Observation, Failure> {
        let is_cut_short = done.transpose()?.is_none();
        let deadline = humantime::format_duration(self.deadline);
        let step = self.last.take().ok_or_else(|| {
            let message = format!("the servers did not respond within the deadline of {deadline}");
            Failure::new(FailureKind::NoReply, message, "check the connection, or raise --deadline")
        })?;
        let deadline = Some(self.deadline).filter(|deadline| *deadline != Duration::MAX);
        Ok(Observation::of_polls(step, &self.pipeline, self.epochs, deadline, is_cut_short))
    }

    /// Sends `HEALTHZ` and `RAFTZ` requests to diagnose the open problems. A missing response isn't treated
    /// as a fault. Returns whether the responses revealed something that makes another poll worthwhile.
    async fn send_follow_ups(&mut self, client: &Client) -> bool {
        let Some(step) = &self.last else { return false };
        let mut follow_ups = FollowUpTask::new(client.clone());
        let mut learned = false;
        // The loop doesn't retry anything. A later batch only sends the requests that didn't fit into the
        // earlier one.
        for _ in 0..ROUNDS_MAX {
            let Some(follow_up) = self.pipeline.follow_ups(step) else { break };
            follow_ups.ask(follow_up);
            let (follow_up, replies) = follow_ups.answered().await;
            self.pipeline.answer(&follow_up, &replies, step, self.clock.now());
            learned |= self.pipeline.has_learned();
        }
        learned
    }

    /// Polls until further polls can't change the result of any check.
    async fn settle<P: Transport>(&mut self, poller: &mut Poller<P>) -> Result<(), Failure> {
        let (mut settled, mut reported) = (Settled::default(), false);
        let timeout = self.config.timeout;
        loop {
            let polled = self.poll(poller).await;
            if poller.wait_for_failover(&polled).await {
                continue;
            }
            let PollResult { gathered, trouble } = polled;
            match trouble {
                // This poll failed, so report the last successful poll's result, even though it isn't final.
                Some(_) if self.last.is_some() => break,
                Some(Trouble::Disconnected)
                    if poller.collector.reconnected(Stamp::new(0, 0).plus(timeout)).await =>
                {
                    continue;
                }
                Some(trouble) => return Err(poller.failure(trouble)),
                None => self.evaluate(&gathered),
            }
            // The minority side of a partition never learns what the majority does, such as removing a peer, so
            // look for the majority before a single poll or a watcher on this side settles the result.
            if self.epochs == 1 && self.may_be_minority() && poller.move_to_better_server(SEARCH_MAX).await {
                continue;
            }
            let mut has_health_update = false;
            let (Some(step), ObserveUntil::UntilSettled { progress }) = (&self.last, &mut self.how) else {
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
                && let Ok(WatcherReport { alerts, .. }) = report_for(nats, &prefix, &step.view).await
                && is_explained(step, &alerts)
            {
                self.pipeline.expect_peers_of(&alerts);
                self.watcher_alerts = alerts;
                continue;
            }
            match more {
                More::ForALeader if is_explained(step, &self.watcher_alerts) => break,
                More::No if checks_routes || has_health_update => continue,
                More::No => break,
                more @ (More::ForALeader | More::ForCertainty) if !reported => {
                    reported = true;
                    let why = if more == More::ForALeader {
                        "a meta leader may be missing"
                    } else {
                        "a peer may be offline"
                    };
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

#[cfg(test)]
mod tests;

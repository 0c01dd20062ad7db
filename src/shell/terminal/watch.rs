//! `metawatch view --watch`: polls the system until the user quits, and publishes nothing.
//!
//! Polling runs in a task, while separate threads read keys and draw, so neither a slow server nor a stuck
//! terminal can delay quitting.

mod alerts;
mod assets;
mod terminal;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{interval, timeout};

use crate::base::failure::Failure;
use crate::base::rejection::Rejection;
use crate::base::stamp::Stamp;
use crate::decide::open_alert::OpenAlert;
use crate::inspect;
use crate::pipeline::{Input, Pipeline, Settings, Step};
use crate::present::assessment::Status;
use crate::present::report::selection::ChosenGroups;
use crate::present::screen::{Viewer, plain_line};
use crate::present::status::{Limits, RecentEvents, StatusContext, SystemStatus, Totals};
use crate::present::text::line::Line;
use crate::present::text::style::Style;
use crate::shell::clock::Clock;
use crate::shell::nats::admin::is_admin;
use crate::shell::nats::collect::{CollectorOptions, WakeReason};
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{Retry, connect};
use crate::shell::nats::follow_up::FollowUpTask;
use crate::shell::nats::poller::{PollResult, Poller};
use crate::watcher::daemon::EPOCHS_APART_MIN;
use alerts::WatcherAlerts;
use assets::AssetWatch;
use terminal::{Terminal, TerminalInput};

/// How often the screen is redrawn between polls, to keep the elapsed times on it current.
const TICK: Duration = Duration::from_secs(1);
/// How long closing the connection may take.
const CLOSE_MAX: Duration = Duration::from_millis(500);

/// The result of the last epoch.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    /// The state of the system.
    pub(crate) status: Arc<SystemStatus>,
    /// The error, if the poll failed.
    pub(crate) trouble: Option<String>,
}

/// Polls the system continuously for the live view.
pub(crate) struct Observer {
    poller: Poller,
    pipeline: Pipeline,
    watcher_alerts: Vec<OpenAlert>,
    chosen: ChosenGroups,
    follow_ups: FollowUpTask,
    clock: Clock,
    config: ConnectConfig,
    recent: RecentEvents,
    totals: Totals,
    since: Stamp,
    assets: AssetWatch,
    watcher: WatcherAlerts,
    rejection: watch::Receiver<Option<Rejection>>,
}

impl Observer {
    /// Connects and runs the first epoch. Fails if that poll fails, or if a requested group doesn't exist.
    /// Streams and consumers are checked too if the watchers' subject `prefix` is given.
    pub(crate) async fn start(
        config: &ConnectConfig,
        settings: Settings,
        chosen: ChosenGroups,
        prefix: Option<String>,
    ) -> Result<(Self, Seen), Failure> {
        let clock = Clock::new();
        let mut config = config.watching_every(settings.rules.interval);
        let connection = connect(&config, Retry::Once).await?;
        connection.start_maintenance();
        let watcher;
        (config.is_admin, watcher) = tokio::join!(
            is_admin(&connection.client),
            WatcherAlerts::start(connection.failover_handle(), settings.prefix.clone(), clock.now())
        );
        let options = CollectorOptions { events: true, ..CollectorOptions::default() };
        let follow_ups = FollowUpTask::on(connection.failover_handle());
        let rejection = connection.failover_handle().rejection();
        let poller = Poller::new(connection, &config, clock, options).await;
        let mut observer = Self {
            follow_ups,
            poller,
            pipeline: Pipeline::new(settings),
            watcher_alerts: Vec::new(),
            chosen,
            clock,
            config,
            recent: RecentEvents::default(),
            totals: Totals::default(),
            since: clock.now(),
            assets: AssetWatch::new(prefix),
            watcher,
            rejection,
        };
        let (step, trouble) = observer.epoch().await;
        if let Some(trouble) = trouble {
            return Err(trouble);
        }
        observer.chosen.learn(&step)?;
        let mut seen = observer.seen(&step, None);
        // If the first poll found a problem, show it immediately. Otherwise check the streams first, so that
        // the screen doesn't show OK while a stream is down.
        if seen.status.status == Status::Ok {
            observer.assets.update(
                &step,
                observer.pipeline.alert_table(),
                &observer.chosen,
                &observer.config,
            );
            if observer.assets.finds_broken(clock).await {
                let (step, trouble) = observer.epoch().await;
                seen = observer.seen(&step, trouble.as_ref());
            }
        }
        Ok((observer, seen))
    }

    async fn epoch(&mut self) -> (Step, Option<Failure>) {
        let alerts = self.watcher.update_pipeline(&mut self.pipeline, self.clock.now());
        let PollResult { gathered, trouble } =
            self.poller.next(|number, now, timeout| self.pipeline.plan(number, now, timeout)).await;
        self.config.preferred = self.poller.address();
        let inventories = self.assets.inventories(gathered.closed);
        let input = Input {
            watcher_alerts: &alerts,
            confirmed_inventories: Some(&inventories),
            ..Input::from(&gathered)
        };
        let step = inspect::watch::step(&mut self.pipeline, input, self.watcher.has_timed_out);
        let report = self.watcher.report_for(&step.view);
        (self.watcher_alerts, self.assets.group_names) = (report.alerts, report.names);
        self.watcher.request_if_due(gathered.closed);
        self.totals.take(&step.view.epoch);
        for outgoing in &step.events {
            self.recent.take(&outgoing.event);
        }
        // Discard the connection events. The screen shows only their effect on the polls.
        drop(self.poller.collector.take_news());
        (step, trouble.map(|trouble| self.poller.failure(trouble)))
    }

    fn seen(&self, step: &Step, trouble: Option<&Failure>) -> Seen {
        let context = StatusContext {
            alerts: self.pipeline.alert_table(),
            recent: &self.recent,
            totals: &self.totals,
            monitor: &self.pipeline.settings().monitor,
            since: self.since,
            // Use the watcher's system ID, because an ID generated by this command would match no alert.
            system: self.watcher.system(),
            login: &self.config.advice_flags(self.config.preferred.as_ref(), self.config.is_admin),
            limits: Limits::SCREEN,
        };
        let (alerts, rules) = (&self.watcher_alerts, &self.pipeline.settings().rules);
        let mut status =
            inspect::watch::status(step, &self.chosen, self.assets.current(), alerts, rules, &context);
        status.add_own_flags(&self.config.own_flags(&self.pipeline.settings().prefix));
        let rejection = *self.rejection.borrow();
        if let Some(rejection) = rejection {
            status.show_rejection(rejection);
        }
        let trouble = trouble.filter(|_| rejection.is_none());
        Seen { status: Arc::new(status), trouble: trouble.map(ToString::to_string) }
    }

    /// Polls until the receiver of `results` is dropped.
    async fn run(mut self, results: watch::Sender<Seen>) {
        let mut due = self.clock.now();
        while !results.is_closed() {
            // Wait until `due` even after an urgent server event, so that a flood of events can't cause a flood
            // of polls.
            tokio::select! {
                () = results.closed() => break,
                _ = self.poller.collector.listen_until(due) => {}
            }
            let opened = self.clock.now();
            let (step, trouble) = self.epoch().await;
            // Ignore the error if a selected group has disappeared. The status shows that none of its peers
            // responds.
            self.chosen.learn(&step).ok();
            if self.follow_ups.is_free()
                && let Some(follow_up) = self.pipeline.next_requests(&step)
            {
                self.follow_ups.ask(follow_up);
            }
            self.assets.update(&step, self.pipeline.alert_table(), &self.chosen, &self.config);
            results.send_replace(self.seen(&step, trouble.as_ref()));
            due = opened.plus(step.next_in);
            // While waiting for the next poll, handle the replies to diagnostic requests. The screen shows
            // their effect after that poll.
            self.wait_handling_replies(&step, opened, &mut due, &results).await;
        }
        drop(timeout(CLOSE_MAX, self.poller.collector.close()).await);
    }

    async fn wait_handling_replies(
        &mut self,
        step: &Step,
        opened: Stamp,
        due: &mut Stamp,
        results: &watch::Sender<Seen>,
    ) {
        loop {
            tokio::select! {
                () = results.closed() => return,
                (follow_up, replies) = self.follow_ups.answered() => {
                    for outgoing in self.pipeline.answer(&follow_up, &replies, step, self.clock.now()) {
                        self.recent.take(&outgoing.event);
                    }
                }
                woken = self.poller.collector.idle_until(*due) => {
                    if woken != WakeReason::Time {
                        *due = opened.plus(EPOCHS_APART_MIN);
                    }
                    return;
                }
            }
        }
    }
}

/// Runs the full-screen view until the user quits or `stopped` completes.
pub(crate) async fn on_terminal(
    (observer, first): (Observer, Seen),
    only_problems: bool,
    style: Style,
    stopped: impl Future<Output = ()>,
) -> Result<(), Failure> {
    tokio::pin!(stopped);
    let (clock, rejection) = (observer.clock, observer.rejection.clone());
    let mut viewer = Viewer::new(only_problems);
    viewer.take(Arc::clone(&first.status));
    let (results, mut seen) = watch::channel(first);
    let task = tokio::spawn(observer.run(results));
    let mut terminal = Terminal::enter(style)?;
    let mut ticks = interval(TICK);
    loop {
        let size = terminal::size();
        terminal.draw(viewer.draw(size, clock.now().wall_ns()), size);
        tokio::select! {
            () = &mut stopped => break,
            input = terminal.input() => match input {
                TerminalInput::Resized => {}
                TerminalInput::Gone => break,
                TerminalInput::Key(key) => if viewer.press(key, terminal::size()).is_break() {
                    break;
                },
            },
            changed = seen.changed() => {
                if changed.is_err() {
                    break;
                }
                let Seen { status, trouble } = seen.borrow_and_update().clone();
                viewer.take(status);
                viewer.trouble = trouble;
                viewer.set_rejection(*rejection.borrow());
            }
            _ = ticks.tick() => {}
        }
    }
    terminal.leave().await;
    stop_polling(seen, task).await;
    Ok(())
}

/// Passes each status to `emit`, for output without a terminal, with a line of text if the status has changed.
/// Runs until `stopped` completes, or until `emit` returns false because the output is closed.
pub(crate) async fn in_lines(
    (observer, first): (Observer, Seen),
    stopped: impl Future<Output = ()>,
    mut emit: impl FnMut(&SystemStatus, Option<Line>) -> Result<bool, Failure>,
) -> Result<(), Failure> {
    tokio::pin!(stopped);
    let mut printed = None;
    let (results, mut seen) = watch::channel(first);
    let task = tokio::spawn(observer.run(results));
    loop {
        let Seen { status, trouble } = seen.borrow_and_update().clone();
        let state = (status.status, status.summary.clone());
        let mut line = plain_line(&status);
        if let Some(trouble) = &trouble {
            line.push(None, &format!("; {trouble}"));
        }
        let has_changed = printed.as_ref() != Some(&state);
        if !emit(&status, has_changed.then_some(line))? {
            break;
        }
        printed = Some(state);
        tokio::select! {
            () = &mut stopped => break,
            changed = seen.changed() => if changed.is_err() { break },
        }
    }
    stop_polling(seen, task).await;
    Ok(())
}

/// Waits for the polling task, which exits by itself once the receiver is dropped.
async fn stop_polling(seen: watch::Receiver<Seen>, task: JoinHandle<()>) {
    drop(seen);
    if timeout(CLOSE_MAX, task).await.is_err() {
        tracing::debug!("the connection could not be closed in time");
    }
}

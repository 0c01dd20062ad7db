//! Runs the watcher's state machine ([`crate::watcher::daemon`]) and performs its I/O. Each effect runs in its own
//! task or thread and reports its result as a new input, so the main loop only ever waits for the next input.
//!
//! An *effect* is an I/O action that the state machine requests, such as saving the state file. An *epoch* is
//! one poll of all servers.

mod aux_state_files;
mod epochs;
mod page;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::time::Duration;

use async_nats::Client;
use futures_util::future::OptionFuture;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};
use tracing::Span;

use crate::base::failure::{Failure, FailureKind};
use crate::base::log::{Level, Line};
use crate::base::name::Name;
use crate::base::rejection::Rejection;
use crate::decide::impact::InventoryOptions;
use crate::message::{Event, Reason, Severity, State};
use crate::observe::epoch::Plan;
use crate::pipeline::Settings;
use crate::publish::replicated_state::ReplicatedState;
use crate::publish::system::SystemId;
use crate::shell::clock::Clock;
use crate::shell::files::record::{Recorder, Rotation};
use crate::shell::files::state_file::{StateFile, StateLocation, StateWriter, writer_failure};
use crate::shell::http::HttpOptions;
use crate::shell::nats::collect::CollectorOptions;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{Link, LinkEvent, Operation, Retry, connect_reporting};
use crate::shell::nats::follow_up::FollowUpTask;
use crate::shell::nats::gate_reports::GateReports;
use crate::shell::nats::inventory::InventoryTasks;
use crate::shell::nats::peer_channel::PeerChannel;
use crate::shell::nats::poller::Poller;
use crate::shell::nats::publish::{AlertConnection, Publisher, PublisherReport};
use crate::shell::nats::service::{Request, Requests, Rounds};
use crate::shell::service_manager::{NotifyOptions, ServiceManager};
use crate::watcher::daemon::{Config, Daemon, Effect, LinkNews, LossKind, Mode, Wake};
use aux_state_files::AuxStateFiles;
use epochs::{EpochReport, EpochTask};
use page::{LOOP_WAIT_MAX, StatusPage};

/// The timeout for closing the recording and the connection at shutdown.
const CLOSE_MAX: Duration = Duration::from_millis(500);
/// The capacity of each channel on which a background task reports to the main loop. When a channel is full,
/// the task waits; the main loop never waits for a task.
const REPORTS_MAX: usize = 1_024;

/// The configuration of `metawatch run`, which `doctor` examines.
#[derive(Clone, Debug)]
pub(crate) struct RunConfig {
    /// The checks, the alert settings, and the identity of this watcher.
    pub(crate) settings: Settings,
    /// The name of the watched system, if one is configured.
    pub(crate) system: Option<SystemId>,
    /// Where open incidents are saved, so that they survive a restart.
    pub(crate) state: StateLocation,
    /// The connection that alerts and heartbeats are published on; `None` for the polling connection.
    pub(crate) alerts: Option<ConnectConfig>,
    /// When an alert counts as delivered.
    pub(crate) mode: Mode,
    /// The file that every epoch is recorded to.
    pub(crate) record: Option<PathBuf>,
    /// How the recording is kept from filling the disk.
    pub(crate) rotation: Rotation,
    /// The status page's listen address and allowed host names.
    pub(crate) page: Option<HttpOptions>,
    /// The service manager to notify of progress, if there is one.
    pub(crate) notify: Option<NotifyOptions>,
    pub(crate) inventory: InventoryOptions,
    /// How long an announced server shutdown stays a warning before it becomes critical.
    pub(crate) planned_grace: Option<Duration>,
    /// The meta groups that are gone for good.
    pub(crate) retired: BTreeSet<Name>,
}

/// Runs a watcher until `shutdown` completes. Fails if a required resource, such as a file, is unusable at
/// startup, or if an essential task exits early.
///
/// If no server is reachable, keeps trying to connect indefinitely. `has_new_addresses` says that the watcher
/// has none of the server addresses with which it last ran.
pub(crate) async fn watch(
    config: &ConnectConfig,
    run: &RunConfig,
    has_new_addresses: bool,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Failure> {
    tokio::pin!(shutdown);
    let clock = Clock::new();
    let RunConfig { settings, state, alerts, record, rotation, page, notify, .. } = run.clone();
    let mut service_manager = ServiceManager::open(notify.as_ref());
    let mut page = StatusPage::start(page)?;
    let interval = settings.rules.interval;
    let mut recorder = record.map(|path| Recorder::open(&path, interval, rotation)).transpose()?;
    let answers = recorder.as_mut().map(|recorder| recorder.reply_log(clock));
    let (state, held) = StateFile::open(&state)?.unzip();
    let state_path = state.as_ref().map(|state| state.path.clone());
    let config = &config.watching_every(interval).with_state_file(state_path.as_deref());
    let alerts = alerts.map(|alerts| alerts.with_state_file(state_path.as_deref()));
    let (aux_state_files, aux_states) = AuxStateFiles::open(state.as_ref());
    page.restore(&aux_states);
    let (saved, saves) = mpsc::channel(REPORTS_MAX);
    let writer = state.map(|state| writer_of(state, saved)).transpose()?;
    let connection = first_connection(config, shutdown.as_mut(), &mut service_manager, &page, clock).await?;
    let Some(connection) = connection else { return Ok(()) };
    let options = CollectorOptions { events: true, raw: recorder.is_some() };
    page.set_connection(config, connection.failover_handle());
    let inventory = InventoryTasks::start(config, connection.failover_handle(), clock, &settings.prefix);
    let rounds = Rounds::start(config, connection.failover_handle(), clock, &settings.prefix, run.inventory);
    connection.spawn(crate::shell::nats::failover::fail_back);
    let follow_ups = FollowUpTask::on(connection.failover_handle()).recorded_in(answers);
    let rejection = connection.failover_handle().rejection();
    let poller = Poller::new(connection, config, clock, options).await;
    log_startup(&settings, &poller.collector.server_name());
    let (prefix, instance) = (&settings.prefix, &settings.monitor.instance);
    let (client, inbox_prefix) = (poller.collector.client().clone(), config.inbox_prefix.clone());
    let watcher = daemon_config(run, config, &client, writer.is_some(), has_new_addresses);
    let daemon = Daemon::start(watcher, held.flatten(), aux_states, clock.now());
    let alert_connection = match alerts {
        Some(own) => AlertConnection::following_majority(own.watching_every(interval), poller.majority()),
        None => AlertConnection::Shared(client.clone()),
    };
    let (published, publications) = mpsc::channel(REPORTS_MAX);
    let (task, plans, epochs) = EpochTask { poller, recorder, clock, inbox_prefix }.start();
    let mut driver = Driver {
        publisher: Publisher::start(alert_connection, clock, prefix, published),
        peers: PeerChannel::start(client.clone(), clock, prefix, instance).await,
        follow_ups,
        gate_reports: GateReports::subscribe(&client, prefix).await,
        aux_state_files,
        inventory,
        requests: Requests::new(clock),
        rounds,
        clients: vec![client.clone()],
        services: Vec::new(),
        daemon,
        clock,
        plans,
        writer,
        saves,
        publications,
        epochs,
        page,
        pending_inputs: VecDeque::new(),
        service_manager,
        rejection,
    };
    if run.alerts.is_none() {
        driver.peers.receive_heartbeats(client);
    }
    run_and_stop(driver, task, shutdown).await
}

/// Returns the settings of the state machine, some of which are known only once `client` has connected.
fn daemon_config(
    run: &RunConfig,
    config: &ConnectConfig,
    client: &Client,
    persistent: bool,
    has_new_addresses: bool,
) -> Config {
    Config {
        settings: run.settings.clone(),
        system: run.system.clone(),
        mode: run.mode,
        shared: run.alerts.is_none(),
        timeout: config.timeout,
        persistent,
        peer_limit: client.server_info().max_payload,
        planned_grace: run.planned_grace,
        inventory: run.inventory,
        retired: run.retired.clone(),
        has_new_addresses,
    }
}

/// Runs the watcher until it is shut down or fails. Then stops polling, and closes the recording and the
/// connection, which may take up to [`CLOSE_MAX`].
async fn run_and_stop(
    mut driver: Driver,
    task: tokio::task::JoinHandle<EpochTask>,
    shutdown: std::pin::Pin<&mut impl Future<Output = ()>>,
) -> Result<(), Failure> {
    let outcome = driver.drive(shutdown).await;
    let Driver { daemon, plans, .. } = driver;
    drop(plans);
    let closing = async {
        let Ok(EpochTask { poller, recorder, .. }) = task.await else { return };
        let recording = OptionFuture::from(recorder.map(|recorder| recorder.finish(CLOSE_MAX)));
        tokio::join!(recording, poller.collector.close());
    };
    if timeout(CLOSE_MAX, closing).await.is_err() {
        tracing::warn!("timed out while closing the recording or the connection");
    }
    tracing::info!("stopped (open incidents: {})", daemon.pipeline().alert_table().active().count());
    outcome
}

/// Connects for the first time. Returns `None` if `shutdown` is ready before that.
async fn first_connection(
    config: &ConnectConfig,
    mut shutdown: std::pin::Pin<&mut impl Future<Output = ()>>,
    service_manager: &mut ServiceManager,
    page: &StatusPage,
    clock: Clock,
) -> Result<Option<Link>, Failure> {
    let status = service_manager.status_line();
    let show = |failure: &Failure| {
        status.show_failure(failure);
        page.show_connecting(failure.rejection);
    };
    tokio::select! {
        biased;
        () = &mut shutdown => {
            tracing::info!("stopped before connecting");
            Ok(None)
        }
        connection = connect_reporting(config, Retry::Forever, show) => connection.map(Some),
        never = service_manager.wait(clock) => match never {},
    }
}

fn writer_of(
    state: StateFile,
    saved: mpsc::Sender<Result<(), String>>,
) -> Result<StateWriter<ReplicatedState>, Failure> {
    // Ignore errors when passing a write's result to the main loop. The channel can't be full, because only
    // one write runs at a time, and it is closed only after the loop has ended.
    state.into_writer(move |result| drop(saved.try_send(result))).map_err(writer_failure)
}

fn log_startup(settings: &Settings, server: &str) {
    let Settings { rules, monitor, prefix, .. } = settings;
    tracing::info!(
        server,
        name = monitor.name,
        instance = monitor.instance,
        interval = %humantime::format_duration(rules.interval),
        subjects = format!("{prefix}.>"),
        "watching"
    );
}

/// The watcher's state machine, and the tasks that perform the I/O that it requests.
struct Driver {
    daemon: Daemon,
    clock: Clock,
    plans: mpsc::Sender<Plan>,
    epochs: mpsc::Receiver<EpochReport>,
    publisher: Publisher,
    publications: mpsc::Receiver<PublisherReport>,
    peers: PeerChannel,
    writer: Option<StateWriter<ReplicatedState>>,
    saves: mpsc::Receiver<Result<(), String>>,
    aux_state_files: AuxStateFiles,
    follow_ups: FollowUpTask,
    inventory: InventoryTasks,
    gate_reports: GateReports,
    requests: Requests,
    rounds: Rounds,
    /// The connections that the micro service is offered on.
    clients: Vec<Client>,
    /// The micro service instance on each of `clients`, by index. Empty while this watcher isn't polling, and
    /// so has no data to serve.
    services: Vec<JoinSet<()>>,
    page: StatusPage,
    /// Inputs that are queued for the daemon, oldest first.
    pending_inputs: VecDeque<Wake>,
    service_manager: ServiceManager,
    rejection: watch::Receiver<Option<Rejection>>,
}

/// What woke the main loop.
enum LoopEvent {
    Wake(Wake),
    Epoch(EpochReport),
    Publication(PublisherReport),
    Request(Request),
}

impl Driver {
    /// Runs until the daemon stops. Fails when a task that it needs has ended.
    async fn drive(
        &mut self,
        mut shutdown: std::pin::Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), Failure> {
        let mut shutting_down = false;
        let mut input = Some(Wake::Time);
        loop {
            if let Some(input) = input.take().or_else(|| self.pending_inputs.pop_front())
                && self.process(input)
            {
                return Ok(());
            }
            let now = self.clock.now();
            self.service_manager.notify(|| self.daemon.progress(now), now);
            let (next, latest) = (self.daemon.next_wake(now), now.plus(LOOP_WAIT_MAX));
            let next = if next.has_reached(latest) { latest } else { next };
            let until = self.clock.instant(self.service_manager.wake_by(next));
            let next = tokio::select! {
                biased;
                () = &mut shutdown, if !shutting_down => {
                    shutting_down = true;
                    LoopEvent::Wake(Wake::Shutdown)
                }
                () = sleep_until(until) => LoopEvent::Wake(Wake::Time),
                () = std::future::ready(()), if !self.pending_inputs.is_empty() => continue,
                Ok(()) = self.rejection.changed() => LoopEvent::Wake(Wake::CredentialsRejected(*self.rejection.borrow())),
                report = self.epochs.recv() => LoopEvent::Epoch(report.ok_or_else(|| task_failure("polls the servers"))?),
                report = self.publications.recv() => {
                    LoopEvent::Publication(report.ok_or_else(|| task_failure("publishes alerts"))?)
                }
                Some(saved) = self.saves.recv() => LoopEvent::Wake(Wake::Saved(saved)),
                wake = self.peers.next() => LoopEvent::Wake(wake),
                answered = self.follow_ups.answered() => LoopEvent::Wake(Wake::Answered(Box::new(answered))),
                input = self.inventory.next() => LoopEvent::Wake(input.ok_or_else(|| task_failure("lists the streams"))?),
                Some(saved) = self.aux_state_files.results.recv() => LoopEvent::Wake(saved),
                request = self.requests.next() => LoopEvent::Request(request),
                Some(()) = self.rounds.epoch_wanted() => LoopEvent::Wake(Wake::CheckWanted),
                Some(report) = self.gate_reports.next() => LoopEvent::Wake(Wake::GateReported(report)),
            };
            self.update_service();
            input = match next {
                LoopEvent::Wake(wake) => Some(wake),
                LoopEvent::Epoch(report) => {
                    self.handle_epoch_report(report);
                    None
                }
                LoopEvent::Publication(report) => self.handle_publisher_report(report),
                LoopEvent::Request(request) => {
                    let look_up = |query: &_, limit, now| self.daemon.history(query, limit, now);
                    let Some(request) = self.requests.serve_history(request, look_up) else { continue };
                    let last = self.daemon.current(self.clock.now());
                    let alerts = self.daemon.pipeline().alert_table();
                    let waits = self.requests.receive(request, last, self.daemon.epochs(), alerts);
                    waits.then_some(Wake::CheckWanted)
                }
            };
        }
    }

    /// Passes an input to the daemon and carries out its effects. Returns whether the daemon has stopped.
    fn process(&mut self, input: Wake) -> bool {
        let ended = if let Wake::EpochEnded(end) = &input { Some(end.gathered.number) } else { None };
        let role = self.daemon.role();
        let epoch = ended.map_or_else(Span::none, |number| tracing::debug_span!("epoch", number)).entered();
        let effects = self.daemon.process(input, self.clock.now());
        let instance = &self.daemon.pipeline().settings().monitor.instance;
        let election = match self.daemon.role() {
            same if same == role => Span::none(),
            role => tracing::debug_span!("election", ?role, instance),
        };
        let election = election.entered();
        if ended.is_some()
            && let Some(result) = self.daemon.last()
        {
            let alerts = self.daemon.pipeline().alert_table();
            self.rounds.epoch_ended(result, alerts);
            if self.requests.answer_waiting(result, self.daemon.epochs(), alerts) {
                self.wake_next(Wake::CheckWanted);
            }
        }
        let news = ended.is_some() || self.daemon.role() != role;
        let (roster, client) = (&self.peers.roster, self.clients.first());
        self.page.show(&self.daemon, roster, news, client, self.clock.now());
        let mut over = false;
        for effect in effects {
            over |= self.carry_out(effect);
        }
        drop((election, epoch));
        over
    }

    fn carry_out(&mut self, effect: Effect) -> bool {
        match effect {
            Effect::OpenEpoch(plan) => {
                if self.plans.try_send(plan).is_err() {
                    tracing::error!("cannot start a poll because the previous one is still running");
                }
            }
            Effect::Save(state) => {
                if self.writer.as_ref().is_some_and(|writer| !writer.save(*state)) {
                    self.wake_next(Wake::Saved(Err("the previous write has not finished".to_owned())));
                }
            }
            Effect::SendLatestToPeers(message) => self.peers.say(*message),
            Effect::SendToPeers(messages) => {
                if !self.peers.tell(messages) {
                    self.wake_next(Wake::SentToPeers(false));
                }
            }
            Effect::SubscribeToAllPeers(all) => self.peers.receive_all(all),
            Effect::Deliver(order) => {
                let failed = self.publisher.order(order);
                self.pending_inputs.extend(failed.map(Wake::Delivery));
            }
            Effect::Ask(follow_up) => self.follow_ups.ask(follow_up),
            Effect::RefreshAssets(refresh) => self.inventory.refresh(*refresh),
            Effect::CheckHealth(round) => self.inventory.check_health(round),
            Effect::ServeInventories(inventories) => self.inventory.serve(inventories),
            Effect::SaveAuxState(aux_state, content) => {
                self.pending_inputs.extend(self.aux_state_files.save(aux_state, content))
            }
            Effect::Announce(event) => announce(&event),
            Effect::Log(line) => log(&line),
            Effect::Stop => return true,
        }
        false
    }

    fn wake_next(&mut self, wake: Wake) {
        self.pending_inputs.push_back(wake);
    }

    fn handle_epoch_report(&mut self, report: EpochReport) {
        match report {
            EpochReport::Urgent => self.wake_next(Wake::Urgent),
            EpochReport::Connected(news) => {
                let news = self.handle_connection_events(&news);
                self.wake_next(Wake::Connected(news));
            }
            EpochReport::Ended { mut end, news, lost } => {
                end.news = self.handle_connection_events(&news);
                self.wake_next(Wake::Lost(self.lost(lost)));
                self.wake_next(Wake::MalformedRequests(self.requests.malformed()));
                self.wake_next(Wake::EpochEnded(end));
            }
        }
    }

    /// Handles the polling connection's events, and returns the subset that must be passed on to the daemon.
    fn handle_connection_events(&mut self, news: &[LinkEvent]) -> Vec<LinkNews> {
        let prefix = &self.daemon.pipeline().settings().prefix;
        for news in news {
            self.requests.receive_link_news(news, "the polling connection", prefix);
        }
        news.iter().filter_map(to_daemon_event).collect()
    }

    /// Totals every task's counts of dropped messages and failed operations, by kind. `in_epochs` holds the
    /// counts of the polling task.
    fn lost(&self, in_epochs: Vec<(LossKind, u64)>) -> Vec<(LossKind, u64)> {
        let unsynced = self.writer.as_ref().map_or(0, StateWriter::unsynced);
        let own = [
            (LossKind::PeerMessages, self.peers.refused()),
            (LossKind::Requests, self.requests.failed()),
            (LossKind::Unsynced, unsynced),
            (LossKind::LogLines, super::log_queue::dropped_lines()),
        ];
        let parts = own.into_iter().chain(self.publisher.lost()).chain(in_epochs);
        let mut totals = BTreeMap::<LossKind, u64>::new();
        for (kind, total) in parts {
            let sum = totals.entry(kind).or_default();
            *sum = sum.saturating_add(total);
        }
        totals.into_iter().collect()
    }

    fn handle_publisher_report(&mut self, report: PublisherReport) -> Option<Wake> {
        match report {
            PublisherReport::Delivery(report) => return Some(Wake::Delivery(report)),
            PublisherReport::Client(client) => {
                self.peers.receive_heartbeats(client.clone());
                self.services.clear();
                self.clients.push(client);
            }
            PublisherReport::News(news) => {
                let prefix = &self.daemon.pipeline().settings().prefix;
                self.requests.receive_link_news(&news, "the alert connection", prefix);
                let refused = to_daemon_event(&news);
                if let Some(LinkNews::Refused { subject, publish: false }) = refused
                    && subject == format!("{prefix}.heartbeat")
                {
                    return Some(Wake::HeartbeatsRefused);
                }
            }
        }
        None
    }

    /// Starts the micro service while this watcher polls the servers, and stops it otherwise.
    fn update_service(&mut self) {
        let answers = self.daemon.answers_requests(self.clock.now());
        self.requests.stand_by(!answers);
        if !answers {
            self.services.clear();
            return;
        }
        for client in self.clients.iter().skip(self.services.len()).cloned() {
            self.services.push(self.requests.serve(client, self.daemon.pipeline().settings(), &self.rounds));
        }
    }
}

/// Returns the error for an essential task that ended early. Monitoring can't continue without the task, so
/// the process exits and can be restarted.
fn task_failure(part: &str) -> Failure {
    let message = format!("the task that {part} has stopped unexpectedly");
    let hint = "restart metawatch. This is a bug, so please report it with the log lines above";
    Failure::new(FailureKind::Io, message, hint)
}

fn to_daemon_event(event: &LinkEvent) -> Option<LinkNews> {
    match event {
        LinkEvent::Connected => Some(LinkNews::Connected),
        LinkEvent::PermissionDenied { operation, subject } => {
            let publish = *operation == Operation::Publish;
            Some(LinkNews::Refused { subject: subject.clone(), publish })
        }
        LinkEvent::Disconnected
        | LinkEvent::SlowConsumer
        | LinkEvent::AuthorizationViolation
        | LinkEvent::LameDuck
        | LinkEvent::Closed
        | LinkEvent::Error(_) => None,
    }
}

pub(super) fn log(line: &Line) {
    let Line { level, text, hint } = line;
    let hint = (!hint.is_empty()).then_some(hint.as_str());
    match level {
        Level::Debug => tracing::debug!(hint, "{text}"),
        Level::Info => tracing::info!(hint, "{text}"),
        Level::Warn => tracing::warn!(hint, "{text}"),
        Level::Error => tracing::error!(hint, "{text}"),
    }
}

/// Logs an alert event. An event that only adds a diagnosis is logged at debug level, because its incident
/// has already been logged.
fn announce(event: &Event) {
    let Event { summary, check, incident, seq, .. } = event;
    match (event.state, event.severity) {
        _ if event.reason == Reason::Diagnosed => tracing::debug!(check, incident, seq, "{summary}"),
        (State::Resolved, _) => tracing::info!(check, incident, seq, "{summary}"),
        (State::Firing, Severity::Critical) => tracing::error!(check, incident, seq, "{summary}"),
        (State::Suspected | State::Firing, _) => tracing::warn!(check, incident, seq, "{summary}"),
    }
}

//! A watcher's state machine: `Daemon::process` takes an input and returns what to do next. No other method
//! changes the daemon; the status, the metrics and the history are read from it. An *epoch* is one poll of
//! all servers, and the *lease* is the time for which this watcher may stay active without proof that it is
//! still connected.
//!
//! It is a pure function of its state, the input and the time, and never waits. The shell (`shell::daemon`)
//! carries out each output in a task of its own and reports the result with another input. So no disk,
//! connection or flood of messages can delay an epoch, the lease or the shutdown. **Invariants:** an epoch
//! that is due opens in the first call after its time. A new event is in the outbox before the call returns.
//! It is published only when the other watchers and the state file have it (or the network or the disk takes
//! longer than a second).

mod aux_state;
mod coordinator;
mod dispatch;
mod effect;
mod history;
mod inventory;
mod listing;
mod loss_counters;
mod persistence;
mod runs;
mod status;
mod supervision;

use std::cmp::min_by_key;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::log::Line;
use crate::base::name::Name;
use crate::base::rejection::Rejection;
use crate::base::stamp::Stamp;
use crate::decide::diagnosis::Replies;
use crate::decide::impact::InventoryOptions;
use crate::message::{Heartbeat, Monitor};
use crate::observe::epoch::{Ended, EpochData};
use crate::observe::gate_reports::LastGateReports;
use crate::observe::view::History;
use crate::observe::wire::AnnouncementKind;
use crate::pipeline::{FollowUp, Input, Options, Pipeline, Settings, Step};
use crate::publish::event::Outgoing;
use crate::publish::history::IncidentLog;
use crate::publish::outbox::Outbox;
use crate::publish::replicated_state::ReplicatedState;
use crate::publish::system::SystemId;
pub(crate) use crate::watcher::election::AuxState;
use crate::watcher::election::{Election, PeerMessage, Role, WatcherIdentity};
pub(crate) use aux_state::AuxStateContents;
use aux_state::{AuxDocuments, AuxStateWrites};
use coordinator::Coordinator;
pub(crate) use dispatch::{Mode, OutboxSender};
pub(crate) use effect::{AlertLink, DeliveryReport, EpochEnd, LinkNews, Order, Published, Stored};
pub(crate) use effect::{Effect, Wake};
use inventory::KeptInventory;
use listing::ListedSummaries;
use loss_counters::LossCounters;
pub(crate) use loss_counters::LossKind;
use persistence::Persistence;
use runs::KeptRuns;
use status::StatusHistory;
pub(crate) use supervision::{Progress, Supervision};

/// The minimum time between two polls, when a server's shutdown or leader announcement triggers an early
/// poll.
pub(crate) const EPOCHS_APART_MIN: Duration = Duration::from_millis(100);
/// Polls that clients trigger through the watcher's NATS service are at least this far apart, so that a flood
/// of service requests cannot flood the servers.
const CHECKS_APART_MIN: Duration = Duration::from_millis(250);
/// If an epoch overruns its timeout by this much, this process was suspended (the host slept, or the process
/// was stopped). Replies may have been lost, so a server's silence in that epoch proves nothing.
const SUSPENSION_MIN: Duration = Duration::from_secs(1);
/// An epoch that is still running this long after its timeout is considered stuck.
const STUCK_AFTER: Duration = Duration::from_secs(2);
/// The longest wait between a newly active watcher's first two polls, each of which produces a heartbeat. If
/// its poll interval is longer than its predecessor's, subscribers keep their old, shorter timeout until they
/// have received two heartbeats.
const SECOND_HEARTBEAT_WITHIN: Duration = Duration::from_secs(2);
/// The time limit for a shutdown, including publishing the last events and saving the state.
const SHUTDOWN_MAX: Duration = Duration::from_millis(1_500);
/// The part of `SHUTDOWN_MAX` that may be spent on publishing the last events.
const LAST_EVENTS_MAX: Duration = Duration::from_secs(1);

/// The settings of a daemon, fixed at its start.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// The checks, the alert rules, and the identity of this watcher.
    pub(crate) settings: Settings,
    /// The ID of the monitored system, if it was configured.
    pub(crate) system: Option<SystemId>,
    /// The delivery mode: core NATS or JetStream.
    pub(crate) mode: Mode,
    /// Whether alerts are published on the NATS connection that polls the servers, rather than on a separate
    /// one.
    pub(crate) shared: bool,
    /// How long an epoch may take.
    pub(crate) timeout: Duration,
    /// Whether there is a state file.
    pub(crate) persistent: bool,
    /// The polling connection's `max_payload`, in bytes, which limits messages to other watchers.
    pub(crate) peer_limit: usize,
    /// How long an announced server shutdown stays a warning before it becomes critical.
    pub(crate) planned_grace: Option<Duration>,
    pub(crate) inventory: InventoryOptions,
    /// The meta groups that are gone for good.
    pub(crate) retired: BTreeSet<Name>,
    /// Whether the watcher has none of the addresses with which it last ran.
    pub(crate) has_new_addresses: bool,
}

/// What the daemon is waiting for.
#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Collecting replies for the epoch with this start time and timeout.
    Gathering(Stamp, Duration),
    /// Waiting for the next epoch, which is due at this time.
    Idle(Stamp),
    /// Shutting down, with this deadline.
    ShuttingDown(Stamp),
}

/// The state machine of one watcher.
#[derive(Clone, Debug)]
pub(crate) struct Daemon {
    pipeline: Pipeline,
    coordinator: Coordinator,
    sender: OutboxSender,
    persistence: Persistence,
    aux_state_writes: AuxStateWrites,
    timeout: Duration,
    phase: Phase,
    started: Stamp,
    /// When the last epoch opened.
    opened: Stamp,
    number: u64,
    /// The result of the last epoch, needed to evaluate the responses to follow-up requests.
    last: Option<Box<Step>>,
    follow_up_pending: bool,
    /// Whether this watcher was active at the end of the last epoch.
    was_active: bool,
    loss_counters: LossCounters,
    /// Whether the alerts or the outbox may have changed since the replicated state was last updated.
    changed: bool,
    /// The polling connection's `max_payload`, in bytes, which limits messages to other watchers.
    peer_limit: usize,
    /// Whether this watcher subscribes to the subjects of all other watchers, or only to the broadcast
    /// subject and its own.
    subscribes_to_all: bool,
    /// Whether this watcher has announced its shutdown to the other watchers.
    farewell_sent: bool,
    status_history: StatusHistory,
    history: IncidentLog,
    inventory: KeptInventory,
    runs: KeptRuns,
    gate_reports: LastGateReports,
    summaries: ListedSummaries,
    /// Which servers reject the credentials of the polling connection. This is used only for reporting.
    pub(crate) rejection: Option<Rejection>,
    lines: Vec<Line>,
}

impl Daemon {
    /// Creates a daemon from its configuration and the contents of its state files.
    pub(crate) fn start(
        config: Config,
        restored: Option<ReplicatedState>,
        aux_states: AuxStateContents,
        now: Stamp,
    ) -> Self {
        let Config { settings, system, mode, shared, timeout, persistent, peer_limit, .. } = config;
        let Monitor { name, instance, .. } = settings.monitor.clone();
        let me = WatcherIdentity::new(instance, name, now.wall_ns());
        let known = restored.clone().unwrap_or_default();
        let mut election = Election::new(me, settings.rules.interval, known, now);
        let aux_state_writes = AuxStateWrites::restore(aux_states, election.aux_states());
        let mut history = History::default();
        history.retire(config.retired, now);
        if config.has_new_addresses {
            history.expect_replacement();
        }
        let Config { planned_grace, inventory, .. } = config;
        let options = Options { system, planned_grace, inventory, history, ..Options::default() };
        let mut daemon = Self {
            gate_reports: LastGateReports::default(),
            coordinator: Coordinator::new(election, &settings.prefix, now),
            sender: OutboxSender::new(mode, shared, &settings.prefix),
            pipeline: Pipeline::with_options(settings, options),
            persistence: Persistence::new(persistent),
            aux_state_writes,
            timeout,
            phase: Phase::Idle(now),
            started: now,
            opened: now,
            number: 0,
            last: None,
            follow_up_pending: false,
            was_active: false,
            loss_counters: LossCounters::default(),
            changed: false,
            peer_limit,
            subscribes_to_all: false,
            farewell_sent: false,
            status_history: StatusHistory::default(),
            history: IncidentLog::default(),
            inventory: KeptInventory::default(),
            runs: KeptRuns::default(),
            summaries: ListedSummaries::default(),
            rejection: None,
            lines: Vec::new(),
        };
        if let Some(state) = restored {
            daemon.restore(state, now);
        }
        daemon
    }

    /// Restores the alerts and undelivered events from the state file.
    fn restore(&mut self, state: ReplicatedState, now: Stamp) {
        let (waiting, _) = self.pipeline.adopt(state, now);
        let (open, events) = (self.pipeline.alert_table().active().count(), waiting.len());
        if open > 0 || events > 0 {
            let text = format!("restored incidents from the last run: {open} open, {events} events queued");
            self.lines.push(Line::info(text));
        }
        self.loss_counters.raise(LossKind::SavedEntries, self.pipeline.rejected_entries());
        if let Some(other) = self.pipeline.take_other_system() {
            let own = self.pipeline.system().unwrap_or("none");
            let text =
                format!("the state file belongs to system {other}, but --system is {own}. Using {own}");
            let hint = "if these are different systems, give each its own --state file";
            self.lines.push(Line::warn(text).hint(hint));
        }
        self.sender.outbox.replace(waiting);
        self.changed = true;
    }

    /// The pipeline, with the current alerts and the settings.
    pub(crate) fn pipeline(&self) -> &Pipeline {
        &self.pipeline
    }

    /// The events that wait for delivery.
    pub(crate) fn outbox(&self) -> &Outbox {
        &self.sender.outbox
    }

    /// The role of this watcher among the others.
    pub(crate) fn role(&self) -> Role {
        self.coordinator.role
    }

    /// Whether this watcher may publish: it is the active one and has not announced its shutdown.
    pub(crate) fn is_active(&self, now: Stamp) -> bool {
        self.coordinator.election.is_active(now) && !self.farewell_sent
    }

    /// Whether this watcher responds to NATS service requests. Only watchers that poll the servers do.
    pub(crate) fn answers_requests(&self, now: Stamp) -> bool {
        self.coordinator.election.collects(now)
    }

    /// This watcher's election, which holds its replicated state.
    #[cfg(test)]
    pub(crate) fn election(&self) -> &Election {
        &self.coordinator.election
    }

    /// The result of the last epoch.
    pub(crate) fn last(&self) -> Option<&Step> {
        self.last.as_deref()
    }

    /// The number of the last epoch.
    pub(crate) fn epochs(&self) -> u64 {
        self.number
    }

    /// Takes an input and returns the effects to carry out, in this order.
    pub(crate) fn process(&mut self, wake: Wake, now: Stamp) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.handle_wake(wake, now, &mut effects);
        self.advance(now, &mut effects);
        let mut all = self.advance_inventory(now);
        self.aux_state_writes.start(self.coordinator.election.aux_states(), self.phase, now, &mut all);
        all.extend(effects.into_iter().chain(self.lines.drain(..).map(Effect::Log)));
        all
    }

    /// When to call the daemon again if nothing else happens.
    pub(crate) fn next_wake(&self, now: Stamp) -> Stamp {
        let phase = match self.phase {
            Phase::Gathering(opened, reply_timeout) => opened.plus(reply_timeout).plus(STUCK_AFTER),
            Phase::Idle(due) => due,
            Phase::ShuttingDown(until) => until,
        };
        let tick = self.coordinator.next_tick(now);
        let times = [self.persistence.next_due(), self.sender.next_due(now)].into_iter().flatten();
        let times = times.chain([phase]).filter(|time| !now.has_reached(*time));
        let next = times.fold(tick, |one, other| min_by_key(one, other, |at| at.steady_ns()));
        // `next` ignores deadlines that have passed, because their work is either done or waiting for an
        // input. The exception is an overdue poll, which must start now.
        if self.is_due(now) { now } else { next }
    }

    fn handle_wake(&mut self, wake: Wake, now: Stamp, effects: &mut Vec<Effect>) {
        match wake {
            Wake::Time => {}
            Wake::EpochEnded(end) => self.process_epoch(*end, now, effects),
            Wake::Urgent => self.bring_forward(self.opened.plus(EPOCHS_APART_MIN), now),
            Wake::Connected(news) => {
                self.receive_link_news(&news, now);
                self.coordinator.election.reconnected(now);
                self.bring_forward(now, now);
            }
            Wake::Heartbeat(instance) => self.coordinator.election.receive_heartbeat(&instance, now),
            Wake::HeartbeatsRefused => self.coordinator.election.expect_no_heartbeats(),
            Wake::OtherVersion(name) => self.coordinator.receive_other_version(&name, &mut self.lines),
            Wake::CheckWanted => self.bring_forward(self.opened.plus(CHECKS_APART_MIN), now),
            Wake::Peers(messages) => self.receive(messages, now),
            Wake::Answered(answered) => self.handle_follow_up_replies(&answered.0, &answered.1, now, effects),
            Wake::Delivery(report) => {
                if let DeliveryReport::Link(link) = &report {
                    self.coordinator.set_alert_connection(link.up, now);
                }
                self.sender.receive(report, now, &mut self.lines);
            }
            Wake::Saved(saved) => self.persistence.saved(saved, &mut self.lines),
            Wake::SentToPeers(sent) => self.coordinator.messages_sent(sent, now),
            Wake::Lost(totals) => {
                totals.into_iter().for_each(|(kind, total)| self.loss_counters.raise(kind, total));
            }
            Wake::AssetsRefreshed(result) => {
                let has_news =
                    inventory::record_refresh(self.pipeline.keeper(), *result, &mut self.lines, now);
                if has_news && self.pipeline.alert_table().active().next().is_some() {
                    self.bring_forward(self.opened.plus(EPOCHS_APART_MIN), now);
                }
            }
            Wake::HealthChecked(answers) => {
                inventory::record_health_checks(self.pipeline.keeper(), answers, &mut self.lines, now)
            }
            Wake::GateReported(report) => self.gate_reports.record(report, now),
            Wake::CredentialsRejected(rejection) => self.rejection = rejection,
            Wake::MalformedRequests(total) => self.loss_counters.malformed_requests = total,
            Wake::AuxStateSaved(aux_state, result) => {
                let states = self.coordinator.election.aux_states();
                self.lines.extend(self.aux_state_writes.ended(states, aux_state, result, now));
            }
            Wake::Shutdown => {
                if !matches!(self.phase, Phase::ShuttingDown(_)) {
                    self.phase = Phase::ShuttingDown(now.plus(SHUTDOWN_MAX));
                    self.changed = true;
                }
            }
        }
    }

    /// Moves the next epoch to this time, unless it is due earlier.
    fn bring_forward(&mut self, at: Stamp, now: Stamp) {
        if let Phase::Idle(due) = &mut self.phase {
            let at = if now.has_reached(at) { now } else { at };
            if due.has_reached(at) {
                *due = at;
            }
        }
    }

    fn receive(&mut self, messages: Vec<PeerMessage>, now: Stamp) {
        for message in messages {
            let outbox = &mut self.sender.outbox;
            if self.coordinator.receive(message, &mut self.pipeline, outbox, now, &mut self.lines) {
                self.changed = true;
                self.persistence.change();
            }
        }
    }

    /// Runs an epoch through the pipeline and puts the resulting events into the outbox.
    fn process_epoch(&mut self, end: EpochEnd, now: Stamp, effects: &mut Vec<Effect>) {
        let EpochEnd { mut gathered, generation, max_payload, news } = end;
        let reply_timeout = match self.phase {
            Phase::Gathering(_, reply_timeout) => reply_timeout,
            Phase::Idle(_) | Phase::ShuttingDown(_) => self.timeout,
        };
        if gathered.closed.since(gathered.opened) > reply_timeout + SUSPENSION_MIN {
            gathered.counts.dropped += 1;
            self.lines.push(Line::warn(
                "this watcher was suspended for a while, so missing replies from that time are ignored",
            ));
        }
        self.opened = gathered.opened;
        if max_payload > 0 {
            self.peer_limit = max_payload;
        }
        self.receive_link_news(&news, now);
        let answered = gathered.heard > 0;
        self.sender.epoch_ended(answered, generation, gathered.opened);
        for (at, announcement) in &gathered.announcements {
            if announcement.kind == AnnouncementKind::Shutdown {
                self.sender.server_stopped(*at);
            }
        }
        self.coordinator.epoch_ended(answered);
        self.tick(now);
        // Free the previous poll's result before building the next, so that both aren't in memory at once.
        self.last = None;
        let (holds_recoveries, gate_reports) =
            (self.coordinator.election.is_behind(now), Some(&self.gate_reports));
        let mut step = self.pipeline.step(Input { holds_recoveries, gate_reports, ..Input::from(&gathered) });
        self.lines.extend(self.pipeline.retirement_log());
        self.status_history.log(&step, &mut self.lines);
        self.count_losses(&gathered);
        self.status_history.record(&step.view);
        let events = std::mem::take(&mut step.events);
        self.enqueue(events, now, effects);
        self.changed = true;
        self.persistence.epoch_ended();
        let (is_active, was_active) = (self.is_active(now), self.was_active);
        self.was_active = is_active;
        if is_active {
            effects.extend(self.heartbeat(&step, now));
        }
        if !self.follow_up_pending
            && let Some(follow_up) = self.pipeline.next_requests(&step)
        {
            self.follow_up_pending = true;
            effects.push(Effect::Ask(follow_up));
        }
        // Schedule the next poll relative to the start of this one. If that time has passed, poll now,
        // without making up for the missed polls.
        let longest = if is_active && !was_active { SECOND_HEARTBEAT_WITHIN } else { step.next_in };
        let due = self.opened.plus(step.next_in.min(longest));
        self.last = Some(Box::new(step));
        if matches!(self.phase, Phase::Gathering(..)) {
            self.phase = Phase::Idle(if now.has_reached(due) { now } else { due });
        }
    }

    fn heartbeat(&mut self, step: &Step, now: Stamp) -> Option<Effect> {
        let mut heartbeat = Heartbeat {
            watchers: self.coordinator.election.watchers(),
            refused: self.refused(),
            lost: self.loss_counters.totals(),
            unreplicated: self.coordinator.unreplicated,
            unsaved: self.persistence.failing,
            ..step.heartbeat.clone()
        };
        self.summaries.complete(&mut heartbeat.active, &self.pipeline, step);
        if let Some(rejection) = self.rejection {
            heartbeat.summary = rejection.headline("the watcher");
            heartbeat.credentials_rejected = Some(rejection);
        }
        self.sender.heartbeat(heartbeat, now)
    }

    /// Evaluates the responses to follow-up requests and puts the resulting events into the outbox.
    fn handle_follow_up_replies(
        &mut self,
        follow_up: &FollowUp,
        replies: &Replies,
        now: Stamp,
        effects: &mut Vec<Effect>,
    ) {
        self.follow_up_pending = false;
        let Some(last) = &self.last else { return };
        let events = self.pipeline.answer(follow_up, replies, last, now);
        self.loss_counters.add(LossKind::FollowUps, replies.rejected);
        self.changed |= !events.is_empty();
        self.enqueue(events, now, effects);
    }

    /// Passes the polling connection's events to the sender and the coordinator.
    fn receive_link_news(&mut self, news: &[LinkNews], now: Stamp) {
        for news in news {
            self.sender.receive_link_news(news, now, &mut self.lines);
            self.coordinator.receive_link_news(news, &mut self.lines);
        }
    }

    /// Counts an epoch's dropped and unreadable replies, and copies in the loss totals from other components.
    fn count_losses(&mut self, gathered: &EpochData) {
        let counts = gathered.counts;
        let full = u64::from(gathered.ended == Ended::Full);
        self.loss_counters.add(LossKind::Replies, counts.dropped + counts.announcements_dropped + full);
        self.loss_counters.add(LossKind::Unreadable, counts.rejected);
        self.loss_counters.raise(LossKind::Alerts, self.pipeline.alert_table().overflow());
        self.loss_counters.raise(LossKind::Shortened, self.sender.shortened);
        self.loss_counters.raise(LossKind::Disbelieved, self.coordinator.refused());
        self.loss_counters.raise(LossKind::SavedEntries, self.pipeline.rejected_entries());
    }

    /// The number of watcher messages and service requests that were invalid, were rejected or got no
    /// response.
    fn refused(&self) -> u64 {
        let outside =
            self.loss_counters.total(LossKind::PeerMessages) + self.loss_counters.total(LossKind::Requests);
        self.coordinator
            .refused()
            .saturating_add(outside)
            .saturating_add(self.loss_counters.malformed_requests)
    }

    /// Puts new events into the outbox.
    fn enqueue(&mut self, events: Vec<Outgoing>, now: Stamp, effects: &mut Vec<Effect>) {
        for outgoing in events {
            self.status_history.recent.take(&outgoing.event);
            effects.push(Effect::Announce(Box::new(outgoing.event.clone())));
            self.sender.enqueue(outgoing, now);
        }
    }

    /// Decides again whether this watcher is active. If it has just become active, it opens an epoch at once.
    fn tick(&mut self, now: Stamp) {
        self.coordinator.election.fit = !self.persistence.failing && !self.sender.is_refused(now);
        let outbox = &mut self.sender.outbox;
        if self.coordinator.tick(&mut self.pipeline, outbox, now, &mut self.lines) {
            self.changed = true;
            // Write the state file, because becoming active gives the replicated state a new version even if
            // its content is unchanged.
            self.persistence.begin();
            self.bring_forward(now, now);
        }
    }

    /// Whether to start a poll (epoch) now. A reserve watcher never polls.
    fn is_due(&self, now: Stamp) -> bool {
        matches!(self.phase, Phase::Idle(due) if now.has_reached(due))
            && self.coordinator.election.collects(now)
    }

    /// Whether the current epoch should have ended long ago.
    fn is_stuck(&self, now: Stamp) -> bool {
        matches!(self.phase, Phase::Gathering(opened, reply_timeout) if now.since(opened) > reply_timeout + STUCK_AFTER)
    }

    /// Does everything that is due now, whatever woke the daemon.
    fn advance(&mut self, now: Stamp, effects: &mut Vec<Effect>) {
        if self.is_stuck(now) {
            self.coordinator.stuck = true;
        }
        self.tick(now);
        if self.is_due(now) {
            self.number += 1;
            if let Some((history, at)) = self.coordinator.election.take_inherited(now) {
                self.pipeline.inherit(history, at);
            }
            let documents =
                &mut AuxDocuments { election: &mut self.coordinator.election, lines: &mut self.lines };
            self.runs.restore(&mut self.pipeline, documents, now);
            let plan = self.pipeline.plan(self.number, now, self.timeout);
            self.phase = Phase::Gathering(now, plan.patience);
            effects.push(Effect::OpenEpoch(plan));
        }
        self.keep(now, effects);
        if !self.farewell_sent {
            self.send_to_peers(now, effects);
        }
        if self.is_active(now) {
            // An event may be published once any version of the replicated state that contains it has been
            // saved and replicated. Don't wait for the latest state, because in a mass failure the state
            // changes faster than it can be written.
            let end = self.sender.outbox.next_place();
            let known = self.persistence.safe_until(end).min(self.coordinator.replicated_until(end, now));
            self.sender.outbox.release(known);
            self.sender.advance(now, effects);
        }
        self.sender.log_losses(&mut self.lines);
        self.loss_counters.log(now, &mut self.lines);
        if let Phase::ShuttingDown(until) = self.phase {
            self.advance_shutdown(until, now, effects);
        }
    }

    /// Updates the replicated state if anything has changed, and requests a write of the state file.
    fn keep(&mut self, now: Stamp, effects: &mut Vec<Effect>) {
        self.keep_aux_states(now);
        if std::mem::take(&mut self.changed) {
            let mut state = self.pipeline.replicated_state(self.sender.outbox.iter());
            let others = self.coordinator.election.watchers() > 1;
            state.history = (others && self.is_active(now)).then(|| self.pipeline.saved_history(now));
            if self.coordinator.election.keep(state, now) {
                self.persistence.change();
            }
        }
        if self.persistence.wants_to_save(self.sender.outbox.next_place()) {
            effects.push(Effect::Save(Box::new(self.coordinator.election.to_be_saved().clone())));
        }
        self.persistence.advance(now, &mut self.lines);
    }

    /// Updates the incident history and the restart records.
    fn keep_aux_states(&mut self, now: Stamp) {
        let (is_active, is_reserve) = (self.is_active(now), self.role() == Role::Reserve);
        let has_replies = self.current(now).is_some_and(|step| step.view.epoch.informative);
        let documents =
            &mut AuxDocuments { election: &mut self.coordinator.election, lines: &mut self.lines };
        let outbox = self.changed.then_some(&self.sender.outbox);
        let alerts = (self.changed && is_active).then_some(self.pipeline.alert_table());
        history::update(&mut self.history, outbox, alerts, documents, now);
        if is_reserve {
            self.runs.confirm_shared(documents, now);
        }
        if self.changed {
            let is_stopped = matches!(self.phase, Phase::ShuttingDown(_));
            self.runs.keep(self.pipeline.history(), has_replies, is_stopped, documents, now);
        }
    }

    fn advance_inventory(&mut self, now: Stamp) -> Vec<Effect> {
        let (is_active, is_current) = (self.is_active(now), self.current(now).is_some());
        let view = self.last.as_ref().filter(|_| is_current).map(|step| &step.view);
        let documents =
            &mut AuxDocuments { election: &mut self.coordinator.election, lines: &mut self.lines };
        self.inventory.advance(self.pipeline.keeper(), view, is_active, documents, now)
    }

    fn send_to_peers(&mut self, now: Stamp, effects: &mut Vec<Effect>) {
        let subscribes_to_all = self.coordinator.election.subscribes_to_all();
        if std::mem::replace(&mut self.subscribes_to_all, subscribes_to_all) != subscribes_to_all {
            effects.push(Effect::SubscribeToAllPeers(subscribes_to_all));
        }
        let end = self.sender.outbox.next_place();
        if let Some(messages) = self.coordinator.state_messages(now, self.peer_limit, end, &mut self.lines) {
            effects.push(Effect::SendToPeers(messages));
        }
        if let Some(message) = self.coordinator.election.due_message(now) {
            effects.push(Effect::SendLatestToPeers(Box::new(message)));
        }
    }

    /// Stops once the last events are published, the files are saved and the other watchers are notified, or
    /// at the deadline.
    fn advance_shutdown(&mut self, until: Stamp, now: Stamp, effects: &mut Vec<Effect>) {
        let late = now.plus(SHUTDOWN_MAX.saturating_sub(LAST_EVENTS_MAX)).has_reached(until);
        let settled = self.sender.is_settled() && !self.sender.outbox.has_held();
        if !self.farewell_sent && (settled || late || !self.is_active(now)) {
            self.farewell_sent = true;
            self.changed = true;
            self.keep(now, effects);
            effects.push(Effect::SendToPeers(vec![self.coordinator.farewell(now)]));
            return;
        }
        let saved = self.persistence.failing
            || (self.persistence.is_safe()
                && self.aux_state_writes.are_done(self.coordinator.election.aux_states(), self.phase, now));
        let done = self.farewell_sent && self.coordinator.is_idle() && saved;
        if done || now.has_reached(until) {
            let waiting = self.sender.outbox.waiting();
            if waiting > 0 {
                self.lines
                    .push(Line::warn(format!("alert events that may not have been delivered: {waiting}")));
            }
            effects.push(Effect::Stop);
        }
    }
}

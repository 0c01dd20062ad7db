//! Turns the replies of one poll (an *epoch* in the code) into the events to publish.
//!
//! Start reading at `Pipeline::step`, which calls each stage in order. It does no I/O, and takes the
//! time from its input. A *step* is the result of one epoch. A *follow-up* is a batch of `HEALTHZ` and
//! `RAFTZ` requests that is sent between polls.

mod follow_up;
mod input;
mod replication;
mod step;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::code;
use crate::base::log::Line;
use crate::base::name::Name;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::alert::{
    Alert, AlertRules, AlertTable, EpochCoverage, Identity, SavedAlert, SubjectInfo, Transition,
};
use crate::decide::cadence::Cadence;
use crate::decide::check::source::Source;
use crate::decide::check::{self, Finding, Verdict};
use crate::decide::diagnosis::{self, Replies};
use crate::decide::health_requests::HealthRequests;
use crate::decide::impact::{AssetReports, InventoryKeeper, PublishedImpacts, replicas_of};
use crate::decide::leader_views;
use crate::decide::lost_data::warn_of_orphans;
use crate::decide::open_alert::OpenAlert;
use crate::decide::watcher_alerts::{WatcherExplanations, add_missing_peers};
use crate::message::{Heartbeat, Monitor, Reason, State};
use crate::observe::epoch::{EpochData, Plan};
use crate::observe::view::{self, AlertedGroup, ClusterView, History, HistoryTimes, SavedHistory, SavedRuns};
use crate::publish::event::{self, EventContext, Outgoing};
use crate::publish::system::KnownSystem;
pub(crate) use follow_up::FollowUp;
use follow_up::FollowUps;
pub use input::Input;
pub(crate) use input::Options;
pub use step::Step;

/// The fixed settings of a pipeline.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The thresholds of the checks.
    pub rules: Rules,
    /// When alerts resolve, reopen and repeat.
    pub life: AlertRules,
    /// Identifies this watcher in events and heartbeats.
    pub monitor: Monitor,
    /// The prefix of all subjects.
    pub prefix: String,
}

/// Turns polls into alert events, and holds the server history and the alerts between polls.
#[derive(Clone, Debug)]
pub struct Pipeline {
    settings: Settings,
    history: History,
    alert_table: AlertTable,
    /// The alerts of checks that only a later version knows. They are kept unchanged, to be passed on to
    /// other watchers.
    unknown_alerts: Vec<SavedAlert>,
    system: KnownSystem,
    cadence: Cadence,
    keeper: InventoryKeeper,
    source: Source,
    /// For how long an announced stop is only a warning.
    planned_grace: Option<Duration>,
    impact_updates: PublishedImpacts,
    /// Whether the last `HEALTHZ` or `RAFTZ` responses contained evidence that may change the next poll's
    /// findings.
    learned: bool,
    /// Whether another watcher is active. A standby tracks the servers but doesn't change any alert.
    standby: bool,
    /// Whether this watcher has become active since the last poll.
    has_taken_over: bool,
    rejected_entries: u64,
    follow_ups: FollowUps,
}

impl Pipeline {
    /// Processes one poll. Every stage uses the end of the poll as the current time.
    pub fn step<'a>(&mut self, input: impl Into<Input<'a>>) -> Step {
        let input = input.into();
        let mut view = self.merge_replies(input.poll);
        let (mut findings, explanations) = self.judge(&view, &input);
        self.keeper.follow(&view, &findings, &self.alert_table);
        let transitions =
            if self.standby { Vec::new() } else { self.update_alerts(&view, &findings, &input) };
        let events = self.events(&view, &findings, &transitions, view.epoch.closed);
        let mut heartbeat = self.heartbeat(&view, &findings);
        let rules = &self.settings.rules;
        let next_in =
            self.cadence.next_in(&view, &findings, &self.alert_table, rules.interval, view.epoch.closed);
        self.complete_for_reports(&mut view, &mut findings, &mut heartbeat);
        Step {
            view,
            findings,
            checks: check::chosen(rules),
            events,
            heartbeat,
            next_in,
            assets: self.assets().clone(),
            explanations,
            system_name: self.system.name().map(str::to_owned),
            planned_grace: self.planned_grace,
            keeps_inventory: self.keeper.options.every.is_some(),
        }
    }

    /// Merges the replies into a view, and reconciles the server history with the alerts and the inventory.
    fn merge_replies(&mut self, poll: &EpochData) -> ClusterView {
        if std::mem::take(&mut self.has_taken_over) {
            // A standby forgets a removed peer without resolving its alert, so track such peers again.
            self.history.remember(alerted_groups(self.alert_table.active()), poll.closed);
        }
        let view = view::merge(poll, &mut self.history, &self.settings.rules);
        self.keeper.forget(self.history.newly_replaced());
        self.alert_table.mark_replaced(self.history.newly_replaced());
        for key in view.groups.iter().filter(|_| !self.standby).map(|group| &group.key) {
            if let Some(loss) = self.keeper.take_total_loss(key) {
                self.history.stores.add_hidden_loss(key, loss.restart_ns, loss.stored, poll.closed);
            }
            let is_open = |it: &Alert| it.identity.check == code::META_105 && it.identity.group == *key;
            if self.keeper.take_deleted_all(key) && !self.alert_table.active().any(is_open) {
                self.history.stores.excuse_empty_stores(key);
            }
        }
        view
    }

    /// Runs the checks on every group, and applies the grace period to planned stops. A command then adopts the
    /// causes that a running watcher has found.
    fn judge(&self, view: &ClusterView, input: &Input<'_>) -> (Vec<Finding>, WatcherExplanations) {
        let mut findings = Vec::new();
        self.with_context(view, Some(input), |context| {
            for group in &view.groups {
                let mut found = context.judge(group);
                if let Some(grace) = self.planned_grace {
                    self.alert_table.grant_grace(grace, group, &self.history, context.now, &mut found);
                }
                for finding in found.iter_mut().filter(|finding| context.concerns_alert(finding)) {
                    finding.problem.is_flapping = self.alert_table.is_flapping(finding, group, &self.history);
                    finding.problem.lacks_quorum = group.quorum_gone();
                }
                findings.append(&mut found);
            }
        });
        let (rules, gives_grace) = (&self.settings.rules, self.planned_grace.is_some());
        let explanations =
            WatcherExplanations::adopt(input.watcher_alerts, view, rules, gives_grace, &mut findings);
        (findings, explanations)
    }

    /// Calls `work` with the context for the checks, which includes the open alerts and their published
    /// causes.
    fn with_context(
        &self,
        view: &ClusterView,
        input: Option<&Input<'_>>,
        work: impl FnOnce(&check::Context<'_>),
    ) {
        let alerts = &self.alert_table;
        let announced = |finding: &Finding| alerts.announced_cause(&Identity::of(finding));
        let open = |finding: &Finding| alerts.get(&Identity::of(finding)).is_some_and(Alert::is_open);
        let (rules, inventories) = (&self.settings.rules, self.keeper.inventories());
        let mut context = check::Context::new(view, rules, &announced, &open, &self.history, inventories);
        context.source = &self.source;
        context.names_assets = self.keeper.options.names;
        context.confirmed_inventories = input.and_then(|it| it.confirmed_inventories);
        context.gate_reports = input.and_then(|it| it.gate_reports);
        context.task_health = self.keeper.task_health();
        work(&context);
    }

    /// Applies the findings to the alerts, and returns what has changed.
    fn update_alerts(
        &mut self,
        view: &ClusterView,
        findings: &[Finding],
        input: &Input<'_>,
    ) -> Vec<Transition> {
        self.system.see(view);
        let whole = view.epoch.informative && input.poll.proves_absence();
        let shown = EpochCoverage { whole, superseded: &view.superseded };
        let (now, life) = (view.epoch.closed, &self.settings.life);
        let resolve_after = if input.holds_recoveries { u32::MAX } else { life.resolve_after };
        let life = AlertRules { resolve_after, ..*life };
        let (alerts, assets) = (&mut self.alert_table, self.keeper.reports());
        let replicas = |identity: &Identity| replicas_of(assets, identity);
        let caught_up = alerts.caught_up(view, findings, replicas);
        let mut transitions = alerts.resolve_replaced(now);
        transitions.extend(alerts.apply(findings, now, &life, shown, |identity| about(view, identity)));
        alerts.await_replicas(&transitions, replicas);
        transitions.extend(caught_up);
        for alert in alerts.active().filter(|alert| alert.identity.check == code::META_108) {
            self.history.total_outages.mark_reported(&alert.identity.group);
        }
        self.impact_updates.add(assets, findings, alerts, &mut transitions, now);
        if let Some(grace) = self.planned_grace {
            transitions.extend(alerts.end_grace(grace, findings, now));
        }
        alerts.fold_into_lost_quorum(findings, &mut transitions, now);
        transitions
    }

    /// Returns the events to publish for these alert changes.
    fn events(
        &self,
        view: &ClusterView,
        findings: &[Finding],
        transitions: &[Transition],
        now: Stamp,
    ) -> Vec<Outgoing> {
        let Settings { monitor, prefix, .. } = &self.settings;
        let keys: BTreeSet<&Name> = transitions.iter().map(|it| &it.alert.identity.group).collect();
        let groups = keys.into_iter().filter_map(|key| view.group(key));
        let impacts =
            groups.map(|group| (group.key.clone(), self.alert_table.impact(group, findings))).collect();
        let (history, assets, system, system_name) =
            (&self.history, self.assets(), self.system.id(), self.system.name());
        let context = EventContext {
            history,
            view,
            findings,
            impacts,
            system,
            system_name,
            assets,
            monitor,
            prefix,
            now,
        };
        transitions.iter().filter_map(|transition| event::build(transition, &context)).collect()
    }

    fn heartbeat(&self, view: &ClusterView, findings: &[Finding]) -> Heartbeat {
        let Settings { rules, monitor, .. } = &self.settings;
        Heartbeat {
            system: self.system.id().map(str::to_owned),
            system_aliases: self.system.aliases(view),
            ..Heartbeat::new(view, findings, &self.alert_table, rules.interval, monitor)
        }
    }

    /// Adds the conclusions that only reports show. No alert depends on them, because the alerts are already updated.
    fn complete_for_reports(
        &self,
        view: &mut ClusterView,
        findings: &mut Vec<Finding>,
        heartbeat: &mut Heartbeat,
    ) {
        warn_of_orphans(view, self.keeper.inventories());
        // When a leader without a quorum steps down, META_006 has no verdict until an election could have ended, so
        // keep explaining its open alert.
        let is_firing = |it: &&Alert| it.identity.check == code::META_006 && it.state == State::Firing;
        let groups =
            self.alert_table.active().filter(is_firing).filter_map(|it| view.group(&it.identity.group));
        let lost = groups.filter(|group| check::is_quorum_still_lost(group, findings));
        let lost: BTreeSet<&Name> = lost.map(|group| &group.key).collect();
        self.conclude(view, findings.iter_mut().filter(|it| lost.contains(&it.group)), Duration::ZERO);
        if self.source.has_only_leaders() {
            leader_views::conclude(view, findings);
            heartbeat.epoch = event::event_epoch(&view.epoch, &self.settings.monitor);
        }
    }

    /// Reports a lost quorum without waiting for an election. See [`check::conclude_early`].
    pub(crate) fn conclude<'a>(
        &self,
        view: &ClusterView,
        findings: impl Iterator<Item = &'a mut Finding>,
        least: Duration,
    ) {
        self.with_context(view, None, |context| {
            for finding in findings.filter(|it| it.verdict == Verdict::Unknown) {
                let group = view.group(&finding.group);
                if let Some(early) = group.and_then(|it| check::conclude_early(finding, it, least, context)) {
                    *finding = early;
                }
            }
        });
    }

    /// Creates a pipeline with no history and no alerts.
    pub fn new(settings: Settings) -> Self {
        Self::with_options(settings, Options::default())
    }

    pub(crate) fn with_options(settings: Settings, options: Options) -> Self {
        let Options { system, source, planned_grace, inventory, history } = options;
        let mut keeper = InventoryKeeper::default();
        keeper.options = inventory;
        Self {
            settings,
            history,
            alert_table: AlertTable::default(),
            unknown_alerts: Vec::new(),
            system: system.map(KnownSystem::given).unwrap_or_default(),
            cadence: Cadence::default(),
            keeper,
            source,
            planned_grace,
            impact_updates: PublishedImpacts::default(),
            learned: false,
            standby: false,
            has_taken_over: false,
            rejected_entries: 0,
            follow_ups: FollowUps::default(),
        }
    }

    /// Returns the ID of the system, once it is known.
    pub(crate) fn system(&self) -> Option<&str> {
        self.system.id()
    }

    /// Returns another watcher's system ID if it conflicts with the ID that this watcher was configured with.
    /// Each conflicting ID is returned only once.
    pub(crate) fn take_other_system(&mut self) -> Option<String> {
        self.system.take_other()
    }

    /// Sets whether this watcher is the active one. If it is not, it still tracks the servers, but its alerts
    /// stay as they are in the replicated state of the active watcher.
    pub(crate) fn set_active(&mut self, active: bool) {
        if active && self.standby {
            // Reset the backoff of health requests, because the previous active watcher may know of a write
            // error that occurred after our last health request.
            self.follow_ups.health_requests = HealthRequests::default();
            self.has_taken_over = true;
        }
        self.standby = !active;
    }

    /// Returns the tracked server history, to send to the other watchers.
    pub(crate) fn saved_history(&self, now: Stamp) -> SavedHistory {
        self.history.save(now)
    }

    /// Restores the server history that another watcher saved.
    pub(crate) fn inherit(&mut self, history: SavedHistory, at: HistoryTimes) {
        self.history.restore(history, at);
    }

    pub(crate) fn interval(&self) -> Duration {
        self.settings.rules.interval
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    #[cfg(test)]
    pub(crate) fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    /// Merges in the server IDs and restarts that this watcher saved before a restart, or that another one sent.
    pub(crate) fn restore_runs(&mut self, saved: SavedRuns, now: Stamp) {
        self.history.restore_runs(saved, now);
    }

    /// Returns what to log about retired and replaced groups. Call it once after each poll.
    pub(crate) fn retirement_log(&mut self) -> Vec<Line> {
        self.history.retirement_log()
    }

    /// Makes the next polls expect replies from the peers that a running watcher's alerts name.
    pub(crate) fn expect_peers_of(&mut self, alerts: &[OpenAlert]) {
        add_missing_peers(alerts, &mut self.history);
    }

    /// Adopts a running watcher's system name and its grace period for planned stops.
    pub(crate) fn follow_watcher(&mut self, system: Option<&str>, grace: Option<Duration>, now: Stamp) {
        self.planned_grace = grace;
        if let Some(id) = system {
            self.system.learn(id, now).ok();
        }
    }

    /// Returns what to request in the next epoch, and which servers to wait for.
    pub fn plan(&self, number: u64, now: Stamp, timeout: Duration) -> Plan {
        // Only route data can resolve a META_104 alert, so request it while one is open, even if another
        // watcher opened it.
        let open =
            self.alert_table.active().filter(|alert| alert.identity.check == check::ROUTE_MISSING.code);
        self.history.plan_with_routes(number, now, timeout, open.map(|alert| &alert.domain).collect())
    }

    /// Makes the next epoch request the routes of all servers, if possible. Returns whether it will.
    pub(crate) fn check_routes_next(&mut self) -> bool {
        check::ROUTE_MISSING.is_chosen(&self.settings.rules) && self.history.check_routes_next()
    }

    /// Whether the last `HEALTHZ` or `RAFTZ` responses contained evidence that may change the next poll's
    /// findings.
    pub(crate) fn has_learned(&self) -> bool {
        self.learned
    }

    /// Returns the current alerts.
    pub(crate) fn alert_table(&self) -> &AlertTable {
        &self.alert_table
    }

    /// Returns the impact on streams and consumers as of the last epoch.
    pub(crate) fn assets(&self) -> &AssetReports {
        self.keeper.reports()
    }

    pub(crate) fn keeper(&mut self) -> &mut InventoryKeeper {
        &mut self.keeper
    }

    /// Returns the settings of this pipeline.
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the current summary of an open alert, as an event would show it after `step`.
    pub(crate) fn summary_of(&self, alert: &Alert, step: &Step) -> Option<String> {
        let Step { view, findings, .. } = step;
        let finding =
            check::position(findings, &alert.identity.group, |it| Identity::of(it) == alert.identity);
        let transition = Transition { alert: alert.clone(), reason: Reason::Updated, finding };
        let event = self.events(view, findings, &[transition], view.epoch.closed).pop()?;
        Some(event.event.summary)
    }

    /// Returns the `HEALTHZ` and `RAFTZ` requests that may explain the open alerts; `None` if there are none.
    /// Each request is sent once, and requests over the limit are returned after the next step.
    pub(crate) fn follow_ups(&mut self, step: &Step) -> Option<FollowUp> {
        if self.standby { None } else { self.follow_ups.for_alerts(step, &mut self.alert_table) }
    }

    /// Returns the health requests that are due. A standby sends them too, so that it already knows of a
    /// write error when it takes over.
    pub(crate) fn health_requests(&mut self, step: &Step) -> Option<FollowUp> {
        self.follow_ups.for_health(step)
    }

    /// Returns the `HEALTHZ` and `RAFTZ` requests to send after a poll. Requests that diagnose an alert take
    /// priority over periodic health requests.
    pub(crate) fn next_requests(&mut self, step: &Step) -> Option<FollowUp> {
        self.follow_ups(step).or_else(|| self.health_requests(step))
    }

    /// Records what the servers report about their own health. Returns whether that may change the next
    /// poll's findings.
    pub(crate) fn record_meta_health(&mut self, replies: &Replies) -> bool {
        let mut has_changed = false;
        for (server, report) in replies.meta_health() {
            has_changed |= self.history.apply_health_report(server, report);
        }
        has_changed
    }

    /// Handles the replies to follow-up `HEALTHZ` and `RAFTZ` requests, and returns the resulting events.
    /// `step` is the latest step, which may be newer than the one that triggered the requests.
    pub(crate) fn answer(
        &mut self,
        follow_up: &FollowUp,
        replies: &Replies,
        step: &Step,
        now: Stamp,
    ) -> Vec<Outgoing> {
        self.learned = self.record_meta_health(replies);
        self.follow_ups.health_requests.handle_responses(&follow_up.questions, replies, self.learned);
        if self.standby {
            return Vec::new();
        }
        for key in &follow_up.groups {
            if let Some(group) = step.view.group(key)
                && let Some((expected, unseen)) = diagnosis::of_the_group(group, replies)
            {
                self.learned |= self.history.apply_raft_replies(key, &expected, unseen);
            }
        }
        let mut transitions = Vec::new();
        for (identity, since) in &follow_up.about {
            // An alert that is about to resolve needs no diagnosis, and a peer or group that has left the
            // view cannot have one.
            let of =
                |finding: &Finding| Identity::of(finding) == *identity && finding.verdict != Verdict::Clear;
            let Some(index) = check::position(&step.findings, &identity.group, of) else { continue };
            let Some(group) = step.view.group(&identity.group) else {
                continue;
            };
            let cause = step.findings[index].cause();
            let answers = diagnosis::conclude(identity.peer, cause, group, replies);
            transitions.extend(self.alert_table.diagnose(identity, *since, answers, index, now));
        }
        self.events(&step.view, &step.findings, &transitions, now)
    }
}

/// Looks up the name, domain and group size for an alert in the view.
fn about(view: &ClusterView, identity: &Identity) -> SubjectInfo {
    let group = view.group(&identity.group);
    let name = match identity.peer {
        None => Name::new("_"),
        Some(id) => {
            let known = group.and_then(|group| group.peer(id)).and_then(|peer| peer.name.clone());
            known.unwrap_or_else(|| Name::new(id.as_str()))
        }
    };
    SubjectInfo {
        name,
        domain: group.map(|group| group.domain.clone()).unwrap_or_default(),
        size: group.and_then(|group| group.size.zip(group.quorum)),
    }
}

/// Returns the groups and peers that the open alerts refer to, so that a watcher that inherits the alerts
/// tracks them even if they never respond.
fn alerted_groups<'a>(alerts: impl IntoIterator<Item = &'a Alert>) -> Vec<AlertedGroup> {
    let open = alerts.into_iter().filter(|alert| alert.is_open());
    let reported = open.map(|alert| AlertedGroup {
        group: alert.identity.group.clone(),
        domain: alert.domain.clone(),
        peer: alert.identity.peer.map(|id| (id, alert.subject_name.clone())),
        size: alert.size,
        suspected_since: (alert.identity.check == code::META_001 && !alert.fired).then_some(alert.since),
    });
    reported.collect()
}

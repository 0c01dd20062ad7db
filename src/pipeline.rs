//! Turns the replies of one poll (an *epoch* in the code) into the events to publish.
//!
//! Start reading at `Pipeline::step`, which calls each stage in order. It does no I/O, and takes the
//! time from its input. A *step* is the result of one epoch. A *follow-up* is a batch of `HEALTHZ` and
//! `RAFTZ` requests that is sent between polls.

mod follow_up;
mod step;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::code;
use crate::base::code::META_105;
use crate::base::name::Name;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::alert::{
    Alert, AlertRules, AlertTable, EpochCoverage, Identity, SavedAlert, SubjectInfo, Transition,
};
use crate::decide::cadence::Cadence;
use crate::decide::check::{self, Finding, Verdict};
use crate::decide::diagnosis::{self, Replies};
use crate::decide::health_requests::HealthRequests;
use crate::decide::impact::{AssetReports, InventoryKeeper, PublishedImpacts, replicas_of};
use crate::decide::leader_views;
use crate::decide::open_alert::OpenAlert;
use crate::decide::watcher_alerts::WatcherExplanations;
use crate::message::{Heartbeat, Monitor, Reason, State};
use crate::observe::epoch::{EpochData, Plan};
use crate::observe::gate_reports::LastGateReports;
use crate::observe::inventory::Inventories;
use crate::observe::view::{self, AlertedGroup, ClusterView, History, HistoryTimes, SavedHistory};
use crate::publish::event::{self, EventContext, Outgoing};
use crate::publish::replicated_state::{ReplicatedState, Restored};
use crate::publish::system::{KnownSystem, SystemId};
pub(crate) use follow_up::FollowUp;
use follow_up::FollowUps;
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
    /// Where the replies come from.
    pub(crate) source: check::source::Source,
    /// For how long an announced stop is only a warning.
    pub(crate) planned_grace: Option<Duration>,
    pub(crate) gate_reports: LastGateReports,
    /// For CLI commands: the alerts of a running watcher. Their causes replace those that the command's next
    /// poll infers.
    pub(crate) watcher_alerts: Vec<OpenAlert>,
    /// The inventories of streams that `view --watch` last collected. That command collects its own instead
    /// of using `keeper`.
    pub(crate) confirmed_inventories: Option<Inventories>,
    impact_updates: PublishedImpacts,
    /// Whether the last `HEALTHZ` or `RAFTZ` responses contained evidence that may change the next poll's
    /// findings.
    learned: bool,
    /// Whether another watcher is active. A standby tracks the servers but doesn't change any alert.
    standby: bool,
    /// Whether this watcher has become active since the last poll.
    has_taken_over: bool,
    /// Whether resolutions are held back, because another watcher may already have published them.
    pub(crate) holds_recoveries: bool,
    rejected_entries: u64,
    follow_ups: FollowUps,
}

impl Pipeline {
    /// Processes one poll: merges the replies into a view, evaluates the checks, updates the alerts, and
    /// builds the events and the heartbeat. Every stage uses the end of the poll as the current time.
    pub fn step(&mut self, gathered: &EpochData) -> Step {
        let Settings { rules, .. } = &self.settings;
        let now = gathered.closed;
        if std::mem::take(&mut self.has_taken_over) {
            // A standby forgets a removed peer without resolving its alert, so track such peers again.
            self.history.remember(alerted_groups(self.alert_table.active()), now);
        }
        let view = view::merge(gathered, &mut self.history, rules);
        self.keeper.forget(self.history.newly_replaced());
        self.alert_table.mark_replaced(self.history.newly_replaced());
        for group in view.groups.iter().filter(|_| !self.standby) {
            if let Some(loss) = self.keeper.take_total_loss(&group.key) {
                self.history.stores.add_hidden_loss(&group.key, loss.restart_ns, loss.stored, now);
            }
            let is_open = self
                .alert_table
                .active()
                .any(|it| it.identity.check == META_105 && it.identity.group == group.key);
            if self.keeper.take_deleted_all(&group.key) && !is_open {
                self.history.stores.excuse_empty_stores(&group.key);
            }
        }
        let mut findings = self.judge(&view);
        let explanations = WatcherExplanations::adopt(
            &self.watcher_alerts,
            &view,
            rules,
            self.planned_grace.is_some(),
            &mut findings,
        );
        self.keeper.follow(&view, &findings, &self.alert_table);
        let mut transitions = self.update_alerts(&view, &findings, gathered.proves_absence());
        if let Some(grace) = self.planned_grace.filter(|_| !self.standby) {
            transitions.extend(self.alert_table.end_grace(grace, &findings, now));
        }
        if !self.standby {
            self.alert_table.fold_into_lost_quorum(&findings, &mut transitions, now);
        }
        let events = self.events(&view, &findings, &transitions, now);
        let heartbeat = self.heartbeat(&view, &findings);
        let Settings { rules, .. } = &self.settings;
        let next_in = self.cadence.next_in(&view, &findings, &self.alert_table, rules.interval, now);
        let checks = check::chosen(rules);
        let mut step = Step {
            view,
            findings,
            checks,
            events,
            heartbeat,
            next_in,
            assets: self.assets().clone(),
            explanations,
            system_name: self.system.name().map(str::to_owned),
            planned_grace: self.planned_grace,
            keeps_inventory: self.keeper.options.every.is_some(),
        };
        step.warn_of_orphans(self.keeper.inventories());
        self.explain_open_quorum_alerts(&mut step);
        if self.source.has_only_leaders() {
            leader_views::conclude(&mut step.view, &mut step.findings);
            step.heartbeat.epoch = event::event_epoch(&step.view.epoch, &self.settings.monitor);
        }
        step
    }

    /// When a leader without a quorum steps down, META_006 has no verdict until an election could have ended, so
    /// this keeps explaining its open alert. The alerts are already updated, and only reports are affected.
    fn explain_open_quorum_alerts(&self, step: &mut Step) {
        let firing = self
            .alert_table
            .active()
            .filter(|it| it.identity.check == code::META_006 && it.state == State::Firing);
        let groups = firing.filter_map(|alert| step.view.group(&alert.identity.group));
        let lost = groups.filter(|group| check::is_quorum_still_lost(group, &step.findings));
        let lost: BTreeSet<Name> = lost.map(|group| group.key.clone()).collect();
        self.conclude_if(step, Duration::ZERO, |finding| lost.contains(&finding.group));
    }

    /// Creates a pipeline with no history and no alerts.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            history: History::default(),
            alert_table: AlertTable::default(),
            unknown_alerts: Vec::new(),
            system: KnownSystem::default(),
            cadence: Cadence::default(),
            keeper: InventoryKeeper::default(),
            source: check::source::Source::Polls,
            planned_grace: None,
            gate_reports: LastGateReports::default(),
            watcher_alerts: Vec::new(),
            confirmed_inventories: None,
            impact_updates: PublishedImpacts::default(),
            learned: false,
            standby: false,
            has_taken_over: false,
            holds_recoveries: false,
            rejected_entries: 0,
            follow_ups: FollowUps::default(),
        }
    }

    /// Sets the configured name of the monitored system, which takes precedence over any ID that other
    /// watchers use.
    #[must_use]
    pub(crate) fn of_system(self, name: SystemId) -> Self {
        Self { system: KnownSystem::given(name), ..self }
    }

    /// Returns the ID of the system, once it is known.
    pub(crate) fn system(&self) -> Option<&str> {
        self.system.id()
    }

    /// Returns another watcher's system ID if it conflicts with the ID that this watcher was configured with.
    /// Each conflicting ID is returned only once.
    pub(crate) fn take_other_system(&mut self) -> Option<SystemId> {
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

    /// Returns the current alerts and the undelivered events, for the state file and the other watchers.
    pub(crate) fn replicated_state<'a>(
        &self,
        waiting: impl DoubleEndedIterator<Item = &'a Outgoing>,
    ) -> ReplicatedState {
        let mut state = ReplicatedState::new(&self.alert_table, waiting, &self.settings.prefix);
        for alert in &mut state.alerts {
            alert.save_loss(&self.history.stores, self.keeper.inventories());
        }
        state.alerts.extend_from_slice(&self.unknown_alerts);
        ReplicatedState {
            system: self.system.id().map(str::to_owned),
            former_systems: self.system.former(),
            ..state
        }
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

    pub(crate) fn history(&mut self) -> &mut History {
        &mut self.history
    }

    /// Replaces the alerts with those from a state file or from the active watcher. Returns the undelivered
    /// events, and how many entries were rejected as invalid.
    pub(crate) fn adopt(&mut self, state: ReplicatedState, now: Stamp) -> (Vec<Outgoing>, usize) {
        let restored = self.restore(state, true, now);
        self.alert_table.replace(restored.alerts);
        self.history
            .forget_resolved_groups(&self.alert_table.active().map(|it| &it.identity.group).collect());
        (restored.waiting, restored.refused)
    }

    /// Takes everything from a replicated state except its alerts and undelivered events, which it returns.
    fn restore(&mut self, mut state: ReplicatedState, replaces_system: bool, now: Stamp) -> Restored {
        self.unknown_alerts = SavedAlert::take_unknown(&mut state.alerts, now);
        let invalid = self.learn_system(&state, replaces_system, now);
        for alert in &state.alerts {
            alert.restore_loss(&mut self.history.stores, now);
            let (group, losses) = alert.losses();
            self.keeper.inherit_losses(group, losses);
        }
        let mut restored = state.read(&self.settings.prefix, now);
        self.history.remember(alerted_groups(&restored.alerts), now);
        restored.alerts.iter().for_each(|alert| alert.restore_cluster(&mut self.history));
        restored.refused += invalid;
        self.rejected_entries = self.rejected_entries.saturating_add(restored.refused as u64);
        restored
    }

    /// Records the system IDs from a replicated state, and returns how many are invalid. If `replaces` is
    /// false, the state's ID is only recorded as a former ID of this system, and we keep our current ID.
    fn learn_system(&mut self, state: &ReplicatedState, replaces: bool, now: Stamp) -> usize {
        let system = &mut self.system;
        let former = state.former_systems.iter();
        let invalid =
            former.filter(|(id, until_ns)| system.learn_former(id, **until_ns, now).is_err()).count();
        let Some(id) = &state.system else { return invalid };
        let learned =
            if replaces { system.learn(id, now) } else { system.learn_former(id, now.wall_ns(), now) };
        invalid + usize::from(learned.is_err())
    }

    /// Merges the state of another watcher that was active at the same time because the two could not reach
    /// each other. Returns its undelivered events, and how many entries were rejected as invalid. If the two
    /// used different IDs for the system, this watcher keeps its own.
    ///
    /// Two kinds of events are left out, because subscribers already know of them: an event whose number this
    /// watcher has already used in the same incident, and an event of an incident that continues as part of
    /// another one.
    pub(crate) fn merge(&mut self, mut state: ReplicatedState, now: Stamp) -> (Vec<Outgoing>, usize) {
        state.alerts.append(&mut self.unknown_alerts);
        let mut restored = self.restore(state, self.system.id().is_none(), now);
        let reported = self.alert_table.sequences();
        self.alert_table.merge(restored.alerts);
        let part_of_others = self.alert_table.merged_incidents();
        restored.waiting.retain(|waiting| {
            let incident = waiting.event.incident.as_str();
            let is_new = reported.get(incident).is_none_or(|reported| *reported < waiting.event.seq);
            is_new && !part_of_others.contains(incident)
        });
        (restored.waiting, restored.refused)
    }

    /// Returns how many entries of saved and replicated states were rejected as invalid.
    pub(crate) fn rejected_entries(&self) -> u64 {
        self.rejected_entries
    }

    /// Records the alerts of a running watcher. Call it before [`Self::plan`], so that the next poll also
    /// expects replies from the peers that these alerts name.
    pub(crate) fn record_watcher_alerts(&mut self, alerts: Vec<OpenAlert>) {
        crate::decide::watcher_alerts::add_missing_peers(&alerts, &mut self.history);
        self.watcher_alerts = alerts;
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

    /// Reports a lost quorum without waiting for an election, for a `metawatch check` with a short deadline.
    /// See [`check::conclude_early`].
    pub(crate) fn conclude(&self, step: &mut Step, least: Duration) {
        self.conclude_if(step, least, |_| true);
    }

    fn conclude_if(&self, step: &mut Step, least: Duration, is_wanted: impl Fn(&Finding) -> bool) {
        let Step { view, findings, .. } = step;
        self.with_context(view, |context| {
            for finding in findings.iter_mut().filter(|it| it.verdict == Verdict::Unknown && is_wanted(it)) {
                let group = view.group(&finding.group);
                if let Some(early) =
                    group.and_then(|group| check::conclude_early(finding, group, least, context))
                {
                    *finding = early;
                }
            }
        });
    }

    /// Runs the checks on every group, and applies the grace period to planned stops.
    fn judge(&self, view: &ClusterView) -> Vec<Finding> {
        let mut findings = Vec::new();
        self.with_context(view, |context| {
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
        findings
    }

    /// Calls `work` with the context for the checks, which includes the open alerts and their published
    /// causes.
    fn with_context(&self, view: &ClusterView, work: impl FnOnce(&check::Context<'_>)) {
        let alerts = &self.alert_table;
        let announced = |finding: &Finding| alerts.announced_cause(&Identity::of(finding));
        let open = |finding: &Finding| alerts.get(&Identity::of(finding)).is_some_and(Alert::is_open);
        let (rules, inventories) = (&self.settings.rules, self.keeper.inventories());
        let mut context = check::Context::new(view, rules, &announced, &open, &self.history, inventories);
        context.source = &self.source;
        context.names_assets = self.keeper.options.names;
        context.confirmed_inventories = self.confirmed_inventories.as_ref();
        context.gate_reports = Some(&self.gate_reports);
        context.task_health = self.keeper.task_health();
        work(&context);
    }

    /// Applies the findings to the alerts and returns what has changed. A standby leaves its alerts as they
    /// are.
    fn update_alerts(
        &mut self,
        view: &ClusterView,
        findings: &[Finding],
        proves_absence: bool,
    ) -> Vec<Transition> {
        if self.standby {
            return Vec::new();
        }
        self.system.see(view);
        let whole = view.epoch.informative && proves_absence;
        let shown = EpochCoverage { whole, superseded: &view.superseded };
        let (now, life) = (view.epoch.closed, &self.settings.life);
        let held = AlertRules { resolve_after: u32::MAX, ..*life };
        let life = if self.holds_recoveries { &held } else { life };
        let replicas = |identity: &Identity| replicas_of(self.keeper.reports(), identity);
        let caught_up = self.alert_table.caught_up(view, findings, replicas);
        let mut transitions = self.alert_table.resolve_replaced(now);
        let about = |identity: &Identity| about(view, identity);
        transitions.extend(self.alert_table.apply(findings, now, life, shown, about));
        self.alert_table.await_replicas(&transitions, replicas);
        transitions.extend(caught_up);
        for alert in self.alert_table.active().filter(|alert| alert.identity.check == code::META_108) {
            self.history.total_outages.mark_reported(&alert.identity.group);
        }
        self.impact_updates.add(
            self.keeper.reports(),
            findings,
            &mut self.alert_table,
            &mut transitions,
            now,
        );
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
        let system = self.system.id();
        let keys: BTreeSet<&Name> = transitions.iter().map(|it| &it.alert.identity.group).collect();
        let groups = keys.into_iter().filter_map(|key| view.group(key));
        let impacts =
            groups.map(|group| (group.key.clone(), self.alert_table.impact(group, findings))).collect();
        let context =
            EventContext { history: &self.history, view, findings, impacts, system, monitor, prefix, now };
        let event = |transition: &Transition| {
            let finding = transition.finding.and_then(|at| findings.get(at));
            let (name, is_retired) =
                (self.system.name(), self.history.is_retired(&transition.alert.identity.group));
            event::build(transition, finding, self.assets(), name, is_retired, &context)
        };
        transitions.iter().filter_map(event).collect()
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

    fn heartbeat(&self, view: &ClusterView, findings: &[Finding]) -> Heartbeat {
        let Settings { rules, monitor, .. } = &self.settings;
        Heartbeat {
            system: self.system.id().map(str::to_owned),
            system_aliases: self.system.aliases(view),
            ..Heartbeat::new(view, findings, &self.alert_table, rules.interval, monitor)
        }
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
    });
    reported.collect()
}

//! What the shell reads from a daemon: its status, metrics, health and history. None of it changes the daemon.

use std::time::Duration;

use super::loss_counters::LossKind;
use super::{Daemon, Phase, Progress};
use crate::base::log::Line;
use crate::base::stamp::{Stamp, millis};
use crate::message::Status;
use crate::observe::view::ClusterView;
use crate::pipeline::Step;
use crate::present::assessment::{Assessment, reasons};
use crate::present::status::numbers::{LeaderChanges, Numbers, Seen};
use crate::present::status::vitals::Vitals;
use crate::present::status::{Limits, PublishingStatus, RecentEvents, StatusContext, SystemStatus, Totals};
use crate::publish::history::{HistoryQuery, HistoryReply, InvalidTime, Situation};
use crate::watcher::election::Role;

/// A poll result is shown as current for this long, or for four poll intervals if that is longer. Heartbeats
/// have the same timeout.
const FRESH: Duration = Duration::from_secs(10);
/// The hint to log if servers respond but none is in a meta group.
const NO_GROUP: &str = "metawatch monitors JetStream clusters, not standalone servers. Connect it to a \
    clustered server, or try `metawatch demo`. It keeps polling in case these servers join a cluster";

/// What is remembered for the status page and the metrics.
#[derive(Clone, Debug, Default)]
pub(super) struct StatusHistory {
    /// The most recent events.
    pub(super) recent: RecentEvents,
    /// The poll statistics, summed since this watcher started.
    totals: Totals,
    /// The total duration of all epochs.
    took: Duration,
    /// When the last complete epoch ended.
    complete: Option<Stamp>,
    leaders: LeaderChanges,
    /// The system's status when it was last logged.
    logged: Option<Status>,
}

impl StatusHistory {
    /// Logs the system's overall status if it has changed, unless alert events from the same poll already
    /// report the change.
    pub(super) fn log(&mut self, Step { view, heartbeat, events, .. }: &Step, lines: &mut Vec<Line>) {
        let (status, summary, reported) = (heartbeat.status, heartbeat.summary.as_str(), !events.is_empty());
        if view.epoch.is_complete() && view.groups.is_empty() && self.logged != Some(Status::Unknown) {
            self.logged = Some(Status::Unknown);
            lines.push(Line::warn(format!("nothing to watch: {}", reasons::no_group(view))).hint(NO_GROUP));
        }
        // Log an unknown status only at debug level, because the I/O layer, which owns the connection, logs
        // the reason.
        if status == Status::Unknown {
            lines.push(Line::debug(summary));
            return;
        }
        let line = match self.logged.replace(status) {
            _ if reported => Line::debug(summary),
            Some(before) if before == status => Line::debug(summary),
            _ if status == Status::Ok => Line::info(summary),
            _ => Line::warn(summary),
        };
        lines.push(line);
    }

    /// Adds the results of an epoch.
    pub(super) fn record(&mut self, view: &ClusterView) {
        self.totals.take(&view.epoch);
        self.took = self.took.saturating_add(view.epoch.closed.since(view.epoch.opened));
        if view.epoch.is_complete() {
            self.complete = Some(view.epoch.closed);
        }
        self.leaders.take(view);
    }
}

impl Daemon {
    /// Returns the status of the assessed system and of this watcher.
    pub(crate) fn status_of(&self, assessment: &Assessment<'_>, login: &str, limits: Limits) -> SystemStatus {
        let context = StatusContext {
            alerts: self.pipeline.alert_table(),
            recent: &self.status_history.recent,
            totals: &self.status_history.totals,
            monitor: &self.pipeline.settings().monitor,
            since: self.started,
            system: self.pipeline.system(),
            login,
            limits,
        };
        SystemStatus::of(assessment, Some(self.publishing()), &context)
    }

    /// Returns the result of the last epoch, unless that is outdated or this watcher has stopped polling.
    pub(crate) fn current(&self, now: Stamp) -> Option<&Step> {
        let limit = FRESH.max(self.pipeline.settings().rules.interval * 4);
        let last = self.last().filter(|last| now.since(last.view.epoch.closed) <= limit);
        last.filter(|_| self.coordinator.election.collects(now))
    }

    /// Returns the values for the metrics. `reconnects` is how often the polling connection was
    /// re-established.
    pub(crate) fn numbers(&self, reconnects: u64, now: Stamp) -> Numbers {
        let settings = self.pipeline.settings();
        let assessment = self.current(now).map(|step| Assessment::new(step, self.pipeline.alert_table()));
        Numbers {
            monitor: settings.monitor.clone(),
            since: self.started,
            system: self.pipeline.system().map(str::to_owned),
            interval: settings.rules.interval,
            totals: self.status_history.totals,
            epochs_took: self.status_history.took,
            complete: self.status_history.complete,
            reconnects,
            publishing: self.publishing(),
            losses: LossKind::ALL.map(|kind| (kind.as_str(), self.loss_counters.total(kind))).to_vec(),
            seen: assessment.map(|assessment| Seen::of(&assessment, &self.status_history.leaders)),
        }
    }

    /// Returns the data for the health endpoints and the service manager.
    pub(crate) fn vitals(&self, now: Stamp) -> Vitals {
        Vitals {
            interval: self.pipeline.settings().rules.interval,
            complete: self.status_history.complete.map(|at| now.since(at)),
            follows: matches!(self.role(), Role::Standby | Role::Reserve),
            stuck: self.is_stuck(now),
        }
    }

    /// Returns this watcher's readiness and status line, for the service manager.
    pub(crate) fn progress(&self, now: Stamp) -> Progress {
        let vitals = self.vitals(now);
        let role = self.role();
        let seen = self.last().map(|step| step.heartbeat.summary.as_str());
        let status = match (role, seen) {
            (Role::Reserve, _) => "in reserve: another watcher is active".to_owned(),
            (Role::Standby, Some(seen)) => format!("standby; {seen}"),
            (Role::Joining | Role::Candidate | Role::Active, Some(seen)) => seen.to_owned(),
            (Role::Standby | Role::Joining | Role::Candidate | Role::Active, None) => {
                "connected, waiting for the first poll".to_owned()
            }
        };
        Progress {
            ready: vitals.complete.is_some() || vitals.follows,
            works: !vitals.stuck,
            stopping: matches!(self.phase, Phase::ShuttingDown(_)),
            status,
        }
    }

    /// Returns the incidents that a query asks for, as many as fit into `limit` bytes of JSON.
    pub(crate) fn history(
        &self,
        query: &HistoryQuery,
        limit: usize,
        now: Stamp,
    ) -> Result<HistoryReply, InvalidTime> {
        let reply = self.history.reply_to(query, limit, self.pipeline.system(), now)?;
        let situations = query.situations.then(|| self.situations(now));
        Ok(HistoryReply { interval_ms: Some(millis(self.pipeline.interval())), situations, ..reply })
    }

    /// Returns what the plans of the open and recent incidents are made from.
    pub(crate) fn situations(&self, now: Stamp) -> Vec<Situation> {
        self.history.situations(self.current(now).map(|step| (&step.view, &step.assets)), now)
    }

    fn publishing(&self) -> PublishingStatus {
        let outbox = self.outbox();
        PublishingStatus {
            role: self.role().as_str(),
            watchers: self.coordinator.election.watchers(),
            prefix: self.pipeline.settings().prefix.clone(),
            connected: self.sender.connection.up,
            sent: outbox.delivered(),
            waiting: outbox.waiting() as u64,
            lost: outbox.dropped(),
            losses: self.loss_counters.totals(),
            unreplicated: self.coordinator.unreplicated,
            unsaved: self.persistence.failing,
        }
    }
}

impl Role {
    /// Returns the role's name in the status and the metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Standby => "standby",
            Self::Reserve => "reserve",
            Self::Candidate => "taking_over",
            Self::Active => "active",
        }
    }
}

//! Fires, updates and resolves `MetawatchQuiet`, the alert about missing heartbeats.
//!
//! If all servers or all watchers fail at once, nobody is left to publish an alert, so the forwarder has to
//! raise this one itself.

use std::time::Duration;

use super::held::LATE_WAIT;
use super::notification::{self, HeartbeatGap, Notification};
use super::silence_cause::{ConnectionStatus, SilenceCause};
use super::systems::{Blindness, Silence, SystemState};
use super::{Forward, RETRIGGER_INTERVAL};
use crate::base::log::Line;
use crate::base::name::printable;
use crate::base::rejection::Rejection;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::message::incidents::{Learned, Quiet};
use crate::message::{Heartbeat, State};

/// How long a new cause must last before the summary of an open `MetawatchQuiet` alert changes. After we
/// reconnect, the watchers may need this long to elect an active watcher, and shouldn't be reported as
/// missing meanwhile.
const REWORD_AFTER: Duration = Duration::from_secs(5);

impl Forward {
    /// Records the state of the connection on which alerts and heartbeats arrive.
    pub(crate) fn set_connection_status(&mut self, connection: ConnectionStatus, now: Stamp) {
        if std::mem::replace(&mut self.connection, connection) != connection {
            self.connection_changed_at = now;
        }
        self.allow_for_takeover();
    }

    /// Records that a heartbeat's system is being monitored, and resolves its `MetawatchQuiet` alert.
    pub(super) fn record_system_watched(
        &mut self,
        heartbeat: &Heartbeat,
        learned: &Learned,
        now: Stamp,
    ) -> Vec<Line> {
        self.watchers = heartbeat.watchers;
        self.allow_for_takeover();
        self.learn_name(heartbeat);
        let mut lines = Vec::new();
        // Look under the system's former IDs too, because a `MetawatchQuiet` alert from before our restart
        // may have been opened under one of them.
        let aliases = heartbeat.system_aliases.iter().cloned().map(Some);
        let ids = aliases.chain([heartbeat.system.clone(), None]);
        let mut back: Vec<_> = ids
            .filter(|id| self.systems.get(id).and_then(|it| it.silence).is_some_and(|it| it.is_restored))
            .collect();
        if learned.back {
            back.extend([heartbeat.system.clone(), learned.formerly.clone(), None]);
        }
        for system in back {
            if self.systems.get_mut(&system).and_then(|it| it.silence.take()).is_some() {
                lines.push(Line::warn("heartbeats have resumed"));
                let notification = Notification::of_heartbeats_resumed(self.heartbeat_gap(system, now), now);
                lines.extend(self.defer_resolution(notification, Some(State::Firing), now));
            }
        }
        let system = self.systems.entry(&heartbeat.system);
        (system.is_unmonitored, system.blindness) = (false, None);
        if system.last_heartbeat_ms.is_none() {
            system.first_heartbeat_at = Some(now);
        }
        let sent_ns = parse_wall_ns(&heartbeat.timestamp).unwrap_or(now.wall_ns());
        system.last_heartbeat_ms = Some(sent_ns / 1_000_000);
        lines.extend(self.forget_systems(&heartbeat.system, now));
        if learned.too_many {
            let text = "too many systems publish on these subjects, so some are ignored".to_owned();
            lines.push(Line::warn(text).hint("use --prefix to listen to fewer systems"));
        }
        if let Some(other_sender) = &learned.other_sender {
            lines.push(Line::warn(crate::present::report::lines::other_sender(other_sender)));
        }
        lines
    }

    pub(super) fn learn_name(&mut self, heartbeat: &Heartbeat) {
        let name = &mut self.systems.entry(&heartbeat.system).name;
        let is_first = name.is_none() && !heartbeat.groups.is_empty();
        // The system's display name can come from its cluster names. A group in which no peer responds lists
        // no clusters, so it must not overwrite a known name.
        if is_first || heartbeat.groups.iter().any(|group| !group.clusters.is_empty()) {
            *name = Some(notification::system_name(heartbeat));
        }
    }

    pub(super) fn heartbeat_gap(&self, system: Option<String>, now: Stamp) -> HeartbeatGap {
        let id = || printable(system.as_deref().unwrap_or_default()).into_owned();
        HeartbeatGap {
            name: self.systems.get(&system).and_then(|it| it.name.clone()).unwrap_or_else(id),
            after_ms: self
                .systems
                .get(&system)
                .and_then(|it| it.last_heartbeat_ms)
                .unwrap_or(now.wall_ns() / 1_000_000),
            system,
        }
    }

    /// Returns the time at which `MetawatchQuiet` fires unless a heartbeat arrives first.
    pub(super) fn quiet_at(&self) -> Option<Stamp> {
        let overdue = self.incidents.quiet_at().filter(|_| !self.deaf)?;
        Some(self.started.plus(overdue))
    }

    /// Extends the heartbeat timeout while another watcher may be taking over on our side of a partition.
    /// That watcher will report the lost quorum, so `MetawatchQuiet` would be a redundant and less useful
    /// page. With more than three watchers, our side may have only a reserve watcher, which needs longer to
    /// take over.
    fn allow_for_takeover(&mut self) {
        self.incidents.extra_wait = Duration::from_secs(match self.watchers {
            _ if self.connection != ConnectionStatus::Up => 0,
            0 | 1 => 0,
            2 | 3 => 5,
            4.. => 10,
        });
    }

    /// Returns the reason why a system sends no usable heartbeats, and the time at which that reason began to
    /// apply.
    fn silence_cause(&self, blindness: Option<Blindness>, now: Stamp) -> (SilenceCause, Stamp) {
        // A watcher whose credentials are rejected soon steps down and stops sending heartbeats, so keep
        // reporting the rejection as the cause.
        let holds = |it: &Blindness| it.cause.rejection().is_some() || !now.has_reached(it.until);
        match blindness.filter(|it| self.connection == ConnectionStatus::Up && holds(it)) {
            Some(blindness) => (blindness.cause, blindness.since.max(self.connection_changed_at)),
            None => (SilenceCause::NoHeartbeats(self.connection), self.connection_changed_at),
        }
    }

    /// When to update the summary of a system's `MetawatchQuiet` alert; `None` if its cause is unchanged.
    fn reword_at(&self, system: &SystemState, now: Stamp) -> Option<Stamp> {
        let (cause, since) = self.silence_cause(system.blindness, now);
        (cause != system.silence?.cause).then(|| since.plus(REWORD_AFTER).max(self.started.plus(LATE_WAIT)))
    }

    /// When a system's open `MetawatchQuiet` alert is next updated or re-triggered.
    pub(super) fn resend_at(&self, system: &SystemState, now: Stamp) -> Option<Stamp> {
        let again = system.silence?.posted_at.plus(RETRIGGER_INTERVAL);
        self.reword_at(system, now).into_iter().chain([again]).min_by_key(|at| at.steady_ns())
    }

    /// Notifies all receivers if the cause of an open `MetawatchQuiet` alert has changed, and re-triggers the
    /// alert at PagerDuty once a minute.
    fn resend_quiet_alerts(&mut self, now: Stamp) -> Vec<Line> {
        let is_due = |at: Option<Stamp>| at.is_some_and(|at| now.has_reached(at));
        let due = self.systems.list(|system| {
            let silence = system.silence.filter(|_| is_due(self.resend_at(system, now)))?;
            Some((
                silence,
                is_due(self.reword_at(system, now)).then(|| self.silence_cause(system.blindness, now).0),
            ))
        });
        let mut lines = Vec::new();
        for (id, (silence, new_cause)) in due {
            let cause = new_cause.unwrap_or(silence.cause);
            self.systems.entry(&id).silence = Some(Silence { cause, posted_at: now, ..silence });
            let notification =
                Notification::of_quiet(self.heartbeat_gap(id, now), cause, &self.host, silence.since, now)
                    .with_unique_id(now);
            if new_cause.is_some() {
                lines.extend(self.defer_resolution(notification, Some(State::Firing), now));
            } else {
                self.enqueue_at_pagers(&notification, now);
            }
        }
        lines
    }

    pub(super) fn report_missing_heartbeats(&mut self, now: Stamp) -> Vec<Line> {
        let mut lines = self.resend_quiet_alerts(now);
        if !self.quiet_at().is_some_and(|at| now.has_reached(at)) {
            return lines;
        }
        self.stop_repeating_resolutions();
        for Quiet { system, since, .. } in self.incidents.quiet(now.since(self.started)) {
            // Don't fire `MetawatchQuiet` again if it was restored from the state file, and no heartbeat has
            // arrived since the restart.
            if since.is_none() && self.systems.silences().any(|silence| silence.is_restored) {
                continue;
            }
            let last = since.map_or(self.started, |since| self.started.plus(since));
            let (cause, _) = self.silence_cause(self.systems.get(&system).and_then(|it| it.blindness), now);
            lines.push(if cause == SilenceCause::NoHeartbeats(ConnectionStatus::Up) {
                let text = crate::present::report::lines::quiet(
                    system.as_deref(),
                    since.map(|_| last),
                    now.since(last),
                );
                Line::error(text).hint(
                    "check that a watcher is running. Open alerts stay open until one is back or \
                     --keep expires",
                )
            } else {
                let usual = "check the servers, the network and the credentials with metawatch doctor, \
                             and look for stalled storage";
                Line::error(cause.headline(&self.host))
                    .hint(cause.rejection().map_or(usual, Rejection::advice))
            });
            self.systems.entry(&system).silence =
                Some(Silence { since: last, is_restored: false, cause, posted_at: now });
            lines.extend(self.defer_resolution(
                Notification::of_quiet(self.heartbeat_gap(system, now), cause, &self.host, last, now),
                None,
                now,
            ));
        }
        lines
    }
}

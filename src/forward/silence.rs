//! Fires, updates and resolves `MetawatchQuiet`, the alert about missing heartbeats.
//!
//! If all servers or all watchers fail at once, nobody is left to publish an alert, so the forwarder has to
//! raise this one itself.

use std::time::Duration;

use super::RETRIGGER_INTERVAL;
use super::held::LATE_WAIT;
use super::notification::Notification;
use super::silence_cause::{ConnectionStatus, SilenceCause};
use super::systems::Systems;
use super::systems::state::{Blindness, Silence, SystemState};
use crate::base::log::Line;
use crate::base::name::Name;
use crate::base::rejection::Rejection;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::message::incidents::{Incidents, Learned, Quiet};
use crate::message::{Heartbeat, LIST_MAX};
use crate::present::report::lines;

/// How long a new cause must last before the summary of an open `MetawatchQuiet` alert changes. After we
/// reconnect, the watchers may need this long to elect an active watcher, and shouldn't be reported as
/// missing meanwhile.
const REWORD_AFTER: Duration = Duration::from_secs(5);

/// Decides what `MetawatchQuiet` says and when it is sent. Its methods return the notifications to send.
#[derive(Clone, Debug, Default)]
pub(super) struct SilenceDetector {
    /// The name of the forwarder's host; empty if unknown.
    pub(super) host: String,
    connection: ConnectionStatus,
    connection_changed_at: Stamp,
    /// How many watchers the last heartbeat counted.
    watchers: u64,
}

impl SilenceDetector {
    pub(super) fn new(now: Stamp) -> Self {
        Self { connection_changed_at: now, ..Self::default() }
    }

    pub(super) fn set_connection(
        &mut self,
        connection: ConnectionStatus,
        incidents: &mut Incidents,
        now: Stamp,
    ) {
        if std::mem::replace(&mut self.connection, connection) != connection {
            self.connection_changed_at = now;
        }
        self.allow_for_takeover(incidents);
    }

    /// Records that a heartbeat's system is being monitored, and returns the resolutions of its
    /// `MetawatchQuiet` alerts.
    pub(super) fn record_system_watched(
        &mut self,
        heartbeat: &Heartbeat,
        learned: &Learned,
        systems: &mut Systems,
        now: Stamp,
    ) -> Vec<Notification> {
        self.watchers = heartbeat.watchers;
        self.allow_for_takeover(&mut systems.incidents);
        systems.learn_name(heartbeat);
        let mut resolutions = Vec::new();
        // Look under the system's former IDs too, because a `MetawatchQuiet` alert from before our restart
        // may have been opened under one of them.
        let aliases = heartbeat.system_aliases.iter().cloned().map(Some);
        let ids = aliases.chain([heartbeat.system.clone(), None]);
        let mut back: Vec<_> = ids
            .filter(|id| systems.get(id).and_then(|it| it.silence).is_some_and(|it| it.is_restored))
            .collect();
        if learned.back {
            back.extend([heartbeat.system.clone(), learned.formerly.clone(), None]);
        }
        for system in back {
            if systems.get_mut(&system).and_then(|it| it.silence.take()).is_some() {
                let gap = systems.heartbeat_gap(system, now);
                resolutions.push(Notification::of_heartbeats_resumed(gap, now).after_firing());
            }
        }
        let system = systems.entry(&heartbeat.system);
        (system.is_unmonitored, system.blindness) = (false, None);
        let removed = heartbeat.removed.iter().take(LIST_MAX);
        system.removed = removed.map(|name| Name::new(name).to_string()).collect();
        if system.last_heartbeat_ms.is_none() {
            system.first_heartbeat_at = Some(now);
        }
        let sent_ns = parse_wall_ns(&heartbeat.timestamp).unwrap_or(now.wall_ns());
        system.last_heartbeat_ms = Some(sent_ns / 1_000_000);
        resolutions
    }

    /// Extends the heartbeat timeout while another watcher may be taking over on our side of a partition.
    /// That watcher will report the lost quorum, so `MetawatchQuiet` would be a redundant and less useful
    /// page. With more than three watchers, our side may have only a reserve watcher, which needs longer to
    /// take over.
    fn allow_for_takeover(&self, incidents: &mut Incidents) {
        incidents.extra_wait = Duration::from_secs(match self.watchers {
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
    fn reword_at(&self, system: &SystemState, started: Stamp, now: Stamp) -> Option<Stamp> {
        let (cause, since) = self.silence_cause(system.blindness, now);
        (cause != system.silence?.cause).then(|| since.plus(REWORD_AFTER).max(started.plus(LATE_WAIT)))
    }

    /// When a system's open `MetawatchQuiet` alert is next updated or re-triggered.
    pub(super) fn resend_at(&self, system: &SystemState, started: Stamp, now: Stamp) -> Option<Stamp> {
        let again = system.silence?.posted_at.plus(RETRIGGER_INTERVAL);
        self.reword_at(system, started, now).into_iter().chain([again]).min_by_key(|at| at.steady_ns())
    }

    /// Returns the open `MetawatchQuiet` alerts that are due again. The flag is true if the cause has changed,
    /// which all receivers must learn. Otherwise, the alert is only re-triggered at PagerDuty.
    pub(super) fn resend(&self, systems: &mut Systems, now: Stamp) -> Vec<(Notification, bool)> {
        let is_due = |at: Option<Stamp>| at.is_some_and(|at| now.has_reached(at));
        let due = systems.list(|system| {
            let silence = system.silence.filter(|_| is_due(self.resend_at(system, systems.started, now)))?;
            let is_reworded = is_due(self.reword_at(system, systems.started, now));
            Some((silence, is_reworded.then(|| self.silence_cause(system.blindness, now).0)))
        });
        let mut alerts = Vec::new();
        for (id, (silence, new_cause)) in due {
            let cause = new_cause.unwrap_or(silence.cause);
            systems.entry(&id).silence = Some(Silence { cause, posted_at: now, ..silence });
            let notification =
                Notification::of_quiet(systems.heartbeat_gap(id, now), cause, &self.host, silence.since, now)
                    .with_unique_id(now);
            alerts.push((notification.after_firing(), new_cause.is_some()));
        }
        alerts
    }

    /// Opens `MetawatchQuiet` for the systems whose heartbeats are overdue. Returns each alert with its log line.
    pub(super) fn fire(&self, systems: &mut Systems, now: Stamp) -> Vec<(Notification, Line)> {
        let mut alerts = Vec::new();
        for Quiet { system, since, .. } in systems.incidents.quiet(systems.uptime(now)) {
            // Don't fire `MetawatchQuiet` again if it was restored from the state file, and no heartbeat has
            // arrived since the restart.
            if since.is_none() && systems.silences().any(|silence| silence.is_restored) {
                continue;
            }
            let last = since.map_or(systems.started, |since| systems.started.plus(since));
            let (cause, _) = self.silence_cause(systems.get(&system).and_then(|it| it.blindness), now);
            let line = if cause == SilenceCause::NoHeartbeats(ConnectionStatus::Up) {
                let text = lines::quiet(system.as_deref(), since.map(|_| last), now.since(last));
                Line::error(text).hint(
                    "check that a watcher is running. Open alerts stay open until one is back or \
                     --keep expires",
                )
            } else {
                let usual = "check the servers, the network and the credentials with metawatch doctor, \
                             and look for stalled storage";
                Line::error(cause.headline(&self.host))
                    .hint(cause.rejection().map_or(usual, Rejection::advice))
            };
            systems.entry(&system).silence =
                Some(Silence { since: last, is_restored: false, cause, posted_at: now });
            let gap = systems.heartbeat_gap(system, now);
            alerts.push((Notification::of_quiet(gap, cause, &self.host, last, now), line));
        }
        alerts
    }
}

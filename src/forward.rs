//! The core of the forwarder: decides which notifications to post to which receiver, and when.
//!
//! This is a pure state machine. `shell::forward` feeds it alert events and heartbeats, sends the HTTP
//! requests ("posts") that `poll_post` returns, and passes each response to `handle_response`. It tracks
//! which alerts are open and what each receiver has accepted, and posts the difference. Events update that
//! state immediately, and heartbeats correct it if an event was lost (`NotificationRouter::reconcile`).
//!
//! In this module, a *page* is a critical alert that wakes someone. An alert is *folded* if it is only a
//! symptom of a lost quorum, in which case it doesn't page by itself. The *quiet alert* is `MetawatchQuiet`,
//! which the forwarder raises when the heartbeats stop.
//!
//! A *resolution* is the notification that an alert is over. A message is *late* if it was delayed on its way
//! to us, for example by a stalled connection, and so may be outdated. A watcher is *blind* if it sends
//! heartbeats but sees no peer of any meta group.
//!
//! `Forward` handles the inputs and the timers. It consists of these parts:
//!
//! | type | what it holds |
//! |---|---|
//! | `Systems` | what the watchers have reported: the incidents, and each system's last heartbeat |
//! | `SilenceDetector` | what is needed to word and time the quiet alert |
//! | `HistoryCursor` | when to ask the watchers for missed events |
//! | `NotificationRouter` | the `HeldNotifications`, the `DeferredResolutions`, the open `Alerts` and each `Receiver` |
//!
//! An event becomes a `Notification`, which passes through these stages in order. A notification that is
//! derived from heartbeats starts at the second stage, and the quiet alert at the third. `NotificationRouter` connects
//! the second to the fifth.
//!
//! | stage | module | its job |
//! |---|---|---|
//! | `deduplicate` | this one | drops an event that was already received |
//! | `hold_if_late` | `held` | holds a late notification in case its resolution follows |
//! | `defer_resolution` | `resolutions` | keeps a page open until the pages that replace it are open |
//! | `fan_out` | `alerts` | updates the Alertmanager alerts, and offers it to the other receivers |
//! | `enqueue_if_wanted` | `receiver` | queues the notification if the receiver wants it (`audience`) |
//! | `poll_post` | `receiver` | picks the next post, skipping unconfirmed resolutions (`evidence`) |
//! | `handle_response` | `receiver` | records an accepted post, or schedules a retry |
//!
//! The forwarder makes three promises, in order of importance:
//!
//! 1. While an outage lasts, a page about it is open (`resolutions`, `evidence`).
//! 2. Every page is eventually resolved (`orphans`, `NotificationRouter::expire`).
//! 3. An outage pages only once (`held`, `audience`).
//!
//! Four rules let it recover from mistakes:
//!
//! - Open alerts are re-sent (`NotificationRouter::reconcile`, `silence`, `pacing`).
//! - Every wait has a limit, and affects only its own meta group (`resolutions`, `evidence`).
//! - A watcher that sees no servers counts as absent (`blind`).
//! - After a start, only faults that still exist page (`held`).
//!
//! If the forwarder cannot page at all, it stops pinging an external service, which then pages instead
//! (`ping`).
//!
//! **Invariants:** each receiver gets one post at a time, and a receiver that is down delays no other. An
//! event is retried until the receiver accepts it, a newer event of its incident replaces it, or it is
//! dropped, counted and logged. Every queue is bounded. Undelivered events and open alerts can be saved and
//! restored ([`SavedForward`]).

mod accepted;
pub(crate) mod alertmanager;
mod alerts;
mod audience;
mod blind;
mod delivery_log;
mod document;
mod held;
mod identity;
pub(crate) mod message;
mod missed_events;
mod notification;
mod orphans;
mod pacing;
pub(crate) mod ping;
mod receiver;
mod resolutions;
pub(crate) mod response;
mod router;
mod saved;
mod silence;
mod silence_cause;
mod systems;
pub(crate) mod template;
pub(crate) mod webhook;

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use crate::base::log::Line;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::base::text::printable;
use crate::message::incidents::{Learned, Missed, Novelty};
use crate::message::{Event, Heartbeat, State};
use crate::present::runbook::RunbookUrl;
use crate::publish::history::{HistoryQuery, HistoryReply, IncidentRecord};
pub(crate) use audience::ReceiverAudience;
use document::Document;
use held::{Arrival, LATE_WAIT};
use missed_events::HistoryCursor;
use notification::Notification;
pub(crate) use receiver::Receiver;
use receiver::ReceiverBacklog;
use response::HttpResponse;
use router::NotificationRouter;
pub(crate) use saved::SavedForward;
use silence::SilenceDetector;
pub(crate) use silence_cause::ConnectionStatus;
use systems::evidence::AlertSubject;
use systems::{SystemKey, Systems};

/// The largest number of open alerts that are tracked.
const ALERTS_MAX: usize = 1_000;
/// How often an open page is triggered again at PagerDuty. PagerDuty discards events during a maintenance
/// window, and another forwarder can resolve a page by mistake.
const RETRIGGER_INTERVAL: Duration = Duration::from_mins(1);

/// The kind of a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReceiverKind {
    /// The v2 API of an Alertmanager, which gets the states of alerts.
    Alertmanager,
    /// Any HTTP server that accepts JSON, which gets events.
    Webhook,
}

/// Settings that control which alerts are forwarded, and when they expire.
#[derive(Clone, Debug)]
pub(crate) struct ForwardRules {
    /// Whether to forward only firing alerts and their resolutions, omitting suspected alerts
    /// (`--only-firing`).
    pub(crate) only_firing: bool,
    /// How long alerts stay open after the heartbeats of their system have stopped (`--keep`).
    pub(crate) keep: Duration,
}

/// An HTTP POST request to send to a receiver.
#[derive(Clone, Debug, Default)]
pub(crate) struct Post {
    /// The index of the receiver.
    pub(crate) receiver: usize,
    /// The `Idempotency-Key`: the event's ID, which is the same for every retry. `None` for Alertmanager,
    /// where duplicates are harmless.
    pub(crate) key: Option<String>,
    /// The body as JSON, for Alertmanager or a plain webhook.
    pub(crate) body: Arc<str>,
    /// The document from which the other receivers' bodies are rendered; `None` for Alertmanager.
    pub(crate) document: Option<Document>,
    /// Where the link in a rendered body leads.
    pub(crate) runbook_url: Option<RunbookUrl>,
}

/// The forwarder's state machine, which tracks the open alerts and each receiver's backlog.
#[derive(Clone, Debug)]
pub(crate) struct Forward {
    /// Whether the subscription to heartbeats was denied. While this is set, missing heartbeats are not
    /// reported. Any heartbeat clears it.
    pub(crate) are_heartbeats_denied: bool,
    rules: ForwardRules,
    systems: Systems,
    silence: SilenceDetector,
    history_cursor: HistoryCursor,
    router: NotificationRouter,
    /// The time until which the pages from the state file are held; `None` afterwards.
    restored_until: Option<Stamp>,
}

impl Forward {
    pub(crate) fn new(receivers: Vec<Receiver>, rules: ForwardRules, now: Stamp) -> Self {
        Self {
            are_heartbeats_denied: false,
            systems: Systems::new(now),
            silence: SilenceDetector::new(now),
            history_cursor: HistoryCursor::default(),
            router: NotificationRouter {
                receivers,
                only_firing: rules.only_firing,
                ..NotificationRouter::default()
            },
            restored_until: None,
            rules,
        }
    }

    /// Sets the host name that appears in the alert when the forwarder cannot reach NATS.
    pub(crate) fn set_host(&mut self, host: &str) {
        self.silence.host = printable(host).into_owned();
    }

    /// Records the state of the connection on which alerts and heartbeats arrive.
    pub(crate) fn set_connection_status(&mut self, connection: ConnectionStatus, now: Stamp) {
        self.silence.set_connection(connection, &mut self.systems.incidents, now);
    }

    /// Continues from a saved state. Call this before anything else.
    pub(crate) fn restore(&mut self, saved: SavedForward, now: Stamp) -> Vec<Line> {
        self.restored_until = saved.held_until_ns.map(|wall_ns| Stamp::at_wall(wall_ns, now));
        saved.restore(&mut self.router, &mut self.systems, now)
    }

    /// Delays the pages that were restored from the state file, because they may have resolved while the
    /// forwarder was down. Call this after [`Self::restore`].
    pub(crate) fn hold_restored_pages(&mut self, now: Stamp) {
        let until = *self.restored_until.insert(held::restored_until(self.restored_until, now));
        self.router.revision += 1;
        self.router.alerts.hold(until);
        for receiver in &mut self.router.receivers {
            if let ReceiverBacklog::Events(queue) = &mut receiver.backlog {
                queue.delay_pages(until);
            }
        }
    }

    /// Returns the content for the state file: the open alerts, the undelivered events and what each webhook
    /// has accepted.
    pub(crate) fn save(&self) -> SavedForward {
        let NotificationRouter { held, deferred, .. } = &self.router;
        let held_until = held.next_release_at().into_iter().chain(self.restored_until).min();
        if held.next_release_at().is_none() && deferred.resolutions().next().is_none() {
            return SavedForward::of(&self.router, &self.systems, held_until);
        }
        // The state file has no place for held notifications and deferred resolutions, so save them as queued.
        // They still won't page at once, because all restored pages are delayed after a restart.
        let (mut router, mut systems) = (self.router.clone(), self.systems.clone());
        while let Some(until) = router.held.next_release_at() {
            router.release_overdue(&mut systems, until);
        }
        let deferred: Vec<_> =
            router.deferred.resolutions().map(|it| (it.incident.clone(), it.written_ns)).collect();
        for (incident, written_ns) in deferred {
            let written_at = Stamp::at_wall(written_ns, systems.started);
            router.send_deferred(&incident, &mut systems, written_at);
        }
        SavedForward::of(&router, &systems, held_until)
    }

    /// Handles a received alert event. `raw` is its original payload.
    pub(crate) fn handle_event(&mut self, event: &Event, raw: &str, now: Stamp) -> Vec<Line> {
        // If a peer recovers before its replicas have caught up, a second resolved event reports the catch-up.
        // Ignore that event if the incident is open: a watcher that is partitioned again may publish it while
        // the peer is offline for everyone else.
        let is_open =
            self.systems.incidents.state_of(&event.incident).is_some_and(|state| state != State::Resolved);
        if is_open && event.recovered_at.is_some() {
            return Vec::new();
        }
        self.deduplicate(event, raw, self.arrival_of(event, now), now);
        self.router.send_due_resolutions(None, &mut self.systems, now);
        take(&mut self.router.lines)
    }

    fn arrival_of(&self, event: &Event, now: Stamp) -> Arrival {
        let Event { system, monitor, timestamp, .. } = event;
        if self.systems.incidents.is_late(system, &monitor.instance, timestamp, self.systems.uptime(now)) {
            Arrival::Late
        } else if self.systems.incidents.missed_start_of(event) {
            Arrival::AfterGap
        } else {
            Arrival::InTime
        }
    }

    fn deduplicate(&mut self, event: &Event, raw: &str, arrival: Arrival, now: Stamp) {
        let before = match self.systems.incidents.event(event, self.systems.uptime(now)) {
            Novelty::News { before } => before,
            Novelty::Duplicate => return,
            Novelty::Invalid => {
                let text = format!("ignoring an event with invalid seq {}", event.seq);
                self.router.lines.push(Line::warn(text).hint("check who else publishes on these subjects"));
                return;
            }
        };
        let mut notification = Notification { before, ..Notification::of_event(event, raw, now) };
        if arrival != Arrival::InTime {
            notification.written_ns = parse_wall_ns(&event.timestamp).unwrap_or(i64::MIN);
        } else if event.state == State::Resolved {
            self.systems.record_resolution(&AlertSubject::of(&notification.identity), now);
        }
        self.router.hold_if_late(notification, arrival, &mut self.systems, now);
    }

    /// Queues a test alert for all receivers.
    pub(crate) fn test(&mut self, now: Stamp) -> Vec<Line> {
        self.router.fan_out(Notification::of_test(now), &mut self.systems, now);
        take(&mut self.router.lines)
    }

    /// Handles a received heartbeat.
    pub(crate) fn heartbeat(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Vec<Line> {
        self.are_heartbeats_denied = false;
        let saved = |it: &Systems| {
            let system = it.get(&heartbeat.system).map(|it| (it.had_meta_group(), it.removed.clone()));
            (it.incidents.expected(), system)
        };
        let before = saved(&self.systems);
        if blind::handle_if_blind(heartbeat, &mut self.systems, now) {
            // No second heartbeat confirms these, so hold them in case their events are on the way.
            let missed = self.systems.incidents.missed_in_blind(heartbeat, self.systems.uptime(now));
            self.route_missed(missed, heartbeat, Arrival::Late, now);
        } else {
            self.apply_heartbeat(heartbeat, now);
        }
        self.router.revision += u64::from(saved(&self.systems) != before);
        self.systems.forget_evidence(self.are_heartbeats_denied, self.rules.keep, now);
        take(&mut self.router.lines)
    }

    /// Updates the open alerts from a heartbeat. Heartbeats from a watcher that has lost sight of all peers
    /// go to `handle_if_blind` instead.
    fn apply_heartbeat(&mut self, heartbeat: &Heartbeat, now: Stamp) {
        let uptime = self.systems.uptime(now);
        let learned = self.systems.incidents.heartbeat(heartbeat, uptime);
        let mut answering = heartbeat.groups.iter().filter_map(|group| group.answering.zip(group.size));
        if answering.any(|(answering, size)| answering < size) {
            self.router.alerts.stop_repeating_resolutions(&mut self.router.receivers);
        }
        for listed in &heartbeat.active {
            self.router.alerts.set_system(&listed.incident, &heartbeat.system);
        }
        self.record_system_watched(heartbeat, &learned, now);
        // Resolutions wait for a fresh heartbeat from their system. If the system's ID has changed, none will
        // arrive under the old ID, so stop waiting for it.
        self.systems.forget_evidence(self.are_heartbeats_denied, self.rules.keep, now);
        self.route_missed(learned.missed, heartbeat, Arrival::AfterGap, now);
        let Heartbeat { system, monitor, timestamp, .. } = heartbeat;
        if !self.systems.incidents.is_late(system, &monitor.instance, timestamp, uptime) {
            let watched = self.systems.record_heartbeat(heartbeat, now);
            self.router.deferred.count_wait(heartbeat, watched, &self.systems, now);
            self.router.reconcile(heartbeat, &mut self.systems, now);
        }
    }

    /// Routes the changes that a heartbeat shows, and whose events never arrived.
    fn route_missed(&mut self, missed: Vec<Missed>, heartbeat: &Heartbeat, arrival: Arrival, now: Stamp) {
        for Missed { incident, before } in missed {
            let missed = Notification {
                before,
                has_gap: true,
                ..Notification::of_incident(&incident, heartbeat, now)
            };
            // The notification's ID is built from the incident's `seq`. Heartbeats can resolve and reopen an
            // incident without changing `seq`, so make the ID unique, or receivers may drop the post as a
            // duplicate.
            let may_be_known = before == Some(State::Resolved) || incident.state == State::Resolved;
            let missed = if may_be_known { missed.with_unique_id(now) } else { missed };
            self.router.hold_if_late(missed, arrival, &mut self.systems, now);
        }
    }

    /// Resolves `MetawatchQuiet` for a heartbeat's system, and for the systems that are gone.
    fn record_system_watched(&mut self, heartbeat: &Heartbeat, learned: &Learned, now: Stamp) {
        for resolution in self.silence.record_system_watched(heartbeat, learned, &mut self.systems, now) {
            self.router.lines.push(Line::warn("heartbeats have resumed"));
            self.router.defer_resolution(resolution.into(), &mut self.systems, now);
        }
        self.forget_systems(&heartbeat.system, now);
        if learned.too_many {
            let text = "too many systems publish on these subjects, so some are ignored".to_owned();
            self.router.lines.push(Line::warn(text).hint("use --prefix to listen to fewer systems"));
        }
        if let Some(other_sender) = &learned.other_sender {
            self.router.lines.push(Line::warn(crate::present::report::lines::other_sender(other_sender)));
        }
    }

    /// Resolves the alerts of systems that were renamed or removed. `live` has just sent a heartbeat.
    fn forget_systems(&mut self, live: &SystemKey, now: Stamp) {
        let gone = self.systems.gone(live, self.rules.keep, now);
        if gone.is_empty() {
            return;
        }
        self.expire_alerts(now);
        for (system, last) in gone {
            let state = self.systems.entry(&system);
            (state.silence, state.evidence) = (None, None);
            let resolution = Notification::of_gone(self.systems.heartbeat_gap(system, now), last, now);
            self.router.lines.push(Line::warn(resolution.summary()));
            self.router.fan_out(resolution.after_firing(), &mut self.systems, now);
        }
    }

    /// Whether to query the watchers' incident history for missed events now. Call this before passing the
    /// same heartbeat to [`Self::heartbeat`].
    pub(crate) fn is_behind(&mut self, heartbeat: &Heartbeat, now: Stamp) -> bool {
        self.history_cursor.is_behind(heartbeat, &self.systems, now)
    }

    /// Returns the history query to send.
    pub(crate) fn query(&mut self, now: Stamp) -> HistoryQuery {
        self.history_cursor.query(&self.systems, now)
    }

    /// Handles the reply to a history query. The first reply from a system sets the baseline: incidents that
    /// had already resolved by then aren't reported.
    pub(crate) fn catch_up(&mut self, reply: &HistoryReply, now: Stamp) -> Vec<Line> {
        let Some((since, is_first)) = self.history_cursor.advance(reply, &mut self.systems, now) else {
            return Vec::new();
        };
        self.router.revision += u64::from(is_first);
        for record in reply.incidents.iter().filter(|record| !record.end_unknown) {
            if record.lasted_until(since)
                || self.router.alerts.open_incidents().contains_key(&record.incident)
            {
                self.replay(record, now);
            } else if is_first {
                orphans::record_earlier_page(record, &mut self.systems, now);
            }
        }
        self.router.send_due_resolutions(None, &mut self.systems, now);
        take(&mut self.router.lines)
    }

    fn replay(&mut self, record: &IncidentRecord, now: Stamp) {
        for raw in record.events.values() {
            let event = serde_json::from_str::<Event>(raw.get()).ok();
            let Some(event) = event.filter(|event| !self.systems.incidents.is_past(event)) else { continue };
            // The history can contain an event that is so new that it hasn't been published yet, and that
            // shouldn't be held as late. We can recognize such an event only after receiving a heartbeat to
            // compare timestamps with.
            let is_new =
                self.systems.get(&event.system).is_some_and(|system| system.last_heartbeat_ms.is_some())
                    && self.systems.uptime(now) > LATE_WAIT
                    && self.arrival_of(&event, now) == Arrival::InTime;
            let arrival = match (record.is_open(), is_new) {
                (true, true) => Arrival::InTime,
                (true, false) => Arrival::AfterGap,
                (false, true)
                    if event.state == State::Resolved && !self.router.held.contains(&event.incident) =>
                {
                    Arrival::InTime
                }
                (false, _) => Arrival::AlreadyOver,
            };
            self.deduplicate(&event, raw.get(), arrival, now);
        }
    }

    /// Runs the timers that are due. The caller must first pass in all messages that have already arrived, or
    /// an unread heartbeat could be reported as missing.
    pub(crate) fn handle_timeout(&mut self, now: Stamp) -> Vec<Line> {
        let expected = self.systems.incidents.expected();
        self.report_missing_heartbeats(now);
        self.router.revision += u64::from(self.systems.incidents.expected() != expected);
        self.router.revision += u64::from(self.restored_until.take_if(|at| now.has_reached(*at)).is_some());
        self.router.release_overdue(&mut self.systems, now);
        self.expire_alerts(now);
        self.systems.forget_evidence(self.are_heartbeats_denied, self.rules.keep, now);
        self.router.send_unwatched_resolutions(&mut self.systems, now);
        self.router.alerts.forget_resolved(&mut self.router.receivers, now);
        take(&mut self.router.lines)
    }

    /// Returns the time at which `MetawatchQuiet` fires unless a heartbeat arrives first.
    fn quiet_at(&self) -> Option<Stamp> {
        let overdue = self.systems.incidents.quiet_at().filter(|_| !self.are_heartbeats_denied)?;
        Some(self.systems.started.plus(overdue))
    }

    fn report_missing_heartbeats(&mut self, now: Stamp) {
        for (alert, has_new_cause) in self.silence.resend(&mut self.systems, now) {
            if has_new_cause {
                self.router.defer_resolution(alert.into(), &mut self.systems, now);
            } else {
                self.router.enqueue_at_pagers(&alert, now);
            }
        }
        if self.quiet_at().is_some_and(|at| now.has_reached(at)) {
            self.router.alerts.stop_repeating_resolutions(&mut self.router.receivers);
            for (alert, line) in self.silence.fire(&mut self.systems, now) {
                self.router.lines.push(line);
                self.router.defer_resolution(alert.into(), &mut self.systems, now);
            }
        }
    }

    /// Resolves the alerts of the systems that have been unmonitored for `--keep`.
    fn expire_alerts(&mut self, now: Stamp) {
        for system in self.systems.take_expired(self.rules.keep, now) {
            self.router.expire(&system, &mut self.systems, now);
        }
    }

    /// Returns the next post for any receiver that is not busy, and marks it as in flight.
    pub(crate) fn poll_post(&mut self, now: Stamp) -> Option<Post> {
        let mut receivers = self.router.receivers.iter_mut().enumerate();
        receivers.find_map(|(receiver, it)| {
            it.poll_post(receiver, self.router.alerts.by_identity(), &self.systems, now)
        })
    }

    /// Whether a receiver's in-flight post is outdated, because its incident has since resolved or fired
    /// again. Such a post must neither open nor resolve a page.
    pub(crate) fn is_already_over(&self, receiver: usize) -> bool {
        self.router.receivers.get(receiver).is_some_and(|receiver| receiver.is_already_over)
    }

    /// Handles a receiver's response to its in-flight post.
    pub(crate) fn handle_response(
        &mut self,
        receiver: usize,
        answer: &HttpResponse,
        now: Stamp,
    ) -> Vec<Line> {
        let NotificationRouter { receivers, alerts, revision, .. } = &mut self.router;
        let Some(receiver) = receivers.get_mut(receiver).filter(|it| it.in_flight) else { return Vec::new() };
        *revision += 1;
        let lines = receiver.handle_response(answer, now);
        alerts.forget_resolved(receivers, now);
        lines
    }

    /// Records the time on an Alertmanager's clock, in nanoseconds since 1970, to correct for clock skew.
    pub(crate) fn set_clock(&mut self, receiver: usize, clock_ns: i64, now: Stamp) {
        if let Some(posted) = self.router.receivers.get_mut(receiver).and_then(|it| it.backlog.states_mut()) {
            posted.set_skew(clock_ns.saturating_sub(now.wall_ns()));
        }
    }

    /// Returns a counter that increases whenever the state file needs to be written again.
    pub(crate) fn revision(&self) -> u64 {
        self.router.revision
    }

    /// Returns the time at which the next timer expires or the next post is due.
    pub(crate) fn next_wake(&self, now: Stamp) -> Option<Stamp> {
        let (NotificationRouter { receivers, alerts, held, .. }, systems) = (&self.router, &self.systems);
        let resends = systems.iter().filter_map(|(_, it)| self.silence.resend_at(it, systems.started, now));
        let kept = systems.silences().map(|silence| silence.since.plus(self.rules.keep));
        let kept = kept.filter(|at| !now.has_reached(*at));
        let unmonitored = systems.has_unmonitored().then(|| systems.started.plus(self.rules.keep));
        let posts =
            receivers.iter().filter_map(|receiver| receiver.next_at(alerts.by_identity(), systems, now));
        let timers = self.quiet_at().into_iter().chain(resends).chain(kept).chain(unmonitored);
        timers
            .chain(held.next_release_at())
            .chain(self.restored_until)
            .chain(posts)
            .min_by_key(|at| at.steady_ns())
    }

    /// Whether all notifications that are due have been delivered.
    pub(crate) fn is_idle(&self, now: Stamp) -> bool {
        let NotificationRouter { receivers, alerts, .. } = &self.router;
        receivers.iter().all(|receiver| receiver.is_idle(alerts.by_identity(), &self.systems, now))
    }

    /// Returns the number of events that are queued for webhooks.
    pub(crate) fn waiting(&self) -> usize {
        let queues = self.router.receivers.iter().filter_map(|receiver| receiver.backlog.queue());
        queues.map(|queue| queue.len()).sum()
    }
}

#[cfg(test)]
mod tests;

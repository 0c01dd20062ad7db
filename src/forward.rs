//! The core of the forwarder: decides which notifications to post to which receiver, and when.
//!
//! This is a pure state machine. `shell::forward` feeds it alert events and heartbeats, sends the HTTP
//! requests ("posts") that `poll_post` returns, and passes each response to `handle_response`. It tracks
//! which alerts are open and what each receiver has accepted, and posts the difference. Events update that
//! state immediately, and heartbeats correct it if an event was lost (`reconcile`).
//!
//! In this module, a *page* is a critical alert that wakes someone. An alert is *folded* if it is only a
//! symptom of a lost quorum, in which case it doesn't page by itself. The *quiet alert* is `MetawatchQuiet`,
//! which the forwarder raises when the heartbeats stop.
//!
//! A *resolution* is the notification that an alert is over. A message is *late* if it was delayed on its way
//! to us, for example by a stalled connection, and so may be outdated. A watcher is *blind* if it sends
//! heartbeats but sees no peer of any meta group.
//!
//! An event becomes a `Notification`, which passes through these stages in order. A notification that is
//! derived from heartbeats starts at the second stage, and the quiet alert at the third.
//!
//! | stage | module | its job |
//! |---|---|---|
//! | `deduplicate` | this one | drops an event that was already received |
//! | `hold_if_late` | `held` | holds a late notification in case its resolution follows |
//! | `defer_resolution` | `resolutions` | keeps a page open until the pages that replace it are open |
//! | `fan_out` | this one | updates the Alertmanager alerts, and offers it to the other receivers |
//! | `enqueue_if_wanted` | `audience` | queues the notification if the receiver wants it |
//! | `poll_post` | `receiver` | picks the next post, skipping unconfirmed resolutions (`evidence`) |
//! | `handle_response` | `receiver` | records an accepted post, or schedules a retry |
//!
//! The forwarder makes three promises, in order of importance:
//!
//! 1. While an outage lasts, a page about it is open (`resolutions`, `evidence`).
//! 2. Every page is eventually resolved (`orphans`, `expiry`).
//! 3. An outage pages only once (`held`, `audience`).
//!
//! Four rules let it recover from mistakes:
//!
//! - Open alerts are re-sent (`reconcile`, `silence`, `pacing`).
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
pub mod alertmanager;
mod alerts;
pub mod answer;
mod audience;
mod blind;
mod chat;
mod delivery_log;
mod document;
mod expiry;
mod held;
mod identity;
pub(crate) mod message;
mod missed_events;
mod notification;
mod orphans;
mod pacing;
pub(crate) mod ping;
mod receiver;
mod reconcile;
mod resolutions;
mod saved;
mod silence;
mod silence_cause;
mod systems;
pub(crate) mod template;
pub mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::base::name::printable;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::message::incidents::{Incidents, Missed, Novelty};
use crate::message::{Event, Heartbeat, State};
use crate::watcher::daemon::Line;
use answer::Answer;
use audience::Relevance;
use document::Document;
use held::{Arrival, HeldNotifications};
use identity::AlertIdentity;
use missed_events::HistoryCursor;
use notification::{Annotations, Notification};
pub(crate) use receiver::ReceiverAudience;
use receiver::{Receiver, ReceiverBacklog};
use resolutions::DeferredResolution;
pub use saved::SavedForward;
pub(crate) use silence_cause::ConnectionStatus;
use systems::evidence::AlertSubject;
use systems::{SystemState, Systems};

/// The largest number of open alerts that are tracked.
const ALERTS_MAX: usize = 1_000;
/// How often an open page is triggered again at PagerDuty. PagerDuty discards events during a maintenance
/// window, and another forwarder can resolve a page by mistake.
const RETRIGGER_INTERVAL: Duration = Duration::from_secs(60);

/// The kind of a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiverKind {
    /// The v2 API of an Alertmanager, which gets the states of alerts.
    Alertmanager,
    /// Any HTTP server that accepts JSON, which gets events.
    Webhook,
}

/// Settings that control which alerts are forwarded, and when they expire.
#[derive(Clone, Debug)]
pub struct ForwardRules {
    /// Whether to forward only firing alerts and their resolutions, omitting suspected alerts
    /// (`--only-firing`).
    pub only_firing: bool,
    /// How long alerts stay open after the heartbeats of their system have stopped (`--keep`).
    pub keep: Duration,
}

/// An HTTP POST request to send to a receiver.
#[derive(Clone, Debug)]
pub struct Post {
    /// The index of the receiver.
    pub receiver: usize,
    /// The `Idempotency-Key`: the event's ID, which is the same for every retry. `None` for Alertmanager,
    /// where duplicates are harmless.
    pub key: Option<String>,
    /// The body as JSON, for Alertmanager or a plain webhook.
    pub body: Arc<str>,
    /// The document from which the other receivers' bodies are rendered; `None` for Alertmanager.
    pub(crate) document: Option<Document>,
}

/// The current state of an alert, as it is posted to Alertmanager.
#[derive(Clone, Debug)]
struct AlertmanagerAlert {
    identity: AlertIdentity,
    annotations: Annotations,
    since: Stamp,
    /// The alert's version, which is compared with the version that each Alertmanager has accepted. It is the
    /// value of `Forward::changes` when the alert last changed.
    state: u64,
    resolved_at: Option<Stamp>,
    /// The IDs of the open incidents that share this alert's labels.
    incidents: BTreeSet<String>,
    /// Whether this entry exists only to resolve an alert that another forwarder may have opened. Such a
    /// resolution is posted once, without repetitions.
    is_foreign: bool,
    /// For an open alert that was restored from the state file, the time before which it isn't posted. The
    /// alert may have resolved during the restart.
    held_until: Option<Stamp>,
    /// The alert isn't re-sent before this time. Set while we defer its resolution, because another forwarder
    /// may have delivered that resolution, and re-sending would page again.
    paused_until: Option<Stamp>,
}

/// An open incident, with the identity of its alert.
#[derive(Clone, Debug)]
struct OpenIncident {
    identity: AlertIdentity,
    system: Option<String>,
    /// Whether the last heartbeat listed this alert as a fault in its own right, while we still treat it as a
    /// symptom of a lost quorum.
    is_listed_as_page: bool,
    /// When the incident was opened, or last re-triggered at PagerDuty.
    posted_at: Stamp,
    /// The document of the page's latest notification. It is kept for re-triggering the page at PagerDuty,
    /// because one that is built from a heartbeat would lack the impact and the advice.
    page_document: Option<Document>,
}

impl OpenIncident {
    fn new(identity: AlertIdentity, system: Option<String>, now: Stamp) -> Self {
        Self { identity, system, is_listed_as_page: false, posted_at: now, page_document: None }
    }

    fn is_page(&self) -> bool {
        self.identity.is_page()
    }
}

/// The forwarder's state machine, which tracks the open alerts and each receiver's backlog.
#[derive(Clone, Debug)]
pub struct Forward {
    /// Whether the subscription to heartbeats was denied. While this is set, missing heartbeats are not
    /// reported. Any heartbeat clears it.
    pub deaf: bool,
    rules: ForwardRules,
    started: Stamp,
    incidents: Incidents,
    open_incidents: BTreeMap<String, OpenIncident>,
    alerts: BTreeMap<AlertIdentity, AlertmanagerAlert>,
    receivers: Vec<Receiver>,
    systems: Systems,
    history_cursor: HistoryCursor,
    /// The name of the forwarder's host; empty if unknown.
    host: String,
    connection: ConnectionStatus,
    connection_changed_at: Stamp,
    /// How many watchers the last heartbeat counted.
    watchers: u64,
    /// Notifications that arrived late, by incident ID. They are held briefly in case their resolution
    /// follows.
    held: BTreeMap<String, HeldNotifications>,
    /// Resolutions of a lost quorum or of `MetawatchQuiet`, by incident ID. They wait until every remaining
    /// critical alert has its own page.
    deferred_resolutions: BTreeMap<String, DeferredResolution>,
    changes: u64,
    /// Incremented by every change that should be written to the state file.
    revision: u64,
    /// Whether the warning about too many alerts has been logged.
    logged_full: bool,
}

impl Forward {
    /// Creates a forwarder. Each receiver is given as its kind and its name for log lines.
    pub fn new(receivers: Vec<(ReceiverKind, String)>, rules: ForwardRules, now: Stamp) -> Self {
        Self {
            deaf: false,
            rules,
            started: now,
            incidents: Incidents::default(),
            open_incidents: BTreeMap::new(),
            alerts: BTreeMap::new(),
            receivers: receivers.into_iter().map(|(kind, name)| Receiver::new(kind, name)).collect(),
            systems: Systems::default(),
            history_cursor: HistoryCursor::default(),
            host: String::new(),
            connection: ConnectionStatus::default(),
            connection_changed_at: now,
            watchers: 0,
            held: BTreeMap::new(),
            deferred_resolutions: BTreeMap::new(),
            changes: 0,
            revision: 0,
            logged_full: false,
        }
    }

    /// Sets whether a receiver is a program, a chat or a pager.
    pub(crate) fn set_audience(&mut self, receiver: usize, audience: ReceiverAudience) {
        if let Some(receiver) = self.receivers.get_mut(receiver) {
            receiver.audience = audience;
        }
    }

    /// Sets the host name that appears in the alert when the forwarder cannot reach NATS.
    pub(crate) fn set_host(&mut self, host: &str) {
        self.host = printable(host).into_owned();
    }

    /// Applies `--only-critical` to webhooks and chats. Alertmanager is unaffected, because it routes by
    /// severity itself.
    pub(crate) fn set_only_critical(&mut self) {
        self.receivers.iter_mut().for_each(|receiver| receiver.only_critical = true);
    }

    /// Handles a received alert event. `raw` is its original payload.
    pub(crate) fn handle_event(&mut self, event: &Event, raw: &str, now: Stamp) -> Vec<Line> {
        // If a peer recovers before its replicas have caught up, a second resolved event reports the catch-up.
        // Ignore that event if the incident is open: a watcher that is partitioned again may publish it while
        // the peer is offline for everyone else.
        let is_open = self.incidents.state_of(&event.incident).is_some_and(|state| state != State::Resolved);
        if is_open && event.recovered_at.is_some() {
            return Vec::new();
        }
        let mut lines = self.deduplicate(event, raw, self.arrival_of(event, now), now);
        lines.extend(self.send_due_resolutions(None, now));
        lines
    }

    fn arrival_of(&self, event: &Event, now: Stamp) -> Arrival {
        let Event { system, monitor, timestamp, .. } = event;
        if self.incidents.is_late(system, &monitor.instance, timestamp, now.since(self.started)) {
            Arrival::Late
        } else if self.incidents.missed_start_of(event) {
            Arrival::AfterGap
        } else {
            Arrival::InTime
        }
    }

    fn deduplicate(&mut self, event: &Event, raw: &str, arrival: Arrival, now: Stamp) -> Vec<Line> {
        let before = match self.incidents.event(event, now.since(self.started)) {
            Novelty::News { before } => before,
            Novelty::Duplicate => return Vec::new(),
            Novelty::Invalid => {
                let text = format!("ignoring an event with invalid seq {}", event.seq);
                return vec![Line::warn(text).hint("check who else publishes on these subjects")];
            }
        };
        let mut notification = Notification::of_event(event, raw, now);
        if arrival != Arrival::InTime {
            notification.written_ns = parse_wall_ns(&event.timestamp).unwrap_or(i64::MIN);
        } else if event.state == State::Resolved {
            self.systems.record_resolution(&AlertSubject::of(&notification.identity), now);
        }
        self.hold_if_late(notification, before, arrival, now)
    }

    /// Queues a test alert for all receivers.
    pub fn test(&mut self, now: Stamp) -> Vec<Line> {
        self.defer_resolution(Notification::of_test(now), None, now)
    }

    /// Handles a received heartbeat.
    pub fn heartbeat(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Vec<Line> {
        self.deaf = false;
        let saved = |it: &Self| {
            (it.incidents.expected(), it.systems.get(&heartbeat.system).map(SystemState::had_meta_group))
        };
        let before = saved(self);
        let lines = if self.handle_if_blind(heartbeat, heartbeat.credentials_rejected, now) {
            Vec::new()
        } else {
            self.apply_heartbeat(heartbeat, now)
        };
        self.revision += u64::from(saved(self) != before);
        self.forget_evidence(now);
        lines
    }

    /// Updates the open alerts from a heartbeat. Heartbeats from a watcher that has lost sight of all peers
    /// go to `handle_if_blind` instead.
    fn apply_heartbeat(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Vec<Line> {
        let learned = self.incidents.heartbeat(heartbeat, now.since(self.started));
        let mut answering = heartbeat.groups.iter().filter_map(|group| group.answering.zip(group.size));
        if answering.any(|(answering, size)| answering < size) {
            self.stop_repeating_resolutions();
        }
        // The system's ID may have changed, so assign each listed incident to the system that lists it now.
        for incident in &heartbeat.active {
            if let Some(open_incident) = self.open_incidents.get_mut(&incident.incident) {
                open_incident.system.clone_from(&heartbeat.system);
            }
        }
        let mut lines = self.record_system_watched(heartbeat, &learned, now);
        // Resolutions wait for a fresh heartbeat from their system. If the system's ID has changed, none will
        // arrive under the old ID, so stop waiting for it.
        self.forget_evidence(now);
        for Missed { incident, before } in learned.missed {
            let notification = Notification::of_incident(&incident, heartbeat, now);
            // The notification's ID is built from the incident's `seq`. Heartbeats can resolve and reopen an
            // incident without changing `seq`, so make the ID unique, or receivers may drop the post as a
            // duplicate.
            let may_be_known = before == Some(State::Resolved) || incident.state == State::Resolved;
            let notification = if may_be_known { notification.with_unique_id(now) } else { notification };
            lines.extend(self.hold_if_late(notification, before, Arrival::AfterGap, now));
        }
        let Heartbeat { system, monitor, timestamp, .. } = heartbeat;
        if !self.incidents.is_late(system, &monitor.instance, timestamp, now.since(self.started)) {
            let watched = self.systems.record_heartbeat(heartbeat, now);
            self.count_wait(heartbeat, watched, now);
            lines.extend(self.reconcile(heartbeat, now));
        }
        lines
    }

    /// Runs the timers that are due. The caller must first pass in all messages that have already arrived, or
    /// an unread heartbeat could be reported as missing.
    pub(crate) fn handle_timeout(&mut self, now: Stamp) -> Vec<Line> {
        let expected = self.incidents.expected();
        let mut lines = self.report_missing_heartbeats(now);
        self.revision += u64::from(self.incidents.expected() != expected);
        lines.extend(self.release_overdue(now));
        lines.extend(self.expire_alerts(now));
        self.forget_evidence(now);
        lines.extend(self.send_unwatched_resolutions(now));
        self.forget_resolved_alerts(now);
        lines
    }

    /// Returns the next post for any receiver that is not busy, and marks it as in flight.
    pub(crate) fn poll_post(&mut self, now: Stamp) -> Option<Post> {
        let mut receivers = self.receivers.iter_mut().enumerate();
        receivers.find_map(|(receiver, it)| it.poll_post(receiver, &self.alerts, &self.systems, now))
    }

    /// Whether a receiver's in-flight post is outdated, because its incident has since resolved or fired
    /// again. Such a post must neither open nor resolve a page.
    pub(crate) fn is_already_over(&self, receiver: usize) -> bool {
        self.receivers.get(receiver).is_some_and(|receiver| receiver.is_already_over)
    }

    /// Handles a receiver's response to its in-flight post.
    pub(crate) fn handle_response(&mut self, receiver: usize, answer: &Answer, now: Stamp) -> Vec<Line> {
        let Some(receiver) = self.receivers.get_mut(receiver).filter(|receiver| receiver.in_flight) else {
            return Vec::new();
        };
        receiver.in_flight = false;
        self.revision += 1;
        let lines = receiver.handle_response(answer, now);
        self.forget_resolved_alerts(now);
        lines
    }

    /// Records the time on an Alertmanager's clock, in nanoseconds since 1970, to correct for clock skew.
    pub(crate) fn set_clock(&mut self, receiver: usize, clock_ns: i64, now: Stamp) {
        if let Some(Receiver { backlog: ReceiverBacklog::States(posted), .. }) =
            self.receivers.get_mut(receiver)
        {
            posted.set_skew(clock_ns.saturating_sub(now.wall_ns()));
        }
    }

    /// Returns a counter that increases whenever the state file needs to be written again.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the time at which the next timer expires or the next post is due.
    pub fn next_wake(&self, now: Stamp) -> Option<Stamp> {
        let resends = self.systems.iter().filter_map(|(_, system)| self.resend_at(system, now));
        let quiet = self.quiet_at().into_iter().chain(resends);
        let kept = self
            .systems
            .silences()
            .map(|silence| silence.since.plus(self.rules.keep))
            .filter(|at| !now.has_reached(*at));
        let unmonitored = self.systems.has_unmonitored().then(|| self.started.plus(self.rules.keep));
        let posts = self.receivers.iter().filter(|receiver| !receiver.in_flight).filter_map(|receiver| {
            let next = receiver.next_at(&self.alerts, &self.systems, now)?;
            receiver.retry_at.into_iter().chain([next]).max_by_key(|at| at.steady_ns())
        });
        quiet
            .chain(kept)
            .chain(unmonitored)
            .chain(self.held_until())
            .chain(posts)
            .min_by_key(|at| at.steady_ns())
    }

    /// Whether all notifications that are due have been delivered.
    pub fn is_idle(&self, now: Stamp) -> bool {
        self.receivers.iter().all(|receiver| {
            !receiver.in_flight
                && match &receiver.backlog {
                    ReceiverBacklog::States(posted) => {
                        posted.next_at(&self.alerts, &self.systems, now).is_none_or(|at| !now.has_reached(at))
                    }
                    ReceiverBacklog::Events(queue) => queue.is_idle(),
                }
        })
    }

    /// Returns the number of events that are queued for webhooks.
    pub fn waiting(&self) -> usize {
        self.receivers.iter().filter_map(|receiver| receiver.backlog.queue()).map(|queue| queue.len()).sum()
    }

    /// Whether an incident should page someone: it is open, critical and not just a symptom of a lost quorum.
    fn is_page(&self, incident: &str) -> bool {
        self.open_incidents.get(incident).is_some_and(OpenIncident::is_page)
    }

    /// Applies a notification to the open alerts, and offers it to every receiver. `before` is the previous
    /// state of its incident.
    fn fan_out(&mut self, notification: Notification, before: Option<State>, now: Stamp) -> Vec<Line> {
        self.revision += 1;
        if notification.state == State::Firing
            && notification.identity.is_critical()
            && !notification.is_known_down
            && !self.is_page(&notification.incident)
        {
            self.systems.entry(&notification.system).orphans.possible_partition = true;
        }
        let relevance = self.relevance(&notification, before);
        let notification = Notification { identity: self.identity_for(&notification), ..notification };
        self.receivers
            .iter_mut()
            .for_each(|receiver| receiver.enqueue_if_wanted(&notification, relevance, now));
        match notification.state {
            State::Resolved => self.close(notification, now),
            State::Firing | State::Suspected if relevance.is_wanted => {
                return self.upsert_alert(notification, now);
            }
            State::Firing | State::Suspected => {}
        }
        Vec::new()
    }

    fn relevance(&self, notification: &Notification, before: Option<State>) -> Relevance {
        let (is_resolution, open) =
            (notification.state == State::Resolved, self.open_incidents.get(&notification.incident));
        // `--only-firing` forwards a resolution only if its alert has fired. That includes an alert that is
        // still open here because we missed its resolution, even if it has returned as suspected. An event
        // about caught-up replicas also implies that the alert fired.
        let has_fired = before == Some(State::Firing) || open.is_some() || notification.is_catch_up;
        let is_confirmed = notification.state == State::Firing || (is_resolution && has_fired);
        // Check whether the alert is only a symptom of a lost quorum. A resolution that is inferred from
        // heartbeats doesn't say, so look at the open alert too.
        let is_part = notification.identity.is_folded()
            || (is_resolution && open.is_some_and(|open| open.identity.is_folded()));
        let is_second_resolution =
            is_resolution && (notification.is_catch_up || before == Some(State::Resolved));
        Relevance {
            is_wanted: is_confirmed || !self.rules.only_firing,
            is_part_of_lost_quorum: is_part,
            is_about_a_page: notification.identity.is_critical() && !is_part && !is_second_resolution,
        }
    }

    /// Removes a resolved incident from the open alerts.
    fn close(&mut self, resolution: Notification, now: Stamp) {
        let was_page = self.is_page(&resolution.incident);
        self.annotate_removal(&resolution);
        self.remove_incident(&resolution.incident, now);
        if resolution.identity.is_quorum()
            && was_page
            && !self.has_quorum_page(&resolution.identity.quorum_key())
        {
            let shared = resolution.with_incident(resolution.identity.quorum_key());
            self.enqueue_at_pagers(&shared, now);
        }
        if !resolution.identity.is_page() || resolution.is_catch_up {
            return;
        }
        // If another forwarder may have this page open, keep the resolution for `orphans` to post later.
        // There are two such cases: we never opened the page ourselves, or the outage continues and a
        // partitioned forwarder could reopen the page.
        if !was_page || self.lasting_pages().next().is_some() {
            self.systems.entry(&resolution.system).orphans.record_resolution(resolution);
        } else {
            self.systems
                .entry(&resolution.system)
                .orphans
                .record_outage(resolution.identity.group.as_deref());
        }
    }
}

#[cfg(test)]
mod tests;

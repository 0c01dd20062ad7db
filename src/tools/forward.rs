//! Forwards alerts to receivers that notify people: decides what to post where and when.
//!
//! This is a pure state machine. `shell::forward` receives the alerts and heartbeats, posts what
//! [`Forward::next`] returns, and reports the answer to [`Forward::done`]. Receivers are independent: one
//! that is down delays no other. **Invariants:** each receiver gets one post at a time. An event is posted
//! until the receiver has accepted it, a newer one of its incident has replaced it, or it is dropped, counted
//! and logged. Every queue has a limit. Undelivered events and open alerts can be saved and restored
//! ([`SavedForward`]).

pub mod alertmanager;
mod alerts;
pub mod answer;
mod audience;
mod catch_up;
mod connection;
mod held;
mod keys;
pub(crate) mod message;
mod notice;
mod reach;
mod receiver;
mod saved;
pub(crate) mod template;
pub mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::base::name::printable;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::decide::alert::State;
use crate::decide::check::Severity;
use crate::publish::event::heartbeat::ActiveIncident;
use crate::publish::event::incidents::{Incidents, Missed, Novelty, Quiet};
use crate::publish::event::{AlertEvent, Details, Heartbeat};
use crate::watcher::daemon::Line;
use alertmanager::{Annotations, Labels};
use answer::Answer;
use audience::NotifiedIncidents;
pub(crate) use audience::ReceiverAudience;
use catch_up::HistoryCursor;
use connection::ConnectionHistory;
pub(crate) use connection::LinkState;
use held::{Arrival, HeldNotices};
use keys::EventSequences;
use message::QUIET;
use notice::{HeartbeatGap, Notice, NoticeSource, QUORUM_INCIDENT};
pub(crate) use reach::SendMode;
use receiver::{Receiver, ReceiverBacklog};
pub use saved::SavedForward;
use webhook::Delivery;

/// The largest number of open alerts that are tracked.
const ALERTS_MAX: usize = 1_000;
/// If one system is heard and another has been silent for this long, the silent one is renamed or gone.
const GONE_AFTER: Duration = Duration::from_secs(24 * 3_600);
/// An alert that outlasts a lost quorum gets its own page. If its event has not come after this long, heartbeats count.
const FOLDED_MAX: Duration = Duration::from_secs(75);
/// A post that takes longer may be overtaken by a newer one of another forwarder.
const IN_TIME: Duration = Duration::from_secs(2);

/// The kind of a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiverKind {
    /// The v2 API of an Alertmanager, which gets the states of alerts.
    Alertmanager,
    /// Any HTTP server that accepts JSON, which gets events.
    Webhook,
}

/// What is forwarded.
#[derive(Clone, Debug)]
pub struct ForwardRules {
    /// Whether to forward only firing alerts and their ends.
    pub only_firing: bool,
    /// How long open alerts are kept open when nobody is watching any more.
    pub keep: Duration,
}

/// A post to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Post {
    /// The index of the receiver.
    pub receiver: usize,
    /// The id of the event, which is the same for every attempt; `None` if repetitions are harmless.
    pub key: Option<String>,
    /// The body as JSON.
    pub body: Arc<str>,
}

/// An alert in its current state.
#[derive(Clone, Debug)]
struct AlertmanagerAlert {
    labels: Labels,
    annotations: Annotations,
    since: Stamp,
    /// The number of its last change.
    state: u64,
    ended: Option<Stamp>,
    /// The open incidents behind this alert.
    incidents: BTreeSet<String>,
}

/// An open incident, with the labels of its alert.
#[derive(Clone, Debug)]
struct OpenIncident {
    labels: Labels,
    system: Option<String>,
    /// When it was last shown to be part of a lost quorum, if its labels say so.
    folded_at: Stamp,
}

/// The state of everything that is forwarded.
#[derive(Clone, Debug)]
pub struct Forward {
    /// Whether this user may not receive heartbeats. Until one arrives, none is missing.
    pub deaf: bool,
    rules: ForwardRules,
    started: Stamp,
    incidents: Incidents,
    followed: BTreeMap<String, OpenIncident>,
    alerts: BTreeMap<Labels, AlertmanagerAlert>,
    receivers: Vec<Receiver>,
    /// The systems that nobody is watching, with the time of their last heartbeat.
    quiet: BTreeMap<Option<String>, Stamp>,
    /// Those of them that were reported before a restart.
    quiet_before: BTreeSet<Option<String>>,
    /// The systems of alerts from before a restart, as long as they have not been heard since.
    unheard: BTreeSet<Option<String>>,
    /// The time in the last heartbeat of each system, in milliseconds. All forwarders name a silence by it.
    last_beats: BTreeMap<Option<String>, i64>,
    /// What people call these systems.
    names: BTreeMap<Option<String>, String>,
    catch_up: HistoryCursor,
    connection: ConnectionHistory,
    /// How many watchers the last heartbeat counted.
    watchers: u64,
    held: BTreeMap<String, HeldNotices>,
    sequences: EventSequences,
    /// What pagers and chats were told of.
    paged: NotifiedIncidents,
    shown: NotifiedIncidents,
    /// What webhooks and chats were told of, if they get only critical alerts.
    only_critical: Option<NotifiedIncidents>,
    changes: u64,
    /// Grows with every change that is worth saving.
    revision: u64,
    /// Whether it was logged that there are too many alerts.
    logged_full: bool,
}

impl Forward {
    /// Creates the forwarder for these receivers, each with its name in log lines.
    pub fn new(receivers: Vec<(ReceiverKind, String)>, rules: ForwardRules, now: Stamp) -> Self {
        Self {
            deaf: false,
            rules,
            started: now,
            incidents: Incidents::default(),
            followed: BTreeMap::new(),
            alerts: BTreeMap::new(),
            receivers: receivers.into_iter().map(|(kind, name)| Receiver::new(kind, name)).collect(),
            quiet: BTreeMap::new(),
            quiet_before: BTreeSet::new(),
            unheard: BTreeSet::new(),
            last_beats: BTreeMap::new(),
            names: BTreeMap::new(),
            catch_up: HistoryCursor::default(),
            connection: ConnectionHistory::default(),
            watchers: 0,
            held: BTreeMap::new(),
            sequences: EventSequences::default(),
            paged: NotifiedIncidents::default(),
            shown: NotifiedIncidents::default(),
            only_critical: None,
            changes: 0,
            revision: 0,
            logged_full: false,
        }
    }

    /// Sets who is behind a receiver. Whoever calls this must send each post in its [`Self::send_mode`].
    pub(crate) fn set_audience(&mut self, receiver: usize, audience: ReceiverAudience) {
        if let Some(receiver) = self.receivers.get_mut(receiver) {
            (receiver.audience, receiver.knows_send_modes) = (audience, true);
        }
    }

    /// Records the state of the connection on which alerts and heartbeats arrive.
    pub(crate) fn set_link(&mut self, link: LinkState, now: Stamp) {
        self.connection.set(link, now);
        self.allow_for_takeover();
    }

    /// Handles a received alert event. `raw` is its original payload.
    pub fn event(&mut self, event: &AlertEvent, raw: &str, now: Stamp) -> Vec<Line> {
        self.receive(event, raw, self.arrival_of(event, now), now)
    }

    fn arrival_of(&self, event: &AlertEvent, now: Stamp) -> Arrival {
        let AlertEvent { system, monitor, timestamp, .. } = event;
        if self.incidents.is_late(system, &monitor.instance, timestamp, now.since(self.started)) {
            Arrival::Late
        } else if self.incidents.lacks_beginning_of(event) {
            Arrival::AfterGap
        } else {
            Arrival::InTime
        }
    }

    fn receive(&mut self, event: &AlertEvent, raw: &str, arrival: Arrival, now: Stamp) -> Vec<Line> {
        let before = match self.incidents.event(event, now.since(self.started)) {
            Novelty::News { before } => before,
            Novelty::Duplicate => return Vec::new(),
            Novelty::Invalid => {
                let text = format!("an event with the impossible seq {} is ignored", event.seq);
                return vec![Line::warn(text).hint("check who else publishes on these subjects")];
            }
        };
        self.report(Notice::of_event(event, raw, now), before, arrival, now)
    }

    /// Reports a test alert to all receivers.
    pub fn test(&mut self, now: Stamp) -> Vec<Line> {
        self.take(Notice::of_test(now), None, now)
    }

    /// Handles a received heartbeat.
    pub fn heartbeat(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Vec<Line> {
        let expected = self.incidents.expected();
        let learned = self.incidents.heartbeat(heartbeat, now.since(self.started));
        self.revision += u64::from(self.incidents.expected() != expected);
        self.deaf = false;
        self.watchers = heartbeat.watchers;
        self.allow_for_takeover();
        if heartbeat
            .groups
            .iter()
            .any(|group| group.answering.zip(group.size).is_some_and(|(answering, size)| answering < size))
        {
            self.stop_repeating_ends();
        }
        self.unheard.remove(&heartbeat.system);
        let mut lines = Vec::new();
        // Also under another id, if that was reported before a restart.
        let aliases = heartbeat.system_aliases.iter().cloned().map(Some);
        let ids = aliases.chain([heartbeat.system.clone(), None]);
        let mut back: Vec<_> = ids.filter(|system| self.quiet_before.remove(system)).collect();
        if learned.back {
            back.extend([heartbeat.system.clone(), learned.formerly.clone(), None]);
        }
        for system in back {
            if self.quiet.remove(&system).is_some() {
                lines.push(Line::warn("heartbeats arrive again"));
                let notice = Notice::of_return(self.silence(system, now), now);
                lines.extend(self.take(notice, Some(State::Firing), now));
            }
        }
        if self.last_beats.len() >= ALERTS_MAX
            && let Some((system, _)) = self.last_beats.pop_first()
        {
            self.names.remove(&system);
        }
        // The heartbeat of a watcher that sees nothing names no cluster.
        if heartbeat.groups.iter().any(|group| !group.clusters.is_empty()) {
            self.names.insert(heartbeat.system.clone(), notice::system_name(heartbeat));
        }
        let sent_ns = parse_wall_ns(&heartbeat.timestamp).unwrap_or(now.wall_ns());
        self.last_beats.insert(heartbeat.system.clone(), sent_ns / 1_000_000);
        // Whoever lists an incident answers for it now.
        for incident in &heartbeat.active {
            if let Some(followed) = self.followed.get_mut(&incident.incident) {
                followed.system.clone_from(&heartbeat.system);
            }
        }
        lines.extend(self.forget_systems(&heartbeat.system, now));
        if learned.too_many {
            let text = "too many systems publish on these subjects: not all of them are followed".to_owned();
            lines.push(Line::warn(text).hint("use --prefix to listen to fewer"));
        }
        if let Some(other_sender) = &learned.other_sender {
            lines.push(Line::warn(crate::present::report::lines::other_sender(other_sender)));
        }
        for Missed { incident, before } in learned.missed {
            let mut notice = Notice::of_incident(&incident, heartbeat, now);
            // One seq can stand for several ends and beginnings, so receivers may know this id already.
            if before == Some(State::Resolved) || incident.state == State::Resolved {
                notice.revise(now);
            }
            lines.extend(self.report(notice, before, Arrival::AfterGap, now));
        }
        let Heartbeat { system, monitor, timestamp, .. } = heartbeat;
        if !self.incidents.is_late(system, &monitor.instance, timestamp, now.since(self.started)) {
            lines.extend(self.release_confirmed(heartbeat, now));
            lines.extend(self.reopen_listed(heartbeat, now));
            lines.extend(self.unfold(heartbeat, now));
        }
        lines
    }

    /// Pages for alerts that have outlasted a lost quorum, if the event that says so was missed.
    fn unfold(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Vec<Line> {
        let mut lines = Vec::new();
        for incident in heartbeat.active.iter().filter(|incident| incident.state == State::Firing) {
            let followed = self.followed.get_mut(&incident.incident);
            let Some(followed) = followed.filter(|followed| is_folded(&followed.labels)) else { continue };
            if notice::lost_quorum(incident, heartbeat).is_some() {
                followed.folded_at = now;
            } else if now.since(followed.folded_at) >= FOLDED_MAX
                && !self.held.contains_key(&incident.incident)
            {
                let mut notice = Notice::of_incident(incident, heartbeat, now);
                notice.revise(now);
                lines.extend(self.take(notice, Some(State::Firing), now));
            }
        }
        lines
    }

    /// Opens alerts again that were given up while nobody was watching, and that are still listed as open.
    /// Their next event may be far away.
    fn reopen_listed(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Vec<Line> {
        let is_missing = |incident: &&ActiveIncident| {
            let id = &incident.incident;
            let is_known = self.followed.contains_key(id) || self.held.contains_key(id);
            let is_unwanted = self.rules.only_firing && incident.state == State::Suspected;
            !is_known && !is_unwanted && self.incidents.state_of(id) == Some(incident.state)
        };
        let missing: Vec<&ActiveIncident> = heartbeat.active.iter().filter(is_missing).collect();
        let notices = missing.into_iter().map(|incident| Notice::of_incident(incident, heartbeat, now));
        notices.flat_map(|notice| self.upsert_alert(notice, now)).collect()
    }

    /// Handles the passing of time. Everything that has arrived by now must have been handled before.
    pub fn wake(&mut self, now: Stamp) -> Vec<Line> {
        let expected = self.incidents.expected();
        let mut lines = self.miss_heartbeats(now);
        self.revision += u64::from(self.incidents.expected() != expected);
        lines.extend(self.release_overdue(now));
        lines.extend(self.give_up(now));
        self.forget(now);
        lines
    }

    fn silence(&self, system: Option<String>, now: Stamp) -> HeartbeatGap {
        let id = || printable(system.as_deref().unwrap_or_default()).into_owned();
        HeartbeatGap {
            name: self.names.get(&system).cloned().unwrap_or_else(id),
            after_ms: self.last_beats.get(&system).copied().unwrap_or(now.wall_ns() / 1_000_000),
            system,
        }
    }

    /// When to report missing heartbeats, unless one arrives before.
    fn quiet_at(&self) -> Option<Stamp> {
        let overdue = self.incidents.quiet_at().filter(|_| !self.deaf)?;
        Some(self.connection.delayed(self.started.plus(overdue)))
    }

    /// Waits longer for heartbeats while another watcher may be taking over on our side of a cut. Its page about the
    /// lost quorum says more, and would be a further one. Beyond three watchers, only a reserve may be left.
    fn allow_for_takeover(&mut self) {
        self.incidents.extra_wait = Duration::from_secs(match self.watchers {
            _ if self.connection.link != LinkState::Up => 0,
            0 | 1 => 0,
            2 | 3 => 5,
            4.. => 10,
        });
    }

    /// Updates the alerts about missing heartbeats when the connection was lost or is back.
    fn reword_silences(&mut self, now: Stamp) -> Vec<Line> {
        if !self.connection.outdates_at().is_some_and(|at| now.has_reached(at)) {
            return Vec::new();
        }
        self.connection.told = self.connection.link;
        let mut lines = Vec::new();
        for (system, last) in self.quiet.clone() {
            let mut notice = Notice::of_quiet(self.silence(system, now), self.connection.link, last, now);
            notice.revise(now);
            lines.extend(self.take(notice, Some(State::Firing), now));
        }
        lines
    }

    fn miss_heartbeats(&mut self, now: Stamp) -> Vec<Line> {
        let mut lines = self.reword_silences(now);
        if !self.quiet_at().is_some_and(|at| now.has_reached(at)) {
            return lines;
        }
        self.stop_repeating_ends();
        let link = self.connection.link;
        for Quiet { system, since, .. } in self.incidents.quiet(now.since(self.started)) {
            // This was reported before a restart, and no heartbeat has been received since.
            if since.is_none() && !self.quiet_before.is_empty() {
                continue;
            }
            let last = since.map_or(self.started, |since| self.started.plus(since));
            lines.push(if link == LinkState::Up {
                let text = crate::present::report::lines::quiet(
                    system.as_deref(),
                    since.map(|_| last),
                    now.since(last),
                );
                Line::error(text).hint("check whether metawatch runs; open alerts stay open until it is back")
            } else {
                Line::error(link.headline()).hint("check the servers, and the network and login of forward")
            });
            self.connection.told = link;
            // So many can only be invented.
            if self.quiet.len() < ALERTS_MAX {
                self.quiet.insert(system.clone(), last);
            }
            lines.extend(self.take(Notice::of_quiet(self.silence(system, now), link, last, now), None, now));
        }
        lines
    }

    /// Ends the alerts about missing heartbeats for systems that are gone. `heard` is a system that is not.
    fn forget_systems(&mut self, heard: &Option<String>, now: Stamp) -> Vec<Line> {
        let gone_after = self.rules.keep.max(GONE_AFTER);
        let is_gone =
            |(system, last): &(&Option<String>, &Stamp)| *system != heard && now.since(**last) >= gone_after;
        let gone: Vec<_> =
            self.quiet.iter().filter(is_gone).map(|(system, last)| (system.clone(), *last)).collect();
        if gone.is_empty() {
            return Vec::new();
        }
        let mut lines = self.give_up(now);
        for (system, last) in gone {
            self.quiet.remove(&system);
            self.quiet_before.remove(&system);
            let notice = Notice::of_gone(self.silence(system, now), last, now);
            lines.push(Line::warn(notice.summary()));
            lines.extend(self.take(notice, Some(State::Firing), now));
        }
        lines
    }

    /// Ends the open alerts of systems that nobody has watched for too long.
    fn give_up(&mut self, now: Stamp) -> Vec<Line> {
        let mut lines = Vec::new();
        let mut given_up: Vec<Option<String>> = self
            .quiet
            .iter()
            .filter(|(_, last)| now.since(**last) >= self.rules.keep)
            .map(|(system, _)| system.clone())
            .collect();
        if now.since(self.started) >= self.rules.keep {
            given_up.extend(std::mem::take(&mut self.unheard));
        }
        for system in given_up {
            let of_it = |followed: &OpenIncident| followed.system == system && !is_quiet(&followed.labels);
            let over: Vec<String> = self
                .followed
                .iter()
                .filter(|(_, followed)| of_it(followed))
                .map(|(incident, _)| incident.clone())
                .collect();
            if !over.is_empty() {
                let text =
                    format!("{} open alerts are ended: nobody has watched them for too long", over.len());
                lines.push(Line::warn(text).hint("--keep sets how long they stay open"));
            }
            over.iter().for_each(|incident| self.leave(incident, now));
        }
        lines
    }

    /// Returns the next post, for any receiver that is not busy, and counts it as being sent.
    pub fn next(&mut self, now: Stamp) -> Option<Post> {
        if self.catch_up.holds_until.is_some_and(|until| !now.has_reached(until)) {
            return None;
        }
        let mut receivers = self.receivers.iter_mut().enumerate();
        receivers.find_map(|(receiver, it)| {
            it.next(&self.alerts, now).map(|(key, body)| Post { receiver, key, body })
        })
    }

    /// Returns how to send the current post of a receiver.
    pub(crate) fn send_mode(&self, receiver: usize) -> SendMode {
        self.receivers.get(receiver).map(|receiver| receiver.send_mode).unwrap_or_default()
    }

    /// Handles the answer to the current post of this receiver.
    pub fn done(&mut self, receiver: usize, answer: &Answer, now: Stamp) -> Vec<Line> {
        let Some(receiver) = self.receivers.get_mut(receiver).filter(|receiver| receiver.on_the_way) else {
            return Vec::new();
        };
        receiver.on_the_way = false;
        self.revision += 1;
        let lines = receiver.done(answer, now);
        if receiver.next_at(&self.alerts, now).is_none_or(|at| !now.has_reached(at)) {
            receiver.reach.clear();
        }
        self.forget(now);
        lines
    }

    /// Records what time it is for a receiver, in nanoseconds since 1970.
    pub(crate) fn set_clock(&mut self, receiver: usize, clock_ns: i64, now: Stamp) {
        if let Some(Receiver { backlog: ReceiverBacklog::States(posted), .. }) =
            self.receivers.get_mut(receiver)
        {
            posted.set_skew(clock_ns.saturating_sub(now.wall_ns()));
        }
    }

    /// Grows with every change that is worth saving.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// When there is something to do if nothing is received before.
    pub fn next_wake(&self, now: Stamp) -> Option<Stamp> {
        let quiet = self.quiet_at().into_iter().chain(self.connection.outdates_at());
        let kept =
            self.quiet.values().map(|last| last.plus(self.rules.keep)).filter(|at| !now.has_reached(*at));
        let unheard = (!self.unheard.is_empty()).then(|| self.started.plus(self.rules.keep));
        let posts = self.receivers.iter().filter(|receiver| !receiver.on_the_way).filter_map(|receiver| {
            let next = receiver.next_at(&self.alerts, now)?;
            receiver.pauses().chain(self.catch_up.holds_until).chain([next]).max_by_key(|at| at.steady_ns())
        });
        quiet.chain(kept).chain(unheard).chain(self.held_until()).chain(posts).min_by_key(|at| at.steady_ns())
    }

    /// Whether every receiver has everything.
    pub fn is_idle(&self, now: Stamp) -> bool {
        self.receivers.iter().all(|receiver| {
            !receiver.on_the_way
                && match &receiver.backlog {
                    ReceiverBacklog::States(posted) => {
                        posted.next_at(&self.alerts, now).is_none_or(|at| !now.has_reached(at))
                    }
                    ReceiverBacklog::Events(queue) => queue.len() == 0,
                }
        })
    }

    /// How many events wait for webhooks.
    pub fn waiting(&self) -> usize {
        let lengths = self.receivers.iter().map(|receiver| match &receiver.backlog {
            ReceiverBacklog::States(_) => 0,
            ReceiverBacklog::Events(queue) => queue.len(),
        });
        lengths.sum()
    }

    /// Handles something to report. `before` is the previous state of its incident.
    fn take(&mut self, notice: Notice, before: Option<State>, now: Stamp) -> Vec<Line> {
        self.revision += 1;
        let is_end = notice.state == State::Resolved;
        // A firing alert whose end was missed can be suspected again. It stays open until the next end.
        let was_forwarded = before == Some(State::Firing) || self.followed.contains_key(&notice.incident);
        // The second end, which says that the replicas have caught up, follows only an alert that has fired.
        let has_fired =
            || was_forwarded || Details::of_payload(notice.body.as_bytes()).recovered_at.is_some();
        let unwanted =
            self.rules.only_firing && (notice.state == State::Suspected || (is_end && !has_fired()));
        let has_gap = match notice.origin {
            NoticeSource::Event(seq) => self.sequences.has_gap_after(&notice.incident, Some(seq)),
            NoticeSource::Heartbeats => self.sequences.has_gap_after(&notice.incident, None),
            NoticeSource::Forward => false,
        };
        let delivery = Delivery {
            id: notice.id.clone(),
            lane: notice.incident.clone(),
            is_end,
            is_warning: !is_critical(&notice.labels),
            body: notice.body.clone(),
            has_own_key: notice.has_own_key,
            has_gap,
            in_time_until: (!notice.is_late).then(|| now.plus(IN_TIME)),
        };
        let recipients = self.recipients(&notice, !unwanted);
        for receiver in self
            .receivers
            .iter_mut()
            .filter(|receiver| recipients.include(receiver.audience, receiver.kind()))
        {
            if is_end || !delivery.is_warning {
                receiver.reach.expect(&notice);
            }
            if let ReceiverBacklog::Events(queue) = &mut receiver.backlog {
                queue.push(delivery.clone(), now);
            }
        }
        if is_end {
            self.leave(&notice.incident, now);
        }
        if is_end || unwanted { Vec::new() } else { self.upsert_alert(notice, now) }
    }
}

fn is_quiet(labels: &Labels) -> bool {
    labels.get("alertname").is_some_and(|name| name == QUIET)
}

fn is_folded(labels: &Labels) -> bool {
    labels.contains_key(QUORUM_INCIDENT)
}

fn is_critical(labels: &Labels) -> bool {
    labels.get("severity").is_some_and(|severity| severity == Severity::Critical.as_str())
}

/// Orders alerts. That nobody watches comes before any fault, because it hides all further ones.
fn urgency(labels: &Labels) -> (bool, bool) {
    (is_quiet(labels), is_critical(labels))
}

#[cfg(test)]
mod tests;

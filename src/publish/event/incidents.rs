//! What a listener knows about incidents: from events, from heartbeats if an event did not arrive, and from
//! missing heartbeats.
//!
//! Core NATS delivers a message only to clients that are connected at that moment. The alert about a stopping
//! server is sent just while the clients of that server reconnect. Heartbeats list the open incidents, so a
//! listener soon learns what it missed.
//!
//! Several systems may use the same subjects, and several watchers of one system may not know of each other.
//! **Invariants:** an incident that is no longer listed is over only if the watcher that reported it last
//! says so, or another one of the same system that is active since that one fell silent. Times of different
//! watchers are never compared. Silence is measured on the receiver's own clock. A system that gets another
//! id goes on under it ([`Heartbeat::system_aliases`]). No single message hides what the next heartbeats show:
//! after a few seconds they outweigh its numbers, and a new interval counts from its second heartbeat. Heartbeats
//! that a stalled connection delivers late open no incident.

mod delay;
mod renaming;
mod senders;
mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::heartbeat::{ActiveIncident, Heartbeat, Status};
use super::{AlertEvent, EventEpoch, LIST_MAX, SEQ_MAX};
use crate::base::code;
use crate::decide::alert::State;
use crate::decide::check::Severity;
pub(crate) use senders::SavedSystem;
use senders::System;
pub use silence::Quiet;

/// How many incidents are remembered. Resolved ones are forgotten first, then warnings, and of those the one
/// reported longest ago.
const KNOWN_MAX: usize = 1_000;
/// How many systems are followed.
pub(crate) const SYSTEMS_MAX: usize = 64;
/// For this long after an event, heartbeats that were written before it may still arrive.
const REORDER_WINDOW: Duration = Duration::from_secs(5);
/// A watcher that takes over may lack the last events: for this long, and at most this many.
const SEQ_LEAD_TIMEOUT: Duration = Duration::from_secs(3);
const SEQ_LEAD_MAX: u64 = 64;

/// The known incidents and systems.
///
/// Every `now` is the time since the listener started, on its own steady clock.
///
/// ```
/// use std::time::Duration;
///
/// use metawatch::event::AlertEvent;
/// use metawatch::event::incidents::{Novelty, Incidents};
///
/// # fn main() -> Result<(), serde_json::Error> {
/// # let payload = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/events/v1/meta_001-firing-diagnosed.json"));
/// let mut incidents = Incidents::default();
/// let event: AlertEvent = serde_json::from_slice(payload)?;
/// let second = Duration::from_secs(1);
/// assert!(matches!(incidents.event(&event, second), Novelty::News { before: None }));
/// // Events are delivered at least once.
/// assert_eq!(incidents.event(&event, 2 * second), Novelty::Duplicate);
///
/// // Without any heartbeat, that is reported once, after a while.
/// let at = incidents.quiet_at().expect("a time to look at");
/// assert_eq!(incidents.quiet(at).len(), 1);
/// assert!(incidents.quiet(at + second).is_empty());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Incidents {
    known: BTreeMap<String, KnownIncident>,
    /// By their ids. All watchers of versions without system ids count as one system.
    systems: BTreeMap<Option<String>, System>,
    /// Whether it was reported that no heartbeat was ever received.
    initial_silence_reported: bool,
    /// The system of a blind watcher that does not know its id.
    unidentified: Option<System>,
    /// No heartbeat is reported as missing before this time.
    caught_up_at: Duration,
    /// How many heartbeats came from systems that are not followed.
    unfollowed: u64,
    /// How much longer than usual to wait for a heartbeat.
    pub(crate) extra_wait: Duration,
    /// The interval that a watcher has told before any heartbeat arrived.
    pub(crate) announced_interval: Duration,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct KnownIncident {
    incident: ActiveIncident,
    /// The seq of the last event received, 0 for none.
    heard: u64,
    system: Option<String>,
    /// The instance that reported it last.
    by: String,
    /// The epoch and time of that report.
    order: MessageOrder,
    /// Whether it became part of another incident, which has ended.
    #[serde(default)]
    ended_as_part: bool,
    /// When it last began again after an end, by the watcher's clock. Its `since` stays that of its first beginning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reopened_at: Option<String>,
    /// When that report was received.
    #[serde(skip)]
    at: Duration,
}

impl KnownIncident {
    /// Whether this report was written after a heartbeat that arrives now.
    fn is_newer_than(&self, heartbeat: &Heartbeat, shown: &ActiveIncident, now: Duration) -> bool {
        self.by == heartbeat.monitor.instance
            && self.order >= MessageOrder::of(&heartbeat.epoch, &heartbeat.timestamp)
            && now.saturating_sub(self.at) <= REORDER_WINDOW
            && !self.is_far_ahead_of(shown)
    }

    fn is_far_ahead_of(&self, shown: &ActiveIncident) -> bool {
        self.incident.seq.saturating_sub(shown.seq) > SEQ_LEAD_MAX
    }

    /// Whether a heartbeat shows another state or check, or a higher severity.
    fn differs_from(&self, shown: &ActiveIncident) -> bool {
        let own = &self.incident;
        shown.state != own.state || shown.severity > own.severity || shown.check != own.check
    }

    /// Returns the seq of the last event received. One beyond what the watcher has sent was not its own.
    fn last_received_seq(&self, shown: &ActiveIncident) -> u64 {
        if self.heard > shown.seq { shown.seq.saturating_sub(1) } else { self.heard }
    }
}

/// The known incidents, to be kept over a restart. The senders of heartbeats, and when the next one is
/// overdue, are learned again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SavedIncidents(Vec<KnownIncident>);

/// What a received event means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Novelty {
    /// This event, or a later one of its incident, was received before.
    Duplicate,
    /// It is news.
    News {
        /// The previous state of the incident; `None` if it was not known.
        before: Option<State>,
    },
    /// Its numbers are invalid: no watcher sends them. The event is ignored.
    Invalid,
}

/// What a heartbeat reveals.
#[derive(Clone, Debug, Default)]
pub struct Learned {
    /// Changes that this heartbeat and the previous one of the same watcher report, but no event did.
    pub missed: Vec<Missed>,
    /// Whether its system is heard again after [`Incidents::quiet`] reported its silence.
    pub back: bool,
    /// The id under which that silence was reported, if the system has another id now.
    pub formerly: Option<String>,
    /// Another sender on the same subjects. Reported once.
    pub other_sender: Option<OtherSender>,
    /// Whether too many systems are followed already, so that this one is ignored. Reported once.
    pub too_many: bool,
}

/// A change of an incident that a heartbeat reports, but no event did.
#[derive(Clone, Debug)]
pub struct Missed {
    /// The incident as it is now.
    pub incident: ActiveIncident,
    /// Its previous state; `None` if it was not known.
    pub before: Option<State>,
}

/// Another sender on the same subjects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OtherSender {
    /// Watchers of another system. Heartbeats of one system end no incidents of the other.
    System {
        /// The one that was heard later; `None` for watchers of versions without system ids.
        system: Option<String>,
        /// The one that was heard first.
        other: Option<String>,
    },
    /// Another watcher of the same system, and neither knows of the other. Heartbeats of one end no incidents
    /// of the other.
    Watcher {
        /// The names of both.
        names: [String; 2],
    },
}

impl Incidents {
    /// Continues with the incidents of an earlier run.
    pub fn restore(saved: SavedIncidents) -> Self {
        let mut incidents = Self::default();
        saved.0.into_iter().take(KNOWN_MAX).for_each(|known| incidents.store(known));
        incidents
    }

    /// Returns what should be saved.
    pub fn save(&self) -> SavedIncidents {
        SavedIncidents(self.known.values().cloned().collect())
    }

    /// Returns the systems whose heartbeats are expected.
    pub(crate) fn expected(&self) -> Vec<(Option<String>, SavedSystem)> {
        let heard = self.systems.iter().filter(|(_, system)| !system.quiet);
        heard.map(|(id, system)| (id.clone(), system.save())).collect()
    }

    /// Whether this system is known, and does not go on under another id.
    pub(crate) fn follows(&self, system: &Option<String>) -> bool {
        self.systems.contains_key(system)
    }

    /// Expects the heartbeats of a system that an earlier run has heard.
    pub(crate) fn expect(&mut self, id: Option<String>, saved: SavedSystem) {
        if self.has_room() {
            let system = self.systems.entry(id.clone()).or_insert_with(|| System::restore(saved));
            system.ids.extend(id);
        }
    }

    /// Returns the state of an incident, if it is known.
    pub fn state_of(&self, incident: &str) -> Option<State> {
        self.known.get(incident).map(|known| known.incident.state)
    }

    /// Returns what is known of an incident.
    pub(crate) fn get(&self, incident: &str) -> Option<&ActiveIncident> {
        self.known.get(incident).map(|known| &known.incident)
    }

    /// Returns when an incident last began again after an end.
    pub(crate) fn reopened_at(&self, incident: &str) -> Option<&str> {
        self.known.get(incident)?.reopened_at.as_deref()
    }

    /// Returns what is known of an incident, if it belongs to this system.
    pub(crate) fn of_system(&self, incident: &str, system: &Option<String>) -> Option<&ActiveIncident> {
        self.known.get(incident).filter(|known| known.system == *system).map(|known| &known.incident)
    }

    /// Returns the incidents of which a heartbeat shows that an event has not arrived, each with its seq. That
    /// of an end is not known, and given as 0.
    pub(crate) fn gaps(&self, heartbeat: &Heartbeat) -> BTreeSet<(String, u64)> {
        let heard =
            |incident: &ActiveIncident| self.known.get(&incident.incident).map_or(0, |known| known.heard);
        let behind = heartbeat.active.iter().filter(|incident| incident.seq > heard(incident));
        let ended = self.known.iter().filter(|(_, known)| {
            known.system == heartbeat.system
                && known.incident.state != State::Resolved
                && is_absent_from_complete_list(heartbeat, &known.incident)
        });
        behind
            .map(|incident| (incident.incident.clone(), incident.seq))
            .chain(ended.map(|(id, _)| (id.clone(), 0)))
            .collect()
    }

    /// Whether an event belongs to an incident that is known to be over, and does not open it again.
    pub(crate) fn is_past(&self, event: &AlertEvent) -> bool {
        let over = self.known.get(&event.incident).filter(|known| known.incident.state == State::Resolved);
        over.is_some_and(|known| event.seq <= known.incident.seq || event.state == State::Resolved)
    }

    /// Whether a message that this watcher wrote at `timestamp` took much longer than its heartbeats usually do.
    pub(crate) fn is_late(
        &self,
        system: &Option<String>,
        instance: &str,
        timestamp: &str,
        now: Duration,
    ) -> bool {
        self.systems.get(system).is_some_and(|system| system.delay_of(instance).is_late(timestamp, now))
    }

    /// Whether the event before this one has not arrived, and no earlier one has shown its incident to be open.
    pub(crate) fn missed_start_of(&self, event: &AlertEvent) -> bool {
        let Some(KnownIncident { incident, heard, .. }) = self.known.get(&event.incident) else {
            return event.seq > 1;
        };
        match incident.state {
            State::Resolved => event.seq > incident.seq + 1,
            // Heartbeats have overtaken this very event, which makes up for none before it.
            State::Suspected | State::Firing => event.seq == incident.seq && event.seq > heard + 1,
        }
    }

    /// Handles a received event.
    pub fn event(&mut self, event: &AlertEvent, now: Duration) -> Novelty {
        if event.seq == 0 || event.seq > SEQ_MAX {
            return Novelty::Invalid;
        }
        let known = self.known.get(&event.incident);
        if known.is_some_and(|known| event.seq <= known.heard || event.seq < known.incident.seq) {
            return Novelty::Duplicate;
        }
        let before = known.map(|known| known.incident.state);
        let (system, by) = (&event.system, &event.monitor.instance);
        let order = MessageOrder::of(&event.epoch, &event.timestamp);
        // This watcher now answers for what the other one reported while the two could not hear each other.
        for merged in &event.merged {
            if let Some(known) = self.known.get_mut(merged) {
                known.system.clone_from(system);
                known.by.clone_from(by);
                (known.order, known.at) = (order.clone(), now);
                known.ended_as_part = event.state == State::Resolved;
            }
        }
        let incident = ActiveIncident::reported_by(event);
        let (system, by) = (system.clone(), by.clone());
        self.store(KnownIncident {
            incident,
            heard: event.seq,
            system,
            by,
            order,
            ended_as_part: false,
            reopened_at: None,
            at: now,
        });
        Novelty::News { before }
    }

    /// Handles a heartbeat. Returns the changes that this one and the previous one of the same watcher
    /// report, but no event did. One heartbeat is not enough, because the event may still be on its way.
    ///
    /// An incident that is not listed is over only if the status is `ok`, if it is critical and the heartbeat
    /// is `calm`, if the list is complete, or if it became part of another incident that has ended. A lost quorum
    /// is also over if every peer is online. An incident that stays listed for seconds after an event has ended
    /// it is open again, whatever the seq of that event.
    pub fn heartbeat(&mut self, heartbeat: &Heartbeat, now: Duration) -> Learned {
        let instance = &heartbeat.monitor.instance;
        let left = self.reassign_watcher(instance, &heartbeat.system);
        let mut back = left.is_some();
        let (left, promised) = left.unzip();
        if !self.systems.contains_key(&heartbeat.system) && !self.has_room() {
            self.unfollowed = self.unfollowed.saturating_add(1);
            return Learned { too_many: self.unfollowed == 1, ..Learned::default() };
        }
        back |= std::mem::take(&mut self.initial_silence_reported);
        let other_sender = self.other_sender(&heartbeat.system, now);
        let promised = promised.unwrap_or(Duration::from_millis(heartbeat.interval_ms));
        let system =
            self.systems.entry(heartbeat.system.clone()).or_insert_with(|| System::new(now, promised));
        back |= system.record_heartbeat(heartbeat, now);
        let aliases = heartbeat.system_aliases.iter().take(SYSTEMS_MAX);
        system.ids = heartbeat.system.iter().chain(aliases.clone()).cloned().collect();
        let name = &heartbeat.monitor.name;
        let competitor = system.record_sender(heartbeat, now);
        system.record_delay(instance, &heartbeat.timestamp, now);
        let competitor =
            competitor.map(|competitor| OtherSender::Watcher { names: [competitor, name.clone()] });
        if heartbeat.groups.iter().any(|group| group.leader.is_some()) {
            system.groups = heartbeat.groups.iter().take(LIST_MAX).cloned().collect();
        }
        self.match_unnamed_system();
        let renamed = self.follow_renaming(|system| system.quiet);
        back |= renamed.is_some();
        for alias in aliases.cloned().map(Some) {
            // Incidents from an earlier run of this listener.
            if !self.systems.contains_key(&alias) {
                self.reassign_incidents(&alias, &heartbeat.system);
            }
        }
        let mut reported = self.changes_in(heartbeat, now);
        if self.is_late(&heartbeat.system, instance, &heartbeat.timestamp, now) {
            reported.retain(|incident| incident.state == State::Resolved);
        }
        let key = |incident: &ActiveIncident| (incident.incident.clone(), incident.state);
        let keys = reported.iter().map(key).collect();
        let confirmed = self.systems.get_mut(&heartbeat.system).map(|system| system.confirm(instance, keys));
        let confirmed = confirmed.unwrap_or_default();
        reported.retain(|incident| {
            confirmed.contains(&key(incident)) && self.overrides_known(heartbeat, incident, now)
        });
        self.refresh(heartbeat, now);
        let missed =
            reported.into_iter().map(|incident| self.record_missed(incident, heartbeat, now)).collect();
        let formerly = left.or(renamed).flatten();
        Learned { missed, back, formerly, other_sender: competitor.or(other_sender), too_many: false }
    }

    /// How many heartbeats were ignored because 64 other systems were followed already.
    pub fn unfollowed(&self) -> u64 {
        self.unfollowed
    }

    /// Whether another system can be followed. A silent one may be forgotten for it.
    fn has_room(&mut self) -> bool {
        if self.systems.len() < SYSTEMS_MAX {
            return true;
        }
        let quiet = self.systems.iter().filter(|(_, system)| system.quiet);
        let oldest = quiet.min_by_key(|(_, system)| system.last).map(|(id, _)| id.clone());
        oldest.is_some_and(|oldest| self.systems.remove(&oldest).is_some())
    }

    /// Returns the incidents whose state in this heartbeat is not the known one.
    fn changes_in(&self, heartbeat: &Heartbeat, now: Duration) -> Vec<ActiveIncident> {
        let instance = &heartbeat.monitor.instance;
        let is_changed = |incident: &&ActiveIncident| {
            let known = self.known.get(&incident.incident);
            (1..=SEQ_MAX).contains(&incident.seq) && known.is_none_or(|known| known.differs_from(incident))
        };
        let mut reported: Vec<_> =
            heartbeat.active.iter().take(KNOWN_MAX).filter(is_changed).cloned().collect();
        if let Some(system) = self.systems.get(&heartbeat.system) {
            let is_ok = heartbeat.status == Status::Ok;
            let is_disproved = |known: &KnownIncident| {
                let ActiveIncident { check, group, severity, .. } = &known.incident;
                let has_quorum = heartbeat
                    .groups
                    .iter()
                    .any(|it| it.name == *group && heartbeat.shows_every_peer_online(it));
                (*severity == Severity::Critical && heartbeat.is_calm_in(group))
                    || (check == code::META_006 && has_quorum)
            };
            let is_missing = |known: &KnownIncident| {
                is_absent_from_complete_list(heartbeat, &known.incident)
                    && system.would_list(instance, &known.by, now)
            };
            let may_resolve = |known: &&KnownIncident| {
                known.incident.state != State::Resolved
                    && (is_ok || is_disproved(known) || known.ended_as_part || is_missing(known))
                    && !heartbeat.active.iter().any(|one| one.incident == known.incident.incident)
                    && known.system == heartbeat.system
                    && (known.by == *instance
                        || system.has_taken_over_from(instance, &known.by, known.at, now))
            };
            let over = self.known.values().filter(may_resolve).map(|known| known.incident.clone());
            reported.extend(over.map(|incident| ActiveIncident { state: State::Resolved, ..incident }));
        }
        let is_outdated = |shown: &ActiveIncident| {
            self.known.get(&shown.incident).is_some_and(|known| known.is_newer_than(heartbeat, shown, now))
        };
        reported.retain(|shown| !is_outdated(shown));
        reported
    }

    /// Whether what a heartbeat shows of an incident replaces what is known of it: it is newer, or the other
    /// report only claims to be, and no watcher stands behind that.
    fn overrides_known(&self, heartbeat: &Heartbeat, shown: &ActiveIncident, now: Duration) -> bool {
        let Some(known) = self.known.get(&shown.incident) else { return true };
        let is_backed = known.by != heartbeat.monitor.instance
            && self.systems.get(&known.system).is_some_and(|system| system.is_sending(&known.by, now));
        let is_discredited = known.is_far_ahead_of(shown) || now.saturating_sub(known.at) >= SEQ_LEAD_TIMEOUT;
        !known.is_newer_than(heartbeat, shown, now)
            && (shown.seq >= known.incident.seq || (is_discredited && !is_backed))
    }

    /// Makes this watcher the latest source for the incidents that it lists.
    fn refresh(&mut self, heartbeat: &Heartbeat, now: Duration) {
        let order = MessageOrder::of(&heartbeat.epoch, &heartbeat.timestamp);
        for incident in heartbeat.active.iter().take(KNOWN_MAX) {
            let counts = self.overrides_known(heartbeat, incident, now);
            let known = self.known.get_mut(&incident.incident);
            if let Some(known) = known.filter(|known| counts && !known.differs_from(incident)) {
                known.heard = known.last_received_seq(incident);
                known.incident.seq = incident.seq.min(SEQ_MAX);
                known.system.clone_from(&heartbeat.system);
                known.by.clone_from(&heartbeat.monitor.instance);
                (known.order, known.at) = (order.clone(), now);
            }
        }
    }

    fn record_missed(&mut self, incident: ActiveIncident, heartbeat: &Heartbeat, now: Duration) -> Missed {
        let known = self.known.get(&incident.incident);
        let before = known.map(|known| known.incident.state);
        let heard = known.map_or(0, |known| known.last_received_seq(&incident));
        self.store(KnownIncident {
            incident: incident.clone(),
            heard,
            system: heartbeat.system.clone(),
            by: heartbeat.monitor.instance.clone(),
            order: MessageOrder::of(&heartbeat.epoch, &heartbeat.timestamp),
            ended_as_part: false,
            reopened_at: None,
            at: now,
        });
        Missed { incident, before }
    }

    /// Returns another system that was heard since this one's last heartbeat: both use the same subjects.
    fn other_sender(&mut self, system: &Option<String>, now: Duration) -> Option<OtherSender> {
        let before = self.systems.get(system).filter(|system| now <= system.quiet_at())?.last;
        let other = |(id, other): &(&Option<String>, &mut System)| {
            *id != system && !other.reported && !other.quiet && other.last >= before
        };
        let (id, other) = self.systems.iter_mut().find(other)?;
        other.reported = true;
        let (id, began) = (id.clone(), other.began);
        // This report covers both systems.
        let this = self.systems.get_mut(system)?;
        this.reported = true;
        let (system, other) = if began >= this.began { (id, system.clone()) } else { (system.clone(), id) };
        Some(OtherSender::System { system, other })
    }

    fn store(&mut self, mut known: KnownIncident) {
        if let Some(before) = self.known.remove(&known.incident.incident) {
            let reopens = before.incident.state == State::Resolved && known.incident.state != State::Resolved;
            known.reopened_at = if reopens { Some(known.order.1.clone()) } else { before.reopened_at };
        }
        self.known.insert(known.incident.incident.clone(), known);
        if self.known.len() > KNOWN_MAX {
            let age = |known: &KnownIncident| {
                (known.incident.state != State::Resolved, known.incident.severity, known.at)
            };
            let oldest = self.known.iter().min_by_key(|(_, known)| age(known));
            if let Some(id) = oldest.map(|(id, _)| id.clone()) {
                self.known.remove(&id);
            }
        }
    }
}

/// Whether the list of a heartbeat is complete and has no incident about the same subject. An incident that
/// became part of another one is not listed itself, but goes on as long as that one.
fn is_absent_from_complete_list(heartbeat: &Heartbeat, incident: &ActiveIncident) -> bool {
    let is_same = |one: &ActiveIncident| {
        one.check == incident.check && one.group == incident.group && one.peer == incident.peer
    };
    heartbeat.active.len() as u64 == heartbeat.incidents && !heartbeat.active.iter().any(is_same)
}

/// Tells which of two messages of the same watcher was written later: by the epoch number, which grows even
/// if its clock is changed, then by the time. Messages of different watchers cannot be compared.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct MessageOrder(u64, String);

impl MessageOrder {
    fn of(epoch: &EventEpoch, timestamp: &str) -> Self {
        let number = epoch.id.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
        Self(number.unwrap_or(0), timestamp.to_owned())
    }
}

// Names of release ae79cf5.
#[doc(hidden)]
#[deprecated(note = "use `Novelty`")]
pub type Heard = Novelty;

#[cfg(test)]
mod tests;

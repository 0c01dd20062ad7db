//! Tracks incidents on the subscriber's side, from events and heartbeats, and detects missing heartbeats.
//!
//! Suppose that s3 shuts down. The alert about it is published just while its clients are reconnecting, and
//! core NATS delivers only to connected clients, so a subscriber on s3 misses the event. Heartbeats list the
//! open incidents, which lets the subscriber recover a missed alert or resolution.
//!
//! Several systems may share the same subjects, and watchers of one system may be unaware of each other.
//! These invariants keep one sender from wrongly resolving or hiding another's incident:
//!
//! - An incident that is no longer listed is resolved only by the watcher that last reported it, or by a
//!   watcher of the same system that took over after that one went silent.
//! - Messages from different watchers are never ordered by their timestamps. Silence is measured on the
//!   subscriber's own clock.
//! - A system whose ID changes keeps its incidents ([`Heartbeat::system_aliases`]).
//! - No single message can hide what later heartbeats show. They override its `seq` after a few seconds, and
//!   a new interval applies only from its second heartbeat.
//! - Heartbeats that a stalled connection delivers late open no incident.

mod delay;
mod renaming;
mod senders;
mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ActiveAlert, Event, EventEpoch, Heartbeat, SEQ_MAX, Severity, State, Status};
use crate::base::code;
pub(crate) use senders::SavedSystem;
use senders::System;
pub use silence::Quiet;

/// The maximum number of tracked incidents. Resolved incidents are evicted first, then warnings, and in each
/// class the least recently reported.
const KNOWN_MAX: usize = 1_000;
/// The maximum number of tracked systems.
pub(crate) const SYSTEMS_MAX: usize = 64;
/// For this long after an event, heartbeats that were written before it may still arrive.
const REORDER_WINDOW: Duration = Duration::from_secs(5);
/// A watcher that takes over may have missed the last events, so its heartbeats can show a lower `seq` than
/// we have received. For this long, we keep trusting the higher `seq`, provided that it is at most
/// `SEQ_LEAD_MAX` ahead.
const SEQ_LEAD_TIMEOUT: Duration = Duration::from_secs(3);
const SEQ_LEAD_MAX: u64 = 64;

/// A subscriber's record of the incidents and systems that it has received events or heartbeats about.
///
/// Every `now` is the time since the subscriber started, on its own monotonic clock.
///
/// ```
/// use std::time::Duration;
///
/// use metawatch::event::incidents::{Incidents, Novelty};
/// use metawatch::subscriber::Event;
///
/// # fn main() -> Result<(), serde_json::Error> {
/// # let payload = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/events/v1/meta_001-firing-diagnosed.json"));
/// let mut incidents = Incidents::default();
/// let event: Event = serde_json::from_slice(payload)?;
/// let second = Duration::from_secs(1);
/// std::assert_matches!(incidents.event(&event, second), Novelty::News { before: None });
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
    /// The tracked systems, by ID. All watchers that send no system ID count as one system.
    systems: BTreeMap<Option<String>, System>,
    /// Whether we have reported that no heartbeat has arrived since startup.
    initial_silence_reported: bool,
    /// Tracks the heartbeats of a watcher that has seen no servers, and so has no system ID yet.
    unidentified: Option<System>,
    /// No heartbeat is reported as missing before this time, so that a subscriber that was suspended can
    /// first read its backlog.
    caught_up_at: Duration,
    /// How many heartbeats were ignored because `SYSTEMS_MAX` was reached.
    unfollowed: u64,
    /// How much longer than usual to wait for a heartbeat, to allow for a takeover by another watcher.
    pub(crate) extra_wait: Duration,
    /// The poll interval that a watcher gave in its reply on `<prefix>.history`. If it is long, the forwarder
    /// waits longer for the first heartbeat.
    pub(crate) announced_interval: Duration,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct KnownIncident {
    incident: ActiveAlert,
    /// The seq of the last event received, 0 for none.
    heard: u64,
    system: Option<String>,
    /// The instance ID of the watcher that last reported the incident.
    by: String,
    /// The epoch number and timestamp of the last event or heartbeat that reported the incident.
    order: MessageOrder,
    /// Whether the incident was merged into another incident, which has since resolved.
    #[serde(default)]
    ended_as_part: bool,
    /// When the incident last reopened after a resolution, by the watcher's clock. Its `since` is still the
    /// time when it first opened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reopened_at: Option<String>,
    /// When the last event or heartbeat that reported the incident was received.
    #[serde(skip)]
    at: Duration,
}

impl KnownIncident {
    /// Whether `heartbeat` has arrived out of order: the same watcher has just reported this incident in a
    /// message that is at least as new.
    fn is_newer_than(&self, heartbeat: &Heartbeat, shown: &ActiveAlert, now: Duration) -> bool {
        self.by == heartbeat.monitor.instance
            && self.order >= MessageOrder::of(&heartbeat.epoch, &heartbeat.timestamp)
            && now.saturating_sub(self.at) <= REORDER_WINDOW
            && !self.is_far_ahead_of(shown)
    }

    fn is_far_ahead_of(&self, shown: &ActiveAlert) -> bool {
        self.incident.seq.saturating_sub(shown.seq) > SEQ_LEAD_MAX
    }

    /// Whether the heartbeat's entry `shown` has a different state or check than our record, or a higher
    /// severity.
    fn differs_from(&self, shown: &ActiveAlert) -> bool {
        let own = &self.incident;
        shown.state != own.state || shown.severity > own.severity || shown.check != own.check
    }

    /// Returns the `seq` of the last event received for this incident. If the heartbeat's entry `shown` has a
    /// lower `seq`, the event may have been forged. The result is then `shown.seq - 1`, so that real events
    /// aren't discarded as duplicates.
    fn last_received_seq(&self, shown: &ActiveAlert) -> u64 {
        if self.heard > shown.seq { shown.seq.saturating_sub(1) } else { self.heard }
    }
}

/// The known incidents, saved across a restart. Heartbeat senders and their deadlines are not saved, because
/// the next heartbeats supply them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SavedIncidents(Vec<KnownIncident>);

/// Whether a received event is new, a duplicate or invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Novelty {
    /// This event, or a later one of its incident, was received before.
    Duplicate,
    /// The event is new.
    News {
        /// The previous state of the incident; `None` if it was not known.
        before: Option<State>,
    },
    /// The event's `seq` is out of range, so the event is ignored.
    Invalid,
}

/// The result of handling a heartbeat.
#[derive(Clone, Debug, Default)]
pub struct Learned {
    /// Incident changes for which no event arrived, but which two consecutive heartbeats from one watcher
    /// show.
    pub missed: Vec<Missed>,
    /// Whether the system's heartbeats have resumed after [`Incidents::quiet`] reported them missing.
    pub back: bool,
    /// The ID under which the missing heartbeats were reported, if the system's ID has changed since.
    pub formerly: Option<String>,
    /// Set the first time that another system, or a second active watcher, is found to publish on the same
    /// subjects.
    pub other_sender: Option<OtherSender>,
    /// Whether this system is ignored because too many are tracked already. Reported once.
    pub too_many: bool,
}

/// An incident change that was learned from heartbeats, because its event never arrived.
#[derive(Clone, Debug)]
pub struct Missed {
    /// The incident as it is now.
    pub incident: ActiveAlert,
    /// Its previous state; `None` if it was not known.
    pub before: Option<State>,
}

/// An unexpected second source of heartbeats on the subjects that the subscriber listens to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OtherSender {
    /// Watchers of another system. One system's heartbeats never resolve the other's incidents.
    System {
        /// The system whose heartbeats started later; `None` if its watchers have no system ID yet.
        system: Option<String>,
        /// The system whose heartbeats started first.
        other: Option<String>,
    },
    /// A second active watcher of the same system, unaware of the first. One watcher's heartbeats never
    /// resolve the other's incidents.
    Watcher {
        /// The names of both watchers.
        names: [String; 2],
    },
}

impl Incidents {
    /// Restores the incidents that were saved before a restart.
    pub fn restore(saved: SavedIncidents) -> Self {
        let mut incidents = Self::default();
        saved.0.into_iter().take(KNOWN_MAX).for_each(|known| incidents.store(known));
        incidents
    }

    /// Returns the incidents in the form that [`Self::restore`] accepts.
    pub fn save(&self) -> SavedIncidents {
        SavedIncidents(self.known.values().cloned().collect())
    }

    /// Returns the systems that have not been reported as silent, in the form that is saved across a restart.
    pub(crate) fn expected(&self) -> Vec<(Option<String>, SavedSystem)> {
        let heard = self.systems.iter().filter(|(_, system)| !system.quiet);
        heard.map(|(id, system)| (id.clone(), system.save())).collect()
    }

    /// Whether a system is tracked under this ID. A renamed system is tracked only under its new ID.
    pub(crate) fn follows(&self, system: &Option<String>) -> bool {
        self.systems.contains_key(system)
    }

    /// Expects heartbeats from a system that was tracked before this subscriber restarted.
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

    pub(crate) fn get(&self, incident: &str) -> Option<&ActiveAlert> {
        self.known.get(incident).map(|known| &known.incident)
    }

    /// Returns the time at which an incident last reopened after a resolution.
    pub(crate) fn reopened_at(&self, incident: &str) -> Option<&str> {
        self.known.get(incident)?.reopened_at.as_deref()
    }

    /// Returns what is known of an incident, if it belongs to this system.
    pub(crate) fn of_system(&self, incident: &str, system: &Option<String>) -> Option<&ActiveAlert> {
        self.known.get(incident).filter(|known| known.system == *system).map(|known| &known.incident)
    }

    /// Returns the ID and `seq` of each incident for which the heartbeat reveals a missed event. The `seq` of
    /// a missed resolution is unknown, and is returned as 0.
    pub(crate) fn gaps(&self, heartbeat: &Heartbeat) -> BTreeSet<(String, u64)> {
        let heard =
            |incident: &ActiveAlert| self.known.get(&incident.incident).map_or(0, |known| known.heard);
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

    /// Whether an event belongs to a resolved incident and does not reopen it.
    pub(crate) fn is_past(&self, event: &Event) -> bool {
        let over = self.known.get(&event.incident).filter(|known| known.incident.state == State::Resolved);
        over.is_some_and(|known| event.seq <= known.incident.seq || event.state == State::Resolved)
    }

    /// Whether a message written at `timestamp` took much longer to arrive than its sender's heartbeats
    /// usually do.
    pub(crate) fn is_late(
        &self,
        system: &Option<String>,
        instance: &str,
        timestamp: &str,
        now: Duration,
    ) -> bool {
        self.systems.get(system).is_some_and(|system| system.delay_of(instance).is_late(timestamp, now))
    }

    /// Whether we missed the start of this event's incident: the preceding event never arrived, and no
    /// earlier event or heartbeat showed the incident as open.
    pub(crate) fn missed_start_of(&self, event: &Event) -> bool {
        let Some(KnownIncident { incident, heard, .. }) = self.known.get(&event.incident) else {
            return event.seq > 1;
        };
        match incident.state {
            State::Resolved => event.seq > incident.seq + 1,
            // A heartbeat may have listed this `seq` before the event arrived. The start still counts as
            // missed if we never received the preceding event.
            State::Suspected | State::Firing => event.seq == incident.seq && event.seq > heard + 1,
        }
    }

    /// Handles a received event.
    pub fn event(&mut self, event: &Event, now: Duration) -> Novelty {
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
        // Record the sender as the last watcher to report each incident that it has merged into this one, so
        // that its heartbeats can resolve those incidents too.
        for merged in &event.merged {
            if let Some(known) = self.known.get_mut(merged) {
                known.system.clone_from(system);
                known.by.clone_from(by);
                (known.order, known.at) = (order.clone(), now);
                known.ended_as_part = event.state == State::Resolved;
            }
        }
        self.store(KnownIncident {
            incident: ActiveAlert::reported_by(event),
            heard: event.seq,
            system: system.clone(),
            by: by.clone(),
            order,
            ended_as_part: false,
            reopened_at: None,
            at: now,
        });
        Novelty::News { before }
    }

    /// Handles a heartbeat, and returns the incident changes whose events were missed. A change must appear
    /// in two consecutive heartbeats from the same watcher, because its event may still be on the way.
    ///
    /// An incident that is not listed is resolved only if the status is `ok`, if it is critical and the
    /// heartbeat is `calm`, if the list is complete, or if it was merged into an incident that has resolved.
    /// A lost quorum is also resolved if every peer is online. An incident that stays listed for seconds
    /// after an event resolved it is reopened, whatever the seq of that event.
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
        let competitor =
            competitor.map(|competitor| OtherSender::Watcher { names: [competitor, name.clone()] });
        let renamed = self.follow_renaming(|system| system.quiet);
        back |= renamed.is_some();
        for alias in aliases.cloned().map(Some) {
            // Move incidents from the system's alias to its current ID. Those restored after a restart may
            // still be filed under a former ID.
            if !self.systems.contains_key(&alias) {
                self.reassign_incidents(&alias, &heartbeat.system);
            }
        }
        let mut reported = self.changes_in(heartbeat, now);
        if self.is_late(&heartbeat.system, instance, &heartbeat.timestamp, now) {
            reported.retain(|incident| incident.state == State::Resolved);
        }
        let key = |incident: &ActiveAlert| (incident.incident.clone(), incident.state);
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

    /// Returns the open incidents in a blind heartbeat whose latest event was missed. The sender sees no peer,
    /// so it can't show that an incident has resolved, or that a resolution was wrong.
    pub(crate) fn missed_in_blind(&mut self, heartbeat: &Heartbeat, now: Duration) -> Vec<Missed> {
        let Heartbeat { system, monitor, timestamp, .. } = heartbeat;
        if !self.follows(system) || self.is_late(system, &monitor.instance, timestamp, now) {
            return Vec::new();
        }
        let mut reported = self.changes_in(heartbeat, now);
        reported.retain(|shown| {
            shown.state != State::Resolved && self.get(&shown.incident).is_none_or(|it| it.seq < shown.seq)
        });
        reported.into_iter().map(|incident| self.record_missed(incident, heartbeat, now)).collect()
    }

    /// How many heartbeats were ignored because 64 other systems were tracked already.
    pub fn unfollowed(&self) -> u64 {
        self.unfollowed
    }

    /// Whether another system can be tracked. At the limit, this evicts the system that has been silent
    /// longest, if any.
    fn has_room(&mut self) -> bool {
        if self.systems.len() < SYSTEMS_MAX {
            return true;
        }
        let quiet = self.systems.iter().filter(|(_, system)| system.quiet);
        let oldest = quiet.min_by_key(|(_, system)| system.last).map(|(id, _)| id.clone());
        oldest.is_some_and(|oldest| self.systems.remove(&oldest).is_some())
    }

    /// Returns the incidents that have opened, changed or resolved according to this heartbeat.
    fn changes_in(&self, heartbeat: &Heartbeat, now: Duration) -> Vec<ActiveAlert> {
        let instance = &heartbeat.monitor.instance;
        let is_changed = |incident: &&ActiveAlert| {
            let known = self.known.get(&incident.incident);
            (1..=SEQ_MAX).contains(&incident.seq) && known.is_none_or(|known| known.differs_from(incident))
        };
        let mut reported: Vec<_> =
            heartbeat.active.iter().take(KNOWN_MAX).filter(is_changed).cloned().collect();
        if let Some(system) = self.systems.get(&heartbeat.system) {
            let is_ok = heartbeat.status == Status::Ok;
            let is_disproved = |known: &KnownIncident| {
                let ActiveAlert { check, group, severity, .. } = &known.incident;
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
            reported.extend(over.map(|incident| ActiveAlert { state: State::Resolved, ..incident }));
        }
        let is_outdated = |shown: &ActiveAlert| {
            self.known.get(&shown.incident).is_some_and(|known| known.is_newer_than(heartbeat, shown, now))
        };
        reported.retain(|shown| !is_outdated(shown));
        reported
    }

    /// Whether the heartbeat's entry `shown` should replace our record of the incident. The entry wins if it
    /// is at least as new. An entry with a lower `seq` wins if ours may be forged: it is far ahead or has
    /// gone unconfirmed for seconds, and did not come from another live watcher.
    fn overrides_known(&self, heartbeat: &Heartbeat, shown: &ActiveAlert, now: Duration) -> bool {
        let Some(known) = self.known.get(&shown.incident) else { return true };
        let is_backed = known.by != heartbeat.monitor.instance
            && self.systems.get(&known.system).is_some_and(|system| system.is_sending(&known.by, now));
        let is_discredited = known.is_far_ahead_of(shown) || now.saturating_sub(known.at) >= SEQ_LEAD_TIMEOUT;
        !known.is_newer_than(heartbeat, shown, now)
            && (shown.seq >= known.incident.seq || (is_discredited && !is_backed))
    }

    /// Records the heartbeat's sender as the last watcher to report each listed incident that is unchanged.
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

    fn record_missed(&mut self, incident: ActiveAlert, heartbeat: &Heartbeat, now: Duration) -> Missed {
        let known = self.known.get(&incident.incident);
        let before = known.map(|known| known.incident.state);
        let heard = known.map_or(0, |known| known.last_received_seq(&incident));
        self.store(KnownIncident {
            incident: incident.without_page(),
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

    /// Detects another system on our subjects, by finding its heartbeat between two heartbeats from `system`.
    /// Each such system is reported only once.
    fn other_sender(&mut self, system: &Option<String>, now: Duration) -> Option<OtherSender> {
        let before = self.systems.get(system).filter(|system| now <= system.quiet_at())?.last;
        let other = |(id, other): &(&Option<String>, &mut System)| {
            *id != system && !other.reported && !other.quiet && other.last >= before
        };
        let (id, other) = self.systems.iter_mut().find(other)?;
        other.reported = true;
        let (id, began) = (id.clone(), other.began);
        // Mark this system too, so that the same pair of systems isn't reported again.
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

/// Whether the heartbeat lists all open incidents, and none has the same check, group and peer as `incident`.
/// IDs aren't compared, because a merged incident is not listed itself but stays open as long as the incident
/// that absorbed it.
fn is_absent_from_complete_list(heartbeat: &Heartbeat, incident: &ActiveAlert) -> bool {
    let is_same = |one: &ActiveAlert| {
        one.check == incident.check && one.group == incident.group && one.peer == incident.peer
    };
    heartbeat.active.len() as u64 == heartbeat.incidents && !heartbeat.active.iter().any(is_same)
}

/// Orders the messages of one watcher: first by epoch number, which is immune to clock changes, and then by
/// timestamp. Messages from different watchers cannot be compared.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct MessageOrder(u64, String);

impl MessageOrder {
    fn of(epoch: &EventEpoch, timestamp: &str) -> Self {
        let number = epoch.id.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
        Self(number.unwrap_or(0), timestamp.to_owned())
    }
}

#[cfg(test)]
mod tests;

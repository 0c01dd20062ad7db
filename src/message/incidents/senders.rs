//! Tracks which watchers send heartbeats for which system, and when the next heartbeat is overdue. All times
//! are on the subscriber's own clock. A *sender* is one watcher process, identified by its instance ID. A
//! system is *quiet* once its heartbeats have been reported as missing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::delay::DeliveryDelay;
use crate::base::rules::UNSHOWN_MAX;
use crate::base::system_id::looks_generated;
use crate::message::{BLIND_MAX, Heartbeat, State, Status};

/// The maximum number of tracked watchers per system.
const SENDERS_MAX: usize = 32;
/// How long after startup to wait for the first heartbeat before reporting that monitoring has stopped.
pub(super) const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(15);
/// A heartbeat is overdue after three times the observed gap between heartbeats, clamped to these bounds. The
/// timeout is never less than four announced intervals, because a takeover can take three.
const QUIET_MIN: Duration = Duration::from_secs(10);
const QUIET_MAX: Duration = Duration::from_mins(1);
/// How many of the recent gaps between heartbeats are kept to compute the heartbeat timeout. It uses the
/// second longest gap. The shorter ones mislead because watchers poll faster while they suspect a fault, and
/// the longest may be an outlier.
const GAPS_KEPT: usize = 8;
/// The upper limit on a heartbeat's `interval_ms` when the timeout is computed from it.
const INTERVAL_MAX: Duration = Duration::from_hours(1);
/// Two watchers count as active at the same time once their heartbeats have alternated this many times
/// without a silence. A single alternation isn't enough, because it can happen in a normal takeover.
const INTERLEAVINGS_MIN: u32 = 3;

/// A system whose heartbeats are received.
#[derive(Clone, Debug, Default)]
pub(super) struct System {
    /// When the system's heartbeats started, or resumed after a silence.
    pub(super) began: Duration,
    pub(super) last: Duration,
    /// Whether the system's heartbeats have been reported as missing.
    pub(super) quiet: bool,
    /// Whether we have already reported that another system uses the same subjects.
    pub(super) reported: bool,
    /// The system ID and the aliases in the last heartbeat.
    pub(super) ids: BTreeSet<String>,
    recent_gaps: VecDeque<Duration>,
    /// The heartbeat interval, initially as announced in the first heartbeat. It changes only when two
    /// consecutive heartbeats announce the same new value.
    pub(super) promised: Duration,
    last_announced_interval: Option<Duration>,
    senders: BTreeMap<String, HeartbeatSender>,
    /// While the watcher sees no meta group: the arrival times of its first and latest heartbeat in that
    /// condition. A normal heartbeat clears this.
    blind: Option<(Duration, Duration)>,
}

/// What a subscriber saves about a system, so that it can detect missing heartbeats after its own restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedSystem {
    ids: BTreeSet<String>,
    promised: Duration,
}

/// A watcher that sends heartbeats for the system.
#[derive(Clone, Debug, Default)]
struct HeartbeatSender {
    name: String,
    /// When the watcher's heartbeats started, or resumed after a silence.
    began: Duration,
    last: Duration,
    /// Incident changes that the last heartbeat showed, but for which no event has arrived. They are applied
    /// only if the next heartbeat shows them too.
    unconfirmed_changes: BTreeSet<(String, State)>,
    /// For each other watcher, how often its heartbeats arrived between two heartbeats from this sender.
    interleavings: BTreeMap<String, u32>,
    /// The instance IDs of the watchers that were active at the same time as this sender, unaware of it.
    competitors: BTreeSet<String>,
    delay: DeliveryDelay,
}

impl System {
    pub(super) fn new(now: Duration, promised: Duration) -> Self {
        Self { began: now, last: now, promised, ..Self::default() }
    }

    pub(super) fn save(&self) -> SavedSystem {
        SavedSystem { ids: self.ids.clone(), promised: self.promised }
    }

    pub(super) fn restore(SavedSystem { ids, promised }: SavedSystem) -> Self {
        Self {
            ids,
            last_announced_interval: Some(promised),
            ..Self::new(Duration::ZERO, promised.max(FIRST_HEARTBEAT_TIMEOUT / 4))
        }
    }

    /// How long to wait for a heartbeat before it is overdue.
    pub(super) fn timeout(&self) -> Duration {
        let mut recent_gaps = Vec::from(self.recent_gaps.clone());
        recent_gaps.sort_unstable();
        let gap = recent_gaps.get(recent_gaps.len().saturating_sub(2)).copied().unwrap_or_default();
        gap.saturating_mul(3).clamp(QUIET_MIN, QUIET_MAX).max(timeout_for_interval(self.promised))
    }

    /// Returns the time at which the next heartbeat becomes overdue.
    pub(super) fn quiet_at(&self) -> Duration {
        self.overdue_at(Duration::ZERO)
    }

    /// Returns the time at which the next heartbeat becomes overdue, allowing `extra_wait` for a takeover.
    pub(super) fn overdue_at(&self, extra_wait: Duration) -> Duration {
        let (first, latest) = self.blind.unwrap_or((self.last, self.last));
        if latest.saturating_sub(first) >= BLIND_MAX {
            return latest;
        }
        latest.saturating_add(self.timeout()).saturating_add(extra_wait)
    }

    /// Records a heartbeat from a watcher that sees no meta group. Such heartbeats postpone the report that
    /// monitoring has stopped, but only for `BLIND_MAX`.
    pub(super) fn record_blind_heartbeat(&mut self, now: Duration) {
        let (first, latest) = self.blind.get_or_insert((now, now));
        if latest.saturating_sub(*first) < BLIND_MAX {
            *latest = now;
        }
    }

    /// Whether `other` was really this system under the temporary ID `id`, which this system's heartbeats now
    /// list. A watcher generates a temporary ID if it starts without saved state during a partition.
    pub(super) fn has_absorbed(&self, id: &str, other: &Self) -> bool {
        let has_outlived = self.began < other.began && self.last > other.last;
        !self.quiet && has_outlived && looks_generated(id) && self.ids.contains(id)
    }

    /// Whether this system is the silent system `other` under a new ID: the two share an ID or alias, and
    /// this system started when `other` stopped. Their heartbeats may overlap briefly during a takeover.
    pub(super) fn continues(&self, other: &Self) -> bool {
        let began_then = self.began.saturating_add(other.timeout()) >= other.last;
        !self.quiet && began_then && !self.ids.is_disjoint(&other.ids)
    }

    /// Adopts the heartbeat interval of `other`, which is this system under its former ID. Otherwise a single
    /// heartbeat with a new ID could change the heartbeat timeout.
    pub(super) fn inherit_interval(&mut self, other: &Self) {
        if self.recent_gaps.is_empty() {
            self.promised = other.promised;
        }
    }

    /// Whether this watcher has sent more than one heartbeat, and is not overdue.
    pub(super) fn is_sending(&self, instance: &str, now: Duration) -> bool {
        let sender = self.senders.get(instance);
        sender.is_some_and(|it| it.last > it.began && now.saturating_sub(it.last) <= self.timeout())
    }

    /// Records a heartbeat. Returns true if this system's heartbeats had been reported as missing.
    pub(super) fn record_heartbeat(&mut self, heartbeat: &Heartbeat, now: Duration) -> bool {
        let promised = Duration::from_millis(heartbeat.interval_ms);
        let is_late = self.delay_of(&heartbeat.monitor.instance).is_late(&heartbeat.timestamp, now);
        if now > self.quiet_at() {
            self.began = now;
        }
        if self.last_announced_interval.replace(promised) == Some(promised) {
            self.promised = promised;
        }
        let gap = now.saturating_sub(std::mem::replace(&mut self.last, now));
        let back = std::mem::take(&mut self.quiet);
        let was_blind = self.blind.take().is_some();
        // Record only normal gaps between heartbeats. A gap caused by an outage or by a suspension of this
        // process would inflate the heartbeat timeout.
        if !back && !was_blind && !is_late && !self.senders.is_empty() {
            if self.recent_gaps.len() >= GAPS_KEPT {
                self.recent_gaps.pop_front();
            }
            self.recent_gaps.push_back(gap);
        }
        back
    }

    /// Records the heartbeat's sender as active. If a second watcher is active and the two are unaware of
    /// each other, returns the name of the second watcher, but only the first time.
    pub(super) fn record_sender(&mut self, heartbeat: &Heartbeat, now: Duration) -> Option<String> {
        let (instance, name) = (heartbeat.monitor.instance.as_str(), &heartbeat.monitor.name);
        // Alternating heartbeats from two watchers count as a conflict only while nothing is critical. During
        // a partition, each side rightly has an active watcher, and we may receive heartbeats from both.
        let is_healthy = heartbeat.calm || heartbeat.status == Status::Ok;
        let timeout = self.timeout();
        let before = self.senders.get(instance).map(|sender| sender.last);
        let since = before.filter(|before| now.saturating_sub(*before) <= timeout);
        let between: Vec<(String, String)> = self
            .senders
            .iter()
            .filter(|(other, sender)| {
                is_healthy && *other != instance && since.is_some_and(|since| sender.last > since)
            })
            .map(|(other, sender)| (other.clone(), sender.name.clone()))
            .collect();
        let delay = self.delay_of(instance);
        if before.is_none() {
            self.make_room();
        }
        let new = || HeartbeatSender { name: name.clone(), delay, ..HeartbeatSender::default() };
        let sender = self.senders.entry(instance.to_owned()).or_insert_with(new);
        sender.last = now;
        sender.delay.record(&heartbeat.timestamp, now);
        if since.is_none() {
            sender.interleavings.clear();
            sender.began = now;
        }
        let mut competitor = None;
        for (other, name) in between {
            let interleavings = sender.interleavings.entry(other.clone()).or_default();
            *interleavings = interleavings.saturating_add(1);
            // Report one competing watcher per heartbeat. Later heartbeats report the rest.
            if *interleavings >= INTERLEAVINGS_MIN
                && competitor.is_none()
                && sender.competitors.insert(other.clone())
            {
                competitor = Some((other, name));
            }
        }
        let (other, name) = competitor?;
        let new =
            self.senders.get_mut(&other).is_some_and(|other| other.competitors.insert(instance.to_owned()));
        new.then_some(name)
    }

    /// Returns a watcher's usual delivery delay. A new watcher starts with the delay of the most recent
    /// sender, so its first messages can seem late if their clocks differ.
    pub(super) fn delay_of(&self, instance: &str) -> DeliveryDelay {
        let last = || self.senders.values().max_by_key(|sender| sender.last);
        self.senders.get(instance).or_else(last).map(|sender| sender.delay).unwrap_or_default()
    }

    /// Makes room for another watcher by forgetting the one that has been silent for longest.
    fn make_room(&mut self) {
        if self.senders.len() >= SENDERS_MAX {
            let oldest = self.senders.iter().min_by_key(|(_, sender)| sender.last);
            if let Some(oldest) = oldest.map(|(instance, _)| instance.clone()) {
                self.forget(&oldest);
            }
        }
    }

    /// Removes a watcher, and the other watchers' references to it. Returns whether this system still has other
    /// watchers.
    pub(super) fn forget(&mut self, instance: &str) -> bool {
        self.senders.remove(instance);
        for sender in self.senders.values_mut() {
            sender.interleavings.remove(instance);
            sender.competitors.remove(instance);
        }
        !self.senders.is_empty()
    }

    pub(super) fn has_sender(&self, instance: &str) -> bool {
        self.senders.contains_key(instance)
    }

    /// Whether the watcher `instance` has taken over from `other`, and so may resolve an incident that
    /// `other` last reported at the time `reported`. This requires that `other` has since timed out, and that
    /// the two were never active side by side.
    pub(super) fn has_taken_over_from(
        &self,
        instance: &str,
        other: &str,
        reported: Duration,
        now: Duration,
    ) -> bool {
        let heard = self.senders.get(other).map_or(reported, |other| other.last.max(reported));
        let competitors = self.senders.get(instance).is_some_and(|sender| sender.competitors.contains(other));
        !competitors && now.saturating_sub(heard) > self.timeout()
    }

    /// Whether the watcher `instance` has had time to learn of an incident that `other` last reported. A
    /// watcher that takes over without its predecessor's state must detect the fault itself. We allow
    /// `UNSHOWN_MAX` for that, which is how long `other` would keep the alert open without evidence.
    pub(super) fn would_list(&self, instance: &str, other: &str, now: Duration) -> bool {
        let began = self.senders.get(instance).map_or(now, |sender| sender.began);
        instance == other || now.saturating_sub(began) >= UNSHOWN_MAX
    }

    /// Stores the incident changes that a heartbeat shows, and returns those that the sender's previous
    /// heartbeat also showed.
    pub(super) fn confirm(
        &mut self,
        instance: &str,
        reported: BTreeSet<(String, State)>,
    ) -> BTreeSet<(String, State)> {
        let Some(sender) = self.senders.get_mut(instance) else { return BTreeSet::new() };
        let before = std::mem::replace(&mut sender.unconfirmed_changes, reported);
        before.intersection(&sender.unconfirmed_changes).cloned().collect()
    }
}

/// Returns the minimum heartbeat timeout for a watcher with this interval.
pub(super) fn timeout_for_interval(interval: Duration) -> Duration {
    interval.min(INTERVAL_MAX).saturating_mul(4)
}

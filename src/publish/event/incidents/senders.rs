//! Tracks which watchers send heartbeats for which system, and when the next heartbeat is overdue. All times
//! are on the receiver's own clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::delay::DeliveryDelay;
use crate::base::rules::UNSHOWN_MAX;
use crate::decide::alert::State;
use crate::publish::event::EventGroup;
use crate::publish::event::heartbeat::{BLIND_MAX, Heartbeat, Status};

/// The largest number of watchers of one system that are followed.
const SENDERS_MAX: usize = 32;
/// Without a heartbeat for this long after the start, nobody seems to watch.
pub(super) const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(15);
/// Heartbeats are overdue after three times their spacing, within these bounds, but not before four times the
/// spacing that they promise: another watcher may need three spacings to take over.
const QUIET_MIN: Duration = Duration::from_secs(10);
const QUIET_MAX: Duration = Duration::from_secs(60);
/// How many spacings are remembered. The second longest counts: suspicions make watchers faster, and a single gap
/// must not delay the report of the next silence.
const GAPS_KEPT: usize = 8;
/// The longest spacing that a promise may claim.
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// A takeover makes another watcher send once between two heartbeats of the first. If that happens this many
/// times without a silence in between, it is no takeover: both are permanently active.
const INTERLEAVINGS_MIN: u32 = 3;

/// A system whose heartbeats are received.
#[derive(Clone, Debug)]
pub(super) struct System {
    /// When it was first heard, or first heard again after a silence.
    pub(super) began: Duration,
    pub(super) last: Duration,
    /// Whether its silence was reported.
    pub(super) quiet: bool,
    /// Whether it was reported that another system uses the same subjects.
    pub(super) reported: bool,
    /// The ids that its last heartbeat told: its own and the others.
    pub(super) ids: BTreeSet<String>,
    /// The groups of its last heartbeat that showed a leader.
    pub(super) groups: Vec<EventGroup>,
    /// For watchers without a system id: the id of a system that has shown the same groups.
    pub(super) twin: Option<String>,
    recent_gaps: VecDeque<Duration>,
    /// The spacing that two heartbeats in a row have promised; before that, the first one.
    pub(super) promised: Duration,
    /// What the last heartbeat promised.
    last_announced_interval: Option<Duration>,
    senders: BTreeMap<String, HeartbeatSender>,
    /// When the first and the latest heartbeat of a blind watcher arrived, if only such have arrived since `last`.
    blind: Option<(Duration, Duration)>,
}

/// What a listener keeps of a system over its own restart, so that it misses its heartbeats afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedSystem {
    ids: BTreeSet<String>,
    twin: Option<String>,
    promised: Duration,
}

/// A watcher that sends heartbeats for the system.
#[derive(Clone, Debug)]
struct HeartbeatSender {
    name: String,
    /// Since when it has been heard without a silence.
    began: Duration,
    last: Duration,
    /// What its last heartbeat reported but no event did. It counts only if the next heartbeat repeats it.
    unconfirmed_changes: BTreeSet<(String, State)>,
    /// How often each other watcher sent between two of its heartbeats.
    interleavings: BTreeMap<String, u32>,
    /// The watchers that are active at the same time, without either knowing of the other.
    competitors: BTreeSet<String>,
    delay: DeliveryDelay,
}

impl System {
    pub(super) fn new(now: Duration, promised: Duration) -> Self {
        Self {
            began: now,
            last: now,
            quiet: false,
            reported: false,
            ids: BTreeSet::new(),
            groups: Vec::new(),
            twin: None,
            recent_gaps: VecDeque::new(),
            promised,
            last_announced_interval: None,
            senders: BTreeMap::new(),
            blind: None,
        }
    }

    pub(super) fn save(&self) -> SavedSystem {
        SavedSystem { ids: self.ids.clone(), twin: self.twin.clone(), promised: self.promised }
    }

    pub(super) fn restore(SavedSystem { ids, twin, promised }: SavedSystem) -> Self {
        Self {
            ids,
            twin,
            last_announced_interval: Some(promised),
            ..Self::new(Duration::ZERO, promised.max(FIRST_HEARTBEAT_TIMEOUT / 4))
        }
    }

    /// Whether both show the same groups. If they were heard side by side, the leaders must agree too,
    /// because the names of clusters repeat from system to system.
    pub(super) fn has_same_groups(&self, other: &Self) -> bool {
        let in_turn = self.began > other.last || other.began > self.last;
        let is_same = |(one, two): (&EventGroup, &EventGroup)| {
            (&one.domain, &one.clusters, one.size) == (&two.domain, &two.clusters, two.size)
                && (one.leader == two.leader || (in_turn && (self.quiet || other.quiet)))
        };
        !self.groups.is_empty()
            && self.groups.len() == other.groups.len()
            && self.groups.iter().zip(&other.groups).all(is_same)
    }

    /// How long to wait for a heartbeat before it is overdue.
    pub(super) fn timeout(&self) -> Duration {
        let mut recent_gaps = Vec::from(self.recent_gaps.clone());
        recent_gaps.sort_unstable();
        let gap = recent_gaps.get(recent_gaps.len().saturating_sub(2)).copied().unwrap_or_default();
        gap.saturating_mul(3).clamp(QUIET_MIN, QUIET_MAX).max(timeout_for_interval(self.promised))
    }

    /// When the next heartbeat is overdue.
    pub(super) fn quiet_at(&self) -> Duration {
        self.overdue_at(Duration::ZERO)
    }

    /// The same, with an extra wait for a watcher that takes over.
    pub(super) fn overdue_at(&self, extra_wait: Duration) -> Duration {
        let (first, latest) = self.blind.unwrap_or((self.last, self.last));
        if latest.saturating_sub(first) >= BLIND_MAX {
            return latest;
        }
        latest.saturating_add(self.timeout()).saturating_add(extra_wait)
    }

    /// Records the heartbeat of a blind watcher. Once they have lasted too long, further ones put nothing off.
    pub(super) fn record_blind_heartbeat(&mut self, now: Duration) {
        let (first, latest) = self.blind.get_or_insert((now, now));
        if latest.saturating_sub(*first) < BLIND_MAX {
            *latest = now;
        }
    }

    /// Whether a watcher of this system has made up `id` for `other`, as after a start without state behind a cut.
    pub(super) fn has_absorbed(&self, id: &str, other: &Self) -> bool {
        let has_outlived = self.began < other.began && self.last > other.last;
        !self.quiet && has_outlived && crate::publish::system::looks_generated(id) && self.ids.contains(id)
    }

    /// Whether this is the silent system `other` under another id: the two share one, and this one began when
    /// that one fell silent. While one watcher takes over from another, both may be heard for a moment.
    /// Twins are heard side by side for as long as an upgrade takes.
    pub(super) fn continues(&self, other: &Self) -> bool {
        let began_then = self.began.saturating_add(other.timeout()) >= other.last;
        let names = |one: &Self, two: &Self| one.twin.as_ref().is_some_and(|twin| two.ids.contains(twin));
        let are_twins = names(self, other) || names(other, self);
        !self.quiet && (are_twins || (began_then && !self.ids.is_disjoint(&other.ids)))
    }

    /// Takes the place of another system. A single heartbeat does not change the spacing that that one promised.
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

    /// Records a heartbeat. Returns true if it ends a silence that was reported.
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
        // The length of a silence does not count as spacing, nor does a time in which we were suspended.
        if !back && !was_blind && !is_late && !self.senders.is_empty() {
            if self.recent_gaps.len() >= GAPS_KEPT {
                self.recent_gaps.pop_front();
            }
            self.recent_gaps.push_back(gap);
        }
        back
    }

    /// Records that the watcher of this heartbeat is active. Returns, once, the name of another active watcher if
    /// neither knows of the other.
    pub(super) fn record_sender(&mut self, heartbeat: &Heartbeat, now: Duration) -> Option<String> {
        let (instance, name) = (heartbeat.monitor.instance.as_str(), &heartbeat.monitor.name);
        // During an outage, each side of a cut has an active watcher, and we may hear both.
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
        let sender =
            self.senders.entry(instance.to_owned()).or_insert_with(|| HeartbeatSender::new(name, delay, now));
        sender.last = now;
        if since.is_none() {
            sender.interleavings.clear();
            sender.began = now;
        }
        let mut competitor = None;
        for (other, name) in between {
            let interleavings = sender.interleavings.entry(other.clone()).or_default();
            *interleavings = interleavings.saturating_add(1);
            // One is reported at a time; the others follow with the next heartbeats.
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

    /// Returns how long the messages of a watcher usually take. A new one is measured against the one that was heard
    /// last. If their clocks differ, its first messages seem late.
    pub(super) fn delay_of(&self, instance: &str) -> DeliveryDelay {
        let last = || self.senders.values().max_by_key(|sender| sender.last);
        self.senders.get(instance).or_else(last).map(|sender| sender.delay).unwrap_or_default()
    }

    pub(super) fn record_delay(&mut self, instance: &str, timestamp: &str, now: Duration) {
        self.senders.get_mut(instance).into_iter().for_each(|sender| sender.delay.record(timestamp, now));
    }

    /// Makes room for another watcher by forgetting the one that has been silent for longest.
    fn make_room(&mut self) {
        if self.senders.len() >= SENDERS_MAX {
            let oldest = self.senders.iter().min_by_key(|(_, sender)| sender.last);
            if let Some(oldest) = oldest.map(|(instance, _)| instance.clone()) {
                self.remove(&oldest);
            }
        }
    }

    /// Removes a watcher, also from what is remembered of the others beside it.
    fn remove(&mut self, instance: &str) {
        self.senders.remove(instance);
        for sender in self.senders.values_mut() {
            sender.interleavings.remove(instance);
            sender.competitors.remove(instance);
        }
    }

    pub(super) fn has_sender(&self, instance: &str) -> bool {
        self.senders.contains_key(instance)
    }

    /// Forgets a watcher that now belongs to another system. Returns whether any other is left.
    pub(super) fn forget(&mut self, instance: &str) -> bool {
        self.remove(instance);
        !self.senders.is_empty()
    }

    /// Whether `instance` may end an incident that `other` reported last, at the time `reported`. It may only
    /// if `other` has been silent since then and the two were never active side by side.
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

    /// Whether `instance` would list an incident that `other` reported last if it were still open. A watcher
    /// that takes over may have started without the state of `other`. Then it must see the fault itself, and
    /// gets as much time for that as `other` would wait for any sign of it.
    pub(super) fn would_list(&self, instance: &str, other: &str, now: Duration) -> bool {
        let began = self.senders.get(instance).map_or(now, |sender| sender.began);
        instance == other || now.saturating_sub(began) >= UNSHOWN_MAX
    }

    /// Returns what both this heartbeat and the previous one of the same watcher report.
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

/// How long to wait for the heartbeat of a watcher with this interval, at least.
pub(super) fn timeout_for_interval(interval: Duration) -> Duration {
    interval.min(INTERVAL_MAX).saturating_mul(4)
}

impl HeartbeatSender {
    fn new(name: &str, delay: DeliveryDelay, now: Duration) -> Self {
        Self {
            name: name.to_owned(),
            began: now,
            last: now,
            unconfirmed_changes: BTreeSet::new(),
            interleavings: BTreeMap::new(),
            competitors: BTreeSet::new(),
            delay,
        }
    }
}

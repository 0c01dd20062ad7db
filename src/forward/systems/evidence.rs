//! Allows a resolution only while the latest heartbeat confirms it.
//!
//! All forwarders share the receivers. Suppose that a resolution is delayed in a queue or a stalled
//! connection, and meanwhile a forwarder on the other side of a partition reopens the page. The old
//! resolution would close that page, and the other side would never notice.
//!
//! A resolution therefore waits in three cases: no heartbeats arrive, the heartbeats show no quorum, or they
//! list the same alert as critical or suspected. In the last two cases, the wait is limited to `VERDICT_WAIT`
//! unless a critical alert confirms the fault.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Systems;
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::forward::identity::AlertIdentity;
use crate::message::incidents::SYSTEMS_MAX;
use crate::message::{ActiveAlert, EventGroup, Heartbeat, Severity, State};

/// A heartbeat can confirm resolutions for this many heartbeat intervals. If a partition begins right after
/// the heartbeat, a forwarder on the other side can't have reopened a page within that time.
const CURRENT_FOR_INTERVALS: u32 = 2;
/// How long a resolution waits for the watcher to confirm or clear another possible fault. Only time with
/// fresh heartbeats counts, because no verdict can arrive without them.
pub(in crate::forward) const VERDICT_WAIT: Duration = Duration::from_secs(30);

/// What an alert is about, whatever its severity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::forward) struct AlertSubject {
    system: Option<String>,
    /// `None` for the alert about missing heartbeats.
    group: Option<String>,
    check: Option<String>,
    peer: Option<String>,
}

impl AlertSubject {
    pub(in crate::forward) fn of(identity: &AlertIdentity) -> Self {
        let AlertIdentity { system, group, peer, check, .. } = identity.clone();
        Self { system, group, check, peer }
    }

    fn in_any_system(&self) -> Self {
        Self { system: None, ..self.clone() }
    }
}

/// What a system's latest heartbeat says about which resolutions are safe to send. Delayed heartbeats are
/// ignored, because they may be outdated.
#[derive(Clone, Debug, Default)]
pub(in crate::forward) struct LastHeartbeat {
    /// The arrival time of the latest heartbeat or resolved event, ignoring late ones. `None` if no heartbeat
    /// has arrived since startup or `invalidate`, or if no peer responds to the watcher.
    received_at: Option<Stamp>,
    current_for: Duration,
    /// The system's other IDs, for example from before a rename. A page keeps the system ID under which it
    /// was opened, so its resolution may carry one of these.
    aliases: BTreeSet<Option<String>>,
    groups_awaiting_a_verdict: BTreeSet<String>,
    /// The heartbeat's reasons to delay resolutions, each with how long it has applied. A reason lapses after
    /// `VERDICT_WAIT`, but its time stays at zero while a critical alert confirms it.
    objections: BTreeMap<Objection, Duration>,
}

/// A reason to hold a resolution back.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Objection {
    /// Fewer peers of this meta group respond than a quorum needs.
    NoQuorum(String),
    /// The heartbeat lists this alert as critical or suspected. A suspected alert may already be paging on
    /// the other side of a partition. The `system` field is always `None`.
    Listed(AlertSubject),
}

impl LastHeartbeat {
    /// Makes all resolutions wait for the next heartbeat.
    pub(in crate::forward) fn invalidate(&mut self) {
        self.received_at = None;
    }

    /// Returns the heartbeat's age, if it is still fresh.
    fn current_age(&self, now: Stamp) -> Option<Duration> {
        self.received_at.map(|at| now.since(at)).filter(|age| *age <= self.current_for)
    }

    fn has(&self, objection: &Objection) -> bool {
        self.objections.get(objection).is_some_and(|lasted| *lasted < VERDICT_WAIT)
    }
}

/// Returns the reasons that a heartbeat gives to delay resolutions. The flag is true if a critical alert
/// confirms the reason.
fn objections(heartbeat: &Heartbeat) -> impl Iterator<Item = (Objection, bool)> {
    let is_critical = |it: &ActiveAlert| it.severity == Severity::Critical;
    let short = heartbeat.groups.iter().filter(|group| !heartbeat.calm && group.lacks_quorum());
    let short = short.map(move |group| {
        (Objection::NoQuorum(group.name.clone()), heartbeat.incidents_in(group).any(is_critical))
    });
    let listed = heartbeat.active.iter().filter(move |it| is_critical(it) || it.state == State::Suspected);
    short.chain(listed.map(move |it| {
        let subject = AlertSubject::of(&AlertIdentity::of_incident(it, heartbeat));
        (Objection::Listed(subject.in_any_system()), is_critical(it))
    }))
}

impl Systems {
    /// Records a heartbeat that arrived on time. Returns the time since the previous heartbeat, or zero if
    /// the previous heartbeat had become stale.
    pub(in crate::forward) fn record_heartbeat(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Duration {
        let system = self.entry(&heartbeat.system);
        let sees_nothing = system.had_meta_group() && heartbeat.no_peer_responds();
        let last = system.evidence.get_or_insert_default();
        let watched = last.current_age(now).unwrap_or_default();
        let objections = objections(heartbeat).map(|(objection, is_critical)| {
            let before = last.objections.get(&objection).filter(|_| !is_critical);
            (objection, before.map_or(Duration::ZERO, |lasted| lasted.saturating_add(watched)))
        });
        let undecided = heartbeat.groups.iter().filter(|group| has_peer_without_verdict(heartbeat, group));
        *last = LastHeartbeat {
            received_at: (!sees_nothing).then_some(now),
            current_for: Duration::from_millis(heartbeat.interval_ms).saturating_mul(CURRENT_FOR_INTERVALS),
            aliases: heartbeat.system_aliases.iter().take(SYSTEMS_MAX).cloned().map(Some).collect(),
            groups_awaiting_a_verdict: undecided.map(|group| group.name.clone()).collect(),
            objections: objections.collect(),
        };
        watched
    }

    /// Records a resolved event that arrived on time. It is newer than the last heartbeat, so that heartbeat
    /// no longer delays the resolution by listing the alert as open.
    pub(in crate::forward) fn record_resolution(&mut self, subject: &AlertSubject, now: Stamp) {
        let last = self.get_mut(&subject.system).and_then(|system| system.evidence.as_mut());
        if let Some(last) = last.filter(|last| last.received_at.is_some()) {
            last.objections.remove(&Objection::Listed(subject.in_any_system()));
            last.received_at = Some(now);
        }
    }

    pub(in crate::forward) fn allows_resolution(&self, subject: &AlertSubject, now: Stamp) -> bool {
        let Some(last) = self.last_of(&subject.system) else { return true };
        last.current_age(now).is_some()
            && !subject.group.clone().is_some_and(|group| last.has(&Objection::NoQuorum(group)))
            && !last.has(&Objection::Listed(subject.in_any_system()))
    }

    /// Whether a peer in this alert's meta group may be about to page, because it is suspected, or is silent
    /// and has no alert yet.
    pub(in crate::forward) fn expects_a_peer_alert(&self, subject: &AlertSubject) -> bool {
        let last = self.last_of(&subject.system).zip(subject.group.as_ref());
        last.is_some_and(|(last, group)| last.groups_awaiting_a_verdict.contains(group))
    }

    pub(in crate::forward) fn expects_heartbeats(&self, subject: &AlertSubject) -> bool {
        self.last_of(&subject.system).is_some()
    }

    /// Whether a heartbeat applies to `system`. If we expect no heartbeats from `system`, every heartbeat
    /// applies, because the system may now have an ID that we don't know.
    pub(in crate::forward) fn applies_to(&self, heartbeat: &Heartbeat, system: &Option<String>) -> bool {
        heartbeat.system == *system
            || system.as_ref().is_some_and(|id| heartbeat.system_aliases.contains(id))
            || self.last_of(system).is_none()
    }

    fn last_of(&self, system: &Option<String>) -> Option<&LastHeartbeat> {
        let all = self.iter().filter_map(|(id, system)| Some((id, system.evidence.as_ref()?)));
        let of_it = all.filter(|(id, last)| *id == system || last.aliases.contains(system));
        of_it.map(|(_, last)| last).max_by_key(|last| last.received_at.map(|at| at.steady_ns()))
    }
}

/// Whether a peer is suspected, or is silent and has no alert yet.
pub(in crate::forward) fn has_peer_without_verdict(heartbeat: &Heartbeat, group: &EventGroup) -> bool {
    // Count only the alerts about peers that aren't responding. A recovered peer's alert stays open for a
    // while, and must not be mistaken for an alert about a different peer.
    let is_silent =
        |it: &&ActiveAlert| heartbeat.epoch.missing.is_empty() || heartbeat.epoch.missing.contains(&it.name);
    let alerted =
        heartbeat.incidents_in(group).filter(|it| it.check == code::META_001).filter(is_silent).count()
            as u64;
    let silent = group.size.zip(group.answering).map(|(size, answering)| size.saturating_sub(answering));
    !heartbeat.calm && (heartbeat.lists(group, code::META_001, State::Suspected) || silent > Some(alerted))
}

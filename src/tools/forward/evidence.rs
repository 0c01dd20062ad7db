//! An end is posted only while the watchers' latest word supports it.
//!
//! All forwarders share the receivers. An end that has waited in a queue or in a stalled connection can close a page
//! that the other side of a cut has opened again since, and that side would never notice. So an end waits while no
//! heartbeats arrive, while they show no quorum, and while they list its subject as open.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::identity::AlertIdentity;
use super::systems::Systems;
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::decide::alert::State;
use crate::decide::check::Severity;
use crate::publish::event::incidents::SYSTEMS_MAX;
use crate::publish::event::{EventGroup, Heartbeat};

/// A heartbeat is current for this many of its intervals. The other side of a cut needs longer to page.
const CURRENT_FOR_INTERVALS: u32 = 2;

/// What an alert is about, whatever its severity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct AlertSubject {
    system: Option<String>,
    /// `None` for the alert about missing heartbeats.
    group: Option<String>,
    check: Option<String>,
    peer: Option<String>,
}

impl AlertSubject {
    pub(super) fn of(identity: &AlertIdentity) -> Self {
        let AlertIdentity { system, group, peer, check, .. } = identity.clone();
        Self { system, group, check: check.code().map(str::to_owned), peer }
    }

    fn in_any_system(&self) -> Self {
        Self { system: None, ..self.clone() }
    }
}

/// What the last heartbeat of a system that arrived in time has shown.
#[derive(Clone, Debug, Default)]
pub(super) struct LastHeartbeat {
    /// When it arrived, or when a later end arrived in time; `None` if that was before our start.
    heard_at: Option<Stamp>,
    current_for: Duration,
    /// The other ids of its system. A page keeps the one under which it was opened.
    aliases: BTreeSet<Option<String>>,
    groups_without_quorum: BTreeSet<String>,
    groups_awaiting_a_verdict: BTreeSet<String>,
    /// The subjects that page, or that are suspected and may page on another side already. They name no system.
    open: BTreeSet<AlertSubject>,
}

impl Systems {
    /// Takes in a heartbeat that has arrived in time.
    pub(super) fn take_heartbeat(&mut self, heartbeat: &Heartbeat, now: Stamp) {
        let short = heartbeat.groups.iter().filter(|group| {
            !heartbeat.calm && group.answering.zip(group.quorum).is_some_and(|(has, needs)| has < needs)
        });
        let undecided = heartbeat.groups.iter().filter(|group| has_peer_without_verdict(heartbeat, group));
        let open = heartbeat
            .active
            .iter()
            .filter(|it| it.severity == Severity::Critical || it.state == State::Suspected);
        let last = LastHeartbeat {
            heard_at: Some(now),
            current_for: Duration::from_millis(heartbeat.interval_ms).saturating_mul(CURRENT_FOR_INTERVALS),
            aliases: heartbeat.system_aliases.iter().take(SYSTEMS_MAX).cloned().map(Some).collect(),
            groups_without_quorum: short.map(|group| group.name.clone()).collect(),
            groups_awaiting_a_verdict: undecided.map(|group| group.name.clone()).collect(),
            open: open
                .map(|it| AlertSubject::of(&AlertIdentity::of_incident(it, heartbeat)).in_any_system())
                .collect(),
        };
        self.entry(&heartbeat.system).evidence = Some(last);
    }

    /// Takes in an end that has arrived in time, and so is newer than the last heartbeat.
    pub(super) fn take_end(&mut self, subject: &AlertSubject, now: Stamp) {
        let last = self.get_mut(&subject.system).and_then(|system| system.evidence.as_mut());
        if let Some(last) = last.filter(|last| last.heard_at.is_some()) {
            last.open.remove(&subject.in_any_system());
            last.heard_at = Some(now);
        }
    }

    pub(super) fn allows_end(&self, subject: &AlertSubject, now: Stamp) -> bool {
        let (Some(last), Some(group)) = (self.last_of(&subject.system), &subject.group) else { return true };
        last.heard_at.is_some_and(|at| now.since(at) <= last.current_for)
            && !last.groups_without_quorum.contains(group)
            && !last.open.contains(&subject.in_any_system())
    }

    /// Whether a peer of the subject's group may be about to page.
    pub(super) fn expects_a_peer_alert(&self, subject: &AlertSubject) -> bool {
        let last = self.last_of(&subject.system).zip(subject.group.as_ref());
        last.is_some_and(|(last, group)| last.groups_awaiting_a_verdict.contains(group))
    }

    pub(super) fn expects_heartbeats(&self, subject: &AlertSubject) -> bool {
        self.last_of(&subject.system).is_some()
    }

    fn last_of(&self, system: &Option<String>) -> Option<&LastHeartbeat> {
        let all = self.iter().filter_map(|(id, system)| Some((id, system.evidence.as_ref()?)));
        let of_it = all.filter(|(id, last)| *id == system || last.aliases.contains(system));
        of_it.map(|(_, last)| last).max_by_key(|last| last.heard_at.map(|at| at.steady_ns()))
    }
}

/// Whether a peer is suspected, or is silent and has no alert yet.
pub(super) fn has_peer_without_verdict(heartbeat: &Heartbeat, group: &EventGroup) -> bool {
    let offline = |state: State| count_listed(heartbeat, group, code::META_001, state);
    let silent = group.size.zip(group.answering).map(|(size, answering)| size.saturating_sub(answering));
    !heartbeat.calm && (offline(State::Suspected) > 0 || silent > Some(offline(State::Firing)))
}

pub(super) fn count_listed(heartbeat: &Heartbeat, group: &EventGroup, check: &str, state: State) -> u64 {
    let of_group = heartbeat.active.iter().filter(|it| it.group == group.name);
    of_group.filter(|it| it.check == check && it.state == state).count() as u64
}

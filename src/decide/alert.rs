//! The alert lifecycle: suspected, firing, resolved.
//!
//! The [`AlertTable`] tracks every alert from its first suspicion to its resolution. It turns the findings
//! of each epoch (poll) into *transitions*: changes of an alert, each of which
//! [`crate::event`] turns into an event. A *follow-up request* is a `HEALTHZ` or `RAFTZ` request that looks
//! for the cause of an open alert.
//!
//! If a server crashes and the watcher then loses its own connection, the evidence disappears although the
//! outage continues. So only positive evidence (the verdicts `Clear` and `Gone`) counts as a recovery. An
//! alert's identity contains no value that can change, so a new cause updates the alert instead of opening a
//! second one.

mod attribution;
mod caught_up;
mod escalation;
mod flapping;
mod life;
mod limits;
mod planned;
mod quorum;
mod replaced;
mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::decide::check::{self, Finding, Impact, Verdict};
use crate::message::{CauseKind, Diagnosis, Grounds, Reason, Severity, State};
use crate::observe::view::GroupView;

pub(crate) use caught_up::ReplicaProgress;
use limits::{FINDING_TRANSITIONS_MAX, GroupShares};
use quorum::QuorumRelation;
pub(crate) use saved::SavedAlert;

/// At most this many alerts are tracked at once. [`AlertTable::overflow`] counts the excess.
pub(crate) const ALERTS_MAX: usize = 10_000;
/// After this many published causes, further changes of an alert's cause produce no `updated` event.
const UPDATES_MAX: usize = 16;

/// Identifies an alert by its check, group and peer. It never changes, even across incidents.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    pub(crate) check: &'static str,
    /// The name that identifies the meta group, usually its JetStream domain or `default`.
    pub(crate) group: Name,
    /// The peer; `None` for an alert about the whole group.
    pub(crate) peer: Option<PeerId>,
}

impl Identity {
    pub(crate) fn of(finding: &Finding) -> Self {
        Self { check: finding.check, group: finding.group.clone(), peer: finding.peer }
    }
}

/// When alerts resolve, reopen and repeat. The flags of `metawatch run` set these values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertRules {
    /// How many consecutive epochs with a `Clear` verdict resolve an alert.
    pub resolve_after: u32,
    /// If an alert returns within this time after its resolution, it reopens the same incident.
    pub flap_window: Duration,
    /// How often a firing alert is repeated.
    pub remind: Duration,
}

impl Default for AlertRules {
    fn default() -> Self {
        Self { resolve_after: 2, flap_window: Duration::from_mins(2), remind: Duration::from_mins(15) }
    }
}

/// One alert in its current state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Alert {
    /// The check, group and peer that the alert is about.
    pub(crate) identity: Identity,
    /// The ID of the incident, which lasts from the first suspicion to the resolution. An alert that returns
    /// soon after that reopens it.
    pub(crate) incident: String,
    /// How many events the incident has had.
    pub(crate) sequence: u64,
    pub(crate) state: State,
    /// When the first evidence appeared, by the watcher's clock.
    pub(crate) since: Stamp,
    /// Whether the alert has fired since it was opened or reopened.
    pub(crate) fired: bool,
    /// The basis on which the alert fired: reported by the servers, or observed by metawatch.
    pub(crate) grounds: Option<Grounds>,
    /// The worst severity since the alert fired.
    worst: Severity,
    /// How often the alert has reopened shortly after a resolution.
    pub(crate) flaps: u32,
    /// The verdict of this alert's check in the last poll.
    pub(crate) verdict: Verdict,
    /// The peer's name at the incident's first event, used in NATS subjects; `_` for an alert about a group.
    pub(crate) subject_name: Name,
    pub(crate) domain: Name,
    /// The last size that the group's peers agreed on, and its quorum.
    pub(crate) size: Option<(u64, u64)>,
    /// The IDs of duplicate incidents that another watcher opened for this alert while the two were
    /// partitioned.
    pub(crate) merged: Vec<String>,
    /// What the servers reported when they were sent `HEALTHZ` or `RAFTZ` requests about this alert.
    pub(crate) diagnosis: Vec<Diagnosis>,
    /// The causes for which follow-up `HEALTHZ` or `RAFTZ` requests have already been sent.
    followed_up: BTreeSet<CauseKind>,
    clear_epochs: u32,
    /// The time of the first `Clear` verdict since the last evidence of the fault.
    healthy_since: Option<Stamp>,
    /// Whether the incident had paged before it was reopened.
    has_paged_before: bool,
    /// Whether another watcher has already published this alert's resolution, although the alert is still
    /// open here. It is set when the states of two watchers are merged.
    resolution_published: bool,
    /// When a poll last produced a finding for this alert. The alert expires if that is too long ago.
    shown: Stamp,
    last_event_at: Stamp,
    announced_causes: Vec<(Option<Grounds>, Option<CauseKind>)>,
    /// Identifies the last restart, removal or similar change ([`check::Problem::occurrence`]). A
    /// different value triggers an `updated` event.
    last_change: Option<u64>,
    /// The largest [`check::Problem::outage`] that has paged since the alert was opened or reopened.
    paged_outage: Option<u64>,
    /// The latest outage, and since when it has had that size.
    last_outage: Option<(u64, Stamp)>,
    /// When the outage was first larger than `paged_outage`.
    outgrown_at: Option<Stamp>,
    attribution: attribution::AnnouncedAttribution,
    quorum_relation: QuorumRelation,
    /// Whether the alert is resolved, but its last event reported that the peer's replicas had not caught up.
    awaits_replicas: bool,
}

impl Alert {
    /// Whether the alert is suspected or firing.
    pub(crate) fn is_open(&self) -> bool {
        self.state != State::Resolved
    }

    /// Returns the sequence number that heartbeats show for this open alert. If another watcher has already
    /// published a resolution, that event is not counted. Otherwise its subscribers would think that the
    /// alert had reopened.
    pub(crate) fn open_sequence(&self) -> u64 {
        self.sequence - u64::from(self.resolution_published)
    }

    /// Whether the alert is only suspected, or is firing although the last poll didn't confirm the fault.
    /// Faster polling may then confirm or resolve it sooner.
    pub(crate) fn is_unsettled(&self) -> bool {
        match self.state {
            State::Suspected => true,
            State::Firing => self.verdict != Verdict::Fault,
            State::Resolved => false,
        }
    }

    /// Returns the worst severity since the first suspicion. It never decreases before the resolution, so a
    /// subscriber that receives only critical events also receives the resolution.
    pub(crate) fn severity(&self) -> Severity {
        if self.fired { self.worst } else { Severity::Warning }
    }
}

/// A change of an alert that is to be published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transition {
    /// The alert after the change.
    pub(crate) alert: Alert,
    pub(crate) reason: Reason,
    /// The index of the finding that caused the change among the findings of the epoch; `None` if there is no
    /// longer a finding.
    pub(crate) finding: Option<usize>,
}

/// Describes how complete an epoch was, which decides whether alerts without a finding may expire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EpochCoverage<'a> {
    /// Whether the epoch was complete: it had usable replies and did not end early.
    pub(crate) whole: bool,
    /// The keys of meta groups that were retired, replaced or renamed. Their alerts expire at once.
    pub(crate) superseded: &'a BTreeSet<Name>,
}

/// Details about the peer or group of an alert, as of the latest poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubjectInfo {
    /// The peer's name for NATS subjects; `_` for a group.
    pub(crate) name: Name,
    pub(crate) domain: Name,
    /// The last size that the group's peers agreed on, and its quorum.
    pub(crate) size: Option<(u64, u64)>,
}

/// All open alerts, and the recently resolved ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct AlertTable {
    alerts: BTreeMap<Identity, Alert>,
    groups: GroupShares,
    overflow: u64,
    /// The open incidents that are about a replaced system, until this watcher is active and can resolve them.
    replaced_incidents: BTreeSet<String>,
}

impl AlertTable {
    /// Returns the alerts that are suspected or firing.
    pub(crate) fn active(&self) -> impl Iterator<Item = &Alert> {
        self.alerts.values().filter(|alert| alert.is_open())
    }

    /// Returns the alert with this identity, open or resolved.
    pub(crate) fn get(&self, identity: &Identity) -> Option<&Alert> {
        self.alerts.get(identity)
    }

    /// Like [`check::impact`], but a peer with a firing alert counts as offline until its recovery is
    /// confirmed, even if the leader lists it as online.
    pub(crate) fn impact(&self, group: &GroupView, findings: &[Finding]) -> Impact {
        let is_held = |finding: &&Finding| {
            finding.verdict == Verdict::Unknown
                && self.get(&Identity::of(finding)).is_some_and(|alert| alert.state == State::Firing)
        };
        let held = check::peers_of(check::of_group(findings, &group.key)).filter(is_held);
        let held = held.filter_map(|finding| group.peer(finding.peer?)).filter(|peer| peer.online).count();
        let impact = check::impact(group, findings);
        let online = impact.online.map(|online| online.saturating_sub(held as u64));
        Impact { online, failures_left: Impact::failures_left(group, online), ..impact }
    }

    /// Returns how many events each incident has had, by incident ID.
    pub(crate) fn sequences(&self) -> BTreeMap<String, u64> {
        self.alerts.values().map(|alert| (alert.incident.clone(), alert.sequence)).collect()
    }

    /// Returns the IDs of the incidents that were merged into another incident.
    pub(crate) fn merged_incidents(&self) -> BTreeSet<String> {
        self.alerts.values().flat_map(|alert| alert.merged.iter().cloned()).collect()
    }

    /// Returns how many alerts were dropped because the table was full.
    pub(crate) fn overflow(&self) -> u64 {
        self.overflow
    }

    /// Updates the alerts from the findings of one poll, and returns the changes to publish. `about` looks up
    /// the peer or group of an alert.
    pub(crate) fn apply(
        &mut self,
        findings: &[Finding],
        now: Stamp,
        rules: &AlertRules,
        shown: EpochCoverage<'_>,
        about: impl Fn(&Identity) -> SubjectInfo,
    ) -> Vec<Transition> {
        self.alerts.retain(|_, alert| {
            alert.is_open() || alert.awaits_replicas || now.since(alert.last_event_at) <= rules.flap_window
        });
        self.groups.epoch(findings, &self.alerts, now);
        let mut transitions = Vec::new();
        // Skip healthy findings in groups without alerts, which are the vast majority.
        let alerted: BTreeSet<&Name> = self.alerts.keys().map(|identity| &identity.group).collect();
        let matters = |finding: &Finding| finding.verdict.is_bad() || alerted.contains(&finding.group);
        for index in self.groups.order(findings, matters, now) {
            let finding = &findings[index];
            let has_room = transitions.len() < FINDING_TRANSITIONS_MAX;
            let bad = finding.verdict.is_bad();
            let identity = Identity::of(finding);
            if bad && has_room && !self.alerts.contains_key(&identity) {
                transitions.extend(self.open(&identity, finding, now, rules, &about));
            }
            let Some(alert) = self.alerts.get_mut(&identity) else { continue };
            alert.shown = now;
            alert.size = about(&identity).size.or(alert.size);
            let before = (!has_room).then(|| alert.clone());
            let reason = alert.apply_result(finding, now, rules).or_else(|| alert.remind(now, rules));
            let Some(reason) = reason else { continue };
            if let Some(before) = before {
                // This poll has produced the maximum number of events, so undo the alert's change and let the
                // next poll publish it.
                *alert = before;
                continue;
            }
            transitions.push(alert.transition(reason, Some(index), now));
            if bad && !alert.is_open() {
                // The critical alert has resolved, but a warning remains. Reopen the alert at once, so that
                // no heartbeat omits the warning.
                let reason = alert.apply_result(finding, now, rules);
                transitions.extend(reason.map(|reason| alert.transition(reason, Some(index), now)));
            }
            self.groups.served(&identity.group, now);
        }
        self.forget(now, shown, &mut transitions);
        transitions.sort_by_key(|transition| transition.finding.unwrap_or(usize::MAX));
        transitions
    }

    /// Returns the last published cause of a firing alert; `None` if the cause was unknown, or if the peer
    /// has been running again since.
    pub(crate) fn announced_cause(&self, identity: &Identity) -> Option<CauseKind> {
        let alert =
            self.alerts.get(identity).filter(|alert| alert.state == State::Firing && !alert.runs_again())?;
        let (_, cause) = alert.announced_causes.last()?;
        cause.filter(|cause| *cause != CauseKind::Unknown)
    }

    /// Returns the open alert of a finding, if no follow-up `HEALTHZ` or `RAFTZ` request has been sent for
    /// the finding's cause yet.
    pub(crate) fn open_question(&self, finding: &Finding) -> Option<&Alert> {
        let cause = finding.cause()?;
        let alert = self.alerts.get(&Identity::of(finding))?;
        (alert.is_open() && !alert.followed_up.contains(&cause)).then_some(alert)
    }

    /// Records that a follow-up `HEALTHZ` or `RAFTZ` request was sent for this finding's cause. The request
    /// is not repeated until the alert resolves or the response becomes outdated.
    pub(crate) fn followed_up(&mut self, finding: &Finding) {
        if let (Some(alert), Some(cause)) = (self.alerts.get_mut(&Identity::of(finding)), finding.cause()) {
            alert.followed_up.insert(cause);
        }
    }

    /// Returns an `updated` transition for a change that the alert's check doesn't cover, such as more
    /// streams becoming unavailable. `finding` is the index of the alert's finding in this poll.
    pub(crate) fn update(&mut self, identity: &Identity, finding: usize, now: Stamp) -> Option<Transition> {
        Some(self.alerts.get_mut(identity)?.transition(Reason::Updated, Some(finding), now))
    }

    /// Stores the responses to a `HEALTHZ` or `RAFTZ` request on their alert. `since` is the alert's start
    /// time when the request was sent, and `finding` is the index of its finding in the last epoch. Returns
    /// `None` if the alert has resolved or reopened in the meantime, or if the responses contain nothing new.
    pub(crate) fn diagnose(
        &mut self,
        identity: &Identity,
        since: Stamp,
        diagnosis: Vec<Diagnosis>,
        finding: usize,
        now: Stamp,
    ) -> Option<Transition> {
        let alert = self.alerts.get_mut(identity)?;
        let outdated = !alert.is_open() || alert.since != since;
        if outdated || diagnosis.is_empty() || alert.diagnosis == diagnosis {
            return None;
        }
        alert.diagnosis = diagnosis;
        Some(alert.transition(Reason::Diagnosed, Some(finding), now))
    }
}

#[cfg(test)]
mod tests;

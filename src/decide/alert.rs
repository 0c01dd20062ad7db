//! The life of an alert: suspected, firing, resolved.
//!
//! The [`AlertTable`] follows every alert from its first suspicion to its resolution. It takes the findings
//! of one epoch and returns the transitions that they cause. [`crate::event`] turns those into messages.
//! **Invariant:** only positive evidence (clear, gone) counts as recovery, and the identity of an alert
//! contains no value that changes.

mod attribution;
mod caught_up;
mod flapping;
mod life;
mod limits;
mod planned;
mod quorum;
mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::decide::check::{self, CauseKind, CheckResults, Finding, Grounds, Impact, Severity, Verdict};
use crate::decide::diagnosis::Diagnosis;
use crate::observe::view::GroupView;

pub(crate) use caught_up::ReplicaProgress;
use limits::{FINDING_TRANSITIONS_MAX, GroupShares};
use quorum::QuorumRelation;
pub use saved::{InvalidAlert, SavedAlert};

/// At most this many alerts are followed at once. Alerts over the limit are counted.
pub const ALERTS_MAX: usize = 10_000;
/// At most this many different findings of one incident are announced as updates.
const UPDATES_MAX: usize = 16;

/// The subject of an alert. It stays the same from the first suspicion on, and across incidents.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// The code of the check.
    pub check: &'static str,
    /// The key of the meta group.
    pub group: Name,
    /// The peer; `None` for an alert about the whole group.
    pub peer: Option<PeerId>,
}

impl Identity {
    /// Returns the identity of the alert about a finding.
    pub fn of(finding: &Finding) -> Self {
        Self { check: finding.check, group: finding.group.clone(), peer: finding.peer }
    }
}

/// The state of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// There is first evidence of a fault.
    Suspected,
    /// The fault is confirmed.
    Firing,
    /// The fault is over.
    Resolved,
}

impl State {
    /// Returns the word that subjects and events contain.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Suspected => "suspected",
            Self::Firing => "firing",
            Self::Resolved => "resolved",
        }
    }
}

/// Why an event was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// There is first evidence of a fault.
    Suspected,
    /// The servers reported the fault themselves.
    Reported,
    /// Two independent witnesses agreed on the fault.
    Observed,
    /// The alert is still open, and more is known about it.
    Updated,
    /// A server answered a follow-up request.
    Diagnosed,
    /// The alert is still open; repeated for new subscribers.
    Reminder,
    /// There is positive evidence that it is over.
    Recovered,
    /// The peer was removed from the group.
    Removed,
    /// It was only a suspicion, and there is positive evidence against it.
    Withdrawn,
    /// No server has reported the peer or the group for a long time: the alert is closed without a confirmed
    /// recovery.
    Forgotten,
    /// There were too many open alerts, most of them about this group: the alert is closed without a
    /// confirmed recovery, to make room for one of another group.
    Displaced,
}

/// When alerts resolve, reopen and repeat. The flags of `metawatch run` set these values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertRules {
    /// How many consecutive clear epochs resolve an alert.
    pub resolve_after: u32,
    /// If an alert returns within this time after its resolution, it reopens the same incident.
    pub flap_window: Duration,
    /// How often a firing alert is repeated.
    pub remind: Duration,
}

impl Default for AlertRules {
    fn default() -> Self {
        Self { resolve_after: 2, flap_window: Duration::from_secs(120), remind: Duration::from_secs(15 * 60) }
    }
}

/// One alert in its current state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alert {
    /// The subject of the alert.
    pub identity: Identity,
    /// The id of the incident, which lasts from the first suspicion to the resolution. An alert that returns
    /// soon after that reopens it.
    pub incident: String,
    /// How many events the incident has had.
    pub sequence: u64,
    /// The current state.
    pub state: State,
    /// When the first evidence appeared, by our own clock.
    pub since: Stamp,
    /// Whether it has fired in this incident.
    pub fired: bool,
    /// The grounds on which it fired.
    pub grounds: Option<Grounds>,
    /// The worst severity since it fired.
    worst: Severity,
    /// How often it returned shortly after a resolution.
    pub flaps: u32,
    /// The verdict of the last epoch.
    pub verdict: Verdict,
    /// The name of the peer at the incident's first event, for subjects; `_` for a group.
    pub subject_name: Name,
    /// The domain of the group.
    pub domain: Name,
    /// The size of the group at its last agreement, and its quorum.
    pub size: Option<(u64, u64)>,
    /// Incidents about the same subject that were opened by another watcher, which did not hear of this one.
    pub merged: Vec<String>,
    /// What servers answered to further questions about it.
    pub diagnosis: Vec<Diagnosis>,
    /// The causes about which questions have been asked.
    followed_up: BTreeSet<CauseKind>,
    clear_epochs: u32,
    /// The first clear epoch since there was evidence of the fault.
    healthy_since: Option<Stamp>,
    /// Whether the incident had paged before it was reopened.
    has_paged_before: bool,
    /// Whether the last event is an end that a watcher published while another held the alert open.
    resolution_published: bool,
    /// When an epoch last showed the subject of the alert.
    shown: Stamp,
    last_event_at: Stamp,
    announced_causes: Vec<(Option<Grounds>, Option<CauseKind>)>,
    /// The last restart or removal ([`check::CheckResult::occurrence`]).
    last_change: Option<u64>,
    attribution: attribution::AnnouncedAttribution,
    quorum_relation: QuorumRelation,
    /// Whether it is resolved, and its last event said that the replicas of the peer had not caught up.
    awaits_replicas: bool,
}

impl Alert {
    /// Whether it is suspected or firing, not resolved.
    pub fn is_open(&self) -> bool {
        self.state != State::Resolved
    }

    /// The number under which heartbeats list the open alert. Subscribers that have its end must not take
    /// that for a relapse.
    pub(crate) fn open_sequence(&self) -> u64 {
        self.sequence - u64::from(self.resolution_published)
    }

    /// Whether the alert is still open and may change soon. Polling more often may then settle it.
    pub fn is_unsettled(&self) -> bool {
        match self.state {
            State::Suspected => true,
            State::Firing => self.verdict != Verdict::Fault,
            State::Resolved => false,
        }
    }

    /// Returns the worst severity since the first suspicion. It never decreases before the resolution, so a
    /// subscriber that receives only critical events also receives the end.
    pub fn severity(&self) -> Severity {
        if self.fired { self.worst } else { Severity::Warning }
    }
}

/// A change of an alert that is to be published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The alert after the change.
    pub alert: Alert,
    /// The reason for the change.
    pub reason: Reason,
    /// The index of the finding that caused it among the findings of the epoch; `None` if there is no longer
    /// a finding.
    pub finding: Option<usize>,
}

/// What can be concluded if an epoch does not show a subject.
#[derive(Clone, Copy, Debug)]
pub struct EpochCoverage<'a> {
    /// Whether the epoch showed anything and was not cut short.
    pub whole: bool,
    /// The keys of groups that continue under another key.
    pub superseded: &'a BTreeSet<Name>,
}

/// What a view says about the subject of an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubjectInfo {
    /// The name for subjects.
    pub name: Name,
    /// The domain of the group.
    pub domain: Name,
    /// The size of the group at its last agreement, and its quorum.
    pub size: Option<(u64, u64)>,
}

/// All open alerts, and the recently resolved ones.
#[derive(Clone, Debug, Default)]
pub struct AlertTable {
    alerts: BTreeMap<Identity, Alert>,
    groups: GroupShares,
    overflow: u64,
}

impl AlertTable {
    /// Returns the alerts that are suspected or firing.
    pub fn active(&self) -> impl Iterator<Item = &Alert> {
        self.alerts.values().filter(|alert| alert.is_open())
    }

    /// Returns the alerts about some groups. The result is only for display, not for further steps.
    #[must_use]
    pub fn of_groups(&self, wanted: impl Fn(&str) -> bool) -> Self {
        let wanted = self.alerts.iter().filter(|(identity, _)| wanted(identity.group.as_str()));
        let alerts = wanted.map(|(identity, alert)| (identity.clone(), alert.clone())).collect();
        Self { alerts, ..Self::default() }
    }

    /// Returns the alert with this identity, open or resolved.
    pub fn get(&self, identity: &Identity) -> Option<&Alert> {
        self.alerts.get(identity)
    }

    /// Does the same as [`check::impact`], but does not count the peer of a firing alert as online before it
    /// is known to be back, whatever the list shows.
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

    /// Returns how many events each incident has had, by incident id.
    pub fn sequences(&self) -> BTreeMap<String, u64> {
        self.alerts.values().map(|alert| (alert.incident.clone(), alert.sequence)).collect()
    }

    /// Returns the incidents that continue as part of another one.
    pub fn merged_incidents(&self) -> BTreeSet<String> {
        self.alerts.values().flat_map(|alert| alert.merged.iter().cloned()).collect()
    }

    /// Returns how many alerts were not followed because there were too many.
    pub fn overflow(&self) -> u64 {
        self.overflow
    }

    /// Applies the findings of one epoch and returns the transitions. `about` describes the subject of a
    /// finding.
    pub(crate) fn apply(
        &mut self,
        findings: &[Finding],
        check_results: &CheckResults,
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
        // There is nothing to do for a healthy finding without an alert, and nearly all are such.
        let alerted: BTreeSet<&Name> = self.alerts.keys().map(|identity| &identity.group).collect();
        let matters = |finding: &Finding| finding.verdict.is_bad() || alerted.contains(&finding.group);
        for index in self.groups.order(findings, matters, now) {
            let finding = &findings[index];
            let has_room = transitions.len() < FINDING_TRANSITIONS_MAX;
            let bad = finding.verdict.is_bad();
            let identity = Identity::of(finding);
            if bad && has_room && !self.alerts.contains_key(&identity) {
                transitions.extend(self.open(&identity, finding, now, &about));
            }
            let Some(alert) = self.alerts.get_mut(&identity) else { continue };
            alert.shown = now;
            alert.size = about(&identity).size.or(alert.size);
            let before = (!has_room).then(|| alert.clone());
            let check_result = check_results.of(finding);
            let reason = alert.apply_result(&check_result, now, rules).or_else(|| alert.remind(now, rules));
            let Some(reason) = reason else { continue };
            if let Some(before) = before {
                // The next epoch publishes it.
                *alert = before;
                continue;
            }
            transitions.push(alert.transition(reason, Some(index), now));
            if bad && !alert.is_open() {
                // Only its critical part has ended. No heartbeat may lack the warning that is left.
                let reason = alert.apply_result(&check_result, now, rules);
                transitions.extend(reason.map(|reason| alert.transition(reason, Some(index), now)));
            }
            self.groups.served(&identity.group, now);
        }
        self.forget(now, shown, &mut transitions);
        transitions.sort_by_key(|transition| transition.finding.unwrap_or(usize::MAX));
        transitions
    }

    /// Returns the last announced cause of a firing alert about a peer; `None` if it was unknown, or if the peer has
    /// run since.
    pub fn announced_cause(&self, identity: &Identity) -> Option<CauseKind> {
        let alert =
            self.alerts.get(identity).filter(|alert| alert.state == State::Firing && !alert.runs_again())?;
        alert
            .announced_causes
            .last()
            .and_then(|(_, cause)| *cause)
            .filter(|cause| *cause != CauseKind::Unknown)
    }

    /// Returns the answers of servers to further questions about a finding, while its alert is open.
    pub fn diagnosis_of(&self, finding: &Finding) -> &[Diagnosis] {
        let alert = self.alerts.get(&Identity::of(finding)).filter(|alert| alert.is_open());
        alert.map_or(&[], |alert| &alert.diagnosis)
    }

    /// Returns the alert about a finding if no question has been asked yet about this cause.
    pub fn open_question(&self, finding: &Finding) -> Option<&Alert> {
        let cause = finding.cause()?;
        let alert = self.alerts.get(&Identity::of(finding))?;
        (alert.is_open() && !alert.followed_up.contains(&cause)).then_some(alert)
    }

    /// Records that a question about this finding was asked. None is asked again about this cause until the
    /// alert ends or the answer is outdated.
    pub fn followed_up(&mut self, finding: &Finding) {
        if let (Some(alert), Some(cause)) = (self.alerts.get_mut(&Identity::of(finding)), finding.cause()) {
            alert.followed_up.insert(cause);
        }
    }

    /// Announces news about an alert that its finding does not show. `finding` is the index of that finding.
    pub(crate) fn update(&mut self, identity: &Identity, finding: usize, now: Stamp) -> Option<Transition> {
        Some(self.alerts.get_mut(identity)?.transition(Reason::Updated, Some(finding), now))
    }

    /// Stores what servers answered. `since` identifies the life of the alert that the question was about.
    /// `finding` is the index of the finding in the last epoch. Returns `None` if the answer comes after the
    /// end of the alert or contains nothing new.
    pub fn diagnose(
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

// Names of release ae79cf5.
#[doc(hidden)]
#[deprecated(note = "use `AlertTable`")]
pub type Book = AlertTable;
#[doc(hidden)]
#[deprecated(note = "use `AlertRules`")]
pub type LifeRules = AlertRules;
#[doc(hidden)]
#[deprecated(note = "use `InvalidAlert`")]
pub type Unsound = InvalidAlert;

#[cfg(test)]
mod tests;

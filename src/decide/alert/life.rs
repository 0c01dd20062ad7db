//! How findings change the state of one alert.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use super::attribution::AnnouncedAttribution;
use super::quorum::QuorumRelation;
use super::{Alert, AlertRules, Identity, SubjectInfo, Transition, UPDATES_MAX};
use crate::base::name::{PeerId, base62};
use crate::base::stamp::Stamp;
use crate::decide::check::{Finding, ProbableCause, Verdict, Witness};
use crate::message::{CauseKind, Grounds, Reason, Severity, State};

/// Why a confirmed fault needs a new event.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EventTrigger {
    Confirmed,
    DownAgain,
    Worse,
    HappenedAgain,
    Unexplained,
    OtherCause,
    OtherAttribution,
    NowReported,
}

/// The marker in `announced_causes` for a peer that is running between two crashes. It cannot be confused
/// with a fault's entry, whose `Grounds` is never `None`.
const RUNS_AGAIN: (Option<Grounds>, Option<CauseKind>) = (None, Some(CauseKind::Restarted));

impl Alert {
    /// Creates an alert that has had no event yet.
    pub(super) fn new(
        identity: Identity,
        incident: String,
        since: Stamp,
        about: SubjectInfo,
        now: Stamp,
    ) -> Self {
        Self {
            identity,
            incident,
            sequence: 0,
            // The caller sets the real state right away, with `apply_result` or from the saved alert.
            state: State::Resolved,
            since,
            fired: false,
            grounds: None,
            worst: Severity::Warning,
            flaps: 0,
            verdict: Verdict::Unknown,
            subject_name: about.name,
            domain: about.domain,
            size: about.size,
            merged: Vec::new(),
            diagnosis: Vec::new(),
            followed_up: BTreeSet::new(),
            clear_epochs: 0,
            healthy_since: None,
            has_paged_before: false,
            resolution_published: false,
            shown: now,
            last_event_at: now,
            announced_causes: Vec::new(),
            last_change: None,
            paged_outage: None,
            last_outage: None,
            outgrown_at: None,
            attribution: AnnouncedAttribution::default(),
            quorum_relation: QuorumRelation::Unpaged,
            awaits_replicas: false,
        }
    }

    /// Assigns the incident's next sequence number, and returns the transition to publish.
    pub(super) fn transition(&mut self, reason: Reason, finding: Option<usize>, now: Stamp) -> Transition {
        // A resolution that was already published keeps its event ID, so that subscribers can drop the
        // duplicate.
        if !std::mem::take(&mut self.resolution_published) || self.is_open() {
            self.sequence = self.sequence.saturating_add(1);
        }
        self.last_event_at = now;
        Transition { alert: self.clone(), reason, finding }
    }

    /// Updates the alert from its latest finding. Returns the reason for an event, if one must be
    /// published.
    pub(super) fn apply_result(
        &mut self,
        result: &Finding,
        now: Stamp,
        rules: &AlertRules,
    ) -> Option<Reason> {
        self.verdict = result.verdict;
        if matches!((result.verdict, self.state), (Verdict::Fault, _) | (Verdict::Suspect, State::Suspected))
        {
            self.resolution_published = false;
        }
        self.drop_outdated_diagnosis(result);
        // Subscribers close a page only on a `resolved` event, so a critical alert is never downgraded in
        // place. It resolves, and the remaining fault reopens it as a warning.
        let is_no_longer_critical =
            result.problem.rules_out_critical && self.is_open() && self.severity() == Severity::Critical;
        let verdict = if is_no_longer_critical { Verdict::Clear } else { result.verdict };
        self.clear_epochs = if verdict == Verdict::Clear { self.clear_epochs.saturating_add(1) } else { 0 };
        // An `Unknown` verdict doesn't restart the `healthy_since` timer, or lost replies could keep the
        // alert open forever.
        self.healthy_since =
            self.healthy_since.or((verdict == Verdict::Clear).then_some(now)).filter(|_| !verdict.is_bad());
        match verdict {
            Verdict::Unknown => None,
            Verdict::Clear if self.clear_epochs < rules.resolve_after => None,
            // Don't resolve a peer's page while the watcher can reach no quorum. A partitioned leader looks
            // healthy from its own side, although it is offline for the majority.
            Verdict::Clear if result.problem.lacks_quorum && result.peer.is_some() && self.has_own_page() => {
                None
            }
            Verdict::Clear if result.problem.is_flapping && !self.has_settled(now) => None,
            Verdict::Clear | Verdict::Gone => {
                // For a flapping alert, the outage ended at `healthy_since`. Any other alert stayed open
                // because evidence was missing, so its outage counts until now.
                self.healthy_since.take_if(|_| !result.problem.is_flapping);
                self.resolve(verdict)
            }
            Verdict::Suspect => self.suspect(result, now),
            Verdict::Fault => self.fire(result, now),
        }
    }

    /// Drops a peer's `HEALTHZ` diagnosis when the peer goes silent, because it may have crashed or restarted
    /// since. The request is repeated once the peer responds again.
    fn drop_outdated_diagnosis(&mut self, finding: &Finding) {
        let cause = finding.cause();
        // With these causes, the peer still responds to requests other than `JSZ`, so its diagnosis stays
        // valid.
        let responds = matches!(cause, Some(CauseKind::MonitoringStuck | CauseKind::FlagContradicted));
        let count = self.diagnosis.len();
        if finding.problem.witnesses.contains(&Witness::Silence) && !responds {
            self.diagnosis.retain(|answer| answer.asked != "HEALTHZ");
        }
        if self.diagnosis.len() < count {
            self.followed_up.clear();
        }
    }

    /// A firing alert is repeated if its last event is old enough, but not while it is about to resolve.
    pub(super) fn remind(&self, now: Stamp, rules: &AlertRules) -> Option<Reason> {
        let firing = self.state == State::Firing && self.verdict != Verdict::Clear;
        let due = firing && now.since(self.last_event_at) >= rules.remind;
        due.then_some(Reason::Reminder)
    }

    fn resolve(&mut self, verdict: Verdict) -> Option<Reason> {
        if !self.is_open() {
            return None;
        }
        self.mark_resolved();
        Some(if verdict == Verdict::Gone {
            Reason::Removed
        } else if self.fired {
            Reason::Recovered
        } else {
            Reason::Withdrawn
        })
    }

    /// Resolves the alert without evidence of a recovery, and returns the transition to publish.
    pub(super) fn close(&mut self, reason: Reason, now: Stamp) -> Transition {
        self.mark_resolved();
        self.transition(reason, None, now)
    }

    fn mark_resolved(&mut self) {
        self.state = State::Resolved;
        self.diagnosis.clear();
        self.followed_up.clear();
    }

    fn suspect(&mut self, result: &Finding, now: Stamp) -> Option<Reason> {
        if self.is_open() {
            // During a crash loop, the alert stays open while the server is up. Publish one update, so that
            // the latest event no longer says that the server is offline.
            let needs_update =
                result.problem.probable_cause == Some(ProbableCause::CrashLoop) && !self.runs_again();
            return needs_update.then(|| {
                self.announced_causes = vec![RUNS_AGAIN];
                Reason::Updated
            });
        }
        self.reopen(result, now);
        self.state = State::Suspected;
        Some(Reason::Suspected)
    }

    /// Whether the last event reported that the peer is running again during a crash loop.
    pub(super) fn runs_again(&self) -> bool {
        self.announced_causes.last() == Some(&RUNS_AGAIN)
    }

    fn fire(&mut self, result: &Finding, now: Stamp) -> Option<Reason> {
        let again = self.has_happened_again(result);
        let is_outdated = self.attribution.is_outdated_by(result, now);
        let escalated = self.escalate(result, now).then_some(EventTrigger::Confirmed);
        let trigger = escalated.or_else(|| self.trigger(result, again, is_outdated));
        if !self.is_open() {
            self.reopen(result, now);
        }
        (self.state, self.fired) = (State::Firing, true);
        (self.worst, self.grounds) = (self.worst.max(result.severity), result.problem.grounds);
        let trigger = trigger?;
        self.attribution = AnnouncedAttribution::of(result);
        if self.runs_again() {
            self.announced_causes.clear();
        }
        if trigger != EventTrigger::Worse {
            self.announced_causes.push((self.grounds, result.cause()));
        }
        Some(match (trigger, self.grounds) {
            (EventTrigger::Confirmed, Some(Grounds::Observed)) => Reason::Observed,
            (EventTrigger::Confirmed, _) => Reason::Reported,
            (_, _) => Reason::Updated,
        })
    }

    /// Returns why a confirmed fault needs a new event, if it does. The first matching arm wins.
    fn trigger(&self, finding: &Finding, again: bool, is_outdated: bool) -> Option<EventTrigger> {
        let (grounds, cause, announced) = (finding.problem.grounds, finding.cause(), &self.announced_causes);
        match cause {
            _ if self.state != State::Firing => Some(EventTrigger::Confirmed),
            _ if self.runs_again() => Some(EventTrigger::DownAgain),
            _ if finding.severity > self.worst => Some(EventTrigger::Worse),
            _ if announced.len() >= UPDATES_MAX => None,
            _ if again => Some(EventTrigger::HappenedAgain),
            _ if is_outdated => Some(EventTrigger::OtherAttribution),
            _ if announced.contains(&(grounds, cause)) => None,
            // Wait for the outcome of the election instead of publishing this transient cause.
            Some(CauseKind::ElectionUnderWay) => None,
            None | Some(CauseKind::Unknown) => Some(EventTrigger::Unexplained),
            _ if announced.iter().all(|(_, earlier)| *earlier != cause) => Some(EventTrigger::OtherCause),
            // The cause is unchanged, but the fault has switched between "observed" and "reported". Publish
            // that only if the servers have started to flag a peer as offline, not if the flag disappears or
            // a leader notices its lost quorum.
            _ => (grounds == Some(Grounds::Reported) && finding.peer.is_some())
                .then_some(EventTrigger::NowReported),
        }
    }

    /// Whether there has been another restart, removal or similar change since the last finding. A
    /// watcher that has just taken over has no earlier value to compare with, so its first call returns
    /// false.
    fn has_happened_again(&mut self, result: &Finding) -> bool {
        let Some(occurrence) = result.problem.occurrence else { return false };
        self.last_change.replace(occurrence).is_some_and(|before| before != occurrence)
    }

    /// Resets a resolved alert whose fault has returned, and counts a flap. The incident ID stays the same.
    fn reopen(&mut self, finding: &Finding, now: Stamp) {
        if self.sequence > 0 {
            self.has_paged_before |= self.has_own_page();
            self.flaps = self.flaps.saturating_add(1);
            self.since = finding.problem.since.unwrap_or(now);
            self.fired = false;
            self.worst = Severity::Warning;
            self.merged.clear();
            self.quorum_relation = QuorumRelation::Unpaged;
            self.announced_causes.clear();
        }
    }
}

/// Returns an incident ID of 22 letters and digits. Two watchers that saw the same start time compute the
/// same ID.
pub(super) fn incident_id(identity: &Identity, since: Stamp) -> String {
    let mut hash = Sha256::new();
    hash.update(identity.check);
    hash.update([0]);
    hash.update(identity.group.as_str());
    hash.update([0]);
    hash.update(identity.peer.as_ref().map_or("_", PeerId::as_str));
    hash.update(since.wall_ns().to_be_bytes());
    base62(&hash.finalize()).take(22).map(char::from).collect()
}

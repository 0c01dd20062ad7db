//! The full result of a check. It wraps the public [`Finding`], which cannot gain fields without breaking the
//! API.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use super::attribution::Attribution;
use super::{Cause, Check, Finding, ProbableCause, Verdict};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::view::GroupView;

/// The result of one check for one peer or one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckResult {
    pub(crate) finding: Finding,
    /// The name of the rule that decided the verdict, such as a row of META_001's rule table. Most checks set
    /// none.
    pub(crate) rule: Option<&'static str>,
    /// The detailed cause, which is set together with the finding's public cause.
    pub(crate) probable_cause: Option<ProbableCause>,
    /// Shorter versions of the finding's `words`, longest first, for a summary that needs room for a caution.
    pub(crate) brief_words: Vec<String>,
    /// The root cause, if the problem is a symptom of something else in a supercluster.
    pub(crate) attribution: Option<Attribution>,
    /// Whether the group's offline peers may only be cut off, and still serve clients in their own cluster.
    pub(crate) is_impact_local: bool,
    /// Distinguishes successive restarts, removals or phases of a stop that have the same cause. A new value
    /// triggers an `updated` event.
    pub(crate) occurrence: Option<u64>,
    /// For META_107: the number of unavailable streams, counted once for each server that cannot write them.
    pub(crate) outage: Option<u64>,
    /// The peers that are responsible for a group-level fault, if any.
    pub(crate) due_to: Vec<PeerId>,
    /// The pairs of clusters between which a gateway is missing.
    pub(crate) missing_gateways: Vec<[Name; 2]>,
    /// Set if the peer announced its stop, and a grace period is configured.
    pub(crate) stop: Option<PlannedStop>,
    /// Whether the evidence shows that the fault is no longer critical. It may still deserve a warning.
    pub(crate) rules_out_critical: bool,
    /// Whether the alert paged again soon after resolving, so that its next resolution is delayed.
    pub(crate) is_flapping: bool,
    /// Whether fewer peers of the group respond than a quorum needs.
    pub(crate) lacks_quorum: bool,
    /// For a lost quorum: whether any responding peer cannot write its meta log.
    pub(crate) has_write_errors: bool,
    /// For a lost quorum: whether a quorum of peers has lost its meta log, but not its streams.
    pub(crate) has_empty_meta_logs: bool,
}

/// The state of a planned stop. All states except `InGrace` are critical.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlannedStop {
    /// The stop is still within the grace period of this length.
    InGrace(Duration),
    /// The grace period of this length has expired.
    Overdue(Duration),
    /// The server restarted, and then went down without announcing a stop.
    FailedAfterRestart,
    /// The server has been stopped repeatedly.
    Repeated,
    QuorumLost,
    /// Another peer, with this ID, is offline too.
    NotAlone(PeerId),
}

impl CheckResult {
    pub(super) fn new(check: &Check, group: &GroupView, peer: Option<PeerId>, verdict: Verdict) -> Self {
        Finding::new(check, group, peer, verdict).into()
    }

    pub(super) fn with(mut self, verdict: Verdict) -> Self {
        self.verdict = verdict;
        self
    }

    /// Sets when the first evidence was seen.
    pub(super) fn since(mut self, since: Option<Stamp>) -> Self {
        self.problem.change(|problem| problem.since = since);
        self
    }

    /// Returns the name of the runbook section for this result's cause.
    pub(crate) fn topic(&self) -> Option<String> {
        let attribution = self.attribution.as_ref().filter(|_| self.peer.is_some());
        attribution.map(|it| it.topic().to_owned()).or_else(|| self.probable_cause.map(ProbableCause::topic))
    }

    /// Sets the detailed cause, and stores the matching public `CauseKind` in the finding, with the reasons
    /// in `because`.
    pub(crate) fn explain(&mut self, probable_cause: ProbableCause, because: Vec<String>) {
        self.probable_cause = Some(probable_cause);
        self.problem.change(|problem| problem.cause = Some(Cause { kind: probable_cause.kind(), because }));
    }
}

impl From<Finding> for CheckResult {
    fn from(finding: Finding) -> Self {
        let probable_cause = finding.cause().map(ProbableCause::Plain);
        Self {
            finding,
            rule: None,
            probable_cause,
            brief_words: Vec::new(),
            attribution: None,
            is_impact_local: false,
            occurrence: None,
            outage: None,
            due_to: Vec::new(),
            missing_gateways: Vec::new(),
            stop: None,
            rules_out_critical: false,
            is_flapping: false,
            lacks_quorum: false,
            has_write_errors: false,
            has_empty_meta_logs: false,
        }
    }
}

impl Deref for CheckResult {
    type Target = Finding;

    fn deref(&self) -> &Finding {
        &self.finding
    }
}

impl DerefMut for CheckResult {
    fn deref_mut(&mut self) -> &mut Finding {
        &mut self.finding
    }
}

/// The check results behind the findings of an epoch. Healthy findings without an alert, which are the vast
/// majority, have no entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct CheckResults(BTreeMap<(Name, &'static str, Option<PeerId>), CheckResult>);

impl CheckResults {
    pub(crate) fn insert(&mut self, check_result: CheckResult) {
        self.0.insert((check_result.group.clone(), check_result.check, check_result.peer), check_result);
    }

    /// Returns the groups whose offline peers may only be cut off, and still serve clients in their own
    /// cluster.
    pub(crate) fn groups_with_local_impact(&self) -> BTreeSet<Name> {
        self.0.values().filter(|result| result.is_impact_local).map(|result| result.group.clone()).collect()
    }

    /// Returns the full check result for a finding of the same poll. If none was stored, it is built from the
    /// finding.
    pub(crate) fn of(&self, finding: &Finding) -> Cow<'_, CheckResult> {
        let known = self.0.get(&(finding.group.clone(), finding.check, finding.peer));
        known.map_or_else(|| Cow::Owned(finding.clone().into()), Cow::Borrowed)
    }
}

//! What a check concludes about a peer or a group.

use std::sync::LazyLock;
use std::time::Duration;

use super::attribution::Attribution;
use super::{Check, ProbableCause, Subject, Verdict, Witness, by_code};
use crate::base::name::{Name, PeerId};
use crate::base::rare::{Rare, StaticDefault};
use crate::base::stamp::Stamp;
use crate::message::{Cause, CauseKind, Grounds, Measure, Severity};
use crate::observe::view::GroupView;

/// The result of one check for one peer or one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) check: &'static str,
    /// The name that identifies the meta group, usually its JetStream domain or `default`.
    pub(crate) group: Name,
    /// The peer; `None` if the finding is about the whole group.
    pub(crate) peer: Option<PeerId>,
    pub(crate) verdict: Verdict,
    /// How severe a fault is.
    pub(crate) severity: Severity,
    /// The number that was compared with a limit, if the check uses one.
    pub(crate) measure: Option<Measure>,
    /// What is wrong. Healthy findings without an alert, which are the vast majority, allocate nothing for it.
    pub(crate) problem: Rare<Problem>,
}

/// What a check found against a peer or a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The basis of the fault (reported or observed); `None` unless the verdict is a fault.
    pub(crate) grounds: Option<Grounds>,
    /// The evidence against the peer or group.
    pub(crate) witnesses: Vec<Witness>,
    pub(crate) cause: Option<Cause>,
    /// When the first evidence was seen, by the watcher's clock.
    pub(crate) since: Option<Stamp>,
    /// The check's own description of the fault, if it has one ([`Subject::Condition`]). On a healthy
    /// finding, it replaces the default text of the alert's resolution.
    pub(crate) words: Option<String>,
    /// The name of the rule that decided the verdict, such as a row of META_001's rule table. Most checks set
    /// none.
    pub(crate) rule: Option<&'static str>,
    /// The detailed cause, from which `cause` is derived.
    pub(crate) probable_cause: Option<ProbableCause>,
    /// Shorter versions of `words`, longest first, for a summary that needs room for a caution.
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
    /// For lost messages: the peers that held them, if that is known for every stream.
    pub(crate) former_hosts: Option<Vec<PeerId>>,
    /// The pairs of peers between which a route is missing.
    pub(crate) missing_routes: Vec<[PeerId; 2]>,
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

impl StaticDefault for Problem {
    fn static_default() -> &'static Self {
        static NONE: LazyLock<Problem> = LazyLock::new(Problem::default);
        &NONE
    }
}

impl Finding {
    pub(in crate::decide) fn new(
        check: &Check,
        group: &GroupView,
        peer: Option<PeerId>,
        verdict: Verdict,
    ) -> Self {
        Self {
            check: check.code,
            group: group.key.clone(),
            peer,
            verdict,
            severity: check.severity,
            measure: None,
            problem: Rare::default(),
        }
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

    /// Returns the name of the runbook section for this finding's cause.
    pub(crate) fn topic(&self) -> Option<String> {
        let attribution = self.problem.attribution.as_ref().filter(|_| self.peer.is_some());
        attribution
            .map(|it| it.topic().to_owned())
            .or_else(|| self.problem.probable_cause.map(ProbableCause::topic))
    }

    /// Sets the detailed cause, and the matching `CauseKind` with the reasons in `because`.
    pub(crate) fn explain(&mut self, probable_cause: ProbableCause, because: Vec<String>) {
        self.problem.probable_cause = Some(probable_cause);
        self.problem.cause = Some(Cause { kind: probable_cause.kind(), because });
    }

    /// Returns the most likely cause of the problem, without its reasons.
    pub(crate) fn cause(&self) -> Option<CauseKind> {
        self.problem.cause.as_ref().map(|cause| cause.kind)
    }

    /// Whether the peer counts as offline although it is running, because it doesn't respond to `JSZ`. It may
    /// still vote and serve its streams.
    pub(crate) fn is_stuck(&self) -> bool {
        self.verdict == Verdict::Fault && self.cause() == Some(CauseKind::MonitoringStuck)
    }

    /// Returns whether the finding's check is about membership or another condition.
    pub(crate) fn about(&self) -> Subject {
        by_code(self.check).map_or(Subject::Membership, |check| check.about)
    }
}

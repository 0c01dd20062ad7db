//! Backward-compatible functions that take or return a public [`Finding`], where the program itself uses a
//! [`CheckResult`].

use sha2::{Digest, Sha256};

use crate::base::code;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::advice::AdviceContext;
use crate::decide::alert::{AlertRules, AlertTable, EpochCoverage, Identity, SubjectInfo, Transition};
use crate::decide::check::{
    CauseKind, CheckResult, CheckResults, Context, Finding, Impact, KnownAlerts, ProbableCause,
};
use crate::decide::diagnosis::Diagnosis;
use crate::decide::impact::AssetReports;
use crate::observe::inventory::Inventories;
use crate::observe::view::{ClusterView, GroupView, History};
use crate::publish::event::{self, EventContext, Explained, Outgoing};
use crate::publish::system::looks_generated;

/// The text that identifies a SERVER_019 finding as being about memory storage.
const MEMORY_MARKER: &str = "max_memory_store";
/// The text that identifies a META_006 finding as a possible network partition.
const PARTITION_MARKER: &str = "may have a quorum of their own";

/// Reconstructs the private check result from a public finding, inferring the details that the finding omits.
fn check_result_of(finding: &Finding, group: Option<&GroupView>) -> CheckResult {
    let peer = group.zip(finding.peer).and_then(|(group, id)| group.peer(id));
    let words = finding.problem.words.as_ref();
    let probable_cause =
        finding.problem.cause.as_ref().map(|cause| match (finding.check, cause.kind, peer) {
            (code::META_001, CauseKind::Unknown, _) if words.is_some() => ProbableCause::ListDisputed,
            (code::META_001, CauseKind::Restarted, _) => ProbableCause::CrashLoop,
            (code::META_001, CauseKind::Stopping, Some(peer)) if words.is_some() && peer.load.is_some() => {
                ProbableCause::LameDuck
            }
            (code::META_001, kind, Some(peer)) => ProbableCause::of_reported(kind, peer),
            (code::META_002, ..) => ProbableCause::LeaderDisputed,
            (code::META_006, ..) if cause.because.iter().any(|reason| reason.contains(PARTITION_MARKER)) => {
                ProbableCause::MajorityUnreachable
            }
            (code::META_006, CauseKind::PartlyCutOff, _) => ProbableCause::WatcherIsolatedFromGroup,
            (code::META_006, CauseKind::PendingHigh, _) => ProbableCause::LeaderOverloaded,
            (code::META_103, ..) => ProbableCause::CrashLoop,
            (code::META_104, ..) => ProbableCause::RouteMissing,
            (code::META_105, ..) => ProbableCause::StreamsLost,
            (code::META_108, ..) => ProbableCause::AllWereDown,
            (_, CauseKind::StorageFilling, _)
                if cause.because.iter().any(|reason| reason.contains(MEMORY_MARKER)) =>
            {
                ProbableCause::MemoryFilling
            }
            (_, kind, _) => ProbableCause::Plain(kind),
        });
    // A public finding has no `occurrence`, so a hash of its text distinguishes successive restarts or
    // removals.
    let is_change = matches!(finding.cause(), Some(CauseKind::Restarted | CauseKind::SizeDecreased));
    let hash = words.filter(|_| is_change).map(Sha256::digest);
    let occurrence = hash.and_then(|hash| Some(u64::from_le_bytes(*hash.first_chunk()?)));
    let phase = (finding.cause() == Some(CauseKind::Stopping)).then_some(u64::from(words.is_some()));
    let occurrence = if finding.check == code::META_001 { phase } else { occurrence };
    CheckResult { probable_cause, occurrence, ..finding.clone().into() }
}

/// Reconstructs the private check result of each public finding that has a cause.
pub(in crate::compat) fn check_results_of(findings: &[Finding], view: Option<&ClusterView>) -> CheckResults {
    let mut check_results = CheckResults::default();
    for finding in findings.iter().filter(|finding| finding.cause().is_some()) {
        check_results.insert(check_result_of(finding, view.and_then(|view| view.group(&finding.group))));
    }
    check_results
}

/// Runs every enabled check on every group. An open alert keeps its published cause if the current evidence
/// allows only a vaguer guess.
///
/// This function has no history or inventory, so it cannot detect crash loops, missing routes, lost streams
/// or stalled catch-ups. Use [`crate::pipeline::Pipeline::step`] for those.
pub fn evaluate(view: &ClusterView, rules: &Rules, known: KnownAlerts<'_>) -> Vec<Finding> {
    let (history, inventories) = (History::default(), Inventories::new());
    let context = Context::new(view, rules, known, &history, &inventories);
    view.groups.iter().flat_map(|group| context.judge(group)).map(|result| result.finding).collect()
}

/// Does the same as [`evaluate`]. The last two arguments are ignored.
pub fn evaluate_after(
    view: &ClusterView,
    rules: &Rules,
    known: KnownAlerts<'_>,
    _last: Vec<Finding>,
    _unchanged: &[bool],
) -> Vec<Finding> {
    evaluate(view, rules, known)
}

impl AlertTable {
    /// Updates the alerts from the findings of one poll, and returns the changes to publish. `about` looks up
    /// the peer or group of an alert.
    pub fn step(
        &mut self,
        findings: &[Finding],
        now: Stamp,
        rules: &AlertRules,
        shown: EpochCoverage<'_>,
        about: impl Fn(&Identity) -> SubjectInfo,
    ) -> Vec<Transition> {
        let mut transitions =
            self.apply(findings, &check_results_of(findings, None), now, rules, shown, about);
        self.fold_into_lost_quorum(findings, &mut transitions, now);
        transitions
    }
}

/// Builds the event to publish for a change of an alert. Returns `None` if the transition does not belong to
/// this epoch.
pub fn alert_event(transition: &Transition, context: &EventContext<'_>) -> Option<Outgoing> {
    let finding = transition.finding.and_then(|index| context.findings.get(index));
    let check_result = finding.map(|finding| check_result_of(finding, context.view.group(&finding.group)));
    let name = context.system.filter(|id| !looks_generated(id));
    event::build(transition, check_result.as_ref(), &AssetReports::new(), name, false, context)
}

/// Explains a fault or a suspicion, using the other findings about its group and their impact on it. Returns
/// `None` for any other verdict.
pub fn explain(
    finding: &Finding,
    group: &GroupView,
    view: &ClusterView,
    findings: &[Finding],
    impact: Impact,
    diagnosis: &[Diagnosis],
) -> Option<Explained> {
    let responders = crate::decide::advice::Responders::of(group);
    let context = AdviceContext { view, group, findings, impact, responders, diagnosis, assets: None };
    event::explain_check_result(&check_result_of(finding, Some(group)), context)
}

//! Decides when a running watcher's alert takes precedence over a CLI command's own finding.
//!
//! A command sees only the present. The routes of a frozen server time out, and then it looks like a crashed
//! one, so the command adopts the watcher's cause ([`WatcherExplanations`]). Between two crashes of a crash loop
//! it finds no fault at all, so it reports the alert itself ([`is_missed`]).

use std::collections::BTreeMap;

use super::alert::Identity;
use super::check::{self, Check, Finding, ProbableCause, Subject, Verdict, offline};
use super::open_alert::{AlertExplanation, OpenAlert, has_lost_quorum};
use crate::base::code;
use crate::base::name::PeerId;
use crate::base::rules::{Basis, Limits, Rules};
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::message::{Advice, AdviceKind, CauseKind, Grounds, Severity, State};
use crate::observe::view::{Answer, ClusterView, GroupView, History};

/// The causes and advice that a CLI command has taken from a running watcher's alerts, in place of its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatcherExplanations(BTreeMap<Identity, AlertExplanation>);

impl WatcherExplanations {
    /// Copies the cause of each critical alert or planned stop from the watcher to the matching finding. A
    /// planned stop stays a warning only if `gives_grace` is set.
    pub(crate) fn adopt(
        alerts: &[OpenAlert],
        view: &ClusterView,
        rules: &Rules,
        gives_grace: bool,
        findings: &mut [Finding],
    ) -> Self {
        let mut explanations = Self::default();
        for alert in alerts.iter().filter(|alert| alert.is_critical() || alert.is_planned_stop()) {
            let Some(group) = view.group(&alert.group.as_str().into()) else { continue };
            let Some(index) = check::position(findings, &group.key, |it| alert.is_about(it)) else {
                continue;
            };
            let own = findings[index].clone();
            if let Some(mut adopted) = explained_by(alert, own, group, rules, view.epoch.closed) {
                adopted.severity = if gives_grace { alert.severity } else { Severity::Critical };
                explanations.0.insert(Identity::of(&adopted), alert.explanation.clone());
                findings[index] = adopted;
            }
        }
        explanations
    }

    /// Returns the watcher's explanation of a finding, if it was adopted.
    pub(crate) fn of(&self, finding: &Finding) -> Option<&AlertExplanation> {
        self.0.get(&Identity::of(finding))
    }
}

/// Whether a command must report an alert of `check` that its own polls have missed. The command's `--checks`,
/// `--basis` and limits can exclude the alert.
///
/// `own` is the command's finding about the same subject, and `own_severity` is the severity with which the command
/// would report it, if at all. `own_advice` returns the advice for that finding.
pub(crate) fn is_missed(
    alert: &OpenAlert,
    check: &Check,
    own: Option<&Finding>,
    own_severity: Option<Severity>,
    own_advice: impl Fn() -> Vec<Advice>,
    rules: &Rules,
) -> bool {
    let is_excluded = (rules.checks.is_some() && !check.is_chosen(rules))
        || (check.code == code::META_001 && rules.basis == Basis::Reported)
        || (own.is_some_and(|own| own.measure.is_some()) && rules.limits != Limits::default());
    // Ignore the watcher's warning if our own poll shows that the peer or group is back. Other warnings are
    // kept, because a single poll cannot disprove a fault that takes time to detect, such as a crash loop.
    let is_outdated = !alert.is_critical()
        && check.about == Subject::Membership
        && own.is_some_and(|own| own.verdict.is_well());
    if alert.state != State::Firing || is_excluded || is_outdated {
        return false;
    }
    // Only the watcher knows whether a server was removed, and which.
    let is_about_removal = || {
        let theirs = &alert.explanation.advice;
        check.about == Subject::Condition
            && !theirs.is_empty()
            && own_advice().iter().chain(theirs).any(|step| step.is(AdviceKind::RemovalWarning))
    };
    own_severity.is_none_or(|own| own < alert.severity || (own == alert.severity && is_about_removal()))
}

/// Adds the peers that a watcher reports as offline during a lost quorum. Without a leader's peer list, a
/// command would not know about them.
pub(crate) fn add_missing_peers(alerts: &[OpenAlert], history: &mut History) {
    for alert in alerts.iter().filter(|it| it.check == code::META_001 && has_lost_quorum(alerts, &it.group)) {
        let Some(id) = alert.peer.as_deref().and_then(PeerId::parse) else { continue };
        // An alert about a peer without a known name carries the ID as its name.
        let name = (alert.name != id.as_str()).then(|| alert.name.as_str().into());
        history.add_member(&alert.group.as_str().into(), id, name);
    }
}

/// Returns the command's `own` finding with the cause from the watcher's alert; `None` if the command
/// has better evidence, or the watcher gave no cause.
fn explained_by(
    alert: &OpenAlert,
    mut own: Finding,
    group: &GroupView,
    rules: &Rules,
    now: Stamp,
) -> Option<Finding> {
    let cause = alert.explanation.cause.clone()?;
    let peer = own.peer.and_then(|id| group.peer(id));
    let is_still_so = match own.verdict {
        // With `--basis reported`, only the servers' own flag makes a peer offline, so a watcher's alert must
        // not confirm the fault.
        Verdict::Suspect | Verdict::Unknown
            if own.check == code::META_001 && rules.basis == Basis::Reported =>
        {
            false
        }
        Verdict::Fault | Verdict::Suspect => true,
        Verdict::Unknown => peer.map_or(group.authority.is_none(), |peer| peer.answer == Answer::None),
        Verdict::Clear | Verdict::Gone => false,
    };
    // Prefer what a server reported to this command, because the watcher may not have the permission or the
    // address to query it.
    let is_self_reported = matches!(
        own.problem.probable_cause,
        Some(
            ProbableCause::CannotWrite
                | ProbableCause::WithoutRoutes
                | ProbableCause::Standalone
                | ProbableCause::Plain(CauseKind::JetstreamDisabled)
        )
    );
    let is_same_kind = own.cause() == Some(cause.kind);
    let knows_better = is_self_reported && (own.verdict == Verdict::Fault || !is_same_kind);
    if own.about() != Subject::Membership || !is_still_so || knows_better {
        return None;
    }
    let probable_cause =
        own.problem.probable_cause.filter(|_| is_same_kind).unwrap_or(ProbableCause::Plain(cause.kind));
    let since = parse_wall_ns(&alert.since).map(|wall_ns| Stamp::at_wall(wall_ns.min(now.wall_ns()), now));
    own.explain(probable_cause, cause.because);
    (own.verdict, own.problem.occurrence) = (Verdict::Fault, None);
    own.problem.is_impact_local |= alert.explanation.is_impact_local;
    own.problem.grounds = own.problem.grounds.or(Some(Grounds::Observed));
    own.problem.since = since.or(own.problem.since);
    own.problem.words = None;
    let usual = peer.map(|peer| offline(&peer.label(), Some(&own)));
    own.problem.words = Some(alert.summary()).filter(|words| usual.is_some_and(|usual| *words != usual));
    Some(own)
}

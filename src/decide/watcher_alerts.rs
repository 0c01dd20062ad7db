//! Lets a CLI command report the same cause for an incident as the running watcher did.
//!
//! A command sees only the present. The routes of a frozen server time out, and then it looks like a crashed
//! one; a server that was replaced looks like any other that is down. The watcher saw how the incident began.

use std::collections::BTreeMap;

use super::alert::Identity;
use super::check::{self, Finding, ProbableCause, Subject, Verdict, offline};
use super::open_alert::{AlertExplanation, OpenAlert, has_lost_quorum};
use crate::base::code;
use crate::base::name::PeerId;
use crate::base::rules::{Basis, Rules};
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::message::{CauseKind, Grounds, Severity};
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
    own.problem.change(|problem| {
        problem.grounds = problem.grounds.or(Some(Grounds::Observed));
        problem.since = since.or(problem.since);
        problem.words = None;
    });
    let words = Some(alert.summary())
        .filter(|words| peer.is_some_and(|it| *words != offline(&it.label(), Some(&own))));
    own.problem.change(|problem| problem.words = words);
    Some(own)
}

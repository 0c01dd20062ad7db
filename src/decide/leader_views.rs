//! Verdicts from the leaders' peer lists alone, as in a `/jsz` response or a pasted report.

use std::collections::BTreeSet;

use super::check::{Finding, Subject, Verdict};
use crate::base::rules::HEARD_LATELY;
use crate::base::text::join_some;
use crate::observe::view::{Answer, ClusterView, RemarkKind, RemarkScope};
use crate::observe::wire::Row;

/// Decides the findings about followers, which look unresponsive although they were never queried. A follower
/// counts as healthy if the leader has heard from it recently.
pub(crate) fn conclude(view: &mut ClusterView, findings: &mut Vec<Finding>) {
    let has_recent_contact = |row: &Row| row.last_contact().is_some_and(|ago| ago <= HEARD_LATELY);
    let mut unheard = BTreeSet::new();
    findings.retain_mut(|finding| {
        let peer = finding.peer.and_then(|id| view.group(&finding.group)?.peer(id));
        let unqueried =
            peer.filter(|peer| peer.answer == Answer::None && finding.verdict == Verdict::Unknown);
        let Some(peer) = unqueried else { return true };
        if peer.online && peer.row.as_ref().is_some_and(has_recent_contact) {
            finding.verdict = Verdict::Clear;
        } else if finding.about() == Subject::Membership && peer.row.as_ref().is_some_and(Row::is_unheard) {
            unheard.insert(peer.label());
        }
        finding.about() == Subject::Membership
    });
    (view.epoch.expected, view.epoch.missing) = (view.epoch.heard, Vec::new());
    let limits = "this is only the leader's view at one moment, so it doesn't show the other servers' load or \
                      routes, or whether they respond";
    view.remarks.add(RemarkKind::Caveat, RemarkScope::System, limits.to_owned());
    if !unheard.is_empty() {
        let caveat = format!(
            "the leader has not heard from {} since the last election. That is normal just after an election, but \
                 means an outage if it is still so 10 seconds later",
            join_some(unheard)
        );
        view.remarks.add(RemarkKind::Caveat, RemarkScope::System, caveat);
    }
}

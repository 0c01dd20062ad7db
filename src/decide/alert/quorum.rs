//! A side without a quorum speaks once: its alerts about silent peers are part of the one about the lost quorum.
//!
//! They stay alerts of their own, and their events name the incident of the lost quorum. A peer that has paged before
//! keeps its page. One that stays away when the quorum is back gets its own.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Alert, AlertTable, Identity, Reason, State, Transition};
use crate::base::code;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::decide::check::{self, Finding, Severity, Verdict, Witness};

/// Servers do not return all at once. A peer gets its own page if it is still offline this long after the quorum's
/// return ...
const OUTLASTS_MIN: Duration = Duration::from_secs(10);
/// ... or is still not known to be well after this long.
const OUTLASTS_MAX: Duration = Duration::from_secs(60);

/// The evidence against a peer that does not answer. One that answers keeps its own page, which names its fault.
const ABSENCE: [Witness; 4] = [Witness::Silence, Witness::Flag, Witness::Announced, Witness::Hearsay];

/// How an alert relates to a lost quorum. If two watchers differ, the later variant holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QuorumRelation {
    /// It is not critical.
    Unpaged,
    /// It is part of this incident, which was last seen open then.
    PartOf(String, Stamp),
    /// It has paged by itself.
    Paged,
}

impl Alert {
    /// Returns the incident of the lost quorum that this alert is part of.
    pub(crate) fn quorum_incident(&self) -> Option<&str> {
        match &self.quorum_relation {
            QuorumRelation::PartOf(incident, _) => Some(incident),
            QuorumRelation::Unpaged | QuorumRelation::Paged => None,
        }
    }

    pub(super) fn own_relation(&self) -> QuorumRelation {
        let pages = self.state == State::Firing && self.severity() == Severity::Critical;
        if pages { QuorumRelation::Paged } else { QuorumRelation::Unpaged }
    }

    /// `lost`: the open incident about the quorum of its group.
    fn next_relation(&self, lost: Option<&String>, is_silent: bool, now: Stamp) -> QuorumRelation {
        match (&self.quorum_relation, lost) {
            (QuorumRelation::Unpaged, Some(incident)) if is_silent => {
                QuorumRelation::PartOf(incident.clone(), now)
            }
            (QuorumRelation::PartOf(..), Some(incident)) => QuorumRelation::PartOf(incident.clone(), now),
            (QuorumRelation::PartOf(_, seen), None) => {
                let outlasts = match self.verdict {
                    Verdict::Fault => now.since(*seen) >= OUTLASTS_MIN,
                    Verdict::Suspect | Verdict::Unknown => now.since(*seen) >= OUTLASTS_MAX,
                    Verdict::Clear | Verdict::Gone => false,
                };
                if outlasts { self.own_relation() } else { self.quorum_relation.clone() }
            }
            (QuorumRelation::Unpaged | QuorumRelation::Paged, _) => self.own_relation(),
        }
    }
}

impl AlertTable {
    /// Decides which alerts are part of a lost quorum, after the other transitions of an epoch. Adds a transition for
    /// each that has outlasted it.
    pub(crate) fn fold_into_lost_quorum(
        &mut self,
        findings: &[Finding],
        transitions: &mut Vec<Transition>,
        now: Stamp,
    ) {
        let lost =
            self.active().filter(|it| it.identity.check == code::META_006 && it.state == State::Firing);
        // An alert that only waits for a flapping link to settle explains no peer's absence.
        let lost = lost.filter(|it| !(it.has_paged_before && it.verdict == Verdict::Clear));
        let lost: BTreeMap<Name, String> =
            lost.map(|it| (it.identity.group.clone(), it.incident.clone())).collect();
        let mut outlasting = Vec::new();
        for alert in self.alerts.values_mut().filter(|it| it.identity.check == code::META_001 && it.is_open())
        {
            let group = &alert.identity.group;
            let finding =
                check::of_group(findings, group).iter().find(|it| Identity::of(it) == alert.identity);
            let is_silent =
                finding.is_some_and(|it| it.problem.witnesses.iter().any(|it| ABSENCE.contains(it)));
            let quorum_relation = alert.next_relation(lost.get(group), is_silent, now);
            if alert.quorum_incident().is_some() && quorum_relation == QuorumRelation::Paged {
                outlasting.push(alert.identity.clone());
            }
            alert.quorum_relation = quorum_relation;
        }
        for Transition { alert, .. } in transitions.iter_mut() {
            outlasting.retain(|identity| *identity != alert.identity);
            if let Some(current) = self.alerts.get(&alert.identity) {
                alert.quorum_relation = current.quorum_relation.clone();
            }
        }
        for identity in outlasting {
            let finding = check::position(findings, &identity.group, |it| Identity::of(it) == identity);
            transitions.extend(
                self.alerts.get_mut(&identity).map(|it| it.transition(Reason::Updated, finding, now)),
            );
        }
    }
}

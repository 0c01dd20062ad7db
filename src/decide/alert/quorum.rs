//! Makes a lost quorum page once, instead of once more for every silent peer.
//!
//! If three of five servers fail, META_006 and three META_001 alerts fire for one outage. The peer alerts
//! remain separate alerts, but their events refer to the lost quorum's incident, so they don't page. A peer
//! that had already paged keeps its own page, and a peer that stays offline after the quorum returns pages
//! then.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Alert, AlertTable, Identity, Transition};
use crate::base::code;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::decide::check::{self, Finding, Verdict, Witness};
use crate::message::{Reason, Severity, State};

/// A peer pages separately if it is still offline this long after the quorum has returned. The delay is
/// needed because servers don't all return at once.
const OUTLASTS_MIN: Duration = Duration::from_secs(10);
/// A peer pages separately if it is still not known to be healthy this long after the quorum has returned.
const OUTLASTS_MAX: Duration = Duration::from_mins(1);

/// The kinds of evidence that a peer is absent (silent or stopped). Only absent peers are covered by the page
/// for a lost quorum. A peer that still responds pages separately, so that its specific fault is named.
const ABSENCE: [Witness; 4] = [Witness::Silence, Witness::Flag, Witness::Announced, Witness::Hearsay];

/// How an alert relates to a lost quorum. When two watchers' states are merged, the variant that is declared
/// later wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QuorumRelation {
    /// The alert is not firing as critical.
    Unpaged,
    /// The alert is covered by the page for a lost quorum. The fields are the ID of that incident, and the
    /// time at which it was last seen open.
    PartOf(String, Stamp),
    /// The alert has paged separately.
    Paged,
}

impl Alert {
    /// Returns the ID of the lost-quorum incident whose page covers this alert, if any.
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

    /// Returns how this peer alert relates to a lost quorum after the current poll. `lost` is the ID of the
    /// group's open lost-quorum incident, if any.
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
    /// Decides which offline-peer alerts are covered by the page for a lost quorum. Call it after the poll's
    /// other alert changes. Adds a transition for each alert that has outlasted the lost quorum and must now
    /// page separately.
    pub(crate) fn fold_into_lost_quorum(
        &mut self,
        findings: &[Finding],
        transitions: &mut Vec<Transition>,
        now: Stamp,
    ) {
        let lost =
            self.active().filter(|it| it.identity.check == code::META_006 && it.state == State::Firing);
        // A quorum alert that is only held open because of flapping doesn't explain why a peer is absent.
        let lost = lost.filter(|it| !(it.has_paged_before && it.verdict == Verdict::Clear));
        let lost: BTreeMap<Name, String> =
            lost.map(|it| (it.identity.group.clone(), it.incident.clone())).collect();
        let mut outlasting = Vec::new();
        for alert in self.alerts.values_mut().filter(|it| it.identity.check == code::META_001 && it.is_open())
        {
            let group = &alert.identity.group;
            let finding = check::find(check::of_group(findings, group), code::META_001, alert.identity.peer);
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

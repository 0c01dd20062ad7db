//! Limits the number of alerts, and the number of transitions (alert changes to publish) per poll.
//!
//! Any user of the system account can reply like a server and invent thousands of failing groups. That flood
//! must not suppress the alert of a real group. So long-known groups are handled first, groups take turns,
//! and a full table evicts an alert of the group that has the most. Critical alerts always have priority over
//! warnings.

use std::collections::BTreeMap;
use std::time::Duration;

use super::life::incident_id;
use super::{ALERTS_MAX, Alert, AlertRules, AlertTable, EpochCoverage, Identity, SubjectInfo, Transition};
use crate::base::name::Name;
use crate::base::rules::UNSHOWN_MAX;
use crate::base::stamp::Stamp;
use crate::decide::check::{Finding, Verdict};
use crate::message::{Reason, Severity};

/// One poll publishes at most this many alert changes, and the rest wait for the next poll. This bounds the
/// processing time, however many faults the servers report.
pub(super) const TRANSITIONS_MAX: usize = 256;
/// At most this many of an epoch's transitions come from findings. The rest of [`TRANSITIONS_MAX`] is
/// reserved for expired and evicted alerts, so that a flood of findings cannot delay their resolutions.
pub(super) const FINDING_TRANSITIONS_MAX: usize = TRANSITIONS_MAX - 64;
/// When there are too many alert changes for one poll, a meta group that has been known for this long has
/// priority over newer groups.
const KNOWN_AFTER: Duration = Duration::from_mins(10);
/// At most this many groups are remembered, and the newest are dropped first. A poll's merged view never has
/// more groups than this.
const GROUPS_MAX: usize = 8_192;

/// Per-group bookkeeping for sharing the alert table's capacity and each poll's event limit fairly among meta
/// groups.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupShares(BTreeMap<Name, GroupShare>);

#[derive(Clone, Copy, Debug)]
struct GroupShare {
    first: Stamp,
    last: Stamp,
    /// When an event for one of the group's alerts was last published.
    served: Option<Stamp>,
    /// When one of the group's alerts was last evicted from a full table.
    displaced: Option<Stamp>,
    alerts: usize,
    /// How many of the group's alerts are resolved or only warnings.
    minor: usize,
}

fn is_critical(finding: &Finding) -> bool {
    finding.verdict == Verdict::Fault && finding.severity == Severity::Critical
}

impl Alert {
    /// Whether the alert is resolved or only a warning, and so is evicted first.
    fn is_minor(&self) -> bool {
        !self.is_open() || self.severity() < Severity::Critical
    }
}

impl GroupShares {
    /// Records the groups in the findings of an epoch, and how many alerts each group has.
    pub(super) fn epoch(&mut self, findings: &[Finding], alerts: &BTreeMap<Identity, Alert>, now: Stamp) {
        let mut before = None;
        for finding in findings {
            // The findings of one group are adjacent, so look the group up only when it changes.
            if before.replace(&finding.group) != Some(&finding.group) {
                self.count(&finding.group, now).last = now;
            }
        }
        if self.0.len() > GROUPS_MAX {
            let mut by_age: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
            by_age.sort_by_key(|(_, share)| (share.first, share.last));
            self.0 = by_age.into_iter().take(GROUPS_MAX).collect();
        }
        self.0.values_mut().for_each(|share| (share.alerts, share.minor) = (0, 0));
        for (identity, alert) in alerts {
            let share = self.count(&identity.group, now);
            share.alerts += 1;
            share.minor += usize::from(alert.is_minor());
        }
    }

    fn count(&mut self, group: &Name, now: Stamp) -> &mut GroupShare {
        let new = GroupShare { first: now, last: now, served: None, displaced: None, alerts: 0, minor: 0 };
        self.0.entry(group.clone()).or_insert(new)
    }

    /// Records that an event about this group is being published, so that groups that have waited longer go
    /// first next time.
    pub(super) fn served(&mut self, group: &Name, now: Stamp) {
        self.count(group, now).served = Some(now);
    }

    /// Returns the indices of the findings for which `matters` holds, in processing order. If all findings
    /// fit within the transition limit, their order is kept. Otherwise warnings come last, long-known groups
    /// come first, and groups take turns, starting with the one that has waited longest.
    pub(super) fn order(
        &self,
        findings: &[Finding],
        matters: impl Fn(&Finding) -> bool,
        now: Stamp,
    ) -> Vec<usize> {
        let chosen = findings.iter().enumerate().filter(|(_, finding)| matters(finding));
        if findings.len() <= FINDING_TRANSITIONS_MAX {
            return chosen.map(|(index, _)| index).collect();
        }
        let mut turns = BTreeMap::<&Name, usize>::new();
        let mut order: Vec<_> = chosen
            .map(|(index, finding)| {
                let turn = turns.entry(&finding.group).or_default();
                *turn += 1;
                let share = self.0.get(&finding.group);
                let is_new = share.is_none_or(|share| now.since(share.first) < KNOWN_AFTER);
                let served = share.and_then(|share| share.served);
                let is_warning = finding.verdict.is_bad() && !is_critical(finding);
                ((is_warning, is_new, *turn, served, share.map(|share| share.first)), index)
            })
            .collect();
        order.sort_unstable();
        order.into_iter().map(|(_, index)| index).collect()
    }

    /// Chooses an alert to evict from the full table, to make room for a new alert about `group`. The victim
    /// comes from the group with the most alerts (the newest group if there is a tie), and resolved alerts go
    /// first. A critical alert is evicted only for another `critical` one, and only if the table holds
    /// nothing less severe.
    pub(super) fn displaced(
        &mut self,
        group: &Name,
        critical: bool,
        alerts: &BTreeMap<Identity, Alert>,
        now: Stamp,
    ) -> Option<Identity> {
        let own = *self.count(group, now);
        let only_minor = !critical || self.0.values().any(|share| share.minor > 0);
        let size = |share: &GroupShare| if only_minor { share.minor } else { share.alerts };
        let (largest, share) =
            self.0.iter_mut().max_by_key(|(_, share)| (size(share), share.first.steady_ns()))?;
        let is_younger = size(share) > size(&own) && share.first.steady_ns() > own.first.steady_ns();
        if !(size(share) > size(&own) + 1 || is_younger || (critical && only_minor)) {
            return None;
        }
        let of_largest = alerts.iter().filter(|(identity, _)| identity.group == *largest);
        let (identity, _) = of_largest
            .filter(|(_, alert)| !only_minor || alert.is_minor())
            .max_by_key(|(identity, alert)| (!alert.is_open(), alert.since, identity.peer, identity.check))?;
        (share.alerts, share.minor) = (share.alerts.saturating_sub(1), share.minor.saturating_sub(1));
        share.displaced = Some(now);
        Some(identity.clone())
    }
}

impl AlertTable {
    /// Adds an alert to the table. If that evicts an open alert from a full table, returns the evicted
    /// alert's resolution.
    pub(super) fn open(
        &mut self,
        identity: &Identity,
        finding: &Finding,
        now: Stamp,
        rules: &AlertRules,
        about: impl Fn(&Identity) -> SubjectInfo,
    ) -> Option<Transition> {
        let mut resolution = None;
        if self.alerts.len() >= ALERTS_MAX {
            self.overflow = self.overflow.saturating_add(1);
            let displaced =
                self.groups.displaced(&identity.group, is_critical(finding), &self.alerts, now)?;
            let mut displaced = self.alerts.remove(&displaced)?;
            resolution = displaced.is_open().then(|| displaced.close(Reason::Displaced, now));
        }
        let share = self.groups.count(&identity.group, now);
        share.alerts += 1;
        share.minor += usize::from(!is_critical(finding));
        // Subscribers saw an evicted incident resolve, so it must return with a later start, and thus a new ID.
        let since = finding.problem.since.unwrap_or(now);
        let since = share.displaced.map_or(since, |displaced| displaced.max(since));
        // A peer can stay silent after its alert has resolved, for example behind a missing route. A later
        // incident then has the same start time, and subscribers would drop its events if it had the same ID.
        let may_have_had_incident = identity.peer.is_some() && now.since(since) > rules.flap_window;
        let incident = incident_id(identity, if may_have_had_incident { now } else { since });
        let alert = Alert::new(identity.clone(), incident, since, about(identity), now);
        self.alerts.insert(identity.clone(), alert);
        resolution
    }

    /// Expires the alerts whose group was retired, replaced or renamed, or that have had no finding for
    /// [`UNSHOWN_MAX`]. Alerts beyond this epoch's transition limit expire in the next epoch.
    pub(super) fn forget(&mut self, now: Stamp, shown: EpochCoverage<'_>, transitions: &mut Vec<Transition>) {
        for alert in self.alerts.values_mut().filter(|alert| alert.is_open()) {
            if shown.superseded.contains(&alert.identity.group) || now.since(alert.shown) >= UNSHOWN_MAX {
                if transitions.len() < TRANSITIONS_MAX {
                    transitions.push(alert.close(Reason::Forgotten, now));
                }
            } else if !shown.whole {
                // An empty or incomplete epoch doesn't prove that the peer or group is gone, so restart the
                // expiry timer.
                alert.shown = alert.shown.max(now);
            }
        }
    }
}

//! Builds a poll's heartbeat.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::build::{count_excess, event_epoch, event_group};
use super::counts::{GROUPS_NAMED_MAX, PeerCounts, WORST_NAMED_MAX, sums};
use crate::base::code;
use crate::base::name::Name;
use crate::base::number::thousands;
use crate::base::stamp::millis;
use crate::decide::alert::{Alert, AlertTable, Identity};
use crate::decide::check::removal::RemovedNames;
use crate::decide::check::{self, Finding, Verdict};
use crate::message::{ActiveAlert, Heartbeat, LIST_MAX, Monitor, NOTES_MAX, Severity, State, Status};
use crate::observe::view::{ClusterView, GroupView};

impl ActiveAlert {
    /// Creates the entry that lists an open alert in a heartbeat.
    pub(crate) fn of(alert: &Alert) -> Self {
        Self {
            check: alert.identity.check.to_owned(),
            group: alert.identity.group.as_str().to_owned(),
            peer: alert.identity.peer.map(|id| id.as_str().to_owned()),
            name: alert.subject_name.as_str().to_owned(),
            state: alert.state,
            severity: alert.severity(),
            incident: alert.incident.clone(),
            seq: alert.open_sequence(),
            since: alert.since.to_string(),
            summary: None,
            quorum_incident: None,
            flaps: None,
        }
    }
}

/// Returns the overall result of the last epoch. `Ok` needs positive evidence that every peer is healthy.
pub(crate) fn status(view: &ClusterView, findings: &[Finding], table: &AlertTable) -> Status {
    if !view.epoch.informative || view.groups.is_empty() {
        return Status::Unknown;
    }
    if table.active().next().is_some() {
        return Status::Alerting;
    }
    let is_healthy = findings.iter().all(|finding| finding.verdict.is_well());
    if is_healthy { Status::Ok } else { Status::Unknown }
}

/// Whether there is positive evidence that nothing is critical: all open alerts are confirmed warnings.
fn is_calm(view: &ClusterView, findings: &[Finding], table: &AlertTable) -> bool {
    let is_warning = |alert: &Alert| alert.state == State::Firing && alert.severity() == Severity::Warning;
    let is_fine = |finding: &Finding| match finding.verdict {
        Verdict::Clear | Verdict::Gone => true,
        Verdict::Fault => finding.severity == Severity::Warning,
        Verdict::Unknown | Verdict::Suspect => false,
    };
    let seen = view.epoch.informative && !view.groups.is_empty();
    seen && table.active().all(is_warning) && findings.iter().all(is_fine)
}

impl Heartbeat {
    /// Creates the heartbeat of an epoch. The daemon adds what it knows about deliveries and other watchers.
    pub(crate) fn new(
        view: &ClusterView,
        findings: &[Finding],
        table: &AlertTable,
        interval: Duration,
        monitor: &Monitor,
    ) -> Self {
        let status = status(view, findings, table);
        // Ranking the groups is necessary only if there are too many for the heartbeat to name them all.
        let unhealthy = if view.groups.len() > GROUPS_NAMED_MAX.min(LIST_MAX) {
            check::unhealthy_groups(view, findings)
        } else {
            Vec::new()
        };
        let groups = worst_groups_first(view, &unhealthy).into_iter().take(LIST_MAX);
        Self {
            v: 1,
            timestamp: view.epoch.closed.to_string(),
            status,
            summary: format!("{status}: {}", summary(view, findings, table, &unhealthy)),
            epoch: event_epoch(&view.epoch, monitor),
            groups: groups.map(|group| event_group(group, table.impact(group, findings))).collect(),
            interval_ms: millis(interval),
            calm: is_calm(view, findings, table),
            incidents: table.active().count() as u64,
            active: worst_first(table).into_iter().take(LIST_MAX).map(ActiveAlert::of).collect(),
            notes: view.remarks().take(NOTES_MAX).cloned().collect(),
            removed: RemovedNames::in_view(view).names().take(LIST_MAX).cloned().collect(),
            left_out: left_out(view, table),
            system: None,
            system_aliases: Vec::new(),
            speaker: monitor.name.clone(),
            watchers: 1,
            refused: 0,
            undelivered: 0,
            waiting: 0,
            shortened: 0,
            overflow: table.overflow(),
            warnings: view.warnings().count() as u64,
            unreplicated: 0,
            lost: BTreeMap::new(),
            unsaved: false,
            monitor: monitor.clone(),
            credentials_rejected: None,
        }
    }
}

/// Returns the open alerts, the most important first: firing, critical, a lost quorum, whole groups.
pub(crate) fn worst_first(table: &AlertTable) -> Vec<&Alert> {
    let mut alerts: Vec<&Alert> = table.active().collect();
    let rank = |alert: &Alert| {
        let Identity { check, peer, .. } = &alert.identity;
        (alert.state != State::Firing, Reverse(alert.severity()), *check != code::META_006, peer.is_some())
    };
    alerts.sort_by_key(|alert| rank(alert));
    alerts
}

fn left_out(view: &ClusterView, table: &AlertTable) -> BTreeMap<String, u64> {
    count_excess(&[
        ("active", table.active().count(), LIST_MAX),
        ("missing", view.epoch.expected.saturating_sub(view.epoch.heard), LIST_MAX),
        ("groups", view.groups.len(), LIST_MAX),
        ("notes", view.remarks().count(), NOTES_MAX),
        ("announcements", usize::try_from(view.epoch.counts.announcements_dropped).unwrap_or(usize::MAX), 0),
    ])
}

/// Orders the groups for the heartbeat's `groups` list. If there are too many to list, the unhealthy groups
/// come first, so that truncation omits the healthy ones.
fn worst_groups_first<'a>(view: &'a ClusterView, unhealthy: &[&'a GroupView]) -> Vec<&'a GroupView> {
    if view.groups.len() <= LIST_MAX {
        return view.groups.iter().collect();
    }
    let keys: BTreeSet<&Name> = unhealthy.iter().map(|group| &group.key).collect();
    let healthy = view.groups.iter().filter(|group| !keys.contains(&group.key));
    unhealthy.iter().copied().chain(healthy).collect()
}

/// Describes each group or, if there are many, the worst, as in `1,112 groups, 9,999 of 10,001 servers
/// responded; d0: 8 of 9 peers online, …; 2 more …`.
fn summary(view: &ClusterView, findings: &[Finding], table: &AlertTable, unhealthy: &[&GroupView]) -> String {
    let describe = |group: &GroupView| {
        let online = PeerCounts::new(group, table.impact(group, findings), findings).describe(group);
        if view.groups.len() == 1 { online } else { format!("{}: {online}", group.key) }
    };
    let mut parts = Vec::new();
    if view.groups.len() > GROUPS_NAMED_MAX {
        parts.push(sums(view.groups.len(), &view.epoch));
        parts.extend(unhealthy.iter().copied().take(WORST_NAMED_MAX).map(describe));
        match unhealthy.len().saturating_sub(WORST_NAMED_MAX) {
            0 => {}
            1 => parts.push("1 more has a problem".to_owned()),
            more => parts.push(format!("{} more have problems", thousands(more as u64))),
        }
    } else {
        parts.push(format!("{} of {} servers responded", view.epoch.heard, view.epoch.expected));
        parts.extend(view.groups.iter().map(describe));
        parts.extend(view.groups.is_empty().then(|| "no meta group".to_owned()));
    }
    parts.join("; ")
}

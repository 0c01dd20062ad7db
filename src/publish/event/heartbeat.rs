//! The heartbeat, published after every epoch on `<prefix>.heartbeat`. If the heartbeats stop, the servers
//! are no longer being monitored.

pub(super) mod fit;
mod reading;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::build::{event_epoch, event_group};
use super::summary::{GROUPS_NAMED_MAX, WORST_NAMED_MAX};
use super::{AlertEvent, EventEpoch, EventGroup, LIST_MAX, Monitor, NOTES_MAX};
use crate::base::name::Name;
use crate::base::rejection::Rejection;
use crate::base::stamp::millis;
use crate::base::{code, if_known};
use crate::decide::alert::{Alert, AlertTable, Identity, State};
use crate::decide::check::{self, Finding, Severity, Verdict};
use crate::observe::view::{ClusterView, GroupView};
pub(crate) use reading::BLIND_MAX;

/// The overall result of the last poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// There is positive evidence that every peer of every group is healthy.
    Ok,
    /// An alert is suspected or firing.
    Alerting,
    /// There is not enough evidence: no reply, no access, no leader, or a peer that has just fallen silent.
    Unknown,
}

impl Status {
    /// Returns the status as it appears in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Alerting => "alerting",
            Self::Unknown => "unknown",
        }
    }
}

/// The message that the active watcher publishes after every poll. It lists the open alerts.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Heartbeat {
    /// The version of the heartbeat format.
    pub v: u32,
    /// When the poll ended. RFC 3339, UTC.
    pub timestamp: String,
    /// The overall result of the poll.
    pub status: Status,
    /// A human-readable summary, on one line.
    pub summary: String,
    /// Statistics for the poll.
    pub epoch: EventEpoch,
    /// Up to 16 meta groups. If there are more, the unhealthy groups come first.
    pub groups: Vec<EventGroup>,
    /// The next heartbeat follows after about this many milliseconds, or sooner. If none arrives for four
    /// times as long, or for 10 s if that is longer, assume that monitoring has stopped.
    #[serde(default)]
    pub interval_ms: u64,
    /// Whether there is positive evidence that nothing is critical. Then any critical incident that is not in
    /// `active` is resolved, but warnings may be open. Always true with `ok`. Absent in old heartbeats.
    #[serde(default)]
    pub calm: bool,
    /// The number of open incidents.
    pub incidents: u64,
    /// Up to 16 open incidents, the most severe first: firing before suspected, and a lost quorum before
    /// other alerts.
    pub active: Vec<ActiveIncident>,
    /// Up to four remarks about the poll, such as contradictions between the servers' replies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// How many entries were omitted, as in `{"active":3}`; absent if none were. The keys `active`,
    /// `missing`, `groups` and `notes` refer to those lists, and `summaries` to the summaries in `active`.
    /// `announcements` counts the system events, such as shutdowns, from unknown servers that exceeded the
    /// poll's limit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub left_out: BTreeMap<String, u64>,
    /// The ID of the system, the same for all its watchers. Absent until it is known, and in heartbeats of
    /// older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<String>,
    /// Other IDs of the same system: its former IDs from the last hour, and the ID that its watchers would
    /// generate if they lost their state. If one system's heartbeats stop just as another's start, and the
    /// two share an ID, treat them as the same system.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub system_aliases: Vec<String>,
    /// The name of the active watcher, which sent this heartbeat.
    pub speaker: String,
    /// The number of watchers, including this one. The others stand by.
    #[serde(default)]
    pub watchers: u64,
    /// How many watcher messages and service requests were invalid, were rejected or got no response.
    #[serde(default)]
    pub refused: u64,
    /// How many alert events could not be delivered and were dropped.
    pub undelivered: u64,
    /// How many alert events are waiting for delivery.
    pub waiting: u64,
    /// How many alert events were truncated to fit the server's `max_payload`.
    #[serde(default)]
    pub shortened: u64,
    /// How many alerts are not tracked because too many are open.
    #[serde(default)]
    pub overflow: u64,
    /// How often the open alerts and undelivered events were too large to be replicated to the other
    /// watchers.
    #[serde(default)]
    pub unreplicated: u64,
    /// How many messages and other items this watcher has dropped since it started, by kind, as in
    /// `{"requests":3}`; absent if none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lost: BTreeMap<String, u64>,
    /// The number of current inconsistencies that concern no particular peer, such as two servers with the
    /// same name. `metawatch check` reports them as a warning, and `notes` describes the first few.
    #[serde(default)]
    pub warnings: u64,
    /// Whether the state file cannot be written. Then open incidents would not survive a restart.
    #[serde(default)]
    pub unsaved: bool,
    /// The watcher that sends this heartbeat.
    pub monitor: Monitor,
    /// Set while the servers reject the watcher's credentials. The watcher can then still publish heartbeats
    /// only if it has a separate connection for alerts.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub credentials_rejected: Option<Rejection>,
}

/// An open incident.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActiveIncident {
    /// The code of the check.
    pub check: String,
    /// The name of the group.
    pub group: String,
    /// The peer's ID; absent for a whole group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The name of the peer at the incident's first event; `_` for a whole group.
    pub name: String,
    /// The state of the alert.
    pub state: State,
    /// The severity.
    pub severity: Severity,
    /// The ID of the incident.
    pub incident: String,
    /// The number of events in the incident so far.
    pub seq: u64,
    /// When the first evidence was seen, by the watcher's clock.
    pub since: String,
    /// The notification text, as in the alert's events. Only critical alerts have it.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub summary: Option<String>,
    /// The incident ID of the lost quorum that this alert is part of. Page only for the lost quorum.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub quorum_incident: Option<String>,
    /// How often the alert has reopened after a resolution, as in its events; absent if never.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub flaps: Option<u32>,
}

impl ActiveIncident {
    /// Creates the entry that lists an open alert in a heartbeat.
    pub fn of(alert: &Alert) -> Self {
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

    /// Describes the incident that `event` belongs to, using the peer's name in that event.
    pub fn reported_by(event: &AlertEvent) -> Self {
        let peer = event.peer.as_ref();
        Self {
            check: event.check.clone(),
            group: event.group.name.clone(),
            peer: peer.map(|peer| peer.id.clone()),
            name: peer.map_or("_", |peer| peer.name.as_deref().unwrap_or(&peer.id)).to_owned(),
            state: event.state,
            severity: event.severity,
            incident: event.incident.clone(),
            seq: event.seq,
            since: event.since.clone(),
            summary: None,
            quorum_incident: None,
            flaps: None,
        }
    }

    /// Returns a copy without the fields that only describe a critical alert at the time of one heartbeat.
    pub(crate) fn without_page(&self) -> Self {
        Self { summary: None, quorum_incident: None, flaps: None, ..self.clone() }
    }
}

/// Returns the overall result of the last epoch. `Ok` needs positive evidence that every peer is healthy.
pub fn status(view: &ClusterView, findings: &[Finding], table: &AlertTable) -> Status {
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
    pub fn new(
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
            summary: summary(view, findings, table, status, &unhealthy),
            epoch: event_epoch(&view.epoch, monitor),
            groups: groups.map(|group| event_group(group, table.impact(group, findings))).collect(),
            interval_ms: millis(interval),
            calm: is_calm(view, findings, table),
            incidents: table.active().count() as u64,
            active: worst_first(table).into_iter().take(LIST_MAX).map(ActiveIncident::of).collect(),
            notes: view.remarks().take(NOTES_MAX).cloned().collect(),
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
pub fn worst_first(table: &AlertTable) -> Vec<&Alert> {
    let mut alerts: Vec<&Alert> = table.active().collect();
    let rank = |alert: &Alert| {
        let Identity { check, peer, .. } = &alert.identity;
        (alert.state != State::Firing, Reverse(alert.severity()), *check != code::META_006, peer.is_some())
    };
    alerts.sort_by_key(|alert| rank(alert));
    alerts
}

fn left_out(view: &ClusterView, table: &AlertTable) -> BTreeMap<String, u64> {
    let beyond = |entries: usize, max: usize| entries.saturating_sub(max) as u64;
    let missing = view.epoch.expected.saturating_sub(view.epoch.heard);
    let lists = [
        ("active", beyond(table.active().count(), LIST_MAX)),
        ("missing", beyond(missing, LIST_MAX)),
        ("groups", beyond(view.groups.len(), LIST_MAX)),
        ("notes", beyond(view.remarks().count(), NOTES_MAX)),
        ("announcements", view.epoch.counts.announcements_dropped),
    ];
    lists
        .into_iter()
        .filter(|(_, omitted)| *omitted > 0)
        .map(|(list, omitted)| (list.to_owned(), omitted))
        .collect()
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

fn summary(
    view: &ClusterView,
    findings: &[Finding],
    table: &AlertTable,
    status: Status,
    unhealthy: &[&GroupView],
) -> String {
    if view.groups.len() > GROUPS_NAMED_MAX {
        return summary_of_many(view, findings, table, status, unhealthy);
    }
    let heard = format!("{} of {} servers responded", view.epoch.heard, view.epoch.expected);
    let groups = view.groups.iter().map(|group| {
        let online = super::PeerCounts::new(group, table.impact(group, findings), findings).describe(group);
        if view.groups.len() == 1 { online } else { format!("{}: {online}", group.key) }
    });
    let groups: Vec<String> = groups.collect();
    format!(
        "{}: {heard}; {}",
        status.as_str(),
        if groups.is_empty() { "no meta group".to_owned() } else { groups.join("; ") }
    )
}

/// Returns a summary such as `alerting: 1,112 groups, 9,999 of 10,001 servers responded; d0: 8 of 9 peers
/// online, …; 2 more …`.
fn summary_of_many(
    view: &ClusterView,
    findings: &[Finding],
    table: &AlertTable,
    status: Status,
    unhealthy: &[&GroupView],
) -> String {
    let mut text = format!("{}: {}", status.as_str(), super::summary::sums(view.groups.len(), &view.epoch));
    for group in unhealthy.iter().take(WORST_NAMED_MAX) {
        let online = super::PeerCounts::new(group, table.impact(group, findings), findings).describe(group);
        text.push_str(&format!("; {}: {online}", group.key));
    }
    match unhealthy.len().saturating_sub(WORST_NAMED_MAX) {
        0 => {}
        more => text.push_str(&format!("; {}", super::summary::more_unwell(more as u64))),
    }
    text
}

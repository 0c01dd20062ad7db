//! Builds the status of a system from the result of an epoch.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{
    Counts, EpochStatus, GroupStatus, IncidentStatus, Limits, NOTES_MAX, PeerStatus, PublishingStatus,
    RecentEvents, SystemStatus, Totals, WatcherStatus,
};
use crate::alert::{Alert, AlertTable, Identity, State};
use crate::check::{self, Finding, Verdict};
use crate::event::heartbeat::{ActiveIncident, worst_first};
use crate::event::{self, Monitor};
use crate::name::{Name, PeerId};
use crate::pipeline::Step;
use crate::report::selection::ChosenGroups;
use crate::report::{self, Status, words};
use crate::stamp::Stamp;
use crate::view::{GroupView, Part, PeerView, label};

/// What a status needs besides the result of the epoch.
#[derive(Clone, Copy, Debug)]
pub struct StatusContext<'a> {
    /// The current alerts.
    pub alerts: &'a AlertTable,
    /// The last events.
    pub recent: &'a RecentEvents,
    /// The totals over all epochs.
    pub totals: &'a Totals,
    /// The identity of this watcher ...
    pub monitor: &'a Monitor,
    /// ... and when it started.
    pub since: Stamp,
    /// The id of the system, once known.
    pub system: Option<&'a str>,
    /// The login flags of the `nats` CLI for the suggested commands.
    pub login: &'a str,
    /// How much is included.
    pub limits: Limits,
}

impl SystemStatus {
    /// Returns the status after an epoch for the selected groups. Servers, replies and notes still cover the
    /// whole system.
    pub fn of_groups(step: &Step, chosen: &ChosenGroups, context: &StatusContext<'_>) -> Self {
        if chosen.names().is_empty() {
            return Self::new(step, None, context);
        }
        let mut step = step.clone();
        chosen.narrow(&mut step);
        let alerts = context.alerts.of_groups(|key| chosen.contains(key));
        let recent = context.recent.of_groups(|key| chosen.contains(key));
        let context = StatusContext { alerts: &alerts, recent: &recent, ..*context };
        Self { only: chosen.names().to_vec(), ..Self::new(&step, None, &context) }
    }

    /// Removes the groups that are known to be healthy. They are still counted.
    #[must_use]
    pub fn only_problems(&self) -> Self {
        let mut status = self.clone();
        status.groups.retain(|group| group.status != Status::Ok);
        status
    }

    /// Returns the status after an epoch.
    pub fn new(step: &Step, publishing: Option<PublishingStatus>, context: &StatusContext<'_>) -> Self {
        let Step { view, heartbeat, .. } = step;
        let StatusContext { alerts, recent, totals, monitor, since, system, limits, .. } = *context;
        let statuses = group_statuses(step, alerts);
        let counts = counts(step, &statuses, alerts);
        let notes = view.remarks().take(NOTES_MAX).cloned().collect();
        let mut status = Self {
            v: 1,
            timestamp: view.epoch.closed.to_string(),
            status: overall(step, alerts),
            summary: String::new(),
            system: system.map(str::to_owned),
            only: Vec::new(),
            interval_ms: heartbeat.interval_ms,
            epoch: epoch_status(step, monitor),
            counts,
            groups: groups(step, &statuses, limits),
            incidents: incidents(step, context),
            recent: recent.iter().cloned().collect(),
            notes,
            left_out: BTreeMap::new(),
            watcher: WatcherStatus {
                monitor: monitor.clone(),
                since: since.to_string(),
                totals: *totals,
                publishing,
            },
        };
        status.summary = summary(step, &status);
        let lacks = [
            ("groups", counts.groups - status.groups.len() as u64),
            ("incidents", counts.incidents - status.incidents.len() as u64),
            ("notes", view.remarks().count().saturating_sub(NOTES_MAX) as u64),
        ];
        let lacks = lacks.into_iter().filter(|(_, lacks)| *lacks > 0);
        status.left_out = lacks.map(|(list, lacks)| (list.to_owned(), lacks)).collect();
        status
    }
}

/// Combines the verdict of `check` with the open alerts. It is `Unknown` if the epoch showed nothing,
/// whatever is remembered.
pub(super) fn overall(step: &Step, alerts: &AlertTable) -> Status {
    if !step.view.epoch.informative {
        return Status::Unknown;
    }
    let open = alerts.active().map(of_alert).max().unwrap_or(Status::Ok);
    report::verdict(step, alerts).max(open)
}

fn of_alert(alert: &Alert) -> Status {
    Status::of_incident(alert.state, alert.severity())
}

fn of_finding(finding: &Finding) -> Status {
    Status::of_verdict(finding.verdict, finding.severity, None)
}

/// Returns the worst status of each group, in the order of the view, from its findings and its open alerts.
pub(super) fn group_statuses(step: &Step, alerts: &AlertTable) -> Vec<Status> {
    let mut open: BTreeMap<&Name, Status> = BTreeMap::new();
    for alert in alerts.active() {
        let known = open.entry(&alert.identity.group).or_insert(Status::Ok);
        *known = of_alert(alert).max(*known);
    }
    let least = if step.view.epoch.informative { Status::Ok } else { Status::Unknown };
    let worst = |group: &GroupView| {
        let found = check::of_group(&step.findings, &group.key).iter().map(of_finding).max();
        // A group without findings is not known to be healthy.
        let found = found.unwrap_or(Status::Unknown).max(least);
        open.get(&group.key).map_or(found, |open| found.max(*open))
    };
    step.view.groups.iter().map(worst).collect()
}

pub(super) fn counts(step: &Step, statuses: &[Status], alerts: &AlertTable) -> Counts {
    let Step { view, findings, .. } = step;
    let of_peers = |verdict: Verdict| {
        check::peers_of(findings).filter(|finding| finding.verdict == verdict).count() as u64
    };
    Counts {
        groups: view.groups.len() as u64,
        groups_not_ok: statuses.iter().filter(|status| **status != Status::Ok).count() as u64,
        peers: view.groups.iter().map(|group| group.peers.len() as u64).sum(),
        offline: of_peers(Verdict::Fault),
        suspected: of_peers(Verdict::Suspect),
        servers: view.servers.len() as u64,
        servers_without_group: view.servers.iter().filter(|server| server.part != Part::Member).count()
            as u64,
        incidents: alerts.active().count() as u64,
    }
}

/// Returns the worst incident, followed by the numbers.
fn summary(step: &Step, status: &SystemStatus) -> String {
    let Step { view, findings, .. } = step;
    let counts = status.counts;
    let mut parts = Vec::new();
    if let Some(worst) = status.incidents.first() {
        let more = counts.incidents - 1;
        let more = if more > 0 { format!(" (and {more} more)") } else { String::new() };
        parts.push(format!("{}{more}", worst.summary));
    }
    let several = view.groups.len();
    parts.push(match view.groups.as_slice() {
        [] => "no meta group found".to_owned(),
        [group] => event::peers_online(group, check::impact(group, findings)),
        _ if counts.groups_not_ok == 0 => format!("all {several} meta groups are healthy"),
        _ => format!("{} of {several} meta groups are healthy", several as u64 - counts.groups_not_ok),
    });
    parts.push(format!("{} of {} servers answered", view.epoch.heard, view.epoch.expected));
    parts.join("; ")
}

fn epoch_status(step: &Step, monitor: &Monitor) -> EpochStatus {
    let epoch = event::event_epoch(&step.view.epoch, monitor);
    EpochStatus {
        number: step.view.epoch.number,
        ended: epoch.ended,
        expected: epoch.expected,
        heard: epoch.heard,
        missing: epoch.missing,
        elapsed_ms: epoch.elapsed_ms,
    }
}

fn groups(step: &Step, statuses: &[Status], limits: Limits) -> Vec<GroupStatus> {
    let mut order: Vec<(Status, &GroupView)> = statuses.iter().copied().zip(&step.view.groups).collect();
    // The sort is stable: groups with the same status stay ordered by name.
    order.sort_by_key(|(status, _)| Reverse(*status));
    let mut room = limits.peers;
    let shown = order.into_iter().take(limits.groups).map(|(status, group)| {
        let status = group_status(group, &step.findings, status, room, limits.reporters);
        room -= status.peers.len();
        status
    });
    shown.collect()
}

fn group_status(
    group: &GroupView,
    findings: &[Finding],
    status: Status,
    room: usize,
    reporters: usize,
) -> GroupStatus {
    let impact = check::impact(group, findings);
    let of_peers = check::peers_of(check::of_group(findings, &group.key));
    let of_peers: BTreeMap<PeerId, &Finding> =
        of_peers.filter_map(|finding| Some((finding.peer?, finding))).collect();
    let mut peers: Vec<(&PeerView, Option<&Finding>)> =
        group.peers.iter().map(|peer| (peer, of_peers.get(&peer.id).copied())).collect();
    peers.sort_by_key(|(peer, finding)| {
        let status = finding.map_or(Status::Unknown, of_finding);
        (Reverse(status), !peer.leader, peer.name.is_none(), &peer.name, peer.id)
    });
    let shown = peers.iter().take(room).map(|(peer, finding)| peer_status(peer, *finding, reporters));
    GroupStatus {
        group: text(&group.key),
        domain: text(&group.domain),
        clusters: group.clusters.iter().take(reporters).map(text).collect(),
        status,
        leader: group.authority.as_ref().map(|authority| text(&authority.name)),
        leaderless: group.authority.is_none().then(|| event::without_a_list(group)),
        claimants: group.claimants.iter().take(reporters).map(text).collect(),
        complete: group.authority.as_ref().is_some_and(|authority| authority.complete),
        size: group.size,
        quorum: group.quorum,
        online: impact.online,
        failures_left: impact.failures_left,
        answering: group.answering,
        rescue: group.rescue,
        peers: shown.collect(),
        more_peers: peers.len().saturating_sub(room) as u64,
    }
}

fn peer_status(peer: &PeerView, finding: Option<&Finding>, reporters: usize) -> PeerStatus {
    let evidence = event::evidence(peer, finding);
    let opinions = peer.opinions.iter().take(reporters);
    let more = (peer.opinions.len() + peer.more_opinions).saturating_sub(reporters);
    PeerStatus {
        id: peer.id.as_str().to_owned(),
        name: peer.name.as_ref().map(text),
        cluster: (!peer.cluster.is_empty()).then(|| text(&peer.cluster)),
        leader: peer.leader,
        verdict: finding.map_or(Verdict::Unknown, |finding| finding.verdict),
        cause: finding.and_then(Finding::cause),
        state: words::state(peer),
        contact: words::contact(peer),
        active_ns: peer.row.as_ref().map(|row| row.active_ns),
        lag: peer.row.as_ref().map(|row| row.lag),
        last_heard: peer.last_heard.map(|heard| heard.to_string()),
        witnesses: evidence.witnesses,
        says: words::opinions(peer),
        opinions: opinions.map(|(name, opinion)| (text(name), event::opinion(*opinion))).collect(),
        more_opinions: more as u64,
        routes: evidence.routes.into_iter().take(reporters).collect(),
    }
}

fn incidents(step: &Step, context: &StatusContext<'_>) -> Vec<IncidentStatus> {
    let shown: Vec<&Alert> = worst_first(context.alerts).into_iter().take(context.limits.incidents).collect();
    if shown.is_empty() {
        return Vec::new();
    }
    let unknown = report::unknown_reasons(step);
    shown.into_iter().map(|alert| incident(alert, step, context, &unknown)).collect()
}

fn incident(alert: &Alert, step: &Step, context: &StatusContext<'_>, unknown: &[String]) -> IncidentStatus {
    let Identity { check, group, peer } = &alert.identity;
    let findings = check::of_group(&step.findings, group).iter();
    let finding = findings.into_iter().find(|finding| finding.check == *check && finding.peer == *peer);
    let reported = finding.and_then(|finding| report::of_finding(finding, step, context.alerts, unknown));
    let view = peer.and_then(|id| step.view.group(group)?.peer(id));
    let mut advice = reported.as_ref().map(|reported| reported.advice.clone()).unwrap_or_default();
    for one in &mut advice {
        *one = one.clone().with_login(context.login);
    }
    let mut incident = ActiveIncident::of(alert);
    if let Some(name) = view.and_then(|peer| peer.name.as_ref()) {
        incident.name = text(name);
    }
    IncidentStatus {
        incident,
        title: check::by_code(check).map_or(*check, |check| check.title).to_owned(),
        summary: reported.as_ref().map_or_else(|| unshown(alert), |reported| reported.summary.clone()),
        verdict: finding.map(|finding| finding.verdict),
        basis: reported.as_ref().and_then(|reported| reported.basis),
        cause: reported.and_then(|reported| reported.cause),
        evidence: view.map(|peer| event::evidence(peer, finding)),
        diagnosis: alert.diagnosis.clone(),
        advice,
        flaps: alert.flaps,
    }
}

/// Returns the summary for an alert whose subject the epoch does not show.
fn unshown(alert: &Alert) -> String {
    let subject = match alert.identity.peer {
        Some(id) => label(Some(&alert.subject_name), id),
        None => format!("meta group {}", alert.identity.group),
    };
    let state = if alert.state == State::Firing { "fault" } else { "suspected" };
    format!("last known state of {subject}: {state}; no server reports it now")
}

fn text(name: &Name) -> String {
    name.as_str().to_owned()
}

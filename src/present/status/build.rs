//! Builds the status of a system from the result of an epoch.

use super::{
    EpochStatus, GroupStatus, IncidentStatus, Limits, NOTES_MAX, PeerStatus, PublishingStatus, RecentEvents,
    SystemStatus, Totals, WatcherStatus,
};
use crate::base::name::Name;
use crate::base::rejection::Rejection;
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::decide::alert::{Alert, AlertTable, Identity};
use crate::decide::asset_text::counted;
use crate::decide::check::{self, Verdict};
use crate::decide::impact::carries_impact;
use crate::decide::open_alert::OpenAlert;
use crate::message::{ActiveAlert, EventEpoch, Monitor};
use crate::observe::epoch::Ended;
use crate::observe::view::PeerView;
use crate::pipeline::Step;
use crate::present::assessment::{
    AssessedFinding, Assessment, Counts, GroupAssessment, MissedAlert, Status, reasons,
};
use crate::present::assets::AssetOverview;
use crate::present::report::selection::ChosenGroups;
use crate::present::report::{FindingReport, words};
use crate::publish::event;

const NOT_POLLED: &str = "not polled";

/// The inputs for building a status, other than the epoch's result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusContext<'a> {
    pub(crate) alerts: &'a AlertTable,
    pub(crate) recent: &'a RecentEvents,
    /// The counts of polls and replies since this watcher started.
    pub(crate) totals: &'a Totals,
    pub(crate) monitor: &'a Monitor,
    pub(crate) since: Stamp,
    /// The id of the system, once known.
    pub(crate) system: Option<&'a str>,
    /// The connection and authentication flags to add to suggested `nats` CLI commands.
    pub(crate) login: &'a str,
    pub(crate) limits: Limits,
}

impl SystemStatus {
    /// Builds the status of the selected groups. `assessment` must already be filtered to them. The counts of
    /// servers and replies still cover the whole system.
    pub(crate) fn of_chosen(
        assessment: &Assessment<'_>,
        chosen: &ChosenGroups,
        context: &StatusContext<'_>,
    ) -> Self {
        let recent = context.recent.0.iter().filter(|event| chosen.contains(&event.group)).cloned().collect();
        Self { only: chosen.names().to_vec(), recent, ..Self::of(assessment, None, context) }
    }

    /// Returns a copy without the meta groups that are known to be healthy. `counts` still includes them.
    #[must_use]
    pub(crate) fn only_problems(&self) -> Self {
        let mut status = self.clone();
        status.groups.retain(|group| group.status != Status::Ok);
        status
    }

    /// Adds notes about affected streams and consumers, and about peers that are catching up. Omits the
    /// stream names if the summary already lists them.
    pub(crate) fn note_assets(&mut self, assets: &AssetOverview) {
        let named = self
            .incidents
            .first()
            .filter(|worst| worst.verdict == Some(Verdict::Fault) && carries_impact(&worst.incident.check));
        let notes = assets.notes(named.map(|worst| worst.incident.group.as_str()));
        self.notes.extend(notes);
    }

    /// Rewrites the status to say that the servers reject our credentials. Otherwise, they would appear
    /// unresponsive although they were never polled. Open incidents are kept.
    pub(crate) fn show_rejection(&mut self, rejection: Rejection) {
        self.summary = with_still_open(rejection.headline("metawatch"), &self.incidents);
        self.epoch.missing.clear();
        for group in &mut self.groups {
            group.leaderless = group.leaderless.take().map(|_| NOT_POLLED.to_owned());
            for peer in &mut group.peers {
                NOT_POLLED.clone_into(&mut peer.state);
            }
        }
    }

    /// Adds this invocation's connection flags to the suggested `metawatch` commands.
    pub(crate) fn add_own_flags(&mut self, flags: &str) {
        self.incidents
            .iter_mut()
            .flat_map(|it| &mut it.advice)
            .for_each(|advice| advice.add_own_flags(flags));
    }

    /// Returns the status after an epoch.
    pub(crate) fn of(
        assessment: &Assessment<'_>,
        publishing: Option<PublishingStatus>,
        context: &StatusContext<'_>,
    ) -> Self {
        let Step { view, heartbeat, .. } = assessment.step;
        let StatusContext { recent, totals, monitor, since, system, login, limits, .. } = *context;
        let EventEpoch { ended, expected, heard, missing, elapsed_ms, .. } =
            event::event_epoch(&view.epoch, monitor);
        let own_counts = assessment.counts();
        let own = assessment.incidents.iter().take(limits.incidents);
        let own: Vec<_> = own.map(|alert| incident(alert, assessment, login)).collect();
        let own_summary = summary(assessment, &own, own_counts);
        let omitted_incidents = own_counts.incidents - own.len() as u64;
        let (incidents, title) = with_missed(own, &assessment.missed, login);
        let counts = Counts { incidents: incidents.len() as u64 + omitted_incidents, ..own_counts };
        Self {
            v: 1,
            timestamp: view.epoch.closed.to_string(),
            status: assessment.live_status(),
            summary: title.map_or(own_summary, |title| with_more_incidents(title, &incidents, counts)),
            system: system.map(str::to_owned),
            only: Vec::new(),
            interval_ms: heartbeat.interval_ms,
            epoch: EpochStatus { number: view.epoch.number, ended, expected, heard, missing, elapsed_ms },
            counts,
            groups: groups(assessment, limits),
            incidents,
            recent: recent.0.clone().into(),
            notes: view.remarks().take(NOTES_MAX).cloned().collect(),
            left_out: event::count_excess(&[
                ("groups", assessment.groups.len(), limits.groups),
                ("incidents", assessment.incidents.len(), limits.incidents),
                ("notes", view.remarks().count(), NOTES_MAX),
            ]),
            watcher: WatcherStatus {
                monitor: monitor.clone(),
                since: since.to_string(),
                totals: *totals,
                publishing,
            },
            assets: None,
            asset_lists: limits.assets.map(|limit| assessment.assets.lists(view, limit)).unwrap_or_default(),
            history: None,
            watchers: None,
            credentials_rejected: None,
            outage_advice: None,
        }
    }
}

/// Returns the status summary. If the worst incident is firing, the summary of its notification is used.
/// Otherwise, the summary combines the worst incident (if any), the impact and the peer counts.
fn summary(assessment: &Assessment<'_>, incidents: &[IncidentStatus], counts: Counts) -> String {
    // No alert can fire while no server responds, so the open ones are all older than this outage.
    let epoch = &assessment.step.view.epoch;
    if epoch.heard == 0 && ![Ended::Denied, Ended::NoResponders].contains(&epoch.ended) {
        return with_still_open("no server is responding".to_owned(), incidents);
    }
    if let Some(page) = assessment.incidents.first().and_then(|worst| assessment.page_summary(worst)) {
        return with_more_incidents(page, incidents, counts);
    }
    let view = &assessment.step.view;
    let mut parts = Vec::new();
    if let Some(worst) = incidents.first() {
        let more = counts.incidents - 1;
        let more = if more > 0 { format!(" (and {more} more)") } else { String::new() };
        parts.push(format!("{}{more}", worst.summary));
    }
    parts.extend(assessment.assets.headline());
    let several = view.groups.len();
    parts.push(match assessment.groups.as_slice() {
        [] => "no meta group found".to_owned(),
        [group] => group.peer_counts().describe(group.view),
        _ if counts.groups_not_ok == 0 => format!("all {several} meta groups are healthy"),
        _ => format!("{} of {several} meta groups are healthy", several as u64 - counts.groups_not_ok),
    });
    parts.push(format!("{} of {} servers responded", view.epoch.heard, view.epoch.expected));
    parts.join("; ")
}

/// Appends the worst incident to the reason why metawatch cannot see the servers.
fn with_still_open(reason: String, incidents: &[IncidentStatus]) -> String {
    match incidents.first() {
        Some(worst) => format!("{reason}; still open: {}", worst.summary),
        None => reason,
    }
}

/// Appends the number of other incidents to the summary of the worst one.
fn with_more_incidents(worst: String, incidents: &[IncidentStatus], counts: Counts) -> String {
    let parts = incidents.iter().filter(|it| it.is_part_of_lost_quorum(incidents)).count();
    match counts.incidents - 1 - parts as u64 {
        0 => worst,
        more => format!("{worst} And {}.", counted(more, "more incident")),
    }
}

fn groups(assessment: &Assessment<'_>, limits: Limits) -> Vec<GroupStatus> {
    let mut room = limits.peers;
    let shown = assessment.ranked().into_iter().take(limits.groups).map(|group| {
        let status = group_status(group, room, limits.reporters);
        room -= status.peers.len();
        GroupStatus { status: assessment.status_of(group), ..status }
    });
    shown.collect()
}

/// Returns the status of a group with at most `room` peers.
pub(in crate::present) fn group_status(
    assessed: &GroupAssessment<'_>,
    room: usize,
    reporters: usize,
) -> GroupStatus {
    let GroupAssessment { view: group, status, .. } = *assessed;
    let (impact, peers) = (assessed.impact(), assessed.peers());
    let shown = peers
        .iter()
        .take(room)
        .map(|(peer, assessed_finding)| peer_status(assessed, peer, *assessed_finding, reporters));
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

fn peer_status(
    group: &GroupAssessment<'_>,
    peer: &PeerView,
    assessed: Option<AssessedFinding<'_>>,
    reporters: usize,
) -> PeerStatus {
    let evidence = event::evidence(peer, assessed.map(|assessed| assessed.finding));
    let is_leaderless =
        group.view.authority.is_none() && group.view.claimants.is_empty() && !group.view.followed;
    let opinions = peer.opinions.iter().take(reporters);
    let more = (peer.opinions.len() + peer.more_opinions).saturating_sub(reporters);
    PeerStatus {
        id: peer.id.as_str().to_owned(),
        name: peer.name.as_ref().map(text),
        cluster: (!peer.cluster.is_empty()).then(|| text(&peer.cluster)),
        leader: peer.leader,
        verdict: assessed.map_or(Verdict::Unknown, |assessed| assessed.verdict),
        cause: assessed.and_then(|assessed| assessed.finding.cause()),
        state: words::state_of(peer, !reasons::was_not_polled(group.epoch, peer), is_leaderless),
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

fn incident(alert: &Alert, assessment: &Assessment<'_>, connection_flags: &str) -> IncidentStatus {
    let Identity { check, group, peer } = &alert.identity;
    let shown = assessment.of_alert(alert);
    let finding = shown.map(|(_, assessed)| assessed.finding);
    let (summary, basis, cause, advice) =
        match shown.map(|(group, it)| FindingReport::new(it, group, assessment)) {
            Some(FindingReport { summary, basis, cause, advice, .. }) => (summary, basis, cause, advice),
            None => (reasons::last_known_state(alert), None, None, Vec::new()),
        };
    let view = peer.and_then(|id| assessment.group(group)?.view.peer(id));
    let mut incident = ActiveAlert::of(alert);
    if let Some(name) = view.and_then(|peer| peer.name.as_ref()) {
        incident.name = text(name);
    }
    IncidentStatus {
        incident,
        title: check::by_code(check).map_or(*check, |check| check.title).to_owned(),
        summary,
        verdict: finding.map(|finding| finding.verdict),
        basis,
        cause,
        evidence: view.map(|peer| event::evidence(peer, finding)),
        diagnosis: alert.diagnosis.clone(),
        advice: advice.into_iter().map(|advice| advice.with_login(connection_flags)).collect(),
        explain: event::explain_command(check, finding.and_then(check::Finding::topic).as_deref()),
        flaps: alert.flaps,
    }
}

/// Returns `incidents` with the missed alerts in place of those about the same subjects. If a missed alert is the
/// worst of them, also returns its title.
fn with_missed(
    mut incidents: Vec<IncidentStatus>,
    missed: &[MissedAlert<'_>],
    connection_flags: &str,
) -> (Vec<IncidentStatus>, Option<String>) {
    let mut title = None;
    for missed @ MissedAlert { alert, .. } in missed {
        incidents.retain(|IncidentStatus { incident: own, .. }| {
            !alert.has_subject(&own.check, &own.group, own.peer.as_deref())
        });
        let is_as_bad = |it: &&IncidentStatus| {
            Status::of_incident(it.incident.state, it.incident.severity) >= missed.status()
        };
        let place = incidents.iter().take_while(is_as_bad).count();
        if place == 0 {
            title =
                Some(alert.explanation.page.as_deref().map_or(alert.summary(), |it| printable(it).into()));
        }
        incidents.insert(place, missed_incident(missed, connection_flags));
    }
    (incidents, title)
}

fn missed_incident(missed: &MissedAlert<'_>, connection_flags: &str) -> IncidentStatus {
    let OpenAlert { check, group, peer, name, state, severity, since, incident, seq, explanation } =
        missed.alert.clone();
    let cause = explanation.cause.as_ref().map(|cause| cause.kind.to_string());
    IncidentStatus {
        explain: event::explain_command(&check, cause.as_deref()),
        incident: ActiveAlert {
            check,
            group,
            peer,
            name,
            state,
            severity,
            incident,
            seq,
            since,
            summary: None,
            quorum_incident: None,
            flaps: None,
        },
        title: missed.check.title.to_owned(),
        summary: missed.alert.summary(),
        verdict: Some(Verdict::Fault),
        basis: None,
        cause: explanation.cause,
        evidence: None,
        diagnosis: Vec::new(),
        advice: explanation.advice.into_iter().map(|advice| advice.with_login(connection_flags)).collect(),
        flaps: 0,
    }
}

fn text(name: &Name) -> String {
    name.as_str().to_owned()
}

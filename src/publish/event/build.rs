//! Builds the event for a *transition*, which is a change to one alert. The event's fields come from the
//! *view*: the servers' merged replies to one poll (epoch).

use std::collections::BTreeMap;

use super::counts::PeerCounts;
use super::summary::{AlertChange, EventText};
use super::summary_parts::{ImpactKind, SummaryParts};
use super::{Outgoing, explain_command, summary};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::{Stamp, millis};
use crate::base::text::printable;
use crate::decide::advice::{self, AdviceContext, Caution, Responders};
use crate::decide::alert::{Alert, Transition};
use crate::decide::check::unreachable::may_work_elsewhere;
use crate::decide::check::{self, Finding, Impact, clusters};
use crate::decide::impact::{AssetReport, AssetReports, carries_impact};
use crate::message::{
    AssetImpact, CatchUp, CatchUpState, CauseKind, EVENT_TYPE, Event, EventEpoch, EventGroup, EventPeer,
    Evidence, LIST_MAX, Monitor, NOTES_MAX, Reason,
};
use crate::observe::view::{Answer, ClusterView, EpochFacts, GroupView, History, Opinion, PeerView, Route};

/// In a larger group, a long name is elided without looking at the others. Comparing all names for every
/// event would take quadratic time when a faulty leader lists thousands of offline peers.
const COMPARED_PEERS_MAX: usize = 256;

/// The inputs that are shared by all events built from one poll (epoch).
pub(crate) struct EventContext<'a> {
    /// What is remembered about the servers.
    pub(crate) history: &'a History,
    /// The merged view of all meta groups.
    pub(crate) view: &'a ClusterView,
    /// The findings for `view`.
    pub(crate) findings: &'a [Finding],
    /// The number of online peers and tolerable failures in each group that has an event, by group key.
    pub(crate) impacts: BTreeMap<Name, Impact>,
    /// The ID of the system, if known.
    pub(crate) system: Option<&'a str>,
    /// The user's name for the system.
    pub(crate) system_name: Option<&'a str>,
    pub(crate) assets: &'a AssetReports,
    /// The identity of this watcher.
    pub(crate) monitor: &'a Monitor,
    /// The prefix of the subjects.
    pub(crate) prefix: &'a str,
    /// The time of the events: the end of the epoch, or later if they result from a follow-up response.
    pub(crate) now: Stamp,
}

/// Builds the event for an alert transition. Returns `None` if its check is unknown, or if its finding is
/// about a group that is not in the view.
#[expect(clippy::too_many_lines, reason = "most of them are the event's fields")]
pub(crate) fn build(transition: &Transition, context: &EventContext<'_>) -> Option<Outgoing> {
    let EventContext { view, findings, assets, system_name, now, .. } = *context;
    let (alert, result) = (&transition.alert, transition.finding.and_then(|at| findings.get(at)));
    let unshown;
    let group = match view.group(&alert.identity.group) {
        Some(group) => group,
        // The event is about a group that no server reports any more, so use a placeholder.
        None if transition.finding.is_none() => {
            unshown = GroupView::unshown(alert.identity.group.clone(), alert.domain.clone());
            &unshown
        }
        None => return None,
    };
    let check = check::by_code(alert.identity.check)?;
    let peer = alert.identity.peer.and_then(|id| group.peer(id));
    // A group that no server reports has no entry in `impacts`.
    let impact = context.impacts.get(&group.key).copied().unwrap_or_else(|| check::impact(group, &[]));
    let is_resolved = !alert.is_open();
    let reported = result.filter(|result| result.verdict.is_bad() && !is_resolved);
    let (responders, diagnosis, own) = (Responders::of(group), &alert.diagnosis[..], assets.get(&group.key));
    let advice_context = AdviceContext { view, group, findings, impact, responders, diagnosis, assets: own };
    let cause = reported.and_then(Finding::topic);
    let (reason, counts) = (transition.reason, PeerCounts::new(group, impact, findings));
    let change = AlertChange { alert, reason, result, check, group, counts, now };
    let is_retired = reason == Reason::Forgotten && context.history.is_retired(&alert.identity.group);
    let mut words = if is_retired { summary::of_retirement(alert) } else { change.text() };
    words.caution = reported.and_then(|result| Caution::of(result, advice_context));
    let removal = advice::keep_away(&words.removed).filter(|_| is_resolved);
    let advice =
        reported.map_or_else(|| Vec::from_iter(removal), |it| advice::for_finding(it, advice_context));
    let condition = check.about == check::Subject::Condition;
    let mut event = Event {
        event_type: format!("{EVENT_TYPE}.{}", check.event),
        id: format!("{}.{}", alert.incident, alert.sequence),
        timestamp: now.to_string(),
        check: check.code.to_owned(),
        title: check.title.to_owned(),
        category: check.category.to_owned(),
        severity: alert.severity(),
        state: alert.state,
        reason,
        incident: alert.incident.clone(),
        seq: alert.sequence,
        since: alert.since.to_string(),
        flaps: alert.flaps,
        merged: alert.merged.clone(),
        summary: String::new(),
        peer: alert.identity.peer.map(|id| event_peer(id, &alert.subject_name, peer)),
        group: group_of_event(group, impact),
        basis: if is_resolved { None } else { alert.grounds.filter(|_| alert.fired) },
        evidence: peer.filter(|_| !condition).map(|peer| evidence(peer, result)),
        measure: result.and_then(|result| result.measure),
        cause: reported.and_then(|result| result.problem.cause.clone()),
        diagnosis: alert.diagnosis.clone(),
        advice,
        notes: view.remarks().take(NOTES_MAX).cloned().collect(),
        left_out: left_out(group, peer, view),
        epoch: event_epoch(&view.epoch, context.monitor),
        system: context.system.map(str::to_owned),
        monitor: context.monitor.clone(),
        description: None,
        explain: (!is_resolved).then(|| explain_command(check.code, cause.as_deref())),
        topic: cause.filter(|cause| !is_resolved && cause != "unknown"),
        rule: result.and_then(|result| result.problem.rule).map(str::to_owned),
        impact: None,
        local_impact: None,
        possible_impact: possible_impact(alert, reported, own),
        quorum_incident: alert.quorum_incident().map(str::to_owned),
        catch_up: None,
        recovered_at: None,
        well_since: alert.settled_since().map(|since| since.to_string()),
        kept_running: peer.is_some_and(|peer| has_kept_running(alert, group, peer, context)),
    };
    event.add_assets(transition, peer, assets);
    let is_local = is_impact_local(group, result);
    event.local_impact = event.impact.clone().filter(|_| is_local);
    let stated = stated_impact(event.impact.as_ref(), event.possible_impact.as_ref(), is_local);
    let (summary, description) = summarize(change, words, system_name, stated, event.catch_up.as_ref());
    (event.summary, event.description) = (summary, Some(description));
    Some(Outgoing::new(event.subject(context.prefix, alert.subject_name.as_str()), event))
}

impl Event {
    /// Sets the impact and the catch-up from the inventory of streams and consumers.
    fn add_assets(
        &mut self,
        Transition { alert, reason, .. }: &Transition,
        peer: Option<&PeerView>,
        reports: &AssetReports,
    ) {
        let identity = &alert.identity;
        // After a peer is removed, the servers reassign its replicas, so the inventory is out of date.
        let applies = carries_impact(identity.check) && *reason != Reason::Removed;
        let Some(report) = reports.get(&identity.group).filter(|_| applies) else { return };
        self.catch_up = peer.filter(|_| *reason == Reason::Recovered).and_then(|peer| {
            let done = || peer.name.as_ref().map(|name| CatchUp::done(name.as_str().to_owned()));
            report.catch_up_after(peer, alert.since).or_else(done)
        });
        self.recovered_at = alert.recovered_at().map(|at| at.to_string());
        self.impact = Some(report.impact.clone());
    }
}

/// Whether a resolved alert was about a server that was only unreachable during a lost quorum.
fn has_kept_running(alert: &Alert, group: &GroupView, peer: &PeerView, context: &EventContext<'_>) -> bool {
    !alert.is_open()
        && alert.quorum_incident().is_some()
        && peer.answer == Answer::Member
        && context.history.run_first_heard(&group.domain, peer.id) <= Some(alert.since)
}

/// Returns the summary that a notification for this firing alert would have now.
pub(crate) fn page_summary(
    alert: &Alert,
    result: &Finding,
    context: AdviceContext<'_>,
    system_name: Option<&str>,
) -> Option<String> {
    let AdviceContext { view, group, findings, impact, assets: report, .. } = context;
    let (check, counts) = (check::by_code(alert.identity.check)?, PeerCounts::new(group, impact, findings));
    let (reason, now) = (Reason::Observed, view.epoch.closed);
    let change = AlertChange { alert, reason, result: Some(result), check, group, counts, now };
    let words = EventText { caution: Caution::of(result, context), ..change.text() };
    let impact = report.filter(|_| carries_impact(check.code)).map(|report| &report.impact);
    let possible = possible_impact(alert, Some(result), report);
    let stated = stated_impact(impact, possible.as_ref(), is_impact_local(group, Some(result)));
    Some(summarize(change, words, system_name, stated, None).0)
}

/// Returns what may be down while a peer is stuck, or is running outside the meta group.
fn possible_impact(
    alert: &Alert,
    result: Option<&Finding>,
    report: Option<&AssetReport>,
) -> Option<AssetImpact> {
    // Don't require a confirmed fault, because a watcher that has just taken over may only suspect the peer.
    let is_stuck = alert.fired && result?.cause() == Some(CauseKind::MonitoringStuck);
    let report = report.filter(|_| carries_impact(alert.identity.check) && alert.is_open())?;
    if is_stuck { Some(report.worst_case().impact) } else { report.impact_of_running_peers() }
}

/// Returns the one-line summary and the full description.
fn summarize(
    AlertChange { alert, result, group, .. }: AlertChange<'_>,
    EventText { mut headline, brief_headlines, peers, mut description, caution, removed }: EventText,
    system_name: Option<&str>,
    impact: Option<(&AssetImpact, ImpactKind)>,
    catch_up: Option<&CatchUp>,
) -> (String, String) {
    description += &summary::diagnosis(&alert.diagnosis);
    // Mention the impact only if the alert has fired and is still open. A suspected outage is unconfirmed,
    // and at the time of a resolution, healthy streams may still be electing their leaders.
    let kind = impact.map_or(ImpactKind::Certain, |(_, kind)| kind);
    let impact = impact.map(|(impact, _)| impact).filter(|_| alert.is_open() && alert.fired);
    let label = match kind {
        ImpactKind::Possible => "Possible impact",
        ImpactKind::Local => "Impact from here",
        ImpactKind::Certain => "Impact",
    };
    description.extend(
        impact.and_then(AssetImpact::description).map(|description| format!(". {label}: {description}")),
    );
    if let Some(catch_up) = catch_up.filter(|catch_up| catch_up.state != CatchUpState::CaughtUp) {
        description += &format!(". {}", catch_up.description());
        match catch_up.describe_loss() {
            Some(loss) => headline += &format!(", but {loss}"),
            None if catch_up.lacking.is_some() => headline += ", but some of its replicas are incomplete",
            None if catch_up.state == CatchUpState::Unknown => headline += ", and may be behind",
            None if catch_up.is_stalled() => headline += ", but is behind",
            None => headline += " and is catching up",
        }
    }
    let peer = alert.identity.peer.and_then(|id| group.peer(id));
    let comparable = if group.peers.len() <= COMPARED_PEERS_MAX { &group.peers[..] } else { &[] };
    let listed = Vec::from_iter(comparable.iter().filter_map(|peer| peer.name.as_ref()).map(Name::to_string));
    let gone = removed.names().filter(|name| !listed.contains(name));
    let attribution = result.and_then(|result| result.problem.attribution.as_ref());
    let places = attribution.into_iter().flat_map(|it| it.names().iter().chain(clusters::all(group)));
    let summary = SummaryParts {
        system: &system_label(system_name, group, peer),
        headline: &printable(&headline),
        brief_headlines: &Vec::from_iter(brief_headlines.iter().map(|it| printable(it).into_owned())),
        server: peer.map(PeerView::label).as_deref(),
        group_peers: &Vec::from_iter(listed.iter().chain(gone).cloned()),
        places: &Vec::from_iter(places.map(Name::to_string)),
        impact,
        impact_kind: kind,
        peers: peers.as_deref(),
        caution: caution.map(|caution| [caution.text(); 2]).or(removed.caution()),
    }
    .line();
    (summary, description)
}

/// Chooses the impact that a summary states. What is certainly down comes before what `possible` adds.
fn stated_impact<'a>(
    impact: Option<&'a AssetImpact>,
    possible: Option<&'a AssetImpact>,
    is_local: bool,
) -> Option<(&'a AssetImpact, ImpactKind)> {
    let kind = if is_local { ImpactKind::Local } else { ImpactKind::Certain };
    let possible = possible.filter(|_| impact.is_none_or(|it| it.streams.unavailable == 0));
    possible.map(|possible| (possible, ImpactKind::Possible)).or(impact.map(|impact| (impact, kind)))
}

/// Whether the unavailable streams and consumers may still work for clients on the other side of a partition.
fn is_impact_local(group: &GroupView, result: Option<&Finding>) -> bool {
    may_work_elsewhere(group) || result.is_some_and(|result| result.problem.is_impact_local)
}

/// Returns the prefix for a summary: the configured system name, or else the cluster name. The group's name
/// is appended, unless it is `default` or would repeat the prefix.
fn system_label(given: Option<&str>, group: &GroupView, peer: Option<&PeerView>) -> String {
    let clusters = || group.clusters.iter().map(Name::as_str).collect::<Vec<_>>().join("+");
    let system = given.map(str::to_owned).or_else(|| non_empty(&peer?.cluster)).unwrap_or_else(clusters);
    let label = match group.key.as_str() {
        key if key == "default" || key == system => system,
        key if system.is_empty() => key.to_owned(),
        key => format!("{system}/{key}"),
    };
    printable(&label).into_owned()
}

fn text(name: &Name) -> String {
    name.as_str().to_owned()
}

fn non_empty(name: &Name) -> Option<String> {
    (!name.is_empty()).then(|| text(name))
}

fn event_peer(id: PeerId, subject_name: &Name, peer: Option<&PeerView>) -> EventPeer {
    EventPeer {
        id: id.as_str().to_owned(),
        name: match peer {
            // Fall back to the name stored in the alert, because servers forget the name of an absent peer
            // when they restart.
            Some(peer) => {
                peer.name.as_ref().or(Some(subject_name).filter(|it| it.as_str() != id.as_str())).map(text)
            }
            None => non_empty(subject_name),
        },
        cluster: peer.and_then(|peer| non_empty(&peer.cluster)),
        last_heard: peer.and_then(|peer| peer.last_heard).map(|heard| heard.to_string()),
    }
}

/// Counts the entries that exceed the length limits of an event's lists, before any truncation for size.
fn left_out(group: &GroupView, peer: Option<&PeerView>, view: &ClusterView) -> BTreeMap<String, u64> {
    let (routes, opinions) = peer.map_or((0, 0), |peer| {
        (peer.symptoms.routes.len() + peer.symptoms.more_routes, peer.opinions.len() + peer.more_opinions)
    });
    let epoch = &view.epoch;
    let missing = epoch.expected.saturating_sub(epoch.heard).max(epoch.missing.len());
    count_excess(&[
        ("clusters", group.clusters.len(), LIST_MAX),
        ("routes", routes, LIST_MAX),
        ("reporters", opinions, LIST_MAX),
        ("missing", missing, LIST_MAX),
        ("notes", view.remarks().count(), NOTES_MAX),
    ])
}

/// Returns a `left_out` field, from the name, the length and the limit of each list.
pub(crate) fn count_excess(lists: &[(&str, usize, usize)]) -> BTreeMap<String, u64> {
    let truncated = lists.iter().filter(|(_, entries, max)| entries > max);
    truncated.map(|(list, entries, max)| ((*list).to_owned(), (entries - max) as u64)).collect()
}

/// Returns the `group` field of an event.
pub(crate) fn event_group(group: &GroupView, impact: Impact) -> EventGroup {
    EventGroup {
        name: text(&group.key),
        domain: text(&group.domain),
        clusters: group.clusters.iter().take(LIST_MAX).map(text).collect(),
        leader: group.authority.as_ref().map(|authority| text(&authority.name)),
        size: group.size,
        quorum: group.quorum,
        online: impact.online,
        failures_left: impact.failures_left,
        answering: Some(group.answering),
        rescue: group.rescue,
    }
}

/// Returns the `group` field for an alert. If the online peers could not be counted in this epoch, this
/// counts the peers that were last known to be online and have not been lost since.
fn group_of_event(group: &GroupView, impact: Impact) -> EventGroup {
    let numbers = event_group(group, impact);
    let online = impact.online.or(impact.last_online);
    EventGroup { online, failures_left: Impact::failures_left(group, online), ..numbers }
}

/// Returns the `epoch` field of an event.
pub(crate) fn event_epoch(epoch: &EpochFacts, monitor: &Monitor) -> EventEpoch {
    EventEpoch {
        id: format!("{}-{}", monitor.instance, epoch.number),
        ended: serde_json::json!(epoch.ended).as_str().unwrap_or_default().to_owned(),
        expected: epoch.expected as u64,
        heard: epoch.heard as u64,
        missing: epoch.missing.iter().take(LIST_MAX).map(text).collect(),
        elapsed_ms: millis(epoch.closed.since(epoch.opened)),
    }
}

/// Returns what the servers report about a peer.
pub(crate) fn evidence(peer: &PeerView, finding: Option<&Finding>) -> Evidence {
    let row = peer.row.as_ref();
    let routes = peer.symptoms.routes.iter().map(|(name, route)| {
        let route = match route {
            Route::Held => "held",
            Route::Lost => "lost",
        };
        (text(name), route.to_owned())
    });
    let reporters = peer.opinions.iter().map(|(name, reported)| (text(name), opinion(*reported).to_owned()));
    let witnesses = finding.iter().flat_map(|finding| &finding.problem.witnesses);
    Evidence {
        witnesses: witnesses.map(ToString::to_string).collect(),
        flag: row.map(|row| row.offline),
        contact_ns: row.map(|row| row.active_ns),
        current: row.map(|row| row.current),
        silent_epochs: peer.symptoms.silence.map_or(0, |silence| silence.epochs),
        disabled: peer.answer == Answer::Disabled,
        announced: peer.symptoms.announced.map(|(_, kind)| kind.to_string()),
        answers: peer.answer != Answer::None,
        answers_statsz: peer.symptoms.answers_statsz,
        leader_still_hears: peer.symptoms.leader_still_hears,
        routes: routes.take(LIST_MAX).collect::<BTreeMap<_, _>>(),
        reporters: reporters.take(LIST_MAX).collect::<BTreeMap<_, _>>(),
    }
}

/// Returns the JSON value for the status that one server reports for a peer.
pub(crate) fn opinion(opinion: Opinion) -> &'static str {
    match opinion {
        Opinion::Offline => "offline",
        Opinion::Online => "online",
        Opinion::Current => "current",
        Opinion::NotCurrent => "not_current",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::decide::alert::SavedAlert;

    /// Returns the summary and the description of a META_006 event, while two streams are unavailable.
    fn quorum_texts(state: &str, reason: Reason) -> [String; 2] {
        let saved = json!({
            "check": "META_006", "group": "default", "name": "default", "incident": "A", "seq": 2,
            "state": state, "since_ns": 1, "told_ns": 2, "fired": true,
        });
        let now = Stamp::new(10, 20);
        let alert = serde_json::from_value::<SavedAlert>(saved).unwrap().restore(now).unwrap();
        let counts = |unavailable: u64| json!({"unavailable": unavailable, "no_margin": 0});
        let impact = json!({"streams": counts(2), "consumers": counts(0), "complete": true, "age_ms": 0});
        let impact: AssetImpact = serde_json::from_value(impact).unwrap();
        let group = GroupView::unshown(Name::new("default"), Name::default());
        let check = check::by_code("META_006").unwrap();
        let counts = PeerCounts::new(&group, check::impact(&group, &[]), &[]);
        let change = AlertChange { alert: &alert, reason, result: None, check, group: &group, counts, now };
        summarize(change, change.text(), None, Some((&impact, ImpactKind::Certain)), None).into()
    }

    #[test]
    fn impact_is_omitted_once_quorum_is_restored() {
        for text in quorum_texts("firing", Reason::Observed) {
            assert!(text.contains("2 streams"), "{text}");
        }
        for text in quorum_texts("resolved", Reason::Recovered) {
            assert!(text.starts_with("quorum restored") && !text.contains("2 streams"), "{text}");
        }
    }
}

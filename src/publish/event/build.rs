//! Builds the event for a transition, from the view that caused it.

use std::collections::{BTreeMap, BTreeSet};

use super::truncate::fit;
use super::{
    AlertEvent, EVENT_TYPE, EventEpoch, EventGroup, EventPeer, Evidence, LIST_MAX, Monitor, NOTES_MAX,
    Outgoing, summary,
};
use crate::advice::{self, Advice};
use crate::alert::Transition;
use crate::base::code;
use crate::check::{self, Finding, Impact, Verdict};
use crate::diagnosis::Diagnosis;
use crate::name::{Name, PeerId};
use crate::stamp::{Stamp, millis};
use crate::view::{Answer, ClusterView, EpochFacts, GroupView, Opinion, Part, PeerView, Route, ServerView};

/// What all events of one epoch have in common.
pub struct EventContext<'a> {
    /// The view.
    pub view: &'a ClusterView,
    /// The findings.
    pub findings: &'a [Finding],
    /// What the findings mean for the groups that events are about, by group key.
    pub impacts: BTreeMap<Name, Impact>,
    /// The id of the system, if known.
    pub system: Option<&'a str>,
    /// The identity of this watcher.
    pub monitor: &'a Monitor,
    /// The prefix of the subjects.
    pub prefix: &'a str,
    /// The time of the events: the end of the epoch, or later if an answer arrived after it.
    pub now: Stamp,
}

/// Builds the event for a transition. Returns `None` if the transition does not belong to this epoch.
pub fn alert_event(transition: &Transition, context: &EventContext<'_>) -> Option<Outgoing> {
    let (alert, now) = (&transition.alert, context.now);
    let unshown;
    let group = match context.view.group(&alert.identity.group) {
        Some(group) => group,
        // No server shows the group any more, and that is what the event reports.
        None if transition.finding.is_none() => {
            unshown = GroupView::unshown(alert.identity.group.clone(), alert.domain.clone());
            &unshown
        }
        None => return None,
    };
    let check = check::by_code(alert.identity.check)?;
    let peer = alert.identity.peer.and_then(|id| group.peer(id));
    let finding = transition.finding.and_then(|index| context.findings.get(index));
    // A group that no server shows has no numbers.
    let impact = context.impacts.get(&group.key).copied().unwrap_or_else(|| check::impact(group, &[]));
    let name = alert.identity.peer.map(|id| match peer {
        Some(peer) => peer.label(),
        None => crate::view::label(Some(&alert.subject_name), id),
    });
    let subject = || name.clone().unwrap_or_else(|| format!("meta group {}", group.key));
    let condition = check.about == check::Subject::Condition;
    let mut summary = match &name {
        _ if condition => summary::of_condition(alert, transition.reason, finding, check, &subject(), now),
        Some(name) => summary::of_peer(alert, transition.reason, finding, name, group, impact, now),
        None => summary::of_group(alert, transition.reason, finding, check, group, impact, now),
    };
    summary += &summary::diagnosis(&alert.diagnosis);
    let over = !alert.is_open();
    let reported = finding.filter(|finding| finding.verdict.is_bad() && !over);
    let advise =
        |finding| advice_for(finding, group, context.view, context.findings, impact, &alert.diagnosis);
    let mut event = AlertEvent {
        event_type: format!("{EVENT_TYPE}.{}", check.event),
        id: format!("{}.{}", alert.incident, alert.sequence),
        timestamp: now.to_string(),
        check: check.code.to_owned(),
        title: check.title.to_owned(),
        category: check.category.to_owned(),
        severity: alert.severity(),
        state: alert.state,
        reason: transition.reason,
        incident: alert.incident.clone(),
        seq: alert.sequence,
        since: alert.since.to_string(),
        flaps: alert.flaps,
        merged: alert.merged.clone(),
        summary,
        peer: alert.identity.peer.map(|id| event_peer(id, &alert.subject_name, peer)),
        group: group_of_event(group, impact),
        basis: if over { None } else { alert.grounds.filter(|_| alert.fired) },
        evidence: peer.filter(|_| !condition).map(|peer| evidence(peer, finding)),
        measure: finding.and_then(|finding| finding.measure),
        cause: reported.and_then(|finding| finding.problem.cause.clone()),
        diagnosis: alert.diagnosis.clone(),
        advice: reported.map(advise).unwrap_or_default(),
        notes: context.view.remarks().take(NOTES_MAX).cloned().collect(),
        left_out: left_out(group, peer, context.view),
        epoch: event_epoch(&context.view.epoch, context.monitor),
        system: context.system.map(str::to_owned),
        monitor: context.monitor.clone(),
    };
    fit(&mut event);
    let subject = event.subject(context.prefix, alert.subject_name.as_str());
    Some(Outgoing { headers: event.headers(&subject), subject, event })
}

/// A finding in words, for reports without an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explained {
    /// What is wrong, without the numbers of the group: `s3 is offline (stopped)`.
    pub headline: String,
    /// What to do next.
    pub advice: Vec<Advice>,
}

/// Explains a fault or a suspicion, using the other findings about its group and their impact on it. Returns
/// `None` for any other verdict.
pub fn explain(
    finding: &Finding,
    group: &GroupView,
    view: &ClusterView,
    findings: &[Finding],
    impact: Impact,
    diagnosis: &[Diagnosis],
) -> Option<Explained> {
    let name = finding.peer.map(|id| group.label_of(id));
    let check = check::by_code(finding.check)?;
    let headline = match (finding.verdict, name) {
        (Verdict::Fault | Verdict::Suspect, name) if check.about == check::Subject::Condition => {
            let subject = name.unwrap_or_else(|| format!("meta group {}", group.key));
            summary::condition(check, &subject, Some(finding))
        }
        (Verdict::Fault, Some(name)) => summary::offline(&name, Some(finding)),
        (Verdict::Suspect, Some(name)) => summary::suspected(&name, Some(finding)),
        (Verdict::Fault | Verdict::Suspect, None) => {
            summary::group_fault(finding.check, group, Some(finding), diagnosis)
        }
        (Verdict::Clear | Verdict::Gone | Verdict::Unknown, _) => return None,
    };
    Some(Explained { headline, advice: advice_for(finding, group, view, findings, impact, diagnosis) })
}

fn text(name: &Name) -> String {
    name.as_str().to_owned()
}

fn known(name: &Name) -> Option<String> {
    (!name.is_empty()).then(|| text(name))
}

fn event_peer(id: PeerId, subject_name: &Name, peer: Option<&PeerView>) -> EventPeer {
    EventPeer {
        id: id.as_str().to_owned(),
        name: match peer {
            Some(peer) => peer.name.as_ref().map(text),
            None => known(subject_name),
        },
        cluster: peer.and_then(|peer| known(&peer.cluster)),
        last_heard: peer.and_then(|peer| peer.last_heard).map(|heard| heard.to_string()),
    }
}

/// Counts the entries that the lists of an event lack from the start.
fn left_out(group: &GroupView, peer: Option<&PeerView>, view: &ClusterView) -> BTreeMap<String, u64> {
    let (routes, opinions) = peer.map_or((0, 0), |peer| {
        (peer.symptoms.routes.len() + peer.symptoms.more_routes, peer.opinions.len() + peer.more_opinions)
    });
    let epoch = &view.epoch;
    let missing = epoch.expected.saturating_sub(epoch.heard).max(epoch.missing.len());
    let lists = [
        ("clusters", group.clusters.len(), LIST_MAX),
        ("routes", routes, LIST_MAX),
        ("reporters", opinions, LIST_MAX),
        ("missing", missing, LIST_MAX),
        ("notes", view.remarks().count(), NOTES_MAX),
    ];
    let cut = lists.into_iter().filter(|(_, entries, max)| entries > max);
    cut.map(|(list, entries, max)| (list.to_owned(), (entries - max) as u64)).collect()
}

/// Returns the numbers of a group as events carry them.
pub fn event_group(group: &GroupView, impact: Impact) -> EventGroup {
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

/// Returns the numbers of a group for an alert. If the online peers could not be counted in this epoch, the
/// last count is used, minus the peers that the alerts are about.
fn group_of_event(group: &GroupView, impact: Impact) -> EventGroup {
    let numbers = event_group(group, impact);
    let online = impact.online.or(impact.last_online);
    EventGroup { online, failures_left: Impact::failures_left(group, online), ..numbers }
}

/// Returns the numbers of an epoch as events carry them.
pub(crate) fn event_epoch(epoch: &EpochFacts, monitor: &Monitor) -> EventEpoch {
    EventEpoch {
        id: format!("{}-{}", monitor.instance, epoch.number),
        ended: serde_json::to_value(epoch.ended)
            .ok()
            .and_then(|ended| ended.as_str().map(str::to_owned))
            .unwrap_or_default(),
        expected: epoch.expected as u64,
        heard: epoch.heard as u64,
        missing: epoch.missing.iter().take(LIST_MAX).map(text).collect(),
        elapsed_ms: millis(epoch.closed.since(epoch.opened)),
    }
}

/// Returns what the servers say about a peer.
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

/// Returns the word for an opinion that events and views use.
pub(crate) fn opinion(opinion: Opinion) -> &'static str {
    match opinion {
        Opinion::Offline => "offline",
        Opinion::Online => "online",
        Opinion::Current => "current",
        Opinion::NotCurrent => "not_current",
    }
}

/// Returns the advice for a finding, based on its cause and on the answers of servers to follow-up questions.
fn advice_for(
    finding: &Finding,
    group: &GroupView,
    view: &ClusterView,
    findings: &[Finding],
    impact: Impact,
    diagnosis: &[Diagnosis],
) -> Vec<Advice> {
    // What a peer says about itself comes first.
    let is_diagnosed = diagnosis.iter().any(|answer| answer.kind.is_some() && answer.asked == "HEALTHZ");
    if let Some(advice) = advice::for_grey_failure(finding, group).filter(|_| !is_diagnosed) {
        return advice;
    }
    let cause = finding.cause().unwrap_or(check::CauseKind::Unknown);
    if let Some(peer) = finding.peer.and_then(|id| group.peer(id)) {
        if check::is_about_memory(finding) {
            return advice::for_full_memory(&peer.label());
        }
        let answers = |peer: &&PeerView| peer.answer == Answer::Member;
        let member = group.peers.iter().find(answers).and_then(|peer| peer.name.as_ref()).map(Name::as_str);
        let others = view.answering_groups > usize::from(group.answering > 0);
        return advice::for_peer(
            cause,
            &advice::PeerCase {
                name: peer.name.as_ref().map(Name::as_str),
                id: peer.id.as_str(),
                can_agree: impact.failures_left.is_some_and(|left| left >= 0),
                through: member.filter(|_| others),
                answers: peer.answer == Answer::Member,
                off_since_start: peer.symptoms.off_since_start,
                removed: peer.symptoms.said_removed
                    || group.unagreed_removal.as_ref().is_some_and(|held| held.lacks.contains(&peer.id)),
                diagnosis,
            },
        );
    }
    if finding.check == code::META_002 {
        return advice::for_disagreement();
    }
    if finding.check == code::META_105 {
        return advice::for_lost_streams();
    }
    let down = check::of_group(findings, &group.key).iter().filter(|other| other.verdict.is_bad());
    let down = down.filter_map(|other| other.peer.and_then(|id| group.peer(id)));
    let down =
        down.filter(|peer| matches!(peer.answer, Answer::None | Answer::Disabled) && peer.id.is_valid());
    let reported = diagnosis.iter().flat_map(|diagnosis| diagnosis.missing.iter().cloned());
    let missing: BTreeSet<String> = down.map(PeerView::label).chain(reported).collect();
    let (off, missing) = missing.into_iter().partition(|name| is_off(view, group, name));
    let together: BTreeSet<String> = group.silenced_together().into_iter().map(PeerView::label).collect();
    let together = together.into_iter().collect();
    let case = advice::GroupCase { missing, off, together, diagnosis };
    advice::for_stuck_election(cause, group, &case).unwrap_or_else(|| advice::for_group(cause, &case))
}

/// Whether the server of a group with this name answers that its JetStream is off. It may have no domain then.
fn is_off(view: &ClusterView, group: &GroupView, name: &str) -> bool {
    [&group.domain, &Name::default()].into_iter().any(|domain| {
        let order = |server: &ServerView| (&server.domain, server.name.as_str()).cmp(&(domain, name));
        let first = view.servers.partition_point(|server| order(server).is_lt());
        let mut of_this_name = view.servers[first..].iter().take_while(|server| order(server).is_eq());
        let belongs =
            |server: &ServerView| *domain == group.domain || group.clusters.contains(&server.cluster);
        of_this_name.any(|server| server.part == Part::Disabled && belongs(server))
    })
}

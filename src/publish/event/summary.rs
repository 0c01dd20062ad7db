//! What has happened, in words for people.

use std::collections::BTreeSet;

use crate::base::code;
use crate::base::name::{Name, join_some, thousands};
use crate::base::stamp::{Stamp, human_duration};
use crate::decide::alert::{Alert, Reason, State};
use crate::decide::check::attribution::Attribution;
use crate::decide::check::clusters;
use crate::decide::check::unreachable::{absentees, may_work_elsewhere};
use crate::decide::check::{
    CauseKind, Check, CheckResult, Grounds, Impact, ProbableCause, Site, Witness, offline,
};
use crate::decide::diagnosis::{Diagnosis, DiagnosisKind};
use crate::observe::view::{Answer, EpochFacts, GroupView, PeerView, Run};

/// How many answers of servers a description quotes ...
const QUOTED_MAX: usize = 2;
/// ... and how many bytes of them, because events have a size limit.
const QUOTED_BYTES_MAX: usize = 400;

/// What an event says.
pub(super) struct EventText {
    /// What has happened, for the summary. It does not name the group.
    pub(super) headline: String,
    /// How many peers are online, for the summary.
    pub(super) peers: Option<String>,
    /// The same in full.
    pub(super) description: String,
}

impl EventText {
    fn plain(headline: String) -> Self {
        Self { description: headline.clone(), headline, peers: None }
    }

    fn with_peers(headline: String, in_full: &str, group: &GroupView, impact: Impact) -> Self {
        let description = format!("{in_full}: {}", peers_online(group, impact));
        Self { headline, peers: peers_in_summary(group, impact), description }
    }
}

/// Returns the words for an alert that ends without evidence; `None` for any other reason.
pub(super) fn of_unconfirmed_end(reason: Reason, subject: &str) -> Option<EventText> {
    let (headline, description) = if reason == Reason::Forgotten {
        let gone = format!("no server reports {subject} any more");
        (format!("{gone}: closed, not confirmed"), format!("{gone}: its alert is closed"))
    } else if reason == Reason::Displaced {
        let full = "too many open alerts";
        (
            format!("{full}: closed for {subject}, not confirmed"),
            format!("{full}: the one about {subject} is closed"),
        )
    } else {
        return None;
    };
    Some(EventText { headline, peers: None, description: description + " without a confirmed recovery" })
}

/// Whether the peer was down during its alert, even if that never got beyond a suspicion.
fn has_restarted(alert: &Alert, group: &GroupView) -> bool {
    let load = alert.identity.peer.and_then(|id| group.peer(id)?.load.as_ref());
    load.is_some_and(|load| matches!(load.run, Run::Restarted(restart) if restart.at >= alert.since))
}

/// Returns the words of an event about a peer, which is called `name`.
pub(super) fn of_peer(
    alert: &Alert,
    reason: Reason,
    result: Option<&CheckResult>,
    name: &str,
    group: &GroupView,
    impact: Impact,
    now: Stamp,
) -> EventText {
    let duration = human_duration(alert.settled_since().unwrap_or(now).since(alert.since));
    let headline = match alert.state {
        State::Firing => {
            let usual = result.filter(|result| result.problem.words.is_none());
            let has_crashed = usual.is_some_and(|result| result.cause() == Some(CauseKind::Crashed));
            let is_confirmed = reason == Reason::Updated
                && alert.grounds == Some(Grounds::Reported)
                && !is_gone_for_good(result)
                && usual.is_some();
            let what = offline(name, result);
            let (headline, in_full) = match (reason == Reason::Reminder, has_crashed) {
                (true, true) => {
                    (format!("{name} crashed {duration} ago"), format!("{what}, for {duration} now"))
                }
                (true, false) => {
                    (format!("{what}, for {duration} now"), format!("{what}, for {duration} now"))
                }
                (false, true) => (format!("{name} crashed"), what),
                (false, false) => (what.clone(), what),
            };
            let confirmed = if is_confirmed { ", now reported by the servers too" } else { "" };
            // A leader that cannot write may stop listing its peers. It still answers, so that number would mislead.
            let cannot_write =
                result.is_some_and(|result| result.probable_cause == Some(ProbableCause::CannotWrite));
            let online = impact.online.or(impact.last_online.filter(|_| cannot_write));
            let impact = Impact { online, failures_left: Impact::failures_left(group, online), ..impact };
            return EventText::with_peers(headline, &(in_full + confirmed), group, impact);
        }
        State::Suspected => suspected(name, result),
        State::Resolved if reason == Reason::Removed => format!("{name} was removed from the meta group"),
        State::Resolved if reason == Reason::Withdrawn && !has_restarted(alert, group) => {
            format!("{name} is healthy, the suspicion is withdrawn")
        }
        State::Resolved => match alert.recovered_at() {
            Some(at) => format!("{name} has caught up, {} after its return", human_duration(now.since(at))),
            None => format!("{name} is back after {duration}"),
        },
    };
    EventText::with_peers(headline.clone(), &headline, group, impact)
}

/// Returns the words of an event about a whole group.
pub(super) fn of_group(
    alert: &Alert,
    reason: Reason,
    result: Option<&CheckResult>,
    check: &Check,
    group: &GroupView,
    impact: Impact,
    now: Stamp,
) -> EventText {
    if alert.is_open() {
        let (check, diagnosis) = (alert.identity.check, &alert.diagnosis);
        let description = group_fault(check, group, result, diagnosis);
        if check == code::META_101 {
            return EventText {
                headline: group_headline(check, group, result, diagnosis),
                peers: None,
                description,
            };
        }
        let headline = group_words(check, group, result, diagnosis).0;
        let is_short = result.and_then(|result| result.cause()) == Some(CauseKind::TooFewMembers);
        let absentees = absentees(group, lost_clusters(result)).filter(|_| is_short);
        return EventText {
            peers: peers_answering(group).filter(|_| absentees.is_none()),
            headline: absentees.map_or(headline.to_owned(), |absentees| format!("{headline}. {absentees}")),
            description,
        };
    }
    let duration = human_duration(alert.settled_since().unwrap_or(now).since(alert.since));
    let leader =
        group.authority.as_ref().map_or_else(String::new, |leader| format!(", led by {}", leader.name));
    // Of these checks, only META_006 shows that the group did not work, and only if it has fired.
    let end = |of: &str, leader: &str| match (check.code, reason) {
        (code::META_006, Reason::Withdrawn) => format!("{}, the suspicion is withdrawn", well(check, of)),
        (code::META_006, _) => format!("{of} works again after {duration}{leader}"),
        (code::META_101, _) => {
            format!("{} after {duration}{leader}", Site::of(group).reachable_headline(&group.key))
        }
        _ => format!("{} again after {duration}{leader}", well(check, of)),
    };
    EventText::with_peers(
        end("the meta group", ""),
        &end(&format!("meta group {}", group.key), &leader),
        group,
        impact,
    )
}

/// Returns the words of an event for a check with words of its own ([`Subject::Condition`]). `subject` is
/// the peer or the group.
pub(super) fn of_condition(
    alert: &Alert,
    reason: Reason,
    result: Option<&CheckResult>,
    check: &Check,
    subject: &str,
    now: Stamp,
) -> EventText {
    let duration = human_duration(now.since(alert.since));
    EventText::plain(match (alert.state, reason) {
        (State::Resolved, Reason::Removed) => format!("{subject} was removed from the meta group"),
        (State::Resolved, _) if result.is_some_and(|it| it.rules_out_critical && !it.verdict.is_well()) => {
            let left = result.and_then(|result| result.problem.words.clone());
            format!("no longer critical: {}", left.unwrap_or_else(|| format!("{} in {subject}", check.title)))
        }
        (State::Resolved, _) => {
            let words = result.and_then(|result| result.problem.words.clone());
            words.unwrap_or_else(|| format!("{} again, after {duration}", well(check, subject)))
        }
        (State::Firing | State::Suspected, Reason::Reminder) => {
            format!("{}, for {duration} now", condition(check, subject, result))
        }
        (State::Firing | State::Suspected, _) => condition(check, subject, result),
    })
}

/// Returns what is wrong, in the words of the check.
pub(super) fn condition(check: &Check, subject: &str, result: Option<&CheckResult>) -> String {
    let words = result.and_then(|result| result.problem.words.clone());
    words.unwrap_or_else(|| format!("{subject}: {}, unchanged", check.title))
}

/// Returns what the check says if all is well: `s3 is healthy`.
pub fn well(check: &Check, subject: &str) -> String {
    check.well.replace("{}", subject)
}

/// Returns the most important answers, as far as they fit into one line: `; s3 says: JetStream not enabled`.
pub(super) fn diagnosis(diagnosis: &[Diagnosis]) -> String {
    let quoted = |quoted: &Diagnosis| format!("; {}", quoted.in_words());
    let mut quoted: String = diagnosis.iter().take(QUOTED_MAX).map(quoted).collect();
    if quoted.len() > QUOTED_BYTES_MAX {
        let mut end = QUOTED_BYTES_MAX;
        while !quoted.is_char_boundary(end) {
            end -= 1;
        }
        quoted.truncate(end);
        quoted.push('…');
    }
    quoted
}

/// Whether the peer will probably never come back. That shows with time, long after the servers reported it.
fn is_gone_for_good(result: Option<&CheckResult>) -> bool {
    matches!(result.and_then(|result| result.cause()), Some(CauseKind::Ghost | CauseKind::Replaced))
}

/// Returns a headline such as `s3 may be offline (it does not answer)`.
pub(super) fn suspected(name: &str, result: Option<&CheckResult>) -> String {
    if let Some(words) = result.and_then(|result| result.problem.words.clone()) {
        return words;
    }
    match result.and_then(|result| result.cause()) {
        Some(CauseKind::HiddenFromUs) => {
            format!("{name} does not answer metawatch, but the leader hears from it")
        }
        Some(CauseKind::MonitoringStuck) => {
            format!("{name} takes part in the group, but its monitoring is stuck: it answers STATSZ, not JSZ")
        }
        Some(CauseKind::Unlisted) => {
            format!(
                "{name} runs, but is not a member of the meta group: it follows the leader, which does not \
                 list it"
            )
        }
        _ => format!("{name} may be offline ({})", result.map_or("no details known", why_suspected)),
    }
}

/// Whether the members say that they have had no leader since they started, and miss nobody. Then the group
/// is probably new, and has lost nothing.
fn is_new(diagnosis: &[Diagnosis]) -> bool {
    diagnosis.iter().any(|quoted| quoted.kind == Some(DiagnosisKind::NeverHadLeader))
        && diagnosis.iter().all(|quoted| quoted.missing.is_empty())
}

/// Returns a headline such as `meta group default has lost its quorum: …`, depending on the cause and on what
/// its members answered to further questions.
pub(super) fn group_fault(
    check: &str,
    group: &GroupView,
    result: Option<&CheckResult>,
    diagnosis: &[Diagnosis],
) -> String {
    let cause = result.and_then(|result| result.problem.cause.as_ref());
    let because = cause.map(|cause| join_some(cause.because.clone()));
    let because = because.unwrap_or_else(|| "unchanged".to_owned());
    format!("{}: {because}", group_headline(check, group, result, diagnosis))
}

/// Does the same as [`group_fault`], without the reasons.
pub(crate) fn group_headline(
    check: &str,
    group: &GroupView,
    result: Option<&CheckResult>,
    diagnosis: &[Diagnosis],
) -> String {
    if check == code::META_101 {
        return Site::of(group).unreachable_headline(&group.key);
    }
    if let Some(lost) = clusters::unreachable_in_words(lost_clusters(result)) {
        return format!(
            "meta group {} has lost its quorum ({lost}), the JetStream API is down here",
            group.key
        );
    }
    let separator = if check == code::META_002 { ":" } else { "" };
    format!("meta group {}{separator} {}", group.key, group_words(check, group, result, diagnosis).1)
}

/// Returns the clusters to which a lost quorum is attributed.
fn lost_clusters(result: Option<&CheckResult>) -> &[Name] {
    result.and_then(|result| result.attribution.as_ref()).map_or(&[], Attribution::names)
}

/// Returns what is wrong with a group: briefly, and as it follows the name of the group.
fn group_words(
    check: &str,
    group: &GroupView,
    result: Option<&CheckResult>,
    diagnosis: &[Diagnosis],
) -> (&'static str, &'static str) {
    use ProbableCause::Plain;
    match result.and_then(|result| result.probable_cause) {
        _ if check == code::META_002 => {
            ("the peers do not agree on the meta leader", "its members do not agree on the leader")
        }
        Some(Plain(CauseKind::NoLeaderElected)) => (
            "no meta leader, JetStream API down",
            "has no leader although enough members answer, the JetStream API does not work",
        ),
        Some(Plain(CauseKind::ElectionUnderWay)) => (
            "electing a meta leader, JetStream API down",
            "has no leader, the JetStream API does not work; enough members answer again, an election is \
             under way",
        ),
        Some(Plain(CauseKind::Renamed)) => (
            "servers probably renamed, JetStream API down",
            "has no leader, the JetStream API does not work; its servers were probably renamed",
        ),
        Some(Plain(CauseKind::RemovalNotAgreed)) => (
            "quorum lost and peers removed, JetStream API down",
            "has lost its quorum, and peers were removed without a majority: the JetStream API does not work",
        ),
        Some(Plain(CauseKind::LeaderAlone)) => (
            "only one peer is left, JetStream API down",
            "is down to one member, the JetStream API does not work",
        ),
        Some(Plain(CauseKind::TooFewMembers) | ProbableCause::GroupOutOfSight)
            if is_new(diagnosis) && !group.had_list =>
        {
            (
                "no meta leader yet, JetStream API down",
                "has not elected a leader yet, the JetStream API does not work",
            )
        }
        Some(ProbableCause::GroupOutOfSight) => (
            "quorum lost, or metawatch's server is cut off",
            "is out of sight: metawatch's server has no routes and may be the one that is cut off",
        ),
        Some(ProbableCause::MajorityUnreachable) => (
            "quorum lost, JetStream API down",
            "has lost its quorum, or metawatch's server is cut off; the JetStream API is down here",
        ),
        Some(ProbableCause::LeaderOverloaded) => (
            "the meta leader is probably overloaded",
            "has a leader that does not answer in time and is probably overloaded",
        ),
        Some(Plain(CauseKind::HiddenFromUs)) => (
            "the meta leader does not answer metawatch",
            "may have lost its leader, which does not answer metawatch",
        ),
        // The alert outlasts its fault, for example while the watchers merge their alerts after a partition.
        None if group.answering > 0 && !group.quorum_gone() => (
            "quorum was lost, recovery not confirmed yet",
            "lost its quorum; enough members answer again, but its recovery is not confirmed yet",
        ),
        _ => ("quorum lost, JetStream API down", "has lost its quorum, the JetStream API does not work"),
    }
}

/// If there are more groups than this, summaries give totals and name only the worst groups.
pub const GROUPS_NAMED_MAX: usize = 4;
/// How many groups are named next to the totals.
pub const WORST_NAMED_MAX: usize = 3;

/// Returns totals such as `1,112 groups, 9,999 of 10,001 servers answered`.
pub fn sums(groups: usize, epoch: &EpochFacts) -> String {
    let number = |number: usize| thousands(number as u64);
    format!(
        "{} groups, {} of {} servers answered",
        number(groups),
        number(epoch.heard),
        number(epoch.expected)
    )
}

/// Returns how many more groups have problems, besides those that are named.
pub fn more_unwell(more: u64) -> String {
    if more == 1 {
        "1 more has a problem".to_owned()
    } else {
        format!("{} more have problems", thousands(more))
    }
}

/// Returns why no complete peer list shows how many peers are online.
pub fn without_a_list(group: &GroupView) -> String {
    if group.authority.is_some() {
        return "the leader's list is not complete".to_owned();
    }
    if !group.claimants.is_empty() {
        let names: Vec<String> = group.claimants.iter().take(3).map(ToString::to_string).collect();
        return format!("{} claim to lead", names.join(" and "));
    }
    match &group.unreadable_leader {
        Some(leader) => format!("the answer of the leader {leader} cannot be read"),
        None if group.followed => {
            let named: BTreeSet<String> =
                group.named_leaders.values().flatten().map(ToString::to_string).collect();
            let leader = group.silent_leader.and_then(|leader| group.peer(leader));
            let is_off = leader.is_some_and(|leader| leader.answer == Answer::Disabled);
            let state = if is_off { "has its JetStream off" } else { "does not answer metawatch" };
            format!("the leader {} {state}", join_some(named))
        }
        None => "no leader".to_owned(),
    }
}

/// Returns text such as `2 of 3 meta peers online, the next failure stops the JetStream API`.
pub fn peers_online(group: &GroupView, impact: Impact) -> String {
    let (first, rest) = numbers(group, impact);
    rest.map_or_else(|| first.clone(), |rest| format!("{first}, {rest}"))
}

/// Returns only the first part of [`peers_online`].
pub(crate) fn peers_online_briefly(group: &GroupView, impact: Impact) -> String {
    numbers(group, impact).0
}

/// Returns how many peers are online or, if no list shows that for sure, how many answer.
fn peers_in_summary(group: &GroupView, impact: Impact) -> Option<String> {
    let size = group.size?;
    if group.answering == 0 {
        return impact.last_online.map(|online| format!("{online} of {size} peers online at the last count"));
    }
    let Some((online, left)) = impact.online.zip(impact.failures_left) else { return peers_answering(group) };
    let is_only_suspected = left.saturating_add_unsigned(impact.suspected) >= 0;
    match left {
        0.. => Some(format!("{online} of {size} peers online")),
        _ if !group.quorum_gone()
            || is_only_suspected
            || may_work_elsewhere(group)
            || group.peers.iter().any(PeerView::contradicts_its_flag) =>
        {
            peers_answering(group)
        }
        _ => Some(format!("{online} of {size} peers online, quorum lost")),
    }
}

fn peers_answering(group: &GroupView) -> Option<String> {
    Some(format!("{} of {} peers answering", group.answering, group.size?))
}

fn numbers(group: &GroupView, impact: Impact) -> (String, Option<String>) {
    let size = group.size.map_or_else(|| "?".to_owned(), |size| size.to_string());
    let online_of = |online| format!("{online} of {size} meta peers online");
    if let Some(online) = impact.last_online.filter(|_| group.answering == 0) {
        return (online_of(online), Some("according to the last answers".to_owned()));
    }
    if group.answering == 0 && !group.outsiders.is_empty() {
        let rest = format!("but {} unlisted servers do", group.outsiders.len());
        return (format!("0 of {size} meta peers answer"), Some(rest));
    }
    if group.answering == 0 {
        let how = if group.heard { " as members" } else { "" };
        return (format!("none of {size} meta peers answered{how}"), None);
    }
    let (Some(online), Some(failures_left)) = (impact.online, impact.failures_left) else {
        let quorum = group.quorum.map_or_else(String::new, |quorum| format!(", quorum {quorum}"));
        let rest = format!("{} of {size} meta peers answering{quorum}", group.answering);
        return (without_a_list(group), Some(rest));
    };
    let (online, quorum) = (online_of(online), group.quorum.unwrap_or_default());
    if group.peers.iter().any(PeerView::contradicts_its_flag) {
        return (online, Some(format!("quorum {quorum}")));
    }
    if failures_left < 0 && !group.quorum_gone() {
        let rest = format!("{} answering, quorum {quorum}", group.answering);
        return (format!("{online} by the leader's list"), Some(rest));
    }
    if failures_left < 0
        && i64::try_from(impact.suspected).is_ok_and(|suspected| failures_left + suspected >= 0)
    {
        return (format!("at least {online}"), Some(format!("quorum {quorum}")));
    }
    let left = match failures_left {
        ..0 => format!("quorum of {quorum} is lost and the JetStream API does not work"),
        left => failures_survived(left),
    };
    (online, Some(left))
}

/// Returns how many more peers may fail, as a sentence.
pub(crate) fn failures_survived(failures_left: i64) -> String {
    match failures_left {
        ..=0 => "the next failure stops the JetStream API".to_owned(),
        1 => "the JetStream API survives 1 failure".to_owned(),
        left => format!("the JetStream API survives {left} failures"),
    }
}

fn why_suspected(result: &CheckResult) -> &'static str {
    let says = |witness| result.problem.witnesses.contains(&witness);
    match () {
        () if says(Witness::Disabled) => "it answers that its JetStream is off",
        () if says(Witness::Announced) => "it announced its stop",
        () if says(Witness::Silence) => "it does not answer",
        () if says(Witness::Contact) => "the leader has lost contact with it",
        () if says(Witness::Hearsay) => "other members list it as offline",
        () => "no details known",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::check::{Cause, Finding, Problem, Severity, Verdict};

    #[test]
    fn a_new_group_has_not_lost_its_quorum() {
        let group = GroupView::unshown(Name::new("default"), Name::default());
        let because = vec!["1 of 3 members answer".to_owned()];
        let cause = Some(Cause { kind: CauseKind::TooFewMembers, because });
        let finding = Finding {
            check: "META_006",
            group: group.key.clone(),
            peer: None,
            verdict: Verdict::Fault,
            severity: Severity::Critical,
            measure: None,
            problem: Problem { cause, ..Problem::default() }.into(),
        };
        let never_led = |missing: &[&str]| Diagnosis {
            server: "s1".to_owned(),
            asked: "RAFTZ".to_owned(),
            says: "has never had a leader since it started".to_owned(),
            kind: Some(DiagnosisKind::NeverHadLeader),
            missing: missing.iter().map(ToString::to_string).collect(),
        };
        let fault = |diagnosis: &[Diagnosis]| {
            group_fault("META_006", &group, Some(&finding.clone().into()), diagnosis)
        };
        assert!(fault(&[never_led(&[])]).contains("has not elected a leader yet"));
        assert!(fault(&[]).contains("has lost its quorum"));
        // All servers were restarted, and one did not come back.
        assert!(fault(&[never_led(&["s2"])]).contains("has lost its quorum"));
    }
}

//! The one-line summaries for people.

use std::collections::BTreeSet;

use crate::alert::{Alert, Reason, State};
use crate::base::code;
use crate::check::{CauseKind, Check, Grounds, Impact, Judgement, Situation, Witness, offline};
use crate::diagnosis::{Diagnosis, DiagnosisKind};
use crate::name::{join_some, thousands};
use crate::stamp::{Stamp, human_duration};
use crate::view::{Answer, EpochFacts, GroupView, PeerView};

/// How many answers of servers a summary quotes ...
const QUOTED_MAX: usize = 2;
/// ... and how many bytes of them, because headers have a size limit.
const QUOTED_BYTES_MAX: usize = 400;

/// Returns the summary of an event about a peer, which is called `name`.
pub(super) fn of_peer(
    alert: &Alert,
    reason: Reason,
    finding: Option<&Judgement>,
    name: &str,
    group: &GroupView,
    impact: Impact,
    now: Stamp,
) -> String {
    let rest = peers_online(group, impact);
    match alert.state {
        State::Firing => {
            let again = if reason == Reason::Reminder {
                format!(", for {} now", human_duration(now.since(alert.since)))
            } else if reason == Reason::Updated
                && alert.grounds == Some(Grounds::Reported)
                && !is_gone_for_good(finding)
                && finding.is_some_and(|finding| finding.problem.words.is_none())
            {
                ", now reported by the servers too".to_owned()
            } else {
                String::new()
            };
            format!("{}{again}: {rest}", offline(name, finding))
        }
        State::Suspected => format!("{}: {rest}", suspected(name, finding)),
        State::Resolved if reason == Reason::Removed => {
            format!("{name} was removed from the meta group: {rest}")
        }
        State::Resolved if reason == Reason::Forgotten => {
            format!("no server reports {name} any more: its alert is closed without a confirmed recovery")
        }
        State::Resolved if reason == Reason::Displaced => {
            format!("too many open alerts: the one about {name} is closed without a confirmed recovery")
        }
        State::Resolved if reason == Reason::Withdrawn => {
            format!("{name} is healthy, the suspicion is withdrawn: {rest}")
        }
        State::Resolved => format!("{name} is back after {}: {rest}", human_duration(now.since(alert.since))),
    }
}

/// Returns the summary of an event about a whole group.
pub(super) fn of_group(
    alert: &Alert,
    reason: Reason,
    finding: Option<&Judgement>,
    check: &Check,
    group: &GroupView,
    impact: Impact,
    now: Stamp,
) -> String {
    if !alert.is_open() {
        if reason == Reason::Forgotten {
            return format!(
                "no server reports meta group {} any more: its alert is closed without a confirmed recovery",
                group.key
            );
        }
        if reason == Reason::Displaced {
            return format!(
                "too many open alerts: the one about meta group {} is closed without a confirmed recovery",
                group.key
            );
        }
        let leader =
            group.authority.as_ref().map_or_else(String::new, |leader| format!(", led by {}", leader.name));
        let duration = human_duration(now.since(alert.since));
        let (of, rest) = (format!("meta group {}", group.key), peers_online(group, impact));
        let well = well(check, &of);
        // Of these checks, only META_006 shows that the group did not work, and only if it has fired.
        return match (check.code, reason) {
            (code::META_006, Reason::Withdrawn) => format!("{well}, the suspicion is withdrawn: {rest}"),
            (code::META_006, _) => format!("{of} works again after {duration}{leader}: {rest}"),
            _ => format!("{well} again after {duration}{leader}: {rest}"),
        };
    }
    group_fault(alert.identity.check, group, finding, &alert.diagnosis)
}

/// Returns the summary of an event for a check with words of its own ([`Subject::Condition`]). `subject` is
/// the peer or the group.
pub(super) fn of_condition(
    alert: &Alert,
    reason: Reason,
    finding: Option<&Judgement>,
    check: &Check,
    subject: &str,
    now: Stamp,
) -> String {
    let duration = human_duration(now.since(alert.since));
    match (alert.state, reason) {
        (State::Resolved, Reason::Removed) => format!("{subject} was removed from the meta group"),
        (State::Resolved, Reason::Forgotten) => {
            format!("no server reports {subject} any more: its alert is closed without a confirmed recovery")
        }
        (State::Resolved, Reason::Displaced) => {
            format!("too many open alerts: the one about {subject} is closed without a confirmed recovery")
        }
        (State::Resolved, _) => {
            let words = finding.and_then(|finding| finding.problem.words.clone());
            words.unwrap_or_else(|| format!("{} again, after {duration}", well(check, subject)))
        }
        (State::Firing | State::Suspected, Reason::Reminder) => {
            format!("{}, for {duration} now", condition(check, subject, finding))
        }
        (State::Firing | State::Suspected, _) => condition(check, subject, finding),
    }
}

/// Returns what is wrong, in the words of the check.
pub(super) fn condition(check: &Check, subject: &str, finding: Option<&Judgement>) -> String {
    let words = finding.and_then(|finding| finding.problem.words.clone());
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
fn is_gone_for_good(finding: Option<&Judgement>) -> bool {
    matches!(finding.and_then(|finding| finding.cause()), Some(CauseKind::Ghost | CauseKind::Replaced))
}

/// Returns a headline such as `s3 may be offline (it does not answer)`.
pub(super) fn suspected(name: &str, finding: Option<&Judgement>) -> String {
    if let Some(words) = finding.and_then(|finding| finding.problem.words.clone()) {
        return words;
    }
    match finding.and_then(|finding| finding.cause()) {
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
        _ => format!("{name} may be offline ({})", finding.map_or("no details known", why_suspected)),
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
    finding: Option<&Judgement>,
    diagnosis: &[Diagnosis],
) -> String {
    let cause = finding.and_then(|finding| finding.problem.cause.as_ref());
    let because = cause.map(|cause| join_some(cause.because.clone()));
    let because = because.unwrap_or_else(|| "unchanged".to_owned());
    format!("{}: {because}", group_headline(check, group, finding, diagnosis))
}

/// Does the same as [`group_fault`], without the reasons.
pub(crate) fn group_headline(
    check: &str,
    group: &GroupView,
    finding: Option<&Judgement>,
    diagnosis: &[Diagnosis],
) -> String {
    use Situation::Plain;
    let of = format!("meta group {}", group.key);
    let what = match finding.and_then(|finding| finding.situation) {
        _ if check == code::META_002 => return format!("{of}: its members do not agree on the leader"),
        Some(Plain(CauseKind::NoLeaderElected)) => {
            "has no leader although enough members answer, the JetStream API does not work"
        }
        Some(Plain(CauseKind::ElectionUnderWay)) => {
            "has no leader, the JetStream API does not work; enough members answer again, an election is \
             under way"
        }
        Some(Plain(CauseKind::Renamed)) => {
            "has no leader, the JetStream API does not work; its servers were probably renamed"
        }
        Some(Plain(CauseKind::RemovalNotAgreed)) => {
            "has lost its quorum, and peers were removed without a majority: the JetStream API does not work"
        }
        Some(Plain(CauseKind::LeaderAlone)) => "is down to one member, the JetStream API does not work",
        Some(Plain(CauseKind::TooFewMembers) | Situation::GroupOutOfSight)
            if is_new(diagnosis) && !group.had_list =>
        {
            "has not elected a leader yet, the JetStream API does not work"
        }
        Some(Situation::GroupOutOfSight) => {
            "is out of sight: metawatch's server has no routes and may be the one that is cut off"
        }
        Some(Situation::LeaderOverloaded) => {
            "has a leader that does not answer in time and is probably overloaded"
        }
        Some(Plain(CauseKind::GroupUnheard)) => "does not answer at all",
        Some(Plain(CauseKind::HiddenFromUs)) => "may have lost its leader, which does not answer metawatch",
        _ => "has lost its quorum, the JetStream API does not work",
    };
    format!("{of} {what}")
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
        0 => "the next failure stops the JetStream API".to_owned(),
        1 => "1 failure left before the JetStream API stops".to_owned(),
        left => format!("{left} failures left before the JetStream API stops"),
    };
    (online, Some(left))
}

fn why_suspected(finding: &Judgement) -> &'static str {
    let says = |witness| finding.problem.witnesses.contains(&witness);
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
    use crate::check::{Cause, Finding, Problem, Severity, Verdict};
    use crate::name::Name;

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

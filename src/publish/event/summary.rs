//! Generates the text of events. The *headline* says what happened, and is the core of the one-line summary.
//! The *description* is the long form, which adds reasons and the servers' responses to follow-up requests.

use super::counts::{PeerCounts, peers_in_summary, peers_responding};
use crate::base::code;
use crate::base::name::Name;
use crate::base::stamp::{Stamp, human_duration};
use crate::base::text::join_some;
use crate::decide::advice::Caution;
use crate::decide::alert::Alert;
use crate::decide::check::attribution::Attribution;
use crate::decide::check::removal::RemovedNames;
use crate::decide::check::unreachable::{absentees, missing_peers, our_side};
use crate::decide::check::{
    Check, Finding, Impact, ProbableCause, Site, Subject, Verdict, Witness, clusters, offline,
};
use crate::message::{CauseKind, Diagnosis, DiagnosisKind, Grounds, Reason, State};
use crate::observe::view::{GroupView, PeerView, Run, label};

/// The maximum number of responses to follow-up requests that an event's description quotes.
const QUOTED_MAX: usize = 2;
/// The maximum total size of the server responses quoted in an event's description, because events have a
/// size limit.
const QUOTED_BYTES_MAX: usize = 400;

/// The human-readable text of an event.
#[derive(Default)]
pub(super) struct EventText {
    /// What has happened, for the summary. It does not name the group.
    pub(super) headline: String,
    /// Versions of the headline with fewer words, for when long names leave no room for it.
    pub(super) brief_headlines: Vec<String>,
    /// How many peers are online, for the summary.
    pub(super) peers: Option<String>,
    /// The long form of the headline and the peer count.
    pub(super) description: String,
    pub(super) caution: Option<Caution>,
    /// The removed servers that the headline names.
    pub(super) removed: RemovedNames,
}

impl EventText {
    fn new(headline: String, description: String) -> Self {
        Self { headline, description, ..Self::default() }
    }

    pub(super) fn plain(headline: String) -> Self {
        Self::new(headline.clone(), headline)
    }

    /// Adds the warning about removed servers to the text of an event that already names them.
    fn warning_of(mut self, removed: RemovedNames) -> Self {
        if let Some([caution, _]) = removed.caution() {
            self.brief_headlines.push(removed.were_removed());
            self.description += &format!(". {caution}");
        }
        Self { removed, ..self }
    }

    /// Adds the removals that may be the reason for a fault, with the warning about them.
    pub(super) fn with_removals(mut self, result: &Finding, group: &GroupView) -> Self {
        let removed = RemovedNames::behind(result, group);
        if !removed.is_empty() && result.cause() != Some(CauseKind::SizeDecreased) {
            let sentence = format!(". {}", removed.were_removed());
            self.headline += &sentence;
            self.description += &sentence;
            let is_loss = result.problem.probable_cause == Some(ProbableCause::MessagesLost);
            let what = if is_loss { "messages lost" } else { "replicas missing" };
            self.brief_headlines = vec![format!("{what}{sentence}")];
        }
        self.warning_of(removed)
    }

    fn with_peers(headline: String, in_full: &str, group: &GroupView, counts: PeerCounts) -> Self {
        let description = format!("{in_full}. {}", sentence(&counts.describe(group), group));
        Self { headline, peers: peers_in_summary(group, counts.impact), description, ..Self::default() }
    }
}

/// Capitalizes `text`, unless it begins with the name of a peer.
fn sentence(text: &str, group: &GroupView) -> String {
    let first_word = text.split([' ', ',']).next();
    let is_name = group.peers.iter().any(|peer| peer.name.as_ref().map(Name::as_str) == first_word);
    let mut sentence = text.to_owned();
    if let Some(initial) = sentence.get_mut(..1).filter(|_| !is_name) {
        initial.make_ascii_uppercase();
    }
    sentence
}

/// Returns the text for an alert that resolves without evidence of a recovery; `None` for any other reason.
fn of_unconfirmed_resolution(reason: Reason, subject: &str) -> Option<EventText> {
    let (headline, description) = if reason == Reason::Forgotten {
        let gone = format!("no server reports {subject} any more");
        (format!("{gone}. Recovery not confirmed"), format!("{gone}, so its alert was closed"))
    } else if reason == Reason::Displaced {
        (
            format!("recovery of {subject} not confirmed (too many open alerts)"),
            format!("there are too many open alerts, so the alert for {subject} was closed"),
        )
    } else {
        return None;
    };
    Some(EventText::new(headline, description + " without a confirmed recovery"))
}

/// Returns the text for an alert that resolves because its group is listed in `--retired`.
pub(super) fn of_retirement(alert: &Alert) -> EventText {
    let headline = format!("meta group {} was retired", alert.identity.group);
    let description = format!("{headline} with --retired, so its alerts were closed");
    EventText::new(headline, description)
}

/// Returns the text for a META_007 alert that expires, which must not read as if the servers were back.
fn of_lasting_removal(removed: RemovedNames) -> EventText {
    EventText::plain(removed.are_still_removed()).warning_of(removed)
}

/// Whether the peer has restarted since its alert began. If so, it was really down, even if the alert never
/// fired.
fn has_restarted(alert: &Alert, group: &GroupView) -> bool {
    let load = alert.identity.peer.and_then(|id| group.peer(id)?.load.as_ref());
    load.is_some_and(|load| matches!(load.run, Run::Restarted(restart) if restart.at >= alert.since))
}

/// The change to an alert that an event's text describes.
#[derive(Clone, Copy)]
pub(super) struct AlertChange<'a> {
    pub(super) alert: &'a Alert,
    pub(super) reason: Reason,
    /// The finding behind the change.
    pub(super) result: Option<&'a Finding>,
    pub(super) check: &'a Check,
    pub(super) group: &'a GroupView,
    pub(super) counts: PeerCounts,
    pub(super) now: Stamp,
}

impl AlertChange<'_> {
    pub(super) fn text(self) -> EventText {
        let Self { alert, reason, result, check, group, .. } = self;
        let subject = match alert.identity.peer {
            Some(id) => group.peer(id).map_or_else(|| label(Some(&alert.subject_name), id), PeerView::label),
            None => format!("meta group {}", group.key),
        };
        if let Some(text) = of_unconfirmed_resolution(reason, &subject) {
            return text;
        }
        let text = match alert.identity.peer {
            _ if check.about == Subject::Condition => of_condition(self, &subject),
            Some(_) => of_peer(self, &subject),
            None => of_group(self),
        };
        match result {
            Some(result) if alert.is_open() => text.with_removals(result, group),
            // A group without a leader loses a peer only by merging into another group, which is harmless.
            _ if reason == Reason::Removed && group.authority.is_some() => {
                text.warning_of(RemovedNames::one(subject))
            }
            _ if !alert.is_open() && check.code == code::META_007 => {
                let removed = RemovedNames::since(alert.since, group);
                if removed.is_empty() { text } else { of_lasting_removal(removed) }
            }
            _ => text,
        }
    }
}

/// Returns the text of an event about the peer `name`.
fn of_peer(change: AlertChange<'_>, name: &str) -> EventText {
    let AlertChange { alert, reason, result, group, counts, now, .. } = change;
    let duration = human_duration(alert.settled_since().unwrap_or(now).since(alert.since));
    // The caution for disabled JetStream leaves little room beside a long host name.
    let is_disabled =
        alert.is_open() && result.is_some_and(|it| it.cause() == Some(CauseKind::JetstreamDisabled));
    let brief_headlines = Vec::from_iter(is_disabled.then(|| format!("{name} has JetStream disabled")));
    let headline = match alert.state {
        State::Firing => {
            let usual = result.filter(|result| result.problem.words.is_none());
            let has_crashed = usual.is_some_and(|result| result.cause() == Some(CauseKind::Crashed));
            let is_confirmed = reason == Reason::Updated
                && alert.grounds == Some(Grounds::Reported)
                && !is_gone_for_good(result)
                && usual.is_some();
            let what = offline(name, result);
            let is_reminder = reason == Reason::Reminder;
            let in_full = if is_reminder { format!("{what}, for {duration} now") } else { what };
            let headline = match (has_crashed, is_reminder) {
                (true, true) => format!("{name} crashed {duration} ago"),
                (true, false) => format!("{name} crashed"),
                (false, _) => in_full.clone(),
            };
            let confirmed = if is_confirmed { ", now confirmed by the servers" } else { "" };
            // A leader that cannot write to its disk may stop listing its peers, so the number online is
            // unknown. Use the last known number. The usual fallback, the number of responding peers, would
            // include the failed leader.
            let cannot_write = result
                .is_some_and(|result| result.problem.probable_cause == Some(ProbableCause::CannotWrite));
            let impact = counts.impact;
            let online = impact.online.or(impact.last_online.filter(|_| cannot_write));
            let impact = Impact { online, failures_left: Impact::failures_left(group, online), ..impact };
            let counts = PeerCounts { impact, ..counts };
            let mut text = EventText::with_peers(headline, &format!("{in_full}{confirmed}"), group, counts);
            // Say that the crashed server was the leader. The default text would call it an unreachable
            // leader.
            let was_leader = group.authority.is_none() && group.silent_leader == alert.identity.peer;
            if let Some(peers) = text.peers.as_ref().filter(|_| has_crashed && was_leader) {
                text.description = format!("{in_full}{confirmed}. It was the meta leader. {peers}");
            }
            return EventText { brief_headlines, ..text };
        }
        State::Suspected => suspected(name, result),
        State::Resolved if reason == Reason::Removed => format!("{name} was removed from the meta group"),
        State::Resolved if reason == Reason::Withdrawn && !has_restarted(alert, group) => {
            format!("{name} is healthy again")
        }
        State::Resolved => match alert.recovered_at() {
            Some(at) => format!("{name} caught up in {}", human_duration(now.since(at))),
            None => format!("{name} is back after {duration}"),
        },
    };
    EventText { brief_headlines, ..EventText::with_peers(headline.clone(), &headline, group, counts) }
}

/// Returns the text of an event about a whole group.
fn of_group(change: AlertChange<'_>) -> EventText {
    let AlertChange { alert, reason, result, check, group, counts, now } = change;
    if alert.is_open() {
        let (check, diagnosis) = (alert.identity.check, &alert.diagnosis);
        if check == code::META_101 {
            let headline = site_headline(group, alert.state == State::Suspected);
            let description = with_reasons(&headline, result);
            return EventText::new(headline, description);
        }
        let description = group_fault(check, group, result, diagnosis);
        let headline = group_phrases(check, group, result, diagnosis).0;
        let is_short = result.and_then(|result| result.cause()) == Some(CauseKind::TooFewMembers);
        let absentees = absentees(group, lost_clusters(result)).filter(|_| is_short);
        let fault = if is_new(diagnosis) && !group.had_list { "no meta leader yet" } else { "quorum lost" };
        // A lost cluster's name is already briefer than the names of its servers.
        let missing = missing_peers(group).filter(|_| is_short && lost_clusters(result).is_empty());
        return EventText {
            brief_headlines: absentees.iter().chain(&missing).map(|who| format!("{fault}. {who}")).collect(),
            peers: peers_responding(group).filter(|_| absentees.is_none()),
            headline: absentees.map_or(headline.to_owned(), |absentees| format!("{headline}. {absentees}")),
            description,
            ..EventText::default()
        };
    }
    let duration = human_duration(alert.settled_since().unwrap_or(now).since(alert.since));
    let leader = group.authority.as_ref().map_or_default(|leader| format!(", leader {}", leader.name));
    // Only the resolution of a META_006 alert that has fired may claim that the quorum was restored. The
    // other alerts don't prove that the group had stopped working.
    let name = format!("meta group {}", group.key);
    let (headline, in_full) = match (check.code, reason) {
        (code::META_006, Reason::Withdrawn) => (
            "the meta leader is responding again".to_owned(),
            format!("the leader of {name} is responding again"),
        ),
        (code::META_006, _) => (
            format!("quorum restored after {duration}"),
            format!("quorum restored in {name} after {duration}{leader}"),
        ),
        (code::META_101, _) => {
            let headline = format!("{} after {duration}", Site::of(group).reachable_headline(&group.key));
            let caveat = if group.authority.is_none() { ", with no meta leader confirmed yet" } else { "" };
            (format!("{headline}{caveat}"), headline + &leader)
        }
        _ => (
            format!("{} again after {duration}", well(check, "the meta group")),
            format!("{} again after {duration}{leader}", well(check, &name)),
        ),
    };
    EventText::with_peers(headline, &in_full, group, counts)
}

/// Returns the event text for a check that supplies its own wording (`Subject::Condition`). `subject` names
/// the peer or the group.
fn of_condition(change: AlertChange<'_>, subject: &str) -> EventText {
    let AlertChange { alert, reason, result, check, now, .. } = change;
    let duration = human_duration(now.since(alert.since));
    let words = result.and_then(|result| result.problem.words.clone());
    let is_downgraded = result.is_some_and(|it| it.problem.rules_out_critical && !it.verdict.is_well());
    let headline = match (alert.state, reason) {
        (State::Resolved, Reason::Removed) => format!("{subject} was removed from the meta group"),
        (State::Resolved, _) if is_downgraded => {
            let left = words.unwrap_or_else(|| format!("{} in {subject}", check.title));
            format!("no longer critical: {left}")
        }
        (State::Resolved, _) => {
            words.unwrap_or_else(|| format!("{} again after {duration}", well(check, subject)))
        }
        (State::Firing | State::Suspected, Reason::Reminder) => {
            format!("{}, for {duration} now", condition(check, subject, result))
        }
        (State::Firing | State::Suspected, _) => condition(check, subject, result),
    };
    let brief_headlines = result.filter(|_| alert.is_open()).map(|it| it.problem.brief_words.clone());
    EventText { brief_headlines: brief_headlines.unwrap_or_default(), ..EventText::plain(headline) }
}

/// Returns the check's own description of the problem, or a generic one if it gave none.
pub(super) fn condition(check: &Check, subject: &str, result: Option<&Finding>) -> String {
    let words = result.and_then(|result| result.problem.words.clone());
    words.unwrap_or_else(|| format!("the alert for {subject} is still open ({})", check.title))
}

/// Returns the phrase with which a check describes a healthy peer or group, such as `s3 is healthy`.
pub(crate) fn well(check: &Check, subject: &str) -> String {
    check.well.replace("{}", subject)
}

/// Returns the first follow-up responses as sentences to append to a description, truncated if necessary.
pub(super) fn diagnosis(diagnosis: &[Diagnosis]) -> String {
    let quoted = |quoted: &Diagnosis| format!(". {}", quoted.in_words());
    let mut quoted: String = diagnosis.iter().take(QUOTED_MAX).map(quoted).collect();
    if quoted.len() > QUOTED_BYTES_MAX {
        quoted.truncate(quoted.floor_char_boundary(QUOTED_BYTES_MAX));
        quoted.push('…');
    }
    quoted
}

/// Whether the peer is probably dead or replaced. The servers reported such a peer offline long ago, so an
/// update with this cause must not say "now confirmed by the servers".
fn is_gone_for_good(result: Option<&Finding>) -> bool {
    matches!(result.and_then(|result| result.cause()), Some(CauseKind::Ghost | CauseKind::Replaced))
}

/// Returns a headline such as `s3 may be offline (it is not responding)`.
pub(super) fn suspected(name: &str, result: Option<&Finding>) -> String {
    if let Some(words) = result.and_then(|result| result.problem.words.clone()) {
        return words;
    }
    match result.and_then(|result| result.cause()) {
        Some(CauseKind::HiddenFromUs) => {
            format!("{name} is unreachable from metawatch, but still in contact with the meta leader")
        }
        Some(CauseKind::MonitoringStuck) => {
            format!("{name} may be stuck (it responds to STATSZ, but not JSZ)")
        }
        Some(CauseKind::Unlisted) => {
            format!("{name} is following the meta leader, but is missing from its peer list")
        }
        _ => format!("{name} may be offline ({})", result.map_or("reason unknown", why_suspected)),
    }
}

/// Whether the group is probably new, and so never had a quorum to lose: its peers report no leader since
/// startup, and no missing peer.
fn is_new(diagnosis: &[Diagnosis]) -> bool {
    diagnosis.iter().any(|quoted| quoted.kind == Some(DiagnosisKind::NeverHadLeader))
        && diagnosis.iter().all(|quoted| quoted.missing.is_empty())
}

/// Returns a headline such as `meta group default has lost its quorum: …`, depending on the cause and on the
/// peers' responses to follow-up requests.
pub(super) fn group_fault(
    check: &str,
    group: &GroupView,
    result: Option<&Finding>,
    diagnosis: &[Diagnosis],
) -> String {
    let headline = group_headline(check, group, result, diagnosis);
    match result.and_then(|result| result.problem.cause.as_ref()) {
        // Give each reason its own sentence, because a lost quorum has too many to list in one.
        Some(cause) if check == code::META_006 => {
            cause.because.iter().fold(headline, |text, reason| format!("{text}. {}", sentence(reason, group)))
        }
        Some(_) | None => with_reasons(&headline, result),
    }
}

fn with_reasons(headline: &str, result: Option<&Finding>) -> String {
    match result.and_then(|result| result.problem.cause.as_ref()) {
        Some(cause) => format!("{headline}: {}", join_some(cause.because.clone())),
        None => format!("{headline} (no new information)"),
    }
}

fn site_headline(group: &GroupView, is_suspected: bool) -> String {
    let site = Site::of(group);
    if is_suspected { site.suspected_headline(&group.key) } else { site.unreachable_headline(&group.key) }
}

/// Returns the headline of [`group_fault`], without the supporting evidence that follows it there.
pub(crate) fn group_headline(
    check: &str,
    group: &GroupView,
    result: Option<&Finding>,
    diagnosis: &[Diagnosis],
) -> String {
    if check == code::META_101 {
        return site_headline(group, result.is_some_and(|result| result.verdict == Verdict::Suspect));
    }
    if let Some(lost) = clusters::describe_unreachable(lost_clusters(result)) {
        return format!(
            "meta group {} has lost its quorum ({lost}), so the JetStream API is down here",
            group.key
        );
    }
    let is_one_sided =
        result.is_some_and(|it| it.problem.probable_cause == Some(ProbableCause::MajorityUnreachable));
    if let Some(side) = is_one_sided.then(|| our_side(group)).flatten() {
        return format!(
            "meta group {} has lost its quorum as seen from {side}, where the JetStream API is down",
            group.key
        );
    }
    format!("meta group {} {}", group.key, group_phrases(check, group, result, diagnosis).1)
}

/// Returns the clusters to which a lost quorum is attributed.
fn lost_clusters(result: Option<&Finding>) -> &[Name] {
    result.and_then(|result| result.problem.attribution.as_ref()).map_or(&[], Attribution::names)
}

/// Describes a group's fault in two forms: a short headline, and a phrase that follows the group's name.
fn group_phrases(
    check: &str,
    group: &GroupView,
    result: Option<&Finding>,
    diagnosis: &[Diagnosis],
) -> (&'static str, &'static str) {
    use ProbableCause::Plain;
    match result.and_then(|result| result.problem.probable_cause) {
        _ if check == code::META_002 => {
            ("the peers do not agree on the meta leader", "has peers that do not agree on the leader")
        }
        Some(Plain(CauseKind::NoLeaderElected)) => (
            "no meta leader, JetStream API down",
            "has no leader although enough peers are responding, so the JetStream API is down",
        ),
        Some(Plain(CauseKind::ElectionUnderWay)) => (
            "electing a meta leader, JetStream API down",
            "is electing a leader, and the JetStream API is down until it has one",
        ),
        Some(Plain(CauseKind::Renamed)) => (
            "servers probably renamed, JetStream API down",
            "has no leader (its servers were probably renamed), so the JetStream API is down",
        ),
        Some(Plain(CauseKind::RemovalNotAgreed)) => (
            "quorum lost and peers removed, JetStream API down",
            "has lost its quorum (peers were removed without a majority), so the JetStream API is down",
        ),
        Some(Plain(CauseKind::LeaderAlone)) => (
            "only one peer is left, JetStream API down",
            "has only one peer left, so the JetStream API is down",
        ),
        Some(Plain(CauseKind::TooFewMembers) | ProbableCause::WatcherIsolatedFromGroup)
            if is_new(diagnosis) && !group.had_list =>
        {
            (
                "no meta leader yet, JetStream API down",
                "has not elected a leader yet, so the JetStream API is down",
            )
        }
        Some(ProbableCause::WatcherIsolatedFromGroup) => (
            "quorum lost, or metawatch's server is partitioned",
            "is unreachable from metawatch's server, which may itself be partitioned",
        ),
        Some(ProbableCause::MajorityUnreachable) => (
            "quorum lost, JetStream API down",
            "has lost its quorum as seen from metawatch's server, where the JetStream API is down",
        ),
        Some(ProbableCause::LeaderOverloaded) => (
            "the meta leader is probably overloaded",
            "has a leader that is not responding in time and is probably overloaded",
        ),
        Some(Plain(CauseKind::HiddenFromUs)) => (
            "the meta leader is unreachable from metawatch",
            "may have lost its leader, which is unreachable from metawatch",
        ),
        // The quorum is back but the alert is still open, for example while the watchers merge their alerts
        // after a partition.
        None if group.answering > 0 && !group.quorum_gone() => (
            "quorum was lost, recovery not confirmed yet",
            "lost its quorum, and its recovery is not confirmed yet although enough peers are responding again",
        ),
        _ => ("quorum lost, JetStream API down", "has lost its quorum, so the JetStream API is down"),
    }
}

fn why_suspected(result: &Finding) -> &'static str {
    let has_evidence = |witness| result.problem.witnesses.contains(&witness);
    match () {
        () if has_evidence(Witness::Disabled) => "it reports that JetStream is disabled",
        () if has_evidence(Witness::Announced) => "it announced a shutdown",
        () if has_evidence(Witness::Silence) => "it is not responding",
        () if has_evidence(Witness::Contact) => "the leader has lost contact with it",
        () if has_evidence(Witness::Hearsay) => "other peers report it as offline",
        () => "reason unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::check::Problem;
    use crate::message::{Cause, Severity};

    #[test]
    fn suspected_site_outage_is_not_stated_as_fact() {
        let mut group = GroupView::unshown(Name::new("lyon"), Name::new("lyon"));
        group.size = Some(3);
        for (verdict, verb) in [(Verdict::Suspect, "may be"), (Verdict::Fault, "are")] {
            let finding = Finding {
                check: code::META_101,
                group: group.key.clone(),
                peer: None,
                verdict,
                severity: Severity::Critical,
                measure: None,
                problem: Problem::default().into(),
            };
            assert_eq!(
                group_headline(code::META_101, &group, Some(&finding), &[]),
                format!("all 3 servers in meta group lyon {verb} unreachable")
            );
        }
    }

    #[test]
    fn new_group_not_reported_as_quorum_loss() {
        let group = GroupView::unshown(Name::new("default"), Name::default());
        let because = vec!["1 of 3 peers responding".to_owned()];
        let cause = Some(Cause { kind: CauseKind::TooFewMembers, because });
        let finding = Finding {
            check: "META_006",
            group: group.key.clone(),
            peer: None,
            verdict: Verdict::Fault,
            severity: Severity::Critical,
            measure: None,
            problem: Problem {
                cause,
                probable_cause: Some(CauseKind::TooFewMembers.into()),
                ..Problem::default()
            }
            .into(),
        };
        let never_led = |missing: &[&str]| Diagnosis {
            server: "s1".to_owned(),
            asked: "RAFTZ".to_owned(),
            says: "has never had a leader since it started".to_owned(),
            kind: Some(DiagnosisKind::NeverHadLeader),
            missing: missing.iter().map(ToString::to_string).collect(),
        };
        let fault = |diagnosis: &[Diagnosis]| group_fault("META_006", &group, Some(&finding), diagnosis);
        assert!(fault(&[never_led(&[])]).contains("has not elected a leader yet"));
        assert!(fault(&[]).contains("has lost its quorum"));
        // A missing peer shows that the group isn't new: all servers were restarted, and s2 did not come
        // back.
        assert!(fault(&[never_led(&["s2"])]).contains("has lost its quorum"));
    }
}

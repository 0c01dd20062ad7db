//! META_006: the meta group has lost its quorum. META_001 alone cannot cover this case, because without a
//! leader no peer list is authoritative, and up to 2.14 there is no list at all.
//!
//! There are several causes. Too few peers may respond, or enough respond but elect no leader. The servers
//! may respond under names that are in no list. A leader may have too few peers in contact, or may have
//! removed peers from its list without a majority. The finding gives the cause.

use std::collections::BTreeSet;
use std::time::Duration;

use super::meta_001::write_error;
use super::returning::is_behind_a_catch_up;
use super::unreachable::{may_work_elsewhere, names};
use super::{Check, Context, Finding, ProbableCause, Problem, Subject, Verdict, Witness};
use crate::base::code;
use crate::base::name::Name;
use crate::base::rules::{
    CLAIM_SETTLES_MAX, HEARD_LATELY, LEADERLESS_MIN, SHORT_MIN, STANDING_EPOCHS_MIN, WITHOUT_LIST_LEADS_MAX,
};
use crate::base::stamp::{Stamp, human_duration};
use crate::base::text::join_some;
use crate::message::{CauseKind, Grounds, Severity};
use crate::observe::view::{Answer, GroupView, MetaHealth, PeerView, Route, Streak};
use crate::observe::wire::Row;

pub(super) const CHECK: Check = Check {
    code: code::META_006,
    title: "NATS Meta Quorum Lost",
    category: "Health",
    severity: Severity::Critical,
    event: "quorum_lost",
    usual: true,
    about: Subject::Membership,
    well: "{} has its quorum",
    run,
};

/// A probable cause with its reasons.
type ExplainedCause = (ProbableCause, Vec<String>);

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    // The group is not leaderless just because we cannot reach its leader or read its reply. Also give a
    // newly elected leader time to report its peer list.
    let settles_within = if group.claim_followed { WITHOUT_LIST_LEADS_MAX } else { CLAIM_SETTLES_MAX };
    let settles = group.claimed.is_some_and(|claim| claim.duration() < settles_within);
    let leaderless =
        group.leaderless.filter(|streak| streak.duration() >= LEADERLESS_MIN && !group.followed && !settles);
    // The peers follow a leader that we cannot reach. It may be dead, because leaf nodes that observe a hub's
    // group never abandon a lost leader, as voters do. Only the followers know whether they still hear from
    // it, so the verdict is `Suspect`.
    let hidden = group.leaderless.filter(|streak| {
        streak.duration() >= LEADERLESS_MIN && group.followed && group.unreadable_leader.is_none()
    });
    let leader = group.silent_leader.and_then(|id| group.peer(id));
    let hidden =
        hidden.filter(|_| !leader.is_some_and(|leader| is_behind_a_catch_up(group, leader, context)));
    // A leader that was just elected has not heard from all its peers yet, so having too few peers online is
    // a fault only if it persists. A leader that is the only peer has no others to hear from.
    let alone = group.size == Some(1);
    let short = group
        .short
        .filter(|streak| alone || (streak.epochs >= STANDING_EPOCHS_MIN && streak.duration() >= SHORT_MIN));
    // Two replies can both carry the leader's name and list different peers. Neither list can then be trusted to
    // show a lost quorum, as long as a quorum of peers reports following that leader.
    let short = short.filter(|_| !(group.led && context.history.has_conflicting_leader_replies(group)));
    // Use the same count of online peers that alerts show, which includes the findings of META_001.
    let online = super::impact(group, results).online;
    let enough = online.zip(group.quorum).is_some_and(|(online, quorum)| online >= quorum);
    // If the number of online peers is unknown, the group counts as working as long as a quorum follows the
    // leader.
    let can_work = group.led && (enough || group.online.is_none());
    let mut result = Finding::new(check, group, None, Verdict::Unknown);
    let can_work = can_work && !(needs_old_contacts(group) && context.is_open(&result));
    let disconnected = disconnected_since(group, context);
    let since =
        [leaderless, short].into_iter().flatten().map(|streak| streak.since).chain(disconnected).min();
    let outnumbered = outnumbered_since(group, results, context).filter(|_| since.is_none());
    let since = since.or(outnumbered);
    let verdict = match since {
        Some(_) => Verdict::Fault,
        None if hidden.is_some() => Verdict::Suspect,
        None if can_work => Verdict::Clear,
        None => Verdict::Unknown,
    };
    let (mut problem, mut cause) = (Problem::default(), None);
    if let (Verdict::Suspect, Some(streak)) = (verdict, hidden) {
        problem.witnesses.push(Witness::Leaderless);
        problem.since = Some(streak.since);
        cause = Some(hidden_leader(group, streak, context));
    }
    if let Some(streak) = leaderless {
        problem.witnesses.push(Witness::Leaderless);
        cause = Some(without_a_leader(group, streak));
    }
    if short.is_some() {
        problem.witnesses.push(Witness::Short);
        cause = cause.or_else(|| too_few_online(group));
    }
    if disconnected.is_some() {
        problem.witnesses.push(Witness::Disconnected);
        cause = cause.or_else(|| Some(without_routes(group, context)));
    }
    if outnumbered.is_some() {
        problem.witnesses.push(Witness::Short);
        cause = group.unagreed_removal.as_ref().and_then(|_| too_few_online(group));
        cause = cause.or_else(|| Some(too_few_respond(group, context)));
    }
    cause = cause.map(|cause| as_seen_from_our_server(cause, group, context));
    if verdict == Verdict::Fault {
        problem.grounds = Some(if short.is_some() { Grounds::Reported } else { Grounds::Observed });
        problem.since = since;
        problem.has_write_errors = !unable_to_write(group, context).is_empty();
        problem.has_empty_meta_logs = has_empty_meta_logs(group, context);
        // The evidence can arrive after the page, whose advice then has to change.
        problem.occurrence = Some(problem.has_empty_meta_logs.into());
    }
    result.problem = problem.into();
    if let Some((probable_cause, because)) = cause {
        result.explain(probable_cause, because);
    }
    results.push(result.with(verdict));
}

/// Returns the time at which the quorum was lost, if the routes to so many peers have closed that no majority
/// is left. No election can succeed then, so the alert need not wait for one. Even if only our side is cut
/// off, its clients have no JetStream.
fn disconnected_since(group: &GroupView, context: &Context<'_>) -> Option<Stamp> {
    let (size, quorum) = group.size.zip(group.quorum).filter(|_| group.quorum_gone())?;
    let unreachable = || group.members().filter(|peer| context.history.is_unreachable(group, peer));
    let is_lost = size < quorum + unreachable().count() as u64 && context.history.has_survivor(group);
    unreachable().filter_map(|peer| peer.symptoms.down_since).max().filter(|_| is_lost)
}

fn without_routes(group: &GroupView, context: &Context<'_>) -> ExplainedCause {
    let lost = group.peers.iter().filter(|peer| context.history.is_unreachable(group, peer));
    let lost = names(lost).unwrap_or_default();
    let (probable_cause, mut because) = too_few_respond(group, context);
    because.insert(0, format!("the connections to {lost} have closed"));
    (probable_cause, because)
}

fn answering(group: &GroupView) -> String {
    let size = group.size.map_or_else(|| "the".to_owned(), |size| size.to_string());
    format!("{} of {size} peers responding", group.answering)
}

/// Returns the time at which the quorum was lost, if META_001 reports so many peers offline that no majority
/// is left. META_006 must not fire later than their alerts, or each of them would page separately.
fn outnumbered_since(group: &GroupView, results: &[Finding], context: &Context<'_>) -> Option<Stamp> {
    let broken = unable_to_write(group, context);
    let is_short = |quorum: u64| group.quorum_gone() || group.answering < quorum + broken.len() as u64;
    let (size, quorum) =
        group.size.zip(group.quorum).filter(|(_, quorum)| group.answering > 0 && is_short(*quorum))?;
    let faults = results.iter().filter(|it| it.check == code::META_001 && it.verdict == Verdict::Fault);
    // A stuck peer may still vote, so it gets its own page, whose advice begins with its disk.
    let faulty: BTreeSet<_> =
        faults.filter(|fault| !fault.is_stuck()).filter_map(|fault| fault.peer).collect();
    let is_offline = |peer: &&PeerView| {
        let has_no_vote = peer.answer != Answer::Member || broken.iter().any(|it| it.id == peer.id);
        peer.member && has_no_vote && faulty.contains(&peer.id)
    };
    let mut lost: Vec<&PeerView> = group.peers.iter().filter(is_offline).collect();
    // The leader doesn't lose contact with all peers behind a partition in the same epoch, so also count the
    // peers that went silent together with an offline one.
    let together = group.silenced_together();
    if together.iter().any(is_offline) {
        let lasts = |silence: Streak| silence.duration() >= context.rules.lost_contact / 2;
        let others = together.into_iter().filter(|peer| !is_offline(peer) && !peer.symptoms.is_running());
        lost.extend(others.filter(|peer| peer.symptoms.silence.is_some_and(lasts)));
    }
    let since = lost.iter().filter_map(|peer| peer.symptoms.down_since).max();
    (size < quorum + lost.len() as u64).then(|| since.unwrap_or(context.opened))
}

/// Returns the peers that respond, but whose Raft node has stopped on a write error.
fn unable_to_write<'a>(group: &'a GroupView, context: &Context<'_>) -> Vec<&'a PeerView> {
    let answering = group.peers.iter().filter(|peer| peer.answer == Answer::Member);
    answering.filter(|peer| write_error(group, peer, context).is_some()).collect()
}

/// Whether enough peers to elect a leader have an empty meta log, although they store streams. A reload that
/// disables JetStream deletes the log. If another enables it again, the servers of a leaf domain come back as
/// observers and elect nobody (measured on 2.12.8 and 2.15.4).
fn has_empty_meta_logs(group: &GroupView, context: &Context<'_>) -> bool {
    let has_empty_log =
        |peer: &&PeerView| context.history.meta_health(group, peer.id).is_some_and(MetaHealth::has_empty_log);
    let empty = || group.peers.iter().filter(has_empty_log);
    // Without a log, the servers only estimate the group's size, so a command may not know the quorum.
    empty().count() as u64 >= group.quorum.unwrap_or(group.answering / 2 + 1)
        && empty().filter_map(|peer| peer.load.as_ref()?.usage.streams.get()).any(|streams| streams > 0)
}

fn too_few_respond(group: &GroupView, context: &Context<'_>) -> ExplainedCause {
    let broken = names(unable_to_write(group, context).into_iter());
    let broken = broken.map(|broken| format!("{broken} cannot write the meta log"));
    let quorum = group.quorum.map(|quorum| format!("the quorum is {quorum}"));
    let because = [Some(answering(group)), switched_off(group), broken, quorum];
    (CauseKind::TooFewMembers.into(), because.into_iter().flatten().collect())
}

/// Adjusts the cause of a lost quorum if metawatch may be on the minority side of a partition, where it
/// cannot tell whether the majority has a leader.
fn as_seen_from_our_server(
    mut cause: ExplainedCause,
    group: &GroupView,
    context: &Context<'_>,
) -> ExplainedCause {
    if let Some(own) = context.history.started_alone(group) {
        cause.0 = ProbableCause::WatcherIsolatedFromGroup;
        cause.1.insert(0, format!("{} has no routes", own.label()));
    } else if cause.0 == CauseKind::TooFewMembers.into()
        && may_work_elsewhere(group)
        && context.history.has_survivor(group)
    {
        cause.0 = ProbableCause::MajorityUnreachable;
        cause.1.push("the unreachable peers may have a quorum of their own".to_owned());
    }
    cause
}

/// Reports a lost quorum early, when the deadline of `metawatch check` is too short to wait for an election.
/// The group must have been leaderless for the duration `least`, with too few responding peers to elect a
/// leader.
pub(crate) fn conclude_early(
    finding: &Finding,
    group: &GroupView,
    least: Duration,
    context: &Context<'_>,
) -> Option<Finding> {
    let is_open = finding.check == CHECK.code && finding.verdict == Verdict::Unknown;
    let streak = group.leaderless.filter(|streak| streak.duration() >= least && is_open)?;
    if !group.quorum_gone() || group.followed {
        return None;
    }
    let mut finding = Finding::new(&CHECK, group, None, Verdict::Fault);
    let (grounds, witnesses) = (Some(Grounds::Observed), vec![Witness::Leaderless]);
    finding.problem = Problem { grounds, witnesses, ..Problem::default() }.into();
    let (probable_cause, because) = as_seen_from_our_server(without_a_leader(group, streak), group, context);
    finding.explain(probable_cause, because);
    super::supercluster::attribute_lost_quorum(&mut finding, group, context);
    finding.problem.has_write_errors = !unable_to_write(group, context).is_empty();
    finding.problem.has_empty_meta_logs = has_empty_meta_logs(group, context);
    finding.problem.is_impact_local = finding.problem.attribution.is_some();
    Some(finding.since(Some(streak.since)))
}

/// Whether a group with an open META_006 alert has not been seen to recover. A flapping alert stays open after a
/// recovery, and one missed poll doesn't prove another outage.
pub(crate) fn is_quorum_still_lost(group: &GroupView, findings: &[Finding]) -> bool {
    let impact = super::impact(group, findings);
    impact.online.or(impact.last_online).zip(group.quorum).is_none_or(|(online, quorum)| online < quorum)
}

/// Whether the group reaches its quorum only by counting stale peers: silent ones that the leader has no
/// route to or has not heard from recently. The leader lists such peers as `current` for 10 s, so they don't
/// prove that a lost quorum is back.
fn needs_old_contacts(group: &GroupView) -> bool {
    let is_old = |peer: &&PeerView| {
        let ago = peer.row.as_ref().and_then(Row::last_contact);
        let route = group.authority.as_ref().and_then(|leader| peer.symptoms.routes.get(&leader.name));
        let is_lost = route == Some(&Route::Lost) || ago.is_some_and(|ago| ago > HEARD_LATELY);
        peer.online && peer.answer == Answer::None && is_lost
    };
    let old = group.peers.iter().filter(is_old).count() as u64;
    group.online.zip(group.quorum).is_some_and(|(online, quorum)| online < quorum + old)
}

/// Explains a leader that peers follow but that we cannot reach.
fn hidden_leader(group: &GroupView, streak: Streak, context: &Context<'_>) -> ExplainedCause {
    let leader = group.silent_leader.and_then(|id| group.peer(id));
    let is_loaded = leader.is_some_and(|leader| context.history.is_flooding(group, leader));
    let named =
        join_some(group.named_leaders.values().flatten().map(Name::to_string).collect::<BTreeSet<_>>());
    (
        if is_loaded { ProbableCause::LeaderOverloaded } else { CauseKind::HiddenFromUs.into() },
        vec![
            format!("the other peers ({} responding) still report {named} as leader", group.answering),
            format!("it has not responded to metawatch for {}", human_duration(streak.duration())),
        ],
    )
}

/// Explains why the group has no leader.
fn without_a_leader(group: &GroupView, streak: Streak) -> ExplainedCause {
    let duration = human_duration(streak.duration());
    let mut because = if group.without_list.is_empty() {
        vec![format!("no meta leader seen for {duration}")]
    } else {
        let names = join_some(group.without_list.iter().map(Name::to_string));
        vec![format!(
            "no leader has reported a peer list for {duration}, although {names} claimed to be the leader"
        )]
    };
    let outsiders = !group.outsiders.is_empty();
    because.push(answering(group));
    because.extend(switched_off(group));
    if outsiders {
        let names = join_some(group.outsiders.iter().map(Name::to_string));
        because.push(format!("servers that are not in the peer list are responding ({names})"));
    }
    if let Some(quorum) = group.quorum {
        because.push(format!("the quorum is {quorum}"));
    }
    let kind = match (group.quorum_gone(), outsiders) {
        (true, true) => CauseKind::Renamed,
        (true, false) => CauseKind::TooFewMembers,
        (false, _) if group.enough.is_some_and(|enough| enough.duration() >= LEADERLESS_MIN) => {
            CauseKind::NoLeaderElected
        }
        (false, _) => CauseKind::ElectionUnderWay,
    };
    (kind.into(), because)
}

/// Names the peers that respond with JetStream disabled. They don't count towards the quorum although their
/// servers run.
fn switched_off(group: &GroupView) -> Option<String> {
    let off = group.members().filter(|peer| peer.answer == Answer::Disabled);
    names(off).map(|off| format!("JetStream is disabled on {off}"))
}

/// Explains a leader that has too few peers in contact, or has removed peers without a majority.
fn too_few_online(group: &GroupView) -> Option<ExplainedCause> {
    let (online, quorum) = (group.online?, group.quorum?);
    if group.size == Some(1) {
        let leader = group.authority.as_ref()?;
        let version = group.peer(leader.peer)?.load.as_ref().map(|load| &load.version);
        let version = version.map_or_default(|version| format!(" on nats-server {version}"));
        let because = format!(
            "{} is the only peer, and a leader{version} cannot commit changes on its own",
            leader.name
        );
        return Some((CauseKind::LeaderAlone.into(), vec![because]));
    }
    let mut because = vec![format!("the leader reports only {online} online (quorum is {quorum})")];
    because.extend(switched_off(group));
    let Some(held) = &group.unagreed_removal else {
        return Some((CauseKind::TooFewMembers.into(), because));
    };
    let mut lacks: Vec<String> = held.lacks.iter().map(|id| group.label_of(*id)).collect();
    lacks.sort();
    because.push(format!(
        "the leader no longer lists {}, but the removal had no effect because too few peers were online to commit it",
        join_some(lacks)
    ));
    Some((CauseKind::RemovalNotAgreed.into(), because))
}

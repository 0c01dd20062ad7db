//! META_001: a peer of the meta group is offline.
//!
//! By the literal definition, a peer is offline if the server's own list flags it. The flag is exact after an
//! announced stop, minutes late after a crash, and never set in some failures (nats-server 2.9 to 2.15,
//! `server/events.go`: set by SHUTDOWN and LAMEDUCK events, otherwise after 150 s of silence, checked every
//! 90 s; measured 142 to 239 s). So this check also uses other evidence ([`Witness`]): two independent
//! witnesses that agree are a fault too.

use std::time::Duration;

use super::cause;
use super::{Check, Context, Finding, Grounds, Problem, Severity, Subject, Verdict, Witness};
use crate::rules::{
    Basis, LEADER_HEARTBEAT, LEADERLESS_MIN, LED_MIN, SILENCE_MIN, SILENT_EPOCHS_MIN, STANDING_EPOCHS_MIN,
    STANDSTILL_MIN, UNLISTED_MIN,
};
use crate::stamp::Stamp;
use crate::view::{Answer, Contact, GroupView, PeerView};
use crate::wire::Row;

pub(super) const CHECK: Check = Check {
    code: "META_001",
    title: "NATS Offline Replica",
    category: "Health",
    severity: Severity::Critical,
    event: "offline_replica",
    usual: true,
    about: Subject::Membership,
    well: "{} is healthy",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, findings: &mut Vec<Finding>) {
    let majority = group.has_majority();
    // A server that is in no list is not a peer, whatever it answers.
    for peer in group.peers.iter().filter(|peer| !peer.outsider) {
        let witnesses = witnesses(group, peer, majority, context);
        let (verdict, grounds) = judge(group, peer, &witnesses, context);
        let mut finding = Finding::new(check, group, Some(peer.id), verdict);
        if verdict.is_bad() {
            let cause = Some(cause::of_peer(group, peer, &witnesses, context));
            let announced = peer.symptoms.announced.map(|(at, _)| at);
            let unlisted = peer.symptoms.unlisted.map(|streak| streak.since);
            let since = [peer.symptoms.down_since, announced, unlisted].into_iter().flatten().min();
            let since = Some(since.unwrap_or(context.opened));
            finding.problem = Problem { grounds, witnesses, cause, since, words: None }.into();
        }
        findings.push(finding);
    }
}

/// Returns the evidence against a peer.
fn witnesses(group: &GroupView, peer: &PeerView, majority: bool, context: &Context<'_>) -> Vec<Witness> {
    let listed = peer.row.is_some();
    let silent = peer.member
        && peer
            .symptoms
            .silence
            .is_some_and(|silence| silence.epochs >= SILENT_EPOCHS_MIN && silence.duration() >= SILENCE_MIN);
    let (offline, lists) = peer.hearsay;
    let unlisted = peer.symptoms.unlisted.is_some_and(|unlisted| unlisted.duration() >= UNLISTED_MIN);
    let disabled = peer.answer == Answer::Disabled && (listed || peer.member);
    let away = disabled || (silent && !peer.has_other_sign_of_life());
    let out_of_contact =
        out_of_contact(peer, context) || (away && majority && is_missed_by_both(group, peer, context));
    let applies = [
        (Witness::Flag, peer.symptoms.flagged),
        (Witness::Contact, out_of_contact),
        (Witness::Silence, silent),
        (Witness::Disconnected, silent && peer.symptoms.disconnected_epochs >= STANDING_EPOCHS_MIN),
        (Witness::Disabled, disabled),
        (Witness::Announced, peer.symptoms.announced.is_some() && (listed || peer.member)),
        (
            Witness::Hearsay,
            group.authority.is_none() && peer.answer == Answer::None && offline > 0 && offline * 2 >= lists,
        ),
        (Witness::Unlisted, unlisted),
        (Witness::Standstill, silent && majority_answers(group) && stands_still(group, peer, context)),
        (Witness::OutOfStorage, disabled && peer.symptoms.out_of_storage.is_some()),
    ];
    applies.into_iter().filter(|(_, applies)| *applies).map(|(witness, _)| witness).collect()
}

/// Whether the authoritative leader has had no contact to the peer for too long.
pub(super) fn out_of_contact(peer: &PeerView, context: &Context<'_>) -> bool {
    matches!(peer.contact, Contact::Away(away) if away > context.rules.lost_contact)
}

fn majority_answers(group: &GroupView) -> bool {
    group.quorum.is_some() && !group.quorum_gone()
}

/// Whether a leader that does not answer us sends nothing to its followers either. So many followers must
/// receive nothing that the others, together with the leader, are not a majority. No list reports a lost
/// leader before the next one is elected.
///
/// Measured on 2.10.25 and 2.15.1 with 3 and 5 servers: while a leader is frozen or cut off, the number of
/// messages that its followers have received from it over their routes does not grow. In a healthy system,
/// under load and over slow routes, it never stands still for more than a few heartbeats. Between two
/// followers it can stand still for any length of time.
fn stands_still(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let (Some(size), Some(quorum)) = (group.size, group.quorum) else { return false };
    let silent =
        peer.symptoms.silence.is_some_and(|silence| silence.duration() > context.rules.lost_contact_silent);
    let hear_nothing =
        peer.symptoms.receive_nothing.values().filter(|duration| **duration >= STANDSTILL_MIN).count();
    group.silent_leader == Some(peer.id) && silent && hear_nothing as u64 > size.saturating_sub(quorum)
}

/// Whether the authoritative leader has had no contact to the peer for so long that this confirms a silence.
/// The time counts only as far as we have seen the leader lead, because a 2.10 leader that also led before
/// starts with ages from that earlier time. It also counts only if a majority backs the leader, which the
/// caller checks.
///
/// Measured on 216 recordings of 2.10.25, 2.12.8 and 2.15.1 with pauses, starved CPUs, load, slow networks
/// and stalled disks: such a contact never counted against a live peer, nor against one that paused for less
/// than 3.5 s.
fn is_missed_by_both(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let limit = context.rules.lost_contact_silent;
    let led_for = |least| group.led_for.is_none_or(|led| led.at_least > least);
    // The last contact is up to a heartbeat older than the peer's absence. It is older still if the leader
    // paused before, and asked nobody. So we must have missed the peer for the rest of the time ourselves.
    let is_brief = missed_for(peer).is_some_and(|missed| missed + LEADER_HEARTBEAT < limit);
    let is_old = |ago| ago > limit && led_for(limit) && !is_brief;
    match (peer.leader_heard, peer.contact) {
        (Some(ago), _) => is_old(ago),
        // The leader has not heard the peer in this term at all. Then our own clock counts, once the leader
        // has led for long enough to have heard every live peer.
        (None, Contact::Away(away)) => away > limit && led_for(LED_MIN),
        // The leader was hidden from us when its term began, and still calls an older contact current.
        (None, Contact::Fresh) => peer.row.as_ref().and_then(Row::last_contact).is_some_and(is_old),
        (None, Contact::Unknown) => false,
    }
}

/// Returns for how long a silent peer has given us no answer as a member; `None` if it never answered.
fn missed_for(peer: &PeerView) -> Option<Duration> {
    let (silence, heard) = (peer.symptoms.silence?, peer.last_heard?);
    // Its last answers do not count if it had JetStream off or was flagged by then.
    let down_earlier = peer.symptoms.down_since.filter(|down| !down.has_reached(heard));
    let since = down_earlier.into_iter().chain(peer.symptoms.stalled_since).fold(silence.since, Stamp::min);
    Some(silence.until.since(since))
}

fn judge(
    group: &GroupView,
    peer: &PeerView,
    witnesses: &[Witness],
    context: &Context<'_>,
) -> (Verdict, Option<Grounds>) {
    let applies = |witness| witnesses.contains(&witness);
    // A peer that answers contradicts its flag. After `STANDING_EPOCHS_MIN` epochs, the flag counts anyway.
    let contradicted = peer.answer == Answer::Member && peer.symptoms.flag_epochs < STANDING_EPOCHS_MIN;
    if applies(Witness::Flag) && !contradicted {
        return (Verdict::Fault, Some(Grounds::Reported));
    }
    if peer.symptoms.absent_epochs >= STANDING_EPOCHS_MIN {
        return (Verdict::Gone, None);
    }
    if observed(group, peer, witnesses, context) {
        return match context.rules.basis {
            Basis::Observed => (Verdict::Fault, Some(Grounds::Observed)),
            Basis::Reported => (Verdict::Suspect, None),
        };
    }
    if witnesses.iter().any(|witness| *witness != Witness::Flag) {
        return (Verdict::Suspect, None);
    }
    let said_well = |row: &Row| !row.offline && !row.offline_unreadable;
    let listed_well = peer.row.as_ref().is_some_and(said_well) && peer.contact == Contact::Fresh;
    if peer.answer == Answer::Member && (peer.leader || listed_well) {
        return (Verdict::Clear, None);
    }
    (Verdict::Unknown, None)
}

/// Whether two independent witnesses agree, without the flag.
fn observed(group: &GroupView, peer: &PeerView, witnesses: &[Witness], context: &Context<'_>) -> bool {
    let applies = |witness| witnesses.contains(&witness);
    // A silence does not count if the leader has heard the peer since, or the peer answers the other request.
    let silence = applies(Witness::Silence) && !peer.has_other_sign_of_life();
    let disabled = applies(Witness::Disabled);
    let announced = applies(Witness::Announced);
    // The peer's own announcement outweighs what the leader has heard from it since, unless it may have been
    // started again while we did not watch.
    let may_be_back = peer.symptoms.leader_still_hears && !peer.watched_since_heard;
    if (silence && applies(Witness::Disconnected)) || (applies(Witness::Silence) && announced && !may_be_back)
    {
        return true;
    }
    if (silence && applies(Witness::Standstill)) || (disabled && applies(Witness::OutOfStorage)) {
        return true;
    }
    // A server may pause for `--lost-contact-silent`, even if that is longer than `--lost-contact`.
    let rules = context.rules;
    let may_pause = rules.lost_contact_silent > rules.lost_contact
        && matches!(peer.contact, Contact::Away(away) if away <= rules.lost_contact_silent);
    if applies(Witness::Contact) && (announced || ((silence || disabled) && !may_pause)) {
        return true;
    }
    let leaderless = group.leaderless.is_some_and(|leaderless| leaderless.duration() >= LEADERLESS_MIN);
    // A missing quorum is weak evidence against one peer. A silence that may be a slow answer is not enough
    // beside it.
    let limit = context.rules.lost_contact_silent;
    let without_any_answer = peer.symptoms.silence.map(|silence| {
        silence
            .until
            .since(peer.symptoms.statsz_until.map_or(silence.since, |until| until.max(silence.since)))
    });
    let short = silence && without_any_answer.is_some_and(|duration| duration <= limit);
    let corroborated = peer.symptoms.contact_lost_earlier
        || announced
        || applies(Witness::Hearsay)
        || (group.quorum_gone() && !short);
    // Members give up a leader that is gone. If they still follow one, they hear it, and it has a majority.
    leaderless && !group.followed && (silence || disabled) && corroborated
}

//! The most likely cause of what happened to a peer. The first row that matches gives it, with its reasons.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{Case, Fact, Fact::*, Facts, says_it_is_out, write_error};
use crate::base::name::{Name, join_some, printable};
use crate::base::rules::STANDING_EPOCHS_MIN;
use crate::base::stamp::{Stamp, human_duration};
use crate::decide::check::CauseKind as Kind;
use crate::decide::check::ProbableCause::{self, Plain};
use crate::decide::check::unreachable::deaf_end;
use crate::observe::view::ROUTE_TIMEOUT_MIN;
use crate::observe::view::{Answer, Contact, MESH_MAX, PeerView, Route};

/// Words one reason for a cause, if it applies.
type Reason = fn(&Case<'_>) -> Option<String>;
type Row = (ProbableCause, &'static [Fact], &'static [Fact], &'static [Reason]);

#[rustfmt::skip]
pub(super) const CAUSES: &[Row] = &[
    // probable cause                   needs all of                   unless one of  reasons
    (Plain(Kind::DamagedId),            &[BadId],                      &[],           &[bad_id]),
    (ProbableCause::CannotWrite,            &[CannotWrite],                &[],           &[failed_write, still_leads, lost]),
    (ProbableCause::ListDisputed,           &[ListDisputed],               &[],           &[disputed, answers]),
    (Plain(Kind::Unlisted),             &[Unlisted],                   &[],           &[follows, not_in_list]),
    (ProbableCause::LameDuck,               &[LameDuck],                   &[],           &[lame_duck, answers]),
    (Plain(Kind::FlagContradicted),     &[DefiesFlag],                 &[],           &[flagged_in_contact, answers]),
    (Plain(Kind::JetstreamDisabled),    &[AnswersOff],                 &[],           &[off, full, lost, started_off]),
    (ProbableCause::Renamed,                &[NamesChanged],               LIVES,         &[silence, new_names]),
    (ProbableCause::OutOfSight,             &[WeAreCutOff],                &[Announced],  &[silence, no_routes]),
    (ProbableCause::WithoutRoutes,          &[RepliesDirectly],            &[Answers],    &[replies_directly, unrouted]),
    (Plain(Kind::Ghost),                &[LongGone],                   LIVES,         &[long_gone]),
    (Plain(Kind::Replaced),             &[HasSuccessor],               LIVES,         &[silence, successors]),
    (Plain(Kind::Stopping),             &[StopKnown],                  &[],           &[stop]),
    (Plain(Kind::DownBeforeTerm),       &[Flagged, NeverHeard],        &[Answers],    &[before_term, silence]),
    (ProbableCause::Overloaded,             &[Overloaded],                 &[],           &[silence, held, flood]),
    (ProbableCause::CutOffFromLeader,       &[AnswersStatsz, Unheard],     &[Answers],    &[only_statsz, lost]),
    (Plain(Kind::MonitoringStuck),      &[AnswersStatsz],              &[Answers],    &[silence, heard, only_statsz]),
    (ProbableCause::Busy,                   &[Busy],                       &[ContactLost],&[silence, heard, held, received]),
    (Plain(Kind::HiddenFromUs),         &[OtherSignOfLife],            &[Answers],    &[silence, heard, has_routes]),
    (Plain(Kind::PartlyCutOff),         &[ContactLost, OthersReceive], &[Answers],    &[silence, lost, received]),
    (Plain(Kind::FrozenOrPartitioned),  &[RoutesHeld],                 &[Answers],    &[silence, lost, held, standstill]),
    (Plain(Kind::FrozenOrPartitioned),  &[RoutesStale],                &[Answers],    &[silence, lost, stale]),
    (Plain(Kind::Crashed),              &[RoutesClosed, ClosedAtOnce], &[Answers],    &[silence, crashed]),
    (Plain(Kind::CrashedOrUnreachable), &[RoutesClosed],               &[Answers],    &[silence, closed]),
    (Plain(Kind::CrashedOrUnreachable), &[],                           &[Answers],    &[silence, no_stop, away, hearsay]),
    (Plain(Kind::Unknown),              &[ComingBack],                 &[Unheard],    &[coming_back]),
    (ProbableCause::CutOffFromLeader,       &[ContactLost],                &[],           &[answers_only_us, own_word]),
    (ProbableCause::CrashLoop,              &[Looping],                    &[],           &[looping]),
];
const OTHERWISE: Row = (Plain(Kind::Unknown), &[], &[], &[|_| say("the cause is not known")]);
/// A peer with a sign of life is never gone for good: the advice for that is to remove it.
const LIVES: &[Fact] = &[Answers, OtherSignOfLife, OthersReceive];

/// Returns the probable cause of a peer that there is evidence against, the reasons, and a headline if
/// the usual one of its cause would mislead.
pub(super) fn most_likely(case: &Case<'_>) -> (ProbableCause, Vec<String>, Option<String>) {
    let (peer, shown, mut facts) = (case.peer, &*case.peer.symptoms, case.facts);
    facts.set(Answers, peer.answer != Answer::None);
    facts.set(AnswersOff, peer.answer == Answer::Disabled);
    facts.set(AnswersStatsz, shown.answers_statsz);
    facts.set(OthersReceive, !shown.still_receive.is_empty());
    facts.set(BadId, !peer.id.is_valid());
    facts.set(DefiesFlag, peer.contradicts_its_flag());
    facts.set(LongGone, long_gone(case).is_some());
    facts.set(HasSuccessor, successors(case).is_some());
    facts.set(StopKnown, shown.announced.is_some() || (shown.flag_announced && !facts.has(Answers)));
    facts.set(NeverHeard, peer.row.is_some() && peer.last_heard.is_none() && peer.leader_heard.is_none());
    facts.set(RoutesHeld, shown.routes_held);
    facts.set(RoutesClosed, shown.routes_closed);
    // If we missed its last moments, we go by the leader, which flags every peer that announces a stop.
    let is_unflagged = peer.row.as_ref().is_some_and(|row| !row.offline);
    let unannounced = peer.watched_since_heard || (is_unflagged && !may_have_timed_out(case));
    let outlived = case.context.history.routes_outlived_pings(case.group, peer);
    facts.set(ClosedAtOnce, unannounced && shown.gateways.is_empty() && !has_reopened(peer) && !outlived);
    facts.set(ComingBack, peer.is_coming_back(case.context.now));
    let (group, history) = (case.group, case.context.history);
    facts.set(Overloaded, group.silent_leader == Some(peer.id) && history.is_flooding(group, peer));
    facts.set(RoutesStale, history.routes_went_stale(group, peer));
    let is_routed = shown.routes.values().any(|route| *route == Route::Held);
    let replies = history
        .meta_health(group, peer.id)
        .is_some_and(|own| own.replies_directly(peer, facts.has(RoutesStale)));
    facts.set(RepliesDirectly, replies && !is_routed);
    facts.set(NamesChanged, new_names(case).is_some());
    facts.set(ListDisputed, facts.has(AnswersAsMember) && history.has_two_leader_answers(group));
    let matches = |(_, needs, unless, _): &&Row| facts.matches(Facts::of(needs), Facts::of(unless));
    let (probable_cause, _, _, reasons) = *CAUSES.iter().find(matches).unwrap_or(&OTHERWISE);
    let because = reasons.iter().filter_map(|reason| reason(case)).chain(removed_in_vain(case)).collect();
    (probable_cause, because, headline(probable_cause, case).map(|words| format!("{} {words}", peer.label())))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the usual headline fits the others")]
fn headline(probable_cause: ProbableCause, case: &Case<'_>) -> Option<String> {
    match probable_cause {
        ProbableCause::ListDisputed => Some(format!("answers, but {}", disputed(case)?)),
        ProbableCause::OutOfSight | Plain(Kind::HiddenFromUs) if case.facts.has(WeAreCutOff) => {
            Some(format!("is out of sight ({})", no_routes(case)?))
        }
        Plain(Kind::HiddenFromUs) => {
            let own = deaf_end(case.group, case.peer, case.context)?.label();
            Some(format!("does not reach {own}, but the leader hears it (their route is probably cut)"))
        }
        ProbableCause::Busy | ProbableCause::Overloaded => {
            say("runs, but does not answer in time (probably overloaded)")
        }
        ProbableCause::LameDuck if case.facts.has(Announced) => say("is stopping (lame duck mode)"),
        ProbableCause::LameDuck => say("is stopping (probably in lame duck mode)"),
        // What answers may be another server of the same name.
        ProbableCause::CutOffFromLeader if case.facts.has(Unheard) && !case.facts.has(AnswersAsMember) => {
            say("is offline (the leader has lost contact with it)")
        }
        ProbableCause::CutOffFromLeader => say("runs, but the leader has lost contact with it"),
        ProbableCause::CannotWrite => say("cannot write to its disk"),
        Plain(Kind::JetstreamDisabled) if case.facts.has(OutOfStorage) => {
            say("has a full disk, and has switched JetStream off")
        }
        ProbableCause::WithoutRoutes => say("runs, but has no routes to the other servers"),
        ProbableCause::Renamed => say("is offline (probably renamed)"),
        ProbableCause::CrashLoop => say("runs again, but is in a crash loop"),
        _ => None,
    }
}

/// Whether the peer has been gone for so long that the others would have closed its routes anyway.
fn may_have_timed_out(case: &Case<'_>) -> bool {
    let heard = last_alive(case).map(|at| case.context.now.since(at));
    heard.into_iter().chain(case.peer.leader_heard).min().is_none_or(|ago| ago >= ROUTE_TIMEOUT_MIN)
}

fn has_reopened(peer: &PeerView) -> bool {
    peer.symptoms.disconnected_epochs < STANDING_EPOCHS_MIN
}

fn last_alive(case: &Case<'_>) -> Option<Stamp> {
    case.peer.last_heard.max(case.context.history.last_sign_of_life(&case.group.key, case.peer.id))
}

fn gone_since(case: &Case<'_>) -> Option<Stamp> {
    Some(case.peer.symptoms.down_since?).max(last_alive(case))
}

fn say(words: &str) -> Option<String> {
    Some(words.to_owned())
}

fn names<'a>(names: impl Iterator<Item = &'a Name>) -> Option<String> {
    Some(join_some(names.map(Name::to_string))).filter(|names| !names.is_empty())
}

fn removed_in_vain(case: &Case<'_>) -> Option<String> {
    case.group.unagreed_removal.as_ref()?.lacks.get(&case.peer.id)?;
    say("it is no longer in the leader's list, but too few members could agree on its removal")
}

fn bad_id(_: &Case<'_>) -> Option<String> {
    say("no server can have this id: it is not made of eight letters and digits")
}

fn follows(case: &Case<'_>) -> Option<String> {
    Some(format!("it answers and follows {}", case.group.authority.as_ref()?.name))
}

fn not_in_list(case: &Case<'_>) -> Option<String> {
    let leader = case.group.authority.as_ref().map(|leader| leader.name.to_string());
    Some(format!("it is missing in the complete list of {}", leader.as_deref().unwrap_or("the last leader")))
}

fn flagged_in_contact(case: &Case<'_>) -> Option<String> {
    Some(format!("{} flags it as offline, but is in contact with it", case.group.authority.as_ref()?.name))
}

fn answers(case: &Case<'_>) -> Option<String> {
    say(if case.facts.has(AnswersAsMember) { "it answers as a member" } else { "it answers STATSZ" })
}

fn off(_: &Case<'_>) -> Option<String> {
    say("the server answers that its JetStream is off")
}

fn full(case: &Case<'_>) -> Option<String> {
    let stream = printable(case.peer.symptoms.out_of_storage.as_ref()?.as_str());
    let which = if stream.is_empty() { "" } else { ": it could not store stream " };
    Some(format!("it reported that its storage is full{which}{stream}"))
}

fn started_off(case: &Case<'_>) -> Option<String> {
    say("it was restarted, and its JetStream has been off since")
        .filter(|_| case.peer.symptoms.off_since_start)
}

fn long_gone(case: &Case<'_>) -> Option<String> {
    let (peer, now, limit) = (case.peer, case.context.now, case.context.rules.ghost_after);
    // What we saw ourselves takes precedence over the leader's clock, which may have jumped.
    if peer.leader_heard > Some(limit) && last_alive(case).is_none_or(|heard| now.since(heard) > limit) {
        return last_contact(case);
    }
    // While no member of the group is heard, nothing shows how long the peer stays down.
    let down = now.since(gone_since(case).filter(|_| case.group.heard)?);
    (down > limit).then(|| format!("it has been offline for {}", human_duration(down)))
}

fn successors(case: &Case<'_>) -> Option<String> {
    // Renaming a server, or replacing it with a new one, leaves the old name in the group.
    let since = gone_since(case)?;
    let joined = case.group.joined.iter().filter(|(at, _)| at.has_reached(since));
    let joined = joined.filter_map(|(_, id)| case.group.peer(*id).filter(|peer| peer.online));
    let joined = join_some(joined.map(PeerView::label).collect::<BTreeSet<_>>());
    (!joined.is_empty()).then(|| format!("{joined} joined the group after that"))
}

fn stop(case: &Case<'_>) -> Option<String> {
    let heard =
        case.peer.symptoms.announced.map(|(at, kind)| format!("it announced its stop ({kind}) at {at}"));
    heard.or(say(
        "it was flagged within 2 min of its last sign of life: without an announced stop that takes longer",
    ))
}

fn lame_duck(case: &Case<'_>) -> Option<String> {
    if case.facts.has(Announced) {
        return stop(case);
    }
    let version = &case.peer.load.as_ref()?.version;
    Some(format!("its offline flag is the sign of lame duck mode on nats-server {version}"))
}

fn before_term(case: &Case<'_>) -> Option<String> {
    say(if case.peer.known_to_leader {
        "the leader knows it, but has not heard from it in this term: it was stopped or went down before"
    } else {
        "the leader has not heard from it in this term, and knows no name for its id"
    })
}

fn silence(case: &Case<'_>) -> Option<String> {
    if case.context.asks_only_leaders {
        return None;
    }
    let Some(heard) = case.peer.last_heard else { return say("it has not answered since metawatch started") };
    Some(match case.peer.symptoms.silence {
        Some(silence) => format!("it has not answered for {}", human_duration(silence.duration())),
        None => format!("its last answer was {} ago", human_duration(case.context.now.since(heard))),
    })
}

fn last_contact(case: &Case<'_>) -> Option<String> {
    Some(format!("the leader last heard from it {} ago", human_duration(case.peer.leader_heard?)))
}

fn lost(case: &Case<'_>) -> Option<String> {
    let is_away = matches!(case.peer.contact, Contact::Away(_));
    let never = say("the leader has not heard from it in this term").filter(|_| is_away);
    last_contact(case).or(never).filter(|_| case.facts.has(ContactLost))
}

fn away(case: &Case<'_>) -> Option<String> {
    last_contact(case)
        .filter(|_| case.facts.has(ContactLost) || matches!(case.peer.contact, Contact::Away(_)))
}

fn heard(case: &Case<'_>) -> Option<String> {
    let ago = case.peer.leader_heard.filter(|_| case.peer.symptoms.leader_still_hears)?;
    Some(format!("the leader heard from it {} ago", human_duration(ago)))
}

fn only_statsz(_: &Case<'_>) -> Option<String> {
    say("it answers STATSZ, but not JSZ")
}

fn has_routes(case: &Case<'_>) -> Option<String> {
    say("servers of its cluster have routes to it").filter(|_| case.peer.symptoms.routes_held)
}

fn received(case: &Case<'_>) -> Option<String> {
    Some(format!("{} still received messages from it", names(case.peer.symptoms.still_receive.iter())?))
}

fn held(case: &Case<'_>) -> Option<String> {
    let holders = |all: &BTreeMap<Name, Route>| names(all.keys().filter(|name| all[*name] == Route::Held));
    Some(match (holders(&case.peer.symptoms.routes), holders(&case.peer.symptoms.gateways)) {
        (None, Some(holders)) => format!("{holders} still had a gateway connection to its cluster"),
        (holders, _) => format!("{} still had a route to it", holders.as_deref().unwrap_or("other servers")),
    })
}

fn stale(_: &Case<'_>) -> Option<String> {
    say("its routes stayed open at first, which a crash would not allow; later they timed out")
}

fn standstill(case: &Case<'_>) -> Option<String> {
    let nothing = &case.peer.symptoms.receive_nothing;
    let least = human_duration(*nothing.values().min().filter(|_| case.facts.has(Standstill))?);
    Some(format!(
        "{} have received nothing from it, not even a heartbeat, for {least}",
        names(nothing.keys())?
    ))
}

fn crashed(case: &Case<'_>) -> Option<String> {
    say(if case.peer.watched_since_heard {
        "every route to it closed at once, without an announcement"
    } else {
        "no server of its cluster has a route to it, and the leader was not told of a stop"
    })
}

fn closed(case: &Case<'_>) -> Option<String> {
    say(match (has_reopened(case.peer), case.peer.symptoms.gateways.is_empty()) {
        (true, _) => "all connections to it had closed, and some are open again",
        (false, true) => "no server of its cluster has a route to it",
        (false, false) => "no other cluster has a gateway connection to its cluster",
    })
}

fn no_stop(case: &Case<'_>) -> Option<String> {
    say("it did not announce a stop").filter(|_| case.peer.watched_since_heard && !case.facts.has(Flagged))
}

fn hearsay(case: &Case<'_>) -> Option<String> {
    let (offline, lists) = case.peer.hearsay;
    (offline > 0).then(|| format!("{offline} of {lists} other members list it as offline"))
}

fn coming_back(_: &Case<'_>) -> Option<String> {
    say("it answers again, but the leader has not heard from it yet")
}

fn answers_only_us(_: &Case<'_>) -> Option<String> {
    say("it answers metawatch, but the leader has no contact with it")
}

fn own_word(case: &Case<'_>) -> Option<String> {
    let says = if says_it_is_out(case.group, case.peer, case.context) {
        "it says itself that it does not follow the leader"
    } else {
        "it still names the leader, so its Raft node may have stopped, as after a failed write"
    };
    say(says).filter(|_| case.facts.has(Unheard))
}

fn failed_write(case: &Case<'_>) -> Option<String> {
    let error = write_error(case.group, case.peer, case.context)?;
    let separator = if error.is_empty() { "" } else { ": " };
    Some(format!("it reports that a write to its meta log has failed{separator}{error}"))
}

fn still_leads(case: &Case<'_>) -> Option<String> {
    say("while it stays the leader, no stream or consumer can be created or changed")
        .filter(|_| case.peer.leader)
}

fn replies_directly(case: &Case<'_>) -> Option<String> {
    let run = &case.context.history.meta_health(case.group, case.peer.id)?.run;
    say(match &case.peer.server_id {
        known if known.is_empty() => "it answers at its own address",
        known if known == run => "it answers at its own address, and has not been restarted",
        _ => "it has been restarted, and answers at its own address",
    })
}

fn unrouted(_: &Case<'_>) -> Option<String> {
    say("no server that answers has a route to it")
}

fn disputed(case: &Case<'_>) -> Option<String> {
    Some(format!(
        "contradicting answers came under the name of the leader {}",
        case.group.authority.as_ref()?.name
    ))
}

fn new_names(case: &Case<'_>) -> Option<String> {
    let group = Some(case.group)
        .filter(|group| (1..=MESH_MAX).contains(&group.outsiders.len()) && group.quorum_gone())?;
    // A server that answered beside the peer is another one.
    let is_new = |other: &&PeerView| case.context.history.first_heard(group, other.id) > case.peer.last_heard;
    let new = group.peers.iter().filter(|other| other.outsider).filter(is_new).count();
    let missing = group.peers.iter().filter(|other| other.member && other.answer == Answer::None).count();
    let names = names(group.outsiders.iter()).filter(|_| new >= missing)?;
    Some(format!("{names} answer instead, but no member lists them"))
}

fn no_routes(case: &Case<'_>) -> Option<String> {
    let own = case.context.history.started_alone(case.group)?.label();
    Some(format!("metawatch's server {own} has no routes and may be the one that is cut off"))
}

fn flood(_: &Case<'_>) -> Option<String> {
    say("it has sent hundreds of messages a second meanwhile")
}

fn looping(_: &Case<'_>) -> Option<String> {
    say("it has not yet run for twice the time between its last restarts")
}

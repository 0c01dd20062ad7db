//! The sentences that explain a cause. Each [`Reason`] returns one, or `None` if it does not apply to the peer.

use std::collections::{BTreeMap, BTreeSet};

use super::examine::{ExaminedPeer, denies_following_leader, write_error};
use super::facts::Fact::*;
use crate::base::name::{Name, join_some, printable};
use crate::base::rules::STANDING_EPOCHS_MIN;
use crate::base::stamp::{Stamp, human_duration};
use crate::observe::view::{Answer, Contact, MESH_MAX, PeerView, Route};

pub(super) type Reason = fn(&ExaminedPeer<'_>) -> Option<String>;

/// Whether routes to the peer are open, or have been closed too briefly to count.
pub(super) fn has_reopened(peer: &PeerView) -> bool {
    peer.symptoms.disconnected_epochs < STANDING_EPOCHS_MIN
}

pub(super) fn last_sign_of_life(examined: &ExaminedPeer<'_>) -> Option<Stamp> {
    examined
        .peer
        .last_heard
        .max(examined.context.history.last_sign_of_life(&examined.group.key, examined.peer.id))
}

fn gone_since(examined: &ExaminedPeer<'_>) -> Option<Stamp> {
    Some(examined.peer.symptoms.down_since?).max(last_sign_of_life(examined))
}

pub(super) fn say(words: &str) -> Option<String> {
    Some(words.to_owned())
}

fn names<'a>(names: impl Iterator<Item = &'a Name>) -> Option<String> {
    Some(join_some(names.map(Name::to_string))).filter(|names| !names.is_empty())
}

pub(super) fn removal_not_agreed(examined: &ExaminedPeer<'_>) -> Option<String> {
    examined.group.unagreed_removal.as_ref()?.lacks.get(&examined.peer.id)?;
    say("it is no longer in the leader's list, but too few peers were online to commit its removal")
}

pub(super) fn invalid_id(_: &ExaminedPeer<'_>) -> Option<String> {
    say("no server can have this id: a peer ID consists of eight letters and digits")
}

pub(super) fn follows_leader(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!("it answers and follows {}", examined.group.authority.as_ref()?.name))
}

pub(super) fn not_in_list(examined: &ExaminedPeer<'_>) -> Option<String> {
    let leader = examined.group.authority.as_ref().map(|leader| leader.name.to_string());
    Some(format!(
        "it is missing from the complete peer list of {}",
        leader.as_deref().unwrap_or("the last leader")
    ))
}

pub(super) fn flagged_in_contact(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!(
        "{} flags it as offline, but is in contact with it",
        examined.group.authority.as_ref()?.name
    ))
}

pub(super) fn answers(examined: &ExaminedPeer<'_>) -> Option<String> {
    say(if examined.has(AnswersAsMember) { "it answers as a member" } else { "it answers STATSZ" })
}

pub(super) fn jetstream_off(_: &ExaminedPeer<'_>) -> Option<String> {
    say("the server reports that JetStream is disabled")
}

pub(super) fn storage_full(examined: &ExaminedPeer<'_>) -> Option<String> {
    let stream = printable(examined.peer.symptoms.out_of_storage.as_ref()?.as_str());
    let which = if stream.is_empty() { "" } else { ": it could not store stream " };
    Some(format!("it reported that its storage is full{which}{stream}"))
}

pub(super) fn off_since_restart(examined: &ExaminedPeer<'_>) -> Option<String> {
    say("it was restarted, and JetStream has been disabled since")
        .filter(|_| examined.peer.symptoms.off_since_start)
}

pub(super) fn long_gone(examined: &ExaminedPeer<'_>) -> Option<String> {
    let (peer, now, limit) = (examined.peer, examined.context.now, examined.context.rules.ghost_after);
    // What we saw ourselves takes precedence over the leader's clock, which may have jumped.
    if peer.leader_heard > Some(limit)
        && last_sign_of_life(examined).is_none_or(|heard| now.since(heard) > limit)
    {
        return last_contact(examined);
    }
    // While no member of the group is heard, nothing shows how long the peer stays down.
    let down = now.since(gone_since(examined).filter(|_| examined.group.heard)?);
    (down > limit).then(|| format!("it has been offline for {}", human_duration(down)))
}

pub(super) fn successors(examined: &ExaminedPeer<'_>) -> Option<String> {
    // Renaming a server, or replacing it with a new one, leaves the old name in the group.
    let since = gone_since(examined)?;
    let joined = examined.group.joined.iter().filter(|(at, _)| at.has_reached(since));
    let joined = joined.filter_map(|(_, id)| examined.group.peer(*id).filter(|peer| peer.online));
    let joined = join_some(joined.map(PeerView::label).collect::<BTreeSet<_>>());
    (!joined.is_empty()).then(|| format!("{joined} joined the group after that"))
}

pub(super) fn stop_announced(examined: &ExaminedPeer<'_>) -> Option<String> {
    let heard =
        examined.peer.symptoms.announced.map(|(at, kind)| format!("it announced its stop ({kind}) at {at}"));
    heard.or(say(
        "it was flagged offline within 2 min of its last activity, which happens only after an announced \
         stop",
    ))
}

pub(super) fn lame_duck(examined: &ExaminedPeer<'_>) -> Option<String> {
    if examined.has(StopAnnounced) {
        return stop_announced(examined);
    }
    let version = &examined.peer.load.as_ref()?.version;
    Some(format!("its offline flag indicates lame duck mode on nats-server {version}"))
}

pub(super) fn before_term(examined: &ExaminedPeer<'_>) -> Option<String> {
    say(if examined.peer.known_to_leader {
        "the leader knows it, but has not heard from it since its election: it was stopped or went down before"
    } else {
        "the leader has not heard from it since its election, and knows no name for its id"
    })
}

pub(super) fn silence(examined: &ExaminedPeer<'_>) -> Option<String> {
    if examined.context.asks_only_leaders {
        return None;
    }
    let Some(heard) = examined.peer.last_heard else {
        return say("it has not answered since metawatch started");
    };
    Some(match examined.peer.symptoms.silence {
        Some(silence) => format!("it has not answered for {}", human_duration(silence.duration())),
        None => format!("its last answer was {} ago", human_duration(examined.context.now.since(heard))),
    })
}

fn last_contact(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!("the leader last heard from it {} ago", human_duration(examined.peer.leader_heard?)))
}

pub(super) fn contact_lost(examined: &ExaminedPeer<'_>) -> Option<String> {
    let is_away = matches!(examined.peer.contact, Contact::Away(_));
    let never = say("the leader has not heard from it since its election").filter(|_| is_away);
    last_contact(examined).or(never).filter(|_| examined.has(LeaderLostContact))
}

pub(super) fn contact_overdue(examined: &ExaminedPeer<'_>) -> Option<String> {
    last_contact(examined)
        .filter(|_| examined.has(LeaderLostContact) || matches!(examined.peer.contact, Contact::Away(_)))
}

pub(super) fn leader_hears(examined: &ExaminedPeer<'_>) -> Option<String> {
    let ago = examined.peer.leader_heard.filter(|_| examined.peer.symptoms.leader_still_hears)?;
    Some(format!("the leader heard from it {} ago", human_duration(ago)))
}

pub(super) fn only_statsz(_: &ExaminedPeer<'_>) -> Option<String> {
    say("it answers STATSZ, but not JSZ")
}

pub(super) fn has_routes(examined: &ExaminedPeer<'_>) -> Option<String> {
    say("servers of its cluster have routes to it").filter(|_| examined.peer.symptoms.routes_held)
}

pub(super) fn traffic_on_routes(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!("{} still received messages from it", names(examined.peer.symptoms.still_receive.iter())?))
}

pub(super) fn routes_held(examined: &ExaminedPeer<'_>) -> Option<String> {
    let holders = |all: &BTreeMap<Name, Route>| names(all.keys().filter(|name| all[*name] == Route::Held));
    Some(match (holders(&examined.peer.symptoms.routes), holders(&examined.peer.symptoms.gateways)) {
        (None, Some(holders)) => format!("{holders} still had a gateway connection to its cluster"),
        (holders, _) => format!("{} still had a route to it", holders.as_deref().unwrap_or("other servers")),
    })
}

pub(super) fn routes_went_stale(_: &ExaminedPeer<'_>) -> Option<String> {
    say("its routes stayed open at first, which rules out a crash; later they timed out")
}

pub(super) fn no_heartbeats(examined: &ExaminedPeer<'_>) -> Option<String> {
    let nothing = &examined.peer.symptoms.receive_nothing;
    let least = human_duration(*nothing.values().min().filter(|_| examined.has(SendsNoHeartbeats))?);
    Some(format!(
        "{} have received nothing from it, not even a heartbeat, for {least}",
        names(nothing.keys())?
    ))
}

pub(super) fn closed_unannounced(examined: &ExaminedPeer<'_>) -> Option<String> {
    say(if examined.peer.watched_since_heard {
        "every route to it closed at once, without an announcement"
    } else {
        "no server of its cluster has a route to it, and the leader was not told of a stop"
    })
}

pub(super) fn routes_closed(examined: &ExaminedPeer<'_>) -> Option<String> {
    say(match (has_reopened(examined.peer), examined.peer.symptoms.gateways.is_empty()) {
        (true, _) => "all connections to it had closed, and some are open again",
        (false, true) => "no server of its cluster has a route to it",
        (false, false) => "no other cluster has a gateway connection to its cluster",
    })
}

pub(super) fn no_stop_announced(examined: &ExaminedPeer<'_>) -> Option<String> {
    say("it did not announce a stop")
        .filter(|_| examined.peer.watched_since_heard && !examined.has(FlaggedOffline))
}

pub(super) fn flagged_by_members(examined: &ExaminedPeer<'_>) -> Option<String> {
    let (offline, lists) = examined.peer.hearsay;
    (offline > 0).then(|| format!("{offline} of {lists} other members list it as offline"))
}

pub(super) fn coming_back(_: &ExaminedPeer<'_>) -> Option<String> {
    say("it answers again, but the leader has not heard from it yet")
}

pub(super) fn answers_only_us(_: &ExaminedPeer<'_>) -> Option<String> {
    say("it answers metawatch, but the leader has no contact with it")
}

pub(super) fn own_view_of_leader(examined: &ExaminedPeer<'_>) -> Option<String> {
    let says = if denies_following_leader(examined.group, examined.peer, examined.context) {
        "it reports that it is not following the leader"
    } else {
        "it still names the leader, so its Raft node may have stopped, as after a failed write"
    };
    say(says).filter(|_| examined.has(AnswersButCutOff))
}

pub(super) fn failed_write(examined: &ExaminedPeer<'_>) -> Option<String> {
    let error = write_error(examined.group, examined.peer, examined.context)?;
    let separator = if error.is_empty() { "" } else { ": " };
    Some(format!("it reports that a write to its meta log has failed{separator}{error}"))
}

pub(super) fn still_leads(examined: &ExaminedPeer<'_>) -> Option<String> {
    say("while it stays the leader, no stream or consumer can be created or changed")
        .filter(|_| examined.peer.leader)
}

pub(super) fn answers_directly(examined: &ExaminedPeer<'_>) -> Option<String> {
    let run = &examined.context.history.meta_health(examined.group, examined.peer.id)?.run;
    say(match &examined.peer.server_id {
        known if known.is_empty() => "it answers at its own address",
        known if known == run => "it answers at its own address, and has not been restarted",
        _ => "it has been restarted, and answers at its own address",
    })
}

pub(super) fn no_route_to_it(_: &ExaminedPeer<'_>) -> Option<String> {
    say("no server that answers has a route to it")
}

pub(super) fn conflicting_answers(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!(
        "contradictory replies arrived under the name of the leader {}",
        examined.group.authority.as_ref()?.name
    ))
}

pub(super) fn new_names(examined: &ExaminedPeer<'_>) -> Option<String> {
    let group = Some(examined.group)
        .filter(|group| (1..=MESH_MAX).contains(&group.outsiders.len()) && group.quorum_gone())?;
    // A server that answered beside the peer is another one.
    let is_new =
        |other: &&PeerView| examined.context.history.first_heard(group, other.id) > examined.peer.last_heard;
    let new = group.peers.iter().filter(|other| other.outsider).filter(is_new).count();
    let missing = group.peers.iter().filter(|other| other.member && other.answer == Answer::None).count();
    let names = names(group.outsiders.iter()).filter(|_| new >= missing)?;
    Some(format!("{names} answer instead, but no member lists them"))
}

pub(super) fn own_server_isolated(examined: &ExaminedPeer<'_>) -> Option<String> {
    let own = examined.context.history.started_alone(examined.group)?.label();
    Some(format!("metawatch's server {own} has no routes and may be the one that is cut off"))
}

pub(super) fn message_flood(_: &ExaminedPeer<'_>) -> Option<String> {
    say("it is still sending hundreds of messages a second")
}

pub(super) fn restarts_too_often(_: &ExaminedPeer<'_>) -> Option<String> {
    say("its uptime is still less than twice the time between its last restarts")
}

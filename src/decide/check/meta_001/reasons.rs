//! The sentences that explain a cause. Each [`Reason`] returns one, or `None` if it does not apply to the
//! peer.

use std::collections::BTreeMap;

use super::examine::{ExaminedPeer, denies_following_leader, write_error};
use super::facts::Fact::*;
use crate::base::name::Name;
use crate::base::rules::STANDING_EPOCHS_MIN;
use crate::base::stamp::{Stamp, human_duration};
use crate::base::text::{join_some, printable};
use crate::decide::check::unreachable;
use crate::observe::view::{Answer, Contact, MESH_MAX, PeerView, Route};
use crate::observe::wire::AnnouncementKind;

pub(super) type Reason = fn(&ExaminedPeer<'_>) -> Option<String>;

/// Whether a route to the peer is open. Routes that have been closed for fewer than two epochs still count as
/// open.
pub(super) fn has_reopened(peer: &PeerView) -> bool {
    peer.symptoms.disconnected_epochs < STANDING_EPOCHS_MIN
}

pub(super) fn last_sign_of_life(examined: &ExaminedPeer<'_>) -> Option<Stamp> {
    let ExaminedPeer { group, peer, context, .. } = *examined;
    peer.last_heard.max(context.history.trackers(group, peer).silence.last_sign_of_life())
}

fn gone_since(examined: &ExaminedPeer<'_>) -> Option<Stamp> {
    Some(examined.peer.symptoms.down_since?).max(last_sign_of_life(examined))
}

fn leader<'a>(examined: &ExaminedPeer<'a>) -> Option<&'a Name> {
    Some(&examined.group.authority.as_ref()?.name)
}

pub(super) fn sentence(text: &str) -> Option<String> {
    Some(text.to_owned())
}

fn names<'a>(names: impl Iterator<Item = &'a Name>) -> Option<String> {
    Some(join_some(names.map(Name::to_string))).filter(|names| !names.is_empty())
}

pub(super) fn removal_not_agreed(examined: &ExaminedPeer<'_>) -> Option<String> {
    examined.group.unagreed_removal.as_ref()?.lacks.get(&examined.peer.id)?;
    sentence("it is no longer in the leader's list, but too few peers were online to commit its removal")
}

pub(super) fn follows_leader(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!("it is responding and following {}", leader(examined)?))
}

pub(super) fn not_in_list(examined: &ExaminedPeer<'_>) -> Option<String> {
    let leader = leader(examined).map_or_else(|| "the last leader".to_owned(), Name::to_string);
    Some(format!("it is missing from the complete peer list of {leader}"))
}

pub(super) fn flagged_in_contact(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!("{} marks it as offline, but is in contact with it", leader(examined)?))
}

pub(super) fn responds(examined: &ExaminedPeer<'_>) -> Option<String> {
    sentence(if examined.has(RespondsAsPeer) {
        "it is responding as a peer of the meta group"
    } else {
        "it responds to STATSZ"
    })
}

pub(super) fn jetstream_off(_: &ExaminedPeer<'_>) -> Option<String> {
    sentence("the server reports that JetStream is disabled")
}

pub(super) fn storage_full(examined: &ExaminedPeer<'_>) -> Option<String> {
    let stream = printable(examined.peer.symptoms.out_of_storage.as_ref()?.as_str());
    let which = if stream.is_empty() { "" } else { " and it could not write to stream " };
    Some(format!("it reported that its storage is full{which}{stream}"))
}

pub(super) fn off_since_restart(examined: &ExaminedPeer<'_>) -> Option<String> {
    sentence("JetStream has been disabled since the server restarted")
        .filter(|_| examined.peer.symptoms.off_since_start)
}

pub(super) fn long_gone(examined: &ExaminedPeer<'_>) -> Option<String> {
    let (peer, now, limit) = (examined.peer, examined.context.now, examined.context.rules.ghost_after);
    // Trust the leader's last-contact time only if we haven't seen a recent sign of life ourselves, because
    // the leader's clock may have jumped.
    if peer.leader_heard > Some(limit)
        && last_sign_of_life(examined).is_none_or(|heard| now.since(heard) > limit)
    {
        return last_contact(examined);
    }
    // Don't call the peer dead by our own timer while the whole group is unreachable, because nothing then
    // shows that the peer is still down.
    let down = now.since(gone_since(examined).filter(|_| examined.group.heard)?);
    (down > limit).then(|| format!("it has been offline for {}", human_duration(down)))
}

pub(super) fn successors(examined: &ExaminedPeer<'_>) -> Option<String> {
    // Renaming a server, or replacing it with a new one, leaves the old name in the group. So a peer that
    // joined after this one went down may be its replacement.
    let since = gone_since(examined)?;
    let joined = examined.group.joined.iter().filter(|(at, _)| at.has_reached(since));
    let joined = joined.filter_map(|(_, id)| examined.group.peer(*id).filter(|peer| peer.online));
    Some(format!("{} joined the group after that", unreachable::names(joined)?))
}

pub(super) fn stop_announced(examined: &ExaminedPeer<'_>) -> Option<String> {
    let who = if examined.peer.symptoms.flag_epochs > 0 { "the leader" } else { "another peer" };
    Some(match examined.peer.symptoms.announced {
        Some((at, AnnouncementKind::Shutdown)) => format!("it sent a shutdown event at {at}"),
        Some((at, AnnouncementKind::Lameduck)) => format!("it entered lame duck mode at {at}"),
        None => {
            format!("{who} marked it offline without waiting for a timeout, which indicates a clean shutdown")
        }
    })
}

pub(super) fn lame_duck(examined: &ExaminedPeer<'_>) -> Option<String> {
    if examined.has(StopAnnounced) {
        return stop_announced(examined);
    }
    let version = &examined.peer.load.as_ref()?.version;
    Some(format!("its offline flag indicates lame duck mode on nats-server {version}"))
}

pub(super) fn before_term(examined: &ExaminedPeer<'_>) -> Option<String> {
    sentence(if examined.peer.known_to_leader {
        "the leader has not heard from it since the last election, so it was stopped or went down before that"
    } else {
        "the leader has not heard from it since the last election, and knows only its peer ID"
    })
}

pub(super) fn silence(examined: &ExaminedPeer<'_>) -> Option<String> {
    if examined.context.source.has_only_leaders() {
        return None;
    }
    let Some(heard) = examined.peer.last_heard else {
        let observed = examined.peer.symptoms.silence.map(|silence| silence.duration());
        return Some(match observed.filter(|duration| duration.as_secs() > 0) {
            Some(duration) => format!("it has not responded for at least {}", human_duration(duration)),
            None => "it has not responded to any poll".to_owned(),
        });
    };
    Some(match examined.peer.symptoms.silence {
        Some(silence) => format!("it has not responded for {}", human_duration(silence.duration())),
        None => format!("it last responded {} ago", human_duration(examined.context.now.since(heard))),
    })
}

fn last_contact(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!("the leader last heard from it {} ago", human_duration(examined.peer.leader_heard?)))
}

pub(super) fn contact_lost(examined: &ExaminedPeer<'_>) -> Option<String> {
    let is_away = matches!(examined.peer.contact, Contact::Away(_));
    let never = sentence("the leader has not heard from it since the last election").filter(|_| is_away);
    last_contact(examined).or(never).filter(|_| examined.has(LeaderLostContact))
}

pub(super) fn contact_overdue(examined: &ExaminedPeer<'_>) -> Option<String> {
    if examined.context.source.shows_unheard(examined.group, examined.peer) {
        return contact_lost(examined);
    }
    last_contact(examined)
        .filter(|_| examined.has(LeaderLostContact) || matches!(examined.peer.contact, Contact::Away(_)))
}

pub(super) fn leader_hears(examined: &ExaminedPeer<'_>) -> Option<String> {
    let ago = examined.peer.leader_heard.filter(|_| examined.peer.symptoms.leader_still_hears)?;
    Some(format!("the leader heard from it {} ago", human_duration(ago)))
}

pub(super) fn only_statsz(examined: &ExaminedPeer<'_>) -> Option<String> {
    sentence("it responds to STATSZ, but not JSZ").filter(|_| examined.peer.symptoms.answers_statsz)
}

pub(super) fn has_routes(examined: &ExaminedPeer<'_>) -> Option<String> {
    sentence("servers in its cluster have routes to it").filter(|_| examined.peer.symptoms.routes_held)
}

pub(super) fn traffic_on_routes(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!("{} still received messages from it", names(examined.peer.symptoms.still_receive.iter())?))
}

pub(super) fn routes_held(examined: &ExaminedPeer<'_>) -> Option<String> {
    let holders = |all: &BTreeMap<Name, Route>| names(all.keys().filter(|name| all[*name] == Route::Held));
    Some(match (holders(&examined.peer.symptoms.routes), holders(&examined.peer.symptoms.gateways)) {
        (None, Some(holders)) => format!("{holders} still had a gateway connection to its cluster"),
        (holders, _) => format!(
            "{} still had a route to it, so a process crash is unlikely",
            holders.as_deref().unwrap_or("other servers")
        ),
    })
}

pub(super) fn no_heartbeats(examined: &ExaminedPeer<'_>) -> Option<String> {
    let nothing = &examined.peer.symptoms.receive_nothing;
    let least = human_duration(*nothing.values().min().filter(|_| examined.has(SendsNoHeartbeats))?);
    Some(format!("{} received nothing from it, not even a heartbeat, for {least}", names(nothing.keys())?))
}

pub(super) fn closed_unannounced(examined: &ExaminedPeer<'_>) -> Option<String> {
    sentence(if examined.peer.watched_since_heard {
        "all its routes closed at once, with no shutdown event"
    } else {
        "no server in its cluster has a route to it, and the leader saw no shutdown event"
    })
}

pub(super) fn routes_closed(examined: &ExaminedPeer<'_>) -> Option<String> {
    sentence(match (has_reopened(examined.peer), examined.peer.symptoms.gateways.is_empty()) {
        (true, _) => "all its connections closed, but some have reopened",
        (false, true) => "no server in its cluster has a route to it",
        (false, false) => "no other cluster has a gateway connection to its cluster",
    })
}

pub(super) fn no_stop_announced(examined: &ExaminedPeer<'_>) -> Option<String> {
    sentence("no shutdown event was received from it")
        .filter(|_| examined.peer.watched_since_heard && !examined.has(FlaggedOffline))
}

pub(super) fn flagged_by_peers(examined: &ExaminedPeer<'_>) -> Option<String> {
    let (offline, lists) = examined.peer.hearsay;
    (offline > 0).then(|| format!("{offline} of {lists} other peers report it as offline"))
}

pub(super) fn own_view_of_leader(examined: &ExaminedPeer<'_>) -> Option<String> {
    let says = if denies_following_leader(examined.group, examined.peer, examined.context) {
        "it reports that it is not following the leader"
    } else {
        "it still reports the same leader, so its Raft node may have stopped, for example after a failed write"
    };
    sentence(says).filter(|_| examined.has(RespondsButCutOff))
}

pub(super) fn failed_write(examined: &ExaminedPeer<'_>) -> Option<String> {
    let error = write_error(examined.group, examined.peer, examined.context)?;
    let separator = if error.is_empty() { "" } else { ": " };
    Some(format!("it reports that a write to its meta log has failed{separator}{error}"))
}

pub(super) fn still_leads(examined: &ExaminedPeer<'_>) -> Option<String> {
    sentence("while it stays the leader, no stream or consumer can be created or changed")
        .filter(|_| examined.peer.leader)
}

pub(super) fn responds_directly(examined: &ExaminedPeer<'_>) -> Option<String> {
    let run = &examined.context.history.meta_health(examined.group, examined.peer.id)?.run;
    sentence(match &examined.peer.server_id {
        known if known.is_empty() => "it responds on a direct connection",
        known if known == run => "it responds on a direct connection, and has not been restarted",
        _ => "it has been restarted, and responds on a direct connection",
    })
}

pub(super) fn conflicting_responses(examined: &ExaminedPeer<'_>) -> Option<String> {
    Some(format!("conflicting responses claim to come from the leader {}", leader(examined)?))
}

pub(super) fn new_names(examined: &ExaminedPeer<'_>) -> Option<String> {
    let group = Some(examined.group)
        .filter(|group| (1..=MESH_MAX).contains(&group.outsiders.len()) && group.quorum_gone())?;
    // A server that was already responding while the peer was up cannot be the peer under a new name.
    let is_new =
        |other: &&PeerView| examined.context.history.first_heard(group, other.id) > examined.peer.last_heard;
    let missing = group.members().filter(|other| other.answer == Answer::None);
    let missing = Some(missing.take(MESH_MAX + 1).count()).filter(|missing| *missing <= MESH_MAX)?;
    let new = group.peers.iter().filter(|other| other.outsider).filter(is_new).count();
    let names = names(group.outsiders.iter()).filter(|_| new >= missing)?;
    Some(format!("servers that are not in the peer list are responding instead ({names})"))
}

pub(super) fn own_server_isolated(examined: &ExaminedPeer<'_>) -> Option<String> {
    let own = examined.context.history.started_alone(examined.group)?.label();
    Some(format!("metawatch's server {own} has no routes and may itself be partitioned"))
}

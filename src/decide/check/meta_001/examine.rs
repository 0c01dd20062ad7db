//! Applies the thresholds to the view of a peer, to find out which [facts](Fact) hold.
//!
//! Each function reads only its arguments, and each fact is decided in one place.

use std::time::Duration;

use super::facts::{Fact, Fact::*, Facts};
use crate::base::rules::{
    HEARD_LATELY, LEADER_HEARTBEAT, LEADERLESS_MIN, LED_MIN, LOST_CONTACT_ALONE_FACTOR, SILENCE_MIN,
    SILENT_EPOCHS_MIN, STANDING_EPOCHS_MIN, STANDSTILL_MIN, UNLISTED_MIN,
};
use crate::base::stamp::Stamp;
use crate::decide::check::announced::STARTING_MAX;
use crate::decide::check::returning::{has_returned, is_behind_a_catch_up, may_miss_heartbeats};
use crate::decide::check::unreachable::disconnected_own_server;
use crate::decide::check::{Context, Finding, Verdict, meta_103, meta_104};
use crate::message::CauseKind;
use crate::observe::view::{Answer, Contact, GroupView, MESH_MAX, MetaHealth, PeerView, Streak};
use crate::observe::wire::{AnnouncementKind, Row, responds_in_lame_duck_mode};

/// A peer, with the facts that decide its verdict.
pub(super) struct ExaminedPeer<'a> {
    pub(super) group: &'a GroupView,
    pub(super) peer: &'a PeerView,
    pub(super) context: &'a Context<'a>,
    pub(super) facts: Facts,
}

impl<'a> ExaminedPeer<'a> {
    /// Determines which facts hold for the peer. `has_majority` is [`GroupView::has_majority`], which reads
    /// all peers and so is computed once per group.
    pub(super) fn new(
        group: &'a GroupView,
        peer: &'a PeerView,
        has_majority: bool,
        context: &'a Context<'a>,
    ) -> Self {
        let own = own_facts(group, peer, context);
        let facts = own
            | contact_facts(group, peer, own, has_majority, context)
            | list_facts(group, peer, own, context)
            | group_facts(group)
            | path_facts(group, peer, context);
        Self { group, peer, context, facts: facts.with_derived() }
    }

    pub(super) fn has(&self, fact: Fact) -> bool {
        self.facts.has(fact)
    }
}

/// Returns the facts that follow from the peer's own responses, announcements and silence.
fn own_facts(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> Facts {
    let symptoms = &*peer.symptoms;
    let belongs_to_group = peer.row.is_some() || peer.member;
    let missed_epochs = symptoms.silence.filter(|silence| silence.epochs >= SILENT_EPOCHS_MIN);
    let is_silent = peer.member && has_lasted(missed_epochs, SILENCE_MIN);
    let is_disabled = peer.answer == Answer::Disabled && belongs_to_group;
    Facts::default()
        .with(RespondsAsPeer, peer.answer == Answer::Member)
        .with(Silent, is_silent)
        .with(SilenceIsBrief, is_silence_brief(peer, context))
        .with(OtherSignOfLife, peer.has_other_sign_of_life())
        .with(AllRoutesLost, is_silent && symptoms.disconnected_epochs >= STANDING_EPOCHS_MIN)
        .with(
            SendsNoHeartbeats,
            is_silent && !group.quorum_gone() && sends_no_heartbeats(group, peer, context),
        )
        .with(JetStreamDisabled, is_disabled)
        .with(OutOfStorage, is_disabled && symptoms.out_of_storage.is_some())
        .with(StopAnnounced, symptoms.announced.is_some() && belongs_to_group)
        .with(LameDuck, is_lame_duck(group, peer, context))
        .with(CannotWrite, write_error(group, peer, context).is_some())
        .with(InCrashLoop, is_in_crash_loop(group, peer, context))
}

/// Returns the facts about the leader's contact with the peer. `own` is the result of [`own_facts`].
fn contact_facts(
    group: &GroupView,
    peer: &PeerView,
    own: Facts,
    has_majority: bool,
    context: &Context<'_>,
) -> Facts {
    let (symptoms, rules) = (&*peer.symptoms, context.rules);
    let away = out_of_contact_for(peer);
    let is_cut_off = responds_but_is_cut_off(group, peer, context);
    let confirms_outage = own.with_derived().has(NoSignOfLifeOrDisabled)
        && has_majority
        && leader_confirms_silence(group, peer, context);
    // A server pause (a brief freeze) of up to `--lost-contact-silent` is tolerated, even if `--lost-contact`
    // is shorter.
    let pause = rules.lost_contact_silent;
    // Saved output doesn't show for how long the peer has been unheard, so this must not confirm a fault together
    // with its silence.
    let is_unheard = !own.has(Silent) && context.source.shows_unheard(group, peer);
    Facts::default()
        .with(InContactWithLeader, is_in_contact(peer, context))
        .with(
            LeaderLostContact,
            away > Some(rules.lost_contact) || confirms_outage || is_cut_off || is_unheard,
        )
        .with(RespondsButCutOff, is_cut_off)
        .with(LastLeaderLostContact, symptoms.contact_lost_earlier)
        .with(MayHaveRestarted, symptoms.leader_still_hears && !peer.watched_since_heard)
        .with(WithinAllowedPause, pause > rules.lost_contact && away.is_some_and(|away| away <= pause))
}

/// Returns the facts that follow from the servers' peer lists. `own` is the result of [`own_facts`].
fn list_facts(group: &GroupView, peer: &PeerView, own: Facts, context: &Context<'_>) -> Facts {
    let symptoms = &*peer.symptoms;
    let announced_lame_duck = own.has(LameDuck) && own.has(StopAnnounced);
    Facts::default()
        .with(FlaggedOffline, symptoms.flagged)
        .with(FlagUnconfirmed, symptoms.flag_epochs < STANDING_EPOCHS_MIN && !announced_lame_duck)
        .with(FlaggedByPeers, is_flagged_by_peers(group, peer, own.has(Silent), context))
        .with(RunsUnlisted, has_lasted(symptoms.unlisted, UNLISTED_MIN))
        .with(RemovedFromList, symptoms.absent_epochs >= STANDING_EPOCHS_MIN)
}

/// Returns the facts that are the same for all peers of the group.
fn group_facts(group: &GroupView) -> Facts {
    // The group is not leaderless while its peers follow a leader, even one that we cannot reach. They would
    // abandon a leader that had died or lost its majority.
    Facts::default()
        .with(Leaderless, has_lasted(group.leaderless, LEADERLESS_MIN) && !group.followed)
        .with(QuorumGone, group.quorum_gone())
}

/// Returns the facts about the network path between metawatch and a peer that doesn't respond.
fn path_facts(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> Facts {
    if peer.answer != Answer::None {
        return Facts::default();
    }
    let (symptoms, history) = (&*peer.symptoms, context.history);
    let was_down = symptoms.routes_closed || symptoms.flag_announced;
    let mesh_and_own_server = history.mesh(group).zip(history.own_server(group));
    let lacks_route = mesh_and_own_server.is_some_and(|(mesh, own)| mesh.is_missing(own.id, peer.id));
    let leader_hears =
        symptoms.leader_still_hears && peer.leader_heard.is_some_and(|ago| ago <= HEARD_LATELY);
    let sends = !symptoms.still_receive.is_empty() || history.is_flooding(group, peer);
    let is_reachable =
        history.is_within_reach(group, peer) && disconnected_own_server(group, peer, context).is_none();
    // A stuck follower can leave its routes idle, which must not resolve its alert after a takeover.
    let was_reported_stuck = || {
        let finding = Finding::new(&super::CHECK, group, Some(peer.id), Verdict::Unknown);
        (context.announced)(&finding) == Some(CauseKind::MonitoringStuck)
    };
    Facts::default()
        .with(OwnServerIsolated, history.started_alone(group).is_some() && !was_down)
        // If only our own server's route to the peer is missing, let META_104 report that. Its text is the
        // same whichever server the watcher is connected to.
        .with(
            OwnRouteMissing,
            lacks_route && leader_hears && meta_104::CHECK.is_chosen(context.rules) && !was_reported_stuck(),
        )
        .with(SlowToRespond, (sends || peer.has_other_sign_of_life()) && is_reachable)
        .with(Stuck, history.trackers(group, peer).stuck.is_stuck() && symptoms.is_running())
        .with(DelayedByCatchUp, is_behind_a_catch_up(group, peer, context))
        .with(StillSending, may_miss_heartbeats(peer))
}

fn has_lasted(streak: Option<Streak>, at_least: Duration) -> bool {
    streak.is_some_and(|streak| streak.duration() >= at_least)
}

/// Returns for how long the leader has had no contact with a peer that it does not list as `current`.
pub(in crate::decide::check) fn out_of_contact_for(peer: &PeerView) -> Option<Duration> {
    match peer.contact {
        Contact::Away(away) => Some(away),
        Contact::Fresh | Contact::Unknown => None,
    }
}

fn is_silence_brief(peer: &PeerView, context: &Context<'_>) -> bool {
    let Some(silence) = peer.symptoms.silence else { return false };
    let since = peer.symptoms.statsz_until.map_or(silence.since, |answered| silence.since.max(answered));
    silence.until.since(since) <= context.rules.lost_contact_silent
}

fn is_in_contact(peer: &PeerView, context: &Context<'_>) -> bool {
    let is_unflagged = peer.row.as_ref().is_some_and(|row| !row.offline && !row.offline_unreadable);
    // Check the age of the last contact too. A leader lists a peer as `current` for 10 s, even if the contact
    // seems to predate the leader's term.
    let last_contact = peer.leader_heard.or_else(|| peer.row.as_ref()?.last_contact());
    let is_recent = last_contact.is_none_or(|ago| ago <= context.rules.lost_contact_silent);
    peer.leader || (is_unflagged && peer.contact == Contact::Fresh && is_recent)
}

fn is_flagged_by_peers(group: &GroupView, peer: &PeerView, is_silent: bool, context: &Context<'_>) -> bool {
    let (flags, lists) = peer.hearsay;
    let half_flag_it = flags > 0 && flags * 2 >= lists;
    // A server that starts in isolation flags every peer that it has not met yet. Don't trust those flags
    // before the next poll, which shows whether that server has any routes.
    let started_since = |other: &PeerView| {
        other.answer == Answer::Member && context.history.restarted_at(group, other.id) > peer.last_heard
    };
    let is_too_early =
        || !is_silent && group.answering <= 1 && group.peers.iter().take(MESH_MAX).any(started_since);
    group.authority.is_none() && peer.answer == Answer::None && half_flag_it && !is_too_early()
}

/// Whether the peer's open alert should be held open, because the peer is likely to crash again.
fn is_in_crash_loop(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    context.history.restarts(group).is_some_and(|restarts| restarts.is_unstable(peer.id, context.now))
        && meta_103::CHECK.is_chosen(context.rules)
        && context.is_open(&Finding::new(&super::CHECK, group, Some(peer.id), Verdict::Unknown))
}

/// Returns the meta log write error that the peer has reported, unless its process may have ended. The text may
/// be empty.
pub(in crate::decide::check) fn write_error<'a>(
    group: &GroupView,
    peer: &PeerView,
    context: &Context<'a>,
) -> Option<&'a str> {
    let responds = peer.answer != Answer::None || peer.symptoms.answers_statsz;
    // The error lasts as long as the process, and so does the risk that a reboot loses its latest messages.
    let is_paused =
        (peer.symptoms.routes_held || is_silence_brief(peer, context)) && !peer.is_known_to_be_down();
    context
        .history
        .meta_health(group, peer.id)
        .filter(|_| (responds || is_paused) && peer.member)?
        .write_error()
}

/// Whether a peer that responds to us has been out of contact with its leaders for too long.
fn responds_but_is_cut_off(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let limit = context.rules.lost_contact;
    // If we cannot reach the leader, its last contact with the peer is unknown. Use the time for which the
    // peer has had JetStream disabled instead, because it cannot have been in contact since.
    if group.followed && peer.member && peer.answer == Answer::Disabled {
        let off_for = peer.symptoms.down_since.map(|since| context.now.since(since));
        return off_for > Some(limit * LOST_CONTACT_ALONE_FACTOR) && !peer.symptoms.said_removed;
    }
    // A peer that has only just returned still shows an old last contact, so allow time for the next
    // heartbeat.
    let watched = context.history.unheard_for(group, peer.id).filter(|watched| *watched >= STANDSTILL_MIN);
    let Some(watched) = watched else { return false };
    let away = out_of_contact_for(peer).unwrap_or_default();
    let back = peer.back_since.max(context.history.restarted_at(group, peer.id));
    if back.is_some_and(|back| context.now.since(back) < away) {
        // For a peer that has returned, count only the time that we observed. The leader's figure includes
        // the downtime, and it is normal for a starting server to report no leader.
        return watched > limit * LOST_CONTACT_ALONE_FACTOR;
    }
    let factor = if denies_following_leader(group, peer, context) { 1 } else { LOST_CONTACT_ALONE_FACTOR };
    watched.max(away) > limit * factor
}

/// Whether the peer itself reports that it is not following the leader, in `JSZ`, `HEALTHZ` or `RAFTZ`.
pub(super) fn denies_following_leader(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let named = peer.name.as_ref().and_then(|name| group.named_leaders.get(name));
    let leader = group.authority.as_ref().map(|leader| &leader.name);
    named.is_some_and(|named| named.as_ref() != leader)
        || peer.answer == Answer::Standalone
        || context.history.meta_health(group, peer.id).is_some_and(MetaHealth::is_out)
}

/// Whether the peer is in lame duck mode and still responding. If we missed the announcement, the only
/// evidence is the `offline` flag, which doesn't count if it may be left over from before a restart.
fn is_lame_duck(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let Some(load) = &peer.load else { return false };
    match peer.symptoms.announced {
        Some((at, kind)) => kind == AnnouncementKind::Lameduck && at <= context.opened,
        None => {
            peer.contradicts_its_flag()
                && responds_in_lame_duck_mode(load.version.as_str())
                && !has_returned(group, peer, STARTING_MAX, context)
        }
    }
}

/// Whether a leader that doesn't respond to us has also stopped sending to so many followers that it has no
/// majority left. This is needed because no peer list reports a lost leader until the next one is elected.
///
/// Measured on 2.10.25 and 2.15.1 with 3 and 5 servers: while a leader is frozen or cut off, the number of
/// messages that its followers have received from it over their routes does not grow. In a healthy system,
/// under load and over slow routes, it never stands still for more than a few heartbeats. Between two
/// followers it can stand still for any length of time.
fn sends_no_heartbeats(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let (Some(size), Some(quorum)) = (group.size, group.quorum) else { return false };
    let is_silent =
        peer.symptoms.silence.is_some_and(|silence| silence.duration() > context.rules.lost_contact_silent);
    let hear_nothing =
        peer.symptoms.receive_nothing.values().filter(|duration| **duration >= STANDSTILL_MIN).count();
    group.silent_leader == Some(peer.id) && is_silent && hear_nothing as u64 > size.saturating_sub(quorum)
}

/// Whether the leader has been out of contact with a silent peer for long enough to confirm the outage. Only
/// the time since we first saw this leader in office counts, because a re-elected 2.10 leader keeps the
/// last-contact times of its earlier term. The caller must also check that a majority backs the leader.
///
/// Measured on 216 recordings of 2.10.25, 2.12.8 and 2.15.1 with pauses, starved CPUs, load, slow networks
/// and stalled disks: this rule never counted against a live peer, nor against one that paused for less than
/// 3.5 s.
fn leader_confirms_silence(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let limit = context.rules.lost_contact_silent;
    let led_for = |least| group.led_for.is_none_or(|led| led.at_least > least);
    // The last contact can precede the peer's failure by a heartbeat, or by more if the leader itself paused
    // and sent none. So the peer must also have been silent to us for the limit minus one heartbeat.
    let is_brief = unresponsive_for(peer).is_some_and(|unanswered| unanswered + LEADER_HEARTBEAT < limit);
    let is_old = |ago| ago > limit && led_for(limit) && !is_brief;
    match (peer.leader_heard, peer.contact) {
        (Some(ago), _) => is_old(ago),
        // The leader has not heard from the peer in this term at all. Use the time without contact that we
        // measured ourselves, once the leader has led for long enough to have heard from every live peer.
        (None, Contact::Away(away)) => away > limit && led_for(LED_MIN),
        // The leader still lists the peer as `current`, so check the last contact in its peer list. This
        // happens if we could not reach the leader when its term began.
        (None, Contact::Fresh) => peer.row.as_ref().and_then(Row::last_contact).is_some_and(is_old),
        (None, Contact::Unknown) => false,
    }
}

/// Returns the time since a silent server last worked as a peer; `None` if it never responded.
fn unresponsive_for(peer: &PeerView) -> Option<Duration> {
    let (silence, heard) = (peer.symptoms.silence?, peer.last_heard?);
    // Count from before the peer's last response if it already had JetStream disabled or was flagged offline,
    // because it was no longer working as a peer.
    let down_earlier = peer.symptoms.down_since.filter(|down| !down.has_reached(heard));
    let since = down_earlier.into_iter().chain(peer.symptoms.stalled_since).fold(silence.since, Stamp::min);
    Some(silence.until.since(since))
}

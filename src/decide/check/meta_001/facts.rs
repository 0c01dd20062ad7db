//! The facts about a peer: what its view shows once the thresholds are applied.

use std::time::Duration;

use self::Fact::*;
use crate::base::rules::{
    HEARD_LATELY, LEADER_HEARTBEAT, LEADERLESS_MIN, LED_MIN, LOST_CONTACT_ALONE_FACTOR, SILENCE_MIN,
    SILENT_EPOCHS_MIN, STANDING_EPOCHS_MIN, STANDSTILL_MIN, UNLISTED_MIN,
};
use crate::base::stamp::Stamp;
use crate::decide::check::announced::STARTING_MAX;
use crate::decide::check::returning::{has_returned, is_behind_a_catch_up, may_miss_heartbeats};
use crate::decide::check::unreachable::deaf_end;
use crate::decide::check::{Context, Finding, Verdict, Witness, meta_103, meta_104};
use crate::observe::view::{Answer, Contact, GroupView, MESH_MAX, MetaHealth, PeerView, Streak};
use crate::observe::wire::{AnnouncementKind, Row, answers_in_lame_duck_mode};

/// Each fact is defined by the line that sets it, and described in `docs/internals/how-it-decides.md`.
#[rustfmt::skip]
#[derive(Clone, Copy, Debug)]
pub(super) enum Fact {
    // Witnesses.
    Flagged, ContactLost, Silent, Disconnected, Disabled, Announced, Hearsay, Unlisted, Standstill, OutOfStorage,
    // Circumstances.
    AnswersAsMember, InContact, OtherSignOfLife, FlagIsNew, Absent, MayBeBack, MayPause, SilenceIsBrief,
    Unled, QuorumGone, ContactLostEarlier, WeAreCutOff, RouteMissing, CatchingUp, StillSending, Looping, Busy,
    LameDuck, CannotWrite, Unheard,
    // Combinations of these.
    Missing, BrieflyMissing, Out, FlagDoubted, Corroborated, Accused, OnlySilent,
    // What only tells causes apart.
    Answers, AnswersOff, AnswersStatsz, OthersReceive, BadId, DefiesFlag, LongGone, HasSuccessor, StopKnown,
    NeverHeard, RoutesHeld, RoutesClosed, ClosedAtOnce, ComingBack, Overloaded, NamesChanged, ListDisputed,
    RoutesStale, RepliesDirectly,
}

const WITNESSES: [(Fact, Witness); 10] = [
    (Flagged, Witness::Flag),
    (ContactLost, Witness::Contact),
    (Silent, Witness::Silence),
    (Disconnected, Witness::Disconnected),
    (Disabled, Witness::Disabled),
    (Announced, Witness::Announced),
    (Hearsay, Witness::Hearsay),
    (Unlisted, Witness::Unlisted),
    (Standstill, Witness::Standstill),
    (OutOfStorage, Witness::OutOfStorage),
];

/// A set of facts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Facts(u64);

impl Facts {
    pub(super) const fn of(facts: &[Fact]) -> Self {
        let [first, rest @ ..] = facts else { return Self(0) };
        Self(1 << *first as u32 | Self::of(rest).0)
    }

    pub(super) fn set(&mut self, fact: Fact, holds: bool) {
        self.0 |= u64::from(holds) << fact as u32;
    }

    pub(super) fn has(self, fact: Fact) -> bool {
        self.0 & 1 << fact as u32 != 0
    }

    pub(super) fn matches(self, needs: Self, unless: Self) -> bool {
        self.0 & needs.0 == needs.0 && self.0 & unless.0 == 0
    }

    /// Adds the facts that follow from the others.
    pub(super) fn combined(mut self) -> Self {
        self.set(Missing, self.has(Silent) && !self.has(OtherSignOfLife));
        // A missing quorum is weak evidence against one peer, too weak beside what may be a slow answer.
        self.set(BrieflyMissing, self.has(Missing) && self.has(SilenceIsBrief));
        self.set(Out, self.has(Missing) || self.has(Disabled));
        self.set(FlagDoubted, self.has(AnswersAsMember) && self.has(FlagIsNew));
        self.set(Corroborated, self.has(Hearsay) || self.has(Announced) || self.has(ContactLostEarlier));
        self.set(Accused, WITNESSES.iter().any(|(fact, _)| self.has(*fact) && !matches!(fact, Flagged)));
        self.set(OnlySilent, WITNESSES.iter().all(|(fact, _)| self.has(*fact) == matches!(fact, Silent)));
        self
    }

    /// Returns the witnesses against the peer, and those about its group that the matching row `needs`.
    pub(super) fn witnesses(mut self, needs: Self) -> Vec<Witness> {
        self.set(ContactLost, needs.has(Corroborated) && self.has(ContactLostEarlier));
        let own = WITNESSES.into_iter().filter(|(fact, _)| self.has(*fact));
        let group = [(Unled, Witness::Leaderless), (QuorumGone, Witness::Short)];
        own.chain(group.into_iter().filter(|(fact, _)| needs.has(*fact)))
            .map(|(_, witness)| witness)
            .collect()
    }
}

/// A peer with the facts about it.
pub(super) struct Case<'a> {
    pub(super) group: &'a GroupView,
    pub(super) peer: &'a PeerView,
    pub(super) context: &'a Context<'a>,
    pub(super) facts: Facts,
}

impl<'a> Case<'a> {
    /// `backed`: a majority backs what the leader reports about contact.
    pub(super) fn new(
        group: &'a GroupView,
        peer: &'a PeerView,
        backed: bool,
        context: &'a Context<'a>,
    ) -> Self {
        let (shown, rules, mut facts) = (&*peer.symptoms, context.rules, Facts::default());
        let lasts = |streak: Option<Streak>, least| streak.is_some_and(|streak| streak.duration() >= least);
        let belongs = peer.row.is_some() || peer.member;
        let missed = shown.silence.filter(|silence| silence.epochs >= SILENT_EPOCHS_MIN);
        let silent = peer.member && lasts(missed, SILENCE_MIN);
        let away = if let Contact::Away(away) = peer.contact { Some(away) } else { None };
        let (offline, lists) = peer.hearsay;
        let is_mute = peer.answer == Answer::None;
        facts.set(Flagged, shown.flagged);
        facts.set(Silent, silent);
        facts.set(Disconnected, silent && shown.disconnected_epochs >= STANDING_EPOCHS_MIN);
        facts.set(Disabled, peer.answer == Answer::Disabled && belongs);
        facts.set(Announced, shown.announced.is_some() && belongs);
        // A server that starts alone flags all that it has not met. Its routes, asked for next, tell more.
        let started_since = |any: &PeerView| {
            any.answer == Answer::Member && context.history.restarted_at(group, any.id) > peer.last_heard
        };
        let is_early =
            || !silent && group.answering <= 1 && group.peers.iter().take(MESH_MAX).any(started_since);
        let listed_offline = offline > 0 && offline * 2 >= lists;
        facts.set(Hearsay, group.authority.is_none() && is_mute && listed_offline && !is_early());
        facts.set(Unlisted, lasts(shown.unlisted, UNLISTED_MIN));
        facts.set(Standstill, silent && !group.quorum_gone() && stands_still(group, peer, context));
        facts.set(OutOfStorage, facts.has(Disabled) && shown.out_of_storage.is_some());
        facts.set(OtherSignOfLife, peer.has_other_sign_of_life());
        let missed_by_both = facts.combined().has(Out) && backed && is_missed_by_both(group, peer, context);
        facts.set(Unheard, is_unheard(group, peer, context));
        facts.set(ContactLost, away > Some(rules.lost_contact) || missed_by_both || facts.has(Unheard));
        facts.set(CannotWrite, write_error(group, peer, context).is_some());

        facts.set(AnswersAsMember, peer.answer == Answer::Member);
        let listed_well = peer.row.as_ref().is_some_and(|row| !row.offline && !row.offline_unreadable);
        // A leader calls a peer current for 10 s after the last contact.
        let is_recent = peer.leader_heard.is_none_or(|ago| ago <= rules.lost_contact_silent);
        facts.set(InContact, peer.leader || (listed_well && peer.contact == Contact::Fresh && is_recent));
        facts.set(LameDuck, is_lame_duck(group, peer, context));
        facts.set(
            FlagIsNew,
            shown.flag_epochs < STANDING_EPOCHS_MIN && !(facts.has(LameDuck) && facts.has(Announced)),
        );
        facts.set(Absent, shown.absent_epochs >= STANDING_EPOCHS_MIN);
        // It may have been started again while we did not watch.
        facts.set(MayBeBack, shown.leader_still_hears && !peer.watched_since_heard);
        // A server may pause for `--lost-contact-silent`, even if that is longer than `--lost-contact`.
        let pause = rules.lost_contact_silent;
        facts.set(MayPause, pause > rules.lost_contact && away.is_some_and(|away| away <= pause));
        let unanswered =
            |all: Streak| all.until.since(all.since.max(shown.statsz_until.unwrap_or(all.since)));
        facts.set(SilenceIsBrief, shown.silence.is_some_and(|silence| unanswered(silence) <= pause));
        // Members give up a leader that is gone. If they still follow one, they hear it, and it has a majority.
        facts.set(Unled, lasts(group.leaderless, LEADERLESS_MIN) && !group.followed);
        facts.set(QuorumGone, group.quorum_gone());
        facts.set(ContactLostEarlier, shown.contact_lost_earlier);
        let mut case = Self { group, peer, context, facts };
        if is_mute {
            case.add_our_path();
        }
        case.facts.set(Looping, case.is_looping());
        Self { facts: case.facts.combined(), ..case }
    }

    /// Adds what is known of the path between us and a peer that does not answer.
    fn add_our_path(&mut self) {
        let Self { group, peer, context: &Context { history, rules, .. }, .. } = *self;
        let (shown, own) = (&peer.symptoms, history.own_server(group).map(|own| own.id));
        let was_down = shown.routes_closed || shown.flag_announced;
        self.facts.set(WeAreCutOff, history.started_alone(group).is_some() && !was_down);
        // META_104 reports the route, in the same words from every server.
        let lacks_route = history.mesh(group).zip(own).is_some_and(|(mesh, own)| mesh.lacks(own, peer.id));
        let votes = shown.leader_still_hears && peer.leader_heard.is_some_and(|ago| ago <= HEARD_LATELY);
        self.facts.set(RouteMissing, lacks_route && votes && meta_104::CHECK.is_chosen(rules));
        let sends = !shown.still_receive.is_empty() || history.is_flooding(group, peer);
        let is_reached =
            history.is_within_reach(group, peer) && deaf_end(group, peer, self.context).is_none();
        self.facts.set(Busy, (sends || peer.has_other_sign_of_life()) && is_reached);
        self.facts.set(CatchingUp, is_behind_a_catch_up(group, peer, self.context));
        self.facts.set(StillSending, may_miss_heartbeats(peer));
    }

    /// Whether the peer has an open alert that its next crash would open again.
    fn is_looping(&self) -> bool {
        let Self { group, peer, context, .. } = *self;
        context.history.restarts(group).is_some_and(|restarts| restarts.is_unstable(peer.id, context.now))
            && meta_103::CHECK.is_chosen(context.rules)
            && context.is_open(&Finding::new(&super::CHECK, group, Some(peer.id), Verdict::Unknown))
    }
}

/// Returns the error with which the peer says that it cannot write its meta log. The text may be empty.
pub(super) fn write_error<'a>(group: &GroupView, peer: &PeerView, context: &Context<'a>) -> Option<&'a str> {
    let answers = peer.answer != Answer::None || peer.symptoms.answers_statsz;
    context.history.meta_health(group, peer.id).filter(|_| answers && peer.member)?.write_error()
}

/// Whether a peer that answers us has been out of contact with its leaders for too long.
fn is_unheard(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let limit = context.rules.lost_contact;
    // No list shows the contact if the leader is hidden from us, but a server without JetStream has none.
    if group.followed && peer.member && peer.answer == Answer::Disabled {
        let off_for = peer.symptoms.down_since.map(|since| context.now.since(since));
        return off_for > Some(limit * LOST_CONTACT_ALONE_FACTOR) && !peer.symptoms.said_removed;
    }
    // A peer that has only just returned is heard with the next heartbeat, however old the last contact is.
    let watched = context.history.unheard_for(group, peer.id).filter(|watched| *watched >= STANDSTILL_MIN);
    let Some(watched) = watched else { return false };
    let away = if let Contact::Away(away) = peer.contact { away } else { Duration::ZERO };
    let back = peer.back_since.max(context.history.restarted_at(group, peer.id));
    if back.is_some_and(|back| context.now.since(back) < away) {
        // The leader's figure includes its absence, and a server that starts says itself that it has no leader.
        return watched > limit * LOST_CONTACT_ALONE_FACTOR;
    }
    let factor = if says_it_is_out(group, peer, context) { 1 } else { LOST_CONTACT_ALONE_FACTOR };
    watched.max(away) > limit * factor
}

/// Whether the peer itself says that it does not follow the leader, in `JSZ` or when it is asked.
pub(super) fn says_it_is_out(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let named = peer.name.as_ref().and_then(|name| group.named_leaders.get(name));
    let leader = group.authority.as_ref().map(|leader| &leader.name);
    named.is_some_and(|named| named.as_ref() != leader)
        || peer.answer == Answer::Standalone
        || context.history.meta_health(group, peer.id).is_some_and(MetaHealth::is_out)
}

/// Whether the peer still answers in lame duck mode. If we began to listen after the announcement, only the flag
/// shows that, unless an earlier run has left it behind.
fn is_lame_duck(group: &GroupView, peer: &PeerView, context: &Context<'_>) -> bool {
    let Some(load) = &peer.load else { return false };
    match peer.symptoms.announced {
        Some((at, kind)) => kind == AnnouncementKind::Lameduck && at <= context.opened,
        None => {
            peer.contradicts_its_flag()
                && answers_in_lame_duck_mode(load.version.as_str())
                && !has_returned(group, peer, STARTING_MAX, context)
        }
    }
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

//! The table of likely causes for an offline peer. The first matching row gives the cause and its reasons.

use super::examine::ExaminedPeer;
use super::facts::{Fact, Fact::*, Facts};
use super::reasons::*;
use crate::decide::check::ProbableCause::{self, Plain};
use crate::decide::check::unreachable::disconnected_own_server;
use crate::message::CauseKind as Kind;
use crate::observe::view::{Answer, MetaHealth, ROUTE_TIMEOUT_MIN, Route};

#[rustfmt::skip]
pub(super) const CAUSES: &[CauseRule] = &[
    //    probable cause                     needs all of                            unless one of
    //        reasons
    cause(Plain(Kind::DamagedId),            &[InvalidId],                           &[],
              &[|_| sentence("its peer ID is invalid (a valid ID has eight letters and digits)")]),
    cause(ProbableCause::CannotWrite,        &[CannotWrite],                         &[],
              &[failed_write, |it| it.peer.symptoms.silence.and_then(|_| silence(it)), still_leads, contact_lost]),
    cause(ProbableCause::ListDisputed,       &[LeaderRepliesConflict],               &[],
              &[conflicting_responses, responds]),
    cause(Plain(Kind::Unlisted),             &[RunsUnlisted],                        &[],
              &[follows_leader, not_in_list]),
    cause(ProbableCause::LameDuck,           &[LameDuck],                            &[],
              &[lame_duck, responds]),
    cause(Plain(Kind::FlagContradicted),     &[FlagContradicted],                    &[],
              &[flagged_in_contact, responds]),
    cause(Plain(Kind::JetstreamDisabled),    &[RespondsAsDisabled],                  &[],
              &[jetstream_off, storage_full, contact_lost, off_since_restart]),
    cause(ProbableCause::Standalone,         &[RespondsAsStandalone],                &[],
              &[|_| sentence("it responds as a standalone server")]),
    cause(ProbableCause::Renamed,            &[NewNamesRespond],                     SIGNS_OF_LIFE,
              &[silence, new_names]),
    cause(ProbableCause::WatcherIsolated,    &[OwnServerIsolated],                   &[StopAnnounced],
              &[silence, own_server_isolated]),
    cause(ProbableCause::WithoutRoutes,      &[RespondsDirectly],                    &[RespondsToJsz],
              &[responds_directly, |_| sentence("no responding server has a route to it")]),
    cause(Plain(Kind::Ghost),                &[LongGone],                            SIGNS_OF_LIFE,
              &[long_gone]),
    cause(Plain(Kind::Replaced),             &[HasSuccessor],                        SIGNS_OF_LIFE,
              &[silence, successors]),
    cause(Plain(Kind::Stopping),             &[OrderlyStop],                         &[],
              &[stop_announced]),
    cause(Plain(Kind::DownBeforeTerm),       &[FlaggedOffline, NeverHeard],          &[RespondsToJsz],
              &[before_term, silence]),
    cause(Plain(Kind::MonitoringStuck),      &[Stuck],                               &[LeaderLostContact],
              &[silence, leader_hears, traffic_on_routes, only_statsz]),
    cause(ProbableCause::Overloaded,         &[OverloadedLeader],                    &[],
              &[silence, routes_held, |_| sentence("it is still sending hundreds of messages a second")]),
    cause(ProbableCause::CutOffFromLeader,   &[RespondsToStatsz, RespondsButCutOff], &[RespondsToJsz],
              &[only_statsz, contact_lost]),
    cause(Plain(Kind::MonitoringStuck),      &[RespondsToStatsz],                    &[RespondsToJsz],
              &[silence, leader_hears, only_statsz]),
    cause(ProbableCause::Busy,               &[SlowToRespond],                       &[LeaderLostContact],
              &[silence, leader_hears, routes_held, traffic_on_routes]),
    cause(Plain(Kind::HiddenFromUs),         &[OtherSignOfLife],                     &[RespondsToJsz],
              &[silence, leader_hears, has_routes]),
    cause(Plain(Kind::PartlyCutOff),         &[LeaderLostContact, TrafficOnRoutes],  &[RespondsToJsz],
              &[silence, contact_lost, traffic_on_routes]),
    cause(Plain(Kind::FrozenOrPartitioned),  &[RoutesHeld],                          &[RespondsToJsz],
              &[silence, contact_lost, routes_held, no_heartbeats]),
    cause(Plain(Kind::FrozenOrPartitioned),  &[RoutesWentStale],                     &[RespondsToJsz],
              &[silence, contact_lost,
                |_| sentence("its routes stayed open until they timed out, which rules out a process crash")]),
    cause(Plain(Kind::Crashed),              &[RoutesClosed, ClosingMeansCrash],     &[RespondsToJsz],
              &[silence, closed_unannounced]),
    cause(Plain(Kind::CrashedOrUnreachable), &[RoutesClosed],                        &[RespondsToJsz],
              &[silence, routes_closed]),
    cause(Plain(Kind::CrashedOrUnreachable), &[],                                    &[RespondsToJsz],
              &[silence, no_stop_announced, contact_overdue, flagged_by_peers]),
    cause(Plain(Kind::Unknown),              &[ComingBack],                          &[RespondsButCutOff],
              &[|_| sentence("it is responding again, but the leader has not heard from it yet")]),
    cause(ProbableCause::CutOffFromLeader,   &[LeaderLostContact],                   &[],
              &[|_| sentence("it responds to metawatch, but the leader has no contact with it"),
                own_view_of_leader]),
    cause(ProbableCause::CrashLoop,          &[InCrashLoop],                         &[],
              &[|_| sentence("it has not yet stayed up for twice the interval between its last restarts")]),
];
const OTHERWISE: CauseRule = cause(Plain(Kind::Unknown), &[], &[], &[|_| sentence("the cause is unknown")]);
/// The facts that show that a peer is alive. Each rules out the causes that assume that it is gone for good:
/// renamed, dead or replaced.
const SIGNS_OF_LIFE: &[Fact] = &[RespondsToJsz, OtherSignOfLife, TrafficOnRoutes];

/// A row of [`CAUSES`].
pub(super) struct CauseRule {
    pub(super) probable_cause: ProbableCause,
    pub(super) needs: Facts,
    pub(super) unless: Facts,
    reasons: &'static [Reason],
}

const fn cause(
    probable_cause: ProbableCause,
    needs: &[Fact],
    unless: &[Fact],
    reasons: &'static [Reason],
) -> CauseRule {
    CauseRule { probable_cause, needs: Facts::of(needs), unless: Facts::of(unless), reasons }
}

/// Returns the probable cause for a suspected or offline peer, the reasons, and a custom headline if the
/// default one would mislead.
pub(super) fn most_likely(examined: &ExaminedPeer<'_>) -> (ProbableCause, Vec<String>, Option<String>) {
    let facts = examined.facts | cause_facts(examined);
    let rule = CAUSES.iter().find(|rule| facts.matches(rule.needs, rule.unless)).unwrap_or(&OTHERWISE);
    let reasons = rule.reasons.iter().filter_map(|reason| reason(examined));
    let because = reasons.chain(removal_not_agreed(examined)).collect();
    let headline =
        headline(rule.probable_cause, examined).map(|text| format!("{} {text}", examined.peer.label()));
    (rule.probable_cause, because, headline)
}

/// Returns the facts that are only needed to distinguish causes. They are not computed for healthy peers.
fn cause_facts(examined: &ExaminedPeer<'_>) -> Facts {
    let ExaminedPeer { group, peer, context, .. } = *examined;
    let (symptoms, history) = (&*peer.symptoms, context.history);
    let responds = peer.answer != Answer::None;
    let routes = &history.trackers(group, peer).routes;
    let has_route = symptoms.routes.values().any(|route| *route == Route::Held) && routes.are_established();
    let health = history.meta_health(group, peer.id);
    let direct = health.filter(|own| !has_route && own.replies_directly(peer, routes.went_stale));
    Facts::default()
        .with(RespondsToJsz, responds)
        .with(RespondsAsDisabled, peer.answer == Answer::Disabled)
        .with(RespondsToStatsz, symptoms.answers_statsz)
        .with(RespondsDirectly, direct.is_some())
        .with(
            RespondsAsStandalone,
            peer.answer == Answer::Standalone || (!responds && direct.is_some_and(MetaHealth::is_standalone)),
        )
        .with(TrafficOnRoutes, !symptoms.still_receive.is_empty())
        .with(InvalidId, !peer.id.is_valid())
        .with(FlagContradicted, peer.contradicts_its_flag())
        .with(LongGone, long_gone(examined).is_some())
        .with(HasSuccessor, successors(examined).is_some())
        .with(OrderlyStop, symptoms.announced.is_some() || (symptoms.flag_announced && !responds))
        .with(NeverHeard, peer.row.is_some() && peer.last_heard.is_none() && peer.leader_heard.is_none())
        .with(RoutesHeld, symptoms.routes_held)
        .with(RoutesWentStale, routes.went_stale)
        .with(RoutesClosed, symptoms.routes_closed)
        .with(ClosingMeansCrash, closing_means_crash(examined))
        .with(ComingBack, peer.is_coming_back(context.now))
        .with(OverloadedLeader, group.silent_leader == Some(peer.id) && history.is_flooding(group, peer))
        .with(NewNamesRespond, new_names(examined).is_some())
        .with(
            LeaderRepliesConflict,
            examined.has(RespondsAsPeer) && history.has_conflicting_leader_replies(group),
        )
}

fn closing_means_crash(examined: &ExaminedPeer<'_>) -> bool {
    let ExaminedPeer { group, peer, context, .. } = *examined;
    // If we weren't watching when the peer went down, we may have missed its shutdown event. The leader flags
    // every peer that sends one, so an unflagged peer did not announce a stop.
    let is_unflagged = peer.row.as_ref().is_some_and(|row| !row.offline);
    let unannounced = peer.watched_since_heard || (is_unflagged && !may_have_timed_out(examined));
    let routes = &context.history.trackers(group, peer).routes;
    let were_closed_early = routes.closed_at_survivor && !routes.outlived_pings;
    unannounced && were_closed_early && peer.symptoms.gateways.is_empty() && !has_reopened(peer)
}

/// Whether the peer has been gone for so long that its routes would have timed out even without a crash.
fn may_have_timed_out(examined: &ExaminedPeer<'_>) -> bool {
    let heard = last_sign_of_life(examined).map(|at| examined.context.now.since(at));
    heard.into_iter().chain(examined.peer.leader_heard).min().is_none_or(|ago| ago >= ROUTE_TIMEOUT_MIN)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the usual headline fits the others")]
fn headline(probable_cause: ProbableCause, examined: &ExaminedPeer<'_>) -> Option<String> {
    match probable_cause {
        ProbableCause::ListDisputed => {
            Some(format!("is responding, but {}", conflicting_responses(examined)?))
        }
        ProbableCause::WatcherIsolated | Plain(Kind::HiddenFromUs) if examined.has(OwnServerIsolated) => {
            Some(format!("is unreachable ({})", own_server_isolated(examined)?))
        }
        Plain(Kind::HiddenFromUs) => {
            let own = disconnected_own_server(examined.group, examined.peer, examined.context)?.label();
            Some(format!("is in contact with the leader, but its route to {own} is probably down"))
        }
        Plain(Kind::MonitoringStuck) if examined.has(Stuck) => sentence("is stuck (hung disk or overload)"),
        ProbableCause::Busy | ProbableCause::Overloaded => {
            sentence("is running, but not responding in time (probably overloaded)")
        }
        ProbableCause::LameDuck if examined.has(StopAnnounced) => sentence("is stopping (lame duck mode)"),
        ProbableCause::LameDuck => sentence("is stopping (probably in lame duck mode)"),
        // The response may come from another server with the same name, so don't claim that the peer is
        // running.
        ProbableCause::CutOffFromLeader
            if examined.has(RespondsButCutOff) && !examined.has(RespondsAsPeer) =>
        {
            sentence("is offline (the leader has lost contact with it)")
        }
        ProbableCause::CutOffFromLeader => sentence("is running, but the leader has lost contact with it"),
        ProbableCause::CannotWrite => sentence("cannot write to its disk"),
        Plain(Kind::JetstreamDisabled) if examined.has(OutOfStorage) => {
            sentence("has a full disk and has disabled JetStream")
        }
        ProbableCause::WithoutRoutes => sentence("is running, but has no routes to the other servers"),
        ProbableCause::Standalone => sentence("is running without its cluster block"),
        ProbableCause::Renamed => sentence("is offline (probably renamed)"),
        ProbableCause::CrashLoop => sentence("is running again, but is in a crash loop"),
        _ => None,
    }
}

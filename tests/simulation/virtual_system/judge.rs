//! The test oracle, which tracks the system's true state and compares the published events with it.

use std::collections::BTreeMap;
use std::fmt;

use super::explanations::{Past, wrong_advice};
use super::limits::LIMITS;
use super::raft::ELECTION_MAX;
use super::system::{Ms, SERVERS_MAX, System, TICK};
use super::trial::{Fault, FaultKind, Trial};
use super::watcher::{EpochEvents, LATE_MAX};
use crate::message::{Event, Reason, State};
use crate::pipeline::Pipeline;

/// A peer must be back for this long before its absence counts as over, because the leader needs up to one
/// Raft heartbeat to notice the return.
const RETURNS_AFTER: Ms = 1_100;
/// How stale an epoch's data may be. The offline flag remains for up to 0.8 s after a peer returns.
const OUTDATED_MAX: Ms = 1_500;
/// The stricter alert deadline for a single fault only applies if no other fault has been active for this
/// long.
const CALM_MIN: Ms = 60_000;
/// How long before an alert its reported cause may have happened. A leader keeps listing a silent peer as
/// current for 10 s.
const CAUSE_AGE_MAX: Ms = 10_000;
/// Once a group has had no leader for this long, the lost quorum is enough evidence to confirm a silent peer
/// as offline.
const LEADERLESS_SUFFICES: Ms = 9_000;

/// The guarantees about alerts that every trial must meet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Rule {
    NoFalseCritical,
    EveryFaultIsCritical,
    AbsentPeerPages,
    ResolutionNeedsEvidence,
    AllAlertsResolve,
    EventsAreInOrder,
    CausesAreTrue,
    AdviceDoesNoHarm,
}

#[derive(Clone, Debug)]
pub(super) struct Violation {
    pub(super) rule: Rule,
    pub(super) at: Ms,
    pub(super) what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {:.1} s: {}", self.rule, self.at as f64 / 1_000.0, self.what)
    }
}

/// A period in which a condition held, such as a server being absent. A short interruption doesn't start a
/// new period.
#[derive(Clone, Copy, Default, Debug)]
struct Period {
    began: Ms,
    until: Ms,
    holds: bool,
}

impl Period {
    fn record(&mut self, holds: bool, now: Ms, gap: Ms) {
        if holds {
            if self.until == 0 || now > self.until + gap {
                self.began = now;
            }
            self.until = now;
        }
        self.holds = holds;
    }

    /// Returns the length of the latest period, unless it ended before `since`.
    fn duration(self, since: Ms) -> Option<Ms> {
        (self.until > 0 && self.until >= since).then(|| self.until + TICK - self.began)
    }
}

/// The real state of a server.
#[derive(Clone, Copy, Default)]
struct Truth {
    away: Period,
    /// How long the server must be absent before a critical alert is justified. If the absence has several
    /// causes, the shortest of their limits applies.
    least: Ms,
    /// The period in which the server has not responded as a working peer.
    silent: Period,
    /// Whether the watcher missed the server's latest response although the server was healthy, for example
    /// because the response was lost.
    unheard: bool,
    /// How long the server has been absent while the watcher could continuously reach one leader. An alert
    /// must fire before this exceeds `critical_within`.
    due: Ms,
    /// Like `due`, for a server that responds but has stopped its Raft node or is partitioned from the
    /// leader.
    due_while_responding: Ms,
    /// How long the server has been out of the group without a critical alert, while the watcher could see
    /// the group.
    unpaged: Ms,
    /// Whether META_001 is firing for the server.
    is_critical: bool,
    past: Past,
    /// The start time of the last epoch before the server's alert opened, or `None` if no alert is open.
    alerted_after: Option<Ms>,
}

/// The last published state of the alert about one peer or group.
struct Alert {
    incident: String,
    state: State,
}

pub(super) struct Judge {
    interval: Ms,
    slowest: Ms,
    /// Whether the trial has no lost or slow responses and no late polls, which the stricter alert deadline
    /// requires.
    is_prompt: bool,
    /// When the last epoch opened.
    polled_at: Ms,
    faults: Vec<Fault>,
    servers: [Truth; SERVERS_MAX],
    leaderless: Period,
    /// The last time at which the group had a leader that the watcher could know about.
    led_at: Ms,
    /// The last server that led a majority, and the last time at which it did.
    last_leader: (usize, Ms),
    /// The last time at which the group had no quorum but seemed to work, because the reachable peers still
    /// followed a leader that the watcher could not reach.
    misled_at: Ms,
    disagreement: Period,
    /// The leader and the watcher's server at the previous tick, for detecting a change of either.
    stays: (Option<usize>, Option<usize>),
    quorum_due: Ms,
    quorum_is_critical: bool,
    alerts: BTreeMap<(String, String), Alert>,
    sequences: BTreeMap<String, u64>,
    broken: Option<Violation>,
    pub(super) counts: Counts,
}

/// How many epochs and alerts a trial had.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Counts {
    pub(super) epochs: u64,
    pub(super) critical: u64,
    pub(super) suspected: u64,
}

impl Counts {
    pub(super) fn add(&mut self, other: Self) {
        self.epochs += other.epochs;
        self.critical += other.critical;
        self.suspected += other.suspected;
    }
}

impl Judge {
    pub(super) fn new(trial: &Trial) -> Self {
        Self {
            interval: trial.interval,
            slowest: slowest(trial.faults.iter(), None).max(if trial.lossy > 0 {
                LATE_MAX
            } else {
                trial.delay
            }),
            is_prompt: trial.lossy == 0
                && slowest(trial.faults.iter(), None).max(trial.delay + trial.late) < TICK,
            polled_at: 0,
            faults: trial.faults.clone(),
            servers: [Truth::default(); SERVERS_MAX],
            leaderless: Period::default(),
            led_at: 0,
            last_leader: (0, 0),
            misled_at: 0,
            disagreement: Period::default(),
            stays: (None, None),
            quorum_due: 0,
            quorum_is_critical: false,
            alerts: BTreeMap::new(),
            sequences: BTreeMap::new(),
            broken: None,
            counts: Counts::default(),
        }
    }

    /// Records whether a server's response reaches the watcher in time.
    pub(super) fn record_response(&mut self, who: usize, arrives: bool) {
        self.servers[who].unheard = !arrives;
    }

    /// Records the system's true state, and checks that no critical alert is overdue. `from` is the server
    /// that the watcher is connected to.
    pub(super) fn tick(&mut self, system: &System, from: Option<usize>) {
        let now = system.now;
        let leader = system.leader();
        let sees_leader =
            from.zip(leader).is_some_and(|(from, leader)| system.is_open(from, leader) && system.runs(from));
        let gap = self.interval + RETURNS_AFTER;
        self.leaderless.record(!sees_leader, now, gap);
        self.disagreement.record(disagree(system), now, gap);
        let unled = self.leaderless.holds && now >= self.leaderless.began + LEADERLESS_SUFFICES;
        let stays = sees_leader && self.stays == (leader, from);
        self.stays = (leader, from);
        self.tick_quorum(system, leader, from);
        let critical_within = self.critical_within(now);
        for who in 0..system.servers.len() {
            let server = &system.servers[who];
            let truth = &mut self.servers[who];
            let heard = from.is_some_and(|from| system.is_open(from, who));
            let led = leader.is_some_and(|leader| system.is_open(leader, who));
            let lost = (leader.is_some() && !led) || (!heard && !sees_leader);
            let away = !system.takes_part(who) || lost || server.lingers || server.write_failed;
            truth.past.tick(system, who, (!heard || away) && is_disconnected(system, who, from), led);
            let before = truth.away;
            truth.away.record(away, now, RETURNS_AFTER);
            if away {
                let least =
                    if server.announced || server.write_failed || (system.runs(who) && !server.jetstream) {
                        0
                    } else if is_disconnected(system, who, from) {
                        if truth.unheard { LIMITS.crash_after_lost_answers } else { LIMITS.crash }
                    } else if unled {
                        LIMITS.pause_without_a_leader
                    } else {
                        LIMITS.pause
                    };
                truth.least = if truth.away.began == before.began { truth.least.min(least) } else { least };
            } else if !heard || from.is_some_and(|from| !system.runs(from)) {
                truth.unheard = true;
            }
            let responds = system.runs(who) && server.jetstream && heard;
            // A stopped Raft node only becomes detectable once the leader has not heard from it for a while.
            let has_stopped = server.has_stopped_raft() && now > truth.away.began + LIMITS.single_fault;
            truth.silent.record(!responds || has_stopped, now, 0);
            let is_in_group = leader.is_some_and(|leader| system.servers[leader].raft.is_peer(who));
            let gone = !(responds || (led && system.takes_part(who)));
            truth.due = if gone && is_in_group && stays { truth.due + TICK } else { 0 };
            if truth.due > critical_within && !truth.is_critical {
                let what = format!("{} has been away for {} ms, and is not critical", server.name, truth.due);
                self.broken.get_or_insert(Violation { rule: Rule::EveryFaultIsCritical, at: now, what });
            }
            self.check_absent_peer(system, who, (leader, from), responds && is_in_group && stays);
        }
    }

    /// Checks the time limits for alerting on a peer that takes no part in Raft, even if it still responds.
    fn check_absent_peer(
        &mut self,
        system: &System,
        who: usize,
        (leader, from): (Option<usize>, Option<usize>),
        is_listed: bool,
    ) {
        let (server, slack) = (&system.servers[who], self.critical_within(system.now) - LIMITS.single_fault);
        let votes = system.takes_part(who) && leader.is_some_and(|leader| system.is_open(leader, who));
        // Before 2.10.26, no endpoint shows a leader's write error. The simulated versions are all 2.x.1, so
        // expect the error from 2.11 on.
        let reports_error = server.write_failed && server.minor >= 11;
        let is_peer = system.committed_peers() & (1 << who) != 0;
        let is_watched = from.is_some_and(|from| {
            let is_reachable_peer =
                |any: usize| system.committed_peers() & (1 << any) != 0 && system.runs(any);
            system.runs(from)
                && (0..system.servers.len()).any(|any| is_reachable_peer(any) && system.is_open(from, any))
        });
        let truth = &mut self.servers[who];
        let is_due = is_listed && (!votes || reports_error) && !truth.is_critical;
        truth.due_while_responding = if is_due { truth.due_while_responding + TICK } else { 0 };
        let is_unpaged = is_peer && is_watched && !votes && !truth.is_critical && !self.quorum_is_critical;
        truth.unpaged = if is_unpaged { truth.unpaged + TICK } else { 0 };
        let limit =
            if reports_error { LIMITS.write_error } else { LIMITS.unheard } + 2 * self.interval + slack;
        let (rule, lasted) = match () {
            () if truth.due_while_responding > limit => {
                (Rule::EveryFaultIsCritical, truth.due_while_responding)
            }
            () if truth.unpaged > LIMITS.anything_else => (Rule::AbsentPeerPages, truth.unpaged),
            () => return,
        };
        let what = format!("{} has taken no part for {lasted} ms, and is not critical", server.name);
        self.broken.get_or_insert(Violation { rule, at: system.now, what });
    }

    /// Returns the deadline for a critical alert, measured from the start of a fault. It is longer if faults
    /// overlap or responses are slow.
    fn critical_within(&self, now: Ms) -> Ms {
        let is_recent = |one: &&Fault| one.at <= now && now <= one.at + one.lasts + CALM_MIN;
        if self.is_prompt && self.faults.iter().filter(is_recent).count() == 1 {
            return LIMITS.single_fault + self.interval;
        }
        LIMITS.overlapping_faults + 3 * self.interval + (5 * self.slowest).min(LIMITS.slow_answers)
    }

    fn tick_quorum(&mut self, system: &System, leader: Option<usize>, from: Option<usize>) {
        let now = system.now;
        let reaches = |who| from.is_some_and(|from| system.runs(from) && system.is_open(from, who));
        // A former leader's peer list shows when it last had a majority. So once the watcher reaches that
        // server, it can learn of a quorum that it did not see at the time.
        self.last_leader = leader.map_or(self.last_leader, |leader| (leader, now));
        if reaches(self.last_leader.0) {
            self.led_at = self.last_leader.1;
        }
        // If no peer is reachable, none can report the lost leader, so the group counts as unreachable
        // (META_101), and no lost-quorum alert (META_006) is due.
        let is_reachable_peer = |who: &usize| {
            system.committed_peers() & (1 << who) != 0 && system.takes_part(*who) && reaches(*who)
        };
        let reachable_peers = || (0..system.servers.len()).filter(is_reachable_peer);
        if leader.is_some() || reachable_peers().next().is_none() {
            self.quorum_due = 0;
            return;
        }
        self.quorum_due += TICK;
        // In a one-way partition, followers still receive the leader's heartbeats and cannot tell that their
        // replies are lost. Even after the heartbeats stop, they report that leader until their election
        // timeout.
        let misleads = |hidden: usize| {
            let follows =
                |who: &usize| system.servers[*who].raft.leader == Some(hidden) && system.hears(*who, hidden);
            let needed = system.servers[hidden].raft.quorum() as usize - 1;
            system.takes_part(hidden)
                && !reaches(hidden)
                && reachable_peers().filter(follows).count() >= needed.min(reachable_peers().count()).max(1)
        };
        if (0..system.servers.len()).any(misleads) {
            self.misled_at = now;
        }
        let is_due = self.quorum_due > LIMITS.lost_quorum + 3 * self.interval
            && now > self.misled_at + ELECTION_MAX + 3 * self.interval + self.slowest;
        if is_due && !self.quorum_is_critical {
            let what = format!("nobody has led for {} ms, and META_006 is not critical", self.quorum_due);
            self.broken.get_or_insert(Violation { rule: Rule::EveryFaultIsCritical, at: now, what });
        }
    }

    /// Checks an epoch's events against the true state.
    pub(super) fn receive(&mut self, system: &System, reported: &EpochEvents) -> Result<(), Violation> {
        self.counts.epochs += 1;
        for outgoing in &reported.events {
            let event = &outgoing.event;
            self.record(system, event);
            let verdict = self.in_order(event).or_else(|| self.is_true(system, event, reported));
            if let Some((rule, why)) = verdict.or_else(|| self.is_explained(system, event, reported)) {
                let broken =
                    Violation { rule, at: reported.closed, what: format!("{why}: {}", event.summary) };
                self.broken.get_or_insert(broken);
            }
        }
        self.polled_at = reported.opened;
        self.broken.take().map_or(Ok(()), Err)
    }

    fn record(&mut self, system: &System, event: &Event) {
        let firing = event.state == State::Firing;
        match event.check.as_str() {
            "META_001" => {
                if let Some(who) = subject(system, event) {
                    let truth = &mut self.servers[who];
                    truth.is_critical = firing;
                    let is_open = event.state != State::Resolved;
                    truth.alerted_after = is_open.then(|| truth.alerted_after.unwrap_or(self.polled_at));
                }
            }
            "META_006" => self.quorum_is_critical = firing,
            _ => {}
        }
    }

    /// Checks that an alert's incidents don't overlap, and that the events of each are numbered without gaps.
    fn in_order(&mut self, event: &Event) -> Option<(Rule, &'static str)> {
        let peer = event.peer.as_ref().map(|peer| peer.id.clone()).unwrap_or_default();
        let sequence = self.sequences.entry(event.incident.clone()).or_default();
        *sequence += 1;
        let follows = event.seq == *sequence;
        let alert = Alert { incident: event.incident.clone(), state: event.state };
        let before = self.alerts.insert((event.check.to_string(), peer), alert);
        let open = before.filter(|before| before.state != State::Resolved);
        let why = match (&open, event.state) {
            _ if !follows => "a number is missing, or comes twice",
            (Some(before), _) if before.incident != event.incident => "another incident in one life",
            (None, State::Resolved) => "an end without a beginning",
            (Some(before), State::Suspected) if before.state == State::Firing => {
                "a fault is a suspicion again"
            }
            _ => return None,
        };
        Some((Rule::EventsAreInOrder, why))
    }

    fn is_true(
        &mut self,
        system: &System,
        event: &Event,
        reported: &EpochEvents,
    ) -> Option<(Rule, &'static str)> {
        let who = subject(system, event);
        let since = reported.opened.saturating_sub(OUTDATED_MAX);
        let begins = matches!(event.reason, Reason::Reported | Reason::Observed);
        self.counts.critical += u64::from(begins);
        self.counts.suspected += u64::from(event.reason == Reason::Suspected);
        let duration = |spell: Period, least| spell.duration(since).is_some_and(|duration| duration >= least);
        let is_recent =
            |fault: &&Fault| fault.at <= reported.closed && fault.at + fault.lasts + LIMITS.pause > since;
        let slow = slowest(self.faults.iter().filter(is_recent), who);
        match (event.check.as_str(), who) {
            ("META_001", Some(who)) if begins => {
                let truth = &self.servers[who];
                // If the leader itself flags the peer offline, the alert may fire immediately.
                let least = if event.reason == Reason::Reported { 0 } else { truth.least };
                // Allow an earlier alert if responses are slow, because to the watcher their delay looks like
                // part of the outage.
                let least = least.saturating_sub(slow);
                let healthy = !duration(truth.away, least);
                healthy.then_some((Rule::NoFalseCritical, "it takes part"))
            }
            ("META_006", _) if begins => {
                // A group of one cannot recover through an election, so the alert need not wait for one.
                let least = if system.committed_peers().count_ones() == 1 { 0 } else { LIMITS.no_quorum };
                // Allow an earlier alert if responses are slow, because a peer that has returned looks absent
                // until its response arrives.
                let least = least.saturating_sub(slow);
                let led = !duration(self.leaderless, least);
                led.then_some((Rule::NoFalseCritical, "somebody leads a majority"))
            }
            ("META_002", _) if begins => {
                let agreed = !duration(self.disagreement, LIMITS.different_leaders);
                agreed.then_some((Rule::NoFalseCritical, "the members agree"))
            }
            ("META_001", Some(who)) if matches!(event.reason, Reason::Recovered | Reason::Withdrawn) => {
                let silent = self.servers[who].silent;
                let gone = silent.holds && silent.began + 2 * TICK < reported.opened;
                gone.then_some((Rule::ResolutionNeedsEvidence, "it does not answer"))
            }
            ("META_001", Some(who)) if event.reason == Reason::Removed => {
                let is_in_group = system.committed_peers() & (1 << who) != 0;
                is_in_group.then_some((Rule::ResolutionNeedsEvidence, "it still is a member"))
            }
            ("META_006", _) if event.reason == Reason::Recovered => {
                let leaderless = self.led_at + OUTDATED_MAX < reported.opened;
                leaderless.then_some((Rule::ResolutionNeedsEvidence, "nobody leads"))
            }
            _ => None,
        }
    }

    fn is_explained(
        &self,
        system: &System,
        event: &Event,
        reported: &EpochEvents,
    ) -> Option<(Rule, &'static str)> {
        let truth = subject(system, event).map(|who| &self.servers[who]);
        let cause = truth.filter(|_| event.check == "META_001").and_then(|truth| {
            truth.past.wrong_cause(event, truth.alerted_after?.saturating_sub(CAUSE_AGE_MAX))
        });
        let since = reported.opened.saturating_sub(OUTDATED_MAX);
        let advice = wrong_advice(event, truth.map(|truth| &truth.past), since);
        cause.map(|why| (Rule::CausesAreTrue, why)).or(advice.map(|why| (Rule::AdviceDoesNoHarm, why)))
    }

    /// Checks that no alert is open at the end of a trial, when all faults are repaired. The exception is a
    /// group that has permanently lost its quorum because one of its last two peers was removed.
    pub(super) fn end(&self, system: &System, pipeline: &Pipeline) -> Result<(), Violation> {
        if self.quorum_is_critical && system.leader().is_none() {
            return Ok(());
        }
        let reported = ["META_001", "META_002", "META_006", "META_101"];
        let open = pipeline.alert_table().active().find(|alert| reported.contains(&alert.identity.check));
        let Some(alert) = open else { return Ok(()) };
        let what = format!(
            "{} {} is {} although all is well",
            alert.identity.check,
            alert.subject_name,
            alert.state.as_str()
        );
        Err(Violation { rule: Rule::AllAlertsResolve, at: system.now, what })
    }
}

/// Returns the longest response delay that these faults cause for `server`, or for any server if it is
/// `None`.
fn slowest<'a>(faults: impl Iterator<Item = &'a Fault>, server: Option<usize>) -> Ms {
    let slow = faults.filter_map(|fault| {
        let FaultKind::SlowResponses(who, ms) = fault.what else { return None };
        who.zip(server).is_none_or(|(who, server)| who == server).then_some(ms)
    });
    slow.max().unwrap_or(0)
}

/// Returns the server that an event is about. It matches by ID, because the name may be unknown after
/// restarts.
fn subject(system: &System, event: &Event) -> Option<usize> {
    let id = &event.peer.as_ref()?.id;
    system.servers.iter().position(|server| server.id == *id)
}

/// Whether no server that the watcher can reach has a route to this server.
fn is_disconnected(system: &System, who: usize, from: Option<usize>) -> bool {
    let is_heard = |other| system.runs(other) && from.is_none_or(|from| system.is_open(from, other));
    !(0..system.servers.len()).any(|other| other != who && is_heard(other) && system.holds_route(other, who))
}

/// Whether the running peers report different leaders.
fn disagree(system: &System) -> bool {
    let taking_part =
        (0..system.servers.len()).filter(|who| system.runs(*who) && system.servers[*who].jetstream);
    let mut named = taking_part.filter_map(|who| system.servers[who].raft.leader);
    named.next().is_some_and(|first| named.any(|other| other != first))
}

//! Keeps a rolling restart from paging once per server: during a grace period, the alert of a peer that
//! announced its stop is only a warning.
//!
//! Planned stops need no state besides their alerts. A META_001 alert that fires as a warning is a planned
//! stop, and its grace period counts from the alert's start. Alerts are replicated, so a takeover neither
//! ends nor extends the grace period.

use std::time::Duration;

use super::{Alert, AlertTable, Identity, Transition};
use crate::base::code;
use crate::base::rules::SILENCE_MIN;
use crate::base::stamp::{Stamp, human_duration};
use crate::decide::check::{self, Finding, PlannedStop, ProbableCause, Verdict, Witness};
use crate::message::{CauseKind, Grounds, Reason, Severity, State};
use crate::observe::view::{Answer, GroupView, History, PeerView, Route};

/// A server's last response can arrive this long after it announced its stop.
const LAST_RESPONSE_MAX: Duration = Duration::from_secs(1);

impl Alert {
    fn is_planned_stop(&self) -> bool {
        self.identity.check == code::META_001
            && self.state == State::Firing
            && self.worst == Severity::Warning
    }
}

impl AlertTable {
    /// Finds the planned stops among a group's findings, and lowers them to warnings during their grace
    /// period.
    pub(crate) fn grant_grace(
        &self,
        grace: Duration,
        group: &GroupView,
        history: &History,
        now: Stamp,
        results: &mut [Finding],
    ) {
        for index in 0..results.len() {
            let Some(stop) = self.stop(&results[index], group, history) else { continue };
            let state = self.state_of(&stop, grace, now, results);
            let finding = &mut results[index];
            let words = headline(state, &stop, finding);
            finding.problem.stop = Some(state);
            finding.severity =
                if matches!(state, PlannedStop::InGrace(_)) { Severity::Warning } else { Severity::Critical };
            finding.problem.words = Some(words);
        }
    }

    /// Escalates planned stops whose grace period is over, even if this epoch could not confirm the fault,
    /// for example because there is no leader or no connection.
    pub(crate) fn end_grace(&mut self, grace: Duration, findings: &[Finding], now: Stamp) -> Vec<Transition> {
        let planned = self.alerts.values_mut().filter(|alert| alert.is_planned_stop());
        let escalate = |alert: &mut Alert| {
            let is_own = |finding: &Finding| Identity::of(finding) == alert.identity;
            let index = check::position(findings, &alert.identity.group, is_own);
            let has_ended = match index.map(|index| &findings[index]) {
                Some(found) if found.verdict.is_well() => false,
                Some(found) if found.problem.stop.is_some() => found.severity == Severity::Critical,
                Some(_) | None => now.since(alert.since) >= grace,
            };
            has_ended.then(|| {
                alert.worst = Severity::Critical;
                alert.transition(Reason::Updated, index, now)
            })
        };
        planned.filter_map(escalate).collect()
    }

    /// Returns the announced stop that a META_001 result is about, unless its alert is critical already.
    fn stop<'a>(
        &'a self,
        result: &Finding,
        group: &'a GroupView,
        history: &'a History,
    ) -> Option<AnnouncedStop<'a>> {
        if result.verdict.is_well() || result.check != code::META_001 {
            return None;
        }
        let peer = group.peer(result.peer?)?;
        let open = self.get(&Identity::of(result)).filter(|alert| alert.is_open());
        let since = open.map(|alert| alert.since).or(result.problem.since)?;
        let planned = open.filter(|alert| alert.is_planned_stop());
        let (is_fault, is_lame_duck) = (
            result.verdict == Verdict::Fault,
            result.problem.probable_cause == Some(ProbableCause::LameDuck),
        );
        let stop = AnnouncedStop { group, history, peer, since, planned, is_fault, is_lame_duck };
        let begins = stop.is_fault
            && open.is_none_or(|alert| alert.severity() == Severity::Warning)
            && peer.has_announced_stop()
            && !result.problem.witnesses.contains(&Witness::OutOfStorage)
            && !stop.has_crashed();
        (begins || planned.is_some()).then_some(stop)
    }

    fn state_of(
        &self,
        stop: &AnnouncedStop<'_>,
        grace: Duration,
        now: Stamp,
        results: &[Finding],
    ) -> PlannedStop {
        let mut faults = results.iter().filter(|result| result.verdict == Verdict::Fault);
        // In a rolling restart, the previous server may respond again before the leader lists it as online.
        // It doesn't count as a second offline peer.
        let is_second = |other: &&Finding| {
            other.check == code::META_001
                && other.peer != Some(stop.peer.id)
                && !self.stop(other, stop.group, stop.history).is_some_and(|other| other.is_back())
        };
        let second = faults.clone().find(is_second).and_then(|other| other.peer);
        // After a peer removal, the group's size shrinks one epoch before the removed peer's alert resolves.
        let needs_all = stop.peer.member
            && stop.group.size.zip(stop.group.quorum).is_some_and(|(size, quorum)| size <= quorum);
        let is_overdue = now.since(stop.since) >= grace;
        match () {
            () if stop.has_crashed() => PlannedStop::FailedAfterRestart,
            () if stop.is_fault && !stop.is_back() && stop.is_repeated() => PlannedStop::Repeated,
            () if is_overdue && (stop.is_fault || !stop.is_back()) => PlannedStop::Overdue(grace),
            () if stop.is_back() => PlannedStop::InGrace(grace),
            () if needs_all || faults.any(|fault| fault.check == code::META_006) => PlannedStop::QuorumLost,
            () => second.map_or(PlannedStop::InGrace(grace), PlannedStop::NotAlone),
        }
    }
}

fn headline(state: PlannedStop, stop: &AnnouncedStop<'_>, finding: &Finding) -> String {
    // If the server responds again or its grace period has expired, the announced stop may no longer be the
    // reason why it is offline.
    let has_other_cause = finding.cause().is_some_and(|cause| match state {
        _ if cause == CauseKind::Stopping => false,
        PlannedStop::Overdue(_) => true,
        PlannedStop::InGrace(_)
        | PlannedStop::FailedAfterRestart
        | PlannedStop::Repeated
        | PlannedStop::QuorumLost
        | PlannedStop::NotAlone(_) => stop.peer.answer != Answer::None && cause != CauseKind::Unknown,
    });
    let rest = match state {
        PlannedStop::InGrace(grace) => format!(". You will be paged after {} offline", human_duration(grace)),
        PlannedStop::Overdue(grace) if has_other_cause => {
            format!(", and its grace period of {} has expired", human_duration(grace))
        }
        PlannedStop::Overdue(grace) => format!(", not back within {}", human_duration(grace)),
        PlannedStop::FailedAfterRestart => ", and it failed after its restart".to_owned(),
        PlannedStop::Repeated => ", and has been stopped repeatedly".to_owned(),
        PlannedStop::QuorumLost => ", and the quorum is lost".to_owned(),
        PlannedStop::NotAlone(other) => format!(", and {} is offline too", stop.group.label_of(other)),
    };
    let name = stop.peer.label();
    if has_other_cause || stop.is_lame_duck {
        format!("{}{rest}", check::offline(&name, Some(finding)))
    } else {
        format!("{name} is offline (stopped){rest}")
    }
}

struct AnnouncedStop<'a> {
    group: &'a GroupView,
    history: &'a History,
    peer: &'a PeerView,
    since: Stamp,
    /// The peer's alert as of the last epoch, if that is already a planned stop.
    planned: Option<&'a Alert>,
    is_fault: bool,
    is_lame_duck: bool,
}

impl AnnouncedStop<'_> {
    fn is_back(&self) -> bool {
        let lives = self.peer.has_other_sign_of_life() && !self.peer.symptoms.flagged;
        (self.peer.answer == Answer::Member || lives || self.is_only_late()) && !self.is_lame_duck
    }

    /// Whether the restarted server has missed this poll, but nothing shows that it is down again. A poll
    /// doesn't wait for a server that has only just returned, and a leader in another cluster keeps it flagged
    /// until its gateway connects.
    fn is_only_late(&self) -> bool {
        let symptoms = &self.peer.symptoms;
        let is_silent = symptoms.silence.is_some_and(|silence| silence.duration() >= SILENCE_MIN);
        let is_down = (is_silent || self.has_no_routes()) && !symptoms.answers_statsz;
        // Require a fault, so that the grace period still expires while we cannot poll at all.
        self.is_fault && self.peer.answer == Answer::None && self.has_restarted() && !is_down
    }

    fn has_no_routes(&self) -> bool {
        let routes = &self.peer.symptoms.routes;
        !routes.is_empty() && routes.values().all(|route| *route == Route::Lost)
    }

    /// Whether a new process of the server has responded since the announced stop.
    fn has_restarted(&self) -> bool {
        // Detect a restart by a new server ID, because response times inherited from another watcher are only
        // approximate. While the peer is flagged offline, we must have seen the ID change, because the first
        // ID that we see may still be the old process in lame duck mode.
        let new_run = if self.peer.symptoms.flagged {
            self.history.restarted_at(self.group, self.peer.id)
        } else {
            self.history.run_first_heard(&self.group.domain, self.peer.id)
        };
        self.planned.is_some()
            && new_run.is_some_and(|at| at > self.since)
            && self.peer.symptoms.announced.is_none()
            && self.peer.last_heard.is_some_and(|heard| heard.since(self.since) > LAST_RESPONSE_MAX)
    }

    fn is_repeated(&self) -> bool {
        self.history.restarts(self.group).is_some_and(|all| all.announced.are_repeated(self.group, self.peer))
    }

    /// Whether the server restarted after its announced stop, and then went down again without an
    /// announcement.
    fn has_crashed(&self) -> bool {
        // The leader clears the `offline` flag when the server opens a route. The flag must be clear in two
        // epochs, because the peer list and the routes are not read at the same moment.
        let is_unflagged = self.peer.row.as_ref().is_some_and(|row| !row.offline)
            && self.planned.is_none_or(|alert| alert.grounds != Some(Grounds::Reported));
        let is_gone = self.is_fault && self.peer.answer == Answer::None && !self.is_back();
        is_gone && (self.has_restarted() || (is_unflagged && self.has_no_routes()))
    }
}

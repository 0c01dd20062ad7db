//! How a watcher becomes active: it waits for its turn, announces itself as a candidate, and takes over
//! unless a better candidate appears. Once active, it names standbys, and resigns in favor of a working
//! standby if it can't poll, publish or save its state.

use std::time::Duration;

use super::timing::SETTLE;
use super::{Election, LEADERLESS_UNITS_MAX, Notice, PeerMessage, Role};
use crate::base::stamp::Stamp;
use crate::publish::replicated_state::COUNT_MAX;

impl Election {
    /// While no watcher is active: waits for our turn, becomes a candidate, and then takes over or yields to
    /// a better candidate.
    pub(super) fn contend(&mut self, now: Stamp) {
        let since = *self.leaderless_since.get_or_insert(now);
        let limit = self.timing.unit * LEADERLESS_UNITS_MAX + self.timing.spread(self.watchers);
        // Measure the time without an active watcher from when our connection began to work. Before that, for
        // example while all servers were down, no other candidate's messages could reach us.
        let since = self.joined.map_or(since, |joined| joined.max(since));
        let may_wait = now.since(since) <= limit;
        let isolated = self.is_isolated(now);
        let listened = self.joined.is_some_and(|at| now.since(at) >= self.timing.listening());
        if self.role != Role::Candidate {
            if self.role == Role::Joining && !isolated && !listened {
                return;
            }
            if self.role == Role::Joining && self.takeover_due.is_none() {
                let soon = if isolated { Duration::ZERO } else { self.rng.part_of(self.timing.unit / 4) };
                self.takeover_due = Some(now.plus(soon));
            }
            if self.takeover_due.is_some_and(|until| !now.has_reached(until)) {
                return;
            }
            let other = self.candidates.values().map(|(_, at)| *at).max();
            if let Some(heard) = other.filter(|_| may_wait) {
                return self.defer_to_candidate(heard);
            }
            self.role_before = self.role;
            self.role = Role::Candidate;
            self.candidate_since = Some(now);
            self.replication.clear_failed_requests();
            self.next_message = Some(now);
        }
        if may_wait && let Some(heard) = self.better_candidate() {
            self.role = self.role_before;
            self.candidate_since = None;
            return self.defer_to_candidate(heard);
        }
        let settled = self.candidate_since.is_some_and(|at| now.since(at) >= self.settle());
        let heard = isolated || (listened && self.is_leased(now));
        let defers = may_wait && self.only_standby_reaches_active(now);
        if settled && heard && !defers && self.replication.pending_request().is_none() {
            self.become_active(now);
        }
    }

    /// Announces that we have received a newer replicated state, which makes us a better candidate. If there
    /// are other candidates, this restarts our wait, so that they receive the announcement before two of us
    /// each believe that we have won.
    pub(super) fn announce_new_rank(&mut self, now: Stamp) {
        self.next_message = Some(now);
        if !self.candidates.is_empty() {
            self.candidate_since = Some(now);
        }
    }

    /// Postpones our candidacy, so that the candidate whose message arrived at `heard` has time to take over.
    fn defer_to_candidate(&mut self, heard: Stamp) {
        let after = self.timing.candidacy() + self.rng.part_of(self.timing.unit / 4);
        self.takeover_due = Some(heard.plus(after));
    }

    /// How long this candidate waits for a better candidate to appear. Unless it was a standby, its copy of
    /// the replicated state may be outdated, so it waits longer for other watchers to offer a newer state.
    pub(super) fn settle(&self) -> Duration {
        if self.role_before == Role::Standby { SETTLE } else { SETTLE * 2 }
    }

    /// When the last message from a higher-ranked candidate arrived.
    fn better_candidate(&self) -> Option<Stamp> {
        let own = self.message_now(Stamp::new(0, 0));
        let better = |other: &PeerMessage| other.candidate_rank() > own.candidate_rank();
        self.candidates.values().filter(|(other, _)| better(other)).map(|(_, at)| *at).max()
    }

    /// Makes this watcher active in a new term, and gives the replicated state a version in that term.
    pub(super) fn become_active(&mut self, now: Stamp) {
        self.role = Role::Active;
        self.resigned = false;
        self.term = self.term.saturating_add(1).min(COUNT_MAX - 1);
        self.to_merge.extend(self.replication.become_active(self.term, &self.me.instance, now));
        (self.candidate_since, self.leaderless_since, self.followed) = (None, None, None);
        self.candidates.clear();
        self.takeover_due = None;
        self.lead(now);
        self.next_message = Some(now);
    }

    /// Chooses this active watcher's standbys. If it can't poll, publish or save its state, it resigns
    /// instead, provided that a standby is working.
    pub(super) fn lead(&mut self, now: Stamp) {
        if !(self.sees_servers && self.fit)
            && self.others.has_working_standby(!self.sees_servers, self.replication.origin_ns())
        {
            self.resign(now);
            return;
        }
        let standbys = self.others.standbys(self.timing, &self.server, now);
        if standbys != self.standbys {
            self.standbys = standbys;
            self.next_message = Some(now);
        }
        self.watchers = self.others.len() as u64 + 1;
    }

    /// Steps down so that a standby takes over.
    fn resign(&mut self, now: Stamp) {
        self.notices.push(Notice::Resigned);
        self.resigned = true;
        self.role = Role::Joining;
        self.others.clear_standbys();
        self.standbys.clear();
        // If we still see the servers, become a candidate again soon, in case the standby has just failed
        // too.
        let units = if self.sees_servers { 1 } else { 3 };
        self.takeover_due = Some(now.plus(self.timing.unit * units));
        self.next_message = Some(now);
    }
}

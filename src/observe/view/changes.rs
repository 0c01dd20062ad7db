//! Recent changes in a group: its leader, its new peers, and the requests that wait at the leader.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Authority, GroupView, LeaderChange, PeerView, Streak};
use crate::base::name::{Name, PeerId};
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::observe::epoch::EpochData;
use crate::observe::wire::AdvisoryKind;

/// At most this many leader changes are remembered.
const LEADER_CHANGES_MAX: usize = 64;
/// A leader change counts as planned if the old leader's stop announcement arrives within this time after it.
const ANNOUNCED_LATE_MAX: Duration = Duration::from_secs(10);
/// How long a leader-elected advisory is considered. After that, the replies show who leads.
const REPORTED_ELECTION_MAX_AGE: Duration = Duration::from_secs(10);
/// At most this many leader-elected advisories are kept.
const REPORTED_ELECTIONS_MAX: usize = 16;
/// At most this many of the peers that joined last are remembered.
const JOINED_MAX: usize = 16;

/// A meta group's recent changes of leader and membership.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupChanges {
    leader: Option<(PeerId, Name)>,
    /// The previous leader, if it announced its stop. This is remembered because it may restart and respond
    /// again before we see a new leader.
    stopped: Option<PeerId>,
    leaders: VecDeque<LeaderChange>,
    /// The peers named in recent leader-elected advisories, oldest first.
    reported: VecDeque<(Stamp, PeerId)>,
    /// When we last saw that there was no leader, or that a peer did not follow it.
    interrupted: Option<Stamp>,
    /// The peers that joined the group while we watched, and when.
    joined: VecDeque<(Stamp, PeerId)>,
    /// How long the leader's pending API requests have been above the threshold.
    pending: Option<Streak>,
}

impl GroupChanges {
    /// Returns the most recent authoritative leader.
    pub(super) fn last_leader(&self) -> Option<PeerId> {
        self.leader.as_ref().map(|(id, _)| *id)
    }

    /// Records the peers that are new in the leader's complete list.
    pub(super) fn record_joined(&mut self, new: impl Iterator<Item = PeerId>, now: Stamp) {
        self.joined.extend(new.map(|id| (now, id)));
        self.joined.retain_back(JOINED_MAX);
    }

    /// Updates the recent leader changes, membership changes and pending API requests, and adds them to the
    /// view of the group.
    pub(super) fn finish(
        &mut self,
        view: &mut GroupView,
        pending: Option<u64>,
        epoch: &EpochData,
        rules: &Rules,
    ) {
        let now = epoch.closed;
        self.track_reported_elections(view, epoch);
        self.track_announced_stop(view);
        if let Some(authority) = &view.authority {
            self.track_leader(authority, view, now);
        }
        for change in self.leaders.iter_mut().filter(|change| now.since(change.at) <= ANNOUNCED_LATE_MAX) {
            let from = change.from.0;
            change.announced |= self.stopped == Some(from) || view.peer(from).is_some_and(stops);
        }
        let window = rules.limits.leader_window;
        self.leaders.retain(|change| now.since(change.at) <= window);
        match pending {
            Some(pending) if pending > rules.limits.pending => {
                self.pending = Some(Streak::again(self.pending, epoch));
            }
            Some(_) => self.pending = None,
            None => {}
        }
        view.leader_changes = self.leaders.iter().cloned().collect();
        view.joined = self.joined.iter().copied().collect();
        view.pending = pending;
        view.pending_over = self.pending;
    }

    /// Records leader-elected advisories. Any client in the system account can publish them, so they count
    /// only when a leader's peer list confirms them.
    fn track_reported_elections(&mut self, view: &GroupView, epoch: &EpochData) {
        let now = epoch.closed;
        let is_recent = |at: Stamp| now.since(at) <= REPORTED_ELECTION_MAX_AGE;
        // Drop expired advisories first, so that a new advisory from the same server isn't taken for a
        // duplicate.
        self.reported.retain(|(at, _)| is_recent(*at));
        for (at, advisory) in &epoch.advisories {
            let of_the_group = advisory.kind == AdvisoryKind::Elected
                && is_recent(*at)
                && advisory.domain == view.domain
                && view.peer(advisory.peer).is_some_and(|peer| peer.member);
            if of_the_group && self.reported.back().is_none_or(|(_, last)| *last != advisory.peer) {
                self.reported.push_back((*at, advisory.peer));
            }
        }
        self.reported.retain_back(REPORTED_ELECTIONS_MAX);
        let follows = |named: &Option<Name>| {
            self.leader.as_ref().is_none_or(|(_, leader)| named.as_ref() == Some(leader))
        };
        let led = view.authority.is_some() && view.named_leaders.values().all(follows);
        if view.heard && !led {
            self.interrupted = Some(now);
        }
    }

    /// Remembers whether the last leader has announced its stop.
    fn track_announced_stop(&mut self, view: &GroupView) {
        let Some((leader, _)) = self.leader else { return };
        if view.peer(leader).is_some_and(stops) {
            self.stopped = Some(leader);
        } else if view.authority.as_ref().is_some_and(|authority| authority.peer == leader) {
            self.stopped = None;
        }
    }

    fn track_leader(&mut self, authority: &Authority, view: &GroupView, now: Stamp) {
        let same = self.leader.as_ref().is_some_and(|(leader, _)| *leader == authority.peer);
        if same && self.reported.is_empty() {
            return;
        }
        let before = self.leader.replace((authority.peer, authority.name.clone()));
        let Some(from) = before else { return };
        let between = self.reported_between(from.0, authority.peer, same, now);
        let between = between.and_then(|id| Some((id, view.peer(id)?.name.clone()?)));
        match between {
            Some(other) => {
                self.push(now, from, other.1.clone(), true);
                self.push(now, other, authority.name.clone(), false);
            }
            None if same => {}
            None => self.push(now, from, authority.name.clone(), false),
        }
    }

    /// Returns a peer that, according to the advisories, briefly led between the leaders `from` and `to`. The
    /// last advisory must name `to`. If `from` and `to` are the same peer, a recent poll must also have shown
    /// a break in its leadership.
    fn reported_between(&mut self, from: PeerId, to: PeerId, same: bool, now: Stamp) -> Option<PeerId> {
        if self.reported.back().is_none_or(|(_, last)| *last != to) {
            return None;
        }
        let interrupted = self.interrupted.is_some_and(|at| now.since(at) <= REPORTED_ELECTION_MAX_AGE);
        let mut reported = self.reported.drain(..).rev().map(|(_, leader)| leader);
        let between = reported.find(|leader| *leader != to && *leader != from);
        between.filter(|_| !same || interrupted)
    }

    fn push(&mut self, at: Stamp, from: (PeerId, Name), to: Name, reported: bool) {
        self.leaders.push_back(LeaderChange { at, from, to, announced: false, reported });
        self.leaders.retain_back(LEADER_CHANGES_MAX);
    }
}

/// Whether a peer has announced its stop.
fn stops(peer: &PeerView) -> bool {
    peer.symptoms.announced.is_some() || (peer.symptoms.flagged && peer.symptoms.flag_announced)
}

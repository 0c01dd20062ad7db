//! The Raft group of the meta layer, as far as replies show it: terms, elections, heartbeats and membership.
//!
//! The times are those of nats-server (`server/raft.go`): a heartbeat every second, an election after
//! 4 to 9 s without one, and a leader that checks every 10 s whether it still has a majority.

use super::system::{Ms, SERVERS_MAX, System, TICK};

const HEARTBEAT: Ms = 1_000;
const ELECTION_MIN: Ms = 4_000;
pub(super) const ELECTION_MAX: Ms = 9_000;
const QUORUM_LOST_AFTER: Ms = 10_000;

/// What one server knows about the group. Sets of servers are stored as bits.
#[derive(Clone, Debug)]
pub(super) struct Raft {
    term: u64,
    pub(super) leads: bool,
    /// The leader that this server follows, which is the server itself if it leads.
    pub(super) leader: Option<usize>,
    /// When this server starts an election, unless it hears from a leader first.
    pub(super) election_at: Ms,
    log: u64,
    pub(super) peers: u32,
    /// The number of committed membership changes.
    config: u64,
    /// The peers whose removal is in this server's log but not yet committed.
    proposed: u32,
    /// When this server last heard from each peer, in any term.
    contact: [Option<Ms>; SERVERS_MAX],
    /// The peers that this server has heard from in the current term.
    heard: u32,
    /// When this server last heard from its leader.
    leader_heard: Ms,
    beats_at: Ms,
    quorum_check_at: Ms,
}

impl Raft {
    pub(super) fn new(peers: u32) -> Self {
        Self {
            term: 1,
            leads: false,
            leader: None,
            election_at: ELECTION_MAX,
            log: 1,
            peers,
            config: 0,
            proposed: 0,
            contact: [None; SERVERS_MAX],
            heard: 0,
            leader_heard: 0,
            beats_at: 0,
            quorum_check_at: 0,
        }
    }

    /// Restarts the server: it keeps its term and its log, and has heard from no server yet.
    pub(super) fn restart(&mut self, election_at: Ms) {
        *self = Self {
            term: self.term,
            log: self.log,
            config: self.config,
            election_at,
            ..Self::new(self.peers)
        };
    }

    pub(super) fn lose_leader(&mut self) {
        (self.leads, self.leader, self.proposed) = (false, None, 0);
    }

    pub(super) fn is_peer(&self, who: usize) -> bool {
        self.peers & (1 << who) != 0
    }

    pub(super) fn quorum(&self) -> u32 {
        self.listed().count_ones() / 2 + 1
    }

    /// Returns the peers that this server lists and counts towards the quorum. A removal takes effect before
    /// it is committed (measured on 2.10.25, 2.14.6 and 2.15.1).
    pub(super) fn listed(&self) -> u32 {
        self.peers & !self.proposed
    }

    fn counts(&self, who: usize) -> bool {
        self.listed() & (1 << who) != 0
    }

    /// Returns how long ago the leader heard from a peer, and whether that was in this term.
    pub(super) fn contact_of(&self, peer: usize, now: Ms) -> (Option<Ms>, bool) {
        (self.contact[peer].map(|at| now.saturating_sub(at)), self.heard & (1 << peer) != 0)
    }

    /// Returns how long ago this server last saw a peer, as reported by `RAFTZ`: a follower reports this only
    /// for its leader.
    pub(super) fn last_seen(&self, peer: usize, now: Ms) -> Option<Ms> {
        match (self.leads, self.leader == Some(peer)) {
            (true, _) => self.contact_of(peer, now).0,
            (false, true) => Some(now.saturating_sub(self.leader_heard)),
            (false, false) => None,
        }
    }

    /// Returns how many peers the leader `who` has heard from within this time, including itself.
    fn hears(&self, who: usize, within: Ms, now: Ms) -> u32 {
        let lately = |other: &usize| {
            let (ago, in_term) = self.contact_of(*other, now);
            *other == who || (in_term && ago.is_some_and(|ago| ago <= within))
        };
        (0..SERVERS_MAX).filter(|other| self.counts(*other)).filter(lately).count() as u32
    }
}

impl System {
    pub(super) fn election_timeout(&mut self) -> Ms {
        ELECTION_MIN + self.random.below((ELECTION_MAX - ELECTION_MIN) as usize) as Ms
    }

    pub(super) fn tick_raft(&mut self) {
        for who in 0..self.servers.len() {
            if !self.takes_part(who) {
                continue;
            }
            let raft = &self.servers[who].raft;
            if raft.leads {
                self.lead(who);
            } else if self.now >= raft.election_at {
                self.campaign(who);
            }
        }
    }

    fn lead(&mut self, who: usize) {
        let raft = &mut self.servers[who].raft;
        if self.now >= raft.beats_at {
            raft.beats_at = self.now + HEARTBEAT;
            for other in (0..self.servers.len()).filter(|other| *other != who) {
                if self.takes_part(other) && self.hears(other, who) {
                    self.beat(who, other);
                }
                if !self.servers[who].raft.leads {
                    return;
                }
            }
            self.change_membership(who);
        }
        let raft = &mut self.servers[who].raft;
        if self.now >= raft.quorum_check_at {
            raft.quorum_check_at = self.now + QUORUM_LOST_AFTER;
            if raft.hears(who, QUORUM_LOST_AFTER, self.now) < raft.quorum() {
                let timeout = self.election_timeout();
                let raft = &mut self.servers[who].raft;
                raft.lose_leader();
                raft.election_at = self.now + timeout;
            }
        }
    }

    /// Sends a Raft heartbeat from `leader` to `other`, and handles the response.
    fn beat(&mut self, leader: usize, other: usize) {
        let (timeout, responds) = (self.election_timeout(), self.hears(leader, other));
        self.servers[other].received[leader] += 1;
        self.servers[leader].received[other] += u64::from(responds);
        let Raft { term, log, peers, config, proposed, .. } = self.servers[leader].raft;
        // Since 2.12.12 and 2.14.3, followers apply a peer removal as soon as they store it. The simulated
        // versions are all 2.x.1, so only 2.15 behaves this way here.
        let stored = if self.servers[other].minor >= 15 { proposed & !(1 << other) } else { 0 };
        let follower = &mut self.servers[other].raft;
        if follower.term > term {
            let later = follower.term;
            let raft = &mut self.servers[leader].raft;
            if responds {
                raft.lose_leader();
                (raft.term, raft.election_at) = (later, self.now + timeout);
            }
            return;
        }
        (follower.term, follower.leads, follower.leader) = (term, false, Some(leader));
        (follower.log, follower.election_at) = (log, self.now + timeout);
        follower.leader_heard = self.now;
        if config >= follower.config {
            (follower.peers, follower.config, follower.proposed) = (peers, config, stored);
        }
        if responds {
            let raft = &mut self.servers[leader].raft;
            raft.contact[other] = Some(self.now);
            raft.heard |= 1 << other;
        }
    }

    /// Commits membership changes if the leader has a quorum: proposed removals, and the addition of servers
    /// that follow the leader but are not peers yet.
    fn change_membership(&mut self, who: usize) {
        let now = self.now;
        let writes = self.busy && self.random.one_in(3);
        let needs_response = self.servers[who].minor <= 12;
        let raft = &mut self.servers[who].raft;
        let responds = |other: usize| raft.contact[other] == Some(now);
        let is_unanswered = needs_response && !(0..SERVERS_MAX).any(responds);
        if raft.hears(who, 0, now) < raft.quorum() || is_unanswered {
            return;
        }
        raft.log += u64::from(writes);
        let removed = std::mem::take(&mut raft.proposed);
        let mut peers = raft.peers & !removed;
        for other in 0..self.servers.len() {
            let server = &self.servers[other];
            let joins = self.takes_part(other)
                && now >= server.shut_out_until.max(server.ready_at + HEARTBEAT)
                && server.raft.leader == Some(who);
            peers |= u32::from(joins) << other;
            if removed & (1 << other) != 0 && self.runs(other) {
                self.switch_off_removed(other);
            }
        }
        let raft = &mut self.servers[who].raft;
        if peers != raft.peers {
            (raft.peers, raft.config, raft.log) = (peers, raft.config + 1, raft.log + 1);
        }
    }

    /// Disables JetStream on a running server that was removed from the group, as real servers were observed
    /// to do.
    fn switch_off_removed(&mut self, who: usize) {
        self.servers[who].jetstream = false;
        self.servers[who].raft.lose_leader();
    }

    /// Asks the leader to remove a peer.
    pub(super) fn propose_removal(&mut self, who: usize) {
        let leads =
            |leader: &usize| *leader != who && self.takes_part(*leader) && self.servers[*leader].raft.leads;
        if let Some(leader) = (0..self.servers.len()).find(leads) {
            let one_at_a_time = self.servers[leader].minor > 12;
            let raft = &mut self.servers[leader].raft;
            if raft.is_peer(who) && !(one_at_a_time && raft.proposed != 0) {
                raft.proposed |= 1 << who;
                raft.beats_at = self.now;
            }
        }
    }

    fn campaign(&mut self, who: usize) {
        let timeout = self.election_timeout();
        let minor = self.servers[who].minor;
        let raft = &mut self.servers[who].raft;
        raft.election_at = self.now + timeout;
        // A server that is not a peer yet does not start elections. In 2.14.3 to 2.14.5 it continues to name
        // a leader that is gone.
        if !raft.is_peer(who) {
            raft.leader = raft.leader.filter(|_| minor == 14);
            return;
        }
        raft.lose_leader();
        raft.term += 1;
        let (mut term, log, peers, quorum) = (raft.term, raft.log, raft.peers, raft.quorum());
        let mut votes = 1;
        for other in (0..self.servers.len()).filter(|other| *other != who && peers & (1 << *other) != 0) {
            if !self.takes_part(other) || !self.hears(other, who) {
                continue;
            }
            let (timeout, responds) = (self.election_timeout(), self.hears(who, other));
            self.servers[other].received[who] += 1;
            self.servers[who].received[other] += u64::from(responds);
            let voter = &mut self.servers[other].raft;
            if voter.term >= term {
                term = if responds { voter.term } else { term };
                continue;
            }
            voter.term = term;
            if voter.leads {
                voter.lose_leader();
            }
            if log >= voter.log {
                votes += u32::from(responds);
                voter.election_at = self.now + timeout;
            }
        }
        if term > self.servers[who].raft.term {
            self.servers[who].raft.term = term;
        } else if votes >= quorum {
            self.elect(who);
        }
    }

    pub(super) fn elect(&mut self, who: usize) {
        let forgets = self.servers[who].minor > 11;
        let raft = &mut self.servers[who].raft;
        (raft.leads, raft.leader, raft.heard) = (true, Some(who), 0);
        (raft.beats_at, raft.quorum_check_at) = (self.now + TICK, self.now + QUORUM_LOST_AFTER);
        // Up to 2.11, a re-elected leader keeps the contact times from its previous term (measured on
        // 2.10.25). Later versions reset them.
        if forgets {
            raft.contact = [None; SERVERS_MAX];
        }
        self.announce_leader(who);
    }

    /// The leader hands over to another peer, which starts an election within 0.25 to 0.6 s (measured).
    pub(super) fn hand_over(&mut self) {
        let leads = |who: &usize| self.takes_part(*who) && self.servers[*who].raft.leads;
        if let Some(leader) = (0..self.servers.len()).find(leads) {
            self.hand_over_from(leader);
        }
    }

    pub(super) fn hand_over_from(&mut self, leader: usize) {
        if !self.servers[leader].raft.leads {
            return;
        }
        let follows = |other: &usize| {
            let raft = &self.servers[leader].raft;
            *other != leader
                && raft.is_peer(*other)
                && self.takes_part(*other)
                && self.is_open(leader, *other)
        };
        let others: Vec<usize> = (0..self.servers.len()).filter(follows).collect();
        if others.is_empty() {
            return;
        }
        let next = others[self.random.below(others.len())];
        let soon = self.now + 250 + self.random.below(350) as Ms;
        let timeout = self.election_timeout();
        self.servers[next].raft.election_at = soon;
        let raft = &mut self.servers[leader].raft;
        raft.lose_leader();
        raft.election_at = self.now + timeout;
    }

    /// Returns the peers after the last committed membership change.
    pub(super) fn committed_peers(&self) -> u32 {
        let rafts = self.servers.iter().map(|server| &server.raft);
        rafts.max_by_key(|raft| raft.config).map_or(0, |raft| raft.peers)
    }

    /// Returns the leader that a server reports.
    pub(crate) fn leader_of(&self, who: usize) -> Option<usize> {
        self.servers[who].raft.leader
    }

    /// Returns the real leader, which is the one that is connected to a majority.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leads = |who: &usize| {
            let raft = &self.servers[*who].raft;
            let follows =
                |other: &usize| raft.counts(*other) && self.takes_part(*other) && self.is_open(*who, *other);
            // Before 2.12.4, a group of one cannot commit anything (measured on 2.10.25 and 2.11.11).
            raft.leads
                && (raft.quorum() > 1 || self.servers[*who].minor > 12)
                && self.takes_part(*who)
                && (0..self.servers.len()).filter(follows).count() as u32 >= raft.quorum()
        };
        (0..self.servers.len()).filter(leads).max_by_key(|who| self.servers[*who].raft.term)
    }
}

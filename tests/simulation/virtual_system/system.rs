//! The servers of a NATS system: their processes, the routes between them, and what each knows about the
//! others.
//!
//! The times were measured on nats-server 2.10 to 2.15 or come from its source. A peer is flagged offline
//! when it announces its stop, or by a sweep that runs every 90 s and looks for 150 s of silence
//! (`server/events.go`).

use super::raft::Raft;
use super::trial::{Block, Change, FaultKind, Trial};
use crate::base::name::PeerId;
use crate::simulation::model::announcement;
use crate::support::Random;

/// Milliseconds since the beginning of a trial.
pub(super) type Ms = u64;

/// The maximum number of servers in a trial. Renamed servers count twice.
pub(super) const SERVERS_MAX: usize = 10;
/// The time between two steps of the servers.
pub(crate) const TICK: Ms = 100;

/// A server's periodic sweep flags another server offline after receiving no STATSZ from it for this long.
const SWEPT_AFTER: Ms = 150_000;
/// The time between two sweeps for silent servers.
const SWEEP_EVERY: Ms = 90_000;
/// A route that transmits nothing is closed after this long.
const ROUTE_PINGS_FAIL: Ms = 60_000;
/// The minimum time from a server's start until it responds.
const STARTS_WITHIN: Ms = 300;
/// A removed peer cannot rejoin the meta group for this long.
const SHUT_OUT: Ms = 300_000;

/// The state of a server's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Process {
    Runs,
    /// The process is still running, but no longer responds.
    LameDuck,
    Frozen,
    Gone,
}

/// What one server knows about another.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Known {
    /// Whether this server has learned the other's name since its own start.
    pub(super) named: bool,
    pub(super) offline: bool,
    /// When this server last received the other's STATSZ.
    heard: Ms,
    /// Whether the two servers have communicated since their route was last established.
    registered: bool,
}

pub(crate) struct Server {
    pub(crate) name: String,
    /// The Raft peer ID.
    pub(crate) id: String,
    pub(super) minor: u32,
    pub(crate) run: u32,
    pub(crate) process: Process,
    pub(crate) jetstream: bool,
    /// Whether a write to the server's meta log has failed in this run.
    pub(crate) write_failed: bool,
    /// When the server has finished starting and begins to respond.
    pub(super) ready_at: Ms,
    pub(super) raft: Raft,
    pub(super) knows: [Known; SERVERS_MAX],
    /// How many messages this server has received from each other server.
    pub(super) received: [u64; SERVERS_MAX],
    /// Whether the server has announced a stop or a full disk since it started.
    pub(super) announced: bool,
    /// Whether the server is in lame duck mode but still responds and votes, as it does from 2.14.10 and
    /// 2.15.3 on.
    pub(super) lingers: bool,
    /// When the server may rejoin after its removal from the group.
    pub(super) shut_out_until: Ms,
    frozen_at: Ms,
    sweeps_at: Ms,
    statsz_at: Ms,
}

/// The link between two servers.
#[derive(Clone, Copy, Default)]
struct Link {
    blocked: Option<Blocked>,
    up_at: Ms,
}

#[derive(Clone, Copy)]
struct Blocked {
    how: Block,
    /// In a one-way partition, the server that receives nothing.
    blocked_receiver: usize,
    since: Ms,
}

impl Blocked {
    /// Whether the TCP connection is still open. A stalled connection stays open until its pings time out.
    fn is_connected(self, now: Ms) -> bool {
        self.how != Block::Closed && now < self.since + ROUTE_PINGS_FAIL
    }
}

/// Bit sets of which servers are running and can reach each other. They are cached, because every tick needs
/// them but few ticks change them.
#[derive(Default)]
struct Reach {
    running: u32,
    hears: [u32; SERVERS_MAX],
    open: [u32; SERVERS_MAX],
    routes: [u32; SERVERS_MAX],
    /// When these bit sets must be recomputed, because a server finishes starting or a route opens or times
    /// out.
    until: Ms,
    /// Whether a tick has run since reachability last changed, so that the servers have reacted to it.
    noticed: bool,
}

/// A system event or advisory that a server has published, such as `SHUTDOWN`.
pub(crate) struct Announced {
    pub(crate) from: usize,
    pub(crate) subject: String,
    pub(crate) payload: String,
    /// The event as a clause of a scenario script, such as `s1 announces SHUTDOWN`.
    pub(super) clause: String,
}

/// The true state of all servers and links.
pub(crate) struct System {
    pub(super) now: Ms,
    pub(crate) servers: Vec<Server>,
    links: [[Link; SERVERS_MAX]; SERVERS_MAX],
    reach: Reach,
    pub(super) random: Random,
    pub(crate) announced: Vec<Announced>,
    /// Whether the meta layer is busy, so that healthy peers lag.
    pub(super) busy: bool,
}

impl System {
    pub(super) fn new(trial: &Trial) -> Self {
        Self { busy: trial.busy, ..Self::with_versions(trial.seed, &trial.versions) }
    }

    /// Returns a healthy system with one server for each of these minor versions.
    pub(crate) fn with_versions(seed: u64, versions: &[u32]) -> Self {
        let mut random = Random::new(seed);
        let count = versions.len();
        let peers = (1 << count) - 1;
        let mut servers: Vec<Server> = Vec::with_capacity(SERVERS_MAX);
        for (at, minor) in versions.iter().enumerate() {
            let mut server = Server::new(format!("s{}", at + 1), *minor, peers, &mut random);
            for known in &mut server.knows[..count] {
                *known = Known { named: true, registered: true, ..Known::default() };
            }
            servers.push(server);
        }
        let links = [[Link::default(); SERVERS_MAX]; SERVERS_MAX];
        let (reach, announced) = (Reach::default(), Vec::new());
        let mut system = Self { now: 0, servers, links, reach, random, announced, busy: false };
        system.update_reach();
        system.elect(0);
        system
    }

    /// Whether the server has finished starting and responds to requests.
    pub(crate) fn runs(&self, who: usize) -> bool {
        self.reach.running & (1 << who) != 0
    }

    /// Whether the server's Raft node is running, regardless of the network.
    pub(crate) fn takes_part(&self, who: usize) -> bool {
        self.runs(who) && self.servers[who].jetstream && !self.servers[who].has_stopped_raft()
    }

    /// Whether messages from `other` reach `one`, if both run.
    pub(super) fn hears(&self, one: usize, other: usize) -> bool {
        self.reach.hears[one] & (1 << other) != 0
    }

    /// Whether messages pass in both directions, if both run.
    pub(crate) fn is_open(&self, one: usize, other: usize) -> bool {
        self.reach.open[one] & (1 << other) != 0
    }

    /// Whether a server has a route to another one.
    pub(crate) fn holds_route(&self, one: usize, other: usize) -> bool {
        self.reach.routes[one] & (1 << other) != 0
    }

    /// Whether a route to this server was closed outright, for example by a crash, rather than by a ping
    /// timeout.
    pub(super) fn is_reset(&self, who: usize) -> bool {
        let is_closed = |other: usize| {
            let Link { blocked, up_at } = self.links[who.min(other)][who.max(other)];
            blocked.map_or(self.now < up_at, |blocked| blocked.how == Block::Closed)
        };
        let server = &self.servers[who];
        server.process == Process::Gone
            || self.now < server.ready_at
            || (0..self.servers.len()).any(is_closed)
    }

    fn update_reach(&mut self) {
        let now = self.now;
        let mut reach = Reach { until: Ms::MAX, ..Reach::default() };
        for (one, server) in self.servers.iter().enumerate() {
            reach.running |= u32::from(server.process == Process::Runs && now >= server.ready_at) << one;
            for (other, peer) in self.servers.iter().enumerate() {
                let Link { blocked, up_at } = self.links[one.min(other)][one.max(other)];
                let passes = |blocked: Blocked| {
                    blocked.how == Block::OneWay
                        && blocked.blocked_receiver != one
                        && blocked.is_connected(now)
                };
                let hears = one == other || (now >= up_at && blocked.is_none_or(passes));
                let is_connected = blocked.map_or(now >= up_at, |blocked| blocked.is_connected(now));
                let stale_at =
                    if peer.process == Process::Frozen { peer.frozen_at + ROUTE_PINGS_FAIL } else { Ms::MAX };
                let listens = peer.process != Process::Gone && (peer.ready_at..stale_at).contains(&now);
                reach.hears[one] |= u32::from(hears) << other;
                reach.open[one] |= u32::from(hears && blocked.is_none()) << other;
                reach.routes[one] |= u32::from(is_connected && listens) << other;
                let closes_at = blocked.map_or(0, |blocked| blocked.since + ROUTE_PINGS_FAIL);
                let changes = [up_at, closes_at, peer.ready_at, stale_at].into_iter().filter(|at| *at > now);
                reach.until = changes.fold(reach.until, Ms::min);
            }
        }
        self.reach = reach;
    }

    /// Advances the time by one step.
    pub(crate) fn tick(&mut self) {
        self.now += TICK;
        if self.now >= self.reach.until {
            self.update_reach();
        }
        let sends_statsz = |who| self.runs(who) && self.now >= self.servers[who].statsz_at;
        let has_updates = !self.reach.noticed || (0..self.servers.len()).any(sends_statsz);
        self.reach.noticed = true;
        for who in 0..self.servers.len() {
            if self.runs(who) {
                if has_updates {
                    self.receive_statsz(who);
                }
                self.sweep(who);
            }
        }
        self.tick_raft();
    }

    /// Updates what a server knows about the others. Each new route begins with a STATSZ, and another one
    /// follows every 10 s.
    fn receive_statsz(&mut self, who: usize) {
        for other in (0..self.servers.len()).filter(|other| *other != who) {
            let open = self.hears(who, other) && self.runs(other);
            let sends_statsz =
                open && self.now >= self.servers[other].statsz_at && !self.servers[other].lingers;
            self.servers[who].received[other] += u64::from(sends_statsz);
            let known = &mut self.servers[who].knows[other];
            if sends_statsz || (open && !known.registered) {
                *known = Known { named: true, offline: false, heard: self.now, registered: true };
            }
            if !self.holds_route(who, other) {
                self.servers[who].knows[other].registered = false;
            }
        }
        // Schedule the next STATSZ one tick late, so that every server receives the current one first.
        if self.now >= self.servers[who].statsz_at + TICK {
            self.servers[who].statsz_at += 10_000;
        }
    }

    fn sweep(&mut self, who: usize) {
        if self.now < self.servers[who].sweeps_at {
            return;
        }
        self.servers[who].sweeps_at = self.now + SWEEP_EVERY;
        for known in &mut self.servers[who].knows {
            known.offline |= known.named && self.now > known.heard + SWEPT_AFTER;
        }
    }

    /// Injects or repairs a fault.
    pub(crate) fn apply(&mut self, what: &FaultKind, change: Change) {
        let begins = change == Change::Begins;
        match *what {
            FaultKind::Stops(who) if begins => self.stop(who, "SHUTDOWN", Process::Gone),
            // Even-numbered servers behave like recent patch releases, which keep responding in lame duck
            // mode.
            FaultKind::LameDuck(who) if begins && self.servers[who].minor >= 14 && who.is_multiple_of(2) => {
                self.stop(who, "LAMEDUCK", Process::Runs);
            }
            FaultKind::LameDuck(who) if begins => self.stop(who, "LAMEDUCK", Process::LameDuck),
            FaultKind::Crashes(who) if begins => self.servers[who].process = Process::Gone,
            FaultKind::Stops(who) | FaultKind::LameDuck(who) | FaultKind::Crashes(who) => self.start(who),
            FaultKind::Freezes(who) => self.freeze(who, begins),
            FaultKind::JetStreamOff(who) if begins => self.switch_off(who),
            FaultKind::DiskFull(who) if begins => {
                self.announce(who, "OUT_OF_STORAGE FILL");
                self.servers[who].announced = true;
                // From 2.15 on, JetStream keeps running when the disk is full (measured on 2.15.1).
                if self.servers[who].minor < 15 {
                    self.switch_off(who);
                }
            }
            FaultKind::Removed(who) if begins => self.remove(who),
            FaultKind::WriteFails(who) if begins => self.servers[who].write_failed |= self.takes_part(who),
            FaultKind::WriteFails(who) => {
                if self.servers[who].write_failed && self.runs(who) {
                    self.servers[who].process = Process::Gone;
                    self.start(who);
                }
                // Repair the disk even if the server is currently frozen or stopped.
                self.servers[who].write_failed = false;
            }
            FaultKind::JetStreamOff(who) | FaultKind::DiskFull(who) | FaultKind::Removed(who) => {
                if !self.servers[who].jetstream {
                    self.servers[who].process = Process::Gone;
                    self.start(who);
                }
            }
            FaultKind::Partition(ref side, block) => self.partition(side, block, begins),
            FaultKind::LinkLost(one, other, block) => self.block(one, other, block, begins),
            FaultKind::Renamed(who) if begins => self.stop(who, "SHUTDOWN", Process::Gone),
            FaultKind::Renamed(who) => self.start_renamed(who),
            FaultKind::Added(minor) if begins => {
                let (name, peers) = (format!("n{}", self.servers.len() + 1), self.committed_peers());
                self.add(name, minor, peers);
            }
            FaultKind::StepsDown if begins => self.hand_over(),
            FaultKind::Added(_)
            | FaultKind::StepsDown
            | FaultKind::WatcherBlind
            | FaultKind::WatcherPaused
            | FaultKind::WatcherRestarts
            | FaultKind::SlowResponses(..) => {}
        }
        self.update_reach();
    }

    fn announce(&mut self, who: usize, kind: &str) {
        let server = &self.servers[who];
        let of_model = crate::simulation::model::Server {
            run: server.run,
            ..crate::simulation::model::server(&server.name, "c1", "", server.minor)
        };
        let (subject, payload) = announcement(&of_model, kind);
        let verb = if matches!(kind, "SHUTDOWN" | "LAMEDUCK") { "announces" } else { "tells" };
        let clause = format!("{} {verb} {kind}", server.name);
        self.announced.push(Announced { from: who, subject, payload, clause });
    }

    /// Announces the stop of a server. It hands over the leadership, and all servers that receive the
    /// announcement flag it offline.
    fn stop(&mut self, who: usize, kind: &str, process: Process) {
        if !self.runs(who) {
            return;
        }
        self.announce(who, kind);
        self.hand_over_from(who);
        for other in 0..self.servers.len() {
            if other != who && self.hears(other, who) && self.runs(other) {
                self.servers[other].knows[who].offline = true;
            }
        }
        (self.servers[who].process, self.servers[who].announced) = (process, true);
        self.servers[who].lingers = process == Process::Runs;
    }

    fn start(&mut self, who: usize) {
        if !matches!(self.servers[who].process, Process::Gone | Process::LameDuck)
            && !self.servers[who].lingers
        {
            return;
        }
        let ready_at = self.now + STARTS_WITHIN + self.random.below(400) as u64;
        let election = self.election_timeout();
        let server = &mut self.servers[who];
        (server.process, server.jetstream, server.ready_at) = (Process::Runs, true, ready_at);
        server.run += 1;
        (server.announced, server.lingers, server.write_failed) = (false, false, false);
        server.raft.restart(ready_at + election);
        (server.sweeps_at, server.statsz_at) = (ready_at + SWEEP_EVERY, ready_at);
        server.received = [0; SERVERS_MAX];
        // A restarted server flags every other server offline until it hears from it (measured).
        server.knows = [Known { offline: true, ..Known::default() }; SERVERS_MAX];
        server.knows[who] = Known { named: true, ..Known::default() };
        for other in &mut self.servers {
            other.knows[who].registered = false;
            other.received[who] = 0;
        }
    }

    /// Starts the stopped server under another name. The group treats it as a new peer, because the peer ID
    /// is derived from the name.
    fn start_renamed(&mut self, who: usize) {
        if self.servers.len() >= SERVERS_MAX || self.servers[who].process != Process::Gone {
            return self.start(who);
        }
        let (name, minor) = (format!("t{}", &self.servers[who].name[1..]), self.servers[who].minor);
        // The server was already renamed by an earlier fault.
        if self.servers.iter().any(|server| server.name == name) {
            return;
        }
        self.add(name, minor, self.servers[who].raft.peers);
    }

    /// Starts a server that is new to the group.
    fn add(&mut self, name: String, minor: u32, peers: u32) {
        if self.servers.len() < SERVERS_MAX {
            let server = Server::new(name, minor, peers, &mut self.random);
            self.servers.push(Server { process: Process::Gone, ..server });
            self.start(self.servers.len() - 1);
        }
    }

    fn freeze(&mut self, who: usize, begins: bool) {
        let (now, timeout) = (self.now, self.election_timeout());
        let queued = self.random.one_in(2);
        let server = &mut self.servers[who];
        match (server.process, begins) {
            (Process::Runs, true) => (server.process, server.frozen_at) = (Process::Frozen, now),
            (Process::Frozen, false) => {
                server.process = Process::Runs;
                // When the server resumes, queued heartbeats may be handled before or after its election
                // timer fires.
                if queued {
                    server.raft.election_at = now + timeout;
                }
                if now >= server.frozen_at + ROUTE_PINGS_FAIL {
                    self.reconnect_routes(who);
                }
            }
            _ => {}
        }
    }

    /// Establishes the routes to a server again, which the others had closed after a long silence.
    fn reconnect_routes(&mut self, who: usize) {
        for other in (0..self.servers.len()).filter(|other| *other != who) {
            let again = self.now + 1_000 + self.random.below(600) as Ms;
            let link = &mut self.links[who.min(other)][who.max(other)];
            link.up_at = link.up_at.max(again);
        }
    }

    fn switch_off(&mut self, who: usize) {
        if self.takes_part(who) {
            self.servers[who].jetstream = false;
            self.servers[who].raft.lose_leader();
        }
    }

    fn partition(&mut self, side: &[usize], block: Block, begins: bool) {
        for one in side {
            for other in (0..self.servers.len()).filter(|other| !side.contains(other)) {
                self.block(*one, other, block, begins);
            }
        }
    }

    fn block(&mut self, one: usize, other: usize, block: Block, begins: bool) {
        let again = 1_000 + self.random.below(600) as u64;
        let link = &mut self.links[one.min(other)][one.max(other)];
        if begins {
            link.blocked = Some(Blocked { how: block, blocked_receiver: one, since: self.now });
        } else if let Some(blocked) = link.blocked.take() {
            // A connection that was only blocked continues. A closed one is established again within 1.0 to
            // 1.6 s (measured).
            link.up_at = if blocked.is_connected(self.now) { self.now } else { self.now + again };
        }
    }

    /// Simulates an operator's `peer-remove`, after which the server can't rejoin for `SHUT_OUT`.
    fn remove(&mut self, who: usize) {
        self.propose_removal(who);
        self.servers[who].shut_out_until = self.now + SHUT_OUT;
    }

    pub(super) fn announce_leader(&mut self, who: usize) {
        self.announce(who, "ELECTED");
    }
}

impl Server {
    /// Whether a write error has stopped the server's Raft node. Before 2.14, a leader that cannot write
    /// keeps sending heartbeats (measured on 2.10.25 and 2.12.8).
    pub(super) fn has_stopped_raft(&self) -> bool {
        self.write_failed && (self.minor >= 14 || !self.raft.leads)
    }

    fn new(name: String, minor: u32, peers: u32, random: &mut Random) -> Self {
        Self {
            id: PeerId::of_server(&name).to_string(),
            name,
            minor,
            run: 1,
            process: Process::Runs,
            jetstream: true,
            write_failed: false,
            ready_at: 0,
            raft: Raft::new(peers),
            knows: [Known::default(); SERVERS_MAX],
            received: [100; SERVERS_MAX],
            announced: false,
            lingers: false,
            shut_out_until: 0,
            frozen_at: 0,
            sweeps_at: random.below(SWEEP_EVERY as usize) as Ms,
            statsz_at: random.below(10_000) as Ms,
        }
    }
}

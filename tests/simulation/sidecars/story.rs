//! The simulation engine: a `Story` holds the servers and watchers, injects faults, and records what
//! subscribers receive.

use std::collections::BTreeSet;
use std::time::Duration;

use super::assets::Stream;
use super::files::AuxStateFiles;
use super::forwarders::{Forwarder, Message, Pagers};
use super::node::{Node, NodeOptions, Pending, stamp};
use super::stalls::Partition;
use super::{INTERVAL, SERVERS, TICK, promises};
use crate::base::stamp::Stamp;
use crate::publish::event::Outgoing;
use crate::publish::outbox::Dispatched;
use crate::publish::replicated_state::{ReplicatedState, StateVersion};
use crate::simulation::digest::Digest;
use crate::simulation::model::{Group, PeerRow, ReplyMode, World, server};
use crate::support::Random;
use crate::watcher::daemon::{
    AlertLink, DeliveryReport, Effect, EpochEnd, Mode, Order, Published, Stored, Wake,
};
use crate::watcher::election::{Audience, PeerMessage};

/// A fault of a server: when it went down and when it came back.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) server: String,
    pub(super) from: i64,
    pub(super) to: i64,
}

pub(super) struct Story {
    pub(super) seed: u64,
    pub(super) digest: Digest,
    pub(super) random: Random,
    /// A separate random generator for the durations of auxiliary state writes and stream inventory
    /// refreshes.
    pub(super) delays: Random,
    pub(super) now: i64,
    pub(super) order: u64,
    pub(super) world: World,
    pub(super) streams: Vec<Stream>,
    pub(super) nodes: Vec<Node>,
    pub(super) faults: Vec<Fault>,
    /// The events that subscribers received, each with its arrival time and the index of the publishing
    /// watcher.
    pub(super) arrived: Vec<(i64, usize, Outgoing)>,
    /// The IDs of the events that the watchers have logged.
    pub(super) announced: BTreeSet<String>,
    /// Since when no watcher has been active; `None` while one is.
    pub(super) no_active_since: Option<i64>,
    pub(super) longest_without_active: i64,
    pub(super) runs: u64,
    /// The latest version of the active watcher's replicated state.
    pub(super) newest: Option<StateVersion>,
    pub(super) partitions: bool,
    /// Fault injection always spares one healthy watcher with up-to-date state. If this is set, that watcher
    /// may be a reserve.
    pub(super) reserve_suffices: bool,
    /// Whether to inject broken connections, hanging disks and floods of messages.
    pub(super) io_faults: bool,
    /// The longest delay of a message between watchers, in milliseconds.
    pub(super) latency: i64,
    pub(super) loses_one_in: Option<usize>,
    /// Two watchers whose servers have no route to each other.
    pub(super) unrouted: Option<[usize; 2]>,
    /// The index of a watcher with a slow link, and the extra delay of its messages in milliseconds.
    pub(super) lagging: Option<(usize, i64)>,
    /// Whether messages across a partition are buffered until it heals, instead of being lost.
    pub(super) links_stall: bool,
    /// The messages that are buffered in stalled links, as sender, recipient and message.
    pub(super) stalled: Vec<(usize, usize, Wake)>,
    pub(super) partition: Option<Partition>,
    pub(super) forwarders: Vec<Forwarder>,
    pub(super) pagers: Pagers,
    /// The log lines, with the watcher that wrote them.
    pub(super) lines: Vec<(usize, String)>,
}

impl Story {
    pub(super) fn new(seed: u64, watchers: usize) -> Self {
        Self::with_flap_window(seed, watchers, Duration::ZERO)
    }

    /// Creates a simulation in which a fault that recurs within `flap_window` of its resolution continues the
    /// same incident.
    pub(super) fn with_flap_window(seed: u64, watchers: usize, flap_window: Duration) -> Self {
        Self::with_options(seed, watchers, |usual| NodeOptions { flap_window, ..usual })
    }

    pub(super) fn with_options(
        seed: u64,
        watchers: usize,
        node_options: impl FnOnce(NodeOptions) -> NodeOptions,
    ) -> Self {
        let mut random = Random::new(seed);
        let mut group = Group::default();
        for index in 0..SERVERS {
            group.servers.push(server(&format!("s{index}"), "c1", "", 15));
            group.peers.insert(format!("s{index}"));
        }
        group.leader = Some("s0".into());
        let (mode, shared) =
            [(Mode::Core, true), (Mode::Core, false), (Mode::JetStream, false)][seed as usize % 3];
        let interval = Duration::from_millis(INTERVAL as u64);
        let node_options = node_options(NodeOptions {
            mode,
            interval,
            shared,
            flap_window: Duration::ZERO,
            remind: crate::decide::alert::AlertRules::default().remind,
            planned_grace: None,
            has_inventory: false,
        });
        let nodes = (0..watchers)
            .map(|at| {
                let skew = random.below(4_000) as i64 - 2_000;
                Node::new(
                    &format!("w{at}"),
                    0,
                    random.below(200) as i64,
                    skew,
                    ReplicatedState::default(),
                    AuxStateFiles::default(),
                    node_options,
                )
            })
            .collect();
        Self {
            seed,
            digest: Digest::new("sidecars", seed),
            random,
            delays: Random::new(!seed),
            now: 0,
            order: 1,
            world: World { groups: vec![group], ..World::default() },
            streams: Vec::new(),
            nodes,
            faults: Vec::new(),
            arrived: Vec::new(),
            announced: BTreeSet::new(),
            no_active_since: None,
            longest_without_active: 0,
            runs: 0,
            newest: None,
            partitions: false,
            reserve_suffices: false,
            io_faults: true,
            latency: 60,
            loses_one_in: None,
            unrouted: None,
            lagging: None,
            links_stall: false,
            stalled: Vec::new(),
            partition: None,
            forwarders: Vec::new(),
            pagers: Pagers::default(),
            lines: Vec::new(),
        }
    }

    pub(super) fn is_down(&self, server: &str) -> bool {
        self.faults.iter().any(|fault| fault.server == server && fault.to == i64::MAX)
    }

    pub(super) fn set_down(&mut self, server: &str, down: bool) {
        let group = &mut self.world.groups[0];
        let names: Vec<String> = group.servers.iter().map(|server| server.name.clone()).collect();
        for reporter in names.iter().filter(|name| *name != server) {
            group.edit_row(reporter, server, |listing| {
                *listing = PeerRow { offline: down, ..PeerRow::HEALTHY }
            });
        }
        let known = group.server(server).expect("a server");
        known.reply_mode = if down { ReplyMode::Silent } else { ReplyMode::Peer };
        known.isolated = down;
        if down {
            self.faults.push(Fault { server: server.to_owned(), from: self.now, to: i64::MAX });
        } else if let Some(fault) = self.faults.iter_mut().rfind(|fault| fault.server == server) {
            fault.to = self.now;
        }
    }

    /// Occasionally stops or restarts a follower. Each server's changes are at least 15 s apart, so that one
    /// is published before the next happens.
    pub(super) fn inject_server_fault(&mut self) {
        if !self.random.one_in(120) {
            return;
        }
        let who = format!("s{}", 1 + self.random.below(SERVERS - 1));
        let fault = self.faults.iter().rfind(|fault| fault.server == who);
        let since = fault.map_or(i64::MIN, |fault| if fault.to == i64::MAX { fault.from } else { fault.to });
        let down = self.faults.iter().filter(|fault| fault.to == i64::MAX).count();
        let quorum_stays = self.is_down(&who) || down < SERVERS / 2;
        if quorum_stays && self.now.saturating_sub(since) > 15_000 {
            self.set_down(&who, !self.is_down(&who));
        }
    }

    pub(super) fn inject_watcher_fault(&mut self) {
        if !self.random.one_in(160) {
            return;
        }
        let who = self.random.below(self.nodes.len());
        // Keep at least one healthy watcher with the latest replicated state. No takeover could recover state
        // that exists only on stopped or frozen watchers.
        let side = self.nodes[who].side;
        let newest = if self.partitions { self.newest_of(side) } else { self.newest.clone() };
        let goes_on = |(at, node): &(usize, &Node)| {
            *at != who && node.side == side && node.is_healthy(newest.as_ref(), self.reserve_suffices)
        };
        let healthy = self.nodes.iter().enumerate().filter(goes_on).count();
        let action = self.random.below(4);
        // Restart the measurement of the takeover time, because this fault may interrupt an election in
        // progress.
        self.no_active_since = self.no_active_since.map(|_| self.now);
        if !self.nodes[who].running {
            return self.restart_watcher(who);
        }
        let node = &mut self.nodes[who];
        if node.frozen || node.blind {
            (node.frozen, node.blind) = (false, false);
        } else if healthy > 0 {
            match action {
                0 => node.running = false,
                1 => node.frozen = true,
                2 => node.blind = true,
                _ => self.wake(who, Wake::Shutdown),
            }
        }
    }

    /// Returns the version of the active watcher's replicated state on one side of a partition.
    fn newest_of(&self, side: u8) -> Option<StateVersion> {
        let active = self.active().into_iter().find(|at| self.nodes[*at].side == side)?;
        self.nodes[active].daemon.election().version().cloned()
    }

    /// Restarts a stopped watcher with the state on its disk.
    pub(super) fn restart_watcher(&mut self, who: usize) {
        self.runs += 1;
        let node = &mut self.nodes[who];
        let fresh = Node::new(
            &node.name,
            self.runs,
            self.now,
            node.skew,
            node.disk.clone(),
            node.files.clone(),
            node.node_options,
        );
        *node = Node { side: node.side, server: node.server.take(), ..fresh };
    }

    /// Occasionally hangs a random watcher's disk, breaks its connection, or floods it with messages.
    pub(super) fn inject_io_fault(&mut self) {
        if !self.io_faults || !self.random.one_in(80) {
            return;
        }
        let who = self.random.below(self.nodes.len());
        match self.random.below(3) {
            0 => self.nodes[who].disk_hangs_until = self.now + 200 + self.random.below(6_000) as i64,
            1 => self.break_connection(who),
            _ => self.flood(who),
        }
    }

    pub(super) fn break_connection(&mut self, who: usize) {
        self.nodes[who].generation += 1;
        let after = self.random.below(400) as i64;
        self.schedule(who, after, Pending::Connect);
    }

    /// Floods a watcher with election messages of an unknown protocol version, and with check requests.
    pub(super) fn flood(&mut self, who: usize) {
        for _ in 0..64 {
            self.schedule(who, 0, Pending::Wake(Wake::OtherVersion("stranger".into())));
        }
        for _ in 0..20 {
            self.schedule(who, 0, Pending::Wake(Wake::CheckWanted));
        }
    }

    pub(super) fn schedule(&mut self, who: usize, after: i64, pending: Pending) {
        self.order += 1;
        self.nodes[who].tasks.insert((self.now + after, self.order), pending);
    }

    pub(super) fn random_delay(&mut self) -> i64 {
        if self.io_faults { self.random.below(4) as i64 * TICK } else { 0 }
    }

    pub(super) fn wake(&mut self, who: usize, wake: Wake) {
        let node = &mut self.nodes[who];
        if !node.is_responsive() {
            return;
        }
        let now = stamp(self.now, node.skew);
        let outputs = node.daemon.process(wake, now);
        self.digest.add_outputs(self.now, &outputs);
        node.wake_at = node.daemon.next_wake(now);
        for effect in outputs {
            self.carry_out(who, effect, now);
        }
    }

    pub(super) fn carry_out(&mut self, who: usize, effect: Effect, now: Stamp) {
        // The inventory and the auxiliary files draw from `delays`, so that they don't change a seed's other faults.
        let has_own_delay = matches!(
            effect,
            Effect::SaveAuxState(..)
                | Effect::RefreshAssets(_)
                | Effect::CheckHealth(_)
                | Effect::ServeInventories(_)
        );
        let after = if has_own_delay { 0 } else { self.random_delay() };
        match effect {
            Effect::OpenEpoch(plan) => self.schedule(who, after, Pending::Epoch(Box::new(plan), now)),
            Effect::Save(state) => {
                let hangs = self.nodes[who].disk_hangs_until - self.now;
                self.schedule(who, after.max(hangs), Pending::Write(*state));
            }
            Effect::SendLatestToPeers(message) => self.schedule(who, 0, Pending::SendLatestToPeers(message)),
            Effect::SendToPeers(messages) => self.schedule(who, after, Pending::SendToPeers(messages)),
            // Use a fixed delay, because random delays could reorder a subscribe and an unsubscribe.
            Effect::SubscribeToAllPeers(all) => self.schedule(who, TICK, Pending::SubscribeToAllPeers(all)),
            Effect::Deliver(Order::Publish { batch, generation, confirm }) => {
                self.schedule(who, after, Pending::Publish(batch, generation, confirm));
            }
            Effect::Deliver(Order::Confirm { generation }) => {
                let passed = generation == self.nodes[who].generation;
                self.schedule(
                    who,
                    after,
                    Pending::Wake(Wake::Delivery(DeliveryReport::Confirmed { generation, passed })),
                );
            }
            Effect::Deliver(Order::Store { event, generation }) => {
                self.schedule(who, after, Pending::Store(event, generation))
            }
            Effect::SaveAuxState(aux_state, content) => self.start_aux_state_write(who, aux_state, content),
            Effect::RefreshAssets(refresh) => {
                let after = self.delays.below(800) as i64;
                self.schedule(who, after, Pending::RefreshAssets(refresh));
            }
            Effect::CheckHealth(_) => self.schedule(who, 1, Pending::CheckHealth),
            Effect::ServeInventories(_) => {}
            Effect::Announce(event) => {
                self.announced.insert(event.id.clone());
            }
            Effect::Stop => self.nodes[who].running = false,
            Effect::Deliver(Order::Heartbeat(heartbeat)) => {
                self.schedule(who, after, Pending::Heartbeat(heartbeat));
            }
            Effect::Log(line) => {
                self.lines.push((who, line.text));
            }
            Effect::Ask(follow_up) => self.schedule(who, after, Pending::Ask(Box::new(follow_up))),
        }
    }

    /// Simulates one of a watcher's pending I/O operations, and passes the outcome to its daemon.
    pub(super) fn run_task(&mut self, who: usize, pending: Pending) {
        let node = &mut self.nodes[who];
        let (now, current) = (stamp(self.now, node.skew), node.generation);
        let wake = match pending {
            Pending::Wake(wake) => wake,
            Pending::Connect => {
                let link = AlertLink { generation: current, up: true, max_payload: 1 << 20 };
                Wake::Delivery(DeliveryReport::Link(link))
            }
            // The simulated servers of a `World` don't respond to the follow-up `HEALTHZ` and `RAFTZ`
            // requests.
            Pending::Ask(_) => return,
            Pending::Epoch(..) if node.stuck => return,
            Pending::Epoch(plan, opened) => {
                let seen =
                    self.partition.map(|partition| partition.seen_by(who, self.world.clone(), self.now));
                let gathered = node.gathered(seen.as_ref().unwrap_or(&self.world), *plan, opened, now);
                let news = std::mem::take(&mut node.news);
                Wake::EpochEnded(Box::new(EpochEnd {
                    gathered,
                    generation: current,
                    max_payload: 1 << 14,
                    news,
                }))
            }
            Pending::Write(state) => {
                node.disk = state;
                Wake::Saved(Ok(()))
            }
            Pending::WriteAuxState(aux_state, content) => {
                return self.end_aux_state_write(who, aux_state, content);
            }
            Pending::RefreshAssets(refresh) => return self.refresh_assets(who, *refresh),
            Pending::CheckHealth => return self.wake(who, Wake::HealthChecked(Default::default())),
            Pending::Announcement(subject, payload) => {
                node.announcements.push((now, subject, payload));
                Wake::Urgent
            }
            Pending::SendLatestToPeers(message) => return self.send(who, vec![*message]),
            Pending::SendToPeers(messages) => {
                self.send(who, messages);
                Wake::SentToPeers(true)
            }
            Pending::SubscribeToAllPeers(all) => {
                node.subscribes_to_all = all;
                return;
            }
            Pending::Heartbeat(_) if node.without_heartbeats => return,
            Pending::Heartbeat(heartbeat) => {
                self.send_to_forwarders(who, || Message::Heartbeat(heartbeat.clone()));
                return self.spread_heartbeat(who, &heartbeat.monitor.instance);
            }
            Pending::Publish(batch, generation, _) if node.publish_denied => {
                return self.reject(who, batch, generation);
            }
            Pending::Store(event, generation) if node.publish_denied => {
                return self.reject(who, vec![*event], generation);
            }
            Pending::Publish(batch, generation, confirm) => {
                return self.publish(who, batch, generation, confirm);
            }
            Pending::Store(event, generation) => {
                let Dispatched { place, outgoing } = *event;
                let outcome = if current == generation && !(self.io_faults && self.random.one_in(5)) {
                    self.arrive(who, outgoing);
                    Stored::Done
                } else {
                    Stored::NotYet { reason: "no leader".into(), hint: String::new(), refused: false }
                };
                Wake::Delivery(DeliveryReport::Stored { place, generation, outcome })
            }
        };
        self.wake(who, wake);
    }

    /// Publishes events and reports which of them the NATS client has accepted.
    fn publish(&mut self, who: usize, batch: Vec<Dispatched>, generation: u64, confirm: bool) {
        let now = stamp(self.now, self.nodes[who].skew);
        let mut published = Published { generation, ..Published::default() };
        for Dispatched { place, outgoing } in batch {
            // The connection may break at any event, and events that the client has already accepted may be
            // lost with it.
            if self.io_faults && self.random.one_in(40) {
                self.break_connection(who);
            }
            if self.nodes[who].generation == generation {
                published.accepted.push((place, now));
                self.arrive(who, outgoing);
            } else if self.random.one_in(2) {
                published.accepted.push((place, now));
            } else {
                published.not_accepted.push(place);
            }
        }
        let passed = self.nodes[who].generation == generation;
        self.wake(who, Wake::Delivery(DeliveryReport::Published(published)));
        if confirm {
            self.wake(who, Wake::Delivery(DeliveryReport::Confirmed { generation, passed }));
        }
    }

    /// Returns the extra delay of messages from one watcher to another, or `None` if a partition or a missing
    /// route separates them.
    pub(super) fn route(&self, from: usize, to: usize) -> Option<i64> {
        let is_missing = self.unrouted.is_some_and(|ends| ends == [from, to] || ends == [to, from]);
        let lag = self.lagging.filter(|(who, _)| (from == *who) != (to == *who)).map_or(0, |(_, lag)| lag);
        (self.nodes[from].side == self.nodes[to].side && !is_missing).then_some(lag)
    }

    /// Delivers a heartbeat to all watchers that it reaches.
    fn spread_heartbeat(&mut self, from: usize, instance: &str) {
        for to in 0..self.nodes.len() {
            let node = &self.nodes[to];
            let wake = Wake::Heartbeat(instance.to_owned());
            match self.route(from, to) {
                _ if !node.running || node.misses_heartbeats => {}
                Some(lag) => self.schedule(to, lag, Pending::Wake(wake)),
                None => self.stalled.extend(self.links_stall.then_some((from, to, wake))),
            }
        }
    }

    pub(super) fn arrive(&mut self, who: usize, outgoing: Outgoing) {
        self.send_to_forwarders(who, || Message::Event(Box::new(outgoing.clone())));
        self.arrived.push((self.now, who, outgoing));
    }

    pub(super) fn send(&mut self, from: usize, messages: Vec<PeerMessage>) {
        for message in messages {
            let sent_ns = stamp(self.now, self.nodes[from].skew).steady_ns();
            let message = PeerMessage { sent_ns, server: format!("s{}", from % SERVERS), ..message };
            for to in 0..self.nodes.len() {
                let node = &self.nodes[to];
                let hears = message.audience == Audience::All || node.subscribes_to_all || to == from;
                if !hears || !node.running {
                    continue;
                }
                let Some(lag) = self.route(from, to) else {
                    self.stalled
                        .extend(self.links_stall.then(|| (from, to, Wake::Peers(vec![message.clone()]))));
                    continue;
                };
                if self.loses_one_in.is_some_and(|part| self.random.one_in(part)) {
                    continue;
                }
                // Messages from one watcher to another keep their order.
                let from_same = |pending: &Pending| {
                    if let Pending::Wake(Wake::Peers(before)) = pending {
                        before[0].instance == message.instance
                    } else {
                        false
                    }
                };
                let tasks = self.nodes[to].tasks.iter().rev();
                let last = tasks.filter(|(_, pending)| from_same(pending)).map(|((at, _), _)| *at).next();
                let at =
                    (self.now + lag + self.random.below(self.latency as usize) as i64).max(last.unwrap_or(0));
                self.schedule(to, at - self.now, Pending::Wake(Wake::Peers(vec![message.clone()])));
            }
        }
    }

    pub(super) fn act(&mut self, who: usize) {
        while let Some(entry) = self.nodes[who].tasks.first_entry()
            && entry.key().0 <= self.now
        {
            if !self.nodes[who].is_responsive() {
                return;
            }
            let (_, pending) = self.nodes[who].tasks.pop_first().expect("a task");
            self.run_task(who, pending);
        }
        let node = &mut self.nodes[who];
        if !node.is_responsive() {
            return;
        }
        let now = stamp(self.now, node.skew);
        if now.has_reached(node.wake_at) {
            self.wake(who, Wake::Time);
        }
    }

    pub(super) fn active(&self) -> Vec<usize> {
        let is_active = |(at, node): (usize, &Node)| {
            (node.is_responsive() && node.daemon.is_active(stamp(self.now, node.skew))).then_some(at)
        };
        self.nodes.iter().enumerate().filter_map(is_active).collect()
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        self.resume_links();
        for who in 0..self.nodes.len() {
            self.act(who);
        }
        self.run_forwarders();
        let (seed, active) = (self.seed, self.active());
        assert!(
            self.partitions || active.len() <= 1,
            "seed {seed}, {} ms: {active:?} are active at once",
            self.now
        );
        if let Some(active) = active.first() {
            self.newest = self.nodes[*active].daemon.election().version().cloned();
        }
        match (active.is_empty(), self.no_active_since) {
            (true, None) => self.no_active_since = Some(self.now),
            (true, Some(_)) => {}
            (false, since) => {
                self.longest_without_active =
                    self.longest_without_active.max(since.map_or(0, |since| self.now - since));
                self.no_active_since = None;
            }
        }
    }

    /// Repairs all faults, lets the watchers settle, and asserts that nothing is left open, undelivered or
    /// unsaved.
    pub(super) fn end(&mut self) {
        let seed = self.seed;
        for server in (1..SERVERS).map(|at| format!("s{at}")) {
            if self.is_down(&server) {
                self.set_down(&server, false);
            }
        }
        self.io_faults = false;
        for node in &mut self.nodes {
            (node.frozen, node.blind, node.side, node.disk_hangs_until) = (false, false, 0, 0);
        }
        for _ in 0..15_000 / TICK {
            self.tick();
        }
        self.partitions = false;
        // Run for 40 s more, because events that could not be published are retried within half a minute.
        for _ in 0..40_000 / TICK {
            self.tick();
        }
        assert_eq!(self.active().len(), 1, "seed {seed}: one is active in the end");
        for node in self.nodes.iter().filter(|node| node.running) {
            let open = node.daemon.pipeline().alert_table().active().count();
            assert_eq!(
                open,
                0,
                "seed {seed}: {open} incidents are open for {}, and nothing is wrong: {}",
                node.name,
                self.roles()
            );
            let waiting: Vec<_> = node.daemon.outbox().stages().collect();
            assert!(waiting.is_empty(), "seed {seed}: {} still holds {waiting:?}", node.name);
            assert_eq!(node.daemon.outbox().dropped(), 0, "seed {seed}: {} has dropped events", node.name);
            assert_eq!(
                &node.disk,
                node.daemon.election().to_be_saved(),
                "seed {seed}: {} has saved all it knows",
                node.name
            );
        }
        assert_eq!(promises::history(self, &[]), Ok(()), "seed {seed}");
        assert_eq!(promises::pages_resolve(self), Ok(()), "seed {seed}");
    }
}

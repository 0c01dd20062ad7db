//! Runs one real watcher through random schedules of faults. The process stalls, the disk hangs or fails, the
//! connection drops or rejects messages, requests flood in, a stream accepts only some events, and servers
//! fail and return. No event may be lost without being logged and counted, and no epoch may open late.
//!
//! `METAWATCH_SCHEDULES=20000 cargo test --lib -- schedules::` runs more schedules, and
//! `METAWATCH_SCHEDULE=17` runs only that one. `sidecars` covers several watchers and their takeovers.

mod delivery;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::digest::Digest;
use super::{number, seeds};
use crate::base::log::Level;
use crate::base::name::PeerId;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::alert::AlertRules;
use crate::decide::diagnosis::Replies;
use crate::decide::impact::InventoryOptions;
use crate::message::{Event, Heartbeat, Monitor, PREFIX, State};
use crate::observe::epoch::{Epoch, EpochData, EpochInput, Plan};
use crate::pipeline::Settings;
use crate::publish::event::Outgoing;
use crate::publish::outbox::Dispatched;
use crate::publish::replicated_state::ReplicatedState;
use crate::support::Random;
use crate::watcher::daemon::{AuxState, Config, Daemon, Effect, EpochEnd, LinkNews, Mode, Wake};
use crate::watcher::election::PeerMessage;

const START: i64 = 1_795_380_222_000;
const INTERVAL: i64 = 1_000;
/// The lengths in milliseconds of the phase with random faults, and of the fault-free phase after it.
const FAULT_PHASE: i64 = 20_000;
const RECOVERY_PHASE: i64 = 20_000;
/// This many wake-ups without the clock advancing count as an infinite loop.
const AT_ONCE_MAX: usize = 5_000;

fn stamp(millis: i64) -> Stamp {
    Stamp::new(millis * 1_000_000, (START + millis) * 1_000_000)
}

/// Starts a watcher with empty auxiliary state files. The `sidecars` simulation tests those, and the stream
/// inventory, which is off here.
fn start(config: &Config, saved: Option<ReplicatedState>, now: i64) -> Daemon {
    let files =
        AuxState::ALL.into_iter().filter(|_| config.persistent).map(|aux_state| (aux_state, None)).collect();
    Daemon::start(config.clone(), saved, files, stamp(now))
}

struct OpenEpoch {
    opened: i64,
    ends: i64,
    connection: (u64, bool),
    plan: Plan,
}

/// The watcher's simulated environment, and everything that the watcher has output.
struct Schedule {
    seed: u64,
    digest: Digest,
    random: Random,
    daemon: Daemon,
    config: Config,
    /// Whether the watcher is killed and restarted at random. If so, its disk never fails, so the test can
    /// require every published event to have been saved first.
    gets_killed: bool,
    now: i64,
    /// The pending inputs, ordered by due time and then by insertion.
    queue: BTreeMap<(i64, u64), Wake>,
    queued: u64,
    /// The servers that are down.
    down: BTreeSet<usize>,
    /// The open epoch: when it opened, when it ends, and its connection.
    open_epoch: Option<OpenEpoch>,
    opened: i64,
    /// The versions of the state file, each with the time at which its write completes.
    written: Vec<(i64, ReplicatedState)>,
    /// Until this time the disk completes no write.
    hangs_until: i64,
    last_peer_message: Option<PeerMessage>,
    generation: u64,
    up: bool,
    refused: bool,
    /// The events that the client has accepted on the current connection, but the server has not received
    /// yet.
    in_flight: VecDeque<Dispatched>,
    news: Vec<LinkNews>,
    decided: Vec<Event>,
    arrived: Vec<Outgoing>,
    last_heartbeat: Option<Heartbeat>,
    lines: Vec<(Level, String)>,
    restarts: usize,
    /// How many events the watcher dropped before its last restart.
    dropped_before: u64,
    leaving: bool,
    sent_leaving: bool,
    stopped: Option<i64>,
}

impl Schedule {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mode = if random.one_in(3) { Mode::JetStream } else { Mode::Core };
        let shared = mode == Mode::Core && random.one_in(2);
        let rules = Rules { interval: Duration::from_millis(INTERVAL as u64), ..Rules::default() };
        let monitor = Monitor { name: "w".into(), version: "0".into(), instance: "i".into() };
        let settings = Settings { rules, life: AlertRules::default(), monitor, prefix: PREFIX.into() };
        let timeout = Duration::from_secs(2);
        let gets_killed = random.one_in(3);
        let persistent = gets_killed || !random.one_in(4);
        let config = Config {
            settings,
            system: None,
            mode,
            shared,
            timeout,
            persistent,
            peer_limit: 1 << 20,
            planned_grace: None,
            inventory: InventoryOptions { every: None, names: true },
            retired: [].into(),
            has_new_addresses: false,
        };
        Self {
            seed,
            digest: Digest::new("schedules", seed),
            random,
            daemon: start(&config, None, 0),
            config,
            gets_killed,
            now: 0,
            queue: BTreeMap::new(),
            queued: 0,
            down: BTreeSet::new(),
            open_epoch: None,
            opened: 0,
            written: Vec::new(),
            hangs_until: 0,
            last_peer_message: None,
            generation: 0,
            up: false,
            refused: false,
            in_flight: VecDeque::new(),
            news: Vec::new(),
            decided: Vec::new(),
            arrived: Vec::new(),
            last_heartbeat: None,
            lines: Vec::new(),
            restarts: 0,
            dropped_before: 0,
            leaving: false,
            sent_leaving: false,
            stopped: None,
        }
    }

    fn later(&mut self, after: i64, wake: Wake) {
        self.queued += 1;
        self.queue.insert((self.now + after, self.queued), wake);
    }

    fn within(&mut self, limit: i64) -> i64 {
        self.random.below(limit as usize) as i64
    }

    fn wake(&mut self, wake: Wake) {
        let outputs = self.daemon.process(wake, stamp(self.now));
        self.digest.add_outputs(self.now, &outputs);
        let opens = outputs.iter().any(|output| matches!(output, Effect::OpenEpoch(_)));
        let due = self.open_epoch.is_none() && self.now - self.opened >= INTERVAL && !self.leaving;
        assert!(
            !due || opens,
            "schedule {}: at {} no epoch opened in the first call: {:?}",
            self.seed,
            self.now,
            self.daemon.role()
        );
        for effect in outputs {
            self.carry_out(effect);
        }
        assert!(self.daemon.outbox().iter().count() <= 10_000);
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::OpenEpoch(plan) => {
                assert!(self.open_epoch.is_none(), "schedule {}: one epoch at a time", self.seed);
                let slow = self.random.one_in(10);
                let takes = 5 + self.within(if slow { 1_500 } else { 60 });
                self.opened = self.now;
                let (opened, ends, connection) = (self.now, self.now + takes, (self.generation, self.up));
                self.open_epoch = Some(OpenEpoch { opened, ends, connection, plan });
            }
            Effect::Save(state) => self.save(*state),
            Effect::SendLatestToPeers(message) => {
                let after = self.within(50);
                self.last_peer_message = Some(*message.clone());
                self.later(after, Wake::Peers(vec![*message]));
            }
            Effect::SubscribeToAllPeers(_) => {}
            Effect::SendToPeers(messages) if messages.iter().any(|message| message.leaving) => {
                self.sent_leaving = true;
                let after = self.within(40);
                self.later(after, Wake::SentToPeers(true));
            }
            Effect::SendToPeers(messages) => {
                let (after, reported) = (self.within(40), !self.random.one_in(20));
                self.later(after, Wake::SentToPeers(reported));
                if reported {
                    self.later(after, Wake::Peers(messages));
                }
            }
            Effect::Deliver(order) => self.deliver(order),
            Effect::SaveAuxState(aux_state, _) => {
                self.later((self.hangs_until - self.now).max(10), Wake::AuxStateSaved(aux_state, Ok(())));
            }
            Effect::RefreshAssets(_) | Effect::CheckHealth(_) | Effect::ServeInventories(_) => {
                panic!("the inventory is off")
            }
            Effect::Announce(event) => self.decided.push(*event),
            Effect::Log(line) => self.lines.push((line.level, line.text)),
            Effect::Stop => {
                self.stopped.get_or_insert(self.now);
            }
            Effect::Ask(follow_up) => {
                let after = 1 + self.within(2_000);
                self.later(after, Wake::Answered(Box::new((follow_up, Replies::default()))));
            }
        }
    }

    fn save(&mut self, state: ReplicatedState) {
        let hangs = (self.hangs_until - self.now).max(0);
        let after = hangs + self.within(if self.gets_killed { 80 } else { 20 });
        if self.now < FAULT_PHASE && !self.gets_killed && self.random.one_in(20) {
            return self.later(after, Wake::Saved(Err("the disk is full".to_owned())));
        }
        let there = self.written.iter().rposition(|(at, _)| *at <= self.now).unwrap_or(0);
        self.written.drain(..there);
        self.written.push((self.now + after, state));
        self.later(after, Wake::Saved(Ok(())));
    }

    fn end_epoch(&mut self, OpenEpoch { opened, connection, plan, .. }: OpenEpoch) {
        let connected = !self.config.shared || (connection == (self.generation, self.up) && self.up);
        let gathered = self.gather(opened, plan, connected);
        if self.config.shared && connected {
            self.flush_to_server();
        }
        let generation = self.generation;
        let news = std::mem::take(&mut self.news);
        let end = EpochEnd { gathered, generation, max_payload: 1 << 20, news };
        self.wake(Wake::EpochEnded(Box::new(end)));
    }

    fn gather(&self, opened: i64, plan: Plan, connected: bool) -> EpochData {
        let (number, now) = (plan.number, stamp(self.now));
        let mut epoch = Epoch::open(plan, stamp(opened));
        if !connected {
            epoch.receive(now, EpochInput::Disconnected);
        }
        let leader = PeerId::of_server("s0");
        let rows: Vec<String> = (1..4)
            .map(|peer| {
                let (name, down) = (format!("s{peer}"), self.down.contains(&peer));
                let (id, flag) = (PeerId::of_server(&name), if down { r#""offline":true,"# } else { "" });
                let (current, age) = if down { (false, 9_000_000_000_i64) } else { (true, 500_000_000) };
                format!(r#"{{"name":"{name}","current":{current},{flag}"active":{age},"peer":"{id}"}}"#)
            })
            .collect();
        for server in (0..4).filter(|server| connected && !self.down.contains(server)) {
            let list =
                if server == 0 { format!(r#","replicas":[{}]"#, rows.join(",")) } else { String::new() };
            let reply = format!(
                r#"{{"server":{{"name":"s{server}","id":"N{server}","cluster":"c","ver":"2.14.6"}},"data":{{"meta_cluster":{{"name":"c","leader":"s0","peer":"{leader}"{list},"cluster_size":4}}}}}}"#
            );
            epoch.receive(now, EpochInput::Jsz { epoch: number, payload: reply.as_bytes() });
        }
        let ended = epoch.ended(now).or_else(|| epoch.ended(stamp(opened + 60_000))).expect("an end");
        epoch.close(now, ended)
    }

    /// Randomly injects or repairs a fault, or does nothing.
    fn inject_fault(&mut self) {
        match self.random.below(36) {
            25..32 => {
                let peer = 1 + self.random.below(3);
                if !self.down.remove(&peer) && self.down.is_empty() {
                    self.down.insert(peer);
                }
            }
            // The process is suspended. When it resumes, all its timers are overdue.
            3 => self.now += 300 + self.within(8_000),
            4 if !self.gets_killed => self.hangs_until = self.now + self.within(6_000),
            5 if self.up => self.disconnect(),
            5..8 if !self.up => self.connect(),
            8 => self.refused = self.up && !self.config.shared,
            9 => (0..100).for_each(|_| self.later(0, Wake::CheckWanted)),
            10 => self.flood(),
            11 => (0..20).for_each(|_| self.later(0, Wake::Urgent)),
            _ => {}
        }
    }

    /// Kills and restarts the watcher. Checks that every published event had been saved, because otherwise
    /// the restarted watcher would publish it again as a new event.
    fn restart(&mut self) {
        let (now, dropped) = (self.now, self.daemon.outbox().dropped());
        // Discard the writes that were still in progress when the watcher was killed.
        self.written.retain(|(at, _)| *at <= now);
        let saved = self.written.last().map_or_else(ReplicatedState::default, |(_, state)| state.clone());
        let document = serde_json::to_value(&saved).unwrap();
        let entries = |list: &str| document[list].as_array().cloned().unwrap_or_default();
        let known: BTreeMap<String, u64> = entries("alerts")
            .iter()
            .filter_map(|alert| Some((alert["incident"].as_str()?.to_owned(), alert["seq"].as_u64()?)))
            .collect();
        let is_saved = |event: &Event| known.get(&event.incident).is_some_and(|seq| event.seq <= *seq);
        let unsaved = self.arrived.iter().find(|outgoing| !is_saved(&outgoing.event));
        assert!(
            unsaved.is_none(),
            "schedule {}: published before it was saved: {:?}",
            self.seed,
            unsaved.map(|it| &it.event.id)
        );
        self.decided.retain(is_saved);
        self.queue.clear();
        self.in_flight.clear();
        self.news.clear();
        (self.open_epoch, self.last_peer_message, self.opened) = (None, None, self.now);
        self.daemon = start(&self.config, Some(saved), self.now);
        self.connect();
        self.restarts += 1;
        self.dropped_before += dropped;
    }

    /// Floods the watchers' election subject with messages from unknown senders.
    fn flood(&mut self) {
        let Some(own) = self.last_peer_message.clone() else { return };
        for number in 0..50 {
            let strange = PeerMessage { v: 99, instance: format!("stranger-{number}"), ..own.clone() };
            self.later(0, Wake::Peers(vec![strange; 4]));
        }
    }

    fn run(&mut self, until: i64) {
        let mut at_once = 0;
        while self.now < until && self.stopped.is_none() {
            let before = self.now;
            let first = self.queue.first_key_value().map(|((due, _), _)| *due);
            let wake = self.daemon.next_wake(stamp(self.now)).since(stamp(0));
            let wake = i64::try_from(wake.as_nanos().div_ceil(1_000_000)).unwrap();
            let tick = (self.now / 500 + 1) * 500;
            let ends = self.open_epoch.as_ref().map(|open_epoch| open_epoch.ends);
            let next = [first, ends, Some(wake), Some(tick)].into_iter().flatten().min().unwrap();
            self.now = next.max(self.now);
            at_once = if self.now == before { at_once + 1 } else { 0 };
            assert!(at_once < AT_ONCE_MAX, "schedule {}: no end at {}", self.seed, self.now);
            if self.gets_killed && self.now < FAULT_PHASE && self.random.one_in(100) {
                self.restart();
            } else if first.is_some_and(|due| due <= self.now)
                && let Some((_, input)) = self.queue.pop_first()
            {
                self.wake(input);
            } else if ends.is_some_and(|ends| ends <= self.now)
                && let Some(open_epoch) = self.open_epoch.take()
            {
                self.end_epoch(open_epoch);
            } else {
                if self.now == tick && self.now < FAULT_PHASE {
                    self.inject_fault();
                }
                self.wake(Wake::Time);
            }
        }
    }

    /// Repairs the disk and reconnects, so that no event keeps waiting because of a rejection or failure on
    /// the old connection.
    fn heal(&mut self) {
        self.hangs_until = 0;
        self.disconnect();
        self.connect();
    }

    fn check(&self) {
        let seed = self.seed;
        let arrived: BTreeSet<&str> = self.arrived.iter().map(|event| event.event.id.as_str()).collect();
        let dropped = self.daemon.outbox().dropped();
        let missing: Vec<&str> =
            self.decided.iter().map(|event| event.id.as_str()).filter(|id| !arrived.contains(id)).collect();
        assert!(
            missing.len() as u64 <= dropped + self.dropped_before,
            "schedule {seed}: {missing:?} are lost, {dropped} counted"
        );
        for id in &missing {
            let reported = |(level, text): &(Level, String)| *level >= Level::Warn && text.contains(id);
            assert!(self.lines.iter().any(reported), "schedule {seed}: no line tells that {id} is dropped");
        }
        assert_eq!(self.daemon.outbox().waiting(), 0, "schedule {seed}: nothing waits for ever");
        let heartbeat = self.last_heartbeat.as_ref().expect("a heartbeat");
        assert_eq!(heartbeat.undelivered, dropped, "schedule {seed}");
        let open: BTreeSet<&str> = heartbeat.active.iter().map(|incident| incident.name.as_str()).collect();
        let down: BTreeSet<String> = self.down.iter().map(|peer| format!("s{peer}")).collect();
        assert_eq!(open, down.iter().map(String::as_str).collect(), "schedule {seed}: what is open");
        self.check_numbers();
    }

    /// Takes a server down, possibly with a hung disk or no connection, so that events are pending at
    /// shutdown.
    fn inject_faults_before_shutdown(&mut self) {
        if self.random.one_in(2) {
            self.hangs_until = i64::MAX / 2;
        }
        if self.random.one_in(2) {
            self.disconnect();
        }
        self.down = BTreeSet::from([1 + self.random.below(3)]);
        let until = self.now + self.within(3_000);
        self.run(until);
    }

    /// Checks that the events of each incident are numbered 1, 2, 3 …, and arrive in that order over one
    /// connection.
    fn check_numbers(&self) {
        let mut decided = BTreeMap::<&str, u64>::new();
        for event in &self.decided {
            let last = decided.entry(&event.incident).or_default();
            assert_eq!(event.seq, *last + 1, "schedule {}: {} has a hole", self.seed, event.incident);
            *last = event.seq;
        }
        let mut known = BTreeMap::<&str, u64>::new();
        for Outgoing { event, .. } in self.arrived.iter().filter(|_| self.config.mode == Mode::Core) {
            let last = known.entry(&event.incident).or_default();
            assert!(event.seq <= *last + 1, "schedule {}: {} comes too early", self.seed, event.id);
            *last = event.seq.max(*last);
        }
    }
}

/// Totals over all schedules, which show whether the simulation has exercised enough cases.
#[derive(Default)]
struct Coverage {
    decided: usize,
    resolved: usize,
    repeated: usize,
    restarts: usize,
    dropped: u64,
    warnings: BTreeMap<String, usize>,
}

impl Coverage {
    fn of(seeds: impl Iterator<Item = u64>) -> Self {
        let mut coverage = Self::default();
        for schedule in seeds.map(run) {
            let ends = schedule.decided.iter().filter(|event| event.state == State::Resolved);
            coverage.decided += schedule.decided.len();
            coverage.resolved += ends.count();
            coverage.repeated += schedule.arrived.len().saturating_sub(schedule.decided.len());
            coverage.restarts += schedule.restarts;
            coverage.dropped += schedule.daemon.outbox().dropped();
            for (_, text) in schedule.lines.iter().filter(|(level, _)| *level >= Level::Warn) {
                let words: Vec<&str> = text.split(' ').take(5).filter(|word| !word.contains('.')).collect();
                *coverage.warnings.entry(words.join(" ")).or_default() += 1;
            }
        }
        coverage
    }

    fn and(mut self, other: Self) -> Self {
        for (words, count) in other.warnings {
            *self.warnings.entry(words).or_default() += count;
        }
        self.decided += other.decided;
        self.resolved += other.resolved;
        self.repeated += other.repeated;
        self.restarts += other.restarts;
        self.dropped += other.dropped;
        self
    }
}

fn run(seed: u64) -> Schedule {
    let mut schedule = Schedule::new(seed);
    schedule.connect();
    schedule.run(FAULT_PHASE);
    // A simulated suspension of the watcher may have moved the clock past the end of the fault phase.
    let calm = schedule.now.max(FAULT_PHASE);
    schedule.heal();
    schedule.run(calm + RECOVERY_PHASE);
    schedule.check();
    schedule.inject_faults_before_shutdown();
    let end = schedule.now;
    schedule.leaving = true;
    schedule.wake(Wake::Shutdown);
    schedule.run(end + 10_000);
    let took = schedule.stopped.map(|at| at - end);
    assert!(took.is_some_and(|took| took <= 1_600), "schedule {seed}: the end took {took:?} ms");
    schedule
}

#[test]
fn no_event_is_lost_silently() {
    let usual = seeds(8, 1_000);
    let (first, count) = match number("METAWATCH_SCHEDULE") {
        Some(seed) => (seed, 1),
        None => (usual.start, number("METAWATCH_SCHEDULES").unwrap_or(usual.end - usual.start)),
    };
    let threads = std::thread::available_parallelism().map_or(1, |threads| threads.get().min(8) as u64);
    let coverage = std::thread::scope(|scope| {
        let part = |offset| (first + offset..first + count).step_by(threads as usize);
        let running: Vec<_> =
            (0..threads).map(|offset| scope.spawn(move || Coverage::of(part(offset)))).collect();
        running.into_iter().map(|part| part.join().unwrap()).fold(Coverage::default(), Coverage::and)
    });
    let Coverage { decided, resolved, repeated, restarts, dropped, warnings } = coverage;
    #[expect(clippy::disallowed_macros, reason = "seen with --nocapture")]
    {
        println!("{count} schedules, {restarts} restarts: {decided} events, {resolved} of them ends");
        println!("{repeated} told again, {dropped} dropped; what was said: {warnings:#?}");
    }
    assert!(count < 50 || (decided > 0 && resolved > 0 && restarts > 0), "nothing has happened");
    if count >= 1_000 {
        assert!(decided > 500 && resolved > 100 && repeated > 20 && restarts > 50, "too little has happened");
    }
}

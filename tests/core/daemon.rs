//! Tests of a single watcher's `Daemon`, mainly for when a disk, a connection or a poll (epoch) hangs.

use std::time::Duration;

use crate::base::log::{Level, Line};
use crate::base::name::PeerId;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::alert::AlertRules;
use crate::decide::impact::InventoryOptions;
use crate::message::{Event, Heartbeat, Monitor, PREFIX, State};
use crate::observe::epoch::{Epoch, EpochInput, Plan};
use crate::pipeline::Settings;
use crate::publish::event::Outgoing;
use crate::publish::outbox::Dispatched;
use crate::publish::replicated_state::StateVersion;
use crate::publish::system::SystemId;
use crate::watcher::daemon::{
    AlertLink, AuxStateContents, Config, Daemon, DeliveryReport, Effect, EpochEnd, Mode, Order, Published,
    Wake,
};
use crate::watcher::election::{Chunk, MESSAGE_VERSION, PeerMessage, Role};

const START: i64 = 1_795_380_222_000;
const STEP: i64 = 10;

/// A daemon whose effects are carried out at once, except for those that a test holds back.
struct Harness {
    daemon: Daemon,
    wake_at: Stamp,
    now: i64,
    /// The peer list of the leader: name and offline flag.
    list: Vec<(String, bool)>,
    /// Whether writes of the state file complete.
    disk_responds: bool,
    /// Whether sending the state to other watchers completes.
    replicates: bool,
    /// How many events the daemon had created when the most recent hanging disk write or replication started.
    /// That write contains exactly those events.
    decided_at_pending_write: usize,
    /// Whether polls (epochs) complete. If false, each poll hangs, and is stored in `open_epoch`.
    epochs: bool,
    /// The last epoch that was not ended, and when it was opened.
    open_epoch: Option<(Plan, i64)>,
    last_message: Option<PeerMessage>,
    arrived: Vec<Outgoing>,
    heartbeats: Vec<(i64, Heartbeat)>,
    announced: Vec<Event>,
    lines: Vec<(Level, String)>,
    stopped: Option<i64>,
    /// A log of every `Effect` that the daemon has returned, with its time. `Effect::Log` is omitted.
    trace: String,
    /// The largest number of events that one call of `Daemon::process` has produced.
    most_at_once: usize,
}

fn stamp(millis: i64) -> Stamp {
    Stamp::new(millis * 1_000_000, (START + millis) * 1_000_000)
}

/// Configures a watcher that keeps no inventory of streams.
fn config(instance: &str, system: Option<SystemId>) -> Config {
    let rules = Rules { interval: Duration::from_secs(1), ..Rules::default() };
    let monitor = Monitor { name: "w".into(), version: "0".into(), instance: instance.into() };
    let settings = Settings { rules, life: AlertRules::default(), monitor, prefix: PREFIX.into() };
    let timeout = Duration::from_secs(5);
    Config {
        settings,
        system,
        mode: Mode::Core,
        shared: false,
        timeout,
        persistent: true,
        peer_limit: 1 << 20,
        planned_grace: None,
        inventory: InventoryOptions { every: None, ..InventoryOptions::default() },
        retired: [].into(),
        has_new_addresses: false,
    }
}

/// Starts a watcher that has no saved state.
fn start(config: Config, now: Stamp) -> Daemon {
    Daemon::start(config, None, AuxStateContents::new(), now)
}

/// Describes an effect without any human-readable text, which may change between releases.
fn outline(effect: &Effect) -> Option<String> {
    Some(match effect {
        Effect::OpenEpoch(plan) => format!("epoch {}", plan.number),
        Effect::Save(state) => format!("save {:?}", state.version.as_ref().map(|version| version.revision)),
        Effect::SendLatestToPeers(message) => format!("say {:?}", message.role),
        Effect::SendToPeers(messages) => format!("send {}, leaving: {}", messages.len(), messages[0].leaving),
        Effect::SubscribeToAllPeers(all) => format!("subscribe {all}"),
        Effect::Deliver(Order::Publish { batch, .. }) => format!("publish {}", batch.len()),
        Effect::Deliver(Order::Heartbeat(heartbeat)) => format!("heartbeat {:?}", heartbeat.status),
        Effect::Deliver(order) => format!("{order:?}"),
        Effect::Ask(follow_up) => format!("ask {}", follow_up.questions.len()),
        Effect::Announce(event) => format!("announce {} {:?} {:?}", event.id, event.state, event.severity),
        Effect::Log(_)
        | Effect::RefreshAssets(_)
        | Effect::CheckHealth(_)
        | Effect::ServeInventories(_)
        | Effect::SaveAuxState(..) => return None,
        Effect::Stop => "stop".to_owned(),
    })
}

impl Harness {
    fn new(peers: usize) -> Self {
        let mut harness = Self::without_alert_connection(peers);
        let link = AlertLink { generation: 1, up: true, max_payload: 1 << 20 };
        harness.wake(Wake::Delivery(DeliveryReport::Link(link)));
        harness.pass(3_000);
        assert!(harness.daemon.is_active(stamp(harness.now)), "it is alone, and active");
        harness
    }

    /// Returns a watcher that has no connection for alerts yet.
    fn without_alert_connection(peers: usize) -> Self {
        Self {
            daemon: start(config("i", None), stamp(0)),
            wake_at: stamp(0),
            now: 0,
            list: (2..=peers).map(|number| (format!("s{number}"), false)).collect(),
            disk_responds: true,
            replicates: true,
            decided_at_pending_write: 0,
            epochs: true,
            open_epoch: None,
            last_message: None,
            arrived: Vec::new(),
            heartbeats: Vec::new(),
            announced: Vec::new(),
            lines: Vec::new(),
            stopped: None,
            trace: String::new(),
            most_at_once: 0,
        }
    }

    fn reply(&self) -> String {
        let rows: Vec<String> = self
            .list
            .iter()
            .map(|(name, offline)| {
                let flag = if *offline { r#""offline":true,"# } else { "" };
                let (current, id) = (!offline, PeerId::of_server(name));
                format!(r#"{{"name":"{name}","current":{current},{flag}"active":500000000,"peer":"{id}"}}"#)
            })
            .collect();
        let (size, id, rows) = (rows.len() + 1, PeerId::of_server("s1"), rows.join(","));
        format!(
            r#"{{"server":{{"name":"s1","id":"Ns1","cluster":"c1","ver":"2.14.6","seq":7}},"data":{{"meta_cluster":{{"name":"c1","leader":"s1","peer":"{id}","replicas":[{rows}],"cluster_size":{size}}}}}}}"#
        )
    }

    fn wake(&mut self, wake: Wake) {
        let effects = self.daemon.process(wake, stamp(self.now));
        let decided = effects.iter().filter(|effect| matches!(effect, Effect::Announce(_))).count();
        self.most_at_once = self.most_at_once.max(decided);
        self.wake_at = self.daemon.next_wake(stamp(self.now));
        for effect in effects {
            self.trace.extend(outline(&effect).map(|effect| format!("{} {effect}\n", self.now)));
            self.carry_out(effect);
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::OpenEpoch(plan) if self.epochs => self.epoch(plan, self.now),
            Effect::OpenEpoch(plan) => self.open_epoch = Some((plan, self.now)),
            Effect::Save(_) if self.disk_responds => self.wake(Wake::Saved(Ok(()))),
            Effect::Save(_) => self.decided_at_pending_write = self.announced.len(),
            Effect::SendLatestToPeers(message) => {
                self.last_message = Some(*message.clone());
                self.wake(Wake::Peers(vec![*message]));
            }
            Effect::SubscribeToAllPeers(_) | Effect::SaveAuxState(..) => {}
            Effect::RefreshAssets(_) | Effect::CheckHealth(_) | Effect::ServeInventories(_) => {
                panic!("the inventory is off")
            }
            Effect::SendToPeers(messages) if self.replicates => {
                self.wake(Wake::SentToPeers(true));
                self.wake(Wake::Peers(messages));
            }
            Effect::SendToPeers(_) => self.decided_at_pending_write = self.announced.len(),
            Effect::Deliver(Order::Publish { batch, generation, confirm }) => {
                let accepted = batch.iter().map(|event| (event.place, stamp(self.now))).collect();
                self.arrived.extend(batch.into_iter().map(|Dispatched { outgoing, .. }| outgoing));
                let published = Published { generation, accepted, ..Published::default() };
                self.wake(Wake::Delivery(DeliveryReport::Published(published)));
                if confirm {
                    self.wake(Wake::Delivery(DeliveryReport::Confirmed { generation, passed: true }));
                }
            }
            Effect::Deliver(Order::Heartbeat(heartbeat)) => self.heartbeats.push((self.now, *heartbeat)),
            Effect::Deliver(Order::Confirm { .. } | Order::Store { .. }) => {}
            Effect::Announce(event) => self.announced.push(*event),
            Effect::Log(line) => self.lines.push((line.level, line.text)),
            Effect::Stop => {
                self.stopped.get_or_insert(self.now);
            }
            Effect::Ask(_) => {}
        }
    }

    fn epoch(&mut self, plan: Plan, opened: i64) {
        let (now, number, reply) = (stamp(self.now), plan.number, self.reply());
        let mut epoch = Epoch::open(plan, stamp(opened));
        epoch.receive(now, EpochInput::Jsz { epoch: number, payload: reply.as_bytes() });
        // With fewer than 10 followers, each online follower responds too. In larger systems, only the leader
        // responds.
        for (name, _) in self.list.iter().filter(|(_, offline)| !offline && self.list.len() < 10) {
            let (id, size) = (PeerId::of_server("s1"), self.list.len() + 1);
            let follower = format!(
                r#"{{"server":{{"name":"{name}","id":"N{name}","cluster":"c1","ver":"2.14.6","seq":7}},"data":{{"meta_cluster":{{"name":"c1","leader":"s1","peer":"{id}","cluster_size":{size}}}}}}}"#
            );
            epoch.receive(now, EpochInput::Jsz { epoch: number, payload: follower.as_bytes() });
        }
        self.end(epoch, now);
    }

    fn end(&mut self, epoch: Epoch, now: Stamp) {
        let ended = epoch.ended(now.plus(Duration::from_secs(60))).expect("an end");
        let gathered = epoch.close(now, ended);
        let end = EpochEnd { gathered, generation: 1, max_payload: 1 << 20, news: Vec::new() };
        self.wake(Wake::EpochEnded(Box::new(end)));
    }

    /// Advances the clock, and wakes the daemon whenever its timer is due.
    fn pass(&mut self, millis: i64) {
        let until = self.now + millis;
        while self.now < until {
            self.now += STEP;
            let now = stamp(self.now);
            if now.has_reached(self.wake_at) {
                self.wake(Wake::Time);
            }
        }
    }

    /// Advances the clock until the condition holds, and panics after `limit` milliseconds.
    #[track_caller]
    fn pass_until(&mut self, limit: i64, holds: impl Fn(&Self) -> bool) {
        let until = self.now + limit;
        while !holds(self) {
            assert!(self.now < until, "not within {limit} ms");
            self.pass(STEP);
        }
    }

    fn fail(&mut self, count: usize) {
        self.list.iter_mut().take(count).for_each(|(_, offline)| *offline = true);
    }

    fn arrived(&self, state: State) -> usize {
        self.arrived.iter().filter(|outgoing| outgoing.event.state == state).count()
    }

    /// Returns how many peers had an event with this state.
    fn arrived_about(&self, state: State) -> usize {
        let reported = self.arrived.iter().filter(|outgoing| outgoing.event.state == state);
        let peers = reported.filter_map(|outgoing| outgoing.event.peer.as_ref().map(|peer| &peer.id));
        peers.collect::<std::collections::BTreeSet<_>>().len()
    }

    fn warnings_with(&self, words: &str) -> usize {
        self.lines.iter().filter(|(level, text)| *level >= Level::Warn && text.contains(words)).count()
    }

    /// Returns the longest time without a heartbeat.
    fn longest_heartbeat_gap(&self) -> i64 {
        self.heartbeats.windows(2).map(|two| two[1].0 - two[0].0).max().unwrap_or(0)
    }
}

/// The daemon must request the same I/O, at the same times, as release 0.2.0 did. That release wrote the
/// expected trace, so `UPDATE=1` does not rewrite it.
#[test]
fn daemon_requests_same_io_as_earlier_release() {
    let mut harness = Harness::new(5);
    let standby = PeerMessage {
        instance: "other".into(),
        role: Role::Standby,
        ..harness.last_message.clone().unwrap()
    };
    harness.wake(Wake::Peers(vec![standby]));
    harness.fail(1);
    harness.pass(3_000);
    harness.list[0].1 = false;
    harness.pass(3_000);
    harness.wake(Wake::Shutdown);
    harness.pass_until(1_500, |harness| harness.stopped.is_some());
    assert_eq!(harness.trace, include_str!("../data/releases/7cbc2ad/effects.txt"));
}

/// The first alert waits one second for the state file to be written. While the disk stays hung, later events
/// are published without waiting.
#[test]
fn hung_disk_delays_only_first_alert() {
    let mut harness = Harness::new(3);
    harness.disk_responds = false;
    harness.fail(1);
    harness.pass_until(2_000, |harness| !harness.announced.is_empty());
    harness.pass(900);
    assert!(harness.arrived.is_empty(), "it may still answer");
    harness.pass_until(200, |harness| harness.arrived(State::Firing) == 1);
    harness.list[0].1 = false;
    harness.pass_until(3_000, |harness| {
        !harness.announced.is_empty()
            && harness.announced.last().is_some_and(|event| event.state == State::Resolved)
    });
    harness.pass(2 * STEP);
    assert_eq!(harness.arrived(State::Resolved), 1, "at once");
    assert_eq!(harness.warnings_with("the disk is not responding"), 1);
    assert!(harness.heartbeats.last().is_some_and(|(_, beat)| beat.unsaved));
    assert!(harness.longest_heartbeat_gap() <= 1_000);
    harness.disk_responds = true;
    harness.wake(Wake::Saved(Ok(())));
    harness.pass(1_100);
    assert_eq!(harness.warnings_with("the state file can be written again"), 1);
    assert!(harness.heartbeats.last().is_some_and(|(_, beat)| !beat.unsaved));
}

/// When alerts and polls share a connection, an event only counts as delivered once a later poll gets
/// replies. In this test, the watcher's lease on the active role expires before each of those polls.
#[test]
fn alerts_are_delivered_when_lease_expires_between_polls() {
    let mut harness = Harness::without_alert_connection(3);
    harness.daemon = start(Config { shared: true, ..config("i", None) }, stamp(0));
    let link = AlertLink { generation: 1, up: true, max_payload: 1 << 20 };
    harness.wake(Wake::Delivery(DeliveryReport::Link(link)));
    harness.pass(3_000);
    harness.epochs = false;
    harness.fail(1);
    while harness.now < 60_000 {
        harness.pass(1_000);
        let Some((plan, opened)) = harness.open_epoch.take() else { continue };
        // Date the poll just before the events published at the same instant, so that its replies do not
        // confirm their delivery.
        harness.epoch(plan, opened - 1);
        harness.now += 2_000;
    }
    assert_eq!(
        (harness.arrived(State::Firing), harness.daemon.outbox().waiting()),
        (1, 0),
        "{}",
        harness.trace
    );
}

/// In a mass failure, the watcher's state changes faster than it can be saved or replicated. An alert must
/// therefore wait for one write only, and not for the state to settle.
#[test]
fn alert_is_published_while_later_alerts_are_unsaved() {
    for disk_responds in [true, false] {
        let mut harness = Harness::new(9);
        let own = harness.last_message.clone().expect("a message");
        let standby = PeerMessage { instance: "other".into(), role: Role::Standby, ..own };
        harness.wake(Wake::Peers(vec![standby]));
        (harness.disk_responds, harness.replicates) = (disk_responds, !disk_responds);
        for failed in 1..=4 {
            let decided = harness.announced.len();
            harness.fail(failed);
            harness.wake(Wake::CheckWanted);
            harness.pass_until(500, |harness| harness.announced.len() > decided);
            if failed == 1 {
                continue;
            }
            let replicated = harness.decided_at_pending_write;
            assert!(harness.arrived.len() < replicated && replicated < harness.announced.len());
            harness.wake(if disk_responds { Wake::SentToPeers(true) } else { Wake::Saved(Ok(())) });
            assert_eq!(harness.arrived.len(), replicated, "all that it contains, and nothing else");
        }
        assert_eq!(harness.warnings_with("the disk is not responding"), 0);
    }
}

#[test]
fn slow_replication_delays_alert_one_second() {
    let mut harness = Harness::new(9);
    let own = harness.last_message.clone().expect("a message");
    let standby = PeerMessage { instance: "other".into(), role: Role::Standby, ..own };
    let fail = |harness: &mut Harness, failed: usize| {
        let decided = harness.announced.len();
        harness.fail(failed);
        harness.wake(Wake::Peers(vec![standby.clone()]));
        harness.wake(Wake::CheckWanted);
        harness.pass_until(500, |harness| harness.announced.len() > decided);
        harness.wake(Wake::Peers(vec![standby.clone()]));
    };
    harness.replicates = false;
    fail(&mut harness, 1);
    harness.pass(900);
    assert_eq!(harness.arrived_about(State::Firing), 0, "the standby may still get the state");
    harness.pass(200);
    assert_eq!(harness.arrived_about(State::Firing), 1);
    // Replication of the first alert has timed out and is still hanging, so the second alert does not wait
    // for it.
    fail(&mut harness, 2);
    harness.pass(2 * STEP);
    assert_eq!(harness.arrived_about(State::Firing), 2, "at once");
    // The hanging replication fails, and so does its retry. The third alert must not wait either.
    for _ in 0..2 {
        harness.wake(Wake::SentToPeers(false));
        harness.pass(600);
    }
    fail(&mut harness, 3);
    harness.pass(2 * STEP);
    assert_eq!(harness.arrived_about(State::Firing), 3, "at once");
    // Once the state has been sent to the standby, alerts wait for replication again.
    harness.replicates = true;
    harness.wake(Wake::SentToPeers(true));
    harness.replicates = false;
    fail(&mut harness, 4);
    harness.pass(900);
    assert_eq!(harness.arrived_about(State::Firing), 3);
}

#[test]
fn shutdown_is_prompt_despite_hung_io() {
    for disk_responds in [true, false] {
        let mut harness = Harness::new(3);
        (harness.disk_responds, harness.epochs) = (disk_responds, false);
        harness.fail(1);
        harness.epochs = true;
        harness.pass_until(2_000, |harness| !harness.announced.is_empty());
        harness.epochs = false;
        let begin = harness.now;
        harness.wake(Wake::Shutdown);
        harness.pass(5_000);
        let took = harness.stopped.expect("an end") - begin;
        assert!(took <= 1_600, "{took} ms");
    }
}

/// A watcher whose poll never ends tells the others that it cannot see the servers, so that one of them can
/// take over.
#[test]
fn watcher_with_hung_poll_lets_others_take_over() {
    let mut harness = Harness::new(3);
    harness.epochs = false;
    harness.pass(10_000);
    let message = harness.last_message.clone().expect("a message");
    assert!(!message.sees_servers, "others see that it sees nothing: {message:?}");
}

/// A watcher that has never been able to publish alerts lets another watcher take over.
#[test]
fn watcher_that_cannot_publish_lets_others_take_over() {
    let mut harness = Harness::without_alert_connection(3);
    harness.pass(2_900);
    assert!(harness.last_message.as_ref().is_some_and(|message| message.sees_servers), "it may still come");
    harness.pass(1_100);
    assert!(
        harness.last_message.as_ref().is_some_and(|message| !message.sees_servers),
        "{:?}",
        harness.last_message
    );
}

#[test]
fn host_suspend_raises_no_alert() {
    let mut harness = Harness::new(3);
    harness.epochs = false;
    harness.pass(1_100);
    // The host sleeps during a poll, which therefore ends an hour later without any replies.
    let plan =
        harness.daemon.pipeline().plan(harness.daemon.epochs(), stamp(harness.now), Duration::from_secs(5));
    let epoch = Epoch::open(plan, stamp(harness.now));
    harness.now += 3_600_000;
    assert!(!harness.daemon.is_active(stamp(harness.now)), "the lease is over");
    let now = stamp(harness.now);
    harness.epochs = true;
    harness.end(epoch, now);
    harness.pass(5_000);
    assert!(harness.announced.is_empty(), "{:?}", harness.announced);
    assert_eq!(harness.warnings_with("was suspended for a while"), 1);
    assert!(harness.daemon.is_active(stamp(harness.now)));
    harness.fail(1);
    harness.pass_until(2_000, |harness| harness.arrived(State::Firing) == 1);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn thousands_of_offline_peers_all_reported() {
    let mut harness = Harness::new(3_000);
    harness.fail(2_999);
    // The number of events per poll is limited, so publishing all alerts takes several polls.
    harness.pass_until(60_000, |harness| harness.arrived_about(State::Firing) == 2_999);
    assert!(harness.longest_heartbeat_gap() <= 1_000);
    let last = &harness.heartbeats.last().expect("a heartbeat").1;
    assert_eq!((last.undelivered, last.overflow), (0, 0));
    // Building events dominates the run time of `Daemon::process`, so limiting the events per call limits how
    // long a call blocks.
    assert!((1..=256).contains(&harness.most_at_once), "{} events in one call", harness.most_at_once);
}

#[test]
fn system_name_mismatch_logged_once() {
    let other = Harness::new(3).last_message.expect("a message");
    assert_eq!((other.v, other.role), (MESSAGE_VERSION, Role::Active));
    let own = SystemId::parse("ours").expect("an id");
    let mut daemon = start(config("another", Some(own)), stamp(3_000));
    let mut receive = |revision: u64, system: &str| {
        let version = StateVersion { term: 1, revision, writer: other.instance.clone() };
        let text = format!(
            r#"{{"alerts":[],"system":"{system}","version":{}}}"#,
            serde_json::to_string(&version).expect("JSON")
        );
        let chunk = Some(Chunk { version, index: 0, count: 1, text });
        let effects = daemon.process(Wake::Peers(vec![PeerMessage { chunk, ..other.clone() }]), stamp(3_010));
        let mut warnings = Vec::new();
        for effect in effects {
            if let Effect::Log(Line { level: Level::Warn, text, .. }) = effect {
                warnings.push(text);
            }
        }
        assert_eq!(daemon.pipeline().system(), Some("ours"));
        warnings
    };
    let warnings = receive(1, "theirs");
    assert!(
        warnings.len() == 1 && warnings[0].contains("calls this system theirs, not ours"),
        "{warnings:?}"
    );
    assert!(receive(2, "theirs").is_empty(), "once");
    assert_eq!(receive(3, "no id at all"), ["ignoring 1 invalid entries in the state from watcher w"]);
}

#[test]
fn incompatible_watcher_logged_once() {
    let mut harness = Harness::new(3);
    for _ in 0..1_000 {
        harness.wake(Wake::OtherVersion("old".into()));
    }
    harness.pass(3_000);
    assert_eq!(
        harness.warnings_with("watcher old is running an incompatible version, so alerts may be duplicated"),
        1
    );
    assert_eq!(harness.daemon.role(), Role::Active);
}

#[test]
fn reserve_watcher_serves_no_stale_status() {
    let mut harness = Harness::new(3);
    harness.pass(2_000);
    let shows = |harness: &Harness| {
        let now = stamp(harness.now);
        let numbers = harness.daemon.numbers(0, now);
        (harness.daemon.current(now).is_some(), numbers.seen.is_some())
    };
    assert_eq!(shows(&harness), (true, true));
    // Another watcher becomes active, and does not choose this one as a standby.
    let own = harness.last_message.clone().expect("a message");
    let term = own.term + 1;
    harness.wake(Wake::Peers(vec![PeerMessage { instance: "other".into(), term, ..own }]));
    assert_eq!(harness.daemon.role(), Role::Reserve);
    assert_eq!(shows(&harness), (false, false));
}

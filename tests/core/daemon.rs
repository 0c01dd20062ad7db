//! Tests of a single watcher through its daemon, above all of what it does when something never answers.

use std::time::Duration;

use metawatch::alert::{AlertRules, State};
use metawatch::daemon::{
    AlertLink, Daemon, DeliveryReport, Effect, EpochEnd, Level, Line, Mode, Options, Order, Published, Wake,
};
use metawatch::election::{Chunk, MESSAGE_VERSION, PeerMessage, Role};
use metawatch::epoch::{Epoch, EpochInput, Plan};
use metawatch::event::{AlertEvent, Heartbeat, Monitor, Outgoing, PREFIX};
use metawatch::name::PeerId;
use metawatch::outbox::Dispatched;
use metawatch::pipeline::Settings;
use metawatch::replicated_state::StateVersion;
use metawatch::rules::Rules;
use metawatch::stamp::Stamp;
use metawatch::status::Limits;
use metawatch::system::SystemId;

const START: i64 = 1_795_380_222_000;
const STEP: i64 = 10;

/// A daemon whose effects are carried out at once, except for those that a test holds back.
struct Alone {
    daemon: Daemon,
    wake_at: Stamp,
    now: i64,
    /// The peer list of the leader: name and offline flag.
    list: Vec<(String, bool)>,
    /// Whether the disk answers.
    disk: bool,
    /// Whether states for other watchers are sent.
    line: bool,
    /// How many events were decided when the state was last given to a disk or a line that does not answer.
    under_way: usize,
    /// Whether epochs end.
    epochs: bool,
    /// The last epoch that was not ended, and when it was opened.
    open_epoch: Option<(Plan, i64)>,
    said: Option<PeerMessage>,
    arrived: Vec<Outgoing>,
    heartbeats: Vec<(i64, Heartbeat)>,
    announced: Vec<AlertEvent>,
    lines: Vec<(Level, String)>,
    stopped: Option<i64>,
    /// All effects with their times, except log lines.
    trace: String,
    /// The most events that one call has decided.
    most_at_once: usize,
}

fn stamp(millis: i64) -> Stamp {
    Stamp::new(millis * 1_000_000, (START + millis) * 1_000_000)
}

fn options(instance: &str, system: Option<SystemId>) -> Options {
    let rules = Rules { interval: Duration::from_secs(1), ..Rules::default() };
    let monitor = Monitor { name: "w".into(), version: "0".into(), instance: instance.into() };
    let settings = Settings { rules, life: AlertRules::default(), monitor, prefix: PREFIX.into() };
    let timeout = Duration::from_secs(5);
    Options {
        settings,
        system,
        mode: Mode::Core,
        shared: false,
        timeout,
        persistent: true,
        peer_limit: 1 << 20,
    }
}

/// Returns what an effect asks for, without any wording.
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
        Effect::Log(_) => return None,
        Effect::Stop => "stop".to_owned(),
    })
}

impl Alone {
    fn new(peers: usize) -> Self {
        let mut alone = Self::without_alerts(peers);
        let link = AlertLink { generation: 1, up: true, max_payload: 1 << 20 };
        alone.wake(Wake::Delivery(DeliveryReport::Link(link)));
        alone.pass(3_000);
        assert!(alone.daemon.is_active(stamp(alone.now)), "it is alone, and active");
        alone
    }

    /// Returns a watcher that has no connection for alerts yet.
    fn without_alerts(peers: usize) -> Self {
        Self {
            daemon: Daemon::new(options("i", None), None, stamp(0)),
            wake_at: stamp(0),
            now: 0,
            list: (2..=peers).map(|number| (format!("s{number}"), false)).collect(),
            disk: true,
            line: true,
            under_way: 0,
            epochs: true,
            open_epoch: None,
            said: None,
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
        let effects = self.daemon.handle(wake, stamp(self.now));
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
            Effect::Save(_) if self.disk => self.wake(Wake::Saved(Ok(()))),
            Effect::Save(_) => self.under_way = self.announced.len(),
            Effect::SendLatestToPeers(message) => {
                self.said = Some(*message.clone());
                self.wake(Wake::Peers(vec![*message]));
            }
            Effect::SubscribeToAllPeers(_) => {}
            Effect::SendToPeers(messages) if self.line => {
                self.wake(Wake::SentToPeers(true));
                self.wake(Wake::Peers(messages));
            }
            Effect::SendToPeers(_) => self.under_way = self.announced.len(),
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
        // In a small system all servers answer, in a large one only the leader.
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

    /// Lets time pass. The watcher receives its own messages.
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

    /// Lets time pass until the condition holds, at most up to the limit.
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

    fn said(&self, words: &str) -> usize {
        self.lines.iter().filter(|(level, text)| *level >= Level::Warn && text.contains(words)).count()
    }

    /// Returns the longest time without a heartbeat.
    fn longest_quiet(&self) -> i64 {
        self.heartbeats.windows(2).map(|two| two[1].0 - two[0].0).max().unwrap_or(0)
    }
}

/// Release 0.2.0 has written the file, so `UPDATE` does not.
#[test]
fn handle_returns_the_effects_of_the_release() {
    let mut alone = Alone::new(5);
    let standby =
        PeerMessage { instance: "other".into(), role: Role::Standby, ..alone.said.clone().unwrap() };
    alone.wake(Wake::Peers(vec![standby]));
    alone.fail(1);
    alone.pass(3_000);
    alone.list[0].1 = false;
    alone.pass(3_000);
    alone.wake(Wake::Shutdown);
    alone.pass_until(1_500, |alone| alone.stopped.is_some());
    assert_eq!(alone.trace, include_str!("../data/releases/7cbc2ad/effects.txt"));
}

#[test]
fn a_disk_that_never_answers_holds_an_alert_up_once_and_for_a_second() {
    let mut alone = Alone::new(3);
    alone.disk = false;
    alone.fail(1);
    alone.pass_until(2_000, |alone| !alone.announced.is_empty());
    alone.pass(900);
    assert!(alone.arrived.is_empty(), "it may still answer");
    alone.pass_until(200, |alone| alone.arrived(State::Firing) == 1);
    alone.list[0].1 = false;
    alone.pass_until(3_000, |alone| {
        !alone.announced.is_empty()
            && alone.announced.last().is_some_and(|event| event.state == State::Resolved)
    });
    alone.pass(2 * STEP);
    assert_eq!(alone.arrived(State::Resolved), 1, "at once");
    assert_eq!(alone.said("the disk is not responding"), 1);
    assert!(alone.heartbeats.last().is_some_and(|(_, beat)| beat.unsaved));
    assert!(alone.longest_quiet() <= 1_000);
    alone.disk = true;
    alone.wake(Wake::Saved(Ok(())));
    alone.pass(1_100);
    assert_eq!(alone.said("the state file can be written again"), 1);
    assert!(alone.heartbeats.last().is_some_and(|(_, beat)| !beat.unsaved));
}

/// Only the replies to a later epoch confirm an event, and the lease is lost before each of those.
#[test]
fn a_watcher_whose_epochs_outlast_its_lease_delivers_its_events() {
    let mut alone = Alone::without_alerts(3);
    alone.daemon = Daemon::new(Options { shared: true, ..options("i", None) }, None, stamp(0));
    let link = AlertLink { generation: 1, up: true, max_payload: 1 << 20 };
    alone.wake(Wake::Delivery(DeliveryReport::Link(link)));
    alone.pass(3_000);
    alone.epochs = false;
    alone.fail(1);
    while alone.now < 60_000 {
        alone.pass(1_000);
        let Some((plan, opened)) = alone.open_epoch.take() else { continue };
        // Its request leaves before the events of the same moment.
        alone.epoch(plan, opened - 1);
        alone.now += 2_000;
    }
    assert_eq!((alone.arrived(State::Firing), alone.daemon.outbox().waiting()), (1, 0), "{}", alone.trace);
}

/// In a mass failure, the state changes again before it is written or sent.
#[test]
fn an_alert_waits_for_the_first_state_that_contains_it_and_not_until_the_state_settles() {
    for disk in [true, false] {
        let mut alone = Alone::new(9);
        let own = alone.said.clone().expect("a message");
        let standby = PeerMessage { instance: "other".into(), role: Role::Standby, ..own };
        alone.wake(Wake::Peers(vec![standby]));
        (alone.disk, alone.line) = (disk, !disk);
        for failed in 1..=4 {
            let decided = alone.announced.len();
            alone.fail(failed);
            alone.wake(Wake::CheckWanted);
            alone.pass_until(500, |alone| alone.announced.len() > decided);
            if failed == 1 {
                continue;
            }
            let replicated = alone.under_way;
            assert!(alone.arrived.len() < replicated && replicated < alone.announced.len());
            alone.wake(if disk { Wake::SentToPeers(true) } else { Wake::Saved(Ok(())) });
            assert_eq!(alone.arrived.len(), replicated, "all that it contains, and nothing else");
        }
        assert_eq!(alone.said("the disk is not responding"), 0);
    }
}

#[test]
fn a_line_that_is_too_slow_for_the_state_holds_an_alert_up_for_a_second() {
    let mut alone = Alone::new(9);
    let own = alone.said.clone().expect("a message");
    let standby = PeerMessage { instance: "other".into(), role: Role::Standby, ..own };
    let fail = |alone: &mut Alone, failed: usize| {
        let decided = alone.announced.len();
        alone.fail(failed);
        alone.wake(Wake::Peers(vec![standby.clone()]));
        alone.wake(Wake::CheckWanted);
        alone.pass_until(500, |alone| alone.announced.len() > decided);
        alone.wake(Wake::Peers(vec![standby.clone()]));
    };
    alone.line = false;
    fail(&mut alone, 1);
    alone.pass(900);
    assert_eq!(alone.arrived_about(State::Firing), 0, "the standby may still get the state");
    alone.pass(200);
    assert_eq!(alone.arrived_about(State::Firing), 1);
    // The same state is still on its way.
    fail(&mut alone, 2);
    alone.pass(2 * STEP);
    assert_eq!(alone.arrived_about(State::Firing), 2, "at once");
    // It could not be sent, and neither can the next one.
    for _ in 0..2 {
        alone.wake(Wake::SentToPeers(false));
        alone.pass(600);
    }
    fail(&mut alone, 3);
    alone.pass(2 * STEP);
    assert_eq!(alone.arrived_about(State::Firing), 3, "at once");
    // The line takes it at last, and now the next alert waits for the next state.
    alone.line = true;
    alone.wake(Wake::SentToPeers(true));
    alone.line = false;
    fail(&mut alone, 4);
    alone.pass(900);
    assert_eq!(alone.arrived_about(State::Firing), 3);
}

#[test]
fn the_end_comes_in_time_though_nothing_answers() {
    for disk in [true, false] {
        let mut alone = Alone::new(3);
        (alone.disk, alone.epochs) = (disk, false);
        alone.fail(1);
        alone.epochs = true;
        alone.pass_until(2_000, |alone| !alone.announced.is_empty());
        alone.epochs = false;
        let begin = alone.now;
        alone.wake(Wake::Shutdown);
        alone.pass(5_000);
        let took = alone.stopped.expect("an end") - begin;
        assert!(took <= 1_600, "{took} ms");
    }
}

#[test]
fn an_epoch_that_never_ends_makes_room_for_another_watcher() {
    let mut alone = Alone::new(3);
    alone.epochs = false;
    alone.pass(10_000);
    let message = alone.said.clone().expect("a message");
    assert!(!message.sees_servers, "others see that it sees nothing: {message:?}");
}

#[test]
fn one_that_never_had_a_connection_for_alerts_makes_room_for_another_watcher() {
    let mut alone = Alone::without_alerts(3);
    alone.pass(2_900);
    assert!(alone.said.as_ref().is_some_and(|message| message.sees_servers), "it may still come");
    alone.pass(1_100);
    assert!(alone.said.as_ref().is_some_and(|message| !message.sees_servers), "{:?}", alone.said);
}

#[test]
fn what_is_silent_while_the_host_sleeps_says_nothing() {
    let mut alone = Alone::new(3);
    alone.epochs = false;
    alone.pass(1_100);
    // An epoch is open. It ends an hour later, and no server has answered.
    let plan = alone.daemon.pipeline().plan(alone.daemon.epochs(), stamp(alone.now), Duration::from_secs(5));
    let epoch = Epoch::open(plan, stamp(alone.now));
    alone.now += 3_600_000;
    assert!(!alone.daemon.is_active(stamp(alone.now)), "the lease is over");
    let now = stamp(alone.now);
    alone.epochs = true;
    alone.end(epoch, now);
    alone.pass(5_000);
    assert!(alone.announced.is_empty(), "{:?}", alone.announced);
    assert_eq!(alone.said("was suspended for a while"), 1);
    assert!(alone.daemon.is_active(stamp(alone.now)));
    alone.fail(1);
    alone.pass_until(2_000, |alone| alone.arrived(State::Firing) == 1);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn a_list_of_thousands_of_dead_peers_holds_up_nothing_and_every_one_of_them_is_told() {
    let mut alone = Alone::new(3_000);
    alone.fail(2_999);
    // Each epoch publishes a part of the alerts.
    alone.pass_until(60_000, |alone| alone.arrived_about(State::Firing) == 2_999);
    assert!(alone.longest_quiet() <= 1_000);
    let last = &alone.heartbeats.last().expect("a heartbeat").1;
    assert_eq!((last.undelivered, last.overflow), (0, 0));
    // Building an event is the costly part, so their number bounds the time of a call.
    assert!((1..=256).contains(&alone.most_at_once), "{} events in one call", alone.most_at_once);
}

#[test]
fn a_watcher_that_calls_the_system_by_another_name_is_told_of_once() {
    let other = Alone::new(3).said.expect("a message");
    assert_eq!((other.v, other.role), (MESSAGE_VERSION, Role::Active));
    let own = SystemId::parse("ours").expect("an id");
    let mut daemon = Daemon::new(options("another", Some(own)), None, stamp(3_000));
    let mut receive = |revision: u64, system: &str| {
        let version = StateVersion { term: 1, revision, writer: other.instance.clone() };
        let text = format!(
            r#"{{"alerts":[],"system":"{system}","version":{}}}"#,
            serde_json::to_string(&version).expect("JSON")
        );
        let chunk = Some(Chunk { version, index: 0, count: 1, text });
        let effects = daemon.handle(Wake::Peers(vec![PeerMessage { chunk, ..other.clone() }]), stamp(3_010));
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
fn watchers_of_another_version_are_told_of_once_however_often_they_speak() {
    let mut alone = Alone::new(3);
    for _ in 0..1_000 {
        alone.wake(Wake::OtherVersion("old".into()));
    }
    alone.pass(3_000);
    assert_eq!(alone.said("watcher old is running an incompatible version, so alerts may be duplicated"), 1);
    assert_eq!(alone.daemon.role(), Role::Active);
}

#[test]
fn a_watcher_that_does_not_look_any_more_shows_nothing_of_the_past() {
    let mut alone = Alone::new(3);
    alone.pass(2_000);
    let shows = |alone: &Alone| {
        let now = stamp(alone.now);
        let numbers = alone.daemon.numbers(0, now);
        (alone.daemon.status("", Limits::PAGE, now).is_some(), numbers.seen.is_some())
    };
    assert_eq!(shows(&alone), (true, true));
    // Another watcher is active, and this one is none of its standbys.
    let own = alone.said.clone().expect("a message");
    let term = own.term + 1;
    alone.wake(Wake::Peers(vec![PeerMessage { instance: "other".into(), term, ..own }]));
    assert_eq!(alone.daemon.role(), Role::Reserve);
    assert_eq!(shows(&alone), (false, false));
}

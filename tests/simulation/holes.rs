//! The gate against the real messages of a queue of three replicas. It sees only the counts that follow from them.
//!
//! `SEEDS=10000 cargo test --lib simulation::holes -- --nocapture` prints how often each outcome occurs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::seeds;
use crate::base::name::PeerId;
use crate::decide::stop_gate::fixture::{answer, gather};
use crate::decide::stop_gate::{GateRequest, Safety, StopRequest};
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::support::{Random, say};

/// The first tokens of the subjects. No filter names the last one.
const TOPICS: [&str; 3] = ["order", "mail", "debug"];
/// The gate is asked about the first of the three servers.
const STOPPING: usize = 0;

#[derive(Clone, Debug)]
struct Consumer {
    /// `None` if it has no filter.
    topic: Option<usize>,
    leader: usize,
    /// It has acknowledged all its messages up to this sequence.
    ack_floor: u64,
    /// Whether it reads on while the gate asks. Otherwise its backlog grows.
    keeps_up: bool,
}

#[derive(Clone, Debug)]
struct Queue {
    is_work_queue: bool,
    /// Whether each message has a subject of its own, as `order.17`. The filters then have a wildcard.
    has_numbered_subjects: bool,
    /// The topics of the messages, which repeat.
    topics: Vec<usize>,
    last: u64,
    /// How many messages are published each second.
    rate: u64,
    /// By how many messages the reply of one server can be ahead of another's.
    skew: usize,
    consumers: Vec<Consumer>,
    /// The sequences that each replica has skipped.
    holes: [BTreeSet<u64>; 3],
    /// The sequences that each replica keeps although nobody waits for them.
    leftovers: [BTreeSet<u64>; 3],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Allowed,
    RefusedForAHole,
    CannotTellWithAHole,
    RefusedWithoutAHole,
    CannotTellWithoutAHole,
    /// The manual states this false OK: unwanted messages make up for the hole.
    HoleMadeUpFor,
    /// The manual states this one too: the hole is smaller than the traffic between two replies.
    HoleWithinTraffic,
    FalseOk,
    NotAllowedAlthoughEqual,
}

fn up_to(random: &mut Random, limit: u64) -> u64 {
    random.next() % (limit + 1)
}

impl Queue {
    fn random(random: &mut Random) -> Self {
        let (is_work_queue, last) = (random.one_in(5), 40 + up_to(random, 160));
        let filters: [&[Option<usize>]; 5] =
            [&[None], &[Some(0)], &[Some(0), Some(1)], &[Some(0), Some(0)], &[Some(0), None]];
        // The filters of a work queue must not overlap.
        let filters = filters[random.below(if is_work_queue { 3 } else { 5 })];
        let consumer = |topic: &Option<usize>| {
            let keeps_up = random.one_in(3);
            let ack_floor = if keeps_up { last } else { up_to(random, last) * up_to(random, 1) };
            Consumer { topic: *topic, leader: random.below(3), ack_floor, keeps_up }
        };
        let consumers = filters.iter().map(consumer).collect();
        let (kinds, rate) = (1 + random.below(TOPICS.len()), [0, 10, 100][random.below(3)]);
        let mut queue = Self {
            has_numbered_subjects: random.one_in(2),
            topics: (0..17).map(|_| random.below(kinds)).collect(),
            skew: if rate == 100 { 3 * random.below(2) } else { 0 },
            holes: Default::default(),
            leftovers: Default::default(),
            is_work_queue,
            last,
            rate,
            consumers,
        };
        (queue.holes, queue.leftovers) = (queue.damage(true, random), queue.damage(false, random));
        queue
    }

    /// Picks a run of awaited or of unwanted messages for up to two replicas. They often get the same one.
    fn damage(&self, is_awaited: bool, random: &mut Random) -> [BTreeSet<u64>; 3] {
        let (mut runs, mut run): ([BTreeSet<u64>; 3], _) = (Default::default(), BTreeSet::new());
        for replica in runs.iter_mut().take(random.below(3)) {
            if run.is_empty() || random.one_in(3) {
                let from = 1 + up_to(random, self.last) * up_to(random, 2) / 2;
                let to = self.last.min(from + up_to(random, self.last / 2));
                run = (from..=to).filter(|seq| self.is_awaited(*seq) == is_awaited).collect();
            }
            replica.clone_from(&run);
        }
        random.shuffle(&mut runs);
        runs
    }

    fn topic(&self, seq: u64) -> usize {
        self.topics[seq as usize % self.topics.len()]
    }

    fn matches(&self, consumer: &Consumer, seq: u64) -> bool {
        consumer.topic.is_none_or(|topic| topic == self.topic(seq))
    }

    fn is_awaited(&self, seq: u64) -> bool {
        let readers = || self.consumers.iter().filter(|consumer| self.matches(consumer, seq));
        readers().any(|consumer| seq > consumer.ack_floor) || (self.is_work_queue && readers().count() == 0)
    }

    fn stored(&self, server: usize) -> Vec<u64> {
        let is_kept = |seq: &u64| {
            (self.is_awaited(*seq) && !self.holes[server].contains(seq))
                || self.leftovers[server].contains(seq)
        };
        (1..=self.last).filter(is_kept).collect()
    }

    /// Returns the queue after so many further messages.
    fn after(&self, published: u64) -> Self {
        let mut later = Self { last: self.last + published, ..self.clone() };
        for consumer in later.consumers.iter_mut().filter(|consumer| consumer.keeps_up) {
            consumer.ack_floor += published.saturating_sub(2);
        }
        later
    }

    /// Lets a server report what it stores.
    fn report(&self, server: usize, world: &mut FakeCluster) {
        let (stored, number) = (self.stored(server), server as u8 + 1);
        let subjects: BTreeSet<_> =
            stored.iter().map(|seq| (self.topic(*seq), self.has_numbered_subjects.then_some(seq))).collect();
        world.store(
            number,
            "S",
            [stored.first().copied().unwrap_or(self.last + 1), self.last, stored.len() as u64],
        );
        world.change(number, "S", "/state/num_subjects", subjects.len());
        world.change(
            number,
            "S",
            "/config/retention",
            if self.is_work_queue { "workqueue" } else { "interest" },
        );
        let name = |server: usize| format!("s{}", server + 1);
        let row = |other: usize| json!({"peer": PeerId::of_server(&name(other)), "active": 1});
        let consumer = |(index, consumer): (usize, &Consumer)| {
            let wildcard = if self.has_numbered_subjects { ".*" } else { "" };
            let filter = consumer.topic.map(|topic| format!("{}{wildcard}", TOPICS[topic]));
            let pending =
                stored.iter().filter(|seq| **seq > consumer.ack_floor && self.matches(consumer, **seq));
            // Only the leader counts, and a floor stays at the consumer's own last message.
            let pending = if consumer.leader == server { pending.count() } else { 0 };
            let floor = (1..=consumer.ack_floor).rfind(|seq| self.matches(consumer, *seq)).unwrap_or(0);
            let others: Value = (0..3).filter(|other| *other != server).map(row).collect();
            json!({
                "name": format!("c{index}"), "num_pending": pending,
                "delivered": {"stream_seq": floor}, "ack_floor": {"stream_seq": floor},
                "config": {"durable_name": "c", "deliver_policy": "all", "filter_subject": filter},
                "cluster": {"leader": name(consumer.leader), "raft_group": "c", "replicas": others},
            })
        };
        world.change(
            number,
            "S",
            "/consumer_detail",
            self.consumers.iter().enumerate().map(consumer).collect::<Value>(),
        );
    }

    fn ask_gate(&self, random: &mut Random) -> Safety {
        let mut world = FakeCluster::new(3, &[("S", &[1, 2, 3])]);
        let stop =
            StopRequest { servers: vec!["s1".to_owned()], keep_messages: true, ..StopRequest::default() };
        let mut ms = 0;
        let evidence = gather(&mut world, &stop, |world, request| {
            world.changes.clear();
            if matches!(request, GateRequest::Lists(..) | GateRequest::Sample(..)) {
                for server in 0..3 {
                    self.after(ms * self.rate / 1_000 + random.below(self.skew + 1) as u64)
                        .report(server, world);
                }
                ms = (ms + 50).max(1_100);
            }
            answer(world, request);
        });
        evidence.decision(&stop).safety()
    }

    /// An OK is false if a replica that stays lacks an awaited message which the stopping one has. That is stricter
    /// than asking for one copy, because either replica that stays can be elected.
    fn judge(&self, safety: Safety) -> Outcome {
        let lacked = |server: usize| self.holes[server].difference(&self.holes[STOPPING]).count();
        let of_ok = |server: usize| {
            let fewer = self.stored(STOPPING).len().saturating_sub(self.stored(server).len());
            match lacked(server) {
                0 => Outcome::Allowed,
                lacked if fewer == 0 || self.leftovers[server].len() == lacked => Outcome::HoleMadeUpFor,
                _ if fewer <= self.skew => Outcome::HoleWithinTraffic,
                _ => Outcome::FalseOk,
            }
        };
        let has_hole = self.holes.iter().any(|hole| !hole.is_empty());
        match (safety, has_hole) {
            (Safety::Safe, _) => of_ok(1).max(of_ok(2)),
            _ if (1..3).all(|server| self.stored(server) == self.stored(STOPPING)) => {
                Outcome::NotAllowedAlthoughEqual
            }
            (Safety::Unsafe, true) => Outcome::RefusedForAHole,
            (Safety::Unsafe, false) => Outcome::RefusedWithoutAHole,
            (Safety::Unknown, true) => Outcome::CannotTellWithAHole,
            (Safety::Unknown, false) => Outcome::CannotTellWithoutAHole,
        }
    }
}

#[test]
fn no_ok_gives_up_an_awaited_message_and_equal_replicas_get_one() {
    let (mut counts, mut wrong) = (BTreeMap::new(), Vec::new());
    for seed in seeds(30, 600) {
        let mut random = Random::new(seed);
        let queue = Queue::random(&mut random);
        let outcome = queue.judge(queue.ask_gate(&mut random));
        *counts.entry(outcome).or_insert(0) += 1;
        wrong
            .extend((outcome >= Outcome::FalseOk).then(|| format!("seed {seed}: {outcome:?} for {queue:?}")));
    }
    say(&format!("{counts:?}"));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns an interest stream whose one consumer of `order.*` is away.
fn orders(topics: &[usize], last: u64, rate: u64, leader: usize) -> Queue {
    Queue {
        is_work_queue: false,
        has_numbered_subjects: true,
        topics: topics.to_vec(),
        skew: 0,
        consumers: vec![Consumer { topic: Some(0), leader, ack_floor: 0, keeps_up: false }],
        holes: Default::default(),
        leftovers: Default::default(),
        last,
        rate,
    }
}

#[test]
fn a_growing_backlog_does_not_excuse_the_holes_of_two_new_replicas() {
    for rate in [10, 100, 1_000] {
        let holes = [BTreeSet::new(), (300..405).collect(), (300..405).collect()];
        assert_eq!(
            Queue { holes, ..orders(&[0], 906, rate, 0) }.ask_gate(&mut Random::new(0)),
            Safety::Unsafe,
            "{rate}"
        );
    }
}

#[test]
fn the_leader_of_a_consumer_is_no_witness_for_its_own_replica() {
    let unwanted: BTreeSet<u64> = [1, 3, 5].into();
    let queue = |leader, hole: &[u64]| Queue {
        has_numbered_subjects: false,
        holes: [BTreeSet::new(), hole.iter().copied().collect(), BTreeSet::new()],
        leftovers: [unwanted.clone(), BTreeSet::new(), unwanted.clone()],
        ..orders(&[0, 2], 74, 0, leader)
    };
    let hole = [10, 12, 14, 16, 18];
    let answers = [queue(1, &hole), queue(1, &[]), queue(0, &hole), queue(0, &[])]
        .map(|queue| queue.ask_gate(&mut Random::new(0)));
    assert_eq!(answers, [Safety::Unknown, Safety::Unknown, Safety::Unsafe, Safety::Safe]);
}

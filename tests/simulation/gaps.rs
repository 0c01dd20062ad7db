//! Tests gap detection on simulated R3 interest and work queue streams. The test knows exactly which messages
//! each replica has, while `ok-to-stop` only sees the resulting counts. A *gap* is a run of messages that a
//! replica is missing although it has newer ones.
//!
//! `SEEDS=10000 cargo test --lib simulation::gaps -- --nocapture` prints how often each outcome occurs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::digest::{Digest, payload};
use super::seeds;
use crate::base::name::PeerId;
use crate::decide::requests::Request;
use crate::decide::stop_gate::fixture::{answer, gather};
use crate::decide::stop_gate::{GateDecision, Safety, StopRequest};
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::present::stop_report::StopReport;
use crate::support::{Random, print_line};

/// The first tokens of the subjects. No consumer filters on `debug`.
const TOPICS: [&str; 3] = ["order", "mail", "debug"];
/// The index of the server that is to be stopped.
const STOPPING: usize = 0;
/// Stream limits that are never reached here, so they cannot explain a missing message.
const LIMITS: [(&str, u64); 3] = [
    ("/config/max_age", 604_800_000_000_000),
    ("/config/max_msgs", 1_000_000),
    ("/config/max_bytes", 1 << 30),
];

#[derive(Clone, Debug)]
struct Consumer {
    /// The consumer's filter as an index into `TOPICS`, or `None` if it has no filter.
    topic: Option<usize>,
    leader: usize,
    /// The consumer has acknowledged all its messages up to this sequence.
    ack_floor: u64,
    /// Whether the consumer reads at the publish rate, which keeps its backlog constant. Otherwise the
    /// backlog grows.
    keeps_up: bool,
}

#[derive(Clone, Debug)]
struct Queue {
    is_work_queue: bool,
    limit: Option<(&'static str, u64)>,
    /// Whether each message has a subject of its own, as `order.17`. The filters then have a wildcard.
    has_numbered_subjects: bool,
    /// The repeating pattern of topics that the messages follow.
    topics: Vec<usize>,
    last: u64,
    /// How many messages are published each second.
    rate: u64,
    /// The maximum number of messages that are published between the replies of two servers.
    skew: usize,
    consumers: Vec<Consumer>,
    /// The sequence numbers of the messages that each replica is missing.
    gaps: [BTreeSet<u64>; 3],
    /// The sequences that each replica keeps although no consumer needs them.
    leftovers: [BTreeSet<u64>; 3],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Allowed,
    RefusedForGap,
    /// The stop was not allowed, because the stopping replica has more messages than both others.
    FullestKept,
    /// The gap is hidden because the consumer's leader is missing the same messages, and so reports too small
    /// a backlog. The manual lists this and the next three variants as undetectable.
    GapOnLeader,
    /// The replica keeps messages that no consumer needs, which offset the gap in its count.
    GapOffsetByLeftovers,
    /// The missing messages are not in any consumer backlog that `ok-to-stop` counts. Either they have no
    /// consumer yet, or their consumer is skipped because its filter overlaps with a consumer that has a
    /// larger backlog.
    GapOutsideBacklogs,
    /// The gap is hidden because at least as many messages can be published between the replies of two
    /// servers.
    GapWithinTraffic,
    FalseOk,
    CompleteReplicaBlamed,
    NotAllowedWithoutReason,
    DifferenceNotNamed,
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
            let keeps_up = random.one_in(2);
            let is_current = keeps_up && random.one_in(2);
            let ack_floor = if is_current { last } else { up_to(random, last) * up_to(random, 1) };
            Consumer { topic: *topic, leader: random.below(3), ack_floor, keeps_up }
        };
        let consumers = filters.iter().map(consumer).collect();
        let (kinds, rate) = (1 + random.below(TOPICS.len()), [0, 10, 100][random.below(3)]);
        let mut queue = Self {
            limit: LIMITS.get(random.below(LIMITS.len() + 1)).copied(),
            has_numbered_subjects: random.one_in(2),
            topics: (0..17).map(|_| random.below(kinds)).collect(),
            skew: if rate == 100 { 3 * random.below(2) } else { 0 },
            gaps: Default::default(),
            leftovers: Default::default(),
            is_work_queue,
            last,
            rate,
            consumers,
        };
        (queue.gaps, queue.leftovers) = (queue.damage(true, random), queue.damage(false, random));
        queue
    }

    /// Picks a random range of sequences for up to two replicas, often the same range for both. If
    /// `is_awaited` is true, only messages that a consumer still needs are picked, and otherwise only
    /// unneeded messages.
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
            (self.is_awaited(*seq) && !self.gaps[server].contains(seq))
                || self.leftovers[server].contains(seq)
        };
        (1..=self.last).filter(is_kept).collect()
    }

    /// Returns the stream's state after `published` more messages have been published.
    fn after(&self, published: u64) -> Self {
        let mut later = Self { last: self.last + published, ..self.clone() };
        for consumer in later.consumers.iter_mut().filter(|consumer| consumer.keeps_up) {
            consumer.ack_floor += published.saturating_sub(2);
        }
        // A missing message stops mattering once every consumer has acknowledged it.
        later.gaps = self
            .gaps
            .each_ref()
            .map(|gap| gap.iter().copied().filter(|seq| later.is_awaited(*seq)).collect());
        later
    }

    /// Sets a server's stream and consumer state in the fake cluster, from the messages that it stores.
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
        world.change(number, "S", "/config/storage", "file");
        world.change(
            number,
            "S",
            "/config/retention",
            if self.is_work_queue { "workqueue" } else { "interest" },
        );
        if let Some((limit, value)) = self.limit {
            world.change(number, "S", limit, value);
        }
        let name = |server: usize| format!("s{}", server + 1);
        let row = |other: usize| json!({"peer": PeerId::of_server(&name(other)), "active": 1});
        let consumer = |(index, consumer): (usize, &Consumer)| {
            let wildcard = if self.has_numbered_subjects { ".*" } else { "" };
            let filter = consumer.topic.map(|topic| format!("{}{wildcard}", TOPICS[topic]));
            let pending =
                stored.iter().filter(|seq| **seq > consumer.ack_floor && self.matches(consumer, **seq));
            // Only a consumer's leader reports pending messages. The ack floor is the last acknowledged
            // message that matches the filter.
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

    fn ok_to_stop(&self, strict: bool, random: &mut Random) -> GateDecision {
        self.ok_to_stop_with_stale(None, strict, random)
    }

    /// `stale` is a server that is still catching up in the first snapshot, and what it has at that time.
    fn ok_to_stop_with_stale(
        &self,
        stale: Option<(usize, &Self)>,
        strict: bool,
        random: &mut Random,
    ) -> GateDecision {
        let mut world = FakeCluster::new(3, &[("S", &[1, 2, 3])]);
        let stop = StopRequest { servers: vec!["s1".to_owned()], strict, ..StopRequest::default() };
        let mut ms = 0;
        let evidence = gather(&mut world, &stop, |world, request| {
            world.changes.clear();
            if matches!(request, Request::Lists(..) | Request::Sample(..)) {
                for server in 0..3 {
                    let current = self.after(ms * self.rate / 1_000 + random.below(self.skew + 1) as u64);
                    let stale = stale.filter(|(behind, _)| *behind == server && ms == 0);
                    stale.map_or(&current, |(_, queue)| queue).report(server, world);
                }
                ms = (ms + 50).max(1_100);
            }
            answer(world, request);
        });
        evidence.decision(&stop)
    }

    /// Returns the documented reason why a replica's gap can go undetected, or `FalseOk` if none applies.
    fn undetected_gap(&self, server: usize) -> Outcome {
        let gap = &self.gaps[server];
        let backlog = |consumer: &Consumer| {
            (consumer.ack_floor + 1..=self.last)
                .filter(|seq| self.matches(consumer, *seq))
                .collect::<Vec<_>>()
        };
        let on_leader = |consumer: &Consumer| {
            backlog(consumer).into_iter().filter(|seq| self.gaps[consumer.leader].contains(seq)).count()
        };
        let sizes = self.consumers.iter().map(|consumer| backlog(consumer).len());
        let are_apart = self.consumers.iter().any(|consumer| consumer.topic == Some(1));
        let counted = if are_apart { sizes.sum() } else { sizes.max().unwrap_or(0) };
        let uncounted = (1..=self.last).filter(|seq| self.is_awaited(*seq)).count() - counted;
        // Each reason can hide only a limited number of missing messages, so together they must account for
        // the whole gap.
        let reasons = [
            (self.consumers.iter().map(on_leader).sum(), Outcome::GapOnLeader),
            (self.leftovers[server].len(), Outcome::GapOffsetByLeftovers),
            (uncounted, Outcome::GapOutsideBacklogs),
            (self.skew, Outcome::GapWithinTraffic),
        ];
        let is_fullest =
            (0..3).all(|other| self.stored(other).len() <= self.stored(server).len() + self.skew);
        let is_hidden = is_fullest || reasons.iter().map(|(hidden, _)| hidden).sum::<usize>() >= gap.len();
        reasons.into_iter().max().filter(|_| is_hidden).map_or(Outcome::FalseOk, |(_, reason)| reason)
    }

    /// Compares a decision of `ok-to-stop` with the true state. An OK has overlooked a gap if the stopping
    /// replica has a needed message that either remaining replica is missing. One complete copy is not
    /// enough, because either replica can become the leader.
    fn judge(&self, strict: bool, decision: &GateDecision) -> Outcome {
        // Which messages are in a consumer's backlog changes while `ok-to-stop` runs, so evaluate the stream
        // at the times of the command's first and last samples.
        let sampled = [1_200, 1_500].map(|ms| self.after(self.rate * ms / 1_000));
        let undetected_gap =
            |server| sampled[0].undetected_gap(server).min(sampled[1].undetected_gap(server));
        let is_complete = |server: usize| self.gaps[server].is_empty();
        // Message counts change while `ok-to-stop` runs. It may refuse if the replicas differ at any moment,
        // but an OK is only wrong if they differ throughout.
        let fewer_at = |server: usize| {
            [self, &sampled[0], &sampled[1]]
                .map(|it| it.stored(STOPPING).len().saturating_sub(it.stored(server).len()))
        };
        let was_short = |server: usize| fewer_at(server).iter().any(|fewer| *fewer > 0);
        let stays_short = |server: usize| fewer_at(server).iter().all(|fewer| *fewer > self.skew);
        let gaps = &sampled[1].gaps;
        let incomplete = || (1..3).filter(|server| !gaps[*server].is_subset(&gaps[STOPPING]));
        let reasons = || decision.blocking.iter().flat_map(|it| &it.quorum.because);
        let is_blamed =
            |server: usize| reasons().any(|why| why.starts_with(&format!("s{} is missing", server + 1)));
        // A consumer whose leader lacks its whole backlog looks like one that has read everything. Messages that
        // arrive during the call are newer than the compared ones.
        let has_backlog = |consumer: &Consumer| {
            let awaited = |seq: &u64| *seq > consumer.ack_floor && self.matches(consumer, *seq);
            self.stored(consumer.leader).iter().any(awaited)
        };
        let is_behind = |consumer: &Consumer| !consumer.keeps_up && has_backlog(consumer);
        let may_be_needed = self.consumers.iter().any(|it| !it.keeps_up || it.ack_floor < self.last)
            || (1..=self.last).any(|seq| self.is_awaited(seq));
        match decision.safety() {
            _ if (1..3).any(|server| is_complete(server) && is_blamed(server)) => {
                Outcome::CompleteReplicaBlamed
            }
            Safety::Unsafe if (1..3).any(is_blamed) => Outcome::RefusedForGap,
            Safety::Unknown if (strict || may_be_needed) && (1..3).all(was_short) => Outcome::FullestKept,
            Safety::Unsafe | Safety::Unknown => Outcome::NotAllowedWithoutReason,
            Safety::Safe if (strict || self.consumers.iter().any(is_behind)) && (1..3).all(stays_short) => {
                Outcome::FalseOk
            }
            // A replica with a gap may stop if a complete replica remains.
            Safety::Safe if !is_complete(STOPPING) && (1..3).any(is_complete) => Outcome::Allowed,
            Safety::Safe if decision.diverged.is_empty() && (1..3).any(stays_short) => {
                Outcome::DifferenceNotNamed
            }
            Safety::Safe => incomplete().map(undetected_gap).max().unwrap_or(Outcome::Allowed),
        }
    }
}

/// `ok-to-stop` may only overlook the kinds of gap that the manual lists, and must never report a complete
/// replica as missing messages.
#[test]
fn only_documented_gaps_go_undetected() {
    let mut wrong = Vec::new();
    for strict in [false, true] {
        let mut counts = BTreeMap::new();
        for seed in seeds(15, 600) {
            let mut random = Random::new(seed);
            let queue = Queue::random(&mut random);
            let result = queue.ok_to_stop(strict, &mut random);
            Digest::new("gaps", seed).add(|| payload(&StopReport::new(&StopRequest::default(), &result)));
            let outcome = queue.judge(strict, &result);
            *counts.entry(outcome).or_insert(0) += 1;
            if outcome >= Outcome::FalseOk {
                wrong.push(format!("seed {seed}, strict {strict}: {outcome:?} for {queue:?}"));
            }
        }
        print_line(&format!("strict {strict}: {counts:?}"));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A restarted replica catches up between the two snapshots, and may drop some of the messages that it has
/// missed. It must be judged as if it had caught up before the call.
#[test]
fn gap_that_forms_between_snapshots_is_detected() {
    let mut refusals = 0;
    for seed in seeds(40, 600) {
        let mut random = Random::new(seed);
        let mut queue =
            Queue { gaps: Default::default(), leftovers: Default::default(), ..Queue::random(&mut random) };
        let (server, stopped_at) = (1 + random.below(2), up_to(&mut random, queue.last - 1));
        // A server leads no consumer right after its restart.
        queue.consumers.iter_mut().for_each(|consumer| consumer.leader = STOPPING);
        let stale = Queue { last: stopped_at, ..queue.clone() };
        let dropped = up_to(&mut random, queue.last - stopped_at) * u64::from(!random.one_in(4));
        queue.gaps[server] =
            (stopped_at + 1..=stopped_at + dropped).filter(|seq| queue.is_awaited(*seq)).collect();
        let outcome =
            queue.judge(false, &queue.ok_to_stop_with_stale(Some((server, &stale)), false, &mut random));
        assert!(outcome < Outcome::FalseOk, "seed {seed}: {outcome:?} after {stopped_at} for {queue:?}");
        refusals += usize::from(outcome == Outcome::RefusedForGap);
    }
    assert!(refusals > 0);
}

/// Returns an interest stream with one consumer, which filters on `order.*` and reads nothing.
fn orders(topics: &[usize], last: u64, rate: u64, leader: usize) -> Queue {
    Queue {
        is_work_queue: false,
        limit: None,
        has_numbered_subjects: true,
        topics: topics.to_vec(),
        skew: 0,
        consumers: vec![Consumer { topic: Some(0), leader, ack_floor: 0, keeps_up: false }],
        gaps: Default::default(),
        leftovers: Default::default(),
        last,
        rate,
    }
}

#[test]
fn missing_messages_block_stop_while_backlog_grows() {
    for rate in [10, 100, 1_000] {
        let gaps = [BTreeSet::new(), (300..405).collect(), (300..405).collect()];
        assert_eq!(
            Queue { gaps, ..orders(&[0], 906, rate, 0) }.ok_to_stop(false, &mut Random::new(0)).safety(),
            Safety::Unsafe,
            "{rate}"
        );
    }
}

#[test]
fn missing_messages_block_stop_until_acknowledged() {
    for limit in LIMITS {
        let mut queue = Queue { limit: Some(limit), ..orders(&[0], 800, 10, 0) };
        queue.consumers[0].keeps_up = true;
        queue.gaps[2] = (100..200).collect();
        // Try four consumer positions: before the gap, reaching it while `ok-to-stop` runs, inside it, and
        // past it.
        let results =
            [0, 95, 150, 210].map(|read| queue.after(read).ok_to_stop(false, &mut Random::new(0)).safety());
        assert_eq!(results, [Safety::Unsafe, Safety::Unsafe, Safety::Unsafe, Safety::Safe], "{limit:?}");
    }
}

#[test]
fn gap_is_detected_if_consumer_leader_has_all_messages() {
    let unwanted: BTreeSet<u64> = [1, 3, 5].into();
    let queue = |leader, gap: &[u64]| Queue {
        has_numbered_subjects: false,
        gaps: [BTreeSet::new(), gap.iter().copied().collect(), BTreeSet::new()],
        leftovers: [unwanted.clone(), BTreeSet::new(), unwanted.clone()],
        ..orders(&[0, 2], 74, 0, leader)
    };
    let gap = [10, 12, 14, 16, 18];
    let results = [queue(1, &gap), queue(1, &[]), queue(0, &gap), queue(0, &[])]
        .map(|queue| queue.ok_to_stop(false, &mut Random::new(0)).safety());
    assert_eq!(results, [Safety::Safe, Safety::Safe, Safety::Unsafe, Safety::Safe]);
}

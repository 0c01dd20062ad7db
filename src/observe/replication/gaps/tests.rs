mod catch_up;
mod limits;
mod recorded;
mod skew;

use serde_json::json;

use super::*;
use crate::base::rules::Rules;
use crate::decide::requests::Request;
use crate::decide::stop_gate::fixture::{answer, ask, gather};
use crate::decide::stop_gate::{GateDecision, Safety, StopRequest};
use crate::observe::asset_snapshot::TargetServer;
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::inventory::{BROKEN_AFTER, InventoryRefresh};
use crate::observe::replication::{ReplicaState, judge, recheck_detail};
use crate::observe::view::{self, History};
use crate::present::stop_report::StopReport;
use crate::support::{Random, tries};

type Edit = fn(&mut FakeCluster);
/// The first and the last sequence and the number of messages on s1, s2 and s3.
type Stores = [[u64; 3]; 3];

#[derive(Debug, PartialEq)]
struct Compared {
    /// The servers whose replica has gaps.
    with_gaps: Vec<u8>,
    difference: Option<Difference>,
    samples: usize,
    /// How many of the samples list consumers.
    with_consumers: usize,
    failures: usize,
    /// Whether the inventory would have taken a second snapshot.
    needed_recheck: bool,
}

/// Takes two snapshots and any samples. `before` edits the cluster before each of them, given its index.
fn take_snapshots(
    cluster: &FakeCluster,
    targets: &[TargetServer],
    mut before: impl FnMut(&mut FakeCluster, usize),
) -> [AssetSnapshot; 2] {
    let mut at = |list| {
        let mut cluster =
            FakeCluster { now: cluster.now.plus(Duration::from_secs(list as u64)), ..cluster.clone() };
        before(&mut cluster, list);
        cluster
    };
    let [earlier, mut later] =
        [at(0), at(1)].map(|cluster| cluster.snapshot(AssetSnapshot::new(cluster.now), targets));
    while let Some(scope) = sample_wanted(&earlier, &later) {
        later.add_sample(at(later.samples + 2).sample(&scope, targets));
    }
    [earlier, later]
}

/// Compares the replicas of a stream that s1 leads.
fn compare(setup: impl Fn(&mut FakeCluster), before: impl FnMut(&mut FakeCluster, usize)) -> Compared {
    let mut cluster = FakeCluster::new(3, &[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
    setup(&mut cluster);
    let mut history = History::default();
    let epoch = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
    let targets = TargetServer::all_of(&view::merge(&epoch, &mut history, &Rules::default()).groups[0]);
    let [earlier, later] = take_snapshots(&cluster, &targets, before);
    let stream = judge(&earlier, &later).next().unwrap();
    let has_gap = |at: &u8| stream.replicas[&PeerId::of_server(&format!("s{at}"))].state == ReplicaState::Gap;
    Compared {
        with_gaps: (1..=3).filter(has_gap).collect(),
        difference: stream.comparison.difference,
        with_consumers: later.assets[stream.key].samples.iter().filter(|it| it.backlogs.is_some()).count(),
        samples: later.samples,
        failures: later.failures.len(),
        needed_recheck: recheck_detail(&earlier).is_some(),
    }
}

fn store(cluster: &mut FakeCluster, stores: Stores) {
    (1..).zip(stores).for_each(|(server, counts)| cluster.store(server, "S", counts));
}

/// An interest stream whose consumer has a backlog of 700 messages.
fn interest(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/config/retention", "interest");
    waits_for(cluster, 700);
}

fn work_queue(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/config/retention", "workqueue");
    waits_for(cluster, 700);
}

fn waits_for(cluster: &mut FakeCluster, messages: u64) {
    cluster.change(1, "S", "/consumer_detail/0/num_pending", messages);
}

fn ttls(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/config/allow_msg_ttl", true);
}

fn bucket(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/config/allow_rollup_hdrs", true);
    cluster.change_all("S", "/config/max_msgs_per_subject", 5);
    cluster.change_all("S", "/config/deny_delete", true);
    cluster.change_all("S", "/state/num_subjects", 300);
}

/// Asserts which servers have a gap in an idle stream with these message counts. If none has, the difference
/// must still be reported.
fn expect(what: &str, edits: &[Edit], messages: [u64; 3], with_gaps: &[u8]) {
    let stores = messages.map(|messages| [1, 3_000, messages]);
    let found =
        compare(|cluster| edits.iter().for_each(|edit| edit(cluster)), |cluster, _| store(cluster, stores));
    assert_eq!((&*found.with_gaps, found.samples), (with_gaps, 0), "{what}");
    assert!(found.difference.is_some() || !with_gaps.is_empty(), "{what}");
}

#[test]
fn fewer_messages_than_consumers_await_is_a_gap() {
    for queue in [interest, work_queue] {
        expect("two new replicas skip the same messages", &[queue], [700, 595, 595], &[2, 3]);
        expect("a restart has emptied a replica", &[queue], [700, 700, 0], &[3]);
        expect("one keeps leftovers", &[queue], [700, 950, 700], &[]);
        expect("two keep leftovers", &[queue], [950, 950, 700], &[]);
        expect("leftovers hide no hole of another replica", &[queue], [700, 950, 699], &[3]);
    }
    let no_consumers: Edit = |cluster| {
        cluster.change_all("S", "/consumer_detail", json!([]));
    };
    expect("a work queue waits for a consumer", &[work_queue, no_consumers], [700, 700, 595], &[3]);
    expect("an interest stream does not", &[interest, no_consumers], [700, 700, 595], &[]);
    let stale: Edit = |cluster| cluster.change(3, "S", "/consumer_detail/0/num_pending", 950);
    expect("only the leader counts", &[interest, stale], [700, 700, 950], &[]);
}

#[test]
fn consumer_backlogs_add_up_if_filters_are_disjoint() {
    let ephemeral: Edit = |cluster| {
        cluster.assets.insert("S/watch".to_owned(), vec![1, 2, 3]);
        cluster.change_all("S", "/consumer_detail/0/config/filter_subject", "order.*");
        cluster.change(1, "S", "/consumer_detail/1/num_pending", 40);
    };
    let apart: Edit = |it| it.change_all("S", "/consumer_detail/1/config/filter_subject", "mail");
    let overlapping: Edit =
        |it| it.change_all("S", "/consumer_detail/1/config", json!({"filter_subjects": ["mail", "order.1"]}));
    expect("different subjects", &[interest, ephemeral, apart], [740, 740, 720], &[3]);
    expect("one common subject", &[interest, ephemeral, overlapping], [740, 740, 720], &[]);
    expect("no filter", &[interest, ephemeral], [740, 740, 720], &[]);
}

#[test]
fn kv_replica_has_gap_only_if_keys_are_missing() {
    expect("one crash", &[bucket], [1014, 1014, 1018], &[]);
    expect("two crashes", &[bucket], [1014, 1162, 1162], &[]);
    let lost_key: Edit = |cluster| cluster.change(1, "S", "/state/num_subjects", 299);
    expect("a lost key", &[bucket, lost_key], [1014, 1018, 1018], &[1]);
    expect("fewer messages than keys", &[bucket], [296, 296, 300], &[1, 2]);
    expect("a log needs every message", &[], [1014, 1018, 1018], &[1]);
}

#[test]
fn leftover_expired_messages_are_not_gaps() {
    expect("one keeps them", &[ttls], [476, 484, 476], &[]);
    expect("two keep different ones", &[ttls], [476, 484, 480], &[]);
    expect("one lacks some", &[ttls], [484, 484, 476], &[3]);
}

#[test]
fn rollup_undone_by_crash_on_2_10_is_not_a_gap() {
    let rollups: Edit = |cluster| cluster.change_all("S", "/config/allow_rollup_hdrs", true);
    let old: Edit = |cluster| cluster.version = "2.10.25";
    expect("one keeps the messages", &[rollups, old], [40, 150, 40], &[]);
    expect("one lacks some", &[rollups, old], [150, 150, 40], &[3]);
    expect("later versions keep none", &[rollups], [40, 150, 40], &[1, 3]);
}

/// Returns the replica counts of a busy stream, with `rate` new messages per second and 700 retained old
/// messages. s3 is missing `gap` of the old messages. A third of the replies are up to 40 ms late, and in a
/// queue some replicas have not applied the latest acks.
fn busy(random: &mut Random, list: usize, rate: u64, is_queue: bool, gap: u64) -> Stores {
    let ms = if list == 0 { 0 } else { 1_050 + 50 * list as u64 };
    [0, 0, gap].map(|gap| {
        let late_ms = if random.one_in(3) { random.below(40) as u64 } else { 0 };
        let unacked = if is_queue && random.one_in(10) { random.below(12) as u64 } else { 0 };
        [1, 10_000 + (ms + late_ms) * rate / 1_000, 700 + unacked - gap]
    })
}

/// Traffic must neither hide a real gap nor cause a false one.
#[test]
fn traffic_neither_hides_nor_fakes_a_gap() {
    let kinds: [(&str, Edit, u64, u64); 4] = [
        ("bucket", |_| {}, 600, 231),
        ("bucket", |_| {}, 600, 1),
        ("ttls", ttls, 600, 231),
        ("queue", interest, 200, 8),
    ];
    let mut wrong = Vec::new();
    for seed in 0..tries(10, 60) {
        for (kind, setup, rate, size) in kinds {
            for (gap, with_gaps) in [(0, &[][..]), (size, &[3])] {
                let mut random = Random::new(seed);
                let found = compare(setup, |cluster, list| {
                    store(cluster, busy(&mut random, list, rate, kind == "queue", gap))
                });
                if found.with_gaps != with_gaps || (gap > 0 && !found.needed_recheck) {
                    wrong.push(format!("seed {seed}, {kind} without {gap}: {found:?}"));
                }
            }
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn clearly_complete_replicas_need_no_extra_requests() {
    type ReplicaCounts = fn(u64) -> [u64; 3];
    let kinds: [(&str, Edit, ReplicaCounts); 5] = [
        ("growing", |_| {}, |last| [1, last, last]),
        ("a ring", |_| {}, |last| [last - 4_999, last, 5_000]),
        ("a hot key", |_| {}, |last| [1, last, 700]),
        ("a queue that keeps up", work_queue, |last| [last - 20, last, last % 7 + 1]),
        ("a backlog that shrinks", work_queue, |at| [at, 90_000, 90_001 - at]),
    ];
    for (what, setup, counts) in kinds {
        let found = compare(setup, |cluster, list| {
            store(cluster, [30, 11, 0].map(|ahead| counts(10_000 + 600 * list as u64 + ahead)));
        });
        assert_eq!((found.with_gaps, found.samples), (vec![], 0), "{what}");
    }
}

/// Returns the counts of a queue whose replicas differ by a different amount in each sample.
fn swinging(list: usize) -> Stores {
    let (last, swing) =
        (10_000 + 200 * list as u64, [1, 2, 4, 7, 11, 17, 26, 40, 60, 90, 140, 210][list % 12]);
    [swing, 2 * swing, 0].map(|more| [1, last, if list.is_multiple_of(2) { 700 + more } else { 700 - more }])
}

/// Samples that never agree are reported as unclear. They neither prove a gap nor clear a gap that was
/// already confirmed.
#[test]
fn fluctuating_counts_do_not_clear_confirmed_gap() {
    let found = compare(interest, |cluster, list| store(cluster, swinging(list)));
    assert_eq!(
        (found.with_gaps, found.difference, found.samples),
        (vec![], Some(Difference::Unclear), SAMPLES_MAX)
    );

    let mut cluster = FakeCluster::new(3, &[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
    interest(&mut cluster);
    let (mut history, mut inventory) = (History::default(), None);
    let mut is_broken_after = |stores: fn(usize) -> Stores| {
        cluster.now = cluster.now.plus(BROKEN_AFTER);
        let epoch = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
        let refresh = InventoryRefresh::new(
            &view::merge(&epoch, &mut history, &Rules::default()).groups[0],
            inventory.as_ref(),
        );
        let [earlier, later] =
            take_snapshots(&cluster, &refresh.targets, |cluster, list| store(cluster, stores(list)));
        let placements = &inventory.insert(refresh.finish(&earlier, &later).inventory).placements;
        placements.iter().any(|placement| placement.condition.is_broken())
    };
    let with_gaps: fn(usize) -> Stores = |_| [[1, 900, 700], [1, 900, 700], [1, 900, 692]];
    let refreshes = [with_gaps, swinging, with_gaps, with_gaps, swinging, swinging, |_| [[1, 900, 700]; 3]];
    assert_eq!(refreshes.map(&mut is_broken_after), [true, false, true, true, true, true, false]);
}

/// Runs `ok-to-stop` for s2. `stores` returns the stream's counts for each snapshot or sample.
fn gate(setup: Edit, strict: bool, stores: impl FnMut(usize) -> Stores) -> GateDecision {
    gate_with(setup, StopRequest { servers: vec!["s2".to_owned()], strict, ..StopRequest::default() }, stores)
}

fn gate_with(setup: Edit, stop: StopRequest, mut stores: impl FnMut(usize) -> Stores) -> GateDecision {
    let mut cluster = FakeCluster::new(3, &[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
    cluster.change_all("S", "/config/storage", "file");
    setup(&mut cluster);
    let mut list = 0;
    let evidence = gather(&mut cluster, &stop, |cluster, request| {
        if matches!(request, Request::Lists(..) | Request::Sample(..)) {
            store(cluster, stores(list));
            list += 1;
        }
        answer(cluster, request);
    });
    evidence.decision(&stop)
}

/// Delayed acks on overloaded servers must not cause a false gap. They may hide a real gap only if it is
/// within the fluctuation of the counts.
#[test]
fn delayed_acks_cause_no_false_gap() {
    // How many acks the leader and a follower have yet to apply in each sample, at 200 messages a second.
    let unapplied = [[30, 0], [2, 45], [14, 1], [0, 25], [60, 3], [1, 20], [35, 2], [3, 50]];
    let starved = |gap: u64| {
        move |list: usize| {
            let ([leader, follower], last) = (unapplied[list % 8], 10_000 + 200 * list as u64);
            [700 + leader, 700 + leader, 700 + follower - gap].map(|messages| [1, last, messages])
        }
    };
    assert_eq!(gate(interest, false, starved(8)).diverged.len(), 1);
    assert_eq!(gate(interest, false, starved(30)).safety(), Safety::Unsafe);
    assert_eq!(gate(interest, true, starved(0)).safety(), Safety::Safe);
}

/// The server that responds last has the fewest messages, which must not count as a gap.
#[test]
fn slow_reply_in_draining_queue_is_not_a_gap() {
    for (leftovers, gap, with_gaps) in [(0, 0, &[][..]), (900, 0, &[]), (0, 400, &[3])] {
        let found = compare(work_queue, |cluster, list| {
            let backlog = 50_000 - 250 * list as u64;
            waits_for(cluster, backlog);
            store(cluster, [backlog, backlog + leftovers, backlog - 30 - gap].map(|it| [1, 90_000, it]));
        });
        assert_eq!((&*found.with_gaps, found.with_consumers > 0), (with_gaps, leftovers + gap > 0));
    }
}

#[test]
fn detects_gap_in_growing_stream() {
    let cases: [(Edit, _, _, _); 4] =
        [(|_| {}, 0, 150, 8), (|_| {}, 150, 0, 8), (interest, 150, 0, 8), (interest, 0, 150, 151)];
    for (setup, others, own, gap) in cases {
        let found = compare(setup, |cluster, list| {
            let [others, own] = [others, own].map(|ahead| 1_000 + 300 * list as u64 + ahead);
            waits_for(cluster, others);
            store(cluster, [[1, others, others], [1, others, others], [1, own, own - gap]]);
        });
        assert_eq!(found.with_gaps, [3]);
    }
}

/// An interest stream whose consumer has acknowledged everything.
fn drained(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/config/retention", "interest");
    cluster.change_all("S", "/consumer_detail/0/delivered/stream_seq", 900);
}

#[test]
fn fullest_replica_may_stop_only_if_nobody_needs_its_messages() {
    use Safety::{Safe, Unknown};
    type Counts = fn(usize) -> Stores;
    let keeps_8: Counts = |_| [0, 8, 0].map(|it| [if it > 0 { 1 } else { 901 }, 900, it]);
    let unacknowledged: Edit = |cluster| {
        drained(cluster);
        cluster.change(1, "S", "/consumer_detail/0/num_ack_pending", 3);
    };
    let abandoned_reader: Edit = |cluster| {
        drained(cluster);
        cluster.assets.insert("S/watch".to_owned(), vec![2]);
    };
    let filtered_queue: Edit = |cluster| {
        cluster.change_all("S", "/config/retention", "workqueue");
        cluster.change_all("S", "/consumer_detail/0/config/filter_subject", "mail");
    };
    // The verdicts are those without and with `--strict`.
    let cases: [(&str, Edit, Counts, [Safety; 2]); 12] = [
        ("its workers have emptied a work queue", filtered_queue, keeps_8, [Safe, Unknown]),
        ("some wait for a future worker", filtered_queue, |_| [3, 8, 3].map(|it| [1, 900, it]), [Unknown; 2]),
        (
            "purged revisions",
            bucket,
            |list| [1_014, 1_018, 1_016].map(|it| [1, 10_000 + 600 * list as u64, it]),
            [Safe, Unknown],
        ),
        ("expired messages", ttls, |_| [476, 484, 476].map(|it| [6, 2_680, it]), [Safe, Unknown]),
        (
            "expired or lost at the front",
            ttls,
            |_| [[301, 900, 600], [1, 900, 900], [301, 900, 600]],
            [Safe, Unknown],
        ),
        (
            "the consumer's leader has fewer",
            interest,
            |_| [700, 708, 700].map(|it| [1, 900, it]),
            [Unknown; 2],
        ),
        ("as full a replica stays", interest, |_| [700, 708, 708].map(|it| [1, 900, it]), [Safe; 2]),
        ("the consumer has passed them", drained, keeps_8, [Safe, Unknown]),
        ("it has not acknowledged them", unacknowledged, |_| [3, 8, 3].map(|it| [1, 900, it]), [Unknown; 2]),
        ("only a reader that left is behind", abandoned_reader, keeps_8, [Safe, Unknown]),
        (
            "the consumer's leader has none of them",
            |it| it.change_all("S", "/config/retention", "interest"),
            keeps_8,
            [Unknown; 2],
        ),
        ("the counts are equal", interest, |_| [[1, 900, 700]; 3], [Safe; 2]),
    ];
    for (what, setup, stores, expected) in cases {
        let decisions = [false, true].map(|strict| gate(setup, strict, stores));
        assert_eq!(decisions.each_ref().map(GateDecision::safety), expected, "{what}");
        let differs = stores(0).iter().any(|it| *it != stores(0)[0]);
        for decision in decisions {
            let is_noted = decision.safety() != Safe || decision.diverged.len() == usize::from(differs);
            assert!(is_noted && decision.changing.iter().all(|it| it.may_have_holes), "{what}");
        }
    }
}

#[test]
fn accepted_difference_still_protects_quorum_and_proved_gaps() {
    let stop = || StopRequest {
        servers: vec!["s2".to_owned()],
        accept_difference: vec!["APP/S".to_owned()],
        ..StopRequest::default()
    };
    let lagging: Edit = |cluster| {
        interest(cluster);
        cluster.change(1, "S", "/cluster/replicas/1/lag", 5_000);
    };
    let cases: [(Edit, _, _); 3] = [
        (interest, [700, 708, 700], Safety::Safe),
        (lagging, [700, 708, 700], Safety::Unsafe),
        (interest, [700, 708, 690], Safety::Unsafe),
    ];
    for (setup, messages, safety) in cases {
        let decision = gate_with(setup, stop(), |_| messages.map(|it| [1, 900, it]));
        assert_eq!(decision.safety(), safety, "{messages:?}");
    }
    let plain = StopRequest { accept_difference: Vec::new(), ..stop() };
    let decision = gate_with(interest, plain.clone(), |_| [700, 708, 700].map(|it| [1, 900, it]));
    let text = StopReport::new(&plain, &decision).text();
    assert!(text.contains("--accept-difference 'APP/S'"), "{text}");
}

/// A replica with a gap may stop if a complete replica and a voting quorum remain.
#[test]
fn replica_with_gap_may_stop_if_quorum_remains() {
    let lagging: Edit = |cluster| cluster.change(1, "S", "/cluster/replicas/1/lag", 5_000);
    let cases: [(Edit, _, _); 4] = [
        (|_| {}, [40, 32, 32], Safety::Safe),
        (lagging, [40, 32, 32], Safety::Unsafe),
        (|_| {}, [32, 40, 32], Safety::Unsafe),
        (|_| {}, [40, 40, 32], Safety::Unsafe),
    ];
    for (setup, messages, safety) in cases {
        assert_eq!(gate(setup, false, |_| messages.map(|it| [1, 40, it])).safety(), safety, "{messages:?}");
    }
}

#[test]
fn gap_in_r5_stream_blocks_stopping_complete_replicas() {
    let mut cluster = FakeCluster::new(6, &[("S", &[1, 2, 3, 4, 5])]);
    cluster.store(2, "S", [1, 1_000, 917]);
    let stop = |server: u8| StopRequest { servers: vec![format!("s{server}")], ..StopRequest::default() };
    let allowed: Vec<u8> = (1..=6).filter(|it| ask(&cluster, &stop(*it)).safety() == Safety::Safe).collect();
    assert_eq!(allowed, [2, 6]);
    let text = StopReport::new(&stop(5), &ask(&cluster, &stop(5))).text();
    for part in [
        "NOT OK to stop s5: 1 stream could elect a leader that is missing messages\n",
        "(s2 is missing 83 messages that another replica has)",
        "explain rebuild",
        "MESSAGES CAN BE LOST",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn differing_replicas_reported_on_one_line() {
    let names = ["A", "B", "C", "D", "E", "F", "G"];
    let mut cluster = FakeCluster::new(3, &names.map(|name| (name, &[1, 2, 3][..])));
    for name in names {
        cluster.change_all(name, "/config/retention", "interest");
        cluster.store(2, name, [1, 1_000, 990]);
    }
    let stop = StopRequest { servers: vec!["s1".to_owned()], ..StopRequest::default() };
    let text = StopReport::new(&stop, &ask(&cluster, &stop)).text();
    let lines: Vec<&str> = text.lines().filter(|line| line.contains("differ")).collect();
    assert!(
        lines.len() == 1
            && lines[0].contains("APP/E and 2 more")
            && lines[0].contains("does not block the stop"),
        "{text}"
    );
}

#[test]
fn gap_persists_until_repair_or_restart() {
    let endings: [(&str, Edit); 2] = [
        ("equal counts", |cluster| cluster.store(3, "S", [1, 900, 700])),
        ("a rebuild beside leftovers", |cluster| cluster.restarts.push(3)),
    ];
    for (what, end) in endings {
        let mut cluster = FakeCluster::new(3, &[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
        interest(&mut cluster);
        store(&mut cluster, [[1, 900, 700], [1, 900, 700], [1, 900, 692]]);
        let (mut history, mut inventory) = (History::default(), None);
        let mut has_gap_after = |edit: Edit| {
            edit(&mut cluster);
            cluster.now = cluster.now.plus(BROKEN_AFTER);
            let epoch = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
            let view = view::merge(&epoch, &mut history, &Rules::default());
            let refresh = InventoryRefresh::new(&view.groups[0], inventory.as_ref());
            let [earlier, later] = take_snapshots(&cluster, &refresh.targets, |_, _| {});
            let placements = &inventory.insert(refresh.finish(&earlier, &later).inventory).placements;
            placements.iter().any(|placement| placement.condition.has_gap())
        };
        // The consumer's backlog shrinks when its leader moves to the incomplete replica, after which the
        // counts no longer prove the gap.
        let steps: [Edit; 7] = [
            |_| {},
            |_| {},
            |cluster| waits_for(cluster, 692),
            |cluster| cluster.restarts.push(2),
            |_| {},
            |_| {},
            end,
        ];
        assert_eq!(steps.map(&mut has_gap_after), [true, true, true, true, true, true, false], "{what}");
    }
}

#[test]
fn unanswered_message_count_request_is_a_failure() {
    let found = compare(interest, |cluster, list| {
        store(cluster, busy(&mut Random::new(1), list, 200, true, 8));
        cluster.mute.extend((list == 3).then_some(2));
    });
    assert_eq!((found.samples, found.failures), (2, 1));
}

#[test]
fn detects_streams_that_are_mirrored_or_sourced() {
    let cases = [
        ("/config/mirror", json!({"name": "S"}), true),
        ("/config/sources", json!([{"name": "X"}, {"name": "S", "external": {"api": "hub"}}]), true),
        ("/config/sources", json!([{"name": "X"}]), false),
    ];
    for (pointer, value, is_origin) in cases {
        let mut cluster = FakeCluster::new(3, &[("S", &[1]), ("T", &[2])]);
        cluster.change_all("T", pointer, value);
        let mut history = History::default();
        let epoch = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
        let targets = TargetServer::all_of(&view::merge(&epoch, &mut history, &Rules::default()).groups[0]);
        let snapshot = cluster.snapshot(AssetSnapshot::new(cluster.now), &targets);
        assert_eq!(
            judge(&snapshot, &snapshot).map(|it| it.is_origin).collect::<Vec<_>>(),
            [is_origin, false]
        );
    }
}

#[test]
fn short_lived_consumers_prove_no_gap() {
    for (is_short_lived, with_gaps) in [(true, vec![]), (false, vec![3])] {
        let found = compare(interest, |cluster, list| {
            let last = 3_000 + 10 * list as u64;
            store(cluster, [[1, last, 700], [1, last, 700], [1, last, 595]]);
            if is_short_lived {
                cluster.change_all("S", "/consumer_detail/0/name", format!("watch{list}"));
            }
        });
        assert_eq!(found.with_gaps, with_gaps);
    }
}

#[test]
fn follower_that_is_ahead_with_older_messages_is_outdated() {
    let recreated: Edit = |cluster| cluster.change(3, "S", "/created", "2019-01-01T00:00:00Z");
    for (what, edit, older_by, with_gaps) in [
        ("the leader reuses its sequences", (|_| {}) as Edit, 30, vec![3]),
        ("the leader is applying its log", |_| {}, 0, vec![]),
        ("the clocks differ", |_| {}, 2, vec![]),
        (
            "the leader dates a skipped sequence",
            |cluster| cluster.change_all("S", "/config/retention", "interest"),
            30,
            vec![],
        ),
        ("the stream was created again", recreated, 30, vec![]),
    ] {
        let setup = |cluster: &mut FakeCluster| {
            store(cluster, [[1, 900, 900], [1, 900, 900], [1, 1_000, 1_000]]);
            cluster.change_all("S", "/state/last_ts", cluster.ago(0));
            cluster.change(3, "S", "/state/last_ts", cluster.ago(older_by));
            edit(cluster);
        };
        assert_eq!(compare(setup, |_, _| {}).with_gaps, with_gaps, "{what}");
    }
}

#[test]
fn first_timestamps_after_a_purge_are_compared_only_from_2_11_7_on() {
    for (version, first, with_gaps) in
        [("2.10.25", 500, vec![]), ("2.11.7", 500, vec![3]), ("2.10.25", 1, vec![3])]
    {
        let setup = |cluster: &mut FakeCluster| {
            cluster.version = version;
            store(cluster, [[first, 1_000, 1_001 - first]; 3]);
            cluster.change(3, "S", "/state/first_ts", "2027-01-15T07:51:00Z");
        };
        assert_eq!(compare(setup, |_, _| {}).with_gaps, with_gaps, "{version}, from {first}");
    }
}

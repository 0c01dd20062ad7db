use serde_json::json;

use super::*;
use crate::base::rules::Rules;
use crate::decide::stop_gate::fixture::{answer, gather};
use crate::decide::stop_gate::{GateDecision, GateRequest, Safety, StopRequest};
use crate::observe::asset_snapshot::TargetServer;
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::inventory::{BROKEN_AFTER, InventoryRefresh};
use crate::observe::replication::{ReplicaState, doubts, judge};
use crate::observe::view::{self, History};
use crate::support::{Random, tries};

type Edit = fn(&mut FakeCluster);
/// The first and the last sequence and the number of messages on s1, s2 and s3.
type Stores = [[u64; 3]; 3];

#[derive(Debug, PartialEq)]
struct Compared {
    /// The servers whose replica has holes.
    holed: Vec<u8>,
    explanation: Option<Explanation>,
    samples: usize,
    failures: usize,
    /// Whether an inventory would have looked beyond its first snapshot.
    had_doubts: bool,
}

/// Takes two snapshots and the samples. `before` changes the world for the list with this number.
fn take(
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
    let gathered = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
    let targets = TargetServer::all_of(&view::merge(&gathered, &mut history, &Rules::default()).groups[0]);
    let [earlier, later] = take(&cluster, &targets, before);
    let stream = judge(&earlier, &later).next().unwrap();
    let has_holes =
        |at: &u8| stream.replicas[&PeerId::of_server(&format!("s{at}"))].state == ReplicaState::Holes;
    Compared {
        holed: (1..=3).filter(has_holes).collect(),
        explanation: stream.explanation,
        samples: later.samples,
        failures: later.failures.len(),
        had_doubts: doubts(&earlier).is_some(),
    }
}

fn store(cluster: &mut FakeCluster, stores: Stores) {
    (1..).zip(stores).for_each(|(server, counts)| cluster.store(server, "S", counts));
}

fn interest(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/config/retention", "interest");
}

fn work_queue(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/config/retention", "workqueue");
}

fn consumer(cluster: &mut FakeCluster, ack_floor: u64, waiting: u64) {
    cluster.change_all("S", "/consumer_detail/0/ack_floor/stream_seq", ack_floor);
    cluster.change(1, "S", "/consumer_detail/0/num_pending", waiting);
}

fn filtered(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/consumer_detail/0/config/filter_subject", "rare");
}

fn gives_up(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/consumer_detail/0/config/max_deliver", 2);
    cluster.change_all("S", "/consumer_detail/0/num_redelivered", 34);
}

fn bucket(cluster: &mut FakeCluster) {
    cluster.change_all("S", "/config/allow_rollup_hdrs", true);
    cluster.change_all("S", "/config/max_msgs_per_subject", 5);
    cluster.change_all("S", "/state/num_subjects", 300);
}

fn expect(what: &str, edits: &[Edit], stores: Stores, holed: &[u8], explanation: Option<Explanation>) {
    let found =
        compare(|cluster| edits.iter().for_each(|edit| edit(cluster)), |cluster, _| store(cluster, stores));
    assert_eq!((&*found.holed, found.explanation, found.samples), (holed, explanation, 0), "{what}");
}

#[test]
fn only_acknowledgements_explain_a_difference_in_a_queue() {
    let acked = Some(Explanation::Acknowledged);
    let (drained, flowing): (Edit, Edit) = (|it| consumer(it, 702, 0), |it| consumer(it, 699, 1));
    let (unread, backlog): (Edit, Edit) = (|it| consumer(it, 0, 316), |it| consumer(it, 400, 302));
    let skipped = [[1, 316, 316], [1, 316, 177], [1, 316, 177]];
    expect("two new replicas skip the same messages", &[interest, unread], skipped, &[2, 3], None);
    let swept = [[700, 702, 1], [600, 702, 6], [20, 702, 35]];
    expect("each sweeps at its own time", &[interest, flowing], swept, &[], acked);
    expect("so does a work queue", &[work_queue, flowing], swept, &[], acked);
    let stuck: Edit = |cluster| {
        consumer(cluster, 19, 5);
        cluster.change_all("S", "/consumer_detail/0/delivered", json!({"stream_seq": 2278}));
    };
    let above_a_stuck_floor = [[20, 2278, 118], [1810, 2278, 27], [20, 2278, 118]];
    expect(
        "a given up message holds the floor",
        &[interest, stuck, gives_up],
        above_a_stuck_floor,
        &[],
        acked,
    );
    expect("an unacknowledged one does", &[interest, stuck], above_a_stuck_floor, &[2], None);
    let swept_and_holed = [[20, 702, 322], [401, 702, 302], [401, 702, 250]];
    expect("a sweep hides no hole", &[interest, backlog], swept_and_holed, &[3], acked);
    let one_keeps = [[20, 702, 322], [20, 702, 322], [20, 702, 325]];
    expect("a crash undid acknowledgements", &[work_queue, backlog], one_keeps, &[], acked);
    let one_lacks = [[20, 702, 322], [20, 702, 322], [20, 702, 310]];
    expect("dead letters hide no hole", &[work_queue, backlog], one_lacks, &[3], None);
    expect("nothing is left to deliver", &[work_queue, drained], one_lacks, &[], acked);
    let (on_follower, on_leader) =
        ([[1, 702, 8], [1, 702, 8], [703, 702, 0]], [[703, 702, 0], [1, 702, 8], [1, 702, 8]]);
    expect("the floor of an idle consumer", &[interest, filtered], on_follower, &[], acked);
    expect("it is idle because its leader has the hole", &[interest, filtered], on_leader, &[1], None);
    expect("subjects without a consumer", &[work_queue, filtered, drained], on_follower, &[3], None);
    let no_consumers: Edit = |cluster| drop(cluster.assets.remove("S/c"));
    expect("no consumer at all", &[work_queue, no_consumers], skipped, &[2, 3], None);
    let (stalled, old): (Edit, Edit) = (|it| consumer(it, 0, 14), |it| it.version = "2.10.25");
    let above_the_floor = [[3, 702, 57], [3, 702, 42], [3, 702, 60]];
    expect("2.10 sweeps anywhere", &[interest, stalled, gives_up, old], above_the_floor, &[], acked);
    expect("later ones do not", &[interest, stalled, gives_up], above_the_floor, &[1, 2], None);
}

#[test]
fn a_replica_of_an_interest_stream_lacks_only_what_a_consumer_waits_for() {
    let (acked, backlog): (_, Edit) = (Some(Explanation::Acknowledged), |it| consumer(it, 0, 47));
    let messages = |all: [u64; 3]| all.map(|messages| [5, 900, messages]);
    let [on_s1, on_s2, on_s3]: [Edit; 3] = [
        |it| it.change(1, "S", "/state/num_subjects", 2),
        |it| it.change(2, "S", "/state/num_subjects", 2),
        |it| it.change(3, "S", "/state/num_subjects", 2),
    ];
    let edits = [interest, filtered, backlog, on_s2];
    expect("one keeps what expired readers left", &edits, messages([47, 191, 47]), &[], acked);
    expect("two lack awaited messages", &edits, messages([40, 191, 40]), &[1, 3], None);
    expect("they are of the awaited subject", &edits[..3], messages([47, 191, 47]), &[1, 3], None);
    expect("a consumer wants all", &[interest, backlog, on_s2], messages([47, 191, 47]), &[1, 3], None);
    let edits = [interest, filtered, backlog, on_s1, on_s2];
    expect("two keep it", &edits, messages([191, 191, 47]), &[], acked);
    expect("one lacks awaited messages", &edits, messages([191, 191, 46]), &[3], None);
    expect("each keeps other unwanted ones", &edits, messages([191, 191, 183]), &[], acked);
    let one_subject = [interest, filtered, backlog];
    expect("a few unwanted ones hide no large hole", &one_subject, messages([191, 191, 60]), &[3], None);
    let edits = [interest, filtered, backlog, on_s2, on_s3];
    expect("the leader of the consumer has its one subject", &edits, messages([47, 191, 191]), &[], acked);
    let wildcard: Edit = |it| it.change_all("S", "/consumer_detail/0/config/filter_subject", "rare.*");
    let edits = [interest, wildcard, backlog, on_s2, on_s3];
    expect("it may lack another one that is awaited", &edits, messages([47, 191, 191]), &[1], None);
    let another_filter: Edit = |cluster| {
        cluster.assets.insert("S/d".to_owned(), vec![1, 2, 3]);
        cluster.change_all("S", "/consumer_detail/1/config/filter_subject", "other");
        cluster.change(1, "S", "/consumer_detail/1/num_pending", 40);
    };
    let edits = [interest, filtered, backlog, another_filter, on_s1];
    expect("two filters add up", &edits, messages([87, 60, 60]), &[2, 3], None);
    let progress: Edit = |cluster| {
        cluster.assets.insert("S/watch".to_owned(), vec![1, 2, 3]);
        cluster.change(1, "S", "/consumer_detail/1/num_pending", 30);
    };
    let (drained, at_work): (Edit, Edit) =
        (|it| consumer(it, 900, 0), |it| it.change_all("S", "/consumer_detail/1/ack_floor/stream_seq", 4));
    expect("a reader has just come", &[interest, drained, progress], messages([30, 30, 28]), &[], acked);
    expect("it is at work", &[interest, drained, progress, at_work], messages([30, 30, 28]), &[3], None);
    let begins_at_the_end: Edit = |cluster| {
        cluster.change_all("S", "/consumer_detail/0/config/deliver_policy", "new");
        cluster.change_all(
            "S",
            "/consumer_detail/0/delivered",
            json!({"consumer_seq": 2, "stream_seq": 702}),
        );
    };
    let dead_letters = [[600, 702, 6], [20, 702, 35], [20, 702, 35]];
    expect("a new consumer has no floor yet", &[interest, begins_at_the_end], dead_letters, &[], acked);
    expect("one that reads from the start has", &[interest], dead_letters, &[1], None);
}

#[test]
fn purged_revisions_that_came_back_are_no_hole() {
    let purged = Some(Explanation::Purged);
    let messages = |all: [u64; 3]| all.map(|messages| [1, 2820, messages]);
    expect("one crash", &[bucket], messages([1014, 1014, 1018]), &[], purged);
    expect("two crashes", &[bucket], messages([1014, 1018, 1018]), &[], purged);
    expect("many purges", &[bucket], messages([1014, 1104, 1162]), &[], purged);
    expect("a rollup of all", &[bucket], messages([354, 354, 927]), &[], purged);
    expect("a lost block", &[bucket], messages([1162, 1162, 1014]), &[3], None);
    expect("the lost half", &[bucket], messages([1162, 1100, 600]), &[3], purged);
    let lost_key: Edit = |cluster| cluster.change(1, "S", "/state/num_subjects", 299);
    expect("a lost key", &[bucket, lost_key], messages([1014, 1018, 1018]), &[1], None);
    expect("fewer messages than keys", &[bucket], messages([296, 300, 300]), &[1], None);
    let no_history: Edit = |cluster| cluster.change_all("S", "/config/max_msgs_per_subject", 1);
    expect("no history", &[bucket, no_history], messages([1014, 1018, 1018]), &[1], None);
    expect("no rollups", &[], messages([1014, 1018, 1018]), &[1], None);
}

#[test]
fn expired_messages_that_one_replica_keeps_are_no_hole_of_the_others() {
    let ttls: Edit = |cluster| cluster.change_all("S", "/config/allow_msg_ttl", true);
    let messages = |all: [u64; 3]| all.map(|messages| [6, 2680, messages]);
    expect("one keeps them", &[ttls], messages([476, 484, 476]), &[], Some(Explanation::Expired));
    expect("one lacks some", &[ttls], messages([484, 484, 476]), &[3], None);
}

/// Returns the counts of a stream through which `rate` messages pass each second, beside 700 old ones. s3 lacks
/// `hole` of those. A third of the replies is up to 40 ms late, and in a queue some have not applied the last acks.
fn busy(random: &mut Random, list: usize, rate: u64, is_queue: bool, hole: u64) -> Stores {
    let ms = if list == 0 { 0 } else { 1_050 + 50 * list as u64 };
    [0, 0, hole].map(|hole| {
        let late_ms = if random.one_in(3) { random.below(40) as u64 } else { 0 };
        let unacked = if is_queue && random.one_in(10) { random.below(12) as u64 } else { 0 };
        [1, 10_000 + (ms + late_ms) * rate / 1_000, 700 + unacked - hole]
    })
}

#[test]
fn traffic_neither_hides_a_hole_nor_makes_one() {
    let ttls: Edit = |cluster| cluster.change_all("S", "/config/allow_msg_ttl", true);
    let kinds: [(&str, Edit, u64, u64); 4] = [
        ("bucket", |_| {}, 600, 231),
        ("bucket", |_| {}, 600, 1),
        ("ttls", ttls, 600, 231),
        ("queue", interest, 200, 8),
    ];
    let mut wrong = Vec::new();
    for seed in 0..tries(10, 60) {
        for (kind, setup, rate, size) in kinds {
            for (hole, holed) in [(0, &[][..]), (size, &[3])] {
                let mut random = Random::new(seed);
                let found = compare(setup, |cluster, list| {
                    store(cluster, busy(&mut random, list, rate, kind == "queue", hole))
                });
                if found.holed != holed || (hole > 0 && !found.had_doubts) {
                    wrong.push(format!("seed {seed}, {kind} without {hole}: {found:?}"));
                }
            }
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn streams_that_leave_no_room_for_a_hole_need_no_sample() {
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
        assert_eq!((found.holed, found.samples), (vec![], 0), "{what}");
    }
}

/// Returns the counts of a queue whose replicas are apart by another number of messages in each list.
fn swinging(list: usize) -> Stores {
    let (last, swing) =
        (10_000 + 200 * list as u64, [1, 2, 4, 7, 11, 17, 26, 40, 60, 90, 140, 210][list % 12]);
    [swing, 2 * swing, 0].map(|more| [1, last, if list.is_multiple_of(2) { 700 + more } else { 700 - more }])
}

#[test]
fn counts_that_never_agree_are_named_and_end_no_lasting_hole() {
    let found = compare(interest, |cluster, list| store(cluster, swinging(list)));
    assert_eq!(
        (found.holed, found.explanation, found.samples),
        (vec![], Some(Explanation::Traffic), SAMPLES_MAX)
    );

    let mut cluster = FakeCluster::new(3, &[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
    interest(&mut cluster);
    let (mut history, mut inventory) = (History::default(), None);
    let mut is_broken_after = |stores: fn(usize) -> Stores| {
        cluster.now = cluster.now.plus(BROKEN_AFTER);
        let gathered = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
        let refresh = InventoryRefresh::new(
            &view::merge(&gathered, &mut history, &Rules::default()).groups[0],
            inventory.as_ref(),
        );
        let [earlier, later] = take(&cluster, &refresh.targets, |cluster, list| store(cluster, stores(list)));
        let placements = &inventory.insert(refresh.finish(&earlier, &later).inventory).placements;
        placements.iter().any(|placement| placement.condition.is_broken())
    };
    let holed: fn(usize) -> Stores = |_| [[1, 900, 700], [1, 900, 700], [1, 900, 692]];
    let refreshes = [holed, swinging, holed, holed, swinging, swinging, |_| [[1, 900, 700]; 3]];
    assert_eq!(refreshes.map(&mut is_broken_after), [true, false, true, true, true, true, false]);
}

/// Asks whether s2 may stop, while a stream has these counts in each list.
fn gate(setup: Edit, mut stores: impl FnMut(usize) -> Stores) -> GateDecision {
    let mut cluster = FakeCluster::new(3, &[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
    setup(&mut cluster);
    let (stop, mut list) = (StopRequest { servers: vec!["s2".to_owned()], ..StopRequest::default() }, 0);
    let evidence = gather(&mut cluster, &stop, |cluster, request| {
        if matches!(request, GateRequest::Lists(..) | GateRequest::Sample(..)) {
            store(cluster, stores(list));
            list += 1;
        }
        answer(cluster, request);
    });
    evidence.decision(&stop)
}

#[test]
fn a_hole_that_starved_servers_blur_is_no_ok_and_a_queue_that_drains_is_one() {
    // Each server has applied the acknowledgements of 200 messages a second up to another point.
    let unapplied = [[30, 0], [2, 45], [14, 1], [0, 25], [60, 3], [1, 20], [35, 2], [3, 50]];
    let starved = |hole: u64| {
        move |list: usize| {
            let ([leader, follower], last) = (unapplied[list % 8], 10_000 + 200 * list as u64);
            [700 + leader, 700 + leader, 700 + follower - hole].map(|messages| [1, last, messages])
        }
    };
    let holed = gate(interest, starved(8));
    assert_eq!(holed.safety(), Safety::Unknown);
    assert_eq!(
        holed.changing[0].quorum.because,
        ["s3 may lack messages, but the counts change too fast to tell"]
    );
    assert_eq!(gate(interest, starved(0)).safety(), Safety::Safe);
    let draining = |list: usize| {
        starved(0)(list).map(|[_, _, messages]| [1, 90_000, 50_000 + messages - 250 * list as u64])
    };
    assert_eq!(gate(work_queue, draining).safety(), Safety::Safe);
}

#[test]
fn a_difference_that_is_only_likely_to_be_harmless_is_no_hole_and_no_ok() {
    type Counts = fn(usize) -> Stores;
    let ttls: Edit = |cluster| cluster.change_all("S", "/config/allow_msg_ttl", true);
    let cases: [(&str, Edit, Counts); 3] = [
        ("purged revisions", bucket, |list| {
            [1_014, 1_018, 1_016].map(|messages| [1, 10_000 + 600 * list as u64, messages])
        }),
        ("expired messages", ttls, |_| [476, 484, 476].map(|messages| [6, 2_680, messages])),
        ("expired or lost at the front", ttls, |_| [[1, 900, 900], [1, 900, 900], [301, 900, 600]]),
    ];
    for (what, setup, stores) in cases {
        assert_eq!(compare(setup, |cluster, list| store(cluster, stores(list))).holed, [0; 0], "{what}");
        let decision = gate(setup, stores);
        assert_eq!(decision.safety(), Safety::Unknown, "{what}");
        assert!(decision.changing[0].may_have_holes, "{what}");
    }
}

#[test]
fn a_server_that_misses_a_sample_has_not_listed_its_streams() {
    let found = compare(interest, |cluster, list| {
        store(cluster, busy(&mut Random::new(1), list, 200, true, 8));
        cluster.mute.extend((list == 3).then_some(2));
    });
    assert_eq!((found.samples, found.failures, found.holed), (2, 1, vec![3]));
}

#[test]
fn a_stream_that_another_one_reads_is_an_origin() {
    let cases = [
        ("/config/mirror", json!({"name": "S"}), true),
        ("/config/sources", json!([{"name": "X"}, {"name": "S", "external": {"api": "hub"}}]), true),
        ("/config/sources", json!([{"name": "X"}]), false),
    ];
    for (pointer, value, is_origin) in cases {
        let mut cluster = FakeCluster::new(3, &[("S", &[1]), ("T", &[2])]);
        cluster.change_all("T", pointer, value);
        let mut history = History::default();
        let gathered = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
        let targets =
            TargetServer::all_of(&view::merge(&gathered, &mut history, &Rules::default()).groups[0]);
        let snapshot = cluster.snapshot(AssetSnapshot::new(cluster.now), &targets);
        assert_eq!(
            judge(&snapshot, &snapshot).map(|it| it.is_origin).collect::<Vec<_>>(),
            [is_origin, false]
        );
    }
}

use serde_json::{Value, json};

use super::ReplicaState::{Behind, Gap, InSync, Lagging, Leaderless, Missing, Offline};
use super::*;
use crate::base::rules::Rules;
use crate::message::Availability;
use crate::observe::asset_snapshot::TargetServer;
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::view::{self, History};

type Edit = fn(&mut FakeCluster);

/// Returns two snapshots, between which `meanwhile` happens, with the samples that they need.
fn snapshots(setup: impl Fn(&mut FakeCluster), meanwhile: Edit) -> [AssetSnapshot; 2] {
    let mut cluster = FakeCluster::new(5, &[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
    setup(&mut cluster);
    let mut history = History::default();
    let epoch = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
    let targets = TargetServer::all_of(&view::merge(&epoch, &mut history, &Rules::default()).groups[0]);
    let earlier = cluster.snapshot(AssetSnapshot::new(cluster.now), &targets);
    meanwhile(&mut cluster);
    let mut later = cluster.snapshot(AssetSnapshot::new(cluster.now), &targets);
    while let Some(scope) = sample_wanted(&earlier, &later) {
        later.add_sample(cluster.sample(&scope, &targets));
    }
    [earlier, later]
}

/// Returns the states of the replicas on s1, s2 and s3, and the availability.
fn judged(
    name: &str,
    setup: impl Fn(&mut FakeCluster),
    meanwhile: Edit,
) -> (Vec<ReplicaState>, Option<Availability>) {
    let [earlier, later] = snapshots(setup, meanwhile);
    let is_meant = |it: &JudgedAsset<'_>| it.key.consumer.as_deref().unwrap_or("S") == name;
    let asset = judge(&earlier, &later).find(is_meant).unwrap();
    let states = ["s1", "s2", "s3"].iter().filter_map(|name| asset.replicas.get(&PeerId::of_server(name)));
    let (members, online) = (asset.members(|_| true).collect(), later.servers.keys().copied().collect());
    (
        states.map(|replica| replica.state).collect(),
        AssetCondition::of(&asset).availability(&members, &online),
    )
}

const DAY_NS: u64 = 86_400_000_000_000;

/// A replica has a gap only if another replica still has the missing messages.
#[test]
fn gap_requires_another_replica_to_have_the_messages() {
    let queue: Edit = |cluster| {
        cluster.change_all("S", "/config/retention", "workqueue");
        cluster.change(1, "S", "/consumer_detail/0/num_pending", 1000);
    };
    let for_a_day: Edit = |cluster| cluster.change_all("S", "/config/max_age", DAY_NS);
    let expiring: Edit = |cluster| cluster.change_all("S", "/config/max_age", 600_000_000_000_u64);
    let (plain, complete): (Edit, _) = (|_| {}, [1, 1000, 1000]);
    let trimmed = [291, 1000, 710];
    let stores = |cluster: &mut FakeCluster, all: [[u64; 3]; 3]| {
        (1..).zip(all).for_each(|(at, it)| cluster.store(at, "S", it))
    };
    let cases: [(&str, Edit, _, Edit, _); 13] = [
        ("a block is lost", plain, [complete, complete, [1, 1000, 700]], plain, [InSync, InSync, Gap]),
        ("on the leader", plain, [[1, 1000, 700], complete, complete], plain, [Gap, InSync, InSync]),
        ("on two", plain, [complete, [1, 1000, 700], [1, 1000, 700]], plain, [InSync, Gap, Gap]),
        ("the first block", plain, [complete, complete, [301, 1000, 700]], plain, [InSync, InSync, Gap]),
        ("far from max_age", for_a_day, [complete, complete, [301, 1000, 700]], plain, [InSync, InSync, Gap]),
        ("max_age was raised", for_a_day, [trimmed, trimmed, [301, 1000, 700]], plain, [InSync; 3]),
        ("a clock is ahead", expiring, [complete, complete, [301, 1000, 700]], plain, [InSync; 3]),
        (
            "a block, during expiry",
            expiring,
            [complete, complete, [11, 1000, 690]],
            plain,
            [InSync, InSync, Gap],
        ),
        ("a block of a queue", queue, [complete, complete, [1, 1000, 700]], plain, [InSync, InSync, Gap]),
        (
            "a queue keeps acked messages",
            |cluster| {
                cluster.change_all("S", "/config/retention", "workqueue");
                cluster.change_all("S", "/consumer_detail/0/ack_floor/stream_seq", 1000);
            },
            [[1001, 1000, 0], [1001, 1000, 0], [7, 1000, 1]],
            plain,
            [InSync; 3],
        ),
        (
            "acks are on their way",
            queue,
            [[301, 1000, 700], complete, complete],
            |cluster| (2..=3).for_each(|server| cluster.store(server, "S", [301, 1000, 700])),
            [InSync; 3],
        ),
        (
            "while messages arrive",
            plain,
            [complete, [1, 1010, 1010], [1, 1020, 720]],
            |cluster| {
                (1..=2).for_each(|server| cluster.store(server, "S", [1, 3000, 3000]));
                cluster.store(3, "S", [1, 3020, 2720]);
            },
            [InSync, InSync, Gap],
        ),
        ("it is behind", plain, [complete, complete, [1, 700, 700]], plain, [InSync, InSync, Behind]),
    ];
    for (what, config, all, meanwhile, states) in cases {
        let setup = |cluster: &mut FakeCluster| {
            config(cluster);
            stores(cluster, all);
        };
        let availability = (states != [InSync; 3]).then_some(Availability::Degraded);
        assert_eq!(judged("S", setup, meanwhile), (states.to_vec(), availability), "{what}");
    }
}

#[test]
fn empty_mirror_followers_are_in_sync() {
    for (mirror, messages, state) in
        [(json!({}), 0, InSync), (json!({}), 1, Behind), (Value::Null, 0, Behind)]
    {
        let setup = |cluster: &mut FakeCluster| {
            cluster.change_all("S", "/config/mirror", mirror.clone());
            cluster.store(1, "S", [101 - messages, 100, messages]);
            (2..=3).for_each(|server| cluster.store(server, "S", [0, 0, 0]));
        };
        assert_eq!(judged("S", setup, |_| {}).0, [InSync, state, state], "{mirror} {messages}");
    }
}

#[test]
fn follower_lagging_only_by_recent_writes_is_in_sync() {
    let setup = |cluster: &mut FakeCluster| {
        cluster.change(1, "S", "/cluster/replicas/1/lag", 236);
        cluster.change(1, "S", "/consumer_detail/0/cluster/replicas/1/lag", 236);
    };
    let busy: Edit = |cluster| {
        cluster.store(1, "S", [1, 4000, 4000]);
        cluster.change(1, "S", "/consumer_detail/0/delivered/consumer_seq", 4000);
    };
    for name in ["S", "c"] {
        assert_eq!(judged(name, setup, busy), (vec![InSync; 3], None), "{name}");
        assert_eq!(judged(name, setup, |_| {}).0, [InSync, InSync, Lagging], "{name}");
    }
}

#[test]
fn broken_streams_are_degraded_or_unavailable() {
    use Availability::{Degraded, Unavailable};
    fn stale_voter(cluster: &mut FakeCluster) {
        cluster.voters = Some([("S".to_owned(), 4)].into());
    }
    let cases: [(&str, Edit, &[ReplicaState], Availability); 8] = [
        (
            "one is not loaded",
            |cluster| cluster.change(3, "S", "", Value::Null),
            &[InSync, InSync, Missing],
            Degraded,
        ),
        (
            "two are not loaded",
            |cluster| (2..=3).for_each(|server| cluster.change(server, "S", "", Value::Null)),
            &[InSync, Missing, Missing],
            Unavailable,
        ),
        (
            "no leader",
            |cluster| cluster.change_all("S", "/cluster/leader", Value::Null),
            &[Leaderless; 3],
            Unavailable,
        ),
        (
            "no leader after two crashes",
            |cluster| {
                cluster.dead.insert(3);
                cluster.change_all("S", "/cluster/leader", Value::Null);
                cluster.store(2, "S", [0, 0, 0]);
            },
            &[Leaderless, Behind, Offline],
            Unavailable,
        ),
        (
            "the leader has just died",
            |cluster| {
                cluster.dead.insert(1);
                cluster.change_all("S", "/cluster/leader", "s1");
            },
            &[Offline, Leaderless, Leaderless],
            Degraded,
        ),
        (
            "a peer was removed",
            |cluster| {
                cluster.assets = [("S".to_owned(), vec![1, 2])].into();
                cluster.change_all("S", "/config/num_replicas", 3);
            },
            &[InSync; 2],
            Degraded,
        ),
        ("a stale voter", stale_voter, &[InSync; 3], Degraded),
        (
            "a stale voter and a crash",
            |cluster| {
                stale_voter(cluster);
                cluster.dead.insert(3);
            },
            &[InSync, InSync, Offline],
            Unavailable,
        ),
    ];
    for (what, setup, states, availability) in cases {
        assert_eq!(judged("S", setup, |_| {}), (states.to_vec(), Some(availability)), "{what}");
    }
}

#[test]
fn only_healthy_replicas_end_a_recheck_early() {
    let in_flight: Edit = |cluster| cluster.store(3, "S", [1, 999, 999]);
    let cases: [(&str, Edit, Edit, [bool; 2]); 7] = [
        ("the message arrives", in_flight, |cluster| cluster.store(3, "S", [1, 1000, 1000]), [true, true]),
        ("it doesn't", in_flight, |_| {}, [true, false]),
        ("it skips the message", in_flight, |cluster| cluster.store(3, "S", [1, 1000, 999]), [true, false]),
        ("the server falls silent", in_flight, |cluster| cluster.mute.extend([3]), [true, false]),
        ("a gap", |cluster| cluster.store(3, "S", [1, 1000, 700]), |_| {}, [true, false]),
        ("a server is down", |cluster| cluster.dead.extend([3]), |_| {}, [false, false]),
        ("a server is full", |cluster| cluster.full.extend([3]), |_| {}, [false, false]),
    ];
    for (name, fault, meanwhile, expected) in cases {
        let setup = |cluster: &mut FakeCluster| {
            (1..=3).for_each(|server| cluster.store(server, "S", [1, 1000, 1000]));
            fault(cluster);
        };
        let [earlier, later] = snapshots(setup, meanwhile);
        assert_eq!([may_be_in_flight(&earlier), are_all_in_sync(&earlier, &later)], expected, "{name}");
    }
}

mod broken_servers;
mod losses;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::Safety::{Safe, Unknown, Unsafe};
use super::fixture::{ask, ask_while};
use super::*;
use crate::base::rules::Rules;
use crate::decide::requests::Request;
use crate::decide::watcher_report::WatcherResponse;
use crate::observe::asset_snapshot::fixture::FakeCluster;
use crate::observe::asset_snapshot::{ApiReply, AssetListReply, AssetSnapshot, TargetServer};
use crate::observe::view::{self, History};
use crate::present::stop_report::StopReport;

fn stop(servers: &[u8]) -> StopRequest {
    StopRequest {
        servers: servers.iter().map(|server| format!("s{server}")).collect(),
        ..StopRequest::default()
    }
}

fn accepting_loss(servers: &[u8]) -> StopRequest {
    StopRequest { keep_messages: false, ..stop(servers) }
}

fn text(cluster: &FakeCluster, stop: &StopRequest) -> String {
    StopReport::new(stop, &ask(cluster, stop)).text()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

fn any() -> StopRequest {
    StopRequest { any: true, ..StopRequest::default() }
}

fn in_files(assets: &[(&str, &[u8])]) -> FakeCluster {
    let mut cluster = FakeCluster::new(3, assets);
    assets.iter().for_each(|(name, _)| cluster.change_all(name, "/config/storage", "file"));
    cluster
}

fn look(cluster: &mut FakeCluster, history: &mut History) -> ClusterView {
    let gathered = cluster.epoch(|number, now, timeout| history.plan(number, now, timeout));
    view::merge(&gathered, history, &Rules::default())
}

fn orders() -> FakeCluster {
    FakeCluster::new(5, &[("ORDERS", &[1, 2, 3])])
}

/// A replica counts towards the quorum only if both its own server and its leader report it as in sync.
#[test]
fn out_of_sync_replica_blocks_stop() {
    assert_eq!(ask(&orders(), &stop(&[2])).safety(), Safe);
    let cases = [
        (3, "/state/last_seq", json!(240), "s3 is at sequence 240 of 1000"),
        (1, "/state/last_seq", json!(0), "s1 is at sequence 0 of 1000"),
        (3, "", Value::Null, "s3 has not created its replica (HEALTHZ: stream not found)"),
        (3, "/cluster", json!({"leader": "s3"}), "s3 is not running a Raft node for it"),
        (3, "/cluster/leader", Value::Null, "s3 is not keeping up with the leader"),
        (3, "/cluster/leader", json!("s3"), "it has no leader"),
        (1, "/cluster/replicas/1/active", json!(0), "s3 is not keeping up with the leader"),
        (1, "/cluster/replicas/1/active", json!(3_000_000_000_u64), "s3 is not keeping up with the leader"),
        (1, "/cluster/replicas/1/lag", json!(100), "s3 is not keeping up with the leader"),
        (3, "/state/messages", json!(700), "s3 is missing 300 messages that another replica has"),
        (1, "/config/num_replicas", json!(5), "only 3 of its replicas exist"),
    ];
    for (server, pointer, value, why) in cases {
        let mut cluster = orders();
        cluster.change(server, "ORDERS", pointer, value);
        let decision = ask(&cluster, &stop(&[2]));
        assert_eq!((decision.safety(), &*decision.blocking[0].quorum.because[0]), (Unsafe, why), "{pointer}");
    }
}

#[test]
fn any_flag_agrees_with_checking_each_server() {
    type Fault = fn(&mut FakeCluster);
    let faults: [(Fault, &[&str]); 4] = [
        (|_| {}, &[]),
        (|cluster| cluster.change(3, "ORDERS", "/state/last_seq", 240), &["s1", "s2"]),
        (|cluster| cluster.dead.extend([2]), &["s1", "s3"]),
        (|cluster| cluster.dead.extend([4, 5]), &["s1", "s2", "s3"]),
    ];
    for (fault, refused) in faults {
        let mut cluster = orders();
        fault(&mut cluster);
        let decision = ask(&cluster, &StopRequest { any: true, ..StopRequest::default() });
        let each = (1..=5).filter(|server| ask(&cluster, &stop(&[*server])).safety() != Safe);
        assert_eq!(each.map(|server| format!("s{server}")).collect::<Vec<_>>(), refused);
        assert_eq!(decision.may_not_stop, refused);
        assert_eq!(decision.safety(), if refused.is_empty() { Safe } else { Unsafe });
        assert!(decision.meta.len() == 1 && decision.blocking.len() <= 1, "{decision:#?}");
    }
    let muted = FakeCluster { mute: [3].into(), ..orders() };
    assert_eq!(ask(&muted, &StopRequest { any: true, ..StopRequest::default() }).safety(), Unknown);
    let elsewhere = StopRequest { any: true, group: Some("edge".into()), ..StopRequest::default() };
    assert_eq!(ask(&orders(), &elsewhere).unknown, ["meta group edge is unknown or is not responding"]);
}

#[test]
fn r1_and_r2_streams_block_stop_only_when_strict() {
    let mut cluster = FakeCluster::new(3, &[("ONE", &[2]), ("TWO", &[1, 2]), ("OTHER", &[3])]);
    let decision = ask(&cluster, &accepting_loss(&[2]));
    let listed: Vec<_> =
        decision.interrupted.iter().map(|it| (&*it.asset.stream, it.loses_messages)).collect();
    assert_eq!((decision.safety(), listed), (Safe, vec![("ONE", true), ("TWO", false)]));
    assert_eq!(ask(&cluster, &StopRequest { strict: true, ..accepting_loss(&[2]) }).safety(), Unsafe);
    // The last replica of an R3 stream, without a Raft node, looks like an R1 stream except for its
    // configuration.
    cluster.change(2, "ONE", "/config/num_replicas", 3);
    assert_eq!(ask(&cluster, &accepting_loss(&[2])).safety(), Unsafe);
}

/// Losing a memory consumer's position blocks the stop, and is reported if the caller accepts it.
#[test]
fn losing_memory_consumer_position_blocks_stop() {
    for (storage, mem_storage, is_lost) in
        [("file", true, true), ("memory", false, true), ("file", false, false)]
    {
        let mut cluster = FakeCluster::new(3, &[("S", &[1, 2, 3]), ("S/c", &[1])]);
        cluster.change_all("S", "/config/storage", storage);
        cluster.change(1, "S", "/consumer_detail/0/config/mem_storage", mem_storage);
        let keeping = ask(&cluster, &stop(&[1]));
        assert_eq!(keeping.safety(), if is_lost { Unsafe } else { Safe }, "{storage}");
        let text = StopReport::new(&stop(&[1]), &ask(&cluster, &accepting_loss(&[1]))).text();
        let says_so = text.starts_with("OK to stop s1, but 1 consumer in memory will lose its position\n");
        assert_eq!(says_so, is_lost, "{text}");
    }
}

#[test]
fn stop_must_leave_a_complete_replica_of_memory_stream() {
    let answers = |cluster: &FakeCluster, servers| {
        [accepting_loss(servers), stop(servers)].map(|it| ask(cluster, &it).safety())
    };
    let two = FakeCluster::new(5, &[("S", &[1, 2])]);
    assert_eq!((answers(&two, &[1]), answers(&two, &[1, 2])), ([Safe; 2], [Safe, Unsafe]));
    assert_eq!(answers(&FakeCluster { dead: [2].into(), ..two.clone() }, &[1]), [Unsafe; 2]);
    for store in [[0, 0, 0], [1, 999, 999], [1, 1000, 700]] {
        let mut cluster = two.clone();
        cluster.store(2, "S", store);
        assert_eq!((answers(&cluster, &[1]), answers(&cluster, &[2])), ([Unsafe; 2], [Safe; 2]), "{store:?}");
        cluster.change_all("S", "/config/storage", "file");
        let has_gap = store[1] > store[2];
        assert_eq!(answers(&cluster, &[1]), [if has_gap { Unsafe } else { Safe }; 2], "{store:?}");
    }
    let mut drained = two.clone();
    (1..=2).for_each(|server| drained.store(server, "S", [113, 112, 0]));
    assert_eq!(answers(&drained, &[1]), [Safe; 2]);
    drained.store(2, "S", [0, 0, 0]);
    assert_eq!((answers(&drained, &[1]), answers(&drained, &[2])), ([Unsafe; 2], [Safe; 2]));
    let mut one = FakeCluster::new(5, &[("S", &[1])]);
    assert_eq!((answers(&one, &[1]), answers(&one, &[2])), ([Safe, Unsafe], [Safe; 2]));
    one.store(1, "S", [1001, 1000, 0]);
    assert_eq!(answers(&one, &[1]), [Safe; 2]);
    let mut origin = one.clone();
    origin.assets.insert("COPY".into(), vec![2, 3, 4]);
    origin.change_all("COPY", "/config/sources", json!([{"name": "S"}]));
    assert_eq!(answers(&origin, &[1]), [Safe, Unsafe]);
    origin.store(1, "S", [0, 0, 0]);
    assert_eq!(answers(&origin, &[1]), [Safe; 2]);
    let in_use = ask_while(one, &stop(&[1]), |cluster, _| cluster.store(1, "S", [1002, 1001, 0]));
    assert_eq!(in_use.safety(), Unsafe);
}

/// The quorum is based on Raft voters, not replicas. If the voters cannot be counted, the decision says so.
#[test]
fn quorum_counts_raft_voters() {
    let (four, none) = (Some([("ORDERS".to_owned(), 4)].into()), Some([].into()));
    for (version, voters, server, safety, unchecked) in [
        ("2.12.8", &four, 2, Unsafe, false),
        ("2.15.1", &four, 2, Unsafe, false),
        ("2.12.8", &four, 4, Safe, false),
        ("2.12.8", &none, 2, Safe, false),
        ("2.12.8", &None, 2, Unknown, false),
        ("2.12.8", &None, 4, Safe, false),
        ("2.15.1", &None, 2, Safe, false),
        ("2.10.25", &four, 2, Safe, true),
    ] {
        let decision = ask(&FakeCluster { version, voters: voters.clone(), ..orders() }, &stop(&[server]));
        assert_eq!(
            (decision.safety(), decision.voters_unchecked),
            (safety, unchecked),
            "{version} {voters:?} s{server}"
        );
    }
    assert_eq!(
        ask(&FakeCluster { version: "2.12.8", voters: None, ..orders() }, &stop(&[1, 2])).safety(),
        Unsafe
    );
}

#[test]
fn stale_voter_blocks_the_servers_of_an_r2_memory_stream() {
    for (storage, voters, server, safety) in
        [("memory", 3, 1, Unsafe), ("memory", 3, 3, Safe), ("memory", 2, 1, Safe), ("file", 3, 1, Safe)]
    {
        let voters = Some([("S".to_owned(), voters)].into());
        let mut cluster = FakeCluster { version: "2.12.8", voters, ..FakeCluster::new(3, &[("S", &[1, 2])]) };
        cluster.change_all("S", "/config/storage", storage);
        assert_eq!(ask(&cluster, &stop(&[server])).safety(), safety, "{storage}, s{server}");
    }
}

#[test]
fn short_lived_consumers_do_not_block_stop() {
    let mut cluster = FakeCluster::new(3, &[("S", &[1, 2, 3]), ("S/watch", &[2])]);
    let strict = StopRequest { strict: true, ..stop(&[2]) };
    assert_eq!(ask(&cluster, &strict).safety(), Safe);
    cluster.assets.insert("S/job".into(), vec![1, 2, 3]);
    let half_deleted: fn(&mut FakeCluster) = |cluster| cluster.change(3, "S", "/consumer_detail", json!([]));
    assert_eq!(ask_while(cluster.clone(), &strict, |cluster, _| half_deleted(cluster)).safety(), Safe);
    half_deleted(&mut cluster);
    assert_eq!(ask_while(cluster.clone(), &strict, |cluster, _| cluster.changes.clear()).safety(), Safe);
    assert_eq!(ask(&cluster, &strict).safety(), Unsafe);
    cluster.changes.clear();
    cluster.assets.insert("S/job".into(), vec![2]);
    assert_eq!(ask(&cluster, &strict).safety(), Unsafe);
}

#[test]
fn ignored_account_or_stream_does_not_block_stop() {
    let mut cluster =
        FakeCluster::new(3, &[("LAB", &[1, 2, 3]), ("LAB/c", &[1, 2, 3]), ("LAB2", &[1, 2, 3])]);
    cluster.change(3, "LAB", "", Value::Null);
    let ignoring = |cluster: &FakeCluster, text: &str| {
        ask(cluster, &StopRequest { ignore: vec![text.into()], ..stop(&[2]) })
    };
    for text in ["APP", "AKEY", "APP/LAB", "AKEY/LAB"] {
        let decision = ignoring(&cluster, text);
        assert_eq!((decision.safety(), decision.ignored.len()), (Safe, 2), "{text}");
    }
    for text in ["AP", "APP/", "APP/LA", "APP/LAB2", "LAB", "APP/LAB/c"] {
        assert_eq!(ignoring(&cluster, text).safety(), Unsafe, "{text}");
    }
    let notes = ["APP/LAB2", "APP/LAB3"].map(|text| ignoring(&cluster, text).notes.concat());
    assert_eq!(notes, ["", "--ignore APP/LAB3 matches no stream"]);
    // On 2.11.4, `HEALTHZ` could reset a Raft node, so it is not used to explain the missing replica.
    let decision = ask(&FakeCluster { version: "2.11.4", ..cluster }, &stop(&[2]));
    assert_eq!(decision.blocking[0].quorum.because, ["s3 has not created its replica"]);
}

/// A change to a stream or server while `ok-to-stop` is running is either recognized as harmless or results
/// in "cannot tell".
#[test]
fn stream_move_or_crash_mid_check_gives_unknown() {
    type Change = fn(&mut FakeCluster);
    let cases: [(&str, Change, Safety); 9] = [
        ("published to", |cluster| cluster.change(1, "ORDERS", "/state/last_seq", 2_000), Safe),
        ("deleted", |cluster| cluster.assets.clear(), Safe),
        ("half deleted", |cluster| cluster.change(3, "ORDERS", "", Value::Null), Unknown),
        ("a new consumer", |cluster| drop(cluster.assets.insert("ORDERS/c".into(), vec![1, 2, 3])), Safe),
        ("a new stream", |cluster| drop(cluster.assets.insert("NEW".into(), vec![1, 2, 3])), Safe),
        (
            "restored on the server that would stop",
            |cluster| {
                cluster.assets.insert("NEW".into(), vec![1, 2, 3]);
                cluster.store(2, "NEW", [1, 50_000, 50_000]);
            },
            Unknown,
        ),
        ("moved by 2.15", |cluster| cluster.change(1, "ORDERS", "/cluster/desired", json!({})), Unknown),
        (
            "moved by 2.10",
            |cluster| {
                cluster.assets.insert("ORDERS".into(), vec![1, 2, 3, 4, 5]);
                (1..=5).for_each(|server| cluster.change(server, "ORDERS", "/config/num_replicas", 3));
            },
            Unknown,
        ),
        ("a crash", |cluster| cluster.dead.extend([3]), Unknown),
    ];
    for (what, change, expected) in cases {
        assert_eq!(
            ask_while(orders(), &stop(&[2]), |cluster, _| change(cluster)).safety(),
            expected,
            "{what}"
        );
    }
    let after_its_reply =
        |cluster: &mut FakeCluster, snapshot| cluster.dead.extend((snapshot == 1).then_some(3));
    assert_eq!(ask_while(orders(), &stop(&[2]), after_its_reply).safety(), Unknown);
}

#[test]
#[expect(clippy::wildcard_enum_match_arm, reason = "the fixture answers all other requests")]
fn write_error_on_leader_blocks_stopping_other_servers() {
    let ask = |server| {
        let mut cluster = FakeCluster { version: "2.12.8", ..orders() };
        let evidence = fixture::gather(&mut cluster, &stop(&[server]), |cluster, request| match request {
            Request::SystemGroups(snapshot, target) => {
                let error = (target.name.as_str() == "s1").then(|| json!({"Err": 30}));
                let groups = json!({"SYS": {"_meta_": {"size": 5, "wal_error": error}}});
                let reply = json!({"server": {"id": target.run}, "data": groups}).to_string();
                snapshot.add_voters(
                    &target,
                    ["".into()],
                    ApiReply::read(reply.as_bytes()).map(|it| vec![it]),
                );
            }
            other => fixture::answer(cluster, other),
        });
        evidence.decision(&stop(&[server]))
    };
    assert_eq!((ask(1).safety(), ask(2).safety()), (Safe, Unsafe));
    assert_eq!(
        ask(2).meta[0].because,
        ["its leader s1 cannot write (node write error: read-only file system)"]
    );
    assert_eq!(
        [1, 2].map(|server| ask(server).notes.concat().contains("explain write-error")),
        [true, false]
    );
}

#[test]
#[expect(clippy::wildcard_enum_match_arm, reason = "the fixture answers all other requests")]
fn stop_of_a_replica_with_a_write_error_advises_a_copy() {
    let ask = |server| {
        let evidence = fixture::gather(&mut orders(), &stop(&[server]), |cluster, request| match request {
            Request::Lists(snapshot, targets, _) => {
                *snapshot = cluster.snapshot(snapshot.clone(), targets);
                for target in targets.iter().filter(|target| target.name.as_str() == "s3") {
                    let groups = json!({"AKEY": {"ORDERS": {"size": 3, "wal_error": {"Err": 30}}}});
                    let reply = json!({"server": {"id": target.run}, "data": groups}).to_string();
                    snapshot.add_voters(
                        target,
                        ["AKEY".into()],
                        ApiReply::read(reply.as_bytes()).map(|it| vec![it]),
                    );
                }
            }
            other => fixture::answer(cluster, other),
        });
        let decision = evidence.decision(&stop(&[server]));
        (decision.safety(), decision.notes.concat().contains("explain write-error"))
    };
    assert_eq!([ask(3), ask(2)], [(Safe, true), (Unsafe, false)]);
}

#[test]
#[expect(clippy::wildcard_enum_match_arm, reason = "the fixture answers all other requests")]
fn stop_is_refused_if_only_observer_replicas_remain() {
    let ask = |server, observers: &[&str]| {
        let evidence = fixture::gather(&mut orders(), &stop(&[server]), |cluster, request| match request {
            Request::Lists(snapshot, targets, _) => {
                *snapshot = cluster.snapshot(snapshot.clone(), targets);
                for target in targets.iter().filter(|target| observers.contains(&target.name.as_str())) {
                    let groups = json!({"AKEY": {"ORDERS": {"size": 3, "observer": true}}});
                    let reply = json!({"server": {"id": target.run}, "data": groups}).to_string();
                    let replies = ApiReply::read(reply.as_bytes()).map(|it| vec![it]);
                    snapshot.add_voters(target, ["AKEY".into()], replies);
                }
            }
            other => fixture::answer(cluster, other),
        });
        evidence.decision(&stop(&[server]))
    };
    let refusal = ask(1, &["s2", "s3"]);
    assert_eq!(
        [refusal.safety(), ask(2, &["s2", "s3"]).safety(), ask(1, &["s2"]).safety()],
        [Unsafe, Safe, Safe]
    );
    assert_eq!(refusal.blocking[0].quorum.because[0], "s2 is an observer and cannot become leader");
}

/// Without a leader's peer list, a server that is not found may still be a peer, so the message must blame
/// the missing leader.
#[test]
fn unknown_server_error_mentions_missing_leader() {
    let frozen = ask(&FakeCluster { mute: [1].into(), ..orders() }, &stop(&[9]));
    assert!(frozen.unknown[0].starts_with("the meta leader s1 is not responding, so s9"), "{frozen:?}");
    let leaderless = ask(&FakeCluster { leaderless: true, ..orders() }, &stop(&[9]));
    assert!(
        leaderless.unknown[0].contains("no leader responded in meta group default, so s9"),
        "{leaderless:?}"
    );
}

#[test]
fn abbreviated_server_name_gets_full_name_hint() {
    let suggest =
        |given| suggest_names(given, ["n1.hub", "n10.hub", "n2.edge", "n2.hub"].map(str::to_owned).into());
    assert_eq!(suggest("n1"), "Use the full name: n1.hub");
    assert_eq!(suggest("n2"), "Use the full name: n2.edge, n2.hub");
    assert_eq!(suggest("n"), "Known peers: n1.hub, n10.hub, n2.edge, n2.hub");
}

#[test]
fn refusal_lists_offline_peers_even_without_meta_leader() {
    let cluster =
        FakeCluster { leaderless: true, dead: [2, 3].into(), ..FakeCluster::new(3, &[("S", &[1, 2, 3])]) };
    assert_eq!(ask(&cluster, &stop(&[1])).blocking[0].quorum.because, ["s2 is offline", "s3 is offline"]);
}

#[test]
fn strict_mode_says_r1_stream_would_be_unavailable() {
    let mut cluster = FakeCluster::new(3, &[("ONE", &[2]), ("TWO", &[1, 2])]);
    cluster.change_all("ONE", "/config/storage", "file");
    let strict = StopRequest { strict: true, ..stop(&[2]) };
    let text = StopReport::new(&strict, &ask(&cluster, &strict)).text();
    assert_eq!(
        text.lines().next(),
        Some("NOT OK to stop s2: 1 stream would have no quorum; 1 stream would be unavailable")
    );
}

#[test]
fn silent_peer_is_not_offline_while_leader_hears_from_it() {
    let decision = ask(&FakeCluster { mute: [3].into(), ..orders() }, &stop(&[2]));
    assert_eq!(decision.meta[0].because, ["s3 is not responding"]);
}

#[test]
fn ok_to_stop_any_mentions_unreachable_meta_group() {
    let (mut cluster, any) = (orders(), StopRequest { any: true, ..StopRequest::default() });
    let mut evidence = fixture::gather(&mut cluster, &any, fixture::answer);
    let report = r#"{"alerts": [], "groups": [{"name": "edge", "domain": "edge", "answering": 0}]}"#;
    evidence.watcher =
        WatcherResponse::Received { report: serde_json::from_str(report).unwrap(), asked: cluster.now };
    let text = StopReport::new(&any, &evidence.decision(&any)).text();
    assert!(
        text.starts_with("OK to stop any one server in meta group default (meta group edge is unreachable"),
        "{text}"
    );
    assert_eq!(text.matches("meta group edge").count(), 1, "{text}");
}

#[test]
fn short_lived_streams_do_not_block_stop() {
    let deleted_in_steps = |cluster: &mut FakeCluster, snapshot| match snapshot {
        0 => cluster.change(3, "ORDERS", "", Value::Null),
        _ => cluster.assets.clear(),
    };
    assert_eq!(ask_while(orders(), &stop(&[2]), deleted_in_steps).safety(), Safe);
    let created = |cluster: &mut FakeCluster, _| {
        cluster.assets.insert("NEW".into(), vec![1, 2, 3]);
        cluster.change(3, "NEW", "", Value::Null);
    };
    let decision = ask_while(orders(), &stop(&[2]), created);
    assert!(
        decision.safety() == Safe
            && decision.not_checked.iter().any(|it| it.what == EvidenceKind::NewStreams)
    );
}

#[test]
fn stop_is_not_approved_if_evidence_is_missing() {
    assert!(ask(&orders(), &stop(&[9])).unknown[0].starts_with("unknown server s9. Known peers: s1, s2"));
    for mute in [1, 2, 3] {
        assert_eq!(
            ask(&FakeCluster { mute: [mute].into(), ..orders() }, &stop(&[2])).safety(),
            Unknown,
            "s{mute}"
        );
    }
    let down = FakeCluster { dead: [2].into(), ..orders() };
    assert_eq!(ask(&down, &stop(&[2])).safety(), Safe);
    assert_eq!(ask(&down, &StopRequest { strict: true, ..stop(&[2]) }).safety(), Unknown);
    assert_eq!(
        ask(&FakeCluster { size: 9, dead: [1, 2, 3].into(), ..orders() }, &stop(&[4])).safety(),
        Unknown
    );
}

#[test]
fn incomplete_stream_listing_is_rejected() {
    let mut cluster = orders();
    let target = TargetServer::all_of(&look(&mut cluster, &mut History::default()).groups[0]).remove(0);
    let damages = [
        ("/data", Value::Null),
        ("/data/total", json!(1_025)),
        ("/data/meta_cluster", Value::Null),
        ("/data/account_details", json!([])),
        ("/data/account_details/0/stream_detail/0/state", json!({})),
        ("/data/account_details/0/stream_detail/0/cluster/replicas/0/peer", json!("")),
    ];
    for (pointer, value) in damages {
        let (mut reply, mut snapshot) = (cluster.reply(1), AssetSnapshot::new(cluster.now));
        *reply.pointer_mut(pointer).unwrap() = value;
        snapshot.add(&target, AssetListReply::read(reply.to_string().as_bytes()));
        assert_eq!((snapshot.failures.len(), snapshot.servers.len()), (1, 0), "{pointer}");
    }
}

fn servers(count: std::ops::RangeInclusive<usize>) -> impl Strategy<Value = Vec<u8>> {
    proptest::sample::subsequence(vec![1, 2, 3, 4, 5], count)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: crate::support::tries(64, 256) as u32, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
    /// A stop is safe exactly if every quorum survives and an R2 memory stream keeps a complete replica,
    /// unless both of its replicas are stopped on purpose.
    #[test]
    fn random_stops_match_quorum_model(
        members in servers(1..=5), dead in servers(0..=2), behind in servers(0..=1), stopped in servers(1..=2),
    ) {
        let mut cluster = FakeCluster { dead: dead.iter().copied().collect(), ..FakeCluster::new(5, &[("S", &members)]) };
        let leader = members.iter().find(|member| !dead.contains(member));
        let behind = behind.first().filter(|server| Some(*server) != leader);
        behind.into_iter().for_each(|server| cluster.change(*server, "S", "/state/last_seq", 999));
        let stays = |server: &u8| !dead.contains(server) && !stopped.contains(server);
        let whole = members.iter().filter(|server| stays(server) && Some(*server) != behind).count();
        let goes = |server: &u8| stopped.contains(server) && !dead.contains(server);
        let is_kept = members.len() == 1 || whole > 0 || members.iter().all(|server| stopped.contains(server));
        let is_kept = is_kept || !members.iter().any(goes);
        let safe = (1..=5).filter(stays).count() >= 3 && if members.len() < 3 { is_kept } else { whole * 2 > members.len() };
        prop_assert_eq!(ask(&cluster, &accepting_loss(&stopped)).safety(), if safe { Safe } else { Unsafe });
    }
}

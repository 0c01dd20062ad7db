//! Stops that keep every quorum, but lose messages.

use super::*;
use crate::observe::asset_snapshot::HealthCheck;

#[test]
fn requests_keep_messages_unless_they_say_otherwise() {
    let cluster = FakeCluster::new(3, &[("S", &[1])]);
    for (body, safety) in [
        (r#"{"servers":["s1"]}"#, Unsafe),
        (r#"{"any":true}"#, Unsafe),
        (r#"{"servers":["s1"],"keep_messages":false}"#, Safe),
        (r#"{"servers":["s2"]}"#, Safe),
    ] {
        assert_eq!(ask(&cluster, &serde_json::from_str(body).unwrap()).safety(), safety, "{body}");
    }
    assert_eq!(ask(&in_files(&[("S", &[1])]), &any()).safety(), Safe);
}

#[test]
fn interest_stream_in_memory_blocks_stop() {
    let stream = |storage, retention, consumers: &[&'static str]| {
        let assets: Vec<(&str, &[u8])> =
            ["S"].iter().chain(consumers).map(|name| (*name, &[1, 2, 3][..])).collect();
        let mut cluster = FakeCluster::new(5, &assets);
        cluster.change_all("S", "/config/storage", storage);
        cluster.change_all("S", "/config/retention", retention);
        cluster
    };
    let mut cluster = stream("memory", "interest", &["S/c"]);
    assert_has(
        &text(&cluster, &stop(&[1])),
        &["NOT OK to stop s1: 1 stream would lose messages", "explain interest"],
    );
    assert_eq!([accepting_loss(&[1]), stop(&[4])].map(|it| ask(&cluster, &it).safety()), [Safe; 2]);
    // Messages that arrive during the stop are lost too.
    (1..=3).for_each(|server| cluster.store(server, "S", [1001, 1000, 0]));
    assert_eq!(ask(&cluster, &stop(&[1])).safety(), Unsafe);
    for cluster in [
        stream("file", "interest", &["S/c"]),
        stream("memory", "limits", &["S/c"]),
        stream("memory", "workqueue", &["S/c"]),
        stream("memory", "interest", &[]),
    ] {
        assert_eq!(ask(&cluster, &any()).safety(), Safe);
    }
}

#[test]
fn r1_file_stream_blocks_a_start_with_a_version_that_empties_it() {
    for (version, next, server, safety) in [
        ("2.14.4", None, 1, Unsafe),
        ("2.12.14", None, 1, Unsafe),
        ("2.14.4", Some("2.14.4"), 1, Unsafe),
        ("2.14.3", Some("2.14.4"), 1, Unsafe),
        ("2.14.4", Some("2.14.5"), 1, Safe),
        ("2.14.4", None, 2, Safe),
        ("2.14.3", None, 1, Safe),
    ] {
        let cluster = FakeCluster { version, ..in_files(&[("ONE", &[1]), ("THREE", &[1, 2, 3])]) };
        let stop = StopRequest { next_version: next.map(str::to_owned), ..stop(&[server]) };
        assert_eq!(ask(&cluster, &stop).safety(), safety, "{version} to {next:?} on s{server}");
    }
    let cluster = FakeCluster { version: "2.14.4", ..in_files(&[("ONE", &[1])]) };
    assert_has(&text(&cluster, &stop(&[1])), &["Install 2.14.5", "--next-version VERSION", "NEXT_VERSION="]);
    assert_has(&text(&cluster, &any()), &["gate pod's probe"]);
}

/// The way through an upgrade must not waive anything else.
#[test]
fn next_version_still_protects_memory_streams() {
    let cluster = FakeCluster { version: "2.14.4", ..FakeCluster::new(3, &[("ONE", &[1])]) };
    assert_eq!(
        ask(&cluster, &StopRequest { next_version: Some("2.14.5".into()), ..stop(&[1]) }).safety(),
        Unsafe
    );
}

#[test]
fn removed_server_may_not_stop_but_a_core_server_may() {
    let removed = FakeCluster { removed: [4].into(), ..FakeCluster::new(4, &[]) };
    assert_has(&text(&removed, &stop(&[4])), &["NOT OK to stop s4: s4 was removed", "explain rejoin"]);
    assert_has(&text(&removed, &any()), &["NOT OK to stop s4: s4 was removed"]);
    assert_eq!(ask(&removed, &stop(&[2])).safety(), Safe);
    let core = FakeCluster { disabled: [4].into(), ..removed };
    for request in [stop(&[4]), any()] {
        let decision = ask(&core, &request);
        assert_eq!((decision.safety(), decision.notes), (Safe, vec![]));
    }
}

#[test]
fn silent_server_that_runs_standalone_with_streams_may_not_stop() {
    let ask = |data: Value| {
        let mut cluster = FakeCluster { dead: [3].into(), ..FakeCluster::new(3, &[]) };
        let evidence = fixture::gather(&mut cluster, &stop(&[3]), |cluster, request| {
            if let Request::Standalone(replies, _) = request {
                replies.push(json!({"server": {"name": "s3"}, "data": data}).to_string().into_bytes());
            } else {
                fixture::answer(cluster, request);
            }
        });
        StopReport::new(&stop(&[3]), &evidence.decision(&stop(&[3]))).text()
    };
    assert_has(
        &ask(json!({"streams": 1})),
        &["NOT OK to stop s3: s3 is running without its `cluster` block", "explain standalone"],
    );
    for harmless in [json!({"streams": 0}), json!({"streams": 1, "meta_cluster": {}}), Value::Null] {
        assert!(ask(harmless).starts_with("OK to stop s3"));
    }
}

#[test]
fn peer_that_reports_it_is_not_current_is_not_counted() {
    let ask = |size, server| {
        let evidence =
            fixture::gather(&mut FakeCluster::new(size, &[]), &stop(&[server]), |cluster, request| {
                let Request::Health(snapshot, targets, _) = request else {
                    return fixture::answer(cluster, request);
                };
                let target = targets.iter().find(|it| it.name.as_str() == "s3").unwrap();
                let errors =
                    json!([{"type": "JETSTREAM", "error": "JetStream is not current with the meta leader"}]);
                let reply =
                    json!({"server": {"id": target.run}, "data": {"status": "error", "errors": errors}});
                snapshot
                    .faults
                    .add_check(target.peer, HealthCheck::read(reply.to_string().as_bytes(), &target.run));
            });
        let decision = evidence.decision(&stop(&[server]));
        (decision.safety(), decision.meta[0].in_sync)
    };
    assert_eq!([ask(3, 2), ask(3, 3), ask(5, 2)], [(Unsafe, 1), (Safe, 2), (Safe, 3)]);
}

#[test]
fn replica_with_another_first_message_has_a_gap() {
    const EARLIER: &str = "2027-01-15T07:40:00Z";
    for members in [&[1, 2, 3][..], &[1, 3]] {
        let mut cluster = in_files(&[("S", members)]);
        cluster.change(3, "S", "/state/first_ts", EARLIER);
        assert_has(&text(&cluster, &stop(&[1])), &["NOT OK", "s3 is missing messages", "explain rebuild"]);
        assert_eq!(ask(&cluster, &stop(&[3])).safety(), Safe);
        assert_eq!(ask_while(cluster.clone(), &stop(&[1]), |it, _| drop(it.changes.pop())).safety(), Safe);
    }
    let mut cluster = in_files(&[("S", &[1, 2, 3])]);
    cluster.change(3, "S", "/state/last_ts", EARLIER);
    assert_eq!(ask(&cluster, &any()).safety(), Safe);
    // The majority decides, even against a newer message.
    (1..=2).for_each(|server| cluster.change(server, "S", "/state/first_ts", EARLIER));
    assert_eq!(ask(&cluster, &any()).may_not_stop, ["s1", "s2"]);
}

#[test]
fn later_attempt_remembers_a_gap_until_its_repair() {
    let mut cluster = in_files(&[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
    cluster.change_all("S", "/config/retention", "interest");
    cluster.store(3, "S", [1, 1_000, 950]);
    let attempt = |cluster: &FakeCluster, server, gaps: &KnownGaps| {
        let evidence =
            fixture::gather_knowing(&mut cluster.clone(), &stop(&[server]), gaps.clone(), fixture::answer);
        (evidence.decision(&stop(&[server])).safety(), evidence.gaps().unwrap())
    };
    cluster.change(1, "S", "/consumer_detail/0/num_pending", 1_000);
    let (safety, gaps) = attempt(&cluster, 2, &KnownGaps::default());
    assert_eq!(safety, Unsafe);
    // The consumer's leader has moved to the incomplete replica.
    cluster.change(1, "S", "/consumer_detail/0/num_pending", 950);
    assert_eq!(attempt(&cluster, 2, &KnownGaps::default()).0, Safe);
    let (safety, gaps) = attempt(&cluster, 2, &gaps);
    assert_eq!(
        [safety, attempt(&cluster, 2, &gaps).0, attempt(&cluster, 3, &gaps).0],
        [Unsafe, Unsafe, Safe]
    );
    assert_eq!(attempt(&FakeCluster { restarts: vec![3], ..cluster.clone() }, 2, &gaps).0, Safe);
    cluster.store(3, "S", [1, 1_000, 1_000]);
    assert_eq!(attempt(&cluster, 2, &gaps).0, Safe);
}

#[test]
fn stream_whose_followers_are_all_replaying_blocks_stop() {
    let replaying = |servers: &[u8]| FakeCluster { replaying: servers.iter().copied().collect(), ..orders() };
    assert_has(
        &text(&replaying(&[2, 3]), &stop(&[1])),
        &["NOT OK", "s2 is still catching up with its Raft log"],
    );
    assert_eq!(ask(&replaying(&[3]), &any()).safety(), Safe);
    let stores =
        |cluster: &mut FakeCluster, _| (1..=3).for_each(|it| cluster.store(it, "ORDERS", [1, 1_001, 1_001]));
    assert_eq!(ask_while(replaying(&[2, 3]), &any(), stores).safety(), Safe);
}

#[test]
fn advice_to_scale_up_depends_on_the_upgrade_to_2_15() {
    let advice = |upgraded: &[u8], replicas: usize| {
        let mut cluster = FakeCluster {
            version: "2.14.6",
            upgraded: upgraded.iter().copied().collect(),
            ..FakeCluster::new(3, &[("S", &[3])])
        };
        cluster.change(3, "S", "/config/num_replicas", replicas);
        text(&cluster, &stop(&[3]))
    };
    assert_has(&advice(&[], 1), &["do that on every server before the first gets it"]);
    assert_has(&advice(&[2], 1), &["while s1 is still the meta leader"]);
    assert_has(
        &advice(&[1], 1),
        &["First make s2 the meta leader with `nats server cluster step-down --host s2`"],
    );
    assert_has(
        &advice(&[1], 3),
        &["step-down --host s2`, scale the stream to one replica, and then to three"],
    );
    for replicas in [1, 3] {
        assert!(!advice(&[1, 2, 3], replicas).contains("2.15"));
    }
}

#[test]
fn accepted_losses_are_all_reported() {
    let mut cluster = FakeCluster {
        version: "2.14.4",
        ..FakeCluster::new(
            3,
            &[("FILE", &[1]), ("MEMORY", &[1]), ("QUEUE", &[1, 2, 3]), ("QUEUE/c", &[1, 2, 3])],
        )
    };
    cluster.change_all("FILE", "/config/storage", "file");
    cluster.change_all("QUEUE", "/config/retention", "interest");
    assert_has(
        &text(&cluster, &accepting_loss(&[1])),
        &[
            "OK to stop s1, but 1 stream in memory will lose messages, and 2 streams can lose messages\n",
            "LOSES ITS MESSAGES if an application declares it again",
            "COMES BACK WITH GAPS",
        ],
    );
    assert_eq!(ask(&cluster, &accepting_loss(&[1])).safety(), Safe);
    assert!(text(&in_files(&[("FILE", &[1])]), &accepting_loss(&[1])).starts_with("OK to stop s1\n"));
}

#[test]
fn accepted_loss_of_a_removed_server_is_reported() {
    let removed = FakeCluster { removed: [4].into(), ..FakeCluster::new(4, &[]) };
    for request in [accepting_loss(&[4]), StopRequest { keep_messages: false, ..any() }] {
        assert_eq!(ask(&removed, &request).safety(), Safe);
        assert_has(
            &text(&removed, &request),
            &[", but s4 was removed from the meta group", "explain rejoin"],
        );
    }
    assert!(text(&removed, &accepting_loss(&[2])).starts_with("OK to stop s2\n"));
}

#[test]
fn refusal_for_a_deleted_account_names_the_purge() {
    let mut cluster = in_files(&[("S", &[1, 2, 3])]);
    let deleted = text(&FakeCluster { without_account: [3].into(), ..cluster.clone() }, &stop(&[2]));
    assert_has(&deleted, &["NOT OK", "purge", "metawatch explain account"]);
    assert!(!deleted.contains("META_107"), "{deleted}");
    cluster.change(3, "S", "", Value::Null);
    let missing = text(&cluster, &stop(&[2]));
    assert!(missing.contains("META_107") && !missing.contains("purge"), "{missing}");
}

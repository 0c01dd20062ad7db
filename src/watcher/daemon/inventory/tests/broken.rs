//! Streams that are broken on running servers, or have lost messages.

use super::*;

type Edit = fn(&mut FakeCluster);

/// Restarts s3 in a monitored cluster. Returns the watcher, and its events from the following minute.
fn restarted(before: Edit, meanwhile: Edit) -> (Watcher, Vec<Value>) {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("R1", &[3]), ("R1/c", &[3]), ("R3", &[1, 2, 3])]));
    before(&mut watcher.cluster);
    watcher.run(3);
    watcher.cluster.dead.insert(3);
    watcher.run(5);
    watcher.cluster.dead.clear();
    watcher.cluster.restarts.push(3);
    meanwhile(&mut watcher.cluster);
    let events = watcher.run(60);
    (watcher, events)
}

/// Returns the check, state and description of every event except META_001 (offline peer).
fn warnings(events: &[Value]) -> Vec<String> {
    let words =
        |event: &Value| ["check", "state", "description"].map(|it| event[it].as_str().unwrap()).join(" ");
    events.iter().filter(|event| event["check"] != "META_001").map(words).collect()
}

#[test]
fn damaged_replica_after_restart_warns_once() {
    let cases: [(Edit, Edit, &str); 7] = [
        (|_| {}, |cluster| cluster.change(3, "R3", "", Value::Null), "META_107 firing APP/R3 degraded"),
        (|_| {}, |cluster| cluster.store(3, "R3", [1, 1000, 700]), "META_107 firing APP/R3 degraded"),
        (|_| {}, |cluster| cluster.change(3, "R1", "", Value::Null), "META_107 firing APP/R1 unavailable"),
        (
            |cluster| cluster.version = "2.10.25",
            |cluster| cluster.change(3, "R1", "", Value::Null),
            "META_107 firing APP/R1 unavailable",
        ),
        (
            |cluster| cluster.rejects_healthz = true,
            |cluster| cluster.change(3, "R1", "", Value::Null),
            "META_109 firing APP/R1 did not come back",
        ),
        (|_| {}, |cluster| cluster.store(3, "R1", [0, 0, 0]), "META_109 firing APP/R1 lost messages"),
        (
            |_| {},
            |cluster| (1..=3).for_each(|server| cluster.store(server, "R3", [1, 400, 400])),
            "META_109 firing APP/R3 lost messages",
        ),
    ];
    for (before, meanwhile, wanted) in cases {
        let (_, events) = restarted(before, meanwhile);
        let warnings = warnings(&events);
        std::assert_matches!(&warnings[..], [one] if one.starts_with(wanted), "{wanted}: {warnings:#?}");
        let resolved = events.iter().find(|event| event["state"] == "resolved").unwrap();
        assert_eq!(resolved["catch_up"]["state"], "unknown", "{wanted}");
    }
}

#[test]
fn advice_distinguishes_too_few_servers_from_full_disk() {
    let cases: [(Edit, bool); 2] = [
        (|cluster| cluster.change_all("R3", "/config/num_replicas", 5), true),
        (|cluster| cluster.change(3, "R3", "", Value::Null), false),
    ];
    for (meanwhile, lacks_servers) in cases {
        let (_, events) = restarted(|_| {}, meanwhile);
        let advice = events.iter().find(|event| event["check"] == "META_107").unwrap()["advice"].to_string();
        assert_eq!(advice.contains("explain scale-down"), lacks_servers, "{advice}");
        assert_eq!(advice.contains("full disk"), !lacks_servers, "{advice}");
    }
}

#[test]
fn purged_or_recreated_stream_does_not_warn() {
    let cases: [Edit; 6] = [
        |_| {},
        |cluster| {
            cluster.change(3, "R1", "/config/mirror", json!({}));
            cluster.store(3, "R1", [1, 5, 5]);
        },
        |cluster| cluster.store(3, "R1", [1001, 1000, 0]),
        |cluster| cluster.assets.retain(|name, _| name == "R3"),
        |cluster| {
            cluster.store(3, "R1", [1, 5, 5]);
            cluster.change(3, "R1", "/created", cluster.ago(0));
        },
        |cluster| cluster.assets.retain(|name, _| name != "R1/c"),
    ];
    for (number, meanwhile) in cases.into_iter().enumerate() {
        let (watcher, events) = restarted(|_| {}, meanwhile);
        assert_eq!(
            (warnings(&events), watcher.report().impact.description()),
            (vec![], None),
            "case {number}"
        );
        assert_eq!(events[0]["catch_up"]["state"], "caught_up", "case {number}");
    }
}

#[test]
fn missing_replica_warning_stays_open_until_repair() {
    let (mut watcher, _) = restarted(|_| {}, |cluster| cluster.change(3, "R3", "", Value::Null));
    assert_eq!(watcher.names(Availability::Degraded), ["APP/R3"]);
    watcher.cluster.dead.insert(2);
    assert!(warnings(&watcher.run(60)).is_empty());
    assert_eq!(watcher.names(Availability::Unavailable), ["APP/R3"]);
    watcher.cluster.dead.clear();
    assert!(warnings(&watcher.run(60)).is_empty());
    watcher.cluster.changes.clear();
    let ended = warnings(&watcher.run(20));
    std::assert_matches!(&ended[..], [one] if one.starts_with("META_107 resolved"), "{ended:#?}");
}

#[test]
fn page_outlasts_a_restart_until_the_server_lists_the_repaired_stream() {
    let mut watcher = watching_files("2.15.4", &[("R2", &[2, 3]), ("R3", &[1, 2, 3])]);
    watcher.cluster.change_all("R2", "/cluster/leader", Value::Null);
    watcher.cluster.restarts.push(2);
    assert_eq!(severities_of("META_107", &watcher.run(60)), ["firing critical"]);
    watcher.cluster.dead.insert(3);
    let mut events = watcher.run(30);
    (watcher.cluster.dead, watcher.ignores_refresh) = ([].into(), [3].into());
    watcher.cluster.restarts.push(3);
    events.extend(watcher.run(10));
    watcher.ignores_refresh.clear();
    events.extend(watcher.run(60));
    let changes = severities_of("META_107", &events);
    assert!(changes.iter().all(|it| it == "firing critical"), "{changes:?}");
    watcher.cluster.changes.clear();
    assert_eq!(severities_of("META_107", &watcher.run(40)), ["resolved critical"]);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn message_loss_detected_after_takeover() {
    let mut first = Watcher::new(world());
    first.run(2);
    let saved = serde_json::to_string(first.pipeline.keeper().inventories()).unwrap();
    let mut next = Watcher::new(FakeCluster { restarts: vec![3], ..first.cluster });
    next.cluster.store(3, "R1", [0, 0, 0]);
    next.cluster.change(3, "R3", "", Value::Null);
    next.pipeline.keeper().options.names = false;
    next.pipeline.keeper().adopt(serde_json::from_str(&saved).unwrap(), next.cluster.now);
    let events = next.run(60);
    let checks: Vec<&Value> = events.iter().map(|event| &event["check"]).collect();
    assert_eq!(checks, ["META_109", "META_107"]);
    let reported = json!(events).to_string();
    assert!(
        !reported.contains("APP")
            && !reported.contains("AKEY")
            && reported.contains("from at least 1,000 to 0"),
        "{reported}"
    );
    assert_eq!(next.run(600).iter().filter(|event| event["state"] == "resolved").count(), 1);
}

#[test]
fn message_loss_in_new_stream_is_detected() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("Q", &[3])]));
    watcher.cluster.change(3, "Q", "/created", watcher.cluster.ago(0));
    watcher.cluster.store(3, "Q", [0, 0, 0]);
    watcher.run(10);
    watcher.cluster.store(3, "Q", [301, 300, 0]);
    watcher.run(3);
    watcher.cluster.restarts.push(3);
    watcher.cluster.store(3, "Q", [0, 0, 0]);
    assert!(warnings(&watcher.run(5))[0].starts_with("META_109 firing APP/Q lost messages"));
}

#[test]
fn empty_mirror_and_new_consumers_do_not_alert() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("M", &[1, 2, 3]), ("S", &[1, 2, 3])]));
    watcher.cluster.change_all("M", "/config/mirror", json!({}));
    watcher.cluster.store(1, "M", [101, 100, 0]);
    (2..=3).for_each(|server| watcher.cluster.store(server, "M", [0, 0, 0]));
    assert_eq!(watcher.run(200), [] as [Value; 0]);
    watcher.cluster.dead.insert(3);
    let mut events = Vec::new();
    for number in 0..10 {
        watcher.cluster.assets.insert(format!("S/job{number}"), vec![1, 2, 3]);
        watcher.cluster.assets.insert(format!("S/watch{number}"), vec![1, 2, 3]);
        events.extend(watcher.run(3));
    }
    assert_eq!(events.len(), 1, "{events:#?}");
    assert_eq!(watcher.report().impact.consumers.no_margin, 10);
}

/// After `nats server cluster rescue` and the removal of its peers, the last server runs its streams without Raft.
#[test]
fn streams_of_the_only_peer_need_no_raft_nodes() {
    let mut cluster = FakeCluster::new(1, &[("R3", &[1]), ("R3/c", &[1])]);
    cluster.change(1, "R3", "/config/num_replicas", 3);
    let mut watcher = Watcher::new(cluster);
    let events = watcher.run(45);
    assert_eq!(watcher.names(Availability::Unavailable), [""; 0]);
    let alert = events.iter().find(|event| event["check"] == "META_107").expect("an alert");
    assert_eq!(alert["summary"], "c: APP/R3 degraded with all peers online.");
    let advice = alert["advice"].to_string();
    assert!(advice.contains("add a server") && !advice.contains("meta-log"), "{advice}");
}

/// A refresh can list a Raft node just before the only peer discards it. That server's health checks never pass, so
/// they can't clear the fault later, and they hide a write error.
#[test]
fn only_peer_loses_a_stopped_node_but_keeps_a_write_error() {
    for (error, unavailable) in
        [("group node missing", &[][..]), ("stream write error: disk full", &["APP/R3"])]
    {
        let mut watcher = Watcher::new(FakeCluster::new(1, &[("R3", &[1])]));
        watcher.cluster.change(1, "R3", "/config/num_replicas", 3);
        watcher.cluster.change(1, "R3", "/cluster/raft_group", "S-R3F");
        watcher.errors = vec![(1, "R3", error)];
        watcher.run(3);
        assert_eq!(watcher.names(Availability::Unavailable), ["APP/R3"]);
        watcher.cluster.changes.pop();
        watcher.errors = vec![(1, "R3", "group node missing")];
        watcher.run(45);
        assert_eq!(watcher.names(Availability::Unavailable), unavailable, "{error}");
    }
}

/// The restart of the first full server must not look like a recovery.
#[test]
fn alert_for_full_servers_stays_open_while_one_restarts() {
    for full in [&[1, 2, 3][..], &[2, 3]] {
        let mut watcher = Watcher::new(FakeCluster::new(3, &[("R3", &[1, 2, 3]), ("R3/c", &[1, 2, 3])]));
        let mut states = |change: &dyn Fn(&mut FakeCluster)| -> Vec<Value> {
            change(&mut watcher.cluster);
            let events = watcher.run(45).into_iter().filter(|event| event["check"] == "META_107");
            events.map(|event| event["state"].clone()).collect()
        };
        assert_eq!(states(&|cluster| cluster.full.extend(full)), ["firing"]);
        assert_eq!(states(&|cluster| cluster.dead = [3].into()), [""; 0], "{full:?}");
        let recover = |cluster: &mut FakeCluster| (cluster.dead, cluster.full) = Default::default();
        assert_eq!(states(&recover), ["resolved"]);
    }
}

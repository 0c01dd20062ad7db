//! Tests that META_109 reports lost data, without false positives.

use super::*;
use crate::observe::inventory::{ConsumersAhead, InventoryRefresh};
use crate::present::anonymous::AnonymousImpact;

type Edit = fn(&mut FakeCluster);

fn watched() -> Watcher {
    let all = &[1, 2, 3];
    let mut watcher =
        Watcher::new(FakeCluster::new(3, &[("R1", &[3]), ("R1/c", &[3]), ("R3", all), ("R3/c", all)]));
    watcher.run(3);
    watcher
}

/// Returns the state and the description of each event of META_109.
fn losses(events: &[Value]) -> Vec<String> {
    let words = |event: &Value| ["state", "description"].map(|it| event[it].as_str().unwrap()).join(" ");
    events.iter().filter(|event| event["check"] == "META_109").map(words).collect()
}

fn listed(watcher: &Watcher) -> Vec<String> {
    watcher.report().lost_data().iter().map(ToString::to_string).collect()
}

fn delete(cluster: &mut FakeCluster, stream: &str) {
    cluster.assets.retain(|name, _| !name.starts_with(stream));
}

fn deliver(cluster: &mut FakeCluster, stream: &str, sequence: u64) {
    cluster.change_all(stream, "/consumer_detail/0/delivered/stream_seq", sequence);
}

/// Stops all servers at once, and starts them again.
fn restart_all(watcher: &mut Watcher, meanwhile: Edit) -> Vec<Value> {
    watcher.cluster.dead = [1, 2, 3].into();
    let mut events = watcher.run(10);
    meanwhile(&mut watcher.cluster);
    watcher.cluster.dead.clear();
    watcher.cluster.restarts.extend([1, 2, 3]);
    events.extend(watcher.run(60));
    events
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn consumer_ahead_of_stream_warns() {
    for stream in ["R1", "R3"] {
        let mut watcher = watched();
        deliver(&mut watcher.cluster, stream, 1500);
        let reported = losses(&watcher.run(310));
        let words = format!("firing APP/{stream} lost messages, and APP/{stream}/c will skip new messages");
        std::assert_matches!(&reported[..], [one] if one.starts_with(&words), "{reported:#?}");
        assert_eq!(listed(&watcher), [format!("stream APP/{stream}"), format!("consumer APP/{stream}/c")]);
        // The warning must stay open while s3 is offline, because nothing shows that the consumer was
        // repaired.
        watcher.cluster.dead.insert(3);
        assert!(!losses(&watcher.run(620)).concat().contains("resolved"));
        watcher.cluster.dead.clear();
        watcher.cluster.changes.clear();
        let resolution =
            "resolved message loss alert expired for meta group default. Messages may still be missing";
        assert_eq!(losses(&watcher.run(30)), [resolution]);
    }
}

/// No message loss is reported for a consumer that is up to date, starts at a future sequence, reads a
/// mirror, or is ahead on only one replica.
#[test]
#[ignore = "slow: tests/run runs it"]
fn valid_consumer_positions_are_not_reported_as_data_loss() {
    let cases: [Edit; 4] = [
        |cluster| deliver(cluster, "R1", 1000),
        |cluster| {
            deliver(cluster, "R1", 1500);
            cluster.change_all("R1", "/consumer_detail/0/delivered/consumer_seq", 0);
        },
        |cluster| {
            deliver(cluster, "R1", 1500);
            cluster.change_all("R1", "/config/mirror", json!({}));
        },
        |cluster| cluster.change(3, "R3", "/consumer_detail/0/delivered/stream_seq", 1500),
    ];
    for (number, edit) in cases.into_iter().enumerate() {
        let mut watcher = watched();
        edit(&mut watcher.cluster);
        assert_eq!((losses(&watcher.run(310)), listed(&watcher)), (vec![], vec![]), "case {number}");
    }
}

#[test]
fn publishing_during_refresh_is_not_reported_as_data_loss() {
    let mut watcher = watched();
    let gathered = watcher.cluster.epoch(|number, now, timeout| watcher.pipeline.plan(number, now, timeout));
    let refresh = InventoryRefresh::new(&watcher.pipeline.step(&gathered).view.groups[0], None);
    let cluster = &mut watcher.cluster;
    deliver(cluster, "R1", 1001);
    let first = cluster.snapshot(refresh.begin(cluster.now), &refresh.targets);
    assert!(ConsumersAhead::are_suspected(&first));
    cluster.store(3, "R1", [1, 1001, 1001]);
    let later = cluster.snapshot(refresh.begin(cluster.now), &refresh.targets);
    assert!(refresh.finish(&first, &later).inventory.losses.is_empty());
}

/// A stream that is gone or recreated after all servers have restarted is reported as lost.
#[test]
fn stream_missing_after_full_restart_is_reported_lost() {
    let cases: [(Edit, &str); 3] = [
        (|cluster| delete(cluster, "R3"), "APP/R3"),
        (|cluster| delete(cluster, "R1"), "APP/R1"),
        (
            |cluster| {
                cluster.change_all("R3", "/created", cluster.ago(0));
                (1..=3).for_each(|server| cluster.store(server, "R3", [0, 0, 0]));
            },
            "APP/R3",
        ),
    ];
    for (meanwhile, stream) in cases {
        let mut watcher = watched();
        let reported = losses(&restart_all(&mut watcher, meanwhile));
        let words = format!("firing {stream} did not come back");
        std::assert_matches!(&reported[..], [one] if one.starts_with(&words), "{reported:#?}");
        assert_eq!(listed(&watcher), [format!("stream {stream}")]);
    }
}

#[test]
fn stream_deleted_before_restart_is_not_data_loss() {
    let cases: [(Edit, Edit); 4] = [
        (|_| {}, |_| {}),
        (|_| {}, |cluster| delete(cluster, "R3")),
        (|cluster| cluster.dead = [3].into(), |cluster| delete(cluster, "R3")),
        (|cluster| cluster.dead = [3].into(), |cluster| delete(cluster, "R1")),
    ];
    for (number, (first, then)) in cases.into_iter().enumerate() {
        let mut watcher = watched();
        // Disable inventory refreshes, so that only the polls see the deletion.
        watcher.pipeline.keeper().options.every = None;
        for edit in [first, then] {
            edit(&mut watcher.cluster);
            watcher.run(5);
        }
        watcher.cluster.dead = [1, 2, 3].into();
        watcher.run(1);
        watcher.pipeline.keeper().options.every = Some(Duration::from_mins(5));
        assert_eq!(losses(&restart_all(&mut watcher, |_| {})), [""; 0], "case {number}");
    }
}

#[test]
fn stale_copy_of_recreated_stream_is_not_data_loss() {
    for (stream, copies, members) in [("R3", vec![1, 2, 3], vec![1, 2, 3]), ("R1", vec![1, 3], vec![1])] {
        let mut watcher = watched();
        watcher.cluster.dead.insert(3);
        watcher.run(5);
        let created = watcher.cluster.ago(0);
        let renew = |cluster: &mut FakeCluster, server| {
            cluster.change(server, stream, "/created", created.clone());
            cluster.store(server, stream, [1, 10, 10]);
        };
        (1..=2).for_each(|server| renew(&mut watcher.cluster, server));
        // The server returns with its copy of the deleted stream, and discards it a moment later.
        watcher.cluster.assets.insert(stream.into(), copies);
        watcher.cluster.dead.clear();
        watcher.cluster.restarts.push(3);
        let mut events = watcher.run(2);
        renew(&mut watcher.cluster, 3);
        watcher.cluster.assets.insert(stream.into(), members);
        events.extend(watcher.run(310));
        assert_eq!(losses(&events), [""; 0], "{stream}");
    }
}

/// Restarts s3 without the stream R1, and lets a refresh see that R1 is not assigned to it.
fn after_r1_vanished() -> Watcher {
    let mut watcher = watched();
    delete(&mut watcher.cluster, "R1");
    watcher.cluster.restarts.push(3);
    assert_eq!(losses(&watcher.run(10)), [""; 0]);
    watcher
}

fn add_empty_r1(cluster: &mut FakeCluster, server: u8) {
    cluster.assets.insert("R1".into(), vec![server]);
    cluster.store(server, "R1", [0, 0, 0]);
}

fn remembers_r1(watcher: &mut Watcher) -> bool {
    json!(watcher.pipeline.keeper().inventories()).to_string().contains(r#""R1""#)
}

#[test]
fn stream_that_vanishes_and_returns_empty_is_reported() {
    let mut after_removal = watched();
    delete(&mut after_removal.cluster, "R1");
    after_removal.cluster.assets.values_mut().for_each(|members| members.truncate(2));
    after_removal.cluster.size = 2;
    after_removal.run(10);
    for (mut watcher, server) in [(after_r1_vanished(), 3), (after_removal, 1)] {
        let saved = json!(watcher.pipeline.keeper().inventories());
        watcher.pipeline.keeper().adopt(serde_json::from_value(saved).unwrap(), watcher.cluster.now);
        watcher.run(10);
        add_empty_r1(&mut watcher.cluster, server);
        let reported = losses(&watcher.run(10));
        std::assert_matches!(&reported[..], [one] if one.starts_with("firing APP/R1 lost"), "{reported:#?}");
    }
}

#[test]
fn vanished_stream_that_is_created_again_is_not_data_loss() {
    let create: Edit = |cluster| {
        add_empty_r1(cluster, 3);
        cluster.change_all("R1", "/created", cluster.ago(0));
    };
    let mut watcher = after_r1_vanished();
    create(&mut watcher.cluster);
    assert_eq!(losses(&watcher.run(10)), [""; 0]);
    assert_eq!(losses(&restart_all(&mut after_r1_vanished(), create)), [""; 0]);
}

#[test]
fn deleted_stream_is_forgotten_at_once() {
    let mut watcher = watched();
    assert!(remembers_r1(&mut watcher));
    delete(&mut watcher.cluster, "R1");
    watcher.run(5);
    assert!(!remembers_r1(&mut watcher));
}

#[test]
fn vanished_stream_is_forgotten_after_a_week() {
    let mut watcher = after_r1_vanished();
    for (days, is_remembered) in [(6, true), (1, false)] {
        watcher.cluster.now = watcher.cluster.now.plus(Duration::from_secs(days * 86_400));
        watcher.run(3);
        assert_eq!(remembers_r1(&mut watcher), is_remembered);
    }
}

#[test]
fn anonymous_responses_differ_only_in_names() {
    /// Removes each field that can name a stream.
    fn strip(value: &mut Value) {
        let names = ["account", "account_name", "stream", "consumer", "reason", "because"];
        if let Some(fields) = value.as_object_mut() {
            let is_asset = fields.contains_key("account");
            fields.retain(|key, _| key != "lost_streams" && !(is_asset && names.contains(&key.as_str())));
            fields.values_mut().for_each(strip);
        }
        value.as_array_mut().into_iter().flatten().for_each(strip);
    }
    let mut watcher = watched();
    watcher.cluster.store(3, "R1", [1, 5, 5]);
    watcher.cluster.store(3, "R3", [1, 500, 500]);
    watcher.cluster.restarts.push(3);
    watcher.run(20);
    let (list, stop) = (watcher.impact(), StopRequest { any: true, ..StopRequest::default() });
    assert_eq!(json!(list)["catch_up"][0]["lost_streams"], "APP/R1");
    let decision = gate::fixture::ask(&watcher.cluster, &stop);
    assert!(!decision.blocking.is_empty() && !decision.interrupted.is_empty(), "{decision:#?}");
    let report = || StopReport::new(&stop, &decision);
    let mut named = json!([list, report()]);
    let anonymous = json!([AnonymousImpact::of(&list), report().anonymous()]);
    assert!(!anonymous.to_string().contains("APP"), "{anonymous:#}");
    strip(&mut named);
    assert_eq!(anonymous, named);
}

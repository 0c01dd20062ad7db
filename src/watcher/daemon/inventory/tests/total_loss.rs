//! Tests that META_105 pages once for a total loss that no poll shows, and never for a healthy restart.

use super::*;

const REPLICATED: [&str; 2] = ["A", "B"];
const ALL: [&str; 4] = ["A", "B", "ON1", "ON3"];
const PAGE: [&str; 1] = ["firing critical"];
const EMPTY: [u64; 3] = [0, 0, 0];
const EXPIRED: [u64; 3] = [1001, 1000, 0];

/// Returns three servers, on which each stream has file storage and 1,000 messages.
fn healthy_cluster(version: &'static str) -> FakeCluster {
    let assets: [(_, &[u8]); 4] = [("A", &[1, 2, 3]), ("B", &[1, 2, 3]), ("ON1", &[1]), ("ON3", &[3])];
    let mut cluster = FakeCluster { version, stored_bytes: 1_000, ..FakeCluster::new(3, &assets) };
    ALL.iter().for_each(|stream| cluster.change_all(stream, "/config/storage", "file"));
    cluster
}

/// Returns a watcher whose servers have all been down for 10 s.
fn during_outage(version: &'static str) -> Watcher {
    let mut watcher = Watcher::new(healthy_cluster(version));
    watcher.run(3);
    watcher.cluster.dead = [1, 2, 3].into();
    watcher.run(10);
    watcher.cluster.dead.clear();
    watcher.cluster.restarts.extend([1, 2, 3]);
    watcher
}

/// Gives a stream a new creation time, and these first and last sequences and this number of new messages.
fn declare(cluster: &mut FakeCluster, stream: &str, state: [u64; 3]) {
    cluster.change_all(stream, "/created", cluster.ago(0));
    cluster.change_all(stream, "/state/first_ts", cluster.ago(0));
    (1..=3).for_each(|server| cluster.store(server, stream, state));
}

/// Returns a watcher whose next poll finds only the `recreated` streams, on new stores.
fn after_total_loss(version: &'static str, recreated: &[&str]) -> Watcher {
    let mut watcher = during_outage(version);
    empty_stores(&mut watcher.cluster, recreated);
    watcher
}

fn empty_stores(cluster: &mut FakeCluster, recreated: &[&str]) {
    cluster.stored_bytes = 10;
    cluster.assets.retain(|name, _| recreated.contains(&name.as_str()));
    recreated.iter().for_each(|stream| declare(cluster, stream, EMPTY));
}

fn pages(events: &[Value]) -> Vec<String> {
    severities_of("META_105", events)
}

/// 2.10.25 can't be asked about a missing replicated stream, which therefore counts as lost only after 30 s.
#[test]
fn recreated_streams_do_not_hide_a_total_loss() {
    for version in ["2.10.25", "2.15.1"] {
        for recreated in [&["A"][..], &["ON1"], &ALL] {
            let events = after_total_loss(version, recreated).run(45);
            assert_eq!(pages(&events), PAGE, "{version}, {recreated:?}");
            let page = events.iter().find(|event| event["check"] == "META_105").unwrap();
            let because = page["cause"]["because"].to_string();
            assert!(!because.contains("no streams"), "{because}");
            assert!(because.contains("they held 8 stream replicas with 3.0 kB on disk"), "{because}");
        }
    }
}

#[test]
fn new_stream_does_not_hide_a_total_loss() {
    let mut watcher = after_total_loss("2.15.1", &[]);
    watcher.cluster.assets.insert("NEW".into(), vec![1]);
    declare(&mut watcher.cluster, "NEW", EMPTY);
    assert_eq!(pages(&watcher.run(5)), PAGE);
}

/// The page must come before s3 starts, because s3 would delete the streams in its old store.
#[test]
fn total_loss_pages_while_a_server_is_still_down() {
    let mut watcher = after_total_loss("2.15.1", &["A"]);
    watcher.cluster.dead.insert(3);
    assert_eq!(pages(&watcher.run(5)), PAGE);
}

/// A bucket that the application fills on startup is soon back at its old sequence, and a queue can pass it.
#[test]
fn streams_that_have_regained_their_sequence_do_not_hide_a_total_loss() {
    let mut watcher = after_total_loss("2.15.1", &ALL);
    REPLICATED.iter().for_each(|stream| declare(&mut watcher.cluster, stream, [1, 1000, 1000]));
    declare(&mut watcher.cluster, "ON1", EXPIRED);
    assert_eq!(pages(&watcher.run(5)), PAGE);
}

/// A mirror copies the timestamps of its origin, which may be in another domain.
#[test]
fn refilled_mirror_does_not_hide_a_total_loss() {
    let mut watcher = after_total_loss("2.15.1", &REPLICATED);
    let cluster = &mut watcher.cluster;
    declare(cluster, "B", [1, 1000, 1000]);
    cluster.change_all("B", "/config/mirror", json!({}));
    cluster.change_all("B", "/state/first_ts", cluster.ago(600));
    assert_eq!(pages(&watcher.run(5)), PAGE);
}

#[test]
fn total_loss_resolves_after_two_minutes_with_half_the_data_or_after_ten() {
    for (stored_bytes, seconds) in [(500, 120), (10, 600)] {
        let mut watcher = after_total_loss("2.15.1", &["A"]);
        assert_eq!(pages(&watcher.run(30)), PAGE);
        watcher.cluster.stored_bytes = stored_bytes;
        watcher.cluster.now = watcher.cluster.now.plus(Duration::from_secs(seconds));
        assert_eq!(pages(&watcher.run(10)), ["resolved critical"]);
        assert_eq!(pages(&watcher.successor().run(10)), [""; 0]);
    }
}

#[test]
fn total_loss_pages_even_if_as_much_data_is_stored_again() {
    let mut watcher = after_total_loss("2.15.1", &ALL);
    watcher.cluster.stored_bytes = 1_000;
    assert_eq!(pages(&watcher.run(10)), PAGE);
    watcher.cluster.now = watcher.cluster.now.plus(Duration::from_mins(2));
    assert_eq!(pages(&watcher.run(10)), ["resolved critical"]);
}

/// On 2.10.25, the inventory confirms the loss 30 seconds after the poll.
#[test]
fn total_loss_that_a_poll_shows_pages_once() {
    for version in ["2.10.25", "2.15.1"] {
        let mut watcher = after_total_loss(version, &[]);
        let mut events = watcher.run(5);
        watcher.cluster.assets.insert("A".into(), vec![1, 2, 3]);
        declare(&mut watcher.cluster, "A", EMPTY);
        watcher.cluster.stored_bytes = 1_000;
        events.extend(watcher.run(180));
        assert_eq!(pages(&events), ["firing critical", "resolved critical"], "{version}");
    }
}

#[test]
fn total_loss_pages_once_across_a_takeover() {
    for version in ["2.10.25", "2.15.1"] {
        for polls in 0..4 {
            let mut watcher = after_total_loss(version, &["A"]);
            let mut events = watcher.run(polls);
            events.extend(watcher.successor().run(45));
            assert_eq!(pages(&events), PAGE, "{version}, after {polls} polls");
        }
    }
}

/// A new sidecar has already polled when it gets the inventory from another watcher, and refreshes it at once.
#[test]
fn total_loss_pages_if_the_inventory_arrives_between_a_poll_and_a_refresh() {
    let mut watcher = after_total_loss("2.15.1", &["A"]);
    let mut saved = json!(watcher.pipeline.keeper().inventories());
    saved["default"]["continuity"]["has_ended"] = json!(false);
    let mut next = Watcher::new(watcher.cluster);
    let gathered = next.cluster.epoch(|number, now, timeout| next.pipeline.plan(number, now, timeout));
    let step = next.pipeline.step(&gathered);
    next.pipeline.keeper().adopt(serde_json::from_value(saved).unwrap(), next.cluster.now);
    next.refresh_if_due(&step.view);
    assert_eq!(pages(&next.run(5)), PAGE);
}

/// Runs an active watcher beside a standby, which polls too and adopts every inventory that is shared.
fn run_with_standby(active: &mut Watcher, standby: &mut Watcher, seconds: usize) {
    for _ in 0..seconds {
        standby.cluster = active.cluster.clone();
        let gathered =
            standby.cluster.epoch(|number, now, timeout| standby.pipeline.plan(number, now, timeout));
        standby.pipeline.step(&gathered);
        active.run(1);
        if active.pipeline.keeper().take_changed() {
            let shared = json!(active.pipeline.keeper().inventories());
            standby.pipeline.keeper().adopt(serde_json::from_value(shared).unwrap(), active.cluster.now);
        }
    }
}

/// Only a watcher that saw the outage begin knows that nobody deleted the streams while its inventory grew old.
#[test]
fn old_inventory_proves_a_total_loss_only_if_the_outage_was_seen() {
    for (polls_in_outage, expected) in [(1, &PAGE[..]), (0, &[])] {
        let mut watcher = Watcher::new(healthy_cluster("2.15.4"));
        watcher.run(3);
        watcher.pipeline.keeper().take_changed();
        watcher.cluster.dead = [1, 2, 3].into();
        watcher.run(polls_in_outage);
        assert_eq!(watcher.pipeline.keeper().take_changed(), polls_in_outage > 0);
        watcher.cluster.now = watcher.cluster.now.plus(Duration::from_mins(11));
        watcher.cluster.dead.clear();
        watcher.cluster.restarts.extend([1, 2, 3]);
        empty_stores(&mut watcher.cluster, &["A"]);
        assert_eq!(pages(&watcher.successor().run(45)), expected);
    }
}

/// The active watcher shares an inventory that is more than two intervals old.
#[test]
fn standby_pages_for_total_loss_after_long_outage_and_boot_without_jetstream() {
    for outage in [5, 25] {
        let [mut active, mut standby] = [(); 2].map(|()| Watcher::new(healthy_cluster("2.15.4")));
        for watcher in [&mut active, &mut standby] {
            watcher.pipeline.keeper().options.every = Some(Duration::from_secs(10));
        }
        run_with_standby(&mut active, &mut standby, 3);
        active.cluster.dead = [1, 2, 3].into();
        run_with_standby(&mut active, &mut standby, outage);
        active.cluster.disabled = std::mem::take(&mut active.cluster.dead);
        active.cluster.restarts.extend([1, 2, 3]);
        run_with_standby(&mut active, &mut standby, 5);
        standby.cluster.disabled.clear();
        standby.cluster.restarts.extend([1, 2, 3]);
        empty_stores(&mut standby.cluster, &["A"]);
        assert_eq!(pages(&standby.run(10)), PAGE, "after an outage of {outage} s");
    }
}

#[test]
fn one_survivor_rules_out_a_total_loss() {
    for has_new_creation_time in [false, true] {
        let mut watcher = after_total_loss("2.12.8", &["A"]);
        watcher.cluster.assets.insert("ON1".into(), vec![1]);
        if has_new_creation_time {
            watcher.cluster.change_all("ON1", "/created", watcher.cluster.ago(0));
        }
        let events = watcher.run(45);
        assert_eq!(pages(&events), [""; 0]);
        assert_eq!(severities_of("META_109", &events), ["firing warning"]);
    }
}

/// Before nats-server 2.12.15 and 2.14.5, declaring a stream again can change its creation time.
#[test]
fn expired_streams_that_are_declared_again_are_not_lost() {
    let mut watcher = during_outage("2.12.8");
    ALL.iter().for_each(|stream| declare(&mut watcher.cluster, stream, EXPIRED));
    let events = watcher.run(45);
    assert_eq!([pages(&events), severities_of("META_109", &events)].concat(), [""; 0]);
}

#[test]
fn unseen_deletion_beside_expired_streams_does_not_page() {
    let mut watcher = during_outage("2.12.8");
    ALL.iter().for_each(|stream| declare(&mut watcher.cluster, stream, EXPIRED));
    watcher.cluster.assets.remove("B");
    assert_eq!(pages(&watcher.run(45)), [""; 0]);
}

/// Every restart of all servers empties them.
#[test]
fn memory_streams_that_are_declared_again_do_not_page() {
    let mut watcher = during_outage("2.12.8");
    for stream in ALL {
        declare(&mut watcher.cluster, stream, EMPTY);
        watcher.cluster.change_all(stream, "/config/storage", "memory");
    }
    assert_eq!(pages(&watcher.run(45)), [""; 0]);
}

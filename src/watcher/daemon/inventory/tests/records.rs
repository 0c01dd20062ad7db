//! Tests for what follows from the record of each stream: a loss, the server to blame and the refusal of a stop.

use super::*;
use crate::observe::inventory::InventoryRefresh;

const SINGLES: [(&str, &[u8]); 3] = [("ON1", &[1]), ("ON2", &[2]), ("ON3", &[3])];
const PAGE: [&str; 1] = ["firing critical"];
const NOTHING: [&str; 0] = [];

fn losses(watcher: &mut Watcher, seconds: usize) -> Vec<String> {
    severities_of("META_109", &watcher.run(seconds))
}

fn store_everywhere(cluster: &mut FakeCluster, stream: &str, last: u64) {
    (1..=3).for_each(|server| cluster.store(server, stream, [1, last, last]));
}

#[test]
fn power_cut_pages_for_messages_that_only_a_health_round_saw() {
    for version in ["2.10.25", "2.15.4"] {
        for (kept, expected) in [(1_400, &PAGE[..]), (1_500, &NOTHING)] {
            let mut watcher = watching_files(version, &SINGLES);
            watcher.run(150);
            watcher.cluster.store(3, "ON3", [1, 1_500, 1_500]);
            watcher.run(21);
            assert_eq!(watcher.refreshes, 1);
            // The active watcher was on the same host.
            let mut standby = watcher.successor();
            standby.cluster.restarts.push(3);
            standby.cluster.store(3, "ON3", [1, kept, kept]);
            assert_eq!(losses(&mut standby, 10), expected, "{version}");
        }
    }
}

#[test]
fn health_round_follows_a_stream_that_was_created_again() {
    for (kept, expected) in [(10, &PAGE[..]), (50, &NOTHING)] {
        let mut watcher = watching_files("2.15.4", &SINGLES);
        watcher.cluster.change(3, "ON3", "/created", watcher.cluster.ago(0));
        watcher.cluster.store(3, "ON3", [1, 50, 50]);
        assert_eq!(losses(&mut watcher, 21), NOTHING);
        watcher.cluster.restarts.push(3);
        watcher.cluster.store(3, "ON3", [1, kept, kept]);
        assert_eq!(losses(&mut watcher, 10), expected);
    }
}

/// The health round lists the refilled stream before any refresh has succeeded.
#[test]
fn health_round_does_not_absorb_a_loss() {
    let mut watcher = watching_files("2.15.4", &SINGLES);
    watcher.ignores_refresh.insert(3);
    watcher.cluster.restarts.push(3);
    watcher.cluster.now = watcher.cluster.now.plus(Duration::from_secs(8));
    watcher.cluster.change(3, "ON3", "/state/first_ts", watcher.cluster.ago(0));
    watcher.cluster.store(3, "ON3", [1, 2_000, 2_000]);
    assert_eq!(losses(&mut watcher, 25), NOTHING);
    watcher.ignores_refresh.clear();
    assert_eq!(losses(&mut watcher, 60), PAGE);
}

/// Returns the verdict for s2 once the page for the loss has expired.
fn after_the_page(mut watcher: Watcher) -> (Safety, String) {
    assert_eq!(losses(&mut watcher, 10), PAGE);
    watcher.cluster.now = watcher.cluster.now.plus(Duration::from_mins(10));
    assert_eq!(losses(&mut watcher, 10), ["resolved critical"]);
    watcher.ok_to_stop(&stop(2))
}

#[test]
fn emptied_store_blocks_the_others_although_its_stream_has_a_publisher() {
    for (what, state, has_old_messages, safety) in [
        ("an emptied stream", [1, 20, 20], false, Safety::Unsafe),
        ("an emptied queue", [21, 20, 0], false, Safety::Unsafe),
        ("a power cut", [1, 300, 300], true, Safety::Safe),
        ("a power cut in a queue", [901, 900, 0], false, Safety::Safe),
    ] {
        let mut watcher = watching_files("2.15.4", &SINGLES);
        watcher.cluster.restarts.push(3);
        watcher.cluster.store(3, "ON3", state);
        if !has_old_messages {
            watcher.cluster.change(3, "ON3", "/state/first_ts", watcher.cluster.ago(0));
        }
        assert_eq!(after_the_page(watcher).0, safety, "{what}");
    }
}

/// A power cut can cost a new stream all its messages.
#[test]
fn emptied_new_stream_blames_no_store_that_has_older_messages() {
    for (age, other_is_kept, safety) in
        [(20, true, Safety::Safe), (20, false, Safety::Unsafe), (3_600, true, Safety::Unsafe)]
    {
        let mut watcher = watching_files("2.15.4", &[("ON2", &[2]), ("ON3", &[3]), ("OTHER", &[3])]);
        watcher.cluster.change(3, "ON3", "/created", watcher.cluster.ago(age));
        watcher.cluster.store(3, "OTHER", if other_is_kept { [1, 1_000, 1_000] } else { [1_001, 1_000, 0] });
        watcher.cluster.assets.insert("NEW".into(), vec![1, 2, 3]);
        watcher.run(5);
        watcher.cluster.restarts.push(3);
        watcher.cluster.store(3, "ON3", [0, 0, 0]);
        assert_eq!(after_the_page(watcher).0, safety, "{age} s, {other_is_kept}");
    }
}

#[test]
fn heir_of_a_removed_server_is_not_blamed() {
    for heir_has_restarted in [false, true] {
        let mut cluster = FakeCluster::new(4, &[("ON2", &[2]), ("MOVED", &[4])]);
        ["ON2", "MOVED"].iter().for_each(|stream| cluster.change_all(stream, "/config/storage", "file"));
        let mut watcher = Watcher::new(cluster);
        watcher.run(10);
        watcher.cluster.dead.insert(4);
        watcher.cluster.restarts.extend(heir_has_restarted.then_some(1));
        watcher.run(10);
        (watcher.cluster.size, watcher.cluster.dead) = (3, BTreeSet::new());
        watcher.cluster.assets.insert("MOVED".into(), vec![1]);
        watcher.cluster.store(1, "MOVED", [0, 0, 0]);
        let (safety, text) = after_the_page(watcher);
        assert_eq!(safety, Safety::Safe, "{text}");
    }
}

/// s3 answers last, and its reply already has the new stream.
#[test]
fn stream_that_is_created_again_between_two_replies_is_not_lost() {
    for (clock_behind, is_new, expected) in [(0, true, &NOTHING[..]), (3, true, &NOTHING), (0, false, &PAGE)]
    {
        let mut watcher = watching_files("2.15.4", &[("S", &[1, 2, 3])]);
        let view = watcher.poll().view;
        let before = watcher.pipeline.keeper().inventories().values().next();
        let refresh = InventoryRefresh::new(&view.groups[0], before);
        let (last, first): (Vec<_>, Vec<_>) =
            refresh.targets.iter().cloned().partition(|it| it.name.as_str() == "s3");
        let cluster = &mut watcher.cluster;
        let snapshot = cluster.snapshot(refresh.begin(cluster.now), &first);
        cluster.now = cluster.now.plus(Duration::from_secs(2));
        if is_new {
            cluster.change_all("S", "/created", cluster.ago(1 + clock_behind));
        }
        store_everywhere(cluster, "S", 5);
        let (snapshot, now) = (cluster.snapshot(snapshot, &last), cluster.now);
        watcher.pipeline.keeper().refreshed(refresh.finish(&snapshot, &snapshot), now);
        assert_eq!(losses(&mut watcher, 15), expected, "{clock_behind} s");
    }
}

#[test]
fn restored_majority_pages_while_the_third_server_is_down() {
    for (restored, expected) in [(&[1, 2][..], &PAGE[..]), (&[2], &NOTHING)] {
        let mut watcher = watching_files("2.15.4", &[("S", &[1, 2, 3])]);
        watcher.cluster.dead.insert(3);
        watcher.cluster.restarts.extend([1, 2]);
        restored.iter().for_each(|server| watcher.cluster.store(*server, "S", [1, 900, 900]));
        assert_eq!(losses(&mut watcher, 10), expected, "{restored:?}");
    }
}

/// A leader that is still applying its log stores messages with their old timestamps.
#[test]
fn leader_that_reuses_sequences_pages_although_another_replica_has_them() {
    for (is_new_message, expected) in [(true, &PAGE[..]), (false, &NOTHING)] {
        let mut watcher = watching_files("2.15.4", &[("S", &[1, 2, 3])]);
        watcher.cluster.restarts.extend([1, 2]);
        for server in [1, 2] {
            watcher.cluster.store(server, "S", [1, 950, 950]);
            if is_new_message {
                watcher.cluster.change(server, "S", "/state/last_ts", watcher.cluster.ago(0));
            }
        }
        let mut found = losses(&mut watcher, 1);
        store_everywhere(&mut watcher.cluster, "S", 1_100);
        found.extend(losses(&mut watcher, 10));
        assert_eq!(found, expected);
    }
}

/// Release 2.0.0 stored neither the creation time nor the hosts.
#[test]
fn record_with_only_a_sequence_still_proves_a_loss() {
    let mut watcher = watching_files("2.15.4", &SINGLES);
    let mut saved = json!(watcher.pipeline.keeper().inventories());
    assert_eq!(saved["default"]["sequences"]["AKEY"]["ON3"], json!([1_000, 1_800_000_001_000_u64, false]));
    saved["default"].as_object_mut().unwrap().remove("origins");
    watcher.pipeline.keeper().adopt(serde_json::from_value(saved).unwrap(), watcher.cluster.now);
    watcher.cluster.restarts.push(3);
    watcher.cluster.store(3, "ON3", [0, 0, 0]);
    assert_eq!(after_the_page(watcher).0, Safety::Unsafe);
}

/// The newcomers began while this watcher was stopped, and it returns while s3 is down.
#[test]
fn returning_watcher_learns_from_the_newcomers_what_an_offline_server_has() {
    for (stream, kept, expected) in
        [("ON3", 1_500, &PAGE[..]), ("NEW", 0, &PAGE), ("ON3", 2_000, &NOTHING), ("NEW", 1_000, &NOTHING)]
    {
        let mut old = watching_files("2.15.4", &SINGLES);
        let mut newcomer = Watcher::new(old.cluster.clone());
        let cluster = &mut newcomer.cluster;
        cluster.now = cluster.now.plus(Duration::from_hours(1));
        cluster.assets.insert("NEW".into(), vec![3]);
        cluster.change_all("NEW", "/config/storage", "file");
        cluster.store(3, "ON3", [1, 2_000, 2_000]);
        newcomer.run(5);
        old.cluster = FakeCluster { dead: [3].into(), ..newcomer.cluster.clone() };
        let mut old = old.successor();
        old.pipeline.keeper().add_displaced(newcomer.pipeline.keeper().inventories().clone());
        assert_eq!(losses(&mut old, 15), NOTHING);
        assert_eq!(old.names(Availability::Unavailable), ["APP/NEW", "APP/ON3"]);
        old.cluster.dead.clear();
        old.cluster.restarts.push(3);
        old.cluster.store(3, stream, [kept.min(1), kept, kept]);
        assert_eq!(losses(&mut old, 10), expected, "{stream}, {kept}");
    }
}

#[test]
fn newcomers_do_not_hide_a_loss_that_they_never_noticed() {
    let mut old = watching_files("2.15.4", &SINGLES);
    let mut newcomer = Watcher::new(old.cluster.clone());
    newcomer.cluster.restarts.push(3);
    newcomer.cluster.store(3, "ON3", [0, 0, 0]);
    newcomer.run(10);
    old.cluster = newcomer.cluster.clone();
    let mut old = old.successor();
    old.pipeline.keeper().add_displaced(newcomer.pipeline.keeper().inventories().clone());
    assert_eq!(losses(&mut old, 15), PAGE);
}

/// Returns a watcher that has seen a power cut set s1 and s2 back, but not s3, and then all of them reach 1,100.
fn with_an_outdated_replica() -> Watcher {
    let mut watcher = watching_files("2.15.4", &[("S", &[1, 2, 3])]);
    watcher.cluster.restarts.extend([1, 2, 3]);
    for server in [1, 2] {
        watcher.cluster.store(server, "S", [1, 950, 950]);
        watcher.cluster.change(server, "S", "/state/last_ts", watcher.cluster.ago(0));
    }
    watcher.run(5);
    store_everywhere(&mut watcher.cluster, "S", 1_100);
    watcher.cluster.change_all("S", "/state/last_ts", watcher.cluster.ago(0));
    assert_eq!(severities_of("META_107", &watcher.run(60)), ["firing warning"]);
    watcher.cluster.now = watcher.cluster.now.plus(Duration::from_mins(10));
    watcher.run(10);
    watcher
}

#[test]
fn outdated_replica_blocks_every_stop_after_the_counts_agree() {
    let mut watcher = with_an_outdated_replica();
    watcher.ignores_refresh.insert(3);
    watcher.run(310);
    watcher.ignores_refresh.clear();
    let mut standby = watcher.successor();
    standby.run(60);
    for server in 1..=3 {
        let (safety, text) = standby.ok_to_stop(&stop(server));
        assert_eq!(safety, Safety::Unsafe, "{text}");
        assert!(text.contains("s3 is missing messages") && text.contains("in their place"), "{text}");
    }
    assert_eq!(standby.ok_to_stop(&StopRequest { ignore: vec!["APP/S".into()], ..stop(3) }).0, Safety::Safe);
}

#[test]
fn outdated_replica_is_forgotten_with_its_messages() {
    type Repair = fn(&mut FakeCluster);
    let repairs: [(&str, Repair); 4] = [
        ("rebuilt", |cluster| cluster.restarts.push(3)),
        ("scaled down", |cluster| drop(cluster.assets.insert("S".into(), vec![1]))),
        ("consumed", |cluster| (1..=3).for_each(|server| cluster.store(server, "S", [1_001, 1_100, 100]))),
        ("created again", |cluster| {
            cluster.change_all("S", "/created", cluster.ago(0));
            store_everywhere(cluster, "S", 5);
        }),
    ];
    for (what, repair) in repairs {
        let mut watcher = with_an_outdated_replica();
        repair(&mut watcher.cluster);
        assert_eq!(severities_of("META_107", &watcher.run(310)), ["resolved warning"], "{what}");
        assert_eq!(watcher.ok_to_stop(&stop(2)).0, Safety::Safe, "{what}");
    }
}

/// A power cut undoes a move in the meta log. s3 loads the stream, and drops it once there is a meta leader, although
/// s2 has long deleted its own copy.
#[test]
fn stream_that_is_dropped_after_a_restart_and_returns_empty_pages() {
    for (loaded, is_new, expected) in [(0, false, &PAGE[..]), (1_000, false, &PAGE), (1_000, true, &NOTHING)]
    {
        let mut watcher = watching_files("2.15.4", &SINGLES);
        watcher.cluster.restarts.extend([1, 2, 3]);
        (watcher.cluster.leaderless, watcher.cluster.dead) = (true, BTreeSet::from([2]));
        watcher.cluster.store(3, "ON3", [loaded.min(1), loaded, loaded]);
        assert_eq!(losses(&mut watcher, 15), NOTHING);
        watcher.cluster.leaderless = false;
        watcher.cluster.assets.insert("ON3".into(), vec![2]);
        assert_eq!(losses(&mut watcher, 40), NOTHING);
        watcher.cluster.dead.clear();
        watcher.cluster.store(2, "ON3", [0, 0, 0]);
        if is_new {
            watcher.cluster.change(2, "ON3", "/created", watcher.cluster.ago(0));
        }
        assert_eq!(losses(&mut watcher, 20), expected, "{loaded}, {is_new}");
    }
}

#[test]
fn stream_that_is_deleted_during_a_rolling_restart_may_be_restored_from_an_older_backup() {
    let mut watcher = watching_files("2.15.4", &[("S", &[1, 2, 3]), ("OTHER", &[1, 2, 3])]);
    watcher.cluster.restarts.push(3);
    watcher.cluster.assets.remove("S");
    assert_eq!(losses(&mut watcher, 40), NOTHING);
    watcher.cluster.assets.insert("S".into(), vec![1, 2, 3]);
    store_everywhere(&mut watcher.cluster, "S", 500);
    assert_eq!(losses(&mut watcher, 40), NOTHING);
}

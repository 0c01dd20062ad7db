//! Tests for streams that stop while their servers keep running.

use super::*;
use crate::observe::inventory::InventoryRefresh;

const STREAMS: [(&str, &[u8]); 2] = [("R1", &[3]), ("R3", &[1, 2, 3])];

fn after_account_lost_jetstream() -> (Watcher, Vec<Value>) {
    let mut watcher = watching_files("2.15.4", &STREAMS);
    watcher.cluster.without_account = [1, 2, 3].into();
    let events = watcher.run(60);
    (watcher, events)
}

#[test]
fn account_that_loses_jetstream_pages_until_its_servers_restart() {
    let (mut watcher, events) = after_account_lost_jetstream();
    assert_eq!(severities_of("META_107", &events), ["firing critical"]);
    assert!(json!(events).to_string().contains("explain account"), "{events:#?}");
    assert_eq!(watcher.names(Availability::Unavailable), ["APP/R1", "APP/R3"]);
    assert_eq!(watcher.ok_to_stop(&stop(1)).0, Safety::Unsafe);

    // After another reload, the servers list the streams again, but don't run them.
    watcher.cluster.without_account.clear();
    assert!(!severities_of("META_107", &watcher.run(30)).concat().contains("resolved"));
    watcher.cluster.restarts.extend([1, 2, 3]);
    assert_eq!(severities_of("META_107", &watcher.run(30)).pop().unwrap(), "resolved critical");
    assert_eq!(watcher.ok_to_stop(&stop(1)).0, Safety::Safe);
}

/// The watcher's connection can close during a refresh, when its own server is the first to restart.
#[test]
fn failed_listing_does_not_pass_for_a_restart() {
    for answered in [1, 0] {
        let (mut watcher, _) = after_account_lost_jetstream();
        watcher.cluster.without_account.clear();
        (1..=3).for_each(|server| orphans::stop_raft_node(&mut watcher.cluster, server, "R3"));
        watcher.run(30);
        let (view, now) = (watcher.poll().view, watcher.cluster.now);
        let refresh =
            InventoryRefresh::new(&view.groups[0], watcher.pipeline.keeper().inventories().values().next());
        let [earlier, later] = [0, 1].map(|round| {
            let mute = (2..=3).filter(|_| round >= answered).collect();
            FakeCluster { mute, ..watcher.cluster.clone() }.snapshot(refresh.begin(now), &refresh.targets)
        });
        watcher.pipeline.keeper().refreshed(refresh.finish(&earlier, &later), now);
        watcher.cluster.restarts.push(1);
        watcher.cluster.changes.retain(|(server, ..)| *server != 1);
        assert!(!severities_of("META_107", &watcher.run(60)).concat().contains("resolved"), "{answered}");
        assert_eq!(watcher.names(Availability::Unavailable), ["APP/R1", "APP/R3"], "{answered}");
        let (_, text) = watcher.ok_to_stop(&stop(2));
        assert!(text.contains("s3 stopped its replica") && !text.contains("orphans"), "{answered}: {text}");
    }
}

#[test]
fn reload_during_a_refresh_still_pages() {
    for reloaded_first in [&[][..], &[1], &[3], &[1, 2], &[1, 3]] {
        let mut watcher = watching_files("2.15.4", &STREAMS);
        let (view, now) = (watcher.poll().view, watcher.cluster.now);
        let refresh =
            InventoryRefresh::new(&view.groups[0], watcher.pipeline.keeper().inventories().values().next());
        let [mut earlier, later] = [reloaded_first, &[1, 2, 3]].map(|servers| {
            watcher.cluster.without_account.extend(servers);
            watcher.cluster.snapshot(refresh.begin(now), &refresh.targets)
        });
        let vanished = refresh.vanished(&earlier);
        watcher.cluster.explain(&mut earlier, vanished);
        watcher.pipeline.keeper().refreshed(refresh.finish(&earlier, &later), now);
        assert_eq!(severities_of("META_107", &watcher.run(60)), ["firing critical"], "{reloaded_first:?}");
        assert_eq!(watcher.names(Availability::Unavailable), ["APP/R1", "APP/R3"], "{reloaded_first:?}");
    }
}

#[test]
fn account_that_is_retired_keeps_no_page_open() {
    let (mut watcher, _) = after_account_lost_jetstream();
    watcher.cluster.health_error = "JetStream account \"AKEY\" could not be resolved";
    let events = watcher.run(60);
    assert_eq!(severities_of("META_107", &events), ["resolved critical"]);
    assert_eq!(severities_of("META_109", &events), ["firing warning"]);
    assert_eq!(watcher.ok_to_stop(&stop(1)).0, Safety::Safe);
}

#[test]
fn account_that_deletes_its_streams_raises_nothing() {
    for is_retired in [false, true] {
        let mut watcher = watching_files("2.15.4", &STREAMS);
        watcher.cluster.assets.clear();
        watcher.cluster.without_account.extend((1..=3).filter(|_| is_retired));
        assert_eq!(watcher.run(60), [] as [Value; 0]);
        assert_eq!(watcher.ok_to_stop(&stop(1)).0, Safety::Safe);
    }
}

#[test]
fn stream_of_a_removed_server_is_reported_if_no_other_server_runs_it() {
    let events_with_r1_on = |servers: &[u8], is_listed: bool| {
        let mut watcher = watching_files("2.15.4", &[("R1", &[3])]);
        watcher.cluster.size = 2;
        watcher.cluster.assets.insert("R1".into(), servers.to_vec());
        watcher.cluster.changes.extend((!is_listed).then(|| (1, "R1".to_owned(), "", Value::Null)));
        let events = watcher.run(90);
        ["META_107", "META_109"].map(|check| severities_of(check, &events).concat())
    };
    assert_eq!(events_with_r1_on(&[], false), ["", "firing critical"]);
    assert_eq!(events_with_r1_on(&[1], false), ["firing critical", ""]);
    assert_eq!(events_with_r1_on(&[1], true), ["", ""]);
}

#[test]
fn stream_whose_followers_only_replay_their_log_pages() {
    let events_with = |replaying: &[u8]| {
        let mut watcher = watching_files("2.15.4", &STREAMS);
        watcher.cluster.restarts.extend([2, 3]);
        watcher.cluster.replaying.extend(replaying);
        severities_of("META_107", &watcher.run(60))
    };
    assert_eq!(events_with(&[2, 3]), ["firing critical"]);
    assert_eq!(events_with(&[3]), [""; 0]);
}

#[test]
fn stream_that_fails_to_load_pages_only_if_it_is_unavailable() {
    for (stream, severity) in [("R1", "firing critical"), ("R3", "firing warning")] {
        let mut watcher = watching_files("2.15.4", &STREAMS);
        watcher.cluster.restarts.push(3);
        watcher.cluster.change(3, stream, "", Value::Null);
        assert_eq!(severities_of("META_107", &watcher.run(20)), [""; 0]);
        assert_eq!(severities_of("META_107", &watcher.run(30)), [severity]);
        assert_eq!([1, 3].map(|it| watcher.ok_to_stop(&stop(it)).0), [Safety::Unsafe, Safety::Safe]);
        let ignoring = StopRequest { ignore: vec![format!("APP/{stream}")], ..stop(1) };
        assert_eq!(watcher.ok_to_stop(&ignoring).0, Safety::Safe);
        // The page must outlast the stop for the repair.
        watcher.cluster.dead.insert(3);
        assert!(!severities_of("META_107", &watcher.run(20)).concat().contains("resolved"));
    }
}

/// Up to the end of the upload, the server that receives it leads the Raft group but doesn't list the stream.
#[test]
fn restore_raises_nothing_unless_the_stream_has_messages() {
    for (last, expected) in [(0, &[][..]), (1_000, &["firing critical"])] {
        let mut watcher = watching_files("2.15.4", &[]);
        watcher.cluster.assets.insert("R3".into(), vec![1, 2, 3]);
        (2..=3).for_each(|server| watcher.cluster.store(server, "R3", [last.min(1), last, last]));
        watcher.cluster.change(1, "R3", "", Value::Null);
        assert_eq!(severities_of("META_107", &watcher.run(90)), expected);
        assert_ne!(watcher.ok_to_stop(&stop(2)).0, Safety::Safe);
    }
}

#[test]
fn new_stream_that_elects_no_leader_pages() {
    let mut watcher = watching_files("2.15.4", &[]);
    watcher.cluster.assets.insert("R3".into(), vec![1, 2, 3]);
    (1..=3).for_each(|server| watcher.cluster.store(server, "R3", [0, 0, 0]));
    watcher.cluster.change_all("R3", "/cluster/leader", Value::Null);
    assert_eq!(severities_of("META_107", &watcher.run(45)), ["firing critical"]);
}

#[test]
fn consumer_pages_only_if_it_is_unavailable() {
    for (failed, severity) in [(&[2, 3][..], "firing critical"), (&[3], "firing warning")] {
        let mut watcher = watching_files("2.15.4", &[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
        let error = "node write error: read-only file system";
        watcher.errors.extend(failed.iter().map(|server| (*server, "S/c", error)));
        assert_eq!(severities_of("META_107", &watcher.run(45)), [severity]);
        assert_eq!(watcher.ok_to_stop(&stop(3)).0, Safety::Safe);
    }
}

#[test]
fn consumer_that_fails_to_load_pages_while_its_server_reports_it() {
    for is_damaged in [true, false] {
        let mut watcher = watching_files("2.15.4", &[("S", &[3]), ("S/c", &[3])]);
        watcher.cluster.restarts.push(3);
        watcher.cluster.assets.remove("S/c");
        // A server that is not current with the meta leader checks no consumer.
        watcher.meta_error = Some("JetStream is not current with the meta leader");
        watcher.run(3);
        watcher.meta_error = None;
        watcher.errors.extend(is_damaged.then_some((3, "S/c", "consumer not found")));
        let expected = &["firing critical"][..usize::from(is_damaged)];
        assert_eq!(severities_of("META_107", &watcher.run(45)), expected);
        assert_eq!(watcher.names(Availability::Unavailable).len(), expected.len());
        watcher.errors.clear();
        assert_eq!(severities_of("META_107", &watcher.run(30)), &["resolved critical"][..expected.len()]);
    }
}

#[test]
fn asset_that_failed_to_load_is_remembered_through_a_failed_listing() {
    for asset in ["S", "S/c"] {
        let mut watcher = watching_files("2.15.4", &[("S", &[3]), ("S/c", &[3]), ("OTHER", &[3])]);
        watcher.cluster.restarts.push(3);
        watcher.cluster.assets.remove("S/c");
        watcher.cluster.changes.extend((asset == "S").then(|| (3, "S".to_owned(), "", Value::Null)));
        watcher.errors.push((3, asset, "not found"));
        let mut events = watcher.run(3);
        watcher.ignores_refresh.insert(3);
        events.extend(watcher.run(20));
        watcher.ignores_refresh.clear();
        events.extend(watcher.run(90));
        assert_eq!(severities_of("META_107", &events), ["firing critical"], "{asset}");
    }
}

/// Scaling a stream down and up replaces its followers, which are missing for a moment.
#[test]
fn repair_of_a_gap_pages_only_if_the_stream_stays_down() {
    for (seconds, expected) in [(10, &[][..]), (45, &["firing critical"])] {
        let mut watcher = watching_files("2.15.4", &STREAMS);
        watcher.cluster.store(3, "R3", [1, 1_000, 917]);
        watcher.cluster.restarts.push(3);
        assert_eq!(severities_of("META_107", &watcher.run(60)), ["firing warning"]);
        watcher.cluster.changes.retain(|(server, stream, ..)| *server == 1 || stream != "R3");
        (2..=3).for_each(|server| watcher.cluster.change(server, "R3", "", Value::Null));
        assert_eq!(severities_of("META_107", &watcher.run(seconds)), expected);
    }
}

/// The server is retired before the next refresh, so only the polls have seen the deletion.
#[test]
fn stream_deleted_before_its_server_is_removed_does_not_page() {
    let mut watcher = watching_files("2.15.4", &[("R1", &[3])]);
    watcher.cluster.assets.clear();
    watcher.poll();
    watcher.cluster.size = 2;
    assert_eq!(severities_of("META_109", &watcher.run(90)), [""; 0]);
}

#[test]
fn rolling_restart_of_other_servers_does_not_delay_a_page() {
    let mut watcher = watching_files("2.15.4", &STREAMS);
    watcher.cluster.restarts.push(3);
    watcher.cluster.change(3, "R1", "", Value::Null);
    let mut events = watcher.run(15);
    watcher.cluster.restarts.push(2);
    events.extend(watcher.run(10));
    watcher.cluster.dead.insert(2);
    events.extend(watcher.run(10));
    assert_eq!(severities_of("META_107", &events), ["firing critical"]);
}

//! Tests that a proven loss in a file stream pages, and that `ok-to-stop` waits for the watcher to look for one.

use super::*;

type Edit = fn(&mut FakeCluster);

const SINGLES: [(&str, &[u8]); 3] = [("ON1", &[1]), ("ON2", &[2]), ("ON3", &[3])];

fn empty(cluster: &mut FakeCluster) {
    cluster.store(3, "ON3", [0, 0, 0]);
}

fn recreate(cluster: &mut FakeCluster, seconds_ago: u64) {
    cluster.change(3, "ON3", "/created", cluster.ago(seconds_ago));
    cluster.store(3, "ON3", [1, 20, 20]);
}

fn losses_after(version: &'static str, edit: impl FnOnce(&mut Watcher)) -> Vec<String> {
    let mut watcher = watching_files(version, &SINGLES);
    edit(&mut watcher);
    watcher.pipeline.keeper().options.every = Some(Duration::from_secs(5));
    severities_of("META_109", &watcher.run(15))
}

#[test]
fn fallen_sequence_pages_only_for_a_file_stream() {
    for (storage, severity) in [("file", "firing critical"), ("memory", "firing warning")] {
        let losses = losses_after("2.15.4", |watcher| {
            watcher.cluster.change(3, "ON3", "/config/storage", storage);
            watcher.cluster.restarts.push(3);
            empty(&mut watcher.cluster);
        });
        assert_eq!(losses, [severity], "{storage}");
    }
}

#[test]
fn intended_changes_raise_nothing() {
    let cases: [(&str, Edit); 4] = [
        ("a purge", |cluster| cluster.store(3, "ON3", [1_001, 1_000, 0])),
        ("a new stream or a restored backup", |cluster| recreate(cluster, 0)),
        ("the same, by a slow clock", |cluster| recreate(cluster, 12)),
        ("the same, after a restart", |cluster| {
            cluster.restarts.push(3);
            recreate(cluster, 0);
        }),
    ];
    for (what, edit) in cases {
        assert_eq!(losses_after("2.15.4", |watcher| edit(&mut watcher.cluster)), [""; 0], "{what}");
    }
}

/// A server that is killed just after a deletion creates the stream again, and deletes it once it has a meta leader.
#[test]
fn deleted_stream_that_briefly_comes_back_empty_raises_nothing() {
    let after = |is_leaderless: bool, edit: Edit| {
        losses_after("2.12.8", |watcher| {
            watcher.cluster.restarts.push(3);
            watcher.cluster.leaderless = is_leaderless;
            empty(&mut watcher.cluster);
            let events = watcher.run(if is_leaderless { 20 } else { 1 });
            assert_eq!(severities_of("META_109", &events), [""; 0]);
            watcher.cluster.leaderless = false;
            edit(&mut watcher.cluster);
        })
    };
    for is_leaderless in [true, false] {
        assert_eq!(after(is_leaderless, |cluster| drop(cluster.assets.remove("ON3"))), [""; 0]);
        assert_eq!(after(is_leaderless, |cluster| recreate(cluster, 0)), [""; 0]);
        assert_eq!(after(is_leaderless, |_| {}), ["firing critical"]);
        // A busy queue can pass its old sequence meanwhile.
        assert_eq!(
            after(is_leaderless, |cluster| cluster.store(3, "ON3", [5_001, 5_000, 0])),
            ["firing critical"]
        );
    }
}

/// After a crash of all servers, the replicas of such a stream can elect a leader before the meta group does.
#[test]
fn deleted_replicated_stream_that_comes_back_empty_waits_for_a_meta_leader() {
    let after = |state: [u64; 3], edit: Edit| {
        let mut watcher = watching_files("2.12.8", &[("S", &[1, 2, 3]), ("KEPT", &[1, 2, 3])]);
        watcher.cluster.restarts.extend([1, 2, 3]);
        watcher.cluster.leaderless = true;
        (1..=3).for_each(|server| watcher.cluster.store(server, "S", state));
        let pages =
            |events: &[Value]| severities_of("META_109", events).iter().any(|it| it == "firing critical");
        let without_leader = pages(&watcher.run(20));
        watcher.cluster.leaderless = false;
        edit(&mut watcher.cluster);
        (without_leader, pages(&watcher.run(15)))
    };
    assert_eq!(after([0, 0, 0], |cluster| drop(cluster.assets.remove("S"))), (false, false));
    assert_eq!(after([0, 0, 0], |_| {}), (false, true));
    // A stream that comes back from the meta log has no messages, so any other fall needs no meta leader.
    assert!(after([1, 500, 500], |_| {}).0);
}

/// These versions give the emptied stream a new creation time, and publishers may already have passed the old sequence.
#[test]
fn stream_that_2_14_4_empties_at_a_restart_pages() {
    let refilled: Edit = |cluster| {
        cluster.change(3, "ON3", "/created", cluster.ago(0));
        cluster.change(3, "ON3", "/state/first_ts", cluster.ago(0));
        cluster.store(3, "ON3", [1, 5_000, 5_000]);
    };
    let after = |restarts: bool, edit: Edit| {
        losses_after("2.14.4", |watcher| {
            watcher.cluster.restarts.extend(restarts.then_some(3));
            edit(&mut watcher.cluster);
        })
    };
    for edit in [refilled, |cluster: &mut FakeCluster| recreate(cluster, 0)] {
        assert_eq!(after(true, edit), ["firing critical"]);
        assert_eq!(after(false, edit), [""; 0]);
    }
    assert_eq!(after(true, |cluster| cluster.change(3, "ON3", "/created", cluster.ago(0))), [""; 0]);
}

#[test]
fn rollout_stops_after_the_first_server_loses_its_store() {
    let mut watcher = watching_files("2.15.4", &SINGLES);
    assert_eq!(watcher.ok_to_stop(&stop(3)).0, Safety::Safe);
    watcher.cluster.restarts.push(3);
    empty(&mut watcher.cluster);
    assert_eq!(watcher.ok_to_stop(&stop(2)).0, Safety::Unknown);
    watcher.run(10);
    let (safety, text) = watcher.ok_to_stop(&stop(2));
    assert!(safety == Safety::Unsafe && text.contains("`metawatch explain META_109`"), "{text}");
}

#[test]
fn ok_to_stop_waits_until_a_restarted_server_is_measured() {
    let mut watcher = watching_files("2.15.4", &SINGLES);
    watcher.cluster.restarts.push(3);
    let (safety, text) = watcher.ok_to_stop(&stop(2));
    assert!(safety == Safety::Unknown && text.contains("whether s3 came back with its streams"), "{text}");
    watcher.run(5);
    assert_eq!(watcher.ok_to_stop(&stop(2)).0, Safety::Safe);

    watcher.pipeline.keeper().options.every = None;
    watcher.cluster.restarts.push(3);
    assert_eq!(watcher.ok_to_stop(&stop(2)).0, Safety::Safe);
}

#[test]
fn reported_gap_blocks_every_server_but_the_incomplete_one() {
    let mut watcher = watching_files("2.15.4", &[("S", &[1, 2, 3]), ("S/c", &[1, 2, 3])]);
    watcher.cluster.change_all("S", "/config/retention", "interest");
    watcher.cluster.change(1, "S", "/consumer_detail/0/num_pending", 1_000);
    watcher.cluster.store(1, "S", [1, 1_000, 950]);
    watcher.cluster.restarts.push(1);
    assert_eq!(severities_of("META_107", &watcher.run(45)), ["firing warning"]);
    // The consumer's leader now counts only the messages that s1 has.
    watcher.cluster.change(1, "S", "/consumer_detail/0/num_pending", 950);
    let verdicts = [1, 2, 3].map(|server| watcher.ok_to_stop(&stop(server)).0);
    assert_eq!(verdicts, [Safety::Safe, Safety::Unsafe, Safety::Unsafe]);
    let ignoring = StopRequest { ignore: vec!["APP/S".to_owned()], ..stop(2) };
    assert_eq!(watcher.ok_to_stop(&ignoring).0, Safety::Safe);
}

#[test]
fn crash_advice_starts_with_the_upgrade_only_for_an_endangered_stream() {
    let page = |version, assets: &[(&str, &[u8])]| {
        let mut watcher = watching_files(version, assets);
        watcher.cluster.dead.insert(3);
        let page = watcher.run(30).into_iter().rfind(|it| it["check"] == "META_001").unwrap();
        let has = |text: &Value, words| text.as_str().unwrap().contains(words);
        (
            has(&page["advice"][0]["do"], "install nats-server 2.14.5"),
            has(&page["summary"], "Don't restart yet"),
        )
    };
    assert_eq!(page("2.14.4", &SINGLES), (true, true));
    assert_eq!(page("2.14.4", &[("ON1", &[1]), ("ALL", &[1, 2, 3])]), (false, false));
    assert_eq!(page("2.14.11", &SINGLES), (false, false));
}

/// The guard retries for as long as it takes, so the end of the page must not let the rollout continue.
#[test]
fn empty_store_blocks_other_sole_copies_until_a_restart_keeps_its_streams() {
    let after_the_page = |kept: u64| {
        let mut watcher = watching_files("2.15.4", &SINGLES);
        watcher.cluster.restarts.push(3);
        watcher.cluster.store(3, "ON3", [kept.min(1), kept, kept]);
        assert_eq!(severities_of("META_109", &watcher.run(700)), ["firing critical", "resolved critical"]);
        watcher
    };
    let mut watcher = after_the_page(0);
    let (safety, text) = watcher.ok_to_stop(&stop(2));
    assert!(safety == Safety::Unsafe && text.contains("s3 came back with an emptied stream"), "{text}");
    for request in [stop(3), StopRequest { keep_messages: false, ..stop(2) }] {
        assert_eq!(watcher.ok_to_stop(&request).0, Safety::Safe);
    }
    watcher.cluster.restarts.push(3);
    watcher.run(10);
    assert_eq!(watcher.ok_to_stop(&stop(2)).0, Safety::Safe);
    // A power failure costs only the latest messages, which says nothing about the volumes.
    assert_eq!(after_the_page(900).ok_to_stop(&stop(2)).0, Safety::Safe);
}

/// The other watcher was on the far side of a partition, and the stream has passed its old sequence since.
#[test]
fn loss_stays_open_for_ten_minutes_on_a_watcher_that_did_not_see_it() {
    for was_active in [true, false] {
        let [mut witness, mut other] = [(); 2].map(|()| watching_files("2.15.4", &SINGLES));
        witness.cluster.restarts.push(3);
        empty(&mut witness.cluster);
        assert_eq!(severities_of("META_109", &witness.run(100)), ["firing critical"]);
        other.cluster.now = witness.cluster.now;
        let (state, now) = (witness.pipeline.replicated_state([].iter()), other.cluster.now);
        if was_active {
            other.pipeline.merge(state, now);
        } else {
            let outdated = other.pipeline.keeper().inventories().clone();
            other.pipeline.adopt(state, now);
            other.pipeline.keeper().adopt(outdated, now);
        }
        assert_eq!(severities_of("META_109", &other.run(490)), [""; 0]);
        assert!(other.impact().text().contains("APP/ON3"));
        assert_eq!(severities_of("META_109", &other.run(30)), ["resolved critical"]);
    }
}

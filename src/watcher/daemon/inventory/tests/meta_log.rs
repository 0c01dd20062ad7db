//! Tests for the losses that the position of the meta log proves, and for the one case that it excuses.

use super::*;

const WARNING_THEN_PAGE: [&str; 2] = ["firing warning", "firing critical"];
const NOTHING: [&str; 0] = [];
/// The term and the length of the meta log before the restart, after a healthy one, and after the log was lost.
const OLD: [u64; 2] = [5, 100];
const CONTINUED: [u64; 2] = [6, 101];
const NEW: [u64; 2] = [1, 3];

fn watching(assets: &[(&str, &[u8])]) -> Watcher {
    let mut cluster = FakeCluster::new(3, assets);
    (cluster.version, cluster.stored_bytes, cluster.meta_log) = ("2.15.4", 1_000, Some(OLD));
    assets.iter().for_each(|(name, _)| cluster.change_all(name, "/config/storage", "file"));
    let mut watcher = Watcher::new(cluster);
    watcher.run(10);
    watcher
}

/// Restarts all servers, which elect a leader with this log after some seconds. Returns the events until then.
fn restart(watcher: &mut Watcher, log: [u64; 2], meanwhile: impl FnOnce(&mut FakeCluster)) -> Vec<Value> {
    watcher.cluster.dead = [1, 2, 3].into();
    let mut events = watcher.run(10);
    watcher.cluster.dead.clear();
    watcher.cluster.restarts.extend([1, 2, 3]);
    (watcher.cluster.leaderless, watcher.cluster.meta_log) = (true, Some(log));
    meanwhile(&mut watcher.cluster);
    events.extend(watcher.run(4));
    watcher.cluster.leaderless = false;
    events
}

fn lost(watcher: &Watcher) -> Vec<String> {
    watcher.report().lost_data().iter().map(|it| it.stream.clone()).collect()
}

#[test]
fn r1_orphans_page_before_they_are_deleted() {
    // A shorter log, a lower term, and the same term under another leader each prove the loss.
    for log in [NEW, [6, 99], [4, 200], [5, 200]] {
        let mut watcher = watching(&[("ON1", &[1]), ("ON3", &[3])]);
        let mut events = restart(&mut watcher, log, |_| {});
        events.extend(watcher.run(10));
        assert_eq!(severities_of("META_109", &events), WARNING_THEN_PAGE, "{log:?}");
        let page = events.iter().rfind(|event| event["check"] == "META_109").unwrap();
        let summary = "c: the servers may delete APP/ON1 and 1 more as orphans. Don't restart or reload yet.";
        assert_eq!(page["summary"], summary);
        assert_eq!(watcher.ok_to_stop(&stop(2)).0, Safety::Unsafe);

        let mut watcher = watcher.successor();
        watcher.cluster.assets.clear();
        assert!(!severities_of("META_109", &watcher.run(30)).concat().contains("resolved"));
        assert_eq!(lost(&watcher), ["ON1", "ON3"]);
    }
}

#[test]
fn restart_that_keeps_the_log_is_silent() {
    let mut watcher = watching(&[("ON1", &[1]), ("ON3", &[3])]);
    let mut events = restart(&mut watcher, CONTINUED, |_| {});
    events.extend(watcher.run(10));
    watcher.cluster.assets.remove("ON1");
    events.extend(watcher.run(10));
    assert_eq!(severities_of("META_109", &events), NOTHING);
    assert_eq!(watcher.ok_to_stop(&stop(2)).0, Safety::Safe);
}

/// A power cut costs the log its latest entries, which are mostly about consumers and short-lived streams.
#[test]
fn r1_streams_that_are_still_assigned_are_no_orphans() {
    for (assigned, expected) in [("NEWER", &NOTHING[..]), ("OLDER", &WARNING_THEN_PAGE)] {
        let mut watcher = watching(&[("OLDER", &[1])]);
        watcher.cluster.assets.insert("NEWER".into(), vec![3]);
        watcher.cluster.change_all("NEWER", "/created", watcher.cluster.ago(0));
        watcher.run(5);
        restart(&mut watcher, [6, 90], |cluster| cluster.assigned = [assigned].into());
        let events = watcher.run(10);
        assert_eq!(severities_of("META_109", &events), expected);
        assert!(!json!(events).to_string().contains("OLDER"), "{events:#?}");
    }
}

/// A leader that was partitioned or frozen still claims its old term for a while.
#[test]
fn former_leader_without_a_quorum_proves_nothing() {
    let mut watcher = watching(&[("ON1", &[1])]);
    watcher.pipeline.keeper().options.every = Some(Duration::from_secs(2));
    (watcher.cluster.meta_log, watcher.cluster.mute) = (Some([4, 90]), [2, 3].into());
    assert_eq!(severities_of("META_109", &watcher.run(10)), NOTHING);
}

/// No poll sees JetStream disabled, and the servers keep their IDs.
#[test]
fn reloads_between_two_polls_page_once_the_streams_are_gone() {
    for (log, expected) in [(NEW, &["firing critical"][..]), (CONTINUED, &NOTHING)] {
        let mut watcher = watching(&[("A", &[1, 2, 3]), ("ON1", &[1])]);
        watcher.cluster.meta_log = Some(log);
        watcher.cluster.assets.clear();
        assert_eq!(severities_of("META_109", &watcher.run(10)), expected);
    }
}

#[test]
fn streams_that_the_application_creates_again_at_once_page() {
    for (log, expected) in [(NEW, &["firing critical"][..]), (CONTINUED, &NOTHING)] {
        let mut watcher = watching(&[("A", &[1, 2, 3])]);
        restart(&mut watcher, log, |_| {});
        watcher.cluster.change_all("A", "/created", watcher.cluster.ago(0));
        assert_eq!(severities_of("META_109", &watcher.run(10)), expected);
    }
}

/// The log still has every stream up to the newest one that runs, so the steps for a deleted log would be wrong.
#[test]
fn outdated_log_pages_only_for_newer_streams() {
    let with_newer = |has_newer: bool| {
        let mut watcher = watching(&[("A", &[1, 2, 3]), ("OLDER", &[1])]);
        if has_newer {
            watcher.cluster.assets.insert("NEWER".into(), vec![3]);
            watcher.cluster.change_all("NEWER", "/created", watcher.cluster.ago(0));
            watcher.run(5);
        }
        restart(&mut watcher, [6, 90], |_| {});
        let mut events = watcher.run(10);
        watcher.cluster.assets.retain(|name, _| name == "A");
        events.extend(watcher.run(10));
        events.retain(|event| event["check"] == "META_109");
        (events, lost(&watcher))
    };
    let (events, lost) = with_newer(true);
    assert_eq!(severities_of("META_109", &events).pop().unwrap(), "firing critical");
    assert_eq!(lost, ["NEWER"]);
    assert!(!json!(events).to_string().contains("explain meta-log"), "{events:#?}");
    assert_eq!(with_newer(false), (vec![], vec![]));
}

/// The new streams have regained their sequences, so nothing else tells them from old ones that have expired.
#[test]
fn emptied_stores_page_once_although_the_new_streams_look_expired() {
    for (log, expected) in [(NEW, &["firing critical"][..]), (CONTINUED, &NOTHING)] {
        let mut watcher = watching(&[("A", &[1, 2, 3]), ("ON1", &[1])]);
        let mut events = restart(&mut watcher, log, |cluster| {
            for stream in ["A", "ON1"] {
                cluster.change_all(stream, "/created", cluster.ago(0));
                (1..=3).for_each(|server| cluster.store(server, stream, [1_001, 1_000, 0]));
            }
        });
        events.extend(watcher.run(20));
        assert_eq!(severities_of("META_105", &events), expected);
        assert_eq!(severities_of("META_109", &events), NOTHING);
    }
}

#[test]
fn last_stream_deleted_just_before_a_crash_is_excused_by_a_long_log() {
    for (old, new, expected) in [
        (OLD, CONTINUED, &NOTHING[..]),
        (OLD, NEW, &["firing critical"]),
        // The first elections of a new group can outgrow the log of a young one.
        ([1, 4], [2, 4], &["firing critical"]),
    ] {
        let mut cluster = FakeCluster::new(3, &[("TEMP", &[1, 2, 3])]);
        (cluster.stored_bytes, cluster.meta_log) = (1_000, Some(old));
        let mut watcher = Watcher::new(cluster);
        watcher.run(10);
        let mut events = restart(&mut watcher, new, |cluster| cluster.assets.clear());
        events.extend(watcher.run(40));
        assert_eq!(severities_of("META_105", &events), expected, "{old:?}, {new:?}");
    }
}

#[test]
fn empty_stores_page_even_if_no_leader_is_elected() {
    let mut watcher = watching(&[("A", &[1, 2, 3])]);
    let mut events = restart(&mut watcher, NEW, |cluster| cluster.assets.clear());
    watcher.cluster.leaderless = true;
    events.extend(watcher.run(10));
    assert_eq!(severities_of("META_105", &events), ["firing critical"]);
}

//! Tests that META_109 reports the streams that the servers delete after they have lost their meta log.

use super::*;
use crate::decide::stop_gate::fixture;
use crate::decide::watcher_report::WatcherReport;
use crate::observe::inventory::InventoryRefresh;
use crate::observe::view::HistoryTimes;

const ALL: [&str; 4] = ["A", "B", "ON1", "ON3"];
const WARNING_THEN_PAGE: [&str; 2] = ["firing warning", "firing critical"];

/// Returns a watcher whose `restarted` servers have just loaded their streams, but run no Raft nodes yet.
fn after_restart(restarted: &[u8]) -> Watcher {
    let assets: [(_, &[u8]); 4] = [("A", &[1, 2, 3]), ("B", &[1, 2, 3]), ("ON1", &[1]), ("ON3", &[3])];
    let mut watcher = Watcher::new(FakeCluster::new(3, &assets));
    watcher.run(3);
    watcher.cluster.dead.extend(restarted);
    watcher.run(5);
    watcher.cluster.dead.clear();
    watcher.cluster.restarts.extend(restarted);
    for server in restarted {
        ["A", "B"].iter().for_each(|stream| stop_raft_node(&mut watcher.cluster, *server, stream));
    }
    watcher.run(10);
    assert_eq!(lost(&watcher), [""; 0]);
    watcher
}

pub(super) fn stop_raft_node(cluster: &mut FakeCluster, server: u8, stream: &str) {
    cluster.change(server, stream, "/cluster", json!({"name": "c", "leader": format!("s{server}")}));
    cluster.change(server, stream, "/config/num_replicas", 3);
}

fn delete_all_on(cluster: &mut FakeCluster, server: u8) {
    cluster.assets.values_mut().for_each(|members| members.retain(|it| *it != server));
    cluster.assets.retain(|_, members| !members.is_empty());
}

fn lost(watcher: &Watcher) -> Vec<String> {
    let mut names: Vec<String> = watcher.report().lost_data().iter().map(|it| it.stream.clone()).collect();
    names.sort();
    names
}

#[test]
fn deleted_orphans_are_reported_after_a_takeover() {
    for restarted in [&[1, 2, 3][..], &[2, 3]] {
        let mut watcher = after_restart(restarted);
        let saved = json!(watcher.pipeline.keeper().inventories());
        watcher.pipeline.keeper().adopt(serde_json::from_value(saved).unwrap(), watcher.cluster.now);
        watcher.cluster.assets.clear();
        let events = watcher.run(10);
        let alert = events.iter().rfind(|event| event["check"] == "META_109").expect("an alert");
        assert_description_has(alert, "APP/A and 3 more did not come back");
        assert_eq!(alert["severity"], "critical");
        assert_eq!(lost(&watcher), ALL);
    }
}

fn severities(events: &[Value]) -> Vec<String> {
    severities_of("META_109", events)
}

/// Deletes the R1 stream of s1 while no Raft node is running, and returns the events up to its first report.
fn delete_early(watcher: &mut Watcher) -> Vec<Value> {
    watcher.cluster.assets.remove("ON1");
    let mut polls = (0..10).map(|_| watcher.run(1));
    polls.find(|events| !severities(events).is_empty()).expect("an alert")
}

/// Healthy servers can apply a deletion just before they start their Raft nodes.
#[test]
fn deletion_just_before_the_raft_nodes_start_does_not_page() {
    let mut watcher = after_restart(&[1, 2, 3]);
    let first = delete_early(&mut watcher);
    assert_eq!(severities(&first), ["firing warning"]);
    assert!(json!(first).to_string().contains("Don't restart or reload yet"), "{first:#?}");
    watcher.cluster.changes.clear();
    let later = watcher.run(30);
    assert_eq!(severities(&later), ["firing warning"]);
    assert!(!json!(later).to_string().contains("restart or reload"), "{later:#?}");
}

#[test]
fn page_for_orphans_resolves_once_an_old_stream_runs() {
    let mut watcher = after_restart(&[1, 2, 3]);
    delete_early(&mut watcher);
    assert_eq!(severities(&watcher.run(2)), ["firing critical"]);
    watcher.cluster.changes.clear();
    assert_eq!(severities(&watcher.run(30)), ["resolved critical", "firing warning"]);
}

/// Restarts three servers, of which only those with `KEPT` run a Raft node, and deletes the other streams.
fn delete_beside_a_running_stream(size: u8, kept: &[u8]) -> Vec<String> {
    let assets: [(_, &[u8]); 3] = [("A", &[1, 2, 3]), ("B", &[1, 2, 3]), ("KEPT", kept)];
    let mut watcher = Watcher::new(FakeCluster::new(size, &assets));
    watcher.run(3);
    watcher.cluster.restarts.extend([1, 2, 3]);
    for server in 1..=3 {
        ["A", "B"].iter().for_each(|stream| stop_raft_node(&mut watcher.cluster, server, stream));
    }
    watcher.run(5);
    watcher.cluster.assets.retain(|name, _| name == "KEPT");
    severities(&watcher.run(10))
}

/// This page is false if the leftovers of deleted streams merely outnumber the streams that run from the start.
#[test]
fn stream_that_runs_from_the_start_does_not_rule_out_a_page() {
    assert_eq!(delete_beside_a_running_stream(3, &[1, 2, 3]), WARNING_THEN_PAGE);
}

#[test]
fn stream_that_runs_on_a_minority_of_the_peers_does_not_rule_out_a_page() {
    assert_eq!(delete_beside_a_running_stream(5, &[4, 5]), WARNING_THEN_PAGE);
}

#[test]
fn takeover_between_the_warning_and_the_page_for_orphans_pages() {
    let mut watcher = after_restart(&[1, 2, 3]);
    watcher.cluster.assets.clear();
    assert_eq!(severities(&delete_early(&mut watcher)), ["firing warning"]);
    assert_eq!(severities(&watcher.successor().run(10)), ["firing critical"]);
}

/// Streams that were created after the loss show nothing about the log that was lost.
#[test]
fn later_healthy_restart_keeps_the_page_for_orphans_open() {
    let mut watcher = after_restart(&[1, 2, 3]);
    watcher.cluster.assets.clear();
    assert_eq!(severities(&watcher.run(10)), WARNING_THEN_PAGE);
    watcher.cluster.assets.insert("NEW".into(), vec![1, 2, 3]);
    watcher.run(10);
    watcher.cluster.restarts.extend([1, 2, 3]);
    (1..=3).for_each(|server| stop_raft_node(&mut watcher.cluster, server, "NEW"));
    let mut events = watcher.run(5);
    watcher.cluster.changes.clear();
    events.extend(watcher.run(20));
    assert_eq!(severities(&events), [""; 0]);
}

/// A page that outlived its cause would also keep blocking `ok-to-stop`.
#[test]
fn page_for_orphans_resolves_while_a_later_loss_stays_a_warning() {
    let mut watcher = after_restart(&[1, 2, 3]);
    watcher.cluster.assets = [("NEW".into(), vec![1])].into();
    assert_eq!(severities(&watcher.run(10)), WARNING_THEN_PAGE);
    watcher.cluster.now = watcher.cluster.now.plus(Duration::from_secs(560));
    watcher.cluster.store(1, "NEW", [0, 0, 0]);
    watcher.run(5);
    assert_eq!(severities(&watcher.run(40)), ["resolved critical", "firing warning"]);
}

#[test]
fn orphans_page_beside_more_losses_than_can_be_named() {
    let others: Vec<String> = (0..100).map(|number| format!("R{number}")).collect();
    let mut watcher = after_restart(&[1, 2, 3]);
    watcher.cluster.assets.extend(others.iter().map(|name| (name.clone(), vec![1])));
    watcher.run(5);
    watcher.cluster.assets.retain(|name, _| others.contains(name));
    others.iter().for_each(|name| watcher.cluster.store(1, name, [0, 0, 0]));
    assert_eq!(severities(&watcher.run(7)), WARNING_THEN_PAGE);
}

/// The servers keep their IDs, and are back before any of them counts as offline.
#[test]
fn orphans_of_a_quickly_undone_reload_page() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("A", &[1, 2, 3]), ("ON1", &[1])]));
    watcher.run(3);
    watcher.cluster.disabled = [1, 2, 3].into();
    let events = watcher.run(1);
    assert!(events.iter().all(|event| event["state"] == "suspected"), "{events:#?}");
    watcher.cluster.disabled.clear();
    (1..=3).for_each(|server| stop_raft_node(&mut watcher.cluster, server, "A"));
    watcher.run(30);
    watcher.cluster.assets.clear();
    assert_eq!(severities(&watcher.run(10)), WARNING_THEN_PAGE);
    assert_eq!(lost(&watcher), ["A", "ON1"]);
}

/// Returns a watcher that has seen a reload disable JetStream on all servers.
fn after_bad_reload() -> Watcher {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("A", &[1, 2, 3]), ("ON1", &[1])]));
    watcher.run(3);
    watcher.cluster.disabled = [1, 2, 3].into();
    watcher.run(10);
    watcher
}

/// The servers keep their IDs, so the restart seems to be as late as the first poll after the second reload.
#[test]
fn new_stream_that_looks_old_does_not_hide_orphans() {
    for (paused, clock_ahead) in [(2, 0), (0, 2)] {
        let mut watcher = after_bad_reload();
        let cluster = &mut watcher.cluster;
        cluster.disabled.clear();
        (1..=3).for_each(|server| stop_raft_node(cluster, server, "A"));
        cluster.assets.insert("NEW".into(), vec![1, 2, 3]);
        cluster.change_all("NEW", "/created", cluster.ago(clock_ahead));
        cluster.now = cluster.now.plus(Duration::from_secs(paused));
        watcher.run(30);
        watcher.cluster.assets.retain(|name, _| name == "NEW");
        assert_eq!(severities(&watcher.run(10)), WARNING_THEN_PAGE);
        assert_eq!(lost(&watcher), ["A", "ON1"]);
    }
}

/// Returns the summary of `ok-to-stop --any` on healthy servers, and the reasons that it reports for META_110.
fn ask_ok_to_stop(watcher: &mut Watcher) -> (String, Vec<String>) {
    let result = watcher.poll();
    let alerts: Vec<_> =
        open_alerts::all(&Assessment::new(&result, watcher.pipeline.alert_table())).collect();
    let report: WatcherReport = serde_json::from_value(json!({"alerts": alerts})).unwrap();
    let stop = StopRequest { any: true, ..StopRequest::default() };
    let evidence = fixture::gather(&mut FakeCluster::new(3, &[]), &stop, |cluster, request| {
        if let Request::Watcher(response) = request {
            *response = WatcherResponse::Received { report: report.clone(), asked: cluster.now };
        } else {
            fixture::answer(cluster, request);
        }
    });
    let summary =
        json!(StopReport::new(&stop, &evidence.decision(&stop)))["summary"].as_str().unwrap().to_owned();
    (summary, evidence.reports(&stop).remove(0).reasons)
}

#[test]
fn ok_to_stop_refuses_from_the_first_warning_about_orphans() {
    let mut watcher = after_restart(&[1, 2, 3]);
    assert_eq!(severities(&delete_early(&mut watcher)), ["firing warning"]);
    let (summary, reasons) = ask_ok_to_stop(&mut watcher);
    assert_eq!(summary, "NOT OK to stop any of s1, s2, s3: a warning against restarts is open (META_109)");
    assert_eq!(reasons, ["META_109 warns against restarts"]);

    assert_eq!(severities(&watcher.run(2)), ["firing critical"]);
    let (summary, reasons) = ask_ok_to_stop(&mut watcher);
    assert_eq!(summary, "NOT OK to stop any of s1, s2, s3: a critical alert is open (META_109)");
    assert_eq!(reasons, ["META_109 is critical"]);
}

#[test]
fn ok_to_stop_allows_a_stop_once_the_caution_is_withdrawn() {
    let mut watcher = after_restart(&[1, 2, 3]);
    delete_early(&mut watcher);
    watcher.cluster.changes.clear();
    assert_eq!(severities(&watcher.run(5)), ["firing warning"]);
    assert_eq!(ask_ok_to_stop(&mut watcher).0, "OK to stop any one server");
}

/// A reload has disabled JetStream on s3, so it looks like a core server, and the others go on without it.
#[test]
fn former_peer_with_the_last_copy_may_not_stop_until_it_has_restarted() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[]));
    watcher.run(3);
    watcher.cluster.disabled.insert(3);
    watcher.run(10);
    watcher.cluster.removed.insert(3);
    watcher.run(700);
    let stop = StopRequest { servers: vec!["s3".into()], ..StopRequest::default() };
    let (mut successor, now) = (watcher.successor(), watcher.cluster.now);
    let history = serde_json::from_value(json!(watcher.pipeline.saved_history(now))).unwrap();
    successor.pipeline.inherit(history, HistoryTimes { received: now, confirmed: now, now });
    successor.run(10);
    for watcher in [&mut watcher, &mut successor] {
        let (safety, text) = watcher.ok_to_stop(&stop);
        assert!(safety == Safety::Unsafe && text.contains("explain rejoin"), "{text}");
        assert_eq!(watcher.ok_to_stop(&StopRequest { keep_messages: false, ..stop.clone() }).0, Safety::Safe);
        watcher.cluster.restarts.push(3);
        watcher.run(10);
        assert_eq!(watcher.ok_to_stop(&stop).0, Safety::Safe);
    }
}

/// The usual way to turn a peer into a core server.
#[test]
fn peer_that_restarted_without_jetstream_may_stop_after_its_removal() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[]));
    watcher.run(3);
    watcher.cluster.restarts.push(3);
    watcher.cluster.disabled.insert(3);
    watcher.run(10);
    watcher.cluster.removed.insert(3);
    watcher.run(10);
    let (safety, text) =
        watcher.ok_to_stop(&StopRequest { servers: vec!["s3".into()], ..StopRequest::default() });
    assert_eq!(safety, Safety::Safe, "{text}");
}

/// The alerts about a few lost leaf sites can outrank the warning.
#[test]
fn caution_reaches_ok_to_stop_behind_many_other_alerts() {
    let mut watcher = after_restart(&[1, 2, 3]);
    delete_early(&mut watcher);
    let result = watcher.poll();
    let table = watcher.pipeline.alert_table();
    let alert = table.active().find(|alert| alert.identity.check == "META_109").unwrap();
    let explanation = open_alerts::explain_in_reply(&Assessment::new(&result, table), 100, alert);
    assert_eq!(json!(explanation)["caution"], "restart_or_reload");
}

#[test]
fn warning_about_other_lost_messages_does_not_block_ok_to_stop() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("ON1", &[1])]));
    watcher.run(3);
    watcher.cluster.restarts.push(1);
    watcher.cluster.store(1, "ON1", [0, 0, 0]);
    assert_eq!(severities(&watcher.run(10)), ["firing warning"]);
    assert_eq!(ask_ok_to_stop(&mut watcher).0, "OK to stop any one server");
}

/// The streams of the only peer never get Raft nodes, whatever their replica count.
#[test]
fn deletion_after_a_restart_of_the_only_peer_is_silent() {
    let mut watcher = Watcher::new(FakeCluster::new(1, &[("A", &[1]), ("B", &[1])]));
    ["A", "B"].iter().for_each(|stream| stop_raft_node(&mut watcher.cluster, 1, stream));
    watcher.run(3);
    watcher.cluster.restarts.push(1);
    watcher.cluster.leaderless = true;
    watcher.run(3);
    watcher.cluster.leaderless = false;
    watcher.run(10);
    watcher.cluster.assets.remove("B");
    assert_eq!(severities(&watcher.run(10)), [""; 0]);
}

#[test]
fn r1_orphans_that_outlive_the_replicated_ones_are_reported() {
    let mut watcher = after_restart(&[1, 2, 3]);
    for (count, stream) in ALL.into_iter().enumerate() {
        watcher.cluster.assets.remove(stream);
        watcher.run(5);
        assert_eq!(lost(&watcher), ALL[..=count]);
    }
}

/// A stream that loses a replica between the two snapshots of a refresh has no flaws in that inventory.
#[test]
fn orphans_deleted_during_refreshes_are_reported() {
    let mut watcher = after_restart(&[1, 2, 3]);
    let mut inventory = watcher.pipeline.keeper().inventories().values().next().unwrap().clone();
    for server in 1..=3 {
        let cluster = &mut watcher.cluster;
        let gathered = cluster.epoch(|number, now, timeout| watcher.pipeline.plan(number, now, timeout));
        let refresh =
            InventoryRefresh::new(&watcher.pipeline.step(&gathered).view.groups[0], Some(&inventory));
        let first = cluster.snapshot(refresh.begin(cluster.now), &refresh.targets);
        delete_all_on(cluster, server);
        let later = cluster.snapshot(refresh.begin(cluster.now), &refresh.targets);
        inventory = refresh.finish(&first, &later).inventory;
    }
    assert_eq!(inventory.losses.iter().map(|loss| loss.streams).collect::<Vec<_>>(), [1, 3]);
}

/// An application adopts an orphan by creating it again, which resets its creation time.
#[test]
fn recreated_and_new_streams_do_not_hide_orphans() {
    let mut watcher = after_restart(&[1, 2, 3]);
    watcher.run(1);
    let cluster = &mut watcher.cluster;
    cluster.changes.retain(|(_, stream, ..)| stream != "A");
    cluster.assets.insert("NEW".into(), vec![1, 2, 3]);
    cluster.now = cluster.now.plus(Duration::from_secs(1));
    ["A", "NEW"].iter().for_each(|stream| cluster.change_all(stream, "/created", cluster.ago(0)));
    watcher.run(5);
    watcher.cluster.assets.retain(|name, _| name == "A");
    watcher.run(5);
    assert_eq!(lost(&watcher), ALL);
}

/// After a regained quorum, the Raft nodes of many streams come back over several refreshes.
#[test]
fn deletion_is_silent_once_a_stream_has_its_raft_nodes_back() {
    let mut watcher = after_restart(&[2, 3]);
    watcher.cluster.changes.retain(|(_, stream, ..)| stream != "A");
    watcher.run(10);
    for stream in ["B", "ON1"] {
        watcher.cluster.assets.remove(stream);
        watcher.run(5);
    }
    assert_eq!(lost(&watcher), [""; 0]);
}

/// A server that has not restarted yet holds the last copy.
#[test]
fn alert_for_deleted_orphans_warns_against_restarts() {
    let mut watcher = after_restart(&[2, 3]);
    watcher.cluster.assets.clear();
    let events = watcher.run(10);
    let alert = events.iter().find(|event| event["check"] == "META_109").expect("an alert");
    assert_eq!(
        alert["summary"],
        "c: APP/A and 3 more did not come back (lost or deleted). Don't restart or reload yet."
    );
    assert_eq!(alert["advice"][0]["command"], "metawatch explain meta-log");
    let advice = alert["advice"].to_string();
    assert!(advice.contains("do not restart or reload any other server"), "{advice}");
    assert!(!advice.contains("late-restore") && !advice.contains("R3"), "{advice}");
}

#[test]
fn r1_streams_stop_counting_as_orphans() {
    let mut watcher = after_restart(&[1, 2, 3]);
    watcher.cluster.assets.retain(|name, _| name.starts_with("ON"));
    watcher.run(5);
    watcher.cluster.now = watcher.cluster.now.plus(Duration::from_mins(10));
    watcher.cluster.assets.clear();
    watcher.run(5);
    assert_eq!(lost(&watcher), [""; 0]);
}

#[test]
fn orphans_deleted_in_a_second_restart_are_reported_once() {
    for rejects_healthz in [false, true] {
        let mut watcher = after_restart(&[1, 2, 3]);
        watcher.cluster.dead = [1, 2, 3].into();
        watcher.run(5);
        watcher.cluster.dead.clear();
        watcher.cluster.restarts.extend([1, 2, 3]);
        watcher.cluster.assets.clear();
        watcher.cluster.rejects_healthz = rejects_healthz;
        watcher.run(45);
        assert_eq!(lost(&watcher), ALL);
    }
}

/// Healthy servers list their streams without Raft nodes too, until they have replayed the meta log.
#[test]
fn deletion_after_a_healthy_restart_is_silent() {
    for (restarted, wait) in [(&[1, 2, 3][..], 0), (&[1, 2, 3], 10), (&[2, 3], 0), (&[3], 0)] {
        let mut watcher = after_restart(restarted);
        watcher.cluster.changes.clear();
        watcher.run(wait);
        for streams in [["A", "ON1"], ["B", "ON3"]] {
            watcher.cluster.assets.retain(|name, _| !streams.contains(&name.as_str()));
            watcher.run(5);
        }
        assert_eq!(lost(&watcher), [""; 0], "{restarted:?}, {wait} s");
    }
}

/// The only replicated stream is deleted while s3 restarts, so no other can show that the meta log has survived.
#[test]
fn deletion_during_a_rolling_restart_is_silent() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("OLD", &[1, 2, 3]), ("ON1", &[1])]));
    watcher.run(3);
    watcher.cluster.restarts.push(3);
    watcher.cluster.assets.insert("OLD".into(), vec![3]);
    stop_raft_node(&mut watcher.cluster, 3, "OLD");
    watcher.run(3);
    watcher.cluster.assets.clear();
    assert_eq!(severities(&watcher.run(10)), [""; 0]);
}

#[test]
fn leftover_of_a_deleted_stream_is_silent() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("ON1", &[1])]));
    watcher.run(3);
    watcher.cluster.restarts.push(3);
    watcher.cluster.assets.insert("OLD".into(), vec![3]);
    stop_raft_node(&mut watcher.cluster, 3, "OLD");
    watcher.run(10);
    watcher.cluster.assets.clear();
    watcher.run(5);
    assert_eq!(lost(&watcher), [""; 0]);
}

#[test]
fn nothing_is_ok_until_the_raft_nodes_run() {
    let mut watcher = after_restart(&[1, 2, 3]);
    let any = StopRequest { any: true, keep_messages: false, ..StopRequest::default() };
    let warns = |watcher: &mut Watcher| format!("{:?}", watcher.poll().view).contains("deleted as orphans");
    assert!(warns(&mut watcher));
    assert_ne!(watcher.ok_to_stop(&any).0, Safety::Safe);
    watcher.cluster.changes.clear();
    watcher.run(5);
    assert!(!warns(&mut watcher));
    assert_eq!(watcher.ok_to_stop(&any).0, Safety::Safe);
}

//! Tests for the impact of servers that are running, but don't respond.

use super::*;

/// Returns a watcher beside s3, just after these servers have stopped responding.
fn with_silent(servers: &[u8]) -> Watcher {
    let cluster = FakeCluster::new(3, &[("R1", &[3]), ("R3", &[1, 2, 3]), ("FAR", &[1])]);
    let mut watcher = Watcher::new(FakeCluster { connected_to: "s3", ..cluster });
    watcher.run(3);
    watcher.cluster.mute.extend(servers);
    watcher
}

#[test]
fn stuck_server_page_names_streams_that_may_be_down() {
    for (servers, rest) in [(&[3][..], "R1. 2 of 3 peers online."), (&[2, 3], "R3, R1. 2 of 3 peers online.")]
    {
        let events = with_silent(servers).run(65);
        let page = events.iter().find(|event| event["state"] == "firing").unwrap();
        assert_eq!(page["summary"], format!("c: s3 is stuck (hung disk or overload). May be down: {rest}"));
        assert_eq!(page["possible_impact"]["streams"]["unavailable"], servers.len());
        assert_eq!(page["impact"]["streams"]["unavailable"], 0);
        assert!(page["advice"][0]["do"].as_str().unwrap().contains("waiting for its disk"), "{page:#}");
    }
}

#[test]
fn impact_names_silent_peer_from_first_missed_poll() {
    let impact = with_silent(&[3]).impact();
    assert_eq!(
        impact.text(),
        "streams on s3 may be down\n\
         s3 did not list its streams. It may be unreachable, overloaded or waiting for its disk.\n\n\
         May be down:\n  stream APP/R1: 0 of 1 replicas responding\n"
    );
    let document = json!(impact);
    assert_eq!(document["unresponsive"], json!(["s3"]));
    assert_eq!(document["complete"], false);
    assert_eq!(document["possibly_unavailable"][0]["stream"], "R1");
}

#[test]
fn impact_names_peer_that_responds_only_to_polls() {
    let mut watcher = with_silent(&[]);
    assert_eq!(json!(watcher.impact())["unresponsive"], json!([]));
    watcher.ignores_refresh = [2].into();
    watcher.cluster.assets.insert("NEW".into(), vec![1]);
    watcher.run(5);
    assert_eq!(json!(watcher.impact())["unresponsive"], json!(["s2"]));
}

#[test]
fn silent_peer_does_not_count_towards_tolerated_failures() {
    assert_description_has(&with_silent(&[3]).run(5)[0], "3 of 3 peers online, but only 2 responding");
}

/// Before nats-server 2.15, followers list no peers, so a command that starts during the fault has no peer list.
#[test]
fn impact_names_silent_peers_without_peer_list() {
    for (mute, names) in [(&[1][..], json!(["s1"])), (&[1, 2], json!(["s1", "s2"]))] {
        let mut cluster = FakeCluster::new(3, &[("R3", &[1, 2, 3])]);
        (cluster.mute, cluster.followers_list_peers) = (mute.iter().copied().collect(), false);
        let mut command = Watcher::new(cluster);
        command.run(2);
        assert_eq!(json!(command.impact())["unresponsive"], names);
    }
}

/// The command has a watcher's inventory. It cannot tell whether s2 is running until the follower has lost its leader.
#[test]
fn streams_of_an_unlisted_peer_only_may_be_down_while_a_silent_leader_is_followed() {
    for (is_leaderless, down) in [(false, &[][..]), (true, &["APP/ON2"])] {
        let cluster = FakeCluster::new(3, &[("ON2", &[2])]);
        let mut watcher =
            Watcher::new(FakeCluster { connected_to: "s3", followers_list_peers: false, ..cluster });
        watcher.run(3);
        (watcher.cluster.mute, watcher.cluster.leaderless) = ([1, 2].into(), is_leaderless);
        let mut command = Watcher::new(watcher.cluster.clone());
        let saved = serde_json::from_value(json!(watcher.pipeline.keeper().inventories())).unwrap();
        command.pipeline.keeper().adopt(saved, watcher.cluster.now);
        command.run(2);
        assert_eq!(command.names(Availability::Unavailable), down);
        assert_eq!(command.report().possibly_unavailable().len(), 1 - down.len());
    }
}

#[test]
fn streams_on_a_running_server_outside_the_meta_group_only_may_be_down() {
    for (is_running, label, certain) in [(true, "May be down", 0), (false, "Down", 1)] {
        let mut watcher = with_silent(&[]);
        watcher.cluster.unheard = Some(3);
        watcher.cluster.dead.extend((!is_running).then_some(3));
        let page = watcher.run(30).into_iter().rfind(|event| event["state"] == "firing").unwrap();
        assert!(page["summary"].as_str().unwrap().contains(&format!(". {label}: R1")), "{page:#}");
        assert_eq!(page["impact"]["streams"], json!({"unavailable": certain, "no_margin": 1}));
        let listed = json!(watcher.impact());
        assert_eq!(listed["possibly_unavailable"].as_array().unwrap().len(), 1 - certain, "{listed:#}");
    }
}

/// s2 has listed the stream without a Raft node, for a moment after its start or for a minute.
#[test]
fn replica_that_was_only_starting_does_not_make_a_stream_down() {
    for (seconds, down) in [(1, &["APP/R1"][..]), (60, &["APP/R1", "APP/R3"])] {
        let mut watcher = with_silent(&[]);
        watcher.cluster.restarts.push(2);
        watcher.cluster.change(2, "R3", "/cluster", json!({"name": "c", "leader": "s2"}));
        watcher.run(seconds);
        watcher.cluster.dead.insert(3);
        watcher.poll();
        assert_eq!(watcher.names(Availability::Unavailable), down);
        let catch_up = &watcher.report().catch_up[&PeerId::of_server("s2")];
        assert_eq!(catch_up.lacking, (seconds > 1).then_some(1));
    }
}

#[test]
fn replica_that_awaits_its_first_election_is_not_called_incomplete() {
    for (seconds, lacking) in [(1, None), (60, Some(1))] {
        let mut watcher = with_silent(&[]);
        watcher.cluster.restarts.push(2);
        watcher.cluster.change_all("R3", "/cluster/leader", Value::Null);
        watcher.cluster.store(2, "R3", [0, 0, 0]);
        watcher.run(seconds + 1);
        assert_eq!(watcher.report().catch_up[&PeerId::of_server("s2")].lacking, lacking);
    }
}

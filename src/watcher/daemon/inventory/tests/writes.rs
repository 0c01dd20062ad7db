//! Tests for replicas with write errors (META_107), and for a watcher that can't query the streams
//! (META_111).

use super::*;

const NO_SPACE: &str = "stream write error: write /js/APP/streams/R3/msgs/1.blk: no space left on device";
const UNHEALTHY: &str = "group node unhealthy";

/// Returns a watcher that has seen a healthy cluster for a while.
fn healthy_watcher() -> Watcher {
    let mut watcher =
        Watcher::new(FakeCluster::new(3, &[("R1", &[3]), ("R3", &[1, 2, 3]), ("R3/c", &[1, 2, 3])]));
    assert_eq!(watcher.run(21), [] as [Value; 0]);
    watcher
}

/// Returns the check, the state, the severity and the summary of each event.
fn headlines(events: &[Value]) -> Vec<String> {
    let fields = ["check", "state", "severity", "summary"];
    events.iter().map(|event| fields.map(|it| event[it].as_str().unwrap()).join(" ")).collect()
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn severity_of_write_errors_and_stopped_nodes() {
    let cases: [(&[_], &str); 6] = [
        (
            &[(3, "R1", NO_SPACE)],
            "critical c: APP/R1 unavailable: s3 cannot write (no space left on device).",
        ),
        (&[(2, "R3", NO_SPACE)], "critical c: APP/R3 degraded: s2 cannot write (no space left on device)."),
        (
            &[(2, "R3", NO_SPACE), (3, "R3", NO_SPACE)],
            "critical c: APP/R3 unavailable: s2, s3 cannot write (no space left on device).",
        ),
        (
            &[(1, "R3/c", NO_SPACE), (2, "R3/c", NO_SPACE)],
            "critical c: APP/R3/c unavailable: s1, s2 cannot write (no space left on device).",
        ),
        (&[(2, "R3", UNHEALTHY)], "warning c: APP/R3 degraded: Raft has stopped on s2."),
        (
            &[(1, "R3", UNHEALTHY), (2, "R3", UNHEALTHY)],
            "critical c: APP/R3 unavailable: Raft has stopped on s1, s2.",
        ),
    ];
    for (errors, wanted) in cases {
        let mut watcher = healthy_watcher();
        watcher.errors = errors.to_vec();
        assert_eq!(headlines(&watcher.run(57)), [format!("META_107 firing {wanted} Don't restart yet.")]);
        assert_eq!(watcher.run(100), [] as [Value; 0], "{wanted}");
    }
}

#[test]
fn server_and_caution_outrank_the_error_and_long_stream_names() {
    const LONG: &str = "ORDERS_EUROPE_WEST_PRODUCTION_PRIORITY_1";
    for (streams, expected) in
        [(&[LONG][..], format!("APP/{LONG} degraded: ")), (&[LONG, "AUDIT_LOG"], String::new())]
    {
        let mut watcher = Watcher::new(FakeCluster::new(3, &[(LONG, &[1, 2, 3]), ("AUDIT_LOG", &[3])]));
        watcher.run(3);
        watcher.errors = streams.iter().map(|stream| (3, *stream, NO_SPACE)).collect();
        let expected = format!("META_107 firing critical c: {expected}s3 cannot write. Don't restart yet.");
        assert_eq!(headlines(&watcher.run(40)), [expected]);
    }
}

#[test]
fn write_error_on_leader_stays_critical_after_leader_changes() {
    let mut watcher = healthy_watcher();
    watcher.errors = vec![(1, "R3", NO_SPACE)];
    assert!(headlines(&watcher.run(40))[0].contains("critical c: APP/R3 unavailable"));
    // s2 has taken over. s1 still reports itself as the leader, but hasn't heard from its followers for 20 s.
    let mut watcher = healthy_watcher();
    watcher.errors = vec![(1, "R3", NO_SPACE)];
    for server in [2, 3] {
        watcher.cluster.change(server, "R3", "/cluster/leader", "s2");
    }
    for row in ["/cluster/replicas/0/active", "/cluster/replicas/1/active"] {
        watcher.cluster.change(1, "R3", row, 20_000_000_000_u64);
    }
    assert!(headlines(&watcher.run(40))[0].contains("critical c: APP/R3 degraded"));
}

#[test]
fn write_error_on_follower_pages_until_its_server_is_back() {
    let mut watcher = healthy_watcher();
    watcher.errors = vec![(2, "R3", NO_SPACE)];
    let events = watcher.run(40);
    assert!(headlines(&events)[0].starts_with("META_107 firing critical c: APP/R3 degraded"));
    assert!(events[0]["advice"].to_string().contains("may have stopped delivering"));
    assert!(events[0]["advice"].to_string().contains("metawatch explain write-error"));
    assert!(watcher.impact().text().contains("Consumers whose leader is on s2 may have stopped"));
    watcher.cluster.dead.insert(2);
    assert!(watcher.run(30).iter().all(|event| event["check"] == "META_001"));
    (watcher.cluster.dead, watcher.errors, watcher.cluster.restarts) = ([].into(), vec![], vec![2]);
    assert!(headlines(&watcher.run(10)).iter().any(|it| it.starts_with("META_107 resolved")));
}

#[test]
fn write_error_omits_stream_name_if_names_are_hidden() {
    let mut watcher = healthy_watcher();
    (watcher.errors, watcher.pipeline.keeper().options.names) = (vec![(2, "R3", NO_SPACE)], false);
    let event = watcher.run(40).remove(0);
    let because = "a stream: s2 cannot write its replica (stream write error: no space left on device)";
    assert_eq!(event["cause"]["because"], json!([because]));
    assert!(!event.to_string().contains("APP") && !event.to_string().contains("R3"), "{event:#}");
}

#[test]
fn transient_health_errors_do_not_alert() {
    for reason in [UNHEALTHY, "stream catching up"] {
        let mut watcher = healthy_watcher();
        (watcher.errors, watcher.cluster.voters) = (vec![(2, "R3", reason)], Some([("R3".into(), 3)].into()));
        assert_eq!(watcher.run(200), [] as [Value; 0]);
        assert_eq!(watcher.refreshes, if reason == UNHEALTHY { 2 } else { 1 });
    }
    let mut watcher = healthy_watcher();
    watcher.errors = vec![(2, "R3", "monitor goroutine not running")];
    let mut events = watcher.run(28);
    watcher.errors.clear();
    events.extend(watcher.run(100));
    assert_eq!(events, [] as [Value; 0]);
}

#[test]
fn write_error_alert_stays_open_until_server_restarts() {
    let mut watcher = healthy_watcher();
    watcher.errors = vec![(3, "R1", NO_SPACE)];
    assert_eq!(watcher.run(40).len(), 1);
    watcher.cluster.rejects_healthz = true;
    assert_eq!(
        (watcher.run(400), watcher.names(Availability::Unavailable)),
        (vec![], vec!["APP/R1".to_owned()])
    );
    watcher.cluster.restarts.push(3);
    assert!(headlines(&watcher.run(10))[0].starts_with("META_107 resolved critical"));
}

#[test]
fn write_error_alerts_while_another_peer_is_offline() {
    let mut watcher = healthy_watcher();
    watcher.cluster.dead.insert(3);
    watcher.run(60);
    watcher.errors = vec![(2, "R3", NO_SPACE)];
    let wanted = "META_107 firing critical c: APP/R3 unavailable: s2 cannot write (no space left on device). Don't restart yet.";
    assert_eq!(headlines(&watcher.run(40)), [wanted]);
    watcher.errors.clear();
    watcher.cluster.restarts.push(2);
    assert!(headlines(&watcher.run(10))[0].starts_with("META_107 resolved"));
}

#[test]
fn offline_peer_with_write_error_alerts_once() {
    let mut watcher = healthy_watcher();
    (watcher.cluster.unheard, watcher.errors) = (Some(3), vec![(3, "R1", NO_SPACE)]);
    watcher.cluster.store(3, "R3", [1, 200, 200]);
    let mut events = watcher.run(240);
    let page = events.iter().find(|event| event["state"] == "firing").unwrap();
    assert!(page["summary"].as_str().unwrap().ends_with(" Down: R1. 2 of 3 peers online."), "{page:#}");
    assert!(watcher.report().catch_up.is_empty());
    (watcher.cluster.unheard, watcher.errors, watcher.cluster.changes) = Default::default();
    events.extend(watcher.run(40));
    assert!(events.iter().all(|event| event["check"] == "META_001"), "{:#?}", headlines(&events));
    assert_eq!(events.last().unwrap()["catch_up"]["state"], "caught_up");
}

#[test]
fn rejected_health_checks_back_off() {
    let mut watcher = healthy_watcher();
    (watcher.cluster.rejects_healthz, watcher.health_checks) = (true, 0);
    assert_eq!(watcher.run(300), [] as [Value; 0]);
    assert_eq!(watcher.health_checks, 3 * 5);
}

#[test]
fn persistent_inventory_failure_warns() {
    type Edit = fn(&mut Watcher);
    let cases: [(Edit, &str); 2] = [
        (
            |it| it.connect_error = Some("certificate expired"),
            "cannot open a new connection: certificate expired.",
        ),
        (
            |it| (it.ignores_refresh, it.cluster.restarts) = ([3].into(), vec![3]),
            "cannot list the streams: s3 did not list its streams: no reply.",
        ),
    ];
    for (fail, wanted) in cases {
        let mut watcher = healthy_watcher();
        fail(&mut watcher);
        assert_eq!(headlines(&watcher.run(60)), [format!("META_111 firing warning c: metawatch {wanted}")]);
        (watcher.connect_error, watcher.ignores_refresh) = (None, [].into());
        let ended = headlines(&watcher.run(60));
        std::assert_matches!(&ended[..], [one] if one.starts_with("META_111 resolved"), "{ended:?}");
    }
}

#[test]
fn brief_connect_failure_does_not_warn() {
    let mut watcher = healthy_watcher();
    for _ in 0..5 {
        watcher.connect_error = Some("connection refused");
        assert_eq!(watcher.run(25), [] as [Value; 0]);
        watcher.connect_error = None;
        assert_eq!(watcher.run(25), [] as [Value; 0]);
    }
}

/// Returns a watcher that has warned of missing messages in a replica of the stream R3, and then paged
/// because s3 can't write the stream R1.
fn with_gap_and_write_error() -> Watcher {
    let mut watcher = healthy_watcher();
    watcher.cluster.store(2, "R3", [1, 1000, 700]);
    watcher.cluster.restarts.push(2);
    assert!(headlines(&watcher.run(60))[0].starts_with("META_107 firing warning"));
    watcher.errors = vec![(3, "R1", NO_SPACE)];
    assert!(headlines(&watcher.run(40))[0].starts_with("META_107 firing critical"));
    watcher
}

/// Once the write error is fixed, the critical alert resolves, and a warning about the other replica's
/// missing messages remains. The next write error pages again.
#[test]
fn write_error_resolves_despite_incomplete_replica() {
    let mut watcher = with_gap_and_write_error();
    for _ in 0..2 {
        watcher.errors.clear();
        watcher.cluster.restarts.push(3);
        let wanted = [
            "META_107 resolved critical c: no longer critical: APP/R3 degraded with all peers online.",
            "META_107 firing warning c: APP/R3 degraded with all peers online.",
        ];
        assert_eq!(headlines(&watcher.run(60)), wanted);
        watcher.errors = vec![(3, "R1", NO_SPACE)];
        let again = headlines(&watcher.run(40));
        std::assert_matches!(&again[..], [one] if one.starts_with("META_107 firing critical"), "{again:?}");
    }
}

/// Only the server that had the write error can show that it is fixed. Another offline peer doesn't delay the
/// resolution.
#[test]
fn write_error_resolves_only_if_its_server_is_online() {
    let resolutions = |events: Vec<Value>| {
        headlines(&events).iter().filter(|it| it.starts_with("META_107 resolved")).count()
    };
    let mut watcher = with_gap_and_write_error();
    watcher.cluster.dead.insert(3);
    assert_eq!(resolutions(watcher.run(60)), 0);

    let mut watcher = with_gap_and_write_error();
    watcher.cluster.dead.insert(2);
    assert_eq!(resolutions(watcher.run(60)), 0);
    watcher.errors.clear();
    watcher.cluster.restarts.push(3);
    assert_eq!(resolutions(watcher.run(10)), 1);
}

/// Returns the incident of each event that opens a page.
fn new_pages(events: &[Value]) -> Vec<&Value> {
    let pages = events
        .iter()
        .filter(|it| it["check"] == "META_107" && it["seq"] == 1 && it["severity"] == "critical");
    pages.map(|it| &it["incident"]).collect()
}

#[test]
fn stream_that_becomes_unavailable_pages_again_but_not_when_it_flaps() {
    for has_takeover in [false, true] {
        let mut watcher = healthy_watcher();
        watcher.errors = vec![(2, "R3", NO_SPACE)];
        let first = watcher.run(40);
        if has_takeover {
            watcher = watcher.successor();
        }
        watcher.errors = vec![(2, "R3", NO_SPACE), (3, "R3", UNHEALTHY)];
        let second = watcher.run(40);
        assert_eq!((new_pages(&first).len(), new_pages(&second).len()), (1, 1), "{second:#?}");
        let page = second.iter().find(|it| it["seq"] == 1).unwrap();
        assert_eq!((&page["merged"], &page["flaps"]), (&json!(new_pages(&first)), &json!(1)));
        assert!(page["summary"].as_str().unwrap().contains("APP/R3 unavailable"), "{page:#}");

        for (errors, word) in [(1, "degraded"), (2, "unavailable")].repeat(2) {
            watcher.errors = [(2, "R3", NO_SPACE), (3, "R3", UNHEALTHY)][..errors].to_vec();
            let events = watcher.run(90);
            assert!(headlines(&events).last().unwrap().contains(word), "{events:#?}");
            assert_eq!(new_pages(&events).len(), 0);
        }
    }
}

/// The first error is on the stream's leader, and is seen before another replica has taken over.
#[test]
fn second_write_error_pages_although_the_first_made_the_stream_unavailable() {
    let mut watcher = healthy_watcher();
    watcher.errors = vec![(1, "R3", NO_SPACE)];
    assert!(headlines(&watcher.run(40))[0].contains("APP/R3 unavailable"));
    watcher.errors.push((2, "R3", NO_SPACE));
    assert_eq!(new_pages(&watcher.run(100)).len(), 1);
}

#[test]
fn streams_that_stop_in_quick_succession_page_again_only_once() {
    let streams = ["A", "B", "C", "D"];
    let mut watcher = Watcher::new(FakeCluster::new(3, &streams.map(|stream| (stream, &[3_u8][..]))));
    let mut events = watcher.run(3);
    for stream in streams {
        watcher.errors.push((3, stream, NO_SPACE));
        events.extend(watcher.run(30));
    }
    assert_eq!(new_pages(&events).len(), 1);
    assert_eq!(new_pages(&watcher.run(200)).len(), 1);
}

#[test]
fn outage_that_keeps_growing_pages_again_within_five_minutes() {
    let streams: Vec<String> = (0..14).map(|number| format!("S{number}")).collect();
    let streams: Vec<&str> = streams.into_iter().map(|name| &*name.leak()).collect();
    let placed: Vec<_> = streams.iter().map(|stream| (*stream, &[3_u8][..])).collect();
    let mut watcher = Watcher::new(FakeCluster::new(3, &placed));
    watcher.run(3);
    let mut pages = Vec::new();
    for stream in streams {
        watcher.errors.push((3, stream, NO_SPACE));
        pages.push(new_pages(&watcher.run(30)).len());
    }
    assert_eq!((pages[..10].iter().sum::<usize>(), pages[10..].iter().sum::<usize>()), (1, 1), "{pages:?}");
}

#[test]
fn outage_pages_again_below_a_peak_that_has_passed() {
    let streams = ["A", "B", "C"];
    let mut watcher = Watcher::new(FakeCluster::new(3, &streams.map(|stream| (stream, &[3_u8][..]))));
    watcher.run(3);
    watcher.errors = streams.map(|stream| (3, stream, NO_SPACE)).to_vec();
    assert_eq!(new_pages(&watcher.run(100)).len(), 1);
    for (recovered_for, pages) in [(200, 0), (400, 1)] {
        watcher.errors.truncate(1);
        assert_eq!(new_pages(&watcher.run(recovered_for)).len(), 0);
        watcher.errors.push((3, "B", NO_SPACE));
        assert_eq!(new_pages(&watcher.run(100)).len(), pages, "{recovered_for} s");
    }
}

#[test]
fn frequent_reminders_do_not_hide_a_larger_outage() {
    let mut watcher = Watcher::new(FakeCluster::new(3, &[("A", &[3]), ("B", &[3])]));
    let life = AlertRules { remind: Duration::from_secs(30), ..AlertRules::default() };
    watcher.pipeline = Pipeline::new(Settings { life, ..watcher.pipeline.settings().clone() });
    watcher.run(3);
    for stream in ["A", "B"] {
        watcher.errors.push((3, stream, NO_SPACE));
        assert_eq!(new_pages(&watcher.run(150)).len(), 1, "{stream}");
    }
}

#[test]
fn crash_beside_a_write_error_pages_only_for_the_crash() {
    let mut watcher = healthy_watcher();
    watcher.errors = vec![(2, "R3", NO_SPACE)];
    watcher.run(40);
    watcher.cluster.dead.insert(3);
    let events = watcher.run(100);
    assert_eq!(
        (severities_of("META_001", &events)[0].as_str(), new_pages(&events).len()),
        ("firing critical", 0)
    );
}

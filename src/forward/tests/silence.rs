//! Tests of `MetawatchQuiet` (the "quiet alert"), which fires when heartbeats stop.

use std::collections::BTreeSet;

use super::*;
use crate::base::rejection::Rejection;
use crate::forward::ConnectionStatus;

#[test]
fn missing_heartbeat_alert_resolves_when_watcher_returns_with_new_system_id() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.run(10, &[], |_| OK);
    while harness.now < 40 {
        harness.now += 1;
        harness.post(|_| OK);
    }
    assert_eq!(harness.all_keys().len(), 1, "{:?}", harness.all_keys());
    // Meanwhile, the watcher has adopted the system ID of another watcher.
    let beat = Heartbeat { system: Some("prod".to_owned()), ..heartbeat(harness.now, "ok", &[]) };
    let lines = harness.forward.heartbeat(&beat, at(harness.now));
    harness.record_lines(lines);
    harness.post(|_| OK);
    let keys = harness.all_keys();
    assert!(keys.len() == 2 && keys[1].starts_with("quiet.sys.resolved."), "{keys:?}");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn number_of_tracked_systems_is_bounded() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    for second in 0..1_200 {
        harness.now = second;
        let mut beat = heartbeat(second, "ok", &[]);
        (beat.system, beat.monitor.instance) = (Some(format!("s{second}")), format!("i{second}"));
        let lines = harness.forward.heartbeat(&beat, at(second));
        harness.record_lines(lines);
        harness.post(|_| OK);
    }
    assert_eq!(harness.forward.systems.iter().count(), 1_000);
}

#[test]
fn renamed_system_keeps_open_alerts() {
    for (pause, reported) in [(2, 0), (60, 2)] {
        let mut harness = Harness::new(&[ReceiverKind::Webhook, ReceiverKind::Alertmanager]);
        let open = event("a", 1, State::Firing);
        harness.event("a", 1, State::Firing);
        harness.run(10, &[&open], |_| OK);
        while harness.now < 10 + pause {
            harness.now += 1;
            harness.post(|_| OK);
        }
        // All watchers were restarted with --system.
        while harness.now < 130 + pause {
            harness.now += 1;
            let mut beat = heartbeat(harness.now, "alerting", &[&open]);
            (beat.system, beat.system_aliases) = (Some("prod".to_owned()), vec!["sys".to_owned()]);
            beat.monitor.instance = "j".to_owned();
            let lines = harness.forward.heartbeat(&beat, at(harness.now));
            harness.record_lines(lines);
            harness.post(|_| OK);
        }
        let next = Event { system: Some("prod".to_owned()), ..event("a", 2, State::Firing) };
        let lines = harness.forward.handle_event(&next, "{}", at(harness.now));
        harness.record_lines(lines);
        harness.post(|_| OK);
        let quiet = harness.all_keys().iter().filter(|key| key.starts_with("quiet.")).count();
        assert_eq!(quiet, reported, "{:?}", harness.all_keys());
        let alerts = harness.alerts();
        let mut of_peer = alerts.iter().filter(|(_, name, _)| name == "META_001/critical");
        assert!(of_peer.all(|(at, _, end)| *end == wall(at + 300)), "it never ended: {alerts:?}");
    }
}

#[test]
fn host_suspend_causes_no_false_alert() {
    for watched in [true, false] {
        let mut harness = Harness::new(&[ReceiverKind::Webhook]);
        harness.run(10, &[], |_| OK);
        // The forwarder's host was suspended for 50 seconds.
        harness.now = 60;
        harness.post(|_| OK);
        assert_eq!(harness.all_keys(), Vec::<String>::new(), "{:?}", harness.lines);
        for second in 61..=65 {
            harness.now = second;
            if watched {
                harness.heartbeat("ok", &[]);
            }
            harness.post(|_| OK);
        }
        assert_eq!(harness.all_keys().len(), usize::from(!watched), "{:?}", harness.lines);
    }
}

#[test]
fn missing_heartbeat_alert_eventually_replaces_open_alerts() {
    let rules = ForwardRules { only_firing: false, keep: Duration::from_secs(10 * MINUTE) };
    let mut harness = Harness::with(&[ReceiverKind::Alertmanager, ReceiverKind::Webhook], rules);
    let open = event("a", 1, State::Firing);
    harness.event("a", 1, State::Firing);
    harness.run(20, &[&open], |_| OK);
    // The watcher stops.
    while harness.now < 15 * MINUTE {
        harness.now += 1;
        harness.post(|_| OK);
    }
    let alerts = harness.alerts();
    let first = alerts.iter().find(|(_, name, _)| name == "MetawatchQuiet/critical").expect("the alert");
    assert!((30..45).contains(&first.0), "{first:?}");
    let of_peer = |(_, name, _): &&(u64, String, String)| name == "META_001/critical";
    let ends: Vec<_> = alerts.iter().filter(of_peer).collect();
    let ahead = |(at, _, end): &&&(u64, String, String)| *end == wall(at + 300);
    let last_ahead = ends.iter().filter(ahead).map(|(at, ..)| *at).max().unwrap();
    assert!((540..=620).contains(&last_ahead), "{last_ahead}");
    assert!(ends.iter().any(|(at, _, end)| *end == wall(*at) && (615..=625).contains(at)), "{ends:?}");
    assert_eq!(harness.keys(), ["a.1", "a.1.resolved.1795380842000"]);
    assert!(harness.all_keys()[1].starts_with("quiet.sys.firing."), "{:?}", harness.all_keys());
    // A watcher is active again, and the peer is still down.
    harness.posts.clear();
    harness.run(15 * MINUTE + 10, &[&open], |_| OK);
    let alerts = harness.alerts();
    assert!(
        alerts.iter().any(|(at, name, end)| name == "MetawatchQuiet/critical" && *end == wall(*at)),
        "{alerts:?}"
    );
    assert!(
        harness.all_keys().last().unwrap().starts_with("quiet.sys.resolved."),
        "{:?}",
        harness.all_keys()
    );
    assert!(
        alerts.iter().any(|(at, name, end)| name == "META_001/critical" && *end == wall(at + 300)),
        "it is open again: {alerts:?}"
    );
    assert_eq!(harness.keys(), ["a.1", "a.1.1795381124000"], "a webhook knows the first key");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn silent_system_is_forgotten_after_one_day() {
    let rules = ForwardRules { only_firing: false, keep: Duration::from_secs(MINUTE) };
    let mut harness = Harness::with(&[ReceiverKind::Webhook], rules);
    harness.run(10, &[], |_| OK);
    let day = 24 * 60 * MINUTE;
    // The same watcher was restarted with --system, or another system uses the same subjects.
    for renamed in (11..day + 30).step_by(2) {
        harness.now = renamed;
        let mut beat = heartbeat(harness.now, "ok", &[]);
        (beat.system, beat.monitor.instance) = (Some("prod".to_owned()), "j".to_owned());
        let lines = harness.forward.heartbeat(&beat, at(harness.now));
        harness.record_lines(lines);
        harness.post(|_| OK);
    }
    let keys = harness.all_keys();
    assert_eq!(keys.len(), 2, "{keys:?}");
    assert!(
        keys[0].starts_with("quiet.sys.firing.") && keys[1].starts_with("quiet.sys.resolved."),
        "{keys:?}"
    );
    assert!((day..day + 15).contains(&harness.posts[1].0), "{}", harness.posts[1].0);
    assert!(harness.lines.iter().any(|line| line.contains("renamed or removed")), "{:?}", harness.lines);
}

#[test]
fn heartbeats_are_not_reported_missing_if_subscription_is_denied() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.forward.are_heartbeats_denied = true;
    for heard in [false, true] {
        if heard {
            // The user is granted permission to subscribe to heartbeats.
            harness.heartbeat("ok", &[]);
        }
        for _ in 0..60 {
            harness.now += 1;
            harness.post(|_| OK);
        }
        assert_eq!(harness.all_keys().len(), usize::from(heard), "{:?}", harness.all_keys());
        assert_eq!(harness.forward.next_wake(at(harness.now)).is_some(), heard);
    }
}

impl Harness {
    /// Runs until second `until`, with one heartbeat per second from each system.
    fn run_with_systems(&mut self, until: u64, systems: &[&str]) {
        while self.now < until {
            self.now += 1;
            for system in systems {
                let mut beat = heartbeat(self.now, "ok", &[]);
                beat.groups = vec![event("a", 1, State::Firing).group];
                beat.groups[0].leader = Some("s1".to_owned());
                (beat.system, beat.monitor.instance) = (Some((*system).to_owned()), (*system).to_owned());
                let lines = self.forward.heartbeat(&beat, at(self.now));
                self.record_lines(lines);
            }
            self.post(|_| OK);
        }
    }
}

#[test]
fn restarted_forwarder_pages_if_watcher_stopped_meanwhile() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.run_with_systems(10, &["one", "two"]);
    assert_eq!(harness.forward.revision(), 2, "each new system is saved, and not each heartbeat");
    harness.restart(&[ReceiverKind::Webhook], 5);
    harness.run_with_systems(60, &["one"]);
    harness.run_with_systems(70, &["one", "two"]);
    assert_eq!(harness.all_keys(), ["quiet.two.firing.1795380232000", "quiet.two.resolved.1795380232000"]);
}

#[test]
fn forwarders_share_id_of_missing_heartbeat_alert() {
    let keys = [0, 3].map(|delay| {
        let mut harness = Harness::new(&[ReceiverKind::Webhook]);
        for sent in [1, 30] {
            harness.run_with_systems(sent + delay, &[]);
            harness.forward.heartbeat(&heartbeat(sent, "ok", &[]), at(harness.now));
        }
        harness.run_with_systems(60, &[]);
        harness.all_keys()
    });
    assert_eq!(keys[0], keys[1]);
    assert!(keys[0].len() == 3 && keys[0][0] != keys[0][2], "{keys:?}");
}

impl Harness {
    /// Sets the connection status, and runs until second `until` without heartbeats.
    fn run_without_heartbeats(&mut self, connection: ConnectionStatus, until: u64) {
        self.forward.set_connection_status(connection, at(self.now));
        while self.now < until {
            self.now += 1;
            self.post(|_| OK);
        }
    }

    fn summaries(&self) -> Vec<String> {
        let summary = |(_, post): &(u64, Post)| {
            serde_json::from_str::<Value>(&post.body).unwrap()["summary"].to_string()
        };
        self.posts.iter().map(summary).collect()
    }
}

#[test]
fn alert_summary_is_updated_when_connection_status_changes() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.forward.set_host("nats-2");
    harness.run(10, &[], |_| OK);
    harness.run_without_heartbeats(ConnectionStatus::Lost, 40);
    harness.run_without_heartbeats(ConnectionStatus::Up, 60);
    harness.run(70, &[], |_| OK);
    let (summaries, keys) = (harness.summaries(), harness.all_keys());
    let expected_text = [
        "the forwarder on nats-2 cannot reach any NATS server. All may be down",
        "No heartbeats from any watcher",
        "have resumed",
        "have resumed",
    ];
    assert!(
        summaries.len() == 4
            && summaries
                .iter()
                .zip(expected_text)
                .all(|(summaries, expected_text)| summaries.contains(expected_text)),
        "{summaries:?}"
    );
    // The resolution is repeated with a new idempotency key, because another forwarder may have posted it
    // before our updated alert.
    assert!(keys[0] != keys[1] && keys[2] != keys[3], "{keys:?}");
}

#[test]
fn rejected_credentials_alert_updates_if_servers_fail() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.run(10, &[], |_| OK);
    harness.run_without_heartbeats(ConnectionStatus::Lost, 11);
    harness.run_without_heartbeats(ConnectionStatus::Rejected(Rejection::ByAll), 30);
    harness.run_without_heartbeats(ConnectionStatus::Rejected(Rejection::BySome), 40);
    harness.run_without_heartbeats(ConnectionStatus::Lost, 50);
    let expected = [
        (
            20,
            "monitoring is down. NATS rejected the credentials of the forwarder",
            "cannot tell whether any server is down",
        ),
        (35, "some servers are unreachable, and the rest rejected", "check the unreachable servers"),
        (45, "cannot reach any NATS server", "check that the NATS servers"),
    ];
    assert_eq!(harness.posts.len(), expected.len(), "{:?}", harness.summaries());
    for ((at, post), (due, summary, advice)) in harness.posts.iter().zip(expected) {
        let message = serde_json::to_value(Message::of(&post.body)).unwrap();
        assert_eq!((*at, message["check"].as_str()), (due, Some("MetawatchQuiet")));
        assert!(
            message["summary"].to_string().contains(summary)
                && message["advice"].to_string().contains(advice),
            "{}",
            post.body
        );
    }
}

#[test]
fn alert_explains_that_watcher_credentials_were_rejected() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.run(10, &[], |_| OK);
    let blind = heartbeat(harness.now, "unknown", &[]);
    harness
        .forward
        .heartbeat(&Heartbeat { credentials_rejected: Some(Rejection::ByAll), ..blind }, at(harness.now));
    harness.run_without_heartbeats(ConnectionStatus::Up, 200);
    let summaries = harness.summaries();
    assert!(
        summaries.len() == 1 && summaries[0].contains("rejected the credentials of the watcher"),
        "{summaries:?}"
    );
}

#[test]
fn advice_for_blind_watcher_mentions_stalled_storage() {
    let message = Message::of(r#"{"type":"io.metawatch.forward.v1.quiet","state":"firing"}"#);
    assert!(serde_json::to_value(message).unwrap()["advice"].to_string().contains("stalled storage"));
}

#[test]
fn flapping_connection_neither_delays_nor_repeats_page() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.run(10, &[], |_| OK);
    while harness.now < 100 {
        harness.forward.set_connection_status(ConnectionStatus::Lost, at(harness.now));
        harness.run_without_heartbeats(ConnectionStatus::Up, harness.now + 2);
    }
    assert_eq!(harness.posts.iter().map(|(at, _)| *at).collect::<Vec<_>>(), [20]);
}

#[test]
fn alert_reopens_after_forged_resolution() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.forward.router.receivers[0].audience = ReceiverAudience::Pager;
    let open = event("a", 1, State::Firing);
    harness.event("a", 1, State::Firing);
    harness.run(10, &[&open], |_| OK);
    harness.event("a", 9_999, State::Resolved);
    harness.run(14, &[&open], |_| OK);
    harness.event("a", 2, State::Resolved);
    harness.run(20, &[], |_| OK);
    let state = |(_, post): &(u64, Post)| serde_json::from_str::<Value>(&post.body).unwrap()["state"].clone();
    assert_eq!(
        harness.posts.iter().map(state).collect::<Vec<_>>(),
        ["firing", "resolved", "firing", "resolved"]
    );
    assert_eq!(
        harness.keys().into_iter().collect::<BTreeSet<_>>().len(),
        4,
        "receivers drop a key that they know"
    );
}

#[test]
fn page_about_rejected_credentials_keeps_the_hosts_first_label() {
    use crate::base::rejection::Rejection;
    use crate::forward::notification::{HeartbeatGap, Notification};
    use crate::forward::silence_cause::{ConnectionStatus, SilenceCause};

    for (rejection, system) in
        Rejection::ALL.into_iter().flat_map(|it| [(it, "prod"), (it, "production-europe-west")])
    {
        let gap = HeartbeatGap { system: None, name: system.into(), after_ms: 0, removed: Vec::new() };
        let (cause, now) =
            (SilenceCause::NoHeartbeats(ConnectionStatus::Rejected(rejection)), Stamp::new(0, 0));
        let page = Notification::of_quiet(gap, cause, "nats-prod-euw1-02.internal.example.com", now, now);
        let summary = page.summary();
        assert!(summary.contains("nats-prod-euw1-02") && !summary.contains('…'), "{summary}");
        assert_eq!(summary.contains("unreachable"), rejection == Rejection::BySome, "{summary}");
    }
}

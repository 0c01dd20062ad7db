//! Systems that fall silent.

use std::collections::BTreeSet;

use super::*;
use crate::base::rejection::Rejection;
use crate::publish::event::heartbeat::ListDetails;
use crate::tools::forward::LinkState;

#[test]
fn a_watcher_that_is_heard_again_under_another_system_id_is_missed_no_more() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.run(10, &[], |_| OK);
    while stage.now < 40 {
        stage.now += 1;
        stage.post(|_| OK);
    }
    assert_eq!(stage.all_keys().len(), 1, "{:?}", stage.all_keys());
    // Meanwhile it has met another watcher and uses its id.
    let beat = Heartbeat { system: Some("prod".to_owned()), ..heartbeat(stage.now, "ok", &[]) };
    let lines = stage.forward.heartbeat(&beat, at(stage.now));
    stage.tell(lines);
    stage.post(|_| OK);
    let keys = stage.all_keys();
    assert!(keys.len() == 2 && keys[1].starts_with("quiet.sys.resolved."), "{keys:?}");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn invented_systems_that_fall_silent_have_a_limit() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    for second in 0..1_200 {
        stage.now = second;
        let mut beat = heartbeat(second, "ok", &[]);
        (beat.system, beat.monitor.instance) = (Some(format!("s{second}")), format!("i{second}"));
        let lines = stage.forward.heartbeat(&beat, at(second));
        stage.tell(lines);
        stage.post(|_| OK);
    }
    assert_eq!(stage.forward.systems.iter().count(), 1_000);
}

#[test]
fn a_system_that_was_renamed_is_missed_only_until_it_is_heard_and_its_alerts_go_on() {
    for (pause, reported) in [(2, 0), (60, 2)] {
        let mut stage = Stage::new(&[ReceiverKind::Webhook, ReceiverKind::Alertmanager]);
        let open = event("a", 1, State::Firing);
        stage.event("a", 1, State::Firing);
        stage.run(10, &[&open], |_| OK);
        while stage.now < 10 + pause {
            stage.now += 1;
            stage.post(|_| OK);
        }
        // All watchers were restarted with --system.
        while stage.now < 130 + pause {
            stage.now += 1;
            let mut beat = heartbeat(stage.now, "alerting", &[&open]);
            (beat.system, beat.system_aliases) = (Some("prod".to_owned()), vec!["sys".to_owned()]);
            beat.monitor.instance = "j".to_owned();
            let lines = stage.forward.heartbeat(&beat, at(stage.now));
            stage.tell(lines);
            stage.post(|_| OK);
        }
        let next = AlertEvent { system: Some("prod".to_owned()), ..event("a", 2, State::Firing) };
        let lines = stage.forward.handle_event(&next, "{}", at(stage.now));
        stage.tell(lines);
        stage.post(|_| OK);
        let quiet = stage.all_keys().iter().filter(|key| key.starts_with("quiet.")).count();
        assert_eq!(quiet, reported, "{:?}", stage.all_keys());
        let alerts = stage.alerts();
        let mut of_peer = alerts.iter().filter(|(_, name, _)| name == "META_001/critical");
        assert!(of_peer.all(|(at, _, end)| *end == wall(at + 300)), "it never ended: {alerts:?}");
    }
}

#[test]
fn whoever_stood_still_waits_for_what_came_meanwhile_before_a_heartbeat_is_missed() {
    for watched in [true, false] {
        let mut stage = Stage::new(&[ReceiverKind::Webhook]);
        stage.run(10, &[], |_| OK);
        // The host slept.
        stage.now = 60;
        stage.post(|_| OK);
        assert_eq!(stage.all_keys(), Vec::<String>::new(), "{:?}", stage.lines);
        for second in 61..=65 {
            stage.now = second;
            if watched {
                stage.heartbeat("ok", &[]);
            }
            stage.post(|_| OK);
        }
        assert_eq!(stage.all_keys().len(), usize::from(!watched), "{:?}", stage.lines);
    }
}

#[test]
fn when_nobody_watches_that_is_an_alert_and_open_ones_stay_open_for_a_while() {
    let rules = ForwardRules { only_firing: false, keep: Duration::from_secs(10 * MINUTE) };
    let mut stage = Stage::with(&[ReceiverKind::Alertmanager, ReceiverKind::Webhook], rules);
    let open = event("a", 1, State::Firing);
    stage.event("a", 1, State::Firing);
    stage.run(20, &[&open], |_| OK);
    // The watcher stops.
    while stage.now < 15 * MINUTE {
        stage.now += 1;
        stage.post(|_| OK);
    }
    let alerts = stage.alerts();
    let first = alerts.iter().find(|(_, name, _)| name == "MetawatchQuiet/critical").expect("the alert");
    assert!((30..45).contains(&first.0), "{first:?}");
    let of_peer = |(_, name, _): &&(u64, String, String)| name == "META_001/critical";
    let ends: Vec<_> = alerts.iter().filter(of_peer).collect();
    let ahead = |(at, _, end): &&&(u64, String, String)| *end == wall(at + 300);
    let last_ahead = ends.iter().filter(ahead).map(|(at, ..)| *at).max().unwrap();
    assert!((540..=620).contains(&last_ahead), "{last_ahead}");
    assert!(ends.iter().any(|(at, _, end)| *end == wall(*at) && (615..=625).contains(at)), "{ends:?}");
    assert_eq!(stage.keys(), ["a.1", "a.1.resolved.1795380842000"]);
    assert!(stage.all_keys()[1].starts_with("quiet.sys.firing."), "{:?}", stage.all_keys());
    // A watcher is active again, and the peer is still down.
    stage.posts.clear();
    stage.run(15 * MINUTE + 10, &[&open], |_| OK);
    let alerts = stage.alerts();
    assert!(
        alerts.iter().any(|(at, name, end)| name == "MetawatchQuiet/critical" && *end == wall(*at)),
        "{alerts:?}"
    );
    assert!(stage.all_keys().last().unwrap().starts_with("quiet.sys.resolved."), "{:?}", stage.all_keys());
    assert!(
        alerts.iter().any(|(at, name, end)| name == "META_001/critical" && *end == wall(at + 300)),
        "it is open again: {alerts:?}"
    );
    assert_eq!(stage.keys(), ["a.1", "a.1.1795381124000"], "a webhook knows the first key");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn a_system_that_got_another_name_is_not_missed_for_ever() {
    let rules = ForwardRules { only_firing: false, keep: Duration::from_secs(MINUTE) };
    let mut stage = Stage::with(&[ReceiverKind::Webhook], rules);
    stage.run(10, &[], |_| OK);
    let day = 24 * 60 * MINUTE;
    // The same watcher was restarted with --system, or another system uses the same subjects.
    for renamed in (11..day + 30).step_by(2) {
        stage.now = renamed;
        let mut beat = heartbeat(stage.now, "ok", &[]);
        (beat.system, beat.monitor.instance) = (Some("prod".to_owned()), "j".to_owned());
        let lines = stage.forward.heartbeat(&beat, at(stage.now));
        stage.tell(lines);
        stage.post(|_| OK);
    }
    let keys = stage.all_keys();
    assert_eq!(keys.len(), 2, "{keys:?}");
    assert!(
        keys[0].starts_with("quiet.sys.firing.") && keys[1].starts_with("quiet.sys.resolved."),
        "{keys:?}"
    );
    assert!((day..day + 15).contains(&stage.posts[1].0), "{}", stage.posts[1].0);
    assert!(stage.lines.iter().any(|line| line.contains("renamed or removed")), "{:?}", stage.lines);
}

#[test]
fn without_the_right_to_hear_heartbeats_none_is_missing_until_one_arrives() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.forward.deaf = true;
    for heard in [false, true] {
        if heard {
            // The permission was given.
            stage.heartbeat("ok", &[]);
        }
        for _ in 0..60 {
            stage.now += 1;
            stage.post(|_| OK);
        }
        assert_eq!(stage.all_keys().len(), usize::from(heard), "{:?}", stage.all_keys());
        assert_eq!(stage.forward.next_wake(at(stage.now)).is_some(), heard);
    }
}

impl Stage {
    /// Runs until this time with a heartbeat a second of each of these systems, each with its meta leader.
    fn hear(&mut self, until: u64, systems: &[(Option<&str>, &str)]) {
        while self.now < until {
            self.now += 1;
            for (system, leader) in systems {
                let mut beat = heartbeat(self.now, "ok", &[]);
                beat.groups = vec![event("a", 1, State::Firing).group];
                beat.groups[0].leader = Some((*leader).to_owned());
                (beat.system, beat.monitor.instance) = (system.map(str::to_owned), format!("{system:?}"));
                let lines = self.forward.heartbeat(&beat, at(self.now));
                self.tell(lines);
            }
            self.post(|_| OK);
        }
    }
}

#[test]
fn a_system_that_loses_its_watcher_during_a_restart_is_missed() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.hear(10, &[(Some("one"), "s1"), (Some("two"), "s1")]);
    assert_eq!(stage.forward.revision(), 2, "each new system is saved, and not each heartbeat");
    stage.restart(&[ReceiverKind::Webhook], 5);
    stage.hear(60, &[(Some("one"), "s1")]);
    stage.hear(70, &[(Some("one"), "s1"), (Some("two"), "s1")]);
    assert_eq!(stage.all_keys(), ["quiet.two.firing.1795380232000", "quiet.two.resolved.1795380232000"]);
}

#[test]
fn two_forwarders_post_a_silence_under_the_same_key() {
    let keys = [0, 3].map(|delay| {
        let mut stage = Stage::new(&[ReceiverKind::Webhook]);
        for sent in [1, 30] {
            stage.hear(sent + delay, &[]);
            stage.forward.heartbeat(&heartbeat(sent, "ok", &[]), at(stage.now));
        }
        stage.hear(60, &[]);
        stage.all_keys()
    });
    assert_eq!(keys[0], keys[1]);
    assert!(keys[0].len() == 3 && keys[0][0] != keys[0][2], "{keys:?}");
}

#[test]
fn sidecars_that_are_replaced_one_by_one_are_not_missed_but_another_system_is() {
    let (old, new, other) = ((None, "s1"), (Some("sys"), "s1"), (Some("sys"), "n7"));
    for (first, second, missed) in [(old, new, 0), (new, old, 0), (old, other, 1)] {
        for restarts in [false, true] {
            let mut stage = Stage::new(&[ReceiverKind::Webhook]);
            stage.hear(10, &[first]);
            stage.hear(100, &[first, second]);
            assert_eq!(stage.lines.len(), missed, "{:?}", stage.lines);
            if restarts {
                stage.restart(&[ReceiverKind::Webhook], 1);
            }
            stage.hear(200, &[second]);
            assert_eq!(stage.all_keys().len(), missed, "{first:?} {second:?} {restarts}");
            stage.hear(300, &[]);
            assert_eq!(stage.all_keys().len(), missed + 1, "{first:?} {second:?} {restarts}");
        }
    }
}

impl Stage {
    /// Changes the connection, and passes the time without heartbeats.
    fn hear_nothing(&mut self, link: LinkState, until: u64) {
        self.forward.set_link(link, at(self.now));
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
fn without_a_connection_no_server_can_be_reached_and_with_one_nobody_watches() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.forward.set_host("nats-2");
    stage.run(10, &[], |_| OK);
    stage.hear_nothing(LinkState::Lost, 40);
    stage.hear_nothing(LinkState::Up, 60);
    stage.run(70, &[], |_| OK);
    let (said, keys) = (stage.summaries(), stage.all_keys());
    let words = [
        "the forwarder on nats-2 cannot reach any NATS server. All may be down",
        "No heartbeats from any watcher",
        "have resumed",
        "have resumed",
    ];
    assert!(said.len() == 4 && said.iter().zip(words).all(|(said, words)| said.contains(words)), "{said:?}");
    // Another forwarder may have posted the end before the second beginning.
    assert!(keys[0] != keys[1] && keys[2] != keys[3], "{keys:?}");
}

#[test]
fn rejected_credentials_page_on_time_and_hide_no_outage() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.run(10, &[], |_| OK);
    stage.hear_nothing(LinkState::Lost, 11);
    stage.hear_nothing(LinkState::Rejected(Rejection::ByAll), 30);
    stage.hear_nothing(LinkState::Rejected(Rejection::BySome), 40);
    stage.hear_nothing(LinkState::Lost, 50);
    let expected = [
        (
            20,
            "monitoring is down. NATS rejected the credentials of the forwarder",
            "cannot tell whether any server is down",
        ),
        (35, "some servers are unreachable, and the rest rejected", "check the unreachable servers"),
        (45, "cannot reach any NATS server", "check that the NATS servers"),
    ];
    assert_eq!(stage.posts.len(), expected.len(), "{:?}", stage.summaries());
    for ((at, post), (due, summary, advice)) in stage.posts.iter().zip(expected) {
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
fn a_rejected_watcher_is_still_named_after_its_last_heartbeat() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.run(10, &[], |_| OK);
    let blind = heartbeat(stage.now, "unknown", &[]);
    let details = ListDetails { credentials_rejected: Some(Rejection::ByAll), ..ListDetails::default() };
    stage.forward.heartbeat_with_details(&blind, &details, at(stage.now));
    stage.hear_nothing(LinkState::Up, 200);
    let said = stage.summaries();
    assert!(said.len() == 1 && said[0].contains("rejected the credentials of the watcher"), "{said:?}");
}

#[test]
fn a_connection_that_comes_and_goes_neither_delays_the_page_nor_repeats_it() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.run(10, &[], |_| OK);
    while stage.now < 100 {
        stage.forward.set_link(LinkState::Lost, at(stage.now));
        stage.hear_nothing(LinkState::Up, stage.now + 2);
    }
    assert_eq!(stage.posts.iter().map(|(at, _)| *at).collect::<Vec<_>>(), [20]);
}

#[test]
fn a_forged_end_pages_again_and_the_real_end_arrives() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.forward.set_audience(0, ReceiverAudience::Pager);
    let open = event("a", 1, State::Firing);
    stage.event("a", 1, State::Firing);
    stage.run(10, &[&open], |_| OK);
    stage.event("a", 9_999, State::Resolved);
    stage.run(14, &[&open], |_| OK);
    stage.event("a", 2, State::Resolved);
    stage.run(20, &[], |_| OK);
    let state = |(_, post): &(u64, Post)| serde_json::from_str::<Value>(&post.body).unwrap()["state"].clone();
    assert_eq!(
        stage.posts.iter().map(state).collect::<Vec<_>>(),
        ["firing", "resolved", "firing", "resolved"]
    );
    assert_eq!(
        stage.keys().into_iter().collect::<BTreeSet<_>>().len(),
        4,
        "receivers drop a key that they know"
    );
}

//! Tests of the state that a forwarder restores after a restart.

use super::*;

impl Harness {
    /// Replaces the forwarder, `after` seconds later, with a new one that has the saved state and these
    /// receivers.
    pub(super) fn restart(&mut self, kinds: &[ReceiverKind], after: u64) {
        let saved = serde_json::to_string(&self.forward.save()).expect("JSON");
        self.now += after;
        let receivers =
            kinds.iter().enumerate().map(|(number, kind)| Receiver::new(*kind, format!("receiver {number}")));
        self.forward = Forward::new(receivers.collect(), self.forward.rules.clone(), at(self.now));
        let lines = self.forward.restore(serde_json::from_str(&saved).expect("what was saved"), at(self.now));
        self.record_lines(lines);
    }
}

const BOTH: [ReceiverKind; 2] = [ReceiverKind::Webhook, ReceiverKind::Alertmanager];

#[test]
fn undelivered_events_are_sent_once_in_order() {
    let mut harness = Harness::new(&BOTH);
    harness.event("a", 1, State::Firing);
    harness.post(|_| OK);
    harness.event("a", 2, State::Firing);
    harness.event("b", 1, State::Suspected);
    harness.event("b", 2, State::Firing);
    harness.event("b", 3, State::Resolved);
    let open = event("a", 2, State::Firing);
    harness.run(1_800, &[&open], |_| down());
    harness.restart(&BOTH, 60);
    harness.posts.clear();
    harness.run(3_600, &[&open], |_| down());
    harness.restart(&BOTH, 1);
    harness.posts.clear();
    harness.run(harness.now + 120, &[&open], |_| OK);
    assert_eq!(harness.keys(), ["a.2", "b.1", "b.2", "b.3"]);
    let ends: Vec<_> = harness.alerts();
    assert!(
        ends.iter().any(|(_, name, end)| name == "META_001/critical" && *end == wall(0)),
        "b is over: {ends:?}"
    );
    assert!(harness.lines.iter().any(|line| line.contains("4 events from before the restart")));
    // Events that were received before the restart are still recognized as duplicates.
    harness.posts.clear();
    harness.event("a", 2, State::Firing);
    harness.event("b", 3, State::Resolved);
    harness.post(|_| OK);
    assert!(harness.keys().is_empty(), "{:?}", harness.keys());
}

#[test]
fn resolution_missed_while_down_is_sent() {
    let mut harness = Harness::new(&BOTH);
    harness.event("a", 1, State::Firing);
    harness.run(10, &[&event("a", 1, State::Firing)], |_| OK);
    assert_eq!(harness.keys(), ["a.1"]);
    harness.restart(&BOTH, 600);
    harness.posts.clear();
    let began = harness.now;
    harness.run(began + 20, &[], |_| OK);
    assert_eq!(harness.keys(), ["a.1.resolved.1795380836000"]);
    let last = harness.alerts().pop().expect("its end");
    assert_eq!(last.2, wall(began + 4), "with the second heartbeat that lists it no more");
}

#[test]
fn restored_alert_is_resent_to_alertmanager() {
    let mut harness = Harness::new(&BOTH);
    harness.event("a", 1, State::Firing);
    harness.post(|_| OK);
    harness.restart(&BOTH, 5);
    harness.posts.clear();
    harness.post(|_| OK);
    assert_eq!(harness.alerts(), [(5, "META_001/critical".to_owned(), wall(305))]);
    assert!(harness.keys().is_empty(), "a webhook knows it: {:?}", harness.keys());
}

#[test]
fn restored_alert_expires_without_watcher() {
    let mut harness = Harness::new(&BOTH);
    let open = event("a", 1, State::Firing);
    harness.event("a", 1, State::Firing);
    harness.run(10, &[&open], |_| OK);
    harness.restart(&BOTH, 5);
    harness.posts.clear();
    while harness.now < 120 * MINUTE {
        harness.now += 1;
        harness.post(|_| OK);
    }
    let alerts = harness.alerts();
    let last = alerts.iter().rfind(|(_, name, _)| name == "META_001/critical").expect("its end");
    assert_eq!(last.2, wall(15 + 60 * MINUTE), "an hour after the start: {last:?}");
}

#[test]
fn missing_heartbeat_alert_is_not_duplicated_after_restart() {
    let mut harness = Harness::new(&BOTH);
    harness.run(10, &[], |_| OK);
    for second in 11..60 {
        harness.now = second;
        harness.post(|_| OK);
    }
    assert_eq!(harness.all_keys().len(), 1, "{:?}", harness.all_keys());
    harness.restart(&BOTH, 10);
    for _ in 0..60 {
        harness.now += 1;
        harness.post(|_| OK);
    }
    assert_eq!(harness.all_keys().len(), 1, "{:?}", harness.all_keys());
    harness.run(harness.now + 4, &[], |_| OK);
    let keys = harness.all_keys();
    assert_eq!(keys.len(), 2, "{keys:?}");
    assert!(keys[1].starts_with("quiet.sys.resolved."), "{keys:?}");
}

#[test]
fn webhooks_on_same_host_keep_own_queues() {
    let harness_with = |paths: &[&str]| {
        let mut harness = Harness::new(&vec![ReceiverKind::Webhook; paths.len()]);
        for (number, path) in paths.iter().enumerate() {
            harness.forward.router.receivers[number].name = "webhook https://pager".to_owned();
            harness.forward.router.receivers[number].fingerprint = path.to_string();
        }
        harness
    };
    for (before, after, owed) in [
        (["up", "down"], ["down"].as_slice(), [0].as_slice()),
        (["up", "down"], &["down", "new", "up"], &[0]),
        (["up", "down"], &["renewed", "up"], &[0]),
        (["up", "down"], &["up"], &[]),
        (["", ""], &["up", "down"], &[1]),
        (["", ""], &["down"], &[0]),
    ] {
        let mut harness = harness_with(&before);
        harness.event("a", 1, State::Firing);
        harness.post(|post| if post.receiver == 0 { OK } else { down() });
        let mut next = harness_with(after);
        let lines = next.forward.restore(harness.forward.save(), at(0));
        next.post(|_| OK);
        let to: Vec<usize> = next.posts.iter().map(|(_, post)| post.receiver).collect();
        assert_eq!(to, owed, "{before:?} {after:?}");
        let dropped =
            lines.iter().any(|line| line.text.contains("dropping 1 queued events for webhook https://pager"));
        assert_eq!(dropped, owed.is_empty());
    }
}

#[test]
fn missing_heartbeat_alert_resolves_after_system_rename() {
    let mut harness = Harness::new(&BOTH);
    harness.run(10, &[], |_| OK);
    while harness.now < 60 {
        harness.now += 1;
        harness.post(|_| OK);
    }
    harness.restart(&BOTH, 10);
    let mut beat = heartbeat(harness.now, "ok", &[]);
    (beat.system, beat.system_aliases) = (Some("prod".to_owned()), vec!["sys".to_owned()]);
    let lines = harness.forward.heartbeat(&beat, at(harness.now));
    harness.record_lines(lines);
    harness.post(|_| OK);
    let keys = harness.all_keys();
    assert!(keys.len() == 2 && keys[1].starts_with("quiet.sys.resolved."), "{keys:?}");
}

#[test]
fn pagerduty_gets_resolutions_but_no_warnings() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    for (incident, seq, state, severity) in [
        ("planned", 1, State::Firing, Severity::Warning),
        ("planned", 2, State::Resolved, Severity::Warning),
        ("overdue", 1, State::Firing, Severity::Warning),
        ("overdue", 2, State::Firing, Severity::Critical),
        ("overdue", 4, State::Suspected, Severity::Warning),
        ("overdue", 5, State::Resolved, Severity::Warning),
    ] {
        harness.restart(&[ReceiverKind::Webhook], 1);
        harness.forward.router.receivers[0].audience = ReceiverAudience::Pager;
        harness.forward.handle_event(
            &Event { severity, ..event(incident, seq, state) },
            "{}",
            at(harness.now),
        );
        harness.post(|_| OK);
    }
    assert_eq!(harness.keys(), ["overdue.2", "overdue.5"]);
}

#[test]
fn only_undelivered_resolutions_are_resent() {
    for (answer, ends) in [(OK, 0), (down(), 1)] {
        let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
        harness.event("a", 1, State::Firing);
        harness.post(|_| OK);
        harness.event("a", 2, State::Resolved);
        harness.post(|_| answer.clone());
        harness.restart(&[ReceiverKind::Alertmanager], 30);
        harness.posts.clear();
        harness.post(|_| OK);
        assert_eq!(harness.alerts().len(), ends, "{answer:?}");
    }
}

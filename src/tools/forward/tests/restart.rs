//! What a restarted forwarder continues with.

use super::*;

impl Stage {
    /// Ends the process and starts another one with the saved state and these receivers.
    pub(super) fn restart(&mut self, kinds: &[ReceiverKind], after: u64) {
        let saved = serde_json::to_string(&self.forward.save()).expect("JSON");
        self.now += after;
        let receivers = kinds.iter().enumerate().map(|(number, kind)| (*kind, format!("receiver {number}")));
        self.forward = Forward::new(receivers.collect(), self.forward.rules.clone(), at(self.now));
        let lines = self.forward.restore(serde_json::from_str(&saved).expect("what was saved"), at(self.now));
        self.tell(lines);
    }
}

const BOTH: [ReceiverKind; 2] = [ReceiverKind::Webhook, ReceiverKind::Alertmanager];

#[test]
fn what_had_not_arrived_is_posted_after_a_restart_in_order_and_nothing_twice() {
    let mut stage = Stage::new(&BOTH);
    stage.event("a", 1, State::Firing);
    stage.post(|_| OK);
    stage.event("a", 2, State::Firing);
    stage.event("b", 1, State::Suspected);
    stage.event("b", 2, State::Firing);
    stage.event("b", 3, State::Resolved);
    let open = event("a", 2, State::Firing);
    stage.run(1_800, &[&open], |_| down());
    stage.restart(&BOTH, 60);
    stage.posts.clear();
    stage.run(3_600, &[&open], |_| down());
    stage.restart(&BOTH, 1);
    stage.posts.clear();
    stage.run(stage.now + 120, &[&open], |_| OK);
    assert_eq!(stage.keys(), ["a.2", "b.1", "b.2", "b.3"]);
    let ends: Vec<_> = stage.alerts();
    assert!(
        ends.iter().any(|(_, name, end)| name == "META_001/critical" && *end == wall(0)),
        "b is over: {ends:?}"
    );
    assert!(stage.lines.iter().any(|line| line.contains("4 events from before the restart")));
    // Events that were received before the restart are no news.
    stage.posts.clear();
    stage.event("a", 2, State::Firing);
    stage.event("b", 3, State::Resolved);
    stage.post(|_| OK);
    assert!(stage.keys().is_empty(), "{:?}", stage.keys());
}

#[test]
fn what_ended_while_nobody_forwarded_is_told_to_all_that_knew_of_it() {
    let mut stage = Stage::new(&BOTH);
    stage.event("a", 1, State::Firing);
    stage.run(10, &[&event("a", 1, State::Firing)], |_| OK);
    assert_eq!(stage.keys(), ["a.1"]);
    stage.restart(&BOTH, 600);
    stage.posts.clear();
    let began = stage.now;
    stage.run(began + 20, &[], |_| OK);
    assert_eq!(stage.keys(), ["a.1.resolved.1795380836000"]);
    let last = stage.alerts().pop().expect("its end");
    assert_eq!(last.2, wall(began + 4), "with the second heartbeat that lists it no more");
}

#[test]
fn an_open_alert_goes_on_at_an_alertmanager_before_anything_is_heard() {
    let mut stage = Stage::new(&BOTH);
    stage.event("a", 1, State::Firing);
    stage.post(|_| OK);
    stage.restart(&BOTH, 5);
    stage.posts.clear();
    stage.post(|_| OK);
    assert_eq!(stage.alerts(), [(5, "META_001/critical".to_owned(), wall(305))]);
    assert!(stage.keys().is_empty(), "a webhook knows it: {:?}", stage.keys());
}

#[test]
fn an_open_alert_is_not_kept_for_ever_when_no_watcher_comes_back_after_a_restart() {
    let mut stage = Stage::new(&BOTH);
    let open = event("a", 1, State::Firing);
    stage.event("a", 1, State::Firing);
    stage.run(10, &[&open], |_| OK);
    stage.restart(&BOTH, 5);
    stage.posts.clear();
    while stage.now < 120 * MINUTE {
        stage.now += 1;
        stage.post(|_| OK);
    }
    let alerts = stage.alerts();
    let last = alerts.iter().rfind(|(_, name, _)| name == "META_001/critical").expect("its end");
    assert_eq!(last.2, wall(15 + 60 * MINUTE), "an hour after the start: {last:?}");
}

#[test]
fn that_nobody_watches_ends_after_a_restart_and_is_not_told_twice() {
    let mut stage = Stage::new(&BOTH);
    stage.run(10, &[], |_| OK);
    for second in 11..60 {
        stage.now = second;
        stage.post(|_| OK);
    }
    assert_eq!(stage.all_keys().len(), 1, "{:?}", stage.all_keys());
    stage.restart(&BOTH, 10);
    for _ in 0..60 {
        stage.now += 1;
        stage.post(|_| OK);
    }
    assert_eq!(stage.all_keys().len(), 1, "{:?}", stage.all_keys());
    stage.run(stage.now + 4, &[], |_| OK);
    let keys = stage.all_keys();
    assert_eq!(keys.len(), 2, "{keys:?}");
    assert!(keys[1].starts_with("quiet.sys.resolved."), "{keys:?}");
}

#[test]
fn a_webhook_keeps_its_queue_whatever_happens_to_others_on_its_host() {
    let stage_of = |paths: &[&str]| {
        let mut stage = Stage::new(&vec![ReceiverKind::Webhook; paths.len()]);
        for (number, path) in paths.iter().enumerate() {
            stage.forward.receivers[number].name = "webhook https://pager".to_owned();
            stage.forward.identify(number, path);
        }
        stage
    };
    for (before, after, owed) in [
        (["up", "down"], ["down"].as_slice(), [0].as_slice()),
        (["up", "down"], &["down", "new", "up"], &[0]),
        (["up", "down"], &["renewed", "up"], &[0]),
        (["up", "down"], &["up"], &[]),
        (["", ""], &["up", "down"], &[1]),
        (["", ""], &["down"], &[0]),
    ] {
        let mut stage = stage_of(&before);
        stage.event("a", 1, State::Firing);
        stage.post(|post| if post.receiver == 0 { OK } else { down() });
        let mut next = stage_of(after);
        let lines = next.forward.restore(stage.forward.save(), at(0));
        next.post(|_| OK);
        let to: Vec<usize> = next.posts.iter().map(|(_, post)| post.receiver).collect();
        assert_eq!(to, owed, "{before:?} {after:?}");
        let dropped =
            lines.iter().any(|line| line.text.contains("dropping 1 queued events for webhook https://pager"));
        assert_eq!(dropped, owed.is_empty());
    }
}

#[test]
fn that_nobody_watches_ends_after_a_restart_though_the_system_was_renamed() {
    let mut stage = Stage::new(&BOTH);
    stage.run(10, &[], |_| OK);
    while stage.now < 60 {
        stage.now += 1;
        stage.post(|_| OK);
    }
    stage.restart(&BOTH, 10);
    let mut beat = heartbeat(stage.now, "ok", &[]);
    (beat.system, beat.system_aliases) = (Some("prod".to_owned()), vec!["sys".to_owned()]);
    let lines = stage.forward.heartbeat(&beat, at(stage.now));
    stage.tell(lines);
    stage.post(|_| OK);
    let keys = stage.all_keys();
    assert!(keys.len() == 2 && keys[1].starts_with("quiet.sys.resolved."), "{keys:?}");
}

#[test]
fn a_pager_gets_no_warning_but_the_end_of_every_page() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    for (incident, seq, state, severity) in [
        ("planned", 1, State::Firing, Severity::Warning),
        ("planned", 2, State::Resolved, Severity::Warning),
        ("overdue", 1, State::Firing, Severity::Warning),
        ("overdue", 2, State::Firing, Severity::Critical),
        ("overdue", 4, State::Suspected, Severity::Warning),
        ("overdue", 5, State::Resolved, Severity::Warning),
    ] {
        stage.restart(&[ReceiverKind::Webhook], 1);
        stage.forward.set_audience(0, ReceiverAudience::Pager);
        stage.forward.handle_event(
            &AlertEvent { severity, ..event(incident, seq, state) },
            "{}",
            at(stage.now),
        );
        stage.post(|_| OK);
    }
    assert_eq!(stage.keys(), ["overdue.2", "overdue.5"]);
}

#[test]
fn after_a_restart_an_alertmanager_gets_only_the_ends_that_it_has_not_accepted() {
    for (answer, ends) in [(OK, 0), (down(), 1)] {
        let mut stage = Stage::new(&[ReceiverKind::Alertmanager]);
        stage.event("a", 1, State::Firing);
        stage.post(|_| OK);
        stage.event("a", 2, State::Resolved);
        stage.post(|_| answer.clone());
        stage.restart(&[ReceiverKind::Alertmanager], 30);
        stage.posts.clear();
        stage.post(|_| OK);
        assert_eq!(stage.alerts().len(), ends, "{answer:?}");
    }
}

//! When the dead man's switch is pinged.

use super::*;
use crate::forward::ConnectionStatus;
use crate::forward::ping::{PingSchedule, outcome};

/// Alertmanager, a plain webhook, a chat and PagerDuty.
const RECEIVERS: [(ReceiverKind, ReceiverAudience); 4] = [
    (ReceiverKind::Alertmanager, ReceiverAudience::Program),
    (ReceiverKind::Webhook, ReceiverAudience::Program),
    (ReceiverKind::Webhook, ReceiverAudience::Chat),
    (ReceiverKind::Webhook, ReceiverAudience::Pager),
];

/// A forwarder with `--ping-url`, and the times of its pings.
struct Pinging {
    harness: Harness,
    schedule: PingSchedule,
    pings: Vec<u64>,
    receives_heartbeats: bool,
}

impl Pinging {
    fn new(receivers: &[(ReceiverKind, ReceiverAudience)]) -> Self {
        let mut harness = Harness::new(&receivers.iter().map(|(kind, _)| *kind).collect::<Vec<_>>());
        for (number, (_, audience)) in receivers.iter().enumerate() {
            harness.forward.router.receivers[number].audience = *audience;
        }
        let schedule = PingSchedule::new("service".to_owned(), at(0));
        Self { harness, schedule, pings: Vec::new(), receives_heartbeats: true }
    }

    fn run(&mut self, until: u64, active: &[&Event], answer: impl Fn(&Post) -> HttpResponse) {
        while self.harness.now < until {
            if self.receives_heartbeats {
                self.harness.run(self.harness.now + 1, active, &answer);
            } else {
                self.harness.now += 1;
                self.harness.post(&answer);
            }
            let (is_due, line) = self.schedule.poll(&self.harness.forward, at(self.harness.now));
            self.harness.record_lines(line.into_iter().collect());
            self.pings.extend(is_due.then_some(self.harness.now));
        }
    }

    /// Simulates a healthy system until second 40, and then a critical alert.
    fn outage(&mut self, until: u64, answer: impl Fn(&Post) -> HttpResponse) {
        self.run(40, &[], |_| OK);
        self.harness.event("a", 1, State::Firing);
        self.run(until, &[&event("a", 1, State::Firing)], answer);
    }

    fn logged(&self, expected_text: &str) -> usize {
        self.harness.lines.iter().filter(|line| line.contains(expected_text)).count()
    }
}

fn every_minute(until: u64) -> Vec<u64> {
    (30..=until).step_by(60).collect()
}

/// Every kind of receiver with every kind of failure.
fn failing_receivers() -> impl Iterator<Item = (Pinging, HttpResponse, String)> {
    RECEIVERS.into_iter().flat_map(|receiver| {
        [down(), status(400), status(403), status(429), status(503)]
            .map(|failure| (Pinging::new(&[receiver]), failure.clone(), format!("{receiver:?}, {failure:?}")))
    })
}

#[test]
fn pings_continue_while_alerts_are_delivered() {
    let mut it = Pinging::new(&RECEIVERS);
    assert_eq!(it.schedule.next_wake(at(0)), Some(at(30)));
    it.outage(300, |_| OK);
    it.harness.event("a", 2, State::Resolved);
    it.run(500, &[], |_| OK);
    assert_eq!(it.pings, every_minute(500));
    assert_eq!((it.logged("pings"), it.schedule.next_wake(at(500))), (0, Some(at(510))));
}

#[test]
fn pings_pause_while_receiver_fails() {
    for (mut it, failure, case) in failing_receivers() {
        it.outage(400, |_| failure.clone());
        assert_eq!(it.pings, [30, 90], "{case}");
        assert_eq!(it.schedule.next_wake(at(400)), None, "a withheld ping must not busy-loop");
        it.run(460, &[&event("a", 1, State::Firing)], |_| OK);
        assert_eq!(
            (it.pings.len(), it.logged("pausing pings"), it.logged("resuming pings")),
            (3, 1, 1),
            "{case}"
        );
    }
}

#[test]
fn undelivered_alert_pauses_pings_even_after_it_resolves() {
    for (mut it, failure, case) in failing_receivers() {
        it.outage(50, |_| failure.clone());
        it.harness.event("a", 2, State::Resolved);
        it.run(600, &[], |_| failure.clone());
        assert_eq!(it.pings, [30, 90], "{case}");
        it.run(660, &[], |_| OK);
        assert_eq!(it.pings.len(), 3, "{case}");
    }
}

#[test]
fn queued_warnings_do_not_pause_pings() {
    for (mut it, failure, case) in failing_receivers() {
        it.outage(50, |_| OK);
        it.harness.event("a", 2, State::Resolved);
        it.harness.event("b", 1, State::Suspected);
        it.run(300, &[&event("b", 1, State::Suspected)], |_| failure.clone());
        assert_eq!(it.pings, every_minute(300), "{case}");
    }
}

#[test]
fn no_pings_while_heartbeats_are_denied() {
    let mut it = Pinging::new(&RECEIVERS);
    (it.harness.forward.are_heartbeats_denied, it.receives_heartbeats) = (true, false);
    it.run(100, &[], |_| OK);
    it.harness.forward.set_connection_status(ConnectionStatus::Lost, at(100));
    it.run(300, &[], |_| OK);
    assert_eq!((it.pings.len(), it.logged("no permission to subscribe to heartbeats")), (0, 1));
    assert_eq!(it.schedule.next_wake(at(300)), None, "a withheld ping must not busy-loop");
    it.harness.forward.set_connection_status(ConnectionStatus::Up, at(300));
    it.receives_heartbeats = true;
    it.run(310, &[], |_| OK);
    assert_eq!((it.pings.len(), it.logged("resuming pings")), (1, 1));
}

#[test]
fn pings_continue_while_one_alertmanager_works() {
    let [alertmanager, webhook, ..] = RECEIVERS;
    for (failing, pings) in [([0].as_slice(), 5), (&[1], 5), (&[0, 1], 2), (&[2], 2)] {
        let mut it = Pinging::new(&[alertmanager, alertmanager, webhook]);
        it.outage(300, |post| if failing.contains(&post.receiver) { down() } else { OK });
        assert_eq!(it.pings.len(), pings, "{failing:?}");
    }
}

#[test]
fn single_rejected_alert_pauses_pings() {
    for receiver in RECEIVERS {
        let mut it = Pinging::new(&[receiver]);
        it.run(40, &[], |_| OK);
        ["a", "b"].into_iter().for_each(|incident| it.harness.event(incident, 1, State::Firing));
        let open = ["a", "b"].map(|incident| event(incident, 1, State::Firing));
        it.run(400, &open.each_ref(), |post| if post.body.contains("peer-of-a") { status(400) } else { OK });
        assert_eq!(it.pings, [30, 90], "{receiver:?}");
    }
}

#[test]
fn pings_pause_if_receiver_rejects_resent_alert() {
    let [alertmanager, .., pagerduty] = RECEIVERS;
    for receiver in [alertmanager, pagerduty] {
        let mut it = Pinging::new(&[receiver]);
        it.run(40, &[], |_| OK);
        it.receives_heartbeats = false;
        it.run(100, &[], |_| OK);
        it.run(400, &[], |_| status(400));
        assert_eq!(it.pings, [30, 90, 150], "{receiver:?}");
    }
}

#[test]
fn disconnected_forwarder_pings_only_if_receiver_works() {
    for (answer, pings) in [(OK, every_minute(300)), (status(400), Vec::new())] {
        for receiver in RECEIVERS {
            let mut it = Pinging::new(&[receiver]);
            it.harness.forward.set_connection_status(ConnectionStatus::NeverConnected, at(0));
            it.receives_heartbeats = false;
            it.run(300, &[], |_| answer.clone());
            assert_eq!(it.pings, pings, "{receiver:?}");
        }
    }
}

#[test]
fn restart_with_undelivered_alert_does_not_ping() {
    for (mut it, failure, case) in failing_receivers() {
        it.outage(200, |_| failure.clone());
        let kind = match it.harness.forward.router.receivers[0].backlog.queue() {
            Some(_) => ReceiverKind::Webhook,
            None => ReceiverKind::Alertmanager,
        };
        for uptime in [5, 45, 200] {
            it.harness.restart(&[kind], 2);
            it.harness.forward.hold_restored_pages(at(it.harness.now));
            it.schedule = PingSchedule::new("service".to_owned(), at(it.harness.now));
            it.run(it.harness.now + uptime, &[&event("a", 1, State::Firing)], |_| failure.clone());
        }
        assert_eq!(it.pings, [30, 90], "{case}");
    }
}

#[test]
fn pings_continue_while_resolution_awaits_heartbeat() {
    for receiver in RECEIVERS {
        let mut it = Pinging::new(&[receiver]);
        it.outage(50, |_| down());
        it.harness.event("a", 2, State::Resolved);
        it.run(56, &[], |_| down());
        // Without heartbeats, the resolution can't be confirmed, so both it and the undelivered alert stay
        // queued.
        it.receives_heartbeats = false;
        it.run(62, &[], |_| down());
        it.run(400, &[], |_| OK);
        assert_eq!(it.pings, every_minute(400), "{receiver:?}");
    }
}

#[test]
fn pagerduty_rate_limiting_does_not_pause_pings() {
    let [.., pagerduty] = RECEIVERS;
    let mut it = Pinging::new(&[pagerduty]);
    it.run(40, &[], |_| OK);
    let mut open: Vec<_> = (0..50).map(|number| event(&format!("i{number}"), 1, State::Firing)).collect();
    open.iter().for_each(|alert| it.harness.event(&alert.incident, 1, State::Firing));
    it.run(42, &open.iter().collect::<Vec<_>>(), |_| OK);
    for alert in &mut open {
        (alert.seq, alert.id, alert.summary) = (2, format!("{}.2", alert.incident), "an update".to_owned());
        it.harness.forward.handle_event(alert, &serde_json::to_string(alert).expect("JSON"), at(42));
    }
    it.run(160, &open.iter().collect::<Vec<_>>(), |_| OK);
    assert!(it.harness.forward.waiting() > 0, "some updates must have waited for over a minute");
    assert_eq!(it.pings, every_minute(160));
}

#[test]
fn failing_ping_service_is_logged_once() {
    let mut schedule = PingSchedule::new("service".to_owned(), at(0));
    let responses = [(200, "OK"), (200, "OK (not found)"), (503, ""), (302, ""), (202, ""), (200, "")];
    let lines = responses
        .into_iter()
        .filter_map(|(code, body)| schedule.handle_outcome(&outcome(code, body.as_bytes())));
    assert_eq!(
        lines.map(|line| line.text).collect::<Vec<_>>(),
        ["service is not accepting pings: no check exists for this URL", "service is accepting pings again"]
    );
}

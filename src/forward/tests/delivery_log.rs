//! The log lines for delivered notifications.

use super::*;

fn each_receiver() -> [Harness; 4] {
    let receivers = [
        (ReceiverKind::Alertmanager, ReceiverAudience::Program),
        (ReceiverKind::Webhook, ReceiverAudience::Program),
        (ReceiverKind::Webhook, ReceiverAudience::Chat),
        (ReceiverKind::Webhook, ReceiverAudience::Pager),
    ];
    receivers.map(|(kind, audience)| {
        let mut harness = Harness::new(&[kind]);
        harness.forward.router.receivers[0].audience = audience;
        harness
    })
}

fn publish(harness: &mut Harness, seq: u64, state: State, reason: &str) {
    let mut event = json!(event("a", seq, state));
    (event["timestamp"], event["reason"]) = (wall(harness.now).into(), reason.into());
    event["summary"] = "s1 crashed.".into();
    harness.raw(&event);
}

#[test]
fn each_outage_logs_one_alert_and_one_resolution() {
    for mut harness in each_receiver() {
        for (start, seq) in [(0, 1), (160, 4)] {
            publish(&mut harness, seq, State::Firing, "observed");
            let open = event("a", seq, State::Firing);
            harness.run(start + 4, &[&open], |_| down());
            assert_eq!(harness.deliveries, [""; 0]);
            harness.run(start + 130, &[&open], |_| OK);
            publish(&mut harness, seq + 1, State::Firing, "reminder");
            harness.post(|_| OK);
            let logged = std::mem::take(&mut harness.deliveries);
            assert_eq!(logged, ["delivered a critical alert to receiver 0: s1 crashed."]);
            publish(&mut harness, seq + 2, State::Resolved, "recovered");
            harness.run(start + 160, &[], |_| OK);
            let logged = std::mem::take(&mut harness.deliveries);
            assert_eq!(logged.len(), 1, "{logged:?}");
            assert!(logged[0].starts_with("delivered a resolution to receiver 0: "), "{logged:?}");
        }
    }
}

#[test]
fn deliveries_of_warning_alerts_are_not_logged() {
    for mut harness in each_receiver() {
        for (seq, state) in [(1, State::Firing), (2, State::Resolved)] {
            harness.raw(&json!(Event { severity: Severity::Warning, ..event("a", seq, state) }));
            harness.post(|_| OK);
        }
        assert_eq!(harness.deliveries, [""; 0]);
    }
}

//! The log lines for delivered notifications.

use super::*;

fn each_receiver() -> [Stage; 4] {
    let receivers = [
        (ReceiverKind::Alertmanager, ReceiverAudience::Program),
        (ReceiverKind::Webhook, ReceiverAudience::Program),
        (ReceiverKind::Webhook, ReceiverAudience::Chat),
        (ReceiverKind::Webhook, ReceiverAudience::Pager),
    ];
    receivers.map(|(kind, audience)| {
        let mut stage = Stage::new(&[kind]);
        stage.forward.set_audience(0, audience);
        stage
    })
}

fn publish(stage: &mut Stage, seq: u64, state: State, reason: &str) {
    let mut event = json!(event("a", seq, state));
    (event["timestamp"], event["reason"]) = (wall(stage.now).into(), reason.into());
    event["summary"] = "s1 crashed.".into();
    stage.raw(&event);
}

#[test]
fn each_outage_logs_one_alert_and_one_resolution() {
    for mut stage in each_receiver() {
        for (start, seq) in [(0, 1), (160, 4)] {
            publish(&mut stage, seq, State::Firing, "observed");
            let open = event("a", seq, State::Firing);
            stage.run(start + 4, &[&open], |_| down());
            assert_eq!(stage.deliveries, [""; 0]);
            stage.run(start + 130, &[&open], |_| OK);
            publish(&mut stage, seq + 1, State::Firing, "reminder");
            stage.post(|_| OK);
            let logged = std::mem::take(&mut stage.deliveries);
            assert_eq!(logged, ["delivered a critical alert to receiver 0: s1 crashed."]);
            publish(&mut stage, seq + 2, State::Resolved, "recovered");
            stage.run(start + 160, &[], |_| OK);
            let logged = std::mem::take(&mut stage.deliveries);
            assert_eq!(logged.len(), 1, "{logged:?}");
            assert!(logged[0].starts_with("delivered a resolution to receiver 0: "), "{logged:?}");
        }
    }
}

#[test]
fn warnings_are_not_logged() {
    for mut stage in each_receiver() {
        for (seq, state) in [(1, State::Firing), (2, State::Resolved)] {
            stage.raw(&json!(AlertEvent { severity: Severity::Warning, ..event("a", seq, state) }));
            stage.post(|_| OK);
        }
        assert_eq!(stage.deliveries, [""; 0]);
    }
}

//! What a chat shows, and what it omits.

use super::*;
use crate::forward::Notification;
use crate::forward::message::advice_text;

const WEBHOOK: usize = 0;
const CHAT: usize = 1;

fn webhook_and_chat() -> Harness {
    let mut harness = Harness::new(&[ReceiverKind::Webhook; 2]);
    harness.forward.router.receivers[CHAT].audience = ReceiverAudience::Chat;
    harness
}

/// Returns a critical event of incident `a`, with these fields replaced.
fn event_with(seq: u64, fields: &Value) -> Value {
    let mut event = json!(event("a", seq, State::Firing));
    event.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    event
}

fn two_streams_down() -> Value {
    let counts = json!({"unavailable": 2, "no_margin": 1});
    json!({"streams": counts, "consumers": counts, "complete": true, "age_ms": 0})
}

#[test]
fn chat_omits_diagnosis_that_repeats_the_alert() {
    for (check, is_queued) in [("META_001", true), ("META_001", false), ("META_006", false)] {
        let mut harness = webhook_and_chat();
        for (seq, reason) in [(1, "observed"), (2, "diagnosed"), (3, "reminder"), (4, "diagnosed")] {
            harness.raw(&event_with(seq, &json!({"check": check, "reason": reason, "description": reason})));
            if !is_queued {
                harness.post(|_| OK);
            }
        }
        harness.post(|_| OK);
        assert_eq!(harness.keys_at(CHAT), ["a.1", "a.3"], "{check}");
        assert_eq!(harness.keys_at(WEBHOOK), ["a.1", "a.2", "a.3", "a.4"], "{check}");
        assert!(harness.forward.is_idle(at(0)));
    }
}

#[test]
fn changed_diagnosis_is_posted() {
    for earlier in [
        json!({"severity": "warning"}),
        json!({"state": "suspected"}),
        json!({"summary": "s1 is frozen."}),
        json!({"advice": []}),
        json!({"impact": two_streams_down()}),
        json!({"flaps": 7}),
    ] {
        let mut harness = webhook_and_chat();
        harness.raw(&event_with(1, &earlier));
        harness.raw(&event_with(2, &json!({"reason": "diagnosed"})));
        harness.post(|_| OK);
        assert_eq!(harness.keys_at(CHAT), ["a.1", "a.2"], "{earlier}");
    }
}

#[test]
fn diagnosis_is_posted_if_chat_rejected_original_alert() {
    let mut harness = webhook_and_chat();
    harness.event("a", 1, State::Firing);
    harness.raw(&event_with(2, &json!({"reason": "diagnosed"})));
    for now in 0..3 {
        harness.now = now;
        harness.post(|post| if post.key.as_deref() == Some("a.1") { status(400) } else { OK });
    }
    assert_eq!(harness.keys_at(CHAT), ["a.1", "a.1", "a.2"]);
}

#[test]
fn finished_planned_stop_posts_only_resolution() {
    let stopping = json!({"kind": "stopping", "because": []});
    for (fields, posted) in [
        (json!({"severity": "warning", "cause": stopping}), &["a.2"][..]),
        (json!({"severity": "warning", "state": "suspected"}), &["a.2"][..]),
        (json!({"severity": "critical", "cause": stopping}), &["a.1", "a.2"][..]),
        (json!({"severity": "warning", "check": "META_109", "cause": null}), &["a.1", "a.2"][..]),
    ] {
        let mut harness = webhook_and_chat();
        harness.raw(&event_with(1, &fields));
        harness.event("a", 2, State::Resolved);
        harness.post(|_| OK);
        assert_eq!(harness.keys_at(CHAT), posted, "{fields}");
        assert_eq!(harness.keys_at(WEBHOOK), ["a.1", "a.2"], "{fields}");
    }
}

#[test]
fn resolved_message_omits_affected_streams() {
    for (state, is_shown) in [("firing", true), ("resolved", false)] {
        let event = event_with(1, &json!({"state": state, "impact": two_streams_down()}));
        let text = Message::of(&event.to_string()).for_slack();
        assert_eq!([text.contains("Down: 2"), text.contains("Degraded: 1")], [is_shown; 2], "{text}");
    }
}

#[test]
fn slack_message_states_cause_of_alert_once() {
    for description in ["s1 is offline", "s1 is offline. Its routes closed"] {
        let event = json!({"description": description, "cause": {"because": ["its routes closed"]}});
        let text = Message::of(&event.to_string()).for_slack();
        assert_eq!(text.matches("routes closed").count(), 1, "{text}");
    }
}

#[test]
fn restart_warning_reaches_each_receiver_despite_long_details() {
    let (long, warning) = ("<".repeat(1_000), crate::decide::advice::restart_warning());
    let fields = json!({"description": long, "advice": [warning, {"do": long}],
        "cause": {"kind": "jetstream_disabled", "because": [">".repeat(1_000)]}});
    let document = event_with(1, &fields).to_string();
    let message = Message::of(&document);
    let event = serde_json::from_str(&document).unwrap();
    let alertmanager = Notification::of_event(&event, &document, at(0)).annotations;
    // The templates for Discord and Teams print `details`, which Discord truncates.
    let first_detail = json!(message)["details"][0].to_string();
    for body in
        [message.for_slack(), message.for_pagerduty("key"), json!(alertmanager).to_string(), first_detail]
    {
        assert!(body.contains(&advice_text(&warning)), "{body}");
    }
}

#[test]
fn help_line_has_the_topic_of_the_event() {
    for (explain, help) in [
        (json!("metawatch explain META_001 cannot_write"), "META_001 cannot_write"),
        (json!("metawatch explain META_001 gateway_cut_off"), "META_001 gateway_cut_off"),
        // Older watchers send no such field, and text that isn't a topic must not end up in a command.
        (json!(null), "META_001 crashed"),
        (json!("metawatch explain META_001"), "META_001 crashed"),
        (json!("metawatch explain META_001 x; reboot"), "META_001 crashed"),
    ] {
        let event = event_with(1, &json!({"explain": explain, "cause": {"kind": "crashed", "because": []}}));
        let text = Message::of(&event.to_string()).for_slack();
        assert!(text.contains(&format!("Help: metawatch explain {help}")), "{text}");
    }
}

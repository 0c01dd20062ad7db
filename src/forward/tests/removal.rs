//! A resolution by a peer removal must replace the page's advice to start the server.

use super::*;

const SUMMARY: &str =
    "prod: s3 was removed from the meta group. Don't start or reconnect it with its old store.";

/// Returns the resolution of a page as Alertmanager, Slack and PagerDuty get it.
fn resolutions(reason: &str) -> [String; 3] {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    harness.event("a", 1, State::Firing);
    harness.post(|_| OK);
    let mut raw = json!(event("a", 2, State::Resolved));
    (raw["reason"], raw["summary"]) = (reason.into(), SUMMARY.into());
    raw["advice"] = json!([{"do": "keep s3 away", "command": "metawatch explain rejoin"}]);
    harness.forward.handle_event(&serde_json::from_value(raw.clone()).unwrap(), &raw.to_string(), at(0));
    harness.run(4, &[], |_| OK);
    let message = Message::of(&raw.to_string());
    [harness.posts.pop().unwrap().1.body.to_string(), message.for_slack(), message.for_pagerduty("key")]
}

#[test]
fn every_receiver_gets_the_warning_of_a_removal() {
    let bodies = resolutions("removed");
    for body in &bodies {
        assert!(body.contains(SUMMARY) && body.contains("keep s3 away: metawatch explain rejoin"), "{body}");
        assert!(!body.contains("start s"), "{body}");
    }
    assert!(bodies[2].contains(r#""event_action":"resolve""#), "{}", bodies[2]);
}

#[test]
fn recovery_keeps_the_annotations_and_has_no_advice() {
    let [alertmanager, slack, pagerduty] = resolutions("recovered");
    assert!(!alertmanager.contains(SUMMARY) && !slack.contains("To do") && !pagerduty.contains("payload"));
}

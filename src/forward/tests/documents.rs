//! What receivers get for documents that another release wrote.

use super::*;

#[test]
fn cause_from_newer_watcher_keeps_its_name() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    let mut raw = json!(event("a", 1, State::Firing));
    (raw["cause"]["kind"], raw["new_field"]) = ("new_cause".into(), 7.into());
    harness.raw(&raw);
    harness.post(|_| OK);
    let variables = json!(Message::new(harness.posts[0].1.document.as_ref().unwrap(), false));
    assert_eq!((&variables["cause"], &variables["event"]), (&json!("new_cause"), &raw));
}

#[test]
fn stored_event_that_is_no_longer_valid_still_pages() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.event("a", 1, State::Firing);
    let mut stored = json!(event("a", 1, State::Firing));
    (stored["epoch"], stored["advice"]) = (Value::Null, "restart it".into());
    let mut saved = json!(harness.forward.save());
    saved["waiting"][0][1][0]["body"] = stored.to_string().into();
    let mut next = Harness::new(&[ReceiverKind::Webhook]);
    next.forward.restore(serde_json::from_value(saved).unwrap(), at(0));
    next.post(|_| OK);
    let post = &next.posts[0].1;
    assert_eq!(*post.body, stored.to_string());
    let page = Message::new(post.document.as_ref().unwrap(), false).for_pagerduty("key");
    let page: Value = serde_json::from_str(&page).unwrap();
    assert_eq!(
        [&page["event_action"], &page["dedup_key"], &page["payload"]["source"]],
        ["trigger", "metawatch.a", "peer-of-a"]
    );
}

/// The first releases wrote no `summary` for an incident, and no `severity` for missing heartbeats.
#[test]
fn oldest_stored_documents_keep_their_kind() {
    let mut incident = json!(ActiveAlert::reported_by(&event("a", 1, State::Firing)));
    incident["type"] = "io.metawatch.forward.v1.incident".into();
    (incident["id"], incident["timestamp"]) = ("a.1".into(), wall(0).into());
    let quiet =
        json!({"type": "io.metawatch.forward.v1.quiet", "id": "q", "state": "firing", "system": "sys"});
    for (stored, expected) in
        [(incident, ["a", "peer-of-a", "critical"]), (quiet, ["quiet.sys", "", "critical"])]
    {
        let variables = json!(Message::of(&stored.to_string()));
        assert_eq!([&variables["incident"], &variables["peer"], &variables["status"]], expected);
    }
}

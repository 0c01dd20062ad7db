//! Tests of notifications during and after a network partition.

use super::*;

const AUDIENCES: [ReceiverAudience; 3] =
    [ReceiverAudience::Program, ReceiverAudience::Chat, ReceiverAudience::Pager];

pub(super) const PAGER: usize = 2;

pub(super) fn with_audiences() -> Harness {
    let mut harness =
        Harness::new(&[[ReceiverKind::Webhook; 3].as_slice(), &[ReceiverKind::Alertmanager]].concat());
    AUDIENCES
        .into_iter()
        .enumerate()
        .for_each(|(number, audience)| harness.forward.router.receivers[number].audience = audience);
    harness
}

/// Returns an event about a frozen or partitioned peer, with `now` as its timestamp.
fn unreachable_peer_event(incident: &str, seq: u64, state: State, now: u64) -> Value {
    let mut event = json!(Event { timestamp: wall(now), ..event(incident, seq, state) });
    event["cause"]["kind"] = "frozen_or_partitioned".into();
    event
}

impl Harness {
    pub(super) fn raw(&mut self, event: &Value) {
        self.forward.handle_event(
            &serde_json::from_value(event.clone()).unwrap(),
            &event.to_string(),
            at(self.now),
        );
    }

    pub(super) fn folded(&mut self, incident: &str, seq: u64, state: State) {
        let mut event = unreachable_peer_event(incident, seq, state, self.now);
        event["quorum_incident"] = "q".into();
        self.raw(&event);
        self.post(|_| OK);
    }

    pub(super) fn keys_at(&self, receiver: usize) -> Vec<&str> {
        self.posts
            .iter()
            .filter(|(_, post)| post.receiver == receiver)
            .filter_map(|(_, it)| it.key.as_deref())
            .collect()
    }
}

#[test]
fn lost_quorum_suppresses_peer_pages() {
    let mut harness = with_audiences();
    harness.event("shown", 1, State::Suspected);
    harness.folded("shown", 2, State::Firing);
    harness.folded("shown", 3, State::Resolved);
    harness.folded("brief", 1, State::Firing);
    harness.folded("brief", 2, State::Resolved);
    harness.folded("stays", 1, State::Firing);
    let states = harness.posts.iter().filter(|(_, post)| post.receiver == 3);
    let alerts: Vec<Value> =
        states.flat_map(|(_, post)| serde_json::from_str::<Vec<Value>>(&post.body).unwrap()).collect();
    let mut critical =
        alerts.iter().map(|alert| &alert["labels"]).filter(|labels| labels["severity"] == "critical");
    assert!(
        critical.clone().count() >= 3 && critical.all(|labels| labels["quorum_incident"] == "q"),
        "{alerts:#?}"
    );
    harness.event("stays", 2, State::Firing);
    harness.post(|_| OK);
    harness.event("stays", 3, State::Resolved);
    harness.post(|_| OK);
    assert_eq!(harness.keys_at(0).len(), 8);
    assert_eq!(harness.keys_at(1), ["shown.1", "shown.3", "stays.2", "stays.3"]);
    assert_eq!(harness.keys_at(2), ["stays.2", "stays.3"]);
}

#[test]
fn peer_alert_pages_after_quorum_returns() {
    let mut harness = with_audiences();
    let peer = event("a", 1, State::Firing);
    let quorum = Event { check: "META_006".to_owned(), peer: None, ..event("q", 1, State::Firing) };
    harness.run(200, &[&quorum, &peer], |_| OK);
    assert_eq!((harness.keys_at(0).len(), harness.keys_at(2)), (2, vec!["q.1"; 4]), "once a minute");
    harness.run(300, &[&peer], |_| OK);
    let about_the_peer = harness.keys_at(2).into_iter().filter(|key| key.starts_with("a.1."));
    assert_eq!(about_the_peer.count(), 1, "{:?}", harness.keys_at(2));
}

#[test]
fn delayed_alert_pages_unless_resolved_within_10s() {
    let open = event("a", 1, State::Firing);
    for (end, is_listed, pages_at) in
        [(Some(24), true, None), (None, true, Some(30)), (None, false, Some(30))]
    {
        let mut harness = with_audiences();
        harness.run(20, &[], |_| OK);
        harness.raw(&unreachable_peer_event("a", 1, State::Firing, 8));
        if is_listed {
            harness.run(end.unwrap_or(40), &[&open], |_| OK);
        }
        harness.now = harness.now.max(end.unwrap_or(30));
        end.into_iter().for_each(|end| harness.raw(&unreachable_peer_event("a", 2, State::Resolved, end)));
        harness.post(|_| OK);
        let posted = harness.posts.iter().find(|(_, post)| post.key.as_deref() == Some("a.1")).unwrap();
        assert_eq!(harness.over.is_empty().then_some(posted.0), pages_at);
    }
}

#[test]
fn old_incident_seen_briefly_in_heartbeats_does_not_page() {
    let mut harness = with_audiences();
    harness.run(30, &[], |_| OK);
    harness.run(36, &[&event("a", 2, State::Firing)], |_| OK);
    harness.run(50, &[], |_| OK);
    assert_eq!(
        (harness.keys_at(2).len(), harness.over.as_slice()),
        (1, ["a.2"; 2].map(str::to_owned).as_slice())
    );
}

#[test]
fn resolution_is_not_repeated_during_partition() {
    for (answering, status, repeats) in [(1, "unknown", false), (2, "alerting", false), (3, "ok", true)] {
        let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
        harness.event("a", 1, State::Firing);
        harness.event("a", 2, State::Resolved);
        harness.run(20, &[], |_| OK);
        let mut beat = heartbeat(20, status, &[]);
        let group = json!({"domain": "", "clusters": [], "answering": answering, "size": 3, "quorum": 2});
        beat.groups = vec![serde_json::from_value(group).unwrap()];
        harness.forward.heartbeat(&beat, at(20));
        let posted = harness.posts.len();
        harness.run(200, &[], |_| OK);
        assert!(
            posted > 1 && (harness.posts.len() > posted) == repeats,
            "{answering}: {:?}",
            harness.alerts()
        );
    }
}

#[test]
fn resolution_is_not_repeated_without_heartbeat() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    harness.event("a", 1, State::Firing);
    harness.event("a", 2, State::Resolved);
    harness.run(2, &[], |_| OK);
    harness.posts.clear();
    harness.now = 9;
    harness.post(|_| OK);
    assert!(harness.posts.is_empty(), "{:?}", harness.alerts());
    harness.run(10, &[], |_| OK);
    assert_eq!(harness.alerts().len(), 1);
}

#[test]
fn heartbeat_timeout_grows_with_number_of_watchers() {
    for (watchers, pages_at) in [(1, 10), (3, 15), (5, 20)] {
        let mut harness = Harness::new(&[ReceiverKind::Webhook]);
        harness.forward.heartbeat(&Heartbeat { watchers, ..heartbeat(0, "ok", &[]) }, at(0));
        while harness.posts.is_empty() {
            harness.now += 1;
            harness.post(|_| OK);
        }
        assert_eq!(harness.now, pages_at);
    }
}

#[test]
fn event_is_not_delayed_if_heartbeat_reported_it_first() {
    let mut harness = with_audiences();
    harness.run(30, &[], |_| OK);
    harness.run(34, &[&event("a", 1, State::Firing)], |_| OK);
    harness.raw(&unreachable_peer_event("a", 1, State::Firing, 32));
    harness.post(|_| OK);
    assert_eq!(harness.keys_at(2), ["a.1"]);
}

#[test]
fn late_alert_is_delivered_after_forwarder_restart() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.run(20, &[], |_| OK);
    harness.raw(&unreachable_peer_event("a", 1, State::Firing, 8));
    harness.restart(&[ReceiverKind::Webhook], 1);
    harness.run(30, &[&event("a", 1, State::Firing)], |_| OK);
    assert_eq!(harness.keys(), ["a.1"]);
}

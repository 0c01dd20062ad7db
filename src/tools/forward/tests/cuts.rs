//! What is posted during a cut and after it.

use super::*;

const AUDIENCES: [ReceiverAudience; 3] =
    [ReceiverAudience::Program, ReceiverAudience::Chat, ReceiverAudience::Pager];

pub(super) const PAGER: usize = 2;

pub(super) fn with_audiences() -> Stage {
    let mut stage =
        Stage::new(&[[ReceiverKind::Webhook; 3].as_slice(), &[ReceiverKind::Alertmanager]].concat());
    AUDIENCES
        .into_iter()
        .enumerate()
        .for_each(|(number, audience)| stage.forward.set_audience(number, audience));
    stage
}

/// Returns an event that is written now, as of a frozen or partitioned peer.
fn unheard(incident: &str, seq: u64, state: State, now: u64) -> Value {
    let mut event = json!(AlertEvent { timestamp: wall(now), ..event(incident, seq, state) });
    event["cause"]["kind"] = "frozen_or_partitioned".into();
    event
}

impl Stage {
    pub(super) fn raw(&mut self, event: &Value) {
        self.forward.handle_event(
            &serde_json::from_value(event.clone()).unwrap(),
            &event.to_string(),
            at(self.now),
        );
    }

    pub(super) fn folded(&mut self, incident: &str, seq: u64, state: State) {
        let mut event = unheard(incident, seq, state, self.now);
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
fn people_get_no_alert_that_is_part_of_a_lost_quorum_until_it_outlasts_that() {
    let mut stage = with_audiences();
    stage.event("shown", 1, State::Suspected);
    stage.folded("shown", 2, State::Firing);
    stage.folded("shown", 3, State::Resolved);
    stage.folded("brief", 1, State::Firing);
    stage.folded("brief", 2, State::Resolved);
    stage.folded("stays", 1, State::Firing);
    let states = stage.posts.iter().filter(|(_, post)| post.receiver == 3);
    let alerts: Vec<Value> =
        states.flat_map(|(_, post)| serde_json::from_str::<Vec<Value>>(&post.body).unwrap()).collect();
    let mut critical =
        alerts.iter().map(|alert| &alert["labels"]).filter(|labels| labels["severity"] == "critical");
    assert!(
        critical.clone().count() >= 3 && critical.all(|labels| labels["quorum_incident"] == "q"),
        "{alerts:#?}"
    );
    stage.event("stays", 2, State::Firing);
    stage.post(|_| OK);
    stage.event("stays", 3, State::Resolved);
    stage.post(|_| OK);
    assert_eq!(stage.keys_at(0).len(), 8);
    assert_eq!(stage.keys_at(1), ["shown.1", "shown.3", "stays.2", "stays.3"]);
    assert_eq!(stage.keys_at(2), ["stays.2", "stays.3"]);
}

#[test]
fn heartbeats_fold_an_alert_and_page_for_it_if_it_outlasts_the_lost_quorum() {
    let mut stage = with_audiences();
    let peer = event("a", 1, State::Firing);
    let quorum = AlertEvent { check: "META_006".to_owned(), peer: None, ..event("q", 1, State::Firing) };
    stage.run(200, &[&quorum, &peer], |_| OK);
    assert_eq!((stage.keys_at(0).len(), stage.keys_at(2)), (2, vec!["q.1"; 4]), "once a minute");
    stage.run(300, &[&peer], |_| OK);
    let about_the_peer = stage.keys_at(2).into_iter().filter(|key| key.starts_with("a.1."));
    assert_eq!(about_the_peer.count(), 1, "{:?}", stage.keys_at(2));
}

#[test]
fn a_late_event_pages_after_ten_seconds_unless_its_end_follows() {
    let open = event("a", 1, State::Firing);
    for (end, is_listed, pages_at) in
        [(Some(24), true, None), (None, true, Some(30)), (None, false, Some(30))]
    {
        let mut stage = with_audiences();
        stage.run(20, &[], |_| OK);
        stage.raw(&unheard("a", 1, State::Firing, 8));
        if is_listed {
            stage.run(end.unwrap_or(40), &[&open], |_| OK);
        }
        stage.now = stage.now.max(end.unwrap_or(30));
        end.into_iter().for_each(|end| stage.raw(&unheard("a", 2, State::Resolved, end)));
        stage.post(|_| OK);
        let posted = stage.posts.iter().find(|(_, post)| post.key.as_deref() == Some("a.1")).unwrap();
        assert_eq!(Some(posted.0).filter(|_| stage.over.is_empty()), pages_at);
    }
}

#[test]
fn an_old_incident_that_heartbeats_list_only_for_a_moment_after_a_cut_wakes_nobody() {
    let mut stage = with_audiences();
    stage.run(30, &[], |_| OK);
    stage.run(36, &[&event("a", 2, State::Firing)], |_| OK);
    stage.run(50, &[], |_| OK);
    assert_eq!(
        (stage.keys_at(2).len(), stage.over.as_slice()),
        (1, ["a.2"; 2].map(str::to_owned).as_slice())
    );
}

#[test]
fn neither_side_of_a_cut_repeats_an_old_end_to_an_alertmanager() {
    for (answering, status, repeats) in [(1, "unknown", false), (2, "alerting", false), (3, "ok", true)] {
        let mut stage = Stage::new(&[ReceiverKind::Alertmanager]);
        stage.event("a", 1, State::Firing);
        stage.event("a", 2, State::Resolved);
        stage.run(20, &[], |_| OK);
        let mut beat = heartbeat(20, status, &[]);
        let group = json!({"domain": "", "clusters": [], "answering": answering, "size": 3, "quorum": 2});
        beat.groups = vec![serde_json::from_value(group).unwrap()];
        stage.forward.heartbeat(&beat, at(20));
        let posted = stage.posts.len();
        stage.run(200, &[], |_| OK);
        assert!(posted > 1 && (stage.posts.len() > posted) == repeats, "{answering}: {:?}", stage.alerts());
    }
}

#[test]
fn an_end_is_not_repeated_to_an_alertmanager_without_a_heartbeat() {
    let mut stage = Stage::new(&[ReceiverKind::Alertmanager]);
    stage.event("a", 1, State::Firing);
    stage.event("a", 2, State::Resolved);
    stage.run(2, &[], |_| OK);
    stage.posts.clear();
    stage.now = 9;
    stage.post(|_| OK);
    assert!(stage.posts.is_empty(), "{:?}", stage.alerts());
    stage.run(10, &[], |_| OK);
    assert_eq!(stage.alerts().len(), 1);
}

#[test]
fn another_watcher_gets_time_to_take_over_before_nobody_watches() {
    for (watchers, pages_at) in [(1, 10), (3, 15), (5, 20)] {
        let mut stage = Stage::new(&[ReceiverKind::Webhook]);
        stage.forward.heartbeat(&Heartbeat { watchers, ..heartbeat(0, "ok", &[]) }, at(0));
        while stage.posts.is_empty() {
            stage.now += 1;
            stage.post(|_| OK);
        }
        assert_eq!(stage.now, pages_at);
    }
}

#[test]
fn an_event_that_heartbeats_have_overtaken_pages_at_once() {
    let mut stage = with_audiences();
    stage.run(30, &[], |_| OK);
    stage.run(34, &[&event("a", 1, State::Firing)], |_| OK);
    stage.raw(&unheard("a", 1, State::Firing, 32));
    stage.post(|_| OK);
    assert_eq!(stage.keys_at(2), ["a.1"]);
}

#[test]
fn a_held_event_survives_a_restart() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.run(20, &[], |_| OK);
    stage.raw(&unheard("a", 1, State::Firing, 8));
    stage.restart(&[ReceiverKind::Webhook], 1);
    stage.run(30, &[&event("a", 1, State::Firing)], |_| OK);
    assert_eq!(stage.keys(), ["a.1"]);
}

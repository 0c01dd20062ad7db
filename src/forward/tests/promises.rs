//! Tests of the three delivery guarantees: a page is open while an outage lasts, every page is resolved, and
//! an outage pages only once.

use std::collections::BTreeSet;

use super::partitions::{PAGER, with_audiences};
use super::*;
use crate::forward::notification::Notification;

pub(super) fn quorum(incident: &str, seq: u64, state: State) -> Event {
    Event { check: "META_006".to_owned(), peer: None, ..event(incident, seq, state) }
}

impl Harness {
    /// Returns the `dedup_key` of each page that is open at PagerDuty, and whether the number of open pages
    /// ever dropped to zero.
    pub(super) fn at_pagerduty(&self) -> (Vec<String>, bool) {
        let (mut open, mut was_empty) = (BTreeSet::new(), false);
        for (key, is_trigger) in self.pagerduty_posts() {
            if is_trigger {
                open.insert(key);
            } else if open.remove(&key) {
                was_empty |= open.is_empty();
            }
        }
        (open.into_iter().collect(), was_empty)
    }

    pub(super) fn pagerduty_posts(&self) -> Vec<(String, bool)> {
        let read = |(_, post): &(u64, Post)| {
            let body: Value = serde_json::from_str(&Message::of(&post.body).for_pagerduty("key")).unwrap();
            (body["dedup_key"].as_str().unwrap().to_owned(), body["event_action"] == "trigger")
        };
        self.posts.iter().filter(|(_, post)| post.receiver == PAGER).map(read).collect()
    }

    pub(super) fn publish(&mut self, event: &Event) {
        self.raw(&json!(Event { timestamp: wall(self.now), ..event.clone() }));
        self.post(|_| OK);
    }

    /// Advances by two seconds and delivers a heartbeat. The incidents in `parts` are symptoms of the lost
    /// quorum `q`.
    fn beat(&mut self, status: &str, active: &[&Event], parts: &[&str]) {
        self.now += 2;
        let mut beat = heartbeat(self.now, status, active);
        (beat.calm, beat.groups) = (status == "ok", vec![event("a", 1, State::Firing).group]);
        for (entry, event) in beat.active.iter_mut().zip(active) {
            entry.summary = Some(event.summary.clone());
            entry.quorum_incident = parts.contains(&event.incident.as_str()).then(|| "q".to_owned());
        }
        self.forward.heartbeat(&beat, at(self.now));
        self.post(|_| OK);
    }
}

#[test]
fn recovered_receiver_is_paged_within_ten_seconds() {
    let open = event("a", 1, State::Firing);
    for failure in [down(), status(400), status(404), status(503)] {
        for returns_at in [1, 45, 200] {
            let mut harness = with_audiences();
            harness.raw(&json!(open));
            harness.run(returns_at, &[&open], |_| failure.clone());
            harness.posts.clear();
            harness.run(returns_at + 10, &[&open], |_| OK);
            let paged = harness.posts.iter().filter(|(_, post)| post.body.contains("peer-of-a"));
            let receivers: BTreeSet<usize> = paged.map(|(_, post)| post.receiver).collect();
            assert_eq!(receivers.len(), 4, "{failure:?} until {returns_at}");
        }
    }
}

#[test]
fn replicas_caught_up_event_leaves_alert_open() {
    let caught_up = |seq| {
        let mut event = json!(event("a", seq, State::Resolved));
        event["recovered_at"] = event["timestamp"].clone();
        event
    };
    let mut harness = with_audiences();
    for (seq, state) in [(1, State::Firing), (2, State::Resolved), (3, State::Firing)] {
        harness.publish(&event("a", seq, state));
    }
    harness.raw(&caught_up(4));
    harness.post(|_| OK);
    assert_eq!(harness.keys_at(0), ["a.1", "a.2", "a.3"]);
    harness.publish(&event("a", 4, State::Resolved));
    harness.raw(&caught_up(5));
    harness.post(|_| OK);
    assert_eq!(harness.keys_at(0), ["a.1", "a.2", "a.3", "a.4", "a.5"]);
    assert_eq!(harness.keys_at(PAGER), ["a.1", "a.2", "a.3", "a.4"]);
}

#[test]
fn lost_quorum_resolves_only_after_offline_peers_have_paged() {
    for receives_event in [true, false] {
        let mut harness = with_audiences();
        let (folded, own) = (event("a", 1, State::Firing), event("a", 2, State::Firing));
        harness.publish(&quorum("q", 1, State::Firing));
        harness.folded("a", 1, State::Firing);
        harness.publish(&quorum("q", 2, State::Resolved));
        (0..5).for_each(|_| harness.beat("alerting", &[&folded], &["a"]));
        assert_eq!(harness.at_pagerduty(), (vec!["metawatch.quorum.sys.default".to_owned()], false));
        assert_eq!(harness.keys_at(0), ["q.1", "a.1"]);
        if receives_event {
            harness.publish(&own);
        }
        (0..2).for_each(|_| harness.beat("alerting", &[&own], &[]));
        assert_eq!(harness.at_pagerduty(), (vec!["metawatch.a".to_owned()], false));
        assert_eq!(harness.keys_at(0).last(), Some(&"q.2"));
    }
}

/// While a partition heals, two watchers can each resolve the incident, or one can briefly lose sight of the
/// new leader.
#[test]
fn later_events_do_not_release_deferred_quorum_resolution() {
    let warning = |seq, state| Event { severity: Severity::Warning, ..quorum("q", seq, state) };
    let resolved_twice = vec![quorum("q", 3, State::Resolved)];
    let suspected_again = vec![warning(3, State::Suspected), warning(4, State::Resolved)];
    for later in [resolved_twice, suspected_again] {
        let mut harness = with_audiences();
        harness.publish(&quorum("q", 1, State::Firing));
        harness.folded("a", 1, State::Firing);
        harness.publish(&quorum("q", 2, State::Resolved));
        later.iter().for_each(|event| harness.publish(event));
        (0..5).for_each(|_| harness.beat("alerting", &[&event("a", 1, State::Firing)], &["a"]));
        assert_eq!(harness.at_pagerduty(), (vec!["metawatch.quorum.sys.default".to_owned()], false));
        harness.publish(&event("a", 2, State::Firing));
        assert_eq!(harness.at_pagerduty(), (vec!["metawatch.a".to_owned()], false));
        let mut expected = vec!["q.1", "a.1", "a.2", "q.2"];
        expected.extend(later.iter().map(|event| event.id.as_str()));
        assert_eq!(harness.keys_at(0), expected);
    }
}

/// The state file has no place for a deferred resolution, so the quorum's page can close first.
#[test]
fn offline_peer_pages_after_restart_with_deferred_resolution() {
    let mut harness = with_audiences();
    let (folded, own) = (event("a", 1, State::Firing), event("a", 2, State::Firing));
    harness.publish(&quorum("q", 1, State::Firing));
    harness.folded("a", 1, State::Firing);
    harness.publish(&quorum("q", 2, State::Resolved));
    harness.beat("alerting", &[&folded], &["a"]);
    harness.restart(&[ReceiverKind::Webhook; 3], 1);
    harness.forward.router.receivers[PAGER].audience = ReceiverAudience::Pager;
    harness.forward.hold_restored_pages(at(harness.now));
    (0..2).for_each(|_| harness.beat("alerting", &[&folded], &["a"]));
    (0..2).for_each(|_| harness.beat("alerting", &[&own], &[]));
    assert_eq!(harness.at_pagerduty().0, ["metawatch.a"]);
}

#[test]
fn missing_heartbeat_alert_stays_open_until_watcher_has_verdict() {
    for is_healthy in [true, false] {
        let (mut harness, open) = (with_audiences(), event("a", 1, State::Firing));
        harness.beat("ok", &[], &[]);
        while harness.now < 30 {
            harness.now += 1;
            harness.post(|_| OK);
        }
        (0..3).for_each(|_| harness.beat("unknown", &[], &[]));
        assert_eq!(harness.at_pagerduty(), (vec!["metawatch.quiet.sys".to_owned()], false));
        for _ in 0..8 {
            if is_healthy { harness.beat("ok", &[], &[]) } else { harness.beat("alerting", &[&open], &[]) }
        }
        let open = if is_healthy { Vec::new() } else { vec!["metawatch.a".to_owned()] };
        assert_eq!(harness.at_pagerduty(), (open, is_healthy));
    }
}

#[test]
fn recovery_resolves_pages_of_other_forwarders() {
    let mut harness = with_audiences();
    harness.publish(&event("a", 1, State::Firing));
    harness.publish(&event("b", 1, State::Firing));
    harness.publish(&event("a", 2, State::Resolved));
    harness.beat("alerting", &[&event("b", 1, State::Firing)], &[]);
    harness.publish(&event("b", 2, State::Resolved));
    harness.posts.clear();
    (0..100).for_each(|_| harness.beat("ok", &[], &[]));
    let ends = ["a", "quorum.sys.default", "quiet.sys"].map(|key| (format!("metawatch.{key}"), false));
    assert_eq!(harness.pagerduty_posts(), ends);
    assert!(harness.alerts().iter().all(|(_, name, _)| name.starts_with("META_001")));
    assert!(harness.keys_at(0).is_empty() && harness.keys_at(1).is_empty());
}

#[test]
fn start_without_state_file_resolves_leftover_pages() {
    let mut harness = with_audiences();
    harness.now = 100;
    harness.query_history(&[("a", Some(50))]);
    harness.beat("ok", &[], &[]);
    let ends = ["a", "quorum.sys.default", "quiet.sys"].map(|key| (format!("metawatch.{key}"), false));
    assert_eq!(harness.pagerduty_posts(), ends);
    assert_eq!(harness.alerts(), []);
}

/// Alertmanager's clock isn't known before its first response, and may be behind ours.
#[test]
fn first_resolution_after_restart_is_backdated() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    harness.publish(&event("a", 1, State::Firing));
    harness.restart(&[ReceiverKind::Alertmanager], 100);
    harness.posts.clear();
    harness.publish(&event("a", 2, State::Resolved));
    assert_eq!(harness.alerts(), [(100, "META_001/critical".to_owned(), wall(90))]);
}

#[test]
fn lost_quorum_page_keeps_dedup_key_after_upgrade_from_0_4_0() {
    let mut harness = with_audiences();
    harness.publish(&quorum("q", 1, State::Firing));
    let mut saved = json!(harness.forward.save());
    (saved["accepted"], saved["paged"]) = (Value::Null, json!(["q"]));
    let mut harness = with_audiences();
    harness.forward.restore(serde_json::from_value(saved).unwrap(), at(0));
    harness.beat("alerting", &[&quorum("q", 1, State::Firing)], &[]);
    harness.publish(&quorum("q", 2, State::Firing));
    assert_eq!(harness.at_pagerduty().0, ["metawatch.q"]);
    harness.publish(&quorum("q", 3, State::Resolved));
    assert_eq!(harness.at_pagerduty(), (Vec::new(), true));
}

#[test]
fn page_stays_open_when_lost_quorum_incidents_merge() {
    let mut harness = with_audiences();
    for (incident, seq, state) in
        [("q", 1, State::Firing), ("r", 1, State::Firing), ("q", 2, State::Resolved)]
    {
        harness.publish(&quorum(incident, seq, state));
    }
    assert_eq!(harness.at_pagerduty(), (vec!["metawatch.quorum.sys.default".to_owned()], false));
}

#[test]
fn receiver_added_during_outage_is_paged() {
    let (mut harness, open) = (Harness::new(&[ReceiverKind::Webhook]), event("a", 1, State::Firing));
    harness.publish(&open);
    harness.restart(&[ReceiverKind::Webhook; 2], 1);
    (0..3).for_each(|_| harness.beat("alerting", &[&open], &[]));
    assert_eq!([harness.keys_at(0), harness.keys_at(1)], [["a.1"]; 2]);
}

#[test]
fn missed_resolution_is_sent_despite_new_warning() {
    let mut harness = with_audiences();
    harness.publish(&event("a", 1, State::Firing));
    let warning = Event { severity: Severity::Warning, ..event("a", 3, State::Firing) };
    harness.publish(&warning);
    harness.forward.heartbeat(&Heartbeat { calm: true, ..heartbeat(2, "alerting", &[&warning]) }, at(2));
    harness.post(|_| OK);
    assert_eq!(harness.at_pagerduty(), (Vec::new(), true));
}

#[test]
fn pagerduty_gets_no_outdated_or_unchanged_events() {
    let mut harness = with_audiences();
    for (seq, state) in [(1, State::Firing), (2, State::Resolved), (3, State::Firing)] {
        harness.event("a", seq, state);
    }
    harness.post(|_| OK);
    harness.publish(&event("a", 4, State::Firing));
    harness.publish(&Event { summary: "it crashed".to_owned(), ..event("a", 5, State::Firing) });
    assert_eq!(harness.keys_at(PAGER), ["a.3", "a.5"]);
    assert_eq!(harness.keys_at(1).len(), 5, "a chat gets every event");
}

/// Our delayed alert may have reopened the page after another forwarder resolved it, and the webhook would
/// drop our resolution as a duplicate. Only then is the resolution repeated with a unique idempotency key.
#[test]
fn resolution_is_posted_twice_if_alert_was_delayed() {
    for (first_seq, ended_at, repeats) in [(1, 30, 0), (5, 30, 0), (1, 10, 1)] {
        let mut harness = Harness::new(&[ReceiverKind::Webhook]);
        harness.run(2, &[], |_| OK);
        let open = Event { timestamp: wall(2), ..event("a", first_seq, State::Firing) };
        harness.raw(&json!(open));
        harness.run(20, &[&open], |_| down());
        harness.run(26, &[&open], |_| OK);
        harness.restart(&[ReceiverKind::Webhook], 0);
        harness.run(30, &[&open], |_| OK);
        harness.posts.clear();
        harness
            .raw(&json!(Event { timestamp: wall(ended_at), ..event("a", first_seq + 1, State::Resolved) }));
        harness.heartbeat("ok", &[]);
        harness.post(|_| OK);
        let id = format!("a.{}", first_seq + 1);
        assert_eq!(
            harness.keys(),
            [id.clone(), format!("{id}.{}", at(30).wall_ns() / 1_000_000)][..=repeats]
        );
        for ((_, post), key) in harness.posts.iter().zip(harness.keys()) {
            assert!(post.body.contains(&format!(r#""id":"{key}""#)), "{}", post.body);
        }
    }
}

#[test]
fn resolution_waits_for_confirming_heartbeat() {
    let (open, other) = (event("a", 1, State::Firing), event("b", 1, State::Firing));
    let again = Event { peer: open.peer.clone(), ..other.clone() };
    // The resolution must wait if there is no heartbeat, if there is no quorum, or if the same peer is
    // offline again.
    for (answering, listed) in [(None, &other), (Some(1), &other), (Some(2), &again)] {
        let mut harness = with_audiences();
        harness.beat("ok", &[], &[]);
        harness.publish(&open);
        harness.raw(&json!(Event { timestamp: wall(2), ..event("a", 2, State::Resolved) }));
        harness.post(|_| down());
        harness.posts.clear();
        harness.now = 7;
        if let Some(answering) = answering {
            let mut beat = heartbeat(7, "alerting", &[listed]);
            beat.groups = vec![open.group.clone()];
            (beat.groups[0].answering, beat.groups[0].quorum) = (Some(answering), Some(2));
            harness.forward.heartbeat(&beat, at(7));
        }
        harness.post(|_| OK);
        let ended = |harness: &Harness| {
            let at_alertmanager = harness.alerts().iter().any(|(at, _, ends)| *ends <= wall(*at));
            ([0, 1, PAGER].map(|receiver| harness.keys_at(receiver).contains(&"a.2")), at_alertmanager)
        };
        assert_eq!(ended(&harness), ([false, true, false], false), "only a chat has no page: {answering:?}");
        harness.beat("ok", &[], &[]);
        assert_eq!(ended(&harness), ([true; 3], true), "{answering:?}");
    }
}

#[test]
fn queued_resolution_does_not_close_refired_alert() {
    for (only_critical, keys, over) in
        [(false, &["a.1", "a.2", "a.3"][..], &["a.2"][..]), (true, &["a.1", "a.3"], &[])]
    {
        let mut harness = Harness::new(&[ReceiverKind::Webhook]);
        if only_critical {
            harness.forward.router.receivers.iter_mut().for_each(|it| it.only_critical = true);
        }
        harness.publish(&event("a", 1, State::Firing));
        harness.event("a", 2, State::Resolved);
        harness.event("a", 3, State::Firing);
        harness.post(|_| OK);
        assert_eq!(harness.keys(), keys);
        assert_eq!(harness.over, over);
    }
}

#[test]
fn reused_event_id_gets_new_idempotency_key() {
    // In the second case, we never post the first alert, as if another forwarder had opened the page.
    for has_posted_beginning in [true, false] {
        let mut harness = Harness::new(&[ReceiverKind::Webhook]);
        let open = event("a", 1, State::Firing);
        let resolution = Event { timestamp: wall(60), ..event("a", 2, State::Resolved) };
        let notification = |event: &Event| Notification::of_event(event, &json!(event).to_string(), at(0));
        let post = |harness: &mut Harness, events: &[&Event]| {
            events
                .iter()
                .for_each(|event| harness.forward.router.receivers[0].enqueue(&notification(event), at(0)));
            harness.post(|_| OK);
        };
        if has_posted_beginning {
            post(&mut harness, &[&open]);
        }
        harness.posts.clear();
        // After a partition, a watcher reverts to the other side's older state, and then resolves the
        // incident again.
        post(&mut harness, &[&resolution, &open]);
        post(&mut harness, &[&resolution]);
        let own_key = format!("a.2.{}", at(0).wall_ns() / 1_000_000);
        assert_eq!(harness.keys(), ["a.2", "a.1", "a.2", &own_key]);
        assert_eq!(harness.over, ["a.2"]);
    }
}

#[test]
fn failed_resolution_is_dropped_if_alert_refires() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.forward.router.receivers[0].audience = ReceiverAudience::Pager;
    harness.publish(&event("a", 1, State::Firing));
    harness.event("a", 2, State::Resolved);
    assert!(harness.forward.poll_post(at(0)).is_some());
    harness.event("a", 3, State::Firing);
    harness.forward.handle_response(0, &down(), at(0));
    harness.now = 5;
    harness.post(|_| OK);
    assert_eq!(harness.keys(), ["a.1", "a.3"]);
}

/// We missed the lost-quorum alert, but another forwarder may have paged for it. Its resolution must
/// therefore still wait for the alerts about the offline peers.
#[test]
fn lost_quorum_resolution_is_deferred_even_if_alert_was_missed() {
    let (mut harness, folded) = (with_audiences(), event("a", 1, State::Firing));
    harness.folded("a", 1, State::Firing);
    harness.publish(&quorum("q", 2, State::Resolved));
    harness.beat("alerting", &[&folded], &["a"]);
    assert_eq!(harness.keys_at(0), ["a.1"]);
    harness.publish(&event("a", 2, State::Resolved));
    harness.beat("ok", &[], &[]);
    assert_eq!(harness.keys_at(0), ["a.1", "a.2", "q.2"]);
}

/// After a restart, a resolution waits for a heartbeat with a quorum, even if the system has been renamed.
#[test]
fn saved_resolution_is_sent_after_system_rename() {
    for (answering, is_resolved) in [(1, false), (2, true)] {
        let (mut harness, open) = (Harness::new(&[ReceiverKind::Webhook]), event("a", 1, State::Firing));
        harness.beat("ok", &[], &[]);
        harness.publish(&open);
        harness.event("a", 2, State::Resolved);
        harness.restart(&[ReceiverKind::Webhook], 1);
        harness.post(|_| OK);
        assert_eq!(harness.keys(), ["a.1"]);
        let mut beat = Heartbeat { groups: vec![open.group], ..heartbeat(harness.now, "unknown", &[]) };
        (beat.system, beat.system_aliases) = (Some("prod".to_owned()), vec!["sys".to_owned()]);
        (beat.groups[0].answering, beat.groups[0].quorum) = (Some(answering), Some(2));
        harness.forward.heartbeat(&beat, at(harness.now));
        harness.post(|_| OK);
        assert_eq!(harness.keys().contains(&"a.2".to_owned()), is_resolved);
    }
}

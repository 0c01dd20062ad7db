//! While an outage lasts, a page is open. Every page ends. An outage pages once.

use std::collections::BTreeSet;

use super::cuts::{PAGER, with_audiences};
use super::*;
use crate::publish::event::heartbeat::{EntryDetails, ListDetails};
use crate::tools::forward::notice::Notice;

pub(super) fn quorum(incident: &str, seq: u64, state: State) -> AlertEvent {
    AlertEvent { check: "META_006".to_owned(), peer: None, ..event(incident, seq, state) }
}

impl Stage {
    /// Returns the `dedup_key` of each page that is open at PagerDuty, and whether there was a time without any.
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

    pub(super) fn publish(&mut self, event: &AlertEvent) {
        self.raw(&json!(AlertEvent { timestamp: wall(self.now), ..event.clone() }));
        self.post(|_| OK);
    }

    /// Passes two seconds, and sends a heartbeat about a group. The alerts in `parts` are part of the lost quorum `q`.
    fn beat(&mut self, status: &str, active: &[&AlertEvent], parts: &[&str]) {
        self.now += 2;
        let mut beat = heartbeat(self.now, status, active);
        (beat.calm, beat.groups) = (status == "ok", vec![event("a", 1, State::Firing).group]);
        let entry = |event: &&AlertEvent| {
            let quorum_incident = parts.contains(&event.incident.as_str()).then(|| "q".to_owned());
            (
                event.incident.clone(),
                EntryDetails { summary: Some(event.summary.clone()), quorum_incident, flaps: None },
            )
        };
        self.forward.heartbeat_with_details(
            &beat,
            &ListDetails { entries: active.iter().map(entry).collect(), credentials_rejected: None },
            at(self.now),
        );
        self.post(|_| OK);
    }
}

#[test]
fn a_page_reaches_every_receiver_within_ten_seconds_of_its_return() {
    let open = event("a", 1, State::Firing);
    for failure in [down(), status(400), status(404), status(503)] {
        for returns_at in [1, 45, 200] {
            let mut stage = with_audiences();
            stage.raw(&json!(open));
            stage.run(returns_at, &[&open], |_| failure.clone());
            stage.posts.clear();
            stage.run(returns_at + 10, &[&open], |_| OK);
            let paged = stage.posts.iter().filter(|(_, post)| post.body.contains("peer-of-a"));
            let receivers: BTreeSet<usize> = paged.map(|(_, post)| post.receiver).collect();
            assert_eq!(receivers.len(), 4, "{failure:?} until {returns_at}");
        }
    }
}

#[test]
fn the_news_of_a_catch_up_ends_no_page_and_reaches_no_pager() {
    let caught_up = |seq| {
        let mut event = json!(event("a", seq, State::Resolved));
        event["recovered_at"] = event["timestamp"].clone();
        event
    };
    let mut stage = with_audiences();
    for (seq, state) in [(1, State::Firing), (2, State::Resolved), (3, State::Firing)] {
        stage.publish(&event("a", seq, state));
    }
    stage.raw(&caught_up(4));
    stage.post(|_| OK);
    assert_eq!(stage.keys_at(0), ["a.1", "a.2", "a.3"]);
    stage.publish(&event("a", 4, State::Resolved));
    stage.raw(&caught_up(5));
    stage.post(|_| OK);
    assert_eq!(stage.keys_at(0), ["a.1", "a.2", "a.3", "a.4", "a.5"]);
    assert_eq!(stage.keys_at(PAGER), ["a.1", "a.2", "a.3", "a.4"]);
}

#[test]
fn the_page_of_a_lost_quorum_ends_after_those_of_the_peers_that_stay_away() {
    for hears_event in [true, false] {
        let mut stage = with_audiences();
        let (folded, own) = (event("a", 1, State::Firing), event("a", 2, State::Firing));
        stage.publish(&quorum("q", 1, State::Firing));
        stage.folded("a", 1, State::Firing);
        stage.publish(&quorum("q", 2, State::Resolved));
        (0..5).for_each(|_| stage.beat("alerting", &[&folded], &["a"]));
        assert_eq!(stage.at_pagerduty(), (vec!["metawatch.quorum.sys.default".to_owned()], false));
        assert_eq!(stage.keys_at(0), ["q.1", "a.1"]);
        if hears_event {
            stage.publish(&own);
        }
        (0..2).for_each(|_| stage.beat("alerting", &[&own], &[]));
        assert_eq!(stage.at_pagerduty(), (vec!["metawatch.a".to_owned()], false));
        assert_eq!(stage.keys_at(0).last(), Some(&"q.2"));
    }
}

#[test]
fn the_page_about_missing_heartbeats_ends_when_the_watchers_have_a_verdict() {
    for is_well in [true, false] {
        let (mut stage, open) = (with_audiences(), event("a", 1, State::Firing));
        stage.beat("ok", &[], &[]);
        while stage.now < 30 {
            stage.now += 1;
            stage.post(|_| OK);
        }
        (0..3).for_each(|_| stage.beat("unknown", &[], &[]));
        assert_eq!(stage.at_pagerduty(), (vec!["metawatch.quiet.sys".to_owned()], false));
        for _ in 0..8 {
            if is_well { stage.beat("ok", &[], &[]) } else { stage.beat("alerting", &[&open], &[]) }
        }
        let open = if is_well { Vec::new() } else { vec!["metawatch.a".to_owned()] };
        assert_eq!(stage.at_pagerduty(), (open, is_well));
    }
}

#[test]
fn a_system_that_is_well_again_ends_what_a_forwarder_behind_a_cut_may_have_opened() {
    let mut stage = with_audiences();
    stage.publish(&event("a", 1, State::Firing));
    stage.publish(&event("b", 1, State::Firing));
    stage.publish(&event("a", 2, State::Resolved));
    stage.beat("alerting", &[&event("b", 1, State::Firing)], &[]);
    stage.publish(&event("b", 2, State::Resolved));
    stage.posts.clear();
    (0..100).for_each(|_| stage.beat("ok", &[], &[]));
    let ends = ["a", "quorum.sys.default", "quiet.sys"].map(|key| (format!("metawatch.{key}"), false));
    assert_eq!(stage.pagerduty_posts(), ends);
    let foreign = stage.alerts().into_iter().filter(|(_, name, _)| !name.starts_with("META_001"));
    let once = ["MetawatchQuiet/critical", "META_006/critical"].map(|name| (4, name.to_owned(), wall(4)));
    assert_eq!(foreign.collect::<Vec<_>>(), once);
    assert!(stage.keys_at(0).is_empty() && stage.keys_at(1).is_empty());
}

#[test]
fn a_forwarder_without_state_ends_the_pages_of_its_predecessor() {
    let mut stage = with_audiences();
    stage.now = 100;
    stage.ask(&[("a", Some(50))]);
    stage.beat("ok", &[], &[]);
    let ends = ["a", "quorum.sys.default", "quiet.sys"].map(|key| (format!("metawatch.{key}"), false));
    assert_eq!(stage.pagerduty_posts(), ends);
    // The Alertmanager's clock is not known yet, and may be behind.
    assert!(stage.alerts().contains(&(102, "META_001/critical".to_owned(), wall(92))));
}

#[test]
fn a_lost_quorum_that_release_0_4_0_has_opened_keeps_its_key_and_ends() {
    let mut stage = with_audiences();
    stage.publish(&quorum("q", 1, State::Firing));
    let mut saved = json!(stage.forward.save());
    (saved["accepted"], saved["paged"]) = (Value::Null, json!(["q"]));
    let mut stage = with_audiences();
    stage.forward.restore(serde_json::from_value(saved).unwrap(), at(0));
    stage.beat("alerting", &[&quorum("q", 1, State::Firing)], &[]);
    stage.publish(&quorum("q", 2, State::Firing));
    assert_eq!(stage.at_pagerduty().0, ["metawatch.q"]);
    stage.publish(&quorum("q", 3, State::Resolved));
    assert_eq!(stage.at_pagerduty(), (Vec::new(), true));
}

#[test]
fn a_lost_quorum_keeps_its_page_when_its_incident_is_merged_into_another() {
    let mut stage = with_audiences();
    for (incident, seq, state) in
        [("q", 1, State::Firing), ("r", 1, State::Firing), ("q", 2, State::Resolved)]
    {
        stage.publish(&quorum(incident, seq, state));
    }
    assert_eq!(stage.at_pagerduty(), (vec!["metawatch.quorum.sys.default".to_owned()], false));
}

#[test]
fn a_receiver_that_is_added_during_an_outage_gets_its_page() {
    let (mut stage, open) = (Stage::new(&[ReceiverKind::Webhook]), event("a", 1, State::Firing));
    stage.publish(&open);
    stage.restart(&[ReceiverKind::Webhook; 2], 1);
    (0..3).for_each(|_| stage.beat("alerting", &[&open], &[]));
    assert_eq!([stage.keys_at(0), stage.keys_at(1)], [["a.1"]; 2]);
}

#[test]
fn a_page_whose_end_was_missed_ends_although_its_alert_is_back_as_a_warning() {
    let mut stage = with_audiences();
    stage.publish(&event("a", 1, State::Firing));
    let warning = AlertEvent { severity: Severity::Warning, ..event("a", 3, State::Firing) };
    stage.publish(&warning);
    stage.forward.heartbeat(&Heartbeat { calm: true, ..heartbeat(2, "alerting", &[&warning]) }, at(2));
    stage.post(|_| OK);
    assert_eq!(stage.at_pagerduty(), (Vec::new(), true));
}

#[test]
fn pagerduty_gets_only_the_last_state_and_nothing_that_says_the_same_again() {
    let mut stage = with_audiences();
    for (seq, state) in [(1, State::Firing), (2, State::Resolved), (3, State::Firing)] {
        stage.event("a", seq, state);
    }
    stage.post(|_| OK);
    stage.publish(&event("a", 4, State::Firing));
    stage.publish(&AlertEvent { summary: "it crashed".to_owned(), ..event("a", 5, State::Firing) });
    assert_eq!(stage.keys_at(PAGER), ["a.3", "a.5"]);
    assert_eq!(stage.keys_at(1).len(), 5, "a chat gets every event");
}

#[test]
fn an_end_has_a_second_key_only_if_our_beginning_may_have_followed_it() {
    for (first_seq, ended_at, repeats) in [(1, 30, 0), (5, 30, 0), (1, 10, 1)] {
        let mut stage = Stage::new(&[ReceiverKind::Webhook]);
        stage.run(2, &[], |_| OK);
        let open = AlertEvent { timestamp: wall(2), ..event("a", first_seq, State::Firing) };
        stage.raw(&json!(open));
        stage.run(20, &[&open], |_| down());
        stage.run(26, &[&open], |_| OK);
        stage.restart(&[ReceiverKind::Webhook], 0);
        stage.run(30, &[&open], |_| OK);
        stage.posts.clear();
        stage.raw(&json!(AlertEvent {
            timestamp: wall(ended_at),
            ..event("a", first_seq + 1, State::Resolved)
        }));
        stage.heartbeat("ok", &[]);
        stage.post(|_| OK);
        let id = format!("a.{}", first_seq + 1);
        assert_eq!(stage.keys(), [id.clone(), format!("{id}.{}", at(30).wall_ns() / 1_000_000)][..=repeats]);
        for ((_, post), key) in stage.posts.iter().zip(stage.keys()) {
            assert!(post.body.contains(&format!(r#""id":"{key}""#)), "{}", post.body);
        }
    }
}

#[test]
fn an_end_waits_while_the_heartbeats_do_not_support_it() {
    let (open, other) = (event("a", 1, State::Firing), event("b", 1, State::Firing));
    let again = AlertEvent { peer: open.peer.clone(), ..other.clone() };
    // Without a heartbeat, without a quorum, and with the same peer offline again.
    for (answering, listed) in [(None, &other), (Some(1), &other), (Some(2), &again)] {
        let mut stage = with_audiences();
        stage.beat("ok", &[], &[]);
        stage.publish(&open);
        stage.raw(&json!(AlertEvent { timestamp: wall(2), ..event("a", 2, State::Resolved) }));
        stage.post(|_| down());
        stage.posts.clear();
        stage.now = 7;
        if let Some(answering) = answering {
            let mut beat = heartbeat(7, "alerting", &[listed]);
            beat.groups = vec![open.group.clone()];
            (beat.groups[0].answering, beat.groups[0].quorum) = (Some(answering), Some(2));
            stage.forward.heartbeat(&beat, at(7));
        }
        stage.post(|_| OK);
        let ended = |stage: &Stage| {
            let at_alertmanager = stage.alerts().iter().any(|(at, _, ends)| *ends <= wall(*at));
            ([0, 1, PAGER].map(|receiver| stage.keys_at(receiver).contains(&"a.2")), at_alertmanager)
        };
        assert_eq!(ended(&stage), ([false, true, false], false), "only a chat has no page: {answering:?}");
        stage.beat("ok", &[], &[]);
        assert_eq!(ended(&stage), ([true; 3], true), "{answering:?}");
    }
}

#[test]
fn an_end_with_a_new_beginning_behind_it_closes_no_page() {
    for (only_critical, keys, over) in
        [(false, &["a.1", "a.2", "a.3"][..], &["a.2"][..]), (true, &["a.1", "a.3"], &[])]
    {
        let mut stage = Stage::new(&[ReceiverKind::Webhook]);
        if only_critical {
            stage.forward.set_only_critical();
        }
        stage.publish(&event("a", 1, State::Firing));
        stage.event("a", 2, State::Resolved);
        stage.event("a", 3, State::Firing);
        stage.post(|_| OK);
        assert_eq!(stage.keys(), keys);
        assert_eq!(stage.over, over);
    }
}

#[test]
fn an_end_has_a_second_key_if_its_id_was_used_for_an_end_that_closed_nothing() {
    // Without a beginning of ours, the page is open through another forwarder.
    for has_posted_beginning in [true, false] {
        let mut stage = Stage::new(&[ReceiverKind::Webhook]);
        let open = event("a", 1, State::Firing);
        let end = AlertEvent { timestamp: wall(60), ..event("a", 2, State::Resolved) };
        let notice = |event: &AlertEvent| Notice::of_event(event, &json!(event).to_string(), at(0));
        let post = |stage: &mut Stage, events: &[&AlertEvent]| {
            events.iter().for_each(|event| stage.forward.receivers[0].enqueue(&notice(event), at(0)));
            stage.post(|_| OK);
        };
        if has_posted_beginning {
            post(&mut stage, &[&open]);
        }
        stage.posts.clear();
        // After a cut, a watcher goes back to the state of the other side, and then ends the incident again.
        post(&mut stage, &[&end, &open]);
        post(&mut stage, &[&end]);
        let own_key = format!("a.2.{}", at(0).wall_ns() / 1_000_000);
        assert_eq!(stage.keys(), ["a.2", "a.1", "a.2", &own_key]);
        assert_eq!(stage.over, ["a.2"]);
    }
}

#[test]
fn an_end_that_failed_is_not_tried_again_once_its_page_has_begun_again() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.forward.set_audience(0, ReceiverAudience::Pager);
    stage.publish(&event("a", 1, State::Firing));
    stage.event("a", 2, State::Resolved);
    assert!(stage.forward.poll_post(at(0)).is_some());
    stage.event("a", 3, State::Firing);
    stage.forward.handle_answer(0, &down(), at(0));
    stage.now = 5;
    stage.post(|_| OK);
    assert_eq!(stage.keys(), ["a.1", "a.3"]);
}

#[test]
fn the_end_of_a_lost_quorum_waits_for_its_parts_although_another_forwarder_has_opened_it() {
    let (mut stage, folded) = (with_audiences(), event("a", 1, State::Firing));
    stage.folded("a", 1, State::Firing);
    stage.publish(&quorum("q", 2, State::Resolved));
    stage.beat("alerting", &[&folded], &["a"]);
    assert_eq!(stage.keys_at(0), ["a.1"]);
    stage.publish(&event("a", 2, State::Resolved));
    stage.beat("ok", &[], &[]);
    assert_eq!(stage.keys_at(0), ["a.1", "a.2", "q.2"]);
}

#[test]
fn after_a_restart_an_end_waits_for_a_heartbeat_which_may_have_another_id_of_the_system() {
    for (answering, is_ended) in [(1, false), (2, true)] {
        let (mut stage, open) = (Stage::new(&[ReceiverKind::Webhook]), event("a", 1, State::Firing));
        stage.beat("ok", &[], &[]);
        stage.publish(&open);
        stage.event("a", 2, State::Resolved);
        stage.restart(&[ReceiverKind::Webhook], 1);
        stage.post(|_| OK);
        assert_eq!(stage.keys(), ["a.1"]);
        let mut beat = Heartbeat { groups: vec![open.group], ..heartbeat(stage.now, "unknown", &[]) };
        (beat.system, beat.system_aliases) = (Some("prod".to_owned()), vec!["sys".to_owned()]);
        (beat.groups[0].answering, beat.groups[0].quorum) = (Some(answering), Some(2));
        stage.forward.heartbeat(&beat, at(stage.now));
        stage.post(|_| OK);
        assert_eq!(stage.keys().contains(&"a.2".to_owned()), is_ended);
    }
}

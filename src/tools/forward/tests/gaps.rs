//! Events that come from the history of the watchers.

use super::*;
use crate::publish::event::Outgoing;
use crate::publish::history::IncidentLog;

const BOTH: [ReceiverKind; 2] = [ReceiverKind::Webhook, ReceiverKind::Alertmanager];

impl Stage {
    /// Asks a watcher that knows these incidents, each with the second of its end.
    pub(super) fn ask(&mut self, incidents: &[(&str, Option<u64>)]) {
        let mut log = IncidentLog::default();
        for (incident, ended) in incidents {
            let end = ended
                .map(|ended| AlertEvent { timestamp: wall(ended), ..event(incident, 2, State::Resolved) });
            for event in [event(incident, 1, State::Firing)].into_iter().chain(end) {
                log.take(&Outgoing { subject: String::new(), headers: Vec::new(), event });
            }
        }
        let now = at(self.now);
        let reply = log.reply_to(&self.forward.query(now), 1 << 20, Some("sys"), now).unwrap();
        self.forward.catch_up(&reply, now);
        self.post(|_| OK);
    }
}

#[test]
fn a_first_start_posts_what_is_open_in_full_and_nothing_that_is_over() {
    let mut stage = Stage::new(&BOTH);
    for second in [5, 6] {
        stage.now = second;
        stage.ask(&[("over", Some(4)), ("open", None)]);
    }
    stage.run(20, &[&event("open", 1, State::Firing)], |_| OK);
    assert_eq!(stage.keys(), ["open.1"]);
    assert!(stage.posts.iter().all(|(_, post)| post.body.contains("start s1 again")));
}

impl Stage {
    /// Checks that no receiver has been told of a critical alert as an open one.
    #[track_caller]
    pub(super) fn assert_nobody_is_woken(&self) {
        for (_, post) in self.posts.iter().filter(|(_, post)| post.key.is_some()) {
            let message = Message::new(&post.body, post.key.iter().all(|key| self.over.contains(key)));
            assert!(message.for_pagerduty("key").contains(r#""event_action":"resolve""#), "{}", post.body);
            let chat = message.for_slack();
            assert!(chat.contains("RESOLVED: ") && !chat.contains("To do"), "{chat}");
        }
        let alerts = self.alerts();
        let pages = |(at, name, end): &(u64, String, String)| name.ends_with("critical") && *end > wall(*at);
        assert!(!alerts.iter().any(pages), "{alerts:?}");
    }
}

#[test]
fn what_began_and_ended_during_a_restart_is_told_once_as_over_and_wakes_nobody() {
    let mut stage = Stage::new(&BOTH);
    stage.ask(&[]);
    stage.restart(&BOTH, 600);
    stage.ask(&[("a", Some(590))]);
    stage.ask(&[("a", Some(590))]);
    stage.run(660, &[], |_| OK);
    assert_eq!(stage.keys(), ["a.1", "a.2"]);
    stage.assert_nobody_is_woken();
    let warnings = stage.alerts().into_iter().filter(|(_, name, _)| name == "META_001/warning");
    assert_eq!(
        warnings.map(|(at, _, end)| (at, end)).collect::<Vec<_>>(),
        [(600, wall(900)), (660, wall(660))]
    );
    let (chat, alerts) = (Message::new(&stage.posts[0].1.body, true), &stage.posts.last().unwrap().1.body);
    for body in [&chat.for_slack(), &alerts.to_string()] {
        assert!(body.contains("already over: s1 is offline"), "{body}");
    }
}

#[test]
fn a_page_that_was_saved_or_that_waited_for_its_receiver_wakes_nobody_once_it_is_over() {
    for restarts in [true, false] {
        let mut stage = Stage::new(&BOTH);
        stage.ask(&[]);
        stage.event("a", 1, State::Firing);
        stage.post(|_| down());
        stage.posts.clear();
        if restarts {
            stage.restart(&BOTH, 600);
            stage.forward.hold_restored_pages(at(600));
            stage.post(|_| OK);
        }
        stage.now += 1;
        stage.ask(&[("a", Some(1))]);
        assert_eq!(stage.keys(), ["a.1", "a.2"]);
        stage.assert_nobody_is_woken();
    }
}

#[test]
fn a_saved_page_waits_for_the_history_for_ten_seconds_at_most() {
    let mut stage = Stage::new(&BOTH);
    stage.event("a", 1, State::Firing);
    stage.restart(&BOTH, 10);
    stage.forward.hold_restored_pages(at(10));
    assert_eq!(stage.forward.next_wake(at(10)), Some(at(20)));
    stage.now = 20;
    stage.post(|_| OK);
    assert_eq!((stage.keys(), stage.over), (vec!["a.1".to_owned()], Vec::new()));
}

#[test]
fn what_heartbeats_have_told_from_beginning_to_end_pages_nobody_again() {
    let mut stage = Stage::new(&BOTH);
    stage.ask(&[]);
    stage.run(4, &[&event("a", 1, State::Firing)], |_| OK);
    stage.run(10, &[], |_| OK);
    stage.ask(&[("a", Some(5))]);
    assert_eq!(stage.keys(), ["a.1", "a.1.resolved.1795380230000"]);
}

#[test]
fn each_gap_that_heartbeats_show_is_asked_about_once() {
    let mut stage = Stage::new(&BOTH);
    stage.ask(&[("a", None)]);
    let asks = [Some(1), Some(2), Some(2), None, None].map(|seq| {
        let open = seq.map(|seq| event("a", seq, State::Firing));
        stage.forward.is_behind(&heartbeat(1, "alerting", open.as_ref().as_slice()), at(1))
    });
    assert_eq!(asks, [false, true, false, true, false]);
}

#[test]
fn a_fresh_update_of_an_incident_that_began_behind_a_cut_wakes_nobody_however_it_arrives() {
    let update = AlertEvent { timestamp: wall(33), ..event("a", 3, State::Firing) };
    for way in ["published", "after heartbeats", "from the history"] {
        let mut stage = Stage::new(&BOTH);
        stage.ask(&[]);
        stage.run(30, &[], |_| OK);
        stage.run(34, &[&update][..usize::from(way == "after heartbeats")], |_| OK);
        if way == "from the history" {
            let mut log = IncidentLog::default();
            log.take(&Outgoing { subject: String::new(), headers: Vec::new(), event: update.clone() });
            let reply = log.reply_to(&stage.forward.query(at(34)), 1 << 20, Some("sys"), at(34)).unwrap();
            stage.forward.catch_up(&reply, at(34));
        } else {
            stage.raw(&json!(update));
        }
        stage.run(38, &[&update], |_| OK);
        assert_eq!(stage.keys(), [""; 0], "{way}");
        stage.raw(&json!(AlertEvent { timestamp: wall(38), ..event("a", 4, State::Resolved) }));
        stage.post(|_| OK);
        assert!(stage.keys().iter().any(|key| key == "a.3"), "{way}: {:?}", stage.keys());
        stage.assert_nobody_is_woken();
    }
}

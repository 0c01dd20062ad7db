//! Tests of fetching missed events from the watchers' history.

use super::*;
use crate::publish::event::Outgoing;
use crate::publish::history::IncidentLog;

const BOTH: [ReceiverKind; 2] = [ReceiverKind::Webhook, ReceiverKind::Alertmanager];

impl Harness {
    /// Simulates a history query. The reply lists these incidents, each with its resolution time in seconds,
    /// or `None` if it is still open.
    pub(super) fn query_history(&mut self, incidents: &[(&str, Option<u64>)]) {
        let mut log = IncidentLog::default();
        for (incident, ended) in incidents {
            let end =
                ended.map(|ended| Event { timestamp: wall(ended), ..event(incident, 2, State::Resolved) });
            for event in [event(incident, 1, State::Firing)].into_iter().chain(end) {
                log.record(&Outgoing { subject: String::new(), headers: Vec::new(), event });
            }
        }
        let now = at(self.now);
        let reply = log.reply_to(&self.forward.query(now), 1 << 20, Some("sys"), now).unwrap();
        self.forward.catch_up(&reply, now);
        self.post(|_| OK);
    }
}

#[test]
fn first_start_posts_only_open_incidents() {
    let mut harness = Harness::new(&BOTH);
    for second in [5, 6] {
        harness.now = second;
        harness.query_history(&[("over", Some(4)), ("open", None)]);
    }
    harness.run(20, &[&event("open", 1, State::Firing)], |_| OK);
    assert_eq!(harness.keys(), ["open.1"]);
    assert!(harness.posts.iter().all(|(_, post)| post.body.contains("start s1 again")));
}

impl Harness {
    /// Asserts that no receiver was sent a firing critical alert.
    #[track_caller]
    pub(super) fn assert_nobody_is_paged(&self) {
        for (_, post) in self.posts.iter().filter(|(_, post)| post.key.is_some()) {
            let message = Message::new(
                post.document.as_ref().unwrap(),
                post.key.iter().all(|key| self.over.contains(key)),
            );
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
fn incident_resolved_during_restart_does_not_page() {
    let mut harness = Harness::new(&BOTH);
    harness.query_history(&[]);
    harness.restart(&BOTH, 600);
    harness.query_history(&[("a", Some(590))]);
    harness.query_history(&[("a", Some(590))]);
    harness.run(660, &[], |_| OK);
    assert_eq!(harness.keys(), ["a.1", "a.2"]);
    harness.assert_nobody_is_paged();
    let warnings = harness.alerts().into_iter().filter(|(_, name, _)| name == "META_001/warning");
    assert_eq!(
        warnings.map(|(at, _, end)| (at, end)).collect::<Vec<_>>(),
        [(600, wall(900)), (660, wall(660))]
    );
    let (chat, alerts) = (
        Message::new(harness.posts[0].1.document.as_ref().unwrap(), true),
        &harness.posts.last().unwrap().1.body,
    );
    for body in [&chat.for_slack(), &alerts.to_string()] {
        assert!(body.contains("already over: s1 is offline"), "{body}");
    }
}

#[test]
fn undelivered_alert_does_not_page_once_resolved() {
    for restarts in [true, false] {
        let mut harness = Harness::new(&BOTH);
        harness.query_history(&[]);
        harness.event("a", 1, State::Firing);
        harness.post(|_| down());
        harness.posts.clear();
        if restarts {
            harness.restart(&BOTH, 600);
            harness.forward.hold_restored_pages(at(600));
            harness.post(|_| OK);
        }
        harness.now += 1;
        harness.query_history(&[("a", Some(1))]);
        assert_eq!(harness.keys(), ["a.1", "a.2"]);
        harness.assert_nobody_is_paged();
    }
}

#[test]
fn undelivered_page_is_sent_10s_after_restart() {
    let mut harness = Harness::new(&BOTH);
    harness.event("a", 1, State::Firing);
    harness.restart(&BOTH, 10);
    harness.forward.hold_restored_pages(at(10));
    assert_eq!(harness.forward.next_wake(at(10)), Some(at(20)));
    harness.now = 20;
    harness.post(|_| OK);
    assert_eq!((harness.keys(), harness.over), (vec!["a.1".to_owned()], Vec::new()));
}

#[test]
fn history_query_does_not_repost_delivered_incident() {
    let mut harness = Harness::new(&BOTH);
    harness.query_history(&[]);
    harness.run(4, &[&event("a", 1, State::Firing)], |_| OK);
    harness.run(10, &[], |_| OK);
    harness.query_history(&[("a", Some(5))]);
    assert_eq!(harness.keys(), ["a.1", "a.1.resolved.1795380230000"]);
}

#[test]
fn each_missed_event_triggers_one_history_query() {
    let mut harness = Harness::new(&BOTH);
    harness.query_history(&[("a", None)]);
    let asks = [Some(1), Some(2), Some(2), None, None].map(|seq| {
        let open = seq.map(|seq| event("a", seq, State::Firing));
        harness.forward.is_behind(&heartbeat(1, "alerting", open.as_ref().as_slice()), at(1))
    });
    assert_eq!(asks, [false, true, false, true, false]);
}

#[test]
fn alert_missed_by_forwarder_is_skipped_if_it_resolves_soon() {
    let update = Event { timestamp: wall(33), ..event("a", 3, State::Firing) };
    for way in ["published", "after heartbeats", "from the history"] {
        let mut harness = Harness::new(&BOTH);
        harness.query_history(&[]);
        harness.run(30, &[], |_| OK);
        harness.run(34, &[&update][..usize::from(way == "after heartbeats")], |_| OK);
        if way == "from the history" {
            let mut log = IncidentLog::default();
            log.record(&Outgoing { subject: String::new(), headers: Vec::new(), event: update.clone() });
            let reply = log.reply_to(&harness.forward.query(at(34)), 1 << 20, Some("sys"), at(34)).unwrap();
            harness.forward.catch_up(&reply, at(34));
        } else {
            harness.raw(&json!(update));
        }
        harness.run(38, &[&update], |_| OK);
        assert_eq!(harness.keys(), [""; 0], "{way}");
        harness.raw(&json!(Event { timestamp: wall(38), ..event("a", 4, State::Resolved) }));
        harness.post(|_| OK);
        assert!(harness.keys().iter().any(|key| key == "a.3"), "{way}: {:?}", harness.keys());
        harness.assert_nobody_is_paged();
    }
}

#[test]
fn first_start_resolves_earlier_pages_only_at_pagerduty() {
    for later_peer in [None, Some("s2")] {
        let mut harness = Harness::new(&BOTH);
        harness.forward.router.receivers[0].audience = ReceiverAudience::Pager;
        let mut log = IncidentLog::default();
        for (second, incident) in [(1, "back"), (2, "removed")] {
            let mut event = Event {
                since: wall(second),
                timestamp: wall(second),
                summary: incident.into(),
                ..event(incident, 2, State::Resolved)
            };
            if let Some((peer, name)) = event.peer.as_mut().zip(later_peer).filter(|_| incident == "removed")
            {
                (peer.id, peer.name) = (name.into(), Some(name.into()));
            }
            log.record(&Outgoing { subject: String::new(), headers: Vec::new(), event });
        }
        harness.now = 5;
        let reply = log.reply_to(&harness.forward.query(at(5)), 1 << 20, Some("sys"), at(5)).unwrap();
        harness.forward.catch_up(&reply, at(5));
        harness.forward.heartbeat(&Heartbeat { calm: true, ..heartbeat(5, "ok", &[]) }, at(5));
        harness.run(30, &[], |_| OK);
        let is_sent_to = |receiver: usize, incident: &&str| {
            harness.posts.iter().any(|(_, post)| {
                post.receiver == receiver && post.body.contains(&format!(r#""summary":"{incident}""#))
            })
        };
        let sent_to =
            |receiver| Vec::from_iter(["back", "removed"].into_iter().filter(|it| is_sent_to(receiver, it)));
        assert_eq!((sent_to(0), sent_to(1)), (vec!["back", "removed"], Vec::new()));
    }
}

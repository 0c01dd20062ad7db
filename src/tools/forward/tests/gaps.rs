//! Events that come from the history of the watchers.

use super::*;
use crate::event::Outgoing;
use crate::publish::history::IncidentLog;

const BOTH: [ReceiverKind; 2] = [ReceiverKind::Webhook, ReceiverKind::Alertmanager];

impl Stage {
    /// Asks a watcher that knows these incidents, each with the second of its end.
    fn ask(&mut self, incidents: &[(&str, Option<u64>)]) {
        let mut log = IncidentLog::default();
        for (incident, ended) in incidents {
            let end = ended
                .map(|ended| AlertEvent { timestamp: wall(ended), ..event(incident, 2, State::Resolved) });
            for event in [event(incident, 1, State::Firing)].into_iter().chain(end) {
                log.take(&Outgoing { subject: String::new(), headers: Vec::new(), event });
            }
        }
        let now = at(self.now);
        let excerpt = log.excerpt(&self.forward.query(now), 1 << 20, Some("sys"), now).unwrap();
        self.forward.catch_up(&excerpt, now);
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

#[test]
fn what_began_and_ended_during_a_restart_is_told_once_and_fires_for_a_minute() {
    let mut stage = Stage::new(&BOTH);
    stage.ask(&[]);
    stage.restart(&BOTH, 600);
    stage.ask(&[("a", Some(590))]);
    stage.ask(&[("a", Some(590))]);
    stage.run(660, &[], |_| OK);
    assert_eq!(stage.keys(), ["a.1", "a.2"]);
    let ends: Vec<_> = stage.alerts().into_iter().map(|(at, _, end)| (at, end)).collect();
    assert_eq!(ends, [(600, wall(900)), (660, wall(660))]);
    assert!(stage.posts.last().unwrap().1.body.contains("already over: s1 is offline"));
}

#[test]
fn what_heartbeats_have_told_from_beginning_to_end_pages_nobody_again() {
    let mut stage = Stage::new(&BOTH);
    stage.ask(&[]);
    stage.run(4, &[&event("a", 1, State::Firing)], |_| OK);
    stage.run(10, &[], |_| OK);
    stage.ask(&[("a", Some(5))]);
    assert_eq!(stage.keys(), ["a.1", "a.1.resolved"]);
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

//! Refused posts, and too many events.

use super::*;
use crate::tools::forward::webhook::{BYTES_MAX, LANES_MAX};

fn is_poison(post: &Post) -> bool {
    post.key.as_deref() == Some("a.1")
}

#[test]
fn what_is_refused_is_tried_again_and_holds_up_no_other_incident() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.event("a", 1, State::Firing);
    stage.event("b", 1, State::Firing);
    stage.post(|post| if is_poison(post) { status(422) } else { OK });
    assert_eq!(stage.keys(), ["a.1", "b.1"]);
    stage.now = 3;
    stage.post(|_| OK);
    assert_eq!(stage.keys().len(), 2);
    stage.now = 4;
    stage.post(|_| status(422));
    stage.now = 8;
    stage.post(|_| OK);
    assert_eq!(stage.keys(), ["a.1", "b.1", "a.1", "a.1"]);
    let reported = |words: &str| stage.lines.iter().filter(|line| line.contains(words)).count();
    assert_eq!(reported("rejected event a.1 (will retry): HTTP 422"), 1);
    assert_eq!(reported("is accepting alerts again"), 0, "it did all the time: {:?}", stage.lines);
}

#[test]
fn no_answer_holds_a_page_for_more_than_a_minute() {
    for code in [302, 400, 401, 404, 413, 429, 503] {
        let mut stage = Stage::new(&[ReceiverKind::Webhook, ReceiverKind::Alertmanager]);
        stage.event("a", 1, State::Firing);
        let open = event("a", 1, State::Firing);
        stage.run(900, &[&open], |_| Answer::Status { code, retry_after: Some(1_500) });
        for receiver in 0..2 {
            let tries = stage.posts.iter().filter(|(_, post)| post.receiver == receiver).map(|(at, _)| *at);
            let times: Vec<u64> = [0].into_iter().chain(tries).chain([900]).collect();
            assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= MINUTE), "{code}: {times:?}");
        }
    }
}

#[test]
fn a_page_does_not_wait_behind_a_suspicion_that_is_refused_for_ever() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    stage.event("a", 1, State::Suspected);
    stage.post(|_| status(400));
    stage.now = 3;
    stage.event("a", 2, State::Firing);
    for second in 3..6 {
        stage.now = second;
        stage.post(|post| if is_poison(post) { status(400) } else { OK });
    }
    assert_eq!(stage.keys(), ["a.1", "a.1", "a.2"], "once more, and then the newer one");
    assert_eq!(stage.posts.last().unwrap().0, 3);
    assert_eq!(stage.forward.waiting(), 0);
    let replaced = "rejected event a.1 (skipping to the incident's next event): HTTP 400";
    assert!(stage.lines.iter().any(|line| line.contains(replaced)), "{:?}", stage.lines);
}

#[test]
fn what_is_refused_by_chance_arrives_before_what_follows_it() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    for (seq, state) in [(1, State::Suspected), (2, State::Firing), (3, State::Resolved)] {
        stage.event("a", seq, state);
    }
    stage.post(|_| status(422));
    stage.now = 1;
    stage.post(|_| OK);
    assert_eq!(stage.keys(), ["a.1", "a.1", "a.2", "a.3"]);
}

#[test]
fn an_alert_that_an_alertmanager_cannot_read_spoils_no_other() {
    let mut stage = Stage::new(&[ReceiverKind::Alertmanager]);
    for incident in ["a", "b", "c"] {
        stage.event(incident, 1, State::Firing);
    }
    // It refuses a whole post if it contains this alert.
    let answer = |post: &Post| if post.body.contains("peer-of-b") { status(400) } else { OK };
    stage.post(answer);
    let posts: Vec<usize> = stage
        .posts
        .iter()
        .map(|(_, post)| serde_json::from_str::<Vec<Value>>(&post.body).unwrap().len())
        .collect();
    assert_eq!(posts, [3, 1, 1, 1]);
    stage.event("d", 1, State::Firing);
    stage.now = 61;
    stage.post(answer);
    stage.now = 122;
    stage.post(answer);
    let of_b = stage.posts.iter().filter(|(_, post)| post.body.contains("peer-of-b")).count();
    assert_eq!(of_b, 4, "it is tried again");
    let refused =
        stage.lines.iter().filter(|line| line.contains("rejected alert META_001 peer-of-b")).count();
    assert_eq!(refused, 1, "{:?}", stage.lines);
    assert!(!stage.lines.iter().any(|line| line.contains("is accepting alerts again")), "{:?}", stage.lines);
}

#[test]
fn an_alert_never_begins_after_its_end_or_at_no_time_at_all() {
    for since in ["2027-01-01T00:00:00Z", "yesterday", ""] {
        let mut stage = Stage::new(&[ReceiverKind::Alertmanager]);
        for (seq, state) in [(1, State::Firing), (2, State::Resolved)] {
            let event = AlertEvent { since: since.to_owned(), ..event("a", seq, state) };
            stage.forward.handle_event(&event, "{}", at(0));
            stage.post(|_| OK);
        }
        for (_, post) in &stage.posts {
            let alerts: Value = serde_json::from_str(&post.body).unwrap();
            let time =
                |name: &str| crate::base::stamp::parse_wall_ns(alerts[0][name].as_str().unwrap()).unwrap();
            assert!(time("startsAt") <= time("endsAt"), "{since}: {alerts:#}");
        }
        assert_eq!(stage.posts.len(), 2, "{since}");
    }
}

#[test]
fn what_waits_is_limited_in_bytes_and_newest_states_go_last() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    let large = format!("\"{}\"", "x".repeat(100 << 10));
    for seq in 1..=3 {
        for number in 0..100 {
            let incident = format!("i{number:03}");
            stage.forward.handle_event(&event(&incident, seq, State::Firing), &large, at(0));
        }
    }
    let kept = stage.forward.waiting();
    assert!(kept * large.len() <= BYTES_MAX, "{kept}");
    assert!((100..LANES_MAX).contains(&kept), "{kept}");
    stage.post(|_| OK);
    let newest = stage.keys().iter().filter(|key| key.ends_with(".3")).count();
    assert_eq!(newest, 100, "of each incident its newest state");
    let enough = BYTES_MAX / large.len() + 20;
    for number in 0..enough {
        stage.forward.handle_event(&event(&format!("j{number:03}"), 1, State::Firing), &large, at(0));
    }
    stage.post(|_| OK);
    assert!(stage.lines.iter().any(|line| line.contains("events were dropped")), "{:?}", stage.lines);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn an_alertmanager_that_is_gone_for_good_keeps_no_alert_from_the_others() {
    let mut stage = Stage::new(&[ReceiverKind::Alertmanager, ReceiverKind::Alertmanager]);
    let answer = |post: &Post| if post.receiver == 0 { down() } else { OK };
    for number in 0..1_000 {
        stage.event(&format!("i{number}"), 1, State::Firing);
        stage.event(&format!("i{number}"), 2, State::Resolved);
    }
    // The second one has received every end for long enough.
    for second in [0, 301] {
        stage.now = second;
        stage.heartbeat("ok", &[]);
        stage.post(answer);
    }
    stage.event("new", 1, State::Firing);
    stage.post(answer);
    let arrived = |(_, post): &(u64, Post)| post.receiver == 1 && post.body.contains("peer-of-new");
    assert!(stage.posts.iter().any(arrived), "{:?}", stage.lines);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn invented_incidents_about_the_same_are_limited_too() {
    let mut stage = Stage::new(&[ReceiverKind::Alertmanager]);
    for number in 0..5_000 {
        let event = AlertEvent {
            peer: event("a", 1, State::Firing).peer,
            ..event(&format!("i{number}"), 1, State::Firing)
        };
        let lines = stage.forward.handle_event(&event, "{}", at(0));
        stage.tell(lines);
    }
    assert_eq!(stage.forward.open_incidents.len(), 1_000);
    assert_eq!(stage.lines.len(), 1, "{:?}", stage.lines);
    stage.post(|_| OK);
    assert_eq!(stage.alerts().len(), 1);
}

#[test]
fn pages_come_first_and_stay_however_many_warnings_come_before_and_after() {
    let mut stage = Stage::new(&[ReceiverKind::Alertmanager, ReceiverKind::Webhook]);
    (0..1_000).for_each(|number| stage.event(&format!("a{number}"), 1, State::Suspected));
    stage.event("page", 1, State::Firing);
    stage.now = 15;
    stage.forward.handle_timeout(at(15));
    (0..100).for_each(|number| stage.event(&format!("z{number}"), 1, State::Suspected));
    stage.post(|post| if post.key.as_deref() == Some("page.1") { OK } else { down() });
    let first: Vec<_> = stage.alerts().into_iter().take(2).map(|(_, name, _)| name).collect();
    assert_eq!(first, ["MetawatchQuiet/critical", "META_001/critical"]);
    let keys = stage.all_keys();
    assert!(keys[0] == "page.1" && keys[1].starts_with("quiet."), "{:?}", &keys[..2]);
    assert_eq!(stage.forward.incidents.state_of("page"), Some(State::Firing));
}

#[test]
fn a_long_lane_keeps_its_page() {
    let mut stage = Stage::new(&[ReceiverKind::Webhook]);
    (1..=16).for_each(|seq| stage.event("a", seq, State::Firing));
    stage.event("a", 17, State::Resolved);
    stage.post(|_| OK);
    assert_eq!(stage.keys(), ["a.16", "a.17"]);
}

//! Tests of rejected posts and of queue limits.

use super::*;
use crate::forward::webhook::{BYTES_MAX, QUEUES_MAX};

fn is_poison(post: &Post) -> bool {
    post.key.as_deref() == Some("a.1")
}

#[test]
fn rejected_event_does_not_block_other_incidents() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.event("a", 1, State::Firing);
    harness.event("b", 1, State::Firing);
    harness.post(|post| if is_poison(post) { status(422) } else { OK });
    assert_eq!(harness.keys(), ["a.1", "b.1"]);
    harness.now = 3;
    harness.post(|_| OK);
    assert_eq!(harness.keys().len(), 2);
    harness.now = 4;
    harness.post(|_| status(422));
    harness.now = 8;
    harness.post(|_| OK);
    assert_eq!(harness.keys(), ["a.1", "b.1", "a.1", "a.1"]);
    let reported =
        |expected_text: &str| harness.lines.iter().filter(|line| line.contains(expected_text)).count();
    assert_eq!(reported("rejected event a.1 (will retry): HTTP 422"), 1);
    assert_eq!(reported("is accepting alerts again"), 0, "it did all the time: {:?}", harness.lines);
}

#[test]
fn critical_alert_is_retried_within_one_minute() {
    for code in [302, 400, 401, 404, 413, 429, 503] {
        let mut harness = Harness::new(&[ReceiverKind::Webhook, ReceiverKind::Alertmanager]);
        harness.event("a", 1, State::Firing);
        let open = event("a", 1, State::Firing);
        harness.run(900, &[&open], |_| HttpResponse::Status { code, retry_after: Some(1_500) });
        for receiver in 0..2 {
            let tries = harness.posts.iter().filter(|(_, post)| post.receiver == receiver).map(|(at, _)| *at);
            let times: Vec<u64> = [0].into_iter().chain(tries).chain([900]).collect();
            assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= MINUTE), "{code}: {times:?}");
        }
    }
}

#[test]
fn rejected_warning_does_not_block_critical() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.event("a", 1, State::Suspected);
    harness.post(|_| status(400));
    harness.now = 3;
    harness.event("a", 2, State::Firing);
    for second in 3..6 {
        harness.now = second;
        harness.post(|post| if is_poison(post) { status(400) } else { OK });
    }
    assert_eq!(harness.keys(), ["a.1", "a.1", "a.2"], "once more, and then the newer one");
    assert_eq!(harness.posts.last().unwrap().0, 3);
    assert_eq!(harness.forward.waiting(), 0);
    let replaced = "rejected event a.1 (skipping to the incident's next event): HTTP 400";
    assert!(harness.lines.iter().any(|line| line.contains(replaced)), "{:?}", harness.lines);
}

#[test]
fn transient_rejection_keeps_event_order() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    for (seq, state) in [(1, State::Suspected), (2, State::Firing), (3, State::Resolved)] {
        harness.event("a", seq, state);
    }
    harness.post(|_| status(422));
    harness.now = 1;
    harness.post(|_| OK);
    assert_eq!(harness.keys(), ["a.1", "a.1", "a.2", "a.3"]);
}

#[test]
fn rejected_alertmanager_batch_is_split() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    for incident in ["a", "b", "c"] {
        harness.event(incident, 1, State::Firing);
    }
    // This Alertmanager rejects any batch that contains the alert about `peer-of-b`.
    let answer = |post: &Post| if post.body.contains("peer-of-b") { status(400) } else { OK };
    harness.post(answer);
    let posts: Vec<usize> = harness
        .posts
        .iter()
        .map(|(_, post)| serde_json::from_str::<Vec<Value>>(&post.body).unwrap().len())
        .collect();
    assert_eq!(posts, [3, 1, 1, 1]);
    harness.event("d", 1, State::Firing);
    harness.now = 61;
    harness.post(answer);
    harness.now = 122;
    harness.post(answer);
    let of_b = harness.posts.iter().filter(|(_, post)| post.body.contains("peer-of-b")).count();
    assert_eq!(of_b, 4, "it is tried again");
    let rejected =
        harness.lines.iter().filter(|line| line.contains("rejected alert META_001 peer-of-b")).count();
    assert_eq!(rejected, 1, "{:?}", harness.lines);
    assert!(
        !harness.lines.iter().any(|line| line.contains("is accepting alerts again")),
        "{:?}",
        harness.lines
    );
}

#[test]
fn alertmanager_alert_never_starts_after_it_ends() {
    for since in ["2027-01-01T00:00:00Z", "yesterday", ""] {
        let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
        for (seq, state) in [(1, State::Firing), (2, State::Resolved)] {
            let event = Event { since: since.to_owned(), ..event("a", seq, state) };
            harness.forward.handle_event(&event, "{}", at(0));
            harness.post(|_| OK);
        }
        for (_, post) in &harness.posts {
            let alerts: Value = serde_json::from_str(&post.body).unwrap();
            let time =
                |name: &str| crate::base::stamp::parse_wall_ns(alerts[0][name].as_str().unwrap()).unwrap();
            assert!(time("startsAt") <= time("endsAt"), "{since}: {alerts:#}");
        }
        assert_eq!(harness.posts.len(), 2, "{since}");
    }
}

#[test]
fn queue_byte_limit_drops_outdated_events_first() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    let large = format!("\"{}\"", "x".repeat(100 << 10));
    for seq in 1..=3 {
        for number in 0..100 {
            let incident = format!("i{number:03}");
            harness.forward.handle_event(&event(&incident, seq, State::Firing), &large, at(0));
        }
    }
    let kept = harness.forward.waiting();
    assert!(kept * large.len() <= BYTES_MAX, "{kept}");
    assert!((100..QUEUES_MAX).contains(&kept), "{kept}");
    harness.post(|_| OK);
    let newest = harness.keys().iter().filter(|key| key.ends_with(".3")).count();
    assert_eq!(newest, 100, "of each incident its newest state");
    let enough = BYTES_MAX / large.len() + 20;
    for number in 0..enough {
        harness.forward.handle_event(&event(&format!("j{number:03}"), 1, State::Firing), &large, at(0));
    }
    harness.post(|_| OK);
    assert!(harness.lines.iter().any(|line| line.contains("events were dropped")), "{:?}", harness.lines);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn dead_alertmanager_does_not_block_others() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager, ReceiverKind::Alertmanager]);
    let answer = |post: &Post| if post.receiver == 0 { down() } else { OK };
    for number in 0..1_000 {
        harness.event(&format!("i{number}"), 1, State::Firing);
        harness.event(&format!("i{number}"), 2, State::Resolved);
    }
    // Give the working Alertmanager time to receive every resolution and its repetitions.
    for second in [0, 301] {
        harness.now = second;
        harness.heartbeat("ok", &[]);
        harness.post(answer);
    }
    harness.event("new", 1, State::Firing);
    harness.post(answer);
    let arrived = |(_, post): &(u64, Post)| post.receiver == 1 && post.body.contains("peer-of-new");
    assert!(harness.posts.iter().any(arrived), "{:?}", harness.lines);
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn incidents_with_same_labels_are_bounded() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    for number in 0..5_000 {
        let event = Event {
            peer: event("a", 1, State::Firing).peer,
            ..event(&format!("i{number}"), 1, State::Firing)
        };
        let lines = harness.forward.handle_event(&event, "{}", at(0));
        harness.record_lines(lines);
    }
    assert_eq!(harness.forward.router.alerts.open_incidents().len(), 1_000);
    assert_eq!(harness.lines.len(), 1, "{:?}", harness.lines);
    harness.post(|_| OK);
    assert_eq!(harness.alerts().len(), 1);
}

#[test]
fn critical_alerts_survive_warning_flood() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager, ReceiverKind::Webhook]);
    (0..1_000).for_each(|number| harness.event(&format!("a{number}"), 1, State::Suspected));
    harness.event("page", 1, State::Firing);
    harness.now = 15;
    harness.forward.handle_timeout(at(15));
    (0..100).for_each(|number| harness.event(&format!("z{number}"), 1, State::Suspected));
    harness.post(|post| if post.key.as_deref() == Some("page.1") { OK } else { down() });
    let first: Vec<_> = harness.alerts().into_iter().take(2).map(|(_, name, _)| name).collect();
    assert_eq!(first, ["MetawatchQuiet/critical", "META_001/critical"]);
    let keys = harness.all_keys();
    assert!(keys[0] == "page.1" && keys[1].starts_with("quiet."), "{:?}", &keys[..2]);
    assert_eq!(harness.forward.systems.incidents.state_of("page"), Some(State::Firing));
}

#[test]
fn full_queue_keeps_critical_event() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    (1..=16).for_each(|seq| harness.event("a", seq, State::Firing));
    harness.event("a", 17, State::Resolved);
    harness.post(|_| OK);
    assert_eq!(harness.keys(), ["a.16", "a.17"]);
}

//! Tests of what the forwarder posts and when, in virtual time.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::document::Document;
use super::message::Message;
use super::response::HttpResponse;
use super::webhook::QUEUE_LENGTH_MAX;
use super::{Forward, ForwardRules, Post, Receiver, ReceiverAudience, ReceiverKind};
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::message::{ActiveAlert, Event, Heartbeat, Severity, State};

mod chat;
mod delivery_log;
mod documents;
mod healing;
mod missed_events;
mod only_critical;
mod partitions;
mod ping;
mod promises;
mod rejections;
mod removal;
mod restart;
mod runbook_links;
mod silence;

const FIRING: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/events/v1/meta_001-firing-observed.json"));
const OK: HttpResponse = HttpResponse::Status { code: 200, retry_after: None };
const MINUTE: u64 = 60;

impl Message {
    /// Renders a document that is given as JSON, as it would be after a restart.
    pub(super) fn of(json: &str) -> Self {
        Self::new(&Document::parse(json), false)
    }
}

fn status(code: u16) -> HttpResponse {
    HttpResponse::Status { code, retry_after: None }
}

fn down() -> HttpResponse {
    HttpResponse::None("cannot connect (connection refused)".to_owned())
}

fn at(seconds: u64) -> Stamp {
    Stamp::new(0, 1_795_380_222_000_000_000).plus(Duration::from_secs(seconds))
}

/// Returns the JSON timestamp for this many seconds after the start of the test.
fn wall(seconds: u64) -> String {
    at(seconds).to_string()
}

fn event(incident: &str, seq: u64, state: State) -> Event {
    let mut event: Event = serde_json::from_str(FIRING).expect("an event");
    event.incident = incident.to_owned();
    event.peer.as_mut().expect("a peer").name = Some(format!("peer-of-{incident}"));
    (event.id, event.seq, event.state) = (format!("{incident}.{seq}"), seq, state);
    event.severity = if state == State::Suspected { Severity::Warning } else { Severity::Critical };
    (event.system, event.since) = (Some("sys".to_owned()), wall(0));
    (event.epoch.id, event.monitor.instance) = ("i-1".to_owned(), "i".to_owned());
    event
}

fn heartbeat(number: u64, status: &str, active: &[&Event]) -> Heartbeat {
    let active: Vec<_> = active.iter().map(|event| ActiveAlert::reported_by(event)).collect();
    let epoch = json!({"id": format!("i-{number}"), "ended": "all_heard", "expected": 3, "heard": 3, "missing": [],
        "elapsed_ms": 1});
    let heartbeat = json!({"v": 1, "timestamp": wall(number), "status": status, "summary": "", "epoch": epoch,
        "groups": [], "interval_ms": 2000, "incidents": active.len(), "active": active, "system": "sys",
        "speaker": "w", "undelivered": 0, "waiting": 0,
        "monitor": {"name": "w", "version": "0.1.0", "instance": "i"}});
    serde_json::from_value(heartbeat).expect("a heartbeat")
}

/// A forwarder, with everything that its receivers were sent.
struct Harness {
    forward: Forward,
    now: u64,
    posts: Vec<(u64, Post)>,
    /// The idempotency keys of the posts that were marked as outdated, because their incident had since
    /// resolved or fired again.
    over: Vec<String>,
    /// The log lines, except those about successful deliveries, which are in `deliveries`.
    lines: Vec<String>,
    deliveries: Vec<String>,
}

impl Harness {
    fn new(kinds: &[ReceiverKind]) -> Self {
        Self::with(kinds, ForwardRules { only_firing: false, keep: Duration::from_secs(60 * MINUTE) })
    }

    fn with(kinds: &[ReceiverKind], rules: ForwardRules) -> Self {
        let receivers =
            kinds.iter().enumerate().map(|(number, kind)| Receiver::new(*kind, format!("receiver {number}")));
        let forward = Forward::new(receivers.collect(), rules, at(0));
        Self {
            forward,
            now: 0,
            posts: Vec::new(),
            over: Vec::new(),
            lines: Vec::new(),
            deliveries: Vec::new(),
        }
    }

    fn record_lines(&mut self, lines: Vec<Line>) {
        for line in lines {
            if line.text.starts_with("delivered ") {
                self.deliveries.push(line.text);
            } else {
                self.lines.push(format!("{} ({})", line.text, line.hint));
            }
        }
    }

    fn event(&mut self, incident: &str, seq: u64, state: State) {
        let event = event(incident, seq, state);
        let raw = serde_json::to_string(&event).expect("JSON");
        let lines = self.forward.handle_event(&event, &raw, at(self.now));
        self.record_lines(lines);
    }

    fn heartbeat(&mut self, status: &str, active: &[&Event]) {
        let lines = self.forward.heartbeat(&heartbeat(self.now, status, active), at(self.now));
        self.record_lines(lines);
    }

    /// Sends every post that is due now. `answer` supplies the receiver's response.
    fn post(&mut self, answer: impl Fn(&Post) -> HttpResponse) {
        let lines = self.forward.handle_timeout(at(self.now));
        self.record_lines(lines);
        for _ in 0..10_000 {
            let Some(post) = self.forward.poll_post(at(self.now)) else { return };
            self.over.extend(post.key.clone().filter(|_| self.forward.is_already_over(post.receiver)));
            let lines = self.forward.handle_response(post.receiver, &answer(&post), at(self.now));
            self.record_lines(lines);
            self.posts.push((self.now, post));
        }
        panic!("it never ends");
    }

    /// Advances second by second to this time, with a heartbeat every two seconds.
    fn run(&mut self, until: u64, active: &[&Event], answer: impl Fn(&Post) -> HttpResponse) {
        while self.now < until {
            self.now += 1;
            if self.now.is_multiple_of(2) {
                self.heartbeat(if active.is_empty() { "ok" } else { "alerting" }, active);
            }
            self.post(&answer);
        }
    }

    /// Returns the alerts posted to Alertmanager, as the time of the post, `alertname/severity` and `endsAt`.
    fn alerts(&self) -> Vec<(u64, String, String)> {
        let read = |(at, post): &(u64, Post)| {
            let alerts: Vec<Value> = serde_json::from_str(&post.body).expect("alerts");
            let one = |alert: &Value| {
                let labels = &alert["labels"];
                let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                (
                    *at,
                    format!("{}/{}", text(&labels["alertname"]), text(&labels["severity"])),
                    text(&alert["endsAt"]),
                )
            };
            alerts.iter().map(one).collect::<Vec<_>>()
        };
        self.posts.iter().filter(|(_, post)| post.key.is_none()).flat_map(read).collect()
    }

    /// Returns the idempotency keys of all posts to webhooks.
    fn all_keys(&self) -> Vec<String> {
        self.posts.iter().filter_map(|(_, post)| post.key.clone()).collect()
    }

    /// Like `all_keys`, but without the posts about missing heartbeats.
    fn keys(&self) -> Vec<String> {
        self.all_keys().into_iter().filter(|key| !key.starts_with("quiet.")).collect()
    }
}

/// A critical alert is re-sent every 10 s with `endsAt` in the future, and its resolution is repeated for a
/// minute.
#[test]
fn critical_alert_is_resent_to_alertmanager_every_ten_seconds() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    harness.event("a", 1, State::Firing);
    let open = event("a", 1, State::Firing);
    harness.run(130, &[&open], |_| OK);
    let critical = "META_001/critical".to_owned();
    let expected: Vec<_> = (1..=121).step_by(10).map(|at| (at, critical.clone(), wall(at + 300))).collect();
    assert_eq!(harness.alerts(), expected);
    let body: Value = serde_json::from_str(&harness.posts[0].1.body).unwrap();
    assert_eq!(body[0]["startsAt"], open.since);
    assert_eq!(body[0]["labels"]["peer"], "peer-of-a");
    assert_eq!(body[0]["labels"]["system"], "sys");
    assert!(body[0]["annotations"]["description"].as_str().unwrap().contains("start"), "{body:#}");
    harness.posts.clear();
    harness.event("a", 2, State::Resolved);
    harness.run(1_000, &[], |_| OK);
    let ends = harness.alerts();
    assert!(ends.iter().all(|(_, _, end)| *end == wall(130)), "{ends:?}");
    assert_eq!(ends.iter().map(|(at, ..)| *at).collect::<Vec<_>>(), [131, 132, 134, 138, 146, 162, 190]);
    assert!(harness.lines.is_empty(), "{:?}", harness.lines);
}

#[test]
fn resolution_is_repeated_for_one_minute() {
    for interval in 1..=7 {
        let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
        harness.event("a", 1, State::Firing);
        harness.post(|_| OK);
        harness.event("a", 2, State::Resolved);
        for now in 0..200 {
            harness.now = now;
            if now.is_multiple_of(interval) {
                harness.heartbeat("ok", &[]);
            }
            harness.post(|_| OK);
        }
        let (last, ..) = harness.alerts().pop().unwrap();
        assert!((MINUTE..MINUTE + interval).contains(&last), "every {interval} s: last at {last} s");
    }
}

#[test]
fn alertmanager_clock_skew_is_corrected() {
    for (clock, open_until, ended) in [(999, 1_300, 999), (400, 1_300, 400), (1_600, 1_900, 1_000)] {
        let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
        harness.now = 1_000;
        harness.event("a", 1, State::Firing);
        harness.post(|_| OK);
        harness.forward.set_clock(0, at(clock).wall_ns(), at(1_000));
        harness.post(|_| OK);
        assert_eq!(harness.alerts().last().unwrap().2, wall(open_until));
        harness.event("a", 2, State::Resolved);
        harness.post(|_| OK);
        assert_eq!(harness.alerts().last().unwrap().2, wall(ended));
    }
}

#[test]
fn receivers_get_short_summary_and_impact() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    let asset = |stream, replicas| json!({"account": "APP", "stream": stream, "replicas": replicas, "online": replicas - 1});
    let mut raw = json!(event("a", 1, State::Firing));
    raw["impact"] = json!({
        "streams": {"unavailable": 1, "no_margin": 58}, "consumers": {"unavailable": 0, "no_margin": 0},
        "complete": true, "age_ms": 0, "worst": [asset("LOGS", 1), asset("ORDERS", 3)],
    });
    // Watchers of 0.2.0 send long summaries like this one.
    let long = "s1 is offline; ".repeat(20);
    raw["summary"] = long.clone().into();
    harness.forward.handle_event(&serde_json::from_value(raw.clone()).unwrap(), &raw.to_string(), at(0));
    harness.post(|_| OK);
    let (message, read) =
        (Message::of(&raw.to_string()), |body: &str| serde_json::from_str::<Value>(body).unwrap());
    let alert = read(&harness.posts[0].1.body)[0]["annotations"].take();
    let (slack, page) = (read(&message.for_slack()), read(&message.for_pagerduty("key"))["payload"].take());
    for line in [&alert["summary"], &slack["text"], &page["summary"]] {
        assert_eq!(line.as_str().unwrap().chars().count(), 120, "{line}");
    }
    assert_eq!(alert["impact"], "down: 1 stream (APP/LOGS); degraded: 58 streams (APP/ORDERS, …)");
    for details in [&alert, &slack["blocks"][1], &page["custom_details"]].map(Value::to_string) {
        for expected_text in
            [&long, "1 stream (APP/LOGS)", "58 streams (APP/ORDERS, …)", "metawatch explain META_001"]
        {
            assert!(details.contains(expected_text), "{expected_text}: {details}");
        }
    }
}

#[test]
fn streams_behind_partition_are_down_from_here() {
    let counts = |unavailable| json!({"unavailable": unavailable, "no_margin": 0});
    let impact = json!({"streams": counts(2), "consumers": counts(0), "complete": true, "age_ms": 0});
    for event in [json!({"impact": impact, "local_impact": impact}), json!({"local_impact": impact})] {
        let message = Message::of(&event.to_string());
        assert_eq!(
            (&*message.impact, &json!(message)["down"]),
            ("down from here: 2 streams", &json!("2 streams"))
        );
    }
}

#[test]
fn unnamed_system_uses_cluster_name() {
    for (id, name) in [("Q3vXk0aB7mZp1LcT", "east"), ("prod", "prod")] {
        let mut harness = Harness::new(&[ReceiverKind::Webhook]);
        let mut beat = heartbeat(0, "alerting", &[&event("a", 1, State::Firing)]);
        beat.system = Some(id.to_owned());
        beat.groups = serde_json::from_value(json!([{"domain": "", "clusters": ["east"]}])).unwrap();
        harness.forward.heartbeat(&beat, at(0));
        (beat.epoch.id, beat.timestamp) = ("i-2".to_owned(), wall(2));
        harness.forward.heartbeat(&beat, at(2));
        harness.restart(&[ReceiverKind::Webhook], 3);
        while harness.now < MINUTE {
            harness.now += 1;
            harness.post(|_| OK);
        }
        let summaries: Vec<_> =
            harness.posts.iter().map(|(_, post)| Message::of(&post.body).summary).collect();
        let wanted = [
            "NATS Offline Replica is firing for peer-of-a.",
            "monitoring is down. No heartbeats from any watcher.",
        ];
        assert_eq!(summaries, wanted.map(|expected_text| format!("{name}: {expected_text}")));
    }
}

/// At Alertmanager, the warning resolves and a critical alert opens. `--only-firing` omits the suspected
/// stage.
#[test]
fn suspected_alert_escalates_to_critical() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    harness.event("a", 1, State::Suspected);
    harness.post(|_| OK);
    harness.now = 3;
    harness.event("a", 2, State::Firing);
    harness.post(|_| OK);
    let (warning, critical) = ("META_001/warning".to_owned(), "META_001/critical".to_owned());
    assert_eq!(
        harness.alerts(),
        [(0, warning.clone(), wall(300)), (3, critical, wall(303)), (3, warning, wall(3))]
    );
    let mut quiet = Harness::with(
        &[ReceiverKind::Alertmanager, ReceiverKind::Webhook],
        ForwardRules { only_firing: true, keep: Duration::from_mins(1) },
    );
    quiet.event("a", 1, State::Suspected);
    quiet.event("a", 2, State::Resolved);
    quiet.event("b", 1, State::Suspected);
    quiet.event("b", 2, State::Firing);
    quiet.event("b", 3, State::Resolved);
    let mut caught_up = json!(event("b", 4, State::Resolved));
    caught_up["recovered_at"] = caught_up["timestamp"].clone();
    quiet.raw(&caught_up);
    quiet.post(|_| OK);
    assert_eq!(quiet.keys(), ["b.2", "b.3", "b.4"]);
    assert_eq!(quiet.alerts().len(), 1);
}

#[test]
fn only_firing_flag_closes_alert_despite_lost_event() {
    let rules = ForwardRules { only_firing: true, keep: Duration::from_secs(MINUTE) };
    let mut harness = Harness::with(&[ReceiverKind::Alertmanager, ReceiverKind::Webhook], rules);
    harness.event("a", 1, State::Firing);
    // Event 2, the resolution, is lost. The alert then returns as suspected.
    harness.event("a", 3, State::Suspected);
    harness.post(|_| OK);
    assert_eq!(harness.alerts().last().unwrap().2, wall(300), "it stays open");
    harness.now = 9;
    harness.event("a", 4, State::Resolved);
    harness.post(|_| OK);
    assert_eq!(harness.keys(), ["a.1", "a.4"]);
    assert_eq!(harness.alerts().last().unwrap().2, wall(9));
}

/// The alert stays open until both incidents have resolved.
#[test]
fn incidents_with_same_labels_share_alert() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager]);
    for incident in ["a", "b"] {
        let mut event = event(incident, 1, State::Firing);
        event.peer.as_mut().unwrap().name = Some("s3".to_owned());
        harness.forward.handle_event(&event, "{}", at(0));
    }
    harness.post(|_| OK);
    harness.event("a", 2, State::Resolved);
    harness.post(|_| OK);
    assert_eq!(harness.alerts().last().unwrap().2, wall(300), "the other one is open");
    harness.now = 9;
    harness.event("b", 2, State::Resolved);
    harness.post(|_| OK);
    assert_eq!(harness.alerts().last().unwrap().2, wall(9));
}

#[test]
fn events_arrive_in_order_after_receiver_outage() {
    let kinds = [ReceiverKind::Webhook, ReceiverKind::Webhook, ReceiverKind::Alertmanager];
    let mut harness = Harness::new(&kinds);
    let answer = |second: u64| {
        move |post: &Post| match post.receiver {
            1 => OK,
            _ if second >= 3_600 => OK,
            0 => down(),
            _ => status(503),
        }
    };
    let open = event("a", 1, State::Firing);
    for second in 0..3_700 {
        harness.now = second;
        match second {
            10 => harness.event("a", 1, State::Firing),
            20 => harness.event("b", 1, State::Suspected),
            30 => harness.event("b", 2, State::Firing),
            1_800 => harness.event("b", 3, State::Resolved),
            _ => {}
        }
        let listed = [&open];
        harness.heartbeat("alerting", if second > 10 { listed.as_slice() } else { &[] });
        harness.post(answer(second));
    }
    let of = |receiver: usize, since: u64| {
        let accepted = harness.posts.iter().filter(|(at, post)| post.receiver == receiver && *at >= since);
        accepted.map(|(_, post)| post.key.clone().unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(of(1, 0), ["a.1", "b.1", "b.2", "b.3"], "the other one waits for nobody");
    let mut late = of(0, 3_600);
    assert_eq!(late.iter().filter(|key| key.starts_with("b.")).collect::<Vec<_>>(), ["b.1", "b.2", "b.3"]);
    late.sort();
    assert_eq!(late, ["a.1", "b.1", "b.2", "b.3"]);
    let tries = harness.posts.iter().filter(|(at, post)| post.receiver == 0 && *at < 3_600).count();
    assert!((890..910).contains(&tries), "{tries} tries in an hour");
    let reported =
        |expected_text: &str| harness.lines.iter().filter(|line| line.contains(expected_text)).count();
    assert_eq!(
        reported("receiver 0 is not accepting alerts, so they are queued: cannot connect"),
        1,
        "{:?}",
        harness.lines
    );
    assert_eq!(
        reported("receiver 2 is not accepting alerts, so they are queued: HTTP 503"),
        1,
        "{:?}",
        harness.lines
    );
    assert_eq!((reported("is accepting alerts again"), harness.lines.len()), (2, 4), "{:?}", harness.lines);
    assert!(harness.forward.is_idle(at(harness.now)));
}

#[test]
fn retry_after_is_honoured_and_capped() {
    for (code, retry_after, next) in
        [(429, Some(7), 7), (503, None, 1), (503, Some(100_000), 60), (408, None, 1)]
    {
        let mut harness = Harness::new(&[ReceiverKind::Webhook]);
        harness.event("a", 1, State::Firing);
        harness.post(|_| HttpResponse::Status { code, retry_after });
        let wake = harness.forward.next_wake(at(0)).unwrap();
        let wake = wake.since(at(0)).as_secs().min(next);
        assert_eq!(wake, next.min(15), "{code} {retry_after:?}");
        harness.now = next - 1;
        harness.post(|_| OK);
        assert_eq!(harness.keys().len(), 1, "{code} {retry_after:?}");
        harness.now = next;
        harness.post(|_| OK);
        assert_eq!(harness.keys(), ["a.1", "a.1"], "{code} {retry_after:?}");
    }
}

#[test]
fn redirect_and_auth_errors_are_logged_once() {
    for (code, expected_text) in [
        (302, "redirects are not followed"),
        (401, "authentication failed"),
        (404, "HTTP 404 (check the path"),
    ] {
        for kind in [ReceiverKind::Webhook, ReceiverKind::Alertmanager] {
            let mut harness = Harness::new(&[kind]);
            harness.event("a", 1, State::Firing);
            harness.event("b", 1, State::Firing);
            let open = [event("a", 1, State::Firing), event("b", 1, State::Firing)];
            harness.run(1_800, &[&open[0], &open[1]], |_| status(code));
            assert!((440..460).contains(&harness.posts.len()), "{code} {kind:?}: {}", harness.posts.len());
            assert!(harness.lines[0].contains(expected_text), "{:?}", harness.lines);
            let fault = harness.lines.iter().filter(|line| line.contains("is not accepting alerts")).count();
            assert_eq!(fault, 1, "{:?}", harness.lines);
            harness.posts.clear();
            harness.run(2_105, &[&open[0], &open[1]], |_| OK);
            assert!(harness.posts.len() > 1, "{code} {kind:?}");
        }
    }
}

#[test]
fn temporary_404_is_retried_quickly() {
    for kind in [ReceiverKind::Webhook, ReceiverKind::Alertmanager] {
        let mut harness = Harness::new(&[kind]);
        harness.event("a", 1, State::Firing);
        let open = event("a", 1, State::Firing);
        harness.run(10, &[&open], |_| status(404));
        harness.posts.clear();
        harness.run(20, &[&open], |_| OK);
        assert_eq!(harness.posts.len(), 1, "{kind:?}");
    }
}

#[test]
fn full_queue_keeps_newest_event() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook]);
    harness.event("a", 1, State::Firing);
    let in_flight = harness.forward.poll_post(at(0)).unwrap();
    for seq in 2..1_000 {
        harness.event("a", seq, State::Firing);
    }
    harness.event("a", 1_000, State::Resolved);
    assert!(harness.forward.waiting() <= QUEUE_LENGTH_MAX, "{}", harness.forward.waiting());
    harness.forward.handle_response(in_flight.receiver, &OK, at(0));
    harness.post(|_| OK);
    let keys = harness.keys();
    assert_eq!(keys.last().unwrap(), "a.1000");
    let seqs: Vec<u64> = keys.iter().map(|key| key[2..].parse().unwrap()).collect();
    assert!(seqs.is_sorted(), "{seqs:?}");
}

#[test]
#[ignore = "slow: tests/run runs it"]
fn incident_flood_is_bounded_and_logged() {
    let mut harness = Harness::new(&[ReceiverKind::Webhook, ReceiverKind::Alertmanager]);
    for number in 0..3_000 {
        harness.event(&format!("i{number}"), 1, State::Firing);
    }
    assert!(harness.forward.waiting() <= 1_000);
    harness.post(|_| OK);
    assert!(harness.alerts().len() <= 1_000);
    assert!(
        harness.lines.iter().any(|line| line.contains("2000 events were dropped")),
        "{:?}",
        harness.lines.last()
    );
    assert!(harness.lines.iter().any(|line| line.contains("more than 1000 alerts are open")));
    assert!(harness.lines.len() < 10, "{} lines", harness.lines.len());
}

#[test]
fn open_incidents_are_learned_from_heartbeats() {
    let mut harness = Harness::new(&[ReceiverKind::Alertmanager, ReceiverKind::Webhook]);
    let open = event("a", 7, State::Firing);
    harness.run(4, &[&open], |_| OK);
    assert_eq!(harness.keys(), ["a.7"]);
    let body =
        harness.posts.iter().find_map(|(_, post)| post.key.as_ref().map(|_| post.body.clone())).unwrap();
    let body: Value = serde_json::from_str(&body).unwrap();
    assert_eq!((&body["type"], &body["incident"]), (&json!("io.metawatch.forward.v1.incident"), &json!("a")));
    assert_eq!(harness.alerts().len(), 1);
    // The next event is forwarded, but its duplicate is not.
    harness.event("a", 8, State::Firing);
    harness.event("a", 8, State::Firing);
    harness.post(|_| OK);
    assert_eq!(harness.keys(), ["a.7", "a.8"]);
    harness.run(60, &[], |_| OK);
    assert_eq!(
        harness.keys(),
        ["a.7", "a.8", "a.8.resolved.1795380230000"],
        "over on the word of two heartbeats"
    );
    assert_eq!(harness.alerts().last().unwrap().2, wall(8));
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(crate::support::tries(4, 24) as u32))]
    #[test]
    fn events_stay_ordered_despite_receiver_failures(
        steps in proptest::collection::vec((0_u8..4, 0_usize..6, 0_u64..90), 1..200),
    ) {
        let mut harness = Harness::new(&[ReceiverKind::Webhook, ReceiverKind::Alertmanager]);
        let mut seqs: BTreeMap<usize, u64> = BTreeMap::new();
        let mut accepted: BTreeMap<String, u64> = BTreeMap::new();
        let answers = [OK, status(500), status(400), status(302), down(), status(429)];
        for (incident, answer, pause) in steps {
            harness.now += pause;
            let seq = seqs.entry(incident.into()).or_default();
            *seq += 1;
            let state = if seq.is_multiple_of(3) { State::Resolved } else { State::Firing };
            harness.event(&format!("i{incident}"), *seq, state);
            harness.posts.clear();
            harness.post(|_| answers[answer].clone());
            if answer == 0 {
                for key in harness.keys() {
                    let (incident, seq) = key.split_once('.').unwrap_or_default();
                    // An idempotency key with a timestamp suffix marks a repeated post, which must be of the
                    // incident's most recent event.
                    if let Some((seq, _)) = seq.split_once('.').filter(|_| incident.starts_with('i')) {
                        let last = accepted.get(incident).map(u64::to_string);
                        proptest::prop_assert_eq!(last.as_deref(), Some(seq), "{}", key);
                        continue;
                    }
                    let seq: u64 = seq.parse().unwrap_or(0);
                    // Skip the posts about missing heartbeats, whose idempotency keys have no sequence
                    // number.
                    if incident.starts_with('i') {
                        let before = accepted.insert(incident.to_owned(), seq);
                        proptest::prop_assert!(before.is_none_or(|before| before < seq), "{incident} \
                                                                                          {before:?} {seq}");
                    }
                }
            }
        }
        for _ in 0..100 {
            harness.now += 60;
            harness.posts.clear();
            harness.post(|_| OK);
            for key in harness.keys().iter().filter(|key| key.starts_with('i')) {
                let (incident, seq) = key.split_once('.').unwrap_or_default();
                let seq = seq.split('.').next().unwrap_or_default();
                accepted.insert(incident.to_owned(), seq.parse().unwrap_or(0));
            }
        }
        for (incident, seq) in seqs {
            proptest::prop_assert_eq!(accepted.get(&format!("i{incident}")), Some(&seq));
        }
        proptest::prop_assert_eq!(harness.forward.waiting(), 0);
    }
}

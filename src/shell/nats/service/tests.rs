use std::time::Duration;

use serde_json::Value;

use super::*;
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Ended, Epoch};
use crate::pipeline::{Pipeline, Step};

#[test]
fn never_replies_to_system_or_alert_subjects() {
    for reply in ["_INBOX.a.b", "_R_.x", "metawatchers.a", "SYS.REQ"] {
        assert!(is_allowed_reply_subject(reply, "metawatch."), "{reply}");
    }
    for reply in
        ["$SYS.REQ.SERVER.PING", "$JS.API.STREAM.PURGE.A", "$SRV.PING", "$KV.a.b", "metawatch.alert.a"]
    {
        assert!(!is_allowed_reply_subject(reply, "metawatch."), "{reply}");
    }
}

fn micro() -> (MicroService, Arc<Endpoint>) {
    let monitor = Monitor { name: "m1".into(), version: "1.2.3".into(), instance: "i1".into() };
    let endpoint = Arc::new(Endpoint::new("view", "ops.watch"));
    (MicroService::new("ID".into(), &monitor, Stamp::new(0, 0), vec![endpoint.clone()]), endpoint)
}

fn reply_to(micro: &MicroService, verb: Verb) -> Value {
    serde_json::from_slice(&micro.response(verb)).expect("JSON")
}

#[test]
fn responds_to_micro_discovery_requests() {
    let (micro, endpoint) = micro();
    let ping = reply_to(&micro, Verb::Ping);
    assert_eq!(ping["type"], "io.nats.micro.v1.ping_response");
    assert_eq!(
        (&ping["name"], &ping["id"], &ping["version"]),
        (&"metawatch".into(), &"ID".into(), &"1.2.3".into())
    );
    assert_eq!((&ping["metadata"]["instance"], &ping["endpoints"]), (&"i1".into(), &Value::Null));
    let info = reply_to(&micro, Verb::Info);
    let offered = &info["endpoints"][0];
    assert_eq!((&offered["name"], &offered["subject"]), (&"view".into(), &"ops.watch.view".into()));
    assert_eq!((&offered["queue_group"], &offered["num_requests"]), (&"q".into(), &Value::Null));
    endpoint.count(&Ok(Bytes::new()), Duration::from_micros(3));
    endpoint.count(&service_error(429, "busy"), Duration::from_micros(1));
    let stats = reply_to(&micro, Verb::Stats);
    let counted = &stats["endpoints"][0];
    assert_eq!((&counted["num_requests"], &counted["num_errors"]), (&2.into(), &1.into()));
    assert_eq!(
        (&counted["processing_time"], &counted["average_processing_time"]),
        (&4_000.into(), &2_000.into())
    );
    assert_eq!((&counted["last_error"], stats["started"].is_string()), (&"429:busy".into(), true));
}

fn request(
    kind: EndpointKind,
    limit: usize,
    responses: mpsc::Sender<Response>,
    requests: &Requests,
) -> Request {
    let (endpoint, received_at, span) = (micro().1, Stamp::new(0, 0), tracing::Span::none());
    let pending = PendingRequest { reply: "_INBOX.a".into(), endpoint, received_at, span };
    Request {
        kind,
        body: Bytes::new(),
        room: None,
        pending,
        limit,
        responses,
        error_counts: requests.error_counts.clone(),
    }
}

#[test]
fn response_over_max_payload_is_error() {
    let requests = Requests::new(Clock::new());
    let (responses, mut sent) = mpsc::channel(2);
    request(EndpointKind::View, 10, responses.clone(), &requests).respond(Ok(vec![b'x'; 10].into()));
    request(EndpointKind::View, 10, responses, &requests).respond(Ok(vec![b'x'; 11].into()));
    assert!(sent.try_recv().expect("an answer").1.is_ok());
    let refused = sent.try_recv().expect("an answer").1.expect_err("an error");
    assert_eq!((refused.code, requests.failed() + requests.malformed()), (507, 1));
    assert!(refused.why.ends_with("max_payload is 10; run `metawatch view --format json`"), "{refused:?}");
}

#[test]
fn check_endpoint_waits_for_fresh_poll() {
    let (mut requests, alerts) = (Requests::new(Clock::new()), AlertTable::default());
    let (responses, sent) = mpsc::channel(1);
    let mut late = request(EndpointKind::Check, 100_000, responses, &requests);
    late.pending.received_at = Stamp::new(1, 1);
    assert!(requests.receive(late, None, 0, &alerts));
    let mut step = step();
    requests.answer_waiting(&step, 1, &alerts);
    assert_eq!(sent.len(), 0);
    step.view.epoch.opened = Stamp::new(2, 2);
    requests.answer_waiting(&step, 2, &alerts);
    assert_eq!(sent.len(), 1);
}

/// Excess requests are rejected without blocking, even if the connection accepts no responses.
#[test]
fn large_requests_share_a_size_limit() {
    let (requests, room) = (Requests::new(Clock::new()), Arc::new(Semaphore::new(WAITING_KIB_MAX)));
    let reserve = |size: usize| {
        let empty = request(EndpointKind::OkToStop, usize::MAX, mpsc::channel(1).0, &requests);
        let mut request = Request { body: vec![b' '; size].into(), ..empty };
        request.reserve(&room).map(|()| request)
    };
    let refused = reserve(BODY_MAX + 1).unwrap_err();
    assert!(refused.code == 400 && refused.why.ends_with("the limit is 1048576"), "{refused:?}");
    let mut waiting: Vec<_> = (0..4).map(|_| reserve(BODY_MAX).unwrap()).collect();
    assert_eq!(reserve(1_024).unwrap_err().code, 429);
    assert!(reserve(1_023).is_ok(), "large requests must not crowd out small ones");
    waiting.pop();
    assert!(reserve(BODY_MAX).is_ok());
}

#[test]
fn request_queue_is_bounded() {
    let mut requests = Requests::new(Clock::new());
    let alerts = AlertTable::default();
    // Nobody receives the replies.
    let (responses, sent) = mpsc::channel(1);
    let wanted = (0..1_000)
        .filter(|_| {
            let request = request(EndpointKind::Check, 10, responses.clone(), &requests);
            requests.receive(request, None, 0, &alerts)
        })
        .count();
    assert_eq!((wanted, requests.waiting.len(), sent.len()), (WAITING_MAX, WAITING_MAX, 1));
    assert_eq!(requests.failed() + requests.malformed(), 1_000 - WAITING_MAX as u64);
}

#[test]
fn standby_rejects_requests_with_503() {
    let mut requests = Requests::new(Clock::new());
    let alerts = AlertTable::default();
    let (responses, mut sent) = mpsc::channel(4);
    let check = || request(EndpointKind::Check, 1_000, responses.clone(), &Requests::new(Clock::new()));
    assert!(requests.receive(check(), None, 0, &alerts), "it waits for an epoch");
    requests.stand_by(true);
    assert!(!requests.receive(check(), None, 0, &alerts), "one that was on its way");
    for _ in 0..2 {
        let refused = sent.try_recv().expect("an answer").1.expect_err("an error");
        assert_eq!((refused.code, refused.why.as_str()), (503, STANDS_BY));
    }
    requests.stand_by(false);
    assert!(requests.receive(check(), None, 0, &alerts));
}

/// Returns the result of an epoch with no responders.
fn step() -> Step {
    let mut pipeline = Pipeline::new(Settings {
        rules: crate::base::rules::Rules::default(),
        life: crate::decide::alert::AlertRules::default(),
        monitor: Monitor { name: "m".into(), version: "1.0.0".into(), instance: "i".into() },
        prefix: "m".into(),
    });
    let now = Stamp::new(0, 0);
    let plan = pipeline.plan(1, now, Duration::from_secs(1));
    pipeline.step(&Epoch::open(plan, now).close(now, Ended::NoResponders))
}

#[test]
fn view_and_alerts_endpoints_wait_for_first_poll() {
    let mut requests = Requests::new(Clock::new());
    let (step, alerts) = (step(), AlertTable::default());
    let (responses, mut sent) = mpsc::channel(1);
    for kind in [EndpointKind::View, EndpointKind::Alerts] {
        let ask = || request(kind, 100_000, responses.clone(), &Requests::new(Clock::new()));
        assert!(requests.receive(ask(), None, 7, &alerts), "{kind:?} waits for an epoch");
        assert!(sent.try_recv().is_err());
        requests.answer_waiting(&step, 8, &alerts);
        let waited = sent.try_recv().expect("an answer").1.expect("a document");
        assert!(!requests.receive(ask(), Some(&step), 8, &alerts), "{kind:?} is known");
        let at_once = sent.try_recv().expect("an answer").1.expect("a document");
        assert_eq!(waited, at_once);
    }
}

#[test]
fn denied_subscription_is_logged_once_per_connection() {
    let mut requests = Requests::new(Clock::new());
    let denied = |subject: &str| LinkEvent::PermissionDenied {
        operation: Operation::Subscribe,
        subject: subject.to_owned(),
    };
    for (subject, connection) in [
        ("$SRV.PING", "one"),
        ("m.view", "one"),
        ("m.check", "two"),
        ("m.watcher.*", "three"),
        ("m.impact", "three"),
        ("m.ok-to-stop", "three"),
        ("$SRVX", "three"),
    ] {
        requests.receive_link_news(&denied(subject), connection, "m");
    }
    assert_eq!(requests.denied.iter().copied().collect::<Vec<_>>(), ["one", "two"]);
}

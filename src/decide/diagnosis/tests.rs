use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::decide::alert::AlertRules;
use crate::message::{Monitor, Reason, State};
use crate::observe::epoch::{Ended, Epoch, EpochInput};
use crate::pipeline::{FollowUp, Pipeline, Settings, Step};
use crate::publish::event::Outgoing;

/// Three servers: s1 (the leader), s2 and s3. s3 may be silent or respond with JetStream disabled.
struct Watch {
    pipeline: Pipeline,
    number: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum S3 {
    Healthy,
    Silent,
    Disabled,
}

fn envelope(name: &str, data: &str) -> String {
    format!(r#"{{"server":{{"name":"{name}","id":"N{name}","cluster":"c1","ver":"2.15.1"}},{data}}}"#)
}

impl Watch {
    fn new() -> Self {
        let monitor = Monitor { name: "m".into(), version: "0".into(), instance: "i".into() };
        let rules = Rules { interval: Duration::from_secs(1), ..Rules::default() };
        let life = AlertRules::default();
        let settings = Settings { rules, life, monitor, prefix: "metawatch".into() };
        Self { pipeline: Pipeline::new(settings), number: 0 }
    }

    fn now(&self) -> Stamp {
        let ns = i64::try_from(self.number).unwrap() * 1_000_000_000;
        Stamp::new(ns, 1_795_380_222_300_000_000 + ns)
    }

    /// Runs one epoch, a second after the last one. The last contact of the leader to s3 is `away` seconds
    /// old.
    fn epoch(&mut self, s3: S3, away: u64) -> Step {
        self.number += 1;
        let now = self.now();
        let plan = self.pipeline.plan(self.number, now, Duration::from_secs(1));
        let asked_statsz = plan.ask_statsz;
        let mut epoch = Epoch::open(plan, now);
        let row = |name: &str, away: u64| {
            let (id, active) = (PeerId::of_server(name), away * 1_000_000_000 + 1);
            format!(r#"{{"name":"{name}","peer":"{id}","current":{},"active":{active}}}"#, away < 10)
        };
        let member = |rows: &str| {
            format!(
                r#""data":{{"config":{{}},"meta_cluster":{{"name":"c1","leader":"s1","peer":"k2My6qdB","cluster_size":3{rows}}}}}"#
            )
        };
        let list = format!(r#","replicas":[{},{}]"#, row("s2", 0), row("s3", away));
        let mut replies = vec![envelope("s1", &member(&list)), envelope("s2", &member(""))];
        match s3 {
            S3::Healthy => replies.push(envelope("s3", &member(""))),
            S3::Disabled => replies.push(envelope("s3", r#""data":{"disabled":true}"#)),
            S3::Silent => {}
        }
        for reply in &replies {
            epoch.receive(now, EpochInput::Jsz { epoch: self.number, payload: reply.as_bytes() });
        }
        if asked_statsz {
            let routes = r#""statsz":{"active_servers":3,"routes":[{"name":"s3"}]}"#;
            for name in ["s1", "s2"] {
                let payload = envelope(name, routes);
                epoch.receive(now, EpochInput::Statsz { epoch: self.number, payload: payload.as_bytes() });
            }
        }
        let end = if replies.len() == 3 { Ended::AllHeard } else { Ended::Deadline };
        self.pipeline.step(&epoch.close(now, end))
    }

    /// Runs epochs with a frozen s3 until the alert fires.
    fn freeze(&mut self) -> Step {
        self.epoch(S3::Healthy, 0);
        for away in 1..30 {
            let step = self.epoch(S3::Silent, away);
            if step.events.iter().any(|event| event.event.state == State::Firing) {
                return step;
            }
            assert_eq!(self.pipeline.follow_ups(&step), None, "a silent suspect leaves nothing to ask yet");
        }
        panic!("it never fires");
    }

    fn answer(&mut self, follow_up: &FollowUp, says: &[(Question, String)], step: &Step) -> Vec<Outgoing> {
        let mut replies = Replies::default();
        for (question, payload) in says {
            replies.receive(question, payload.as_bytes());
        }
        let now = self.now();
        self.pipeline.answer(follow_up, &replies, step, now)
    }
}

fn raftz(name: &str, group: &str) -> (Question, String) {
    (Question::Raft, envelope(name, &format!(r#""data":{{"SYS":{{"_meta_":{{{group}}}}}}}"#)))
}

fn leader_saw_s3(ago: &str) -> (Question, String) {
    let peers = format!(
        r#""peers":{{"3ahZoO2Q":{{"name":"s3","known":true,"last_seen":"{ago}"}},"noC8kOtg":{{"last_seen":"700ms"}}}}"#
    );
    raftz("s1", &format!(r#""state":"LEADER","leader":"k2My6qdB","ever_had_leader":true,{peers}"#))
}

fn follower(name: &str) -> (Question, String) {
    let peers = r#""peers":{"k2My6qdB":{"name":"s1","last_seen":"700ms"},"3ahZoO2Q":{"name":"s3"}}"#;
    raftz(name, &format!(r#""state":"FOLLOWER","leader":"k2My6qdB","ever_had_leader":true,{peers}"#))
}

/// `RAFTZ` is requested once per cause, and the response becomes an event of the same incident.
#[test]
fn frozen_peer_triggers_one_raftz_request() {
    let mut watch = Watch::new();
    let step = watch.freeze();
    let firing = &step.events[0].event;
    let follow_up = watch.pipeline.follow_ups(&step).unwrap();
    assert_eq!(follow_up.questions, BTreeSet::from([Question::Raft]));
    assert_eq!(watch.pipeline.follow_ups(&step), None, "it is asked once");
    let later = watch.epoch(S3::Silent, 13);
    assert_eq!(watch.pipeline.follow_ups(&later), None, "it is asked once for a cause");
    let events = watch.answer(&follow_up, &[follower("s2"), leader_saw_s3("12.710025054s")], &later);
    let [reported] = &events[..] else { panic!("{events:#?}") };
    let event = &reported.event;
    assert_eq!((event.reason, event.state, event.seq), (Reason::Diagnosed, State::Firing, firing.seq + 1));
    assert_eq!(event.incident, firing.incident);
    let says = "last saw s3 12 s ago".to_owned();
    assert_eq!(
        event.diagnosis,
        [Diagnosis { server: "s1".into(), asked: "RAFTZ".into(), says, kind: None, missing: Vec::new() }]
    );
    let description = reported.event.description.clone().unwrap();
    assert!(description.ends_with(". s1 says: last saw s3 12 s ago"), "{description}");
    assert_eq!(reported.subject, "metawatch.alert.META_001.default.s3.firing");
    assert!(watch.answer(&follow_up, &[leader_saw_s3("12.9s")], &later).is_empty(), "nothing new");
    let mut resolved = Vec::new();
    for _ in 0..3 {
        resolved.extend(watch.epoch(S3::Healthy, 0).events);
    }
    let [resolved] = &resolved[..] else { panic!("{resolved:#?}") };
    assert_eq!((resolved.event.state, resolved.event.seq), (State::Resolved, firing.seq + 2));
    assert!(resolved.event.diagnosis.is_empty());
    assert!(!resolved.event.description.clone().unwrap().contains("says"), "{resolved:?}");
}

/// An ignored `RAFTZ` response must not leave a gap in the incident's sequence numbers.
#[test]
fn late_or_empty_raftz_response_is_ignored() {
    let mut watch = Watch::new();
    let step = watch.freeze();
    let follow_up = watch.pipeline.follow_ups(&step).unwrap();
    let hostile = (Question::Raft, "[".repeat(9_000));
    let stranger = raftz("s9", r#""state":"LEADER","peers":{}"#);
    assert!(watch.answer(&follow_up, &[hostile, stranger, follower("s2")], &step).is_empty());
    for _ in 0..2 {
        watch.epoch(S3::Healthy, 0);
    }
    let healthy = watch.epoch(S3::Healthy, 0);
    assert!(watch.answer(&follow_up, &[leader_saw_s3("12s")], &healthy).is_empty(), "it is over");
    // The same incident reopens, and responses to requests from before the resolution are ignored.
    let again = watch.freeze();
    assert_eq!(
        again.events[0].event.seq,
        step.events[0].event.seq + 3,
        "suspected and firing, without a hole"
    );
    assert!(
        watch.answer(&follow_up, &[leader_saw_s3("12s")], &again).is_empty(),
        "asked about an earlier life"
    );
    assert!(watch.pipeline.follow_ups(&again).is_some(), "it may be asked again");
}

#[test]
fn disabled_jetstream_triggers_healthz() {
    let mut watch = Watch::new();
    watch.epoch(S3::Healthy, 0);
    let step = watch.epoch(S3::Disabled, 0);
    assert_eq!(step.events[0].event.state, State::Suspected);
    let follow_up = watch.pipeline.follow_ups(&step).unwrap();
    let health = Question::Health(Name::new("Ns3"));
    assert_eq!(follow_up.questions, BTreeSet::from([health.clone()]));
    assert_eq!(
        (health.subject().as_str(), health.payload()),
        ("$SYS.REQ.SERVER.Ns3.HEALTHZ", r#"{"js-enabled-only":true}"#)
    );
    let says = |name, error: &str| {
        let data = format!(r#""data":{{"status":"unavailable","status_code":503,"error":"{error}"}}"#);
        (health.clone(), envelope(name, &data))
    };
    let liar = says("s2", "I am somebody else");
    assert!(watch.answer(&follow_up, &[liar], &step).is_empty(), "only its own word counts");
    let events = watch.answer(&follow_up, &[says("s3", "JetStream not \\u001b[31menabled")], &step);
    let event = &events[0].event;
    assert_eq!((event.state, event.reason), (State::Suspected, Reason::Diagnosed));
    let description = events[0].event.description.clone().unwrap();
    assert!(description.ends_with(". s3 says: JetStream not \\u{1b}[31menabled"), "{description}");
    let healthy = (health.clone(), envelope("s3", r#""data":{"status":"ok","status_code":200}"#));
    let mut replies = Replies::default();
    replies.receive(&healthy.0, healthy.1.as_bytes());
    let says = conclude(Some(PeerId::of_server("s3")), None, &step.view.groups[0], &replies).remove(0).says;
    assert_eq!(says, "its health check passes, so JetStream is not enabled in its configuration");
    // The alert's later `firing` event still carries the `HEALTHZ` diagnosis.
    let mut fires = None;
    for away in 1..20 {
        fires = fires.or(watch.epoch(S3::Disabled, away).events.pop());
    }
    let firing = fires.unwrap().event;
    assert_eq!((firing.state, firing.seq, &firing.diagnosis), (State::Firing, 3, &event.diagnosis));
}

#[test]
fn stream_error_is_not_meta_layer_error() {
    for (error, kind) in [
        ("JetStream not enabled", Some(DiagnosisKind::NotEnabled)),
        ("JetStream has not established contact with a meta leader", Some(DiagnosisKind::NoContact)),
        ("JetStream is not current with the meta leader", Some(DiagnosisKind::NotCurrent)),
        ("JetStream is still recovering meta layer", Some(DiagnosisKind::Recovering)),
        ("JetStream meta layer is not running", Some(DiagnosisKind::MetaStopped)),
        ("JetStream meta layer write error: no space left on device", Some(DiagnosisKind::MetaStopped)),
        ("JetStream meta layer apply error: bad stream assignment", Some(DiagnosisKind::MetaStopped)),
        ("JetStream stream 'APP > ORDERS' write error: no space left on device", None),
        ("JetStream stream 'APP > ORDERS' is not current: group node unhealthy", None),
        ("JetStream consumer 'APP > ORDERS > C' is not current: group node not running", None),
    ] {
        assert_eq!(DiagnosisKind::of_health(error), kind, "{error}");
    }
}

#[test]
fn healthz_error_is_dropped_when_peer_goes_silent() {
    let mut watch = Watch::new();
    watch.epoch(S3::Healthy, 0);
    let step = watch.epoch(S3::Disabled, 0);
    let follow_up = watch.pipeline.follow_ups(&step).unwrap();
    let off = envelope("s3", r#""data":{"status":"unavailable","error":"JetStream not enabled"}"#);
    let health = Question::Health(Name::new("Ns3"));
    assert_eq!(watch.answer(&follow_up, &[(health, off)], &step).len(), 1);
    for (away, kept) in [(1, 1), (2, 1), (3, 0)] {
        watch.epoch(S3::Silent, away);
        let alert = watch.pipeline.alert_table().active().next().unwrap();
        assert_eq!(alert.diagnosis.len(), kept, "a lost reply is no silence");
    }
    let again = watch.epoch(S3::Disabled, 0);
    assert!(watch.pipeline.follow_ups(&again).is_some(), "it may have another reason now");
}

#[test]
fn long_healthz_error_is_truncated() {
    let mut watch = Watch::new();
    watch.epoch(S3::Healthy, 0);
    let step = watch.epoch(S3::Disabled, 0);
    let follow_up = watch.pipeline.follow_ups(&step).unwrap();
    let data = format!(r#""data":{{"status":"x","error":"{}"}}"#, "é".repeat(9_000));
    let health = Question::Health(Name::new("Ns3"));
    let events = watch.answer(&follow_up, &[(health, envelope("s3", &data))], &step);
    assert_eq!(events[0].event.diagnosis[0].says.chars().count(), SENTENCE_CHARS_MAX);
    assert!(events[0].headers.iter().all(|(_, value)| value.len() < 1_024));
    assert!(serde_json::to_vec(&events[0].event).unwrap().len() < 4_096);
}

#[test]
fn identical_raftz_reports_are_combined() {
    let mut watch = Watch::new();
    let step = watch.epoch(S3::Healthy, 0);
    let group = &step.view.groups[0];
    let leaderless = |name: &str, rest: &str| raftz(name, &format!(r#""state":"CANDIDATE"{rest}"#));
    let mut says = [
        leaderless("s2", r#","ever_had_leader":true"#),
        leaderless("s3", r#","ever_had_leader":true,"wal_error":{}"#),
        leaderless("s1", r#","ever_had_leader":true"#),
    ];
    let mut reported = Vec::new();
    for _ in 0..says.len() {
        says.rotate_left(1);
        let mut replies = Replies::default();
        says.iter().for_each(|(question, payload)| replies.receive(question, payload.as_bytes()));
        reported.push(conclude(None, None, group, &replies));
    }
    assert!(reported.windows(2).all(|pair| pair[0] == pair[1]), "the order of replies changes nothing");
    let reported: Vec<_> =
        reported[0].iter().map(|reported| format!("{}: {}", reported.server, reported.says)).collect();
    let expected = [
        "s3: its write-ahead log has failed, no leader (Raft candidate)",
        "s1, s2: no leader (Raft candidate)",
    ];
    assert_eq!(reported, expected);
    let said = |about: Option<&str>, (_, payload): (Question, String)| {
        let mut replies = Replies::default();
        replies.receive(&Question::Raft, payload.as_bytes());
        let reported = conclude(about.map(PeerId::of_server), None, group, &replies);
        reported.first().map(|reported| reported.says.clone()).unwrap_or_default()
    };
    let fresh = raftz("s2", r#""state":"FOLLOWER","ever_had_leader":false,"peers":{}"#);
    assert_eq!(said(None, fresh), "no leader since it started");
    assert_eq!(said(None, leader_saw_s3("35.2s")), "last saw s3 35 s ago");
    assert_eq!(said(Some("s2"), follower("s2")), "follows s1, which it last saw 0.7 s ago");
    let lacks = raftz("s1", r#""state":"LEADER","leader":"k2My6qdB","peers":{}"#);
    assert_eq!(said(Some("s3"), lacks), "does not list s3");
    let unreadable = raftz("s1", r#""state":"LEADER","leader":"k2My6qdB","peers":[1]"#);
    assert_eq!(said(Some("s3"), unreadable), "");
}

#[test]
fn wal_error_applies_only_to_its_server() {
    let mut watch = Watch::new();
    let step = watch.epoch(S3::Healthy, 0);
    let mut replies = Replies::default();
    let (question, payload) = raftz("s2", r#""state":"FOLLOWER","leader":"k2My6qdB","wal_error":{}"#);
    replies.receive(&question, payload.as_bytes());
    let kind = |about: Option<&str>| {
        let reported = conclude(about.map(PeerId::of_server), None, &step.view.groups[0], &replies);
        reported.first().and_then(|reported| reported.kind)
    };
    assert_eq!(kind(Some("s3")), None);
    assert_eq!([kind(Some("s2")), kind(None)], [Some(DiagnosisKind::LogFailed); 2]);
}

#[test]
fn healthz_skips_streams_on_all_versions() {
    let health = Question::Health(Name::new("Ns3"));
    let (old, new) = (Some(r#"{"js-server-only":true}"#), Some(r#"{"js-meta-only":true}"#));
    for (version, second) in [
        ("2.9.25", old),
        ("2.10.29", old),
        ("2.11.0-dev", old),
        ("2.11.0", new),
        ("2.15.1", new),
        ("x", None),
    ] {
        let reply = envelope("s3", r#""data":{"status":"ok"}"#).replace("2.15.1", version);
        assert_eq!(health.second_payload(reply.as_bytes()), second, "{version}");
    }
    let off = envelope("s3", r#""data":{"status":"unavailable","error":"JetStream not enabled"}"#);
    assert_eq!(health.second_payload(off.as_bytes()), None);
}

//! Checks that events and states from a future version can be read.

use std::time::Duration;

use serde_json::{Value, json};

use super::SCHEMA;
use crate::base::stamp::Stamp;
use crate::core::scenarios::BEGIN_NS;
use crate::message::{CauseKind, Event, Reason};
use crate::support::{path, pipeline};

fn future_event() -> Value {
    let text = std::fs::read(path("events/v1/meta_001-firing-diagnosed.json")).unwrap();
    let mut event: Value = serde_json::from_slice(&text).unwrap();
    event["measure"] = json!({"value": 2, "limit": 1, "unit": "later"});
    event["evidence"]["witnesses"] = json!(["later"]);
    event["cause"]["kind"] = json!("later");
    event["diagnosis"][0]["kind"] = json!("later");
    for field in ["check", "reason", "basis", "a_later_field"] {
        event[field] = json!("later");
    }
    event
}

#[test]
fn event_with_unknown_values_parses() {
    let mut later = future_event();
    assert_eq!(SCHEMA.violation(&later), None);
    let event: Event = serde_json::from_value(later.clone()).unwrap();
    assert_eq!((event.reason, event.measure), (Reason::Updated, None));
    assert_eq!((event.cause.unwrap().kind, event.diagnosis[0].kind), (CauseKind::Unknown, None));
    assert_eq!(event.summary, later["summary"]);
    later["state"] = json!("later");
    assert!(SCHEMA.violation(&later).is_some() && serde_json::from_value::<Event>(later).is_err());
}

#[test]
fn state_file_with_unknown_values_loads() {
    let alert = |check: &str| {
        json!({"check": check, "group": "default", "peer": "3ahZoO2Q", "name": "s3", "incident": "Ab3",
            "seq": 2, "state": "firing", "since_ns": BEGIN_NS, "told_ns": BEGIN_NS, "fired": true,
            "basis": "later", "asked": ["later"], "told_of": [["later", "later"]]})
    };
    let waiting = json!({"subject": "alert.later.default.s3.firing", "event": future_event()});
    let state = json!({"alerts": [alert("META_001"), alert("META_999")], "waiting": [waiting]});
    for (days, kept) in [(0, 2), (2, 1)] {
        let mut pipeline = pipeline(Duration::from_secs(1));
        let now = Stamp::new(0, BEGIN_NS).plus(Duration::from_secs(days * 86_400));
        let (waiting, rejected) = pipeline.adopt(serde_json::from_value(state.clone()).unwrap(), now);
        assert_eq!((waiting.len(), pipeline.alert_table().active().count(), rejected), (1, 1, 2 - kept));
        assert_eq!(pipeline.replicated_state(waiting.iter()).alerts.len(), kept);
    }
}

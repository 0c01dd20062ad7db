//! The contract of the alert event: its schema, size, subjects, headers and numbering.

mod forward_compat;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::message::{Event, Severity};
use crate::publish::event::Outgoing;
use crate::support::schema::Schema;
use crate::support::{LAST_RELEASE, files, golden, path, updating};

static SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| Schema::new(&serde_json::to_string(&Event::schema()).expect("a schema")));

/// The schema of the last release, against which subscribers may validate.
static RELEASED: LazyLock<Schema> = LazyLock::new(|| {
    Schema::new(
        &std::fs::read_to_string(path(&format!("releases/{LAST_RELEASE}/schema.json"))).expect("a schema"),
    )
});

/// Checks each event, and that each incident's sequence numbers have no gaps.
#[track_caller]
pub(crate) fn check_events<'a>(events: impl IntoIterator<Item = &'a Outgoing>) {
    let mut last: BTreeMap<String, u64> = BTreeMap::new();
    for outgoing in events {
        check_event(outgoing);
        let event = &outgoing.event;
        let before = last.insert(event.incident.clone(), event.seq).unwrap_or(0);
        assert_eq!(event.seq, before + 1, "seq has a hole: {event:?}");
    }
}

/// Checks one event's schema, size, ID, subject and headers, and that it survives a JSON round trip.
#[track_caller]
pub(crate) fn check_event(outgoing: &Outgoing) {
    let event = &outgoing.event;
    let json = serde_json::to_string(&outgoing.event).expect("an event");
    let value: Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(SCHEMA.violation(&value).or_else(|| RELEASED.violation(&value)), None, "{json}");
    assert!(json.len() < 4_096, "{} bytes: {json}", json.len());
    assert!(event.summary.chars().count() <= 120, "{}", event.summary);
    assert_eq!(event.id, format!("{}.{}", event.incident, event.seq));
    check_subject(&outgoing.subject);
    check_headers(outgoing);
    check_copy(outgoing);
    let back: Event = serde_json::from_str(&json).expect("an event");
    assert_eq!(&back, event);
}

/// Checks that critical events, and no others, are copied to the `critical` subject. The copy needs its own
/// `Nats-Msg-Id`, or a stream would drop it as a duplicate.
#[track_caller]
fn check_copy(outgoing: &Outgoing) {
    let Some(copy) = outgoing.critical_copy() else {
        assert_eq!(outgoing.event.severity, Severity::Warning);
        return;
    };
    assert_eq!((outgoing.event.severity, &copy.event), (Severity::Critical, &outgoing.event));
    check_subject(&copy.subject);
    check_headers(&copy);
    let rest = |subject: &str, kind: &str| subject.split_once(kind).map(|(_, rest)| rest.to_owned());
    assert_eq!(rest(&copy.subject, ".critical."), rest(&outgoing.subject, ".alert."));
    let ids = [outgoing, &copy].map(|sent| &sent.headers[0]);
    assert!(ids[0].0 == "Nats-Msg-Id" && ids[0].0 == ids[1].0 && ids[0].1 != ids[1].1, "{ids:?}");
}

/// Checks that a subject has six tokens, none of them empty or with a special meaning to a server.
#[track_caller]
pub(crate) fn check_subject(subject: &str) {
    let tokens: Vec<&str> = subject.split('.').collect();
    assert_eq!(tokens.len(), 6, "{subject:?}");
    for token in tokens {
        assert!(!token.is_empty(), "{subject:?}");
        let safe = token.chars().all(|character| !character.is_control() && !character.is_whitespace());
        assert!(safe && !token.contains(['*', '>']), "{subject:?}");
    }
}

#[track_caller]
fn check_headers(outgoing: &Outgoing) {
    for (name, value) in &outgoing.headers {
        assert!(!value.is_empty() && !value.chars().any(char::is_control), "{name}: {value:?}");
        assert!(value.len() < 1_024, "{name}: {value:?}");
    }
    let names: Vec<&str> = outgoing.headers.iter().map(|(name, _)| *name).collect();
    for needed in ["Nats-Msg-Id", "ce-id", "ce-type", "ce-source", "ce-specversion", "Metawatch-Summary"] {
        assert!(names.contains(&needed), "{needed} is missing in {names:?}");
    }
    assert!(outgoing.headers.contains(&("Metawatch-Severity", outgoing.event.severity.as_str().to_owned())));
}

#[test]
fn event_schema_matches_golden() {
    let schema = serde_json::to_string_pretty(&Event::schema()).expect("a schema");
    golden(&path("schema/alert-event.v1.json"), &(schema + "\n"));
}

#[test]
fn released_schema_rejects_invalid_events() {
    let kept = include_str!("../data/events/v1/meta_001-firing-observed.json");
    for (field, wrong) in [("/cause/kind", json!("new")), ("/seq", json!(-1)), ("/group", Value::Null)] {
        let mut event: Value = serde_json::from_str(kept).expect("JSON");
        *event.pointer_mut(field).expect("a field") = wrong;
        assert!(RELEASED.violation(&event).is_some(), "{field}");
    }
}

/// Stored events in version 1 of the format must still parse, and must serialize back to the same JSON.
#[test]
fn v1_events_round_trip() {
    for file in files("events/v1", ".json") {
        let text = std::fs::read_to_string(&file).expect("an event");
        let event: Event =
            serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let before: Value = serde_json::from_str(&text).expect("JSON");
        let after = serde_json::to_value(&event).expect("an event");
        assert_eq!(before, after, "{}", file.display());
        assert_eq!(SCHEMA.violation(&before), None, "{}", file.display());
    }
}

/// Checks that `events/v1` has a sample of each kind of event, stored as it was first published. `UPDATE=1`
/// adds missing samples, but never rewrites an existing one.
#[track_caller]
pub(crate) fn check_stored_samples<'a>(events: impl IntoIterator<Item = &'a Outgoing>) {
    for outgoing in events {
        let event = serde_json::to_value(&outgoing.event).expect("an event");
        let word = |key: &str| event[key].as_str().unwrap_or_default().to_lowercase();
        let file = path(&format!("events/v1/{}-{}-{}.json", word("check"), word("state"), word("reason")));
        if updating() && !file.exists() {
            let text = serde_json::to_string_pretty(&outgoing.event).expect("JSON") + "\n";
            std::fs::write(&file, text).expect("write the event");
        }
        assert!(file.exists(), "run with UPDATE=1: there is no {}", file.display());
    }
}

//! Checks that the `subscriber` types can parse everything that the last release publishes, and when `Pager` opens
//! and resolves pages.

use std::fs::read_to_string;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::subscriber::{
    Availability, CatchUpState, CauseKind, Event, Grounds, Heartbeat, PageChange, Pager, Reason, Severity,
    State, Status,
};
use crate::support::{LAST_RELEASE, files, is_json_superset, path};

#[track_caller]
fn assert_round_trip<T: DeserializeOwned + Serialize>(document: &Value) {
    let read = json!(T::deserialize(document).unwrap());
    assert!(is_json_superset(&read, document), "published: {document}\nread: {read}");
}

/// Builds a sample message with every field that the last release published on `subject`.
fn published(subject: &str) -> Value {
    let mut document = Value::Null;
    for line in read_to_string(path(&format!("releases/{LAST_RELEASE}/watchers.txt"))).unwrap().lines() {
        let Some((field, kind)) =
            line.strip_prefix(&format!("{subject} .")).and_then(|it| it.split_once(' '))
        else {
            continue;
        };
        let place = field.split('.').fold(&mut document, |parent, name| {
            let Some(list) = name.strip_suffix("[]") else { return &mut parent[name] };
            if parent[list].is_null() {
                parent[list] = json!([null]);
            }
            &mut parent[list][0]
        });
        *place = match (kind, field) {
            ("number", _) => json!(1),
            ("boolean", _) => json!(true),
            (_, "state" | "active[].state") => json!("firing"),
            (_, "severity" | "active[].severity") => json!("critical"),
            (_, "reason" | "basis") => json!("observed"),
            (_, "impact.worst[].state") => json!("unavailable"),
            _ => json!("unknown"),
        };
    }
    document
}

#[test]
fn parses_released_messages_and_stored_events() {
    assert_round_trip::<Heartbeat>(&published("metawatch.heartbeat"));
    assert_round_trip::<Event>(&published("metawatch.alert.META_001.default.PEER.firing"));
    for file in files("events/v1", "json") {
        assert_round_trip::<Event>(&serde_json::from_str(&read_to_string(file).unwrap()).unwrap());
    }
}

fn event_with_every_detail() -> Value {
    let mut event = published("metawatch.alert.META_001.default.PEER.firing");
    let counts = json!({"unavailable": 1, "no_margin": 1});
    // Omit `state` from the affected streams, as releases up to 0.2.0 do.
    let worst = [("LOGS", 1), ("ORDERS", 3)].map(|(stream, replicas)| json!({"account": "APP", "stream": stream, "replicas": replicas, "online": replicas - 1}));
    let impact =
        json!({"streams": counts, "consumers": counts, "complete": true, "age_ms": 1, "worst": worst});
    (event["impact"], event["local_impact"]) = (impact.clone(), impact);
    event["catch_up"] =
        json!({"peer": "s3", "state": "stalled", "streams": 1, "messages": 1, "percent": 1, "stalled_ms": 1});
    for text in ["description", "explain", "rule", "quorum_incident", "recovered_at", "well_since"] {
        event[text] = text.into();
    }
    event
}

#[test]
fn event_tolerates_unknown_fields() {
    let mut event = event_with_every_detail();
    assert_round_trip::<Event>(&event);
    (event["later"], event["impact"]["worst"][1]["state"]) = (json!([1]), json!("later"));
    for word in ["/reason", "/basis", "/cause/kind", "/catch_up/state"] {
        *event.pointer_mut(word).unwrap() = "later".into();
    }
    let event: Event = serde_json::from_slice(event.to_string().as_bytes()).unwrap();
    assert_eq!(event.unavailable().map(ToString::to_string).collect::<Vec<_>>(), ["APP/LOGS"]);
    assert_eq!(event.catch_up.unwrap().state, CatchUpState::Unknown);
}

#[test]
fn enum_display_matches_json() {
    let words: [(&dyn std::fmt::Display, &str); 8] = [
        (&Severity::Critical, "critical"),
        (&State::Firing, "firing"),
        (&Status::Alerting, "alerting"),
        (&Reason::Recovered, "recovered"),
        (&Grounds::Observed, "observed"),
        (&CauseKind::JetstreamDisabled, "jetstream_disabled"),
        (&Availability::Degraded, "degraded"),
        (&CatchUpState::CaughtUp, "caught_up"),
    ];
    for (value, word) in words {
        assert_eq!(format!("{value:20}"), format!("{word:20}"));
    }
}

/// The crate documentation must list every dependency that its example needs. The doc test can't check that,
/// because it can use all of the library's dependencies.
#[test]
fn crate_docs_list_example_dependencies() {
    let read = |file| read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let page = read("src/lib.rs") + &read("examples/subscriber.rs");
    let crates = |text: &str, pattern| -> Vec<(String, String)> {
        let entry = regex::Regex::new(pattern).unwrap();
        entry.captures_iter(text).map(|it| (it[1].replace('-', "_"), format!("{}.", &it[2]))).collect()
    };
    let listed = crates(&page, r#"(?m)^//! ([\w-]+) = (?:\{ version = )?"([\d.]+)""#);
    // The lock file has the version that we test, even if the manifest allows a range.
    let locked = crates(&read("Cargo.lock"), r#"name = "([\w-]+)"\s+version = "([\d.]+)"#);
    let mut used = crates(&read("Cargo.toml"), r#"(?m)^([\w-]+) = (?:\{ version = )?"([^"]+)""#);
    used.retain(|(name, _)| page.contains(&format!("{name}::")));
    assert!(used.iter().any(|(name, _)| name == "async_nats"), "{used:?}");
    for (name, _) in used {
        let (_, version) = locked.iter().rfind(|it| it.0 == name).unwrap();
        assert!(listed.iter().any(|it| it.0 == name && version.starts_with(&it.1)), "{name} {version}");
    }
}

/// Builds a heartbeat from a description such as `quorum s2:folded s3:suspected`. `folded` marks an alert
/// that is part of the quorum loss.
fn heartbeat(words: &str) -> Heartbeat {
    let mut beat = published("metawatch.heartbeat");
    (beat["system"], beat["system_aliases"], beat["calm"]) = (json!("prod"), json!([]), json!(false));
    let mut active = Vec::new();
    for word in words.split(' ') {
        match word {
            "ok" => (beat["status"], beat["calm"]) = (json!("ok"), json!(true)),
            "unknown" => {}
            "blind" => (beat["groups"], beat["epoch"]["heard"]) = (json!([]), json!(0)),
            "hung" => {
                let group = &mut beat["groups"][0];
                (group["name"], group["answering"], group["quorum"]) = (json!("g"), json!(0), json!(2));
            }
            "standalone" => (beat["groups"], beat["epoch"]["heard"]) = (json!([]), json!(1)),
            "slow" => beat["interval_ms"] = json!(10_000),
            "nameless" => beat["system"] = Value::Null,
            "other" => beat["system"] = json!("other"),
            "alias" => beat["system_aliases"] = json!(["prod"]),
            alert => {
                let (name, how) = alert.split_once(':').unwrap_or((alert, ""));
                let (state, severity) =
                    if how == "suspected" { (how, "warning") } else { ("firing", "critical") };
                beat["status"] = json!("alerting");
                active.push(json!({
                    "check": if name == "quorum" { "META_006" } else { "META_001" }, "group": "g", "peer": name,
                    "name": name, "state": state, "severity": severity, "incident": name, "seq": 1, "since": "",
                    "quorum_incident": (how == "folded").then_some("quorum"),
                }));
            }
        }
    }
    (beat["incidents"], beat["active"]) = (json!(active.len()), json!(active));
    serde_json::from_value(beat).unwrap()
}

/// Feeds a `Pager` one heartbeat per second. Each entry of `story` is a heartbeat and the last second at
/// which to send it. Returns the times at which pages opened (`+`) and resolved (`-`).
fn pages(story: &[(&str, u64)]) -> String {
    let (mut pager, mut changes, mut second) = (Pager::default(), Vec::new(), 0);
    for (words, until) in story {
        let beat = (!words.is_empty()).then(|| heartbeat(words));
        while second < *until {
            second += 1;
            let now = Duration::from_secs(second);
            beat.iter().for_each(|beat| pager.handle_heartbeat(beat, now));
            while let Some(change) = pager.poll_change(now) {
                let (sign, key) = match change {
                    PageChange::Opened { key, .. } => ('+', key),
                    PageChange::Ended { key, .. } => ('-', key),
                };
                changes.push(format!("{second}{sign}{}", key.rsplit('/').next().unwrap()));
            }
        }
    }
    changes.join(" ")
}

#[test]
fn missing_first_heartbeat_pages_after_startup_grace() {
    let mut pager = Pager::with_startup_grace(Duration::from_secs(20));
    assert_eq!(pager.poll_change(Duration::from_secs(20)), None);
    std::assert_matches!(pager.poll_change(Duration::from_secs(21)), Some(PageChange::Opened { .. }));
}

#[test]
fn pager_opens_and_resolves_pages() {
    let stories: [(&[(&str, u64)], &str); 17] = [
        (&[("s3:suspected", 2), ("s3", 10), ("ok", 30)], "3+s3 16-s3"),
        (&[("s3", 10), ("unknown", 90)], "1+s3"),
        (
            &[("quorum s2:folded s3", 10), ("s2:folded s3", 20), ("s2", 30)],
            "1+quorum 1+s3 21+s2 21-quorum 26-s3",
        ),
        (&[("", 20), ("unknown", 25), ("s3:suspected", 30), ("s3", 31)], "11+quiet 31+s3 31-quiet"),
        (&[("s3", 10), ("blind nameless", 90), ("ok", 91)], "1+s3 71+quiet 91-s3 91-quiet"),
        (&[("ok", 10), ("", 40), ("blind", 120)], "31+quiet"),
        (&[("ok", 10), ("", 29), ("s3", 30)], "30+s3"),
        (&[("", 20), ("standalone", 120)], "11+quiet 21-quiet"),
        (&[("blind", 120)], "61+quiet"),
        (&[("s3", 10), ("hung s3", 90), ("s3", 91)], "1+s3 71+quiet 91-quiet"),
        (&[("hung s3", 90)], "1+s3 61+quiet"),
        (&[("hung s2 s3", 90)], "1+s2 1+s3"),
        (&[("ok", 10), ("standalone", 120)], "71+quiet"),
        (&[("ok", 9), ("ok slow", 10), ("", 60)], "31+quiet"),
        (&[("ok", 8), ("ok slow", 10), ("", 60)], "51+quiet"),
        (&[("s3", 10), ("ok other", 40)], "1+s3 31+quiet"),
        (&[("s3", 10), ("s3 other alias", 30), ("ok other", 40)], "1+s3 36-s3"),
    ];
    for (story, expected) in stories {
        assert_eq!(pages(story), expected, "{story:?}");
    }
}

//! What is reported: labels and annotations for an Alertmanager, JSON for a webhook.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::alertmanager::{Annotations, Labels};
use crate::advice::Advice;
use crate::alert::State;
use crate::base::code;
use crate::check::Severity;
use crate::decide::impact::AssetImpact;
use crate::event::heartbeat::ActiveIncident;
use crate::event::{AlertEvent, Heartbeat};
use crate::name::{printable, shortened};
use crate::stamp::{Stamp, human_duration, parse_wall_ns};

/// The name of the alert that nobody is watching.
pub(super) const QUIET: &str = "MetawatchQuiet";
pub(super) const QUIET_ADVICE: &str = "check whether metawatch runs, and the server that it is connected to";
/// The types of the documents that a webhook gets besides alert events.
const INCIDENT_TYPE: &str = "io.metawatch.forward.v1.incident";
pub(super) const QUIET_TYPE: &str = "io.metawatch.forward.v1.quiet";
const TEST_TYPE: &str = "io.metawatch.forward.v1.test";

/// The largest size of a label and of an annotation, in bytes. An Alertmanager keeps them all in memory.
const NAME_MAX: usize = 1 << 10;
const TEXT_MAX: usize = 8 << 10;

/// Something to report.
#[derive(Clone, Debug)]
pub(super) struct Notice {
    /// Its id, the same for every attempt.
    pub(super) id: String,
    /// The id of the incident. Notices with the same one are delivered in order.
    pub(super) incident: String,
    pub(super) state: State,
    pub(super) system: Option<String>,
    pub(super) since: Stamp,
    pub(super) labels: Labels,
    pub(super) annotations: Annotations,
    /// The body for a webhook.
    pub(super) body: Arc<str>,
}

/// A time without heartbeats.
pub(super) struct Silence {
    pub(super) system: Option<String>,
    /// The time in the last heartbeat before it, in milliseconds since 1970.
    pub(super) after_ms: i64,
}

/// A change of an incident that only a heartbeat reported.
#[derive(Serialize)]
struct IncidentDocument<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    id: &'a str,
    timestamp: &'a str,
    summary: &'a str,
    #[serde(flatten)]
    incident: &'a ActiveIncident,
    #[serde(skip_serializing_if = "Option::is_none")]
    system: Option<&'a str>,
}

/// Nobody is watching, or somebody is watching again; or a test.
#[derive(Serialize)]
struct QuietDocument<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    id: &'a str,
    timestamp: String,
    state: State,
    summary: &'a str,
    since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    system: Option<&'a str>,
}

impl Notice {
    /// Creates the notice for an event. A webhook gets the event unchanged.
    pub(super) fn of_event(event: &AlertEvent, raw: &str, now: Stamp) -> Self {
        let peer = event.peer.as_ref().map(|peer| peer.name.as_deref().unwrap_or(&peer.id));
        let system = event.system.clone();
        let mut annotations = annotations(&event.summary, &event.title, &event.incident);
        let because = event.cause.iter().flat_map(|cause| &cause.because).map(|because| printable(because));
        let because: Vec<_> = because.collect();
        if !because.is_empty() {
            annotations.insert("because".into(), shortened(&because.join("; "), TEXT_MAX));
        }
        if let Some(impact) = impact_of(&serde_json::from_str(raw).unwrap_or_default()) {
            annotations.insert("impact".into(), shortened(&impact, TEXT_MAX));
        }
        let advice: Vec<String> = event.advice.iter().map(advised).collect();
        if !advice.is_empty() {
            annotations.insert("description".into(), shortened(&advice.join("\n"), TEXT_MAX));
        }
        Self {
            id: event.id.clone(),
            incident: event.incident.clone(),
            state: event.state,
            since: moment(&event.since, now),
            labels: labels(&event.check, event.severity, &event.group.name, peer, system.as_deref()),
            annotations,
            body: raw.into(),
            system,
        }
    }

    /// Creates the notice for an incident known only from heartbeats: it is older than this process, or its
    /// event was missed.
    pub(super) fn of_incident(incident: &ActiveIncident, heartbeat: &Heartbeat, now: Stamp) -> Self {
        let system = heartbeat.system.clone();
        // An open one stands in for its last event, which another forwarder may have posted.
        let end = if incident.state == State::Resolved { ".resolved" } else { "" };
        let id = format!("{}.{}{end}", incident.incident, incident.seq);
        let peer = (incident.name != "_").then_some(incident.name.as_str());
        let about = peer.map_or_else(|| format!("group {}", incident.group), str::to_owned);
        let summary = format!("{about}: {}, since {}", incident.state.as_str(), incident.since);
        let document = IncidentDocument {
            kind: INCIDENT_TYPE,
            id: &id,
            timestamp: &heartbeat.timestamp,
            summary: &summary,
            incident,
            system: system.as_deref(),
        };
        Self {
            incident: incident.incident.clone(),
            state: incident.state,
            since: moment(&incident.since, now),
            labels: labels(&incident.check, incident.severity, &incident.group, peer, system.as_deref()),
            annotations: annotations(&summary, &incident.check, &incident.incident),
            // Strings and numbers can always be serialized.
            body: serde_json::to_string(&document).unwrap_or_default().into(),
            id,
            system,
        }
    }

    /// Creates the notice that nobody has been watching since `last`.
    pub(super) fn of_quiet(silence: Silence, last: Stamp, now: Stamp) -> Self {
        let summary = match &silence.system {
            Some(system) => {
                format!("nobody watches the system {}: no heartbeats of metawatch arrive", printable(system))
            }
            None => "nobody watches: no heartbeats of metawatch arrive".to_owned(),
        };
        Self::about_quiet(silence, State::Firing, &summary, last, now)
    }

    /// Creates the notice that somebody is watching again.
    pub(super) fn of_return(silence: Silence, now: Stamp) -> Self {
        Self::about_quiet(silence, State::Resolved, "heartbeats of metawatch arrive again", now, now)
    }

    /// Creates the notice that a system has long been silent while another one is heard.
    pub(super) fn of_gone(silence: Silence, last: Stamp, now: Stamp) -> Self {
        let name =
            silence.system.as_deref().map_or_else(String::new, |system| format!(" {}", printable(system)));
        let summary = format!(
            "nobody has watched the system{name} for {}, but another one is watched: it was probably renamed \
             or removed",
            human_duration(now.since(last))
        );
        Self::about_quiet(silence, State::Resolved, &summary, now, now)
    }

    /// Creates a test. It looks like a critical alert about a peer, so that an Alertmanager sends it to the
    /// same people.
    pub(super) fn of_test(now: Stamp) -> Self {
        let summary = "this is a test of metawatch: nothing is wrong";
        let id = format!("test.{}", now.wall_ns() / 1_000_000);
        let document = QuietDocument {
            kind: TEST_TYPE,
            id: &id,
            timestamp: now.to_string(),
            state: State::Firing,
            summary,
            since: now.to_string(),
            system: None,
        };
        Self {
            state: State::Firing,
            since: now,
            labels: labels(code::META_001, Severity::Critical, "test", Some("test"), None),
            annotations: annotations(summary, "a test", &id),
            body: serde_json::to_string(&document).unwrap_or_default().into(),
            incident: id.clone(),
            id,
            system: None,
        }
    }

    /// Returns one sentence about what happened.
    pub(super) fn summary(&self) -> &str {
        self.annotations.get("summary").map_or("", String::as_str)
    }

    fn about_quiet(silence: Silence, state: State, summary: &str, since: Stamp, now: Stamp) -> Self {
        let Silence { system, after_ms } = silence;
        let incident = format!("quiet.{}", system.as_deref().unwrap_or_default());
        let id = format!("{incident}.{}.{after_ms}", state.as_str());
        let document = QuietDocument {
            kind: QUIET_TYPE,
            id: &id,
            timestamp: now.to_string(),
            state,
            summary,
            since: since.to_string(),
            system: system.as_deref(),
        };
        let mut labels = Labels::from([
            ("alertname".into(), QUIET.to_owned()),
            ("severity".into(), Severity::Critical.as_str().to_owned()),
        ]);
        labels.extend(system.iter().map(|system| ("system".into(), shortened(&printable(system), NAME_MAX))));
        let mut annotations = annotations(summary, "nobody watches the meta group", &incident);
        annotations.insert("description".into(), QUIET_ADVICE.to_owned());
        Self {
            state,
            since,
            labels,
            annotations,
            body: serde_json::to_string(&document).unwrap_or_default().into(),
            id,
            incident,
            system,
        }
    }
}

fn labels(check: &str, severity: Severity, group: &str, peer: Option<&str>, system: Option<&str>) -> Labels {
    let given = [
        ("alertname", Some(check)),
        ("severity", Some(severity.as_str())),
        ("group", Some(group)),
        ("peer", peer),
        ("system", system),
    ];
    // An Alertmanager refuses labels without a value.
    let given =
        given.into_iter().filter_map(|(name, value)| Some((name, value.filter(|value| !value.is_empty())?)));
    given.map(|(name, value)| (name.into(), shortened(&printable(value), NAME_MAX))).collect()
}

fn annotations(summary: &str, title: &str, incident: &str) -> Annotations {
    let given = [("summary", summary), ("title", title), ("incident", incident)];
    given.into_iter().map(|(name, value)| (name.into(), shortened(&printable(value), TEXT_MAX))).collect()
}

/// Parses a time, or returns the current one if it cannot be read.
fn moment(text: &str, now: Stamp) -> Stamp {
    parse_wall_ns(text).map_or(now, |wall_ns| Stamp::at_wall(wall_ns, now))
}

pub(super) fn advised(advice: &Advice) -> String {
    let action = printable(&advice.action);
    advice
        .command
        .as_ref()
        .map_or_else(|| action.to_string(), |command| format!("{action}: {}", printable(command)))
}

/// Returns the `impact` of an event in words.
pub(super) fn impact_of(event: &Value) -> Option<String> {
    let impact = AssetImpact::deserialize(&event["impact"]).ok()?;
    let (words, names) = (impact.words()?, impact.worst.iter().map(ToString::to_string).collect::<Vec<_>>());
    Some(if names.is_empty() { words } else { format!("{words}; worst: {}", names.join(", ")) })
}

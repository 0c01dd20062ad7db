//! Formats events and heartbeats as single lines of JSON or human-readable text.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::json;
use super::style::{Style, Tone};
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::message::incidents::OtherSender;
use crate::message::{ActiveAlert, Event, Heartbeat, State, Status};
use crate::publish::event::Outgoing;

/// An event as printed by `replay` and `listen`.
#[derive(Serialize)]
struct EventLine<'a, E> {
    at: &'a str,
    subject: &'a str,
    headers: BTreeMap<&'a str, &'a str>,
    event: E,
}

/// Returns an event as one line of JSON.
pub(crate) fn as_json(outgoing: &Outgoing) -> Result<String, serde_json::Error> {
    let Outgoing { subject, event, .. } = outgoing;
    let headers = outgoing.header_pairs().collect();
    json::document(&EventLine { at: &event.timestamp, subject, headers, event }, false)
}

/// Returns a received event as one line of JSON. It is passed on unchanged, including fields that this
/// version does not know.
pub(crate) fn heard_as_json(subject: &str, raw: &[u8], event: &Event) -> Result<String, serde_json::Error> {
    let headers = event.headers(subject);
    let headers = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let raw: Option<serde_json::Value> = serde_json::from_slice(raw).ok();
    json::document(&EventLine { at: &event.timestamp, subject, headers, event: raw }, false)
}

/// Returns a heartbeat as a line:
/// `2026-11-22T20:43:42.300Z OK       heartbeat ok: 3 of 3 servers responded; …`
pub(crate) fn heartbeat_as_text(heartbeat: &Heartbeat, style: Style) -> String {
    let (word, tone) = match heartbeat.status {
        Status::Ok => ("OK", Tone::Good),
        Status::Alerting => ("ALERTING", Tone::Warning),
        Status::Unknown => ("UNKNOWN", Tone::Unknown),
    };
    format!(
        "{} {} heartbeat {}: {}\n",
        style.paint(Tone::Faint, &printable(&heartbeat.timestamp)),
        style.paint(tone, &format!("{word:<8}")),
        printable(&heartbeat.monitor.name),
        printable(&heartbeat.summary),
    )
}

/// Describes a heartbeat: its time, the watcher that sent it, and its summary.
pub(crate) fn watched_by(heartbeat: &Heartbeat) -> String {
    let others = match heartbeat.watchers {
        0 | 1 => String::new(),
        more => format!(" ({more} watchers running)"),
    };
    let Heartbeat { timestamp, monitor, summary, .. } = heartbeat;
    format!("last heartbeat at {timestamp} from {}{others}: {summary}", monitor.name)
}

/// Returns an event as a line:
/// `2026-11-22T20:43:42.300Z CRITICAL firing    META_001 default s3  s3 is offline …`
pub(crate) fn as_text(event: &Event, style: Style) -> String {
    let status = super::Status::of_event(event);
    incident_as_text(&event.timestamp, &ActiveAlert::reported_by(event), &event.summary, status, style)
}

/// Formats an incident whose event was missed, and that is known only from a heartbeat:
/// `2026-11-22T20:43:42.300Z CRITICAL firing    META_001 default s3  since …`
pub(crate) fn missed_as_text(at: &str, incident: &ActiveAlert, style: Style) -> String {
    let news = match (incident.state, &incident.summary) {
        (State::Resolved, _) => "resolved".to_owned(),
        (State::Suspected | State::Firing, None) => format!("since {}", incident.since),
        (State::Suspected | State::Firing, Some(summary)) => {
            format!("{summary} Open since {}", incident.since)
        }
    };
    let description = format!("{news}, according to the heartbeat (the event was missed)");
    let status = super::Status::of_incident(incident.state, incident.severity);
    incident_as_text(at, incident, &description, status, style)
}

/// Formats an incident that is known only from a heartbeat as one line of JSON.
pub(crate) fn missed_as_json(
    at: &str,
    subject: &str,
    incident: &ActiveAlert,
) -> Result<String, serde_json::Error> {
    json::document(&serde_json::json!({ "at": at, "subject": subject, "incident": incident }), false)
}

/// Returns ` (system …)`, or nothing if the system is not known.
pub(crate) fn of_system(system: Option<&str>) -> String {
    system.map_or_default(|system| format!(" (system {})", printable(system)))
}

/// Returns the warning that no heartbeat has arrived for `lasted`. `since` is the time of the last heartbeat,
/// if any.
pub(crate) fn quiet(system: Option<&str>, since: Option<Stamp>, lasted: Duration) -> String {
    let (of, lasted) = (of_system(system), lasted.as_secs());
    match since {
        Some(since) => format!(
            "no heartbeat for {lasted} s (the last was at {since}). Either no watcher is running, or its \
             heartbeats are not reaching this subscriber{of}"
        ),
        None => format!(
            "no heartbeat for {lasted} s since subscribing. Either no watcher is running, its heartbeats \
             are not reaching this subscriber, or its --interval is longer"
        ),
    }
}

/// Returns the message that heartbeats have resumed. `formerly` is the previous system ID, if it has changed.
pub(crate) fn back_again(system: Option<&str>, formerly: Option<&str>) -> String {
    let formerly = formerly.map_or_default(|id| format!(", formerly {}", printable(id)));
    format!("heartbeats have resumed{}{formerly}", of_system(system))
}

/// Returns the warning that another system, or a second active watcher, publishes on the same subjects.
pub(crate) fn other_sender(other_sender: &OtherSender) -> String {
    match other_sender {
        OtherSender::System { system, other } => {
            let name = |system: &Option<String>| {
                let named = system.as_ref().map(|system| format!("system {}", printable(system)));
                named.unwrap_or_else(|| "an unnamed system".to_owned())
            };
            format!(
                "receiving heartbeats from both {} and {}. Each can resolve only its own alerts. \
                 Give each system its own --prefix to tell their alerts apart",
                name(system),
                name(other)
            )
        }
        OtherSender::Watcher { names: [one, other] } => format!(
            "the watchers {} and {} are both active for the same system and cannot reach each other. Each \
             can resolve only its own alerts. Let them communicate or, if they monitor different systems, \
             give each its own --system name",
            printable(one),
            printable(other)
        ),
    }
}

fn incident_as_text(
    at: &str,
    incident: &ActiveAlert,
    description: &str,
    status: super::Status,
    style: Style,
) -> String {
    let peer =
        if incident.peer.is_some() { format!(" {}", printable(&incident.name)) } else { String::new() };
    format!(
        "{} {} {:<9} {} {}{peer}  {}\n",
        style.paint(Tone::Faint, &printable(at)),
        style.paint(status, &format!("{:<8}", status.as_str())),
        incident.state.as_str(),
        printable(&incident.check),
        printable(&incident.group),
        printable(description),
    )
}

//! A waiting document in words for people, and as the bodies that Slack and PagerDuty take.
//!
//! Queues hold the documents of a plain webhook. Other bodies are made from them for each post, so the state
//! file holds no routing key, and a corrected template also applies to what waits.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::notice::{QUIET, QUIET_ADVICE, QUIET_TYPE, advised, impact_of};
use crate::advice::Advice;
use crate::name::{printable, shortened};

/// The longest name and the longest `dedup_key` of PagerDuty, in bytes.
const NAME_MAX: usize = 255;
/// The longest sentence and the longest `summary` of PagerDuty.
const SENTENCE_MAX: usize = 1_024;
/// The longest text of a section in Slack.
const SECTION_MAX: usize = 3_000;
/// The most reasons, and the most advice.
const SENTENCES_MAX: usize = 8;

/// What every kind of document says. Each text is printable, and empty if it is not known.
#[derive(Debug, Serialize)]
pub(crate) struct Message {
    id: String,
    incident: String,
    state: String,
    severity: String,
    /// `critical`, `warning`, `suspected` or `resolved`.
    status: String,
    check: String,
    system: String,
    group: String,
    peer: String,
    since: String,
    summary: String,
    cause: String,
    because: Vec<String>,
    impact: String,
    advice: Vec<String>,
    /// The status and the summary.
    headline: String,
    /// Everything else, as lines.
    details: Vec<String>,
    /// The document itself.
    event: Value,
}

impl Message {
    pub(crate) fn of(document: &str) -> Self {
        let event: Value = serde_json::from_str(document).unwrap_or_default();
        let sentence = |text: &str| shortened(&printable(text), SENTENCE_MAX);
        let first = |paths: &[&str], otherwise: &str| {
            let found = paths.iter().find_map(|path| event.pointer(path)?.as_str());
            shortened(&printable(found.unwrap_or(otherwise)), NAME_MAX)
        };
        let list = |path: &str| {
            event.pointer(path).and_then(Value::as_array).into_iter().flatten().take(SENTENCES_MAX)
        };
        let (state, severity) = (first(&["/state"], "firing"), first(&["/severity"], "critical"));
        let status = if state == "firing" { severity.clone() } else { state.clone() };
        let summary = sentence(event["summary"].as_str().unwrap_or_default());
        let advice = list("/advice").filter_map(|advice| Advice::deserialize(advice).ok());
        let mut message = Self {
            id: first(&["/id"], ""),
            incident: first(&["/incident", "/id"], ""),
            check: first(&["/check"], "test"),
            system: first(&["/system"], ""),
            group: first(&["/group/name", "/group"], ""),
            peer: if event["peer"].is_null() {
                String::new()
            } else {
                first(&["/peer/name", "/peer/id", "/name"], "")
            },
            since: first(&["/since"], ""),
            cause: first(&["/cause/kind"], ""),
            because: list("/cause/because").filter_map(Value::as_str).map(sentence).collect(),
            impact: sentence(&impact_of(&event).unwrap_or_default()),
            advice: advice.map(|advice| sentence(&advised(&advice))).collect(),
            headline: sentence(&format!("{}: {summary}", status.to_uppercase())),
            details: Vec::new(),
            state,
            severity,
            status,
            summary,
            event,
        };
        if message.event["type"] == QUIET_TYPE {
            (message.check, message.incident) = (QUIET.to_owned(), format!("quiet.{}", message.system));
            message.advice.extend((message.state != "resolved").then(|| QUIET_ADVICE.to_owned()));
        }
        message.details = message.lines();
        message
    }

    fn lines(&self) -> Vec<String> {
        let labelled = |(label, text): (&str, &String)| (!text.is_empty()).then(|| format!("{label}{text}"));
        let place =
            [("", &self.check), ("group ", &self.group), ("system ", &self.system), ("since ", &self.since)];
        let place = place.into_iter().filter_map(labelled).collect::<Vec<_>>().join(", ");
        let because = shortened(&self.because.join("; "), SENTENCE_MAX);
        let facts = [("", &place), ("Impact: ", &self.impact), ("Because: ", &because)];
        facts
            .into_iter()
            .chain(self.advice.iter().map(|advice| ("To do: ", advice)))
            .filter_map(labelled)
            .collect()
    }

    /// Returns the body for an incoming webhook of Slack. It is plain text, so no name mentions or links.
    pub(crate) fn for_slack(&self) -> String {
        let escaped = |text: &str| {
            shortened(&text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"), SECTION_MAX)
        };
        let section = |text: &str| json!({"type": "section", "text": {"type": "plain_text", "text": escaped(text), "emoji": false}});
        let blocks = [section(&self.headline), section(&self.details.join("\n"))];
        let body = json!({
            "text": escaped(&self.headline), "blocks": blocks,
            "mrkdwn": false, "parse": "none", "unfurl_links": false, "unfurl_media": false,
        });
        body.to_string()
    }

    /// Returns the body for the Events API v2 of PagerDuty.
    pub(crate) fn for_pagerduty(&self, routing_key: &str) -> String {
        let key = shortened(&format!("metawatch.{}", self.incident), NAME_MAX);
        let mut body = json!({"routing_key": routing_key, "dedup_key": key, "event_action": "resolve"});
        if self.state != "resolved" {
            let first = |texts: [&str; 3]| {
                texts.into_iter().find(|text| !text.is_empty()).unwrap_or("metawatch").to_owned()
            };
            (body["event_action"], body["client"]) = ("trigger".into(), "metawatch".into());
            body["payload"] = json!({
                "summary": first([&self.summary, &self.check, &self.id]),
                "source": first([&self.peer, &self.group, &self.system]),
                "severity": self.severity, "class": self.check,
                "custom_details": {
                    "system": self.system, "group": self.group, "since": self.since, "impact": self.impact,
                    "cause": self.cause, "because": self.because, "advice": self.advice,
                },
            });
        }
        body.to_string()
    }
}

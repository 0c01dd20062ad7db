//! Renders a notification as readable text, and as request bodies for Slack and PagerDuty.
//!
//! A notification is queued as a *document*: the JSON body that a plain webhook would get. Other bodies are
//! rendered from it for each post, so the state file contains no PagerDuty routing key, and a corrected
//! template also applies to queued events.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::base::name::{printable, shortened};
use crate::base::rejection::Rejection;
use crate::decide::asset_text::describe_asset_counts;
use crate::message::{Advice, AssetImpact};
use crate::publish::event::explain_command;
use crate::publish::event::summary_parts::{HEADLINE_MAX, clipped};

/// The name of the alert that fires when the heartbeats stop.
pub(super) const QUIET: &str = "MetawatchQuiet";
pub(super) const QUIET_ADVICE: &str = "check that the NATS servers and the watchers are running, and that the \
    forwarder can reach NATS. Also look for stalled storage on the servers, and for rejected credentials in the \
    watchers' logs. If most servers have disabled JetStream, read `metawatch explain meta-log` before you restart any";
/// The `type` values of the webhook bodies that the forwarder creates itself, as opposed to the watchers'
/// alert events.
pub(super) const INCIDENT_TYPE: &str = "io.metawatch.forward.v1.incident";
pub(super) const QUIET_TYPE: &str = "io.metawatch.forward.v1.quiet";
pub(super) const TEST_TYPE: &str = "io.metawatch.forward.v1.test";

/// The maximum length of a name, and of PagerDuty's `dedup_key`, in bytes.
const NAME_MAX: usize = 255;
/// The maximum length of a summary, a reason or a piece of advice, in bytes.
const SENTENCE_MAX: usize = 1_024;
/// The longest text of a section in Slack.
const SECTION_MAX: usize = 3_000;
/// The maximum number of entries in `because` and in `advice`.
const SENTENCES_MAX: usize = 8;

/// The fields that all kinds of notification have in common, which are also the variables of a webhook
/// template. Each text is printable, and empty if unknown.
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
    pub(super) summary: String,
    /// The long form of the summary.
    pub(super) description: String,
    cause: String,
    because: Vec<String>,
    /// The streams and consumers that are down or degraded, as one line.
    pub(super) impact: String,
    down: String,
    /// The streams and consumers that depend on a stuck server.
    may_be_down: String,
    degraded: String,
    /// Whether the impact is only the view from one side of a partition, so that the streams may work on the
    /// other side.
    #[serde(skip)]
    is_local: bool,
    advice: Vec<String>,
    /// The `metawatch explain` command for an open alert.
    pub(super) explain: String,
    /// The first line of a chat message, such as `CRITICAL: prod: s3 crashed.`
    headline: String,
    /// The lines of text below the headline.
    details: Vec<String>,
    /// The notification's JSON body, as a plain webhook would get it.
    event: Value,
}

impl Message {
    pub(crate) fn of(document: &str) -> Self {
        Self::new(document, false)
    }

    /// Parses a notification's JSON body. `is_over` means that its incident has resolved since the
    /// notification was created.
    pub(crate) fn new(document: &str, is_over: bool) -> Self {
        let event: Value = serde_json::from_str(document).unwrap_or_default();
        let sentence = |text: &str| shortened(&printable(text), SENTENCE_MAX);
        let first = |paths: &[&str], otherwise: &str| {
            let found = paths.iter().find_map(|path| event.pointer(path)?.as_str());
            shortened(&printable(found.unwrap_or(otherwise)), NAME_MAX)
        };
        let list = |path: &str| {
            event.pointer(path).and_then(Value::as_array).into_iter().flatten().take(SENTENCES_MAX)
        };
        let state = if is_over { "resolved".to_owned() } else { first(&["/state"], "firing") };
        let severity = first(&["/severity"], "critical");
        let status = if state == "firing" { severity.clone() } else { state.clone() };
        // Watchers up to 0.2.0 send a long summary and no description, so a summary that must be truncated
        // also serves as the description.
        let whole = sentence(event["summary"].as_str().unwrap_or_default());
        let summary = if is_over { already_over_summary(&whole) } else { clipped(&whole, HEADLINE_MAX) };
        let headline = format!("{}: {summary}", status.to_uppercase());
        let is_truncated = headline.chars().count() > HEADLINE_MAX;
        let description = event["description"].as_str().map(sentence).or(is_truncated.then_some(whole));
        // Prefer `local_impact`, the impact as seen from one side of a partition. Watchers of 0.4.0 omit
        // `impact` when they send it.
        let is_local = !event["local_impact"].is_null();
        let assets_in = |field| affected(&event, field).map(|assets| sentence(&assets));
        let [down, degraded] = assets_in(if is_local { "local_impact" } else { "impact" });
        let [may_be_down, _] = assets_in("possible_impact");
        let down_label = if is_local { "down from here: " } else { "down: " };
        let impact = [(down_label, &down), ("may be down: ", &may_be_down), ("degraded: ", &degraded)];
        let advice: Vec<Advice> = list("/advice")
            .filter(|_| state != "resolved" || is_removal(&event))
            .filter_map(|advice| Advice::deserialize(advice).ok())
            .collect();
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
            impact: sentence(&labelled(&impact).join("; ")),
            description: description.unwrap_or_default(),
            explain: String::new(),
            advice: advice.iter().map(|advice| sentence(&advice_text(advice))).collect(),
            headline: clipped(&headline, HEADLINE_MAX),
            details: Vec::new(),
            state,
            severity,
            status,
            summary,
            down,
            may_be_down,
            degraded,
            is_local,
            event,
        };
        if message.event["type"] == QUIET_TYPE {
            (message.check, message.incident) = (QUIET.to_owned(), format!("quiet.{}", message.system));
            let rejection = serde_json::from_value(message.event["credentials_rejected"].clone());
            let advice = rejection.map_or(QUIET_ADVICE, Rejection::advice);
            message.advice.extend((message.state != "resolved").then(|| advice.to_owned()));
        }
        if message.state != "resolved" && message.event["type"] != TEST_TYPE {
            message.explain = explain_command(&message.check, Some(message.topic()));
        }
        message.details = message.lines(is_over, advice.first().is_some_and(Advice::is_warning));
        message
    }

    /// Whether this message duplicates `earlier`: the outage, headline, unavailable streams and advice are
    /// all the same.
    pub(super) fn repeats(&self, earlier: &Self) -> bool {
        self.headline == earlier.headline
            && self.down == earlier.down
            && self.advice == earlier.advice
            && self.event["flaps"] == earlier.event["flaps"]
    }

    /// Returns the runbook topic for this alert. The topic can't always be derived from the event's `cause`,
    /// so the `explain` field is read too.
    fn topic(&self) -> &str {
        let command = explain_command(&self.check, None);
        let own = self.event["explain"].as_str().and_then(|it| it.strip_prefix(&command)?.strip_prefix(' '));
        own.filter(|topic| topic.chars().all(|it| it.is_ascii_lowercase() || it == '_'))
            .unwrap_or(&self.cause)
    }

    /// Returns the lines below the headline. The advice comes last, because it can be so long that a chat
    /// truncates it. If it begins with a warning against data loss, that line comes first for the same reason.
    fn lines(&self, is_over: bool, has_warning: bool) -> Vec<String> {
        let place = [
            ("", &self.check),
            ("group ", &self.group),
            ("system ", &self.system),
            ("started ", &self.since),
        ];
        let description = self.description.to_lowercase();
        let is_described = self.because.iter().all(|reason| description.contains(&reason.to_lowercase()));
        let because =
            if is_described { String::new() } else { shortened(&self.because.join("; "), SENTENCE_MAX) };
        let [down, may_be_down, degraded, then] = if is_over {
            ["Was down: ", "May have been down: ", "Was degraded: ", "At that time: "]
        } else {
            [if self.is_local { "Down from here: " } else { "Down: " }, "May be down: ", "Degraded: ", ""]
        };
        let facts = labelled(&[
            (down, &self.down),
            (may_be_down, &self.may_be_down),
            (degraded, &self.degraded),
            (then, &self.description),
            ("Because: ", &because),
            ("", &labelled(&place).join(", ")),
            ("Help: ", &self.explain),
        ]);
        let mut steps = self.advice.iter().map(|advice| format!("To do: {advice}"));
        let warning = if has_warning { steps.next() } else { None };
        warning.into_iter().chain(facts).chain(steps).collect()
    }

    /// Returns the body for a Slack incoming webhook. It is plain text, so that a name can't turn into a
    /// mention or a link.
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
        let is_open = self.state != "resolved";
        if is_open {
            (body["event_action"], body["client"]) = ("trigger".into(), "metawatch".into());
        }
        // The warning about a removal travels in the resolution, because another trigger would page again if a
        // second forwarder had already resolved the incident.
        if is_open || is_removal(&self.event) {
            let first = |texts: [&str; 3]| {
                texts.into_iter().find(|text| !text.is_empty()).unwrap_or("metawatch").to_owned()
            };
            body["payload"] = json!({
                "summary": first([&self.summary, &self.check, &self.id]),
                "source": first([&self.peer, &self.group, &self.system]),
                "severity": self.severity, "class": self.check,
                "custom_details": {
                    "system": self.system, "group": self.group, "since": self.since, "impact": self.impact,
                    "cause": self.cause, "because": self.because, "advice": self.advice,
                    "description": self.description, "down": self.down, "degraded": self.degraded,
                    "explain": self.explain,
                },
            });
        }
        body.to_string()
    }
}

/// Whether an event resolves its alert because the peer was removed. Unlike a recovery, that comes with advice.
pub(super) fn is_removal(event: &Value) -> bool {
    event["state"] == "resolved" && event["reason"] == "removed"
}

pub(super) fn already_over_summary(summary: &str) -> String {
    clipped(&format!("already over: {summary}"), HEADLINE_MAX)
}

/// Returns the texts that are not empty, each after its label.
fn labelled(texts: &[(&str, &String)]) -> Vec<String> {
    texts.iter().filter(|(_, text)| !text.is_empty()).map(|(label, text)| format!("{label}{text}")).collect()
}

pub(super) fn advice_text(advice: &Advice) -> String {
    let action = printable(&advice.action);
    advice
        .command
        .as_ref()
        .map_or_else(|| action.to_string(), |command| format!("{action}: {}", printable(command)))
}

/// Describes the unavailable assets and the degraded assets in one of an event's impact fields, as in
/// `3 streams (APP/LOGS, APP/JOBS, …)`. A description is empty if there are no such assets.
fn affected(event: &Value, field: &str) -> [String; 2] {
    // Omit the impact from a resolution. Right after a recovery, healthy streams look down because they are
    // still electing a leader.
    if event["state"] == "resolved" {
        return Default::default();
    }
    let Ok(AssetImpact { streams, consumers, complete, worst, .. }) = AssetImpact::deserialize(&event[field])
    else {
        return Default::default();
    };
    let (down, degraded): (Vec<_>, Vec<_>) = worst.iter().partition(|asset| asset.is_unavailable());
    let kinds = [
        (streams.unavailable, consumers.unavailable, down),
        (streams.no_margin, consumers.no_margin, degraded),
    ];
    kinds.map(|(streams, consumers, named)| {
        let Some(counts) = describe_asset_counts(streams, consumers) else { return String::new() };
        let names: Vec<String> = named.iter().map(ToString::to_string).collect();
        let more = if streams.saturating_add(consumers) > names.len() as u64 { ", …" } else { "" };
        let names = if names.is_empty() { String::new() } else { format!(" ({}{more})", names.join(", ")) };
        format!("{}{counts}{names}", if complete { "" } else { "at least " })
    })
}

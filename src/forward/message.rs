//! Renders a notification as readable text, and as request bodies for Slack and PagerDuty.

use serde::{Serialize, Serializer};
use serde_json::json;

use super::document::{Content, Document, EventFields, Impact, IncidentChange, OwnAlert, QuorumResolution};
use crate::base::code;
use crate::base::text::{printable, shortened};
use crate::decide::advice::for_all_down;
use crate::decide::asset_text::describe_asset_counts;
use crate::message::{Advice, AssetImpact, Severity, State};
use crate::present::runbook::RunbookUrl;
use crate::publish::event::explain_command;
use crate::publish::event::summary_parts::{HEADLINE_MAX, clipped};

/// The name of the alert that fires when the heartbeats stop.
pub(super) const QUIET: &str = "MetawatchQuiet";
const QUIET_ADVICE: &str = "check that the NATS servers and the watchers are running, and that the \
    forwarder can reach NATS. Also look for stalled storage on the servers, and for rejected credentials in the \
    watchers' logs. If most servers have disabled JetStream, read `metawatch explain meta-log` before you restart any";

const LINK_TEXT: &str = "Open the runbook entry";

/// The maximum length of a name, and of PagerDuty's `dedup_key`, in bytes.
const NAME_MAX: usize = 255;
/// The maximum length of a summary, a reason or a piece of advice, in bytes.
const SENTENCE_MAX: usize = 1_024;
/// The longest text of a section in Slack.
const SECTION_MAX: usize = 3_000;
/// The maximum number of entries in `because` and in `advice`.
const SENTENCES_MAX: usize = 8;

/// Returns the steps for `MetawatchQuiet`. `removed` are the servers that were removed from their meta group.
pub(super) fn quiet_advice(removed: &[String]) -> Vec<String> {
    vec![QUIET_ADVICE.to_owned(), for_all_down(&removed.iter().cloned().collect())]
}

/// The fields that all kinds of notification have in common, which are also the variables of a webhook
/// template. Each text is printable, and empty if unknown.
#[derive(Debug, Serialize)]
pub(crate) struct Message {
    id: String,
    incident: String,
    state: State,
    severity: Severity,
    /// `critical`, `warning`, `suspected` or `resolved`.
    status: &'static str,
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
    /// For an open alert: its check and the section of the runbook entry, separated by a space.
    #[serde(skip)]
    pub(super) topic: String,
    /// The link to the runbook entry that `explain` prints.
    runbook_url: String,
    /// The first line of a chat message, such as `CRITICAL: prod: s3 crashed.`
    headline: String,
    /// The lines of text below the headline.
    details: Vec<String>,
    /// The whole document. Only a template needs it as a JSON value.
    #[serde(rename = "event", serialize_with = "as_value")]
    document: Document,
}

impl Message {
    /// Renders a document. `is_over` means that its incident has resolved since the notification was created.
    pub(crate) fn new(document: &Document, is_over: bool) -> Self {
        let basic =
            |id, state, severity, summary| Self::basic(document, id, state, severity, summary, is_over);
        let own = |alert: &OwnAlert| Self {
            since: name(&alert.since),
            system: name(alert.system.as_deref().unwrap_or_default()),
            ..Self::basic(document, &alert.id, alert.state, alert.severity, &alert.summary, is_over)
        };
        let mut message = match &*document.content {
            Content::Event(event) | Content::Unknown(event) => {
                let state = event.state.unwrap_or(State::Firing);
                let severity = event.severity.unwrap_or(Severity::Critical);
                basic(&event.id, state, severity, &event.summary).with_event(event)
            }
            Content::Incident(IncidentChange { id, summary, incident, system, .. }) => Self {
                incident: name(&incident.incident),
                check: name(&incident.check),
                system: name(system.as_deref().unwrap_or_default()),
                group: name(&incident.group),
                peer: name(if incident.peer.is_some() { &incident.name } else { "" }),
                since: name(&incident.since),
                ..basic(id, incident.state, incident.severity, summary)
            },
            Content::Quiet(alert) => {
                let message = own(alert);
                let advice = match alert.credentials_rejected {
                    _ if !message.is_open() => Vec::new(),
                    Some(rejection) => vec![rejection.advice().to_owned()],
                    None => quiet_advice(&alert.removed),
                };
                Self {
                    incident: format!("quiet.{}", message.system),
                    check: QUIET.to_owned(),
                    advice,
                    ..message
                }
            }
            Content::Test(alert) => own(alert),
            Content::QuorumResolution(QuorumResolution { check, id, incident, state, summary }) => Self {
                incident: name(incident),
                check: name(check),
                ..basic(id, *state, Severity::Critical, summary)
            },
        };
        if message.is_open() {
            // A test has a link too, which shows whether the receivers accept it and whether it can be opened.
            let check = if matches!(*document.content, Content::Test(_)) {
                code::METAWATCH_000
            } else {
                &message.check
            };
            let section = document.event().and_then(EventFields::topic).unwrap_or(&message.cause);
            (message.explain, message.topic) =
                (explain_command(check, Some(section)), format!("{check} {section}"));
        }
        message.details = message.lines(is_over);
        message
    }

    /// Adds the link to the runbook, if the alert is open.
    pub(crate) fn with_link(self, base: Option<&RunbookUrl>) -> Self {
        Self {
            runbook_url: base.and_then(|base| base.link(&self.topic, &self.incident)).unwrap_or_default(),
            ..self
        }
    }

    /// Creates a message from the fields that every kind of document has.
    fn basic(
        document: &Document,
        id: &str,
        state: State,
        severity: Severity,
        summary: &str,
        is_over: bool,
    ) -> Self {
        let state = if is_over { State::Resolved } else { state };
        let status = if state == State::Firing { severity.as_str() } else { state.as_str() };
        // Watchers up to 0.2.0 send a long summary and no description, so a summary that must be truncated
        // also serves as the description.
        let whole = sentence(summary);
        let summary = if is_over { already_over_summary(&whole) } else { clipped(&whole, HEADLINE_MAX) };
        let headline = format!("{}: {summary}", status.to_uppercase());
        let is_truncated = headline.chars().count() > HEADLINE_MAX;
        Self {
            id: name(id),
            incident: name(id),
            state,
            severity,
            status,
            check: "test".to_owned(),
            system: String::new(),
            group: String::new(),
            peer: String::new(),
            since: String::new(),
            summary,
            description: if is_truncated { whole } else { String::new() },
            cause: String::new(),
            because: Vec::new(),
            impact: String::new(),
            down: String::new(),
            may_be_down: String::new(),
            degraded: String::new(),
            is_local: false,
            advice: Vec::new(),
            explain: String::new(),
            topic: String::new(),
            runbook_url: String::new(),
            headline: clipped(&headline, HEADLINE_MAX),
            details: Vec::new(),
            document: document.clone(),
        }
    }

    fn with_event(self, event: &EventFields) -> Self {
        // Omit the impact from a resolution. Right after a recovery, healthy streams look down because they
        // are still electing a leader.
        let assets_in = |impact: &Option<Impact>| match impact {
            Some(Impact(Some(impact))) if event.state != Some(State::Resolved) => affected(impact),
            Some(_) | None => Default::default(),
        };
        // Prefer `local_impact`, the impact as seen from one side of a partition. Watchers of 0.4.0 omit
        // `impact` when they send it.
        let is_local = event.local_impact.is_some();
        let [down, degraded] = assets_in(if is_local { &event.local_impact } else { &event.impact });
        let [may_be_down, _] = assets_in(&event.possible_impact);
        let down_label = if is_local { "down from here: " } else { "down: " };
        let impact = [(down_label, &down), ("may be down: ", &may_be_down), ("degraded: ", &degraded)];
        let advice = event.advice.iter().take(SENTENCES_MAX).filter(|_| self.is_open() || event.is_removal());
        Self {
            advice: advice.map(|advice| sentence(&advice_text(advice))).collect(),
            incident: event.incident.as_deref().map_or(self.incident, name),
            check: event.check.as_deref().map_or(self.check, name),
            system: name(&event.system),
            group: name(event.group.name_or_id()),
            peer: name(event.peer.name_or_id()),
            since: name(&event.since),
            description: event.description.as_deref().map_or(self.description, sentence),
            cause: name(&event.cause.kind),
            because: event.cause.because.iter().take(SENTENCES_MAX).map(|text| sentence(text)).collect(),
            impact: sentence(&labelled(&impact).join("; ")),
            down,
            may_be_down,
            degraded,
            is_local,
            ..self
        }
    }

    fn is_open(&self) -> bool {
        self.state != State::Resolved
    }

    /// Whether this message duplicates `earlier`: the outage, headline, unavailable streams and advice are
    /// all the same.
    pub(super) fn repeats(&self, earlier: &Self) -> bool {
        let flaps = |message: &Self| message.document.event().and_then(|event| event.flaps);
        self.headline == earlier.headline
            && self.down == earlier.down
            && self.advice == earlier.advice
            && flaps(self) == flaps(earlier)
    }

    /// Returns the lines below the headline. The advice comes last, because it can be so long that a chat
    /// truncates it. If it begins with a warning against data loss, that line comes first for the same reason.
    fn lines(&self, is_over: bool) -> Vec<String> {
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
        let first = self.document.event().and_then(|event| event.advice.first());
        let warning = if first.is_some_and(Advice::is_warning) { steps.next() } else { None };
        warning.into_iter().chain(facts).chain(steps).collect()
    }

    /// Returns the body for a Slack incoming webhook. Except for our own link, it is plain text, so that a name
    /// can't turn into a mention or a link.
    pub(crate) fn for_slack(&self) -> String {
        let escaped = |text: &str| {
            shortened(&text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"), SECTION_MAX)
        };
        let section = |text: &str| json!({"type": "section", "text": {"type": "plain_text", "text": escaped(text), "emoji": false}});
        let mut blocks = vec![section(&self.headline), section(&self.details.join("\n"))];
        if !self.runbook_url.is_empty() {
            // A button would make Slack call the app's interactivity URL, which an incoming webhook doesn't have.
            let link = format!("<{}|{LINK_TEXT}>", self.runbook_url);
            blocks
                .push(json!({"type": "section", "text": {"type": "mrkdwn", "text": link, "verbatim": true}}));
        }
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
        let is_open = self.is_open();
        if is_open {
            (body["event_action"], body["client"]) = ("trigger".into(), "metawatch".into());
        }
        if !self.runbook_url.is_empty() {
            body["links"] = json!([{"href": self.runbook_url, "text": LINK_TEXT}]);
        }
        // The warning about a removal travels in the resolution, because another trigger would page again if a
        // second forwarder had already resolved the incident.
        if is_open || self.document.is_removal() {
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

fn as_value<S: Serializer>(document: &Document, serializer: S) -> Result<S::Ok, S::Error> {
    document.to_value().serialize(serializer)
}

fn name(text: &str) -> String {
    shortened(&printable(text), NAME_MAX)
}

fn sentence(text: &str) -> String {
    shortened(&printable(text), SENTENCE_MAX)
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
    let Some(command) = &advice.command else { return action.into_owned() };
    format!("{action}: {}", printable(command))
}

/// Describes the unavailable assets and the degraded assets of an impact, as in
/// `3 streams (APP/LOGS, APP/JOBS, …)`. A description is empty if there are no such assets.
fn affected(impact: &AssetImpact) -> [String; 2] {
    let AssetImpact { streams, consumers, complete, worst, .. } = impact;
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
        sentence(&format!("{}{counts}{names}", if *complete { "" } else { "at least " }))
    })
}

//! A common representation of events and `check` findings, so that the same rules apply to both.

use serde_json::Value;

use crate::base::stamp::parse_wall_ns;
use crate::message::{Event, EventGroup, Evidence};

/// What one event or finding states about a peer or group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Statement {
    pub(crate) check: String,
    /// The peer's name and ID. Both are absent in a statement about a group.
    pub(crate) name: Option<String>,
    pub(crate) id: Option<String>,
    /// `firing`, `suspected` or `resolved`. A finding's verdict `fault` maps to `firing`, and `suspect` to
    /// `suspected`.
    pub(crate) state: String,
    pub(crate) reason: String,
    pub(crate) cause: String,
    pub(crate) summary: String,
    pub(crate) because: Vec<String>,
    /// The advised actions, each followed by its command.
    pub(crate) advice: Vec<String>,
    pub(crate) group: Option<EventGroup>,
    pub(crate) evidence: Option<Evidence>,
    /// When the peer last responded, and when the first evidence of the fault appeared.
    pub(crate) last_heard: Option<i64>,
    pub(crate) since: Option<i64>,
}

impl Statement {
    pub(crate) fn of_event(event: &Event) -> Self {
        let reason = serde_json::to_value(event.reason).expect("a reason");
        let command =
            |command: &Option<String>| command.as_ref().map_or(String::new(), |text| format!(": {text}"));
        Self {
            check: event.check.clone(),
            name: event.peer.as_ref().and_then(|peer| peer.name.clone()),
            id: event.peer.as_ref().map(|peer| peer.id.clone()),
            state: event.state.as_str().to_owned(),
            reason: reason.as_str().unwrap_or_default().to_owned(),
            cause: event.cause.as_ref().map_or(String::new(), |cause| cause.kind.to_string()),
            summary: event.summary.clone(),
            because: event.cause.iter().flat_map(|cause| cause.because.clone()).collect(),
            advice: event
                .advice
                .iter()
                .map(|advice| advice.action.clone() + &command(&advice.command))
                .collect(),
            group: Some(event.group.clone()),
            evidence: event.evidence.clone(),
            last_heard: event.peer.as_ref().and_then(|peer| parse_wall_ns(peer.last_heard.as_deref()?)),
            since: parse_wall_ns(&event.since),
        }
    }

    /// Returns the findings of a JSON report of `check`, each as a separate statement.
    pub(crate) fn of_report(report: &Value) -> Vec<Self> {
        let groups: Vec<&Value> = report["groups"].as_array().into_iter().flatten().collect();
        report["findings"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|finding| Self::of_finding(finding, &groups))
            .collect()
    }

    fn of_finding(finding: &Value, groups: &[&Value]) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let known = |value: &Value| value.as_str().map(str::to_owned);
        let group = groups.iter().find(|group| group["name"] == finding["group"]);
        let list = |value: &Value| -> Vec<Value> { value.as_array().cloned().unwrap_or_default() };
        let advice = |advice: &Value| match advice["command"].as_str() {
            Some(command) => format!("{}: {command}", text(&advice["do"])),
            None => text(&advice["do"]),
        };
        let state = match finding["verdict"].as_str().unwrap_or_default() {
            "fault" => "firing",
            "suspect" => "suspected",
            other => other,
        };
        Self {
            check: text(&finding["check"]),
            name: known(&finding["peer"]["name"]),
            id: known(&finding["peer"]["id"]),
            state: state.to_owned(),
            cause: text(&finding["cause"]["kind"]),
            summary: text(&finding["summary"]),
            because: list(&finding["cause"]["because"]).iter().map(text).collect(),
            advice: list(&finding["advice"]).iter().map(advice).collect(),
            group: group.map(|group| serde_json::from_value((*group).clone()).expect("numbers")),
            ..Self::default()
        }
    }

    /// Joins the summary, the reasons for the cause and the advice into one searchable text.
    pub(crate) fn text(&self) -> String {
        let parts = [self.summary.clone()].into_iter().chain(self.because.clone()).chain(self.advice.clone());
        parts.collect::<Vec<_>>().join(" | ")
    }

    /// Returns the domain and name of a server in this statement's group, for looking it up in `Truth`.
    pub(crate) fn server(&self, name: &str) -> (String, String) {
        let domain = self.group.as_ref().map_or(String::new(), |group| group.domain.clone());
        (domain, name.to_owned())
    }

    /// Whether the alert is firing and its summary says that the peer is offline or crashed.
    pub(crate) fn reports_offline(&self) -> bool {
        self.state == "firing" && [" is offline", " crashed"].iter().any(|it| self.summary.contains(it))
    }
}

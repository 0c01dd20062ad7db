//! The *document* of a notification: the JSON that a plain webhook gets, together with its parsed content.
//!
//! Queues and the state file hold documents, and all other bodies are rendered from them for each post. The
//! state file therefore contains no PagerDuty routing key, and a corrected template also applies to queued
//! events.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::base::if_known;
use crate::base::rejection::Rejection;
use crate::base::stamp::Stamp;
use crate::message::{ActiveAlert, Advice, AssetImpact, Event, Reason, Severity, State};

/// A notification's JSON and its content, which all receivers share. It is saved as the JSON text alone.
#[derive(Clone, Debug)]
pub(crate) struct Document {
    pub(super) json: Arc<str>,
    pub(super) content: Arc<Content>,
}

/// The kinds of document. The forwarder writes all of them itself, except for events.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(super) enum Content {
    /// A change of an incident that has no event, because it was inferred from heartbeats or the alert expired.
    #[serde(rename = "io.metawatch.forward.v1.incident")]
    Incident(IncidentChange),
    /// `MetawatchQuiet`, or its resolution.
    #[serde(rename = "io.metawatch.forward.v1.quiet")]
    Quiet(OwnAlert),
    #[serde(rename = "io.metawatch.forward.v1.test")]
    Test(OwnAlert),
    /// A watcher's event.
    #[serde(skip)]
    Event(EventFields),
    /// A stored document that is none of the other kinds, such as an event that this release would reject.
    #[serde(skip)]
    Unknown(EventFields),
    /// The resolution of a lost quorum whose incident we don't know. It has no `type`, because no webhook
    /// gets it.
    #[serde(untagged)]
    QuorumResolution(QuorumResolution),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct IncidentChange {
    pub(super) id: String,
    pub(super) timestamp: String,
    /// Empty in the oldest state files.
    #[serde(default)]
    pub(super) summary: String,
    #[serde(flatten)]
    pub(super) incident: ActiveAlert,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) quorum_incident: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) system: Option<String>,
}

/// An alert that the forwarder raises itself.
#[derive(Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OwnAlert {
    pub(super) id: String,
    pub(super) timestamp: String,
    pub(super) state: State,
    pub(super) severity: Severity,
    pub(super) summary: String,
    pub(super) since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) system: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub(super) credentials_rejected: Option<Rejection>,
    /// The servers that must not be started with their old stores.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) removed: Vec<String>,
}

impl Default for OwnAlert {
    fn default() -> Self {
        Self {
            id: String::new(),
            timestamp: String::new(),
            state: State::Firing,
            severity: Severity::Critical,
            summary: String::new(),
            since: String::new(),
            system: None,
            credentials_rejected: None,
            removed: Vec::new(),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QuorumResolution {
    pub(super) check: String,
    pub(super) id: String,
    pub(super) incident: String,
    pub(super) state: State,
    pub(super) summary: String,
}

/// The fields of an event that people get to see. They are read from the JSON, because an [`Event`] can't supply
/// them: it reads a newer watcher's cause as `unknown`, takes an invalid `local_impact` for an absent one, and
/// rejects a stored event that lacks a required field.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct EventFields {
    #[serde(deserialize_with = "if_known")]
    pub(super) id: String,
    #[serde(deserialize_with = "if_known")]
    pub(super) incident: Option<String>,
    #[serde(deserialize_with = "if_known")]
    pub(super) check: Option<String>,
    #[serde(deserialize_with = "if_known")]
    pub(super) state: Option<State>,
    #[serde(deserialize_with = "if_known")]
    pub(super) severity: Option<Severity>,
    #[serde(deserialize_with = "if_known")]
    pub(super) reason: Option<Reason>,
    #[serde(deserialize_with = "if_known")]
    pub(super) since: String,
    #[serde(deserialize_with = "if_known")]
    pub(super) flaps: Option<u32>,
    #[serde(deserialize_with = "if_known")]
    pub(super) system: String,
    #[serde(deserialize_with = "if_known")]
    pub(super) group: Named,
    #[serde(deserialize_with = "if_known")]
    pub(super) peer: Named,
    #[serde(deserialize_with = "if_known")]
    pub(super) summary: String,
    #[serde(deserialize_with = "if_known")]
    pub(super) description: Option<String>,
    #[serde(deserialize_with = "if_known")]
    pub(super) cause: CauseText,
    #[serde(deserialize_with = "if_known")]
    pub(super) advice: Vec<Advice>,
    #[serde(deserialize_with = "if_known")]
    explain: String,
    #[serde(deserialize_with = "if_known")]
    topic: Option<String>,
    pub(super) impact: Option<Impact>,
    pub(super) local_impact: Option<Impact>,
    pub(super) possible_impact: Option<Impact>,
}

/// A peer or a meta group.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Named {
    name: Option<String>,
    id: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CauseText {
    pub(super) kind: String,
    pub(super) because: Vec<String>,
}

/// An impact that is present in an event; `None` if it is invalid.
#[derive(Debug, Deserialize)]
pub(super) struct Impact(#[serde(deserialize_with = "if_known")] pub(super) Option<AssetImpact>);

impl Named {
    pub(super) fn name_or_id(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.id)
    }
}

impl EventFields {
    /// Returns the section of the runbook entry, if the event names a valid one.
    pub(super) fn topic(&self) -> Option<&str> {
        // The events that 2.0.0 and earlier have stored have it only as the fourth word of `explain`.
        let topic = self.topic.as_deref().or_else(|| self.explain.splitn(4, ' ').nth(3))?;
        topic.chars().all(|it| it.is_ascii_lowercase() || it == '_').then_some(topic)
    }

    /// Whether the event resolves its alert because the peer was removed. Unlike a recovery, that comes with
    /// advice.
    pub(super) fn is_removal(&self) -> bool {
        self.state == Some(State::Resolved) && self.reason == Some(Reason::Removed)
    }
}

impl Content {
    fn of(value: &Value) -> Self {
        Self::deserialize(value).unwrap_or_else(|_| {
            let fields = EventFields::deserialize(value).unwrap_or_default();
            if Event::deserialize(value).is_ok() { Self::Event(fields) } else { Self::Unknown(fields) }
        })
    }
}

impl Document {
    /// Writes one of the forwarder's own documents.
    pub(super) fn new(content: Content) -> Self {
        // Strings and numbers can always be serialized.
        Self { json: serde_json::to_string(&content).unwrap_or_default().into(), content: content.into() }
    }

    /// Creates the document of a watcher's event from its payload, which a webhook gets unchanged.
    pub(super) fn of_event(raw: &str) -> Self {
        Self {
            json: raw.into(),
            content: Content::Event(serde_json::from_str(raw).unwrap_or_default()).into(),
        }
    }

    /// Reads a document of any kind. This can't fail, because a queued notification must be delivered even if
    /// another release wrote it.
    pub(super) fn parse(json: &str) -> Self {
        Self {
            json: json.into(),
            content: Content::of(&serde_json::from_str(json).unwrap_or_default()).into(),
        }
    }

    /// Returns the whole document, including the fields that this release doesn't know.
    pub(super) fn to_value(&self) -> Value {
        serde_json::from_str(&self.json).unwrap_or_default()
    }

    pub(super) fn event(&self) -> Option<&EventFields> {
        match &*self.content {
            Content::Event(event) | Content::Unknown(event) => Some(event),
            Content::Incident(_) | Content::Quiet(_) | Content::Test(_) | Content::QuorumResolution(_) => {
                None
            }
        }
    }

    pub(super) fn is_removal(&self) -> bool {
        self.event().is_some_and(EventFields::is_removal)
    }

    /// Returns a copy in which one field is set.
    pub(super) fn with_field(&self, name: &str, text: &str) -> Self {
        let mut value = self.to_value();
        let Some(fields) = value.as_object_mut() else { return self.clone() };
        fields.insert(name.to_owned(), text.into());
        Self { json: value.to_string().into(), content: Content::of(&value).into() }
    }

    /// Appends the current time to `id`. Returns the new ID, and a copy of the document that has it.
    pub(super) fn with_unique_id(&self, id: &str, now: Stamp) -> (String, Self) {
        let id = format!("{id}.{}", now.wall_ns() / 1_000_000);
        let document = self.with_field("id", &id);
        (id, document)
    }
}

impl Serialize for Document {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.json)
    }
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|json| Self::parse(&json))
    }
}

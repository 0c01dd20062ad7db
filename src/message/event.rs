//! The alert event. It is a contract (version 1): fields are only ever added. Unknown values are absent.

use std::collections::BTreeMap;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};

use super::{
    Advice, AffectedAsset, AssetImpact, CatchUp, Cause, Diagnosis, Grounds, Measure, Reason, Severity, State,
};
use crate::base::if_known;
use crate::base::subject::subject_token;
use crate::base::text::printable;

/// The prefix of every alert event's `type`, which ends with the check's event name.
pub(crate) const EVENT_TYPE: &str = "io.metawatch.meta.alert.v1";
/// The default of `--prefix`.
pub const PREFIX: &str = "metawatch";
/// The highest valid `seq`. JSON parsers that use floating point can't represent higher numbers exactly.
pub(crate) const SEQ_MAX: u64 = (1 << 53) - 1;
/// The maximum length of a list in an event. Further entries are counted in `left_out`.
pub(crate) const LIST_MAX: usize = 16;
/// The maximum number of notes in an event or a heartbeat.
pub(crate) const NOTES_MAX: usize = 4;

/// The watcher that sent an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Monitor {
    /// The watcher's name, which is also the name of its NATS connection.
    pub name: String,
    /// The version of metawatch.
    pub version: String,
    /// The ID of the watcher's process, which changes at every restart.
    pub instance: String,
}

/// A change to an alert, published on `<prefix>.alert.<check>.<group>.<peer>.<state>`. A critical event is
/// also published with `critical` in place of `alert`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(title = "metawatch alert event", description = "A change to an alert (version 1).")]
#[non_exhaustive]
pub struct Event {
    /// `io.metawatch.meta.alert.v1.` followed by the event name of the check: `offline_replica`,
    /// `quorum_lost`, `leader_disagreement` …
    #[serde(rename = "type")]
    pub event_type: String,
    /// The incident ID and `seq`. A redelivered event has the same ID, so use it to detect duplicates.
    pub id: String,
    /// When the event was created (RFC 3339, UTC): at the end of a poll, or on the response to a follow-up
    /// request.
    pub timestamp: String,
    /// The code of the check, as in `META_001`.
    pub check: String,
    /// The title of the check.
    pub title: String,
    /// The category of the check.
    pub category: String,
    /// The alert's severity. A resolution has the severity of the alert that it resolves.
    pub severity: Severity,
    /// The current state of the alert.
    pub state: State,
    /// Why this event was sent.
    #[serde(deserialize_with = "any_reason")]
    pub reason: Reason,
    /// The ID of the incident. The incident reopens if its fault returns shortly after the resolution, so
    /// `resolved` may be followed by further events.
    pub incident: String,
    /// The event's sequence number within its incident. It starts at 1 and continues if the incident reopens.
    /// It has no gaps on the alert subjects, but the critical subjects carry only some of the events.
    pub seq: u64,
    /// When the first evidence was seen, by the watcher's clock. RFC 3339, UTC.
    pub since: String,
    /// How often the alert has reopened or paged again; absent if never.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub flaps: u32,
    /// The IDs of other incidents for the same fault, which another watcher opened while the two couldn't
    /// reach each other, or which paged earlier. They resolve together with this incident.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub merged: Vec<String>,
    /// What happened, on one line of at most 120 characters. It starts with the name of the system or
    /// cluster, and names the streams that are down. It can shorten server names and omit details to fit.
    /// It says "Don't restart or reload yet" if a server has disabled JetStream, most have an empty meta
    /// log, or the servers have deleted streams as orphans. It says "Don't restart yet" if a server cannot
    /// write, runs without its `cluster` block, or is down and would start with a version that can empty
    /// its R1 streams, and "Don't start or reconnect it" after a removal. A restart can cost data in other
    /// cases too.
    pub summary: String,
    /// The peer; absent for an alert about a whole group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<EventPeer>,
    /// The meta group.
    pub group: EventGroup,
    /// Why the alert fired: the servers report the fault, two independent signals agree, or the peer is stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<Grounds>,
    /// What the servers report about the peer; absent for alerts about a whole group, and for checks that use
    /// only the peer's own metrics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evidence: Option<Evidence>,
    /// The measured value and its limits; absent if the check has none.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub measure: Option<Measure>,
    /// The probable cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// The servers' responses to the follow-up requests for this alert; absent until they have responded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diagnosis: Vec<Diagnosis>,
    /// What to do next. A resolution has advice only if it reports that a server was removed, or still is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advice: Vec<Advice>,
    /// Up to four remarks about the poll, such as contradictions between the servers' replies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// How many entries were omitted from each truncated list, as in `{"missing":3}`; absent if none were.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub left_out: BTreeMap<String, u64>,
    /// The poll that caused the event or, for a diagnosis, the most recent poll.
    pub epoch: EventEpoch,
    /// The ID of the system, which is the name set with `--system`, or else an ID that the watchers
    /// generate. Absent in events of older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<String>,
    /// The watcher that sent the event.
    pub monitor: Monitor,
    // An event must still be forwarded if any of the following fields is invalid.
    /// A longer form of the summary, which adds how many more failures the group can tolerate, the servers'
    /// follow-up responses, and the degraded streams.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub description: Option<String>,
    /// The command that explains the check and what to do; absent once the alert is resolved.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub explain: Option<String>,
    /// The section of the check's runbook entry that `explain` names, which can be more specific than `cause.kind`.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub topic: Option<String>,
    /// The row of the check's rule table that gave the verdict, as in `crashed`.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub rule: Option<String>,
    /// How the group's offline peers affect its streams and consumers, in META_001 and META_006 events.
    /// Absent if the watcher has no inventory of them. An `updated` event follows when it has one, or when
    /// another peer fails.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub impact: Option<AssetImpact>,
    /// A copy of `impact`, present if the impact may apply only on the watcher's side. Servers that look
    /// offline may still be serving clients behind a partition, or in another cluster of a supercluster.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub local_impact: Option<AssetImpact>,
    /// The impact if no replica works on a peer that is running, but is stuck or has dropped out of the meta
    /// group. `impact` doesn't count those replicas, because they often keep working.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub possible_impact: Option<AssetImpact>,
    /// The incident ID of the lost quorum (META_006) that this alert is part of. Page only for the lost
    /// quorum. If the peer is still offline 10 seconds after the quorum returns, or its health is unknown
    /// for a minute, an event without this field follows.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub quorum_incident: Option<String>,
    /// Whether the replicas on a recovered peer have caught up; absent if the watcher has no inventory of
    /// the streams. If any were behind or missing, a second `resolved` event follows when they have caught
    /// up, provided that the watcher sees a quorum, the peer doesn't fail again, and it takes less than a
    /// day.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub catch_up: Option<CatchUp>,
    /// The time of the first `resolved` event. Present only in the second one, which reports that the
    /// peer's replicas have caught up. Don't resolve anything for such an event, because another watcher
    /// may have reopened the incident in the meantime.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub recovered_at: Option<String>,
    /// When the outage really ended. Present only in the resolution of an alert that was kept open in case
    /// its fault returned.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub well_since: Option<String>,
    /// Whether the peer's server process outlived the lost quorum that its alert was part of, so that it may only
    /// have been unreachable from the watcher. Present only in such a peer's resolution.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", deserialize_with = "if_known")]
    pub kept_running: bool,
}

/// The peer an alert is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventPeer {
    /// The Raft peer ID, which stays the same across restarts.
    pub id: String,
    /// The server name; absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The cluster that the peer was in when it last responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// When the peer last responded to metawatch. RFC 3339, UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_heard: Option<String>,
}

/// A meta group's identity, leader and peer counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventGroup {
    /// The group's name in subjects.
    #[serde(default)]
    pub name: String,
    /// The JetStream domain; empty if there is none.
    pub domain: String,
    /// The clusters from which the group's peers responded.
    pub clusters: Vec<String>,
    /// The meta leader, whose peer list metawatch relies on; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The number of peers, including dead peers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// How many peers are needed for a quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<u64>,
    /// How many peers are online; absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub online: Option<u64>,
    /// How many more peers can fail before the quorum is lost; negative if it is lost or depends on stuck
    /// peers. A silent peer that the leader still hears counts as online, unless it is stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failures_left: Option<i64>,
    /// How many peers responded with JetStream enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answering: Option<u64>,
    /// An operator lowered the quorum (`rescue`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rescue: bool,
}

/// What the servers report about a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Evidence {
    /// The evidence that the peer is offline: `flag`, `contact`, `silence`, `disconnected`, `disabled`,
    /// `announced`, `hearsay`, `unlisted`, `standstill`, `out_of_storage`.
    #[serde(default)]
    pub witnesses: Vec<String>,
    /// The peer's `offline` flag in the leader's peer list; absent if that list is unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flag: Option<bool>,
    /// How long ago the leader last heard from the peer, in nanoseconds; 0 means not in this term. Absent if
    /// the leader's peer list is unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact_ns: Option<i64>,
    /// Whether the leader lists the peer as current; absent if the leader's peer list is unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<bool>,
    /// The number of consecutive polls in which the peer was silent while other peers of its group responded.
    #[serde(default)]
    pub silent_epochs: u32,
    /// Whether the peer reports that JetStream is disabled.
    #[serde(default)]
    pub disabled: bool,
    /// How the peer announced its shutdown: `SHUTDOWN` or `LAMEDUCK`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced: Option<String>,
    /// Whether the peer sent any response in this poll.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers: bool,
    /// Whether the peer responded to the request for its routes (`STATSZ`) in this poll.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers_statsz: bool,
    /// Whether the leader has heard from the peer since the peer stopped responding to metawatch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leader_still_hears: bool,
    /// Which servers in the peer's cluster have a route to it (`held`) and which do not (`lost`).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub routes: BTreeMap<String, String>,
    /// The peer's status according to each server that lists it: `offline`, `online` or, from the leader,
    /// `current` or `not_current`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reporters: BTreeMap<String, String>,
}

/// Statistics for one poll of all servers, which JSON calls an epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventEpoch {
    /// The poll's ID, made of the watcher's instance ID and a counter.
    pub id: String,
    /// Why the poll ended: `all_heard`, `quiet`, `deadline`, `full`, `no_responders`, `denied`,
    /// `disconnected`.
    pub ended: String,
    /// How many servers were expected to respond.
    pub expected: u64,
    /// How many servers responded.
    pub heard: u64,
    /// The names of up to 16 servers that did not respond.
    pub missing: Vec<String>,
    /// How long the poll took, in milliseconds.
    pub elapsed_ms: u64,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Event {
    /// Returns the JSON Schema of the event.
    pub fn schema() -> Schema {
        SchemaSettings::draft2020_12().into_generator().into_root_schema_for::<Self>()
    }

    /// Returns the streams and consumers that the event lists as unavailable. The list can be incomplete:
    /// [`AssetImpact`] has the counts, and says whether they are complete.
    pub fn unavailable(&self) -> impl Iterator<Item = &AffectedAsset> {
        // Fall back to `local_impact`, because metawatch 0.4.0 omits `impact` when it sends `local_impact`.
        let impact = self.impact.as_ref().or(self.local_impact.as_ref());
        impact.into_iter().flat_map(|impact| &impact.worst).filter(|asset| asset.is_unavailable())
    }

    /// Returns the subject to publish on. `subject_name` is the peer's name at the incident's first event.
    pub fn subject(&self, prefix: &str, subject_name: &str) -> String {
        format!(
            "{prefix}.alert.{}.{}.{}.{}",
            subject_token(&self.check),
            subject_token(&self.group.name),
            subject_token(subject_name),
            self.state.as_str()
        )
    }

    /// Returns the headers to publish with. `Nats-Msg-Id` identifies duplicates, and `nats sub` shows the
    /// severity and the summary. The `ce-` headers make the message a valid CloudEvent (binary content mode).
    pub fn headers(&self, subject: &str) -> Vec<(&'static str, String)> {
        vec![
            ("Nats-Msg-Id", self.id.clone()),
            ("Content-Type", "application/json".to_owned()),
            ("ce-specversion", "1.0".to_owned()),
            ("ce-type", self.event_type.clone()),
            ("ce-source", format!("urn:metawatch:{}", subject_token(&self.monitor.name))),
            ("ce-id", self.id.clone()),
            ("ce-time", self.timestamp.clone()),
            ("ce-subject", subject.to_owned()),
            ("Metawatch-Summary", printable(&self.summary).into_owned()),
            ("Metawatch-Severity", self.severity.as_str().to_owned()),
        ]
    }
}

/// Parses an unknown reason as the neutral `updated`. That is safe because `state` shows whether the alert is
/// open.
fn any_reason<'de, D: serde::Deserializer<'de>>(field: D) -> Result<Reason, D::Error> {
    String::deserialize(field)
        .map(|word| Reason::deserialize(serde_json::Value::String(word)).unwrap_or(Reason::Updated))
}

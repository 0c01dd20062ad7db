//! The heartbeat, published after every poll on `<prefix>.heartbeat`. If the heartbeats stop, the servers are
//! no longer being monitored.

mod reading;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Event, EventEpoch, EventGroup, Monitor, Severity, State};
use crate::base::if_known;
use crate::base::rejection::Rejection;
pub(crate) use reading::BLIND_MAX;

/// The overall result of the last poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// There is positive evidence that every peer of every group is healthy.
    Ok,
    /// An alert is suspected or firing.
    Alerting,
    /// There is not enough evidence: no reply, no access, no leader, or a peer that has just fallen silent.
    Unknown,
}

impl Status {
    /// Returns the status as it appears in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Alerting => "alerting",
            Self::Unknown => "unknown",
        }
    }
}

/// The message that the active watcher publishes after every poll. It lists the open alerts.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Heartbeat {
    /// The version of the heartbeat format.
    pub v: u32,
    /// When the poll ended. RFC 3339, UTC.
    pub timestamp: String,
    /// The overall result of the poll.
    pub status: Status,
    /// A human-readable summary, on one line.
    pub summary: String,
    /// Statistics for the poll.
    pub epoch: EventEpoch,
    /// The status of up to 16 meta groups. If there are more, the unhealthy groups come first.
    pub groups: Vec<EventGroup>,
    /// The poll interval, in milliseconds. The next heartbeat follows after about this time, or sooner. If
    /// none arrives for four times as long, or for 20 seconds if that is longer, assume that monitoring has
    /// stopped.
    #[serde(default)]
    pub interval_ms: u64,
    /// Whether there is positive evidence that nothing is critical. Then any critical incident that is not in
    /// `active` is resolved, but warnings may be open. Always true with `ok`. Absent in old heartbeats.
    #[serde(default)]
    pub calm: bool,
    /// The number of open incidents, including those that `active` omits.
    pub incidents: u64,
    /// Up to 16 open incidents, the most severe first: firing before suspected, and a lost quorum before
    /// other alerts.
    pub active: Vec<ActiveAlert>,
    /// Up to four remarks about the poll, such as contradictions between the servers' replies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The names of up to 16 servers that were removed from their meta group and have not rejoined; absent if the
    /// watcher knows of none. They must not be started with their old stores.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "if_known")]
    pub removed: Vec<String>,
    /// How many entries were omitted, as in `{"active":3}`; absent if none were. To fit the server's
    /// `max_payload`, the watcher shortens `notes`, then `epoch.missing` (the key `missing`), `removed` and
    /// `groups`, then removes the summaries from `active` (the key `summaries`), and finally shortens
    /// `active`. Each list loses its last entries first. `announcements` counts the system events, such as
    /// shutdowns, from unknown servers that exceeded the poll's limit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub left_out: BTreeMap<String, u64>,
    /// The ID of the system, which is the name set with `--system`, or else an ID that the watchers
    /// generate. Absent until it is known, and in heartbeats of older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<String>,
    /// Other IDs of the same system: its former IDs from the last hour, and the ID that its watchers would
    /// generate if they lost their state. If one system's heartbeats stop just as another's start, and the
    /// two share an ID, treat them as the same system.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub system_aliases: Vec<String>,
    /// The name of the active watcher, which sent this heartbeat.
    pub speaker: String,
    /// The number of watchers, including this one. The others stand by.
    #[serde(default)]
    pub watchers: u64,
    /// How many watcher messages and service requests were invalid, were rejected or got no response.
    #[serde(default)]
    pub refused: u64,
    /// How many alert events could not be delivered and were dropped.
    pub undelivered: u64,
    /// How many alert events are waiting for delivery.
    pub waiting: u64,
    /// How many alert events were truncated to fit the server's `max_payload`.
    #[serde(default)]
    pub shortened: u64,
    /// How many alerts are not tracked because too many are open.
    #[serde(default)]
    pub overflow: u64,
    /// How often the open alerts and undelivered events were too large to be replicated to the other
    /// watchers.
    #[serde(default)]
    pub unreplicated: u64,
    /// How many messages and other items this watcher has dropped since it started, by kind, as in
    /// `{"requests":3}`; absent if none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lost: BTreeMap<String, u64>,
    /// The number of current inconsistencies that concern no particular peer, such as two servers with the
    /// same name. `metawatch check` reports them as a warning, and `notes` describes the first few.
    #[serde(default)]
    pub warnings: u64,
    /// Whether the state file cannot be written. Then open incidents would not survive a restart.
    #[serde(default)]
    pub unsaved: bool,
    /// The watcher that sends this heartbeat.
    pub monitor: Monitor,
    /// Set while the servers reject the watcher's credentials. The watcher can then still publish heartbeats
    /// only if it has a separate connection for alerts.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub credentials_rejected: Option<Rejection>,
}

/// An open incident.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ActiveAlert {
    /// The code of the check.
    pub check: String,
    /// The name of the group.
    pub group: String,
    /// The peer's ID; absent for a whole group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The name of the peer at the incident's first event; `_` for a whole group.
    pub name: String,
    /// The state of the alert.
    pub state: State,
    /// The severity.
    pub severity: Severity,
    /// The ID of the incident.
    pub incident: String,
    /// The number of events in the incident so far.
    pub seq: u64,
    /// When the first evidence was seen, by the watcher's clock.
    pub since: String,
    /// The notification text, which only critical alerts have. It reflects the latest poll that showed the
    /// fault, so it can change without an event.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub summary: Option<String>,
    /// The incident ID of the lost quorum that this alert is part of. Page only for the lost quorum.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub quorum_incident: Option<String>,
    /// How often the alert has reopened after a resolution, as in its events; absent if never.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub flaps: Option<u32>,
}

impl ActiveAlert {
    /// Describes the incident that `event` belongs to, using the peer's name in that event.
    pub fn reported_by(event: &Event) -> Self {
        let peer = event.peer.as_ref();
        Self {
            check: event.check.clone(),
            group: event.group.name.clone(),
            peer: peer.map(|peer| peer.id.clone()),
            name: peer.map_or("_", |peer| peer.name.as_deref().unwrap_or(&peer.id)).to_owned(),
            state: event.state,
            severity: event.severity,
            incident: event.incident.clone(),
            seq: event.seq,
            since: event.since.clone(),
            summary: None,
            quorum_incident: None,
            flaps: None,
        }
    }

    /// Returns a copy without the fields that only describe a critical alert at the time of one heartbeat.
    pub(crate) fn without_page(&self) -> Self {
        Self { summary: None, quorum_incident: None, flaps: None, ..self.clone() }
    }
}

//! The status of a monitored system, as shown on `/status.json`, on the status page and in
//! `metawatch view --watch`.
//!
//! A [`SystemStatus`] is built after each epoch. Its size is bounded: the worst groups come first, and
//! omitted entries are counted.
//!
//! **Invariant:** it decides nothing itself, and copies from the same assessment as [`crate::report`].

pub mod access;
mod build;
pub mod metrics;
pub mod numbers;
mod recent;
pub mod vitals;
mod watcher_alerts;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::base::rejection::Rejection;
use crate::decide::check::Verdict;
use crate::message::{ActiveAlert, Advice, Cause, CauseKind, Diagnosis, Evidence, Grounds, Monitor};
use crate::present::assets::AssetOverview;
use crate::present::report::Status;
use crate::publish::history::HistoryReply;

pub use super::assessment::Counts;
pub use super::page;
pub use build::StatusContext;
pub(super) use build::group_status;
pub use recent::{RECENT_MAX, RecentEvent, RecentEvents, Totals};

/// The status of a system, based on the latest poll and on the state kept from earlier polls. Unknown values
/// are `null`. Fields are only ever added. Names are as reported by the servers, so they must be escaped
/// before they are shown.
#[derive(Clone, Debug, Serialize)]
pub struct SystemStatus {
    /// The format version of this JSON document.
    pub v: u32,
    /// When the epoch ended. RFC 3339, UTC.
    pub timestamp: String,
    /// The worst status of all groups. `OK` needs positive evidence for every peer of every group.
    pub status: Status,
    /// A human-readable one-line summary.
    pub summary: String,
    /// The id of the system, once known.
    pub system: Option<String>,
    /// The names given with `--group`; empty if the status covers all meta groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// The approximate maximum time until the next status, in milliseconds. A status is stale once it is
    /// older than both four intervals and 10 s.
    pub interval_ms: u64,
    /// The statistics of the last epoch.
    pub epoch: EpochStatus,
    /// The total numbers of groups, peers, servers and incidents, including those omitted from the lists
    /// below.
    pub counts: Counts,
    /// The meta groups, the worst first.
    pub groups: Vec<GroupStatus>,
    /// The open incidents, the worst first.
    pub incidents: Vec<IncidentStatus>,
    /// The most recent events, newest first.
    pub recent: Vec<RecentEvent>,
    /// Contradictions between the servers' replies, and other remarks.
    pub notes: Vec<String>,
    /// The number of entries omitted from each list, such as `{"groups":960}`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub left_out: BTreeMap<String, u64>,
    /// The watcher's identity and statistics.
    pub watcher: WatcherStatus,
    /// The affected streams and consumers. Only a watcher sets this field and the following ones, so
    /// `view --watch` omits them.
    #[serde(flatten)]
    pub(crate) assets: Option<AssetOverview>,
    /// The recent incidents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<HistoryReply>,
    /// The watchers of this system, the active one first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) watchers: Option<Vec<ListedWatcher>>,
    /// Set while the servers reject the watcher's credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) credentials_rejected: Option<Rejection>,
}

/// An entry in the status page's list of watchers, built from that watcher's latest election message.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ListedWatcher {
    pub(crate) instance: String,
    pub(crate) name: String,
    /// The watcher's host name; `null` if it didn't report one.
    pub(crate) host: Option<String>,
    /// The NATS server that the watcher is connected to.
    pub(crate) server: String,
    pub(crate) role: &'static str,
    /// When the watcher's latest message was received. RFC 3339, UTC.
    pub(crate) heard: String,
}

/// The statistics of an epoch.
#[derive(Clone, Debug, Serialize)]
pub struct EpochStatus {
    /// The sequence number of the epoch, starting at 1.
    pub number: u64,
    /// Why the epoch ended: `all_heard`, `quiet`, `deadline`, `full`, `no_responders`, `denied` or
    /// `disconnected`.
    pub ended: String,
    /// How many servers should have responded.
    pub expected: u64,
    /// How many servers responded.
    pub heard: u64,
    /// The servers that did not respond. A long list is truncated.
    pub missing: Vec<String>,
    /// The duration of the epoch, in milliseconds.
    pub elapsed_ms: u64,
}

/// The status of a meta group.
#[derive(Clone, Debug, Serialize)]
pub struct GroupStatus {
    /// The name of the group, as used in subjects.
    pub group: String,
    /// The JetStream domain; empty if there is none.
    pub domain: String,
    /// The clusters that the peers responded from. A long list is truncated.
    pub clusters: Vec<String>,
    /// The worst status of the group and its peers.
    pub status: Status,
    /// The leader, whose peer list is authoritative; `null` if there is none.
    pub leader: Option<String>,
    /// Why `leader` is `null`.
    pub leaderless: Option<String>,
    /// The peers that claim to be the leader. A long list is truncated.
    pub claimants: Vec<String>,
    /// Whether the leader's peer list includes every peer of the group.
    pub complete: bool,
    /// The number of peers in the group, including offline ones.
    pub size: Option<u64>,
    /// The number of peers needed for a quorum.
    pub quorum: Option<u64>,
    /// How many peers are online.
    pub online: Option<u64>,
    /// How many more peers may fail before quorum is lost; negative if it is lost or depends on stuck peers.
    pub failures_left: Option<i64>,
    /// How many peers responded with JetStream enabled.
    pub answering: u64,
    /// Whether an operator lowered the quorum (`rescue`).
    pub rescue: bool,
    /// The peers, worst first.
    pub peers: Vec<PeerStatus>,
    /// The number of peers omitted from `peers`.
    pub more_peers: u64,
}

/// The status of a peer, and what the servers report about it.
#[derive(Clone, Debug, Serialize)]
pub struct PeerStatus {
    /// The peer ID.
    pub id: String,
    /// The server name; `null` if no server ever reported it.
    pub name: Option<String>,
    /// The cluster that the peer last responded from; `null` if unknown.
    pub cluster: Option<String>,
    /// Whether this peer is the leader, whose peer list is authoritative.
    pub leader: bool,
    /// The META_001 verdict on whether the peer is offline.
    pub verdict: Verdict,
    /// The probable cause, if the peer is offline or suspected.
    pub cause: Option<CauseKind>,
    /// How the leader lists the peer and whether the peer responded, such as `offline, no reply`.
    pub state: String,
    /// How long ago the leader heard from the peer, as text; `–` if that is not known.
    pub contact: String,
    /// How long ago the leader heard from the peer, in nanoseconds; `null` if no leader reported a peer list.
    pub active_ns: Option<i64>,
    /// How many operations the peer is behind; `null` if no leader reported a peer list.
    pub lag: Option<u64>,
    /// When the peer last responded to this watcher. RFC 3339, UTC.
    pub last_heard: Option<String>,
    /// The signals that suggest that the peer is offline, such as `flag`, `contact` or `silence`.
    pub witnesses: Vec<String>,
    /// Describes how the other servers see the peer: any disagreement about its state, and which servers have
    /// a route to it.
    pub says: String,
    /// How each reporting server lists the peer: `offline`, `online`, `current` or `not_current`. A large map
    /// is truncated.
    pub opinions: BTreeMap<String, &'static str>,
    /// The number of servers omitted from `opinions`.
    pub more_opinions: u64,
    /// Which servers have a route to the peer (`held`) and which do not (`lost`), if routes were polled. A
    /// large map is truncated.
    pub routes: BTreeMap<String, String>,
}

impl PeerStatus {
    /// Returns the display name: the server name, or `peer <id>` if that is unknown.
    pub fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("peer {}", self.id))
    }
}

/// An open incident, and what to do about it.
#[derive(Clone, Debug, Serialize)]
pub struct IncidentStatus {
    /// The incident's identity, state and severity, as in its events.
    #[serde(flatten)]
    pub incident: ActiveAlert,
    /// The title of the check.
    pub title: String,
    /// The current summary: `s3 is offline (crashed)`.
    pub summary: String,
    /// The verdict of the last epoch; `null` if that epoch has no finding for this incident.
    pub verdict: Option<Verdict>,
    /// Whether the servers reported the fault, or metawatch observed it.
    pub basis: Option<Grounds>,
    /// The probable cause, and the reasons for it.
    pub cause: Option<Cause>,
    /// What the servers report about the peer; `null` if the incident is about a whole group.
    pub evidence: Option<Evidence>,
    /// The results of the follow-up requests, such as `HEALTHZ`, that were sent to diagnose the fault.
    pub diagnosis: Vec<Diagnosis>,
    /// What to do next. The suggested commands include this process's connection flags.
    pub advice: Vec<Advice>,
    /// How often the alert fired again shortly after it was resolved.
    pub flaps: u32,
}

/// A watcher's identity and statistics. All counters start at zero when the watcher starts.
#[derive(Clone, Debug, Serialize)]
pub struct WatcherStatus {
    /// The watcher's name, version and instance ID.
    #[serde(flatten)]
    pub monitor: Monitor,
    /// When the watcher started. RFC 3339, UTC.
    pub since: String,
    /// The counts of polls and replies since the watcher started.
    #[serde(flatten)]
    pub totals: Totals,
    /// The watcher's role and delivery statistics; `null` for `view --watch`, which publishes nothing.
    pub publishing: Option<PublishingStatus>,
}

/// A watcher's role and delivery statistics.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PublishingStatus {
    /// The watcher's role. The `active` watcher publishes, a `standby` is ready to take over, and a `reserve`
    /// waits behind the standbys without polling. `joining` and `taking_over` are transitional.
    pub role: &'static str,
    /// The number of watchers, including this one.
    pub watchers: u64,
    /// The prefix of the subjects that the watcher publishes on (`--prefix`).
    pub prefix: String,
    /// Whether the connection for publishing alerts is up.
    pub connected: bool,
    /// The number of successful deliveries of alert events.
    pub sent: u64,
    /// The number of alert events waiting for delivery.
    pub waiting: u64,
    /// Alert events that could not be delivered and were dropped.
    pub lost: u64,
    /// Counts of other dropped data by kind, as in the heartbeat's `lost` field.
    pub losses: BTreeMap<String, u64>,
    /// How often the watcher's alert state was too large to be replicated to the other watchers.
    pub unreplicated: u64,
    /// Whether the state file cannot be written. Then open incidents would not survive a restart.
    pub unsaved: bool,
}

/// The size limits of a [`SystemStatus`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest number of groups.
    pub groups: usize,
    /// The largest number of peers in all groups together.
    pub peers: usize,
    /// The largest number of incidents.
    pub incidents: usize,
    /// The maximum length of each list of reporting servers, routes or clusters.
    pub reporters: usize,
}

impl Limits {
    /// The limits for the status page. They are low, because the status is sent to every open browser after
    /// every poll.
    pub const PAGE: Self = Self { groups: 40, peers: 200, incidents: 16, reporters: 8 };
    /// The limits for `view --watch`. They are high, because the user can scroll.
    pub const SCREEN: Self = Self { groups: 2_000, peers: 20_000, incidents: 200, reporters: 16 };
}

const NOTES_MAX: usize = 8;

//! The status of a monitored system, as shown on `/status.json`, on the status page and in
//! `metawatch view --watch`.
//!
//! A [`SystemStatus`] is built after each epoch. Its size is bounded: the worst groups come first, and
//! omitted entries are counted.
//!
//! **Invariant:** it decides nothing itself, and copies from the same assessment as [`crate::report`].

pub(crate) mod access;
mod build;
pub(crate) mod metrics;
pub(crate) mod numbers;
mod recent;
pub(crate) mod vitals;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::base::code;
use crate::base::rejection::Rejection;
use crate::decide::check::Verdict;
use crate::message::{ActiveAlert, Advice, Cause, CauseKind, Diagnosis, Evidence, Grounds, Monitor, State};
use crate::present::assessment::Status;
use crate::present::assets::{AssetLists, AssetOverview};
use crate::publish::history::HistoryReply;

use super::assessment::Counts;
pub(crate) use build::StatusContext;
pub(super) use build::group_status;
pub(crate) use recent::{RecentEvent, RecentEvents, Totals};

/// The status of a system, based on the latest poll and on the state kept from earlier polls. Unknown values
/// are `null`. Fields are only ever added. Names are as reported by the servers, so they must be escaped
/// before they are shown.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct SystemStatus {
    /// The format version of this JSON document.
    pub(crate) v: u32,
    /// When the poll ended. RFC 3339, UTC.
    pub(crate) timestamp: String,
    /// The worst status of all groups. `OK` needs positive evidence for every peer of every group. It is
    /// `WARNING` instead while a stream or consumer is known to be unavailable.
    pub(crate) status: Status,
    /// The status in one line of text.
    pub(crate) summary: String,
    /// The ID of the system, once known.
    pub(crate) system: Option<String>,
    /// The names given with `--group`; absent if the status covers all meta groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) only: Vec<String>,
    /// The approximate maximum time until the next status, in milliseconds. A status is stale once it is
    /// older than both four intervals and 10 s.
    pub(crate) interval_ms: u64,
    /// The statistics of the last poll.
    pub(crate) epoch: EpochStatus,
    /// The total numbers of groups, peers, servers and incidents, including those omitted from the lists
    /// below.
    pub(crate) counts: Counts,
    /// The meta groups, the worst first.
    pub(crate) groups: Vec<GroupStatus>,
    /// The open incidents, the worst first.
    pub(crate) incidents: Vec<IncidentStatus>,
    /// The most recent events, newest first.
    pub(crate) recent: Vec<RecentEvent>,
    /// Contradictions between the servers' replies, and other remarks.
    pub(crate) notes: Vec<String>,
    /// The number of entries omitted from each list, such as `{"groups":960}`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) left_out: BTreeMap<String, u64>,
    /// The watcher that serves this document.
    pub(crate) watcher: WatcherStatus,
    /// The affected streams and consumers. Only a watcher sets this field and the following ones, so
    /// `view --watch` omits them.
    #[serde(flatten)]
    pub(crate) assets: Option<AssetOverview>,
    /// The names of up to 100 affected and 100 lost streams and consumers, by meta group. Absent if there are
    /// none, and in `view --watch`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) asset_lists: Vec<AssetLists>,
    /// The recent incidents, as `metawatch history` prints them. Absent in `view --watch`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<HistoryReply>,
    /// The watchers of this system, the active one first. Absent in `view --watch`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) watchers: Option<Vec<ListedWatcher>>,
    /// Present only while the servers reject the watcher's credentials. Absent in `view --watch`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) credentials_rejected: Option<Rejection>,
    /// What to do if no server responds. It names the removed servers, which must stay down. Absent in
    /// `view --watch`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outage_advice: Option<String>,
}

/// An entry in the status page's list of watchers, built from that watcher's latest election message.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct ListedWatcher {
    /// The ID of the watcher's process, which changes at every restart.
    pub(crate) instance: String,
    /// The watcher's name.
    pub(crate) name: String,
    /// The watcher's host name; `null` if it didn't report one.
    pub(crate) host: Option<String>,
    /// The NATS server that the watcher is connected to.
    pub(crate) server: String,
    /// The watcher's role, with the same values as `watcher.publishing.role`.
    pub(crate) role: &'static str,
    /// When the watcher's latest message was received. RFC 3339, UTC.
    pub(crate) heard: String,
}

/// The statistics of a poll, which JSON calls an epoch.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct EpochStatus {
    /// The sequence number of the poll, starting at 1.
    pub(crate) number: u64,
    /// Why the poll ended: `all_heard`, `quiet`, `deadline`, `full`, `no_responders`, `denied` or
    /// `disconnected`.
    pub(crate) ended: String,
    /// How many servers should have responded.
    pub(crate) expected: u64,
    /// How many servers responded.
    pub(crate) heard: u64,
    /// The servers that did not respond. A long list is truncated.
    pub(crate) missing: Vec<String>,
    /// How long the poll took, in milliseconds.
    pub(crate) elapsed_ms: u64,
}

/// The status of a meta group.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct GroupStatus {
    /// The name of the group, as used in subjects.
    pub(crate) group: String,
    /// The JetStream domain; empty if there is none.
    pub(crate) domain: String,
    /// The clusters that the peers responded from. A long list is truncated.
    pub(crate) clusters: Vec<String>,
    /// The worst status of the group and its peers.
    pub(crate) status: Status,
    /// The leader, whose peer list is authoritative; `null` if there is none.
    pub(crate) leader: Option<String>,
    /// Why `leader` is `null`.
    pub(crate) leaderless: Option<String>,
    /// The peers that claim to be the leader. A long list is truncated.
    pub(crate) claimants: Vec<String>,
    /// Whether the leader's peer list includes every peer of the group.
    pub(crate) complete: bool,
    /// The number of peers in the group, including offline ones.
    pub(crate) size: Option<u64>,
    /// The number of peers needed for a quorum.
    pub(crate) quorum: Option<u64>,
    /// How many peers are online.
    pub(crate) online: Option<u64>,
    /// How many more peers may fail before quorum is lost; negative if it is lost or depends on stuck peers.
    pub(crate) failures_left: Option<i64>,
    /// How many peers responded with JetStream enabled.
    pub(crate) answering: u64,
    /// Whether an operator lowered the quorum (`rescue`).
    pub(crate) rescue: bool,
    /// The peers, worst first.
    pub(crate) peers: Vec<PeerStatus>,
    /// The number of peers omitted from `peers`.
    pub(crate) more_peers: u64,
}

/// The status of a peer, and what the servers report about it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct PeerStatus {
    /// The Raft peer ID, which stays the same across restarts.
    pub(crate) id: String,
    /// The server name; `null` if no server ever reported it.
    pub(crate) name: Option<String>,
    /// The cluster that the peer last responded from; `null` if unknown.
    pub(crate) cluster: Option<String>,
    /// Whether this peer is the leader, whose peer list is authoritative.
    pub(crate) leader: bool,
    /// The META_001 verdict on whether the peer is offline.
    pub(crate) verdict: Verdict,
    /// The probable cause, if the peer is offline or suspected.
    pub(crate) cause: Option<CauseKind>,
    /// How the leader lists the peer and whether the peer responded, such as `offline, no reply`.
    pub(crate) state: String,
    /// How long ago the leader heard from the peer, as text; `–` if that is not known.
    pub(crate) contact: String,
    /// How long ago the leader heard from the peer, in nanoseconds; `null` if no leader reported a peer list.
    pub(crate) active_ns: Option<i64>,
    /// How many operations the peer is behind; `null` if no leader reported a peer list.
    pub(crate) lag: Option<u64>,
    /// When the peer last responded to this watcher. RFC 3339, UTC.
    pub(crate) last_heard: Option<String>,
    /// The signals that suggest that the peer is offline, such as `flag`, `contact` or `silence`.
    pub(crate) witnesses: Vec<String>,
    /// Describes how the other servers see the peer: any disagreement about its state, and which servers have
    /// a route to it.
    pub(crate) says: String,
    /// How each reporting server lists the peer: `offline`, `online`, `current` or `not_current`. A large map
    /// is truncated.
    pub(crate) opinions: BTreeMap<String, &'static str>,
    /// The number of servers omitted from `opinions`.
    pub(crate) more_opinions: u64,
    /// Which servers have a route to the peer (`held`) and which do not (`lost`), if routes were polled. A
    /// large map is truncated.
    pub(crate) routes: BTreeMap<String, String>,
}

impl PeerStatus {
    /// Returns the display name: the server name, or `peer <id>` if that is unknown.
    pub(crate) fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("peer {}", self.id))
    }
}

/// An open incident, and what to do about it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct IncidentStatus {
    /// The incident's identity, state and severity, as in its events.
    #[serde(flatten)]
    pub(crate) incident: ActiveAlert,
    /// The title of the check.
    pub(crate) title: String,
    /// The current summary: `s3 is offline (crashed)`.
    pub(crate) summary: String,
    /// The verdict of the last poll; `null` if that poll has no finding for this incident.
    pub(crate) verdict: Option<Verdict>,
    /// Whether the servers reported the fault, or metawatch observed it.
    pub(crate) basis: Option<Grounds>,
    /// The probable cause.
    pub(crate) cause: Option<Cause>,
    /// What the servers report about the peer; `null` if the incident is about a whole group.
    pub(crate) evidence: Option<Evidence>,
    /// The results of the follow-up requests, such as `HEALTHZ`, that were sent to diagnose the fault.
    pub(crate) diagnosis: Vec<Diagnosis>,
    /// What to do next. The suggested commands include this process's connection flags.
    pub(crate) advice: Vec<Advice>,
    /// The command that prints the runbook entry for this cause, as in an event.
    pub(crate) explain: String,
    /// How often the alert fired again shortly after it was resolved.
    pub(crate) flaps: u32,
}

impl IncidentStatus {
    /// Whether this incident is only a symptom of a lost quorum: the peer doesn't respond, and the first of `all`
    /// incidents is the lost quorum of the peer's group.
    pub(crate) fn is_part_of_lost_quorum(&self, all: &[Self]) -> bool {
        let is_its_quorum = |Self { incident: worst, .. }: &Self| {
            worst.check == code::META_006
                && worst.state == State::Firing
                && worst.group == self.incident.group
        };
        self.incident.check == code::META_001
            && !self.evidence.as_ref().is_some_and(|evidence| evidence.answers)
            && all.first().is_some_and(is_its_quorum)
    }
}

/// A watcher's identity and statistics. All counters start at zero when the watcher starts.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct WatcherStatus {
    /// The watcher's name, version and instance ID.
    #[serde(flatten)]
    pub(crate) monitor: Monitor,
    /// When the watcher started. RFC 3339, UTC.
    pub(crate) since: String,
    /// The counts of polls and replies since the watcher started.
    #[serde(flatten)]
    pub(crate) totals: Totals,
    /// The watcher's role and delivery statistics; `null` for `view --watch`, which publishes nothing.
    pub(crate) publishing: Option<PublishingStatus>,
}

/// A watcher's role and delivery statistics.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct PublishingStatus {
    /// The watcher's role. The `active` watcher publishes, a `standby` is ready to take over, and a `reserve`
    /// waits behind the standbys without polling. `joining` and `taking_over` are transitional.
    pub(crate) role: &'static str,
    /// The number of watchers, including this one.
    pub(crate) watchers: u64,
    /// The prefix of the subjects that the watcher publishes on (`--prefix`).
    pub(crate) prefix: String,
    /// Whether the connection for publishing alerts is up.
    pub(crate) connected: bool,
    /// The number of successful deliveries of alert events.
    pub(crate) sent: u64,
    /// The number of alert events waiting for delivery.
    pub(crate) waiting: u64,
    /// Alert events that could not be delivered and were dropped.
    pub(crate) lost: u64,
    /// Counts of other dropped data by kind, as in the heartbeat's `lost` field.
    pub(crate) losses: BTreeMap<String, u64>,
    /// How often the watcher's alert state was too large to be replicated to the other watchers.
    pub(crate) unreplicated: u64,
    /// Whether the state file cannot be written. Then open incidents would not survive a restart.
    pub(crate) unsaved: bool,
}

/// The size limits of a [`SystemStatus`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) groups: usize,
    /// The largest number of peers in all groups together.
    pub(crate) peers: usize,
    pub(crate) incidents: usize,
    /// The maximum length of each list of reporting servers, routes or clusters.
    pub(crate) reporters: usize,
    /// The largest number of affected streams and consumers to list, and also of lost ones; `None` omits the lists.
    pub(crate) assets: Option<usize>,
}

impl Limits {
    /// The limits for the status page. They are low, because the status is sent to every open browser after
    /// every poll.
    pub(crate) const PAGE: Self =
        Self { groups: 40, peers: 200, incidents: 16, reporters: 8, assets: Some(100) };
    /// The limits for `view --watch`. They are high, because the user can scroll.
    pub(crate) const SCREEN: Self =
        Self { groups: 2_000, peers: 20_000, incidents: 200, reporters: 16, assets: None };
}

const NOTES_MAX: usize = 8;

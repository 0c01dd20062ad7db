//! The status of a watched system, for display: on `/status.json`, on the status page that `metawatch run`
//! serves, and in `metawatch view --watch`.
//!
//! A [`SystemStatus`] is created from the result of each epoch. Its size is bounded: the worst groups come
//! first, and what is left out is counted. **Invariant:** it judges nothing itself, and copies from the same
//! assessment as [`crate::report`].

pub mod access;
mod build;
pub mod metrics;
pub mod numbers;
mod recent;
pub mod vitals;
mod watcher_alerts;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::decide::advice::Advice;
use crate::decide::check::{Cause, CauseKind, Grounds, Verdict};
use crate::decide::diagnosis::Diagnosis;
use crate::present::report::Status;
use crate::publish::event::heartbeat::ActiveIncident;
use crate::publish::event::{Evidence, Monitor};

pub use super::assessment::Counts;
pub use super::page;
pub use build::StatusContext;
pub(super) use build::group_status;
pub use recent::{RECENT_MAX, RecentEvent, RecentEvents, Totals};

/// The status of a system, from the last epoch and what is remembered. Unknown values are `null`. Fields are
/// only ever added. Names are as reported by the servers, so they must be escaped before they are shown.
#[derive(Clone, Debug, Serialize)]
pub struct SystemStatus {
    /// The version of this document.
    pub v: u32,
    /// When the epoch ended. RFC 3339, UTC.
    pub timestamp: String,
    /// The worst status of all groups. `OK` needs positive evidence for every peer of every group.
    pub status: Status,
    /// One line for people.
    pub summary: String,
    /// The id of the system, once known.
    pub system: Option<String>,
    /// The selected groups, if the document does not cover all of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// The next status follows after about this many milliseconds, or sooner. If none arrives for four times
    /// as long, or for 10 s if that is longer, this one is outdated.
    pub interval_ms: u64,
    /// The numbers of the epoch.
    pub epoch: EpochStatus,
    /// The total counts, including what is not shown here.
    pub counts: Counts,
    /// The meta groups, the worst first.
    pub groups: Vec<GroupStatus>,
    /// The open incidents, the worst first.
    pub incidents: Vec<IncidentStatus>,
    /// The last events, the newest first.
    pub recent: Vec<RecentEvent>,
    /// Contradictions between the replies, and other remarks.
    pub notes: Vec<String>,
    /// How many entries are missing in its lists, by name, as in `{"groups":960}`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub left_out: BTreeMap<String, u64>,
    /// The watcher and its condition.
    pub watcher: WatcherStatus,
}

/// The numbers of an epoch.
#[derive(Clone, Debug, Serialize)]
pub struct EpochStatus {
    /// Its number, from 1.
    pub number: u64,
    /// Why it ended: `all_heard`, `quiet`, `deadline`, `full`, `no_responders`, `denied`, `disconnected`.
    pub ended: String,
    /// How many servers should have answered.
    pub expected: u64,
    /// How many servers answered.
    pub heard: u64,
    /// The servers that did not answer; only the first ones.
    pub missing: Vec<String>,
    /// How long it took, in milliseconds.
    pub elapsed_ms: u64,
}

/// The status of a meta group.
#[derive(Clone, Debug, Serialize)]
pub struct GroupStatus {
    /// Its name in subjects.
    pub group: String,
    /// Its JetStream domain; empty for none.
    pub domain: String,
    /// The clusters that its members answered from; only the first ones.
    pub clusters: Vec<String>,
    /// The worst status of the group and its peers.
    pub status: Status,
    /// The leader whose list counts; `null` if there is none.
    pub leader: Option<String>,
    /// Why there is no such leader.
    pub leaderless: Option<String>,
    /// The members that claim to be the leader; only the first ones.
    pub claimants: Vec<String>,
    /// Whether the leader's list has every peer.
    pub complete: bool,
    /// How many peers it has, including dead ones.
    pub size: Option<u64>,
    /// How many peers must agree.
    pub quorum: Option<u64>,
    /// How many peers are online.
    pub online: Option<u64>,
    /// How many more peers may fail before quorum is lost; negative if it is lost.
    pub failures_left: Option<i64>,
    /// How many members with JetStream enabled answered.
    pub answering: u64,
    /// Whether an operator lowered the quorum (`rescue`).
    pub rescue: bool,
    /// Its peers, the worst first.
    pub peers: Vec<PeerStatus>,
    /// How many more peers it has.
    pub more_peers: u64,
}

/// The status of a peer, and what the servers say about it.
#[derive(Clone, Debug, Serialize)]
pub struct PeerStatus {
    /// Its id, which identifies it.
    pub id: String,
    /// Its name; `null` if no server ever reported it.
    pub name: Option<String>,
    /// The cluster it last answered from; `null` if unknown.
    pub cluster: Option<String>,
    /// Whether it is the leader whose list counts.
    pub leader: bool,
    /// The verdict on it.
    pub verdict: Verdict,
    /// The probable cause.
    pub cause: Option<CauseKind>,
    /// The entry in the leader's list and the kind of its answer, in words: `offline, silent`.
    pub state: String,
    /// How long ago the leader heard it, in words; `–` if that is not known.
    pub contact: String,
    /// How long ago the leader heard it, in nanoseconds; `null` without a leader's list.
    pub active_ns: Option<i64>,
    /// How many operations it is behind; `null` without a leader's list.
    pub lag: Option<u64>,
    /// When it last answered this watcher. RFC 3339, UTC.
    pub last_heard: Option<String>,
    /// The witnesses against it: `flag`, `contact`, `silence`, …
    pub witnesses: Vec<String>,
    /// What the other servers say, in words, if they disagree.
    pub says: String,
    /// The entry for it in each reporter's list: `offline`, `online`, `current`, `not_current`; only the
    /// first ones.
    pub opinions: BTreeMap<String, &'static str>,
    /// How many more reporters there are.
    pub more_opinions: u64,
    /// Which servers have a route to it (`held`) and which do not (`lost`), if they were asked; only the
    /// first ones.
    pub routes: BTreeMap<String, String>,
}

impl PeerStatus {
    /// Returns the name for people: that of the server, or else `peer <id>`.
    pub fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("peer {}", self.id))
    }
}

/// An open incident, and what to do about it.
#[derive(Clone, Debug, Serialize)]
pub struct IncidentStatus {
    /// The values that its events carry, too.
    #[serde(flatten)]
    pub incident: ActiveIncident,
    /// The title of the check.
    pub title: String,
    /// The current summary: `s3 is offline (crashed)`.
    pub summary: String,
    /// The verdict of the last epoch; `null` if that epoch shows nothing about it.
    pub verdict: Option<Verdict>,
    /// Why a fault is believed.
    pub basis: Option<Grounds>,
    /// The probable cause, and the reasons for it.
    pub cause: Option<Cause>,
    /// What the servers say about the peer; `null` for a whole group.
    pub evidence: Option<Evidence>,
    /// What servers answered to follow-up questions about it.
    pub diagnosis: Vec<Diagnosis>,
    /// What to do next. The commands include the login flags of this call.
    pub advice: Vec<Advice>,
    /// How often it came back shortly after it was resolved.
    pub flaps: u32,
}

/// The watcher and its condition. All counts are since its start.
#[derive(Clone, Debug, Serialize)]
pub struct WatcherStatus {
    /// Its name, version and instance.
    #[serde(flatten)]
    pub monitor: Monitor,
    /// When it started. RFC 3339, UTC.
    pub since: String,
    /// The totals over all epochs.
    #[serde(flatten)]
    pub totals: Totals,
    /// What it publishes; `null` for a viewer that publishes nothing.
    pub publishing: Option<PublishingStatus>,
}

/// What a watcher publishes, and whether it was delivered.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PublishingStatus {
    /// `active`: it publishes; `standby`: another watcher publishes and has named this one to take over;
    /// `reserve`: others take over before this one, which queries no servers; `joining` and `taking_over`:
    /// none of these yet.
    pub role: &'static str,
    /// The number of watchers, including this one.
    pub watchers: u64,
    /// The prefix of all subjects.
    pub prefix: String,
    /// Whether there is a connection for alerts.
    pub connected: bool,
    /// How many deliveries of alert events have arrived.
    pub sent: u64,
    /// Alert events that wait for delivery.
    pub waiting: u64,
    /// Alert events that could not be delivered and were dropped.
    pub lost: u64,
    /// What else was lost, by kind, as in the heartbeats (`lost`).
    pub losses: BTreeMap<String, u64>,
    /// How often the state was too large to be sent to the other watchers.
    pub unreplicated: u64,
    /// Whether the state file cannot be written. Then open incidents would not survive a restart.
    pub unsaved: bool,
}

/// How much of a system a status includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest number of groups.
    pub groups: usize,
    /// The largest number of peers in all groups together.
    pub peers: usize,
    /// The largest number of incidents.
    pub incidents: usize,
    /// The largest number of reporters, routes and clusters of each peer and group.
    pub reporters: usize,
}

impl Limits {
    /// For the status page, which is sent to every reader after every epoch.
    pub const PAGE: Self = Self { groups: 40, peers: 200, incidents: 16, reporters: 8 };
    /// For a terminal, where the user can scroll.
    pub const SCREEN: Self = Self { groups: 2_000, peers: 20_000, incidents: 200, reporters: 16 };
}

/// The largest number of notes.
const NOTES_MAX: usize = 8;

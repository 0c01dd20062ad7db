//! The view (every meta group and peer, as seen in one poll) as JSON. It is printed by
//! `metawatch view --format json` and returned by the watcher's NATS service.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::Serialize;

use super::build::{event_epoch, opinion};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::decide::alert::AlertTable;
use crate::decide::check::{self, Finding, Verdict};
use crate::message::{CauseKind, EventEpoch, Measure, Monitor, Severity};
use crate::observe::epoch::Counts;
use crate::observe::view::{Answer, ClusterView, GroupView, Part, PeerView};

/// The meta groups, peers and servers seen in one poll, ready to be printed as JSON. Unknown values are
/// `null`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct Snapshot {
    /// The version of this format.
    v: u32,
    /// The statistics of the poll.
    epoch: SnapshotEpoch,
    /// The meta groups.
    groups: Vec<SnapshotGroup>,
    /// The servers that responded.
    servers: Vec<SnapshotServer>,
    /// Contradictions between the servers' replies.
    inconsistent: Vec<String>,
}

/// The statistics of a poll, which JSON calls an epoch.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct SnapshotEpoch {
    /// The poll's ID.
    id: String,
    /// Why the poll ended: `all_heard`, `quiet`, `deadline`, `full`, `no_responders`, `denied` or
    /// `disconnected`.
    ended: String,
    /// How many servers were expected to respond.
    expected: u64,
    /// How many servers responded.
    heard: u64,
    /// The servers that did not respond.
    missing: Vec<Name>,
    #[serde(flatten)]
    counts: Counts,
    /// What was wrong with the replies that could not be read.
    rejects: Vec<String>,
    /// How long the poll took, in milliseconds.
    elapsed_ms: u64,
}

/// A meta group and its peers.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct SnapshotGroup {
    /// The group's name in subjects.
    group: Name,
    /// The JetStream domain; empty if there is none.
    domain: Name,
    /// The clusters from which the peers responded.
    clusters: BTreeSet<Name>,
    /// The name of the meta leader.
    leader: Option<Name>,
    /// The peer ID of the meta leader.
    leader_id: Option<PeerId>,
    /// The peers that claim to be the leader.
    claimants: Vec<Name>,
    /// Whether the leader's peer list includes every peer of the group.
    complete: bool,
    /// The number of peers, including offline ones.
    size: Option<u64>,
    /// How many peers are needed for a quorum.
    quorum: Option<u64>,
    /// Whether an operator lowered the quorum (`rescue`).
    rescue: bool,
    /// How many peers responded with JetStream enabled.
    answering: u64,
    /// How many peers are online.
    online: Option<u64>,
    /// How many more peers can fail before the quorum is lost; negative if it is lost or depends on stuck
    /// peers.
    failures_left: Option<i64>,
    /// The peers.
    peers: Vec<SnapshotPeer>,
    /// The confirmed problems of the group, and of peers that are still online.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conditions: Vec<SnapshotCondition>,
}

/// A problem with the group, or with a peer that is still online.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct SnapshotCondition {
    /// The code of the check.
    check: &'static str,
    /// The peer's ID; `null` for the whole group.
    peer: Option<PeerId>,
    /// How severe the problem is.
    severity: Severity,
    /// The problem, on one line.
    summary: String,
    /// The measured value and its limits.
    measure: Option<Measure>,
}

/// A peer, and what the servers report about it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct SnapshotPeer {
    /// The Raft peer ID, which stays the same across restarts.
    id: PeerId,
    /// The server name.
    name: Option<Name>,
    /// The cluster that the peer last responded from.
    cluster: Option<Name>,
    /// Whether this peer is the meta leader.
    leader: bool,
    /// Whether the peer is the leader or is in the leader's peer list.
    listed: bool,
    /// Whether the peer responded.
    answered: bool,
    /// Whether the peer reports that JetStream is disabled.
    disabled: bool,
    /// The peer's `offline` flag in the leader's peer list.
    offline: Option<bool>,
    /// Whether the leader lists the peer as current.
    current: Option<bool>,
    /// How long ago the leader heard from the peer, in nanoseconds.
    active_ns: Option<i64>,
    /// How many operations the peer is behind the leader.
    lag: Option<u64>,
    /// The META_001 verdict on whether the peer is offline.
    verdict: Verdict,
    /// The probable cause, if the peer is offline or suspected.
    cause: Option<CauseKind>,
    /// When the peer last responded to metawatch. RFC 3339, UTC.
    #[schemars(with = "Option<String>")]
    last_heard: Option<Stamp>,
    /// How each reporting server lists the peer: `offline`, `online`, `current` or `not_current`.
    opinions: BTreeMap<Name, &'static str>,
}

/// A server that responded.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct SnapshotServer {
    /// The server name.
    name: Name,
    /// The server ID, which changes at every restart.
    id: Name,
    /// The server's cluster; empty if there is none.
    cluster: Name,
    /// The server's JetStream domain; empty if there is none.
    domain: Name,
    /// The version of nats-server.
    version: Name,
    /// `member` if the server is in a meta group, `standalone` if it runs JetStream without one, or
    /// `disabled`.
    jetstream: &'static str,
}

impl Snapshot {
    /// Creates a snapshot of these groups. `verdict` returns the verdict to show for a finding.
    pub(crate) fn of_groups<'a>(
        groups: impl Iterator<Item = &'a GroupView>,
        view: &ClusterView,
        findings: &[Finding],
        alerts: &AlertTable,
        monitor: &Monitor,
        verdict: impl Fn(&Finding) -> Verdict,
    ) -> Self {
        let verdicts: BTreeMap<(&Name, PeerId), &Finding> = check::peers_of(findings)
            .filter_map(|finding| Some(((&finding.group, finding.peer?), finding)))
            .collect();
        let group = |group: &GroupView| {
            let peer = |peer: &PeerView| {
                let finding = verdicts.get(&(&group.key, peer.id)).copied();
                snapshot_peer(peer, finding, finding.map_or(Verdict::Unknown, &verdict))
            };
            let impact = alerts.impact(group, findings);
            SnapshotGroup {
                group: group.key.clone(),
                domain: group.domain.clone(),
                clusters: group.clusters.clone(),
                leader: group.authority.as_ref().map(|authority| authority.name.clone()),
                leader_id: group.authority.as_ref().map(|authority| authority.peer),
                claimants: group.claimants.clone(),
                complete: group.authority.as_ref().is_some_and(|authority| authority.complete),
                size: group.size,
                quorum: group.quorum,
                rescue: group.rescue,
                answering: group.answering,
                online: impact.online,
                failures_left: impact.failures_left,
                peers: group.peers.iter().map(peer).collect(),
                conditions: conditions(check::of_group(findings, &group.key)),
            }
        };
        Self {
            v: 1,
            epoch: snapshot_epoch(view, event_epoch(&view.epoch, monitor)),
            groups: groups.map(group).collect(),
            servers: view
                .servers
                .iter()
                .map(|server| SnapshotServer {
                    name: server.name.clone(),
                    id: server.id.clone(),
                    cluster: server.cluster.clone(),
                    domain: server.domain.clone(),
                    version: server.version.clone(),
                    jetstream: part(server.part),
                })
                .collect(),
            inconsistent: view.inconsistent().cloned().collect(),
        }
    }
}

fn conditions(findings: &[Finding]) -> Vec<SnapshotCondition> {
    let bad = findings.iter().filter(|finding| finding.verdict == Verdict::Fault);
    bad.filter_map(|finding| {
        Some(SnapshotCondition {
            check: finding.check,
            peer: finding.peer,
            severity: finding.severity,
            summary: finding.problem.words.clone()?,
            measure: finding.measure,
        })
    })
    .collect()
}

/// Returns the JSON value for a server's role in JetStream.
pub(crate) fn part(part: Part) -> &'static str {
    match part {
        Part::Member => "member",
        Part::Standalone => "standalone",
        Part::Disabled => "disabled",
    }
}

fn snapshot_epoch(view: &ClusterView, epoch: EventEpoch) -> SnapshotEpoch {
    SnapshotEpoch {
        id: epoch.id,
        ended: epoch.ended,
        expected: epoch.expected,
        heard: epoch.heard,
        missing: view.epoch.missing.clone(),
        counts: view.epoch.counts,
        rejects: view.epoch.rejects.iter().map(|(_, detail)| detail.clone()).collect(),
        elapsed_ms: epoch.elapsed_ms,
    }
}

fn snapshot_peer(peer: &PeerView, finding: Option<&Finding>, verdict: Verdict) -> SnapshotPeer {
    let row = peer.row.as_ref();
    SnapshotPeer {
        id: peer.id,
        name: peer.name.clone(),
        cluster: Some(peer.cluster.clone()).filter(|cluster| !cluster.is_empty()),
        leader: peer.leader,
        listed: row.is_some() || peer.leader,
        answered: peer.answer != Answer::None,
        disabled: peer.answer == Answer::Disabled,
        offline: row.map(|row| row.offline),
        current: row.map(|row| row.current),
        active_ns: row.map(|row| row.active_ns),
        lag: row.map(|row| row.lag),
        verdict,
        cause: finding.and_then(Finding::cause),
        last_heard: peer.last_heard,
        opinions: peer.opinions.iter().map(|(name, reported)| (name.clone(), opinion(*reported))).collect(),
    }
}

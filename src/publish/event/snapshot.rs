//! The view (every meta group and peer, as seen in one poll) as JSON. It is printed by
//! `metawatch view --format json` and returned by the watcher's NATS service.

use std::collections::{BTreeMap, BTreeSet};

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
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Snapshot {
    v: u32,
    epoch: SnapshotEpoch,
    groups: Vec<SnapshotGroup>,
    servers: Vec<SnapshotServer>,
    inconsistent: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
struct SnapshotEpoch {
    id: String,
    ended: String,
    expected: u64,
    heard: u64,
    missing: Vec<Name>,
    #[serde(flatten)]
    counts: Counts,
    rejects: Vec<String>,
    elapsed_ms: u64,
}

#[derive(Clone, Debug, Serialize)]
struct SnapshotGroup {
    group: Name,
    domain: Name,
    clusters: BTreeSet<Name>,
    leader: Option<Name>,
    leader_id: Option<PeerId>,
    claimants: Vec<Name>,
    complete: bool,
    size: Option<u64>,
    quorum: Option<u64>,
    rescue: bool,
    answering: u64,
    online: Option<u64>,
    failures_left: Option<i64>,
    peers: Vec<SnapshotPeer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conditions: Vec<SnapshotCondition>,
}

/// A problem with the group, or with a peer that is still online.
#[derive(Clone, Debug, Serialize)]
struct SnapshotCondition {
    check: &'static str,
    peer: Option<PeerId>,
    severity: Severity,
    summary: String,
    measure: Option<Measure>,
}

#[derive(Clone, Debug, Serialize)]
struct SnapshotPeer {
    id: PeerId,
    name: Option<Name>,
    cluster: Option<Name>,
    leader: bool,
    listed: bool,
    answered: bool,
    disabled: bool,
    offline: Option<bool>,
    current: Option<bool>,
    active_ns: Option<i64>,
    lag: Option<u64>,
    verdict: Verdict,
    cause: Option<CauseKind>,
    last_heard: Option<Stamp>,
    opinions: BTreeMap<Name, &'static str>,
}

#[derive(Clone, Debug, Serialize)]
struct SnapshotServer {
    name: Name,
    id: Name,
    cluster: Name,
    domain: Name,
    version: Name,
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

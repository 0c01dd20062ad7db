//! The decision of `ok-to-stop --any`, split by server. It shows what the failure or restart of each one would cost.

use std::collections::BTreeSet;

use super::decision::{AssetQuorum, EvidenceKind, GateDecision};
use super::evidence::GateEvidence;
use super::members::{absence, meta_quorum};
use super::snapshots::GroupSnapshots;
use super::{DoomedServer, REPLICATED, RestartLoss, StopRequest};
use crate::base::name::{Name, PeerId};
use crate::message::AffectedAsset;
use crate::observe::replication::{JudgedAsset, ReplicaState};
use crate::observe::view::{GroupView, PeerView};
use crate::observe::wire::version::sources_miss_interest_messages;

/// What stopping one server means.
#[derive(Debug)]
pub(crate) struct ServerStop {
    pub(crate) group: Name,
    pub(crate) server: String,
    pub(crate) listing: Listing,
    pub(crate) decision: GateDecision,
    /// The server's R1 streams with file storage, whose only copy is on its disk.
    pub(crate) only_on_disk: Vec<AffectedAsset>,
    /// The server's interest streams that can lose messages in a restart.
    pub(crate) interest_at_risk: Vec<AffectedAsset>,
    /// Its other replicated interest streams, which can lose messages if they get a consumer while it is down.
    pub(crate) interest_if_consumer_added: Vec<AffectedAsset>,
}

/// Whether a server has listed its streams and consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    Listed,
    /// The server was asked, and [`GateDecision::unknown`] says why it sent no list.
    Failed,
    /// The server could not be asked, for this reason.
    Absent(String),
}

impl GateEvidence {
    /// Returns the decision for each peer, and for each running server that was removed. The evidence must have been
    /// gathered for `any`, which is a request for any one server.
    pub(crate) fn by_server(&self, any: &StopRequest) -> Vec<ServerStop> {
        let mut servers = Vec::new();
        for group in any.groups(&self.first).unwrap_or_default() {
            let (Some(last), Some(snapshots)) = (self.last.group(&group.key), self.snapshots.get(&group.key))
            else {
                continue;
            };
            let interest: Vec<_> =
                snapshots.assets().filter(|it| it.is_interest && it.replicas.len() > 1).collect();
            let r1_files: Vec<_> = snapshots.assets().filter(is_r1_file_stream).collect();
            for (stopping, decision) in self.alternatives(any, group).unwrap_or_default() {
                let Some(&peer) = stopping.first() else { continue };
                let [interest_at_risk, interest_if_consumer_added] =
                    interest_streams(&interest, peer, &decision, group, snapshots);
                let only_on_disk = r1_files.iter().filter(|it| it.replicas.contains_key(&peer));
                let only_on_disk =
                    only_on_disk.map(|it| AffectedAsset::new(it.key, &snapshots.earlier.accounts, 1, 1));
                servers.push(ServerStop {
                    group: group.key.clone(),
                    server: last.label_of(peer),
                    listing: listing(peer, group, snapshots),
                    decision,
                    only_on_disk: only_on_disk.collect(),
                    interest_at_risk,
                    interest_if_consumer_added,
                });
            }
            for removed in DoomedServer::removed(any, &self.last, last, self.watcher.report()) {
                let (server, meta) = (removed.server.clone(), vec![meta_quorum(last, &BTreeSet::new())]);
                servers.push(ServerStop {
                    group: group.key.clone(),
                    server,
                    listing: Listing::Listed,
                    decision: GateDecision { meta, doomed: vec![removed], ..GateDecision::default() },
                    only_on_disk: Vec::new(),
                    interest_at_risk: Vec::new(),
                    interest_if_consumer_added: Vec::new(),
                });
            }
        }
        servers
    }
}

impl ServerStop {
    /// Returns the R1 and R2 streams and consumers that are unavailable while the server is down, but keep their data.
    pub(crate) fn stopped(&self) -> impl Iterator<Item = &AssetQuorum> {
        let GateDecision { blocking, changing, interrupted, .. } = &self.decision;
        // Any other R1 or R2 stream that blocks the stop is down already, and may be on another server.
        let blocking = blocking.iter().filter(|it| it.loses_messages || it.has_gap);
        let all = interrupted.iter().chain(changing).chain(blocking);
        all.filter(|it| it.asset.replicas < REPLICATED as u64 && !it.quorum.holds() && !self.is_emptied(it))
    }

    /// Returns the streams and consumers whose only complete copy is in the server's memory.
    pub(crate) fn emptied(&self) -> impl Iterator<Item = &AssetQuorum> {
        self.decision.blocking.iter().filter(|it| self.is_emptied(it))
    }

    /// Returns the streams that the server's version of nats-server can empty when it starts.
    pub(crate) fn emptied_by_version(&self) -> impl Iterator<Item = &AssetQuorum> {
        self.decision.blocking.iter().filter(|it| it.losses.contains(&RestartLoss::Redeclared))
    }

    /// A running server that sent no list counts as offline, but probably has another copy.
    fn is_emptied(&self, it: &AssetQuorum) -> bool {
        it.losses.contains(&RestartLoss::OnlyCopyInMemory)
            && (it.asset.replicas == 1 || self.decision.has_checked(EvidenceKind::Replicas))
    }
}

fn is_r1_file_stream(asset: &JudgedAsset<'_>) -> bool {
    asset.key.consumer.is_none() && asset.replicas.len() == 1 && !asset.in_memory
}

fn listing(peer: PeerId, group: &GroupView, snapshots: &GroupSnapshots) -> Listing {
    match group.peer(peer) {
        _ if snapshots.earlier.servers.contains_key(&peer) => Listing::Listed,
        Some(view) if snapshots.targets.iter().all(|target| target.peer != peer) => {
            Listing::Absent(absence(view, &view.label()))
        }
        Some(_) | None => Listing::Failed,
    }
}

/// Returns those of the `streams` on `peer` that its restart puts at risk, and then the others on it.
fn interest_streams(
    streams: &[JudgedAsset<'_>],
    peer: PeerId,
    decision: &GateDecision,
    group: &GroupView,
    snapshots: &GroupSnapshots,
) -> [Vec<AffectedAsset>; 2] {
    let refused = decision.blocking.iter().filter(|it| it.losses.contains(&RestartLoss::Interest));
    let refused: BTreeSet<(&str, &str)> = refused.map(|it| (&*it.asset.account, &*it.asset.stream)).collect();
    let sources_miss = group.members().filter_map(PeerView::version).any(sources_miss_interest_messages);
    let (mut at_risk, mut others) = (Vec::new(), Vec::new());
    for stream in streams.iter().filter(|it| it.replicas.contains_key(&peer)) {
        let is_at_risk = refused.contains(&(&*stream.key.account, &*stream.key.stream))
            || (stream.is_origin && sources_miss);
        let online = stream.members(|state| state != ReplicaState::Offline).count();
        let list = if is_at_risk { &mut at_risk } else { &mut others };
        list.push(AffectedAsset::new(stream.key, &snapshots.earlier.accounts, stream.replicas.len(), online));
    }
    [at_risk, others]
}

//! The logic of `ok-to-stop`. An *asset* is a stream or a durable consumer. A replica has a *gap* if it has
//! the newest message but is missing older ones.
//!
//! Suppose that a rolling restart stops s2 while s1 is still catching up. Two of three servers are running,
//! but an R3 stream has only one replica in sync. To prevent that, an OK means five things:
//!
//! 1. The remaining servers can reach each other, can store messages, and keep a quorum in sync for the meta
//!    group and for each asset with three or more replicas.
//! 2. As far as message counts can show, none of them is missing data that a stopping server holds.
//! 3. The stopping servers' restart is not known to lose messages.
//! 4. The remaining servers all responded at most 2 s before the OK, in every meta group.
//! 5. No running watcher has an alert that blocks the stop, or is still looking for lost messages.
//!
//! Start reading at [`collect`]. Its [`GateEvidence`] yields a [`GateDecision`], which lists each kind of evidence
//! with its age, or with the reason why it is missing.

mod any;
mod assets;
mod by_server;
mod collector;
mod decision;
mod descriptors;
mod evidence;
#[allow(dead_code, clippy::unwrap_used, reason = "it serves tests, and the fuzzer uses a part")]
#[cfg(any(test, fuzzing))]
pub(crate) mod fixture;
mod known_gaps;
mod members;
mod outsiders;
mod restart_loss;
mod restart_order;
mod routes;
mod snapshots;
mod stopped_streams;

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use by_server::{Listing, ServerStop};
pub(crate) use collector::{SNAPSHOT_INTERVAL, collect};
pub(crate) use decision::{
    AssetQuorum, BrokenRoute, Checked, EvidenceKind, GateDecision, NotChecked, Safety,
};
pub(crate) use evidence::GateEvidence;
pub(crate) use known_gaps::KnownGaps;
pub(crate) use members::RemainingQuorum;
pub(crate) use outsiders::{DeletionCause, DoomedServer};
pub(crate) use restart_loss::{RestartLoss, Upgrade};

use crate::base::name::{Name, PeerId};
use crate::base::text::{join_some, printable};
use crate::observe::view::{ClusterView, GroupView, Part, PeerView};

/// The smallest replica count at which an asset keeps its quorum when one replica stops.
const REPLICATED: usize = 3;

/// The stop to evaluate. Either `servers` or `any` is required. The other fields match the flags of
/// `metawatch ok-to-stop`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct StopRequest {
    /// The names of the servers that would stop together.
    pub(crate) servers: Vec<String>,
    /// Whether to evaluate stopping any one peer, instead of `servers`.
    pub(crate) any: bool,
    /// The name of the servers' meta group. Without it, a server name matches servers in every group.
    pub(crate) group: Option<String>,
    /// Whether to also refuse a stop that interrupts an R1 or R2 stream or consumer, or if a stopping replica
    /// has more messages than every remaining one, even if nobody seems to need them.
    pub(crate) strict: bool,
    /// Whether to refuse the stop if the restart itself would lose messages or a consumer's position.
    pub(crate) keep_messages: bool,
    /// The accounts, or streams as `ACCOUNT/STREAM`, that never block the stop.
    pub(crate) ignore: Vec<String>,
    /// The accounts or streams whose replica with the most messages may stop.
    pub(crate) accept_difference: Vec<String>,
    /// The version of nats-server with which the servers will start again, if that is another one.
    pub(crate) next_version: Option<String>,
}

impl Default for StopRequest {
    fn default() -> Self {
        let (servers, ignore, accept_difference) = Default::default();
        let (any, group, strict, next_version) = Default::default();
        Self { servers, any, group, strict, keep_messages: true, ignore, accept_difference, next_version }
    }
}

impl StopRequest {
    fn peers(&self) -> BTreeSet<PeerId> {
        self.servers.iter().map(|name| PeerId::of_server(name)).collect()
    }

    /// Returns the meta groups to evaluate, or the reason why a server was not found in any.
    fn groups<'a>(&self, view: &'a ClusterView) -> Result<Vec<&'a GroupView>, String> {
        let is_meant = |group: &&GroupView| self.group.as_ref().is_none_or(|key| key == group.key.as_str());
        let meant = || view.groups.iter().filter(is_meant);
        let nobody = || match &self.group {
            Some(key) => format!("meta group {} is unknown or is not responding", printable(key)),
            None => "no meta group responded".to_owned(),
        };
        if self.any {
            return Some(meant().collect::<Vec<_>>()).filter(|all| !all.is_empty()).ok_or_else(nobody);
        }
        let mut keys = BTreeSet::new();
        for text in &self.servers {
            let (name, id) = (Name::new(text), PeerId::of_server(text));
            let answers_as =
                |part| view.servers.iter().any(|server| server.name == name && server.part == part);
            if answers_as(Part::Standalone) && self.group.is_none() {
                return Err(format!(
                    "{name} is not clustered, so its streams are unavailable while it is stopped"
                ));
            }
            let mut own: Vec<_> = meant().filter(|group| group.peer(id).is_some()).collect();
            if own.is_empty() && answers_as(Part::Disabled) {
                // A server with JetStream disabled may still be a peer. Only complete peer lists rule that
                // out, so evaluate every group.
                own.extend(meant());
            }
            if own.is_empty() {
                let peers: BTreeSet<_> =
                    meant().flat_map(|group| &group.peers).map(PeerView::label).collect();
                return Err(if peers.is_empty() {
                    nobody()
                } else if let Some(why) = meant().find_map(missing_peer_list) {
                    format!("{why}, so {name} cannot be looked up. {}", suggest_names(text, peers))
                } else {
                    format!("unknown server {name}. {}", suggest_names(text, peers))
                });
            }
            keys.extend(own.into_iter().map(|group| &group.key));
        }
        Ok(meant().filter(|group| keys.contains(&group.key)).collect())
    }
}

/// Returns a hint for an unknown server name: the full names that `given` abbreviates, or else the known
/// peers. A short name is never accepted, because it may be the full name of a server that did not respond.
fn suggest_names(given: &str, peers: BTreeSet<String>) -> String {
    let prefix = format!("{given}.");
    let full: Vec<String> = peers.iter().filter(|peer| peer.starts_with(&prefix)).cloned().collect();
    if full.is_empty() {
        format!("Known peers: {}", join_some(peers))
    } else {
        format!("Use the full name: {}", join_some(full))
    }
}

/// Returns the reason why the group's peer list is unavailable, if it is. On older servers, only the leader
/// reports the list.
fn missing_peer_list(group: &GroupView) -> Option<String> {
    match group.silent_leader {
        Some(leader) => Some(format!("the meta leader {} is not responding", group.label_of(leader))),
        None => group.authority.is_none().then(|| format!("no leader responded in meta group {}", group.key)),
    }
}

#[cfg(test)]
mod tests;

//! Whether servers may stop. An OK means four things:
//!
//! 1. The servers that stay hear each other, can store messages, and keep a quorum in sync for the meta group and
//!    for each asset of three or more replicas.
//! 2. As far as counts can show, none of them lacks data that a stopping server holds.
//! 3. They all answered at most 2 s before the OK, in every meta group.
//! 4. No running watcher objects.
//!
//! [`EvidenceCollector`] says what to ask, and the shell or a simulation asks it. Its [`GateEvidence`] gives a
//! [`GateDecision`], which names each kind of evidence with its age, or with the reason why it could not be seen.

mod any;
mod assets;
mod collector;
mod decision;
mod evidence;
#[allow(dead_code, clippy::unwrap_used, reason = "it serves tests, and the fuzzer uses a part")]
#[cfg(any(test, fuzzing))]
pub(crate) mod fixture;
mod members;
mod routes;
mod snapshots;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub(crate) use collector::{EvidenceCollector, GateRequest, Polls, SNAPSHOT_INTERVAL};
pub(crate) use decision::{AssetQuorum, DivergedStream, EvidenceKind, GateDecision, RemainingQuorum, Safety};
pub(crate) use evidence::{GateEvidence, WatcherResponse};

use crate::base::name::{Name, PeerId, join_some, printable};
use crate::observe::view::{ClusterView, GroupView, Part, PeerView};

/// With fewer replicas, an asset loses its quorum with any of them.
const REPLICATED: usize = 3;

/// What is asked. As JSON, it is a request on `<prefix>.ok-to-stop`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct StopRequest {
    /// The names of the servers that would stop together.
    pub(crate) servers: Vec<String>,
    /// Instead of `servers`: one server would stop, and it may be any member.
    pub(crate) any: bool,
    /// The key of their meta group. Without one, a name means every server that has it.
    pub(crate) group: Option<String>,
    /// Whether assets of one or two replicas block too, and the stop of a replica that has more messages than all
    /// that stay.
    pub(crate) strict: bool,
    /// Whether a stream or a consumer in memory blocks if all its replicas would stop.
    pub(crate) keep_messages: bool,
    /// The accounts, and the streams as `ACCOUNT/STREAM`, that do not count.
    pub(crate) ignore: Vec<String>,
}

impl StopRequest {
    fn peers(&self) -> BTreeSet<PeerId> {
        self.servers.iter().map(|name| PeerId::of_server(name)).collect()
    }

    /// Returns the meta groups to judge, or why a name cannot be placed.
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
                // Only complete lists show that it is nobody's peer.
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

/// Offers the full names that `given` is short for, or else lists the peers. A short name is never accepted, because
/// it may be the full name of a server that did not respond.
fn suggest_names(given: &str, peers: BTreeSet<String>) -> String {
    let prefix = format!("{given}.");
    let full: Vec<String> = peers.iter().filter(|peer| peer.starts_with(&prefix)).cloned().collect();
    if full.is_empty() {
        format!("Known peers: {}", join_some(peers))
    } else {
        format!("Use the full name: {}", join_some(full))
    }
}

/// Returns why a group may have peers that no reply names. On older servers, only the leader lists them.
fn missing_peer_list(group: &GroupView) -> Option<String> {
    match group.silent_leader {
        Some(leader) => Some(format!("the meta leader {} is not responding", group.label_of(leader))),
        None => group.authority.is_none().then(|| format!("no leader responded in meta group {}", group.key)),
    }
}

#[cfg(test)]
mod tests;

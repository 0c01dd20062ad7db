//! Describes the servers of a whole meta group by their clusters, because the group's own name is often
//! `default`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::clusters;
use crate::base::name::Name;
use crate::observe::view::{GroupView, PeerView};

/// The maximum number of peers to list, which limits the size of the reply on `<prefix>.alerts`.
const PEERS_MAX: usize = 32;

/// The servers of a meta group. Watchers send this to commands, which cannot otherwise learn about a group
/// that is unreachable.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Site {
    /// The clusters from which the peers last responded.
    clusters: Vec<Name>,
    /// The number of peers; `null` if unknown.
    pub(crate) size: Option<u64>,
    /// The names of up to 32 peers.
    pub(crate) peers: Vec<String>,
    /// Whether servers without JetStream respond from the same cluster, while none of the peers does.
    pub(crate) cluster_responds: bool,
}

impl Site {
    pub(crate) fn of(group: &GroupView) -> Self {
        Self {
            clusters: group.clusters.iter().filter(|cluster| !cluster.is_empty()).cloned().collect(),
            size: group.size,
            peers: group.members().take(PEERS_MAX).map(PeerView::label).collect(),
            cluster_responds: group.neighbours_answer,
        }
    }

    /// Whether the group has ever responded, as opposed to being known only from another watcher's alerts.
    pub(crate) fn has_responded(&self) -> bool {
        !self.clusters.is_empty()
    }

    /// Returns a label such as `cluster hub`, or `meta group NAME` if the group's clusters are unknown.
    fn label(&self, group: &Name) -> String {
        clusters::describe(&self.clusters).unwrap_or_else(|| format!("meta group {group}"))
    }

    /// Returns a headline such as `all 3 servers in cluster hub are unreachable`.
    pub(crate) fn unreachable_headline(&self, group: &Name) -> String {
        let verb = if self.size == Some(1) { "is" } else { "are" };
        format!("{} {verb} unreachable", self.servers(group))
    }

    /// Returns the headline for a silence that may still turn out to be a brief reconnect.
    pub(crate) fn suspected_headline(&self, group: &Name) -> String {
        format!("{} may be unreachable", self.servers(group))
    }

    fn servers(&self, group: &Name) -> String {
        let (site, server) =
            (self.label(group), if self.cluster_responds { "JetStream server" } else { "server" });
        match self.size {
            Some(1) => format!("the only {server} in {site}"),
            Some(2) => format!("both {server}s in {site}"),
            Some(size) => format!("all {size} {server}s in {site}"),
            None => format!("all {server}s in {site}"),
        }
    }

    /// Returns a headline such as `cluster hub is reachable again`.
    pub(crate) fn reachable_headline(&self, group: &Name) -> String {
        let verb = if self.clusters.len() > 1 { "are" } else { "is" };
        format!("{} {verb} reachable again", self.label(group))
    }
}

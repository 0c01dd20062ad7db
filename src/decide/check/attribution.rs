//! The root cause when an offline peer or a lost quorum in a supercluster is only a symptom.

use serde::{Deserialize, Serialize};

use crate::base::name::Name;

/// An attribution names at most this many clusters or hosts, to limit the size of the saved alert.
pub(super) const NAMED_MAX: usize = 16;

/// The root cause of an outage in a supercluster. It is saved with open alerts, so the serialized names must
/// not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Attribution {
    /// No server of the peer's own cluster responds.
    #[serde(rename = "own_cluster")]
    OwnCluster(Name),
    /// No server of these clusters responds. This explains either a lost quorum, or an offline peer whose
    /// cluster is unknown but is probably one of them.
    #[serde(rename = "clusters")]
    Clusters(Vec<Name>),
    /// The peer's cluster is running, but all of it is cut off from the cluster of the leader or of the
    /// watcher.
    #[serde(rename = "link")]
    Link { cluster: Name, from: Name },
    /// The peer is running, but is probably cut off because its traffic uses a gateway connection to one of
    /// these silent servers.
    #[serde(rename = "silent_hosts")]
    SilentHosts(Vec<Name>),
}

impl Attribution {
    /// The names of the runbook's sections about these root causes.
    pub(crate) const TOPICS: [&str; 2] = ["cluster_unreachable", "gateway_cut_off"];

    /// Returns the name of the runbook section for this attribution.
    pub(crate) fn topic(&self) -> &'static str {
        match self {
            Self::OwnCluster(_) | Self::Clusters(_) | Self::Link { .. } => Self::TOPICS[0],
            Self::SilentHosts(_) => Self::TOPICS[1],
        }
    }

    /// Returns the clusters or servers that the outage is attributed to.
    pub(crate) fn names(&self) -> &[Name] {
        match self {
            Self::OwnCluster(cluster) | Self::Link { cluster, .. } => std::slice::from_ref(cluster),
            Self::Clusters(names) | Self::SilentHosts(names) => names,
        }
    }

    pub(crate) fn is_within_bounds(&self) -> bool {
        self.names().len() <= NAMED_MAX
    }
}

//! The position of the meta group's Raft log, according to `RAFTZ`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ApiReply, AssetSnapshot, TargetServer};
use crate::base::name::Name;
use crate::observe::wire::health::META_GROUP;

/// The Raft nodes of the system account, by account and group name.
pub(crate) type MetaNodeReply = ApiReply<BTreeMap<String, BTreeMap<String, MetaNode>>>;

#[derive(Deserialize)]
pub(crate) struct MetaNode {
    id: Name,
    leader: Option<Name>,
    quorum_needed: usize,
    term: u64,
    committed: u64,
    /// The index of the last entry in the log.
    pindex: u64,
}

/// The log of a meta leader that a quorum follows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MetaLog {
    term: u64,
    /// The server ID of the leader.
    leader: Name,
    pub(crate) committed: u64,
    last_index: u64,
    /// When the snapshot began that found this position.
    pub(crate) seen_ns: i64,
}

impl MetaLog {
    /// Whether the group has lost state since the `earlier` position. Raft gives each term one leader, and elects only
    /// a peer that has every committed entry. The opposite proves nothing, because a new log can outgrow a short one.
    pub(crate) fn has_gone_back_from(&self, earlier: &Self) -> bool {
        let is_later_leader =
            self.term > earlier.term || (self.term, &self.leader) == (earlier.term, &earlier.leader);
        !is_later_leader || self.last_index < earlier.committed
    }
}

impl AssetSnapshot {
    /// Records the position of the log, unless the replies show no leader with a quorum. A former leader still claims
    /// its old term for a while after a partition or a freeze.
    pub(crate) fn add_meta_nodes<'a>(
        &mut self,
        replies: impl Iterator<Item = (&'a TargetServer, MetaNodeReply)>,
    ) {
        let node = |reply: MetaNodeReply| reply.into_data().ok()?.into_values().next()?.remove(META_GROUP);
        let nodes: Vec<_> = replies.filter_map(|(target, reply)| Some((target, node(reply)?))).collect();
        let leads = |(_, leader): &&(_, MetaNode)| {
            let follows =
                |node: &MetaNode| node.term == leader.term && node.leader.as_ref() == Some(&leader.id);
            follows(leader) && nodes.iter().filter(|(_, node)| follows(node)).count() >= leader.quorum_needed
        };
        self.meta_log = nodes.iter().find(leads).map(|(target, node)| MetaLog {
            term: node.term,
            leader: target.run.clone(),
            committed: node.committed,
            last_index: node.pindex,
            seen_ns: self.began.wall_ns(),
        });
    }
}

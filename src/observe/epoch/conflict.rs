//! Contradictions between the responses to one request.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::ServerKey;
use crate::base::name::Name;
use crate::base::text::join_some;
use crate::observe::wire::{JetStream, Reply, Server};

/// At most this many server IDs are listed in one conflict.
const IDS_MAX: usize = 8;

/// Responses to one request that cannot all come from one server: someone else is sending under its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Conflict {
    /// The server in whose name the responses were sent.
    pub(crate) server: ServerKey,
    /// How the responses contradict each other.
    pub(crate) kind: ConflictKind,
    /// The name of that server.
    pub(crate) name: Name,
    /// The server IDs in the responses, sorted, without duplicates and limited to the first few.
    pub(crate) ids: Vec<Name>,
}

/// How responses contradict each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConflictKind {
    /// One server process responded twice, although a real server responds only once. Either the responses
    /// differ in more than the sequence number, or one is unreadable.
    Answers,
    /// Several servers with the same name and cluster report different JetStream states. (Servers of
    /// different clusters, such as a hub and a leaf, can share a name.)
    Parts,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |id: &Name| if id.is_empty() { "without an ID".to_owned() } else { id.to_string() };
        let (name, ids) = (&self.name, join_some(self.ids.iter().map(shown)));
        match self.kind {
            ConflictKind::Answers => write!(f, "{name} ({ids}) sent two different responses to one request"),
            ConflictKind::Parts => {
                write!(f, "servers with different JetStream states are responding as {name} ({ids})")
            }
        }
    }
}

/// Whether two responses of one server process are equal except for their sequence numbers.
pub(super) fn agree(one: &Reply, other: &Reply) -> bool {
    fn about(server: &Server) -> [&Name; 5] {
        [&server.name, &server.id, &server.cluster, &server.domain, &server.version]
    }
    one.jetstream == other.jetstream && one.flaws == other.flaws && about(&one.server) == about(&other.server)
}

/// Returns the conflicts among these replies, sorted. `contradicted` yields each server process that sent two
/// different responses. The replies must be in the order of their servers' keys.
pub(super) fn conflicts<'a>(
    replies: &'a [Reply],
    contradicted: impl Iterator<Item = (&'a Name, &'a Reply)>,
) -> Vec<Conflict> {
    let mut ids: BTreeMap<(ServerKey, ConflictKind, &Name), BTreeSet<&Name>> = BTreeMap::new();
    for (id, reply) in contradicted {
        let key = (ServerKey::of(&reply.server), ConflictKind::Answers, &reply.server.name);
        ids.entry(key).or_default().insert(id);
    }
    let same_server = |one: &Reply, other: &Reply| {
        one.server.peer == other.server.peer && one.server.domain == other.server.domain
    };
    for runs in replies.chunk_by(same_server).filter(|runs| runs.len() > 1) {
        let mut clusters: BTreeMap<&Name, Vec<&Reply>> = BTreeMap::new();
        for reply in runs.iter().filter(|reply| !reply.server.cluster.is_empty()) {
            clusters.entry(&reply.server.cluster).or_default().push(reply);
        }
        for replies in clusters.values().filter(|replies| differ_in_jetstream_state(replies)) {
            let key = (ServerKey::of(&runs[0].server), ConflictKind::Parts, &replies[0].server.name);
            ids.entry(key).or_default().extend(replies.iter().map(|reply| &reply.server.id));
        }
    }
    let conflict = |((server, kind, name), ids): ((ServerKey, _, &Name), BTreeSet<&Name>)| Conflict {
        server,
        kind,
        name: name.clone(),
        ids: ids.into_iter().take(IDS_MAX).cloned().collect(),
    };
    ids.into_iter().map(conflict).collect()
}

fn differ_in_jetstream_state(replies: &[&Reply]) -> bool {
    let part = |reply: &Reply| std::mem::discriminant::<JetStream>(&reply.jetstream);
    replies.windows(2).any(|pair| part(pair[0]) != part(pair[1]))
}

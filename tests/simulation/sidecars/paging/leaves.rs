//! Leaf clusters, each with its own domain and meta group. Each is either healthy or completely unreachable.

use crate::simulation::model::{Group, server};

/// A server of a leaf cluster, with its fixed JSZ and STATSZ replies.
pub(super) struct LeafServer {
    pub(super) leaf: usize,
    pub(super) name: String,
    pub(super) jsz: String,
    pub(super) statsz: String,
}

/// Returns the three servers of the leaf cluster with this number.
pub(super) fn cluster(leaf: usize, minor: u32) -> Vec<LeafServer> {
    let (domain, mut group) = (format!("leaf{leaf}"), Group::default());
    for number in 1..=3 {
        let mut server = server(&format!("{domain}-{number}"), &domain, &domain, minor);
        server.load.extend(["streams", "consumers"].map(|field| (field.to_owned(), 0.into())));
        group.peers.insert(server.name.clone());
        group.servers.push(server);
    }
    group.leader = group.peers.first().cloned();
    let servers = group.servers.iter().map(|server| LeafServer {
        leaf,
        name: server.name.clone(),
        jsz: group.jsz(server).unwrap(),
        statsz: group.statsz(server, 0, false).unwrap(),
    });
    servers.collect()
}

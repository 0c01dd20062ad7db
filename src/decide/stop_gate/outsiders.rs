//! Servers that hold streams outside the meta group. They appear in no list of replicas, and delete those streams when
//! they start again and join the group.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::StopRequest;
use super::members::members;
use crate::base::name::{Name, PeerId, printable};
use crate::decide::watcher_report::WatcherReport;
use crate::observe::view::{Answer, ClusterView, GroupView, Part, ServerView};

/// A server whose next start deletes streams.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct DoomedServer {
    /// The name of the server.
    pub(crate) server: String,
    /// Whether it was removed from the meta group. Otherwise it is a peer that runs without its `cluster` block.
    pub(crate) removed: bool,
}

impl DoomedServer {
    pub(crate) fn description(&self) -> String {
        let why = if self.removed {
            "was removed from the meta group"
        } else {
            "is running without its `cluster` block"
        };
        format!("{} {why}, and can delete its streams when it starts again", self.server)
    }

    /// Returns the servers among those to stop that were removed while they were running. A removal disables JetStream
    /// although the configuration enables it, which tells such a server from one that has never had JetStream. If a
    /// reload has disabled it first, only a watcher can tell.
    pub(super) fn removed(
        stop: &StopRequest,
        view: &ClusterView,
        group: &GroupView,
        watcher: Option<&WatcherReport>,
    ) -> Vec<Self> {
        // Only a complete peer list shows that a server is no peer.
        let has_list = group.authority.as_ref().is_some_and(|leader| leader.complete);
        let was_removed = |server: &&ServerView| {
            let is_meant = stop.any || stop.servers.iter().any(|name| Name::new(name) == server.name);
            let is_peer = |group: &GroupView| members(group).any(|peer| peer.server_id == server.id);
            is_meant
                && server.part == Part::Disabled
                && (server.is_jetstream_configured || watcher.is_some_and(|it| it.saw_removal_of(&server.id)))
                && !server.cluster.is_empty()
                && (!stop.any || group.clusters.contains(&server.cluster))
                && !view.groups.iter().any(is_peer)
        };
        let removed = view.servers.iter().filter(|_| has_list && stop.keep_messages).filter(was_removed);
        removed.map(|it| Self { server: printable(it.name.as_str()).into_owned(), removed: true }).collect()
    }
}

/// Looks for silent peers that are running as standalone servers, which only a direct connection can reach.
#[derive(Debug, Default)]
pub(crate) struct StandaloneServers {
    wanted: BTreeSet<PeerId>,
    /// How many streams each standalone server holds.
    streams: BTreeMap<PeerId, u64>,
}

#[derive(Deserialize)]
struct Reply {
    server: Sender,
    data: Data,
}

#[derive(Deserialize)]
struct Sender {
    name: String,
}

#[derive(Deserialize)]
struct Data {
    #[serde(default)]
    streams: u64,
    meta_cluster: Option<IgnoredAny>,
}

impl StandaloneServers {
    /// Adds the silent ones among the stopping peers to those to look for.
    pub(super) fn look_for(&mut self, group: &GroupView, stopping: &BTreeSet<PeerId>) {
        let silent = members(group).filter(|peer| peer.answer == Answer::None && stopping.contains(&peer.id));
        self.wanted.extend(silent.map(|peer| peer.id));
    }

    /// Returns the peers whose own `JSZ` reply is needed.
    pub(crate) fn wanted(&self) -> &BTreeSet<PeerId> {
        &self.wanted
    }

    pub(crate) fn add_reply(&mut self, payload: &[u8]) {
        if let Ok(Reply { server, data: Data { streams, meta_cluster: None } }) =
            serde_json::from_slice(payload)
        {
            self.streams.insert(PeerId::of_server(&server.name), streams);
        }
    }

    pub(super) fn has_streams(&self, peer: PeerId) -> bool {
        self.streams.get(&peer).is_some_and(|streams| *streams > 0)
    }
}

//! Servers that delete their streams when they start again. Most of them hold these streams outside the meta group, so
//! they appear in no list of replicas.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::StopRequest;
use crate::base::name::{Name, PeerId};
use crate::base::text::printable;
use crate::decide::watcher_report::WatcherReport;
use crate::observe::view::{ClusterView, GroupView, Part, ServerView};

/// A server whose next start deletes streams.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct DoomedServer {
    /// The name of the server.
    pub(crate) server: String,
    /// Why it can delete its streams.
    pub(crate) cause: DeletionCause,
    /// Whether it was removed from the meta group.
    removed: bool,
    /// Whether `--keep-messages=false` has accepted the loss, so that it doesn't block the stop.
    pub(crate) accepted: bool,
}

/// Why a server can delete its streams when it starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::base::allow_later_values)]
pub(crate) enum DeletionCause {
    /// It was removed from the meta group.
    Removed,
    /// It is a peer that runs without its `cluster` block.
    Standalone,
    /// It may have deleted its meta snapshot when it ran out of file descriptors.
    NoMetaSnapshot,
}

impl DoomedServer {
    pub(crate) fn new(server: String, cause: DeletionCause, stop: &StopRequest) -> Self {
        Self { server, cause, removed: cause == DeletionCause::Removed, accepted: !stop.keep_messages }
    }

    pub(crate) fn description(&self) -> String {
        let why = match self.cause {
            DeletionCause::Removed => "was removed from the meta group",
            DeletionCause::Standalone => "is running without its `cluster` block",
            DeletionCause::NoMetaSnapshot => "may have lost its meta snapshot for lack of file descriptors",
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
        let has_list = group.has_complete_list();
        let was_removed = |server: &&ServerView| {
            let is_meant = stop.any || stop.servers.iter().any(|name| Name::new(name) == server.name);
            let is_peer = |group: &GroupView| group.members().any(|peer| peer.server_id == server.id);
            is_meant
                && server.part == Part::Disabled
                && (server.is_jetstream_configured || watcher.is_some_and(|it| it.saw_removal_of(&server.id)))
                && !server.cluster.is_empty()
                && (!stop.any || group.clusters.contains(&server.cluster))
                && !view.groups.iter().any(is_peer)
        };
        let removed = view.servers.iter().filter(|_| has_list).filter(was_removed);
        removed
            .map(|it| Self::new(printable(it.name.as_str()).into_owned(), DeletionCause::Removed, stop))
            .collect()
    }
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

/// Returns how many streams each standalone server holds, from the own `JSZ` replies of silent peers, which only a
/// direct connection can reach.
pub(super) fn standalone_streams(replies: &[Vec<u8>]) -> BTreeMap<PeerId, u64> {
    let replies = replies.iter().filter_map(|payload| serde_json::from_slice::<Reply>(payload).ok());
    let standalone = replies.filter(|it| it.data.meta_cluster.is_none());
    standalone.map(|it| (PeerId::of_server(&it.server.name), it.data.streams)).collect()
}

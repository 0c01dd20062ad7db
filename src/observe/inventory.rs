//! The inventory: which streams and consumers live on which peers, and in what condition.
//!
//! It is remembered from snapshot to snapshot, because an asset whose servers are all down appears in no
//! reply. It is also what watchers save and share, so its times are nanoseconds since 1970.
//!
//! An *asset* is a stream or a consumer. A *refresh* asks every peer to list its assets, and builds the next
//! inventory. An asset is *broken* if it has a fault that catching up will not fix.

mod backlog;
mod losses;
mod merge;
mod refresh;
mod settled;
mod task_health;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use backlog::CatchUpBacklog;
use losses::ProcessContinuity;
pub(crate) use losses::{ConsumersAhead, LostStream, MessageLoss, OrphanedStreams, StreamRecords, TotalLoss};
pub(crate) use refresh::{InventoryRefresh, RefreshResult};
pub(crate) use settled::Doubt;
pub(crate) use task_health::{RecurringTask, TaskHealth};

use super::asset_snapshot::{AccountNames, AssetKey, MetaLog};
use super::replication::{AssetCondition, ReplicaState};
use crate::base::name::{Name, PeerId};
use crate::base::rules::CLOCK_MARGIN;
use crate::base::stamp::between;
use crate::observe::view::{ClusterView, PeerView};

/// Systems with more peers get no inventory, because each per-server request is broadcast to all servers.
pub(crate) const PEERS_MAX: usize = 256;
/// How long an asset must stay broken before we rule out that it is merely loading or electing a leader.
pub(crate) const BROKEN_AFTER: Duration = Duration::from_secs(30);
/// How long a message loss keeps being reported.
pub(crate) const LOSS_SHOWN: Duration = Duration::from_mins(10);

/// Whether the system has more than [`PEERS_MAX`] peers.
pub(crate) fn is_too_large(view: &ClusterView) -> bool {
    view.groups.iter().flat_map(|group| &group.peers).nth(PEERS_MAX).is_some()
}

/// The inventories of all meta groups, by group key.
pub(crate) type Inventories = BTreeMap<Name, Inventory>;

/// Streams, each as its account's ID and its name.
type StreamSet = BTreeSet<(Arc<str>, Arc<str>)>;

/// The inventory of one meta group. It is cheap to clone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub(crate) taken_ns: i64,
    /// The peers whose assets are known.
    #[serde(rename = "holders")]
    pub(crate) hosts: BTreeMap<PeerId, ReplicaHost>,
    pub(crate) placements: Arc<[Placement]>,
    pub(crate) accounts: Arc<AccountNames>,
    /// The streams that have or may have interest retention; `None` if a release before 2.1.0 took the inventory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) interest_streams: Option<Arc<StreamSet>>,
    /// When a stream last stopped having interest retention, as it does while a repair protects it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) interest_ended_ns: Option<i64>,
    /// Whether `RAFTZ` was unavailable, so that Raft groups may have stale voters that `JSZ` doesn't show.
    #[serde(default)]
    pub(crate) voters_unchecked: bool,
    /// The servers that listed streams but gave no health check, each with the reason.
    #[serde(skip)]
    pub(crate) health_unchecked: BTreeMap<PeerId, String>,
    /// The servers that the last refresh did not ask, because their list could close a leaf node connection.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) skipped: BTreeSet<PeerId>,
    /// The peers that the streams named as their replicas in the last refresh.
    #[serde(skip)]
    pub(crate) peer_names: BTreeMap<PeerId, Name>,
    #[serde(flatten)]
    records: Arc<StreamRecords>,
    /// The last known position of the meta log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    meta_log: Option<MetaLog>,
    /// Whether the group has no stream although it has kept its meta log, so that any earlier ones were deleted.
    #[serde(skip)]
    pub(crate) has_deleted_all: bool,
    /// The recent losses of messages, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) losses: Vec<MessageLoss>,
    #[serde(default)]
    pub(crate) consumers_ahead: Arc<ConsumersAhead>,
    #[serde(default)]
    pub(crate) continuity: ProcessContinuity,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    orphans: Option<Arc<OrphanedStreams>>,
    /// A total loss that META_105 has yet to report. It is saved, because another watcher may take over first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) total_loss: Option<TotalLoss>,
    /// The age of the newest stream that has never had a message. Message loss cannot be detected in such a
    /// stream until an inventory refresh has seen a message in it.
    #[serde(skip)]
    pub(crate) youngest_empty: Option<Duration>,
    /// The peers that host a stream with a suspected, but unconfirmed, message loss.
    #[serde(skip)]
    pub(crate) in_doubt: BTreeSet<PeerId>,
    /// Whether the next inventory refresh will confirm or rule out a suspected message loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) suspects_loss: bool,
}

impl Inventory {
    /// Returns the record of the peer's last asset listing; `None` if the peer has been offline or restarted
    /// since.
    pub(crate) fn measured(&self, peer: &PeerView) -> Option<&ReplicaHost> {
        self.hosts.get(&peer.id).filter(|host| host.run.as_ref() == Some(&peer.server_id))
    }

    /// Whether the peer listed its assets in the last refresh, with the server ID `run`.
    pub(crate) fn has_listed(&self, peer: PeerId, run: &Name) -> bool {
        self.hosts.get(&peer).is_some_and(|it| it.listed_ns == self.taken_ns && it.run.as_ref() == Some(run))
    }

    fn placement_of(&self, stream: &AssetKey) -> Option<&Placement> {
        let has_it = |names: &Vec<Arc<str>>| names.contains(&stream.stream);
        self.placements.iter().find(|it| it.streams.get(&stream.account).is_some_and(has_it))
    }

    /// Whether a refresh after the one that found this loss has still seen no sign of the old meta log. Healthy
    /// servers can apply a deletion just before they start their Raft nodes.
    pub(crate) fn confirms_orphans(&self, loss: &MessageLoss) -> bool {
        loss.has_orphans() && loss.found_ns != self.taken_ns
    }

    /// Returns the supposed orphans, unless they have expired. Nothing else would clear R1 streams that were mistaken
    /// for orphans.
    fn recent_orphans(&self, now_ns: i64) -> Option<&OrphanedStreams> {
        self.orphans.as_deref().filter(|it| between(it.seen_ns, now_ns) < LOSS_SHOWN)
    }

    /// Returns the streams that the servers may be about to delete, because the meta log has gone backwards.
    pub(crate) fn proven_orphans(&self, now_ns: i64) -> Option<&OrphanedStreams> {
        self.recent_orphans(now_ns).filter(|it| it.proven_ns.is_some())
    }

    /// Returns the position of the meta log, unless it is so short that a new group without streams could reach it.
    /// Such a group logs only its peers and its elections.
    fn long_meta_log(&self) -> Option<&MetaLog> {
        self.meta_log.as_ref().filter(|log| log.committed > 4 * self.hosts.len() as u64)
    }

    /// Whether a refresh can still show that the meta log has survived a restart at this time.
    pub(crate) fn awaits_meta_log(&self, restart_ns: i64) -> bool {
        self.long_meta_log().is_some_and(|log| log.seen_ns < restart_ns)
    }

    /// Returns how long these assets had been unhealthy as of the last refresh; `None` if they are healthy.
    /// The time since then is excluded, because they may have recovered.
    pub(crate) fn unhealthy_for(&self, placement: &Placement) -> Option<Duration> {
        Some(between(placement.since_ns?, self.taken_ns))
    }

    /// Whether all that is wrong with these assets is normal in the first seconds after a server's start.
    pub(crate) fn may_be_starting(&self, placement: &Placement) -> bool {
        let AssetCondition { flaws, unassigned, stale_voters, leaderless, .. } = &placement.condition;
        let is_starting = |state: &ReplicaState| {
            [ReplicaState::Missing, ReplicaState::NoRaftNode, ReplicaState::Stopped].contains(state)
        };
        (*unassigned, *stale_voters) == (0, 0)
            && (*leaderless || flaws.values().any(is_starting))
            && flaws.values().all(|state| is_starting(state) || !state.is_broken())
            && self.unhealthy_for(placement) < Some(BROKEN_AFTER)
    }

    /// Whether any asset has been broken for so short a time that the cause may be transient, such as an
    /// election.
    pub(crate) fn needs_confirming(&self) -> bool {
        self.placements.iter().any(|it| it.may_be_transient() && self.unhealthy_for(it) < Some(BROKEN_AFTER))
    }

    /// Marks assets as healthy if their fault first appeared in the last refresh and may be transient.
    pub(crate) fn forget_new_faults(&mut self) {
        let is_new = |it: &&mut Placement| it.may_be_transient() && it.since_ns == Some(self.taken_ns);
        for placement in Arc::make_mut(&mut self.placements).iter_mut().filter(is_new) {
            (placement.condition, placement.since_ns) = Default::default();
        }
    }
}

/// A peer that has listed its assets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaHost {
    pub(crate) listed_ns: i64,
    /// The server ID with which the peer last listed its assets; `None` if the peer has been offline or
    /// without JetStream since.
    pub(crate) run: Option<Name>,
    /// The peer's stream and consumer counts when it last listed its assets.
    pub(crate) totals: (u64, u64),
    /// Whether the peer's assets may have changed since it last listed them.
    pub(crate) outdated: bool,
    pub(crate) backlog: Option<Arc<CatchUpBacklog>>,
    /// Whether the peer had returned or was behind, and too few other servers have listed their replicas since
    /// to show that it has caught up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_be_behind: bool,
    /// Whether one of the peer's assets was broken, or down with all its servers online, when it last listed
    /// them. That cannot be rechecked while the peer is offline.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) had_broken: bool,
    /// Whether one of the peer's replicas had a write error when it last listed its assets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) could_not_write: bool,
    /// How many accounts had JetStream enabled on the peer when it last listed its assets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) accounts: Option<u64>,
    /// The peer's version when it last listed its assets; `None` if a release before 2.1.0 listed them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<Name>,
    /// The peer's version, if it has an R1 file stream that this version can empty when it starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unsafe_version: Option<Name>,
    /// When the peer returned with such a version, for as long as it may still empty its streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) returned_ns: Option<i64>,
    /// When a file stream was found to be emptied on this process, whose store may therefore not be persistent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) emptied_ns: Option<i64>,
}

/// Asset names by parent: streams by account, or consumers by stream.
type AssetNames = BTreeMap<Arc<str>, Vec<Arc<str>>>;

/// A set of assets that are on the same peers and in the same condition. They fail together, so each poll
/// evaluates the set once instead of every asset.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Placement {
    pub(crate) members: BTreeSet<PeerId>,
    #[serde(default, skip_serializing_if = "AssetCondition::is_healthy")]
    pub(crate) condition: AssetCondition,
    /// When the assets became unhealthy or broken. The time is reset when a server comes back online, unless
    /// a replica has a persistent gap in its messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) since_ns: Option<i64>,
    /// Stream names by account.
    streams: AssetNames,
    /// Consumer names by account and stream.
    consumers: BTreeMap<Arc<str>, AssetNames>,
}

impl Placement {
    fn add(&mut self, AssetKey { account, stream, consumer }: AssetKey) {
        let (names, owner, name) = match consumer {
            None => (&mut self.streams, account, stream),
            Some(consumer) => (self.consumers.entry(account).or_default(), stream, consumer),
        };
        names.entry(owner).or_insert_with(|| Vec::with_capacity(1)).push(name);
    }

    fn may_be_transient(&self) -> bool {
        let is_replaying = self.condition.flaws.values().any(|state| *state == ReplicaState::Replaying);
        (self.condition.is_broken() || is_replaying) && self.condition.errors.is_empty()
    }

    /// Returns the numbers of streams and consumers.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let count = |names: &AssetNames| names.values().map(|names| names.len() as u64).sum::<u64>();
        (count(&self.streams), self.consumers.values().map(count).sum())
    }

    /// Returns the IDs of the accounts that have streams here.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = &str> {
        self.streams.keys().map(|id| &**id)
    }

    pub(crate) fn stream_keys(&self) -> impl Iterator<Item = AssetKey> + '_ {
        pairs(&self.streams).map(|(account, stream)| AssetKey::of_stream(account, stream))
    }

    /// Returns the streams, and then the consumers.
    pub(crate) fn keys(&self) -> impl Iterator<Item = AssetKey> + '_ {
        self.stream_keys().chain(self.consumers.iter().flat_map(|(account, names)| {
            pairs(names).map(|(stream, name)| AssetKey {
                consumer: Some(name.clone()),
                ..AssetKey::of_stream(account, stream)
            })
        }))
    }
}

fn pairs(names: &AssetNames) -> impl Iterator<Item = (&Arc<str>, &Arc<str>)> {
    names.iter().flat_map(|(owner, names)| names.iter().map(move |name| (owner, name)))
}

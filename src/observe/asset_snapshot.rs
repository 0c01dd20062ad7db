//! A snapshot of every stream and durable consumer replica that the responding peers of one meta group
//! report. It only stores what the servers report; [`super::replication`] classifies the replicas.
//!
//! An *asset* is a stream or a consumer. A server *lists* its assets in a detailed `JSZ` reply. A *sample* is
//! a further round of requests that collects only message counts.

mod counts;
mod faults;
#[allow(dead_code, clippy::unwrap_used, reason = "it serves tests, and the fuzzer uses a part")]
#[cfg(any(test, fuzzing))]
pub(crate) mod fixture;
mod health_plan;
mod meta_log;
mod reply;
mod request;
mod sample;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) use counts::{Backlog, ReplicaCounts, StreamSample};
pub(crate) use faults::{FaultReports, HealthCheck, ReplicaFault};
pub(crate) use health_plan::HealthPlan;
pub(crate) use meta_log::MetaLog;
pub(crate) use reply::{ApiReply, AssetListReply, Gateways};
pub(crate) use request::{ListDetail, RaftzSupport, TargetServer};
pub(crate) use sample::{Sample, SampleScope};

use crate::base::failure::Why;
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::base::text::printable;

/// Identifies a stream or a consumer within a meta group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AssetKey {
    /// The ID of the account: its name, or its public key under an operator.
    pub(crate) account: Arc<str>,
    pub(crate) stream: Arc<str>,
    pub(crate) consumer: Option<Arc<str>>,
}

/// Account names by account ID, for the accounts whose name differs from their ID.
pub(crate) type AccountNames = BTreeMap<Arc<str>, String>;

/// The replies to one round of requests for the servers' streams and consumers.
#[derive(Clone, Debug, Default)]
pub(crate) struct AssetSnapshot {
    pub(crate) began: Stamp,
    pub(crate) servers: BTreeMap<PeerId, ReportingServer>,
    /// An error message for each server that failed to list its assets.
    pub(crate) failures: Vec<Why>,
    /// Those of these servers that were not asked, because their list could close a leaf node connection.
    pub(crate) skipped: BTreeSet<PeerId>,
    pub(crate) assets: BTreeMap<AssetKey, Asset>,
    pub(crate) accounts: AccountNames,
    /// The peer names found in the streams' replica lists. They are needed because, without a meta leader, a
    /// poll may not name the peers that are down.
    pub(crate) peer_names: BTreeMap<PeerId, Name>,
    /// The size of each Raft group according to `RAFTZ`, by account and group name. Accounts without a
    /// `RAFTZ` reply are absent.
    pub(crate) voters: BTreeMap<Arc<str>, BTreeMap<Box<str>, usize>>,
    /// The Raft groups in which each server is an observer, which votes but cannot become leader.
    pub(crate) observers: BTreeMap<PeerId, BTreeSet<Box<str>>>,
    /// The Raft groups in which each server is fetching missed entries from the leader.
    pub(crate) catching_up: BTreeMap<PeerId, BTreeSet<Box<str>>>,
    /// `None` unless `RAFTZ` has shown a meta leader with a quorum.
    pub(crate) meta_log: Option<MetaLog>,
    pub(crate) meta_logs: BTreeMap<PeerId, MetaLogTimes>,
    /// The error message of the last failed `RAFTZ` request.
    pub(crate) raftz_failure: Option<String>,
    /// The `HEALTHZ` results for streams that a server was expected to list, but didn't.
    pub(crate) health: BTreeMap<(AssetKey, PeerId), UnlistedStreamHealth>,
    pub(crate) faults: FaultReports,
    /// How many further rounds of message counts (samples) were added to this snapshot.
    pub(crate) samples: usize,
    /// The account and name of each stream that another stream mirrors or sources. The account is `None` if
    /// the stream is reached through an import or a domain.
    pub(crate) origins: BTreeSet<(Option<Arc<str>>, Arc<str>)>,
}

/// A server that has listed its assets.
#[derive(Clone, Debug)]
pub(crate) struct ReportingServer {
    pub(crate) run: Name,
    /// The server's stream and consumer counts. The regular polls report the same two numbers.
    pub(crate) totals: (u64, u64),
    /// Whether the server knows a meta leader. If not, it may not have created all its assigned assets yet.
    pub(crate) has_meta_leader: bool,
    /// Whether the server leads a meta group of one peer, as after a rescue.
    pub(crate) is_only_peer: bool,
    pub(crate) raftz: RaftzSupport,
    pub(crate) reached_limits: ReachedLimits,
    /// The server's JetStream accounts; `None` if the server was not asked to list its streams.
    pub(crate) accounts: Option<BTreeSet<Arc<str>>>,
}

/// What a server reports about the compaction of its meta log, by its own clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MetaLogTimes {
    pub(crate) listed_ns: i64,
    /// When the server last began a meta snapshot, whether or not that succeeded.
    pub(crate) snapshot_ns: i64,
    /// When it stored the oldest entry that is still in the log, according to `RAFTZ`.
    pub(crate) oldest_entry_ns: Option<i64>,
}

/// The storage limits that a server has reached. It then rejects messages for every stream of that storage
/// type, and the Raft nodes whose logs have that type ignore their leaders and don't campaign (nats-server
/// `server/raft.go`, `outOfResources`; 2.10.25 to 2.15.4).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReachedLimits {
    pub(super) files: bool,
    pub(super) memory: bool,
}

/// The `HEALTHZ` result for a stream that is missing from a server's `JSZ` reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UnlistedStreamHealth {
    /// The stream was deleted or moved, and is no longer assigned to the server.
    Unassigned,
    /// The stream is assigned to the server, but its account has been removed or has expired.
    UnknownAccount,
    /// The server did not return 404, so the stream may still be assigned to it. Holds the error, if any.
    Assigned(Option<String>),
}

/// What the servers report about one stream or consumer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Asset {
    pub(super) replicas: Vec<Replica>,
    pub(super) settings: StreamSettings,
    /// Whether a server reports a scale or move under way (2.15).
    pub(super) migrating: bool,
    pub(super) raft_group: Option<Box<str>>,
    /// The last stream sequence that a consumer has delivered, according to its slowest replica. It is 0
    /// while the consumer waits for its configured start sequence.
    pub(super) delivered: Option<u64>,
    /// The backlog of each consumer, if this is a replicated stream with interest or work queue retention.
    /// `consumer_filters` holds each consumer's filter subjects, separated by spaces.
    pub(super) backlogs: Backlogs,
    pub(super) consumer_filters: BTreeMap<Arc<str>, Box<str>>,
    /// Which of the consumers in `backlogs` are durable.
    pub(super) durable_consumers: BTreeSet<Arc<str>>,
    /// The stream's message counts in each sample that was taken after the snapshot.
    pub(super) samples: Vec<StreamSample>,
}

/// The backlog of each consumer, including the ephemeral ones; `None` if its leader did not report it.
pub(super) type Backlogs = BTreeMap<Arc<str>, Option<Backlog>>;

/// A stream's retention policy. Other comments call interest and work queue streams "queues".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Retention {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

/// The stream settings that affect how replicas are compared. All fields are 0 or false if the configuration
/// was not requested.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StreamSettings {
    pub(super) replicas: usize,
    /// Whether the stream uses memory storage. For a consumer, true if its position is kept in memory and
    /// could be lost even though the stream survives.
    pub(super) in_memory: bool,
    /// Whether the messages and the Raft log are in memory; `None` if the configuration is unknown. A consumer
    /// has its stream's storage type, unless it sets `mem_storage`.
    pub(super) log_in_memory: Option<bool>,
    pub(super) is_mirror: bool,
    /// Whether the stream has an age, size or count limit. Servers enforce limits and apply changed limits at
    /// different moments, so healthy replicas can have different first sequences.
    pub(super) has_limit: bool,
    /// 0 if the stream has no age limit.
    pub(super) max_age_ns: i64,
    /// Whether messages can have their own time to live.
    pub(super) has_ttls: bool,
    pub(super) retention: Retention,
    /// Whether `max_msgs_per_subject` is set, as it is in a KV bucket.
    pub(super) limits_each_subject: bool,
    /// Whether a crash can bring back messages that a rollup removed. Only set for streams without a
    /// per-subject limit.
    pub(super) may_undo_rollups: bool,
    /// Whether clients may delete a message by its sequence. KV buckets deny that.
    pub(super) allows_deletes: bool,
    /// Whether the servers keep MQTT sessions or messages in this stream.
    pub(super) is_for_mqtt: bool,
}

/// What one server reports about its own replica.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) server: PeerId,
    pub(super) leader: Option<PeerId>,
    /// The other replicas that this server lists. Their `active` and `lag` are only meaningful on the leader.
    pub(super) others: Box<[ListedReplica]>,
    pub(super) has_raft_node: bool,
    /// The replica's first stored sequence; `sequence` is its last. Both are 0 for a consumer, whose state is
    /// all in the Raft log.
    pub(super) first: u64,
    pub(super) sequence: u64,
    pub(super) messages: u64,
    pub(super) subjects: u64,
    /// The age of the replica's oldest message by its server's clock; 0 if it is empty or gives no timestamp.
    pub(super) oldest_age_ns: i64,
    /// The timestamp of the replica's oldest message; 0 if it is empty or gives no timestamp.
    pub(super) first_ns: i64,
    /// Whether every healthy replica with the same first sequence has the same `first_ns`.
    pub(super) has_common_first_ns: bool,
    /// The timestamp of the last sequence, the replica's creation time, and the time of its server's reply.
    pub(super) last_ns: i64,
    pub(super) created_ns: i64,
    pub(super) listed_ns: i64,
    /// An activity counter that grows at least as fast as the Raft log. It counts a stream's stored and
    /// removed messages, or a consumer's deliveries and acks.
    pub(super) work: u64,
    /// How far a consumer has got: its deliveries, its last delivered stream sequence and its ack floor.
    pub(super) position: [u64; 3],
}

/// A replica as it appears in another server's replica list.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListedReplica {
    pub(super) peer: PeerId,
    pub(super) active: i64,
    pub(super) lag: u64,
    pub(super) offline: bool,
}

impl AssetKey {
    pub(crate) fn of_stream(account: &Arc<str>, stream: &Arc<str>) -> Self {
        Self { account: account.clone(), stream: stream.clone(), consumer: None }
    }

    /// Returns the key of a consumer's stream, or a stream's own key.
    pub(crate) fn stream(&self) -> Self {
        Self { consumer: None, ..self.clone() }
    }

    /// Returns a printable label such as `APP/ORDERS/worker`. It is unambiguous, because servers allow no
    /// slash in the name of a stream or a consumer.
    pub(crate) fn label(&self, accounts: &AccountNames) -> String {
        let account = accounts.get(&self.account).map_or(&*self.account, String::as_str);
        let parts = [account, &self.stream].into_iter().chain(self.consumer.as_deref());
        parts.map(printable).collect::<Vec<_>>().join("/")
    }
}

impl ReportingServer {
    /// Whether the server is known to have JetStream disabled for the account of this asset.
    pub(crate) fn lacks_account_of(&self, key: &AssetKey) -> bool {
        self.accounts.as_ref().is_some_and(|accounts| !accounts.contains(&key.account))
    }
}

impl ReachedLimits {
    pub(crate) fn any(self) -> bool {
        self.files || self.memory
    }
}

impl AssetSnapshot {
    pub(crate) fn new(began: Stamp) -> Self {
        Self { began, ..Self::default() }
    }

    /// Whether any listed stream may mirror or source the stream `key`.
    pub(super) fn is_origin(&self, key: &AssetKey) -> bool {
        let is_named = |account| self.origins.contains(&(account, key.stream.clone()));
        key.consumer.is_none() && (is_named(Some(key.account.clone())) || is_named(None))
    }

    /// Whether this server is the only peer of its meta group, and has discarded its Raft node for `key`.
    pub(crate) fn runs_without_raft(&self, server: PeerId, key: &AssetKey) -> bool {
        let replica = self.assets.get(key).and_then(|asset| asset.replica(server));
        self.servers.get(&server).is_some_and(|it| it.is_only_peer)
            && replica.is_some_and(|it| !it.has_raft_node)
    }

    /// Whether a server that lists a stream here no longer has JetStream for its account in the `later` snapshot.
    pub(crate) fn loses_an_account_in(&self, later: &Self) -> bool {
        self.assets.iter().any(|(key, asset)| {
            let mut servers = asset.replicas.iter().filter_map(|replica| later.servers.get(&replica.server));
            servers.any(|server| server.lacks_account_of(key))
        })
    }

    /// Returns the accounts in which this server has a Raft group. `RAFTZ` covers one account at a time.
    pub(crate) fn replicated_accounts(&self, server: PeerId) -> BTreeSet<Arc<str>> {
        let votes = |asset: &Asset| asset.replica(server).is_some_and(|replica| replica.has_raft_node);
        self.assets.iter().filter(|(_, asset)| votes(asset)).map(|(key, _)| key.account.clone()).collect()
    }
}

impl Replica {
    pub(super) fn members(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.others.iter().map(|row| row.peer).chain([self.server])
    }

    pub(super) fn counts(&self) -> ReplicaCounts {
        ReplicaCounts {
            first: self.first,
            last: self.sequence,
            messages: self.messages,
            subjects: self.subjects,
        }
    }
}

impl Asset {
    pub(super) fn replica(&self, server: PeerId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.server == server)
    }

    /// Returns the latest of the replicas' values for a time.
    pub(super) fn latest(&self, time_ns: fn(&Replica) -> i64) -> i64 {
        self.replicas.iter().map(time_ns).max().unwrap_or(0)
    }

    /// Returns the servers that report the asset, plus every server in their replica lists.
    pub(super) fn members(&self) -> BTreeSet<PeerId> {
        self.replicas.iter().flat_map(Replica::members).collect()
    }
}

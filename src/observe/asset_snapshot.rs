//! A snapshot: every replica of a stream or a durable consumer that the answering members of one meta group
//! report. It holds what the servers say; [`super::replication`] judges it.

mod counts;
mod faults;
#[allow(dead_code, clippy::unwrap_used, reason = "it serves tests, and the fuzzer uses a part")]
#[cfg(any(test, fuzzing))]
pub(crate) mod fixture;
mod health_plan;
mod reply;
mod request;
mod sample;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) use counts::{ReplicaCounts, StreamSample};
pub(crate) use faults::{FaultReports, HealthCheck, ReplicaFault};
pub(crate) use health_plan::HealthPlan;
pub(crate) use reply::{ApiReply, AssetListReply, Gateways};
pub(crate) use request::{ListDetail, RaftzSupport, TargetServer};
pub(crate) use sample::{Sample, SampleScope};

use crate::base::name::{Name, PeerId, printable};
use crate::base::stamp::Stamp;

/// Identifies a stream or a consumer within a meta group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AssetKey {
    /// The id of the account: its name, or its public key under an operator.
    pub(crate) account: Arc<str>,
    pub(crate) stream: Arc<str>,
    pub(crate) consumer: Option<Arc<str>>,
}

/// The names of the accounts that have one beside their id.
pub(crate) type AccountNames = BTreeMap<Arc<str>, String>;

/// The replies of one round.
#[derive(Clone, Debug)]
pub(crate) struct AssetSnapshot {
    pub(crate) began: Stamp,
    pub(crate) servers: BTreeMap<PeerId, ReportingServer>,
    /// A sentence about each server that was asked in vain.
    pub(crate) failures: Vec<String>,
    pub(crate) assets: BTreeMap<AssetKey, Asset>,
    pub(crate) accounts: AccountNames,
    /// The server names in the replica lists. Without a meta leader, a poll may not name the peers that are down.
    pub(crate) peer_names: BTreeMap<PeerId, Name>,
    /// The size of each Raft group by `RAFTZ`, for the accounts about which a server has answered.
    pub(crate) voters: BTreeMap<Arc<str>, BTreeMap<Box<str>, usize>>,
    /// The Raft groups in which each server is an observer, which votes but cannot become leader.
    pub(crate) observers: BTreeMap<PeerId, BTreeSet<Box<str>>>,
    /// Why `RAFTZ` was asked in vain.
    pub(crate) raftz_failure: Option<String>,
    /// What servers answered to `HEALTHZ` about a stream that they do not list.
    pub(crate) health: BTreeMap<(AssetKey, PeerId), UnlistedStreamHealth>,
    pub(crate) faults: FaultReports,
    /// How many samples were taken after it.
    pub(crate) samples: usize,
    /// The streams that others mirror or take as a source. One that is reached through an import or a domain has
    /// no account here.
    pub(crate) origins: BTreeSet<(Option<Arc<str>>, Arc<str>)>,
}

/// A server that has listed its assets.
#[derive(Clone, Debug)]
pub(crate) struct ReportingServer {
    pub(crate) run: Name,
    /// Its numbers of streams and consumers, which every epoch shows too.
    pub(crate) totals: (u64, u64),
    /// Whether it knows a meta leader. If not, it may not have created all that is assigned to it yet.
    pub(crate) has_meta_leader: bool,
    pub(crate) raftz: RaftzSupport,
    pub(crate) reached_limits: ReachedLimits,
    /// The accounts for which it runs JetStream; `None` if it was not asked.
    pub(crate) accounts: Option<BTreeSet<Arc<str>>>,
}

/// The storage limits that a server has reached. It then refuses messages for every stream of that kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReachedLimits {
    pub(super) files: bool,
    pub(super) memory: bool,
}

/// What a server says about one stream that it does not list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UnlistedStreamHealth {
    /// The stream is not assigned to it: it was deleted or moved.
    Unassigned,
    /// It does not deny the assignment. The text is its error, if it has one.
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
    /// The stream sequence up to which a consumer has delivered, by its replica that is furthest behind. It is 0
    /// while the consumer waits for the sequence at which it was told to start.
    pub(super) delivered: Option<u64>,
    /// When a stream was created, and when it was listed, by the clocks of the servers.
    pub(super) created_ns: i64,
    pub(super) listed_ns: i64,
    /// The consumers of a replicated queue, and the filters of those that have some, separated by spaces.
    pub(super) backlogs: Backlogs,
    pub(super) consumer_filters: BTreeMap<Arc<str>, Box<str>>,
    /// What the samples after the snapshot show of a stream.
    pub(super) samples: Vec<StreamSample>,
}

/// How many messages the leader of each consumer has yet to deliver or to see acknowledged. Ephemeral consumers count.
pub(super) type Backlogs = BTreeMap<Arc<str>, u64>;

/// When a stream gives up a message. The last two are called queues here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Retention {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

/// What the configuration of a stream means for its replicas. Without one, everything is 0 or false.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StreamSettings {
    pub(super) replicas: usize,
    /// For a consumer: whether its position is in memory, and can be lost without its stream.
    pub(super) in_memory: bool,
    pub(super) is_mirror: bool,
    /// Whether it has an age, size or count limit. Each server enforces it by its own clock, and applies a change
    /// to it at its own moment, so the replicas can start at different sequences.
    pub(super) has_limit: bool,
    /// 0 if it has no age limit.
    pub(super) max_age_ns: i64,
    /// Whether messages can have their own time to live.
    pub(super) has_ttls: bool,
    pub(super) retention: Retention,
    /// Whether it keeps only so many messages of each subject, as a KV bucket does.
    pub(super) limits_each_subject: bool,
    /// Whether a crash can bring back the messages that a rollup has removed, without a limit for each subject.
    pub(super) may_undo_rollups: bool,
    /// Whether clients may delete a message by its sequence. KV buckets deny that.
    pub(super) allows_deletes: bool,
}

/// What one server reports about its own replica.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) server: PeerId,
    pub(super) leader: Option<PeerId>,
    /// The other members. Only a leader's contact and lag mean anything.
    pub(super) others: Box<[ListedReplica]>,
    pub(super) has_raft_node: bool,
    /// The first and the last sequence that it has stored; 0 for a consumer, whose state is all in the Raft log.
    pub(super) first: u64,
    pub(super) sequence: u64,
    pub(super) messages: u64,
    pub(super) subjects: u64,
    /// The age of its oldest message by its server's clock; 0 if it is empty or gives no timestamp.
    pub(super) oldest_age_ns: i64,
    /// A count that grows at least as fast as the Raft log: messages stored and removed, or delivered and
    /// acknowledged.
    pub(super) work: u64,
}

/// A member, as another one lists it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListedReplica {
    pub(super) peer: PeerId,
    pub(super) active: i64,
    pub(super) lag: u64,
    pub(super) offline: bool,
}

impl AssetKey {
    /// Returns the key of the stream that this is, or belongs to.
    pub(crate) fn stream(&self) -> Self {
        Self { consumer: None, ..self.clone() }
    }

    /// Returns `APP/ORDERS/worker`, printed safely. Servers allow no slash in the name of a stream or a consumer.
    pub(crate) fn label(&self, accounts: &AccountNames) -> String {
        let account = accounts.get(&self.account).map_or(&*self.account, String::as_str);
        let parts = [account, &self.stream].into_iter().chain(self.consumer.as_deref());
        parts.map(printable).collect::<Vec<_>>().join("/")
    }
}

impl AssetSnapshot {
    pub(crate) fn new(began: Stamp) -> Self {
        let (servers, failures, assets, accounts, voters, health, faults, samples, origins) =
            Default::default();
        Self {
            began,
            servers,
            failures,
            assets,
            accounts,
            voters,
            peer_names: BTreeMap::new(),
            observers: BTreeMap::new(),
            raftz_failure: None,
            health,
            faults,
            samples,
            origins,
        }
    }

    /// Whether a listed stream may mirror this one, or take it as a source.
    pub(super) fn is_origin(&self, key: &AssetKey) -> bool {
        let is_named = |account| self.origins.contains(&(account, key.stream.clone()));
        key.consumer.is_none() && (is_named(Some(key.account.clone())) || is_named(None))
    }

    /// Returns the accounts in which this server has a Raft group. `RAFTZ` answers for one at a time.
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

    /// Returns the servers that report the asset, and all that they list.
    pub(super) fn members(&self) -> BTreeSet<PeerId> {
        self.replicas.iter().flat_map(Replica::members).collect()
    }
}

//! The replies of a snapshot: one server's list of its assets (`JSZ`), its Raft groups (`RAFTZ`), and what it
//! reports about one stream (`HEALTHZ`).
//!
//! Unlike [`crate::wire`], this rejects a reply with any flaw, because an incomplete list of streams could
//! make stopping a server look safe.

use std::collections::BTreeMap;
use std::io::{BufReader, Read};
use std::sync::Arc;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::{
    Asset, AssetKey, AssetSnapshot, Backlog, Backlogs, ListDetail, ListedReplica, MetaLogTimes,
    ReachedLimits, Replica, ReplicaCounts, ReportingServer, Retention, StreamSample, StreamSettings,
    TargetServer, UnlistedStreamHealth,
};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::parse_wall_ns;
use crate::base::text::{parser_error, printable, shortened};
use crate::observe::wire::health::META_GROUP;
use crate::observe::wire::version::{dates_first_message_itself, undoes_rollups};

/// The size limit for a decompressed reply: enough for some 200,000 replicas with their configurations.
const BYTES_MAX: u64 = 256 << 20;
/// A consumer with a longer `inactive_threshold` counts as durable. The threshold of ordered consumers and KV
/// watches is a few minutes at most.
const EPHEMERAL_MAX_NS: i64 = 3_600_000_000_000;

/// A server's decoded reply to a system request, with either data of type `D` or an error.
#[derive(Deserialize)]
pub(crate) struct ApiReply<D> {
    server: Server,
    #[serde(alias = "statsz")]
    data: Option<D>,
    error: Option<ApiError>,
}

pub(crate) type AssetListReply = ApiReply<AssetList>;
/// The Raft groups by account and name.
pub(crate) type RaftReply = ApiReply<BTreeMap<String, BTreeMap<Box<str>, RaftGroup>>>;
pub(crate) type HealthReply = ApiReply<HealthStatus>;

#[derive(Deserialize)]
struct Server {
    id: Name,
}

#[derive(Deserialize)]
struct ApiError {
    #[serde(default)]
    description: Name,
}

#[derive(Deserialize)]
pub(crate) struct AssetList {
    now: Option<Box<str>>,
    streams: u64,
    consumers: u64,
    /// The number of accounts; older servers do not send it.
    #[serde(default)]
    total: usize,
    meta_cluster: Option<Meta>,
    #[serde(default)]
    account_details: Vec<Account>,
    storage: Option<u64>,
    memory: Option<u64>,
    config: Option<Limits>,
}

#[derive(Deserialize)]
struct Limits {
    max_storage: Option<i64>,
    max_memory: Option<i64>,
}

#[derive(Deserialize)]
struct Meta {
    leader: Option<Name>,
    #[serde(default)]
    cluster_size: i64,
    snapshot: Option<MetaSnapshot>,
}

#[derive(Deserialize)]
struct MetaSnapshot {
    last_time: Option<Box<str>>,
}

#[derive(Deserialize)]
struct Account {
    id: Arc<str>,
    name: String,
    #[serde(default)]
    stream_detail: Vec<Stream>,
}

#[derive(Deserialize)]
struct Stream {
    name: Arc<str>,
    created: Option<Box<str>>,
    #[serde(default)]
    cluster: Cluster,
    config: Option<StreamConfig>,
    state: State,
    #[serde(default)]
    consumer_detail: Box<[Consumer]>,
}

#[derive(Deserialize)]
struct StreamConfig {
    num_replicas: usize,
    storage: Name,
    retention: Option<Name>,
    #[serde(default)]
    max_age: i64,
    #[serde(default)]
    max_bytes: i64,
    #[serde(default)]
    max_msgs: i64,
    #[serde(default)]
    deny_delete: bool,
    #[serde(default)]
    allow_msg_ttl: bool,
    #[serde(default)]
    allow_rollup_hdrs: bool,
    #[serde(default)]
    max_msgs_per_subject: i64,
    mirror: Option<Origin>,
    sources: Option<Box<[Origin]>>,
}

#[derive(Deserialize)]
struct Origin {
    #[serde(default)]
    name: Arc<str>,
    external: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
struct State {
    #[serde(default)]
    first_seq: u64,
    first_ts: Option<Box<str>>,
    last_seq: u64,
    last_ts: Option<Box<str>>,
    messages: u64,
    #[serde(default)]
    num_subjects: u64,
}

#[derive(Deserialize)]
struct Consumer {
    name: Arc<str>,
    #[serde(default)]
    cluster: Cluster,
    config: Option<ConsumerConfig>,
    #[serde(default)]
    delivered: Position,
    #[serde(default)]
    ack_floor: Position,
    #[serde(default)]
    num_pending: u64,
    #[serde(default)]
    num_ack_pending: u64,
}

#[derive(Deserialize)]
struct ConsumerConfig {
    durable_name: Option<IgnoredAny>,
    #[serde(default)]
    deliver_policy: Name,
    /// 0 means that the consumer inherits its stream's replica count.
    #[serde(default)]
    num_replicas: usize,
    #[serde(default)]
    inactive_threshold: i64,
    filter_subject: Option<Box<str>>,
    filter_subjects: Option<Vec<String>>,
    #[serde(default)]
    mem_storage: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Position {
    consumer_seq: u64,
    stream_seq: u64,
    last_active: Option<Box<str>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Cluster {
    leader: Option<String>,
    raft_group: Option<Box<str>>,
    replicas: Box<[ReplicaRow]>,
    desired: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct ReplicaRow {
    name: Option<Name>,
    peer: PeerId,
    active: i64,
    #[serde(default)]
    lag: u64,
    #[serde(default)]
    offline: bool,
}

#[derive(Deserialize)]
pub(crate) struct RaftGroup {
    size: usize,
    #[serde(default)]
    observer: bool,
    #[serde(default)]
    pub(super) catching_up: bool,
    pub(super) leader: Option<IgnoredAny>,
    pub(super) wal_error: Option<serde_json::Value>,
    pub(super) peers: Option<BTreeMap<Box<str>, IgnoredAny>>,
    wal: Option<RaftLog>,
}

#[derive(Deserialize)]
struct RaftLog {
    #[serde(default)]
    messages: u64,
    first_ts: Option<Box<str>>,
}

#[derive(Deserialize)]
pub(crate) struct HealthStatus {
    #[serde(default)]
    status_code: u16,
    error: Option<String>,
}

/// The part of `STATSZ` that names the clusters to which a server has gateways.
#[derive(Deserialize)]
pub(crate) struct Gateways {
    #[serde(default)]
    gateways: Vec<Gateway>,
}

#[derive(Deserialize)]
struct Gateway {
    name: Name,
}

impl<D: DeserializeOwned> ApiReply<D> {
    /// Decodes a reply while it is read, so that its text is never in memory as a whole.
    pub(crate) fn read(json: impl Read) -> Result<Self, String> {
        Self::read_at_most(BYTES_MAX, json)
    }

    pub(super) fn read_at_most(bytes: u64, json: impl Read) -> Result<Self, String> {
        let mut limited = json.take(bytes);
        serde_json::from_reader(BufReader::new(&mut limited)).map_err(|error| match limited.limit() {
            0 => format!("its reply is larger than {} MiB", bytes >> 20),
            _ => format!("its reply cannot be read ({})", parser_error(error)),
        })
    }

    pub(crate) fn is_from(&self, run: &Name) -> bool {
        self.server.id == *run
    }

    pub(super) fn into_data(self) -> Result<D, String> {
        let description = || self.error.map(|error| error.description).unwrap_or_default();
        self.data.ok_or_else(|| format!("it returned an error ({})", description()))
    }
}

impl ApiReply<Gateways> {
    pub(crate) fn has_gateway_to(&self, cluster: &Name) -> bool {
        self.data.iter().flat_map(|data| &data.gateways).any(|gateway| gateway.name == *cluster)
    }
}

impl AssetListReply {
    /// Adds this server's message counts for each replicated stream to `samples`.
    pub(super) fn add_to(
        self,
        samples: &mut BTreeMap<AssetKey, StreamSample>,
        server: PeerId,
        detail: ListDetail,
    ) -> Result<(), String> {
        for Account { id, stream_detail, .. } in self.into_data()?.account_details {
            let replicated = stream_detail.into_iter().filter(|stream| !stream.cluster.replicas.is_empty());
            for Stream { name, state, consumer_detail, .. } in replicated {
                let State { first_seq: first, last_seq: last, messages, num_subjects: subjects, .. } = state;
                let key = AssetKey { account: id.clone(), stream: name, consumer: None };
                let sample = samples.entry(key).or_default();
                sample.replicas.insert(server, ReplicaCounts { first, last, messages, subjects });
                if detail >= ListDetail::Consumers {
                    add_backlogs(sample.backlogs.get_or_insert_default(), server, &consumer_detail);
                }
            }
        }
        Ok(())
    }
}

impl StreamConfig {
    fn retention(&self) -> Retention {
        match self.retention.as_ref().map(Name::as_str) {
            Some("interest") => Retention::Interest,
            Some("workqueue") => Retention::WorkQueue,
            _ => Retention::Limits,
        }
    }
}

impl ConsumerConfig {
    /// Whether the consumer counts as durable. Ephemeral consumers are ignored, because clients recreate
    /// them, as a KV watch does, and an operator cannot edit them.
    fn is_meant_to_last(&self) -> bool {
        self.durable_name.is_some() || self.inactive_threshold > EPHEMERAL_MAX_NS
    }

    fn filters(&self) -> Option<Box<str>> {
        self.filter_subject.clone().or_else(|| Some(self.filter_subjects.as_ref()?.join(" ").into()))
    }
}

/// Records the backlog of each consumer in a server's reply. The number is taken from the consumer's leader,
/// because only the leader counts pending messages.
fn add_backlogs(backlogs: &mut Backlogs, server: PeerId, consumers: &[Consumer]) {
    for consumer in consumers {
        let backlog = backlogs.entry(consumer.name.clone()).or_default();
        if consumer.cluster.leader.as_deref().map(PeerId::of_server) == Some(server) {
            *backlog = Some(Backlog {
                pending: consumer.num_pending,
                ack_pending: consumer.num_ack_pending,
                delivered: consumer.delivered.stream_seq,
                acked_ns: wall_ns(consumer.ack_floor.last_active.as_deref()),
                leader: server,
            });
        }
    }
}

impl AssetList {
    fn reached_limits(&self) -> ReachedLimits {
        let Some(Limits { max_storage, max_memory }) = self.config else { return ReachedLimits::default() };
        let has_reached = |used: Option<u64>, limit: Option<i64>| {
            used.zip(limit).is_some_and(|(used, limit)| limit > 0 && used >= limit.unsigned_abs())
        };
        ReachedLimits {
            files: has_reached(self.storage, max_storage),
            memory: has_reached(self.memory, max_memory),
        }
    }

    fn check_complete(self) -> Result<Self, String> {
        if self.meta_cluster.is_none() {
            return Err("it has left the meta group".to_owned());
        }
        if self.account_details.len() < self.total.max(usize::from(self.streams > 0)) {
            return Err("its reply leaves out accounts".to_owned());
        }
        Ok(self)
    }
}

impl AssetSnapshot {
    /// Adds a server's list of assets, or records why the request failed.
    pub(crate) fn add(&mut self, target: &TargetServer, reply: Result<AssetListReply, String>) {
        let list = match reply.and_then(AssetListReply::into_data).and_then(AssetList::check_complete) {
            Ok(list) => list,
            Err(why) => {
                return self.failures.push(target.did_not_list(why));
            }
        };
        let led_group = list.meta_cluster.as_ref().filter(|meta| meta.leader.is_some());
        let reporter = ReportingServer {
            run: target.run.clone(),
            totals: (list.streams, list.consumers),
            reached_limits: list.reached_limits(),
            has_meta_leader: led_group.is_some(),
            is_only_peer: led_group.is_some_and(|meta| meta.cluster_size == 1),
            raftz: target.raftz(),
            accounts: Some(list.account_details.iter().map(|account| account.id.clone()).collect()),
        };
        self.servers.insert(target.peer, reporter);
        let now_ns = wall_ns(list.now.as_deref());
        let last_snapshot = list.meta_cluster.and_then(|meta| meta.snapshot?.last_time);
        if let Some(snapshot_ns) = last_snapshot.as_deref().and_then(parse_wall_ns) {
            self.meta_logs
                .insert(target.peer, MetaLogTimes { listed_ns: now_ns, snapshot_ns, oldest_entry_ns: None });
        }
        for Account { id, name, stream_detail } in list.account_details {
            if *name != *id && !stream_detail.is_empty() {
                self.accounts.insert(id.clone(), name);
            }
            for stream in stream_detail {
                self.add_stream(target, id.clone(), stream, now_ns);
            }
        }
    }

    fn add_stream(&mut self, target: &TargetServer, account: Arc<str>, stream: Stream, now_ns: i64) {
        let Stream { name, created, cluster, config, state, consumer_detail } = stream;
        let (server, key) = (target.peer, AssetKey { account, stream: name, consumer: None });
        for row in &cluster.replicas {
            // Check the name against the peer ID, because servers send a placeholder for unknown names.
            let is_new = !self.peer_names.contains_key(&row.peer);
            let name =
                row.name.as_ref().filter(|name| is_new && PeerId::of_server(name.as_str()) == row.peer);
            self.peer_names.extend(name.map(|name| (row.peer, name.clone())));
        }
        let configured = config.as_ref().map_or(0, |config| config.num_replicas);
        let is_in_memory = config.as_ref().is_some_and(|config| config.storage.as_str() == "memory");
        if let Some(config) = &config {
            for Origin { name, external } in config.mirror.iter().chain(config.sources.iter().flatten()) {
                self.origins.insert((external.is_none().then(|| key.account.clone()), name.clone()));
            }
        }
        let durable = |it: &Consumer| it.config.as_ref().is_none_or(ConsumerConfig::is_meant_to_last);
        if config.as_ref().is_some_and(|config| config.retention() != Retention::Limits)
            && !cluster.replicas.is_empty()
        {
            let queue = self.assets.entry(key.clone()).or_default();
            add_backlogs(&mut queue.backlogs, server, &consumer_detail);
            let filters = |it: &Consumer| Some((it.name.clone(), it.config.as_ref()?.filters()?));
            queue.consumer_filters.extend(consumer_detail.iter().filter_map(filters));
            queue
                .durable_consumers
                .extend(consumer_detail.iter().filter(|it| durable(it)).map(|it| it.name.clone()));
        }
        for Consumer { name, cluster: own, config, delivered, ack_floor, .. } in
            consumer_detail.into_iter().filter(durable)
        {
            let asset = self.assets.entry(AssetKey { consumer: Some(name), ..key.clone() }).or_default();
            let begins_at_the_end = config.as_ref().is_some_and(|it| it.deliver_policy.as_str() == "new");
            let position =
                if delivered.consumer_seq > 0 || begins_at_the_end { delivered.stream_seq } else { 0 };
            asset.delivered = Some(asset.delivered.map_or(position, |other| other.min(position)));
            // A consumer of a memory stream can be lost while the stream survives only if the consumer has
            // fewer replicas.
            let has_fewer = own.replicas.len() < cluster.replicas.len();
            asset.settings.in_memory |=
                if is_in_memory { has_fewer } else { config.as_ref().is_some_and(|it| it.mem_storage) };
            let log_in_memory = config.as_ref().map(|it| is_in_memory || it.mem_storage);
            asset.settings.log_in_memory = asset.settings.log_in_memory.max(log_in_memory);
            let inherits = config.is_some_and(|config| [0, configured].contains(&config.num_replicas));
            if inherits && own.replicas.len() == cluster.replicas.len() {
                asset.settings.replicas = asset.settings.replicas.max(configured);
            }
            let work = delivered.consumer_seq.saturating_add(ack_floor.consumer_seq);
            let position = [delivered.consumer_seq, delivered.stream_seq, ack_floor.consumer_seq];
            asset.add(target, own, &State::default(), (work, position), [0, now_ns]);
        }
        let is_for_mqtt = key.stream.starts_with("$MQTT_");
        let asset = self.assets.entry(key).or_default();
        asset.settings.is_for_mqtt = is_for_mqtt;
        let work = state.last_seq.saturating_mul(2).saturating_sub(state.messages);
        asset.add(target, cluster, &state, (work, [0; 3]), [wall_ns(created.as_deref()), now_ns]);
        if let Some(config) = config {
            asset.settings.add(&config);
            asset.settings.may_undo_rollups |= config.allow_rollup_hdrs
                && !asset.settings.limits_each_subject
                && undoes_rollups(target.version.as_str());
        }
    }

    /// Records the Raft group sizes, observers and write errors from a server's `RAFTZ` replies (one per
    /// account), or the reason why the requests failed.
    pub(crate) fn add_voters(
        &mut self,
        target: &TargetServer,
        accounts: impl IntoIterator<Item = Arc<str>>,
        replies: Result<Vec<RaftReply>, String>,
    ) {
        let added = replies.and_then(|replies| {
            for (account, reply) in accounts.into_iter().zip(replies) {
                let groups: Vec<_> = reply.into_data()?.into_values().flatten().collect();
                let nodes = groups.iter().map(|(name, group)| (&**name, group.wal_error.as_ref()));
                self.faults.add_nodes(target.peer, account.clone(), nodes);
                let known = self.voters.entry(account).or_default();
                for (name, RaftGroup { size, observer, catching_up, wal, .. }) in groups {
                    if let Some(log) = wal.filter(|log| &*name == META_GROUP && log.messages > 0)
                        && let Some(times) = self.meta_logs.get_mut(&target.peer)
                    {
                        times.oldest_entry_ns = log.first_ts.as_deref().and_then(parse_wall_ns);
                    }
                    if catching_up {
                        self.catching_up.entry(target.peer).or_default().insert(name.clone());
                    }
                    if observer {
                        self.observers.entry(target.peer).or_default().insert(name.clone());
                    }
                    known.entry(name).and_modify(|known| *known = size.max(*known)).or_insert(size);
                }
            }
            Ok(())
        });
        if let Err(why) = added {
            self.raftz_failure = Some(format!("{} did not list its Raft groups: {why}", target.name));
        }
    }

    /// Adds the reply to `HEALTHZ` about one stream.
    pub(crate) fn add_health(&mut self, server: PeerId, stream: AssetKey, reply: HealthReply) {
        let Ok(HealthStatus { status_code, error }) = reply.into_data() else { return };
        // An error about a stream begins with `JetStream stream` (nats-server, `healthz` in `server/monitor.go`).
        let is_about_account = |error: &str| {
            ["JetStream can not lookup account", "JetStream account"].iter().any(|it| error.starts_with(it))
        };
        let health = if status_code == 404 {
            UnlistedStreamHealth::Unassigned
        } else if error.as_deref().is_some_and(is_about_account) {
            UnlistedStreamHealth::UnknownAccount
        } else {
            UnlistedStreamHealth::Assigned(error.map(|error| printable(&shortened(&error, 300)).into_owned()))
        };
        self.health.insert((stream, server), health);
    }
}

fn wall_ns(text: Option<&str>) -> i64 {
    text.and_then(parse_wall_ns).unwrap_or(0)
}

impl StreamSettings {
    fn add(&mut self, config: &StreamConfig) {
        self.replicas = self.replicas.max(config.num_replicas);
        self.in_memory |= config.storage.as_str() == "memory";
        self.log_in_memory = Some(self.in_memory);
        self.is_mirror |= config.mirror.is_some();
        self.has_limit |= config.max_age > 0 || config.max_bytes > 0 || config.max_msgs > 0;
        self.max_age_ns = self.max_age_ns.max(config.max_age);
        self.allows_deletes |= !config.deny_delete;
        self.has_ttls |= config.allow_msg_ttl;
        self.retention = config.retention();
        self.limits_each_subject = config.max_msgs_per_subject > 0;
    }
}

impl Asset {
    fn add(
        &mut self,
        target: &TargetServer,
        cluster: Cluster,
        state: &State,
        (work, position): (u64, [u64; 3]),
        [created_ns, now_ns]: [i64; 2],
    ) {
        self.migrating |= cluster.desired.is_some();
        let server = target.peer;
        let first_ns = if state.messages > 0 { wall_ns(state.first_ts.as_deref()).max(0) } else { 0 };
        // Skip the server's own entry, which appears in its replica list while there is no leader.
        let others = cluster.replicas.iter().filter(|row| row.peer != server);
        let listed =
            |&ReplicaRow { peer, active, lag, offline, .. }| ListedReplica { peer, active, lag, offline };
        self.replicas.reserve_exact(1);
        self.replicas.push(Replica {
            server,
            leader: cluster.leader.as_deref().map(PeerId::of_server),
            others: others.map(listed).collect(),
            has_raft_node: cluster.raft_group.is_some() || !cluster.replicas.is_empty(),
            first: state.first_seq,
            sequence: state.last_seq,
            messages: state.messages,
            subjects: state.num_subjects,
            oldest_age_ns: if first_ns > 0 { now_ns.saturating_sub(first_ns).max(0) } else { 0 },
            first_ns,
            // No purge or expiry has moved a first sequence of 1.
            has_common_first_ns: state.first_seq == 1 || !dates_first_message_itself(target.version.as_str()),
            last_ns: wall_ns(state.last_ts.as_deref()),
            created_ns,
            listed_ns: now_ns,
            work,
            position,
        });
        self.raft_group = self.raft_group.take().or(cluster.raft_group);
    }
}

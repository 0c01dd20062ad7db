//! A fake cluster that generates server replies, for the tests of `impact` and `ok-to-stop`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use super::{
    ApiReply, AssetKey, AssetListReply, AssetSnapshot, RaftzSupport, Sample, SampleScope, TargetServer,
};
use crate::base::name::PeerId;
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Ended, Epoch, EpochData, EpochInput, Plan};

/// A cluster of servers named `s1`, `s2`, …. Each Raft group is led by its first peer that is not dead.
#[derive(Clone, Debug)]
pub(crate) struct FakeCluster {
    pub(crate) now: Stamp,
    pub(crate) size: u8,
    /// The servers that are in a second cluster, `west`.
    pub(crate) in_west: BTreeSet<u8>,
    pub(crate) dead: BTreeSet<u8>,
    /// Servers that are running, but do not respond to requests.
    pub(crate) mute: BTreeSet<u8>,
    /// Servers that are running with JetStream disabled.
    pub(crate) disabled: BTreeSet<u8>,
    /// Servers that were removed from the meta group while they were running.
    pub(crate) removed: BTreeSet<u8>,
    /// Servers on which the account has no JetStream.
    pub(crate) without_account: BTreeSet<u8>,
    /// The error of `HEALTHZ` for a stream that is assigned but not listed.
    pub(crate) health_error: &'static str,
    /// Servers that are catching up with the Raft log of every stream.
    pub(crate) replaying: BTreeSet<u8>,
    /// Servers that are over their memory limit.
    pub(crate) full: BTreeSet<u8>,
    /// How many bytes each server has on disk.
    pub(crate) stored_bytes: u64,
    /// A server that responds to us, but that the meta leader has not heard from for a minute.
    pub(crate) unheard: Option<u8>,
    /// The name of the server that the watcher is connected to; empty if unknown.
    pub(crate) connected_to: &'static str,
    /// Whether the meta group's followers list their peers, as they do from nats-server 2.15 on.
    pub(crate) followers_list_peers: bool,
    /// Whether the meta group has no leader.
    pub(crate) leaderless: bool,
    /// The term and the length of the meta log. `None` makes its `RAFTZ` requests fail.
    pub(crate) meta_log: Option<[u64; 2]>,
    /// The listed streams that the meta log still has, although they have no Raft node to show that.
    pub(crate) assigned: BTreeSet<&'static str>,
    /// The servers that host each `STREAM` or `STREAM/consumer`. A consumer named `watch…` is ephemeral.
    pub(crate) assets: BTreeMap<String, Vec<u8>>,
    /// Overrides for the replies: the server, the stream, a JSON pointer into the stream's details, and the
    /// value.
    pub(crate) changes: Vec<(u8, String, &'static str, Value)>,
    pub(crate) version: &'static str,
    /// The servers that run 2.15.4 instead of `version`.
    pub(crate) upgraded: BTreeSet<u8>,
    /// The sizes of the Raft groups that have more voters than replicas. `None` makes `RAFTZ` requests fail.
    pub(crate) voters: Option<BTreeMap<String, usize>>,
    pub(crate) rejects_healthz: bool,
    /// The restarted servers, with one entry per restart.
    pub(crate) restarts: Vec<u8>,
}

/// Ten minutes before a new cluster's clock.
const FIRST_MESSAGE: &str = "2027-01-15T07:50:00Z";

fn peer(server: u8) -> PeerId {
    PeerId::of_server(&format!("s{server}"))
}

fn api_reply<D: serde::de::DeserializeOwned>(target: &TargetServer, data: &Value) -> ApiReply<D> {
    ApiReply::read(json!({"server": {"id": target.run}, "data": data}).to_string().as_bytes()).unwrap()
}

impl FakeCluster {
    pub(crate) fn new(size: u8, assets: &[(&str, &[u8])]) -> Self {
        let assets = assets.iter().map(|(name, members)| ((*name).to_owned(), members.to_vec())).collect();
        let (dead, mute, changes, restarts) = Default::default();
        let (now, version, voters) =
            (Stamp::new(0, 1_800_000_000_000_000_000), "2.15.1", Some(BTreeMap::new()));
        Self {
            now,
            size,
            in_west: BTreeSet::new(),
            dead,
            mute,
            disabled: BTreeSet::new(),
            removed: BTreeSet::new(),
            without_account: BTreeSet::new(),
            health_error: "stream not found",
            replaying: BTreeSet::new(),
            full: BTreeSet::new(),
            stored_bytes: 0,
            unheard: None,
            followers_list_peers: true,
            connected_to: "",
            leaderless: false,
            meta_log: None,
            assigned: BTreeSet::new(),
            assets,
            changes,
            version,
            upgraded: BTreeSet::new(),
            voters,
            rejects_healthz: false,
            restarts,
        }
    }

    pub(crate) fn change(
        &mut self,
        server: u8,
        stream: &str,
        pointer: &'static str,
        value: impl Into<Value>,
    ) {
        self.changes.push((server, stream.to_owned(), pointer, value.into()));
    }

    /// Overrides a field of a stream in every server's reply.
    pub(crate) fn change_all(&mut self, stream: &str, pointer: &'static str, value: impl Into<Value>) {
        let value = value.into();
        (1..=self.size).for_each(|server| self.change(server, stream, pointer, value.clone()));
    }

    /// Sets the first and last sequence and the number of messages of a replica.
    pub(crate) fn store(&mut self, server: u8, stream: &str, [first, last, messages]: [u64; 3]) {
        self.change(server, stream, "/state/first_seq", first);
        self.change(server, stream, "/state/last_seq", last);
        self.change(server, stream, "/state/messages", messages);
    }

    /// Returns the RFC 3339 timestamp of `seconds` seconds ago.
    pub(crate) fn ago(&self, seconds: u64) -> String {
        let since_1970 =
            Duration::from_nanos(self.now.wall_ns().unsigned_abs()) - Duration::from_secs(seconds);
        humantime::format_rfc3339(std::time::UNIX_EPOCH + since_1970).to_string()
    }

    fn id(&self, server: u8) -> String {
        format!("N{server}{}", "R".repeat(self.restarts.iter().filter(|it| **it == server).count()))
    }

    fn answering(&self) -> impl Iterator<Item = u8> + '_ {
        (1..=self.size).filter(|server| !self.dead.contains(server) && !self.mute.contains(server))
    }

    /// Returns a Raft group's cluster info. Stream and consumer leaders list dead replicas as current, as
    /// real servers do for a while.
    fn cluster(&self, server: u8, members: &[u8], meta: bool) -> Value {
        if meta && self.leaderless {
            return json!({"name": "c", "cluster_size": members.len()});
        }
        let leader = *members.iter().find(|member| !self.dead.contains(member)).unwrap();
        let row = |other: &u8| {
            let offline = meta && self.dead.contains(other);
            let active: i64 = match self.unheard {
                Some(unheard) if meta && unheard == *other => 60_000_000_000 + self.now.steady_ns(),
                _ if offline => 20_000_000_000,
                _ => 300_000_000,
            };
            json!({"name": format!("s{other}"), "peer": peer(*other), "current": !offline, "offline": offline,
                "active": active, "lag": 0})
        };
        let lists = !meta || server == leader || self.followers_list_peers;
        let rows: Vec<Value> = members.iter().filter(|other| lists && **other != server).map(row).collect();
        json!({"name": "c", "leader": format!("s{leader}"), "peer": peer(leader), "replicas": rows,
            "cluster_size": members.len(), "desired": null})
    }

    fn group(&self, server: u8, asset: &str, members: &[u8]) -> Value {
        let mut cluster = self.cluster(server, members, false);
        cluster["raft_group"] = json!((members.len() > 1).then_some(asset));
        cluster
    }

    pub(crate) fn reply(&self, server: u8) -> Value {
        let accounts = usize::from(!self.without_account.contains(&server));
        let own = || self.assets.iter().filter(|(_, members)| members.contains(&server) && accounts > 0);
        let stream = |(name, members): (&String, &Vec<u8>)| {
            let consumers = own().filter_map(|(path, members)| {
                let name = path.strip_prefix(name)?.strip_prefix('/')?;
                let config = json!({"durable_name": (!name.starts_with("watch")).then_some(name),
                    "inactive_threshold": 5_000_000_000_u64, "max_deliver": -1, "filter_subject": null,
                    "deliver_policy": "all", "mem_storage": false});
                Some(json!({"name": name, "cluster": self.group(server, path, members), "config": config,
                    "delivered": {"consumer_seq": 1000, "stream_seq": 0}, "ack_floor": {"stream_seq": 0},
                    "num_pending": 0, "num_ack_pending": 0, "num_redelivered": 0}))
            });
            let mut stream = json!({"name": name, "cluster": self.group(server, name, members),
                "created": "2020-01-01T00:00:00Z", "consumer_detail": consumers.collect::<Value>(),
                "state": {"first_seq": 1, "first_ts": FIRST_MESSAGE, "last_ts": FIRST_MESSAGE, "last_seq": 1000, "messages": 1000,
                    "num_subjects": 1},
                "config": {"num_replicas": members.len(), "storage": "memory", "retention": "limits",
                    "max_age": 0, "max_bytes": -1, "max_msgs": -1, "deny_delete": false,
                    "mirror": null, "sources": null, "allow_msg_ttl": false,
                    "allow_rollup_hdrs": false, "max_msgs_per_subject": -1}});
            for (.., pointer, value) in self.changes.iter().filter(|it| it.0 == server && it.1 == *name) {
                *stream.pointer_mut(pointer).unwrap() = value.clone();
            }
            stream
        };
        let streams: Vec<Value> =
            own().filter(|(name, _)| !name.contains('/')).map(stream).filter(Value::is_object).collect();
        let all: Vec<u8> = (1..=self.size).filter(|it| !self.removed.contains(it)).collect();
        let cluster = if self.in_west.contains(&server) { "west" } else { "c" };
        let version = if self.upgraded.contains(&server) { "2.15.4" } else { self.version };
        let has_jetstream = !self.disabled.contains(&server);
        let info = json!({"name": format!("s{server}"), "id": self.id(server), "cluster": cluster,
            "ver": version, "jetstream": has_jetstream, "seq": self.now.steady_ns()});
        if !has_jetstream || self.removed.contains(&server) {
            return json!({"server": info, "data": {"disabled": true, "now": self.ago(0)}});
        }
        let details = &[json!({"id": "AKEY", "name": "APP", "stream_detail": streams})][..accounts];
        json!({
            "server": info,
            "data": {"streams": streams.len(), "consumers": own().count() - streams.len(), "total": accounts,
                "accounts": accounts,
                "memory": if self.full.contains(&server) { 1_001 } else { 1 }, "config": {"max_memory": 1_000},
                "storage": self.stored_bytes, "now": self.ago(0), "meta_cluster": self.cluster(server, &all, true),
                "account_details": details},
        })
    }

    /// Advances the clock by one second and runs an epoch against the cluster.
    pub(crate) fn epoch(&mut self, plan: impl FnOnce(u64, Stamp, Duration) -> Plan) -> EpochData {
        self.now = self.now.plus(Duration::from_secs(1));
        let number = self.now.steady_ns().unsigned_abs() / 1_000_000_000;
        let mut epoch = Epoch::open(plan(number, self.now, Duration::from_secs(1)), self.now);
        epoch.receive(self.now, EpochInput::ConnectedTo(self.connected_to));
        for server in self.answering() {
            let reply = self.reply(server).to_string();
            epoch.receive(self.now, EpochInput::Jsz { epoch: number, payload: reply.as_bytes() });
        }
        let ended = if self.answering().count() == usize::from(self.size) {
            Ended::AllHeard
        } else {
            Ended::Deadline
        };
        epoch.close(self.now, ended)
    }

    fn list(&self, target: &TargetServer) -> Result<AssetListReply, String> {
        let server = self.answering().find(|server| peer(*server) == target.peer).ok_or("no reply")?;
        AssetListReply::read(self.reply(server).to_string().as_bytes())
    }

    pub(crate) fn sample(&self, scope: &SampleScope, targets: &[TargetServer]) -> Sample {
        let mut sample = Sample::default();
        for target in targets.iter().filter(|target| scope.servers.contains(&target.peer)) {
            for (_, detail) in scope.requests() {
                sample.add(target, detail, self.list(target));
            }
        }
        sample
    }

    pub(crate) fn snapshot(&self, mut snapshot: AssetSnapshot, targets: &[TargetServer]) -> AssetSnapshot {
        targets.iter().for_each(|target| snapshot.add(target, self.list(target)));
        for target in targets.iter().filter(|target| target.raftz() != RaftzSupport::Absent) {
            let replaying = self.replaying.iter().any(|server| peer(*server) == target.peer);
            let groups =
                self.assets.iter().filter(|_| replaying).map(|(name, members)| {
                    (name.clone(), json!({"size": members.len(), "catching_up": true}))
                });
            let groups = groups.chain(
                self.voters.iter().flatten().map(|(name, size)| (name.clone(), json!({"size": size}))),
            );
            let reply = api_reply(target, &json!({"AKEY": groups.collect::<serde_json::Map<_, _>>()}));
            let reply = self.voters.as_ref().map(|_| vec![reply]).ok_or("no permission".to_owned());
            snapshot.add_voters(target, ["AKEY".into()], reply);
        }
        snapshot
    }

    /// Adds the `RAFTZ` replies of these servers about the meta group.
    pub(crate) fn find_meta_log(&self, snapshot: &mut AssetSnapshot, targets: &[TargetServer]) {
        let leader = (1..=self.size).find(|it| !self.dead.contains(it) && !self.leaderless).map(peer);
        let nodes = targets.iter().filter_map(|target| {
            let [term, index] = self.meta_log?;
            let node = json!({"id": target.peer, "leader": leader, "quorum_needed": self.size / 2 + 1, "term": term,
                "committed": index, "pindex": index});
            Some((target, api_reply(target, &json!({"SYS": {"_meta_": node}}))))
        });
        snapshot.add_meta_nodes(nodes);
    }

    /// Adds a `HEALTHZ` reply for each of these streams to the snapshot.
    pub(crate) fn explain(&self, snapshot: &mut AssetSnapshot, streams: Vec<(TargetServer, AssetKey, bool)>) {
        for (target, key, is_replicated) in streams {
            if !self.rejects_healthz && target.health_request(&key, is_replicated).is_some() {
                let members = self.assets.get(&*key.stream).into_iter().flatten();
                let code = if members.copied().map(peer).any(|it| it == target.peer) { 503 } else { 404 };
                let is_listed = snapshot.assets.get(&key).is_some_and(|it| it.replica(target.peer).is_some());
                let status = match (is_listed, self.assigned.contains(&*key.stream)) {
                    (true, true) => json!({"status_code": 200}),
                    (true, false) => json!({"status_code": 404}),
                    (false, _) => json!({"status_code": code, "error": self.health_error}),
                };
                let reply = api_reply(&target, &status);
                snapshot.add_health(target.peer, key, reply);
            }
        }
    }
}

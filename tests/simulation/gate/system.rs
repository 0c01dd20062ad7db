//! A system of several domains whose true state is known at every moment, and the replies of its servers.
//! Times are in milliseconds, and `ok-to-stop` is called at [`CALLED_AT`].

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::name::PeerId;
use crate::base::stamp::Stamp;
use crate::observe::asset_snapshot::{AssetListReply, TargetServer};
use crate::observe::epoch::{Epoch, EpochData, EpochInput, Plan};
use crate::support::Random;

pub(super) const CALLED_AT: u64 = 1_000_000;
/// How long followers keep reporting a failed leader. A leader in lame duck mode hands over sooner.
const ELECTION: u64 = 5_000;
const HANDOVER: u64 = 600;
/// How long a server takes to restart, and then to refill its memory streams.
const RESTART: u64 = 300;
const REFILL: u64 = 8_000;
/// How many messages a long-lived stream starts with.
const MESSAGES: u64 = 700;
const PURGED: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Crash,
    /// The server stops responding, but its routes stay open.
    Freeze,
    /// The server keeps responding, but the leader flags it offline.
    LameDuck,
    Restart,
    /// The server cannot write its meta log. It keeps responding, but still reports the leader that it knew
    /// when the disk failed.
    BrokenDisk,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Server {
    pub(super) failure: Option<(Failure, u64)>,
    /// Whether the server has reached its file storage limit.
    pub(super) is_full: bool,
    pub(super) is_memory_full: bool,
    pub(super) cannot_write: bool,
}

/// A partition between two servers. If it silently drops packets, both still list the route.
#[derive(Clone, Debug)]
pub(super) struct Partition {
    pub(super) ends: [usize; 2],
    pub(super) since: u64,
    pub(super) drops_packets: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Stream {
    pub(super) name: String,
    pub(super) peers: Vec<usize>,
    pub(super) in_memory: bool,
    /// Messages per second. In a KV bucket, they all overwrite the same key.
    pub(super) rate: u64,
    pub(super) is_bucket: bool,
    /// A replica with a gap, and how many messages it is missing.
    pub(super) gap: Option<(usize, u64)>,
    /// A replica that stopped storing messages 30 s before `ok-to-stop` is called.
    pub(super) behind: Option<usize>,
    /// A replica on a new disk, which has no messages yet.
    pub(super) empty: Option<usize>,
    /// A replica that ignored a purge, because its server is full. The others have [`PURGED`] fewer messages.
    pub(super) unpurged: Option<usize>,
    /// A replica that leads instead of the usual one. Full servers still vote, so it needs no working follower.
    pub(super) elected: Option<usize>,
    /// When a short-lived stream is created and deleted.
    pub(super) life: Option<[u64; 2]>,
    pub(super) consumer: Option<Consumer>,
}

/// A durable consumer with a replica on each of its stream's servers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Consumer {
    /// Whether it has `mem_storage`. Without that, it uses the storage type of its stream.
    pub(super) in_memory: bool,
    /// A replica that has an earlier position than the others.
    pub(super) behind: Option<usize>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Domain {
    pub(super) servers: Vec<Server>,
    pub(super) partition: Option<Partition>,
    pub(super) streams: Vec<Stream>,
    /// How many of the server heartbeats that `ok-to-stop` triggers to test the routes have arrived, by
    /// receiving and sending server.
    pub(super) heartbeats: BTreeMap<[usize; 2], u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Watcher {
    Absent,
    Forbidden,
    Responds,
    Hangs,
}

#[derive(Clone, Debug)]
pub(super) struct System {
    pub(super) now: u64,
    /// The JetStream domains, which all use the same server names. `ok-to-stop` connects to the first.
    pub(super) domains: Vec<Domain>,
    pub(super) entry: usize,
    pub(super) version: &'static str,
    pub(super) watcher: Watcher,
    /// A server in the first domain that is in a crash loop. `ok-to-stop` can only learn this from a watcher.
    pub(super) crash_loop: Option<usize>,
    pub(super) statsz_allowed: bool,
    pub(super) knows_addresses: bool,
    pub(super) lost_percent: u64,
    /// How long a server takes to list its streams.
    pub(super) list_time: u64,
    pub(super) seed: u64,
    pub(super) draws: u64,
}

/// The index of a domain, and the index of a server in that domain.
pub(super) type Place = (usize, usize);

pub(super) fn name(server: usize) -> String {
    format!("s{}", server + 1)
}

fn wall(time: u64) -> String {
    let since_1970 = Duration::from_secs(1_800_000_000) + Duration::from_millis(time);
    humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + since_1970).to_string()
}

impl Server {
    pub(super) fn has(&self, failure: Failure, time: u64) -> bool {
        self.failure.is_some_and(|(own, since)| own == failure && since <= time)
    }

    pub(super) fn responds(&self, time: u64) -> bool {
        let restarts = self.has(Failure::Restart, time) && !self.has(Failure::Restart, time - RESTART);
        !self.has(Failure::Crash, time) && !self.has(Failure::Freeze, time) && !restarts
    }

    pub(super) fn takes_part(&self, time: u64) -> bool {
        self.responds(time) && !self.has(Failure::LameDuck, time) && !self.has(Failure::BrokenDisk, time)
    }

    /// Whether the Raft nodes with this storage type ignore their leaders and don't campaign.
    pub(super) fn is_at_limit(&self, in_memory: bool) -> bool {
        if in_memory { self.is_memory_full } else { self.is_full }
    }

    /// Whether the server's memory streams are still empty after a restart.
    pub(super) fn is_refilling(&self, time: u64) -> bool {
        self.has(Failure::Restart, time) && !self.has(Failure::Restart, time - REFILL)
    }
}

impl Domain {
    /// Returns the start time of the partition between two servers, or `None` if they are connected at
    /// `time`.
    fn partitioned_since(&self, one: usize, other: usize, time: u64) -> Option<u64> {
        let partition =
            self.partition.as_ref().filter(|partition| partition.ends == [one.min(other), one.max(other)]);
        partition.map(|partition| partition.since).filter(|since| *since <= time)
    }

    pub(super) fn connects(&self, one: usize, other: usize, time: u64) -> bool {
        self.partitioned_since(one, other, time).is_none()
    }

    /// Returns the leader that these peers report: the best-connected running peer, if it reaches a majority.
    fn leader(&self, peers: &[usize], time: u64) -> Option<usize> {
        let then = time - ELECTION;
        let runs = |it: &Server| it.takes_part(then) && !it.has(Failure::LameDuck, time - HANDOVER);
        let running: Vec<usize> = peers.iter().copied().filter(|it| runs(&self.servers[*it])).collect();
        let heard = |one: &usize| running.iter().filter(|other| self.connects(*one, **other, then)).count();
        running.iter().copied().max_by_key(heard).filter(|leader| heard(leader) > peers.len() / 2)
    }

    /// Returns the leader and peer list that `server` reports for the Raft group of these peers.
    fn group(&self, server: usize, peers: &[usize], time: u64) -> Value {
        let broken = self.servers[server].failure.filter(|(failure, _)| *failure == Failure::BrokenDisk);
        let broken = broken.map(|(_, since)| since).filter(|since| *since <= time);
        let row = |other: &usize| {
            let peer = &self.servers[*other];
            let failed = peer.failure.map(|(_, since)| since).filter(|_| !peer.takes_part(time)).or(broken);
            let silent =
                failed.or(self.partitioned_since(server, *other, time)).map_or(0, |since| time - since);
            json!({"name": name(*other), "peer": PeerId::of_server(&name(*other)), "current": silent < 10_000,
                "offline": peer.has(Failure::LameDuck, time), "active": (silent + 300) * 1_000_000})
        };
        let rows: Vec<Value> = peers.iter().filter(|other| **other != server).map(row).collect();
        let leader = self.leader(peers, broken.unwrap_or(time)).map(name);
        json!({"leader": leader, "peer": leader.as_deref().map(PeerId::of_server), "replicas": rows,
            "cluster_size": peers.len()})
    }

    /// Like [`Self::group`] for a stream or consumer, which needs a majority that is below its storage limit.
    fn asset_group(&self, server: usize, peers: &[usize], in_memory: bool, time: u64) -> Value {
        let mut cluster = self.group(server, peers, time);
        let working = peers.iter().filter(|it| !self.servers[**it].is_at_limit(in_memory)).count();
        if peers.len() > 1 && working <= peers.len() / 2 {
            (cluster["leader"], cluster["peer"]) = (Value::Null, Value::Null);
        }
        cluster
    }

    fn consumer(&self, server: usize, stream: &Stream, consumer: Consumer, time: u64) -> Value {
        let in_memory = stream.in_memory || consumer.in_memory;
        let mut cluster = self.asset_group(server, &stream.peers, in_memory, time);
        cluster["raft_group"] = json!((stream.peers.len() > 1).then(|| format!("C-{}", stream.name)));
        let is_behind = consumer.behind == Some(server);
        let is_empty = in_memory && self.servers[server].is_refilling(time);
        // The leader reports the lag of a follower that is behind or empty.
        for row in cluster["replicas"].as_array_mut().unwrap() {
            let lags = |it: &usize| {
                consumer.behind == Some(*it) || (in_memory && self.servers[*it].is_refilling(time))
            };
            row["lag"] =
                json!(stream.peers.iter().filter(|it| row["name"] == name(**it) && lags(it)).count() * 500);
        }
        let delivered = if is_empty { 0 } else { MESSAGES - 500 * u64::from(is_behind) };
        let position = json!({"consumer_seq": delivered, "stream_seq": delivered});
        json!({"name": "worker", "cluster": cluster, "delivered": position, "ack_floor": position,
            "config": {"durable_name": "worker", "mem_storage": consumer.in_memory}})
    }

    /// Returns the streams on a server. Each server applies creations and deletions 10 ms after the previous
    /// server.
    fn streams_of(&self, server: usize, time: u64) -> impl Iterator<Item = &Stream> {
        let time = time - 10 * server as u64;
        let exists = move |stream: &&Stream| stream.life.is_none_or(|[from, to]| (from..to).contains(&time));
        self.streams.iter().filter(move |stream| stream.peers.contains(&server)).filter(exists)
    }

    fn stream(&self, server: usize, stream: &Stream, time: u64) -> Value {
        let created = stream.life.map_or(0, |[from, _]| from);
        let applied = if stream.behind == Some(server) { CALLED_AT - 30_000 } else { time - server as u64 };
        let written = applied.saturating_sub(created) * stream.rate / 1_000;
        let last = if stream.life.is_some() { written } else { MESSAGES + written };
        let last = last - u64::from(stream.behind == Some(server));
        let gap = stream.gap.filter(|(replica, _)| *replica == server).map_or(0, |(_, count)| count);
        let purged = if stream.unpurged.is_some_and(|replica| replica != server) { PURGED } else { 0 };
        let messages = if stream.is_bucket { MESSAGES.min(last) } else { last } - gap - purged;
        let is_empty =
            stream.empty == Some(server) || (stream.in_memory && self.servers[server].is_refilling(time));
        let [last, messages] = if is_empty { [0, 0] } else { [last, messages] };
        let mut cluster = self.asset_group(server, &stream.peers, stream.in_memory, time);
        if let Some(leader) = stream.elected.map(name) {
            (cluster["peer"], cluster["leader"]) = (json!(PeerId::of_server(&leader)), json!(leader));
        }
        let consumers = Vec::from_iter(stream.consumer.map(|it| self.consumer(server, stream, it, time)));
        cluster["raft_group"] = json!((stream.peers.len() > 1).then_some(&stream.name));
        json!({"name": stream.name, "created": wall(created), "cluster": cluster, "consumer_detail": consumers,
            "state": {"first_seq": last.min(1), "first_ts": wall(created), "last_seq": last, "messages": messages},
            "config": {"num_replicas": stream.peers.len(), "retention": "limits",
                "storage": if stream.in_memory { "memory" } else { "file" },
                "deny_delete": stream.is_bucket,
                "max_msgs_per_subject": if stream.is_bucket { 1 } else { -1 }}})
    }

    fn routes(&self, server: usize, time: u64) -> Value {
        let all: Vec<usize> = (0..self.servers.len()).collect();
        let route = |other: usize| {
            let (peer, partition) = (&self.servers[other], self.partitioned_since(server, other, time));
            let is_open = (peer.responds(time) || peer.has(Failure::Freeze, time))
                && (partition.is_none()
                    || self.partition.as_ref().is_some_and(|partition| partition.drops_packets));
            // Routes to and from the meta leader always carry traffic. The others only carry the heartbeats
            // that `ok-to-stop` requests.
            let is_busy =
                self.leader(&all, CALLED_AT).is_some_and(|leader| [server, other].contains(&leader));
            let until = partition.or(peer.failure.map(|(_, since)| since)).unwrap_or(time).min(time);
            let heartbeats = self.heartbeats.get(&[server, other]).copied().unwrap_or(0);
            let received = heartbeats + if is_busy { until / 1_000 } else { 100 };
            (is_open && other != server).then(|| json!({"name": name(other), "received": {"msgs": received}}))
        };
        all.iter().copied().filter_map(route).collect()
    }
}

impl System {
    pub(super) fn stamp(&self) -> Stamp {
        let ns = i64::try_from(self.now * 1_000_000).unwrap();
        Stamp::new(ns, 1_800_000_000_000_000_000 + ns)
    }

    pub(super) fn wait_until(&mut self, until: Stamp) {
        self.now = self.now.max(until.steady_ns().unsigned_abs().div_ceil(1_000_000));
    }

    pub(super) fn is_lost(&mut self) -> bool {
        self.draws += 1;
        Random::new(self.seed << 20 | self.draws).next() % 100 < self.lost_percent
    }

    pub(super) fn places(&self) -> Vec<Place> {
        let of = |(domain, own): (usize, &Domain)| (0..own.servers.len()).map(move |server| (domain, server));
        self.domains.iter().enumerate().flat_map(of).collect()
    }

    pub(super) fn run(&self, (domain, server): Place) -> String {
        let is_new = self.domains[domain].servers[server].has(Failure::Restart, self.now);
        format!("N{domain}X{server}{}", if is_new { "R" } else { "" })
    }

    /// Whether a request sent through a server in the first domain reaches the given server. Requests enter a
    /// leaf domain through its first running server.
    pub(super) fn reaches(&self, through: usize, (domain, server): Place) -> bool {
        let (own, now) = (&self.domains[domain], self.now);
        let link = own.servers.iter().position(|it| it.responds(now));
        let entry = if domain == 0 { Some(through) } else { link };
        self.domains[0].servers[through].responds(now)
            && own.servers[server].responds(now)
            && entry.is_some_and(|entry| own.connects(entry, server, now))
    }

    /// Returns the target's domain and server index, unless it is unreachable or its reply is lost.
    pub(super) fn responder(&mut self, target: &TargetServer) -> Option<Place> {
        let place = self.places().into_iter().find(|place| self.run(*place) == target.run.as_str())?;
        (self.reaches(self.entry, place) && !self.is_lost()).then_some(place)
    }

    pub(super) fn envelope(&self, place @ (domain, server): Place) -> Value {
        json!({"server": {"name": name(server), "id": self.run(place), "cluster": format!("c{domain}"),
            "domain": format!("d{domain}"), "ver": self.version, "jetstream": true, "seq": self.now}})
    }

    fn jsz(&self, place @ (domain, server): Place, with_streams: bool) -> Value {
        let (own, now) = (&self.domains[domain], self.now);
        let streams = || own.streams_of(server, now);
        let all: Vec<usize> = (0..own.servers.len()).collect();
        let used = |in_memory| if own.servers[server].is_at_limit(in_memory) { 1_000_100 } else { 100 };
        let mut reply = self.envelope(place);
        reply["data"] = json!({"now": wall(now), "streams": streams().count(), "total": 1,
            "consumers": streams().filter(|it| it.consumer.is_some()).count(),
            "storage": used(false), "memory": used(true),
            "config": {"max_storage": 1_000_000, "max_memory": 1_000_000},
            "meta_cluster": own.group(server, &all, now)});
        if with_streams {
            let streams: Value = streams().map(|stream| own.stream(server, stream, now)).collect();
            reply["data"]["account_details"] =
                json!([{"id": "APP", "name": "APP", "stream_detail": streams}]);
        }
        reply
    }

    /// Returns a server's list of its streams, at this moment.
    pub(super) fn list(&mut self, target: &TargetServer) -> Result<AssetListReply, String> {
        let place = self.responder(target).ok_or("no reply")?;
        AssetListReply::read(self.jsz(place, true).to_string().as_bytes())
    }

    /// Polls all servers once. Returns `None` if no server responds.
    pub(super) fn epoch(&mut self, plan: impl FnOnce(u64, Stamp, Duration) -> Plan) -> Option<EpochData> {
        let mut plan = plan(self.now, self.stamp(), Duration::from_secs(5));
        plan.ask_statsz &= self.statsz_allowed;
        let (number, mut epoch) = (plan.number, Epoch::open(plan.clone(), self.stamp()));
        self.now += 2;
        for place @ (domain, server) in self.places() {
            if !self.reaches(self.entry, place) {
                continue;
            }
            if !self.is_lost() {
                let payload = self.jsz(place, false).to_string();
                epoch.receive(self.stamp(), EpochInput::Jsz { epoch: number, payload: payload.as_bytes() });
            }
            let is_meant = plan.statsz_domains.is_empty()
                || plan.statsz_domains.iter().any(|it| it.as_str() == format!("d{domain}"));
            if plan.ask_statsz && is_meant && !self.is_lost() {
                let mut reply = self.envelope(place);
                reply["statsz"] = json!({"routes": self.domains[domain].routes(server, self.now)});
                let payload = reply.to_string();
                epoch
                    .receive(self.stamp(), EpochInput::Statsz { epoch: number, payload: payload.as_bytes() });
            }
        }
        self.wait_until(epoch.wake_at());
        let ended = epoch.ended(self.stamp()).unwrap();
        Some(epoch.close(self.stamp(), ended)).filter(|epoch| epoch.heard > 0)
    }

    /// Returns the open alerts that a watcher would list in its reply on `metawatch.alerts`.
    pub(super) fn alerts(&self) -> Value {
        let alert = |server| {
            json!({"check": "META_103", "group": "d0", "name": "_", "state": "firing", "severity": "critical",
                "since": "", "peers": [PeerId::of_server(&name(server))]})
        };
        // A broken disk first raises META_107 for a failed stream write. That alert names no peer once the
        // server is offline.
        let broken =
            self.domains[0].servers.iter().position(|it| it.has(Failure::BrokenDisk, self.now - ELECTION));
        let of_broken = broken.into_iter().flat_map(|server| {
            [("META_107", None), ("META_001", Some(PeerId::of_server(&name(server))))].map(|(check, peer)| {
                json!({"check": check, "group": "d0", "name": "_", "state": "firing", "severity": "critical",
                    "since": "", "peer": peer})
            })
        });
        self.crash_loop.into_iter().map(alert).chain(of_broken).collect()
    }
}

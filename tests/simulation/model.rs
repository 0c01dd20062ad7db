//! A small model of a NATS system that responds like nats-server 2.9 to 2.15.
//!
//! It knows which server lists which peers in which version, and how each version formats its replies.
//! Nothing in it ages by itself: a script or a simulation sets what each leader reports.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::base::name::PeerId;

/// How a server responds to requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplyMode {
    Peer,
    Silent,
    /// The server responds to `STATSZ`, but its `JSZ` replies are lost.
    OnlyStatsz,
    Disabled,
    Standalone,
    /// The `JSZ` reply has a field of the wrong type.
    Unreadable,
    /// The `JSZ` reply is an error with code 500.
    Error,
}

#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) name: String,
    pub(crate) cluster: String,
    pub(crate) domain: String,
    /// The minor version of nats-server, from 9 to 15.
    pub(crate) minor: u32,
    pub(crate) run: u32,
    pub(crate) reply_mode: ReplyMode,
    /// Whether the server has lost all its routes.
    pub(crate) isolated: bool,
    /// The servers that keep receiving traffic from this server, so that their route message counters grow in
    /// every epoch. With `None`, the counters are omitted.
    pub(crate) heard_by: Option<BTreeSet<String>>,
    /// How many messages this server has received over its route to each server, if a script sets them one by
    /// one.
    pub(crate) received: BTreeMap<String, u64>,
    /// Replaces the list of this server's route connections, in the notation of [`connections`].
    pub(crate) connections: Option<String>,
    /// The servers to which this server has no route.
    pub(crate) without_route_to: BTreeSet<String>,
    /// The clusters to which this server has no gateway connection.
    pub(crate) without_gateway_to: BTreeSet<String>,
    /// Overrides the leader that this server reports. `Some(None)` means that it reports no leader.
    pub(crate) follows: Option<Option<String>>,
    pub(crate) size: Option<i64>,
    pub(crate) no_list: bool,
    /// Whether a second, forged reply in this server's name reports that JetStream is disabled.
    pub(crate) forged: bool,
    /// Extra names in this server's peer list, which may be duplicates or its own name.
    pub(crate) also_lists: Vec<String>,
    /// Extra raw JSON rows in this server's peer list.
    pub(crate) lists_rows: Vec<Value>,
    /// The usage figures in the server's JSZ reply, such as `streams` and `storage`, by field name; empty for
    /// a server that reports none.
    pub(crate) load: BTreeMap<String, Value>,
    /// Overrides the default version string, `2.<minor>.1`.
    pub(crate) version: Option<String>,
}

/// One row of a server's peer list.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct PeerRow {
    pub(crate) offline: bool,
    pub(crate) current: bool,
    pub(crate) active_ms: i64,
    pub(crate) lag: i64,
    pub(crate) forgot_name: bool,
    pub(crate) omitted: bool,
}

impl PeerRow {
    pub(crate) const HEALTHY: Self =
        Self { offline: false, current: true, active_ms: 400, lag: 0, forgot_name: false, omitted: false };
    /// How a follower on 2.15 lists another follower.
    pub(crate) const FROM_FOLLOWER: Self = Self { current: false, active_ms: 0, ..Self::HEALTHY };
}

/// One meta group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    pub(crate) servers: Vec<Server>,
    /// The names of the group's peers. A server in `servers` can run without being a peer.
    pub(crate) peers: BTreeSet<String>,
    pub(crate) leader: Option<String>,
    pub(crate) listing: BTreeMap<(String, String), PeerRow>,
    pub(crate) rescue: bool,
    pub(crate) quorum: Option<i64>,
}

impl Group {
    pub(crate) fn server(&mut self, name: &str) -> Option<&mut Server> {
        self.servers.iter_mut().find(|server| server.name == name)
    }

    pub(crate) fn server_in(&mut self, cluster: &str, name: &str) -> Option<&mut Server> {
        self.servers.iter_mut().find(|server| server.cluster == cluster && server.name == name)
    }

    /// Changes the row for `peer` in the peer list of `reporter`.
    pub(crate) fn edit_row(&mut self, reporter: &str, peer: &str, change: impl FnOnce(&mut PeerRow)) {
        let leads = self.leader.as_deref() == Some(reporter);
        let usual = if leads { PeerRow::HEALTHY } else { PeerRow::FROM_FOLLOWER };
        change(self.listing.entry((reporter.to_owned(), peer.to_owned())).or_insert(usual));
    }

    fn leader_of(&self, server: &Server) -> Option<String> {
        server.follows.clone().unwrap_or_else(|| self.leader.clone())
    }

    fn rows(&self, server: &Server) -> Vec<Value> {
        let leader = self.leader_of(server);
        let leads = leader.as_deref() == Some(&server.name);
        let lists = leads || server.minor >= 15;
        if !lists || server.no_list {
            return Vec::new();
        }
        let mut listed: Vec<&String> = self.peers.iter().filter(|peer| **peer != server.name).collect();
        if leader.is_none() && server.minor >= 15 && self.peers.contains(&server.name) {
            listed.push(&server.name);
        }
        listed.extend(&server.also_lists);
        let usual = |peer: &String| {
            if leads || leader.as_ref() == Some(peer) { PeerRow::HEALTHY } else { PeerRow::FROM_FOLLOWER }
        };
        listed
            .into_iter()
            .map(|peer| {
                let listing = self.listing.get(&(server.name.clone(), peer.clone()));
                (peer, listing.copied().unwrap_or_else(|| usual(peer)))
            })
            .filter(|(_, listing)| !listing.omitted)
            .map(|(peer, listing)| row(peer, listing))
            .chain(server.lists_rows.iter().cloned())
            .collect()
    }

    fn meta(&self, server: &Server) -> Value {
        let leader = self.leader_of(server);
        let rows = self.rows(server);
        let size = server.size.unwrap_or(self.peers.len() as i64);
        let mut meta = json!({"name": server.cluster, "cluster_size": size, "pending": 0});
        if let Some(pending) = server.load.get("pending") {
            meta["pending"] = pending.clone();
        }
        if let Some(snapshot) = server.load.get("snapshot") {
            meta["snapshot"] = json!({"pending_entries": 0, "last_duration": snapshot});
        }
        if let Some(time) = server.load.get("snapshot_time") {
            meta["snapshot"]["last_time"] = time.clone();
        }
        match &leader {
            Some(leader) => {
                meta["leader"] = json!(leader);
                meta["peer"] = json!(PeerId::of_server(leader).as_str());
            }
            // Without a leader, older servers report the hash of the empty name as the leader's ID.
            None if server.minor < 15 => meta["peer"] = json!("fqA4S4SK"),
            None => {}
        }
        if !rows.is_empty() {
            meta["replicas"] = json!(rows);
        }
        if server.minor >= 15 {
            meta["quorum_needed"] = json!(self.quorum.unwrap_or(size / 2 + 1));
            if self.rescue {
                meta["rescue"] = json!(true);
            }
        }
        meta
    }

    pub(crate) fn jsz(&self, server: &Server) -> Option<String> {
        let envelope = envelope(server);
        let reply = match server.reply_mode {
            ReplyMode::Silent | ReplyMode::OnlyStatsz => return None,
            ReplyMode::Peer => {
                let mut data = json!({"config": {}, "meta_cluster": self.meta(server)});
                for (field, reported) in &server.load {
                    match field.as_str() {
                        "pending" | "snapshot" | "snapshot_time" => {}
                        "max_storage" | "max_memory" => data["config"][field] = reported.clone(),
                        field => data[field] = reported.clone(),
                    }
                }
                json!({"server": envelope, "data": data})
            }
            ReplyMode::Disabled => json!({"server": envelope, "data": {"disabled": true, "config": {}}}),
            ReplyMode::Standalone => json!({"server": envelope, "data": {"config": {}}}),
            ReplyMode::Unreadable => {
                json!({"server": envelope, "data": {"meta_cluster": {"cluster_size": "three"}}})
            }
            ReplyMode::Error => json!({"server": envelope, "error": {"code": 500, "description": "busy"}}),
        };
        Some(reply.to_string())
    }

    pub(crate) fn statsz(&self, server: &Server, epoch: u64, gateways: bool) -> Option<String> {
        if server.reply_mode == ReplyMode::Silent {
            return None;
        }
        let peers = self.servers.iter().filter(|peer| {
            let isolated = server.isolated || peer.isolated || server.without_route_to.contains(&peer.name);
            !isolated && peer.cluster == server.cluster && peer.name != server.name
        });
        // Each pooled connection has its own row, so every name occurs twice.
        let routes: Vec<Value> = match &server.connections {
            Some(list) => connections(list, epoch),
            None => peers.flat_map(|peer| [route(server, peer, epoch), route(server, peer, epoch)]).collect(),
        };
        let mut statsz = json!({"active_servers": self.servers.len()});
        if !routes.is_empty() {
            statsz["routes"] = json!(routes);
        }
        if gateways {
            let others = self.servers.iter().filter(|other| {
                other.cluster != server.cluster
                    && !other.isolated
                    && !server.without_gateway_to.contains(&other.cluster)
            });
            let others: BTreeSet<&str> = others.map(|other| other.cluster.as_str()).collect();
            let gateway = |name: &str| json!({"name": name, "inbound_connections": 1});
            statsz["gateways"] = others.into_iter().map(gateway).collect();
        }
        Some(json!({"server": envelope(server), "statsz": statsz}).to_string())
    }
}

/// Returns the `STATSZ` row for one connection of a route. It only has a message count if the script sets
/// one.
fn route(reporter: &Server, peer: &Server, epoch: u64) -> Value {
    let mut route = json!({"name": peer.name});
    if let Some(heard_by) = &peer.heard_by {
        let more = if heard_by.contains(&reporter.name) { epoch } else { 0 };
        route["received"] = json!({"msgs": 100 + more, "bytes": 5_000});
    }
    if let Some(messages) = reporter.received.get(&peer.name) {
        route["received"] = json!({"msgs": messages, "bytes": 5_000});
    }
    route
}

/// Returns the `STATSZ` rows for a list such as `s2#1,2=70 s3#3+`: two connections to s2, with the IDs 1 and 2, of
/// which only the second has received any messages, and one to s3, which receives a message in every epoch.
pub(crate) fn connections(list: &str, epoch: u64) -> Vec<Value> {
    let number = |text: &str| text.parse::<u64>().expect("a number");
    let row = |name: &str, connection: &str| {
        let (id, messages) = match (connection.split_once('='), connection.strip_suffix('+')) {
            (Some((id, messages)), _) => (id, number(messages)),
            (None, Some(id)) => (id, 100 + epoch),
            (None, None) => (connection, 0),
        };
        json!({"rid": number(id), "name": name, "received": {"msgs": messages}})
    };
    let peers = list.split_whitespace().map(|word| word.split_once('#').expect("a name and IDs"));
    peers.flat_map(|(name, ids)| ids.split(',').map(move |connection| row(name, connection))).collect()
}

fn row(peer: &str, listing: PeerRow) -> Value {
    let id = PeerId::of_server(peer);
    let name = if listing.forgot_name {
        format!("Server name unknown at this time (peerID: {id})")
    } else {
        peer.to_owned()
    };
    let mut row = json!({"name": name, "current": listing.current, "active": listing.active_ms * 1_000_000, "peer": id.as_str()});
    if listing.offline {
        row["offline"] = json!(true);
    }
    if listing.lag > 0 {
        row["lag"] = json!(listing.lag);
    }
    row
}

/// Returns a reply to `HEALTHZ`.
pub(crate) fn healthz(server: &Server, error: Option<&str>) -> String {
    let data = error
        .map_or_else(|| json!({"status": "ok"}), |error| json!({"status": "unavailable", "error": error}));
    json!({"server": envelope(server), "data": data}).to_string()
}

/// Returns the reply to `RAFTZ` of a server before 2.14 whose disk has become read-only.
pub(crate) fn raftz_with_write_error(server: &Server) -> String {
    let error = json!({"Op": "write", "Path": "/data/_meta_/msgs/1.blk", "Err": 30});
    let group = json!({"state": "FOLLOWER", "wal_error": error});
    json!({"server": envelope(server), "data": {"SYS": {"_meta_": group}}}).to_string()
}

/// Returns the `RAFTZ` reply of a server whose meta log has no entries.
pub(crate) fn raftz_with_empty_log(server: &Server) -> String {
    let group = json!({"state": "FOLLOWER", "ever_had_leader": false, "term": 0, "pindex": 0});
    json!({"server": envelope(server), "data": {"SYS": {"_meta_": group}}}).to_string()
}

/// Returns the `server` object that is part of every reply.
fn envelope(server: &Server) -> Value {
    let mut envelope = json!({
        "name": server.name, "host": "127.0.0.1", "id": run_id(server),
        "cluster": server.cluster, "ver": server.version.clone().unwrap_or_else(|| format!("2.{}.1", server.minor)), "jetstream": true, "seq": 1,
    });
    if !server.domain.is_empty() {
        envelope["domain"] = json!(server.domain);
    }
    envelope
}

/// Returns a forged JSZ reply which claims that the server has JetStream disabled.
fn forged(server: &Server) -> String {
    json!({"server": envelope(server), "data": {"disabled": true, "config": {}}}).to_string()
}

/// Returns the subject and payload of a server's system event or advisory, such as `SHUTDOWN`.
pub(crate) fn announcement(server: &Server, kind: &str) -> (String, String) {
    let (kind, stream) = kind.split_once(' ').unwrap_or((kind, ""));
    if kind == "ELECTED" {
        let leader = PeerId::of_server(&server.name);
        let payload = json!({"leader": leader.as_str(), "cluster": server.cluster, "domain": server.domain});
        return ("$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED".to_owned(), payload.to_string());
    }
    if matches!(kind, "OUT_OF_STORAGE" | "REMOVED" | "META_RESCUE") {
        let payload = json!({"server": server.name, "server_id": run_id(server), "cluster": server.cluster,
            "domain": server.domain, "stream": stream});
        return (format!("$JS.EVENT.ADVISORY.SERVER.{kind}"), payload.to_string());
    }
    let payload = envelope(server).to_string();
    (format!("$SYS.SERVER.{}.{kind}", run_id(server)), payload)
}

pub(crate) fn run_id(server: &Server) -> String {
    format!("N{}{}{}", server.name, server.cluster, server.run)
}

/// Returns a healthy server.
pub(crate) fn server(name: &str, cluster: &str, domain: &str, minor: u32) -> Server {
    Server {
        name: name.into(),
        cluster: cluster.into(),
        domain: domain.into(),
        minor,
        run: 1,
        reply_mode: ReplyMode::Peer,
        isolated: false,
        heard_by: None,
        received: BTreeMap::new(),
        connections: None,
        without_route_to: BTreeSet::new(),
        without_gateway_to: BTreeSet::new(),
        follows: None,
        size: None,
        no_list: false,
        forged: false,
        also_lists: Vec::new(),
        lists_rows: Vec::new(),
        load: BTreeMap::new(),
        version: None,
    }
}

/// A simulated NATS system, with all its meta groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct World {
    pub(crate) groups: Vec<Group>,
    /// The number of epochs so far. The routes' message counters grow with it.
    pub(crate) epoch: u64,
    /// Whether gateways connect the clusters.
    pub(crate) gateways: bool,
}

impl World {
    /// Returns the replies to `JSZ`.
    pub(crate) fn jsz(&self) -> Vec<String> {
        self.groups
            .iter()
            .flat_map(|group| {
                let forged = group.servers.iter().filter(|server| server.forged).map(forged);
                group.servers.iter().filter_map(|server| group.jsz(server)).chain(forged)
            })
            .collect()
    }

    /// Returns the replies to `STATSZ`.
    pub(crate) fn statsz(&self) -> Vec<String> {
        let all = |group: &Group| -> Vec<String> {
            let of = |server| group.statsz(server, self.epoch, self.gateways);
            group.servers.iter().filter_map(of).collect()
        };
        self.groups.iter().flat_map(all).collect()
    }
}

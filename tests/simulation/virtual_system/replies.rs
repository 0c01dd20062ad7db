//! Builds the servers' replies. They are identical to the replies of [`crate::simulation::model`], but are
//! written directly as text, because building JSON values would dominate a trial's run time.

use serde_json::{Value, json};

use super::system::{Ms, SERVERS_MAX, System};
use crate::simulation::model::{Group, PeerRow, ReplyMode, server};

/// After this long without contact, the leader reports a peer as not current.
const CURRENT_FOR: Ms = 10_000;

/// The lag, in log entries, that the leader reports for a peer that it does not hear from.
const LAG_WITHOUT_CONTACT: i64 = 4;

/// The JSON text of a server's reply while it is being built.
struct Text(Vec<u8>);

impl Text {
    /// Begins a reply with the `server` object that identifies its sender.
    fn of(system: &System, who: usize) -> Self {
        let server = &system.servers[who];
        let mut text = Self(Vec::with_capacity(768));
        text.add(r#"{"server":{"name":""#).add(&server.name);
        text.add(r#"","host":"127.0.0.1","id":"N"#).add(&server.name).add("c1").number(server.run);
        text.add(r#"","cluster":"c1","ver":"2."#).number(server.minor);
        text.add(r#".1","jetstream":true,"seq":1},"#);
        text
    }

    #[inline]
    fn add(&mut self, text: &str) -> &mut Self {
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    fn number(&mut self, number: impl Into<u64>) -> &mut Self {
        let number = number.into();
        if number >= 10 {
            self.number(number / 10);
        }
        self.0.push(b'0' + (number % 10) as u8);
        self
    }

    /// Adds a JSON array with one entry for each peer. Like nats-server, it omits the field if the array is
    /// empty.
    fn list(&mut self, field: &str, peers: impl Iterator<Item = usize>, write: impl Fn(&mut Self, usize)) {
        let before = self.0.len();
        for peer in peers {
            if self.0.len() == before {
                self.add(",\"").add(field).add("\":[");
            } else {
                self.add(",");
            }
            write(self, peer);
        }
        if self.0.len() > before {
            self.add("]");
        }
    }

    fn row(&mut self, name: &str, id: &str, listing: PeerRow) {
        self.add(r#"{"name":""#);
        if listing.forgot_name {
            self.add("Server name unknown at this time (peerID: ").add(id).add(")");
        } else {
            self.add(name);
        }
        self.add(if listing.current { r#"","current":true"# } else { r#"","current":false"# });
        if listing.offline {
            self.add(r#","offline":true"#);
        }
        self.add(r#","active":"#).number(listing.active_ms as u64 * 1_000_000);
        if listing.lag > 0 {
            self.add(r#","lag":"#).number(listing.lag as u64);
        }
        self.add(r#","peer":""#).add(id).add(r#""}"#);
    }

    /// Asserts that this reply is the same JSON as `of_model`, which `simulation::model` built.
    fn assert_same(&self, of_model: Option<String>) {
        let value = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).expect("JSON");
        assert_eq!(value(&self.0), value(of_model.expect("a server that runs answers").as_bytes()));
    }
}

#[derive(Default)]
pub(crate) struct Replies {
    /// Each server's state at its last response. This is only tracked while the trial is being exported as a
    /// scenario script.
    pub(super) group: Option<Group>,
    /// The server indexes sorted by name, which is the order of a JSZ peer list.
    by_name: Vec<usize>,
}

impl Replies {
    /// Returns the current reply of a server to `JSZ`.
    pub(crate) fn jsz(&mut self, system: &mut System, who: usize) -> Vec<u8> {
        let rows = self.rows(system, who);
        let mut text = Text::of(system, who);
        if system.servers[who].jetstream {
            text.add(r#""data":{"config":{},"meta_cluster":{"name":"c1""#);
            self.meta(&mut text, system, who, &rows);
            text.add(r#","pending":0}}}"#);
        } else {
            text.add(r#""data":{"disabled":true,"config":{}}}"#);
        }
        if let Some(group) = &self.group {
            text.assert_same(group.jsz(&group.servers[who]));
        }
        text.0
    }

    fn meta(&self, text: &mut Text, system: &System, who: usize, rows: &[PeerRow]) {
        let real = &system.servers[who];
        if let Some(leader) = real.raft.leader.map(|leader| &system.servers[leader]) {
            text.add(r#","leader":""#).add(&leader.name).add(r#"","peer":""#).add(&leader.id).add("\"");
        } else if real.minor < 15 {
            // Without a leader, older servers report the hash of the empty name as the leader's ID.
            text.add(r#","peer":"fqA4S4SK""#);
        }
        let others = self.by_name.iter().copied().filter(|peer| *peer != who);
        let peers = others.chain(real.raft.leader.is_none().then_some(who));
        text.list("replicas", peers.filter(|peer| !rows[*peer].omitted), |text, peer| {
            text.row(&system.servers[peer].name, &system.servers[peer].id, rows[peer]);
        });
        let size = real.raft.listed().count_ones();
        text.add(r#","cluster_size":"#).number(size);
        if real.minor >= 15 {
            text.add(r#","quorum_needed":"#).number(real.raft.quorum());
        }
    }

    /// Returns the current reply of a server to `STATSZ`.
    pub(crate) fn statsz(&mut self, system: &mut System, who: usize) -> Vec<u8> {
        self.rows(system, who);
        let others = (0..system.servers.len()).filter(|other| *other != who);
        let received = &system.servers[who].received;
        let mut text = Text::of(system, who);
        text.add(r#""statsz":{"active_servers":"#).number(system.servers.len() as u64);
        // Each pooled connection has its own row, so every name occurs twice.
        let routes = others.clone().filter(|other| system.holds_route(who, *other));
        text.list("routes", routes.flat_map(|other| [other; 2]), |text, other| {
            text.add(r#"{"name":""#).add(&system.servers[other].name);
            text.add(r#"","received":{"msgs":"#).number(received[other]).add(r#","bytes":5000}}"#);
        });
        text.add("}}");
        if let Some(group) = &mut self.group {
            let name = |other: usize| system.servers[other].name.clone();
            let lost = others.clone().filter(|other| !system.holds_route(who, *other));
            group.servers[who].without_route_to = lost.map(name).collect();
            group.servers[who].received = others.map(|other| (name(other), received[other])).collect();
            text.assert_same(group.statsz(&group.servers[who], 0, false));
        }
        text.0
    }

    /// Returns the current reply of a server to `RAFTZ`, which exists from 2.11 on (and in the last versions
    /// of 2.10).
    pub(crate) fn raftz(&mut self, system: &mut System, who: usize) -> Option<Vec<u8>> {
        self.rows(system, who);
        let real = &system.servers[who];
        if real.minor < 11 || !real.jetstream || (real.write_failed && real.minor >= 14) {
            return None;
        }
        let id = |peer: usize| system.servers[peer].id.clone();
        let mut peers = serde_json::Map::new();
        for peer in (0..system.servers.len()).filter(|peer| *peer != who && real.raft.is_peer(*peer)) {
            let mut reported = json!({"name": system.servers[peer].name, "known": true});
            if let Some(ago) = real.raft.last_seen(peer, system.now) {
                reported["last_seen"] = json!(format!("{ago}ms"));
            }
            peers.insert(id(peer), reported);
        }
        let state = match real.raft.leader {
            Some(leader) if leader == who => "LEADER",
            Some(_) => "FOLLOWER",
            None => "CANDIDATE",
        };
        let mut group = json!({"state": state, "ever_had_leader": true, "peers": peers});
        if let Some(leader) = real.raft.leader {
            group["leader"] = json!(id(leader));
        }
        if real.write_failed {
            group["wal_error"] = json!({"Op": "write", "Path": "1.blk", "Err": 30});
        }
        let mut text = Text::of(system, who);
        text.add(r#""data":{"SYS":{"_meta_":"#).add(&group.to_string()).add("}}}");
        Some(text.0)
    }

    /// Returns the current reply of a server to `HEALTHZ` about its meta layer.
    pub(crate) fn healthz(system: &System, who: usize) -> Vec<u8> {
        let real = &system.servers[who];
        let error = match real.minor {
            _ if !real.jetstream => Some("JetStream not enabled"),
            14.. if real.write_failed => {
                Some("JetStream meta layer write error: write 1.blk: read-only file system")
            }
            11.. if real.has_stopped_raft() => Some("JetStream is not current with the meta leader"),
            _ if real.raft.leader.is_none() => {
                Some("JetStream has not established contact with a meta leader")
            }
            _ => None,
        };
        let data = error.map_or_else(
            || json!({"status": "ok"}),
            |error| json!({"status": "unavailable", "error": error}),
        );
        let mut text = Text::of(system, who);
        text.add(r#""data":"#).add(&data.to_string()).add("}");
        text.0
    }

    /// Returns a server's current peer list, indexed by peer.
    fn rows(&mut self, system: &mut System, who: usize) -> [PeerRow; SERVERS_MAX] {
        let count = system.servers.len();
        if self.by_name.len() < count {
            self.by_name = (0..count).collect();
            self.by_name.sort_by_key(|peer| &system.servers[*peer].name);
        }
        let mut rows = [PeerRow { omitted: true, ..PeerRow::HEALTHY }; SERVERS_MAX];
        let real = &system.servers[who];
        let listed = real.raft.listed();
        let lists = real.jetstream && (real.raft.leads || real.minor >= 15);
        // The stopped Raft node of a 2.14 leader has no peers (measured, 2.14.6).
        let listed = if real.write_failed && real.minor == 14 { 0 } else { listed };
        let listed_rows = &mut rows[..if lists { count } else { 0 }];
        for (peer, row) in listed_rows.iter_mut().enumerate() {
            *row = listing(system, who, peer, listed & (1 << peer) != 0);
        }
        if let Some(group) = &mut self.group {
            record_in_model(group, system, who, listed_rows);
        }
        rows
    }
}

/// Copies a server's state and peer list into the model from which the scenario is written.
fn record_in_model(group: &mut Group, system: &System, who: usize, rows: &[PeerRow]) {
    while let Some(new) = system.servers.get(group.servers.len()) {
        group.servers.push(server(&new.name, "c1", "", new.minor));
        group.peers.insert(new.name.clone());
    }
    let (real, server) = (&system.servers[who], &mut group.servers[who]);
    server.run = real.run;
    server.reply_mode = if real.jetstream { ReplyMode::Peer } else { ReplyMode::Disabled };
    server.follows = Some(real.raft.leader.map(|leader| system.servers[leader].name.clone()));
    server.size = Some(real.raft.listed().count_ones().into());
    group.quorum = Some(real.raft.quorum().into());
    for (peer, listing) in system.servers.iter().zip(rows) {
        group.edit_row(&real.name, &peer.name, |before| *before = *listing);
    }
}

/// Returns the row for `peer` in the peer list of server `who`.
fn listing(system: &mut System, who: usize, peer: usize, listed: bool) -> PeerRow {
    let lags = system.busy && system.random.one_in(3);
    let lag = 1 + system.random.below(8) as i64;
    let server = &system.servers[who];
    let known = server.knows[peer];
    let flags =
        PeerRow { offline: known.offline, forgot_name: !known.named, omitted: !listed, ..PeerRow::HEALTHY };
    if !server.raft.leads {
        let follows = server.raft.leader == Some(peer);
        return if follows { flags } else { PeerRow { current: false, active_ms: 0, ..flags } };
    }
    let (ago, in_term) = server.raft.contact_of(peer, system.now);
    let current = in_term && ago.is_some_and(|ago| ago < CURRENT_FOR);
    let active_ms = ago.map_or(0, |ago| ago as i64 + 1);
    let behind = !current && known.named && ago.is_some();
    let lag = if behind { LAG_WITHOUT_CONTACT } else { i64::from(current && lags) * lag };
    PeerRow { current: current && lag == 0, active_ms, lag, ..flags }
}

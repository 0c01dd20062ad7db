//! The simulated servers and their streams, and the ground truth about their faults.

use serde_json::{Value, json};

use super::leaves::{self, LeafServer};
use super::site::Setup;
use crate::observe::asset_snapshot::{AssetListReply, TargetServer};
use crate::simulation::virtual_system::replies::Replies;
use crate::simulation::virtual_system::system::System;

/// How many messages a lagging replica copies for each new message that is published.
const CATCH_UP_SPEED: u64 = 5;

/// The simulated cluster. One stream has a replica on every server, and is led by the meta leader. The last
/// server also has an R1 stream.
pub(super) struct Servers {
    pub(super) system: System,
    pub(super) replies: Replies,
    pub(super) leaf_servers: Vec<LeafServer>,
    /// The last sequence of the replicated stream on each server.
    stored: Vec<u64>,
}

impl Servers {
    pub(super) fn new(Setup { seed, hosts: count, minor, leaves, .. }: Setup) -> Self {
        let leaf_servers = (0..leaves).flat_map(|leaf| leaves::cluster(leaf, minor)).collect();
        let system = System::with_versions(seed, &vec![minor; count]);
        let mut servers =
            Self { system, replies: Replies::default(), leaf_servers, stored: vec![100; count] };
        (0..10).for_each(|_| servers.tick());
        servers.system.announced.clear();
        servers
    }

    pub(super) fn all(&self) -> std::ops::Range<usize> {
        0..self.stored.len()
    }

    pub(super) fn tick(&mut self) {
        self.system.tick();
        let Some(leader) = self.system.leader() else { return };
        let last = self.stored.iter().max().unwrap() + 1;
        for (who, stored) in self.stored.iter_mut().enumerate() {
            if who == leader {
                *stored = last;
            } else if self.system.takes_part(who) && self.system.is_open(leader, who) {
                *stored = last.min(*stored + CATCH_UP_SPEED);
            }
        }
    }

    /// Whether the server `who` responds to a request that is sent through the server `via`.
    pub(super) fn responds(&self, via: usize, who: usize) -> bool {
        self.system.runs(via) && self.system.runs(who) && self.system.is_open(via, who)
    }

    pub(super) fn count_responding(&self, via: usize) -> usize {
        self.all().filter(|who| self.responds(via, *who)).count()
    }

    pub(super) fn is_majority(&self, count: usize) -> bool {
        count * 2 > self.stored.len()
    }

    /// Whether a server takes no part in Raft, or is partitioned from the leader and from the majority of the
    /// hosts.
    pub(super) fn is_offline(&self, who: usize) -> bool {
        let linked = self.all().filter(|other| self.system.is_open(who, *other));
        let has_leader = self.system.leader().is_some_and(|leader| self.system.is_open(who, leader));
        !self.system.takes_part(who) || !(has_leader || self.is_majority(linked.count()))
    }

    /// Whether no server could win an election.
    pub(super) fn is_quorum_lost(&self) -> bool {
        let members = || self.all().filter(|who| self.system.takes_part(*who));
        !members().any(|who| self.is_majority(members().filter(|it| self.system.is_open(who, *it)).count()))
    }

    /// Whether all online servers follow the same leader.
    pub(super) fn agree_on_a_leader(&self) -> bool {
        let leader = self.system.leader();
        leader.is_some() && self.all().all(|who| self.is_offline(who) || self.system.leader_of(who) == leader)
    }

    /// Whether a server is offline although its Raft node works, because it is on the minority side of a
    /// partition.
    pub(super) fn is_partitioned(&self, who: usize) -> bool {
        self.is_offline(who) && self.system.takes_part(who)
    }

    fn has_own_stream(&self, who: usize) -> bool {
        who + 1 == self.stored.len()
    }

    pub(super) fn jsz(&mut self, who: usize) -> Vec<u8> {
        let mut reply = self.replies.jsz(&mut self.system, who);
        // Remove the two closing braces, so that fields can be appended to `data`.
        reply.truncate(reply.len() - 2);
        let streams = 1 + u8::from(self.has_own_stream(who));
        reply.extend(format!(r#","streams":{streams},"consumers":0}}}}"#).bytes());
        reply
    }

    pub(super) fn list_assets(
        &mut self,
        via: usize,
        target: &TargetServer,
    ) -> Result<AssetListReply, String> {
        let is_it = |who: &usize| self.system.servers[*who].name == target.name.as_str();
        let who = self.all().find(is_it).filter(|who| self.responds(via, *who)).ok_or("no reply")?;
        let mut reply: Value = serde_json::from_slice(&self.jsz(who)).unwrap();
        let (servers, last) = (&self.system.servers, self.stored[who]);
        let row = |other: usize| {
            let active_ns: i64 = if self.responds(who, other) { 1_000_000 } else { 20_000_000_000 };
            json!({"peer": servers[other].id, "active": active_ns, "lag": last.saturating_sub(self.stored[other])})
        };
        let rows: Value = self.all().filter(|other| *other != who).map(row).collect();
        let mut cluster = json!({"replicas": rows});
        if let Some(leader) = self.system.leader_of(who) {
            cluster["leader"] = json!(servers[leader].name);
        }
        let stream = |name: &str, last: u64, cluster: Value| json!({"name": name, "state": {"first_seq": 1, "last_seq": last, "messages": last}, "cluster": cluster});
        let mut streams = vec![stream("ORDERS", last, cluster)];
        streams.extend(
            self.has_own_stream(who).then(|| stream("LOGS", 9, json!({"leader": servers[who].name}))),
        );
        reply["data"]["account_details"] = json!([{"id": "APP", "name": "APP", "stream_detail": streams}]);
        let reply = AssetListReply::read(reply.to_string().as_bytes())?;
        if reply.is_from(&target.run) { Ok(reply) } else { Err("another run replied".to_owned()) }
    }
}

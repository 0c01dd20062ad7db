//! A made-up cluster that answers as servers do, for the tests of impact and of the gate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use super::{Census, Reply, Target};
use crate::epoch::{Ended, Epoch, EpochData, EpochInput, Plan};
use crate::name::PeerId;
use crate::stamp::Stamp;

/// Servers `s1`, `s2`, …. The first living member of each Raft group leads it.
#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) now: Stamp,
    pub(crate) size: u8,
    pub(crate) dead: BTreeSet<u8>,
    /// Servers that live, but do not answer us.
    pub(crate) mute: BTreeSet<u8>,
    /// The members of each `STREAM` or `STREAM/consumer`.
    pub(crate) assets: BTreeMap<String, Vec<u8>>,
    /// What a server reports of a stream instead of the usual value at a JSON pointer.
    pub(crate) changes: Vec<(u8, String, &'static str, Value)>,
}

fn peer(server: u8) -> PeerId {
    PeerId::of_server(&format!("s{server}"))
}

impl World {
    pub(crate) fn new(size: u8, assets: &[(&str, &[u8])]) -> Self {
        let assets = assets.iter().map(|(name, members)| ((*name).to_owned(), members.to_vec())).collect();
        let (dead, mute, changes) = Default::default();
        Self { now: Stamp::new(0, 1_800_000_000_000_000_000), size, dead, mute, assets, changes }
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

    fn answering(&self) -> impl Iterator<Item = u8> + '_ {
        (1..=self.size).filter(|server| !self.dead.contains(server) && !self.mute.contains(server))
    }

    /// Leaders of assets call dead replicas current, as real ones do for a while.
    fn cluster(&self, server: u8, members: &[u8], meta: bool) -> Value {
        let leader = *members.iter().find(|member| !self.dead.contains(member)).unwrap();
        let row = |other: &u8| {
            let offline = meta && self.dead.contains(other);
            let active: i64 = if offline { 20_000_000_000 } else { 300_000_000 };
            json!({"name": format!("s{other}"), "peer": peer(*other), "current": !offline, "offline": offline,
                "active": active, "lag": 0})
        };
        let rows: Vec<Value> = members.iter().filter(|other| **other != server).map(row).collect();
        json!({"name": "c", "leader": format!("s{leader}"), "peer": peer(leader), "replicas": rows,
            "cluster_size": members.len(), "desired": null})
    }

    pub(crate) fn reply(&self, server: u8) -> Value {
        let own = || self.assets.iter().filter(|(_, members)| members.contains(&server));
        let stream = |(name, members): (&String, &Vec<u8>)| {
            let consumers = own().filter_map(|(path, members)| {
                let name = path.strip_prefix(name)?.strip_prefix('/')?;
                Some(json!({"name": name, "cluster": self.cluster(server, members, false)}))
            });
            let mut stream = json!({"name": name, "cluster": self.cluster(server, members, false),
                "state": {"last_seq": 1000, "messages": 1000}, "consumer_detail": consumers.collect::<Value>(),
                "config": {"num_replicas": members.len(), "storage": "memory"}});
            for (.., pointer, value) in self.changes.iter().filter(|it| it.0 == server && it.1 == *name) {
                *stream.pointer_mut(pointer).unwrap() = value.clone();
            }
            stream
        };
        let streams: Vec<Value> =
            own().filter(|(name, _)| !name.contains('/')).map(stream).filter(Value::is_object).collect();
        let all: Vec<u8> = (1..=self.size).collect();
        json!({
            "server": {"name": format!("s{server}"), "id": format!("N{server}"), "cluster": "c", "ver": "2.15.1",
                "jetstream": true, "seq": self.now.steady_ns()},
            "data": {"streams": streams.len(), "consumers": own().count() - streams.len(), "total": 1,
                "meta_cluster": self.cluster(server, &all, true),
                "account_details": [{"id": "AKEY", "name": "APP", "stream_detail": streams}]},
        })
    }

    /// Lets a second pass, and answers an epoch.
    pub(crate) fn epoch(&mut self, plan: impl FnOnce(u64, Stamp, Duration) -> Plan) -> EpochData {
        self.now = self.now.plus(Duration::from_secs(1));
        let number = self.now.steady_ns().unsigned_abs() / 1_000_000_000;
        let mut epoch = Epoch::open(plan(number, self.now, Duration::from_secs(1)), self.now);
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

    pub(crate) fn census(&self, mut census: Census, targets: &[Target]) -> Census {
        for target in targets {
            let server =
                self.answering().find(|server| peer(*server) == target.peer).ok_or("no reply".to_owned());
            census.add(
                target,
                server.and_then(|server| Reply::read(self.reply(server).to_string().as_bytes())),
            );
        }
        census
    }
}

//! One server's list of its assets: the reply to `JSZ` with `streams` or `consumer`.
//!
//! Unlike [`crate::wire`], this refuses a reply with any flaw: a list with a gap could make a stop look safe.

use std::io::{BufReader, Read};
use std::sync::Arc;

use serde::Deserialize;

use super::{Asset, AssetKey, Census, Replica, Reporter, Target, keeps_up};
use crate::name::{Name, PeerId, printable, shortened};

/// The largest reply after decompression: some 200,000 replicas with their configurations.
const BYTES_MAX: u64 = 256 << 20;

/// A decoded reply.
#[derive(Deserialize)]
pub(crate) struct Reply {
    server: Server,
    data: Option<Data>,
    error: Option<ApiError>,
}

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
struct Data {
    streams: u64,
    consumers: u64,
    /// The number of accounts; older servers do not send it.
    #[serde(default)]
    total: usize,
    meta_cluster: Option<Meta>,
    #[serde(default)]
    account_details: Vec<Account>,
}

#[derive(Deserialize)]
struct Meta {
    leader: Option<Name>,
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
    #[serde(default)]
    cluster: Cluster,
    config: Option<Config>,
    state: State,
    #[serde(default)]
    consumer_detail: Box<[Consumer]>,
}

#[derive(Deserialize)]
struct Config {
    num_replicas: usize,
    storage: Name,
}

#[derive(Default, Deserialize)]
struct State {
    last_seq: u64,
    messages: u64,
}

#[derive(Deserialize)]
struct Consumer {
    name: Arc<str>,
    #[serde(default)]
    cluster: Cluster,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Cluster {
    leader: Option<String>,
    replicas: Box<[Row]>,
    desired: Option<serde::de::IgnoredAny>,
}

#[derive(Deserialize)]
struct Row {
    peer: PeerId,
    active: i64,
    #[serde(default)]
    lag: u64,
    #[serde(default)]
    offline: bool,
}

impl Reply {
    /// Decodes a reply while it is read, so that its text is never in memory as a whole.
    pub(crate) fn read(json: impl Read) -> Result<Self, String> {
        let mut limited = json.take(BYTES_MAX);
        serde_json::from_reader(BufReader::new(&mut limited)).map_err(|error| match limited.limit() {
            0 => format!("its reply has more than {} MiB", BYTES_MAX >> 20),
            _ => format!("its reply cannot be read ({})", printable(&shortened(&error.to_string(), 200))),
        })
    }

    pub(crate) fn is_from(&self, target: &Target) -> bool {
        self.server.id == target.run
    }

    fn into_data(self) -> Result<Data, String> {
        let Some(data) = self.data else {
            let description = self.error.map(|error| error.description).unwrap_or_default();
            return Err(format!("it answers with an error ({description})"));
        };
        if data.meta_cluster.is_none() {
            return Err("it has left the meta group".to_owned());
        }
        if data.account_details.len() < data.total.max(usize::from(data.streams > 0)) {
            return Err("its reply leaves out accounts".to_owned());
        }
        Ok(data)
    }
}

impl Census {
    /// Adds the reply of a server, or the reason why there is none.
    pub(crate) fn add(&mut self, target: &Target, reply: Result<Reply, String>) {
        let data = match reply.and_then(Reply::into_data) {
            Ok(data) => data,
            Err(why) => {
                return self.failures.push(format!("{} did not list its streams: {why}", target.name));
            }
        };
        let led = data.meta_cluster.is_some_and(|meta| meta.leader.is_some());
        let totals = (data.streams, data.consumers);
        self.servers.insert(target.peer, Reporter { run: target.run.clone(), totals, led });
        for Account { id, name, stream_detail } in data.account_details {
            if *name != *id && !stream_detail.is_empty() {
                self.accounts.insert(id.clone(), name);
            }
            for stream in stream_detail {
                let key = AssetKey { account: id.clone(), stream: stream.name, consumer: None };
                for consumer in stream.consumer_detail {
                    let key = AssetKey { consumer: Some(consumer.name), ..key.clone() };
                    self.assets.entry(key).or_default().add(target.peer, consumer.cluster, &State::default());
                }
                let asset = self.assets.entry(key).or_default();
                asset.add(target.peer, stream.cluster, &stream.state);
                if let Some(config) = stream.config {
                    asset.configured = asset.configured.max(config.num_replicas);
                    asset.in_memory |= config.storage.as_str() == "memory";
                }
            }
        }
    }
}

impl Asset {
    fn add(&mut self, server: PeerId, cluster: Cluster, state: &State) {
        // A replica without a leader lists itself, too.
        let others = cluster.replicas.iter().filter(|row| row.peer != server);
        self.migrating |= cluster.desired.is_some();
        self.replicas.reserve_exact(1);
        self.replicas.push(Replica {
            server,
            leader: cluster.leader.as_deref().map(PeerId::of_server),
            others: others.map(|row| (row.peer, !row.offline && keeps_up(row.active, row.lag))).collect(),
            sequence: state.last_seq,
            messages: state.messages,
        });
    }
}

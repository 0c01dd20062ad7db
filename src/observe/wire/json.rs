//! The JSON of nats-server, field by field. Unknown fields are ignored. Optional fields are absent in at
//! least one version from 2.9 to 2.15. Strings are borrowed from the payload unless they contain escapes.
//! A new field must also be read in [`super::lenient`].

use std::borrow::Cow;

use serde::{Deserialize, Deserializer};

use super::fields::Flaws;
use super::shapes::{Amount, Bounded, Object};
use super::statsz::StatszData;
use super::{JetStream, Meta, Reading, Reject, RejectReason, Reply, Row, Usage, bounded, malformed};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::parse_wall_ns;

/// The largest valid number of bytes, streams or requests. A server whose counter underflows reports values
/// like 2^64 - 1.
const AMOUNT_MAX: i64 = 1 << 60;
/// The longest valid duration of a meta group snapshot: 1 day.
const SNAPSHOT_NS_MAX: i64 = 24 * 60 * 60 * 1_000_000_000;

#[derive(Deserialize)]
pub(super) struct JszReply<'a> {
    #[serde(borrow)]
    pub(super) server: Object<Server<'a>>,
    #[serde(borrow)]
    pub(super) data: Option<Object<JszData<'a>>>,
    #[serde(borrow)]
    pub(super) error: Option<Object<ApiError<'a>>>,
}

#[derive(Deserialize)]
pub(super) struct StatszReply<'a> {
    #[serde(borrow)]
    pub(super) server: Object<Server<'a>>,
    #[serde(borrow)]
    pub(super) statsz: Option<Object<StatszData<'a>>>,
    #[serde(borrow)]
    pub(super) error: Option<Object<ApiError<'a>>>,
}

#[derive(Default, Deserialize)]
pub(super) struct Server<'a> {
    #[serde(borrow)]
    pub(super) name: Cow<'a, str>,
    #[serde(borrow, default)]
    pub(super) id: Cow<'a, str>,
    #[serde(borrow, default)]
    pub(super) cluster: Cow<'a, str>,
    #[serde(borrow, default)]
    pub(super) domain: Cow<'a, str>,
    #[serde(borrow, default)]
    pub(super) ver: Cow<'a, str>,
    #[serde(default)]
    pub(super) seq: u64,
    #[serde(default)]
    pub(super) jetstream: bool,
}

impl Server<'_> {
    /// Returns the sender of a reply, or rejects the reply if it contains an error.
    pub(super) fn unless_failed(self, error: Option<Object<ApiError<'_>>>) -> Result<super::Server, Reject> {
        let server = self.into_server()?;
        let Some(Object(ApiError { code, description })) = error else { return Ok(server) };
        let detail = bounded(&format!("error {code}: {description}"));
        Err(Reject { reason: RejectReason::ServerError, detail, server: Some(Box::new(server)) })
    }

    pub(super) fn into_server(self) -> Result<super::Server, Reject> {
        if self.name.is_empty() {
            return Err(malformed("the server gives no name", None));
        }
        Ok(super::Server {
            sequence: self.seq,
            peer: PeerId::of_server(&self.name),
            name: Name::new(&self.name),
            id: Name::new(&self.id),
            cluster: Name::new(&self.cluster),
            domain: Name::new(&self.domain),
            version: Name::new(&self.ver),
            is_jetstream_configured: self.jetstream,
        })
    }
}

#[derive(Deserialize)]
pub(super) struct ApiError<'a> {
    #[serde(default)]
    pub(super) code: i64,
    #[serde(borrow, default)]
    pub(super) description: Cow<'a, str>,
}

/// An absent boolean defaults to false. `None` is reserved for a value of the wrong type.
fn absent() -> Option<bool> {
    Some(false)
}

/// Deserializes a boolean strictly. Only the lenient decoder turns a value of the wrong type into `None`.
fn flag<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<bool>, D::Error> {
    bool::deserialize(deserializer).map(Some)
}

#[derive(Deserialize)]
pub(super) struct JszData<'a> {
    #[serde(default = "absent", deserialize_with = "flag")]
    pub(super) disabled: Option<bool>,
    pub(super) storage: Option<Amount>,
    pub(super) reserved_storage: Option<Amount>,
    pub(super) memory: Option<Amount>,
    pub(super) reserved_memory: Option<Amount>,
    pub(super) accounts: Option<Amount>,
    pub(super) streams: Option<Amount>,
    pub(super) consumers: Option<Amount>,
    #[serde(borrow)]
    pub(super) config: Option<Object<Config<'a>>>,
    #[serde(borrow)]
    pub(super) meta_cluster: Option<Object<MetaCluster<'a>>>,
}

#[derive(Default, Deserialize)]
pub(super) struct Config<'a> {
    #[serde(borrow, default)]
    pub(super) domain: Cow<'a, str>,
    pub(super) max_storage: Option<Amount>,
    pub(super) max_memory: Option<Amount>,
}

#[derive(Default, Deserialize)]
pub(super) struct MetaCluster<'a> {
    #[serde(borrow, default)]
    pub(super) name: Cow<'a, str>,
    #[serde(borrow, default)]
    pub(super) leader: Cow<'a, str>,
    #[serde(borrow, default)]
    pub(super) peer: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) replicas: Option<Bounded<Object<Replica<'a>>>>,
    #[serde(default)]
    pub(super) cluster_size: i64,
    pub(super) quorum_needed: Option<i64>,
    #[serde(default)]
    pub(super) rescue: bool,
    pub(super) pending: Option<Amount>,
    #[serde(borrow)]
    pub(super) snapshot: Option<Object<Snapshot<'a>>>,
}

#[derive(Deserialize)]
pub(super) struct Snapshot<'a> {
    #[serde(borrow)]
    pub(super) last_time: Option<Time<'a>>,
    pub(super) last_duration: Option<Amount>,
}

/// A timestamp as it was sent. A bare `Cow` inside an `Option` would never borrow from the payload.
#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct Time<'a>(#[serde(borrow)] pub(super) Cow<'a, str>);

impl Time<'_> {
    /// Returns the seconds since 1970, or 0 for Go's zero time (year 1), which servers send for an unset time.
    fn seconds(self) -> Amount {
        if self.0.starts_with("0001") {
            return Amount(0);
        }
        Amount(parse_wall_ns(&self.0).map_or(0, |wall_ns| wall_ns / 1_000_000_000))
    }
}

#[derive(Deserialize)]
pub(super) struct Replica<'a> {
    #[serde(borrow, default)]
    pub(super) name: Cow<'a, str>,
    #[serde(borrow, default)]
    pub(super) peer: Cow<'a, str>,
    #[serde(default = "absent", deserialize_with = "flag")]
    pub(super) offline: Option<bool>,
    #[serde(default)]
    pub(super) current: bool,
    #[serde(default)]
    pub(super) active: i64,
    #[serde(default)]
    pub(super) lag: u64,
}

impl JszData<'_> {
    pub(super) fn into_reply(self, mut server: super::Server, mut flaws: Flaws) -> Result<Reply, Reject> {
        if server.domain.is_empty()
            && let Some(Object(config)) = &self.config
        {
            server.domain = Name::new(&config.domain);
        }
        let jetstream = match (self.disabled, self.meta_cluster) {
            (Some(true), _) => JetStream::Disabled,
            (_, Some(Object(meta))) => {
                let Object(config) = self.config.unwrap_or_default();
                let usage = Usage {
                    streams: amount("streams", self.streams, &mut flaws),
                    consumers: amount("consumers", self.consumers, &mut flaws),
                    storage: amount("storage", self.storage, &mut flaws),
                    reserved_storage: amount("reserved_storage", self.reserved_storage, &mut flaws),
                    max_storage: limit("max_storage", config.max_storage, &mut flaws),
                    memory: amount("memory", self.memory, &mut flaws),
                    reserved_memory: amount("reserved_memory", self.reserved_memory, &mut flaws),
                    accounts: amount("accounts", self.accounts, &mut flaws),
                    max_memory: limit("max_memory", config.max_memory, &mut flaws),
                    ..Usage::default()
                };
                let meta = meta.into_meta(&server, usage, &mut flaws);
                if meta.is_uninformative() {
                    return Err(malformed(
                        "its meta group has neither a size, a leader nor peers",
                        Some(server),
                    ));
                }
                JetStream::Member(meta)
            }
            (None, None) => return Err(malformed("`disabled` is not a boolean", Some(server))),
            // A `JSZ` reply always contains `config`. Without it, this may be another endpoint's reply, which
            // has the same envelope.
            (Some(false), None) if self.config.is_none() => {
                return Err(malformed("the data is not a JetStream report", Some(server)));
            }
            (Some(false), None) => JetStream::Standalone,
        };
        Ok(Reply { server, jetstream, flaws: flaws.into_descriptions() })
    }
}

/// Validates one number of the server's load. A number that is negative or above `most` is reported as a flaw
/// and counts as absent.
fn reading(name: &str, sent: Option<Amount>, most: i64, flaws: &mut Flaws) -> Reading {
    let Some(Amount(number)) = sent else { return Reading::default() };
    if !(0..=most).contains(&number) {
        flaws.add(format_args!("{name} is {number}, which is impossible"));
        return Reading::default();
    }
    number.unsigned_abs().into()
}

fn amount(name: &str, sent: Option<Amount>, flaws: &mut Flaws) -> Reading {
    reading(name, sent, AMOUNT_MAX, flaws)
}

/// A server without a limit sends a negative number, which counts as absent and is not a flaw.
fn limit(name: &str, sent: Option<Amount>, flaws: &mut Flaws) -> Reading {
    amount(name, sent.filter(|Amount(number)| *number >= 0), flaws)
}

impl MetaCluster<'_> {
    fn into_meta(self, server: &super::Server, mut usage: Usage, flaws: &mut Flaws) -> Meta {
        let replicas = self.replicas.unwrap_or_default();
        let sent = replicas.entries.len() + replicas.unread;
        let mut rows = Vec::with_capacity(replicas.entries.len());
        rows.extend(replicas.entries.into_iter().filter_map(|Object(replica)| replica.into_row(flaws)));
        // Servers that know no leader send no peer ID, or the hash of the empty name. A corrupt ID is ignored
        // too.
        let reported = PeerId::parse(&self.peer).filter(PeerId::is_valid);
        let named = (!self.leader.is_empty()).then(|| Name::new(&self.leader));
        let leader_id = reported.or_else(|| named.is_some().then(|| PeerId::of_server(&self.leader)));
        let itself = || (leader_id == Some(server.peer)).then(|| server.name.clone());
        let snapshot = self.snapshot.map(|Object(snapshot)| (snapshot.last_duration, snapshot.last_time));
        let (duration, time) = snapshot.unwrap_or_default();
        usage.pending = amount("pending", self.pending, flaws);
        usage.snapshot_ns = reading("snapshot.last_duration", duration, SNAPSHOT_NS_MAX, flaws);
        usage.snapshot_time = amount("snapshot.last_time", time.map(Time::seconds), flaws);
        Meta {
            cluster: Name::new(&self.name),
            leader: named.or_else(itself),
            leader_id,
            unreadable_rows: u32::try_from(sent - rows.len()).unwrap_or(u32::MAX),
            rows,
            size: self.cluster_size,
            // Treat a quorum of 0 as absent, because the nats CLI writes 0 if the server reported no quorum.
            quorum_needed: self.quorum_needed.filter(|needed| *needed != 0),
            rescue: self.rescue,
            usage,
        }
    }
}

impl Replica<'_> {
    fn into_row(self, flaws: &mut Flaws) -> Option<Row> {
        let known = is_name(&self.name);
        let reported = match (&*self.peer, known) {
            ("", true) => Some(PeerId::of_server(&self.name)),
            ("", false) => id_from_placeholder_name(&self.name),
            (reported, _) => PeerId::parse(reported),
        };
        let Some(peer) = reported else {
            let shown: String = self.peer.chars().take(40).collect();
            flaws.add(format_args!("replicas has a row with the invalid peer id {shown:?}"));
            return None;
        };
        Some(Row {
            peer,
            name: known.then(|| Name::new(&self.name)),
            offline: self.offline.unwrap_or_default(),
            offline_unreadable: self.offline.is_none(),
            current: self.current,
            active_ns: self.active,
            lag: self.lag,
        })
    }
}

/// Whether a row's `name` is a real name, rather than the placeholder that `server/jetstream_cluster.go`
/// writes for an unknown server.
fn is_name(text: &str) -> bool {
    !text.is_empty() && !text.starts_with("Server name unknown")
}

/// Returns the ID in `Server name unknown at this time (peerID: …)`. 2.9.0 has no separate field for it.
fn id_from_placeholder_name(name: &str) -> Option<PeerId> {
    let (_, id) = name.split_once("(peerID: ")?;
    PeerId::parse(id.strip_suffix(')')?)
}

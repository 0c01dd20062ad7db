//! Reads payloads field by field, so that a single wrong type doesn't lose the whole payload. This is slow, so the
//! replies to polls are only read this way if [`super::strict`] fails.

use std::borrow::Cow;
use std::fmt::Display;

use super::fields::{Fields, Flaws};
use super::json::{ApiError, Config, JszData, MetaCluster, Replica, Server, Snapshot, Time};
use super::shapes::{Amount, Object};
use super::statsz::StatszData;
use super::{Reject, Reply, Statsz, empty, malformed};

/// A payload as text. Bytes that are not valid UTF-8 are replaced, as nats-server does in what it sends.
pub(super) struct Text<'a>(Cow<'a, str>);

impl<'a> Text<'a> {
    pub(super) fn of(payload: &'a [u8]) -> Self {
        Self(String::from_utf8_lossy(payload))
    }

    /// Returns the server that the payload names as its sender, even if the rest is broken.
    pub(super) fn sender(&self) -> Option<super::Server> {
        let (fields, _) = Fields::up_to_error(&self.0);
        server(&fields, &mut Flaws::default())?.into_server().ok()
    }

    /// Returns the sender of a reply, its still unparsed top-level fields and the flaws so far. Rejects a reply with
    /// an API error, and gives `error` as the reason if it names no server.
    pub(super) fn open(&self, error: &dyn Display) -> Result<(super::Server, Fields<'_>, Flaws), Reject> {
        let mut flaws = Flaws::default();
        if matches!(self.0, Cow::Owned(_)) {
            flaws.add(format_args!("the reply has bytes that are not UTF-8 text"));
        }
        let (fields, broken) = Fields::up_to_error(&self.0);
        let Some(server) = server(&fields, &mut flaws) else {
            return Err(malformed(&error.to_string(), None));
        };
        if let Some(broken) = broken {
            return Err(malformed(&broken.to_string(), server.into_server().ok()));
        }
        let error = fields.object("error", &mut flaws).map(|error| {
            let code = error.number("code", &mut flaws).unwrap_or_default();
            Object(ApiError { code, description: error.text("description", &mut flaws).into() })
        });
        Ok((server.unless_failed(error)?, fields, flaws))
    }

    pub(super) fn jsz(&self, error: &serde_json::Error) -> Result<Reply, Reject> {
        let (server, fields, mut flaws) = self.open(error)?;
        let data = match fields.object("data", &mut flaws) {
            Some(data) => data,
            None if fields.has("data") => return Err(malformed("`data` is not an object", Some(server))),
            None => return Err(empty("data", server)),
        };
        let disabled = data.flag("disabled", true, &mut flaws);
        let meta_cluster = data.object("meta_cluster", &mut flaws);
        if meta_cluster.is_none() && data.has("meta_cluster") && disabled != Some(true) {
            return Err(malformed("`meta_cluster` is not an object", Some(server)));
        }
        let config =
            data.object("config", &mut flaws).map(|config| Object(self::config(&config, &mut flaws)));
        let data = JszData {
            disabled,
            storage: amount(&data, "storage", &mut flaws),
            reserved_storage: amount(&data, "reserved_storage", &mut flaws),
            memory: amount(&data, "memory", &mut flaws),
            reserved_memory: amount(&data, "reserved_memory", &mut flaws),
            accounts: amount(&data, "accounts", &mut flaws),
            streams: amount(&data, "streams", &mut flaws),
            consumers: amount(&data, "consumers", &mut flaws),
            config,
            meta_cluster: meta_cluster.map(|meta| Object(self::meta_cluster(&meta, &mut flaws))),
        };
        data.into_reply(server, flaws)
    }

    pub(super) fn statsz(&self, error: &serde_json::Error) -> Result<Statsz, Reject> {
        let (server, fields, mut flaws) = self.open(error)?;
        let Some(statsz) = fields.object("statsz", &mut flaws) else { return Err(empty("statsz", server)) };
        Ok(StatszData::lenient(&statsz, &mut flaws).into_statsz(server, flaws))
    }

    /// Decodes a payload with the server's fields at the top level, as in shutdown and lame duck events.
    pub(super) fn flat_server(&self, error: &serde_json::Error) -> Result<super::Server, Reject> {
        let (fields, broken) = Fields::up_to_error(&self.0);
        let server = server_of(&fields, &mut Flaws::default());
        match broken {
            Some(_) => Err(malformed(&error.to_string(), server.into_server().ok())),
            None => server.into_server(),
        }
    }
}

fn server(envelope: &Fields<'_>, flaws: &mut Flaws) -> Option<Server<'static>> {
    envelope.object("server", flaws).map(|fields| server_of(&fields, flaws))
}

fn server_of(fields: &Fields<'_>, flaws: &mut Flaws) -> Server<'static> {
    Server {
        name: fields.text("name", flaws).into(),
        id: fields.text("id", flaws).into(),
        cluster: fields.text("cluster", flaws).into(),
        domain: fields.text("domain", flaws).into(),
        ver: fields.text("ver", flaws).into(),
        seq: fields.count("seq", flaws).unwrap_or_default(),
        jetstream: fields.flag("jetstream", true, flaws).unwrap_or_default(),
    }
}

fn config(config: &Fields<'_>, flaws: &mut Flaws) -> Config<'static> {
    Config {
        domain: config.text("domain", flaws).into(),
        max_storage: amount(config, "max_storage", flaws),
        max_memory: amount(config, "max_memory", flaws),
    }
}

fn meta_cluster(meta: &Fields<'_>, flaws: &mut Flaws) -> MetaCluster<'static> {
    MetaCluster {
        name: meta.text("name", flaws).into(),
        leader: meta.text("leader", flaws).into(),
        peer: meta.text("peer", flaws).into(),
        replicas: meta.each("replicas", flaws, replica),
        cluster_size: meta.number("cluster_size", flaws).unwrap_or_default(),
        quorum_needed: meta.number("quorum_needed", flaws),
        rescue: meta.flag("rescue", true, flaws).unwrap_or_default(),
        pending: amount(meta, "pending", flaws),
        snapshot: meta.object("snapshot", flaws).map(|snapshot| Object(self::snapshot(&snapshot, flaws))),
    }
}

fn snapshot(snapshot: &Fields<'_>, flaws: &mut Flaws) -> Snapshot<'static> {
    Snapshot {
        last_time: snapshot.has("last_time").then(|| Time(snapshot.text("last_time", flaws).into())),
        last_duration: amount(snapshot, "last_duration", flaws),
    }
}

fn amount(fields: &Fields<'_>, name: &str, flaws: &mut Flaws) -> Option<Amount> {
    fields.number(name, flaws).map(Amount)
}

fn replica(row: &Fields<'_>, flaws: &mut Flaws) -> Replica<'static> {
    Replica {
        name: row.text("name", flaws).into(),
        peer: row.text("peer", flaws).into(),
        offline: row.flag("offline", true, flaws),
        current: row.flag("current", false, flaws).unwrap_or_default(),
        active: row.number("active", flaws).unwrap_or_default(),
        lag: row.count("lag", flaws).unwrap_or_default(),
    }
}

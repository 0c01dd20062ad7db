//! The messages of NATS servers: the replies to `JSZ` and `STATSZ`, the events of a server that stops, and
//! the advisories about storage and membership.
//!
//! [`decode_jsz`] turns one payload into a [`Reply`] or a [`Reject`]. It never fails an epoch and never
//! panics. One bad row loses only that row, and one bad field only that field: a payload that is not quite
//! what a server sends is read again field by field, and the reply lists what was wrong ([`Reply::flaws`]). A
//! payload is rejected if it names no server, is not complete JSON, or does not contain what was asked for.
//!
//! A *row* is one peer's entry in `meta_cluster.replicas`. A server's *load* is its [`Usage`].
//!
//! This module does not know what a reply means for a peer: see [`crate::observe::view`].

mod advisory;
mod fields;
pub(crate) mod health;
mod json;
mod lenient;
mod route;
mod shapes;
mod statsz;
pub(crate) mod version;

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

pub(crate) use advisory::{Advisory, AdvisoryKind, ELECTIONS, SUBJECTS as ADVISORIES, decode_advisory};
pub(crate) use route::{RouteTo, Traffic};
pub(crate) use statsz::Statsz;
pub(crate) use version::{
    Version, decides_alone, has_raftz, has_rescue, healthz_can_deadlock, hides_write_error_from_healthz,
    responds_in_lame_duck_mode, version,
};

use serde::{Deserialize, Serialize};

use crate::base::name::{Name, PeerId};
use fields::Flaws;
use shapes::Object;

/// Larger replies are not decoded. A real one has 1.2 to 1.4 kB and grows by about 80 bytes for each peer.
pub(crate) const REPLY_BYTES_MAX: usize = 4 << 20;
/// The maximum number of entries read from one list of replicas or routes. Further entries are only counted.
pub(crate) const ROWS_MAX: usize = 20_000;
/// If a reply is too large, only this many bytes of it are searched for its sender.
const ENVELOPE_BYTES_MAX: usize = 64 << 10;

/// The sender of a reply or an event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Server {
    /// How many messages this server had sent. Of two replies to one request, the one with the higher number
    /// is later.
    pub(crate) sequence: u64,
    /// The configured server name.
    pub(crate) name: Name,
    /// The peer ID of this server: the hash of its full name.
    pub(crate) peer: PeerId,
    /// The ID of this run of the server (`N…`). Every start creates a new one.
    pub(crate) id: Name,
    /// The cluster of the server; empty if it belongs to none.
    pub(crate) cluster: Name,
    /// The JetStream domain; empty if there is none.
    pub(crate) domain: Name,
    /// The version of nats-server.
    pub(crate) version: Name,
    /// Whether the server's configuration enables JetStream. This stays true if a removal from the meta group or a
    /// full disk disables JetStream, but not if a reload does (measured on 2.10.25, 2.12.8 and 2.15.4).
    pub(crate) is_jetstream_configured: bool,
}

/// A decoded reply to `$SYS.REQ.SERVER.PING.JSZ`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reply {
    /// The server that responded.
    pub(crate) server: Server,
    /// What the server reports about its JetStream.
    pub(crate) jetstream: JetStream,
    /// What was wrong with the reply and was ignored, such as `data.meta_cluster.cluster_size is no number`:
    /// the first `fields::FLAWS_MAX` flaws, bounded and printable. Empty for the reply of a real server.
    pub(crate) flaws: Vec<String>,
}

/// A server's JetStream state, as the server reports it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(clippy::large_enum_variant, reason = "nearly every reply is that of a member")]
pub(crate) enum JetStream {
    /// The server is a peer of a meta group.
    Member(Meta),
    /// The server runs JetStream without a cluster. A server on which JetStream was just enabled reports the
    /// same for up to 1.5 s.
    Standalone,
    /// JetStream is off: never enabled, disabled at run time, or switched off because the peer was just
    /// removed. The `jetstream` field of the server stays true in these cases; only `data.disabled` shows it
    /// (measured, 2.10 to 2.15).
    Disabled,
}

impl JetStream {
    /// Returns what a peer reports about its meta group.
    pub(crate) fn meta(&self) -> Option<&Meta> {
        if let Self::Member(meta) = self { Some(meta) } else { None }
    }
}

/// What one server reports about its meta group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Meta {
    /// The cluster of the server that responds. It does not identify the group: peers of a group that spans
    /// clusters report different ones.
    pub(crate) cluster: Name,
    /// The server name of the leader, if this server knows one.
    pub(crate) leader: Option<Name>,
    /// The peer ID of the leader, if this server knows one.
    pub(crate) leader_id: Option<PeerId>,
    /// The peers that this server lists. Up to 2.14 only the leader lists any; from 2.15 on every peer does.
    /// No server lists itself, except servers of 2.15 without a leader.
    pub(crate) rows: Vec<Row>,
    /// How many entries of the peer list could not be read (not an object, or without a valid peer ID) or
    /// were over the limit ([`ROWS_MAX`]). A value that is not a list counts as one row.
    pub(crate) unreadable_rows: u32,
    /// How many peers the group has, including dead ones (`cluster_size`), as sent.
    pub(crate) size: i64,
    /// How many peers form a quorum, if the server reports it (2.15).
    pub(crate) quorum_needed: Option<i64>,
    /// Whether an operator lowered the quorum (`rescue`, 2.15).
    pub(crate) rescue: bool,
    /// The load of this server.
    pub(crate) usage: Usage,
}

/// A peer's JetStream load as it reports it: streams, consumers, storage, memory and pending API requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Usage {
    /// How many stream replicas the peer stores (`data.streams`).
    pub(crate) streams: Reading,
    /// How many consumer replicas the peer stores (`data.consumers`).
    pub(crate) consumers: Reading,
    /// How many bytes the peer's streams use on disk (`data.storage`).
    pub(crate) storage: Reading,
    /// How many bytes of disk the peer's streams have reserved (`data.reserved_storage`). Streams without a
    /// limit reserve nothing.
    pub(crate) reserved_storage: Reading,
    /// How many bytes of disk JetStream may use (`data.config.max_storage`); 0 before JetStream has started.
    pub(crate) max_storage: Reading,
    /// How many bytes the peer's streams use in memory (`data.memory`).
    pub(crate) memory: Reading,
    /// How many bytes of memory the peer's streams have reserved (`data.reserved_memory`).
    pub(crate) reserved_memory: Reading,
    /// How many bytes of memory JetStream may use (`data.config.max_memory`).
    pub(crate) max_memory: Reading,
    /// How many accounts have JetStream enabled on the peer (`data.accounts`).
    pub(crate) accounts: Reading,
    /// How many JetStream API requests wait (`meta_cluster.pending`, since 2.10.21).
    pub(crate) pending: Reading,
    /// How many nanoseconds the last snapshot of the meta group took on this server
    /// (`meta_cluster.snapshot.last_duration`, since 2.11.11 and 2.12.2); absent before the first snapshot.
    pub(crate) snapshot_ns: Reading,
    /// When the last snapshot of the meta group began, in seconds since 1970
    /// (`meta_cluster.snapshot.last_time`); 0 if the server has written none since its start.
    pub(crate) snapshot_time: Reading,
}

/// A number in the report of a server; absent if it was not sent or is invalid. It is half the size of an
/// `Option<u64>`, which counts because every reply and every peer in a view holds a [`Usage`].
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reading(Option<NonZeroU64>);

impl Reading {
    /// Returns the number; `None` if it is absent.
    pub(crate) fn get(self) -> Option<u64> {
        self.0.map(|above| above.get() - 1)
    }
}

impl From<u64> for Reading {
    /// Stores `number + 1`, because 0 represents an absent value. Valid numbers are far below `u64::MAX`.
    fn from(number: u64) -> Self {
        Self(NonZeroU64::new(number.saturating_add(1)))
    }
}

impl fmt::Debug for Reading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl Meta {
    /// Whether a leader's list names every peer of the group.
    pub(crate) fn lists_all_peers(&self) -> bool {
        self.unreadable_rows == 0 && i64::try_from(self.rows.len() + 1) == Ok(self.size)
    }

    /// Whether the reply contains no information about the group. Even a peer that knows no leader reports
    /// the size.
    fn is_uninformative(&self) -> bool {
        self.size <= 0 && self.leader_id.is_none() && self.rows.is_empty() && self.unreadable_rows == 0
    }
}

impl Usage {
    /// Returns a copy in which the file storage fields hold `memory`, `reserved_memory` and `max_memory`
    /// instead.
    pub(crate) fn of_memory(self) -> Self {
        Self {
            storage: self.memory,
            reserved_storage: self.reserved_memory,
            max_storage: self.max_memory,
            ..self
        }
    }
}

/// What one server reports about one peer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row {
    /// The peer.
    pub(crate) peer: PeerId,
    /// The peer's name; `None` if the server does not know it (`Server name unknown at this time …`).
    pub(crate) name: Option<Name>,
    /// The offline flag that the server sent; false if absent.
    pub(crate) offline: bool,
    /// Whether `offline` was present but not a boolean. The row is then no evidence that the peer is healthy.
    pub(crate) offline_unreadable: bool,
    /// Whether the peer was seen recently and has caught up. Only the value of the leader counts, and `false`
    /// alone doesn't indicate a fault.
    pub(crate) current: bool,
    /// Nanoseconds since the last contact. 0 means that there was no contact in this term. Negative after a
    /// clock jump.
    pub(crate) active_ns: i64,
    /// How many operations the peer is behind; 0 if absent.
    pub(crate) lag: u64,
}

impl Row {
    /// Returns how long ago the last contact was. `None` if there was none in this term, and after a clock
    /// jump.
    pub(crate) fn last_contact(&self) -> Option<Duration> {
        u64::try_from(self.active_ns).ok().filter(|ns| *ns > 0).map(Duration::from_nanos)
    }

    /// Whether the leader has had no contact with the peer in this term, but doesn't flag it as offline.
    pub(crate) fn is_unheard(&self) -> bool {
        self.active_ns == 0 && !self.current && !self.offline
    }
}

/// The announcement of a server that it is about to stop.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Announcement {
    /// The server that stops.
    pub(crate) server: Server,
    /// How the server stops.
    pub(crate) kind: AnnouncementKind,
}

/// How a server announced its stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum AnnouncementKind {
    /// The server shuts down now.
    Shutdown,
    /// Lame duck mode: the server disconnects its clients first. Older versions stop responding immediately.
    Lameduck,
}

/// Prints `SHUTDOWN` or `LAMEDUCK`, as in the last token of the event's subject.
impl fmt::Display for AnnouncementKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A payload that could not be used, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reject {
    /// What was wrong.
    pub(crate) reason: RejectReason,
    /// A description for people, bounded and printable.
    pub(crate) detail: String,
    /// The sender, if it could be read. That server is alive, whatever it sent.
    pub(crate) server: Option<Box<Server>>,
}

/// What is wrong with a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RejectReason {
    /// Larger than [`REPLY_BYTES_MAX`].
    TooLarge,
    /// Not the JSON that a server sends: truncated, without a server name, or without what was asked for.
    Malformed,
    /// The server responded with an error instead of data.
    ServerError,
}

/// Decodes one reply to `JSZ`.
pub(crate) fn decode_jsz(payload: &[u8]) -> Result<Reply, Reject> {
    let json::JszReply { server, data, error } = match strict(payload)? {
        Ok(json) => json,
        Err(error) => return lenient::Text::of(payload).jsz(&error),
    };
    let server = server.0.unless_failed(error)?;
    let Some(Object(data)) = data else { return Err(empty("data", server)) };
    data.into_reply(server, Flaws::default())
}

/// Decodes one reply to `STATSZ`.
pub(crate) fn decode_statsz(payload: &[u8]) -> Result<Statsz, Reject> {
    let json::StatszReply { server, statsz, error } = match strict(payload)? {
        Ok(json) => json,
        Err(error) => return lenient::Text::of(payload).statsz(&error),
    };
    let server = server.0.unless_failed(error)?;
    let Some(Object(statsz)) = statsz else { return Err(empty("statsz", server)) };
    Ok(statsz.into_statsz(server, Flaws::default()))
}

/// Decodes the event that a server sends on `$SYS.SERVER.<id>.SHUTDOWN` or `….LAMEDUCK`; `None` for other
/// subjects.
pub(crate) fn decode_event(subject: &str, payload: &[u8]) -> Option<Result<Announcement, Reject>> {
    let (_, last) = subject.rsplit_once('.')?;
    let kind = match last {
        "SHUTDOWN" => AnnouncementKind::Shutdown,
        "LAMEDUCK" => AnnouncementKind::Lameduck,
        _ => return None,
    };
    let server = strict::<Object<json::Server<'_>>>(payload).and_then(|json| match json {
        Ok(Object(server)) => server.into_server(),
        Err(error) => lenient::Text::of(payload).flat_server(&error),
    });
    Some(server.map(|server| Announcement { server, kind }))
}

/// Decodes well-formed JSON as fast as possible. If that fails, the inner error is passed on to [`lenient`].
fn strict<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Result<serde_json::Result<T>, Reject> {
    let payload = within_limit(payload)?;
    // Validating UTF-8 once for the whole payload is faster than validating each string.
    Ok(match std::str::from_utf8(payload) {
        Ok(text) => serde_json::from_str(text),
        Err(_) => serde_json::from_slice(payload),
    })
}

fn within_limit(payload: &[u8]) -> Result<&[u8], Reject> {
    if payload.len() <= REPLY_BYTES_MAX {
        return Ok(payload);
    }
    let detail = format!("{} bytes, the limit is {REPLY_BYTES_MAX}", payload.len());
    let server = lenient::Text::of(&payload[..ENVELOPE_BYTES_MAX]).sender().map(Box::new);
    Err(Reject { reason: RejectReason::TooLarge, detail, server })
}

fn empty(field: &str, server: Server) -> Reject {
    malformed(&format!("the reply holds neither {field} nor an error"), Some(server))
}

fn malformed(detail: &str, server: Option<Server>) -> Reject {
    Reject { reason: RejectReason::Malformed, detail: bounded(detail), server: server.map(Box::new) }
}

/// Makes a server's or parser's message printable, and short enough for a log line.
fn bounded(text: &str) -> String {
    crate::base::text::printable(text).chars().take(200).collect()
}

#[cfg(test)]
mod tests;

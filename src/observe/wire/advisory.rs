//! Advisories that servers send about storage and membership (`$JS.EVENT.ADVISORY.SERVER.*`) and about
//! elections (`$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED`).
//!
//! Source: nats-server 2.10 to 2.15, `server/jetstream_events.go`; elections since 2.10.11. Servers send them
//! only while there is a subscriber, and any user of the system account can send one. They therefore count
//! only together with what the servers reply.

use std::borrow::Cow;

use serde::Deserialize;

use super::shapes::Object;
use super::{Reject, lenient, malformed, strict};
use crate::base::name::{Name, PeerId};

/// The subjects of the advisories about a server.
pub(crate) const SUBJECTS: &str = "$JS.EVENT.ADVISORY.SERVER.*";
/// The subject on which the leader of a meta group announces its election.
pub(crate) const ELECTIONS: &str = "$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED";

/// An advisory about one server. The sender is unverified, because any system account user can publish one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Advisory {
    /// The server name; empty if the advisory contains only the peer ID.
    pub(crate) name: Name,
    /// The peer ID of the server.
    pub(crate) peer: PeerId,
    /// The ID of this run of the server; empty if not sent.
    pub(crate) id: Name,
    /// The JetStream domain; empty if there is none.
    pub(crate) domain: Name,
    /// What happened.
    pub(crate) kind: AdvisoryKind,
}

/// What an advisory reports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AdvisoryKind {
    /// The server's storage is full, and it is about to switch its JetStream off (2.10; not observed with
    /// 2.15.1).
    OutOfStorage {
        /// The stream that could not be stored; empty if not sent.
        stream: Name,
    },
    /// The server was removed from the meta group.
    Removed,
    /// An operator lowered the quorum of the meta group (2.15).
    MetaRescue,
    /// The server was elected leader of the meta group.
    Elected,
}

#[derive(Deserialize)]
struct AdvisoryJson<'a> {
    #[serde(borrow)]
    server: Cow<'a, str>,
    #[serde(borrow, default)]
    server_id: Cow<'a, str>,
    #[serde(borrow, default)]
    domain: Cow<'a, str>,
    #[serde(borrow, default)]
    stream: Cow<'a, str>,
}

/// The advisory about an election. It identifies the leader only by its peer ID.
#[derive(Deserialize)]
struct ElectionJson<'a> {
    #[serde(borrow)]
    leader: Cow<'a, str>,
    #[serde(borrow, default)]
    domain: Cow<'a, str>,
}

/// Decodes an advisory about a server or an election; `None` for other subjects.
pub(crate) fn decode_advisory(subject: &str, payload: &[u8]) -> Option<Result<Advisory, Reject>> {
    if subject == ELECTIONS {
        return Some(decode_election(payload));
    }
    let kind = match subject.strip_prefix(SUBJECTS.trim_end_matches('*'))? {
        "OUT_OF_STORAGE" => |stream| AdvisoryKind::OutOfStorage { stream },
        "REMOVED" => |_| AdvisoryKind::Removed,
        "META_RESCUE" => |_| AdvisoryKind::MetaRescue,
        _ => return None,
    };
    Some(decode_about_server(payload, kind))
}

/// `kind` receives the stream that the advisory names.
fn decode_about_server(payload: &[u8], kind: fn(Name) -> AdvisoryKind) -> Result<Advisory, Reject> {
    let AdvisoryJson { server, server_id, domain, stream } = read(payload)?;
    if server.is_empty() {
        return Err(malformed("the advisory names no server", None));
    }
    let [name, id, domain, stream] = [&server, &server_id, &domain, &stream].map(|text| Name::new(text));
    Ok(Advisory { name, peer: PeerId::of_server(&server), id, domain, kind: kind(stream) })
}

fn read<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Result<T, Reject> {
    let json = strict::<Object<T>>(payload)?.map(|Object(json)| json);
    json.map_err(|error| malformed(&error.to_string(), lenient::Text::of(payload).sender()))
}

fn decode_election(payload: &[u8]) -> Result<Advisory, Reject> {
    let json: ElectionJson<'_> = read(payload)?;
    let peer = PeerId::parse(&json.leader).filter(PeerId::is_valid);
    let peer = peer.ok_or_else(|| malformed("the advisory names no leader", None))?;
    let (domain, kind) = (Name::new(&json.domain), AdvisoryKind::Elected);
    Ok(Advisory { name: Name::default(), peer, id: Name::default(), domain, kind })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As sent by 2.10.25 and 2.15.1.
    const OUT_OF_STORAGE: &str = r#"{"type":"io.nats.jetstream.advisory.v1.server_out_of_space","id":"cVI7","timestamp":"2026-11-26T14:21:09.142449738Z","server":"s3","server_id":"NAG5","stream":"FILL","cluster":"c1"}"#;
    const REMOVED: &str = r#"{"type":"io.nats.jetstream.advisory.v1.server_removed","id":"pAHK","timestamp":"2026-11-26T14:21:06.758353175Z","server":"s3","server_id":"NDCM","cluster":"c1","domain":"hub"}"#;

    fn read(last: &str, payload: &str) -> Option<Result<Advisory, Reject>> {
        decode_advisory(&format!("$JS.EVENT.ADVISORY.SERVER.{last}"), payload.as_bytes())
    }

    #[test]
    fn decodes_server_advisories() {
        let full = read("OUT_OF_STORAGE", OUT_OF_STORAGE).unwrap().unwrap();
        assert_eq!((full.name.as_str(), full.id.as_str(), full.domain.as_str()), ("s3", "NAG5", ""));
        assert_eq!(full.kind, AdvisoryKind::OutOfStorage { stream: Name::new("FILL") });
        let removed = read("REMOVED", REMOVED).unwrap().unwrap();
        assert_eq!((removed.peer, removed.domain.as_str()), (PeerId::of_server("s3"), "hub"));
        assert_eq!(removed.kind, AdvisoryKind::Removed);
        assert_eq!(read("META_RESCUE", REMOVED).unwrap().unwrap().kind, AdvisoryKind::MetaRescue);
    }

    #[test]
    fn decodes_leader_elected_advisory() {
        let elected = |payload: &str| decode_advisory(ELECTIONS, payload.as_bytes()).unwrap();
        let s2 = PeerId::of_server("s2");
        let reported = elected(&format!(
            r#"{{"type":"io.nats.jetstream.advisory.v1.domain_leader_elected","id":"X","timestamp":"2026-11-26T14:21:06Z","leader":"{s2}","replicas":[{{"name":"s1","current":true,"active":7,"peer":"Hlxu1SDg"}}],"cluster":"c1","domain":"hub"}}"#
        ))
        .unwrap();
        assert_eq!(
            (reported.peer, reported.domain.as_str(), reported.kind),
            (s2, "hub", AdvisoryKind::Elected)
        );
        for odd in ["", "[]", "{}", r#"{"leader":""}"#, r#"{"leader":"s2"}"#, r#"{"leader":7}"#] {
            assert!(elected(odd).is_err(), "{odd}");
        }
    }

    #[test]
    fn rejects_malformed_advisories() {
        assert!(read("SOMETHING_NEW", REMOVED).is_none());
        for odd in ["", "[]", "{}", r#"{"server":""}"#, r#"{"server":7}"#, r#"{"server":"s1","stream":[]}"#] {
            assert!(read("REMOVED", odd).unwrap().is_err(), "{odd}");
        }
    }
}

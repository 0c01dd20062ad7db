//! Decodes the replies to `HEALTHZ`, which describes a server's JetStream health, and `RAFTZ`, which
//! describes its Raft groups.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::fields::{Fields, Flaws};
use super::lenient::Text;
use super::{Reject, Server, bounded, empty, malformed, within_limit};
use crate::base::duration::parse_duration;
use crate::base::name::{Name, PeerId};

/// The name of the meta group among the Raft groups.
pub(crate) const META_GROUP: &str = "_meta_";
/// The prefix of a meta log write error in `HEALTHZ` (nats-server 2.14 and later, `server/monitor.go`).
pub(crate) const META_WRITE_ERROR: &str = "JetStream meta layer write error: ";
/// How Go spells the errors of the operating system that change a decision. `HEALTHZ` gives no error numbers.
const IO_ERROR: &str = "input/output error";
const NO_DESCRIPTORS: &str = "too many open files";
const READ_ONLY: &str = "read-only file system";
const NO_SERVER: &str = "the reply names no server";
/// A contact longer ago than this counts as none: servers send "never" as the time since the year 1.
const LAST_SEEN_MAX: Duration = Duration::from_hours(8760);

/// A decoded reply to `HEALTHZ`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Health {
    /// The server that responded.
    pub(crate) server: Server,
    /// The server's error message, printable and truncated; `None` if it reports no error.
    pub(crate) error: Option<String>,
}

/// A decoded reply to `RAFTZ`: what one peer reports about the meta group as a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Raft {
    /// The server that responded.
    pub(crate) server: Server,
    /// The peer's role in the group.
    pub(crate) role: Role,
    /// The leader that the peer follows.
    pub(crate) leader: Option<PeerId>,
    /// The peer's current term, if it reports it. Each election starts a new term.
    pub(crate) term: Option<u64>,
    /// Whether the peer's meta log has never had an entry (`pindex` is 0), which is also so after it was deleted.
    pub(crate) has_empty_log: bool,
    /// Whether the peer has known any leader since it started.
    pub(crate) ever_had_leader: bool,
    /// Whether the peer is a Raft observer, as a leaf node that extends its hub's meta group is. An observer
    /// cannot take part in an election.
    pub(crate) observer: bool,
    /// Set if the peer's write-ahead log has failed. Contains the error if the server sends it (most versions
    /// do not).
    pub(crate) wal_error: Option<String>,
    /// The other peers. A follower reports a last contact only for its leader (measured, 2.12 to 2.15).
    pub(crate) peers: BTreeMap<PeerId, RaftPeer>,
    /// How many further peers could not be read.
    pub(crate) unreadable_peers: u32,
}

/// The role of a peer in a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The peer is the leader.
    Leader,
    /// The peer follows a leader.
    Follower,
    /// The peer is a candidate in an election.
    Candidate,
    /// Anything else: it is about to stop, or a later version has more roles.
    Other,
}

/// A peer as it appears in another server's `RAFTZ` reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RaftPeer {
    /// The peer's name, if the responding server knows it.
    pub(crate) name: Option<Name>,
    /// How long ago the responding server last heard from the peer, if reported.
    pub(crate) last_seen: Option<Duration>,
}

/// Decodes one reply to `HEALTHZ`.
pub(crate) fn decode_healthz(payload: &[u8]) -> Result<Health, Reject> {
    let text = Text::of(within_limit(payload)?);
    let (server, fields, mut flaws) = text.open(&NO_SERVER)?;
    let Some(data) = fields.object("data", &mut flaws) else { return Err(empty("data", server)) };
    let (status, error) = (data.text("status", &mut flaws), data.text("error", &mut flaws));
    let healthy = status == "ok";
    let text = if error.is_empty() { status } else { error };
    if text.is_empty() {
        return Err(malformed("the reply has no status", Some(server)));
    }
    Ok(Health { server, error: (!healthy).then(|| bounded(&text)) })
}

/// Decodes one reply to `RAFTZ`; `None` from a server that is in no meta group. Fails if the meta group is absent and
/// part of the reply is unreadable, because the group may be in that part.
pub(crate) fn decode_raftz(payload: &[u8]) -> Result<Option<Raft>, Reject> {
    let text = Text::of(within_limit(payload)?);
    let (server, fields, mut flaws) = text.open(&NO_SERVER)?;
    let data = fields.object("data", &mut flaws);
    let (accounts, others) = data.as_ref().map(Fields::objects).unwrap_or_default();
    let is_partial = others > 0
        || (data.is_none() && fields.has("data"))
        || accounts.iter().any(|(_, groups)| groups.has(META_GROUP));
    match accounts.iter().find_map(|(_, groups)| groups.object(META_GROUP, &mut flaws)) {
        Some(group) => Ok(Some(raft(server, &group, &mut flaws))),
        None if is_partial => Err(malformed("the meta group cannot be read", Some(server))),
        None => Ok(None),
    }
}

fn raft(server: Server, group: &Fields<'_>, flaws: &mut Flaws) -> Raft {
    let sent = group.object("peers", flaws);
    let (sent, others) = sent.as_ref().map_or((Vec::new(), group.has("peers").into()), Fields::objects);
    let peer = |(id, peer): &(&str, Fields<'_>)| {
        let name = Some(Name::new(&peer.text("name", flaws))).filter(|name| !name.is_empty());
        Some((PeerId::parse(id)?, RaftPeer { name, last_seen: last_seen(&peer.text("last_seen", flaws)) }))
    };
    let peers: BTreeMap<PeerId, RaftPeer> = sent.iter().filter_map(peer).collect();
    let wal_error = group.has("wal_error").then(|| group.value("wal_error", flaws).unwrap_or_default());
    Raft {
        server,
        role: match group.text("state", flaws).as_str() {
            "LEADER" => Role::Leader,
            "FOLLOWER" => Role::Follower,
            "CANDIDATE" => Role::Candidate,
            _ => Role::Other,
        },
        // Ignore a corrupt peer ID, because it cannot belong to a real leader.
        leader: PeerId::parse(&group.text("leader", flaws)).filter(PeerId::is_valid),
        term: group.count("term", flaws),
        has_empty_log: group.count("pindex", flaws) == Some(0),
        // The first versions with `RAFTZ` don't send this. Assume true, because false would be evidence of a fault.
        ever_had_leader: !group.has("ever_had_leader")
            || group.flag("ever_had_leader", false, flaws).unwrap_or(true),
        observer: group.flag("observer", false, flaws).unwrap_or_default(),
        wal_error: wal_error.map(|error| bounded(&describe_error(&error))),
        unreadable_peers: u32::try_from(sent.len() + others - peers.len()).unwrap_or(u32::MAX),
        peers,
    }
}

/// Describes a JSON-encoded Go error. A file system error has an operation, a path and an errno, while most
/// other errors are an empty object.
fn describe_error(error: &Value) -> String {
    let (Some(operation), Some(path)) = (error["Op"].as_str(), error["Path"].as_str()) else {
        return error.as_str().unwrap_or_default().to_owned();
    };
    let reason = describe_errno(error).map(|reason| format!(": {reason}")).unwrap_or_default();
    format!("{operation} {path}{reason}")
}

/// Describes the errno in a JSON-encoded Go error. These numbers mean the same on Linux, macOS and the BSDs.
pub(crate) fn describe_errno(error: &Value) -> Option<String> {
    Some(match error["Err"].as_u64()? {
        5 => IO_ERROR.to_owned(),
        13 => "permission denied".to_owned(),
        24 => NO_DESCRIPTORS.to_owned(),
        27 => "file too large".to_owned(),
        28 => "no space left on device".to_owned(),
        30 => READ_ONLY.to_owned(),
        number => format!("errno {number}"),
    })
}

/// Whether a write error means that the file system no longer writes its page cache to the disk.
pub(crate) fn is_disk_failure(error: &str) -> bool {
    error.contains(READ_ONLY) || error.contains(IO_ERROR)
}

pub(crate) fn is_out_of_descriptors(error: &str) -> bool {
    error.contains(NO_DESCRIPTORS)
}

/// Parses a duration in the format of Go, such as `1m2.5s`; `None` for anything else and for values that mean
/// never.
fn last_seen(text: &str) -> Option<Duration> {
    parse_duration(text).ok().filter(|duration| *duration <= LAST_SEEN_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::wire::RejectReason;

    const SERVER: &str = r#""server":{"name":"s2","id":"NB","cluster":"c1","ver":"2.15.1","seq":9}"#;

    fn raftz(group: &str) -> Raft {
        let text = format!(r#"{{{SERVER},"data":{{"SYS":{{"_meta_":{group}}}}}}}"#);
        decode_raftz(text.as_bytes()).unwrap().unwrap()
    }

    #[test]
    fn decodes_healthz_errors() {
        let health = |data: &str| decode_healthz(format!("{{{SERVER},\"data\":{data}}}").as_bytes());
        assert_eq!(health(r#"{"status":"ok","status_code":200}"#).unwrap().error, None);
        let lacks = health(r#"{"status":"unavailable","status_code":503,"error":"JetStream not enabled"}"#);
        assert_eq!(lacks.unwrap().error.as_deref(), Some("JetStream not enabled"));
        assert_eq!(health(r#"{"status":"unavailable"}"#).unwrap().error.as_deref(), Some("unavailable"));
        let hostile = format!(r#"{{"status":"error","error":"\u001b[2J\r\n{}"}}"#, "é".repeat(5_000));
        let hostile = health(&hostile).unwrap().error.unwrap();
        assert_eq!(hostile.chars().count(), 200);
        assert!(!hostile.chars().any(char::is_control), "{hostile}");
    }

    #[test]
    fn decodes_raftz_of_leader() {
        // 2.15.1, 12 s after s1 was frozen; abridged.
        let raft = raftz(
            r#"{"id":"3ahZoO2Q","state":"LEADER","size":3,"quorum_needed":2,"leader":"3ahZoO2Q",
                "leader_since":"2026-11-23T10:10:05.319044271Z","ever_had_leader":true,"term":1,"peers":{
                "k2My6qdB":{"name":"s1","known":true,"last_replicated_index":3,"last_seen":"12.710025054s"},
                "noC8kOtg":{"name":"","known":true}}}"#,
        );
        assert_eq!((raft.role, raft.leader), (Role::Leader, PeerId::parse("3ahZoO2Q")));
        let seen = raft.peers[&PeerId::of_server("s1")].last_seen.unwrap();
        assert_eq!(seen.as_millis(), 12_710);
        let unnamed = RaftPeer { name: None, last_seen: None };
        assert_eq!(raft.peers[&PeerId::of_server("s2")], unnamed);
    }

    #[test]
    fn decodes_candidate_and_wal_error() {
        let raft = raftz(r#"{"state":"CANDIDATE","ever_had_leader":false,"peers":null,"wal_error":null}"#);
        assert_eq!((raft.role, raft.leader), (Role::Candidate, None));
        assert!(!raft.ever_had_leader && raft.wal_error.is_none() && raft.peers.is_empty());
        assert_eq!(raftz(r#"{"wal_error":{}}"#).wal_error.as_deref(), Some(""));
        assert_eq!(raftz(r#"{"wal_error":"no space\n"}"#).wal_error.as_deref(), Some("no space\\u{a}"));
    }

    #[test]
    fn malformed_health_replies_are_rejected_or_partly_read() {
        let decode = |data: &str| decode_raftz(format!("{{{SERVER},{data}}}").as_bytes());
        assert_eq!(decode(r#""data":{"APP":{"x":{}}}"#).unwrap(), None);
        assert_eq!(decode(r#""data":null"#).unwrap(), None);
        let rejected = decode(r#""error":{"code":404,"description":"no\u0007"}"#).unwrap_err();
        assert_eq!(rejected.reason, RejectReason::ServerError);
        for wrong in ["[]", r#"{"_meta_":1}"#, r#"{"SYS":{"_meta_":[]}}"#, r#"{"SYS":{},"APP":3}"#, "{"] {
            let reject = decode(&format!("\"data\":{wrong}")).unwrap_err();
            assert_eq!(reject.server.expect(wrong).name, Name::new("s2"));
        }
        let raft = raftz(
            r#"{"state":"GOD","leader":"../../x","peers":{"far too long for one":{},"k2My6qdB":{"name":"s1"}}}"#,
        );
        assert_eq!((raft.role, raft.leader), (Role::Other, None));
        assert_eq!((raft.peers.len(), raft.unreadable_peers), (1, 1));
        assert!(decode_healthz(&b"[".repeat(100_000)).is_err());
        assert!(decode_healthz(br#"{"server":{"name":""},"data":{"status":"ok"}}"#).is_err());
    }

    #[test]
    fn raftz_skips_invalid_peers_and_fields() {
        let raft = raftz(
            r#"{"state":7,"leader":"3ahZoO2Q","ever_had_leader":"no","wal_error":{"a":[]},"peers":{
                "3ahZoO2Q":{"name":1,"last_seen":"1s"},"noC8kOtg":5,"\"kCGheKT":{"last_seen":9}}}"#,
        );
        assert_eq!((raft.role, raft.leader), (Role::Other, PeerId::parse("3ahZoO2Q")));
        assert!(raft.ever_had_leader && raft.wal_error.as_deref() == Some(""));
        let known = RaftPeer { name: None, last_seen: Some(Duration::from_secs(1)) };
        assert_eq!(raft.peers[&PeerId::of_server("s3")], known);
        let damaged = RaftPeer { name: None, last_seen: None };
        assert_eq!(raft.peers[&PeerId::parse("\"kCGheKT").unwrap()], damaged);
        assert_eq!((raft.peers.len(), raft.unreadable_peers), (2, 1));
        assert_eq!(raftz(r#"{"peers":[1]}"#).unreadable_peers, 1);
        let others =
            format!(r#"{{{SERVER},"data":{{"APP":[],"SYS":{{"x":1,"_meta_":{{"state":"LEADER"}}}}}}}}"#);
        assert_eq!(decode_raftz(others.as_bytes()).unwrap().unwrap().role, Role::Leader);
    }

    #[test]
    fn healthz_skips_invalid_fields() {
        let health = |data: &str| decode_healthz(format!(r#"{{{SERVER},"data":{data}}}"#).as_bytes());
        let error = |data: &str| health(data).unwrap().error;
        assert_eq!(error(r#"{"status":"ok","error":[]}"#), None);
        assert_eq!(error(r#"{"status":"unavailable","error":5}"#).as_deref(), Some("unavailable"));
        assert_eq!(error(r#"{"status":503,"error":"JetStream"}"#).as_deref(), Some("JetStream"));
        for wrong in ["{}", r#"{"status":200}"#, "[]", "null", r#"{"status":"ok""#] {
            assert!(health(wrong).unwrap_err().server.is_some(), "{wrong}");
        }
    }

    #[test]
    fn parses_go_durations() {
        let millis = |text: &str| last_seen(text).map(|duration| duration.as_millis());
        for (text, expected) in [
            ("706.5ms", Some(706)),
            ("0s", Some(0)),
            ("12µs", Some(0)),
            ("1m2.5s", Some(62_500)),
            ("2h3m4s", Some(7_384_000)),
            ("2562047h47m16.854775807s", None),
            ("-1s", None),
            ("", None),
            ("12", None),
            ("1.2.3s", None),
            ("5 parsecs", None),
            ("é", None),
        ] {
            assert_eq!(millis(text), expected, "{text}");
        }
        assert_eq!(last_seen(&"9".repeat(400)), None);
        assert_eq!(last_seen(&format!("{}s", "9".repeat(400))), None);
    }
}

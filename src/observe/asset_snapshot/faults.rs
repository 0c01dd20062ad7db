//! Detects replica faults that `JSZ` doesn't show. For example, a replica whose disk is full is still listed,
//! and would otherwise count towards its stream's quorum.
//!
//! From 2.14 on, a failed write stops the replica's Raft node, and `HEALTHZ` gives the error. Before that,
//! `HEALTHZ` only calls a stopped node unhealthy, and passes a node that keeps running despite a write error.
//! `RAFTZ` shows both.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use super::{ApiReply, AssetKey, AssetSnapshot};
use crate::base::name::{Name, PeerId};
use crate::base::text::{printable, shortened};
use crate::observe::wire::health::{META_WRITE_ERROR, describe_errno, is_disk_failure};

/// The size limit for a decompressed `HEALTHZ` reply, which is enough for some 80,000 errors.
const BYTES_MAX: u64 = 16 << 20;
/// Server errors are truncated to this many bytes.
const ERROR_MAX: usize = 120;
/// The original error text is kept for at most this many replicas.
const QUOTES_MAX: usize = 64;

/// What a server's health check reports about one of its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaHealthError {
    /// A write failed. The error persists until the server restarts.
    WriteError(Arc<str>),
    /// The replica has stopped applying its Raft log.
    Stopped,
    /// The replica is not current. Elections, stream creation and heavy load can cause this briefly.
    Unhealthy,
}

/// The result of a health check that has looked at every replica of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HealthCheck {
    pub(crate) health_errors: BTreeMap<AssetKey, ReplicaHealthError>,
    /// The original `HEALTHZ` text of the first [`QUOTES_MAX`] errors.
    quotes: BTreeMap<AssetKey, Arc<str>>,
    /// Set if the server cannot write its meta log, in which case it does not check its replicas.
    pub(crate) meta_write_error: Option<Arc<str>>,
    /// Any other error about the meta layer, such as "not current with the meta leader". The server does not check
    /// its replicas then either.
    pub(crate) meta_error: Option<Arc<str>>,
    /// The Raft nodes of consumers that are not in the snapshot, by Raft group name; `None` if `RAFTZ` was
    /// not requested.
    pub(super) unlisted_consumers: Option<BTreeMap<Box<str>, ConsumerNode>>,
}

/// A consumer's Raft node, as `RAFTZ` reports it. That report names neither the consumer nor its stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConsumerNode {
    /// Whether the node has a leader and no write error.
    pub(super) is_healthy: bool,
    pub(super) peers: Vec<PeerId>,
}

/// Why a replica does not work, although its server lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaFault {
    WriteError(Arc<str>),
    Stopped,
}

/// The running Raft nodes of one account on one server, each with its write error if it has one.
type RaftNodes = BTreeMap<Box<str>, Option<Arc<str>>>;

/// The `HEALTHZ` and `RAFTZ` results of one snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultReports {
    /// The health check of each server, or why there is none.
    checks: BTreeMap<PeerId, Result<HealthCheck, String>>,
    /// The running Raft nodes, by server and account.
    nodes: BTreeMap<PeerId, BTreeMap<Arc<str>, RaftNodes>>,
}

#[derive(Deserialize)]
struct Status {
    status: Name,
    #[serde(default)]
    status_code: u16,
    #[serde(default)]
    errors: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    account: Option<Arc<str>>,
    stream: Option<Arc<str>>,
    consumer: Option<Arc<str>>,
    error: Box<str>,
}

impl HealthCheck {
    /// Decodes a `HEALTHZ` reply from the server with the ID `run`. Fails if the reply has no information
    /// about the replicas.
    pub(crate) fn read(json: impl Read, run: &Name) -> Result<Self, String> {
        let reply = ApiReply::<Status>::read_at_most(BYTES_MAX, json)?;
        if !reply.is_from(run) {
            return Err("another server responded".to_owned());
        }
        let is_explained = |data: &Status| data.status.as_str() == "ok" || !data.errors.is_empty();
        let data = reply.into_data().ok().filter(is_explained).ok_or("it returned an error")?;
        let mut check = Self::default();
        // A 404 means that the requested account or stream is not currently assigned to this server.
        if data.status_code == 404 {
            return Ok(check);
        }
        for Entry { account, stream, consumer, error } in data.errors {
            match (account, stream) {
                (Some(account), Some(stream)) => {
                    let key = AssetKey { account, stream, consumer };
                    let Some(health_error) = ReplicaHealthError::of(&error) else { continue };
                    if check.quotes.len() < QUOTES_MAX {
                        check.quotes.insert(key.clone(), redacted(&error));
                    }
                    check.health_errors.insert(key, health_error);
                }
                // The server doesn't know this account, but still checks the others.
                (Some(_), None) => {}
                // After a server-level error, such as a missing meta leader, no replica is checked.
                (None, _) => match error.strip_prefix(META_WRITE_ERROR) {
                    Some(error) => check.meta_write_error = Some(redacted(error)),
                    None => check.meta_error = Some(redacted(&error)),
                },
            }
        }
        Ok(check)
    }

    /// Whether any consumer's Raft node is unhealthy, or is missing on one of its peers. If so, the caller
    /// must list the consumers and repeat the health checks.
    ///
    /// Also removes the consumers' Raft nodes from `checks`, because there can be very many.
    pub(crate) fn need_consumers<'a>(checks: impl Iterator<Item = (PeerId, &'a mut Self)>) -> bool {
        let servers: BTreeMap<_, _> =
            checks.filter_map(|(server, check)| Some((server, check.unlisted_consumers.take()?))).collect();
        servers.values().flatten().any(|(group, node)| {
            let mut of_peers = node.peers.iter().filter_map(|peer| servers.get(peer));
            !node.is_healthy || of_peers.any(|nodes| !nodes.contains_key(group))
        })
    }

    /// Merges in another health check from the same server, which covers different replicas.
    pub(crate) fn merge(&mut self, other: Self) {
        self.health_errors.extend(other.health_errors);
        self.quotes.extend(other.quotes.into_iter().take(QUOTES_MAX.saturating_sub(self.quotes.len())));
        self.meta_write_error = self.meta_write_error.take().or(other.meta_write_error);
        self.meta_error = self.meta_error.take().or(other.meta_error);
    }

    /// Returns why the server skipped checking its replicas, if it did.
    pub(crate) fn unchecked_reason(&self) -> Option<String> {
        match (&self.meta_write_error, &self.meta_error) {
            (Some(_), _) => Some("it cannot write its meta log, so it did not check its replicas".to_owned()),
            (None, error) => error.as_ref().map(|error| format!("it reports \"{error}\"")),
        }
    }

    /// Whether the health check found an error that may be transient, and so needs a second check.
    pub(crate) fn needs_repeating(&self) -> bool {
        self.health_errors.values().any(|health_error| !health_error.is_permanent())
    }

    /// Drops the errors that may be transient, unless the `earlier` check also failed for the same replica.
    pub(crate) fn confirmed_by(mut self, earlier: &Self) -> Self {
        self.health_errors.retain(|key, health_error| {
            health_error.is_permanent() || earlier.health_errors.contains_key(key)
        });
        self
    }

    /// Whether this check found an error that the `earlier` check did not.
    pub(crate) fn is_worse_than(&self, earlier: &Self) -> bool {
        self.health_errors
            .iter()
            .any(|(key, health_error)| earlier.health_errors.get(key) != Some(health_error))
    }
}

impl ReplicaHealthError {
    /// Reads an error such as `JetStream stream 'APP > ORDERS' is not current: node write error: …`.
    /// The texts are those of `isStreamHealthy` and `isConsumerHealthy` (nats-server,
    /// `server/jetstream_cluster.go`).
    fn of(error: &str) -> Option<Self> {
        let reason = error.split_once("' is not current: ").map_or(error, |(_, reason)| reason);
        match reason.split(": ").next().unwrap_or_default() {
            "stream catching up" => None,
            "node write error" | "stream write error" | "consumer write error" => {
                Some(Self::WriteError(redacted(reason)))
            }
            "monitor goroutine not running" | "cluster node skew detected" => Some(Self::Stopped),
            _ => Some(Self::Unhealthy),
        }
    }

    fn is_permanent(&self) -> bool {
        match self {
            Self::WriteError(_) => true,
            Self::Stopped | Self::Unhealthy => false,
        }
    }
}

/// Removes file paths and the values of message headers from an error, and makes it short and printable. A path
/// would reveal the account and the stream despite `--no-asset-names`, and a full disk would produce thousands of
/// distinct errors.
fn redacted(error: &str) -> Arc<str> {
    // A quoted value can itself contain `: `, so reduce everything between the outermost quotes to one quote.
    let quotes = error.find('"').zip(error.rfind('"'));
    let error =
        quotes.map_or_else(|| error.to_owned(), |(first, last)| [&error[..first], &error[last..]].concat());
    let parts: Vec<&str> =
        error.split(": ").filter(|part| !is_path(part) && !has_header_value(part)).take(8).collect();
    shortened(&printable(&shortened(&parts.join(": "), ERROR_MAX)), ERROR_MAX).into()
}

/// Servers quote message IDs and rollup values, and compare expected sequences as `17 vs 3`. No write error
/// includes a subject (read in nats-server 2.14 and 2.15, `processJetStreamMsg` and `server/filestore.go`).
fn has_header_value(text: &str) -> bool {
    text.contains('"') || text.contains(" vs ")
}

fn is_path(text: &str) -> bool {
    text.contains(['/', '\\']) && text != "input/output error"
}

/// Describes the `wal_error` field of `RAFTZ`, in which Go has encoded an error as `{"Err": 28, …}` or as
/// `{}`.
pub(super) fn describe_wal_error(error: &Value) -> Arc<str> {
    let reason = describe_errno(error).map(|reason| format!(": {reason}")).unwrap_or_default();
    format!("node write error{reason}").into()
}

impl FaultReports {
    pub(crate) fn add_check(&mut self, server: PeerId, check: Result<HealthCheck, String>) {
        self.checks.insert(server, check);
    }

    /// Adds all Raft nodes that a server runs for an account, each with its `wal_error`.
    pub(super) fn add_nodes<'a>(
        &mut self,
        server: PeerId,
        account: Arc<str>,
        nodes: impl Iterator<Item = (&'a str, Option<&'a Value>)>,
    ) {
        let nodes = nodes.map(|(name, error)| (name.into(), error.map(describe_wal_error)));
        self.nodes.entry(server).or_default().insert(account, nodes.collect());
    }

    /// Returns the servers whose health check failed or skipped the replicas, each with the reason.
    pub(crate) fn unchecked(&self) -> impl Iterator<Item = (PeerId, String)> {
        self.checks.iter().filter_map(|(server, check)| match check {
            Ok(check) => Some((*server, check.unchecked_reason()?)),
            Err(why) => Some((*server, why.clone())),
        })
    }

    /// Returns the error of a server that cannot write its meta log. Before 2.14, it shows only in `RAFTZ`
    /// for the system account, which is stored under the empty account name.
    pub(crate) fn meta_write_error(&self, server: PeerId) -> Option<Arc<str>> {
        let reported =
            self.checks.get(&server).and_then(|check| check.as_ref().ok()?.meta_write_error.clone());
        reported.or_else(|| match self.nodes.get(&server)?.get("")?.get("_meta_") {
            Some(error) => error.clone(),
            None => Some("its Raft node has stopped".into()),
        })
    }

    /// Whether any of a server's write errors shows that its disk is read-only or failing.
    pub(crate) fn has_failing_disk(&self, server: PeerId) -> bool {
        let check = self.checks.get(&server).and_then(|check| check.as_ref().ok());
        let of_replicas = check.iter().flat_map(|it| it.health_errors.values()).filter_map(|it| match it {
            ReplicaHealthError::WriteError(error) => Some(error),
            ReplicaHealthError::Stopped | ReplicaHealthError::Unhealthy => None,
        });
        let accounts = self.nodes.get(&server).into_iter().flat_map(BTreeMap::values);
        let of_nodes = accounts.flat_map(BTreeMap::values).flatten();
        let of_meta_log = check.and_then(|it| it.meta_write_error.as_ref());
        of_replicas.chain(of_nodes).chain(of_meta_log).any(|error| is_disk_failure(error))
    }

    /// Returns what a server's health check says is wrong with its meta layer, other than a write error.
    pub(crate) fn meta_error(&self, server: PeerId) -> Option<&str> {
        self.checks.get(&server)?.as_ref().ok()?.meta_error.as_deref()
    }

    /// Returns the original text of one of the replica errors in a server's `HEALTHZ` reply.
    pub(crate) fn quote(&self, server: PeerId) -> Option<&str> {
        let check = self.check_of(server)?;
        check.quotes.iter().find(|(key, _)| check.health_errors.contains_key(key)).map(|(_, text)| &**text)
    }

    /// Returns the fault of a server's replica, if a reply shows one.
    pub(crate) fn of(
        &self,
        server: PeerId,
        key: &AssetKey,
        raft_group: Option<&str>,
    ) -> Option<ReplicaFault> {
        let health_error = self.check_of(server).and_then(|check| check.health_errors.get(key));
        let node = self.nodes_of(server, key).zip(raft_group).map(|(nodes, name)| nodes.get(name));
        match (health_error, node) {
            (Some(ReplicaHealthError::WriteError(error)), _) | (_, Some(Some(Some(error)))) => {
                Some(ReplicaFault::WriteError(error.clone()))
            }
            // A missing Raft node counts as a fault only if `HEALTHZ` reports an error too, because the
            // stream may have just been deleted.
            (Some(ReplicaHealthError::Stopped), _) | (Some(ReplicaHealthError::Unhealthy), Some(None)) => {
                Some(ReplicaFault::Stopped)
            }
            (Some(ReplicaHealthError::Unhealthy), None | Some(Some(None))) | (None, _) => None,
        }
    }

    /// Whether the server's health check names this replica, or may have skipped it because of another error.
    pub(crate) fn may_name(&self, server: PeerId, key: &AssetKey) -> bool {
        self.checks.get(&server).is_some_and(Result::is_ok) && !self.has_passed(server, key)
    }

    /// Whether the server's health check covered its replica of `key` and found no error.
    pub(crate) fn has_passed(&self, server: PeerId, key: &AssetKey) -> bool {
        // If a stream is unhealthy, the server skips checking its consumers.
        let reports_error =
            |check: &HealthCheck| [key, &key.stream()].iter().any(|it| check.health_errors.contains_key(it));
        self.check_of(server).is_some_and(|check| !reports_error(check))
    }

    fn check_of(&self, server: PeerId) -> Option<&HealthCheck> {
        self.checks.get(&server)?.as_ref().ok().filter(|check| check.unchecked_reason().is_none())
    }

    fn nodes_of(&self, server: PeerId, key: &AssetKey) -> Option<&RaftNodes> {
        self.nodes.get(&server)?.get(&key.account)
    }
}

impl AssetSnapshot {
    /// Whether the snapshot's `HEALTHZ` and `RAFTZ` replies would have revealed a write error on this
    /// server's replica. Before 2.14 that requires `RAFTZ`, which is skipped once any server has failed to
    /// list its streams.
    pub(crate) fn has_checked(&self, server: PeerId, key: &AssetKey) -> bool {
        let raft_group = self.assets.get(key).and_then(|asset| asset.raft_group.as_deref());
        let nodes = self.faults.nodes_of(server, key);
        let runs_node = nodes.zip(raft_group).is_some_and(|(nodes, name)| nodes.contains_key(name));
        runs_node || (self.faults.has_passed(server, key) && self.failures.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(data: &Value) -> Result<HealthCheck, String> {
        HealthCheck::read(json!({"server": {"id": "N1"}, "data": data}).to_string().as_bytes(), &"N1".into())
    }

    fn about(stream: &str, reason: &str) -> Value {
        let error = format!("JetStream stream 'APP > {stream}' is not current: {reason}");
        json!({"type": "STREAM", "account": "APP", "stream": stream, "error": error})
    }

    fn check(errors: &[Value]) -> HealthCheck {
        read(&json!({"status": "error", "errors": errors})).unwrap()
    }

    fn key(stream: &str) -> AssetKey {
        AssetKey { account: "APP".into(), stream: stream.into(), consumer: None }
    }

    #[test]
    fn classifies_healthz_errors() {
        let write_error = |text: &str| Some(ReplicaHealthError::WriteError(text.into()));
        for (reason, wanted) in [
            (
                "node write error: write /js/SYS/_js_/S-R3F-af8Kqjtu/msgs/1.blk: file too large",
                write_error("node write error: file too large"),
            ),
            (
                r"stream write error: sync C:\js\APP\streams\S\msgs\1.blk: input/output error",
                write_error("stream write error: input/output error"),
            ),
            ("monitor goroutine not running", Some(ReplicaHealthError::Stopped)),
            ("group node unhealthy", Some(ReplicaHealthError::Unhealthy)),
            ("stream assignment error: node write error", Some(ReplicaHealthError::Unhealthy)),
            ("stream catching up", None),
        ] {
            assert_eq!(check(&[about("S", reason)]).health_errors.remove(&key("S")), wanted, "{reason}");
        }
    }

    #[test]
    fn write_errors_omit_header_values() {
        for (error, wanted) in [
            (r#"last msgid mismatch: "order-17" vs """#, "last msgid mismatch"),
            (r#"last msgid mismatch: "a/b: order: \"17" vs "c: order: d\\""#, "last msgid mismatch"),
            (r#"rollup value invalid: "order""#, "rollup value invalid"),
            ("last sequence mismatch: 17 vs 3", "last sequence mismatch"),
            (r#"error opening msg block file ["/1.blk"]: open /1.blk: no such device"#, "no such device"),
        ] {
            let check = check(&[about("S", &format!("stream write error: {error}"))]);
            let wanted = format!("stream write error: {wanted}");
            assert!(check.quotes[&key("S")].ends_with(&wanted), "{:?}", check.quotes);
            assert_eq!(check.health_errors[&key("S")], ReplicaHealthError::WriteError(wanted.into()));
        }
    }

    #[test]
    fn transient_healthz_error_counts_only_if_repeated() {
        let first = check(&[about("BUSY", "group node unhealthy"), about("DEAD", "group node unhealthy")]);
        let second = check(&[
            about("DEAD", "group node unhealthy"),
            about("FULL", "stream write error: no space left on device"),
            about("NEW", "stream not found"),
        ]);
        let confirmed = second.confirmed_by(&first);
        assert!(confirmed.health_errors.keys().eq(&[key("DEAD"), key("FULL")]), "{confirmed:?}");
        assert!(confirmed.is_worse_than(&first) && !confirmed.is_worse_than(&confirmed));
    }

    #[test]
    fn rejects_healthz_reply_without_replica_health() {
        let no_leader =
            json!({"type": "JETSTREAM", "error": "JetStream is not current with the meta leader"});
        let unchecked = check(&[no_leader]).unchecked_reason().unwrap();
        assert_eq!(unchecked, r#"it reports "JetStream is not current with the meta leader""#);
        for data in [
            json!(null),
            json!([]),
            json!({"status": "unavailable", "error": "JetStream not enabled"}),
            json!({"status": "error", "errors": [{"stream": 7}]}),
        ] {
            assert!(read(&data).is_err(), "{data}");
        }
        let of_another = br#"{"server":{"id":"N2"},"data":{"status":"ok"}}"#;
        assert!(HealthCheck::read(&of_another[..], &"N1".into()).is_err());
        let endless = br#"{"server":{"id":"N1"},"data":{"status":"ok","x":""#.chain(std::io::repeat(b'x'));
        assert_eq!(HealthCheck::read(endless, &"N1".into()).unwrap_err(), "its reply is larger than 16 MiB");
    }

    #[test]
    fn unassigned_stream_is_not_an_error() {
        let gone = json!({"status": "error", "status_code": 404, "errors": [about("S", "not found")]});
        assert_eq!(read(&gone), Ok(HealthCheck::default()));
    }

    #[test]
    fn finds_meta_write_error_in_healthz_or_raftz() {
        let [s1, s2, s3, s4] = ["s1", "s2", "s3", "s4"].map(PeerId::of_server);
        let (mut faults, no_space) = (FaultReports::default(), json!({"Err": 28}));
        let error = "JetStream meta layer write error: write /js/1.blk: file too large";
        faults.add_check(s1, Ok(check(&[json!({"type": "JETSTREAM", "error": error})])));
        faults.add_nodes(s2, "".into(), [("_meta_", Some(&no_space))].into_iter());
        faults.add_nodes(s3, "".into(), [].into_iter());
        faults.add_nodes(s4, "".into(), [("_meta_", None)].into_iter());
        let errors = [s1, s2, s3, s4].map(|server| faults.meta_write_error(server).unwrap_or_default());
        let wanted =
            ["file too large", "node write error: no space left on device", "its Raft node has stopped", ""];
        assert_eq!(errors.each_ref().map(|error| &**error), wanted);
        assert!(!faults.has_passed(s1, &key("S")) && faults.unchecked().count() == 1);
    }

    #[test]
    fn error_text_is_truncated_and_escaped() {
        let reason = format!("node write error: \u{1b}[2J\r\n\u{202e}{}", "é".repeat(100_000));
        let health_error = check(&[about("S", &reason)]).health_errors.remove(&key("S"));
        let Some(ReplicaHealthError::WriteError(error)) = health_error else { panic!("{health_error:?}") };
        assert!(error.len() <= ERROR_MAX && !error.contains(['\u{1b}', '\n', '\u{202e}']), "{error}");
    }

    #[test]
    fn raftz_reveals_stopped_nodes_and_write_errors() {
        let (server, mut faults) = (PeerId::of_server("s1"), FaultReports::default());
        let unhealthy = ["STOPPED", "ELECTING"].map(|stream| about(stream, "group node unhealthy"));
        faults.add_check(server, Ok(check(&unhealthy)));
        let error = json!({"Op": "write", "Path": "/js/1.blk", "Err": 28});
        faults.add_nodes(server, "APP".into(), [("ELECTING", None), ("FULL", Some(&error))].into_iter());
        let full = ReplicaFault::WriteError("node write error: no space left on device".into());
        let found =
            ["STOPPED", "ELECTING", "FULL", "DELETED"].map(|it| faults.of(server, &key(it), Some(it)));
        assert_eq!(found, [Some(ReplicaFault::Stopped), None, Some(full), None]);
    }
}

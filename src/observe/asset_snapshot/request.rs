//! Selects the servers for a snapshot, and builds requests that are safe for each server's version.

use serde_json::{Value, json};

use super::AssetKey;
use crate::base::failure::Why;
use crate::base::name::{Name, PeerId};
use crate::observe::view::{Answer, GroupView, PeerView};
use crate::observe::wire::health::META_GROUP;
use crate::observe::wire::version;

/// An upper bound on the compressed size of a server's list of streams and consumers, in bytes: a fixed
/// reserve for large configurations, and an amount per replica. We measured 57 to 83 bytes per replica with
/// random names and ordinary configurations.
const LIST_BYTES: (u64, u64) = (256 << 10, 200);

/// The most streams, consumers and accounts in a list that counts as short.
const SHORT_LIST_MAX: u64 = 64;

/// How much detail a `JSZ` request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ListDetail {
    /// Only the accounts, at a cost that hardly grows with the number of streams.
    Accounts,
    /// Streams only, which costs a server at most a third of the work of listing consumers too.
    Streams,
    Consumers,
    /// Streams, consumers and their configurations, which double the size of the reply.
    Configurations,
}

/// Whether `RAFTZ` is available and needed to count the voters on a server. Before 2.15, a Raft group can
/// keep a voter that `JSZ` does not list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RaftzSupport {
    /// The server (2.15 or later) leaves no voters behind that `JSZ` doesn't list, but may have inherited
    /// some from an older version.
    Optional,
    /// The server is older than 2.10.26 and has no `RAFTZ`.
    Absent,
    Needed,
}

/// A server to which snapshot requests are sent.
#[derive(Clone, Debug)]
pub(crate) struct TargetServer {
    pub(crate) peer: PeerId,
    pub(crate) name: Name,
    /// The server ID that replies must carry, because the request's `server_name` filter can match other
    /// servers too.
    pub(crate) run: Name,
    pub(crate) cluster: Name,
    /// The key of the server's meta group.
    pub(crate) group: Name,
    pub(crate) domain: Name,
    pub(crate) version: Name,
    /// The server's stream and consumer counts in the last epoch.
    pub(crate) totals: Option<(u64, u64)>,
    /// How many accounts had JetStream enabled on the server in the last epoch.
    pub(crate) accounts: Option<u64>,
}

impl TargetServer {
    /// Returns the responding peers of a group.
    pub(crate) fn all_of(group: &GroupView) -> Vec<Self> {
        let answering = group.peers.iter().filter(|peer| peer.answer == Answer::Member && !peer.outsider);
        let targets = answering.filter_map(|peer| {
            Some(Self {
                peer: peer.id,
                name: peer.name.clone()?,
                run: peer.server_id.clone(),
                cluster: peer.cluster.clone(),
                group: group.key.clone(),
                domain: group.domain.clone(),
                version: peer.load.as_ref().map(|load| load.version.clone()).unwrap_or_default(),
                totals: Self::totals_of(peer),
                accounts: Self::accounts_of(peer),
            })
        });
        targets.collect()
    }

    /// Returns the numbers of streams and consumers that a peer reports in this epoch.
    pub(crate) fn totals_of(peer: &PeerView) -> Option<(u64, u64)> {
        let usage = peer.load.as_ref()?.usage;
        usage.streams.get().zip(usage.consumers.get())
    }

    pub(crate) fn accounts_of(peer: &PeerView) -> Option<u64> {
        peer.load.as_ref()?.usage.accounts.get()
    }

    pub(super) fn did_not_list(&self, why: String) -> Why {
        Why::about(format!("{} did not list its streams", self.name), why)
    }

    pub(crate) fn raftz(&self) -> RaftzSupport {
        match self.version.as_str() {
            text if !version::keeps_stale_voters(text) => RaftzSupport::Optional,
            text if version::has_raftz(text) => RaftzSupport::Needed,
            _ => RaftzSupport::Absent,
        }
    }

    /// Whether the server's compressed list of assets may be larger than `bytes`.
    pub(crate) fn may_exceed(&self, bytes: usize) -> bool {
        let ((reserve, each), (streams, consumers)) = (LIST_BYTES, self.totals.unwrap_or_default());
        streams.saturating_add(consumers).saturating_mul(each).saturating_add(reserve) > bytes as u64
    }

    /// Whether the server's lists have only some tens of kilobytes before compression.
    pub(crate) fn has_short_lists(&self) -> bool {
        let Some(((streams, consumers), accounts)) = self.totals.zip(self.accounts) else { return false };
        streams.saturating_add(consumers).saturating_add(accounts) <= SHORT_LIST_MAX
    }

    /// Returns the `PING.JSZ` payload that asks this server to list its assets. The broadcast subject is used
    /// with a name filter, because the per-server subject would need another permission.
    pub(crate) fn list_request(&self, detail: ListDetail) -> String {
        let listed = if detail == ListDetail::Accounts { "accounts" } else { "streams" };
        self.addressed(json!({
            listed: true,
            "consumer": detail >= ListDetail::Consumers,
            "config": detail == ListDetail::Configurations,
            // The limit counts accounts and defaults to 1,024. Pagination skips some accounts on 2.10.25.
            "limit": 1_000_000,
        }))
    }

    /// Returns the `JSZ` payload that requests the message counts of one account's streams, or of all streams
    /// if `account` is `None`.
    pub(crate) fn sample_request(&self, account: Option<&str>, detail: ListDetail) -> String {
        let Some(account) = account else { return self.list_request(detail) };
        let consumer = detail >= ListDetail::Consumers;
        self.addressed(json!({"account": account, "streams": true, "consumer": consumer}))
    }

    /// Returns the payload for `PING.RAFTZ`.
    pub(crate) fn voters_request(&self, account: &str) -> String {
        self.addressed(json!({"account": account}))
    }

    pub(crate) fn meta_node_request(&self) -> String {
        self.addressed(json!({"group": META_GROUP}))
    }

    /// Returns the `HEALTHZ` payload for one stream; `None` if the check could modify this server.
    pub(crate) fn health_request(&self, key: &AssetKey, is_replicated: bool) -> Option<String> {
        version::healthz_is_read_only(self.version.as_str(), is_replicated)
            .then(|| json!({"account": key.account, "stream": key.stream}).to_string())
    }

    /// Whether this server's `HEALTHZ` reports a leader as healthy despite a write error. Only `RAFTZ` then
    /// shows the error.
    pub(crate) fn hides_write_errors(&self) -> bool {
        !version::healthz_names_write_errors(self.version.as_str())
    }

    fn addressed(&self, mut request: Value) -> String {
        // `server_name` matches substrings if `exact_match` is false or the server doesn't support that
        // option.
        request["server_name"] = json!(self.name.as_str().split('…').next());
        request["exact_match"] = json!(!self.name.may_be_truncated());
        request["domain"] = json!(if self.domain.may_be_truncated() { "" } else { self.domain.as_str() });
        request.to_string()
    }
}

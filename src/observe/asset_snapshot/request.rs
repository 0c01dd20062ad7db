//! Which servers are asked for a snapshot, and what each of them can be asked without harm.

use serde_json::{Value, json};

use super::AssetKey;
use crate::base::name::{Name, PeerId};
use crate::observe::view::{Answer, GroupView, PeerView};
use crate::observe::wire::version;

/// The most that a list needs when it is compressed, in bytes: a reserve for large configurations, and each
/// replica. With random names and ordinary configurations, 57 to 83 were measured.
const LIST_BYTES: (u64, u64) = (256 << 10, 200);

/// How much the servers are asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ListDetail {
    /// Streams only, which costs a server a third or less.
    Streams,
    Consumers,
    /// Also the configurations, which doubles the reply.
    Configurations,
}

/// What `RAFTZ` is worth on a server. Before 2.15, a Raft group can keep a voter that `JSZ` does not list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RaftzSupport {
    /// It keeps no such voters, but may have inherited them.
    Optional,
    /// It is older than 2.10.26.
    Absent,
    Needed,
}

/// A server to ask.
#[derive(Clone, Debug)]
pub(crate) struct TargetServer {
    pub(crate) peer: PeerId,
    pub(crate) name: Name,
    /// The id of the run that must answer. Other servers may match the name, too.
    pub(crate) run: Name,
    pub(crate) cluster: Name,
    /// The key of its meta group.
    pub(crate) group: Name,
    domain: Name,
    pub(super) version: Name,
    /// Its numbers of streams and consumers in the epoch.
    pub(crate) totals: Option<(u64, u64)>,
}

impl TargetServer {
    /// Returns the members of a group that answer.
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
            })
        });
        targets.collect()
    }

    /// Returns the numbers of streams and consumers that a peer reports in this epoch.
    pub(crate) fn totals_of(peer: &PeerView) -> Option<(u64, u64)> {
        let usage = peer.load.as_ref()?.usage;
        usage.streams.get().zip(usage.consumers.get())
    }

    pub(crate) fn raftz(&self) -> RaftzSupport {
        match self.version.as_str() {
            text if !version::keeps_stale_voters(text) => RaftzSupport::Optional,
            text if version::has_raftz(text) => RaftzSupport::Needed,
            _ => RaftzSupport::Absent,
        }
    }

    /// Whether its list may be larger than this when it is compressed.
    pub(crate) fn may_exceed(&self, bytes: usize) -> bool {
        let ((reserve, each), (streams, consumers)) = (LIST_BYTES, self.totals.unwrap_or_default());
        streams.saturating_add(consumers).saturating_mul(each).saturating_add(reserve) > bytes as u64
    }

    /// Returns the payload for `PING.JSZ`. The server's own subject would need another permission.
    pub(crate) fn list_request(&self, detail: ListDetail) -> String {
        self.addressed(json!({
            "streams": true,
            "consumer": detail >= ListDetail::Consumers,
            "config": detail == ListDetail::Configurations,
            // It counts accounts, 1,024 by default. Paging loses some on 2.10.25.
            "limit": 1_000_000,
        }))
    }

    /// Returns the payload for a sample of the streams of one account, or of all.
    pub(crate) fn sample_request(&self, account: Option<&str>, detail: ListDetail) -> String {
        let consumer = detail >= ListDetail::Consumers;
        match account {
            Some(account) => {
                self.addressed(json!({"account": account, "streams": true, "consumer": consumer}))
            }
            None => self.list_request(detail),
        }
    }

    /// Returns the payload for `PING.RAFTZ`.
    pub(crate) fn voters_request(&self, account: &str) -> String {
        self.addressed(json!({"account": account}))
    }

    /// Returns the payload for its `HEALTHZ` about one stream; `None` if that could change the server.
    pub(crate) fn health_request(&self, key: &AssetKey, is_replicated: bool) -> Option<String> {
        version::healthz_is_read_only(self.version.as_str(), is_replicated)
            .then(|| json!({"account": key.account, "stream": key.stream}).to_string())
    }

    /// Whether its `HEALTHZ` passes a leader that cannot write, which only `RAFTZ` then shows.
    pub(crate) fn hides_write_errors(&self) -> bool {
        !version::healthz_names_write_errors(self.version.as_str())
    }

    fn addressed(&self, mut request: Value) -> String {
        // Without `exact_match`, and on servers that do not know it, any part of a name matches.
        request["server_name"] = json!(self.name.as_str().split('…').next());
        request["exact_match"] = json!(!self.name.may_be_truncated());
        request["domain"] = json!(if self.domain.may_be_truncated() { "" } else { self.domain.as_str() });
        request.to_string()
    }
}

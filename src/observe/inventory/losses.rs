//! Detects streams that have lost messages, such as an R1 memory stream that comes back empty after a restart
//! but otherwise looks healthy.

mod by_stream;
mod consumers;
mod continuity;
mod orphans;
mod records;
mod total;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) use consumers::ConsumersAhead;
pub(crate) use continuity::ProcessContinuity;
pub(crate) use orphans::{OrphanSearch, OrphanedStreams};
pub(crate) use records::{EmptiedReplica, Hosting, StreamRecords};
pub(crate) use total::{SurvivorSearch, TotalLoss};

use crate::base::name::{Name, PeerId};
use crate::base::text::printable;
use crate::observe::asset_snapshot::{AccountNames, AssetKey};
use crate::observe::replication::{JudgedAsset, ReplicaState, quorum};

/// How many streams of one loss are remembered by name.
const NAMED_MAX: usize = 100;

/// The streams that one inventory refresh found to have lost messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MessageLoss {
    pub(crate) found_ns: i64,
    pub(crate) streams: u64,
    pub(crate) named: Vec<LostStream>,
    /// The IDs of the running servers that host the affected streams.
    pub(crate) runs: BTreeSet<Name>,
    /// The peers that held the streams before the loss; `None` if that is unknown for any of the streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) former_hosts: Option<BTreeSet<PeerId>>,
    /// The former hosts that had restarted when the loss was found.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) restarted: BTreeSet<PeerId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostStream {
    pub(crate) label: StreamLabel,
    /// The ID of the account; `None` if a release before 0.4.0 found the loss.
    #[serde(default)]
    pub(crate) account: Option<Arc<str>>,
    /// The stream's last sequence before and after the loss; `None` if the stream vanished without evidence
    /// that it was deleted.
    pub(crate) sequences: Option<(u64, u64)>,
    /// Whether the stream disappeared while all servers were down.
    #[serde(default)]
    pub(crate) in_full_restart: bool,
    /// Whether the stream disappeared after its servers had started, and no stream has shown since that they
    /// still have their meta log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_orphan: bool,
    /// Whether the stream has file storage, and is proven to have lost messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) in_files: bool,
    /// Whether the stream disappeared together with its account.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lost_its_account: bool,
    /// Whether no server has taken the stream over since its own was removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lost_its_server: bool,
    /// Whether the stream disappeared after the meta log had gone backwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lost_with_log: bool,
}

/// The printable names of a stream and of its account, which the inventory forgets with the account's last stream.
/// They are stored as `ACCOUNT/STREAM`, in which only the account can contain a slash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct StreamLabel {
    pub(crate) account: String,
    pub(crate) stream: String,
}

impl From<String> for StreamLabel {
    fn from(stored: String) -> Self {
        let (account, stream) = stored.rsplit_once('/').unwrap_or(("", &stored));
        Self { account: account.to_owned(), stream: stream.to_owned() }
    }
}

impl From<StreamLabel> for String {
    fn from(label: StreamLabel) -> Self {
        format!("{}/{}", label.account, label.stream)
    }
}

impl LostStream {
    /// Returns the display name, as `ACCOUNT/STREAM`.
    pub(crate) fn name(&self) -> String {
        self.label.clone().into()
    }

    pub(super) fn new(key: &AssetKey, accounts: &AccountNames, sequences: Option<(u64, u64)>) -> Self {
        let account = Some(key.account.clone());
        let account_name = accounts.get(&key.account).map_or(&*key.account, String::as_str);
        let label =
            StreamLabel { account: printable(account_name).into(), stream: printable(&key.stream).into() };
        Self { label, account, sequences, ..Self::default() }
    }

    /// Whether data is gone that was meant to last, and hardly because somebody deleted it.
    pub(crate) fn is_critical(&self) -> bool {
        self.in_files || self.lost_its_server || self.lost_with_log
    }
}

impl MessageLoss {
    /// Adds a stream. `former_hosts` is empty if they are unknown.
    pub(super) fn add(
        &mut self,
        stream: LostStream,
        runs: impl Iterator<Item = Name>,
        former_hosts: &BTreeSet<PeerId>,
    ) {
        let known = if self.streams == 0 { Some(BTreeSet::new()) } else { self.former_hosts.take() };
        self.former_hosts = known.filter(|_| !former_hosts.is_empty()).map(|known| &known | former_hosts);
        self.streams += 1;
        self.runs.extend(runs);
        if self.named.len() < NAMED_MAX {
            self.named.push(stream);
        } else if stream.was_orphan && !self.has_orphans() {
            // Only a named stream shows that the loss is critical.
            self.named[0] = stream;
        } else if stream.is_critical() && !self.is_critical() {
            self.named[1] = stream;
        }
    }

    pub(crate) fn is_critical(&self) -> bool {
        self.named.iter().any(LostStream::is_critical)
    }

    pub(crate) fn has_orphans(&self) -> bool {
        self.named.iter().any(|stream| stream.was_orphan)
    }

    pub(super) fn names(&self, label: &StreamLabel) -> bool {
        self.named.iter().any(|stream| stream.label == *label)
    }
}

/// Whether a stream has a leader, and a quorum of its replicas can vote. The leader then decides which messages the
/// stream has, even if a replica that is offline holds more.
fn has_working_quorum(stream: &JudgedAsset<'_>) -> bool {
    stream.has_leader && stream.members(ReplicaState::votes).count() >= quorum(stream.replicas.len())
}

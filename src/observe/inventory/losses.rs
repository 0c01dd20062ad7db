//! Detects streams that have lost messages, such as an R1 memory stream that comes back empty after a restart
//! but otherwise looks healthy.
//!
//! Expiry, purges and acknowledgements never lower a stream's last sequence. The inventory therefore
//! remembers that sequence, and treats a decrease as a loss.

mod consumers;
mod continuity;
mod orphans;
mod total;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) use consumers::ConsumersAhead;
pub(crate) use continuity::ProcessContinuity;
pub(crate) use orphans::{OrphanSearch, Orphans};
pub(crate) use total::{SurvivorSearch, TotalLoss};

use super::CLOCK_MARGIN;
use crate::base::name::Name;
use crate::base::stamp::between;
use crate::observe::asset_snapshot::{AccountNames, AssetKey};
use crate::observe::replication::{JudgedAsset, ReplicaState, quorum};

/// How many streams of one loss are remembered by name.
const NAMED_MAX: usize = 100;
/// How long after it was last seen a vanished stream's sequence is kept, in milliseconds.
const VANISHED_KEPT_MS: i64 = 7 * 86_400_000;

/// The last sequences of the streams that have had a message, by account and stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StreamSequences(BTreeMap<Arc<str>, BTreeMap<Arc<str>, ObservedSequence>>);

/// A stream's last sequence, the server time at which it was seen (in milliseconds), and whether the last
/// refresh saw a lower sequence.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct ObservedSequence(u64, i64, bool);

/// What has happened to a stream's servers since the last refresh. It decides how far the stream's creation time can
/// tell a loss from a stream that was deleted and created again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hosting {
    /// The stream was healthy, and the same servers have kept running.
    Unbroken,
    /// One of its servers has restarted.
    Restarted,
    /// Its only server has just restarted with a version that empties a stream whose creation time has changed.
    RestartedUnsafely,
    /// The stream is new, has moved, or was missing or unhealthy.
    Other,
}

/// The streams that one inventory refresh found to have lost messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MessageLoss {
    pub(crate) found_ns: i64,
    pub(crate) streams: u64,
    pub(crate) named: Vec<LostStream>,
    /// The IDs of the running servers that host the affected streams.
    pub(crate) runs: BTreeSet<Name>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostStream {
    /// The display name, as `ACCOUNT/STREAM`.
    pub(crate) label: String,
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
}

impl LostStream {
    pub(super) fn new(key: &AssetKey, accounts: &AccountNames, sequences: Option<(u64, u64)>) -> Self {
        let account = Some(key.account.clone());
        Self { label: key.label(accounts), account, sequences, ..Self::default() }
    }
}

impl MessageLoss {
    pub(super) fn add(&mut self, stream: LostStream, runs: impl Iterator<Item = Name>) {
        self.streams += 1;
        self.runs.extend(runs);
        if self.named.len() < NAMED_MAX {
            self.named.push(stream);
        } else if stream.was_orphan && !self.has_orphans() {
            // Only a named stream shows that the loss is critical.
            self.named[0] = stream;
        } else if stream.in_files && !self.has_file_streams() {
            self.named[1] = stream;
        }
    }

    pub(crate) fn has_file_streams(&self) -> bool {
        self.named.iter().any(|stream| stream.in_files)
    }

    /// Whether a file stream has lost all its messages, and this server hosts one of the affected streams.
    pub(super) fn has_emptied(&self, run: &Name) -> bool {
        let is_emptied = |it: &LostStream| it.in_files && it.sequences.is_some_and(|(_, after)| after == 0);
        self.runs.contains(run) && self.named.iter().any(is_emptied)
    }

    pub(crate) fn has_orphans(&self) -> bool {
        self.named.iter().any(|stream| stream.was_orphan)
    }

    pub(super) fn names(&self, label: &str) -> bool {
        self.named.iter().any(|stream| stream.label == label)
    }
}

impl ObservedSequence {
    fn seen_ns(self) -> i64 {
        self.1.saturating_mul(1_000_000)
    }

    /// Returns the sequence to which the stream has fallen since this observation, if it has.
    fn fallen_to(self, stream: &JudgedAsset<'_>) -> Option<u64> {
        // A busy stream can pass its old sequence before the next refresh. Its oldest message then has a sequence
        // that was already taken at this observation, but was stored later.
        let reuses_sequences = stream.replicas.len() == 1
            && (1..=self.0).contains(&stream.first_sequence)
            && stream.oldest_ns.is_some_and(|oldest_ns| between(self.seen_ns(), oldest_ns) > CLOCK_MARGIN);
        if self.2 && stream.replicas.len() == 1 {
            // The last refresh has seen this R1 stream empty.
            Some(0)
        } else if stream.sequence < self.0 {
            Some(stream.sequence)
        } else {
            reuses_sequences.then(|| stream.first_sequence - 1)
        }
    }

    /// Whether a stream whose sequence has fallen was deleted and created again since this observation.
    fn was_replaced_by(self, stream: &JudgedAsset<'_>, hosting: Hosting) -> bool {
        let Self(earlier, seen_ms, was_lower) = self;
        match hosting {
            Hosting::RestartedUnsafely => false,
            // Running servers hardly ever lose messages, so take only a lower sequence for a loss, and allow for the
            // meta leader's clock, which sets the creation time.
            Hosting::Unbroken if !was_lower => {
                stream.sequence >= earlier || between(stream.created_ns, self.seen_ns()) < CLOCK_MARGIN
            }
            Hosting::Unbroken | Hosting::Restarted | Hosting::Other => {
                stream.created_ns / 1_000_000 > seen_ms
            }
        }
    }
}

impl StreamSequences {
    fn get(&self, key: &AssetKey) -> Option<ObservedSequence> {
        self.0.get(&key.account)?.get(&key.stream).copied()
    }

    pub(super) fn last(&self, key: &AssetKey) -> Option<u64> {
        self.get(key).map(|observed| observed.0)
    }

    fn set(&mut self, key: &AssetKey, observed: ObservedSequence) {
        if observed.0 > 0 {
            self.0.entry(key.account.clone()).or_default().insert(key.stream.clone(), observed);
        }
    }

    /// Carries over the previous sequence of a stream that this inventory refresh cannot evaluate.
    pub(super) fn keep(&mut self, key: &AssetKey, before: &Self) {
        let ObservedSequence(sequence, seen_ms, _) = before.get(key).unwrap_or_default();
        self.set(key, ObservedSequence(sequence, seen_ms, false));
    }

    /// Carries over the sequences of the streams that vanished with their servers, because they may return empty.
    pub(super) fn keep_vanished(
        &mut self,
        before: &Self,
        now_ns: i64,
        has_vanished: impl Fn(&AssetKey) -> bool,
    ) {
        for (account, streams) in &before.0 {
            for (stream, ObservedSequence(_, seen_ms, _)) in streams {
                let key = AssetKey { account: account.clone(), stream: stream.clone(), consumer: None };
                if (now_ns / 1_000_000).saturating_sub(*seen_ms) < VANISHED_KEPT_MS && has_vanished(&key) {
                    self.keep(&key, before);
                }
            }
        }
    }

    /// Records a stream's last sequence. Returns the sequences before and after a confirmed message loss. `hosting` is
    /// called only if there may be one, because it is slow. `has_meta_leader` is whether any of its servers has one.
    pub(super) fn follow(
        &mut self,
        stream: &JudgedAsset<'_>,
        before: &Self,
        has_meta_leader: bool,
        hosting: impl Fn() -> Hosting,
    ) -> Option<(u64, u64)> {
        let now = ObservedSequence(held_by_a_quorum(stream), stream.listed_ns / 1_000_000, false);
        // Skip mirrors, which fetch lost messages from their origin again.
        let known = before.get(stream.key).filter(|_| !stream.is_mirror).unwrap_or_default();
        let ObservedSequence(earlier, seen_ms, was_lower) = known;
        let Some(lower) = known.fallen_to(stream).filter(|_| !known.was_replaced_by(stream, hosting()))
        else {
            let is_same = earlier <= stream.sequence && !before.was_recreated(stream);
            self.set(
                stream.key,
                ObservedSequence(now.0.max(if is_same { earlier } else { 0 }), now.1, false),
            );
            return None;
        };
        // Confirm a loss only if all replicas are working, because an offline replica may still have the
        // messages. For a replicated stream, two refreshes must also show the lower sequence, because
        // replaying the Raft log can restore messages.
        let is_settled = is_settled(stream);
        // A server that is killed just after a deletion creates the stream again from its meta log, and applies the
        // deletion only once it has a meta leader (measured on 2.12.8). That must not page.
        let may_be_deleted =
            !stream.in_memory && stream.sequence == 0 && hosting() != Hosting::RestartedUnsafely;
        let is_confirmed = if may_be_deleted {
            was_lower && has_meta_leader
        } else {
            was_lower || stream.replicas.len() == 1
        };
        let is_lost = is_settled && is_confirmed;
        self.set(stream.key, if is_lost { now } else { ObservedSequence(earlier, seen_ms, is_settled) });
        is_lost.then_some((earlier, lower))
    }

    /// Whether the stream was created after an earlier stream with the same name was last seen with messages.
    pub(super) fn was_recreated(&self, stream: &JudgedAsset<'_>) -> bool {
        self.before_recreation(stream).is_some()
    }

    /// Returns the last sequence that was seen under the stream's name before its creation time.
    pub(super) fn before_recreation(&self, stream: &JudgedAsset<'_>) -> Option<u64> {
        let ObservedSequence(sequence, seen_ms, _) = self.get(stream.key)?;
        (stream.created_ns / 1_000_000 > seen_ms).then_some(sequence)
    }

    /// Whether the stream has an unconfirmed loss: its last sequence is lower than the one recorded here.
    pub(super) fn are_ahead_of(&self, stream: &JudgedAsset<'_>) -> bool {
        self.get(stream.key).is_some_and(|observed| observed.0 > stream.sequence)
    }

    /// Whether any stream's sequence has been seen to drop once, so that the next refresh must confirm the
    /// loss.
    pub(super) fn has_unconfirmed_loss(&self) -> bool {
        self.0.values().flat_map(BTreeMap::values).any(|observed| observed.2)
    }
}

/// Whether a stream has a leader, and every replica can vote.
fn is_settled(stream: &JudgedAsset<'_>) -> bool {
    stream.has_leader && stream.members(|state| !ReplicaState::votes(state)).next().is_none()
}

/// Returns the last sequence that a quorum of replicas has reached. The highest sequence would be unreliable:
/// if a stream was recreated while a server was down, that server briefly reports the old stream when it
/// returns.
fn held_by_a_quorum(stream: &JudgedAsset<'_>) -> u64 {
    let mut sequences: Vec<u64> = stream.replicas.values().map(|replica| replica.sequence).collect();
    sequences.sort_unstable();
    sequences.iter().rev().nth(quorum(sequences.len()) - 1).copied().unwrap_or(0)
}

//! Consumers that are ahead of their stream. A consumer keeps its position when its stream loses its last
//! messages, and then skips the new messages that reuse those sequences. Such a consumer reveals the loss
//! even if we never saw the stream before it happened.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::by_stream::ByStream;
use super::has_working_quorum;
use crate::observe::asset_snapshot::{Asset, AssetKey, AssetSnapshot};
use crate::observe::replication::JudgedAsset;

/// The streams that have a consumer ahead of them, by account and stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ConsumersAhead(ByStream<StreamBehindConsumer>);

/// A stream that has a consumer ahead of it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StreamBehindConsumer {
    pub(crate) last_sequence: u64,
    /// The last delivered stream sequence of each consumer that is ahead.
    pub(crate) consumers: BTreeMap<Arc<str>, u64>,
    /// Whether the stream's message loss is confirmed. That takes two inventory refreshes for a replicated
    /// stream, because replaying the Raft log can restore the messages.
    pub(crate) is_confirmed: bool,
}

impl ConsumersAhead {
    /// Whether any consumer appears to be ahead of its stream. This needs a second snapshot to confirm,
    /// because a server reads a stream before its consumers, and a message can arrive in between.
    pub(crate) fn are_suspected(snapshot: &AssetSnapshot) -> bool {
        let is_ahead = |(key, consumer): (&AssetKey, &Asset)| {
            consumer.delivered.is_some_and(|delivered| {
                last_sequence(snapshot, &key.stream()).is_some_and(|last| delivered > last)
            })
        };
        snapshot.assets.iter().any(is_ahead)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (AssetKey, &StreamBehindConsumer)> {
        self.0.iter()
    }

    /// Keeps the previous inventory's confirmed record of the consumers that are ahead of a stream. Used when
    /// the stream cannot be evaluated now.
    pub(crate) fn keep(&mut self, key: &AssetKey, before: &Self) {
        if let Some(behind) = before.0.get(key).filter(|it| it.is_confirmed) {
            self.0.insert(key, behind.clone());
        }
    }

    /// Records the consumers that, in the first snapshot, had delivered more than the stream's last sequence
    /// in either snapshot. Returns the highest delivered sequence if this newly confirms a message loss.
    pub(crate) fn follow(
        &mut self,
        stream: &JudgedAsset<'_>,
        [first, later]: [&AssetSnapshot; 2],
        before: &Self,
    ) -> Option<u64> {
        let key = stream.key;
        let sequences = last_sequence(first, key).zip(last_sequence(later, key));
        let Some((one, other)) = sequences.filter(|_| has_working_quorum(stream) && stream.change.is_none())
        else {
            self.keep(key, before);
            return None;
        };
        let last_sequence = one.max(other);
        // A stream's consumers sort directly after the stream.
        let own = first.assets.range(key..).skip(1).map_while(|(key, it)| Some((key.consumer.as_ref()?, it)));
        let ahead = own.filter_map(|(name, consumer)| {
            Some((name.clone(), consumer.delivered.filter(|delivered| *delivered > last_sequence)?))
        });
        let consumers: BTreeMap<_, _> = ahead.collect();
        let highest = *consumers.values().max()?;
        let earlier = before.0.get(key);
        let is_confirmed = earlier.is_some() || stream.replicas.len() == 1;
        self.0.insert(key, StreamBehindConsumer { last_sequence, consumers, is_confirmed });
        (is_confirmed && !earlier.is_some_and(|it| it.is_confirmed)).then_some(highest)
    }

    /// Whether this stream has a suspected message loss that the next inventory refresh must confirm.
    pub(crate) fn is_unconfirmed(&self, key: &AssetKey) -> bool {
        self.0.get(key).is_some_and(|it| !it.is_confirmed)
    }

    pub(crate) fn has_unconfirmed_loss(&self) -> bool {
        self.iter().any(|(_, it)| !it.is_confirmed)
    }
}

/// Returns the highest last sequence among a stream's replicas. Returns `None` for a mirror, because it
/// fetches lost messages from its origin again, so its consumers skip nothing.
fn last_sequence(snapshot: &AssetSnapshot, stream: &AssetKey) -> Option<u64> {
    let stream = snapshot.assets.get(stream).filter(|stream| !stream.settings.is_mirror)?;
    stream.replicas.iter().map(|replica| replica.sequence).max()
}

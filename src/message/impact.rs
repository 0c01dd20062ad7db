//! What a fault does to the streams and consumers, and how far a recovered peer has caught up.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::text::printable;

/// The streams and durable consumers of a meta group that are unavailable or degraded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AssetImpact {
    /// How many streams are affected.
    pub streams: ImpactCounts,
    /// How many consumers are affected.
    pub consumers: ImpactCounts,
    /// Whether the streams and consumers of every peer are known. If not, more may be affected. That
    /// happens if a peer has never listed its streams, or went offline after their number changed and
    /// before it listed them again.
    pub complete: bool,
    /// The age of the oldest part of the inventory, in milliseconds.
    pub age_ms: u64,
    /// Up to five of the affected streams and consumers. Unavailable ones, streams, and those with more
    /// replicas come first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub worst: Vec<AffectedAsset>,
    /// Whether Raft groups may have more voters than replicas, because `RAFTZ` was unavailable on servers
    /// older than 2.15.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub voters_unchecked: bool,
}

/// Numbers of affected streams or consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AssetCounts")]
#[non_exhaustive]
pub struct ImpactCounts {
    /// How many have no quorum or no leader.
    pub unavailable: u64,
    /// How many are degraded: they work, but a replica is broken, or the next failure would leave them
    /// without a quorum in sync.
    pub no_margin: u64,
}

/// A stream or consumer that is unavailable or degraded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HurtAsset")]
#[non_exhaustive]
pub struct AffectedAsset {
    /// The account ID: its name, or its public key in operator mode.
    pub account: String,
    /// The name of the account, if that is not its ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account_name: Option<String>,
    /// The stream.
    pub stream: String,
    /// The consumer; absent for the stream itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer: Option<String>,
    /// The number of replicas.
    pub replicas: u64,
    /// The number of replicas that are online.
    pub online: u64,
    /// Whether the stream or consumer is unavailable or degraded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<Availability>,
    /// What is wrong with the stream or consumer besides offline servers, such as `s3 is behind`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl AffectedAsset {
    /// Whether the asset has no quorum or no leader. Otherwise it is degraded.
    pub fn is_unavailable(&self) -> bool {
        // Events up to 0.2.0 have no `state`, and only a lost quorum makes an asset unavailable there.
        self.state.map_or(self.online <= self.replicas / 2, |state| state == Availability::Unavailable)
    }
}

/// Prints `APP/ORDERS/worker`, with unprintable characters escaped. Slashes can separate the parts because
/// servers allow no slash in the name of a stream or a consumer.
impl fmt::Display for AffectedAsset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let account = self.account_name.as_ref().unwrap_or(&self.account);
        write!(f, "{}/{}", printable(account), printable(&self.stream))?;
        self.consumer.iter().try_for_each(|consumer| write!(f, "/{}", printable(consumer)))
    }
}

/// How a failure affects an asset, from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "Harm")]
#[non_exhaustive]
pub enum Availability {
    /// The asset has no quorum or no leader.
    Unavailable,
    /// The asset works, but either a replica is broken, or one more failure would leave too few in-sync
    /// replicas for a quorum.
    #[serde(other)]
    Degraded,
}

/// How far the stream replicas of a peer are behind the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CatchUp {
    /// The name of the peer.
    pub peer: String,
    /// `caught_up` if each replica has everything that the most advanced one had a moment earlier,
    /// `catching_up` if some are behind, and `stalled` if none of those has made progress for 3 minutes,
    /// which raises META_106. The state is `unknown` if the peer has not listed its streams since it
    /// returned, too few other peers have listed theirs, or it is missing data that it is not catching up
    /// on.
    #[schemars(with = "String")]
    pub state: CatchUpState,
    /// How many of the peer's streams are behind.
    pub streams: u64,
    /// How many messages the peer's replicas are behind in total.
    pub messages: u64,
    /// The progress, in percent of the largest backlog that was measured.
    pub percent: u64,
    /// How long none of the lagging streams has made progress, in milliseconds.
    pub stalled_ms: u64,
    /// The number of streams for which the peer has no complete replica and is not catching up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacking: Option<u64>,
    /// Whether a stream on the peer has lost messages. META_109 reports the details.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost_messages: bool,
    /// A short description of the streams that lost messages, such as `APP/LOGS and 2 more`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_streams: Option<String>,
}

/// Whether the replicas of a peer are still behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CatchUpState {
    /// No replica is behind.
    CaughtUp,
    /// Some replicas are behind, and are making progress.
    CatchingUp,
    /// Some replicas are behind, and have made no progress for minutes.
    Stalled,
    /// The state is unknown, or is a value from a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

//! Detects a replica that holds other messages than the rest under the same sequences, so that its counts are equal.
//!
//! That happens when a standalone server's store becomes a replica. A message's timestamp is replicated with it, so
//! healthy replicas that start at the same sequence agree on `first_ts`. They can differ in `last_ts`, because each
//! server dates a skipped sequence itself.

use std::collections::BTreeSet;

use crate::base::name::PeerId;
use crate::observe::asset_snapshot::{Asset, Replica};

/// Returns the replicas whose first message is not the stream's in either snapshot.
pub(super) fn replicas(before: &Asset, asset: &Asset) -> BTreeSet<PeerId> {
    let is_foreign_in =
        |stream: &Asset, peer| stream.replica(peer).is_some_and(|own| is_foreign(stream, own));
    let servers = asset.replicas.iter().map(|own| own.server);
    servers.filter(|peer| is_foreign_in(asset, *peer) && is_foreign_in(before, *peer)).collect()
}

/// The stream's first message is the one that most replicas have. In a tie it is the newer one, because the foreign
/// store existed before the stream.
fn is_foreign(stream: &Asset, own: &Replica) -> bool {
    let is_dated = |replica: &Replica| replica.first_ns > 0 && replica.has_common_first_ns;
    let comparable = || stream.replicas.iter().filter(|it| it.first == own.first && is_dated(it));
    let rank = |of: &Replica| (comparable().filter(|it| it.first_ns == of.first_ns).count(), of.first_ns);
    is_dated(own) && comparable().any(|other| other.first_ns != own.first_ns && rank(other) > rank(own))
}

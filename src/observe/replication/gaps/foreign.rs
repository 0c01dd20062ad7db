//! Detects a replica that holds other messages than the rest under the same sequences, so that its counts are equal.
//!
//! That happens when a standalone server's store becomes a replica. A message's timestamp is replicated with it, so
//! healthy replicas that start at the same sequence agree on `first_ts`. They can differ in `last_ts`, because each
//! server dates a skipped sequence itself.
//!
//! It also happens when a power cut or a restore sets the leader back, but not a follower. The leader then gives new
//! messages the sequences that this *outdated* follower already holds, which shows only until it has caught up.

use std::collections::BTreeSet;

use crate::base::name::PeerId;
use crate::base::rules::CLOCK_MARGIN;
use crate::base::stamp::between;
use crate::observe::asset_snapshot::{Asset, Replica, Retention, StreamSettings};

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

/// Returns the followers that are ahead of their leader, although its last message is newer than theirs.
pub(super) fn outdated<'a>(
    stream: &'a Asset,
    leader: &'a Replica,
    settings: StreamSettings,
) -> impl Iterator<Item = &'a Replica> {
    // These streams skip sequences, so a leader that is applying its log can have a recent `last_ts`.
    let skips = settings.retention == Retention::Interest || settings.is_mirror;
    stream.replicas.iter().filter(move |own| {
        !skips
            && own.sequence > leader.sequence
            && own.last_ns > 0
            && between(own.last_ns, leader.last_ns) > CLOCK_MARGIN
            // A server that was down can briefly list a stream that has since been created again.
            && own.created_ns == leader.created_ns
    })
}

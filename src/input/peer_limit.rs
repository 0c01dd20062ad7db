//! Limits the number of peers in a file. Evaluating a peer takes about 50 times as much memory as its JSON, so the
//! limits on bytes are not enough.

use std::collections::BTreeSet;

use serde_json::value::RawValue;

use crate::base::failure::{Failure, FailureKind};
use crate::base::name::{Name, PeerId};
use crate::observe::wire::{Reply, decode_jsz};

/// The limit on the peers of all meta groups together.
const PEERS_MAX: usize = 100_000;
/// No peer can be listed in fewer bytes than `{"peer":"x"}`.
const PEER_BYTES_MIN: usize = 12;

/// Fails if the file `name` has too many peers.
pub(super) fn check(peers: usize, name: &str) -> Result<(), Failure> {
    if peers <= PEERS_MAX {
        return Ok(());
    }
    let message = format!("{name} has too many peers: the limit is {PEERS_MAX} for all meta groups together");
    Err(Failure::new(FailureKind::Input, message, "split the file by meta group"))
}

/// Like [`check`], for the peers that send or are listed in the replies of one poll.
pub(super) fn check_replies(replies: &[&RawValue], name: &str) -> Result<(), Failure> {
    // Don't decode the replies of an ordinary poll twice.
    if replies.iter().map(|reply| reply.get().len()).sum::<usize>() <= PEERS_MAX * PEER_BYTES_MIN {
        return Ok(());
    }
    let mut peers = BTreeSet::new();
    for reply in replies.iter().filter_map(|reply| decode_jsz(reply.get().as_bytes()).ok()) {
        peers.extend(listed_in(&reply).chain([(reply.server.domain.clone(), reply.server.peer)]));
        check(peers.len(), name)?;
    }
    Ok(())
}

/// Returns the domain and ID of each peer in a reply's peer list.
pub(super) fn listed_in(reply: &Reply) -> impl Iterator<Item = (Name, PeerId)> {
    let rows = reply.jetstream.meta().into_iter().flat_map(|meta| &meta.rows);
    rows.map(|row| (reply.server.domain.clone(), row.peer))
}

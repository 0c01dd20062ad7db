//! The key that identifies a server.

use std::cmp::Ordering;

use crate::base::name::{Name, PeerId};
use crate::observe::wire::Server;

/// The key of a server. It contains the domain, because names repeat from domain to domain (`nats-0` in every
/// Kubernetes cluster). Keys are ordered by domain first, so the servers of a group lie side by side in every
/// list, and merging a group touches little memory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServerKey {
    /// The JetStream domain; empty if there is none.
    pub(crate) domain: Name,
    /// The hash of the server's name.
    pub(crate) peer: PeerId,
}

impl ServerKey {
    /// Returns the key of the server that sent a message.
    pub(crate) fn of(server: &Server) -> Self {
        Self { domain: server.domain.clone(), peer: server.peer }
    }

    /// Compares this key with the key of the server that sent a message.
    #[inline]
    pub(crate) fn compare(&self, server: &Server) -> Ordering {
        (&self.domain, self.peer).cmp(&(&server.domain, server.peer))
    }
}

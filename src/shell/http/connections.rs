//! Limits the number of open HTTP connections.
//!
//! If new connections were rejected at the limit, a client with many idle connections could block health
//! probes and scrapes. The oldest connection is closed instead. Event streams are spared, because they have
//! their own limit.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::AbortHandle;

/// How many connections are served at once. Each needs about 20 kB.
const CONNECTIONS_MAX: usize = 256;

/// Whether a connection is streaming `/events` to a status page.
pub(super) type IsLive = Arc<AtomicBool>;

/// The connections, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Connections {
    open: VecDeque<(AbortHandle, IsLive)>,
}

impl Connections {
    /// Registers the task that serves a new connection. At the limit, closes the oldest connection that isn't
    /// an event stream.
    pub(super) fn add(&mut self, task: AbortHandle, live: IsLive) {
        self.open.retain(|(task, _)| !task.is_finished());
        if self.open.len() >= CONNECTIONS_MAX {
            let idle = self.open.iter().position(|(_, live)| !live.load(Ordering::Relaxed));
            if let Some((task, _)) = self.open.remove(idle.unwrap_or_default()) {
                task.abort();
            }
        }
        self.open.push_back((task, live));
    }
}

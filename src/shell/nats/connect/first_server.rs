//! Takes a watcher back to the first of its servers. Otherwise a rolling restart gathers all sidecars on one
//! server, and none of them can tell in time when that host freezes.

use std::time::Duration;

use async_nats::{Client, ServerAddr};
use tokio::time::{sleep, timeout};

use super::FailoverHandle;
use super::servers::DisconnectReason;

/// How often to look whether the link is away, and for how long its server must have run again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The backoff grows up to this while nothing answers at the address ...
const DOWN_BACKOFF_MAX: Duration = Duration::from_secs(4);
/// ... and up to this while its server is of no use.
const UNFIT_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// What is at the first address.
enum FirstServer {
    Down,
    Unfit,
    Ready,
    /// The connected server, under another address.
    AlreadyConnected,
}

impl FailoverHandle {
    /// Returns to the first configured address whenever its server `is_ready`, given a client of it. Never returns.
    pub(crate) async fn fail_back<F: Future<Output = bool>>(&self, is_ready: impl Fn(Client) -> F) {
        let Some(first_server) = self.state.dialer.config.servers.first() else { return };
        // The connection that is known to be at home, and the time before the next look.
        let (mut at_first_server, mut backoff) = (None, CHECK_INTERVAL);
        loop {
            sleep(backoff).await;
            let generation = self.generation();
            if generation.is_none()
                || generation == at_first_server
                || self.address().as_ref() == Some(first_server)
            {
                backoff = CHECK_INTERVAL;
                continue;
            }
            match self.probe_first_server(first_server, &is_ready).await {
                FirstServer::Down => backoff = (backoff * 2).min(DOWN_BACKOFF_MAX),
                FirstServer::Unfit => backoff = (backoff * 2).min(UNFIT_BACKOFF_MAX),
                FirstServer::AlreadyConnected => at_first_server = generation,
                FirstServer::Ready if self.generation() == generation => {
                    self.leave(DisconnectReason::Failback, Some(first_server.clone())).await;
                    // A load balancer may accept the probe and fail the link, again and again.
                    backoff = (backoff * 2).min(UNFIT_BACKOFF_MAX);
                }
                FirstServer::Ready => {}
            }
        }
    }

    async fn probe_first_server<F: Future<Output = bool>>(
        &self,
        first_server: &ServerAddr,
        is_ready: impl Fn(Client) -> F,
    ) -> FirstServer {
        let dialer = &self.state.dialer;
        let Ok(Ok(there)) = timeout(dialer.config.timeout, dialer.clone().probe(first_server.clone())).await
        else {
            return FirstServer::Down;
        };
        if there.server_info().server_id == self.client.server_info().server_id {
            return FirstServer::AlreadyConnected;
        }
        // Its routes need a moment, and so does a crash right after the start.
        sleep(CHECK_INTERVAL).await;
        if is_ready(there).await { FirstServer::Ready } else { FirstServer::Unfit }
    }
}

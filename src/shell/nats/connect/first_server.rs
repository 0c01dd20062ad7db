//! Failback: reconnects a watcher to its first configured server once that server has recovered. Otherwise a
//! rolling restart would leave all watchers connected to one server, and none of them could alert in time if
//! that host froze.

use std::time::Duration;

use async_nats::{Client, ServerAddr};
use tokio::time::{sleep, timeout};

use super::FailoverHandle;
use super::servers::DisconnectReason;

/// How often to check whether a failback is needed. Also how long the first server must stay up before we
/// return to it.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum pause between failback attempts while the first configured server is unreachable.
const DOWN_BACKOFF_MAX: Duration = Duration::from_secs(4);
/// The maximum pause between failback attempts while the first configured server accepts connections but
/// isn't ready, for example because it is missing routes.
const UNFIT_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The result of probing the first configured address.
enum FirstServer {
    Down,
    Unfit,
    Ready,
    /// The address leads to the server that we are already connected to through a different address.
    AlreadyConnected,
}

impl FailoverHandle {
    /// Fails back to the first configured address whenever a client connected there passes `is_ready`. Never
    /// returns.
    pub(crate) async fn fail_back<F: Future<Output = bool>>(&self, is_ready: impl Fn(Client) -> F) {
        let Some(first_server) = self.state.dialer.config.servers.first() else { return };
        // If we turn out to be connected to the first server through a different address, `at_first_server`
        // remembers that connection, so that we stop probing until the next reconnect.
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
                    // Back off even though the probe succeeded, because a load balancer may repeatedly accept
                    // the probe but fail the reconnect.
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
        if !matches!(timeout(dialer.config.timeout, dialer.identify(first_server)).await, Ok(Ok(_))) {
            return FirstServer::Down;
        }
        // A server that responds but doesn't let us in may be overloaded, so it gets the longer backoff.
        let Ok(Ok(there)) = timeout(dialer.config.timeout, dialer.probe(first_server)).await else {
            return FirstServer::Unfit;
        };
        if there.server_info().server_id == self.client.server_info().server_id {
            return FirstServer::AlreadyConnected;
        }
        // Give the server time to connect its routes, or to crash again if it is in a crash loop.
        sleep(CHECK_INTERVAL).await;
        if is_ready(there).await { FirstServer::Ready } else { FirstServer::Unfit }
    }
}

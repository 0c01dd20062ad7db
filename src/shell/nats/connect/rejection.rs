//! Finds out whether a lost connection is due to rejected credentials, an outage, or both.
//!
//! Reconnects can't distinguish these, because they stop at the first server that responds. One server that
//! rejects our password would then hide that the others are down.

use std::time::Duration;

use async_nats::ServerAddr;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{FailoverHandle, diagnose};
use crate::base::rejection::{Attempt, Rejection};

/// The pause before testing our credentials on all servers again. It is longer than the reconnect backoff,
/// because servers log every authentication failure.
const SURVEY_PAUSE: Duration = Duration::from_secs(10);

impl FailoverHandle {
    /// Returns a receiver for whether the servers reject the credentials. The value is `None` while
    /// connected.
    pub(crate) fn rejection(&self) -> watch::Receiver<Option<Rejection>> {
        self.state.rejection.subscribe()
    }

    /// Keeps [`Self::rejection`] up to date while reconnecting fails. Never returns.
    pub(super) async fn track_rejection(self) {
        loop {
            if self.state.rejection.borrow().is_none() {
                self.state.reconnect_failed.notified().await;
            }
            let is_connected = || self.generation().is_some();
            let found = if is_connected() { None } else { self.survey().await };
            let found = found.filter(|_| !is_connected());
            self.state.rejection.send_if_modified(|known| std::mem::replace(known, found) != found);
            // A reconnect ends the pause, so that the next disconnect is diagnosed without delay.
            tokio::select! {
                () = sleep(SURVEY_PAUSE), if !is_connected() => {}
                () = self.state.reconnected.notified(), if !is_connected() => {}
                else => {}
            }
        }
    }

    /// Tries our credentials once at every known address. If no server accepts them, returns whether all or
    /// some reject them.
    async fn survey(&self) -> Option<Rejection> {
        let (dialer, pool) = (&self.state.dialer, self.state.servers().pool());
        let advertised = self.state.servers().advertised_at_connect.clone();
        // Only these and the configured servers are expected to be up. The pool also contains servers that
        // left the cluster earlier.
        let is_expected = |server: &ServerAddr| {
            let is_same = |other: ServerAddr| other.host() == server.host() && other.port() == server.port();
            dialer.config.servers.contains(server)
                || advertised.iter().any(|address| address.parse().is_ok_and(is_same))
        };
        let attempts = pool.into_iter().map(|server| {
            let is_expected = is_expected(&server);
            async move {
                // Allow one timeout each for the DNS lookup, the `INFO` check and the connection.
                match timeout(dialer.limit * 3, dialer.probe(&server)).await {
                    Ok(Ok(_)) => Attempt::Accepted,
                    Ok(Err(error)) if diagnose::is_rejection(&error) => Attempt::Rejected,
                    Ok(Err(_)) | Err(_) => Attempt::Failed { is_expected },
                }
            }
        });
        Rejection::of(&join_all(attempts.collect::<Vec<_>>()).await)
    }
}

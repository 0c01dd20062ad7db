//! The connection for a watcher's health checks or inventory refreshes.

use tokio::sync::mpsc;

use super::connect::{FailoverHandle, Link, LinkEvent};

/// Opens a new connection for each use, which follows a failover and tests whether the watcher can still connect. The
/// previous one stays open until then, because a server without file descriptors accepts no connection, and its
/// streams are about to fail.
pub(super) struct RenewedLink {
    /// The polling connection, whose server is used.
    observing: FailoverHandle,
    previous: Option<Link>,
}

impl RenewedLink {
    pub(super) fn new(observing: FailoverHandle) -> Self {
        Self { observing, previous: None }
    }

    /// Returns a new connection, or else why there is none, with the previous connection if that is still usable.
    pub(super) async fn renew(&mut self) -> Result<Link, (String, Option<Link>)> {
        let opened = self.observing.open_sibling("inventory").await;
        let server_id = self.observing.client.server_info().server_id;
        let is_usable = |link: &Link| {
            link.failover_handle().address().is_some() && link.client.server_info().server_id == server_id
        };
        let previous = self.previous.take().filter(is_usable);
        opened.map_err(|failure| (failure.to_string(), previous))
    }

    pub(super) fn keep(&mut self, link: Link) {
        self.previous = Some(link);
    }

    /// Waits for the next order. Meanwhile, a kept connection that breaks is closed, so that it doesn't keep trying to
    /// reconnect.
    pub(super) async fn idle_until<T>(&mut self, orders: &mut mpsc::Receiver<T>) -> Option<T> {
        while let Some(link) = &mut self.previous {
            tokio::select! {
                order = orders.recv() => return order,
                event = link.events.recv() => {
                    if let Some(LinkEvent::Disconnected | LinkEvent::LameDuck | LinkEvent::Closed) | None = event {
                        self.previous = None;
                    }
                }
            }
        }
        orders.recv().await
    }
}

//! The connection for a watcher's health checks or inventory refreshes.

use tokio::sync::mpsc;

use super::connect::{FailoverHandle, Link, LinkEvent};
use crate::base::failure::Failure;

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

    /// Opens a new connection, and then closes the previous one.
    pub(super) async fn renew(&mut self) -> Result<Link, Failure> {
        let link = self.observing.open_sibling("inventory").await?;
        self.previous = None;
        Ok(link)
    }

    /// Returns the previous connection, if it is still open. The polling connection may have moved to another server
    /// since, but any server can pass our requests on.
    ///
    /// The last resort is the polling connection itself, because clients can use up the descriptors of a restarted
    /// server before we have opened another. A large reply can delay a poll there, but a failed stream would otherwise
    /// page nobody.
    pub(super) fn fallback(&mut self) -> Option<Link> {
        let is_open = |link: &Link| link.failover_handle().address().is_some();
        self.previous.take().filter(is_open).or_else(|| Some(self.observing.share()).filter(is_open))
    }

    pub(super) fn keep(&mut self, link: Link) {
        self.previous = Some(link);
    }

    /// Waits for the next order. Meanwhile, a kept connection that breaks is closed.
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

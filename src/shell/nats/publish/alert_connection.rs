//! The connection on which events are published: either the polling connection, or a separate one in the
//! subscribers' account.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_nats::Client;
use async_nats::connection::State;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::base::failure::Failure;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{FailoverHandle, Link, LinkEvent, Retry, connect};

/// The retry interval after a configuration error, such as a missing credentials file.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The connection that events are published on.
#[derive(Debug)]
pub(crate) enum AlertConnection {
    /// The connection that is also used for polling.
    Shared(Client),
    /// A separate connection, which connects and reconnects in the background without blocking the watcher.
    Own {
        link: Option<Link>,
        /// Whether [`Self::lend`] has already handed out the client.
        lent: bool,
        inbox_prefix: String,
        /// The task that connects; empty once it is done.
        connecting: JoinSet<Link>,
    },
}

impl AlertConnection {
    /// Starts a separate connection for alerts. During a partition, `majority` holds the IDs of the servers
    /// on the majority side, and the connection fails over to one of them.
    pub(crate) fn following_majority(
        config: ConnectConfig,
        majority: watch::Receiver<BTreeSet<String>>,
    ) -> Self {
        let inbox_prefix = config.inbox_prefix.clone();
        let mut connecting = JoinSet::new();
        connecting.spawn(async move {
            let link = connect_forever(config).await;
            link.spawn(|failover_handle| follow_majority(majority, failover_handle));
            link
        });
        Self::Own { link: None, lent: false, inbox_prefix, connecting }
    }

    /// Whether this is the polling connection, whose connection events are handled by the collector.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(self, Self::Shared(_))
    }

    /// Returns the client while it is connected.
    pub(crate) fn client(&self) -> Option<Client> {
        self.held().filter(|client| client.connection_state() == State::Connected).cloned()
    }

    /// Returns how many connections the client has had.
    pub(crate) fn generation(&self) -> u64 {
        self.held().map_or(0, |client| client.statistics().connects.load(Ordering::Relaxed))
    }

    fn held(&self) -> Option<&Client> {
        match self {
            Self::Shared(client) => Some(client),
            Self::Own { link, .. } => link.as_ref().map(|link| &link.client),
        }
    }

    /// Returns the separate connection's client on the first call after it has connected, and `None` on all
    /// other calls.
    pub(crate) fn lend(&mut self) -> Option<Client> {
        let Self::Own { link: Some(link), lent, .. } = self else { return None };
        (!std::mem::replace(lent, true)).then(|| link.client.clone())
    }

    /// Returns how many connection events the separate alert connection dropped because its queue was full.
    pub(crate) fn dropped(&self) -> u64 {
        let Self::Own { link: Some(link), .. } = self else { return 0 };
        link.state.dropped()
    }

    /// Returns the next connection event of the separate connection, starting with `Connected`. Cancel safe.
    pub(crate) async fn news(&mut self) -> LinkEvent {
        if let Self::Own { link, connecting, .. } = self {
            if let Some(connected) = connecting.join_next().await {
                *link = connected.ok();
            }
            if let Some(link) = link
                && let Some(event) = link.events.recv().await
            {
                return event;
            }
        }
        std::future::pending().await
    }
}

/// Fails over from a server that is outside the responding majority. A partitioned server would accept alerts
/// without delivering them to the subscribers.
async fn follow_majority(mut majority: watch::Receiver<BTreeSet<String>>, failover_handle: FailoverHandle) {
    while majority.changed().await.is_ok() {
        let ids = majority.borrow_and_update().clone();
        if !ids.is_empty() && !ids.contains(&failover_handle.client.server_info().server_id) {
            failover_handle
                .fail_over_if(move |there| std::future::ready(ids.contains(&there.server_info().server_id)))
                .await;
        }
    }
}

/// Retries until connected. Even a missing credentials or TLS file is retried, because the file may appear
/// later.
async fn connect_forever(config: ConnectConfig) -> Link {
    let mut logged: Option<Failure> = None;
    loop {
        match connect(&config, Retry::Forever).await {
            Ok(link) => {
                tracing::info!(server = link.client.server_info().server_name, "connected for alerts");
                return link;
            }
            Err(failure) => {
                if logged.as_ref() != Some(&failure) {
                    let hint = failure.hint();
                    tracing::error!(hint, "no connection for alerts: {failure}; queuing alerts");
                    logged = Some(failure);
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

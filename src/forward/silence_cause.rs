//! The causes of `MetawatchQuiet`: the forwarder has no connection, no watcher is running, or the watcher
//! sees no meta group peer (it is *blind*).

use crate::base::name::first_label;
use crate::base::rejection::Rejection;
use crate::message::Heartbeat;

/// A longer host name is reduced to its first label, to leave room for the rest of the headline.
const HOST_MAX: usize = 32;

/// The state of the connection to NATS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ConnectionStatus {
    #[default]
    Up,
    /// The connection was lost, and no server responds.
    Lost,
    /// No connection has succeeded yet, and no server has rejected the credentials.
    NeverConnected,
    /// Servers respond, but reject the credentials.
    Rejected(Rejection),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SilenceCause {
    /// No heartbeats arrive, while our own connection is in this state.
    NoHeartbeats(ConnectionStatus),
    /// The watcher's user has no permission to poll the servers.
    WatcherDenied,
    /// The servers reject the credentials with which the watcher polls them.
    WatcherRejected(Rejection),
    /// No server responds to the watcher.
    NoResponses,
    /// Servers respond to the watcher, but none of them is a peer of a meta group.
    NoPeers,
}

impl SilenceCause {
    pub(super) fn of_blind(heartbeat: &Heartbeat) -> Self {
        if let Some(rejection) = heartbeat.credentials_rejected {
            return Self::WatcherRejected(rejection);
        }
        match (heartbeat.epoch.ended.as_str(), heartbeat.epoch.heard) {
            ("denied" | "no_responders", _) => Self::WatcherDenied,
            (_, 0) => Self::NoResponses,
            (_, 1..) => Self::NoPeers,
        }
    }

    pub(super) fn rejection(self) -> Option<Rejection> {
        match self {
            Self::NoHeartbeats(ConnectionStatus::Rejected(rejection)) | Self::WatcherRejected(rejection) => {
                Some(rejection)
            }
            Self::NoHeartbeats(
                ConnectionStatus::Up | ConnectionStatus::Lost | ConnectionStatus::NeverConnected,
            )
            | Self::WatcherDenied
            | Self::NoResponses
            | Self::NoPeers => None,
        }
    }

    /// Returns shorter versions of [`Self::headline`], which keep the first label of `host` whole.
    pub(super) fn brief_headlines(self, host: &str) -> Vec<String> {
        let host = first_label(host);
        let briefest =
            match self.rejection().filter(|_| matches!(self, Self::NoHeartbeats(_)) && !host.is_empty()) {
                Some(Rejection::ByAll) => Some(format!("monitoring is down. Credentials rejected on {host}")),
                Some(Rejection::BySome) => {
                    Some(format!("credentials rejected on {host}, and some servers are unreachable"))
                }
                None => None,
            };
        [self.headline(host)].into_iter().chain(briefest).collect()
    }

    /// Returns the alert's headline. `host` is the forwarder's host name, or empty if unknown.
    pub(crate) fn headline(self, host: &str) -> String {
        let forwarder = if host.is_empty() {
            "the forwarder".to_owned()
        } else {
            format!("the forwarder on {}", if host.len() > HOST_MAX { first_label(host) } else { host })
        };
        let rejected = |rejection: Rejection, client: &str| match rejection {
            Rejection::ByAll => format!("monitoring is down. {}", rejection.headline(client)),
            Rejection::BySome => rejection.headline(client),
        };
        match self {
            Self::NoHeartbeats(ConnectionStatus::Up) => {
                "monitoring is down. No heartbeats from any watcher".to_owned()
            }
            Self::NoHeartbeats(ConnectionStatus::Lost) => {
                format!("{forwarder} cannot reach any NATS server. All may be down")
            }
            Self::NoHeartbeats(ConnectionStatus::NeverConnected) => {
                format!("{forwarder} cannot connect to any NATS server. All may be down")
            }
            Self::NoHeartbeats(ConnectionStatus::Rejected(rejection)) => rejected(rejection, &forwarder),
            Self::WatcherRejected(rejection) => rejected(rejection, "the watcher"),
            Self::WatcherDenied => {
                "monitoring is down. The watcher has no permission to query the servers".to_owned()
            }
            Self::NoResponses => "no server is responding to the watcher".to_owned(),
            Self::NoPeers => {
                "the watcher sees no meta group. JetStream is disabled, or its servers are not responding"
                    .to_owned()
            }
        }
    }
}

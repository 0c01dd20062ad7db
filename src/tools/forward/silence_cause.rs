//! Why the forwarder learns nothing about a system: it has no connection, no watcher runs, or the watcher is blind.

use crate::base::rejection::Rejection;
use crate::publish::event::Heartbeat;

/// The state of the connection to NATS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LinkState {
    #[default]
    Up,
    /// It was lost, and no server answers.
    Lost,
    /// There was none yet, and no server has rejected the credentials.
    NotAdmitted,
    /// Servers answer, but reject the credentials.
    Rejected(Rejection),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SilenceCause {
    /// No heartbeats arrive, while our own connection is in this state.
    NoHeartbeats(LinkState),
    /// The watcher's login may not ask the servers.
    WatcherDenied,
    /// The servers reject the credentials with which the watcher polls them.
    WatcherRejected(Rejection),
    /// No server answers the watcher.
    NoAnswers,
    /// Servers answer the watcher, but none as a member of a meta group.
    NoMembers,
}

impl SilenceCause {
    pub(super) fn of_blind(heartbeat: &Heartbeat, rejection: Option<Rejection>) -> Self {
        if let Some(rejection) = rejection {
            return Self::WatcherRejected(rejection);
        }
        match (heartbeat.epoch.ended.as_str(), heartbeat.epoch.heard) {
            ("denied" | "no_responders", _) => Self::WatcherDenied,
            (_, 0) => Self::NoAnswers,
            (_, 1..) => Self::NoMembers,
        }
    }

    pub(super) fn rejection(self) -> Option<Rejection> {
        match self {
            Self::NoHeartbeats(LinkState::Rejected(rejection)) | Self::WatcherRejected(rejection) => {
                Some(rejection)
            }
            Self::NoHeartbeats(LinkState::Up | LinkState::Lost | LinkState::NotAdmitted)
            | Self::WatcherDenied
            | Self::NoAnswers
            | Self::NoMembers => None,
        }
    }

    /// Returns the words of the page. `host` is that of the forwarder, or empty.
    pub(crate) fn headline(self, host: &str) -> String {
        let forward = if host.is_empty() { "forward".to_owned() } else { format!("forward on {host}") };
        match self {
            Self::NoHeartbeats(LinkState::Up) => {
                "nobody is watching: no heartbeats arrive from metawatch".to_owned()
            }
            Self::NoHeartbeats(LinkState::Lost) => {
                format!("no server can be reached: all are down, or {forward} is cut off")
            }
            Self::NoHeartbeats(LinkState::NotAdmitted) => {
                format!("no server can be reached: all are down, or {forward} cannot connect")
            }
            Self::NoHeartbeats(LinkState::Rejected(rejection)) => rejection.headline(&forward),
            // In the past tense, because no further heartbeat may tell whether the servers still answer.
            Self::WatcherRejected(Rejection::ByAll) => {
                "nobody is watching: the servers rejected the credentials of the watcher".to_owned()
            }
            Self::WatcherRejected(rejection @ Rejection::BySome) => rejection.headline("the watcher"),
            Self::WatcherDenied => {
                "the watcher sees nothing: its user has no permission to query the servers".to_owned()
            }
            Self::NoAnswers => "the watcher sees nothing: no server answers its requests".to_owned(),
            Self::NoMembers => {
                "the watcher sees no meta group: JetStream is off, or its servers do not answer".to_owned()
            }
        }
    }
}

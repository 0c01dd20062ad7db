//! Why the forwarder learns nothing about a system: it has no connection, no watcher runs, or the watcher is blind.

use crate::publish::event::Heartbeat;

/// The state of the connection to NATS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LinkState {
    #[default]
    Up,
    /// It was lost, and no server answers.
    Lost,
    /// There was none yet, or a server refuses the login.
    NotAdmitted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SilenceCause {
    /// No heartbeats arrive, while our own connection is in this state.
    NoHeartbeats(LinkState),
    /// The watcher's login may not ask the servers.
    WatcherDenied,
    /// No server answers the watcher.
    NoAnswers,
    /// Servers answer the watcher, but none as a member of a meta group.
    NoMembers,
}

impl SilenceCause {
    pub(super) fn of_blind(heartbeat: &Heartbeat) -> Self {
        match (heartbeat.epoch.ended.as_str(), heartbeat.epoch.heard) {
            ("denied" | "no_responders", _) => Self::WatcherDenied,
            (_, 0) => Self::NoAnswers,
            (_, 1..) => Self::NoMembers,
        }
    }

    pub(crate) fn headline(self) -> &'static str {
        match self {
            Self::NoHeartbeats(LinkState::Up) => "nobody is watching: no heartbeats arrive from metawatch",
            Self::NoHeartbeats(LinkState::Lost) => {
                "no server can be reached: all are down, or forward is cut off"
            }
            Self::NoHeartbeats(LinkState::NotAdmitted) => {
                "no server can be reached, or none accepts the login of forward"
            }
            Self::WatcherDenied => "the watcher sees nothing: its login has no permission to ask the servers",
            Self::NoAnswers => "the watcher sees nothing: no server answers its requests",
            Self::NoMembers => {
                "the watcher sees no meta group: JetStream is off, or its servers do not answer"
            }
        }
    }
}

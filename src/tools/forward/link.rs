//! Whether `forward` itself is connected. Without a connection, missing heartbeats say nothing about the watchers.

use std::time::Duration;

use crate::base::stamp::Stamp;

/// How long a change of the connection must last before an open page gets other words. Watchers that have lost their
/// connections too need this long to elect one that sends heartbeats.
const REWORD_AFTER: Duration = Duration::from_secs(5);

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

impl LinkState {
    /// Returns what missing heartbeats mean.
    pub(super) fn headline(self) -> &'static str {
        match self {
            Self::Up => "nobody is watching: no heartbeats arrive from metawatch",
            Self::Lost => "no server can be reached: all are down, or forward is cut off",
            Self::NotAdmitted => "no server can be reached, or none accepts the login of forward",
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LinkHistory {
    pub(super) state: LinkState,
    changed_at: Option<Stamp>,
    /// The state that the open alerts about missing heartbeats show.
    pub(super) told: LinkState,
}

impl LinkHistory {
    pub(super) fn set(&mut self, state: LinkState, now: Stamp) {
        if std::mem::replace(&mut self.state, state) != state {
            self.changed_at = Some(now);
        }
    }

    /// Returns when open alerts need other words, if they do.
    pub(super) fn outdates_at(&self) -> Option<Stamp> {
        self.changed_at.filter(|_| self.told != self.state).map(|at| at.plus(REWORD_AFTER))
    }
}

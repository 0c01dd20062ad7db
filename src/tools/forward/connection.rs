//! Whether `forward` itself is connected. Without a connection, missing heartbeats say nothing about the watchers.

use std::time::Duration;

use crate::base::stamp::Stamp;

/// A move to another server takes less than this.
const DOWN_AFTER: Duration = Duration::from_secs(1);
/// Watchers that have lost their connections too need this long to elect one that sends heartbeats.
const UP_AFTER: Duration = Duration::from_secs(5);
/// Limits the wait for a connection that comes and goes.
const DELAY_MAX: Duration = Duration::from_secs(10);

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
pub(super) struct ConnectionHistory {
    pub(super) link: LinkState,
    /// When its last change has lasted long enough to count.
    settles_at: Option<Stamp>,
    /// The state that the open alerts about missing heartbeats show.
    pub(super) told: LinkState,
}

impl ConnectionHistory {
    pub(super) fn set(&mut self, link: LinkState, now: Stamp) {
        if std::mem::replace(&mut self.link, link) != link {
            self.settles_at = Some(now.plus(if link == LinkState::Up { UP_AFTER } else { DOWN_AFTER }));
        }
    }

    /// Returns when to report a heartbeat that is overdue at this time.
    pub(super) fn delayed(&self, overdue: Stamp) -> Stamp {
        self.settles_at.map_or(overdue, |at| at.clamp(overdue, overdue.plus(DELAY_MAX)))
    }

    /// Returns when open alerts need other words, if they do.
    pub(super) fn outdates_at(&self) -> Option<Stamp> {
        self.settles_at.filter(|_| self.told != self.link)
    }
}

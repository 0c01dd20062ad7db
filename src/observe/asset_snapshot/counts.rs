//! What the replicas of a stream hold, in the numbers that their servers give.

use std::collections::BTreeMap;

use super::Backlogs;
use crate::base::name::PeerId;

/// The first and the last sequence of a replica, and its numbers of messages and subjects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::observe) struct ReplicaCounts {
    pub(in crate::observe) first: u64,
    pub(in crate::observe) last: u64,
    pub(in crate::observe) messages: u64,
    pub(in crate::observe) subjects: u64,
}

/// What one sample shows of a stream.
#[derive(Clone, Debug, Default)]
pub(in crate::observe) struct StreamSample {
    pub(in crate::observe) replicas: BTreeMap<PeerId, ReplicaCounts>,
    /// `None` if the consumers were not asked for.
    pub(in crate::observe) backlogs: Option<Backlogs>,
}

impl ReplicaCounts {
    /// Returns how many of its sequences have no message any more. That never falls on a sound replica.
    pub(in crate::observe) fn removed(self) -> u64 {
        self.last.saturating_sub(self.messages)
    }

    /// Whether messages are absent between its first and its last sequence.
    pub(in crate::observe) fn has_interior_deletes(self) -> bool {
        self.messages > 0 && self.removed() >= self.first.max(1)
    }

    /// Returns the lowest sequence that it holds, or else the next one that it will get.
    pub(in crate::observe) fn front(self) -> u64 {
        if self.messages == 0 { self.last.saturating_add(1) } else { self.first.max(1) }
    }
}

//! The sequences and message counts that servers report for their stream replicas.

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

/// How far a consumer has got, as its leader reports it. The leader counts on its own replica of the stream.
#[derive(Clone, Copy, Debug)]
pub(in crate::observe) struct Backlog {
    /// How many messages have yet to be delivered, and how many have yet to be acknowledged.
    pub(in crate::observe) pending: u64,
    pub(in crate::observe) ack_pending: u64,
    /// The last stream sequence that was delivered.
    pub(in crate::observe) delivered: u64,
    /// When the last acknowledgement arrived; 0 if there has been none under this leader.
    pub(in crate::observe) acked_ns: i64,
    pub(in crate::observe) leader: PeerId,
}

/// The counts of one stream's replicas in one round of `JSZ` requests (a sample).
#[derive(Clone, Debug, Default)]
pub(in crate::observe) struct StreamSample {
    pub(in crate::observe) replicas: BTreeMap<PeerId, ReplicaCounts>,
    /// The backlog of each consumer; `None` if this sample's requests did not ask for consumers.
    pub(in crate::observe) backlogs: Option<Backlogs>,
}

impl Backlog {
    pub(in crate::observe) fn messages(self) -> u64 {
        self.pending.saturating_add(self.ack_pending)
    }
}

impl ReplicaCounts {
    /// Returns how many messages have been removed from the replica. This never decreases on a healthy
    /// replica.
    pub(in crate::observe) fn removed(self) -> u64 {
        self.last.saturating_sub(self.messages)
    }

    /// Whether messages are absent between the replica's first and its last sequence.
    pub(in crate::observe) fn has_interior_deletes(self) -> bool {
        self.messages > 0 && self.removed() >= self.first.max(1)
    }

    /// Returns the replica's first stored sequence or, if it is empty, the next sequence that it will
    /// receive.
    pub(in crate::observe) fn front(self) -> u64 {
        if self.messages == 0 { self.last.saturating_add(1) } else { self.first.max(1) }
    }
}

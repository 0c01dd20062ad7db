//! Interprets `active`, the time since the leader last heard from a peer. Right after an election, a stale
//! value could make a healthy peer look offline.
//!
//! Contact only counts within the leader's term. A leader of 2.12.8 or 2.15.1 starts with `active` 0 for
//! every peer. A 2.10.25 leader that also led before starts with the ages from that time, 6 to 19 s, until
//! each peer's first response (measured). The same holds up to 2.11.10 and for 2.12.0, and later for a leader
//! that is elected again at once (nats-server `server/raft.go`, `updateLeader`).

use std::time::Duration;

use super::Streak;
use crate::base::name::PeerId;
use crate::base::stamp::Stamp;
use crate::observe::epoch::EpochData;
use crate::observe::wire::Row;

/// Who leads a group, and since when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderTerm {
    /// `None` while there is no leader.
    pub(super) leader: Option<PeerId>,
    /// `None` if the leader already led when we began to watch.
    pub(super) began: Option<TermStart>,
}

/// The interval within which a leader's term began, according to our polls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TermStart {
    /// The last time at which we saw a different leader, or no leader.
    pub(super) after: Stamp,
    /// The end of the first epoch that showed this leader.
    pub(super) seen: Stamp,
}

/// How long a leader has led, as far as we know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TermLength {
    /// The time since the first epoch that showed this leader.
    pub(crate) at_least: Duration,
    /// The time since the last epoch that showed another leader or none.
    pub(crate) at_most: Duration,
}

impl LeaderTerm {
    /// Returns how long the leader has led. `None` if it already led when we began to watch.
    pub(super) fn led_for(self, now: Stamp) -> Option<TermLength> {
        let began = self.began?;
        Some(TermLength { at_least: now.since(began.seen), at_most: now.since(began.after) })
    }
}

/// Returns how long ago the leader last heard from a peer, if that was in the current term. `row` is the
/// peer's entry in the leader's list.
pub(super) fn contact_in_term(row: &Row, led_for: Option<TermLength>) -> Option<Duration> {
    row.last_contact().filter(|ago| led_for.is_none_or(|led| *ago <= led.at_most))
}

/// The margin for deciding that a silent peer is still alive. The leader's last contact must be more than
/// this long after the start of the peer's first missed poll, because the peer may have died during that
/// poll.
pub(super) const HEARD_LATER_MIN: Duration = Duration::from_secs(1);

/// Whether the leader has heard from the peer since the peer stopped responding to us. This is false after a
/// crash, which ends both kinds of contact at once.
pub(super) fn leader_still_hears(row: &Row, silence: Option<Streak>, epoch: &EpochData) -> bool {
    let Some(silence) = silence else { return false };
    row.last_contact().is_some_and(|ago| ago + HEARD_LATER_MIN < epoch.opened.since(silence.since))
}

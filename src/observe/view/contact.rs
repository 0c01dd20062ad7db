//! The leader's contact to its peers: how long ago it was, and how much of that counts.
//!
//! Contact only counts within the leader's term. A leader of 2.12.8 or 2.15.1 starts with `active` 0 for
//! every peer. A 2.10.25 leader that also led before starts with the ages from that time, 6 to 19 s, until
//! each peer's first answer (measured). The same holds up to 2.11.10 and for 2.12.0, and later for a leader
//! that is elected again at once (nats-server `server/raft.go`, `updateLeader`).

use std::time::Duration;

use super::history::SymptomHistory;
use super::{Contact, GroupView};
use crate::epoch::EpochData;
use crate::name::PeerId;
use crate::rules::{HEARD_LATELY, Rules};
use crate::stamp::Stamp;
use crate::wire::Row;

/// Who leads a group, and since when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tenure {
    /// `None` while there is no leader.
    pub(super) leader: Option<PeerId>,
    /// `None` if the leader already led when we began to watch.
    pub(super) began: Option<TermStart>,
}

/// When a leader took over, as far as we saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TermStart {
    /// The last moment that showed another leader or none.
    pub(super) after: Stamp,
    /// The end of the first epoch that showed this leader.
    pub(super) seen: Stamp,
}

/// How long a leader has led, as far as we know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermLength {
    /// We have seen it lead for at least this long.
    pub at_least: Duration,
    /// It has led for at most this long: before, there was another leader or none.
    pub at_most: Duration,
}

impl Tenure {
    /// Returns how long the leader has led. `None` if it already led when we began to watch.
    pub(super) fn led_for(self, now: Stamp) -> Option<TermLength> {
        let began = self.began?;
        Some(TermLength { at_least: now.since(began.seen), at_most: now.since(began.after) })
    }
}

impl SymptomHistory {
    /// Remembers what a row, or its absence, shows about contact, and returns it. `led_for` is `None` if the
    /// leader already led when we began to watch.
    pub(super) fn contact(
        &mut self,
        row: Option<&Row>,
        gathered: &EpochData,
        led_for: Option<TermLength>,
        rules: &Rules,
    ) -> Contact {
        let Some(row) = row else {
            self.no_contact_since = None;
            return Contact::Unknown;
        };
        if row.active_ns < 0 && !row.current {
            // The leader's clock jumped, so the row shows nothing about contact.
            return Contact::Unknown;
        }
        let active = contact_in_term(row, led_for);
        if row.current || active.is_some_and(|active| active <= rules.lost_contact) {
            (self.no_contact_since, self.contact_lost) = (None, false);
            return Contact::Fresh;
        }
        // A long age counts against the peer only if it certainly belongs to this term.
        let seen = |active: &Duration| led_for.is_none_or(|led| *active <= led.at_least);
        let away = match active.filter(seen) {
            Some(active) => {
                self.no_contact_since = None;
                active
            }
            None => {
                // The time in which an earlier leader still heard it does not count.
                let missed_since = self.silence.map_or(gathered.opened, |silence| silence.since);
                let missed_since =
                    self.leader_heard_until.map_or(missed_since, |until| until.max(missed_since));
                let since = *self.no_contact_since.get_or_insert(gathered.opened.min(missed_since));
                gathered.closed.since(since)
            }
        };
        self.contact_lost = away > rules.lost_contact;
        Contact::Away(away)
    }
}

/// Returns how long ago the leader last heard a peer, if that was in the present term.
pub(super) fn contact_in_term(row: &Row, led_for: Option<TermLength>) -> Option<Duration> {
    row.last_contact().filter(|ago| led_for.is_none_or(|led| *ago <= led.at_most))
}

impl GroupView {
    /// Returns how many peers the authoritative leader has heard recently, including itself; 0 without one.
    pub(super) fn count_heard_by_leader(&self) -> u64 {
        let Some(_) = self.authority else { return 0 };
        let lately = |ago: Duration| ago <= HEARD_LATELY;
        1 + self.peers.iter().filter(|peer| peer.leader_heard.is_some_and(lately)).count() as u64
    }
}

//! Keeps watchers to one story while some of them do not hear each other, or only late.
//!
//! Servers pass a message over one route only. So where a route is missing, two watchers may both hear a
//! third, but not each other. Three rules deal with that and with slow routes:
//!
//! - A candidate waits while a standby still hears the active watcher, as with Raft's pre-vote.
//! - A standby that keeps hearing both takes over, because its alerts reach the subscribers of both.
//! - An active watcher ends no alert while it lacks what another one has published.

use std::time::Duration;

use super::{Election, PeerMessage, Role};
use crate::base::stamp::Stamp;

/// How many units two watchers must ignore each other before a third takes over. Longer than any candidacy.
const CONTESTED_UNITS: u32 = 2;
/// How long a watcher then leaves that to others: with several routes missing, nobody may reach all.
const BRIDGE_COOLDOWN: Duration = Duration::from_secs(600);
/// For how many units at most the ends of alerts wait for the state of another watcher.
const BEHIND_UNITS_MAX: u32 = 15;

/// A condition that lasts as long as messages keep showing it.
#[derive(Clone, Copy, Debug, Default)]
struct OngoingCondition(Option<(Stamp, Stamp)>);

impl OngoingCondition {
    fn extend(&mut self, by: Duration, now: Stamp) {
        let since = self.0.filter(|(_, until)| !now.has_reached(*until)).map_or(now, |(since, _)| since);
        self.0 = Some((since, now.plus(by)));
    }

    /// How long it has lasted; `None` if it is over.
    fn age(self, now: Stamp) -> Option<Duration> {
        self.0.filter(|(_, until)| !now.has_reached(*until)).map(|(since, _)| now.since(since))
    }
}

/// What the messages of others say about who else is active.
#[derive(Clone, Debug, Default)]
pub(super) struct CompetingWatchers {
    /// We hear an active watcher ourselves.
    active_directly: OngoingCondition,
    /// Only a standby hears one.
    active_via_standby: OngoingCondition,
    /// Somebody does not follow the watcher that we follow.
    contested: OngoingCondition,
    /// Somebody may have published events that we do not know.
    behind: OngoingCondition,
    bridged: Option<Stamp>,
}

impl PeerMessage {
    /// Whether the sender is a standby that has just heard its active watcher.
    pub(super) fn confirms_active(&self) -> bool {
        self.role == Role::Standby && !self.standbys.is_empty()
    }
}

impl Election {
    /// Returns the last message of the active watcher, if this is a standby and the next one is not overdue.
    pub(super) fn recent_active_message(&self, now: Stamp) -> Option<&PeerMessage> {
        let claim = self.claims.leader(self.timing, self.interval, now)?;
        let is_fresh = now.since(claim.at) <= self.timing.with(claim.message.interval_ms).listening();
        (self.role == Role::Standby && is_fresh).then_some(&claim.message)
    }

    pub(super) fn track_competing_watchers(&mut self, message: &PeerMessage, now: Stamp) {
        let (unit, is_active) = (self.timing.with(message.interval_ms).unit, message.role == Role::Active);
        if is_active {
            self.competing.active_directly.extend(unit, now);
            self.competing.active_via_standby = OngoingCondition::default();
        } else if message.confirms_active()
            && self.role != Role::Active
            && self.competing.active_directly.age(now).is_none()
        {
            self.competing.active_via_standby.extend(unit, now);
        }
        let contends =
            message.role == Role::Candidate || (is_active && self.claims.has_heartbeat(&message.instance));
        if contends
            && self.recent_active_message(now).is_some_and(|leader| leader.instance != message.instance)
        {
            self.competing.contested.extend(unit, now);
        }
        let mut held = message.version.iter().chain(&message.unmerged);
        if self.role == Role::Active && (is_active || held.any(|version| !self.replication.includes(version)))
        {
            self.competing.behind.extend(unit, now);
        }
    }

    /// Whether a standby hears an active watcher that this one does not.
    pub(super) fn only_standby_reaches_active(&self, now: Stamp) -> bool {
        self.competing.active_via_standby.age(now).is_some()
    }

    /// Takes over from two watchers that do not hear each other, if it is time.
    pub(super) fn bridge(&mut self, now: Stamp) {
        let Some(place) = self.standby_index() else { return };
        let timeout = self.timing.unit * CONTESTED_UNITS + self.timing.takeover_delay(place) * 4;
        let is_due = self.competing.contested.age(now).is_some_and(|age| age > timeout);
        let has_cooled_down = self.competing.bridged.is_none_or(|at| now.since(at) > BRIDGE_COOLDOWN);
        if is_due && has_cooled_down && self.sees_servers && self.fit && self.is_leased(now) {
            self.competing.bridged = Some(now);
            self.become_active(now);
        }
    }

    /// Whether another watcher may already have published the end of an alert that is open here.
    pub(crate) fn is_behind(&self, now: Stamp) -> bool {
        self.competing.behind.age(now).is_some_and(|age| age < self.timing.unit * BEHIND_UNITS_MAX)
    }
}

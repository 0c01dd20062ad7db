//! Prevents conflicting alerts when a route between two watchers is missing or slow.
//!
//! NATS forwards a message over only one route. If the route between s1 and s2 is down, their watchers can
//! both reach the watcher on s3, but not each other. Both would become active, and a subscriber on s3 would
//! receive conflicting alerts. Three rules handle this case and slow routes:
//!
//! - A candidate waits while a standby still receives the active watcher's messages, as with Raft's pre-vote.
//! - A standby that keeps receiving messages from both takes over, because its alerts reach the subscribers
//!   of both.
//! - An active watcher delays resolutions while it is missing events that another watcher has published.

use std::time::Duration;

use super::{Election, PeerMessage, Role};
use crate::base::stamp::Stamp;

/// If two watchers that can't reach each other compete for the active role for this many lease units, a
/// standby that reaches both takes over. A normal election never takes this long.
const CONTESTED_UNITS: u32 = 2;
/// How long a watcher waits before it takes over from two competing watchers again. If several routes are
/// down, there may be no watcher that reaches all others, and takeovers would otherwise never stop.
const BRIDGE_COOLDOWN: Duration = Duration::from_mins(10);
/// The longest time, in lease units, that the active watcher delays resolving alerts while it is missing
/// events that another watcher may have published.
const BEHIND_UNITS_MAX: u32 = 15;

/// A condition that expires unless messages keep renewing it. Holds its start and expiry times.
#[derive(Clone, Copy, Debug, Default)]
struct OngoingCondition(Option<(Stamp, Stamp)>);

impl OngoingCondition {
    fn extend(&mut self, by: Duration, now: Stamp) {
        let since = self.0.filter(|(_, until)| !now.has_reached(*until)).map_or(now, |(since, _)| since);
        self.0 = Some((since, now.plus(by)));
    }

    /// How long the condition has held; `None` if it doesn't hold now.
    fn age(self, now: Stamp) -> Option<Duration> {
        self.0.filter(|(_, until)| !now.has_reached(*until)).map(|(since, _)| now.since(since))
    }
}

/// Evidence from received messages that other watchers are active or trying to take over.
#[derive(Clone, Debug, Default)]
pub(super) struct CompetingWatchers {
    /// We are receiving messages directly from an active watcher.
    active_directly: OngoingCondition,
    /// A standby is receiving messages from an active watcher, but we are not.
    active_via_standby: OngoingCondition,
    /// Another watcher is competing with the active watcher that we follow.
    contested: OngoingCondition,
    /// Another watcher may have published events that are missing from our state.
    behind: OngoingCondition,
    bridged: Option<Stamp>,
}

impl PeerMessage {
    /// Whether the sender is a standby that has just received a message from its active watcher.
    pub(super) fn confirms_active(&self) -> bool {
        self.role == Role::Standby && !self.standbys.is_empty()
    }
}

impl Election {
    /// Returns the active watcher's last message, if we are a standby and that message is still recent.
    pub(super) fn recent_active_message(&self, now: Stamp) -> Option<&PeerMessage> {
        let claim = self.leader(now)?;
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

    /// Whether a standby receives messages from an active watcher that we can't reach.
    pub(super) fn only_standby_reaches_active(&self, now: Stamp) -> bool {
        self.competing.active_via_standby.age(now).is_some()
    }

    /// Makes this standby active if two watchers that can't reach each other have competed for too long.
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

    /// Whether resolutions should wait, because another watcher has changes that we haven't merged yet. It
    /// may already have published the resolution of an alert that is still open here.
    pub(crate) fn is_behind(&self, now: Stamp) -> bool {
        self.competing.behind.age(now).is_some_and(|age| age < self.timing.unit * BEHIND_UNITS_MAX)
    }
}

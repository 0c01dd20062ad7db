//! What a subscriber can safely conclude from a heartbeat.

use std::time::Duration;

use super::{ActiveAlert, Heartbeat, Status};
use crate::base::code;
use crate::message::{EventGroup, Severity, State};

/// A system counts as unmonitored once its watcher has seen no meta group for this long. This leaves enough
/// time for servers that are all starting at once.
pub(crate) const BLIND_MAX: Duration = Duration::from_mins(1);

impl EventGroup {
    /// Whether none of the group's peers responds.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.answering == Some(0)
    }

    /// Whether fewer peers respond than a quorum needs.
    pub(crate) fn lacks_quorum(&self) -> bool {
        self.answering.zip(self.quorum).is_some_and(|(has, needs)| has < needs)
    }
}

impl Heartbeat {
    /// Whether a quorum of the group with this name has responded to the watcher.
    pub(crate) fn shows_quorum_of(&self, name: &str) -> bool {
        let group = self.groups.iter().find(|group| group.name == name);
        group.and_then(|group| group.answering.zip(group.quorum)).is_some_and(|(has, needs)| has >= needs)
    }

    /// Whether no peer of any meta group has responded to the watcher.
    pub(crate) fn no_peer_responds(&self) -> bool {
        if self.groups.is_empty() {
            self.status == Status::Unknown && !self.left_out.contains_key("groups")
        } else if self.left_out.contains_key("groups") {
            // Use the poll's reply count, because a truncated `groups` list omits the healthy groups first.
            self.epoch.heard == 0
        } else {
            self.groups.iter().all(EventGroup::is_unreachable)
        }
    }

    /// Whether the watcher can't reach any peer, and its alerts don't report that outage for every group. A
    /// server or a site can stay down for days, so its alert must not hide a later outage of the others.
    pub(crate) fn is_blind(&self) -> bool {
        self.no_peer_responds()
            && (self.groups.is_empty() || !self.groups.iter().all(|group| self.reports_outage_of(group)))
    }

    /// Whether critical alerts say that a group is unreachable or has lost its quorum. If all its servers have
    /// disabled JetStream, only META_001 does, once for each peer.
    fn reports_outage_of(&self, group: &EventGroup) -> bool {
        let count = |check: &str| {
            self.incidents_in(group)
                .filter(|it| it.check == check && it.severity == Severity::Critical)
                .count()
        };
        count(code::META_006) + count(code::META_101) > 0
            || count(code::META_001) as u64 >= group.quorum.unwrap_or(1)
    }

    /// Whether a group is unreachable and none of its peers is suspected of being offline. A group whose
    /// servers have JetStream disabled looks unreachable too, but its peers are suspected, so their alerts
    /// may still fire.
    pub(crate) fn is_unreachable_without_suspects(&self, group: &EventGroup) -> bool {
        group.is_unreachable() && !self.lists(group, code::META_001, State::Suspected)
    }

    /// Whether a group has a listed incident of this check in this state.
    pub(crate) fn lists(&self, group: &EventGroup, check: &str, state: State) -> bool {
        self.incidents_in(group).any(|it| it.check == check && it.state == state)
    }

    /// Returns the listed incidents of a group.
    pub(crate) fn incidents_in(&self, group: &EventGroup) -> impl Iterator<Item = &ActiveAlert> {
        self.active.iter().filter(|it| it.group == group.name)
    }

    /// Whether every peer of a group responds and follows a leader, which rules out a partition in which one
    /// side has no quorum. Other critical alerts may be open, such as a crash loop.
    pub(crate) fn shows_every_peer_online(&self, group: &EventGroup) -> bool {
        // Critical alerts are listed first, so if the list ends with a warning, truncation has omitted no
        // critical alert.
        let lists_all_critical = self.active.len() as u64 == self.incidents
            || self.active.last().is_some_and(|last| last.severity != Severity::Critical);
        lists_all_critical
            && group.leader.is_some()
            && group.size.is_some()
            && [group.online, group.answering] == [group.size; 2]
            && !self.incidents_in(group).any(|it| it.check == code::META_001 || it.check == code::META_006)
    }

    /// Whether nothing is critical in a group. The heartbeat's `calm` flag isn't enough: it is about the
    /// whole system, so it stays false for as long as any other group is in trouble.
    pub(crate) fn is_calm_in(&self, group: &str) -> bool {
        let is_healthy = |group: &EventGroup| {
            self.shows_every_peer_online(group)
                && self
                    .incidents_in(group)
                    .all(|it| it.state == State::Firing && it.severity != Severity::Critical)
        };
        self.calm
            || (self.groups.iter().any(|it| it.name == group && is_healthy(it))
                && !self.groups.iter().all(is_healthy))
    }
}

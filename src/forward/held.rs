//! Holds a notification that arrives late, in case its resolution is about to follow.
//!
//! When a partition heals, stalled connections deliver their backlog, and the watchers on both sides need a
//! few seconds to agree that the outage is over. Forwarding the backlog at once would page someone for an
//! outage that has ended. An event that is released together with its resolution is posted as already over.
//! This is the only case in which the forwarder delays a page.

use std::collections::BTreeMap;
use std::time::Duration;

use super::identity::AlertIdentity;
use super::notification::{Batch, Notification};
use super::webhook::{QUEUE_LENGTH_MAX, QUEUES_MAX};
use crate::base::stamp::Stamp;
use crate::message::State;

/// How long a late notification is held in case its resolution follows. The limit allows a page to be sent
/// within 15 s, even if two heartbeat intervals have already passed.
pub(super) const LATE_WAIT: Duration = Duration::from_secs(10);

/// The least time for which a restored page is held, so that the watchers' history can show that it has resolved.
const RESTORED_WAIT_MIN: Duration = Duration::from_secs(2);

/// Returns the time until which the pages from the state file are held. A hold that the restart has interrupted
/// keeps its deadline, or a forwarder that restarts every few seconds would never page.
pub(super) fn restored_until(interrupted: Option<Stamp>, now: Stamp) -> Stamp {
    now.plus(interrupted.map_or(LATE_WAIT, |until| until.since(now).clamp(RESTORED_WAIT_MIN, LATE_WAIT)))
}

/// How an event reached the forwarder, which determines whether it may be outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    InTime,
    /// The event was delayed, typically by a stalled connection.
    Late,
    /// The event that opened the incident was missed.
    AfterGap,
    /// The event was fetched from the watchers' incident history, which shows that its incident has since
    /// resolved.
    AlreadyOver,
}

/// The notifications that are being held, by incident ID.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldNotifications(BTreeMap<String, HeldIncident>);

#[derive(Clone, Debug)]
struct HeldIncident {
    until: Stamp,
    notifications: Vec<Notification>,
}

impl HeldIncident {
    /// Whether the only held notification was inferred from heartbeats, and stands in for the real `event`.
    fn is_placeholder_for(&self, event: &Notification) -> bool {
        let [only] = &self.notifications[..] else { return false };
        only.id == event.id || only.id.starts_with(&format!("{}.", event.id))
    }
}

impl HeldNotifications {
    /// Holds a notification for up to `LATE_WAIT` if its alert may already have resolved. Returns the
    /// notifications of its incident that can be sent now. `is_page` means that the incident has an open page.
    pub(super) fn hold_if_late(
        &mut self,
        mut notification: Notification,
        arrival: Arrival,
        is_page: bool,
        uptime: Duration,
        now: Stamp,
    ) -> Option<Batch> {
        let (incident, is_resolution) =
            (notification.incident.clone(), notification.state == State::Resolved);
        notification.is_already_over = arrival == Arrival::AlreadyOver;
        notification.has_gap |= arrival == Arrival::AfterGap || notification.is_already_over;
        // Drop a held notification that was inferred from heartbeats, now that the real event has arrived on
        // time. Heartbeats can arrive first, because the watcher replicates an event to its standbys before
        // publishing it.
        if arrival == Arrival::InTime
            && self.0.get(&incident).is_some_and(|held| held.is_placeholder_for(&notification))
        {
            self.0.remove(&incident);
        }
        let may_be_outdated = match arrival {
            Arrival::InTime => false,
            // Heartbeats still list an incident that we resolved. A valid page may have been closed, so
            // reopen it at once.
            Arrival::AfterGap if notification.before == Some(State::Resolved) && notification.has_own_key => {
                false
            }
            Arrival::Late | Arrival::AlreadyOver => true,
            // If the incident is recent, we merely missed its events while failing over to another server, so
            // send it at once. An older incident began on the other side of a partition, or before we
            // started. Hold its notification, because it may describe the outage from which our own host has
            // just recovered.
            Arrival::AfterGap => now.since(notification.since) > LATE_WAIT.min(uptime),
        };
        // Updates to an open page aren't held, except right after startup. At that point the page comes from
        // our state file, and another forwarder may have resolved it.
        let has_paged = is_page && uptime >= LATE_WAIT && !notification.is_already_over;
        let begins = may_be_outdated && !is_resolution && !has_paged && self.0.len() < QUEUES_MAX;
        if !begins && !self.0.contains_key(&incident) {
            return Some(notification.into());
        }
        let empty = HeldIncident { until: now.plus(LATE_WAIT), notifications: Vec::new() };
        let held = self.0.entry(incident.clone()).or_insert(empty);
        held.notifications.push(notification);
        if is_resolution || held.notifications.len() >= QUEUE_LENGTH_MAX {
            self.release(&incident, uptime, now)
        } else {
            None
        }
    }

    /// Releases the held notifications whose deadline has passed.
    pub(super) fn release_overdue(&mut self, uptime: Duration, now: Stamp) -> Vec<Batch> {
        let overdue = self.0.iter().filter(|(_, held)| now.has_reached(held.until));
        let overdue: Vec<String> = overdue.map(|(incident, _)| incident.clone()).collect();
        overdue.iter().filter_map(|incident| self.release(incident, uptime, now)).collect()
    }

    pub(super) fn contains(&self, incident: &str) -> bool {
        self.0.contains_key(incident)
    }

    pub(super) fn identities(&self) -> impl Iterator<Item = &AlertIdentity> {
        self.0.values().flat_map(|held| &held.notifications).map(|notification| &notification.identity)
    }

    /// Returns the earliest deadline of the held notifications.
    pub(super) fn next_release_at(&self) -> Option<Stamp> {
        self.0.values().map(|held| held.until).min_by_key(|at| at.steady_ns())
    }

    fn release(&mut self, incident: &str, uptime: Duration, now: Stamp) -> Option<Batch> {
        let mut earlier = self.0.remove(incident)?.notifications;
        let last = earlier.pop()?;
        // Shortly after startup, give the resolution a unique ID, because the receiver may have seen its
        // event ID already: the page may predate our start, and a watcher with an outdated state file reuses
        // IDs. The `accepted` module can't detect the reuse, because it doesn't record alerts that were
        // posted after they had resolved.
        let may_be_used = uptime <= 2 * LATE_WAIT
            && earlier.iter().any(|held| held.has_gap && !held.is_already_over && held.writer != last.writer);
        let needs_own_key = may_be_used && last.state == State::Resolved && !last.has_own_key;
        let last = if needs_own_key { last.with_unique_id(now) } else { last };
        Some(Batch { earlier, last })
    }
}

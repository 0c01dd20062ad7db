//! Holds a notification that arrives late, in case its resolution is about to follow.
//!
//! When a partition heals, stalled connections deliver their backlog, and the watchers on both sides need a
//! few seconds to agree that the outage is over. Forwarding the backlog at once would page someone for an
//! outage that has ended. An event that is released together with its resolution is posted as already over.
//! This is the only case in which the forwarder delays a page.

use std::time::Duration;

use super::Forward;
use super::identity::AlertIdentity;
use super::notification::Notification;
use super::receiver::ReceiverBacklog;
use super::webhook::{LANE_MAX, LANES_MAX};
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::message::State;

/// How long a late notification is held in case its resolution follows. The limit allows a page to be sent
/// within 15 s, even if two heartbeat intervals have already passed.
pub(super) const LATE_WAIT: Duration = Duration::from_secs(10);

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

/// The held notifications of one incident, each with the incident's previous state.
#[derive(Clone, Debug)]
pub(super) struct HeldNotifications {
    until: Stamp,
    notifications: Vec<(Notification, Option<State>)>,
}

impl HeldNotifications {
    /// Whether the only held notification was inferred from heartbeats, and stands in for the real `event`.
    fn is_placeholder_for(&self, event: &Notification) -> bool {
        let [(only, _)] = &self.notifications[..] else { return false };
        only.id == event.id || only.id.starts_with(&format!("{}.", event.id))
    }
}

impl Forward {
    /// Holds a notification for up to `LATE_WAIT` if its alert may already have resolved. Otherwise, passes
    /// it to the next stage, `defer_resolution`.
    pub(super) fn hold_if_late(
        &mut self,
        mut notification: Notification,
        before: Option<State>,
        arrival: Arrival,
        now: Stamp,
    ) -> Vec<Line> {
        let (incident, is_resolution) =
            (notification.incident.clone(), notification.state == State::Resolved);
        notification.is_already_over = arrival == Arrival::AlreadyOver;
        notification.has_gap = arrival == Arrival::AfterGap || notification.is_already_over;
        let uptime = now.since(self.started);
        // Drop a held notification that was inferred from heartbeats, now that the real event has arrived on
        // time. Heartbeats can arrive first, because the watcher replicates an event to its standbys before
        // publishing it.
        if arrival == Arrival::InTime
            && self.held.get(&incident).is_some_and(|held| held.is_placeholder_for(&notification))
        {
            self.held.remove(&incident);
        }
        let may_be_outdated = match arrival {
            Arrival::InTime => false,
            // Heartbeats still list an incident that we resolved. A valid page may have been closed, so
            // reopen it at once.
            Arrival::AfterGap if before == Some(State::Resolved) && notification.has_own_key => false,
            Arrival::Late | Arrival::AlreadyOver => true,
            // If the incident is recent, we merely missed its events while failing over to another server, so
            // send it at once. An older incident began on the other side of a partition, or before we
            // started. Hold its notification, because it may describe the outage from which our own host has
            // just recovered.
            Arrival::AfterGap => now.since(notification.since) > LATE_WAIT.min(uptime),
        };
        // Updates to an open page aren't held, except right after startup. At that point the page comes from
        // our state file, and another forwarder may have resolved it.
        let has_paged = self.is_page(&incident) && uptime >= LATE_WAIT && !notification.is_already_over;
        let begins = may_be_outdated && !is_resolution && !has_paged && self.held.len() < LANES_MAX;
        if !begins && !self.held.contains_key(&incident) {
            return self.defer_resolution(notification, before, now);
        }
        self.revision += 1;
        let empty = HeldNotifications { until: now.plus(LATE_WAIT), notifications: Vec::new() };
        let held = self.held.entry(incident.clone()).or_insert(empty);
        held.notifications.push((notification, before));
        if is_resolution || held.notifications.len() >= LANE_MAX {
            self.release(&incident, now)
        } else {
            Vec::new()
        }
    }

    /// Releases the held notifications whose deadline has passed.
    pub(super) fn release_overdue(&mut self, now: Stamp) -> Vec<Line> {
        let overdue = self.held.iter().filter(|(_, held)| now.has_reached(held.until));
        let overdue: Vec<String> = overdue.map(|(incident, _)| incident.clone()).collect();
        overdue.iter().flat_map(|incident| self.release(incident, now)).collect()
    }

    pub(super) fn held_identities(&self) -> impl Iterator<Item = &AlertIdentity> {
        self.held
            .values()
            .flat_map(|held| &held.notifications)
            .map(|(notification, _)| &notification.identity)
    }

    /// Returns the earliest deadline of the held notifications.
    pub(super) fn held_until(&self) -> Option<Stamp> {
        self.held.values().map(|held| held.until).min_by_key(|at| at.steady_ns())
    }

    fn release(&mut self, incident: &str, now: Stamp) -> Vec<Line> {
        let mut notifications = self.held.remove(incident).map(|held| held.notifications).unwrap_or_default();
        let Some((last, before)) = notifications.pop() else { return Vec::new() };
        // Shortly after startup, give the resolution a unique ID, because the receiver may have seen its
        // event ID already: the page may predate our start, and a watcher with an outdated state file reuses
        // IDs. The `accepted` module can't detect the reuse, because it doesn't record alerts that were
        // posted after they had resolved.
        let may_be_used = now.since(self.started) <= 2 * LATE_WAIT
            && notifications
                .iter()
                .any(|(held, _)| held.has_gap && !held.is_already_over && held.writer != last.writer);
        let needs_own_key = may_be_used && last.state == State::Resolved && !last.has_own_key;
        let last = if needs_own_key { last.with_unique_id(now) } else { last };
        self.defer_resolution_after(notifications, last, before, now)
    }

    /// Delays the pages that were restored from the state file, because they may have resolved while the
    /// forwarder was down. Call this after [`Self::restore`].
    pub(crate) fn hold_restored_pages(&mut self, now: Stamp) {
        let until = now.plus(LATE_WAIT);
        self.alerts.values_mut().for_each(|alert| alert.held_until = Some(until));
        for receiver in &mut self.receivers {
            if let ReceiverBacklog::Events(queue) = &mut receiver.backlog {
                queue.delay_pages(until);
            }
        }
    }
}

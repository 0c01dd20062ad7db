//! The forwarder's only wait for a page: news that arrives late may be over already, so its end gets time to follow.
//!
//! When a cut heals, connections deliver what they held, and the watchers of both sides need some seconds to agree
//! that it is over. An event that is released together with its end is posted as already over.

use std::time::Duration;

use super::Forward;
use super::identity::AlertIdentity;
use super::notification::Notification;
use super::receiver::ReceiverBacklog;
use super::webhook::{LANE_MAX, LANES_MAX};
use crate::base::stamp::Stamp;
use crate::decide::alert::State;
use crate::watcher::daemon::Line;

/// How long late news waits for its end. Two heartbeats may have passed before, and a page is due within 15 s.
pub(super) const LATE_WAIT: Duration = Duration::from_secs(10);

/// How something became known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    InTime,
    /// A stalled connection has delivered it.
    Late,
    /// Its first event was missed.
    AfterGap,
    /// The history has told it, and has its end too.
    AlreadyOver,
}

/// The notices of one incident, each with the state before it.
#[derive(Clone, Debug)]
pub(super) struct HeldNotifications {
    until: Stamp,
    notifications: Vec<(Notification, Option<State>)>,
}

impl HeldNotifications {
    /// Whether it is only what heartbeats said of this event.
    fn is_placeholder_for(&self, event: &Notification) -> bool {
        let [(only, _)] = &self.notifications[..] else { return false };
        only.id == event.id || only.id.starts_with(&format!("{}.", event.id))
    }
}

impl Forward {
    /// Reports a notice about an incident, or holds it back.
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
        // Heartbeats can overtake an event that waits for its replication.
        if arrival == Arrival::InTime
            && self.held.get(&incident).is_some_and(|held| held.is_placeholder_for(&notification))
        {
            self.held.remove(&incident);
        }
        let may_be_outdated = match arrival {
            Arrival::InTime => false,
            // Heartbeats contradict an end, so a true page may have been closed.
            Arrival::AfterGap if before == Some(State::Resolved) && notification.has_own_key => false,
            Arrival::Late | Arrival::AlreadyOver => true,
            // The events of a young incident are missed while we move to another server. Any other incident has begun
            // behind a cut, or before our start. If our host was down, its return may be about to end it.
            Arrival::AfterGap => now.since(notification.since) > LATE_WAIT.min(uptime),
        };
        // Another forwarder may have ended a page that our state file has as open.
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

    /// Reports the held notices whose wait is over.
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

    /// When the next wait is over.
    pub(super) fn held_until(&self) -> Option<Stamp> {
        self.held.values().map(|held| held.until).min_by_key(|at| at.steady_ns())
    }

    fn release(&mut self, incident: &str, now: Stamp) -> Vec<Line> {
        let mut notifications = self.held.remove(incident).map(|held| held.notifications).unwrap_or_default();
        let Some((last, before)) = notifications.pop() else { return Vec::new() };
        // The page may be open from before our start, and a watcher with an outdated state file may use the id of an
        // earlier end again. A beginning that is already over is not recorded, so `accepted` cannot notice that.
        let may_be_used = now.since(self.started) <= 2 * LATE_WAIT
            && notifications
                .iter()
                .any(|(held, _)| held.has_gap && !held.is_already_over && held.writer != last.writer);
        let needs_own_key = may_be_used && last.state == State::Resolved && !last.has_own_key;
        let last = if needs_own_key { last.with_unique_id(now) } else { last };
        self.defer_resolution_after(notifications, last, before, now)
    }

    /// Lets the pages of a state file wait like other late news. Call this after [`Self::restore`].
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

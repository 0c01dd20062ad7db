//! Maintains the table of alerts that is posted to Alertmanager.

use std::collections::BTreeSet;

use super::identity::AlertIdentity;
use super::notification::{Annotations, Notification, parse_time_or_now};
use super::receiver::{Receiver, ReceiverBacklog};
use super::{ALERTS_MAX, AlertmanagerAlert, Forward, OpenIncident};
use crate::base::stamp::Stamp;
use crate::watcher::daemon::Line;

impl Forward {
    /// Returns the labels for a notification, keeping those that must not change while its incident is open.
    pub(super) fn identity_for(&self, notification: &Notification) -> AlertIdentity {
        let mut identity = notification.identity.clone();
        let Some(known) = self.open_incidents.get(&notification.incident) else { return identity };
        // Keep the existing labels, because Alertmanager treats changed labels as a new alert. They could
        // change when a peer's name is learned or the system gets a new ID. The peer label is updated only
        // when the alert escalates to a page, which changes the labels anyway.
        let begins_page = !known.is_page() && identity.is_page();
        let keep = |new: &mut Option<String>, old: &Option<String>| *new = old.clone().or(new.take());
        keep(&mut identity.system, &known.identity.system);
        keep(&mut identity.group, &known.identity.group);
        if !begins_page {
            keep(&mut identity.peer, &known.identity.peer);
        }
        // An open page must not gain a `quorum_incident` label or change its `flaps` label. Either would
        // resolve the page at Alertmanager and open a different alert.
        if known.is_page() {
            identity.quorum_incident = None;
            identity.flaps.clone_from(&known.identity.flaps);
        }
        identity
    }

    pub(super) fn upsert_alert(&mut self, notification: Notification, now: Stamp) -> Vec<Line> {
        let identity = notification.identity;
        if self.open_incidents.get(&notification.incident).is_some_and(|known| known.identity != identity) {
            self.remove_incident(&notification.incident, now);
        }
        let crowded = self.open_incidents.len() >= ALERTS_MAX
            && !self.open_incidents.contains_key(&notification.incident);
        let mut lines = Vec::new();
        if crowded && !self.logged_full {
            let text = format!(
                "more than {ALERTS_MAX} alerts are open, so the least severe are not sent to Alertmanager"
            );
            lines.push(Line::warn(text).hint("use --prefix to listen to fewer systems"));
        }
        self.logged_full = crowded || (self.logged_full && self.open_incidents.len() >= ALERTS_MAX);
        if crowded && !self.evict_less_urgent(&identity, now) {
            return lines;
        }
        if self.alerts.len() >= ALERTS_MAX && !self.alerts.contains_key(&identity) {
            self.make_room();
        }
        self.revision += 1;
        self.changes += 1;
        // Alertmanager counts `group_wait` from `startsAt`, so a recurring fault needs a new start time.
        let since = self
            .incidents
            .reopened_at(&notification.incident)
            .map_or(notification.since, |at| parse_time_or_now(at, now));
        let alert = self.alerts.entry(identity.clone()).or_insert_with(|| AlertmanagerAlert {
            identity: identity.clone(),
            annotations: Annotations::new(),
            since,
            state: self.changes,
            resolved_at: None,
            incidents: BTreeSet::new(),
            is_foreign: false,
            held_until: None,
            paused_until: None,
        });
        (alert.is_foreign, alert.held_until, alert.paused_until) = (false, None, None);
        if alert.resolved_at.take().is_some() {
            alert.since = since;
            alert.state = self.changes;
        }
        if alert.annotations != notification.annotations {
            alert.annotations = notification.annotations;
            alert.state = self.changes;
        }
        alert.incidents.insert(notification.incident.clone());
        let page_document = identity.is_page().then_some(notification.document);
        let open = OpenIncident { page_document, ..OpenIncident::new(identity, notification.system, now) };
        // Keep `posted_at`, which schedules the page's periodic re-trigger at PagerDuty. PagerDuty doesn't
        // get every update, so an update must not postpone the re-trigger.
        let posted_at = self.open_incidents.get(&notification.incident).map_or(now, |known| known.posted_at);
        self.open_incidents.insert(notification.incident, OpenIncident { posted_at, ..open });
        lines
    }

    /// Schedules the resolution of an alert that another forwarder may have opened, unless we have it open
    /// ourselves.
    pub(super) fn resolve_foreign_alert(&mut self, resolution: Notification, now: Stamp) {
        self.changes += 1;
        let is_full = self.alerts.len() >= ALERTS_MAX;
        match self.alerts.get_mut(&resolution.identity) {
            Some(alert) if alert.resolved_at.is_some() => alert.state = self.changes,
            None if !is_full => {
                let alert = AlertmanagerAlert {
                    identity: resolution.identity.clone(),
                    annotations: resolution.annotations,
                    since: resolution.since,
                    state: self.changes,
                    resolved_at: Some(now),
                    incidents: BTreeSet::new(),
                    is_foreign: true,
                    held_until: None,
                    paused_until: None,
                };
                self.alerts.insert(resolution.identity, alert);
            }
            Some(_) | None => {}
        }
    }

    /// Removes the least urgent open incident if it is less urgent than `identity`. Returns whether one was
    /// removed.
    fn evict_less_urgent(&mut self, identity: &AlertIdentity, now: Stamp) -> bool {
        let least =
            self.open_incidents.iter().min_by_key(|(_, open_incident)| open_incident.identity.urgency());
        let least = least.filter(|(_, open_incident)| open_incident.identity.urgency() < identity.urgency());
        let Some(incident) = least.map(|(incident, _)| incident.clone()) else { return false };
        self.remove_incident(&incident, now);
        true
    }

    /// Gives an alert the annotations of its resolution if its peer was removed. Alertmanager would otherwise
    /// send the resolution with the advice to start that server.
    pub(super) fn annotate_removal(&mut self, resolution: &Notification) {
        if resolution.document.is_removal()
            && let Some(open) = self.open_incidents.get(&resolution.incident)
            && let Some(alert) = self.alerts.get_mut(&open.identity)
        {
            alert.annotations.clone_from(&resolution.annotations);
        }
    }

    /// Removes an incident from its Alertmanager alert, after the incident has resolved or its labels have
    /// changed. The alert resolves when its last incident is removed.
    pub(super) fn remove_incident(&mut self, incident: &str, now: Stamp) {
        let Some(open_incident) = self.open_incidents.remove(incident) else { return };
        self.revision += 1;
        let Some(alert) = self.alerts.get_mut(&open_incident.identity) else { return };
        alert.incidents.remove(incident);
        if alert.incidents.is_empty() && alert.resolved_at.is_none() {
            self.changes += 1;
            (alert.resolved_at, alert.state) = (Some(now), self.changes);
        }
    }

    /// Removes each resolved alert once there is nothing left to post about it to any Alertmanager.
    pub(super) fn forget_resolved_alerts(&mut self, now: Stamp) {
        let Self { alerts, receivers, .. } = &*self;
        let is_done_everywhere = |receivers: &[Receiver], alert: &AlertmanagerAlert| {
            receivers.iter().all(|receiver| match &receiver.backlog {
                ReceiverBacklog::States(posted) => posted.is_finished_with(alert, now),
                ReceiverBacklog::Events(_) => true,
            })
        };
        let over: Vec<AlertIdentity> = alerts
            .values()
            .filter(|alert| alert.resolved_at.is_some() && is_done_everywhere(receivers, alert))
            .map(|alert| alert.identity.clone())
            .collect();
        over.iter().for_each(|identity| self.remove(identity));
    }

    /// Removes the resolutions that every Alertmanager has accepted. During a partition, a forwarder on the
    /// other side may have reopened the same alert, and repeating our old resolution would close it.
    pub(super) fn stop_repeating_resolutions(&mut self) {
        let resolved = self.alerts.values().filter(|alert| self.is_resolution_accepted(alert));
        let resolved: Vec<AlertIdentity> = resolved.map(|alert| alert.identity.clone()).collect();
        resolved.iter().for_each(|identity| self.remove(identity));
    }

    /// Whether an alert has resolved, and every Alertmanager has accepted the resolution.
    pub(super) fn is_resolution_accepted(&self, alert: &AlertmanagerAlert) -> bool {
        alert.resolved_at.is_some()
            && self.receivers.iter().all(|receiver| match &receiver.backlog {
                ReceiverBacklog::States(posted) => posted.has_accepted(alert),
                ReceiverBacklog::Events(_) => true,
            })
    }

    /// Evicts the least urgent resolved alert. This is safe even if an unreachable Alertmanager hasn't
    /// received the resolution, because Alertmanager expires alerts by itself.
    fn make_room(&mut self) {
        let resolved_at =
            self.alerts.values().filter_map(|alert| Some((alert.resolved_at?, &alert.identity)));
        let first = resolved_at
            .min_by_key(|(resolved_at, identity)| (identity.urgency(), resolved_at.steady_ns()))
            .map(|(_, identity)| identity.clone());
        if let Some(identity) = first {
            self.remove(&identity);
        }
    }

    fn remove(&mut self, identity: &AlertIdentity) {
        self.alerts.remove(identity);
        for receiver in &mut self.receivers {
            if let ReceiverBacklog::States(posted) = &mut receiver.backlog {
                posted.forget(identity);
            }
        }
    }
}

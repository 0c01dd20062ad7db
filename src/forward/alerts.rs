//! The incidents that are open, and the alerts that represent them at Alertmanager.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::alertmanager::{AlertmanagerAlert, AlertmanagerAlerts};
use super::document::Document;
use super::identity::AlertIdentity;
use super::message::already_over_summary;
use super::notification::{Annotations, Notification, TOPIC};
use super::receiver::{Receiver, alertmanagers};
use super::{ALERTS_MAX, RETRIGGER_INTERVAL};
use crate::base::code;
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::message::{ActiveAlert, Severity, State};

/// How long to fire a warning at Alertmanager for an incident that we learned of only after it had resolved.
/// Alertmanager doesn't notify for an alert that arrives resolved, so the warning must outlast the default
/// `group_wait` of 30 s.
const BRIEF_WARNING_DURATION: Duration = Duration::from_mins(1);

/// An open incident, with the identity of its alert.
#[derive(Clone, Debug)]
pub(super) struct OpenIncident {
    pub(super) identity: AlertIdentity,
    pub(super) system: Option<String>,
    /// Whether the last heartbeat listed this alert as a fault in its own right, while we still treat it as a
    /// symptom of a lost quorum.
    is_listed_as_page: bool,
    /// When the incident was opened, or last re-triggered at PagerDuty.
    posted_at: Stamp,
    /// The document of the page's latest notification. It is kept for re-triggering the page at PagerDuty,
    /// because one that is built from a heartbeat would lack the impact and the advice.
    page_document: Option<Document>,
}

impl OpenIncident {
    fn new(identity: AlertIdentity, system: Option<String>, now: Stamp) -> Self {
        Self { identity, system, is_listed_as_page: false, posted_at: now, page_document: None }
    }

    pub(super) fn is_page(&self) -> bool {
        self.identity.is_page()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SavedAlertmanagerAlert {
    #[serde(rename = "labels")]
    identity: AlertIdentity,
    annotations: Annotations,
    since_ns: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ended_ns: Option<i64>,
    /// The alert's open incidents, as pairs of incident ID and system ID.
    incidents: Vec<(String, Option<String>)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Alerts {
    /// By incident ID.
    open_incidents: BTreeMap<String, OpenIncident>,
    /// The alerts of the open incidents, and the resolved alerts that have yet to be posted or repeated.
    alerts: AlertmanagerAlerts,
    changes: u64,
    /// Whether the warning about too many alerts has been logged.
    logged_full: bool,
}

impl Alerts {
    pub(super) fn by_identity(&self) -> &AlertmanagerAlerts {
        &self.alerts
    }

    pub(super) fn open_incidents(&self) -> &BTreeMap<String, OpenIncident> {
        &self.open_incidents
    }

    /// Whether an incident should page someone: it is open, critical and not just a symptom of a lost quorum.
    pub(super) fn is_page(&self, incident: &str) -> bool {
        self.open_incidents.get(incident).is_some_and(OpenIncident::is_page)
    }

    /// Assigns an incident to the system that lists it now, because a system's ID can change.
    pub(super) fn set_system(&mut self, incident: &str, system: &Option<String>) {
        if let Some(open) = self.open_incidents.get_mut(incident) {
            open.system.clone_from(system);
        }
    }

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

    /// Opens or updates an incident and its alert. `since` is the start time of an alert that isn't open yet.
    /// Returns a warning when the limit on open incidents is first exceeded.
    pub(super) fn upsert(
        &mut self,
        notification: Notification,
        since: Stamp,
        receivers: &mut [Receiver],
        now: Stamp,
    ) -> Option<Line> {
        let identity = notification.identity;
        if self.open_incidents.get(&notification.incident).is_some_and(|known| known.identity != identity) {
            self.remove_incident(&notification.incident, now);
        }
        let crowded = self.open_incidents.len() >= ALERTS_MAX
            && !self.open_incidents.contains_key(&notification.incident);
        let warning = (crowded && !self.logged_full).then(|| {
            let text = format!(
                "more than {ALERTS_MAX} alerts are open, so the least severe are not sent to Alertmanager"
            );
            Line::warn(text).hint("use --prefix to listen to fewer systems")
        });
        self.logged_full = crowded || (self.logged_full && self.open_incidents.len() >= ALERTS_MAX);
        if crowded && !self.evict_less_urgent(&identity, now) {
            return warning;
        }
        if self.alerts.len() >= ALERTS_MAX && !self.alerts.contains_key(&identity) {
            self.make_room(receivers);
        }
        self.changes += 1;
        let new = || AlertmanagerAlert::new(identity.clone(), Annotations::new(), since, self.changes);
        let alert = self.alerts.entry(identity.clone()).or_insert_with(new);
        (alert.held_until, alert.paused_until) = (None, None);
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
        warning
    }

    /// Drops the resolution of a page that we have never posted. It would only open the page's group in
    /// Alertmanager, and so delay the next page.
    pub(super) fn drop_needless_resolution(&mut self, identity: &AlertIdentity, receivers: &mut [Receiver]) {
        self.remove_if(receivers, |alert, receivers| {
            alert.identity == *identity
                && identity.is_page()
                && alert.resolved_at.is_some()
                && !alertmanagers(receivers).any(|posted| posted.has_begun(identity))
        });
    }

    /// Briefly fires an alert that resolved before Alertmanager ever saw it. It is sent as a warning, so that
    /// it wakes nobody.
    pub(super) fn fire_as_brief_warning(&mut self, identity: &AlertIdentity, now: Stamp) {
        let Some(mut alert) = self.alerts.get(identity).filter(|it| it.resolved_at.is_some()).cloned() else {
            return;
        };
        alert.identity.severity = Severity::Warning;
        let is_full = self.alerts.len() > ALERTS_MAX;
        if is_full || self.alerts.get(&alert.identity).is_some_and(|other| other.resolved_at.is_none()) {
            return;
        }
        // The `description` annotation holds the advice, which no longer applies because the fault is over.
        alert.annotations.remove("description");
        let summary = alert.annotations.entry("summary".into()).or_default();
        *summary = already_over_summary(summary);
        self.changes += 1;
        (alert.state, alert.resolved_at) = (self.changes, Some(now.plus(BRIEF_WARNING_DURATION)));
        self.alerts.insert(alert.identity.clone(), alert);
    }

    /// Whether two heartbeats in a row show that an alert is no longer just a symptom of a lost quorum, and
    /// so needs its own page. Waiting for the second heartbeat leaves time for the watcher's event about this
    /// change, which usually arrives after the first.
    pub(super) fn has_outlasted_quorum(&mut self, listed: &ActiveAlert, is_listed_as_part: bool) -> bool {
        let Some(open) = self.open_incidents.get_mut(&listed.incident) else { return false };
        let differs = open.identity.is_folded() && listed.state == State::Firing && !is_listed_as_part;
        std::mem::replace(&mut open.is_listed_as_page, differs) && differs
    }

    /// Returns the notification with which to trigger an open page again at PagerDuty, if that is due.
    /// PagerDuty can discard a page that it has accepted.
    pub(super) fn retrigger(
        &mut self,
        page: &Notification,
        has_quorum: bool,
        now: Stamp,
    ) -> Option<Notification> {
        let open = self.open_incidents.get_mut(&page.incident)?;
        // Re-trigger a page only if its group has a quorum, because a partitioned watcher may still list a
        // server that has recovered. Alerts about a lost quorum or an unreachable site are exempt, because
        // their group has no quorum for as long as they are open.
        let is_group_outage = matches!(open.identity.check.as_deref(), Some(code::META_006 | code::META_101));
        if !(has_quorum || is_group_outage) || now.since(open.posted_at) < RETRIGGER_INTERVAL {
            return None;
        }
        open.posted_at = now;
        let document = open.page_document.as_ref().unwrap_or(&page.document).clone();
        Some(Notification { document, ..page.clone() })
    }

    /// Stops re-sending an incident's alert until `until`, if all incidents of that alert are over.
    pub(super) fn pause(&mut self, incident: &str, is_over: impl Fn(&String) -> bool, until: Stamp) {
        if let Some(open) = self.open_incidents.get(incident)
            && let Some(alert) = self.alerts.get_mut(&open.identity)
            && alert.incidents.iter().all(is_over)
        {
            alert.paused_until = Some(until);
        }
    }

    /// Delays the first post of every open alert.
    pub(super) fn hold(&mut self, until: Stamp) {
        self.alerts.values_mut().for_each(|alert| alert.held_until = Some(until));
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
        let Some(alert) = self.alerts.get_mut(&open_incident.identity) else { return };
        alert.incidents.remove(incident);
        if alert.incidents.is_empty() && alert.resolved_at.is_none() {
            self.changes += 1;
            (alert.resolved_at, alert.state) = (Some(now), self.changes);
        }
    }

    /// Removes each resolved alert once there is nothing left to post about it to any Alertmanager.
    pub(super) fn forget_resolved(&mut self, receivers: &mut [Receiver], now: Stamp) {
        self.remove_if(receivers, |alert, receivers| {
            alert.resolved_at.is_some()
                && alertmanagers(receivers).all(|posted| posted.is_finished_with(alert, now))
        });
    }

    /// Removes the resolutions that every Alertmanager has accepted. During a partition, a forwarder on the
    /// other side may have reopened the same alert, and repeating our old resolution would close it.
    pub(super) fn stop_repeating_resolutions(&mut self, receivers: &mut [Receiver]) {
        self.remove_if(receivers, is_resolution_accepted);
    }

    /// Evicts the least urgent resolved alert. This is safe even if an unreachable Alertmanager hasn't
    /// received the resolution, because Alertmanager expires alerts by itself.
    fn make_room(&mut self, receivers: &mut [Receiver]) {
        let resolved_at =
            self.alerts.values().filter_map(|alert| Some((alert.resolved_at?, &alert.identity)));
        let first = resolved_at
            .min_by_key(|(resolved_at, identity)| (identity.urgency(), resolved_at.steady_ns()))
            .map(|(_, identity)| identity.clone());
        if let Some(identity) = first {
            self.remove_if(receivers, |alert, _| alert.identity == identity);
        }
    }

    fn remove_if(
        &mut self,
        receivers: &mut [Receiver],
        is_over: impl Fn(&AlertmanagerAlert, &[Receiver]) -> bool,
    ) {
        self.alerts.retain(|identity, alert| {
            let is_removed = is_over(alert, receivers);
            if is_removed {
                let alertmanagers = receivers.iter_mut().filter_map(|receiver| receiver.backlog.states_mut());
                alertmanagers.for_each(|posted| posted.forget(identity));
            }
            !is_removed
        });
    }

    pub(super) fn save(&self, receivers: &[Receiver]) -> Vec<SavedAlertmanagerAlert> {
        let system =
            |incident: &String| self.open_incidents.get(incident).and_then(|open| open.system.clone());
        // Don't save resolutions that every Alertmanager has accepted. By the time we restart, another
        // forwarder may have reopened the alert, and repeating our old resolution would close it.
        let alerts = self.alerts.values().filter(|alert| !is_resolution_accepted(alert, receivers));
        let saved = alerts.map(|alert| SavedAlertmanagerAlert {
            identity: alert.identity.clone(),
            annotations: alert.annotations.clone(),
            since_ns: alert.since.wall_ns(),
            ended_ns: alert.resolved_at.map(Stamp::wall_ns),
            incidents: alert.incidents.iter().map(|incident| (incident.clone(), system(incident))).collect(),
        });
        saved.collect()
    }

    pub(super) fn restore(&mut self, saved: Vec<SavedAlertmanagerAlert>, now: Stamp) {
        for mut saved in saved.into_iter().take(ALERTS_MAX) {
            // 2.0.0 and earlier have saved the topic only as the end of the command.
            if let Some(topic) =
                saved.annotations.get("explain").map(|it| it.trim_prefix("metawatch explain ").to_owned())
            {
                saved.annotations.entry(TOPIC.into()).or_insert(topic);
            }
            self.changes += 1;
            let (identity, since) = (saved.identity, Stamp::at_wall(saved.since_ns, now));
            let mut alert = AlertmanagerAlert::new(identity.clone(), saved.annotations, since, self.changes);
            alert.resolved_at = saved.ended_ns.map(|wall_ns| Stamp::at_wall(wall_ns, now));
            for (incident, system) in saved.incidents {
                alert.incidents.insert(incident.clone());
                self.open_incidents.insert(incident, OpenIncident::new(identity.clone(), system, now));
            }
            self.alerts.insert(identity, alert);
        }
    }
}

/// Whether the alert has resolved, and every Alertmanager has accepted the resolution.
fn is_resolution_accepted(alert: &AlertmanagerAlert, receivers: &[Receiver]) -> bool {
    alert.resolved_at.is_some() && alertmanagers(receivers).all(|posted| posted.has_accepted(alert))
}

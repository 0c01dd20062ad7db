//! Takes notifications through the stages that end in the receivers' backlogs, and corrects those backlogs from
//! heartbeats.

use super::alerts::Alerts;
use super::audience::{ReceiverAudience, Relevance};
use super::held::{Arrival, HeldNotifications};
use super::notification::{Batch, Notification, lost_quorum, parse_time_or_now};
use super::orphans;
use super::receiver::Receiver;
use super::resolutions::{Coverage, DeferredResolutions};
use super::systems::{SystemKey, Systems};
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::message::{ActiveAlert, Heartbeat, State};

/// The notifications that are on their way, the alerts that they have opened, and the receivers.
#[derive(Clone, Debug, Default)]
pub(super) struct NotificationRouter {
    pub(super) only_firing: bool,
    pub(super) held: HeldNotifications,
    pub(super) deferred: DeferredResolutions,
    pub(super) alerts: Alerts,
    pub(super) receivers: Vec<Receiver>,
    /// Incremented by every change that should be written to the state file.
    pub(super) revision: u64,
    /// The log lines that `Forward` has yet to return to its caller.
    pub(super) lines: Vec<Line>,
}

impl NotificationRouter {
    fn coverage(&self) -> Coverage<'_> {
        Coverage { alerts: &self.alerts, held: &self.held, deferred: &self.deferred }
    }

    /// Passes a notification to `defer_resolution`, unless it is held because its alert may already be over.
    pub(super) fn hold_if_late(
        &mut self,
        notification: Notification,
        arrival: Arrival,
        systems: &mut Systems,
        now: Stamp,
    ) {
        self.revision += 1;
        let is_page = self.alerts.is_page(&notification.incident);
        if let Some(batch) = self.held.hold_if_late(notification, arrival, is_page, systems.uptime(now), now)
        {
            self.defer_resolution(batch, systems, now);
        }
    }

    /// Releases the held notifications whose deadline has passed.
    pub(super) fn release_overdue(&mut self, systems: &mut Systems, now: Stamp) {
        for batch in self.held.release_overdue(systems.uptime(now), now) {
            self.defer_resolution(batch, systems, now);
        }
    }

    /// Passes a batch to `fan_out`, unless it resolves a lost quorum or `MetawatchQuiet`, or must wait behind
    /// such a resolution.
    pub(super) fn defer_resolution(&mut self, batch: Batch, systems: &mut Systems, now: Stamp) {
        self.revision += 1;
        let Some(batch) = self.deferred.defer(batch, &self.alerts) else { return };
        // If the incident pages again, its deferred resolution must go first.
        self.send_deferred(&batch.last.incident, systems, now);
        self.fan_out_batch(batch, systems, now);
    }

    /// Sends each deferred resolution once the remaining faults have their own pages. `heartbeat`, if given,
    /// has just arrived on time.
    pub(super) fn send_due_resolutions(
        &mut self,
        heartbeat: Option<&Heartbeat>,
        systems: &mut Systems,
        now: Stamp,
    ) {
        for incident in self.coverage().due(heartbeat, systems, now) {
            self.send_deferred(&incident, systems, now);
        }
        self.deferred.pause_repetitions(&mut self.alerts, &self.held, now);
    }

    /// Sends the due resolutions of systems from which no heartbeat is expected.
    pub(super) fn send_unwatched_resolutions(&mut self, systems: &mut Systems, now: Stamp) {
        for incident in self.coverage().due_unwatched(systems, now) {
            self.send_deferred(&incident, systems, now);
        }
    }

    /// Sends an incident's deferred resolution, if it has one.
    pub(super) fn send_deferred(&mut self, incident: &str, systems: &mut Systems, now: Stamp) {
        let Some((batch, later)) = self.deferred.take(incident) else { return };
        self.fan_out_batch(batch, systems, now);
        later.into_iter().for_each(|notification| self.fan_out(notification, systems, now));
    }

    fn fan_out_batch(&mut self, Batch { earlier, last }: Batch, systems: &mut Systems, now: Stamp) {
        let identity =
            |alerts: &Alerts| alerts.open_incidents().get(&last.incident).map(|open| open.identity.clone());
        let posted = identity(&self.alerts);
        earlier.into_iter().for_each(|notification| self.fan_out(notification, systems, now));
        let unposted = identity(&self.alerts).filter(|identity| posted.as_ref() != Some(identity));
        let is_already_over = last.is_already_over;
        self.fan_out(last, systems, now);
        if let Some(identity) = unposted {
            if is_already_over {
                self.alerts.fire_as_brief_warning(&identity, now);
            }
            self.alerts.drop_needless_resolution(&identity, &mut self.receivers);
        }
    }

    /// Applies a notification to the open alerts, and offers it to every receiver.
    pub(super) fn fan_out(&mut self, notification: Notification, systems: &mut Systems, now: Stamp) {
        self.revision += 1;
        let open = self.alerts.open_incidents().get(&notification.incident);
        let relevance = Relevance::of(&notification, open.map(|it| &it.identity), self.only_firing);
        let notification = Notification { identity: self.alerts.identity_for(&notification), ..notification };
        self.receivers
            .iter_mut()
            .for_each(|receiver| receiver.enqueue_if_wanted(&notification, relevance, now));
        match notification.state {
            State::Resolved => self.close(notification, systems, now),
            State::Firing | State::Suspected if relevance.is_wanted => self.open(notification, systems, now),
            State::Firing | State::Suspected => {}
        }
    }

    /// Adds an incident to the open alerts, or updates it.
    fn open(&mut self, notification: Notification, systems: &Systems, now: Stamp) {
        // Alertmanager counts `group_wait` from `startsAt`, so a recurring fault needs a new start time.
        let reopened_at = systems.incidents.reopened_at(&notification.incident);
        let since = reopened_at.map_or(notification.since, |at| parse_time_or_now(at, now));
        self.lines.extend(self.alerts.upsert(notification, since, &mut self.receivers, now));
    }

    /// Removes a resolved incident from the open alerts.
    fn close(&mut self, resolution: Notification, systems: &mut Systems, now: Stamp) {
        let was_page = self.alerts.is_page(&resolution.incident);
        self.alerts.annotate_removal(&resolution);
        self.alerts.remove_incident(&resolution.incident, now);
        if resolution.identity.is_quorum()
            && was_page
            && !self.coverage().has_quorum_page(&resolution.identity.quorum_key())
        {
            let shared = resolution.with_incident(resolution.identity.quorum_key());
            self.enqueue_at_pagers(&shared, now);
        }
        if !resolution.identity.is_page() || resolution.is_catch_up {
            return;
        }
        // If another forwarder may have this page open, keep the resolution for `orphans` to post later.
        // There are two such cases: we never opened the page ourselves, or the outage continues and a
        // partitioned forwarder could reopen the page.
        if !was_page || self.coverage().lasting_pages().next().is_some() {
            systems.entry(&resolution.system).orphans.record_resolution(resolution);
        } else {
            systems.entry(&resolution.system).orphans.record_outage(resolution.identity.group.as_deref());
        }
    }

    /// Queues a notification for PagerDuty receivers only.
    pub(super) fn enqueue_at_pagers(&mut self, notification: &Notification, now: Stamp) {
        let pagers = self.receivers.iter_mut().filter(|it| it.audience == ReceiverAudience::Pager);
        pagers.for_each(|pager| pager.enqueue(notification, now));
    }

    /// Updates the open alerts from a heartbeat that arrived on time, and then posts whatever each receiver is
    /// missing.
    ///
    /// Core NATS delivers at most once, so a forwarder that only relayed events could miss a page or leave it
    /// open. There is only a difference if an event was missed or dropped, or if a receiver is new.
    pub(super) fn reconcile(&mut self, heartbeat: &Heartbeat, systems: &mut Systems, now: Stamp) {
        for posted in self.receivers.iter_mut().filter_map(|receiver| receiver.backlog.states_mut()) {
            posted.last_heartbeat_at = Some(now);
        }
        for listed in &heartbeat.active {
            let notification = || Notification::of_incident(listed, heartbeat, now);
            if self.has_expired(listed, systems) {
                self.open(notification(), systems, now);
                // Nothing has changed if too many alerts are open.
                self.revision += u64::from(self.alerts.open_incidents().contains_key(&listed.incident));
            }
            if self.alerts.has_outlasted_quorum(listed, lost_quorum(listed, heartbeat).is_some()) {
                // The alert now pages by itself. Give it a unique ID, because a webhook may have received the
                // original ID while the alert was only a symptom of a lost quorum, and would drop the page as
                // a duplicate.
                let page = notification().with_unique_id(now).after_firing();
                self.defer_resolution(page.into(), systems, now);
            }
            if self.alerts.is_page(&listed.incident) && !self.deferred.contains(&listed.incident) {
                self.post_missing_page(notification(), heartbeat.shows_quorum_of(&listed.group), now);
            }
        }
        self.send_due_resolutions(Some(heartbeat), systems, now);
        self.post_missing_resolutions(heartbeat, systems, now);
        self.resolve_orphans(heartbeat, systems, now);
    }

    /// Whether the heartbeat lists an alert that we closed because no heartbeats arrived for `--keep`.
    fn has_expired(&self, listed: &ActiveAlert, systems: &Systems) -> bool {
        let id = &listed.incident;
        let is_known = self.alerts.open_incidents().contains_key(id) || self.held.contains(id);
        let is_unwanted = self.only_firing && listed.state == State::Suspected;
        !is_known && !is_unwanted && systems.incidents.state_of(id) == Some(listed.state)
    }

    /// Queues an open page for the receivers that don't have it, and re-triggers it at PagerDuty if that is due.
    fn post_missing_page(&mut self, page: Notification, has_quorum: bool, now: Stamp) {
        let Some(open) = self.alerts.open_incidents().get(&page.incident) else { return };
        let page = Notification { identity: open.identity.clone(), ..page };
        if let Some(retrigger) = self.alerts.retrigger(&page, has_quorum, now) {
            self.enqueue_at_pagers(&retrigger, now);
        }
        for receiver in self.receivers.iter_mut().filter(|receiver| receiver.is_missing(&page)) {
            receiver.enqueue(&page, now);
            self.revision += 1;
        }
    }

    fn post_missing_resolutions(&mut self, heartbeat: &Heartbeat, systems: &Systems, now: Stamp) {
        for number in 0..self.receivers.len() {
            let wants_only_pages = self.receivers[number].wants_only_pages();
            for incident in self.receivers[number].open_incidents() {
                let Some(known) = systems.incidents.of_system(&incident, &heartbeat.system) else { continue };
                // If we missed a page's resolution, the alert may be open again as a warning. The page must
                // still be resolved.
                let is_no_page =
                    wants_only_pages && heartbeat.is_calm_in(&known.group) && !self.alerts.is_page(&incident);
                let is_waiting = self.deferred.contains(&incident) || self.held.contains(&incident);
                if (known.state == State::Resolved || is_no_page) && !is_waiting {
                    let ended = ActiveAlert { state: State::Resolved, ..known.clone() };
                    let resolution = Notification::of_incident(&ended, heartbeat, now);
                    self.receivers[number].enqueue(&resolution.with_unique_id(now), now);
                    self.revision += 1;
                }
            }
        }
    }

    fn resolve_orphans(&mut self, heartbeat: &Heartbeat, systems: &mut Systems, now: Stamp) {
        for resolution in orphans::take_resolutions(heartbeat, systems, self.coverage(), now) {
            self.revision += 1;
            self.receivers.iter_mut().for_each(|receiver| receiver.enqueue_precaution(&resolution, now));
        }
    }

    /// Resolves the open alerts of an unmonitored system at every receiver, except for `MetawatchQuiet`. If a
    /// cluster is decommissioned together with its watchers, no resolution is ever published, so its pages
    /// would otherwise stay open forever.
    pub(super) fn expire(&mut self, system: &SystemKey, systems: &mut Systems, now: Stamp) {
        let open = self.alerts.open_incidents().iter();
        let over = open.filter(|(_, open)| open.system == *system && !open.identity.is_quiet());
        let over: Vec<String> = over.map(|(incident, _)| incident.clone()).collect();
        if over.is_empty() {
            return;
        }
        self.revision += 1;
        let text = format!(
            "closing {} open alerts without a confirmed recovery, because no watcher is reporting on them",
            over.len()
        );
        self.lines.push(Line::warn(text).hint("--keep sets how long they stay open"));
        for incident in over {
            self.send_deferred(&incident, systems, now);
            let open = self.alerts.open_incidents().get(&incident).zip(systems.incidents.get(&incident));
            match open.map(|(open, known)| {
                Notification::of_expired(known, &open.identity, &open.system, &systems.name_of(system), now)
            }) {
                Some(resolution) => self.fan_out(resolution.after_firing(), systems, now),
                None => self.alerts.remove_incident(&incident, now),
            }
        }
    }
}

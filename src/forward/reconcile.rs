//! Corrects the open alerts and the receivers from each fresh heartbeat.
//!
//! Core NATS delivers at most once, so a forwarder that only relayed events could miss a page or leave it
//! open. This module updates the open alerts from the heartbeat, and then posts whatever each receiver is
//! missing. There is only a difference if an event was missed or dropped, or if a receiver is new.

use super::notification::{Notification, lost_quorum};
use super::receiver::ReceiverBacklog;
use super::{Forward, RETRIGGER_INTERVAL};
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::message::{ActiveAlert, Heartbeat, State};
use crate::watcher::daemon::Line;

impl Forward {
    pub(super) fn reconcile(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Vec<Line> {
        for receiver in &mut self.receivers {
            if let ReceiverBacklog::States(posted) = &mut receiver.backlog {
                posted.last_heartbeat_at = Some(now);
            }
        }
        let mut lines = Vec::new();
        for listed in &heartbeat.active {
            let notification = || Notification::of_incident(listed, heartbeat, now);
            if self.has_expired(listed) {
                lines.extend(self.upsert_alert(notification(), now));
            }
            if self.has_outlasted_quorum(listed, lost_quorum(listed, heartbeat).is_some()) {
                // The alert now pages by itself. Give it a unique ID, because a webhook may have received the
                // original ID while the alert was only a symptom of a lost quorum, and would drop the page as
                // a duplicate.
                lines.extend(self.defer_resolution(
                    notification().with_unique_id(now),
                    Some(State::Firing),
                    now,
                ));
            }
            if self.is_page(&listed.incident) && !self.deferred_resolutions.contains_key(&listed.incident) {
                self.post_missing_page(&notification(), heartbeat.shows_quorum_of(&listed.group), now);
            }
        }
        lines.extend(self.send_due_resolutions(Some(heartbeat), now));
        self.post_missing_resolutions(heartbeat, now);
        self.resolve_orphans(heartbeat, now);
        lines
    }

    /// Whether the heartbeat lists an alert that we closed because no heartbeats arrived for `--keep`.
    fn has_expired(&self, listed: &ActiveAlert) -> bool {
        let id = &listed.incident;
        let is_known = self.open_incidents.contains_key(id) || self.held.contains_key(id);
        let is_unwanted = self.rules.only_firing && listed.state == State::Suspected;
        !is_known && !is_unwanted && self.incidents.state_of(id) == Some(listed.state)
    }

    /// Whether two heartbeats in a row show that an alert is no longer just a symptom of a lost quorum, and
    /// so needs its own page. Waiting for the second heartbeat leaves time for the watcher's event about this
    /// change, which usually arrives after the first.
    fn has_outlasted_quorum(&mut self, listed: &ActiveAlert, is_listed_as_part: bool) -> bool {
        let Some(open) = self.open_incidents.get_mut(&listed.incident) else { return false };
        let differs = open.identity.is_folded() && listed.state == State::Firing && !is_listed_as_part;
        std::mem::replace(&mut open.is_listed_as_page, differs) && differs
    }

    /// Queues an open page for the receivers that don't have it. PagerDuty is also re-triggered periodically,
    /// because it can discard a page that it has accepted.
    fn post_missing_page(&mut self, page: &Notification, has_quorum: bool, now: Stamp) {
        let Some(open) = self.open_incidents.get_mut(&page.incident) else { return };
        let page = Notification { identity: open.identity.clone(), ..page.clone() };
        // Re-trigger a page only if its group has a quorum, because a partitioned watcher may still list a
        // server that has recovered. Alerts about a lost quorum or an unreachable site are exempt, because
        // their group has no quorum for as long as they are open.
        let is_group_outage = matches!(open.identity.check.code(), Some(code::META_006 | code::META_101));
        if (has_quorum || is_group_outage) && now.since(open.posted_at) >= RETRIGGER_INTERVAL {
            open.posted_at = now;
            let document = open.page_document.clone().unwrap_or_else(|| page.document.clone());
            self.enqueue_at_pagers(&Notification { document, ..page.clone() }, now);
        }
        for receiver in self.receivers.iter_mut().filter(|receiver| receiver.is_missing(&page)) {
            receiver.enqueue(&page, now);
            self.revision += 1;
        }
    }

    fn post_missing_resolutions(&mut self, heartbeat: &Heartbeat, now: Stamp) {
        for number in 0..self.receivers.len() {
            let wants_only_pages = self.receivers[number].wants_only_pages();
            for incident in self.receivers[number].open_incidents() {
                let Some(known) = self.incidents.of_system(&incident, &heartbeat.system) else { continue };
                // If we missed a page's resolution, the alert may be open again as a warning. The page must
                // still be resolved.
                let is_no_page =
                    wants_only_pages && heartbeat.is_calm_in(&known.group) && !self.is_page(&incident);
                let is_waiting =
                    self.deferred_resolutions.contains_key(&incident) || self.held.contains_key(&incident);
                if (known.state == State::Resolved || is_no_page) && !is_waiting {
                    let ended = ActiveAlert { state: State::Resolved, ..known.clone() };
                    let resolution = Notification::of_incident(&ended, heartbeat, now);
                    self.receivers[number].enqueue(&resolution.with_unique_id(now), now);
                    self.revision += 1;
                }
            }
        }
    }
}

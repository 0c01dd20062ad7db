//! Fetches missed events from the *history*: the log of recent incidents that the watchers keep and serve on
//! request.
//!
//! Core NATS stores nothing for a disconnected subscriber, so an outage that begins and ends while the
//! forwarder is restarting would otherwise never be reported.

use std::collections::BTreeSet;
use std::time::Duration;

use super::held::{Arrival, LATE_WAIT};
use super::identity::AlertIdentity;
use super::message::already_over_summary;
use super::notification::Notification;
use super::{ALERTS_MAX, Forward};
use crate::base::log::Line;
use crate::base::stamp::{Stamp, parse_wall_ns};
use crate::message::{Event, Heartbeat, Severity, State};
use crate::publish::history::{EVENTS_KEPT_FOR, HistoryQuery, HistoryReply, IncidentRecord, ago_ns};

/// How often to query the watchers' incident history even if no event seems to be missing. An incident that
/// opens and resolves between two received heartbeats leaves no other trace.
const QUERY_INTERVAL: Duration = Duration::from_secs(60);
/// How soon to repeat a history query that got no reply.
const QUERY_RETRY: Duration = Duration::from_secs(5);
/// How far each history query overlaps the previous one. A different watcher may respond, whose incident
/// history or clock is behind.
const OVERLAP: Duration = Duration::from_secs(60);
/// How long to fire a warning at Alertmanager for an incident that we learned of only after it had resolved.
/// Alertmanager doesn't notify for an alert that arrives resolved, so the warning must outlast the default
/// `group_wait` of 30 s.
const BRIEF_WARNING_DURATION: Duration = Duration::from_secs(60);

/// Tracks when to query the watchers' history.
#[derive(Clone, Debug, Default)]
pub(super) struct HistoryCursor {
    /// The incident ID and `seq` of the missed events that triggered the last query, so that the same gap
    /// doesn't trigger a query twice.
    gaps: BTreeSet<(String, u64)>,
    next_query_at: Option<Stamp>,
}

impl Forward {
    /// Whether to query the watchers' incident history for missed events now. Call this before passing the
    /// same heartbeat to [`Self::heartbeat`].
    pub(crate) fn is_behind(&mut self, heartbeat: &Heartbeat, now: Stamp) -> bool {
        let gaps = self.incidents.gaps(heartbeat);
        let has_new_gaps = !gaps.is_subset(&self.history_cursor.gaps);
        if has_new_gaps {
            self.history_cursor.gaps = gaps;
        }
        let is_back = self.systems.is_silent(&heartbeat.system) && !heartbeat.is_blind();
        has_new_gaps || is_back || self.history_cursor.next_query_at.is_none_or(|at| now.has_reached(at))
    }

    /// Returns the history query to send, and schedules a retry in case no reply arrives.
    pub(crate) fn query(&mut self, now: Stamp) -> HistoryQuery {
        self.history_cursor.next_query_at = Some(now.plus(QUERY_RETRY));
        let since = self.systems.iter().filter_map(|(_, system)| system.history_known_until).min();
        HistoryQuery { since: since.map(|wall_ns| Stamp::at_wall(wall_ns, now).to_string()), events: true }
    }

    /// Handles the reply to a history query. The first reply from a system sets the baseline: incidents that
    /// had already resolved by then aren't reported.
    pub(crate) fn catch_up(&mut self, reply: &HistoryReply, now: Stamp) -> Vec<Line> {
        self.incidents.announced_interval = Duration::from_millis(reply.interval_ms.unwrap_or(0));
        let (Some(_), Some(reply_ns)) = (&reply.system, parse_wall_ns(&reply.timestamp)) else {
            return Vec::new();
        };
        self.history_cursor.next_query_at = Some(now.plus(QUERY_INTERVAL));
        let (known, replied_at) =
            (self.systems.entry(&reply.system).history_known_until, Stamp::at_wall(reply_ns, now));
        self.revision += u64::from(known.is_none());
        let since = known.unwrap_or(reply_ns).min(reply_ns);
        for (_, system) in self.systems.iter_mut() {
            system.history_known_until.take_if(|until| *until <= ago_ns(EVENTS_KEPT_FOR, replied_at));
        }
        self.systems.entry(&reply.system).history_known_until = Some(since.max(ago_ns(OVERLAP, replied_at)));
        let mut lines = Vec::new();
        for record in reply.incidents.iter().filter(|record| !record.end_unknown) {
            if record.lasted_until(since) || self.open_incidents.contains_key(&record.incident) {
                lines.extend(self.replay(record, now));
            } else if known.is_none() {
                self.record_earlier_page(record, reply, now);
            }
        }
        lines.extend(self.send_due_resolutions(None, now));
        lines
    }

    /// Remembers a page that resolved before this forwarder first started. A previous forwarder may have lost
    /// its state and left the page open at the receivers.
    fn record_earlier_page(&mut self, record: &IncidentRecord, reply: &HistoryReply, now: Stamp) {
        let Some(raw) = record.events.values().next_back() else { return };
        let event = serde_json::from_str::<Event>(raw.get()).ok();
        let resolution =
            event.filter(|event| event.state == State::Resolved && event.severity == Severity::Critical);
        if let Some(resolution) = resolution {
            let mut resolution = Notification::of_event(&resolution, raw.get(), now);
            // Resolve the alert as a page of its own. Another forwarder may have paged for it, even if the
            // watchers' history shows it only as a symptom of a lost quorum.
            resolution.identity.quorum_incident = None;
            if reply.incidents.iter().any(|later| later.overtakes(record)) {
                // Alertmanager would announce "s1 is back" under the labels of the later incident. PagerDuty gets no
                // text, and has a key for each incident. Those of a lost quorum share one, so they wait for the last.
                let receivers = self.receivers.iter_mut().filter(|_| !resolution.identity.is_quorum());
                receivers.for_each(|receiver| receiver.enqueue_precaution(&resolution, now));
            } else {
                self.systems.entry(&resolution.system).orphans.record_resolution(resolution);
            }
        }
    }

    fn replay(&mut self, record: &IncidentRecord, now: Stamp) -> Vec<Line> {
        let mut lines = Vec::new();
        for raw in record.events.values() {
            let event = serde_json::from_str::<Event>(raw.get()).ok();
            let Some(event) = event.filter(|event| !self.incidents.is_past(event)) else { continue };
            // The history can contain an event that is so new that it hasn't been published yet, and that
            // shouldn't be held as late. We can recognize such an event only after receiving a heartbeat to
            // compare timestamps with.
            let is_new =
                self.systems.get(&event.system).is_some_and(|system| system.last_heartbeat_ms.is_some())
                    && now.since(self.started) > LATE_WAIT
                    && self.arrival_of(&event, now) == Arrival::InTime;
            let arrival = match (record.is_open(), is_new) {
                (true, true) => Arrival::InTime,
                (true, false) => Arrival::AfterGap,
                (false, true)
                    if event.state == State::Resolved && !self.held.contains_key(&event.incident) =>
                {
                    Arrival::InTime
                }
                (false, _) => Arrival::AlreadyOver,
            };
            lines.extend(self.deduplicate(&event, raw.get(), arrival, now));
        }
        lines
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
}

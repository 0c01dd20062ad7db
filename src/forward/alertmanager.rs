//! Builds the posts for Alertmanager, which needs open alerts to be re-sent periodically.
//!
//! Alertmanager resolves an alert once its `endsAt` has passed. An open alert is therefore re-sent with
//! `endsAt` a few minutes ahead, and a resolved alert is sent with its real end time, repeatedly for a while.
//! Alertmanager identifies an alert by its labels, so two incidents with the same labels are one alert, which
//! is open while either incident is.

use std::cmp::{Reverse, min_by_key};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::delivery_log::Delivered;
use super::identity::AlertIdentity;
use super::notification::{Annotations, TOPIC};
use super::systems::Systems;
use super::systems::evidence::AlertSubject;
use crate::base::stamp::Stamp;
use crate::present::runbook::RunbookUrl;

/// How often an open warning is re-sent.
pub(crate) const AGAIN: Duration = Duration::from_mins(1);
/// How often a critical alert is re-sent. This is short because Alertmanager forgets its alerts when it
/// restarts.
const CRITICAL_RESEND_INTERVAL: Duration = Duration::from_secs(10);
/// How far in the future the `endsAt` of an open alert is set. It matches Alertmanager's default
/// `resolve_timeout`.
pub(crate) const AHEAD: Duration = Duration::from_mins(5);
/// How long a resolution is repeated, because an Alertmanager that has just started may have missed it. Each
/// repetition keeps the alert's group alive in Alertmanager, which delays the next page in that group.
pub(crate) const ENDS_TOLD: Duration = Duration::from_mins(1);
/// The delay before a resolution is first repeated. It is short, because Alertmanager ignores the first post
/// if the resolution is dated ahead of its own clock.
const RESOLUTION_RESEND_MIN: Duration = Duration::from_secs(1);
/// How far a resolution is backdated until a response has revealed Alertmanager's clock. If that clock is
/// behind ours, Alertmanager would treat the resolution as an alert that still fires, and page.
const UNKNOWN_SKEW_NS: i64 = 10_000_000_000;
/// The largest number of alerts in one post.
const POST_MAX: usize = 64;

/// An alert in the format of the v2 API.
#[derive(Serialize)]
struct Alert<'a> {
    labels: &'a AlertIdentity,
    annotations: PostedAnnotations,
    #[serde(rename = "startsAt")]
    starts_at: String,
    #[serde(rename = "endsAt")]
    ends_at: String,
    /// The same link as `runbook_url`. Alertmanager's default templates and its web interface show this one as
    /// "Source".
    #[serde(rename = "generatorURL", skip_serializing_if = "Option::is_none")]
    generator_url: Option<String>,
}

#[derive(Serialize)]
struct PostedAnnotations {
    #[serde(flatten)]
    saved: Annotations,
    #[serde(skip_serializing_if = "Option::is_none")]
    runbook_url: Option<String>,
}

pub(super) type AlertmanagerAlerts = BTreeMap<AlertIdentity, AlertmanagerAlert>;

/// The current state of an alert, as it is posted to Alertmanager.
#[derive(Clone, Debug)]
pub(super) struct AlertmanagerAlert {
    pub(super) identity: AlertIdentity,
    pub(super) annotations: Annotations,
    pub(super) since: Stamp,
    /// The alert's version, which is compared with the version that each Alertmanager has accepted. It is the
    /// value of `Alerts::changes` when the alert last changed.
    pub(super) state: u64,
    pub(super) resolved_at: Option<Stamp>,
    /// The IDs of the open incidents that share this alert's labels.
    pub(super) incidents: BTreeSet<String>,
    /// For an open alert that was restored from the state file, the time before which it isn't posted. The
    /// alert may have resolved during the restart.
    pub(super) held_until: Option<Stamp>,
    /// The alert isn't re-sent before this time. Set while we defer its resolution, because another forwarder
    /// may have delivered that resolution, and re-sending would page again.
    pub(super) paused_until: Option<Stamp>,
}

impl AlertmanagerAlert {
    pub(super) fn new(identity: AlertIdentity, annotations: Annotations, since: Stamp, state: u64) -> Self {
        Self {
            identity,
            annotations,
            since,
            state,
            resolved_at: None,
            incidents: BTreeSet::new(),
            held_until: None,
            paused_until: None,
        }
    }
}

/// The delivery state of the alerts at one Alertmanager.
#[derive(Clone, Debug, Default)]
pub(super) struct PostedStates {
    /// For each alert, the version that was last delivered and when. An alert that was rejected individually
    /// is entered too, so that it is retried at the normal interval.
    accepted: BTreeMap<AlertIdentity, (u64, Stamp)>,
    /// The alerts in the in-flight post, with their versions.
    in_flight: Vec<(AlertIdentity, u64)>,
    /// The deliveries of critical alerts and resolutions to log if Alertmanager accepts the in-flight post.
    to_log: BTreeMap<AlertIdentity, Delivered>,
    /// Whether each alert was last logged as resolved or as firing, so that repeated posts aren't logged.
    logged_as_resolved: BTreeMap<AlertIdentity, bool>,
    /// The alerts of a rejected batch. Any of them may have caused the rejection, so they are retried one at
    /// a time.
    posted_singly: BTreeSet<AlertIdentity>,
    /// The alerts that Alertmanager rejected even when posted alone. Each is logged only once.
    logged_rejections: BTreeSet<AlertIdentity>,
    /// The time at which each undelivered critical alert became due. If the alert resolves before delivery,
    /// its entry stays until the resolution is accepted.
    critical_since: BTreeMap<AlertIdentity, Stamp>,
    /// Whether the last post was not accepted.
    is_failing: bool,
    /// A lower bound on how far Alertmanager's clock is ahead of ours; `None` before its first response.
    skew_ns: Option<i64>,
    /// When the last heartbeat arrived on time. A resolution is only repeated after a new heartbeat.
    pub(super) last_heartbeat_at: Option<Stamp>,
}

impl PostedStates {
    pub(super) fn set_skew(&mut self, skew_ns: i64) {
        // If the first response shows that Alertmanager's clock is over a minute ahead, it may have treated
        // our open alerts as expired, so re-send them with a corrected `endsAt`.
        if self.skew_ns.replace(skew_ns).is_none()
            && skew_ns > 0
            && Duration::from_nanos(skew_ns.unsigned_abs()) > AGAIN
        {
            self.accepted.clear();
        }
    }

    /// Whether the current state of an alert must be posted now.
    fn is_due(&self, alert: &AlertmanagerAlert, systems: &Systems, now: Stamp) -> bool {
        self.due_at(alert, systems, now).is_some_and(|at| now.has_reached(at))
    }

    /// When to post an alert next; `None` if no post can be scheduled yet. A resolution is only repeated
    /// after a new heartbeat. While heartbeats are missing, another forwarder may have reopened the alert,
    /// and our old resolution would close it.
    fn due_at(&self, alert: &AlertmanagerAlert, systems: &Systems, now: Stamp) -> Option<Stamp> {
        if waits_for_evidence(alert, systems, now) {
            return None;
        }
        let is_repeated_resolution =
            alert.resolved_at.is_some_and(|resolved_at| self.has_accepted_resolution(alert, resolved_at));
        let is_confirmed =
            |at: &Stamp| self.last_heartbeat_at.is_some_and(|received| received.has_reached(*at));
        self.planned_at(alert, now).filter(|at| !is_repeated_resolution || is_confirmed(at))
    }

    fn has_accepted_resolution(&self, alert: &AlertmanagerAlert, resolved_at: Stamp) -> bool {
        self.accepted
            .get(&alert.identity)
            .is_some_and(|(state, at)| *state == alert.state && at.has_reached(resolved_at))
    }

    /// When the resend schedule calls for the next post of an alert, regardless of heartbeats; `None` for
    /// never.
    fn planned_at(&self, alert: &AlertmanagerAlert, now: Stamp) -> Option<Stamp> {
        let Some((_, at)) = self.accepted.get(&alert.identity).filter(|(state, _)| *state == alert.state)
        else {
            return alert.held_until.filter(|_| alert.resolved_at.is_none()).or(Some(now));
        };
        let Some(resolved_at) = alert.resolved_at else {
            let again = at.plus(if alert.identity.is_critical() { CRITICAL_RESEND_INTERVAL } else { AGAIN });
            return Some(again).max(alert.paused_until);
        };
        let since_resolution = at.since(resolved_at);
        if since_resolution < ENDS_TOLD {
            // Stop repeating after `ENDS_TOLD`, because each repetition keeps Alertmanager's notification
            // group alive. If the fault returns too late to count as flapping, its alert has the same labels
            // as before, and would be delayed by joining the old group.
            let again = at.plus(since_resolution.max(RESOLUTION_RESEND_MIN));
            return Some(again.clamp(resolved_at, resolved_at.plus(ENDS_TOLD)));
        }
        // Both the alert and its resolution were rejected. Keep retrying, because the dead man's switch isn't
        // pinged again until a post is accepted.
        self.critical_since.contains_key(&alert.identity).then(|| at.plus(CRITICAL_RESEND_INTERVAL))
    }

    /// Records the time at which each critical alert became due, so that the dead man's switch can detect
    /// stalled deliveries. Call this even if nothing can be posted now.
    pub(super) fn start_waits(&mut self, alerts: &AlertmanagerAlerts, systems: &Systems, now: Stamp) {
        for alert in
            alerts.values().filter(|alert| alert.resolved_at.is_none() && alert.identity.is_critical())
        {
            if !self.critical_since.contains_key(&alert.identity) && self.is_due(alert, systems, now) {
                self.critical_since.insert(alert.identity.clone(), now);
            }
        }
    }

    /// Returns the time at which an undelivered critical alert became due. Returns `None` if the delay is
    /// deliberate: Alertmanager is working, but we are waiting for heartbeats to confirm the alert's
    /// resolution.
    pub(super) fn critical_waiting_since(
        &self,
        alert: &AlertmanagerAlert,
        systems: &Systems,
        now: Stamp,
    ) -> Option<Stamp> {
        let since = self.critical_since.get(&alert.identity).copied();
        since.filter(|_| self.is_failing || !waits_for_evidence(alert, systems, now))
    }

    /// Returns the body of the next post, if any alert is due, and marks its alerts as in flight.
    pub(super) fn next(
        &mut self,
        alerts: &AlertmanagerAlerts,
        systems: &Systems,
        runbook_url: Option<&RunbookUrl>,
        now: Stamp,
    ) -> Option<String> {
        let due = || alerts.values().filter(|alert| self.is_due(alert, systems, now));
        let together = due().filter(|alert| !self.posted_singly.contains(&alert.identity));
        let mut posted: Vec<&AlertmanagerAlert> = together.collect();
        posted.sort_by_key(|alert| {
            Reverse((alert.resolved_at.is_none() && alert.identity.is_critical(), alert.identity.urgency()))
        });
        posted.truncate(POST_MAX);
        if posted.is_empty() {
            posted.extend(due().next());
        }
        if posted.is_empty() {
            return None;
        }
        self.in_flight = posted.iter().map(|alert| (alert.identity.clone(), alert.state)).collect();
        self.to_log = posted
            .iter()
            .filter_map(|alert| Some((alert.identity.clone(), self.delivered(alert)?)))
            .collect();
        // `endsAt` must be in the past on both clocks for a resolved alert, and in the future on both for an
        // open alert.
        let skew_ns = self.skew_ns.unwrap_or(0);
        let shifted = |by_ns: i64| Stamp::at_wall(now.wall_ns().saturating_add(by_ns), now);
        let (earlier, later) = (shifted(skew_ns.min(0)), shifted(skew_ns.max(0)));
        let is_first = self.skew_ns.is_none() && self.accepted.is_empty();
        let past = if is_first { shifted(-UNKNOWN_SKEW_NS) } else { earlier };
        let alerts = posted.iter().map(|alert| {
            let end = match alert.resolved_at {
                Some(resolved_at) if now.has_reached(resolved_at) => {
                    min_by_key(resolved_at, past, |at| at.wall_ns())
                }
                Some(_) | None => later.plus(AHEAD),
            };
            // Alertmanager rejects an alert whose `startsAt` is after its `endsAt`, which can happen if
            // clocks differ.
            let latest = min_by_key(end, earlier, |at| at.wall_ns());
            let start = if alert.since.wall_ns() > latest.wall_ns() { latest } else { alert.since };
            let (starts_at, ends_at) = (start.to_string(), end.to_string());
            let mut saved = alert.annotations.clone();
            let incident = alert.annotations.get("incident").map_or("", String::as_str);
            let link = saved.remove(TOPIC).and_then(|topic| runbook_url?.link(&topic, incident));
            let annotations = PostedAnnotations { saved, runbook_url: link.clone() };
            Alert { labels: &alert.identity, annotations, starts_at, ends_at, generator_url: link }
        });
        // A list of strings can always be serialized.
        serde_json::to_string(&alerts.collect::<Vec<_>>()).ok()
    }

    /// Returns the log entry for delivering this alert; `None` unless the post opens or resolves a page.
    fn delivered(&self, alert: &AlertmanagerAlert) -> Option<Delivered> {
        let is_resolution = alert.resolved_at.is_some();
        let is_repetition = self.logged_as_resolved.get(&alert.identity) == Some(&is_resolution);
        if is_repetition || !alert.identity.is_page() {
            return None;
        }
        // A resolved alert still has the summary from when it was firing, so quote it in the past tense.
        let summary = alert.annotations.get("summary").cloned().unwrap_or_default();
        let summary = if is_resolution { format!("the alert was \"{summary}\"") } else { summary };
        Some(Delivered { is_resolution, summary })
    }

    /// Records that the in-flight post was accepted. Returns the log entries for the pages that it opened or
    /// resolved.
    pub(super) fn record_accepted(&mut self, now: Stamp) -> Vec<Delivered> {
        self.is_failing = false;
        for (identity, state) in std::mem::take(&mut self.in_flight) {
            self.critical_since.remove(&identity);
            self.posted_singly.remove(&identity);
            self.logged_rejections.remove(&identity);
            self.accepted.insert(identity, (state, now));
        }
        let delivered = std::mem::take(&mut self.to_log);
        let states = delivered.iter().map(|(identity, post)| (identity.clone(), post.is_resolution));
        self.logged_as_resolved.extend(states);
        delivered.into_values().collect()
    }

    /// Records that Alertmanager was unavailable.
    pub(super) fn record_failure(&mut self) {
        self.is_failing = true;
        self.in_flight.clear();
    }

    /// Records that the in-flight post was rejected. The alerts of a batch are then posted individually, so
    /// that one invalid alert doesn't block the others. Returns an alert's description for the log the
    /// first time it is rejected individually.
    pub(super) fn record_rejection(&mut self, now: Stamp) -> Option<String> {
        self.is_failing = true;
        let mut in_flight = std::mem::take(&mut self.in_flight);
        if in_flight.len() > 1 {
            self.posted_singly.extend(in_flight.into_iter().map(|(identity, _)| identity));
            return None;
        }
        let (identity, state) = in_flight.pop()?;
        self.posted_singly.insert(identity.clone());
        self.accepted.insert(identity.clone(), (state, now));
        let [check, peer] =
            [&identity.check, &identity.peer].map(|label| label.as_deref().unwrap_or_default());
        let about = format!("{check} {peer}");
        self.logged_rejections.insert(identity).then(|| format!("alert {} (will retry)", about.trim_end()))
    }

    /// When the next alert is due.
    pub(super) fn next_at(
        &self,
        alerts: &AlertmanagerAlerts,
        systems: &Systems,
        now: Stamp,
    ) -> Option<Stamp> {
        alerts.values().filter_map(|alert| self.due_at(alert, systems, now)).min_by_key(|at| at.steady_ns())
    }

    /// Whether the current state of an alert was accepted.
    pub(super) fn has_accepted(&self, alert: &AlertmanagerAlert) -> bool {
        self.accepted.get(&alert.identity).is_some_and(|(state, _)| *state == alert.state)
            && !self.critical_since.contains_key(&alert.identity)
    }

    /// Whether a critical alert was delivered, or its delivery has been tried.
    pub(super) fn has_begun(&self, identity: &AlertIdentity) -> bool {
        self.accepted.contains_key(identity) || self.critical_since.contains_key(identity)
    }

    /// Whether this alert needs no further post.
    pub(super) fn is_finished_with(&self, alert: &AlertmanagerAlert, now: Stamp) -> bool {
        self.planned_at(alert, now).is_none()
    }

    pub(super) fn forget(&mut self, identity: &AlertIdentity) {
        self.in_flight.retain(|(in_flight, _)| in_flight != identity);
        self.accepted.remove(identity);
        self.to_log.remove(identity);
        self.logged_as_resolved.remove(identity);
        self.posted_singly.remove(identity);
        self.logged_rejections.remove(identity);
        self.critical_since.remove(identity);
    }
}

/// Whether an alert has resolved, but the heartbeats do not yet confirm that its page may be closed.
fn waits_for_evidence(alert: &AlertmanagerAlert, systems: &Systems, now: Stamp) -> bool {
    let resolves_page = alert.resolved_at.is_some() && alert.identity.is_page();
    resolves_page && !systems.allows_resolution(&AlertSubject::of(&alert.identity), now)
}

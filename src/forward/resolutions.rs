//! Defers the resolution of a lost quorum or of `MetawatchQuiet` until every remaining fault has its own
//! page.
//!
//! Suppose that two of three servers crash, which pages as a lost quorum, and then one returns. The quorum is
//! back, but the other server's own page takes a few seconds. Resolving at once would leave the pager empty
//! during an outage. `MetawatchQuiet` covers other faults in the same way.
//!
//! If a remaining fault is known to be critical, the resolution waits indefinitely for that fault's page. If
//! a peer has no verdict yet, the resolution waits for at most `VERDICT_WAIT`. A lost quorum waits only for
//! its own meta group.

use std::time::Duration;

use super::held::LATE_WAIT;
use super::notification::Notification;
use super::systems::evidence::{AlertSubject, VERDICT_WAIT, count_listed, has_peer_without_verdict};
use super::webhook::LANE_MAX;
use super::{Forward, OpenIncident};
use crate::base::code;
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::message::{EventGroup, Heartbeat, Severity, State, Status};

/// The resolution of a lost quorum or of `MetawatchQuiet`, which waits until every remaining fault has its
/// own page.
#[derive(Clone, Debug)]
pub(super) struct DeferredResolution {
    pub(super) resolution: Notification,
    /// The incident's earlier notifications that were held because they arrived late, each with the
    /// incident's previous state. They are released together with the resolution, because they would page if
    /// they were sent alone.
    earlier: Vec<(Notification, Option<State>)>,
    /// The incident's later notifications that don't page, such as another watcher's resolution. They wait
    /// too, because they would close the page.
    later: Vec<(Notification, Option<State>)>,
    /// How long the resolution has waited, counting only time in which fresh heartbeats confirmed it.
    waited: Duration,
}

impl DeferredResolution {
    fn concerns(&self, group: Option<&str>) -> bool {
        self.resolution.identity.group.as_deref().is_none_or(|own| Some(own) == group)
    }
}

impl Forward {
    /// Passes a notification to `fan_out`, unless it resolves a lost quorum or `MetawatchQuiet`, in which
    /// case it is deferred. `before` is the previous state of its incident.
    pub(super) fn defer_resolution(
        &mut self,
        notification: Notification,
        before: Option<State>,
        now: Stamp,
    ) -> Vec<Line> {
        self.defer_resolution_after(Vec::new(), notification, before, now)
    }

    /// Like `defer_resolution`, for a notification that follows `earlier` ones of the same incident, which
    /// were held because they arrived late. All are sent or deferred together, in order.
    pub(super) fn defer_resolution_after(
        &mut self,
        earlier: Vec<(Notification, Option<State>)>,
        notification: Notification,
        before: Option<State>,
        now: Stamp,
    ) -> Vec<Line> {
        let pages_again = notification.state == State::Firing && notification.identity.is_page();
        if !pages_again
            && let Some(DeferredResolution { later, .. }) =
                self.deferred_resolutions.get_mut(&notification.incident)
        {
            self.revision += 1;
            later.extend(earlier.into_iter().chain([(notification, before)]));
            later.drain(..later.len().saturating_sub(LANE_MAX));
            return Vec::new();
        }
        let mut lines = self.send_deferred_resolution(&notification.incident, now);
        // Defer a critical alert's resolution even if we never paged for it, because another forwarder may
        // have.
        let may_be_open = self.is_page(&notification.incident) || notification.identity.is_critical();
        if notification.state == State::Resolved
            && notification.identity.check.covers_other_faults()
            && may_be_open
        {
            self.revision += 1;
            self.deferred_resolutions.insert(
                notification.incident.clone(),
                DeferredResolution {
                    resolution: notification,
                    earlier,
                    later: Vec::new(),
                    waited: Duration::ZERO,
                },
            );
        } else {
            lines.extend(self.fan_out_after(earlier, notification, before, now));
        }
        lines
    }

    fn fan_out_after(
        &mut self,
        earlier: Vec<(Notification, Option<State>)>,
        last: Notification,
        before: Option<State>,
        now: Stamp,
    ) -> Vec<Line> {
        let identity =
            |forward: &Self| forward.open_incidents.get(&last.incident).map(|open| open.identity.clone());
        let posted = identity(self);
        let mut lines: Vec<Line> = earlier
            .into_iter()
            .flat_map(|(notification, before)| self.fan_out(notification, before, now))
            .collect();
        let unposted =
            identity(self).filter(|identity| last.is_already_over && posted.as_ref() != Some(identity));
        lines.extend(self.fan_out(last, before, now));
        if let Some(identity) = unposted {
            self.fire_as_brief_warning(&identity, now);
        }
        lines
    }

    /// Adds `watched`, the time since the previous heartbeat, to the waiting time of each deferred resolution
    /// that this heartbeat confirms.
    pub(super) fn count_wait(&mut self, heartbeat: &Heartbeat, watched: Duration, now: Stamp) {
        for DeferredResolution { resolution, waited, .. } in self.deferred_resolutions.values_mut() {
            let subject = AlertSubject::of(&resolution.identity);
            if self.systems.applies_to(heartbeat, &resolution.system)
                && self.systems.allows_resolution(&subject, now)
            {
                *waited = waited.saturating_add(watched);
            }
        }
    }

    /// Sends each deferred resolution once the remaining faults have their own pages. `heartbeat`, if given,
    /// has just arrived on time.
    pub(super) fn send_due_resolutions(&mut self, heartbeat: Option<&Heartbeat>, now: Stamp) -> Vec<Line> {
        let lines =
            self.send_resolutions_if(|forward, deferred| forward.is_due(deferred, heartbeat, now), now);
        self.pause_repetitions(now);
        lines
    }

    /// Stops re-sending a resolved alert to Alertmanager while its resolution is deferred for another
    /// critical alert, which arrived late and is being held. Another forwarder may already have delivered the
    /// resolution, so re-sending the alert would page again.
    fn pause_repetitions(&mut self, now: Stamp) {
        for (incident, deferred) in &self.deferred_resolutions {
            if self
                .held_identities()
                .any(|held| held.is_critical() && deferred.concerns(held.group.as_deref()))
                && let Some(open) = self.open_incidents.get(incident)
                && let Some(alert) = self.alerts.get_mut(&open.identity)
                && alert.incidents.iter().all(|incident| self.deferred_resolutions.contains_key(incident))
            {
                alert.paused_until = Some(now.plus(LATE_WAIT));
            }
        }
    }

    /// Releases the deferred resolutions of systems from which no heartbeat is expected. Other systems'
    /// resolutions wait for the next message from a watcher, because the quorum may have been lost again
    /// meanwhile.
    pub(super) fn send_unwatched_resolutions(&mut self, now: Stamp) -> Vec<Line> {
        let is_due = |forward: &Self, deferred: &DeferredResolution| {
            !forward.systems.expects_heartbeats(&AlertSubject::of(&deferred.resolution.identity))
                && forward.is_due(deferred, None, now)
        };
        self.send_resolutions_if(is_due, now)
    }

    fn send_resolutions_if(
        &mut self,
        is_due: impl Fn(&Self, &DeferredResolution) -> bool,
        now: Stamp,
    ) -> Vec<Line> {
        let due = self.deferred_resolutions.iter().filter(|(_, deferred)| is_due(self, deferred));
        let due: Vec<String> = due.map(|(incident, _)| incident.clone()).collect();
        due.iter().flat_map(|incident| self.send_deferred_resolution(incident, now)).collect()
    }

    pub(super) fn send_deferred_resolution(&mut self, incident: &str, now: Stamp) -> Vec<Line> {
        let Some(DeferredResolution { resolution, earlier, later, .. }) =
            self.deferred_resolutions.remove(incident)
        else {
            return Vec::new();
        };
        let mut lines = self.fan_out_after(earlier, resolution, Some(State::Firing), now);
        lines.extend(
            later.into_iter().flat_map(|(notification, before)| self.fan_out(notification, before, now)),
        );
        lines
    }

    fn is_due(&self, deferred: &DeferredResolution, heartbeat: Option<&Heartbeat>, now: Stamp) -> bool {
        let DeferredResolution { resolution, waited, .. } = deferred;
        let subject = AlertSubject::of(&resolution.identity);
        let heartbeat = heartbeat.filter(|heartbeat| self.systems.applies_to(heartbeat, &resolution.system));
        let awaits_a_verdict = match heartbeat {
            _ if resolution.identity.is_quorum() => self.systems.expects_a_peer_alert(&subject),
            Some(heartbeat) => self.awaits_a_verdict(heartbeat),
            // This is the resolution of `MetawatchQuiet`, and only a heartbeat shows that the watchers are
            // back.
            None => return false,
        };
        self.systems.allows_resolution(&subject, now)
            && !self.awaits_a_page(deferred, heartbeat)
            && (!awaits_a_verdict || *waited >= VERDICT_WAIT)
    }

    /// Whether `deferred` must keep waiting, because another critical alert has no page of its own yet. For
    /// example, a peer is still offline after the quorum has returned.
    fn awaits_a_page(&self, deferred: &DeferredResolution, heartbeat: Option<&Heartbeat>) -> bool {
        let Some(heartbeat) = heartbeat else {
            let open = self
                .open_incidents
                .values()
                .filter(|open| open.identity.is_critical() && !self.is_covered(open));
            let mut unpaged = open.map(|open| &open.identity).chain(self.held_identities());
            return unpaged.any(|identity| deferred.concerns(identity.group.as_deref()));
        };
        heartbeat.active.iter().any(|listed| {
            listed.severity == Severity::Critical
                && deferred.concerns(Some(&listed.group))
                && self.incidents.state_of(&listed.incident) != Some(State::Resolved)
                && !self.open_incidents.get(&listed.incident).is_some_and(|open| self.is_covered(open))
        })
    }

    /// Whether a group looks unhealthy, but the watcher hasn't reached a verdict yet, which takes a few
    /// seconds after it starts. Each unresponsive server needs its own verdict, even if another server has
    /// already paged.
    fn awaits_a_verdict(&self, heartbeat: &Heartbeat) -> bool {
        let is_undecided = |group: &EventGroup| {
            let has_lost_quorum = count_listed(heartbeat, group, code::META_006, State::Firing) > 0;
            !self.has_page_in(group) || (!has_lost_quorum && has_peer_without_verdict(heartbeat, group))
        };
        let mut unhealthy = heartbeat.groups.iter().filter(|group| {
            !heartbeat.is_unreachable_without_suspects(group) && !heartbeat.is_calm_in(&group.name)
        });
        heartbeat.status != Status::Ok && unhealthy.any(is_undecided)
    }

    pub(super) fn has_page_in(&self, group: &EventGroup) -> bool {
        self.lasting_pages().any(|page| page.identity.group.as_ref() == Some(&group.name))
    }

    /// Whether someone is being paged for this alert, either directly or through a lost quorum whose page
    /// stays open.
    fn is_covered(&self, open: &OpenIncident) -> bool {
        open.is_page() || (open.identity.is_folded() && self.has_quorum_page(&open.identity.quorum_key()))
    }

    /// Whether a lost-quorum page with this deduplication key is open, and is not waiting to be resolved.
    pub(super) fn has_quorum_page(&self, key: &str) -> bool {
        self.lasting_pages().any(|page| page.identity.is_quorum() && page.identity.quorum_key() == key)
    }

    /// Returns the open pages, except those whose fault is over and whose resolution is only being deferred.
    pub(super) fn lasting_pages(&self) -> impl Iterator<Item = &OpenIncident> {
        let lasting = self
            .open_incidents
            .iter()
            .filter(|(incident, _)| !self.deferred_resolutions.contains_key(*incident));
        lasting.map(|(_, open)| open).filter(|open| open.is_page())
    }
}

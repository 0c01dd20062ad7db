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

use std::collections::BTreeMap;
use std::time::Duration;

use super::alerts::{Alerts, OpenIncident};
use super::held::{HeldNotifications, LATE_WAIT};
use super::notification::{Batch, Notification};
use super::systems::Systems;
use super::systems::evidence::{AlertSubject, VERDICT_WAIT, has_peer_without_verdict};
use super::webhook::QUEUE_LENGTH_MAX;
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::message::{EventGroup, Heartbeat, Severity, State, Status};

/// The resolutions that are waiting, by incident ID.
#[derive(Clone, Debug, Default)]
pub(super) struct DeferredResolutions(BTreeMap<String, DeferredResolution>);

/// The resolution of a lost quorum or of `MetawatchQuiet`, which waits until every remaining fault has its
/// own page.
#[derive(Clone, Debug)]
struct DeferredResolution {
    /// The resolution is the last of these notifications.
    batch: Batch,
    /// The incident's later notifications that don't page, such as another watcher's resolution. They wait
    /// too, because they would close the page.
    later: Vec<Notification>,
    /// How long the resolution has waited, counting only time in which fresh heartbeats confirmed it.
    waited: Duration,
}

impl DeferredResolution {
    fn subject(&self) -> AlertSubject {
        AlertSubject::of(&self.batch.last.identity)
    }

    fn concerns(&self, group: Option<&str>) -> bool {
        self.batch.last.identity.group.as_deref().is_none_or(|own| Some(own) == group)
    }
}

impl DeferredResolutions {
    /// Keeps a batch that resolves a lost quorum or `MetawatchQuiet`, or that must wait behind such a
    /// resolution. Returns any other batch.
    pub(super) fn defer(&mut self, batch: Batch, alerts: &Alerts) -> Option<Batch> {
        let Notification { incident, state, identity, .. } = &batch.last;
        let pages_again = *state == State::Firing && identity.is_page();
        if !pages_again && let Some(DeferredResolution { later, .. }) = self.0.get_mut(incident) {
            later.extend(batch.earlier.into_iter().chain([batch.last]));
            later.drain(..later.len().saturating_sub(QUEUE_LENGTH_MAX));
            return None;
        }
        // Defer a critical alert's resolution even if we never paged for it, because another forwarder may
        // have.
        let may_be_open = alerts.is_page(incident) || identity.is_critical();
        if *state != State::Resolved || !identity.covers_other_faults() || !may_be_open {
            return Some(batch);
        }
        let incident = incident.clone();
        let batch = Batch { last: batch.last.after_firing(), ..batch };
        self.0.insert(incident, DeferredResolution { batch, later: Vec::new(), waited: Duration::ZERO });
        None
    }

    /// Removes an incident's deferred resolution. Returns its batch, and the notifications that waited behind it.
    pub(super) fn take(&mut self, incident: &str) -> Option<(Batch, Vec<Notification>)> {
        self.0.remove(incident).map(|deferred| (deferred.batch, deferred.later))
    }

    pub(super) fn contains(&self, incident: &str) -> bool {
        self.0.contains_key(incident)
    }

    pub(super) fn resolutions(&self) -> impl Iterator<Item = &Notification> {
        self.0.values().map(|deferred| &deferred.batch.last)
    }

    /// Adds `watched`, the time since the previous heartbeat, to the waiting time of each deferred resolution
    /// that this heartbeat confirms.
    pub(super) fn count_wait(
        &mut self,
        heartbeat: &Heartbeat,
        watched: Duration,
        systems: &Systems,
        now: Stamp,
    ) {
        for deferred in self.0.values_mut() {
            if systems.applies_to(heartbeat, &deferred.batch.last.system)
                && systems.allows_resolution(&deferred.subject(), now)
            {
                deferred.waited = deferred.waited.saturating_add(watched);
            }
        }
    }

    /// Stops re-sending a resolved alert to Alertmanager while its resolution is deferred for another
    /// critical alert, which arrived late and is being held. Another forwarder may already have delivered the
    /// resolution, so re-sending the alert would page again.
    pub(super) fn pause_repetitions(&self, alerts: &mut Alerts, held: &HeldNotifications, now: Stamp) {
        for (incident, deferred) in &self.0 {
            if held.identities().any(|held| held.is_critical() && deferred.concerns(held.group.as_deref())) {
                alerts.pause(incident, |incident| self.contains(incident), now.plus(LATE_WAIT));
            }
        }
    }
}

/// Answers which faults have a page that will stay open, and so which deferred resolutions can be sent.
#[derive(Clone, Copy)]
pub(super) struct Coverage<'a> {
    pub(super) alerts: &'a Alerts,
    pub(super) held: &'a HeldNotifications,
    pub(super) deferred: &'a DeferredResolutions,
}

impl Coverage<'_> {
    /// Returns the incidents whose resolutions can be sent, because the remaining faults have their own pages.
    /// `heartbeat`, if given, has just arrived on time.
    pub(super) fn due(&self, heartbeat: Option<&Heartbeat>, systems: &Systems, now: Stamp) -> Vec<String> {
        let due =
            self.deferred.0.iter().filter(|(_, deferred)| self.is_due(deferred, heartbeat, systems, now));
        due.map(|(incident, _)| incident.clone()).collect()
    }

    /// Like `due`, but only for systems from which no heartbeat is expected. Other systems' resolutions wait
    /// for the next message from a watcher, because the quorum may have been lost again meanwhile.
    pub(super) fn due_unwatched(&self, systems: &Systems, now: Stamp) -> Vec<String> {
        let due = self.deferred.0.iter().filter(|(_, deferred)| {
            !systems.expects_heartbeats(&deferred.subject()) && self.is_due(deferred, None, systems, now)
        });
        due.map(|(incident, _)| incident.clone()).collect()
    }

    fn is_due(
        &self,
        deferred: &DeferredResolution,
        heartbeat: Option<&Heartbeat>,
        systems: &Systems,
        now: Stamp,
    ) -> bool {
        let (resolution, subject) = (&deferred.batch.last, deferred.subject());
        let heartbeat = heartbeat.filter(|heartbeat| systems.applies_to(heartbeat, &resolution.system));
        let awaits_a_verdict = match heartbeat {
            _ if resolution.identity.is_quorum() => systems.expects_a_peer_alert(&subject),
            Some(heartbeat) => self.awaits_a_verdict(heartbeat),
            // This is the resolution of `MetawatchQuiet`, and only a heartbeat shows that the watchers are
            // back.
            None => return false,
        };
        systems.allows_resolution(&subject, now)
            && !self.awaits_a_page(deferred, heartbeat, systems)
            && (!awaits_a_verdict || deferred.waited >= VERDICT_WAIT)
    }

    /// Whether `deferred` must keep waiting, because another critical alert has no page of its own yet. For
    /// example, a peer is still offline after the quorum has returned.
    fn awaits_a_page(
        &self,
        deferred: &DeferredResolution,
        heartbeat: Option<&Heartbeat>,
        systems: &Systems,
    ) -> bool {
        let open = self.alerts.open_incidents();
        let Some(heartbeat) = heartbeat else {
            let open = open.values().filter(|open| open.identity.is_critical() && !self.is_covered(open));
            let mut unpaged = open.map(|open| &open.identity).chain(self.held.identities());
            return unpaged.any(|identity| deferred.concerns(identity.group.as_deref()));
        };
        heartbeat.active.iter().any(|listed| {
            listed.severity == Severity::Critical
                && deferred.concerns(Some(&listed.group))
                && systems.incidents.state_of(&listed.incident) != Some(State::Resolved)
                && !open.get(&listed.incident).is_some_and(|open| self.is_covered(open))
        })
    }

    /// Whether a group looks unhealthy, but the watcher hasn't reached a verdict yet, which takes a few
    /// seconds after it starts. Each unresponsive server needs its own verdict, even if another server has
    /// already paged.
    fn awaits_a_verdict(&self, heartbeat: &Heartbeat) -> bool {
        let is_undecided = |group: &EventGroup| {
            let has_lost_quorum = heartbeat.lists(group, code::META_006, State::Firing);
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
        let lasting =
            self.alerts.open_incidents().iter().filter(|(incident, _)| !self.deferred.contains(incident));
        lasting.map(|(_, open)| open).filter(|open| open.is_page())
    }
}

//! The state that survives a restart of `forward`: undelivered events, open alerts, and what is open at each
//! webhook.
//!
//! Deliveries to Alertmanager are not saved, so it gets all alerts again. A webhook is matched to its saved
//! queue by its *fingerprint* (a hash of its URL and routing key), or else by its name. The name contains no
//! URL path, so rotating a secret in the path doesn't lose the queue.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::accepted::AcceptedPosts;
use super::identity::AlertIdentity;
use super::notification::Annotations;
use super::receiver::{ReceiverAudience, ReceiverBacklog};
use super::systems::Silence;
use super::systems::evidence::LastHeartbeat;
use super::webhook::Delivery;
use super::{ALERTS_MAX, AlertmanagerAlert, Forward, OpenIncident};
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::message::incidents::{Incidents, SavedIncidents, SavedSystem};

/// The saved state of a [`Forward`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedForward {
    incidents: SavedIncidents,
    #[serde(rename = "standing")]
    alerts: Vec<SavedAlertmanagerAlert>,
    /// The queued events of each webhook, with the webhook's name.
    waiting: Vec<(String, Vec<Delivery>)>,
    /// A hash of the URL and routing key of each webhook in `waiting`, in the same order.
    #[serde(default)]
    fingerprints: Vec<String>,
    /// The names of all receivers.
    #[serde(default)]
    receivers: Vec<String>,
    /// The systems whose heartbeats have stopped, with the time of their last heartbeat in nanoseconds since
    /// 1970.
    quiet: Vec<(Option<String>, i64)>,
    /// The systems that were still sending heartbeats when the state was saved.
    #[serde(default)]
    expected: Vec<(Option<String>, SavedSystem)>,
    #[serde(default)]
    last_beats: Vec<(Option<String>, i64)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    names: Vec<(Option<String>, String)>,
    #[serde(default)]
    known_until: BTreeMap<String, i64>,
    /// What each webhook in `waiting` has accepted, in the same order; `None` in the files of earlier
    /// releases.
    #[serde(default)]
    accepted: Option<Vec<AcceptedPosts>>,
    /// Only in the files of earlier releases: the open incidents that were sent to PagerDuty.
    #[serde(default, skip_serializing)]
    paged: BTreeSet<String>,
    /// Only in the files of earlier releases: the open incidents that were sent to chats.
    #[serde(default, skip_serializing)]
    shown: BTreeSet<String>,
    /// Only in the files of earlier releases: the open incidents that were sent to webhooks and chats under
    /// `--only-critical`.
    #[serde(default, skip_serializing)]
    only_critical: Option<BTreeSet<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SavedAlertmanagerAlert {
    #[serde(rename = "labels")]
    identity: AlertIdentity,
    annotations: Annotations,
    since_ns: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ended_ns: Option<i64>,
    /// The alert's open incidents, as pairs of incident ID and system ID.
    incidents: Vec<(String, Option<String>)>,
}

impl SavedForward {
    /// Whether the saved state has seen heartbeats from this system; `None` if it knows no system ID at all.
    pub(crate) fn knows_system(&self, system: &str) -> Option<bool> {
        let known = self.expected.iter().map(|(id, _)| id).chain(self.quiet.iter().map(|(id, _)| id));
        known.flatten().map(|id| id == system).max()
    }

    /// Returns every list of receiver names that the forwarder may have had when it wrote this state file.
    /// Older files name only the webhooks, so each contiguous slice of the current `alertmanagers` is tried
    /// in front of them.
    pub(crate) fn possible_receivers<'a>(&'a self, alertmanagers: &[&'a str]) -> Vec<Vec<&'a str>> {
        if !self.receivers.is_empty() {
            return vec![self.receivers.iter().map(String::as_str).collect()];
        }
        let webhooks: Vec<&str> = self.waiting.iter().map(|(name, _)| name.as_str()).collect();
        let runs = (1..=alertmanagers.len()).flat_map(|length| alertmanagers.windows(length));
        runs.map(|run| [run, &webhooks].concat()).chain([webhooks.clone()]).collect()
    }
}

impl Forward {
    /// Sets the hash of a receiver's URL and routing key, which distinguishes it from other receivers with
    /// the same name. Call this before [`Self::restore`], which uses the hash to find the receiver's saved
    /// queue.
    pub(crate) fn set_fingerprint(&mut self, receiver: usize, fingerprint: &str) {
        if let Some(receiver) = self.receivers.get_mut(receiver) {
            fingerprint.clone_into(&mut receiver.fingerprint);
        }
    }

    /// Returns the content for the state file: the open alerts, the undelivered events and what each webhook
    /// has accepted.
    pub(crate) fn save(&self) -> SavedForward {
        // The state file has no place for late notifications that are being held, so save them as queued.
        // They still won't page at once, because all restored pages are delayed after a restart.
        if let Some(until) = self.held_until() {
            let mut released = self.clone();
            released.release_overdue(until);
            return released.save();
        }
        if let Some((incident, deferred)) = self.deferred_resolutions.first_key_value() {
            let mut released = self.clone();
            released.send_deferred_resolution(
                incident,
                Stamp::at_wall(deferred.resolution.written_ns, self.started),
            );
            return released.save();
        }
        let system = |incident: &String| {
            self.open_incidents.get(incident).and_then(|open_incident| open_incident.system.clone())
        };
        // Don't save resolutions that every Alertmanager has accepted. By the time we restart, another
        // forwarder may have reopened the alert, and repeating our old resolution would close it.
        let alerts = self.alerts.values().filter(|alert| !self.is_resolution_accepted(alert)).map(|alert| {
            SavedAlertmanagerAlert {
                identity: alert.identity.clone(),
                annotations: alert.annotations.clone(),
                since_ns: alert.since.wall_ns(),
                ended_ns: alert.resolved_at.map(Stamp::wall_ns),
                incidents: alert
                    .incidents
                    .iter()
                    .map(|incident| (incident.clone(), system(incident)))
                    .collect(),
            }
        });
        let webhooks = || self.receivers.iter().filter_map(|it| Some((it, it.backlog.queue()?)));
        let waiting = webhooks().map(|(receiver, queue)| (receiver.name.clone(), queue.saved())).collect();
        let fingerprints = webhooks().map(|(receiver, _)| receiver.fingerprint.clone()).collect();
        SavedForward {
            incidents: self.incidents.save(),
            alerts: alerts.collect(),
            waiting,
            fingerprints,
            receivers: self.receivers.iter().map(|receiver| receiver.name.clone()).collect(),
            known_until: self
                .systems
                .iter()
                .filter_map(|(id, it)| id.clone().zip(it.history_known_until))
                .collect(),
            accepted: Some(webhooks().map(|(receiver, _)| receiver.accepted.clone()).collect()),
            paged: BTreeSet::new(),
            shown: BTreeSet::new(),
            only_critical: None,
            expected: self.incidents.expected(),
            last_beats: self.systems.list(|it| it.last_heartbeat_ms),
            names: self.systems.list(|it| it.name.clone()),
            quiet: self.systems.list(|it| Some(it.silence?.since.wall_ns())),
        }
    }

    /// Continues from a saved state. Call this before anything else.
    pub(crate) fn restore(&mut self, saved: SavedForward, now: Stamp) -> Vec<Line> {
        self.incidents = Incidents::restore(saved.incidents);
        for alert in saved.alerts.into_iter().take(ALERTS_MAX) {
            self.changes += 1;
            let identity = alert.identity.clone();
            for (incident, system) in &alert.incidents {
                self.open_incidents
                    .insert(incident.clone(), OpenIncident::new(identity.clone(), system.clone(), now));
            }
            let alert = AlertmanagerAlert {
                identity: alert.identity,
                annotations: alert.annotations,
                since: Stamp::at_wall(alert.since_ns, now),
                state: self.changes,
                resolved_at: alert.ended_ns.map(|wall_ns| Stamp::at_wall(wall_ns, now)),
                incidents: alert.incidents.into_iter().map(|(incident, _)| incident).collect(),
                is_foreign: false,
                held_until: None,
                paused_until: None,
            };
            self.alerts.insert(identity, alert);
        }
        for (system, last) in saved.quiet {
            self.systems.entry(&system).silence = Some(Silence::restored(Stamp::at_wall(last, now), now));
        }
        for open in self.open_incidents.values().filter(|open| !open.identity.is_quiet()) {
            let system = self.systems.entry(&open.system);
            system.is_unmonitored = system.silence.is_none();
            system.orphans.possible_partition |= open.identity.is_critical();
        }
        for (id, until) in saved.known_until {
            self.systems.entry(&Some(id)).history_known_until = Some(until);
        }
        match &saved.accepted {
            Some(accepted) => self.restore_accepted(accepted, &saved.waiting, &saved.fingerprints),
            None => self.migrate_accepted(&saved.paged, &saved.shown, saved.only_critical.as_ref()),
        }
        for (id, last_heartbeat_ms) in saved.last_beats {
            let system = self.systems.entry(&id);
            // Setting `evidence` to an empty value, rather than `None`, makes resolutions wait for the
            // system's next heartbeat.
            (system.last_heartbeat_ms, system.evidence) =
                (Some(last_heartbeat_ms), Some(LastHeartbeat::default()));
        }
        for (id, name) in saved.names {
            self.systems.entry(&id).name = Some(name);
        }
        // If the file doesn't list which systems were sending heartbeats, expect heartbeats from those that
        // have open alerts.
        let unmonitored = self.systems.iter().filter(|(id, system)| id.is_some() && system.is_unmonitored);
        let alerted = unmonitored.map(|(id, _)| (id.clone(), SavedSystem::default())).collect();
        let expected = if saved.expected.is_empty() { alerted } else { saved.expected };
        for (id, system) in expected {
            self.incidents.expect(id, system);
        }
        // If heartbeats are expected from a system, its pages must not expire before `MetawatchQuiet` has
        // fired to replace them.
        for (id, system) in self.systems.iter_mut() {
            system.is_unmonitored &= !self.incidents.follows(id);
        }
        self.restore_waiting(saved.waiting, &saved.fingerprints, now)
    }

    /// Restores what each webhook has accepted. A newly added webhook starts empty, so the next heartbeat
    /// sends it the open pages.
    fn restore_accepted(
        &mut self,
        accepted: &[AcceptedPosts],
        waiting: &[(String, Vec<Delivery>)],
        fingerprints: &[String],
    ) {
        for receiver in self.receivers.iter_mut().filter(|receiver| receiver.backlog.queue().is_some()) {
            let by_address = fingerprints.iter().position(|it| !it.is_empty() && *it == receiver.fingerprint);
            let place = by_address.or_else(|| waiting.iter().position(|(name, _)| *name == receiver.name));
            receiver.accepted = place.and_then(|place| accepted.get(place)).cloned().unwrap_or_default();
        }
    }

    fn migrate_accepted(
        &mut self,
        paged: &BTreeSet<String>,
        shown: &BTreeSet<String>,
        only_critical: Option<&BTreeSet<String>>,
    ) {
        for receiver in self.receivers.iter_mut().filter(|receiver| receiver.backlog.queue().is_some()) {
            receiver.accepted = match (receiver.audience, only_critical) {
                (ReceiverAudience::Pager, _) => AcceptedPosts::of_open(paged.iter()),
                (_, Some(critical)) => AcceptedPosts::of_open(critical.iter()),
                (ReceiverAudience::Chat, None) => AcceptedPosts::of_open(shown.iter()),
                (ReceiverAudience::Program, None) => AcceptedPosts::of_open(self.open_incidents.keys()),
            };
        }
    }

    fn restore_waiting(
        &mut self,
        waiting: Vec<(String, Vec<Delivery>)>,
        fingerprints: &[String],
        now: Stamp,
    ) -> Vec<Line> {
        let mut by_receiver: BTreeMap<usize, Vec<Delivery>> = BTreeMap::new();
        let mut by_name: BTreeMap<String, Vec<Vec<Delivery>>> = BTreeMap::new();
        for (place, (name, events)) in waiting.into_iter().enumerate() {
            let fingerprint = fingerprints.get(place).filter(|fingerprint| !fingerprint.is_empty());
            let mut free = (0..self.receivers.len()).filter(|number| !by_receiver.contains_key(number));
            match free.find(|number| Some(&self.receivers[*number].fingerprint) == fingerprint) {
                Some(number) => drop(by_receiver.insert(number, events)),
                None => by_name.entry(name).or_default().push(events),
            }
        }
        by_name.retain(|name, queues| {
            let free = (0..self.receivers.len()).filter(|number| !by_receiver.contains_key(number));
            let successors: Vec<usize> =
                free.filter(|number| self.receivers[*number].name == *name).collect();
            // If the number of receivers with this name has changed, queues can't be matched by position, so
            // each receiver gets the events of all the saved queues with that name.
            let shares = if successors.len() == queues.len() {
                queues.clone()
            } else {
                vec![union(queues); successors.len()]
            };
            by_receiver.extend(successors.iter().copied().zip(shares));
            successors.is_empty()
        });
        let mut restored = 0;
        for (number, events) in by_receiver {
            let ReceiverBacklog::Events(queue) = &mut self.receivers[number].backlog else { continue };
            restored += events.len();
            events.into_iter().for_each(|event| queue.push(event, now));
        }
        let mut lines = Vec::new();
        if restored > 0 {
            let text = format!("sending {restored} events from before the restart");
            lines.push(Line::info(text));
        }
        for (name, left) in by_name {
            let left: usize = left.iter().map(Vec::len).sum();
            if left > 0 {
                let text = format!("dropping {left} queued events for {name}, which is no longer a receiver");
                lines.push(Line::warn(text));
            }
        }
        lines
    }
}

/// Merges queues, taking each incident's events from the queue that has the most of them.
fn union(queues: &[Vec<Delivery>]) -> Vec<Delivery> {
    let mut by_incident: Vec<&[Delivery]> =
        queues.iter().flat_map(|queue| queue.chunk_by(|one, next| one.lane == next.lane)).collect();
    by_incident.sort_by_key(|events| events.len());
    let longest: BTreeMap<_, _> = by_incident.into_iter().map(|events| (&events[0].lane, events)).collect();
    longest.into_values().flatten().cloned().collect()
}

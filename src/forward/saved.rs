//! The state that survives a restart of `forward`: undelivered events, open alerts, and what is open at each
//! webhook.
//!
//! Deliveries to Alertmanager are not saved, so it gets all alerts again. A webhook is matched to its saved
//! queue by its *fingerprint* (a hash of its URL and routing key), or else by its name. The name contains no
//! URL path, so rotating a secret in the path doesn't lose the queue.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::accepted::AcceptedPosts;
use super::alerts::{Alerts, SavedAlertmanagerAlert};
use super::audience::ReceiverAudience;
use super::receiver::{Receiver, ReceiverBacklog};
use super::router::NotificationRouter;
use super::silence_cause::{ConnectionStatus, SilenceCause};
use super::systems::Systems;
use super::systems::evidence::LastHeartbeat;
use super::systems::state::Silence;
use super::webhook::Delivery;
use crate::base::log::Line;
use crate::base::stamp::Stamp;
use crate::message::incidents::{Incidents, SavedIncidents, SavedSystem};

/// The saved state of a [`Forward`](super::Forward).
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
    /// The removed servers of each system that has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removed: Vec<(Option<String>, Vec<String>)>,
    #[serde(default)]
    known_until: BTreeMap<String, i64>,
    /// The earliest deadline of the pages that were being held, in nanoseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) held_until_ns: Option<i64>,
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

    pub(super) fn of(router: &NotificationRouter, systems: &Systems, held_until: Option<Stamp>) -> Self {
        let NotificationRouter { alerts, receivers, .. } = router;
        let webhooks = || receivers.iter().filter_map(|it| Some((it, it.backlog.queue()?)));
        let waiting = webhooks().map(|(receiver, queue)| (receiver.name.clone(), queue.saved())).collect();
        let fingerprints = webhooks().map(|(receiver, _)| receiver.fingerprint.clone()).collect();
        let known_until = systems.iter().filter_map(|(id, it)| id.clone().zip(it.history_known_until));
        Self {
            incidents: systems.incidents.save(),
            alerts: alerts.save(receivers),
            waiting,
            fingerprints,
            receivers: receivers.iter().map(|receiver| receiver.name.clone()).collect(),
            known_until: known_until.collect(),
            held_until_ns: held_until.map(Stamp::wall_ns),
            accepted: Some(webhooks().map(|(receiver, _)| receiver.accepted.clone()).collect()),
            expected: systems.incidents.expected(),
            last_beats: systems.list(|it| it.last_heartbeat_ms),
            names: systems.list(|it| it.name.clone()),
            removed: systems.list(|it| (!it.removed.is_empty()).then(|| it.removed.clone())),
            quiet: systems.list(|it| Some(it.silence?.since.wall_ns())),
            ..Self::default()
        }
    }

    pub(super) fn restore(
        mut self,
        router: &mut NotificationRouter,
        systems: &mut Systems,
        now: Stamp,
    ) -> Vec<Line> {
        let NotificationRouter { alerts, receivers, .. } = router;
        alerts.restore(std::mem::take(&mut self.alerts), now);
        for receiver in receivers.iter_mut().filter(|receiver| receiver.backlog.queue().is_some()) {
            receiver.accepted = self.accepted_by(receiver, alerts);
        }
        systems.incidents = Incidents::restore(self.incidents);
        for (system, last) in self.quiet {
            let (since, cause) =
                (Stamp::at_wall(last, now), SilenceCause::NoHeartbeats(ConnectionStatus::Up));
            systems.entry(&system).silence =
                Some(Silence { since, is_restored: true, cause, posted_at: now });
        }
        for open in alerts.open_incidents().values().filter(|open| !open.identity.is_quiet()) {
            let system = systems.entry(&open.system);
            system.is_unmonitored = system.silence.is_none();
        }
        for (id, until) in self.known_until {
            systems.entry(&Some(id)).history_known_until = Some(until);
        }
        for (id, last_heartbeat_ms) in self.last_beats {
            let system = systems.entry(&id);
            // Setting `evidence` to an empty value, rather than `None`, makes resolutions wait for the
            // system's next heartbeat.
            (system.last_heartbeat_ms, system.evidence) =
                (Some(last_heartbeat_ms), Some(LastHeartbeat::default()));
        }
        for (id, name) in self.names {
            systems.entry(&id).name = Some(name);
        }
        for (id, removed) in self.removed {
            systems.entry(&id).removed = removed;
        }
        // If the file doesn't list which systems were sending heartbeats, expect heartbeats from those that
        // have open alerts.
        let unmonitored = systems.iter().filter(|(id, system)| id.is_some() && system.is_unmonitored);
        let alerted = unmonitored.map(|(id, _)| (id.clone(), SavedSystem::default())).collect();
        let expected = if self.expected.is_empty() { alerted } else { self.expected };
        for (id, system) in expected {
            systems.incidents.expect(id, system);
        }
        systems.keep_alerts_of_expected();
        restore_waiting(self.waiting, &self.fingerprints, receivers, now)
    }

    /// Returns what a webhook has accepted. A newly added webhook starts empty, so the next heartbeat sends it the
    /// open pages.
    fn accepted_by(&self, receiver: &Receiver, alerts: &Alerts) -> AcceptedPosts {
        let Self { waiting, fingerprints, paged, shown, only_critical, .. } = self;
        let Some(accepted) = &self.accepted else {
            return match (receiver.audience, only_critical) {
                (ReceiverAudience::Pager, _) => AcceptedPosts::of_open(paged.iter()),
                (_, Some(critical)) => AcceptedPosts::of_open(critical.iter()),
                (ReceiverAudience::Chat, None) => AcceptedPosts::of_open(shown.iter()),
                (ReceiverAudience::Program, None) => AcceptedPosts::of_open(alerts.open_incidents().keys()),
            };
        };
        let by_address = fingerprints.iter().position(|it| !it.is_empty() && *it == receiver.fingerprint);
        let place = by_address.or_else(|| waiting.iter().position(|(name, _)| *name == receiver.name));
        place.and_then(|place| accepted.get(place)).cloned().unwrap_or_default()
    }
}

fn restore_waiting(
    waiting: Vec<(String, Vec<Delivery>)>,
    fingerprints: &[String],
    receivers: &mut [Receiver],
    now: Stamp,
) -> Vec<Line> {
    let mut by_receiver: BTreeMap<usize, Vec<Delivery>> = BTreeMap::new();
    let mut by_name: BTreeMap<String, Vec<Vec<Delivery>>> = BTreeMap::new();
    for (place, (name, events)) in waiting.into_iter().enumerate() {
        let fingerprint = fingerprints.get(place).filter(|fingerprint| !fingerprint.is_empty());
        let mut free = (0..receivers.len()).filter(|number| !by_receiver.contains_key(number));
        match free.find(|number| Some(&receivers[*number].fingerprint) == fingerprint) {
            Some(number) => drop(by_receiver.insert(number, events)),
            None => by_name.entry(name).or_default().push(events),
        }
    }
    by_name.retain(|name, queues| {
        let free = (0..receivers.len()).filter(|number| !by_receiver.contains_key(number));
        let successors: Vec<usize> = free.filter(|number| receivers[*number].name == *name).collect();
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
        let ReceiverBacklog::Events(queue) = &mut receivers[number].backlog else { continue };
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

/// Merges queues, taking each incident's events from the queue that has the most of them.
fn union(queues: &[Vec<Delivery>]) -> Vec<Delivery> {
    let mut by_incident: Vec<&[Delivery]> =
        queues.iter().flat_map(|queue| queue.chunk_by(|one, next| one.queue_key == next.queue_key)).collect();
    by_incident.sort_by_key(|events| events.len());
    let longest: BTreeMap<_, _> =
        by_incident.into_iter().map(|events| (&events[0].queue_key, events)).collect();
    longest.into_values().flatten().cloned().collect()
}

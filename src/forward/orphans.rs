//! Resolves *orphans*: pages that another forwarder opened and may have left behind.
//!
//! Suppose that a partitioned forwarder pages about a lost quorum or missing heartbeats, and its host is then
//! replaced. Nobody would resolve that page. Such a forwarder may also keep a page open that our side has
//! resolved. We never see these pages, but we can derive their deduplication keys. So once a group
//! is healthy after an outage, we send their resolutions to PagerDuty, which ignores the resolution of an alert
//! that isn't open.
//!
//! Alertmanager gets none of them, and expires an orphan by itself. Even a needless resolution opens the alert's
//! group there, so the next page with those labels would wait for `group_interval`, and be lost if its outage
//! ended first (measured on 0.25.0).

use super::alerts::Alerts;
use super::notification::Notification;
use super::resolutions::Coverage;
use super::systems::{SystemKey, Systems};
use crate::base::stamp::Stamp;
use crate::message::incidents::SYSTEMS_MAX;
use crate::message::{Event, EventGroup, Heartbeat, Severity, State};
use crate::publish::history::IncidentRecord;

/// Returns the resolutions of pages that other forwarders may have left open, in the groups that this heartbeat
/// shows to be healthy again. The heartbeat must have arrived on time, because a delayed one may predate a new
/// outage.
pub(super) fn take_resolutions(
    heartbeat: &Heartbeat,
    systems: &mut Systems,
    coverage: Coverage<'_>,
    now: Stamp,
) -> Vec<Notification> {
    let aliases = heartbeat.system_aliases.iter().take(SYSTEMS_MAX).cloned().map(Some);
    let ids: Vec<SystemKey> = [heartbeat.system.clone()].into_iter().chain(aliases).collect();
    let mut orphans = std::mem::take(&mut systems.entry(&heartbeat.system).orphans);
    for (_, former) in systems.iter_mut().filter(|(id, it)| it.orphans.had_outage && ids.contains(id)) {
        orphans.record_outage(None);
        for resolution in std::mem::take(&mut former.orphans).resolutions {
            orphans.record_resolution(resolution);
        }
    }
    // Count an unreachable site as an outage, because its forwarders may open pages that we never learn
    // of.
    for group in heartbeat.groups.iter().filter(|group| group.is_unreachable()) {
        orphans.record_outage(Some(&group.name));
    }
    orphans.swept.retain(|name| heartbeat.groups.iter().any(|group| group.name == *name));
    let unswept = heartbeat.groups.iter().filter(|group| !orphans.swept.contains(&group.name));
    let healthy: Vec<String> = unswept
        .filter(|group| is_healthy(group, heartbeat, &ids, coverage.alerts))
        .map(|group| group.name.clone())
        .collect();
    // `MetawatchQuiet` covers every group, so one healthy group is not enough to resolve it.
    let is_settled = |group: &EventGroup| {
        heartbeat.is_unreachable_without_suspects(group)
            || is_healthy(group, heartbeat, &ids, coverage.alerts)
            || coverage.has_page_in(group)
    };
    let resolves_silence = !healthy.is_empty() && heartbeat.groups.iter().all(is_settled);
    let is_over = |resolution: &mut Notification| match &resolution.identity.group {
        Some(name) if heartbeat.groups.iter().any(|group| group.name == *name) => healthy.contains(name),
        Some(_) => heartbeat.calm && !coverage.alerts.open_incidents().contains_key(&resolution.incident),
        None => resolves_silence,
    };
    let mut due: Vec<Notification> = orphans.resolutions.extract_if(.., is_over).collect();
    for id in ids {
        due.extend(healthy.iter().map(|group| Notification::of_quorum_resolution(id.clone(), group, now)));
        if resolves_silence {
            due.push(Notification::of_heartbeats_resumed(systems.heartbeat_gap(id, now), now));
        }
    }
    orphans.swept.extend(healthy);
    systems.entry(&heartbeat.system).orphans = orphans;
    due
}

/// Remembers a page that resolved before this forwarder first started. A previous forwarder may have lost
/// its state and left the page open at PagerDuty.
pub(super) fn record_earlier_page(record: &IncidentRecord, systems: &mut Systems, now: Stamp) {
    let Some(raw) = record.events.values().next_back() else { return };
    let event = serde_json::from_str::<Event>(raw.get()).ok();
    let resolution =
        event.filter(|event| event.state == State::Resolved && event.severity == Severity::Critical);
    if let Some(resolution) = resolution {
        let mut resolution = Notification::of_event(&resolution, raw.get(), now);
        // Resolve the alert as a page of its own. Another forwarder may have paged for it, even if the
        // watchers' history shows it only as a symptom of a lost quorum.
        resolution.identity.quorum_incident = None;
        systems.entry(&resolution.system).orphans.record_resolution(resolution);
    }
}

/// Whether the heartbeat shows a group as healthy (`calm`), or at least with all its peers online.
fn is_healthy(group: &EventGroup, heartbeat: &Heartbeat, ids: &[SystemKey], alerts: &Alerts) -> bool {
    // If the heartbeat omits a page that is open here, it may predate the event that opened the page, so
    // it doesn't prove that the group is healthy.
    let is_listed = |incident: &String| heartbeat.active.iter().any(|it| it.incident == *incident);
    let mut pages = alerts.open_incidents().iter().filter(|(_, open)| {
        open.is_page()
            && ids.contains(&open.system)
            && open.identity.group.as_ref().is_none_or(|name| *name == group.name)
    });
    !pages.any(|(incident, _)| heartbeat.calm || !is_listed(incident))
        && ((heartbeat.calm && !group.is_unreachable()) || heartbeat.shows_every_peer_online(group))
}

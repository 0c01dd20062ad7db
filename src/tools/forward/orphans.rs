//! Ends the pages that another forwarder has opened, in case its host is gone.
//!
//! A forwarder behind a cut pages about a lost quorum or missing heartbeats, and may keep a page open that our side
//! has ended. We never hear of these pages, but we know their keys. So once a group is well after an outage, their
//! ends go to PagerDuty and to the Alertmanagers. Both ignore the end of a page that is not open.

use super::notification::Notification;
use super::systems::{Orphans, SystemId};
use super::{ALERTS_MAX, Forward};
use crate::base::stamp::Stamp;
use crate::publish::event::incidents::SYSTEMS_MAX;
use crate::publish::event::{EventGroup, Heartbeat};

impl Orphans {
    /// Records an outage of a group, or of the whole system.
    pub(super) fn record_outage(&mut self, group: Option<&str>) {
        self.had_outage = true;
        self.swept.retain(|swept| group.is_some_and(|group| group != swept));
    }

    /// Remembers the end of a page, to post it when its group is well.
    pub(super) fn record_resolution(&mut self, resolution: Notification) {
        self.record_outage(resolution.identity.group.as_deref());
        self.possible_partition = true;
        self.resolutions.retain(|known| known.incident != resolution.incident);
        if self.resolutions.len() < ALERTS_MAX {
            self.resolutions.push(resolution);
        }
    }
}

impl Forward {
    /// Posts the ends for the groups that this heartbeat, which has arrived in time, shows to be well again.
    pub(super) fn resolve_orphans(&mut self, heartbeat: &Heartbeat, now: Stamp) {
        let aliases = heartbeat.system_aliases.iter().take(SYSTEMS_MAX).cloned().map(Some);
        let ids: Vec<SystemId> = [heartbeat.system.clone()].into_iter().chain(aliases).collect();
        let mut orphans = std::mem::take(&mut self.systems.entry(&heartbeat.system).orphans);
        for (_, former) in
            self.systems.iter_mut().filter(|(id, it)| it.orphans.had_outage && ids.contains(id))
        {
            orphans.record_outage(None);
            orphans.possible_partition |= former.orphans.possible_partition;
            std::mem::take(&mut former.orphans)
                .resolutions
                .into_iter()
                .for_each(|resolution| orphans.record_resolution(resolution));
        }
        // Forwarders at an unreachable site may open pages that we never hear of.
        for group in heartbeat.groups.iter().filter(|group| group.is_unreachable()) {
            orphans.possible_partition |= orphans.swept.contains(&group.name);
            orphans.record_outage(Some(&group.name));
        }
        orphans.swept.retain(|name| heartbeat.groups.iter().any(|group| group.name == *name));
        let unswept = heartbeat.groups.iter().filter(|group| !orphans.swept.contains(&group.name));
        let healthy: Vec<String> = unswept
            .filter(|group| self.is_healthy(group, heartbeat, &ids))
            .map(|group| group.name.clone())
            .collect();
        // The page about missing heartbeats stands for every group, so it is not enough that one is well.
        let is_settled = |group: &EventGroup| {
            heartbeat.is_unreachable_without_suspects(group)
                || self.is_healthy(group, heartbeat, &ids)
                || self.has_page_in(group)
        };
        let resolves_silence = !healthy.is_empty() && heartbeat.groups.iter().all(is_settled);
        let is_over = |resolution: &mut Notification| match &resolution.identity.group {
            Some(name) if heartbeat.groups.iter().any(|group| group.name == *name) => healthy.contains(name),
            Some(_) => heartbeat.calm && !self.open_incidents.contains_key(&resolution.incident),
            None => resolves_silence,
        };
        let mut due: Vec<Notification> = orphans.resolutions.extract_if(.., is_over).collect();
        for id in ids {
            due.extend(
                healthy.iter().map(|group| Notification::of_quorum_resolution(id.clone(), group, now)),
            );
            due.extend(
                resolves_silence
                    .then(|| Notification::of_heartbeats_resumed(self.heartbeat_gap(id, now), now)),
            );
        }
        for resolution in due {
            self.revision += 1;
            self.receivers.iter_mut().for_each(|receiver| receiver.enqueue_precaution(&resolution, now));
            // An Alertmanager ends an alert by itself after minutes, and a needless end delays its next page with the
            // same labels. So neither our start nor a plain crash is a reason.
            if orphans.possible_partition {
                self.resolve_foreign_alert(resolution, now);
            }
        }
        let is_all_over =
            !healthy.is_empty() && orphans.resolutions.is_empty() && self.lasting_pages().next().is_none();
        orphans.possible_partition &= !is_all_over;
        orphans.swept.extend(healthy);
        self.systems.entry(&heartbeat.system).orphans = orphans;
    }

    /// Whether a group is calm, or at least has all its peers online.
    fn is_healthy(&self, group: &EventGroup, heartbeat: &Heartbeat, ids: &[SystemId]) -> bool {
        // An event can overtake a heartbeat that was written before it.
        let is_listed = |incident: &String| heartbeat.active.iter().any(|it| it.incident == *incident);
        let mut pages = self.open_incidents.iter().filter(|(_, open)| {
            open.is_page()
                && ids.contains(&open.system)
                && open.identity.group.as_ref().is_none_or(|name| *name == group.name)
        });
        !pages.any(|(incident, _)| heartbeat.calm || !is_listed(incident))
            && ((heartbeat.calm && !group.is_unreachable()) || heartbeat.shows_every_peer_online(group))
    }
}

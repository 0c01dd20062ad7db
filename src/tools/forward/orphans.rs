//! Ends the pages that another forwarder has opened, in case its host is gone.
//!
//! A forwarder behind a cut pages about a lost quorum or missing heartbeats, and may keep a page open that our side
//! has ended. We never hear of these pages, but we know their keys. So once a group is well after an outage, their
//! ends go to PagerDuty and to the Alertmanagers. Both ignore the end of a page that is not open.

use super::notice::Notice;
use super::systems::{Orphans, SystemId};
use super::{ALERTS_MAX, Forward};
use crate::base::stamp::Stamp;
use crate::publish::event::incidents::SYSTEMS_MAX;
use crate::publish::event::{EventGroup, Heartbeat};

impl Orphans {
    /// Records an outage of a group, or of the whole system.
    pub(super) fn note_outage(&mut self, group: Option<&str>) {
        self.had_outage = true;
        self.swept.retain(|swept| group.is_some_and(|group| group != swept));
    }

    /// Remembers the end of a page, to post it when its group is well.
    pub(super) fn note_end(&mut self, end: Notice) {
        self.note_outage(end.identity.group.as_deref());
        self.may_have_been_cut = true;
        self.ends.retain(|known| known.incident != end.incident);
        if self.ends.len() < ALERTS_MAX {
            self.ends.push(end);
        }
    }
}

impl Forward {
    /// Posts the ends for the groups that this heartbeat, which has arrived in time, shows to be well again.
    pub(super) fn end_orphans(&mut self, heartbeat: &Heartbeat, now: Stamp) {
        let aliases = heartbeat.system_aliases.iter().take(SYSTEMS_MAX).cloned().map(Some);
        let ids: Vec<SystemId> = [heartbeat.system.clone()].into_iter().chain(aliases).collect();
        let mut orphans = std::mem::take(&mut self.systems.entry(&heartbeat.system).orphans);
        for (_, former) in
            self.systems.iter_mut().filter(|(id, it)| it.orphans.had_outage && ids.contains(id))
        {
            orphans.note_outage(None);
            orphans.may_have_been_cut |= former.orphans.may_have_been_cut;
            std::mem::take(&mut former.orphans).ends.into_iter().for_each(|end| orphans.note_end(end));
        }
        // Forwarders at an unreachable site may open pages that we never hear of.
        for group in heartbeat.groups.iter().filter(|group| group.is_dark()) {
            orphans.may_have_been_cut |= orphans.swept.contains(&group.name);
            orphans.note_outage(Some(&group.name));
        }
        orphans.swept.retain(|name| heartbeat.groups.iter().any(|group| group.name == *name));
        let unswept = heartbeat.groups.iter().filter(|group| !orphans.swept.contains(&group.name));
        let well: Vec<String> = unswept
            .filter(|group| self.is_well(group, heartbeat, &ids))
            .map(|group| group.name.clone())
            .collect();
        // The page about missing heartbeats stands for every group, so it is not enough that one is well.
        let is_settled = |group: &EventGroup| {
            heartbeat.is_out_of_reach(group)
                || self.is_well(group, heartbeat, &ids)
                || self.has_page_in(group)
        };
        let ends_silence = !well.is_empty() && heartbeat.groups.iter().all(is_settled);
        let is_over = |end: &mut Notice| match &end.identity.group {
            Some(name) if heartbeat.groups.iter().any(|group| group.name == *name) => well.contains(name),
            Some(_) => heartbeat.calm && !self.open_incidents.contains_key(&end.incident),
            None => ends_silence,
        };
        let mut due: Vec<Notice> = orphans.ends.extract_if(.., is_over).collect();
        for id in ids {
            due.extend(well.iter().map(|group| Notice::of_quorum_end(id.clone(), group, now)));
            due.extend(ends_silence.then(|| Notice::of_return(self.heartbeat_gap(id, now), now)));
        }
        for end in due {
            self.revision += 1;
            self.receivers.iter_mut().for_each(|receiver| receiver.enqueue_precaution(&end, now));
            // An Alertmanager ends an alert by itself after minutes, and a needless end delays its next page with the
            // same labels. So neither our start nor a plain crash is a reason.
            if orphans.may_have_been_cut {
                self.end_foreign_alert(end, now);
            }
        }
        let is_all_over =
            !well.is_empty() && orphans.ends.is_empty() && self.lasting_pages().next().is_none();
        orphans.may_have_been_cut &= !is_all_over;
        orphans.swept.extend(well);
        self.systems.entry(&heartbeat.system).orphans = orphans;
    }

    /// Whether a group is calm, or at least has all its peers online.
    fn is_well(&self, group: &EventGroup, heartbeat: &Heartbeat, ids: &[SystemId]) -> bool {
        // An event can overtake a heartbeat that was written before it.
        let is_listed = |incident: &String| heartbeat.active.iter().any(|it| it.incident == *incident);
        let mut pages = self.open_incidents.iter().filter(|(_, open)| {
            open.is_page()
                && ids.contains(&open.system)
                && open.identity.group.as_ref().is_none_or(|name| *name == group.name)
        });
        !pages.any(|(incident, _)| heartbeat.calm || !is_listed(incident))
            && ((heartbeat.calm && !group.is_dark()) || heartbeat.shows_every_peer_online(group))
    }
}

//! Ends the pages that another forwarder has opened, in case its host is gone.
//!
//! A forwarder behind a cut pages about a lost quorum or missing heartbeats, and may keep a page open that our side
//! has ended. We never hear of these pages, but we know their keys. So once a system is well after an outage, their
//! ends go to PagerDuty and to the Alertmanagers. Both ignore the end of a page that is not open.

use std::collections::BTreeSet;

use super::notice::Notice;
use super::{ALERTS_MAX, Forward};
use crate::base::stamp::Stamp;
use crate::publish::event::Heartbeat;
use crate::publish::event::incidents::SYSTEMS_MAX;

/// What to end when a system is well again.
#[derive(Clone, Debug, Default)]
pub(super) struct Orphans {
    /// Whether it has had an outage since it was last well.
    had_outage: bool,
    /// Whether it has been well since our start.
    was_well: bool,
    /// The ends that another forwarder may have missed.
    ends: Vec<Notice>,
}

impl Orphans {
    pub(super) fn note_outage(&mut self) {
        self.had_outage = true;
    }

    /// Remembers the end of a page, to post it when its system is well.
    pub(super) fn note_end(&mut self, end: Notice) {
        self.note_outage();
        self.ends.retain(|known| known.incident != end.incident);
        if self.ends.len() < ALERTS_MAX {
            self.ends.push(end);
        }
    }
}

impl Forward {
    /// Posts the ends if this heartbeat, which has arrived in time, shows that its system is well, or
    /// at least that all its peers are online.
    pub(super) fn end_orphans(&mut self, heartbeat: &Heartbeat, now: Stamp) {
        let aliases = heartbeat.system_aliases.iter().take(SYSTEMS_MAX).cloned().map(Some);
        let ids: BTreeSet<Option<String>> = aliases.chain([heartbeat.system.clone()]).collect();
        // An event can overtake a heartbeat that was written before it.
        let is_listed = |incident: &String| heartbeat.active.iter().any(|it| it.incident == *incident);
        let mut pages = self.followed.iter().filter(|(_, open)| open.is_page() && ids.contains(&open.system));
        let is_overtaken = pages.any(|(incident, _)| heartbeat.calm || !is_listed(incident));
        if is_overtaken || !(heartbeat.calm || heartbeat.shows_every_peer_online()) {
            return;
        }
        let (mut is_after_outage, mut due) = (false, Vec::new());
        for (_, system) in self.systems.iter_mut().filter(|(id, _)| ids.contains(id)) {
            is_after_outage |= std::mem::take(&mut system.orphans.had_outage);
            due.append(&mut system.orphans.ends);
        }
        let was_well = std::mem::replace(&mut self.systems.entry(&heartbeat.system).orphans.was_well, true);
        if !is_after_outage && was_well {
            return;
        }
        for system in ids {
            let groups = heartbeat.groups.iter();
            due.extend(groups.map(|group| Notice::of_quorum_end(system.clone(), &group.name, now)));
            due.push(Notice::of_return(self.heartbeat_gap(system, now), now));
        }
        self.revision += 1;
        for end in due {
            self.receivers.iter_mut().for_each(|receiver| receiver.end_at_pager(&end, now));
            // An Alertmanager ends an alert by itself after minutes, so our start alone is no reason.
            if is_after_outage {
                self.end_foreign_alert(end, now);
            }
        }
    }
}

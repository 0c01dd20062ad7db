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
    /// The systems that have had an outage since they were last well.
    had_outage: BTreeSet<Option<String>>,
    /// The systems that have been well since our start.
    was_well: BTreeSet<Option<String>>,
    /// The ends that another forwarder may have missed.
    ends: Vec<Notice>,
}

impl Orphans {
    pub(super) fn note_outage(&mut self, system: Option<String>) {
        if self.had_outage.len() < SYSTEMS_MAX {
            self.had_outage.insert(system);
        }
    }

    /// Remembers the end of a page, to post it when its system is well.
    pub(super) fn note_end(&mut self, end: Notice) {
        self.note_outage(end.system.clone());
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
        let Orphans { had_outage, was_well, ends } = &mut self.orphans;
        let is_after_outage = !had_outage.is_disjoint(&ids);
        let is_first = was_well.len() < SYSTEMS_MAX && was_well.insert(heartbeat.system.clone());
        if !is_after_outage && !is_first {
            return;
        }
        had_outage.retain(|system| !ids.contains(system));
        let mut due: Vec<Notice> = ends.extract_if(.., |end| ids.contains(&end.system)).collect();
        for system in ids {
            let groups = heartbeat.groups.iter();
            due.extend(groups.map(|group| Notice::of_quorum_end(system.clone(), &group.name, now)));
            due.push(Notice::of_return(self.silence(system, now), now));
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

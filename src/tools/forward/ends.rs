//! A page ends only after the pages that take its place are open.
//!
//! Two pages stand for other faults: a lost quorum, and missing heartbeats. When the quorum or the heartbeats return,
//! servers may still be out, and their own pages take some seconds. The end waits for them, so that a pager never
//! shows nothing during an outage. No timer is needed: it follows as soon as every critical alert has a page.

use super::evidence::{AlertSubject, count_listed, has_peer_without_verdict};
use super::notice::Notice;
use super::{Forward, OpenIncident};
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::decide::alert::State;
use crate::decide::check::Severity;
use crate::publish::event::heartbeat::Status;
use crate::publish::event::{EventGroup, Heartbeat};
use crate::watcher::daemon::Line;

impl Forward {
    /// Passes a notice on, unless it ends a page that stands for other faults. `before` is the previous state of its
    /// incident.
    pub(super) fn defer_end(&mut self, notice: Notice, before: Option<State>, now: Stamp) -> Vec<Line> {
        let mut lines = self.release_end(&notice.incident, now);
        // Another forwarder may have opened the page.
        let may_be_open = self.is_page(&notice.incident) || notice.identity.is_critical();
        if notice.state == State::Resolved && notice.identity.check.stands_for_others() && may_be_open {
            self.revision += 1;
            self.ending.insert(notice.incident.clone(), notice);
        } else {
            lines.extend(self.fan_out(notice, before, now));
        }
        lines
    }

    /// Passes on the ends whose pages are no longer needed. `heartbeat` is one that has just arrived in time.
    pub(super) fn release_ends(&mut self, heartbeat: Option<&Heartbeat>, now: Stamp) -> Vec<Line> {
        let due = self.ending.values().filter(|end| {
            let subject = AlertSubject::of(&end.identity);
            // A heartbeat of a side without a quorum may not know who else is out.
            self.systems.allows_end(&subject, now)
                && !self.systems.expects_a_peer_alert(&subject)
                && !self.is_still_needed(end, heartbeat)
        });
        let due: Vec<String> = due.map(|end| end.incident.clone()).collect();
        due.iter().flat_map(|incident| self.release_end(incident, now)).collect()
    }

    /// Passes on the ends for which no heartbeat will come. The others wait for the next message of a watcher,
    /// because the quorum may be lost again since the last one.
    pub(super) fn release_unwatched_ends(&mut self, now: Stamp) -> Vec<Line> {
        let due = self.ending.values().filter(|end| {
            !self.systems.expects_heartbeats(&AlertSubject::of(&end.identity))
                && !self.is_still_needed(end, None)
        });
        let due: Vec<String> = due.map(|end| end.incident.clone()).collect();
        due.iter().flat_map(|incident| self.release_end(incident, now)).collect()
    }

    pub(super) fn release_end(&mut self, incident: &str, now: Stamp) -> Vec<Line> {
        let end = self.ending.remove(incident);
        end.map(|end| self.fan_out(end, Some(State::Firing), now)).unwrap_or_default()
    }

    fn is_still_needed(&self, end: &Notice, heartbeat: Option<&Heartbeat>) -> bool {
        let Some(heartbeat) = heartbeat else {
            let lacks_page = |open: &OpenIncident| open.identity.is_critical() && !self.is_covered(open);
            return end.identity.is_quiet()
                || !self.held.is_empty()
                || self.followed.values().any(lacks_page);
        };
        let lacks_page = |incident: &String| {
            self.incidents.state_of(incident) != Some(State::Resolved)
                && !self.followed.get(incident).is_some_and(|open| self.is_covered(open))
        };
        let mut critical = heartbeat.active.iter().filter(|listed| listed.severity == Severity::Critical);
        critical.any(|listed| lacks_page(&listed.incident))
            || (end.identity.is_quiet() && self.awaits_a_verdict(heartbeat))
    }

    /// A watcher that has just started sees the servers for some seconds before it has a verdict. A page about one
    /// server does not stand for others that are silent.
    fn awaits_a_verdict(&self, heartbeat: &Heartbeat) -> bool {
        if heartbeat.calm || heartbeat.status == Status::Ok || heartbeat.groups.is_empty() {
            return false;
        }
        let lacks_alerts = |group: &EventGroup| {
            count_listed(heartbeat, group, code::META_006, State::Firing) == 0
                && has_peer_without_verdict(heartbeat, group)
        };
        self.lasting_pages().next().is_none() || heartbeat.groups.iter().any(lacks_alerts)
    }

    /// Whether an alert has a page that goes on: its own, or that of the lost quorum of its group.
    fn is_covered(&self, open: &OpenIncident) -> bool {
        open.is_page() || (open.identity.is_folded() && self.has_quorum_page(&open.identity.quorum_key()))
    }

    /// Whether a lost quorum with this key has a page that goes on.
    pub(super) fn has_quorum_page(&self, key: &str) -> bool {
        self.lasting_pages().any(|page| page.identity.is_quorum() && page.identity.quorum_key() == key)
    }

    /// Returns the open pages, without those whose end waits.
    pub(super) fn lasting_pages(&self) -> impl Iterator<Item = &OpenIncident> {
        let lasting = self.followed.iter().filter(|(incident, _)| !self.ending.contains_key(*incident));
        lasting.map(|(_, open)| open).filter(|open| open.is_page())
    }
}

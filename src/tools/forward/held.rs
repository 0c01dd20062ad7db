//! Holds back news that may be outdated, until a current heartbeat confirms it or its end arrives.
//!
//! When a cut heals, connections deliver what they held, and the watchers of both sides need some seconds to agree
//! that it is over. An event that is released together with its end is posted as already over.

use std::time::Duration;

use super::notice::Notice;
use super::webhook::{LANE_MAX, LANES_MAX};
use super::{Forward, is_critical, is_folded};
use crate::base::code;
use crate::base::stamp::Stamp;
use crate::decide::alert::State;
use crate::publish::event::Heartbeat;
use crate::watcher::daemon::Line;

/// A heartbeat confirms held news after this long.
const HELD_MIN: Duration = Duration::from_secs(8);
/// After this long, it is posted without a confirmation: missing evidence is no recovery.
const HELD_MAX: Duration = Duration::from_secs(30);
/// The events of a younger incident are missed while we move to another server. Those of an older one were probably
/// published behind a cut.
pub(super) const YOUNG: Duration = Duration::from_secs(10);

/// How something became known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    InTime,
    /// A stalled connection has delivered it.
    Late,
    /// Its first event was missed.
    AfterGap,
}

/// The notices of one incident, each with the state before it.
#[derive(Clone, Debug)]
pub(super) struct HeldNotices {
    since: Stamp,
    notices: Vec<(Notice, Option<State>)>,
}

impl HeldNotices {
    /// Whether it is only what heartbeats said of this event.
    fn stands_in_for(&self, event: &Notice) -> bool {
        matches!(&self.notices[..], [(only, _)] if only.id == event.id || only.id.starts_with(&format!("{}.", event.id)))
    }

    /// A side whose events arrive again has its connections back, and may need a while to elect a leader.
    fn is_about_a_quorum(&self) -> bool {
        self.notices
            .iter()
            .any(|(notice, _)| notice.labels.get("alertname").is_some_and(|it| it == code::META_006))
    }
}

impl Forward {
    /// Reports a notice about an incident, or holds it back.
    pub(super) fn report(
        &mut self,
        mut notice: Notice,
        before: Option<State>,
        arrival: Arrival,
        now: Stamp,
    ) -> Vec<Line> {
        let (incident, is_end) = (notice.incident.clone(), notice.state == State::Resolved);
        // Heartbeats can overtake an event that waits for its replication.
        if arrival == Arrival::InTime
            && self.held.get(&incident).is_some_and(|held| held.stands_in_for(&notice))
        {
            self.held.remove(&incident);
        }
        let may_be_outdated = match arrival {
            Arrival::InTime => false,
            Arrival::Late => true,
            // What is open at our start may be of any age.
            Arrival::AfterGap => now.since(notice.since).min(now.since(self.started)) > YOUNG,
        };
        let has_paged = self
            .followed
            .get(&incident)
            .is_some_and(|known| is_critical(&known.labels) && !is_folded(&known.labels));
        let begins = may_be_outdated && !is_end && !has_paged && self.held.len() < LANES_MAX;
        let is_held = begins || self.held.contains_key(&incident);
        notice.is_late |= is_held || arrival != Arrival::InTime;
        if !is_held {
            return self.take(notice, before, now);
        }
        self.revision += 1;
        let held =
            self.held.entry(incident.clone()).or_insert(HeldNotices { since: now, notices: Vec::new() });
        held.notices.push((notice, before));
        if is_end || held.notices.len() >= LANE_MAX {
            self.release(|id, _| id == incident, now)
        } else {
            Vec::new()
        }
    }

    /// Releases what a heartbeat that is not late confirms.
    pub(super) fn release_confirmed(&mut self, heartbeat: &Heartbeat, now: Stamp) -> Vec<Line> {
        let is_listed = |id: &str| heartbeat.active.iter().any(|listed| listed.incident == id);
        self.release(
            |id, held| is_listed(id) && !held.is_about_a_quorum() && now.since(held.since) >= HELD_MIN,
            now,
        )
    }

    pub(super) fn release_overdue(&mut self, now: Stamp) -> Vec<Line> {
        self.release(|_, held| now.since(held.since) >= HELD_MAX, now)
    }

    /// When the next held news is overdue.
    pub(super) fn held_until(&self) -> Option<Stamp> {
        self.held.values().map(|held| held.since.plus(HELD_MAX)).min_by_key(|at| at.steady_ns())
    }

    pub(super) fn release(&mut self, is_due: impl Fn(&str, &HeldNotices) -> bool, now: Stamp) -> Vec<Line> {
        let due: Vec<String> =
            self.held.iter().filter(|(id, held)| is_due(id, held)).map(|(id, _)| id.clone()).collect();
        let notices: Vec<_> =
            due.iter().filter_map(|id| self.held.remove(id)).flat_map(|it| it.notices).collect();
        notices.into_iter().flat_map(|(notice, before)| self.take(notice, before, now)).collect()
    }
}

//! What must outlive a watcher that restarts together with its server: the name and the last run of each member,
//! what it stored, and the recent restarts. Without it, such a watcher sees no crash loop, no emptied volume and
//! no total outage.
//!
//! Every watcher saves its own copy, and adds those of the others to it. A restart is known by the run that it
//! ended, so it counts once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::saved::SavedGroup;
use super::{GroupHistory, History};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::epoch::{EpochData, ServerKey};
use crate::observe::view::ages::{HistoryTimes, TrackerFields};
use crate::observe::view::mesh::MESH_MAX;
use crate::observe::view::restarts::{LOOP_WINDOW, Restarts};
use crate::observe::view::stores::MemberStore;
use crate::observe::view::total_outages::{SavedGroupState, SavedTotalOutage};
use crate::observe::wire::JetStream;

/// A copy is renewed after this long, even if only the stored amounts have changed.
const RENEWED_AFTER: Duration = Duration::from_secs(600);
/// Streams that were there longer ago may have been deleted on purpose since.
const STORES_VALID_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// A watcher that has heard a group for less than this has only begun, and knows no earlier runs itself.
const NEW_FOR: Duration = Duration::from_secs(15);

/// The document.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedRuns {
    /// When it was made, in nanoseconds since 1970. Its ages count back from then.
    at_ns: i64,
    /// When it was last known to be current, if that was later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    confirmed_ns: Option<i64>,
    /// Whether its watcher was stopped. It may then have missed the announcement of its server.
    stopped: bool,
    groups: BTreeMap<Name, GroupRuns>,
    /// The names of the peers of all groups. Releases up to 0.5.0 neither write nor read them.
    #[serde(default)]
    names: BTreeSet<Name>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GroupRuns {
    leader: Option<PeerId>,
    members: BTreeMap<PeerId, MemberStore>,
    restarts: TrackerFields,
    /// See [`History::recall_groups_without_jetstream`]. Releases up to 0.5.0 neither write nor read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    membership: Option<SavedGroup>,
    #[serde(flatten)]
    total_outage: SavedTotalOutage,
}

/// What a copy says about a group, until an epoch merges that group.
#[derive(Clone, Debug)]
pub(super) struct RestoredRuns {
    runs: GroupRuns,
    /// Whether a run that has ended since counts as a crash.
    counts_crashes: bool,
    times: HistoryTimes,
}

impl SavedRuns {
    pub(crate) fn of_a_stopped_watcher(self) -> Self {
        Self { stopped: true, ..self }
    }

    pub(crate) fn confirmed(self, now: Stamp) -> Self {
        Self { confirmed_ns: Some(now.wall_ns()), ..self }
    }

    /// Whether this copy is worth saving after the `last` one.
    pub(crate) fn is_news_after(&self, last: &Self) -> bool {
        let same = |(one, other): (&GroupRuns, &GroupRuns)| {
            one.leader == other.leader
                && one.membership.is_some() == other.membership.is_some()
                && one.total_outage.facts() == other.total_outage.facts()
                && Restarts::stops(&one.restarts) == Restarts::stops(&other.restarts)
                && Restarts::silent_runs(&one.restarts) == Restarts::silent_runs(&other.restarts)
                && one
                    .members
                    .values()
                    .map(MemberStore::facts)
                    .eq(other.members.values().map(MemberStore::facts))
        };
        Duration::from_nanos(self.at_ns.abs_diff(last.at_ns)) >= RENEWED_AFTER
            || self.stopped != last.stopped
            || self.names != last.names
            || !self.groups.keys().eq(last.groups.keys())
            || !self.groups.values().zip(last.groups.values()).all(same)
    }
}

impl History {
    /// Returns the document; `None` if the system is large, or if this watcher knows less than it was given.
    pub(crate) fn save_runs(&self, stopped: bool, now: Stamp) -> Option<SavedRuns> {
        if self.servers.len() > MESH_MAX {
            return None;
        }
        let of = |(key, group): (&Name, &GroupHistory)| {
            let members = self.stores.members(key).filter(|_| !self.restored_runs.contains_key(key))?.clone();
            Some((
                key.clone(),
                GroupRuns {
                    leader: group.changes.last_leader(),
                    members,
                    restarts: group.restarts.save(now),
                    membership: (!self.has_namesake(group)).then(|| SavedGroup::of(key, group, self, now)),
                    total_outage: self.total_outages.save(key, now),
                },
            ))
        };
        let groups: BTreeMap<_, _> = self.groups().map(of).collect::<Option<_>>()?;
        let peers = self.groups().flat_map(|(_, group)| group.peers.values());
        // Without a leader, no server may list a peer that is away. Its name must outlast the next restart too.
        let names = self.recalled_names.merged_with(peers.filter_map(|peer| peer.name.as_ref()));
        (!groups.is_empty()).then_some(SavedRuns {
            at_ns: now.wall_ns(),
            confirmed_ns: None,
            stopped,
            groups,
            names,
        })
    }

    /// Adds the copy of an earlier run of this watcher, or of another watcher.
    pub(crate) fn recall_runs(&mut self, saved: SavedRuns, now: Stamp) {
        let at = |wall_ns: i64| Stamp::at_wall(wall_ns.min(now.wall_ns()), now);
        let (made, confirmed) = (at(saved.at_ns), at(saved.confirmed_ns.unwrap_or(saved.at_ns)));
        let (age, times) = (now.since(made), HistoryTimes { received: made, confirmed, now });
        self.recalled_names.add(&saved.names);
        self.restored_runs.clear();
        for (key, mut runs) in saved.groups.into_iter().take(MESH_MAX) {
            let ids = runs.members.iter().map(|(peer, member)| (*peer, member.facts().0.clone())).collect();
            let was_stopped = saved.stopped;
            self.total_outages
                .recall(&key, SavedGroupState { saved: &runs.total_outage, runs: ids, times, was_stopped });
            let known = self.groups.get_mut(&key);
            let first_heard = known.as_ref().and_then(|group| group.first_heard);
            if age > STORES_VALID_FOR || first_heard.is_some_and(|at| now.since(at) > NEW_FOR) {
                runs.members.clear();
                runs.membership = None;
            }
            known.into_iter().for_each(|group| group.settled = false);
            let counts_crashes = !saved.stopped && age <= RENEWED_AFTER + LOOP_WINDOW;
            self.restored_runs.insert(key, RestoredRuns { runs, counts_crashes, times });
        }
    }

    /// Whether a server outside the group could pass for a member that has lost its `jetstream` block.
    fn has_namesake(&self, group: &GroupHistory) -> bool {
        let without_domain = |peer: &PeerId| self.server(&ServerKey { peer: *peer, domain: Name::default() });
        !group.domain.is_empty()
            && group.members.iter().filter_map(without_domain).any(|it| group.clusters.contains(&it.cluster))
    }

    /// Brings a saved group back if all of its members that answer have JetStream off. No reply shows such a group, so
    /// the other groups would pass for the whole system. Without another group, the watcher is blind, which pages too.
    pub(in crate::observe::view) fn recall_groups_without_jetstream(&mut self, gathered: &EpochData) {
        let is_off = |saved: &mut SavedGroup| {
            let members = || gathered.replies.iter().filter(|reply| saved.has_member(&reply.server));
            saved.is_valid()
                && members().next().is_some()
                && members().all(|reply| reply.jetstream == JetStream::Disabled)
                && gathered.replies.iter().any(|reply| reply.jetstream.meta().is_some())
        };
        let is_unheard = |key: &Name| self.groups.get(key).is_none_or(|group| group.first_heard.is_none());
        let off =
            self.restored_runs.iter_mut().filter(|(key, _)| is_unheard(key)).filter_map(|(key, restored)| {
                Some((key.clone(), restored.runs.membership.take_if(is_off)?, restored.times))
            });
        for (key, saved, times) in Vec::from_iter(off) {
            saved.restore(self, times);
            let Some(group) = self.groups.get(&key) else { continue };
            // The members had no namesakes when they were saved, so they count as servers that we have watched.
            for peer in &group.members {
                if let Some(server) =
                    self.servers.get_mut(&ServerKey { peer: *peer, domain: group.domain.clone() })
                {
                    server.first_heard.get_or_insert(server.last_heard);
                }
            }
        }
    }

    /// Hands what was recalled to a group that is about to be merged.
    pub(super) fn deliver_recalled(&mut self, key: &Name, group: &mut GroupHistory) {
        let Some(RestoredRuns { runs, counts_crashes, times }) = self.restored_runs.remove(key) else {
            return;
        };
        group.restarts.add(Restarts::restore(&runs.restarts, times), times.now);
        for (peer, member) in runs.members.iter().filter(|_| counts_crashes) {
            group.restarts.expect_run(
                *peer,
                member.facts().0.clone(),
                runs.leader == Some(*peer),
                times.confirmed,
            );
        }
        self.stores.recall(key, runs.members);
    }
}

//! Saves each peer's name, server ID and store usage, and the recent restarts. Without this, a watcher that
//! restarts together with its server would miss a crash loop, an emptied volume or a total outage.
//!
//! Every watcher saves its own copy and merges in the other watchers' copies. A restart is identified by the
//! server ID that it ended, so it is counted only once.
//!
//! A *run* is one lifetime of a server process, identified by its server ID.
//!
//! `stores`, `total_outages` and `restarts` each get their own copy of the saved IDs, because they trust them for
//! different times: for a day, until a newer copy arrives, and for as long as a crash still counts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::saved::SavedGroup;
use super::{GROUP_TTL, GroupHistory, History, base_key};
use crate::base::name::{Name, PeerId};
use crate::base::stamp::Stamp;
use crate::observe::epoch::{EpochData, ServerKey};
use crate::observe::view::ages::{HistoryTimes, TrackerFields};
use crate::observe::view::mesh::MESH_MAX;
use crate::observe::view::removals::SavedRemovals;
use crate::observe::view::restarts::{LOOP_WINDOW, Restarts};
use crate::observe::view::stores::PeerStore;
use crate::observe::view::total_outages::SavedTotalOutage;
use crate::observe::wire::{JetStream, Reply};

/// [`SavedRuns`] is saved again after this long, even if only the peers' store usage has changed.
const RENEWED_AFTER: Duration = Duration::from_mins(10);
/// Saved store usage is ignored after this long, because the streams may have been deleted on purpose since.
const STORES_VALID_FOR: Duration = Duration::from_hours(24);
/// Saved server IDs and store usage are adopted only within this long after a group's first response. After
/// that, the watcher relies on its own observations.
const NEW_FOR: Duration = Duration::from_secs(15);

/// The saved server IDs, store usage and restarts of all groups.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedRuns {
    /// When this record was saved, in nanoseconds since 1970. All ages in it are relative to this time.
    at_ns: i64,
    /// When the watcher last confirmed that this record is current, if that was after `at_ns`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    confirmed_ns: Option<i64>,
    /// Whether the watcher was shut down, in which case it may have missed its own server's stop
    /// announcement.
    stopped: bool,
    groups: BTreeMap<Name, GroupRuns>,
    /// The names of the peers of all groups. Releases up to 0.5.0 neither write nor read them.
    #[serde(default)]
    names: BTreeSet<Name>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GroupRuns {
    leader: Option<PeerId>,
    members: BTreeMap<PeerId, PeerStore>,
    restarts: TrackerFields,
    #[serde(default, skip_serializing_if = "SavedRemovals::is_empty")]
    removed: SavedRemovals,
    /// The group's saved peers, for [`History::restore_missing_groups`]. Releases up to 0.5.0 neither write
    /// nor read this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    membership: Option<SavedGroup>,
    #[serde(flatten)]
    total_outage: SavedTotalOutage,
}

/// A group's restored server IDs, store usage and restarts, held until an epoch builds that group's view.
#[derive(Clone, Debug)]
pub(super) struct RestoredRuns {
    runs: GroupRuns,
    /// Whether a server ID that has changed since the save counts as a crash.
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

    /// Returns the names of the servers that were removed from any group.
    pub(crate) fn removed(&self) -> impl Iterator<Item = String> {
        self.groups.values().flat_map(|group| group.removed.labels())
    }

    pub(crate) fn has_same_groups(&self, other: &Self) -> bool {
        self.groups.keys().eq(other.groups.keys())
    }

    /// Whether to save again: more than ages and usage figures has changed since the `last` saved copy, or
    /// that copy is older than [`RENEWED_AFTER`].
    pub(crate) fn should_save_after(&self, last: &Self) -> bool {
        let same = |(one, other): (&GroupRuns, &GroupRuns)| {
            one.leader == other.leader
                && one.membership.is_some() == other.membership.is_some()
                && one.removed.equals_ignoring_ages(&other.removed)
                && one.total_outage.facts() == other.total_outage.facts()
                && Restarts::stops(&one.restarts) == Restarts::stops(&other.restarts)
                && Restarts::silent_runs(&one.restarts) == Restarts::silent_runs(&other.restarts)
                && one.members.values().map(PeerStore::facts).eq(other.members.values().map(PeerStore::facts))
        };
        Duration::from_nanos(self.at_ns.abs_diff(last.at_ns)) >= RENEWED_AFTER
            || self.stopped != last.stopped
            || self.names != last.names
            || !self.has_same_groups(last)
            || !self.groups.values().zip(last.groups.values()).all(same)
    }
}

impl History {
    /// Returns the server IDs, store usage and restarts to save; `None` if the system is too large, or if a
    /// group's restored state has not been merged yet and would be lost.
    pub(crate) fn save_runs(&self, stopped: bool, now: Stamp) -> Option<SavedRuns> {
        if self.servers.len() > MESH_MAX {
            return None;
        }
        let of = |(key, group): (&Name, &GroupHistory)| {
            let members = self.stores.members(key).filter(|_| !self.restored_runs.contains_key(key))?.clone();
            let runs = GroupRuns {
                leader: group.changes.last_leader(),
                members,
                restarts: group.restarts.save(now),
                removed: group.removals.save(now),
                membership: (!self.has_namesake(group)).then(|| SavedGroup::of(key, group, self, now)),
                total_outage: self.total_outages.save(key, now),
            };
            Some((key.clone(), runs))
        };
        let groups: BTreeMap<_, _> = self.groups().map(of).collect::<Option<_>>()?;
        let peers = self.groups().flat_map(|(_, group)| group.peers.values());
        // Save the previously restored names again, because without a leader the servers may not list a peer
        // that is down.
        let names = self.restored_names.merged_with(peers.filter_map(|peer| peer.name.as_ref()));
        // After the last group is retired, overwrite its record, or it would return once the setting is removed.
        let has_retired_all = !self.retirements.listed.is_empty() && self.restored_runs.is_empty();
        (!groups.is_empty() || has_retired_all).then_some(SavedRuns {
            at_ns: now.wall_ns(),
            confirmed_ns: None,
            stopped,
            groups,
            names,
        })
    }

    /// Merges in the server IDs, store usage and restarts that this watcher saved before a restart, or that
    /// another watcher sent.
    pub(crate) fn restore_runs(&mut self, saved: SavedRuns, now: Stamp) {
        let at = |wall_ns: i64| Stamp::at_wall(wall_ns.min(now.wall_ns()), now);
        let (made, confirmed) = (at(saved.at_ns), at(saved.confirmed_ns.unwrap_or(saved.at_ns)));
        let (age, times) = (now.since(made), HistoryTimes { received: made, confirmed, now });
        self.restored_names.add(&saved.names);
        self.restored_runs.clear();
        // If any group was saved without its peers, no server can be ruled out as a member.
        let memberships: Option<_> = saved.groups.values().map(|runs| runs.membership.clone()).collect();
        self.retirements.unverified =
            memberships.filter(|_| saved.groups.len() <= MESH_MAX).unwrap_or_default();
        for (key, mut runs) in saved.groups.into_iter().take(MESH_MAX) {
            let ids = runs.members.iter().map(|(peer, member)| (*peer, member.facts().0.clone())).collect();
            self.total_outages.restore(&key, &runs.total_outage, ids, times);
            let known = self.groups.get_mut(&key);
            let first_heard = known.as_ref().and_then(|group| group.first_heard);
            if age > STORES_VALID_FOR || first_heard.is_some_and(|at| now.since(at) > NEW_FOR) {
                runs.members.clear();
            }
            runs.membership.take_if(|it| age > GROUP_TTL || first_heard.is_some() || !it.is_valid());
            known.into_iter().for_each(|group| group.settled = false);
            let counts_crashes = !saved.stopped && age <= RENEWED_AFTER + LOOP_WINDOW;
            self.restored_runs.insert(key, RestoredRuns { runs, counts_crashes, times });
        }
    }

    /// Whether a server without a domain has the same name and cluster as one of the group's peers. It could
    /// be mistaken for that peer restarted without its `jetstream` block.
    fn has_namesake(&self, group: &GroupHistory) -> bool {
        let without_domain = |peer: &PeerId| self.server_in(&Name::default(), *peer);
        !group.domain.is_empty()
            && group.members.iter().filter_map(without_domain).any(|it| group.clusters.contains(&it.cluster))
    }

    /// Restores the saved groups that no reply shows, because their servers are down or run without
    /// JetStream. Otherwise, if only one of two sites returns from a power cut, that site would pass for the
    /// whole system.
    pub(in crate::observe::view) fn restore_missing_groups(&mut self, epoch: &EpochData) {
        let is_unheard = |key: &Name| self.group(key).is_none_or(|group| group.first_heard.is_none());
        let saved: Vec<_> = (self.restored_runs.iter().filter(|(key, _)| is_unheard(key)))
            .filter_map(|(key, restored)| {
                let group = restored.runs.membership.as_ref()?;
                let is_missing = self.is_missing(key, group, epoch)?;
                Some((key.clone(), group.clone(), restored.times, is_missing))
            })
            .collect();
        for (key, group, times, is_missing) in &saved {
            // Use the saved peer list only once. Otherwise a group that has moved to a new domain would be
            // restored under its old one in a later outage.
            self.restored_runs.entry(key.clone()).and_modify(|restored| restored.runs.membership = None);
            let others = || saved.iter().filter(|(other, ..)| other != key);
            // Also restore a group that shares its domain or a cluster name with a missing group. Otherwise
            // its replies would be attributed to the missing group.
            let resembles_missing = others().any(|(_, other, _, is_missing)| {
                *is_missing && (other.domain == group.domain || other.shares_cluster_with(group))
            });
            if *is_missing || resembles_missing {
                group.clone().restore(self, *times);
                if !others().any(|(_, other, ..)| other.shares_cluster_with(group)) {
                    self.mark_peers_as_seen(key);
                }
            }
        }
    }

    /// Whether no reply would be filed under a saved group; `None` if this poll cannot tell.
    fn is_missing(&self, key: &Name, saved: &SavedGroup, epoch: &EpochData) -> Option<bool> {
        let has_meta = |reply: &Reply| reply.jetstream.meta().is_some();
        let is_of_other_site = |reply: &Reply| {
            let domain = &reply.server.domain;
            has_meta(reply) && *domain != saved.domain && self.restored_runs.contains_key(domain)
        };
        let peers =
            || epoch.replies.iter().filter(|it| saved.has_member(&it.server) && !is_of_other_site(it));
        if peers().any(&has_meta) {
            let has_alert = self.group(key).is_some();
            let mut in_domain = peers().filter(|it| it.server.domain == saved.domain).peekable();
            // The peers respond under a new domain. If the old domain has an open alert, restore its group
            // anyway: the alert resolves only when the new group supersedes the old one.
            if in_domain.peek().is_none() {
                return Some(has_alert);
            }
            // A watcher that saw the cluster being rebuilt has another name for its group than a new watcher.
            // Restoring the group adopts that name. Otherwise its alerts would seem to be about a lost site.
            let has_other_name =
                in_domain.any(|it| self.group_of(&ServerKey::of(&it.server)).is_some_and(|own| own != key));
            return Some(has_other_name || (has_alert && *key != base_key(&saved.domain)));
        }
        let is_down = !epoch.replies.is_empty() && peers().next().is_none();
        // Peers with JetStream disabled make their group count as missing only if another meta group
        // responds. If none does, the watcher reports that it cannot monitor anything, which already pages.
        let is_disabled =
            peers().all(|reply| reply.jetstream == JetStream::Disabled) && epoch.replies.iter().any(has_meta);
        (is_down || is_disabled).then_some(true)
    }

    /// Marks a restored group's peers as seen by this watcher. A reply with a peer's name but no domain is
    /// then attributed to that peer, rather than to an unrelated server.
    fn mark_peers_as_seen(&mut self, key: &Name) {
        let Some(group) = self.groups.get(key) else { return };
        for peer in &group.members {
            if let Some(server) =
                self.servers.get_mut(&ServerKey { peer: *peer, domain: group.domain.clone() })
            {
                server.first_heard.get_or_insert(server.last_heard);
            }
        }
    }

    /// Applies the restored server IDs, store usage and restarts to a group whose view is about to be built.
    pub(super) fn apply_restored_runs(&mut self, key: &Name, group: &mut GroupHistory) {
        // Keep the saved state for later if the group has not responded yet. A group with a saved alert gets
        // here before any reply, and its peers may still have to be restored.
        if group.first_heard.is_none()
            && self.restored_runs.get(key).is_some_and(|it| it.runs.membership.is_some())
        {
            return;
        }
        let Some(RestoredRuns { runs, counts_crashes, times }) = self.restored_runs.remove(key) else {
            return;
        };
        group.restarts.add(Restarts::restore(&runs.restarts, times), times.now);
        group.removals.restore(runs.removed, times);
        for (peer, member) in runs.members.iter().filter(|_| counts_crashes) {
            let (run, led) = (member.facts().0.clone(), runs.leader == Some(*peer));
            group.restarts.expect_run(*peer, run, led, times.confirmed);
        }
        self.stores.restore(key, runs.members);
    }
}

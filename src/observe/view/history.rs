//! What is remembered between epochs: the servers, their groups, and since when each condition has lasted.

mod domains;
mod names;
mod plan;
mod queries;
mod responses;
mod retired;
mod runs;
mod saved;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use std::time::Duration;

use super::changes::GroupChanges;
use super::contact::LeaderTerm;
use super::load::{RunHistory, StorageHistory};
use super::mesh::RouteMesh;
use super::meta_health::{HealthReport, MetaHealths};
use super::removals::Removals;
use super::restarts::Restarts;
use super::stores::Stores;
use super::total_outages::TotalOutages;
use super::trackers::Trackers;
use super::unheard::UnheardPeers;
use super::{ClusterView, Streak, UnagreedRemoval};
use crate::base::name::{Name, PeerId};
use crate::base::rare::{Rare, StaticDefault};
use crate::base::rules::{Rules, SLOW_LEADER_WAIT};
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Ended, EpochData, Respondent, ServerKey};
use crate::observe::wire::Server;
pub(crate) use runs::SavedRuns;
pub(crate) use saved::{AlertedGroup, SavedHistory, is_possible_size, read_leniently};

/// A server that is in no meta group is still expected for this long after its last response.
const OUTSIDER_EXPECTED: Duration = Duration::from_mins(1);
/// How many consecutive epochs a server must respond to before later epochs wait for it. If no server
/// qualifies yet, an epoch waits for all servers that did not miss the previous one.
const RESPONSES_MIN: u32 = 2;
/// Caps the response time that is learned from a late response, because a longer reply timeout would slow
/// down detection for little benefit.
const LATENESS_MAX: Duration = Duration::from_secs(1);
/// The maximum number of groups in the history. The groups that have been silent for longest are evicted
/// first, and on a tie the newest.
const GROUPS_MAX: usize = 4_096;
/// A group is forgotten when no peer has responded for this long.
const GROUP_TTL: Duration = Duration::from_hours(168);
/// A group that is known only from saved alerts is forgotten when no peer has responded for this long.
const ALERTED_GROUP_TTL: Duration = Duration::from_hours(1);
/// At most this many clusters of one group are remembered.
pub(super) const CLUSTERS_MAX: usize = 256;
/// The maximum number of cluster names that are remembered from the servers' gateway lists.
const GATEWAYS_MAX: usize = 1_024;
/// How many epoch start times are kept, to measure how late a late reply is. They cover a minute of the
/// fastest polling, so that a server whose replies are merely late never counts as stuck.
const OPENINGS_MAX: usize = 256;

/// What is remembered from earlier epochs. Created empty. [`super::merge`] updates it; saved alerts
/// ([`Self::remember`]), another watcher's saved history ([`Self::restore`]) and `RAFTZ` replies
/// ([`Self::apply_raft_replies`]) add to it.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// Servers and groups are boxed to save memory, because a `BTreeMap` allocates unused slots.
    servers: BTreeMap<ServerKey, Box<ServerHistory>>,
    groups: BTreeMap<Name, Box<GroupHistory>>,
    /// The key of the group that each peer belongs to, by domain.
    group_of: BTreeMap<Name, BTreeMap<PeerId, Name>>,
    last_informative: Option<Stamp>,
    /// The end of the last period in which we could not receive anything, including events.
    blind_until: Option<Stamp>,
    /// The server to which we were connected in the last epoch.
    connected_to: Option<PeerId>,
    /// When all servers were last asked for their routes or, before the first such request, when monitoring
    /// began.
    routes_checked: Option<Stamp>,
    route_check_wanted: bool,
    openings: VecDeque<(u64, Stamp)>,
    /// The clusters to which servers have reported gateway connections.
    gateways: BTreeSet<Name>,
    moves: domains::DomainMoves,
    pub(crate) stores: Stores,
    pub(crate) total_outages: TotalOutages,
    restored_runs: BTreeMap<Name, runs::RestoredRuns>,
    pub(super) restored_names: names::RestoredNames,
    retirements: retired::Retirements,
}

/// The history of one server, whether or not it is in a meta group.
#[derive(Clone, Debug)]
pub(super) struct ServerHistory {
    pub(super) name: Name,
    pub(super) id: Name,
    pub(super) cluster: Name,
    /// When the server first responded; `None` if this entry was restored from saved state.
    pub(super) first_heard: Option<Stamp>,
    pub(super) last_heard: Stamp,
    /// How many consecutive epochs the server has missed.
    missed: u32,
    /// The number of consecutive epochs in which the server responded. A restart doesn't reset it.
    answered: u32,
    /// How long the server takes to respond: the last delay, or a recent longer one.
    delay: Duration,
    stopped: bool,
    /// Whether the server has responded as a peer of a meta group from this cluster.
    pub(super) member: bool,
    /// The server ID with which the server last responded as a meta group peer; empty if it never did.
    pub(super) member_run: Name,
    pub(super) runs: RunHistory,
}

/// The history of one meta group.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupHistory {
    pub(super) domain: Name,
    pub(super) clusters: BTreeSet<Name>,
    /// The peers in the leader's last complete peer list. Until such a list arrives, the peers that have
    /// responded.
    pub(super) members: BTreeSet<PeerId>,
    pub(super) has_list: bool,
    /// Whether `members` is complete. It isn't if it was restored from alerts, which name only the affected
    /// peers.
    pub(super) knows_all: bool,
    pub(super) size: Option<u64>,
    pub(super) quorum: Option<u64>,
    pub(super) rescue: bool,
    /// Set while the leader's list omits peers whose removal no quorum could have committed.
    pub(super) unagreed_removal: Option<UnagreedRemoval>,
    pub(super) leaderless: Option<Streak>,
    /// Since when a quorum of peers has been responding.
    pub(super) enough: Option<Streak>,
    /// Since when a peer has claimed to lead with too few followers.
    pub(super) claimed: Option<Streak>,
    /// Whether the peers' `RAFTZ` replies show that they have lost contact with the leader that they name.
    pub(super) leader_unseen: bool,
    /// Whether enough peers followed a leader when they last responded, even if that leader is unreachable
    /// for us or lists no peers.
    pub(super) follows_a_leader: bool,
    /// The peers that have claimed to lead without a peer list since the group lost its leader.
    pub(super) without_list: BTreeSet<Name>,
    pub(super) leader_term: Option<LeaderTerm>,
    pub(super) short: Option<Streak>,
    pub(super) disagreement: Option<Streak>,
    /// Since when peers have reported different sizes for the meta group.
    pub(super) sizes: Option<Streak>,
    /// Since when no peer has responded, although other servers have.
    pub(super) unheard: Option<Streak>,
    /// The peers that were last known to be online, and when that was.
    pub(super) last_online: Option<(BTreeSet<PeerId>, Stamp)>,
    /// A copy of `last_online` from before a gap in monitoring. These peers may have committed a peer removal
    /// during the gap. Cleared by the next complete peer list.
    pub(super) online_before_gap: Option<(BTreeSet<PeerId>, Stamp)>,
    pub(super) peers: BTreeMap<PeerId, PeerHistory>,
    pub(super) changes: GroupChanges,
    pub(super) removals: Removals,
    pub(super) restarts: Restarts,
    pub(super) mesh: RouteMesh,
    pub(super) unheard_peers: UnheardPeers,
    pub(super) meta_health: MetaHealths,
    /// The last leader under whose name conflicting replies arrived, and when.
    pub(super) conflicting_leader_replies: Option<(PeerId, Stamp)>,
    pub(super) first_heard: Option<Stamp>,
    /// When a peer last responded or, if none has yet, when the group was restored from saved alerts.
    pub(super) last_heard: Option<Stamp>,
    /// Whether the group is in a healthy steady state; see [`super::settled`].
    pub(super) settled: bool,
}

/// The history of one peer.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerHistory {
    pub(super) name: Option<Name>,
    /// Whether any leader has ever reported the peer's name, lag or last contact.
    pub(super) known_to_leader: bool,
    /// When the peer returned after being silent or having JetStream disabled.
    pub(super) back_since: Option<Stamp>,
    pub(super) storage: StorageHistory,
    pub(super) trackers: Rare<Trackers>,
}

/// Returns the key of a domain's first meta group: the domain's name, or `default` without one.
pub(super) fn base_key(domain: &Name) -> Name {
    if domain.is_empty() { Name::new("default") } else { domain.clone() }
}

impl GroupHistory {
    /// Returns a peer's trackers, which hold no evidence if the peer is unknown.
    pub(super) fn trackers(&self, peer: PeerId) -> &Trackers {
        self.peers.get(&peer).map_or(Trackers::static_default(), |peer| &peer.trackers)
    }

    /// Whether we have waited long enough for a slow leader's peer list. The leader's own silence can't measure
    /// the wait, because each late reply shortens it.
    pub(super) fn is_list_overdue(&self) -> bool {
        self.leaderless.is_some_and(|streak| streak.duration() >= SLOW_LEADER_WAIT)
    }

    /// Resets all timers after a gap in monitoring, because we don't know whether a condition persisted
    /// during the gap.
    pub(super) fn restart_clocks(&mut self) {
        self.settled = false;
        (self.leaderless, self.claimed, self.short, self.enough) = (None, None, None, None);
        (self.disagreement, self.sizes, self.unheard) = (None, None, None);
        self.online_before_gap = self.last_online.take().or(self.online_before_gap.take());
        if let Some(held) = &mut self.unagreed_removal {
            held.streak.since = held.streak.until;
        }
        self.mesh.after_gap();
        self.unheard_peers = UnheardPeers::default();
        self.without_list.clear();
        for peer in self.peers.values_mut().filter(|peer| !peer.trackers.is_default()) {
            peer.trackers.change(Trackers::after_gap);
        }
    }
}

impl History {
    pub(super) fn server(&self, key: &ServerKey) -> Option<&ServerHistory> {
        self.servers.get(key).map(Box::as_ref)
    }

    fn server_in(&self, domain: &Name, peer: PeerId) -> Option<&ServerHistory> {
        self.server(&ServerKey { peer, domain: domain.clone() })
    }

    /// Returns the time of this watcher's first response from the peer's current server process.
    pub(crate) fn run_first_heard(&self, domain: &Name, peer: PeerId) -> Option<Stamp> {
        let server = self.server_in(domain, peer)?;
        server.runs.new_run().map(|new| new.at).or(server.first_heard)
    }

    /// Returns a lookup function like [`Self::server`] for one domain. It avoids a search when it is called
    /// with consecutive peer IDs.
    pub(super) fn servers_in<'a>(&'a self, domain: &Name) -> impl FnMut(PeerId) -> Option<&'a ServerHistory> {
        let mut following = btree_map::Range::default();
        move |peer| {
            let key = ServerKey { peer, domain: domain.clone() };
            let found = following.next().filter(|(known, _)| **known == key).or_else(|| {
                following = self.servers.range(&key..);
                following.next().filter(|(known, _)| **known == key)
            });
            found.map(|(_, server)| &**server)
        }
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = (&Name, &GroupHistory)> {
        self.groups.iter().map(|(key, group)| (key, &**group))
    }

    pub(super) fn group(&self, key: &Name) -> Option<&GroupHistory> {
        self.groups.get(key).map(|group| &**group)
    }

    pub(super) fn group_of(&self, key: &ServerKey) -> Option<&Name> {
        self.groups_in(&key.domain)?.get(&key.peer)
    }

    /// Returns the group key of each peer in a domain.
    pub(super) fn groups_in(&self, domain: &Name) -> Option<&BTreeMap<PeerId, Name>> {
        self.group_of.get(domain)
    }

    /// Records the result of a group's `RAFTZ` replies: the peers in its Raft configuration, and whether they
    /// have lost contact with their leader. Returns whether this may change the next epoch's view.
    pub(crate) fn apply_raft_replies(
        &mut self,
        key: &Name,
        expected: &BTreeSet<PeerId>,
        leader_unseen: bool,
    ) -> bool {
        let Some(group) = self.groups.get_mut(key) else { return false };
        group.settled = false;
        let unseen = leader_unseen && !group.leader_unseen;
        group.leader_unseen |= leader_unseen;
        // If none of the responding servers is in the Raft configuration, they are not the group's peers.
        let are_outsiders = !group.has_list && !expected.is_empty() && group.members.is_disjoint(expected);
        if are_outsiders {
            group.members.clone_from(expected);
            (group.has_list, group.knows_all) = (true, true);
        }
        unseen || are_outsiders
    }

    /// Adds a peer that another, running watcher has reported. This is needed because, without a leader, the
    /// servers may not list peers that are down.
    pub(crate) fn add_member(&mut self, key: &Name, id: PeerId, name: Option<Name>) {
        let Some(group) = self.groups.get_mut(key) else { return };
        group.settled = false;
        group.members.insert(id);
        let peer = group.peers.entry(id).or_default();
        peer.name = peer.name.take().or(name);
    }

    /// Records what a server reports about its own health. Returns whether this may change what the next
    /// epoch shows.
    pub(crate) fn apply_health_report(&mut self, server: &Server, report: HealthReport) -> bool {
        let Some(key) = self.group_of(&ServerKey::of(server)).cloned() else { return false };
        let (Some(group), Some((_, now))) = (self.groups.get_mut(&key), self.openings.back()) else {
            return false;
        };
        let is_silent = group.trackers(server.peer).silence.streak().is_some();
        group.meta_health.receive(server.peer, report, is_silent, *now)
    }

    /// Whether servers have reported gateway connections to this cluster.
    pub(crate) fn has_gateways_to(&self, cluster: &Name) -> bool {
        self.gateways.contains(cluster)
    }

    /// Returns the clusters to which servers have reported gateway connections, but of which no server is
    /// known.
    pub(crate) fn clusters_without_servers(&self) -> impl Iterator<Item = &Name> {
        self.gateways.iter().filter(|cluster| self.servers().all(|(_, server)| server.cluster != **cluster))
    }

    /// Records the cluster of a peer from a saved alert. The peer's own replies take precedence.
    pub(crate) fn place_peer(&mut self, key: &Name, id: PeerId, cluster: &Name) {
        if let Some(peer) = self.groups.get_mut(key).and_then(|group| group.peers.get_mut(&id)) {
            peer.trackers.change(|trackers| trackers.routes.on_route_from(cluster));
        }
    }

    /// Whether monitoring has been uninterrupted since `moment`, so that we cannot have missed a server's
    /// event.
    pub(super) fn watched_since(&self, moment: Stamp) -> bool {
        self.blind_until.is_none_or(|blind| moment.has_reached(blind))
    }

    /// Takes a group out in order to change it; [`Self::put`] puts it back.
    pub(super) fn take(&mut self, key: &Name) -> Box<GroupHistory> {
        let mut group = self.groups.remove(key).unwrap_or_default();
        self.apply_restored_runs(key, &mut group);
        group
    }

    pub(super) fn put(&mut self, key: Name, group: Box<GroupHistory>) {
        if group.peers.is_empty() && group.last_heard.is_none() {
            return;
        }
        let group_of = self.group_of.entry(group.domain.clone()).or_default();
        group_of.extend(group.members.iter().map(|peer| (*peer, key.clone())));
        for peer in group.peers.keys() {
            group_of.entry(*peer).or_insert_with(|| key.clone());
        }
        self.groups.insert(key, group);
    }

    /// Forgets a peer of a group, unless it now belongs to another group.
    pub(super) fn forget_peer(&mut self, key: &ServerKey, group: &Name) {
        if self.group_of(key) == Some(group) {
            if let Some(group_of) = self.group_of.get_mut(&key.domain) {
                group_of.remove(&key.peer);
            }
            self.servers.remove(key);
        }
    }

    /// Whether there was a gap in monitoring: no readable reply for more than three poll intervals before
    /// this epoch.
    pub(super) fn is_blind(&self, epoch: &EpochData, rules: &Rules) -> bool {
        self.last_informative.is_some_and(|last| epoch.opened.since(last) > rules.gap_max())
    }

    /// Returns the history of every server, ordered by key.
    pub(super) fn servers(&self) -> impl Iterator<Item = (&ServerKey, &ServerHistory)> {
        self.servers.iter().map(|(key, server)| (key, &**server))
    }

    /// Records which servers responded. Called before the groups are merged.
    pub(super) fn begin(&mut self, epoch: &EpochData, rules: &Rules) {
        let blind = self.is_blind(epoch, rules);
        if blind {
            self.groups.values_mut().for_each(|group| group.restart_clocks());
        }
        let denied_or_disconnected =
            matches!(epoch.ended, Ended::Disconnected | Ended::Denied | Ended::NoResponders);
        if denied_or_disconnected || blind {
            self.blind_until = Some(if denied_or_disconnected { epoch.closed } else { epoch.opened });
            // A group known only from saved alerts must not expire while the watcher cannot receive replies.
            for group in self.groups.values_mut().filter(|group| group.first_heard.is_none()) {
                group.last_heard = Some(epoch.closed);
            }
        }
        if !epoch.replies.is_empty() {
            self.last_informative = Some(epoch.closed);
        }
        self.connected_to = epoch.connected_to;
        if self.routes_checked.is_none() || (epoch.asked_statsz && self.is_route_check_due(epoch.opened)) {
            (self.routes_checked, self.route_check_wanted) = (Some(epoch.opened), false);
        }
        self.openings.push_back((epoch.number, epoch.opened));
        self.openings.retain_back(OPENINGS_MAX);
        self.receive_all(epoch);
        let room = GATEWAYS_MAX.saturating_sub(self.gateways.len());
        let unknown = epoch.gateways.iter().filter(|cluster| !self.gateways.contains(*cluster));
        let unknown: Vec<Name> = unknown.take(room).cloned().collect();
        self.gateways.extend(unknown);
        if epoch.proves_absence() && epoch.heard > 0 {
            for Respondent { key, .. } in epoch.missing() {
                let of_a_group = self.group_of(key).is_some();
                if let Some(server) = self.servers.get_mut(key) {
                    let once = server.missed == 0 && server.answered < RESPONSES_MIN;
                    server.missed = server.missed.saturating_add(1);
                    server.answered = 0;
                    // Stop expecting a server that is in no meta group and responded only once.
                    server.stopped |= once && !of_a_group;
                }
            }
        }
        self.receive_late(epoch);
        for (_, announcement) in &epoch.announcements {
            if let Some(server) = self.servers.get_mut(&ServerKey::of(&announcement.server))
                && server.id == announcement.server.id
            {
                server.stopped = true;
            }
        }
    }

    pub(super) fn track_total_outages(&mut self, view: &ClusterView) {
        self.total_outages.update(view, |key| self.groups.get(key).map(|group| &group.mesh));
    }

    /// Forgets the servers and groups that are no longer relevant.
    pub(super) fn end(&mut self, epoch: &EpochData) {
        let now = epoch.closed;
        let of_a_group = |key: &ServerKey| {
            self.group_of.get(&key.domain).is_some_and(|group_of| group_of.contains_key(&key.peer))
        };
        self.servers.retain(|key, server| plan::is_expected(server, now) || of_a_group(key));
        let old = |group: &GroupHistory| {
            let limit = if group.first_heard.is_some() { GROUP_TTL } else { ALERTED_GROUP_TTL };
            group.last_heard.is_none_or(|heard| now.since(heard) > limit)
        };
        let mut forgotten: BTreeSet<Name> =
            self.groups.iter().filter(|(_, group)| old(group)).map(|(key, _)| key.clone()).collect();
        if self.groups.len() > GROUPS_MAX {
            let age = |group: &GroupHistory| (group.last_heard, Reverse(group.first_heard));
            let mut by_age: Vec<_> = self.groups.iter().map(|(key, group)| (age(group), key)).collect();
            by_age.sort();
            forgotten
                .extend(by_age.iter().take(self.groups.len() - GROUPS_MAX).map(|(_, key)| (*key).clone()));
        }
        self.forget_groups(&forgotten);
    }

    fn forget_groups(&mut self, forgotten: &BTreeSet<Name>) {
        if !forgotten.is_empty() {
            self.groups.retain(|key, _| !forgotten.contains(key));
            self.group_of.retain(|_, group_of| {
                group_of.retain(|_, group| !forgotten.contains(group));
                !group_of.is_empty()
            });
        }
    }
}

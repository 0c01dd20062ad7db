//! What is remembered between epochs: the servers, their groups, and since when each condition has lasted.

mod domains;
mod names;
mod plan;
mod queries;
mod responses;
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
use super::restarts::Restarts;
use super::stores::Stores;
use super::total_outages::TotalOutages;
use super::trackers::Trackers;
use super::unheard::UnheardPeers;
use super::{ClusterView, Streak, UnagreedRemoval};
use crate::base::name::{Name, PeerId};
use crate::base::rare::Rare;
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::observe::epoch::{Ended, EpochData, Respondent, ServerKey};
use crate::observe::wire::Server;
pub(crate) use runs::SavedRuns;
pub(crate) use saved::is_possible_size;
pub use saved::{AlertedGroup, SavedHistory, read_leniently};

/// A server outside every group is expected for this long after its last answer.
const OUTSIDER_EXPECTED: Duration = Duration::from_secs(60);
/// An epoch waits for a server that has answered this many consecutive epochs. While there is no such server,
/// it waits for every server that did not miss the last epoch.
const RESPONSES_MIN: u32 = 2;
/// The longest delay that is learned from a late answer. A longer reply timeout would cost more than it gives.
const LATENESS_MAX: Duration = Duration::from_secs(1);
/// At most this many groups are remembered. The longest unheard are forgotten first, then the newest.
const GROUPS_MAX: usize = 4_096;
/// A group is forgotten when no member has answered for this long.
const GROUP_TTL: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// A group that is known only from saved alerts is forgotten when no member has answered for this long.
const ALERTED_GROUP_TTL: Duration = Duration::from_secs(60 * 60);
/// At most this many clusters of one group are remembered.
pub(super) const CLUSTERS_MAX: usize = 256;
/// At most this many clusters with gateways are remembered.
const GATEWAYS_MAX: usize = 1_024;
/// How many openings of epochs are kept, to measure how late a late reply is.
const OPENINGS_MAX: usize = 32;

/// What is remembered from earlier epochs. Created empty. [`super::merge`] updates it; saved alerts
/// ([`Self::remember`]), the document of another watcher ([`Self::restore`]) and answers about a group
/// ([`Self::apply_raft_replies`]) add to it.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Servers and groups are boxed, because a map has room for more entries than it holds.
    servers: BTreeMap<ServerKey, Box<ServerHistory>>,
    groups: BTreeMap<Name, Box<GroupHistory>>,
    /// The key of the group that each peer belongs to, by domain.
    group_of: BTreeMap<Name, BTreeMap<PeerId, Name>>,
    last_informative: Option<Stamp>,
    /// The end of the last period in which we could not receive anything, including events.
    blind_until: Option<Stamp>,
    /// The server through which the last epoch asked.
    connected_to: Option<PeerId>,
    /// When the routes were last checked; before that, when we began to watch.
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
}

/// One server, whether it is a member or not.
#[derive(Clone, Debug)]
pub(super) struct ServerHistory {
    pub(super) name: Name,
    pub(super) id: Name,
    pub(super) cluster: Name,
    /// `None` if that was before this watcher took over from another one.
    pub(super) first_heard: Option<Stamp>,
    pub(super) last_heard: Stamp,
    /// How many consecutive epochs it has missed.
    missed: u32,
    /// How many consecutive epochs it has answered, including those before a restart.
    answered: u32,
    /// How long it takes to answer: the last delay, or a recent longer one.
    delay: Duration,
    stopped: bool,
    /// Whether it has answered as a member of a meta group from this cluster.
    pub(super) member: bool,
    /// The id of the run in which it last answered as a member; empty if it never did.
    pub(super) member_run: Name,
    pub(super) runs: RunHistory,
}

/// One meta group.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupHistory {
    pub(super) domain: Name,
    pub(super) clusters: BTreeSet<Name>,
    /// The peers of the last complete authoritative list. Before the first one, the members that answered.
    pub(super) members: BTreeSet<PeerId>,
    pub(super) has_list: bool,
    /// Whether these are all members. Saved alerts name only those that they are about.
    pub(super) knows_all: bool,
    pub(super) size: Option<u64>,
    pub(super) quorum: Option<u64>,
    pub(super) rescue: bool,
    /// A smaller list where too few members could have agreed on the removal.
    pub(super) unagreed_removal: Option<UnagreedRemoval>,
    pub(super) leaderless: Option<Streak>,
    /// Since when enough members for a quorum have answered.
    pub(super) enough: Option<Streak>,
    /// Since when a member has claimed to lead with too few followers.
    pub(super) claimed: Option<Streak>,
    /// Whether the answering members reported, when asked, that they have not seen the leader that they name.
    pub(super) leader_unseen: bool,
    /// Whether enough members followed a leader when we last heard them, even one that we cannot hear or that
    /// has no list.
    pub(super) follows_a_leader: bool,
    /// The members that have claimed to lead without a list since the group lost its leader.
    pub(super) without_list: BTreeSet<Name>,
    pub(super) leader_term: Option<LeaderTerm>,
    pub(super) short: Option<Streak>,
    pub(super) disagreement: Option<Streak>,
    /// Since when members have reported different sizes.
    pub(super) sizes: Option<Streak>,
    /// Since when no member has given a sign of life while other servers have.
    pub(super) unheard: Option<Streak>,
    /// The peers that were last known to be online, and when that was.
    pub(super) last_online: Option<(BTreeSet<PeerId>, Stamp)>,
    /// The same before a time in which we saw nothing of the group. These peers may have agreed to a removal
    /// in that time. `None` after the next complete list.
    pub(super) online_before_gap: Option<(BTreeSet<PeerId>, Stamp)>,
    pub(super) peers: BTreeMap<PeerId, PeerHistory>,
    pub(super) changes: GroupChanges,
    pub(super) restarts: Restarts,
    pub(super) mesh: RouteMesh,
    pub(super) unheard_peers: UnheardPeers,
    pub(super) meta_health: MetaHealths,
    /// The last leader under whose name different answers came, and when.
    pub(super) conflicting_leader_replies: Option<(PeerId, Stamp)>,
    pub(super) first_heard: Option<Stamp>,
    /// When a member last gave a sign of life; before that, when it was taken over from saved alerts.
    pub(super) last_heard: Option<Stamp>,
    /// See [`super::settled`].
    pub(super) settled: bool,
}

/// One peer of a group.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerHistory {
    pub(super) name: Option<Name>,
    /// Whether a leader has met it, in this term or earlier: it knew the peer's name, lag or last contact.
    pub(super) known_to_leader: bool,
    /// When it took part again after a silence or with JetStream off.
    pub(super) back_since: Option<Stamp>,
    pub(super) storage: StorageHistory,
    pub(super) trackers: Rare<Trackers>,
}

impl GroupHistory {
    /// Restarts all clocks after a time in which we saw nothing of the group. What happened in that time is
    /// unknown, so no condition counts as having lasted.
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
    /// Returns the last known name of a server.
    pub(super) fn name_of(&self, key: &ServerKey) -> Option<&Name> {
        self.servers.get(key).map(|server| &server.name)
    }

    pub(super) fn server(&self, key: &ServerKey) -> Option<&ServerHistory> {
        self.servers.get(key).map(Box::as_ref)
    }

    /// Returns when this watcher itself first heard the present run of a peer.
    pub(crate) fn run_first_heard(&self, domain: &Name, peer: PeerId) -> Option<Stamp> {
        let server = self.server(&ServerKey { peer, domain: domain.clone() })?;
        server.runs.new_run().map(|new| new.at).or(server.first_heard)
    }

    /// Returns a function that does the same as [`Self::server`] in one domain. It needs no search as long as
    /// it is asked for one server after the other.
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

    /// Takes in what members of a group answered when they were asked about it: the peers that they expect in
    /// the group, and whether they have lost sight of their leader. Returns whether this may change what the
    /// next epoch shows.
    pub fn apply_raft_replies(
        &mut self,
        key: &Name,
        expected: &BTreeSet<PeerId>,
        leader_unseen: bool,
    ) -> bool {
        let Some(group) = self.groups.get_mut(key) else { return false };
        group.settled = false;
        let unseen = leader_unseen && !group.leader_unseen;
        group.leader_unseen |= leader_unseen;
        // Servers that answer under names that no member expects are not members.
        let are_outsiders = !group.has_list && !expected.is_empty() && group.members.is_disjoint(expected);
        if are_outsiders {
            group.members.clone_from(expected);
            (group.has_list, group.knows_all) = (true, true);
        }
        unseen || are_outsiders
    }

    /// Takes in a member that a running watcher knows. Without a leader, no server may list those that are down.
    pub(crate) fn add_member(&mut self, key: &Name, id: PeerId, name: Option<Name>) {
        let Some(group) = self.groups.get_mut(key) else { return };
        group.settled = false;
        group.members.insert(id);
        let peer = group.peers.entry(id).or_default();
        peer.name = peer.name.take().or(name);
    }

    /// Takes in what a server says about its own health. Returns whether this may change what the next epoch
    /// shows.
    pub(crate) fn apply_health_report(&mut self, server: &Server, report: HealthReport) -> bool {
        let Some(key) = self.group_of(&ServerKey::of(server)).cloned() else { return false };
        let (Some(group), Some((_, now))) = (self.groups.get_mut(&key), self.openings.back()) else {
            return false;
        };
        let is_silent =
            group.peers.get(&server.peer).is_some_and(|peer| peer.trackers.silence.streak().is_some());
        group.meta_health.receive(server.peer, report, is_silent, *now)
    }

    /// Whether servers have reported gateway connections to this cluster.
    pub(crate) fn has_gateways_to(&self, cluster: &Name) -> bool {
        self.gateways.contains(cluster)
    }

    /// Returns the clusters to which servers have reported gateway connections, but of which no server is known.
    pub(crate) fn clusters_without_servers(&self) -> impl Iterator<Item = &Name> {
        self.gateways.iter().filter(|cluster| self.servers().all(|(_, server)| server.cluster != **cluster))
    }

    /// Takes in the cluster of a peer from a saved alert. The peer's own replies take precedence.
    pub(crate) fn place_peer(&mut self, key: &Name, id: PeerId, cluster: &Name) {
        if let Some(peer) = self.groups.get_mut(key).and_then(|group| group.peers.get_mut(&id)) {
            peer.trackers.change(|trackers| trackers.routes.on_route_from(cluster));
        }
    }

    /// Whether we have watched without a gap since then, so that we would have received every event of a
    /// server.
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

    /// Whether nothing was seen of the system for more than three intervals before this epoch.
    pub(super) fn is_blind(&self, epoch: &EpochData, rules: &Rules) -> bool {
        self.last_informative.is_some_and(|last| epoch.opened.since(last) > rules.gap_max())
    }

    /// Returns what is remembered of the servers, ordered by key.
    pub(super) fn servers(&self) -> impl Iterator<Item = (&ServerKey, &ServerHistory)> {
        self.servers.iter().map(|(key, server)| (key, &**server))
    }

    /// Takes in who answered, before the groups are merged.
    pub(super) fn begin(&mut self, epoch: &EpochData, rules: &Rules) {
        let blind = self.is_blind(epoch, rules);
        if blind {
            self.groups.values_mut().for_each(|group| group.restart_clocks());
        }
        let denied_or_disconnected =
            matches!(epoch.ended, Ended::Disconnected | Ended::Denied | Ended::NoResponders);
        if denied_or_disconnected || blind {
            self.blind_until = Some(if denied_or_disconnected { epoch.closed } else { epoch.opened });
            // A time in which nothing could be heard does not count towards forgetting a group.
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
        if self.openings.len() > OPENINGS_MAX {
            self.openings.pop_front();
        }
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
                    // A server outside every group that answered only once is not expected any more.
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
        self.servers.retain(|key, server| {
            (now.since(server.last_heard) <= OUTSIDER_EXPECTED && !server.stopped) || of_a_group(key)
        });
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
        if !forgotten.is_empty() {
            self.groups.retain(|key, _| !forgotten.contains(key));
            self.group_of.retain(|_, group_of| {
                group_of.retain(|_, group| !forgotten.contains(group));
                !group_of.is_empty()
            });
        }
    }
}

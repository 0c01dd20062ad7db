//! Decides which replies belong to one meta group.
//!
//! Replies are joined by the peers that they name (the responder, its leader, its rows), never by cluster
//! name. One group can respond under several cluster names (nats-server 2.9 to 2.15: `meta_cluster.name` is
//! the responder's cluster). A reply that names no other peer (from a peer without a leader, up to 2.14) goes
//! to the group where its peer was last seen, otherwise to the only group of its domain.
//!
//! A group's *key* is its name in subjects and alerts: normally its domain, or `default`. A *component* is a
//! set of replies that are linked by the peers that they name.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::history::{History, ServerHistory, base_key};
use super::leader::claims;
use super::remarks::{RemarkKind, RemarkScope, Remarks};
use crate::base::name::{Name, PeerId};
use crate::observe::epoch::{EpochData, ServerKey};
use crate::observe::wire::{JetStream, Meta, Reply};

/// The replies of one meta group.
#[derive(Default)]
pub(super) struct GroupReplies<'a> {
    pub(super) domain: Name,
    pub(super) members: Vec<(&'a Reply, &'a Meta)>,
}

/// A connected component of replies. Two replies are connected if they mention the same peer.
#[derive(Default)]
struct Component<'a> {
    members: Vec<(&'a Reply, &'a Meta)>,
    /// The component's smallest peer ID, and that peer's domain.
    first: Option<(PeerId, &'a Name)>,
    peers: usize,
    /// Whether a peer claims to lead and lists every peer. The replies then form a group of their own.
    stands_alone: bool,
    /// How many of the component's peers belong to each remembered group.
    hits: BTreeMap<Name, usize>,
}

impl<'a> Component<'a> {
    /// Adds a peer to the component. `group` is the peer's group according to the history.
    fn add(&mut self, peer: PeerId, domain: &'a Name, group: Option<&Name>) {
        self.first = self.first.into_iter().chain([(peer, domain)]).min();
        self.peers += 1;
        if let Some(group) = group {
            *self.hits.entry(group.clone()).or_default() += 1;
        }
    }

    fn domain(&self) -> Name {
        self.members.first().map(|(reply, _)| reply.server.domain.clone()).unwrap_or_default()
    }

    fn names_nobody_else(&self) -> bool {
        self.peers == 1
    }

    /// Returns the remembered group that most of the component's peers belong to, and how many those are.
    fn remembered(&self) -> Option<(&Name, usize)> {
        self.hits.iter().map(|(group, hits)| (group, *hits)).min_by_key(|(_, hits)| Reverse(*hits))
    }
}

/// Sorts the replies of peers into groups, by group key.
pub(super) fn group_replies<'a>(
    epoch: &'a EpochData,
    history: &History,
    remarks: &mut Remarks,
) -> BTreeMap<Name, GroupReplies<'a>> {
    let mut components = components(epoch, history, remarks);
    // Sort the components, so that the key which each group gets doesn't depend on the order of the replies.
    components.sort_by_cached_key(|component| {
        let overlap = component.remembered().map(|(_, hits)| hits);
        (!component.stands_alone, Reverse(overlap), Reverse(component.peers), component.first)
    });
    let mut groups = BTreeMap::new();
    let (single, joined): (Vec<_>, Vec<_>) = components
        .into_iter()
        .partition(|component| component.names_nobody_else() && !component.stands_alone);
    for component in joined {
        let key = match component.remembered() {
            Some((key, _)) if !(component.stands_alone && groups.contains_key(key)) => key.clone(),
            None if completes_first_group(&component, history) => base_key(&component.domain()),
            _ => free_key(&component, history, &groups),
        };
        join(&mut groups, key, component);
    }
    let mut keys_by_domain = single
        .iter()
        .any(|component| component.remembered().is_none())
        .then(|| keys_by_domain(history, &groups));
    for component in single {
        let group_key =
            || keys_by_domain.as_ref().map(|keys| group_key(&component, keys)).unwrap_or_default();
        let key = component.remembered().map_or_else(group_key, |(key, _)| key.clone());
        if let Some(keys_by_domain) = keys_by_domain.as_mut().filter(|_| !groups.contains_key(&key)) {
            keys_by_domain.entry(component.domain()).or_default().insert(key.clone());
        }
        join(&mut groups, key, component);
    }
    groups
}

/// Whether these previously unseen peers, which sent no complete peer list, belong to their domain's first
/// group. They do if they are in that group's cluster and the group still has unidentified peers. This
/// happens when monitoring began on one side of a partition.
fn completes_first_group(component: &Component<'_>, history: &History) -> bool {
    let domain = component.domain();
    let Some(group) = history.group(&base_key(&domain)) else { return false };
    let is_inside = component.members.iter().any(|(reply, _)| group.clusters.contains(&reply.server.cluster));
    is_inside && group.domain == domain && !group.knows_all && !component.stands_alone
}

fn join<'a>(groups: &mut BTreeMap<Name, GroupReplies<'a>>, key: Name, component: Component<'a>) {
    let domain = component.domain();
    let replies = groups.entry(key).or_insert_with(|| GroupReplies { domain, members: Vec::new() });
    replies.members.extend(component.members);
}

/// The keys of the groups of each domain, both those that respond and those that are remembered.
type GroupKeysByDomain = BTreeMap<Name, BTreeSet<Name>>;

fn keys_by_domain(history: &History, groups: &BTreeMap<Name, GroupReplies<'_>>) -> GroupKeysByDomain {
    let mut keys_by_domain = GroupKeysByDomain::new();
    let answering = groups.iter().map(|(key, replies)| (key, &replies.domain));
    for (key, domain) in answering.chain(history.groups().map(|(key, group)| (key, &group.domain))) {
        keys_by_domain.entry(domain.clone()).or_default().insert(key.clone());
    }
    keys_by_domain
}

/// Returns the group key for a new server whose reply names no other peer. That is the domain's only group
/// or, if the domain has several, a key shared by all such replies from the server's cluster.
fn group_key(component: &Component<'_>, keys_by_domain: &GroupKeysByDomain) -> Name {
    let domain = component.domain();
    let known = keys_by_domain.get(&domain);
    match known.map_or(0, BTreeSet::len) {
        0 => base_key(&domain),
        1 => known.and_then(BTreeSet::first).cloned().unwrap_or_default(),
        _ => {
            let cluster = component.members.first().map(|(reply, _)| reply.server.cluster.clone());
            Name::new(&format!("{}-{}", base_key(&domain).as_str(), cluster.unwrap_or_default().as_str()))
        }
    }
}

/// Returns a key that no other group has: the domain, or `default` without one. If that is taken, the cluster
/// is appended; if that is taken too, a peer's ID is appended instead.
fn free_key(component: &Component<'_>, history: &History, groups: &BTreeMap<Name, GroupReplies<'_>>) -> Name {
    let base = base_key(&component.domain());
    // A group that is known only from saved alerts is assumed to be this group, so its key counts as free.
    let heard = |key: &Name| history.group(key).is_some_and(|group| group.first_heard.is_some());
    let taken = |key: &Name| groups.contains_key(key) || heard(key);
    if !taken(&base) {
        return base;
    }
    let cluster = component.members.iter().map(|(reply, _)| &reply.server.cluster).min();
    let key = Name::new(&format!("{}-{}", base.as_str(), cluster.map_or("", Name::as_str)));
    if !taken(&key) {
        return key;
    }
    let first = component.first.map(|(peer, _)| peer.to_string()).unwrap_or_default();
    Name::new(&format!("{}-{first}", base.as_str()))
}

fn components<'a>(epoch: &'a EpochData, history: &History, remarks: &mut Remarks) -> Vec<Component<'a>> {
    let (mut members, mut nodes, mut sets) = (Vec::new(), Vec::new(), DisjointSets::default());
    for reply in &epoch.replies {
        let JetStream::Member(meta) = &reply.jetstream else { continue };
        members.push((reply, meta));
        let domain = sets.domain(&reply.server.domain);
        let own = sets.node(domain, reply.server.peer);
        let leader = meta.leader_id.map(|leader| sets.node(domain, leader));
        if let Some(leader) = leader {
            sets.join(own, leader);
        }
        for row in &meta.rows {
            let node = sets.node(domain, row.peer);
            sets.join(own, node);
        }
        nodes.push(Node { own, leader, lists_all: claims(reply, meta) && meta.lists_all_peers() });
    }
    join_across_domains(&members, &nodes, &mut sets, history, remarks);
    let mut components: Vec<Component<'a>> = Vec::new();
    // The index in `components` for each union-find root.
    let mut places = vec![None; sets.parent.len()];
    for (domain, peers) in std::mem::take(&mut sets.domains) {
        let groups = history.groups_in(domain);
        for (peer, node) in peers {
            let place = *places[sets.root(node)].get_or_insert(components.len());
            if place == components.len() {
                components.push(Component::default());
            }
            components[place].add(peer, domain, groups.and_then(|groups| groups.get(&peer)));
        }
    }
    for (member, node) in members.into_iter().zip(nodes) {
        if let Some(place) = places[sets.root(node.own)] {
            components[place].members.push(member);
            components[place].stands_alone |= node.lists_all;
        }
    }
    components
}

/// The union-find nodes of a peer and of the leader that it names.
struct Node {
    own: usize,
    leader: Option<usize>,
    /// Whether the peer claims to lead and lists every peer.
    lists_all: bool,
}

/// Whether this peer ID belongs to two different servers in the two domains. That is the case if their
/// lifetimes overlap, because a server whose domain was changed never responds under both at once.
pub(super) fn are_distinct_servers(history: &History, peer: PeerId, one: &Name, other: &Name) -> bool {
    let server = |domain: &Name| history.server(&ServerKey { peer, domain: domain.clone() });
    let (Some(one), Some(other)) = (server(one), server(other)) else { return false };
    let began_before_the_end_of = |server: &ServerHistory, other: &ServerHistory| {
        server.first_heard.is_none_or(|first| other.last_heard.has_reached(first))
    };
    began_before_the_end_of(one, other) && began_before_the_end_of(other, one)
}

/// Joins peers to a leader in another domain. While a rolling restart introduces a domain, a peer can respond
/// under another domain than its leader. It belongs to the leader that lists it, unless a server in the
/// leader's own domain has the same name, even if that server is down now.
fn join_across_domains(
    members: &[(&Reply, &Meta)],
    nodes: &[Node],
    sets: &mut DisjointSets<'_>,
    history: &History,
    remarks: &mut Remarks,
) {
    let mut answered = vec![false; sets.parent.len()];
    nodes.iter().for_each(|node| answered[node.own] = true);
    let leads_here = |node: &Node| node.leader.is_none_or(|leader| answered[leader]);
    let mut strays = members.iter().zip(nodes).filter(|(_, node)| !leads_here(node)).peekable();
    if strays.peek().is_none() {
        return;
    }
    let mut leaders: BTreeMap<PeerId, Vec<(&Reply, &Meta, usize)>> = BTreeMap::new();
    for ((reply, meta), node) in members.iter().zip(nodes).filter(|((reply, meta), _)| claims(reply, meta)) {
        leaders.entry(reply.server.peer).or_default().push((reply, meta, node.own));
    }
    for ((reply, meta), node) in strays {
        let server = &reply.server;
        for (leader, list, leader_node) in meta.leader_id.iter().filter_map(|id| leaders.get(id)).flatten() {
            let lists_it = list.rows.iter().any(|row| row.peer == server.peer);
            let answers = |place: usize| answered.get(place) == Some(&true);
            let is_taken = || {
                sets.find(&leader.server.domain, server.peer).is_some_and(answers)
                    || are_distinct_servers(history, server.peer, &server.domain, &leader.server.domain)
            };
            if lists_it && !is_taken() {
                sets.join(node.own, *leader_node);
                let text = format!(
                    "{} reports the domain `{}`, but its leader {} reports `{}`",
                    server.name, server.domain, leader.server.name, leader.server.domain
                );
                remarks.add(RemarkKind::Contradiction, RemarkScope::of(server), text);
                break;
            }
        }
    }
}

/// Disjoint sets of servers (union-find with path halving). Servers are stored by domain, because a group's
/// lookups then stay within one small map.
#[derive(Default)]
struct DisjointSets<'a> {
    /// The nodes of each domain, ordered by domain.
    domains: Vec<(&'a Name, BTreeMap<PeerId, usize>)>,
    parent: Vec<usize>,
}

impl<'a> DisjointSets<'a> {
    /// Returns the index of a domain. Domains must come in order, as they do in the replies.
    fn domain(&mut self, name: &'a Name) -> usize {
        if self.domains.last().is_none_or(|(last, _)| *last != name) {
            self.domains.push((name, BTreeMap::new()));
        }
        self.domains.len() - 1
    }

    fn node(&mut self, domain: usize, peer: PeerId) -> usize {
        let next = self.parent.len();
        let node = *self.domains[domain].1.entry(peer).or_insert(next);
        if node == next {
            self.parent.push(next);
        }
        node
    }

    fn find(&self, domain: &Name, peer: PeerId) -> Option<usize> {
        let domain = self.domains.binary_search_by_key(&domain, |(name, _)| name).ok()?;
        self.domains[domain].1.get(&peer).copied()
    }

    fn root(&mut self, mut node: usize) -> usize {
        while self.parent[node] != node {
            self.parent[node] = self.parent[self.parent[node]];
            node = self.parent[node];
        }
        node
    }

    fn join(&mut self, a: usize, b: usize) {
        let (a, b) = (self.root(a), self.root(b));
        // The smaller index becomes the root, so the order of the calls does not matter.
        self.parent[a.max(b)] = a.min(b);
    }
}

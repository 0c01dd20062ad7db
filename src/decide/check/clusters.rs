//! Cluster-level facts about a meta group that spans several clusters.
//!
//! The leader's peer list doesn't say which cluster a peer is in. A peer's cluster is known only from its own
//! replies or from its neighbors' routes, and is empty otherwise.

use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use crate::base::name::Name;
use crate::base::text::join_some;
use crate::observe::view::{Answer, Contact, GroupView, PeerView};

/// A cluster needs this many peers to be reported as a unit. With a single peer, alerts name the server
/// instead.
const PEERS_MIN: usize = 2;

/// Whether the leader has lost contact with the peer, or has received nothing since the peer stopped
/// responding to us.
pub(super) fn is_lost_to_leader(peer: &PeerView) -> bool {
    match peer.contact {
        Contact::Away(_) => true,
        Contact::Fresh => peer.answer == Answer::None && !peer.symptoms.leader_still_hears,
        Contact::Unknown => false,
    }
}

pub(crate) fn members<'a>(group: &'a GroupView, cluster: &'a Name) -> impl Iterator<Item = &'a PeerView> {
    group.members().filter(move |peer| peer.cluster == *cluster)
}

/// Returns the known clusters of all peers.
pub(crate) fn all(group: &GroupView) -> BTreeSet<&Name> {
    group.members().map(|peer| &peer.cluster).filter(|cluster| !cluster.is_empty()).collect()
}

pub(super) fn are_several(group: &GroupView) -> bool {
    let mut clusters = group.members().filter(|it| !it.cluster.is_empty()).map(|it| &it.cluster);
    clusters.next().is_some_and(|first| clusters.any(|other| other != first))
}

/// Whether this is a cluster of several peers, all of which meet a condition.
pub(crate) fn holds_for_all_peers(
    group: &GroupView,
    cluster: &Name,
    holds: impl Fn(&PeerView) -> bool,
) -> bool {
    !cluster.is_empty() && members(group, cluster).all(holds) && members(group, cluster).count() >= PEERS_MIN
}

/// Returns the clusters for which [`holds_for_all_peers`] is true, in one pass over the peers.
pub(super) fn where_all_peers(group: &GroupView, holds: impl Fn(&PeerView) -> bool) -> BTreeSet<&Name> {
    let mut counts: BTreeMap<&Name, Option<usize>> = BTreeMap::new();
    for peer in group.members().filter(|peer| !peer.cluster.is_empty()) {
        let count = counts.entry(&peer.cluster).or_insert(Some(0));
        *count = count.filter(|_| holds(peer)).map(|count| count + 1);
    }
    counts.into_iter().filter(|(_, count)| *count >= Some(PEERS_MIN)).map(|(cluster, _)| cluster).collect()
}

/// If any server has reported on its route to the peer, then a server of that cluster is responding, even if it runs
/// without JetStream.
fn is_unreachable(peer: &PeerView) -> bool {
    peer.answer == Answer::None && !peer.symptoms.answers_statsz && peer.symptoms.routes.is_empty()
}

fn any_responds(group: &GroupView) -> bool {
    group.members().any(|peer| peer.answer != Answer::None && !peer.cluster.is_empty())
}

/// Whether no server of this cluster responds, while a peer of another one does.
pub(super) fn is_silent(group: &GroupView, cluster: &Name) -> bool {
    holds_for_all_peers(group, cluster, is_unreachable) && any_responds(group)
}

pub(crate) fn silent(group: &GroupView) -> Vec<&Name> {
    if any_responds(group) { Vec::from_iter(where_all_peers(group, is_unreachable)) } else { Vec::new() }
}

pub(super) fn is_cut_off_from_leader(group: &GroupView, cluster: &Name) -> bool {
    of_leader(group).is_some_and(|own| own != cluster)
        && holds_for_all_peers(group, cluster, is_lost_to_leader)
}

/// Returns the clusters that appear in gateway connections but have no known peer, provided that the group
/// has enough peers whose cluster is unknown. A command or watcher that starts while a cluster is down has no
/// other way to learn its name.
pub(super) fn known_only_from_gateways<'a>(
    group: &GroupView,
    context: &Context<'a>,
) -> impl Iterator<Item = &'a Name> {
    let placed = group.members().filter(|peer| !peer.cluster.is_empty()).count();
    let may_have_members = placed > 0 && group.size.is_some_and(|size| size >= (placed + PEERS_MIN) as u64);
    let known: BTreeSet<Name> = all(group).into_iter().cloned().collect();
    let clusters = may_have_members.then(|| context.history.clusters_without_servers());
    clusters.into_iter().flatten().filter(move |cluster| !known.contains(*cluster))
}

/// Returns the cluster of the meta leader, if known.
pub(super) fn of_leader(group: &GroupView) -> Option<&Name> {
    Some(&group.peer(group.authority.as_ref()?.peer)?.cluster).filter(|cluster| !cluster.is_empty())
}

/// Returns the cluster of the server that metawatch is connected to, if that is a peer.
pub(super) fn of_watcher<'a>(group: &'a GroupView, context: &Context<'_>) -> Option<&'a Name> {
    Some(&context.history.own_server(group)?.cluster).filter(|cluster| !cluster.is_empty())
}

/// Returns `cluster west` or `clusters south, west`; `None` if there is none.
pub(crate) fn describe<'a>(clusters: impl IntoIterator<Item = &'a Name>) -> Option<String> {
    let names: Vec<String> = clusters.into_iter().map(Name::to_string).collect();
    let noun = if names.len() == 1 { "cluster" } else { "clusters" };
    (!names.is_empty()).then(|| format!("{noun} {}", join_some(names)))
}

/// Returns `cluster west is unreachable`; `None` if there is no cluster.
pub(crate) fn describe_unreachable(clusters: &[Name]) -> Option<String> {
    let verb = if clusters.len() == 1 { "is" } else { "are" };
    Some(format!("{} {verb} unreachable", describe(clusters)?))
}

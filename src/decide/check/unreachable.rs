//! Describes servers that metawatch cannot reach.
//!
//! If a partition isolates s1 with its watcher, s2 and s3 may be working normally. The alerts therefore call
//! them "unreachable from s1" instead of "offline".

use std::collections::BTreeSet;

use super::clusters;
use super::{Context, Finding, ProbableCause};
use crate::base::code;
use crate::base::name::Name;
use crate::base::text::join_some;
use crate::message::CauseKind;
use crate::observe::view::{Answer, GroupView, PeerView};

/// The causes that only establish that a peer is unreachable.
const UNREACHABLE_CAUSES: [CauseKind; 4] = {
    use CauseKind::*;
    [FrozenOrPartitioned, CrashedOrUnreachable, PartlyCutOff, DownBeforeTerm]
};

/// Returns the peers that do not respond.
pub(crate) fn silent(group: &GroupView) -> impl Iterator<Item = &PeerView> {
    group.members().filter(|peer| peer.answer == Answer::None)
}

/// Whether the silent peers could have a quorum of their own on the other side of a partition.
pub(crate) fn may_work_elsewhere(group: &GroupView) -> bool {
    let may_run = silent(group).filter(|peer| !peer.is_known_to_be_down()).count() as u64;
    group.quorum_gone() && group.quorum.is_some_and(|quorum| may_run >= quorum)
}

pub(crate) fn names<'a>(peers: impl Iterator<Item = &'a PeerView>) -> Option<String> {
    Some(join_some(peers.map(PeerView::label).collect::<BTreeSet<_>>())).filter(|names| !names.is_empty())
}

/// Returns the names of the servers that respond. In a supercluster, a cluster whose peers all respond is
/// listed by its cluster name.
pub(crate) fn our_side(group: &GroupView) -> Option<String> {
    let is_supercluster = clusters::are_several(group);
    let whole = clusters::where_all_peers(group, |peer| is_supercluster && peer.answer != Answer::None);
    let others = group.members().filter(|peer| peer.answer != Answer::None && !whole.contains(&peer.cluster));
    let others: BTreeSet<String> = others.map(PeerView::label).collect();
    Some(join_some(whole.into_iter().map(Name::to_string).chain(others))).filter(|names| !names.is_empty())
}

/// Returns who is missing from a quorum, as in `s3 down, s2 unreachable from s1` or
/// `cluster west unreachable from east`. `lost` has the clusters to which the lost quorum is attributed.
pub(crate) fn absentees(group: &GroupView, lost: &[Name]) -> Option<String> {
    let known = clusters::all(group);
    let whole: BTreeSet<&Name> = clusters::silent(group).into_iter().chain(lost).collect();
    // If an unreachable cluster has no known peers, assume that it contains the peers whose cluster is
    // unknown.
    let covers_unplaced = whole.iter().any(|cluster| !known.contains(cluster));
    let is_covered =
        |peer: &PeerView| whole.contains(&peer.cluster) || (covers_unplaced && peer.cluster.is_empty());
    let missing = |is_down: bool| {
        let peers = names(silent(group).filter(|it| !is_covered(it) && it.is_known_to_be_down() == is_down));
        // Call the clusters in `lost` "unreachable" instead of "down", because closed gateway connections
        // don't prove that their servers have stopped.
        let clusters = clusters::describe(whole.iter().copied().filter(|it| lost.contains(it) != is_down));
        peers.into_iter().chain(clusters).reduce(|peers, clusters| format!("{peers} and {clusters}"))
    };
    let down = missing(true).map(|names| format!("{names} down"));
    let unreachable =
        missing(false).zip(our_side(group)).map(|(names, side)| format!("{names} unreachable from {side}"));
    down.into_iter().chain(unreachable).reduce(|down, unreachable| format!("{down}, {unreachable}"))
}

/// Returns a briefer form of [`absentees`], as in `s2, s3 missing`.
pub(crate) fn missing_peers(group: &GroupView) -> Option<String> {
    names(silent(group)).map(|names| format!("{names} missing"))
}

/// Returns the server that metawatch is connected to, if its route to this silent peer is probably down. That
/// is the case if our server receives nothing from the peer while other servers do; a busy peer would be slow
/// for all of them.
pub(super) fn disconnected_own_server<'a>(
    group: &'a GroupView,
    peer: &PeerView,
    context: &Context<'_>,
) -> Option<&'a PeerView> {
    let (own, receivers) = (context.history.own_server(group)?, &peer.symptoms.still_receive);
    let is_disconnected =
        !receivers.is_empty() && own.name.as_ref().is_some_and(|name| !receivers.contains(name));
    (is_disconnected && own.id != peer.id && !context.history.is_flooding(group, peer)).then_some(own)
}

/// While the servers that metawatch can reach have no quorum, describes silent peers that are not known to be
/// down as unreachable instead of offline.
pub(super) fn reword(results: &mut [Finding], group: &GroupView) {
    let Some(side) = group.quorum_gone().then(|| our_side(group)).flatten() else { return };
    let is_unreachable = |result: &&mut Finding| {
        let causes = UNREACHABLE_CAUSES.map(ProbableCause::Plain);
        result.check == code::META_001 && result.problem.probable_cause.is_some_and(|it| causes.contains(&it))
    };
    for result in results.iter_mut().filter(is_unreachable) {
        let peer = result.peer.and_then(|id| group.peer(id));
        if let Some(peer) = peer.filter(|peer| peer.answer == Answer::None && !peer.is_known_to_be_down()) {
            result.problem.words = Some(format!("{} is unreachable from {side}", peer.label()));
        }
    }
}

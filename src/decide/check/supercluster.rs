//! Attributes the outage of a peer in a supercluster to what really failed: its cluster, a link, or another
//! host.
//!
//! This root cause, the *attribution*, changes the headline, the reasons and the advice. It runs after all
//! checks, and never changes a verdict or a public cause. [`clusters`] has the facts about whole clusters,
//! and [`bystander`] finds the silent host behind a peer that is still running.

mod bystander;

use super::attribution::{Attribution, NAMED_MAX};
use super::{Context, Finding, ProbableCause, Verdict, clusters, unreachable};
use crate::base::code;
use crate::base::name::Name;
use crate::message::CauseKind;
use crate::observe::view::{Answer, GroupView, PeerView};

/// How many outages of one group are attributed in a poll. Each attribution reads every peer.
const ATTRIBUTED_MAX: usize = 256;

/// The root cause of a peer's outage, with the headline and reasons for its alert.
struct Explanation {
    attribution: Attribution,
    headline: String,
    because: Vec<String>,
}

/// Sets the root cause on each of a group's problems, and marks the results if offline peers may still serve
/// the clients of their own cluster.
pub(super) fn attribute(results: &mut [Finding], group: &GroupView, context: &Context<'_>) {
    let (mut is_impact_local, mut attributed) = (false, 0);
    for result in results.iter_mut().filter(|result| result.verdict.is_bad()) {
        if result.check == code::META_006 {
            attribute_lost_quorum(result, group, context);
            is_impact_local |= result.problem.attribution.is_some();
        }
        let peer = result.peer.filter(|_| result.check == code::META_001).and_then(|id| group.peer(id));
        let Some(peer) = peer.filter(|peer| is_only_unreachable(result, peer)) else { continue };
        if attributed == ATTRIBUTED_MAX {
            continue;
        }
        attributed += 1;
        is_impact_local |= may_serve_its_own_cluster(group, peer);
        let explanation = bystander::explain(group, peer, context)
            .or_else(|| broken_link(result, group, peer, context))
            .or_else(|| unreachable_cluster(result, group, peer, context));
        if let Some(Explanation { attribution, headline, because }) = explanation {
            is_impact_local = true;
            result.problem.attribution = Some(attribution);
            result.problem.words = Some(headline);
            result.problem.cause.iter_mut().for_each(|cause| cause.because.clone_from(&because));
        }
    }
    if is_impact_local {
        let alerted = results.iter_mut().filter(|result| context.concerns_alert(result));
        alerted.for_each(|result| result.problem.is_impact_local = true);
    }
}

/// Attributes a lost quorum to the clusters that are unreachable, if there are any.
pub(super) fn attribute_lost_quorum(result: &mut Finding, group: &GroupView, context: &Context<'_>) {
    if result.cause() == Some(CauseKind::TooFewMembers) {
        let shut_down = clusters::where_all_peers(group, PeerView::has_announced_stop);
        let known = clusters::silent(group).into_iter().filter(|it| !shut_down.contains(it));
        let inferred = clusters::known_only_from_gateways(group, context);
        let lost: Vec<Name> = known.chain(inferred).take(NAMED_MAX).cloned().collect();
        result.problem.attribution = (!lost.is_empty()).then_some(Attribution::Clusters(lost));
    }
}

/// Whether the cause only says that the peer is unreachable. Any other cause, such as a stop or a write
/// error, lies with the peer itself.
fn is_only_unreachable(result: &Finding, peer: &PeerView) -> bool {
    use CauseKind::{
        Crashed, CrashedOrUnreachable, DownBeforeTerm, FrozenOrPartitioned, HiddenFromUs, PartlyCutOff,
    };
    let kinds =
        [Crashed, CrashedOrUnreachable, DownBeforeTerm, FrozenOrPartitioned, HiddenFromUs, PartlyCutOff];
    let is_unspecific =
        |cause| cause == ProbableCause::CutOffFromLeader || kinds.map(ProbableCause::Plain).contains(&cause);
    result.problem.probable_cause.is_some_and(is_unspecific) && !peer.has_announced_stop()
}

/// Whether the streams of an offline peer may still work for the clients of its cluster.
fn may_serve_its_own_cluster(group: &GroupView, peer: &PeerView) -> bool {
    let is_remote = clusters::of_leader(group) != Some(&peer.cluster) && !peer.cluster.is_empty();
    (peer.is_alive() && is_remote && clusters::are_several(group))
        || clusters::is_silent(group, &peer.cluster)
}

/// Explains a peer whose whole cluster is running, but is unreachable from either the watcher or the leader.
fn broken_link(
    result: &Finding,
    group: &GroupView,
    peer: &PeerView,
    context: &Context<'_>,
) -> Option<Explanation> {
    let (name, cluster) = (peer.label(), &peer.cluster);
    let (from, headline, because) = if clusters::is_silent(group, cluster) && peer.is_alive() {
        let from = clusters::of_watcher(group, context)?;
        let headline =
            format!("cluster {cluster} is unreachable from {from}, but the leader can reach {name}");
        (from, headline, with_own_reasons(format!("no server in cluster {cluster} is responding"), result))
    } else if peer.answer != Answer::None && clusters::is_cut_off_from_leader(group, cluster) {
        let from = clusters::of_leader(group)?;
        let because = vec![
            format!("the leader has lost contact with every peer in cluster {cluster}"),
            format!("{name} is still responding to metawatch"),
        ];
        (from, format!("cluster {cluster} is partitioned from the leader in {from} ({name})"), because)
    } else {
        return None;
    };
    let attribution = Attribution::Link { cluster: cluster.clone(), from: from.clone() };
    Some(Explanation { attribution, headline, because })
}

/// Explains a silent peer whose whole cluster is silent.
fn unreachable_cluster(
    result: &Finding,
    group: &GroupView,
    peer: &PeerView,
    context: &Context<'_>,
) -> Option<Explanation> {
    let name = peer.label();
    let (attribution, subject) = if peer.cluster.is_empty() && peer.answer == Answer::None {
        let candidates =
            clusters::known_only_from_gateways(group, context).take(NAMED_MAX).cloned().collect();
        (Attribution::Clusters(candidates), format!("probably including {name}"))
    } else {
        // If another peer of the cluster is alive, the cluster is up and this peer has failed by itself.
        let is_lost = clusters::is_silent(group, &peer.cluster)
            && !clusters::members(group, &peer.cluster).any(|other| other.id != peer.id && other.is_alive());
        (is_lost.then(|| Attribution::OwnCluster(peer.cluster.clone()))?, name)
    };
    let names = attribution.names();
    let lost = clusters::describe(names)?;
    let verb = match (result.verdict == Verdict::Fault, names.len()) {
        (false, _) => "may be",
        (true, 1) => "is",
        (true, _) => "are",
    };
    // Without a quorum, the watcher's side may be the one that is cut off, so say where the cluster is
    // unreachable from.
    let side = unreachable::our_side(group).filter(|_| group.quorum_gone());
    let side = side.map(|side| format!(" from {side}")).unwrap_or_default();
    Some(Explanation {
        headline: format!("{lost} {verb} unreachable{side} ({subject})"),
        because: with_own_reasons(format!("no server in {lost} is responding"), result),
        attribution,
    })
}

fn with_own_reasons(first: String, result: &Finding) -> Vec<String> {
    let own = result.problem.cause.iter().flat_map(|cause| cause.because.iter().cloned());
    std::iter::once(first).chain(own).collect()
}

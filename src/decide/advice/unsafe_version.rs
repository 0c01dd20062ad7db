//! The first step for servers whose nats-server version can empty their R1 streams when it starts.

use super::{Responders, instruct};
use crate::base::name::Name;
use crate::base::text::{join_some, printable};
use crate::decide::check::{Finding, ProbableCause, Subject};
use crate::decide::impact::AssetReport;
use crate::message::Advice;
use crate::observe::view::{Answer, GroupView, PeerView};
use crate::observe::wire::version::REDECLARED_FIX;

/// Returns the step to take before the servers in this fault start again, if their version needs one.
pub(super) fn upgrade_first(
    result: &Finding,
    group: &GroupView,
    responders: Responders,
    assets: Option<&AssetReport>,
) -> Option<Advice> {
    if result.about() != Subject::Membership {
        return None;
    }
    let will_restart =
        matches!(result.problem.probable_cause, Some(ProbableCause::LameDuck | ProbableCause::CannotWrite));
    let is_affected = |peer: &&PeerView| peer.member && (will_restart || peer.answer != Answer::Member);
    let of_others =
        responders.with_unsafe_version.and_then(|id| Some(&group.peer(id)?.load.as_ref()?.version));
    let affected = group.peers_among(result.peer).iter().filter(is_affected);
    let (names, versions): (Vec<_>, Vec<_>) =
        affected.filter_map(|peer| Some((peer.label(), unsafe_version(peer, of_others, assets)?))).unzip();
    let version = printable(versions.first()?.as_str());
    Some(instruct(format!(
        "install nats-server {REDECLARED_FIX} on {} before the next start, because {version} can delete the messages \
         of R1 streams when it starts",
        join_some(names)
    )))
}

/// Returns the peer's version if it endangers an R1 file stream. Without a current inventory, the peer is assumed to
/// have such a stream, and the same version as the others.
fn unsafe_version<'a>(
    peer: &PeerView,
    of_others: Option<&'a Name>,
    assets: Option<&'a AssetReport>,
) -> Option<&'a Name> {
    let host = assets.and_then(|assets| assets.inventory.hosts.get(&peer.id));
    let of_others = of_others.filter(|_| host.is_none_or(|host| host.outdated));
    host.and_then(|host| host.unsafe_version.as_ref()).or(of_others)
}

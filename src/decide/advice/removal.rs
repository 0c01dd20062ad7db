//! Advice on servers that were removed from the meta group, or may have been.

use super::instruct;
use crate::decide::check::removal::{RemovedNames, may_have_missed_removal};
use crate::decide::check::unreachable::{names, our_side};
use crate::decide::check::{Finding, ProbableCause};
use crate::message::AdviceKind::RemovalWarning;
use crate::message::{Advice, CauseKind};
use crate::observe::view::{Answer, ClusterView, GroupView, PeerView};

/// Returns the warning about servers that are known to be removed, if there are any.
pub(crate) fn keep_away(removed: &RemovedNames) -> Option<Advice> {
    let which = removed.choose("it", "one");
    Some(RemovalWarning.step(format!("{}. To bring {which} back, follow these steps", warning(removed)?)))
}

fn warning(removed: &RemovedNames) -> Option<String> {
    let rule = removed.choose(
        "Do not start or reconnect it with its old store, or it deletes the only copy of its R1 streams",
        "Do not start or reconnect them with their old stores, or they delete the only copy of their R1 streams",
    );
    // After a rename, the store of the removed name is in use.
    let exception = "That does not apply to a server that is now a peer under another name";
    (!removed.is_empty())
        .then(|| format!("{} from the meta group. {rule}. {exception}", removed.were_removed()))
}

/// Returns the advice for when no server responds. It names the exception even if we know of no removal, because we
/// may have missed one.
pub(crate) fn for_all_down(removed: &RemovedNames) -> String {
    let warning = warning(removed).map(|warning| format!("{warning}. ")).unwrap_or_default();
    format!(
        "{warning}If the servers are down, start them with their original names and store directories, except any that \
         was removed from the meta group. See `metawatch explain all-down`"
    )
}

/// Returns the advice for a fault of a server that is known to be removed. The usual repair would bring it back.
pub(super) fn for_removed_peer(result: &Finding, group: &GroupView) -> Option<Vec<Advice>> {
    let removed = group.removal_of(group.peer(result.peer?).filter(|peer| !peer.member)?.id)?;
    let wait = (result.cause() == Some(CauseKind::Unlisted)).then(|| {
        instruct(format!(
            "with an empty store, {} rejoins 5 minutes after its removal. Before nats-server 2.10.28 and 2.11.2, it \
             rejoins only after all other servers have restarted",
            removed.label()
        ))
    });
    Some(keep_away(&RemovedNames::of([removed])).into_iter().chain(wait).collect())
}

/// Returns the warning with which the advice for a fault begins, if a removal is or may be its reason.
pub(super) fn warning_for(result: &Finding, group: &GroupView) -> Option<Advice> {
    let follows_removals = matches!(
        result.problem.probable_cause,
        Some(ProbableCause::ReplicasUnassigned | ProbableCause::MessagesLost)
    );
    keep_away(&RemovedNames::behind(result, group)).or_else(|| {
        let action = "metawatch did not see how this began, so find out whether a server was removed. A removed \
                      server must not reach the others with its old store, or it deletes the only copy of its R1 \
                      streams";
        (follows_removals && may_have_missed_removal(result, group))
            .then(|| RemovalWarning.step(action))
    })
}

/// Returns the sentence that precedes a network repair on the minority side of a partition, which never learns
/// that the majority has removed it.
pub(super) fn before_network_repair(group: Option<&GroupView>) -> String {
    let side = group.and_then(our_side).unwrap_or_else(|| "this server".to_owned());
    format!(
        "Repair the network only if `metawatch view` there still lists {side}, and otherwise follow `{}`",
        RemovalWarning.command()
    )
}

/// Returns the note for a command that reaches too few peers to find a meta leader.
pub(crate) fn note_without_a_leader(view: &ClusterView) -> Option<String> {
    // Without a leader, the servers may not list their silent peers, so count those that respond.
    let may_be_minority = |group: &GroupView| {
        let responding = group.peers.iter().filter(|peer| peer.answer != Answer::None).count() as u64;
        responding > 0 && !group.followed && group.quorum.is_some_and(|quorum| responding < quorum)
    };
    view.groups.iter().any(may_be_minority).then(|| {
        format!(
            "a view without a meta leader cannot show whether a server was removed. If other servers may be \
             running, repeat this command through one of them before you repair the network: see `{}`",
            RemovalWarning.command()
        )
    })
}

/// Returns the note for a command that has left the minority side of a partition, and found that the leader doesn't
/// list the servers on that side. A watcher's alert about their removal may have expired long ago.
pub(crate) fn note_on_unlisted_minority(view: &ClusterView) -> Option<String> {
    let is_listed = |it: &&GroupView| it.led && it.unagreed_removal.is_none() && it.has_complete_list();
    let listed = view.groups.iter().filter(is_listed);
    let is_left_behind =
        |peer: &&PeerView| !peer.member && peer.answer == Answer::None && peer.last_heard.is_some();
    let names = names(listed.flat_map(|group| &group.peers).filter(is_left_behind))?;
    Some(format!(
        "the meta leader no longer lists {names}. Don't start or reconnect a removed server with its old store: see \
         `{}`",
        RemovalWarning.command()
    ))
}

//! The warning for servers that have disabled JetStream. They may have deleted their meta log, and if a majority
//! restarts without it, they form an empty group and delete every stream as an orphan.
//!
//! The warning doesn't depend on the version, because a reload has this effect on all of them (measured up to
//! 2.15.4). It states its condition, because the first server's page can go out before the others fail.

use super::instruct;
use crate::message::Advice;
use crate::message::AdviceKind::{Rescue, RestartWarning};
use crate::observe::view::{Answer, ClusterView, GroupView, Part, ServerView};

const WARNING: &str =
    "do not restart, reload or enlarge a volume yet, because that can delete every stream. Read this first";

pub(crate) fn restart_warning() -> Advice {
    RestartWarning.step(format!("if most servers have JetStream disabled, {WARNING}"))
}

/// Returns the warning for a group that has no leader, and in which a quorum runs without its meta log.
pub(super) fn for_empty_meta_logs() -> Advice {
    let action = "most servers have streams but an empty meta log, so do not start, restart, reload or reconnect any \
                  server yet, because they delete every stream once they elect a leader. Read this first";
    RestartWarning.step(action)
}

/// Returns the advice for servers that have already restarted without their meta log.
pub(super) fn for_deleted_orphans() -> Vec<Advice> {
    let action = "do not restart or reload any other server, because it may hold the last copy of these streams, and \
                  would delete it too. Copy every store, and restore the streams with these steps";
    vec![
        RestartWarning.step(action),
        instruct(
            "if no store or copy has a stream any more, tell its owners. See `metawatch explain META_109`",
        ),
    ]
}

/// Begins the advice with the warning. Also drops a rescue, which is only for servers that are lost.
pub(super) fn warn_first(mut steps: Vec<Advice>) -> Vec<Advice> {
    steps.retain(|step| !step.is(RestartWarning) && !step.is(Rescue));
    steps.insert(0, restart_warning());
    steps
}

/// Whether a peer of this group has disabled JetStream. If some peers are unknown because no leader has listed
/// them, any server without JetStream may be one.
pub(super) fn may_have_disabled_peers(view: &ClusterView, group: &GroupView) -> bool {
    let has_unknown_peers = group.size.is_none_or(|size| (group.members().count() as u64) < size);
    group.members().any(|peer| peer.answer == Answer::Disabled)
        || (has_unknown_peers && view.servers.iter().any(is_clustered_without_jetstream))
}

/// Whether there is no meta group to report on, because no server runs JetStream. The replies don't show whether
/// any ever did.
pub(crate) fn may_all_be_disabled(view: &ClusterView) -> bool {
    let has_group = !view.groups.is_empty() || view.servers.iter().any(|server| server.part == Part::Member);
    !has_group && view.servers.iter().any(is_clustered_without_jetstream)
}

/// Returns the warning for a command that finds no meta group.
pub(crate) fn note_without_a_group(view: &ClusterView) -> Option<String> {
    may_all_be_disabled(view)
        .then(|| format!("if these servers had streams, {WARNING}: {}", RestartWarning.command()))
}

fn is_clustered_without_jetstream(server: &ServerView) -> bool {
    server.part == Part::Disabled && !server.cluster.is_empty()
}

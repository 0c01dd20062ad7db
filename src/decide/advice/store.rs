//! Advice on stores that are empty, broken or full.

use super::{GroupCase, instruct, raft, run, run_metawatch};
use crate::base::text::join_some;
use crate::message::{Advice, AdviceKind, CauseKind, DiagnosisKind};
use crate::observe::view::{GroupView, StoreUsage};

/// Returns the advice for servers that came back without their streams.
pub(super) fn for_lost_streams() -> Vec<Advice> {
    vec![
        instruct("check that `store_dir` of each server is on the persistent volume that it had before"),
        instruct(
            "if any old store directory still exists, copy it and follow `metawatch explain META_105` \
             before you start its server, because a server that joins the empty group deletes its streams. \
             On nats-server 2.12 or later, one store of three is enough to recover the R3 file streams. If the \
             servers had disabled JetStream, follow `metawatch explain meta-log` instead",
        ),
        instruct(
            "if all are gone, restore the streams from a backup or create them again. This alert resolves \
             after 2 minutes if half the data is back, or after 10 if any stream exists",
        ),
    ]
}

/// Returns the advice for streams that stay without a leader or a replica on running servers.
pub(super) fn for_broken_assets() -> Vec<Advice> {
    vec![
        run_metawatch("list the affected streams and their problems", "impact"),
        instruct(
            "if no server is running a Raft node for a stream, a restart can either repair or delete it, so \
             first read `metawatch explain META_107`",
        ),
        instruct(
            "on the server that is missing the replica, check the log for storage limits, a full disk or a \
             corrupt state file. If it calls the stream unsupported, that server was downgraded, so start its \
             newer version again",
        ),
        instruct(
            "stop a server only if `metawatch ok-to-stop SERVER` allows it, and not if it holds the only \
             complete replica. Read `metawatch explain META_107` before you rebuild a replica",
        ),
    ]
}

/// Returns the advice for replicas that are missing messages.
pub(super) fn for_incomplete_replicas() -> Vec<Advice> {
    vec![
        run_metawatch("list the replicas that are missing messages", "impact"),
        AdviceKind::RebuildReplicas
            .step("rebuild each of them from a complete replica, because the servers never repair this"),
        instruct(
            "until then, do not stop a server that holds a complete replica. If an incomplete one becomes \
             leader, consumers skip the missing messages",
        ),
    ]
}

/// Returns the advice for streams that have fewer assigned servers than configured replicas.
pub(super) fn for_unassigned_replicas() -> Vec<Advice> {
    vec![
        run_metawatch("list the streams that have fewer servers than replicas", "impact"),
        instruct(
            "if the cluster was shrunk on purpose, lower their replica count. Their consumers can lose \
             messages that way, so follow `metawatch explain scale-down`",
        ),
        instruct(
            "otherwise add a server that has enough space and the tags that their placement requires. Interest \
             streams lose messages on it unless you first follow `metawatch explain interest`",
        ),
    ]
}

/// Warns that a server only seems to be behind if another replica has kept outdated messages.
pub(super) fn keep_the_leader(name: &str) -> Advice {
    instruct(format!(
        "if a stream's leader is behind too, the replica that is ahead is outdated, so do not move the leader or \
         restart {name}. See `metawatch explain META_106`"
    ))
}

/// Returns the advice for streams whose messages are gone.
pub(super) fn for_lost_messages() -> Vec<Advice> {
    vec![
        instruct(
            "tell the owners of these streams that new messages reuse the lost sequence numbers, so \
             consumers may skip them",
        ),
        instruct("recreate any consumer that is ahead of its stream. See `metawatch explain META_109`"),
        instruct(
            "if a stream uses file storage, check `store_dir` and the log of its server. Do not delete a \
             stream to restore a backup, but follow `metawatch explain late-restore`",
        ),
        instruct(
            "use R3 for streams that must survive the loss of a server. That triples their size in the \
             account, so first read `metawatch explain scale`",
        ),
    ]
}

/// Returns the advice for a peer whose memory storage is nearly full.
pub(super) fn for_full_memory(name: &str) -> Vec<Advice> {
    vec![
        run("see how much memory each server uses", "nats server report jetstream --sort mem"),
        instruct(
            "lower max_bytes of the memory streams whose oldest messages are not needed. At the limit, that takes \
             effect even if it times out, while a purge can fail",
        ),
        instruct(format!(
            "or set a higher max_memory_store on {name}. From nats-server 2.12.7, a reload raises an explicit \
             limit. A restart empties its memory replicas, so first read `metawatch explain SERVER_019`"
        )),
    ]
}

/// Returns the advice for a stuck election: the group has worked before and a quorum responds, but no leader
/// is elected. Returns `None` in any other case.
pub(super) fn for_stuck_election(
    cause: CauseKind,
    group: &GroupView,
    case: &GroupCase<'_>,
) -> Option<Vec<Advice>> {
    let has_had_a_leader = !case.diagnosis.is_empty() && !case.is_diagnosed(DiagnosisKind::NeverHadLeader);
    let has_worked = has_had_a_leader
        || StoreUsage::of_group(group).streams > 0
        || group.peers.iter().any(|peer| peer.known_to_leader);
    if cause != CauseKind::NoLeaderElected || !has_worked || case.is_diagnosed(DiagnosisKind::Observer) {
        return None;
    }
    let mut advice = Vec::new();
    if group.size.is_some_and(|size| group.answering < size) {
        // From 2.12 on, the vote of a server with an empty log counts only if all peers vote
        // (`server/raft.go`).
        advice = case.bring_back("the missing servers", |who| {
            format!(
                "start {who} with the old store directory. If any peer has lost its store, the election \
                 waits for all peers. Before you start a server without its store, read `metawatch explain \
                 lost-store`"
            )
        });
    }
    let names = join_some(group.named_leaders.keys().map(ToString::to_string));
    advice.extend([
        instruct(format!(
            "look at the logs and disks of {names}. A peer cannot vote if its store directory was deleted, \
             or is full or read-only. Before you repair a disk, read `metawatch explain several-disks`"
        )),
        instruct(
            "do not empty a store directory or remove a peer now, because it may hold the last copy of the \
             streams",
        ),
        raft(),
    ]);
    Some(advice)
}

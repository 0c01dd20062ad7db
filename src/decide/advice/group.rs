//! Advice on a meta group that cannot work.

use std::collections::BTreeSet;

use super::condition::for_condition;
use super::meta_log::warn_first;
use super::removal::before_network_repair;
use super::{instruct, list, raft, run};
use crate::base::name::Name;
use crate::base::text::join_some;
use crate::decide::check::clusters::describe;
use crate::decide::check::unreachable::{may_work_elsewhere, names, silent};
use crate::message::{Advice, AdviceKind, CauseKind, Diagnosis, DiagnosisKind};
use crate::observe::view::{Answer, GroupView};

/// The facts about a meta group that determine the advice.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupCase<'a> {
    /// The names of the peers that metawatch or other peers report as missing, as far as they are known.
    pub(crate) missing: Vec<String>,
    /// The peers that respond but have JetStream disabled.
    pub(crate) off: Vec<String>,
    /// Whether several peers went silent at the same time, which suggests a network partition.
    pub(crate) silenced_together: bool,
    /// Whether the silent peers could have a quorum of their own, and so could have removed the others.
    pub(crate) may_work_elsewhere: bool,
    /// The peers' responses to the follow-up `RAFTZ` request.
    pub(crate) diagnosis: &'a [Diagnosis],
}

impl GroupCase<'_> {
    pub(super) fn is_diagnosed(&self, kind: DiagnosisKind) -> bool {
        self.diagnosis.iter().any(|diagnosis| diagnosis.kind == Some(kind))
    }

    /// Whether this may be a new group whose servers have not all started yet: it has had no leader since
    /// startup, and no peer is known to be missing or to have JetStream disabled.
    fn may_never_have_been_complete(&self) -> bool {
        self.missing.is_empty() && self.off.is_empty() && self.is_diagnosed(DiagnosisKind::NeverHadLeader)
    }

    /// Returns the advice for bringing back the missing peers. `back` builds the text from the names of the
    /// silent peers, or from `fallback` if their names are unknown.
    pub(super) fn bring_back(&self, fallback: &str, back: impl Fn(&str) -> String) -> Vec<Advice> {
        let off = join_some(self.off.iter().cloned());
        let restart = (!off.is_empty()).then(|| {
            instruct(format!(
                "restart {off} with JetStream enabled only when `metawatch explain meta-log` says so. If a \
                 server was removed, copy its store directory first, because the restart can delete its streams"
            ))
        });
        let missing = join_some(self.missing.iter().cloned());
        let missing = if missing.is_empty() && off.is_empty() { fallback.to_owned() } else { missing };
        restart.into_iter().chain((!missing.is_empty()).then(|| instruct(back(&missing)))).collect()
    }
}

/// Returns the advice for bringing back peers that don't respond. If several went silent together, they may
/// still be running on the other side of a partition.
fn for_missing_peers(case: &GroupCase<'_>) -> Vec<Advice> {
    let how = if !case.silenced_together {
        "JetStream recovers by itself once a quorum is running"
    } else if case.may_work_elsewhere {
        // The step about the partition says when it is safe to repair the network.
        "Start them if they are down. They stopped responding at the same time, so this may be a network \
         partition"
    } else {
        "Start them if they are down, or repair the network. They stopped responding at the same time, so \
         this may be a network partition"
    };
    let back = case.bring_back("the missing servers", |who| format!("bring back {who}. {how}"));
    back.into_iter().chain([list(), do_not_remove_peers(), rescue()]).collect()
}

/// Adds a step that checks for a network partition, if the silent peers could have a quorum of their own.
pub(super) fn with_partition_step(group: &GroupView, mut steps: Vec<Advice>) -> Vec<Advice> {
    let Some(missing) = names(silent(group)).filter(|_| may_work_elsewhere(group)) else { return steps };
    let clusters = |is_silent: bool| -> BTreeSet<&Name> {
        let members = group.members().filter(|peer| (peer.answer == Answer::None) == is_silent);
        members.map(|peer| &peer.cluster).collect()
    };
    let (theirs, ours) = (clusters(true), clusters(false));
    // We don't know the cluster of a silent server that has never responded. In that case, suspect a
    // partition between clusters only if several servers respond, because a single server is rarely a whole
    // cluster.
    let is_unknown = theirs.iter().any(|cluster| cluster.is_empty());
    let is_disjoint = theirs.is_disjoint(&ours);
    let step = match (is_disjoint, is_unknown) {
        (true, false) => {
            let them = if theirs.len() == 1 { "it" } else { "them" };
            let clusters = describe(theirs).unwrap_or_default();
            format!(
                "metawatch may be partitioned from {clusters}. Check the gateways or leaf node connections to \
                 {them}, and run `metawatch check` there"
            )
        }
        (true, true) if group.answering > 1 => format!(
            "this may be a network partition, so run `metawatch check` locally on {missing}. If they are up, \
             check the routes, gateways or leaf node connections to them"
        ),
        (true, true) | (false, _) => {
            format!("run `metawatch check` locally on {missing}. If they are up, this is a network partition")
        }
    };
    let is_partition_likely = is_disjoint && (!is_unknown || group.answering > 1);
    let place = if is_partition_likely { 0 } else { steps.len().min(1) };
    steps.insert(place, instruct(format!("{step}. {}", before_network_repair(Some(group)))));
    steps
}

/// Begins the advice for a lost quorum with saving the stores of the peers that cannot write. The usual steps are
/// about missing peers, so they remain only if there are any.
pub(super) fn with_copy_step(group: &GroupView, mut steps: Vec<Advice>) -> Vec<Advice> {
    if group.size.is_some_and(|size| group.answering >= size) {
        steps = vec![do_not_remove_peers()];
    }
    steps.retain(|step| !step.is(AdviceKind::Rescue));
    let action = "copy the store of each server that cannot write before you unmount a disk, reboot or delete a \
                  pod, or streams can lose their latest messages. Follow these steps";
    steps.insert(0, AdviceKind::SaveStores.step(action));
    steps
}

/// Warns against removing peers, because a removal cannot be committed without a quorum.
fn do_not_remove_peers() -> Advice {
    instruct("do not remove peers now. Without a quorum, a removal does not help and makes recovery harder")
}

/// Advises lowering the quorum as a last resort (nats-server, `server/raft.go`, `RescueQuorum`).
fn rescue() -> Advice {
    let step = run(
        "only if those servers are lost for good, lower the quorum for 5 minutes (nats-server 2.15 or \
         later). Changes that only they stored are lost, and if they are still running, the group can split \
         in two. Read `metawatch explain META_006` first, because you must then remove their peers",
        AdviceKind::Rescue.command(),
    );
    Advice { kind: Some(AdviceKind::Rescue), ..step }
}

/// Returns the advice for a group that cannot work.
pub(crate) fn for_group(cause: CauseKind, case: &GroupCase<'_>) -> Vec<Advice> {
    for_condition(cause, None).unwrap_or_else(|| {
        let steps = for_outage(cause, case);
        if case.off.is_empty() { steps } else { warn_first(steps) }
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "with any other cause, members are missing")]
fn for_outage(cause: CauseKind, case: &GroupCase<'_>) -> Vec<Advice> {
    match cause {
        CauseKind::Renamed => vec![
            instruct(
                "if the servers were renamed, copy their stores and give all of them their old names back, so \
                 that the meta group can recover. Then restore the streams, because a server deletes its \
                 streams when it starts under a new name",
            ),
            instruct(
                "to change a name later, add a new server and retire the old one. See `metawatch explain remove`",
            ),
            do_not_remove_peers(),
            instruct(
                "once the group has a leader, remove any new name that is left as an offline peer, and do \
                 not start it again. See `metawatch explain META_001 renamed`",
            ),
        ],
        CauseKind::RemovalNotAgreed => {
            let start = |who: &str| {
                format!(
                    "copy the store directories of {who}, in case a removal still takes effect. Then start \
                     the servers again"
                )
            };
            let back = case.bring_back("the servers that were removed", start);
            back.into_iter().chain([do_not_remove_peers(), rescue()]).collect()
        }
        CauseKind::PartlyCutOff => {
            // The unreachable peers may have a quorum, in which case lowering the quorum with
            // `nats server cluster rescue` would cause a split brain.
            let mut back = for_outage(CauseKind::TooFewMembers, case);
            back.retain(|advice| !advice.is(AdviceKind::Rescue));
            check_own_routes(None).into_iter().chain(back).collect()
        }
        CauseKind::LeaderAlone => for_a_lone_leader(),
        CauseKind::NoLeaderElected => without_a_leader(case),
        CauseKind::TooFewMembers if case.may_never_have_been_complete() => without_a_leader(case),
        CauseKind::ElectionUnderWay => {
            vec![instruct("wait for the election, which usually takes less than 10 s"), raft()]
        }
        CauseKind::GroupUnheard => vec![
            instruct("check whether that site has power and its servers are running"),
            instruct(
                "if they are, check the network to them (gateways or leaf node connections), and that \
                 metawatch's account has access to them",
            ),
            list(),
        ],
        CauseKind::HiddenFromUs => for_a_hidden_leader(),
        _ => for_missing_peers(case),
    }
}

/// Returns the advice for a group that probably works, but whose leader metawatch cannot reach.
fn for_a_hidden_leader() -> Vec<Advice> {
    vec![
        instruct(
            "check the network between metawatch and the leader (gateways or leaf node connections), and \
             that metawatch's account has access to the leader's cluster",
        ),
        instruct(
            "connect metawatch to another server, preferably one in the leader's cluster, and check again",
        ),
        raft(),
    ]
}

/// Returns the advice for a group in which only the leader is left and cannot commit changes.
fn for_a_lone_leader() -> Vec<Advice> {
    vec![
        instruct(
            "bring back the removed servers to restore JetStream. Follow `metawatch explain rejoin`, \
             because a plain restart deletes their streams",
        ),
        // Measured on 2.12.8: a lone leader can commit, but its Raft node starts only when it has a route
        // (`server/raft.go`, `run`).
        instruct(
            "if you want only one server in the group, restart it with nats-server 2.12.4 or later (or \
             2.11.12), while another server in its cluster is running, with or without JetStream",
        ),
    ]
}

/// Returns the advice for a group without a leader although enough peers respond, based on their `RAFTZ`
/// responses.
fn without_a_leader(case: &GroupCase<'_>) -> Vec<Advice> {
    let first_start = instruct(
        "if the group is new, start all its servers, because each must have started once. First back up \
         any streams from running standalone, because a new group deletes them. A standalone server \
         needs no `cluster` block",
    );
    if case.is_diagnosed(DiagnosisKind::Observer) {
        return vec![instruct(
            "reconnect these servers to their hub, because they are only observers of its meta group",
        )];
    }
    if case.is_diagnosed(DiagnosisKind::NeverHadLeader) {
        let start = case.bring_back("", |who| format!("start {who}, which the group is waiting for"));
        let alone = instruct(
            "if only one server is running, start another in its cluster, because a single server cannot \
             elect a leader",
        );
        return start.into_iter().chain([first_start, alone]).collect();
    }
    vec![
        run(
            "check the peers' Raft state. `observer` means that they are waiting for their hub, and \
             `ever_had_leader: false` means that the group has never been complete",
            "nats server request raft --group _meta_",
        ),
        instruct("if they are leaf nodes that extend a hub, check their connection to the hub"),
        first_start,
    ]
}

/// Returns the advice for peers that name different leaders.
pub(crate) fn for_disagreement() -> Vec<Advice> {
    vec![
        run("see which leader each peer follows", "nats server request raft --group _meta_"),
        instruct("look for a network partition between the peers"),
        instruct("do not change any stream until they agree"),
    ]
}

/// Returns the advice for a watcher whose own server has no routes.
pub(super) fn check_own_routes(group: Option<&GroupView>) -> [Advice; 2] {
    let action = "run `metawatch check` against another server first, because the others may be working";
    [
        instruct(format!("{action}. {}", before_network_repair(group))),
        instruct(
            "to repair it, read the log of the server that has no routes, and check its `routes`, cluster \
             name, certificates and network",
        ),
    ]
}

//! Chooses the advice for a finding from its probable cause and the responses to follow-up requests.

use std::collections::BTreeSet;

use super::group::{check_own_routes, with_copy_step, with_partition_step};
use super::meta_log::{for_deleted_orphans, for_empty_meta_logs, may_have_disabled_peers, warn_first};
use super::removal::{self, keep_away};
use super::store::{
    for_broken_assets, for_full_memory, for_incomplete_replicas, for_lost_messages, for_lost_streams,
    for_stuck_election, for_unassigned_replicas, keep_the_leader,
};
use super::unsafe_version::upgrade_first;
use super::{
    GroupCase, PeerCase, Responders, for_disagreement, for_group, for_peer, instruct, list, raft, run,
    run_metawatch, supercluster,
};
use crate::base::code;
use crate::base::name::Name;
use crate::base::text::join_some;
use crate::decide::check::removal::RemovedNames;
use crate::decide::check::unreachable::may_work_elsewhere;
use crate::decide::check::{self, Finding, Impact, ProbableCause, Subject, Verdict};
use crate::decide::impact::AssetReport;
use crate::message::{Advice, AdviceKind, CauseKind, Diagnosis};
use crate::observe::view::{Answer, ClusterView, GroupView, Part, PeerView, ServerView};

/// The inputs for choosing advice, besides the finding.
#[derive(Clone, Copy)]
pub(crate) struct AdviceContext<'a> {
    pub(crate) view: &'a ClusterView,
    pub(crate) group: &'a GroupView,
    /// The findings of the epoch, or at least those about the group.
    pub(crate) findings: &'a [Finding],
    pub(crate) impact: Impact,
    pub(crate) responders: Responders,
    pub(crate) diagnosis: &'a [Diagnosis],
    /// The group's streams and consumers, if there is an inventory.
    pub(crate) assets: Option<&'a AssetReport>,
}

/// Returns what to do about a confirmed or suspected fault.
pub(crate) fn for_finding(finding: &Finding, context: AdviceContext<'_>) -> Vec<Advice> {
    // Any of the usual steps can let these servers elect a leader, which then deletes every stream.
    if finding.problem.has_empty_meta_logs {
        return vec![for_empty_meta_logs()];
    }
    if let Some(steps) = removal::for_removed_peer(finding, context.group) {
        return steps;
    }
    // META_007 can report a removal without a majority before the quorum counts as lost.
    let can_rescue = finding.check != code::META_007 && context.responders.can_rescue;
    let mut steps = on_any_version(finding, context);
    steps.retain(|step| can_rescue || !step.is(AdviceKind::Rescue));
    if finding.problem.has_write_errors {
        steps = with_copy_step(context.group, steps);
    }
    steps.splice(..0, upgrade_first(finding, context.group, context.responders, context.assets));
    let is_group_down = finding.peer.is_none() && finding.about() == Subject::Membership;
    if let Some(warning) = removal::warning_for(finding, context.group) {
        steps.insert(0, warning);
    } else if finding.check == code::META_006 && finding.cause() != Some(CauseKind::LeaderAlone) {
        // Starting a removed server can look like the quickest way back to a quorum.
        let place = steps.len().min(1);
        steps.splice(place..place, keep_away(&RemovedNames::not_replaced(context.group)));
    } else if finding.check == code::META_101 {
        // Whoever starts a whole site again is likely to start every host in it.
        steps.splice(..0, keep_away(&RemovedNames::of(&context.group.removed)));
    }
    // Steps about a partition may have been inserted above the warning.
    let needs_warning = steps.iter().any(|step| step.is(AdviceKind::RestartWarning))
        || (is_group_down && may_have_disabled_peers(context.view, context.group));
    // The advice for deleted orphans has its own warning.
    let is_too_late = finding.problem.probable_cause == Some(ProbableCause::OrphansDeleted);
    if needs_warning && !is_too_late { warn_first(steps) } else { steps }
}

fn on_any_version(finding: &Finding, context: AdviceContext<'_>) -> Vec<Advice> {
    let probable_cause = finding.problem.probable_cause.unwrap_or(ProbableCause::Plain(CauseKind::Unknown));
    let peer = finding.peer.and_then(|id| context.group.peer(id));
    let name = peer.map(PeerView::label).unwrap_or_default();
    // A peer's own `HEALTHZ` diagnosis takes precedence over most inferred causes.
    let is_diagnosed =
        context.diagnosis.iter().any(|answer| answer.kind.is_some() && answer.asked == "HEALTHZ");
    let by_cause = || match peer {
        Some(peer) => of_peer(probable_cause.kind(), peer, context),
        None => of_group(probable_cause.kind(), context),
    };
    match (&finding.problem.attribution, peer) {
        (Some(attribution), Some(_)) => return supercluster::for_peer(attribution, &name),
        // Start with the advice about the unreachable clusters, unless their peers may have a quorum. In that
        // case, the watcher's own side is more likely to be the one that is cut off.
        (Some(attribution), None) if !may_work_elsewhere(context.group) => {
            return [supercluster::for_clusters(attribution.names()), by_cause()].concat();
        }
        (Some(_), None) | (None, _) => {}
    }
    match probable_cause {
        ProbableCause::MemoryFilling => for_full_memory(&name),
        ProbableCause::LeaderDisputed => for_disagreement(),
        ProbableCause::StreamsLost => for_lost_streams(),
        ProbableCause::AssetsBroken => for_broken_assets(),
        ProbableCause::ReplicasUnassigned => for_unassigned_replicas(),
        ProbableCause::ReplicasIncomplete => for_incomplete_replicas(),
        ProbableCause::ReplicasCannotWrite => for_stopped_replicas(),
        ProbableCause::AccountDisabled => for_disabled_account(),
        ProbableCause::FollowersReplaying => for_replaying_followers(),
        ProbableCause::WatcherImpaired => for_impaired_watcher(),
        ProbableCause::MessagesLost => for_lost_messages(),
        ProbableCause::OrphansDeleted => for_deleted_orphans(),
        ProbableCause::AllWereDown => for_total_outage(),
        ProbableCause::StopsBlocked => for_blocked_stops(),
        ProbableCause::CannotWrite => for_write_error(&name),
        ProbableCause::WithoutRoutes => for_lost_routes(&name),
        ProbableCause::Standalone => for_standalone(&name),
        // The peer's own "not current" diagnosis would advise waiting, which is wrong once the fault is
        // confirmed.
        ProbableCause::CutOffFromLeader if finding.verdict == Verdict::Fault || !is_diagnosed => {
            for_lost_contact(&name)
        }
        _ if is_diagnosed => by_cause(),
        ProbableCause::CrashLoop => for_crash_loop(),
        ProbableCause::LameDuck => for_lame_duck(&name),
        ProbableCause::RouteMissing => for_missing_route(),
        ProbableCause::GatewayMissing => for_missing_gateway(&finding.problem.missing_gateways),
        ProbableCause::WatcherIsolated | ProbableCause::Plain(CauseKind::HiddenFromUs)
            if peer.is_some() && context.group.authority.is_none() =>
        {
            check_own_routes(Some(context.group)).into()
        }
        ProbableCause::MajorityUnreachable | ProbableCause::Plain(CauseKind::TooFewMembers) => {
            with_partition_step(context.group, by_cause())
        }
        ProbableCause::Plain(CauseKind::GroupUnheard) => {
            [by_cause(), vec![retire(&context.group.key)]].concat()
        }
        ProbableCause::Plain(CauseKind::Behind) if finding.check == code::META_106 => {
            [vec![keep_the_leader(&name)], by_cause()].concat()
        }
        ProbableCause::Renamed => for_group(CauseKind::Renamed, &GroupCase::default()),
        ProbableCause::Busy => for_busy(&name),
        ProbableCause::ListDisputed => {
            vec![instruct("find out who else is replying under the leader's name"), list()]
        }
        ProbableCause::Plain(_)
        | ProbableCause::CutOffFromLeader
        | ProbableCause::WatcherIsolated
        | ProbableCause::Overloaded
        | ProbableCause::WatcherIsolatedFromGroup
        | ProbableCause::LeaderOverloaded => by_cause(),
    }
}

fn retire(group: &Name) -> Advice {
    instruct(format!(
        "if that site is gone for good, restart the watchers one at a time with METAWATCH_RETIRED={}",
        super::shell_quoted(group.as_str())
    ))
}

fn for_blocked_stops() -> Vec<Advice> {
    vec![
        run_metawatch("list what blocks the stop, and repair it", "ok-to-stop --any"),
        instruct(
            "if a restart will fix it, restart only the faulty server, by hand. If it cannot write, first \
                 copy its store as in `metawatch explain write-error`",
        ),
    ]
}

fn for_disabled_account() -> Vec<Advice> {
    vec![
        run_metawatch("list the stopped streams, and their account", "impact"),
        AdviceKind::EnableAccount.step("enable JetStream for that account again, and restart the servers one at a time, because a reload does \
             not start its streams. If the account was retired on purpose, purge it instead. Follow these steps"),
    ]
}

fn for_replaying_followers() -> Vec<Advice> {
    vec![
        run_metawatch("list the streams that store nothing", "impact"),
        instruct(
            "pause their publishers until this alert resolves, because the followers catch up only once the log \
         stops growing. Don't restart a server meanwhile",
        ),
    ]
}

fn for_impaired_watcher() -> Vec<Advice> {
    vec![
        instruct("run `metawatch doctor` on the host of the watcher, with the same flags"),
        instruct("do not restart the watcher until that succeeds, because it may be unable to reconnect"),
        instruct(
            "if a server logs `too many open files`, a restart can delete its streams, so first read \
             `metawatch explain open-files`",
        ),
    ]
}

fn for_busy(name: &str) -> Vec<Advice> {
    vec![
        instruct(format!("check the disk and the load of {name}, and its log for slow consumers on routes")),
        instruct(format!("if it is idle, check the network between {name} and metawatch's server")),
    ]
}

fn for_write_error(server: &str) -> Vec<Advice> {
    vec![
        instruct(format!(
            "if the disk of {server} is read-only or failing, copy its store before you unmount it, reboot or \
             delete the pod, or R1 streams lose their latest messages"
        )),
        AdviceKind::RepairDisk
            .step("repair and restart the server with these steps, because it never retries the write"),
    ]
}

fn for_stopped_replicas() -> Vec<Advice> {
    let impact = run_metawatch("list the streams, with the error of each server", "impact");
    let urgency = instruct(
        "do not wait: consumers whose leader is on that server may have stopped delivering, and a write error \
         on a second server can stop these streams",
    );
    [vec![impact], for_write_error("a server"), vec![urgency]].concat()
}

fn for_lost_routes(name: &str) -> Vec<Advice> {
    vec![
        instruct(format!(
            "check the log of {name} for route errors caused by a wrong route password, \
             certificate or cluster name, or a firewall"
        )),
        instruct(format!("correct that and reload {name}. Until then, its clients have no JetStream")),
    ]
}

fn for_standalone(name: &str) -> Vec<Advice> {
    let action = format!(
        "save what clients have published to {name} before you restart it with its `cluster` block, because it \
         can delete those messages when it rejoins. Follow these steps"
    );
    vec![AdviceKind::SaveStandalone.step(action)]
}

fn for_lost_contact(name: &str) -> Vec<Advice> {
    vec![
        instruct(format!(
            "look for \"Critical write error\" in the log of {name}. If you find it, see \
             `metawatch explain write-error`"
        )),
        instruct(format!("if not, check the network between {name} and the leader")),
        raft(),
    ]
}

fn for_lame_duck(name: &str) -> Vec<Advice> {
    vec![
        instruct(format!(
            "{name} exits once its clients have disconnected. Wait for its restart before you stop another \
             server"
        )),
        instruct(format!(
            "if the stop was not planned, make sure that the supervisor of {name} restarts it after it exits"
        )),
    ]
}

fn for_missing_route() -> Vec<Advice> {
    vec![
        instruct(
            "check the network between the two servers in both directions (firewall, DNS, and the \
             advertised address and certificates of the cluster port). Their logs show why the route is \
             failing",
        ),
        run("list the routes of each server", "nats server request routes"),
    ]
}

fn for_missing_gateway(pairs: &[[Name; 2]]) -> Vec<Advice> {
    let links = join_some(pairs.iter().map(|[one, other]| format!("between {one} and {other}")));
    vec![
        instruct(format!(
            "check the link {links} in both directions (firewall, DNS, and the advertised addresses and \
             certificates of the gateway port). The server logs show why the connection is failing"
        )),
        run("list the gateway connections of each server", "nats server request gateways"),
    ]
}

fn for_total_outage() -> Vec<Advice> {
    vec![
        instruct(
            "check the server and system logs from just before the outage to see what stopped the servers",
        ),
        instruct(
            "check your streams. Memory streams are now empty, and after a power failure the last writes \
             may be lost",
        ),
    ]
}

fn for_crash_loop() -> Vec<Advice> {
    vec![
        instruct(
            "check the server and system logs from just before the last restart for a panic, an \
             out-of-memory kill or a supervisor that is killing the server",
        ),
        instruct("if the crash always hits the current leader, look for a client request that triggers it"),
        instruct("do not stop another server until this alert resolves, 5 minutes after the last restart"),
    ]
}

fn of_peer(cause: CauseKind, peer: &PeerView, context: AdviceContext<'_>) -> Vec<Advice> {
    let AdviceContext { view, group, impact, responders, diagnosis, assets, .. } = context;
    let member = responders.any_member.and_then(|id| group.peer(id)?.name.as_ref()).map(Name::as_str);
    let others = view.answering_groups > usize::from(group.answering > 0);
    let losses = assets.map(|assets| assets.losses(peer.id));
    let case = PeerCase {
        name: peer.name.as_ref().map(Name::as_str),
        id: peer.id.as_str(),
        can_agree: impact.failures_left.is_some_and(|left| left >= 0),
        through: member.filter(|_| others),
        answers: peer.answer == Answer::Member,
        off_since_start: peer.symptoms.off_since_start,
        removed: peer.symptoms.said_removed
            || group.unagreed_removal.as_ref().is_some_and(|held| held.lacks.contains(&peer.id)),
        diagnosis,
        losses: losses.as_deref(),
        may_reset_consumers: responders.may_reset_consumers(peer.id),
    };
    for_peer(cause, &case)
}

fn of_group(cause: CauseKind, context: AdviceContext<'_>) -> Vec<Advice> {
    let AdviceContext { view, group, findings, diagnosis, .. } = context;
    let down = check::of_group(findings, &group.key).iter().filter(|other| other.verdict.is_bad());
    let down = down.filter_map(|other| other.peer.and_then(|id| group.peer(id)));
    let down =
        down.filter(|peer| matches!(peer.answer, Answer::None | Answer::Disabled) && peer.id.is_valid());
    let reported = diagnosis.iter().flat_map(|diagnosis| diagnosis.missing.iter().cloned());
    let missing: BTreeSet<String> = down.map(PeerView::label).chain(reported).collect();
    let (off, missing) = missing.into_iter().partition(|name| is_off(view, group, name));
    let silenced_together = !group.silenced_together().is_empty();
    let may_work_elsewhere = may_work_elsewhere(group);
    let case = GroupCase { missing, off, silenced_together, may_work_elsewhere, diagnosis };
    for_stuck_election(cause, group, &case).unwrap_or_else(|| for_group(cause, &case))
}

/// Whether the group's server with this name reports JetStream as disabled. Such a server may omit its
/// domain, so servers without a domain are searched too.
fn is_off(view: &ClusterView, group: &GroupView, name: &str) -> bool {
    [&group.domain, &Name::default()].into_iter().any(|domain| {
        let order = |server: &ServerView| (&server.domain, server.name.as_str()).cmp(&(domain, name));
        let first = view.servers.partition_point(|server| order(server).is_lt());
        let mut of_this_name = view.servers[first..].iter().take_while(|server| order(server).is_eq());
        let belongs =
            |server: &ServerView| *domain == group.domain || group.clusters.contains(&server.cluster);
        of_this_name.any(|server| server.part == Part::Disabled && belongs(server))
    })
}

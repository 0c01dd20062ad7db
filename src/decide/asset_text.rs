//! Text about streams and consumers that is shared by the impact report, the checks and `ok-to-stop`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::name::{PeerId, elided};
use crate::base::number::thousands;
use crate::base::text::{join_some, printable};
use crate::observe::replication::{AssetCondition, Difference, ReplicaState};

pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", thousands(count), if count == 1 { "" } else { "s" })
}

/// Returns `2 streams and 1 consumer`; `None` if there are none.
pub(crate) fn describe_asset_counts(streams: u64, consumers: u64) -> Option<String> {
    let kinds = [(streams, "stream"), (consumers, "consumer")].into_iter().filter(|(count, _)| *count > 0);
    kinds.map(|(count, noun)| counted(count, noun)).reduce(|one, other| format!("{one} and {other}"))
}

/// Returns `APP/ORDERS and 2 more` for `count` assets that start with `first`, short enough for a headline.
pub(super) fn some_names(first: &str, count: u64) -> String {
    let more = (count > 1).then(|| format!(" and {} more", thousands(count - 1)));
    elided(first, 48) + &more.unwrap_or_default()
}

/// Returns the state of the replica on a server as a sentence.
pub(super) fn describe_replica(server: &str, state: ReplicaState) -> String {
    let text = match state {
        ReplicaState::InSync => "is current",
        ReplicaState::Offline => "is offline",
        ReplicaState::Missing => "has not created its replica",
        ReplicaState::AccountDisabled => "stopped its replica when the account lost JetStream",
        ReplicaState::NoRaftNode => "is not running a Raft node for it",
        ReplicaState::WriteFailed => "cannot write its replica",
        ReplicaState::Stopped => "has stopped its Raft node for it, possibly after a failed write",
        ReplicaState::Full => "is at its storage limit",
        ReplicaState::Behind => "is behind",
        ReplicaState::Gap => "is missing messages that another replica has",
        ReplicaState::Replaying => "is still catching up with its Raft log",
        ReplicaState::Lagging => "is not keeping up with the leader",
        ReplicaState::Leaderless => return "it has no leader".to_owned(),
    };
    format!("{server} {text}")
}

/// Appends the server's error message, if any, to the description of its replica.
pub(super) fn with_error(text: String, error: Option<&Arc<str>>) -> String {
    text + &error.map(|error| format!(" ({})", printable(error))).unwrap_or_default()
}

/// Returns one sentence for each reason why health checks could not be obtained, naming the affected servers.
pub(crate) fn describe_unchecked(servers: impl Iterator<Item = (String, impl Into<String>)>) -> Vec<String> {
    let mut by_reason = BTreeMap::<String, BTreeSet<String>>::new();
    for (name, why) in servers {
        by_reason.entry(why.into()).or_default().insert(name);
    }
    let text = |(why, names)| format!("cannot check {} for write errors: {why}", join_some(names));
    by_reason.into_iter().map(text).collect()
}

/// Describes the membership problems of a stream or consumer: unassigned replicas, and Raft voters that hold
/// no replica.
pub(super) fn describe_membership(
    members: usize,
    unassigned: usize,
    stale_voters: usize,
) -> impl Iterator<Item = String> {
    let voters = members.saturating_add(stale_voters);
    let missing = (unassigned > 0).then(|| format!("only {members} of its replicas exist"));
    let stale =
        (stale_voters > 0).then(|| format!("its Raft group has {voters} voters for {members} replicas"));
    missing.into_iter().chain(stale)
}

/// Returns what is wrong with a stream or consumer besides offline servers; `None` if nothing is.
pub(super) fn describe_condition(
    condition: &AssetCondition,
    members: usize,
    label: impl Fn(PeerId) -> String,
) -> Option<String> {
    let leader = condition.leaderless.then(|| describe_replica("", ReplicaState::Leaderless));
    let flaws = condition
        .flaws
        .iter()
        .map(|(peer, state)| with_error(describe_replica(&label(*peer), *state), condition.errors.get(peer)));
    let mut parts: Vec<String> = flaws.collect();
    parts.sort();
    let reused = |until| format!("its replicas hold different messages up to sequence {}", thousands(until));
    parts.extend(condition.reused_until.map(reused));
    parts.extend(describe_membership(members, condition.unassigned, condition.stale_voters));
    leader.into_iter().chain(parts).reduce(|all, part| all + "; " + &part)
}

/// Describes how the replicas of a stream differ and what that may mean, as part of a sentence.
pub(crate) fn describe_difference(difference: Difference) -> String {
    let (messages, meaning) = match difference {
        Difference::InQueue(messages) => (messages, "one may have kept messages that no consumer needs"),
        Difference::UnderLimits(messages) => (messages, "one may have kept deleted or expired messages"),
        Difference::Unclear => {
            return "its message counts change too fast to rule out a few missing messages".to_owned();
        }
    };
    format!(
        "its replicas differ by {}, so {meaning}, or another may be missing some",
        counted(messages, "message")
    )
}

//! Says how many servers responded, how many peers are online, and how many more may fail.

use std::collections::BTreeSet;

use crate::base::code;
use crate::base::number::thousands;
use crate::base::text::join_some;
use crate::decide::check::unreachable::may_work_elsewhere;
use crate::decide::check::{self, Finding, Impact};
use crate::observe::view::{Answer, EpochFacts, GroupView, PeerView};

/// If there are more groups than this, summaries give totals and name only the worst groups.
pub(crate) const GROUPS_NAMED_MAX: usize = 4;
/// How many of the worst groups a summary names when there are too many groups to name them all.
pub(crate) const WORST_NAMED_MAX: usize = 3;

/// Returns totals such as `1,112 groups, 9,999 of 10,001 servers responded`.
pub(crate) fn sums(groups: usize, epoch: &EpochFacts) -> String {
    let number = |number: usize| thousands(number as u64);
    format!(
        "{} groups, {} of {} servers responded",
        number(groups),
        number(epoch.heard),
        number(epoch.expected)
    )
}

/// Explains why there is no complete peer list from which to count the online peers.
pub(crate) fn without_a_list(group: &GroupView) -> String {
    if group.authority.is_some() {
        return "the leader's peer list is incomplete".to_owned();
    }
    if !group.claimants.is_empty() {
        let names: Vec<String> = group.claimants.iter().take(3).map(ToString::to_string).collect();
        return format!("several peers claim to be the leader ({})", names.join(", "));
    }
    match &group.unreadable_leader {
        Some(leader) => format!("the leader {leader} sent an unreadable response"),
        None if group.followed => {
            let named: BTreeSet<String> =
                group.named_leaders.values().flatten().map(ToString::to_string).collect();
            let leader = group.silent_leader.and_then(|leader| group.peer(leader));
            let is_off = leader.is_some_and(|leader| leader.answer == Answer::Disabled);
            let state = if is_off { "has JetStream disabled" } else { "is unreachable from metawatch" };
            format!("the leader {} {state}", join_some(named))
        }
        None => "no leader".to_owned(),
    }
}

/// The numbers of a group's peers, for use in text.
#[derive(Clone, Copy)]
pub(crate) struct PeerCounts {
    pub(crate) impact: Impact,
    /// Whether META_107 reports a write error or another broken replica. One failure can then cost a quorum,
    /// however many peers are online.
    pub(crate) has_broken_replicas: bool,
}

impl PeerCounts {
    pub(crate) fn new(group: &GroupView, impact: Impact, findings: &[Finding]) -> Self {
        let is_broken = |finding: &Finding| !finding.verdict.is_well() && finding.check == code::META_107;
        Self { impact, has_broken_replicas: check::of_group(findings, &group.key).iter().any(is_broken) }
    }

    /// Like [`peers_online`], but doesn't say that a group with broken replicas can tolerate a failure.
    pub(crate) fn describe(self, group: &GroupView) -> String {
        let Self { impact, has_broken_replicas } = self;
        if has_broken_replicas && impact.failures_left > Some(0) && !counts_silent_peer(group, impact) {
            return peers_online_briefly(group, impact);
        }
        peers_online(group, impact)
    }
}

/// Returns text such as `2 of 3 peers online, one more failure would take down the JetStream API`.
pub(crate) fn peers_online(group: &GroupView, impact: Impact) -> String {
    if impact.failures_left > Some(0) && counts_silent_peer(group, impact) {
        return format!("{}, but only {} responding", peers_online_briefly(group, impact), group.answering);
    }
    peers_online_as_listed(group, impact)
}

/// Like [`peers_online`], but ignores whether the online peers respond, for input in which some were not polled.
pub(crate) fn peers_online_as_listed(group: &GroupView, impact: Impact) -> String {
    let (first, rest) = numbers(group, impact);
    rest.map_or_else(|| first.clone(), |rest| format!("{first}, {rest}"))
}

/// Returns the first clause of [`peers_online`], such as `2 of 3 peers online`.
pub(crate) fn peers_online_briefly(group: &GroupView, impact: Impact) -> String {
    numbers(group, impact).0
}

/// Returns how many peers are online or, if the leader's peer list can't be relied on, how many respond.
pub(super) fn peers_in_summary(group: &GroupView, impact: Impact) -> Option<String> {
    let size = group.size?;
    if group.answering == 0 {
        return impact.last_online.map(|online| format!("{online} of {size} peers online at the last count"));
    }
    let Some((online, left)) = impact.online.zip(impact.failures_left) else {
        return peers_responding(group);
    };
    let is_only_suspected = left.saturating_add_unsigned(impact.suspected) >= 0;
    match left {
        0.. => Some(format!("{online} of {size} peers online")),
        _ if !group.quorum_gone()
            || is_only_suspected
            || may_work_elsewhere(group)
            || group.peers.iter().any(PeerView::contradicts_its_flag) =>
        {
            peers_responding(group)
        }
        _ => Some(format!("{online} of {size} peers online, quorum lost")),
    }
}

pub(super) fn peers_responding(group: &GroupView) -> Option<String> {
    Some(format!("{} of {} peers responding", group.answering, group.size?))
}

fn numbers(group: &GroupView, impact: Impact) -> (String, Option<String>) {
    let size = group.size.map_or_else(|| "?".to_owned(), |size| size.to_string());
    let online_of = |online| format!("{online} of {size} peers online");
    if let Some(online) = impact.last_online.filter(|_| group.answering == 0) {
        return (online_of(online), Some("at the last count".to_owned()));
    }
    if group.answering == 0 && !group.outsiders.is_empty() {
        let rest = format!("but {} unlisted servers are", group.outsiders.len());
        return (format!("0 of {size} peers responding"), Some(rest));
    }
    if group.answering == 0 {
        let how = if group.heard { " as part of the group" } else { "" };
        return (format!("none of {size} peers responded{how}"), None);
    }
    let (Some(online), Some(failures_left)) = (impact.online, impact.failures_left) else {
        let quorum = group.quorum.map_or_default(|quorum| format!(", quorum {quorum}"));
        let rest = format!("{} of {size} peers responding{quorum}", group.answering);
        return (without_a_list(group), Some(rest));
    };
    let (online, quorum) = (online_of(online), group.quorum.unwrap_or_default());
    if group.peers.iter().any(PeerView::contradicts_its_flag) {
        return (online, Some(format!("quorum {quorum}")));
    }
    if failures_left < 0 && !group.quorum_gone() {
        let rest = format!("{} responding, quorum {quorum}", group.answering);
        return (format!("{online} according to the leader"), Some(rest));
    }
    if failures_left < 0
        && i64::try_from(impact.suspected).is_ok_and(|suspected| failures_left + suspected >= 0)
    {
        return (format!("at least {online}"), Some(format!("quorum {quorum}")));
    }
    let left = match failures_left {
        ..0 => format!("below the quorum of {quorum}, so the JetStream API is down"),
        left => failures_survived(left),
    };
    (online, Some(left))
}

/// Whether the online peers include one that has missed the last poll. Its disk may be hung, so the group may
/// tolerate fewer failures than the count suggests.
fn counts_silent_peer(group: &GroupView, impact: Impact) -> bool {
    impact.online > Some(group.answering)
        && group.peers.iter().any(|peer| peer.online && peer.symptoms.silence.is_some())
}

/// Describes how many more peer failures the group can survive.
pub(crate) fn failures_survived(failures_left: i64) -> String {
    match failures_left {
        ..=0 => "one more failure would take down the JetStream API".to_owned(),
        1 => "can tolerate 1 failure".to_owned(),
        left => format!("can tolerate {left} failures"),
    }
}

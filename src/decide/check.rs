//! The checks, which evaluate the view of each meta group and its peers.
//!
//! Each check has one file, one entry in [`CHECKS`] and one test scenario. It looks at one group at a time.
//! Its result for a peer or a group in one poll (*epoch*) is a *finding*, which has one of five verdicts;
//! only [`Verdict::Clear`] and [`Verdict::Gone`] are evidence that a problem is over.

mod announced;
pub(crate) mod attribution;
pub(crate) mod clusters;
mod finding;
mod headline;
mod level;
mod meta_001;
mod meta_002;
mod meta_003;
mod meta_004;
mod meta_005;
mod meta_006;
mod meta_007;
mod meta_008;
mod meta_101;
mod meta_102;
mod meta_103;
mod meta_104;
mod meta_105;
mod meta_106;
mod meta_107;
mod meta_108;
mod meta_109;
mod meta_110;
mod meta_111;
mod probable_cause;
pub(crate) mod removal;
mod returning;
mod server_002;
mod server_008;
mod server_017;
mod server_019;
mod site;
pub(crate) mod source;
mod supercluster;
pub(crate) mod unreachable;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::name::{Name, PeerId};
use crate::base::rules::Rules;
use crate::base::stamp::Stamp;
use crate::message::{CauseKind, Severity};
use crate::observe::gate_reports::LastGateReports;
use crate::observe::inventory::{Inventories, TaskHealth};
use crate::observe::view::{Answer, ClusterView, GroupView, History, PeerView};

use announced::keep_announced;
pub(crate) use finding::{Finding, PlannedStop, Problem};
pub(crate) use headline::offline;
pub(crate) use meta_006::{conclude_early, is_quorum_still_lost};
pub(crate) use meta_107::broken_assets;
pub(crate) use meta_109::lost_messages;
pub(crate) use probable_cause::ProbableCause;
pub(crate) use site::Site;

/// A check, as a row of the table [`CHECKS`].
#[derive(Debug)]
pub(crate) struct Check {
    /// The check's code, such as `META_001`.
    pub(crate) code: &'static str,
    pub(crate) title: &'static str,
    /// The kind of problem that the check looks for.
    pub(crate) category: &'static str,
    /// How severe a fault is.
    pub(crate) severity: Severity,
    /// The last token of the `type` field in this check's events, such as `offline_replica`.
    pub(crate) event: &'static str,
    /// Whether the check is enabled by default. The default checks cover whether the group can work, and
    /// conditions that can become critical. During a normal rolling restart or upgrade, only META_001 reports
    /// anything.
    pub(crate) usual: bool,
    /// Whether the check is about membership (online peers and quorum) or another condition, such as storage
    /// use.
    pub(crate) about: Subject,
    /// The text to show for a healthy result; `{}` stands for the peer or the group.
    pub(crate) well: &'static str,
    /// Evaluates one group, and appends to the findings of the checks that ran before.
    pub(crate) run: fn(&Self, &GroupView, &Context<'_>, &mut Vec<Finding>),
}

/// What the findings of a check are about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// Which peers are online, and whether the group can work. These findings are shown with the group's peer
    /// counts.
    Membership,
    /// Any other condition of a peer or group, such as storage use. These findings supply their own headline.
    Condition,
}

/// All checks, in the order in which they run: those of [`Subject::Membership`] come first.
pub(crate) const CHECKS: &[Check] = &[
    meta_001::CHECK,
    meta_002::CHECK,
    meta_006::CHECK,
    meta_101::CHECK,
    meta_003::CHECK,
    meta_004::CHECK,
    meta_005::CHECK,
    meta_007::CHECK,
    meta_008::CHECK,
    meta_102::CHECK,
    meta_103::CHECK,
    meta_104::CHECK,
    meta_105::CHECK,
    meta_106::CHECK,
    meta_107::CHECK,
    meta_108::CHECK,
    meta_109::CHECK,
    meta_110::CHECK,
    meta_111::CHECK,
    server_002::CHECK,
    server_008::CHECK,
    server_017::CHECK,
    server_019::CHECK,
];

/// Returns the checks that run under these rules.
pub(crate) fn chosen(rules: &Rules) -> Vec<&'static Check> {
    CHECKS.iter().filter(|check| check.is_chosen(rules)).collect()
}

/// Returns the check with this code.
pub(crate) fn by_code(code: &str) -> Option<&'static Check> {
    CHECKS.iter().find(|check| check.code == code)
}

impl Check {
    /// Whether the check is enabled under these rules. META_001 always is.
    pub(crate) fn is_chosen(&self, rules: &Rules) -> bool {
        let chosen = rules.checks.as_ref().map_or(self.usual, |checks| checks.contains(self.code));
        chosen || self.code == meta_001::CHECK.code
    }
}

/// The result of a check, from the latest poll and what is remembered of earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// There is positive evidence that the peer or group is healthy.
    Clear,
    /// The peer has been removed, as the leader's complete peer list has shown in two polls.
    Gone,
    /// There is not enough evidence either way. The alert, if there is one, keeps its state.
    Unknown,
    /// There is evidence of a fault, but not enough to confirm it.
    Suspect,
    /// The fault is confirmed.
    Fault,
}

impl Verdict {
    /// Whether the verdict is healthy: `Clear` or `Gone`.
    pub(crate) fn is_well(self) -> bool {
        matches!(self, Self::Clear | Self::Gone)
    }

    /// Whether there is evidence of a problem.
    pub(crate) fn is_bad(self) -> bool {
        matches!(self, Self::Suspect | Self::Fault)
    }
}

/// Prints the name that is used in JSON.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A kind of evidence against a peer or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Witness {
    /// The leader's peer list flags the peer as offline.
    Flag,
    /// The leader lost contact with the peer. Less time is enough if the peer is also silent or has JetStream
    /// disabled.
    Contact,
    /// The peer has missed epochs in which others of its group responded.
    Silence,
    /// The peer is silent, and no server of its cluster has a route to it any more. If its whole cluster is
    /// silent, this means that no other cluster has a gateway connection to that cluster.
    Disconnected,
    /// The peer responds with JetStream disabled although it is listed.
    Disabled,
    /// The peer announced its stop.
    Announced,
    /// No leader provides a peer list, and at least half of the other peers' lists flag the peer offline.
    Hearsay,
    /// The peer responds and follows the leader, but is missing from the leader's complete peer list.
    Unlisted,
    /// The peer is silent and is the leader, and its followers receive nothing from it.
    Standstill,
    /// The peer has JetStream disabled and reported that its storage is full.
    OutOfStorage,
    /// The group has no leader.
    Leaderless,
    /// Fewer peers are online than the quorum.
    Short,
    /// Peers name different leaders.
    Disagreement,
    /// The group is unreachable: none of its peers responds, while other servers do.
    Unheard,
}

/// Prints the name that is used in events.
impl fmt::Display for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Everything that a check can read besides the meta group that it evaluates.
pub(crate) struct Context<'a> {
    /// The thresholds.
    pub(crate) rules: &'a Rules,
    /// When the epoch opened.
    pub(crate) opened: Stamp,
    /// When the epoch ended. Checks use this as the current time.
    pub(crate) now: Stamp,
    /// Looks up the cause that a finding's alert has published, if any.
    announced: &'a dyn Fn(&Finding) -> Option<CauseKind>,
    /// Returns whether a finding has an open alert.
    open: &'a dyn Fn(&Finding) -> bool,
    /// What earlier polls showed about the servers, such as their restarts and routes.
    history: &'a History,
    /// The streams and consumers of each group.
    inventories: &'a Inventories,
    /// The inventories that a CLI command collected. The command has confirmed each broken stream or consumer
    /// with a second check, so the checks need not wait for the fault to persist.
    pub(crate) confirmed_inventories: Option<&'a Inventories>,
    /// Where the replies come from.
    pub(crate) source: &'a source::Source,
    /// Whether findings may name accounts, streams and consumers.
    pub(crate) names_assets: bool,
    /// The latest results that `ok-to-stop --any` has reported to this watcher.
    pub(crate) gate_reports: Option<&'a LastGateReports>,
    /// The outcomes of the watcher's recent attempts to connect and to refresh its inventory of streams.
    pub(crate) task_health: Option<&'a TaskHealth>,
    chosen: Vec<&'static Check>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        view: &ClusterView,
        rules: &'a Rules,
        announced: &'a dyn Fn(&Finding) -> Option<CauseKind>,
        open: &'a dyn Fn(&Finding) -> bool,
        history: &'a History,
        inventories: &'a Inventories,
    ) -> Self {
        let (opened, now) = (view.epoch.opened, view.epoch.closed);
        Self {
            rules,
            opened,
            now,
            announced,
            open,
            history,
            inventories,
            confirmed_inventories: None,
            source: &source::Source::Polls,
            names_assets: false,
            gate_reports: None,
            task_health: None,
            chosen: chosen(rules),
        }
    }

    /// Runs the enabled checks on a group. An open alert keeps its published cause if the current evidence
    /// allows only a vaguer guess.
    pub(crate) fn judge(&self, group: &GroupView) -> Vec<Finding> {
        let mut found = Vec::with_capacity(group.peers.len() * 4 + self.chosen.len());
        for check in &self.chosen {
            (check.run)(check, group, self, &mut found);
        }
        keep_announced(&mut found, group, self);
        // If the followers were not queried, their silence doesn't suggest a partition.
        if !self.source.has_only_leaders() {
            unreachable::reword(&mut found, group);
            supercluster::attribute(&mut found, group, self);
        }
        found
    }

    /// Whether this finding has an open alert. Checks use this for hysteresis, and to keep an alert unchanged
    /// while data is missing.
    pub(crate) fn is_open(&self, finding: &Finding) -> bool {
        (self.open)(finding)
    }

    /// Whether a finding can open, change or resolve an alert. Only such a finding needs its details.
    pub(crate) fn concerns_alert(&self, finding: &Finding) -> bool {
        finding.verdict.is_bad() || self.is_open(finding)
    }
}

/// Returns the findings about one group. `findings` must be ordered by group key.
pub(crate) fn of_group<'a>(findings: &'a [Finding], group: &Name) -> &'a [Finding] {
    let start = findings.partition_point(|finding| finding.group < *group);
    let count = findings[start..].partition_point(|finding| finding.group == *group);
    &findings[start..start + count]
}

/// META_104, which needs route information even from healthy servers.
pub(crate) const ROUTE_MISSING: &Check = &meta_104::CHECK;

/// META_107, which reports streams that are broken on running servers.
pub(crate) const ASSETS_BROKEN: &Check = &meta_107::CHECK;
pub(crate) const MESSAGES_LOST: &Check = &meta_109::CHECK;

/// Returns the position in `findings` of the first finding about this group that matches the predicate `is`.
pub(crate) fn position(findings: &[Finding], group: &Name, is: impl Fn(&Finding) -> bool) -> Option<usize> {
    let start = findings.partition_point(|finding| finding.group < *group);
    let within = of_group(findings, group).iter().position(is)?;
    Some(start + within)
}

/// Returns the finding of a check about a peer, or about the whole group. `found` has the findings of one group.
pub(crate) fn find<'a>(found: &'a [Finding], check: &str, peer: Option<PeerId>) -> Option<&'a Finding> {
    let is_wanted = |finding: &&Finding| finding.peer == peer && finding.check == check;
    // The findings of META_001 come first and are ordered by peer, and most alerts of a large group are theirs.
    let likely = found.partition_point(|it| it.check == meta_001::CHECK.code && it.peer < peer);
    found.get(likely).filter(is_wanted).or_else(|| found.iter().find(is_wanted))
}

/// Returns the findings that show whether a peer is offline, one per peer.
pub(crate) fn peers_of(findings: &[Finding]) -> impl Iterator<Item = &Finding> {
    findings.iter().filter(|finding| finding.check == meta_001::CHECK.code && finding.peer.is_some())
}

/// Returns the groups whose offline peers may only be cut off, and still serve clients in their own cluster.
pub(crate) fn groups_with_local_impact(findings: &[Finding]) -> BTreeSet<Name> {
    findings.iter().filter(|it| it.problem.is_impact_local).map(|it| it.group.clone()).collect()
}

/// Returns each group with its findings. Both are in the same order, so one pass is enough.
pub(crate) fn by_group<'a, 'f>(
    view: &'a ClusterView,
    findings: &'f [Finding],
) -> impl Iterator<Item = (&'a GroupView, &'f [Finding])> {
    let mut rest = findings;
    view.groups.iter().map(move |group| {
        let others = rest.iter().take_while(|finding| finding.group < group.key).count();
        let own = rest[others..].iter().take_while(|finding| finding.group == group.key).count();
        let found = &rest[others..others + own];
        rest = &rest[others + own..];
        (group, found)
    })
}

/// Returns the groups with a problem or an unknown state, the worst first. A fault comes before a suspicion.
/// Among equals, a problem of the whole group (such as a lost quorum) comes before one of a peer, and then
/// the group that can tolerate the fewest further failures.
pub(crate) fn unhealthy_groups<'a>(view: &'a ClusterView, findings: &[Finding]) -> Vec<&'a GroupView> {
    let badness = |finding: &Finding| match finding.verdict {
        Verdict::Fault if finding.severity == Severity::Critical => 4,
        Verdict::Fault => 3,
        Verdict::Suspect => 2,
        Verdict::Unknown => 1,
        Verdict::Clear | Verdict::Gone => 0,
    };
    let mut unhealthy: Vec<(_, &GroupView)> = Vec::new();
    for (group, found) in by_group(view, findings) {
        let worst = found.iter().map(badness).max().unwrap_or(1);
        if worst > 0 {
            let whole = |finding: &Finding| finding.peer.is_none() && finding.about() == Subject::Membership;
            let whole = found.iter().any(|finding| badness(finding) == worst && whole(finding));
            let left = impact(group, found).failures_left.unwrap_or(i64::MAX);
            unhealthy.push(((Reverse(worst), !whole, left), group));
        }
    }
    unhealthy.sort_by_key(|(key, _)| *key);
    unhealthy.into_iter().map(|(_, group)| group).collect()
}

/// How many peers of a group are online, and how many more may fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Impact {
    /// How many peers are online; `None` if there is no complete peer list to count them from.
    pub(crate) online: Option<u64>,
    /// How many more peers may fail before the quorum is lost: 0 means none, negative that it is lost or
    /// depends on stuck peers.
    pub(crate) failures_left: Option<i64>,
    /// The last known number of online peers, if this epoch doesn't show the current number.
    pub(crate) last_online: Option<u64>,
    /// How many of the peers that are not counted as online are only suspected to be gone.
    pub(crate) suspected: u64,
}

impl Impact {
    /// Returns how many more peers may fail if this many are online.
    pub(crate) fn failures_left(group: &GroupView, online: Option<u64>) -> Option<i64> {
        let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        online.zip(group.quorum).map(|(online, quorum)| signed(online) - signed(quorum))
    }
}

/// Counts the online peers of a group. It starts from the leader's peer list, and subtracts the peers that
/// the findings already consider lost. This keeps the counts consistent with the findings.
pub(crate) fn impact(group: &GroupView, findings: &[Finding]) -> Impact {
    let lost: BTreeMap<PeerId, Verdict> = peers_of(of_group(findings, &group.key))
        .filter_map(|finding| Some((finding.peer?, finding)))
        .filter(|(id, finding)| finding.verdict.is_bad() && is_lost(finding, group.peer(*id)))
        // A stuck peer may still vote, so it doesn't prove that the quorum is lost.
        .map(|(id, finding)| (id, if finding.is_stuck() { Verdict::Suspect } else { finding.verdict }))
        .collect();
    let listed = group.peers.iter().filter(|peer| peer.online && !lost.contains_key(&peer.id));
    let online = group.online.map(|_| listed.count() as u64);
    let suspected = |peer: &&PeerView| {
        peer.online && lost.get(&peer.id).is_some_and(|verdict| *verdict == Verdict::Suspect)
    };
    let last = group.last_online.as_ref().filter(|_| group.online.is_none());
    Impact {
        online,
        failures_left: Impact::failures_left(group, online),
        last_online: last.map(|last| last.iter().filter(|id| !lost.contains_key(id)).count() as u64),
        suspected: group.peers.iter().filter(suspected).count() as u64,
    }
}

/// Whether this META_001 finding excludes the peer from the online count, even if the leader lists it as
/// online.
fn is_lost(finding: &Finding, peer: Option<&PeerView>) -> bool {
    let Some(peer) = peer else { return false };
    match finding.verdict {
        Verdict::Fault => !peer.contradicts_its_flag(),
        // A suspected peer counts as lost if it announced its stop, responds with JetStream disabled, or is
        // silent without any other sign of life.
        Verdict::Suspect => {
            let has = |witness| finding.problem.witnesses.contains(&witness);
            let silent = has(Witness::Silence) && !peer.has_other_sign_of_life();
            has(Witness::Disabled) || (has(Witness::Announced) && peer.answer == Answer::None) || silent
        }
        Verdict::Clear | Verdict::Gone | Verdict::Unknown => false,
    }
}

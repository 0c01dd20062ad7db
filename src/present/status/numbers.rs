//! The numbers of a watcher and its system, for metrics ([`super::metrics`]).
//!
//! [`Numbers`] is created after each epoch, and its size is bounded: groups and peers with problems come
//! first, and what is left out is counted. **Invariant:** a watcher that does not collect epochs reports
//! nothing about the system.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::build::{self, StatusContext};
use super::{Counts, PublishingStatus, Totals};
use crate::alert::{AlertTable, Identity, State};
use crate::check::{self, CHECKS, Finding, Severity, Subject, Verdict};
use crate::event::Monitor;
use crate::name::{Name, PeerId};
use crate::pipeline::Step;
use crate::report::Status;
use crate::report::numbers::{CheckNumbers, GroupNumbers, PeerNumbers};
use crate::stamp::Stamp;
use crate::view::{ClusterView, GroupView};

/// How many groups have series of their own.
pub const GROUPS_MAX: usize = 200;
/// How many peers, in all groups together, have series of their own.
pub const PEERS_MAX: usize = 2_000;

/// The numbers of a watcher and of what it sees.
#[derive(Clone, Debug)]
pub struct Numbers {
    /// The identity of the watcher ...
    pub monitor: Monitor,
    /// ... and when it started.
    pub since: Stamp,
    /// The id of the system, once known.
    pub system: Option<String>,
    /// The configured time between two epochs.
    pub interval: Duration,
    /// Its role among the watchers: one of [`ROLES`].
    pub role: &'static str,
    /// The totals over all epochs.
    pub totals: Totals,
    /// The total duration of all epochs.
    pub epochs_took: Duration,
    /// When the last complete epoch ended.
    pub complete: Option<Stamp>,
    /// How often the connection was re-established after a loss.
    pub reconnects: u64,
    /// What it publishes.
    pub publishing: PublishingStatus,
    /// What was lost besides alert events, by kind. All kinds are included.
    pub losses: Vec<(&'static str, u64)>,
    /// The results of its last epoch; `None` before the first, and for a watcher that does not collect.
    pub seen: Option<Seen>,
}

/// The roles of a watcher: all values of [`PublishingStatus::role`].
pub const ROLES: [&str; 5] = ["active", "standby", "reserve", "taking_over", "joining"];

/// The results of an epoch in numbers.
#[derive(Clone, Debug)]
pub struct Seen {
    /// The overall verdict.
    pub status: Status,
    /// The total counts, including what has no series.
    pub counts: Counts,
    /// How many servers answered the epoch.
    pub heard: u64,
    /// How many servers should have answered.
    pub expected: u64,
    /// How long it took.
    pub took: Duration,
    /// When it ended.
    pub closed: Stamp,
    /// The number of open incidents by check, severity and state. All possible combinations are included.
    pub incidents: Vec<(&'static str, Severity, State, u64)>,
    /// The groups, ordered by name.
    pub groups: Vec<GroupSeries>,
    /// The results of the checks for the groups.
    pub checks: Vec<CheckNumbers>,
    /// The peers, ordered by group and id.
    pub peers: Vec<PeerNumbers>,
    /// How many groups are left out.
    pub groups_left_out: u64,
    /// How many peers are left out, including those of groups that are left out.
    pub peers_left_out: u64,
}

/// The numbers of a group.
#[derive(Clone, Debug)]
pub struct GroupSeries {
    /// The numbers that events and reports carry.
    pub numbers: GroupNumbers,
    /// The worst status of the group and its peers.
    pub status: Status,
    /// How often its leader has changed.
    pub leader_changes: u64,
}

impl Seen {
    /// Returns the numbers of an epoch.
    pub fn new(step: &Step, leaders: &LeaderChanges, context: &StatusContext<'_>) -> Self {
        let alerts = context.alerts;
        let Step { view, findings, .. } = step;
        let statuses = build::group_statuses(step, alerts);
        let verdicts = Verdicts::new(alerts);
        let of_peers = |wanted: Verdict| {
            check::peers_of(findings).filter(|finding| verdicts.of(finding) == wanted).count() as u64
        };
        let counts = Counts {
            offline: of_peers(Verdict::Fault),
            suspected: of_peers(Verdict::Suspect),
            ..build::counts(step, &statuses, alerts)
        };
        let mut order: Vec<(Status, &GroupView)> = statuses.into_iter().zip(&view.groups).collect();
        order.sort_by_key(|(status, _)| Reverse(*status));
        order.truncate(GROUPS_MAX);
        let mut peers = peers(&order, findings, &verdicts);
        peers.sort_by(|one, other| (&one.group, &one.id).cmp(&(&other.group, &other.id)));
        let mut groups = Vec::with_capacity(order.len());
        let mut checks = Vec::new();
        order.sort_by_key(|(_, group)| &group.key);
        for (status, group) in order {
            let found = check::of_group(findings, &group.key);
            let numbers =
                GroupNumbers::new(group, check::impact(group, found), found, |finding| verdicts.of(finding));
            checks.extend(CheckNumbers::of_group(group, found, &step.checks, |finding| verdicts.of(finding)));
            groups.push(GroupSeries { numbers, status, leader_changes: leaders.of(&group.key) });
        }
        let all_peers = check::peers_of(findings).filter(|finding| finding.verdict != Verdict::Gone).count();
        Self {
            status: build::overall(step, alerts),
            counts,
            heard: view.epoch.heard as u64,
            expected: view.epoch.expected as u64,
            took: view.epoch.closed.since(view.epoch.opened),
            closed: view.epoch.closed,
            incidents: incidents(alerts),
            groups_left_out: (view.groups.len() - groups.len()) as u64,
            peers_left_out: all_peers.saturating_sub(peers.len()) as u64,
            groups,
            checks,
            peers,
        }
    }
}

/// Returns the peers that get series: in each group, those with problems first.
fn peers(order: &[(Status, &GroupView)], findings: &[Finding], verdicts: &Verdicts<'_>) -> Vec<PeerNumbers> {
    let mut shown = Vec::new();
    for (_, group) in order {
        let of_peers = check::peers_of(check::of_group(findings, &group.key));
        let mut of_group: Vec<(Verdict, &Finding)> =
            of_peers.map(|finding| (verdicts.of(finding), finding)).collect();
        of_group.retain(|(verdict, _)| *verdict != Verdict::Gone);
        // The verdicts are ordered from good to fault.
        of_group.sort_by_key(|(verdict, finding)| (Reverse(*verdict), finding.peer));
        let room = PEERS_MAX - shown.len();
        let numbers = of_group.into_iter().take(room).filter_map(|(verdict, finding)| {
            Some(PeerNumbers::new(group, group.peer(finding.peer?)?, verdict))
        });
        shown.extend(numbers);
    }
    shown
}

fn incidents(alerts: &AlertTable) -> Vec<(&'static str, Severity, State, u64)> {
    let mut counts: BTreeMap<(&'static str, Severity, State), u64> = BTreeMap::new();
    for check in CHECKS {
        counts.insert((check.code, check.severity, State::Firing), 0);
        if check.about == Subject::Condition {
            counts.insert((check.code, Severity::Critical, State::Firing), 0);
        }
        if check.about == Subject::Membership {
            // An incident that has never fired is a warning, whatever the check.
            counts.insert((check.code, Severity::Warning, State::Suspected), 0);
        }
    }
    for alert in alerts.active() {
        *counts.entry((alert.identity.check, alert.severity(), alert.state)).or_default() += 1;
    }
    counts.into_iter().map(|((check, severity, state), count)| (check, severity, state, count)).collect()
}

/// Returns verdicts that take open incidents into account: a known fault holds until there is evidence
/// against it.
struct Verdicts<'a> {
    open: BTreeMap<&'a Identity, State>,
}

impl<'a> Verdicts<'a> {
    fn new(alerts: &'a AlertTable) -> Self {
        Self { open: alerts.active().map(|alert| (&alert.identity, alert.state)).collect() }
    }

    fn of(&self, finding: &Finding) -> Verdict {
        if self.open.is_empty() {
            return finding.verdict;
        }
        match (finding.verdict, self.open.get(&Identity::of(finding))) {
            (Verdict::Unknown | Verdict::Suspect, Some(State::Firing)) => Verdict::Fault,
            (Verdict::Unknown, Some(State::Suspected)) => Verdict::Suspect,
            (verdict, _) => verdict,
        }
    }
}

/// Counts how often the leader of each group has changed. A time without a leader does not count as a change.
#[derive(Clone, Debug, Default)]
pub struct LeaderChanges {
    last: BTreeMap<Name, (PeerId, u64)>,
}

impl LeaderChanges {
    /// Handles the result of an epoch. Groups that have disappeared are forgotten.
    pub fn take(&mut self, view: &ClusterView) {
        if !view.epoch.informative {
            return;
        }
        let shown: BTreeSet<&Name> = view.groups.iter().map(|group| &group.key).collect();
        self.last.retain(|key, _| shown.contains(key));
        for group in &view.groups {
            let Some(authority) = &group.authority else { continue };
            let (leader, changes) = self.last.entry(group.key.clone()).or_insert((authority.peer, 0));
            if *leader != authority.peer {
                (*leader, *changes) = (authority.peer, changes.saturating_add(1));
            }
        }
    }

    fn of(&self, group: &Name) -> u64 {
        self.last.get(group).map_or(0, |(_, changes)| *changes)
    }
}

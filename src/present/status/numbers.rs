//! The values behind a watcher's [`super::metrics`].
//!
//! [`Numbers`] is built after each epoch, and its size is bounded: unhealthy groups and peers come first, and
//! omitted ones are counted.
//!
//! **Invariant:** a watcher that doesn't poll exports no metrics about the system.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Counts, PublishingStatus, Totals};
use crate::base::code;
use crate::base::name::Name;
use crate::base::stamp::Stamp;
use crate::decide::alert::Alert;
use crate::decide::check::{self, CHECKS, Subject, Verdict};
use crate::message::{Monitor, Severity, State};
use crate::observe::view::{ClusterView, EpochFacts};
use crate::pipeline::Step;
use crate::present::assessment::{Assessment, Status};
use crate::present::report::numbers::{GroupNumbers, PeerNumbers};

/// The maximum number of groups that get their own series.
pub(crate) const GROUPS_MAX: usize = 200;
/// The maximum number of peers, across all groups, that get their own series.
pub(crate) const PEERS_MAX: usize = 2_000;

/// The metric values of a watcher and the system that it monitors.
#[derive(Clone, Debug)]
pub(crate) struct Numbers {
    pub(crate) monitor: Monitor,
    pub(crate) since: Stamp,
    /// The id of the system, once known.
    pub(crate) system: Option<String>,
    /// The configured time between two epochs.
    pub(crate) interval: Duration,
    /// The counts of polls and replies since the watcher started.
    pub(crate) totals: Totals,
    /// The total duration of all epochs.
    pub(crate) epochs_took: Duration,
    /// The end time of the last poll that finished normally with usable data.
    pub(crate) complete: Option<Stamp>,
    /// How often the NATS connection that polls the servers has reconnected.
    pub(crate) reconnects: u64,
    /// The statistics about publishing alert events.
    pub(crate) publishing: PublishingStatus,
    /// Counts of dropped data other than alert events, by kind. Kinds with a count of zero are included.
    pub(crate) losses: Vec<(&'static str, u64)>,
    /// The results of the last epoch; `None` before the first epoch, and for a watcher that doesn't poll.
    pub(crate) seen: Option<Seen>,
}

/// The roles of a watcher: all values of [`PublishingStatus::role`].
pub(crate) const ROLES: [&str; 5] = ["active", "standby", "reserve", "taking_over", "joining"];

/// The metric values from one epoch.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) status: Status,
    /// The total counts, including groups and peers without their own series.
    pub(crate) counts: Counts,
    pub(crate) epoch: EpochFacts,
    /// The number of open incidents by check, severity and state. All possible combinations are included.
    pub(crate) incidents: BTreeMap<(&'static str, Severity, State), u64>,
    /// The groups, ordered by name.
    pub(crate) groups: Vec<GroupNumbers>,
    /// How often the leader of each of the `groups` has changed.
    pub(crate) leader_changes: Vec<u64>,
    /// The peers, ordered by group and id.
    pub(crate) peers: Vec<PeerNumbers>,
    /// The number of groups omitted because of [`GROUPS_MAX`].
    pub(crate) groups_left_out: u64,
    /// The number of peers without their own series, because of [`PEERS_MAX`] or because their group was
    /// omitted.
    pub(crate) peers_left_out: u64,
}

impl Seen {
    pub(crate) fn of(assessment: &Assessment<'_>, leaders: &LeaderChanges) -> Self {
        let step @ Step { view, .. } = assessment.step;
        let mut shown = assessment.ranked();
        shown.truncate(GROUPS_MAX);
        let peers = shown.iter().flat_map(|group| {
            let peers = group
                .peers()
                .into_iter()
                .filter_map(|(peer, assessed)| Some(PeerNumbers::new(group.view, peer, assessed?)));
            peers.filter(|peer| peer.verdict != Verdict::Gone)
        });
        let mut peers: Vec<PeerNumbers> = peers.take(PEERS_MAX).collect();
        peers.sort_by(|one, other| (&one.group, &one.id).cmp(&(&other.group, &other.id)));
        shown.sort_by_key(|group| &group.view.key);
        let all_peers =
            check::peers_of(&step.findings).filter(|finding| finding.verdict != Verdict::Gone).count();
        Self {
            status: assessment.status,
            counts: assessment.counts(),
            epoch: view.epoch.clone(),
            incidents: incidents(&assessment.incidents),
            groups_left_out: (view.groups.len() - shown.len()) as u64,
            peers_left_out: all_peers.saturating_sub(peers.len()) as u64,
            groups: shown.iter().map(|group| GroupNumbers::new(group, assessment, &step.checks)).collect(),
            leader_changes: shown
                .iter()
                .map(|group| leaders.0.get(&group.view.key).copied().unwrap_or(0))
                .collect(),
            peers,
        }
    }
}

fn incidents(open: &[&Alert]) -> BTreeMap<(&'static str, Severity, State), u64> {
    let mut counts = BTreeMap::new();
    for check in CHECKS {
        counts.insert((check.code, check.severity, State::Firing), 0);
        if check.about == Subject::Condition {
            counts.insert((check.code, Severity::Critical, State::Firing), 0);
        }
        if check.code == code::META_001 {
            // META_001 fires as a warning during a planned stop.
            counts.insert((check.code, Severity::Warning, State::Firing), 0);
        }
        if check.about == Subject::Membership {
            // An incident that has never fired is a warning, whatever the check.
            counts.insert((check.code, Severity::Warning, State::Suspected), 0);
        }
    }
    for alert in open {
        *counts.entry((alert.identity.check, alert.severity(), alert.state)).or_default() += 1;
    }
    counts
}

/// Counts how often the leader of each group has changed. A time without a leader does not count as a change.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderChanges(BTreeMap<Name, u64>);

impl LeaderChanges {
    /// Counts the leader changes in an epoch, and forgets groups that have disappeared.
    pub(crate) fn take(&mut self, view: &ClusterView) {
        if !view.epoch.informative {
            return;
        }
        self.0.retain(|key, _| view.group(key).is_some());
        for group in view.groups.iter().filter(|group| !group.leader_changes.is_empty()) {
            let new = group.leader_changes.iter().filter(|change| change.at == view.epoch.closed);
            *self.0.entry(group.key.clone()).or_default() += new.count() as u64;
        }
    }
}

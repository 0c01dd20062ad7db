//! Chooses among several views of the same meta group, so that a healthy report quoted at the end of an email
//! can't hide the outage above it. A *view* or *report* is one server's `/jsz` response, or a pasted table or
//! excerpt that was converted to one.
//!
//! The order in the text means nothing, because an email has its newest part at the top and a chat at the
//! bottom. Only timestamps can make a view outdated. Without them, the worst view is used.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Report;
use crate::input::server_index::{ServerIndex, is_same_server};
use crate::present::assessment::Status;

/// `/jsz` responses that are closer in time than this may come from one pass over all servers, so their
/// timestamps alone don't make the earlier one outdated.
const ONE_ROUND: Duration = Duration::from_mins(1);

/// Drops every `/jsz` response that a newer one supersedes. `reports` must be sorted by time.
pub(super) fn without_outdated<'a>(
    reports: &'a [Report<'a>],
    status: &impl Fn(&Report<'_>) -> Status,
) -> Vec<&'a Report<'a>> {
    let mut newest = BTreeMap::new();
    for report in reports {
        let key = (&report.head.server_id, report.leader(), report.is_leader(), report.time.is_some());
        let kept = newest.entry(key).or_insert(report);
        if kept.time < report.time || (kept.data.get() != report.data.get() && status(kept) <= status(report))
        {
            *kept = report;
        }
    }
    let mut timeline = Timeline::default();
    newest.values().for_each(|report| timeline.add(report));
    let is_outdated = |report: &'a Report<'a>| {
        let mut later = timeline.related(report).filter(|later| later.supersedes(report)).peekable();
        // A leader's unhealthy report is superseded only by a later leader's report, because a follower can't
        // show that a peer has recovered.
        later.peek().is_some()
            && (!report.is_leader() || later.any(|later| later.is_leader()) || status(report) == Status::Ok)
    };
    newest.values().copied().filter(|report| !is_outdated(report)).collect()
}

/// Selects the least healthy of the leaders' `/jsz` reports for each meta group. Several reports are kept if
/// their timestamps show that different servers claimed leadership at the same time.
pub(super) fn worst_of_each_group<'a>(
    mut leaders: Vec<&'a Report<'a>>,
    status: &impl Fn(&Report<'_>) -> Status,
) -> Vec<&'a Report<'a>> {
    leaders.sort_by_cached_key(|report| {
        let offline = report.rows().iter().filter(|row| row.offline).count();
        (status(report), offline, report.time, report.known_domain().is_some())
    });
    let (mut worst, mut all, mut timeless) = (Vec::new(), Groups::default(), Groups::default());
    for report in leaders.into_iter().rev() {
        let unordered = if report.time.is_none() { &all } else { &timeless };
        if all.has_leader_of(report) || unordered.has_group_of(report) {
            continue;
        }
        worst.push(report);
        all.add(report);
        if report.time.is_none() {
            timeless.add(report);
        }
    }
    worst
}

/// The leaders and the listed peers of some reports.
#[derive(Default)]
pub(super) struct Groups<'a> {
    leaders: ServerIndex<'a>,
    listed: ServerIndex<'a>,
}

impl<'a> Groups<'a> {
    pub(super) fn add(&mut self, report: &'a Report<'a>) {
        let domain = report.known_domain();
        report.leader_name().into_iter().for_each(|name| self.leaders.insert(name, domain));
        report.listed().for_each(|name| self.listed.insert(name, domain));
    }

    pub(super) fn has_leader_of(&self, report: &'a Report<'a>) -> bool {
        report.leader_name().is_some_and(|name| self.leaders.contains(name, report.known_domain()))
    }

    /// Whether `report` lists the leader of one of these reports, or one of these lists its leader.
    fn has_group_of(&self, report: &'a Report<'a>) -> bool {
        let domain = report.known_domain();
        report.listed().any(|name| self.leaders.contains(name, domain))
            || report.leader_name().is_some_and(|name| self.listed.contains(name, domain))
    }
}

/// The latest reports about each server and meta group.
#[derive(Default)]
struct Timeline<'a> {
    by_server: BTreeMap<&'a str, Latest<'a>>,
    by_leader: ServerIndex<'a, Latest<'a>>,
    by_listed_peer: ServerIndex<'a, Latest<'a>>,
    /// The key is the domain, the cluster, and whether the reports name a leader.
    by_cluster: BTreeMap<(Option<&'a str>, &'a str, bool), Latest<'a>>,
}

impl<'a> Timeline<'a> {
    fn add(&mut self, report: &'a Report<'a>) {
        if report.time.is_none() {
            return;
        }
        let (domain, add) = (report.known_domain(), |latest: &mut Latest<'a>| latest.add(report));
        add(self.by_server.entry(&report.head.server_id).or_default());
        if let Some(cluster) = report.cluster() {
            add(self.by_cluster.entry((domain, cluster, report.leader().is_some())).or_default());
        }
        if let Some(leader) = report.leader_name() {
            self.by_leader.update(leader, domain, add);
            report.listed().for_each(|name| self.by_listed_peer.update(name, domain, add));
        }
    }

    /// Returns the latest reports about the same server or meta group. Two reports are about the same group if one
    /// names or lists the other's leader. If either has no leader, they must come from the same cluster.
    fn related(&self, report: &'a Report<'a>) -> impl Iterator<Item = &'a Report<'a>> {
        let (domain, leader) = (report.known_domain(), report.leader_name());
        let mut related = Vec::from_iter(self.by_server.get(report.head.server_id.as_str()));
        if let Some(cluster) = report.cluster() {
            related.extend(self.by_cluster.get(&(domain, cluster, false)));
            related.extend(self.by_cluster.get(&(domain, cluster, true)).filter(|_| leader.is_none()));
        }
        if let Some(leader) = leader.filter(|_| report.time.is_some()) {
            related.extend(self.by_listed_peer.get(leader, domain));
            related.extend(report.listed().chain([leader]).flat_map(|name| self.by_leader.get(name, domain)));
        }
        related.into_iter().flat_map(|it| [it.any, it.leader, it.with_majority]).flatten()
    }
}

/// The latest of some related reports. If any of those reports supersedes another one, then one of these does.
#[derive(Default)]
struct Latest<'a> {
    any: Option<&'a Report<'a>>,
    leader: Option<&'a Report<'a>>,
    /// The report of the leader that has most recently heard from a majority.
    with_majority: Option<&'a Report<'a>>,
}

impl<'a> Latest<'a> {
    fn add(&mut self, report: &'a Report<'a>) {
        let keep = |kept: &mut Option<&'a Report<'a>>, time: fn(&Report<'_>) -> Option<i64>| {
            if time(report) > kept.and_then(time) {
                *kept = Some(report);
            }
        };
        keep(&mut self.any, |it| it.time);
        keep(&mut self.leader, |it| it.time.filter(|_| it.is_leader()));
        keep(&mut self.with_majority, |it| it.majority_heard_at());
    }
}

impl Report<'_> {
    /// Returns the report's JetStream domain, or `None` for a pasted excerpt or table that doesn't show it.
    fn known_domain(&self) -> Option<&str> {
        Some(self.reply.server.domain.as_str()).filter(|domain| self.time.is_some() || !domain.is_empty())
    }

    fn leader_name(&self) -> Option<&str> {
        Some(self.leader()?.as_str())
    }

    fn listed(&self) -> impl Iterator<Item = &str> {
        self.rows().iter().filter_map(|row| Some(row.name.as_ref()?.as_str()))
    }

    fn cluster(&self) -> Option<&str> {
        Some(self.reply.jetstream.meta()?.cluster.as_str())
    }

    /// For a leader, returns the latest time since which it has heard from a majority of its group.
    fn majority_heard_at(&self) -> Option<i64> {
        *self.majority_heard_at.get_or_init(|| {
            let now = self.time.filter(|_| self.is_leader())?;
            let mut contacts: Vec<i64> =
                self.rows().iter().map(|row| row.active_ns).filter(|ns| *ns > 0).collect();
            contacts.sort_unstable();
            Some(now.saturating_sub(*contacts.get((self.rows().len() - 1) / 2)?))
        })
    }

    /// Whether this report is newer than `other`, and replaces it. Both must be about the same server or meta group.
    fn supersedes(&self, other: &Self) -> bool {
        let Some((now, then)) = self.time.zip(other.time).filter(|(now, then)| now > then) else {
            return false;
        };
        let has_same_leader = self
            .leader_name()
            .zip(other.leader_name())
            .is_some_and(|(own, theirs)| is_same_server(own, theirs));
        // A partitioned leader keeps claiming to lead, so check that it has heard from a majority.
        let has_led_since = self.is_leader() && (has_same_leader || self.majority_heard_at() > Some(then));
        self.head.server_id == other.head.server_id
            || has_led_since
            || Duration::from_nanos(now.abs_diff(then)) > ONE_ROUND
    }
}

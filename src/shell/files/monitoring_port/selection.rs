//! Chooses among several views of the same meta group, so that a healthy report quoted at the end of an email
//! can't hide the outage above it. A *view* or *report* is one server's `/jsz` response, or a pasted table or
//! excerpt that was converted to one.
//!
//! The order in the text means nothing, because an email has its newest part at the top and a chat at the
//! bottom. Only timestamps can make a view outdated. Without them, the worst view is used.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Report;
use crate::base::name::Name;
use crate::present::assessment::Status;
use crate::shell::files::pasted::is_same_server;

/// `/jsz` responses that are closer in time than this may come from one pass over all servers, so their
/// timestamps alone don't make the earlier one outdated.
const ONE_ROUND: Duration = Duration::from_secs(60);

/// Drops every `/jsz` response that a newer one supersedes. `reports` must be sorted by time.
pub(super) fn without_outdated<'a>(
    reports: &'a [Report<'a>],
    status: &impl Fn(&Report<'_>) -> Status,
) -> Vec<&'a Report<'a>> {
    // Deduplicate each server's responses first, because the pairwise comparison below is quadratic.
    let mut newest = BTreeMap::new();
    for report in reports {
        let key = (&report.head.server_id, report.leader(), report.is_leader(), report.time.is_some());
        let kept = newest.entry(key).or_insert(report);
        if kept.time < report.time || (kept.data.get() != report.data.get() && status(kept) <= status(report))
        {
            *kept = report;
        }
    }
    let is_outdated = |report: &Report<'_>| {
        let mut later = newest.values().filter(|later| later.supersedes(report)).peekable();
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
    let mut worst: Vec<&Report<'_>> = Vec::new();
    for report in leaders.into_iter().rev() {
        let is_covered = worst.iter().any(|worse| {
            worse.has_same_leader(report)
                || (worse.time.and(report.time).is_none() && worse.shares_group(report))
        });
        if !is_covered {
            worst.push(report);
        }
    }
    worst
}

impl Report<'_> {
    /// Returns the report's JetStream domain, or `None` for a pasted excerpt or table that doesn't show it.
    fn known_domain(&self) -> Option<&Name> {
        Some(&self.reply.server.domain).filter(|domain| self.time.is_some() || !domain.as_str().is_empty())
    }

    /// Whether this report's leader is the server `name`. `source` is the report that `name` came from, and
    /// must not be from a different domain.
    fn is_led_by(&self, name: Option<&Name>, source: &Self) -> bool {
        self.known_domain().zip(source.known_domain()).is_none_or(|(own, theirs)| own == theirs)
            && self
                .leader()
                .zip(name)
                .is_some_and(|(leader, name)| is_same_server(leader.as_str(), name.as_str()))
    }

    pub(super) fn has_same_leader(&self, other: &Self) -> bool {
        self.is_led_by(other.leader(), other)
    }

    fn shares_group(&self, other: &Self) -> bool {
        let lists_leader =
            |list: &Self, of: &Self| list.rows().iter().any(|row| of.is_led_by(row.name.as_ref(), list));
        self.has_same_leader(other) || lists_leader(self, other) || lists_leader(other, self)
    }

    /// Whether this report is newer than `other`, and replaces it as the state of the same server or meta
    /// group.
    fn supersedes(&self, other: &Self) -> bool {
        let Some((now, then)) = self.time.zip(other.time).filter(|(now, then)| now > then) else {
            return false;
        };
        if self.head.server_id == other.head.server_id {
            return true;
        }
        let Some((own, theirs)) = self.reply.jetstream.meta().zip(other.reply.jetstream.meta()) else {
            return false;
        };
        let is_same_group = self.reply.server.domain == other.reply.server.domain
            && if self.leader().and(other.leader()).is_some() {
                self.shares_group(other)
            } else {
                own.cluster == theirs.cluster
            };
        let since = Duration::from_nanos(now.abs_diff(then));
        // A partitioned leader keeps claiming to lead, so check that it has heard from a majority.
        let heard = own.rows.iter().filter(|row| row.last_contact().is_some_and(|ago| ago < since)).count();
        let has_led_since =
            self.is_leader() && (self.has_same_leader(other) || (heard + 1) * 2 > own.rows.len() + 1);
        is_same_group && (has_led_since || since > ONE_ROUND)
    }
}

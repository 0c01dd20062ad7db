//! The report on a large system in which all is well, made from a few domains at a time.
//!
//! Such a report holds only sums. The view of ten thousand servers takes 20 MB, and a process that has just
//! started spends more time on getting that memory than on the checks. The view of a few domains stays in the
//! processor's cache, and the next ones use the same memory. **Invariant:** the report is the one that the
//! whole view gives, because a domain matters to another one only if a server or a leader is missing there.

use super::{CheckReport, GroupNumbers, Status, status};
use crate::check::{self, KnownAlerts};
use crate::epoch::{Counts, EpochData};
use crate::event::{self, GROUPS_NAMED_MAX};
use crate::pipeline::Settings;
use crate::rules::Rules;
use crate::view::{self, History};

/// Domains are put together until a part has this many servers.
const PART_SERVERS_MIN: usize = 32;

impl CheckReport {
    /// Returns the same as [`Self::of_problems`] after this first epoch, if there are many groups and nothing
    /// is to be said about any of them. Otherwise it returns `None`, and the whole view is needed.
    pub fn of_healthy(gathered: &EpochData, settings: &Settings) -> Option<Self> {
        let mut groups = Vec::new();
        for part in parts(gathered)? {
            groups.extend(healthy_groups(&part, &settings.rules)?);
        }
        groups.sort_by(|one, other| one.numbers.name.cmp(&other.numbers.name));
        // Groups that want the same name get theirs only in the whole view.
        let are_distinct = groups.is_sorted_by(|one, other| one.numbers.name < other.numbers.name);
        let epoch = view::facts(gathered, &History::default());
        (are_distinct && groups.len() > GROUPS_NAMED_MAX).then(|| Self {
            status: Status::Ok,
            code: Status::Ok.code(),
            summary: event::sums(groups.len(), &epoch),
            unknown: Vec::new(),
            findings: Vec::new(),
            groups,
            warnings: Vec::new(),
            notes: Vec::new(),
            epoch: Some(event::event_epoch(&epoch, &settings.monitor)),
            epochs: 1,
            checks: Vec::new(),
            elapsed: epoch.closed.since(epoch.opened),
            closed_ns: Some(epoch.closed.wall_ns()),
        })
    }
}

/// Splits an epoch between domains. Returns `None` unless there are many domains, every server gave one
/// readable answer, and nothing else arrived.
fn parts(gathered: &EpochData) -> Option<impl Iterator<Item = EpochData>> {
    let EpochData { respondents, replies, counts, announcements, advisories, .. } = gathered;
    let mut domains = respondents.chunk_by(|one, other| one.key.domain == other.key.domain);
    let is_plain = *counts == Counts::default()
        && respondents.iter().all(|respondent| respondent.answers == 1)
        && replies.len() == respondents.len()
        && (announcements.is_empty() && advisories.is_empty() && !gathered.asked_statsz);
    if !is_plain || domains.clone().nth(GROUPS_NAMED_MAX).is_none() {
        return None;
    }
    let mut end = 0;
    Some(std::iter::from_fn(move || {
        let start = end;
        end += domains.next()?.len();
        while end - start < PART_SERVERS_MIN
            && let Some(domain) = domains.next()
        {
            end += domain.len();
        }
        Some(EpochData {
            replies: replies[start..end].to_vec(),
            respondents: respondents[start..end].to_vec(),
            heard: end - start,
            gateways: gathered.gateways.clone(),
            statsz: Vec::new(),
            advisories: Vec::new(),
            conflicts: Vec::new(),
            announcements: Vec::new(),
            rejects: Vec::new(),
            late: Vec::new(),
            ..*gathered
        })
    }))
}

/// Merges and checks a part of an epoch. Returns the numbers of its groups; `None` unless all is well.
fn healthy_groups(part: &EpochData, rules: &Rules) -> Option<Vec<GroupNumbers>> {
    let view = view::merge(part, &mut History::default(), rules);
    let findings = check::evaluate(&view, rules, KnownAlerts { announced: &|_| None, open: &|_| false });
    let is_well = view.groups.is_empty() || status(&view, &findings, |_| None) == Status::Ok;
    let numbers = |(group, found)| {
        GroupNumbers::new(group, check::impact(group, found), found, |finding| finding.verdict)
    };
    (is_well && view.remarks().next().is_none())
        .then(|| check::by_group(&view, &findings).map(numbers).collect())
}

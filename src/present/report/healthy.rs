//! The report on a large system in which all is well, made from one domain at a time.
//!
//! Such a report holds only sums. The view of ten thousand servers takes 20 MB, and a process that has just
//! started spends more time on getting that memory than on the checks. The view of one domain stays in the
//! processor's cache, and the next one uses the same memory. **Invariant:** the report is the one that the
//! whole view gives, because a domain matters to another one only if a server or a leader is missing there.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{CheckReport, GroupNumbers, Status};
use crate::check::{self, Context};
use crate::epoch::{Counts, EpochData};
use crate::event::{self, GROUPS_NAMED_MAX};
use crate::pipeline::Settings;
use crate::rules::Rules;
use crate::view::{self, GroupView, History};

impl CheckReport {
    /// Returns the same as [`Self::of_problems`] after this first epoch, if there are many groups and nothing
    /// is to be said about any of them. Otherwise it returns `None`, and the whole view is needed.
    pub fn of_healthy(gathered: &EpochData, settings: &Settings) -> Option<Self> {
        let mut groups = healthy_groups(gathered, &settings.rules)?;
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

/// Whether every server gave one readable answer, and nothing else arrived.
fn is_plain(gathered: &EpochData) -> bool {
    let EpochData { respondents, replies, counts, announcements, advisories, .. } = gathered;
    gathered.proves_absence()
        && *counts == Counts::default()
        && respondents.iter().all(|respondent| respondent.answers == 1)
        && replies.len() == respondents.len()
        && (announcements.is_empty() && advisories.is_empty() && !gathered.asked_statsz)
}

/// Checks the groups of each domain. Returns their numbers; `None` unless there are many and all is well.
fn healthy_groups(gathered: &EpochData, rules: &Rules) -> Option<Vec<GroupNumbers>> {
    let domains = gathered.respondents.chunk_by(|one, other| one.key.domain == other.key.domain);
    if !is_plain(gathered) || domains.clone().nth(GROUPS_NAMED_MAX).is_none() {
        return None;
    }
    let checks = check::chosen(rules);
    let context = Context { rules, opened: gathered.opened, now: gathered.closed, open: &|_| false };
    let (mut groups, mut found, mut places) = (Vec::new(), Vec::new(), 0..0);
    for domain in domains {
        places = places.end..places.end + domain.len();
        for group in groups_of_domain(gathered, places.clone(), rules)? {
            found.clear();
            checks.iter().for_each(|check| (check.run)(check, &group, &context, &mut found));
            let is_listed = group.authority.as_ref().is_some_and(|authority| authority.complete);
            if !is_listed || !found.iter().all(|finding| finding.verdict.is_well()) {
                return None;
            }
            let impact = check::impact(&group, &found);
            groups.push(GroupNumbers::new(&group, impact, &found, |finding| finding.verdict));
        }
    }
    Some(groups)
}

/// Returns the groups that the servers at these places form; `None` if there is a remark about them.
fn groups_of_domain(gathered: &EpochData, places: Range<usize>, rules: &Rules) -> Option<Vec<GroupView>> {
    let replies = &gathered.replies[places.clone()];
    if let Some(group) = view::healthy_group(replies, gathered, rules) {
        return Some(vec![group]);
    }
    let part = EpochData {
        replies: replies.to_vec(),
        respondents: gathered.respondents[places].to_vec(),
        heard: replies.len(),
        gateways: BTreeSet::new(),
        statsz: Vec::new(),
        advisories: Vec::new(),
        conflicts: Vec::new(),
        announcements: Vec::new(),
        rejects: Vec::new(),
        late: Vec::new(),
        ..*gathered
    };
    let view = view::merge(&part, &mut History::default(), rules);
    let has_remarks = view.remarks().next().is_some();
    (!has_remarks).then_some(view.groups)
}

//! The contradictions between the replies of an epoch.

use std::collections::BTreeMap;

use super::GroupView;
use super::remarks::{RemarkKind, RemarkScope, Remarks};
use crate::base::name::Name;
use crate::base::rules::SIZES_DIFFER_MIN;
use crate::base::text::join_some;
use crate::observe::epoch::{EpochData, ServerKey};
use crate::observe::wire::{Advisory, AdvisoryKind};

/// The contradictions between the replies of one group, found while it is merged.
#[derive(Default)]
pub(super) struct Inconsistencies(Vec<(RemarkKind, String)>);

impl Inconsistencies {
    /// Adds a contradiction between replies that is only informational.
    pub(super) fn note(&mut self, text: String) {
        self.0.push((RemarkKind::Contradiction, text));
    }

    /// Adds a contradiction between replies that shows a real fault, such as two servers with one name.
    pub(super) fn warn(&mut self, text: String) {
        self.0.push((RemarkKind::Warning, text));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn file_under(self, group: &Name, remarks: &mut Remarks) {
        self.0
            .into_iter()
            .for_each(|(kind, text)| remarks.add(kind, RemarkScope::Group(group.clone()), text));
    }
}

/// Adds a warning for each server name under which conflicting replies arrived.
pub(super) fn conflicts(epoch: &EpochData, remarks: &mut Remarks) {
    for conflict in &epoch.conflicts {
        let ServerKey { domain, peer } = conflict.server.clone();
        let run = conflict.ids.first().cloned().unwrap_or_default();
        remarks.add(RemarkKind::Warning, RemarkScope::Server { domain, peer, run }, conflict.to_string());
    }
}

/// Adds a warning or a note if peers report different group sizes. During a normal membership change, they
/// agree again within a few epochs.
pub(super) fn sizes(group: &GroupView, remarks: &mut Remarks) {
    let Some((streak, reported)) = &group.sizes else { return };
    let mut by_size: BTreeMap<i64, Vec<String>> = BTreeMap::new();
    for (name, size) in reported {
        by_size.entry(*size).or_default().push(name.to_string());
    }
    let reported = by_size.into_iter().map(|(size, names)| format!("{size} ({})", join_some(names)));
    let text =
        format!("the peers in meta group {} report different sizes: {}", group.key, join_some(reported));
    let is_fault = streak.epochs == 1 || streak.duration() >= SIZES_DIFFER_MIN;
    let kind = if is_fault { RemarkKind::Warning } else { RemarkKind::Contradiction };
    remarks.add(kind, RemarkScope::Group(group.key.clone()), text);
}

/// Adds a note about leader-elected advisories that name an unknown peer. Any client in the system account
/// can publish such an advisory.
pub(super) fn unknown_leader_elections(epoch: &EpochData, groups: &[GroupView], remarks: &mut Remarks) {
    let has_unknown_leader = |advisory: &&Advisory| {
        let mut known =
            groups.iter().filter(|group| group.had_list && group.domain == advisory.domain).peekable();
        advisory.kind == AdvisoryKind::Elected
            && known.peek().is_some()
            && known.all(|group| group.peer(advisory.peer).is_none())
    };
    let mut counts: BTreeMap<&Name, usize> = BTreeMap::new();
    for advisory in epoch.advisories.iter().map(|(_, advisory)| advisory).filter(has_unknown_leader) {
        *counts.entry(&advisory.domain).or_default() += 1;
    }
    for (domain, count) in counts {
        let of = if domain.is_empty() { String::new() } else { format!(" of domain {domain}") };
        let text = format!("{count} elections were reported for leaders that are in no group{of}");
        remarks.add(RemarkKind::Contradiction, RemarkScope::Domain(domain.clone()), text);
    }
}

/// Adds notes about partly unreadable replies, and about stop announcements that were dropped.
pub(super) fn flaws(epoch: &EpochData, remarks: &mut Remarks) {
    let dropped = epoch.counts.announcements_dropped;
    if dropped > 0 {
        let text =
            format!("{dropped} shutdown or lame duck events were ignored, because there were too many");
        remarks.add(RemarkKind::Contradiction, RemarkScope::System, text);
    }
    let replies = epoch.replies.iter().map(|reply| (&reply.server, &reply.flaws));
    let statsz = epoch.statsz.iter().map(|statsz| (&statsz.server, &statsz.flaws));
    for (server, flaws) in replies.chain(statsz) {
        for flaw in flaws {
            let text = format!("{}: {flaw}", server.name);
            remarks.add(RemarkKind::Contradiction, RemarkScope::of(server), text);
        }
    }
}
